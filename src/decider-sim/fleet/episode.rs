//! Runs one burst of faults until the cloud is repaired, and checks the decider's actions against the simulation's true
//! state.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use ha_decider_core::{Incident, Phase};

use super::downtime::Downtime;
use super::mix::Fault;
use super::operator::{self, Operator};
use super::oracle::Oracle;
use super::power_offs::PowerOffs;
use super::tally::Tally;
use crate::world::faults::HostFault;
use crate::world::machine::{Machine, Run};
use crate::world::trace::Trace;
use crate::world::{Seconds, World, seconds};

/// Time limit after the last fault has ended. By then, every guest must be running or an operator must have been
/// alerted.
const RECOVERY_DEADLINE: Seconds = 1800;
/// How long the operator tries to repair the cloud.
const REPAIR_DEADLINE: Seconds = 4 * 3600;
/// The minimum delay before the evidence shows the end of an outage.
const DETECTION_LAG: Seconds = 3;
/// A crash entry this much older than an outage is known to be false.
const CRASH_LEAD: Seconds = 8;

pub(super) struct Episode<'a> {
    world: &'a mut World,
    trace: Trace,
    faults: Vec<(Seconds, Fault)>,
    operator: Operator,
    oracle: Oracle,
    power_offs: PowerOffs,
    /// The start and end of each host's latest outage. An outage is a period in which the host's guests could not work.
    outages: BTreeMap<String, (Seconds, Seconds)>,
    /// The instances of each host that really failed. An entry is removed once all its instances run again.
    victims: BTreeMap<String, Vec<String>>,
    /// The incidents that have begun a fence.
    fenced: BTreeSet<u64>,
    /// The number of problems that earlier episodes found.
    known_problems: usize,
}

impl<'a> Episode<'a> {
    pub(super) fn new(world: &'a mut World, faults: Vec<(Seconds, Fault)>) -> Self {
        let mut victims = BTreeMap::new();
        for (at, fault) in &faults {
            for (delay, line) in &fault.lines {
                world.schedule(at + delay, line);
            }
            for host in &fault.failed {
                let instances = world.cloud.nova.instances.iter();
                let own = instances.filter(|(_, it)| it.host() == host);
                let own = Vec::from_iter(own.map(|(id, _)| id.clone()));
                victims.extend((!own.is_empty()).then(|| (host.clone(), own)));
            }
        }
        Episode {
            world,
            trace: Trace::default(),
            faults,
            operator: Operator::default(),
            oracle: Oracle::default(),
            power_offs: PowerOffs::default(),
            outages: BTreeMap::new(),
            victims,
            fenced: BTreeSet::new(),
            known_problems: 0,
        }
    }

    /// Runs the episode. Returns whether the cloud was fully repaired and no problem was found.
    pub(super) fn run(mut self, rng: &mut Rng, tally: &mut Tally) -> bool {
        self.known_problems = tally.problems.len();
        self.oracle.observe(self.world);
        self.await_recovery(tally);
        tally.outages_referred += u64::from(
            !self.operator.called.is_empty() && self.faults.iter().all(|it| it.1.failed.is_empty()),
        );
        self.operator.repair(self.world, rng);
        let mut is_repaired = self.await_repair(tally);
        if is_repaired && Operator::restore(self.world) {
            tally.restores += 1;
            is_repaired = self.await_repair(tally);
        }
        for (rule, problem) in &self.world.auditor.violations {
            tally.problem(format!("{rule:?}: {problem}"), &self.trace);
        }
        self.world.auditor.end_episode();
        Operator::settle(self.world);
        is_repaired && tally.problems.len() == self.known_problems
    }

    /// Runs one second, and returns the hosts on which the operator has acted.
    fn tick(&mut self, tally: &mut Tally) -> Vec<String> {
        self.world.tick(&mut self.trace);
        tally.steps += 1;
        self.oracle.observe(self.world);
        self.observe_outages();
        self.judge_fences(tally);
        self.power_offs.observe(self.world, &self.trace, tally);
        self.count_recoveries(tally);
        self.operator.answer(self.world, &self.trace)
    }

