//! Checks that the agent's user can connect to libvirt and list instances, if the pipeline needs libvirt.

use super::Node;
use crate::doctor::{About, Check, Finding};
use crate::pollsters::libvirt::POLLSTERS;
use crate::pollsters::libvirt::access::AccessProblem;
use crate::pollsters::libvirt::link::LibvirtLink;
use crate::pollsters::libvirt::sys::LibvirtConnection;
use crate::status::text::counted;

/// Runs the check.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    if node.source_of(&POLLSTERS).is_none() {
        return Vec::new();
    }
    let about = Check::Libvirt.about(node.settings().libvirt.uri());
    // Root bypasses polkit and file modes, so its success says nothing about the agent.
    let user = node.user.as_ref().ok();
    let as_agent =
        user.and_then(|user| user.run_as(|| connect(node, about, &user.to_string())).ok());
    vec![as_agent.unwrap_or_else(|| connect(node, about, "the current user"))]
}

fn connect(node: &Node, about: About<'_>, user: &str) -> Finding {
    let settings = &node.settings().libvirt;
    let memory = node.memory.clone();
    let mut link = LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory);
    let reason = match link.ask(LibvirtConnection::states) {
        Ok(instances) => {
            let instances = counted(instances.len(), "instance");
            return about.pass(format!("{instances}; connected as {user}"));
        }
        Err(reason) => reason,
    };
    let error = link.last_words();
    match AccessProblem::diagnose(settings.uri(), error) {
        Some(problem) => about.fail(error, problem.advice()),
        None => about.fail(format!("{}: {error}", reason.words()), reason.advice()),
    }
}
