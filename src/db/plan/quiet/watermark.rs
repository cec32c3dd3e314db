//! Computes the watermarks, and which registrations follow them.
//!
//! A registration covers either the repeats of a base, or anything at all from a host on a path. One row of
//! `ha_watermark` holds the last arrival time for all registrations with the same path and [`Cadence`]. A registration
//! whose frames arrive on time *follows* the watermark: its rows have no arrival time of their own, so one write per
//! publication keeps all such hosts current. A late registration gets its own arrival time until it is on time again.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{BLOCK_READINGS, INTERVALS_PER_TIMEOUT, PATH_BLOCK, Publication, WHOLE_PATH_SEQ};

/// The maximum number of watermarks of one collector, which needs one for each path and cadence. Further series are
/// stored as usual.
const WATERMARKS_MAX: usize = 256;

/// How long a frame may still be queued after its arrival. Lateness is measured from the newest known arrival instead
/// of the current time, so that a queued frame does not make its host late. That reference time lags the current time
/// by at most this much.
const QUEUED_MICROS: i64 = 400_000;

/// If more than this many registrations are late at once, and they are the majority on their watermark, the cause is
/// taken to be the collector or its network. The watermark then waits for them, because giving each its own arrival
/// time would add a write per host to an overload.
const MASS_LATENESS_THRESHOLD: usize = 64;

/// Replaces [`QUEUED_MICROS`] while most registrations are late; see [`MASS_LATENESS_THRESHOLD`].
const MASS_LATENESS_WAIT_MICROS: i64 = 10_000_000;

/// What a watermark states about the registrations that follow it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The earliest of the registrations' last arrivals. Each of them was received at this time or later.
    pub(crate) oldest: i64,
    /// The latest of the registrations' last arrivals.
    pub(crate) newest: i64,
    /// A count of polls that the registrations share. Adding the offset in a registration's row gives a lower bound of
    /// how often its base was repeated.
    pub(crate) polls: i64,
}

/// When the frames of a series arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cadence {
    /// How long each reading remains valid, in microseconds.
    pub(crate) timeout: i64,
    /// For instance polls, the part of the polling interval in which they arrive. A watermark is as old as its oldest
    /// arrival, and the decider compares the time of a poll with migrations, so only simultaneous polls share one.
    pub(super) phase: Option<i64>,
}

/// A row of `ha_watermark`, and its row of `ha_watermark_path`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Watermark {
    pub(crate) id: i64,
    pub(crate) path: String,
    pub(crate) cadence: Cadence,
    /// None until the row is written.
    pub(crate) bounds: Option<Bounds>,
    /// The number of open rows in `ha_steady`.
    open_rows: usize,
    /// The reference time from which the latest publication measured lateness; see [`reference_time_for_lateness`].
    reference_time: i64,
}

/// What is compared between a watermark in the database and in this collector's memory. Another `newest` reveals a
/// restore or a failover. Another number of `open_rows` reveals that registrations were closed or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatermarkState {
    pub(crate) id: i64,
    pub(crate) newest: i64,
    pub(crate) open_rows: i64,
}

/// Identifies the rows of one registration.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct RowKey {
    pub(crate) reporter: String,
    pub(crate) epoch: i64,
    /// The base's first sequence number, or [`WHOLE_PATH_SEQ`].
    pub(crate) first_seq: i64,
    pub(crate) watermark: i64,
}

/// A row of `ha_steady`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RegistrationRow {
    pub(crate) key: RowKey,
    /// The block of [`BLOCK_READINGS`] sequence numbers under which this row is found, or [`PATH_BLOCK`].
    pub(crate) block: i64,
    pub(crate) last_seq: i64,
    /// When the registered frame last arrived. None while the registration follows its watermark, which has that time.
    pub(crate) received_at: Option<i64>,
    pub(crate) polls: i64,
    /// Whether its collector still updates it.
    pub(crate) is_open: bool,
}

/// The blocks in which a registration has rows. For example, the sequence numbers 60 to 70 touch blocks 0 and 1. The
/// registration of a whole path has a single row.
pub(super) fn blocks(first_seq: i64, last_seq: i64) -> RangeInclusive<i64> {
    match first_seq {
        WHOLE_PATH_SEQ => PATH_BLOCK..=PATH_BLOCK,
        _ => first_seq / BLOCK_READINGS..=last_seq / BLOCK_READINGS,
    }
}

