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
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::fair_queue::{FairQueue, Load, Sender};
use super::newest::{Arrived, OverflowStates};
use super::receipt::Receipt;
use crate::model::{Received, ReceivedMeter, Value};

/// Messages that may wait to be stored as history: some seconds of a fleet of a thousand hosts.
/// Beyond it the history of new ones is lost; unacknowledged UDP has no better place to wait.
pub const WAITING_MAX: usize = 20_000;

/// Bytes of memory that these may take: a usual message takes 2 kB, one that fills a datagram a
/// thousand times as much. What is lost beyond it is as above.
pub const WAITING_BYTES_MAX: usize = 40 << 20;

/// Messages that may wait beside these because their sender keeps them until they are stored: the largest
/// batch. Nothing is lost beyond it: they are taken later.
pub const BACKLOG_MAX: usize = 10_000;

/// Bytes of memory that these may take. Nothing is lost beyond it, as above.
pub const BACKLOG_BYTES_MAX: usize = 32 << 20;

/// The share of a batch that a backlog gets although more messages wait that nobody keeps: one of so many.
const BACKLOG_SHARE: usize = 4;

/// States that may wait although the history of their readings is lost: ten thousand hosts with six
/// each. Beyond it the state of a new one is lost as well, until its next reading finds room.
pub const STATES_MAX: usize = 65_536;

/// Bytes of memory that these may take. What is lost beyond it is as above.
pub const STATES_BYTES_MAX: usize = 48 << 20;

/// Bytes of memory of the messages of one transaction, whose rows take several times as much: ten
/// thousand usual messages. Nothing is lost beyond it: the rest is for the next one.
pub const BATCH_BYTES_MAX: usize = 16 << 20;

/// How many messages of one sender are taken before the next one's: a usual round of a host stays together.
const TURN: usize = 64;

/// How many states of each sender are given out at once: those of a host with a hundred instances.
const STATES_AT_ONCE: usize = 128;

/// Signs of life that may wait. Beyond it the newest are lost, and the collector counts as deaf until the next.
const SIGNS_MAX: usize = 64;

/// How long a message may wait before its state is stored ahead of its history: longer than it does while the database
/// keeps up, for that is a second transaction; and so short that a loss is still known in time.
pub const STATE_AFTER: Duration = Duration::from_millis(500);

/// How large a batch may get, and what goes before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// So many messages.
    pub size: usize,
    /// So long after the first of them came.
    pub timeout: Duration,
    /// Whether states go ahead of batches that are late. That costs as much as a batch from which history gets little.
    pub states_first: bool,
}

/// Messages to be stored together.
#[derive(Debug)]
pub struct Batch {
    /// The messages in order of arrival.
    pub messages: Vec<Arc<Received>>,
    /// What is settled when all of them are stored.
    pub receipts: Vec<Receipt>,
    /// When the first of them came.
    pub since: Instant,
    /// The sign of life that is through when they are stored.
    pub sign: Option<u64>,
}

/// Readings whose states are to be stored at once.
#[derive(Debug, Default)]
pub struct States {
    /// Those whose history waits, each sender's in order of arrival.
    pub waiting: Vec<Arc<Received>>,
    /// Those whose history is lost.
    pub alone: Vec<Arrived>,
    /// The sign of life that is through when they are stored.
    pub sign: Option<u64>,
    /// How many of the first there are of each sender.
    counts: Vec<(Sender, usize)>,
}

/// What is to be done now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    /// Storing a batch.
    Batch,
    /// Storing states, because some of them have waited for [`STATE_AFTER`].
    States,
    /// Nothing before this moment, unless more comes.
    At(Instant),
    /// Nothing, because nothing waits.
    Nothing,
}

/// How much may wait, and be in a batch.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    waiting: Load,
    backlog: Load,
    states: Load,
    batch_bytes: usize,
}

