//! Finds the hosts whose state may have changed, without evaluating `ha_present`.
//!
//! That view is expensive for a large fleet. Each [`ChangeFeed::poll`] therefore looks in two cheaper places. The table
//! `ha_change` has a row for each changed value, and is searched from the last ID that was seen. A host's *condition*,
//! such as silence, changes without such a row, so it is compared with that of the previous poll.
//!
//! The results are only hints on what to read: the views alone decide a host's state.

use std::collections::{BTreeMap, VecDeque};

use ha_model::{CollectorRow, ReporterRow, UtcTime};
use sqlx::AssertSqlSafe;

use super::fleet::{self, JOIN_PATH_HEARTBEAT, PATH_TIMEOUT};
use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::overdue::{OverdueSearch, TIMEOUT_MICROS_MIN};
use crate::schema::conditions::{FUTURE_MICROS_MAX, JOINS, TIMEOUT, is_shared};
use crate::session::{DbSession, Engine, values};

/// How long a range of IDs keeps being searched on MySQL and Galera, in seconds. On these engines a row can become
/// visible later than a row with a higher ID.
const REORDER_SECONDS: f64 = 5.0;

const LIST_CHANGES: &str = "failed to list hosts whose state changed";

/// Each reporter's latest change in a range of IDs, and its latest loss or recovery of storage. The grouping is done
/// by the database because a starting fleet writes one change per instance.
const CHANGES: &str = "SELECT observer, max(id), \
     max(CASE WHEN meter = 'storage_connectivity' AND (volume = 0 OR before_volume = 0) THEN id ELSE 0 END) \
     FROM ha_change WHERE id > ? AND id <= ? GROUP BY observer";

/// The codes by which [`conditions_query`] reports a host's condition. They only need to differ.
const NO_CONDITION: i64 = 0;
/// Two agents use the host's name.
const NAME_CONFLICT: i64 = 1;
/// The host's last reading arrived in the future, so the database's clock was set back.
const DATED_IN_FUTURE: i64 = 2;
/// A collector has recorded that it was listening and received nothing from the host.
const PROVEN_SILENT: i64 = 3;
/// There is no such record, but the host's collector has listened for longer than the host's timeout.
const OVERDUE_WHILE_LISTENING: i64 = 4;

/// Reports which hosts have changed since the previous poll.
#[derive(Debug, Default)]
pub struct ChangeFeed {
    /// All changes up to this ID have been reported, and are no longer searched. None before the first poll.
    settled_id: Option<i64>,
    /// The time and the highest ID of each poll in the last [`REORDER_SECONDS`], oldest first.
    recent_polls: VecDeque<(UtcTime, i64)>,
    /// The previous result of [`CHANGES`], by host. It keeps a change that is found again from being reported twice.
    reported: BTreeMap<String, LatestChanges>,
    /// The previous result of [`conditions_query`].
    conditions: BTreeMap<String, i64>,
    overdue: OverdueSearch,
    /// When the list of agents and collectors was last read.
    last_roster_at: Option<UtcTime>,
}

/// The IDs of a host's latest rows in `ha_change`; 0 if it has none.
#[derive(Debug, Clone, Copy, Default)]
struct LatestChanges {
    any: i64,
    /// The latest loss or recovery of storage.
    urgent: i64,
}

/// The result of one poll.
#[derive(Debug, Default)]
pub struct ChangedHosts {
    /// Hosts for which a storage loss, silence or name conflict began or ended.
    pub urgent: Vec<String>,
    /// Hosts with other changes.
    pub others: Vec<String>,
    /// The changes are unknown, as on the first poll or after the database was restored.
    pub is_reset: bool,
}

/// All agents and collectors.
#[derive(Debug)]
pub struct Roster {
    pub now: UtcTime,
    pub agents: Vec<ReporterRow>,
    pub collectors: Vec<CollectorRow>,
    /// The hosts with a polling round or publisher that became overdue since the previous roster.
    pub expired: Vec<String>,
}

impl ChangeFeed {
    /// The hosts that changed since the previous call. After an error, changes may have been lost.
    pub async fn poll(&mut self, database: &Database) -> Result<ChangedHosts, StoreError> {
        with_reader!(database, |session| self.read_changes(session))
    }

    /// Lists all agents and collectors. This reads one row per agent.
    pub async fn roster(&mut self, database: &Database) -> Result<Roster, StoreError> {
        with_reader!(database, |session| self.read_roster(session))
    }

