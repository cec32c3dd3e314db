//! Keeps unchanged frames in memory, and decides which few rows account for them.
//!
//! A *series* is one kind of frame of one host, on one path; an instance poll counts as one frame. Once it has repeated itself for a few seconds, the
//! collector looks for a frame of the series that is the stored current state, its *base*. It registers the base's
//! sequence numbers in `ha_steady`, and stops storing the series. One row of `ha_watermark` then records when all
//! series of a path last arrived.
//!
//! ```text
//!                  base found                  late
//!  stored as usual ─────────► on the watermark ────► with its own time
//!        ▲                        │      ▲                │    │
//!        │  changed, overdue,     │      └──── on time ───┘    │
//!        └─ superseded, or due ◄──┴────────────────────────────┘
//!           for a checkpoint
//! ```
//!
//! The receiver hands frames in as they arrive, so a slow or unavailable database interrupts no series.
//!
//! A *registration* is a collector's record in `ha_steady` that it keeps receiving a base. A *publication* is one
//! transaction that writes the registrations and advances the watermarks. A frame in memory is *pending* until a
//! publication has recorded its arrival, and is then *accounted for*.
//!
//! A registration names readings, not states. It no longer applies to a state once a newer reading of that state is
//! stored, so a collector that missed a change cannot keep the old value current. Every collector accounts for what it
//! receives itself, and readers take the maximum, so losing a collector needs no takeover.
//!
//! Times are Unix microseconds by the database's clock, unless stated otherwise.
//!
//! Pure: no I/O and no clock.

mod due;
mod frame;
mod host;
mod instance_poll;
mod series;
mod state_set;
mod stored;
mod watermark;

use std::ops::RangeInclusive;

use foldhash::HashMap;
use ha_model::Received;
use ha_wire::RepeatedFrame;

pub(crate) use self::due::DueSamples;
pub(crate) use self::host::Arrival;
use self::host::Host;
use self::instance_poll::{IncompletePoll, split_polls};
pub(crate) use self::state_set::Interruption;
pub(crate) use self::stored::{
    Repeated, StoredHost, StoredReadings, StoredRegistration, repeats_of,
};
use self::watermark::{Cadence, Watermarks};
pub(crate) use self::watermark::{RegistrationRow, RowKey, Watermark, WatermarkState};
use super::history::downsampling::Downsampling;
use super::rows::{AgentReading, ReadingOrder};

/// The number of sequence numbers in a block. A registration has one row for each block that its base touches. SQL can
/// then find the registrations of a reading by comparing block numbers for equality, without searching ranges.
pub(crate) const BLOCK_READINGS: i64 = 64;

/// The block number that marks the registration of a whole path. Such a registration has no base, and records only when
/// anything last arrived from the host on that path.
pub(crate) const PATH_BLOCK: i64 = -1;

/// The registrations of the hosts in a batch.
pub(crate) type RegisteredHosts = HashMap<String, StoredHost>;

/// The first and last sequence number in the row of such a registration. No frame with this number is registered.
const WHOLE_PATH_SEQ: i64 = 0;

/// A reading's timeout is this many polling intervals.
const INTERVALS_PER_TIMEOUT: i64 = 3;

/// How many frames all series together keep while the database is slow or unavailable, at about 1 kB each.
const PENDING_MAX: usize = 32_768;
/// How many frames each series may keep even if its equal share of [`PENDING_MAX`] is smaller.
const PENDING_PER_SERIES: usize = 4;

/// The maximum number of frames that wait for the end of a publication, or to be stored after one. A fleet of 2,000
/// hosts sends that many in about six seconds.
const HELD_MAX: usize = 65_536;

/// How far the database's clock may go back without voiding the watermarks. The servers of a cluster differ by less.
const CLOCK_SLACK_MICROS: i64 = 500_000;

/// The database's clock, and how far it is ahead of this machine's.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    pub(crate) now: i64,
    pub(crate) ahead: i64,
}

impl Clock {
    /// Converts a time from this machine's clock to the database's, capped at `now`.
    fn to_database_time(self, local: i64) -> i64 {
        local.saturating_add(self.ahead).min(self.now)
    }
}

