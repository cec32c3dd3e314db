//! Follows one series of frames, and decides for each frame whether to keep it in memory or to have it stored.
//!
//! A series consists of one host's frames that have the same layout (the same list of readings) and use the same path.
//! A *run* is a stretch of a series in which the values stay the same and every frame arrives in time.
//!
//! The first frames of a run are stored as usual. The series then looks for a base, registers it in `ha_steady`, and
//! keeps later frames in memory. Each publication records only that those frames arrived. A series with a volatile
//! reading has a *checkpoint* every ten minutes: the registration ends, and a frame is stored to become the next base.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::vec::Drain;

use ha_model::Received;
use ha_wire::{PollPart, RepeatedFrame};

use super::frame::{FrameSummary, KeptFrame, Shape, Timing};
use super::state_set::{Interruption, StateSet};
use super::stored::{Repeated, StoredReadings};
use super::watermark::{Cadence, Registration};
use super::{Clock, Dropped};
use crate::plan::history::downsampling::{self, Downsampling};
use crate::plan::rows::{self, ReadingOrder, Row};

/// Frames are stored as usual until their run has lasted this long and has had [`SETTLED_REPEATS`] repeats. The polls
/// that confirm a failure are therefore stored exactly, and at once.
const SETTLED_MICROS: i64 = 3_000_000;
/// How often a run's first frame must be repeated before frames are kept in memory; see [`SETTLED_MICROS`].
const SETTLED_REPEATS: i64 = 3;

/// Instance polls that arrive within the same span of this length in each polling interval share a watermark. A poll that
/// is off its schedule by more than half of it begins a new run.
const PHASE_MICROS: i64 = 3_000_000;

/// How many instance polls of a series are kept while the database is unavailable. Each takes tens of kilobytes.
const PENDING_POLLS_MAX: usize = 2;

/// How many of the latest frames are remembered as possible bases.
const RECENT_FRAMES: usize = 8;

/// How often a series may look for a base in each [search period](FrameSummary::search_period). The search can fail again and
/// again while something else keeps storing newer readings of the same states, as when they also arrive through
/// RabbitMQ.
const SEARCHES_MAX: u8 = 4;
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
struct BaseSearches {
    period: i64,
    count: u8,
}

impl BaseSearches {
    fn made_in(&self, period: i64) -> u8 {
        if self.period == period { self.count } else { 0 }
    }

    fn record(&mut self, period: i64) {
        self.count = self.made_in(period) + 1;
        self.period = period;
    }
}

/// A stretch of a series in which the values stay the same and every frame arrives in time.
#[derive(Debug, Default)]
struct Run {
    /// The [`Shape::hash_values`] of all its frames.
    values_hash: u64,
    /// When the first frame arrived, by this machine's clock.
    began_at: i64,
    /// The first frame's timestamp.
    first_observed_at: i64,
    /// The host's clock offset at the first frame.
    clock_offset: i64,
    /// The latest frames, oldest first, and at most [`RECENT_FRAMES`] of them.
    recent: VecDeque<FrameSummary>,
    /// The frame that was found to be the stored current state.
    base: Option<FrameSummary>,
    /// The latest frame that was forwarded to be stored. It stays a possible base however far the writer lags.
    last_forwarded: Option<FrameSummary>,
    /// Whether a frame of another series has reported one of the same states, which ends the run.
    is_interrupted: bool,
    /// Whether a frame was dropped because too many were pending.
    has_dropped_frames: bool,
}

