//! Decides which readings a collector leaves to the one that owns their host.
//!
//! Several collectors can receive the same reading. A host's *owner* is the collector that last changed the host's
//! rows. Each of the others treats its copy of a reading in one of three ways:
//!
//! - If the owner has stored the reading ([`ForeignHost::has_stored`]), it records only the arrival on its own path.
//! - If the reading is missing, it stores the reading and becomes the owner.
//! - If the database is overloaded ([`Overload`]) and the owner still stores the host's readings
//!   ([`ForeignHost::keeps_up_with`]), it records only the arrival, even of a missing reading. Collectors write in
//!   turn, so a takeover would only add work. The recorded arrival keeps the host from being proven silent.
//!
//! The last rule can lose a change. It therefore needs a sustained overload, not just the backlog after a stall.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

use super::rows::{AgentReading, ReadingOrder};
use super::seq_set::SeqSet;

/// How far an owner may be behind a reading for the others to discard it under overload.
const OWNER_LAG_MAX_MICROS: i64 = 10_000_000;

/// A collector that stores a datagram this long after its arrival has a backlog.
pub(crate) const BACKLOG_AGE_MICROS: i64 = 2_500_000;

/// The minimum number of readings older than [`BACKLOG_AGE_MICROS`] that make a backlog. Fewer cost less than their
/// transaction itself, so discarding them would relieve nothing.
pub(crate) const BACKLOG_READINGS: usize = 400;

/// How long a working database must stay behind to count as overloaded.
const OVERLOADED_AFTER: Duration = Duration::from_secs(10);

/// How long an overload is assumed to continue after a backlog was last observed. A longer pause between backlogged
/// commits indicates a stalled database instead.
const OVERLOAD_LINGER: Duration = Duration::from_secs(5);

/// Distinguishes a sustained overload from a transient backlog.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    /// None until a backlog is observed.
    backlog: Option<BacklogSpan>,
}

/// When a backlog was first and last observed, without a gap of [`OVERLOAD_LINGER`] in between.
#[derive(Debug, Clone, Copy)]
struct BacklogSpan {
    first: Instant,
    latest: Instant,
}

impl BacklogSpan {
    fn is_ongoing(self, now: Instant) -> bool {
        now < self.latest + OVERLOAD_LINGER
    }
}

impl Overload {
    /// Records that a transaction has found a backlog.
    pub(crate) fn note_backlog(&mut self, now: Instant) {
        let first = match self.backlog {
            Some(span) if span.is_ongoing(now) => span.first,
            _ => now,
        };
        self.backlog = Some(BacklogSpan { first, latest: now });
    }

    /// Records a long wait for the write lock. It prolongs an overload, but begins none, since a stall causes it too.
    pub(crate) fn note_lock_wait(&mut self, now: Instant) {
        if self.is_sustained(now) {
            self.note_backlog(now);
        }
    }

    /// Whether backlogs have been observed for at least [`OVERLOADED_AFTER`], and the latest one is recent.
    pub(crate) fn is_sustained(&self, now: Instant) -> bool {
        self.backlog.is_some_and(|span| {
            span.latest >= span.first + OVERLOADED_AFTER && span.is_ongoing(now)
        })
    }
}

/// What the database shows of a host that another collector owns. Times are Unix microseconds by the database's clock.
#[derive(Debug)]
pub(crate) struct ForeignHost {
    /// The newest reading that has updated the host's current state.
    pub(crate) newest: ReadingOrder,
    /// When that reading arrived.
    pub(crate) received_at: i64,
    /// The stored sequence numbers of that reading's epoch, which is one run of the host's agent.
    pub(crate) seen: SeqSet,
    /// The sequence number up to which an operator has barred the epoch's readings from updating current state.
    pub(crate) retired_seq: i64,
}

impl ForeignHost {
    /// Whether this reading is stored, and current state is at least as new.
    pub(crate) fn has_stored(&self, order: ReadingOrder) -> bool {
        self.may_update_state(order)
            && order <= self.newest
            && self.seen.contains(order.seq.unsigned_abs())
    }

    /// Whether the owner was still storing this run of the agent when the reading arrived.
    pub(crate) fn keeps_up_with(&self, reading: &AgentReading<'_>) -> bool {
        self.may_update_state(reading.order)
            && reading.received_at - self.received_at < OWNER_LAG_MAX_MICROS
    }

    /// Whether a reading belongs to the host's newest epoch and has not been retired.
    fn may_update_state(&self, order: ReadingOrder) -> bool {
        order.epoch == self.newest.epoch && order.seq > self.retired_seq
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backlog_that_outlasts_many_commits_is_an_overload() {
        let start = ha_support::clock::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut overload = Overload::default();
        // The database stalls after the first of these.
        for seconds in [0, 15, 18, 21, 24] {
            overload.note_backlog(at(seconds));
            assert!(!overload.is_sustained(at(seconds)), "at {seconds}");
        }
        overload.note_backlog(at(27));
        overload.note_lock_wait(at(30));
        assert!(overload.is_sustained(at(34)) && !overload.is_sustained(at(36)));
    }
}
