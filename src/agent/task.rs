//! Runs one pollster of one source in its own thread, and applies reloads to it.
//!
//! The thread polls when a round is due or an event arrives. Between rounds it checks its mailbox for new settings
//! (interval, meters, publishers, pollster) or a stop request. A later reload can withdraw a stop request that is still
//! pending.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use ha_app::Stop;
use ha_app::stop::Woken;
use ha_config::Settings;
use ha_config::pipeline::MeterFilter;
use ha_model::{FailReason, Sample, meters};
use ha_support::clock;
use parking_lot::Mutex;

use super::Common;
use super::publishers::PublisherHandle;
use super::rounds::{Rounds, failures};
use super::self_fencing::SelfFencing;
use super::storage_paths;
use crate::pollsters::libvirt::instances;
use crate::pollsters::schedule::Schedule;
use crate::pollsters::storage;
use crate::pollsters::{Bell, Pollster, selects};

/// The settings of a task, excluding the settings that its pollster is built from.
pub(super) struct TaskConfig {
    /// The polling interval.
    pub(super) interval: Duration,
    /// The meters to publish.
    pub(super) meters: MeterFilter,
    /// The publishers that receive the readings.
    pub(super) publisher_handles: Vec<Arc<PublisherHandle>>,
    /// The current configuration.
    pub(super) settings: Arc<Settings>,
}

/// The polling loop of one pollster of one source.
pub(super) struct Task {
    pub(super) pollster: Box<dyn Pollster>,
    /// Records the metrics and log messages of each round.
    pub(super) rounds: Rounds,
    pub(super) task_config: TaskConfig,
    pub(super) schedule: Schedule,
    pub(super) mailbox: Arc<Mailbox>,
    /// The state that all the agent's threads share.
    pub(super) common: Arc<Common>,
    /// Self-fencing, which also needs the results. Set only for the storage pollster.
    pub(super) self_fencing: Option<Arc<SelfFencing>>,
}

/// Why a task's sleep has ended.
enum WakeReason {
    Shutdown,
    RoundDue,
    /// The round is not due yet, but the pollster may have event-driven samples, or the mailbox an update.
    EventOrReload,
}

impl Task {
    /// Polls until the agent shuts down or a reload stops the task.
    pub(super) fn run(mut self) {
        // When the previous round was due.
        let mut last_due = None;
        // A pollster from a reload, which takes over at the next round.
        let mut next_pollster = None;
        loop {
            let on_exit = || self.common.health.pollster_stopped(self.rounds.labels());
            let Some(update) = self.mailbox.take_update(on_exit) else {
                return;
            };
            if update.pollster.is_some() {
                next_pollster = update.pollster;
            }
            if let Some(task_config) = update.task_config {
                self.apply_config(task_config, last_due);
            }
            match self.wait() {
                WakeReason::Shutdown => return,
                WakeReason::RoundDue => {}
                WakeReason::EventOrReload => {
                    self.deliver_events();
                    continue;
                }
            }
            // Switch to the new pollster only now, so that the old pollster keeps receiving events until the round
            // starts.
            let old_pollster = next_pollster
                .take()
                .map(|pollster| self.replace_pollster(pollster));

            let due = self.schedule.due;
            self.run_round(due);
            last_due = Some(due);
            self.schedule_next_round();
            // Drop the old pollster only after the round, so that its cleanup cannot delay the round.
            drop(old_pollster);
        }
    }

    /// Switches to a new pollster, and returns the old one.
    fn replace_pollster(&mut self, pollster: Box<dyn Pollster>) -> Box<dyn Pollster> {
        if let Some(self_fencing) = &self.self_fencing {
            self_fencing.storage_targets_changed();
        }
        std::mem::replace(&mut self.pollster, pollster)
    }