impl Run {
    /// Begins a run with a frame that is forwarded to be stored.
    fn starting_with(first: FrameSummary, values_hash: u64) -> Self {
        Run {
            values_hash,
            began_at: first.first_arrival,
            first_observed_at: first.observed_at,
            clock_offset: first.clock_offset(),
            recent: VecDeque::from([first]),
            base: None,
            last_forwarded: Some(first),
            is_interrupted: false,
            has_dropped_frames: false,
        }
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
    pub(super) timing: Timing,
    /// None if the frames of this series must always be stored.
    shape: Option<Shape>,
    /// The states that the frames report.
    states: StateSet,
    /// Whether each frame is a whole instance poll.
    is_instance_poll: bool,
    /// Whether the base is an instance poll for which a large fleet's start has deferred some first samples.
    lacks_first_samples: bool,
    run: Run,
    /// The latest ranges of frames that were forwarded with some frames dropped, newest first.
    thinned_runs: VecDeque<ThinnedRun>,
    /// The latest frames that began a history period, newest first.
    period_starts: VecDeque<FrameSummary>,
    /// When the latest frame arrived, changed or not, by this machine's clock.
    seen_at: i64,
    /// The series' record in `ha_steady`. None until a base is found, and again after the registration has ended.
    pub(super) registration: Option<Registration>,
    /// When the newest frame that the registration accounts for arrived, by the database's clock. None once that time
    /// has been copied to the host's registration for the whole path.
    pub(super) new_arrival: Option<i64>,
    /// The frames that are kept in memory and whose arrival no publication has recorded yet, oldest first.
    pending: Vec<KeptFrame>,
    /// The readings of the frames that were dropped from `pending`.
    pub(super) dropped: Dropped,
    /// The newest frame that the latest publication accounted for, until that transaction is known to have committed.
    /// If the transaction fails, [`Self::forget_registration`] makes the frame pending again.
    unconfirmed: Option<KeptFrame>,
    base_searches: BaseSearches,
}

impl Series {
    pub(super) fn new(frame: &RepeatedFrame, downsampling: Downsampling) -> Self {
        let epoch = i64::try_from(frame.epoch).ok();
        let readings = frame.readings();
        let messages: Vec<&Received> = readings.iter().collect();
        let mut ignored_refusals = Vec::new();
        let rows = rows::rows_of(&messages, &mut ignored_refusals);
        let timing = rows.first().and_then(Row::live).map(|first| Timing {
            interval: first.interval,
            timeout: first.timeout_micros,
        });
        Series {
            layout: frame.layout,
            path: frame.path.clone(),
            epoch: epoch.unwrap_or_default(),
            timing: timing.unwrap_or(Timing {
                interval: None,
                timeout: i64::MAX,
            }),
            shape: epoch.and_then(|_| Shape::of(frame, &rows, downsampling)),
            is_instance_poll: frame.poll_part != PollPart::None,
            lacks_first_samples: false,
            states: StateSet::of(&readings),
            run: Run::default(),
            thinned_runs: VecDeque::new(),
            period_starts: VecDeque::new(),
            seen_at: 0,
            registration: None,
            new_arrival: None,
            pending: Vec::new(),
            dropped: Dropped::default(),
            unconfirmed: None,
            base_searches: BaseSearches::default(),
        }
    }

    /// Adds a frame to `pending`, which holds at most `pending_max`, or forwards it to `to_store`. If the frame begins
    /// a new run, returns the old run's registration, which the caller must close.
    pub(super) fn keep_or_forward(
        &mut self,
        frame: RepeatedFrame,
        pending_max: usize,
        to_store: &mut Vec<RepeatedFrame>,
    ) -> Option<Registration> {
        if let Some((_, arrived_at)) = frame.measurements.first() {
            self.seen_at = arrived_at.unix_micros();
        }
        let summarize = |shape| Some((shape, FrameSummary::of(&frame, shape)?));
        let Some((shape, summary)) = self.shape.as_ref().and_then(summarize) else {
            to_store.push(frame);
            return None;
        };

        let previous = self.run.recent.back().copied();
        let is_duplicate_or_late =
            previous.is_some_and(|previous| summary.first_seq <= previous.last_seq);
        if is_duplicate_or_late {
            to_store.push(frame);
            return None;
        }

        let values_hash = shape.hash_values(&frame);
        if let Some(previous) = previous
            && self.continues_run(&summary, values_hash, &previous)
        {
            let period =
                |at| downsampling::period_number(&frame.reporter, at, shape.history_period);
            let kept = KeptFrame {
                previous_at: previous.observed_at,
                begins_period: period(previous.observed_at) != period(summary.observed_at),
                prompts_recording: summary.search_period != previous.search_period,
                summary: FrameSummary {
                    index_in_run: previous.index_in_run + 1,
                    ..summary
                },
                frame: Arc::new(frame),
            };
            self.add_repeat(kept, pending_max, to_store);
            return None;
        }

        // The frame begins a new run. The pending frames of the old run are older, so they are stored first.
        self.forward_pending(to_store);
        self.run = Run::starting_with(summary, values_hash);
        to_store.push(frame);
        self.registration.take()
    }

    /// Adds an unchanged frame to the current run.
    fn add_repeat(
        &mut self,
        kept: KeptFrame,
        pending_max: usize,
        to_store: &mut Vec<RepeatedFrame>,
    ) {
        self.remember_frame(kept.summary, kept.begins_period);
        // Keep the frame if the next publication can account for it, through an existing registration or a new one.
        if self.registration.is_some() || self.may_look_for_base() {
            self.make_room(if self.is_instance_poll {
                PENDING_POLLS_MAX
            } else {
                pending_max
            });
            self.pending.push(kept);
        } else {
            self.forward_pending(to_store);
            self.run.last_forwarded = Some(kept.summary);
            to_store.push(Arc::unwrap_or_clone(kept.frame));
        }
    }

