//! Compares external probe results with what the agents report, for the `ha_host` view.
//!
//! An *external probe* is a ping of one host by another, reported as the meter `host.connectivity`. [`find`] reads the
//! results without the write lock, and [`Transaction::correct`] stores what must change.
//!
//! They record two things: probed host names that are aliases of an agent's name, and hosts that fail all probes while
//! they keep reporting. Such a host is *marked* with `ping_failed_at`, and later probe failures are not evidence that
//! it is dead.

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

/// The value of a probe that was answered.
const ANSWERED: f64 = 1.0;

/// The rows that need to change.
#[derive(Debug, Default)]
pub(crate) struct Corrections {
    /// All aliases with their agents, if they differ from the stored ones.
    aliases: Option<BTreeSet<(String, String)>>,
    /// New values of `ha_liveness.ping_failed_at`.
    ping_failed: Vec<(String, Option<i64>)>,
    /// Whether any host fails a probe or has `ping_failed_at` set. If none does, no correction can become necessary
    /// until a state changes.
    pub(crate) has_suspect_hosts: bool,
}

impl Corrections {
    pub(crate) fn is_empty(&self) -> bool {
        self.aliases.is_none() && self.ping_failed.is_empty()
    }
}

/// The combined result of the probes of one host.
#[derive(Default)]
struct ProbeResult {
    /// Whether any probe is answered.
    is_answered: bool,
    /// The latest time at which a probe's result changed.
    since: i64,
}

const OPERATION: &str = "failed to compare external probes with agent readings";

/// Finds the rows that need to change.
pub(crate) async fn find(session: &mut DbSession) -> Result<Corrections, StoreError> {
    let text = "SELECT resource_id, min(volume) FROM ha_state WHERE meter = 'host.connectivity' GROUP BY resource_id";
    let probed: Vec<(String, f64)> = session.fetch_all(OPERATION, text, vec![]).await?;
    if probed.is_empty() {
        return Ok(Corrections::default());
    }
    let text = "SELECT agent.observer, liveness.ping_failed_at FROM ha_observer AS agent \
         LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer";
    let agents: Vec<(String, Option<i64>)> = session.fetch_all(OPERATION, text, vec![]).await?;
    let text = "SELECT alias, observer FROM ha_host_alias";
    let stored_aliases: Vec<(String, String)> = session.fetch_all(OPERATION, text, vec![]).await?;

    let names: HostNames<'_> = agents.iter().map(|(name, _)| name.as_str()).collect();
    let resolved = names.resolve_all(probed.iter().map(|(name, _)| name.as_str()));
    let agent_of = |name: &str| match resolved.get(name) {
        Some(Resolved::Host(agent)) => Some(*agent),
        _ => None,
    };
    // Evaluating a probe is expensive, and can change nothing for a host that has never failed one.
    let failing = probed
        .iter()
        .filter(|(_, worst_result)| *worst_result != ANSWERED)
        .map(|(name, _)| agent_of(name).unwrap_or(name));
    let marked = agents
        .iter()
        .filter(|(_, failed_at)| failed_at.is_some())
        .map(|(host, _)| host.as_str());
    let suspect_hosts: BTreeSet<&str> = failing.chain(marked).collect();
    let suspect_probe_names: Vec<&str> = probed
        .iter()
        .map(|(name, _)| name.as_str())
        .filter(|name| suspect_hosts.contains(agent_of(name).unwrap_or(name)))
        .collect();

    let text = "SELECT observer, host, verdict, since FROM ha_present \
         WHERE meter = 'host.connectivity' AND resource IN (*)";
    let probes: Vec<(String, String, String, i64)> = session
        .fetch_for(OPERATION, text, vec![], &suspect_probe_names)
        .await?;
    let mut results: BTreeMap<&str, ProbeResult> = BTreeMap::new();
    for (observer, name, verdict, since) in &probes {
        let host = agent_of(name).unwrap_or(name);
        // As in `ha_host`, a host's probe of itself does not count.
        if host != observer && verdict != "unknown" {
            let result = results.entry(host).or_default();
            result.is_answered |= verdict == "up";
            result.since = result.since.max(*since);
        }
    }
    let suspect_hosts: Vec<&str> = suspect_hosts.into_iter().collect();
    let ping_failed = find_ping_failed_updates(session, &suspect_hosts, &results).await?;

    let aliases: BTreeSet<(String, String)> = resolved
        .keys()
        .filter_map(|name| Some(((*name).to_owned(), agent_of(name)?.to_owned())))
        .collect();
    let stored_aliases: BTreeSet<(String, String)> = stored_aliases.into_iter().collect();
    Ok(Corrections {
        ping_failed,
        aliases: (aliases != stored_aliases).then_some(aliases),
        has_suspect_hosts: !suspect_hosts.is_empty(),
    })
}

/// Returns the new `ping_failed_at` of each of these hosts for which it must change.
async fn find_ping_failed_updates(
    session: &mut DbSession,
    hosts: &[&str],
    results: &BTreeMap<&str, ProbeResult>,
) -> Result<Vec<(String, Option<i64>)>, StoreError> {
    let text = "SELECT agent.observer, agent.received_at, liveness.ping_failed_at FROM ha_observer AS agent \
         LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer WHERE agent.observer IN (*)";
    let agents: Vec<(String, i64, Option<i64>)> =
        session.fetch_for(OPERATION, text, vec![], hosts).await?;
    let mut changed = Vec::new();
    for (host, received_at, failed_at) in agents {
        let Some(result) = results.get(host.as_str()) else {
            continue;
        };
        let is_marked = failed_at.is_some();
        let reports_despite_failing =
            !result.is_answered && received_at > result.since + CONTRADICTION_MICROS;
        if is_marked && result.is_answered {
            changed.push((host, None));
        } else if !is_marked && reports_despite_failing {
            changed.push((host, Some(received_at)));
        }
    }
    Ok(changed)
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
            let rows: Vec<_> = aliases.into_iter().map(row).collect();
            self.session.put(&ALIASES, rows).await?;
        }
        let row = |(host, at): (String, Option<i64>)| {
            vec![("observer", host.into()), ("ping_failed_at", at.into())]
        };
        let rows: Vec<_> = corrections.ping_failed.into_iter().map(row).collect();
        self.session.put(&LIVENESS, rows).await
    }
}
