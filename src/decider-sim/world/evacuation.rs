//! Models an evacuation stage by stage, as nova-conductor and the nova-compute of the new host (the *target*) run it.
//!
//! A request can fail or be lost at each stage, and Nova accepts several requests for one instance at once. Its only
//! protection against two of them launching the guest is the instance's `task_state`, its task for short. A request
//! advances the task by compare-and-swap, and fails if another request has changed it first. After the launch, it sets
//! the task to `rebuilding` again, as Nova does from 2027.1, which lets a slower request pass too.
//!
//! `tests/cloud/long/contract.rs` compares this model with the real Nova.

use std::collections::BTreeSet;

use ha_decider_core::{AttachmentState, Failure, Group, GuestState, Task, VmState};

use super::connections::attached_to;
use super::faults::{HostFault, InstanceFault};
use super::machine::{Machine, Run};
use super::nova::{Instance, Nova, not_found, refused};
use super::nova_state::{Evacuation, Stage};
use super::{Machines, Seconds, utc};

/// How long a target waits for Neutron to report a guest's ports.
const VIF_PLUGGING_TIMEOUT: Seconds = 300;

impl Evacuation {
    /// Returns the host that rebuilds the instance. Panics if the scheduler has not chosen it yet.
    fn target(&self) -> &str {
        self.chosen_host.as_deref().unwrap()
    }

    /// Whether the request was sent to this host, or names it as the only one allowed.
    fn goes_to(&self, host: &str) -> bool {
        self.chosen_host.as_deref() == Some(host) || self.requested_host.as_deref() == Some(host)
    }

    /// Whether the target has taken the request, and has not yet launched the guest.
    fn is_being_rebuilt(&self) -> bool {
        (Stage::Claimed..Stage::Launched).contains(&self.stage)
    }
}

/// The result of one second.
enum Progress {
    Continues,
    Ended,
    /// The target has raised an exception.
    Failed,
    /// The instance did not have the task that the target expected, so the request fails. When the target saves the
    /// error, it also saves the task that it had tried to set, which is this value.
    UnexpectedTask(Task),
    /// The service that worked on the request was killed.
    Lost,
}

