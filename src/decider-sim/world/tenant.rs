//! Models what an instance's owner wants, and the owner's and administrator's ordinary requests to Nova.

use ha_decider_core::GuestState;

use super::faults::{HostFault, InstanceFault};
use super::nova::{Instance, Nova};
use super::{Machines, Seconds};

/// How long Nova takes to mark an instance as stopped whose guest is down.
pub(super) const SYNC_DELAY: Seconds = 15;
/// How long a guest whose launch fails runs.
const FAILED_LAUNCH_RUNTIME: Seconds = 3;
/// How long a guest runs before its owner may shut it down from inside.
const UPTIME_MIN: Seconds = 600;
/// How long an owner's request can go unseen by the decider. Nova has no conditional requests, so the decider may send
/// a request that it decided on this much earlier, and so override the owner's.
const RACE_WINDOW: Seconds = 12;

/// What an instance's owner wants. The decider cannot read it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Intent {
    #[default]
    Runs,
    Off,
    /// The owner's wish cannot be known from any evidence, in one of the cases that `decider.md` lists under "What it
    /// cannot know".
    Either,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Owner {
    pub intent: Intent,
    /// When the owner sent a start or stop that the host has not executed.
    pending_since: Option<Seconds>,
    /// When the guest went down, until Nova has noticed that.
    pub(super) down_since: Option<Seconds>,
    pub(crate) launched_at: Option<Seconds>,
    /// When the host last executed the owner's start.
    started_at: Option<Seconds>,
}

impl Owner {
    /// Whether the owner has started the guest too recently for a decision to know of it.
    pub(super) fn has_just_started(&self, now: Seconds) -> bool {
        self.started_at.is_some_and(|at| now - at < RACE_WINDOW)
    }

    pub(super) fn finish_request(&mut self, is_start: bool, now: Seconds) {
        self.pending_since = None;
        if is_start {
            self.started_at = Some(now);
        }
    }

    /// Drops the owner's pending start or stop, because an evacuation replaces the instance's task. If the request was
    /// too recent for the decider to know of it, the owner's wish becomes unknowable.
    pub(super) fn lose_request(&mut self, now: Seconds) {
        if self
            .pending_since
            .take()
            .is_some_and(|at| now - at < RACE_WINDOW)
        {
            self.intent = Intent::Either;
        }
    }
}

impl Instance {
    /// Called when an administrator repairs the instance. That starts an instance in error even if its owner wants it
    /// off, so the intent becomes [`Intent::Either`] and neither state counts as wrong.
    pub(super) fn overrule_owner(&mut self) {
        if self.owner.intent == Intent::Off && self.server.vm_state == "error" {
            self.owner.intent = Intent::Either;
        }
    }
}

impl Nova {
    /// Runs a script line. It has no effect if Nova would refuse it. Returns false for an unknown verb.
    pub(super) fn act_as_owner(&mut self, id: &str, verb: &str, machines: &mut Machines) -> bool {
        let now = self.now;
        let instance = self.instances.get_mut(id).unwrap();
        let machine = machines.get_mut(instance.host()).unwrap();
        let is_service_down = self
            .services
            .get(instance.host())
            .is_some_and(|service| !service.is_up(now));
        let Instance { server, owner, .. } = instance;
        let is_idle_in = |state| server.vm_state == state && server.task_state.is_none();
        let is_running = is_idle_in("active") && machine.may_run(id) && machine.is_working();
        let working_since = machine
            .troubled_at
            .max(owner.launched_at.unwrap_or(Seconds::MIN));
        let has_run_long_enough = now - working_since > UPTIME_MIN;
        match verb {
            "owner-stops" if is_idle_in("active") && !machine.crashed.contains_key(id) => {
                server.is_stopped_by_user = Some(true);
                owner.intent = Intent::Off;
                owner.pending_since = Some(now);
                self.cast(id, "stop", true);
            }
            "owner-starts" if is_idle_in("stopped") && owner.intent == Intent::Off => {
                server.is_stopped_by_user = None;
                owner.intent = Intent::Runs;
                owner.pending_since = Some(now);
                self.cast(id, "start", true);
            }
            "halts" if is_running && has_run_long_enough => {
                machine.guests.insert(id.to_owned(), GuestState::Stopped);
                owner.intent = Intent::Off;
                owner.down_since = Some(now);
            }
            // The simulated agent polls once a second, and would miss a guest that dies as it starts.
            "is-killed"
                if is_running && machine.sends_readings() && owner.launched_at < Some(now - 1) =>
            {
                machine.guests.insert(id.to_owned(), GuestState::Stopped);
                machine.crashed.insert(id.to_owned(), now);
                owner.down_since = Some(now);
            }
            "owner-resizes" | "admin-migrates" if is_running || is_idle_in("stopped") => {
                let is_live = verb == "admin-migrates" && is_running;
                self.begin_migration(id, None, is_live, machines, true);
            }
            "owner-deletes"
                if server.task_state.is_none() && (machine.reaches_nova() || is_service_down) =>
            {
                self.delete(id, machines);
            }
            // Nova accepts this until it sees the host's service as down.
            "owner-detaches"
                if is_idle_in("active") && !server.volumes.is_empty() && !is_service_down =>
            {
                if !instance.is_volume_busy() {
                    instance.records.is_detaching = true;
                    self.cast(id, "detach_volume", true);
                }
            }
            // The verb is known, but its condition above does not hold.
            "owner-detaches" | "owner-stops" | "owner-starts" | "halts" | "is-killed"
            | "owner-resizes" | "admin-migrates" | "owner-deletes" => {}
            _ => return false,
        }
        true
    }

