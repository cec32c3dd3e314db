//! Checks, once the faults are over, that each guest runs or is off as its owner wants, or that an operator was told.
//!
//! It reads only the simulated world and what an operator was told. It never reads the decider's own record of which
//! guests should run (the ledger), since that could be wrong.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::CRASH_AGE_MAX;

use crate::world::faults::{CloudFault, HostFault};
use crate::world::machine::Machine;
use crate::world::tenant::Intent;
use crate::world::trace::Trace;
use crate::world::{World, seconds};

/// How many seconds a working decider may take to notice that a guest has crashed.
const LISTED_WITHIN: u32 = 10;

/// What the judgement needs to remember about the episode so far.
#[derive(Debug, Default)]
pub(super) struct Oracle {
    /// The hosts that each instance has been on during the episode.
    homes: BTreeMap<String, BTreeSet<String>>,
    /// The hosts that have been in maintenance during the episode.
    maintained: BTreeSet<String>,
    /// By instance, the crashes that happened while no decider could see their host.
    hidden_crashes: BTreeMap<String, HiddenCrash>,
    /// The instances whose crash no decider could see before it was too old, someone moved them or their host failed.
    crashed_unseen: BTreeSet<String>,
    /// The strays (guests that run on another host than Nova records) that an agent has reported as running.
    reported_strays: BTreeSet<String>,
}

/// A guest's crash that a decider may never get the chance to notice.
#[derive(Debug)]
struct HiddenCrash {
    host: String,
    /// For how many seconds a decider could see the host since.
    visible_for: u32,
}

impl Oracle {
    /// Updates the record with the second that `world` has just run.
    pub(super) fn observe(&mut self, world: &World) {
        for (id, instance) in &world.cloud.nova.instances {
            // Looking first saves two allocations for each instance in each second.
            let homes = self.homes.get(id);
            if !homes.is_some_and(|homes| homes.contains(instance.host())) {
                let homes = self.homes.entry(id.clone()).or_default();
                homes.insert(instance.host().to_owned());
            }
        }
        for (host, machine) in &world.cloud.machines {
            if machine.faults.has(HostFault::Maintenance) {
                self.maintained.insert(host.clone());
            }
        }
        self.follow_hidden_crashes(world);
        self.find_hidden_crashes(world);
        self.find_reported_strays(world);
    }

    fn find_reported_strays(&mut self, world: &World) {
        for id in &world.auditor.strays {
            let hosts = world.cloud.hosts_running(id);
            let reports = world.cloud.collector.reports_of(id);
            if reports
                .iter()
                .any(|guest| guest.is_active() && hosts.contains(&guest.host.as_str()))
            {
                self.reported_strays.insert(id.clone());
            }
        }
    }

    pub(super) fn was_in_maintenance(&self, host: &str) -> bool {
        self.maintained.contains(host)
    }

    /// Counts the seconds in which a decider could see each hidden crash. If the crash goes out of sight before there
    /// were enough of them, the decider is not to blame for missing it.
    fn follow_hidden_crashes(&mut self, world: &World) {
        let cloud = &world.cloud;
        for (id, crash) in &mut self.hidden_crashes {
            let machine = &cloud.machines[&crash.host];
            if can_decider_see(world, machine) {
                crash.visible_for += 1;
            }
            let crashed_at = machine.crashed.get(id);
            let has_moved = cloud
                .nova
                .host_of(id)
                .is_some_and(|home| home != crash.host);
            let is_too_old = crashed_at.is_some_and(|at| cloud.now - at > seconds(CRASH_AGE_MAX));
            let is_out_of_sight = has_moved || is_too_old || !machine.runs_daemons();
            if is_out_of_sight && crash.visible_for < LISTED_WITHIN {
                self.crashed_unseen.insert(id.clone());
            }
        }
        self.hidden_crashes
            .retain(|id, crash| cloud.machines[&crash.host].crashed.contains_key(id));
    }

    /// Starts following the recent crashes on hosts that no decider can see now. The decider has had its chance to
    /// notice any other crash.
    fn find_hidden_crashes(&mut self, world: &World) {
        for (host, machine) in &world.cloud.machines {
            if machine.crashed.is_empty() || can_decider_see(world, machine) {
                continue;
            }
            for (id, at) in &machine.crashed {
                if world.now() - at < LISTED_WITHIN.into() {
                    let crash = HiddenCrash {
                        host: host.clone(),
                        visible_for: 0,
                    };
                    self.hidden_crashes.entry(id.clone()).or_insert(crash);
                }
            }
        }
    }

