//! Checks the state directory without writing to it: permissions, free space, file system, state file and spools.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_app::workers::within as run_with_timeout;
use ha_config::pipeline::{DeliveryPolicy, Publisher};
use ha_doctor::runner::Findings;
use ha_doctor::{Check, Code, Finding};
use ha_transport::publisher::spool::disk::{Used, folder_of, used};
use nix::sys::statvfs::{FsFlags, Statvfs, statvfs};

use super::Node;
use super::user::{AgentUser, MAKE_FILES, READ};
use crate::pollsters::mounts::Mount;
use crate::state;

/// Timeout for the file system operations of one check.
const DISK_TIMEOUT: Duration = Duration::from_secs(4);
/// Free space below which the check fails, since a write may fail at any moment.
const FREE_BYTES_FAIL: u64 = 1 << 20;
/// Free space below which the check warns.
const FREE_BYTES_WARN: u64 = 64 << 20;

const MIB: u64 = 1 << 20;

/// Runs the state directory and spool checks.
pub(super) fn check(node: &Node, findings: &Findings) {
    let directory = node.settings().state_path.clone();
    let name = directory.display().to_string();
    let user = node.user.as_ref().ok().cloned();
    // Use a separate thread, so that a hung disk blocks nothing else.
    let checked = run_with_timeout("state", DISK_TIMEOUT, move || {
        check_directory(&directory, user.as_ref())
    });
    let Ok(mut of_directory) = checked else {
        let found = format!(
            "the disk did not respond within {} s",
            DISK_TIMEOUT.as_secs()
        );
        findings.add(Code::state_disk_hung.found(found).about(&name));
        return;
    };
    // Without a user, the permissions were not checked. Report why.
    if let Err(unchecked) = node.user(Check::State) {
        of_directory.push(*unchecked);
    }
    for finding in of_directory {
        findings.add(finding.about(&name));
    }
    findings.extend(check_spools(node));
}

/// Checks the state directory's permissions, free space, file system and state file. Without `user`, permissions are
/// not checked. This may block on a hung disk.
fn check_directory(directory: &Path, user: Option<&AgentUser>) -> Vec<Finding> {
    let metadata = match fs::metadata(directory) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let missing = Code::state_missing.found("the directory does not exist yet");
            return vec![missing.filling("DIRECTORY", directory.display())];
        }
        Err(error) => return vec![Code::state_unchecked.found(error.to_string())],
    };
    let mut findings = Vec::new();
    let file_system = statvfs(directory);
    let is_read_only = file_system.is_ok_and(|stats| stats.flags().contains(FsFlags::ST_RDONLY));
    if let Some(user) = user {
        findings.push(if user.may(MAKE_FILES, &metadata) && !is_read_only {
            Code::state_writable.found(format!("writable by {user}"))
        } else {
            Code::state_read_only.found(format!("not writable by {user}"))
        });
    }
    findings.push(match file_system {
        Ok(stats) => check_free_space(&stats),
        Err(error) => Code::state_unchecked.found(format!("the free space is unknown: {error}")),
    });
    findings.extend(check_network_mount(directory));
    findings.push(check_state_file(directory, user));
    findings
}

/// Checks that the agent can read and parse its state file.
fn check_state_file(directory: &Path, user: Option<&AgentUser>) -> Finding {
    let (path, summary) = state::check(directory);
    if let Ok(metadata) = fs::metadata(&path)
        && let Some(user) = user
        && !user.may(READ, &metadata)
    {
        let found = format!("{} is not readable by {user}", path.display());
        return Code::state_file_unreadable.found(found);
    }
    let error = match summary {
        Ok(summary) => return Code::state_file_ok.found(summary),
        Err(error) => error,
    };
    let code = match error.kind() {
        // This process may not read the file, which does not mean that the agent cannot.
        io::ErrorKind::PermissionDenied => Code::state_unchecked,
        // A newer release wrote the file.
        io::ErrorKind::Unsupported => Code::state_file_newer,
        _ => Code::state_file_corrupt,
    };
    code.found(error.to_string())
}

fn check_free_space(stats: &Statvfs) -> Finding {
    let free_bytes = stats.blocks_available() * stats.fragment_size();
    let found = if free_bytes < MIB {
        "less than 1 MiB is free".to_owned()
    } else {
        format!("{} MiB are free", free_bytes / MIB)
    };
    if free_bytes < FREE_BYTES_FAIL {
        Code::state_disk_full.found(found)
    } else if free_bytes < FREE_BYTES_WARN {
        Code::state_space_low.found(found)
    } else {
        Code::state_space_ok.found(found)
    }
}

/// Warns if the state directory is on a network file system.
fn check_network_mount(directory: &Path) -> Option<Finding> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let directory = fs::canonicalize(directory).ok()?;
    let mount = Mount::of(&directory, &mounts).filter(Mount::is_over_a_network)?;
    Some(Code::state_on_network.found(format!(
        "is on the network file system {} from {}, which a storage outage may make unavailable",
        mount.kind, mount.source
    )))
}

/// Checks the disk spool of each RabbitMQ publisher that has the `queue` delivery policy.
fn check_spools(node: &Node) -> Vec<Finding> {
    let capacity = node.settings().publisher_notifier.spool_bytes();
    if capacity == 0 {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for publisher in node.publishers() {
        if let Publisher::Notifier(target) = publisher
            && matches!(target.policy, DeliveryPolicy::Queue(_))
        {
            let directory = folder_of(&node.settings().state_path, publisher.path());
            findings.push(check_spool(directory, capacity).about(publisher.path()));
        }
    }
    findings
}

/// Checks how full the spool in `directory` is, and whether it has corrupt segments. `capacity` is in bytes.
fn check_spool(directory: PathBuf, capacity: u64) -> Finding {
    let Ok(usage) = run_with_timeout("spool", DISK_TIMEOUT, move || used(&directory)) else {
        return Code::spool_disk_hung.found("the disk is not responding");
    };
    let Used { bytes, damaged } = match usage {
        Ok(usage) => usage,
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            return Code::spool_newer.found(error.to_string());
        }
        Err(error) => return Code::spool_unchecked.found(error.to_string()),
    };

    let used_mib = bytes.div_ceil(MIB);
    let capacity_mib = capacity / MIB;
    let found =
        format!("{used_mib} of {capacity_mib} MiB used by readings waiting for the message broker");
    if damaged > 0 {
        return Code::spool_damaged.found(format!(
            "{found}; {damaged} corrupt segments were quarantined"
        ));
    }
    if bytes > capacity / 2 {
        Code::spool_filling.found(found)
    } else {
        Code::spool_ok.found(found)
    }
}
