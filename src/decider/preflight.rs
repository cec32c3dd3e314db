//! Defines the check of the rights and server groups that evacuations depend on.
//!
//! Nova accepts an evacuation first, and then calls Neutron, Cinder, Glance and Barbican with the requester's token. A
//! refusal at that point leaves the instance in error, so each right is tested beforehand on a few instances that need
//! it. The gates, the evacuation, crash restarts, drills and the coverage report all use this check.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cloud::{Guest, Server};
use super::codes::codes;
use super::disks;
use super::policy::Policy;

/// On how many instances a right is tested. With one, a tenant's broken volume or port would fail it for everyone.
const SAMPLES_MAX: usize = 5;

codes! {
    /// Something that the decider's user must be allowed to do.
    Right {
        Services = "services",
        Evacuate = "evacuate",
        /// Only needed after a reboot.
        Start = "start",
        /// Only needed to see why an evacuation failed.
        Actions = "actions",
        Ports = "ports",
        Volumes = "volumes",
        Images = "images",
        Keys = "keys",
    }
}

/// The result of testing a right.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "result", content = "cause")]
pub enum Access {
    Granted,
    Denied(String),
    /// The test itself failed.
    Unverified(String),
}

/// An instance on which a right is tested.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Sample {
    pub instance: String,
    pub project: String,
    pub image: Option<String>,
    pub volumes: Vec<String>,
}

/// The rights to test, each with at least one instance.
pub type Samples = BTreeMap<Right, Vec<Sample>>;

/// A server group.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Group {
    pub id: String,
    /// Whether its policy is `affinity`.
    pub is_affine: bool,
}

/// The result of the check.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Preflight {
    /// The rights that were tested.
    pub rights: BTreeMap<Right, Access>,
    /// The server groups by member, or why they could not be listed.
    pub groups: Result<BTreeMap<String, Group>, String>,
}

impl Right {
    /// What it allows.
    pub fn verb(self) -> &'static str {
        match self {
            Right::Services => "update services",
            Right::Evacuate => "evacuate",
            Right::Start => "start instances",
            Right::Actions => "read instance actions",
            Right::Ports => "read ports",
            Right::Volumes => "attach volumes",
            Right::Images => "download images",
            Right::Keys => "read encryption keys",
        }
    }

    /// Whether Nova finds out only after it has begun to change the instance.
    pub(super) fn is_checked_late(self) -> bool {
        matches!(
            self,
            Right::Ports | Right::Volumes | Right::Images | Right::Keys
        )
    }

    /// Whether it is tested for a failed host too, which gets no request for its instances before the fence. The
    /// shipped policy grants the right to update services only together with the right to evacuate.
    pub(super) fn is_always_tested(self) -> bool {
        self == Right::Services || self.is_checked_late()
    }
}

impl Access {
    /// A sentence about a right that is not granted.
    pub fn problem(&self, right: Right) -> Option<String> {
        let verb = right.verb();
        match self {
            Access::Granted => None,
            Access::Denied(cause) => Some(format!("the decider may not {verb}: {cause}")),
            Access::Unverified(cause) => {
                Some(format!("the right to {verb} is unverified: {cause}"))
            }
        }
    }
}

impl Preflight {
    pub(super) fn group(&self, instance: &str) -> Option<&Group> {
        self.groups.as_ref().ok()?.get(instance)
    }

    /// The result for a right, if it forbids a request. One that Nova would refuse at once is safe to try.
    pub(super) fn objection(&self, right: Right) -> Option<&Access> {
        self.rights.get(&right).filter(|access| match access {
            Access::Granted => false,
            Access::Denied(_) => true,
            Access::Unverified(_) => right.is_checked_late(),
        })
    }
}

/// The rights that the evacuation of an instance needs.
pub(super) fn needed(
    server: &Server,
    guest: Option<&Guest>,
    policy: &Policy,
) -> impl Iterator<Item = Right> + use<> {
    let is_rebuilt = policy.evacuate_local_disks && disks::obstacle(server, guest).is_some();
    let is_encrypted = guest.is_some_and(|guest| guest.devices.has_encrypted_volume);
    let rights = [
        (Right::Services, true),
        (Right::Evacuate, true),
        (Right::Ports, server.has_ports),
        (Right::Volumes, !server.volumes.is_empty()),
        (Right::Images, server.image.is_some() && is_rebuilt),
        (Right::Keys, !server.volumes.is_empty() && is_encrypted),
    ];
    rights
        .into_iter()
        .filter_map(|(right, is)| is.then_some(right))
}

/// Chooses instances for each right that one of these needs, from as many projects as possible.
///
/// A drill and the coverage report are `thorough`, and test the rights in Nova too.
pub(super) fn samples<'a>(
    instances: impl Iterator<Item = (&'a Server, Option<&'a Guest>)>,
    policy: &Policy,
    is_thorough: bool,
) -> Samples {
    let mut samples = Samples::new();
    for (server, guest) in instances {
        let is_active = server.vm_state == "active" && server.task_state.is_none();
        let optional = is_active
            .then_some(Right::Start)
            .into_iter()
            .chain([Right::Actions]);
        let rights = needed(server, guest, policy).chain(optional);
        for right in rights.filter(|right| is_thorough || right.is_always_tested()) {
            add(samples.entry(right).or_default(), server);
        }
    }
    samples
}

/// In a full list, an instance of a new project replaces one whose project occurs twice.
fn add(samples: &mut Vec<Sample>, server: &Server) {
    if samples.len() == SAMPLES_MAX {
        let count = |project: &str| samples.iter().filter(|it| it.project == project).count();
        let is_new = count(&server.project) == 0;
        match samples
            .iter()
            .rposition(|it| is_new && count(&it.project) > 1)
        {
            Some(index) => drop(samples.remove(index)),
            None => return,
        }
    }
    samples.push(Sample {
        instance: server.id.clone(),
        project: server.project.clone(),
        image: server.image.clone(),
        volumes: server.volumes.clone(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_project_with_many_instances_does_not_crowd_out_the_others() {
        let projects = ["big"; 20].into_iter().chain(["a", "big", "b"]);
        let servers = Vec::from_iter(projects.map(|project| Server {
            project: project.to_owned(),
            has_ports: true,
            ..Server::default()
        }));
        let samples = samples(
            servers.iter().map(|it| (it, None)),
            &Policy::default(),
            false,
        );
        let chosen = Vec::from_iter(samples[&Right::Ports].iter().map(|it| &*it.project));
        assert_eq!(chosen, ["big", "big", "big", "a", "b"]);
        assert!(!samples.contains_key(&Right::Volumes));
    }
}
