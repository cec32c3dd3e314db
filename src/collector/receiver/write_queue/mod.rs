//! Buffers messages until they are stored, bounded by count and by bytes.
//!
//! Messages are queued per sender. When the queue is full, only the newest reading of each meter and resource is kept:
//!
//! ```text
//! message ── free space? ──yes──► queue: history and current state
//!              │ no
//!              ▼
//!            newest reading? ──yes──► overflow: current state only
//!              │ no
//!              ▼
//!            dropped
//! ```
//!
//! The writer takes two kinds of work from this queue. A [`Batch`] stores both history and current state. A state
//! update, [`States`], stores only current state, on which failover depends, so that it stays fresh while history is
//! delayed.
//!
//! Messages from RabbitMQ's history queue wait separately, in the *backlog*. Collector heartbeats wait here too. They
//! are numbered messages that the collector sends to itself, and each is handed to the writer after the senders that
//! were queued before it have been served.
//!
//! Pure: no I/O and no clock.

mod size;
mod work;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::size::bytes_of;
pub(crate) use self::size::{BATCH_BYTES_MAX, portions};
pub(crate) use self::work::{Batch, States};
use super::earliest;
use super::fair_queue::{FairQueue, Load};
use super::frontier::Frontier;
use super::latest_state::{Arrived, OverflowStates};

/// Maximum number of UDP messages queued for history: a few seconds of traffic from 1,000 hosts. At the limit, new
/// messages are lost as history, because UDP has no backpressure.
pub(crate) const WAITING_MAX: usize = 20_000;

/// Maximum memory in bytes for the queued UDP messages. A typical message takes 2 kB. A message that fills a whole
/// datagram can take up to a thousand times as much. At the limit, new messages are lost as history.
pub(crate) const WAITING_BYTES_MAX: usize = 40 << 20;

/// Maximum number of queued messages from RabbitMQ, which retains them until they are stored. The limit equals the
/// largest batch size. At the limit the consumer waits, so nothing is lost.
pub(crate) const BACKLOG_MAX: usize = 10_000;

/// Maximum memory in bytes for the queued RabbitMQ messages. At the limit the consumer waits, so nothing is lost.
pub(crate) const BACKLOG_BYTES_MAX: usize = 32 << 20;

/// The RabbitMQ backlog may fill at least `1 / BACKLOG_SHARE` of each batch, regardless of how many UDP messages are
/// queued.
const BACKLOG_SHARE: usize = 4;

/// Maximum number of overflow states, which are current-state updates queued without their history. This is enough for
/// 10,000 hosts with six states each. At the limit, updates for additional states are lost until there is room for a
/// later reading.
pub(crate) const STATES_MAX: usize = 65_536;

/// Maximum memory in bytes for the overflow states. At the limit, new states are lost.
pub(crate) const STATES_BYTES_MAX: usize = 48 << 20;

/// The length of a sender's turn. Senders are served round-robin, and up to this many messages are taken from one
/// sender before the next sender's turn begins. The value keeps a typical polling round in one batch.
const TURN_LENGTH: usize = 64;

/// Maximum number of states per sender that are passed to the writer at once. This is enough for a host with 100
/// instances.
const STATES_AT_ONCE: usize = 128;

/// Maximum number of queued collector heartbeats. Additional heartbeats are dropped. The collector is then considered
/// unable to receive until the next heartbeat reaches the writer.
const HEARTBEATS_MAX: usize = 64;

/// How long a message may wait before its current-state update is written ahead of its history. Writing ahead costs a
/// second transaction, so this delay is longer than the normal wait. It is still short enough to report a storage loss
/// in time.
pub(crate) const STATE_AFTER: Duration = Duration::from_millis(500);

