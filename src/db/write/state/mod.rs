//! Writes current state to the `ha_*` tables, with one function per table.
//!
//! [`Transaction::plan_state_changes`] computes what a batch changes, and [`Transaction::put_current_state`] writes it.

pub(crate) mod instance_rounds;
mod lookup;
mod lost_storage;
pub(crate) mod state_rows;

use ha_model::meters;

use self::state_rows::{
    change_row, key_number, key_use_row, path_row, reporter_key, reporter_row, sample_row,
    state_row,
};
use super::report::StoreReport;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::batch::{
    self, ByState, Deduplicated, HistorySelection, KnownState, MAX_PATHS, StateChange, StateKey,
    Windows, distinct,
};
use crate::plan::rows::AgentReading;
use crate::plan::state::identity::{
    self, CONFLICT, IdentityConflict, ReporterChange, ReporterEpoch, Sighting,
};
use crate::plan::state::instance_rounds::confirm_whole_round;
use crate::session::{OnConflict, SqlTable, UpdateClauses, table, values};

/// The newest reading of each reporter, meter and resource, with the paths over which it was received. `>=` lets the
/// same reading rewrite its row, which is how a copy from a second path adds that path.
pub(super) const STATES: SqlTable = table(
    "ha_state_stored",
    "failed to update current states",
    OnConflict::UpdateIf(">=", &["observer", "meter", "resource_id"]),
);

/// The table and error message for the update that records a state's latest history sample. It is needed when the
/// state was updated before its history was stored.
const SAMPLED_STATES: SqlTable = table(
    "ha_state_stored",
    "failed to record the latest sample of each state",
    OnConflict::Fail,
);

/// The `SET` and `WHERE` clauses for [`SAMPLED_STATES`].
pub(crate) const RECORD_LATEST_SAMPLE: UpdateClauses<'static> = UpdateClauses {
    set: "history_at = wanted.at, history_volume = wanted.sample_volume",
    on: "ha_state_stored.observer = wanted.key_observer AND ha_state_stored.meter = wanted.key_meter \
     AND ha_state_stored.resource_id = wanted.key_resource",
};

/// State changes, each with its time and the previous value.
const CHANGES: SqlTable = table(
    "ha_change",
    "failed to record state changes",
    OnConflict::Fail,
);

/// Each reporter's newest epoch and reading, and any older epoch that is still reporting.
pub(super) const REPORTERS: SqlTable = table(
    "ha_observer_stored",
    "failed to update agent records",
    OnConflict::UpdateIf(">", &["observer"]),
);

/// The newest reading received over each path.
pub(super) const PATHS: SqlTable = table(
    "ha_path_stored",
    "failed to record the hosts' publisher URLs",
    OnConflict::UpdateIf(">", &["observer", "path"]),
);

/// The keys with which hosts have authenticated. Key 0 is derived from the shared secret, and shows only that the host
/// runs an agent.
pub(super) const KEY_USES: SqlTable = table(
    "ha_host_key",
    "failed to record host key usage",
    OnConflict::Update(&["observer", "number", "first_used_at"]),
);

/// How many state rows are buffered before they are written. Buffering all the state rows of a newly deployed fleet
/// would take tens of megabytes.
const STATE_BUFFER_ROWS: usize = 512;

/// The effect of a batch on current state.
pub(crate) struct StateChanges<'r, 'a> {
    by_state: Vec<(StateKey<'a>, StateChange<'r, 'a>)>,
    /// The readings selected for history.
    pub(crate) history: HistorySelection,
}

impl Transaction {
    /// Updates states and reporters, records paths and key uses, and completes instance rounds.
    pub(crate) async fn put_current_state(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        changes: StateChanges<'_, '_>,
        windows: &Windows<'_>,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        self.record_receptions(deduplicated);
        self.put_states(changes).await?;
        // Reporters come before paths, which are recorded only for known reporters.
        self.put_reporters(deduplicated, report).await?;
        self.put_paths(deduplicated).await?;
        self.put_key_uses(key_uses(deduplicated)).await?;
        // Instance rounds come after the states that they confirm.
        self.put_instance_rounds(deduplicated, windows).await
    }

