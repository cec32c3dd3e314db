//! Writes current state to the `ha_*` tables, with one function per table.
//!
//! [`Transaction::plan_state_changes`] computes what a batch changes, and [`Transaction::put_current_state`] writes it.
//!
//! Two kinds of round appear here. A shared round is a row of `ha_round`; see [`crate::plan::rounds`]. An *instance
//! round* is one poll of a host's instances; once all its readings have arrived, it is complete and confirms that those
//! instances are still there.

mod lookup;
mod lost_storage;
pub(crate) mod state_rows;

use std::collections::BTreeMap;

use ha_model::{UtcTime, meters};

use self::state_rows::{
    change_row, confirmation_row, instance_round_row, key_number, key_use_row, path_row,
    reporter_key, reporter_row, sample_row, shared_round_row, state_row,
};
use super::report::StoreReport;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::json;
use crate::plan::batch::{
    self, ByState, Deduplicated, HistorySelection, KnownState, MAX_PATHS, StateChange, StateKey,
    Windows, distinct,
};
use crate::plan::instance_lists::{self, RepeatDetection};
use crate::plan::rounds::{self, SharedRound, StoredIn, UpdatedState};
use crate::plan::rows::AgentReading;
use crate::plan::state::identity::{
    self, CONFLICT, IdentityConflict, ReporterChange, ReporterEpoch, Sighting,
};
use crate::plan::state::instance_rounds::{self, InstanceRound};
use crate::plan::state::probed_host;
use crate::session::{OnConflict, SqlColumn, SqlTable, UpdateClauses, table, values};

/// The newest reading of each reporter, meter and resource, with the paths over which it was received. `>=` lets the
/// same reading rewrite its row, which is how a copy from a second path adds that path.
pub(super) const STATES: SqlTable = table(
    "ha_state_stored",
    "failed to update current states",
    OnConflict::UpdateIf(">=", &["observer", "meter", "resource_id"]),
);

/// The table and error message for the update that confirms the instances listed by a complete round.
const STATES_TO_CONFIRM: SqlTable = table(
    "ha_state_stored",
    "failed to refresh unchanged instance states",
    OnConflict::Fail,
);

/// The `SET` and `WHERE` clauses for [`STATES_TO_CONFIRM`]. The unary plus stops SQLite from using the meter
/// index, which would scan the instances of all hosts.
pub(crate) const CONFIRM_INSTANCES: UpdateClauses<'static> = UpdateClauses {
    set: "confirmed_at = wanted.at",
    on: "ha_state_stored.observer = wanted.key_observer AND +ha_state_stored.meter = 'instance.state' \
     AND ha_state_stored.epoch = wanted.key_epoch AND ha_state_stored.seq BETWEEN wanted.first AND wanted.last",
};

/// The table and error message for the update that records a state's latest history sample. It is needed when the
/// state's own row is not written, or was updated before its history was stored.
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

/// The shared rows of states that are polled together.
pub(super) const SHARED_ROUNDS: SqlTable = table(
    "ha_round",
    "failed to update polling rounds",
    OnConflict::Replace,
);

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

/// The retained instance polling rounds.
const INSTANCE_ROUNDS: SqlTable = table(
    "ha_instance_round",
    "failed to update instance polling rounds",
    OnConflict::Fail,
);

/// How many state rows are buffered before they are written. Buffering all the state rows of a newly deployed fleet
/// would take tens of megabytes.
const STATE_BUFFER_ROWS: usize = 512;

/// Identifies a group of readings that were polled together.
///
/// Probes are grouped per probed host because, with a thousand targets, some results are always late. If a round lacks
/// one state, a separate row must be written for each of its other states.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PollKey<'a> {
    epoch: i64,
    observed_at: UtcTime,
    is_heartbeat: bool,
    probed_host: Option<&'a str>,
}

