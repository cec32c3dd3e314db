//! Models Nova's live and cold migrations, including what the real cloud does when one of their hosts dies.
//!
//! A request adds a *row* to Nova's list of migrations, and starts a [`Transfer`]. In the next second the scheduler
//! chooses a target host, and the copy begins. After [`COPY_TIME`] the guest moves, unless a fault or the loss of a
//! host has ended the migration before.

use ha_decider_core::{Failure, GuestState, Migration};

use super::faults::InstanceFault;
use super::machine::Machine;
use super::nova::{Nova, not_found, refused};
use super::{Machines, Seconds, utc};

/// How long the memory or the disks take to copy.
const COPY_TIME: Seconds = 10;
/// How long libvirt takes to notice that the other host is gone.
const KEEPALIVE: Seconds = 30;

/// A migration that is not an evacuation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    /// The index in `Nova::migrations`.
    row: usize,
    /// When the migration was requested, from which the copy time is counted.
    began_at: Seconds,
    /// The last second in which both hosts took part in the migration.
    connected_at: Seconds,
    /// The boot counter of the source when the migration was requested.
    source_boots: u32,
    /// Whether the requester confirms a cold migration at once.
    confirms_itself: bool,
}

impl Transfer {
    /// Whether the source host still works on this migration. One that has rebooted has forgotten it.
    fn is_known_to(&self, source: &Machine) -> bool {
        source.reaches_nova() && source.boots == self.source_boots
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
    /// Whether the fault `migration-breaks` applies, which leaves the instance in error.
    is_broken: bool,
    /// Whether the migration fails even if both hosts are alive.
    is_failing: bool,
}

impl Nova {
    pub fn migrate(
        &mut self,
        id: &str,
        target: Option<String>,
        is_live: bool,
        machines: &Machines,
    ) -> Result<(), Failure> {
        let server = &self.instances.get(id).ok_or_else(|| not_found(id))?.server;
        let states: &[&str] = if is_live {
            &["active", "paused"]
        } else {
            &["stopped"]
        };
        if server.task_state.is_some() || !states.contains(&server.vm_state.as_str()) {
            return Err(refused(format!(
                "409 Cannot migrate instance {id} in its state"
            )));
        }
        let confirms_itself = false;
        self.begin_migration(id, target, is_live, machines, confirms_itself);
        Ok(())
    }

    pub(super) fn begin_migration(
        &mut self,
        id: &str,
        target: Option<String>,
        is_live: bool,
        machines: &Machines,
        confirms_itself: bool,
    ) {
        let now = self.now;
        let instance = self.instances.get_mut(id).unwrap();
        let source_boots = machines[instance.host()].boots;
        instance.server.task_state = Some("migrating".to_owned());
        instance.target = target;
        let kind = if is_live {
            "live-migration"
        } else {
            "migration"
        };
        self.add_migration(id, kind, "queued");
        self.transfers.push(Transfer {
            row: self.migrations.len() - 1,
            began_at: now,
            connected_at: now,
            source_boots,
            confirms_itself,
        });
    }

    pub fn confirm(&mut self, id: &str) -> Result<(), Failure> {
        let row = self
            .migrations
            .iter_mut()
            .rfind(|row| row.instance == id && row.status == "finished")
            .ok_or_else(|| refused("409 Instance has not been resized".to_owned()))?;
        row.status = "confirmed".to_owned();
        self.instances.get_mut(id).unwrap().server.vm_state = "stopped".to_owned();
        Ok(())
    }

    pub(super) fn advance_transfers(&mut self, machines: &mut Machines, now: Seconds) {
        for mut transfer in std::mem::take(&mut self.transfers) {
            if self.advance_transfer(&mut transfer, machines, now) == Progress::Continues {
                self.transfers.push(transfer);
            }
        }
    }

    /// Advances one migration by a second.
    fn advance_transfer(
        &mut self,
        transfer: &mut Transfer,
        machines: &mut Machines,
        now: Seconds,
    ) -> Progress {
        let row = self.migrations[transfer.row].clone();
        if self.has_fault(&row.instance, InstanceFault::MigrationAborted) {
            self.migrations[transfer.row].status = "cancelled".to_owned();
            return Progress::Ended;
        }
        if row.destination.is_none() {
            return self.begin_copy(transfer, &row, machines);
        }

        let health = self.copy_health(transfer, &row, machines);
        if health.is_source_alive && health.is_target_alive {
            transfer.connected_at = now;
        }
        let has_timed_out = now - transfer.connected_at >= KEEPALIVE;
        if health.is_failing || has_timed_out {
            self.abort_copy(transfer, &row, health, machines);
            return Progress::Ended;
        }
        let is_copied = now - transfer.began_at >= COPY_TIME;
        if is_copied && health.is_source_alive && health.is_target_alive {
            self.finish_copy(transfer, &row, machines);
            return Progress::Ended;
        }
        Progress::Continues
    }

