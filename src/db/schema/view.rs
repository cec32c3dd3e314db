//! Defines the views `ha_clock` and `ha_present`. Only `ha_present` decides whether a reading is current.
//!
//! A *state* is the newest reading of one meter and resource from one *observer*, the host whose agent reports it. Each
//! start of an agent begins an *epoch*, and `(epoch, seq)` orders its readings. `believed_for` is how long a reading
//! stays valid. Stored times are in microseconds.
//!
//! `ha_present` has one row per state. To save writes, a reading that repeats the previous one usually leaves the
//! state's own row alone, so the view must also look in three other places:
//!
//! - A *shared round* is a row of `ha_round` that records the latest poll of several states; see `plan::rounds`.
//! - A *repeated instance poll* found the same instances as the stored one. It is recorded only in the host's
//!   `instance.round` state; see `plan::instance_lists`.
//! - In the quiet layout, a *watermark* records when the unchanged frames of many hosts last arrived; see
//!   `plan::quiet`.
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
    // 2440587.5 is the Julian day of the Unix epoch, and a day has 86,400,000 milliseconds.
    engine.choose(
        "CAST(round((julianday('now') - 2440587.5) * 86400000.0) AS INTEGER) * 1000",
        "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
    )
}

/// The SQL condition that a reported loss of storage may come from a second agent that uses the same host name, such as
/// one on a cloned machine.
///
/// When a new epoch appears although the previous one was still reporting and announced no shutdown, the agent has
/// either restarted or been joined by a clone. Only a further reading of the older epoch would reveal the clone, so the
/// condition holds until that reading has had time to arrive. The alias `replaced` is the older epoch, and is joined
/// only for a loss of storage.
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

/// The SQL expression for a column of the host's `instance.round` row, if that row records repeats of the poll that
/// reported this instance. It is null for all other states.
///
/// `round_place` is set only if there are repeats. The row's `volume` is the number of instances, whose readings have
/// the sequence numbers just before the row's own.
fn repeated_poll_column(column: &str) -> String {
    format!(
        "CASE WHEN instance_poll.round_place IS NOT NULL AND state.epoch = instance_poll.epoch
                AND state.seq BETWEEN instance_poll.seq - instance_poll.volume AND instance_poll.seq THEN instance_poll.{column} END"
    )
}

/// The SQL expression for the resource under which `pollster.failed` reports that a state's poll has failed.
///
/// That resource has the form `OBSERVER/POLLSTER`. The pollster is usually named after the meter. Instance states
/// belong to `instance.round`, and each storage gateway and probed network has a name of its own.
fn failure_resource(engine: Engine) -> String {
    // The part of the resource `HOST/GATEWAY` from the slash onwards.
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
    /// When the state's value last arrived, whether that reading was stored or only recorded by a watermark.
    received_at: String,
    /// The time from which the state's expiry is counted. It differs from `received_at` only for an instance, where it
    /// is the arrival of the host's newest instance poll.
    seen_at: String,
    /// The term that is added to the stored `observed_at`: the time from the stored reading to its last repeat.
    since_stored: String,
    /// The term that is added to the stored `rounds`: the number of repeats. It is 0 for a volatile meter, whose value
    /// differs in every poll even if its frame counts as unchanged.
    polls: String,
    /// A further condition for `probe_failed`: no unchanged frame has arrived clearly later than the failed poll. Such
    /// a frame would show that the poll works again.
    is_after_failure: String,
}

impl QuietTerms {
    /// Builds the terms. `stored_at` and `stored_seen_at` are the SQL for `received_at` and `seen_at` without the
    /// watermarks.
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

/// Returns the SQL that creates or replaces all views. Readers never find one missing: MySQL replaces a view
/// atomically, and on SQLite the caller holds a transaction. A change here needs an entry in `MIGRATIONS`.
///
/// A state's verdict is `unknown` if any reason applies, and the first such reason is reported. An instance's presence
/// and validity come from its host's newest instance round, because the row of a removed instance is never updated.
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
    // Whether two agents use the host's name. This has nothing to do with shared rounds.
    let is_shared = is_shared();
    // A "switch" is a meter whose only valid values are 1 for up and 0 for down.
    let boolean = meter_properties::sql_list(|meter| meter.is_boolean);
    let is_switch = format!("state.meter IN ({boolean})");
    // The meters whose resource is another host, which the observer probes.
    let host_probes = meter_properties::sql_list(|meter| meter.resource == Resource::ProbedHost);
    // If a state's shared round is newer than its own row, the round determines when it was last seen. The same holds
    // for the instances of a repeated poll; see `plan::instance_lists`.
    let repeated_at = repeated_poll_column("received_at");
    let repeat_observed_at = repeated_poll_column("observed_at");
    // In an `instance.round` row, `round_before` holds the number of repeats, and `round_place` how far the sequence
    // numbers have advanced since the stored poll.
    let repeats = repeated_poll_column("round_before");
    let advance = repeated_poll_column("round_place");
    // The two arrival times without the watermarks; see `QuietTerms`.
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
    // A shared round keeps the measurements that changed in its JSON object `volumes`, keyed by each state's offset in
    // the round. `place` is the JSON path, such as `$."1000002"`, and is unrelated to the view's column of that name.
    // `measured` is the value found there, or null if the value in the state's own row still holds. Adding `0e0` makes
    // MySQL convert JSON to a number.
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
    // Both expressions explain why a host is overdue, for example because its collector was not listening. The argument
    // is the reason to report if the host itself is silent.
    let silent_reason = overdue_reason("'silent'");
    let stale_reason = overdue_reason("'stale'");
    let is_storage_lost = "state.meter = 'storage_connectivity' AND state.volume = 0";
    let is_contested = is_contested();
    // A path's name as it would appear in JSON metadata.
    let quoted_path = joined(&["'\"'", "path.path", "'\"'"]);
    let hosts = host_view::definition(engine, states);
    // Whether the collector has not listened for long enough to be sure that it missed no newer reading.
    let is_state_unmonitored = is_listening_too_briefly(&seen_at, believed_for);
    let failed = failure_resource(engine);
    // The inner query computes each state's columns, and the outer one derives the verdict from them.
    //
    // The less obvious columns:
    // - `host` is the host that the state is about: the probed host for a probe, and otherwise the observer.
    // - `rounds` counts the consecutive polls with this value. In a shared round, that is the round's count of polls
    //   minus `round_before`, the count before the value began. A measurement that has just changed has 1.
    // - `place` tells whether an instance is still on its host. It is `there` if the newest instance round includes it,
    //   `gone` if that round arrived completely without it, and `unconfirmed` if readings of that round are missing.
    // - `fit_for_fencing` is false for a legacy agent's reading, for a row migrated from release 0.1 (only those have
    //   no `tags`), and for a loss of storage that has a `contradiction`.
    //
    // The joins, besides those from `conditions`:
    // - `shared_round` is the state's shared round, if that is newer than the state's own row.
    // - `replaced` is the epoch before the agent's current one, and `shutdown_state` is that epoch's shutdown
    //   announcement; see `is_contested`.
    // - `contradiction` exists if the host reports lost storage, but its readings still arrive on a path that the
    //   report's metadata names.
    // - `instance_poll` is the `instance.round` state of an instance's host, and `instance_round` counts the expected
    //   and the missing readings of that poll.
    // - `failure` is a `pollster.failed` state that is newer than the reading and concerns its pollster.
    //
    // `replaced` and `contradiction` have their subquery inside a `CASE`, so that it runs only for a loss of storage.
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