    async fn read_changes(&mut self, session: &mut DbSession) -> Result<ChangedHosts, StoreError> {
        let text = "SELECT now, (SELECT coalesce(max(id), 0) FROM ha_change) FROM ha_clock";
        let (now, newest_id): (i64, i64) = session.fetch_one(LIST_CHANGES, text, vec![]).await?;
        let mut changed = ChangedHosts::default();
        self.add_value_changes(session, now, newest_id, &mut changed)
            .await?;
        self.add_condition_changes(session, now, &mut changed)
            .await?;
        Ok(changed)
    }

    /// Adds the hosts that have new rows in `ha_change`, up to `newest_id`.
    async fn add_value_changes(
        &mut self,
        session: &mut DbSession,
        now: i64,
        newest_id: i64,
        changed: &mut ChangedHosts,
    ) -> Result<(), StoreError> {
        let after_id = match self.settled_id {
            Some(settled_id) if settled_id <= newest_id => settled_id,
            // This is the first poll, or the IDs went back, as after a restore.
            _ => {
                changed.is_reset = true;
                self.recent_polls.clear();
                newest_id
            }
        };
        let mut rows = Vec::new();
        if after_id < newest_id {
            rows = session
                .fetch_all(LIST_CHANGES, CHANGES, values![after_id, newest_id])
                .await?;
        }
        self.compare_changes(rows, changed);

        let settled_id = match session.engine() {
            // SQLite has one writer at a time, so its rows become visible in ID order.
            Engine::Sqlite => newest_id,
            Engine::Mysql => self
                .advance_settled_id(UtcTime::from_unix_micros(now), newest_id)
                .unwrap_or(after_id),
        };
        self.settled_id = Some(settled_id);
        Ok(())
    }

    /// Adds the hosts whose condition has begun, ended or changed since the previous poll.
    async fn add_condition_changes(
        &mut self,
        session: &mut DbSession,
        now: i64,
        changed: &mut ChangedHosts,
    ) -> Result<(), StoreError> {
        self.overdue.prepare(session, now).await?;
        let rows: Vec<(String, i64)> = self
            .overdue
            .fetch(session, conditions_query(), values![now])
            .await?;
        let current = rows
            .into_iter()
            .filter(|(_, condition)| *condition != NO_CONDITION)
            .collect();
        let before = std::mem::replace(&mut self.conditions, current);
        for host in before.keys().chain(self.conditions.keys()) {
            if before.get(host) != self.conditions.get(host) {
                changed.urgent.push(host.clone());
            }
        }
        Ok(())
    }

    /// Adds the hosts for which the `rows` of [`CHANGES`] have a higher ID than in the previous poll.
    fn compare_changes(&mut self, rows: Vec<(String, i64, i64)>, changed: &mut ChangedHosts) {
        let before = std::mem::take(&mut self.reported);
        for (host, any, urgent) in rows {
            let latest = LatestChanges { any, urgent };
            let reported = before.get(&host).copied().unwrap_or_default();
            if latest.urgent > reported.urgent {
                changed.urgent.push(host.clone());
            } else if latest.any > reported.any {
                changed.others.push(host.clone());
            }
            self.reported.insert(host, latest);
        }
    }

    /// Records this poll, and forgets those older than [`REORDER_SECONDS`]. Returns the highest ID that the forgotten
    /// polls had seen, below which no further row is expected. None if no poll was old enough.
    fn advance_settled_id(&mut self, now: UtcTime, newest_id: i64) -> Option<i64> {
        self.recent_polls.push_back((now, newest_id));
        let mut settled_id = None;
        // `abs` also expires the polls from before the clock was set back.
        while let Some(&(polled_at, highest_id)) = self.recent_polls.front()
            && now.seconds_since(polled_at).abs() > REORDER_SECONDS
        {
            settled_id = Some(highest_id);
            self.recent_polls.pop_front();
        }
        settled_id
    }

    async fn read_roster(&mut self, session: &mut DbSession) -> Result<Roster, StoreError> {
        let now = UtcTime::from_unix_micros(session.now().await?);
        let agents = fleet::agents(session).await?;
        let collectors = fleet::collectors(session).await?;
        let previous_roster_at = self.last_roster_at.replace(now).unwrap_or(now);
        let expired = hosts_expired_between(session, previous_roster_at, now).await?;
        Ok(Roster {
            now,
            agents,
            collectors,
            expired,
        })
    }
}

