//! Recognises instance polls that repeat the stored one, so that no instance's row is rewritten.
//!
//! An *instance poll* consists of one `instance.state` reading for each instance of a host, followed by an
//! `instance.round` reading whose value is the number of instances. Their sequence numbers are consecutive, so the last
//! reading shows whether the poll is complete. A host's *instance list* is the summary of its stored poll, with which
//! later polls are compared.
//!
//! A repeated poll is recorded only in the host's `instance.round` row. That row keeps the sequence number of the
//! stored poll, and its times are updated. It also records how far the sequence numbers have advanced and how many
//! repeats there were. The `ha_present` view adds these two numbers to each instance of the stored poll.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hash as _, Hasher as _};

use foldhash::quality::FixedState;
use ha_model::{as_count, meters};

use super::batch::{
    Deduplicated, HistorySelection, KnownState, ReceivePaths, SampleKind, StateKey, grouped,
};
use super::history::downsampling::{Downsampling, NewestSample, SampleNeed};
use super::rows::{self, AgentReading, HeldBack, ReadingOrder, Row};

/// A summary of a host's newest instance poll. It exists only if the poll was complete and each of its readings updated
/// its state.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct InstanceList {
    /// A hash of the instances, their states and their metadata, in order.
    digest: u64,
    paths: ReceivePaths,
    /// The sequence number in the `instance.round` row. It stays that of the stored poll while the poll is repeated.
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
    /// The latest history sample of `instance.round`.
    round_sample: Option<NewestSample>,
}

/// The values that are written to the `instance.round` row for a repeated poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Repeat {
    /// How far the sequence numbers have advanced since the stored poll.
    pub(crate) advance: i64,
    /// How many times the stored poll has been repeated, including this time.
    pub(crate) repeats: i64,
    pub(crate) observed_at: i64,
    pub(crate) received_at: i64,
}

/// The timestamp of a poll from which history samples were taken, if they were. The instances' own rows are not
/// rewritten, so the `instance.round` row records that time for them.
pub(crate) type SampledAt = Option<i64>;

/// A stored state that [concerns](concerns_list) its host's instance list.
#[derive(Debug)]
pub(crate) struct ListedState {
    pub(crate) meter: String,
    pub(crate) resource_id: String,
    pub(crate) observed_at: i64,
    /// None except in an `instance.round` row whose poll was repeated.
    pub(crate) repeats: Option<StoredRepeats>,
    pub(crate) state: KnownState,
}

/// What an `instance.round` row records about the repeats of its poll.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StoredRepeats {
    /// How far the sequence numbers have advanced since the stored poll.
    pub(crate) advance: i64,
    pub(crate) count: i64,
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

/// Whether a transaction looks for polls that repeat the stored one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepeatDetection {
    On,
    /// Every poll is written row by row.
    Off,
}

/// Whether a state belongs to its host's instance list, or reports that polling the instances failed.
pub(crate) fn concerns_list(meter: &str, resource_id: &str) -> bool {
    let round_meter = &*meters::INSTANCE_ROUND.name;
    if meter == meters::INSTANCE_STATE.name || meter == round_meter {
        return true;
    }
    meter == meters::POLLSTER_FAILED.name && resource_id.ends_with(round_meter)
}

/// Lists the hosts whose instance states the batch may change. A host's poll is included only if the batch contains
/// exactly one new, complete poll and no other reading about that host's instances. With [`RepeatDetection::Off`], no
/// poll is included.
pub(crate) fn polls<'r, 'a>(
    deduplicated: &'r Deduplicated<'a>,
    detection: RepeatDetection,
) -> Vec<(&'a str, Option<InstancePoll<'r, 'a>>)> {
    let new = deduplicated
        .new
        .iter()
        .filter(|row| matches!(row.held_back, None | Some(HeldBack::Backlog)))
        .filter_map(|row| Arrival::of(row, Novelty::New));
    let duplicates = deduplicated
        .duplicates
        .iter()
        .filter(|row| row.held_back.is_none())
        .filter_map(|row| Arrival::of(row, Novelty::Duplicate));
    let by_host = grouped(new.chain(duplicates), |arrival| arrival.reading.reporter);
    by_host
        .into_iter()
        .map(|(host, arrivals)| {
            let poll = match detection {
                RepeatDetection::On => InstancePoll::of(arrivals),
                RepeatDetection::Off => None,
            };
            (host, poll)
        })
        .collect()
}

