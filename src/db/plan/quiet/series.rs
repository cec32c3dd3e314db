//! Follows one kind of frame of one host on one path.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, Hasher as _};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::vec::Drain;

use ha_model::{Received, meter_properties, meters};
use ha_wire::RepeatedFrame;

use super::state_set::{Interruption, StateSet};
use super::stored::{Repeated, StoredReadings};
use super::watermark::Registration;
use super::{Clock, Dropped};
use crate::plan::history::downsampling::{self, CHECKPOINT_MICROS, Downsampling};
use crate::plan::rounds;
use crate::plan::rows::{self, ReadingOrder};

/// A series is stored as usual until it has been unchanged for this long and this many polls. The polls that confirm a
/// failure are therefore stored exactly, and at once.
const SETTLED_MICROS: i64 = 3_000_000;
const SETTLED_POLLS: i64 = 3;

/// How many of the latest frames are remembered as possible bases.
const RECENT_POLLS: usize = 8;

/// A series looks for a base at most this often in each period. Something else may keep storing its readings, as when
/// they also arrive through RabbitMQ. All collectors use the same periods, so that they stop storing together.
const ATTEMPTS_MAX: u8 = 4;
const PERIOD_MICROS: i64 = 30_000_000;

/// How far the stored arrival of a base may be from this collector's. Beyond that, one of the two is a replay, or a
/// clock was set.
const SAME_ARRIVAL_MICROS: i64 = 500_000;

/// A larger change of a host's clock offset ends its series, so that the stored offset can tell a replay.
const CLOCK_STEP_MICROS: i64 = 1_000_000;

/// How many thinned runs of a series are remembered until their frames are stored.
const THINNED_RUNS: usize = 8;

/// How long a series without frames is remembered: longer than any timeout.
const IDLE_RETENTION_MICROS: i64 = 200_000_000;

/// The polling interval and the timeout of a frame's readings.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Timing {
    pub(super) interval: Option<i64>,
    pub(super) believed_for: i64,
}

/// What all frames of a series have in common.
#[derive(Debug)]
struct Shape {
    timing: Timing,
    /// For each reading, whether its value differs in every poll without meaning a change.
    is_volatile: Box<[bool]>,
}

impl Shape {
    /// None if frames of this kind must always be stored.
    fn of(
        frame: &RepeatedFrame,
        readings: &[Received],
        downsampling: Downsampling,
    ) -> Option<Self> {
        let messages: Vec<&Received> = readings.iter().collect();
        let rows = rows::rows_of(&messages, &mut Vec::new());
        let first = rows.first()?.live()?;
        let are_all_valid = rows.len() == frame.measurements.len();
        let are_all_plain = rows.iter().all(|row| {
            let meter = &row.received.meter.name;
            let has_same_interval = row
                .live()
                .is_some_and(|reading| reading.interval == first.interval);
            has_same_interval && rounds::may_share(meter) && *meter != meters::SHUTDOWN.name
        });
        // Without downsampling, history needs every reading anyway.
        if !are_all_valid || !are_all_plain || !downsampling.thins(first.interval) {
            return None;
        }
        Some(Shape {
            timing: Timing {
                interval: first.interval,
                believed_for: first.believed_for,
            },
            is_volatile: readings
                .iter()
                .map(|reading| meter_properties::of(&reading.meter.name).is_volatile)
                .collect(),
        })
    }

    /// A hash of the values that must stay the same.
    fn hash_values(&self, frame: &RepeatedFrame) -> u64 {
        let mut hasher = foldhash::quality::FixedState::default().build_hasher();
        for ((measurement, _), is_volatile) in frame.measurements.iter().zip(&self.is_volatile) {
            let stable_part = if *is_volatile {
                // A value that is not finite must end the series, because its reading is invalid.
                measurement.volume.is_finite().into()
            } else {
                measurement.volume.to_bits()
            };
            hasher.write_u64(stable_part);
        }
        hasher.finish()
    }
}

