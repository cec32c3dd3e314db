//! Defines the codes in the stored records: verdicts, phases, goals, states and needs.
//!
//! `codes!` declares each enum below, with the string under which a variant is stored.

use super::codes::codes;

codes! {
    /// What is wrong with a host. The *verdict table* derives it from the host's heartbeats, pings and storage.
    #[derive(Default)]
    Verdict {
        NotEvaluated = "not_evaluated",
        FailedStorage = "failed_storage",
        SharedStorageOutage = "shared_storage_outage",
        #[default]
        Healthy = "healthy",
        Suspect = "suspect",
        Unknown = "unknown",
        FailedPoweredOff = "failed_powered_off",
        FailedDead = "failed_dead",
        Hung = "hung",
        AgentDown = "agent_down",
        /// An operator opened the incident as a drill. The verdict table never returns this.
        Drill = "drill",
        /// A reboot has left guests stopped. The verdict table never returns this.
        Rebooted = "rebooted",
        /// An operator opened the incident as a drain. The verdict table never returns this.
        Drain = "drain",
        /// The host reaches its storage, but lacks a path to it. The verdict table never returns this.
        Degraded = "degraded",
        /// The incident is an alarm. The verdict table never returns this.
        GuestsDown = "guests_down",
    }

    /// What should become of a guest.
    #[derive(Default)]
    Goal {
        /// It ran when the trouble began, and nothing is known to have stopped it.
        #[default]
        Running = "running",
        /// It should run, and has not run for long enough since a fence, a reboot or a crash.
        Start = "start",
        /// The goal has been reached, and nothing is left to do.
        Done = "done",
        /// It should not run, and the decider leaves it alone.
        Off = "off",
        /// It should not run, but its evacuation starts it.
        Stop = "stop",
    }

    /// Why an instance's evacuation is not requested.
    Hold {
        /// The instance has a disk that the storage fence does not cover.
        Withheld = "withheld",
        /// The agent reported its guest, but Nova does not list it.
        Unlisted = "unlisted",
        /// The request is blocked by a copy of the guest on another host, an open migration or a Nova task.
        Busy = "busy",
        /// The instance was recently evacuated from other hosts, and may be what makes them fail.
        Repeated = "repeated",
        NoTarget = "no_target",
        /// A lost request may still reach any host, so no repeat is safe.
        LostRequest = "lost_request",
    }

    /// Why a host is off. The decider switches it on only after the first two.
    OffCause {
        /// The decider has switched it off.
        Fence = "fence",
        /// Its BMC has reported a power failure, or has been without power too.
        LostMains = "lost_mains",
        /// It was found off, and its BMC's log has yet to be read.
        Unchecked = "unchecked",
        /// A person, heat or a defect has switched it off.
        Unexplained = "unexplained",
    }

    /// The phase of an incident.
    #[derive(Default)]
    Phase {
        /// Waiting for the grace period and the gates.
        #[default]
        Failed = "failed",
        /// The power-off request may have been sent.
        Fencing = "fencing",
        /// Confirmed off or blocklisted; forcing the Nova service down.
        Fenced = "fenced",
        Evacuating = "evacuating",
        /// No guest is left to move, and the host stays fenced until it returns.
        Evacuated = "evacuated",
        /// The host is being powered on, or is on probation.
        Recovering = "recovering",
        /// Undoing the decider's changes in Nova, and starting guests after a reboot.
        Releasing = "releasing",
        /// The drain of a degraded host has not started.
        Degraded = "degraded",
        Draining = "draining",
        /// The host is empty, disabled and in maintenance until `recover`.
        Drained = "drained",
    }

    /// How an incident ended.
    Ending {
        /// The host came back before it was fenced.
        Cancelled = "cancelled",
        /// The host was fenced and is back in service.
        Recovered = "recovered",
        Abandoned = "abandoned",
    }

    /// The progress of an instance's evacuation.
    #[derive(Default)]
    InstanceState {
        /// The instance will be evacuated when nothing blocks it.
        #[default]
        Planned = "planned",
        /// The request may have been sent; Nova shows no trace of it yet.
        Requested = "requested",
        Moving = "moving",
        /// The instance is on its new host, but has not been seen running for long enough.
        Moved = "moved",
        Recovered = "recovered",
        /// The migration ended in `error`; it is retried when capacity may have changed.
        NoCapacity = "no_capacity",
        /// Nova refused every request.
        Refused = "refused",
        /// The request got no answer and left no trace in Nova. Unless it named a target, only an operator can resend
        /// it.
        Unanswered = "unanswered",
        /// The evacuation failed, so a copy may run on the target.
        Failed = "failed",
        /// The instance cannot be evacuated, for example because of a local disk.
        Ineligible = "ineligible",
        /// The instance is excluded by its metadata, an `evacuable` mark or the configuration.
        OptedOut = "opted_out",
        Deleted = "deleted",
        /// The instance is on its new host, but one of its disks was replaced.
        DiskReplaced = "disk_replaced",
        /// A drain has moved the instance.
        Migrated = "migrated",
    }

    /// The reasons for escalating an incident to an operator. The guide has a runbook for each.
    NeedCode {
        Approval = "approval",
        Identity = "identity",
        OwnHost = "own_host",
        FenceFailed = "fence_failed",
        NovaRefuses = "nova_refuses",
        NoCapacity = "no_capacity",
        InstanceBlocked = "instance_blocked",
        EvacuationUnanswered = "evacuation_unanswered",
        EvacuationFailed = "evacuation_failed",
        InstancesLeft = "instances_left",
        NotRunning = "not_running",
        RecoveryStalled = "recovery_stalled",
        Suspended = "suspended",
        DiskReplaced = "disk_replaced",
        NotFenced = "not_fenced",
        DrainStalled = "drain_stalled",
        QueuedRequest = "queued_request",
        UnrequestedBoot = "unrequested_boot",
    }
}

impl Verdict {
    /// Whether this verdict opens an incident.
    pub fn is_failure(self) -> bool {
        use Verdict::{FailedDead, FailedPoweredOff, FailedStorage, Hung};
        matches!(self, FailedStorage | FailedPoweredOff | FailedDead | Hung)
    }
}
