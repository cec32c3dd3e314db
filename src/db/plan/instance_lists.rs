//! Recognises instance polls that repeat the stored one, so that no instance's row is rewritten.
//!
//! A repeated poll is recorded only in the host's `instance.round` row. That row keeps the sequence number of the
//! stored poll, and its times are updated. It also records how far the sequence numbers have advanced and how many
//! repeats there were. The `ha_present` view adds these two numbers to each instance of the stored poll.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};

use ha_model::{as_count, meters};

use super::batch::{Deduplicated, HistoryPart, KnownState, ReceivePaths, StateKey, grouped};
use super::history::downsampling::{Downsampling, NewestSample};
use super::rows::{self, AgentReading, HeldBack, ReadingOrder, Row};

/// A summary of a host's newest instance poll. It exists only if the poll was complete and each of its readings updated
/// its state.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InstanceList {
    /// A hash of the instances, their states and their metadata, in order.
    digest: u64,
    paths: ReceivePaths,
    /// The sequence number in the `instance.round` row.
    stored_seq: i64,
    /// How many times the poll was repeated since the rows were written.
    repeats: i64,
    /// The newest `instance.round` reading.
    order: ReadingOrder,
    observed_at: i64,
    received_at: i64,
    /// The latest history sample of the instance that was sampled least recently; None if an instance has no sample
    /// yet.
    instance_sample: Option<NewestSample>,
    round_sample: Option<NewestSample>,
}

/// The values that are written to the `instance.round` row for a repeated poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Repeat {
    pub(crate) advance: i64,
    pub(crate) repeats: i64,
    pub(crate) observed_at: i64,
    pub(crate) received_at: i64,
    /// The timestamp of the poll from which history last got all instances, if no instance's row records that.
    pub(crate) sampled_at: Option<i64>,
}

/// A stored state that [concerns](concerns_list) its host's instance list.
#[derive(Debug)]
pub(crate) struct ListedState {
    pub(crate) meter: String,
    pub(crate) resource_id: String,
    pub(crate) observed_at: i64,
    /// For `instance.round`: how far the sequence numbers have advanced, and how many repeats there were.
    pub(crate) repeats: Option<(i64, i64)>,
    pub(crate) state: KnownState,
}

/// One complete instance poll within a batch.
#[derive(Debug)]
pub(crate) struct InstancePoll<'r, 'a> {
    /// The instances in order, followed by the `instance.round` reading.
    rows: Vec<&'r Row<'a>>,
    round: AgentReading<'a>,
    digest: u64,
    paths: ReceivePaths,
}

/// Whether a state belongs to its host's instance list, or reports that polling the instances failed.
pub(crate) fn concerns_list(meter: &str, resource_id: &str) -> bool {
    let (state, round) = (&meters::INSTANCE_STATE.name, &meters::INSTANCE_ROUND.name);
    let has_failed = || meter == meters::POLLSTER_FAILED.name && resource_id.ends_with(&**round);
    meter == state || meter == round || has_failed()
}

/// Lists the hosts whose instance states the batch may change. A host's poll is included only if the batch contains
/// exactly one new, complete poll and no other reading about that host's instances. Unless `deduplicated` is set, no
/// reading is known to be new, so no poll is included.
pub(crate) fn polls<'r, 'a>(
    sorted: &'r Deduplicated<'a>,
    deduplicated: bool,
) -> Vec<(&'a str, Option<InstancePoll<'r, 'a>>)> {
    let new = sorted.new.iter();
    let new = new.filter(|row| matches!(row.held_back, None | Some(HeldBack::Backlog)));
    let copies = sorted.duplicates.iter();
    let copies = copies.filter(|row| row.held_back.is_none());
    let all = new.map(|row| (row, true));
    let all = all.chain(copies.map(|row| (row, false)));
    let all = all.filter_map(|(row, is_new)| {
        let is_relevant = concerns_list(&row.received.meter.name, &row.received.resource_id);
        Some((row, row.reading.as_ref().filter(|_| is_relevant)?, is_new))
    });
    let hosts = grouped(all, |(_, reading, _)| reading.observer).into_iter();
    let poll = |readings| deduplicated.then(|| InstancePoll::of(readings)).flatten();
    Vec::from_iter(hosts.map(|(host, readings)| (host, poll(readings))))
}

