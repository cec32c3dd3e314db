//! Defines the views `ha_clock` and `ha_present`. Only `ha_present` decides whether a reading is current.
//!
//! `sql/views/` has the resulting SQL for each engine and layout.
//!
//! Pure: no I/O and no clock.

use ha_model::meter_properties::{self, Resource};

use super::conditions::{
    self, COLLECTOR_JOINS, FUTURE_MICROS_MAX, JOINS, TIMEOUT, is_listening_too_briefly, is_shared,
    overdue_reason,
};
use super::host_view;
use super::layout::Layout;
use super::quiet_views::{self, EARLIEST, REPEATS, SHARED_ROUND, greatest};
use crate::plan::state::identity::RIVAL_SLACK_MICROS;
use crate::session::Engine;

/// The SQL expression for the database's clock in Unix microseconds. SQLite's has millisecond resolution. MySQL's
/// avoids the session time zone, because `now()` is off by an hour during the hour that repeats when daylight saving
/// time ends.
pub fn clock(engine: Engine) -> &'static str {
    engine.choose(
        "CAST(round((julianday('now') - 2440587.5) * 86400000.0) AS INTEGER) * 1000",
        "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
    )
}

/// The SQL condition that a reported failure may come from a cloned agent. It holds in the first moments of an epoch
/// that replaced a running epoch without a shutdown announcement. A clone can be detected only when the older epoch
/// reports again.
fn is_contested() -> String {
    format!(
        "state.since >= agent.began_at AND clock.now < agent.began_at + {RIVAL_SLACK_MICROS} + {TIMEOUT} / 2
                AND replaced.seen_at > agent.began_at - {TIMEOUT} AND shutdown_state.epoch IS NULL"
    )
}

/// The SQL expression that concatenates strings.
fn concat(engine: Engine, texts: &[&str]) -> String {
    match engine {
        Engine::Sqlite => format!("({})", texts.join(" || ")),
        Engine::Mysql => format!("CONCAT({})", texts.join(", ")),
    }
}

/// The SQL expression for a column of the repeated instance poll that includes a state. It is null for other states.
fn repeated_poll_column(column: &str) -> String {
    format!(
        "CASE WHEN instance_poll.round_place IS NOT NULL AND state.epoch = instance_poll.epoch
                AND state.seq BETWEEN instance_poll.seq - instance_poll.volume AND instance_poll.seq THEN instance_poll.{column} END"
    )
}

/// The SQL expression for the resource under which `pollster.failed` reports that a state's poll has failed.
fn failure_resource(engine: Engine) -> String {
    let gateway = "substr(state.resource_id, instr(state.resource_id, '/'))";
    let of_gateway = concat(engine, &["'storage_gateway'", gateway]);
    let of_network = concat(engine, &["'host_network/'", "state.resource_id"]);
    let pollster = format!(
        "CASE WHEN state.meter = 'instance.state' THEN 'instance.round'
            WHEN substr(state.meter, 1, 16) = 'storage_gateway.' THEN {of_gateway}
            WHEN substr(state.meter, 1, 13) = 'host_network.' THEN {of_network}
            ELSE state.meter END"
    );
    concat(engine, &["state.observer", "'/'", &pollster])
}

/// How much later than a failed poll an unchanged frame must have arrived to count as newer, in microseconds. Such a
/// frame has no stored sequence number to compare.
const AFTER_FAILURE_MICROS: i64 = 500_000;

/// The parts of `ha_present` that account for unchanged frames. In the plain layout they add nothing.
#[derive(Default)]
struct QuietTerms {
    /// The statements that create the views for the renamed tables.
    tables: String,
    received_at: String,
    seen_at: String,
    /// Terms that are added to the stored `observed_at` and `rounds`.
    since_stored: String,
    polls: String,
    /// A further condition for a failed poll to void a reading.
    is_after_failure: String,
}

impl QuietTerms {
    fn of(engine: Engine, layout: Layout, stored_at: &str, stored_seen_at: &str) -> Self {
        if layout == Layout::Plain {
            return QuietTerms {
                received_at: stored_at.to_owned(),
                seen_at: stored_seen_at.to_owned(),
                ..QuietTerms::default()
            };
        }
        let repeated_at = quiet_views::max_over_state_repeats(engine, EARLIEST);
        let received_at = greatest(engine, stored_at, &repeated_at);
        let polls = greatest(
            engine,
            "0",
            &quiet_views::max_over_state_repeats(engine, REPEATS),
        );
        let volatile = meter_properties::sql_list(|meter| meter.is_volatile);
        let tables = quiet_views::queries(engine);
        QuietTerms {
            tables: tables
                .map(|(name, query)| quiet_views::create(engine, name, &query))
                .concat(),
            seen_at: greatest(engine, stored_seen_at, &repeated_at),
            since_stored: format!(" + {received_at} - {stored_at}"),
            polls: format!(
                "\n            + CASE WHEN state.meter IN ({volatile}) THEN 0 ELSE {polls} END"
            ),
            is_after_failure: format!(
                " AND failure.received_at + {AFTER_FAILURE_MICROS} > {repeated_at}"
            ),
            received_at,
        }
    }
}

