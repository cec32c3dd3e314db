//! The queue between the receivers and the database writer.
//!
//! The UDP receiver never blocks on this queue. RabbitMQ consumers wait for free space, and the writer waits until a
//! batch or a state update is due.
//!
//! It consists of two queues. The *ordinary queue* holds decoded messages. The *repeat queue* holds repeated frames,
//! which stay undecoded to save memory. Most repeated frames enter neither queue: the database's quiet route keeps them
//! in memory and records only their arrival.
//!
//! Repeated frames normally wait for the collector's next heartbeat, so that one transaction stores many. An urgent
//! frame ends that wait.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ha_db::{QuietRoute, is_broker};
use ha_model::Received;
use ha_support::clock;
use ha_support::log::now_and_then;
use ha_support::metrics::metrics;
use ha_wire::RepeatedFrame;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::earliest;
use super::fair_queue::Sender;
use super::frontier::Frontier;
use super::latest_state::Arrived;
use super::receipt::Receipt;
use super::repeat_queue::{QueuedFrame, RepeatBatch, RepeatQueue};
use super::senders::Senders;
use super::write_queue::{Batch, Due, Limits, States, WriteQueue};

metrics! {
    /// Metrics of the write queue.
    METRICS:
    QUEUED = Gauge::new("ceilometer_ha_queued_messages", &[],
        "Messages in the database write queue; the limit is 20,000, plus 10,000 from RabbitMQ and 340,000 in unchanged datagrams");
    pub(crate) DROPPED = Counter::new("ceilometer_ha_messages_dropped_total", &["reason"],
        "Accepted messages dropped before they were stored, by reason")
        .last_label_is(|| vec!["queue_full", "state_lost", "shutdown"]);
}

/// The maximum time between commits of a busy but working database. If no commit happens for this long, the database
/// counts as stalled, and the UDP receiver stops waiting for free space.
const NEXT_COMMIT_WITHIN: Duration = Duration::from_secs(2);

/// Creates the queue and returns its two ends.
pub(crate) fn intake() -> (Inlet, Outlet) {
    let shared = Arc::new(Intake::default());
    shared.state.lock().inlets = 1;
    (Inlet(Arc::clone(&shared)), Outlet(shared))
}

/// The receivers' end of the queue. Dropping the last clone closes the queue.
#[derive(Debug)]
pub(crate) struct Inlet(Arc<Intake>);

/// The writer's end of the queue, also used to report its length.
#[derive(Debug, Clone)]
pub(crate) struct Outlet(Arc<Intake>);

/// The number of messages dropped because the queue was full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Lost {
    /// Messages that were lost as history, but caused no loss of current state.
    pub(crate) history: usize,
    /// Readings whose current-state update was lost as well.
    pub(crate) states: usize,
}

impl Lost {
    /// Logs and counts the losses.
    pub(super) fn record(&self, now: Instant) {
        let Lost { history, states } = self;
        DROPPED.add(&["queue_full"], *history);
        DROPPED.add(&["state_lost"], *states);
        // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
        if let Some(kept_back) = now_and_then("queue_full", "", now) {
            tracing::warn!(
                messages = history,
                states,
                kept_back,
                "messages dropped: the database can't keep up and the queue is full"
            );
        }
    }
}

/// A unit of work for the writer.
#[derive(Debug)]
pub(crate) enum Work {
    /// Store these messages as history and as current state.
    Batch(Batch),
    /// Store only the current state of these readings.
    States(States),
}

/// What the writer does after it has checked the queue.
enum NextStep {
    Store(Work),
    /// Wait until a receiver wakes the writer, but no longer than until the deadline, if there is one.
    Wait {
        deadline: Option<Instant>,
    },
    /// The queue is closed and empty.
    Exit,
}

/// The state that both ends of the queue share.
#[derive(Debug, Default)]
struct Intake {
    senders: Senders,
    /// The quiet route, which keeps repeated frames in memory so that they need not be queued and written.
    quiet_route: OnceLock<QuietRoute>,
    state: Mutex<IntakeState>,
    /// Wakes the writer when enough messages are queued or the queue is closed.
    wake_writer: Notify,
    /// Wakes the producers that wait for free space, after a batch was taken.
    wake_producers: Notify,
}

