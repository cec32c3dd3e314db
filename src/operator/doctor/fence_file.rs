//! Checks the fence devices file against the installed fence agents and the known hosts, without contacting any device.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ha_config::DeciderSettings;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Diagnosis, some_of};
use ha_fence::{DECIDER, DevicesFile, Fencer, LoadError};
use ha_status::FleetStatus;
use ha_support::text::counted;
use nix::unistd::User;

use super::Controller;

/// Maximum number of hosts named in one finding.
const NAMED: usize = 5;

pub(super) fn check(controller: &Controller, findings: &Findings) {
    let settings = &controller.settings.decider;
    let Some(path) = &settings.fence_devices_file else {
        return;
    };
    let shown = path.display();
    match DevicesFile::load(path) {
        Ok(file) => {
            let hosts = counted(file.host_names().count(), "host");
            findings.add(
                Code::devices_file_ok
                    .found(format!("{shown} is valid and private, and lists {hosts}")),
            );
            findings.extend(
                path.parent()
                    .and_then(|directory| access(directory, &settings.stop_file)),
            );
            let defects = file.defects(settings.fence_timeout).into_iter();
            findings
                .extend(defects.map(|it| Code::level_defective.found(format!("{shown}: {it}"))));
            let unknown = file.unknown_agents().into_iter();
            findings.extend(unknown.map(|it| Code::fence_agent_unknown.found(it)));
            findings.extend(controller.runtime.block_on(agents(&file)));
            match controller.runtime.block_on(controller.fleet()) {
                Some(fleet) => findings.extend(coverage(&file, fleet)),
                None => {
                    findings
                        .add(Code::devices_hosts_unchecked.found("the hosts could not be read"));
                }
            }
        }
        Err(LoadError::Invalid { problems, .. }) => {
            let found = problems.iter().map(|problem| format!("{shown}: {problem}"));
            findings.extend(found.map(|it| Code::devices_file_invalid.found(it)));
        }
        Err(LoadError::Unreadable { source, .. }) => {
            let is_set = controller
                .texts
                .is_set(&DeciderSettings::fence_devices_file);
            let code = match source.kind() {
                ErrorKind::PermissionDenied => Some(Code::devices_file_unchecked),
                // The configuration may be shared with controllers that run no decider.
                ErrorKind::NotFound | ErrorKind::NotADirectory => {
                    (is_set || settings.may_act()).then_some(Code::devices_file_missing)
                }
                _ => Some(Code::devices_file_invalid),
            };
            findings.extend(code.map(|it| it.found(format!("cannot read {shown}: {source}"))));
        }
    }
}

/// Finds files that root can read but the decider's user cannot. Applies only to a directory that belongs to the
/// decider's group, as in a package installation.
fn access(directory: &Path, stop_file: &Path) -> Option<Diagnosis> {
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
    (!hidden.is_empty()).then(|| {
        Code::decider_file_unreadable
            .found(found)
            .filling("GROUP", DECIDER)
    })
}

async fn agents(file: &DevicesFile) -> Vec<Diagnosis> {
    let problems = file.installation_problems().await;
    if problems.is_empty() {
        return vec![Code::fence_agents_ok.found("all are installed and know their options")];
    }

    problems
        .iter()
        .map(|problem| Code::fence_agent_unusable.found(problem))
        .collect()
}

/// Finds compute nodes that have no entry in the fence devices file, and entries that match no known host.
fn coverage(file: &DevicesFile, fleet: &FleetStatus) -> Vec<Diagnosis> {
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
            Code::devices_entry_missing,
        ),
        (
            fencer.unmatched(),
            "no single agent matches",
            Code::devices_entry_unmatched,
        ),
    ];
    let findings = findings.into_iter().filter(|(names, ..)| !names.is_empty());
    let findings = findings.map(|(names, found, code)| {
        let names: Vec<_> = names.into_iter().map(str::to_owned).collect();
        let found = format!("{found} {}", some_of(&names, NAMED));
        code.found(found).of_hosts(&names)
    });
    findings.collect()
}
