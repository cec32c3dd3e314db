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
//! *History* is the stored list of samples. *Current state* is the latest value of each meter and resource, on which
//! failover depends. The writer takes two kinds of work from this queue. A [`Batch`] stores both history and current
//! state. A state update, [`States`], stores only current state, so that it stays fresh while history is delayed.
//!
//! Messages from RabbitMQ's history queue wait separately, in the *backlog*. Collector heartbeats wait here too. They
//! are numbered messages that the collector sends to itself, and each is handed to the writer after the senders that
//! were queued before it have been served.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_model::{Received, ReceivedMeter, Value};
use ha_wire::RepeatedFrame;

use super::earliest;
use super::fair_queue::{FairQueue, Load, Sender};
use super::frontier::Frontier;
use super::latest_state::{Arrived, OverflowStates};
use super::receipt::Receipt;

/// Maximum number of UDP messages queued for history: a few seconds of traffic from 1,000 hosts. At the limit, new
/// messages are lost as history, because UDP has no backpressure.
pub const WAITING_MAX: usize = 20_000;

/// Maximum memory in bytes for the queued UDP messages. A typical message takes 2 kB. A message that fills a whole
/// datagram can take up to a thousand times as much. At the limit, new messages are lost as history.
pub const WAITING_BYTES_MAX: usize = 40 << 20;

/// Maximum number of queued messages from RabbitMQ, which retains them until they are stored. The limit equals the
/// largest batch size. At the limit the consumer waits, so nothing is lost.
pub const BACKLOG_MAX: usize = 10_000;

/// Maximum memory in bytes for the queued RabbitMQ messages. At the limit the consumer waits, so nothing is lost.
pub const BACKLOG_BYTES_MAX: usize = 32 << 20;

/// The RabbitMQ backlog may fill at least `1 / BACKLOG_SHARE` of each batch, regardless of how many UDP messages are
/// queued.
const BACKLOG_SHARE: usize = 4;

/// Maximum number of overflow states, which are current-state updates queued without their history. This is enough for
/// 10,000 hosts with six states each. At the limit, updates for additional states are lost until there is room for a
/// later reading.
pub const STATES_MAX: usize = 65_536;

/// Maximum memory in bytes for the overflow states. At the limit, new states are lost.
pub const STATES_BYTES_MAX: usize = 48 << 20;

/// Maximum memory in bytes for the messages of one transaction. This is about 10,000 typical messages. Their database
/// rows need several times as much memory. The remaining messages go into the next transaction.
pub const BATCH_BYTES_MAX: usize = 16 << 20;

/// The length of a sender's *turn*. Senders are served round-robin, and up to this many messages are taken from one
/// sender before the next sender's turn begins. The value keeps a typical polling round in one batch.
const TURN: usize = 64;

/// Maximum number of states per sender that are passed to the writer at once. This is enough for a host with 100
/// instances.
const STATES_AT_ONCE: usize = 128;

/// Maximum number of queued collector heartbeats. Additional heartbeats are dropped. The collector is then considered
/// unable to receive until the next heartbeat reaches the writer.
const HEARTBEATS_MAX: usize = 64;

/// How long a message may wait before its current-state update is written ahead of its history. Writing ahead costs a
/// second transaction, so this delay is longer than the normal wait. It is still short enough to report a storage loss
/// in time.
pub const STATE_AFTER: Duration = Duration::from_millis(500);

/// The size and timeout of batches, and whether current state may be written ahead of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of messages in a batch.
    pub size: usize,
    /// Maximum wait after a batch's first message arrived.
    pub timeout: Duration,
    /// Whether the current state of queued readings is written ahead, in a separate transaction, when their batch is
    /// delayed. This has no benefit if history is downsampled (only some readings are kept as history), because writing
    /// a batch then costs no more than writing only its current state.
    pub states_first: bool,
}

/// Messages to be stored together.
#[derive(Debug)]
pub struct Batch {
    /// The messages in order of arrival.
    pub messages: Vec<Arc<Received>>,
    /// The receipts to settle once all messages are stored.
    pub receipts: Vec<Receipt>,
    /// When the first message arrived.
    pub since: Instant,
    /// The number of the collector heartbeat, if any, to mark as completed once these messages are stored.
    pub sign: Option<u64>,
}

impl Batch {
    /// A batch without messages, which counts as waiting from `since`.
    pub(crate) fn empty(since: Instant) -> Self {
        Batch::of_frames(&[], since)
    }

    /// Decodes frames, of which the first arrived at `since`.
    pub(crate) fn of_frames(frames: &[RepeatedFrame], since: Instant) -> Self {
        let readings = frames.iter().flat_map(RepeatedFrame::readings);
        Batch {
            messages: readings.map(Arc::new).collect(),
            receipts: Vec::new(),
            since,
            sign: None,
        }
    }

    /// Appends another batch, so that one transaction stores both.
    pub(crate) fn with(mut self, other: Option<Batch>) -> Self {
        if let Some(other) = other {
            self.messages.extend(other.messages);
            self.receipts.extend(other.receipts);
            self.since = self.since.min(other.since);
            self.sign = self.sign.max(other.sign);
        }
        self
    }
}

