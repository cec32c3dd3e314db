//! Builds the status of selected hosts with all their instances, from rows that are read in chunks.
//!
//! A caller creates a [`Selection`], and adds one chunk of agents after another, so that it never holds all rows at
//! once. It then calls `into_fleet` if it has read every agent, or `into_hosts` if it has read only some.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{CollectorRow, Fleet, LivenessRows, UtcTime};

use super::agent::AgentStatus;
use super::assembly::assemble;
use super::collectors::{Contact, collector_views};
use super::details::set_liveness;
use super::instances::placed_instances;
use super::rows::group_by_reporter;
use super::snapshot::FleetView;
use super::summary::Contested;
use super::view::{HostView, PlacedInstanceView};

/// Accumulates the agents read so far.
#[derive(Debug)]
pub struct Selection {
    /// The time at which the latest chunk was read.
    now: UtcTime,
    agents: BTreeMap<String, Timed<AgentStatus>>,
    contacts: Vec<Timed<Contact>>,
    collectors: Vec<CollectorRow>,
}

/// A value whose ages are relative to the time at which its chunk was read.
#[derive(Debug)]
struct Timed<T> {
    read_at: UtcTime,
    value: T,
}

impl Selection {
    pub fn new(now: UtcTime) -> Self {
        Selection {
            now,
            agents: BTreeMap::new(),
            contacts: Vec::new(),
            collectors: Vec::new(),
        }
    }

    /// Adds the agents in a chunk. The chunk must hold all rows of those agents. `contested` names the instances that
    /// run on two hosts, which one chunk alone cannot show.
    pub fn add(&mut self, chunk: &Fleet, contested: &Contested) {
        for (name, mut rows) in group_by_reporter(chunk) {
            rows.mark_contested(&contested.0);
            let agent = AgentStatus::with_instances(&rows);
            self.agents.insert(
                name.to_owned(),
                Timed {
                    read_at: chunk.now,
                    value: agent,
                },
            );
        }
        for contact in Contact::all_in_fleet(chunk) {
            self.contacts.push(Timed {
                read_at: chunk.now,
                value: contact,
            });
        }
        self.now = chunk.now;
        self.collectors.clone_from(&chunk.collectors);
    }

    /// Returns the fleet's status. All agents must have been added.
    pub fn into_fleet(self, liveness: LivenessRows) -> FleetView {
        self.assemble_agents().with_problems(liveness)
    }

    /// Returns the views, details and instances of the named hosts. The agents of these hosts must already have been
    /// added. External probes, aliases and collectors depend on other agents, so they are copied from `fleet`. The
    /// result has no problems or observers.
    pub fn into_hosts(
        mut self,
        names: &BTreeSet<&str>,
        fleet: &FleetView,
        liveness: LivenessRows,
    ) -> FleetView {
        // Drop the probes that these agents made. Otherwise, each of their targets would be added as a host.
        for agent in self.agents.values_mut() {
            agent.value.probes.clear();
        }
        let mut status = self.assemble_agents();
        let fresh_hosts = std::mem::take(&mut status.hosts);
        status.hosts = merge_hosts(names, fleet, fresh_hosts, status.now);
        copy_aliases_and_ambiguous_names(fleet, &mut status);
        status.observers.clear();
        status.collectors.clone_from(&fleet.collectors);
        set_liveness(&mut status.host_details, liveness);
        status
    }

    /// Combines the added agents into a status without liveness and problems.
    fn assemble_agents(mut self) -> FleetView {
        let now = self.now;
        // The chunks were read at different times, so bring all ages to the time of the last one.
        for contact in &mut self.contacts {
            contact
                .value
                .advance_ages(now.seconds_since(contact.read_at));
        }
        let contacts = self.contacts.iter().map(|contact| &contact.value);
        let collectors = collector_views(&self.collectors, contacts);

        // `assemble` borrows the names, but takes the statuses.
        let names: Vec<String> = self.agents.keys().cloned().collect();
        let agents = self.agents.into_values().map(|mut agent| {
            agent.value.advance_ages(now.seconds_since(agent.read_at));
            agent.value
        });
        assemble(
            now,
            names.iter().map(String::as_str).zip(agents),
            collectors,
        )
    }
}

/// Lists the instances in rows that need hold nothing else.
pub fn instances_in(fleet: &Fleet, contested: &Contested) -> Vec<PlacedInstanceView> {
    let mut instances = Vec::new();
    for mut rows in group_by_reporter(fleet).into_values() {
        rows.mark_contested(&contested.0);
        instances.extend(placed_instances(&rows));
    }
    instances
}

/// Returns the views of the named hosts, in the order of `earlier`. Each is the host's fresh view with its earlier
/// external probes (`outside`). A host without a fresh view keeps its earlier one.
fn merge_hosts(
    names: &BTreeSet<&str>,
    earlier: &FleetView,
    fresh: Vec<HostView>,
    now: UtcTime,
) -> Vec<HostView> {
    let mut fresh: BTreeMap<String, HostView> = fresh
        .into_iter()
        .map(|view| (view.host.clone(), view))
        .collect();
    let mut merged = Vec::new();
    for earlier_view in &earlier.hosts {
        if !names.contains(earlier_view.host.as_str()) {
            continue;
        }
        let mut aged_view = earlier_view.clone();
        aged_view.advance_ages(now.seconds_since(earlier.now));
        match fresh.remove(&aged_view.host) {
            Some(fresh_view) => merged.push(HostView {
                outside: aged_view.outside,
                ..fresh_view
            }),
            None => merged.push(aged_view),
        }
    }
    merged
}

/// Copies each host's aliases and ambiguous names, which only a comparison of all hosts' names can find.
fn copy_aliases_and_ambiguous_names(earlier: &FleetView, status: &mut FleetView) {
    for (name, details) in &mut status.host_details {
        if let Some(earlier_details) = earlier.host_details.get(name) {
            details.aliases.clone_from(&earlier_details.aliases);
            details
                .ambiguous_names
                .clone_from(&earlier_details.ambiguous_names);
        }
    }
}
