//! Identifies where Nova stores instance disks other than Cinder volumes, so that the locations on two hosts can be
//! compared.
//!
//! An evacuation keeps such a disk only if the new host has the same RBD pool or the same shared directory.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use ha_model::storage_probe::is_shared_directory;

use super::nova_config::{ImageBackend, NovaConfig};
use super::{Backing, Resolver, sort_and_truncate};
use crate::pollsters::libvirt::domain::DiskSource;
use crate::pollsters::mounts::Mount;

/// Where Nova keeps disks on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::pollsters::libvirt) struct HostStorage {
    /// The storage locations.
    pub(in crate::pollsters::libvirt) stores: Vec<String>,
    pub(in crate::pollsters::libvirt) ceph_fsid: Option<String>,
}

impl Resolver {
    /// Determines where Nova stores disks on this host. Uses the locations of existing guest disks, or Nova's
    /// configuration if the host has no guest disks. Without either, the location is `unknown:nova_config`, which no
    /// guest has, so that no evacuation relies on this host.
    pub(in crate::pollsters::libvirt) fn host_storage<'a>(
        &self,
        guest_stores: impl Iterator<Item = &'a String>,
        config: Option<NovaConfig>,
    ) -> HostStorage {
        let mut stores = sort_and_truncate(guest_stores.cloned());
        if stores.is_empty() {
            stores = match &config {
                Some(config) => self.configured_storage(&config.backend),
                None => vec![Backing::Unknown("nova_config".to_owned()).text()],
            };
        }
        HostStorage {
            stores,
            ceph_fsid: config.and_then(|config| self.configured_ceph_fsid(&config)),
        }
    }

    /// Returns the storage locations in which this backend creates disks.
    fn configured_storage(&self, backend: &ImageBackend) -> Vec<String> {
        match backend {
            ImageBackend::Rbd { pool } => vec![Backing::Rbd(pool.clone()).text()],
            ImageBackend::Files(directory) => self.directory_storage(directory),
            ImageBackend::Lvm => vec![Backing::Local("lvm".to_owned()).text()],
        }
    }

    /// Returns the fsid (the unique ID) of the Ceph cluster in which Nova creates disks, if it uses one.
    fn configured_ceph_fsid(&self, config: &NovaConfig) -> Option<String> {
        match config.backend {
            ImageBackend::Rbd { .. } => config.ceph.read_as_nova(&self.container).ok()?.fsid,
            ImageBackend::Files(_) | ImageBackend::Lvm => None,
        }
    }

    /// Returns the storage locations of a disk of the instance with this UUID.
    pub(super) fn nova_storage(&self, disk: &DiskSource, uuid: &str) -> Vec<String> {
        match disk {
            DiskSource::File(path) => {
                let path = Path::new(path);
                self.ancestor_storage(path, levels_to_instances_directory(path, uuid))
            }
            DiskSource::Block(_) => self
                .disk_backing(disk)
                .iter()
                .map(describe_as_local)
                .collect(),
            DiskSource::Network { .. } | DiskSource::Other(_) => {
                self.disk_backing(disk).iter().map(Backing::text).collect()
            }
        }
    }

    /// Returns the storage locations of a directory.
    pub(super) fn directory_storage(&self, directory: &Path) -> Vec<String> {
        self.ancestor_storage(directory, 0)
    }

    /// Returns the host's mount point of a directory, if that is on shared storage.
    pub(super) fn shared_mount_point(&self, directory: &Path) -> Option<PathBuf> {
        let stores = self.directory_storage(directory);
        if !stores.iter().any(|store| is_shared_directory(store)) {
            return None;
        }
        let mount = self.mount(&self.resolve_host_path(directory)?)?;
        Some(mount.point.clone())
    }

    /// Returns the storage locations of the directory `levels_up` above `path`.
    ///
    /// For example, with `filer:/nova` mounted at `/mnt`, two levels above `/mnt/instances/UUID/disk` is
    /// `nfs:filer:/nova/instances`. A file system that is not shared is named by its disks, such as `local:sda`.
    fn ancestor_storage(&self, path: &Path, levels_up: usize) -> Vec<String> {
        let Some(host_path) = self.resolve_host_path(path) else {
            return Backing::unknown("file").iter().map(Backing::text).collect();
        };
        if let Some(mount) = self.mount(&host_path)
            && let Some(share) = NetworkShare::mounted_by(mount)
            && let Ok(path_in_mount) = host_path.strip_prefix(&mount.point)
        {
            // Going up stops at the mount point, which is the empty path here.
            let directory = path_in_mount
                .ancestors()
                .nth(levels_up)
                .unwrap_or(Path::new(""));
            return vec![share.location_of(directory)];
        }
        let backings = self.file_system_backing(&host_path);
        backings.iter().map(describe_as_local).collect()
    }
}