    /// Whether a frame belongs to the same run as `latest`, the frame before it. It must have the same values and about
    /// the same clock offset, and must arrive before the readings of `latest` expire.
    fn continues_run(
        &self,
        summary: &FrameSummary,
        values_hash: u64,
        latest: &FrameSummary,
    ) -> bool {
        if self.run.is_interrupted || values_hash != self.run.values_hash {
            return false;
        }
        let is_clock_steady =
            (summary.clock_offset() - self.run.clock_offset).abs() <= CLOCK_STEP_MICROS;
        // The gap may be slightly negative, because arrival times are only compared to within `SAME_ARRIVAL_MICROS`.
        let allowed_gap = -SAME_ARRIVAL_MICROS..=self.timing.timeout;
        let is_in_time = allowed_gap.contains(&(summary.last_arrival - latest.first_arrival));
        is_clock_steady && is_in_time && self.is_on_schedule(summary)
    }

    /// The polling interval, if the frames are instance polls.
    fn instance_poll_interval(&self) -> Option<i64> {
        if !self.is_instance_poll {
            return None;
        }
        Some(self.timing.interval?.max(1))
    }

    /// Whether an instance poll was taken a whole number of intervals after the first of its run. Other frames always are.
    fn is_on_schedule(&self, summary: &FrameSummary) -> bool {
        self.instance_poll_interval().is_none_or(|interval| {
            let late = (summary.observed_at - self.run.first_observed_at).rem_euclid(interval);
            late.min(interval - late) <= PHASE_MICROS / 2
        })
    }

