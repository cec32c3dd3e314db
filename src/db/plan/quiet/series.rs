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
const FORGOTTEN_MICROS: i64 = 200_000_000;

/// What all frames of a series have in common.
#[derive(Debug)]
struct Shape {
    interval: Option<i64>,
    believed_for: i64,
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
        let rows = rows::rows_of(&Vec::from_iter(readings), &mut Vec::new());
        let first = rows.first()?.live()?;
        let is_plain = rows.iter().all(|row| {
            let meter = &row.received.meter.name;
            row.live().is_some_and(|it| it.interval == first.interval)
                && rounds::may_share(meter)
                && *meter != meters::SHUTDOWN.name
        });
        let fits = is_plain
            && rows.len() == frame.measurements.len()
            && downsampling.thins(first.interval);
        fits.then(|| Shape {
            interval: first.interval,
            believed_for: first.believed_for,
            is_volatile: readings
                .iter()
                .map(|it| meter_properties::of(&it.meter.name).is_volatile)
                .collect(),
        })
    }

    /// A hash of the values that must stay the same.
    fn values(&self, frame: &RepeatedFrame) -> u64 {
        let mut hasher = foldhash::quality::FixedState::default().build_hasher();
        for ((measurement, _), is_volatile) in frame.measurements.iter().zip(&self.is_volatile) {
            hasher.write_u64(if *is_volatile {
                measurement.volume.is_finite().into()
            } else {
                measurement.volume.to_bits()
            });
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
    /// Its position among the unchanged frames.
    number: i64,
    /// The numbers of the periods, of [`PERIOD_MICROS`] and between checkpoints, in which it was taken.
    period: i64,
    checkpoint: i64,
}

impl Poll {
    fn of(frame: &RepeatedFrame) -> Option<Self> {
        let measurements = || frame.measurements.iter().map(|(it, _)| it);
        let arrivals = || frame.measurements.iter().map(|(_, at)| at.unix_micros());
        let first_seq = i64::try_from(measurements().map(|it| it.seq).min()?).ok()?;
        let last_seq = i64::try_from(measurements().map(|it| it.seq).max()?).ok()?;
        let observed_at = measurements()
            .map(|it| it.observed_at.unix_micros())
            .max()?;
        let number = |period| downsampling::period_number(&frame.observer, observed_at, period);
        (first_seq > 0).then_some(Poll {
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

    fn clock_offset(&self) -> i64 {
        self.completed_at - self.observed_at
    }

    pub(super) fn seqs(&self) -> RangeInclusive<i64> {
        self.first_seq..=self.last_seq
    }
}

/// A frame that is kept in memory.
#[derive(Debug, Clone)]
pub(super) struct Kept {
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

#[derive(Debug)]
pub(super) struct Series {
    pub(super) layout: u64,
    pub(super) path: String,
    pub(super) epoch: i64,
    shape: Option<Shape>,
    states: StateSet,
    is_of_instances: bool,
    /// Whether another frame has reported one of its states since its latest.
    is_interrupted: bool,
    /// The host's clock offset at the first of the unchanged frames.
    clock_offset: i64,
    /// Whether one of those frames was dropped.
    is_thinned: bool,
    thinned_runs: VecDeque<ThinnedRun>,
    /// The latest frames that began a history period, newest first.
    period_starts: VecDeque<Poll>,
    /// The first sequence number of the latest frame.
    latest_seq: Option<i64>,
    values: u64,
    /// The latest frames, all with these values and without an expiry between them.
    recent: VecDeque<Poll>,
    /// When the first such frame arrived, and the last frame of any kind, by this machine's clock.
    began_at: i64,
    seen_at: i64,
    base: Option<Poll>,
    /// The latest frame that was passed on to be stored. It stays a possible base however far the writer lags.
    passed_on: Option<Poll>,
    pub(super) registration: Option<Registration>,
    /// The latest arrival of any registered reading, until the registration of the path includes it.
    pub(super) completed_at: Option<i64>,
    /// The kept frames that no row accounts for yet.
    pending: Vec<Kept>,
    /// The readings of the frames that were dropped from `pending`.
    pub(super) dropped: Dropped,
    /// The latest frame of a publication that is not known to be committed.
    unconfirmed: Option<Kept>,
    /// A period's number, and how often the series has looked for a base in it.
    attempts: (i64, u8),
}

impl Series {
    pub(super) fn new(frame: &RepeatedFrame, downsampling: Downsampling) -> Self {
        let epoch = i64::try_from(frame.epoch).ok();
        let readings = frame.readings();
        Series {
            layout: frame.layout,
            path: frame.path.clone(),
            epoch: epoch.unwrap_or_default(),
            shape: epoch.and_then(|_| Shape::of(frame, &readings, downsampling)),
            is_of_instances: !readings.iter().any(|it| rounds::may_share(&it.meter.name)),
            states: StateSet::of(&readings),
            is_interrupted: false,
            clock_offset: 0,
            is_thinned: false,
            thinned_runs: VecDeque::new(),
            period_starts: VecDeque::new(),
            latest_seq: None,
            values: 0,
            recent: VecDeque::new(),
            began_at: 0,
            seen_at: 0,
            base: None,
            passed_on: None,
            registration: None,
            completed_at: None,
            pending: Vec::new(),
            dropped: Dropped::default(),
            unconfirmed: None,
            attempts: (0, 0),
        }
    }

    /// The polling interval and the timeout of its readings.
    pub(super) fn timing(&self) -> (Option<i64>, i64) {
        self.shape
            .as_ref()
            .map_or((None, 0), |it| (it.interval, it.believed_for))
    }

    /// Whether the frame is about instances, and this series has passed on the same readings from another path.
    pub(super) fn has_copy_of(&self, frame: &RepeatedFrame) -> bool {
        self.is_of_instances
            && self.layout == frame.layout
            && self.path != frame.path
            && u64::try_from(self.epoch) == Ok(frame.epoch)
            && Poll::of(frame).is_some_and(|it| Some(it.first_seq) == self.latest_seq)
    }

    /// Whether the frames of this series show that the path delivers.
    pub(super) fn shows_path(&self, path: &str) -> bool {
        self.shape.is_some() && self.path == path
    }

    /// Keeps a frame, or adds it to `others`. At most `room` frames are kept. Returns the registration that the frame
    /// has ended, if any.
    pub(super) fn keep(
        &mut self,
        frame: RepeatedFrame,
        downsampling: Downsampling,
        room: usize,
        others: &mut Vec<RepeatedFrame>,
    ) -> Option<Registration> {
        let (poll, latest) = (Poll::of(&frame), self.recent.back().copied());
        self.seen_at = poll.map_or(self.seen_at, |it| it.arrived_at);
        self.latest_seq = poll.map(|it| it.first_seq);
        let newer = poll.filter(|poll| latest.is_none_or(|it| poll.first_seq > it.last_seq));
        let Some((shape, mut poll)) = self.shape.as_ref().zip(newer) else {
            others.push(frame);
            return None;
        };
        let values = shape.values(&frame);
        let gap = -SAME_ARRIVAL_MICROS..=shape.believed_for;
        let continued = latest.filter(|it| {
            !self.is_interrupted
                && (poll.clock_offset() - self.clock_offset).abs() <= CLOCK_STEP_MICROS
                && values == self.values
                && gap.contains(&(poll.completed_at - it.arrived_at))
        });
        let Some(previous) = continued else {
            self.return_pending(others);
            (self.values, self.began_at, self.base) = (values, poll.arrived_at, None);
            (self.is_interrupted, self.is_thinned) = (false, false);
            self.clock_offset = poll.clock_offset();
            self.recent = VecDeque::from([poll]);
            others.push(frame);
            self.passed_on = Some(poll);
            return self.registration.take();
        };
        poll.number = previous.number + 1;
        if self.recent.len() == RECENT_POLLS {
            self.recent.pop_front();
        }
        self.recent.push_back(poll);
        let begins_period = poll.period != previous.period
            || downsampling.differ_in_period(
                &frame.observer,
                previous.observed_at,
                poll.observed_at,
            );
        if begins_period {
            self.period_starts.truncate(RECENT_POLLS - 1);
            self.period_starts.push_front(poll);
        }
        if self.registration.is_some() || self.may_look_for_base() {
            self.make_room(room);
            self.pending.push(Kept {
                frame: Arc::new(frame),
                poll,
                begins_period,
            });
        } else {
            self.return_pending(others);
            others.push(frame);
            self.passed_on = Some(poll);
        }
        None
    }

    /// Describes its latest frame, if that has begun a run.
    pub(super) fn interruption(&self, observer: &str) -> Option<Interruption> {
        let poll = self.recent.back().filter(|it| it.number == 0)?;
        Some(Interruption {
            observer: observer.to_owned(),
            path: self.path.clone(),
            order: ReadingOrder {
                epoch: self.epoch,
                seq: poll.first_seq,
            },
            states: self.states.clone(),
        })
    }

    /// Ends the run if the frame follows it, and adds its kept frames to `others`. Returns the ended registration.
    pub(super) fn interrupt(
        &mut self,
        by: &Interruption,
        others: &mut Vec<RepeatedFrame>,
    ) -> Option<Registration> {
        let latest = ReadingOrder {
            epoch: self.epoch,
            seq: self.recent.back()?.last_seq,
        };
        if latest >= by.order || self.path != by.path || !self.states.overlaps(&by.states) {
            return None;
        }
        self.is_interrupted = true;
        self.return_pending(others);
        self.registration.take()
    }

    /// When the unbroken run of a reading began, if some of the frames before it were dropped.
    pub(super) fn unbroken_since(&self, message: &Received, order: ReadingOrder) -> Option<i64> {
        let run = self
            .thinned_runs
            .iter()
            .find(|it| it.seqs.contains(&order.seq))?;
        (order.epoch == self.epoch && self.states.contains(message)).then_some(run.began_at)
    }

    /// Drops the oldest frame that only repeats its predecessor, or else the oldest history sample.
    fn make_room(&mut self, room: usize) {
        while self.pending.len() >= room.max(1) {
            let repeat = self.pending.iter().position(|it| !it.begins_period);
            let dropped = self.pending.remove(repeat.unwrap_or(0));
            self.is_thinned = true;
            *if dropped.begins_period {
                &mut self.dropped.samples
            } else {
                &mut self.dropped.repeats
            } += dropped.frame.measurements.len();
        }
    }

    fn may_look_for_base(&self) -> bool {
        self.recent.back().is_some_and(|latest| {
            let is_settled = latest.number >= SETTLED_POLLS
                && latest.arrived_at - self.began_at >= SETTLED_MICROS;
            !self.is_interrupted
                && is_settled
                && (self.attempts.0 != latest.period || self.attempts.1 < ATTEMPTS_MAX)
        })
    }

    /// Whether it has no registration, and should have one.
    pub(super) fn wants_base(&self, clock: Clock) -> bool {
        let is_current = self.seen_at + clock.ahead >= clock.now - self.timing().1;
        self.registration.is_none()
            && (is_current || !self.pending.is_empty())
            && self.may_look_for_base()
    }

    /// Registers the series if one of its frames is the stored current state.
    pub(super) fn register(
        &mut self,
        stored: Option<&StoredReadings>,
        clock: Clock,
        watermark: impl FnOnce(&str, i64) -> Option<i64>,
    ) -> Option<()> {
        let latest = *self.recent.back()?;
        let made = if self.attempts.0 == latest.period {
            self.attempts.1
        } else {
            0
        };
        self.attempts = (latest.period, made + 1);
        let stored = stored?;
        let is_base = |poll: &&Poll| {
            let is_stored = |seq| {
                let arrival = stored.get(&ReadingOrder {
                    epoch: self.epoch,
                    seq,
                });
                let possible =
                    poll.arrived_at - SAME_ARRIVAL_MICROS..=poll.completed_at + SAME_ARRIVAL_MICROS;
                arrival.is_some_and(|at| possible.contains(&(at - clock.ahead)))
            };
            poll.is_consecutive
                && poll.checkpoint == latest.checkpoint
                && poll.seqs().all(is_stored)
        };
        let pending = self.pending.iter().map(|it| &it.poll);
        let known = self.recent.iter().chain(&self.base).chain(&self.passed_on);
        let base = *known.chain(pending).find(is_base)?;
        let id = watermark(&self.path, self.timing().1)?;
        (self.base, self.registration) = (
            Some(base),
            Some(Registration::new(id, self.epoch, Some(base.seqs()))),
        );
        self.advance_to(latest, clock);
        Some(())
    }

    fn advance_to(&mut self, poll: Poll, clock: Clock) {
        if let Some((registration, base)) = self.registration.as_mut().zip(self.base) {
            registration.received_at = clock.convert(poll.arrived_at);
            registration.polls = poll.number - base.number;
            self.completed_at = Some(clock.convert(poll.completed_at));
        }
    }

    /// Takes the kept frames that the registration accounts for: those before its base is due for a checkpoint.
    pub(super) fn account(&mut self, clock: Clock) -> Drain<'_, Kept> {
        let base = self.base.filter(|_| self.registration.is_some());
        let is_covered = |it: &Kept| base.is_some_and(|base| it.poll.checkpoint == base.checkpoint);
        let last = self.pending.iter().rposition(is_covered);
        if let Some(kept) = last.and_then(|it| self.pending.get(it)).cloned() {
            self.advance_to(kept.poll, clock);
            self.unconfirmed = Some(kept);
        }
        self.pending.drain(..last.map_or(0, |it| it + 1))
    }

    pub(super) fn pending_readings(&self) -> usize {
        let frames = self.pending.iter().map(|it| &it.frame);
        frames.map(|it| it.measurements.len()).sum()
    }

    pub(super) fn return_pending(&mut self, to: &mut Vec<RepeatedFrame>) {
        if self.is_thinned
            && let Some((first, last)) = self.pending.first().zip(self.pending.last())
        {
            self.thinned_runs.push_front(ThinnedRun {
                seqs: first.poll.first_seq..=last.poll.last_seq,
                began_at: self.began_at,
            });
            self.thinned_runs.truncate(THINNED_RUNS);
        }
        self.passed_on = self.pending.last().map(|it| it.poll).or(self.passed_on);
        let frames = self.pending.drain(..).map(|it| it.frame);
        to.extend(frames.map(Arc::unwrap_or_clone));
    }

    /// Drops the registration without a write. Returns the frame whose publication may have failed, which is pending
    /// again.
    pub(super) fn abandon(&mut self) -> Option<Arc<RepeatedFrame>> {
        (self.registration, self.attempts) = (None, (0, 0));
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
        self.registration.is_none() && self.pending.is_empty() && idle.abs() > FORGOTTEN_MICROS
    }

    /// The latest frame with this state that began a history period before the reading `next`.
    pub(super) fn period_start(&self, message: &Received, next: ReadingOrder) -> Option<Poll> {
        let poll = self
            .period_starts
            .iter()
            .find(|it| self.epoch == next.epoch && it.last_seq < next.seq)?;
        self.states.contains(message).then_some(*poll)
    }

    /// The latest repeat of a stored reading before the reading `next`, if the stored one belongs to the base.
    pub(super) fn repeat_before(
        &self,
        stored: ReadingOrder,
        next: ReadingOrder,
        clock: Clock,
    ) -> Option<Repeated> {
        let base = self
            .base
            .filter(|it| stored.epoch == self.epoch && it.seqs().contains(&stored.seq))?;
        let is_earlier = |poll: &&Poll| {
            ReadingOrder {
                epoch: self.epoch,
                seq: poll.last_seq,
            } < next
        };
        let latest = self.recent.iter().rev().find(is_earlier)?;
        let received_at = latest.arrived_at + clock.ahead;
        (latest.number > base.number && received_at <= clock.now).then_some(Repeated {
            received_at,
            polls: latest.number - base.number,
        })
    }
}
