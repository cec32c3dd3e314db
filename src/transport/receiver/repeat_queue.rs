//! Queues frames that report the same states as the previous frame, so that the readings of unchanged hosts are written
//! together.
//!
//! A transaction rewrites every database page that it touches. Many small transactions would rewrite the state tables
//! many times a second, whereas one large transaction rewrites them once. Frames therefore wait for the collector's
//! next heartbeat. The heartbeat leaves the queue after these frames, so it still proves that all earlier messages are
//! stored. The frames of a host that is marked as urgent do not wait for the heartbeat.
//!
//! A fleet that is too large for one transaction is written in consecutive ranges of host names, which matches the
//! order of the tables. One pass over all ranges is called a sweep. Each page is then written once per sweep instead of
//! once per transaction, and a slower sweep costs less per frame.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};

use super::fair_queue::{Load, Sender};
use crate::transport::wire::RepeatedFrame;

/// How long a frame waits at most if no collector heartbeat arrives. A heartbeat normally arrives every 0.75 s.
const WAIT_MAX: Duration = Duration::from_millis(800);

/// How long a frame waits at most if the queue holds more than fits in one transaction. This leaves half a second for
/// the transaction, so that the total delay stays within one second.
const SWEEP_PERIOD: Duration = Duration::from_millis(500);

/// The number of readings at which a range of hosts is complete. This is 0.75 s of traffic from 2,000 typical hosts.
const BATCH_READINGS: usize = 16_000;
/// Maximum number of readings in one transaction. It exceeds `BATCH_READINGS` to allow for the readings of urgent hosts
/// and for the remaining readings of the last host in a range.
const BATCH_READINGS_MAX: usize = 2 * BATCH_READINGS;

/// The number of queued readings above which the writer is considered to be falling behind. This is what 10,000 hosts
/// send in one `SWEEP_PERIOD`.
const BACKED_UP_READINGS: usize = 60_000;

/// Maximum number of queued readings: two seconds of traffic from 10,000 hosts. Additional frames go to the ordinary
/// queue.
const REPEATED_READINGS_MAX: usize = 220_000;
/// Maximum size of the queued datagrams in bytes, twice what typical frames need.
const REPEATED_BYTES_MAX: usize = 16 << 20;
const CAPACITY: Load = Load {
    count: REPEATED_READINGS_MAX,
    bytes: REPEATED_BYTES_MAX,
};

/// Maximum number of queued heartbeats. Additional heartbeats are dropped, so the collector is then considered unable
/// to receive.
const HEARTBEATS_MAX: usize = 64;

/// A waiting frame.
#[derive(Debug)]
pub(super) struct QueuedFrame {
    pub(super) frame: RepeatedFrame,
    /// The sender whose share of the capacity the frame uses.
    pub(super) sender: Sender,
    /// A hash of the frame's observer.
    pub(super) host: u64,
    pub(super) at: Instant,
}

/// Frames to be stored together.
#[derive(Debug)]
pub(crate) struct RepeatBatch {
    /// The frames in order of arrival.
    pub(crate) frames: Vec<RepeatedFrame>,
    /// When the first frame arrived.
    pub(crate) since: Instant,
}

#[derive(Debug, Default)]
pub(super) struct RepeatQueue {
    /// The queued frames, numbered in order of arrival.
    frames: VecDeque<(u64, QueuedFrame)>,
    pushed: u64,
    load: Load,
    shares: HashMap<Sender, Load>,
    /// The queued heartbeats, each paired with the number of the last frame that was queued before it.
    heartbeats: VecDeque<(u64, u64)>,
    /// The number of queued frames of each host. `urgent` holds the hosts whose frames must not wait.
    hosts: HashMap<u64, usize>,
    urgent: HashSet<u64>,
    urgent_since: Option<Instant>,
    /// The last host name of the previous range.
    swept_to: String,
}

impl RepeatQueue {
    /// Adds a frame. Returns the frame to the caller if the queue or the sender's share of it is full.
    pub(super) fn push(&mut self, queued: QueuedFrame) -> Option<RepeatedFrame> {
        let size = size_of_frame(&queued.frame);
        let share = self.shares.get(&queued.sender).copied().unwrap_or_default();
        let fits = self.load.count + size.count <= CAPACITY.count;
        if !fits || !share.may_grow(size.bytes, self.load, CAPACITY) {
            return Some(queued.frame);
        }
        for load in [
            &mut self.load,
            self.shares.entry(queued.sender).or_default(),
        ] {
            load.count += size.count;
            load.bytes += size.bytes;
        }
        *self.hosts.entry(queued.host).or_default() += 1;
        self.pushed += 1;
        self.frames.push_back((self.pushed, queued));
        None
    }

    /// Marks a host's waiting frames as urgent.
    pub(super) fn mark_urgent(&mut self, host: u64, now: Instant) {
        if self.hosts.contains_key(&host) {
            self.urgent.insert(host);
            self.urgent_since.get_or_insert(now);
        }
    }