    /// Records the arrivals, including those of readings that another collector has stored.
    fn record_receptions(&self, deduplicated: &Deduplicated<'_>) {
        let mut receptions = self.receptions.lock();
        // The previous reading's arrival, kept to avoid recording the same arrival for every reading of a poll.
        let mut previous = None;
        let mut stopped = Vec::new();
        for row in deduplicated.new.iter().chain(&deduplicated.duplicates) {
            if let Some(reading) = row.live()
                && let Some(path) = &row.received.path
            {
                // The readings of one poll mostly arrive together.
                let arrival = (
                    reading.received_at,
                    reading.timeout_micros,
                    reading.reporter,
                    path,
                );
                if previous != Some(arrival) {
                    receptions.record(path, &reading, self.now);
                    previous = Some(arrival);
                }
                if row.received.meter.name == *meters::SHUTDOWN.name {
                    stopped.push(reading.reporter);
                }
            }
        }
        // Record shutdowns last. An earlier reading of the host may come later in the batch, and would otherwise add
        // the host to its path again.
        for host in stopped {
            receptions.record_shutdown(host);
        }
    }

    /// Computes a batch's effect on current state, and selects the readings for history.
    pub(crate) async fn plan_state_changes<'r, 'a>(
        &mut self,
        deduplicated: &'r Deduplicated<'a>,
        report: &mut StoreReport,
    ) -> Result<StateChanges<'r, 'a>, StoreError> {
        let mut readings = ByState::of(deduplicated);
        let mut by_state = readings.states();
        self.load_states_by_key(by_state.iter().map(|(key, _)| *key).collect())
            .await?;
        let mut changes = StateChanges {
            by_state: Vec::with_capacity(by_state.len()),
            history: self.history_budget(deduplicated),
        };
        // The history budget may be too small for all states, and those that come first use it up. Start at a position
        // derived from the current time in milliseconds, so that the same states do not always miss out.
        let now_millis = usize::try_from(self.now / 1000).unwrap_or_default();
        let start = now_millis % by_state.len().max(1);
        by_state.rotate_left(start);
        for (key, readings) in by_state {
            let stored = self.cache.state(key);
            report.late += readings.count_late(stored);
            let Some(change) = readings.change(stored, self.downsampling, &mut changes.history)
            else {
                continue;
            };
            // With sparse history, some meters matter only for history while their value and metadata stay the same, so
            // their states are not rewritten.
            if self.downsampling.is_history_only(key.meter)
                && stored.is_some_and(|stored| stored.has_same_content(&change.state))
            {
                continue;
            }
            if change.has_advanced {
                report.moved += 1;
            }
            changes.by_state.push((key, change));
        }
        self.first_samples = self
            .first_samples
            .reduced_to(changes.history.first_samples_left());
        changes.by_state.sort_by_key(|(key, _)| *key);
        for of_reporter in changes
            .by_state
            .chunk_by_mut(|(a, _), (b, _)| a.reporter == b.reporter)
        {
            confirm_whole_round(of_reporter);
        }
        Ok(changes)
    }

    /// An empty selection for history, with the numbers of samples that this batch may write.
    fn history_budget(&self, deduplicated: &Deduplicated<'_>) -> HistorySelection {
        // The cache lacks the hosts that other collectors own, so also count the hosts whose frames are kept in memory.
        let fleet_size = self
            .cache
            .host_count()
            .max(self.quiet_frames.lock().host_count());
        let first_sample_limit = self.first_samples.limit(fleet_size, deduplicated.new.len());
        HistorySelection::of(&deduplicated.new, self.downsampling, first_sample_limit)
    }

    /// Writes the updated states and records their changes in `ha_change`.
    async fn put_states(&mut self, changes: StateChanges<'_, '_>) -> Result<(), StoreError> {
        let mut state_rows = Vec::new();
        let mut change_rows = Vec::new();
        let mut sample_rows = Vec::new();
        for (key, change) in changes.by_state {
            for (reading, before) in &change.changes {
                change_rows.push(change_row(key, reading, before.as_ref()));
            }
            if key.meter == meters::STORAGE_CONNECTIVITY.name {
                change_rows.extend(lost_storage::rows(key, self.cache.state(key), &change));
            }
            let state = change.state;
            match &change.shown {
                // The row must show a newer reading, or the same one with another path.
                Some((row, reading)) => {
                    state_rows.push(state_row(row.received, reading, &state));
                    if state_rows.len() == STATE_BUFFER_ROWS {
                        self.session
                            .put(&STATES, std::mem::take(&mut state_rows))
                            .await?;
                    }
                }
                // The state has the same reading as before, and only its latest history sample is new.
                None if change.is_same_run => {
                    if !self.notes_samples_in_cache(key) {
                        sample_rows.push(sample_row(key, &state));
                    }
                }
                // A late reading showed that the value has held for less time than recorded.
                None => self.put_shortened_run(key, &state).await?,
            }
            self.cache.set_state(key, state);
        }
        self.session.put(&CHANGES, change_rows).await?;
        self.session
            .change(&SAMPLED_STATES, RECORD_LATEST_SAMPLE, sample_rows)
            .await?;
        self.session.put(&STATES, state_rows).await
    }

