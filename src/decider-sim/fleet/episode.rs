//! Runs one burst of faults until the cloud is repaired, and checks the decider's actions against the simulation's true
//! state.
//!
//! Such a run is an *episode*, and has two parts. First the decider gets time to bring the guests back, while a
//! simulated operator only answers its alerts. Then the operator repairs the hardware, and the episode runs until every
//! host is in service again. An incident's `needs` are its alerts to the operator.
//!
//! The results go into a [`Tally`]. A *problem* there is a mistake of the decider, and fails the test. Each method
//! named `judge_…` looks for one kind of mistake.

use std::collections::BTreeMap;

use fastrand::Rng;
use ha_decider_core::{Incident, Phase};

use super::downtime::Downtime;
use super::first_fences::{Circumstances, FirstFences};
use super::mix::{Fault, find_real_failure};
use super::notice::Notice;
use super::operator::{self, Operator};
use super::oracle::Oracle;
use super::power_offs::PowerOffs;
use super::tally::Tally;
use crate::world::cloud::Cloud;
use crate::world::faults::HostFault;
use crate::world::machine::{Machine, Run};
use crate::world::trace::Trace;
use crate::world::{Seconds, World};

/// Time limit after the last fault has ended. By then, every guest must be running or an operator must have been
/// alerted.
const RECOVERY_DEADLINE: Seconds = 1800;
/// How long the operator tries to repair the cloud.
const REPAIR_DEADLINE: Seconds = 4 * 3600;
/// When the operator makes the first round of repairs. Further rounds follow every `operator::DELAY`.
const FIRST_ROUND_AFTER: Seconds = 10;

/// One burst of faults, from its first fault until the cloud is repaired.
pub(super) struct Episode<'a> {
    world: &'a mut World,
    trace: Trace,
    faults: Vec<(Seconds, Fault)>,
    operator: Operator,
    oracle: Oracle,
    notice: Notice,
    power_offs: PowerOffs,
    first_fences: FirstFences,
    /// The instances of each host that really failed. An entry is removed once all its instances run again.
    instances_of_failed_hosts: BTreeMap<String, Vec<String>>,
    /// The number of problems that earlier episodes found.
    earlier_problem_count: usize,
}

impl<'a> Episode<'a> {
    pub(super) fn new(world: &'a mut World, faults: Vec<(Seconds, Fault)>) -> Self {
        let mut instances_of_failed_hosts = BTreeMap::new();
        for (at, fault) in &faults {
            for line in &fault.lines {
                world.schedule(at + line.delay, &line.text);
            }
            for host in &fault.failed_hosts {
                let residents = instances_on(world, host);
                if !residents.is_empty() {
                    instances_of_failed_hosts.insert(host.clone(), residents);
                }
            }
        }
        Episode {
            world,
            trace: Trace::default(),
            faults,
            operator: Operator::default(),
            oracle: Oracle::default(),
            notice: Notice::default(),
            power_offs: PowerOffs::default(),
            first_fences: FirstFences::default(),
            instances_of_failed_hosts,
            earlier_problem_count: 0,
        }
    }

    /// Runs the episode. Returns whether the cloud was fully repaired and no problem was found.
    pub(super) fn run(mut self, rng: &mut Rng, tally: &mut Tally) -> bool {
        self.earlier_problem_count = tally.problems.len();
        self.oracle.observe(self.world);
        self.await_recovery(tally);
        let is_transient = self
            .faults
            .iter()
            .all(|(_, fault)| fault.failed_hosts.is_empty());
        if is_transient && !self.operator.first_alerts.is_empty() {
            tally.outages_referred += 1;
        }
        self.operator.repair_hardware(self.world, rng);
        let mut is_repaired = self.await_repair(tally);
        // If the operator has taken a backup, the decider must also cope with the restore of those outdated records.
        if is_repaired && self.world.database.backup.is_some() {
            operator::schedule_restore(self.world);
            tally.restores += 1;
            is_repaired = self.await_repair(tally);
        }
        for (rule, problem) in &self.world.auditor.violations {
            tally.problem(format!("{rule:?}: {problem}"), &self.trace);
        }
        self.world.auditor.end_episode();
        operator::fix_unknown_intents(self.world);
        is_repaired && tally.problems.len() == self.earlier_problem_count
    }

