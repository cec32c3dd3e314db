//! Identifies where Nova stores instance disks other than Cinder volumes, so that the locations on two hosts can be
//! compared.
//!
//! An evacuation keeps such a disk only if the new host has the same RBD pool or the same shared directory.
//!
//! A *storage location*, or *store*, is a string such as `rbd:vms`, `nfs:filer:/nova/instances` or `local:sda`.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use super::nova_config::{ImageBackend, NovaConfig};
use super::{Backing, Resolver, bounded};
use crate::pollsters::libvirt::domain::DiskSource;
use crate::pollsters::mounts::Mount;

/// Where Nova keeps disks on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::pollsters::libvirt) struct HostStorage {
    /// The storage locations; empty if unknown.
    pub(in crate::pollsters::libvirt) stores: Vec<String>,
    pub(in crate::pollsters::libvirt) ceph_fsid: Option<String>,
}

impl Resolver {
    /// Determines where Nova stores disks on this host. Uses the locations of existing guest disks, or Nova's
    /// configuration if the host has no guest disks.
    pub(in crate::pollsters::libvirt) fn host_storage<'a>(
        &self,
        guest_stores: impl Iterator<Item = &'a String>,
        config: Option<NovaConfig>,
    ) -> HostStorage {
        let mut stores = bounded(guest_stores.cloned());
        if stores.is_empty() {
            stores = match config.as_ref().map(|config| &config.backend) {
                Some(ImageBackend::Rbd { pool }) => vec![Backing::Rbd(pool.clone()).text()],
                Some(ImageBackend::Files(directory)) => self.directory_storage(directory),
                Some(ImageBackend::Lvm) => vec![Backing::Local("lvm".to_owned()).text()],
                None => Vec::new(),
            };
        }
        let ceph_fsid = match config {
            Some(NovaConfig {
                backend: ImageBackend::Rbd { .. },
                ceph,
            }) => ceph
                .read_as_nova(&self.container)
                .ok()
                .and_then(|cluster| cluster.fsid),
            _ => None,
        };
        HostStorage { stores, ceph_fsid }
    }

    /// Returns the storage locations of a disk of the instance with this UUID.
    pub(super) fn nova_storage(&self, disk: &DiskSource, uuid: &str) -> Vec<String> {
        match disk {
            DiskSource::File(path) => {
                let path = Path::new(path);
                self.ancestor_storage(path, depth(path, uuid))
            }
            DiskSource::Block(_) => self.resolve(disk).iter().map(describe_as_local).collect(),
            DiskSource::Network { .. } | DiskSource::Other(_) => {
                self.resolve(disk).iter().map(Backing::text).collect()
            }
        }
    }

    /// Returns the storage locations of a directory.
    pub(super) fn directory_storage(&self, directory: &Path) -> Vec<String> {
        self.ancestor_storage(directory, 0)
    }

    /// Returns the storage locations of the directory `levels` above `path`.
    fn ancestor_storage(&self, path: &Path, levels: usize) -> Vec<String> {
        let Some(path) = self.locate(path) else {
            return Backing::unknown("file").iter().map(Backing::text).collect();
        };
        let shared = self.mount(&path).and_then(|mount| {
            let below = path.strip_prefix(&mount.point).ok()?;
            // Go up by `levels`, but not beyond the mount point.
            let directory = below.ancestors().take(levels + 1).last()?;
            shared_directory(mount, directory)
        });
        match shared {
            Some(directory) => vec![directory],
            None => self
                .file_system(&path)
                .iter()
                .map(describe_as_local)
                .collect(),
        }
    }
}

/// Returns how many levels a disk of the instance with this UUID is below the instances directory.
pub(super) fn depth(disk: &Path, uuid: &str) -> usize {
    let is_in_own_directory = disk.parent().is_some_and(|parent| parent.ends_with(uuid));
    if is_in_own_directory { 2 } else { 1 }
}

/// Formats the backing storage as local. A file system or logical volume belongs to a single host, even if it is on a
/// LUN or a mapped RBD image.
fn describe_as_local(backing: &Backing) -> String {
    match backing {
        Backing::Local(_) | Backing::Unknown(_) => backing.text(),
        _ => format!("local:{}", backing.text()),
    }
}

/// Returns `KIND:SERVER:/DIRECTORY` for a shared directory, independent of which part of the export is mounted.
fn shared_directory(mount: &Mount, below: &Path) -> Option<String> {
    let (kind, (server, export)) = match mount.kind.as_str() {
        "nfs" | "nfs4" => ("nfs", mount.source.split_once(":/")?),
        "fuse.glusterfs" => ("glusterfs", mount.source.rsplit_once(':')?),
        // USER@FSID.NAME=/PATH, or MONITORS:/PATH
        "ceph" => match mount.source.split_once('@') {
            Some((_user, rest)) => ("cephfs", rest.split_once('=')?),
            None => ("cephfs", mount.source.split_once(":/")?),
        },
        _ => return None,
    };
    // Sort the servers, so that hosts that list them in different orders report the same location.
    let servers: BTreeSet<&str> = server.split(',').collect();
    let servers = servers.into_iter().collect::<Vec<_>>().join(",");
    // A loopback NFS server is a different server on each host.
    let is_loopback = server == "localhost" || server.starts_with("127.") || server == "[::1]";
    if kind == "nfs" && is_loopback {
        return Some(format!("local:nfs:{server}:/{export}"));
    }
    let names: Vec<&str> = Path::new(export)
        .components()
        .chain(mount.root.components())
        .chain(below.components())
        .filter_map(|component| match component {
            Component::Normal(name) => name.to_str(),
            _ => None,
        })
        .collect();
    Some(format!("{kind}:{servers}:/{}", names.join("/")))
}