/// What the rows of a registration hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RowState {
    /// No row has been written yet.
    Unwritten,
    /// The registration is on time, so the watermark supplies its arrival time. Adding `poll_offset` to the
    /// watermark's count of polls gives a lower bound of the registration's repeats. For example, an offset of -90 on a
    /// watermark that has counted 100 polls means at least 10 repeats.
    Following { poll_offset: i64 },
    /// The registration is late or closed, and its rows hold this arrival time.
    OwnArrival(i64),
}

/// A collector's statement that it keeps receiving a stored frame, or anything on a path.
#[derive(Debug, Clone)]
pub(super) struct Registration {
    pub(super) watermark: i64,
    pub(super) epoch: i64,
    /// The base's sequence numbers; None for a whole path.
    seqs: Option<RangeInclusive<i64>>,
    /// The last arrival, by the database's clock.
    pub(super) received_at: i64,
    /// The number of repeats since the base.
    pub(super) polls: i64,
    /// What was last written to the registration's rows.
    written: RowState,
}

impl Registration {
    /// The registration of a stored frame with these sequence numbers.
    pub(super) fn of_base(watermark: i64, epoch: i64, seqs: RangeInclusive<i64>) -> Self {
        Registration::new(watermark, epoch, Some(seqs))
    }

    /// The registration of everything that a host sends on a path.
    pub(super) fn of_path(watermark: i64, epoch: i64, received_at: i64) -> Self {
        Registration {
            received_at,
            ..Registration::new(watermark, epoch, None)
        }
    }

    fn new(watermark: i64, epoch: i64, seqs: Option<RangeInclusive<i64>>) -> Self {
        Registration {
            watermark,
            epoch,
            seqs,
            received_at: 0,
            polls: 0,
            written: RowState::Unwritten,
        }
    }

    pub(super) fn is_following(&self) -> bool {
        matches!(self.written, RowState::Following { .. })
    }

    pub(super) fn key(&self, reporter: &str) -> RowKey {
        RowKey {
            reporter: reporter.to_owned(),
            epoch: self.epoch,
            first_seq: self.first_seq(),
            watermark: self.watermark,
        }
    }

    pub(super) fn has_key(&self, key: &RowKey) -> bool {
        self.epoch == key.epoch
            && self.first_seq() == key.first_seq
            && self.watermark == key.watermark
    }

    fn first_seq(&self) -> i64 {
        self.seqs
            .as_ref()
            .map_or(WHOLE_PATH_SEQ, |seqs| *seqs.start())
    }

    fn blocks(&self) -> RangeInclusive<i64> {
        blocks(self.first_seq(), self.last_seq())
    }

    fn last_seq(&self) -> i64 {
        self.seqs
            .as_ref()
            .map_or(WHOLE_PATH_SEQ, |seqs| *seqs.end())
    }

    /// The number of its open rows.
    fn open_rows(&self) -> usize {
        match self.written {
            RowState::Unwritten => 0,
            RowState::Following { .. } | RowState::OwnArrival(_) => self.blocks().count(),
        }
    }

    fn is_for_whole_path(&self) -> bool {
        self.seqs.is_none()
    }

    /// The highest number of polls that the watermark can state without overstating this registration's repeats. None
    /// if the registration is for a whole path, or does not follow the watermark.
    fn shared_polls_max(&self) -> Option<i64> {
        match self.written {
            RowState::Following { poll_offset } if !self.is_for_whole_path() => {
                Some(self.polls - poll_offset)
            }
            _ => None,
        }
    }

    /// What the rows must hold, given the earliest arrival that is on time and the watermark's count of polls.
    fn next_row_state(&self, on_time_from: i64, shared_polls: i64) -> RowState {
        if self.received_at < on_time_from {
            return RowState::OwnArrival(self.received_at);
        }
        if self.is_following() {
            return self.written;
        }
        // The watermark's count is the minimum over its registrations. Understate a new registration by one poll, so
        // that a steady stream of new ones cannot keep that count from rising.
        let understated_polls = self.polls - 1;
        RowState::Following {
            poll_offset: understated_polls - shared_polls,
        }
    }

