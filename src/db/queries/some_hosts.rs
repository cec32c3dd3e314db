//! Reads all that concerns some hosts, at a cost that hardly depends on the size of the fleet.

use std::collections::BTreeSet;

use ha_model::{Fleet, HostNames, LivenessRows, StateRow, may_be_host, meters};

use super::fleet::{self, DETAIL_COLUMNS, states_query_where};
use super::name_lists::fetch_for_names;
use super::{instance_counts, liveness};
use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::session::DbSession;

const OPERATION: &str = "failed to read current host states";

/// The names under which hosts report and are probed.
#[derive(Debug)]
pub struct KnownNames {
    agents: Vec<String>,
    /// The targets of the observers, which may spell an agent's name differently, or have no agent.
    targets: Vec<String>,
}

impl KnownNames {
    /// The name of each host: that of its agent or, without one, that under which it is probed.
    pub fn hosts(&self) -> Vec<&str> {
        let agents = self.agents.iter().map(String::as_str);
        let agent_names: HostNames<'_> = agents.clone().collect();
        let targets = self.targets.iter().map(String::as_str);
        let without_agent = targets.filter(|target| agent_names.similar(target).is_empty());
        agents.chain(without_agent).collect()
    }

    /// Returns `hosts`, and every other name that may denote one of them.
    fn spellings_of(&self, hosts: &[String]) -> Vec<String> {
        let wanted: HostNames<'_> = hosts.iter().map(String::as_str).collect();
        let known = self.agents.iter().chain(&self.targets);
        let similar = known.filter(|name| !wanted.similar(name).is_empty());
        let spellings: BTreeSet<&String> = similar.chain(hosts).collect();
        spellings.into_iter().cloned().collect()
    }
}

impl Database {
    pub async fn known_names(&self) -> Result<KnownNames, StoreError> {
        with_reader!(self, |session| read_names(session))
    }

    /// Like [`Database::fleet`] and then [`Database::liveness`], but complete only for these hosts. It has the rows of
    /// other agents as far as they concern them.
    pub async fn fleet_around(
        &self,
        hosts: &[String],
        names: &KnownNames,
    ) -> Result<(Fleet, LivenessRows), StoreError> {
        let spellings = names.spellings_of(hosts);
        with_reader!(self, |session| read_around(session, hosts, &spellings))
    }

    /// Like [`Database::liveness`], but it may leave out other hosts than these.
    pub async fn liveness_of(&self, hosts: &[String]) -> Result<LivenessRows, StoreError> {
        let spellings = self.known_names().await?.spellings_of(hosts);
        with_reader!(self, |session| liveness::read_hosts(session, &spellings))
    }

    /// Adds to an outline all that it lacks about these hosts.
    pub async fn complete(&self, outline: &mut Fleet, hosts: &[String]) -> Result<(), StoreError> {
        if hosts.is_empty() {
            return Ok(());
        }
        let spellings = self.known_names().await?.spellings_of(hosts);
        let own = self.fleet_of(hosts).await?.states;
        let probes = with_reader!(self, |session| read_probes_of(session, &spellings))?;
        let hosts: BTreeSet<&String> = hosts.iter().collect();
        outline.counted.retain(|host, _| !hosts.contains(host));
        outline.states.extend(own.into_iter().chain(probes));
        fleet::sort_rows(outline);
        Ok(())
    }
}

async fn read_names(session: &mut DbSession) -> Result<KnownNames, StoreError> {
    let operation = "failed to list hosts";
    let text = "SELECT observer FROM ha_observer_stored";
    let mut agents: Vec<String> = session.fetch_all(operation, text, vec![]).await?;
    agents.retain(|name| may_be_host(name));
    // Most targets are spelled as their agents are, and need not be sent.
    let text = "SELECT DISTINCT resource_id FROM ha_state_stored WHERE meter = 'host.connectivity' \
         AND resource_id NOT IN (SELECT observer FROM ha_observer_stored)";
    let targets = session.fetch_all(operation, text, vec![]).await?;
    Ok(KnownNames { agents, targets })
}

async fn read_around(
    session: &mut DbSession,
    hosts: &[String],
    spellings: &[String],
) -> Result<(Fleet, LivenessRows), StoreError> {
    let mut reporters = instance_counts::hosts_sharing_instances(session, Some(hosts)).await?;
    reporters.extend(spellings.iter().cloned());
    let reporters: Vec<String> = reporters.into_iter().collect();
    let mut fleet = fleet::read_hosts(session, &reporters).await?;

    let probes = read_probes_of(session, spellings).await?;
    // An observer's failure voids its earlier results.
    let observers: BTreeSet<String> = probes.iter().map(|row| row.reporter.clone()).collect();
    let observers: Vec<String> = observers.into_iter().collect();
    let text = states_query_where(
        DETAIL_COLUMNS,
        "meter = 'pollster.failed' AND observer IN (*)",
    );
    let failures = fetch_for_names(session, OPERATION, text.as_str(), &observers).await?;
    fleet.states.extend(probes.into_iter().chain(failures));
    fleet::sort_rows(&mut fleet);

    Ok((fleet, liveness::read_hosts(session, spellings).await?))
}

async fn read_probes_of(
    session: &mut DbSession,
    targets: &[String],
) -> Result<Vec<StateRow>, StoreError> {
    let condition = format!("meter IN ({}) AND host IN (*)", meters::probe_list());
    let text = states_query_where(DETAIL_COLUMNS, &condition);
    fetch_for_names(session, OPERATION, text.as_str(), targets).await
}
