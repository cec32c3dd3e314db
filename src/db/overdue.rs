//! Searches for overdue agents: those from which no reading has arrived within their timeout.
//!
//! The view `ha_observer` has the answer, but is slow to evaluate for every agent, because it consults the watermarks.
//! An agent *follows* a watermark while its unchanged readings arrive on time.
//!
//! If the most used watermark is recent, none of its followers can be overdue. The view is then evaluated only for the
//! remaining agents, the *candidates*.

use std::cmp::Reverse;
use std::ops::Range;

use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::plan::quiet::PATH_BLOCK;
use crate::schema::conditions::{CONFLICT_MICROS, FUTURE_MICROS_MAX};
use crate::schema::quiet_views::JOIN_MARK_PATH;
use crate::session::{DbSession, FromRow, SqlRow, SqlValue, values};

/// The shortest timeout of any reading. Queries compare with it first, which avoids the joins for nearly all hosts.
pub const TIMEOUT_MICROS_MIN: i64 = 3_000_000;

/// With more candidates than this, listing them is no faster than evaluating the view for all agents.
const CANDIDATES_MAX: usize = 256;

/// An agent is late between these ages of its last reading: from a quarter interval after the next one was due, until
/// its silence is proven.
pub const LATE_MICROS: Range<i64> = 1_250_000..5_000_000;

const OPERATION: &str = "failed to list hosts with overdue readings";

/// Remembers which agents need the view, until the watermark no longer shows that the others are current.
#[derive(Debug, Clone, Default)]
pub struct OverdueSearch {
    /// None if every agent needs the view.
    candidates: Option<Candidates>,
}

/// The agents that may be overdue, because the most used watermark does not show them to be current.
#[derive(Debug, Clone)]
struct Candidates {
    agents: Vec<String>,
    /// The watermark that the other agents follow.
    watermark: i64,
    /// The time in which no other agent can become overdue.
    valid_during: Range<i64>,
}

impl OverdueSearch {
    /// Refreshes the candidates if they are outdated. Call it before each [`Self::fetch`].
    pub async fn prepare(&mut self, session: &mut DbSession, now: i64) -> Result<(), StoreError> {
        if let Some(candidates) = &self.candidates
            && candidates.valid_during.contains(&now)
        {
            return Ok(());
        }
        self.candidates = None;
        let candidates = find_candidates(session, now).await?;
        self.candidates = candidates.filter(|candidates| candidates.agents.len() <= CANDIDATES_MAX);
        Ok(())
    }

    /// Lists the agents whose unchanged readings have just failed to arrive on every path. This is only a hint.
    pub async fn late(&self, session: &mut DbSession, now: i64) -> Result<Vec<String>, StoreError> {
        let Some(candidates) = &self.candidates else {
            return Ok(Vec::new());
        };
        // A row of `ha_steady` has a `received_at` of its own once it has stopped following its watermark. Select the
        // agents that have no recent stored reading, have recently left the most used watermark, and follow no other
        // watermark that is current.
        let text = AssertSqlSafe(format!(
            "SELECT agent.observer FROM ha_observer_stored AS agent WHERE agent.received_at < ? \
             AND (SELECT received_at FROM ha_steady WHERE observer = agent.observer AND epoch = agent.epoch \
             AND block = {PATH_BLOCK} AND first_seq = 0 AND watermark = ?) > ? \
             AND (SELECT 1 FROM ha_steady AS steady WHERE observer = agent.observer AND epoch = agent.epoch \
             AND block = {PATH_BLOCK} AND steady.received_at IS NULL \
             AND (SELECT oldest FROM ha_watermark WHERE id = steady.watermark) >= ? LIMIT 1) IS NULL"
        ));
        let stored_before = now - LATE_MICROS.start;
        let left_watermark_after = now - LATE_MICROS.end;
        let watermark_current_from = now - TIMEOUT_MICROS_MIN;
        let values = values![
            stored_before,
            candidates.watermark,
            left_watermark_after,
            watermark_current_from
        ];
        session.fetch_all(OPERATION, text, values).await
    }

