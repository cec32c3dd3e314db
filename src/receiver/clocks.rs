//! Tracks hosts whose timestamps show clock skew, and reports when the skew starts and ends.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

use super::ttl_map::TtlMap;
use crate::model::{ClockOff, Identity, Standing};

/// Observers known to be off at once: far above what goes wrong in a fleet. Further ones are counted and
/// not told one by one.
const CLOCKS_MAX: usize = 1024;

/// How long after such a reading its observer is named as one whose clock is off: until what it said is stored.
const NAMED_FOR: Duration = Duration::from_secs(5);

/// Remembers who is off: which way, and in which epoch.
#[derive(Debug, Default)]
pub struct Clocks(TtlMap<(Standing, u64), CLOCKS_MAX>);

impl Clocks {
    /// What to tell of an observer's reading, if it differs from the one before.
    pub fn judged(
        &mut self,
        identity: &Identity,
        standing: Standing,
        now: Instant,
    ) -> Option<&'static str> {
        let observer = &identity.observer;
        let words = match standing {
            Standing::Live => {
                let was_off = self.0.forget(observer);
                return was_off
                    .then_some("the host's timestamps are within the allowed clock skew again");
            }
            // It says nothing about a clock.
            Standing::Backlog => return None,
            Standing::Ancient => {
                "the host's readings are too old to update its current state: its clock is behind, \
                 or they were delayed or replayed"
            }
            Standing::Future => {
                "the host's readings are dated in the future and do not update its current state: its clock is ahead; check NTP"
            }
        };
        let off = (standing, identity.epoch);
        self.0.note(observer, off, now).then_some(words)
    }

    /// Who has just now said something with a time that is off.
    pub fn off(&self, now: Instant) -> Vec<ClockOff> {
        let all = self.0.all(now).map(|(observer, (_, epoch), age)| ClockOff {
            observer: observer.to_owned(),
            epoch: *epoch,
            age,
        });
        all.filter(|off| off.age < NAMED_FOR).collect()
    }

    /// What to tell if most of those who were heard lately are off; `heard` are those with some reading about now.
    pub fn trouble<'h>(
        &self,
        heard: impl Iterator<Item = &'h str>,
        now: Instant,
    ) -> Option<String> {
        let off = self.0.all(now).count();
        let others = match off {
            0 => return None,
            _ => heard.filter(|name| !self.0.has(name)).count(),
        };
        (off > others).then(|| {
            let all = off + others;
            format!(
                "the clocks of {off} of {all} reporting hosts differ too much from this collector's; check NTP on this machine"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::ttl_map::TTL;
    use super::*;
    use crate::clock;
    use Standing::{Ancient, Backlog, Future, Live};

    fn said(observer: &str, seq: u64) -> Identity {
        Identity {
            observer: observer.to_owned(),
            epoch: 1,
            seq,
        }
    }

    #[test]
    fn what_is_off_is_told_at_changes_alone() {
        let (mut clocks, now) = (Clocks::default(), clock::now());
        let standings = [
            Live, Ancient, Ancient, Backlog, Ancient, Future, Live, Live, Backlog,
        ];
        let told = standings.into_iter().zip(1..);
        let told = told.map(|(standing, seq)| clocks.judged(&said("n", seq), standing, now));
        let told: Vec<bool> = told.map(|words| words.is_some()).collect();
        let expected = [false, true, false, false, false, true, true, false, false];
        assert_eq!(told, expected);
    }

    #[test]
    fn whose_clock_is_off_is_named_until_that_is_stored() {
        let (mut clocks, began) = (Clocks::default(), clock::now());
        clocks.judged(&said("n", 1), Ancient, began);
        clocks.judged(&said("right", 1), Live, began);
        let later = began + Duration::from_secs(2);
        let named = ClockOff {
            observer: "n".to_owned(),
            epoch: 1,
            age: later - began,
        };
        assert_eq!(clocks.off(later), [named]);
        assert_eq!(clocks.off(began + NAMED_FOR), []);
    }

    #[test]
    fn where_most_are_off_it_is_our_own_clock() {
        let (mut clocks, now) = (Clocks::default(), clock::now());
        assert_eq!(clocks.trouble([].into_iter(), now), None);
        for host in ["a", "b"] {
            clocks.judged(&said(host, 1), Ancient, now);
        }
        // What was heard of them before their time was off doesn't count.
        let told = clocks.trouble(["a", "b", "c"].into_iter(), now).unwrap();
        assert!(
            told.starts_with("the clocks of 2 of 3 reporting hosts"),
            "{told}"
        );
        assert_eq!(clocks.trouble(["c", "d"].into_iter(), now), None);
        assert_eq!(clocks.trouble([].into_iter(), now + TTL), None);
    }

    #[test]
    fn more_than_the_book_holds_are_not_told() {
        let (mut clocks, now) = (Clocks::default(), clock::now());
        for n in 0..CLOCKS_MAX {
            let said = said(&n.to_string(), 1);
            assert!(clocks.judged(&said, Ancient, now).is_some());
        }
        assert_eq!(clocks.judged(&said("one more", 1), Ancient, now), None);
        assert_eq!(clocks.off(now).len(), CLOCKS_MAX);
    }
}
