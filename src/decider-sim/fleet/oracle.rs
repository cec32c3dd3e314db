//! Judges a cloud at rest by its owners' intent. It reads the simulated world and what an operator was told, never the
//! decider's ledger.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::CRASH_AGE_MAX;

use crate::world::World;
use crate::world::faults::{CloudFault, HostFault};
use crate::world::tenant::Intent;
use crate::world::trace::Trace;

/// How many seconds a working decider may take to list a crash.
const LISTED_WITHIN: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Oracle {
    /// The hosts that each instance has been on during the episode.
    homes: BTreeMap<String, BTreeSet<String>>,
    /// The hosts that have been in maintenance during the episode.
    maintained: BTreeSet<String>,
    /// The host of each guest that has crashed, and for how many seconds a decider could work since.
    crashes: BTreeMap<String, (String, u32)>,
    /// The instances whose crash no decider could see before it was too old, someone moved them or their host failed.
    crashed_unseen: BTreeSet<String>,
    /// The strays that an agent has reported as running.
    reported_strays: BTreeSet<String>,
}

impl Oracle {
    pub(super) fn observe(&mut self, world: &World) {
        for (id, instance) in &world.cloud.nova.instances {
            if !self
                .homes
                .get(id)
                .is_some_and(|it| it.contains(instance.host()))
            {
                let homes = self.homes.entry(id.clone()).or_default();
                homes.insert(instance.host().to_owned());
            }
        }
        for (host, machine) in &world.cloud.machines {
            if machine.faults.has(HostFault::Maintenance) {
                self.maintained.insert(host.clone());
            }
        }
        self.observe_crashes(world);
        for id in &world.auditor.strays {
            let hosts = world.cloud.hosts_running(id);
            if world
                .cloud
                .collector
                .guests("", &[id])
                .iter()
                .any(|it| it.is_active() && hosts.contains(&&*it.host))
            {
                self.reported_strays.insert(id.clone());
            }
        }
    }

    pub(super) fn was_in_maintenance(&self, host: &str) -> bool {
        self.maintained.contains(host)
    }

    fn observe_crashes(&mut self, world: &World) {
        let cloud = &world.cloud;
        let outages = [
            CloudFault::CollectorDown,
            CloudFault::DatabaseDown,
            CloudFault::CommitsFail,
            CloudFault::EvidenceLags,
        ];
        let can_work = !cloud.faults.has_any(&outages) && world.leader().is_some();
        let can_see = |host: &String| {
            can_work
                && !cloud.machines[host].faults.has(HostFault::LosesEvents)
                && cloud.machines[host].sends_readings()
        };
        self.crashes.retain(|id, (host, seconds)| {
            *seconds += u32::from(can_see(host));
            let has_moved = cloud
                .nova
                .instances
                .get(id)
                .is_some_and(|it| it.host() != host);
            let is_too_old = cloud.machines[&*host]
                .crashed
                .get(id)
                .is_some_and(|at| cloud.now - at > crate::world::seconds(CRASH_AGE_MAX));
            let has_halted = !cloud.machines[&*host].runs_daemons();
            if (has_moved || is_too_old || has_halted) && *seconds < LISTED_WITHIN {
                self.crashed_unseen.insert(id.clone());
            }
            cloud.machines[host].crashed.contains_key(id)
        });
        for (host, machine) in cloud
            .machines
            .iter()
            .filter(|(host, it)| !it.crashed.is_empty() && !can_see(host))
        {
            for (id, _) in machine
                .crashed
                .iter()
                .filter(|(_, at)| cloud.now - **at < LISTED_WITHIN.into())
            {
                self.crashes.entry(id.clone()).or_insert((host.clone(), 0));
            }
        }
    }

    /// The instances that should work but do not.
    pub(super) fn down(world: &World) -> impl Iterator<Item = &String> {
        let cloud = &world.cloud;
        cloud.nova.instances.iter().filter_map(|(id, it)| {
            let machine = &cloud.machines[it.host()];
            let works = machine.is_working() && machine.may_run(id) && it.has_network_on(it.host());
            (it.owner.intent == Intent::Runs && !works).then_some(id)
        })
    }

    /// The instances that run against their owner's wish.
    pub(super) fn unwanted(world: &World) -> impl Iterator<Item = &String> {
        let cloud = &world.cloud;
        cloud.nova.instances.iter().filter_map(|(id, it)| {
            let machine = &cloud.machines[it.host()];
            (it.owner.intent == Intent::Off && machine.is_working() && machine.may_run(id))
                .then_some(id)
        })
    }

    /// Returns a guest that is not as its owner wants, and that nobody was told about.
    pub(super) fn problem(&self, world: &World, trace: &Trace) -> Option<String> {
        let cloud = &world.cloud;
        let is_unnoticed = |id: &&String| !self.is_known(world, trace, id);
        let runs_nowhere = |id: &&String| {
            !cloud.hosts_running(id).iter().any(|host| {
                let instance = &cloud.nova.instances[*id];
                let lacks_network = instance.host() == *host && !instance.has_network_on(host);
                cloud.machines[*host].is_working() && !lacks_network
            })
        };
        let down = Self::down(world).filter(|id| !self.has_died_unseen(world, id));
        let down = down.filter(runs_nowhere).find(is_unnoticed);
        let unwanted = Self::unwanted(world).find(is_unnoticed);
        let mut twice = cloud
            .nova
            .instances
            .keys()
            .filter(|id| cloud.hosts_writing(id).len() > 1);
        down.map(|id| format!("Unnoticed: {id} is down, and no operator is called"))
            .or(unwanted.map(|id| format!("Unwanted: {id} runs against its owner's wish")))
            .or(twice
                .find(is_unnoticed)
                .map(|id| format!("Twice: {id} runs twice, and no operator is called")))
    }

    /// Whether no decider could see the guest crash, or no agent has seen it run as a stray. Only its owner notices.
    pub(super) fn has_died_unseen(&self, world: &World, id: &str) -> bool {
        self.crashed_unseen.contains(id)
            || world.auditor.strays.contains(id) && !self.reported_strays.contains(id)
    }

    /// Whether an open need or a crash notification concerns the instance, or an administrator has taken its host over.
    pub(super) fn is_known(&self, world: &World, trace: &Trace, id: &str) -> bool {
        let name = &world.cloud.nova.instances[id].server.name;
        let homes = || self.homes.get(id).into_iter().flatten();
        let is_called = world.database.stored.incidents.iter().any(|(host, it)| {
            let mut needs = it.needs.iter();
            needs.any(|need| need.message.contains(name) || homes().any(|it| it == host))
        });
        let is_given_up = |(_, line): &(_, String)| {
            let (subject, outcome) = line.split_once(" crashed and ").unwrap_or_default();
            let is_final =
                ["is not restarted", "does not run again"].map(|it| outcome.starts_with(it));
            subject.trim_end_matches(')').ends_with(id) && is_final.contains(&true)
        };
        let is_taken_over = |host: &String| {
            world.cloud.machines[host].is_being_serviced()
                || !trace.times(&format!("{host} closed abandoned")).is_empty()
        };
        // This verdict opens no incident, and has an alert of its own.
        let host = world.cloud.nova.instances[id].host();
        let lacks_storage = world.cloud.machines[host].faults.has(HostFault::StorageCut)
            && !trace
                .times(&format!("{host} verdict shared_storage_outage"))
                .is_empty();
        is_called
            || lacks_storage
            || trace.log.iter().any(is_given_up)
            || homes().any(is_taken_over)
    }
}
