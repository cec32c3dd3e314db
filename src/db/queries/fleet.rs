//! Reads the current state of all hosts, with the verdicts of the `ha_present` view.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ha_model::meters::{self, Resource};
use ha_model::{
    CollectorRow, Fleet, PathRow, Place, ReadingStatus, ReporterRow, Rival, RoundRow, StateRow,
    UtcTime,
};
use sqlx::{AssertSqlSafe, SqlSafeStr as _, SqlStr};

use super::name_lists::fetch_for_names;
use crate::error::StoreError;
use crate::json;
use crate::schema::conditions::{FUTURE_MICROS_MAX, is_shared};
use crate::schema::quiet_views::{LAST_REPEAT_EARLIEST, greatest, max_over_repeats};
use crate::session::{DbSession, Engine, FromRow, SqlRow, intact, values};

/// How much of the current state is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// All states.
    Whole,
    /// What the hosts report about themselves, without their instances and their probes of other hosts.
    OwnHosts,
    /// Of those, the readings that every host's status depends on, and any other whose value shows a failure.
    Outline,
    /// Only liveness and storage connectivity: two or three states per host, without metadata. With ten thousand hosts,
    /// this skips a quarter of a million states.
    Brief,
}

/// Reads the tables in one snapshot.
pub(crate) async fn read(session: &mut DbSession, extent: Extent) -> Result<Fleet, StoreError> {
    session
        .begin_read("failed to start a transaction to read host states")
        .await?;
    // Ages are computed when each query runs. The states of a large fleet take seconds to read, so they come last.
    let mut fleet = Fleet {
        now: UtcTime::from_unix_micros(session.now().await?),
        paths: session
            .fetch_all(
                "failed to read the hosts' publisher URLs",
                paths_query(),
                vec![],
            )
            .await?,
        rounds: session
            .fetch_all(
                "failed to read instance polling rounds",
                rounds_query(session.engine()),
                vec![],
            )
            .await?,
        reporters: agents(session).await?,
        collectors: collectors(session).await?,
        counted: BTreeMap::new(),
        states: session
            .fetch_all(
                "failed to read current host states",
                states_query(extent),
                vec![],
            )
            .await?,
    };
    session
        .commit("failed to end the transaction after reading host states")
        .await?;
    sort_rows(&mut fleet);
    Ok(fleet)
}

pub(super) fn sort_rows(fleet: &mut Fleet) {
    // The rows usually arrive in this order, but `ORDER BY` would make the engine sort them anyway.
    fleet.states.sort_by(|a, b| {
        (&a.reporter, &a.meter, &a.resource_id).cmp(&(&b.reporter, &b.meter, &b.resource_id))
    });
    // Two queries may have read the same state. The sort is stable, so the first reading stays.
    fleet.states.dedup_by(|a, b| {
        (&a.reporter, &a.meter, &a.resource_id) == (&b.reporter, &b.meter, &b.resource_id)
    });
    let paths = &mut fleet.paths;
    paths.sort_by(|a, b| (&a.reporter, &a.path).cmp(&(&b.reporter, &b.path)));
    let rounds = &mut fleet.rounds;
    rounds.sort_by(|a, b| (&a.reporter, a.epoch, a.seq).cmp(&(&b.reporter, b.epoch, b.seq)));
    fleet.reporters.sort_by(|a, b| a.reporter.cmp(&b.reporter));
}

/// Reads the ID of the newest change of state.
pub(crate) async fn latest_change(session: &mut DbSession) -> Result<i64, StoreError> {
    let text = "SELECT coalesce(max(id), 0) FROM ha_change";
    session
        .fetch_one("failed to read the latest state change", text, vec![])
        .await
}

/// Reads all rows of some reporters, and every collector, in one snapshot.
pub(super) async fn read_hosts(
    session: &mut DbSession,
    reporters: &[String],
) -> Result<Fleet, StoreError> {
    session
        .begin_read("failed to start a transaction to read host states")
        .await?;
    let now = UtcTime::from_unix_micros(session.now().await?);
    let fleet = read_reporters(session, now, reporters).await?;
    session
        .commit("failed to end the transaction after reading host states")
        .await?;
    Ok(fleet)
}

