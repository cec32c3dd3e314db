//! Determines what an instance's disks are stored on, as `KIND:SOURCE` strings.
//!
//! Storage may be hung, so only the mount table, sysfs and paths on local disks are read. Whatever cannot be resolved
//! is `unknown`, never `local`.

mod block;
mod rbd;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use self::block::BlockDevices;
use super::domain::{DiskSource, Domain};
use crate::pollsters::mounts::Mount;

/// The most bytes in one instance's list, so that its state fits a small datagram. An `unknown` entry replaces the rest.
const LIST_BYTES_MAX: usize = 320;
/// The most symbolic links followed in one path.
const LINKS_MAX: usize = 8;
/// Where Nova mounts volumes, and only while they are in use.
const NOVA_MOUNTS: &str = "/var/lib/nova/mnt";

/// What a disk is stored on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Backing {
    Rbd(String),
    Nfs(String),
    Iscsi(String),
    Local(String),
    Unknown(String),
}

impl Backing {
    fn unknown(what: &str) -> Vec<Self> {
        vec![Backing::Unknown(what.to_owned())]
    }

    fn text(&self) -> String {
        match self {
            Backing::Rbd(pool) => format!("rbd:{pool}"),
            Backing::Nfs(export) => format!("nfs:{export}"),
            Backing::Iscsi(target) => format!("iscsi:{target}"),
            Backing::Local(disk) => format!("local:{disk}"),
            Backing::Unknown(what) => format!("unknown:{what}"),
        }
    }
}

/// What a file is stored on, given its path without symbolic links.
pub(crate) fn of_mounted_file(path: &Path) -> Vec<String> {
    let backings = Resolver::new().file_system(path);
    backings.iter().map(Backing::text).collect()
}

/// What is behind a block device, given as `MAJOR:MINOR`.
pub(crate) fn of_device(number: &str) -> Vec<String> {
    let backings = Resolver::new().devices.by_number(number);
    backings.iter().map(Backing::text).collect()
}

/// What the disks of these domains are stored on, each with the `HOST[:PORT]` of the servers that the domains name.
pub(crate) fn with_servers(domains: &[Domain]) -> BTreeMap<String, BTreeSet<String>> {
    let resolver = Resolver::new();
    let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for disk in domains.iter().flat_map(|domain| &domain.disk_sources) {
        for backing in resolver.resolve(disk) {
            let known = found.entry(backing.text()).or_default();
            known.extend(servers(disk));
        }
    }
    found
}

fn servers(disk: &DiskSource) -> Vec<String> {
    match disk {
        DiskSource::Network { servers, .. } => servers.clone(),
        DiskSource::Block(path) => {
            let portal = || path.split_once("-iscsi-")?.0.rsplit_once("ip-");
            Vec::from_iter(portal().map(|(_, portal)| portal.to_owned()))
        }
        DiskSource::File(_) | DiskSource::Other(_) => Vec::new(),
    }
}

/// Resolves disks against one snapshot of the mount table.
pub(super) struct Resolver {
    mounts: OnceCell<Vec<Mount>>,
    devices: BlockDevices,
}

impl Resolver {
    pub(super) fn new() -> Self {
        Resolver {
            mounts: OnceCell::new(),
            devices: BlockDevices::new("/sys".into()),
        }
    }

    /// The distinct backings of these disks, sorted.
    pub(super) fn describe(&self, disks: &[DiskSource]) -> Vec<String> {
        let backings: BTreeSet<Backing> = disks.iter().flat_map(|it| self.resolve(it)).collect();
        let mut bytes = 0;
        let texts = backings.iter().map(Backing::text).map(|text| {
            bytes += text.len() + 2;
            match bytes <= LIST_BYTES_MAX {
                true => text,
                false => "unknown:truncated".to_owned(),
            }
        });
        texts.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn resolve(&self, disk: &DiskSource) -> Vec<Backing> {
        match disk {
            DiskSource::File(path) => self.file(Path::new(path), LINKS_MAX),
            DiskSource::Block(path) => self.devices.by_path(path),
            DiskSource::Network {
                protocol,
                host,
                name,
                ..
            } => {
                let backing = network(protocol, host.as_deref(), name);
                vec![backing.unwrap_or_else(|| Backing::Unknown(protocol.clone()))]
            }
            DiskSource::Other(kind) => Backing::unknown(kind),
        }
    }

    /// A file is local only if it exists here and every step of its path is local. libvirt may run in a container,
    /// where the same path means something else.
    fn file(&self, path: &Path, links_left: usize) -> Vec<Backing> {
        let is_local = |all: &[Backing]| all.iter().all(|it| matches!(it, Backing::Local(_)));
        let mut walked = PathBuf::new();
        let mut components = path.components();
        while let Some(component) = components.next() {
            if component == Component::ParentDir {
                // The part already walked has no links.
                let parent = walked.parent().unwrap_or(&walked);
                return self.file(&parent.join(components), links_left);
            }
            walked.push(component);
            if !is_local(&self.file_system(&walked)) {
                break;
            }
            let Ok(found) = fs::symlink_metadata(&walked) else {
                break;
            };
            if found.is_symlink() {
                let (Ok(target), Some(left)) = (fs::read_link(&walked), links_left.checked_sub(1))
                else {
                    break;
                };
                walked.pop();
                return self.file(&walked.join(target).join(components), left);
            }
            if found.is_file() && !walked.starts_with(NOVA_MOUNTS) {
                return self.file_system(&walked);
            }
        }
        match self.file_system(path) {
            backings if is_local(&backings) => Backing::unknown("file"),
            backings => backings,
        }
    }

    fn file_system(&self, path: &Path) -> Vec<Backing> {
        let mounts = self.mounts.get_or_init(|| {
            let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
            Mount::all(&String::from_utf8_lossy(&table))
        });
        let Some(mount) = Mount::among(path, mounts) else {
            return Backing::unknown("file");
        };
        match mount.kind.as_str() {
            "nfs" | "nfs4" => vec![Backing::Nfs(mount.source.clone())],
            "ext2" | "ext3" | "ext4" | "xfs" => self.devices.by_number(&mount.device),
            // Its mounts have anonymous device numbers.
            "btrfs" => self.devices.by_path(&mount.source),
            "tmpfs" => vec![Backing::Local("tmpfs".to_owned())],
            other => Backing::unknown(other),
        }
    }
}

/// A disk that QEMU accesses over the network itself.
fn network(protocol: &str, host: Option<&str>, name: &str) -> Option<Backing> {
    match protocol {
        // POOL/IMAGE
        "rbd" => Some(Backing::Rbd(name.split_once('/')?.0.to_owned())),
        // IQN[/LUN]
        "iscsi" => Some(Backing::Iscsi(name.split('/').next()?.to_owned())),
        "nfs" => {
            let host = host?;
            let (export, _file) = name.rsplit_once('/')?;
            let export = export.trim_start_matches('/');
            Some(Backing::Nfs(match host.contains(':') {
                true => format!("[{host}]:/{export}"),
                false => format!("{host}:/{export}"),
            }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
