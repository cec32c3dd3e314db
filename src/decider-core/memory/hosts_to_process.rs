//! Finds the hosts that a step must process. A scan of a large fleet takes milliseconds, so this is a step's only full
//! scan.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ha_model::{UtcTime, is_same_host};

use crate::{Decider, Facts, Host, Storage};

/// The hosts that are unhealthy or were read recently, and the cluster sizes.
pub(crate) struct HostsToProcess<'a> {
    /// The hosts, sorted by name. Each cluster has at least one here, so that the step sees every cluster.
    pub(crate) hosts: Vec<(&'a String, &'a Host)>,
    /// The number of compute hosts in each cluster.
    pub(crate) cluster_sizes: BTreeMap<Option<&'a str>, usize>,
}

impl<'a> HostsToProcess<'a> {
    /// Scans the fleet. A host counts as recently read if its facts were read from the database at `read_since` or
    /// later, or if `read_since` is None.
    pub(crate) fn find(facts: &'a Facts, read_since: Option<UtcTime>) -> HostsToProcess<'a> {
        // If the clock was set back, `read_since` lies in the future and no host would count as recently read. It is
        // therefore limited to the time of this step's reading.
        let since = read_since.map(|at| at.min(facts.decider.read_at));
        let mut cluster_sizes: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        let mut hosts = Vec::new();
        for (name, host) in &facts.hosts {
            let cluster = cluster_sizes.entry(host.cluster_key());
            let is_first_of_cluster = matches!(cluster, Entry::Vacant(_));
            let cluster_size = cluster.or_default();
            if host.is_compute {
                *cluster_size += 1;
            }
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

    /// Returns `decider` with only the standby deciders that are worth handing over to. Standbys on the decider's own
    /// host or on an unhealthy host are removed.
    pub(crate) fn with_usable_standbys(&self, decider: &Decider) -> Decider {
        let mut usable = decider.clone();
        usable.standbys.retain(|standby_host| {
            !is_same_host(standby_host, &decider.host) && !self.is_unhealthy(standby_host)
        });
        usable
    }

    fn is_unhealthy(&self, host_name: &str) -> bool {
        self.hosts
            .iter()
            .any(|(name, host)| !host.is_healthy() && is_same_host(name, host_name))
    }
}

/// Whether the host is unhealthy, has lost storage, or is expected to be down.
fn is_troubled(host: &Host) -> bool {
    // `is_healthy` considers the storage of compute hosts only.
    let has_lost_storage = matches!(host.storage, Storage::Lost { .. });
    let is_down_on_purpose = host.excuse.is_some();
    !host.is_healthy() || has_lost_storage || is_down_on_purpose
}
