//! Derives the storage services that a host depends on from its configuration and its guests' disks.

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

/// Searches for this host's storage services. Ceph's configuration files and Nova's instance directory count even
/// without a guest, so that an empty host is a witness.
pub(crate) fn discover(of_guests: &Disks, settings: &AllSettings) -> Search {
    let resolver = Resolver::for_nova(&settings.storage_probes.container_mounts);
    let (nova, mut search) = (NovaConfig::read(), Search::default());
    let client = nova.as_ref().map(|it| it.ceph.clone()).unwrap_or_default();
    let of_nova = search.monitors(&client.conf, client.read_as_nova(&resolver.container));
    let of_cinder = search.cinder_clusters(&settings.directory.join("ceph"));
    let mut disks = of_guests.clone();
    for store in resolver.host_storage([].iter(), nova).stores {
        disks.entry(store).or_default();
    }
    search.services = services(&of_nova, &of_cinder, &disks);
    search
}

impl Search {
    /// Returns the monitors in each file of the directory.
    fn cinder_clusters(&mut self, directory: &Path) -> Vec<Vec<String>> {
        let files = conf_files(directory);
        match &files {
            Ok(files) if files.is_empty() => self.miss(directory, "no *.conf file"),
            Ok(_) => {}
            Err(error) => self.miss(directory, &error.to_string()),
        }
        let read = |conf| {
            let client = CephClient::of_cinder(conf);
            self.monitors(&client.conf, client.read())
        };
        files.into_iter().flatten().map(read).collect()
    }

    fn monitors(&mut self, path: &Path, cluster: io::Result<CephCluster>) -> Vec<String> {
        match cluster {
            Ok(cluster) if !cluster.monitors.is_empty() => {
                return cluster.monitors.into_iter().take(SERVICES_MAX).collect();
            }
            Ok(_) => self.miss(path, "no valid mon_host or mon_addr"),
            Err(error) => self.miss(path, &error.to_string()),
        }
        Vec::new()
    }

    fn miss(&mut self, path: &Path, why: &str) {
        self.misses.push(format!("{}: {why}", path.display()));
    }
}

/// Merges the sources. The decider matches witnesses by probe name, but the sources may name different ports of one
/// monitor. So a monitor keeps its name from the source that most hosts have: Cinder's files, then Nova's, then a guest.
fn services(of_nova: &[String], of_cinder: &[Vec<String>], disks: &Disks) -> Services {
    let listed = || of_cinder.iter().flatten().chain(of_nova);
    let first_name = |name: &String| {
        let other = other_port(name).zip(server(name));
        let other = other.map(|(port, host)| format!("{}{host}:{port}", ProbeKind::Ceph.prefix()));
        listed().find(|it| *it == name || Some(*it) == other.as_ref())
    };
    let mut used = BTreeSet::from_iter(of_nova.iter().filter_map(first_name).cloned());
    let mut unused = BTreeSet::new();
    for name in disks
        .iter()
        .flat_map(|(disk, servers)| of_disk(disk, servers))
    {
        if ProbeKind::of(&name) != ProbeKind::Ceph || listed().next().is_none() {
            used.insert(name);
            continue;
        }
        // Nova gives guests a monitor's v1 port, which need not be the standard one.
        let on_same_host = || listed().find(|monitor| server(monitor) == server(&name));
        match first_name(&name).or_else(on_same_host) {
            Some(known) => used.insert(known.clone()),
            // A guest's XML is as old as the guest, so a monitor that no file lists may no longer exist.
            None => unused.insert(name),
        };
    }
    for cluster in of_cinder {
        let monitors = BTreeSet::from_iter(cluster.iter().filter_map(first_name).cloned());
        if monitors.is_disjoint(&used) {
            unused.extend(monitors);
        } else {
            used.extend(monitors);
        }
    }
    unused.retain(|name| !used.contains(name));
    Services { used, unused }
}

/// Returns the probe names of a disk's servers.
fn of_disk(disk: &str, servers: &BTreeSet<String>) -> Vec<String> {
    let mut kinds = [ProbeKind::Ceph, ProbeKind::Nfs, ProbeKind::Iscsi].into_iter();
    let found = kinds.find_map(|it| Some((it, disk.strip_prefix(it.disk_prefix()?)?)));
    let Some((kind, source)) = found else {
        return Vec::new();
    };
    let mounted = source.split_once(":/").map(|(host, _)| host);
    let mounted = mounted.filter(|_| kind == ProbeKind::Nfs && servers.is_empty());
    let servers = servers.iter().map(String::as_str).chain(mounted);
    servers.flat_map(|it| services_of(kind, it)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the used and the unused services.
    fn found(of_nova: &str, of_cinder: &[&str], disks: &[(&str, &str)]) -> [String; 2] {
        let monitors = |list: &str| services_of(ProbeKind::Ceph, list);
        let of_cinder = Vec::from_iter(of_cinder.iter().map(|list| monitors(list)));
        let disks = disks.iter().map(|&(disk, servers)| {
            let servers = servers.split_whitespace().map(str::to_owned);
            (disk.to_owned(), servers.collect())
        });
        let Services { used, unused } = services(&monitors(of_nova), &of_cinder, &disks.collect());
        [used, unused].map(|names| Vec::from_iter(names).join(" "))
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
        let [first, second] = ["ceph://a:3300 ceph://b:3300", "ceph://c:6789"];
        let all = format!("{first} {second}");
        assert_eq!(found("", &of_cinder, &[]), ["", all.as_str()]);
        let volume = [("rbd:volumes", "a:6789")];
        assert_eq!(found("", &of_cinder, &volume), [first, second]);
        assert_eq!(found("c", &of_cinder, &[]), [second, first]);
    }
}
