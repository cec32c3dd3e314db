//! Estimates whether the other hosts have room for a failed host's instances, by CPUs and memory alone.
//!
//! The free resources come from Placement, which calls each host a *resource provider*. A reserved host counts for the
//! failed hosts that it matches.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ha_model::{HostNames, Resolved};

use super::headroom::HostCapacity;
use super::input::Cloud;
use super::instance::CheckedInstance;
use super::reasons::{Finding, Reason};
use crate::memory::targets::matching_reserves;
use crate::survey::host_instances::ranks;
use crate::{Host, Policy, Resources, Service, name_list};

/// Maximum number of target hosts considered, emptiest first. This bounds the work per instance. Free capacity on other
/// hosts is ignored.
const TARGETS_MAX: usize = 256;

/// The free capacity of the cloud.
pub(super) struct FreeCapacity<'a> {
    /// The free resources of every enabled or reserved host.
    by_host: BTreeMap<&'a str, Resources>,
    /// The enabled hosts on which instances are placed, emptiest first.
    targets: Vec<(&'a str, Resources)>,
    reserved: Vec<(&'a String, &'a Service)>,
    services: &'a BTreeMap<String, Service>,
    agents: &'a BTreeMap<String, Host>,
    /// A warning for the report if the estimate omits hosts.
    pub(super) caveat: Option<Finding>,
}

impl<'a> FreeCapacity<'a> {
    /// Collects the free capacity, or returns a finding that explains why it is unknown.
    pub(super) fn new(
        cloud: &Cloud,
        services: &'a BTreeMap<String, Service>,
        agents: &'a BTreeMap<String, Host>,
    ) -> Result<Self, Finding> {
        let not_estimated = |why: &str| {
            Reason::CapacityUnknown.because(format!("capacity is not estimated: {why}"))
        };
        let free_by_provider = cloud.free.as_ref().map_err(|why| not_estimated(why))?;
        let ProviderMatches { matched, unmatched } =
            match_providers(free_by_provider, services, agents);

        let mut caveat = None;
        if !unmatched.is_empty() {
            let names = name_list(&unmatched);
            let cause = format!("no resource provider is named after {names}");
            if matched.is_empty() {
                return Err(not_estimated(&cause));
            }
            let message = format!("the capacity estimate counts hosts as full: {cause}");
            caveat = Some(Reason::CapacityUnknown.because(message));
        }

        let by_host = matched.iter().copied().collect();
        // A reserved host is no general target. `left_after_failure` adds it for the failed hosts that it matches.
        let mut targets = matched;
        targets.retain(|(name, _)| services.get(*name).is_some_and(Service::is_target));
        // "Emptiest" means having room for the most instances of average size.
        let average = average_size(cloud);
        targets.sort_by_key(|(_, free)| Reverse(free.room_for(average)));
        targets.truncate(TARGETS_MAX);
        Ok(FreeCapacity {
            by_host,
            targets,
            reserved: services
                .iter()
                .filter(|(_, service)| service.is_reserved())
                .collect(),
            services,
            agents,
            caveat,
        })
    }

    /// Simulates the failure of `host`: places its instances in the order that a failover would use, and adds a finding
    /// to each that does not fit.
    pub(super) fn flag_instances_without_room(
        &self,
        host: &str,
        instances: &mut [CheckedInstance<'_>],
        policy: &Policy,
    ) {
        let mut free = self.left_after_failure(&[host].into());
        let servers = instances.iter().map(|instance| instance.server);
        let evacuation_order = ranks(servers, policy);
        instances.sort_by_cached_key(|instance| {
            let id = instance.server.id.as_str();
            (evacuation_order.get(id), id)
        });
        for instance in instances {
            if !instance.is_evacuable() {
                continue;
            }
            let size = instance.server.size;
            let is_placed = size.take_from_first_fit(&mut free);
            if is_placed {
                continue;
            }
            let message = format!(
                "by an estimate from Placement, no other host would have {} vCPUs and {} MiB left for it",
                size.cpus, size.memory_mb
            );
            instance
                .findings
                .push(Reason::NoCapacityEstimated.because(message));
        }
    }

    /// Returns the free resources of each host that could receive the instances of the `failed` hosts.
    pub(super) fn left_after_failure(&self, failed: &BTreeSet<&str>) -> Vec<Resources> {
        let mut targets = self.targets.clone();
        for name in self.reserves_for(failed) {
            if let Some(free) = self.by_host.get(name) {
                targets.push((name, *free));
            }
        }
        targets
            .into_iter()
            .filter(|(name, _)| !failed.contains(name))
            .map(|(_, free)| free)
            .collect()
    }

    /// Returns the reserved hosts that match any of the `failed` hosts, each once.
    fn reserves_for(&self, failed: &BTreeSet<&str>) -> Vec<&'a str> {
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
                if !reserves.contains(&name.as_str()) {
                    reserves.push(name.as_str());
                }
            }
        }
        reserves
    }

    /// Returns how much a host can receive from others, and what they would have to receive if it failed.
    pub(super) fn of_host(&self, host: &str, instances: &[CheckedInstance<'_>]) -> HostCapacity {
        let is_healthy = self.agents.get(host).is_some_and(Host::is_healthy);
        let free = match self.by_host.get(host) {
            Some(free) if is_healthy => *free,
            _ => Resources::default(),
        };
        let instance_sizes = instances
            .iter()
            .filter(|instance| instance.is_evacuable())
            .map(|instance| instance.server.size)
            .collect();
        HostCapacity {
            free,
            instance_sizes,
        }
    }
}

/// The enabled and reserved hosts, split by whether Placement has a provider of their name.
#[derive(Default)]
struct ProviderMatches<'a> {
    /// Those that have one, each with its free resources.
    matched: Vec<(&'a str, Resources)>,
    unmatched: Vec<&'a str>,
}

fn match_providers<'a>(
    free: &BTreeMap<String, Resources>,
    services: &'a BTreeMap<String, Service>,
    agents: &BTreeMap<String, Host>,
) -> ProviderMatches<'a> {
    let providers: HostNames<'_> = free.keys().map(String::as_str).collect();
    let mut hosts = ProviderMatches::default();
    for (name, service) in services {
        if !service.is_target() && !service.is_reserved() {
            continue;
        }
        match providers.resolve(&service.host) {
            Resolved::Host(provider) => {
                if let Some(resources) = free.get(provider) {
                    hosts.matched.push((name.as_str(), *resources));
                }
            }
            // An Ironic service has no agent, and its providers are named after its nodes, so none is missing here.
            Resolved::Unknown if service.may_be_ironic && !agents.contains_key(name) => {}
            Resolved::Ambiguous(_) | Resolved::Unknown => hosts.unmatched.push(name.as_str()),
        }
    }
    hosts
}

impl Resources {
    /// How many instances of a size fit.
    fn room_for(self, size: Resources) -> u64 {
        (self.cpus / size.cpus.max(1)).min(self.memory_mb / size.memory_mb.max(1))
    }
}

fn average_size(cloud: &Cloud) -> Resources {
    let average = |amount_of: fn(Resources) -> u64| {
        let amounts = cloud.servers.iter().map(|server| amount_of(server.size));
        amounts.fold(0, u64::saturating_add) / cloud.servers.len().max(1) as u64
    };
    Resources {
        cpus: average(|size| size.cpus),
        memory_mb: average(|size| size.memory_mb),
    }
}