#[derive(Debug, Default)]
struct IntakeState {
    /// The ordinary queue, which holds decoded messages.
    ordinary: WriteQueue,
    /// The queue of undecoded frames that repeat the states of an earlier frame.
    repeats: RepeatQueue,
    /// Whether the latest work was taken from `repeats`. The writer alternates between `repeats` and `ordinary`.
    last_work_was_repeats: bool,
    /// The number of live [`Inlet`] handles.
    inlets: usize,
    /// The number of queued messages at which the writer is woken before its deadline.
    wake_threshold: usize,
    /// When the writer last committed.
    committed_at: Option<Instant>,
}

impl IntakeState {
    /// Whether all receivers have ended, so that no more messages will arrive.
    fn is_closed(&self) -> bool {
        self.inlets == 0
    }

    /// Moves each heartbeat to the ordinary queue once no earlier repeated frame is waiting. The writer finishes one
    /// job before it takes the next, so it sees the heartbeat only after those frames are stored.
    fn forward_heartbeats(&mut self) {
        while let Some(number) = self.repeats.pop_heartbeat() {
            self.ordinary.push_heartbeat(number);
        }
    }

    /// Takes a batch of repeated frames if it is the repeat queue's turn.
    fn take_repeats(&mut self, ordinary: Due, limits: Limits, now: Instant) -> Option<RepeatBatch> {
        let is_closed = self.is_closed();
        let batch = if self.is_turn_of_repeats(ordinary, limits, now) {
            self.repeats.take_batch(is_closed, now)
        } else {
            None
        };
        self.last_work_was_repeats = batch.is_some();
        self.forward_heartbeats();
        batch
    }

    /// Whether the repeat queue may supply the next work. `ordinary` is what the ordinary queue has due.
    fn is_turn_of_repeats(&self, ordinary: Due, limits: Limits, now: Instant) -> bool {
        match ordinary {
            // The ordinary queue has work, so the two queues alternate. Urgent frames are then taken even before their
            // timeout, because the ordinary batch may contain later readings from the same hosts.
            Due::Batch | Due::States => !self.last_work_was_repeats,
            // The ordinary queue has no work, so only the frames' own deadline matters.
            Due::At(_) | Due::Nothing => {
                let due_at = self.repeats.due_at(limits.timeout);
                self.is_closed() || due_at.is_some_and(|at| at <= now)
            }
        }
    }
}

impl Intake {
    /// Applies `change` to the queue of repeated frames, and wakes the writer if the frames are now due earlier.
    fn with_repeats<T>(&self, change: impl FnOnce(&mut RepeatQueue) -> T) -> T {
        let mut state = self.state.lock();
        let before = state.repeats.schedule();
        let result = change(&mut state.repeats);
        if state.repeats.schedule() != before {
            self.wake_writer.notify_one();
        }
        result
    }

    /// Queues a message, or returns it if there is no room.
    fn try_push(&self, arrived: Arrived) -> Result<(), Arrived> {
        let mut state = self.state.lock();
        let queued = state.ordinary.push(arrived);
        self.unlock_and_wake_writer(state);
        queued
    }

    /// Releases the lock, and then wakes the writer if enough messages are queued.
    fn unlock_and_wake_writer(&self, state: MutexGuard<'_, IntakeState>) {
        let should_wake = state.ordinary.fills_batch(state.wake_threshold);
        drop(state);
        if should_wake {
            self.wake_writer.notify_one();
        }
    }

    /// Adds what the queue needs to know to a message: its sender, its arrival time and any receipt.
    fn wrap_message(
        &self,
        message: Received,
        from: Option<IpAddr>,
        at: Instant,
        receipt: Option<Receipt>,
    ) -> Arrived {
        Arrived {
            sender: self.senders.of(&message, from),
            message: Arc::new(message),
            at,
            receipt,
        }
    }
}

impl Inlet {
    /// Returns the sender ID under which the fair queue groups datagrams from this source address.
    pub(super) fn sender_at(&self, from: IpAddr) -> Sender {
        self.0.senders.of_address(from)
    }

    /// Whether the queue is nearly full but the writer is still committing, so that space will soon be available. In
    /// that case new datagrams should wait. Verifying datagrams that would then be dropped would take CPU time from the
    /// writer.
    pub(super) fn is_congested(&self, now: Instant) -> bool {
        let state = self.0.state.lock();
        let is_draining = state
            .committed_at
            .is_some_and(|at| now < at + NEXT_COMMIT_WITHIN);
        is_draining && state.ordinary.is_nearly_full()
    }