    /// Adds the registration's rows to the publication, one per block.
    fn write(&mut self, reporter: &str, written: RowState, is_open: bool, out: &mut Publication) {
        self.written = written;
        let (received_at, polls) = match written {
            RowState::Following { poll_offset } => (None, poll_offset),
            RowState::OwnArrival(_) | RowState::Unwritten => (Some(self.received_at), self.polls),
        };
        out.rows.extend(self.blocks().map(|block| RegistrationRow {
            key: self.key(reporter),
            block,
            last_seq: self.last_seq(),
            received_at,
            polls,
            is_open,
        }));
    }
}

/// The watermarks of one collector, by ID.
#[derive(Debug, Default)]
pub(super) struct Watermarks(BTreeMap<i64, Watermark>);

impl Watermarks {
    pub(super) fn get(&self, id: i64) -> Option<&Watermark> {
        self.0.get(&id)
    }

    /// The ID of the watermark for a path and cadence, which is added if it is new. None if there would be too many.
    pub(super) fn find_or_add(
        &mut self,
        path: &str,
        cadence: Cadence,
        new_id: impl FnOnce() -> i64,
    ) -> Option<i64> {
        let known = self
            .0
            .values()
            .find(|watermark| watermark.path == path && watermark.cadence == cadence);
        if let Some(known) = known {
            return Some(known.id);
        }
        if self.0.len() == WATERMARKS_MAX {
            return None;
        }
        let id = new_id();
        self.0.insert(
            id,
            Watermark {
                id,
                path: path.to_owned(),
                cadence,
                bounds: None,
                open_rows: 0,
                reference_time: 0,
            },
        );
        Some(id)
    }

    /// Whether two registrations are about the same path and epoch.
    pub(super) fn have_same_path(&self, first: &Registration, second: &Registration) -> bool {
        let path = |id| self.get(id).map(|watermark| &watermark.path);
        first.epoch == second.epoch
            && (first.watermark == second.watermark
                || path(first.watermark) == path(second.watermark))
    }

    pub(super) fn timeout(&self, registration: &Registration) -> Option<i64> {
        self.get(registration.watermark)
            .map(|watermark| watermark.cadence.timeout)
    }

    /// Describes the watermarks that have been written.
    pub(super) fn written_states(&self) -> Vec<WatermarkState> {
        self.0
            .values()
            .filter_map(|watermark| {
                Some(WatermarkState {
                    id: watermark.id,
                    newest: watermark.bounds?.newest,
                    open_rows: watermark.open_rows.try_into().ok()?,
                })
            })
            .collect()
    }

    /// Whether a registration's readings had expired at the previous publication, or its watermark is unknown.
    pub(super) fn is_overdue(&self, registration: &Registration) -> bool {
        let Some(watermark) = self.get(registration.watermark) else {
            return true;
        };
        registration.received_at < watermark.reference_time - watermark.cadence.timeout
    }

    /// Subtracts a registration's rows from its watermark's count of open rows, after the registration has ended.
    pub(super) fn subtract_open_rows(&mut self, registration: &Registration) {
        if let Some(watermark) = self.0.get_mut(&registration.watermark) {
            watermark.open_rows = watermark.open_rows.saturating_sub(registration.open_rows());
        }
    }

    /// Ends a registration. Its rows keep the exact time of its last arrival.
    pub(super) fn close(
        &mut self,
        reporter: &str,
        mut registration: Registration,
        out: &mut Publication,
    ) {
        self.subtract_open_rows(&registration);
        let is_open = false;
        registration.write(
            reporter,
            RowState::OwnArrival(registration.received_at),
            is_open,
            out,
        );
    }

