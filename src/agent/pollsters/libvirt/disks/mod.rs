//! Determines what an instance's disks are stored on, as `KIND:SOURCE` strings.
//!
//! Storage may be hung, so only the mount table, sysfs and paths on local disks are read. Whatever cannot be resolved
//! is `unknown`, never `local`.
//!
//! Examples are `rbd:vms` for a Ceph pool and `local:sda` for a local disk. Such a string is a *storage location*, or
//! *store*. Nova and libvirt may run in containers, and then name paths that differ from the host's. The option
//! `container_mounts` translates between the two.

mod block;
mod ceph_cluster;
mod ceph_conf;
pub(super) mod config_files;
mod directory_watch;
mod known_clusters;
mod nfs_mounts;
mod nova_config;
pub(crate) mod nova_files;
mod nova_storage;
mod rbd;
pub(crate) mod services;

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::{fs, slice};

use ha_config::ContainerMount;
use ha_model::FailReason;
use ha_model::storage_probe::is_shared_directory;

use self::block::BlockDevices;
pub(super) use self::directory_watch::DirectoryWatch;
pub(crate) use self::known_clusters::KnownClusters;
pub(super) use self::nfs_mounts::NfsMount;
pub(crate) use self::nova_config::NovaConfig;
pub(super) use self::nova_storage::HostStorage;
use self::nova_storage::instances_directory;
use self::services::Disks;
use super::domain::{self, DiskSource, Domain};
use super::link::LibvirtLink;
use super::sys::LibvirtConnection;
use crate::pollsters::mounts::Mount;

/// Maximum size in bytes of one instance's storage list, so that its state reading fits into a small datagram. Entries
/// beyond the limit are replaced by one `unknown` entry.
const LIST_BYTES_MAX: usize = 320;
/// Number of domain definitions read per request, so that each request ends within libvirt's timeout.
const DEFINITIONS_PER_REQUEST: usize = 64;
/// Maximum number of symbolic links to follow in one path.
const LINKS_MAX: usize = 8;
/// The directories in which Nova mounts volumes while they are in use: its default, and kolla-ansible's from 2026.2.
const NOVA_MOUNTS: [&str; 2] = ["/var/lib/nova/mnt", "/var/lib/nova-mnt"];

/// The backing storage of a disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Backing {
    Rbd(String),
    Nfs(String),
    Gluster(String),
    Iscsi(String),
    Local(String),
    Unknown(String),
}

impl Backing {
    fn unknown(what: &str) -> Vec<Self> {
        vec![Backing::Unknown(what.to_owned())]
    }

    fn is_local(&self) -> bool {
        matches!(self, Backing::Local(_))
    }

    fn text(&self) -> String {
        match self {
            Backing::Rbd(pool) => format!("rbd:{pool}"),
            Backing::Nfs(export) => format!("nfs:{export}"),
            Backing::Gluster(volume) => format!("glusterfs:{volume}"),
            Backing::Iscsi(target) => format!("iscsi:{target}"),
            Backing::Local(disk) => format!("local:{disk}"),
            Backing::Unknown(what) => format!("unknown:{what}"),
        }
    }
}

/// Returns the backing storage of a file, given its path without symbolic links.
pub(crate) fn of_mounted_file(path: &Path) -> Vec<String> {
    let backings = Resolver::new().file_system_backing(path);
    backings.iter().map(Backing::text).collect()
}

/// Returns the backing storage of a block device, given as `MAJOR:MINOR`.
pub(crate) fn of_device(number: &str) -> Vec<String> {
    let backings = Resolver::new().devices.by_number(number);
    backings.iter().map(Backing::text).collect()
}

/// Returns the backing storage of the guests' disks, each with its servers. For a known Ceph cluster, the servers are
/// its currently configured monitors. For other storage, they are the servers that the domain XML names.
pub(crate) fn of_guests(
    link: &mut LibvirtLink,
    container: &[ContainerMount],
    clusters: &KnownClusters,
) -> Result<Disks, FailReason> {
    let domains = read_domains(link)?;
    let resolver = Resolver::for_nova(container);
    let mut servers_by_storage = Disks::new();
    for domain in &domains {
        for disk in &domain.disk_sources {
            // A disk has one monitor list if it is on Ceph, and none otherwise.
            let monitor_lists = resolver.rbd_monitors(slice::from_ref(disk));
            let current_monitors = monitor_lists
                .first()
                .and_then(|monitor_list| clusters.current_monitors(&domain.uuid, monitor_list));
            let servers = current_monitors.unwrap_or_else(|| servers_in_xml(disk));
            for backing in resolver.disk_backing(disk) {
                let storage_servers = servers_by_storage.entry(backing.text()).or_default();
                storage_servers.extend(servers.iter().cloned());
            }
        }
    }
    Ok(servers_by_storage)
}

