//! The queue between the receivers and the database writer.
//!
//! The UDP receiver never blocks on it. RabbitMQ consumers wait for free space, and the writer waits until a batch or a
//! state update is due.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::fair_queue::Sender;
use super::newest::Arrived;
use super::receipt::Receipt;
use super::repeat_queue::{QueuedFrame, RepeatBatch, RepeatQueue};
use super::senders::Senders;
use super::waiting::{Batch, Due, Limits, States, Waiting};
use crate::clock;
use crate::log::now_and_then;
use crate::metrics::metrics;
use crate::model::Received;
use crate::wire::RepeatedFrame;

metrics! {
    /// What waits for the writer, and what doesn't any more.
    METRICS:
    QUEUED = Gauge::new("ceilometer_ha_queued_messages", &[],
        "Messages in the database write queue; the limit is 20,000, plus 10,000 from RabbitMQ and 220,000 in unchanged compact frames");
    pub(crate) DROPPED = Counter::new("ceilometer_ha_messages_dropped_total", &["reason"],
        "Accepted messages dropped before they were stored, by reason")
        .last_label_is(|| vec!["queue_full", "state_lost", "shutdown"]);
}

/// How soon after one transaction the next one ends while the database keeps storing, however busy it is. Where it doesn't,
/// nobody waits for it.
const NEXT_COMMIT_WITHIN: Duration = Duration::from_secs(2);

/// How many other messages may wait while repeated frames are backed up. They cost several times as much, but changes
/// and new hosts must still get their turn.
const BESIDE_REPEATS_MAX: usize = 1000;

/// How many transactions of repeated frames go before one of other messages while they are backed up. A host whose
/// repeats are dropped becomes expensive itself, so with equal turns an overload would never end.
const BACKED_UP_TURNS: usize = 4;

/// Makes the two ends.
pub fn intake() -> (Inlet, Outlet) {
    let shared = Arc::new(Intake::default());
    shared.inside.lock().inlets = 1;
    (Inlet(Arc::clone(&shared)), Outlet(shared))
}

/// The receivers' end. When the last of its clones is dropped, nothing comes any more.
#[derive(Debug)]
pub struct Inlet(Arc<Intake>);

/// The writer's end, and whoever shows how much waits there.
#[derive(Debug, Clone)]
pub struct Outlet(Arc<Intake>);

/// What found no room.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lost {
    /// Messages whose history is lost, but no newer state.
    pub history: usize,
    /// Readings whose state is lost too.
    pub states: usize,
}

