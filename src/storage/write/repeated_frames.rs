//! Stores frames that repeat their predecessor, from the cache and mostly without decoding them.
//!
//! This is a shortcut with the same result as [`Transaction::store`], which gets every frame that
//! does not simply continue its host's cached states.

use std::sync::Arc;

use super::cache::Observer;
use super::report::StoreReport;
use super::state::{self, OBSERVERS, PATHS, SHARED_ROUNDS, STATES};
use super::transaction::{SEEN, Transaction, seen_row};
use crate::model::Received;
use crate::storage::error::StoreError;
use crate::storage::plan::batch::{HistoryPart, KnownState, MAX_PATHS, ReceivePaths, distinct};
use crate::storage::plan::frame_layout::FrameLayout;
use crate::storage::plan::identity;
use crate::storage::plan::rounds::{self, InRound, Moved};
use crate::storage::plan::rows::{self, AgentReading};
use crate::storage::plan::seq_set::MAX_GAPS;
use crate::storage::session::{SqlColumn, intact};
use crate::wire::RepeatedFrame;

/// The rows that the frames of a batch come to.
#[derive(Default)]
struct Writes<'f> {
    rounds: Vec<Vec<SqlColumn>>,
    states: Vec<Vec<SqlColumn>>,
    observers: Vec<Vec<SqlColumn>>,
    paths: Vec<Vec<SqlColumn>>,
    seen: Vec<Vec<SqlColumn>>,
    key_uses: Vec<(&'f str, u32)>,
    history: Vec<Received>,
}

/// A frame that can take the shortcut, with its copies from other paths.
struct Continuation<'f> {
    copies: &'f [&'f RepeatedFrame],
    layout: Arc<FrameLayout>,
    readings: Vec<AgentReading<'f>>,
}

impl Transaction {
    /// Stores the frames that continue their states, and returns the readings of the others.
    pub(super) async fn store_repeats(
        &mut self,
        frames: &[RepeatedFrame],
        report: &mut StoreReport,
    ) -> Result<Vec<Received>, StoreError> {
        let mut frames = Vec::from_iter(frames);
        let seq = |frame: &RepeatedFrame| frame.measurements.first().map(|(it, _)| it.seq);
        frames.sort_by(|a, b| (&a.observer, a.epoch, seq(a)).cmp(&(&b.observer, b.epoch, seq(b))));
        let mut history = self.room_for(&frames);
        let (mut writes, mut others) = (Writes::default(), Vec::new());
        for of_host in frames.chunk_by(|a, b| a.observer == b.observer) {
            let mut is_interrupted = false;
            for copies in of_host.chunk_by(|a, b| is_copy(a, b)) {
                let next = self.continuation(copies);
                let decoded = match next {
                    Ok(next) if !is_interrupted => {
                        let done = self.advance(&next, &mut history, &mut writes, report);
                        intact("ha_state", "a cached frame layout", done.ok_or(()))?;
                        continue;
                    }
                    other => other.err().unwrap_or_default(),
                };
                let (start, is_decoded) = (others.len(), !decoded.is_empty());
                let rest = copies.iter().skip(is_decoded.into());
                others.extend(decoded.into_iter().chain(rest.flat_map(|it| it.readings())));
                // A later frame must not overtake this one, unless it is about other states.
                let mut meters = others.iter().skip(start).map(|it| &it.meter.name);
                is_interrupted |= meters.any(|meter| rounds::may_share(meter));
            }
        }
        let samples = rows::rows_of(&Vec::from_iter(&writes.history), &mut Vec::new());
        self.put_history(&Vec::from_iter(&samples)).await?;
        self.session.put(&SHARED_ROUNDS, writes.rounds).await?;
        self.session.put(&STATES, writes.states).await?;
        self.session.put(&OBSERVERS, writes.observers).await?;
        self.session.put(&PATHS, writes.paths).await?;
        self.session.put(&SEEN, writes.seen).await?;
        self.put_key_uses(writes.key_uses).await?;
        Ok(others)
    }

    /// How much history these frames may write.
    fn room_for(&self, frames: &[&RepeatedFrame]) -> HistoryPart {
        let (mut readings, mut thousandths) = (0, 0);
        for frame in frames {
            let known = self.memory.observer(&frame.observer);
            if let Some(layout) = known.and_then(|known| known.layout(frame.layout)) {
                readings += layout.slots.len();
                thousandths += layout.slots.len() * self.thinning.share_of(layout.interval);
            }
        }
        let arrivals = frames.iter().filter_map(|frame| frame.measurements.first());
        let arrivals = arrivals.map(|(_, at)| self.received_at(Some(*at)));
        HistoryPart::new(
            readings,
            thousandths,
            arrivals,
            self.memory.hosts(),
            self.now,
        )
    }