/// Lists the hosts with a reading that expired in this range. A reading expires at `received_at + believed_for`.
async fn hosts_expired_between(
    session: &mut DbSession,
    from: UtcTime,
    to: UtcTime,
) -> Result<Vec<String>, StoreError> {
    let from = from.unix_micros();
    let to = to.unix_micros();
    // The readings of a poll expire together, so one meter of each frequent poll is enough.
    let expired_polls = "SELECT observer FROM ha_state_stored WHERE received_at + believed_for BETWEEN ? AND ? \
         AND meter IN ('compute.heartbeat', 'storage_connectivity', 'hypervisor.connectivity', 'host.connectivity')";
    // A path is a publisher URL. The comparison with the shortest timeout rules out most paths cheaply.
    let expired_paths = format!(
        "SELECT path.observer FROM ha_path_stored AS path {JOIN_PATH_HEARTBEAT} \
         WHERE path.received_at <= ? - {TIMEOUT_MICROS_MIN} AND path.received_at + {PATH_TIMEOUT} BETWEEN ? AND ?"
    );
    let mut text = format!("{expired_polls} UNION {expired_paths}");
    let mut values = values![from, to];
    values.extend(values![to, from, to]);

    // Unchanged readings are not stored. Their arrival is recorded either for many hosts at once in
    // `ha_watermark`, or for one host in `ha_steady`.
    text += " UNION SELECT steady.observer FROM ha_watermark AS mark JOIN ha_watermark_path AS mark_path USING (id) \
         JOIN ha_steady AS steady ON steady.watermark = mark.id WHERE mark.oldest + mark_path.believed_for BETWEEN ? AND ?";
    values.extend(values![from, to]);
    text += " UNION SELECT steady.observer FROM ha_steady AS steady JOIN ha_watermark_path AS mark_path \
         ON mark_path.id = steady.watermark WHERE steady.received_at <= ? \
         AND steady.received_at + mark_path.believed_for BETWEEN ? AND ?";
    values.extend(values![to, from, to]);
    let operation = "failed to list hosts with overdue readings";
    session
        .fetch_all(operation, AssertSqlSafe(text), values)
        .await
}

/// Builds the query for hosts whose condition can change without a row in `ha_change`. Each host is returned with the
/// code of its condition.
fn conditions_query() -> String {
    let has_name_conflict = is_shared();
    let is_on_time = format!("agent.received_at >= clock.now - {TIMEOUT}");
    let is_silence_recorded =
        "liveness.silent_until >= clock.now AND liveness.silent_since >= agent.received_at";
    let has_collector_listened = format!(
        "collector.listened_until > agent.received_at + {TIMEOUT} \
         AND collector.listened_until > collector.listened_since + {TIMEOUT}"
    );
    // This cheap test excludes nearly all hosts.
    let has_no_recent_reading = format!(
        "agent.received_at NOT BETWEEN clock.now - {TIMEOUT_MICROS_MIN} AND clock.now + {FUTURE_MICROS_MAX}"
    );
    format!(
        "SELECT agent.observer, CASE WHEN {has_name_conflict} THEN {NAME_CONFLICT} \
         WHEN agent.received_at > clock.now THEN {DATED_IN_FUTURE} \
         WHEN {is_on_time} THEN {NO_CONDITION} \
         WHEN {is_silence_recorded} THEN {PROVEN_SILENT} \
         WHEN {has_collector_listened} \
         THEN {OVERDUE_WHILE_LISTENING} ELSE {NO_CONDITION} END \
         FROM (SELECT CAST(? AS SIGNED) AS now) AS clock CROSS JOIN ha_observer AS agent {JOINS} \
         LEFT JOIN ha_collector AS collector ON collector.collector = agent.collector \
         WHERE ({has_no_recent_reading} \
         OR {has_name_conflict})"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rescanning_an_id_range_reports_each_change_once() {
        let mut feed = ChangeFeed::default();
        let mut poll = |rows: &[(&str, i64, i64)]| {
            let mut changed = ChangedHosts::default();
            let rows = rows
                .iter()
                .map(|&(host, latest, urgent)| (host.to_owned(), latest, urgent));
            feed.compare_changes(rows.collect(), &mut changed);
            (changed.urgent.concat(), changed.others.concat())
        };
        assert_eq!(poll(&[("a", 3, 3)]), ("a".into(), String::new()));
        // Host b's change became visible late.
        let rows = [("a", 4, 3), ("b", 2, 2)];
        assert_eq!(poll(&rows), ("b".into(), "a".into()));
        assert_eq!(poll(&[("a", 4, 0)]), Default::default());

        let mut settled = |second: i64, id| {
            feed.advance_settled_id(UtcTime::from_unix_micros(second * 1_000_000), id)
        };
        let floors = [settled(0, 3), settled(1, 4), settled(7, 9), settled(8, 9)];
        assert_eq!(floors, [None, None, Some(4), None]);
    }
}
