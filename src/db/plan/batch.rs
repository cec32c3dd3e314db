//! Computes a batch's effect: which readings are new, and which states and paths they update.
//!
//! ```text
//! rows ── seen before? ──yes──► duplicate: only its path is recorded
//!           │ no
//!           ▼
//!         history ── current? ──no──► history only
//!           │ yes
//!           ▼
//!         newer than the state? ──no──► late: history only
//!                          │ yes
//!                          ▼
//!                        state ── value changed? ──yes──► change
//! ```
//!
//! Frequent meters are downsampled for history; see [`Downsampling`].
//!
//! The writer calls [`deduplicate`], groups the result with [`ByState::of`], and then calls [`Readings::change`] for
//! each state.
//!
//! Pure: no I/O and no clock.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};
use std::hash::Hash;
use std::sync::Arc;

use foldhash::HashMap;
use ha_model::meters;

use super::history::downsampling::{Downsampling, NewestSample};
use super::rows::{self, AgentReading, HeldBack, Row, RowRefusal};
use super::seq_set::{MAX_GAPS, SeqSet};
use super::value_run::ValueRun;

/// The maximum number of paths recorded per reading and per reporter. A deployment has two or three networks. Beyond
/// the limit, readings are still stored, but the additional paths are not recorded.
pub(crate) const MAX_PATHS: usize = 16;

/// The deduplication record of one epoch of a reporter.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct EpochWindow {
    /// The sequence numbers of the stored readings.
    pub(crate) seen: SeqSet,
    /// The sequence number up to which an operator has retired the readings, with `forget` or `reset-identity`. Retired
    /// readings no longer update current state.
    pub(crate) retired_seq: i64,
}

/// A reporter and one of its epochs.
pub(crate) type EpochKey<'a> = (&'a str, i64);

/// Deduplication records by epoch; None for an epoch so old that its record was deleted.
pub(crate) type Windows<'a> = HashMap<EpochKey<'a>, Option<EpochWindow>>;

/// A deduplicated batch. Each row is in exactly one list, in batch order.
#[derive(Debug, Default)]
pub(crate) struct Deduplicated<'a> {
    /// Rows that were not seen before.
    pub(crate) new: Vec<Row<'a>>,
    /// Rows that were seen before, in the database or earlier in the batch.
    pub(crate) duplicates: Vec<Row<'a>>,
    /// Rows of an epoch whose deduplication record was deleted.
    pub(crate) refused: Vec<(usize, RowRefusal)>,
}

/// Separates new rows from duplicates, and marks them as seen in `windows`. Readings that an operator has retired are
/// marked as history only.
///
/// A message from a plain Ceilometer sender is new if its ID is in `new_ids`. The ID is then removed, so a second copy
/// is a duplicate. A message without an ID is always new.
pub(crate) fn deduplicate<'a>(
    rows: Vec<Row<'a>>,
    windows: &mut Windows<'a>,
    new_ids: &mut HashSet<String>,
) -> Deduplicated<'a> {
    let mut deduplicated = Deduplicated::default();
    deduplicated.new.reserve(rows.len());
    for mut row in rows {
        let is_new = match &row.reading {
            Some(reading) => {
                let window = windows.get_mut(&(reading.reporter, reading.order.epoch));
                let Some(Some(window)) = window else {
                    deduplicated
                        .refused
                        .push((row.index, RowRefusal::EpochForgotten));
                    continue;
                };
                if reading.order.seq <= window.retired_seq {
                    row.held_back = Some(HeldBack::Retired);
                }
                window.seen.insert(reading.order.seq.unsigned_abs())
            }
            None => {
                let id = &row.received.message_id;
                id.is_empty() || new_ids.remove(id)
            }
        };
        if is_new {
            deduplicated.new.push(row);
        } else {
            deduplicated.duplicates.push(row);
        }
    }
    deduplicated
}

/// Bounds the size of the deduplication records. Each lost reading leaves a gap in its record's sequence numbers. If a
/// record has more than `MAX_GAPS`, its oldest gaps are filled, as if those readings had been stored. Returns the
/// number of gaps that were closed.
pub(crate) fn close_gaps(windows: &mut Windows<'_>) -> usize {
    let windows = windows.values_mut().flatten();
    windows.map(|window| window.seen.close_gaps(MAX_GAPS)).sum()
}