/// The numbers of readings that were neither stored nor accounted for.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dropped {
    /// Readings of incomplete instance polls that only repeated a complete one.
    pub(crate) copies: usize,
    /// Readings that were dropped because the database did not keep up, and that a later frame repeats.
    pub(crate) repeats: usize,
    /// Dropped readings that may have been due as history samples.
    pub(crate) samples: usize,
}

impl Dropped {
    /// Adds the counts of `other`, and resets them.
    fn take_from(&mut self, other: &mut Dropped) {
        self.copies += std::mem::take(&mut other.copies);
        self.repeats += std::mem::take(&mut other.repeats);
        self.samples += std::mem::take(&mut other.samples);
    }
}

/// What one transaction must write and record.
#[derive(Debug, Default)]
pub(crate) struct Publication {
    pub(crate) rows: Vec<RegistrationRow>,
    /// The watermarks that are new or have advanced.
    pub(crate) watermarks: Vec<Watermark>,
    pub(crate) new_watermarks: Vec<Watermark>,
    /// The frames that the rows account for.
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) dropped: Dropped,
}

/// An input that arrived during a publication. It is applied afterwards, because the series must not change meanwhile.
#[derive(Debug)]
enum Input {
    Frame(RepeatedFrame),
    Interruption(Interruption),
}

/// The frames that one collector does not store.
///
/// The receiver calls [`Self::keep_or_forward`] for each frame. About once a second, the writer runs a publication:
///
/// 1. [`Self::pause`] freezes the series, and [`Self::end_incomplete_poll`] disposes of the remains of instance polls.
/// 2. [`Self::record_arrivals`] accounts for the pending frames of the registered series.
/// 3. [`Self::register`] registers the series that have found a base.
/// 4. [`Self::advance_watermarks`] computes the remaining rows to write.
/// 5. [`Self::claim_due_samples`] supplies the samples for history.
/// 6. [`Self::on_commit`] follows a commit, and [`Self::forget_registrations`] a failure.
/// 7. [`Self::resume`] applies what has arrived meanwhile.
#[derive(Debug, Default)]
pub(crate) struct QuietFrames {
    /// None while every frame must be stored.
    downsampling: Option<Downsampling>,
    hosts: HashMap<String, Host>,
    /// The total number of series of all hosts.
    series_count: usize,
    watermarks: Watermarks,
    /// Frames that were pending, but must now be stored as usual, for example because their series found no base.
    frames_to_store: Vec<RepeatedFrame>,
    /// During a publication, the inputs that have arrived since it began. None between publications.
    paused_inputs: Option<Vec<Input>>,
    dropped: Dropped,
    /// The time of the latest publication.
    published_at: i64,
    /// Whether the next publication is the last.
    is_closing: bool,
}

/// Taking frames in.
impl QuietFrames {
    /// Starts keeping frames with this downsampling, or stops if it is None. When the setting changes, all series are
    /// forgotten, and their kept frames are handed to [`Self::take_frames_to_store`].
    pub(crate) fn configure(&mut self, downsampling: Option<Downsampling>) {
        if self.downsampling != downsampling {
            self.downsampling = downsampling;
            self.forget_registrations();
            for (_, host) in self.hosts.drain() {
                self.frames_to_store.extend(host.into_pending());
            }
        }
    }

    /// Either keeps a frame in memory, or forwards it. Returns the forwarded frames, which the caller must store. They
    /// may include earlier frames of the same host, oldest first.
    pub(crate) fn keep_or_forward(&mut self, frame: RepeatedFrame) -> Vec<RepeatedFrame> {
        let mut to_store = Vec::new();
        let Some(downsampling) = self.downsampling else {
            to_store.push(frame);
            return to_store;
        };
        // The series must not change during a publication.
        if let Some(queue) = &mut self.paused_inputs {
            if queue.len() < HELD_MAX {
                queue.push(Input::Frame(frame));
            } else {
                to_store.push(frame);
            }
            return to_store;
        }
        let pending_max = PENDING_PER_SERIES.max(PENDING_MAX / self.series_count.max(1));
        // Look the host up first, because `entry` needs a copy of its name.
        let host = match self.hosts.get_mut(&frame.reporter) {
            Some(host) => host,
            None => self.hosts.entry(frame.reporter.clone()).or_default(),
        };
        let series_before = host.series_count();
        host.keep_or_forward(frame, downsampling, pending_max, &mut to_store);
        self.series_count += host.series_count() - series_before;
        split_polls(to_store)
    }

