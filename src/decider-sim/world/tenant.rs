//! Models what an instance's owner wants, and the owner's and administrator's ordinary requests to Nova.
//!
//! The owner's [`Intent`] is what the simulation holds the decider to: after a failure, a guest must run if and only if
//! its owner wants that. Where no evidence could tell the decider what the owner wants, both outcomes are accepted.

use ha_decider_core::{GuestState, Task, VmState};

use super::faults::{HostFault, InstanceFault};
use super::machine::Machine;
use super::nova::{Instance, Nova};
use super::nova_state::{Intent, Owner, Requester};
use super::{Machines, Seconds};

/// How long Nova takes to mark an instance as stopped whose guest is down.
pub(super) const SYNC_DELAY: Seconds = 15;
/// How long a guest whose launch fails runs.
const FAILED_LAUNCH_RUNTIME: Seconds = 3;
/// How long a guest runs before its owner may shut it down from inside.
const UPTIME_MIN: Seconds = 600;
/// Maximum age of the data on which the decider acts. It cannot know of an owner's request that is more recent, and may
/// override it: an owner stops a guest, and an evacuation that was decided just before launches it again.
const RACE_WINDOW: Seconds = 12;

impl Owner {
    /// Whether the owner has started the guest too recently for a decision to know of it.
    pub(super) fn has_just_started(&self, now: Seconds) -> bool {
        self.started_at.is_some_and(|at| now - at < RACE_WINDOW)
    }

    /// Records that the host has executed the owner's request.
    pub(super) fn finish_request(&mut self, is_start: bool, now: Seconds) {
        self.pending_since = None;
        if is_start {
            self.started_at = Some(now);
        }
    }

    /// Drops the owner's pending start or stop, because an evacuation replaces the instance's task. If the request was
    /// too recent for the decider to know of it, the owner's wish becomes unknowable.
    pub(super) fn drop_pending_request(&mut self, now: Seconds) {
        let is_recent = self.pending_since.is_some_and(|at| now - at < RACE_WINDOW);
        self.pending_since = None;
        if is_recent {
            self.intent = Intent::Either;
        }
    }
}

impl Instance {
    /// Called when an administrator repairs the instance. That starts an instance in error even if its owner wants it
    /// off, so the intent becomes [`Intent::Either`] and neither state counts as wrong.
    pub(super) fn relax_intent_for_repair(&mut self) {
        if self.owner.intent == Intent::Off && self.server.vm_state == VmState::Error {
            self.owner.intent = Intent::Either;
        }
    }

    /// Whether Nova records this `vm_state`, and no request is in progress.
    pub(super) fn is_idle_in(&self, vm_state: &VmState) -> bool {
        self.server.vm_state == *vm_state && self.server.task_state.is_none()
    }

    /// Under the fault `launch-fails`, stops the guest shortly after its launch. A launch that the owner ordered is
    /// spared, since the owner would see that failure.
    fn end_failing_launch(&mut self, machines: &mut Machines, now: Seconds) {
        let is_due = self.owner.launched_at == Some(now - FAILED_LAUNCH_RUNTIME);
        if !is_due || !self.faults.has(InstanceFault::LaunchFails) {
            return;
        }
        // The owner's start sets both times, and any other launch only `launched_at`.
        let is_launched_by_owner = self.owner.started_at == self.owner.launched_at;
        if is_launched_by_owner {
            return;
        }
        let machine = machines.get_mut(self.host()).unwrap();
        if machine.may_run(&self.server.id) {
            machine
                .guests
                .insert(self.server.id.clone(), GuestState::Stopped);
            self.owner.down_since = Some(now);
        }
    }

    /// Sets [`Intent::Either`] if the host has failed in the second after the owner's start, before its agent could
    /// report the guest as running.
    fn relax_intent_after_unreported_start(&mut self, machines: &Machines, now: Seconds) {
        let was_just_started = self.owner.started_at == Some(now - 1);
        if was_just_started && !machines[self.host()].runs_daemons() {
            self.owner.intent = Intent::Either;
        }
    }

