//! Builds the rows for frames that repeat the previous frame. It works from the cache and avoids decoding most frames.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use super::cache::{Observer, WriterCache};
use super::report::StoreReport;
use super::state_rows;
use super::transaction::{received_at, seen_row};
use crate::db::plan::batch::{HistoryPart, KnownState, MAX_PATHS, ReceivePaths, distinct};
use crate::db::plan::downsampling::Downsampling;
use crate::db::plan::first_samples::FirstSamples;
use crate::db::plan::frame_layout::FrameLayout;
use crate::db::plan::identity::{self, ObserverChange};
use crate::db::plan::listening::Receptions;
use crate::db::plan::rounds::{self, InRound, Moved};
use crate::db::plan::rows::AgentReading;
use crate::db::plan::seq_set::MAX_GAPS;
use crate::db::session::SqlColumn;
use crate::model::{Received, UtcTime};
use crate::transport::wire::RepeatedFrame;

/// The number of hosts whose rows are passed to the writer as one chunk. This many rows fill a multi-row statement
/// exactly.
const HOSTS_PER_CHUNK: usize = 256;

/// The rows to write for a group of frames, by table.
#[derive(Default)]
pub(super) struct Chunk {
    pub(super) rounds: Vec<Vec<SqlColumn>>,
    pub(super) states: Vec<Vec<SqlColumn>>,
    pub(super) observers: Vec<Vec<SqlColumn>>,
    pub(super) paths: Vec<Vec<SqlColumn>>,
    pub(super) seen: Vec<Vec<SqlColumn>>,
    pub(super) key_uses: Vec<Vec<SqlColumn>>,
}

/// The accumulated changes from one host's frames. The host's rows are built once for all of its frames, so a backlog
/// costs fewer rows per frame.
#[derive(Default)]
struct HostChanges<'f> {
    rounds: BTreeSet<i64>,
    observer: Option<ObserverChange<'f>>,
    /// The newest reading of each path.
    paths: BTreeMap<&'f str, AgentReading<'f>>,
}

/// The transaction fields that planning needs, plus the planner's outputs other than rows.
pub(super) struct RepeatPlanner {
    pub(super) cache: WriterCache,
    pub(super) now: i64,
    pub(super) ahead: i64,
    pub(super) collector: String,
    pub(super) receptions: Arc<Mutex<Receptions>>,
    pub(super) downsampling: Downsampling,
    pub(super) first_samples: FirstSamples,
    pub(super) report: StoreReport,
    /// The readings selected for history.
    pub(super) samples: Vec<Received>,
    /// The decoded readings of the frames that cannot take the fast path.
    pub(super) others: Vec<Received>,
}

/// A frame that can take the fast path, with the copies of it that arrived over other paths.
struct Continuation<'f> {
    copies: &'f [&'f RepeatedFrame],
    layout: Arc<FrameLayout>,
    readings: Vec<AgentReading<'f>>,
}

impl RepeatPlanner {
    /// Plans all frames, and passes their rows to `write` in host name order. Returns None if `write` returns None or
    /// the cache is inconsistent.
    pub(super) fn plan(
        mut self,
        mut frames: Vec<&RepeatedFrame>,
        write: impl Fn(Chunk) -> Option<()>,
    ) -> Option<Self> {
        // Sort by newest reading, because the rows must reflect the newest reading of each host.
        let seq = |frame: &RepeatedFrame| frame.measurements.iter().map(|(it, _)| it.seq).max();
        frames.sort_by(|a, b| {
            let by_run = (&a.observer, a.epoch).cmp(&(&b.observer, b.epoch));
            by_run.then_with(|| seq(a).cmp(&seq(b)))
        });
        let (mut history, mut chunk) = (self.budget_for(&frames), Chunk::default());
        for of_host in frames.chunk_by(|a, b| a.observer == b.observer) {
            self.plan_host(of_host, &mut history, &mut chunk)?;
            if chunk.observers.len() >= HOSTS_PER_CHUNK {
                write(std::mem::take(&mut chunk))?;
            }
        }
        write(chunk)?;
        self.first_samples = self.first_samples.reduced_to(history.firsts_left());
        Some(self)
    }

    fn plan_host(
        &mut self,
        frames: &[&RepeatedFrame],
        history: &mut HistoryPart,
        chunk: &mut Chunk,
    ) -> Option<()> {
        let (mut changes, mut is_interrupted) = (HostChanges::default(), false);
        for copies in frames.chunk_by(|a, b| is_copy(a, b)) {
            let decoded = match self.continuation(copies) {
                Ok(next) if !is_interrupted => {
                    self.advance(&next, history, &mut changes, chunk)?;
                    continue;
                }
                other => other.err().unwrap_or_default(),
            };
            let (start, is_decoded) = (self.others.len(), !decoded.is_empty());
            let rest = copies.iter().skip(is_decoded.into());
            let rest = rest.flat_map(|it| it.readings());
            self.others.extend(decoded.into_iter().chain(rest));
            // If this frame affects cached states, the host's later frames must skip the fast path too, so that they
            // are not stored before it.
            let mut meters = self.others.iter().skip(start).map(|it| &it.meter.name);
            is_interrupted |= meters.any(|meter| rounds::may_share(meter));
        }
        self.add_rows(changes, chunk)
    }