/// A summary of one frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct Poll {
    first_seq: i64,
    pub(super) last_seq: i64,
    /// Whether no other reading has a sequence number between those two.
    pub(super) is_consecutive: bool,
    /// The latest timestamp, by the host's clock.
    pub(super) observed_at: i64,
    /// The earliest and the latest arrival of its readings, by this machine's clock.
    arrived_at: i64,
    pub(super) completed_at: i64,
    /// The frame's position in its run of unchanged frames, from 0.
    number: i64,
    /// The number of the period of [`PERIOD_MICROS`] in which the frame was taken.
    period: i64,
    /// The number of the period of [`CHECKPOINT_MICROS`] in which the frame was taken.
    checkpoint: i64,
}

impl Poll {
    fn of(frame: &RepeatedFrame) -> Option<Self> {
        let measurements = || {
            frame
                .measurements
                .iter()
                .map(|(measurement, _)| measurement)
        };
        let seqs = || measurements().map(|measurement| measurement.seq);
        let arrivals = || frame.measurements.iter().map(|(_, at)| at.unix_micros());
        let first_seq = i64::try_from(seqs().min()?).ok()?;
        let last_seq = i64::try_from(seqs().max()?).ok()?;
        // In `ha_steady`, a first sequence number of 0 stands for a whole path.
        if first_seq == 0 {
            return None;
        }
        let observed_at = measurements()
            .map(|measurement| measurement.observed_at.unix_micros())
            .max()?;
        let number = |period| downsampling::period_number(&frame.observer, observed_at, period);
        Some(Poll {
            first_seq,
            last_seq,
            is_consecutive: usize::try_from(last_seq - first_seq)
                == Ok(frame.measurements.len() - 1),
            observed_at,
            arrived_at: arrivals().min()?,
            completed_at: arrivals().max()?,
            number: 0,
            period: number(PERIOD_MICROS),
            checkpoint: number(CHECKPOINT_MICROS),
        })
    }

    /// The frame's arrival time minus its timestamp.
    fn clock_offset(&self) -> i64 {
        self.completed_at - self.observed_at
    }

    pub(super) fn seqs(&self) -> RangeInclusive<i64> {
        self.first_seq..=self.last_seq
    }
}

/// A frame that is kept in memory.
#[derive(Debug, Clone)]
pub(super) struct KeptFrame {
    pub(super) frame: Arc<RepeatedFrame>,
    pub(super) poll: Poll,
    /// Whether a history sample may be due, or the sequence numbers should be recorded.
    pub(super) begins_period: bool,
}

/// Unchanged frames that arrived without a gap, of which some were dropped for lack of room.
#[derive(Debug)]
struct ThinnedRun {
    seqs: RangeInclusive<i64>,
    /// When the first arrived, by this machine's clock.
    began_at: i64,
}

/// How often a series has looked for a base in the latest period in which it did.
#[derive(Debug, Default)]
struct Attempts {
    period: i64,
    count: u8,
}

impl Attempts {
    fn made_in(&self, period: i64) -> u8 {
        if self.period == period { self.count } else { 0 }
    }

    fn record(&mut self, period: i64) {
        self.count = self.made_in(period) + 1;
        self.period = period;
    }
}

