use std::collections::{BTreeMap, BTreeSet};

use ha_model::{Identity, Received, ReceivedMeter, Value};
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

/// Builds a message with this ID and, if given, (reporter, resource, sequence number).
fn message(id: usize, numbered: Option<(u8, u8, u64)>, padding: usize) -> Received {
    let (reporter, resource, seq) = numbered.unwrap_or_default();
    Received {
        identity: numbered.map(|_| Identity {
            reporter: reporter.to_string(),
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

/// Wraps a message for queueing, with its reporter as the sender.
fn arrived(message: Received, at: Instant) -> Arrived {
    let reporter = message.identity.as_ref().map(|identity| &identity.reporter);
    Arrived {
        sender: reporter.map_or(9, |reporter| reporter.parse().unwrap()),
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

fn small() -> WriteQueue {
    WriteQueue::with_bounds(Bounds {
        udp: Load {
            count: 5,
            bytes: 4000,
        },
        backlog: Load {
            count: 3,
            bytes: 2500,
        },
        overflow: Load {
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

/// A reporter and a resource.
type StateKey = (String, String);

fn key(message: &Received) -> Option<(StateKey, u64)> {
    let identity = message.identity.as_ref()?;
    let key = (identity.reporter.clone(), message.resource_id.clone());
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
                let reporter = message
                    .identity
                    .as_ref()
                    .map(|identity| identity.reporter.clone());
                self.history.push((reporter, id));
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

fn assert_bounds(waiting: &WriteQueue) {
    waiting.udp.assert_bounds();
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
    assert_eq!(waiting.take_states(LIMITS).heartbeat, Some(1));
    assert_eq!(waiting.due(LIMITS, false, now), Due::Nothing);
    for reporter in 0..2 {
        let message = arrived(message(0, Some((reporter, 0, 1)), 0), now);
        assert!(waiting.push(message).is_ok());
    }
    waiting.push_heartbeat(2);
    let first = waiting.take_batch(1).unwrap();
    assert_eq!(first.heartbeat, None, "the second sender is still queued");
    let states = waiting.take_states(LIMITS);
    assert_eq!(states.heartbeat, Some(2));
    waiting.requeue_states(states);
    assert_eq!(waiting.take_batch(1).unwrap().heartbeat, Some(2));
    assert!(waiting.take_batch(1).is_none());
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
                    match waiting.push(arrived(message.clone(), now)) {
                        Ok(()) => record_newest(&mut taken_in, &message),
                        Err(back) => {
                            lost.insert(id);
                            if waiting.push_state_only(back) {
                                record_newest(&mut taken_in, &message);
                            }
                        }
                    }
                }
                Step::Kept(numbered, padding) => {
                    let message = kept(message(id, numbered, padding), now, &tickets);
                    if let Err(back) = waiting.push(message) {
                        prop_assert!(back.receipt.is_some(), "the receipt is returned too");
                        lost.insert(id);
                    }
                }
                Step::Take(size) => {
                    if let Some(batch) = waiting.take_batch(size) {
                        given.batch(batch);
                    }
                }
                Step::States { fail: false } => given.states(waiting.take_states(LIMITS)),
                Step::States { fail: true } => {
                    let states = waiting.take_states(LIMITS);
                    prop_assert_eq!(waiting.requeue_states(states), 0, "no message took the freed space");
                }
            }
            assert_bounds(&waiting);
        }
        given.states(waiting.take_states(LIMITS));
        while let Some(batch) = waiting.take_batch(3) {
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
        let mut waiting = WriteQueue::default();
        let mut peeked = Vec::new();
        let mut pushed = Vec::new();
        let (tickets, _settlements) = receipts();
        for (id, step) in steps.into_iter().enumerate() {
            match step {
                Step::Push(numbered, padding) => {
                    waiting.push(arrived(message(id, numbered, padding), now)).unwrap();
                    pushed.push(id);
                }
                Step::Kept(numbered, padding) => {
                    let message = kept(message(id, numbered, padding), now, &tickets);
                    let _ = waiting.push(message);
                }
                Step::Take(_) => {}
                Step::States { fail: false } => {
                    let states = waiting.take_states(LIMITS).waiting;
                    peeked.extend(states.iter().map(id_of));
                }
                Step::States { fail: true } => {
                    let states = waiting.take_states(LIMITS);
                    waiting.requeue_states(states);
                }
            }
        }
        let rest = waiting.take_states(LIMITS).waiting;
        peeked.extend(rest.iter().map(id_of));
        peeked.sort_unstable();
        prop_assert_eq!(peeked, pushed);
    }
}

fn filled(count: usize, at: Instant) -> WriteQueue {
    let mut waiting = WriteQueue::default();
    for id in 0..count {
        let message = message(id, Some((0, 0, 1)), 0);
        let sender = u64::try_from(id).unwrap();
        let arrived = Arrived {
            sender,
            ..arrived(message, at)
        };
        waiting.push(arrived).unwrap();
    }
    waiting
}

#[test]
fn batch_is_due_when_full_timed_out_or_shutting_down() {
    let start = clock::now();
    assert_eq!(WriteQueue::default().due(LIMITS, true, start), Due::Nothing);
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
    waiting.push(arrived(large, start)).unwrap();
    assert_eq!(waiting.due(LIMITS, false, start), Due::Batch);
}

#[test]
fn delayed_state_updates_precede_batches_and_then_alternate_with_them() {
    let start = clock::now();
    let mut waiting = filled(12, start);
    let late = start + STATE_AFTER;
    assert_eq!(waiting.due(LIMITS, false, late - MILLISECOND), Due::Batch);
    assert_eq!(waiting.due(LIMITS, false, late), Due::States);
    assert_eq!(waiting.take_states(LIMITS).waiting.len(), 12);
    let more = message(12, Some((12, 0, 2)), 0);
    waiting.push(arrived(more, start)).unwrap();
    assert_eq!(
        waiting.due(LIMITS, false, late),
        Due::Batch,
        "a batch follows states"
    );
    waiting.take_batch(4).unwrap();
    assert_eq!(waiting.due(LIMITS, false, late), Due::States);
    assert_eq!(
        waiting.take_states(LIMITS).waiting.len(),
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
        waiting.take_batch(4).unwrap().heartbeat,
        None,
        "two messages are ahead of the heartbeat"
    );
    // A message that arrives after the heartbeat doesn't delay it.
    let more = message(6, Some((9, 0, 2)), 0);
    waiting.push(arrived(more, start)).unwrap();
    assert!(waiting.push_state_only(arrived(message(7, Some((8, 0, 1)), 0), start)));
    assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::States);
    let states = waiting.take_states(DOWNSAMPLED);
    assert_eq!((states.waiting.len(), states.alone.len()), (0, 1));
    assert_eq!(states.heartbeat, None);
    assert_eq!(waiting.take_batch(2).unwrap().heartbeat, Some(1));
    assert_eq!(waiting.len(), 1);
}

#[test]
fn with_downsampling_batches_get_as_many_messages_as_the_last_state_update() {
    let start = clock::now();
    let late = start + STATE_AFTER;
    let mut waiting = filled(8, start);
    let alone = |reporter| arrived(message(0, Some((reporter, 0, 1)), 0), start);
    for reporter in 10..13 {
        assert!(waiting.push_state_only(alone(reporter)));
    }
    assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::States);
    assert_eq!(waiting.take_states(DOWNSAMPLED).alone.len(), 3);
    assert!(waiting.push_state_only(alone(13)));
    for _ in 0..2 {
        assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::Batch);
        waiting.take_batch(2).unwrap();
    }
    assert_eq!(waiting.due(DOWNSAMPLED, false, late), Due::States);
}

#[test]
fn live_states_wait_for_at_most_one_backlog_batch() {
    let start = clock::now();
    let (tickets, _settlements) = receipts();
    let mut waiting = WriteQueue::default();
    let message_of = |reporter| message(0, Some((reporter, 0, 1)), 0);
    for reporter in 0..12 {
        assert!(waiting.push_state_only(arrived(message_of(reporter), start)));
        waiting
            .push(kept(message_of(reporter), start, &tickets))
            .unwrap();
    }
    assert_eq!(waiting.take_states(DOWNSAMPLED).alone.len(), 12);
    assert!(waiting.push_state_only(arrived(message_of(12), start)));
    assert_eq!(waiting.due(DOWNSAMPLED, false, start), Due::Batch);
    waiting.take_batch(4).unwrap();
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
    assert!(waiting.push_state_only(arrived(message(9, Some((1, 1, 1)), 0), start)));
    assert_eq!(waiting.due(LIMITS, false, start), Due::States);
    assert_eq!(waiting.take_states(LIMITS).alone.len(), 1);
    assert!(waiting.push_state_only(arrived(message(9, Some((1, 1, 2)), 0), start)));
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
        waiting.push(kept(message, start, &tickets)).unwrap();
    }
    let further = kept(message(0, Some((0, 1, 1)), 0), start, &tickets);
    let further = waiting.push(further).unwrap_err();
    let batch = waiting.take_batch(1000).unwrap();
    assert_eq!((batch.messages.len(), batch.receipts.len()), (1000, 250));
    waiting.push(further).unwrap();
    assert_eq!(waiting.len_without_backlog(), WAITING_MAX - 750);
    while waiting.len_without_backlog() > 0 {
        waiting.take_batch(1000).unwrap();
    }
    let batch = waiting.take_batch(1000).unwrap();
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
    waiting.take_states(LIMITS);
    let due = start + long_timeout.timeout;
    assert_eq!(waiting.due(long_timeout, false, late), Due::At(due));
    assert_eq!(waiting.due(long_timeout, false, due), Due::Batch);
}

#[test]
fn flooding_sender_does_not_delay_other_senders() {
    let start = clock::now();
    let mut waiting = WriteQueue::default();
    let reading = |reporter, id: usize| {
        let mut message = message(id, Some((reporter, 0, 1)), 0);
        message.resource_id = id.to_string();
        arrived(message, start)
    };
    for id in 0..2 * STATES_MAX {
        if let Err(refused) = waiting.push(reading(0, id)) {
            waiting.push_state_only(refused);
        }
    }
    waiting.push(reading(1, 0)).unwrap();
    let is_other = |message: &Arc<Received>| {
        let identity = message.identity.as_ref();
        identity.is_some_and(|identity| identity.reporter == "1")
    };
    let states = waiting.take_states(LIMITS);
    assert!(states.waiting.iter().any(is_other));
    assert!(
        states.waiting.len() + states.alone.len() < 2000,
        "the flood's share is limited"
    );
    assert!(
        waiting
            .take_batch(1000)
            .unwrap()
            .messages
            .iter()
            .any(is_other)
    );
}

#[test]
fn queue_and_overflow_fill_exactly_to_their_limits() {
    let now = clock::now();
    let mut waiting = filled(WAITING_MAX, now);
    let further = arrived(message(0, Some((0, 0, 1)), 0), now);
    let further = waiting.push(further).unwrap_err();
    assert!(waiting.push_state_only(further));

    let mut waiting = WriteQueue::default();
    for n in 0..u64::try_from(STATES_MAX).unwrap() {
        let mut message = message(0, Some((0, 0, 1)), 0);
        message.resource_id = n.to_string();
        let arrived = Arrived {
            sender: n,
            ..arrived(message, now)
        };
        assert!(waiting.push_state_only(arrived), "{n}");
    }
    assert!(!waiting.push_state_only(arrived(message(0, Some((1, 0, 1)), 0), now)));
    let newer = arrived(message(0, Some((0, 0, 2)), 0), now);
    assert!(
        waiting.push_state_only(newer),
        "a newer reading replaces a held state"
    );
}

#[test]
fn large_messages_are_split_by_the_batch_byte_limit() {
    let start = clock::now();
    let padding = BATCH_BYTES_MAX / 3;
    let large = || message(0, Some((0, 0, 1)), padding);
    let mut waiting = WriteQueue::default();
    for _ in 0..3 {
        waiting.push(arrived(large(), start)).unwrap();
    }
    assert_eq!(waiting.take_batch(3).unwrap().messages.len(), 2);
    assert_eq!(waiting.take_batch(3).unwrap().messages.len(), 1);
    let larger = message(0, Some((0, 0, 1)), BATCH_BYTES_MAX);
    let messages = [large(), larger, large(), large(), large()].map(Arc::new);
    let sizes: Vec<usize> = portions(&messages).map(<[_]>::len).collect();
    assert_eq!(sizes, [1, 1, 2, 1]);
}

#[test]
fn oversized_reading_is_not_kept_as_an_overflow_state() {
    let mut waiting = small();
    let now = clock::now();
    assert!(!waiting.push_state_only(arrived(message(0, Some((0, 0, 1)), 5000), now)));
    assert!(waiting.push_state_only(arrived(message(1, Some((0, 0, 1)), 0), now)));
    assert!(!waiting.push_state_only(arrived(message(2, Some((0, 0, 2)), 5000), now)));
    let states = waiting.take_states(LIMITS);
    assert_eq!(states.alone.len(), 1, "the older one is better than none");
    assert!(waiting.push_state_only(arrived(message(3, None, 5000), now)));
}
