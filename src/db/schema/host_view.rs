//! Defines the view `ha_host`, which alone decides whether a host is dead.
//!
//! The view has one row per host with an agent. A host is `silent` if nothing has arrived from it within its timeout.
//! It is `dead` only if a collector has also proven that it was listening meanwhile, the pings from other hosts go
//! unanswered, and no *excuse* explains the silence. The excuses are maintenance, an announced reboot, and an announced
//! power-off without running instances.
//!
//! Pure: no I/O and no clock.

use super::conditions::{
    COLLECTOR_JOINS, FUTURE_MICROS_MAX, JOINS, is_overdue, is_proven, is_shared, is_unusable,
    later, overdue_reason,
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

/// The SQL that defines `ha_host`, without the leading `CREATE VIEW`. `states` is the table of the stored states.
///
/// The inner query gathers the evidence about each host, and the outer one derives the host's state from it.
pub(super) fn definition(engine: Engine, states: &str) -> String {
    // A host that nobody pings has null for `answers`, and is therefore never dead.
    let is_dead =
        "is_proven = 1 AND answers = 0 AND ignores_pings = 0 AND is_legacy = 0 AND excuse IS NULL";
    let dead_since = dead_since(engine);
    let evidence = evidence_columns(engine);
    let tables = joined_tables(engine, states);
    format!(
        "ha_host AS
SELECT host,
    CASE WHEN reason IS NULL THEN 'up' WHEN reason <> 'silent' THEN 'unknown'
        WHEN {is_dead} THEN 'dead' ELSE 'silent' END AS state,
    CASE WHEN reason = 'silent' THEN CASE WHEN {is_dead} THEN {dead_since} ELSE silent_since END END AS since,
    age, reason, unusable, ignores_pings, announced, excuse,
    maintenance_until, maintenance_reason, maintenance_by
FROM (
    SELECT {evidence}
    FROM {tables}
    WHERE instr(agent.observer, '@') = 0
) AS classified;
"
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
/// `reason` is null for a host that is up. `is_proven` shows that a collector was listening during the host's silence.
/// `ignores_pings` marks a host that has kept reporting while its pings failed, so that failed pings say nothing about
/// it.
fn evidence_columns(engine: Engine) -> String {
    let has_name_conflict = is_shared();
    let is_overdue = is_overdue();
    let is_proven = is_proven();
    let overdue_reason = overdue_reason("'silent'");
    let is_unusable = is_unusable();
    // Without a proof, a silence is counted from the last reading, or from when the collector began to listen.
    let unproven_since = later("collector.listened_since", "agent.received_at");
    let integer = engine.choose("INTEGER", "SIGNED");
    // The number of instances that were running when the host announced its shutdown.
    let running = engine.choose(
        "json_extract(shutdown_state.metadata, '$.running_instances')",
        "(JSON_EXTRACT(shutdown_state.metadata, '$.running_instances') + 0)",
    );
    format!(
        "agent.observer AS host,
        (clock.now - agent.received_at) / 1e6 AS age,
        CASE WHEN {has_name_conflict} THEN 'identity_conflict'
            WHEN agent.received_at > clock.now + {FUTURE_MICROS_MAX} THEN 'clock_went_back'
            WHEN {is_overdue} AND collector.collector IS NULL AND NOT coalesce({is_proven}, FALSE) THEN 'stale'
            WHEN {is_overdue} THEN {overdue_reason} END AS reason,
        CASE WHEN {is_proven} THEN 1 ELSE 0 END AS is_proven,
        CASE WHEN {is_proven} THEN liveness.silent_since ELSE {unproven_since} END AS silent_since,
        CASE WHEN {is_proven} THEN NULL WHEN {is_overdue} AND {is_unusable} THEN liveness.unusable_reason END AS unusable,
        CASE WHEN agent.received_at > liveness.ping_failed_at + {IGNORING_MICROS}
            OR probes.answers = 0 AND agent.received_at > probes.since + {IGNORING_MICROS} THEN 1 ELSE 0 END AS ignores_pings,
        CASE WHEN heartbeat_state.quality = 'legacy' OR heartbeat_state.quality IS NOT NULL AND heartbeat_state.tags IS NULL THEN 1 ELSE 0 END AS is_legacy,
        probes.answers AS answers,
        probes.since AS down_since,
        CAST(clock.now - probes.answered_age * 1e6 AS {integer}) AS answered_at,
        ended_maintenance.expires_at AS maintenance_ended_at,
        CASE WHEN shutdown_state.volume = {REBOOT} THEN agent.received_at + {REBOOT_MICROS_MAX} END AS reboot_ended_at,
        CASE shutdown_state.volume WHEN {STOP} THEN 'stop' WHEN {REBOOT} THEN 'reboot' WHEN {POWEROFF} THEN 'poweroff' END AS announced,
        CASE WHEN maintenance.observer IS NOT NULL THEN 'maintenance'
            WHEN shutdown_state.volume = {REBOOT} AND agent.received_at > clock.now - {REBOOT_MICROS_MAX} THEN 'reboot'
            WHEN shutdown_state.volume = {POWEROFF} AND {running} = 0 THEN 'poweroff' END AS excuse,
        maintenance.expires_at AS maintenance_until,
        maintenance.reason AS maintenance_reason,
        maintenance.set_by AS maintenance_by"
    )
}

/// The tables of the inner query, with the aliases that its columns use. `agent` is the host's row in `ha_observer`.
fn joined_tables(engine: Engine, states: &str) -> String {
    let probes = join_probes(engine);
    format!(
        "ha_clock AS clock
    CROSS JOIN ha_observer AS agent
    {JOINS}
    {COLLECTOR_JOINS}
    LEFT JOIN {states} AS heartbeat_state ON heartbeat_state.observer = agent.observer AND heartbeat_state.meter = 'compute.heartbeat'
        AND heartbeat_state.resource_id = agent.observer
    LEFT JOIN {states} AS shutdown_state ON shutdown_state.observer = agent.observer AND shutdown_state.meter = 'compute.shutdown'
        AND shutdown_state.resource_id = agent.observer AND shutdown_state.epoch = agent.epoch
    LEFT JOIN ha_maintenance AS maintenance ON maintenance.observer = agent.observer AND maintenance.expires_at > clock.now
    LEFT JOIN ha_maintenance AS ended_maintenance ON ended_maintenance.observer = agent.observer AND ended_maintenance.expires_at <= clock.now
    {probes}"
    )
}

/// Joins a row as `probes` that combines the pings of the host by all other hosts, under any of its names. `answers` is
/// 1 if any valid ping was answered, 0 if none was, and null if there is no valid result.
fn join_probes(engine: Engine) -> String {
    // Whether a ping result counts. It must be current, or have been voided only just now by a failed poll. A result of
    // "no answer" must also be fit for fencing.
    let is_valid = format!(
        "(probe.reason IS NULL OR probe.reason = 'probe_failed' AND probe.age < {FAILED_PROBE_SECONDS})
                AND (probe.value = 1 OR probe.fit_for_fencing = 1)"
    );
    // Hosts are joined to their probe results by a checksum as well as by name. MariaDB cannot index a derived table by
    // a column as wide as a name, and would otherwise compare every pair of hosts. SQLite needs no checksum.
    let checksum = engine.choose("", "crc32");
    format!(
        "LEFT JOIN (
        SELECT coalesce(alias.observer, probe.host) AS host,
            min({checksum}(coalesce(alias.observer, probe.host))) AS host_key,
            max(CASE WHEN {is_valid} THEN probe.value END) AS answers,
            max(CASE WHEN {is_valid} THEN probe.since END) AS since,
            min(CASE WHEN probe.value = 1 THEN probe.age END) AS answered_age
        FROM ha_present AS probe LEFT JOIN ha_host_alias AS alias ON alias.alias = probe.host
        WHERE probe.meter = 'host.connectivity' AND probe.observer <> coalesce(alias.observer, probe.host)
        GROUP BY coalesce(alias.observer, probe.host)
    ) AS probes ON probes.host_key = {checksum}(agent.observer) AND probes.host = agent.observer"
    )
}