    /// Queues the messages of one datagram, up to the sender's share of the capacity. Returns what was dropped.
    pub(crate) fn push(
        &self,
        messages: impl IntoIterator<Item = Received>,
        from: Option<IpAddr>,
        at: Instant,
    ) -> Lost {
        let mut lost = Lost::default();
        let mut state = self.0.state.lock();
        for message in messages {
            let arrived = self.0.wrap_message(message, from, at, None);
            if let Err(arrived) = state.ordinary.push(arrived) {
                // The queue has no room for the history, but the reading may still update the current state.
                if state.ordinary.push_state_only(arrived) {
                    lost.history += 1;
                } else {
                    lost.states += 1;
                }
            }
        }
        self.0.unlock_and_wake_writer(state);
        lost
    }

    /// Offers every repeated frame to this route before it is queued.
    pub(crate) fn set_quiet_route(&self, route: QuietRoute) {
        self.0.quiet_route.get_or_init(|| route);
    }

    /// Offers a frame to the quiet route. Returns the host's frames that must be stored, which may include earlier ones
    /// that the route had kept.
    pub(super) fn offer(&self, frame: RepeatedFrame) -> Vec<RepeatedFrame> {
        match self.0.quiet_route.get() {
            Some(route) => route.offer(frame),
            None => vec![frame],
        }
    }

    /// Tells the quiet route of readings that are no repeat. Returns the frames that must be stored before them.
    pub(super) fn announce(&self, readings: &[Received]) -> Vec<RepeatedFrame> {
        let route = self.0.quiet_route.get();
        route
            .map(|route| route.announce(readings))
            .unwrap_or_default()
    }

    /// Queues a repeated frame, unless the quiet route keeps it. Returns the frames for which the queue has no room.
    pub(super) fn push_repeat(
        &self,
        frame: RepeatedFrame,
        from: Option<IpAddr>,
        is_urgent: bool,
        at: Instant,
    ) -> Vec<RepeatedFrame> {
        let frames = self.offer(frame);
        self.queue_frames(frames, from, is_urgent, at)
    }

    /// Moves a host's earlier frames from the quiet route to the repeat queue, as urgent, because they must be stored
    /// before these newly decoded readings. Returns the frames for which the queue has no room.
    pub(super) fn release_earlier_frames(
        &self,
        readings: &[Received],
        from: Option<IpAddr>,
        at: Instant,
    ) -> Vec<RepeatedFrame> {
        let earlier_frames = self.announce(readings);
        let is_urgent = true;
        self.queue_frames(earlier_frames, from, is_urgent, at)
    }

    /// Queues repeated frames. Returns those for which the queue has no room.
    fn queue_frames(
        &self,
        frames: Vec<RepeatedFrame>,
        from: Option<IpAddr>,
        is_urgent: bool,
        at: Instant,
    ) -> Vec<RepeatedFrame> {
        let senders = &self.0.senders;
        let mut without_room = Vec::new();
        for frame in frames {
            let host = senders.host(&frame.reporter);
            let sender = senders.of_reporter(Some(&frame.reporter), frame.proof, from);
            let queued = QueuedFrame {
                frame,
                sender,
                host,
                at,
            };
            self.0.with_repeats(|repeats| {
                if let Err(refused) = repeats.push(queued) {
                    without_room.push(*refused);
                }
                if is_urgent {
                    repeats.mark_urgent(host, at);
                }
            });
        }
        without_room
    }

    /// Marks a host's queued repeated frames as urgent, so that they are stored without delay.
    pub(super) fn mark_urgent(&self, reporter: &str, now: Instant) {
        let host = self.0.senders.host(reporter);
        self.0
            .with_repeats(|repeats| repeats.mark_urgent(host, now));
    }

    /// Queues a collector heartbeat. The writer receives the heartbeat after it has served every sender that is
    /// currently queued.
    pub(crate) fn push_heartbeat(&self, number: u64) {
        let mut state = self.0.state.lock();
        state.repeats.push_heartbeat(number);
        state.forward_heartbeats();
        drop(state);
        self.0.wake_writer.notify_one();
    }

    /// Queues messages from RabbitMQ, waiting for free space if necessary. RabbitMQ retains each message until its
    /// receipt is settled. If the future is dropped, the remaining receipts stay unsettled.
    pub(crate) async fn push_backlog(&self, messages: Vec<(Received, Receipt)>, at: Instant) {
        for (message, receipt) in messages {
            let mut next = self.0.wrap_message(message, None, at, Some(receipt));
            loop {
                let mut room = pin!(self.0.wake_producers.notified());
                // Register before trying, so that no notification is missed.
                room.as_mut().enable();
                match self.0.try_push(next) {
                    Ok(()) => break,
                    Err(without_room) => next = without_room,
                }
                room.await;
            }
        }
    }

