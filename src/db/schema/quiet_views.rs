//! Defines the views `ha_state`, `ha_observer` and `ha_path`.
//!
//! A reading that only repeats the stored one is not written, so the arrival times in the tables, which have the suffix
//! `_stored`, fall behind. These views correct the times from two other tables:
//!
//! - `ha_watermark` (alias `mark`) has a row for many hosts at once. It says that the last repeat from each of them
//!   arrived between the times `oldest` and `newest`.
//! - `ha_steady` (alias `steady`) has the registrations. Each links a range of a host's stored readings to a watermark.
//!   If the repeats are late or have ended, it has its own `received_at`, which overrides the watermark.
//!
//! For example, a reading was stored at 10:00, and is registered with a watermark whose `oldest` is 10:05. The view
//! then shows that it was received at 10:05.
//!
//! Pure: no I/O and no clock.

use crate::plan::quiet::{BLOCK_READINGS, PATH_BLOCK};
use crate::session::Engine;

/// The earliest and the latest time at which the last repeat of a row of `ha_steady` can have arrived.
pub(crate) const LAST_REPEAT_EARLIEST: &str = "coalesce(steady.received_at, mark.oldest)";
pub(crate) const LAST_REPEAT_LATEST: &str = "coalesce(steady.received_at, mark.newest)";
/// A lower bound of the number of repeats. The watermark's count of polls is added only while the registration follows
/// the watermark, that is, has no time of its own.
pub(crate) const REPEAT_COUNT: &str =
    "steady.polls + CASE WHEN steady.received_at IS NULL THEN mark.polls ELSE 0 END";

/// Joins a watermark, under the alias `mark`, to its collector, path and timeout.
pub(crate) const JOIN_MARK_PATH: &str =
    "JOIN ha_watermark_path AS mark_path ON mark_path.id = mark.id";

/// Joins `ha_steady` to its watermarks. The order is fixed, since the planner would start from the smaller table.
pub(crate) fn registration_rows(engine: Engine) -> String {
    let join = engine.choose("CROSS JOIN", "STRAIGHT_JOIN");
    format!("ha_steady AS steady {join} ha_watermark AS mark ON mark.id = steady.watermark")
}

/// A subquery for the maximum of the SQL expression `value` over the registrations of the reading in the row `alias`, or 0
/// if it has none.
///
/// Several collectors and paths can each have a registration for the reading. A registration has a row for each block
/// of [`BLOCK_READINGS`] sequence numbers that it touches, so the rows for one reading can be found by key.
pub(crate) fn max_over_repeats(engine: Engine, value: &str, alias: &str) -> String {
    let divide = engine.choose("/", "DIV");
    let condition = format!(
        "steady.observer = {alias}.observer AND steady.epoch = {alias}.epoch
                AND steady.block = {alias}.seq {divide} {BLOCK_READINGS}
                AND {alias}.seq BETWEEN steady.first_seq AND steady.last_seq"
    );
    max_over_registrations(engine, value, &condition)
}

/// A subquery for the maximum of `value` over the paths of the host and epoch in the row `alias`, or 0 if it has none.
///
/// It reads the registrations that cover a whole path instead of certain readings. They are marked by the special block
/// number [`PATH_BLOCK`].
pub(crate) fn max_over_host_paths(engine: Engine, value: &str, alias: &str) -> String {
    max_over_paths_where(engine, value, alias, "")
}

/// Like [`max_over_host_paths`], with a further `condition` that is empty or begins with ` AND`.
fn max_over_paths_where(engine: Engine, value: &str, alias: &str, condition: &str) -> String {
    let condition = format!(
        "steady.observer = {alias}.observer AND steady.epoch = {alias}.epoch
                AND steady.block = {PATH_BLOCK}{condition}"
    );
    max_over_registrations(engine, value, &condition)
}

