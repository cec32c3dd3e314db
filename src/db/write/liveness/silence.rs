//! Reads the hosts whose readings are overdue, and stores which of them are silent.
//!
//! A host is *overdue* if none of its readings has arrived within its timeout. Its silence is *proven* if a collector
//! was listening for that long on one of its paths, and no collector received anything; see
//! [`crate::plan::liveness::silence`].

use crate::error::StoreError;
use crate::overdue::{OverdueSearch, TIMEOUT_MICROS_MIN};
use crate::plan::liveness::listening::Period;
use crate::plan::liveness::silence::{OverdueHost, Silence};
use crate::schema::conditions::{JOINS, TIMEOUT};
use crate::schema::layout::Layout;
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
pub(crate) struct Overdue {
    name: String,
    path: String,
    /// When the path last delivered a reading from the host.
    delivered_at: i64,
    host: OverdueHost,
}

impl FromRow for Overdue {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let name = row.read()?;
        let path = row.read()?;
        let delivered_at = row.read()?;
        let timeout = row.read()?;

        // Any message counts as a sign that the host is running, even one that could not be used. The five times are
        // those of its newest stored reading, of an unchanged frame that only a watermark records, of a reading with a
        // wrong timestamp, of a refused or delayed message, and of a reading that arrived on this path but is not
        // stored.
        let received_at: Option<i64> = row.read()?;
        let repeated_at: Option<i64> = row.read()?;
        let clock_off_at: Option<i64> = row.read()?;
        let unusable_at: Option<i64> = row.read()?;
        let unstored_at: Option<i64> = row.read()?;
        let last_seen = received_at
            .max(repeated_at)
            .max(clock_off_at)
            .max(unusable_at)
            .max(unstored_at);

        let silent_since: Option<i64> = row.read()?;
        let silent_until: Option<i64> = row.read()?;
        let proof = match (silent_since, silent_until) {
            (Some(since), Some(until)) => Some(Silence { since, until }),
            _ => None,
        };
        let host = OverdueHost {
            last_seen: last_seen.unwrap_or_default(),
            timeout,
            proof,
        };
        Ok(Overdue {
            name,
            path,
            delivered_at,
            host,
        })
    }
}

/// The hosts that are overdue `now`, in order, once for each of their paths.
pub(crate) async fn overdue_hosts(
    session: &mut DbSession,
    search: &mut OverdueSearch,
    now: i64,
) -> Result<Vec<Overdue>, StoreError> {
    // A watermark records a range of arrival times for unchanged frames. The oldest time decides whether a host is
    // overdue. The host's silence, however, can only have begun after the newest time.
    let latest = match search.prepare(session, now).await? {
        Layout::Quiet => {
            quiet_views::max_over_host_paths(session.engine(), LAST_REPEAT_LATEST, "agent")
        }
        Layout::Plain | Layout::Renamed => "agent.received_at".to_owned(),
    };
    // The first condition compares with the shortest possible timeout, which avoids the joins for nearly all hosts.
    let text = format!(
        "SELECT agent.observer, path.path, path.received_at, {TIMEOUT}, agent.received_at, {latest}, agent.clock_off_at, \
         liveness.unusable_at, CASE WHEN (path.epoch, path.seq) > (agent.epoch, agent.seq) THEN path.received_at END, \
         liveness.silent_since, liveness.silent_until FROM ha_observer AS agent {JOINS} \
         LEFT JOIN ha_path AS path ON path.observer = agent.observer \
         WHERE agent.received_at < ? - {TIMEOUT_MICROS_MIN} AND agent.received_at + {TIMEOUT} < ? \
         AND path.received_at >= agent.received_at - {TIMEOUT}"
    );
    let mut hosts: Vec<Overdue> = search.fetch(session, text, values![now, now]).await?;
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(hosts)
}

impl Transaction {
    /// Records which overdue hosts sent unusable messages, and proves the silence of the others.
    ///
    /// `period` returns this collector's listening period for a host and path.
    pub(crate) async fn put_silence(
        &mut self,
        overdue: &[Overdue],
        period: impl Fn(&str, &str) -> Option<Period>,
        sent_at: i64,
        stored_through: i64,
    ) -> Result<(), StoreError> {
        let mut unusable_rows = Vec::new();
        let mut silence_rows = Vec::new();
        for paths in overdue.chunk_by(|a, b| a.name == b.name) {
            // A path may have delivered a frame that the collector that owns the host has not stored yet, so use the
            // latest arrival on any path.
            let newest = paths.iter().max_by_key(|row| row.host.last_seen);
            let Some(Overdue { name, host, .. }) = newest else {
                continue;
            };
            let receptions = self.receptions.lock();
            // Listening on a path proves nothing about a host whose readings on it went to another collector.
            let periods = paths
                .iter()
                .filter(|row| {
                    !receptions.reached_another_collector(name, &row.path, row.delivered_at)
                })
                .filter_map(|row| period(name, &row.path));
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
