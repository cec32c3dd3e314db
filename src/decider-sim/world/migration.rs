//! Models Nova's live and cold migrations, including what the real cloud does when one of their hosts dies.
//!
//! A request adds a record to Nova's list of migrations, and starts a [`MigrationJob`]. In the next second the
//! scheduler chooses a target host, and the copy begins. After [`COPY_TIME`] the guest moves, unless a fault or the
//! loss of a host has ended the migration before.

use ha_decider_core::{AttachmentState, Failure, GuestState, Migration, Task, VmState};

use super::connections::attached_to;
use super::faults::{HostFault, InstanceFault};
use super::machine::Machine;
use super::nova::{Nova, not_found, refused};
use super::nova_state::MigrationJob;
use super::{Machines, Seconds, utc};

/// How long the memory or the disks take to copy.
const COPY_TIME: Seconds = 10;
/// How long libvirt takes to notice that the other host is gone.
const KEEPALIVE: Seconds = 30;

impl MigrationJob {
    /// Whether the source host still works on this migration. One that has rebooted has forgotten it.
    fn is_running_on(&self, source: &Machine) -> bool {
        source.reaches_nova() && source.boots == self.source_boots
    }

    /// Whether the nova-compute process that began this migration still exists, even if it is cut off.
    fn has_its_process_on(&self, source: &Machine) -> bool {
        source.runs_daemons()
            && source.boots == self.source_boots
            && !source.faults.has(HostFault::NovaComputeStopped)
    }
}

/// What one second has done to a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Continues,
    Ended,
}

/// The state of a migration's hosts and guest while the copy runs.
#[derive(Debug, Clone, Copy)]
struct CopyHealth {
    is_source_alive: bool,
    is_target_alive: bool,
    /// Whether the migration fails even if both hosts are alive.
    must_abort: bool,
    /// Whether the fault `migration-breaks` applies, under which the abort leaves the instance in error.
    breaks_instance: bool,
}

impl CopyHealth {
    fn are_both_hosts_alive(self) -> bool {
        self.is_source_alive && self.is_target_alive
    }
}

/// How a migration has ended.
#[derive(Debug, Clone, Copy)]
enum Ending {
    /// The copy never began.
    NotStarted,
    /// The copy failed, and the instance is as it was before.
    RolledBack,
    /// The copy failed, and has left the instance in error.
    FailedWithError,
    LiveCompleted,
    ColdConfirmed,
    ColdAwaitingConfirmation,
}

impl Ending {
    /// The status of the migration's record.
    fn status(self) -> &'static str {
        match self {
            Ending::NotStarted | Ending::FailedWithError => "error",
            Ending::RolledBack => "failed",
            Ending::LiveCompleted => "completed",
            Ending::ColdConfirmed => "confirmed",
            Ending::ColdAwaitingConfirmation => "finished",
        }
    }

    /// The instance's new `vm_state`; None if it keeps its own.
    fn vm_state(self) -> Option<VmState> {
        match self {
            Ending::FailedWithError => Some(VmState::Error),
            Ending::ColdAwaitingConfirmation => Some(VmState::Resized),
            _ => None,
        }
    }
}

impl Nova {
    /// Handles the decider's request for a migration. Without a `target`, the scheduler may choose any host.
    pub fn migrate(
        &mut self,
        id: &str,
        target: Option<String>,
        is_live: bool,
        machines: &Machines,
    ) -> Result<(), Failure> {
        let server = &self.instances.get(id).ok_or_else(|| not_found(id))?.server;
        let allowed_states: &[VmState] = if is_live {
            &[VmState::Active, VmState::Paused]
        } else {
            &[VmState::Stopped]
        };
        if server.task_state.is_some() || !allowed_states.contains(&server.vm_state) {
            return Err(refused(format!(
                "409 Cannot migrate instance {id} in its state"
            )));
        }
        let is_auto_confirmed = false;
        self.begin_migration(id, target, is_live, machines, is_auto_confirmed);
        Ok(())
    }

    pub(super) fn begin_migration(
        &mut self,
        id: &str,
        target: Option<String>,
        is_live: bool,
        machines: &Machines,
        is_auto_confirmed: bool,
    ) {
        let now = self.now;
        let instance = self.instances.get_mut(id).unwrap();
        let source_boots = machines[instance.host()].boots;
        instance.server.task_state = Some(Task::Migrating);
        instance.target = target;
        let kind = if is_live {
            "live-migration"
        } else {
            "migration"
        };
        self.add_migration(id, kind, "queued");
        self.migration_jobs.push(MigrationJob {
            record_index: self.migrations.len() - 1,
            began_at: now,
            connected_at: now,
            source_boots,
            is_auto_confirmed,
        });
    }

