//! Checks the fence devices file against the installed fence agents and the known hosts, without contacting any device.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use ha_config::DeciderSettings;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding, some_of};
use ha_fence::{DECIDER, DevicesFile, Fencer, LoadError};
use ha_status::FleetView;
use ha_support::text::counted;
use nix::unistd::User;

use super::Controller;

/// Maximum number of hosts named in one finding.
const NAMES_SHOWN: usize = 5;

/// The permission bit that lets a file's group read it.
const READ_BY_GROUP: u32 = 0o040;
/// The permission bit that lets all other users read a file.
const READ_BY_OTHERS: u32 = 0o004;

pub(super) fn check(controller: &Controller, findings: &Findings) {
    let settings = &controller.settings.decider;
    let Some(path) = &settings.fence_devices_file else {
        return;
    };
    let shown = path.display();
    match DevicesFile::load(path) {
        Ok(file) => check_loaded(controller, path, &file, findings),
        Err(LoadError::Invalid { problems, .. }) => {
            for problem in problems {
                findings.add(Code::devices_file_invalid.found(format!("{shown}: {problem}")));
            }
        }
        Err(LoadError::Unreadable { source, .. }) => {
            if let Some(code) = code_for_read_error(controller, source.kind()) {
                findings.add(code.found(format!("cannot read {shown}: {source}")));
            }
        }
    }
}

/// Returns the code for a devices file that cannot be read, or `None` if the file is missing and nothing needs it.
fn code_for_read_error(controller: &Controller, error: ErrorKind) -> Option<Code> {
    match error {
        // The file is private, so this only means that the command's user may not check it.
        ErrorKind::PermissionDenied => Some(Code::devices_file_unchecked),
        ErrorKind::NotFound | ErrorKind::NotADirectory => {
            // The configuration may be shared with controllers that run no decider.
            let is_path_configured = controller
                .raw_values
                .is_set(&DeciderSettings::fence_devices_file);
            let is_file_needed = is_path_configured || controller.settings.decider.may_act();
            is_file_needed.then_some(Code::devices_file_missing)
        }
        _ => Some(Code::devices_file_invalid),
    }
}

fn check_loaded(controller: &Controller, path: &Path, file: &DevicesFile, findings: &Findings) {
    let settings = &controller.settings.decider;
    let shown = path.display();
    let hosts = counted(file.host_names().count(), "host");
    findings.add(
        Code::devices_file_ok.found(format!("{shown} is valid and private, and lists {hosts}")),
    );
    if let Some(directory) = path.parent() {
        findings.extend(check_file_access(directory, &settings.stop_file));
    }
    for defect in file.defects(settings.fence_timeout) {
        findings.add(Code::level_defective.found(format!("{shown}: {defect}")));
    }
    for agent in file.unknown_agents() {
        findings.add(Code::fence_agent_unknown.found(agent));
    }
    findings.extend(controller.runtime.block_on(check_fence_agents(file)));
    match controller.runtime.block_on(controller.fleet()) {
        Ok(fleet) => findings.extend(check_host_entries(file, fleet)),
        Err(_) => findings.add(Code::devices_hosts_unchecked.found("the hosts could not be read")),
    }
}

/// Finds files that root can read but the decider's user cannot. Applies only to a directory that belongs to the
/// decider's group, as in a package installation.
fn check_file_access(directory: &Path, stop_file: &Path) -> Option<Finding> {
    let Ok(Some(user)) = User::from_name(DECIDER) else {
        return None;
    };
    let belongs_to_decider_group = directory
        .metadata()
        .is_ok_and(|metadata| metadata.gid() == user.gid.as_raw());
    if !belongs_to_decider_group {
        return None;
    }
    let entries = directory.read_dir().ok()?;
    let mut unreadable_files = Vec::new();
    for entry in entries.flatten() {
        let path = entry.path();
        // Only the existence of the stop file matters, so it need not be readable.
        if path != stop_file && is_unreadable_by(&user, &path) {
            unreadable_files.push(path.display().to_string());
        }
    }
    if unreadable_files.is_empty() {
        return None;
    }
    unreadable_files.sort();
    let found = format!(
        "the user {DECIDER} cannot read {}",
        some_of(&unreadable_files, NAMES_SHOWN)
    );
    Some(
        Code::decider_file_unreadable
            .found(found)
            .filling("GROUP", DECIDER),
    )
}

/// Whether a file belongs to another user, and its permissions keep `user` from reading it.
fn is_unreadable_by(user: &User, path: &Path) -> bool {
    let Ok(file) = path.metadata() else {
        return false;
    };
    if file.uid() == user.uid.as_raw() {
        return false;
    }
    let needed_permission = if file.gid() == user.gid.as_raw() {
        READ_BY_GROUP
    } else {
        READ_BY_OTHERS
    };
    file.mode() & needed_permission == 0
}

/// Checks that the fence agents that the file names are installed and accept their options.
async fn check_fence_agents(file: &DevicesFile) -> Vec<Finding> {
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
fn check_host_entries(file: &DevicesFile, fleet: &FleetView) -> Vec<Finding> {
    let compute_nodes: Vec<&str> = fleet
        .hosts
        .iter()
        .filter(|host| host.heartbeat.is_some())
        .map(|host| host.host.as_str())
        .collect();
    // Other machines that run an agent need no entry, but may have one.
    let other_machines = fleet
        .observers
        .iter()
        .filter(|observer| !observer.is_host)
        .map(|observer| observer.observer.as_str());
    let known_machines = other_machines.chain(compute_nodes.iter().copied());
    // The fencer is used only to match names. It contacts no device, so its timeout can be zero.
    let fencer = Fencer::new(file, known_machines, Duration::ZERO);
    let devices = fencer.devices();
    let without_devices: Vec<_> = compute_nodes
        .into_iter()
        .filter(|node| !devices.contains_key(*node))
        .map(str::to_owned)
        .collect();
    let unmatched: Vec<_> = fencer.unmatched().into_iter().map(str::to_owned).collect();

    let mut findings = Vec::new();
    if !without_devices.is_empty() {
        let found = format!("no entry for {}", some_of(&without_devices, NAMES_SHOWN));
        findings.push(
            Code::devices_entry_missing
                .found(found)
                .of_hosts(&without_devices),
        );
    }
    if !unmatched.is_empty() {
        let found = format!(
            "no single agent matches {}",
            some_of(&unmatched, NAMES_SHOWN)
        );
        findings.push(
            Code::devices_entry_unmatched
                .found(found)
                .of_hosts(&unmatched),
        );
    }
    findings
}
