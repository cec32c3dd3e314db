//! Computes the watermarks, and which registrations follow them.
//!
//! Pure: no I/O and no clock.

use std::ops::RangeInclusive;

use super::{BLOCK_READINGS, PATH_BLOCK, Publication};

/// The maximum number of watermarks of one collector, which needs one for each path and timeout. Further series are
/// stored as usual.
const WATERMARKS_MAX: usize = 64;

/// Frames that arrived during this time before a publication may still be queued. Lateness is therefore judged against
/// the newest arrival, unless that is older.
const QUEUED_MICROS: i64 = 400_000;

/// If more registrations than this, and most of a watermark's, are late at once, the cause is the collector or its
/// network. The watermark then waits for them, so that an overload does not cause a write for each host.
const MASS_LATENESS_THRESHOLD: usize = 64;

/// How long a watermark waits for them.
const WAIT_MICROS: i64 = 10_000_000;

/// What a watermark states about the registrations that follow it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// The earliest and the latest of their last arrivals.
    pub(crate) oldest: i64,
    pub(crate) newest: i64,
    /// Added to a registration's own number, this is a lower bound of its repeats.
    pub(crate) polls: i64,
}

/// A row of `ha_watermark`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Watermark {
    pub(crate) id: i64,
    pub(crate) path: String,
    pub(crate) believed_for: i64,
    /// None until the row is written.
    pub(crate) bounds: Option<Bounds>,
    /// The number of open rows in `ha_steady`.
    open_rows: usize,
    /// The time against which the arrivals were last judged.
    judged_at: i64,
}

/// What the database should hold about a watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpectedWatermark {
    pub(crate) id: i64,
    pub(crate) newest: i64,
    pub(crate) open_rows: i64,
}

/// Identifies the rows of one registration.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct RowKey {
    pub(crate) observer: String,
    pub(crate) epoch: i64,
    /// The base's first sequence number; 0 for a whole path.
    pub(crate) first_seq: i64,
    pub(crate) watermark: i64,
}

/// A row of `ha_steady`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RegistrationRow {
    pub(crate) key: RowKey,
    pub(crate) block: i64,
    pub(crate) last_seq: i64,
    /// The last arrival; None while the watermark stands for it.
    pub(crate) received_at: Option<i64>,
    pub(crate) polls: i64,
    /// Whether its collector still updates it.
    pub(crate) is_open: bool,
}

/// The blocks in which a registration has rows.
pub(super) fn blocks(first_seq: i64, last_seq: i64) -> RangeInclusive<i64> {
    match first_seq {
        0 => PATH_BLOCK..=PATH_BLOCK,
        _ => first_seq / BLOCK_READINGS..=last_seq / BLOCK_READINGS,
    }
}

/// What the rows of a registration hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RowState {
    /// No row has been written yet.
    Nothing,
    /// The registration is on time, so the watermark supplies its arrival time. The value is added to the watermark's
    /// number of polls.
    Following(i64),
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
    pub(super) received_at: i64,
    /// The number of repeats since the base.
    pub(super) polls: i64,
    written: RowState,
}

impl Registration {
    pub(super) fn new(watermark: i64, epoch: i64, seqs: Option<RangeInclusive<i64>>) -> Self {
        Registration {
            watermark,
            epoch,
            seqs,
            received_at: 0,
            polls: 0,
            written: RowState::Nothing,
        }
    }

    pub(super) fn is_following(&self) -> bool {
        matches!(self.written, RowState::Following(_))
    }

    pub(super) fn key(&self, observer: &str) -> RowKey {
        RowKey {
            observer: observer.to_owned(),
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
        self.seqs.as_ref().map_or(0, |seqs| *seqs.start())
    }

    fn blocks(&self) -> RangeInclusive<i64> {
        blocks(self.first_seq(), self.last_seq())
    }

    fn last_seq(&self) -> i64 {
        self.seqs.as_ref().map_or(0, |seqs| *seqs.end())
    }

    /// The number of its open rows.
    fn open_rows(&self) -> usize {
        match self.written {
            RowState::Nothing => 0,
            RowState::Following(_) | RowState::OwnArrival(_) => self.blocks().count(),
        }
    }

    fn is_of_path(&self) -> bool {
        self.seqs.is_none()
    }

    /// The highest number of polls that the watermark can state without overstating this registration's repeats. None
    /// if the registration is for a whole path, or does not follow the watermark.
    fn watermark_polls(&self) -> Option<i64> {
        match self.written {
            RowState::Following(offset) if !self.is_of_path() => Some(self.polls - offset),
            _ => None,
        }
    }

    /// Adds the registration's rows to the publication, one per block.
    fn write(&mut self, observer: &str, written: RowState, is_open: bool, out: &mut Publication) {
        self.written = written;
        let (received_at, polls) = match written {
            RowState::Following(offset) => (None, offset),
            RowState::OwnArrival(_) | RowState::Nothing => (Some(self.received_at), self.polls),
        };
        out.rows.extend(self.blocks().map(|block| RegistrationRow {
            key: self.key(observer),
            block,
            last_seq: self.last_seq(),
            received_at,
            polls,
            is_open,
        }));
    }
}

/// The watermarks of one collector.
#[derive(Debug, Default)]
pub(super) struct Watermarks(Vec<Watermark>);

impl Watermarks {
    pub(super) fn get(&self, id: i64) -> Option<&Watermark> {
        self.0.iter().find(|watermark| watermark.id == id)
    }

