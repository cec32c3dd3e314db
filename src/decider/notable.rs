//! Finds the hosts that a step has to look at. A pass over a large fleet takes milliseconds, so a step makes only this one.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::facts::{Decider, Facts, Host, Storage};
use crate::model::{UtcTime, is_same_host};

/// The hosts that are not healthy or were read recently, and a count of all.
pub(super) struct Notable<'a> {
    /// In order of their names. Each cluster is represented.
    pub(super) hosts: Vec<(&'a String, &'a Host)>,
    /// The number of compute hosts in each cluster.
    pub(super) cluster_sizes: BTreeMap<Option<&'a str>, usize>,
}

impl<'a> Notable<'a> {
    /// Without a time, all hosts count as read recently.
    pub(super) fn find(facts: &'a Facts, read_since: Option<UtcTime>) -> Notable<'a> {
        // The clock may have been set back.
        let since = read_since.map(|at| at.min(facts.decider.read_at));
        let mut cluster_sizes = BTreeMap::new();
        let hosts = facts.hosts.iter().filter(|(_, host)| {
            let clusters = cluster_sizes.len();
            *cluster_sizes.entry(host.cluster_key()).or_default() += usize::from(host.is_compute);
            cluster_sizes.len() > clusters
                || Some(host.read_at) >= since
                || !host.is_healthy()
                || matches!(host.storage, Storage::Lost { .. })
                || host.excuse.is_some()
        });
        Notable {
            hosts: hosts.collect(),
            cluster_sizes,
        }
    }

    /// Handing the lease to a decider on the same host, or on another failed one, would gain nothing.
    pub(super) fn with_usable_standbys(&self, decider: &Decider) -> Decider {
        let mut usable = decider.clone();
        usable.standbys.retain(|standby| {
            let mut troubled = self.hosts.iter().filter(|(_, host)| !host.is_healthy());
            !is_same_host(standby, &decider.host)
                && !troubled.any(|(name, _)| is_same_host(name, standby))
        });
        usable
    }
}
