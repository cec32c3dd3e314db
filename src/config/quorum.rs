//! Defines how many gateways must reply for storage to count as reachable.
//!
//! Pure: no I/O and no clock.

use std::fmt;

/// How many of the gateways must answer for the storage to be reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Quorum {
    /// One is enough.
    #[default]
    Any,
    /// More than half.
    Majority,
    /// Every one.
    All,
    /// This many.
    AtLeast(usize),
}

impl fmt::Display for Quorum {
    /// As it is written in a file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Quorum::Any => f.write_str("any"),
            Quorum::Majority => f.write_str("majority"),
            Quorum::All => f.write_str("all"),
            Quorum::AtLeast(least) => write!(f, "{least}"),
        }
    }
}

impl Quorum {
    /// The quorum for a backend with this many configured members, which may be fewer than another backend has.
    #[cfg(feature = "agent")]
    pub(crate) fn among(self, members: usize) -> Self {
        match self {
            Quorum::AtLeast(least) => Quorum::AtLeast(least.min(members)),
            other => other,
        }
    }

    /// The number of gateways that must answer, of `n` configured ones. At least one: with no
    /// gateway nothing can be called reachable.
    pub fn needed(&self, n: usize) -> usize {
        match self {
            Quorum::Any => 1,
            Quorum::Majority => n / 2 + 1,
            Quorum::All => n.max(1),
            Quorum::AtLeast(least) => (*least).max(1),
        }
    }
}
