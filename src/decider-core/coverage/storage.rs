//! Rehearses the loss of each of an instance's disks, and checks that Cinder would let its volumes move.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ha_model::storage_probe::{self, ProbeKind};

use super::input::Cloud;
use super::reasons::{Finding, Reason};
use crate::judge::peers::CONFIRMATIONS;
use crate::{Gateway, Guest, Host, Server, Storage};

/// A cluster, a probe's name and, for a path, its backing storage.
type ProbeKey<'a> = (Option<&'a str>, &'a str, Option<&'a str>);

/// How many hosts have each storage probe.
pub(super) struct ProbeUsers<'a>(BTreeMap<ProbeKey<'a>, Users>);

#[derive(Clone, Copy, Default)]
struct Users {
    probing: usize,
    reaching: usize,
}

impl<'a> ProbeUsers<'a> {
    pub(super) fn new(hosts: &'a BTreeMap<String, Host>) -> Self {
        let mut by_probe: BTreeMap<ProbeKey<'a>, Users> = BTreeMap::new();
        for host in hosts.values().filter(|host| host.is_healthy()) {
            for gateway in &host.gateways {
                let users = by_probe.entry(key(host, gateway)).or_default();
                users.probing += 1;
                users.reaching += usize::from(gateway.up_since.is_some());
            }
        }
        ProbeUsers(by_probe)
    }

    /// Returns a finding if the host's loss of one of the guest's shared disks would not lead to a failover.
    pub(super) fn finding(&self, host: &'a Host, guest: &Guest) -> Option<Finding> {
        // A host without a good storage reading has a finding of its own.
        if !matches!(host.storage, Storage::Reachable { .. }) {
            return None;
        }
        let disks = guest.disks.iter().flatten();
        for disk in disks.filter(|disk| storage_probe::is_shared(disk)) {
            let probes = probes_of(host, disk);
            if probes.is_empty() {
                let message =
                    format!("its host does not probe {disk}, so a loss would go unnoticed");
                return Some(Reason::DiskUnprobed.because(message));
            }
            if !probes.iter().any(|probe| self.has_witnesses(host, probe)) {
                return Some(Reason::NoWitness.because(format!(
                    "too few other hosts probe {disk}, so no witness could blame a loss on its host"
                )));
            }
        }
        None
    }

    fn has_witnesses(&self, host: &'a Host, gateway: &'a Gateway) -> bool {
        let users = self.0.get(&key(host, gateway)).copied().unwrap_or_default();
        let required = users.probing.saturating_sub(1).clamp(1, CONFIRMATIONS);
        let own = usize::from(gateway.up_since.is_some());
        users.reaching.saturating_sub(own) >= required
    }
}

/// Returns a finding if Cinder would refuse to attach one of the instance's volumes elsewhere, or if that is unknown.
pub(super) fn volume_finding(server: &Server, cloud: &Cloud) -> Option<Finding> {
    if server.volumes.is_empty() {
        return None;
    }
    match &cloud.stuck_volumes {
        Ok(statuses) => server.volumes.iter().find_map(|volume| {
            let status = statuses.get(volume)?;
            Some(Reason::VolumeStuck.because(format!("its volume {volume} is {status}")))
        }),
        Err(why) => Some(
            Reason::VolumesUnverified.because(format!("Cinder has not listed the volumes: {why}")),
        ),
    }
}

fn key<'a>(host: &'a Host, gateway: &'a Gateway) -> ProbeKey<'a> {
    (
        host.cluster_key(),
        &gateway.address,
        gateway.source.as_deref(),
    )
}

/// Returns the probes whose failure would count as a loss of this disk. A ping or TCP probe stands for any storage whose
/// kind of service the host does not probe.
fn probes_of<'a>(host: &'a Host, disk: &str) -> Vec<&'a Gateway> {
    let kind_of = |gateway: &Gateway| ProbeKind::of(&gateway.address);
    let is_of_its_kind = |gateway: &Gateway| {
        let prefix = kind_of(gateway).disk_prefix();
        prefix.is_some_and(|prefix| disk.starts_with(prefix))
    };
    let shared = host.gateways.iter().filter(|gateway| !gateway.is_local());
    let has_service_of_its_kind = shared.clone().any(is_of_its_kind);
    shared
        .filter(|gateway| match kind_of(gateway) {
            ProbeKind::Ping | ProbeKind::Tcp => !has_service_of_its_kind,
            ProbeKind::Path => gateway.source.as_deref() == Some(disk),
            ProbeKind::Nfs => is_of_its_kind(gateway) && may_be_same_server(gateway, disk),
            ProbeKind::Ceph | ProbeKind::Iscsi => is_of_its_kind(gateway),
        })
        .collect()
}

/// Whether an NFS probe may test the server of a disk such as `nfs:filer:/a`. Only the agent can resolve a probe's host
/// name, so that matches any address.
fn may_be_same_server(gateway: &Gateway, disk: &str) -> bool {
    let export = disk.trim_start_matches("nfs:");
    let server = export.split_once(":/").map_or(export, |(server, _)| server);
    let server = server.trim_matches(['[', ']']);
    let is_unresolved =
        storage_probe::address(&gateway.address).is_none() && server.parse::<IpAddr>().is_ok();
    is_unresolved
        || storage_probe::server(&gateway.address)
            .is_some_and(|probed| probed.eq_ignore_ascii_case(server))
}