    /// Prepares a frame for [`Self::advance`], or returns its readings if they were decoded in vain.
    fn continuation<'f>(
        &mut self,
        copies: &'f [&'f RepeatedFrame],
    ) -> Result<Continuation<'f>, Vec<Received>> {
        let frame = *copies.first().ok_or(Vec::new())?;
        let known = self.memory.known_observer_mut(&frame.observer);
        let layout = known.ok_or(Vec::new())?.bind(frame)?;
        self.check(copies, layout).ok_or(Vec::new())
    }

    /// Checks that a frame needs nothing but what [`Self::advance`] does.
    fn check<'f>(
        &self,
        copies: &'f [&'f RepeatedFrame],
        layout: Arc<FrameLayout>,
    ) -> Option<Continuation<'f>> {
        let frame = *copies.first()?;
        let readings = layout.readings(frame, |at| self.received_at(Some(at)))?;
        let known = self.memory.observer(&frame.observer)?;
        let epoch = known.life?.epoch;
        let window = known.windows.get(&epoch)?;
        let continues = layout.slots.iter().zip(&readings).all(|(slot, ours)| {
            let state = known.state_at(slot.state);
            ours.order.epoch == epoch
                && ours.order.seq > window.retired_seq
                && !window.seen.contains(ours.order.seq.unsigned_abs())
                && state.is_some_and(|(_, state)| slot.continues(state, ours))
        });
        let has_paths = copies.iter().all(|it| known.paths.contains(&it.path));
        let seqs = distinct(readings.iter().map(|ours| ours.order.seq));
        let is_plain = has_paths && copies.len() <= MAX_PATHS && seqs.len() == readings.len();
        (continues && is_plain).then_some(Continuation {
            copies,
            layout,
            readings,
        })
    }

    /// Updates the cache for one frame, and adds the rows that say the same. None only if the cache is inconsistent.
    fn advance<'f>(
        &mut self,
        next: &Continuation<'f>,
        history: &mut HistoryPart,
        writes: &mut Writes<'f>,
        report: &mut StoreReport,
    ) -> Option<()> {
        let (frame, readings) = (*next.copies.first()?, &next.readings);
        let host = frame.observer.as_str();
        let mut paths = Vec::from_iter(next.copies.iter().map(|copy| copy.path.as_str()));
        paths.sort_unstable();
        paths.dedup();
        let known = self.memory.known_observer_mut(host)?;
        let mut heard: Option<ReceivePaths> = None;
        let mut states = Vec::with_capacity(readings.len());
        let mut sampled = Vec::new();
        for (index, (slot, ours)) in next.layout.slots.iter().zip(readings).enumerate() {
            let (meter, before) = known.state_at(slot.state)?;
            let heard = heard.get_or_insert_with(|| match before.paths.iter().eq(&paths) {
                true => ReceivePaths::clone(&before.paths),
                false => paths.iter().map(|path| (*path).to_owned()).collect(),
            });
            let mut after = KnownState {
                run: before.run.after(ours),
                paths: ReceivePaths::clone(heard),
                ..*before
            };
            let room = history.room_mut(after.in_history.is_none());
            if self
                .thinning
                .takes(meter, ours, &mut after.in_history, room)
            {
                sampled.push(index);
            }
            states.push(after);
        }
        let placed = share_rounds(known, next, &mut states, &mut writes.rounds)?;
        if !placed.is_empty() || !sampled.is_empty() {
            let decoded = frame.readings();
            for index in placed {
                let (ours, state) = (readings.get(index)?, states.get(index)?);
                writes
                    .states
                    .push(state::state_row(decoded.get(index)?, ours, state));
            }
            let decoded = decoded.into_iter().enumerate();
            let samples = decoded.filter(|(index, _)| sampled.contains(index));
            writes.history.extend(samples.map(|(_, sample)| sample));
        }
        for (slot, state) in next.layout.slots.iter().zip(states) {
            known.set_state_at(slot.state, state);
        }

        let change = identity::judge(known.life, readings)?;
        known.life = Some(change.life);
        let (epoch, newest) = (change.life.epoch, change.newest);
        (writes.observers).push(state::observer_row(&change, &self.collector));
        let seen = &mut known.windows.get_mut(&epoch)?.seen;
        for ours in readings {
            seen.insert(ours.order.seq.unsigned_abs());
        }
        report.closed_gaps += seen.close_gaps(MAX_GAPS);
        writes.seen.push(seen_row(host, epoch, seen, self.now));
        writes
            .key_uses
            .extend(state::key_number(frame.proof).map(|number| (host, number)));
        for copy in next.copies {
            let arrivals = copy.measurements.iter();
            let mut arrivals = arrivals.filter(|(it, _)| it.seq == newest.order.seq.unsigned_abs());
            let received_at = self.received_at(arrivals.next().map(|(_, at)| *at));
            let newest = AgentReading {
                received_at,
                ..newest
            };
            self.receptions.lock().record(&copy.path, &newest, self.now);
            writes.paths.push(state::path_row(&copy.path, &newest));
        }
        report.stored += readings.len();
        report.thinned += readings.len() - sampled.len();
        report.moved += readings.len() as u64;
        report.duplicates += readings.len() * (next.copies.len() - 1);
        Some(())
    }
}

/// Adds the rows of the frame's rounds, and returns the indexes of the states that need their own row.
fn share_rounds(
    known: &mut Observer,
    next: &Continuation<'_>,
    states: &mut [KnownState],
    rows: &mut Vec<Vec<SqlColumn>>,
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
                ours: *next.readings.get(index)?,
                meter,
            })
        };
        let came: Vec<Moved<'_>> = poll.clone().filter_map(moved).collect();
        let host = next.readings.first()?.observer;
        let is_beat = next.layout.slots.get(poll.start)?.is_heartbeat;
        let write = rounds::write_round(&came, is_beat, &known.rounds, &members, &mut free)?;
        if let Some(row) = write.row {
            rows.push(state::shared_round_row(host, write.round, &row));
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
