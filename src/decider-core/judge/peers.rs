//! Defines what the assessment of one host needs to know about the others.

use ha_model::UtcTime;
use serde::{Deserialize, Serialize};

/// The number of observers, and of witnesses, that must confirm a failure if the cluster has that many.
pub(crate) const CONFIRMATIONS: usize = 2;

/// The state of the other hosts, as far as it affects the assessment of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Peers {
    /// The number of compute hosts in the cluster. A host counts if Nova knows it and it is either in service or
    /// failed.
    pub cluster_size: usize,
    /// The number of those hosts that have failed, may be failing, or are still down after a recent fence. Hosts found
    /// powered off do not count.
    pub failed: usize,
    /// How many of them are unfenced, and failed over 30 min before this host.
    pub failed_earlier: usize,
    /// The host's failure domain with the most failed hosts, and their number.
    pub worst_domain: Option<(String, usize)>,
    /// Whether another host's outage began at about the same time as this host's.
    pub has_companion: bool,
    /// Whether most hosts of the fleet were down during this host's outage.
    pub is_widespread: bool,
    /// When another host last returned from the same outage, if that was recent.
    pub returned_at: Option<UtcTime>,
    /// Whether the guests of another failed host need the room on this one.
    pub is_room_needed: bool,
    /// One of the host's roles, and another host with that role that is down.
    pub role_down: Option<(String, String)>,
    /// Other hosts that still reach the storage that this host has lost; at most two.
    pub witnesses: Vec<Witness>,
    /// How many witnesses are needed to blame a storage loss on the host.
    pub witnesses_required: usize,
    /// How many observers must find the host unreachable: two, or fewer if it has no two that are expected to be up.
    pub observers_required: usize,
    /// The number of the host's observers that are unexpectedly silent.
    pub observers_silent: usize,
    /// The lost storage backend to which `witnesses` refers. If several are lost, this is the backend with the
    /// strongest evidence that the fault is in the host.
    pub lost_backend: Option<String>,
    /// When `lost_backend` was lost.
    pub lost_since: Option<UtcTime>,
}

/// Another host that can still reach the storage that the assessed host has lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub host: String,
    /// Since when the witness has had access to the storage.
    pub since: UtcTime,
    /// When the witness's readings were read.
    pub read_at: UtcTime,
}