    /// Runs a query that selects only agents that are overdue, dated in the future or in a name conflict. The last two
    /// may be found up to [`TIMEOUT_MICROS_MIN`] late. The query must end in a `WHERE` clause that is a conjunction,
    /// and have `ha_observer` under the alias `agent`.
    pub async fn fetch<T: FromRow>(
        &self,
        session: &mut DbSession,
        text: String,
        values: Vec<SqlValue>,
    ) -> Result<Vec<T>, StoreError> {
        let Some(candidates) = &self.candidates else {
            return session
                .fetch_all(OPERATION, AssertSqlSafe(text), values)
                .await;
        };
        let names: Vec<&str> = candidates.agents.iter().map(String::as_str).collect();
        let text = format!("{text} AND agent.observer IN (*)");
        session.fetch_for(OPERATION, &text, values, &names).await
    }
}

/// A watermark that has advanced within the shortest timeout.
struct CurrentWatermark {
    id: i64,
    /// The earliest of its followers' last arrivals.
    oldest: i64,
    /// The latest of its followers' last arrivals.
    newest: i64,
    /// The number of hosts on the watermark's collector and path.
    hosts: i64,
    timeout: i64,
}

impl FromRow for CurrentWatermark {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(CurrentWatermark {
            id: row.read()?,
            oldest: row.read()?,
            newest: row.read()?,
            hosts: row.read()?,
            timeout: row.read()?,
        })
    }
}

/// Lists the agents that the most used watermark does not show to be current. Returns None if no agent can be ruled
/// out.
async fn find_candidates(
    session: &mut DbSession,
    now: i64,
) -> Result<Option<Candidates>, StoreError> {
    let text = AssertSqlSafe(format!(
        "SELECT mark.id, mark.oldest, mark.newest, coalesce(listener.hosts, 0), mark_path.believed_for \
         FROM ha_watermark AS mark {JOIN_MARK_PATH} \
         LEFT JOIN ha_listener AS listener ON listener.collector = mark_path.collector AND listener.path = mark_path.path \
         WHERE mark.oldest >= ?"
    ));
    let current: Vec<CurrentWatermark> = session
        .fetch_all(OPERATION, text, values![now - TIMEOUT_MICROS_MIN])
        .await?;
    let latest_plausible = now + FUTURE_MICROS_MAX;
    // Readings dated in the future must be found too. If a watermark has such a date, any follower may be the cause.
    if current.iter().any(|mark| mark.newest > latest_plausible) {
        return Ok(None);
    }
    // Prefer the path with the most hosts, then the shortest timeout, then the most recent arrivals.
    let most_used = current
        .iter()
        .max_by_key(|mark| (mark.hosts, Reverse(mark.timeout), mark.oldest));
    let Some(most_used) = most_used else {
        return Ok(None);
    };
    // Select the agents that have never followed this watermark or have left it, are dated in the future, or have had
    // a name conflict (`rival_at`) recently. The row of `ha_steady` with `first_seq = 0` stands for a whole path.
    let text = AssertSqlSafe(format!(
        "SELECT agent.observer FROM ha_observer_stored AS agent LEFT JOIN ha_steady AS steady \
         ON steady.observer = agent.observer AND steady.epoch = agent.epoch AND steady.block = {PATH_BLOCK} \
         AND steady.first_seq = 0 AND steady.watermark = ? \
         WHERE steady.observer IS NULL OR steady.received_at IS NOT NULL OR agent.received_at > ? OR agent.rival_at >= ?"
    ));
    let values = values![most_used.id, latest_plausible, now - CONFLICT_MICROS];
    // The follower with the oldest arrival is the first that can become overdue.
    let valid_until = now.min(most_used.oldest) + TIMEOUT_MICROS_MIN;
    Ok(Some(Candidates {
        watermark: most_used.id,
        agents: session.fetch_all(OPERATION, text, values).await?,
        valid_during: now..valid_until,
    }))
}
