//! Runs one burst of faults until the cloud is repaired, and checks the decider's actions against the simulation's true
//! state.
//!
//! Such a run is an *episode*, and has two parts. First the decider gets time to bring the guests back, while a
//! simulated operator only answers its alerts. Then the operator repairs the hardware, and the episode runs until every
//! host is in service again. An incident's `needs` are its alerts to the operator.
//!
//! The results go into a [`Tally`]. A *problem* there is a mistake of the decider, and fails the test. Each method
//! named `judge_…` looks for one kind of mistake.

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
/// When the operator makes the first round of repairs. Further rounds follow every `operator::DELAY`.
const FIRST_ROUND_AFTER: Seconds = 10;
/// The minimum delay before the evidence shows the end of an outage.
const DETECTION_LAG: Seconds = 3;
/// A false crash entry in a BMC's log excuses an early fence only if it was written less than this long before the
/// host's outage. The decider can tell that an older entry is false, because the host was still alive after it.
const CRASH_LEAD: Seconds = 8;

/// One burst of faults, from its first fault until the cloud is repaired.
pub(super) struct Episode<'a> {
    world: &'a mut World,
    trace: Trace,
    faults: Vec<(Seconds, Fault)>,
    operator: Operator,
    oracle: Oracle,
    power_offs: PowerOffs,
    /// Each host's latest outage.
    outages: BTreeMap<String, Outage>,
    /// The instances of each host that really failed. An entry is removed once all its instances run again.
    instances_of_failed_hosts: BTreeMap<String, Vec<String>>,
    /// The incidents that have begun a fence.
    fenced_incidents: BTreeSet<u64>,
    /// The number of problems that earlier episodes found.
    earlier_problem_count: usize,
}

/// A period in which a host's guests could not work.
struct Outage {
    first_second: Seconds,
    last_second: Seconds,
}

impl Outage {
    /// Whether the outage lasts, or has ended too recently for the evidence to show that.
    fn seems_current(&self, now: Seconds) -> bool {
        now - self.last_second <= DETECTION_LAG
    }
}

