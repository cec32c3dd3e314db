//! Models an owner's resize step by step, so that its destination can die at each of them.
//!
//! ```text
//! second   0            2                 7                 8               13
//! task     resize_prep  resize_migrating  resize_migrated   resize_finish   none, and the state is `resized`
//! ```
//!
//! The source stops the guest when it begins to copy, and keeps the domain until the resize is confirmed.

use ha_decider_core::{AttachmentState, GuestState, Inventory, Task, VmState};
use ha_model::UtcTime;

use super::nova::Nova;
use super::nova_state::{Requester, Resize, ResizeStep};
use super::{Machines, Seconds, utc};

/// The request with which the source hands the instance over.
pub(super) const FINISH_RESIZE: &str = "finish_resize";

const PREPARATION_TIME: Seconds = 2;
const COPY_TIME: Seconds = 5;
const FINISH_TIME: Seconds = 5;
const CONFIRMATION_TIME: Seconds = 10;

impl Nova {
    pub(super) fn begin_resize(&mut self, id: &str, destination: &str) {
        let instance = self.instances.get_mut(id).unwrap();
        instance.server.task_state = Some(Task::ResizePrep);
        instance.requests.push((self.now, "resize".to_owned()));
        self.add_migration(id, "resize", "pre-migrating");
        self.add_resize_step(id, destination, ResizeStep::Prepare, PREPARATION_TIME);
    }

    /// The destination has taken its request, and binds the ports.
    pub(super) fn begin_to_finish_resize(&mut self, id: &str, destination: &str) {
        let instance = self.instances.get_mut(id).unwrap();
        instance.server.task_state = Some(Task::ResizeFinish);
        instance.records.bound_to = Some(destination.to_owned());
        self.add_resize_step(id, destination, ResizeStep::Finish, FINISH_TIME);
    }

    pub(super) fn begin_to_confirm_resize(&mut self, id: &str) {
        let destination = self.instances[id].host().to_owned();
        self.add_resize_step(id, &destination, ResizeStep::Confirm, CONFIRMATION_TIME);
    }

    /// Drops the first requests that wait in a host's queue. The scheduler has already moved their allocations there.
    pub(super) fn lose_unclaimed_resizes_to(&mut self, host: &str) {
        let is_lost =
            |resize: &mut Resize| resize.step == ResizeStep::Prepare && resize.destination == host;
        for resize in self.resizes.extract_if(.., is_lost) {
            if let Some(instance) = self.instances.get_mut(&resize.instance) {
                instance.records.allocations = [host.to_owned()].into();
            }
        }
    }

    /// Adds the unclaimed resizes since this time that the inventory lacks, with their instances.
    pub(super) fn add_unclaimed_resizes(&self, inventory: &mut Inventory, since: UtcTime) {
        for record in &self.migrations {
            if record.is_unclaimed_resize()
                && record.created_at >= Some(since)
                && !inventory.migrations.contains(record)
                && let Some(instance) = self.instances.get(&record.instance)
            {
                inventory.migrations.push(record.clone());
                let servers = &mut inventory.servers;
                servers.retain(|server| server.id != record.instance);
                servers.push(instance.server_with_history());
            }
        }
    }

    pub(super) fn advance_resizes(&mut self, machines: &mut Machines) {
        for resize in std::mem::take(&mut self.resizes) {
            let is_destination_up = machines[&resize.destination].takes_requests();
            let is_due = self.now >= resize.due_at;
            match resize.step {
                // The request exists only in the destination's nova-compute.
                ResizeStep::Finish if !is_destination_up => {}
                ResizeStep::Prepare if is_due && is_destination_up => {
                    self.stop_for_resize(&resize, machines);
                }
                ResizeStep::Copy if is_due => self.hand_over(&resize, is_destination_up),
                ResizeStep::Finish if is_due => self.launch_resized(&resize, machines),
                ResizeStep::Confirm if is_due => {
                    let instance = self.instances.get_mut(&resize.instance).unwrap();
                    instance.server.vm_state = VmState::Active;
                }
                _ => self.resizes.push(resize),
            }
        }
    }

    fn stop_for_resize(&mut self, resize: &Resize, machines: &mut Machines) {
        let id = &resize.instance;
        let instance = self.instances.get_mut(id).unwrap();
        instance.server.task_state = Some(Task::ResizeMigrating);
        let source = machines.get_mut(instance.host()).unwrap();
        source.guests.insert(id.clone(), GuestState::Stopped);
        self.update_resize_record(resize, "migrating");
        self.add_resize_step(id, &resize.destination, ResizeStep::Copy, COPY_TIME);
    }

    /// Gives the instance to the destination. That fails if a disk has to be copied to a dead host.
    fn hand_over(&mut self, resize: &Resize, is_destination_up: bool) {
        let id = &resize.instance;
        let instance = self.instances.get_mut(id).unwrap();
        if !is_destination_up && !instance.is_on_ceph() {
            instance.server.vm_state = VmState::Error;
            instance.server.task_state = None;
            self.update_resize_record(resize, "error");
            return;
        }
        instance.server.host = Some(resize.destination.clone());
        instance.records.attachment = AttachmentState::Disconnected;
        instance.records.allocations = [resize.destination.clone()].into();
        self.update_resize_record(resize, "post-migrating");
        self.enqueue(id, FINISH_RESIZE, Requester::Admin);
    }

    fn launch_resized(&mut self, resize: &Resize, machines: &mut Machines) {
        let instance = self.instances.get_mut(&resize.instance).unwrap();
        instance.records.move_to(&resize.destination);
        instance.launch(machines.get_mut(&resize.destination).unwrap(), self.now);
        instance.server.vm_state = VmState::Resized;
        instance.server.task_state = None;
        self.update_resize_record(resize, "finished");
    }

    fn add_resize_step(&mut self, id: &str, destination: &str, step: ResizeStep, takes: Seconds) {
        self.resizes.push(Resize {
            instance: id.to_owned(),
            destination: destination.to_owned(),
            step,
            due_at: self.now + takes,
        });
    }

    fn update_resize_record(&mut self, resize: &Resize, status: &str) {
        let mut records = self.migrations.iter_mut();
        let record = records
            .rfind(|record| record.instance == resize.instance && record.kind == "resize")
            .unwrap();
        record.status = status.to_owned();
        record.destination = Some(resize.destination.clone());
        record.updated_at = Some(utc(self.now));
    }
}