    /// Runs until the faults have ended and every guest runs. A guest that stays down must have caused an operator
    /// alert.
    fn await_recovery(&mut self, tally: &mut Tally) {
        let mut downtime = Downtime::new(self.world, &self.faults);
        let mut deadline = Seconds::MAX;
        while self.world.now() < deadline {
            for host in self.tick(tally) {
                downtime.note_person(self.world, &host);
            }
            downtime.observe(self.world, &self.trace);
            if deadline == Seconds::MAX && !self.is_disturbed() {
                deadline = self.world.now() + RECOVERY_DEADLINE;
            }
            let incidents = &self.world.database.stored.incidents;
            let is_busy = |it: &Incident| it.phase == Phase::Evacuating && it.needs.is_empty();
            if !self.is_disturbed()
                && self.are_guests_as_wanted()
                && !incidents.values().any(is_busy)
                && self.awaited_host().is_none()
            {
                return downtime.finish(self.world, deadline, &self.trace, tally);
            }
        }
        downtime.finish(self.world, deadline, &self.trace, tally);
        self.judge_guests(tally);
        if let Some(host) = self.awaited_host() {
            let problem = format!("Unreturned: {host} is still off, and no operator is called");
            tally.problem(problem, &self.trace);
        }
    }

    /// Returns a host that the decider has switched off after a lone fault, and must switch on again by itself.
    fn awaited_host(&self) -> Option<&String> {
        let [(_, fault)] = &self.faults[..] else {
            return None;
        };
        if !fault.kind.ends_with_return || fault.acts > 0 {
            return None;
        }
        fault.failed.iter().find(|host| {
            let incident = self.world.database.stored.incidents.get(*host);
            self.world.cloud.machines[*host].run == Run::Off
                && incident.is_some_and(|incident| incident.needs.is_empty())
        })
    }

    fn judge_guests(&self, tally: &mut Tally) {
        if let Some(problem) = self.oracle.problem(self.world, &self.trace) {
            tally.problem(problem, &self.trace);
        }
    }

    /// Runs until the cloud is fully repaired. Returns false if the operator gives up.
    fn await_repair(&mut self, tally: &mut Tally) -> bool {
        let began = self.world.now();
        while !self.is_fully_repaired() {
            let age = self.world.now() - began;
            let has_problem = !self.world.auditor.violations.is_empty()
                || tally.problems.len() > self.known_problems;
            if has_problem {
                return false;
            }
            if age >= REPAIR_DEADLINE {
                self.judge_guests(tally);
                let mut incidents = self.world.database.stored.incidents.values();
                if incidents.any(|it| !it.needs.is_empty()) {
                    tally.left_with_operator += 1;
                } else {
                    tally.problem(
                        "Unnoticed: the cloud is not whole, and no operator is called".to_owned(),
                        &self.trace,
                    );
                }
                return false;
            }
            if age % operator::DELAY == 10 && self.world.timeline.is_empty() {
                let is_known = |id: &str| {
                    self.oracle.is_known(self.world, &self.trace, id)
                        || self.oracle.has_died_unseen(self.world, id)
                };
                let mut lines = operator::correct_guests(self.world, is_known);
                lines.extend(operator::destroy_doubtful_copies(self.world, &self.trace));
                Operator::bring_back(self.world, lines);
            }
            self.tick(tally);
        }
        true
    }

    fn is_disturbed(&self) -> bool {
        let mut daemons = self.world.daemons.iter();
        !self.world.timeline.is_empty() || daemons.any(|it| it.idle_until > self.world.now())
    }

    fn works(&self, id: &str) -> bool {
        Oracle::down(self.world).all(|it| it != id)
    }

    fn are_guests_as_wanted(&self) -> bool {
        Oracle::down(self.world)
            .chain(Oracle::unwanted(self.world))
            .next()
            .is_none()
    }

    /// Whether every host is in service, every wanted instance runs once, and the decider is idle.
    fn is_fully_repaired(&self) -> bool {
        let World {
            cloud,
            database,
            daemons,
            calls,
            ..
        } = &*self.world;
        let is_tidy = |(host, machine): (&String, &Machine)| {
            let is_at_home = |id: &String| {
                cloud
                    .nova
                    .instances
                    .get(id)
                    .is_some_and(|it| it.host() == host)
            };
            !machine.faults.has(HostFault::Maintenance)
                && machine
                    .guests
                    .keys()
                    .all(|id| !machine.may_run(id) || is_at_home(id))
        };
        !self.is_disturbed()
            && calls.is_empty()
            && database.stored.incidents.is_empty()
            && self.world.leader().is_some()
            && daemons
                .iter()
                .all(|it| it.is_working(cloud) && it.relied_on.is_empty())
            && cloud
                .nova
                .services
                .keys()
                .all(|host| cloud.is_in_service(host))
            && cloud.nova.is_idle()
            && self.are_guests_as_wanted()
            && cloud.machines.iter().all(is_tidy)
    }

