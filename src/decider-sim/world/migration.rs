//! Models Nova's live and cold migrations, including what the real cloud does when one of their hosts dies.

use ha_decider_core::{Failure, GuestState, Migration};

use super::faults::InstanceFault;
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
    boots: u32,
    /// Whether the requester confirms a cold migration at once.
    confirms_itself: bool,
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
        self.begin_migration(id, target, is_live, machines, false);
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
        let boots = machines[instance.host()].boots;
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
            boots,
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
        let mut transfers = std::mem::take(&mut self.transfers);
        transfers.retain_mut(|transfer| self.advance_transfer(transfer, machines, now));
        self.transfers = transfers;
    }

    /// Advances one migration by a second. Returns whether it goes on.
    fn advance_transfer(
        &mut self,
        transfer: &mut Transfer,
        machines: &mut Machines,
        now: Seconds,
    ) -> bool {
        let row = self.migrations[transfer.row].clone();
        let id = &row.instance;
        let source = &machines[row.source.as_ref().unwrap()];
        // A source that has rebooted has forgotten the migration.
        let is_source_alive = source.reaches_nova() && source.boots == transfer.boots;
        let is_live = is_live_migration(&row);
        let instance = self.instances.get(id);
        let has = |fault| instance.is_some_and(|instance| instance.faults.has(fault));
        if has(InstanceFault::MigrationAborted) {
            self.migrations[transfer.row].status = "cancelled".to_owned();
            return false;
        }
        let Some(target) = &row.destination else {
            if !is_source_alive {
                return self.end_transfer(transfer, "error", None);
            }
            return self.begin_copy(transfer, &row, machines);
        };

        let is_target_alive =
            machines[target].reaches_nova() && (!is_live || machines[target].incoming.contains(id));
        let is_broken = is_live && has(InstanceFault::MigrationBreaks);
        let has_died = is_live && is_source_alive && !source.may_run(id);
        let fails_early = instance.is_none() || has(InstanceFault::FailsEarly);
        let is_failing = is_broken || has_died || fails_early;
        if is_source_alive && is_target_alive && !is_failing {
            transfer.connected_at = now;
            if now - transfer.began_at < COPY_TIME {
                return true;
            }
            return self.finish_copy(transfer, &row, machines);
        }
        if !is_failing && now - transfer.connected_at < KEEPALIVE {
            return true;
        }
        // The migration has failed, so the target discards its incomplete guest.
        let machine = machines.get_mut(target).unwrap();
        if machine.incoming.remove(id) {
            machine.guests.remove(id);
        }
        if let Some(instance) = self.instances.get_mut(id) {
            instance.records.has_second_host |= is_live && !(is_source_alive && is_target_alive);
        }
        match (is_source_alive, is_target_alive) {
            (true, true) if is_broken => self.end_transfer(transfer, "error", Some("error")),
            (true, true) => self.end_transfer(transfer, "failed", None),
            // The rollback calls the dead target, and leaves the running instance in error.
            (true, false) => self.end_transfer(transfer, "error", Some("error")),
            // Only the source could end the migration.
            (false, _) => false,
        }
    }

    /// Has the scheduler choose a target, and starts the copy. Returns whether the migration goes on.
    fn begin_copy(
        &mut self,
        transfer: &Transfer,
        row: &Migration,
        machines: &mut Machines,
    ) -> bool {
        let id = &row.instance;
        let source = row.source.as_ref().unwrap();
        let target = self
            .instances
            .get(id)
            .and_then(|instance| self.schedule(source, instance.target.as_ref(), machines))
            .filter(|target| target != source && machines[target].reaches_nova());
        let Some(target) = target else {
            return self.end_transfer(transfer, "error", None);
        };
        if is_live_migration(row) {
            let machine = machines.get_mut(&target).unwrap();
            machine.guests.insert(id.clone(), GuestState::Paused);
            machine.incoming.insert(id.clone());
        }
        let stored_row = &mut self.migrations[transfer.row];
        stored_row.status = "running".to_owned();
        stored_row.destination = Some(target);
        true
    }

    /// Moves the guest and its records to the target. Returns false, since the migration is over.
    fn finish_copy(
        &mut self,
        transfer: &Transfer,
        row: &Migration,
        machines: &mut Machines,
    ) -> bool {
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
            self.end_transfer(transfer, "completed", None)
        } else if transfer.confirms_itself {
            self.end_transfer(transfer, "confirmed", None)
        } else {
            self.end_transfer(transfer, "finished", Some("resized"))
        }
    }

    /// Records the migration's final `status`. The instance gets the given `vm_state`, or keeps its own if that is
    /// None. Always returns false, which tells the caller of `advance_transfer` that the migration is over.
    fn end_transfer(&mut self, transfer: &Transfer, status: &str, vm_state: Option<&str>) -> bool {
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
        false
    }
}

fn is_live_migration(row: &Migration) -> bool {
    row.kind == "live-migration"
}
