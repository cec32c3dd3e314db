//! Compares external probe results with what the agents report, for the `ha_host` view.
//!
//! It records two things: probed host names that are aliases of an agent's name, and hosts that fail all probes while
//! they keep reporting. For such a host, later probe failures are not evidence that it is dead.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{HostNames, Resolved};

use super::silence::LIVENESS;
use crate::error::StoreError;
use crate::session::{DbSession, OnConflict, SqlTable, table};
use crate::write::transaction::Transaction;

const ALIASES: SqlTable = table(
    "ha_host_alias",
    "failed to store host name aliases",
    OnConflict::Fail,
);

/// How long after the first failed probe a reading must arrive to contradict it. A failing host's
/// last reading can be stored a moment after the probe result.
const CONTRADICTION_MICROS: i64 = 1_000_000;

/// The rows that need to change.
#[derive(Debug, Default)]
pub(crate) struct Corrections {
    /// All aliases with their agents, if they differ from the stored ones.
    aliases: Option<BTreeSet<(String, String)>>,
    /// New values of `ha_liveness.ping_failed_at`.
    ping_failed: Vec<(String, Option<i64>)>,
    /// Whether a host fails a probe or is marked. Otherwise, only a change of state can call for a correction.
    pub(crate) has_doubts: bool,
}

impl Corrections {
    pub(crate) fn is_empty(&self) -> bool {
        self.aliases.is_none() && self.ping_failed.is_empty()
    }
}

/// Finds the rows that need to change.
pub(crate) async fn find(session: &mut DbSession) -> Result<Corrections, StoreError> {
    let operation = "failed to compare external probes with agent readings";
    let text = "SELECT resource_id, min(volume) FROM ha_state WHERE meter = 'host.connectivity' GROUP BY resource_id";
    let probed: Vec<(String, f64)> = session.fetch_all(operation, text, vec![]).await?;
    if probed.is_empty() {
        return Ok(Corrections::default());
    }
    let text = "SELECT agent.observer, liveness.ping_failed_at FROM ha_observer AS agent \
         LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer";
    let agents: Vec<(String, Option<i64>)> = session.fetch_all(operation, text, vec![]).await?;
    let text = "SELECT alias, observer FROM ha_host_alias";
    let stored: Vec<(String, String)> = session.fetch_all(operation, text, vec![]).await?;

    let names: HostNames<'_> = agents.iter().map(|agent| agent.0.as_str()).collect();
    let resolved = names.resolve_all(probed.iter().map(|probe| probe.0.as_str()));
    let agent_of = |name: &str| match resolved.get(name) {
        Some(Resolved::Host(agent)) => Some(*agent),
        _ => None,
    };
    // Evaluating a probe is expensive, and can change nothing for a host that has never failed one.
    let failing = probed.iter().filter(|(_, lowest)| *lowest != 1.0);
    let failing = failing.map(|(name, _)| agent_of(name).unwrap_or(name));
    let marked = agents.iter().filter(|(_, failed_at)| failed_at.is_some());
    let doubtful = BTreeSet::from_iter(failing.chain(marked.map(|(host, _)| host.as_str())));
    let has_doubts = !doubtful.is_empty();
    let spellings = probed.iter().map(|(name, _)| name.as_str());
    let spellings =
        Vec::from_iter(spellings.filter(|name| doubtful.contains(agent_of(name).unwrap_or(name))));
    let text = "SELECT observer, host, verdict, since FROM ha_present \
         WHERE meter = 'host.connectivity' AND resource IN (*)";
    let probes: Vec<(String, String, String, i64)> = session
        .fetch_for(operation, text, vec![], &spellings)
        .await?;
    let text = "SELECT agent.observer, agent.received_at, liveness.ping_failed_at FROM ha_observer AS agent \
         LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer WHERE agent.observer IN (*)";
    let agents: Vec<(String, i64, Option<i64>)> = session
        .fetch_for(operation, text, vec![], &Vec::from_iter(doubtful))
        .await?;
    // For each host: whether any probe is answered, and the latest time at which a probe's result changed.
    let mut results: BTreeMap<&str, (bool, i64)> = BTreeMap::new();
    for (observer, name, verdict, since) in &probes {
        let host = agent_of(name).unwrap_or(name);
        if host != observer && verdict != "unknown" {
            let result = results.entry(host).or_default();
            *result = (result.0 || verdict == "up", result.1.max(*since));
        }
    }
    let ping_failed = agents.iter().filter_map(|(host, received_at, failed_at)| {
        let (answers, since) = *results.get(host.as_str())?;
        let value = match failed_at {
            Some(_) => answers.then_some(None),
            None => (!answers && *received_at > since + CONTRADICTION_MICROS)
                .then_some(Some(*received_at)),
        };
        Some((host.clone(), value?))
    });
    let aliases = resolved.keys();
    let aliases = aliases.filter_map(|name| Some(((*name).to_owned(), agent_of(name)?.to_owned())));
    let aliases: BTreeSet<(String, String)> = aliases.collect();
    Ok(Corrections {
        ping_failed: ping_failed.collect(),
        aliases: (aliases != BTreeSet::from_iter(stored)).then_some(aliases),
        has_doubts,
    })
}

impl Transaction {
    /// Applies what [`find`] returned.
    pub(crate) async fn correct(&mut self, corrections: Corrections) -> Result<(), StoreError> {
        if let Some(aliases) = corrections.aliases {
            let text = "DELETE FROM ha_host_alias";
            self.session.run(ALIASES.operation, text, vec![]).await?;
            let row = |(alias, host): (String, String)| {
                vec![("alias", alias.into()), ("observer", host.into())]
            };
            let rows = Vec::from_iter(aliases.into_iter().map(row));
            self.session.put(&ALIASES, rows).await?;
        }
        let row = |(host, at): (String, Option<i64>)| {
            vec![("observer", host.into()), ("ping_failed_at", at.into())]
        };
        let rows = Vec::from_iter(corrections.ping_failed.into_iter().map(row));
        self.session.put(&LIVENESS, rows).await
    }
}
