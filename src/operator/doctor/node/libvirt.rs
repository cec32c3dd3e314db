//! Checks that the agent's user can connect to libvirt and list instances, if the pipeline needs libvirt.
//!
//! The check also inspects the instances' disks to find shared storage that has no probe.

use super::{Node, probes, suggestions};
use crate::agent::pollsters::libvirt::access::AccessProblem;
use crate::agent::pollsters::libvirt::link::LibvirtLink;

use crate::agent::pollsters::libvirt::sys::LibvirtConnection;
use crate::agent::pollsters::libvirt::{POLLSTERS, disks};
use crate::agent::pollsters::storage::VERDICT;
use crate::operator::doctor::{About, Check, Finding};
use crate::support::text::counted;

/// Runs the check.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    if node.source_of(&POLLSTERS).is_none() {
        return Vec::new();
    }
    let about = Check::Libvirt.about(node.settings().libvirt.uri());
    // Connect as the agent's user. Root bypasses polkit and file modes, so a connection as root would not prove that
    // the agent can connect.
    let user = node.user.as_ref().ok();
    let as_agent =
        user.and_then(|user| user.run_as(|| connect(node, about, &user.to_string())).ok());
    as_agent.unwrap_or_else(|| connect(node, about, "the current user"))
}

fn connect(node: &Node, about: About<'_>, user: &str) -> Vec<Finding> {
    let settings = &node.settings().libvirt;
    let memory = node.memory.clone();
    let mut link = LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory);
    let reason = match link.ask(LibvirtConnection::states) {
        Ok(instances) => {
            let count = counted(instances.len(), "instance");
            let mut findings = vec![about.pass(format!("{count}; connected as {user}"))];
            findings.extend(suggest_probes(node, &mut link));
            return findings;
        }
        Err(reason) => reason,
    };
    let error = link.last_words();
    vec![match AccessProblem::diagnose(settings.uri(), error) {
        Some(problem) => about.fail(error, problem.advice()),
        None => about.fail(format!("{}: {error}", reason.words()), reason.advice()),
    }]
}

/// Reads the instances' disks, and reports any shared storage that they use and that has no probe.
fn suggest_probes(node: &Node, link: &mut LibvirtLink) -> Vec<Finding> {
    if node.source_of(&[VERDICT]).is_none() {
        return Vec::new();
    }
    let mounts = &node.configuration.settings.storage_probes.container_mounts;
    let disks = disks::of_guests(link, mounts).unwrap_or_default();
    let on_paths = probes::storage_of_paths(node);
    let configured = &node.settings().compute.storage_server_address;
    suggestions::suggest(&disks, configured, &on_paths)
}