/// A reading, and whether it is new rather than a duplicate.
type Arrival<'r, 'a> = (&'r Row<'a>, &'r AgentReading<'a>, bool);

impl<'r, 'a> InstancePoll<'r, 'a> {
    fn of(mut arrivals: Vec<Arrival<'r, 'a>>) -> Option<Self> {
        arrivals.sort_by_key(|(_, reading, _)| reading.order);
        let (_, &round, _) = *arrivals.last()?;
        let first_seq = round.order.seq - i64::from(as_count(round.volume)?);
        let readings = arrivals.chunk_by(|a, b| a.1.order == b.1.order);
        let mut hasher = foldhash::quality::FixedState::default().build_hasher();
        let (mut rows, mut paths) = (Vec::with_capacity(arrivals.len()), None);
        for (copies, seq) in readings.zip(first_seq..=round.order.seq) {
            let &(row, reading, is_new) = copies.first()?;
            let (meter, resource) = (&row.received.meter.name, &row.received.resource_id);
            let is_in_place = if seq == round.order.seq {
                *meter == meters::INSTANCE_ROUND.name && resource == reading.observer
            } else {
                *meter == meters::INSTANCE_STATE.name
            };
            let received_paths =
                BTreeSet::from_iter(copies.iter().flat_map(|it| &it.0.received.path));
            let belongs = is_in_place
                && is_new
                && row.held_back.is_none()
                && reading.order == ReadingOrder { seq, ..round.order }
                && (reading.observed_at, reading.interval) == (round.observed_at, round.interval)
                && *paths.get_or_insert_with(|| received_paths.clone()) == received_paths;
            if !belongs {
                return None;
            }
            (resource, reading.volume.to_bits(), rows::tags(row.received)).hash(&mut hasher);
            rows.push(row);
        }
        Some(InstancePoll {
            rows,
            round,
            digest: hasher.finish(),
            paths: paths?.into_iter().cloned().collect(),
        })
    }

    pub(crate) fn readings(&self) -> usize {
        self.rows.len()
    }

    /// Builds the list after every row of this poll has been written. `state` looks up a state that the batch changed.
    pub(crate) fn stored<'s>(
        &self,
        state: impl Fn(StateKey<'a>) -> Option<&'s KnownState>,
    ) -> Option<InstanceList> {
        let mut samples = Vec::with_capacity(self.rows.len());
        for row in &self.rows {
            let state = state(StateKey {
                observer: self.round.observer,
                meter: &row.received.meter.name,
                resource_id: &row.received.resource_id,
            })?;
            if state.run.order != row.reading?.order || state.paths != self.paths {
                return None;
            }
            samples.push(state.in_history);
        }
        let round_sample = samples.pop()?;
        let oldest = samples.into_iter().min_by_key(|it| it.map(|it| it.at));
        Some(InstanceList {
            digest: self.digest,
            paths: ReceivePaths::clone(&self.paths),
            stored_seq: self.round.order.seq,
            repeats: 0,
            order: self.round.order,
            observed_at: self.round.observed_at.unix_micros(),
            received_at: self.round.received_at,
            instance_sample: oldest.flatten(),
            round_sample,
        })
    }
}