    /// Returns the real failure that has hit a host so far, and its time.
    fn failure_of(&self, host: &String) -> Option<&(Seconds, Fault)> {
        let has_hit = |(at, fault): &&(Seconds, Fault)| {
            at + fault.lines[0].0 <= self.world.now() && fault.failed.contains(host)
        };
        self.faults.iter().find(has_hit)
    }

    fn observe_outages(&mut self) {
        let now = self.world.now();
        for (host, machine) in &self.world.cloud.machines {
            if !machine.is_working() || (machine.is_compute && machine.is_lost_and_idle()) {
                let outage = self.outages.entry(host.clone()).or_insert((now, now));
                *outage = (if outage.1 + 1 < now { now } else { outage.0 }, now);
            }
        }
    }

    /// Checks that each incident's first power-off or blocklist entry came after the grace period that applies to the host's outage.
    fn judge_fences(&mut self, tally: &mut Tally) {
        let (world, now) = (&*self.world, self.world.now());
        for (host, incident) in &world.database.stored.incidents {
            let is_new = incident.phase == Phase::Fencing && incident.fenced_at.is_none();
            let has_begun = !incident.levels_off.is_empty() || incident.blocklist.is_some();
            if !is_new || !has_begun || !self.fenced.insert(incident.id) {
                continue;
            }
            let machine = &world.cloud.machines[host];
            let outage = self
                .outages
                .get(host)
                .filter(|(_, to)| now - to <= DETECTION_LAG);
            let is_shared = outage.is_some_and(|(from, _)| {
                let others = self.outages.iter().filter(|(other, _)| {
                    *other != host
                        && other.starts_with('n')
                        && !self.oracle.was_in_maintenance(other)
                });
                others
                    .clone()
                    .any(|(_, it)| it.0 == *from && now - it.1 <= DETECTION_LAG)
            });
            let grace = if is_shared && incident.approval.is_none() {
                world.policy.domain_grace
            } else {
                world.policy.grace
            };
            // A blocklisted host keeps running its copies, and gets a new incident if the first was abandoned.
            let is_copy = |id: &String| {
                let instance = world.cloud.nova.instances.get(id);
                world.cloud.is_blocklisted(host)
                    && machine.may_run(id)
                    && instance.is_some_and(|it| it.host() != host)
            };
            let is_duplicated = machine
                .guests
                .keys()
                .any(|id| world.auditor.duplicated.contains(id) || is_copy(id));
            if self.failure_of(host).is_some() || machine.was_off_at >= Some(now - 20) {
                tally.fences_of_failed_hosts += 1;
            } else if is_duplicated {
                tally.fences_of_duplicates += 1;
            } else if outage.is_some_and(|(from, _)| now + 1 - from >= seconds(grace)) {
                tally.fences_in_long_outages += 1;
            } else if outage.is_some_and(|(from, _)| self.has_false_crash_entry(host, *from)) {
                tally.fences_after_false_entries += 1;
            } else {
                let problem = format!("Grace: {host} was fenced within its grace period");
                tally.problem(problem, &self.trace);
            }
        }
    }

    /// Whether the host's BMC has logged a crash so close to the start of an outage that it must be believed.
    fn has_false_crash_entry(&self, host: &str, outage_began: Seconds) -> bool {
        let line = format!("* {host} bmc-log panic");
        self.trace
            .log
            .iter()
            .any(|(at, it)| *it == line && outage_began - at < CRASH_LEAD)
    }

    fn count_recoveries(&mut self, tally: &mut Tally) {
        let is_recovered = |(host, ids): &(&String, &Vec<String>)| {
            self.failure_of(host).is_some() && ids.iter().all(|id| self.works(id))
        };
        let Some(host) = self
            .victims
            .iter()
            .find(is_recovered)
            .map(|it| it.0.clone())
        else {
            return;
        };
        self.victims.remove(&host);
        let (at, fault) = self.failure_of(&host).unwrap();
        let kind = fault.kind.name;
        match self.operator.called.get(&host) {
            Some(need) => *tally.referred.entry((*need, kind)).or_default() += 1,
            None => tally
                .recovered
                .entry(kind)
                .or_default()
                .push(self.world.now() - at),
        }
    }
}