/// Reads some instances of some reporters.
pub(super) async fn read_instances(
    session: &mut DbSession,
    reporters: &[String],
    uuids: RangeInclusive<&str>,
) -> Result<Fleet, StoreError> {
    let condition = "meter = 'instance.state' AND resource BETWEEN ? AND ? AND observer IN (*)";
    let text = states_query_where(DETAIL_COLUMNS, condition);
    let bounds = values![*uuids.start(), *uuids.end()];
    let names: Vec<&str> = reporters.iter().map(String::as_str).collect();
    let operation = "failed to read instances";
    Ok(Fleet {
        now: UtcTime::from_unix_micros(session.now().await?),
        states: session
            .fetch_for(operation, text.as_str(), bounds, &names)
            .await?,
        paths: Vec::new(),
        rounds: Vec::new(),
        reporters: Vec::new(),
        collectors: Vec::new(),
        counted: BTreeMap::new(),
    })
}

/// Reads all rows of the named reporters, and every collector. The caller must have begun a read transaction.
async fn read_reporters(
    session: &mut DbSession,
    now: UtcTime,
    names: &[String],
) -> Result<Fleet, StoreError> {
    let [paths, rounds, reporters, states] = queries_for_reporters(session.engine());
    let operation = "failed to read current host states";
    let mut fleet = Fleet {
        now,
        paths: fetch_for_names(session, operation, &paths, names).await?,
        rounds: fetch_for_names(session, operation, &rounds, names).await?,
        reporters: fetch_for_names(session, operation, &reporters, names).await?,
        collectors: collectors(session).await?,
        counted: BTreeMap::new(),
        states: fetch_for_names(session, operation, &states, names).await?,
    };
    sort_rows(&mut fleet);
    Ok(fleet)
}

/// The queries for the paths, rounds, agent records and states of a list of reporters. [`fetch_for_names`] fills in the
/// names where a query has `IN (*)`.
fn queries_for_reporters(engine: Engine) -> [String; 4] {
    let unshown = meters::history_only_list();
    let condition = format!("observer IN (*) AND meter NOT IN ({unshown})");
    let states = states_query_where(DETAIL_COLUMNS, &condition);
    [
        format!("{} WHERE path.observer IN (*)", paths_query().as_str()),
        format!(
            "{} WHERE round.observer IN (*)",
            rounds_query(engine).as_str()
        ),
        format!("{} WHERE agent.observer IN (*)", reporters_query().as_str()),
        states.as_str().to_owned(),
    ]
}

/// The meters that describe the sending host, as an SQL list.
pub(super) fn own_host_meters() -> String {
    meters::sql_list(|meter| meter.resource == Resource::OwnHost)
}

pub(super) async fn collectors(session: &mut DbSession) -> Result<Vec<CollectorRow>, StoreError> {
    session
        .fetch_all("failed to list collectors", COLLECTORS_QUERY, vec![])
        .await
}

/// Reads every agent's record.
pub(super) async fn agents(session: &mut DbSession) -> Result<Vec<ReporterRow>, StoreError> {
    session
        .fetch_all("failed to list reporting hosts", reporters_query(), vec![])
        .await
}

/// Reads all states of one reporter.
pub(crate) async fn states_of(
    session: &mut DbSession,
    reporter: &str,
) -> Result<Vec<StateRow>, StoreError> {
    let text = states_query_where(DETAIL_COLUMNS, "observer = ?");
    session
        .fetch_all(
            "failed to read the host's current state",
            text,
            values![reporter],
        )
        .await
}

/// The last two columns of a query for states.
pub(super) const DETAIL_COLUMNS: &str = "metadata, paths";
/// An empty JSON object and list, which a brief query selects in place of [`DETAIL_COLUMNS`].
const EMPTY_DETAIL_COLUMNS: &str = "'{}', '[]'";