    /// Marks the instance as stopped once nova-compute has noticed that its guest is down.
    fn notice_down_guest(&mut self, machines: &Machines, now: Seconds) {
        let Some(down_since) = self.owner.down_since else {
            return;
        };
        let machine = &machines[self.host()];
        // nova-compute's power sync skips an instance that has a task.
        let is_noticed = machine.takes_requests()
            && self.server.task_state.is_none()
            && now - down_since >= SYNC_DELAY;
        if !is_noticed {
            return;
        }
        self.owner.down_since = None;
        if self.server.vm_state == VmState::Active && !machine.may_run(&self.server.id) {
            self.server.vm_state = VmState::Stopped;
            self.server.is_stopped_by_user = Some(false);
        }
    }
}

impl Nova {
    /// Runs a script line such as `vm1 owner-stops`. It has no effect if Nova would refuse it. Returns false for an
    /// unknown verb.
    pub(super) fn try_owner_verb(&mut self, id: &str, verb: &str, machines: &mut Machines) -> bool {
        let instance = &self.instances[id];
        let machine = machines.get_mut(instance.host()).unwrap();
        let is_running = instance.is_idle_in(&VmState::Active)
            && machine.may_run(id)
            && !machine.is_stuck(id)
            && machine.is_working();
        match verb {
            "owner-stops" => self.stop_as_owner(id, machine),
            "owner-starts" => self.start_as_owner(id),
            "owner-detaches" => self.detach_as_owner(id),
            "halts" => {
                if is_running {
                    self.shut_down_from_inside(id, machine);
                }
            }
            "is-killed" => {
                if is_running {
                    self.crash_guest(id, machine);
                }
            }
            "is-destroyed" | "is-undefined" | "is-paused" | "hangs" | "reboot-hangs" => {
                if is_running {
                    self.disable_guest(id, verb, machine);
                }
            }
            "owner-resizes" | "admin-migrates" => {
                if is_running || instance.is_idle_in(&VmState::Stopped) {
                    // A resize, and any move of a stopped instance, is a cold migration.
                    let is_live = verb == "admin-migrates" && is_running;
                    let is_auto_confirmed = true;
                    self.begin_migration(id, None, is_live, machines, is_auto_confirmed);
                }
            }
            "owner-deletes" => {
                // Either the host deletes the guest, or Nova knows that the host is down and does not wait for it.
                let can_delete = machine.reaches_nova() || self.is_service_down(instance.host());
                if can_delete && instance.server.task_state.is_none() {
                    self.delete(id, machines);
                }
            }
            _ => return false,
        }
        true
    }

    fn is_service_down(&self, host: &str) -> bool {
        self.services
            .get(host)
            .is_some_and(|service| !service.is_up(self.now))
    }

    fn stop_as_owner(&mut self, id: &str, machine: &Machine) {
        let instance = self.instances.get_mut(id).unwrap();
        if instance.is_idle_in(&VmState::Active) && !machine.crashed.contains_key(id) {
            instance.server.is_stopped_by_user = Some(true);
            instance.owner.intent = Intent::Off;
            instance.owner.pending_since = Some(self.now);
            self.enqueue(id, "stop", Requester::Owner);
        }
    }

    fn start_as_owner(&mut self, id: &str) {
        let instance = self.instances.get_mut(id).unwrap();
        if instance.is_idle_in(&VmState::Stopped) && instance.owner.intent == Intent::Off {
            instance.server.is_stopped_by_user = None;
            instance.owner.intent = Intent::Runs;
            instance.owner.pending_since = Some(self.now);
            self.enqueue(id, "start", Requester::Owner);
        }
    }

    /// Nova accepts a detach until it sees the host's service as down.
    fn detach_as_owner(&mut self, id: &str) {
        if self.is_service_down(self.instances[id].host()) {
            return;
        }
        let instance = self.instances.get_mut(id).unwrap();
        let has_free_volume = !instance.server.volumes.is_empty() && !instance.is_volume_busy();
        if instance.is_idle_in(&VmState::Active) && has_free_volume {
            instance.records.is_detaching = true;
            self.enqueue(id, "detach_volume", Requester::Owner);
        }
    }