    /// Queues readings from RabbitMQ's live queue, which only update the current state. Their history arrives
    /// separately, through [`Self::push_backlog`]. Returns the number of updates dropped for lack of space.
    pub(crate) fn push_states(
        &self,
        messages: impl IntoIterator<Item = Received>,
        at: Instant,
    ) -> usize {
        let mut state = self.0.state.lock();
        let mut lost = 0;
        for message in messages {
            let arrived = self.0.wrap_message(message, None, at, None);
            if !state.ordinary.push_state_only(arrived) {
                lost += 1;
            }
        }
        drop(state);
        self.0.wake_writer.notify_one();
        lost
    }
}

impl Clone for Inlet {
    fn clone(&self) -> Self {
        self.0.state.lock().inlets += 1;
        Inlet(Arc::clone(&self.0))
    }
}

impl Drop for Inlet {
    fn drop(&mut self) {
        self.0.state.lock().inlets -= 1;
        self.0.wake_writer.notify_one();
    }
}

impl Outlet {
    /// Waits for the next unit of work. Calls `limits` each time it checks the queue. Returns `None` once the queue is
    /// closed and empty.
    pub(crate) async fn next(&self, limits: impl Fn() -> Limits) -> Option<Work> {
        loop {
            let deadline = match self.take_due_work(limits(), clock::now()) {
                NextStep::Store(work) => return Some(work),
                NextStep::Exit => return None,
                NextStep::Wait { deadline } => deadline,
            };
            let notified = self.0.wake_writer.notified();
            match deadline {
                Some(at) => drop(tokio::time::timeout_at(at.into(), notified).await),
                None => notified.await,
            }
        }
    }

    /// Takes the work that is due. If there is none, sets how many messages it takes to wake the writer.
    fn take_due_work(&self, limits: Limits, now: Instant) -> NextStep {
        let mut state = self.0.state.lock();
        let due = state.ordinary.due(limits, state.is_closed(), now);

        if let Some(repeats) = state.take_repeats(due, limits, now) {
            // Starting and committing a transaction costs as much as storing hundreds of readings. So a batch that
            // empties the repeat queue also takes the ordinary messages, even if they are not due yet.
            let ordinary_batch = if state.repeats.len() == 0 {
                state.ordinary.take_batch_early(limits.size, now)
            } else {
                None
            };
            drop(state);
            self.0.wake_producers.notify_waiters();
            let mut batch = Batch::of_frames(&repeats.frames, repeats.since);
            if let Some(ordinary_batch) = ordinary_batch {
                batch = batch.merged_with(ordinary_batch);
            }
            return NextStep::Store(Work::Batch(batch));
        }

        let repeats_at = state.repeats.due_at(limits.timeout);
        match due {
            Due::Batch => {
                self.0.wake_producers.notify_waiters();
                match state.ordinary.take_batch(limits.size) {
                    Some(batch) => NextStep::Store(Work::Batch(batch)),
                    // Not expected, because a batch is due only while messages are queued.
                    None => NextStep::Exit,
                }
            }
            Due::States => NextStep::Store(Work::States(state.ordinary.take_states(limits))),
            Due::Nothing if state.is_closed() => NextStep::Exit,
            Due::Nothing => {
                // The first message starts the batch timeout, so it must wake the writer.
                state.wake_threshold = 1;
                NextStep::Wait {
                    deadline: repeats_at,
                }
            }
            Due::At(at) => {
                // The timeout is running, and only a full batch is due sooner.
                state.wake_threshold = limits.size;
                NextStep::Wait {
                    deadline: earliest(Some(at), repeats_at),
                }
            }
        }
    }

    /// Extends a batch that is about to be stored with the older readings of its hosts that are still queued. Decoded
    /// messages are moved into `batch`, and undecoded frames into `frames`.
    ///
    /// For example, if the batch holds reading 12 of a host while reading 11 is still queued, both are stored together.
    /// Stored later, reading 11 would record no change of state.
    pub(crate) fn add_earlier_readings(&self, batch: &mut Batch, frames: &mut Vec<RepeatedFrame>) {
        let frontier = Frontier::of(&batch.messages, frames);
        let (messages, earlier) = self.take_before(&frontier);
        frames.extend(earlier);
        // Insert the older messages at the front.
        batch.messages.splice(..0, messages);
    }

