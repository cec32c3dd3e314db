//! Says whether an instance runs, is excused or is down. Whatever no excuse covers is down.

use std::collections::BTreeMap;

use ha_model::{UnknownReason, UtcTime, is_same_host};

use crate::ledger::RUNNING_PERIOD;
use crate::memory::state::State;
use crate::memory::storage_loss::has_lost_storage;
use crate::memory::watch::Trouble;
use crate::{
    Facts, Guest, GuestExcuse, GuestList, GuestState, Host, SHUTDOWN_SLACK, Server, Service,
    Storage, StoredExcuse, Task, Timer, VmState, WAIT_MAX, between,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Runs,
    Excused(GuestExcuse),
    Down(Trouble),
    /// It is down, unless its action history shows that its owner has stopped or deleted it.
    Unexplained(Trouble),
    /// It was down before the first audit, or has no host, and no notification has listed it yet.
    Unlisted,
    /// Its host has no agent, or no collector works. The coverage report notifies both.
    Unmonitored,
}

/// What is known about one instance.
pub(super) struct Subject<'a> {
    pub(super) server: &'a Server,
    /// The report of the host on which Nova has the instance.
    pub(super) guest: Option<&'a Guest>,
    /// That host, with its agent's name.
    pub(super) home: Option<(&'a str, &'a Host)>,
    /// The list of that host's guests, if it has been read.
    pub(super) list: Option<&'a GuestList>,
    runs_elsewhere: bool,
    state: &'a State,
    timer: Timer,
}

/// Whether nothing shows that the host works: neither its agent, nor a ping, nor its Nova service.
fn is_host_down(host: &Host, service: Option<&Service>) -> bool {
    host.is_silent() && !host.answers_pings() && !service.is_some_and(|service| service.is_up)
}

/// Whether the host's readings are missing only because no collector works.
pub(super) fn lacks_collector(host: &Host) -> bool {
    let reason = host.heartbeat.unknown_reason();
    reason.is_some_and(UnknownReason::is_of_collector)
}

impl<'a> Subject<'a> {
    /// `reports` may include those of other instances.
    pub(super) fn new(
        server: &'a Server,
        reports: &'a [Guest],
        state: &'a State,
        facts: &'a Facts,
        timer: Timer,
    ) -> Self {
        let nova_host = server.host.as_deref().unwrap_or_default();
        let service = state.services.find(nova_host);
        let name = service.map_or(nova_host, |(agent, _)| agent);
        let mut reports = reports.iter().filter(|guest| guest.instance == server.id);
        let is_at_home = |guest: &Guest| is_same_host(&guest.host, name);
        Subject {
            server,
            guest: reports.clone().find(|guest| is_at_home(guest)),
            home: facts.hosts.get(name).map(|host| (name, host)),
            list: None,
            runs_elsewhere: reports.any(|guest| !is_at_home(guest) && guest.is_running()),
            state,
            timer,
        }
    }

    pub(super) fn standing(&self) -> Standing {
        let server = self.server;
        if server.is_bare_metal {
            return Standing::Excused(GuestExcuse::BareMetal);
        }
        let trouble = match self.home {
            Some((_, host)) if lacks_collector(host) => None,
            Some((name, host)) => match self.trouble(name, host) {
                None => return Standing::Runs,
                trouble => trouble,
            },
            None => server.host.is_none().then_some(Trouble::Gone),
        };
        if server.is_unlaunched {
            return Standing::Excused(GuestExcuse::NeverLaunched);
        }
        if self.is_off_for_owner() {
            return Standing::Excused(GuestExcuse::Owner);
        }
        let Some(trouble) = trouble else {
            return Standing::Unmonitored;
        };
        if let Some(excuse) = self.stored_excuse(trouble) {
            return Standing::Excused(excuse);
        }
        if server.host.is_none() {
            return match server.task_state {
                Some(_) if self.has_changed_recently() => {
                    Standing::Excused(GuestExcuse::InProgress)
                }
                _ => Standing::Unlisted,
            };
        }
        if self.needs_history() {
            Standing::Unexplained(trouble)
        } else if self.has_stopped_itself(trouble) {
            Standing::Excused(GuestExcuse::ShutDownInside)
        } else if self.predates_first_audit() {
            Standing::Unlisted
        } else {
            Standing::Down(trouble)
        }
    }