/// A subquery for the maximum of `value` over the registrations that meet a condition, or 0 if none does.
fn max_over_registrations(engine: Engine, value: &str, condition: &str) -> String {
    let rows = format!(
        "{}\n            WHERE {condition}",
        registration_rows(engine)
    );
    match engine {
        Engine::Sqlite => format!("(SELECT coalesce(max({value}), 0) FROM {rows})"),
        // MariaDB 10.11 cannot execute a prepared statement again if one of its aggregates encloses a view's. It fails
        // with error 1111.
        Engine::Mysql => {
            format!("coalesce((SELECT {value} FROM {rows} ORDER BY 1 DESC LIMIT 1), 0)")
        }
    }
}

/// The greater of two numbers. Each is evaluated once.
pub(crate) fn greatest(engine: Engine, first: &str, second: &str) -> String {
    format!("{}({first}, {second})", engine.choose("max", "GREATEST"))
}

/// The name and the query of each view. They have the columns of the tables that they replace.
pub(super) fn queries(engine: Engine) -> [(&'static str, String); 3] {
    [
        ("ha_state", state_query(engine)),
        ("ha_observer", reporter_query(engine)),
        ("ha_path", path_query(engine)),
    ]
}

/// Each state, with the later of its stored arrival and its last repeat.
fn state_query(engine: Engine) -> String {
    let last_repeat_at = max_over_repeats(engine, LAST_REPEAT_EARLIEST, "state");
    let received_at = greatest(engine, "state.received_at", &last_repeat_at);
    // A repeat's own timestamp is not stored. `observed_at` is therefore moved forward by as much as the arrival time.
    format!(
        "SELECT state.observer, state.meter, state.resource_id, state.epoch, state.seq, state.volume, state.since,
    state.since_epoch, state.since_seq, state.rounds,
    state.observed_at + {received_at} - state.received_at AS observed_at,
    {received_at} AS received_at,
    state.believed_for, state.confirmed_at, state.history_at, state.history_volume,
    state.tags, state.quality, state.cluster, state.metadata, state.paths
FROM ha_state_stored AS state"
    )
}

/// Each agent, with the later of its stored arrival and its last repeat on any path.
fn reporter_query(engine: Engine) -> String {
    let last_repeat_at = max_over_host_paths(engine, LAST_REPEAT_EARLIEST, "agent");
    let received_at = greatest(engine, "agent.received_at", &last_repeat_at);
    format!(
        "SELECT agent.observer, agent.epoch, agent.seq, agent.began_at,
    agent.observed_at + {received_at} - agent.received_at AS observed_at,
    {received_at} AS received_at,
    agent.believed_for, agent.collector, agent.rival_epoch, agent.rival_at, agent.clock_off_at
FROM ha_observer_stored AS agent"
    )
}

/// Each path (publisher URL) of a host, with the later of its stored arrival and the last repeat on that path.
fn path_query(engine: Engine) -> String {
    let is_same_path =
        " AND (SELECT path FROM ha_watermark_path WHERE id = steady.watermark) = route.path";
    let last_repeat_at = max_over_paths_where(engine, LAST_REPEAT_EARLIEST, "route", is_same_path);
    let received_at = greatest(engine, "route.received_at", &last_repeat_at);
    format!(
        "SELECT route.observer, route.path, route.epoch, route.seq, {received_at} AS received_at
FROM ha_path_stored AS route"
    )
}

/// The statement that creates or replaces one of these views under a name. Without `ALGORITHM`, MySQL would compute
/// the whole view for every lookup.
pub(super) fn create(engine: Engine, name: &str, query: &str) -> String {
    match engine {
        Engine::Sqlite => format!("DROP VIEW IF EXISTS {name};\nCREATE VIEW {name} AS {query};\n"),
        Engine::Mysql => {
            format!(
                "CREATE OR REPLACE ALGORITHM = MERGE SQL SECURITY INVOKER VIEW {name} AS {query};\n"
            )
        }
    }
}