    /// Adds a heartbeat behind the waiting frames.
    pub(super) fn push_heartbeat(&mut self, number: u64) {
        if self.heartbeats.len() < HEARTBEATS_MAX {
            self.heartbeats.push_back((number, self.pushed));
        }
    }

    /// Removes and returns the next heartbeat, unless an earlier frame is still queued.
    pub(super) fn pop_heartbeat(&mut self) -> Option<u64> {
        let first = self.frames.front().map(|(number, _)| *number);
        let (number, after) = *self.heartbeats.front()?;
        if first.is_some_and(|first| first <= after) {
            return None;
        }
        self.heartbeats.pop_front().map(|_| number)
    }

    /// Returns when the next frames are due to be stored. `timeout` is how long urgent frames may wait to be batched
    /// with other frames.
    pub(super) fn due_at(&self, timeout: Duration) -> Option<Instant> {
        let urgent_at = self.urgent_since.map(|since| since + timeout.min(WAIT_MAX));
        [self.all_due_at(), urgent_at].into_iter().flatten().min()
    }

    /// The deadlines that [`Self::due_at`] depends on.
    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.all_due_at(), self.urgent_since]
    }

    fn all_due_at(&self) -> Option<Instant> {
        let (_, first) = self.frames.front()?;
        let wait = match (self.load.count > BATCH_READINGS, self.heartbeats.is_empty()) {
            (true, _) => SWEEP_PERIOD,
            (false, true) => WAIT_MAX,
            (false, false) => Duration::ZERO,
        };
        Some(first.at + wait)
    }

    /// Takes the frames of urgent hosts. Also takes the frames of the next range of hosts if that range is due or if
    /// `is_ending` is true.
    pub(super) fn take(&mut self, is_ending: bool, now: Instant) -> Option<RepeatBatch> {
        let is_due = is_ending || self.all_due_at().is_some_and(|at| at <= now);
        if !is_due && self.urgent.is_empty() {
            return None;
        }
        let mut hosts = HashSet::default();
        if !self.urgent.is_empty() {
            (hosts, _) = self.next_hosts(|queued| self.urgent.contains(&queued.host));
        }
        if is_due {
            let (range, last) = self.next_hosts(|_| true);
            self.swept_to = last.to_owned();
            hosts.extend(range);
        }
        let (all, mut readings) = (std::mem::take(&mut self.frames).into_iter(), 0);
        let (taken, kept): (VecDeque<_>, _) = all.partition(|(_, it)| {
            let is_taken = readings < BATCH_READINGS_MAX && hosts.contains(&it.host);
            readings += usize::from(is_taken) * it.frame.measurements.len();
            is_taken
        });
        self.frames = kept;
        taken.iter().for_each(|(_, queued)| self.uncount(queued));
        self.urgent_since = self.urgent_since.filter(|_| !self.urgent.is_empty());
        Some(RepeatBatch {
            since: taken.front()?.1.at,
            frames: taken.into_iter().map(|(_, queued)| queued.frame).collect(),
        })
    }

    /// Selects enough hosts to fill one transaction, starting after the previous range. Only hosts that match
    /// `is_wanted` are selected. Also returns the name of the last selected host.
    fn next_hosts(&self, is_wanted: impl Fn(&QueuedFrame) -> bool) -> (HashSet<u64>, &str) {
        let waiting = self.frames.iter().map(|(_, queued)| queued);
        let mut waiting = Vec::from_iter(waiting.filter(|queued| is_wanted(queued)));
        waiting.sort_unstable_by_key(|it| (it.frame.observer <= self.swept_to, &it.frame.observer));
        let (mut hosts, mut last, mut readings) = (HashSet::default(), "", 0);
        for queued in waiting {
            if readings >= BATCH_READINGS {
                break;
            }
            readings += queued.frame.measurements.len();
            hosts.insert(queued.host);
            last = &queued.frame.observer;
        }
        (hosts, last)
    }

    fn uncount(&mut self, queued: &QueuedFrame) {
        let size = size_of_frame(&queued.frame);
        let share = self.shares.entry(queued.sender).or_default();
        for load in [&mut self.load, &mut *share] {
            load.count -= size.count;
            load.bytes -= size.bytes;
        }
        if share.bytes == 0 {
            self.shares.remove(&queued.sender);
        }
        let left = self.hosts.entry(queued.host).or_default();
        *left -= 1;
        if *left == 0 {
            self.hosts.remove(&queued.host);
            self.urgent.remove(&queued.host);
        }
    }

    /// The number of queued readings.
    pub(super) fn len(&self) -> usize {
        self.load.count
    }

    /// Whether the writer is falling behind, so that a backlog of repeated frames has built up.
    pub(super) fn is_backed_up(&self) -> bool {
        self.load.count > BACKED_UP_READINGS
    }

    /// Whether less than a tenth of the capacity is left.
    pub(super) fn is_nearly_full(&self) -> bool {
        let Load { count, bytes } = CAPACITY;
        self.load.count > count - count / 10 || self.load.bytes > bytes - bytes / 10
    }
}

