//! Decides when the lease may be taken over, and how long requests from its previous holders may still be running.
//!
//! Several deciders run, and the one that holds the lease is the leader. The lease is a database row that the leader
//! renews regularly. It expires if it is not renewed in time.
//!
//! The database's clock can jump, and differs between Galera nodes. A decider therefore measures the time since the
//! last renewal with its own monotonic clock. It needs the database's clock only for its very first read of the row,
//! which was written at a time that the decider has not observed.
//!
//! A leader that loses the lease may still have a request in flight, such as a power-off. The next leader must know
//! when all such requests have ended. That time is called `settled_at`.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

use super::columns::{duration, micros};

/// How far the database's clock may drift from the monotonic one before `settled_at` is corrected.
const DRIFT_MAX: Duration = Duration::from_secs(1);

/// The row of `ha_lease`, with times in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseRow {
    /// Increases each time a decider acquires the lease.
    pub(super) token: i64,
    /// Increases with every acquisition and renewal, so a new value shows that the row has been written.
    pub(super) revision: i64,
    pub(super) renewed_at: i64,
    pub(super) expires_at: i64,
    /// When the requests of all earlier holders are certain to have ended.
    pub(super) settled_at: i64,
    /// The longest time that one request of the current holder can take.
    pub(super) longest_effect: i64,
}

impl LeaseRow {
    /// How long after its renewal the lease expires.
    fn expires_after(&self) -> Duration {
        duration(self.expires_at.saturating_sub(self.renewed_at))
    }

    /// How long after the renewal the requests of this holder and of all earlier ones are certain to have ended.
    fn settles_after(&self) -> Duration {
        // The holder may start a request just before the lease expires.
        let own_requests_end_at = self.expires_at.saturating_add(self.longest_effect);
        let all_requests_end_at = own_requests_end_at.max(self.settled_at);
        duration(all_requests_end_at.saturating_sub(self.renewed_at))
    }
}

/// Whether the lease may be taken over.
#[derive(Debug, Clone, Copy)]
pub(super) enum LeaseState {
    Held,
    /// The lease has expired or was released. Requests of earlier holders may run for another `time_until_settled`.
    Free {
        time_until_settled: Duration,
    },
}

/// One reading of both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clocks {
    /// The database's time in microseconds.
    pub(super) database: i64,
    pub(super) monotonic: Instant,
}

/// What one decider has measured about the lease with its monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Timers {
    latest_revision: Option<SeenRevision>,
    takeover: Option<Takeover>,
}

/// This decider's latest acquisition of the lease.
#[derive(Debug, Clone, Copy)]
struct Takeover {
    at: Clocks,
    /// How long the requests of earlier holders could still be running at that time.
    wait: Duration,
}

/// A revision of the lease row that this decider has read or written.
#[derive(Debug, Clone, Copy)]
struct SeenRevision {
    revision: i64,
    first_seen_at: Instant,
    age_when_first_seen: Duration,
}

impl SeenRevision {
    /// The time since the revision was written. The true age may be higher, which only delays a takeover.
    fn age(&self, now: Instant) -> Duration {
        let since_first_seen = now.saturating_duration_since(self.first_seen_at);
        self.age_when_first_seen.saturating_add(since_first_seen)
    }
}

impl Timers {
    /// Records a read of the lease row, and returns whether the lease may be taken over.
    pub(super) fn observe(&mut self, row: &LeaseRow, now: Clocks) -> LeaseState {
        let revision = self.date_revision(row, now);
        self.latest_revision = Some(revision);

        let since_renewal = revision.age(now.monotonic);
        if since_renewal < row.expires_after() {
            return LeaseState::Held;
        }
        LeaseState::Free {
            time_until_settled: row.settles_after().saturating_sub(since_renewal),
        }
    }

    /// Records a takeover and the time that the new holder must wait.
    pub(super) fn record_takeover(&mut self, now: Clocks, wait: Duration) {
        self.takeover = Some(Takeover { at: now, wait });
    }

    /// Records a revision that this decider has just written.
    pub(super) fn record_revision(&mut self, revision: i64, written_at: Instant) {
        self.latest_revision = Some(SeenRevision {
            revision,
            first_seen_at: written_at,
            age_when_first_seen: Duration::ZERO,
        });
    }

