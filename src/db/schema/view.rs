//! Defines the views `ha_clock` and `ha_present`. Only `ha_present` decides whether a reading is current.
//!
//! `believed_for` is how long a reading stays valid. Stored times are in microseconds.
//!
//! `ha_present` has one row per state. A reading that repeats the previous one usually leaves the state's row alone, so
//! the view also reads the watermarks, which record when unchanged frames last arrived; see `plan::quiet`.
//!
//! Each function returns one fragment of SQL, and [`views`] assembles them. `sql/views/` has the result for each
//! engine.
//!
//! Pure: no I/O and no clock.

use ha_model::meters::{self, Resource};

use super::conditions::{
    self, COLLECTOR_JOINS, FUTURE_MICROS_MAX, JOINS, TIMEOUT, is_listening_too_briefly,
    overdue_reason,
};
use super::host_view;
use super::quiet_views::{self, LAST_REPEAT_EARLIEST, REPEAT_COUNT, greatest, max_over_repeats};
use crate::plan::state::identity::RIVAL_SLACK_MICROS;
use crate::session::Engine;

/// How much later than a failed poll an unchanged frame must have arrived to count as newer, in microseconds. Such a
/// frame has no stored sequence number to compare.
const AFTER_FAILURE_MICROS: i64 = 500_000;

/// The SQL condition that a state reports that its host has lost its storage.
const IS_STORAGE_LOST: &str = "state.meter = 'storage_connectivity' AND state.volume = 0";

/// The SQL condition that a state is the result of probing one network of another host. Its resource is `HOST/NETWORK`.
const IS_NETWORK_PROBE: &str = "substr(state.meter, 1, 13) = 'host_network.'";

/// The time from which a state's expiry is counted, not counting the watermarks. For an instance, it is the arrival of
/// its host's newest instance poll, because the row of a removed instance is never updated.
const STORED_SEEN_AT: &str = "coalesce(instance_poll.received_at, state.received_at)";

/// How long a state stays valid after that time.
const STATE_TIMEOUT: &str = "coalesce(instance_poll.believed_for, state.believed_for)";

/// Returns the SQL that creates or replaces all views. Readers never find one missing: MySQL replaces a view
/// atomically, and on SQLite the caller holds a transaction. A change here needs an entry in `MIGRATIONS`.
pub(super) fn views(engine: Engine) -> String {
    // On MySQL, `SECURITY INVOKER` checks the reader's privileges, so the view keeps working if the user who created it
    // is dropped.
    let create = engine.choose("CREATE VIEW", "CREATE OR REPLACE SQL SECURITY INVOKER VIEW");
    let drop_old_views = engine.choose(
        "DROP VIEW IF EXISTS ha_host;\nDROP VIEW IF EXISTS ha_present;\nDROP VIEW IF EXISTS ha_clock;\n",
        "",
    );
    // `ha_state` is replaced last, because an earlier `ha_present` may read columns that it no longer has.
    let [states, agents, paths] =
        quiet_views::queries(engine).map(|(name, query)| quiet_views::create(engine, name, &query));
    let now = clock(engine);
    let present = present_definition(engine);
    let hosts = host_view::definition(engine);
    format!(
        "{drop_old_views}{agents}{paths}{create} ha_clock AS SELECT {now} AS now;
{create} {present}
{create} {hosts}{states}"
    )
}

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

/// The SQL that defines `ha_present`, without the leading `CREATE VIEW`. The inner query computes each state's columns,
/// and the outer one derives the verdict from them.
fn present_definition(engine: Engine) -> String {
    let columns = state_columns(engine);
    let tables = joined_tables(engine);
    format!(
        "ha_present AS
SELECT observer, host, cluster, meter, resource, value, since, rounds, age,
    CASE WHEN reason IS NOT NULL THEN 'unknown'
        WHEN is_switch AND value = 0 THEN 'down'
        WHEN is_switch OR meter = 'compute.heartbeat' THEN 'up'
        ELSE 'known' END AS verdict,
    reason, place, epoch, seq, quality, observed_at, confirmed_age, metadata, paths, fit_for_fencing
FROM (
    SELECT {columns}
    FROM {tables}
) AS classified;"
    )
}

/// The tables of the inner query, with the aliases that all other fragments use. `state` is the state's row, and
/// `agent` is its reporter's.
fn joined_tables(engine: Engine) -> String {
    let replaced_epoch = join_replaced_epoch();
    let contradiction = join_contradiction(engine);
    let failure = join_failure(engine);
    format!(
        "ha_clock AS clock
    CROSS JOIN ha_state_stored AS state
    LEFT JOIN ha_observer AS agent ON agent.observer = state.observer
    {JOINS}
    {COLLECTOR_JOINS}
    {replaced_epoch}
    {contradiction}
    {JOIN_INSTANCE_POLL}
    {failure}"
    )
}

