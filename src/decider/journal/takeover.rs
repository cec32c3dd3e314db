//! Decides when the lease may be taken over, and how long requests from its previous holders may still be running.
//!
//! The database's clock can jump, and differs between Galera nodes. A decider therefore uses that clock only to compute
//! the age of the first revision of the lease row that it sees. It measures the age of later revisions with its own
//! monotonic clock.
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

/// One reading of both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clocks {
    pub(super) database: i64,
    pub(super) monotonic: Instant,
}

/// One decider's local time measurements of the lease.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// The latest revision of the lease row that this decider has seen.
    sighting: Option<Sighting>,
    takeover: Option<Takeover>,
}

/// This decider's latest acquisition of the lease.
#[derive(Debug, Clone, Copy)]
struct Takeover {
    at: Clocks,
    /// How long the requests of earlier holders could still be running at that time.
    wait: Duration,
}

/// When this decider first saw a revision of the lease row.
#[derive(Debug, Clone, Copy)]
struct Sighting {
    revision: i64,
    at: Instant,
    /// How old the revision already was at the time `at`.
    age: Duration,
}

impl Timers {
    /// Returns None while the lease is held. Otherwise, returns how long requests from previous holders may still be
    /// running.
    pub(super) fn wait_if_free(&mut self, row: &LeaseRow, now: Clocks) -> Option<Duration> {
        let age = self.observe_age(row, now);
        // Converts a time in the row to a duration since the row was written, which can be compared with `age`.
        let after_renewal = |time: i64| duration(time.saturating_sub(row.renewed_at));
        if age < after_renewal(row.expires_at) {
            return None;
        }

        let last_request_ends_at = row.expires_at.saturating_add(row.longest_effect);
        // Include `settled_at`, because the last holder may still have been waiting for the requests of the holder
        // before it.
        let settled = after_renewal(last_request_ends_at.max(row.settled_at));
        Some(settled.saturating_sub(age))
    }

    /// Records a takeover and the time that the new holder must wait.
    pub(super) fn record_takeover(&mut self, now: Clocks, wait: Duration) {
        self.takeover = Some(Takeover { at: now, wait });
    }

    /// Records a revision that has just been written.
    pub(super) fn record_revision(&mut self, revision: i64, at: Instant) {
        let age = Duration::ZERO;
        self.sighting = Some(Sighting { revision, at, age });
    }

    /// Returns the end of the wait after the takeover, by the database's clock. The result changes only if that clock
    /// jumps.
    pub(super) fn settled_at(&self, now: Clocks) -> i64 {
        let Some(Takeover { at, wait }) = self.takeover else {
            return now.database;
        };
        let elapsed = now.monotonic.saturating_duration_since(at.monotonic);
        // The time of the takeover according to the database's clock as it runs now. It differs from the recorded time
        // if that clock has jumped since.
        let recomputed = now.database.saturating_sub(micros(elapsed));
        let has_jumped = recomputed.abs_diff(at.database) > micros(DRIFT_MAX).unsigned_abs();
        let taken_over_at = if has_jumped { recomputed } else { at.database };
        taken_over_at.saturating_add(micros(wait))
    }

    /// Records this revision of the lease row if it is new, and returns a lower bound on the time since it was written.
    fn observe_age(&mut self, row: &LeaseRow, now: Clocks) -> Duration {
        let new_sighting = |age| Sighting {
            revision: row.revision,
            at: now.monotonic,
            age,
        };
        let sighting = match self.sighting {
            Some(known) if known.revision == row.revision => known,
            Some(_) => new_sighting(Duration::ZERO),
            // Only the first revision that this decider sees is dated by the database's clock.
            None => new_sighting(duration(now.database.saturating_sub(row.renewed_at))),
        };
        self.sighting = Some(sighting);
        let elapsed = now.monotonic.saturating_duration_since(sighting.at);
        sighting.age.saturating_add(elapsed)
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
            let wait = timers.wait_if_free(row, clocks(start, *database, *elapsed));
            wait.map(|wait| wait.as_secs())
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
