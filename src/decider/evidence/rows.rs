//! Reads the stored rows of selected hosts: agent records, the hosts' own readings, and external probes of them.
//!
//! In the queries, `(*)` stands for a list of names, and `observer` is the host whose agent sent the reading. An
//! external probe is a ping of the host by another host's agent.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;

use ha_db::error::StoreError;
use ha_db::queries::name_lists::fetch_for_names;
use ha_db::session::{DbSession, FromRow, SqlRow};
use ha_decider_core::NfsMount;
use ha_model::{UtcTime, meters};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Selects the agents' records. Names that contain `@` are skipped, because they come from `compute-ha send-sample`.
const AGENTS: &str = "SELECT agent.observer, agent.epoch, agent.received_at, liveness.silent_since, \
     liveness.silent_until, liveness.ping_failed_at, maintenance.expires_at FROM ha_observer AS agent \
     LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer \
     LEFT JOIN ha_maintenance AS maintenance ON maintenance.observer = agent.observer \
     WHERE agent.observer IN (*) AND instr(agent.observer, '@') = 0";

/// Selects when each host last used each key. The number 0 is the shared secret.
const KEY_USES: &str =
    "SELECT observer, number, last_used_at FROM ha_host_key WHERE observer IN (*)";

/// Selects the other names by which the hosts are known.
const ALIASES: &str = "SELECT alias, observer FROM ha_host_alias WHERE observer IN (*)";

/// The columns of a [`Reading`], without the metadata.
const COLUMNS: &str =
    "observer, host, meter, value, since, rounds, age, reason, epoch, fit_for_fencing, cluster";

// The next three constants each continue `SELECT {COLUMNS}, ` with the metadata column and the rest of the statement.
// The probe queries filter through the meter index before the view evaluates the rows.

/// The readings that the hosts report about themselves.
const OWN_READINGS: &str = "metadata FROM ha_present WHERE observer IN (*) AND meter IN \
     ('compute.heartbeat', 'compute.host', 'compute.shutdown', 'instance.round', 'storage_connectivity', \
     'storage_gateway.status', 'pollster.failed')";

/// The overall result of each observer's pings of the hosts. An empty object replaces the unused metadata.
const HOST_PROBES: &str =
    "'{}' FROM ha_present WHERE meter = 'host.connectivity' AND resource IN (*)";

/// The result of each observer's pings of the hosts on each single network.
const NETWORK_PROBES: &str =
    "metadata FROM ha_present WHERE meter = 'host_network.connectivity' AND host IN (*)";

/// The value of a connectivity reading whose target did not answer.
const UNREACHABLE: f64 = 0.0;

/// One snapshot of a host's rows.
#[derive(Debug)]
pub(super) struct HostRows {
    pub(super) read_at: UtcTime,
    pub(super) agent: Agent,
    /// The readings of the host's own agent.
    pub(super) own: Vec<Reading>,
    /// The `host.connectivity` readings that other hosts report about this host.
    pub(super) probes: Vec<Reading>,
    /// The `host_network.connectivity` readings about this host. They are read only if a probe reports the host as
    /// down, or if the host has lost its storage.
    pub(super) networks: Vec<Reading>,
    /// When the agent's key was last used, and its number. Of several keys, this is the one used last.
    pub(super) last_key_use: Option<(i64, i64)>,
}

/// A host's rows in `ha_observer`, `ha_liveness` and `ha_maintenance`.
#[derive(Debug)]
pub(super) struct Agent {
    name: String,
    /// Identifies the agent's current run, from its start until it stops.
    pub(super) epoch: i64,
    /// When the agent's latest reading arrived.
    pub(super) received_at: UtcTime,
    /// Since when the agent has been silent, as confirmed by a collector.
    pub(super) silent_since: Option<UtcTime>,
    /// When that confirmation expires.
    pub(super) silent_until: Option<UtcTime>,
    /// When the host first reported while failing all external probes; None once it answers.
    pub(super) ping_failed_at: Option<UtcTime>,
    pub(super) maintenance_until: Option<UtcTime>,
}

/// A row of `ha_present`.
#[derive(Debug)]
pub(super) struct Reading {
    /// The host that sent the reading.
    pub(super) observer: String,
    /// The host that the reading is about, as the observer spells it.
    host: String,
    pub(super) meter: String,
    pub(super) value: f64,
    pub(super) since: UtcTime,
    /// A lower bound on the number of consecutive readings with this value.
    pub(super) rounds: i64,
    pub(super) age_seconds: f64,
    /// Why the reading is unknown; None if it is valid.
    pub(super) reason: Option<String>,
    pub(super) epoch: i64,
    /// Whether a fence may be based on the reading.
    pub(super) is_fit_for_fencing: bool,
    pub(super) cluster: Option<String>,
    pub(super) metadata: Metadata,
}

