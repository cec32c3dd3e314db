//! Distinguishes a decider's commits to an SQLite file from those that can invalidate a collector's cache.
//!
//! SQLite reports only that another connection has committed, but not to which tables. A decider commits about every
//! second, to tables that collectors do not cache. Collectors and deciders therefore each record their commits in the
//! file's `user_version`.
//!
//! Pure: no I/O and no clock.

/// The low bits of `user_version` count the decider's commits, here called journal commits. The bits above them
/// identify the last writer of the other tables.
const JOURNAL_BITS: u32 = 10;
const JOURNAL_MASK: u64 = (1 << JOURNAL_BITS) - 1;
/// Leaves the sign bit of the 32-bit `user_version` clear.
const WRITER_MASK: u64 = (1 << (31 - JOURNAL_BITS)) - 1;

/// The content of `user_version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WriteMarks {
    /// The random ID of the last connection that could write the cached tables.
    writer: u64,
    /// The number of journal commits, which wraps around.
    journal: u64,
}

impl WriteMarks {
    pub(super) fn from_user_version(version: i32) -> Self {
        let bits = u64::from(version.cast_unsigned());
        WriteMarks {
            writer: (bits >> JOURNAL_BITS) & WRITER_MASK,
            journal: bits & JOURNAL_MASK,
        }
    }

    pub(super) fn user_version(self) -> u64 {
        (self.writer << JOURNAL_BITS) | self.journal
    }

    pub(super) fn after_write_by(self, id: u64) -> Self {
        let writer = id & WRITER_MASK;
        WriteMarks { writer, ..self }
    }

    pub(super) fn after_journal_commit(self) -> Self {
        let journal = (self.journal + 1) & JOURNAL_MASK;
        WriteMarks { journal, ..self }
    }

    /// Whether only a decider has committed since `before`. A program that sets no mark is not detected if it writes
    /// during the same period. On MySQL, such a program is never detected.
    pub(super) fn shows_only_journal_since(self, before: WriteMarks) -> bool {
        self.writer == before.writer && self.journal != before.journal
    }
}
