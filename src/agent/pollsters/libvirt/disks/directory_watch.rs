//! Watches Nova's instances directory for a mount that appears, disappears or fails.
//!
//! After an evacuation, the old host's nova-compute asks the new host whether it sees the instance's directory, and
//! deletes that directory if not. The decider must therefore learn within seconds that a host has lost its mount.
//!
//! The checks have a thread of their own, and only the I/O probe process touches the mount, so a hang delays no poll.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use ha_config::ContainerMount;
use ha_model::storage_probe::{UNAVAILABLE_STORE, is_shared_directory};
use parking_lot::Mutex;

use super::Resolver;
use crate::pollsters::Bell;
use crate::pollsters::storage::io_probe::{self, ReadResult};

/// The pause between two checks. Each costs the file server one or two requests.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a mount may hang before it counts as unavailable. A soft mount fails after such a hang.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Watches a set of directories until it is dropped.
pub(in crate::pollsters::libvirt) struct DirectoryWatch {
    shared: Arc<SharedState>,
    /// Dropping this sender ends the thread. It is `None` until there is a directory to watch.
    stop_on_drop: Option<Sender<()>>,
}

/// The state that the watch shares with its thread.
struct SharedState {
    /// How paths in Nova's container map to paths on the host.
    container: Vec<ContainerMount>,
    /// The watched directories, keyed by their path as Nova sees it.
    directories: Mutex<BTreeMap<PathBuf, Directory>>,
    has_changed: AtomicBool,
    /// The callback that wakes the pollster.
    waker: Bell,
}

/// The result of a directory's latest check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Directory {
    /// The directory's storage locations according to the mount table, such as `nfs:filer:/nova`.
    stores: Vec<String>,
    /// The shared storage that the directory was last seen on. It is kept after that storage is unmounted.
    last_share: Option<String>,
    /// Where the host had mounted that storage.
    last_mount_point: Option<PathBuf>,
    /// Why that storage is unavailable.
    fault: Option<String>,
}

impl DirectoryWatch {
    /// Creates a watch that calls `waker` after each change.
    pub(in crate::pollsters::libvirt) fn new(container: &[ContainerMount], waker: Bell) -> Self {
        let shared = SharedState {
            container: container.to_vec(),
            directories: Mutex::default(),
            has_changed: AtomicBool::new(false),
            waker,
        };
        DirectoryWatch {
            shared: Arc::new(shared),
            stop_on_drop: None,
        }
    }

    /// Replaces the set of directories. New ones are looked up in the mount table at once.
    pub(in crate::pollsters::libvirt) fn watch(&mut self, paths: &BTreeSet<PathBuf>) {
        let resolver = Resolver::for_nova(&self.shared.container);
        let mut directories = self.shared.directories.lock();
        directories.retain(|path, _| paths.contains(path));
        for path in paths {
            directories
                .entry(path.clone())
                .or_insert_with(|| Directory::default().locate(path, &resolver));
        }
        drop(directories);
        if self.stop_on_drop.is_none() && !paths.is_empty() {
            self.start_thread();
        }
    }

    /// Returns whether a directory has changed since the last call.
    pub(in crate::pollsters::libvirt) fn take_change(&self) -> bool {
        self.shared.has_changed.swap(false, Ordering::SeqCst)
    }

    /// Returns the directories' storage locations, with [`UNAVAILABLE_STORE`] for a lost mount.
    pub(in crate::pollsters::libvirt) fn stores(&self) -> Vec<String> {
        let mut stores = Vec::new();
        for directory in self.shared.directories.lock().values() {
            if directory.fault.is_some() {
                stores.push(UNAVAILABLE_STORE.to_owned());
            } else {
                stores.extend_from_slice(&directory.stores);
            }
        }
        stores
    }