impl Nova {
    /// Starts an evacuation. Like Nova, it accepts a second one while the first is running.
    pub fn evacuate(
        &mut self,
        id: &str,
        target: Option<String>,
        now: Seconds,
    ) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        let host = instance.host();
        let state = &instance.server.vm_state;
        if !matches!(state, VmState::Active | VmState::Stopped | VmState::Error) {
            return Err(refused(format!(
                "409 Cannot 'evacuate' instance {id} while it is in vm_state {state}"
            )));
        }
        if self.services[host].is_up(now) {
            return Err(refused(format!(
                "400 Compute service of {host} is still in use"
            )));
        }
        instance.owner.drop_pending_request(now);
        instance.server.task_state = Some(Task::Rebuilding);
        instance.server.evacuation_started_at = Some(utc(now));
        instance.server.is_started_since_evacuation = false;
        instance.server.has_last_request_failed = false;
        instance.server.is_last_request_delete = false;
        instance.server.evacuation_error = None;
        instance.server.evacuation_log = None;
        self.add_migration(id, "evacuation", "accepted");
        let record_index = self.migrations.len() - 1;
        self.migrations[record_index]
            .destination
            .clone_from(&target);
        self.evacuations.push(Evacuation {
            instance: id.to_owned(),
            requested_host: target,
            record_index,
            chosen_host: None,
            stage: Stage::Accepted,
            waited_for_ports: 0,
        });
        Ok(())
    }

    /// `os-resetState` to `error`.
    pub fn reset_state(&mut self, id: &str) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        instance.set_error();
        Ok(())
    }

    /// Whether Nova is working on an evacuation of this instance, regardless of its records.
    pub(crate) fn is_moving(&self, id: &str) -> bool {
        self.evacuations_of(id)
            .any(|job| job.stage < Stage::Launched)
    }

    /// Whether a target host has rebuilt this instance, and Nova has yet to record it there.
    pub(super) fn is_finishing_evacuation(&self, id: &str) -> bool {
        self.evacuations_of(id)
            .any(|job| job.stage == Stage::Launched)
    }

    /// Whether a target host has taken an evacuation of this instance, and has not yet launched the guest.
    pub(super) fn is_rebuilding(&self, id: &str) -> bool {
        self.evacuations_of(id).any(Evacuation::is_being_rebuilt)
    }

    /// Whether a new request to evacuate the instance to `target` could launch its guest while a request in progress
    /// launches it too. That cannot happen if both go to the same host. `is_cut_off` tells whether a host is unable to
    /// open the instance's disks.
    pub(super) fn could_launch_twice(
        &self,
        id: &str,
        target: Option<&String>,
        is_cut_off: impl Fn(&str) -> bool,
    ) -> bool {
        self.evacuations_of(id).any(|job| {
            let goes_elsewhere = target.is_none_or(|host| !job.goes_to(host));
            goes_elsewhere && !job.chosen_host.as_deref().is_some_and(&is_cut_off)
        })
    }

    /// Returns the hosts on which Placement holds room for a guest that has not been launched yet, once for each such
    /// guest. The room of a lost evacuation stays claimed until someone deletes its allocation.
    pub(super) fn claimed_hosts(&self) -> Vec<&str> {
        let arriving = self
            .evacuations
            .iter()
            .filter(|job| job.stage < Stage::Launched);
        let mut hosts: Vec<&str> = arriving
            .filter_map(|job| job.chosen_host.as_deref())
            .collect();
        for (id, instance) in &self.instances {
            if instance.lost_at.is_some() && !self.is_moving(id) {
                let allocated = instance.records.allocations.iter().map(String::as_str);
                hosts.extend(allocated.filter(|host| *host != instance.host()));
            }
        }
        hosts
    }

    /// Drops the requests that a host's nova-compute had taken. Those in its queue survive.
    pub(super) fn lose_rebuilds_on(&mut self, host: &str) {
        self.lose_evacuations(|job| job.is_being_rebuilt() && job.target() == host);
    }

    /// Drops the requests that wait in a host's queue.
    pub(super) fn lose_scheduled_rebuilds_on(&mut self, host: &str) {
        self.lose_evacuations(|job| job.stage == Stage::Scheduled && job.target() == host);
    }

    fn lose_evacuations(&mut self, is_lost: impl FnMut(&mut Evacuation) -> bool) {
        let lost: Vec<Evacuation> = self.evacuations.extract_if(.., is_lost).collect();
        for job in lost {
            if let Some(instance) = self.instances.get_mut(&job.instance) {
                instance.lost_at = Some(self.now);
            }
        }
    }

    /// Advances each evacuation by a stage, and removes those that have ended.
    pub(super) fn advance_evacuations(&mut self, machines: &mut Machines) {
        // The list stays in place and each job is cloned, because the stages read the list, as the scheduler does.
        let mut index = 0;
        while let Some(mut job) = self.evacuations.get(index).cloned() {
            let progress = self.advance_evacuation(&mut job, machines);
            match progress {
                Progress::Continues => {
                    self.evacuations[index] = job;
                    index += 1;
                    continue;
                }
                Progress::Ended => {}
                Progress::Failed => self.fail_evacuation(&job),
                Progress::UnexpectedTask(task) => {
                    self.fail_evacuation(&job);
                    self.instance_mut(&job).server.task_state = Some(task);
                }
                Progress::Lost => self.instance_mut(&job).lost_at = Some(self.now),
            }
            self.evacuations.remove(index);
        }
    }

    fn advance_evacuation(&mut self, job: &mut Evacuation, machines: &mut Machines) -> Progress {
        if !self.instances.contains_key(&job.instance) {
            self.set_status(job, "error");
            return Progress::Ended;
        }
        // A request that nova-conductor passes on reaches its target within the same second.
        if job.stage == Stage::Accepted {
            let progress = self.run_conductor(job, machines);
            let has_reached_target =
                job.stage == Stage::Scheduled && matches!(progress, Progress::Continues);
            if !has_reached_target {
                return progress;
            }
        }
        let machine = machines.get_mut(job.target()).unwrap();
        self.run_target(job, machine)
    }

    /// Does the next stage of the target's part. `machine` is the target.
    fn run_target(&mut self, job: &mut Evacuation, machine: &mut Machine) -> Progress {
        // Once the target has taken the request from its queue, it exists only in that host's nova-compute.
        let is_host_up = matches!(machine.run, Run::Up { .. });
        if job.is_being_rebuilt() && !is_host_up {
            return Progress::Lost;
        }
        if job.stage == Stage::Scheduled && self.lacks_queue(job.target()) {
            return Progress::Lost;
        }
        let waits_for_target = job.stage < Stage::Launched && !machine.takes_requests();
        if waits_for_target {
            return Progress::Continues;
        }
        match job.stage {
            Stage::Accepted | Stage::Scheduled => self.claim_on_target(job),
            Stage::Claimed => self.bind_ports_to_target(job, machine),
            Stage::PortsBound => self.replace_attachments(job),
            Stage::Attaching => self.complete_attachments(job),
            Stage::Attached => self.spawn_guest(job, machine),
            Stage::Launched => self.finish_evacuation(job),
        }
    }

    /// Does nova-conductor's part: has the scheduler choose a host, and sends the request there.
    fn run_conductor(&mut self, job: &mut Evacuation, machines: &Machines) -> Progress {
        let faults = self.instance_mut(job).faults.clone();
        if faults.has(InstanceFault::LostBeforeScheduling) {
            return Progress::Lost;
        }
        if faults.has(InstanceFault::ConductorFails) {
            self.instance_mut(job).server.evacuation_error =
                Some("Port could not be found".to_owned());
            return Progress::Ended;
        }
        if faults.has(InstanceFault::Unrecognised) {
            self.set_status(job, "teleporting");
            return Progress::Continues;
        }
        if faults.has(InstanceFault::Stalls) {
            return Progress::Continues;
        }
        // nova-conductor uses the oldest `accepted` record, even if it belongs to an earlier request.
        let oldest_accepted = self
            .migrations
            .iter()
            .position(|record| record.instance == job.instance && record.status == "accepted");
        if let Some(index) = oldest_accepted {
            job.record_index = index;
        }
        let source = self.instances[&job.instance].host();
        let Some(host) = self.schedule(source, job.requested_host.as_ref(), machines) else {
            self.set_status(job, "error");
            self.instance_mut(job).fail_with("No valid host was found");
            return Progress::Ended;
        };
        self.instance_mut(job)
            .records
            .allocations
            .insert(host.clone());
        job.chosen_host = Some(host);
        job.stage = Stage::Scheduled;
        if faults.has(InstanceFault::LostAfterScheduling) {
            return Progress::Lost;
        }
        Progress::Continues
    }

    /// The target takes the request from its queue, and records that it has begun the rebuild.
    fn claim_on_target(&mut self, job: &mut Evacuation) -> Progress {
        self.migrations[job.record_index].destination = Some(job.target().to_owned());
        // The record of a live migration, which the request may have taken over, keeps its status.
        if self.migrations[job.record_index].kind == "evacuation" {
            self.set_status(job, "pre-migrating");
        }
        let begun = (job.target().to_owned(), self.now);
        self.instance_mut(job).open_rebuilds.push(begun);
        job.stage = Stage::Claimed;
        Progress::Continues
    }

    /// The target checks the request and binds the instance's ports to itself.
    fn bind_ports_to_target(&mut self, job: &mut Evacuation, machine: &Machine) -> Progress {
        let violates_group = self.is_group_member_building(&job.instance);
        let instance = self.instance_mut(job);
        let has_domain = machine.guests.contains_key(&job.instance);
        if violates_group || has_domain || instance.faults.has(InstanceFault::FailsEarly) {
            return Progress::Failed;
        }
        if !instance.has_task(&Task::Rebuilding) {
            return Progress::UnexpectedTask(Task::Rebuilding);
        }
        if machine.faults.has(HostFault::FailsEvacuations) {
            instance.records.bound_to = None;
            return Progress::Failed;
        }
        instance.records.bound_to = Some(job.target().to_owned());
        instance.records.migrating_to = None;
        if let Some(second_host) = &instance.records.second_host {
            // Cinder refuses a third attachment, and Neutron a second binding to one host.
            let only_waits_for_ports =
                instance.server.has_ports && !instance.has_volumes() && second_host != job.target();
            if !only_waits_for_ports {
                return Progress::Failed;
            }
        }
        job.stage = Stage::PortsBound;
        Progress::Continues
    }

    /// The target deletes the old volume attachments, and begins to attach the volumes to itself.
    fn replace_attachments(&mut self, job: &mut Evacuation) -> Progress {
        let instance = self.instance_mut(job);
        if instance.faults.has(InstanceFault::LostAfterPorts) {
            return Progress::Lost;
        }
        if instance.is_volume_busy() || instance.faults.has(InstanceFault::FailsAfterPorts) {
            return Progress::Failed;
        }
        if instance.faults.has(InstanceFault::FailsAfterReserving) {
            instance.records.reservations += 1;
            return Progress::Failed;
        }
        instance.records.attachment = AttachmentState::Disconnected;
        if !instance.change_task(&Task::Rebuilding, Task::RebuildBlockDeviceMapping) {
            return Progress::UnexpectedTask(Task::RebuildBlockDeviceMapping);
        }
        instance.records.attachment = AttachmentState::Attaching;
        job.stage = Stage::Attaching;
        Progress::Continues
    }

    /// Cinder finishes attaching the volumes to the target.
    fn complete_attachments(&mut self, job: &mut Evacuation) -> Progress {
        let instance = self.instance_mut(job);
        if instance.faults.has(InstanceFault::LostWhileAttaching) {
            return Progress::Lost;
        }
        instance.records.attachment = attached_to(job.target());
        if !instance.change_task(&Task::RebuildBlockDeviceMapping, Task::RebuildSpawning) {
            return Progress::UnexpectedTask(Task::RebuildSpawning);
        }
        job.stage = Stage::Attached;
        Progress::Continues
    }

    /// The target launches the guest. As in Nova, the task is checked only afterwards, so a request that fails this
    /// check leaves a running guest behind.
    fn spawn_guest(&mut self, job: &mut Evacuation, machine: &mut Machine) -> Progress {
        let instance = self.instance_mut(job);
        if instance.faults.has(InstanceFault::FailsAfterVolumes) {
            return Progress::Failed;
        }
        if machine.faults.has(HostFault::StorageCut)
            || instance.faults.has(InstanceFault::SpawnStalls)
        {
            return Progress::Continues;
        }
        let id = job.instance.clone();
        if instance.records.second_host.is_some() {
            return wait_for_ports(job, machine);
        }
        if instance.faults.has(InstanceFault::LostAfterLaunch) {
            // The guest is paused until Neutron reports its ports.
            machine.guests.insert(id, GuestState::Paused);
            return Progress::Lost;
        }
        if instance.faults.has(InstanceFault::FailsAfterLaunch) {
            machine.guests.insert(id, GuestState::Paused);
            return Progress::Failed;
        }
        if instance.faults.has(InstanceFault::Fails) || !instance.has_task(&Task::RebuildSpawning) {
            machine.guests.insert(id, GuestState::Running);
            return Progress::Failed;
        }
        let state = if instance.server.vm_state == VmState::Stopped {
            GuestState::Stopped
        } else if instance.faults.has(InstanceFault::TargetIoError) {
            GuestState::IoError
        } else {
            GuestState::Running
        };
        machine.guests.insert(id, state);
        self.record_launch(job, state);
        self.record_storage_on_target(job, machine);
        self.set_status(job, "done");
        job.stage = Stage::Launched;
        Progress::Continues
    }

    fn record_launch(&mut self, job: &Evacuation, state: GuestState) {
        let now = self.now;
        let instance = self.instance_mut(job);
        instance.owner.launched_at = Some(now);
        instance.server.task_state = Some(Task::Rebuilding);
        if state != GuestState::Stopped {
            // The guest runs again, so an earlier stop by its user must not be taken as the cause of the next stop.
            let was_stopped = instance.server.is_stopped_by_user.take() == Some(true);
            instance.was_stopped_before_evacuation |= was_stopped;
        }
    }

    /// Records which storage the launched guest uses on `machine`, its target.
    fn record_storage_on_target(&mut self, job: &Evacuation, machine: &mut Machine) {
        let instance = self.instance_mut(job);
        // A target that lacks the instance's storage gives it a new disk.
        let stores = &machine.hosting.nova_storage;
        let mut disks = instance.disks.iter().flatten();
        let lacks_storage = !stores.is_empty() && disks.any(|disk| !stores.contains(disk));
        if lacks_storage {
            instance.rebuilt_on = Some(job.target().to_owned());
        }
        if instance.is_in_shared_directory() {
            // A host whose storage the test has not described is taken to have every instance's storage. From now on,
            // its agent reports that.
            machine.inferred_storage = self.storage_of_all_instances();
        }
    }

    fn storage_of_all_instances(&self) -> Vec<String> {
        let stores: BTreeSet<&String> = self
            .instances
            .values()
            .flat_map(|instance| instance.disks.iter().flatten())
            .collect();
        stores.into_iter().cloned().collect()
    }

    /// Records the instance on its new host.
    fn finish_evacuation(&mut self, job: &Evacuation) -> Progress {
        let instance = self.instance_mut(job);
        instance.server.host = Some(job.target().to_owned());
        instance.server.task_state = None;
        if instance.server.vm_state == VmState::Error {
            instance.server.vm_state = VmState::Active;
        }
        instance.open_rebuilds.clear();
        instance.lost_at = None;
        instance.is_unanswered = false;
        Progress::Ended
    }

    /// Ends the evacuation as failed. The target frees its allocation, and leaves the ports and volumes as they are.
    fn fail_evacuation(&mut self, job: &Evacuation) {
        self.set_status(job, "failed");
        let instance = self.instance_mut(job);
        instance.fail_with("the rebuild has failed");
        instance.records.allocations.remove(job.target());
        let mut rebuilds = instance.open_rebuilds.iter();
        if let Some(index) = rebuilds.rposition(|(host, _)| host == job.target()) {
            instance.open_rebuilds.remove(index);
        }
    }

    /// Whether another member of the instance's server group is being built. If so, the target host's late check of the
    /// group policy fails.
    fn is_group_member_building(&self, id: &str) -> bool {
        let Some(group) = self.group_of(id) else {
            return false;
        };
        self.evacuations.iter().any(|job| {
            job.is_being_rebuilt()
                && job.instance != id
                && self.group_of(&job.instance) == Some(group)
        })
    }

    fn group_of(&self, id: &str) -> Option<&Group> {
        self.instances.get(id)?.group.as_ref()
    }

    fn evacuations_of(&self, id: &str) -> impl Iterator<Item = &Evacuation> {
        self.evacuations
            .iter()
            .filter(move |job| job.instance == id)
    }

    fn instance_mut(&mut self, job: &Evacuation) -> &mut Instance {
        self.instances.get_mut(&job.instance).unwrap()
    }

    fn set_status(&mut self, job: &Evacuation, status: &str) {
        let record = &mut self.migrations[job.record_index];
        record.status = status.to_owned();
        record.updated_at = Some(utc(self.now));
    }
}

