//! Knows the hosts that could receive instances, and which of them have an instance's storage.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::cloud::{Guest, Service};
use super::facts::{Host, Hosting};
use super::sorted::seek;

/// The hosts that are up and enabled, grouped by what they can receive. Those under None have no agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Targets(BTreeMap<Option<Hosting>, Vec<Target>>);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Target {
    /// Its name in Nova.
    pub(super) host: String,
    pub(super) zone: Option<String>,
    pub(super) is_healthy: bool,
}

/// The targets of one host's instances: the others in its cell.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidates<'a> {
    pub(super) targets: &'a Targets,
    pub(super) nova_host: &'a str,
    /// None if the host has no agent.
    pub(super) hosting: Option<&'a Hosting>,
}

/// Whether a host has a guest's storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    Has,
    Lacks,
    Unknown,
}

impl Targets {
    /// The services must be ordered by their agents' names.
    pub(super) fn new<'a>(
        services: impl Iterator<Item = (&'a String, &'a Service)>,
        hosts: &BTreeMap<String, Host>,
    ) -> Targets {
        let mut hosts = hosts.iter().peekable();
        let mut groups: BTreeMap<Option<&Hosting>, Vec<Target>> = BTreeMap::new();
        for (name, service) in services.filter(|(_, service)| service.is_target()) {
            let host = seek(&mut hosts, name).filter(|host| host.is_compute);
            if host.is_some() || !service.may_be_ironic {
                let group = groups.entry(host.map(|host| &host.hosting)).or_default();
                group.push(Target {
                    host: service.host.clone(),
                    zone: service.zone.clone(),
                    is_healthy: host.is_some_and(Host::is_healthy),
                });
            }
        }
        let groups = groups.into_iter();
        Targets(groups.map(|(key, group)| (key.cloned(), group)).collect())
    }

    /// How many hosts could receive the instances of this one. A host without an agent may be in any cell.
    pub(super) fn count(&self, hosting: &Hosting, service: Option<&Service>) -> usize {
        let in_cell: usize = self.in_cell(Some(hosting)).map(|(_, it)| it.len()).sum();
        in_cell.saturating_sub(usize::from(service.is_some_and(Service::is_target)))
    }

    fn in_cell<'a>(
        &'a self,
        hosting: Option<&'a Hosting>,
    ) -> impl Iterator<Item = (&'a Option<Hosting>, &'a Vec<Target>)> {
        self.0.iter().filter(move |(other, _)| {
            let both = hosting.zip(other.as_ref());
            both.is_none_or(|(one, other)| one.cell == other.cell)
        })
    }
}

impl<'a> Candidates<'a> {
    /// Those that fit a guest in this way.
    pub(super) fn that(self, fit: Fit, guest: &'a Guest) -> impl Iterator<Item = &'a Target> {
        let groups = self.targets.in_cell(self.hosting);
        let groups = groups.filter(move |(hosting, _)| self.fit(hosting.as_ref(), guest) == fit);
        let targets = groups.flat_map(|(_, group)| group);
        targets.filter(move |target| !target.host.eq_ignore_ascii_case(self.nova_host))
    }

    /// Whether the scheduler, left to itself, might choose a host that would rebuild a disk.
    pub(super) fn are_mixed(self, guest: &'a Guest) -> bool {
        self.that(Fit::Lacks, guest).next().is_some()
    }

    fn fit(self, target: Option<&Hosting>, guest: &Guest) -> Fit {
        let mut stores = guest.shared_stores().peekable();
        if stores.peek().is_none() {
            return Fit::Has;
        }
        let Some(target) = target.filter(|it| !it.nova_storage.is_empty()) else {
            return Fit::Unknown;
        };
        let source = self.hosting.and_then(|it| it.ceph_fsid.as_ref());
        let clusters = source.zip(target.ceph_fsid.as_ref());
        let is_same_cluster = clusters.is_none_or(|(one, other)| one == other);
        match is_same_cluster && stores.all(|store| target.nova_storage.contains(store)) {
            true => Fit::Has,
            false => Fit::Lacks,
        }
    }
}