/// The effect of a batch on current state.
pub(crate) struct StateChanges<'r, 'a> {
    by_state: Vec<(StateKey<'a>, StateChange<'r, 'a>)>,
    /// The readings selected for history.
    pub(crate) history: HistorySelection,
    /// The hosts, sorted by name, whose instance poll equals the stored one. Such a poll is recorded only in the host's
    /// `instance.round` row.
    repeating_hosts: Vec<&'a str>,
}

impl Transaction {
    /// Updates states and reporters, records paths and key uses, and completes instance rounds.
    pub(crate) async fn put_current_state(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        mut changes: StateChanges<'_, '_>,
        windows: &Windows<'_>,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        self.record_receptions(deduplicated);
        let repeating_hosts = std::mem::take(&mut changes.repeating_hosts);
        self.put_states(changes).await?;
        // Reporters come before paths, which are recorded only for known reporters.
        self.put_reporters(deduplicated, report).await?;
        self.put_paths(deduplicated).await?;
        self.put_key_uses(key_uses(deduplicated)).await?;
        // Instance rounds come after the states that they confirm.
        self.put_instance_rounds(deduplicated, windows, &repeating_hosts)
            .await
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
    ///
    /// With repeat detection, an instance poll
    /// that equals the stored one is written right here as a repeat, without touching the instances' rows.
    pub(crate) async fn plan_state_changes<'r, 'a>(
        &mut self,
        deduplicated: &'r Deduplicated<'a>,
        repeat_detection: RepeatDetection,
        report: &mut StoreReport,
    ) -> Result<StateChanges<'r, 'a>, StoreError> {
        let all = deduplicated.new.iter().chain(&deduplicated.duplicates);
        let hosts = distinct(all.filter_map(|row| Some(row.reading?.reporter)));
        self.load_states(hosts).await?;
        let mut history = self.history_budget(deduplicated);

        let polls = instance_lists::polls(deduplicated, repeat_detection);
        let polls = self.record_or_apply_repeats(polls, &mut history).await?;
        report.moved += polls.readings as u64;

        let mut readings = ByState::of(deduplicated, |row| polls.has_repeated(row));
        let mut by_state = readings.states();
        let keys: Vec<StateKey<'a>> = by_state.iter().map(|(key, _)| *key).collect();
        let unshared = self.read_unshared_states(keys).await?;
        let mut changes = StateChanges {
            by_state: Vec::with_capacity(by_state.len()),
            history,
            repeating_hosts: polls.repeated,
        };
        // The history budget may be too small for all states, and those that come first use it up. Start at a position
        // derived from the current time in milliseconds, so that the same states do not always miss out.
        let now_millis = usize::try_from(self.now / 1000).unwrap_or_default();
        let start = now_millis % by_state.len().max(1);
        by_state.rotate_left(start);
        for (key, readings) in by_state {
            let stored = if rounds::may_share(key.meter) {
                self.cache.state(key)
            } else {
                unshared.get(&key)
            };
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
        self.cache_instance_lists(polls.others, &changes.by_state);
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
        let placements = self.put_shared_rounds(&changes.by_state).await?;
        let mut state_rows = Vec::new();
        let mut change_rows = Vec::new();
        let mut sample_rows = Vec::new();
        for ((key, change), placement) in changes.by_state.into_iter().zip(placements) {
            for (reading, before) in &change.changes {
                change_rows.push(change_row(key, reading, before.as_ref()));
            }
            if key.meter == meters::STORAGE_CONNECTIVITY.name {
                change_rows.extend(lost_storage::rows(key, self.cache.state(key), &change));
            }
            let mut state = change.state;
            match placement {
                Some(StoredIn::SharedRow(updated)) => {
                    // The round's time stands for that of later samples; see `SharedRound::apply_to`.
                    let cached_sample = self.cache.state(key).and_then(|cached| cached.in_history);
                    if cached_sample.is_none() && updated.in_history.is_some() {
                        sample_rows.push(sample_row(key, &updated));
                    }
                    self.cache.set_state(key, updated);
                    continue;
                }
                Some(StoredIn::OwnRow(position)) => state.round_position = Some(position),
                None => {}
            }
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
                None => {
                    self.detach_from_round(key, &state).await?;
                    state.round_position = None;
                }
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
        self.cache.state(key).is_some_and(|cached| {
            let epoch = cached.run.order.epoch;
            cached.in_history.is_some() && self.quiet_frames.lock().follows(key.reporter, epoch)
        })
    }

    /// Writes the shared rounds. Returns which row records each state, in the order of `changes`, or None for a state
    /// that joins no round.
    async fn put_shared_rounds(
        &mut self,
        changes: &[(StateKey<'_>, StateChange<'_, '_>)],
    ) -> Result<Vec<Option<StoredIn>>, StoreError> {
        let mut placements = Vec::with_capacity(changes.len());
        let mut round_rows = Vec::new();
        for of_reporter in changes.chunk_by(|(a, _), (b, _)| a.reporter == b.reporter) {
            self.assign_rounds(of_reporter, &mut placements, &mut round_rows);
        }
        self.session.put(&SHARED_ROUNDS, round_rows).await?;
        Ok(placements)
    }

    /// Assigns one reporter's states to shared rounds, one round per poll, and caches the rounds. Appends one entry for
    /// each change to `placements`, and the rounds that must be written to `round_rows`.
    fn assign_rounds(
        &mut self,
        changes: &[(StateKey<'_>, StateChange<'_, '_>)],
        placements: &mut Vec<Option<StoredIn>>,
        round_rows: &mut Vec<Vec<SqlColumn>>,
    ) {
        let Some((first_key, _)) = changes.first() else {
            return;
        };
        let reporter = first_key.reporter;
        let first_placement = placements.len();
        placements.resize_with(first_placement + changes.len(), || None);

        let cached = self.cache.reporter_mut(reporter);
        let states_per_round = cached.states_per_round();
        let mut free_rounds = cached.free_rounds(&states_per_round);
        for (poll, indexes) in group_by_poll(changes) {
            let mut group: Vec<UpdatedState<'_>> = Vec::with_capacity(indexes.len());
            for &index in &indexes {
                if let Some((key, change)) = changes.get(index)
                    && let Some((_, reading)) = change.shown
                {
                    group.push(UpdatedState {
                        before: cached.state(*key),
                        after: &change.state,
                        reading: *reading,
                        meter: key.meter,
                    });
                }
            }
            let write = rounds::plan_round(
                &group,
                poll.is_heartbeat,
                &cached.rounds,
                &states_per_round,
                &mut free_rounds,
            );
            let Some(write) = write else {
                // These states cannot share a row.
                continue;
            };
            if let Some(row) = write.row {
                round_rows.push(shared_round_row(reporter, write.round, &row));
                cached.rounds.insert(write.round, row);
            }
            for (index, stored_in) in indexes.into_iter().zip(write.states) {
                if let Some(placement) = placements.get_mut(first_placement + index) {
                    *placement = Some(stored_in);
                }
            }
        }
    }

    /// The shared round that holds a state's latest reading. None if the state is in no round, or its own row is newer.
    fn current_round(&self, reporter: &str, state: &KnownState) -> Option<&SharedRound> {
        let position = state.round_position?;
        let round = self.cache.reporter(reporter)?.rounds.get(&position.round)?;
        let has_same_reading = round.order_at(position.offset) == state.run.order;
        has_same_reading.then_some(round)
    }

    /// Copies a state's data from its shared round into its own row, and removes it from the round.
    async fn detach_from_round(
        &mut self,
        key: StateKey<'_>,
        state: &KnownState,
    ) -> Result<(), StoreError> {
        let StateKey {
            reporter,
            meter,
            resource_id,
        } = key;
        let KnownState {
            run,
            paths,
            in_history,
            round_position: _,
            tags: _,
        } = state;
        let round = self.current_round(reporter, state);
        let text = "UPDATE ha_state_stored SET epoch = ?, seq = ?, volume = ?, since = ?, since_epoch = ?, \
             since_seq = ?, rounds = ?, received_at = ?, paths = ?, history_at = ?, history_volume = ?, round = NULL, \
             observed_at = coalesce(?, observed_at), believed_for = coalesce(?, believed_for) \
             WHERE observer = ? AND meter = ? AND resource_id = ?";
        let values = values![
            run.order.epoch,
            run.order.seq,
            run.volume,
            run.since,
            run.began.epoch,
            run.began.seq,
            run.rounds,
            run.received_at,
            json::write_texts(&**paths),
            in_history.map(|sample| sample.at),
            in_history.map(|sample| sample.volume),
            round.map(|round| round.observed_at),
            round.map(|round| round.timeout_micros),
            reporter,
            meter,
            resource_id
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

    /// Stores the instance rounds, and records for each instance when a complete round last listed it. The poll of
    /// the sorted `repeating_hosts` equals the stored one, so their instances' rows stay untouched.
    async fn put_instance_rounds(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        windows: &Windows<'_>,
        repeating_hosts: &[&str],
    ) -> Result<(), StoreError> {
        let new = instance_rounds::by_reporter(deduplicated);
        let reporters: Vec<&str> = new.keys().copied().collect();
        let mut stored_by_reporter = self.read_instance_rounds(&reporters).await?;
        let mut changed = Vec::new();
        let mut rows = Vec::new();
        let mut completed = Vec::new();
        for (reporter, new) in &new {
            let mut stored = stored_by_reporter.remove(reporter).unwrap_or_default();
            stored.sort_unstable_by_key(|round| round.order);
            let updated = instance_rounds::update_rounds(reporter, &stored, new, windows);
            // For a repeated poll, `ha_present` takes the confirmation from the host's `instance.round` row.
            let is_repeat = repeating_hosts.binary_search(reporter).is_ok();
            if !is_repeat {
                for round in &updated.completed {
                    completed.push(confirmation_row(reporter, round));
                }
            }
            if updated.to_store != stored {
                changed.push(*reporter);
                rows.extend(
                    updated
                        .to_store
                        .iter()
                        .map(|round| instance_round_row(reporter, round)),
                );
            }
        }
        self.session
            .change(&STATES_TO_CONFIRM, CONFIRM_INSTANCES, completed)
            .await?;
        let text = "DELETE FROM ha_instance_round WHERE observer IN (*)";
        self.session
            .run_for(INSTANCE_ROUNDS.operation, text, &changed)
            .await?;
        self.session.put(&INSTANCE_ROUNDS, rows).await
    }

    /// Reads the stored instance rounds of these reporters.
    async fn read_instance_rounds<'o>(
        &mut self,
        reporters: &[&'o str],
    ) -> Result<BTreeMap<&'o str, Vec<InstanceRound>>, StoreError> {
        let columns = "epoch, seq, instances, missing, received_at";
        let rows: Vec<(&&str, InstanceRound)> = self
            .session
            .find(&INSTANCE_ROUNDS, columns, reporters, reporter_key)
            .await?;
        let mut by_reporter: BTreeMap<&str, Vec<InstanceRound>> = BTreeMap::new();
        for (reporter, round) in rows {
            by_reporter.entry(*reporter).or_default().push(round);
        }
        Ok(by_reporter)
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

/// Groups the indexes of one reporter's updated states by the poll that produced them.
fn group_by_poll<'a>(
    changes: &[(StateKey<'a>, StateChange<'_, '_>)],
) -> BTreeMap<PollKey<'a>, Vec<usize>> {
    let mut polls: BTreeMap<PollKey<'_>, Vec<usize>> = BTreeMap::new();
    for (index, (key, change)) in changes.iter().enumerate() {
        if change.has_advanced
            && let Some((_, reading)) = change.shown
            && rounds::may_share(key.meter)
        {
            let poll = PollKey {
                epoch: reading.order.epoch,
                observed_at: reading.observed_at,
                is_heartbeat: key.meter == meters::HEARTBEAT.name
                    && key.resource_id == key.reporter,
                probed_host: probed_host::host_of(key.reporter, key.meter, key.resource_id),
            };
            polls.entry(poll).or_default().push(index);
        }
    }
    polls
}