    /// Shuts a running guest down without telling Nova, if it has worked for [`UPTIME_MIN`] since its launch and since
    /// its host's last fault.
    fn shut_down_from_inside(&mut self, id: &str, machine: &mut Machine) {
        let owner = &mut self.instances.get_mut(id).unwrap().owner;
        let working_since = match owner.launched_at {
            Some(launched_at) => launched_at.max(machine.troubled_at),
            None => machine.troubled_at,
        };
        if self.now - working_since > UPTIME_MIN {
            machine.shut_down_from_inside(id);
            owner.intent = Intent::Off;
            owner.down_since = Some(self.now);
        }
    }

    /// Kills a running guest, unless its agent would miss that. The simulated agent polls once a second, and would
    /// miss a guest that dies as it starts.
    fn crash_guest(&mut self, id: &str, machine: &mut Machine) {
        let now = self.now;
        let owner = &mut self.instances.get_mut(id).unwrap().owner;
        let has_just_launched = owner.launched_at.is_some_and(|at| now - at <= 1);
        if machine.sends_readings() && !has_just_launched {
            machine.guests.insert(id.to_owned(), GuestState::Stopped);
            machine.crashed.insert(id.to_owned(), now);
            owner.down_since = Some(now);
        }
    }

    /// Takes a running guest down in one of the ways that are no crash, and that its owner does not want.
    fn disable_guest(&mut self, id: &str, verb: &str, machine: &mut Machine) {
        let instance = self.instances.get_mut(id).unwrap();
        instance.owner.is_down_by_hand = true;
        match verb {
            "is-destroyed" => {
                machine.guests.insert(id.to_owned(), GuestState::Stopped);
                instance.owner.down_since = Some(self.now);
            }
            "is-undefined" => drop(machine.guests.remove(id)),
            "is-paused" => drop(machine.guests.insert(id.to_owned(), GuestState::Paused)),
            "hangs" => drop(machine.hung_guests.insert(id.to_owned())),
            _ => {
                machine.guests.insert(id.to_owned(), GuestState::Stopped);
                instance.server.task_state = Some(Task::RebootStartedHard);
            }
        }
    }

    pub(super) fn delete(&mut self, id: &str, machines: &mut Machines) {
        self.instances.remove(id);
        self.deleted.insert(id.to_owned());
        // For a host that is down, Nova only changes its database.
        for (host, machine) in machines {
            let service = self.services.get(host);
            let is_service_up = service.is_some_and(|service| service.is_up(self.now));
            if machine.reaches_nova() && is_service_up {
                machine.guests.remove(id);
            }
        }
    }

    /// Sets [`Intent::Either`] for each guest that was shut down from inside, and whose host fails before Nova has
    /// noticed that. The decider cannot tell such a shutdown from the failure.
    pub(super) fn relax_intents_after_unreported_shutdowns(&mut self, machines: &Machines) {
        for instance in self.instances.values_mut() {
            let has_unnoticed_shutdown =
                instance.owner.down_since.is_some() && instance.owner.intent == Intent::Off;
            if has_unnoticed_shutdown && !can_report_shutdown(&machines[instance.host()]) {
                instance.owner.intent = Intent::Either;
            }
        }
    }

    /// Advances each guest by a second: a failing launch ends, and a reachable host notices a guest that is down.
    pub(super) fn advance_guests(&mut self, machines: &mut Machines) {
        let now = self.now;
        for instance in self.instances.values_mut() {
            instance.end_failing_launch(machines, now);
            instance.relax_intent_after_unreported_start(machines, now);
            instance.notice_down_guest(machines, now);
        }
    }
}

/// Whether the host works, and both its nova-compute and its agent can report that a guest has shut down.
fn can_report_shutdown(machine: &Machine) -> bool {
    let agent_reports_guests =
        machine.sends_readings() && !machine.faults.has(HostFault::LibvirtHung);
    machine.is_working() && machine.takes_requests() && agent_reports_guests
}
