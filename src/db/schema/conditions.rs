//! Defines the SQL conditions on hosts and collectors that the views and queries share.
//!
//! They use the aliases `clock` for `ha_clock`, `agent` for `ha_observer`, `heartbeat` for the heartbeat's row in
//! `ha_state_stored`, `liveness` for `ha_liveness` and `collector` for `ha_collector`.
//!
//! A host is *overdue* if none of its readings has arrived within its timeout. That alone may be the collector's fault.
//! A *proof of silence* in `ha_liveness` says that a collector was listening for that long and still received nothing;
//! see `plan::liveness::silence`.
//!
//! Times are in microseconds. The column `believed_for` is a reading's timeout, and an `epoch` is one run of an agent.
//!
//! Pure: no I/O and no clock.

use crate::plan::liveness::silence::VALID_MICROS;

/// How far in the future a reading may be, in microseconds, before the database's clock is assumed to have been set
/// back. The servers of one database cluster differ by less.
pub const FUTURE_MICROS_MAX: i64 = 3_000_000;

/// How long a second agent with the same name counts as a conflict, in microseconds: two polls at Ceilometer's
/// usual 30 s interval.
pub const CONFLICT_MICROS: i64 = 60_000_000;

/// The maximum age of a running collector's newest heartbeat, in microseconds. Collectors send one every 0.75 s.
pub const HEARTBEAT_AGE_MICROS_MAX: i64 = VALID_MICROS;

/// Joins the heartbeat of a host's current epoch, and its `ha_liveness` row, in which the collectors record silence. Only
/// the rows that were migrated from release 0.1 have no `tags`.
pub const JOINS: &str =
    "LEFT JOIN ha_state_stored AS heartbeat ON heartbeat.observer = agent.observer AND heartbeat.meter = 'compute.heartbeat'
        AND heartbeat.resource_id = agent.observer AND heartbeat.epoch = agent.epoch AND heartbeat.tags IS NOT NULL
    LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer";

/// Joins the host's collector, and that collector's own row in `ha_listener`, which has an empty path. The `listener`
/// columns are null if its latest heartbeat did not write that row.
pub(super) const COLLECTOR_JOINS: &str =
    "LEFT JOIN ha_collector AS collector ON collector.collector = agent.collector
    LEFT JOIN ha_listener AS listener ON listener.collector = collector.collector AND listener.path = ''
        AND listener.listened_until >= collector.sent_at";

/// How long after its last reading a host is overdue.
pub const TIMEOUT: &str = "coalesce(heartbeat.believed_for, agent.believed_for)";

/// Whether two agents currently use the host name. `rival_at` is when the second agent was last seen.
pub fn is_shared() -> String {
    format!(
        "agent.rival_at BETWEEN clock.now - {CONFLICT_MICROS} AND clock.now + {FUTURE_MICROS_MAX}"
    )
}

/// Whether no reading of any meter has arrived within the host's timeout.
pub(super) fn is_overdue() -> String {
    format!("agent.received_at < clock.now - {TIMEOUT}")
}

/// Whether a collector's proof of silence is still valid and no message of any kind has arrived since it began.
pub(super) fn is_silence_proven() -> String {
    // The upper bound rejects a proof from before the database's clock was set back.
    let is_proof_current = format!(
        "liveness.silent_until BETWEEN clock.now AND clock.now + {HEARTBEAT_AGE_MICROS_MAX} + {FUTURE_MICROS_MAX}"
    );
    let no_reading_since = "liveness.silent_since >= agent.received_at";
    // A message that was refused, delayed or wrongly dated still shows that the host is alive.
    let no_unusable_message_since = "liveness.silent_since >= coalesce(liveness.unusable_at, 0)";
    let no_misdated_message_since = "liveness.silent_since >= coalesce(agent.clock_off_at, 0)";
    format!(
        "{is_proof_current}
                AND {no_reading_since} AND {no_unusable_message_since}
                AND {no_misdated_message_since}"
    )
}

/// Whether the host's collector has stopped sending heartbeats.
pub(super) fn is_collector_silent() -> String {
    format!("collector.sent_at < clock.now - {HEARTBEAT_AGE_MICROS_MAX}")
}

/// Whether the host's collector has listened for at most `timeout` since `last_arrival`, or since it began to listen if
/// that was later. It may then have missed a reading. Both arguments are SQL expressions.
pub(super) fn is_listening_too_briefly(last_arrival: &str, timeout: &str) -> String {
    let waiting_since = later("collector.listened_since", last_arrival);
    format!("collector.listened_until <= {timeout} + {waiting_since}")
}

/// The SQL expression that explains why a host is overdue. It evaluates to one of these:
///
/// - the argument `if_host_silent`, if the host itself has stopped sending;
/// - `collector_silent`, if its collector is not running;
/// - `collector_deaf`, if its collector is running, but has not shown that it could have received the readings;
/// - `clock_off`, if its readings arrive with wrong timestamps;
/// - `stale`, if its messages arrive, but are refused or delayed.
pub(super) fn overdue_reason(if_host_silent: &str) -> String {
    let is_silence_proven = is_silence_proven();
    let is_collector_silent = is_collector_silent();
    let is_listening_too_briefly = is_listening_too_briefly("agent.received_at", TIMEOUT);
    let has_misdated_messages = format!("agent.clock_off_at >= clock.now - {TIMEOUT}");
    let has_unusable_messages = has_unusable_messages();
    // A host without such a collector, as in data stored by release 0.2, reaches the `ELSE`. It is silent,
    // but never dead.
    let collector_writes_proofs = "listener.collector IS NOT NULL";
    format!(
        "CASE WHEN {is_silence_proven} THEN {if_host_silent}
                WHEN {is_collector_silent} THEN 'collector_silent'
                WHEN {is_listening_too_briefly} THEN 'collector_deaf'
                WHEN {has_misdated_messages} THEN 'clock_off'
                WHEN {has_unusable_messages} THEN 'stale'
                WHEN {collector_writes_proofs} THEN 'collector_deaf'
                ELSE {if_host_silent} END"
    )
}

/// Whether the host recently sent messages that were refused or delayed.
pub(super) fn has_unusable_messages() -> String {
    format!("liveness.unusable_at >= clock.now - {TIMEOUT} - {HEARTBEAT_AGE_MICROS_MAX}")
}

/// The later of two times, or the second if the first is null.
pub(super) fn later(first: &str, second: &str) -> String {
    format!("CASE WHEN {first} > {second} THEN {first} ELSE {second} END")
}