    /// Returns the path of a directory that is shared, or was until it lost its mount.
    pub(in crate::pollsters::libvirt) fn shared_path(&self) -> Option<String> {
        let directories = self.shared.directories.lock();
        let (path, _) = directories
            .iter()
            .find(|(_, directory)| directory.last_share.is_some())?;
        // Nova's configuration may have a trailing slash, unlike the paths of disks. Rebuilding the path drops it.
        let path: PathBuf = path.components().collect();
        Some(path.to_string_lossy().into_owned())
    }

    /// Returns the host's mount points of the directories that are shared, or were until they lost their mount.
    pub(in crate::pollsters::libvirt) fn mount_points(&self) -> Vec<PathBuf> {
        let directories = self.shared.directories.lock();
        directories
            .values()
            .filter_map(|directory| directory.last_mount_point.clone())
            .collect()
    }

    /// Describes a lost mount, if there is one.
    pub(in crate::pollsters::libvirt) fn fault(&self) -> Option<String> {
        let directories = self.shared.directories.lock();
        directories.iter().find_map(|(path, directory)| {
            let fault = directory.fault.as_ref()?;
            Some(format!("{}: {fault}", path.display()))
        })
    }

    fn start_thread(&mut self) {
        let (sender, receiver) = mpsc::channel();
        let shared = Arc::clone(&self.shared);
        let run = move || {
            while receiver.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                shared.check_directories();
            }
        };
        match thread::Builder::new().name("mount watch".into()).spawn(run) {
            Ok(_) => self.stop_on_drop = Some(sender),
            Err(error) => tracing::warn!(%error, "failed to watch Nova's instances directory"),
        }
    }
}

impl SharedState {
    /// Checks every directory, and wakes the pollster if the state of one has changed.
    fn check_directories(&self) {
        // Work on a copy, because a check can block and must not hold the lock meanwhile.
        let directories = self.directories.lock().clone();
        for (path, before) in directories {
            let after = before.probe(&path, &Resolver::for_nova(&self.container));
            if after != before {
                let mut directories = self.directories.lock();
                // `watch` may have removed the directory in the meantime, so do not insert it again.
                if let Some(directory) = directories.get_mut(&path) {
                    *directory = after;
                }
                drop(directories);
                self.has_changed.store(true, Ordering::SeqCst);
                (self.waker)();
            }
        }
    }
}

impl Directory {
    /// Checks the mount table and whether the shared mount responds, and returns the directory's new state. This may
    /// block for [`TIMEOUT`].
    fn probe(&self, path: &Path, resolver: &Resolver) -> Self {
        let mut next = self.locate(path, resolver);
        let is_on_shared_storage = next.stores.iter().any(|store| is_shared_directory(store));
        if is_on_shared_storage && let Some(mount_point) = &next.last_mount_point {
            next.fault = match io_probe::stat(mount_point, TIMEOUT) {
                ReadResult::Done(..) => None,
                ReadResult::TimedOut => Some("the mount does not respond".to_owned()),
                ReadResult::IoError(error) => Some(error),
                // If the probe is inconclusive, for example for lack of permission, only the mount table is known.
                // A fault is then cleared if the mount has changed, and kept otherwise.
                ReadResult::Inconclusive(_) if next.stores != self.stores => None,
                ReadResult::Inconclusive(_) => self.fault.clone(),
            };
        }
        next
    }

    /// Returns the new state of the directory according to the mount table. A directory that was on shared storage and
    /// no longer is gets a fault.
    fn locate(&self, path: &Path, resolver: &Resolver) -> Self {
        let stores = resolver.directory_storage(path);
        if let Some(share) = stores.iter().find(|store| is_shared_directory(store)) {
            return Directory {
                last_share: Some(share.clone()),
                last_mount_point: resolver.shared_mount_point(path),
                fault: None,
                stores,
            };
        }
        let fault = self
            .last_share
            .as_ref()
            .map(|share| format!("{share} is no longer mounted"));
        Directory {
            last_share: self.last_share.clone(),
            last_mount_point: self.last_mount_point.clone(),
            fault,
            stores,
        }
    }
}
