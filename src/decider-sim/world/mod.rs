//! A simulated cloud whose true state is known, and deciders that run the real `step` against it once a second.
//!
//! Each simulated second has three stages, between which a test can inject faults: [`World::decide`], [`World::commit`]
//! and [`World::act`]. An action takes effect in the next second, and its reply usually arrives in that second too.
//!
//! Several decider processes (daemons) can run. Only the leader, which holds the lease in the database, takes steps. An
//! action that changes something, such as a power-off, is called an effect, and the [`Auditor`] checks each of them.

mod broker;
pub mod ceph;
pub mod cloud;
pub(crate) mod collector;
pub mod connections;
mod daemon;
mod evacuation;
mod event_log;
pub mod faults;
pub mod invariants;
pub mod machine;
mod migration;
pub mod nova;
pub(crate) mod nova_state;
mod queue;
mod resize;
pub mod script;
mod storage_probes;
pub mod tenant;
pub mod trace;

use std::collections::BTreeMap;
use std::time::Duration;

use ha_decider_core::{
    Action, Decision, Facts, Failure, FailureKind, Mode, Outcome, Policy, Reply, Report, Request,
    Response, State, Write, step,
};
use ha_model::UtcTime;

use self::cloud::Cloud;
use self::daemon::{Daemon, Database, LEASE_TIME, Pending};
use self::faults::CloudFault;
use self::invariants::{Auditor, effects, through_json};
use self::machine::Machine;
use self::trace::Trace;

/// Simulated time. A test begins at 0.
pub type Seconds = i64;
type Machines = BTreeMap<String, Machine>;
/// The decider's `step` function, or a test's wrapper around it.
type Step<'a> = &'a mut dyn FnMut(&Policy, State, &Facts, UtcTime) -> Decision;

/// The address of the Ceph cluster's monitor.
const MONITOR: &str = "10.0.255.1:6789";
/// Time 0 is 2030-01-01T00:00:00.
const EPOCH: Seconds = 1_893_456_000;
/// How long the healthy cloud runs before a test begins.
const WARM_UP: Seconds = 70;
/// How long a leader that has handed over does not compete for the lease, so that another daemon gets it.
const HAND_OVER_PAUSE: Seconds = 3 * LEASE_TIME;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct World {
    pub policy: Policy,
    pub cloud: Cloud,
    pub database: Database,
    pub daemons: Vec<Daemon>,
    /// The actions that have been sent, and whose reply has not arrived.
    pub calls: Vec<Call>,
    pub auditor: Auditor,
    /// The script lines that are yet to run, by time.
    pub timeline: BTreeMap<Seconds, Vec<String>>,
    /// Whether each step that has effects is run again without the lease, with the stop file and so on, to check that
    /// it then sends nothing forbidden. This check is slow.
    pub is_thorough: bool,
}

/// An action in progress. It continues if its decider crashes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Call {
    pub request: Request,
    /// The daemon that waits for the reply: its index in `World::daemons`, and its generation when it sent the request.
    /// The reply is dropped if that generation has changed since, or if this is None.
    pub sender: Option<(usize, u32)>,
    pub sent_at: Seconds,
    /// When the action takes effect or, once it has a result, when the result arrives.
    pub due_at: Seconds,
    /// An extra delay between the action taking effect and its reply arriving.
    pub reply_delay: Seconds,
    pub result: Option<Result<Outcome, Failure>>,
}

/// The point within a step at which the leader is interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashPoint {
    BeforeCommit,
    AfterCommit,
    AfterActions,
}

impl CrashPoint {
    pub const ALL: [Self; 3] = [Self::BeforeCommit, Self::AfterCommit, Self::AfterActions];
}

