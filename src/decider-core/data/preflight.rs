//! Defines the preflight check, which tests the permissions (rights) and lists the server groups that evacuations
//! depend on.
//!
//! Nova accepts an evacuation first, and then calls Neutron, Cinder, Glance and Barbican with the requester's token. A
//! refusal at that point leaves the instance in error, so each right is tested beforehand on a few instances that need
//! it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::codes::codes;

codes! {
    /// A permission that the decider's OpenStack user needs.
    Right {
        Services = "services",
        Evacuate = "evacuate",
        /// Starting instances, which is needed only after a host reboots.
        Start = "start",
        /// Reading instance actions, which is needed only to see why an evacuation failed.
        Actions = "actions",
        Ports = "ports",
        Volumes = "volumes",
        Images = "images",
        Keys = "keys",
        /// Live-migrating instances, which is needed only for a drain.
        Migrate = "migrate",
        /// Removing the leftovers of a live migration, which is needed only if one of its hosts fails.
        CleanUp = "clean_up",
    }
}

/// The result of testing a permission.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "result", content = "cause")]
pub enum Access {
    Granted,
    Denied(String),
    /// The test itself failed.
    Unverified(String),
}

/// A sample instance on which a permission is tested.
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
    /// Whether the group's policy is `affinity`.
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
    /// Returns the operation that the right allows, as a verb phrase.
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
            Right::Migrate => "live-migrate instances",
            Right::CleanUp => "clean up after an interrupted live migration",
        }
    }

    /// Whether only a drain tests this permission.
    pub fn is_for_drains(self) -> bool {
        matches!(self, Right::Migrate | Right::CleanUp)
    }

    /// Whether Nova detects that this permission is missing only after it has begun to change the instance.
    pub(crate) fn is_checked_late(self) -> bool {
        [Right::Ports, Right::Volumes, Right::Images, Right::Keys].contains(&self)
    }

    /// Whether this permission is tested even for a failed host. Testing one of the others would send a request to one
    /// of the host's instances, which is not allowed until the host has been fenced (powered off or blocklisted).
    ///
    /// `Evacuate` needs no test of its own then: the shipped policy never grants `Services` without it.
    pub(crate) fn is_always_tested(self) -> bool {
        self == Right::Services || self.is_checked_late()
    }
}

impl Access {
    /// Describes the problem if the right is not granted.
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
    /// Returns the instance's server group; None if it has none, or the groups could not be listed.
    pub(crate) fn group(&self, instance: &str) -> Option<&Group> {
        self.groups.as_ref().ok()?.get(instance)
    }

    /// Returns the test result of a permission if that result forbids a request.
    pub fn objection(&self, right: Right) -> Option<&Access> {
        // An unverified permission is worth a try if Nova would refuse before it changes anything. That excludes
        // `CleanUp`, which is first needed when a migration has already been interrupted.
        let is_harmful_to_try = right.is_checked_late() || right == Right::CleanUp;
        self.rights.get(&right).filter(|access| match access {
            Access::Granted => false,
            Access::Denied(_) => true,
            Access::Unverified(_) => is_harmful_to_try,
        })
    }
}