    /// Advances the schedule, and records the rounds whose time has passed meanwhile.
    fn schedule_next_round(&mut self) {
        let missed = self.schedule.advance(clock::now());
        if missed > 0 {
            self.rounds.record_missed(missed);
            if let Some(self_fencing) = &self.self_fencing {
                self_fencing.record_missed_storage_round();
            }
        }
    }

    /// Applies a new configuration. The next round is never postponed.
    fn apply_config(&mut self, task_config: TaskConfig, last_due: Option<Instant>) {
        let interval = task_config.interval;
        let now = clock::now();
        if interval != self.task_config.interval {
            let mut readiness = self.common.health.readiness();
            readiness.retimed(self.rounds.labels(), interval, now);
            drop(readiness);
            self.schedule.change(now, last_due, interval);
        }
        self.task_config = task_config;
    }

    /// Sleeps until the round is due, the pollster's own timer expires, or the task is woken through its mailbox.
    fn wait(&self) -> WakeReason {
        let round_due = self.schedule.due;
        let deadline = match self.pollster.wake_at() {
            Some(pollster_timer) => pollster_timer.min(round_due),
            None => round_due,
        };
        let stop = &self.common.stop;
        match stop.wait_until_or(deadline, &self.mailbox.wake_flag) {
            Woken::Stop => WakeReason::Shutdown,
            Woken::Due if deadline == round_due => WakeReason::RoundDue,
            Woken::Due | Woken::Rung => WakeReason::EventOrReload,
        }
    }

    /// Polls once, records the result for metrics, readiness and self-fencing, and publishes the samples.
    fn run_round(&mut self, due: Instant) {
        let started = clock::now();
        let late = started.saturating_duration_since(due);
        let samples = self.pollster.poll(due);
        let ended = clock::now();
        if let Some(self_fencing) = &self.self_fencing {
            self_fencing.record_storage_round(&samples, self.task_config.interval);
        }
        let took = ended.saturating_duration_since(started);
        self.rounds.record_round(took, late, &samples, ended);
        self.pollster.record(self.rounds.labels());
        self.update_readiness(&samples, ended);
        self.deliver(samples);
    }

    /// Reports a completed round and its failures to the health endpoints.
    fn update_readiness(&self, samples: &[Sample], ended: Instant) {
        // With storage discovery, a node without instances may have no storage to probe yet, which is not a fault.
        let is_discovery_enabled = self.task_config.settings.compute.storage_discovery;
        let is_expected =
            |reason: FailReason| is_discovery_enabled && reason == FailReason::NotConfigured;
        let faults = failures(samples).filter(|reason| !is_expected(*reason));
        let mut readiness = self.common.health.readiness();
        readiness.round_ended(self.rounds.labels(), faults, ended);
    }

    /// Publishes the pollster's event-driven samples, if it has any.
    fn deliver_events(&mut self) {
        let samples = self.pollster.news();
        if samples.is_empty() {
            return;
        }
        self.rounds.record_events(&samples);
        self.deliver(samples);
    }

    /// Completes the samples, numbers those that the source selects, and queues them for every publisher.
    fn deliver(&self, mut samples: Vec<Sample>) {
        // The storage and instance pollsters have extra steps. These need all samples, so they come before the filter.
        let [_source, pollster] = self.rounds.labels();
        match pollster {
            storage::VERDICT => self.describe_lost_storage(&mut samples),
            instances::NAME => self.remember_instances(&samples),
            _ => {}
        }

        samples.retain(|sample| wants(&self.task_config.meters, sample));
        if samples.is_empty() {
            return;
        }
        let common = &self.common;
        common.clock_watch.check(&common.emitter);
        common
            .emitter
            .emit(self.task_config.interval, samples, |readings| {
                let batch: Arc<[_]> = readings.into();
                for publisher_handle in &self.task_config.publisher_handles {
                    publisher_handle.push(Arc::clone(&batch), &common.health);
                }
            });
    }