/// Returns the host's mount points of Nova's instances directories that are on shared storage.
pub(crate) fn shared_mount_points(
    link: &mut LibvirtLink,
    container: &[ContainerMount],
    config: Option<&NovaConfig>,
) -> Result<BTreeSet<PathBuf>, FailReason> {
    let resolver = Resolver::for_nova(container);
    let mut directories = BTreeSet::new();
    directories.extend(config.and_then(NovaConfig::directory).map(Path::to_owned));
    for domain in read_domains(link)? {
        directories.extend(resolver.report(&domain).directories);
    }
    Ok(directories
        .iter()
        .filter_map(|directory| resolver.shared_mount_point(directory))
        .collect())
}

/// Reads the definitions of all domains. Those that have vanished or cannot be parsed are skipped.
fn read_domains(link: &mut LibvirtLink) -> Result<Vec<Domain>, FailReason> {
    let states = link.ask(LibvirtConnection::states)?;
    let mut domains = Vec::new();
    for chunk in states.chunks(DEFINITIONS_PER_REQUEST) {
        let chunk = chunk.to_vec();
        let definitions: Vec<Option<String>> = link.ask(move |connection| {
            chunk
                .iter()
                .map(|state| connection.xml_of(state.uuid))
                .collect()
        })?;
        domains.extend(
            definitions
                .iter()
                .flatten()
                .filter_map(|xml| domain::parse(xml).ok()),
        );
    }
    Ok(domains)
}

/// Returns the servers that the domain XML names for a disk: the hosts of a network disk, or the portal of an iSCSI
/// device.
fn servers_in_xml(disk: &DiskSource) -> Vec<String> {
    match disk {
        DiskSource::Network { servers, .. } => servers.clone(),
        DiskSource::Block(path) => {
            // The link name of an iSCSI disk contains `ip-PORTAL-iscsi-`.
            if let Some((start, _)) = path.split_once("-iscsi-")
                && let Some((_, portal)) = start.rsplit_once("ip-")
            {
                vec![portal.to_owned()]
            } else {
                Vec::new()
            }
        }
        DiskSource::File(_) | DiskSource::Other(_) => Vec::new(),
    }
}

/// The storage details of one instance's disks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DiskReport {
    /// The backing storage of the writable disks, such as `rbd:vms`.
    pub(super) disks: Vec<String>,
    /// One comma-separated list of monitor addresses for each distinct set of Ceph monitors that the disks name.
    pub(super) rbd_monitors: Vec<String>,
    /// The fsid (the unique ID of a Ceph cluster) for each entry of `rbd_monitors`, from [`KnownClusters`].
    pub(super) rbd_fsids: Vec<String>,
    /// For each entry of `rbd_fsids`, some monitors that the configuration files give for that fsid.
    pub(super) rbd_configured_monitors: Vec<String>,
    /// Locations of the disks other than Cinder volumes and swap. An evacuation rebuilds these disks unless the new
    /// host can access them. Unlike in `disks`, a shared file system is named with its directory, such as
    /// `nfs:filer:/nova/instances`.
    pub(super) nova_storage: Vec<String>,
    /// Locations of the disks that Nova itself created, other than files. They show where Nova stores disks on this
    /// host.
    pub(super) non_file_storage: Vec<String>,
    /// For the disks that Nova created as files, the instances directories that hold them, such as
    /// `/var/lib/nova/instances`. The paths are those that Nova sees.
    pub(super) directories: BTreeSet<PathBuf>,
}

impl DiskReport {
    pub(super) fn is_in_shared_directory(&self) -> bool {
        self.nova_storage
            .iter()
            .any(|store| is_shared_directory(store))
    }
}

/// Sorts the entries and removes duplicates. Entries beyond [`LIST_BYTES_MAX`] are replaced by a single
/// `unknown:truncated`.
fn sort_and_truncate(entries: impl IntoIterator<Item = String>) -> Vec<String> {
    let distinct: BTreeSet<String> = entries.into_iter().collect();
    let mut kept = BTreeSet::new();
    let mut bytes = 0;
    for text in distinct {
        // Each entry counts as its text plus two bytes of overhead.
        bytes += text.len() + 2;
        if bytes > LIST_BYTES_MAX {
            kept.insert("unknown:truncated".to_owned());
            break;
        }
        kept.insert(text);
    }
    kept.into_iter().collect()
}

/// What one component of a path turns out to be.
enum PathEntry {
    /// Anything that exists on a local disk and is not a symlink.
    Plain,
    /// A symlink on a local disk, with its target.
    Symlink(PathBuf),
    /// It is not known to be on a local disk, or permission is denied.
    Inaccessible,
    /// It does not exist, or another error occurred.
    Missing,
}

