//! Checks, once the faults are over, that each guest runs or is off as its owner wants, or that an operator was told.
//!
//! It reads only the simulated world and what an operator was told. It never reads the decider's own record of which
//! guests should run (the ledger), since that could be wrong.

use std::collections::{BTreeMap, BTreeSet};

use crate::world::World;
use crate::world::faults::HostFault;
use crate::world::nova_state::Intent;
use crate::world::trace::Trace;

/// What the judgement needs to remember about the episode so far.
#[derive(Debug, Default)]
pub(super) struct Oracle {
    /// The hosts that each instance has been on during the episode.
    past_hosts: BTreeMap<String, BTreeSet<String>>,
    /// The hosts that have been in maintenance during the episode.
    hosts_in_maintenance: BTreeSet<String>,
}

impl Oracle {
    /// Updates the record with the second that `world` has just run.
    pub(super) fn observe(&mut self, world: &World) {
        for (id, instance) in &world.cloud.nova.instances {
            // Looking first saves two allocations for each instance in each second.
            let past_hosts = self.past_hosts.get(id);
            if !past_hosts.is_some_and(|past_hosts| past_hosts.contains(instance.host())) {
                let past_hosts = self.past_hosts.entry(id.clone()).or_default();
                past_hosts.insert(instance.host().to_owned());
            }
        }
        for (host, machine) in &world.cloud.machines {
            if machine.faults.has(HostFault::Maintenance) {
                self.hosts_in_maintenance.insert(host.clone());
            }
        }
    }

    pub(super) fn was_in_maintenance(&self, host: &str) -> bool {
        self.hosts_in_maintenance.contains(host)
    }

    /// The instances that should work on the host that Nova records, but do not.
    pub(super) fn down(world: &World) -> impl Iterator<Item = &String> {
        let cloud = &world.cloud;
        cloud.nova.instances.iter().filter_map(|(id, instance)| {
            let machine = &cloud.machines[instance.host()];
            let works = machine.is_working()
                && machine.may_run(id)
                && !machine.is_stuck(id)
                && instance.has_network_on(instance.host());
            (instance.owner.intent == Intent::Runs && !works).then_some(id)
        })
    }

    /// The instances that run against their owner's wish.
    pub(super) fn unwanted(world: &World) -> impl Iterator<Item = &String> {
        let cloud = &world.cloud;
        cloud.nova.instances.iter().filter_map(|(id, instance)| {
            let machine = &cloud.machines[instance.host()];
            let is_unwanted =
                instance.owner.intent == Intent::Off && machine.is_working() && machine.may_run(id);
            is_unwanted.then_some(id)
        })
    }

    /// Returns a guest that is not as its owner wants, and that nobody was told about.
    pub(super) fn find_problem(&self, world: &World, trace: &Trace) -> Option<String> {
        let is_unnoticed = |id: &str| !self.is_known_to_operator(world, trace, id);
        for id in Self::down(world) {
            if !works_on_any_host(world, id) && is_unnoticed(id) {
                return Some(format!(
                    "Unnoticed: {id} is down, and no operator is called"
                ));
            }
        }
        for id in Self::unwanted(world) {
            if is_unnoticed(id) {
                return Some(format!("Unwanted: {id} runs against its owner's wish"));
            }
        }
        for id in world.cloud.nova.instances.keys() {
            if world.cloud.hosts_writing(id).len() > 1 && is_unnoticed(id) {
                return Some(format!("Twice: {id} runs twice, and no operator is called"));
            }
        }
        None
    }

    /// Whether an operator knows that the instance needs attention.
    pub(super) fn is_known_to_operator(&self, world: &World, trace: &Trace, id: &str) -> bool {
        let mut log = trace.log.iter();
        self.has_open_alert(world, id)
            || has_alarm(world, id)
            || log.any(|(_, line)| reports_giving_up(line, id))
            || self.was_on_a_host_taken_over(world, trace, id)
    }

    /// Whether an alert names the instance, or is about a host that it has been on. Alerts are an incident's `needs`.
    fn has_open_alert(&self, world: &World, id: &str) -> bool {
        let name = &world.cloud.nova.instances[id].server.name;
        let past_hosts = self.past_hosts.get(id);
        let mut incidents = world.database.stored.incidents.iter();
        incidents.any(|(host, incident)| {
            let was_on_host = past_hosts.is_some_and(|hosts| hosts.contains(host));
            let mut alerts = incident.needs.iter();
            alerts.any(|alert| was_on_host || alert.message.contains(name))
        })
    }

    fn was_on_a_host_taken_over(&self, world: &World, trace: &Trace, id: &str) -> bool {
        let mut hosts = self.past_hosts.get(id).into_iter().flatten();
        hosts
            .any(|host| world.cloud.machines[host].is_being_serviced() || trace.has_abandoned(host))
    }
}

fn has_alarm(world: &World, id: &str) -> bool {
    let mut alarms = world.database.stored.alarms.values();
    alarms.any(|alarm| alarm.ledger.contains_key(id))
}

/// Whether the instance's guest runs on a working host. On the host that Nova records, it must also have its network.
fn works_on_any_host(world: &World, id: &str) -> bool {
    let cloud = &world.cloud;
    let instance = &cloud.nova.instances[id];
    cloud.hosts_running(id).into_iter().any(|host| {
        let lacks_network = instance.host() == host && !instance.has_network_on(host);
        let machine = &cloud.machines[host];
        machine.is_working() && !machine.is_stuck(id) && !lacks_network
    })
}

/// Whether a line of the log notifies that this instance has crashed and stays down.
fn reports_giving_up(line: &str, id: &str) -> bool {
    let Some((subject, outcome)) = line.split_once(" crashed and ") else {
        return false;
    };
    let is_final =
        outcome.starts_with("is not restarted") || outcome.starts_with("does not run again");
    // The subject ends with the instance's ID, which may be in parentheses.
    is_final && subject.trim_end_matches(')').ends_with(id)
}