    /// Remembers a frame as a possible base and, if it begins a period, as that period's sample.
    fn remember_frame(&mut self, summary: FrameSummary, begins_period: bool) {
        if self.run.recent.len() == RECENT_FRAMES {
            self.run.recent.pop_front();
        }
        self.run.recent.push_back(summary);
        if begins_period {
            self.period_starts.truncate(RECENT_FRAMES - 1);
            self.period_starts.push_front(summary);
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
    pub(super) fn new_run_as_interruption(&self, reporter: &str) -> Option<Interruption> {
        let summary = self.run.recent.back()?;
        if summary.index_in_run != 0 {
            return None;
        }
        Some(Interruption {
            reporter: reporter.to_owned(),
            path: self.path.clone(),
            order: self.order(summary.first_seq),
            states: self.states.clone(),
            // The frames of a whole poll have all arrived.
            instances_observed_at: None,
        })
    }

    /// Ends the run if the frame `by` is newer, came over the same path and reports one of this series' states. News of
    /// any instance ends a run of instance polls. The kept frames are then added to `to_store`. Returns the ended registration.
    pub(super) fn interrupt(
        &mut self,
        by: &Interruption,
        to_store: &mut Vec<RepeatedFrame>,
    ) -> Option<Registration> {
        let latest = self.order(self.run.recent.back()?.last_seq);
        let has_news = self.states.overlaps(&by.states)
            || (self.is_instance_poll && by.instances_observed_at.is_some());
        let is_superseded = by.order > latest && by.path == self.path && has_news;
        if !is_superseded {
            return None;
        }
        self.run.is_interrupted = true;
        self.forward_pending(to_store);
        self.registration.take()
    }

    /// If the reading belongs to a [`ThinnedRun`], returns when that run began, by this machine's clock. The writer
    /// uses that time to see that the state did not expire while the dropped frames arrived.
    pub(super) fn start_of_unchanged_run(
        &self,
        message: &Received,
        order: ReadingOrder,
    ) -> Option<i64> {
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
            let oldest_repeat = self.pending.iter().position(|kept| !kept.begins_period);
            let dropped = self.pending.remove(oldest_repeat.unwrap_or(0));
            self.run.has_dropped_frames = true;
            let readings = dropped.frame.measurements.len();
            if dropped.begins_period {
                self.dropped.samples += readings;
            } else {
                self.dropped.repeats += readings;
            }
        }
    }

    /// Whether the run has been unchanged for long enough, and searches for a base are left in this period.
    fn may_look_for_base(&self) -> bool {
        let Some(latest) = self.run.recent.back() else {
            return false;
        };
        // No failure is confirmed by counting instance polls, and storing one is expensive.
        let repeats_min = if self.is_instance_poll {
            1
        } else {
            SETTLED_REPEATS
        };
        let is_settled = latest.index_in_run >= repeats_min
            && latest.first_arrival - self.run.began_at >= SETTLED_MICROS;
        let has_searches_left = self.base_searches.made_in(latest.search_period) < SEARCHES_MAX;
        is_settled && has_searches_left && !self.run.is_interrupted
    }

    /// Whether the series should look for a base now. It must lack a registration, be settled, and either have received
    /// a frame within its timeout or still have pending frames.
    pub(super) fn wants_base(&self, clock: Clock) -> bool {
        let has_recent_frame = self.idle_micros(clock) <= self.timing.timeout;
        let is_active = has_recent_frame || !self.pending.is_empty();
        self.registration.is_none() && is_active && self.may_look_for_base()
    }

    /// Registers the series if one of its frames is the stored current state, and returns whether it did. Each call
    /// counts as one search for a base.
    ///
    /// `stored` has the host's current readings in the database, and is None if the database has another epoch as the
    /// host's current one. `watermark` returns the ID of the watermark for a path and a cadence, or None if the
    /// collector has too many watermarks.
    pub(super) fn register(
        &mut self,
        stored: Option<&StoredReadings>,
        clock: Clock,
        watermark: impl FnOnce(&str, Cadence) -> Option<i64>,
    ) -> bool {
        let Some(&latest) = self.run.recent.back() else {
            return false;
        };
        self.base_searches.record(latest.search_period);
        let Some(stored) = stored else {
            return false;
        };
        let Some(base) = self.find_base(stored, &latest, clock) else {
            return false;
        };
        let phase = |interval| base.last_arrival.rem_euclid(interval) / PHASE_MICROS;
        let cadence = Cadence {
            timeout: self.timing.timeout,
            phase: self.instance_poll_interval().map(phase),
        };
        let Some(id) = watermark(&self.path, cadence) else {
            return false;
        };
        self.lacks_first_samples = self.is_instance_poll
            && stored.newest_unsampled_instance >= Some(self.order(base.first_seq));
        self.run.base = Some(base);
        self.registration = Some(Registration::of_base(id, self.epoch, base.seqs()));
        self.advance_registration_to(latest, clock);
        true
    }

    /// Ends the registration, and adds the pending poll to `to_store`, if its instances still lack their first samples and
    /// `budget` has room for some. Only a stored poll can record them.
    pub(super) fn forward_for_first_samples(
        &mut self,
        budget: &mut usize,
        to_store: &mut Vec<RepeatedFrame>,
    ) -> Option<Registration> {
        let readings = self.pending_readings();
        if !self.lacks_first_samples || readings == 0 || *budget == 0 {
            return None;
        }
        *budget = budget.saturating_sub(readings);
        self.forward_pending(to_store);
        self.registration.take()
    }

    /// Finds a frame of this run whose readings are all the stored current state.
    fn find_base(
        &self,
        stored: &StoredReadings,
        latest: &FrameSummary,
        clock: Clock,
    ) -> Option<FrameSummary> {
        // Every reading of the frame must be stored, with about the arrival time that this collector saw. Subtracting
        // `clock.ahead` converts the stored time to this machine's clock.
        let is_stored = |summary: &FrameSummary| {
            let plausible = summary.first_arrival - SAME_ARRIVAL_MICROS
                ..=summary.last_arrival + SAME_ARRIVAL_MICROS;
            summary.seqs().all(|seq| {
                let arrival = stored.arrivals.get(&self.order(seq));
                arrival.is_some_and(|at| plausible.contains(&(at - clock.ahead)))
            })
        };
        // An instance that was reported after a poll would stay listed for as long as that poll is repeated.
        let is_outdated = |summary: &FrameSummary| {
            self.is_instance_poll && stored.newest_instance > Some(self.order(summary.last_seq))
        };
        let pending = self.pending.iter().map(|kept| &kept.summary);
        let mut candidates = self
            .run
            .recent
            .iter()
            .chain(&self.run.base)
            .chain(&self.run.last_forwarded)
            .chain(pending);
        // A registration names a range of sequence numbers, and lasts only until the next checkpoint.
        candidates
            .find(|summary| {
                summary.is_consecutive
                    && summary.checkpoint_period == latest.checkpoint_period
                    && !is_outdated(summary)
                    && is_stored(summary)
            })
            .copied()
    }

    /// Updates the registration's last arrival and number of repeats to those of this frame.
    fn advance_registration_to(&mut self, summary: FrameSummary, clock: Clock) {
        if let Some(registration) = &mut self.registration
            && let Some(base) = self.run.base
        {
            registration.received_at = clock.to_database_time(summary.first_arrival);
            registration.polls = summary.index_in_run - base.index_in_run;
            self.new_arrival = Some(clock.to_database_time(summary.last_arrival));
        }
    }

    /// Removes and returns the pending frames that the registration accounts for, and advances the registration to the
    /// last of them. Frames that were taken after the base's next checkpoint stay pending, because they must be stored.
    pub(super) fn take_covered_frames(&mut self, clock: Clock) -> Drain<'_, KeptFrame> {
        let covered = self.count_covered_frames();
        if let Some(last) = self.pending.iter().take(covered).next_back().cloned() {
            self.advance_registration_to(last.summary, clock);
            self.unconfirmed = Some(last);
        }
        self.pending.drain(..covered)
    }

