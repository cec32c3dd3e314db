//! Decides which permissions an evacuation needs, and on which instances they are tested.
//!
//! The decider tests a permission (a [`Right`]) before it fences a host, by trying it on a few real instances, the
//! *samples*.

use super::disks;
use crate::{Guest, Policy, Right, Sample, Samples, Server, VmState};

/// Maximum number of instances on which a permission is tested. With a single sample, one tenant's broken volume or
/// port would fail the test for all instances.
const SAMPLES_MAX: usize = 5;

/// Which permissions a test covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Those that are tested before every failover. Testing them sends no request to an instance.
    Essential,
    /// Also those for Nova's instance operations. Drills and the coverage report use this.
    Thorough,
}

/// The permissions needed to evacuate an instance.
pub(crate) fn needed_rights(
    server: &Server,
    guest: Option<&Guest>,
    policy: &Policy,
) -> impl Iterator<Item = Right> + use<> {
    let is_rebuilt_from_image =
        policy.evacuate_local_disks && disks::obstacle(server, guest).is_some();
    let is_encrypted = guest.is_some_and(|guest| guest.devices.has_encrypted_volume);
    let rights = [
        (Right::Services, true),
        (Right::Evacuate, true),
        (Right::Ports, server.has_ports),
        (Right::Volumes, !server.volumes.is_empty()),
        (
            Right::Images,
            server.image.is_some() && is_rebuilt_from_image,
        ),
        (Right::Keys, !server.volumes.is_empty() && is_encrypted),
    ];
    rights
        .into_iter()
        .filter(|(_, is_needed)| *is_needed)
        .map(|(right, _)| right)
}

/// Chooses sample instances for each permission that any of `instances` needs. The samples cover as many projects as
/// possible.
pub(crate) fn samples<'a>(
    instances: impl Iterator<Item = (&'a Server, Option<&'a Guest>)>,
    policy: &Policy,
    scope: Scope,
) -> Samples {
    let mut samples = Samples::new();
    for (server, guest) in instances {
        // `Start` is tested with a real start request, which Nova is certain to reject only for an active instance.
        let is_active_and_idle = server.vm_state == VmState::Active && server.task_state.is_none();
        let rights = needed_rights(server, guest, policy)
            .chain(is_active_and_idle.then_some(Right::Start))
            .chain([Right::Actions]);
        for right in rights {
            if scope == Scope::Thorough || right.is_always_tested() {
                add_sample(samples.entry(right).or_default(), server);
            }
        }
    }
    samples
}

/// Chooses instances for each right that can be tested without the agents' reports of their disks.
pub fn all_samples<'a>(servers: impl Iterator<Item = &'a Server> + Clone) -> Samples {
    let instances = servers.clone().map(|server| (server, None));
    let mut samples = samples(instances, &Policy::default(), Scope::Thorough);
    for server in servers {
        add_sample(samples.entry(Right::Migrate).or_default(), server);
    }
    samples
}

/// Chooses sample instances for each permission that migrating `instances` needs.
pub(crate) fn drain_samples<'a>(
    instances: &[(&'a Server, Option<&'a Guest>)],
    policy: &Policy,
) -> Samples {
    let mut samples = samples(instances.iter().copied(), policy, Scope::Essential);
    for (server, _) in instances {
        add_sample(samples.entry(Right::Migrate).or_default(), server);
        add_sample(samples.entry(Right::CleanUp).or_default(), server);
    }
    samples
}

/// Adds a sample. If the list is full, an instance from a new project replaces a sample whose project occurs more than
/// once.
fn add_sample(samples: &mut Vec<Sample>, server: &Server) {
    if samples.len() == SAMPLES_MAX {
        let is_project_sampled = count_in_project(samples, &server.project) > 0;
        if is_project_sampled {
            return;
        }
        let redundant = samples
            .iter()
            .rposition(|sample| count_in_project(samples, &sample.project) > 1);
        let Some(index) = redundant else {
            // Every sample is the only one of its project.
            return;
        };
        samples.remove(index);
    }
    samples.push(Sample {
        instance: server.id.clone(),
        project: server.project.clone(),
        image: server.image.clone(),
        volumes: server.volumes.clone(),
    });
}

fn count_in_project(samples: &[Sample], project: &str) -> usize {
    samples
        .iter()
        .filter(|sample| sample.project == project)
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_include_small_projects_when_one_project_has_many_instances() {
        let projects = ["big"; 20].into_iter().chain(["a", "big", "b"]);
        let servers: Vec<Server> = projects
            .map(|project| Server {
                project: project.to_owned(),
                has_ports: true,
                ..Server::default()
            })
            .collect();
        let instances = servers.iter().map(|server| (server, None));
        let samples = samples(instances, &Policy::default(), Scope::Essential);
        let chosen: Vec<&str> = samples[&Right::Ports]
            .iter()
            .map(|sample| sample.project.as_str())
            .collect();
        assert_eq!(chosen, ["big", "big", "big", "a", "b"]);
        assert!(!samples.contains_key(&Right::Volumes));
    }
}
