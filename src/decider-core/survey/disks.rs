//! Decides whether an evacuation would preserve an instance's disks, and checks afterwards that it did. Also
//! decides whether a blocklist covers those disks.
//!
//! Nova reattaches Cinder volumes regardless of their transport. Any other disk is preserved only if the new host finds
//! it in the same place. Otherwise Nova silently rebuilds the disk from the image.

use super::obstacle::Obstacle;
use crate::data::ceph_identity::DiskCluster;
use crate::data::cloud::is_shared_store;
use crate::{Blocklist, CephIdentity, Guest, Policy, Server};
use ha_model::storage_probe::{LOCAL_DISK, is_shared};

/// Returns an obstacle if one of the instance's disks is not known to be on shared storage.
pub(crate) fn obstacle(server: &Server, guest: Option<&Guest>) -> Option<Obstacle> {
    let Some(guest) = guest else {
        return Some(Obstacle::UnreportedDisks);
    };
    let Some(disks) = &guest.disks else {
        return Some(Obstacle::UnreportedDisks);
    };
    let unshared = if let Some(stores) = &guest.nova_storage
        && guest.devices.volumes <= server.volumes.len()
    {
        // Nova accounts for every disk that looks like a volume, so only its own disks matter.
        stores.iter().find(|store| !is_shared_store(store))
    } else if server.volumes.is_empty() {
        // The report does not show which disks are volumes. If the instance has no volume, a disk on a LUN must be in a
        // file system or LVM volume that is local to this host.
        disks.iter().find(|disk| !is_shared_store(disk))
    } else {
        disks.iter().find(|disk| !is_shared(disk))
    };
    unshared.cloned().map(Obstacle::Disk)
}

/// The result of comparing a guest's disks before and after an evacuation.
pub(crate) enum Comparison {
    Kept,
    /// The new host has not reported the disks.
    Pending,
    Replaced(String),
}

/// The fsids of the clusters on which Nova keeps disks, according to the two hosts of an evacuation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NovaClusters<'a> {
    pub(crate) source: Option<&'a str>,
    pub(crate) target: Option<&'a str>,
}

/// Checks whether an evacuation has kept the instance's disks, by comparing what the agents on its old and new host
/// report.
///
/// If the new host does not see a disk's storage, Nova creates an empty disk from the image and reports success. That
/// shows as a storage location, or a Ceph cluster, that the old guest used and the new one does not.
pub(crate) fn compare(
    old: Option<&Guest>,
    new: Option<&Guest>,
    clusters: NovaClusters<'_>,
    policy: &Policy,
) -> Comparison {
    let Some(old) = old else {
        return Comparison::Kept;
    };
    // Both reports must be compared by the same field. `nova_storage` is preferred, but an agent of an earlier release
    // reports only `disks`.
    let can_compare_nova_storage =
        old.nova_storage.is_some() && new.is_none_or(|new| new.nova_storage.is_some());
    let locations_of = |guest: &Guest| {
        if can_compare_nova_storage {
            guest.nova_storage.clone()
        } else {
            guest.disks.clone()
        }
    };
    let is_unexpected_local_disk =
        |place: &str| place.starts_with(LOCAL_DISK) && !policy.evacuate_local_disks;
    let mut before = locations_of(old).unwrap_or_default();
    before.retain(|place| is_shared_store(place) || is_unexpected_local_disk(place));
    if before.is_empty() {
        return Comparison::Kept;
    }
    let Some(new) = new else {
        return Comparison::Pending;
    };
    let Some(after) = locations_of(new) else {
        return Comparison::Pending;
    };
    // A local disk always stays behind on the old host. One at the same path on the new host is a different disk.
    let is_lost = |place: &&String| is_unexpected_local_disk(place) || !after.contains(place);
    if let Some(place) = before.iter().find(is_lost) {
        let after = after.join(", ");
        return Comparison::Replaced(format!("it had a disk on {place}, and now has {after}"));
    }
    // Cinder's volumes are attached again whatever their cluster, so only Nova's own images can be replaced.
    let has_nova_image = before.iter().any(|place| place.starts_with("rbd:"));
    if has_nova_image && let Some(lost) = lost_cluster(old, new, clusters) {
        return Comparison::Replaced(match lost.fsid {
            Some(fsid) => format!("it had a disk on the Ceph cluster {fsid}, and now has none"),
            None => format!(
                "it had a disk on the Ceph cluster at {}, and now has none, unless that cluster's monitors were replaced",
                lost.monitors
            ),
        });
    }
    Comparison::Kept
}

