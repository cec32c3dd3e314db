//! Finds the mounts on which an evacuation would fail or endanger a disk.

use std::collections::BTreeMap;

use super::reasons::{Finding, Reason};
use crate::{Guest, Host};

/// Returns a finding if a disk's locks would outlive its host. NFSv3 has no leases: the server keeps a lock until the
/// client boots, and QEMU refuses to open a locked image.
pub(super) fn lasting_locks(host: &Host, guest: &Guest) -> Option<Finding> {
    let disks = guest.disks.as_ref()?;
    let mount = host.nfs_mounts.iter().find(|mount| {
        let has_leases = mount.version.starts_with('4');
        // QEMU takes POSIX locks, which these two values keep on the client.
        let are_locks_local = matches!(mount.local_lock.as_str(), "all" | "posix");
        disks.contains(&mount.disk) && !has_leases && !are_locks_local
    })?;
    Some(Reason::NfsLocks.because(format!(
        "its disk is on {}, mounted with NFSv{} and locking, so its host's locks would outlive a fence and keep it \
         from starting elsewhere",
        mount.disk, mount.version
    )))
}

/// The paths under which the hosts have each shared instances directory, with one host for each path.
pub(super) struct InstancesPaths<'a>(BTreeMap<&'a String, BTreeMap<&'a String, &'a String>>);

impl<'a> InstancesPaths<'a> {
    pub(super) fn new(hosts: &'a BTreeMap<String, Host>) -> Self {
        let mut by_store: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (name, host) in hosts {
            let Some(path) = &host.instances_path else {
                continue;
            };
            for store in &host.hosting.nova_storage {
                by_store
                    .entry(store)
                    .or_default()
                    .entry(path)
                    .or_insert(name);
            }
        }
        InstancesPaths(by_store)
    }

    /// Returns a finding if another host has the guest's directory under another path. A returning nova-compute asks
    /// the new host about its own absolute path, and deletes the disks if that is not found.
    pub(super) fn mismatch(&self, host: &Host, guest: &Guest) -> Option<Finding> {
        let own_path = host.instances_path.as_ref()?;
        guest.shared_stores().find_map(|store| {
            let mut paths = self.0.get(store)?.iter();
            let (path, other) = paths.find(|(path, _)| **path != own_path)?;
            Some(Reason::InstancesPathDiffers.because(format!(
                "{other} has {store} at {path} instead of {own_path}, so after an evacuation to it, the old host \
                 would delete the disks when it boots, and is kept off"
            )))
        })
    }
}

/// For each store, a host that has it and whose nova-compute would run without its mount.
pub(super) struct UnguardedMounts<'a>(BTreeMap<&'a String, &'a String>);

impl<'a> UnguardedMounts<'a> {
    pub(super) fn new(hosts: &'a BTreeMap<String, Host>) -> Self {
        let mut by_store = BTreeMap::new();
        for (name, host) in hosts {
            if !host.safeguards.requires_mount {
                for store in &host.hosting.nova_storage {
                    by_store.entry(store).or_insert(name);
                }
            }
        }
        UnguardedMounts(by_store)
    }

    /// Returns a finding if any host with the guest's directory could deny having it. The guest may be evacuated there.
    pub(super) fn finding(&self, guest: &Guest) -> Option<Finding> {
        let directory = guest.shared_directory()?;
        let host = self.0.get(directory)?;
        Some(Reason::MountNotRequired.because(format!(
            "nova-compute on {host} does not depend on the mount of {directory}, so a returning host could delete the \
             disks"
        )))
    }
}
