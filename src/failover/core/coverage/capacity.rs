//! Estimates whether the other hosts have room for a failed host's instances, by CPUs and memory alone.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::input::{Cloud, Resources};
use super::instance::Resident;
use super::reasons::{Finding, Protection, Reason, worst};
use crate::failover::core::eligibility::ranks;
use crate::failover::core::instance_needs::name_list;
use crate::failover::core::{Host, Policy, Service};
use crate::model::{HostNames, Resolved};

/// Maximum number of target hosts considered, emptiest first. This bounds the work per instance. Free capacity on other
/// hosts is ignored.
const TARGETS_MAX: usize = 256;

/// The hosts that could receive instances, emptiest first.
pub(super) struct Spare<'a>(Vec<(&'a str, Resources)>);

impl<'a> Spare<'a> {
    /// Collects the free capacity. Also returns a finding if the estimate is unavailable or omits hosts.
    pub(super) fn new(
        cloud: &Cloud,
        services: &'a BTreeMap<String, Service>,
        agents: &BTreeMap<String, Host>,
    ) -> (Option<Self>, Option<Finding>) {
        let caveat = |message: String| Some(Reason::CapacityUnknown.because(message));
        let free = match &cloud.free {
            Ok(free) => free,
            Err(why) => return (None, caveat(format!("capacity is not estimated: {why}"))),
        };
        let providers = HostNames::from_iter(free.keys().map(String::as_str));
        let (mut targets, mut unmatched) = (Vec::new(), Vec::new());
        for (name, service) in services.iter().filter(|(_, one)| one.is_target()) {
            match providers.resolve(&service.host) {
                Resolved::Host(provider) => {
                    targets.extend(free.get(provider).map(|it| (&**name, *it)));
                }
                // Ironic's providers are named after its nodes.
                Resolved::Unknown if service.may_be_ironic && !agents.contains_key(name) => {}
                Resolved::Ambiguous(_) | Resolved::Unknown => unmatched.push(name.as_str()),
            }
        }
        let cause = format!(
            "no resource provider is named after {}",
            name_list(&unmatched)
        );
        if targets.is_empty() && !unmatched.is_empty() {
            return (None, caveat(format!("capacity is not estimated: {cause}")));
        }
        let typical = average_size(cloud);
        targets.sort_by_key(|(_, free)| Reverse(free.room_for(typical)));
        targets.truncate(TARGETS_MAX);
        let caveat = caveat(format!(
            "the capacity estimate counts hosts as full: {cause}"
        ));
        (
            Some(Spare(targets)),
            caveat.filter(|_| !unmatched.is_empty()),
        )
    }

    /// Simulates placing the evacuable instances in the order that a failover would use. Adds a finding to each
    /// instance that does not fit.
    pub(super) fn place(&self, host: &str, residents: &mut [Resident<'_>], policy: &Policy) {
        let others = self.0.iter().filter(|(name, _)| *name != host);
        let mut free = Vec::from_iter(others.map(|(_, free)| *free));
        let ranks = ranks(residents.iter().map(|one| &one.workload.server), policy);
        residents.sort_by_cached_key(|one| {
            let id = one.workload.server.id.as_str();
            (ranks.get(id), id)
        });
        for resident in residents {
            let size = resident.workload.size;
            if worst(&resident.findings) == Protection::Unprotected
                || free.iter_mut().any(|free| free.take(size))
            {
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

impl Resources {
    /// Subtracts `size` if it fits, and returns whether it did.
    fn take(&mut self, size: Resources) -> bool {
        let fits = self.cpus >= size.cpus && self.memory_mb >= size.memory_mb;
        if fits {
            self.cpus -= size.cpus;
            self.memory_mb -= size.memory_mb;
        }
        fits
    }

    /// How many instances of a size fit.
    fn room_for(self, size: Resources) -> u64 {
        (self.cpus / size.cpus.max(1)).min(self.memory_mb / size.memory_mb.max(1))
    }
}

fn average_size(cloud: &Cloud) -> Resources {
    let average = |of: fn(Resources) -> u64| {
        let amounts = cloud.workloads.iter().map(|one| of(one.size));
        amounts.fold(0, u64::saturating_add) / cloud.workloads.len().max(1) as u64
    };
    Resources {
        cpus: average(|size| size.cpus),
        memory_mb: average(|size| size.memory_mb),
    }
}
