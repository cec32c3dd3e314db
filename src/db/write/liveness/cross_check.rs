//! Compares external probe results with what the agents report, for the `ha_host` view.
//!
//! External probes are reported as the meter `host.connectivity`. [`find`] reads the results without the write lock,
//! and [`Transaction::correct`] stores what must change.
//!
//! Two things are stored:
//!
//! - Aliases. A probe may name a host `node-1.example.org`, while its agent reports as `node-1`.
//! - Hosts that fail all probes while they keep reporting, as behind a firewall that drops pings. Such a host is
//!   *marked* with `ping_failed_at`, and later probe failures are not evidence that it is dead.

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

/// The probed names that are another spelling of an agent's name, each with that agent's name.
struct Aliases<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Aliases<'a> {
    fn resolve(agents: &'a [(String, Option<i64>)], probed: &'a [(String, f64)]) -> Self {
        let agent_names: HostNames<'a> = agents.iter().map(|(name, _)| name.as_str()).collect();
        let probed_names = probed.iter().map(|(name, _)| name.as_str());
        let mut aliases = BTreeMap::new();
        for (name, resolved) in agent_names.resolve_all(probed_names) {
            if let Resolved::Host(agent) = resolved {
                aliases.insert(name, agent);
            }
        }
        Aliases(aliases)
    }

    /// The host that a probed name stands for: the agent's name if it is an alias, and otherwise the name itself.
    fn host_of(&self, name: &'a str) -> &'a str {
        self.0.get(name).copied().unwrap_or(name)
    }

    /// The content that `ha_host_alias` must have.
    fn to_rows(&self) -> BTreeSet<(String, String)> {
        self.0
            .iter()
            .map(|(alias, agent)| ((*alias).to_owned(), (*agent).to_owned()))
            .collect()
    }
}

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
    let stored_aliases: BTreeSet<(String, String)> = stored_aliases.into_iter().collect();
    let aliases = Aliases::resolve(&agents, &probed);

    // Evaluating a probe is expensive, so do it only for the suspects: hosts that fail a probe or are marked.
    let mut suspects: BTreeSet<&str> = BTreeSet::new();
    for (name, worst_result) in &probed {
        if *worst_result != ANSWERED {
            suspects.insert(aliases.host_of(name));
        }
    }
    for (host, ping_failed_at) in &agents {
        if ping_failed_at.is_some() {
            suspects.insert(host.as_str());
        }
    }
    let probed_names_of_suspects: Vec<&str> = probed
        .iter()
        .map(|(name, _)| name.as_str())
        .filter(|name| suspects.contains(aliases.host_of(name)))
        .collect();

    let text = "SELECT observer, host, verdict, since FROM ha_present \
         WHERE meter = 'host.connectivity' AND resource IN (*)";
    let probes: Vec<(String, String, String, i64)> = session
        .fetch_for(OPERATION, text, vec![], &probed_names_of_suspects)
        .await?;
    let results = combine_probes(&probes, &aliases);
    let suspects: Vec<&str> = suspects.into_iter().collect();
    let ping_failed = find_ping_failed_updates(session, &suspects, &results).await?;

    let alias_rows = aliases.to_rows();
    Ok(Corrections {
        ping_failed,
        aliases: (alias_rows != stored_aliases).then_some(alias_rows),
        has_suspect_hosts: !suspects.is_empty(),
    })
}

/// Combines the probes into one result for each probed host.
fn combine_probes<'a>(
    probes: &'a [(String, String, String, i64)],
    aliases: &Aliases<'a>,
) -> BTreeMap<&'a str, ProbeResult> {
    let mut results: BTreeMap<&str, ProbeResult> = BTreeMap::new();
    for (probing_host, probed_name, verdict, since) in probes {
        let host = aliases.host_of(probed_name);
        // As in `ha_host`, a host's probe of itself does not count.
        if host == probing_host || verdict == "unknown" {
            continue;
        }
        let result = results.entry(host).or_default();
        result.is_answered |= verdict == "up";
        result.since = result.since.max(*since);
    }
    results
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
            // No other host has a known result for this one, so its mark stays as it is.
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