/// The size and timeout of batches, and whether current state may be written ahead of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Maximum number of messages in a batch.
    pub(crate) size: usize,
    /// Maximum wait after a batch's first message arrived.
    pub(crate) timeout: Duration,
    /// Whether the current state of queued readings is written ahead, in a separate transaction, when their batch is
    /// delayed. This has no benefit if history is downsampled (only some readings are kept as history), because writing
    /// a batch then costs no more than writing only its current state.
    pub(crate) states_first: bool,
}

/// The writer's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    /// Store a batch.
    Batch,
    /// Store states, for example because some have waited for [`STATE_AFTER`].
    States,
    /// Wait until this time, unless more messages arrive.
    At(Instant),
    /// Nothing is queued.
    Nothing,
}

/// The capacities of the queues, and the size limit of a batch.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    udp: Load,
    backlog: Load,
    overflow: Load,
    batch_bytes: usize,
}

/// The messages that are waiting to be stored.
#[derive(Debug)]
pub(super) struct WriteQueue {
    bounds: Bounds,
    /// UDP messages to be stored as history and current state. A message whose state has been written ahead stays here
    /// for its history, and is marked as peeked so that its state is not handed out again.
    udp: FairQueue<Arrived>,
    /// Readings that only update the current state. Either `udp` had no room for them, or they come from RabbitMQ's
    /// live queue and their history arrives separately.
    overflow: OverflowStates,
    /// Messages that RabbitMQ retains, with their sizes in bytes. They never update the current state.
    backlog: VecDeque<(usize, Arrived)>,
    backlog_bytes: usize,
    /// How many messages batches may take before state updates have priority again. Each state update sets this number,
    /// so that state updates cannot starve batches.
    batch_credit: usize,
    heartbeats: VecDeque<QueuedHeartbeat>,
}

/// A waiting collector heartbeat.
#[derive(Debug)]
struct QueuedHeartbeat {
    number: u64,
    /// The value that [`FairQueue::turns_ended`] will have once every sender that was queued before the heartbeat has
    /// had a turn. For example, if 10 turns have ended and 3 senders are waiting, this is 13.
    completes_after_turns: u64,
}

impl Default for WriteQueue {
    fn default() -> Self {
        let load = |count, bytes| Load { count, bytes };
        WriteQueue::with_bounds(Bounds {
            udp: load(WAITING_MAX, WAITING_BYTES_MAX),
            backlog: load(BACKLOG_MAX, BACKLOG_BYTES_MAX),
            overflow: load(STATES_MAX, STATES_BYTES_MAX),
            batch_bytes: BATCH_BYTES_MAX,
        })
    }
}

impl WriteQueue {
    fn with_bounds(bounds: Bounds) -> Self {
        WriteQueue {
            udp: FairQueue::new(bounds.udp, TURN_LENGTH),
            overflow: OverflowStates::new(bounds.overflow),
            bounds,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            batch_credit: 0,
            heartbeats: VecDeque::new(),
        }
    }

    /// Queues a collector heartbeat. It waits only until every sender has had one turn, so that a flooding sender can't
    /// delay it.
    pub(super) fn push_heartbeat(&mut self, number: u64) {
        if self.heartbeats.len() < HEARTBEATS_MAX {
            self.heartbeats.push_back(QueuedHeartbeat {
                number,
                completes_after_turns: self.udp.turns_ended_after_round(),
            });
        }
    }

    /// Removes the completed heartbeats and returns the number of the newest. A heartbeat is complete once all senders
    /// that were queued before it have had a turn.
    fn take_completed_heartbeat(&mut self) -> Option<u64> {
        // If the state of every queued message has been handed to the writer, no heartbeat needs to wait for turns.
        let are_all_served = self.udp.oldest_unpeeked_per_sender().next().is_none();
        let turns_ended = self.udp.turns_ended();
        let mut newest = None;
        while let Some(heartbeat) = self.heartbeats.front()
            && (are_all_served || heartbeat.completes_after_turns <= turns_ended)
        {
            newest = Some(heartbeat.number);
            self.heartbeats.pop_front();
        }
        newest
    }

