//! Defines the settings that decisions depend on.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::codes::codes;

codes! {
    /// How much the decider may do in a cluster.
    Mode {
        /// Changes nothing, and records what it would have done.
        Observe = "observe",
        /// Fences only after an operator's approval.
        Approve = "approve",
        /// Fences when all gates are open.
        Auto = "auto",
    }
}

/// The decider's settings. It is stored with every decision, so it holds no secret.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The mode of clusters that `cluster_modes` does not list.
    pub mode: Mode,
    pub cluster_modes: BTreeMap<String, Mode>,
    /// How long a storage loss or a death must last before the host is fenced.
    pub grace: Duration,
    /// The grace period when hosts fail together, or several of one failure domain have failed.
    pub domain_grace: Duration,
    /// How long evidence must have been continuous before the decider acts on it.
    pub startup: Duration,
    /// Nova's `report_interval`.
    pub nova_report_interval: Duration,
    /// How long the Nova service of a silent host that answers pings must be stale for the host to count as hung.
    pub hung_after: Duration,
    /// Whether hung hosts are fenced without approval.
    pub fence_hung_hosts: bool,
    /// How long a failed host must be healthy again before its incident is cancelled.
    pub cancel_after: Duration,
    /// More failed hosts than both this number and `mass_failure_percent` of the cluster need approval.
    pub mass_failure_hosts: u32,
    pub mass_failure_percent: u32,
    /// Maximum number of running hosts that one decider powers off per hour, even with approval.
    pub power_offs_per_hour: u32,
    /// The IDs of the projects whose instance metadata also counts against other projects' instances.
    pub trusted_projects: BTreeSet<String>,
    /// How long after its fence a host is powered on again, once, if instances can run nowhere else.
    pub return_stranded_after: Option<Duration>,
    /// How long to wait for approval before stopping guests that a storage failure does not affect.
    pub benefit_wait: Duration,
    /// How long a kdump notice may delay the power-off.
    pub kdump_max: Duration,
    /// How long NFS locks outlive a fenced host.
    pub nfs_lease: Duration,
    /// Whether only instances that are marked as evacuable are evacuated.
    pub opt_in: bool,
    /// The IDs of the only projects whose instances are evacuated; empty for all.
    pub included_projects: BTreeSet<String>,
    pub excluded_projects: BTreeSet<String>,
    /// Whether instances with local or unknown disks are evacuated, which rebuilds those disks from the image.
    pub evacuate_local_disks: bool,
    /// Maximum number of concurrent evacuations per failed host.
    pub parallel_evacuations: u32,
    /// How long an evacuated host stays off before it is recovered automatically.
    pub auto_recover_after: Option<Duration>,
    /// How long a recovering host's storage must be reachable before it is enabled.
    pub recovery_probation: Duration,
    /// How often a crashed guest may be restarted within an hour; 0 turns this off.
    pub crash_restarts_per_hour: u32,
    /// The executor's timeout for one request to a fence level.
    pub fence_timeout: Duration,
    /// The executor's timeout for one request to OpenStack.
    pub api_timeout: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Policy {
            mode: Mode::Observe,
            cluster_modes: BTreeMap::new(),
            grace: Duration::from_secs(30),
            domain_grace: Duration::from_secs(300),
            startup: Duration::from_secs(30),
            nova_report_interval: Duration::from_secs(10),
            hung_after: Duration::from_secs(300),
            fence_hung_hosts: false,
            cancel_after: Duration::from_secs(60),
            mass_failure_hosts: 2,
            mass_failure_percent: 20,
            power_offs_per_hour: 10,
            trusted_projects: BTreeSet::new(),
            return_stranded_after: Some(Duration::from_secs(360)),
            benefit_wait: Duration::from_secs(300),
            kdump_max: Duration::from_secs(600),
            nfs_lease: Duration::from_secs(90),
            opt_in: false,
            included_projects: BTreeSet::new(),
            excluded_projects: BTreeSet::new(),
            evacuate_local_disks: false,
            parallel_evacuations: 8,
            auto_recover_after: None,
            recovery_probation: Duration::from_secs(300),
            crash_restarts_per_hour: 0,
            fence_timeout: Duration::from_secs(60),
            api_timeout: Duration::from_secs(30),
        }
    }
}

impl Policy {
    /// The mode of one cluster.
    pub fn mode_of(&self, cluster: &str) -> Mode {
        *self.cluster_modes.get(cluster).unwrap_or(&self.mode)
    }

    /// Whether some cluster is not in `observe` mode.
    pub(crate) fn may_act(&self) -> bool {
        let mut modes = self.cluster_modes.values().chain([&self.mode]);
        modes.any(|mode| *mode != Mode::Observe)
    }

    /// How long a request that a previous leader started can still be running.
    pub fn longest_effect(&self) -> Duration {
        self.fence_timeout.max(self.api_timeout)
    }
}