/// Open vSwitch's agent skips a port that has a binding to a second host, so the guest stays paused until Nova gives up.
fn wait_for_ports(job: &mut Evacuation, machine: &mut Machine) -> Progress {
    job.waited_for_ports += 1;
    if job.waited_for_ports > VIF_PLUGGING_TIMEOUT {
        machine.guests.remove(&job.instance);
        return Progress::Failed;
    }
    machine
        .guests
        .insert(job.instance.clone(), GuestState::Paused);
    Progress::Continues
}

impl Instance {
    pub(crate) fn has_task(&self, task: &Task) -> bool {
        self.server.task_state.as_ref() == Some(task)
    }

    /// Nova's `save(expected_task_state=…)`. Returns whether the task was the expected one.
    fn change_task(&mut self, expected: &Task, new: Task) -> bool {
        let is_expected = self.has_task(expected);
        if is_expected {
            self.server.task_state = Some(new);
        }
        is_expected
    }

    fn fail_with(&mut self, error: &str) {
        self.set_error();
        self.server.evacuation_error = Some(error.to_owned());
        self.server.evacuation_log = Some("the log of nova-compute".to_owned());
    }

    fn set_error(&mut self) {
        self.server.has_last_request_failed = false;
        self.server.vm_state = VmState::Error;
        self.server.task_state = None;
    }
}
