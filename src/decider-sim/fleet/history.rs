//! Remembers what has happened to each host and to the decider during one episode, which is a burst of faults.
//!
//! The simulated world holds only the current state. Whether a guest's downtime is excused also depends on the past,
//! for example on when its host failed. [`History::observe`] records that once a second.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Action, Migration};

use crate::world::faults::CloudFault;
use crate::world::machine::{Machine, Run};
use crate::world::nova::Instance;
use crate::world::{Seconds, World, seconds};

#[derive(Debug)]
pub(super) struct History {
    /// One entry for each compute host.
    pub hosts: BTreeMap<String, HostHistory>,
    /// The hosts that an operator has switched off, or whose incident an operator has abandoned.
    pub taken_over: BTreeSet<String>,
    /// When a decider may act again: after its startup period, and once no earlier leader can.
    pub decider_ready_at: Seconds,
    /// By instance, the times at which Nova has lost a request to evacuate it.
    lost_requests: BTreeMap<String, BTreeSet<Seconds>>,
    /// How many migration records Nova had when the episode began.
    earlier_migration_count: usize,
    /// The offset of the database's clock in the previous second, to detect a jump.
    clock_offset: Seconds,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HostHistory {
    pub latest_outage: Option<Outage>,
    /// Whether the host has stopped working or lost power in this second, and not because the decider fenced it.
    pub has_just_failed: bool,
    /// Whether the host has gone on running since its agent's last report.
    pub has_run_without_agent: bool,
    /// The last second in which the host did not work although it was switched on.
    last_faulty_while_on: Option<Seconds>,
    /// When the host began a boot that has not ended, or was told to.
    pub boot_began_at: Option<Seconds>,
    was_off: bool,
    /// Whether its BMC has been unreachable since the host last ran.
    pub has_bmc_been_silent: bool,
}

/// An unbroken period in which a host did not work, was out of contact, or could not ping its storage gateway.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outage {
    pub first_second: Seconds,
    pub last_second: Seconds,
}

impl History {
    pub(super) fn new(world: &World) -> Self {
        let mut hosts = BTreeMap::new();
        for (name, machine) in &world.cloud.machines {
            if machine.is_compute {
                hosts.insert(name.clone(), HostHistory::default());
            }
        }
        History {
            hosts,
            taken_over: BTreeSet::new(),
            decider_ready_at: 0,
            lost_requests: BTreeMap::new(),
            earlier_migration_count: world.cloud.nova.migrations.len(),
            clock_offset: world.cloud.collector.clock_offset,
        }
    }

    /// Updates the history with the second that `world` has just run.
    pub(super) fn observe(&mut self, world: &World) {
        for (name, host) in &mut self.hosts {
            host.observe(world, name);
        }
        for (id, instance) in &world.cloud.nova.instances {
            if let Some(at) = instance.lost_at {
                self.lost_requests.entry(id.clone()).or_default().insert(at);
            }
        }
        self.observe_decider(world);
    }

    /// Postpones `decider_ready_at` while no decider can work, and after a jump of the clock.
    fn observe_decider(&mut self, world: &World) {
        let cloud = &world.cloud;
        let outages = [
            CloudFault::CollectorDown,
            CloudFault::CommitsFail,
            CloudFault::EvidenceLags,
        ];
        let has_leader = world
            .leader()
            .is_some_and(|index| world.daemons[index].is_working(cloud));
        let has_clock_jumped = self.clock_offset != cloud.collector.clock_offset;
        self.clock_offset = cloud.collector.clock_offset;
        if !has_leader || has_clock_jumped || cloud.faults.has_any(&outages) {
            self.decider_ready_at = cloud.now + seconds(world.policy.startup);
        }
        self.decider_ready_at = self.decider_ready_at.max(world.database.settled_at);
    }

    /// Returns a host's history, which is empty unless it is a compute host.
    pub(super) fn host(&self, name: &str) -> HostHistory {
        self.hosts.get(name).copied().unwrap_or_default()
    }

    /// Whether an operator is responsible for the host now.
    pub(super) fn is_taken_over(&self, world: &World, host: &str) -> bool {
        self.taken_over.contains(host) || world.cloud.machines[host].is_being_serviced()
    }

    /// Returns the migration records that Nova has created during the episode.
    pub(super) fn migrations<'a>(&self, world: &'a World) -> &'a [Migration] {
        &world.cloud.nova.migrations[self.earlier_migration_count..]
    }

    /// Whether Nova has lost the latest request to evacuate the instance, and an earlier one too.
    pub(super) fn is_request_lost_again(&self, instance: &Instance) -> bool {
        let losses = self.lost_requests.get(&instance.server.id);
        instance.lost_at.is_some() && losses.is_some_and(|times| times.len() > 1)
    }
}

impl HostHistory {
    fn observe(&mut self, world: &World, name: &str) {
        let machine = &world.cloud.machines[name];
        let now = world.now();
        // This looks at the previous second, so it comes before the updates below.
        self.has_just_failed = self.is_new_failure(world, name, machine);

        if !machine.is_working() && machine.run != Run::Off {
            self.last_faulty_while_on = Some(now);
        }
        if is_in_outage(machine) {
            self.start_or_extend_outage(now);
        }
        self.follow_boot(world, name, machine);
        if machine.sends_readings() {
            self.has_run_without_agent = false;
        } else if machine.reaches_nova() {
            self.has_run_without_agent = true;
        }
    }

    fn start_or_extend_outage(&mut self, now: Seconds) {
        let first_second = match self.latest_outage {
            Some(outage) if outage.last_second == now - 1 => outage.first_second,
            _ => now,
        };
        self.latest_outage = Some(Outage {
            first_second,
            last_second: now,
        });
    }

    fn is_new_failure(&self, world: &World, name: &str, machine: &Machine) -> bool {
        if machine.is_working() {
            return false;
        }
        let incident = world.database.stored.incidents.get(name);
        let is_switched_off_by_decider =
            incident.is_some_and(|incident| !incident.levels_off.is_empty());
        if is_switched_off_by_decider {
            return false;
        }
        let previous_second = world.now() - 1;
        let was_working = self
            .latest_outage
            .is_none_or(|outage| outage.last_second != previous_second);
        let has_lost_power_too =
            self.last_faulty_while_on == Some(previous_second) && machine.run == Run::Off;
        was_working || has_lost_power_too
    }

    /// Notes when the host was last switched on, by whatever means, until it runs.
    fn follow_boot(&mut self, world: &World, name: &str, machine: &Machine) {
        let is_switched_on = world.calls.iter().any(|call| {
            call.request.host == name && matches!(call.request.action, Action::PowerOn { .. })
        });
        let has_regained_power = self.was_off && machine.run != Run::Off;
        self.was_off = machine.run == Run::Off;
        self.has_bmc_been_silent |= machine.power_at("bmc").is_none();
        if machine.runs_daemons() {
            self.has_bmc_been_silent = false;
            self.boot_began_at = None;
        } else if has_regained_power {
            self.boot_began_at = Some(world.now());
        } else if is_switched_on {
            self.boot_began_at.get_or_insert(world.now());
        }
    }
}

fn is_in_outage(machine: &Machine) -> bool {
    let is_in_contact = machine.sends_readings() || machine.reaches_nova();
    !machine.is_working() || !is_in_contact || machine.storage_probes.loses_pings()
}
