//! Derives the storage services that a host depends on from its configuration and its guests' disks.
//!
//! A *service* is a Ceph monitor, an NFS server or an iSCSI portal. It is identified by its *probe name*, which
//! consists of its kind, host and port, such as `ceph://10.0.0.1:3300`. Monitors come from three sources: Nova's
//! `ceph.conf`, Cinder's files in the `ceph` directory next to the agent's configuration, and the guests' XML.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use ha_config::{SERVICES_MAX, Settings, services_of};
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
    /// The hosts of the monitors that a file lacks, although a guest or another file has them in its cluster.
    pub(crate) unlisted: BTreeMap<String, PathBuf>,
    /// Each file that was read, with its monitors.
    files: Vec<(PathBuf, Vec<String>)>,
}

/// Searches for this host's storage services. Ceph's configuration files and Nova's instance directory are used even if
/// the host has no guest. An empty host thus probes the storage too, and can confirm that it works.
pub(crate) fn discover(guest_disks: &Disks, settings: &Settings) -> Search {
    let resolver = Resolver::for_nova(&settings.compute.container_mounts);
    let nova = NovaConfig::read(&settings.compute.nova_config_files).ok();
    let mut search = Search::default();

    let nova_client = match &nova {
        Some(config) => config.ceph.clone(),
        None => CephClient::default(),
    };
    let nova_cluster = nova_client.read_as_nova(&resolver.container);
    let nova_monitors = search.take_monitors_or_record_miss(&nova_client.conf, nova_cluster);
    let cinder_clusters = search.read_cinder_clusters(&settings.directory.join("ceph"));

    let mut disks = guest_disks.clone();
    // Add the storage that Nova is configured to use, as if a guest had a disk there.
    let configured_storage = resolver.host_storage(std::iter::empty(), nova);
    for location in configured_storage.stores {
        disks.entry(location).or_default();
    }

    search.services = merge_services(&nova_monitors, &cinder_clusters, &disks);
    search.unlisted = unlisted_monitors(&search.files, &disks);
    search
}

impl Search {
    /// Returns the monitors in each file of the directory, and records the misses.
    fn read_cinder_clusters(&mut self, directory: &Path) -> Vec<Vec<String>> {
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
        let mut clusters = Vec::new();
        for file in files {
            let client = CephClient::of_cinder(file);
            clusters.push(self.take_monitors_or_record_miss(&client.conf, client.read()));
        }
        clusters
    }

    /// Returns the monitors of the cluster that was read from `path`. If there are none, records the reason in
    /// `misses`.
    fn take_monitors_or_record_miss(
        &mut self,
        path: &Path,
        cluster: io::Result<CephCluster>,
    ) -> Vec<String> {
        let monitors = match cluster {
            Ok(cluster) => cluster.monitors,
            Err(error) => {
                self.record_miss(path, &error.to_string());
                return Vec::new();
            }
        };
        if monitors.is_empty() {
            self.record_miss(path, "no valid mon_host or mon_addr");
        }
        let monitors: Vec<String> = monitors.into_iter().take(SERVICES_MAX).collect();
        self.files.push((path.to_owned(), monitors.clone()));
        monitors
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
    let configured = ConfiguredMonitors(
        cinder_clusters
            .iter()
            .flatten()
            .chain(nova_monitors)
            .collect(),
    );

    let mut used = configured.preferred_names(nova_monitors);
    let mut unused = BTreeSet::new();

    let disk_services = disks
        .iter()
        .flat_map(|(disk, servers)| disk_probe_names(disk, servers));
    for name in disk_services {
        let is_monitor = ProbeKind::of(&name) == ProbeKind::Ceph;
        if !is_monitor || configured.is_empty() {
            // No file can confirm or contradict this service, so the disk is trusted.
            used.insert(name);
        } else if let Some(monitor) = configured.name_for_guest_monitor(&name) {
            used.insert(monitor.clone());
        } else {
            // A guest's XML is as old as the guest, so a monitor that no file lists may no longer exist.
            unused.insert(name);
        }
    }

    for cluster in cinder_clusters {
        let monitors = configured.preferred_names(cluster);
        // If any monitor of a cluster is in use, all of them are.
        if monitors.is_disjoint(&used) {
            unused.extend(monitors);
        } else {
            used.extend(monitors);
        }
    }
    // Several files may list the same monitor. It is used if any of their clusters is.
    unused.retain(|name| !used.contains(name));
    Services { used, unused }
}

/// Returns the hosts of the monitors that a file lacks, each with that file. Two lists describe the same cluster if they
/// share a host.
fn unlisted_monitors(files: &[(PathBuf, Vec<String>)], disks: &Disks) -> BTreeMap<String, PathBuf> {
    let hosts_of = |names: &[String]| -> BTreeSet<String> {
        let monitors = names
            .iter()
            .filter(|name| ProbeKind::of(name) == ProbeKind::Ceph);
        monitors
            .filter_map(|name| server(name))
            .map(str::to_owned)
            .collect()
    };
    let of_files = files.iter().map(|(_, monitors)| hosts_of(monitors));
    let of_disks = disks
        .iter()
        .map(|(disk, servers)| hosts_of(&disk_probe_names(disk, servers)));
    let clusters: Vec<_> = of_files.chain(of_disks).collect();

    let mut unlisted = BTreeMap::new();
    for (path, monitors) in files {
        let listed = hosts_of(monitors);
        for cluster in clusters.iter().filter(|hosts| !hosts.is_disjoint(&listed)) {
            for host in cluster.difference(&listed) {
                unlisted.insert(host.clone(), path.clone());
            }
        }
    }
    unlisted
}

/// The probe names of the monitors in all configuration files, the preferred files first.
struct ConfiguredMonitors<'a>(Vec<&'a String>);

