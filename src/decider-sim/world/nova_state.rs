//! Defines the parts of the simulated Nova's state that other modules advance: requests in progress, an instance's
//! records in the other services, and its owner.

use std::collections::BTreeSet;

use ha_decider_core::AttachmentState;

use super::Seconds;

/// What Neutron, Cinder and Placement hold for one instance.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Records {
    /// The host to which the ports are bound; None if the binding has failed.
    pub bound_to: Option<String>,
    /// The attachment that Nova uses.
    pub attachment: AttachmentState,
    /// The number of attachments that are reserved, and that Nova does not use.
    pub reservations: usize,
    /// The second host to which a live migration has attached the volumes and bound the ports. No evacuation succeeds
    /// while there is one.
    pub second_host: Option<String>,
    /// The target for which an interrupted live migration has marked the ports. No other host connects them.
    pub migrating_to: Option<String>,
    /// A host to which a failed live migration has left an inactive binding, without a mark or an attachment. No other
    /// host connects the ports of a guest that it launches.
    pub inactive_binding: Option<String>,
    /// A host whose agent has skipped the ports because of a second binding. It connects them after their next update.
    pub skipped_on: Option<String>,
    /// Whether the API has accepted a detach that the host has not executed.
    pub is_detaching: bool,
    /// The hosts on which Placement has an allocation.
    pub allocations: BTreeSet<String>,
}

/// One request that Nova is working on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Evacuation {
    pub(super) instance: String,
    /// The only host that the scheduler may choose.
    pub(super) requested_host: Option<String>,
    /// The index of the request's record in `Nova::migrations`. nova-conductor may switch to the record of an earlier
    /// request for the same instance (see `run_conductor`).
    pub(super) record_index: usize,
    /// The host that the scheduler has chosen; None in the stage `Accepted`.
    pub(super) chosen_host: Option<String>,
    pub(super) stage: Stage,
    pub(super) waited_for_ports: Seconds,
}

/// What has been done so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Stage {
    /// The request waits for nova-conductor.
    Accepted,
    /// Placement has an allocation, and the request waits in the target's queue.
    Scheduled,
    /// The target has taken the request, and has changed the migration to `pre-migrating`.
    Claimed,
    /// Neutron has bound the ports to the target.
    PortsBound,
    /// The old attachments are gone, and the request has advanced the task beyond `rebuilding`. Any competing request
    /// now fails its check, unless a further request resets the task to `rebuilding`.
    Attaching,
    /// Cinder has attached the volumes to the target.
    Attached,
    /// The guest runs and the migration is `done`, but the instance still has its old host.
    Launched,
}

/// A live or cold migration that Nova is working on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct MigrationJob {
    /// The index of its record in `Nova::migrations`.
    pub(super) record_index: usize,
    /// When the migration was requested, from which the copy time is counted.
    pub(super) began_at: Seconds,
    /// The last second in which both hosts took part in the migration.
    pub(super) connected_at: Seconds,
    /// The boot counter of the source when the migration was requested.
    pub(super) source_boots: u32,
    /// Whether the requester confirms a cold migration as soon as it has finished. Otherwise it waits for `confirm`.
    pub(super) is_auto_confirmed: bool,
}

/// A step of a resize that a host is working on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Resize {
    pub(super) instance: String,
    pub(super) destination: String,
    pub(super) step: ResizeStep,
    pub(super) due_at: Seconds,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ResizeStep {
    /// The destination claims its resources.
    Prepare,
    /// The source has stopped the guest, and copies its disks.
    Copy,
    /// The destination starts the guest.
    Finish,
    /// The source has closed the migration, and cleans up.
    Confirm,
}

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
    pub(super) requester: Requester,
    /// Whether the broker has dropped the message. Nova's records do not show that.
    pub(super) is_purged: bool,
}

/// What an instance's owner wants. The decider cannot read it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Intent {
    #[default]
    Runs,
    Off,
    /// No evidence shows what the owner wants, so the guest may run or not. `decider-limits.md` lists these cases under
    /// "What it cannot know".
    Either,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Owner {
    pub intent: Intent,
    /// When the owner sent a start or stop that the host has not executed.
    pub(super) pending_since: Option<Seconds>,
    /// When the guest went down, until Nova has noticed that.
    pub(super) down_since: Option<Seconds>,
    /// Whether someone has taken the guest down through libvirt, or its owner's reboot hangs, and it has not run since.
    pub(crate) is_down_by_hand: bool,
    /// When the guest was last launched, at anyone's request.
    pub(crate) launched_at: Option<Seconds>,
    /// When the host last executed the owner's start.
    pub(super) started_at: Option<Seconds>,
}
