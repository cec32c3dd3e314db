//! Finds the fsid of the Ceph cluster that holds a guest's disk.
//!
//! A domain's XML names only monitors, and keeps those that the cluster had when the guest started. The fsid is
//! therefore noted while a configuration file still lists them, and remembered for as long as the guest is on this host.
//! An address alone is never remembered, since another cluster may get it later.
//!
//! Ceph ignores the fsid in a client's file, so a file that was copied for a second cluster works with the fsid of the
//! first. An fsid on which the files disagree is therefore not reported, and any other only together with monitors
//! from its files, which the decider compares with the cluster's.
//!
//! An fsid is the unique ID of a Ceph cluster. A *monitor list* holds the monitor addresses of one disk, such as
//! `10.0.0.1:6789,10.0.0.2:6789`. An instance's `rbd_monitors` metadata has one entry for each distinct monitor list.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ha_config::{ContainerMount, services_of};
use ha_model::storage_probe::{ProbeKind, address, other_port, server};

use super::ceph_cluster::{CephClient, CephCluster};
use super::config_files::conf_files;
use super::nova_config::NovaConfig;
use crate::pollsters::storage_memory::SharedMemory;

/// Maximum number of monitor lists for which an instance's fsids are reported, so that its state reading fits into a
/// small datagram. With more, the decider compares the monitors.
const MONITOR_LISTS_MAX: usize = 4;
/// Maximum number of configured monitors that are reported with an fsid, for the same reason. The second allows for an
/// outdated entry in the file.
const CONFIGURED_MONITORS_MAX: usize = 2;

const UNKNOWN: &str = "unknown";

/// The clusters that Nova's and Cinder's files describe now, and those that guests were seen on earlier.
pub(crate) struct KnownClusters {
    configured_clusters: Vec<CephCluster>,
    /// Holds the fsids that were found earlier, by instance and monitor list.
    memory: SharedMemory,
}

impl KnownClusters {
    /// Reads Nova's `ceph.conf`, and the files in `ceph` below the agent's configuration directory.
    pub(crate) fn read(
        directory: Option<&Path>,
        nova_files: &[PathBuf],
        container: &[ContainerMount],
        memory: &SharedMemory,
    ) -> Self {
        let nova_client = match NovaConfig::read(nova_files) {
            Ok(config) => config.ceph,
            Err(_) => CephClient::default(),
        };
        // A file that cannot be read is skipped.
        let mut configured_clusters = Vec::new();
        configured_clusters.extend(nova_client.read_as_nova(container));
        if let Some(directory) = directory {
            for conf in conf_files(&directory.join("ceph")).unwrap_or_default() {
                configured_clusters.extend(CephClient::of_cinder(conf).read());
            }
        }
        KnownClusters {
            configured_clusters,
            memory: memory.clone(),
        }
    }

    /// Returns the fsid, or `unknown`, for each monitor list of instance `uuid`. The result is empty if no fsid is
    /// known, or if there are too many lists to report.
    pub(in crate::pollsters::libvirt) fn fsids(
        &self,
        uuid: &str,
        monitor_lists: &[String],
    ) -> Vec<String> {
        let fsids: Vec<Option<String>> = monitor_lists
            .iter()
            .map(|monitor_list| self.find_and_remember_fsid(uuid, monitor_list))
            .collect();
        if monitor_lists.len() > MONITOR_LISTS_MAX || fsids.iter().all(Option::is_none) {
            return Vec::new();
        }
        fsids
            .into_iter()
            .map(|fsid| fsid.unwrap_or_else(|| UNKNOWN.to_owned()))
            .collect()
    }

    /// Returns for each fsid some IP addresses and ports that its files give as monitors, or `unknown`. Those that the
    /// disk's monitor list lacks come first, since the decider has that list too.
    pub(in crate::pollsters::libvirt) fn configured_monitors(
        &self,
        fsids: &[String],
        monitor_lists: &[String],
    ) -> Vec<String> {
        let mut lists = Vec::new();
        for (fsid, monitor_list) in fsids.iter().zip(monitor_lists) {
            let of_disk = services_of(ProbeKind::Ceph, monitor_list);
            let distinct: BTreeSet<&String> = self
                .clusters_with(fsid)
                .flat_map(CephCluster::numeric_monitors)
                .collect();
            let mut monitors: Vec<&String> = distinct.into_iter().collect();
            monitors.sort_by_key(|monitor| of_disk.iter().any(|own| is_same_monitor(own, monitor)));
            let addresses: Vec<&str> = monitors
                .iter()
                .take(CONFIGURED_MONITORS_MAX)
                .map(|monitor| monitor.trim_start_matches(ProbeKind::Ceph.prefix()))
                .collect();
            if addresses.is_empty() {
                lists.push(UNKNOWN.to_owned());
            } else {
                lists.push(addresses.join(","));
            }
        }
        lists
    }

