//! Identifies the running agent's user, so that a check run by root evaluates the agent's permissions.

use std::fmt;
use std::fs::Metadata;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ha_app::instance_lock::{self, Role};
use ha_app::workers::within as run_with_timeout;
use ha_config::Settings;
use nix::unistd::{Uid, User};
use procfs_core::FromRead as _;
use procfs_core::process::Status;

/// Timeout for reading the lock file and the user database.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The bit of `CAP_DAC_OVERRIDE`, which bypasses file permissions.
const DAC_OVERRIDE: u64 = 1 << 1;
/// The bit of `CAP_NET_ADMIN`, which lets socket buffers exceed the system limit.
pub(super) const NET_ADMIN: u64 = 1 << 12;
/// The bit of `CAP_NET_RAW`, which permits raw sockets.
pub(super) const NET_RAW: u64 = 1 << 13;

/// The permission bit for reading a file.
pub(super) const READ: u32 = 0o4;
/// The permission bits for creating files in a directory: write and search.
pub(super) const MAKE_FILES: u32 = 0o3;

/// The credentials of the running agent or, if none is running, of the current process.
#[derive(Debug, Clone)]
pub(super) struct AgentUser {
    /// The agent's process ID, if it is running.
    pid: Option<u32>,
    uid: u32,
    gid: u32,
    name: String,
    groups: Vec<u32>,
    capabilities: u64,
}

impl AgentUser {
    /// Finds the agent's user through its lock file. The error explains why that failed.
    pub(super) fn find(settings: &Settings) -> Result<Self, String> {
        let state_path = settings.state_path.clone();
        let lookup = run_with_timeout("user", LOOKUP_TIMEOUT, move || {
            AgentUser::of_lock_holder(&state_path)
        });
        lookup
            .flatten()
            .map_err(|error| format!("failed to determine the agent's user: {error}"))
    }

    /// Reads the credentials of the process that holds the agent's lock, or of this process if none does.
    fn of_lock_holder(state_path: &Path) -> io::Result<Self> {
        let pid = instance_lock::holder(state_path, Role::Agent)?;
        let process = pid.map_or("self".to_owned(), |pid| pid.to_string());
        let Status {
            euid: uid,
            egid: gid,
            mut groups,
            capeff: capabilities,
            ..
        } = Status::from_file(format!("/proc/{process}/status")).map_err(io::Error::other)?;
        groups.push(gid);
        let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
        Ok(AgentUser {
            pid,
            uid,
            gid,
            name: user.map_or_else(|| uid.to_string(), |user| user.name),
            groups,
            capabilities,
        })
    }

    /// Whether these are the credentials of a running agent, rather than of the current process.
    pub(super) fn is_agent_running(&self) -> bool {
        self.pid.is_some()
    }

    /// Runs `task` with this user's identity. Only root can do so for another user.
    pub(super) fn run_as<T: Send>(&self, task: impl FnOnce() -> T + Send) -> io::Result<T> {
        use rustix::thread::{self, Gid};

        if Uid::effective().as_raw() == self.uid {
            return Ok(task());
        }
        // These calls affect only the new thread and any threads that it starts. The other checks keep their
        // privileges.
        let switch_user_and_run = || {
            let uid = thread::Uid::from_raw(self.uid);
            let gid = Gid::from_raw(self.gid);
            let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
            thread::set_thread_groups(&groups)?;
            thread::set_thread_res_gid(gid, gid, gid)?;
            // Change the user last, because that gives up the right to change the groups.
            thread::set_thread_res_uid(uid, uid, uid)?;
            Ok(task())
        };
        let joined = std::thread::scope(|scope| scope.spawn(switch_user_and_run).join());
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Whether the user has the `wanted` permission bits on a file or directory, by owner, group and mode. ACLs are
    /// ignored.
    pub(super) fn may(&self, wanted: u32, file: &Metadata) -> bool {
        // A mode has three bits each for the owner, the group and others, from high to low.
        let granted = if file.uid() == self.uid {
            file.mode() >> 6
        } else if self.groups.contains(&file.gid()) {
            file.mode() >> 3
        } else {
            file.mode()
        };
        self.has(DAC_OVERRIDE) || (granted & wanted) == wanted
    }

    /// Whether the user belongs to a group in this range of IDs.
    pub(super) fn is_in_group(&self, range: RangeInclusive<u32>) -> bool {
        self.groups.iter().any(|group| range.contains(group))
    }

    /// Whether the user has this effective capability.
    pub(super) fn has(&self, capability: u64) -> bool {
        self.capabilities & capability != 0
    }
}

impl fmt::Display for AgentUser {
    /// Describes the user, such as `the agent (process 812, user ceilometer)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pid {
            Some(pid) => write!(f, "the agent (process {pid}, user {})", self.name),
            None => write!(f, "user {} (no agent is running)", self.name),
        }
    }
}