/// Identifies a state: the current value of one meter and resource, as reported by one reporter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct StateKey<'a> {
    /// The reporting host.
    pub(crate) reporter: &'a str,
    /// The meter's name.
    pub(crate) meter: &'a str,
    /// The resource.
    pub(crate) resource_id: &'a str,
}

impl<'a> StateKey<'a> {
    /// The state that a row's reading reports.
    pub(crate) fn of(row: &Row<'a>, reading: &AgentReading<'a>) -> Self {
        StateKey {
            reporter: reading.reporter,
            meter: &row.received.meter.name,
            resource_id: &row.received.resource_id,
        }
    }
}

/// The sorted paths over which a reading was received. Most states share the same few lists.
pub(crate) type ReceivePaths = Arc<[String]>;

/// The stored fields of a state that are needed to plan its update.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KnownState {
    /// The current reading, and how long its value has held.
    pub(crate) run: ValueRun,
    /// The paths over which the current reading was received.
    pub(crate) paths: ReceivePaths,
    /// The state's newest sample in history.
    pub(crate) in_history: Option<NewestSample>,
    /// For an instance, when a complete poll last listed it.
    pub(crate) confirmed_at: Option<i64>,
    /// A hash of the metadata and authentication method in the state's row; 0 if unknown.
    pub(crate) tags: u64,
}

impl KnownState {
    /// Whether both have the same value and metadata, from the same run of the agent.
    pub(crate) fn has_same_content(&self, other: &KnownState) -> bool {
        self.run.order.epoch == other.run.order.epoch
            && self.run.volume.to_bits() == other.run.volume.to_bits()
            && self.tags == other.tags
    }

    /// The state after a newer reading.
    fn from_newer_reading(
        before: Option<KnownState>,
        row: &Row<'_>,
        reading: &AgentReading<'_>,
    ) -> Self {
        let path = row.received.path.as_ref();
        let only_this_path = || -> ReceivePaths { path.into_iter().cloned().collect() };
        let tags = rows::hash_tags(row.received);
        let Some(before) = before else {
            return KnownState {
                run: ValueRun::starting_with(reading),
                paths: only_this_path(),
                in_history: None,
                confirmed_at: None,
                tags,
            };
        };
        // The path is usually unchanged, so reuse the list instead of allocating one.
        let paths = if before.paths.iter().eq(path) {
            before.paths
        } else {
            only_this_path()
        };
        KnownState {
            run: before.run.with_newer_reading(reading),
            paths,
            in_history: before.in_history,
            confirmed_at: before.confirmed_at,
            tags,
        }
    }

    /// Applies a newer reading. Returns the new state, and whether the reading belongs in `ha_change`.
    fn advance(
        before: Option<KnownState>,
        row: &Row<'_>,
        reading: &AgentReading<'_>,
    ) -> (Self, bool) {
        let meter = row.received.meter.name.as_str();
        let had_no_valid_reading = before
            .as_ref()
            .is_none_or(|before| before.run.expired_before(reading));
        let old_tags = before.as_ref().map(|before| before.tags);
        let mut state = KnownState::from_newer_reading(before, row, reading);

        if meter == meters::INSTANCE_STATE.name {
            let observed_at = reading.observed_at.unix_micros();
            let clock_went_back = state
                .in_history
                .is_some_and(|sample| sample.at > observed_at);
            // The instance reappeared, or its host's clock was set back, so restart its downsampling.
            if had_no_valid_reading || clock_went_back {
                state.in_history = None;
            }
        }

        let begins_new_value = state.run.began == reading.order;
        // A new value is recorded in `ha_change` only if the meter reports a state, as opposed to a measurement. The
        // first reading of any meter is recorded too, and so is the first after the previous one had expired.
        let is_event = begins_new_value && (had_no_valid_reading || meters::is_state(meter));
        // The metadata of `instance.round` reports where Nova keeps the instances' disks. A change in it counts as a
        // state change, because the decider must learn of a lost mount at once.
        let has_new_storage =
            meter == meters::INSTANCE_ROUND.name && old_tags.is_some_and(|tags| tags != state.tags);
        (state, is_event || has_new_storage)
    }

