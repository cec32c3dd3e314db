//! Tracks the hosts that could receive instances, and which of them have an instance's storage.
//!
//! A host without an agent can be a target too, but its [`Hosting`] is unknown.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::{Guest, Host, Hosting, Service, seek};

/// The hosts that are up and enabled, grouped by cell and storage. The group with the key None holds the hosts that
/// have no agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Targets {
    groups: BTreeMap<Option<Hosting>, Group>,
}

/// Targets in order of their agents' names.
type Group = Vec<Target>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    pub(crate) agent: String,
    /// The host's name in Nova.
    pub(crate) host: String,
    pub(crate) zone: Option<String>,
}

/// The evacuation targets for one host's instances: the other hosts in its cell.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidates<'a> {
    pub(crate) targets: &'a Targets,
    pub(crate) nova_host: &'a str,
    /// The source host's cell and storage; None if it has no agent.
    pub(crate) hosting: Option<&'a Hosting>,
}

/// Whether a host has a guest's storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GuestStorage {
    Present,
    Missing,
    Unknown,
}

impl Targets {
    /// Builds the targets from `services`, which must be sorted by agent name.
    pub(crate) fn new<'a>(
        services: impl Iterator<Item = (&'a String, &'a Service)>,
        hosts: &BTreeMap<String, Host>,
    ) -> Targets {
        let mut hosts = hosts.iter().peekable();
        let mut groups: BTreeMap<Option<&Hosting>, Group> = BTreeMap::new();
        for (name, service) in services {
            // Both lists are sorted by name, so `seek` walks them side by side.
            let hosting = hosting_of(seek(&mut hosts, name));
            if let Some(target) = Target::from_service(name, service, hosting) {
                groups.entry(hosting).or_default().push(target);
            }
        }
        // The keys were borrowed until now, so that each is cloned once per group instead of once per host.
        let groups = groups
            .into_iter()
            .map(|(hosting, group)| (hosting.cloned(), group))
            .collect();
        Targets { groups }
    }

    /// Applies a change of one service or its host.
    pub(crate) fn update(&mut self, name: &str, service: &Service, host: Option<&Host>) {
        let hosting = hosting_of(host);
        let Some(target) = Target::from_service(name, service, hosting) else {
            self.remove(name);
            return;
        };
        let hosting = hosting.cloned();
        if let Some(group) = self.groups.get(&hosting)
            && let Some(index) = position_in(group, name)
            && group.get(index) == Some(&target)
        {
            // Nothing has changed.
            return;
        }
        self.remove(name);
        let group = self.groups.entry(hosting).or_default();
        let index = group.partition_point(|member| member.agent.as_str() < name);
        group.insert(index, target);
    }

    /// Removes a target from whichever group has it, and drops that group if it is then empty.
    fn remove(&mut self, name: &str) {
        self.groups.retain(|_, group| {
            if let Some(index) = position_in(group, name) {
                group.remove(index);
            }
            !group.is_empty()
        });
    }

    /// Counts the other hosts that could receive this host's instances. A host without an agent may be in any cell.
    pub(crate) fn count(&self, hosting: &Hosting, service: Option<&Service>) -> usize {
        let in_cell: usize = self
            .in_cell(Some(hosting))
            .map(|(_, group)| group.len())
            .sum();
        let includes_itself = service.is_some_and(Service::is_target);
        if includes_itself {
            in_cell.saturating_sub(1)
        } else {
            in_cell
        }
    }

    /// The fsid of the Ceph cluster on which a target keeps Nova's disks.
    pub(crate) fn ceph_fsid(&self, nova_host: &str) -> Option<&str> {
        for (hosting, group) in &self.groups {
            let has_host = group
                .iter()
                .any(|target| target.host.eq_ignore_ascii_case(nova_host));
            if has_host {
                return hosting.as_ref()?.ceph_fsid.as_deref();
            }
        }
        None
    }

    /// The groups that are, or may be, in the same Nova cell as `hosting`.
    fn in_cell<'a>(
        &'a self,
        hosting: Option<&'a Hosting>,
    ) -> impl Iterator<Item = (&'a Option<Hosting>, &'a Group)> {
        self.groups
            .iter()
            .filter(move |(other, _)| match (hosting, other) {
                (Some(hosting), Some(other)) => hosting.cell == other.cell,
                // A host without an agent may be in any cell.
                _ => true,
            })
    }
}

fn position_in(group: &[Target], agent: &str) -> Option<usize> {
    group
        .binary_search_by(|member| member.agent.as_str().cmp(agent))
        .ok()
}

/// Returns a compute host's cell and storage; None if no agent reports the host as a compute host.
fn hosting_of(host: Option<&Host>) -> Option<&Hosting> {
    host.filter(|host| host.is_compute)
        .map(|host| &host.hosting)
}

impl Target {
    /// Returns None if the service cannot receive instances.
    fn from_service(name: &str, service: &Service, hosting: Option<&Hosting>) -> Option<Target> {
        // Ironic's services look like those of hypervisors, but have no agent.
        let may_be_ironic = service.may_be_ironic && hosting.is_none();
        if !service.is_target() || may_be_ironic {
            return None;
        }
        Some(Target {
            agent: name.to_owned(),
            host: service.host.clone(),
            zone: service.zone.clone(),
        })
    }
}