/// Resolves disks against one snapshot of the mount table.
pub(super) struct Resolver {
    mounts: OnceCell<Vec<Mount>>,
    devices: BlockDevices,
    /// The mounts of the containers in which Nova and libvirt run.
    container: Vec<ContainerMount>,
}

impl Resolver {
    /// Creates a resolver for the host's own paths.
    fn new() -> Self {
        Self::for_nova(&[])
    }

    /// Creates a resolver for paths as Nova and libvirt see them, from inside their containers if they have any.
    pub(super) fn for_nova(container: &[ContainerMount]) -> Self {
        // kolla-ansible shares these directories with the host, wherever the rest of /var/lib/nova comes from.
        let volume_directories = NOVA_MOUNTS.map(|directory| ContainerMount {
            host: directory.into(),
            container: directory.into(),
        });
        Resolver {
            mounts: OnceCell::new(),
            devices: BlockDevices::new("/sys".into()),
            container: [&volume_directories, container].concat(),
        }
    }

    /// Resolves the backing storage of an instance's disks.
    pub(super) fn report(&self, domain: &Domain) -> DiskReport {
        let disks = self.backing_storage_list(&domain.disk_sources);
        let rbd_monitors = self.rbd_monitors(&domain.disk_sources);

        let mut all_locations = Vec::new();
        let mut non_file_locations = Vec::new();
        let mut directories = BTreeSet::new();
        for disk in &domain.nova_disks {
            let locations = self.nova_storage(disk, &domain.uuid);
            // Nova puts the instance's UUID into the path or name of each disk that it creates.
            let is_created_by_nova = disk.location().contains(&domain.uuid);
            if is_created_by_nova {
                match disk {
                    DiskSource::File(path) => {
                        directories.extend(instances_directory(Path::new(path), &domain.uuid));
                    }
                    _ => non_file_locations.extend(locations.iter().cloned()),
                }
            }
            all_locations.extend(locations);
        }
        DiskReport {
            disks,
            rbd_monitors,
            // The caller fills these in from `KnownClusters`.
            rbd_fsids: Vec::new(),
            rbd_configured_monitors: Vec::new(),
            nova_storage: sort_and_truncate(all_locations),
            non_file_storage: sort_and_truncate(non_file_locations),
            directories,
        }
    }

    /// Returns the backing storage of these disks, sorted and deduplicated. Local swap disks are omitted, because
    /// they hold nothing that survives a reboot.
    fn backing_storage_list(&self, disks: &[DiskSource]) -> Vec<String> {
        let mut entries = Vec::new();
        for disk in disks {
            for backing in self.disk_backing(disk) {
                let is_local_swap = disk.is_swap() && backing.is_local();
                if !is_local_swap {
                    entries.push(backing.text());
                }
            }
        }
        sort_and_truncate(entries)
    }

    /// Returns the backing storage of one disk. A RAID or device-mapper device can have several.
    fn disk_backing(&self, disk: &DiskSource) -> Vec<Backing> {
        match disk {
            DiskSource::File(path) => match self.resolve_host_path(Path::new(path)) {
                Some(path) => self.file_system_backing(&path),
                None => Backing::unknown("file"),
            },
            DiskSource::Block(path) => self.devices.by_path(path),
            DiskSource::Network {
                protocol,
                host,
                name,
                ..
            } => {
                let backing = network_backing(protocol, host.as_deref(), name);
                vec![backing.unwrap_or_else(|| Backing::Unknown(protocol.clone()))]
            }
            DiskSource::Other(kind) => Backing::unknown(kind),
        }
    }

    /// Returns the host's path, without symlinks, for a path that Nova or libvirt names.
    fn resolve_host_path(&self, path: &Path) -> Option<PathBuf> {
        self.resolve_symlinks(&ContainerMount::host_path(&self.container, path), LINKS_MAX)
    }