    /// Records that the current reading has also arrived over this path. Returns whether the path was added.
    fn add_path(&mut self, path: &String) -> bool {
        if self.paths.contains(path) || self.paths.len() >= MAX_PATHS {
            return false;
        }
        let paths: BTreeSet<&String> = self.paths.iter().chain([path]).collect();
        self.paths = paths.into_iter().cloned().collect();
        true
    }
}

/// A batch's readings for one state, in batch order, with new readings before duplicates.
#[derive(Debug)]
pub(crate) struct Readings<'g, 'r, 'a>(&'g mut [StateReading<'r, 'a>]);

/// A reading that may affect a state.
#[derive(Debug, Clone, Copy)]
struct StateReading<'r, 'a> {
    row: &'r Row<'a>,
    reading: &'r AgentReading<'a>,
    role: Role,
}

impl<'r, 'a> StateReading<'r, 'a> {
    /// None if the row is not an agent's reading, or may not affect its state.
    fn of_new(row: &'r Row<'a>) -> Option<Self> {
        let role = match row.held_back {
            None => Role::New,
            Some(HeldBack::Backlog) => Role::Backlog,
            Some(_) => return None,
        };
        let reading = row.reading.as_ref()?;
        Some(StateReading { row, reading, role })
    }

    /// Like [`Self::of_new`], for a row that was seen before.
    fn of_duplicate(row: &'r Row<'a>) -> Option<Self> {
        if row.held_back.is_some() {
            return None;
        }
        Some(StateReading {
            row,
            reading: row.reading.as_ref()?,
            role: Role::Duplicate,
        })
    }

    fn key(&self) -> StateKey<'a> {
        StateKey::of(self.row, self.reading)
    }
}

/// A batch's readings that may affect states, sorted by state.
#[derive(Debug)]
pub(crate) struct ByState<'r, 'a>(Vec<StateReading<'r, 'a>>);

/// How a reading may affect its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A new reading, which may update the state.
    New,
    /// A duplicate, which may only add a path.
    Duplicate,
    /// A delayed reading that is stored only as history, because the state was updated separately. Like any late
    /// reading, it can reveal that the current value began later than recorded.
    Backlog,
}

impl<'r, 'a> ByState<'r, 'a> {
    /// Groups a batch's readings by state.
    pub(crate) fn of(deduplicated: &'r Deduplicated<'a>) -> Self {
        let new = deduplicated.new.iter().filter_map(StateReading::of_new);
        let duplicates = deduplicated
            .duplicates
            .iter()
            .filter_map(StateReading::of_duplicate);
        let candidates = new.chain(duplicates);
        let mut by_state = Vec::with_capacity(deduplicated.new.len());
        for (_, mut of_reporter) in grouped(candidates, |candidate| candidate.reading.reporter) {
            // The sort is stable, so each state's readings keep their order.
            of_reporter.sort_by_key(|candidate| {
                let received = candidate.row.received;
                (&received.meter.name, &received.resource_id)
            });
            by_state.append(&mut of_reporter);
        }
        ByState(by_state)
    }

    /// Each state with its readings.
    pub(crate) fn states(&mut self) -> Vec<(StateKey<'a>, Readings<'_, 'r, 'a>)> {
        self.0
            .chunk_by_mut(|a, b| a.key() == b.key())
            .filter_map(|readings| Some((readings.first()?.key(), Readings(readings))))
            .collect()
    }
}

/// The usual maximum number of deferrable history samples per transaction. A sample is deferrable if the state's next
/// reading can be stored in its place. After an outage, every state is due for a sample, and writing them all at once
/// would delay current state by seconds.
///
/// The budget shrinks for transactions with more readings than this number. It never falls below twice the average
/// demand for samples, so every deferred sample is eventually written.
const HISTORY_BUDGET: usize = 1000;

/// The readings of a batch that are selected for history, and how many more samples the transaction may write.
#[derive(Debug)]
pub(crate) struct HistorySelection {
    /// The indexes of the readings.
    pub(crate) rows: BTreeSet<usize>,
    /// The budget for the first samples of states, which cost much more to write.
    first_samples: usize,
    /// The budget for later samples, which can be deferred.
    later_samples: usize,
}