/// One copy of a reading that concerns its host's instance list.
struct Arrival<'r, 'a> {
    row: &'r Row<'a>,
    reading: &'r AgentReading<'a>,
    novelty: Novelty,
}

/// Whether a reading was seen before.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Novelty {
    New,
    Duplicate,
}

impl<'r, 'a> Arrival<'r, 'a> {
    fn of(row: &'r Row<'a>, novelty: Novelty) -> Option<Self> {
        if !concerns_list(&row.received.meter.name, &row.received.resource_id) {
            return None;
        }
        let reading = row.reading.as_ref()?;
        Some(Arrival {
            row,
            reading,
            novelty,
        })
    }

    /// Whether this is a new reading with the number `seq`, in the poll that ends with the reading `round`.
    fn belongs_at(&self, seq: i64, round: &AgentReading<'_>) -> bool {
        let Arrival {
            row,
            reading,
            novelty,
        } = *self;
        let meter = &row.received.meter.name;
        let has_expected_meter = if seq == round.order.seq {
            *meter == meters::INSTANCE_ROUND.name && row.received.resource_id == reading.reporter
        } else {
            *meter == meters::INSTANCE_STATE.name
        };
        let is_of_poll = reading.order == ReadingOrder { seq, ..round.order }
            && reading.observed_at == round.observed_at
            && reading.interval == round.interval;
        has_expected_meter && novelty == Novelty::New && is_of_poll
    }
}

/// Computes the digest by which two polls are compared, from their readings in order.
struct PollDigest(<FixedState as BuildHasher>::Hasher);

impl PollDigest {
    fn new() -> Self {
        PollDigest(FixedState::default().build_hasher())
    }

    fn add(&mut self, resource_id: &str, volume: f64, metadata_hash: u64) {
        (resource_id, volume.to_bits(), metadata_hash).hash(&mut self.0);
    }

    fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// The oldest of the instances' latest samples. None if an instance has no sample.
fn oldest_sample(samples: impl Iterator<Item = Option<NewestSample>>) -> Option<NewestSample> {
    // `None` sorts before every time.
    samples
        .min_by_key(|sample| sample.map(|sample| sample.at))
        .flatten()
}

impl<'r, 'a> InstancePoll<'r, 'a> {
    /// None unless the readings are exactly one new poll, and all of them arrived over the same paths.
    fn of(mut arrivals: Vec<Arrival<'r, 'a>>) -> Option<Self> {
        // The sort is stable, so a new reading stays ahead of its duplicates.
        arrivals.sort_by_key(|arrival| arrival.reading.order);
        let round = *arrivals.last()?.reading;
        // The last reading should be `instance.round`, whose value counts the instances before it. For example, a value
        // of 3 with sequence number 20 means that the poll began at 17.
        let first_seq = round.order.seq - i64::from(as_count(round.volume)?);
        let readings = arrivals.chunk_by(|a, b| a.reading.order == b.reading.order);

        let mut digest = PollDigest::new();
        let mut rows = Vec::with_capacity(arrivals.len());
        let mut paths: Option<BTreeSet<&String>> = None;
        for (copies, seq) in readings.zip(first_seq..=round.order.seq) {
            let arrival = copies.first()?;
            if !arrival.belongs_at(seq, &round) {
                return None;
            }
            let own_paths: BTreeSet<&String> = copies
                .iter()
                .filter_map(|copy| copy.row.received.path.as_ref())
                .collect();
            match &paths {
                None => paths = Some(own_paths),
                Some(paths) if *paths != own_paths => return None,
                Some(_) => {}
            }
            let received = arrival.row.received;
            digest.add(
                &received.resource_id,
                arrival.reading.volume,
                rows::hash_tags(received),
            );
            rows.push(arrival.row);
        }
        Some(InstancePoll {
            rows,
            round,
            digest: digest.finish(),
            paths: paths?.into_iter().cloned().collect(),
        })
    }

