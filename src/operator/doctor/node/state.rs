//! Checks the state directory without writing to it: permissions, free space, file system, state file and spools.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::{FsFlags, Statvfs, statvfs};

use super::Node;
use super::user::{AgentUser, MAKE_FILES, READ};
use crate::agent::pollsters::mounts::Mount;
use crate::agent::state;
use crate::app::workers::within;
use crate::config::pipeline::{DeliveryPolicy, Publisher};
use crate::operator::doctor::{About, Check, Finding};
use crate::transport::publisher::spool::disk::{Used, folder_of, used};

/// Timeout for the file system operations of one check.
const DISK_TIMEOUT: Duration = Duration::from_secs(4);
/// Free space below which the check fails, since a write may fail at any moment.
const FREE_BYTES_FAIL: u64 = 1 << 20;
/// Free space below which the check warns.
const FREE_BYTES_WARN: u64 = 64 << 20;

const MIB: u64 = 1 << 20;

/// The advice for a hung disk.
const HUNG_DISK_ADVICE: &str =
    "check the disk and the kernel log (`dmesg`); polling continues, but state is not saved";

/// Runs the state directory and spool checks.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    let directory = node.settings().state_path.clone();
    let name = directory.display().to_string();
    let user = node.user.as_ref().ok().cloned();
    // Use a separate thread, so that a hung disk blocks nothing else.
    let checked = within("state", DISK_TIMEOUT, move || {
        check_directory(&directory, user.as_ref())
    });
    let Ok(mut findings) = checked else {
        let seconds = DISK_TIMEOUT.as_secs();
        let about = Check::State.about(&name);
        return vec![about.fail(
            format!("the disk did not respond within {seconds} s"),
            HUNG_DISK_ADVICE,
        )];
    };
    findings.extend(spools(node));
    findings
}

fn check_directory(directory: &Path, user: Option<&AgentUser>) -> Vec<Finding> {
    let name = directory.display().to_string();
    let about = Check::State.about(&name);
    let found = match fs::metadata(directory) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let make = "create it for the agent's user: `install -d -m 750 -o USER DIRECTORY`";
            return vec![about.warn("the directory does not exist yet", make)];
        }
        Err(error) => return vec![about.unseen(error.to_string(), "run the check as root")],
    };
    let mut findings = Vec::new();
    let system = statvfs(directory);
    let is_read_only = system.is_ok_and(|system| system.flags().contains(FsFlags::ST_RDONLY));
    if let Some(user) = user {
        findings.push(match user.may(MAKE_FILES, &found) && !is_read_only {
            true => about.pass(format!("writable by {user}")),
            false => about.fail(
                format!("not writable by {user}"),
                "`chown` it to the agent's user and check that it is not mounted read-only; otherwise a \
                 storage outage that spans a restart is reported as unknown",
            ),
        });
    }
    findings.extend(system.ok().map(|system| free_space(about, &system)));
    findings.extend(network(about, directory));
    findings.push(file(about, directory, user));
    findings
}

/// Checks that the agent can read and parse its state file.
fn file(about: About<'_>, directory: &Path, user: Option<&AgentUser>) -> Finding {
    let (path, saved) = state::check(directory);
    let found = fs::metadata(&path);
    if let (Ok(found), Some(user)) = (&found, user)
        && !user.may(READ, found)
    {
        return about.fail(
            format!("{} is not readable by {user}", path.display()),
            "`chown` it to the agent's user; it may be left over from a test run as root",
        );
    }
    match saved {
        Ok(words) => about.pass(words),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            about.unseen(error.to_string(), "run the check as root")
        }
        Err(error) if error.kind() == io::ErrorKind::Unsupported => about.fail(
            error.to_string(),
            "install the release that wrote it; or, while storage is healthy, move the file away and restart the agent",
        ),
        Err(error) => about.fail(
            error.to_string(),
            "restart the agent; it renames a corrupt `agent.json` and records the gateways again as they \
             answer",
        ),
    }
}

fn free_space(about: About<'_>, system: &Statvfs) -> Finding {
    let free = system.blocks_available() * system.fragment_size();
    let found = match free {
        ..MIB => "less than 1 MiB is free".to_owned(),
        _ => format!("{} MiB are free", free / MIB),
    };
    let advice = "free up space on that file system so that the agent can save its state";
    match free < FREE_BYTES_FAIL {
        true => about.fail(found, advice),
        false => about.warn_if(free < FREE_BYTES_WARN, found, advice),
    }
}

/// Warns if the state directory is on a network file system.
fn network(about: About<'_>, directory: &Path) -> Option<Finding> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let directory = fs::canonicalize(directory).ok()?;
    let mount = Mount::of(&directory, &mounts).filter(Mount::is_over_a_network)?;
    Some(about.warn(
        format!(
            "is on the network file system {} from {}, which a storage outage may make unavailable",
            mount.kind, mount.source
        ),
        "move `state_path` to a local disk",
    ))
}

/// Checks the disk spool of each RabbitMQ publisher that has the `queue` delivery policy.
fn spools(node: &Node) -> Vec<Finding> {
    let capacity = node.settings().publisher_notifier.spool_bytes();
    let publishers = node.publishers().into_iter().filter(|_| capacity > 0);
    let spooled = publishers.filter_map(|publisher| match publisher {
        Publisher::Notifier(target) if matches!(target.policy, DeliveryPolicy::Queue(_)) => {
            Some(publisher.path())
        }
        _ => None,
    });
    let state_path = &node.settings().state_path;
    spooled
        .map(|path| spool(path, folder_of(state_path, path), capacity))
        .collect()
}

fn spool(path: &str, directory: PathBuf, capacity: u64) -> Finding {
    let about = Check::Spool.about(path);
    let Used { bytes, damaged } = match within("spool", DISK_TIMEOUT, move || used(&directory)) {
        Ok(Ok(used)) => used,
        Ok(Err(error)) if error.kind() == io::ErrorKind::Unsupported => {
            let advice = "install the release that wrote the spool; until then, undelivered readings are kept in memory only";
            return about.fail(error.to_string(), advice);
        }
        Ok(Err(error)) => return about.unseen(error.to_string(), "run the check as root"),
        Err(_) => return about.fail("the disk is not responding", HUNG_DISK_ADVICE),
    };
    let (waiting, capacity_mib) = (bytes.div_ceil(MIB), capacity / MIB);
    let found =
        format!("{waiting} of {capacity_mib} MiB used by readings waiting for the message broker");
    if damaged > 0 {
        return about.warn(
            format!("{found}; {damaged} corrupt segments were quarantined"),
            "check the disk, then delete the `.damaged` files; they cannot be sent",
        );
    }
    let advice = "restore the connection to the broker; when the spool is full, the oldest readings are dropped";
    about.warn_if(bytes > capacity / 2, found, advice)
}
