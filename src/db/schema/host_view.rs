//! Defines the view `ha_host`, which alone decides whether a host is dead.
//!
//! The view has one row per host with an agent. A host is `silent` if nothing has arrived from it within its timeout.
//! It is `dead` only if a collector has also proven that it was listening meanwhile, the pings from other hosts go
//! unanswered, and no *excuse* explains the silence. The excuses are maintenance, an announced reboot, and an announced
//! power-off without running instances.
//!
//! Pure: no I/O and no clock.

use super::conditions::{
    COLLECTOR_JOINS, FUTURE_MICROS_MAX, JOINS, has_unusable_messages, is_overdue, is_shared,
    is_silence_proven, later, overdue_reason,
};
use crate::session::Engine;

/// How long an announced reboot explains a host's silence: 15 minutes.
pub const REBOOT_MICROS_MAX: i64 = 900_000_000;

/// A host is considered to ignore pings if it still reports this long after its external probes began to fail. The
/// delay is needed because a host that has just recovered is reported as down until the next probe.
pub const IGNORING_MICROS: i64 = 2_000_000;

/// How long a probe result stays valid after a later poll has failed. This keeps one late poll from making a dead host
/// flap.
pub const FAILED_PROBE_SECONDS: i64 = 3;

/// The values of a host's `compute.shutdown` state: its agent has announced its own stop, a reboot or a power-off.
const STOP: i64 = 1;
const REBOOT: i64 = 2;
const POWEROFF: i64 = 3;

/// The SQL that defines `ha_host`, without the leading `CREATE VIEW`.
pub(super) fn definition(engine: Engine) -> String {
    format!("ha_host AS\n{};\n", query(engine, ""))
}

/// The query of `ha_host`, with a further condition on the pings that is empty or begins with ` AND`. An engine
/// evaluates all pings even for one host's row, unless that condition limits them.
///
/// The inner query gathers the evidence about each host, and the outer one derives the host's state from it.
pub(crate) fn query(engine: Engine, ping_condition: &str) -> String {
    // These are columns of the inner query. A host that nobody pings has null for `answers`, and is never dead.
    let is_dead =
        "is_proven = 1 AND answers = 0 AND ignores_pings = 0 AND is_legacy = 0 AND excuse IS NULL";
    let dead_since = dead_since(engine);
    let evidence = evidence_columns(engine);
    let tables = joined_tables(engine, ping_condition);
    // `compute-ha send-sample` reports under a name that contains `@`.
    let is_real_host = "instr(agent.observer, '@') = 0";
    format!(
        "SELECT host,
    CASE WHEN reason IS NULL THEN 'up' WHEN reason <> 'silent' THEN 'unknown'
        WHEN {is_dead} THEN 'dead' ELSE 'silent' END AS state,
    CASE WHEN reason = 'silent' THEN CASE WHEN {is_dead} THEN {dead_since} ELSE silent_since END END AS since,
    age, reason, unusable, ignores_pings, announced, excuse,
    maintenance_until, maintenance_reason, maintenance_by
FROM (
    SELECT {evidence}
    FROM {tables}
    WHERE {is_real_host}
) AS classified"
    )
}

/// Since when a host counts as dead: from the start of its silence, but no earlier than its last ping reply, and no
/// earlier than the end of its maintenance or announced reboot.
fn dead_since(engine: Engine) -> String {
    let lower_bounds = [
        "down_since",
        "answered_at",
        "maintenance_ended_at",
        "reboot_ended_at",
    ]
    .map(|time| format!("coalesce({time}, 0)"))
    .join(", ");
    let greatest = engine.choose("max", "GREATEST");
    format!("{greatest}(silent_since, {lower_bounds})")
}

