//! Tracks the conditions that would block a failover. Conditions that persist are journalled, so that operators are
//! notified before a host fails.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_decider_core::coverage::{Blocker, Reason};
use ha_decider_core::{Cause, Event, EventKind, Pause};
use ha_model::UtcTime;

/// How long a blocker must persist before it is journalled. An API restart takes less time, so it is not reported.
const JOURNAL_AFTER: Duration = Duration::from_secs(30);

/// The code of the blocker that is reported when the coverage report fails, although Nova is available.
const CLOUD_UNLISTED: &str = "cloud_unlisted";

/// The failover blockers that were detected during one leadership term.
#[derive(Default)]
pub(super) struct Blockers {
    pub(super) current: Vec<Blocker>,
    /// Whether each current blocker has been journalled yet, by its code.
    stages: BTreeMap<String, Stage>,
}

#[derive(PartialEq)]
enum Stage {
    /// The blocker has not lasted for [`JOURNAL_AFTER`] yet. If it disappears now, nothing is journalled.
    Pending { since: Instant },
    /// The blocker has had its `Blocked` event, so it gets an `Unblocked` event when it disappears.
    Journalled,
}

impl Blockers {
    /// Replaces the current blockers, and returns the `Blocked` and `Unblocked` events that must now be journalled.
    ///
    /// `now` measures how long each blocker has lasted, and `at` is the timestamp of the events.
    pub(super) fn update(
        &mut self,
        current: Vec<Blocker>,
        now: Instant,
        at: UtcTime,
    ) -> Vec<Event> {
        let mut events = self.remove_resolved(&current, at);
        for blocker in &current {
            let stage = self
                .stages
                .entry(blocker.code.clone())
                .or_insert(Stage::Pending { since: now });
            if let Stage::Pending { since } = *stage
                && now >= since + JOURNAL_AFTER
            {
                *stage = Stage::Journalled;
                let message = format!("{}: {}; {}", blocker.code, blocker.message, blocker.remedy);
                events.push(event_without_host(EventKind::Blocked, message, at));
            }
        }
        self.current = current;
        events
    }

    /// Forgets the blockers that are not in `current`. Returns an `Unblocked` event for each that was journalled.
    fn remove_resolved(&mut self, current: &[Blocker], at: UtcTime) -> Vec<Event> {
        let is_current = |code: &String| current.iter().any(|blocker| blocker.code == *code);
        let mut events = Vec::new();
        for (code, stage) in &self.stages {
            if *stage == Stage::Journalled && !is_current(code) {
                let message = format!("{code}: resolved");
                events.push(event_without_host(EventKind::Unblocked, message, at));
            }
        }
        self.stages.retain(|code, _| is_current(code));
        events
    }
}

fn event_without_host(kind: EventKind, message: String, at: UtcTime) -> Event {
    Event {
        at,
        host: String::new(),
        incident: None,
        kind,
        message,
        basis: None,
    }
}

/// Every code that a blocker can have.
pub(super) fn codes() -> Vec<&'static str> {
    let daemon_codes = [
        Cause::OpenStackUnavailable.as_str(),
        CLOUD_UNLISTED,
        Reason::StopFile.as_str(),
        Reason::Paused.as_str(),
    ];
    daemon_codes
        .into_iter()
        .chain(Blocker::reasons().map(Reason::as_str))
        .collect()
}

pub(super) fn openstack_unavailable(error: &str) -> Blocker {
    Blocker {
        code: Cause::OpenStackUnavailable.to_string(),
        is_of_cloud: true,
        message: format!(
            "no host is fenced, and no owner's start is checked, while OpenStack cannot be used: {error}"
        ),
        remedy:
            "check Keystone, Nova and the decider's credentials, and reload it if they have changed"
                .to_owned(),
    }
}

pub(super) fn cloud_unlisted(error: &str) -> Blocker {
    Blocker {
        code: CLOUD_UNLISTED.to_owned(),
        is_of_cloud: true,
        message: format!("the decider cannot list the cloud: {error}"),
        remedy: "fix that, and run compute-ha coverage".to_owned(),
    }
}

pub(super) fn stop_file() -> Blocker {
    Blocker {
        code: Reason::StopFile.to_string(),
        is_of_cloud: false,
        message: "the stop file suspends all actions".to_owned(),
        remedy: Reason::StopFile.remedy().to_owned(),
    }
}

pub(super) fn paused(pause: &Pause) -> Blocker {
    Blocker {
        code: Reason::Paused.to_string(),
        is_of_cloud: false,
        message: pause.describe(),
        remedy: Reason::Paused.remedy().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_persistent_blockers_are_journalled_and_only_once() {
        let mut blockers = Blockers::default();
        let start = ha_support::clock::now();
        let mut journalled = Vec::new();
        for second in 0..200 {
            let is_blocked = (5..20).contains(&second) || (50..150).contains(&second);
            let mut current = Vec::new();
            if is_blocked {
                current.push(openstack_unavailable(&second.to_string()));
            }
            let now = start + Duration::from_secs(second);
            let events = blockers.update(current, now, UtcTime::from_unix_micros(0));
            journalled.extend(events.into_iter().map(|event| (second, event.kind)));
        }
        assert_eq!(
            journalled,
            [(80, EventKind::Blocked), (150, EventKind::Unblocked)]
        );
    }
}