    /// Advances each watermark to the arrivals of its on-time registrations. Late registrations get their own arrival
    /// time in their rows. A watermark without registrations is forgotten, because its row may then be deleted.
    pub(super) fn publish<'r>(
        &mut self,
        all: impl Iterator<Item = (&'r str, &'r mut Registration)>,
        now: i64,
        out: &mut Publication,
    ) {
        let mut by_watermark: BTreeMap<i64, Vec<_>> = BTreeMap::new();
        for (reporter, registration) in all {
            let of_watermark = by_watermark.entry(registration.watermark).or_default();
            of_watermark.push((reporter, registration));
        }
        self.0.retain(|id, _| by_watermark.contains_key(id));
        for (id, registrations) in by_watermark {
            if let Some(watermark) = self.0.get_mut(&id) {
                watermark.publish(registrations, now, out);
            }
        }
    }
}

impl Watermark {
    /// Advances this watermark, and adds its row and the changed rows of its registrations to `out`.
    fn publish(
        &mut self,
        mut registrations: Vec<(&str, &mut Registration)>,
        now: i64,
        out: &mut Publication,
    ) {
        let late_after = self.late_after_micros();
        self.reference_time = reference_time_for_lateness(&registrations, now, late_after);
        let on_time_from = self.reference_time - late_after;
        let bounds = self.next_bounds(&registrations, on_time_from, now);

        for (reporter, registration) in &mut registrations {
            let next_state = registration.next_row_state(on_time_from, bounds.polls);
            if next_state != registration.written {
                let is_open = true;
                registration.write(reporter, next_state, is_open, out);
            }
        }
        self.open_rows = registrations
            .iter()
            .map(|(_, registration)| registration.open_rows())
            .sum();
        let written = self.bounds.replace(bounds);
        if written.is_none() {
            out.new_watermarks.push(self.clone());
        }
        if written != Some(bounds) {
            out.watermarks.push(self.clone());
        }
    }

    /// How long after its last arrival a registration is late: one and a quarter polling intervals.
    fn late_after_micros(&self) -> i64 {
        self.cadence.timeout * 5 / 4 / INTERVALS_PER_TIMEOUT
    }

    /// Computes the bounds that hold for all registrations whose last arrival is `on_time_from` or later.
    fn next_bounds(
        &self,
        registrations: &[(&str, &mut Registration)],
        on_time_from: i64,
        now: i64,
    ) -> Bounds {
        let on_time = || {
            registrations
                .iter()
                .map(|(_, registration)| &**registration)
                .filter(|registration| registration.received_at >= on_time_from)
        };
        let arrivals = || on_time().map(|registration| registration.received_at);
        let polls = on_time().filter_map(Registration::shared_polls_max).min();
        let before = self.bounds.unwrap_or(Bounds {
            oldest: now,
            newest: now,
            polls: 0,
        });
        let current = Bounds {
            oldest: arrivals().min().unwrap_or(before.oldest),
            newest: arrivals().max().unwrap_or(before.newest),
            polls: polls.unwrap_or(before.polls),
        };
        let Some(written) = self.bounds else {
            return current;
        };
        // Keep the written bounds, and so save a write, if they would advance by less than half a polling interval.
        // This does not apply if the registration of a whole path follows the watermark, because that registration
        // decides when a host was last seen.
        let half_interval = self.cadence.timeout / INTERVALS_PER_TIMEOUT / 2;
        let lags_little = (0..half_interval).contains(&(current.oldest - written.oldest));
        if lags_little && !on_time().any(Registration::is_for_whole_path) {
            written
        } else {
            current
        }
    }
}

/// The reference time from which lateness is measured. It is the newest arrival among the registrations, but no earlier
/// than [`QUEUED_MICROS`] before `now`, or [`MASS_LATENESS_WAIT_MICROS`] if most of them are late together.
fn reference_time_for_lateness(
    registrations: &[(&str, &mut Registration)],
    now: i64,
    late_after: i64,
) -> i64 {
    let arrivals = || {
        registrations
            .iter()
            .map(|(_, registration)| registration.received_at)
    };
    let late = arrivals().filter(|at| *at < now - late_after).count();
    let is_majority_late = 2 * late > registrations.len();
    let lag_max = if is_majority_late && late > MASS_LATENESS_THRESHOLD {
        MASS_LATENESS_WAIT_MICROS
    } else {
        QUEUED_MICROS
    };
    let newest_arrival = arrivals().max().unwrap_or(now);
    newest_arrival.max(now - lag_max)
}