impl HistorySelection {
    /// Computes the budgets for a transaction with these readings. `first_samples_max` is the number of states that may
    /// write their first history sample.
    pub(crate) fn of(
        readings: &[Row<'_>],
        downsampling: Downsampling,
        first_samples_max: usize,
    ) -> Self {
        // The average demand: how many of these readings are expected to be samples.
        let mut expected_thousandths = 0;
        for row in readings {
            if let Some(reading) = &row.reading {
                expected_thousandths +=
                    downsampling.samples_per_thousand(&row.received.meter.name, reading.interval);
            }
        }
        let expected_samples = expected_thousandths / 1000;
        // The budget is inversely proportional to the size of a large batch: 1,000 samples for up to 1,000 readings,
        // but 250 for 4,000 readings.
        let budget = HISTORY_BUDGET * HISTORY_BUDGET / readings.len().max(HISTORY_BUDGET);
        HistorySelection {
            rows: BTreeSet::new(),
            first_samples: first_samples_max,
            later_samples: budget.max(2 * expected_samples),
        }
    }

    /// The remaining budget for first samples.
    pub(crate) fn first_samples_left(&self) -> usize {
        self.first_samples
    }

    /// Adds a reading to history if downsampling selects it. `state` is its state after the reading, and
    /// `has_new_value` is whether the reading differs from the previous value. Only a deferrable sample is limited by a
    /// budget; see [`HISTORY_BUDGET`].
    fn offer(
        &mut self,
        candidate: StateReading<'_, '_>,
        state: Option<&mut KnownState>,
        has_new_value: bool,
        downsampling: Downsampling,
    ) {
        let StateReading { row, reading, role } = candidate;
        let meter = row.received.meter.name.as_str();
        let is_deferrable = match role {
            Role::Duplicate => return,
            // An instance's new state is stored at once. For any other reading, a later one can serve as the sample.
            Role::New => !(has_new_value && meter == meters::INSTANCE_STATE.name),
            // The next reading of a backlog may belong to a later downsampling period, so it cannot replace this one.
            Role::Backlog => false,
        };
        let is_selected = match state {
            Some(state) => {
                let mut unlimited = usize::MAX;
                let budget = match state.in_history {
                    _ if !is_deferrable => &mut unlimited,
                    None => &mut self.first_samples,
                    Some(_) => &mut self.later_samples,
                };
                downsampling.select_and_record(meter, reading, &mut state.in_history, budget)
            }
            None => downsampling.selects_by_time(meter, reading),
        };
        if is_selected {
            self.rows.insert(row.index);
        }
    }
}

/// The effect of a batch on one state.
#[derive(Debug)]
pub(crate) struct StateChange<'r, 'a> {
    /// The state after the batch.
    pub(crate) state: KnownState,
    /// The reading that the state's row must show, with its message: a newer reading, or a copy of the current one that
    /// adds a path. None if the batch only shortened the duration of the value or added a history sample.
    pub(crate) shown: Option<(&'r Row<'a>, &'r AgentReading<'a>)>,
    /// Whether the state advanced to a newer reading.
    pub(crate) has_advanced: bool,
    /// Whether the state's [`ValueRun`] is unchanged.
    pub(crate) is_same_run: bool,
    /// The readings that changed the value, or that ended a period without valid readings. Each is paired with the
    /// [`ValueRun`] that preceded it.
    pub(crate) changes: Vec<(AgentReading<'a>, Option<ValueRun>)>,
}

impl<'r, 'a> Readings<'_, 'r, 'a> {
    /// Counts the new readings that arrived after a newer one, and are therefore history only.
    pub(crate) fn count_late(&self, stored: Option<&KnownState>) -> usize {
        let mut newest = stored.map(|stored| stored.run.order);
        let mut late = 0;
        for candidate in &*self.0 {
            if candidate.role != Role::New {
                continue;
            }
            let order = candidate.reading.order;
            if newest.is_some_and(|newest| newest > order) {
                late += 1;
            } else {
                newest = Some(order);
            }
        }
        late
    }