/// One kind of frame of one host on one path, and its current run of unchanged frames.
#[derive(Debug)]
pub(super) struct Series {
    pub(super) layout: u64,
    pub(super) path: String,
    pub(super) epoch: i64,
    /// None if the frames of this series must always be stored.
    shape: Option<Shape>,
    states: StateSet,
    /// Whether none of the frame's meters may share a round, as in a frame about instances.
    is_of_instances: bool,
    /// Whether a frame of another kind has reported one of this series' states since the series' latest frame.
    is_interrupted: bool,
    /// The host's clock offset at the first of the unchanged frames.
    clock_offset: i64,
    /// Whether one of those frames was dropped.
    has_dropped_frames: bool,
    thinned_runs: VecDeque<ThinnedRun>,
    /// The latest frames that began a history period, newest first.
    period_starts: VecDeque<Poll>,
    /// The first sequence number of the latest frame.
    latest_seq: Option<i64>,
    /// The hash of the values that all frames of the current run have.
    values_hash: u64,
    /// The latest frames, all with these values and without an expiry between them.
    recent: VecDeque<Poll>,
    /// When the first frame of the current run arrived, by this machine's clock.
    began_at: i64,
    /// When the latest frame arrived, changed or not, by this machine's clock.
    seen_at: i64,
    /// The frame of the current run that was found to be the stored current state.
    base: Option<Poll>,
    /// The latest frame that was passed on to be stored. It stays a possible base however far the writer lags.
    last_forwarded: Option<Poll>,
    pub(super) registration: Option<Registration>,
    /// The latest arrival of any registered reading, until the registration of the path includes it.
    pub(super) completed_at: Option<i64>,
    /// The kept frames that no row accounts for yet.
    pending: Vec<KeptFrame>,
    /// The readings of the frames that were dropped from `pending`.
    pub(super) dropped: Dropped,
    /// The latest frame of a publication that is not known to be committed.
    unconfirmed: Option<KeptFrame>,
    attempts: Attempts,
}

impl Series {
    pub(super) fn new(frame: &RepeatedFrame, downsampling: Downsampling) -> Self {
        let epoch = i64::try_from(frame.epoch).ok();
        let readings = frame.readings();
        let shape = if epoch.is_some() {
            Shape::of(frame, &readings, downsampling)
        } else {
            None
        };
        Series {
            layout: frame.layout,
            path: frame.path.clone(),
            epoch: epoch.unwrap_or_default(),
            shape,
            is_of_instances: !readings
                .iter()
                .any(|reading| rounds::may_share(&reading.meter.name)),
            states: StateSet::of(&readings),
            is_interrupted: false,
            clock_offset: 0,
            has_dropped_frames: false,
            thinned_runs: VecDeque::new(),
            period_starts: VecDeque::new(),
            latest_seq: None,
            values_hash: 0,
            recent: VecDeque::new(),
            began_at: 0,
            seen_at: 0,
            base: None,
            last_forwarded: None,
            registration: None,
            completed_at: None,
            pending: Vec::new(),
            dropped: Dropped::default(),
            unconfirmed: None,
            attempts: Attempts::default(),
        }
    }

    pub(super) fn timing(&self) -> Timing {
        self.shape
            .as_ref()
            .map(|shape| shape.timing)
            .unwrap_or_default()
    }

    /// Whether the frame is about instances, and this series has passed on the same readings from another path.
    pub(super) fn has_copy_of(&self, frame: &RepeatedFrame) -> bool {
        if !self.is_of_instances {
            return false;
        }
        let is_same_kind =
            self.layout == frame.layout && u64::try_from(self.epoch) == Ok(frame.epoch);
        is_same_kind
            && self.path != frame.path
            && Poll::of(frame).is_some_and(|poll| Some(poll.first_seq) == self.latest_seq)
    }

    /// Whether the frames of this series show that the path delivers.
    pub(super) fn proves_path_delivers(&self, path: &str) -> bool {
        self.shape.is_some() && self.path == path
    }

