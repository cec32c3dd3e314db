//! Judges the third promise: no guest stays down unnoticed.
//!
//! It reads only the simulated world and the calls for an operator. A guest that its owner wants running must have run
//! with its storage, or have been reported, within [`UNNOTICED_MAX`]. Time does not count while no decider can work,
//! and a guest is excused once an operator has taken its host over.

use std::collections::{BTreeMap, BTreeSet};

use super::truth;
use crate::world::cloud::Cloud;
use crate::world::faults::CloudFault;
use crate::world::nova::Instance;
use crate::world::nova_state::Intent;
use crate::world::trace::Trace;
use crate::world::{Seconds, World};

/// Five minutes for an incident or a task, and one to notice that they have run out.
const UNNOTICED_MAX: Seconds = 360;
/// How long a guest must run before its outage has ended.
const RUNNING_MIN: Seconds = 30;

/// Follows the outages of all guests during one episode.
#[derive(Debug, Default)]
pub(super) struct Notice {
    outages: BTreeMap<String, Outage>,
    /// How many of the trace's facts have been read.
    facts_read: usize,
}

#[derive(Debug, Default)]
struct Outage {
    /// For how long a decider could have reported it.
    unnoticed_for: Seconds,
    running_for: Seconds,
    /// The hosts on which Nova has had the instance meanwhile.
    hosts: BTreeSet<String>,
    is_known: bool,
}

impl Notice {
    /// Accounts for the second that `world` has just run. Returns the guests whose time has run out in it.
    pub(super) fn observe(&mut self, world: &World, trace: &Trace) -> Vec<String> {
        let new_facts = &trace.facts[self.facts_read..];
        self.facts_read = trace.facts.len();
        let cloud = &world.cloud;
        let mut unnoticed = Vec::new();
        for (id, instance) in &cloud.nova.instances {
            if instance.owner.intent != Intent::Runs {
                self.outages.remove(id);
                continue;
            }
            if runs_with_its_storage(cloud, instance) {
                self.count_running(id);
                continue;
            }
            let outage = self.outages.entry(id.clone()).or_default();
            outage.running_for = 0;
            if outage.is_known {
                continue;
            }
            outage.hosts.insert(instance.host().to_owned());
            outage.unnoticed_for += Seconds::from(can_a_decider_work(world));
            outage.is_known = is_named_by_open_call(world, instance)
                || outage.hosts.iter().any(|host| {
                    let call = format!("{host} event needs_operator");
                    new_facts.iter().any(|(_, fact)| *fact == call)
                        || is_taken_over(world, trace, host)
                });
            if !outage.is_known && outage.unnoticed_for > UNNOTICED_MAX {
                outage.is_known = true;
                unnoticed.push(id.clone());
            }
        }
        unnoticed
    }

    fn count_running(&mut self, id: &str) {
        if let Some(outage) = self.outages.get_mut(id) {
            outage.running_for += 1;
            if outage.running_for >= RUNNING_MIN {
                self.outages.remove(id);
            }
        }
    }
}

fn runs_with_its_storage(cloud: &Cloud, instance: &Instance) -> bool {
    let runs_on = |host: &str| {
        let machine = &cloud.machines[host];
        let is_blocklisted = instance.is_on_ceph() && cloud.is_blocklisted(host);
        machine.runs_daemons()
            && machine.executes(&instance.server.id)
            && truth::has_disks(cloud, machine, instance)
            && !is_blocklisted
    };
    runs_on(instance.host()) || cloud.machines.keys().any(|host| runs_on(host))
}

fn can_a_decider_work(world: &World) -> bool {
    let outages = [
        CloudFault::CollectorDown,
        CloudFault::DatabaseDown,
        CloudFault::CommitsFail,
        CloudFault::EvidenceLags,
    ];
    let leader = world.leader().map(|index| &world.daemons[index]);
    !world.cloud.faults.has_any(&outages)
        && leader.is_some_and(|leader| leader.is_working(&world.cloud))
}

/// Whether an operator has been called about this guest, perhaps before it went down, and that call still stands.
fn is_named_by_open_call(world: &World, instance: &Instance) -> bool {
    let server = &instance.server;
    world.database.stored.open_incidents().any(|incident| {
        let mut needs = incident.needs.iter();
        (incident.is_alarm() && incident.ledger.contains_key(&server.id))
            || needs.any(|need| need.message.contains(&server.name))
    })
}

fn is_taken_over(world: &World, trace: &Trace, host: &str) -> bool {
    world.cloud.machines[host].is_being_serviced() || trace.has_abandoned(host)
}