    /// Appends a message to its sender's sub-queue or to the backlog, or returns it if there is no room.
    pub(super) fn push(&mut self, arrived: Arrived) -> Result<(), Arrived> {
        let bytes = bytes_of(&arrived.message);
        // Only messages from RabbitMQ have a receipt.
        if arrived.receipt.is_none() {
            return self.udp.push(arrived.sender, bytes, arrived);
        }
        let capacity = self.bounds.backlog;
        if self.backlog.len() >= capacity.count || self.backlog_bytes + bytes > capacity.bytes {
            return Err(arrived);
        }
        self.backlog_bytes += bytes;
        self.backlog.push_back((bytes, arrived));
        Ok(())
    }

    /// Keeps a message only as a current-state update, unless a newer update is already held. This is used if the
    /// history queue had no room for the message, or if its history arrives separately. Returns false if there is no
    /// room for the update either.
    pub(super) fn push_state_only(&mut self, arrived: Arrived) -> bool {
        let bytes = bytes_of(&arrived.message);
        self.overflow.add(arrived, bytes).is_ok()
    }

    /// Whether the queued messages fill a batch, either by reaching `size` or by reaching the byte limit.
    pub(super) fn fills_batch(&self, size: usize) -> bool {
        let Load { count, bytes } = self.udp.load();
        count + self.backlog.len() >= size || bytes + self.backlog_bytes >= self.bounds.batch_bytes
    }

    /// Whether less than a tenth of the capacity for UDP messages is free.
    pub(super) fn is_nearly_full(&self) -> bool {
        let free = self.udp.free();
        let capacity = self.bounds.udp;
        free.count < capacity.count / 10 || free.bytes < capacity.bytes / 10
    }

    /// The total number of queued messages and overflow states.
    pub(super) fn len(&self) -> usize {
        self.len_without_backlog() + self.backlog.len()
    }

    /// The number of queued UDP messages and overflow states. Unlike the backlog, these are not redelivered by RabbitMQ
    /// if the collector exits without storing them.
    pub(super) fn len_without_backlog(&self) -> usize {
        self.udp.load().count + self.overflow.len()
    }

    /// Whether there are overflow states.
    pub(super) fn has_overflow(&self) -> bool {
        self.overflow.len() > 0
    }

    /// Decides the writer's next action. `is_shutdown` means that no more messages will arrive.
    ///
    /// When a state update and a batch are both due, they alternate, so that neither starves. Overflow states are due
    /// whenever a batch is due, so that the current state doesn't lag behind history.
    pub(super) fn due(&self, limits: Limits, is_shutdown: bool, now: Instant) -> Due {
        // `None` if no message is queued for history.
        let batch_at = self.oldest_arrival().map(|oldest| oldest + limits.timeout);
        let is_wait_over = batch_at.is_some_and(|at| is_shutdown || at <= now);
        let is_batch_due = is_wait_over || self.fills_batch(limits.size);
        if is_batch_due && self.batch_has_priority(limits) {
            return Due::Batch;
        }

        let states_at = self.states_deadline(limits);
        let are_states_late = states_at.is_some_and(|at| at <= now);
        let is_overflow_due = self.has_overflow() && (is_batch_due || is_shutdown);
        if are_states_late || is_overflow_due || self.has_stranded_heartbeat() {
            return Due::States;
        }

        if is_batch_due {
            return Due::Batch;
        }
        match earliest(batch_at, states_at) {
            Some(deadline) => Due::At(deadline),
            None => Due::Nothing,
        }
    }

    /// Whether a due batch goes before a state update.
    fn batch_has_priority(&self, limits: Limits) -> bool {
        // The last state update has given batches a turn.
        if self.batch_credit > 0 {
            return true;
        }
        // Overflow states are in no batch, so only a state update can store them.
        if self.has_overflow() {
            return false;
        }
        // The states of queued messages are not written ahead, so there is no state update to compete with.
        if !limits.states_first {
            return true;
        }
        // A batch that empties the queue also stores all pending states, so no separate state update is needed.
        self.udp.load().count <= self.udp_slots_in_batch(limits.size)
    }

