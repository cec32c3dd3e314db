//! Models the message queue of each nova-compute. A request waits there until its host takes it, wherever the instance
//! is by then. The effects follow Nova's compute manager; `docs/reference/decider.md` lists them.
//!
//! So a host that returns after an evacuation may launch a second copy of a guest, or delete its disk. An operator
//! prevents that by *purging* the queue. An instance's *task* is its `task_state`, which names the pending request.

use ha_decider_core::{GuestState, Queued};

use super::Machines;
use super::nova::Nova;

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

/// Who has made a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Requester {
    Owner,
    /// The decider or an administrator.
    Admin,
}

/// A request that its host has not taken from its queue. oslo.messaging calls such a one-way message a cast.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Cast {
    pub host: String,
    pub instance: String,
    /// The name in the instance's action history.
    pub action: String,
    requester: Requester,
    /// Whether the broker has dropped the message. Nova's records do not show that.
    is_purged: bool,
}

impl Nova {
    /// Sets the instance's task, and queues a request for its host.
    pub(super) fn cast(&mut self, id: &str, action: &str, requester: Requester) {
        let instance = self.instances.get_mut(id).unwrap();
        // A detach changes the status of its volume instead.
        let is_detach = action == "detach_volume" && instance.records.is_detaching;
        if !is_detach {
            instance.server.task_state = Some(task_of(action).to_owned());
        }
        self.queues.push(Cast {
            host: instance.host().to_owned(),
            instance: id.to_owned(),
            action: action.to_owned(),
            requester,
            is_purged: false,
        });
    }

    pub(super) fn purge_queue(&mut self, host: &str) {
        for cast in &mut self.queues {
            if cast.host == host {
                cast.is_purged = true;
            }
        }
    }

    /// Returns the most dangerous kind of request that is queued for the instance at this host, as the decider would
    /// read it from the instance's action history. A purged request counts too, because Nova does not know of the
    /// purge.
    pub(crate) fn queued(&self, host: &str, id: &str) -> Queued {
        let mut actions = self
            .queues
            .iter()
            .filter(|cast| cast.host == host && cast.instance == id)
            .map(|cast| cast.action.as_str());
        let is_harmful =
            |action: &&str| LAUNCHING_ACTIONS.contains(action) || DAMAGING_ACTIONS.contains(action);
        if !self.instances.contains_key(id) {
            Queued::Nothing
        } else if let Some(action) = actions.clone().rfind(is_harmful) {
            Queued::Request(action.to_owned())
        } else if actions.any(|action| action == "stop") {
            Queued::Stop
        } else {
            Queued::Nothing
        }
    }

    /// Lets each host whose nova-compute has started take its requests, in order.
    pub(super) fn serve_queues(&mut self, machines: &mut Machines) {
        for cast in std::mem::take(&mut self.queues) {
            let Some(instance) = self.instances.get(&cast.instance) else {
                continue;
            };
            // A purged request for an instance that has left is not executed, but stays in the action history.
            let is_orphaned = cast.is_purged && instance.host() != cast.host;
            if machines[&cast.host].takes_requests() && !is_orphaned {
                self.execute(&cast, machines);
            } else {
                self.queues.push(cast);
            }
        }
    }

    /// Executes a request on the host that has taken it, even if the instance has since moved to another.
    fn execute(&mut self, cast: &Cast, machines: &mut Machines) {
        let now = self.now;
        let id = &cast.instance;
        let action = cast.action.as_str();
        let instance = self.instances.get_mut(id).unwrap();
        let machine = machines.get_mut(&cast.host).unwrap();
        let is_at_home = instance.host() == cast.host;
        // Nova still expects the request if neither a move nor a later request has replaced it.
        let is_expected = is_at_home && instance.has_task(task_of(action));
        if is_expected {
            instance.server.task_state = None;
            if cast.requester == Requester::Owner {
                instance.owner.finish_request(action == "start", now);
            }
        }
        // A purged message is never delivered. If the instance still has its task on this host, though, a starting
        // nova-compute finishes that task anyway.
        if cast.is_purged && !is_expected {
            return;
        }
        if is_expected && (action == "reboot" || LAUNCHING_ACTIONS.contains(&action)) {
            instance.launch(machine, now);
        } else if LAUNCHING_ACTIONS.contains(&action) {
            // The host launches the guest before it notices that the request is outdated.
            machine.guests.insert(id.clone(), GuestState::Running);
            self.has_launched_late = true;
        } else if DAMAGING_ACTIONS.contains(&action) && !is_at_home {
            self.damaged.insert(id.clone());
        } else if action == "detach_volume" && instance.records.is_detaching {
            instance.records.is_detaching = false;
            instance.server.volumes.pop();
        } else if action == "stop" && instance.server.task_state.is_none() {
            // If the instance has left, the power sync of its new host stops the guest.
            instance.server.vm_state = "stopped".to_owned();
            let home = machines.get_mut(instance.host()).unwrap();
            home.guests.insert(id.clone(), GuestState::Stopped);
        }
    }
}

/// Returns the `task_state` that Nova sets for an action.
fn task_of(action: &str) -> &str {
    match action {
        "start" => "powering-on",
        "stop" => "powering-off",
        "reboot" => "rebooting_hard",
        "delete" => "deleting",
        other => other,
    }
}