impl<'a> Episode<'a> {
    pub(super) fn new(world: &'a mut World, faults: Vec<(Seconds, Fault)>) -> Self {
        let mut instances_of_failed_hosts = BTreeMap::new();
        for (at, fault) in &faults {
            for line in &fault.lines {
                world.schedule(at + line.delay, &line.text);
            }
            for host in &fault.failed_hosts {
                let residents: Vec<String> = world
                    .cloud
                    .nova
                    .instances
                    .iter()
                    .filter(|(_, instance)| instance.host() == host)
                    .map(|(id, _)| id.clone())
                    .collect();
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
            power_offs: PowerOffs::default(),
            outages: BTreeMap::new(),
            instances_of_failed_hosts,
            fenced_incidents: BTreeSet::new(),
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
        if is_transient && !self.operator.called.is_empty() {
            tally.outages_referred += 1;
        }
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
        is_repaired && tally.problems.len() == self.earlier_problem_count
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
        // The time limit starts once the last fault has ended.
        loop {
            self.tick_and_measure(&mut downtime, tally);
            if !self.is_disturbed() {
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
            downtime.note_person(self.world, &host);
        }
        downtime.observe(self.world, &self.trace);
    }

    /// Whether the faults are over, every guest is as its owner wants, and the decider has no evacuation or power-on
    /// left to finish.
    fn has_recovered(&self) -> bool {
        if self.is_disturbed() {
            return false;
        }
        let mut incidents = self.world.database.stored.incidents.values();
        let is_busy =
            |incident: &Incident| incident.phase == Phase::Evacuating && incident.needs.is_empty();
        self.are_guests_as_wanted()
            && !incidents.any(is_busy)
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
        let mut incidents = self.world.database.stored.incidents.values();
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
        let is_known = |id: &str| {
            self.oracle.is_known(self.world, &self.trace, id)
                || self.oracle.has_died_unseen(self.world, id)
        };
        let mut lines = operator::correct_guests(self.world, is_known);
        lines.extend(operator::destroy_doubtful_copies(self.world, &self.trace));
        Operator::bring_back(self.world, lines);
    }

    /// Whether script lines are still to run, or a decider is still crashed or stalled.
    fn is_disturbed(&self) -> bool {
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
        if self.is_disturbed() || !self.is_decider_idle() {
            return false;
        }
        let cloud = &self.world.cloud;
        let mut hosts = cloud.nova.services.keys();
        if !hosts.all(|host| cloud.is_in_service(host)) || !cloud.nova.is_idle() {
            return false;
        }
        let is_back_to_normal = |(host, machine): (&String, &Machine)| {
            let is_foreign =
                |id: &String| machine.may_run(id) && cloud.nova.host_of(id) != Some(host);
            !machine.faults.has(HostFault::Maintenance) && !machine.guests.keys().any(is_foreign)
        };
        self.are_guests_as_wanted() && cloud.machines.iter().all(is_back_to_normal)
    }

    fn is_decider_idle(&self) -> bool {
        let world = &*self.world;
        let has_work = !world.calls.is_empty() || !world.database.stored.incidents.is_empty();
        !has_work
            && world.leader().is_some()
            && world
                .daemons
                .iter()
                .all(|daemon| daemon.is_working(&world.cloud) && daemon.relied_on.is_empty())
    }

    /// Returns the real failure that has hit a host so far, and its time.
    fn real_failure_of(&self, host: &String) -> Option<&(Seconds, Fault)> {
        let has_hit = |(at, fault): &&(Seconds, Fault)| {
            at + fault.lines[0].delay <= self.world.now() && fault.failed_hosts.contains(host)
        };
        self.faults.iter().find(has_hit)
    }

    /// Starts or extends the outage of each host that is not working, or that is out of contact and runs no guest.
    fn observe_outages(&mut self) {
        let now = self.world.now();
        for (host, machine) in &self.world.cloud.machines {
            let is_lost = machine.is_compute && machine.is_lost_and_idle();
            if machine.is_working() && !is_lost {
                continue;
            }
            if let Some(outage) = self.outages.get_mut(host)
                && outage.last_second + 1 >= now
            {
                outage.last_second = now;
            } else {
                let outage = Outage {
                    first_second: now,
                    last_second: now,
                };
                self.outages.insert(host.clone(), outage);
            }
        }
    }

    /// Checks that each incident's first power-off or blocklist entry came after the grace period that applies to the
    /// host's outage.
    fn judge_fences(&mut self, tally: &mut Tally) {
        for (host, incident) in &self.world.database.stored.incidents {
            let is_new = incident.phase == Phase::Fencing && incident.fenced_at.is_none();
            let has_begun = !incident.levels_off.is_empty() || incident.blocklist.is_some();
            if is_new && has_begun && self.fenced_incidents.insert(incident.id) {
                self.judge_fence(host, incident, tally);
            }
        }
    }

    /// Counts a fence under the first reason that justifies it, or reports a problem.
    fn judge_fence(&self, host: &String, incident: &Incident, tally: &mut Tally) {
        let now = self.world.now();
        let outage = self
            .outages
            .get(host)
            .filter(|outage| outage.seems_current(now));
        let is_shared = outage.is_some_and(|outage| self.is_shared_outage(host, outage));
        let grace = if is_shared && incident.approval.is_none() {
            self.world.policy.domain_grace
        } else {
            self.world.policy.grace
        };
        let has_outlasted_grace = |outage: &Outage| now + 1 - outage.first_second >= seconds(grace);
        let was_off_at = self.world.cloud.machines[host].was_off_at;
        let was_just_off = was_off_at.is_some_and(|at| now - at <= 20);

        if self.real_failure_of(host).is_some() || was_just_off {
            tally.fences_of_failed_hosts += 1;
        } else if self.holds_a_duplicate(host) {
            tally.fences_of_duplicates += 1;
        } else if outage.is_some_and(has_outlasted_grace) {
            tally.fences_in_long_outages += 1;
        } else if outage.is_some_and(|outage| self.has_false_crash_entry(host, outage.first_second))
        {
            tally.fences_after_false_entries += 1;
        } else {
            let problem = format!("Grace: {host} was fenced within its grace period");
            tally.problem(problem, &self.trace);
        }
    }

    /// Whether another compute host's outage began in the same second as this host's, and still seems to last.
    fn is_shared_outage(&self, host: &str, outage: &Outage) -> bool {
        self.outages.iter().any(|(other, other_outage)| {
            // The names of the compute hosts start with `n`, and those of the controllers with `c`.
            let is_peer =
                other != host && other.starts_with('n') && !self.oracle.was_in_maintenance(other);
            is_peer
                && other_outage.first_second == outage.first_second
                && other_outage.seems_current(self.world.now())
        })
    }

    /// Whether the host has a second copy of a guest: one that the test has started, or one under the host's blocklist.
    fn holds_a_duplicate(&self, host: &str) -> bool {
        let cloud = &self.world.cloud;
        let machine = &cloud.machines[host];
        // A blocklisted host keeps running its copies, and gets a new incident if the first was abandoned.
        let is_copy = |id: &String| {
            let has_left = cloud.nova.host_of(id).is_some_and(|home| home != host);
            cloud.is_blocklisted(host) && machine.may_run(id) && has_left
        };
        let mut guests = machine.guests.keys();
        guests.any(|id| self.world.auditor.duplicated.contains(id) || is_copy(id))
    }

    /// Whether the host's BMC has logged a crash so close to the start of an outage that it must be believed.
    fn has_false_crash_entry(&self, host: &str, outage_began: Seconds) -> bool {
        let crash_entry = format!("* {host} bmc-log panic");
        self.trace
            .log
            .iter()
            .any(|(at, line)| *line == crash_entry && outage_began - at < CRASH_LEAD)
    }

    /// Counts at most one failed host whose instances all work again, as recovered with or without an operator.
    fn count_recoveries(&mut self, tally: &mut Tally) {
        let is_recovered = |(host, ids): &(&String, &Vec<String>)| {
            self.real_failure_of(host).is_some() && ids.iter().all(|id| self.is_guest_working(id))
        };
        let Some((host, _)) = self.instances_of_failed_hosts.iter().find(is_recovered) else {
            return;
        };
        let host = host.clone();
        self.instances_of_failed_hosts.remove(&host);
        let (at, fault) = self.real_failure_of(&host).unwrap();
        let kind = fault.kind.name;
        match self.operator.called.get(&host) {
            Some(need) => *tally.referred.entry((*need, kind)).or_default() += 1,
            None => {
                let duration = self.world.now() - at;
                tally.recovered.entry(kind).or_default().push(duration);
            }
        }
    }
}
