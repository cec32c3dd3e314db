//! Checks the fence devices file against the installed fence agents and the known hosts, without contacting any device.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::unistd::User;

use super::Controller;
use super::failover_check::FailoverCheck;
use crate::config::DeciderSettings;
use crate::db::Database;
use crate::failover::fence::{DECIDER, DevicesFile, Fencer, LoadError};
use crate::operator::doctor::{Finding, some_of};
use crate::status::FleetStatus;
use crate::support::text::counted;

/// Maximum number of hosts named in one finding.
const NAMED: usize = 5;

pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let settings = &controller.settings.decider;
    let Some(path) = &settings.fence_devices_file else {
        return Vec::new();
    };
    let (about, shown) = (FailoverCheck::FenceDevicesFile.about(), path.display());
    let advice = "correct the file (docs/guide/fence-devices.md); until then the decider cannot start or reload";
    match DevicesFile::load(path) {
        Ok(file) => {
            let hosts = counted(file.host_names().count(), "host");
            let mut findings =
                vec![about.pass(format!("{shown} is valid and private, and lists {hosts}"))];
            findings.extend(
                path.parent()
                    .and_then(|directory| access(directory, &settings.stop_file)),
            );
            let advice = "correct or remove the level (docs/guide/fence-devices.md)";
            let defects = file.defects(settings.fence_timeout).into_iter();
            findings.extend(defects.map(|it| about.fail(format!("{shown}: {it}"), advice)));
            let advice = "watch the host go off in `compute-ha drill`";
            findings.extend(
                file.unknown_agents()
                    .into_iter()
                    .map(|it| about.warn(it, advice)),
            );
            findings.extend(controller.runtime.block_on(agents(&file)));
            // If the database cannot be read, the database check reports why.
            let fleet = controller.runtime.block_on(fleet(controller));
            findings.extend(fleet.iter().flat_map(|fleet| coverage(&file, fleet)));
            findings
        }
        Err(LoadError::Invalid { problems, .. }) => {
            let found = problems.iter().map(|problem| format!("{shown}: {problem}"));
            found.map(|found| about.fail(found, advice)).collect()
        }
        Err(LoadError::Unreadable { source, .. }) => {
            let found = format!("cannot read {shown}: {source}");
            let is_set = controller
                .texts
                .is_set(&DeciderSettings::fence_devices_file);
            Vec::from_iter(match source.kind() {
                ErrorKind::PermissionDenied => Some(about.unseen(found, "run doctor as root to check this file")),
                // The configuration may be shared with controllers that run no decider.
                ErrorKind::NotFound | ErrorKind::NotADirectory => (is_set || settings.may_act())
                    .then(|| about.warn(found, "a decider on this host needs it to fence (docs/guide/fence-devices.md)")),
                _ => Some(about.fail(found, advice)),
            })
        }
    }
}

/// Finds files that root can read but the decider's user cannot. Applies only to a directory that belongs to the
/// decider's group, as in a package installation.
fn access(directory: &Path, stop_file: &Path) -> Option<Finding> {
    let user = User::from_name(DECIDER).ok()??;
    let (uid, gid) = (user.uid.as_raw(), user.gid.as_raw());
    if directory.metadata().ok()?.gid() != gid {
        return None;
    }
    let is_hidden = |path: &Path| {
        path.metadata().is_ok_and(|file| {
            let readable = if file.gid() == gid { 0o040 } else { 0o004 };
            file.uid() != uid && file.mode() & readable == 0
        })
    };
    let paths = directory
        .read_dir()
        .ok()?
        .flatten()
        .map(|entry| entry.path());
    let hidden = paths.filter(|path| path != stop_file && is_hidden(path));
    let mut hidden: Vec<_> = hidden.map(|path| path.display().to_string()).collect();
    hidden.sort();
    let found = format!("the user {DECIDER} cannot read {}", some_of(&hidden, NAMED));
    let advice = format!("if the decider needs them, set the group {DECIDER} and mode 0640");
    (!hidden.is_empty()).then(|| FailoverCheck::FenceDevicesFile.about().warn(found, advice))
}

async fn agents(file: &DevicesFile) -> Vec<Finding> {
    let about = FailoverCheck::FenceAgents.about();
    let problems = file.installation_problems().await;
    if problems.is_empty() {
        return vec![about.pass("all are installed and know their options")];
    }
    let advice = "install the missing program, or correct the name in the fence devices file";
    problems
        .iter()
        .map(|problem| about.fail(problem, advice))
        .collect()
}

async fn fleet(controller: &Controller) -> Option<FleetStatus> {
    let connection = &controller.settings.database.connection;
    let database = Database::open_read_only(connection).await.ok()?;
    let status = database.status().await;
    database.close().await;
    status.ok()
}

/// Finds compute nodes that have no entry in the fence devices file, and entries that match no known host.
fn coverage(file: &DevicesFile, fleet: &FleetStatus) -> Vec<Finding> {
    let nodes = fleet.hosts.iter().filter(|host| host.heartbeat.is_some());
    let nodes: Vec<_> = nodes.map(|host| host.host.as_str()).collect();
    let observers = fleet.observers.iter().filter(|observer| !observer.is_host);
    let agents = observers
        .map(|observer| observer.observer.as_str())
        .chain(nodes.iter().copied());
    let fencer = Fencer::new(file, agents, Duration::ZERO);
    let devices = fencer.devices();
    let without_devices = nodes
        .into_iter()
        .filter(|node| !devices.contains_key(*node));
    let findings = [
        (
            without_devices.collect(),
            "no entry for",
            "add the hosts; without devices, each fence needs `compute-ha confirm-off`",
        ),
        (
            fencer.unmatched(),
            "no single agent matches",
            "use the names that `compute-ha status` shows, or remove the entries",
        ),
    ];
    let findings = findings.into_iter().filter(|(names, ..)| !names.is_empty());
    let findings = findings.map(|(names, found, advice)| {
        let names: Vec<_> = names.into_iter().map(str::to_owned).collect();
        let found = format!("{found} {}", some_of(&names, NAMED));
        FailoverCheck::FenceDevicesFile
            .about()
            .warn(found, advice)
            .of_hosts(&names)
    });
    findings.collect()
}
