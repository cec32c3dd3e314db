//! Estimates how many host failures each cluster can absorb, by CPUs and memory alone.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::Resources;

/// The estimate stops at this many failures.
const FAILURES_MAX: usize = 10;

/// The capacity of one host.
pub(super) struct HostCapacity {
    /// What it can receive from other hosts.
    pub(super) free: Resources,
    /// The sizes of its instances that a failover would evacuate.
    pub(super) instance_sizes: Vec<Resources>,
}

/// Returns how many host failures each cluster can absorb.
pub(super) fn by_cluster(clusters: BTreeMap<String, Vec<HostCapacity>>) -> BTreeMap<String, usize> {
    clusters
        .into_iter()
        .map(|(name, hosts)| (name, count_absorbable_failures(hosts)))
        .collect()
}

/// Returns how many hosts can fail at once while the remaining hosts have room for all their instances. It tries one
/// failure, then two and so on, and always lets the hosts with the most memory fail.
fn count_absorbable_failures(mut hosts: Vec<HostCapacity>) -> usize {
    hosts.sort_by_cached_key(|host| {
        let sizes_mb = host.instance_sizes.iter().map(|size| size.memory_mb);
        let used_mb = sizes_mb.fold(0, u64::saturating_add);
        let total_mb = used_mb.saturating_add(host.free.memory_mb);
        Reverse((total_mb, used_mb))
    });
    // At least one host has to remain.
    let failures_to_try = hosts.len().saturating_sub(1).min(FAILURES_MAX);
    (1..=failures_to_try)
        .take_while(|failures| can_absorb(&hosts, *failures))
        .count()
}

/// Whether this many of the largest hosts can fail. `hosts` is sorted by memory, largest first.
fn can_absorb(hosts: &[HostCapacity], failures: usize) -> bool {
    let largest: Vec<usize> = (0..failures).collect();
    // The largest hosts may be empty, and their failure would then move nothing. So also try the failure of the
    // largest hosts that have instances.
    let largest_with_instances: Vec<usize> = hosts
        .iter()
        .enumerate()
        .filter(|(_, host)| !host.instance_sizes.is_empty())
        .map(|(index, _)| index)
        .take(failures)
        .collect();
    others_have_room(hosts, &largest) && others_have_room(hosts, &largest_with_instances)
}

/// Whether the instances of the hosts at `failed_indexes` fit on the other hosts, placing the largest first.
fn others_have_room(hosts: &[HostCapacity], failed_indexes: &[usize]) -> bool {
    let mut to_place: Vec<Resources> = Vec::new();
    let mut free: Vec<Resources> = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        if failed_indexes.contains(&index) {
            to_place.extend_from_slice(&host.instance_sizes);
        } else {
            free.push(host.free);
        }
    }
    to_place.sort_by_key(|size| Reverse(size.memory_mb));
    for size in to_place {
        let is_placed = size.take_from_first_fit(&mut free);
        if !is_placed {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_the_failures_whose_instances_fit_on_the_other_hosts() {
        let size = |cpus| Resources {
            cpus,
            memory_mb: cpus * 1024,
        };
        // Each host is given as its free CPUs and its number of instances, which have one CPU each.
        for (hosts, expected) in [
            (&[(0, 4), (0, 4), (0, 4)][..], 0),
            (&[(2, 4), (2, 4), (2, 4)], 1),
            (&[(1, 4), (1, 4), (1, 4)], 0),
            (&[(0, 4), (0, 4), (4, 0), (4, 0)], 2),
            (&[(0, 4), (0, 4), (8, 0)], 1),
            (&[(9, 0)], 0),
            (&[(99, 1); 30], FAILURES_MAX),
        ] {
            let capacity = |&(free_cpus, instances): &(u64, usize)| HostCapacity {
                free: size(free_cpus),
                instance_sizes: vec![size(1); instances],
            };
            let cluster = hosts.iter().map(capacity).collect();
            assert_eq!(count_absorbable_failures(cluster), expected, "{hosts:?}");
        }
    }
}
