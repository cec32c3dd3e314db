//! Defines how many gateways must reply for storage to count as reachable.
//!
//! Pure: no I/O and no clock.

use std::fmt;

/// How many of the gateways must answer for the storage to be reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Quorum {
    /// At least one gateway.
    #[default]
    Any,
    /// More than half of the gateways.
    Majority,
    /// All gateways.
    All,
    /// At least this number of gateways.
    AtLeast(usize),
}

impl fmt::Display for Quorum {
    /// Formats the quorum in configuration file syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Quorum::Any => f.write_str("any"),
            Quorum::Majority => f.write_str("majority"),
            Quorum::All => f.write_str("all"),
            Quorum::AtLeast(minimum) => write!(f, "{minimum}"),
        }
    }
}

impl Quorum {
    /// Caps a numeric quorum at `members`, the number of servers configured for one storage backend. One quorum applies
    /// to all backends, and some may have fewer servers than it requires.
    pub fn among(self, members: usize) -> Self {
        match self {
            Quorum::AtLeast(minimum) => Quorum::AtLeast(minimum.min(members)),
            other => other,
        }
    }

    /// Returns how many of `n` configured gateways must answer. Always at least 1, so storage without gateways is never
    /// reachable.
    pub fn needed(&self, n: usize) -> usize {
        match self {
            Quorum::Any => 1,
            Quorum::Majority => n / 2 + 1,
            Quorum::All => n.max(1),
            Quorum::AtLeast(minimum) => (*minimum).max(1),
        }
    }
}