    /// Returns the currently configured monitors, as `HOST:PORT`, of the cluster that holds a disk of instance `uuid`.
    /// They can differ from the disk's `monitor_list`, which is as old as the guest.
    pub(super) fn current_monitors(&self, uuid: &str, monitor_list: &str) -> Option<Vec<String>> {
        let fsid = self.find_and_remember_fsid(uuid, monitor_list)?;
        let cluster = self
            .clusters_with(&fsid)
            .find(|cluster| !cluster.monitors.is_empty())?;
        // The cluster's monitors have the form `ceph://HOST:PORT`.
        let scheme = ProbeKind::Ceph.prefix();
        let addresses = cluster
            .monitors
            .iter()
            .map(|monitor| monitor.trim_start_matches(scheme).to_owned());
        Some(addresses.collect())
    }

    /// Returns the fsid of the cluster that holds the disks of instance `uuid` with these monitors, and remembers it.
    fn find_and_remember_fsid(&self, uuid: &str, monitor_list: &str) -> Option<String> {
        // Prefer the remembered fsid. A disk never moves to another cluster, but another cluster may take over the
        // addresses of the disk's old monitors.
        if let Some(fsid) = self.memory.ceph_fsid(uuid, monitor_list) {
            // It stays in memory, because files also disagree for a moment while monitors are being replaced.
            return (!self.is_disputed(&fsid)).then_some(fsid);
        }
        let fsid = self.configured_fsid(monitor_list)?;
        if self.is_disputed(fsid) {
            return None;
        }
        self.memory.remember_ceph_fsid(uuid, monitor_list, fsid);
        Some(fsid.clone())
    }

    /// Returns the fsid that the configuration files give for these monitors, if they give exactly one.
    fn configured_fsid(&self, monitor_list: &str) -> Option<&String> {
        let monitors = services_of(ProbeKind::Ceph, monitor_list);
        let fsids: BTreeSet<&String> = self
            .configured_clusters
            .iter()
            .filter(|cluster| cluster.has_majority_of(&monitors))
            .filter_map(|cluster| cluster.fsid.as_ref())
            .collect();
        if fsids.len() > 1 {
            // Two files claim these monitors for different clusters, so one is outdated.
            return None;
        }
        fsids.first().copied()
    }

    /// Whether two files give this fsid for monitors that have nothing in common.
    fn is_disputed(&self, fsid: &str) -> bool {
        self.clusters_with(fsid).any(|first| {
            self.clusters_with(fsid)
                .any(|second| first.is_disjoint_from(second))
        })
    }

    fn clusters_with(&self, fsid: &str) -> impl Iterator<Item = &CephCluster> {
        self.configured_clusters
            .iter()
            .filter(move |cluster| cluster.fsid.as_deref() == Some(fsid))
    }
}

impl CephCluster {
    /// The monitors that are given by IP address. A host name may stand for any monitor, so it proves no difference.
    fn numeric_monitors(&self) -> impl Iterator<Item = &String> {
        self.monitors
            .iter()
            .filter(|monitor| address(monitor).is_some())
    }

    fn is_disjoint_from(&self, other: &CephCluster) -> bool {
        let are_comparable =
            self.numeric_monitors().next().is_some() && other.numeric_monitors().next().is_some();
        are_comparable && !self.monitors.iter().any(|own| other.has_monitor(own))
    }

    /// Whether the cluster's configuration has more than half of `monitors`. One match among several is not enough,
    /// because it could be an outdated line in the file.
    fn has_majority_of(&self, monitors: &[String]) -> bool {
        let matching = monitors.iter().filter(|monitor| self.has_monitor(monitor));
        matching.count() > monitors.len() / 2
    }

    fn has_monitor(&self, monitor: &str) -> bool {
        self.monitors
            .iter()
            .any(|configured| is_same_monitor(configured, monitor))
    }
}

