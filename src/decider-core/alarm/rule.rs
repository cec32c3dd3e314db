//! Decides which guests of one host should run and are down.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{UtcTime, is_same_host};

use crate::memory::storage_loss::has_lost_storage;
use crate::memory::watch::{DownGuest, Trouble};
use crate::survey::copies::CLOCK_SKEW_MAX;
use crate::{
    CRASH_AGE_MAX, Crash, Guest, GuestList, GuestState, Host, HostRecord, INTERRUPTION_AGE_MAX,
    Migration, Server, Service, Storage, Survey, Timer, VmState, between,
};

/// What has been read about one host.
pub(super) struct Evidence<'a> {
    pub(super) name: &'a str,
    pub(super) host: &'a Host,
    pub(super) service: Option<&'a Service>,
    pub(super) list: &'a GuestList,
    pub(super) survey: &'a Survey,
    /// The instances whose action history the survey has asked for.
    pub(super) traced: &'a BTreeSet<String>,
    /// The host's stored record, whose ledger has the crashed guests that do not run again yet.
    pub(super) record: Option<&'a HostRecord>,
    /// The guests that were down before.
    pub(super) known: &'a BTreeMap<String, DownGuest>,
    /// When the previous inspection ended.
    pub(super) inspected_at: Option<UtcTime>,
    pub(super) timer: Timer,
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) down: BTreeMap<String, DownGuest>,
    /// The instances that are down unless their action history shows that their owner has stopped or deleted them.
    pub(super) unexplained: BTreeSet<String>,
    /// The guests that a failed resize has stopped. They are restarted like crashed ones.
    pub(super) stopped_by_resize: Vec<Crash>,
    /// Whether Nova is working on an instance whose guest does not run.
    pub(super) is_unsettled: bool,
}

/// Whether nothing shows that the host works: neither its agent, nor a ping, nor its Nova service.
pub(super) fn is_host_down(host: &Host, service: Option<&Service>) -> bool {
    host.is_silent() && !host.answers_pings() && !service.is_some_and(|service| service.is_up)
}

