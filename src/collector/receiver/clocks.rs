//! Tracks hosts whose timestamps show clock skew, and reports when the skew starts and ends.
//!
//! An *observer* is a host that sends readings. A reading's [`Standing`] is the result of its timestamp check: `Live`
//! is within the tolerance, `Ancient` is too far in the past, and `Future` is too far ahead. A clock is *off* if its
//! readings are ancient or future.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

use ha_model::{ClockOff, Identity, Standing};

use super::ttl_map::TtlMap;

/// Maximum number of observers with clock skew that are tracked. A fleet should have far fewer. Skewed readings from
/// additional observers are counted but not logged individually.
const CLOCKS_MAX: usize = 1024;

/// How long an observer is reported as skewed after it sent a reading with a skewed timestamp. This is long enough for
/// the reading to be stored.
const REPORTED_FOR: Duration = Duration::from_secs(5);

/// Tracks the observers with clock skew. Each entry holds the direction of the skew and the agent's epoch.
#[derive(Debug, Default)]
pub struct Clocks(TtlMap<(Standing, u64), CLOCKS_MAX>);

impl Clocks {
    /// Records the result of a reading's timestamp check (`standing`). Returns a log message if the result differs from
    /// that of the observer's previous reading.
    pub fn judged(
        &mut self,
        identity: &Identity,
        standing: Standing,
        now: Instant,
    ) -> Option<&'static str> {
        let observer = &identity.observer;
        let message = match standing {
            Standing::Live => {
                let was_skewed = self.0.forget(observer);
                return was_skewed
                    .then_some("the host's timestamps are within the allowed clock skew again");
            }
            // A backlog reading's timestamp is no evidence of clock skew.
            Standing::Backlog => return None,
            Standing::Ancient => {
                "the host's readings are too old to update its current state: its clock is behind, \
                 or they were delayed or replayed"
            }
            Standing::Future => {
                "the host's readings are dated in the future and do not update its current state: its clock is ahead; check NTP"
            }
        };
        let is_changed = self.0.note(observer, (standing, identity.epoch), now);
        is_changed.then_some(message)
    }

    /// The observers that sent a reading with a skewed timestamp in the last few seconds.
    pub fn off(&self, now: Instant) -> Vec<ClockOff> {
        let skewed = self.0.all(now).map(|(observer, (_, epoch), age)| ClockOff {
            observer: observer.to_owned(),
            epoch: *epoch,
            age,
        });
        skewed.filter(|off| off.age < REPORTED_FOR).collect()
    }

    /// Returns a warning about the collector's own clock if most recently seen hosts are skewed. `recently_seen` lists
    /// the hosts that recently sent a reading with a valid timestamp.
    pub fn trouble<'h>(
        &self,
        recently_seen: impl Iterator<Item = &'h str>,
        now: Instant,
    ) -> Option<String> {
        let off = self.0.all(now).count();
        if off == 0 {
            return None;
        }
        let in_time = recently_seen.filter(|name| !self.0.has(name)).count();
        if off <= in_time {
            return None;
        }
        let all = off + in_time;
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

    fn identity_of(observer: &str, seq: u64) -> Identity {
        Identity {
            observer: observer.to_owned(),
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
            let message = clocks.judged(&identity_of("n", seq), standing, now);
            is_logged.push(message.is_some());
        }
        let expected = [false, true, false, false, false, true, true, false, false];
        assert_eq!(is_logged, expected);
    }

    #[test]
    fn skewed_host_is_reported_for_five_seconds() {
        let mut clocks = Clocks::default();
        let began = clock::now();
        clocks.judged(&identity_of("n", 1), Ancient, began);
        clocks.judged(&identity_of("right", 1), Live, began);
        let later = began + Duration::from_secs(2);
        let named = ClockOff {
            observer: "n".to_owned(),
            epoch: 1,
            age: later - began,
        };
        assert_eq!(clocks.off(later), [named]);
        assert_eq!(clocks.off(began + REPORTED_FOR), []);
    }

    #[test]
    fn skew_on_most_hosts_warns_about_the_collectors_own_clock() {
        let mut clocks = Clocks::default();
        let now = clock::now();
        assert_eq!(clocks.trouble([].into_iter(), now), None);
        for host in ["a", "b"] {
            clocks.judged(&identity_of(host, 1), Ancient, now);
        }
        // A host that was seen with a valid timestamp before its skew began counts only as skewed.
        let messages = clocks.trouble(["a", "b", "c"].into_iter(), now).unwrap();
        assert!(
            messages.starts_with("the clocks of 2 of 3 reporting hosts"),
            "{messages}"
        );
        assert_eq!(clocks.trouble(["c", "d"].into_iter(), now), None);
        assert_eq!(clocks.trouble([].into_iter(), now + TTL), None);
    }

    #[test]
    fn skewed_hosts_beyond_the_limit_are_not_logged() {
        let mut clocks = Clocks::default();
        let now = clock::now();
        for n in 0..CLOCKS_MAX {
            let identity = identity_of(&n.to_string(), 1);
            assert!(clocks.judged(&identity, Ancient, now).is_some());
        }
        assert_eq!(
            clocks.judged(&identity_of("one more", 1), Ancient, now),
            None
        );
        assert_eq!(clocks.off(now).len(), CLOCKS_MAX);
    }
}
