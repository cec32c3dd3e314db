//! Follows one series of frames, and decides for each frame whether to keep it in memory or to have it stored.
//!
//! A *frame* is a datagram with readings of one poll, and a *path* is the publisher URL over which it arrives. A
//! *series* consists of one host's frames that have the same layout (the same list of readings) and use the same path.
//! A *run* is a stretch of a series in which the values stay the same and every frame arrives in time.
//!
//! The first frames of a run are stored as usual. The series then looks for a *base*: one of its frames that the
//! database holds as the current state. It records the base in `ha_steady`, which is called a *registration*, and keeps
//! later frames in memory. A periodic transaction, the *publication*, records only that those frames arrived. At each
//! *checkpoint*, every ten minutes, the registration ends and a frame is stored again, to become the next base.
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

/// Frames are stored as usual until their run has lasted this long and has had [`SETTLED_POLLS`] repeats. The polls
/// that confirm a failure are therefore stored exactly, and at once.
const SETTLED_MICROS: i64 = 3_000_000;
/// How often a run's first frame must be repeated before frames are kept in memory; see [`SETTLED_MICROS`].
const SETTLED_POLLS: i64 = 3;

/// How many of the latest frames are remembered as possible bases.
const RECENT_POLLS: usize = 8;

/// How often a series may look for a base in each period of [`PERIOD_MICROS`]. The search can fail again and again
/// while something else keeps storing newer readings of the same states, as when they also arrive through RabbitMQ.
const ATTEMPTS_MAX: u8 = 4;
/// The length of the periods in which searches for a base are counted. Periods follow the host's timestamps, so all
/// collectors start their searches at the same frame, and stop storing the series together.
const PERIOD_MICROS: i64 = 30_000_000;

/// How much the arrival time that the database holds for a frame may differ from the time at which this collector
/// received it. A larger difference means that one of the two was a replay, or that a clock was set, so the frame is
/// not used as a base.
const SAME_ARRIVAL_MICROS: i64 = 500_000;

/// How much a host's clock offset (a frame's arrival time minus its timestamp) may change within a run. A larger change
/// starts a new run. The offset of the stored frame thus stays accurate enough to recognise a replayed frame.
const CLOCK_STEP_MICROS: i64 = 1_000_000;

/// How many [`ThinnedRun`] records a series keeps. The writer consults them when it stores the remaining frames.
const THINNED_RUNS: usize = 8;

/// How long a series without frames is remembered: longer than any timeout.
const IDLE_RETENTION_MICROS: i64 = 200_000_000;

/// The polling interval and the timeout of a frame's readings.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Timing {
    /// The polling interval in microseconds, if the readings declare one.
    pub(super) interval: Option<i64>,
    /// The timeout: how long a reading remains valid after its arrival, in microseconds.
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
        let mut ignored_refusals = Vec::new();
        let rows = rows::rows_of(&messages, &mut ignored_refusals);
        let first = rows.first()?.live()?;
        let are_all_valid = rows.len() == frame.measurements.len();
        // The series has one timing, so all readings must declare the same interval. Meters that never share a row of
        // `ha_round`, such as those about instances, and an agent's shutdown are always stored.
        let may_all_stay_in_memory = rows.iter().all(|row| {
            let meter = &row.received.meter.name;
            let has_same_interval = row
                .live()
                .is_some_and(|reading| reading.interval == first.interval);
            has_same_interval && rounds::may_share(meter) && *meter != meters::SHUTDOWN.name
        });
        // Without downsampling, history needs every reading anyway.
        let is_downsampled = downsampling.thins(first.interval);
        let can_be_kept = are_all_valid && may_all_stay_in_memory && is_downsampled;
        if !can_be_kept {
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

    /// Hashes the frame's values, so that two frames with the same hash count as unchanged. Of a volatile reading,
    /// whose value differs in every poll, the hash includes only whether the value is finite.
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
    /// Whether the frame has every sequence number from `first_seq` to `last_seq`. Only such a frame can be a base,
    /// because a registration names its readings by that range.
    pub(super) is_consecutive: bool,
    /// The latest timestamp, by the host's clock.
    pub(super) observed_at: i64,
    /// The earliest arrival of the frame's readings, by this machine's clock.
    arrived_at: i64,
    /// The latest arrival of the frame's readings, by this machine's clock.
    pub(super) completed_at: i64,
    /// The frame's position in its run of unchanged frames, from 0.
    number: i64,
    /// The number of the period of [`PERIOD_MICROS`] in which the frame was taken.
    period: i64,
    /// The number of the period of [`CHECKPOINT_MICROS`] in which the frame was taken.
    checkpoint: i64,
}

impl Poll {
    /// Summarises a frame. Returns None if it is empty, or if a registration could not hold its sequence numbers.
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
        // `ha_steady` reserves the first sequence number 0 for the registration of a whole path.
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
    /// Whether this is the first frame of a new downsampling period or of a new period of [`PERIOD_MICROS`]. Such a
    /// frame may be due as a history sample, and prompts the recording of the kept frames' sequence numbers in
    /// `ha_seen`.
    pub(super) begins_period: bool,
}