    /// Whether only the cache records a state's next sample, as for the frames that the quiet route keeps. A collector
    /// that takes the host over may then store a second sample of that period.
    fn notes_samples_in_cache(&self, key: StateKey<'_>) -> bool {
        if meters::properties(key.meter).is_uncached {
            return false;
        }
        self.cache.state(key).is_some_and(|cached| {
            let epoch = cached.run.order.epoch;
            cached.in_history.is_some() && self.quiet_frames.lock().follows(key.reporter, epoch)
        })
    }

    /// Writes since when a state's value has held, and its latest sample.
    async fn put_shortened_run(
        &mut self,
        key: StateKey<'_>,
        state: &KnownState,
    ) -> Result<(), StoreError> {
        let KnownState {
            run, in_history, ..
        } = state;
        let text = "UPDATE ha_state_stored SET since = ?, since_epoch = ?, since_seq = ?, rounds = ?, \
             history_at = ?, history_volume = ? WHERE observer = ? AND meter = ? AND resource_id = ?";
        let values = values![
            run.since,
            run.began.epoch,
            run.began.seq,
            run.rounds,
            in_history.map(|sample| sample.at),
            in_history.map(|sample| sample.volume),
            key.reporter,
            key.meter,
            key.resource_id
        ];
        let operation = "failed to update a current state";
        self.session.run(operation, text, values).await?;
        Ok(())
    }

    /// Loads the current epochs of the batch's reporters into the cache.
    async fn load_current_epochs(
        &mut self,
        deduplicated: &Deduplicated<'_>,
    ) -> Result<(), StoreError> {
        let rows = deduplicated.new.iter().chain(&deduplicated.duplicates);
        let reporters = rows.filter_map(|row| Some(row.live()?.reporter));
        let uncached =
            distinct(reporters.filter(|reporter| self.current_epoch(reporter).is_none()));
        let columns = "epoch, began_at, received_at";
        let epochs: Vec<(&&str, (i64, i64, i64))> = self
            .session
            .find(&REPORTERS, columns, &uncached, reporter_key)
            .await?;
        for (reporter, (epoch, began_at, last_seen_at)) in epochs {
            self.cache.reporter_mut(reporter).current_epoch = Some(ReporterEpoch {
                epoch,
                began_at,
                last_seen_at,
            });
        }
        Ok(())
    }

    /// Updates each reporter's newest reading, and records identity conflicts.
    async fn put_reporters(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        self.load_current_epochs(deduplicated).await?;
        let mut rows = Vec::new();
        // A rival is an older epoch that still reports although a newer one has begun. It indicates that two agents use
        // the same host name.
        let mut rivals = Vec::new();
        for (reporter, new) in identity::by_reporter(deduplicated) {
            let Some(change) = identity::reporter_change(self.current_epoch(reporter), &new) else {
                continue;
            };
            rows.push(reporter_row(&change, &self.collector));
            let ReporterChange {
                current_epoch,
                rival,
                ..
            } = change;
            self.cache.reporter_mut(reporter).current_epoch = Some(current_epoch);
            if let Some(rival) = rival {
                rivals.push((reporter, current_epoch, rival));
            }
        }
        self.session.put(&REPORTERS, rows).await?;
        for (reporter, current_epoch, rival) in rivals {
            self.record_rival(reporter, rival).await?;
            self.record_conflict(reporter, current_epoch, rival.seen_at)
                .await?;
            report.conflicts.push(IdentityConflict {
                reporter: reporter.to_owned(),
                epoch: current_epoch.epoch,
                rival_epoch: rival.epoch,
            });
        }
        Ok(())
    }

    /// Records a second agent in the reporter's row, unless a later sighting is already recorded there.
    async fn record_rival(&mut self, reporter: &str, rival: Sighting) -> Result<(), StoreError> {
        let text = "UPDATE ha_observer_stored SET rival_epoch = ?, rival_at = ? \
             WHERE observer = ? AND coalesce(rival_at, 0) < ?";
        let values = values![rival.epoch, rival.seen_at, reporter, rival.seen_at];
        self.session
            .run("failed to record a duplicate host name", text, values)
            .await?;
        Ok(())
    }