    /// Returns why the guest does not work, or may not. None requires a current report that it runs with its storage.
    fn trouble(&self, name: &str, host: &Host) -> Option<Trouble> {
        // The destination of a move runs the guest before Nova has recorded that.
        if self.runs_elsewhere && self.server.task_state.is_some() {
            return None;
        }
        let is_current = match (self.guest, self.list) {
            (Some(guest), _) => guest.is_current,
            (None, Some(list)) => list.is_complete,
            (None, None) => host.is_alive(),
        };
        let active = self.guest.filter(|guest| guest.is_active());
        if self.runs_elsewhere && !(is_current && active.is_some()) {
            return Some(Trouble::Stray);
        }
        if active.is_none() && self.has_crashed(name) {
            return Some(Trouble::Crashed);
        }
        if is_host_down(host, self.state.services.of(name)) {
            return Some(Trouble::HostDown);
        }
        let incident = self.state.stored.incidents.get(name);
        let is_blocklisted = incident.is_some_and(|incident| incident.blocklist.is_some());
        let lacks_storage = has_lost_storage(host) && host.lacks_storage_of(active);
        if active.is_some() && (lacks_storage || is_blocklisted) {
            return Some(Trouble::StorageLost);
        }
        if !is_current {
            // nova-compute marks an instance as stopped when it finds its guest down.
            let is_gone = self.server.vm_state == VmState::Stopped;
            return Some(if is_gone {
                Trouble::Gone
            } else {
                Trouble::Unwatched
            });
        }
        let Some(guest) = active else {
            let list = self.list;
            let is_interrupted =
                list.is_some_and(|list| list.interrupted.contains(&self.server.id));
            return Some(if is_interrupted {
                Trouble::Rebooted
            } else {
                Trouble::Gone
            });
        };
        match guest.state {
            GuestState::IoError => Some(Trouble::IoErrors),
            GuestState::Paused | GuestState::Stopped => Some(Trouble::Paused),
            GuestState::Running if guest.is_hung => Some(Trouble::Hung),
            GuestState::Running if host.do_only_probes_fail => Some(Trouble::ProbesFail),
            GuestState::Running if host.storage == Storage::Unknown => Some(Trouble::Unwatched),
            GuestState::Running => None,
        }
    }

    fn has_crashed(&self, name: &str) -> bool {
        // A failed start replaces libvirt's record of the crash.
        let record = self.state.stored.hosts.get(name);
        let awaits_restart =
            record.is_some_and(|record| record.ledger.contains_key(&self.server.id));
        awaits_restart || self.guest.is_some_and(|guest| guest.has_crashed)
    }

    fn is_off_for_owner(&self) -> bool {
        let server = self.server;
        if server.is_starting() {
            return false;
        }
        if server.is_unwanted() || server.task_state.as_ref().is_some_and(Task::is_shelve) {
            return true;
        }
        match server.vm_state {
            VmState::Paused => true,
            // A resize or a failed request does not start a guest that its owner has stopped.
            VmState::Stopped | VmState::Resized | VmState::Error => {
                let known_stop = self.state.watch.owner_stops.get(&server.id);
                server.is_stopped_by_user == Some(true)
                    || known_stop.is_some_and(|at| server.updated_at == Some(*at))
            }
            VmState::Building
            | VmState::Active
            | VmState::Rescued
            | VmState::Suspended
            | VmState::SoftDeleted
            | VmState::Deleted
            | VmState::Shelved
            | VmState::ShelvedOffloaded
            | VmState::Other(_) => false,
        }
    }

    /// Whether only the action history can show that the owner wants the guest off. Nova also marks an instance as
    /// stopped when it finds its guest down, and leaves one in error after a failed delete.
    fn needs_history(&self) -> bool {
        let server = self.server;
        let is_ambiguous = server.is_stopped_or_stopping()
            || matches!(server.vm_state, VmState::Error | VmState::Resized);
        is_ambiguous && !server.is_starting() && server.is_stopped_by_user.is_none()
    }

    fn stored_excuse(&self, trouble: Trouble) -> Option<GuestExcuse> {
        let (name, host) = self.home.unzip();
        let record = name.and_then(|name| self.state.stored.hosts.get(name));
        // An operator who stops the agent in a maintenance has not lost a guest.
        let is_serviced = trouble.is_risk() && host.is_some_and(Host::is_in_maintenance);
        if is_serviced || record.is_some_and(|record| record.is_abandoned) {
            return Some(GuestExcuse::Operator);
        }
        let stored = self.state.stored.fleet.excuses.get(&self.server.id)?;
        let is_started = self.server.is_starting()
            || self.guest.is_some_and(Guest::is_active)
            || trouble == Trouble::Rebooted;
        let is_covered = match stored.excuse {
            GuestExcuse::ShutDownInside => !is_started,
            _ => trouble.is_risk() || !stored.is_for_risk,
        };
        (is_covered && !self.has_run_after(stored.at)).then_some(stored.excuse)
    }

