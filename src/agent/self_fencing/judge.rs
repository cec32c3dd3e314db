//! Decides when an isolated node starts or stops its watchdog.
//!
//! Pure: no I/O and no clock.
//!
//! ```text
//!               isolated                  continuously for `reset_after`
//!  Watching ───────────────► Counting ────────────────────────────────────► CountingDown
//!     ▲                         │                                               │
//!     └──── anything else ──────┴───────────────── anything else ───────────────┘
//! ```
//!
//! Watching → Counting: the latest probes found both storage and all publisher destinations unreachable. Counting →
//! CountingDown: so has every probe since; only now is the watchdog started. Any reply, inconclusive probe or overdue
//! probe returns to Watching and stops the watchdog.
//!
//! Storage must have been reachable with the current settings, or a mistyped address would count as an outage. The
//! publishers must fail soon after storage did: a node that has long been reporting a storage outage was deliberately
//! left running.

use std::time::{Duration, Instant};

/// How long after its storage was there last a node may lose its publishers. Beyond it the node was heard without
/// its storage, and nothing resets it.
const APART_MAX: Duration = Duration::from_secs(600);

/// What a look found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Observation {
    /// It is there.
    There,
    /// It is lost, and there is evidence for it.
    Lost,
    /// Nobody knows.
    Unknown,
}