/// Readings whose states are to be stored immediately.
#[derive(Debug, Default)]
pub struct States {
    /// Readings whose history is still queued, in order of arrival for each sender.
    pub waiting: Vec<Arc<Received>>,
    /// Readings whose history is not queued: it was dropped, or arrives separately.
    pub alone: Vec<Arrived>,
    /// The number of the collector heartbeat, if any, to mark as completed once these states are stored.
    pub sign: Option<u64>,
    /// The number of readings in `waiting` from each sender. If the write fails, [`Waiting::take_back`] uses these
    /// counts to mark the readings as pending again.
    counts: Vec<(Sender, usize)>,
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
    waiting: Load,
    backlog: Load,
    states: Load,
    batch_bytes: usize,
}

/// The messages that are waiting to be stored.
#[derive(Debug)]
pub(super) struct Waiting {
    bounds: Bounds,
    /// UDP messages to be stored as history and current state. A message whose state has been written ahead stays here
    /// for its history, and is marked as *peeked* so that its state is not handed out again.
    queued: FairQueue<Arrived>,
    /// Readings that only update the current state. Either `queued` had no room for them, or they come from RabbitMQ's
    /// live queue and their history arrives separately.
    overflow: OverflowStates,
    /// Messages that RabbitMQ retains, with their sizes in bytes. They never update the current state.
    backlog: VecDeque<(usize, Arrived)>,
    backlog_bytes: usize,
    /// Keeps state updates from starving batches. Each state update sets this number, and a due batch then has priority
    /// until batches have taken that many messages or no UDP message is left.
    batches_first: usize,
    heartbeats: VecDeque<QueuedHeartbeat>,
}

/// A waiting collector heartbeat.
#[derive(Debug)]
struct QueuedHeartbeat {
    number: u64,
    /// The value that [`FairQueue::turns_ended`] will have once every sender that was queued before the heartbeat has
    /// had a turn. For example, if 10 turns have ended and 3 senders are waiting, this is 13.
    last_turn: u64,
}

impl Default for Waiting {
    fn default() -> Self {
        let load = |count, bytes| Load { count, bytes };
        Waiting::within(Bounds {
            waiting: load(WAITING_MAX, WAITING_BYTES_MAX),
            backlog: load(BACKLOG_MAX, BACKLOG_BYTES_MAX),
            states: load(STATES_MAX, STATES_BYTES_MAX),
            batch_bytes: BATCH_BYTES_MAX,
        })
    }
}

impl Waiting {
    fn within(bounds: Bounds) -> Self {
        Waiting {
            queued: FairQueue::new(bounds.waiting, TURN),
            overflow: OverflowStates::new(bounds.states),
            bounds,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            batches_first: 0,
            heartbeats: VecDeque::new(),
        }
    }

    /// Queues a collector heartbeat. It waits only until every sender has had one turn, so that a flooding sender can't
    /// delay it.
    pub(super) fn push_heartbeat(&mut self, number: u64) {
        if self.heartbeats.len() < HEARTBEATS_MAX {
            self.heartbeats.push_back(QueuedHeartbeat {
                number,
                last_turn: self.queued.last_turn(),
            });
        }
    }

    /// Removes the completed heartbeats and returns the number of the newest. A heartbeat is complete once all senders
    /// that were queued before it have had a turn.
    ///
    /// A heartbeat must not overtake overflow states either. The caller sets `is_overflow_done` if there are none, or
    /// if the writer gets them together with the heartbeat. Otherwise no heartbeat is removed.
    fn take_heartbeat(&mut self, is_overflow_done: bool) -> Option<u64> {
        if !is_overflow_done {
            return None;
        }
        // If the state of every queued message has been handed to the writer, no heartbeat needs to wait for turns.
        let are_all_served = self.queued.first_unpeeked().next().is_none();
        let turns_ended = self.queued.turns_ended();
        let mut newest = None;
        while let Some(heartbeat) = self.heartbeats.front()
            && (are_all_served || heartbeat.last_turn <= turns_ended)
        {
            newest = Some(heartbeat.number);
            self.heartbeats.pop_front();
        }
        newest
    }