/// For a loss of storage, joins the epoch before the agent's current one as `replaced`, and that epoch's shutdown
/// announcement as `shutdown_state`. The `CASE` keeps the subquery from running for other states.
fn join_replaced_epoch() -> String {
    format!(
        "LEFT JOIN ha_seen AS replaced ON replaced.observer = state.observer
        AND replaced.epoch = CASE WHEN {IS_STORAGE_LOST} THEN (SELECT max(earlier.epoch) FROM ha_seen AS earlier
            WHERE earlier.observer = state.observer AND earlier.epoch < agent.epoch) END
    LEFT JOIN ha_state_stored AS shutdown_state ON shutdown_state.observer = replaced.observer AND shutdown_state.meter = 'compute.shutdown'
        AND shutdown_state.resource_id = replaced.observer AND shutdown_state.epoch = replaced.epoch"
    )
}

/// Joins a row as `contradiction` if the host reports lost storage, but its readings still arrive on a path (a
/// publisher URL) that the report's metadata names. The `CASE` keeps the subquery from running for other states.
fn join_contradiction(engine: Engine) -> String {
    // The path's name as it would appear in JSON metadata.
    let quoted_path = concat(engine, &["'\"'", "path.path", "'\"'"]);
    format!(
        "LEFT JOIN ha_observer AS contradiction ON contradiction.observer =
        CASE WHEN {IS_STORAGE_LOST} THEN (SELECT max(path.observer) FROM ha_path AS path
            WHERE path.observer = state.observer AND path.received_at >= state.since
                AND path.received_at >= clock.now - {TIMEOUT} AND instr(state.metadata, {quoted_path}) > 0) END"
    )
}

/// For an instance, joins its host's `instance.round` state as `instance_poll`. `instance_round` counts the expected
/// and the missing readings of that poll.
const JOIN_INSTANCE_POLL: &str =
    "LEFT JOIN ha_state_stored AS instance_poll ON state.meter = 'instance.state' AND instance_poll.observer = state.observer
        AND instance_poll.meter = 'instance.round' AND instance_poll.resource_id = state.observer
    LEFT JOIN ha_instance_round AS instance_round ON instance_round.observer = instance_poll.observer
        AND instance_round.epoch = instance_poll.epoch AND instance_round.seq = instance_poll.seq";

