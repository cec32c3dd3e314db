//! Reads what the record of outages needs beyond a decision: the instances' names and projects, and when a reboot has
//! stopped each guest.

use std::collections::BTreeMap;

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::queries::name_lists::fetch_for_names;
use ha_db::session::{DbSession, values};
use ha_decider_core::SHUTDOWN_SLACK;
use ha_model::UtcTime;
use serde::Deserialize;

use super::rows::or_default;

/// Selects when a host's previous run of the agent was last seen, and when its current run began. The first is null if the
/// gap was too short to count as a silence.
const LAST_GAP: &str = "SELECT (SELECT max(beat.before_until) FROM ha_change AS beat \
     WHERE beat.observer = agent.observer AND beat.epoch = agent.epoch AND beat.meter = 'compute.heartbeat' \
     AND beat.before_until < agent.began_at), agent.began_at FROM ha_observer AS agent WHERE agent.observer = ?";

/// Selects the stops that a host has reported since one time, of guests that were last seen active before another.
const STOPS: &str = "SELECT resource_id, min(since) FROM ha_change WHERE observer = ? AND since >= ? \
     AND before_until < ? AND meter = 'instance.state' AND volume IN (5, 6) AND before_volume NOT IN (5, 6) \
     GROUP BY resource_id";

/// An instance's name and project, as Nova has written them into its domain.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Label {
    #[serde(deserialize_with = "or_default")]
    pub name: String,
    #[serde(deserialize_with = "or_default")]
    pub project: String,
}

/// Returns the labels that any agent has reported for these instances.
pub async fn labels(
    database: &Database,
    instances: &[String],
) -> Result<BTreeMap<String, Label>, StoreError> {
    let operation = "failed to read the instances' names";
    let text = "SELECT resource, metadata FROM ha_present WHERE meter = 'instance.state' AND resource IN (*)";
    let rows: Vec<(String, String)> = with_reader!(database, |session| fetch_for_names(
        session, operation, text, instances
    ))?;
    let labels = rows.into_iter().filter_map(|(instance, metadata)| {
        let label: Label = serde_json::from_str(&metadata).ok()?;
        (!label.name.is_empty()).then_some((instance, label))
    });
    Ok(labels.collect())
}

/// Returns the guests that the host's latest reboot has stopped, each with the time of its stop. The host's agent must
/// have listed all guests since.
pub async fn stopped_by_reboot(
    database: &Database,
    host: &str,
) -> Result<Vec<(String, UtcTime)>, StoreError> {
    with_reader!(database, |session| read_stops(session, host))
}

async fn read_stops(
    session: &mut DbSession,
    host: &str,
) -> Result<Vec<(String, UtcTime)>, StoreError> {
    let operation = "failed to read which guests a reboot has stopped";
    let gaps: Vec<(Option<i64>, i64)> = session
        .fetch_all(operation, LAST_GAP, values![host])
        .await?;
    let Some(&(silent_since, up_at)) = gaps.first() else {
        return Ok(Vec::new());
    };
    let down_at = silent_since.unwrap_or(up_at);
    // A shutdown stops the agent and the guests concurrently, so the old run may have reported some stops itself.
    let earliest = UtcTime::from_unix_micros(down_at).before(SHUTDOWN_SLACK.as_secs_f64());
    let values = values![host, earliest.unix_micros(), up_at];
    let stops: Vec<(String, i64)> = session.fetch_all(operation, STOPS, values).await?;
    let stops = stops.into_iter().map(|(instance, reported_at)| {
        let stopped_at = UtcTime::from_unix_micros(reported_at.min(down_at));
        (instance.to_ascii_lowercase(), stopped_at)
    });
    Ok(stops.collect())
}
