//! Reads the hosts whose readings are overdue, and stores which of them are silent.
//!
//! An overdue host's silence is proven if a collector was listening for its timeout on one of its paths, and no
//! collector received anything; see [`crate::plan::liveness::silence`].

use crate::error::StoreError;
use crate::overdue::{OverdueSearch, TIMEOUT_MICROS_MIN};
use crate::plan::liveness::listening::Period;
use crate::plan::liveness::silence::{OverdueHost, Silence};
use crate::schema::conditions::{JOINS, TIMEOUT};
use crate::schema::quiet_views::{self, LAST_REPEAT_LATEST};
use crate::session::{DbSession, FromRow, OnConflict, SqlRow, SqlTable, table, values};
use crate::write::transaction::Transaction;

/// The table of host liveness, as determined by the collectors. Each kind of update sets only its own columns.
pub(crate) const LIVENESS: SqlTable = table(
    "ha_liveness",
    "failed to store host liveness",
    OnConflict::Update(&["observer"]),
);

/// An overdue host and one of the paths that it used until its last reading.
pub(crate) struct OverduePath {
    name: String,
    path: String,
    /// When the path last delivered a reading from the host.
    delivered_at: i64,
    host: OverdueHost,
}

impl FromRow for OverduePath {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let name = row.read()?;
        let path = row.read()?;
        let delivered_at = row.read()?;
        let timeout = row.read()?;
        let last_seen = read_last_seen(row)?;
        let silent_since: Option<i64> = row.read()?;
        let silent_until: Option<i64> = row.read()?;
        let proof = match (silent_since, silent_until) {
            (Some(since), Some(until)) => Some(Silence { since, until }),
            _ => None,
        };
        let host = OverdueHost {
            last_seen,
            timeout,
            proof,
        };
        Ok(OverduePath {
            name,
            path,
            delivered_at,
            host,
        })
    }
}

/// Reads five times at which a host may have been seen, and returns the latest. Any message shows that the host is
/// running, even one that could not be used.
fn read_last_seen(row: &mut SqlRow<'_>) -> Result<i64, StoreError> {
    let stored_reading_at: Option<i64> = row.read()?;
    let unchanged_repeat_at: Option<i64> = row.read()?;
    let wrong_timestamp_at: Option<i64> = row.read()?;
    let refused_or_delayed_at: Option<i64> = row.read()?;
    let unstored_reading_at: Option<i64> = row.read()?;
    let latest = stored_reading_at
        .max(unchanged_repeat_at)
        .max(wrong_timestamp_at)
        .max(refused_or_delayed_at)
        .max(unstored_reading_at);
    Ok(latest.unwrap_or_default())
}

/// The hosts that are overdue `now`, sorted by name, once for each of their paths.
pub(crate) async fn overdue_hosts(
    session: &mut DbSession,
    search: &mut OverdueSearch,
    now: i64,
) -> Result<Vec<OverduePath>, StoreError> {
    // The database knows only a range of times in which a host last repeated its readings. The
    // start of the range decides whether the host is overdue, but its silence can only have begun after the end.
    let last_repeat =
        quiet_views::max_over_host_paths(session.engine(), LAST_REPEAT_LATEST, "agent");
    search.prepare(session, now).await?;
    // The conditions select, in this order:
    // 1. the hosts that exceed even the shortest possible timeout, which avoids the joins for nearly all others;
    // 2. those that exceed their own timeout;
    // 3. the paths that they still used within one timeout of their last reading.
    let text = format!(
        "SELECT agent.observer, path.path, path.received_at, {TIMEOUT}, agent.received_at, {last_repeat}, \
         agent.clock_off_at, liveness.unusable_at, \
         CASE WHEN (path.epoch, path.seq) > (agent.epoch, agent.seq) THEN path.received_at END, \
         liveness.silent_since, liveness.silent_until FROM ha_observer AS agent {JOINS} \
         LEFT JOIN ha_path AS path ON path.observer = agent.observer \
         WHERE agent.received_at < ? - {TIMEOUT_MICROS_MIN} AND agent.received_at + {TIMEOUT} < ? \
         AND path.received_at >= agent.received_at - {TIMEOUT}"
    );
    let mut hosts: Vec<OverduePath> = search.fetch(session, text, values![now, now]).await?;
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(hosts)
}

impl Transaction {
    /// Records which overdue hosts sent unusable messages, and proves the silence of the others.
    ///
    /// `listening_period(host, path)` returns when this collector was able to receive from a host on a path. `sent_at`
    /// is the time of its latest heartbeat. All other collectors have stored what they received before
    /// `stored_through`.
    pub(crate) async fn put_silence(
        &mut self,
        overdue: &[OverduePath],
        listening_period: impl Fn(&str, &str) -> Option<Period>,
        sent_at: i64,
        stored_through: i64,
    ) -> Result<(), StoreError> {
        let mut unusable_rows = Vec::new();
        let mut silence_rows = Vec::new();
        for paths in overdue.chunk_by(|a, b| a.name == b.name) {
            // A path may have delivered a frame that the collector that owns the host has not stored yet, so use the
            // latest arrival on any path.
            let newest = paths.iter().max_by_key(|row| row.host.last_seen);
            let Some(OverduePath { name, host, .. }) = newest else {
                continue;
            };
            let receptions = self.receptions.lock();
            // Listening on a path proves nothing about a host whose readings on it went to another collector.
            let periods = paths
                .iter()
                .filter(|row| {
                    !receptions.reached_another_collector(name, &row.path, row.delivered_at)
                })
                .filter_map(|row| listening_period(name, &row.path));
            if let Some((at, reason)) = receptions.last_unusable_message(name)
                && at > host.last_seen
            {
                unusable_rows.push(vec![
                    ("observer", name.into()),
                    ("unusable_at", at.into()),
                    ("unusable_reason", reason.into()),
                ]);
            } else if let Some(proof) = host.prove(periods, sent_at, stored_through) {
                silence_rows.push(vec![
                    ("observer", name.into()),
                    ("silent_since", proof.since.into()),
                    ("silent_until", proof.until.into()),
                ]);
            }
        }
        self.session.put(&LIVENESS, unusable_rows).await?;
        self.session.put(&LIVENESS, silence_rows).await
    }
}
