//! Queues repeated frames until the writer stores them.
//!
//! Repeated frames stay undecoded while they wait, which takes a thirtieth of the memory.
//!
//! A repeated frame holds no change of state, so it can wait for the next collector heartbeat, and one transaction then
//! stores many frames. The heartbeat is a numbered message that the collector sends to itself. It leaves this queue
//! only after the frames that came before it, because its completion declares that all earlier messages are stored.
//!
//! The receiver marks a host's frames as urgent if the host has just changed state or missed a frame. An urgent frame
//! ends the wait early.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use ha_wire::RepeatedFrame;

use super::earliest;
use super::fair_queue::{Load, Sender};
use super::frontier::Frontier;

/// How long a frame waits at most if no collector heartbeat arrives. A heartbeat normally arrives every 0.75 s.
const WAIT_MAX: Duration = Duration::from_millis(800);

/// The number of readings at which a batch is complete.
const BATCH_READINGS: usize = 5000;

/// Maximum number of queued readings: the instance polls of 2,000 hosts with 20 instances during four minutes.
/// Additional frames go to the ordinary queue.
const REPEATED_READINGS_MAX: usize = 340_000;
/// Maximum size of the queued datagrams in bytes.
const REPEATED_BYTES_MAX: usize = 32 << 20;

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
    /// A hash of the frame's reporter.
    pub(super) host: u64,
    pub(super) at: Instant,
}

/// A waiting frame with its position in the order of arrival, so that a heartbeat can tell which frames precede it.
#[derive(Debug)]
struct NumberedFrame {
    number: u64,
    queued: QueuedFrame,
}

/// The times that determine when the queued frames are due.
#[derive(PartialEq, Eq)]
pub(super) struct Schedule {
    regular_due_at: Option<Instant>,
    urgent_since: Option<Instant>,
}

/// A waiting collector heartbeat.
#[derive(Debug, Clone, Copy)]
struct QueuedHeartbeat {
    number: u64,
    /// The number of the last frame that was queued before the heartbeat.
    after_frame: u64,
}

/// Frames to be stored together.
#[derive(Debug)]
pub(super) struct RepeatBatch {
    /// The frames in order of arrival.
    pub(super) frames: Vec<RepeatedFrame>,
    /// When the first frame arrived.
    pub(super) since: Instant,
}

/// The waiting frames, and the heartbeats that wait behind them.
#[derive(Debug, Default)]
pub(super) struct RepeatQueue {
    /// The queued frames, in order of arrival.
    frames: VecDeque<NumberedFrame>,
    /// The number of the last frame that was queued.
    last_frame_number: u64,
    /// The number of queued readings, and the size of their datagrams.
    load: Load,
    /// Each sender's part of `load`.
    load_by_sender: HashMap<Sender, Load>,
    heartbeats: VecDeque<QueuedHeartbeat>,
    /// The number of queued frames of each host.
    frames_by_host: HashMap<u64, usize>,
    /// Since when a queued frame has been urgent.
    urgent_since: Option<Instant>,
}

impl RepeatQueue {
    /// Adds a frame, or returns it if the queue or the sender's share of it is full.
    pub(super) fn push(&mut self, queued: QueuedFrame) -> Result<(), Box<RepeatedFrame>> {
        let size = size_of_frame(&queued.frame);
        if !self.has_room(queued.sender, size) {
            return Err(Box::new(queued.frame));
        }
        self.load.add_load(size);
        let sender_load = self.load_by_sender.entry(queued.sender).or_default();
        sender_load.add_load(size);
        *self.frames_by_host.entry(queued.host).or_default() += 1;
        self.last_frame_number += 1;
        let number = self.last_frame_number;
        self.frames.push_back(NumberedFrame { number, queued });
        Ok(())
    }

    /// Whether all readings of a frame fit in the queue, and the sender stays within its fair share.
    fn has_room(&self, sender: Sender, size: Load) -> bool {
        let sender_load = self
            .load_by_sender
            .get(&sender)
            .copied()
            .unwrap_or_default();
        let readings_fit = self.load.count + size.count <= CAPACITY.count;
        readings_fit && sender_load.has_room_for(size.bytes, self.load, CAPACITY)
    }