    /// Handles a frame that is stored without passing through [`Self::keep_or_forward`], such as one that reports a
    /// change. The runs of older series that report one of its states on the same path end. Returns their kept frames,
    /// which must be stored before that frame to keep the host's readings in order.
    pub(crate) fn interrupt(&mut self, by: Interruption) -> Vec<RepeatedFrame> {
        let mut to_store = Vec::new();
        if let Some(queue) = &mut self.paused_inputs {
            if queue.len() < HELD_MAX {
                queue.push(Input::Interruption(by));
            }
        } else if let Some(host) = self.hosts.get_mut(&by.reporter) {
            host.interrupt(&by, &mut to_store);
        }
        split_polls(to_store)
    }
}

/// The steps of a publication, in order.
impl QuietFrames {
    /// Begins a publication. The series do not change until [`Self::resume`], so that its steps see the same frames.
    pub(crate) fn pause(&mut self) {
        self.paused_inputs.get_or_insert_default();
    }

    /// The instance polls whose remaining frames are overdue.
    pub(crate) fn incomplete_polls(&self, clock: Clock) -> Vec<IncompletePoll> {
        let now = if self.is_closing {
            i64::MAX
        } else {
            clock.now - clock.ahead
        };
        let polls = self.hosts.values().flat_map(Host::arriving_polls);
        polls.filter_map(|poll| poll.overdue(now)).collect()
    }

    /// Drops the frames of such a poll if they are redundant, and otherwise has them stored.
    pub(crate) fn end_incomplete_poll(&mut self, poll: &IncompletePoll, is_redundant: bool) {
        let Some(host) = self.hosts.get_mut(&poll.reporter) else {
            return;
        };
        let frames = host.take_poll_frames(&poll.path);
        if is_redundant {
            self.dropped.copies += poll.readings.len();
        } else {
            host.forward_poll_frames(frames, &mut self.frames_to_store);
        }
    }

    /// Has instance polls stored whose first history samples were deferred, until they exceed `budget`.
    pub(crate) fn forward_for_first_samples(&mut self, mut budget: usize) {
        for host in self.hosts.values_mut() {
            host.forward_for_first_samples(&mut budget, &mut self.frames_to_store);
        }
    }

    /// Accounts for the kept frames of registered series, and ends the registrations that are over. Returns the hosts
    /// that need a base.
    pub(crate) fn record_arrivals(&mut self, clock: Clock, out: &mut Publication) -> Vec<String> {
        self.published_at = clock.now;
        out.dropped.take_from(&mut self.dropped);
        let mut needing_base = Vec::new();
        for (name, host) in &mut self.hosts {
            host.record_arrivals(name, clock, &mut self.watermarks, out);
            if host.wants_base(clock) {
                needing_base.push(name.clone());
            }
        }
        needing_base
    }

    /// Registers those series of a host whose base is its stored state. Returns the stored rows that have become
    /// useless.
    pub(crate) fn register(
        &mut self,
        name: &str,
        stored: &StoredHost,
        readings: &StoredReadings,
        clock: Clock,
        new_id: &mut impl FnMut() -> i64,
        out: &mut Publication,
    ) -> Vec<RowKey> {
        let Some(host) = self.hosts.get_mut(name) else {
            return Vec::new();
        };
        let mut watermark =
            |path: &str, cadence: Cadence| self.watermarks.find_or_add(path, cadence, &mut *new_id);
        let registered = host.register(stored.epoch, readings, clock, &mut watermark, name, out);
        stored.obsolete_registrations(readings, &registered, clock.now)
    }