/// The metadata keys that the decider uses. If a reading lacks one of these keys, a host tag with the same name can
/// appear in its place. A value of an unexpected type is therefore ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    #[serde(deserialize_with = "or_default")]
    pub(super) boot_id: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) system_uuid: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) role: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) addresses: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) ceph_monitors: Vec<IpAddr>,
    #[serde(deserialize_with = "or_default")]
    pub(super) ceph_sources: Vec<IpAddr>,
    #[serde(deserialize_with = "or_default")]
    pub(super) gateway: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) address: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) stored_on: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) lost_storage: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) running_instances: Option<u64>,
    #[serde(deserialize_with = "or_default")]
    pub(super) nova_storage: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) ceph_fsid: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) libvirt_host: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) instances_path: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) nfs_mounts: Vec<NfsMount>,
    #[serde(deserialize_with = "or_default")]
    pub(super) prevents_autostart: bool,
    #[serde(deserialize_with = "or_default")]
    pub(super) requires_mount: bool,
    #[serde(deserialize_with = "or_default")]
    pub(super) nova_report_interval: Option<NonZeroU32>,
    /// What has failed and why, in a reading of `pollster.failed`.
    #[serde(deserialize_with = "or_default")]
    pub(super) pollster: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) reason: Option<String>,
    /// The host tags.
    #[serde(deserialize_with = "or_default")]
    pub(super) user_metadata: BTreeMap<String, String>,
}

/// Reads the rows of at most `NAMES_MAX` hosts in one snapshot. Names that have no agent are omitted from the result.
pub(super) async fn read(
    session: &mut DbSession,
    names: &[String],
) -> Result<BTreeMap<String, HostRows>, StoreError> {
    read_with(session, names, is_failed_probe).await
}

/// Like [`read`], but reads the network probes of every host that has a probe matching `needs_networks`.
pub(super) async fn read_with(
    session: &mut DbSession,
    names: &[String],
    needs_networks: fn(&Reading) -> bool,
) -> Result<BTreeMap<String, HostRows>, StoreError> {
    let operation = "failed to read the hosts' current state";
    session.begin_read(operation).await?;
    let read_at = UtcTime::from_unix_micros(session.now().await?);
    let agents: Vec<Agent> = fetch_for_names(session, operation, AGENTS, names).await?;
    let mut hosts = BTreeMap::new();
    for agent in agents {
        let rows = HostRows {
            read_at,
            agent,
            own: Vec::new(),
            probes: Vec::new(),
            networks: Vec::new(),
            last_key_use: None,
        };
        hosts.insert(rows.agent.name.clone(), rows);
    }
    for reading in fetch_readings(session, OWN_READINGS, names).await? {
        if let Some(rows) = hosts.get_mut(&reading.observer) {
            rows.own.push(reading);
        }
    }
    let key_uses: Vec<(String, i64, i64)> =
        fetch_for_names(session, operation, KEY_USES, names).await?;
    for (name, number, used_at) in key_uses {
        if let Some(rows) = hosts.get_mut(&name) {
            rows.last_key_use = rows.last_key_use.max(Some((used_at, number)));
        }
    }
    add_probes(session, names, &mut hosts, needs_networks).await?;
    session.commit(operation).await?;
    Ok(hosts)
}

/// Adds the external probes of these hosts to their rows. Network probes are added only for a host that has lost its
/// storage, or that has a probe matching `needs_networks`.
async fn add_probes(
    session: &mut DbSession,
    names: &[String],
    hosts: &mut BTreeMap<String, HostRows>,
    needs_networks: fn(&Reading) -> bool,
) -> Result<(), StoreError> {
    let operation = "failed to read host name aliases";
    let aliases: Vec<(String, String)> =
        fetch_for_names(session, operation, ALIASES, names).await?;
    // An observer may probe a host under the agent's name or under an alias.
    let mut agent_of: BTreeMap<String, String> = aliases.into_iter().collect();
    agent_of.extend(names.iter().map(|name| (name.clone(), name.clone())));

    let spellings: Vec<String> = agent_of.keys().cloned().collect();
    let mut network_hosts = Vec::new();
    for probe in fetch_readings(session, HOST_PROBES, &spellings).await? {
        if let Some(rows) = rows_of_probed_host(&probe, &agent_of, hosts) {
            if needs_networks(&probe) || rows.own.iter().any(is_storage_loss) {
                network_hosts.push(probe.host.clone());
            }
            rows.probes.push(probe);
        }
    }

    network_hosts.sort_unstable();
    network_hosts.dedup();
    for probe in fetch_readings(session, NETWORK_PROBES, &network_hosts).await? {
        if let Some(rows) = rows_of_probed_host(&probe, &agent_of, hosts) {
            rows.networks.push(probe);
        }
    }
    Ok(())
}

