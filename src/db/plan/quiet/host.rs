//! Holds what a collector keeps in memory about one host whose readings do not change.
//!
//! The receiver hands each frame to [`Host::keep_or_forward`]. About once a second, a publication records the arrival
//! of the pending frames, and then discards them. Its steps are listed in [`super::QuietFrames`].
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;

use ha_model::{Received, UtcTime};
use ha_wire::{PollPart, RepeatedFrame};

use super::due::{DueSamples, seqs_of};
use super::frame::{FrameSummary, KeptFrame, Timing};
use super::instance_poll::ArrivingPoll;
use super::series::Series;
use super::state_set::Interruption;
use super::stored::{NewRegistration, Repeated, StoredReadings};
use super::watermark::{Cadence, Registration, RowKey, Watermarks};
use super::{Clock, Publication};
use crate::plan::batch::MAX_PATHS;
use crate::plan::history::downsampling::Downsampling;
use crate::plan::liveness::listening::is_broker;
use crate::plan::rows::{AgentReading, ReadingOrder};
use crate::plan::seq_set::{MAX_GAPS, SeqSet};

/// The maximum number of series per host. A reporter of 10,000 hosts sends 850 frames on each path. Further frames are
/// stored as usual.
const SERIES_MAX: usize = 4096;

/// A frame whose arrival a publication has recorded, without storing its readings as current state.
#[derive(Debug)]
pub struct Arrival {
    pub frame: Arc<RepeatedFrame>,
    /// Whether this collector has also received it on another path.
    pub(crate) is_copy: bool,
    order: ReadingOrder,
    observed_at: i64,
    received_at: i64,
    timing: Timing,
}

impl Arrival {
    /// The frame's newest reading, without its value.
    pub(crate) fn reading(&self) -> AgentReading<'_> {
        AgentReading {
            reporter: &self.frame.reporter,
            order: self.order,
            volume: 0.0,
            observed_at: UtcTime::from_unix_micros(self.observed_at),
            received_at: self.received_at,
            unbroken_since: None,
            interval: self.timing.interval,
            timeout_micros: self.timing.timeout,
        }
    }
}

/// What a collector keeps in memory about one host.
#[derive(Debug, Default)]
pub(super) struct Host {
    /// Sorted by layout.
    series: Vec<Series>,
    /// One for each path.
    arriving_polls: Vec<ArrivingPoll>,
    /// The epoch and sequence numbers of the readings from RabbitMQ that were kept, until `ha_seen`
    /// has them. Their copies in the history queue need no write.
    kept_from_broker: (i64, SeqSet),
    /// The registrations that record when anything last arrived from the host, one for each path and epoch. Each
    /// follows the watermark with the shortest timeout among the path's series. A watermark with a longer timeout would
    /// keep reporting that a dead host may have been seen.
    path_registrations: Vec<Registration>,
    /// The registrations whose rows are still to be closed.
    ended_registrations: Vec<Registration>,
    /// The history samples and sequence numbers that must still be stored.
    due: DueSamples,
    /// Whether the open transaction has taken `due`, which must then be cleared once that transaction has committed.
    is_due_being_stored: bool,
}

impl Host {
    /// Hands a frame to its series, which keeps at most `pending_max` frames. The frames that must be stored are added
    /// to `to_store`, oldest first.
    pub(super) fn keep_or_forward(
        &mut self,
        frame: RepeatedFrame,
        downsampling: Downsampling,
        pending_max: usize,
        to_store: &mut Vec<RepeatedFrame>,
    ) {
        let Some(frame) = self.join_instance_poll(frame, to_store) else {
            return;
        };
        let Some(series) = find_or_add_series(&mut self.series, &frame, downsampling) else {
            to_store.push(frame);
            return;
        };
        let ended = series.keep_or_forward(frame, pending_max, to_store);
        self.ended_registrations.extend(ended);
        // A sample is left to RabbitMQ's history queue, which outlasts this process. That of an unchanged instance poll is
        // not, because storing it from there would rewrite each instance's row.
        if is_broker(&series.path)
            && let Some(kept) = series.newest_pending()
            && (!kept.begins_period || kept.frame.poll_part != PollPart::None)
        {
            let (epoch, seqs) = &mut self.kept_from_broker;
            if *epoch != series.epoch || seqs.size_in_ranges() > MAX_GAPS {
                *epoch = series.epoch;
                *seqs = SeqSet::default();
            }
            for seq in seqs_of(&kept.frame) {
                seqs.insert(seq);
            }
        }

        // A forwarded frame is the last in `to_store`. If it begins a new run, it interrupts the other series that
        // report one of its states. Their pending frames are older, so they are inserted before it.
        let Some(forwarded) = to_store.pop() else {
            return;
        };
        if let Some(interruption) = series.new_run_as_interruption(&forwarded.reporter) {
            self.interrupt(&interruption, to_store);
        }
        to_store.push(forwarded);
    }