    /// The instances that should work but do not.
    pub(super) fn down(world: &World) -> impl Iterator<Item = &String> {
        let cloud = &world.cloud;
        cloud.nova.instances.iter().filter_map(|(id, instance)| {
            let machine = &cloud.machines[instance.host()];
            let works = machine.is_working()
                && machine.may_run(id)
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
    pub(super) fn problem(&self, world: &World, trace: &Trace) -> Option<String> {
        let cloud = &world.cloud;
        let is_unnoticed = |id: &&String| !self.is_known(world, trace, id);
        let mut down = Self::down(world)
            .filter(|id| !self.has_died_unseen(world, id) && !works_on_any_host(world, id));
        if let Some(id) = down.find(is_unnoticed) {
            return Some(format!(
                "Unnoticed: {id} is down, and no operator is called"
            ));
        }
        if let Some(id) = Self::unwanted(world).find(is_unnoticed) {
            return Some(format!("Unwanted: {id} runs against its owner's wish"));
        }
        let id = cloud
            .nova
            .instances
            .keys()
            .filter(|id| cloud.hosts_writing(id).len() > 1)
            .find(is_unnoticed)?;
        Some(format!("Twice: {id} runs twice, and no operator is called"))
    }

    /// Whether no decider could see the guest crash, or no agent has seen it run as a stray. Only its owner notices.
    pub(super) fn has_died_unseen(&self, world: &World, id: &str) -> bool {
        let is_unreported_stray =
            world.auditor.strays.contains(id) && !self.reported_strays.contains(id);
        self.crashed_unseen.contains(id) || is_unreported_stray
    }

    /// Whether an operator knows that the instance needs attention: an open alert or a crash notification concerns it,
    /// or an administrator has taken over a host that it has been on.
    pub(super) fn is_known(&self, world: &World, trace: &Trace, id: &str) -> bool {
        let instance = &world.cloud.nova.instances[id];
        let name = &instance.server.name;
        let homes = || self.homes.get(id).into_iter().flatten();
        let has_alert = world
            .database
            .stored
            .incidents
            .iter()
            .any(|(host, incident)| {
                let mut needs = incident.needs.iter();
                needs.any(|need| need.message.contains(name) || homes().any(|home| home == host))
            });
        // The verdict `shared_storage_outage` opens no incident, but has an alert of its own.
        let host = instance.host();
        let lacks_storage = world.cloud.machines[host].faults.has(HostFault::StorageCut)
            && trace.has(&format!("{host} verdict shared_storage_outage"));
        if has_alert || lacks_storage {
            return true;
        }
        let is_taken_over = |home: &String| {
            world.cloud.machines[home].is_being_serviced()
                || trace.has(&format!("{home} closed abandoned"))
        };
        trace
            .log
            .iter()
            .any(|(_, line)| reports_giving_up(line, id))
            || homes().any(is_taken_over)
    }
}

/// Whether a decider works now, and would learn at once of a guest's crash on this host.
fn can_decider_see(world: &World, machine: &Machine) -> bool {
    let outages = [
        CloudFault::CollectorDown,
        CloudFault::DatabaseDown,
        CloudFault::CommitsFail,
        CloudFault::EvidenceLags,
    ];
    let can_work = !world.cloud.faults.has_any(&outages) && world.leader().is_some();
    can_work && machine.sends_readings() && !machine.faults.has(HostFault::LosesEvents)
}

/// Whether the instance's guest runs on a working host. On the host that Nova records, it must also have its network.
fn works_on_any_host(world: &World, id: &str) -> bool {
    let cloud = &world.cloud;
    let instance = &cloud.nova.instances[id];
    cloud.hosts_running(id).into_iter().any(|host| {
        let lacks_network = instance.host() == host && !instance.has_network_on(host);
        cloud.machines[host].is_working() && !lacks_network
    })
}

/// Whether a line of the log notifies that this instance has crashed and stays down.
fn reports_giving_up(line: &str, id: &str) -> bool {
    let (subject, outcome) = line.split_once(" crashed and ").unwrap_or_default();
    let is_final =
        outcome.starts_with("is not restarted") || outcome.starts_with("does not run again");
    is_final && subject.trim_end_matches(')').ends_with(id)
}
