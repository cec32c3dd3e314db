//! Reads past state changes and gateway measurements for timelines and charts.

use std::collections::BTreeMap;

use ha_model::storage_probe::LOST_STORAGE;
use ha_model::{ChangeRow, FigureRow, UtcTime, meters};

use crate::error::StoreError;
use crate::plan::state::identity::CONFLICT;
use crate::session::{DbSession, FromRow, SqlRow, values};

/// The maximum number of changes read at once: enough for a thousand hosts that lose and regain their storage. Beyond
/// it, the newest are returned.
pub const CHANGES_MAX: i64 = 50_000;

/// How far before the requested range to search for the start of a loss, in seconds: the default history retention.
const LOSS_LOOKBACK_SECONDS: f64 = 604_800.0;

/// Reads the changes for a timeline, oldest first, optionally for one observer.
///
/// Within the range, the result contains newly appearing states and instance state changes. It omits unchanged values
/// that were reported again after a gap, because they would dominate the result. Losses and recoveries are also read
/// from before and after the range, so that an outage that overlaps the range has both its start and its end.
pub(crate) async fn read(
    session: &mut DbSession,
    from: UtcTime,
    to: UtcTime,
    observer: Option<&str>,
) -> Result<Vec<ChangeRow>, StoreError> {
    // Both variants of the query have a matching index.
    let (observer_condition, mut values) = match observer {
        Some(observer) => ("observer = ? AND ", values![observer]),
        None => ("", values![]),
    };
    let begin = from.before(LOSS_LOOKBACK_SECONDS);
    values.extend(values![
        begin.unix_micros(),
        from.unix_micros(),
        to.unix_micros(),
        CHANGES_MAX
    ]);
    let text = format!(
        "SELECT since, observer, meter, resource_id, volume, before_volume, before_until FROM ha_change \
         WHERE {observer_condition}since >= ? AND (since >= ? AND since < ? \
         AND (before_volume IS NULL OR meter = 'instance.state' AND volume <> before_volume) \
         OR meter IN ('compute.heartbeat', '{CONFLICT}', '{LOST_STORAGE}') \
         OR meter IN ('storage_connectivity', 'hypervisor.connectivity') AND (volume = 0 OR before_volume = 0) \
         OR meter = 'storage_gateway.status' AND (volume <> 0 OR before_volume <> 0)) \
         ORDER BY since DESC, id DESC LIMIT ?"
    );
    let mut changes: Vec<ChangeRow> = session
        .fetch_all(
            "failed to read state changes",
            sqlx::AssertSqlSafe(text),
            values,
        )
        .await?;
    changes.reverse();
    Ok(drop_changes_during_conflicts(changes))
}

/// Removes the changes made while two agents used a host's name, since either may have caused them.
fn drop_changes_during_conflicts(mut changes: Vec<ChangeRow>) -> Vec<ChangeRow> {
    let conflicts: Vec<ChangeRow> = changes
        .extract_if(.., |row| row.meter == CONFLICT)
        .collect();
    if conflicts.is_empty() {
        return changes;
    }
    let mut periods: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for row in conflicts {
        let until = row.before.map_or(row.since, |(_, until)| until);
        let of_host = periods.entry(row.observer).or_default();
        of_host.push(row.since..=until);
    }
    // Remember each state's value from before the conflict. It becomes the previous value of the state's next change.
    let mut before_conflict = BTreeMap::new();
    let mut kept = Vec::with_capacity(changes.len());
    for mut row in changes {
        let Some(periods) = periods.get(&row.observer) else {
            kept.push(row);
            continue;
        };
        let state = (
            row.observer.clone(),
            row.meter.clone(),
            row.resource_id.clone(),
        );
        let is_during_conflict = periods.iter().any(|period| period.contains(&row.since));
        if is_during_conflict && row.meter != meters::HEARTBEAT.name {
            before_conflict.entry(state).or_insert(row.before);
            continue;
        }
        if let Some(before) = before_conflict.remove(&state) {
            row.before = before;
        }
        kept.push(row);
    }
    kept
}

impl FromRow for ChangeRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(ChangeRow {
            since: UtcTime::from_unix_micros(row.read()?),
            observer: row.read()?,
            meter: row.read()?,
            resource_id: row.read()?,
            volume: row.read()?,
            before: {
                let volume: Option<f64> = row.read()?;
                let until: Option<i64> = row.read()?;
                volume.zip(until.map(UtcTime::from_unix_micros))
            },
        })
    }
}

/// The maximum number of measurements read at once: one day's worth for four gateways.
const FIGURES_MAX: i64 = 25_000;

/// Reads the loss ratio and round-trip time of each of a host's gateways from history, oldest first. Only one of every
/// `step` samples is returned.
pub(crate) async fn figures(
    session: &mut DbSession,
    host: &str,
    from: UtcTime,
    to: UtcTime,
    step: i64,
) -> Result<Vec<FigureRow>, StoreError> {
    let engine = session.engine();
    let text = "SELECT meter.name, resource.resource_id, sample.timestamp, sample.volume \
         FROM resource JOIN sample ON sample.resource_id = resource.internal_id JOIN meter ON meter.id = sample.meter_id \
         WHERE resource.resource_id >= ? AND resource.resource_id < ? AND meter.name IN (?, ?) \
         AND sample.timestamp >= ? AND sample.timestamp < ? AND sample.id % ? = 0 ORDER BY sample.timestamp LIMIT ?";
    // `0` follows `/` in ASCII, so this range matches the prefix `HOST/`.
    let values = values![
        format!("{host}/"),
        format!("{host}0"),
        &*meters::GATEWAY_RTT.name,
        &*meters::GATEWAY_LOSS_RATIO.name,
        engine.format_time(from),
        engine.format_time(to),
        step,
        FIGURES_MAX
    ];
    session
        .fetch_all(
            "failed to read gateway loss ratios and round-trip times",
            text,
            values,
        )
        .await
}

impl FromRow for FigureRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(FigureRow {
            meter: row.read()?,
            resource_id: row.read()?,
            at: row.read_timestamp()?,
            volume: row.read()?,
        })
    }
}