    /// How many of the oldest pending frames the registration can account for.
    fn count_covered_frames(&self) -> usize {
        if self.registration.is_some()
            && let Some(base) = self.run.base
        {
            let is_covered =
                |kept: &KeptFrame| kept.summary.checkpoint_period == base.checkpoint_period;
            self.pending
                .iter()
                .rposition(is_covered)
                .map_or(0, |last| last + 1)
        } else {
            0
        }
    }

    pub(super) fn newest_pending(&self) -> Option<&KeptFrame> {
        self.pending.last()
    }

    pub(super) fn pending_readings(&self) -> usize {
        self.pending
            .iter()
            .map(|kept| kept.frame.measurements.len())
            .sum()
    }

    /// Moves the pending frames to `to`, to be stored as usual.
    pub(super) fn forward_pending(&mut self, to: &mut Vec<RepeatedFrame>) {
        // Remember that the frames missing between these did arrive, so that the writer sees no expiry.
        if self.run.has_dropped_frames
            && let Some(first) = self.pending.first()
            && let Some(last) = self.pending.last()
        {
            self.thinned_runs.push_front(ThinnedRun {
                seqs: first.summary.first_seq..=last.summary.last_seq,
                began_at: self.run.began_at,
            });
            self.thinned_runs.truncate(THINNED_RUNS);
        }
        if let Some(last) = self.pending.last() {
            self.run.last_forwarded = Some(last.summary);
        }
        let frames = self.pending.drain(..).map(|kept| kept.frame);
        to.extend(frames.map(Arc::unwrap_or_clone));
    }

    /// Forgets the registration without closing its rows, because it is uncertain what the database holds. If the
    /// latest publication is unconfirmed, its newest frame becomes pending again, and is also returned.
    pub(super) fn forget_registration(&mut self) -> Option<Arc<RepeatedFrame>> {
        self.registration = None;
        self.base_searches = BaseSearches::default();
        let kept = self.unconfirmed.take()?;
        self.pending.insert(0, kept.clone());
        Some(kept.frame)
    }

    /// Records that the latest publication has committed, so that its newest frame is no longer needed.
    pub(super) fn on_commit(&mut self) {
        self.unconfirmed = None;
    }

    /// Whether the series can be forgotten: it has no registration, no pending frames, and has long received nothing.
    pub(super) fn can_be_forgotten(&self, clock: Clock) -> bool {
        let is_long_idle = self.idle_micros(clock).abs() > IDLE_RETENTION_MICROS;
        self.registration.is_none() && self.pending.is_empty() && is_long_idle
    }

    /// The time since the latest frame arrived. It is negative if this machine's clock was set back.
    fn idle_micros(&self, clock: Clock) -> i64 {
        clock.now - clock.ahead - self.seen_at
    }

    /// The latest frame with this state that began a history period before the reading `next`.
    pub(super) fn first_frame_of_period(
        &self,
        message: &Received,
        next: ReadingOrder,
    ) -> Option<FrameSummary> {
        let summary = self
            .period_starts
            .iter()
            .find(|summary| self.epoch == next.epoch && summary.last_seq < next.seq)?;
        self.states.contains(message).then_some(*summary)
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
        let base = self.run.base?;
        if stored.epoch != self.epoch || !base.seqs().contains(&stored.seq) {
            return None;
        }
        let latest = self
            .run
            .recent
            .iter()
            .rfind(|summary| self.order(summary.last_seq) < next)?;
        let received_at = latest.first_arrival + clock.ahead;
        if latest.index_in_run <= base.index_in_run || received_at > clock.now {
            return None;
        }
        Some(Repeated {
            received_at,
            polls: latest.index_in_run - base.index_in_run,
        })
    }
}
