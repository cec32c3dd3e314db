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
const LATE_TOGETHER: usize = 64;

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
enum Written {
    Nothing,
    /// It follows the watermark, with this offset for the number of polls.
    Following(i64),
    /// It has this arrival time of its own.
    Own(i64),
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
    written: Written,
}

impl Registration {
    pub(super) fn new(watermark: i64, epoch: i64, seqs: Option<RangeInclusive<i64>>) -> Self {
        Registration {
            watermark,
            epoch,
            seqs,
            received_at: 0,
            polls: 0,
            written: Written::Nothing,
        }
    }

    pub(super) fn is_following(&self) -> bool {
        matches!(self.written, Written::Following(_))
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
        (self.epoch, self.first_seq(), self.watermark) == (key.epoch, key.first_seq, key.watermark)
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
        usize::from(self.written != Written::Nothing) * self.blocks().count()
    }

    fn write(&mut self, observer: &str, written: Written, is_open: bool, out: &mut Publication) {
        self.written = written;
        let (received_at, polls) = match written {
            Written::Following(offset) => (None, offset),
            Written::Own(_) | Written::Nothing => (Some(self.received_at), self.polls),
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
        self.0.iter().find(|it| it.id == id)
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
            .find(|it| it.path == path && it.believed_for == believed_for);
        if known.is_some() || self.0.len() == WATERMARKS_MAX {
            return known.map(|it| it.id);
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
        let path = |it: &Registration| self.get(it.watermark).map(|it| &it.path);
        first.epoch == second.epoch
            && (first.watermark == second.watermark || path(first) == path(second))
    }

    pub(super) fn timeout(&self, registration: &Registration) -> Option<i64> {
        self.get(registration.watermark).map(|it| it.believed_for)
    }

    pub(super) fn expected(&self) -> Vec<(i64, i64, i64)> {
        let expected =
            |it: &Watermark| Some((it.id, it.bounds?.newest, it.open_rows.try_into().ok()?));
        self.0.iter().filter_map(expected).collect()
    }

    /// Whether a registration's readings had expired at the previous publication.
    pub(super) fn is_overdue(&self, registration: &Registration) -> bool {
        let watermark = self.get(registration.watermark);
        watermark.is_none_or(|it| registration.received_at < it.judged_at - it.believed_for)
    }

    /// Accounts for a registration whose rows are no longer open.
    pub(super) fn remove(&mut self, registration: &Registration) {
        if let Some(watermark) = self.0.iter_mut().find(|it| it.id == registration.watermark) {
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
        registration.write(observer, Written::Own(registration.received_at), false, out);
    }

    /// Moves each watermark to its punctual registrations, and gives the others their own time.
    pub(super) fn publish(
        &mut self,
        mut all: Vec<(&str, &mut Registration)>,
        now: i64,
        out: &mut Publication,
    ) {
        for watermark in &mut self.0 {
            let own = all.extract_if(.., |(_, it)| it.watermark == watermark.id);
            watermark.publish(own.collect(), now, out);
        }
    }
}

impl Watermark {
    fn publish(
        &mut self,
        mut own: Vec<(&str, &mut Registration)>,
        now: i64,
        out: &mut Publication,
    ) {
        // A timeout is three polling intervals, so this is one and a quarter.
        let late_after = self.believed_for * 5 / 12;
        let arrivals = || own.iter().map(|(_, it)| it.received_at);
        let late = arrivals().filter(|at| *at < now - late_after).count();
        let wait = if late > LATE_TOGETHER && 2 * late > own.len() {
            WAIT_MICROS
        } else {
            QUEUED_MICROS
        };
        self.judged_at = arrivals().max().unwrap_or(now).max(now - wait);
        let is_punctual = |it: &Registration| it.received_at >= self.judged_at - late_after;
        let punctual = || own.iter().map(|(_, it)| &**it).filter(|it| is_punctual(it));
        let counts = punctual()
            .filter(|it| it.seqs.is_some())
            .filter_map(|it| match it.written {
                Written::Following(offset) => Some(it.polls - offset),
                Written::Own(_) | Written::Nothing => None,
            });
        let before = self.bounds.unwrap_or(Bounds {
            oldest: now,
            newest: now,
            polls: 0,
        });
        let current = Bounds {
            oldest: punctual()
                .map(|it| it.received_at)
                .min()
                .unwrap_or(before.oldest),
            newest: punctual()
                .map(|it| it.received_at)
                .max()
                .unwrap_or(before.newest),
            polls: counts.min().unwrap_or(before.polls),
        };
        // Only the registrations of paths decide when a host was last seen. The others may lag by half an interval.
        let may_lag = |written: &Bounds| {
            (0..self.believed_for / 6).contains(&(current.oldest - written.oldest))
                && punctual().all(|it| it.seqs.is_some())
        };
        let bounds = self.bounds.filter(may_lag).unwrap_or(current);
        for (observer, registration) in &mut own {
            let wanted = match (is_punctual(registration), registration.written) {
                (true, Written::Following(_)) => continue,
                // The extra poll keeps a stream of newcomers from holding back the count of all others.
                (true, _) => Written::Following(registration.polls - bounds.polls - 1),
                (false, _) => Written::Own(registration.received_at),
            };
            if wanted != registration.written {
                registration.write(observer, wanted, true, out);
            }
        }
        self.open_rows = own.iter().map(|(_, it)| it.open_rows()).sum();
        match self.bounds.replace(bounds) {
            None => out.created.push(self.clone()),
            Some(before) if before != bounds => out.advanced.push((self.id, bounds)),
            Some(_) => {}
        }
    }
}
