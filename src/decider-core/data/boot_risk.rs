//! Defines why a fenced host must not boot. The database holds these types as JSON.

use serde::{Deserialize, Serialize};

use super::codes::codes;

/// One reason to keep a fenced host off.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BootRisk {
    pub kind: RiskKind,
    pub message: String,
}

codes! {
    /// What a boot would endanger, or what is not known yet.
    RiskKind {
        /// An evacuation has not ended. A starting nova-compute would take it for finished.
        Evacuation = "evacuation",
        /// Another host runs an instance that Nova has on this one, where its owner could start it again.
        Copy = "copy",
        /// Nothing shows yet that there is no such copy.
        PossibleCopy = "possible_copy",
        /// nova-compute would delete an evacuated guest's disks in a shared directory.
        LostMount = "lost_mount",
        /// libvirt would start the guest of an instance that has left.
        StartsOnBoot = "starts_on_boot",
        /// nova-compute would delete what may be the only original of a disk.
        ReplacedDisk = "replaced_disk",
        /// The host's queue may hold a request for an instance that has left, and an operator must purge it.
        QueuedRequest = "queued_request",
        /// Such a request waits for a purge that is late enough to remove it.
        HeldRequest = "held_request",
        /// Nova has yet to show whether there is such a request.
        UnknownQueue = "unknown_queue",
        /// A guest can only be evacuated, which the host's return would prevent.
        MovedConnections = "moved_connections",
    }
}

impl RiskKind {
    /// Whether the boot is known to allow a second writer, which Ceph's blocklist can prevent.
    pub(crate) fn is_second_writer(self) -> bool {
        matches!(
            self,
            RiskKind::Copy
                | RiskKind::StartsOnBoot
                | RiskKind::QueuedRequest
                | RiskKind::HeldRequest
        )
    }

    /// Whether `recover` is refused. It waits for a purge or an unknown queue instead, and an operator may choose to
    /// repair a guest's connections by hand.
    pub(crate) fn refuses_recover(self) -> bool {
        !matches!(
            self,
            RiskKind::HeldRequest | RiskKind::UnknownQueue | RiskKind::MovedConnections
        )
    }

    /// Whether the risk is part of an ordinary evacuation, and ends with it.
    pub(crate) fn usually_ends(self) -> bool {
        matches!(
            self,
            RiskKind::Evacuation
                | RiskKind::PossibleCopy
                | RiskKind::ReplacedDisk
                | RiskKind::HeldRequest
                | RiskKind::UnknownQueue
        )
    }

    /// Whether an option of `recover` removes the risk.
    pub(crate) fn has_option(self) -> bool {
        matches!(self, RiskKind::ReplacedDisk | RiskKind::QueuedRequest)
    }
}
