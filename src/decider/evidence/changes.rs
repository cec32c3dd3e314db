//! Finds the hosts whose evidence may have changed since the last pass.
//!
//! The table `ha_change` gets a row whenever a reading changes its state. Each pass of the decider's loop reads the new
//! rows, and then rereads only the hosts that they name.
//!
//! A host's `observer` column is the name of its agent. A [`Hint`] names a host to reread, and the [`Cursor`] remembers
//! which rows have already been turned into hints.

use std::collections::{BTreeSet, VecDeque};

use ha_db::error::StoreError;
use ha_db::overdue::{OverdueSearch, TIMEOUT_MICROS_MIN};
use ha_db::schema::conditions::{CONFLICT_MICROS, FUTURE_MICROS_MAX, JOINS, TIMEOUT, is_shared};
use ha_db::session::{DbSession, values};
use ha_model::UtcTime;

/// How many seconds the cursor keeps searching below the highest ID that it has seen. On MySQL and Galera, row 2 can
/// become visible after row 3, so a cursor that moved straight to 3 would miss it. A row that appears even later is
/// caught by the periodic reread of all hosts.
const REORDER_SECONDS: f64 = 5.0;

/// Maximum number of changes that one pass reads. With more changes than this, it is just as fast to read every host.
const CHANGES_MAX: i64 = 20_000;

/// Selects the changes after a given ID. The columns are the change's ID, the affected host, and 1 if the change is
/// urgent.
///
/// The affected host is the reporting agent (`observer`), except for `host.connectivity`, where it is the host that was
/// probed. A change is urgent if the value (`volume`) differs from the previous one. A host's first readings, and its
/// readings after a gap, are urgent only if they report a storage loss or a shutdown.
const CHANGES: &str = "SELECT changed.id, CASE WHEN changed.meter = 'host.connectivity' \
     THEN coalesce(alias.observer, changed.resource_id) ELSE changed.observer END, \
     CASE WHEN changed.before_volume <> changed.volume OR changed.meter = 'compute.shutdown' \
     OR changed.meter = 'storage_connectivity' AND changed.volume = 0 THEN 1 ELSE 0 END \
     FROM ha_change AS changed LEFT JOIN ha_host_alias AS alias ON alias.alias = changed.resource_id \
     WHERE changed.id > ? AND changed.meter IN ('compute.heartbeat', 'compute.host', 'compute.shutdown', \
     'storage_connectivity', 'storage_gateway.status', 'host.connectivity', 'instance.round', 'pollster.failed') \
     LIMIT ?";

/// A host whose evidence may have changed.
pub(super) struct Hint {
    pub(super) host: String,
    /// Whether the host must be read at once.
    pub(super) is_urgent: bool,
}

impl Hint {
    /// Converts the columns of a query, in which 1 means urgent and 0 means not urgent.
    fn from_columns(host: String, urgency: i64) -> Self {
        Hint {
            host,
            is_urgent: urgency != 0,
        }
    }
}

/// A position in `ha_change`.
#[derive(Debug)]
pub(super) struct Cursor {
    /// Rows up to this ID are no longer searched.
    floor: i64,
    /// The passes of the last [`REORDER_SECONDS`], oldest first.
    recent_passes: VecDeque<RecentPass>,
    /// The IDs above `floor` that were already returned.
    seen: BTreeSet<i64>,
}

/// The highest ID that `ha_change` had at the time of one pass.
#[derive(Debug, Clone, Copy)]
struct RecentPass {
    at: UtcTime,
    newest_id: i64,
}

impl Cursor {
    fn at(floor: i64) -> Self {
        Cursor {
            floor,
            recent_passes: VecDeque::new(),
            seen: BTreeSet::new(),
        }
    }

    /// Returns the hosts named by the rows that have not been seen before, and advances the cursor. `rows` are the
    /// results of [`CHANGES`], and `newest` is the highest ID in the table.
    fn advance(&mut self, rows: Vec<(i64, String, i64)>, newest: i64, now: UtcTime) -> Vec<Hint> {
        let mut hints = Vec::new();
        for (id, host, urgency) in rows {
            let is_new = self.seen.insert(id);
            if is_new {
                hints.push(Hint::from_columns(host, urgency));
            }
        }
        self.raise_floor(newest, now);
        hints
    }

    /// Raises the floor to the highest ID of [`REORDER_SECONDS`] ago, and forgets the seen IDs up to it.
    fn raise_floor(&mut self, newest: i64, now: UtcTime) {
        self.recent_passes.push_back(RecentPass {
            at: now,
            newest_id: newest,
        });
        // The difference is absolute, so that a clock that jumps back cannot hold the floor down.
        while let Some(&oldest) = self.recent_passes.front()
            && now.seconds_since(oldest.at).abs() > REORDER_SECONDS
        {
            self.floor = oldest.newest_id;
            self.recent_passes.pop_front();
        }
        let first_searched_id = self.floor.saturating_add(1);
        self.seen = self.seen.split_off(&first_searched_id);
    }
}

