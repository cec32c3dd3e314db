//! Decides which readings a collector leaves to the one that owns their host.
//!
//! The owner is the collector that last changed the host's rows. If it has stored a reading, the others only record the
//! arrival on their own paths. One that finds a reading missing stores it and becomes the owner.
//!
//! Collectors write in turn, so a takeover cannot help an owner that is late because the database is overloaded. It
//! would only add work. Under overload, the others therefore discard their copies of a host's datagrams while its owner
//! keeps storing it, even if the owner has lost some. The recorded arrival keeps such a host from being proven silent.
//! A change can be lost that way, so the backlog that follows a mere stall is no [`Overload`].
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

use super::rows::{AgentReading, ReadingOrder};
use super::seq_set::SeqSet;

/// How far an owner may be behind a reading for the others to discard it under overload.
const OWNER_LAG_MAX_MICROS: i64 = 10_000_000;

/// A collector that stores a datagram this long after its arrival has a backlog.
pub(crate) const BACKLOG_AGE_MICROS: i64 = 2_500_000;

/// How many such readings a transaction must have. Fewer cost less than the transaction itself, so discarding them
/// would relieve nothing.
pub(crate) const BACKLOG_READINGS: usize = 400;

/// How long a working database must stay behind to count as overloaded.
const OVERLOADED_AFTER: Duration = Duration::from_secs(10);

/// How long an overload is assumed to continue after a backlog was last observed. A longer pause between backlogged
/// commits indicates a stalled database instead.
const OVERLOAD_LINGER: Duration = Duration::from_secs(5);

/// Distinguishes a sustained overload from a transient backlog.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    /// When a backlog was first and last observed in the current series. A gap of [`OVERLOAD_LINGER`] starts a new
    /// series.
    backlog_span: Option<(Instant, Instant)>,
}

impl Overload {
    /// Records that a transaction has found a backlog.
    pub(crate) fn note_backlog(&mut self, now: Instant) {
        let first = match self.backlog_span {
            Some((first, latest)) if now < latest + OVERLOAD_LINGER => first,
            _ => now,
        };
        self.backlog_span = Some((first, now));
    }

    /// A long wait for the write lock prolongs an overload, but begins none.
    pub(crate) fn note_lock_wait(&mut self, now: Instant) {
        if self.is_sustained(now) {
            self.note_backlog(now);
        }
    }

    /// Whether backlogs have been observed for at least [`OVERLOADED_AFTER`], and the latest one is recent.
    pub(crate) fn is_sustained(&self, now: Instant) -> bool {
        self.backlog_span.is_some_and(|(first, latest)| {
            latest >= first + OVERLOADED_AFTER && now < latest + OVERLOAD_LINGER
        })
    }
}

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

    /// Whether a reading belongs to the host's newest epoch and has not been retired.
    fn is_current_run(&self, order: ReadingOrder) -> bool {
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