/// Creates or replaces all views. Readers never find one missing: MySQL replaces a view atomically,
/// and on SQLite the caller holds a transaction. A change here needs an entry in `MIGRATIONS`.
///
/// Only rows migrated from release 0.1 have no `tags`.
///
/// The first applicable reason for `unknown` is reported. An instance's presence and validity come from its host's
/// newest instance round, because the row of a removed instance is never updated.
pub fn views(engine: Engine, layout: Layout) -> String {
    // On MySQL, `SECURITY INVOKER` checks the reader's privileges, so the view keeps working if the user who created it
    // is dropped.
    let create = engine.choose("CREATE VIEW", "CREATE OR REPLACE SQL SECURITY INVOKER VIEW");
    let drop = engine.choose(
        "DROP VIEW IF EXISTS ha_host;\nDROP VIEW IF EXISTS ha_present;\nDROP VIEW IF EXISTS ha_clock;\n",
        "",
    );
    let joined = |texts: &[&str]| concat(engine, texts);
    let now = clock(engine);
    let is_shared = is_shared();
    let boolean = meter_properties::sql_list(|meter| meter.is_boolean);
    let is_switch = format!("state.meter IN ({boolean})");
    let host_probes = meter_properties::sql_list(|meter| meter.resource == Resource::ProbedHost);
    // If a state's shared round is newer than its own row, the round determines when it was last seen. The same holds
    // for the instances of a repeated poll; see `plan::instance_lists`.
    let repeated_at = repeated_poll_column("received_at");
    let repeat_observed_at = repeated_poll_column("observed_at");
    let repeats = repeated_poll_column("round_before");
    let advance = repeated_poll_column("round_place");
    let stored_at = format!("coalesce(shared_round.received_at, {repeated_at}, state.received_at)");
    let stored_seen_at =
        "coalesce(instance_poll.received_at, shared_round.received_at, state.received_at)";
    let QuietTerms {
        tables,
        received_at,
        seen_at,
        since_stored,
        polls,
        is_after_failure,
    } = QuietTerms::of(engine, layout, &stored_at, stored_seen_at);
    let states = layout.name("ha_state");
    let place = joined(&["'$.\"'", "state.round_place", "'\"'"]);
    let measured = match engine {
        Engine::Sqlite => format!("json_extract(shared_round.volumes, {place})"),
        Engine::Mysql => format!("(JSON_EXTRACT(shared_round.volumes, {place}) + 0e0)"),
    };
    let believed_for =
        "coalesce(instance_poll.believed_for, shared_round.believed_for, state.believed_for)";
    let is_overdue = conditions::is_overdue();
    let is_proven = conditions::is_proven();
    let is_collector_silent = conditions::is_collector_silent();
    let silent_reason = overdue_reason("'silent'");
    let stale_reason = overdue_reason("'stale'");
    let is_storage_lost = "state.meter = 'storage_connectivity' AND state.volume = 0";
    let is_contested = is_contested();
    let quoted_path = joined(&["'\"'", "path.path", "'\"'"]);
    let hosts = host_view::definition(engine, states);
    let is_state_unmonitored = is_listening_too_briefly(&seen_at, believed_for);
    let failed = failure_resource(engine);
    format!(
        "{drop}{tables}{create} ha_clock AS SELECT {now} AS now;
{create} ha_present AS
SELECT observer, host, cluster, meter, resource, value, since, rounds, age,
    CASE WHEN reason IS NOT NULL THEN 'unknown'
        WHEN is_switch AND value = 0 THEN 'down'
        WHEN is_switch OR meter = 'compute.heartbeat' THEN 'up'
        ELSE 'known' END AS verdict,
    reason, place, epoch, seq, quality, observed_at, confirmed_age, metadata, paths, fit_for_fencing
FROM (
    SELECT state.observer AS observer,
        CASE WHEN state.meter IN ({host_probes}) THEN state.resource_id
            WHEN substr(state.meter, 1, 13) = 'host_network.'
                THEN substr(state.resource_id, 1, instr(state.resource_id, '/') - 1)
            ELSE state.observer END AS host,
        state.cluster AS cluster,
        state.meter AS meter,
        state.resource_id AS resource,
        coalesce({measured}, state.volume) AS value,
        CASE WHEN {measured} IS NULL THEN state.since ELSE shared_round.received_at END AS since,
        CASE WHEN shared_round.count IS NULL THEN state.rounds + coalesce({repeats}, 0)
            WHEN {measured} IS NULL THEN shared_round.count - state.round_before ELSE 1 END{polls} AS rounds,
        (clock.now - {received_at}) / 1e6 AS age,
        {is_switch} AS is_switch,
        CASE WHEN state.meter <> 'instance.state' THEN NULL
            WHEN instance_round.seq IS NULL
                OR (state.epoch, state.seq) >= (instance_poll.epoch, instance_poll.seq - instance_round.instances)
                THEN 'there'
            WHEN instance_round.missing = 0 THEN 'gone'
            ELSE 'unconfirmed' END AS place,
        CASE WHEN {is_shared} THEN 'identity_conflict'
            WHEN {is_overdue} AND heartbeat.observer IS NOT NULL THEN {silent_reason}
            WHEN {is_collector_silent} AND NOT coalesce({is_proven}, FALSE) THEN 'collector_silent'
            WHEN failure.received_at >= clock.now - failure.believed_for{is_after_failure} THEN 'probe_failed'
            WHEN coalesce(instance_poll.epoch, shared_round.epoch, state.epoch) < agent.epoch THEN 'earlier_life'
            WHEN {stored_seen_at} > clock.now + {FUTURE_MICROS_MAX} THEN 'clock_went_back'
            WHEN {seen_at} < clock.now - {believed_for}
                THEN CASE WHEN {is_overdue} THEN {stale_reason}
                    WHEN {is_state_unmonitored} THEN 'collector_deaf'
                    WHEN agent.clock_off_at >= clock.now - {believed_for} THEN 'clock_off' ELSE 'stale' END
            WHEN {is_contested} THEN 'earlier_life'
            WHEN {is_switch} AND state.volume NOT IN (0, 1) THEN 'strange_value' END AS reason,
        coalesce(shared_round.epoch, state.epoch) AS epoch,
        CASE WHEN state.meter = 'instance.round' THEN state.seq + coalesce(state.round_place, 0)
            ELSE coalesce(shared_round.first_seq + state.round_place, state.seq + {advance}, state.seq) END AS seq,
        state.quality AS quality,
        coalesce(shared_round.observed_at, {repeat_observed_at}, state.observed_at){since_stored} AS observed_at,
        (clock.now - coalesce({repeated_at}, state.confirmed_at)) / 1e6 AS confirmed_age,
        state.metadata AS metadata,
        coalesce(shared_round.paths, state.paths) AS paths,
        state.quality <> 'legacy' AND state.tags IS NOT NULL AND contradiction.observer IS NULL AS fit_for_fencing
    FROM ha_clock AS clock
    CROSS JOIN {states} AS state
    {SHARED_ROUND}
    LEFT JOIN ha_observer AS agent ON agent.observer = state.observer
    {JOINS}
    {COLLECTOR_JOINS}
    LEFT JOIN ha_seen AS replaced ON replaced.observer = state.observer
        AND replaced.epoch = CASE WHEN {is_storage_lost} THEN (SELECT max(earlier.epoch) FROM ha_seen AS earlier
            WHERE earlier.observer = state.observer AND earlier.epoch < agent.epoch) END
    LEFT JOIN {states} AS shutdown_state ON shutdown_state.observer = replaced.observer AND shutdown_state.meter = 'compute.shutdown'
        AND shutdown_state.resource_id = replaced.observer AND shutdown_state.epoch = replaced.epoch
    LEFT JOIN ha_observer AS contradiction ON contradiction.observer =
        CASE WHEN {is_storage_lost} THEN (SELECT max(path.observer) FROM ha_path AS path
            WHERE path.observer = state.observer AND path.received_at >= state.since
                AND path.received_at >= clock.now - {TIMEOUT} AND instr(state.metadata, {quoted_path}) > 0) END
    LEFT JOIN {states} AS instance_poll ON state.meter = 'instance.state' AND instance_poll.observer = state.observer
        AND instance_poll.meter = 'instance.round' AND instance_poll.resource_id = state.observer
    LEFT JOIN ha_instance_round AS instance_round ON instance_round.observer = instance_poll.observer
        AND instance_round.epoch = instance_poll.epoch AND instance_round.seq = instance_poll.seq + coalesce(instance_poll.round_place, 0)
    LEFT JOIN {states} AS failure ON failure.observer = state.observer
        AND failure.meter = 'pollster.failed' AND failure.epoch = agent.epoch
        AND failure.resource_id = {failed}
        AND (failure.epoch, failure.seq)
            > (coalesce(instance_poll.epoch, shared_round.epoch, state.epoch),
                coalesce(instance_poll.seq, shared_round.first_seq + state.round_place, state.seq))
) AS classified;
{create} {hosts}"
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_files_show_the_current_views() {
        for (name, engine, layout) in [
            ("mysql_plain", Engine::Mysql, Layout::Plain),
            ("mysql_quiet", Engine::Mysql, Layout::Quiet),
            ("sqlite_plain", Engine::Sqlite, Layout::Plain),
            ("sqlite_quiet", Engine::Sqlite, Layout::Quiet),
        ] {
            let path = format!("sql/views/{name}.sql");
            let header = "-- Generated from schema/view.rs for reading; no program uses this file.";
            let text = format!("{header}\n{}\n", views(engine, layout).trim_end());
            if std::env::var_os("BLESS").is_some() {
                fs::write(&path, &text).unwrap();
            }
            let is_current = fs::read_to_string(&path).is_ok_and(|stored| stored == text);
            assert!(is_current, "{path} is stale: run this test with BLESS=1");
        }
    }
}