    /// When the oldest state that a state update would store has waited for [`STATE_AFTER`].
    fn states_deadline(&self, limits: Limits) -> Option<Instant> {
        let since = if limits.states_first {
            self.oldest_pending_state()
        } else {
            self.oldest_overflow_state()
        };
        since.map(|since| since + STATE_AFTER)
    }

    /// Whether a heartbeat waits with no pending reading that it could travel with. A heartbeat reaches the writer only
    /// as part of a batch or a state update, so it then needs an empty state update of its own.
    fn has_stranded_heartbeat(&self) -> bool {
        !self.heartbeats.is_empty() && self.oldest_pending_state().is_none()
    }

    /// Removes a batch of up to `size` messages within the byte limit, in queue order. An oversized message forms its
    /// own batch. Returns `None` if no message is queued.
    pub(super) fn take_batch(&mut self, size: usize) -> Option<Batch> {
        let mut batch = Batch::empty(self.oldest_arrival()?);
        batch.messages.reserve_exact(size);
        let udp_bytes = self.fill_from_udp(&mut batch, size);
        self.fill_from_backlog(&mut batch, size, udp_bytes);

        // Once the UDP queue is empty, only the backlog can remain. It never updates the current state, so it can wait.
        self.batch_credit = if self.udp.is_empty() {
            0
        } else {
            self.batch_credit.saturating_sub(batch.messages.len())
        };
        // A heartbeat must not overtake overflow states, which are not part of a batch.
        if !self.has_overflow() {
            batch.heartbeat = self.take_completed_heartbeat();
        }
        Some(batch)
    }

    /// Moves UDP messages into an empty batch, leaving room for the backlog's share. Returns their size in bytes.
    fn fill_from_udp(&mut self, batch: &mut Batch, size: usize) -> usize {
        let udp_max = self.udp_slots_in_batch(size);
        let mut batch_bytes = 0;
        while batch.messages.len() < udp_max
            && let Some(bytes) = self.udp.size_of_next()
            && self.fits_byte_limit(batch, batch_bytes + bytes)
            && let Some(arrived) = self.udp.pop()
        {
            batch_bytes += bytes;
            batch.messages.push(arrived.message);
        }
        batch_bytes
    }

    /// Moves backlog messages into a batch that already holds `batch_bytes`, until it has `size` messages.
    fn fill_from_backlog(&mut self, batch: &mut Batch, size: usize, mut batch_bytes: usize) {
        while batch.messages.len() < size
            && let Some(&(bytes, _)) = self.backlog.front()
            && self.fits_byte_limit(batch, batch_bytes + bytes)
            && let Some((_, arrived)) = self.backlog.pop_front()
        {
            batch_bytes += bytes;
            self.backlog_bytes -= bytes;
            batch.messages.push(arrived.message);
            batch.receipts.extend(arrived.receipt);
        }
    }

    /// Whether a batch may take a message that brings it to `total_bytes`. Its first message may have any size.
    fn fits_byte_limit(&self, batch: &Batch, total_bytes: usize) -> bool {
        batch.messages.is_empty() || total_bytes <= self.bounds.batch_bytes
    }

    /// Removes the UDP messages that are older than a reading of the same host in the batch that `frontier` describes.
    pub(super) fn take_before(&mut self, frontier: &Frontier<'_>) -> Vec<Arrived> {
        self.udp
            .extract(|arrived| frontier.overtakes_message(&arrived.message))
    }

