//! Checks the state directory without writing to it: permissions, free space, file system, state file and spools.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::{FsFlags, Statvfs, statvfs};

use super::Node;
use super::user::{AgentUser, MAKE_FILES, READ};
use crate::agent::state;
use crate::doctor::{About, Check, Finding};
use crate::pipeline::{Policy, Publisher};
use crate::pollsters::mounts::Mount;
use crate::program::workers::within;
use crate::publisher::spool::disk::{Used, folder_of, used};

/// How long the disk may take to answer all questions.
const DISK_LIMIT: Duration = Duration::from_secs(4);
/// With less room a write may fail at any moment.
const ROOM_LEAST: u64 = 1 << 20;
/// With less room somebody should make some.
const ROOM_CALM: u64 = 64 << 20;

const MIB: u64 = 1 << 20;

/// What to do about a disk that hangs.
const HANGS: &str =
    "check the disk and the kernel log (`dmesg`); polling continues, but state is not saved";

/// Looks at it.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    let folder = node.settings().state_path.clone();
    let name = folder.display().to_string();
    let user = node.user.as_ref().ok().cloned();
    // A disk that hangs keeps its thread, and nobody else.
    let looked = within("state", DISK_LIMIT, move || {
        check_folder(&folder, user.as_ref())
    });
    let Ok(mut findings) = looked else {
        let seconds = DISK_LIMIT.as_secs();
        let about = Check::State.about(&name);
        return vec![about.fail(
            format!("the disk did not respond within {seconds} s"),
            HANGS,
        )];
    };
    findings.extend(spools(node));
    findings
}

fn check_folder(folder: &Path, user: Option<&AgentUser>) -> Vec<Finding> {
    let name = folder.display().to_string();
    let about = Check::State.about(&name);
    let found = match fs::metadata(folder) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let make = "create it for the agent's user: `install -d -m 750 -o USER DIRECTORY`";
            return vec![about.warn("the directory does not exist yet", make)];
        }
        Err(error) => return vec![about.unseen(error.to_string(), "run the check as root")],
    };
    let mut findings = Vec::new();
    let system = statvfs(folder);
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
    findings.extend(system.ok().map(|system| room(about, &system)));
    findings.extend(network(about, folder));
    findings.push(file(about, folder, user));
    findings
}

/// What the agent remembers, and whether it can read it again.
fn file(about: About<'_>, folder: &Path, user: Option<&AgentUser>) -> Finding {
    let (path, saved) = state::check(folder);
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

fn room(about: About<'_>, system: &Statvfs) -> Finding {
    let free = system.blocks_available() * system.fragment_size();
    let found = match free {
        ..MIB => "less than 1 MiB is free".to_owned(),
        _ => format!("{} MiB are free", free / MIB),
    };
    let advice = "free up space on that file system so that the agent can save its state";
    match free < ROOM_LEAST {
        true => about.fail(found, advice),
        false => about.warn_if(free < ROOM_CALM, found, advice),
    }
}

/// Warns where the directory is itself on a network's storage.
fn network(about: About<'_>, folder: &Path) -> Option<Finding> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let folder = fs::canonicalize(folder).ok()?;
    let mount = Mount::of(&folder, &mounts).filter(Mount::is_over_a_network)?;
    Some(about.warn(
        format!(
            "is on the network file system {} from {}, which a storage outage may make unavailable",
            mount.kind, mount.source
        ),
        "move `state_path` to a local disk",
    ))
}

/// What waits on the disk for the message broker.
fn spools(node: &Node) -> Vec<Finding> {
    let most = node.settings().publisher_notifier.spool_bytes();
    let publishers = node.publishers().into_iter().filter(|_| most > 0);
    let spooled = publishers.filter_map(|publisher| match publisher {
        Publisher::Notifier(target) if matches!(target.policy, Policy::Queue(_)) => {
            Some(publisher.path())
        }
        _ => None,
    });
    let state_path = &node.settings().state_path;
    spooled
        .map(|path| spool(path, folder_of(state_path, path), most))
        .collect()
}

fn spool(path: &str, folder: PathBuf, most: u64) -> Finding {
    let about = Check::Spool.about(path);
    let Used { bytes, damaged } = match within("spool", DISK_LIMIT, move || used(&folder)) {
        Ok(Ok(used)) => used,
        Ok(Err(error)) if error.kind() == io::ErrorKind::Unsupported => {
            let advice = "install the release that wrote the spool; until then, undelivered readings are kept in memory only";
            return about.fail(error.to_string(), advice);
        }
        Ok(Err(error)) => return about.unseen(error.to_string(), "run the check as root"),
        Err(_) => return about.fail("the disk is not responding", HANGS),
    };
    let (waiting, room) = (bytes.div_ceil(MIB), most / MIB);
    let found = format!("{waiting} of {room} MiB used by readings waiting for the message broker");
    if damaged > 0 {
        return about.warn(
            format!("{found}; {damaged} corrupt segments were quarantined"),
            "check the disk, then delete the `.damaged` files; they cannot be sent",
        );
    }
    let advice = "restore the connection to the broker; when the spool is full, the oldest readings are dropped";
    about.warn_if(bytes > most / 2, found, advice)
}