    /// Removes and returns the queued readings that `states` would overtake, so that the writer can store them first.
    /// These are the readings that are older than a state that the same host sent through RabbitMQ. Returns `None` if
    /// there are none.
    ///
    /// States that arrived over UDP are ignored here. They exist because the queue was full, and making them wait for
    /// that queue would defeat their purpose.
    pub(crate) fn take_overtaken_by(&self, states: &States) -> Option<(Batch, Vec<RepeatedFrame>)> {
        let without_history = &states.alone;
        let mut from_broker = Vec::new();
        for arrived in without_history {
            if arrived.message.path.as_deref().is_some_and(is_broker) {
                from_broker.push(Arc::clone(&arrived.message));
            }
        }
        if from_broker.is_empty() {
            return None;
        }
        let since = without_history.first()?.at;
        let (messages, frames) = self.take_before(&Frontier::of(&from_broker, &[]));
        if messages.is_empty() && frames.is_empty() {
            return None;
        }
        let batch = Batch {
            messages,
            ..Batch::empty(since)
        };
        Some((batch, frames))
    }

    /// Removes the messages and frames that precede `frontier` from both queues.
    fn take_before(&self, frontier: &Frontier<'_>) -> (Vec<Arc<Received>>, Vec<RepeatedFrame>) {
        let mut state = self.0.state.lock();
        let messages = state.ordinary.take_before(frontier);
        let frames = state.repeats.take_before(frontier);
        state.forward_heartbeats();
        let messages = messages.into_iter().map(|arrived| arrived.message);
        (messages.collect(), frames)
    }

    /// Records a commit, including one that wrote only current state. If those commits were ignored, a database that is
    /// busy with a backlog of states would appear stalled. The receivers would then never pause, and would keep adding
    /// states faster than they can be stored.
    pub(crate) fn record_commit(&self, now: Instant) {
        self.0.state.lock().committed_at = Some(now);
    }

    /// Requeues states that could not be stored. Returns the number dropped for lack of space.
    pub(crate) fn requeue_states(&self, states: States) -> usize {
        self.0.state.lock().ordinary.requeue_states(states)
    }

    /// The number of queued messages that RabbitMQ would not redeliver. They are lost if the collector exits now.
    pub(crate) fn count_without_broker_copy(&self) -> usize {
        let state = self.0.state.lock();
        state.ordinary.len_without_backlog() + state.repeats.len()
    }

    /// The number of queued messages.
    pub(crate) fn waiting(&self) -> usize {
        let state = self.0.state.lock();
        state.ordinary.len() + state.repeats.len()
    }