    /// Advances the watermarks, and rewrites the registrations that have become late or are on time again. Kept frames
    /// that no registration accounts for are handed to [`Self::take_frames_to_store`], to be stored as usual.
    pub(crate) fn advance_watermarks(&mut self, clock: Clock, out: &mut Publication) {
        for (name, host) in &mut self.hosts {
            host.forward_pending(&mut self.frames_to_store);
            host.update_path_registrations(name, &mut self.watermarks, out);
        }
        let registrations = self.hosts.iter_mut().flat_map(|(name, host)| {
            host.registrations()
                .map(move |registration| (name.as_str(), registration))
        });
        self.watermarks.publish(registrations, clock.now, out);
    }

    /// The hosts whose kept frames include a history sample, or whose sequence numbers must be recorded.
    pub(crate) fn hosts_with_due_samples(&self) -> Vec<String> {
        let hosts = self.hosts.iter().filter(|(_, host)| {
            host.has_due_samples() || (self.is_closing && host.has_unrecorded_frames())
        });
        hosts.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the history samples that are due for a host, unless `is_deferred` postpones them. The returned samples
    /// count as stored once the publication is confirmed.
    pub(crate) fn claim_due_samples(
        &mut self,
        host: &str,
        is_deferred: impl Fn(&DueSamples) -> bool,
    ) -> Option<DueSamples> {
        self.hosts.get_mut(host)?.claim_due_samples(is_deferred)
    }

    /// Discards what the committed publication has written, and forgets the hosts of which nothing remains.
    pub(crate) fn on_commit(&mut self) {
        self.hosts.retain(|_, host| {
            host.on_commit();
            !host.is_empty()
        });
        self.series_count = self.hosts.values().map(Host::series_count).sum();
    }

    /// Forgets all watermarks and registrations, because it is uncertain what the database holds, as after a failed
    /// transaction. Their rows need no cleanup: they stop advancing, and so claim only arrivals that did happen. Each
    /// series then registers again.
    pub(crate) fn forget_registrations(&mut self) {
        self.watermarks = Watermarks::default();
        self.hosts.values_mut().for_each(Host::forget_registrations);
    }

    /// Takes in the frames that have arrived during a publication.
    pub(crate) fn resume(&mut self) {
        for input in self.paused_inputs.take().unwrap_or_default() {
            let to_store = match input {
                Input::Frame(frame) => self.keep_or_forward(frame),
                Input::Interruption(by) => self.interrupt(by),
            };
            self.frames_to_store.extend(to_store);
        }
        // The writer fetches no frames while its publications fail, so drop the oldest beyond the limit.
        let excess = self.frames_to_store.len().saturating_sub(HELD_MAX);
        for frame in self.frames_to_store.drain(..excess) {
            self.dropped.samples += frame.measurements.len();
        }
    }

    /// Takes the frames that must be stored after all.
    pub(crate) fn take_frames_to_store(&mut self) -> Vec<RepeatedFrame> {
        split_polls(std::mem::take(&mut self.frames_to_store))
    }

    /// Announces the last publication before the collector stops. That publication records the sequence numbers of all
    /// kept frames in `ha_seen`, so that a later collector recognises a replay of any of them as a duplicate.
    pub(crate) fn announce_last_publication(&mut self) {
        self.is_closing = true;
    }
}

/// Comparing the registrations in memory with those in the database.
impl QuietFrames {
    /// The watermarks that the database should hold. None if its clock was set back.
    pub(crate) fn expected_watermarks(&self, clock: Clock) -> Option<Vec<WatermarkState>> {
        let was_clock_set_back = clock.now < self.published_at - CLOCK_SLACK_MICROS;
        if was_clock_set_back {
            return None;
        }
        Some(self.watermarks.written_states())
    }

    /// The registrations on one watermark.
    pub(crate) fn registration_keys(&self, watermark: i64) -> Vec<RowKey> {
        let keys = self.hosts.iter().flat_map(|(name, host)| host.keys(name));
        keys.filter(|key| key.watermark == watermark).collect()
    }