    /// Runs one second, and returns the hosts on which the operator has acted.
    fn tick(&mut self, tally: &mut Tally) -> Vec<String> {
        self.world.tick(&mut self.trace);
        tally.steps += 1;
        self.oracle.observe(self.world);
        for id in self.notice.observe(self.world, &self.trace) {
            let problem = format!("Unnoticed: {id} has been down for six minutes");
            tally.problem(problem, &self.trace);
        }
        let circumstances = Circumstances {
            world: self.world,
            trace: &self.trace,
            faults: &self.faults,
            oracle: &self.oracle,
        };
        self.first_fences.observe(&circumstances, tally);
        self.power_offs.observe(self.world, &self.trace, tally);
        self.count_recoveries(tally);
        self.operator.answer_alerts(self.world, &self.trace)
    }

    /// Runs until the faults have ended and every guest runs. A guest that stays down must have caused an operator
    /// alert.
    fn await_recovery(&mut self, tally: &mut Tally) {
        let mut downtime = Downtime::new(self.world, &self.faults);
        // The time limit starts once the last fault has ended.
        loop {
            self.tick_and_measure(&mut downtime, tally);
            if !self.has_faults_pending() {
                break;
            }
        }
        let deadline = self.world.now() + RECOVERY_DEADLINE;
        while self.world.now() < deadline && !self.has_recovered() {
            self.tick_and_measure(&mut downtime, tally);
        }
        downtime.finish(self.world, deadline, &self.trace, tally);
        if self.has_recovered() {
            return;
        }
        self.judge_guests(tally);
        if let Some(host) = self.host_awaiting_power_on() {
            let problem = format!("Unreturned: {host} is still off, and no operator is called");
            tally.problem(problem, &self.trace);
        }
    }

    /// Runs one second, and adds it to the guests' downtime.
    fn tick_and_measure(&mut self, downtime: &mut Downtime, tally: &mut Tally) {
        for host in self.tick(tally) {
            downtime.note_operator_action(self.world, &host);
        }
        downtime.observe(self.world, &self.trace);
    }

    /// Whether the faults are over, every guest is as its owner wants, and the decider has no evacuation or power-on
    /// left to finish.
    fn has_recovered(&self) -> bool {
        if self.has_faults_pending() {
            return false;
        }
        let mut incidents = self.world.database.stored.incidents.values();
        let is_evacuating_unaided =
            |incident: &Incident| incident.phase == Phase::Evacuating && incident.needs.is_empty();
        self.are_guests_as_wanted()
            && !incidents.any(is_evacuating_unaided)
            && self.host_awaiting_power_on().is_none()
    }

    /// Returns a host that the decider has switched off after a lone fault, and must switch on again by itself.
    fn host_awaiting_power_on(&self) -> Option<&String> {
        let [(_, fault)] = &self.faults[..] else {
            return None;
        };
        if !fault.kind.must_host_return || fault.act_count > 0 {
            return None;
        }
        fault.failed_hosts.iter().find(|host| {
            let incident = self.world.database.stored.incidents.get(*host);
            self.world.cloud.machines[*host].run == Run::Off
                && incident.is_some_and(|incident| incident.needs.is_empty())
        })
    }

    /// Reports a problem if a guest is not as its owner wants, and nobody has been told.
    fn judge_guests(&self, tally: &mut Tally) {
        if let Some(problem) = self.oracle.find_problem(self.world, &self.trace) {
            tally.problem(problem, &self.trace);
        }
    }

    /// Runs until the cloud is fully repaired. Returns false if the operator gives up.
    fn await_repair(&mut self, tally: &mut Tally) -> bool {
        let began = self.world.now();
        while !self.is_fully_repaired() {
            let age = self.world.now() - began;
            let has_problem = !self.world.auditor.violations.is_empty()
                || tally.problems.len() > self.earlier_problem_count;
            if has_problem {
                return false;
            }
            if age >= REPAIR_DEADLINE {
                self.judge_unfinished_repair(tally);
                return false;
            }
            let is_round_due = age % operator::DELAY == FIRST_ROUND_AFTER;
            if is_round_due && self.world.timeline.is_empty() {
                self.make_repair_round();
            }
            self.tick(tally);
        }
        true
    }