    /// Resolves the symlinks in `path` one component at a time, following at most `links_left` links. Only components
    /// on local disks are inspected, because an access to remote storage may hang.
    ///
    /// Returns `None` if the path appears to be local but cannot be confirmed, for example because it does not exist.
    /// libvirt may run in a container, where the same path refers to a different file, so calling it local could be
    /// wrong.
    fn resolve_symlinks(&self, path: &Path, links_left: usize) -> Option<PathBuf> {
        let mut prefix = PathBuf::new();
        let mut components = path.components();
        while let Some(component) = components.next() {
            if component == Component::ParentDir {
                // The prefix resolved so far contains no symlinks, so `..` refers to its parent directory.
                let parent = prefix.parent().unwrap_or(&prefix);
                return self.resolve_symlinks(&parent.join(components), links_left);
            }
            prefix.push(component);

            match self.inspect(&prefix) {
                PathEntry::Plain => {
                    let is_last_component = prefix == path;
                    // Existing on a local disk proves nothing below `NOVA_MOUNTS`, where a volume may just not be
                    // mounted at the moment.
                    if is_last_component && !is_below_nova_mounts(&prefix) {
                        return Some(prefix);
                    }
                }
                PathEntry::Symlink(target) if links_left > 0 => {
                    // Replace the link by its target, keep the remaining components, and start over.
                    prefix.pop();
                    let resolved = self.follow_link(&prefix, target.join(components));
                    return self.resolve_symlinks(&resolved, links_left - 1);
                }
                // Only root may search a container engine's volumes, so a path below `container_mounts` is accepted as
                // it is. `NOVA_MOUNTS` is excluded for the same reason as above.
                PathEntry::Inaccessible
                    if self.is_mounted_into_container(path) && !is_below_nova_mounts(path) =>
                {
                    return Some(path.to_owned());
                }
                PathEntry::Symlink(_) | PathEntry::Inaccessible | PathEntry::Missing => break,
            }
        }

        // The file's existence is unconfirmed. That is normal for remote storage, which is never inspected.
        if self.is_on_local_disk(path) {
            None
        } else {
            Some(path.to_owned())
        }
    }

    /// Returns what is at `path`, without following a final symlink or touching remote storage.
    fn inspect(&self, path: &Path) -> PathEntry {
        if !self.is_on_local_disk(path) {
            return PathEntry::Inaccessible;
        }
        match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_symlink() => match fs::read_link(path) {
                Ok(target) => PathEntry::Symlink(target),
                Err(_) => PathEntry::Missing,
            },
            Ok(_) => PathEntry::Plain,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => PathEntry::Inaccessible,
            Err(_) => PathEntry::Missing,
        }
    }

    /// Returns the host's path for the `target` of a symlink in `directory`.
    fn follow_link(&self, directory: &Path, mut target: PathBuf) -> PathBuf {
        // A link inside a container's mount names its target as the container sees it.
        if self.is_mounted_into_container(directory) {
            target = ContainerMount::host_path(&self.container, &target);
        }
        directory.join(target)
    }

    fn is_on_local_disk(&self, path: &Path) -> bool {
        self.file_system_backing(path).iter().all(Backing::is_local)
    }

    /// Whether this path of the host is visible inside the containers of Nova and libvirt.
    fn is_mounted_into_container(&self, path: &Path) -> bool {
        self.container
            .iter()
            .any(|mount| path.starts_with(&mount.host))
    }

    fn mounts(&self) -> &[Mount] {
        self.mounts.get_or_init(|| {
            let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
            Mount::parse_table(&String::from_utf8_lossy(&table))
        })
    }

    fn mount(&self, path: &Path) -> Option<&Mount> {
        Mount::containing(path, self.mounts())
    }

    /// Returns the backing storage of the file system that contains `path`, according to the mount table.
    fn file_system_backing(&self, path: &Path) -> Vec<Backing> {
        let Some(mount) = self.mount(path) else {
            return Backing::unknown("file");
        };
        match mount.kind.as_str() {
            "nfs" | "nfs4" => vec![Backing::Nfs(mount.source.clone())],
            // SERVER:VOLUME and SERVER:/VOLUME are the same.
            "fuse.glusterfs" => match mount.source.rsplit_once(':') {
                Some((server, volume)) => {
                    let volume = volume.trim_start_matches('/');
                    vec![Backing::Gluster(format!("{server}:/{volume}"))]
                }
                None => Backing::unknown(&mount.kind),
            },
            "ext2" | "ext3" | "ext4" | "xfs" => self.devices.by_number(&mount.device),
            // The device number of a Btrfs mount belongs to no real block device, so use the device's path instead.
            "btrfs" => self.devices.by_path(&mount.source),
            "tmpfs" => vec![Backing::Local("tmpfs".to_owned())],
            other => Backing::unknown(other),
        }
    }
}

fn is_below_nova_mounts(path: &Path) -> bool {
    NOVA_MOUNTS
        .iter()
        .any(|directory| path.starts_with(directory))
}

/// Returns the backing storage of a disk that QEMU accesses directly over the network.
fn network_backing(protocol: &str, host: Option<&str>, name: &str) -> Option<Backing> {
    match protocol {
        // POOL/IMAGE
        "rbd" => {
            let (pool, _image) = name.split_once('/')?;
            Some(Backing::Rbd(pool.to_owned()))
        }
        // IQN[/LUN]
        "iscsi" => Some(Backing::Iscsi(name.split('/').next()?.to_owned())),
        "nfs" => {
            let host = host?;
            let (export, _file) = name.rsplit_once('/')?;
            let export = export.trim_start_matches('/');
            Some(Backing::Nfs(if host.contains(':') {
                format!("[{host}]:/{export}")
            } else {
                format!("{host}:/{export}")
            }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