    fn has_fault(&self, id: &str, fault: InstanceFault) -> bool {
        self.instances
            .get(id)
            .is_some_and(|instance| instance.faults.has(fault))
    }

    fn copy_health(&self, transfer: &Transfer, row: &Migration, machines: &Machines) -> CopyHealth {
        let id = &row.instance;
        let source = &machines[row.source.as_ref().unwrap()];
        let target = &machines[row.destination.as_ref().unwrap()];
        let is_live = is_live_migration(row);
        let is_source_alive = transfer.is_known_to(source);
        let has_target_lost_guest = is_live && !target.incoming.contains(id);
        let is_broken = is_live && self.has_fault(id, InstanceFault::MigrationBreaks);
        let has_guest_died = is_live && is_source_alive && !source.may_run(id);
        let is_deleted = !self.instances.contains_key(id);
        let fails_early = self.has_fault(id, InstanceFault::FailsEarly);
        CopyHealth {
            is_source_alive,
            is_target_alive: target.reaches_nova() && !has_target_lost_guest,
            is_broken,
            is_failing: is_broken || has_guest_died || is_deleted || fails_early,
        }
    }

    /// Rolls a failed migration back, as far as the hosts that are alive can.
    fn abort_copy(
        &mut self,
        transfer: &Transfer,
        row: &Migration,
        health: CopyHealth,
        machines: &mut Machines,
    ) {
        let id = &row.instance;
        // The target discards its incomplete guest.
        let target = machines.get_mut(row.destination.as_ref().unwrap()).unwrap();
        if target.incoming.remove(id) {
            target.guests.remove(id);
        }
        let are_both_alive = health.is_source_alive && health.is_target_alive;
        if let Some(instance) = self.instances.get_mut(id) {
            instance.records.has_second_host |= is_live_migration(row) && !are_both_alive;
        }
        // Only the source can end the migration, so its row stays open without it.
        if !health.is_source_alive {
            return;
        }
        // A rollback that calls a dead target leaves the running instance in error.
        if health.is_broken || !health.is_target_alive {
            self.end_transfer(transfer, "error", Some("error"));
        } else {
            self.end_transfer(transfer, "failed", None);
        }
    }

    /// Has the scheduler choose a target, and starts the copy.
    fn begin_copy(
        &mut self,
        transfer: &Transfer,
        row: &Migration,
        machines: &mut Machines,
    ) -> Progress {
        let id = &row.instance;
        let source = row.source.as_ref().unwrap();
        if !transfer.is_known_to(&machines[source]) {
            self.end_transfer(transfer, "error", None);
            return Progress::Ended;
        }
        let target = self
            .instances
            .get(id)
            .and_then(|instance| self.schedule(source, instance.target.as_ref(), machines))
            .filter(|target| target != source && machines[target].reaches_nova());
        let Some(target) = target else {
            self.end_transfer(transfer, "error", None);
            return Progress::Ended;
        };
        if is_live_migration(row) {
            let machine = machines.get_mut(&target).unwrap();
            machine.guests.insert(id.clone(), GuestState::Paused);
            machine.incoming.insert(id.clone());
        }
        let stored_row = &mut self.migrations[transfer.row];
        stored_row.status = "running".to_owned();
        stored_row.destination = Some(target);
        Progress::Continues
    }

    /// Moves the guest and its records to the target.
    fn finish_copy(&mut self, transfer: &Transfer, row: &Migration, machines: &mut Machines) {
        let id = &row.instance;
        let source = row.source.as_ref().unwrap();
        let target = row.destination.as_ref().unwrap();
        let state = machines.get_mut(source).unwrap().guests.remove(id);
        let machine = machines.get_mut(target).unwrap();
        machine.incoming.remove(id);
        if let Some(state) = state {
            machine.guests.insert(id.clone(), state);
        }
        let instance = self.instances.get_mut(id).unwrap();
        instance.server.host = Some(target.clone());
        instance.records.move_to(target);
        if is_live_migration(row) {
            self.end_transfer(transfer, "completed", None);
        } else if transfer.confirms_itself {
            self.end_transfer(transfer, "confirmed", None);
        } else {
            self.end_transfer(transfer, "finished", Some("resized"));
        }
    }

    /// Records the migration's final `status`. The instance gets the given `vm_state`, or keeps its own if that is
    /// None.
    fn end_transfer(&mut self, transfer: &Transfer, status: &str, vm_state: Option<&str>) {
        let row = &mut self.migrations[transfer.row];
        row.status = status.to_owned();
        row.updated_at = Some(utc(self.now));
        // Another request may have replaced the task meanwhile. The instance's state is then left to that request.
        if let Some(instance) = self.instances.get_mut(&row.instance)
            && instance.has_task("migrating")
        {
            instance.server.task_state = None;
            if let Some(state) = vm_state {
                instance.server.vm_state = state.to_owned();
            }
        }
    }
}

fn is_live_migration(row: &Migration) -> bool {
    row.kind == "live-migration"
}