    /// Marks a host's waiting frames as urgent.
    pub(super) fn mark_urgent(&mut self, host: u64, now: Instant) {
        if self.frames_by_host.contains_key(&host) {
            self.urgent_since.get_or_insert(now);
        }
    }

    /// Adds a heartbeat behind the waiting frames.
    pub(super) fn push_heartbeat(&mut self, number: u64) {
        if self.heartbeats.len() < HEARTBEATS_MAX {
            self.heartbeats.push_back(QueuedHeartbeat {
                number,
                after_frame: self.last_frame_number,
            });
        }
    }

    /// Removes and returns the next heartbeat, unless an earlier frame is still queued.
    pub(super) fn pop_heartbeat(&mut self) -> Option<u64> {
        let heartbeat = *self.heartbeats.front()?;
        if let Some(oldest_frame) = self.frames.front()
            && oldest_frame.number <= heartbeat.after_frame
        {
            return None;
        }
        self.heartbeats.pop_front();
        Some(heartbeat.number)
    }

    /// Returns when the next frames are due to be stored. `timeout` is how long urgent frames may wait to be batched
    /// with other frames.
    pub(super) fn due_at(&self, timeout: Duration) -> Option<Instant> {
        let urgent_at = self.urgent_since.map(|since| since + timeout.min(WAIT_MAX));
        earliest(self.regular_due_at(), urgent_at)
    }

    /// The current schedule. If a change to the queue alters it, the writer must be woken.
    pub(super) fn schedule(&self) -> Schedule {
        Schedule {
            regular_due_at: self.regular_due_at(),
            urgent_since: self.urgent_since,
        }
    }

    /// When the frames are due even if none is urgent. A full batch or a heartbeat ends the wait.
    fn regular_due_at(&self) -> Option<Instant> {
        let oldest_at = self.oldest_arrival()?;
        let fills_batch = self.load.count >= BATCH_READINGS;
        let delays_heartbeat = !self.heartbeats.is_empty();
        if fills_batch || delays_heartbeat {
            Some(oldest_at)
        } else {
            Some(oldest_at + WAIT_MAX)
        }
    }

    fn oldest_arrival(&self) -> Option<Instant> {
        self.frames.front().map(|oldest| oldest.queued.at)
    }

    /// Takes a batch of the oldest frames, if any frame is due or urgent, or if the collector is shutting down.
    pub(super) fn take_batch(&mut self, is_shutdown: bool, now: Instant) -> Option<RepeatBatch> {
        let since = self.oldest_arrival()?;
        let is_due = self.regular_due_at().is_some_and(|at| at <= now);
        let is_urgent = self.urgent_since.is_some();
        let may_take = is_due || is_urgent || is_shutdown;
        if !may_take {
            return None;
        }
        let mut frames = Vec::new();
        let mut readings = 0;
        while readings < BATCH_READINGS
            && let Some(NumberedFrame { queued, .. }) = self.frames.pop_front()
        {
            self.release_capacity(&queued);
            readings += queued.frame.measurements.len();
            frames.push(queued.frame);
        }
        if self.frames.is_empty() {
            self.urgent_since = None;
        }
        Some(RepeatBatch { frames, since })
    }

    /// Removes the frames that are older than a reading of the same host in the batch that `frontier` describes.
    pub(super) fn take_before(&mut self, frontier: &Frontier<'_>) -> Vec<RepeatedFrame> {
        // The frames pass through a `Vec`, because `VecDeque` has no `extract_if`.
        let mut frames = Vec::from(std::mem::take(&mut self.frames));
        let overtaken =
            frames.extract_if(.., |entry| frontier.overtakes_frame(&entry.queued.frame));
        let mut taken = Vec::new();
        for NumberedFrame { queued, .. } in overtaken {
            self.release_capacity(&queued);
            taken.push(queued.frame);
        }
        self.frames = frames.into();
        if self.frames.is_empty() {
            self.urgent_since = None;
        }
        taken
    }

