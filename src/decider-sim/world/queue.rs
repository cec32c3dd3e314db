//! Models the message queue of each nova-compute. A request waits there until its host takes it, even if the instance
//! has been evacuated meanwhile. The effects follow Nova's compute manager.
//!
//! For example, an owner starts `vm1` just as its host `n1` fails, and `vm1` is evacuated to `n2`. When `n1` returns,
//! it takes the old request and launches a second copy. Purging the queue prevents that, once the broker has
//! given up the dead host's connection.

use ha_decider_core::{
    Departure, Failure, FailureKind, GuestState, LastRequest, Queued, Task, VmState,
};
use ha_model::UtcTime;

use super::nova::{Instance, Nova, not_found};
use super::nova_state::{QueuedRequest, Requester};
use super::resize::FINISH_RESIZE;
use super::{Machines, failure, utc};

/// The requests that launch a guest before they check the instance's state.
const LAUNCHING_ACTIONS: [&str; 7] = [
    "start",
    "restore",
    "resume",
    "rescue",
    "unrescue",
    "unshelve",
    "revertResize",
];

/// The requests that delete or disconnect a disk before they check the instance's state.
const DAMAGING_ACTIONS: [&str; 6] = [
    FINISH_RESIZE,
    "delete",
    "shelve",
    "shelveOffload",
    "attach_volume",
    "detach_volume",
];

/// The requests with which a source hands its instance over to another host. If the instance has left meanwhile, they
/// put it in error.
const MOVING_ACTIONS: [&str; 2] = ["resize", "migrate"];

impl QueuedRequest {
    fn launches_guest(&self) -> bool {
        LAUNCHING_ACTIONS.contains(&self.action.as_str())
    }

    fn damages_disk(&self) -> bool {
        DAMAGING_ACTIONS.contains(&self.action.as_str())
    }

    fn moves_instance(&self) -> bool {
        MOVING_ACTIONS.contains(&self.action.as_str())
    }
}

impl Nova {
    /// Queues a request for the instance's host, and sets the instance's `task_state` to show that it is pending.
    pub(super) fn enqueue(&mut self, id: &str, action: &str, requester: Requester) {
        let instance = self.instances.get_mut(id).unwrap();
        // A pending detach shows in the status of its volume, and not in `task_state`.
        let is_detach = action == "detach_volume" && instance.records.is_detaching;
        if !is_detach {
            instance.server.task_state = Some(task_of(action));
        }
        match action {
            "start" | "reboot" => instance.server.is_started_since_evacuation = true,
            "stop" => instance.server.is_started_since_evacuation = false,
            _ => {}
        }
        instance.requests.push((self.now, action.to_owned()));
        self.queues.push(QueuedRequest {
            host: instance.host().to_owned(),
            instance: id.to_owned(),
            action: action.to_owned(),
            requester,
            is_purged: self.deleted_queues.contains(instance.host()),
        });
    }

    pub(super) fn has_stale_task(&self, id: &str) -> bool {
        let instance = self.instances.get(id);
        instance.is_some_and(|instance| {
            let server = &instance.server;
            let has_rebuild_failed = server.vm_state == VmState::Error && server.is_rebuilding();
            server.has_stale_task() || (has_rebuild_failed && !self.is_moving(id))
        })
    }

    /// Drops the requests that wait for the host, unless the broker still holds them for its dead consumer.
    pub(super) fn purge_queue(&mut self, host: &str) {
        let released_at = self.dead_consumers.get(host);
        let are_held = released_at.is_some_and(|at| self.now < *at);
        if !are_held {
            self.drop_requests(host);
        }
    }

    /// Drops all requests for the host, and all later ones until its nova-compute declares the queue again. A member
    /// that misses the deletion brings its log back, and the new queue then delivers a finished request again.
    pub(super) fn delete_queue(&mut self, host: &str, is_member_down: bool) {
        self.drop_requests(host);
        self.deleted_queues.insert(host.to_owned());
        if is_member_down {
            self.queues.extend(self.acknowledged.remove(host));
        }
    }