/// The columns of the inner query.
///
/// `is_proven` shows that a collector was listening during the host's silence. `unusable` is why the messages of an
/// overdue host are refused or delayed, if any arrive. `answers`, `down_since` and `answered_at` describe its pings.
fn evidence_columns(engine: Engine) -> String {
    let reason = reason_column();
    let ignores_pings = ignores_pings_column();
    let is_legacy = is_legacy_column();
    let excuse = excuse_column(engine);
    let is_overdue = is_overdue();
    let is_proven = is_silence_proven();
    let has_unusable_messages = has_unusable_messages();
    let unusable = format!(
        "CASE WHEN {is_proven} THEN NULL WHEN {is_overdue} \
         AND {has_unusable_messages} THEN liveness.unusable_reason END"
    );
    // Without a proof, a silence is counted from the last reading, or from when the collector began to listen.
    let unproven_since = later("collector.listened_since", "agent.received_at");
    let integer = engine.choose("INTEGER", "SIGNED");
    format!(
        "agent.observer AS host,
        (clock.now - agent.received_at) / 1e6 AS age,
        {reason} AS reason,
        CASE WHEN {is_proven} THEN 1 ELSE 0 END AS is_proven,
        CASE WHEN {is_proven} THEN liveness.silent_since ELSE {unproven_since} END AS silent_since,
        {unusable} AS unusable,
        {ignores_pings} AS ignores_pings,
        {is_legacy} AS is_legacy,
        probes.answers AS answers,
        probes.since AS down_since,
        CAST(clock.now - probes.answered_age * 1e6 AS {integer}) AS answered_at,
        ended_maintenance.expires_at AS maintenance_ended_at,
        CASE WHEN shutdown_state.volume = {REBOOT} THEN agent.received_at + {REBOOT_MICROS_MAX} END AS reboot_ended_at,
        CASE shutdown_state.volume WHEN {STOP} THEN 'stop' WHEN {REBOOT} THEN 'reboot' WHEN {POWEROFF} THEN 'poweroff' END AS announced,
        {excuse} AS excuse,
        maintenance.expires_at AS maintenance_until,
        maintenance.reason AS maintenance_reason,
        maintenance.set_by AS maintenance_by"
    )
}

/// Why a host is not up, or null if it is. Every reason except `silent` makes its state `unknown`.
fn reason_column() -> String {
    let has_name_conflict = is_shared();
    let is_overdue = is_overdue();
    let is_proven = is_silence_proven();
    let overdue_reason = overdue_reason("'silent'");
    let is_dated_in_future = format!("agent.received_at > clock.now + {FUTURE_MICROS_MAX}");
    let has_no_collector = "collector.collector IS NULL";
    format!(
        "CASE WHEN {has_name_conflict} THEN 'identity_conflict'
            WHEN {is_dated_in_future} THEN 'clock_went_back'
            WHEN {is_overdue} AND {has_no_collector} AND NOT coalesce({is_proven}, FALSE) THEN 'stale'
            WHEN {is_overdue} THEN {overdue_reason} END"
    )
}

/// 1 if the host has kept reporting while its pings failed, so that failed pings say nothing about it.
fn ignores_pings_column() -> String {
    let reported_during_current_failure =
        format!("probes.answers = 0 AND agent.received_at > probes.since + {IGNORING_MICROS}");
    // A collector sets `ping_failed_at` when a host reports although all its pings fail, and clears it on a reply.
    let reported_after_recorded_failure =
        format!("agent.received_at > liveness.ping_failed_at + {IGNORING_MICROS}");
    format!(
        "CASE WHEN {reported_after_recorded_failure}
            OR {reported_during_current_failure} THEN 1 ELSE 0 END"
    )
}

/// 1 if the host's heartbeat is not trusted enough to declare it dead.
fn is_legacy_column() -> String {
    let is_from_legacy_agent = "heartbeat_state.quality = 'legacy'";
    // Only the rows that were migrated from release 0.1 have no `tags`.
    let is_migrated_row = "heartbeat_state.quality IS NOT NULL AND heartbeat_state.tags IS NULL";
    format!("CASE WHEN {is_from_legacy_agent} OR {is_migrated_row} THEN 1 ELSE 0 END")
}