fn size_of_frame(frame: &RepeatedFrame) -> Load {
    Load {
        count: frame.measurements.len(),
        bytes: frame.datagram.len(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::model::{Proof, UtcTime};
    use crate::support::clock;
    use crate::transport::wire::Measurement;

    const TIMEOUT: Duration = Duration::from_millis(50);

    pub(in crate::transport::receiver) fn frame(
        host: u64,
        readings: usize,
        at: Instant,
    ) -> QueuedFrame {
        let time = UtcTime::from_unix_micros(0);
        let measurement = Measurement {
            seq: 1,
            observed_at: time,
            volume: 1.0,
        };
        let frame = RepeatedFrame {
            datagram: Box::new([0; 200]),
            observer: host.to_string(),
            epoch: 1,
            path: String::new(),
            proof: Proof::SharedSecret,
            layout: 0,
            measurements: vec![(measurement, time); readings],
        };
        QueuedFrame {
            frame,
            sender: host,
            host,
            at,
        }
    }

    fn take(queue: &mut RepeatQueue, now: Instant) -> String {
        let frames = queue.take(false, now).into_iter().flat_map(|it| it.frames);
        frames.map(|frame| frame.observer).collect()
    }

    #[test]
    fn frames_wait_unless_their_host_is_urgent() {
        let (mut queue, now) = (RepeatQueue::default(), clock::now());
        for host in [1, 2, 1, 3] {
            assert_eq!(queue.push(frame(host, 9, now)), None);
        }
        assert_eq!(queue.due_at(TIMEOUT), Some(now + WAIT_MAX));
        queue.mark_urgent(1, now);
        assert_eq!(queue.due_at(TIMEOUT), Some(now + TIMEOUT));
        assert_eq!(take(&mut queue, now + TIMEOUT), "11");
        assert_eq!(take(&mut queue, now + TIMEOUT), "");
        assert_eq!(queue.due_at(TIMEOUT), Some(now + WAIT_MAX));
        assert_eq!(take(&mut queue, now + WAIT_MAX), "23");
        assert_eq!((queue.len(), queue.due_at(TIMEOUT)), (0, None));
    }

    #[test]
    fn heartbeat_flushes_earlier_frames_and_is_returned_after_them() {
        let (mut queue, now) = (RepeatQueue::default(), clock::now());
        queue.push(frame(1, 9, now));
        queue.push_heartbeat(7);
        assert_eq!(queue.pop_heartbeat(), None);
        assert_eq!(take(&mut queue, now), "1");
        queue.push(frame(3, 9, now));
        assert_eq!(queue.pop_heartbeat(), Some(7));
        assert_eq!(take(&mut queue, now), "");
    }

    #[test]
    fn large_fleet_is_written_in_batches_ordered_by_host_name() {
        let (mut queue, now) = (RepeatQueue::default(), clock::now());
        let push = |queue: &mut RepeatQueue, hosts: &[u64]| {
            for host in hosts {
                assert_eq!(queue.push(frame(*host, BATCH_READINGS / 2, now)), None);
            }
        };
        push(&mut queue, &[5, 2, 4, 1, 3, 6, 2]);
        queue.push_heartbeat(7);
        assert_eq!(take(&mut queue, now), "");
        let due = now + SWEEP_PERIOD;
        assert_eq!(take(&mut queue, due), "212");
        push(&mut queue, &[1, 2]);
        queue.mark_urgent(6, now);
        assert_eq!(take(&mut queue, due), "436");
        assert_eq!(queue.pop_heartbeat(), None);
        assert_eq!(take(&mut queue, due), "51");
        assert_eq!(
            (queue.pop_heartbeat(), queue.len()),
            (Some(7), BATCH_READINGS / 2)
        );
    }

    #[test]
    fn large_backlog_of_one_host_is_split_into_several_transactions() {
        let (mut queue, now) = (RepeatQueue::default(), clock::now());
        for _ in 0..7 {
            assert_eq!(queue.push(frame(1, BATCH_READINGS / 2, now)), None);
        }
        assert_eq!(take(&mut queue, now + WAIT_MAX), "1111");
        assert_eq!(take(&mut queue, now + WAIT_MAX), "111");
    }

    #[test]
    fn a_flooding_sender_leaves_room_for_others() {
        let (mut queue, now) = (RepeatQueue::default(), clock::now());
        while queue.push(frame(1, 100, now)).is_none() {}
        assert!(queue.len() <= CAPACITY.count && !queue.is_nearly_full());
        assert_eq!(queue.push(frame(2, 9, now)), None);
    }
}
