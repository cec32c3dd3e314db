//! Models Nova's live and cold migrations, including what the real cloud does when one of their hosts dies.

use ha_decider_core::{Failure, GuestState};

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
    /// When the copy began, or when both hosts last took part in it.
    began_at: Seconds,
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
        let (now, instance) = (self.now, self.instances.get_mut(id).unwrap());
        let boots = machines[instance.host()].boots;
        (instance.server.task_state, instance.target) = (Some("migrating".to_owned()), target);
        self.add_migration(
            id,
            if is_live {
                "live-migration"
            } else {
                "migration"
            },
            "queued",
        );
        self.transfers.push(Transfer {
            row: self.migrations.len() - 1,
            began_at: now,
            connected_at: now,
            boots,
            confirms_itself,
        });
    }

    pub fn confirm(&mut self, id: &str) -> Result<(), Failure> {
        let mut rows = self.migrations.iter_mut();
        let row = rows.rfind(|it| it.instance == id && it.status == "finished");
        row.ok_or_else(|| refused("409 Instance has not been resized".to_owned()))?
            .status = "confirmed".to_owned();
        self.instances.get_mut(id).unwrap().server.vm_state = "stopped".to_owned();
        Ok(())
    }

    pub(super) fn advance_transfers(&mut self, machines: &mut Machines, now: Seconds) {
        let mut transfers = std::mem::take(&mut self.transfers);
        transfers.retain_mut(|it| self.advance_transfer(it, machines, now));
        self.transfers = transfers;
    }

    /// Returns whether the migration goes on.
    fn advance_transfer(
        &mut self,
        transfer: &mut Transfer,
        machines: &mut Machines,
        now: Seconds,
    ) -> bool {
        let row = self.migrations[transfer.row].clone();
        let (id, source) = (&row.instance, row.source.as_ref().unwrap());
        let has_source =
            machines[source].reaches_nova() && machines[source].boots == transfer.boots;
        let is_live = row.kind == "live-migration";
        let has = |fault| {
            self.instances
                .get(id)
                .is_some_and(|it| it.faults.has(fault))
        };
        let is_broken = is_live && has(InstanceFault::MigrationBreaks);
        if has(InstanceFault::MigrationAborted) {
            self.migrations[transfer.row].status = "cancelled".to_owned();
            return false;
        }
        let Some(target) = &row.destination else {
            let instance = self.instances.get(id);
            let target = instance
                .and_then(|instance| self.schedule(source, instance.target.as_ref(), machines));
            let Some(target) =
                target.filter(|it| has_source && it != source && machines[it].reaches_nova())
            else {
                return self.end_transfer(transfer, "error", None);
            };
            let machine = machines.get_mut(&target).unwrap();
            if is_live {
                machine.guests.insert(id.clone(), GuestState::Paused);
                machine.incoming.insert(id.clone());
            }
            let row = &mut self.migrations[transfer.row];
            (row.status, row.destination) = ("running".to_owned(), Some(target));
            return true;
        };
        let has_target =
            machines[target].reaches_nova() && (!is_live || machines[target].incoming.contains(id));
        let instance = self.instances.get(id);
        let has_died = is_live && has_source && !machines[source].may_run(id);
        let is_failing = is_broken
            || has_died
            || instance.is_none_or(|it| it.faults.has(InstanceFault::FailsEarly));
        if has_source && has_target && !is_failing {
            transfer.connected_at = now;
            if now - transfer.began_at < COPY_TIME {
                return true;
            }
            let state = machines.get_mut(source).unwrap().guests.remove(id);
            let machine = machines.get_mut(target).unwrap();
            machine.incoming.remove(id);
            machine.guests.extend(state.map(|it| (id.clone(), it)));
            let instance = self.instances.get_mut(id).unwrap();
            instance.server.host = Some(target.clone());
            instance.records.move_to(target);
            return if is_live {
                self.end_transfer(transfer, "completed", None)
            } else if transfer.confirms_itself {
                self.end_transfer(transfer, "confirmed", None)
            } else {
                self.end_transfer(transfer, "finished", Some("resized"))
            };
        }
        if !is_failing && now - transfer.connected_at < KEEPALIVE {
            return true;
        }
        let machine = machines.get_mut(target).unwrap();
        if machine.incoming.remove(id) {
            machine.guests.remove(id);
        }
        if let Some(instance) = self.instances.get_mut(id) {
            instance.records.has_second_host |= is_live && !(has_source && has_target);
        }
        match (has_source, has_target) {
            (true, true) if is_broken => self.end_transfer(transfer, "error", Some("error")),
            (true, true) => self.end_transfer(transfer, "failed", None),
            // The rollback calls the dead target, and leaves the running instance in error.
            (true, false) => self.end_transfer(transfer, "error", Some("error")),
            // Only the source could end the migration.
            (false, _) => false,
        }
    }

    fn end_transfer(&mut self, transfer: &Transfer, status: &str, vm_state: Option<&str>) -> bool {
        let row = &mut self.migrations[transfer.row];
        row.status = status.to_owned();
        row.updated_at = Some(utc(self.now));
        if let Some(instance) = self.instances.get_mut(&row.instance)
            && instance
                .server
                .task_state
                .take_if(|it| it == "migrating")
                .is_some()
            && let Some(state) = vm_state
        {
            instance.server.vm_state = state.to_owned();
        }
        false
    }
}