impl World {
    /// Builds a cloud in `auto` mode from script lines, and runs it until just before time 0.
    pub fn new<'a>(lines: impl IntoIterator<Item = &'a str>, trace: &mut Trace) -> Self {
        let mut world = World {
            policy: Policy {
                mode: Mode::Auto,
                ..Policy::default()
            },
            cloud: Cloud {
                now: -WARM_UP,
                ..Cloud::default()
            },
            database: Database {
                expires_at: -WARM_UP,
                settled_at: -WARM_UP,
                ..Database::default()
            },
            daemons: Vec::new(),
            calls: Vec::new(),
            auditor: Auditor::default(),
            timeline: BTreeMap::new(),
            is_thorough: true,
        };
        for line in lines {
            world.run_line(line);
        }
        world.run_until(-1, trace);
        world
    }

    pub fn now(&self) -> Seconds {
        self.cloud.now
    }

    pub fn schedule(&mut self, at: Seconds, line: &str) {
        self.timeline.entry(at).or_default().push(line.to_owned());
    }

    pub fn run_until(&mut self, end: Seconds, trace: &mut Trace) {
        while self.now() < end {
            self.tick(trace);
        }
    }

    pub fn tick(&mut self, trace: &mut Trace) {
        self.tick_with(trace, &mut step);
    }

    /// Like [`World::tick`], with a wrapper around `step`.
    pub fn tick_with(&mut self, trace: &mut Trace, step: Step<'_>) {
        self.decide_with(trace, step);
        self.commit(trace);
        self.act(trace);
    }

    /// Runs the stages of the current second that remain after [`World::decide`], and runs a script line at the given
    /// point.
    pub fn interrupt(&mut self, point: CrashPoint, line: &str, trace: &mut Trace) {
        if point != CrashPoint::BeforeCommit {
            self.commit(trace);
        }
        if point == CrashPoint::AfterActions {
            self.act(trace);
        }
        trace.note(self.now(), &format!("{line} ({point:?})"));
        self.run_line(line);
        // A step is committed and sent only once, so the stages that have run above do not repeat it.
        self.commit(trace);
        self.act(trace);
    }

    /// Jumps over time in which nothing changes.
    pub fn skip(&mut self, by: Seconds) {
        self.cloud.advance(by);
        self.database.expires_at += by;
        for daemon in &mut self.daemons {
            daemon.skip(by);
        }
    }

    /// The index of the daemon that holds the lease.
    pub fn leader(&self) -> Option<usize> {
        let holds_lease = |daemon: &Daemon| self.database.is_held_by(daemon.token, self.now());
        self.daemons.iter().position(holds_lease)
    }

    /// Returns the leader's uncompleted step between [`World::decide`] and [`World::act`]. Returns None if the leader
    /// is stalled.
    pub fn pending(&self) -> Option<&Pending> {
        let leader = &self.daemons[self.leader()?];
        if self.now() < leader.idle_until {
            return None;
        }
        leader.pending.as_ref()
    }

    /// Advances the cloud by a second, and lets every decider take a step.
    pub fn decide(&mut self, trace: &mut Trace) {
        self.decide_with(trace, &mut step);
    }

    /// Returns this cloud and its timeline without a decider. Its guests resume when their host boots.
    pub(crate) fn without_decider(&self) -> World {
        let mut cloud = self.cloud.clone();
        cloud.nova.resumes_guests = true;
        World {
            policy: self.policy.clone(),
            cloud,
            database: Database::default(),
            daemons: Vec::new(),
            calls: Vec::new(),
            auditor: Auditor::default(),
            timeline: self.timeline.clone(),
            is_thorough: false,
        }
    }

    /// Advances the hosts, Nova and the timeline by a second. Returns whether a host has booted.
    pub(crate) fn advance_cloud(&mut self, trace: &mut Trace) -> bool {
        let booted = self.cloud.advance(1);
        let now = self.now();
        for host in &booted {
            trace.note(now, &format!("{host} has booted"));
        }
        while let Some(due) = self.timeline.first_entry()
            && *due.key() <= now
        {
            for line in due.remove() {
                trace.note(now, &line);
                self.run_line(&line);
            }
        }
        !booted.is_empty()
    }

    fn decide_with(&mut self, trace: &mut Trace, step: Step<'_>) {
        let has_booted = self.advance_cloud(trace);
        self.advance_calls();
        self.cloud.collect();
        self.audit_disks_if_at_risk(has_booted);
        let now = self.now();
        for index in 0..self.daemons.len() {
            let daemon = &mut self.daemons[index];
            if !self.cloud.machines[daemon.host()].runs_daemons() {
                // The daemon dies with its host, and restarts as soon as the host is back.
                daemon.crash(now);
            } else if daemon.is_working(&self.cloud) && daemon.pending.is_none() {
                self.step_daemon(index, trace, step);
            }
        }
    }

    /// Checks that no disk is damaged or has two writers. The check visits every guest, so it is skipped in seconds in
    /// which it could find nothing.
    fn audit_disks_if_at_risk(&mut self, has_a_host_booted: bool) {
        let nova = &self.cloud.nova;
        let has_new_guest = has_a_host_booted || nova.has_launched_late || nova.has_just_launched();
        let is_moving_guests = !nova.is_idle();
        let has_damage = !nova.damaged.is_empty();
        // A guest whose host was blocklisted at Ceph can write again whenever the entry disappears.
        let may_regain_access = self.cloud.has_blocklisted;
        self.cloud.nova.has_launched_late = false;
        if has_new_guest || is_moving_guests || has_damage || may_regain_access {
            self.auditor.cloud(&self.cloud);
        }
    }

    /// Commits the leader's step. A decider without the lease cannot commit, and discards its state.
    pub fn commit(&mut self, trace: &mut Trace) {
        for index in 0..self.daemons.len() {
            let is_running = self.now() >= self.daemons[index].idle_until;
            if is_running {
                self.commit_step(index, trace);
            }
        }
    }

    /// Commits the pending step of the daemon at `index`, if it has one and no other daemon has taken the lease.
    fn commit_step(&mut self, index: usize, trace: &mut Trace) {
        let now = self.now();
        let daemon = &mut self.daemons[index];
        if daemon.token != Some(self.database.token) {
            daemon.step_down();
            return;
        }
        let Some(pending) = &mut daemon.pending else {
            return;
        };
        // A leader whose commit fails gives up its lease. A step that writes nothing cannot fail in this way.
        if pending.is_journalled() && self.cloud.faults.has(CloudFault::CommitsFail) {
            trace.note(now, "a commit fails");
            self.database.expires_at = now;
            daemon.step_down();
            return;
        }
        if let Some(report) = pending.report.take() {
            for host in &report.powered_off {
                daemon.powered_off.insert(host.clone(), now);
            }
            for host in &report.fenced_copies {
                daemon.fenced_copies.insert(host.clone(), now);
            }
            self.store_report(report, trace);
        }
    }

    /// Starts the committed actions. The executor checks the lease before each effect.
    pub fn act(&mut self, trace: &mut Trace) {
        let now = self.now();
        for index in 0..self.daemons.len() {
            let daemon = &mut self.daemons[index];
            if now < daemon.idle_until {
                continue;
            }
            let Some(pending) = daemon.pending.take() else {
                continue;
            };
            for request in pending.actions {
                self.start_call(index, request, trace);
            }
        }
    }

    /// Sends one request of the daemon at `index`. An effect without the lease is not sent, and fails.
    fn start_call(&mut self, index: usize, request: Request, trace: &mut Trace) {
        let now = self.now();
        let daemon = &mut self.daemons[index];
        let is_effect = request.action.is_effect();
        let is_forbidden = is_effect && !self.database.is_held_by(daemon.token, now);
        let result = if is_forbidden {
            Some(Err(failure(FailureKind::NotSent, "the lease has expired")))
        } else {
            trace.action(now, &request);
            None
        };
        if request.action == Action::HandOver {
            // The leader releases the lease to another daemon.
            daemon.token = None;
            daemon.abstains_until = now + HAND_OVER_PAUSE;
            self.database.expires_at = now;
        } else if is_effect && !is_forbidden {
            self.auditor
                .sending(&self.policy, &self.cloud, &self.database.stored, &request);
        }
        self.calls.push(Call {
            request,
            sender: Some((index, daemon.generation)),
            sent_at: now,
            due_at: now + 1,
            reply_delay: 0,
            result,
        });
    }

    /// Lets one daemon renew or acquire the lease and read the evidence. If it is the leader, it then takes a step.
    fn step_daemon(&mut self, index: usize, trace: &mut Trace, step: Step<'_>) {
        let now = self.now();
        let standbys = self.hosts_of_other_working_daemons(index);
        let daemon = &mut self.daemons[index];
        if daemon.renew(&mut self.database, &self.policy, now) {
            trace.note(
                now,
                &format!("the decider on {} takes the lease", daemon.host()),
            );
        }
        daemon.read(&self.cloud, &self.database, standbys);
        if daemon.token.is_some() {
            self.run_leader_step(index, step);
        }
    }

    fn hosts_of_other_working_daemons(&self, index: usize) -> Vec<String> {
        self.daemons
            .iter()
            .enumerate()
            .filter(|(other, daemon)| *other != index && daemon.is_working(&self.cloud))
            .map(|(_, daemon)| daemon.host().to_owned())
            .collect()
    }

    /// Runs and audits one step of the daemon at `index`, and leaves the result in its `pending`.
    fn run_leader_step(&mut self, index: usize, step: Step<'_>) {
        let clock = utc(self.now() + self.cloud.collector.clock_offset);
        let daemon = &mut self.daemons[index];
        let state = match daemon.state.take() {
            Some(state) => state,
            // A new leader loads its state from the database.
            None => State::restore(through_json(&self.database.stored)),
        };
        let state_before = self.is_thorough.then(|| state.clone());
        let mut decision = step(&self.policy, state, &daemon.facts, clock);
        self.auditor.step(
            &self.policy,
            &daemon.facts,
            clock,
            &decision.actions,
            &decision.report,
        );
        if let Some(state) = state_before
            && effects(&decision.actions).next().is_some()
        {
            self.auditor
                .without_permission(&self.policy, &state, &daemon.facts, clock);
        }
        daemon.facts.replies.clear();
        daemon.relied_on = std::mem::take(&mut decision.report.relied_on);
        daemon.state = Some(decision.state);
        daemon.pending = Some(Pending {
            actions: decision.actions,
            report: Some(decision.report),
        });
    }

    /// Applies a committed report to the database, and records it in the trace.
    fn store_report(&mut self, report: Report, trace: &mut Trace) {
        let now = self.now();
        let database = &mut self.database;
        for event in &report.events {
            trace.event(now, event);
        }
        for write in report.writes {
            if let Write::Incident(incident) = &write {
                let old = database
                    .stored
                    .open_incidents()
                    .find(|old| old.id == incident.id);
                // An alarm that becomes another incident counts as that one's opening.
                let old = old.filter(|old| old.is_alarm() == incident.is_alarm());
                trace.incident(now, old, incident);
            }
            database.stored.apply(write);
        }
        for answer in &report.answers {
            trace.answer(now, answer);
            // A command without a final answer stays queued, because the real client would send it again.
            if answer.response != Response::Pending {
                database.commands.retain(|command| command.id != answer.id);
            }
        }
    }

    /// Performs the calls that are due, and delivers the replies that are due.
    fn advance_calls(&mut self) {
        let now = self.now();
        for mut call in std::mem::take(&mut self.calls) {
            if call.result.is_none() && call.due_at <= now {
                self.perform_call(&mut call);
            }
            if call.due_at <= now
                && let Some(result) = call.result.take()
            {
                self.deliver_reply(&call, result);
            } else {
                self.calls.push(call);
            }
        }
    }

    /// Lets a call take effect, and stores its result with the time of its arrival. A call that is still waiting for
    /// something gets no result yet.
    fn perform_call(&mut self, call: &mut Call) {
        let now = self.now();
        self.auditor.arriving(&self.cloud, &call.request);
        self.auditor
            .switching_off(&self.cloud, &self.database.stored, &call.request);
        let age = now - call.sent_at;
        if let Some((result, delay)) = self.cloud.perform(&self.policy, &call.request, age) {
            self.auditor.performed(&call.request, &result);
            call.result = Some(result);
            call.due_at = now + delay + call.reply_delay;
        }
    }

    /// Passes a result to the daemon that sent the call, unless that daemon has discarded its state since.
    fn deliver_reply(&mut self, call: &Call, result: Result<Outcome, Failure>) {
        if let Some((index, generation)) = call.sender
            && self.daemons[index].generation == generation
        {
            let id = call.request.id;
            self.daemons[index].facts.replies.push(Reply { id, result });
        } else if let Action::Evacuate { instance, .. } = &call.request.action
            && result.is_err()
        {
            // No decider will learn that this request has failed.
            self.cloud.nova.leave_unanswered(instance);
        }
    }
}

pub fn utc(time: Seconds) -> UtcTime {
    UtcTime::from_unix_micros((EPOCH + time) * 1_000_000)
}

pub fn seconds(duration: Duration) -> Seconds {
    duration.as_secs().try_into().unwrap()
}

fn failure(kind: FailureKind, message: impl Into<String>) -> Failure {
    let message = message.into();
    Failure { kind, message }
}
