//! Defines the SQL conditions on hosts and collectors that the views and queries share.
//!
//! They use the aliases `clock` for `ha_clock`, `agent` for `ha_observer`, `heartbeat` for the heartbeat's row in
//! `ha_round`, `liveness` for `ha_liveness` and `collector` for `ha_collector`.
//!
//! A host is *overdue* if none of its readings has arrived within its timeout. That alone may be the collector's fault.
//! A *proof of silence* in `ha_liveness` says that a collector was listening for that long and still received nothing;
//! see `plan::liveness::silence`.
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

/// Joins a host's heartbeat (round 0) and its `ha_liveness` row, in which the collectors record silence.
pub const JOINS: &str =
    "LEFT JOIN ha_round AS heartbeat ON heartbeat.observer = agent.observer AND heartbeat.round = 0
        AND heartbeat.epoch = agent.epoch
    LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer";

/// Joins the host's collector. The `listener` columns are null if that collector runs a release that does not write
/// `ha_liveness`.
pub(super) const COLLECTOR_JOINS: &str =
    "LEFT JOIN ha_collector AS collector ON collector.collector = agent.collector
    LEFT JOIN ha_listener AS listener ON listener.collector = collector.collector AND listener.path = ''
        AND listener.listened_until >= collector.sent_at";

/// How long after its last reading a host is overdue.
pub const TIMEOUT: &str = "coalesce(heartbeat.believed_for, agent.believed_for)";

/// Whether two agents currently use the host name.
pub fn is_shared() -> String {
    format!(
        "agent.rival_at BETWEEN clock.now - {CONFLICT_MICROS} AND clock.now + {FUTURE_MICROS_MAX}"
    )
}

/// Whether no reading of any meter has arrived within the host's timeout.
pub(super) fn is_overdue() -> String {
    format!("agent.received_at < clock.now - {TIMEOUT}")
}

/// Whether a collector's proof of silence is still valid and no message has arrived since it began.
pub(super) fn is_proven() -> String {
    format!(
        "liveness.silent_until BETWEEN clock.now AND clock.now + {HEARTBEAT_AGE_MICROS_MAX} + {FUTURE_MICROS_MAX}
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0)"
    )
}

/// Whether the host's collector has stopped sending heartbeats.
pub(super) fn is_collector_silent() -> String {
    format!("collector.sent_at < clock.now - {HEARTBEAT_AGE_MICROS_MAX}")
}

/// The SQL condition that the host's collector has been listening for at most `timeout` since the time `last`.
pub(super) fn is_listening_too_briefly(last: &str, timeout: &str) -> String {
    format!(
        "collector.listened_until <= {timeout} + {}",
        later("collector.listened_since", last)
    )
}

/// The SQL expression for the reason why an overdue host's state is unknown. It evaluates to the argument `silent` if
/// the host is silent. The last case preserves the rule of release 0.2 for hosts whose collector runs that release.
///
/// `collector_deaf` means that the collector is running, but has not shown that it could have received the host's
/// readings. `clock_off` means that the host's readings arrive with wrong timestamps.
pub(super) fn overdue_reason(silent: &str) -> String {
    let is_proven = is_proven();
    let is_collector_silent = is_collector_silent();
    let is_listening_too_briefly = is_listening_too_briefly("agent.received_at", TIMEOUT);
    let is_unusable = is_unusable();
    format!(
        "CASE WHEN {is_proven} THEN {silent}
                WHEN {is_collector_silent} THEN 'collector_silent'
                WHEN {is_listening_too_briefly} THEN 'collector_deaf'
                WHEN agent.clock_off_at >= clock.now - {TIMEOUT} THEN 'clock_off'
                WHEN {is_unusable} THEN 'stale'
                WHEN listener.collector IS NOT NULL THEN 'collector_deaf'
                ELSE {silent} END"
    )
}

/// Whether the host recently sent messages that were refused or delayed.
pub(super) fn is_unusable() -> String {
    format!("liveness.unusable_at >= clock.now - {TIMEOUT} - {HEARTBEAT_AGE_MICROS_MAX}")
}

/// The later of two times, or the second if the first is null.
pub(crate) fn later(first: &str, second: &str) -> String {
    format!("CASE WHEN {first} > {second} THEN {first} ELSE {second} END")
}
