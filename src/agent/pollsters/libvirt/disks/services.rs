//! Derives the storage services that a host depends on from its configuration and its guests' disks.
//!
//! A *service* is a Ceph monitor, an NFS server or an iSCSI portal. It is identified by its *probe name*, which
//! consists of its kind, host and port. Monitors come from three sources: Nova's `ceph.conf`, Cinder's files in the
//! `ceph` directory next to the agent's configuration, and the guests' XML.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use ha_config::{AllSettings, SERVICES_MAX, services_of};
use ha_model::storage_probe::{ProbeKind, other_port, server};

use super::Resolver;
use super::ceph_cluster::{CephClient, CephCluster};
use super::config_files::conf_files;
use super::nova_config::NovaConfig;

/// Storage identifiers such as `rbd:vms`, each with the `HOST[:PORT]` of its servers.
pub(crate) type Disks = BTreeMap<String, BTreeSet<String>>;

/// The probe names of a host's storage services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Services {
    /// The services that Nova or a guest uses.
    pub(crate) used: BTreeSet<String>,
    /// The monitors of Cinder's other Ceph clusters, which this host may never need or reach, and those that may have
    /// been retired.
    pub(crate) unused: BTreeSet<String>,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Search {
    pub(crate) services: Services,
    /// The places that yielded no Ceph monitor, each with the reason.
    pub(crate) misses: Vec<String>,
}

/// Searches for this host's storage services. Ceph's configuration files and Nova's instance directory are used even if
/// the host has no guest. An empty host thus probes the storage too, and can be a witness that it works.
pub(crate) fn discover(guest_disks: &Disks, settings: &AllSettings) -> Search {
    let resolver = Resolver::for_nova(&settings.storage_probes.container_mounts);
    let nova = NovaConfig::read();
    let mut search = Search::default();
    let client = nova
        .as_ref()
        .map(|config| config.ceph.clone())
        .unwrap_or_default();
    let nova_monitors =
        search.monitors_or_miss(&client.conf, client.read_as_nova(&resolver.container));
    let cinder_clusters = search.cinder_clusters(&settings.directory.join("ceph"));
    let mut disks = guest_disks.clone();
    // Without guests' disks, `host_storage` returns the location in Nova's configuration.
    for store in resolver.host_storage(std::iter::empty(), nova).stores {
        disks.entry(store).or_default();
    }
    search.services = merge_services(&nova_monitors, &cinder_clusters, &disks);
    search
}

impl Search {
    /// Returns the monitors in each file of the directory.
    fn cinder_clusters(&mut self, directory: &Path) -> Vec<Vec<String>> {
        let files = match conf_files(directory) {
            Ok(files) => files,
            Err(error) => {
                self.record_miss(directory, &error.to_string());
                return Vec::new();
            }
        };
        if files.is_empty() {
            self.record_miss(directory, "no *.conf file");
        }
        files
            .into_iter()
            .map(CephClient::of_cinder)
            .map(|client| self.monitors_or_miss(&client.conf, client.read()))
            .collect()
    }

    /// Returns the monitors of the cluster that was read from `path`. If there are none, records the reason in
    /// `misses`.
    fn monitors_or_miss(&mut self, path: &Path, cluster: io::Result<CephCluster>) -> Vec<String> {
        match cluster {
            Ok(cluster) if !cluster.monitors.is_empty() => {
                return cluster.monitors.into_iter().take(SERVICES_MAX).collect();
            }
            Ok(_) => self.record_miss(path, "no valid mon_host or mon_addr"),
            Err(error) => self.record_miss(path, &error.to_string()),
        }
        Vec::new()
    }

    /// Records why no Ceph monitor was found at `path`.
    fn record_miss(&mut self, path: &Path, why: &str) {
        self.misses.push(format!("{}: {why}", path.display()));
    }
}

/// Merges the services from Nova's `ceph.conf`, Cinder's files and the guests' disks.
///
/// The decider compares the probes of different hosts by name, but these sources may name different ports of the same
/// monitor. A monitor therefore gets its name from the source that most hosts have: Cinder's files first, then Nova's
/// file, then a guest's XML.
fn merge_services(
    nova_monitors: &[String],
    cinder_clusters: &[Vec<String>],
    disks: &Disks,
) -> Services {
    let configured: Vec<&String> = cinder_clusters
        .iter()
        .flatten()
        .chain(nova_monitors)
        .collect();
    let preferred_names = |monitors: &[String]| -> BTreeSet<String> {
        let names = monitors
            .iter()
            .filter_map(|name| find_same_monitor(&configured, name));
        names.cloned().collect()
    };

    let mut used = preferred_names(nova_monitors);
    let mut unused = BTreeSet::new();

    let disk_services = disks
        .iter()
        .flat_map(|(disk, servers)| disk_probe_names(disk, servers));
    for name in disk_services {
        let is_monitor = ProbeKind::of(&name) == ProbeKind::Ceph;
        if !is_monitor || configured.is_empty() {
            used.insert(name);
        } else if let Some(monitor) = find_guest_monitor(&configured, &name) {
            used.insert(monitor.clone());
        } else {
            // A guest's XML is as old as the guest, so a monitor that no file lists may no longer exist.
            unused.insert(name);
        }
    }

    for cluster in cinder_clusters {
        let monitors = preferred_names(cluster);
        // If any monitor of a cluster is in use, all of them are.
        if monitors.is_disjoint(&used) {
            unused.extend(monitors);
        } else {
            used.extend(monitors);
        }
    }
    unused.retain(|name| !used.contains(name));
    Services { used, unused }
}

