//! Finds the hosts that a step must process. A scan of a large fleet takes milliseconds, so this is a step's only full
//! scan.

use std::collections::BTreeMap;

use ha_model::{UtcTime, is_same_host};

use crate::{Decider, Facts, Host, Storage};

/// The hosts that are unhealthy or were read recently, and the cluster sizes.
pub(crate) struct HostsToProcess<'a> {
    /// The hosts, sorted by name, with at least one from each cluster.
    pub(crate) hosts: Vec<(&'a String, &'a Host)>,
    /// The number of compute hosts in each cluster.
    pub(crate) cluster_sizes: BTreeMap<Option<&'a str>, usize>,
}

impl<'a> HostsToProcess<'a> {
    /// Scans the fleet. If `read_since` is None, all hosts count as recently read.
    pub(crate) fn find(facts: &'a Facts, read_since: Option<UtcTime>) -> HostsToProcess<'a> {
        // If the clock was set back, `read_since` lies in the future and no host would count as recently read. It is
        // therefore limited to the time of this step's reading.
        let since = read_since.map(|at| at.min(facts.decider.read_at));
        let mut cluster_sizes = BTreeMap::new();
        let mut hosts = Vec::new();
        for (name, host) in &facts.hosts {
            let cluster_count_before = cluster_sizes.len();
            let cluster_size = cluster_sizes.entry(host.cluster_key()).or_default();
            if host.is_compute {
                *cluster_size += 1;
            }
            let is_first_of_cluster = cluster_sizes.len() > cluster_count_before;
            let is_read_recently = since.is_none_or(|since| host.read_at >= since);
            if is_first_of_cluster || is_read_recently || is_troubled(host) {
                hosts.push((name, host));
            }
        }
        HostsToProcess {
            hosts,
            cluster_sizes,
        }
    }

    /// Returns `decider` with only the standbys that are worth handing over to. Standbys on the decider's own host or
    /// on an unhealthy host are removed.
    pub(crate) fn with_usable_standbys(&self, decider: &Decider) -> Decider {
        let mut usable = decider.clone();
        usable.standbys.retain(|standby| {
            let mut unhealthy = self.hosts.iter().filter(|(_, host)| !host.is_healthy());
            !is_same_host(standby, &decider.host)
                && !unhealthy.any(|(name, _)| is_same_host(name, standby))
        });
        usable
    }
}

/// Whether the host is unhealthy, has lost storage, or is expected to be down.
fn is_troubled(host: &Host) -> bool {
    // `is_healthy` ignores the storage of a host that only probes.
    !host.is_healthy() || matches!(host.storage, Storage::Lost { .. }) || host.excuse.is_some()
}
