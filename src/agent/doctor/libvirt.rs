//! Checks that the agent's user can connect to libvirt and list instances, if the pipeline needs libvirt.
//!
//! The check also inspects the instances' disks to find shared storage that has no probe, and the node's safeguards.

use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding};
use ha_model::FailReason;
use ha_support::text::counted;

use super::{Node, probes, safeguards, suggestions};
use crate::pollsters::libvirt::access::AccessProblem;
use crate::pollsters::libvirt::link::LibvirtLink;
use crate::pollsters::libvirt::sys::LibvirtConnection;
use crate::pollsters::libvirt::{POLLSTERS, disks};
use crate::pollsters::storage::VERDICT as STORAGE_POLLSTER;

/// Runs the check.
pub(super) fn check(node: &Node, findings: &Findings) {
    if node.source_of(&POLLSTERS).is_none() {
        return;
    }

    // Connect as the agent's user. Root bypasses polkit and file modes, so a connection as root would not prove that
    // the agent can connect.
    if let Ok(user) = &node.user {
        let ran_as_agent = user.run_as(|| check_connection(node, &user.to_string(), findings));
        if ran_as_agent.is_ok() {
            return;
        }
    }
    // The agent's user is unknown, or this process may not switch to it.
    check_connection(node, "the current user", findings);
}

/// Connects to libvirt with the calling thread's identity, and adds the findings. `user` names that identity in them.
fn check_connection(node: &Node, user: &str, findings: &Findings) {
    let settings = &node.settings().libvirt;
    let memory = node.memory.clone();
    let mut link = LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory);
    match link.ask(LibvirtConnection::states) {
        Ok(instances) => {
            let count = counted(instances.len(), "instance");
            let found = format!("{count}; connected as {user}");
            findings.add(Code::libvirt_ok.found(found).about(settings.uri()));
            findings.extend(suggest_probes(node, &mut link));
            findings.extend(safeguards::check(node, &mut link));
        }
        Err(reason) => {
            let error = link.last_words();
            let finding = diagnose_failure(settings.uri(), reason, error);
            findings.add(finding.about(settings.uri()));
        }
    }
}

/// Returns the finding for a failed request to `uri`. `error` is libvirt's error message.
fn diagnose_failure(uri: &str, reason: FailReason, error: &str) -> Finding {
    match AccessProblem::diagnose(uri, error) {
        Some(problem) => Code::libvirt_inaccessible
            .found(error)
            .advising(problem.advice()),
        None => Code::libvirt_failed
            .found(format!("{}: {error}", reason.words()))
            .advising(reason.advice()),
    }
}

/// Reads the instances' disks, and reports any shared storage that they use and that has no probe.
fn suggest_probes(node: &Node, link: &mut LibvirtLink) -> Vec<Finding> {
    if node.source_of(&[STORAGE_POLLSTER]).is_none() {
        return Vec::new();
    }
    let mounts = &node.configuration.settings.compute.container_mounts;
    let directory = &node.configuration.settings.directory;
    let nova_files = &node.configuration.settings.compute.nova_config_files;
    let clusters = disks::KnownClusters::read(Some(directory), nova_files, mounts, &node.memory);
    let disks = match disks::of_guests(link, mounts, &clusters) {
        Ok(disks) => disks,
        Err(reason) => return vec![Code::disks_unchecked.found(reason.words())],
    };
    let covered_by_paths = probes::storage_of_paths(node);
    let configured = &node.settings().compute.storage_server_address;
    suggestions::suggest(&disks, configured, &covered_by_paths)
}
