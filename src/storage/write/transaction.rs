//! The write transaction. [`Transaction::store`] lists the steps that store a batch.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::cache::WriterCache;
use super::report::StoreReport;
use crate::model::{Received, UtcTime, Value};
use crate::storage::error::StoreError;
use crate::storage::plan::batch::{self, EpochKey, EpochWindow, Sorted, Windows, distinct};
use crate::storage::plan::bisect::BatchPart;
use crate::storage::plan::downsampling::Downsampling;
use crate::storage::plan::first_samples::FirstSamples;
use crate::storage::plan::listening::Receptions;
use crate::storage::plan::rows::{self, HeldBack, Row, RowRefusal};
use crate::storage::plan::seq_set::SeqSet;
use crate::storage::session::{
    DbSession, Engine, Existing, SqlColumn, SqlTable, SqlValue, table, values,
};

/// How many epochs of one observer are remembered. Each start of an agent makes one; an agent that
/// crashes every ten seconds fills it in ten minutes. Readings of older epochs are then refused,
/// because nothing could tell them from duplicates.
const MAX_EPOCHS: i64 = 64;

/// How long message ids of old senders are remembered: longer than a broker that was down over
/// night holds a second copy. A duplicate that comes later is stored twice, as Ceilometer does.
pub(crate) const MESSAGE_HORIZON_MICROS: i64 = 24 * 3600 * 1_000_000;

/// The `retired_seq` of an epoch of which nothing moves a state again, whatever its number.
pub(crate) const RETIRED: i64 = i64::MAX;

/// Which numbers of each epoch of an observer were stored.
pub(super) const SEEN: SqlTable = table(
    "ha_seen",
    "failed to store sequence numbers for deduplication",
    Existing::Changes(&["observer", "epoch"]),
);

/// Ids of old senders' messages.
const SEEN_MESSAGES: SqlTable = table(
    "ha_seen_message",
    "failed to store message IDs for deduplication",
    Existing::Changes(&["message_id"]),
);

/// A transaction that nobody else writes beside.
pub(crate) struct Transaction {
    /// The connection that it is open on.
    pub(crate) session: DbSession,
    /// Whose language that speaks.
    pub(crate) engine: Engine,
    /// The database's clock, taken once the lock was held.
    pub(crate) now: i64,
    /// How far that clock is ahead of this machine's.
    pub(crate) ahead: i64,
    /// What earlier ones learned, and this one does.
    pub(crate) memory: WriterCache,
    /// The collector that heard what is stored; empty if none did.
    pub(crate) collector: String,
    /// What that collector has received on each path.
    pub(crate) receptions: Arc<Mutex<Receptions>>,
    /// How much of it history gets.
    pub(crate) thinning: Downsampling,
    /// How many states may still get their first sample.
    pub(crate) first_samples: FirstSamples,
}

impl Transaction {
    /// Stores a part of a batch, and adds to the report what became of it.
    pub(crate) async fn store(
        &mut self,
        batch: &[&Received],
        part: &BatchPart,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        // By index within the part.
        let mut refused = Vec::new();
        let mut rows = Vec::new();
        match (&part.condemned, batch.get(part.range.clone())) {
            (None, Some(messages)) => rows = rows::rows_of(messages, &mut refused),
            _ => refused.push((0, RowRefusal::DatabaseRefused)),
        }
        if self.engine == Engine::Mysql {
            rows::retain_finite(&mut rows, &mut refused);
        }
        self.refuse_about_proven(&mut rows, &mut refused).await?;
        self.date(&mut rows);

        let mut windows = self.windows(&rows).await?;
        let mut fresh = self.fresh_messages(&rows).await?;
        let sorted = batch::sort_out(rows, &mut windows, &mut fresh);
        refused.extend_from_slice(&sorted.refused);
        report.closed_gaps += batch::close_gaps(&mut windows);
        report.stored += sorted.new.len();
        report.duplicates += sorted.duplicates.len();
        for row in sorted.new.iter().filter(|row| row.ours.is_some()) {
            let reasons = HeldBack::ALL.iter().zip(&mut report.held_back);
            let reason = reasons.filter(|(reason, _)| row.held_back == Some(**reason));
            reason.for_each(|(_, count)| *count += 1);
        }

        report.thins = self.thinning != Downsampling::default();
        let changes = self.state_changes(&sorted, true, report).await?;
        let history = sorted
            .new
            .iter()
            .filter(|row| match (row.ours, row.held_back) {
                (None, _) => true,
                (Some(_), None | Some(HeldBack::Backlog)) => {
                    changes.history.rows.contains(&row.index)
                }
                // What it says mayn't count for what its state says.
                (Some(ours), Some(_)) => {
                    self.thinning.takes_by_time(&row.received.meter.name, &ours)
                }
            });
        let history: Vec<&Row<'_>> = history.collect();
        report.thinned += sorted.new.len() - history.len();
        self.put_history(&history).await?;
        self.put_present(&sorted, changes, &windows, report).await?;
        self.correct_postdated(&sorted).await?;
        self.put_windows(&sorted, windows).await?;
        self.quarantine(batch, part, &refused, report).await?;
        let refused = refused.into_iter();
        let refused = refused.map(|(index, reason)| (part.range.start + index, reason));
        report.refused.extend(refused);
        Ok(())
    }