    /// The ID of the watermark for a path and timeout. None if there would be too many.
    pub(super) fn id(
        &mut self,
        path: &str,
        believed_for: i64,
        new_id: impl FnOnce() -> i64,
    ) -> Option<i64> {
        let known = self
            .0
            .iter()
            .find(|watermark| watermark.path == path && watermark.believed_for == believed_for);
        if let Some(known) = known {
            return Some(known.id);
        }
        if self.0.len() == WATERMARKS_MAX {
            return None;
        }
        let id = new_id();
        self.0.push(Watermark {
            id,
            path: path.to_owned(),
            believed_for,
            bounds: None,
            open_rows: 0,
            judged_at: 0,
        });
        Some(id)
    }

    /// Whether two registrations are about the same path and epoch.
    pub(super) fn share_path(&self, first: &Registration, second: &Registration) -> bool {
        let path = |id| self.get(id).map(|watermark| &watermark.path);
        first.epoch == second.epoch
            && (first.watermark == second.watermark
                || path(first.watermark) == path(second.watermark))
    }

    pub(super) fn timeout(&self, registration: &Registration) -> Option<i64> {
        self.get(registration.watermark)
            .map(|watermark| watermark.believed_for)
    }

    /// Describes the watermarks that have been written.
    pub(super) fn expected(&self) -> Vec<ExpectedWatermark> {
        self.0
            .iter()
            .filter_map(|watermark| {
                Some(ExpectedWatermark {
                    id: watermark.id,
                    newest: watermark.bounds?.newest,
                    open_rows: watermark.open_rows.try_into().ok()?,
                })
            })
            .collect()
    }

    /// Whether a registration's readings had expired at the previous publication.
    pub(super) fn is_overdue(&self, registration: &Registration) -> bool {
        let Some(watermark) = self.get(registration.watermark) else {
            return true;
        };
        registration.received_at < watermark.judged_at - watermark.believed_for
    }

    /// Accounts for a registration whose rows are no longer open.
    pub(super) fn remove(&mut self, registration: &Registration) {
        let id = registration.watermark;
        if let Some(watermark) = self.0.iter_mut().find(|watermark| watermark.id == id) {
            watermark.open_rows = watermark.open_rows.saturating_sub(registration.open_rows());
        }
    }

    /// Ends a registration. Its rows keep the exact time of its last arrival.
    pub(super) fn close(
        &mut self,
        observer: &str,
        mut registration: Registration,
        out: &mut Publication,
    ) {
        self.remove(&registration);
        let is_open = false;
        registration.write(
            observer,
            RowState::OwnArrival(registration.received_at),
            is_open,
            out,
        );
    }

    /// Advances each watermark to the arrivals of its punctual registrations. Late registrations get their own arrival
    /// time in their rows.
    pub(super) fn publish(
        &mut self,
        mut all: Vec<(&str, &mut Registration)>,
        now: i64,
        out: &mut Publication,
    ) {
        for watermark in &mut self.0 {
            let of_watermark = all.extract_if(.., |(_, registration)| {
                registration.watermark == watermark.id
            });
            watermark.publish(of_watermark.collect(), now, out);
        }
    }
}

impl Watermark {
    fn publish(
        &mut self,
        mut registrations: Vec<(&str, &mut Registration)>,
        now: i64,
        out: &mut Publication,
    ) {
        // A registration is late after one and a quarter polling intervals. The timeout is three intervals, hence 5/12
        // of it.
        let late_after = self.believed_for * 5 / 12;
        self.judged_at = judging_time(&registrations, now, late_after);
        let punctual_from = self.judged_at - late_after;
        let bounds = self.next_bounds(&registrations, punctual_from, now);

        for (observer, registration) in &mut registrations {
            let next_state = if registration.received_at < punctual_from {
                RowState::OwnArrival(registration.received_at)
            } else if registration.is_following() {
                continue;
            } else {
                // The watermark's count is the minimum over its registrations. Understate a new registration by one
                // poll, so that a steady stream of new ones cannot keep that count from rising.
                RowState::Following(registration.polls - bounds.polls - 1)
            };
            if next_state != registration.written {
                let is_open = true;
                registration.write(observer, next_state, is_open, out);
            }
        }
        self.open_rows = registrations
            .iter()
            .map(|(_, registration)| registration.open_rows())
            .sum();
        match self.bounds.replace(bounds) {
            None => out.created.push(self.clone()),
            Some(before) if before != bounds => out.advanced.push((self.id, bounds)),
            Some(_) => {}
        }
    }

    /// Computes the bounds that hold for all registrations whose last arrival is `punctual_from` or later.
    fn next_bounds(
        &self,
        registrations: &[(&str, &mut Registration)],
        punctual_from: i64,
        now: i64,
    ) -> Bounds {
        let punctual = || {
            registrations
                .iter()
                .map(|(_, registration)| &**registration)
                .filter(|registration| registration.received_at >= punctual_from)
        };
        let arrivals = || punctual().map(|registration| registration.received_at);
        let polls = punctual().filter_map(Registration::watermark_polls).min();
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
        // Only the registrations of paths decide when a host was last seen. The others may lag by half an interval.
        let lags_little = (0..self.believed_for / 6).contains(&(current.oldest - written.oldest));
        if lags_little && !punctual().any(Registration::is_of_path) {
            written
        } else {
            current
        }
    }
}

/// The time against which the registrations' arrivals are judged: the newest of them, unless that is too long ago.
fn judging_time(registrations: &[(&str, &mut Registration)], now: i64, late_after: i64) -> i64 {
    let arrivals = || {
        registrations
            .iter()
            .map(|(_, registration)| registration.received_at)
    };
    let late = arrivals().filter(|at| *at < now - late_after).count();
    let are_late_together = late > MASS_LATENESS_THRESHOLD && 2 * late > registrations.len();
    let wait = if are_late_together {
        WAIT_MICROS
    } else {
        QUEUED_MICROS
    };
    arrivals().max().unwrap_or(now).max(now - wait)
}