/// Records that a run arrived without a gap, although some of its frames were dropped because too many were waiting for
/// the database. Without this record, the writer would take the missing frames for an outage of the host.
#[derive(Debug)]
struct ThinnedRun {
    /// The sequence numbers from the first to the last frame that remained and was passed on to be stored.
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
    /// Identifies the list of readings that the frames have; copied from [`RepeatedFrame::layout`].
    pub(super) layout: u64,
    pub(super) path: String,
    /// Identifies the agent process that sends the frames. Each start of an agent begins a new epoch.
    pub(super) epoch: i64,
    /// None if the frames of this series must always be stored.
    shape: Option<Shape>,
    /// The states that the frames report.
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
    /// The [`Shape::hash_values`] that all frames of the current run have.
    values_hash: u64,
    /// The latest frames of the current run, oldest first, and at most [`RECENT_POLLS`] of them.
    recent: VecDeque<Poll>,
    /// When the first frame of the current run arrived, by this machine's clock.
    began_at: i64,
    /// When the latest frame arrived, changed or not, by this machine's clock.
    seen_at: i64,
    /// The frame of the current run that was found to be the stored current state.
    base: Option<Poll>,
    /// The latest frame that was passed on to be stored. It stays a possible base however far the writer lags.
    last_forwarded: Option<Poll>,
    /// The series' record in `ha_steady`. None until a base is found, and again after the registration has ended.
    pub(super) registration: Option<Registration>,
    /// When the newest frame that the registration accounts for arrived, by the database's clock. The host takes this
    /// value to update the registration of the whole path, which leaves None here.
    pub(super) completed_at: Option<i64>,
    /// The frames that are kept in memory and whose arrival no publication has recorded yet, oldest first.
    pending: Vec<KeptFrame>,
    /// The readings of the frames that were dropped from `pending`.
    pub(super) dropped: Dropped,
    /// The newest frame that the latest publication accounted for, until that transaction is known to have committed.
    /// If the transaction fails, [`Self::abandon`] makes the frame pending again.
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

    /// Whether this series uses `path`, and its frames can be kept in memory. Their arrivals already show that the path
    /// works, so a redundant copy of another frame is not needed to show it.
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
        // A frame that does not continue the run begins a new one. The kept frames of the old run are older, so they
        // are stored first, and the old run's registration ends.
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
        // Keep the frame if the next publication can account for it, through an existing registration or a new one.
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

    /// Whether a frame belongs to the same run as `latest`, the frame before it. It must have the same values and about
    /// the same clock offset, and must arrive before the readings of `latest` expire.
    fn continues_run(&self, poll: &Poll, values_hash: u64, latest: &Poll) -> bool {
        if self.is_interrupted || values_hash != self.values_hash {
            return false;
        }
        let is_clock_steady = (poll.clock_offset() - self.clock_offset).abs() <= CLOCK_STEP_MICROS;
        // The gap may be slightly negative, because arrival times are only compared to within `SAME_ARRIVAL_MICROS`.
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

    /// If the reading belongs to a [`ThinnedRun`], returns when that run began, by this machine's clock. The writer
    /// uses that time to see that the state did not expire while the dropped frames arrived.
    pub(super) fn unbroken_since(&self, message: &Received, order: ReadingOrder) -> Option<i64> {
        let run = self
            .thinned_runs
            .iter()
            .find(|run| run.seqs.contains(&order.seq))?;
        let is_of_series = order.epoch == self.epoch && self.states.contains(message);
        is_of_series.then_some(run.began_at)
    }

    /// Drops pending frames until there is room for one more. Frames that merely repeat their predecessor go first,
    /// oldest first. A frame that begins a period may be a history sample, so it is dropped only if no other is left.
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

    /// Whether the series should look for a base now. It must lack a registration, be settled, and either have received
    /// a frame within its timeout or still have pending frames.
    pub(super) fn wants_base(&self, clock: Clock) -> bool {
        let is_current = self.seen_at + clock.ahead >= clock.now - self.timing().believed_for;
        let is_active = is_current || !self.pending.is_empty();
        self.registration.is_none() && is_active && self.may_look_for_base()
    }

    /// Registers the series if one of its frames is the stored current state, and returns whether it did. Each call
    /// counts as one attempt to find a base.
    ///
    /// `stored` has the host's current readings in the database, and is None if the database has another epoch as the
    /// host's current one. `watermark` returns the ID of the watermark for a path and a timeout, or None if the
    /// collector has too many watermarks.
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
        self.registration = Some(Registration::of_base(id, self.epoch, base.seqs()));
        self.advance_to(latest, clock);
        true
    }

    /// Finds a frame of this run whose readings are all the stored current state.
    fn find_base(&self, stored: &StoredReadings, latest: &Poll, clock: Clock) -> Option<Poll> {
        // Every reading of the frame must be stored, with about the arrival time that this collector saw. Subtracting
        // `clock.ahead` converts the stored time to this machine's clock.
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

    /// Removes and returns the pending frames that the registration accounts for, and advances the registration to the
    /// last of them. Frames that were taken after the base's next checkpoint stay pending, because they must be stored.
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

    /// Forgets the registration without closing its rows, because it is uncertain what the database holds. If the
    /// latest publication is unconfirmed, its newest frame becomes pending again, and is also returned.
    pub(super) fn abandon(&mut self) -> Option<Arc<RepeatedFrame>> {
        self.registration = None;
        self.attempts = Attempts::default();
        let kept = self.unconfirmed.take()?;
        self.pending.insert(0, kept.clone());
        Some(kept.frame)
    }

    /// Records that the latest publication has committed, so that its newest frame is no longer needed.
    pub(super) fn confirm(&mut self) {
        self.unconfirmed = None;
    }

    /// Whether the series can be forgotten: it has no registration, no pending frames, and has long received nothing.
    pub(super) fn is_over(&self, clock: Clock) -> bool {
        // The difference is negative if this machine's clock was set back, hence the `abs` below.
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

    /// Returns how often, and until when, the stored reading `stored` was repeated before the newer reading `next`.
    ///
    /// The writer asks this before it updates a state, because the state's row does not show the repeats that were kept
    /// in memory. Returns None if `stored` is not a reading of the base, or if no repeat is known.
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
