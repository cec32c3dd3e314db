//! Remembers the hosts that may have guests that are down, and what the latest inspections and audit have found.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_model::UtcTime;

use crate::{Crash, GuestAccount, GuestList, ROUTINE_INTERVAL, Timer, WAIT_MAX};

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Watch {
    /// The latest result of [`Action::ListGuestTrouble`](crate::Action::ListGuestTrouble).
    pub(crate) trouble: BTreeMap<String, UtcTime>,
    /// When the latest such listing ended, even if it failed.
    pub(crate) listed_at: Option<UtcTime>,
    pub(crate) hosts: BTreeMap<String, WatchedHost>,
    /// The time of the previous step, while a host is watched.
    stepped_at: Option<UtcTime>,
    pub(crate) auditing: Auditing,
    /// The instances whose action history has shown that their owner wants them off, each with the time of Nova's last
    /// change. The history is read again after another change.
    pub(crate) owner_stops: BTreeMap<String, UtcTime>,
    /// The instances that were down before the first audit, and whose history shows no such wish.
    pub(crate) unlisted: BTreeSet<String>,
    /// When each host's open incident last called for an operator in this leader's term.
    pub(crate) called_at: BTreeMap<String, UtcTime>,
    /// The times of the recent alarms for each project's guests, unless their hosts were the cause.
    pub(crate) project_alarms: BTreeMap<String, Vec<UtcTime>>,
}

impl Watch {
    pub(crate) fn host(&mut self, name: &str, now: UtcTime) -> &mut WatchedHost {
        self.hosts.entry(name.to_owned()).or_insert(WatchedHost {
            since: now,
            ..WatchedHost::default()
        })
    }

    /// Moves the beginnings of the troubles back with a clock that was set back, so that their alarms are not delayed.
    /// A guest that has been escalated keeps its time, by which its alarm knows it.
    pub(crate) fn follow_clock(&mut self, now: UtcTime) {
        let jump = self.stepped_at.map_or(0.0, |at| at.seconds_since(now));
        self.stepped_at = (!self.hosts.is_empty()).then_some(now);
        if jump <= 0.0 {
            return;
        }
        for watched in self.hosts.values_mut() {
            watched.since = watched.since.before(jump);
            watched.troubled_since = watched.troubled_since.map(|at| at.before(jump));
            for guest in watched.down.values_mut() {
                if guest.escalated_at.is_none() {
                    guest.since = guest.since.before(jump);
                }
            }
        }
    }