    /// Holds the frames of an instance poll back until it is complete, and then returns them as one. Any other frame is
    /// returned at once.
    fn join_instance_poll(
        &mut self,
        frame: RepeatedFrame,
        to_store: &mut Vec<RepeatedFrame>,
    ) -> Option<RepeatedFrame> {
        if frame.poll_part == PollPart::None {
            return Some(frame);
        }
        if let Some(poll) = self.arriving_poll(&frame.path)
            && poll.is_ended_by(&frame)
        {
            let earlier = poll.take_frames();
            self.forward_poll_frames(earlier, to_store);
        }
        match self.arriving_poll(&frame.path) {
            Some(poll) if !poll.must_store(&frame) => poll.add(frame),
            _ => {
                self.forward_poll_frames(vec![frame], to_store);
                None
            }
        }
    }

    /// Finds or adds the poll of a path. None if the host has too many paths.
    fn arriving_poll(&mut self, path: &str) -> Option<&mut ArrivingPoll> {
        let polls = &mut self.arriving_polls;
        if polls.len() < MAX_PATHS && polls.iter().all(|poll| poll.path != path) {
            polls.reserve_exact(1);
            polls.push(ArrivingPoll::on(path));
        }
        polls.iter_mut().find(|poll| poll.path == path)
    }

    pub(super) fn arriving_polls(&self) -> &[ArrivingPoll] {
        &self.arriving_polls
    }

    /// Takes the waiting frames of a path's instance poll.
    pub(super) fn take_poll_frames(&mut self, path: &str) -> Vec<RepeatedFrame> {
        let poll = self.arriving_poll(path);
        poll.map(ArrivingPoll::take_frames).unwrap_or_default()
    }

    /// Adds parts of an instance poll to `to_store`, after the kept frames that they supersede.
    pub(super) fn forward_poll_frames(
        &mut self,
        frames: Vec<RepeatedFrame>,
        to_store: &mut Vec<RepeatedFrame>,
    ) {
        let last_readings = frames.last().map(RepeatedFrame::readings);
        if let Some(interruption) = last_readings.as_deref().and_then(Interruption::by) {
            self.interrupt(&interruption, to_store);
        }
        to_store.extend(frames);
    }

    /// Whether this reading came through RabbitMQ's live queue, and needs no write.
    pub(super) fn has_kept_from_broker(&self, order: ReadingOrder) -> bool {
        let (epoch, seqs) = &self.kept_from_broker;
        *epoch == order.epoch && seqs.contains(order.seq.unsigned_abs())
    }

    /// Interrupts the series that the frame `by` supersedes, and adds their kept frames to `to_store`.
    pub(super) fn interrupt(&mut self, by: &Interruption, to_store: &mut Vec<RepeatedFrame>) {
        for series in &mut self.series {
            self.ended_registrations
                .extend(series.interrupt(by, to_store));
        }
        if let Some(observed_at) = by.instances_observed_at
            && let Some(poll) = self.arriving_poll(&by.path)
        {
            to_store.extend(poll.interrupt(observed_at));
        }
    }

    /// When a reading's run of unchanged frames began, if some of those frames were dropped from memory.
    pub(super) fn start_of_unchanged_run(
        &self,
        message: &Received,
        order: ReadingOrder,
    ) -> Option<i64> {
        self.series
            .iter()
            .find_map(|series| series.start_of_unchanged_run(message, order))
    }

    /// The latest frame that reports the message's state and began a history period before the reading `next`.
    pub(super) fn first_frame_of_period(
        &self,
        message: &Received,
        next: ReadingOrder,
    ) -> Option<FrameSummary> {
        self.series
            .iter()
            .filter_map(|series| series.first_frame_of_period(message, next))
            .max_by_key(|summary| summary.last_seq)
    }

    pub(super) fn series_count(&self) -> usize {
        self.series.len()
    }