    /// Records a name conflict in `ha_change`. It lasts from the start of the current epoch until the second agent was
    /// last seen.
    async fn record_conflict(
        &mut self,
        reporter: &str,
        current_epoch: ReporterEpoch,
        seen_at: i64,
    ) -> Result<(), StoreError> {
        let text = "DELETE FROM ha_change WHERE observer = ? AND since = ? AND meter = ?";
        let values = values![reporter, current_epoch.began_at, CONFLICT];
        self.session.run(CHANGES.operation, text, values).await?;
        // The conflict is stored like a state that has the value 1 from `since` to `before_until`.
        let row = vec![
            ("since", current_epoch.began_at.into()),
            ("observer", reporter.into()),
            ("meter", CONFLICT.into()),
            ("resource_id", reporter.into()),
            ("epoch", current_epoch.epoch.into()),
            ("seq", 0.into()),
            ("volume", 1.0.into()),
            ("before_volume", 1.0.into()),
            ("before_until", seen_at.into()),
        ];
        self.session.put(&CHANGES, vec![row]).await
    }

    fn current_epoch(&self, reporter: &str) -> Option<ReporterEpoch> {
        self.cache.reporter(reporter)?.current_epoch
    }

    /// Records the paths. Duplicates from a removed host do not recreate its paths.
    async fn put_paths(&mut self, deduplicated: &Deduplicated<'_>) -> Result<(), StoreError> {
        let mut newest = batch::newest_by_path(deduplicated);
        newest.retain(|((reporter, _), _)| self.current_epoch(reporter).is_some());
        self.put_path_rows(newest.iter().map(|((_, path), reading)| (*path, reading)))
            .await?;
        let mut hosts_with_new_path = Vec::new();
        for ((reporter, path), _) in newest {
            let cached_paths = &mut self.cache.reporter_mut(reporter).paths;
            if !cached_paths.contains(path) {
                cached_paths.insert(path.to_owned());
                hosts_with_new_path.push(reporter);
            }
        }
        // Only a new path can take a host over the limit.
        let limit = i64::try_from(MAX_PATHS).unwrap_or(i64::MAX);
        let query = "count(*) FROM ha_path WHERE observer = ?";
        let values = |reporter: &&str| values![*reporter];
        for reporter in self
            .find_reporters_over_limit(query, limit, &hosts_with_new_path, values)
            .await?
        {
            self.trim_paths(reporter).await?;
        }
        Ok(())
    }

    /// Writes the newest reading of each host and path to `ha_path`. A path is skipped if a watermark (see
    /// [`crate::plan::quiet`]) already records more frequent readings from that host on it.
    pub(super) fn put_path_rows<'r>(
        &mut self,
        newest: impl Iterator<Item = (&'r str, &'r AgentReading<'r>)>,
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        let quiet_frames = self.quiet_frames.lock();
        let rows: Vec<_> = newest
            .filter(|(path, reading)| !quiet_frames.is_path_already_recorded(path, reading))
            .map(|(path, reading)| path_row(path, reading))
            .collect();
        // The receiver's thread needs this lock, and must not wait for the database.
        drop(quiet_frames);
        async move { self.session.put(&PATHS, rows).await }
    }

    /// Deletes a host's paths beyond [`MAX_PATHS`], keeping those with the newest readings.
    async fn trim_paths(&mut self, reporter: &str) -> Result<(), StoreError> {
        let operation = "failed to delete a host's oldest publisher URLs";
        // SQL allows `OFFSET` only with a `LIMIT`, which here is merely large.
        let text = "SELECT path FROM ha_path WHERE observer = ? \
             ORDER BY epoch DESC, seq DESC, path LIMIT 4096 OFFSET ?";
        let limit = i64::try_from(MAX_PATHS).unwrap_or(i64::MAX);
        let excess: Vec<String> = self
            .session
            .fetch_all(operation, text, values![reporter, limit])
            .await?;
        for path in excess {
            let text = "DELETE FROM ha_path_stored WHERE observer = ? AND path = ?";
            let values = values![reporter, path.as_str()];
            self.session.run(operation, text, values).await?;
            self.cache.reporter_mut(reporter).paths.remove(&path);
        }
        Ok(())
    }

    /// Records the keys that authenticated live readings, unless they were recorded recently.
    pub(super) async fn put_key_uses(&mut self, uses: Vec<(&str, u32)>) -> Result<(), StoreError> {
        let now = self.now;
        let mut uses = distinct(uses.into_iter());
        uses.retain(|(host, number)| self.cache.record_key_use(host, *number, now));
        let row = |(host, number): (&str, u32)| key_use_row(host, number, now);
        let rows: Vec<_> = uses.into_iter().map(row).collect();
        self.session.put(&KEY_USES, rows).await
    }
}

/// The host and key number of each new reading that may update current state.
fn key_uses<'a>(deduplicated: &Deduplicated<'a>) -> Vec<(&'a str, u32)> {
    let mut uses = Vec::new();
    for row in &deduplicated.new {
        if let Some(reading) = row.live() {
            let number = key_number(row.received.evidence.proof);
            uses.push((reading.reporter, number));
        }
    }
    uses
}