    /// Appends a message to its sender's sub-queue or to the backlog, or returns it if there is no room.
    pub(super) fn queue(&mut self, arrived: Arrived) -> Result<(), Arrived> {
        let bytes = bytes_of(&arrived.message);
        // Only messages from RabbitMQ have a receipt.
        if arrived.receipt.is_none() {
            return self.queued.push(arrived.sender, bytes, arrived);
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
    pub(super) fn keep_state(&mut self, arrived: Arrived) -> bool {
        let bytes = bytes_of(&arrived.message);
        self.overflow.keep(arrived, bytes)
    }

    /// Whether the queued messages fill a batch, either by reaching `size` or by reaching the byte limit.
    pub(super) fn fills(&self, size: usize) -> bool {
        let Load { count, bytes } = self.queued.load();
        count + self.backlog.len() >= size || bytes + self.backlog_bytes >= self.bounds.batch_bytes
    }

    /// Whether less than a tenth of the capacity for UDP messages is free.
    pub(super) fn is_nearly_full(&self) -> bool {
        let free = self.queued.free();
        let capacity = self.bounds.waiting;
        free.count < capacity.count / 10 || free.bytes < capacity.bytes / 10
    }

    /// The total number of queued messages and overflow states.
    pub(super) fn len(&self) -> usize {
        self.only_here() + self.backlog.len()
    }

    /// The number of queued UDP messages and overflow states. Unlike the backlog, these are not redelivered by RabbitMQ
    /// if the collector exits without storing them.
    pub(super) fn only_here(&self) -> usize {
        self.queued.load().count + self.overflow.len()
    }

    /// Whether there are overflow states.
    pub(super) fn has_states(&self) -> bool {
        self.overflow.len() > 0
    }

    /// Decides the writer's next action. `is_ending` means that no more messages will arrive.
    ///
    /// When a state update and a batch are both due, they alternate, so that neither starves. Overflow states are due
    /// whenever a batch is due, so that the current state doesn't lag behind history.
    pub(super) fn due(&self, limits: Limits, is_ending: bool, now: Instant) -> Due {
        let batch_at = self.oldest_arrival().map(|oldest| oldest + limits.timeout);
        let is_batch_due =
            self.fills(limits.size) || batch_at.is_some_and(|at| is_ending || at <= now);

        let pending_state_since = if limits.states_first {
            self.pending_state_since()
        } else {
            self.overflow_since()
        };
        let states_at = pending_state_since.map(|since| since + STATE_AFTER);
        let are_states_late = states_at.is_some_and(|at| at <= now);
        let is_overflow_due = self.has_states() && (is_batch_due || is_ending);
        // A heartbeat reaches the writer as part of a batch or a state update. If no reading is pending that it could
        // travel with, it gets an empty state update of its own.
        let is_heartbeat_due = !self.heartbeats.is_empty() && self.pending_state_since().is_none();
        let are_states_due = are_states_late || is_overflow_due || is_heartbeat_due;

        // A batch that empties the queue also stores all pending states, so no separate state update is needed.
        let empties_queue = self.queued.load().count <= self.udp_room_in(limits.size);
        let is_batch_enough = !self.has_states() && (!limits.states_first || empties_queue);
        let batch_has_priority = is_batch_due && (is_batch_enough || self.batches_first > 0);

        if are_states_due && !batch_has_priority {
            Due::States
        } else if is_batch_due {
            Due::Batch
        } else {
            earliest(batch_at, states_at).map_or(Due::Nothing, Due::At)
        }
    }

    /// Removes a batch of up to `size` messages within the byte limit, in queue order. An oversized message forms its
    /// own batch. Returns `None` if no message is queued.
    pub(super) fn take(&mut self, size: usize) -> Option<Batch> {
        let since = self.oldest_arrival()?;
        let bytes_max = self.bounds.batch_bytes;
        let udp_max = self.udp_room_in(size);
        let mut messages = Vec::with_capacity(size);
        let mut receipts = Vec::new();
        let mut batch_bytes = 0;

        // UDP messages come first, but leave room for the backlog's share of the batch.
        while messages.len() < udp_max
            && let Some(bytes) = self.queued.next_bytes()
        {
            if !messages.is_empty() && batch_bytes + bytes > bytes_max {
                break;
            }
            let Some(arrived) = self.queued.pop() else {
                break;
            };
            batch_bytes += bytes;
            messages.push(arrived.message);
        }
        while messages.len() < size
            && let Some((bytes, arrived)) = self.backlog.pop_front()
        {
            if !messages.is_empty() && batch_bytes + bytes > bytes_max {
                self.backlog.push_front((bytes, arrived));
                break;
            }
            batch_bytes += bytes;
            self.backlog_bytes -= bytes;
            messages.push(arrived.message);
            receipts.extend(arrived.receipt);
        }

        if self.queued.load().count == 0 {
            // Any remaining messages belong to the RabbitMQ backlog. They never update the current state, so delaying
            // them cannot make a state stale.
            self.batches_first = 0;
        } else {
            self.batches_first = self.batches_first.saturating_sub(messages.len());
        }
        Some(Batch {
            messages,
            receipts,
            since,
            sign: self.take_heartbeat(!self.has_states()),
        })
    }

    /// Removes the UDP messages that are older than a reading of the same host in the batch that `frontier` describes.
    pub(super) fn take_before(&mut self, frontier: &Frontier<'_>) -> Vec<Arrived> {
        self.queued
            .extract(|arrived| frontier.follows_message(&arrived.message))
    }

    /// Removes all queued messages although they are not due yet. Returns `None` if they would fill a batch, or if
    /// there are overflow states. The returned batch may be empty, or hold only a heartbeat.
    pub(super) fn take_all(&mut self, size: usize, now: Instant) -> Option<Batch> {
        if self.fills(size) || self.has_states() {
            return None;
        }
        if let Some(batch) = self.take(size) {
            return Some(batch);
        }
        let is_overflow_done = true;
        Some(Batch {
            sign: self.take_heartbeat(is_overflow_done),
            ..Batch::empty(now)
        })
    }

    /// Returns a limited number of each sender's pending states. Readings whose history is queued are included only if
    /// `limits.states_first` is set, and they also remain in the queue.
    pub(super) fn states(&mut self, limits: Limits) -> States {
        let mut waiting = Vec::new();
        let mut counts = Vec::new();
        if limits.states_first {
            let collect = |arrived: &Arrived| waiting.push(Arc::clone(&arrived.message));
            counts = self.queued.peek_new(STATES_AT_ONCE, collect);
        }
        let alone = self.overflow.take(STATES_AT_ONCE);
        // Give batches a turn before the next state update. With `states_first`, one batch is enough. Without it,
        // queued messages update the current state only through batches. The batches may then take as many messages as
        // this update took states, so that the queued messages don't go stale.
        self.batches_first = if limits.states_first {
            1
        } else {
            alone.len().max(1)
        };
        let sign = if limits.states_first {
            // Every sender has just had a turn, so all heartbeats are complete.
            let newest = self.heartbeats.drain(..).next_back();
            newest.map(|heartbeat| heartbeat.number)
        } else {
            let is_overflow_done = true;
            self.take_heartbeat(is_overflow_done)
        };
        States {
            waiting,
            alone,
            sign,
            counts,
        }
    }

    /// Requeues states that could not be stored. Returns the number dropped for lack of space.
    pub(super) fn take_back(&mut self, states: States) -> usize {
        if let Some(number) = states.sign {
            // The heartbeat was already complete, so it waits for no further turn.
            self.heartbeats.push_front(QueuedHeartbeat {
                number,
                last_turn: 0,
            });
        }
        for (sender, count) in states.counts {
            self.queued.unpeek(sender, count);
        }
        let mut dropped = 0;
        for state in states.alone {
            let bytes = bytes_of(&state.message);
            if !self.overflow.put_back(state, bytes) {
                dropped += 1;
            }
        }
        dropped
    }

    /// The arrival time of the oldest message queued for history.
    fn oldest_arrival(&self) -> Option<Instant> {
        let backlog = self.backlog.front().map(|(_, oldest)| oldest);
        let all = self.queued.first().chain(backlog);
        all.map(|arrived| arrived.at).min()
    }

    /// The arrival time of the oldest reading whose state has not been passed to the writer yet.
    fn pending_state_since(&self) -> Option<Instant> {
        let all = self
            .queued
            .first_unpeeked()
            .chain(self.overflow.one_per_sender());
        all.map(|arrived| arrived.at).min()
    }

    /// The approximate arrival time of the oldest overflow state. Only one state per sender is checked.
    fn overflow_since(&self) -> Option<Instant> {
        self.overflow
            .one_per_sender()
            .map(|arrived| arrived.at)
            .min()
    }

    /// The number of UDP messages that a batch of this size may contain. Up to a quarter of the batch is reserved for
    /// the RabbitMQ backlog: a batch of 100 takes 75 UDP messages if the backlog is long, and 100 if it is empty.
    fn udp_room_in(&self, size: usize) -> usize {
        size - self.backlog.len().min(size / BACKLOG_SHARE)
    }
}

/// Splits messages into slices of at most [`BATCH_BYTES_MAX`] bytes. An oversized message forms its own slice.
pub fn portions(messages: &[Arc<Received>]) -> impl Iterator<Item = &[Arc<Received>]> {
    let mut rest = messages;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |message: &&Arc<Received>| {
            let is_first = bytes == 0;
            bytes += bytes_of(message);
            is_first || bytes <= BATCH_BYTES_MAX
        };
        let count = rest.iter().take_while(fits).count();
        let (portion, later) = rest.split_at(count);
        rest = later;
        (!portion.is_empty()).then_some(portion)
    })
}