/// What is to be done, because something has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// All is lost; the time begins to count.
    Count,
    /// Long enough: the watchdog is to be opened, and not to be fed.
    Open,
    /// Not all is lost any more, or nobody knows: the watchdog is to be closed, if it was opened.
    CallOff {
        /// Whether it was.
        was_open: bool,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum FencingState {
    #[default]
    Watching,
    Counting,
    CountingDown,
}

/// Judges one node.
#[derive(Debug, Default)]
pub(super) struct Judge {
    reset_after: Duration,
    state: FencingState,
    storage: Option<Loss>,
    storage_was_there: Option<Instant>,
    publishers: Option<Loss>,
}

/// A loss that every look has found since it began.
#[derive(Debug, Clone, Copy)]
struct Loss {
    since: Instant,
    /// The next look must have come by then.
    until: Instant,
}

impl Judge {
    /// A judge that lets a node live for so long after it has lost everything.
    pub(super) fn new(reset_after: Duration) -> Self {
        Judge {
            reset_after,
            ..Judge::default()
        }
    }

    /// A look at the storage ended; the next one will within `good_for`.
    pub(super) fn storage(&mut self, finding: Observation, now: Instant, good_for: Duration) {
        if finding == Observation::There {
            self.storage_was_there = Some(now);
        }
        self.storage = loss_after(self.storage, finding, now, good_for);
    }

    /// From now on something else is probed: what was seen until here says nothing about it.
    pub(super) fn storage_is_another(&mut self) {
        self.storage_was_there = None;
    }

    /// A look at the publishers ended: lost are they if all of them are. The next one will within `good_for`.
    pub(super) fn publishers(&mut self, finding: Observation, now: Instant, good_for: Duration) {
        self.publishers = loss_after(self.publishers, finding, now, good_for);
    }

    /// Whether the storage is lost now, so that the publishers are worth a close look.
    pub(super) fn is_alarmed(&self, now: Instant) -> bool {
        self.storage_was_there.is_some() && lost_since(self.storage, now).is_some()
    }

    /// What is to be done now, if that is something else than before.
    pub(super) fn decide(&mut self, now: Instant) -> Option<Step> {
        let state = match self.all_lost_since(now) {
            None => FencingState::Watching,
            Some(since) if now - since < self.reset_after => FencingState::Counting,
            Some(_) => FencingState::CountingDown,
        };
        match (std::mem::replace(&mut self.state, state), state) {
            (before, now) if before == now => None,
            (_, FencingState::CountingDown) => Some(Step::Open),
            (FencingState::CountingDown, _) => Some(Step::CallOff { was_open: true }),
            (_, FencingState::Watching) => Some(Step::CallOff { was_open: false }),
            (_, FencingState::Counting) => Some(Step::Count),
        }
    }

    /// The watchdog couldn't be opened: the next decision asks for it again.
    pub(super) fn not_opened(&mut self) {
        self.state = FencingState::Counting;
    }

    /// Since when everything has been lost.
    fn all_lost_since(&self, now: Instant) -> Option<Instant> {
        let storage = lost_since(self.storage, now)?;
        let publishers = lost_since(self.publishers, now)?;
        let apart = publishers.saturating_duration_since(self.storage_was_there?);
        (apart <= APART_MAX).then(|| storage.max(publishers))
    }
}

fn loss_after(
    before: Option<Loss>,
    finding: Observation,
    now: Instant,
    good_for: Duration,
) -> Option<Loss> {
    (finding == Observation::Lost).then(|| Loss {
        since: lost_since(before, now).unwrap_or(now),
        until: now + good_for,
    })
}

/// Since when it has been lost without a gap; None if it isn't, or that was too long ago.
fn lost_since(loss: Option<Loss>, now: Instant) -> Option<Instant> {
    let loss = loss.filter(|loss| now <= loss.until)?;
    Some(loss.since)
}

#[cfg(test)]
mod tests {
    use super::Observation::{Lost, There, Unknown};
    use super::*;
    use crate::clock;
    use proptest::prelude::*;

    const RESET_AFTER: Duration = Duration::from_secs(10);
    /// How soon the next look must come, of either kind.
    const GOOD_FOR: Duration = Duration::from_secs(2);

    /// A judge, and a clock of its own.
    struct Case {
        judge: Judge,
        now: Instant,
    }

    impl Case {
        /// A node that has seen its storage.
        fn new() -> Self {
            let mut case = Case {
                judge: Judge::new(RESET_AFTER),
                now: clock::now(),
            };
            case.judge.storage(There, case.now, GOOD_FOR);
            case
        }

        /// So many seconds in which every look finds the same; what was to be done, and after how many.
        fn pass(
            &mut self,
            seconds: u32,
            storage: Observation,
            ways: Observation,
        ) -> Vec<(u32, Step)> {
            let second = |at| {
                self.now += Duration::from_secs(1);
                self.judge.storage(storage, self.now, GOOD_FOR);
                self.judge.publishers(ways, self.now, GOOD_FOR);
                Some((at, self.judge.decide(self.now)?))
            };
            (1..=seconds).filter_map(second).collect()
        }
    }

    const CALLED_OFF: Step = Step::CallOff { was_open: false };
    const CLOSED: Step = Step::CallOff { was_open: true };

    #[test]
    fn a_node_that_has_lost_everything_is_reset_after_the_time_and_not_before() {
        let mut case = Case::new();
        assert_eq!(case.pass(700, There, There), []);
        let steps = case.pass(60, Lost, Lost);
        assert_eq!(steps, [(1, Step::Count), (11, Step::Open)]);
    }

    #[test]
    fn whatever_comes_back_calls_it_off_and_the_time_begins_anew() {
        for (storage, ways) in [
            (There, Lost),
            (Lost, There),
            (Unknown, Lost),
            (Lost, Unknown),
        ] {
            let mut case = Case::new();
            case.pass(10, Lost, Lost);
            assert_eq!(case.pass(1, storage, ways), [(1, CALLED_OFF)]);
            let steps = case.pass(11, Lost, Lost);
            assert_eq!(steps, [(1, Step::Count), (11, Step::Open)]);
            assert_eq!(case.pass(1, storage, ways), [(1, CLOSED)]);
        }
    }

    #[test]
    fn looks_that_do_not_come_are_no_loss() {
        let mut case = Case::new();
        case.pass(10, Lost, Lost);
        case.now += GOOD_FOR + Duration::from_millis(1);
        assert_eq!(case.judge.decide(case.now), Some(CALLED_OFF));
        // Nobody looked between, so that only what comes after counts.
        let mut case = Case::new();
        case.pass(10, Lost, Lost);
        case.now += GOOD_FOR;
        assert_eq!(case.pass(10, Lost, Lost), [], "the count began anew");
        assert_eq!(case.pass(1, Lost, Lost), [(1, Step::Open)]);
    }

    #[test]
    fn a_storage_that_never_was_there_is_no_loss() {
        let mut case = Case {
            judge: Judge::new(RESET_AFTER),
            now: clock::now(),
        };
        assert_eq!(case.pass(60, Lost, Lost), []);
        assert!(!case.judge.is_alarmed(case.now));
        let mut case = Case::new();
        case.judge.storage_is_another();
        assert_eq!(case.pass(60, Lost, Lost), []);
    }

    #[test]
    fn who_was_heard_without_his_storage_for_long_is_left_alive() {
        let mut case = Case::new();
        case.pass(599, Lost, There);
        let steps = case.pass(60, Lost, Lost);
        assert_eq!(steps, [(1, Step::Count), (11, Step::Open)]);
        // A round that found nothing out doesn't make the loss a new one.
        let mut case = Case::new();
        case.pass(590, Lost, There);
        case.pass(10, Unknown, There);
        assert_eq!(case.pass(60, Lost, Lost), []);
    }

    #[test]
    fn a_watchdog_that_is_not_opened_is_asked_for_again() {
        let mut case = Case::new();
        case.pass(11, Lost, Lost);
        case.judge.not_opened();
        assert_eq!(case.pass(1, Lost, Lost), [(1, Step::Open)]);
        case.judge.not_opened();
        assert_eq!(case.pass(1, There, Lost), [(1, CALLED_OFF)]);
    }

    /// What may happen to a node at a time.
    #[derive(Debug, Clone, Copy)]
    enum Event {
        Storage(Observation),
        Ways(Observation),
        Other,
        Look,
    }

    fn events() -> impl Strategy<Value = Vec<(u64, Event)>> {
        let finding = || prop_oneof![60 => Just(Lost), 1 => Just(There), 1 => Just(Unknown)];
        let event = prop_oneof![
            40 => finding().prop_map(Event::Storage),
            40 => finding().prop_map(Event::Ways),
            1 => Just(Event::Other),
            40 => Just(Event::Look),
        ];
        prop::collection::vec((0..600u64, event), 1..300)
    }

    /// Whether at every moment of the last ten seconds the newest look of this kind had found a loss, and
    /// was new enough. That can change only just before a look, and at the end.
    fn was_lost(looks: &[(Instant, Observation)], now: Instant) -> bool {
        let from = now.checked_sub(RESET_AFTER).unwrap();
        let Some(first) = looks.iter().rposition(|(at, _)| *at <= from) else {
            return false;
        };
        let ends = looks[first + 1..].iter().map(|(at, _)| *at).chain([now]);
        let mut spells = looks[first..].iter().zip(ends);
        spells.all(|((at, finding), end)| *finding == Lost && end - *at <= GOOD_FOR)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        /// Whatever happens: the watchdog is open after a look if and only if every moment of the time
        /// before it was covered by evidence of both losses, and the storage had been there.
        #[test]
        fn it_is_open_exactly_when_nothing_but_loss_was_seen_for_the_time(events in events()) {
            let Case { mut judge, mut now } = Case::new();
            let (mut storage, mut ways) = (vec![(now, There)], Vec::new());
            let (mut was_there, mut is_open) = (true, false);
            for (wait, event) in events {
                now += Duration::from_millis(wait);
                match event {
                    Event::Storage(finding) => {
                        was_there |= finding == There;
                        storage.push((now, finding));
                        judge.storage(finding, now, GOOD_FOR);
                    }
                    Event::Ways(finding) => {
                        ways.push((now, finding));
                        judge.publishers(finding, now, GOOD_FOR);
                    }
                    Event::Other => {
                        was_there = false;
                        storage.push((now, Unknown));
                        judge.storage_is_another();
                    }
                    Event::Look => {
                        match judge.decide(now) {
                            Some(Step::Open) => {
                                prop_assert!(!is_open);
                                is_open = true;
                            }
                            Some(Step::CallOff { was_open }) => {
                                prop_assert_eq!(is_open, was_open);
                                is_open = false;
                            }
                            Some(Step::Count) | None => {}
                        }
                        let all_lost = was_lost(&storage, now) && was_lost(&ways, now);
                        prop_assert_eq!(is_open, was_there && all_lost);
                    }
                }
            }
        }
    }
}
