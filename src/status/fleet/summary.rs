//! Keeps a summary of each agent, so that the fleet status can be rebuilt without reading every agent again.
//!
//! The caller reads the rows of the agents that have changed, and passes them to [`FleetSummary::update`]. The other
//! summaries only grow older. `update_contact`, `compare_instances` and `unsettled` tell the caller which further
//! agents to read.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use ha_model::{CollectorRow, Fleet, LivenessRows, ReporterRow, UtcTime};

use super::agent::AgentStatus;
use super::assembly::assemble;
use super::claims::{Claim, Duplicates, InstanceKeys};
use super::collectors::{Contact, collector_views};
use super::instance_index::{AgentIndex, InstanceIndex};
use super::rows::{HostRows, group_by_reporter};
use super::snapshot::FleetView;
use super::view::HostView;

/// The latest summary of every agent, by its name in the database.
#[derive(Debug, Default)]
pub struct FleetSummary {
    agents: BTreeMap<String, Box<AgentSummary>>,
    /// The result of the last call to [`FleetSummary::compare_instances`].
    duplicates: Duplicates,
}

/// What is kept of one agent between two reads of its rows.
#[derive(Debug)]
struct AgentSummary {
    /// The time that the summary's ages are relative to.
    at: UtcTime,
    status: AgentStatus,
    contact: Option<Contact>,
    /// The instances that may write to their disks from the agent's host.
    claims: Box<[Claim]>,
    index: Arc<AgentIndex>,
}

impl FleetSummary {
    /// Replaces the summaries of the named agents. `fleet` must hold all their rows. An agent that has no rows is
    /// removed.
    pub fn update(&mut self, names: &[String], fleet: &Fleet) {
        for name in names {
            self.agents.remove(name);
        }
        for (name, mut rows) in group_by_reporter(fleet) {
            rows.mark_contested(&self.duplicates.contested);
            let claims: Vec<Claim> = rows.claims().collect();
            let summary = AgentSummary {
                at: fleet.now,
                status: AgentStatus::without_instances(&rows),
                contact: None,
                claims: claims.as_slice().into(),
                index: Arc::new(AgentIndex::from_rows(&rows)),
            };
            self.agents.insert(name.to_owned(), Box::new(summary));
        }
        for contact in Contact::all_in_fleet(fleet) {
            if let Some(summary) = self.agents.get_mut(&contact.agent.reporter) {
                summary.contact = Some(contact);
            }
        }
    }

    /// Updates the time at which an agent was last seen. Returns true if the agent's rows must be read again because it
    /// has restarted or resumed reporting.
    pub fn update_contact(&mut self, now: UtcTime, agent: ReporterRow) -> bool {
        let Some(summary) = self.agents.get_mut(&agent.reporter) else {
            return false;
        };
        summary.advance_to(now);
        let Some(contact) = &mut summary.contact else {
            // There is no earlier contact to compare with, so the agent may have restarted.
            return true;
        };
        // An epoch is one run of the agent, and `seq` counts the readings within it.
        let has_new_readings = contact.agent.seq != agent.seq;
        let has_restarted = contact.agent.epoch != agent.epoch;
        let was_reporting = contact.is_current();
        let has_resumed = has_new_readings && !was_reporting;
        if has_restarted || has_resumed {
            return true;
        }
        if has_new_readings && let Some(host) = &mut summary.status.host {
            update_last_seen(host, &agent);
        }
        contact.agent = agent;
        false
    }

    /// Compares the instances of all agents to find duplicates. Returns the agents that must be read again because one
    /// of their instances has become a duplicate or is no longer one.
    pub fn compare_instances(&mut self) -> Vec<String> {
        let duplicates =
            Duplicates::among(self.agents.values().flat_map(|summary| &summary.claims));
        // The instances that are contested now or were before, but not both.
        let changed: InstanceKeys = duplicates
            .contested
            .symmetric_difference(&self.duplicates.contested)
            .copied()
            .collect();
        self.duplicates = duplicates;
        self.agents
            .iter()
            .filter(|(_, summary)| summary.claims_any(&changed))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// The instances that are active on two hosts.
    pub fn contested(&self) -> Contested {
        Contested(self.duplicates.contested.clone())
    }

    /// The agents that should be read again even if the database lists no change for them: those in an abnormal
    /// condition, and those with an instance that another host also claims. Both can end without a value changing.
    pub fn unsettled(&self) -> impl Iterator<Item = &str> {
        self.agents
            .iter()
            .filter(|(_, summary)| {
                summary.status.is_unsettled() || summary.claims_any(&self.duplicates.claimed_twice)
            })
            .map(|(name, _)| name.as_str())
    }

    pub fn index(&self) -> InstanceIndex {
        let indexes = self
            .agents
            .values()
            .map(|summary| Arc::clone(&summary.index));
        InstanceIndex::new(indexes.collect())
    }

    /// The fleet status at `now`, without `instances` and the hosts' `disks` and `residents`.
    pub fn status(
        &mut self,
        now: UtcTime,
        collectors: &[CollectorRow],
        liveness: LivenessRows,
    ) -> FleetView {
        for summary in self.agents.values_mut() {
            summary.advance_to(now);
        }
        let contacts = self
            .agents
            .values()
            .filter_map(|summary| summary.contact.as_ref());
        let agents = self
            .agents
            .iter()
            .map(|(name, summary)| (name.as_str(), summary.status.clone()));
        assemble(now, agents, collector_views(collectors, contacts)).with_problems(liveness)
    }
}

/// Brings a host's view up to date with its agent's latest contact, when no reading has changed its value.
fn update_last_seen(host: &mut HostView, agent: &ReporterRow) {
    host.heard_seconds = Some(agent.age_seconds);
    host.clock_behind_seconds = Some(agent.clock_behind_seconds);
    // The event list uses the heartbeat's age to determine which hosts kept reporting.
    if let Some(heartbeat) = &mut host.heartbeat {
        heartbeat.age_seconds = agent.age_seconds;
    }
}

/// The instances that are active on two hosts. Detecting them needs the rows of all hosts.
#[derive(Debug, Default)]
pub struct Contested(pub(super) InstanceKeys);

impl Contested {
    /// Finds them in rows that include every instance which two hosts report.
    pub fn in_fleet(fleet: &Fleet) -> Self {
        let hosts = group_by_reporter(fleet);
        let claims: Vec<Claim> = hosts.values().flat_map(HostRows::claims).collect();
        Contested(Duplicates::among(claims.iter()).contested)
    }
}

impl AgentSummary {
    /// Advances all ages, so that they are relative to `now`.
    fn advance_to(&mut self, now: UtcTime) {
        let seconds = now.seconds_since(self.at);
        self.at = now;
        self.status.advance_ages(seconds);
        if let Some(contact) = &mut self.contact {
            contact.advance_ages(seconds);
        }
    }

    fn claims_any(&self, instances: &InstanceKeys) -> bool {
        !instances.is_empty()
            && self
                .claims
                .iter()
                .any(|claim| instances.contains(&claim.key))
    }
}
