//! Reads past state changes and gateway measurements for timelines and charts.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ha_model::storage_probe::LOST_STORAGE;
use ha_model::{ChangeRow, FigureRow, UtcTime, meters};

use crate::error::StoreError;
use crate::plan::state::identity::CONFLICT;
use crate::session::{DbSession, FromRow, SqlRow, SqlValue, values};

/// The maximum number of changes read at once: enough for a thousand hosts that lose and regain their storage. Beyond
/// it, the newest are returned, after a [`ChangeRow::omission`].
pub const CHANGES_MAX: i64 = 50_000;

/// How many losses and recoveries of each state are read from before a range, and from after it.
const EDGES_PER_STATE: u32 = 32;

/// How far before the requested range to search for the start of a loss, in seconds: the default history retention.
const LOSS_LOOKBACK_SECONDS: f64 = 604_800.0;

/// How far apart the hosts' first readings after a collector's outage may arrive.
const RETURN_SPREAD_MICROS: i64 = 60_000_000;

const COLUMNS: &str = "since, observer, meter, resource_id, volume, before_volume, before_until";

/// Reads the changes for a timeline, oldest first, optionally for one reporter.
///
/// Within the range, the result contains instance state changes and, for one reporter, newly appearing states. It omits
/// unchanged values that were reported again after a gap, because they would dominate the result. Losses and recoveries
/// are also read from before and after the range, so that an outage that overlaps the range has both its start and its
/// end.
pub(crate) async fn read(
    session: &mut DbSession,
    from: UtcTime,
    to: UtcTime,
    reporter: Option<&str>,
) -> Result<Vec<ChangeRow>, StoreError> {
    // `before_volume` is the value before the change. It is null for the first reading of a state.
    let is_new_state = if reporter.is_some() {
        "before_volume IS NULL"
    } else {
        "FALSE"
    };
    let is_instance_change = "meter = 'instance.state' AND volume <> before_volume";
    // The following three kinds of change are also read from outside the range.
    let is_host_event = format!("meter IN ('compute.heartbeat', '{CONFLICT}', '{LOST_STORAGE}')");
    let is_connectivity_lost_or_regained = "meter IN ('storage_connectivity', 'hypervisor.connectivity') \
         AND (volume = 0 OR before_volume = 0)";
    // Unlike a connectivity, a gateway's status is 0 if all is well.
    let is_gateway_failed_or_recovered =
        "meter = 'storage_gateway.status' AND (volume <> 0 OR before_volume <> 0)";
    let is_edge = format!(
        "{is_host_event} OR {is_connectivity_lost_or_regained} OR {is_gateway_failed_or_recovered}"
    );
    // Both variants of each query have a matching index.
    let (of_reporter, reporter_values) = match reporter {
        Some(reporter) => ("observer = ? AND ", values![reporter]),
        None => ("", values![]),
    };
    let rows = format!("FROM ha_change WHERE {of_reporter}since >= ? AND since < ?");
    let newest_first = "since DESC, id DESC";
    // The limit for each state keeps one that flaps from crowding out the others.
    let nearest = |order: &str| {
        format!(
            "SELECT {COLUMNS} FROM (SELECT id, {COLUMNS}, row_number() OVER (PARTITION BY observer, meter, resource_id \
             ORDER BY {order}) AS nth {rows} AND ({is_edge})) AS edges WHERE nth <= {EDGES_PER_STATE} \
             ORDER BY {order} LIMIT {CHANGES_MAX}"
        )
    };
    let within = format!(
        "SELECT {COLUMNS} {rows} AND ({is_new_state} OR {is_instance_change} OR {is_edge}) \
         ORDER BY {newest_first} LIMIT {CHANGES_MAX}"
    );
    let parameters = |from: UtcTime, until: i64| {
        [reporter_values.clone(), values![from.unix_micros(), until]].concat()
    };

    let mut changes = fetch(session, within, parameters(from, to.unix_micros())).await?;
    let mut complete_from = from;
    if i64::try_from(changes.len()) == Ok(CHANGES_MAX)
        && let Some(oldest) = changes.last()
    {
        complete_from = oldest.since;
        changes.push(ChangeRow::omission(complete_from));
    }
    let lookback = parameters(
        from.before(LOSS_LOOKBACK_SECONDS),
        complete_from.unix_micros(),
    );
    changes.extend(fetch(session, nearest(newest_first), lookback).await?);
    changes.reverse();
    changes.extend(fetch(session, nearest("since, id"), parameters(to, i64::MAX)).await?);
    Ok(drop_changes_during_conflicts(changes))
}