    pub(super) fn has_work(&self) -> bool {
        !self.series.is_empty()
            || !self.path_registrations.is_empty()
            || self.arriving_frames().next().is_some()
    }

    fn arriving_frames(&self) -> impl Iterator<Item = &RepeatedFrame> {
        self.arriving_polls.iter().flat_map(ArrivingPoll::frames)
    }

    pub(super) fn pending_readings(&self) -> usize {
        let arriving = self.arriving_frames().map(|frame| frame.measurements.len());
        let kept = self.series.iter().map(Series::pending_readings);
        kept.chain(arriving).sum()
    }

    /// The timeout of the host's most frequent series.
    fn timeout_min(&self) -> i64 {
        let timeouts = self.series.iter().map(|series| series.timing.timeout);
        timeouts.min().unwrap_or_default()
    }

    /// Moves all kept frames to `to`, to be stored as usual.
    pub(super) fn forward_pending(&mut self, to: &mut Vec<RepeatedFrame>) {
        for series in &mut self.series {
            series.forward_pending(to);
        }
    }

    pub(super) fn into_pending(mut self) -> Vec<RepeatedFrame> {
        let mut frames = Vec::new();
        self.forward_pending(&mut frames);
        frames.extend(
            self.arriving_polls
                .iter_mut()
                .flat_map(ArrivingPoll::take_frames),
        );
        frames
    }

    /// Drops all registrations without a write, because it is uncertain what the database holds.
    pub(super) fn forget_registrations(&mut self) {
        self.path_registrations = Vec::new();
        self.ended_registrations = Vec::new();
        self.is_due_being_stored = false;
        // Rebuild `due`. Its sequence numbers must include those of every due sample, or another collector would store
        // that sample too. They must not include a frame that is pending again, because that frame would then be
        // dropped as a duplicate.
        for pending in self
            .series
            .iter_mut()
            .filter_map(Series::forget_registration)
        {
            self.due
                .frames
                .retain(|kept| seqs_of(&kept.frame).ne(seqs_of(&pending)));
        }
        self.due.seqs = SeqSet::default();
        for seq in self.due.frames.iter().flat_map(|kept| seqs_of(&kept.frame)) {
            self.due.seqs.insert(seq);
        }
    }

    /// Discards what the latest publication has written, now that it is committed.
    pub(super) fn on_commit(&mut self) {
        self.series.iter_mut().for_each(Series::on_commit);
        if self.is_due_being_stored {
            self.due = DueSamples::default();
            self.kept_from_broker = Default::default();
            self.is_due_being_stored = false;
        }
    }