fn states_query(extent: Extent) -> SqlStr {
    match extent {
        // Every row meets this condition. It makes SQLite use the primary key, which is ordered by reporter.
        Extent::Whole => states_query_where(DETAIL_COLUMNS, "observer >= ''"),
        Extent::OwnHosts => {
            states_query_where(DETAIL_COLUMNS, &format!("meter IN ({})", own_host_meters()))
        }
        Extent::Outline => states_query_where(
            DETAIL_COLUMNS,
            "meter IN ('compute.heartbeat', 'storage_connectivity', 'storage_gateway.status', 'pollster.failed', \
             'compute.shutdown', 'hypervisor.connectivity', 'storage_gateway.mtu', 'storage_gateway.loss_ratio') \
             AND CASE WHEN meter IN ('hypervisor.connectivity', 'storage_gateway.mtu') THEN value <> 1 \
             WHEN meter = 'storage_gateway.loss_ratio' THEN value = 1 ELSE TRUE END",
        ),
        // Of the pollster failures, only those of the storage check are included.
        Extent::Brief => states_query_where(
            EMPTY_DETAIL_COLUMNS,
            "meter IN ('compute.heartbeat', 'storage_connectivity', 'pollster.failed') \
             AND (meter <> 'pollster.failed' OR resource LIKE '%/storage_connectivity')",
        ),
    }
}

/// The query for the rows of `ha_present` that match a condition.
pub(super) fn states_query_where(detail_columns: &str, condition: &str) -> SqlStr {
    AssertSqlSafe(format!(
        "SELECT observer, meter, resource, epoch, seq, value, since, rounds, age, verdict, reason, place, \
         cluster, quality, observed_at, confirmed_age, {detail_columns} FROM ha_present WHERE {condition}"
    ))
    .into_sql_str()
}

impl FromRow for StateRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let reporter: String = row.read()?;
        let meter: String = row.read()?;
        let resource_id: String = row.read()?;
        // `subject` and `table` identify the row in the error for a corrupt value.
        let subject = format!("{reporter} {meter} {resource_id}");
        let table = "ha_state";
        Ok(StateRow {
            epoch: row.read_count(table, &subject)?,
            seq: row.read_count(table, &subject)?,
            volume: row.read()?,
            since: UtcTime::from_unix_micros(row.read()?),
            rounds: row.read_count(table, &subject)?,
            age_seconds: row.read()?,
            verdict: read_verdict(row, &subject)?,
            place: read_place(row, &subject)?,
            cluster: row.read()?,
            quality: row.read()?,
            observed_at: UtcTime::from_unix_micros(row.read()?),
            confirmed_age_seconds: row.read()?,
            metadata: intact(table, &subject, json::read_map(&row.read::<String>()?))?,
            paths: intact(table, &subject, json::read_texts(&row.read::<String>()?))?,
            reporter,
            meter,
            resource_id,
        })
    }
}

/// Reads the columns `verdict` and `reason`. An unknown value means that the row is corrupt.
fn read_verdict(row: &mut SqlRow<'_>, subject: &str) -> Result<ReadingStatus, StoreError> {
    let verdict: String = row.read()?;
    let reason: Option<String> = row.read()?;
    let status = ReadingStatus::read(&verdict, reason.as_deref());
    intact("ha_state", subject, status.ok_or(()))
}

/// Reads the column `place`, which shows whether an instance is still on its host. It is null for other states.
fn read_place(row: &mut SqlRow<'_>, subject: &str) -> Result<Option<Place>, StoreError> {
    let Some(text) = row.read::<Option<String>>()? else {
        return Ok(None);
    };
    let place = intact("ha_state", subject, Place::read(&text).ok_or(()))?;
    Ok(Some(place))
}

/// The SQL expression for how long a path stays fresh after its last delivery, in microseconds. That is the timeout of
/// the host's heartbeat, or 90 s for a host without one. The query must include [`JOIN_PATH_HEARTBEAT`].
pub(super) const PATH_TIMEOUT: &str = "coalesce(heartbeat.believed_for, 90000000)";

/// Joins the heartbeat of the host in the row `path`.
pub(super) const JOIN_PATH_HEARTBEAT: &str = "LEFT JOIN ha_state_stored AS heartbeat ON heartbeat.observer = path.observer \
     AND heartbeat.meter = 'compute.heartbeat' AND heartbeat.resource_id = path.observer";