/// Estimates a message's size in memory: its strings plus the fixed size of each value.
fn bytes_of(message: &Received) -> usize {
    let Received {
        identity,
        path,
        evidence: _,
        arrived_at: _,
        message_id,
        signature,
        source,
        meter: ReceivedMeter { name, kind, unit },
        volume: _,
        resource_id,
        user_id,
        project_id,
        timestamp: _,
        metadata,
    } = message;
    let observer = identity.iter().map(|identity| &identity.observer);
    let optional = [path, kind, unit, user_id, project_id];
    let texts = [message_id, signature, source, name, resource_id]
        .into_iter()
        .chain(optional.into_iter().flatten())
        .chain(observer);
    size_of::<Received>() + texts.map(String::len).sum::<usize>() + bytes_of_value(metadata)
}

/// Estimates a value's size in memory. The recursion is bounded by the decoder's nesting limit.
fn bytes_of_value(value: &Value) -> usize {
    let inner = match value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => 0,
        Value::Text(text) => text.len(),
        Value::List(items) => items.iter().map(bytes_of_value).sum(),
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| size_of::<String>() + key.len() + bytes_of_value(value))
            .sum(),
    };
    size_of::<Value>() + inner
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use ha_model::Identity;
    use ha_support::clock;
    use proptest::prelude::*;

    use super::super::receipt::{Tickets, receipts};
    use super::*;

    const LIMITS: Limits = Limits {
        size: 4,
        timeout: Duration::from_millis(50),
        states_first: true,
    };
    const DOWNSAMPLED: Limits = Limits {
        states_first: false,
        ..LIMITS
    };
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Builds a message with this ID and, if given, (observer, resource, sequence number).
    fn message(id: usize, numbered: Option<(u8, u8, u64)>, padding: usize) -> Received {
        let (observer, resource, seq) = numbered.unwrap_or_default();
        Received {
            identity: numbered.map(|_| Identity {
                observer: observer.to_string(),
                epoch: 1,
                seq,
            }),
            path: None,
            evidence: ha_model::Evidence::default(),
            arrived_at: None,
            message_id: id.to_string(),
            signature: String::new(),
            source: String::new(),
            meter: ReceivedMeter {
                name: "m".into(),
                kind: None,
                unit: None,
            },
            volume: None,
            resource_id: resource.to_string(),
            user_id: None,
            project_id: None,
            timestamp: None,
            metadata: Value::List(vec![Value::Text("x".repeat(padding))]).into(),
        }
    }

    /// Wraps a message for queueing, with its observer as the sender.
    fn arrived(message: Received, at: Instant) -> Arrived {
        let observer = message.identity.as_ref().map(|identity| &identity.observer);
        Arrived {
            sender: observer.map_or(9, |observer| observer.parse().unwrap()),
            message: Arc::new(message),
            at,
            receipt: None,
        }
    }

    /// Like `arrived`, for a message that RabbitMQ retains.
    fn kept(message: Received, at: Instant, tickets: &Tickets) -> Arrived {
        Arrived {
            receipt: Some(tickets.open(0)),
            ..arrived(message, at)
        }
    }

    fn small() -> Waiting {
        Waiting::within(Bounds {
            waiting: Load {
                count: 5,
                bytes: 4000,
            },
            backlog: Load {
                count: 3,
                bytes: 2500,
            },
            states: Load {
                count: 3,
                bytes: 2000,
            },
            batch_bytes: 2000,
        })
    }

    #[derive(Debug, Clone)]
    enum Step {
        Push(Option<(u8, u8, u64)>, usize),
        /// Like `Push`, for a message that RabbitMQ retains.
        Kept(Option<(u8, u8, u64)>, usize),
        Take(usize),
        States {
            fail: bool,
        },
    }

    fn step() -> impl Strategy<Value = Step> {
        let numbered = prop::option::weighted(0.9, (0..2u8, 0..3u8, 1..30u64));
        let padding = prop_oneof![9 => 0..50usize, 1 => 500..5000usize];
        prop_oneof![
            6 => (numbered.clone(), padding.clone())
                .prop_map(|(numbered, padding)| Step::Push(numbered, padding)),
            2 => (numbered, padding).prop_map(|(numbered, padding)| Step::Kept(numbered, padding)),
            1 => (1..4usize).prop_map(Step::Take),
            1 => any::<bool>().prop_map(|fail| Step::States { fail }),
        ]
    }

    /// Everything that the queue has handed out so far.
    #[derive(Default)]
    struct Given {
        history: Vec<(Option<String>, usize)>,
        kept: Vec<usize>,
        alone: Vec<usize>,
        newest: BTreeMap<StateKey, u64>,
    }

    /// An observer and a resource.
    type StateKey = (String, String);

    fn key(message: &Received) -> Option<(StateKey, u64)> {
        let identity = message.identity.as_ref()?;
        let key = (identity.observer.clone(), message.resource_id.clone());
        Some((key, identity.seq))
    }

    fn id_of(message: &Arc<Received>) -> usize {
        message.message_id.parse().unwrap()
    }

    fn record_newest(newest: &mut BTreeMap<StateKey, u64>, message: &Received) {
        if let Some((key, seq)) = key(message) {
            let newest = newest.entry(key).or_default();
            *newest = seq.max(*newest);
        }
    }

    impl Given {
        /// Records a batch. Backlog messages come last, each with a receipt.
        fn batch(&mut self, batch: Batch) {
            let from_udp = batch.messages.len() - batch.receipts.len();
            for (index, message) in batch.messages.into_iter().enumerate() {
                let id = message.message_id.parse().unwrap();
                if index < from_udp {
                    record_newest(&mut self.newest, &message);
                    let observer = message
                        .identity
                        .as_ref()
                        .map(|identity| identity.observer.clone());
                    self.history.push((observer, id));
                } else {
                    self.kept.push(id);
                }
            }
        }

        fn states(&mut self, states: States) {
            for state in states.alone {
                record_newest(&mut self.newest, &state.message);
                self.alone.push(state.message.message_id.parse().unwrap());
            }
            for message in states.waiting {
                record_newest(&mut self.newest, &message);
            }
        }
    }

    fn assert_bounds(waiting: &Waiting) {
        waiting.queued.assert_bounds();
        waiting.overflow.assert_bounds();
        let backlog: usize = waiting.backlog.iter().map(|(bytes, _)| bytes).sum();
        assert_eq!(backlog, waiting.backlog_bytes);
        let most = waiting.bounds.backlog;
        assert!(waiting.backlog.len() <= most.count && backlog <= most.bytes);
    }

    #[test]
    fn heartbeat_completes_after_each_sender_is_served_and_does_not_count_as_queued() {
        let now = clock::now();
        let mut waiting = small();
        waiting.push_heartbeat(1);
        assert!(waiting.len() == 0);
        assert_eq!(
            waiting.due(LIMITS, false, now),
            Due::States,
            "no message is ahead of the heartbeat"
        );
        assert_eq!(waiting.states(LIMITS).sign, Some(1));
        assert_eq!(waiting.due(LIMITS, false, now), Due::Nothing);
        for observer in 0..2 {
            let message = arrived(message(0, Some((observer, 0, 1)), 0), now);
            assert!(waiting.queue(message).is_ok());
        }
        waiting.push_heartbeat(2);
        let first = waiting.take(1).unwrap();
        assert_eq!(first.sign, None, "the second sender is still queued");
        let states = waiting.states(LIMITS);
        assert_eq!(states.sign, Some(2));
        waiting.take_back(states);
        assert_eq!(waiting.take(1).unwrap().sign, Some(2));
        assert!(waiting.take(1).is_none());
    }

    proptest! {
        /// For any sequence of operations, no message is handed out twice, each sender's history stays in order, and
        /// the newest accepted reading of each state is handed out.
        #[test]
        fn queue_yields_each_newest_state_and_no_message_twice(
            steps in prop::collection::vec(step(), 0..120),
        ) {
            let now = clock::now();
            let mut waiting = small();
            let mut given = Given::default();
            let mut taken_in = BTreeMap::new();
            let mut lost = BTreeSet::new();
            let (tickets, _settlements) = receipts();
            let is_push = |step: &&Step| matches!(step, Step::Push(..) | Step::Kept(..));
            let pushed = steps.iter().filter(is_push).count();
            for (id, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Push(numbered, padding) => {
                        let message = message(id, numbered, padding);
                        match waiting.queue(arrived(message.clone(), now)) {
                            Ok(()) => record_newest(&mut taken_in, &message),
                            Err(back) => {
                                lost.insert(id);
                                if waiting.keep_state(back) {
                                    record_newest(&mut taken_in, &message);
                                }
                            }
                        }
                    }
                    Step::Kept(numbered, padding) => {
                        let message = kept(message(id, numbered, padding), now, &tickets);
                        if let Err(back) = waiting.queue(message) {
                            prop_assert!(back.receipt.is_some(), "the receipt is returned too");
                            lost.insert(id);
                        }
                    }
                    Step::Take(size) => {
                        if let Some(batch) = waiting.take(size) {
                            given.batch(batch);
                        }
                    }
                    Step::States { fail: false } => given.states(waiting.states(LIMITS)),
                    Step::States { fail: true } => {
                        let states = waiting.states(LIMITS);
                        prop_assert_eq!(waiting.take_back(states), 0, "no message took the freed space");
                    }
                }
                assert_bounds(&waiting);
            }
            given.states(waiting.states(LIMITS));
            while let Some(batch) = waiting.take(3) {
                given.batch(batch);
            }
            prop_assert!(waiting.len() == 0);
            assert_bounds(&waiting);
            given.history.sort_by(|before, after| before.0.cmp(&after.0));
            prop_assert!(given.history.is_sorted_by(|before, after| before < after));
            prop_assert!(given.kept.is_sorted_by(|before, after| before < after));
            let history = given.history.iter().map(|(_, id)| id);
            let given_once: BTreeSet<usize> = history.chain(&given.kept).copied().collect();
            prop_assert_eq!(given_once.len(), given.history.len() + given.kept.len());
            prop_assert!(given_once.is_disjoint(&lost));
            prop_assert_eq!(given_once.len() + lost.len(), pushed, "each message was handed out or refused");
            let alone: BTreeSet<usize> = given.alone.iter().copied().collect();
            prop_assert_eq!(alone.len(), given.alone.len(), "an overflow state was handed out twice");
            prop_assert!(alone.is_subset(&lost));
            prop_assert_eq!(given.newest, taken_in);
        }

        /// The state of each queued reading is returned exactly once, unless it was requeued after a failed write.
        #[test]
        fn each_queued_reading_is_returned_once_as_a_state_update(
            steps in prop::collection::vec(step(), 0..120),
        ) {
            let now = clock::now();
            let mut waiting = Waiting::default();
            let mut peeked = Vec::new();
            let mut pushed = Vec::new();
            let (tickets, _settlements) = receipts();
            for (id, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Push(numbered, padding) => {
                        waiting.queue(arrived(message(id, numbered, padding), now)).unwrap();
                        pushed.push(id);
                    }
                    Step::Kept(numbered, padding) => {
                        let message = kept(message(id, numbered, padding), now, &tickets);
                        let _ = waiting.queue(message);
                    }
                    Step::Take(_) => {}
                    Step::States { fail: false } => {
                        let states = waiting.states(LIMITS).waiting;
                        peeked.extend(states.iter().map(id_of));
                    }
                    Step::States { fail: true } => {
                        let states = waiting.states(LIMITS);
                        waiting.take_back(states);
                    }
                }
            }
            let rest = waiting.states(LIMITS).waiting;
            peeked.extend(rest.iter().map(id_of));
            peeked.sort_unstable();
            prop_assert_eq!(peeked, pushed);
        }
    }

    fn filled(count: usize, at: Instant) -> Waiting {
        let mut waiting = Waiting::default();
        for id in 0..count {
            let message = message(id, Some((0, 0, 1)), 0);
            let sender = u64::try_from(id).unwrap();
            let arrived = Arrived {
                sender,
                ..arrived(message, at)
            };
            waiting.queue(arrived).unwrap();
        }
        waiting
    }

    #[test]
    fn batch_is_due_when_full_timed_out_or_shutting_down() {
        let start = clock::now();
        assert_eq!(Waiting::default().due(LIMITS, true, start), Due::Nothing);
        let at = start + LIMITS.timeout;
        assert_eq!(filled(3, start).due(LIMITS, false, start), Due::At(at));
        assert_eq!(filled(3, start).due(LIMITS, false, at), Due::Batch);
        assert_eq!(filled(3, start).due(LIMITS, true, start), Due::Batch);
        assert_eq!(filled(4, start).due(LIMITS, false, start), Due::Batch);
    }

    #[test]
    fn batch_is_due_at_the_byte_limit() {
        let start = clock::now();
        let mut waiting = small();
        let large = message(0, Some((0, 0, 1)), 2000);
        waiting.queue(arrived(large, start)).unwrap();
        assert_eq!(waiting.due(LIMITS, false, start), Due::Batch);
    }

    #[test]
    fn delayed_state_updates_precede_batches_and_then_alternate_with_them() {
        let start = clock::now();
        let mut waiting = filled(12, start);
        let late = start + STATE_AFTER;
        assert_eq!(waiting.due(LIMITS, false, late - MILLISECOND), Due::Batch);
        assert_eq!(waiting.due(LIMITS, false, late), Due::States);
        assert_eq!(waiting.states(LIMITS).waiting.len(), 12);
        let more = message(12, Some((12, 0, 2)), 0);
        waiting.queue(arrived(more, start)).unwrap();
        assert_eq!(
            waiting.due(LIMITS, false, late),
            Due::Batch,
            "a batch follows states"
        );
        waiting.take(4).unwrap();
        assert_eq!(waiting.due(LIMITS, false, late), Due::States);
        assert_eq!(
            waiting.states(LIMITS).waiting.len(),
            1,
            "the other states were already handed out"
        );
    }

    #[test]
    fn with_downsampling_states_are_not_written_ahead_and_heartbeat_waits_for_senders() {
        let start = clock::now();
        let late = start + STATE_AFTER;
        let mut waiting = filled(6, start);
        waiting.push_heartbeat(1);
        assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::Batch);
        assert_eq!(
            waiting.take(4).unwrap().sign,
            None,
            "two messages are ahead of the heartbeat"
        );
        // A message that arrives after the heartbeat doesn't delay it.
        let more = message(6, Some((9, 0, 2)), 0);
        waiting.queue(arrived(more, start)).unwrap();
        assert!(waiting.keep_state(arrived(message(7, Some((8, 0, 1)), 0), start)));
        assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::States);
        let states = waiting.states(DOWNSAMPLED);
        assert_eq!((states.waiting.len(), states.alone.len()), (0, 1));
        assert_eq!(states.sign, None);
        assert_eq!(waiting.take(2).unwrap().sign, Some(1));
        assert_eq!(waiting.len(), 1);
    }

    #[test]
    fn with_downsampling_batches_get_as_many_messages_as_the_last_state_update() {
        let start = clock::now();
        let late = start + STATE_AFTER;
        let mut waiting = filled(8, start);
        let alone = |observer| arrived(message(0, Some((observer, 0, 1)), 0), start);
        for observer in 10..13 {
            assert!(waiting.keep_state(alone(observer)));
        }
        assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::States);
        assert_eq!(waiting.states(DOWNSAMPLED).alone.len(), 3);
        assert!(waiting.keep_state(alone(13)));
        for _ in 0..2 {
            assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::Batch);
            waiting.take(2).unwrap();
        }
        assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::States);
    }

    #[test]
    fn live_states_wait_for_at_most_one_backlog_batch() {
        let start = clock::now();
        let (tickets, _settlements) = receipts();
        let mut waiting = Waiting::default();
        let message_of = |observer| message(0, Some((observer, 0, 1)), 0);
        for observer in 0..12 {
            assert!(waiting.keep_state(arrived(message_of(observer), start)));
            waiting
                .queue(kept(message_of(observer), start, &tickets))
                .unwrap();
        }
        assert_eq!(waiting.states(DOWNSAMPLED).alone.len(), 12);
        assert!(waiting.keep_state(arrived(message_of(12), start)));
        assert_eq!(waiting.due(DOWNSAMPLED, false, start), Due::Batch);
        waiting.take(4).unwrap();
        assert_eq!(waiting.due(DOWNSAMPLED, false, start), Due::States);
    }

    #[test]
    fn states_are_not_written_ahead_of_a_batch_that_empties_the_queue() {
        let start = clock::now();
        let late = start + STATE_AFTER;
        assert_eq!(filled(3, start).due(LIMITS, false, late), Due::Batch);
    }

    #[test]
    fn overflow_states_alternate_with_batches() {
        let start = clock::now();
        let mut waiting = filled(4, start);
        assert!(waiting.keep_state(arrived(message(9, Some((1, 1, 1)), 0), start)));
        assert_eq!(waiting.due(LIMITS, false, start), Due::States);
        assert_eq!(waiting.states(LIMITS).alone.len(), 1);
        assert!(waiting.keep_state(arrived(message(9, Some((1, 1, 2)), 0), start)));
        assert_eq!(
            waiting.due(LIMITS, false, start),
            Due::Batch,
            "a batch follows states"
        );
    }

    #[test]
    fn backlog_has_its_own_capacity_and_a_quarter_of_each_batch() {
        let start = clock::now();
        let (tickets, _settlements) = receipts();
        let mut waiting = filled(WAITING_MAX, start);
        for id in 0..BACKLOG_MAX {
            let message = message(id, Some((0, 1, 1)), 0);
            waiting.queue(kept(message, start, &tickets)).unwrap();
        }
        let further = kept(message(0, Some((0, 1, 1)), 0), start, &tickets);
        let further = waiting.queue(further).unwrap_err();
        let batch = waiting.take(1000).unwrap();
        assert_eq!((batch.messages.len(), batch.receipts.len()), (1000, 250));
        waiting.queue(further).unwrap();
        assert_eq!(waiting.only_here(), WAITING_MAX - 750);
        while waiting.only_here() > 0 {
            waiting.take(1000).unwrap();
        }
        let batch = waiting.take(1000).unwrap();
        assert_eq!((batch.messages.len(), batch.receipts.len()), (1000, 1000));
    }

    #[test]
    fn long_batch_timeout_does_not_delay_state_updates() {
        let start = clock::now();
        let long_timeout = Limits {
            timeout: Duration::from_secs(5),
            ..LIMITS
        };
        let mut waiting = filled(3, start);
        let late = start + STATE_AFTER;
        assert_eq!(waiting.due(long_timeout, false, start), Due::At(late));
        assert_eq!(waiting.due(long_timeout, false, late), Due::States);
        waiting.states(LIMITS);
        let due = start + long_timeout.timeout;
        assert_eq!(waiting.due(long_timeout, false, late), Due::At(due));
        assert_eq!(waiting.due(long_timeout, false, due), Due::Batch);
    }

    #[test]
    fn flooding_sender_does_not_delay_other_senders() {
        let start = clock::now();
        let mut waiting = Waiting::default();
        let reading = |observer, id: usize| {
            let mut message = message(id, Some((observer, 0, 1)), 0);
            message.resource_id = id.to_string();
            arrived(message, start)
        };
        for id in 0..2 * STATES_MAX {
            if let Err(refused) = waiting.queue(reading(0, id)) {
                waiting.keep_state(refused);
            }
        }
        waiting.queue(reading(1, 0)).unwrap();
        let is_other = |message: &Arc<Received>| {
            let identity = message.identity.as_ref();
            identity.is_some_and(|identity| identity.observer == "1")
        };
        let states = waiting.states(LIMITS);
        assert!(states.waiting.iter().any(is_other));
        assert!(
            states.waiting.len() + states.alone.len() < 2000,
            "the flood's share is limited"
        );
        assert!(waiting.take(1000).unwrap().messages.iter().any(is_other));
    }

    #[test]
    fn queue_and_overflow_fill_exactly_to_their_limits() {
        let now = clock::now();
        let mut waiting = filled(WAITING_MAX, now);
        let further = arrived(message(0, Some((0, 0, 1)), 0), now);
        let further = waiting.queue(further).unwrap_err();
        assert!(waiting.keep_state(further));

        let mut waiting = Waiting::default();
        for n in 0..u64::try_from(STATES_MAX).unwrap() {
            let mut message = message(0, Some((0, 0, 1)), 0);
            message.resource_id = n.to_string();
            let arrived = Arrived {
                sender: n,
                ..arrived(message, now)
            };
            assert!(waiting.keep_state(arrived), "{n}");
        }
        assert!(!waiting.keep_state(arrived(message(0, Some((1, 0, 1)), 0), now)));
        let newer = arrived(message(0, Some((0, 0, 2)), 0), now);
        assert!(
            waiting.keep_state(newer),
            "a newer reading replaces a held state"
        );
    }

    #[test]
    fn large_messages_are_split_by_the_batch_byte_limit() {
        let start = clock::now();
        let padding = BATCH_BYTES_MAX / 3;
        let large = || message(0, Some((0, 0, 1)), padding);
        let mut waiting = Waiting::default();
        for _ in 0..3 {
            waiting.queue(arrived(large(), start)).unwrap();
        }
        assert_eq!(waiting.take(3).unwrap().messages.len(), 2);
        assert_eq!(waiting.take(3).unwrap().messages.len(), 1);
        let larger = message(0, Some((0, 0, 1)), BATCH_BYTES_MAX);
        let messages = [large(), larger, large(), large(), large()].map(Arc::new);
        let sizes: Vec<usize> = portions(&messages).map(<[_]>::len).collect();
        assert_eq!(sizes, [1, 1, 2, 1]);
    }

    #[test]
    fn oversized_reading_is_not_kept_as_an_overflow_state() {
        let mut waiting = small();
        let now = clock::now();
        assert!(!waiting.keep_state(arrived(message(0, Some((0, 0, 1)), 5000), now)));
        assert!(waiting.keep_state(arrived(message(1, Some((0, 0, 1)), 0), now)));
        assert!(!waiting.keep_state(arrived(message(2, Some((0, 0, 2)), 5000), now)));
        let states = waiting.states(LIMITS);
        assert_eq!(states.alone.len(), 1, "the older one is better than none");
        assert!(waiting.keep_state(arrived(message(3, None, 5000), now)));
    }
}