    /// Confirms the instance's finished cold migration or resize. Only the resize has started a guest.
    pub fn confirm(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        let record = self
            .migrations
            .iter_mut()
            .rfind(|record| record.instance == id && record.status == "finished")
            .ok_or_else(|| refused("409 Instance has not been resized".to_owned()))?;
        record.status = "confirmed".to_owned();
        let source = machines.get_mut(record.source.as_ref().unwrap()).unwrap();
        source.guests.remove(id);
        if record.kind == "resize" {
            self.begin_to_confirm_resize(id);
        } else {
            self.instances.get_mut(id).unwrap().server.vm_state = VmState::Stopped;
        }
        Ok(())
    }

    /// nova-conductor gives up on the instance's newest live migration, because its source has not answered. It returns
    /// the allocation to that source, even if the instance has been evacuated meanwhile.
    pub(super) fn time_out_migration(&mut self, id: &str) {
        let mut records = self.migrations.iter_mut();
        let record = records
            .rfind(|record| record.instance == id && is_live_migration(record))
            .unwrap();
        record.status = Ending::NotStarted.status().to_owned();
        record.updated_at = Some(utc(self.now));
        let instance = self.instances.get_mut(id).unwrap();
        instance.records.allocations = record.source.iter().cloned().collect();
    }

    pub(super) fn advance_migrations(&mut self, machines: &mut Machines, now: Seconds) {
        for mut job in std::mem::take(&mut self.migration_jobs) {
            if self.advance_migration(&mut job, machines, now) == Progress::Continues {
                self.migration_jobs.push(job);
            }
        }
        for job in std::mem::take(&mut self.pending_rollbacks) {
            if self.advance_rollback(&job, machines) == Progress::Continues {
                self.pending_rollbacks.push(job);
            }
        }
    }

    /// nova-compute's thread outlasts an outage of the network, and ends its migration once it reaches Nova again.
    fn advance_rollback(&mut self, job: &MigrationJob, machines: &Machines) -> Progress {
        let record = &self.migrations[job.record_index];
        let host = record.source.as_ref().unwrap();
        let source = &machines[host];
        let Some(instance) = self.instances.get_mut(&record.instance) else {
            return Progress::Ended;
        };
        if !job.has_its_process_on(source) || !instance.has_task(&Task::Migrating) {
            return Progress::Ended;
        }
        if !source.reaches_nova() {
            return Progress::Continues;
        }
        instance.records.attachment = attached_to(host);
        instance.records.migrating_to = None;
        if machines[record.destination.as_ref().unwrap()].reaches_nova() {
            instance.records.second_host = None;
            self.end_migration(job, Ending::RolledBack);
        } else {
            self.end_migration(job, Ending::FailedWithError);
        }
        Progress::Ended
    }

    /// Advances one migration by a second.
    fn advance_migration(
        &mut self,
        job: &mut MigrationJob,
        machines: &mut Machines,
        now: Seconds,
    ) -> Progress {
        let record = self.migrations[job.record_index].clone();
        if self.has_fault(&record.instance, InstanceFault::MigrationAborted) {
            // Like Nova before Yoga, this leaves the instance's `task_state` set.
            self.migrations[job.record_index].status = "cancelled".to_owned();
            return Progress::Ended;
        }
        if record.destination.is_none() {
            return self.begin_copy(job, &record, machines);
        }

        let health = self.copy_health(job, &record, machines);
        if health.are_both_hosts_alive() {
            job.connected_at = now;
        }
        let has_timed_out = now - job.connected_at >= KEEPALIVE;
        if health.must_abort || has_timed_out {
            self.abort_copy(job, &record, health, machines);
            return Progress::Ended;
        }
        let is_copied = now - job.began_at >= COPY_TIME;
        if is_copied && health.are_both_hosts_alive() {
            self.finish_copy(job, &record, machines);
            return Progress::Ended;
        }
        Progress::Continues
    }

    fn has_fault(&self, id: &str, fault: InstanceFault) -> bool {
        self.instances
            .get(id)
            .is_some_and(|instance| instance.faults.has(fault))
    }

    fn copy_health(
        &self,
        job: &MigrationJob,
        record: &Migration,
        machines: &Machines,
    ) -> CopyHealth {
        let id = &record.instance;
        let source = &machines[record.source.as_ref().unwrap()];
        let target = &machines[record.destination.as_ref().unwrap()];
        let is_live = is_live_migration(record);
        let is_source_alive = job.is_running_on(source);
        // A live migration needs a guest process on both hosts. A target that has rebooted has lost its own.
        let has_target_lost_guest = is_live && !target.incoming.contains(id);
        let breaks_instance = is_live && self.has_fault(id, InstanceFault::MigrationBreaks);
        let has_guest_died = is_live && is_source_alive && !source.may_run(id);
        let is_deleted = !self.instances.contains_key(id);
        let fails_early = self.has_fault(id, InstanceFault::FailsEarly);
        CopyHealth {
            is_source_alive,
            is_target_alive: target.reaches_nova() && !has_target_lost_guest,
            must_abort: breaks_instance || has_guest_died || is_deleted || fails_early,
            breaks_instance,
        }
    }