/// The query for each path's age and freshness. A path is fresh if it delivered a reading within the timeout of the
/// reporter's heartbeat. For a reporter without a heartbeat, the default timeout of a reading applies.
fn paths_query() -> SqlStr {
    AssertSqlSafe(format!(
        "SELECT path.observer, path.path, (clock.now - path.received_at) / 1e6, path.received_at \
         BETWEEN clock.now - {PATH_TIMEOUT} AND clock.now + {FUTURE_MICROS_MAX} \
         FROM ha_clock AS clock CROSS JOIN ha_path AS path {JOIN_PATH_HEARTBEAT}"
    ))
    .into_sql_str()
}

impl FromRow for PathRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(PathRow {
            reporter: row.read()?,
            path: row.read()?,
            age_seconds: row.read()?,
            is_fresh: row.read::<i64>()? != 0,
        })
    }
}

/// The query for the retained instance polls: how many instances each listed, how many of their readings are missing,
/// and its age in seconds.
fn rounds_query(engine: Engine) -> SqlStr {
    let last_repeat_at = max_over_repeats(engine, LAST_REPEAT_EARLIEST, "round");
    let received_at = greatest(engine, "round.received_at", &last_repeat_at);
    AssertSqlSafe(format!(
        "SELECT round.observer, round.epoch, round.seq, round.instances, round.missing, \
         (clock.now - {received_at}) / 1e6 FROM ha_clock AS clock CROSS JOIN ha_instance_round AS round"
    ))
    .into_sql_str()
}

impl FromRow for RoundRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let reporter: String = row.read()?;
        Ok(RoundRow {
            epoch: row.read_count("ha_instance_round", &reporter)?,
            seq: row.read_count("ha_instance_round", &reporter)?,
            instances: row.read_count("ha_instance_round", &reporter)?,
            missing: row.read_count("ha_instance_round", &reporter)?,
            age_seconds: row.read()?,
            reporter,
        })
    }
}

/// The query for every agent's record.
fn reporters_query() -> SqlStr {
    let has_name_conflict = is_shared();
    AssertSqlSafe(format!(
        "SELECT agent.observer, agent.epoch, agent.seq, (clock.now - agent.received_at) / 1e6, \
         (agent.received_at - agent.observed_at) / 1e6, CASE WHEN {has_name_conflict} THEN agent.rival_epoch END, \
         (clock.now - agent.rival_at) / 1e6, agent.collector \
         FROM ha_clock AS clock CROSS JOIN ha_observer AS agent"
    ))
    .into_sql_str()
}

impl FromRow for ReporterRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let reporter: String = row.read()?;
        Ok(ReporterRow {
            epoch: row.read_count("ha_observer", &reporter)?,
            seq: row.read_count("ha_observer", &reporter)?,
            age_seconds: row.read()?,
            clock_behind_seconds: row.read()?,
            rival: read_rival(row)?,
            collector: row.read()?,
            reporter,
        })
    }
}

/// Reads the two columns that describe a second agent with the same name. The first is null unless they conflict now.
fn read_rival(row: &mut SqlRow<'_>) -> Result<Option<Rival>, StoreError> {
    let epoch: Option<i64> = row.read()?;
    let age_seconds: Option<f64> = row.read()?;
    Ok(match (epoch, age_seconds) {
        (Some(epoch), Some(age_seconds)) => Some(Rival {
            epoch: epoch.unsigned_abs(),
            age_seconds,
        }),
        _ => None,
    })
}

/// The query for each collector: the age of its latest heartbeat, its number of hosts, how long that heartbeat took
/// from sending to storing, and its counts of refused messages as JSON. Both times are in seconds.
const COLLECTORS_QUERY: &str = "SELECT collector.collector, (clock.now - collector.sent_at) / 1e6, collector.hosts, \
     (collector.stored_at - collector.sent_at) / 1e6, collector.refused \
     FROM ha_clock AS clock CROSS JOIN ha_collector AS collector ORDER BY collector.collector";

impl FromRow for CollectorRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let collector: String = row.read()?;
        Ok(CollectorRow {
            age_seconds: row.read()?,
            hosts: row.read_count("ha_collector", &collector)?,
            lag_seconds: row.read()?,
            refused: {
                let refused = serde_json::from_str(&row.read::<String>()?);
                intact("ha_collector", &collector, refused)?
            },
            collector,
        })
    }
}

/// How many of the newest samples are checked for clock skew. They cover seconds in a large fleet and minutes in a
/// small one.
const NEWEST_SAMPLES: i64 = 50_000;