/// Whether two addresses belong to the same monitor, which can listen on both standard ports, 3300 and 6789.
fn is_same_monitor(first: &str, second: &str) -> bool {
    if has_standard_port(first) && has_standard_port(second) {
        server(first) == server(second)
    } else {
        first == second
    }
}

fn has_standard_port(monitor: &str) -> bool {
    other_port(monitor).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "10.0.0.1:6789,10.0.0.2:6789,10.0.0.3:6789";

    /// `files` are the fsid and `mon_host` of each file.
    fn clusters(files: &[(&str, &str)], memory: &SharedMemory) -> KnownClusters {
        let configured_clusters = files.iter().map(|(fsid, mon_host)| CephCluster {
            fsid: Some((*fsid).to_owned()),
            monitors: services_of(ProbeKind::Ceph, mon_host),
        });
        KnownClusters {
            configured_clusters: configured_clusters.collect(),
            memory: memory.clone(),
        }
    }

    #[test]
    fn a_disk_is_on_the_one_cluster_that_lists_most_of_its_monitors() {
        let ours = ("ours", "10.0.0.1 10.0.0.2");
        for (files, expected) in [
            (&[ours][..], Some("ours")),
            (&[ours, ours, ("other", "10.0.0.3")], Some("ours")),
            (&[("ours", "10.0.0.1 10.0.0.8 10.0.0.9")], None),
            (&[("ours", "10.0.0.1:3301 10.0.0.2:3301")], None),
            (&[ours, ("other", "10.0.0.2 10.0.0.3")], None),
            (&[], None),
        ] {
            let fsid = clusters(files, &SharedMemory::default()).find_and_remember_fsid("web", OLD);
            assert_eq!(fsid.as_deref(), expected, "{files:?}");
        }
    }

    #[test]
    fn an_fsid_that_two_files_give_for_disjoint_monitors_is_not_believed() {
        let memory = SharedMemory::default();
        let lists = [OLD.to_owned()];
        let copied = clusters(&[("ours", "10.0.1.1"), ("ours", OLD)], &memory);
        assert_eq!(copied.fsids("web", &lists), [""; 0]);
        assert_eq!(memory.ceph_fsid("web", OLD), None);

        // A name may stand for any address.
        let by_name = clusters(&[("ours", "mon.test"), ("ours", OLD)], &memory);
        assert_eq!(by_name.fsids("web", &lists), ["ours"]);
        assert_eq!(copied.fsids("web", &lists), [""; 0]);

        // The files also disagree while the monitors are being replaced, so the memory must outlast that.
        let replaced = clusters(&[("ours", "10.0.1.1"), ("ours", "10.0.1.1")], &memory);
        assert_eq!(replaced.fsids("web", &lists), ["ours"]);
    }

    #[test]
    fn an_fsid_comes_with_the_configured_monitors_that_say_most() {
        let monitors = |mon_host| {
            let known = clusters(&[("ours", mon_host)], &SharedMemory::default());
            known.configured_monitors(&["ours".to_owned()], &[OLD.to_owned()])
        };
        assert_eq!(monitors(OLD), ["10.0.0.1:6789,10.0.0.2:6789"]);
        assert_eq!(
            monitors("10.0.0.1 10.0.0.2 10.0.0.4"),
            ["10.0.0.4:3300,10.0.0.1:3300"]
        );
        assert_eq!(monitors("mon.test"), ["unknown"]);
    }

    #[test]
    fn a_guest_keeps_its_cluster_when_another_gets_its_old_monitors() {
        let memory = SharedMemory::default();
        let lists = [OLD.to_owned(), "unknown".to_owned()];
        let before = clusters(&[("ours", OLD)], &memory);
        assert_eq!(before.fsids("web", &lists), ["ours", "unknown"]);

        let after = clusters(&[("ours", "10.0.0.4")], &memory);
        assert_eq!(after.fsids("web", &lists), ["ours", "unknown"]);
        assert_eq!(
            after.current_monitors("web", OLD).unwrap(),
            ["10.0.0.4:3300"]
        );
        assert!(after.fsids("db", &lists).is_empty());

        let reused = clusters(&[("ours", "10.0.0.4"), ("other", OLD)], &memory);
        assert_eq!(reused.find_and_remember_fsid("web", OLD).unwrap(), "ours");
        assert_eq!(reused.find_and_remember_fsid("db", OLD).unwrap(), "other");

        memory.retain_ceph_fsids(|uuid| uuid != "web");
        assert_eq!(after.find_and_remember_fsid("web", OLD), None);
    }
}
