//! Holds what a collector keeps in memory about one host whose readings do not change.
//!
//! A *frame* is a datagram with the readings of one poll, and a *path* is the publisher URL over which it arrives. A
//! *series* is one kind of frame on one path. Its *base* is a frame that the database holds as the current state. A
//! *registration* records in the database that the base keeps being repeated, so that the repeats need not be stored.
//! It follows a *watermark*, one row with the last arrival time of many registrations.
//!
//! The receiver hands each frame to [`Host::keep`]. About once a second, a transaction called a *publication* records
//! the arrivals of the kept frames, which are then *accounted for*. It calls [`Host::advance`], [`Host::register`] and
//! [`Host::update_paths`], and ends with [`Host::confirm`] or [`Host::abandon`].
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;

use ha_model::{Received, UtcTime};
use ha_wire::RepeatedFrame;

use super::series::{KeptFrame, Poll, Series, Timing};
use super::state_set::Interruption;
use super::stored::{NewRegistration, Repeated, StoredReadings};
use super::watermark::{Registration, RowKey, Watermarks};
use super::{Clock, Publication};
use crate::plan::history::downsampling::Downsampling;
use crate::plan::rows::{AgentReading, ReadingOrder};
use crate::plan::seq_set::{MAX_GAPS, SeqSet};

/// The maximum number of series per host. An observer of 10,000 hosts sends 850 frames on each path. Further frames are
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
            observer: &self.frame.observer,
            order: self.order,
            volume: 0.0,
            observed_at: UtcTime::from_unix_micros(self.observed_at),
            received_at: self.received_at,
            unbroken_since: None,
            interval: self.timing.interval,
            believed_for: self.timing.believed_for,
        }
    }
}

/// What must still be written for a host's kept frames: the samples that are due for history, and the sequence numbers
/// for `ha_seen`, by which later copies are recognised as duplicates.
#[derive(Debug, Clone, Default)]
pub(crate) struct DueSamples {
    pub(crate) epoch: i64,
    /// The frames that began a history period.
    pub(crate) frames: Vec<Arc<RepeatedFrame>>,
    /// When the first of them arrived.
    pub(crate) since: i64,
    /// The sequence numbers of all frames that were accounted for since `ha_seen` was last written for them.
    pub(crate) seqs: SeqSet,
}

/// What a collector keeps in memory about one host.
#[derive(Debug, Default)]
pub(super) struct Host {
    series: Vec<Series>,
    /// The registrations that record when anything last arrived from the host, one for each path and epoch. Each
    /// follows the watermark with the shortest timeout among the path's series. A watermark with a longer timeout would
    /// keep reporting that a dead host may have been seen.
    paths: Vec<Registration>,
    /// The registrations whose rows are still to be closed.
    ended: Vec<Registration>,
    /// The history samples and sequence numbers that must still be stored.
    due: DueSamples,
    /// Whether the open transaction has taken `due`, which must then be cleared once that transaction has committed.
    is_due_being_stored: bool,
}

impl Host {
    /// Hands a frame to its series, which keeps at most `pending_max` frames. The frames that must be stored are added
    /// to `to_store`, oldest first.
    pub(super) fn keep(
        &mut self,
        frame: RepeatedFrame,
        downsampling: Downsampling,
        pending_max: usize,
        to_store: &mut Vec<RepeatedFrame>,
    ) {
        // A host with two paths sends each frame about its instances twice. The second copy would only show that its
        // path works, so it is dropped if another series on that path already shows this.
        let is_path_proven = self
            .series
            .iter()
            .any(|series| series.proves_path_delivers(&frame.path));
        if is_path_proven
            && let Some(series) = self
                .series
                .iter_mut()
                .find(|series| series.has_copy_of(&frame))
        {
            series.dropped.copies += frame.measurements.len();
            return;
        }
        let Some(series) = find_or_add_series(&mut self.series, &frame, downsampling) else {
            to_store.push(frame);
            return;
        };
        self.ended
            .extend(series.keep(frame, downsampling, pending_max, to_store));

        // A frame that begins a new run interrupts the other series that report one of its states. The frames that
        // those series have kept are older, so they must be stored before it.
        if let Some(last) = to_store.last()
            && let Some(interruption) = series.interruption(&last.observer)
        {
            let frame = to_store.pop();
            self.interrupt(&interruption, to_store);
            to_store.extend(frame);
        }
    }

    /// Interrupts the series that the frame `by` supersedes, and adds their kept frames to `to_store`.
    pub(super) fn interrupt(&mut self, by: &Interruption, to_store: &mut Vec<RepeatedFrame>) {
        for series in &mut self.series {
            self.ended.extend(series.interrupt(by, to_store));
        }
    }

    /// See [`Series::unbroken_since`].
    pub(super) fn unbroken_since(&self, message: &Received, order: ReadingOrder) -> Option<i64> {
        self.series
            .iter()
            .find_map(|series| series.unbroken_since(message, order))
    }