/// Joins a `pollster.failed` state as `failure`, if it is newer than the state's reading and concerns its pollster.
fn join_failure(engine: Engine) -> String {
    let resource = failure_resource(engine);
    format!(
        "LEFT JOIN ha_state_stored AS failure ON failure.observer = state.observer
        AND failure.meter = 'pollster.failed' AND failure.epoch = agent.epoch
        AND failure.resource_id = {resource}
        AND (failure.epoch, failure.seq)
            > (coalesce(instance_poll.epoch, state.epoch), coalesce(instance_poll.seq, state.seq))"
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
    let is_gateway_meter = "substr(state.meter, 1, 16) = 'storage_gateway.'";
    let pollster = format!(
        "CASE WHEN state.meter = 'instance.state' THEN 'instance.round'
            WHEN {is_gateway_meter} THEN {of_gateway}
            WHEN {IS_NETWORK_PROBE} THEN {of_network}
            ELSE state.meter END"
    );
    concat(engine, &["state.observer", "'/'", &pollster])
}

/// The columns of the inner query.
///
/// `is_switch` marks a meter whose only valid values are 1 for up and 0 for down. `fit_for_fencing` marks a reading
/// that is reliable enough to fence a host.
fn state_columns(engine: Engine) -> String {
    let host = subject_host();
    let rounds = polls_with_this_value(engine);
    let last_repeat_at = repeats_of_state(engine, LAST_REPEAT_EARLIEST);
    let received_at = greatest(engine, "state.received_at", &last_repeat_at);
    // Only a complete instance poll is ever covered by a watermark.
    let confirmed_at = greatest(engine, "state.confirmed_at", &last_repeat_at);
    let is_boolean = is_boolean_meter();
    let place = INSTANCE_PLACE;
    let reason = reason_for_unknown(engine);
    // A watermark has no timestamps, so move the stored one forward by as much as the arrival time.
    let observed_at = format!("state.observed_at + {received_at} - state.received_at");
    // Releases up to 0.7 stored the weakly authenticated readings of 0.1 agents with this quality.
    let is_not_from_legacy_agent = "state.quality <> 'legacy'";
    // Only the rows that were migrated from release 0.1 have no `tags`.
    let is_not_migrated = "state.tags IS NOT NULL";
    let is_not_contradicted = "contradiction.observer IS NULL";
    format!(
        "state.observer AS observer,
        {host} AS host,
        state.cluster AS cluster,
        state.meter AS meter,
        state.resource_id AS resource,
        state.volume AS value,
        state.since AS since,
        {rounds} AS rounds,
        (clock.now - {received_at}) / 1e6 AS age,
        {is_boolean} AS is_switch,
        {place} AS place,
        {reason} AS reason,
        state.epoch AS epoch,
        state.seq AS seq,
        state.quality AS quality,
        {observed_at} AS observed_at,
        CASE WHEN state.confirmed_at IS NOT NULL THEN (clock.now - {confirmed_at}) / 1e6 END AS confirmed_age,
        state.metadata AS metadata,
        state.paths AS paths,
        {is_not_from_legacy_agent} AND {is_not_migrated} AND {is_not_contradicted} AS fit_for_fencing"
    )
}

/// The host that a state is about: the probed host if the reporter probes another one, and otherwise the reporter.
fn subject_host() -> String {
    let host_probes = meters::sql_list(|meter| meter.resource == Resource::ProbedHost);
    format!(
        "CASE WHEN state.meter IN ({host_probes}) THEN state.resource_id
            WHEN {IS_NETWORK_PROBE}
                THEN substr(state.resource_id, 1, instr(state.resource_id, '/') - 1)
            ELSE state.observer END"
    )
}

/// The maximum of `value` over the registrations of the state's stored reading.
///
/// An instance has the same registrations as the poll that lists it. They are looked up through that poll, because
/// MariaDB then evaluates the subquery once for all instances of a host.
fn repeats_of_state(engine: Engine, value: &str) -> String {
    // The poll's `volume` is the number of instances, whose readings have the sequence numbers just before its own.
    let is_in_poll = "state.epoch = instance_poll.epoch
                AND state.seq BETWEEN instance_poll.seq - instance_poll.volume AND instance_poll.seq";
    repeats_of_poll_if(engine, is_in_poll, value)
}

/// The last repeat of the reading from which the state's expiry is counted; see [`STORED_SEEN_AT`].
fn last_repeat_seen(engine: Engine) -> String {
    let has_poll = "instance_poll.observer IS NOT NULL";
    repeats_of_poll_if(engine, has_poll, LAST_REPEAT_EARLIEST)
}

/// The maximum of `value` over the registrations of the instance poll if the condition holds, and else of the state.
fn repeats_of_poll_if(engine: Engine, condition: &str, value: &str) -> String {
    let of_poll = max_over_repeats(engine, value, "instance_poll");
    let of_state = max_over_repeats(engine, value, "state");
    format!("CASE WHEN {condition} THEN {of_poll}\n            ELSE {of_state} END")
}

/// The number of consecutive polls that had the state's value.
fn polls_with_this_value(engine: Engine) -> String {
    // Add the repeats that only a watermark has counted. A volatile meter has none, because its value differs in every
    // poll even if its frame counts as unchanged.
    let counted = repeats_of_state(engine, REPEAT_COUNT);
    let unstored_polls = greatest(engine, "0", &counted);
    let volatile = meters::sql_list(|meter| meter.is_volatile);
    format!("state.rounds + CASE WHEN state.meter IN ({volatile}) THEN 0 ELSE {unstored_polls} END")
}

/// Whether an instance is still on its host. It is `there` if the host's newest instance poll includes it, `gone` if
/// that poll arrived completely without it, and `unconfirmed` if readings of that poll are missing.
const INSTANCE_PLACE: &str = "CASE WHEN state.meter <> 'instance.state' THEN NULL
            WHEN instance_round.seq IS NULL
                OR (state.epoch, state.seq) >= (instance_poll.epoch, instance_poll.seq - instance_round.instances)
                THEN 'there'
            WHEN instance_round.missing = 0 THEN 'gone'
            ELSE 'unconfirmed' END";

/// The first reason why a state's value cannot be trusted, which makes its verdict `unknown`. It is null if none
/// applies. `earlier_life` marks a reading that may not come from the agent's current run.
fn reason_for_unknown(engine: Engine) -> String {
    let has_name_conflict = conditions::is_shared();
    // A host is overdue if none of its readings has arrived within its timeout.
    let is_overdue = conditions::is_overdue();
    let is_silence_proven = conditions::is_silence_proven();
    let is_collector_silent = conditions::is_collector_silent();
    // Both expressions explain why a host is overdue, for example because its collector was not listening. The argument
    // is the reason to report if the host itself is silent.
    let silent_reason = overdue_reason("'silent'");
    let stale_reason = overdue_reason("'stale'");
    let has_poll_failed = has_poll_failed(engine);
    let seen_at = greatest(engine, STORED_SEEN_AT, &last_repeat_seen(engine));
    // Whether the collector has not listened for long enough to be sure that it missed no newer reading.
    let is_state_unmonitored = is_listening_too_briefly(&seen_at, STATE_TIMEOUT);
    let may_be_from_clone = loss_may_come_from_clone();
    let is_boolean = is_boolean_meter();
    let sends_heartbeats = "heartbeat.observer IS NOT NULL";
    let predates_agent_restart = "coalesce(instance_poll.epoch, state.epoch) < agent.epoch";
    let is_dated_in_future = format!("{STORED_SEEN_AT} > clock.now + {FUTURE_MICROS_MAX}");
    let has_expired = format!("{seen_at} < clock.now - {STATE_TIMEOUT}");
    let has_misdated_messages = format!("agent.clock_off_at >= clock.now - {STATE_TIMEOUT}");
    format!(
        "CASE WHEN {has_name_conflict} THEN 'identity_conflict'
            WHEN {is_overdue} AND {sends_heartbeats} THEN {silent_reason}
            WHEN {is_collector_silent} AND NOT coalesce({is_silence_proven}, FALSE) THEN 'collector_silent'
            WHEN {has_poll_failed} THEN 'probe_failed'
            WHEN {predates_agent_restart} THEN 'earlier_life'
            WHEN {is_dated_in_future} THEN 'clock_went_back'
            WHEN {has_expired}
                THEN CASE WHEN {is_overdue} THEN {stale_reason}
                    WHEN {is_state_unmonitored} THEN 'collector_deaf'
                    WHEN {has_misdated_messages} THEN 'clock_off' ELSE 'stale' END
            WHEN {may_be_from_clone} THEN 'earlier_life'
            WHEN {is_boolean} AND state.volume NOT IN (0, 1) THEN 'strange_value' END"
    )
}

/// The SQL condition that a poll of the state has failed recently, and has not worked since.
fn has_poll_failed(engine: Engine) -> String {
    let is_recent = "failure.received_at >= clock.now - failure.believed_for";
    // An unchanged frame that has arrived clearly later than the failure shows that the poll works again.
    let last_repeat_at = last_repeat_seen(engine);
    format!("{is_recent} AND failure.received_at + {AFTER_FAILURE_MICROS} > {last_repeat_at}")
}

/// The SQL condition that a reported loss of storage may come from a second agent that uses the same host name, such as
/// one on a cloned machine.
///
/// When a new epoch appears although the previous one was still reporting and announced no shutdown, the agent has
/// either restarted or been joined by a clone. Only a further reading of the older epoch would reveal the clone, so the
/// condition holds until that reading has had time to arrive.
fn loss_may_come_from_clone() -> String {
    let began_in_current_epoch = "state.since >= agent.began_at";
    let is_epoch_new = format!("clock.now < agent.began_at + {RIVAL_SLACK_MICROS} + {TIMEOUT} / 2");
    // `replaced` and `shutdown_state` are joined only for a loss of storage, so other states never meet this condition.
    let previous_epoch_was_reporting = format!("replaced.seen_at > agent.began_at - {TIMEOUT}");
    let no_shutdown_announced = "shutdown_state.epoch IS NULL";
    format!(
        "{began_in_current_epoch} AND {is_epoch_new}
                AND {previous_epoch_was_reporting} AND {no_shutdown_announced}"
    )
}

/// The SQL condition that the meter's only valid values are 1 for up and 0 for down.
fn is_boolean_meter() -> String {
    let boolean_meters = meters::sql_list(|meter| meter.is_boolean);
    format!("state.meter IN ({boolean_meters})")
}

/// The SQL expression that concatenates strings.
fn concat(engine: Engine, texts: &[&str]) -> String {
    match engine {
        Engine::Sqlite => format!("({})", texts.join(" || ")),
        Engine::Mysql => format!("CONCAT({})", texts.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_files_show_the_current_views() {
        for (name, engine) in [("mysql", Engine::Mysql), ("sqlite", Engine::Sqlite)] {
            let path = format!("sql/views/{name}.sql");
            let header = "-- Generated from schema/view.rs for reading; no program uses this file.";
            let text = format!("{header}\n{}\n", views(engine).trim_end());
            if std::env::var_os("BLESS").is_some() {
                fs::write(&path, &text).unwrap();
            }
            let is_current = fs::read_to_string(&path).is_ok_and(|stored| stored == text);
            assert!(is_current, "{path} is stale: run this test with BLESS=1");
        }
    }
}
