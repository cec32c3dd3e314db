//! Finds the fsid of the Ceph cluster that holds a guest's disk.
//!
//! A domain's XML names only monitors, and keeps those that the cluster had when the guest started. The fsid is
//! therefore noted while a configuration file still lists them, and remembered for as long as the guest is on this host.
//! An address alone is never remembered, since another cluster may get it later.
//!
//! An fsid is the unique ID of a Ceph cluster. A *list* is one entry of an instance's `rbd_monitors`: the
//! comma-separated monitor addresses of a disk.

use std::collections::BTreeSet;
use std::path::Path;

use ha_config::{ContainerMount, services_of};
use ha_model::storage_probe::{ProbeKind, other_port, server};

use super::ceph_cluster::{CephClient, CephCluster};
use super::config_files::conf_files;
use super::nova_config::NovaConfig;
use crate::pollsters::storage_memory::SharedMemory;

/// Maximum number of monitor lists for which an instance's fsids are reported, so that its state reading fits into a
/// small datagram. With more, the decider compares the monitors.
const LISTS_MAX: usize = 4;

/// The clusters that Nova's and Cinder's files describe now, and those that guests were seen on earlier.
pub(crate) struct KnownClusters {
    configured_clusters: Vec<CephCluster>,
    memory: SharedMemory,
}

impl KnownClusters {
    /// Reads Nova's `ceph.conf`, and the files in `ceph` below the agent's configuration directory.
    pub(crate) fn read(
        directory: Option<&Path>,
        container: &[ContainerMount],
        memory: &SharedMemory,
    ) -> Self {
        let nova = NovaConfig::read().map(|config| config.ceph);
        let mut configured_clusters = Vec::new();
        configured_clusters.extend(nova.unwrap_or_default().read_as_nova(container));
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

    /// Returns `rbd_fsids` for an instance's `rbd_monitors`: one entry for each list, or none if no fsid is known.
    pub(in crate::pollsters::libvirt) fn fsids(&self, uuid: &str, lists: &[String]) -> Vec<String> {
        let fsids: Vec<Option<String>> = lists
            .iter()
            .map(|list| self.find_fsid(uuid, list))
            .collect();
        if lists.len() > LISTS_MAX || fsids.iter().all(Option::is_none) {
            return Vec::new();
        }
        fsids
            .into_iter()
            .map(|fsid| fsid.unwrap_or_else(|| "unknown".to_owned()))
            .collect()
    }

    /// Returns the currently configured monitors, as `HOST:PORT`, of the cluster that `list` belongs to. `list` is an
    /// entry of the `rbd_monitors` of instance `uuid`.
    pub(super) fn current_monitors(&self, uuid: &str, list: &str) -> Option<Vec<String>> {
        let fsid = self.find_fsid(uuid, list)?;
        let cluster = self
            .configured_clusters
            .iter()
            .find(|cluster| cluster.fsid.as_ref() == Some(&fsid) && !cluster.monitors.is_empty())?;
        let prefix = ProbeKind::Ceph.prefix();
        Some(
            cluster
                .monitors
                .iter()
                .map(|name| name.trim_start_matches(prefix).to_owned())
                .collect(),
        )
    }

    /// Returns the fsid of the cluster that holds the disks of instance `uuid` with the monitors in `list`. The first
    /// match with a configured cluster is remembered.
    fn find_fsid(&self, uuid: &str, list: &str) -> Option<String> {
        // Prefer the remembered fsid. A disk never moves to another cluster, but another cluster may take over the
        // addresses of the disk's old monitors.
        if let Some(fsid) = self.memory.ceph_fsid(uuid, list) {
            return Some(fsid);
        }
        let monitors = services_of(ProbeKind::Ceph, list);
        let matching = self
            .configured_clusters
            .iter()
            .filter(|cluster| cluster.lists_most_of(&monitors));
        let mut fsids: BTreeSet<&String> = matching.flat_map(|cluster| &cluster.fsid).collect();
        let fsid = fsids.pop_first()?;
        if !fsids.is_empty() {
            // Two files claim these monitors for different clusters, so one is outdated.
            return None;
        }
        self.memory.remember_ceph_fsid(uuid, list, fsid);
        Some(fsid.clone())
    }
}

impl CephCluster {
    /// Whether the cluster's configuration lists more than half of `monitors`. One match among several is not enough,
    /// because it could be an outdated line in the file.
    fn lists_most_of(&self, monitors: &[String]) -> bool {
        let is_listed = |monitor: &&String| {
            self.monitors.iter().any(|configured| {
                // A monitor can listen on both standard ports, and the two lists may name different ones.
                let have_standard_ports =
                    other_port(configured).is_some() && other_port(monitor).is_some();
                configured == *monitor
                    || (have_standard_ports && server(configured) == server(monitor))
            })
        };
        2 * monitors.iter().filter(is_listed).count() > monitors.len()
    }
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
            let fsid = clusters(files, &SharedMemory::default()).find_fsid("web", OLD);
            assert_eq!(fsid.as_deref(), expected, "{files:?}");
        }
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
        assert_eq!(reused.find_fsid("web", OLD).unwrap(), "ours");
        assert_eq!(reused.find_fsid("db", OLD).unwrap(), "other");

        memory.retain_ceph_fsids(|uuid| uuid != "web");
        assert_eq!(after.find_fsid("web", OLD), None);
    }
}
