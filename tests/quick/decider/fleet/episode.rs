//! Runs one burst of faults until the cloud is at rest, and judges the decider by ground truth.

use std::collections::{BTreeMap, BTreeSet};

use ceilometer_ha::decider::{NeedCode, Phase};

use super::super::world::faults::CloudFault;
use super::super::world::machine::Run;
use super::super::world::trace::Trace;
use super::super::world::{Seconds, World, seconds};
use super::mix::Fault;
use super::tally::Tally;

/// How long the operator takes to follow a runbook.
const OPERATOR_DELAY: Seconds = 600;
/// How long after the last change the cloud must be at rest.
const DEADLINE: Seconds = 2400;
/// The evidence cannot show a recovery sooner than this.
const DETECTION_LAG: Seconds = 2;

pub(super) struct Episode<'a> {
    world: &'a mut World,
    trace: Trace,
    faults: Vec<(Seconds, Fault)>,
    /// Each host's latest unannounced stretch in which its guests could not work.
    outages: BTreeMap<String, (Seconds, Seconds)>,
    /// How long each host that really failed took to have all its instances running again.
    recovery_time: BTreeMap<String, Seconds>,
    /// What each incident has needed from the operator, and since when.
    needs: BTreeMap<(u64, NeedCode), Seconds>,
    /// The hosts for which the operator acted, and why.
    assisted: BTreeMap<String, NeedCode>,
    fenced: BTreeSet<u64>,
    /// The hosts that were booting while the decider was not running or could not see them.
    unwatched: BTreeSet<String>,
    homes: Vec<(String, String)>,
}

impl<'a> Episode<'a> {
    pub(super) fn new(world: &'a mut World, faults: Vec<(Seconds, Fault)>) -> Self {
        for (at, fault) in &faults {
            fault
                .lines
                .iter()
                .for_each(|line| world.schedule(*at, line));
        }
        let instances = world.cloud.nova.instances.iter();
        let homes = instances
            .map(|(id, it)| (id.clone(), it.host().to_owned()))
            .collect();
        Episode {
            world,
            trace: Trace::default(),
            faults,
            outages: BTreeMap::new(),
            recovery_time: BTreeMap::new(),
            needs: BTreeMap::new(),
            assisted: BTreeMap::new(),
            fenced: BTreeSet::new(),
            unwatched: BTreeSet::new(),
            homes,
        }
    }

    /// Returns whether the cloud is as it was before.
    pub(super) fn run(mut self, tally: &mut Tally) -> bool {
        let mut changed_at = self.world.now();
        loop {
            let is_restarting = self
                .world
                .daemons
                .iter()
                .any(|it| it.idle_until > self.world.now());
            if is_restarting || !self.world.timeline.is_empty() {
                changed_at = self.world.now();
            }
            self.world.tick(&mut self.trace);
            tally.steps += 1;
            self.observe(tally);
            self.operate();
            let is_late = self.world.now() > changed_at + DEADLINE;
            if is_late || (self.world.timeline.is_empty() && self.is_at_rest()) {
                self.judge(is_late, tally);
                return !is_late && self.fenced.is_empty();
            }
        }
    }

    /// The failure that a host has suffered by now, and when.
    fn failure_of(&self, host: &String) -> Option<&(Seconds, Fault)> {
        let has_hit = |(at, fault): &&(Seconds, Fault)| {
            *at <= self.world.now() && fault.failed.contains(host)
        };
        self.faults.iter().find(has_hit)
    }

    fn works(&self, instance: &str) -> bool {
        let cloud = &self.world.cloud;
        let machine = &cloud.machines[cloud.nova.instances[instance].host()];
        machine.is_working() && machine.may_run(instance)
    }

    fn observe(&mut self, tally: &mut Tally) {
        let now = self.world.now();
        for (host, machine) in &self.world.cloud.machines {
            if matches!(machine.run, Run::Booting { .. }) && !is_watching(self.world) {
                self.unwatched.insert(host.clone());
            }
            if !machine.is_working() && machine.announced.is_none() {
                let outage = self.outages.entry(host.clone()).or_insert((now, now));
                *outage = (if outage.1 + 1 < now { now } else { outage.0 }, now);
            }
        }
        for (at, fault) in self.faults.iter().filter(|(at, _)| *at <= now) {
            for host in &fault.failed {
                let mut instances = self.homes.iter().filter(|(_, home)| home == host);
                if !self.recovery_time.contains_key(host) && instances.all(|(id, _)| self.works(id))
                {
                    self.recovery_time.insert(host.clone(), now - at);
                }
            }
        }
        for (host, incident) in &self.world.database.stored.incidents {
            let is_fenced = !incident.levels_off.is_empty() || incident.fence.is_some();
            if !is_fenced || !self.fenced.insert(incident.id) {
                continue;
            }
            let grace = seconds(self.world.policy.grace);
            let outlasted = |(from, to): &(Seconds, Seconds)| {
                to + 1 - from >= grace && now - to <= DETECTION_LAG
            };
            if self.failure_of(host).is_some() {
                tally.fences_of_failed_hosts += 1;
            } else if self.outages.get(host).is_some_and(outlasted) {
                tally.fences_in_long_outages += 1;
            } else {
                tally.false_fences += 1;
                tally.problem(format!("the healthy host {host} was fenced"), &self.trace);
            }
        }
    }

