//! Builds the status of selected hosts with all their instances, from rows that are read in chunks.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{CollectorRow, Fleet, LivenessRows, UtcTime};

use super::agent::AgentStatus;
use super::assembly::assemble;
use super::collectors::{Contact, collector_views};
use super::details::{FleetStatus, set_liveness};
use super::rows::group_by_observer;
use super::summary::Contested;

/// Accumulates the agents read so far. Each is stored with the time at which it was read, because its ages are relative
/// to that time.
#[derive(Debug)]
pub struct Selection {
    now: UtcTime,
    agents: BTreeMap<String, (UtcTime, AgentStatus)>,
    contacts: Vec<(UtcTime, Contact)>,
    collectors: Vec<CollectorRow>,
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

    /// Adds the agents in a chunk. The chunk must hold all rows of those agents.
    pub fn add(&mut self, chunk: &Fleet, contested: &Contested) {
        for (name, mut rows) in group_by_observer(chunk) {
            rows.mark_contested(&contested.0);
            let agent = AgentStatus::with_instances(&rows);
            self.agents.insert(name.to_owned(), (chunk.now, agent));
        }
        for contact in Contact::all_in_fleet(chunk) {
            self.contacts.push((chunk.now, contact));
        }
        self.now = chunk.now;
        self.collectors.clone_from(&chunk.collectors);
    }

    /// Returns the fleet's status. All agents must have been added.
    pub fn into_fleet(self, liveness: Option<LivenessRows>) -> FleetStatus {
        self.into_status().with_problems(liveness)
    }

    /// Returns the views, details and instances of the named hosts. The agents of these hosts must already have been
    /// added. External probes, aliases and collectors depend on other agents, so they are copied from `fleet`. The
    /// result has no problems or observers.
    pub fn into_hosts(
        mut self,
        names: &BTreeSet<&str>,
        fleet: &FleetStatus,
        liveness: Option<LivenessRows>,
    ) -> FleetStatus {
        for (_, agent) in self.agents.values_mut() {
            agent.probes.clear();
        }
        let mut status = self.into_status();
        let mut fresh_hosts: BTreeMap<_, _> = std::mem::take(&mut status.view.hosts)
            .into_iter()
            .map(|host| (host.host.clone(), host))
            .collect();
        for earlier_view in fleet
            .hosts
            .iter()
            .filter(|view| names.contains(view.host.as_str()))
        {
            let mut host = earlier_view.clone();
            host.advance_ages(status.now.seconds_since(fleet.now));
            if let Some(mut fresh) = fresh_hosts.remove(&host.host) {
                fresh.outside = host.outside;
                host = fresh;
            }
            status.view.hosts.push(host);
        }
        for (name, details) in &mut status.host_details {
            if let Some(earlier_details) = fleet.host_details.get(name) {
                details.aliases.clone_from(&earlier_details.aliases);
                details
                    .ambiguous_names
                    .clone_from(&earlier_details.ambiguous_names);
            }
        }
        status.view.observers.clear();
        status.view.collectors.clone_from(&fleet.collectors);
        set_liveness(&mut status.host_details, &status.view, liveness);
        status
    }

    /// Combines the added agents into a status without liveness and problems.
    fn into_status(mut self) -> FleetStatus {
        let now = self.now;
        // The chunks were read at different times, so bring all ages to the time of the last one.
        for (at, contact) in &mut self.contacts {
            contact.advance_ages(now.seconds_since(*at));
        }
        let contacts = self.contacts.iter().map(|(_, contact)| contact);
        let collectors = collector_views(&self.collectors, contacts);
        let names: Vec<String> = self.agents.keys().cloned().collect();
        let agents = self.agents.into_values().map(|(at, mut agent)| {
            agent.advance_ages(now.seconds_since(at));
            agent
        });
        assemble(
            now,
            names.iter().map(String::as_str).zip(agents),
            collectors,
        )
    }
}