    /// Keeps a frame, or adds it to `to_store`. At most `pending_max` frames are kept. Returns the registration that
    /// the frame has ended, if any.
    pub(super) fn keep(
        &mut self,
        frame: RepeatedFrame,
        downsampling: Downsampling,
        pending_max: usize,
        to_store: &mut Vec<RepeatedFrame>,
    ) -> Option<Registration> {
        let poll = Poll::of(&frame);
        let latest = self.recent.back().copied();
        self.seen_at = poll.map_or(self.seen_at, |poll| poll.arrived_at);
        self.latest_seq = poll.map(|poll| poll.first_seq);

        // A duplicate or a late frame is stored as usual, and leaves the run as it is.
        let newer =
            poll.filter(|poll| latest.is_none_or(|latest| poll.first_seq > latest.last_seq));
        let (Some(shape), Some(mut poll)) = (&self.shape, newer) else {
            to_store.push(frame);
            return None;
        };
        let values_hash = shape.hash_values(&frame);
        let Some(previous) = latest.filter(|latest| self.continues_run(&poll, values_hash, latest))
        else {
            self.return_pending(to_store);
            self.begin_run(poll, values_hash);
            to_store.push(frame);
            return self.registration.take();
        };

        poll.number = previous.number + 1;
        let begins_period = poll.period != previous.period
            || downsampling.differ_in_period(
                &frame.observer,
                previous.observed_at,
                poll.observed_at,
            );
        self.extend_run(poll, begins_period);
        if self.registration.is_some() || self.may_look_for_base() {
            self.make_room(pending_max);
            self.pending.push(KeptFrame {
                frame: Arc::new(frame),
                poll,
                begins_period,
            });
        } else {
            self.return_pending(to_store);
            to_store.push(frame);
            self.last_forwarded = Some(poll);
        }
        None
    }

    /// Whether a frame with these values repeats the `latest` one before that has expired.
    fn continues_run(&self, poll: &Poll, values_hash: u64, latest: &Poll) -> bool {
        if self.is_interrupted || values_hash != self.values_hash {
            return false;
        }
        let is_clock_steady = (poll.clock_offset() - self.clock_offset).abs() <= CLOCK_STEP_MICROS;
        let allowed_gap = -SAME_ARRIVAL_MICROS..=self.timing().believed_for;
        is_clock_steady && allowed_gap.contains(&(poll.completed_at - latest.arrived_at))
    }

    /// Begins a run with a frame that is passed on to be stored.
    fn begin_run(&mut self, poll: Poll, values_hash: u64) {
        self.values_hash = values_hash;
        self.began_at = poll.arrived_at;
        self.base = None;
        self.is_interrupted = false;
        self.has_dropped_frames = false;
        self.clock_offset = poll.clock_offset();
        self.recent = VecDeque::from([poll]);
        self.last_forwarded = Some(poll);
    }

    /// Adds an unchanged frame to the current run.
    fn extend_run(&mut self, poll: Poll, begins_period: bool) {
        if self.recent.len() == RECENT_POLLS {
            self.recent.pop_front();
        }
        self.recent.push_back(poll);
        if begins_period {
            self.period_starts.truncate(RECENT_POLLS - 1);
            self.period_starts.push_front(poll);
        }
    }

    /// The position in the host's stream of a reading of this series.
    fn order(&self, seq: i64) -> ReadingOrder {
        ReadingOrder {
            epoch: self.epoch,
            seq,
        }
    }

    /// If the series' latest frame has begun a new run, describes that frame as an interruption of other series.
    pub(super) fn interruption(&self, observer: &str) -> Option<Interruption> {
        let poll = self.recent.back().filter(|poll| poll.number == 0)?;
        Some(Interruption {
            observer: observer.to_owned(),
            path: self.path.clone(),
            order: self.order(poll.first_seq),
            states: self.states.clone(),
        })
    }

    /// Ends the run if the frame `by` is newer, came over the same path and reports one of this series' states. The
    /// kept frames are then added to `to_store`. Returns the ended registration.
    pub(super) fn interrupt(
        &mut self,
        by: &Interruption,
        to_store: &mut Vec<RepeatedFrame>,
    ) -> Option<Registration> {
        let latest = self.order(self.recent.back()?.last_seq);
        if latest >= by.order || self.path != by.path || !self.states.overlaps(&by.states) {
            return None;
        }
        self.is_interrupted = true;
        self.return_pending(to_store);
        self.registration.take()
    }