impl InstanceList {
    /// Rebuilds the list from a host's rows. None unless the newest of them are exactly one complete poll.
    pub(crate) fn from_rows(mut rows: Vec<ListedState>) -> Option<Self> {
        rows.sort_by_key(|it| it.state.run.order);
        let round = rows
            .last()
            .filter(|it| it.meter == meters::INSTANCE_ROUND.name)?;
        let (stored, count) = (round.state.run.order, as_count(round.state.run.volume)?);
        let poll = rows.get(rows.len().checked_sub(usize::try_from(count).ok()? + 1)?..)?;
        let mut hasher = foldhash::quality::FixedState::default().build_hasher();
        for (row, seq) in poll.iter().zip(stored.seq - i64::from(count)..) {
            if row.state.run.order != (ReadingOrder { seq, ..stored }) {
                return None;
            }
            (
                &row.resource_id,
                row.state.run.volume.to_bits(),
                row.state.tags,
            )
                .hash(&mut hasher);
        }
        let samples = poll.iter().rev().skip(1).map(|it| it.state.in_history);
        let oldest = samples.min_by_key(|it| it.map(|it| it.at)).flatten();
        let (advance, repeats) = round.repeats.unwrap_or_default();
        let later = |own: NewestSample| NewestSample {
            at: round
                .state
                .in_history
                .map_or(own.at, |it| it.at.max(own.at)),
            ..own
        };
        Some(InstanceList {
            digest: hasher.finish(),
            paths: ReceivePaths::clone(&round.state.paths),
            stored_seq: stored.seq,
            repeats,
            order: ReadingOrder {
                seq: stored.seq + advance,
                ..stored
            },
            observed_at: round.observed_at,
            received_at: round.state.run.received_at,
            instance_sample: oldest.map(later),
            round_sample: round.state.in_history,
        })
    }

    /// Whether a poll has the same content as this list and arrived before the list expired. Unless `is_quiet`, it must
    /// also have come over the same paths.
    pub(crate) fn is_repeated_by(&self, poll: &InstancePoll<'_, '_>, is_quiet: bool) -> bool {
        let round = &poll.round;
        let expires_at = self.received_at.saturating_add(round.believed_for);
        let first = poll.rows.first().and_then(|row| row.reading);
        poll.digest == self.digest
            && (is_quiet || poll.paths == self.paths)
            && round.order.epoch == self.order.epoch
            && first.is_some_and(|first| first.order > self.order)
            && round.observed_at.unix_micros() > self.observed_at
            && (self.received_at..=expires_at).contains(&round.received_at)
    }

    /// Records a poll that repeats this list. Returns None if a history sample is due, because the rows of the states
    /// must then be rewritten. If `is_quiet`, that holds only for first samples, and the `instance.round` row records
    /// the later ones. The readings that need no such write are added to `history`.
    pub(crate) fn repeat(
        &mut self,
        poll: &InstancePoll<'_, '_>,
        downsampling: Downsampling,
        is_quiet: bool,
        history: &mut HistoryPart,
    ) -> Option<Repeat> {
        let round = &poll.round;
        let (round_row, instances) = poll.rows.split_last()?;
        let parts = [
            (&meters::INSTANCE_STATE, instances, self.instance_sample),
            (&meters::INSTANCE_ROUND, &[*round_row], self.round_sample),
        ];
        let (mut kept, mut sampled_at) = (Vec::new(), None);
        for (meter, rows, newest) in parts {
            match downsampling.is_due(&meter.name, round, newest) {
                None => kept.extend(rows.iter().map(|row| row.index)),
                Some(true) if is_quiet && newest.is_some() => {
                    kept.extend(rows.iter().map(|row| row.index));
                    sampled_at = Some(round.observed_at.unix_micros());
                }
                Some(true) if history.reserve(newest.is_none(), rows.len()) => return None,
                Some(_) => {}
            }
        }
        history.rows.extend(kept);
        for sample in [&mut self.instance_sample, &mut self.round_sample]
            .into_iter()
            .flatten()
        {
            sample.at = sampled_at.unwrap_or(sample.at);
        }
        self.repeats += 1;
        self.order = round.order;
        (self.observed_at, self.received_at) = (round.observed_at.unix_micros(), round.received_at);
        Some(Repeat {
            advance: round.order.seq - self.stored_seq,
            repeats: self.repeats,
            observed_at: self.observed_at,
            received_at: self.received_at,
            sampled_at,
        })
    }
}