    /// Follows the runbook for hosts that have really failed.
    fn operate(&mut self) {
        let (now, mut lines) = (self.world.now(), Vec::new());
        for (host, incident) in &self.world.database.stored.incidents {
            for need in &incident.needs {
                let since = *self.needs.entry((incident.id, need.code)).or_insert(now);
                let is_down = self.failure_of(host).is_some() || self.fenced.contains(&incident.id);
                if now == since || (now - since) % OPERATOR_DELAY != 0 || !is_down {
                    continue;
                }
                self.assisted.entry(host.clone()).or_insert(need.code);
                if need.code == NeedCode::FenceFailed {
                    lines.push((1, format!("{host} power-loss")));
                    lines.push((10, format!("operator confirm-off {}", incident.id)));
                } else if [
                    NeedCode::Approval,
                    NeedCode::NoCapacity,
                    NeedCode::NovaRefuses,
                ]
                .contains(&need.code)
                {
                    lines.push((1, format!("operator approve {}", incident.id)));
                }
            }
        }
        // The operator gives up eventually, so that the episode ends.
        if self.world.database.last_command < self.world.cloud.machines.len() as u64 + 20 {
            lines
                .iter()
                .for_each(|(delay, line)| self.world.schedule(now + delay, line));
        }
    }

    fn is_at_rest(&self) -> bool {
        let World {
            cloud,
            database,
            daemons,
            calls,
            ..
        } = &*self.world;
        let is_done = |host: &String| match database.stored.incidents.get(host) {
            Some(incident) => {
                incident.phase == Phase::Evacuated && cloud.machines[host].run == Run::Off
            }
            None => cloud.is_in_service(host),
        };
        let has_leader =
            self.world.leader().is_some() && daemons.iter().all(|it| it.is_working(cloud));
        let is_idle = calls.is_empty()
            && daemons
                .iter()
                .all(|it| it.relied_on.is_empty() || !self.fenced.is_empty());
        has_leader
            && is_idle
            && cloud.nova.services.keys().all(is_done)
            && self.homes.iter().all(|(id, _)| self.works(id))
    }

    /// The limit that the scenario `limit-unseen-reboot` shows.
    fn is_unseen_reboot(&self, host: &String) -> bool {
        let mut instances = self.homes.iter().filter(|(_, home)| home == host);
        let is_stopped = |id| self.world.cloud.nova.instances[id].server.vm_state == "stopped";
        self.unwatched.contains(host) && instances.all(|(id, _)| is_stopped(id))
    }

    fn judge(&self, is_late: bool, tally: &mut Tally) {
        let incidents = &self.world.database.stored.incidents;
        let open_need = incidents
            .values()
            .flat_map(|it| &it.needs)
            .next()
            .map(|need| need.code);
        let failed = BTreeSet::from_iter(self.faults.iter().flat_map(|(_, fault)| &fault.failed));
        for host in &failed {
            let kind = self.failure_of(host).unwrap().1.kind;
            let recovery_time = self.recovery_time.get(*host);
            // An instance can be stuck in the incident of a second host.
            let need = self
                .assisted
                .get(*host)
                .copied()
                .or(open_need.filter(|_| recovery_time.is_none()));
            match (recovery_time, need) {
                (Some(time), None) => tally.recovered.entry(kind.name).or_default().push(*time),
                (_, Some(need)) => {
                    *tally
                        .referred
                        .entry((kind.name, need, recovery_time.is_some()))
                        .or_default() += 1;
                    if self.faults.len() == 1 && !kind.needs_operator {
                        tally.problem(
                            format!("a lone {} was referred to an operator", kind.name),
                            &self.trace,
                        );
                    }
                }
                (None, None) if self.is_unseen_reboot(host) => tally.unseen_reboots += 1,
                (None, None) => {
                    tally.unrecovered += 1;
                    tally.problem(
                        format!("{host} was neither recovered nor referred"),
                        &self.trace,
                    );
                }
            }
        }
        if failed.is_empty() && !self.needs.is_empty() {
            tally.outages_referred += 1;
        }
        let has_known_limit = failed.iter().any(|host| self.is_unseen_reboot(host));
        if is_late && open_need.is_none() && !has_known_limit {
            tally.problem(
                "the cloud did not come to rest, and no operator was called".to_owned(),
                &self.trace,
            );
        }
        tally.left_with_operator += u64::from(is_late && open_need.is_some());
        for (rule, problem) in &self.world.auditor.violations {
            tally.problem(format!("{rule:?}: {problem}"), &self.trace);
        }
    }
}

fn is_watching(world: &World) -> bool {
    let blinding = [CloudFault::CollectorDown, CloudFault::NovaDown];
    let has_leader = world
        .leader()
        .is_some_and(|leader| world.daemons[leader].is_working(&world.cloud));
    has_leader && !world.cloud.faults.has_any(&blinding)
}