    /// When the unbroken run of a reading began, if some of the frames before it were dropped.
    pub(super) fn unbroken_since(&self, message: &Received, order: ReadingOrder) -> Option<i64> {
        let run = self
            .thinned_runs
            .iter()
            .find(|run| run.seqs.contains(&order.seq))?;
        let is_of_series = order.epoch == self.epoch && self.states.contains(message);
        is_of_series.then_some(run.began_at)
    }

    /// Drops the oldest frame that only repeats its predecessor, or else the oldest history sample.
    fn make_room(&mut self, pending_max: usize) {
        while self.pending.len() >= pending_max.max(1) {
            let repeat = self.pending.iter().position(|kept| !kept.begins_period);
            let dropped = self.pending.remove(repeat.unwrap_or(0));
            self.has_dropped_frames = true;
            let readings = dropped.frame.measurements.len();
            if dropped.begins_period {
                self.dropped.samples += readings;
            } else {
                self.dropped.repeats += readings;
            }
        }
    }

    /// Whether the run has been unchanged for long enough, and attempts to find a base are left in this period.
    fn may_look_for_base(&self) -> bool {
        let Some(latest) = self.recent.back() else {
            return false;
        };
        let is_settled =
            latest.number >= SETTLED_POLLS && latest.arrived_at - self.began_at >= SETTLED_MICROS;
        let has_attempts_left = self.attempts.made_in(latest.period) < ATTEMPTS_MAX;
        is_settled && has_attempts_left && !self.is_interrupted
    }

    /// Whether the series has no registration, and should look for a base to get one.
    pub(super) fn wants_base(&self, clock: Clock) -> bool {
        let is_current = self.seen_at + clock.ahead >= clock.now - self.timing().believed_for;
        let is_active = is_current || !self.pending.is_empty();
        self.registration.is_none() && is_active && self.may_look_for_base()
    }

    /// Registers the series if one of its frames is the stored current state. Returns whether it did.
    pub(super) fn register(
        &mut self,
        stored: Option<&StoredReadings>,
        clock: Clock,
        watermark: impl FnOnce(&str, i64) -> Option<i64>,
    ) -> bool {
        let Some(&latest) = self.recent.back() else {
            return false;
        };
        self.attempts.record(latest.period);
        let Some(base) = stored.and_then(|stored| self.find_base(stored, &latest, clock)) else {
            return false;
        };
        let Some(id) = watermark(&self.path, self.timing().believed_for) else {
            return false;
        };
        self.base = Some(base);
        self.registration = Some(Registration::new(id, self.epoch, Some(base.seqs())));
        self.advance_to(latest, clock);
        true
    }

    /// Finds a frame of this run whose readings are all the stored current state.
    fn find_base(&self, stored: &StoredReadings, latest: &Poll, clock: Clock) -> Option<Poll> {
        let is_stored = |poll: &Poll| {
            let plausible =
                poll.arrived_at - SAME_ARRIVAL_MICROS..=poll.completed_at + SAME_ARRIVAL_MICROS;
            poll.seqs().all(|seq| {
                let arrival = stored.get(&self.order(seq));
                arrival.is_some_and(|at| plausible.contains(&(at - clock.ahead)))
            })
        };
        let pending = self.pending.iter().map(|kept| &kept.poll);
        let mut candidates = self
            .recent
            .iter()
            .chain(&self.base)
            .chain(&self.last_forwarded)
            .chain(pending);
        // A registration names a range of sequence numbers, and lasts only until the next checkpoint.
        candidates
            .find(|poll| {
                poll.is_consecutive && poll.checkpoint == latest.checkpoint && is_stored(poll)
            })
            .copied()
    }

    /// Updates the registration's last arrival and number of repeats to those of this frame.
    fn advance_to(&mut self, poll: Poll, clock: Clock) {
        if let Some(registration) = &mut self.registration
            && let Some(base) = self.base
        {
            registration.received_at = clock.convert(poll.arrived_at);
            registration.polls = poll.number - base.number;
            self.completed_at = Some(clock.convert(poll.completed_at));
        }
    }

