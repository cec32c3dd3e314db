//! Decides whether an evacuation would preserve an instance's disks, and checks afterwards that it did.
//!
//! Nova reattaches Cinder volumes regardless of their transport. Any other disk is preserved only if the new host finds
//! it in the same place. Otherwise Nova silently rebuilds the disk from the image.

use super::obstacle::Obstacle;
use crate::{Guest, Policy, Server};
use ha_model::storage_probe::{LOCAL_DISK, is_shared};

/// The prefixes of `nova_storage` entries that denote shared storage.
const SHARED_STORES: [&str; 4] = ["rbd:", "nfs:", "cephfs:", "glusterfs:"];

fn is_shared_store(store: &str) -> bool {
    SHARED_STORES.iter().any(|kind| store.starts_with(kind))
}

/// Returns an obstacle if one of the instance's disks is not known to be on shared storage.
pub(crate) fn obstacle(server: &Server, guest: Option<&Guest>) -> Option<Obstacle> {
    let Some((guest, disks)) = guest.and_then(|guest| Some((guest, guest.disks.as_ref()?))) else {
        return Some(Obstacle::UnreportedDisks);
    };
    let unshared = match &guest.nova_storage {
        Some(stores) if guest.devices.volumes <= server.volumes.len() => {
            stores.iter().find(|store| !is_shared_store(store))
        }
        // The report does not show which disks are volumes. If the instance has no volume, a disk on a LUN must be in a
        // file system or LVM volume that is local to this host.
        _ if server.volumes.is_empty() => disks.iter().find(|disk| !is_shared_store(disk)),
        _ => disks.iter().find(|disk| !is_shared(disk)),
    };
    unshared.cloned().map(Obstacle::Disk)
}

impl Guest {
    /// The shared storage that an evacuation target must have.
    pub(crate) fn shared_stores(&self) -> impl Iterator<Item = &String> + Clone {
        let stores = self.nova_storage.iter().flatten();
        stores.filter(|store| is_shared_store(store))
    }
}

/// The result of comparing a guest's disks before and after an evacuation.
pub(crate) enum Comparison {
    Kept,
    /// The new host has not reported the disks.
    Pending,
    Replaced(String),
}

pub(crate) fn compare(old: Option<&Guest>, new: Option<&Guest>, policy: &Policy) -> Comparison {
    let Some(old) = old else {
        return Comparison::Kept;
    };
    let has_stores = old.nova_storage.is_some() && new.is_none_or(|it| it.nova_storage.is_some());
    let places = |guest: &Guest| {
        if has_stores {
            guest.nova_storage.clone()
        } else {
            guest.disks.clone()
        }
    };
    let is_local = |place: &str| place.starts_with(LOCAL_DISK) && !policy.evacuate_local_disks;
    let mut before = places(old).unwrap_or_default();
    before.retain(|place| is_shared_store(place) || is_local(place));
    if before.is_empty() {
        return Comparison::Kept;
    }
    let Some((new, after)) = new.and_then(|new| Some((new, places(new)?))) else {
        return Comparison::Pending;
    };
    let is_lost = |place: &&String| is_local(place) || !after.contains(place);
    if let Some(place) = before.iter().find(is_lost) {
        let after = after.join(", ");
        return Comparison::Replaced(format!("it had a disk on {place}, and now has {after}"));
    }
    match lost_cluster(old, new) {
        Some(monitors) => Comparison::Replaced(format!(
            "it had a disk on the Ceph cluster at {monitors}, and now has none"
        )),
        None => Comparison::Kept,
    }
}

/// Returns the monitors of a Ceph cluster that only the old guest uses. Pools of two clusters often have the same name,
/// but their monitors differ.
fn lost_cluster<'a>(old: &'a Guest, new: &Guest) -> Option<&'a String> {
    let hosts = |list: &String| {
        let host = |it: &str| it.rsplit_once(':').map_or(it, |it| it.0).to_owned();
        Vec::from_iter(list.split(',').map(host))
    };
    let now = Vec::from_iter(new.rbd_monitors.iter().flat_map(hosts));
    let are_known = |hosts: &[String]| !hosts.is_empty() && !hosts.iter().any(|it| it == "unknown");
    old.rbd_monitors.iter().find(|list| {
        let before = hosts(list);
        are_known(&before) && are_known(&now) && !before.iter().any(|it| now.contains(it))
    })
}