/// Returns a Ceph cluster that only the old guest uses. Pools of two clusters often have the same name.
fn lost_cluster<'a>(
    old: &'a Guest,
    new: &Guest,
    nova: NovaClusters<'_>,
) -> Option<DiskCluster<'a>> {
    let current: Vec<DiskCluster<'_>> = new.ceph_clusters().collect();
    if current.is_empty() || !current.iter().all(|cluster| cluster.is_known()) {
        return None;
    }
    let is_in_use = |fsid: &str| {
        nova.target == Some(fsid) || current.iter().any(|cluster| cluster.fsid == Some(fsid))
    };
    old.ceph_clusters().find(|before| {
        // An agent that has never seen these monitors in a file still knows where its Nova keeps disks.
        let fsid = before.fsid.or(nova.source);
        let is_kept =
            fsid.is_some_and(is_in_use) || current.iter().any(|cluster| cluster.is_same(*before));
        before.is_known() && !is_kept
    })
}

/// Returns why the instance may still write to a disk after its host is blocklisted on this cluster; None if it cannot.
/// Besides the checks of [`unfenced_disk`], this notices a volume that was attached after the agent's last report.
pub(crate) fn unfenced_instance(
    server: Option<&Server>,
    guest: Option<&Guest>,
    cluster: CephIdentity<'_>,
) -> Option<String> {
    if let Some(why) = unfenced_disk(guest, cluster) {
        return Some(why);
    }
    if let Some(server) = server
        && let Some(guest) = guest
        && server.volumes.len() > guest.devices.volumes
    {
        return Some("it has a volume that the agent has not reported".to_owned());
    }
    None
}

/// Returns the reason why a disk of the guest may stay writable after its host is blocklisted on this cluster, if any.
pub(crate) fn unfenced_disk(guest: Option<&Guest>, cluster: CephIdentity<'_>) -> Option<String> {
    const UNREPORTED: &str = "the agent has not reported its disks";
    let Some(guest) = guest else {
        return Some(UNREPORTED.to_owned());
    };
    let Some(disks) = &guest.disks else {
        return Some(UNREPORTED.to_owned());
    };
    if let Some(disk) = disks.iter().find(|disk| !disk.starts_with("rbd:")) {
        return Some(format!("its disk {disk} is not on Ceph"));
    }
    // Two clusters may have pools of the same name.
    if guest.rbd_monitors.is_empty() && !disks.is_empty() {
        return Some("the agent has not reported which Ceph cluster has its disks".to_owned());
    }
    let other_cluster = guest.ceph_clusters().find(|disks| !cluster.holds(*disks))?;
    if let Some(fsid) = other_cluster.fsid
        && cluster.fsid.is_some()
    {
        return Some(format!(
            "it has a disk on another Ceph cluster (fsid: {fsid})"
        ));
    }
    Some(format!(
        "it has a disk on another Ceph cluster, or started before the monitors were replaced (monitors: {})",
        other_cluster.monitors
    ))
}

