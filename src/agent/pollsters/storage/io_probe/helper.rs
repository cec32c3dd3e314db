//! Implements the I/O probe process: direct reads with a timeout, at most one at a time for each path.
//!
//! The thread of a timed-out read stays blocked. Until that read returns, new requests for the same path time out
//! immediately. If the path has moved to another mount, the blocked read is abandoned instead, because a read on a
//! replaced mount may hang forever.
//!
//! This is a separate process because a read from hung storage may be impossible to interrupt. A *direct* read
//! (`O_DIRECT`) bypasses the page cache, so its success shows that the storage itself responds.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ha_support::clock;
use nix::errno::Errno;
use nix::sys::{prctl, stat, statvfs};
use nix::unistd::{self, AccessFlags};
use parking_lot::Mutex;

use super::messages::{Access, ReadResult, Request, Response};
use crate::pollsters::libvirt::disks;
use crate::pollsters::mounts::Mount;
use crate::pollsters::storage_memory::PathLocation;

/// The name of the process.
pub(super) const NAME: &str = "ha-io-probe";

/// The size and alignment of a read, which suits 512-byte and 4 KiB sectors.
const BLOCK_BYTES: usize = 4096;
/// Maximum number of abandoned reads of one path that may still hang on replaced mounts. At this limit, probes of the
/// path are inconclusive.
const ABANDONED_READS_MAX: usize = 8;
/// Number of shorter waits into which a timeout is divided. If this process is paused, the pause consumes only one wait
/// instead of the whole timeout.
const TIMEOUT_STEPS: u32 = 10;

/// The probe state of one path.
#[derive(Default)]
struct PathState {
    /// The file that the last successful read opened, and its backing storage.
    last_success: Option<(FileIdentity, PathLocation)>,
    /// The read that has timed out and may still be blocked.
    stuck: Option<RunningRead>,
    /// The threads of reads that hang on mounts that have since been replaced.
    abandoned: Vec<JoinHandle<()>>,
}

/// A read that runs in its own thread, and the mount on which it was started.
struct RunningRead {
    thread: JoinHandle<()>,
    result: Receiver<io::Result<FileIdentity>>,
    mount: Option<Mount>,
}

/// Identifies a file that was read.
#[derive(PartialEq)]
struct FileIdentity {
    /// The path with symbolic links resolved.
    path: PathBuf,
    file_system: u64,
    /// The device number, if the file is a block device.
    device: Option<u64>,
}

/// Serves requests until the agent closes the pipe.
pub(crate) fn run() {
    if let Ok(name) = std::ffi::CString::new(NAME) {
        let _ = prctl::set_name(&name);
    }
    let mut paths: BTreeMap<(Access, PathBuf), Arc<Mutex<PathState>>> = BTreeMap::new();
    while let Some(request) = next_request() {
        let Request {
            id,
            access,
            path,
            timeout,
        } = request;
        // Each request gets a thread, so that a slow path does not delay the others.
        let state = Arc::clone(paths.entry((access, path.clone())).or_default());
        let serve = move || respond(id, state.lock().probe(access, &path, timeout));
        if let Err(error) = thread::Builder::new().spawn(serve) {
            respond(id, ReadResult::Inconclusive(error.to_string()));
        }
    }
}

/// Reads the next request from standard input. Returns `None` if the input has ended or is invalid.
fn next_request() -> Option<Request> {
    let line = io::stdin().lines().next()?.ok()?;
    serde_json::from_str(&line).ok()
}

fn respond(id: u64, result: ReadResult) {
    if let Ok(line) = serde_json::to_string(&Response { id, result }) {
        let _ = writeln!(io::stdout(), "{line}");
    }
}

