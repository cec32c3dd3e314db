//! Keeps unchanged frames in memory, and decides which few rows account for them.
//!
//! A *frame* is a datagram with the readings of one poll, and a *path* is the publisher URL over which it arrives. The
//! *current state* is the newest stored reading of each meter and resource.
//!
//! A *series* is one kind of frame of one host, on one path. Once it has repeated itself for a few seconds, the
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
//! transaction that writes the registrations and advances the watermarks. A frame is *accounted for* once a publication
//! has recorded its arrival. A publication calls these methods of [`QuietFrames`] in order: `pause`, `advance`,
//! `register`, `publish`, `take_samples`, then `confirm` after its commit or `abandon` after a failure, and `resume`.
//!
//! A registration names readings, not states. It no longer applies to a state once a newer reading of that state is
//! stored, so a collector that missed a change cannot keep the old value current. Every collector accounts for what it
//! receives itself, and readers take the maximum, so losing a collector needs no takeover.
//!
//! Times are Unix microseconds by the database's clock, unless stated otherwise.
//!
//! Pure: no I/O and no clock.

mod host;
mod series;
mod state_set;
mod stored;
mod watermark;

use std::ops::RangeInclusive;

use foldhash::HashMap;
use ha_model::Received;
use ha_wire::RepeatedFrame;

use self::host::Host;
pub(crate) use self::host::{Arrival, DueSamples};
pub(crate) use self::state_set::Interruption;
pub(crate) use self::stored::{Repeated, StoredHost, StoredReadings, StoredRow, repeats_of};
use self::watermark::Watermarks;
pub(crate) use self::watermark::{Bounds, RegistrationRow, RowKey, Watermark, WatermarkState};
use super::history::downsampling::Downsampling;
use super::rows::{AgentReading, ReadingOrder};

/// The number of sequence numbers in a block. A registration has one row for each block that its base touches. SQL can
/// then find the registrations of a reading by comparing block numbers for equality, without searching ranges.
pub(crate) const BLOCK_READINGS: i64 = 64;

/// The block number that marks the registration of a whole path. Such a registration has no base, and records only when
/// anything last arrived from the host on that path.
pub(crate) const PATH_BLOCK: i64 = -1;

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
    fn convert(self, local: i64) -> i64 {
        local.saturating_add(self.ahead).min(self.now)
    }
}

/// The numbers of readings that were neither stored nor accounted for.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dropped {
    /// Readings that had already arrived on another path.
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
    /// The watermarks that are new.
    pub(crate) created: Vec<Watermark>,
    /// The IDs and new bounds of the watermarks that have advanced.
    pub(crate) advanced: Vec<(i64, Bounds)>,
    /// The frames that the rows account for.
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) dropped: Dropped,
}

/// An input that arrived during a publication. It is applied afterwards, because the series must not change meanwhile.
#[derive(Debug)]
enum Held {
    Frame(RepeatedFrame),
    Interruption(Interruption),
}

/// The frames that one collector does not store.
#[derive(Debug, Default)]
pub(crate) struct QuietFrames {
    /// None while every frame must be stored.
    downsampling: Option<Downsampling>,
    hosts: HashMap<String, Host>,
    /// The total number of series of all hosts.
    series: usize,
    watermarks: Watermarks,
    /// Frames that were kept at first, but must now be stored as usual, for example because their series found no base.
    returned: Vec<RepeatedFrame>,
    /// During a publication, the frames that have arrived since it began.
    held: Option<Vec<Held>>,
    dropped: Dropped,
    /// The time of the latest publication.
    published_at: i64,
    /// Whether the next publication is the last.
    is_closing: bool,
}

impl QuietFrames {
    /// Starts keeping frames with this downsampling, or stops if it is None. When the setting changes, all series are
    /// forgotten, and their kept frames are handed to [`Self::take_returned`].
    pub(crate) fn configure(&mut self, downsampling: Option<Downsampling>) {
        if self.downsampling != downsampling {
            self.downsampling = downsampling;
            self.abandon();
            for (_, host) in self.hosts.drain() {
                self.returned.extend(host.into_pending());
            }
        }
    }

