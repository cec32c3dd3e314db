//! Decides how long a repeated frame may wait for the collector that owns its host.
//!
//! The owner is the collector that last changed the host's rows. Usually it has received the same frame, so the others
//! only record the arrival on their own paths. One that finds the frame still missing stores it and becomes the owner.
//!
//! Collectors write in turn, so a takeover cannot help an owner that is late because the database is overloaded. It
//! would only add work. Under overload, the others therefore discard their copies of a host's datagrams while its owner
//! keeps storing it, even if the owner has lost some. The recorded arrival keeps such a host from being proven silent.
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashSet;

use super::rows::{AgentReading, ReadingOrder};
use super::seq_set::SeqSet;
use crate::transport::wire::RepeatedFrame;

/// How long after its arrival the owner should have stored a frame. It waits up to 0.8 s in the owner's queue.
const OWNER_WAIT_MICROS: i64 = 1_200_000;

/// How long before its host is overdue a frame is due. The next heartbeat, which stores it, comes within 0.75 s.
const OVERDUE_MARGIN_MICROS: i64 = 900_000;

/// How far an owner may be behind a reading for the others to discard it under overload.
const OWNER_LAG_MAX_MICROS: i64 = 10_000_000;

/// A collector that stores a datagram this long after its arrival is overloaded. Waiting for an owner takes less.
pub(crate) const BACKLOG_AGE_MICROS: i64 = 2_500_000;

/// What the database shows of a host that another collector owns. Times are Unix microseconds by the database's clock.
#[derive(Debug)]
pub(crate) struct ForeignHost {
    /// The newest reading that has updated the host's current state.
    pub(crate) newest: ReadingOrder,
    pub(crate) received_at: i64,
    /// The stored sequence numbers of that epoch.
    pub(crate) seen: SeqSet,
    pub(crate) retired_seq: i64,
}

/// What to do with a frame of another collector's host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The owner has stored the frame, or keeps the host during an overload.
    Discard,
    Wait(Duration),
    Store,
}

impl ForeignHost {
    /// Whether this reading is stored, and current state is at least as new.
    pub(crate) fn has_stored(&self, order: ReadingOrder) -> bool {
        self.is_current_run(order)
            && order <= self.newest
            && self.seen.contains(order.seq.unsigned_abs())
    }

    /// Whether the owner was still storing this run of the agent when the reading arrived.
    pub(crate) fn keeps_up_with(&self, reading: &AgentReading<'_>) -> bool {
        self.is_current_run(reading.order)
            && reading.received_at - self.received_at < OWNER_LAG_MAX_MICROS
    }

    fn is_current_run(&self, order: ReadingOrder) -> bool {
        order.epoch == self.newest.epoch && order.seq > self.retired_seq
    }

    /// Decides about the frame with these readings, of which `newest` is the last.
    pub(crate) fn decide(
        &self,
        readings: &[ReadingOrder],
        newest: &AgentReading<'_>,
        now: i64,
        is_contended: bool,
    ) -> Decision {
        if !readings.iter().all(|it| self.is_current_run(*it)) {
            return Decision::Store;
        }
        if readings.iter().all(|it| self.has_stored(*it))
            || (is_contended && self.keeps_up_with(newest))
        {
            return Decision::Discard;
        }
        let due_at = newest.received_at + OWNER_WAIT_MICROS;
        let overdue_at = self.received_at + newest.believed_for;
        match due_at.min(overdue_at - OVERDUE_MARGIN_MICROS) - now {
            ..=0 => Decision::Store,
            micros => Decision::Wait(Duration::from_micros(micros.unsigned_abs())),
        }
    }
}

/// The repeated frames of one transaction.
#[derive(Debug, Clone)]
pub(crate) struct Repeats {
    pub(crate) frames: Arc<[RepeatedFrame]>,
    /// How many of the first frames have waited for an owner. Their arrival is already recorded.
    pub(crate) waited: usize,
    /// Whether frames may be left to an owner.
    pub(crate) may_wait: bool,
}

impl Repeats {
    fn without_waiting(frames: Vec<RepeatedFrame>) -> Self {
        Repeats {
            waited: frames.len(),
            frames: frames.into(),
            may_wait: false,
        }
    }
}

/// The frames that wait for other collectors, each with the time at which it is due.
#[derive(Debug, Default)]
pub(crate) struct WaitingFrames(Vec<(RepeatedFrame, Instant)>);

impl WaitingFrames {
    /// The number of readings in the frames.
    pub(crate) fn readings(&self) -> usize {
        self.0.iter().map(|(it, _)| it.measurements.len()).sum()
    }

    /// Puts the waiting frames of the same hosts, and those that are due, before newly received frames.
    pub(crate) fn before_frames(&mut self, received: Vec<RepeatedFrame>, now: Instant) -> Repeats {
        let mut frames = self.take(received.iter().map(|it| it.observer.as_str()), Some(now));
        let waited = frames.len();
        frames.extend(received);
        Repeats {
            frames: frames.into(),
            waited,
            may_wait: true,
        }
    }

    /// Takes the frames that must be stored before other messages of these hosts.
    pub(crate) fn before_messages<'a>(&mut self, hosts: impl Iterator<Item = &'a str>) -> Repeats {
        Repeats::without_waiting(self.take(hosts, None))
    }

    /// Takes all frames.
    pub(crate) fn before_shutdown(&mut self) -> Repeats {
        Repeats::without_waiting(self.0.drain(..).map(|(frame, _)| frame).collect())
    }

    /// Keeps the frames that a transaction has left to their owners. It must have begun after `began_at`.
    pub(crate) fn keep(
        &mut self,
        repeats: &Repeats,
        waiting: &[(usize, Duration)],
        began_at: Instant,
    ) {
        let frame = |(index, wait): &(usize, Duration)| {
            Some((repeats.frames.get(*index)?.clone(), began_at + *wait))
        };
        self.0.extend(waiting.iter().filter_map(frame));
    }

    fn take<'a>(
        &mut self,
        hosts: impl Iterator<Item = &'a str>,
        due_by: Option<Instant>,
    ) -> Vec<RepeatedFrame> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let hosts = HashSet::from_iter(hosts);
        let taken = self.0.extract_if(.., |(frame, due_at)| {
            Some(*due_at) <= due_by || hosts.contains(frame.observer.as_str())
        });
        taken.map(|(frame, _)| frame).collect()
    }
}