impl Lost {
    /// Logs and counts it: the writer is behind and its queue is full.
    pub(super) fn record(&self, now: Instant) {
        let Lost { history, states } = self;
        DROPPED.add(&["queue_full"], *history);
        DROPPED.add(&["state_lost"], *states);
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

/// What the writer is to do.
#[derive(Debug)]
pub enum Work {
    /// Store these, as history and state.
    Batch(Batch),
    /// Store the states of these.
    States(States),
}

/// What the collector's own writer is to do.
#[derive(Debug)]
pub(crate) enum Job {
    Work(Work),
    /// Store these frames, which repeat earlier ones.
    Repeats(RepeatBatch),
}

#[derive(Debug, Default)]
struct Intake {
    senders: Senders,
    inside: Mutex<IntakeState>,
    /// Rung for the writer, when as many wait as it wants, or nothing comes any more.
    bell: Notify,
    /// Rung for those who wait for room, when a batch was taken.
    room: Notify,
}

#[derive(Debug, Default)]
struct IntakeState {
    waiting: Waiting,
    repeats: RepeatQueue,
    /// How many jobs in a row came from `repeats`. The two queues take turns.
    repeat_turns: usize,
    /// How many there are that may still hand something over.
    inlets: usize,
    /// How many must wait for the writer to be woken before its time.
    wanted: usize,
    /// When the writer last committed.
    committed_at: Option<Instant>,
}

impl IntakeState {
    /// Moves the heartbeats that have passed the repeats into the ordinary queue. The writer finishes one job before it
    /// takes the next, so they come out only after those frames are stored.
    fn forward_heartbeats(&mut self) {
        while let Some(number) = self.repeats.pop_heartbeat() {
            self.waiting.sign(number);
        }
    }

    /// Takes repeats if it is their turn. Urgent ones go ahead of a due batch, which may hold their hosts' later frames.
    fn take_repeats(&mut self, due: Due, limits: Limits, now: Instant) -> Option<RepeatBatch> {
        let (is_closed, is_other_due) = (self.inlets == 0, matches!(due, Due::Batch | Due::States));
        let is_due = self
            .repeats
            .due_at(limits.timeout)
            .is_some_and(|at| at <= now);
        let has_turn = match is_other_due {
            true if self.repeats.is_backed_up() => self.repeat_turns < BACKED_UP_TURNS,
            true => self.repeat_turns == 0,
            false => is_due || is_closed,
        };
        let batch = has_turn
            .then(|| self.repeats.take(is_closed, now))
            .flatten();
        self.repeat_turns = batch.as_ref().map_or(0, |_| self.repeat_turns + 1);
        self.forward_heartbeats();
        batch
    }
}

impl Intake {
    /// Changes the queue of repeats, and wakes the writer if they are now due earlier.
    fn with_repeats<T>(&self, change: impl FnOnce(&mut RepeatQueue) -> T) -> T {
        let mut inside = self.inside.lock();
        let before = inside.repeats.deadlines();
        let result = change(&mut inside.repeats);
        if inside.repeats.deadlines() != before {
            self.bell.notify_one();
        }
        result
    }

    fn queue(&self, arrived: Arrived) -> Result<(), Arrived> {
        let mut inside = self.inside.lock();
        let queued = inside.waiting.queue(arrived);
        self.ring(inside);
        queued
    }

    /// Wakes the writer if as many wait as it wants.
    fn ring(&self, inside: MutexGuard<'_, IntakeState>) {
        let is_wanted = inside.waiting.fills(inside.wanted);
        drop(inside);
        if is_wanted {
            self.bell.notify_one();
        }
    }

    fn arrived(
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
    /// By what whoever sends from an address is known here.
    pub(super) fn sender_at(&self, from: IpAddr) -> Sender {
        self.0.senders.of_address(from)
    }

    /// Whether there is hardly any room, and will be more in a moment, for the writer committed just now. What comes meanwhile
    /// had better wait: to verify it and have no room for it would take the time that storing needs.
    pub(super) fn is_congested(&self, now: Instant) -> bool {
        let inside = self.0.inside.lock();
        let is_draining = inside
            .committed_at
            .is_some_and(|at| now < at + NEXT_COMMIT_WITHIN);
        let has_its_share =
            inside.repeats.is_backed_up() && inside.waiting.only_here() >= BESIDE_REPEATS_MAX;
        is_draining && (inside.waiting.is_nearly_full() || has_its_share)
    }

    /// Whether the queue of repeated frames has room to spare.
    pub(super) fn takes_repeats(&self) -> bool {
        !self.0.inside.lock().repeats.is_nearly_full()
    }

    /// Hands the messages of one datagram over, as far as there is room for what comes from there.
    pub fn push(
        &self,
        messages: impl IntoIterator<Item = Received>,
        from: Option<IpAddr>,
        at: Instant,
    ) -> Lost {
        let mut lost = Lost::default();
        let mut inside = self.0.inside.lock();
        for message in messages {
            let arrived = self.0.arrived(message, from, at, None);
            if let Err(arrived) = inside.waiting.queue(arrived) {
                match inside.waiting.keep_state(arrived) {
                    true => lost.history += 1,
                    false => lost.states += 1,
                }
            }
        }
        self.0.ring(inside);
        lost
    }

    /// Queues a frame that repeats an earlier one, or gives it back if there is no room.
    pub(super) fn push_repeat(
        &self,
        frame: RepeatedFrame,
        from: Option<IpAddr>,
        is_urgent: bool,
        at: Instant,
    ) -> Option<RepeatedFrame> {
        let senders = &self.0.senders;
        let host = senders.host(&frame.observer);
        let sender = senders.of_observer(Some(&frame.observer), frame.proof, from);
        self.0.with_repeats(|repeats| {
            let without_room = repeats.push(QueuedFrame {
                frame,
                sender,
                host,
                at,
            });
            if is_urgent {
                repeats.hurry(host, at);
            }
            without_room
        })
    }

    /// Has a host's waiting repeats stored without further delay.
    pub(super) fn hurry(&self, observer: &str, now: Instant) {
        let host = self.0.senders.host(observer);
        self.0.with_repeats(|repeats| repeats.hurry(host, now));
    }

    /// Hands over a sign of life, which comes out once all that came before it has had its turn.
    pub fn sign(&self, sign: u64) {
        let mut inside = self.0.inside.lock();
        inside.repeats.push_heartbeat(sign);
        inside.forward_heartbeats();
        drop(inside);
        self.0.bell.notify_one();
    }

    /// Hands over what its sender keeps until the receipts are settled. Waits for room; what is dropped
    /// while it waits is not settled.
    pub async fn deliver(&self, messages: Vec<(Received, Receipt)>, at: Instant) {
        for (message, receipt) in messages {
            let mut next = self.0.arrived(message, None, at, Some(receipt));
            loop {
                let mut room = pin!(self.0.room.notified());
                // From here on no ring is missed.
                room.as_mut().enable();
                match self.0.queue(next) {
                    Ok(()) => break,
                    Err(back) => next = back,
                }
                room.await;
            }
        }
    }

    /// Hands over readings of which only the state is to be stored: their history comes another way.
    /// Returns of how many the state found no room.
    pub fn show(&self, messages: impl IntoIterator<Item = Received>, at: Instant) -> usize {
        let mut inside = self.0.inside.lock();
        let mut lost = 0;
        for message in messages {
            let arrived = self.0.arrived(message, None, at, None);
            lost += usize::from(!inside.waiting.keep_state(arrived));
        }
        drop(inside);
        self.0.bell.notify_one();
        lost
    }
}

impl Clone for Inlet {
    fn clone(&self) -> Self {
        self.0.inside.lock().inlets += 1;
        Inlet(Arc::clone(&self.0))
    }
}

impl Drop for Inlet {
    fn drop(&mut self) {
        self.0.inside.lock().inlets -= 1;
        self.0.bell.notify_one();
    }
}

impl Outlet {
    /// Waits for work, within the limits that hold when it is looked for; None once nothing can come
    /// any more and nothing waits.
    pub async fn next(&self, limits: impl Fn() -> Limits) -> Option<Work> {
        Some(match self.next_job(limits).await? {
            Job::Work(work) => work,
            Job::Repeats(RepeatBatch { frames, since }) => Work::Batch(Batch {
                messages: Vec::from_iter(frames.iter().flat_map(|it| it.readings()).map(Arc::new)),
                receipts: Vec::new(),
                since,
                sign: None,
            }),
        })
    }

    /// Like [`Outlet::next`], but leaves repeated frames undecoded.
    pub(crate) async fn next_job(&self, limits: impl Fn() -> Limits) -> Option<Job> {
        loop {
            let wake_at = {
                let (limits, now) = (limits(), clock::now());
                let mut inside = self.0.inside.lock();
                let is_closed = inside.inlets == 0;
                let due = inside.waiting.due(limits, is_closed, now);
                if let Some(repeats) = inside.take_repeats(due, limits, now) {
                    return Some(Job::Repeats(repeats));
                }
                let batch_at = match due {
                    Due::Batch => {
                        self.0.room.notify_waiters();
                        let size = match inside.repeats.is_backed_up() {
                            true => limits.size.min(BESIDE_REPEATS_MAX),
                            false => limits.size,
                        };
                        return Some(Job::Work(Work::Batch(inside.waiting.take(size)?)));
                    }
                    Due::States => {
                        return Some(Job::Work(Work::States(inside.waiting.states(limits))));
                    }
                    Due::Nothing if is_closed => return None,
                    Due::Nothing => {
                        inside.wanted = 1;
                        None
                    }
                    Due::At(at) => {
                        inside.wanted = limits.size;
                        Some(at)
                    }
                };
                let repeats_at = inside.repeats.due_at(limits.timeout);
                [batch_at, repeats_at].into_iter().flatten().min()
            };
            let rung = self.0.bell.notified();
            match wake_at {
                Some(at) => drop(tokio::time::timeout_at(at.into(), rung).await),
                None => rung.await,
            }
        }
    }

    /// Something was committed. States alone count too: else, once they had piled up, receivers would make new ones faster
    /// than they are stored, for ever.
    pub fn committed(&self, now: Instant) {
        self.0.inside.lock().committed_at = Some(now);
    }

    /// Takes back states that could not be stored now. Returns of how many the state is lost.
    pub fn take_back(&self, states: States) -> usize {
        self.0.inside.lock().waiting.take_back(states)
    }

    /// How many messages wait that nobody else has.
    pub fn only_here(&self) -> usize {
        let inside = self.0.inside.lock();
        inside.waiting.only_here() + inside.repeats.len()
    }

    /// Messages that wait to be stored.
    pub fn waiting(&self) -> usize {
        let inside = self.0.inside.lock();
        inside.waiting.len() + inside.repeats.len()
    }

    /// Shows how many do.
    pub fn measure(&self) {
        QUEUED.set(&[], self.waiting());
    }
}

#[cfg(test)]
mod tests {
    use super::super::waiting::WAITING_MAX;
    use super::*;
    use crate::model::{Identity, ReceivedMeter, Value};
    use std::net::Ipv4Addr;

    const PATIENT: Limits = Limits {
        size: 3,
        timeout: Duration::from_secs(3600),
        states_first: true,
    };

    fn message(seq: u64) -> Received {
        Received {
            identity: Some(Identity {
                observer: "o".into(),
                epoch: 1,
                seq,
            }),
            path: None,
            evidence: crate::model::Evidence::default(),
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

    /// A batch's time never comes here: what fills it wakes the writer, and the end of the receivers.
    #[tokio::test]
    async fn the_writer_is_woken_by_a_full_batch_by_states_and_by_the_end() {
        let (inlet, outlet) = intake();
        let limits = PATIENT;
        let fill = async { inlet.push((1..=3).map(message), None, clock::now()) };
        let (work, _) = tokio::join!(next(&outlet, limits), fill);
        assert_eq!(work, "batch 1 2 3");
        let one = async { inlet.push([message(4)], None, clock::now()) };
        let (work, _) = tokio::join!(next(&outlet, limits), one);
        assert_eq!(work, "states 4");
        let end = async { drop(inlet) };
        let (work, ()) = tokio::join!(next(&outlet, limits), end);
        assert_eq!(work, "batch 4");
        assert_eq!(next(&outlet, limits).await, "over");
    }

    /// Where the database stands still, the newest states are to be known all the same.
    #[tokio::test]
    async fn receivers_wait_for_room_only_while_the_writer_commits() {
        let (inlet, outlet) = intake();
        let now = clock::now();
        for n in 1..=u64::try_from(WAITING_MAX).unwrap() {
            let from = Ipv4Addr::from_bits(n.try_into().unwrap()).into();
            inlet.push([message(n)], Some(from), now);
        }
        assert!(!inlet.is_congested(now), "nobody has taken any");
        // Else their states would go first, if all this took long.
        let batches = Limits {
            states_first: false,
            ..PATIENT
        };
        assert!(next(&outlet, batches).await.starts_with("batch"));
        assert!(!inlet.is_congested(clock::now()), "nor stored any");
        outlet.committed(now);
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
    async fn backed_up_repeats_get_most_turns_but_not_all() {
        let (inlet, outlet) = intake();
        let long_ago = clock::now().checked_sub(Duration::from_secs(1)).unwrap();
        for host in 0..200 {
            let frame = super::super::repeat_queue::tests::frame(host, 1000, long_ago).frame;
            let from = Ipv4Addr::from_bits(host.try_into().unwrap()).into();
            assert_eq!(inlet.push_repeat(frame, Some(from), false, long_ago), None);
        }
        for n in 1..=3000 {
            let from = Ipv4Addr::from_bits(n).into();
            inlet.push([message(n.into())], Some(from), long_ago);
        }
        let limits = Limits {
            size: 5000,
            timeout: Duration::ZERO,
            states_first: false,
        };
        let mut jobs = Vec::new();
        for _ in 0..13 {
            jobs.push(match outlet.next_job(|| limits).await.unwrap() {
                Job::Repeats(_) => "R".to_owned(),
                Job::Work(Work::Batch(batch)) => batch.messages.len().to_string(),
                Job::Work(Work::States(_)) => "states".to_owned(),
            });
        }
        assert_eq!(jobs.join(" "), "R R R R 1000 R R R R 1000 R 1000 R");
    }

    #[tokio::test]
    async fn what_finds_no_room_is_kept_as_a_state_and_told() {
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
            ..PATIENT
        };
        let (mut history, mut alone) = (0, Vec::new());
        while let Some(work) = outlet.next(|| limits).await {
            match work {
                Work::Batch(batch) => history += batch.messages.len(),
                Work::States(states) => alone.extend(states.alone),
            }
        }
        assert_eq!(history, WAITING_MAX);
        let alone: Vec<&str> = alone
            .iter()
            .map(|one| one.message.message_id.as_str())
            .collect();
        assert_eq!(alone, [(most + 2).to_string()]);
    }
}