    /// Takes the kept frames that the registration accounts for: those before its base is due for a checkpoint.
    pub(super) fn take_covered_frames(&mut self, clock: Clock) -> Drain<'_, KeptFrame> {
        let covered = self.covered_frames();
        if let Some(last) = self.pending.iter().take(covered).next_back().cloned() {
            self.advance_to(last.poll, clock);
            self.unconfirmed = Some(last);
        }
        self.pending.drain(..covered)
    }

    /// How many of the oldest pending frames the registration can account for.
    fn covered_frames(&self) -> usize {
        if self.registration.is_some()
            && let Some(base) = self.base
        {
            let is_covered = |kept: &KeptFrame| kept.poll.checkpoint == base.checkpoint;
            self.pending
                .iter()
                .rposition(is_covered)
                .map_or(0, |last| last + 1)
        } else {
            0
        }
    }

    pub(super) fn pending_readings(&self) -> usize {
        self.pending
            .iter()
            .map(|kept| kept.frame.measurements.len())
            .sum()
    }

    /// Gives up the kept frames, which must then be stored as usual.
    pub(super) fn return_pending(&mut self, to: &mut Vec<RepeatedFrame>) {
        // Remember that the frames missing between these did arrive, so that the writer sees no expiry.
        if self.has_dropped_frames
            && let Some(first) = self.pending.first()
            && let Some(last) = self.pending.last()
        {
            self.thinned_runs.push_front(ThinnedRun {
                seqs: first.poll.first_seq..=last.poll.last_seq,
                began_at: self.began_at,
            });
            self.thinned_runs.truncate(THINNED_RUNS);
        }
        if let Some(last) = self.pending.last() {
            self.last_forwarded = Some(last.poll);
        }
        let frames = self.pending.drain(..).map(|kept| kept.frame);
        to.extend(frames.map(Arc::unwrap_or_clone));
    }

    /// Drops the registration without a write. Returns the frame whose publication may have failed, which is pending
    /// again.
    pub(super) fn abandon(&mut self) -> Option<Arc<RepeatedFrame>> {
        self.registration = None;
        self.attempts = Attempts::default();
        let kept = self.unconfirmed.take()?;
        self.pending.insert(0, kept.clone());
        Some(kept.frame)
    }

    pub(super) fn confirm(&mut self) {
        self.unconfirmed = None;
    }

    /// Whether the series has ended, and nothing depends on it.
    pub(super) fn is_over(&self, clock: Clock) -> bool {
        let idle = clock.now - clock.ahead - self.seen_at;
        self.registration.is_none() && self.pending.is_empty() && idle.abs() > IDLE_RETENTION_MICROS
    }

    /// The latest frame with this state that began a history period before the reading `next`.
    pub(super) fn period_start(&self, message: &Received, next: ReadingOrder) -> Option<Poll> {
        let poll = self
            .period_starts
            .iter()
            .find(|poll| self.epoch == next.epoch && poll.last_seq < next.seq)?;
        self.states.contains(message).then_some(*poll)
    }

    /// The latest repeat of a stored reading before the reading `next`, if the stored one belongs to the base.
    pub(super) fn repeat_before(
        &self,
        stored: ReadingOrder,
        next: ReadingOrder,
        clock: Clock,
    ) -> Option<Repeated> {
        let base = self.base?;
        if stored.epoch != self.epoch || !base.seqs().contains(&stored.seq) {
            return None;
        }
        let latest = self
            .recent
            .iter()
            .rfind(|poll| self.order(poll.last_seq) < next)?;
        let received_at = latest.arrived_at + clock.ahead;
        if latest.number <= base.number || received_at > clock.now {
            return None;
        }
        Some(Repeated {
            received_at,
            polls: latest.number - base.number,
        })
    }
}