/// What waits.
#[derive(Debug)]
pub(super) struct Waiting {
    bounds: Bounds,
    /// Messages whose history waits.
    queued: FairQueue<Arrived>,
    /// States whose history is lost.
    alone: OverflowStates,
    /// Messages that their sender keeps, with their bytes; they have no state to tell.
    backlog: VecDeque<(usize, Arrived)>,
    backlog_bytes: usize,
    /// How many messages batches may take before states go first again.
    batches_first: usize,
    /// Signs of life of the collector itself, each with the turn after which everybody who waited before it has had one.
    signs: VecDeque<(u64, u64)>,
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
            alone: OverflowStates::new(bounds.states),
            bounds,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            batches_first: 0,
            signs: VecDeque::new(),
        }
    }

    /// Keeps a sign of life until every sender has had his turn: what one sends beyond his share doesn't hold it up.
    pub(super) fn sign(&mut self, sign: u64) {
        if self.signs.len() < SIGNS_MAX {
            self.signs.push_back((sign, self.queued.last_turn()));
        }
    }

    /// The newest sign of life before which nobody waits any more who hasn't had his turn. `is_alone_done` says that no state
    /// waits alone beside what is given out now.
    fn take_sign(&mut self, is_alone_done: bool) -> Option<u64> {
        let is_empty = self.queued.first_unshown().next().is_none();
        let ended = self.queued.turns_ended();
        let is_through = |(_, turn): &&(u64, u64)| is_alone_done && (is_empty || *turn <= ended);
        let through = self.signs.iter().take_while(is_through).count();
        let mut through = self.signs.drain(..through);
        through.next_back().map(|(sign, _)| sign)
    }

    /// Puts a message behind the others of its sender, or gives it back if there is no room.
    pub(super) fn queue(&mut self, arrived: Arrived) -> Result<(), Arrived> {
        let bytes = bytes_of(&arrived.message);
        if arrived.receipt.is_none() {
            return self.queued.push(arrived.sender, bytes, arrived);
        }
        let most = self.bounds.backlog;
        if self.backlog.len() >= most.count || self.backlog_bytes + bytes > most.bytes {
            return Err(arrived);
        }
        self.backlog_bytes += bytes;
        self.backlog.push_back((bytes, arrived));
        Ok(())
    }

    /// Keeps the state of a message that found no room, or that has only a state to tell, unless a newer one is kept already. False if
    /// there is no room for it either.
    pub(super) fn keep_state(&mut self, arrived: Arrived) -> bool {
        let bytes = bytes_of(&arrived.message);
        self.alone.keep(arrived, bytes)
    }

    /// Whether a batch of this size can be filled, by number or by bytes.
    pub(super) fn fills(&self, size: usize) -> bool {
        let Load { count, bytes } = self.queued.load();
        count + self.backlog.len() >= size || bytes + self.backlog_bytes >= self.bounds.batch_bytes
    }

    /// Whether less than a tenth is left of the room for what nobody keeps.
    pub(super) fn is_nearly_full(&self) -> bool {
        let (free, most) = (self.queued.free(), self.bounds.waiting);
        free.count < most.count / 10 || free.bytes < most.bytes / 10
    }

    /// How many messages wait, in one way or the other.
    pub(super) fn len(&self) -> usize {
        self.only_here() + self.backlog.len()
    }

    /// How many of them nobody else has.
    pub(super) fn only_here(&self) -> usize {
        self.queued.load().count + self.alone.len()
    }

    /// Whether states wait alone.
    pub(super) fn has_states(&self) -> bool {
        self.alone.len() > 0
    }

    /// What is to be done. `is_ending` says that nothing comes any more.
    ///
    /// States and batches take turns when both are due, so that neither keeps the other waiting. States that wait
    /// alone are due with any batch, so that the present doesn't come behind history.
    pub(super) fn due(&self, limits: Limits, is_ending: bool, now: Instant) -> Due {
        let batch_at = self.oldest().map(|oldest| oldest + limits.timeout);
        let is_batch_due = self.fills(limits.size)
            || (is_ending && batch_at.is_some())
            || batch_at.is_some_and(|at| at <= now);
        // A batch that takes all there is shows all there is.
        let does_batch_do = !self.has_states()
            && (!limits.states_first || self.queued.load().count <= self.room_in(limits.size));
        let unshown_since = match limits.states_first {
            true => self.unshown_since(),
            false => self.alone_since(),
        };
        let states_at = unshown_since.map(|since| since + STATE_AFTER);
        let are_states_due = states_at.is_some_and(|at| at <= now)
            || (self.has_states() && (is_batch_due || is_ending));
        let is_sign_due = !self.signs.is_empty() && self.unshown_since().is_none();
        let are_states_due = are_states_due || is_sign_due;
        let must_batch = is_batch_due && (does_batch_do || self.batches_first > 0);
        match (are_states_due && !must_batch, is_batch_due) {
            (true, _) => Due::States,
            (false, true) => Due::Batch,
            (false, false) => [batch_at, states_at]
                .into_iter()
                .flatten()
                .min()
                .map_or(Due::Nothing, Due::At),
        }
    }

    /// Takes so many messages out, each kind in its order, or fewer that are large; None if none is queued. One that is
    /// too large goes alone.
    pub(super) fn take(&mut self, size: usize) -> Option<Batch> {
        let since = self.oldest()?;
        let (room, of_queued) = (self.bounds.batch_bytes, self.room_in(size));
        let (mut messages, mut receipts, mut taken) = (Vec::with_capacity(size), Vec::new(), 0);
        while messages.len() < of_queued
            && let Some(bytes) = self.queued.next_bytes()
            && (messages.is_empty() || taken + bytes <= room)
            && let Some(arrived) = self.queued.pop()
        {
            taken += bytes;
            messages.push(arrived.message);
        }
        while messages.len() < size
            && let Some((bytes, arrived)) = self.backlog.pop_front()
        {
            if !messages.is_empty() && taken + bytes > room {
                self.backlog.push_front((bytes, arrived));
                break;
            }
            taken += bytes;
            self.backlog_bytes -= bytes;
            messages.push(arrived.message);
            receipts.extend(arrived.receipt);
        }
        self.batches_first = match self.queued.load().count {
            // No state grows old in a backlog.
            0 => 0,
            _ => self.batches_first.saturating_sub(messages.len()),
        };
        Some(Batch {
            messages,
            receipts,
            since,
            sign: self.take_sign(!self.has_states()),
        })
    }

    /// Gives out readings whose states weren't given out yet, some of each sender: those whose history waits stay in
    /// their lines, and come only if states go first.
    pub(super) fn states(&mut self, limits: Limits) -> States {
        let (mut waiting, mut counts) = (Vec::new(), Vec::new());
        if limits.states_first {
            let see = |arrived: &Arrived| waiting.push(Arc::clone(&arrived.message));
            counts = self.queued.show(STATES_AT_ONCE, see);
        }
        let alone = self.alone.take(STATES_AT_ONCE);
        // Where a batch costs no more than states do, it gets as much, or what waits there would grow old.
        self.batches_first = match limits.states_first {
            true => 1,
            false => alone.len().max(1),
        };
        let sign = match limits.states_first {
            // Everybody had his turn just now.
            true => self.signs.drain(..).next_back().map(|(sign, _)| sign),
            false => self.take_sign(true),
        };
        States {
            waiting,
            alone,
            sign,
            counts,
        }
    }

    /// Takes back what could not be stored now. Returns for how many there is no room any more.
    pub(super) fn take_back(&mut self, states: States) -> usize {
        if let Some(sign) = states.sign {
            self.signs.push_front((sign, 0));
        }
        for (sender, count) in states.counts {
            self.queued.unshow(sender, count);
        }
        let alone = states.alone.into_iter();
        let kept = alone.map(|state| {
            let bytes = bytes_of(&state.message);
            self.alone.put_back(state, bytes)
        });
        kept.filter(|kept| !kept).count()
    }

    /// When the first came of those whose history waits.
    fn oldest(&self) -> Option<Instant> {
        let backlog = self.backlog.front().map(|(_, oldest)| oldest);
        let all = self.queued.first().chain(backlog);
        all.map(|arrived| arrived.at).min()
    }

    /// When the first came of those whose state was not given out.
    fn unshown_since(&self) -> Option<Instant> {
        let all = self.queued.first_unshown().chain(self.alone.some());
        all.map(|arrived| arrived.at).min()
    }

    /// When the first came of those that wait as a state alone.
    fn alone_since(&self) -> Option<Instant> {
        self.alone.some().map(|arrived| arrived.at).min()
    }

    /// How many of a batch of this size are for messages that nobody keeps, if there are so many.
    fn room_in(&self, size: usize) -> usize {
        size - self.backlog.len().min(size / BACKLOG_SHARE)
    }
}

