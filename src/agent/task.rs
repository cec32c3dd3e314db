//! Runs one pollster of one source in its own thread, and applies reloads to it.
//!
//! The thread polls when a round is due or an event arrives. Between rounds it checks its mailbox for new settings
//! (interval, meters, publishers, pollster) or a stop request, which a later reload can still withdraw.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Common;
use super::publishers::PublisherHandle;
use super::rounds::{Rounds, failures};
use super::self_fencing::SelfFencing;
use super::storage_paths;
use crate::clock;
use crate::config::Settings;
use crate::model::{Sample, meters};
use crate::pipeline::MeterFilter;
use crate::pollsters::libvirt::instances;
use crate::pollsters::schedule::Schedule;
use crate::pollsters::storage::VERDICT;
use crate::pollsters::{Bell, Pollster, selects};
use crate::program::Stop;
use crate::program::stop::Woken;

/// What a configuration says of a task, beside what its pollster is built from.
pub(super) struct Role {
    /// The time from one round to the next.
    pub(super) interval: Duration,
    /// Which meters are wanted.
    pub(super) meters: MeterFilter,
    /// Where they go.
    pub(super) outlets: Vec<Arc<PublisherHandle>>,
    /// The configuration in force.
    pub(super) settings: Arc<Settings>,
}

/// The way to a task. What was not taken yet is replaced by what comes later.
pub(super) struct Mailbox {
    slot: Mutex<Slot>,
    rung: AtomicBool,
    stop: Stop,
}

#[derive(Default)]
struct Slot {
    role: Option<Role>,
    pollster: Option<Box<dyn Pollster>>,
    is_ending: bool,
    is_closed: bool,
}

/// What a task found in its mailbox: another role and another pollster, if there are any.
type Mail = (Option<Role>, Option<Box<dyn Pollster>>);

impl Mailbox {
    pub(super) fn new(stop: &Stop) -> Arc<Self> {
        Arc::new(Mailbox {
            slot: Mutex::default(),
            rung: AtomicBool::new(false),
            stop: stop.clone(),
        })
    }

    /// A bell that wakes the task.
    pub(super) fn bell(self: &Arc<Self>) -> Bell {
        let mailbox = Arc::clone(self);
        Arc::new(move || mailbox.ring())
    }

    /// Another role between two rounds and, from the next round on, another pollster if there is one.
    pub(super) fn change(&self, role: Role, pollster: Option<Box<dyn Pollster>>) {
        let mut slot = self.slot.lock();
        slot.role = Some(role);
        slot.pollster = pollster.or(slot.pollster.take());
        drop(slot);
        self.ring();
    }

    /// No round after the one in hand; false if it was over already.
    pub(super) fn end(&self) -> bool {
        let mut slot = self.slot.lock();
        slot.is_ending = true;
        let is_running = !slot.is_closed;
        drop(slot);
        self.ring();
        is_running
    }

    /// Takes the end back; false if it is too late.
    pub(super) fn go_on(&self) -> bool {
        let mut slot = self.slot.lock();
        slot.is_ending = slot.is_closed;
        !slot.is_closed
    }

    /// What there is; None at the end. `last_words` come before anybody can start another task in its place.
    fn take(&self, last_words: impl FnOnce()) -> Option<Mail> {
        let mut slot = self.slot.lock();
        if slot.is_ending {
            last_words();
            slot.is_closed = true;
            return None;
        }
        Some((slot.role.take(), slot.pollster.take()))
    }

    fn ring(&self) {
        self.stop.ring(&self.rung);
    }
}

/// One pollster of one source.
pub(super) struct Task {
    pub(super) pollster: Box<dyn Pollster>,
    pub(super) rounds: Rounds,
    pub(super) role: Role,
    pub(super) schedule: Schedule,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) common: Arc<Common>,
    /// Who else must know about the storage, if that is what it looks at.
    pub(super) self_fencing: Option<Arc<SelfFencing>>,
}

