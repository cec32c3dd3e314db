//! Estimates how many host failures each cluster can absorb, by CPUs and memory alone.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::Resources;

/// The estimate stops at this many failures.
const FAILURES_MAX: usize = 10;

/// One host of a cluster.
pub(super) struct Member {
    /// What it can receive from other hosts.
    pub(super) free: Resources,
    /// The sizes of its instances that a failover would evacuate.
    pub(super) load: Vec<Resources>,
}

/// Returns how many host failures each cluster can absorb.
pub(super) fn by_cluster(clusters: BTreeMap<String, Vec<Member>>) -> BTreeMap<String, usize> {
    let estimate = |(name, members)| (name, count_absorbable_failures(members));
    clusters.into_iter().map(estimate).collect()
}

/// Returns how many hosts can fail at once while the remaining hosts have room for all their instances. It tries one
/// failure, then two and so on, and always lets the hosts with the most memory fail.
fn count_absorbable_failures(mut members: Vec<Member>) -> usize {
    members.sort_by_cached_key(|member| {
        let sizes = member.load.iter().map(|size| size.memory_mb);
        let used = sizes.fold(0, u64::saturating_add);
        let total = used.saturating_add(member.free.memory_mb);
        Reverse((total, used))
    });
    let absorbs = |count: &usize| {
        let largest: Vec<&Member> = members.iter().take(*count).collect();
        // The largest hosts may be empty, and their failure would then move nothing. So also try the failure of the
        // largest hosts that have instances.
        let loaded = members.iter().filter(|member| !member.load.is_empty());
        let largest_loaded: Vec<&Member> = loaded.take(*count).collect();
        others_have_room(&members, &largest) && others_have_room(&members, &largest_loaded)
    };
    // At least one host has to remain.
    let counts = 1..members.len().min(FAILURES_MAX + 1);
    counts.take_while(absorbs).count()
}

/// Whether the instances of the `failed` members fit on the others, placing the largest first.
fn others_have_room(members: &[Member], failed: &[&Member]) -> bool {
    let has_failed = |member: &Member| failed.iter().any(|other| std::ptr::eq(*other, member));
    let mut free: Vec<Resources> = members
        .iter()
        .filter(|member| !has_failed(member))
        .map(|member| member.free)
        .collect();
    let mut load: Vec<&Resources> = failed.iter().flat_map(|member| &member.load).collect();
    load.sort_by_key(|size| Reverse(size.memory_mb));
    for size in load {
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
        for (hosts, expected) in [
            (&[(0, 4), (0, 4), (0, 4)][..], 0),
            (&[(2, 4), (2, 4), (2, 4)], 1),
            (&[(1, 4), (1, 4), (1, 4)], 0),
            (&[(0, 4), (0, 4), (4, 0), (4, 0)], 2),
            (&[(0, 4), (0, 4), (8, 0)], 1),
            (&[(9, 0)], 0),
            (&[(99, 1); 30], FAILURES_MAX),
        ] {
            let member = |&(free, load): &(u64, usize)| Member {
                free: size(free),
                load: vec![size(1); load],
            };
            let members = hosts.iter().map(member).collect();
            assert_eq!(count_absorbable_failures(members), expected, "{hosts:?}");
        }
    }
}
