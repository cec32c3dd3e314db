//! Defines the settings that decisions depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cloud::Service;
use super::codes::codes;
use super::facts::Host;

codes! {
    /// How much the decider may do in a cluster.
    Mode {
        /// Changes nothing, and records what it would have done.
        Observe = "observe",
        /// Fences only after an operator's approval.
        Approve = "approve",
        /// Fences as soon as all safety checks have passed.
        Auto = "auto",
    }
}

/// The decider's settings. They are stored with every decision, so they must contain no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The mode of clusters that `cluster_modes` does not list.
    pub mode: Mode,
    pub cluster_modes: BTreeMap<String, Mode>,
    /// How long a host must be dead or without storage before it is fenced.
    pub grace: Duration,
    /// The grace period that applies if hosts fail at the same time, or if several hosts in one failure domain have
    /// failed.
    pub domain_grace: Duration,
    /// How long evidence must have been continuous before the decider acts on it.
    pub startup: Duration,
    /// Nova's `report_interval`.
    pub nova_report_interval: Duration,
    /// A silent host that still answers pings counts as hung once its Nova service has not reported for this long.
    pub hung_after: Duration,
    /// Whether hung hosts are fenced without approval.
    pub fence_hung_hosts: bool,
    /// How long a failed host must be healthy again before its incident is cancelled.
    pub cancel_after: Duration,
    /// Fencing needs approval if the number of failed hosts exceeds both this limit and `mass_failure_percent` of the
    /// cluster.
    pub mass_failure_hosts: u32,
    pub mass_failure_percent: u32,
    /// Maximum number of running hosts that one decider powers off per hour, even with approval.
    pub power_offs_per_hour: u32,
    /// The IDs of the trusted projects. Their instance metadata (`ha_priority`, `ha_never_stop`) may delay the recovery
    /// of other projects' instances.
    pub trusted_projects: BTreeSet<String>,
    /// How long an evacuated host stays off while no guest needs it; None leaves it off.
    pub return_fenced_after: Option<Duration>,
    /// How long to wait for approval before a fence that would also stop guests unaffected by the storage failure.
    pub benefit_wait: Duration,
    /// How long a kdump notice may delay the power-off.
    pub kdump_max: Duration,
    /// How long an NFS server keeps a host's locks after the host is fenced.
    pub nfs_lease: Duration,
    /// Whether only instances that are marked as evacuable are evacuated.
    pub opt_in: bool,
    /// If not empty, only the instances of the projects with these IDs are evacuated.
    pub included_projects: BTreeSet<String>,
    pub excluded_projects: BTreeSet<String>,
    /// Whether instances with local or unknown disks are evacuated, which rebuilds those disks from the image.
    pub evacuate_local_disks: bool,
    /// Maximum number of concurrent evacuations per failed host; 0 adapts it to the cloud.
    pub parallel_evacuations: u32,
    /// How long an instance waits for one with a higher priority to run; None only orders the requests.
    pub priority_wait: Option<Duration>,
    /// How long a recovering host's storage must be reachable before it is enabled.
    pub recovery_probation: Duration,
    /// Maximum number of restarts of a crashed guest per hour; 0 disables restarts.
    pub crash_restarts_per_hour: u32,
    /// How degraded hosts are drained; None if they are not. A cluster's own mode is the upper limit.
    pub drain_mode: Option<Mode>,
    /// How long a path must be lost or lossy before its host counts as degraded.
    pub drain_after: Duration,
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
            benefit_wait: Duration::from_secs(300),
            kdump_max: Duration::from_secs(600),
            nfs_lease: Duration::from_secs(90),
            opt_in: false,
            included_projects: BTreeSet::new(),
            excluded_projects: BTreeSet::new(),
            evacuate_local_disks: false,
            parallel_evacuations: 0,
            priority_wait: None,
            return_fenced_after: Some(Duration::from_secs(600)),
            recovery_probation: Duration::from_secs(300),
            crash_restarts_per_hour: 3,
            drain_mode: None,
            drain_after: Duration::from_secs(300),
            fence_timeout: Duration::from_secs(60),
            api_timeout: Duration::from_secs(30),
        }
    }
}

impl Policy {
    /// How often the host's nova-compute reports.
    pub(crate) fn report_interval_of(&self, host: &Host) -> Duration {
        host.nova_report_interval
            .unwrap_or(self.nova_report_interval)
    }

    /// The mode of one cluster.
    pub fn mode_of(&self, cluster: &str) -> Mode {
        *self.cluster_modes.get(cluster).unwrap_or(&self.mode)
    }

    /// The mode of one host with this Nova service: that of its cluster, unless Masakari manages it.
    pub(crate) fn mode_for(&self, host: &Host, service: Option<&Service>) -> Mode {
        match service.and_then(Service::masakari_segment) {
            Some(_) => Mode::Observe,
            None => self.mode_of(&host.cluster),
        }
    }

    /// Whether some cluster is not in `observe` mode.
    pub fn may_act(&self) -> bool {
        let mut modes = self.cluster_modes.values().chain([&self.mode]);
        modes.any(|mode| *mode != Mode::Observe)
    }

    /// How many hosts of a cluster of this size may be taken out of service without approval.
    pub(crate) fn failures_allowed(&self, cluster_size: usize) -> usize {
        let by_percent = cluster_size.saturating_mul(self.mass_failure_percent as usize) / 100;
        let configured = by_percent.max(self.mass_failure_hosts as usize);
        // Whatever the settings, half of the cluster is too many, and one host is always allowed.
        let largest_minority = cluster_size.saturating_sub(1) / 2;
        configured.min(largest_minority).max(1)
    }

    /// How long a request that a previous leader started can still be running.
    pub fn longest_effect(&self) -> Duration {
        self.fence_timeout.max(self.api_timeout)
    }
}