impl<'a> ConfiguredMonitors<'a> {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn preferred_names(&self, monitors: &[String]) -> BTreeSet<String> {
        let names = monitors.iter().filter_map(|name| self.preferred_name(name));
        names.cloned().collect()
    }

    /// Returns the first configured name for a monitor. A monitor can listen on both standard ports, so
    /// `ceph://a:3300` and `ceph://a:6789` count as the same.
    fn preferred_name(&self, name: &str) -> Option<&'a String> {
        let alias = name_with_other_standard_port(name);
        self.0
            .iter()
            .copied()
            .find(|configured| configured.as_str() == name || alias.as_ref() == Some(*configured))
    }

    /// Returns the configured name for a monitor in a guest's XML. The XML has the port of Ceph's older protocol (v1),
    /// which need not be the standard one, so this falls back to any configured monitor on the same host.
    fn name_for_guest_monitor(&self, name: &str) -> Option<&'a String> {
        if let Some(preferred) = self.preferred_name(name) {
            return Some(preferred);
        }
        self.0
            .iter()
            .copied()
            .find(|configured| server(configured) == server(name))
    }
}

/// Swaps port 3300 for 6789, or the reverse. Returns `None` for any other port.
fn name_with_other_standard_port(name: &str) -> Option<String> {
    let host = server(name)?;
    let port = other_port(name)?;
    Some(format!("{}{host}:{port}", ProbeKind::Ceph.prefix()))
}

/// Returns the probe names of a disk's servers.
fn disk_probe_names(disk: &str, servers: &BTreeSet<String>) -> Vec<String> {
    let Some((kind, source)) = split_network_disk(disk) else {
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

/// Splits a storage identifier such as `nfs:filer:/nova` into the kind of service and the rest. Returns `None` for
/// storage that has no service to probe, such as `local:sda`.
fn split_network_disk(disk: &str) -> Option<(ProbeKind, &str)> {
    for kind in [ProbeKind::Ceph, ProbeKind::Nfs, ProbeKind::Iscsi] {
        if let Some(prefix) = kind.disk_prefix()
            && let Some(source) = disk.strip_prefix(prefix)
        {
            return Some((kind, source));
        }
    }
    None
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
    fn a_file_lacks_the_monitors_that_others_name_for_its_cluster() {
        let file = |path: &str, list| (PathBuf::from(path), services_of(ProbeKind::Ceph, list));
        let files = [
            file("nova", "a"),
            file("cinder", "a b"),
            file("other", "x y"),
        ];
        let disk =
            |name: &str, servers: [&str; 2]| (name.to_owned(), servers.map(str::to_owned).into());
        let disks = Disks::from([
            disk("rbd:far", ["x:6789", "z:6789"]),
            disk("rbd:unknown", ["m:6789", "n:6789"]),
            disk("iscsi:iqn.2026-01.test:a", ["a:3260", "p:3260"]),
        ]);
        let expected =
            [("b", "nova"), ("z", "other")].map(|(host, path)| (host.into(), path.into()));
        assert_eq!(unlisted_monitors(&files, &disks), expected.into());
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