    /// The newest [`Series::period_start`] among all series.
    pub(super) fn period_start(&self, message: &Received, next: ReadingOrder) -> Option<Poll> {
        self.series
            .iter()
            .filter_map(|series| series.period_start(message, next))
            .max_by_key(|poll| poll.last_seq)
    }

    pub(super) fn series_count(&self) -> usize {
        self.series.len()
    }

    pub(super) fn has_work(&self) -> bool {
        !self.series.is_empty() || !self.paths.is_empty()
    }

    pub(super) fn pending_readings(&self) -> usize {
        self.series.iter().map(Series::pending_readings).sum()
    }

    /// Moves all kept frames to `to`, to be stored as usual.
    pub(super) fn return_pending(&mut self, to: &mut Vec<RepeatedFrame>) {
        for series in &mut self.series {
            series.return_pending(to);
        }
    }

    pub(super) fn into_pending(mut self) -> Vec<RepeatedFrame> {
        let mut frames = Vec::new();
        self.return_pending(&mut frames);
        frames
    }

    /// Drops all registrations without a write, because it is uncertain what the database holds.
    pub(super) fn abandon(&mut self) {
        self.paths = Vec::new();
        self.ended = Vec::new();
        self.is_due_being_stored = false;
        // Rebuild `due`. Its sequence numbers must include those of every due sample, or another collector would store
        // that sample too. They must not include a frame that is pending again, because that frame would then be
        // dropped as a duplicate.
        for pending in self.series.iter_mut().filter_map(Series::abandon) {
            self.due
                .frames
                .retain(|frame| seqs_of(frame).ne(seqs_of(&pending)));
        }
        self.due.seqs = SeqSet::default();
        for seq in self.due.frames.iter().flat_map(|frame| seqs_of(frame)) {
            self.due.seqs.insert(seq);
        }
    }

    /// Records that the latest publication is committed. Returns whether the host must still be remembered.
    pub(super) fn confirm(&mut self) -> bool {
        self.series.iter_mut().for_each(Series::confirm);
        if std::mem::take(&mut self.is_due_being_stored) {
            self.due = DueSamples::default();
        }
        self.has_work() || !self.ended.is_empty()
    }

    /// The keys of all registrations, including those that have ended but are not closed yet.
    pub(super) fn keys<'h>(&'h self, name: &'h str) -> impl Iterator<Item = RowKey> + 'h {
        let of_series = self
            .series
            .iter()
            .filter_map(|series| series.registration.as_ref());
        of_series
            .chain(&self.paths)
            .chain(&self.ended)
            .map(move |registration| registration.key(name))
    }

    /// The active registrations of the host's series and paths.
    pub(super) fn registrations(&mut self) -> impl Iterator<Item = &mut Registration> {
        let of_series = self
            .series
            .iter_mut()
            .filter_map(|series| series.registration.as_mut());
        of_series.chain(&mut self.paths)
    }

    /// Drops a registration without closing its rows, because another transaction has ended it.
    pub(super) fn revoke(&mut self, key: &RowKey, watermarks: &mut Watermarks) {
        let has_key = |registration: &mut Registration| registration.has_key(key);
        let of_series = self
            .series
            .iter_mut()
            .filter_map(|series| series.registration.take_if(has_key));
        let of_paths = self.paths.extract_if(.., has_key);
        let ended = self.ended.extract_if(.., has_key);
        for registration in of_series.chain(of_paths).chain(ended) {
            watermarks.remove(&registration);
        }
    }

    /// Accounts for the kept frames of registered series, and closes the registrations that are over.
    pub(super) fn advance(
        &mut self,
        name: &str,
        clock: Clock,
        watermarks: &mut Watermarks,
        out: &mut Publication,
    ) {
        for series in &mut self.series {
            publish_covered_frames(series, clock, &mut self.due, out);
            out.dropped.take_from(&mut series.dropped);
            // A frame that is still pending was taken after the base's next checkpoint. The registration then ends, so
            // that the frame is stored and can become the new base.
            let is_checkpoint_due = series.pending_readings() > 0;
            let ended = series
                .registration
                .take_if(|registration| is_checkpoint_due || watermarks.is_overdue(registration));
            self.ended.extend(ended);
        }
        for registration in self.ended.drain(..) {
            // The last arrival of an ended series is also an arrival on its path.
            for path in &mut self.paths {
                if watermarks.share_path(path, &registration) {
                    path.received_at = path.received_at.max(registration.received_at);
                }
            }
            watermarks.close(name, registration, out);
        }
        self.series.retain(|series| !series.is_over(clock));
    }

    pub(super) fn wants_base(&self, clock: Clock) -> bool {
        self.series.iter().any(|series| series.wants_base(clock))
    }