    /// Moves the states of these readings ahead of their history; returns how many moved.
    ///
    /// No reading is marked as seen, so each may still come as history, and then finds its state done. One whose history is
    /// stored already may have come from a backlog, and moves its state now. What a forgotten host said is retired, and
    /// moves none.
    pub(crate) async fn store_states(
        &mut self,
        readings: &[Arc<Received>],
    ) -> Result<u64, StoreError> {
        let mut rows = rows::states_of(readings);
        if self.engine == Engine::Mysql {
            rows::retain_finite(&mut rows, &mut Vec::new());
        }
        self.date(&mut rows);
        let mut windows = self.windows(&rows).await?;
        let mut sorted = batch::sort_out(rows, &mut windows, &mut HashSet::new());
        sorted.new.append(&mut sorted.duplicates);
        let mut report = StoreReport::default();
        // History gets none of them now, so none takes the place there of one that comes.
        self.thinning = Downsampling::default();
        // The rest of a round may be stored already, or comes as what waited somewhere.
        let changes = self.state_changes(&sorted, false, &mut report).await?;
        self.put_present(&sorted, changes, &windows, &mut report)
            .await?;
        self.correct_postdated(&sorted).await?;
        Ok(report.moved)
    }

    /// Says when each reading arrived, by the database's clock. Nothing has arrived later than now.
    fn date(&self, rows: &mut [Row<'_>]) {
        for row in rows {
            if let Some(ours) = &mut row.ours {
                ours.received_at = received_at(row.received.arrived_at, self.ahead, self.now);
            }
        }
    }

    /// Takes out what plain senders say of hosts that prove what they say. Samples of plain Ceilometer senders are
    /// history of hosts that have no agent of ours: their signature can be that of another text, cut anew by somebody
    /// without any secret.
    ///
    /// The database itself compares names, in a column that takes the same ones for equal as `resource.resource_id`
    /// does: by whatever spelling whoever reads history would find a sample for a host's, it is refused for it.
    async fn refuse_about_proven(
        &mut self,
        rows: &mut Vec<Row<'_>>,
        refused: &mut Vec<(usize, RowRefusal)>,
    ) -> Result<(), StoreError> {
        let plain = rows.iter().filter(|row| row.ours.is_none());
        let names = distinct(plain.flat_map(|row| hosts_in(row.received)));
        let engine = self.engine;
        let operation = "failed to look up authenticated hosts";
        let question = "1 FROM ha_host_key WHERE observer = ?";
        let ask = self.session.ask_each(operation, question, &names, |name| {
            values![engine.text(name)]
        });
        let found: Vec<(&&str, i64)> = ask.await?;
        let proven: HashSet<&str> = found.into_iter().map(|(name, _)| *name).collect();
        rows.retain(|row| {
            let is_plain = row.ours.is_none();
            let is_refused = is_plain && hosts_in(row.received).any(|name| proven.contains(name));
            if is_refused {
                refused.push((row.index, RowRefusal::AboutProvenHost));
            }
            !is_refused
        });
        Ok(())
    }

    /// What was seen of each observer and epoch that the batch speaks of.
    async fn windows<'a>(&mut self, rows: &[Row<'a>]) -> Result<Windows<'a>, StoreError> {
        let ours = rows.iter().filter_map(|row| row.ours);
        let keys = distinct(ours.map(|ours| (ours.observer, ours.order.epoch)));
        let is_unknown = |key: &&EpochKey<'_>| self.memory.window(**key).is_none();
        let unknown: Vec<EpochKey<'_>> = keys.iter().filter(is_unknown).copied().collect();
        let key = |(observer, epoch): &EpochKey<'_>| {
            vec![("observer", (*observer).into()), ("epoch", (*epoch).into())]
        };
        let find = self.session.find(&SEEN, "runs, retired_seq", &unknown, key);
        let found: Vec<(&EpochKey<'_>, (Vec<u8>, i64))> = find.await?;
        for ((observer, epoch), (runs, retired_seq)) in found {
            let seen = seen_of(observer, *epoch, &runs);
            let window = EpochWindow { seen, retired_seq };
            self.memory.set_window((observer, *epoch), window);
        }
        let is_new = |key: &&EpochKey<'_>| self.memory.window(**key).is_none();
        let new: Vec<EpochKey<'_>> = unknown.iter().filter(is_new).copied().collect();
        let forgotten = self.forgotten(&new).await?;
        let window = |key: EpochKey<'a>| {
            let window = self.memory.window(key).cloned();
            let window = window.or_else(|| (!forgotten.contains(&key)).then(EpochWindow::default));
            (key, window)
        };
        Ok(keys.into_iter().map(window).collect())
    }

    /// Those of new epochs that are so old that they may have been forgotten.
    async fn forgotten<'a>(
        &mut self,
        new: &[EpochKey<'a>],
    ) -> Result<HashSet<EpochKey<'a>>, StoreError> {
        let operation = "failed to count agent epochs";
        let question = "count(*), min(epoch) FROM ha_seen WHERE observer = ? AND retired_seq < ?";
        let ask = self
            .session
            .ask_each(operation, question, new, |(observer, _)| {
                values![*observer, RETIRED]
            });
        let found: Vec<(&EpochKey<'a>, (i64, Option<i64>))> = ask.await?;
        let is_forgotten = |(_, epoch): &EpochKey<'_>, count, oldest: Option<i64>| {
            count >= MAX_EPOCHS && oldest.is_some_and(|oldest| *epoch < oldest)
        };
        let found = found.into_iter();
        let forgotten = found.filter(|(key, (count, oldest))| is_forgotten(key, *count, *oldest));
        Ok(forgotten.map(|(key, _)| *key).collect())
    }

    /// Writes down what was seen now.
    async fn put_windows(
        &mut self,
        sorted: &Sorted<'_>,
        mut windows: Windows<'_>,
    ) -> Result<(), StoreError> {
        let new = sorted.new.iter().filter_map(|row| row.ours);
        let changed = distinct(new.map(|ours| (ours.observer, ours.order.epoch))).into_iter();
        let changed: Vec<(EpochKey<'_>, EpochWindow)> = changed
            .filter_map(|key| Some((key, windows.remove(&key)??)))
            .collect();
        let rows = changed.iter();
        let rows =
            rows.map(|((host, epoch), window)| seen_row(host, *epoch, &window.seen, self.now));
        self.session.put(&SEEN, rows).await?;
        let mut new = Vec::new();
        for (key, window) in changed {
            if self.memory.window(key).is_none() {
                new.push(key.0);
            }
            self.memory.set_window(key, window);
        }
        let question = "count(*) FROM ha_seen WHERE observer = ? AND retired_seq < ?";
        let values = |observer: &&str| values![*observer, RETIRED];
        for observer in self.crowded(question, MAX_EPOCHS, &new, values).await? {
            self.trim_epochs(observer).await?;
        }
        Ok(())
    }

    /// Those of whom a question counts more than so many rows.
    pub(crate) async fn crowded<'o>(
        &mut self,
        question: &str,
        most: i64,
        observers: &[&'o str],
        values: impl Fn(&&'o str) -> Vec<SqlValue>,
    ) -> Result<Vec<&'o str>, StoreError> {
        let operation = "failed to count rows per host";
        let ask = self
            .session
            .ask_each(operation, question, observers, values);
        let found: Vec<(&&str, i64)> = ask.await?;
        let crowded = found.into_iter().filter(|(_, count)| *count > most);
        Ok(crowded.map(|(observer, _)| *observer).collect())
    }

    async fn trim_epochs(&mut self, observer: &str) -> Result<(), StoreError> {
        let operation = "failed to delete a host's oldest agent epochs";
        let text = "SELECT epoch FROM ha_seen WHERE observer = ? AND retired_seq < ? \
             ORDER BY epoch DESC LIMIT 1 OFFSET ?";
        let values = values![observer, RETIRED, MAX_EPOCHS];
        let excess: Vec<i64> = self.session.ask(operation, text, values).await?;
        for epoch in excess {
            let text = "DELETE FROM ha_seen WHERE observer = ? AND epoch <= ? AND retired_seq < ?";
            let values = values![observer, epoch, RETIRED];
            self.session.run(operation, text, values).await?;
            let windows = &mut self.memory.observer_mut(observer).windows;
            windows.retain(|known, _| *known > epoch);
        }
        Ok(())
    }

    /// Remembers the ids of old senders' messages; gives back those that were new.
    async fn fresh_messages(&mut self, rows: &[Row<'_>]) -> Result<HashSet<String>, StoreError> {
        let plain = rows.iter().filter(|row| row.ours.is_none());
        let ids = plain.map(|row| row.received.message_id.as_str());
        let ids = distinct(ids.filter(|id| !id.is_empty()));
        let key = |id: &&str| vec![("message_id", (*id).into())];
        let find = self.session.find(&SEEN_MESSAGES, "seen_at", &ids, key);
        let found: Vec<(&&str, i64)> = find.await?;
        let horizon = self.now - MESSAGE_HORIZON_MICROS;
        let known = found.iter().filter(|(_, seen_at)| *seen_at >= horizon);
        let known: HashSet<&str> = known.map(|(id, _)| **id).collect();
        let fresh = ids.iter().filter(|id| !known.contains(*id));
        let row = |id: &&str| vec![("message_id", (*id).into()), ("seen_at", self.now.into())];
        let rows = fresh.clone().map(row);
        self.session.put(&SEEN_MESSAGES, rows).await?;
        Ok(fresh.map(|id| (*id).to_owned()).collect())
    }
}

/// The time of an arrival by the database's clock, which shows `now` and is `ahead` of this machine's.
pub(super) fn received_at(arrived_at: Option<UtcTime>, ahead: i64, now: i64) -> i64 {
    let at = arrived_at.map(|at| at.unix_micros().saturating_add(ahead));
    at.unwrap_or(now).min(now)
}

pub(super) fn seen_row(observer: &str, epoch: i64, seen: &SeqSet, now: i64) -> Vec<SqlColumn> {
    vec![
        ("observer", observer.into()),
        ("epoch", epoch.into()),
        ("runs", seen.encode().into()),
        ("seen_at", now.into()),
    ]
}

/// Which numbers of an epoch were seen. A damaged row says that none was, and is written anew: a restored backup mustn't
/// keep a fleet from being stored.
pub(crate) fn seen_of(observer: &str, epoch: i64, runs: &[u8]) -> SeqSet {
    SeqSet::decode(runs).unwrap_or_else(|error| {
        tracing::warn!(
            observer,
            epoch,
            "resetting a row of ha_seen: {error} (possibly from a restore that altered binary data); duplicate samples may be stored"
        );
        SeqSet::default()
    })
}

/// Where metadata say which host a sample is of.
const HOST_KEYS: [&str; 3] = ["node", "host", "instance_host"];

/// What may stand behind a host in a resource: databases take a wide slash for a slash.
const SLASHES: [char; 2] = ['/', '\u{ff0f}'];

/// The names by which a sample may be about a host: its resource, what that is of, and its metadata.
fn hosts_in(received: &Received) -> impl Iterator<Item = &str> {
    let resource = received.resource_id.as_str();
    let owner = resource.split_once(SLASHES).map(|(owner, _)| owner);
    let metadata = received.metadata.as_map().unwrap_or_default().iter();
    let named = metadata.filter(|(key, _)| HOST_KEYS.contains(&key.as_str()));
    let named = named.filter_map(|(_, value)| Value::as_str(value));
    [resource].into_iter().chain(owner).chain(named)
}