impl<'a> Candidates<'a> {
    pub(crate) fn all(self) -> impl Iterator<Item = &'a Target> {
        self.with_hosting(|_| true)
    }

    /// Returns the candidates on which the guest's storage is present, missing or unknown, as `wanted` selects.
    pub(crate) fn where_storage_is(
        self,
        wanted: GuestStorage,
        guest: &'a Guest,
    ) -> impl Iterator<Item = &'a Target> {
        self.with_hosting(move |hosting| self.storage_on(hosting, guest) == wanted)
    }

    fn with_hosting(
        self,
        accepts: impl Fn(Option<&Hosting>) -> bool,
    ) -> impl Iterator<Item = &'a Target> {
        let groups = self.targets.in_cell(self.hosting);
        let groups = groups.filter(move |(hosting, _)| accepts(hosting.as_ref()));
        let targets = groups.flat_map(|(_, group)| group);
        targets.filter(move |target| !target.host.eq_ignore_ascii_case(self.nova_host))
    }

    /// Whether some candidate lacks the guest's storage. Unless the request names a target, the scheduler might choose
    /// that host, which would rebuild a disk from the image.
    pub(crate) fn some_lack_storage(self, guest: &'a Guest) -> bool {
        self.where_storage_is(GuestStorage::Missing, guest)
            .next()
            .is_some()
    }

    /// Whether a target with this hosting has all the shared storage that the guest uses.
    fn storage_on(self, target: Option<&Hosting>, guest: &Guest) -> GuestStorage {
        let mut stores = guest.shared_stores().peekable();
        let needs_no_shared_storage = stores.peek().is_none();
        if needs_no_shared_storage {
            return GuestStorage::Present;
        }
        let Some(target) = target.filter(|hosting| !hosting.nova_storage.is_empty()) else {
            return GuestStorage::Unknown;
        };
        // Two Ceph clusters may have pools of the same name, so the cluster is compared too.
        let is_same_cluster = target
            .ceph_fsid
            .as_deref()
            .is_none_or(|fsid| !self.is_on_other_cluster(fsid, guest));
        if is_same_cluster && stores.all(|store| target.nova_storage.contains(store)) {
            GuestStorage::Present
        } else {
            GuestStorage::Missing
        }
    }

    /// Whether the guest's disks are known to be on another Ceph cluster than the one with this ID.
    fn is_on_other_cluster(self, target_fsid: &str, guest: &Guest) -> bool {
        let is_other = |fsid: Option<&str>| fsid.is_some_and(|fsid| fsid != target_fsid);
        let source_fsid = self
            .hosting
            .and_then(|hosting| hosting.ceph_fsid.as_deref());
        if is_other(source_fsid) {
            return true;
        }
        // The source's Nova may have been pointed at the target's cluster since the guest started, so the guest's own
        // clusters are checked too.
        !guest.rbd_fsids.is_empty() && guest.ceph_clusters().all(|cluster| is_other(cluster.fsid))
    }
}

impl Service {
    /// Whether the service is working, but disabled with `reserved` in the reason.
    pub fn is_reserved(&self) -> bool {
        if self.is_enabled || !self.is_up || self.is_forced_down || self.masakari.is_some() {
            return false;
        }
        self.disabled_reason
            .as_ref()
            .is_some_and(|reason| reason.to_ascii_lowercase().contains("reserved"))
    }

    fn shared_aggregates(&self, other: &Service) -> usize {
        self.aggregates.intersection(&other.aggregates).count()
    }
}

/// Returns the reserved hosts that could stand in for a failed one, best first. They are healthy, in its cell, and in
/// its zone or one of its aggregates.
pub(crate) fn matching_reserves<'a>(
    services: impl Iterator<Item = (&'a String, &'a Service)>,
    hosts: &BTreeMap<String, Host>,
    failed: &Host,
    failed_service: &Service,
) -> Vec<(&'a String, &'a Service)> {
    let is_nearby = |service: &Service| {
        service.zone == failed_service.zone || service.shared_aggregates(failed_service) > 0
    };
    let is_usable = |host: &Host| {
        host.is_healthy() && host.excuse.is_none() && host.hosting.cell == failed.hosting.cell
    };
    let mut reserves: Vec<_> = services
        .filter(|(_, service)| service.is_reserved() && service.id != failed_service.id)
        .filter(|(name, service)| is_nearby(service) && hosts.get(*name).is_some_and(is_usable))
        .collect();
    // Prefer the failed host's cluster, and then the host that shares the most aggregates with it.
    reserves.sort_by_key(|(name, service)| {
        let is_other_cluster = hosts
            .get(*name)
            .is_none_or(|host| host.cluster != failed.cluster);
        let shared = service.shared_aggregates(failed_service);
        (is_other_cluster, Reverse(shared))
    });
    reserves
}
