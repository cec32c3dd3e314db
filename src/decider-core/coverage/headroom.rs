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

pub(super) fn by_cluster(clusters: BTreeMap<String, Vec<Member>>) -> BTreeMap<String, usize> {
    let estimate = |(name, members)| (name, failures(members));
    clusters.into_iter().map(estimate).collect()
}

/// Fails the largest hosts first, and counts them while the others have room for all their instances.
fn failures(mut members: Vec<Member>) -> usize {
    members.sort_by_cached_key(|it| {
        let load = it
            .load
            .iter()
            .map(|size| size.memory_mb)
            .fold(0, u64::saturating_add);
        Reverse((load.saturating_add(it.free.memory_mb), load))
    });
    let loaded = Vec::from_iter(members.iter().filter(|it| !it.load.is_empty()));
    let all = Vec::from_iter(&members);
    let absorbs = |count: &usize| {
        // An empty host may be the largest, but then the failure of a loaded one must fit too.
        [&all, &loaded].iter().all(|order| {
            let failed = order.get(..*count).unwrap_or(order);
            let has_failed = |one: &&Member| failed.iter().any(|it| std::ptr::eq(*it, *one));
            let others = members.iter().filter(|it| !has_failed(it));
            let mut free = Vec::from_iter(others.map(|it| it.free));
            let mut load = Vec::from_iter(failed.iter().flat_map(|it| &it.load));
            load.sort_by_key(|size| Reverse(size.memory_mb));
            load.into_iter()
                .all(|size| free.iter_mut().any(|it| it.take(*size)))
        })
    };
    let counts = 1..members.len().min(FAILURES_MAX + 1);
    counts.take_while(absorbs).count()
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
            assert_eq!(failures(members), expected, "{hosts:?}");
        }
    }
}
