//! Searches for overdue agents without evaluating the view `ha_observer` for each of them.
//!
//! In the quiet layout, that view looks at all paths of an agent. One lookup shows that most agents follow a watermark
//! that is current, so that only the others need the view.

use std::ops::Range;

use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::plan::quiet::PATH_BLOCK;
use crate::schema::conditions::{CONFLICT_MICROS, FUTURE_MICROS_MAX};
use crate::schema::layout::Layout;
use crate::session::{DbSession, FromRow, SqlValue, values};

/// The shortest timeout of any reading. Queries compare with it first, which avoids the joins for nearly all hosts.
pub const TIMEOUT_MICROS_MIN: i64 = 3_000_000;

/// With more doubtful agents than this, listing them saves nothing.
const DOUBTFUL_MAX: usize = 256;

/// An agent is late between these ages of its last reading: from a quarter interval after the next one was due, until
/// its silence is proven.
pub const LATE_MICROS: Range<i64> = 1_250_000..5_000_000;

const OPERATION: &str = "failed to list hosts with overdue readings";

/// Remembers which agents need the view, until the watermark no longer shows that the others are current.
#[derive(Debug, Clone, Default)]
pub struct OverdueSearch(Option<Doubtful>);

#[derive(Debug, Clone)]
struct Doubtful {
    agents: Vec<String>,
    /// The watermark that the other agents follow.
    watermark: i64,
    /// The time in which no other agent can become overdue.
    valid: Range<i64>,
}

impl OverdueSearch {
    /// Must precede each [`Self::fetch`]. Returns the database's layout.
    pub async fn prepare(
        &mut self,
        session: &mut DbSession,
        now: i64,
    ) -> Result<Layout, StoreError> {
        self.0.take_if(|it| !it.valid.contains(&now));
        if self.0.is_some() {
            return Ok(Layout::Quiet);
        }
        let layout = Layout::read(session).await?;
        if layout == Layout::Quiet {
            let doubtful = doubtful_agents(session, now).await?;
            self.0 = doubtful.filter(|it| it.agents.len() <= DOUBTFUL_MAX);
        }
        Ok(layout)
    }

    /// Lists the agents whose unchanged readings have just failed to arrive on every path. This is only a hint, and finds
    /// none without the quiet layout.
    pub async fn late(&self, session: &mut DbSession, now: i64) -> Result<Vec<String>, StoreError> {
        let Some(doubtful) = &self.0 else {
            return Ok(Vec::new());
        };
        let text = AssertSqlSafe(format!(
            "SELECT agent.observer FROM ha_observer_stored AS agent WHERE agent.received_at < ? \
             AND (SELECT received_at FROM ha_steady WHERE observer = agent.observer AND epoch = agent.epoch \
             AND block = {PATH_BLOCK} AND first_seq = 0 AND watermark = ?) > ? \
             AND (SELECT 1 FROM ha_steady AS steady WHERE observer = agent.observer AND epoch = agent.epoch \
             AND block = {PATH_BLOCK} AND steady.received_at IS NULL \
             AND (SELECT oldest FROM ha_watermark WHERE id = steady.watermark) >= ? LIMIT 1) IS NULL"
        ));
        let values = values![
            now - LATE_MICROS.start,
            doubtful.watermark,
            now - LATE_MICROS.end,
            now - TIMEOUT_MICROS_MIN
        ];
        session.fetch_all(OPERATION, text, values).await
    }

    /// Runs a query that selects only agents that are overdue, dated in the future or in a name conflict. The last two
    /// may be found up to [`TIMEOUT_MICROS_MIN`] late. The query must end in a `WHERE` clause that is a conjunction, and
    /// have `ha_observer` under the alias `agent`.
    pub async fn fetch<T: FromRow>(
        &self,
        session: &mut DbSession,
        text: String,
        values: Vec<SqlValue>,
    ) -> Result<Vec<T>, StoreError> {
        let Some(doubtful) = &self.0 else {
            return session
                .fetch_all(OPERATION, AssertSqlSafe(text), values)
                .await;
        };
        let names = Vec::from_iter(doubtful.agents.iter().map(String::as_str));
        let text = format!("{text} AND agent.observer IN (*)");
        session.fetch_for(OPERATION, &text, values, &names).await
    }
}

/// Lists the agents that the most used watermark does not show to be current. None if any agent may be affected.
async fn doubtful_agents(
    session: &mut DbSession,
    now: i64,
) -> Result<Option<Doubtful>, StoreError> {
    let text = "SELECT mark.id, mark.oldest, mark.newest, coalesce(listener.hosts, 0), mark.believed_for \
         FROM ha_watermark AS mark \
         LEFT JOIN ha_listener AS listener ON listener.collector = mark.collector AND listener.path = mark.path \
         WHERE mark.oldest >= ?";
    let current = session.fetch_all(OPERATION, text, values![now - TIMEOUT_MICROS_MIN]);
    let current: Vec<(i64, i64, i64, i64, i64)> = current.await?;
    let future = now + FUTURE_MICROS_MAX;
    let most_used = current
        .iter()
        .max_by_key(|(_, oldest, _, hosts, timeout)| (hosts, -timeout, oldest));
    let has_future = current.iter().any(|(_, _, newest, ..)| *newest > future);
    let Some((watermark, oldest, ..)) = most_used.filter(|_| !has_future) else {
        return Ok(None);
    };
    let text = AssertSqlSafe(format!(
        "SELECT agent.observer FROM ha_observer_stored AS agent LEFT JOIN ha_steady AS steady \
         ON steady.observer = agent.observer AND steady.epoch = agent.epoch AND steady.block = {PATH_BLOCK} \
         AND steady.first_seq = 0 AND steady.watermark = ? \
         WHERE steady.observer IS NULL OR steady.received_at IS NOT NULL OR agent.received_at > ? OR agent.rival_at >= ?"
    ));
    let values = values![*watermark, future, now - CONFLICT_MICROS];
    Ok(Some(Doubtful {
        watermark: *watermark,
        agents: session.fetch_all(OPERATION, text, values).await?,
        valid: now..now.min(*oldest) + TIMEOUT_MICROS_MIN,
    }))
}