    /// A cloud that is still damaged at the deadline is acceptable only if an alert is open.
    fn judge_unfinished_repair(&self, tally: &mut Tally) {
        self.judge_guests(tally);
        let mut incidents = self.world.database.stored.open_incidents();
        let has_open_alert = incidents.any(|incident| !incident.needs.is_empty());
        if has_open_alert {
            tally.left_with_operator += 1;
        } else {
            tally.problem(
                "Unnoticed: the cloud is not whole, and no operator is called".to_owned(),
                &self.trace,
            );
        }
    }

    /// Lets the operator correct the guests that are known to be wrong, and work on each host that is out of service.
    fn make_repair_round(&mut self) {
        let is_known_to_operator = |id: &str| {
            self.oracle
                .is_known_to_operator(self.world, &self.trace, id)
        };
        let mut lines = operator::correct_guests(self.world, is_known_to_operator);
        lines.extend(operator::destroy_doubtful_copies(self.world, &self.trace));
        operator::work_on_hosts(self.world, lines);
    }

    /// Whether script lines are still to run, or a decider is still crashed or stalled.
    fn has_faults_pending(&self) -> bool {
        let mut daemons = self.world.daemons.iter();
        !self.world.timeline.is_empty()
            || daemons.any(|daemon| daemon.idle_until > self.world.now())
    }

    fn is_guest_working(&self, id: &str) -> bool {
        Oracle::down(self.world).all(|down| down != id)
    }

    fn are_guests_as_wanted(&self) -> bool {
        Oracle::down(self.world)
            .chain(Oracle::unwanted(self.world))
            .next()
            .is_none()
    }

    /// Whether every host is in service, every wanted instance runs once, and the decider is idle.
    fn is_fully_repaired(&self) -> bool {
        if self.has_faults_pending() || !self.is_decider_idle() {
            return false;
        }
        let cloud = &self.world.cloud;
        let mut hosts = cloud.nova.services.keys();
        if !hosts.all(|host| cloud.is_in_service(host)) || !cloud.nova.is_idle() {
            return false;
        }
        let mut machines = cloud.machines.iter();
        self.are_guests_as_wanted()
            && !machines.any(|(host, machine)| needs_cleanup(cloud, host, machine))
    }

    fn is_decider_idle(&self) -> bool {
        let world = &*self.world;
        let has_work = !world.calls.is_empty() || !world.database.stored.incidents.is_empty();
        // `relied_on` lists the hosts whose evidence the decider is still watching.
        !has_work
            && world.leader().is_some()
            && world
                .daemons
                .iter()
                .all(|daemon| daemon.is_working(&world.cloud) && daemon.relied_on.is_empty())
    }

    /// Tallies a failed host whose instances all work again. If there are several, the others follow in later seconds.
    fn count_recoveries(&mut self, tally: &mut Tally) {
        let Some(host) = self.find_recovered_host().cloned() else {
            return;
        };
        self.instances_of_failed_hosts.remove(&host);
        let now = self.world.now();
        let (failed_at, fault) = find_real_failure(&self.faults, &host, now).unwrap();
        let kind = fault.kind.name;
        match self.operator.first_alerts.get(&host) {
            Some(alert) => *tally.referred.entry((*alert, kind)).or_default() += 1,
            None => tally
                .recovered
                .entry(kind)
                .or_default()
                .push(now - failed_at),
        }
    }

    fn find_recovered_host(&self) -> Option<&String> {
        for (host, instances) in &self.instances_of_failed_hosts {
            // The instances also work before the fault has struck.
            let has_failed = find_real_failure(&self.faults, host, self.world.now()).is_some();
            if has_failed && instances.iter().all(|id| self.is_guest_working(id)) {
                return Some(host);
            }
        }
        None
    }
}

fn instances_on(world: &World, host: &str) -> Vec<String> {
    let instances = world.cloud.nova.instances.iter();
    instances
        .filter(|(_, instance)| instance.host() == host)
        .map(|(id, _)| id.clone())
        .collect()
}

/// Whether a host is in maintenance, or runs a guest that Nova does not record there.
fn needs_cleanup(cloud: &Cloud, host: &str, machine: &Machine) -> bool {
    let is_foreign = |id: &String| machine.may_run(id) && cloud.nova.host_of(id) != Some(host);
    machine.faults.has(HostFault::Maintenance) || machine.guests.keys().any(is_foreign)
}
