//! Decides when an isolated node starts or stops its watchdog.
//!
//! Pure: no I/O and no clock.
//!
//! ```text
//!           storage and all publishers lost               for `reset_after`
//!  Normal ───────────────────────────────────► Isolated ─────────────────────► WatchdogRunning
//!     ▲                                           │                                  │
//!     └───────────────────────────────────────────┴──────────────────────────────────┘
//!                       any reply, inconclusive probe or overdue probe
//! ```
//!
//! The publishers are lost if none of the collectors and brokers that they send to is reachable.
//!
//! Two more conditions apply. First, storage must have been reachable with the current settings, or a mistyped address
//! would count as an outage. Second, the publishers must fail soon after storage failed, because a node that has been
//! reporting a storage outage for a long time was deliberately left running.

use std::time::{Duration, Instant};

/// Maximum time between the last successful storage probe and the loss of the publishers. If the publishers fail later
/// than this, the node has been reporting its storage outage for a long time, and does not reset itself.
const LOSS_GAP_MAX: Duration = Duration::from_secs(600);

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Observation {
    /// The target responded.
    Reachable,
    /// There is positive evidence that the target is unreachable.
    Lost,
    /// The probe was inconclusive.
    Unknown,
}

/// The action required by a state transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The node is isolated: start the `reset_after` timer.
    StartTimer,
    /// The timer has expired: open the watchdog and do not feed it.
    StartWatchdog,
    /// The isolation has ended or is no longer certain: close the watchdog if it is open.
    Cancel {
        /// Whether the watchdog had been opened.
        was_open: bool,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum FencingState {
    /// The node is not known to be isolated.
    #[default]
    Normal,
    /// The node is isolated, but not yet for `reset_after`.
    Isolated,
    /// The watchdog is running.
    WatchdogRunning,
}

/// The self-fencing state machine of one node.
#[derive(Debug, Default)]
pub(super) struct Judge {
    reset_after: Duration,
    state: FencingState,
    /// The ongoing loss of storage, if any.
    storage_loss: Option<Loss>,
    /// `None` if storage has never been reachable with the current settings.
    storage_last_reachable: Option<Instant>,
    /// The ongoing loss of all publisher destinations, if any.
    publisher_loss: Option<Loss>,
}

/// A loss that every probe since `since` has confirmed.
#[derive(Debug, Clone, Copy)]
struct Loss {
    since: Instant,
    /// The deadline for the next probe, after which the evidence expires.
    expires_at: Instant,
}

impl Judge {
    /// Creates a state machine that starts the watchdog after `reset_after` of continuous isolation.
    pub(super) fn new(reset_after: Duration) -> Self {
        Judge {
            reset_after,
            ..Judge::default()
        }
    }

    /// Records a storage probe result, which expires after `valid_for`.
    pub(super) fn record_storage(
        &mut self,
        observation: Observation,
        now: Instant,
        valid_for: Duration,
    ) {
        if observation == Observation::Reachable {
            self.storage_last_reachable = Some(now);
        }
        self.storage_loss = loss_after(self.storage_loss, observation, now, valid_for);
    }

    /// Forgets that storage was reachable, because the probe targets have changed.
    pub(super) fn storage_targets_changed(&mut self) {
        self.storage_last_reachable = None;
    }

    /// Records a publisher probe result, which expires after `valid_for`. `Lost` means that all publishers are lost.
    pub(super) fn record_publishers(
        &mut self,
        observation: Observation,
        now: Instant,
        valid_for: Duration,
    ) {
        self.publisher_loss = loss_after(self.publisher_loss, observation, now, valid_for);
    }

    /// Whether storage that was reachable before is now lost.
    pub(super) fn has_lost_storage(&self, now: Instant) -> bool {
        self.storage_last_reachable.is_some() && lost_since(self.storage_loss, now).is_some()
    }

    /// Advances the state machine, and returns an action if the state changed.
    pub(super) fn decide(&mut self, now: Instant) -> Option<Step> {
        let state = match self.isolated_since(now) {
            None => FencingState::Normal,
            Some(since) if now - since < self.reset_after => FencingState::Isolated,
            Some(_) => FencingState::WatchdogRunning,
        };
        let previous = std::mem::replace(&mut self.state, state);
        if previous == state {
            return None;
        }
        match (previous, state) {
            (_, FencingState::WatchdogRunning) => Some(Step::StartWatchdog),
            // This includes a return to `Isolated`, when a gap between probes has restarted the timer.
            (FencingState::WatchdogRunning, _) => Some(Step::Cancel { was_open: true }),
            (_, FencingState::Normal) => Some(Step::Cancel { was_open: false }),
            (_, FencingState::Isolated) => Some(Step::StartTimer),
        }
    }

    /// Records that the watchdog failed to open, so that the next decision retries.
    pub(super) fn record_watchdog_start_failure(&mut self) {
        self.state = FencingState::Isolated;
    }

    /// Returns when the isolation began, or `None` if the node is not isolated in a way that justifies a reset.
    fn isolated_since(&self, now: Instant) -> Option<Instant> {
        let storage_lost_at = lost_since(self.storage_loss, now)?;
        let publishers_lost_at = lost_since(self.publisher_loss, now)?;
        // Storage that was never reachable with the current settings may just be misconfigured.
        let storage_reachable_at = self.storage_last_reachable?;
        let outage_reported_for =
            publishers_lost_at.saturating_duration_since(storage_reachable_at);
        if outage_reported_for > LOSS_GAP_MAX {
            // A node that has reported its storage outage for this long was deliberately left running.
            return None;
        }
        // The isolation began with the later of the two losses.
        Some(storage_lost_at.max(publishers_lost_at))
    }
}

/// Returns the loss after a probe. A lost probe continues an unexpired loss, and any other result ends it.
fn loss_after(
    before: Option<Loss>,
    observation: Observation,
    now: Instant,
    valid_for: Duration,
) -> Option<Loss> {
    if observation != Observation::Lost {
        return None;
    }
    Some(Loss {
        since: lost_since(before, now).unwrap_or(now),
        expires_at: now + valid_for,
    })
}

/// Returns the start of an uninterrupted loss; `None` if there is no loss or its evidence has expired.
fn lost_since(loss: Option<Loss>, now: Instant) -> Option<Instant> {
    match loss {
        Some(loss) if now <= loss.expires_at => Some(loss.since),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ha_support::clock;
    use proptest::prelude::*;

    use super::Observation::{Lost, Reachable, Unknown};
    use super::*;

    const RESET_AFTER: Duration = Duration::from_secs(10);
    /// Validity period of both storage and publisher probe results.
    const VALID_FOR: Duration = Duration::from_secs(2);

    /// The state machine under test, with a simulated clock.
    struct Case {
        judge: Judge,
        now: Instant,
    }

    impl Case {
        /// Creates a node whose storage has been reachable.
        fn new() -> Self {
            let mut case = Case {
                judge: Judge::new(RESET_AFTER),
                now: clock::now(),
            };
            case.judge.record_storage(Reachable, case.now, VALID_FOR);
            case
        }

        /// Simulates `seconds` of constant probe results. Returns each action with the second in which it occurred.
        fn pass(
            &mut self,
            seconds: u32,
            storage: Observation,
            publishers: Observation,
        ) -> Vec<(u32, Step)> {
            let second = |at| {
                self.now += Duration::from_secs(1);
                self.judge.record_storage(storage, self.now, VALID_FOR);
                self.judge
                    .record_publishers(publishers, self.now, VALID_FOR);
                Some((at, self.judge.decide(self.now)?))
            };
            (1..=seconds).filter_map(second).collect()
        }
    }

    const CANCELLED: Step = Step::Cancel { was_open: false };
    const CLOSED: Step = Step::Cancel { was_open: true };

    #[test]
    fn isolated_node_starts_the_watchdog_only_after_reset_after() {
        let mut case = Case::new();
        assert_eq!(case.pass(700, Reachable, Reachable), []);
        let steps = case.pass(60, Lost, Lost);
        assert_eq!(steps, [(1, Step::StartTimer), (11, Step::StartWatchdog)]);
    }

    #[test]
    fn recovery_or_uncertainty_cancels_and_restarts_the_timer() {
        for (storage, publishers) in [
            (Reachable, Lost),
            (Lost, Reachable),
            (Unknown, Lost),
            (Lost, Unknown),
        ] {
            let mut case = Case::new();
            case.pass(10, Lost, Lost);
            assert_eq!(case.pass(1, storage, publishers), [(1, CANCELLED)]);
            let steps = case.pass(11, Lost, Lost);
            assert_eq!(steps, [(1, Step::StartTimer), (11, Step::StartWatchdog)]);
            assert_eq!(case.pass(1, storage, publishers), [(1, CLOSED)]);
        }
    }

    #[test]
    fn missing_probes_do_not_count_as_a_loss() {
        let mut case = Case::new();
        case.pass(10, Lost, Lost);
        case.now += VALID_FOR + Duration::from_millis(1);
        assert_eq!(case.judge.decide(case.now), Some(CANCELLED));
        // After a gap between probes, only the results that follow the gap count.
        let mut case = Case::new();
        case.pass(10, Lost, Lost);
        case.now += VALID_FOR;
        assert_eq!(case.pass(10, Lost, Lost), [], "the timer restarted");
        assert_eq!(case.pass(1, Lost, Lost), [(1, Step::StartWatchdog)]);
    }

    #[test]
    fn never_reachable_storage_does_not_count_as_lost() {
        let mut case = Case {
            judge: Judge::new(RESET_AFTER),
            now: clock::now(),
        };
        assert_eq!(case.pass(60, Lost, Lost), []);
        assert!(!case.judge.has_lost_storage(case.now));
        let mut case = Case::new();
        case.judge.storage_targets_changed();
        assert_eq!(case.pass(60, Lost, Lost), []);
    }

    #[test]
    fn node_reporting_a_long_storage_outage_is_not_reset() {
        let mut case = Case::new();
        case.pass(599, Lost, Reachable);
        let steps = case.pass(60, Lost, Lost);
        assert_eq!(steps, [(1, Step::StartTimer), (11, Step::StartWatchdog)]);
        // An inconclusive round does not restart the `LOSS_GAP_MAX` period.
        let mut case = Case::new();
        case.pass(590, Lost, Reachable);
        case.pass(10, Unknown, Reachable);
        assert_eq!(case.pass(60, Lost, Lost), []);
    }

    #[test]
    fn failed_watchdog_open_is_retried() {
        let mut case = Case::new();
        case.pass(11, Lost, Lost);
        case.judge.record_watchdog_start_failure();
        assert_eq!(case.pass(1, Lost, Lost), [(1, Step::StartWatchdog)]);
        case.judge.record_watchdog_start_failure();
        assert_eq!(case.pass(1, Reachable, Lost), [(1, CANCELLED)]);
    }

    /// An input to the state machine.
    #[derive(Debug, Clone, Copy)]
    enum Event {
        Storage(Observation),
        Publishers(Observation),
        TargetsChanged,
        Decide,
    }

    fn events() -> impl Strategy<Value = Vec<(u64, Event)>> {
        let observation =
            || prop_oneof![60 => Just(Lost), 1 => Just(Reachable), 1 => Just(Unknown)];
        let event = prop_oneof![
            40 => observation().prop_map(Event::Storage),
            40 => observation().prop_map(Event::Publishers),
            1 => Just(Event::TargetsChanged),
            40 => Just(Event::Decide),
        ];
        prop::collection::vec((0..600u64, event), 1..300)
    }

    /// Returns whether these probes show a continuous loss over the last ten seconds. At every moment, the latest probe
    /// must have found a loss and must not have expired. It is sufficient to check the moment before each probe and the
    /// end of the period.
    fn was_lost(probes: &[(Instant, Observation)], now: Instant) -> bool {
        let from = now.checked_sub(RESET_AFTER).unwrap();
        let Some(first) = probes.iter().rposition(|(at, _)| *at <= from) else {
            return false;
        };
        let ends = probes[first + 1..].iter().map(|(at, _)| *at).chain([now]);
        let mut periods = probes[first..].iter().zip(ends);
        periods.all(|((at, observation), end)| *observation == Lost && end - *at <= VALID_FOR)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        /// After each decision, the watchdog is open if and only if two conditions hold. Storage was reachable at some
        /// point, and both storage and the publishers have been lost for the whole preceding `RESET_AFTER` period.
        #[test]
        fn watchdog_is_open_exactly_after_continuous_isolation(events in events()) {
            let Case { mut judge, mut now } = Case::new();
            let mut storage = vec![(now, Reachable)];
            let mut publishers = Vec::new();
            let mut was_reachable = true;
            let mut is_open = false;
            for (wait, event) in events {
                now += Duration::from_millis(wait);
                match event {
                    Event::Storage(observation) => {
                        was_reachable |= observation == Reachable;
                        storage.push((now, observation));
                        judge.record_storage(observation, now, VALID_FOR);
                    }
                    Event::Publishers(observation) => {
                        publishers.push((now, observation));
                        judge.record_publishers(observation, now, VALID_FOR);
                    }
                    Event::TargetsChanged => {
                        was_reachable = false;
                        storage.push((now, Unknown));
                        judge.storage_targets_changed();
                    }
                    Event::Decide => {
                        match judge.decide(now) {
                            Some(Step::StartWatchdog) => {
                                prop_assert!(!is_open);
                                is_open = true;
                            }
                            Some(Step::Cancel { was_open }) => {
                                prop_assert_eq!(is_open, was_open);
                                is_open = false;
                            }
                            Some(Step::StartTimer) | None => {}
                        }
                        let all_lost = was_lost(&storage, now) && was_lost(&publishers, now);
                        prop_assert_eq!(is_open, was_reachable && all_lost);
                    }
                }
            }
        }
    }
}
