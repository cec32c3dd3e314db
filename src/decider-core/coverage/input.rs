//! Defines the input of a coverage report.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Facts, Guest, MarkSource, Migration, Policy, Preflight, Resources, Server, Service, State,
};

/// The leader's state after one step, and the additional data that was read for the report.
#[derive(Debug, Clone)]
pub struct Input {
    pub policy: Policy,
    pub state: State,
    pub facts: Facts,
    pub cloud: Cloud,
    /// Every agent's reports of its guests.
    pub guests: Vec<Guest>,
    /// The result of testing [`samples`](super::samples).
    pub preflight: Preflight,
    /// By host, the observers that probe it on its storage network.
    pub storage_observers: BTreeMap<String, BTreeSet<String>>,
    /// Whether the decider has a notification channel, or the operator has declared that Prometheus alerts a person.
    pub is_watched: bool,
}

/// The records read from Nova and Placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cloud {
    pub services: Vec<Service>,
    pub servers: Vec<Server>,
    /// Why the `evacuable` marks of aggregates or images could not be read.
    pub unread_marks: BTreeMap<MarkSource, String>,
    /// The service types in Keystone's catalog.
    pub catalog: BTreeSet<String>,
    /// The unfinished migrations, and all other migrations of the same instances.
    pub migrations: Vec<Migration>,
    /// The status of each volume that Cinder would not attach to another host, or why that is unknown.
    pub stuck_volumes: Result<BTreeMap<String, String>, String>,
    /// The free resources by provider name, or why they are unknown.
    pub free: Result<BTreeMap<String, Resources>, String>,
}
