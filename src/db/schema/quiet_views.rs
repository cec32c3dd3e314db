//! Defines how the watermarks extend the stored times, and the views that keep three released tables current.
//!
//! In the quiet layout, a frame that repeats stored readings is not written. A *registration* in `ha_steady` (alias
//! `steady`) names the sequence numbers of those readings, and points to a *watermark* in `ha_watermark` (alias
//! `mark`). The watermark records between which times, `oldest` and `newest`, the last repeats of all its registrations
//! arrived. A registration that is late or closed has its own `received_at` instead.
//!
//! The *released* tables are `ha_state`, `ha_observer` and `ha_path`, which clients query by name. In this layout they
//! have the suffix `_stored`, and views under the old names add the repeats.
//!
//! Pure: no I/O and no clock.

use crate::plan::quiet::{BLOCK_READINGS, PATH_BLOCK};
use crate::session::Engine;

/// The earliest and the latest time at which the last repeat of a row of `ha_steady` can have arrived.
pub(crate) const EARLIEST: &str = "coalesce(steady.received_at, mark.oldest)";
pub(crate) const LATEST: &str = "coalesce(steady.received_at, mark.newest)";
/// A lower bound of the number of repeats. The watermark's count of polls is added only while the registration follows
/// the watermark, that is, has no time of its own.
pub(crate) const REPEATS: &str =
    "steady.polls + CASE WHEN steady.received_at IS NULL THEN mark.polls ELSE 0 END";

/// Joins a state, under the alias `state`, to its shared round if that is newer than the state's own row.
pub(crate) const SHARED_ROUND: &str =
    "LEFT JOIN ha_round AS shared_round ON shared_round.observer = state.observer AND shared_round.round = state.round
        AND (shared_round.epoch, shared_round.first_seq + state.round_place) > (state.epoch, state.seq)";
/// The epoch and sequence number of the stored reading of such a state.
pub(crate) const STORED_EPOCH: &str = "coalesce(shared_round.epoch, state.epoch)";
pub(crate) const STORED_SEQ: &str =
    "coalesce(shared_round.first_seq + state.round_place, state.seq)";

/// Joins `ha_steady` to its watermarks. The order is fixed, since the planner would start from the smaller table.
pub(crate) fn registration_rows(engine: Engine) -> String {
    let join = engine.choose("CROSS JOIN", "STRAIGHT_JOIN");
    format!("ha_steady AS steady {join} ha_watermark AS mark ON mark.id = steady.watermark")
}

/// The maximum of `value` over the repeats of a state's stored reading, or 0 if it has none.
///
/// Several collectors and paths can each have a registration for the reading. A registration has a row for each block
/// of [`BLOCK_READINGS`] sequence numbers that it touches, so the rows for one reading can be found by key.
pub(super) fn max_over_state_repeats(engine: Engine, value: &str) -> String {
    let rows = registration_rows(engine);
    let divide = engine.choose("/", "DIV");
    format!(
        "(SELECT coalesce(max({value}), 0) FROM {rows}
            WHERE steady.observer = state.observer AND steady.epoch = {STORED_EPOCH}
                AND steady.block = {STORED_SEQ} {divide} {BLOCK_READINGS}
                AND {STORED_SEQ} BETWEEN steady.first_seq AND steady.last_seq)"
    )
}

/// The maximum of `value` over the paths of the host and epoch in the row `alias`, or 0 if it has none.
///
/// It reads the registrations that cover a whole path instead of one frame, which have the block [`PATH_BLOCK`].
pub(crate) fn max_over_host_paths(engine: Engine, value: &str, alias: &str) -> String {
    max_over_paths_where(engine, value, alias, "")
}

/// Like [`max_over_host_paths`], with a further `condition` that is empty or begins with ` AND`.
fn max_over_paths_where(engine: Engine, value: &str, alias: &str, condition: &str) -> String {
    format!(
        "(SELECT coalesce(max({value}), 0) FROM {}
            WHERE steady.observer = {alias}.observer AND steady.epoch = {alias}.epoch
                AND steady.block = {PATH_BLOCK}{condition})",
        registration_rows(engine)
    )
}

/// The greater of two numbers. Each is evaluated once.
pub(super) fn greatest(engine: Engine, first: &str, second: &str) -> String {
    format!("{}({first}, {second})", engine.choose("max", "GREATEST"))
}

/// The released name and the query of each view. They have the columns of the tables that they replace.
pub(super) fn queries(engine: Engine) -> [(&'static str, String); 3] {
    let stored_at = "coalesce(shared_round.received_at, state.received_at)";
    let state_at = greatest(engine, stored_at, &max_over_state_repeats(engine, EARLIEST));
    let agent_at = greatest(
        engine,
        "agent.received_at",
        &max_over_host_paths(engine, EARLIEST, "agent"),
    );
    let on_path = max_over_paths_where(engine, EARLIEST, "route", " AND mark.path = route.path");
    let path_at = greatest(engine, "route.received_at", &on_path);
    // A repeat's own timestamp is not stored. `observed_at` is therefore moved forward by as much as the arrival time.
    let state = format!(
        "SELECT state.observer, state.meter, state.resource_id, state.epoch, state.seq, state.volume, state.since,
    state.since_epoch, state.since_seq, state.rounds,
    coalesce(shared_round.observed_at, state.observed_at) + {state_at} - {stored_at} AS observed_at,
    {state_at} AS received_at,
    state.believed_for, state.confirmed_at, state.history_at, state.history_volume, state.round, state.round_place,
    state.round_before, state.tags, state.quality, state.cluster, state.metadata, state.paths
FROM ha_state_stored AS state {SHARED_ROUND}"
    );
    let agent = format!(
        "SELECT agent.observer, agent.epoch, agent.seq, agent.began_at,
    agent.observed_at + {agent_at} - agent.received_at AS observed_at,
    {agent_at} AS received_at,
    agent.believed_for, agent.collector, agent.rival_epoch, agent.rival_at, agent.clock_off_at
FROM ha_observer_stored AS agent"
    );
    let path = format!(
        "SELECT route.observer, route.path, route.epoch, route.seq, {path_at} AS received_at
FROM ha_path_stored AS route"
    );
    [
        ("ha_state", state),
        ("ha_observer", agent),
        ("ha_path", path),
    ]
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