impl PathState {
    /// Accesses the path in a new thread, and waits up to `timeout` for the result.
    fn probe(&mut self, access: Access, path: &Path, timeout: Duration) -> ReadResult {
        // Prefer the path that the last read resolved, because a symbolic link may lead to another mount.
        let mount = match &self.last_success {
            Some((file, _)) => mount_of(&file.path),
            None => mount_of(path),
        };

        self.release_stuck_read(mount.as_ref());
        if self.stuck.is_some() {
            // A new read would only block another thread.
            return ReadResult::TimedOut;
        }
        self.abandoned.retain(|thread| !thread.is_finished());
        if self.abandoned.len() >= ABANDONED_READS_MAX {
            return ReadResult::Inconclusive("too many reads hang on earlier mounts".to_owned());
        }

        let started = clock::now();
        let read = match RunningRead::start(access, path, mount) {
            Ok(read) => read,
            Err(error) => return ReadResult::Inconclusive(error.to_string()),
        };
        let Some(result) = read.wait(timeout) else {
            self.stuck = Some(read);
            return ReadResult::TimedOut;
        };
        match result {
            Ok(file) => self.record_success(file, clock::now() - started),
            Err(error) if self.is_storage_failure(access, &error) => {
                ReadResult::IoError(error.to_string())
            }
            Err(error) => ReadResult::Inconclusive(error.to_string()),
        }
    }

    /// Clears `stuck` if that read has returned meanwhile, or abandons the read if its mount has been replaced.
    fn release_stuck_read(&mut self, current_mount: Option<&Mount>) {
        let Some(read) = self.stuck.take() else {
            return;
        };
        if !read.is_blocked() {
            return;
        }
        let is_mount_replaced = current_mount.is_some() && current_mount != read.mount.as_ref();
        if is_mount_replaced {
            self.abandoned.push(read.thread);
        } else {
            self.stuck = Some(read);
        }
    }

    /// Whether an error is a failure of the storage, rather than a local problem such as a missing file.
    fn is_storage_failure(&self, access: Access, error: &io::Error) -> bool {
        // When CephFS evicts a client (ends its session and blocks it), the client's accesses fail with "permission
        // denied". An agent that simply lacks the permission gets the same error, so a denial counts as an eviction
        // only after an earlier access has succeeded.
        let is_evicted = access == Access::Stat
            && error.kind() == io::ErrorKind::PermissionDenied
            && self.last_success.is_some();
        is_io_error(error) || is_stale(error) || is_evicted
    }

    /// Records a successful access. The backing storage is looked up again only if the path now leads to another file.
    fn record_success(&mut self, file: FileIdentity, took: Duration) -> ReadResult {
        let location = match self.last_success.take() {
            Some((before, location)) if before == file => Some(location),
            _ => locate(&file),
        };
        let Some(location) = location else {
            return ReadResult::Inconclusive("failed to read the mount table".to_owned());
        };
        self.last_success = Some((file, location.clone()));
        ReadResult::Done(took, location)
    }
}

impl RunningRead {
    fn start(access: Access, path: &Path, mount: Option<Mount>) -> io::Result<Self> {
        let (sender, result) = mpsc::channel();
        let path = path.to_owned();
        let thread_mount = mount.clone();
        let thread = thread::Builder::new().spawn(move || {
            let outcome = match access {
                Access::Read => read_on_mount(&path, thread_mount.as_ref()),
                Access::Stat | Access::Recheck => stat_mount(&path),
            };
            // The receiver is gone if this read was abandoned.
            let _ = sender.send(outcome);
        })?;
        Ok(RunningRead {
            thread,
            result,
            mount,
        })
    }

    /// Waits for the result. Returns `None` after `timeout`.
    fn wait(&self, timeout: Duration) -> Option<io::Result<FileIdentity>> {
        let step = timeout / TIMEOUT_STEPS;
        (0..TIMEOUT_STEPS).find_map(|_| self.result.recv_timeout(step).ok())
    }

    /// Whether the read has still not returned. A late result is discarded.
    fn is_blocked(&self) -> bool {
        matches!(self.result.try_recv(), Err(TryRecvError::Empty))
    }
}

/// Reads the first block of a file on this mount. Fails with a stale handle only if the whole mount is unusable.
fn read_on_mount(path: &Path, mount: Option<&Mount>) -> io::Result<FileIdentity> {
    let error = match read_first_block(path) {
        Ok(file) => return Ok(file),
        Err(error) => error,
    };
    // Two errors can mean that the server has removed the export, but can also concern just this file. It is stale for
    // a moment when someone replaces it, and unreadable after a `chmod`. Checking the mount tells the cases apart.
    let is_ambiguous = is_stale(&error) || error.kind() == io::ErrorKind::PermissionDenied;
    if !is_ambiguous {
        return Err(error);
    }
    let kind = if mount.is_some_and(has_lost_its_export) {
        io::ErrorKind::StaleNetworkFileHandle
    } else {
        io::ErrorKind::Other
    };
    Err(io::Error::new(kind, error.to_string()))
}