    /// Keeps a frame if it may need no storing. Returns the frames to store, which may include earlier ones of its
    /// host.
    pub(crate) fn keep(&mut self, frame: RepeatedFrame) -> Vec<RepeatedFrame> {
        let mut to_store = Vec::new();
        let Some(downsampling) = self.downsampling else {
            to_store.push(frame);
            return to_store;
        };
        // The series must not change during a publication.
        if let Some(held) = &mut self.held {
            if held.len() < HELD_MAX {
                held.push(Held::Frame(frame));
            } else {
                to_store.push(frame);
            }
            return to_store;
        }
        let pending_max = PENDING_PER_SERIES.max(PENDING_MAX / self.series.max(1));
        // Look the host up first, because `entry` needs a copy of its name.
        let host = match self.hosts.get_mut(&frame.observer) {
            Some(host) => host,
            None => self.hosts.entry(frame.observer.clone()).or_default(),
        };
        let series_before = host.series_count();
        host.keep(frame, downsampling, pending_max, &mut to_store);
        self.series += host.series_count() - series_before;
        to_store
    }

    /// Handles a frame that is stored without passing through [`Self::keep`], such as one that reports a change. The
    /// runs of older series that report one of its states on the same path end. Returns their kept frames, which must
    /// be stored before that frame to keep the host's readings in order.
    pub(crate) fn interrupt(&mut self, by: Interruption) -> Vec<RepeatedFrame> {
        let mut to_store = Vec::new();
        if let Some(held) = &mut self.held {
            if held.len() < HELD_MAX {
                held.push(Held::Interruption(by));
            }
        } else if let Some(host) = self.hosts.get_mut(&by.observer) {
            host.interrupt(&by, &mut to_store);
        }
        to_store
    }

    /// Since when a reading's value has arrived without a gap, if the frames that show this were dropped.
    pub(crate) fn unbroken_since(
        &self,
        message: &Received,
        reading: &AgentReading<'_>,
        clock: Clock,
    ) -> Option<i64> {
        let since = self
            .hosts
            .get(reading.observer)?
            .unbroken_since(message, reading.order)?;
        Some(clock.convert(since))
    }

    /// The sequence numbers of the unchanged frame that began a reading's history period.
    pub(crate) fn first_of_period(
        &self,
        message: &Received,
        reading: &AgentReading<'_>,
    ) -> Option<RangeInclusive<i64>> {
        let poll = self
            .hosts
            .get(reading.observer)?
            .period_start(message, reading.order)?;
        let is_earlier = self.downsampling?.differ_in_period(
            reading.observer,
            poll.observed_at,
            reading.observed_at.unix_micros(),
        );
        // The frame is of no use if it began an earlier period, or if a range cannot describe its sequence numbers.
        if is_earlier || !poll.is_consecutive {
            return None;
        }
        Some(poll.seqs())
    }

    /// Begins a publication. The series do not change until [`Self::resume`], so that its steps see the same frames.
    pub(crate) fn pause(&mut self) {
        self.held.get_or_insert_default();
    }

    /// Takes in the frames that have arrived during a publication.
    pub(crate) fn resume(&mut self) {
        for held in self.held.take().unwrap_or_default() {
            let to_store = match held {
                Held::Frame(frame) => self.keep(frame),
                Held::Interruption(by) => self.interrupt(by),
            };
            self.returned.extend(to_store);
        }
        // The returned frames are not taken while publications fail, so their number must be bounded.
        let excess = self.returned.len().saturating_sub(HELD_MAX);
        for frame in self.returned.drain(..excess) {
            self.dropped.samples += frame.measurements.len();
        }
    }

    /// The number of hosts that send unchanged frames.
    pub(crate) fn hosts(&self) -> usize {
        self.hosts.len()
    }

    /// Whether a publication could write or return anything.
    pub(crate) fn has_work(&self) -> bool {
        !self.returned.is_empty() || self.hosts.values().any(Host::has_work)
    }

    /// The number of kept readings that no row accounts for yet.
    pub(crate) fn pending_readings(&self) -> usize {
        let returned: usize = self
            .returned
            .iter()
            .map(|frame| frame.measurements.len())
            .sum();
        let kept: usize = self.hosts.values().map(Host::pending_readings).sum();
        returned + kept
    }

    /// Takes the frames that must be stored after all.
    pub(crate) fn take_returned(&mut self) -> Vec<RepeatedFrame> {
        std::mem::take(&mut self.returned)
    }

    /// Forgets all watermarks and registrations, because it is uncertain what the database holds, as after a failed
    /// transaction. Their rows need no cleanup: they stop advancing, and so claim only arrivals that did happen. Each
    /// series then registers again.
    pub(crate) fn abandon(&mut self) {
        self.watermarks = Watermarks::default();
        self.hosts.values_mut().for_each(Host::abandon);
    }

