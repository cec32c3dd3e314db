//! Models the message queue of each nova-compute. A request waits there until its host takes it, even if the instance
//! has been evacuated meanwhile. The effects follow Nova's compute manager; `docs/development/decider.md` lists them.
//!
//! For example, an owner starts `vm1` just as its host `n1` fails, and `vm1` is evacuated to `n2`. When `n1` returns,
//! it takes the old request and launches a second copy. An operator prevents that by purging the queue at the broker.

use ha_decider_core::{GuestState, Queued};

use super::Machines;
use super::nova::{Instance, Nova};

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
const DAMAGING_ACTIONS: [&str; 5] = [
    "delete",
    "shelve",
    "shelveOffload",
    "attach_volume",
    "detach_volume",
];

/// The requests with which a source hands its instance over to another host. If the instance has left meanwhile, they
/// put it in error.
const MOVING_ACTIONS: [&str; 2] = ["resize", "migrate"];

/// Who has made a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Requester {
    Owner,
    /// The decider or an administrator.
    Admin,
}

/// A request that its host has not taken from its queue.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct QueuedRequest {
    pub host: String,
    pub instance: String,
    /// Nova's name for the request, such as `start`.
    pub action: String,
    requester: Requester,
    /// Whether the broker has dropped the message. Nova's records do not show that.
    is_purged: bool,
}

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
            instance.server.task_state = Some(task_of(action).to_owned());
        }
        self.queues.push(QueuedRequest {
            host: instance.host().to_owned(),
            instance: id.to_owned(),
            action: action.to_owned(),
            requester,
            is_purged: false,
        });
    }

    pub(super) fn has_stale_task(&self, id: &str) -> bool {
        let instance = self.instances.get(id);
        instance.is_some_and(|instance| instance.server.has_stale_task())
    }

    pub(super) fn purge_queue(&mut self, host: &str) {
        for request in &mut self.queues {
            if request.host == host {
                request.is_purged = true;
            }
        }
    }

    /// Returns the newest request for the instance that could launch or damage it when `host` takes it, or else a
    /// queued stop. The decider reads this from Nova, which does not know of a purge, so purged requests count too.
    pub(crate) fn queued(&self, host: &str, id: &str) -> Queued {
        if !self.instances.contains_key(id) {
            return Queued::Nothing;
        }
        let mut found = Queued::Nothing;
        for request in self.queues.iter().rev() {
            if request.host != host || request.instance != id {
                continue;
            }
            if request.launches_guest() || request.damages_disk() || request.moves_instance() {
                return Queued::Request(request.action.clone());
            }
            if request.action == "stop" {
                found = Queued::Stop;
            }
        }
        found
    }

    /// Lets each host whose nova-compute has started take its requests, in order.
    pub(super) fn serve_queues(&mut self, machines: &mut Machines) {
        for request in std::mem::take(&mut self.queues) {
            let Some(instance) = self.instances.get(&request.instance) else {
                continue;
            };
            // A purged request for an instance that has left is never executed. It stays in this list, because Nova
            // goes on reporting it as pending.
            let stays_pending = request.is_purged && instance.host() != request.host;
            if machines[&request.host].takes_requests() && !stays_pending {
                self.execute(&request, machines);
            } else {
                self.queues.push(request);
            }
        }
    }

    /// Executes a request on the host that has taken it, even if the instance has since moved to another.
    fn execute(&mut self, request: &QueuedRequest, machines: &mut Machines) {
        let instance = &self.instances[&request.instance];
        let matches_task =
            instance.host() == request.host && instance.has_task(task_of(&request.action));
        if matches_task {
            // This happens even after a purge: a starting nova-compute finishes the tasks of its own instances.
            self.finish_task(request, machines);
        } else if !request.is_purged {
            self.execute_without_task(request, machines);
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
                instance.server.vm_state = "stopped".to_owned();
            } else {
                instance.stop_guest(machines);
            }
        }
    }
}

impl Instance {
    /// The request sets its next task, fails at its check of the previous one, and saves both with the error.
    fn fail_late_move(&mut self) {
        self.server.vm_state = "error".to_owned();
        self.server.task_state = Some("resize_migrating".to_owned());
    }

    fn finish_pending_detach(&mut self) {
        if self.records.is_detaching {
            self.records.is_detaching = false;
            self.server.volumes.pop();
        }
    }

    /// Stops the guest on the host where Nova records the instance.
    fn stop_guest(&mut self, machines: &mut Machines) {
        self.server.vm_state = "stopped".to_owned();
        let machine = machines.get_mut(self.host()).unwrap();
        machine
            .guests
            .insert(self.server.id.clone(), GuestState::Stopped);
    }
}

/// Returns the `task_state` that Nova sets for an action.
fn task_of(action: &str) -> &str {
    match action {
        "start" => "powering-on",
        "stop" => "powering-off",
        "reboot" => "rebooting_hard",
        "delete" => "deleting",
        "resize" | "migrate" => "resize_prep",
        other => other,
    }
}