/// Reads the other hosts' gaps in reporting that ended near one of the gaps among a single host's `changes`. They show
/// whether a collector was at fault. A host without a gap costs no query.
pub(crate) async fn gaps_of_others(
    session: &mut DbSession,
    changes: &[ChangeRow],
) -> Result<Vec<ChangeRow>, StoreError> {
    let gaps = changes
        .iter()
        .filter(|row| row.meter == "compute.heartbeat" && row.before.is_some());
    let (Some(first), Some(last)) = (gaps.clone().next(), gaps.clone().next_back()) else {
        return Ok(Vec::new());
    };
    let text = format!(
        "SELECT {COLUMNS} FROM ha_change WHERE since >= ? AND since < ? AND meter = 'compute.heartbeat' AND observer <> ? \
         ORDER BY since DESC, id DESC LIMIT {CHANGES_MAX}"
    );
    let from = first.since.unix_micros() - RETURN_SPREAD_MICROS;
    let until = last.since.unix_micros() + RETURN_SPREAD_MICROS;
    let mut rows = fetch(session, text, values![from, until, &first.reporter]).await?;
    rows.reverse();
    Ok(rows)
}

/// Reads every change of these meters since a time, oldest first.
pub(crate) async fn of_meters(
    session: &mut DbSession,
    since: UtcTime,
    meters: &[&str],
) -> Result<Vec<ChangeRow>, StoreError> {
    let text = format!(
        "SELECT {COLUMNS} FROM ha_change WHERE since >= ? AND meter IN (*) ORDER BY since, id"
    );
    let operation = "failed to read state changes";
    session
        .fetch_for(operation, &text, values![since.unix_micros()], meters)
        .await
}

/// Reads the first readings of the instances that came to these hosts at or after a time.
pub(crate) async fn arrivals(
    session: &mut DbSession,
    since: UtcTime,
    hosts: &[String],
) -> Result<Vec<ChangeRow>, StoreError> {
    let text = format!(
        "SELECT {COLUMNS} FROM ha_change WHERE since >= ? AND observer IN (*) \
         AND meter = 'instance.state' AND before_volume IS NULL"
    );
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let operation = "failed to read when instances arrived";
    session
        .fetch_for(operation, &text, values![since.unix_micros()], &hosts)
        .await
}

async fn fetch(
    session: &mut DbSession,
    text: String,
    values: Vec<SqlValue>,
) -> Result<Vec<ChangeRow>, StoreError> {
    let operation = "failed to read state changes";
    session
        .fetch_all(operation, sqlx::AssertSqlSafe(text), values)
        .await
}

/// Removes the changes made while two agents used a host's name, since either may have caused them. The rows that
/// record these conflicts are removed too. Changes of the heartbeat are kept.
///
/// For example, a value goes from 1 to 0 during a conflict, and to 2 afterwards. The result is one change from 1 to 2.
fn drop_changes_during_conflicts(mut changes: Vec<ChangeRow>) -> Vec<ChangeRow> {
    let conflicts: Vec<ChangeRow> = changes
        .extract_if(.., |row| row.meter == CONFLICT)
        .collect();
    if conflicts.is_empty() {
        return changes;
    }
    let periods_by_host = conflict_periods(conflicts);
    let mut value_before_conflict = BTreeMap::new();
    let mut kept = Vec::with_capacity(changes.len());
    for mut row in changes {
        let Some(periods) = periods_by_host.get(&row.reporter) else {
            kept.push(row);
            continue;
        };
        let state_key = (
            row.reporter.clone(),
            row.meter.clone(),
            row.resource_id.clone(),
        );
        let is_during_conflict = periods.iter().any(|period| period.contains(&row.since));
        if is_during_conflict && row.meter != meters::HEARTBEAT.name {
            // Drop the change. If it is the state's first in this conflict, remember the value that it replaced.
            value_before_conflict.entry(state_key).or_insert(row.before);
            continue;
        }
        if let Some(before) = value_before_conflict.remove(&state_key) {
            row.before = before;
        }
        kept.push(row);
    }
    kept
}

/// The periods of each host's name conflicts. A conflict's row has its start in `since`, and its end in `before`.
fn conflict_periods(conflicts: Vec<ChangeRow>) -> BTreeMap<String, Vec<RangeInclusive<UtcTime>>> {
    let mut periods_by_host: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for row in conflicts {
        let ended_at = match row.before {
            Some((_volume, until)) => until,
            None => row.since,
        };
        let periods = periods_by_host.entry(row.reporter).or_default();
        periods.push(row.since..=ended_at);
    }
    periods_by_host
}

impl FromRow for ChangeRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(ChangeRow {
            since: UtcTime::from_unix_micros(row.read()?),
            reporter: row.read()?,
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
    // A gateway's resource ID is `HOST/GATEWAY`. `0` follows `/` in ASCII, so the range from `HOST/` up to `HOST0`
    // matches all gateways of the host.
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