    /// Whether the host has no series and no registrations left.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_work() && self.ended_registrations.is_empty()
    }

    /// The keys of all registrations, including those that have ended but are not closed yet.
    pub(super) fn keys<'h>(&'h self, name: &'h str) -> impl Iterator<Item = RowKey> + 'h {
        let of_series = self
            .series
            .iter()
            .filter_map(|series| series.registration.as_ref());
        of_series
            .chain(&self.path_registrations)
            .chain(&self.ended_registrations)
            .map(move |registration| registration.key(name))
    }

    /// The active registrations of the host's series and paths.
    pub(super) fn registrations(&mut self) -> impl Iterator<Item = &mut Registration> {
        let of_series = self
            .series
            .iter_mut()
            .filter_map(|series| series.registration.as_mut());
        of_series.chain(&mut self.path_registrations)
    }

    /// Drops a registration without closing its rows, because another transaction has ended it.
    pub(super) fn revoke(&mut self, key: &RowKey, watermarks: &mut Watermarks) {
        let has_key = |registration: &mut Registration| registration.has_key(key);
        let of_series = self
            .series
            .iter_mut()
            .filter_map(|series| series.registration.take_if(has_key));
        let of_paths = self.path_registrations.extract_if(.., has_key);
        let ended = self.ended_registrations.extract_if(.., has_key);
        for registration in of_series.chain(of_paths).chain(ended) {
            watermarks.subtract_open_rows(&registration);
        }
    }

    /// Adds the instance polls that must supply first samples to `to_store`, and deducts those from `budget`.
    pub(super) fn forward_for_first_samples(
        &mut self,
        budget: &mut usize,
        to_store: &mut Vec<RepeatedFrame>,
    ) {
        for series in &mut self.series {
            self.ended_registrations
                .extend(series.forward_for_first_samples(budget, to_store));
        }
    }

    /// Accounts for the kept frames of registered series, and closes the registrations that are over.
    pub(super) fn record_arrivals(
        &mut self,
        name: &str,
        clock: Clock,
        watermarks: &mut Watermarks,
        out: &mut Publication,
    ) {
        let timeout_min = self.timeout_min();
        for series in &mut self.series {
            publish_covered_frames(series, timeout_min, clock, &mut self.due, out);
            out.dropped.take_from(&mut series.dropped);
            // A frame that is still pending was taken after the base's next checkpoint. The registration then ends, so
            // that the frame is stored and can become the new base.
            let is_checkpoint_due = series.pending_readings() > 0;
            let ended = series
                .registration
                .take_if(|registration| is_checkpoint_due || watermarks.is_overdue(registration));
            self.ended_registrations.extend(ended);
        }
        self.close_ended_registrations(name, watermarks, out);
        self.series.retain(|series| !series.can_be_forgotten(clock));
    }

    fn close_ended_registrations(
        &mut self,
        name: &str,
        watermarks: &mut Watermarks,
        out: &mut Publication,
    ) {
        for registration in self.ended_registrations.drain(..) {
            // The last arrival of an ended series is also an arrival on its path.
            for path in &mut self.path_registrations {
                if watermarks.have_same_path(path, &registration) {
                    path.received_at = path.received_at.max(registration.received_at);
                }
            }
            watermarks.close(name, registration, out);
        }
    }

    pub(super) fn wants_base(&self, clock: Clock) -> bool {
        self.series.iter().any(|series| series.wants_base(clock))
    }

    /// Registers each series that needs a base and finds one in `readings`, and returns the new registrations. `epoch`
    /// is the host's current epoch in the database. `watermark` returns the watermark ID for a path and a cadence.
    pub(super) fn register(
        &mut self,
        epoch: Option<i64>,
        readings: &StoredReadings,
        clock: Clock,
        watermark: &mut impl FnMut(&str, Cadence) -> Option<i64>,
        name: &str,
        out: &mut Publication,
    ) -> Vec<NewRegistration> {
        let mut registered = Vec::new();
        let timeout_min = self.timeout_min();
        for series in self
            .series
            .iter_mut()
            .filter(|series| series.wants_base(clock))
        {
            // Only a series of the host's current epoch may get a base. Frames of another epoch may come from a second
            // agent with the same host name, and that conflict is detected only if its readings are stored.
            let stored = if epoch == Some(series.epoch) {
                Some(readings)
            } else {
                None
            };
            let has_found_base = series.register(stored, clock, &mut *watermark);
            if !has_found_base {
                continue;
            }
            publish_covered_frames(series, timeout_min, clock, &mut self.due, out);
            if let Some(registration) = &series.registration {
                registered.push(NewRegistration {
                    key: registration.key(name),
                    path: series.path.clone(),
                    received_at: registration.received_at,
                });
            }
        }
        registered
    }

    /// Copies the new arrivals of the host's series to the registrations of their paths, and closes the registrations
    /// of the paths on which nothing has arrived within the timeout.
    pub(super) fn update_path_registrations(
        &mut self,
        name: &str,
        watermarks: &mut Watermarks,
        out: &mut Publication,
    ) {
        let timeout_min = self.timeout_min();
        for series in &mut self.series {
            if let Some(arrived_at) = series.new_arrival.take()
                && let Some(registration) = &series.registration
            {
                let replaced = record_path_arrival(
                    &mut self.path_registrations,
                    registration,
                    arrived_at,
                    watermarks,
                );
                if let Some(replaced) = replaced {
                    watermarks.close(name, replaced, out);
                }
            }
        }
        // While the host's most frequent frames are being stored, a slower series records each arrival on its own.
        let is_over = |path: &mut Registration| {
            watermarks.is_overdue(path) || watermarks.timeout(path) > Some(timeout_min)
        };
        let ended: Vec<Registration> = self.path_registrations.extract_if(.., is_over).collect();
        for path in ended {
            watermarks.close(name, path, out);
        }
    }

    /// The IDs of the watermarks that the host's path registrations of this epoch follow. Late paths follow none.
    pub(super) fn followed_watermarks(&self, epoch: i64) -> impl Iterator<Item = i64> {
        self.path_registrations
            .iter()
            .filter(move |path| path.epoch == epoch && path.is_following())
            .map(|path| path.watermark)
    }

    pub(super) fn has_due_samples(&self) -> bool {
        !self.due.frames.is_empty()
    }

    /// Whether the sequence numbers of some kept frames are still to be recorded in `ha_seen`.
    pub(super) fn has_unrecorded_frames(&self) -> bool {
        // `last` is 0 only for an empty set, because no kept frame has the sequence number 0.
        self.due.seqs.last() > 0
    }

    /// Hands a copy of the due samples to the open transaction, unless `is_deferred` postpones them. The original stays
    /// here until [`Self::on_commit`], because the transaction may fail.
    pub(super) fn claim_due_samples(
        &mut self,
        is_deferred: impl Fn(&DueSamples) -> bool,
    ) -> Option<DueSamples> {
        if is_deferred(&self.due) {
            self.is_due_being_stored = false;
            return None;
        }
        self.is_due_being_stored = true;
        Some(self.due.clone())
    }

    /// How often, and until when, any series has seen the reading `stored` repeated before the reading `next`.
    pub(super) fn repeat_before(
        &self,
        stored: ReadingOrder,
        next: ReadingOrder,
        clock: Clock,
    ) -> Option<Repeated> {
        self.series
            .iter()
            .filter_map(|series| series.repeat_before(stored, next, clock))
            .reduce(Repeated::max)
    }
}