impl Blocklist {
    /// Whether the entries keep their host from every disk of the instance.
    pub(crate) fn covers(&self, server: Option<&Server>, guest: Option<&Guest>) -> bool {
        unfenced_instance(server, guest, self.identity()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Builds a guest from its `nova_storage`, a monitor and an fsid, separated by spaces.
    fn guest(text: &str) -> Guest {
        let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
        Guest {
            nova_storage: Some(words[..1].to_vec()),
            rbd_monitors: words[1..2].to_vec(),
            rbd_fsids: words[2..].to_vec(),
            ..Guest::default()
        }
    }

    #[test]
    fn new_monitors_replace_no_disk_and_another_cluster_does() {
        let ours = Some("ours");
        #[rustfmt::skip]
        let table = [
            ("rbd:vms old ours", "rbd:vms new ours", None, None, true),
            ("rbd:vms old ours", "rbd:vms new", None, ours, true),
            ("rbd:vms old", "rbd:vms new ours", ours, None, true),
            ("rbd:vms old", "rbd:vms new", ours, ours, true),
            ("rbd:vms old", "rbd:vms old", None, None, true),
            ("nfs:filer:/nova old", "nfs:filer:/nova new", None, None, true),
            ("rbd:vms old", "rbd:vms new", None, None, false),
            ("rbd:vms old", "rbd:vms new", ours, Some("other"), false),
            ("rbd:vms old ours", "rbd:vms old other", None, None, false),
            // Nova was pointed at another cluster while the guest ran.
            ("rbd:vms old other", "rbd:vms new ours", ours, ours, false),
        ];
        for (old, new, source, target, is_kept) in table {
            let clusters = NovaClusters { source, target };
            let policy = Policy::default();
            let result = compare(Some(&guest(old)), Some(&guest(new)), clusters, &policy);
            assert_eq!(
                matches!(result, Comparison::Kept),
                is_kept,
                "{old} to {new}"
            );
        }
    }

    #[test]
    fn a_disk_is_on_the_cluster_if_one_of_its_monitors_is() {
        let monitors = ["10.0.0.1:6789", "[fd00::1]:3300"].map(|address| address.parse().unwrap());
        for (lists, is_released) in [
            (&["10.0.0.1:6789"][..], true),
            (&["10.0.0.9:6789,10.0.0.1:6789", "[fd00::1]:3300"], true),
            (&["10.0.0.1", "fd00::1"], true),
            (&["10.0.0.1:6790"], false),
            (&["10.0.0.1:6789", "10.0.0.9:6789"], false),
            (&["mon.example.org:6789"], false),
            (&["unknown"], false),
            (&[], false),
        ] {
            let guest = Guest {
                disks: Some(vec!["rbd:vms".to_owned()]),
                rbd_monitors: lists.iter().map(|list| (*list).to_owned()).collect(),
                ..Guest::default()
            };
            let cluster = CephIdentity {
                fsid: Some("ours"),
                monitors: &monitors.into(),
            };
            let obstacle = unfenced_disk(Some(&guest), cluster);
            assert_eq!(obstacle.is_none(), is_released, "{lists:?}");
        }
    }

    #[test]
    fn an_fsid_outweighs_the_monitors() {
        let monitors = BTreeSet::from(["10.0.0.1:6789".parse().unwrap()]);
        for (list, of_disk, of_cluster, is_released) in [
            ("10.0.0.9:6789", "ours", Some("ours"), true),
            ("10.0.0.1:6789", "other", Some("ours"), false),
            ("10.0.0.9:6789", "unknown", Some("ours"), false),
            ("10.0.0.1:6789", "unknown", Some("ours"), true),
            ("10.0.0.9:6789", "ours", None, false),
            ("10.0.0.1:6789", "ours", None, true),
        ] {
            let guest = Guest {
                disks: Some(vec!["rbd:vms".to_owned()]),
                rbd_monitors: vec![list.to_owned()],
                rbd_fsids: vec![of_disk.to_owned()],
                ..Guest::default()
            };
            let cluster = CephIdentity {
                fsid: of_cluster,
                monitors: &monitors,
            };
            let obstacle = unfenced_disk(Some(&guest), cluster);
            assert_eq!(obstacle.is_none(), is_released, "{list} {of_disk}");
            assert_eq!(guest.uses_ceph(cluster), is_released, "{list} {of_disk}");
        }
    }
}