/// Cuts messages into portions of no more bytes than one transaction may have. One that has more goes alone.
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

/// What a message takes in memory, roughly: its texts, and the room of each value.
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

/// Recurses as deep as the decoder lets values nest.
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
    use super::super::receipt::{Tickets, receipts};
    use super::*;
    use crate::clock;
    use crate::model::Identity;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    const LIMITS: Limits = Limits {
        size: 4,
        timeout: Duration::from_millis(50),
        states_first: true,
    };
    const THINNED: Limits = Limits {
        states_first: false,
        ..LIMITS
    };
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// A message with a number of its own: of observer, resource, sequence number, if it has one.
    fn message(id: usize, numbered: Option<(u8, u8, u64)>, padding: usize) -> Received {
        let (observer, resource, seq) = numbered.unwrap_or_default();
        Received {
            identity: numbered.map(|_| Identity {
                observer: observer.to_string(),
                epoch: 1,
                seq,
            }),
            path: None,
            evidence: crate::model::Evidence::default(),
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

    /// Each observer is a sender of its own.
    fn arrived(message: Received, at: Instant) -> Arrived {
        let observer = message.identity.as_ref().map(|identity| &identity.observer);
        Arrived {
            sender: observer.map_or(9, |observer| observer.parse().unwrap()),
            message: Arc::new(message),
            at,
            receipt: None,
        }
    }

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
        /// The same of a message that its sender keeps.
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

    /// What was given out so far.
    #[derive(Default)]
    struct Given {
        history: Vec<(Option<String>, usize)>,
        kept: Vec<usize>,
        alone: Vec<usize>,
        newest: BTreeMap<OwnedKeyText, u64>,
    }

    type OwnedKeyText = (String, String);

    fn key(message: &Received) -> Option<(OwnedKeyText, u64)> {
        let identity = message.identity.as_ref()?;
        let key = (identity.observer.clone(), message.resource_id.clone());
        Some((key, identity.seq))
    }

    fn raise(newest: &mut BTreeMap<OwnedKeyText, u64>, message: &Received) {
        if let Some((key, seq)) = key(message) {
            let newest = newest.entry(key).or_default();
            *newest = seq.max(*newest);
        }
    }

    impl Given {
        /// The ones that are kept come last, and each with its receipt.
        fn batch(&mut self, batch: Batch) {
            let kept = batch.messages.len() - batch.receipts.len();
            for (at, message) in batch.messages.into_iter().enumerate() {
                let id = message.message_id.parse().unwrap();
                if at < kept {
                    raise(&mut self.newest, &message);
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
                raise(&mut self.newest, &state.message);
                self.alone.push(state.message.message_id.parse().unwrap());
            }
            for message in states.waiting {
                raise(&mut self.newest, &message);
            }
        }
    }

    fn assert_bounds(waiting: &Waiting) {
        waiting.queued.assert_bounds();
        waiting.alone.assert_bounds();
        let backlog: usize = waiting.backlog.iter().map(|(bytes, _)| bytes).sum();
        assert_eq!(backlog, waiting.backlog_bytes);
        let most = waiting.bounds.backlog;
        assert!(waiting.backlog.len() <= most.count && backlog <= most.bytes);
    }

    #[test]
    fn a_sign_of_life_is_through_once_everybody_has_had_his_turn_and_is_not_counted() {
        let now = clock::now();
        let mut waiting = small();
        waiting.sign(1);
        assert!(waiting.len() == 0);
        assert_eq!(
            waiting.due(LIMITS, false, now),
            Due::States,
            "nobody stands before it"
        );
        assert_eq!(waiting.states(LIMITS).sign, Some(1));
        assert_eq!(waiting.due(LIMITS, false, now), Due::Nothing);
        for observer in 0..2 {
            let message = arrived(message(0, Some((observer, 0, 1)), 0), now);
            assert!(waiting.queue(message).is_ok());
        }
        waiting.sign(2);
        let first = waiting.take(1).unwrap();
        assert_eq!(first.sign, None, "the other one waits");
        let states = waiting.states(LIMITS);
        assert_eq!(states.sign, Some(2));
        waiting.take_back(states);
        assert_eq!(waiting.take(1).unwrap().sign, Some(2));
        assert!(waiting.take(1).is_none());
    }

    proptest! {
        /// Whatever comes and whatever is asked for: nothing is given twice, the history of each sender comes in order,
        /// and of each state the newest that wasn't refused comes out.
        #[test]
        fn the_newest_of_each_state_comes_out_and_nothing_twice(
            steps in prop::collection::vec(step(), 0..120),
        ) {
            let now = clock::now();
            let mut waiting = small();
            let mut given = Given::default();
            let mut taken_in = BTreeMap::new();
            let mut lost = BTreeSet::new();
            let (tickets, _told) = receipts();
            let is_push = |step: &&Step| matches!(step, Step::Push(..) | Step::Kept(..));
            let pushed = steps.iter().filter(is_push).count();
            for (id, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Push(numbered, padding) => {
                        let message = message(id, numbered, padding);
                        match waiting.queue(arrived(message.clone(), now)) {
                            Ok(()) => raise(&mut taken_in, &message),
                            Err(back) => {
                                lost.insert(id);
                                if waiting.keep_state(back) {
                                    raise(&mut taken_in, &message);
                                }
                            }
                        }
                    }
                    Step::Kept(numbered, padding) => {
                        let message = kept(message(id, numbered, padding), now, &tickets);
                        if let Err(back) = waiting.queue(message) {
                            prop_assert!(back.receipt.is_some(), "it comes back whole");
                            lost.insert(id);
                        }
                    }
                    Step::Take(size) => {
                        waiting.take(size).into_iter().for_each(|batch| given.batch(batch));
                    }
                    Step::States { fail: false } => given.states(waiting.states(LIMITS)),
                    Step::States { fail: true } => {
                        let states = waiting.states(LIMITS);
                        prop_assert_eq!(waiting.take_back(states), 0, "nothing came between");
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
            prop_assert_eq!(given_once.len() + lost.len(), pushed, "each came out or found no room");
            let alone: BTreeSet<usize> = given.alone.iter().copied().collect();
            prop_assert_eq!(alone.len(), given.alone.len(), "a state alone came twice");
            prop_assert!(alone.is_subset(&lost));
            prop_assert_eq!(given.newest, taken_in);
        }

        /// A state that was given out isn't asked for again, and one that wasn't is.
        #[test]
        fn each_waiting_reading_is_given_once_as_a_state(
            steps in prop::collection::vec(step(), 0..120),
        ) {
            let now = clock::now();
            let mut waiting = Waiting::default();
            let (mut shown, mut pushed) = (Vec::new(), Vec::new());
            let (tickets, _told) = receipts();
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
                        shown.extend(states.iter().map(|m| m.message_id.parse::<usize>().unwrap()));
                    }
                    Step::States { fail: true } => {
                        let states = waiting.states(LIMITS);
                        waiting.take_back(states);
                    }
                }
            }
            let rest = waiting.states(LIMITS).waiting;
            shown.extend(rest.iter().map(|m| m.message_id.parse::<usize>().unwrap()));
            shown.sort_unstable();
            prop_assert_eq!(shown, pushed);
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
    fn a_batch_is_due_when_it_is_full_or_its_first_message_has_waited_or_nothing_comes_any_more() {
        let start = clock::now();
        assert_eq!(Waiting::default().due(LIMITS, true, start), Due::Nothing);
        let at = start + LIMITS.timeout;
        assert_eq!(filled(3, start).due(LIMITS, false, start), Due::At(at));
        assert_eq!(filled(3, start).due(LIMITS, false, at), Due::Batch);
        assert_eq!(filled(3, start).due(LIMITS, true, start), Due::Batch);
        assert_eq!(filled(4, start).due(LIMITS, false, start), Due::Batch);
    }

    #[test]
    fn bytes_that_pile_up_are_stored_before_they_cost_history() {
        let start = clock::now();
        let mut waiting = small();
        let large = message(0, Some((0, 0, 1)), 2000);
        waiting.queue(arrived(large, start)).unwrap();
        assert_eq!(waiting.due(LIMITS, false, start), Due::Batch);
    }

    #[test]
    fn states_go_first_once_they_have_waited_and_take_turns_with_batches() {
        let start = clock::now();
        let mut waiting = filled(12, start);
        let late = start + STATE_AFTER;
        assert_eq!(waiting.due(LIMITS, false, late - MILLISECOND), Due::Batch);
        assert_eq!(waiting.due(LIMITS, false, late), Due::States);
        assert_eq!(waiting.states(LIMITS).waiting.len(), 12);
        let more = message(12, Some((12, 0, 2)), 0);
        waiting.queue(arrived(more, start)).unwrap();
        assert_eq!(waiting.due(LIMITS, false, late), Due::Batch, "its turn");
        waiting.take(4).unwrap();
        assert_eq!(waiting.due(LIMITS, false, late), Due::States);
        assert_eq!(
            waiting.states(LIMITS).waiting.len(),
            1,
            "the others were shown"
        );
    }

    #[test]
    fn where_history_gets_little_batches_do_for_states_and_a_sign_waits_for_each_turn() {
        let start = clock::now();
        let late = start + STATE_AFTER;
        let mut waiting = filled(6, start);
        waiting.sign(1);
        assert_eq!(waiting.due(THINNED, false, late), Due::Batch);
        assert_eq!(waiting.take(4).unwrap().sign, None, "two wait before it");
        // Who comes after it doesn't hold it up.
        let more = message(6, Some((9, 0, 2)), 0);
        waiting.queue(arrived(more, start)).unwrap();
        assert!(waiting.keep_state(arrived(message(7, Some((8, 0, 1)), 0), start)));
        assert_eq!(waiting.due(THINNED, false, late), Due::States);
        let states = waiting.states(THINNED);
        assert_eq!((states.waiting.len(), states.alone.len()), (0, 1));
        assert_eq!(states.sign, None);
        assert_eq!(waiting.take(2).unwrap().sign, Some(1));
        assert_eq!(waiting.len(), 1);
    }

    #[test]
    fn where_a_batch_costs_no_more_it_gets_as_much_as_states_had() {
        let start = clock::now();
        let late = start + STATE_AFTER;
        let mut waiting = filled(8, start);
        let alone = |observer| arrived(message(0, Some((observer, 0, 1)), 0), start);
        for observer in 10..13 {
            assert!(waiting.keep_state(alone(observer)));
        }
        assert_eq!(waiting.due(THINNED, false, late), Due::States);
        assert_eq!(waiting.states(THINNED).alone.len(), 3);
        assert!(waiting.keep_state(alone(13)));
        for _ in 0..2 {
            assert_eq!(waiting.due(THINNED, false, late), Due::Batch);
            waiting.take(2).unwrap();
        }
        assert_eq!(waiting.due(THINNED, false, late), Due::States);
    }

    #[test]
    fn states_from_a_broker_wait_for_one_batch_of_its_backlog_and_no_more() {
        let (start, (tickets, _told)) = (clock::now(), receipts());
        let mut waiting = Waiting::default();
        let of = |observer| message(0, Some((observer, 0, 1)), 0);
        for observer in 0..12 {
            assert!(waiting.keep_state(arrived(of(observer), start)));
            waiting.queue(kept(of(observer), start, &tickets)).unwrap();
        }
        assert_eq!(waiting.states(THINNED).alone.len(), 12);
        assert!(waiting.keep_state(arrived(of(12), start)));
        assert_eq!(waiting.due(THINNED, false, start), Due::Batch);
        waiting.take(4).unwrap();
        assert_eq!(waiting.due(THINNED, false, start), Due::States);
    }

    #[test]
    fn a_batch_that_takes_all_there_is_needs_no_states_first() {
        let start = clock::now();
        let late = start + STATE_AFTER;
        assert_eq!(filled(3, start).due(LIMITS, false, late), Due::Batch);
    }

    #[test]
    fn states_that_wait_alone_go_before_a_batch_but_not_before_every_one() {
        let start = clock::now();
        let mut waiting = filled(4, start);
        assert!(waiting.keep_state(arrived(message(9, Some((1, 1, 1)), 0), start)));
        assert_eq!(waiting.due(LIMITS, false, start), Due::States);
        assert_eq!(waiting.states(LIMITS).alone.len(), 1);
        assert!(waiting.keep_state(arrived(message(9, Some((1, 1, 2)), 0), start)));
        assert_eq!(waiting.due(LIMITS, false, start), Due::Batch, "its turn");
    }

    #[test]
    fn a_backlog_has_room_of_its_own_and_gets_a_quarter_of_each_batch_at_least() {
        let start = clock::now();
        let (tickets, _told) = receipts();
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
    fn a_long_batch_timeout_delays_no_state() {
        let start = clock::now();
        let patient = Limits {
            timeout: Duration::from_secs(5),
            ..LIMITS
        };
        let mut waiting = filled(3, start);
        let late = start + STATE_AFTER;
        assert_eq!(waiting.due(patient, false, start), Due::At(late));
        assert_eq!(waiting.due(patient, false, late), Due::States);
        waiting.states(LIMITS);
        let due = start + patient.timeout;
        assert_eq!(waiting.due(patient, false, late), Due::At(due));
        assert_eq!(waiting.due(patient, false, due), Due::Batch);
    }

    #[test]
    fn who_floods_delays_himself_alone() {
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
        assert!(states.waiting.len() + states.alone.len() < 2000, "and soon");
        assert!(waiting.take(1000).unwrap().messages.iter().any(is_other));
    }

    #[test]
    fn each_bound_holds_to_the_last_one() {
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
        assert!(waiting.keep_state(newer), "a known one has its place");
    }

    #[test]
    fn what_is_large_is_stored_in_small_portions() {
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
    fn what_is_too_large_for_the_states_is_not_kept() {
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