/// Returns the first configured name for the monitor `name`, which may have the monitor's other standard port.
fn find_same_monitor<'a>(configured: &[&'a String], name: &str) -> Option<&'a String> {
    let on_other_port = match (server(name), other_port(name)) {
        (Some(host), Some(port)) => Some(format!("{}{host}:{port}", ProbeKind::Ceph.prefix())),
        _ => None,
    };
    configured
        .iter()
        .copied()
        .find(|monitor| monitor.as_str() == name || Some(*monitor) == on_other_port.as_ref())
}

/// Returns the configured name for a monitor in a guest's XML. The XML has the port of Ceph's older protocol (v1),
/// which need not be the standard one, so this falls back to any configured monitor on the same host.
fn find_guest_monitor<'a>(configured: &[&'a String], name: &str) -> Option<&'a String> {
    let is_on_same_host = |monitor: &&String| server(monitor) == server(name);
    find_same_monitor(configured, name).or_else(|| configured.iter().copied().find(is_on_same_host))
}

/// Returns the probe names of a disk's servers.
fn disk_probe_names(disk: &str, servers: &BTreeSet<String>) -> Vec<String> {
    let kind_and_source = [ProbeKind::Ceph, ProbeKind::Nfs, ProbeKind::Iscsi]
        .into_iter()
        .find_map(|kind| {
            let source = disk.strip_prefix(kind.disk_prefix()?)?;
            Some((kind, source))
        });
    let Some((kind, source)) = kind_and_source else {
        return Vec::new();
    };
    // For a file on an NFS mount, libvirt names no server, but the export does.
    if kind == ProbeKind::Nfs
        && servers.is_empty()
        && let Some((host, _)) = source.split_once(":/")
    {
        return services_of(kind, host);
    }
    servers
        .iter()
        .flat_map(|server| services_of(kind, server))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the used and the unused services.
    fn found(of_nova: &str, of_cinder: &[&str], disks: &[(&str, &str)]) -> [String; 2] {
        let monitors = |list: &str| services_of(ProbeKind::Ceph, list);
        let of_cinder: Vec<_> = of_cinder.iter().map(|list| monitors(list)).collect();
        let disks = disks.iter().map(|&(disk, servers)| {
            let servers = servers.split_whitespace().map(str::to_owned);
            (disk.to_owned(), servers.collect())
        });
        let Services { used, unused } =
            merge_services(&monitors(of_nova), &of_cinder, &disks.collect());
        [used, unused].map(|names| names.into_iter().collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_monitor_is_probed_once_and_unusable_servers_are_ignored() {
        let disks = [
            ("rbd:vms", "10.0.0.1:6789 10.0.0.2:6790 10.0.0.9:6789"),
            ("nfs:[fd00::5]:/nova", ""),
            ("nfs:10.0.0.1:/volumes", ""),
            ("iscsi:iqn.2026-01.test:a", "10.0.1.5:3260 0.0.0.0"),
            ("local:nfs:localhost:/a", ""),
            ("unknown:gluster", "10.0.0.4"),
        ];
        let mon_host = "v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0, [v2:10.0.0.2:3301,v1:10.0.0.2:6790]";
        let expected = "ceph://10.0.0.1:3300 ceph://10.0.0.2:3301 iscsi://10.0.1.5:3260 \
                        nfs://10.0.0.1:2049 nfs://[fd00::5]:2049";
        assert_eq!(
            found(mon_host, &[], &disks),
            [expected, "ceph://10.0.0.9:6789"]
        );
    }

    #[test]
    fn monitors_that_only_a_guest_names_count_only_if_no_file_lists_any() {
        let disks = [("rbd:vms", "old:6789")];
        let old = "ceph://old:6789";
        assert_eq!(found("", &[], &disks), [old, ""]);
        assert_eq!(found("new", &[], &disks), ["ceph://new:3300", old]);
        let both = format!("ceph://new:3300 {old}");
        assert_eq!(found("", &["new"], &disks), ["", both.as_str()]);
    }

    #[test]
    fn empty_host_and_host_with_a_volume_have_the_same_probe_names() {
        let of_cinder = ["a b", "c:6789"];
        let first = "ceph://a:3300 ceph://b:3300";
        let second = "ceph://c:6789";
        let all = format!("{first} {second}");
        assert_eq!(found("", &of_cinder, &[]), ["", all.as_str()]);
        let volume = [("rbd:volumes", "a:6789")];
        assert_eq!(found("", &of_cinder, &volume), [first, second]);
        assert_eq!(found("c", &of_cinder, &[]), [second, first]);
    }
}