    /// Ends a registration whose rows another transaction has closed or deleted.
    pub(crate) fn revoke(&mut self, key: &RowKey) {
        if let Some(host) = self.hosts.get_mut(&key.reporter) {
            host.revoke(key, &mut self.watermarks);
        }
    }
}

/// Queries of the writer, which cannot see the frames in memory in any table.
impl QuietFrames {
    /// The number of hosts that send unchanged frames.
    pub(crate) fn host_count(&self) -> usize {
        self.hosts.len()
    }

    /// Whether a publication could write anything, or yield frames to store.
    pub(crate) fn has_work(&self) -> bool {
        !self.frames_to_store.is_empty() || self.hosts.values().any(Host::has_work)
    }

    /// The number of kept readings that no row accounts for yet.
    pub(crate) fn pending_readings(&self) -> usize {
        let forwarded: usize = self
            .frames_to_store
            .iter()
            .map(|frame| frame.measurements.len())
            .sum();
        let kept: usize = self.hosts.values().map(Host::pending_readings).sum();
        forwarded + kept
    }

    /// When a reading's run of unchanged frames began. None unless some of those frames were dropped from memory while
    /// the database was slow. Without this time, the writer would take the missing frames for an outage of the host.
    pub(crate) fn start_of_unchanged_run(
        &self,
        message: &Received,
        reading: &AgentReading<'_>,
        clock: Clock,
    ) -> Option<i64> {
        let since = self
            .hosts
            .get(reading.reporter)?
            .start_of_unchanged_run(message, reading.order)?;
        Some(clock.to_database_time(since))
    }

    /// History stores the first frame of each period. If that frame was an unchanged one, returns its sequence numbers,
    /// so that the writer does not store `reading` as a second sample of the same period.
    pub(crate) fn first_frame_of_period(
        &self,
        message: &Received,
        reading: &AgentReading<'_>,
    ) -> Option<RangeInclusive<i64>> {
        let summary = self
            .hosts
            .get(reading.reporter)?
            .first_frame_of_period(message, reading.order)?;
        let is_earlier = self.downsampling?.differ_in_period(
            reading.reporter,
            summary.observed_at,
            reading.observed_at.unix_micros(),
        );
        // The frame is of no use if it began an earlier period, or if a range cannot describe its sequence numbers.
        if is_earlier || !summary.is_consecutive {
            return None;
        }
        Some(summary.seqs())
    }

    /// The latest repeat of a stored reading that this collector received before the reading `next`.
    pub(crate) fn repeat_before(
        &self,
        stored: ReadingOrder,
        next: &AgentReading<'_>,
        clock: Clock,
    ) -> Option<Repeated> {
        self.hosts
            .get(next.reporter)?
            .repeat_before(stored, next.order, clock)
    }

    /// Whether a reading from RabbitMQ's history queue is a copy of one that was kept, and is no history sample.
    pub(crate) fn has_kept_from_broker(&self, reading: &AgentReading<'_>) -> bool {
        let host = self.hosts.get(reading.reporter);
        host.is_some_and(|host| host.has_kept_from_broker(reading.order))
    }

    /// Whether this collector accounts for unchanged frames of this run of an agent.
    pub(crate) fn follows(&self, reporter: &str, epoch: i64) -> bool {
        let host = self.hosts.get(reporter);
        host.is_some_and(|host| host.followed_watermarks(epoch).next().is_some())
    }

    /// Whether the writer can skip recording in `ha_path` that a reading arrived over this path.
    ///
    /// It can if a watermark already records more frequent arrivals of the same host on that path. For example, a poll
    /// every 30 s adds nothing to a heartbeat every second. A shorter timeout means more frequent arrivals.
    pub(crate) fn is_path_already_recorded(&self, path: &str, reading: &AgentReading<'_>) -> bool {
        let Some(host) = self.hosts.get(reading.reporter) else {
            return false;
        };
        host.followed_watermarks(reading.order.epoch)
            .filter_map(|id| self.watermarks.get(id))
            .any(|watermark| {
                watermark.path == path && watermark.cadence.timeout < reading.timeout_micros
            })
    }
}