/// Returns the next cursor and the changed hosts. The list of hosts is None if every host must be read.
pub(super) async fn read(
    session: &mut DbSession,
    cursor: Option<Cursor>,
    now: UtcTime,
) -> Result<(Cursor, Option<Vec<Hint>>), StoreError> {
    let operation = "failed to read state changes";
    let text = "SELECT coalesce(max(id), 0) FROM ha_change";
    let newest: i64 = session.fetch_one(operation, text, vec![]).await?;
    let Some(mut cursor) = cursor else {
        return Ok((Cursor::at(newest), None));
    };
    // The highest ID can decrease when the database is restored from a backup.
    if newest < cursor.floor {
        return Ok((Cursor::at(newest), None));
    }
    let values = values![cursor.floor, CHANGES_MAX];
    let rows: Vec<(i64, String, i64)> = session.fetch_all(operation, CHANGES, values).await?;
    let has_reached_limit = i64::try_from(rows.len()) == Ok(CHANGES_MAX);
    if has_reached_limit {
        return Ok((Cursor::at(newest), None));
    }
    let hints = cursor.advance(rows, newest, now);
    Ok((cursor, Some(hints)))
}

/// Lists the hosts whose readings are overdue or dated in the future, and the hosts that have an identity conflict or
/// are in maintenance. These conditions can begin without adding a row to `ha_change`.
///
/// A host that is merely overdue is not urgent until a collector has confirmed its silence. With `is_urgent_only`, only
/// the urgent hosts are listed, which is cheap even if every host is overdue.
pub(super) async fn list_unrecorded_changes(
    session: &mut DbSession,
    search: &mut OverdueSearch,
    now: UtcTime,
    is_urgent_only: bool,
) -> Result<Vec<Hint>, StoreError> {
    let now = now.unix_micros();
    let mut rows: Vec<(String, i64)> = if is_urgent_only {
        list_silent_or_conflicting(session, now).await?
    } else {
        search.prepare(session, now).await?;
        search.fetch(session, overdue_query(), values![now]).await?
    };
    rows.extend(list_in_maintenance(session, now).await?);

    let hints = rows
        .into_iter()
        .map(|(host, urgency)| Hint::from_columns(host, urgency));
    Ok(hints.collect())
}

/// Builds the query for the hosts that are overdue, dated in the future, or in an identity conflict. Its parameter is
/// the current time. The columns are the host, and 1 if it is urgent.
fn overdue_query() -> String {
    // The two WHERE conditions differ only in the timeout. The second uses the host's own timeout, which needs the
    // joins. The first uses the shortest possible one, and so excludes nearly all hosts before the joins are evaluated.
    // `shared` is true if two agents use the host's name. That, or a silence confirmed by a collector, makes it urgent.
    format!(
        "SELECT agent.observer, CASE WHEN liveness.silent_until >= clock.now OR {shared} THEN 1 ELSE 0 END \
         FROM (SELECT CAST(? AS SIGNED) AS now) AS clock CROSS JOIN ha_observer AS agent {JOINS} \
         WHERE (agent.received_at NOT BETWEEN clock.now - {TIMEOUT_MICROS_MIN} AND clock.now + {FUTURE_MICROS_MAX} OR {shared}) \
         AND (agent.received_at NOT BETWEEN clock.now - {TIMEOUT} AND clock.now + {FUTURE_MICROS_MAX} OR {shared})",
        shared = is_shared()
    )
}

/// Lists the hosts whose silence a collector has confirmed, or whose name a second agent has recently used. All of them
/// are urgent.
async fn list_silent_or_conflicting(
    session: &mut DbSession,
    now: i64,
) -> Result<Vec<(String, i64)>, StoreError> {
    // `silent_until` is when a confirmation of silence expires, and `rival_at` is when a second agent was last seen.
    let text = "SELECT observer, 1 FROM ha_liveness WHERE silent_until >= ? \
         UNION SELECT observer, 1 FROM ha_observer WHERE rival_at >= ?";
    let values = values![now, now - CONFLICT_MICROS];
    session
        .fetch_all("failed to list silent hosts", text, values)
        .await
}

/// Lists the hosts in maintenance. All of them are urgent.
async fn list_in_maintenance(
    session: &mut DbSession,
    now: i64,
) -> Result<Vec<(String, i64)>, StoreError> {
    let text = "SELECT observer, 1 FROM ha_maintenance WHERE expires_at > ?";
    let operation = "failed to list hosts in maintenance";
    session.fetch_all(operation, text, values![now]).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(cursor: &mut Cursor, second: i64, visible: &[i64]) -> Vec<String> {
        let rows = visible.iter().filter(|id| **id > cursor.floor);
        let rows = rows.map(|id| (*id, format!("host-{id}"), 0)).collect();
        let now = UtcTime::from_unix_micros(second * 1_000_000);
        let newest = visible.iter().copied().max().unwrap_or(0);
        let hints = cursor.advance(rows, newest, now);
        hints.into_iter().map(|hint| hint.host).collect()
    }

    #[test]
    fn a_row_that_commits_after_a_higher_id_is_returned_once() {
        let mut cursor = Cursor::at(0);
        assert_eq!(advance(&mut cursor, 0, &[1, 3]), ["host-1", "host-3"]);
        assert_eq!(advance(&mut cursor, 2, &[1, 2, 3]), ["host-2"]);
        assert_eq!(advance(&mut cursor, 4, &[1, 2, 3]), [""; 0]);
        assert_eq!(advance(&mut cursor, 6, &[1, 2, 3, 4]), ["host-4"]);
        assert_eq!(cursor.floor, 3);
        assert_eq!(cursor.seen, BTreeSet::from([4]));
    }
}
