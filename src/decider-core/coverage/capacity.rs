//! Estimates whether the other hosts have room for a failed host's instances, by CPUs and memory alone.
//!
//! The free resources come from Placement, which calls each host a *resource provider*. A *reserved* host is a disabled
//! spare that the decider may enable for the instances of a failed host that it matches.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ha_model::{HostNames, Resolved};

use super::headroom::Member;
use super::input::Cloud;
use super::instance::Resident;
use super::reasons::{Finding, Protection, Reason, worst};
use crate::memory::targets::matching_reserves;
use crate::survey::host_instances::ranks;
use crate::{Host, Policy, Resources, Service, name_list};

/// Maximum number of target hosts considered, emptiest first. This bounds the work per instance. Free capacity on other
/// hosts is ignored.
const TARGETS_MAX: usize = 256;

/// The free capacity of the cloud.
pub(super) struct Spare<'a> {
    /// The emptiest enabled hosts, emptiest first.
    emptiest: Vec<(&'a str, Resources)>,
    /// All enabled and reserved hosts.
    free: BTreeMap<&'a str, Resources>,
    reserved: Vec<(&'a String, &'a Service)>,
    services: &'a BTreeMap<String, Service>,
    agents: &'a BTreeMap<String, Host>,
}

impl<'a> Spare<'a> {
    /// Collects the free capacity. Also returns a finding if the estimate is unavailable or omits hosts.
    pub(super) fn new(
        cloud: &Cloud,
        services: &'a BTreeMap<String, Service>,
        agents: &'a BTreeMap<String, Host>,
    ) -> (Option<Self>, Option<Finding>) {
        let caveat = |message: String| Some(Reason::CapacityUnknown.because(message));
        let free = match &cloud.free {
            Ok(free) => free,
            Err(why) => return (None, caveat(format!("capacity is not estimated: {why}"))),
        };
        let Matched {
            mut targets,
            unmatched,
        } = match_providers(free, services, agents);
        let names = name_list(&unmatched);
        let cause = format!("no resource provider is named after {names}");
        if targets.is_empty() && !unmatched.is_empty() {
            return (None, caveat(format!("capacity is not estimated: {cause}")));
        }
        let free_by_host = targets.iter().copied().collect();
        // A reserved host counts only for the failed hosts that it matches, so `free_without` adds it.
        targets.retain(|(name, _)| services.get(*name).is_some_and(Service::is_target));
        // "Emptiest" means having room for the most instances of average size.
        let typical = average_size(cloud);
        targets.sort_by_key(|(_, free)| Reverse(free.room_for(typical)));
        targets.truncate(TARGETS_MAX);
        let spare = Spare {
            emptiest: targets,
            free: free_by_host,
            reserved: services
                .iter()
                .filter(|(_, service)| service.is_reserved())
                .collect(),
            services,
            agents,
        };
        if unmatched.is_empty() {
            return (Some(spare), None);
        }
        let message = format!("the capacity estimate counts hosts as full: {cause}");
        (Some(spare), caveat(message))
    }

    /// Describes a host for the estimate of how many failures its cluster can absorb. Call this before `place`, which
    /// adds findings to the instances that do not fit and could so change which ones count as evacuable.
    pub(super) fn member(&self, host: &str, residents: &[Resident<'_>]) -> Member {
        let is_healthy = self.agents.get(host).is_some_and(Host::is_healthy);
        let evacuable = residents
            .iter()
            .filter(|resident| worst(&resident.findings) != Protection::Unprotected);
        let free = if is_healthy {
            self.free.get(host)
        } else {
            None
        };
        Member {
            free: free.copied().unwrap_or_default(),
            load: evacuable
                .map(|resident| resident.workload.server.size)
                .collect(),
        }
    }

    /// Returns the free capacity that is left for the instances of these failed hosts, reserved hosts included.
    pub(super) fn free_without(&self, failed: &BTreeSet<&str>) -> Vec<Resources> {
        let mut reserves = Vec::new();
        for failed_name in failed {
            let Some(host) = self.agents.get(*failed_name) else {
                continue;
            };
            let Some(service) = self.services.get(*failed_name) else {
                continue;
            };
            let reserved = self.reserved.iter().copied();
            for (name, _) in matching_reserves(reserved, self.agents, host, service) {
                if !reserves.contains(&name) {
                    reserves.push(name);
                }
            }
        }
        let reserves = reserves
            .into_iter()
            .filter_map(|name| Some((name.as_str(), *self.free.get(name.as_str())?)));
        let targets = self.emptiest.iter().copied().chain(reserves);
        targets
            .filter(|(name, _)| !failed.contains(name))
            .map(|(_, free)| free)
            .collect()
    }

    /// Simulates placing the evacuable instances in the order that a failover would use. Adds a finding to each
    /// instance that does not fit.
    pub(super) fn place(&self, host: &str, residents: &mut [Resident<'_>], policy: &Policy) {
        let mut free = self.free_without(&[host].into());
        let ranks = ranks(
            residents.iter().map(|resident| &resident.workload.server),
            policy,
        );
        residents.sort_by_cached_key(|resident| {
            let id = resident.workload.server.id.as_str();
            (ranks.get(id), id)
        });
        for resident in residents {
            let size = resident.workload.server.size;
            // An instance that would not be evacuated takes no room.
            if worst(&resident.findings) == Protection::Unprotected {
                continue;
            }
            let is_placed = size.take_from_first_fit(&mut free);
            if is_placed {
                continue;
            }
            let message = format!(
                "by an estimate from Placement, no other host would have {} vCPUs and {} MiB left for it",
                size.cpus, size.memory_mb
            );
            resident
                .findings
                .push(Reason::NoCapacityEstimated.because(message));
        }
    }
}

/// The enabled and reserved hosts, split by whether Placement has a provider of their name.
#[derive(Default)]
struct Matched<'a> {
    /// Those that have one, each with its free resources.
    targets: Vec<(&'a str, Resources)>,
    unmatched: Vec<&'a str>,
}

fn match_providers<'a>(
    free: &BTreeMap<String, Resources>,
    services: &'a BTreeMap<String, Service>,
    agents: &BTreeMap<String, Host>,
) -> Matched<'a> {
    let providers: HostNames<'_> = free.keys().map(String::as_str).collect();
    let mut matched = Matched::default();
    for (name, service) in services {
        if !service.is_target() && !service.is_reserved() {
            continue;
        }
        match providers.resolve(&service.host) {
            Resolved::Host(provider) => {
                if let Some(resources) = free.get(provider) {
                    matched.targets.push((name.as_str(), *resources));
                }
            }
            // Ironic's providers are named after its nodes.
            Resolved::Unknown if service.may_be_ironic && !agents.contains_key(name) => {}
            Resolved::Ambiguous(_) | Resolved::Unknown => matched.unmatched.push(name.as_str()),
        }
    }
    matched
}

impl Resources {
    /// How many instances of a size fit.
    fn room_for(self, size: Resources) -> u64 {
        (self.cpus / size.cpus.max(1)).min(self.memory_mb / size.memory_mb.max(1))
    }
}

fn average_size(cloud: &Cloud) -> Resources {
    let average = |amount_of: fn(Resources) -> u64| {
        let amounts = cloud
            .workloads
            .iter()
            .map(|workload| amount_of(workload.server.size));
        amounts.fold(0, u64::saturating_add) / cloud.workloads.len().max(1) as u64
    };
    Resources {
        cpus: average(|size| size.cpus),
        memory_mb: average(|size| size.memory_mb),
    }
}