/// Whether the server no longer serves this mount to this host.
fn has_lost_its_export(mount: &Mount) -> bool {
    match statvfs::statvfs(&mount.point) {
        Err(Errno::ESTALE) => true,
        // Linux's NFS server returns `EACCES` if it exports nothing else to this host. That refusal also affects the
        // guests, except in two cases: it may concern only the agent's own Kerberos ticket, or the agent may lack
        // permission to search a local directory above the mount point.
        Err(Errno::EACCES) => {
            // With `sec=sys`, the mount does not use Kerberos, which rules out the first case.
            let authorizes_by_host = mount.is_nfs() && mount.option("sec") == Some("sys");
            let is_parent_searchable = mount
                .point
                .parent()
                .is_some_and(|parent| unistd::access(parent, AccessFlags::X_OK).is_ok());
            authorizes_by_host && is_parent_searchable
        }
        _ => false,
    }
}

fn is_stale(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StaleNetworkFileHandle
}

/// Reads the first block of a regular file or block device with direct I/O.
fn read_first_block(path: &Path) -> io::Result<FileIdentity> {
    // Checked before opening, which has side effects on some character devices.
    let kind = fs::metadata(path)?.file_type();
    if !kind.is_file() && !kind.is_block_device() {
        return Err(io::Error::other("not a regular file or block device"));
    }
    let explain_einval = |error: io::Error| match error.raw_os_error() {
        Some(libc::EINVAL) => io::Error::other("its file system does not support direct I/O"),
        _ => error,
    };
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(libc::O_DIRECT);
    let file = options.open(path).map_err(explain_einval)?;
    // Direct I/O needs an aligned buffer, and one of twice the size always contains an aligned block.
    let mut buffer = vec![0; 2 * BLOCK_BYTES];
    let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
    let block = buffer.get_mut(start..start.saturating_add(BLOCK_BYTES));
    let bytes_read = file
        .read_at(block.unwrap_or_default(), 0)
        .map_err(explain_einval)?;
    if bytes_read == 0 {
        let error = "the file is empty, so reading it does not reach the storage";
        return Err(io::Error::other(error));
    }
    let metadata = file.metadata()?;
    Ok(FileIdentity {
        path: fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?,
        file_system: metadata.dev(),
        device: kind.is_block_device().then(|| metadata.rdev()),
    })
}

fn stat_mount(mount_point: &Path) -> io::Result<FileIdentity> {
    // A client may answer stat(2) from its cache, but always asks the server for statfs(2).
    statvfs::statvfs(mount_point)?;
    Ok(FileIdentity {
        path: mount_point.to_owned(),
        file_system: fs::metadata(mount_point)?.dev(),
        device: None,
    })
}

/// Returns whether an error indicates a storage failure. Besides `EIO`, this covers the errors from the block layer,
/// soft NFS mounts, blocklisted Ceph clients and FUSE mounts whose daemon has exited.
fn is_io_error(error: &io::Error) -> bool {
    matches!(
        Errno::from_raw(error.raw_os_error().unwrap_or_default()),
        Errno::EIO
            | Errno::EREMOTEIO
            | Errno::ENOLINK
            | Errno::ETIMEDOUT
            | Errno::EHOSTDOWN
            | Errno::ESHUTDOWN
            | Errno::ENOTCONN
            | Errno::ECONNABORTED
    )
}

fn mount_of(path: &Path) -> Option<Mount> {
    let table = fs::read("/proc/self/mountinfo").ok()?;
    Mount::of(path, &String::from_utf8_lossy(&table))
}

/// Returns a file's mount point and backing storage, or `None` if its mount cannot be found.
fn locate(file: &FileIdentity) -> Option<PathLocation> {
    Some(match file.device {
        Some(device) => PathLocation {
            mount_point: None,
            disks: disks::of_device(&format!("{}:{}", stat::major(device), stat::minor(device))),
        },
        None => PathLocation {
            mount_point: Some(mount_of(&file.path)?.point.to_string_lossy().into_owned()),
            disks: disks::of_mounted_file(&file.path),
        },
    })
}
