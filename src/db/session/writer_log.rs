//! Determines from the text in `ha_writer` whether only other collectors have written since a collector's last commit.
//!
//! A collector appends an entry for its transaction, and removes the earlier one with its name. Every other writer,
//! such as an operator's command, replaces the whole text. A collector's entry is therefore gone after
//! such a write, after a write by a collector with the same name, and after a restore.
//!
//! For example, `ca9700000002,3e2300000007` shows that the collector whose name hashes to `ca97` committed its
//! transaction 2, and that `3e23` then committed its transaction 7.
//!
//! Pure: no I/O and no clock.

use sha2::{Digest, Sha256};

/// An entry is a hash of the collector's name, followed by a number that differs for each of its transactions.
const NAME_DIGITS: usize = 4;
const ENTRY_DIGITS: usize = NAME_DIGITS + 8;

/// The number of entries that fit in the column. With more collectors, one whose entry was dropped must clear its
/// cache.
const ENTRIES_MAX: usize = 5;

/// Who has written since a session's last commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OtherWriters {
    /// No other session has written.
    Nobody,
    /// Only collectors that claim each host before they change its rows.
    Collectors,
    /// Any program may have written, so nothing that is cached can be trusted.
    Unknown,
}

/// Compares the stored text with the one that this session last committed.
pub(super) fn other_writers(stored: &str, committed: Option<&str>) -> OtherWriters {
    let Some(committed) = committed else {
        return OtherWriters::Unknown;
    };
    if stored == committed {
        return OtherWriters::Nobody;
    }
    // This session appended its entry last. If the entry is still there, all later writers have appended too.
    if let Some(own_entry) = entries(committed).next_back()
        && entries(stored).any(|entry| entry == own_entry)
    {
        return OtherWriters::Collectors;
    }
    OtherWriters::Unknown
}

/// Returns the text after a collector's transaction. It has only hexadecimal digits and commas.
pub(super) fn append(stored: &str, collector: &str, transaction: u32) -> String {
    let name = hashed_name(collector);
    let new_entry = format!("{name}{transaction:08x}");
    // The newest entries are last, so the oldest are dropped to make room.
    let others = entries(stored).filter(|entry| !entry.starts_with(&name));
    let mut kept: Vec<&str> = others.rev().take(ENTRIES_MAX - 1).collect();
    kept.reverse();
    kept.push(&new_entry);
    kept.join(",")
}

/// The first [`NAME_DIGITS`] hexadecimal digits of the name's hash.
fn hashed_name(collector: &str) -> String {
    let digest = Sha256::digest(collector);
    let byte_count = NAME_DIGITS / 2;
    base16ct::lower::encode_string(digest.get(..byte_count).unwrap_or_default())
}

/// The collectors' entries, oldest first. A text from any other writer has none.
fn entries(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split(',').filter(|part| is_entry(part))
}

fn is_entry(text: &str) -> bool {
    text.len() == ENTRY_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `a` finds after its own commit and those of `writers`. An empty name stands for any other program.
    fn seen_after(writers: &[&str]) -> OtherWriters {
        let committed = append(&append("", "b", 1), "a", 2);
        let stored = writers
            .iter()
            .fold(committed.clone(), |text, name| match *name {
                "" => "00112233445566778899aabbccddeeff 7".to_owned(),
                name => append(&text, name, 3),
            });
        assert!(stored.len() <= 64, "{stored}");
        other_writers(&stored, Some(&committed))
    }

    #[test]
    fn only_other_collectors_leave_an_entry_in_place() {
        assert_eq!(seen_after(&[]), OtherWriters::Nobody);
        assert_eq!(
            seen_after(&["b", "c", "b", "d", "e", "c"]),
            OtherWriters::Collectors
        );
        for writers in [
            &[""][..],
            &["", "b"],
            &["a", "b"],
            &["b", "c", "d", "e", "f"],
        ] {
            assert_eq!(seen_after(writers), OtherWriters::Unknown, "{writers:?}");
        }
    }

    #[test]
    fn a_restored_text_and_a_new_session_trust_nothing() {
        let backup = append("", "a", 1);
        let committed = append(&backup, "a", 2);
        let restored = append(&backup, "b", 3);
        assert_eq!(
            other_writers(&restored, Some(&committed)),
            OtherWriters::Unknown
        );
        assert_eq!(other_writers(&restored, None), OtherWriters::Unknown);
    }
}