    /// Removes all queued messages although they are not due yet. Returns `None` if they would fill a batch, or if
    /// there are overflow states. The returned batch may be empty, or hold only a heartbeat.
    pub(super) fn take_batch_early(&mut self, size: usize, now: Instant) -> Option<Batch> {
        if self.fills_batch(size) || self.has_overflow() {
            return None;
        }
        if let Some(batch) = self.take_batch(size) {
            return Some(batch);
        }
        Some(Batch {
            heartbeat: self.take_completed_heartbeat(),
            ..Batch::empty(now)
        })
    }

    /// Builds a state update from a limited number of each sender's pending states.
    pub(super) fn take_states(&mut self, limits: Limits) -> States {
        if limits.states_first {
            self.take_queued_and_overflow_states()
        } else {
            self.take_overflow_states()
        }
    }

    /// Takes overflow states, and the states of queued UDP messages. Those messages stay queued for their history.
    fn take_queued_and_overflow_states(&mut self) -> States {
        let mut still_queued = Vec::new();
        let collect = |arrived: &Arrived| still_queued.push(Arc::clone(&arrived.message));
        let peeked_per_sender = self.udp.peek_new(STATES_AT_ONCE, collect);
        let overflow = self.overflow.take(STATES_AT_ONCE);
        // Any batch takes at least one message, so this lets one batch go before the next state update.
        self.batch_credit = 1;
        // Every sender has just had a turn, so all heartbeats are complete.
        let newest_heartbeat = self.heartbeats.drain(..).next_back();
        States {
            waiting: still_queued,
            alone: overflow,
            heartbeat: newest_heartbeat.map(|heartbeat| heartbeat.number),
            peeked_per_sender,
        }
    }

    /// Takes only overflow states.
    fn take_overflow_states(&mut self) -> States {
        let overflow = self.overflow.take(STATES_AT_ONCE);
        // Queued messages now update the current state only through batches. So that they don't go stale, batches may
        // take as many messages as this update took states.
        self.batch_credit = overflow.len().max(1);
        States {
            alone: overflow,
            heartbeat: self.take_completed_heartbeat(),
            ..States::default()
        }
    }

    /// Requeues states that could not be stored. Returns the number dropped for lack of space.
    pub(super) fn requeue_states(&mut self, states: States) -> usize {
        if let Some(number) = states.heartbeat {
            // The heartbeat was already complete, so it waits for no further turn.
            self.heartbeats.push_front(QueuedHeartbeat {
                number,
                completes_after_turns: 0,
            });
        }
        for (sender, count) in states.peeked_per_sender {
            self.udp.unpeek(sender, count);
        }
        let mut dropped = 0;
        for state in states.alone {
            let bytes = bytes_of(&state.message);
            if self.overflow.put_back(state, bytes).is_err() {
                dropped += 1;
            }
        }
        dropped
    }

    /// The arrival time of the oldest message queued for history.
    fn oldest_arrival(&self) -> Option<Instant> {
        let backlog = self.backlog.front().map(|(_, oldest)| oldest);
        let all = self.udp.oldest_per_sender().chain(backlog);
        all.map(|arrived| arrived.at).min()
    }

    /// The arrival time of the oldest reading whose state has not been passed to the writer yet.
    fn oldest_pending_state(&self) -> Option<Instant> {
        let all = self
            .udp
            .oldest_unpeeked_per_sender()
            .chain(self.overflow.one_per_sender());
        all.map(|arrived| arrived.at).min()
    }

    /// The approximate arrival time of the oldest overflow state. Only one state per sender is checked.
    fn oldest_overflow_state(&self) -> Option<Instant> {
        self.overflow
            .one_per_sender()
            .map(|arrived| arrived.at)
            .min()
    }

    /// The number of UDP messages that a batch of this size may contain. Up to a quarter of the batch is reserved for
    /// the RabbitMQ backlog: a batch of 100 takes 75 UDP messages if the backlog is long, and 100 if it is empty.
    fn udp_slots_in_batch(&self, size: usize) -> usize {
        size - self.backlog.len().min(size / BACKLOG_SHARE)
    }
}

#[cfg(test)]
mod tests;
