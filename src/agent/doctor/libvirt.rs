//! Checks that the agent's user can connect to libvirt and list instances, if the pipeline needs libvirt.
//!
//! The check also inspects the instances' disks to find shared storage that has no probe.

use ha_doctor::runner::Findings;
use ha_doctor::{Code, Diagnosis};
use ha_support::text::counted;

use super::{Node, probes, suggestions};
use crate::pollsters::libvirt::access::AccessProblem;
use crate::pollsters::libvirt::link::LibvirtLink;
use crate::pollsters::libvirt::sys::LibvirtConnection;
use crate::pollsters::libvirt::{POLLSTERS, disks};
use crate::pollsters::storage::VERDICT;

/// Runs the check.
pub(super) fn check(node: &Node, findings: &Findings) {
    if node.source_of(&POLLSTERS).is_none() {
        return;
    }

    // Connect as the agent's user. Root bypasses polkit and file modes, so a connection as root would not prove that
    // the agent can connect.
    if let Ok(user) = &node.user
        && user
            .run_as(|| check_connection(node, &user.to_string(), findings))
            .is_ok()
    {
        return;
    }
    // The agent's user is unknown, or this process may not switch to it.
    check_connection(node, "the current user", findings);
}

/// Connects to libvirt with the calling thread's identity, and adds the findings. `user` names that identity in them.
fn check_connection(node: &Node, user: &str, findings: &Findings) {
    let settings = &node.settings().libvirt;
    let memory = node.memory.clone();
    let mut link = LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory);
    let reason = match link.ask(LibvirtConnection::states) {
        Ok(instances) => {
            let found = format!(
                "{}; connected as {user}",
                counted(instances.len(), "instance")
            );
            findings.add(Code::libvirt_ok.found(found).about(settings.uri()));
            findings.extend(suggest_probes(node, &mut link));
            return;
        }
        Err(reason) => reason,
    };
    let error = link.last_words();
    let diagnosis = match AccessProblem::diagnose(settings.uri(), error) {
        Some(problem) => Code::libvirt_inaccessible
            .found(error)
            .advising(problem.advice()),
        None => Code::libvirt_failed
            .found(format!("{}: {error}", reason.words()))
            .advising(reason.advice()),
    };
    findings.add(diagnosis.about(settings.uri()));
}

/// Reads the instances' disks, and reports any shared storage that they use and that has no probe.
fn suggest_probes(node: &Node, link: &mut LibvirtLink) -> Vec<Diagnosis> {
    if node.source_of(&[VERDICT]).is_none() {
        return Vec::new();
    }
    let mounts = &node.configuration.settings.storage_probes.container_mounts;
    let directory = &node.configuration.settings.directory;
    let clusters = disks::KnownClusters::read(Some(directory), mounts, &node.memory);
    let disks = match disks::of_guests(link, mounts, &clusters) {
        Ok(disks) => disks,
        Err(reason) => return vec![Code::disks_unchecked.found(reason.words())],
    };
    let on_paths = probes::storage_of_paths(node);
    let configured = &node.settings().compute.storage_server_address;
    suggestions::suggest(&disks, configured, &on_paths)
}