    /// Builds from the cache the rows that change with every frame. Returns None only if the cache is inconsistent.
    fn add_rows(&self, changes: HostChanges<'_>, chunk: &mut Chunk) -> Option<()> {
        let Some(change) = changes.observer else {
            return Some(());
        };
        let (host, epoch) = (change.newest.observer, change.current_epoch.epoch);
        let known = self.cache.observer(host)?;
        for number in changes.rounds {
            let round = known.rounds.get(&number)?;
            (chunk.rounds).push(state_rows::shared_round_row(host, number, round));
        }
        (chunk.observers).push(state_rows::observer_row(&change, &self.collector));
        for (path, newest) in changes.paths {
            chunk.paths.push(state_rows::path_row(path, &newest));
        }
        let seen = &known.windows.get(&epoch)?.seen;
        chunk.seen.push(seen_row(host, epoch, seen, self.now));
        Some(())
    }

    fn received_at(&self, arrived_at: Option<UtcTime>) -> i64 {
        received_at(arrived_at, self.ahead, self.now)
    }

    /// Computes the history sample budgets for these frames.
    fn budget_for(&self, frames: &[&RepeatedFrame]) -> HistoryPart {
        let (mut readings, mut thousandths) = (0, 0);
        for frame in frames {
            let known = self.cache.observer(&frame.observer);
            if let Some(layout) = known.and_then(|known| known.layout(frame.layout)) {
                readings += layout.slots.len();
                thousandths +=
                    layout.slots.len() * self.downsampling.default_per_mille(layout.interval);
            }
        }
        let firsts = self.first_samples.limit(self.cache.hosts(), 0);
        HistoryPart::new(readings, thousandths, firsts)
    }

