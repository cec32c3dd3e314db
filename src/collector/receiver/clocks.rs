//! Tracks hosts whose timestamps show clock skew, and reports when the skew starts and ends.
//!
//! A reading's [`Standing`] is the result of its timestamp check: `Live` is within the tolerance, `Ancient` is too far
//! in the past, and `Future` is too far ahead. A clock is *off* if its readings are ancient or future.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

use ha_model::{ClockOff, Identity, Standing};

use super::ttl_map::TtlMap;

/// Maximum number of reporters with clock skew that are tracked. A fleet should have far fewer. Skewed readings from
/// additional reporters are counted but not logged individually.
const CLOCKS_MAX: usize = 1024;

/// How long a reporter is reported as skewed after it sent a reading with a skewed timestamp. This is long enough for
/// the reading to be stored.
const REPORTED_FOR: Duration = Duration::from_secs(5);

const RECOVERED_MESSAGE: &str = "the host's timestamps are within the allowed clock skew again";
const BEHIND_MESSAGE: &str = "the host's readings are too old to update its current state: its clock is behind, \
                              or they were delayed or replayed";
const AHEAD_MESSAGE: &str = "the host's readings are dated in the future and do not update its current state: \
                             its clock is ahead; check NTP";

/// Tracks the reporters with clock skew.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    /// For each skewed reporter, the direction of the skew and the epoch.
    skewed: TtlMap<(Standing, u64), CLOCKS_MAX>,
}

impl Clocks {
    /// Records the result of a reading's timestamp check (`standing`). Returns a log message if the result differs from
    /// that of the reporter's previous reading.
    pub(crate) fn record_timestamp_check(
        &mut self,
        identity: &Identity,
        standing: Standing,
        now: Instant,
    ) -> Option<&'static str> {
        let reporter = &identity.reporter;
        match standing {
            Standing::Live => {
                let was_skewed = self.skewed.forget(reporter);
                was_skewed.then_some(RECOVERED_MESSAGE)
            }
            // A reading from a backlog is old because it was queued, which is no evidence of clock skew.
            Standing::Backlog => None,
            Standing::Ancient => {
                let is_new = self.skewed.note(reporter, (standing, identity.epoch), now);
                is_new.then_some(BEHIND_MESSAGE)
            }
            Standing::Future => {
                let is_new = self.skewed.note(reporter, (standing, identity.epoch), now);
                is_new.then_some(AHEAD_MESSAGE)
            }
        }
    }

    /// The reporters that sent a reading with a skewed timestamp in the last few seconds.
    pub(crate) fn recently_skewed(&self, now: Instant) -> Vec<ClockOff> {
        let mut recent = Vec::new();
        for (reporter, &(_, epoch), age) in self.skewed.all(now) {
            if age < REPORTED_FOR {
                recent.push(ClockOff {
                    reporter: reporter.to_owned(),
                    epoch,
                    age,
                });
            }
        }
        recent
    }

    /// Returns a warning about the collector's own clock if most recently seen hosts are skewed. `recently_seen` lists
    /// the hosts that recently sent a reading with a valid timestamp.
    pub(crate) fn own_clock_warning<'h>(
        &self,
        recently_seen: impl Iterator<Item = &'h str>,
        now: Instant,
    ) -> Option<String> {
        let off = self.skewed.all(now).count();
        if off == 0 {
            return None;
        }
        // A host that was seen before its skew began counts only as skewed.
        let correct = recently_seen.filter(|name| !self.skewed.has(name)).count();
        let are_most_off = off > correct;
        if !are_most_off {
            return None;
        }
        let all = off + correct;
        Some(format!(
            "the clocks of {off} of {all} reporting hosts differ too much from this collector's; check NTP on this machine"
        ))
    }
}

#[cfg(test)]
mod tests {
    use Standing::{Ancient, Backlog, Future, Live};
    use ha_support::clock;

    use super::super::ttl_map::TTL;
    use super::*;

    fn identity_of(reporter: &str, seq: u64) -> Identity {
        Identity {
            reporter: reporter.to_owned(),
            epoch: 1,
            seq,
        }
    }

    #[test]
    fn clock_skew_is_logged_only_when_it_changes() {
        let mut clocks = Clocks::default();
        let now = clock::now();
        let standings = [
            Live, Ancient, Ancient, Backlog, Ancient, Future, Live, Live, Backlog,
        ];
        let mut is_logged = Vec::new();
        for (standing, seq) in standings.into_iter().zip(1..) {
            let message = clocks.record_timestamp_check(&identity_of("n", seq), standing, now);
            is_logged.push(message.is_some());
        }
        let expected = [false, true, false, false, false, true, true, false, false];
        assert_eq!(is_logged, expected);
    }

    #[test]
    fn skewed_host_is_reported_for_five_seconds() {
        let mut clocks = Clocks::default();
        let began = clock::now();
        clocks.record_timestamp_check(&identity_of("n", 1), Ancient, began);
        clocks.record_timestamp_check(&identity_of("right", 1), Live, began);
        let later = began + Duration::from_secs(2);
        let named = ClockOff {
            reporter: "n".to_owned(),
            epoch: 1,
            age: later - began,
        };
        assert_eq!(clocks.recently_skewed(later), [named]);
        assert_eq!(clocks.recently_skewed(began + REPORTED_FOR), []);
    }

    #[test]
    fn skew_on_most_hosts_warns_about_the_collectors_own_clock() {
        let mut clocks = Clocks::default();
        let now = clock::now();
        assert_eq!(clocks.own_clock_warning([].into_iter(), now), None);
        for host in ["a", "b"] {
            clocks.record_timestamp_check(&identity_of(host, 1), Ancient, now);
        }
        // A host that was seen with a valid timestamp before its skew began counts only as skewed.
        let messages = clocks
            .own_clock_warning(["a", "b", "c"].into_iter(), now)
            .unwrap();
        assert!(
            messages.starts_with("the clocks of 2 of 3 reporting hosts"),
            "{messages}"
        );
        assert_eq!(clocks.own_clock_warning(["c", "d"].into_iter(), now), None);
        assert_eq!(clocks.own_clock_warning([].into_iter(), now + TTL), None);
    }

    #[test]
    fn skewed_hosts_beyond_the_limit_are_not_logged() {
        let mut clocks = Clocks::default();
        let now = clock::now();
        for n in 0..CLOCKS_MAX {
            let identity = identity_of(&n.to_string(), 1);
            assert!(
                clocks
                    .record_timestamp_check(&identity, Ancient, now)
                    .is_some()
            );
        }
        assert_eq!(
            clocks.record_timestamp_check(&identity_of("one more", 1), Ancient, now),
            None
        );
        assert_eq!(clocks.recently_skewed(now).len(), CLOCKS_MAX);
    }
}