impl Evidence<'_> {
    /// Applies the rule to the instances that Nova has on the host or, without Nova's answer, to the agent's guests.
    pub(super) fn findings(&self) -> Findings {
        let mut findings = Findings::default();
        let Some(inventory) = &self.survey.nova else {
            for guest in self
                .survey
                .guests
                .iter()
                .filter(|guest| guest.host == self.name)
            {
                if let Some(trouble) = self.reported_trouble(guest) {
                    let down = self.describe(&guest.instance, &guest.instance, trouble);
                    findings.down.insert(guest.instance.clone(), down);
                }
            }
            return findings;
        };
        for server in inventory
            .servers
            .iter()
            .filter(|server| self.is_resident(server))
        {
            self.judge_instance(server, &mut findings);
        }
        findings
    }

    /// The recent moves that have not succeeded, although their instance has left the host.
    pub(super) fn unsuccessful_departures(&self) -> Vec<Migration> {
        let Some(inventory) = &self.survey.nova else {
            return Vec::new();
        };
        let has_left = |id: &String| {
            let mut servers = inventory.servers.iter();
            !servers.any(|server| server.id == *id && self.is_resident(server))
        };
        let is_from_here = |migration: &Migration| {
            let source = migration.source.as_deref();
            source.is_some_and(|host| is_same_host(host, self.name))
        };
        inventory
            .migrations
            .iter()
            .filter(|migration| !migration.has_succeeded() && self.is_recent(migration.created_at))
            .filter(|migration| is_from_here(migration) && has_left(&migration.instance))
            .cloned()
            .collect()
    }

    fn judge_instance(&self, server: &Server, findings: &mut Findings) {
        let id = &server.id;
        if server.is_unwanted() {
            return;
        }
        let guest = self.own_guest(id);
        let runs = guest.is_some_and(|guest| guest.is_current && guest.is_active());
        findings.is_unsettled |= !runs && server.task_state.is_some();
        // The destination of a move runs the guest before Nova has recorded that.
        if server.task_state.is_some() && self.runs_elsewhere(id) {
            return;
        }
        let reported = guest.and_then(|guest| self.reported_trouble(guest));
        let Some(trouble) = reported.or(self.is_gone(server, guest).then_some(Trouble::Gone))
        else {
            return;
        };
        // Nova also marks an instance as stopped when it finds its guest down, and leaves one in error after a failed
        // delete.
        let may_be_unwanted = server.is_stopped_or_stopping() || server.is_idle_in_error();
        if may_be_unwanted && !self.traced.contains(id) {
            findings.unexplained.insert(id.clone());
            if !self.known.contains_key(id) {
                return;
            }
        }
        let trouble = if !runs && self.runs_elsewhere(id) {
            Trouble::Stray
        } else {
            trouble
        };
        if trouble == Trouble::Gone
            && let Some(guest) = guest
            && self.was_stopped_by_failed_resize(server, guest)
        {
            findings.stopped_by_resize.push(Crash {
                instance: id.clone(),
                host: self.name.to_owned(),
                at: guest.since,
            });
        }
        let down = self.describe(id, &server.name, trouble);
        findings.down.insert(id.clone(), down);
    }

    /// Whether the guest has run here until its latest move began, and that was a resize which has failed before it
    /// gave the instance to another host.
    fn was_stopped_by_failed_resize(&self, server: &Server, guest: &Guest) -> bool {
        let inventories = self.survey.nova.iter();
        let latest = inventories
            .flat_map(|inventory| &inventory.migrations)
            .filter(|migration| migration.instance == server.id)
            .max_by_key(|migration| migration.id);
        let Some(resize) = latest.filter(|migration| migration.is_resize()) else {
            return false;
        };
        let (Some(began_at), Some(failed_at), Some(ran_until)) =
            (resize.created_at, resize.updated_at, guest.ran_until)
        else {
            return false;
        };
        let has_stopped_meanwhile = between(ran_until, began_at) <= CLOCK_SKEW_MAX
            && between(failed_at, ran_until) <= CLOCK_SKEW_MAX;
        let has_failed_here = resize.has_failed() && resize.source == server.host;
        has_failed_here
            && has_stopped_meanwhile
            && server.is_idle_in_error()
            && self.timer.is_within(failed_at, CRASH_AGE_MAX)
    }

    /// What the agent's last report and the host's evidence show to be wrong with a guest.
    fn reported_trouble(&self, guest: &Guest) -> Option<Trouble> {
        if !guest.is_active() {
            let is_interrupted = self.list.interrupted.contains(&guest.instance);
            // A failed start replaces libvirt's record of the crash.
            let awaits_restart = self
                .record
                .is_some_and(|record| record.ledger.contains_key(&guest.instance));
            if guest.has_crashed || awaits_restart {
                return Some(Trouble::Crashed);
            }
            return (is_interrupted && self.has_stopped_recently(guest))
                .then_some(Trouble::Rebooted);
        }
        if is_host_down(self.host, self.service) {
            Some(Trouble::HostDown)
        } else if has_lost_storage(self.host) && self.host.lacks_storage_of(Some(guest)) {
            Some(Trouble::StorageLost)
        } else if guest.state == GuestState::IoError {
            Some(Trouble::IoErrors)
        } else {
            self.host.do_only_probes_fail.then_some(Trouble::ProbesFail)
        }
    }

    /// Whether only the comparison with Nova shows that the guest is down. One that its agent has seen stop without a
    /// crash was shut down from inside, unless Nova has it in error.
    fn is_gone(&self, server: &Server, guest: Option<&Guest>) -> bool {
        let was_down = self.known.contains_key(&server.id);
        // An instance is expected to lack its guest while Nova works on it.
        if server.task_state.is_some() && !was_down {
            return false;
        }
        let is_in_error = server.vm_state == VmState::Error;
        match guest {
            // The agent's readings are unusable, but nova-compute has found the guest down.
            Some(guest) if guest.is_active() => {
                !guest.is_current && server.vm_state == VmState::Stopped
            }
            Some(guest) => is_in_error && self.has_stopped_recently(guest),
            None if !self.list.is_complete => was_down,
            // A failed move or rebuild removes the domain. An instance whose creation has failed never had one.
            None if is_in_error => {
                was_down || self.is_recent(server.failed_at) || self.has_moved_recently(&server.id)
            }
            None => matches!(server.vm_state, VmState::Active | VmState::Stopped),
        }
    }

    fn describe(&self, id: &str, name: &str, trouble: Trouble) -> DownGuest {
        let began = match (trouble, self.host.storage) {
            // The host may have lost other storage first.
            (Trouble::StorageLost, Storage::Lost { since, .. }) => {
                self.inspected_at.max(Some(since))
            }
            (Trouble::Crashed | Trouble::Rebooted, _) => {
                self.own_guest(id).map(|guest| guest.since)
            }
            _ => None,
        };
        let known_since = self.known.get(id).map(|known| known.since);
        DownGuest {
            name: name.to_owned(),
            trouble,
            since: known_since.or(began).unwrap_or(self.timer.now),
        }
    }

    fn has_stopped_recently(&self, guest: &Guest) -> bool {
        self.known.contains_key(&guest.instance) || self.is_recent(guest.ran_until)
    }

    fn has_moved_recently(&self, id: &str) -> bool {
        let inventories = self.survey.nova.iter();
        inventories
            .flat_map(|inventory| &inventory.migrations)
            .any(|migration| migration.instance == id && self.is_recent(migration.created_at))
    }

    fn is_recent(&self, time: Option<UtcTime>) -> bool {
        time.is_some_and(|at| self.timer.is_within(at, INTERRUPTION_AGE_MAX))
    }

    fn is_resident(&self, server: &Server) -> bool {
        let nova_host = server.host.as_deref();
        nova_host.is_some_and(|host| is_same_host(host, self.name))
    }

    fn own_guest(&self, id: &str) -> Option<&Guest> {
        let mut guests = self.survey.guests.iter();
        guests.find(|guest| guest.instance == id && guest.host == self.name)
    }

    fn runs_elsewhere(&self, id: &str) -> bool {
        let mut guests = self.survey.guests.iter();
        guests.any(|guest| guest.instance == id && guest.host != self.name && guest.is_running())
    }
}