    fn drop_requests(&mut self, host: &str) {
        for request in &mut self.queues {
            if request.host == host {
                request.is_purged = true;
            }
        }
        self.lose_scheduled_rebuilds_on(host);
        self.lose_unclaimed_resizes_to(host);
    }

    pub(super) fn lacks_queue(&self, host: &str) -> bool {
        self.deleted_queues.contains(host)
    }

    /// Whether the host's queue really holds a request for the instance.
    pub(crate) fn is_queued(&self, host: &str, id: &str) -> bool {
        self.queues
            .iter()
            .any(|request| request.host == host && request.instance == id && !request.is_purged)
    }

    /// Returns the newest request in the instance's action history from `since` until its evacuation.
    pub(super) fn request_between(
        &self,
        id: &str,
        since: UtcTime,
        departure: &Departure,
    ) -> Queued {
        let mut requests = self
            .instances
            .get(id)
            .into_iter()
            .flat_map(|instance| &instance.requests);
        let newest = requests.rfind(|(at, _)| {
            utc(*at) >= since && departure.requested_at.is_none_or(|until| utc(*at) <= until)
        });
        newest.map_or(Queued::Nothing, |(_, action)| {
            Queued::Request(action.clone())
        })
    }

    /// Resets the instance to its state without a task, if this is still its last request.
    pub(super) fn clear_task(&mut self, id: &str, request: LastRequest) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        if instance.last_request() != Some(request) {
            return Err(failure(
                FailureKind::NotSent,
                "the instance no longer has that task",
            ));
        }
        let is_resize_lost = instance.server.is_handed_over_by_resize();
        instance.server.task_state = None;
        if is_resize_lost {
            instance.server.vm_state = VmState::Error;
        } else if !matches!(instance.server.vm_state, VmState::Error | VmState::Stopped) {
            instance.server.vm_state = VmState::Active;
        }
        Ok(())
    }

    pub(super) fn roll_back_detach(&mut self, id: &str) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        instance.records.is_detaching = false;
        Ok(())
    }

    /// Lets each host whose nova-compute has started declare its queue, and take its requests in order.
    pub(super) fn serve_queues(&mut self, machines: &mut Machines) {
        // nova-compute declares its queue after its clean-up, and before its first report.
        self.deleted_queues.retain(|host| {
            let is_cleaned_up = self.services[host].cleaned_up_in == Some(machines[host].boots);
            !is_cleaned_up && !machines[host].takes_requests()
        });
        for request in std::mem::take(&mut self.queues) {
            if !self.instances.contains_key(&request.instance) {
                continue;
            }
            if machines[&request.host].takes_requests() {
                self.execute(&request, machines);
                if !request.is_purged {
                    self.acknowledged.insert(request.host.clone(), request);
                }
            } else {
                self.queues.push(request);
            }
        }
    }

    /// Executes a request on the host that has taken it, even if the instance has since moved to another.
    fn execute(&mut self, request: &QueuedRequest, machines: &mut Machines) {
        let instance = &self.instances[&request.instance];
        let matches_task =
            instance.host() == request.host && instance.has_task(&task_of(&request.action));
        match (matches_task, request.is_purged) {
            (true, false) => self.finish_task(request, machines),
            (true, true) => self.handle_task_without_request(request, machines),
            (false, false) => self.execute_without_task(request, machines),
            (false, true) => {}
        }
    }

    /// Does what a starting nova-compute does with the task of a request that it never gets. Most tasks remain.
    fn handle_task_without_request(&mut self, request: &QueuedRequest, machines: &mut Machines) {
        let server = &mut self.instances.get_mut(&request.instance).unwrap().server;
        match request.action.as_str() {
            "start" | "stop" | "delete" => self.finish_task(request, machines),
            "resize" | "migrate" => server.task_state = None,
            "rebuild" => {
                server.vm_state = VmState::Error;
                server.task_state = None;
            }
            _ => {}
        }
    }

    /// Executes the request that the instance's `task_state` is waiting for.
    fn finish_task(&mut self, request: &QueuedRequest, machines: &mut Machines) {
        let instance = self.instances.get_mut(&request.instance).unwrap();
        let action = request.action.as_str();
        instance.server.task_state = None;
        if request.requester == Requester::Owner {
            let is_start = action == "start";
            instance.owner.finish_request(is_start, self.now);
        }
        if request.launches_guest() || action == "reboot" {
            instance.launch(machines.get_mut(&request.host).unwrap(), self.now);
        } else if action == FINISH_RESIZE {
            self.begin_to_finish_resize(&request.instance, &request.host);
        } else if action == "detach_volume" {
            instance.finish_pending_detach();
        } else if action == "stop" {
            instance.stop_guest(machines);
        } else if request.moves_instance() && !machines[&request.host].may_run(&request.instance) {
            // The host has rebooted, and nova-compute has cleared the task before it took the request.
            instance.fail_late_move();
            instance.server.has_last_request_failed = true;
        }
    }

    /// Executes a request that a move or a later request has made outdated, or a detach, which has set no `task_state`.
    fn execute_without_task(&mut self, request: &QueuedRequest, machines: &mut Machines) {
        let id = &request.instance;
        let instance = self.instances.get_mut(id).unwrap();
        let has_left = instance.host() != request.host;
        if request.launches_guest() {
            // The host launches the guest before it notices that the request is outdated.
            let machine = machines.get_mut(&request.host).unwrap();
            machine.guests.insert(id.clone(), GuestState::Running);
            self.has_launched_late = true;
        } else if request.damages_disk() && has_left {
            self.damaged.insert(id.clone());
        } else if request.moves_instance() && has_left {
            instance.fail_late_move();
        } else if request.action == "detach_volume" {
            instance.finish_pending_detach();
        } else if request.action == "stop" && instance.server.task_state.is_none() {
            if has_left {
                // The guest keeps running until the next power sync of its current host.
                instance.server.vm_state = VmState::Stopped;
            } else {
                instance.stop_guest(machines);
            }
        }
    }
}