    /// Prepares a frame for [`Self::advance`]. If the frame cannot take the fast path, returns any readings that were
    /// already decoded.
    fn continuation<'f>(
        &mut self,
        copies: &'f [&'f RepeatedFrame],
    ) -> Result<Continuation<'f>, Vec<Received>> {
        let frame = *copies.first().ok_or(Vec::new())?;
        let known = self.cache.known_observer_mut(&frame.observer);
        let layout = known.ok_or(Vec::new())?.bind(frame)?;
        self.check(copies, layout).ok_or(Vec::new())
    }

    /// Checks that a frame can take the fast path, meaning that [`Self::advance`] does everything needed to store it.
    fn check<'f>(
        &self,
        copies: &'f [&'f RepeatedFrame],
        layout: Arc<FrameLayout>,
    ) -> Option<Continuation<'f>> {
        let frame = *copies.first()?;
        let readings = layout.readings(frame, |at| self.received_at(Some(at)))?;
        let known = self.cache.observer(&frame.observer)?;
        let epoch = known.current_epoch?.epoch;
        let window = known.windows.get(&epoch)?;
        let continues = layout.slots.iter().zip(&readings).all(|(slot, reading)| {
            let state = known.state_at(slot.state);
            reading.order.epoch == epoch
                && reading.order.seq > window.retired_seq
                && !window.seen.contains(reading.order.seq.unsigned_abs())
                && state.is_some_and(|(_, state)| slot.continues(state, reading))
        });
        let has_paths = copies.iter().all(|it| known.paths.contains(&it.path));
        let seqs = distinct(readings.iter().map(|reading| reading.order.seq));
        let is_plain = has_paths && copies.len() <= MAX_PATHS && seqs.len() == readings.len();
        (continues && is_plain).then_some(Continuation {
            copies,
            layout,
            readings,
        })
    }

    /// Updates the cache for one frame, and records what must be written. None only if the cache is inconsistent.
    fn advance<'f>(
        &mut self,
        next: &Continuation<'f>,
        history: &mut HistoryPart,
        changes: &mut HostChanges<'f>,
        chunk: &mut Chunk,
    ) -> Option<()> {
        let (frame, readings) = (*next.copies.first()?, &next.readings);
        let host = frame.observer.as_str();
        let mut paths = Vec::from_iter(next.copies.iter().map(|copy| copy.path.as_str()));
        paths.sort_unstable();
        paths.dedup();
        let known = self.cache.known_observer_mut(host)?;
        let mut received_paths: Option<ReceivePaths> = None;
        let mut states = Vec::with_capacity(readings.len());
        let mut sampled = Vec::new();
        for (index, (slot, reading)) in next.layout.slots.iter().zip(readings).enumerate() {
            let (meter, before) = known.state_at(slot.state)?;
            let received_paths =
                received_paths.get_or_insert_with(|| match before.paths.iter().eq(&paths) {
                    true => ReceivePaths::clone(&before.paths),
                    false => paths.iter().map(|path| (*path).to_owned()).collect(),
                });
            let mut after = KnownState {
                run: before.run.after(reading),
                paths: ReceivePaths::clone(received_paths),
                ..*before
            };
            let budget = history.budget_mut(after.in_history.is_none());
            if self
                .downsampling
                .selects(meter, reading, &mut after.in_history, budget)
            {
                sampled.push(index);
            }
            states.push(after);
        }
        let placed = share_rounds(known, next, &mut states, &mut changes.rounds)?;
        if let Some(last) = placed.iter().chain(&sampled).max() {
            let decoded = frame.first_readings(last + 1);
            for index in placed {
                let (reading, state) = (readings.get(index)?, states.get(index)?);
                chunk
                    .states
                    .push(state_rows::state_row(decoded.get(index)?, reading, state));
            }
            let decoded = decoded.into_iter().enumerate();
            let samples = decoded.filter(|(index, _)| sampled.contains(index));
            self.samples.extend(samples.map(|(_, sample)| sample));
        }
        for (slot, state) in next.layout.slots.iter().zip(states) {
            known.set_state_at(slot.state, state);
        }

        let change = identity::after_readings(known.current_epoch, readings)?;
        known.current_epoch = Some(change.current_epoch);
        let (epoch, newest) = (change.current_epoch.epoch, change.newest);
        changes.observer = Some(change);
        let seen = &mut known.windows.get_mut(&epoch)?.seen;
        for reading in readings {
            seen.insert(reading.order.seq.unsigned_abs());
        }
        self.report.closed_gaps += seen.close_gaps(MAX_GAPS);
        if let Some(number) = state_rows::key_number(frame.proof)
            && self.cache.record_key_use(host, number, self.now)
        {
            (chunk.key_uses).push(state_rows::key_use_row(host, number, self.now));
        }
        for copy in next.copies {
            let arrivals = copy.measurements.iter();
            let mut arrivals = arrivals.filter(|(it, _)| it.seq == newest.order.seq.unsigned_abs());
            let received_at = self.received_at(arrivals.next().map(|(_, at)| *at));
            let newest = AgentReading {
                received_at,
                ..newest
            };
            self.receptions.lock().record(&copy.path, &newest, self.now);
            changes.paths.insert(&copy.path, newest);
        }
        self.report.stored += readings.len();
        self.report.thinned += readings.len() - sampled.len();
        self.report.moved += readings.len() as u64;
        self.report.duplicates += readings.len() * (next.copies.len() - 1);
        Some(())
    }
}

/// Updates the frame's rounds and adds their numbers to `changed`. Returns the indexes of the states that need their own row.
fn share_rounds(
    known: &mut Observer,
    next: &Continuation<'_>,
    states: &mut [KnownState],
    changed: &mut BTreeSet<i64>,
) -> Option<Vec<usize>> {
    let members = known.members();
    let mut free = known.free_rounds(&members);
    let mut placed = Vec::new();
    for poll in next.layout.polls(&next.readings) {
        let moved = |index: usize| {
            let (meter, before) = known.state_at(next.layout.slots.get(index)?.state)?;
            Some(Moved {
                before: Some(before),
                after: states.get(index)?,
                reading: *next.readings.get(index)?,
                meter,
            })
        };
        let group: Vec<Moved<'_>> = poll.clone().filter_map(moved).collect();
        let is_heartbeat = next.layout.slots.get(poll.start)?.is_heartbeat;
        let write = rounds::write_round(&group, is_heartbeat, &known.rounds, &members, &mut free)?;
        if let Some(row) = write.row {
            changed.insert(write.round);
            known.rounds.insert(write.round, row);
        }
        for (index, in_round) in poll.zip(write.states) {
            let state = states.get_mut(index)?;
            match in_round {
                InRound::Carried(shown) => *state = shown,
                InRound::Placed(place) => {
                    state.place = Some(place);
                    placed.push(index);
                }
            }
        }
    }
    Some(placed)
}

/// Whether two frames hold the same readings.
fn is_copy(one: &RepeatedFrame, other: &RepeatedFrame) -> bool {
    let [ones, others] = [one, other].map(|frame| frame.measurements.iter().map(|(it, _)| it));
    one.layout == other.layout && ones.eq(others)
}