    /// Subtracts a frame that has left the queue from the loads and from the count of its host.
    fn release_capacity(&mut self, queued: &QueuedFrame) {
        let size = size_of_frame(&queued.frame);
        self.load.remove_load(size);

        let sender_load = self.load_by_sender.entry(queued.sender).or_default();
        sender_load.remove_load(size);
        if sender_load.bytes == 0 {
            self.load_by_sender.remove(&queued.sender);
        }

        let host_frames = self.frames_by_host.entry(queued.host).or_default();
        *host_frames -= 1;
        if *host_frames == 0 {
            self.frames_by_host.remove(&queued.host);
        }
    }

    /// The number of queued readings.
    pub(super) fn len(&self) -> usize {
        self.load.count
    }
}

fn size_of_frame(frame: &RepeatedFrame) -> Load {
    Load {
        count: frame.measurements.len(),
        bytes: frame.bytes(),
    }
}

#[cfg(test)]
mod tests {
    use ha_model::{Proof, UtcTime};
    use ha_support::clock;
    use ha_wire::Measurement;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(50);

    fn frame(host: u64, readings: usize, at: Instant) -> QueuedFrame {
        let time = UtcTime::from_unix_micros(0);
        let measurement = Measurement {
            seq: 1,
            observed_at: time,
            volume: 1.0,
        };
        let frame = RepeatedFrame {
            content: ha_wire::FrameContent::Compact(Box::new([0; 200])),
            reporter: host.to_string(),
            epoch: 1,
            path: String::new(),
            proof: Proof::SharedSecret,
            layout: 0,
            poll_part: ha_wire::PollPart::None,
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
        let frames = queue
            .take_batch(false, now)
            .into_iter()
            .flat_map(|batch| batch.frames);
        frames.map(|frame| frame.reporter).collect()
    }

    #[test]
    fn frames_wait_unless_one_of_their_hosts_is_urgent() {
        let mut queue = RepeatQueue::default();
        let now = clock::now();
        for host in [1, 2, 1] {
            assert_eq!(queue.push(frame(host, 9, now)), Ok(()));
        }
        queue.mark_urgent(3, now);
        assert_eq!(queue.due_at(TIMEOUT), Some(now + WAIT_MAX));
        assert_eq!(take(&mut queue, now + TIMEOUT), "");
        queue.mark_urgent(1, now);
        assert_eq!(queue.due_at(TIMEOUT), Some(now + TIMEOUT));
        assert_eq!(take(&mut queue, now + TIMEOUT), "121");
        queue.push(frame(3, 9, now)).unwrap();
        assert_eq!(take(&mut queue, now + TIMEOUT), "");
        assert_eq!(take(&mut queue, now + WAIT_MAX), "3");
        assert_eq!((queue.len(), queue.due_at(TIMEOUT)), (0, None));
    }

    #[test]
    fn heartbeat_flushes_earlier_frames_and_is_returned_after_them() {
        let mut queue = RepeatQueue::default();
        let now = clock::now();
        queue.push(frame(1, 9, now)).unwrap();
        queue.push_heartbeat(7);
        assert_eq!(queue.pop_heartbeat(), None);
        assert_eq!(take(&mut queue, now), "1");
        queue.push(frame(3, 9, now)).unwrap();
        assert_eq!(queue.pop_heartbeat(), Some(7));
        assert_eq!(take(&mut queue, now), "");
    }

    #[test]
    fn a_backlog_is_split_into_batches_that_do_not_wait() {
        let mut queue = RepeatQueue::default();
        let now = clock::now();
        for host in 0..5 {
            assert_eq!(queue.push(frame(host, BATCH_READINGS / 2, now)), Ok(()));
        }
        let batches = [(); 3].map(|()| take(&mut queue, now));
        assert_eq!(batches, ["01", "23", ""]);
        assert_eq!(take(&mut queue, now + WAIT_MAX), "4");
    }

    #[test]
    fn a_flooding_sender_leaves_room_for_others() {
        let mut queue = RepeatQueue::default();
        let now = clock::now();
        while queue.push(frame(1, 100, now)).is_ok() {}
        assert!(queue.len() <= CAPACITY.count);
        assert_eq!(queue.push(frame(2, 9, now)), Ok(()));
    }
}