    /// Whether the guest's own request has stopped it. A stop by the decider, and the shutdown of its host, also ask
    /// the guest to do that.
    fn has_stopped_itself(&self, trouble: Trouble) -> bool {
        let Some(guest) = self.guest.filter(|guest| guest.has_stopped_itself) else {
            return false;
        };
        let silent_since = self.home.and_then(|(_, host)| host.silent_since());
        let has_stopped_with_host = trouble == Trouble::Rebooted
            || silent_since.is_some_and(|at| between(guest.since, at) <= SHUTDOWN_SLACK);
        !has_stopped_with_host && !self.server.is_stopped_by_decider && !self.server.is_starting()
    }

    /// Whether Nova has had the instance in its present trouble since before the first audit.
    pub(super) fn predates_first_audit(&self) -> bool {
        let Some(first_audit) = self.state.stored.fleet.first_audit_at else {
            return false;
        };
        let limit = first_audit.before(WAIT_MAX.as_secs_f64());
        let server = self.server;
        let is_known_to_nova = server.vm_state != VmState::Active || server.task_state.is_some();
        is_known_to_nova
            && server.updated_at.is_some_and(|at| at < limit)
            && !self.runs_elsewhere
            && !self.guest.is_some_and(Guest::is_active)
            && !self.has_run_after(limit)
    }

    fn has_changed_recently(&self) -> bool {
        let updated_at = self.server.updated_at;
        updated_at.is_some_and(|at| self.timer.is_within(at, WAIT_MAX))
    }

    fn has_run_after(&self, time: UtcTime) -> bool {
        self.guest.and_then(|guest| guest.ran_until) > Some(time)
    }

    /// Whether a guest that runs has done so with its storage for long enough to end an outage.
    pub(super) fn has_settled(&self) -> bool {
        let storage_since = match self.home.map(|(_, host)| host.storage) {
            Some(Storage::Reachable { since }) => Some(since),
            _ => None,
        };
        let since = self.guest.map(|guest| guest.since).max(storage_since);
        self.guest.is_some_and(Guest::works)
            && since.is_some_and(|since| self.timer.has_passed(since, RUNNING_PERIOD))
    }

    /// Notes what has to be remembered about an instance with this standing.
    pub(super) fn note(&self, standing: Standing, notes: &mut Notes) {
        let server = self.server;
        let now = self.timer.now;
        let stored = self.state.stored.fleet.excuses.get(&server.id);
        if standing == Standing::Excused(GuestExcuse::Owner)
            && server.is_stopped_by_user.is_some()
            && let Some(updated_at) = server.updated_at
        {
            notes.owner_stops.insert(server.id.clone(), updated_at);
        }
        let is_outdated = |stored: &StoredExcuse| {
            let runs = standing == Standing::Runs && self.has_settled();
            stored.at < now && (runs || self.has_run_after(stored.at))
        };
        let is_valid = stored.is_some_and(|stored| !is_outdated(stored));
        // The host may be about to follow its guests down.
        let is_final = self.guest.is_some_and(|guest| {
            guest.is_current && !guest.is_active() && self.timer.age(guest.since) > SHUTDOWN_SLACK
        });
        if standing == Standing::Excused(GuestExcuse::ShutDownInside) && !is_valid && is_final {
            let excuse = StoredExcuse {
                excuse: GuestExcuse::ShutDownInside,
                at: now,
                is_for_risk: false,
            };
            notes.excuses.insert(server.id.clone(), Some(excuse));
        } else if stored.is_some() && !is_valid {
            notes.excuses.insert(server.id.clone(), None);
        }
    }
}

/// The changes to the decider's memory that follow from judging some instances.
#[derive(Default)]
pub(super) struct Notes {
    owner_stops: BTreeMap<String, UtcTime>,
    /// The new stored excuse of each instance; None if it has ended.
    excuses: BTreeMap<String, Option<StoredExcuse>>,
}

impl Notes {
    pub(super) fn apply(self, state: &mut State) {
        state.watch.owner_stops.extend(self.owner_stops);
        let excuses = &mut state.stored.fleet.excuses;
        for (id, excuse) in self.excuses {
            match excuse {
                Some(excuse) => excuses.insert(id, excuse),
                None => excuses.remove(&id),
            };
        }
    }
}