    /// Whether it may update the current state, as opposed to coming from a backlog.
    fn is_live(&self) -> bool {
        self.rows.iter().all(|row| row.held_back.is_none())
    }

    pub(crate) fn reading_count(&self) -> usize {
        self.rows.len()
    }

    /// Builds the list after every row of this poll has been written. `state` looks up a state that the batch changed.
    /// Returns None unless each reading has become its state's current one, with the poll's paths.
    pub(crate) fn to_list<'s>(
        &self,
        state: impl Fn(StateKey<'a>) -> Option<&'s KnownState>,
    ) -> Option<InstanceList> {
        let mut samples = Vec::with_capacity(self.rows.len());
        for row in &self.rows {
            let state = state(StateKey {
                reporter: self.round.reporter,
                meter: &row.received.meter.name,
                resource_id: &row.received.resource_id,
            })?;
            let is_current = state.run.order == row.reading?.order;
            if !is_current || state.paths != self.paths {
                return None;
            }
            samples.push(state.in_history);
        }
        // The poll's last row is the `instance.round` reading.
        let round_sample = samples.pop()?;

        Some(InstanceList {
            digest: self.digest,
            paths: ReceivePaths::clone(&self.paths),
            stored_seq: self.round.order.seq,
            repeats: 0,
            order: self.round.order,
            observed_at: self.round.observed_at.unix_micros(),
            received_at: self.round.received_at,
            instance_sample: oldest_sample(samples.into_iter()),
            round_sample,
        })
    }
}

impl InstanceList {
    /// Rebuilds the list from a host's rows. None unless the newest of them are exactly one complete poll.
    pub(crate) fn from_rows(mut rows: Vec<ListedState>) -> Option<Self> {
        rows.sort_by_key(|row| row.state.run.order);
        let (round, earlier) = rows.split_last()?;
        if round.meter != meters::INSTANCE_ROUND.name {
            return None;
        }
        let stored = round.state.run.order;
        // The value of `instance.round` counts the instances. Any rows before those are left from earlier polls.
        let count = as_count(round.state.run.volume)?;
        let first = earlier.len().checked_sub(usize::try_from(count).ok()?)?;
        let instances = earlier.get(first..)?;

        let mut digest = PollDigest::new();
        let first_seq = stored.seq - i64::from(count);
        for (row, seq) in instances.iter().chain([round]).zip(first_seq..) {
            let KnownState { run, tags, .. } = row.state;
            if run.order != (ReadingOrder { seq, ..stored }) {
                return None;
            }
            digest.add(&row.resource_id, run.volume, tags);
        }

        let mut instance_sample =
            oldest_sample(instances.iter().rev().map(|row| row.state.in_history));
        // Only the `instance.round` row records the samples of repeated polls.
        if let Some(sample) = &mut instance_sample
            && let Some(round_sample) = round.state.in_history
        {
            sample.at = sample.at.max(round_sample.at);
        }
        let repeats = round.repeats.unwrap_or_default();
        Some(InstanceList {
            digest: digest.finish(),
            paths: ReceivePaths::clone(&round.state.paths),
            stored_seq: stored.seq,
            repeats: repeats.count,
            order: ReadingOrder {
                seq: stored.seq + repeats.advance,
                ..stored
            },
            observed_at: round.observed_at,
            received_at: round.state.run.received_at,
            instance_sample,
            round_sample: round.state.in_history,
        })
    }

