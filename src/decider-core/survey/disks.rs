//! Decides whether an evacuation would preserve an instance's disks, and checks afterwards that it did. Also
//! decides whether a blocklist covers those disks.
//!
//! Nova reattaches Cinder volumes regardless of their transport. Any other disk is preserved only if the new host finds
//! it in the same place. Otherwise Nova silently rebuilds the disk from the image.
//!
//! A `Server` is Nova's record of an instance, and a `Guest` is the report of its host's agent. The report has two
//! lists of storage locations, such as `rbd:vms`. `disks` covers all disks. `nova_storage` leaves out volumes and swap,
//! but an agent of an earlier release does not report it.

use super::obstacle::Obstacle;
use crate::data::ceph_identity::DiskCluster;
use crate::data::cloud::is_shared_store;
use crate::{Blocklist, CephIdentity, Guest, Policy, Server};
use ha_model::storage_probe::{self, LOCAL_DISK};

/// Returns an obstacle if one of the instance's disks is not known to be on shared storage.
pub(crate) fn obstacle(server: &Server, guest: Option<&Guest>) -> Option<Obstacle> {
    let Some(guest) = guest else {
        return Some(Obstacle::UnreportedDisks);
    };
    let Some(disks) = &guest.disks else {
        return Some(Obstacle::UnreportedDisks);
    };
    let are_all_volumes_known_to_nova = guest.devices.volumes <= server.volumes.len();
    let unshared = if are_all_volumes_known_to_nova && let Some(stores) = &guest.nova_storage {
        // Nova reattaches the volumes, so only its own disks matter.
        stores.iter().find(|store| !is_shared_store(store))
    } else if server.volumes.is_empty() {
        // Without a volume, every disk is one of Nova's own.
        disks.iter().find(|disk| !is_shared_store(disk))
    } else {
        // Any disk may be a volume, so the test is whether other hosts can attach it. That accepts iSCSI too, which
        // for one of Nova's own disks would mean a file system or LVM volume that is local to this host.
        disks.iter().find(|disk| !storage_probe::is_shared(disk))
    };
    unshared.cloned().map(Obstacle::Disk)
}

/// The result of comparing a guest's disks before and after an evacuation.
pub(crate) enum Comparison {
    /// Nothing shows that a disk was lost.
    Kept,
    /// The new host has not reported the disks.
    Pending,
    /// Nova has rebuilt a disk from the image. The text describes the evidence.
    Replaced(String),
}

/// The fsids (unique IDs) of the Ceph clusters on which Nova keeps disks, according to the two hosts of an evacuation.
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
        // Without a report from the old host, there is nothing to compare with.
        return Comparison::Kept;
    };
    let locations = Locations::of(old, new);
    let must_survive: Vec<&String> = locations
        .before
        .iter()
        .filter(|location| is_shared_store(location) || is_protected_local_disk(location, policy))
        .collect();
    if must_survive.is_empty() {
        return Comparison::Kept;
    }
    let (Some(new), Some(after)) = (new, locations.after) else {
        return Comparison::Pending;
    };

    for &location in &must_survive {
        // A local disk always stays behind on the old host. One at the same path on the new host is a different disk.
        if is_protected_local_disk(location, policy) || !after.contains(location) {
            let after = after.join(", ");
            return Comparison::Replaced(format!(
                "it had a disk on {location}, and now has {after}"
            ));
        }
    }

    // The locations match, but pools of two Ceph clusters often have the same name. Cinder's volumes are attached again
    // whatever their cluster, so this matters only for Nova's own images.
    let has_nova_image = must_survive
        .iter()
        .any(|location| location.starts_with("rbd:"));
    if has_nova_image && let Some(lost) = lost_cluster(old, new, clusters) {
        return Comparison::Replaced(describe_lost_cluster(lost));
    }
    Comparison::Kept
}

/// A guest's storage locations before and after an evacuation, taken from the same list of both reports.
struct Locations<'a> {
    before: &'a [String],
    /// None until the new host has reported them.
    after: Option<&'a [String]>,
}

impl<'a> Locations<'a> {
    /// Uses `nova_storage`, unless one of the two agents is too old to report it.
    fn of(old: &'a Guest, new: Option<&'a Guest>) -> Locations<'a> {
        let new_lacks_nova_storage = new.is_some_and(|new| new.nova_storage.is_none());
        match old.nova_storage.as_deref() {
            Some(before) if !new_lacks_nova_storage => Locations {
                before,
                after: new.and_then(|new| new.nova_storage.as_deref()),
            },
            _ => Locations {
                before: old.disks.as_deref().unwrap_or_default(),
                after: new.and_then(|new| new.disks.as_deref()),
            },
        }
    }
}

/// Whether the disk is local to its host, and the policy does not accept the loss of such disks.
fn is_protected_local_disk(location: &str, policy: &Policy) -> bool {
    location.starts_with(LOCAL_DISK) && !policy.evacuate_local_disks
}

/// Returns a Ceph cluster that the old guest used and the new one does not. A cluster whose monitors were not reported
/// cannot be compared, and so never counts as lost.
fn lost_cluster<'a>(
    old: &'a Guest,
    new: &Guest,
    nova: NovaClusters<'_>,
) -> Option<DiskCluster<'a>> {
    let new_clusters: Vec<DiskCluster<'_>> = new.ceph_clusters().collect();
    let are_new_clusters_known =
        !new_clusters.is_empty() && new_clusters.iter().all(|cluster| cluster.is_known());
    if !are_new_clusters_known {
        return None;
    }
    old.ceph_clusters()
        .filter(|old_cluster| old_cluster.is_known())
        .find(|old_cluster| !is_still_used(*old_cluster, &new_clusters, nova))
}

/// Whether the new guest, or Nova on its new host, uses this cluster of the old guest.
fn is_still_used(
    old_cluster: DiskCluster<'_>,
    new_clusters: &[DiskCluster<'_>],
    nova: NovaClusters<'_>,
) -> bool {
    if new_clusters.iter().any(|new| new.is_same(old_cluster)) {
        return true;
    }
    // The cluster's monitors may have been replaced, so compare its ID too. If the old agent did not know that ID, the
    // disk is taken to be on the cluster that Nova on the old host uses.
    let Some(fsid) = old_cluster.fsid.or(nova.source) else {
        return false;
    };
    nova.target == Some(fsid) || new_clusters.iter().any(|new| new.fsid == Some(fsid))
}

fn describe_lost_cluster(lost: DiskCluster<'_>) -> String {
    match lost.fsid {
        Some(fsid) => format!("it had a disk on the Ceph cluster {fsid}, and now has none"),
        None => format!(
            "it had a disk on the Ceph cluster at {}, and now has none, unless that cluster's monitors were replaced",
            lost.monitors
        ),
    }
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
    for disk_cluster in guest.ceph_clusters() {
        if !cluster.holds(disk_cluster) {
            return Some(describe_other_cluster(disk_cluster, cluster));
        }
    }
    // Every disk is on the cluster that blocks the host.
    None
}

/// Describes why `other` is not the `blocking` cluster. That is certain only if both fsids are known.
fn describe_other_cluster(other: DiskCluster<'_>, blocking: CephIdentity<'_>) -> String {
    if let Some(fsid) = other.fsid
        && blocking.fsid.is_some()
    {
        return format!("it has a disk on another Ceph cluster (fsid: {fsid})");
    }
    format!(
        "it has a disk on another Ceph cluster, or started before the monitors were replaced (monitors: {})",
        other.monitors
    )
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