    /// Returns the end of the wait after the takeover, in microseconds by the database's clock.
    ///
    /// The result changes only if that clock jumps. For example, if the clock is set forward by an hour, the result
    /// also moves by an hour, so that the remaining wait stays the same.
    pub(super) fn settled_at(&self, now: Clocks) -> i64 {
        let Some(takeover) = self.takeover else {
            // There is nothing to wait for.
            return now.database;
        };
        let since_takeover = now
            .monotonic
            .saturating_duration_since(takeover.at.monotonic);

        // Two values for the time of the takeover, which agree unless the database's clock has jumped since.
        let recorded = takeover.at.database;
        let recomputed = now.database.saturating_sub(micros(since_takeover));
        let has_clock_jumped = Duration::from_micros(recomputed.abs_diff(recorded)) > DRIFT_MAX;

        let taken_over_at = if has_clock_jumped {
            recomputed
        } else {
            recorded
        };
        taken_over_at.saturating_add(micros(takeover.wait))
    }

    /// Determines when the row's revision was first seen, and how old it was then.
    fn date_revision(&self, row: &LeaseRow, now: Clocks) -> SeenRevision {
        let age_when_first_seen = match self.latest_revision {
            Some(latest) if latest.revision == row.revision => return latest,
            // The row has changed since the previous read. Assume that it was written just now.
            Some(_) => Duration::ZERO,
            // This is the first read, so only the database's clock can date the row.
            None => duration(now.database.saturating_sub(row.renewed_at)),
        };
        SeenRevision {
            revision: row.revision,
            first_seen_at: now.monotonic,
            age_when_first_seen,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    /// Builds the row of a 10 s lease that was renewed at second `at`, with a `longest_effect` of 60 s.
    fn renewed(at: i64) -> LeaseRow {
        LeaseRow {
            token: 1,
            revision: at,
            renewed_at: at * SECOND,
            expires_at: (at + 10) * SECOND,
            settled_at: 0,
            longest_effect: 60 * SECOND,
        }
    }

    fn clocks(start: Instant, database: i64, elapsed: u64) -> Clocks {
        Clocks {
            database: database * SECOND,
            monotonic: start + Duration::from_secs(elapsed),
        }
    }

    /// Returns the wait in seconds that each poll yields. A poll is given as (row, database time, monotonic time).
    fn waits(polls: &[(LeaseRow, i64, u64)]) -> Vec<Option<u64>> {
        let start = ha_support::clock::now();
        let mut timers = Timers::default();
        let poll = |(row, database, elapsed): &(LeaseRow, i64, u64)| {
            let now = clocks(start, *database, *elapsed);
            match timers.observe(row, now) {
                LeaseState::Held => None,
                LeaseState::Free { time_until_settled } => Some(time_until_settled.as_secs()),
            }
        };
        polls.iter().map(poll).collect()
    }

    #[test]
    fn takeover_wait_ends_at_lease_expiry_plus_longest_effect() {
        let row = renewed(5000);
        let polls = [(row, 5009, 0), (row, 5010, 1), (row, 5030, 21)];
        assert_eq!(waits(&polls), [None, Some(60), Some(40)]);
        assert_eq!(waits(&[(row, 9000, 0)]), [Some(0)]);
    }

    #[test]
    fn backward_clock_jump_delays_takeover_by_at_most_one_lease_duration() {
        let row = renewed(5000);
        let polls = [(row, 100, 0), (row, 109, 9), (row, 110, 10)];
        assert_eq!(waits(&polls), [None, None, Some(60)]);
    }

    #[test]
    fn forward_clock_jump_does_not_shorten_the_lease_or_the_takeover_wait() {
        let old = renewed(5000);
        let new = renewed(5002);
        let polls = [
            (old, 5000, 0),
            (old, 9001, 1),
            (new, 9003, 3),
            (new, 9012, 12),
            (new, 9013, 13),
        ];
        assert_eq!(waits(&polls), [None, None, None, None, Some(60)]);
    }

    #[test]
    fn settled_at_is_adjusted_when_the_database_clock_jumps() {
        let start = ha_support::clock::now();
        let mut timers = Timers::default();
        timers.record_takeover(clocks(start, 5000, 0), Duration::from_secs(60));
        for (database, elapsed, expected) in [(5021, 20, 5060), (120, 20, 160), (9020, 20, 9060)] {
            let settled_at = timers.settled_at(clocks(start, database, elapsed));
            assert_eq!(settled_at, expected * SECOND);
        }
    }
}