/// Returns the instances directory that holds a disk file of the instance with this UUID.
pub(super) fn instances_directory(disk: &Path, uuid: &str) -> Option<PathBuf> {
    let levels_up = levels_to_instances_directory(disk, uuid);
    disk.ancestors().nth(levels_up).map(Path::to_owned)
}

/// Returns 2 for Nova's layout, `INSTANCES/UUID/disk`. Any other file is taken to be directly in the directory.
fn levels_to_instances_directory(disk: &Path, uuid: &str) -> usize {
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

/// A mounted network file system.
struct NetworkShare<'m> {
    /// `nfs`, `glusterfs` or `cephfs`.
    kind: &'static str,
    /// The servers, separated by commas. A CephFS mount may name its cluster instead.
    servers: &'m str,
    /// The exported directory.
    export: &'m str,
    /// The part of the export that is mounted, which is a subdirectory in the case of a bind mount.
    mounted_directory: &'m Path,
}

impl<'m> NetworkShare<'m> {
    /// Parses the source of a mount. Returns `None` for any other type of file system.
    fn mounted_by(mount: &'m Mount) -> Option<Self> {
        let (kind, (servers, export)) = match mount.kind.as_str() {
            "nfs" | "nfs4" => ("nfs", mount.source.split_once(":/")?),
            "fuse.glusterfs" => ("glusterfs", mount.source.rsplit_once(':')?),
            "ceph" => ("cephfs", split_cephfs_source(&mount.source)?),
            _ => return None,
        };
        Some(NetworkShare {
            kind,
            servers,
            export,
            mounted_directory: &mount.root,
        })
    }

    /// Returns `KIND:SERVERS:/PATH` for a directory that is given relative to the mount point. `PATH` is the
    /// directory's path on the server, so hosts that mount different parts of the export get the same result.
    fn location_of(&self, directory: &Path) -> String {
        // A loopback NFS server is a different server on each host.
        if self.kind == "nfs" && is_loopback(self.servers) {
            return format!("local:nfs:{}:/{}", self.servers, self.export);
        }
        // Sort the servers, so that hosts that list them in different orders report the same location.
        let sorted_servers: BTreeSet<&str> = self.servers.split(',').collect();
        let servers = sorted_servers.into_iter().collect::<Vec<_>>().join(",");
        let names: Vec<&str> = Path::new(self.export)
            .components()
            .chain(self.mounted_directory.components())
            .chain(directory.components())
            .filter_map(|component| match component {
                Component::Normal(name) => name.to_str(),
                _ => None,
            })
            .collect();
        format!("{}:{servers}:/{}", self.kind, names.join("/"))
    }
}

/// Splits `USER@FSID.NAME=/PATH` or `MONITORS:/PATH` into the cluster and the path.
fn split_cephfs_source(source: &str) -> Option<(&str, &str)> {
    match source.split_once('@') {
        Some((_user, cluster_and_path)) => cluster_and_path.split_once('='),
        None => source.split_once(":/"),
    }
}

fn is_loopback(server: &str) -> bool {
    server == "localhost" || server.starts_with("127.") || server == "[::1]"
}