/// Returns the rows of the host that a probe is about. `agent_of` maps each spelling of a host's name to its agent's.
fn rows_of_probed_host<'a>(
    probe: &Reading,
    agent_of: &BTreeMap<String, String>,
    hosts: &'a mut BTreeMap<String, HostRows>,
) -> Option<&'a mut HostRows> {
    let probed_agent = agent_of.get(&probe.host)?;
    // A host's probe of itself is not external, so it is ignored.
    if *probed_agent == probe.observer {
        return None;
    }
    hosts.get_mut(probed_agent)
}

fn is_failed_probe(probe: &Reading) -> bool {
    probe.value == UNREACHABLE
}

fn is_storage_loss(reading: &Reading) -> bool {
    reading.meter == meters::STORAGE_CONNECTIVITY.name && reading.value == UNREACHABLE
}

/// Fetches the readings for these names. `query_tail` is [`OWN_READINGS`], [`HOST_PROBES`] or [`NETWORK_PROBES`].
async fn fetch_readings(
    session: &mut DbSession,
    query_tail: &str,
    names: &[String],
) -> Result<Vec<Reading>, StoreError> {
    let text = format!("SELECT {COLUMNS}, {query_tail}");
    fetch_for_names(session, "failed to read current readings", &text, names).await
}

/// Deserializes a value. Returns the default if the value has an unexpected type.
pub(super) fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: DeserializeOwned + Default,
{
    let value = serde_json::Value::deserialize(deserializer)?;
    Ok(serde_json::from_value(value).unwrap_or_default())
}

fn read_time(row: &mut SqlRow<'_>) -> Result<Option<UtcTime>, StoreError> {
    Ok(row.read::<Option<i64>>()?.map(UtcTime::from_unix_micros))
}

impl FromRow for Agent {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Agent {
            name: row.read()?,
            epoch: row.read()?,
            received_at: UtcTime::from_unix_micros(row.read()?),
            silent_since: read_time(row)?,
            silent_until: read_time(row)?,
            ping_failed_at: read_time(row)?,
            maintenance_until: read_time(row)?,
        })
    }
}

impl FromRow for Reading {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Reading {
            observer: row.read()?,
            host: row.read()?,
            meter: row.read()?,
            value: row.read()?,
            since: UtcTime::from_unix_micros(row.read()?),
            rounds: row.read()?,
            age_seconds: row.read()?,
            reason: row.read()?,
            epoch: row.read()?,
            is_fit_for_fencing: row.read::<i64>()? != 0,
            cluster: row.read()?,
            // One host's unreadable metadata must not stop the pass.
            metadata: serde_json::from_str(&row.read::<String>()?).unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use sqlx::AssertSqlSafe;
    use sqlx::{Connection, Row};

    use super::*;

    #[tokio::test]
    async fn queries_use_indexes_without_table_scans_or_grouping() {
        let directory = tempfile::tempdir().unwrap();
        let file = format!("{}/ha.sqlite", directory.path().display());
        let url = ha_model::Secret::new(format!("sqlite:///{file}"));
        ha_db::Database::dbsync(&url).await.unwrap();
        let mut connection = sqlx::SqliteConnection::connect(&file).await.unwrap();
        let select = |rest| format!("SELECT {COLUMNS}, {rest}");
        for (text, first) in [
            (AGENTS.to_owned(), "(observer=?)"),
            (KEY_USES.to_owned(), "(observer=?)"),
            (select(OWN_READINGS), "observer=?"),
            (select(HOST_PROBES), "ix_ha_state_meter (meter=?)"),
            (select(NETWORK_PROBES), "ix_ha_state_meter (meter=?)"),
        ] {
            let text = format!("EXPLAIN QUERY PLAN {}", text.replace("(*)", "('a', 'b')"));
            let rows = sqlx::query(AssertSqlSafe(text)).fetch_all(&mut connection);
            let rows = rows.await.unwrap();
            let mut plan: Vec<String> = rows.iter().map(|row| row.get(3)).collect();
            plan.retain(|line| !line.contains("clock") && !line.contains("CONSTANT"));
            let is_cheap = |line: &String| line.starts_with("SEARCH") || line.contains("SUBQUERY");
            assert!(
                plan[0].contains(first) && plan.iter().all(is_cheap),
                "{plan:#?}"
            );
        }
    }
}