/// What explains the host's silence, or null if nothing does.
fn excuse_column(engine: Engine) -> String {
    // The number of instances that were running when the host announced its shutdown.
    let running_instances = engine.choose(
        "json_extract(shutdown_state.metadata, '$.running_instances')",
        "(JSON_EXTRACT(shutdown_state.metadata, '$.running_instances') + 0)",
    );
    format!(
        "CASE WHEN maintenance.observer IS NOT NULL THEN 'maintenance'
            WHEN shutdown_state.volume = {REBOOT} AND agent.received_at > clock.now - {REBOOT_MICROS_MAX} THEN 'reboot'
            WHEN shutdown_state.volume = {POWEROFF} AND {running_instances} = 0 THEN 'poweroff' END"
    )
}

/// The tables of the inner query, with the aliases that its columns use. `agent` is the host's row in `ha_observer`.
fn joined_tables(engine: Engine, ping_condition: &str) -> String {
    let probes = join_probes(engine, ping_condition);
    format!(
        "ha_clock AS clock
    CROSS JOIN ha_observer AS agent
    {JOINS}
    {COLLECTOR_JOINS}
    LEFT JOIN ha_state_stored AS heartbeat_state ON heartbeat_state.observer = agent.observer AND heartbeat_state.meter = 'compute.heartbeat'
        AND heartbeat_state.resource_id = agent.observer
    LEFT JOIN ha_state_stored AS shutdown_state ON shutdown_state.observer = agent.observer AND shutdown_state.meter = 'compute.shutdown'
        AND shutdown_state.resource_id = agent.observer AND shutdown_state.epoch = agent.epoch
    LEFT JOIN ha_maintenance AS maintenance ON maintenance.observer = agent.observer AND maintenance.expires_at > clock.now
    LEFT JOIN ha_maintenance AS ended_maintenance ON ended_maintenance.observer = agent.observer AND ended_maintenance.expires_at <= clock.now
    {probes}"
    )
}

/// Joins a row as `probes` that combines the pings of the host by all other hosts, under any of its names. `answers` is
/// 1 if any valid ping was answered, 0 if none was, and null if there is no valid result.
fn join_probes(engine: Engine, ping_condition: &str) -> String {
    // A ping result counts if it is current, or if a failed poll has voided it only just now.
    let is_current = format!(
        "probe.reason IS NULL OR probe.reason = 'probe_failed' AND probe.age < {FAILED_PROBE_SECONDS}"
    );
    // Any answer counts, but a result of "no answer" must be reliable enough to fence a host.
    let is_trusted = "probe.value = 1 OR probe.fit_for_fencing = 1";
    let is_valid = format!(
        "({is_current})
                AND ({is_trusted})"
    );
    // A host may be pinged under an alias. Map that to the name under which its agent reports.
    let host = "coalesce(alias.observer, probe.host)";
    // Hosts are joined to their probe results by a checksum as well as by name. MariaDB cannot index a derived table by
    // a column as wide as a name, and would otherwise compare every pair of hosts. SQLite needs no checksum.
    let checksum = engine.choose("", "crc32");
    // Without a limit, the engine would merge the view into the aggregates, and compute `reason` for each mention.
    let unmerged = format!(" LIMIT {}", i64::MAX);
    format!(
        "LEFT JOIN (
        SELECT {host} AS host,
            min({checksum}({host})) AS host_key,
            max(CASE WHEN {is_valid} THEN probe.value END) AS answers,
            max(CASE WHEN {is_valid} THEN probe.since END) AS since,
            min(CASE WHEN probe.value = 1 THEN probe.age END) AS answered_age
        FROM (SELECT host, observer, value, since, age, reason, fit_for_fencing FROM ha_present
            WHERE meter = 'host.connectivity'{ping_condition}{unmerged}) AS probe
        LEFT JOIN ha_host_alias AS alias ON alias.alias = probe.host
        WHERE probe.observer <> {host}
        GROUP BY {host}
    ) AS probes ON probes.host_key = {checksum}(agent.observer) AND probes.host = agent.observer"
    )
}