    /// Updates the queue length gauge.
    pub(crate) fn measure(&self) {
        QUEUED.set(&[], self.waiting());
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use ha_model::{Identity, ReceivedMeter, Value};

    use super::super::write_queue::WAITING_MAX;
    use super::*;

    const LONG_TIMEOUT: Limits = Limits {
        size: 3,
        timeout: Duration::from_secs(3600),
        states_first: true,
    };

    fn message(seq: u64) -> Received {
        Received {
            identity: Some(Identity {
                reporter: "o".into(),
                epoch: 1,
                seq,
            }),
            path: None,
            evidence: ha_model::Evidence::default(),
            arrived_at: None,
            message_id: seq.to_string(),
            signature: String::new(),
            source: String::new(),
            meter: ReceivedMeter {
                name: "m".into(),
                kind: None,
                unit: None,
            },
            volume: None,
            resource_id: "r".into(),
            user_id: None,
            project_id: None,
            timestamp: None,
            metadata: Value::Null.into(),
        }
    }

    #[test]
    fn a_merged_batch_keeps_a_hosts_readings_in_order() {
        let batch = |seqs: [u64; 2]| Batch {
            messages: seqs.map(|seq| Arc::new(message(seq))).into(),
            ..Batch::empty(clock::now())
        };
        let merged = batch([2, 4]).merged_with(batch([1, 3]));
        assert_eq!(ids(&merged.messages), ["1", "2", "3", "4"]);
    }

    fn ids(messages: &[Arc<Received>]) -> Vec<&str> {
        let ids = messages.iter().map(|message| message.message_id.as_str());
        ids.collect()
    }

    async fn next(outlet: &Outlet, limits: Limits) -> String {
        match outlet.next(|| limits).await {
            Some(Work::Batch(batch)) => format!("batch {}", ids(&batch.messages).join(" ")),
            Some(Work::States(states)) => format!("states {}", ids(&states.waiting).join(" ")),
            None => "over".to_owned(),
        }
    }

    #[tokio::test]
    async fn a_state_from_rabbitmq_follows_the_earlier_datagrams_of_its_host() {
        let (inlet, outlet) = intake();
        inlet.push([1, 2, 4].map(message), None, clock::now());
        let path = Some("notifier://?topic=ha".to_owned());
        inlet.push_states([Received { path, ..message(3) }], clock::now());
        let limits = Limits {
            states_first: false,
            ..LONG_TIMEOUT
        };
        let Some(Work::States(states)) = outlet.next(|| limits).await else {
            panic!("the state is not due first")
        };
        let (batch, _) = outlet.take_overtaken_by(&states).unwrap();
        assert_eq!(ids(&batch.messages), ["1", "2"]);
    }

    /// The batch timeout never expires in this test, so the writer must be woken by other events.
    #[tokio::test]
    async fn writer_wakes_on_full_batch_on_due_state_update_and_on_shutdown() {
        let (inlet, outlet) = intake();
        let limits = LONG_TIMEOUT;
        let fill = async { inlet.push((1..=3).map(message), None, clock::now()) };
        let (work, _) = tokio::join!(next(&outlet, limits), fill);
        assert_eq!(work, "batch 1 2 3");
        let push_single = async { inlet.push([message(4)], None, clock::now()) };
        let (work, _) = tokio::join!(next(&outlet, limits), push_single);
        assert_eq!(work, "states 4");
        let end = async { drop(inlet) };
        let (work, ()) = tokio::join!(next(&outlet, limits), end);
        assert_eq!(work, "batch 4");
        assert_eq!(next(&outlet, limits).await, "over");
    }

    /// If the database is stalled, the receivers must keep receiving, so that the newest states are kept.
    #[tokio::test]
    async fn receivers_wait_for_room_only_while_the_writer_commits() {
        let (inlet, outlet) = intake();
        let now = clock::now();
        for n in 1..=u64::try_from(WAITING_MAX).unwrap() {
            let from = Ipv4Addr::from_bits(n.try_into().unwrap()).into();
            inlet.push([message(n)], Some(from), now);
        }
        assert!(!inlet.is_congested(now), "the writer has taken no batch");
        // Without `states_first: false`, a slow test run would return a state update before the batch.
        let batches = Limits {
            states_first: false,
            ..LONG_TIMEOUT
        };
        assert!(next(&outlet, batches).await.starts_with("batch"));
        assert!(
            !inlet.is_congested(clock::now()),
            "the writer has not committed"
        );
        outlet.record_commit(now);
        assert!(inlet.is_congested(now));
        assert!(!inlet.is_congested(now + NEXT_COMMIT_WITHIN));
        let half = Limits {
            size: WAITING_MAX / 2,
            ..batches
        };
        assert!(next(&outlet, half).await.starts_with("batch"));
        assert!(!inlet.is_congested(now), "there is room");
    }

    #[tokio::test]
    async fn full_queue_keeps_the_newest_state_and_reports_lost_history() {
        let (inlet, outlet) = intake();
        let most = u64::try_from(WAITING_MAX).unwrap();
        let now = clock::now();
        for n in 1..=most {
            let from = Ipv4Addr::from_bits(n.try_into().unwrap()).into();
            assert_eq!(inlet.push([message(n)], Some(from), now), Lost::default());
        }
        let lost = inlet.push([most + 2, most + 1].map(message), None, now);
        assert_eq!(
            lost,
            Lost {
                history: 2,
                states: 0
            }
        );
        assert_eq!(outlet.waiting(), WAITING_MAX + 1);
        drop(inlet);
        let limits = Limits {
            size: WAITING_MAX,
            ..LONG_TIMEOUT
        };
        let mut history = 0;
        let mut alone = Vec::new();
        while let Some(work) = outlet.next(|| limits).await {
            match work {
                Work::Batch(batch) => history += batch.messages.len(),
                Work::States(states) => alone.extend(states.alone),
            }
        }
        assert_eq!(history, WAITING_MAX);
        let alone: Vec<&str> = alone
            .iter()
            .map(|arrived| arrived.message.message_id.as_str())
            .collect();
        assert_eq!(alone, [(most + 2).to_string()]);
    }
}