/// Records the arrival of a series' frame in the registration of its path, which is added if it is missing.
///
/// A path follows the watermark with the shortest timeout. If the series has a shorter one, the path's registration is
/// replaced, and the old one is returned to be closed.
fn record_path_arrival(
    paths: &mut Vec<Registration>,
    series: &Registration,
    arrived_at: i64,
    watermarks: &Watermarks,
) -> Option<Registration> {
    let existing = paths
        .iter_mut()
        .find(|path| watermarks.have_same_path(path, series));
    let Some(path) = existing else {
        paths.push(Registration::of_path(
            series.watermark,
            series.epoch,
            arrived_at,
        ));
        return None;
    };
    path.received_at = path.received_at.max(arrived_at);
    if watermarks.timeout(series) >= watermarks.timeout(path) {
        return None;
    }
    let replacement = Registration::of_path(series.watermark, series.epoch, path.received_at);
    Some(std::mem::replace(path, replacement))
}

/// Finds or adds the series of a frame. None if the host has too many.
fn find_or_add_series<'s>(
    all: &'s mut Vec<Series>,
    frame: &RepeatedFrame,
    downsampling: Downsampling,
) -> Option<&'s mut Series> {
    let index = match position_of(all, frame, |series| series.path == frame.path) {
        Ok(index) => index,
        Err(_) if all.len() >= SERIES_MAX => return None,
        Err(index) => {
            // Grow by one series only, since `insert` would reserve room for more on every host.
            all.reserve_exact(1);
            all.insert(index, Series::new(frame, downsampling));
            index
        }
    };
    all.get_mut(index)
}

/// The index of a wanted series with the frame's layout, or else the index at which to insert one.
fn position_of(
    all: &[Series],
    frame: &RepeatedFrame,
    is_wanted: impl Fn(&Series) -> bool,
) -> Result<usize, usize> {
    let first = all.partition_point(|series| series.layout < frame.layout);
    let mut of_layout = all
        .iter()
        .skip(first)
        .take_while(|series| series.layout == frame.layout);
    of_layout
        .position(is_wanted)
        .map(|offset| first + offset)
        .ok_or(first)
}

/// Moves the frames that a series' registration accounts for into the publication. `timeout_min` is the timeout of the
/// host's most frequent series.
fn publish_covered_frames(
    series: &mut Series,
    timeout_min: i64,
    clock: Clock,
    due: &mut DueSamples,
    out: &mut Publication,
) {
    let epoch = series.epoch;
    let timing = series.timing;
    for kept in series.take_covered_frames(clock) {
        let is_new = due.add_seqs(epoch, &kept.frame);
        let received_at = clock.to_database_time(kept.summary.last_arrival);
        let prompts_recording = kept.prompts_recording && timing.timeout == timeout_min;
        if is_new && (kept.begins_period || prompts_recording) {
            due.add_frame(&kept, received_at);
        }
        let KeptFrame { frame, summary, .. } = kept;
        out.arrivals.push(Arrival {
            frame,
            is_copy: !is_new,
            order: ReadingOrder {
                epoch,
                seq: summary.last_seq,
            },
            observed_at: summary.observed_at,
            received_at,
            timing,
        });
    }
}