impl Task {
    /// Round after round, until it is time to end or it is told to.
    pub(super) fn run(mut self) {
        let mut last = None;
        let mut next_pollster = None;
        loop {
            let last_words = || self.common.health.pollster_gone(self.rounds.labels());
            let Some((role, pollster)) = self.mailbox.take(last_words) else {
                return;
            };
            next_pollster = pollster.or(next_pollster);
            if let Some(role) = role {
                self.assume(role, last);
            }
            match self.wait() {
                Woken::Stop => return,
                Woken::Due => {}
                Woken::Rung => {
                    self.news();
                    continue;
                }
            }
            // The one before goes on listening until here, and is dropped when the round is over.
            let before = next_pollster
                .take()
                .map(|next| std::mem::replace(&mut self.pollster, next));
            if let (Some(_), Some(self_fencing)) = (&before, &self.self_fencing) {
                self_fencing.storage_is_another();
            }
            let due = self.schedule.due;
            self.round(due);
            last = Some(due);
            let missed = self.schedule.advance(clock::now());
            if missed > 0 {
                self.rounds.missed(missed);
                if let Some(self_fencing) = &self.self_fencing {
                    self_fencing.storage_missed();
                }
            }
        }
    }

    /// Takes a role on; the next round is due no later than it would have been.
    fn assume(&mut self, role: Role, last: Option<Instant>) {
        let (interval, now) = (role.interval, clock::now());
        if interval != self.role.interval {
            let mut readiness = self.common.health.readiness();
            readiness.retimed(self.rounds.labels(), interval, now);
            drop(readiness);
            self.schedule.change(now, last, interval);
        }
        self.role = role;
    }

    /// Sleeps until the round is due or somebody rings; a pollster that wants to be asked is as good as
    /// a bell.
    fn wait(&self) -> Woken {
        let due = self.schedule.due;
        let wake_at = self.pollster.wake_at().map_or(due, |at| at.min(due));
        match self.common.stop.wait_until_or(wake_at, &self.mailbox.rung) {
            Woken::Due if wake_at < due => Woken::Rung,
            woken => woken,
        }
    }

    fn round(&mut self, due: Instant) {
        let started = clock::now();
        let late = started.saturating_duration_since(due);
        let samples = self.pollster.poll(due);
        let ended = clock::now();
        if let Some(self_fencing) = &self.self_fencing {
            self_fencing.storage(&samples, self.role.interval);
        }
        let took = ended.saturating_duration_since(started);
        self.rounds.ended((took, late), &samples, ended);
        self.pollster.record(self.rounds.labels());
        self.common
            .health
            .readiness()
            .round_ended(self.rounds.labels(), failures(&samples), ended);
        self.deliver(samples);
    }

    fn news(&mut self) {
        let samples = self.pollster.news();
        if samples.is_empty() {
            return;
        }
        self.rounds.news(&samples);
        self.deliver(samples);
    }

    fn deliver(&self, mut samples: Vec<Sample>) {
        let common = &self.common;
        match self.rounds.labels() {
            [_, VERDICT] => {
                let (publishers, settings) = (common.udp_publishers.get(), &self.role.settings);
                storage_paths::annotate(
                    &mut samples,
                    &publishers,
                    &settings.compute,
                    &common.memory,
                );
                common.nfs_servers.lock().widen(&mut samples);
            }
            [_, instances::NAME] => {
                common.running_instances.lock().update(&samples);
                common.nfs_servers.lock().update(&samples);
            }
            _ => {}
        }
        samples.retain(|sample| wants(&self.role.meters, sample));
        if samples.is_empty() {
            return;
        }
        common.clock_watch.look(&common.emitter);
        common
            .emitter
            .emit(self.role.interval, samples, |readings| {
                let batch: Arc<[_]> = readings.into();
                for outlet in &self.role.outlets {
                    outlet.push(Arc::clone(&batch), &common.health);
                }
            });
    }
}

/// Whether a source with these meters wants a sample. A failure goes wherever its pollster's meters go,
/// unless it is excluded by name: without it a missing reading would have no reason.
pub(super) fn wants(filter: &MeterFilter, sample: &Sample) -> bool {
    let name = &sample.meter.name;
    if sample.meter == meters::POLLSTER_FAILED {
        !filter.excludes_by_name(name)
    } else {
        selects(filter, &sample.meter)
    }
}
