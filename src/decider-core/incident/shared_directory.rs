//! Keeps a fenced host off while its boot could delete the disks of an evacuated guest in a shared directory.
//!
//! For each evacuated instance, a starting nova-compute creates a file in the instance's directory, and asks the
//! evacuation's destination whether it sees that file. Older releases ask the instance's present host instead. If the
//! answer is no, it deletes the directory. A host that has lost its mount, or has it under another path, answers no. One
//! that does not answer is taken to see the file.

use ha_model::Name;

use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Guest, Host, Incident, Instance, InstanceState, NeedCode};

/// A destination that could deny sharing an instance's directory.
pub(crate) struct Hazard {
    pub(crate) description: String,
    /// Whether the destination's agent reports that the directory is missing, or has another path. If false, the
    /// destination is only unhealthy, and may have lost the directory.
    is_confirmed: bool,
}

/// Returns the first evacuated instance's hazard: a reason why the host's boot could delete that instance's disks.
pub(crate) fn find_hazard(
    turn: &Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> Option<Hazard> {
    // nova-compute looks only at the instances of which it still has a domain.
    let mut domains = host_instances.own_guests();
    domains.find_map(|guest| find_hazard_for_guest(turn, incident, guest, host_instances))
}

/// Raises a need for a confirmed hazard, since an operator might otherwise switch the host on. Any other hazard is only
/// recorded as a wait.
pub(crate) fn report_hazard(turn: &mut Turn<'_>, incident: &Incident) {
    let Some(host_instances) = turn.host_instances() else {
        return;
    };
    match find_hazard(turn, incident, host_instances) {
        Some(hazard) if hazard.is_confirmed => {
            let message = format!(
                "do not start the host: {}; mount the directory there, or stop its nova-compute",
                hazard.description
            );
            turn.raise_need(NeedCode::RecoveryStalled, message);
        }
        Some(hazard) => turn.note_wait(format!("the host stays off: {}", hazard.description)),
        None => {}
    }
}

/// Returns why the host's boot could delete the shared directory of one evacuated guest, or None if it cannot.
fn find_hazard_for_guest(
    turn: &Turn<'_>,
    incident: &Incident,
    guest: &Guest,
    host_instances: HostInstances<'_>,
) -> Option<Hazard> {
    let id = &guest.instance;
    // nova-compute makes no such check for disks on RBD.
    let directory = guest.shared_directory()?;
    let has_left = host_instances.resident(id).is_none();
    if !has_left {
        return None;
    }
    let instance = incident.instances.get(id);
    let is_directory_obsolete = instance.is_some_and(|instance| {
        matches!(
            instance.state,
            InstanceState::Deleted | InstanceState::DiskReplaced
        )
    });
    if is_directory_obsolete {
        return None;
    }

    let name = &Name(instance.map_or(id, |instance| &instance.name)).to_string();
    let asked = hosts_to_be_asked(id, instance, host_instances);
    asked.into_iter().find_map(|destination| {
        // A host that does not answer is taken to see the file, so it is no hazard.
        let host = answering_host(turn, destination)?;
        check_destination(turn, name, directory, destination, host)
    })
}

/// Returns the Nova hosts that the returning nova-compute may ask about an instance's directory: the destination of the
/// newest evacuation, and the instance's present host. There are none unless an evacuation awaits clean-up.
fn hosts_to_be_asked<'a>(
    id: &'a str,
    instance: Option<&'a Instance>,
    host_instances: HostInstances<'a>,
) -> Vec<&'a String> {
    let newest = host_instances
        .evacuations_of(id)
        .filter(|migration| migration.status == "done" || migration.is_open())
        .max_by_key(|migration| migration.id);
    let Some(newest) = newest else {
        return Vec::new();
    };
    let present_host = match host_instances.server(id) {
        Some(server) => server.host.as_ref(),
        None => instance.and_then(|instance| instance.destination.as_ref()),
    };
    newest.destination.iter().chain(present_host).collect()
}

/// Returns why `destination` could deny sharing the `directory` of the instance `name`; None if it would confirm it.
/// `host` is what the destination's agent reports.
fn check_destination(
    turn: &Turn<'_>,
    name: &str,
    directory: &String,
    destination: &str,
    host: &Host,
) -> Option<Hazard> {
    // nova-compute asks the destination about the directory's absolute path on the old host.
    if let Some(own_path) = &turn.case.host.instances_path
        && let Some(path) = &host.instances_path
        && path != own_path
    {
        return Some(Hazard {
            description: format!(
                "it would delete the disks of {name}, because {destination} has {directory} at {path} instead of {own_path}"
            ),
            is_confirmed: true,
        });
    }
    let has_directory = host.hosting.nova_storage.contains(directory);
    if has_directory && host.is_healthy() {
        return None;
    }
    let is_confirmed = host.is_alive() && !has_directory;
    let verb = if is_confirmed {
        "does not report"
    } else {
        "may have lost"
    };
    Some(Hazard {
        description: format!(
            "it would delete the disks of {name}, because {destination} {verb} {directory}"
        ),
        is_confirmed,
    })
}

/// Returns the host that has this name in Nova, if it has an agent and its nova-compute may answer the question.
fn answering_host<'a>(turn: &Turn<'a>, nova_host: &str) -> Option<&'a Host> {
    let (agent, history) = turn
        .services
        .by_host
        .iter()
        .find(|(_, history)| history.service.host.eq_ignore_ascii_case(nova_host))?;
    let host = turn.facts.hosts.get(agent)?;
    // A service that is forced down still answers.
    let may_answer = history.service.is_up || (history.service.is_forced_down && host.responds());
    may_answer.then_some(host)
}
