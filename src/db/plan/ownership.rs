//! Decides which readings a collector leaves to the one that owns their host.
//!
//! The owner is the collector that last changed the host's rows. If it has stored a reading, the others only record the
//! arrival on their own paths. One that finds a reading missing stores it and becomes the owner.
//!
//! Collectors write in turn, so a takeover cannot help an owner that is late because the database is overloaded. It
//! would only add work. Under overload, the others therefore discard their copies of a host's datagrams while its owner
//! keeps storing it, even if the owner has lost some. The recorded arrival keeps such a host from being proven silent.
//!
//! Pure: no I/O and no clock.

use super::rows::{AgentReading, ReadingOrder};
use super::seq_set::SeqSet;

/// How far an owner may be behind a reading for the others to discard it under overload.
const OWNER_LAG_MAX_MICROS: i64 = 10_000_000;

/// A collector that stores a datagram this long after its arrival is overloaded.
pub(crate) const BACKLOG_AGE_MICROS: i64 = 2_500_000;

/// What the database shows of a host that another collector owns. Times are Unix microseconds by the database's clock.
#[derive(Debug)]
pub(crate) struct ForeignHost {
    /// The newest reading that has updated the host's current state.
    pub(crate) newest: ReadingOrder,
    pub(crate) received_at: i64,
    /// The stored sequence numbers of that epoch.
    pub(crate) seen: SeqSet,
    pub(crate) retired_seq: i64,
}

impl ForeignHost {
    /// Whether this reading is stored, and current state is at least as new.
    pub(crate) fn has_stored(&self, order: ReadingOrder) -> bool {
        self.is_current_run(order)
            && order <= self.newest
            && self.seen.contains(order.seq.unsigned_abs())
    }

    /// Whether the owner was still storing this run of the agent when the reading arrived.
    pub(crate) fn keeps_up_with(&self, reading: &AgentReading<'_>) -> bool {
        self.is_current_run(reading.order)
            && reading.received_at - self.received_at < OWNER_LAG_MAX_MICROS
    }

    fn is_current_run(&self, order: ReadingOrder) -> bool {
        order.epoch == self.newest.epoch && order.seq > self.retired_seq
    }
}