    /// Rolls a failed migration back, as far as the hosts that are alive can.
    fn abort_copy(
        &mut self,
        job: &MigrationJob,
        record: &Migration,
        health: CopyHealth,
        machines: &mut Machines,
    ) {
        let id = &record.instance;
        // The target discards its incomplete guest.
        let target = machines
            .get_mut(record.destination.as_ref().unwrap())
            .unwrap();
        if target.incoming.remove(id) {
            target.guests.remove(id);
        }
        // A live migration has set up ports and volumes on the target. Undoing that takes both hosts.
        if is_live_migration(record)
            && !health.are_both_hosts_alive()
            && let Some(instance) = self.instances.get_mut(id)
        {
            instance.records.second_host = record.destination.clone();
            // Nova uses the target's attachments from the start of the copy, and only the source restores its own.
            if !health.is_source_alive {
                instance.records.attachment = attached_to(record.destination.as_ref().unwrap());
                instance.records.migrating_to = record.destination.clone();
            }
        }
        // Only the source can end the migration, so its record stays open without it.
        if !health.is_source_alive {
            if is_live_migration(record) {
                self.pending_rollbacks.push(job.clone());
            }
            return;
        }
        // A rollback that calls a dead target leaves the running instance in error.
        if health.breaks_instance || !health.is_target_alive {
            self.end_migration(job, Ending::FailedWithError);
        } else {
            self.end_migration(job, Ending::RolledBack);
        }
    }

    /// Has the scheduler choose a target, and starts the copy.
    fn begin_copy(
        &mut self,
        job: &MigrationJob,
        record: &Migration,
        machines: &mut Machines,
    ) -> Progress {
        let id = &record.instance;
        let source = record.source.as_ref().unwrap();
        if !job.is_running_on(&machines[source]) {
            self.end_migration(job, Ending::NotStarted);
            return Progress::Ended;
        }
        let Some(target) = self.choose_target(id, source, machines) else {
            self.end_migration(job, Ending::NotStarted);
            return Progress::Ended;
        };
        if is_live_migration(record) {
            let machine = machines.get_mut(&target).unwrap();
            machine.guests.insert(id.clone(), GuestState::Paused);
            machine.incoming.insert(id.clone());
        } else if self.has_fault(id, InstanceFault::DisconnectsEarly) {
            self.instances.get_mut(id).unwrap().records.attachment = AttachmentState::Disconnected;
        }
        let stored_record = &mut self.migrations[job.record_index];
        stored_record.status = "running".to_owned();
        stored_record.destination = Some(target);
        Progress::Continues
    }

    /// Returns the scheduler's choice. Returns None if the instance is deleted, no host has room, or the chosen host is
    /// the source itself or does not respond.
    fn choose_target(&self, id: &str, source: &str, machines: &Machines) -> Option<String> {
        let instance = self.instances.get(id)?;
        let target = self.schedule(source, instance.target.as_ref(), machines)?;
        let is_usable = target != source && machines[&target].reaches_nova();
        is_usable.then_some(target)
    }

    /// Moves the guest and its records to the target.
    fn finish_copy(&mut self, job: &MigrationJob, record: &Migration, machines: &mut Machines) {
        let id = &record.instance;
        let source = record.source.as_ref().unwrap();
        let target = record.destination.as_ref().unwrap();
        let state = machines.get_mut(source).unwrap().guests.remove(id);
        let machine = machines.get_mut(target).unwrap();
        machine.incoming.remove(id);
        if let Some(state) = state {
            machine.guests.insert(id.clone(), state);
        }
        let instance = self.instances.get_mut(id).unwrap();
        instance.server.host = Some(target.clone());
        instance.records.move_to(target);
        if is_live_migration(record) {
            if machine.faults.has(HostFault::NetworkAgentSlow) {
                instance.records.skipped_on = Some(target.clone());
            }
            self.end_migration(job, Ending::LiveCompleted);
        } else if job.is_auto_confirmed {
            self.end_migration(job, Ending::ColdConfirmed);
        } else {
            self.end_migration(job, Ending::ColdAwaitingConfirmation);
        }
    }

    /// Writes the ending to the migration's record and to the instance.
    fn end_migration(&mut self, job: &MigrationJob, ending: Ending) {
        let record = &mut self.migrations[job.record_index];
        record.status = ending.status().to_owned();
        record.updated_at = Some(utc(self.now));
        // Another request may have replaced the task meanwhile. The instance's state is then left to that request.
        if let Some(instance) = self.instances.get_mut(&record.instance)
            && instance.has_task(&Task::Migrating)
        {
            instance.server.task_state = None;
            if let Some(state) = ending.vm_state() {
                instance.server.vm_state = state;
            }
        }
    }
}

fn is_live_migration(record: &Migration) -> bool {
    record.kind == "live-migration"
}