/// The maximum age of a sample used to estimate clock skew, in seconds. It allows for two 30 s sampling intervals plus
/// the delay of a batch.
const RECENT_SECONDS: f64 = 90.0;

/// Estimates from history how many seconds each recently seen host's clock lags the database's. A host whose clock is
/// off by minutes updates no state, so it appears only in history.
pub(crate) async fn clocks_in_history(
    session: &mut DbSession,
) -> Result<BTreeMap<String, f64>, StoreError> {
    let text = "SELECT resource.resource_id, sample.timestamp, sample.recorded_at \
         FROM sample JOIN meter ON meter.id = sample.meter_id \
         JOIN resource ON resource.internal_id = sample.resource_id \
         WHERE sample.id > (SELECT max(id) FROM sample) - ? \
         AND meter.name IN ('compute.heartbeat', 'storage_connectivity') ORDER BY sample.id";
    let samples: Vec<(String, Option<String>, Option<String>)> = session
        .fetch_all(
            "failed to read the latest samples",
            text,
            values![NEWEST_SAMPLES],
        )
        .await?;
    let now = UtcTime::from_unix_micros(session.now().await?);
    let engine = session.engine();
    let parse_time = |text: Option<String>| engine.read_timestamp(&text?);
    let mut seconds_behind = BTreeMap::new();
    for (host, taken_at, recorded_at) in samples {
        if let Some(taken_at) = parse_time(taken_at)
            && let Some(recorded_at) = parse_time(recorded_at)
            && now.seconds_since(recorded_at) < RECENT_SECONDS
        {
            // The rows are in ID order, so each host's newest sample wins.
            seconds_behind.insert(host, recorded_at.seconds_since(taken_at));
        }
    }
    Ok(seconds_behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// States are found through an index, and every joined row is a key lookup.
    #[tokio::test]
    async fn current_state_queries_use_indexes() {
        use sqlx::{Connection, Row};
        let directory = tempfile::tempdir().unwrap();
        let file = format!("{}/ha.sqlite", directory.path().display());
        let url = ha_model::Secret::new(format!("sqlite:///{file}"));
        crate::Database::dbsync(&url).await.unwrap();
        let mut conn = sqlx::SqliteConnection::connect(&file).await.unwrap();
        let of_meter = "SELECT verdict FROM ha_present WHERE meter = 'storage_connectivity'";
        let brief = "SEARCH state USING INDEX ix_ha_state_meter (meter=?)";
        let [path, round, who, state] = queries_for_reporters(Engine::Sqlite)
            .map(|text| AssertSqlSafe(text.replace("(*)", "('a', 'b')")).into_sql_str());
        for (text, first) in [
            (path, "SEARCH route USING PRIMARY KEY (observer=?)"),
            (round, "SEARCH round USING PRIMARY KEY (observer=?)"),
            (who, "SEARCH agent USING PRIMARY KEY (observer=?)"),
            (state, "SEARCH state USING PRIMARY KEY (observer=?)"),
            (of_meter.into_sql_str(), brief),
            (states_query(Extent::Brief), brief),
            (
                states_query(Extent::Whole),
                "SEARCH state USING PRIMARY KEY (observer>?)",
            ),
            (reporters_query(), "SCAN agent"),
            (paths_query(), "SCAN route"),
            (rounds_query(Engine::Sqlite), "SCAN round"),
        ] {
            let text = format!("EXPLAIN QUERY PLAN {}", text.as_str());
            let rows = sqlx::query(AssertSqlSafe(text))
                .fetch_all(&mut conn)
                .await
                .unwrap();
            let plan: Vec<String> = rows.iter().map(|row| row.get(3)).collect();
            let of_tables = |line: &&String| line.starts_with("S") && !line.contains("CONSTANT");
            let mut lines = plan
                .iter()
                .filter(of_tables)
                .filter(|line| *line != "SCAN clock");
            assert_eq!(lines.next().map(String::as_str), Some(first), "{plan:#?}");
            assert!(
                lines.all(|line| line.contains("USING PRIMARY KEY")
                    || line.contains("USING INDEX sqlite_autoindex")),
                "{plan:#?}"
            );
        }
    }
}