    /// If the storage pollster's samples report lost storage, adds what that pollster cannot know: which publishers
    /// use the storage network, and whether all NFS storage must count as lost.
    fn describe_lost_storage(&self, samples: &mut [Sample]) {
        let publishers = self.common.udp_publishers.get();
        let settings = &self.task_config.settings.compute;
        storage_paths::annotate(samples, &publishers, settings, &self.common.memory);
        self.common.nfs_servers.lock().widen(samples);
    }

    /// Remembers the running instances for the shutdown announcement, and their NFS servers for the storage task.
    fn remember_instances(&self, samples: &[Sample]) {
        self.common.running_instances.lock().update(samples);
        self.common.nfs_servers.lock().update(samples);
    }
}

/// Whether a source's meter filter accepts a sample. `pollster.failed` is accepted unless it is excluded by name,
/// because it explains missing readings.
pub(super) fn wants(filter: &MeterFilter, sample: &Sample) -> bool {
    let name = &sample.meter.name;
    if sample.meter == meters::POLLSTER_FAILED {
        !filter.excludes_by_name(name)
    } else {
        selects(filter, &sample.meter)
    }
}

/// Passes updates to a task. A newer update replaces one that is still pending.
pub(super) struct Mailbox {
    slot: Mutex<Slot>,
    wake_flag: AtomicBool,
    stop: Stop,
}

/// The contents of a [`Mailbox`].
#[derive(Default)]
struct Slot {
    update: PendingUpdate,
    state: TaskState,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum TaskState {
    #[default]
    Running,
    /// A reload has asked the task to stop. A later reload can withdraw the request.
    StopRequested,
    /// The task has accepted the stop request.
    Exited,
}

/// The changes that the task has not taken yet.
#[derive(Default)]
struct PendingUpdate {
    task_config: Option<TaskConfig>,
    pollster: Option<Box<dyn Pollster>>,
}

impl Mailbox {
    pub(super) fn new(stop: &Stop) -> Arc<Self> {
        Arc::new(Mailbox {
            slot: Mutex::default(),
            wake_flag: AtomicBool::new(false),
            stop: stop.clone(),
        })
    }

    /// Returns a callback that wakes the task.
    pub(super) fn waker(self: &Arc<Self>) -> Bell {
        let mailbox = Arc::clone(self);
        Arc::new(move || mailbox.wake())
    }

    /// Posts a new configuration, which applies between rounds, and optionally a new pollster for the next round.
    pub(super) fn change(&self, task_config: TaskConfig, pollster: Option<Box<dyn Pollster>>) {
        let mut slot = self.slot.lock();
        slot.update.task_config = Some(task_config);
        // An update without a pollster must not discard one that is still pending.
        if pollster.is_some() {
            slot.update.pollster = pollster;
        }
        drop(slot);
        self.wake();
    }

    /// Asks the task to stop after its current round. Returns false if it has already exited.
    pub(super) fn request_stop(&self) -> bool {
        let is_running = self.set_state_unless_exited(TaskState::StopRequested);
        self.wake();
        is_running
    }

    /// Withdraws a stop request. Returns false if the task has already exited.
    pub(super) fn cancel_stop(&self) -> bool {
        self.set_state_unless_exited(TaskState::Running)
    }

    /// Returns false, and changes nothing, if the task has already exited.
    fn set_state_unless_exited(&self, state: TaskState) -> bool {
        let mut slot = self.slot.lock();
        if slot.state == TaskState::Exited {
            return false;
        }
        slot.state = state;
        true
    }

    /// Takes the pending update; `None` if the task must stop. In that case `on_exit` runs before a replacement task
    /// can start.
    fn take_update(&self, on_exit: impl FnOnce()) -> Option<PendingUpdate> {
        let mut slot = self.slot.lock();
        if slot.state == TaskState::Running {
            return Some(std::mem::take(&mut slot.update));
        }
        on_exit();
        slot.state = TaskState::Exited;
        None
    }

    fn wake(&self) {
        self.stop.ring(&self.wake_flag);
    }
}