impl Instance {
    /// The request that has set the instance's task. A host that takes it ends it at once, so it has no step.
    pub(super) fn last_request(&self) -> Option<LastRequest> {
        let (at, action) = self.requests.last()?;
        let has_set_task = self.has_task(&task_of(action)) || self.has_task(&Task::ResizeFinish);
        has_set_task.then_some(LastRequest {
            made_at: utc(*at),
            step_at: None,
        })
    }

    /// The request sets its next task, fails at its check of the previous one, and saves both with the error.
    fn fail_late_move(&mut self) {
        self.server.vm_state = VmState::Error;
        self.server.task_state = Some(Task::ResizeMigrating);
    }

    fn finish_pending_detach(&mut self) {
        // nova-compute does not check the volume's status, so it also finishes a detach that was rolled back.
        self.records.is_detaching = false;
        self.server.volumes.pop();
    }

    /// Stops the guest on the host where Nova records the instance.
    fn stop_guest(&mut self, machines: &mut Machines) {
        self.server.vm_state = VmState::Stopped;
        let machine = machines.get_mut(self.host()).unwrap();
        machine
            .guests
            .insert(self.server.id.clone(), GuestState::Stopped);
    }
}

/// Returns the `task_state` that Nova sets for an action.
fn task_of(action: &str) -> Task {
    match action {
        "start" => Task::PoweringOn,
        "stop" => Task::PoweringOff,
        "reboot" => Task::RebootingHard,
        "delete" => Task::Deleting,
        "resize" | "migrate" => Task::ResizePrep,
        FINISH_RESIZE => Task::ResizeMigrated,
        "resume" => Task::Resuming,
        "rebuild" => Task::Rebuilding,
        other => other.into(),
    }
}