    /// Computes the readings' effect on the state, if any. A duplicate can only add a path to the current reading. The
    /// indexes of the readings selected for history are added to `history`.
    pub(crate) fn change(
        self,
        stored: Option<&KnownState>,
        downsampling: Downsampling,
        history: &mut HistorySelection,
    ) -> Option<StateChange<'r, 'a>> {
        self.0.sort_by_key(|candidate| candidate.reading.order);
        let mut change = PartialChange {
            state: stored.cloned(),
            shown: None,
            has_advanced: false,
            changes: Vec::new(),
        };
        for &candidate in &*self.0 {
            let has_new_value = change
                .state
                .as_ref()
                .is_some_and(|state| state.run.differs_from(candidate.reading));
            change.apply(candidate);
            history.offer(
                candidate,
                change.state.as_mut(),
                has_new_value,
                downsampling,
            );
        }

        // The state still does not exist if all readings were duplicates or came from a backlog.
        let state = change.state?;
        let is_unchanged = change.shown.is_none() && stored == Some(&state);
        if is_unchanged {
            return None;
        }
        Some(StateChange {
            is_same_run: stored.is_some_and(|stored| stored.run == state.run),
            state,
            shown: change.shown,
            has_advanced: change.has_advanced,
            changes: change.changes,
        })
    }
}

/// A [`StateChange`] while the readings are applied one by one.
struct PartialChange<'r, 'a> {
    /// None while the state does not exist.
    state: Option<KnownState>,
    shown: Option<(&'r Row<'a>, &'r AgentReading<'a>)>,
    has_advanced: bool,
    changes: Vec<(AgentReading<'a>, Option<ValueRun>)>,
}

impl<'r, 'a> PartialChange<'r, 'a> {
    fn apply(&mut self, candidate: StateReading<'r, 'a>) {
        let StateReading { row, reading, role } = candidate;
        let Some(state) = &mut self.state else {
            self.advance_if_new(candidate);
            return;
        };
        match reading.order.cmp(&state.run.order) {
            Ordering::Greater => self.advance_if_new(candidate),
            // A copy of the current reading can only add the path over which it arrived, unless it is from a backlog.
            Ordering::Equal => {
                if role != Role::Backlog
                    && let Some(path) = &row.received.path
                {
                    let is_path_added = state.add_path(path);
                    if is_path_added {
                        self.shown = Some((row, reading));
                    }
                }
            }
            // An older reading cannot replace the value, but may show that the value began later than recorded.
            Ordering::Less => state.run = state.run.with_late_reading(reading),
        }
    }

    /// Makes the reading the current one, unless it is a duplicate or comes from a backlog.
    fn advance_if_new(&mut self, candidate: StateReading<'r, 'a>) {
        let StateReading { row, reading, role } = candidate;
        if role != Role::New {
            return;
        }
        let previous_run = self.state.as_ref().map(|state| state.run);
        let (advanced, is_change) = KnownState::advance(self.state.take(), row, reading);
        if is_change {
            self.changes.push((*reading, previous_run));
        }
        self.state = Some(advanced);
        self.shown = Some((row, reading));
        self.has_advanced = true;
    }
}

/// The newest reading per reporter and path. Duplicates count, because they show that the path works.
pub(crate) fn newest_by_path<'a>(
    deduplicated: &Deduplicated<'a>,
) -> Vec<((&'a str, &'a str), AgentReading<'a>)> {
    let mut newest = HashMap::default();
    for row in deduplicated.new.iter().chain(&deduplicated.duplicates) {
        if let Some(reading) = row.live()
            && let Some(path) = &row.received.path
        {
            let stored = newest
                .entry((reading.reporter, path.as_str()))
                .or_insert(reading);
            if reading.order > stored.order {
                *stored = reading;
            }
        }
    }
    into_sorted_entries(newest)
}

/// Groups items by key, in key order like the table indexes. A batch has ten times as many readings as hosts, so only
/// the keys are sorted.
pub(crate) fn grouped<K: Hash + Ord, T>(
    items: impl Iterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<(K, Vec<T>)> {
    let mut groups: HashMap<K, Vec<T>> = HashMap::default();
    for item in items {
        groups.entry(key(&item)).or_default().push(item);
    }
    into_sorted_entries(groups)
}

/// Sorts and deduplicates keys. Equal keys are usually adjacent, so the first `dedup` shortens the sort.
pub(crate) fn distinct<K: Ord>(keys: impl Iterator<Item = K>) -> Vec<K> {
    let mut keys: Vec<K> = keys.collect();
    keys.dedup();
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn into_sorted_entries<K: Ord, V>(map: HashMap<K, V>) -> Vec<(K, V)> {
    let mut entries: Vec<(K, V)> = map.into_iter().collect();
    entries.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    entries
}