    pub(super) fn delete(&mut self, id: &str, machines: &mut Machines) {
        self.instances.remove(id);
        self.deleted.insert(id.to_owned());
        // For a host that is down, Nova only changes its database.
        for (host, machine) in machines {
            if machine.reaches_nova()
                && self
                    .services
                    .get(host)
                    .is_some_and(|service| service.is_up(self.now))
            {
                machine.guests.remove(id);
            }
        }
    }

    /// Handles a guest that was shut down from inside, and whose host fails before Nova has noticed that. Nobody can
    /// then tell the shutdown from the failure, so the owner's intent becomes [`Intent::Either`].
    pub(super) fn lose_shutdowns(&mut self, machines: &Machines) {
        let is_halted = |instance: &&mut Instance| {
            instance.owner.down_since.is_some() && instance.owner.intent == Intent::Off
        };
        for instance in self.instances.values_mut().filter(is_halted) {
            let machine = &machines[instance.host()];
            let is_reported =
                machine.sends_readings() && !machine.faults.has(HostFault::LibvirtHung);
            let is_seen = machine.takes_requests() && machine.is_working() && is_reported;
            if !is_seen {
                instance.owner.intent = Intent::Either;
            }
        }
    }

    /// Ends the guests whose launch fails, and lets each reachable host notice the guests that are down.
    pub(super) fn follow_guests(&mut self, machines: &mut Machines) {
        let now = self.now;
        for (id, instance) in &mut self.instances {
            // The fault `launch-fails` spares a launch that the owner ordered, since the owner would see that failure.
            let has_just_started = instance.owner.launched_at == Some(now - FAILED_LAUNCH_RUNTIME)
                && instance.owner.started_at != instance.owner.launched_at;
            if has_just_started
                && instance.faults.has(InstanceFault::LaunchFails)
                && machines[instance.host()].may_run(id)
            {
                let machine = machines.get_mut(instance.host()).unwrap();
                machine.guests.insert(id.clone(), GuestState::Stopped);
                instance.owner.down_since = Some(now);
            }
            // The agent could not report this guest before its host failed.
            if instance.owner.started_at == Some(now - 1)
                && !machines[instance.host()].runs_daemons()
            {
                instance.owner.intent = Intent::Either;
            }
            let Some(down_since) = instance.owner.down_since else {
                continue;
            };
            let machine = &machines[instance.host()];
            let server = &mut instance.server;
            let is_noticed = machine.takes_requests()
                && server.task_state.is_none()
                && now - down_since >= SYNC_DELAY;
            if !is_noticed {
                continue;
            }
            instance.owner.down_since = None;
            if server.vm_state == "active" && !machine.may_run(id) {
                server.vm_state = "stopped".to_owned();
                server.is_stopped_by_user = Some(false);
            }
        }
    }
}