    /// Records that the latest publication is committed.
    pub(crate) fn confirm(&mut self) {
        self.hosts.retain(|_, host| host.confirm());
        self.series = self.hosts.values().map(Host::series_count).sum();
    }

    /// The watermarks that the database should hold. None if its clock was set back.
    pub(crate) fn expected(&self, clock: Clock) -> Option<Vec<WatermarkState>> {
        let is_continuous = clock.now >= self.published_at - CLOCK_SLACK_MICROS;
        is_continuous.then(|| self.watermarks.expected())
    }

    /// Ends a registration whose rows another transaction has closed or deleted.
    pub(crate) fn revoke(&mut self, key: &RowKey) {
        if let Some(host) = self.hosts.get_mut(&key.observer) {
            host.revoke(key, &mut self.watermarks);
        }
    }

    /// The registrations on one watermark.
    pub(crate) fn registrations(&self, watermark: i64) -> Vec<RowKey> {
        let keys = self.hosts.iter().flat_map(|(name, host)| host.keys(name));
        keys.filter(|key| key.watermark == watermark).collect()
    }

    /// Accounts for the kept frames of registered series, and ends the registrations that are over. Returns the hosts
    /// that need a base.
    pub(crate) fn advance(&mut self, clock: Clock, out: &mut Publication) -> Vec<String> {
        self.published_at = clock.now;
        out.dropped.take_from(&mut self.dropped);
        let mut needing_base = Vec::new();
        for (name, host) in &mut self.hosts {
            host.advance(name, clock, &mut self.watermarks, out);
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
            |path: &str, timeout| self.watermarks.find_or_add(path, timeout, &mut *new_id);
        let registered = host.register(stored.epoch, readings, clock, &mut watermark, name, out);
        stored.obsolete_registrations(readings, &registered, clock.now)
    }

    /// Advances the watermarks, and rewrites the registrations that have become late or are on time again. Kept frames
    /// that no registration accounts for are handed to [`Self::take_returned`], to be stored as usual.
    pub(crate) fn publish(&mut self, clock: Clock, out: &mut Publication) {
        for (name, host) in &mut self.hosts {
            host.return_pending(&mut self.returned);
            host.update_paths(name, &mut self.watermarks, out);
        }
        let registrations = self.hosts.iter_mut().flat_map(|(name, host)| {
            host.registrations()
                .map(move |registration| (name.as_str(), registration))
        });
        self.watermarks
            .publish(registrations.collect(), clock.now, out);
    }

    /// Announces the last publication before the collector stops. That publication records the sequence numbers of all
    /// kept frames in `ha_seen`, so that a later collector recognises a replay of any of them as a duplicate.
    pub(crate) fn close(&mut self) {
        self.is_closing = true;
    }

    /// The hosts whose kept frames include a history sample, or whose sequence numbers must be recorded.
    pub(crate) fn sampled_hosts(&self) -> Vec<String> {
        let hosts = self.hosts.iter().filter(|(_, host)| {
            host.has_due_samples() || (self.is_closing && host.has_unrecorded_frames())
        });
        hosts.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the history samples that are due for a host, unless `is_deferred` postpones them. The returned samples
    /// count as stored once the publication is confirmed.
    pub(crate) fn take_samples(
        &mut self,
        host: &str,
        is_deferred: impl Fn(&DueSamples) -> bool,
    ) -> Option<DueSamples> {
        self.hosts.get_mut(host)?.take_samples(is_deferred)
    }

    /// The latest repeat of a stored reading that this collector received before the reading `next`.
    pub(crate) fn repeat_before(
        &self,
        stored: ReadingOrder,
        next: &AgentReading<'_>,
        clock: Clock,
    ) -> Option<Repeated> {
        self.hosts
            .get(next.observer)?
            .repeat_before(stored, next.order, clock)
    }

    /// Whether a watermark already shows that the reading's host uses this path, so that `ha_path` need not be written.
    /// The watermark must have a shorter timeout than the reading, which means that it follows more frequent readings.
    pub(crate) fn covers_path(&self, path: &str, reading: &AgentReading<'_>) -> bool {
        let is_faster = |id| {
            self.watermarks.get(id).is_some_and(|watermark| {
                watermark.path == path && watermark.believed_for < reading.believed_for
            })
        };
        let host = self.hosts.get(reading.observer);
        host.is_some_and(|host| host.punctual_paths(reading.order.epoch).any(is_faster))
    }
}