    /// Registers each series that needs a base and finds one in `readings`, and returns the new registrations. `epoch`
    /// is the host's current epoch in the database. `watermark` returns the watermark ID for a path and a timeout.
    pub(super) fn register(
        &mut self,
        epoch: Option<i64>,
        readings: &StoredReadings,
        clock: Clock,
        watermark: &mut impl FnMut(&str, i64) -> Option<i64>,
        name: &str,
        out: &mut Publication,
    ) -> Vec<NewRegistration> {
        let mut registered = Vec::new();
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
            if !series.register(stored, clock, &mut *watermark) {
                continue;
            }
            publish_covered_frames(series, clock, &mut self.due, out);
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

    /// Adds the new arrivals of the host's series to the registrations of their paths.
    pub(super) fn update_paths(
        &mut self,
        name: &str,
        watermarks: &mut Watermarks,
        out: &mut Publication,
    ) {
        for series in &mut self.series {
            let Some(at) = series.completed_at.take() else {
                continue;
            };
            let Some(series_registration) = &series.registration else {
                continue;
            };
            let mut new_path =
                Registration::of_path(series_registration.watermark, series_registration.epoch);
            let mut paths = self.paths.iter_mut();
            let Some(path) = paths.find(|path| watermarks.share_path(path, series_registration))
            else {
                new_path.received_at = at;
                self.paths.push(new_path);
                continue;
            };
            path.received_at = path.received_at.max(at);
            // A path follows the watermark with the shortest timeout.
            if watermarks.timeout(series_registration) < watermarks.timeout(path) {
                new_path.received_at = path.received_at;
                watermarks.close(name, std::mem::replace(path, new_path), out);
            }
        }
        let overdue: Vec<Registration> = self
            .paths
            .extract_if(.., |path| watermarks.is_overdue(path))
            .collect();
        for path in overdue {
            watermarks.close(name, path, out);
        }
    }

    /// The IDs of the watermarks that the host's path registrations of this epoch follow. Late paths follow none.
    pub(super) fn punctual_paths(&self, epoch: i64) -> impl Iterator<Item = i64> {
        self.paths
            .iter()
            .filter(move |path| path.epoch == epoch && path.is_following())
            .map(|path| path.watermark)
    }

    pub(super) fn has_due_samples(&self) -> bool {
        !self.due.frames.is_empty()
    }

    /// Whether the sequence numbers of some kept frames are still to be recorded in `ha_seen`.
    pub(super) fn has_unrecorded_frames(&self) -> bool {
        self.due.seqs.last() > 0
    }

    /// Returns the due samples, unless `is_deferred` postpones them. They are cleared once the transaction is
    /// confirmed.
    pub(super) fn take_samples(
        &mut self,
        is_deferred: impl Fn(&DueSamples) -> bool,
    ) -> Option<DueSamples> {
        self.is_due_being_stored = !is_deferred(&self.due);
        self.is_due_being_stored.then(|| self.due.clone())
    }

    /// The latest [`Series::repeat_before`] among all series.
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

/// Finds or adds the series of a frame. None if the host has too many.
fn find_or_add_series<'s>(
    all: &'s mut Vec<Series>,
    frame: &RepeatedFrame,
    downsampling: Downsampling,
) -> Option<&'s mut Series> {
    let existing = all
        .iter()
        .position(|series| series.layout == frame.layout && series.path == frame.path);
    if let Some(index) = existing {
        return all.get_mut(index);
    }
    if all.len() >= SERIES_MAX {
        return None;
    }
    all.reserve_exact(1);
    all.push(Series::new(frame, downsampling));
    all.last_mut()
}

/// The sequence numbers of a frame's readings.
fn seqs_of(frame: &RepeatedFrame) -> impl Iterator<Item = u64> {
    frame
        .measurements
        .iter()
        .map(|(measurement, _)| measurement.seq)
}

/// Moves the frames that a series' registration accounts for into the publication.
fn publish_covered_frames(
    series: &mut Series,
    clock: Clock,
    due: &mut DueSamples,
    out: &mut Publication,
) {
    let epoch = series.epoch;
    let timing = series.timing();
    for kept in series.take_covered_frames(clock) {
        let KeptFrame {
            frame,
            poll,
            begins_period,
        } = kept;
        if due.epoch != epoch {
            *due = DueSamples {
                epoch,
                ..DueSamples::default()
            };
        }
        // A frame without a new sequence number has already arrived on another path.
        let mut is_copy = true;
        for seq in seqs_of(&frame) {
            if due.seqs.insert(seq) {
                is_copy = false;
            }
        }
        due.seqs.close_gaps(MAX_GAPS);
        let received_at = clock.convert(poll.completed_at);
        if begins_period && !is_copy {
            if due.frames.is_empty() {
                due.since = received_at;
            }
            due.frames.push(Arc::clone(&frame));
        }
        out.arrivals.push(Arrival {
            frame,
            is_copy,
            order: ReadingOrder {
                epoch,
                seq: poll.last_seq,
            },
            observed_at: poll.observed_at,
            received_at,
            timing,
        });
    }
}