    /// Marks a host on which only Nova's records show the trouble.
    pub(crate) fn suspect(&mut self, name: &str, now: UtcTime) -> &mut WatchedHost {
        let watched = self.host(name, now);
        watched.has_news = true;
        watched.needs_nova = true;
        watched
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Auditing {
    /// When the latest audit ended, even if it failed, and the pause until the next.
    pub(crate) ended_at: Option<UtcTime>,
    pub(crate) pause: Duration,
    pub(crate) account: Option<GuestAccount>,
    /// The host and ID of each instance whose action history has yet to be read. The last is read first.
    pub(crate) backlog: Vec<(String, String)>,
    /// When some of those were last requested, and the pause until the next.
    pub(crate) traced_at: Option<UtcTime>,
    pub(crate) trace_pause: Duration,
    /// Since when Nova has not listed each instance that has a stored excuse.
    pub(crate) absent_since: BTreeMap<String, UtcTime>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct WatchedHost {
    pub(crate) since: UtcTime,
    /// Whether something has happened that the latest inspection does not explain.
    pub(crate) has_news: bool,
    /// Whether the next inspection must ask Nova, even if the host has lost its storage.
    pub(crate) needs_nova: bool,
    /// Whether the latest inspection has left a question open, for example because Nova did not answer.
    pub(crate) is_unsettled: bool,
    /// Whether the inspection is put off, because an incident will probably have the guests running in time.
    pub(crate) awaits_incident: bool,
    /// The start of the failure for which it was put off. A guest that it finds down counts as down since then.
    pub(crate) troubled_since: Option<UtcTime>,
    /// The ID of the inspection's pending request.
    pub(crate) pending: Option<u64>,
    /// The agent's list, until the survey that completes the inspection has arrived.
    pub(crate) list: Option<GuestList>,
    /// Whether Nova has failed to answer in this inspection.
    pub(crate) has_nova_failed: bool,
    pub(crate) inspected_at: Option<UtcTime>,
    /// The instances whose action history has to show whether their owner wants them to run.
    pub(crate) traced: BTreeSet<String>,
    /// By instance ID. A guest stays here until it has run for 30 s or is excused, even if it moves to another host.
    pub(crate) down: BTreeMap<String, DownGuest>,
    /// Those that a failed resize has stopped.
    pub(crate) stopped_by_resize: Vec<Crash>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct DownGuest {
    pub(crate) name: String,
    pub(crate) project: String,
    pub(crate) trouble: Trouble,
    /// The trouble with which the outage began.
    pub(crate) first_trouble: Trouble,
    pub(crate) since: UtcTime,
    /// Whether it runs, but has not done so for 30 s.
    pub(crate) runs_again: bool,
    /// Whether Nova is working on its instance.
    pub(crate) has_task: bool,
    /// When Nova, an incident or an announced reboot was last at work on it.
    pub(crate) attended_at: Option<UtcTime>,
    /// Whether the first fence for its failure is still to come, or has only just been made.
    pub(crate) awaits_fence: bool,
    /// When an open call for an operator last covered it.
    pub(crate) escalated_at: Option<UtcTime>,
}

impl DownGuest {
    pub(crate) fn new(trouble: Trouble, since: UtcTime) -> DownGuest {
        DownGuest {
            name: String::new(),
            project: String::new(),
            trouble,
            first_trouble: trouble,
            since,
            runs_again: false,
            has_task: false,
            attended_at: None,
            awaits_fence: false,
            escalated_at: None,
        }
    }

    /// Whether something is at work on the guest, and still has time.
    pub(crate) fn is_in_progress(&self, timer: Timer) -> bool {
        let is_attended = self
            .attended_at
            .is_some_and(|at| timer.is_within(at, ROUTINE_INTERVAL));
        is_attended && self.escalated_at.is_none() && !timer.has_passed(self.since, WAIT_MAX)
    }
}

/// Why a guest counts as down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Trouble {
    StorageLost,
    IoErrors,
    /// The guest may still work, but would not reconnect to its storage, and nothing would notice.
    ProbesFail,
    /// The guest may still work, but nothing reports on it or on its storage.
    Unwatched,
    /// It has stopped, and Nova cannot be asked whether its owner wanted that.
    Unexplained,
    Crashed,
    Paused,
    Hung,
    Rebooted,
    HostDown,
    /// It runs only on a host on which Nova does not have it.
    Stray,
    /// Its host does not run it, for any other reason.
    Gone,
}

impl Trouble {
    /// Whether the guest may well be as its owner wants it.
    pub(crate) fn is_risk(self) -> bool {
        self == Trouble::ProbesFail || self.is_lack_of_evidence()
    }

    pub(crate) fn is_lack_of_evidence(self) -> bool {
        matches!(self, Trouble::Unwatched | Trouble::Unexplained)
    }

    /// Whether the host's evidence shows it, and no tenant can cause it.
    pub(crate) fn is_of_host(self) -> bool {
        self.is_risk() || matches!(self, Trouble::StorageLost | Trouble::HostDown)
    }

    pub(crate) fn describe(self) -> &'static str {
        match self {
            Trouble::StorageLost => "its host has lost its storage",
            Trouble::IoErrors => "it has I/O errors",
            Trouble::ProbesFail => "its host cannot open new connections to its storage",
            Trouble::Unwatched => {
                "its host's agent does not report on it or on its storage, so a failure would go unnoticed"
            }
            Trouble::Unexplained => {
                "it has stopped, and Nova does not show whether its owner has stopped it"
            }
            Trouble::Crashed => "it has crashed",
            Trouble::Paused => "it is paused, and its owner has not paused it",
            Trouble::Hung => "its QEMU does not respond",
            Trouble::Rebooted => "it has not run since its host's reboot",
            Trouble::HostDown => "its host does not respond",
            Trouble::Stray => "another host runs it, so a start would give its disks two writers",
            Trouble::Gone => "it does not run on its host, and its owner has not stopped it",
        }
    }
}