    /// Whether a poll has the same content as this list, and arrived before the list expired.
    ///
    /// The poll must also have come over the same paths, unless the collector uses the quiet route (see
    /// [`super::quiet`]), which discards the copies of a poll from other paths.
    pub(crate) fn is_repeated_by(
        &self,
        poll: &InstancePoll<'_, '_>,
        uses_quiet_route: bool,
    ) -> bool {
        let round = &poll.round;
        let expires_at = self.received_at.saturating_add(round.timeout_micros);
        let first = poll.rows.first().and_then(|row| row.reading);
        let do_paths_match = uses_quiet_route || poll.paths == self.paths;
        let is_same = poll.digest == self.digest && do_paths_match;
        let is_later = round.order.epoch == self.order.epoch
            && first.is_some_and(|first| first.order > self.order)
            && round.observed_at.unix_micros() > self.observed_at;
        let is_in_time = (self.received_at..=expires_at).contains(&round.received_at);
        poll.is_live() && is_same && is_later && is_in_time
    }

    /// Whether a poll has the same content as this list, and can matter only for history. It is then the latest repeat
    /// again, from another transport, or comes from a backlog.
    pub(crate) fn is_copied_by(&self, poll: &InstancePoll<'_, '_>) -> bool {
        let is_same = poll.digest == self.digest && poll.round.order.epoch == self.order.epoch;
        let is_current_backlog = !poll.is_live() && poll.round.order > self.order;
        is_same && (poll.round.order == self.order || is_current_backlog)
    }

    /// Adds the readings of a repeat or a copy that become history samples to `history`. Returns the poll's timestamp if
    /// it has become the instances' latest sample.
    ///
    /// Returns None if the poll must be stored in full after all. That happens when history samples are due and the
    /// budget allows them, because each state's own row records its latest sample. With the quiet route, only first
    /// samples need that: the `instance.round` row records the time of later ones for all instances.
    pub(crate) fn select_samples(
        &mut self,
        poll: &InstancePoll<'_, '_>,
        downsampling: Downsampling,
        uses_quiet_route: bool,
        history: &mut HistorySelection,
    ) -> Option<SampledAt> {
        let round = &poll.round;
        let (round_row, instances) = poll.rows.split_last()?;
        let by_meter = [
            (&meters::INSTANCE_STATE, instances, self.instance_sample),
            (&meters::INSTANCE_ROUND, &[*round_row], self.round_sample),
        ];
        let mut samples = Vec::new();
        let mut sampled_at = None;
        for (meter, rows, newest_sample) in by_meter {
            let indexes = rows.iter().map(|row| row.index);
            let kind = SampleKind::after(newest_sample);
            match downsampling.sample_need(&meter.name, round, newest_sample) {
                SampleNeed::NotDue => {}
                // No row tracks the samples of a meter that is not downsampled.
                SampleNeed::EveryReading => samples.extend(indexes),
                // The `instance.round` row can record this sample.
                SampleNeed::Due if uses_quiet_route && kind == SampleKind::Later => {
                    samples.extend(indexes);
                    sampled_at = Some(round.observed_at.unix_micros());
                }
                // Only the states' own rows can record this sample. It is deferred if the budget is used up.
                SampleNeed::Due => {
                    let has_budget = history.reserve(kind, rows.len());
                    if has_budget {
                        return None;
                    }
                }
            }
        }
        history.rows.extend(samples);
        if let Some(at) = sampled_at {
            if let Some(sample) = &mut self.instance_sample {
                sample.at = at;
            }
            if let Some(sample) = &mut self.round_sample {
                sample.at = at;
            }
        }
        Some(sampled_at)
    }

    /// Advances the list to a poll that repeats it, and returns the values for its row.
    pub(crate) fn count_repeat(&mut self, poll: &InstancePoll<'_, '_>) -> Repeat {
        let round = &poll.round;
        self.repeats += 1;
        self.order = round.order;
        self.observed_at = round.observed_at.unix_micros();
        self.received_at = round.received_at;
        Repeat {
            advance: round.order.seq - self.stored_seq,
            repeats: self.repeats,
            observed_at: self.observed_at,
            received_at: self.received_at,
        }
    }
}
