//! Judges each guest's downtime against the same timeline without a decider.
//!
//! - **Worse:** a guest is down at most 2 min longer than without the decider, plus one boot if its running host had to
//!   be powered off.
//! - **Late:** once there is a safe way to run a guest, it runs within 10 min.
//! - **Slow:** after a lone fault, a guest that could be evacuated or restarted runs within the limit of that kind.
//!
//! A second that has an [`Excuse`] counts for no rule, and starts the last two limits again.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Action, Migration};

use super::excuses::{Excuse, History};
use super::mix::Fault;
use super::tally::Tally;
use super::truth;
use crate::world::faults::{HostFault, InstanceFault};
use crate::world::machine::{BOOT_TIME, Machine, Run};
use crate::world::nova::Instance;
use crate::world::tenant::Intent;
use crate::world::trace::Trace;
use crate::world::{Seconds, World, seconds};

/// How much longer a guest may be down with the decider than without it.
const EXTRA_MAX: Seconds = 120;
/// How long a guest may wait once there is a safe way to run it.
const WAIT_MAX: Seconds = 600;
/// How much longer a failover may take with a slow BMC, which answers five requests in turn.
const SLOW_BMC_DELAY: Seconds = 75;
/// A guest may be late after more faults than this. No rule is added for such a coincidence.
const FAULTS_MAX: usize = 2;
/// How long a lost evacuation may take to be repeated.
const LOST_MAX: Seconds = 150;
/// A guest that dies within this time has not recovered from its crash.
const RUNNING_MIN: Seconds = 30;
/// An outage is over once the guest has worked for this long with and without the decider.
const OUTAGE_OVER_AFTER: Seconds = 120;

pub(super) struct Downtime {
    /// The same cloud and timeline without a decider.
    baseline: World,
    history: History,
    guests: BTreeMap<String, Account>,
    /// How many of the trace's facts have been read.
    facts_read: usize,
    /// The number of faults and acts in the episode.
    fault_count: usize,
    /// The limit of the episode's fault, if that is alone.
    lone_limit: Option<Seconds>,
}

/// The downtime of one guest in one episode.
#[derive(Debug, Default)]
struct Account {
    with_decider: Seconds,
    without_decider: Seconds,
    /// The part of the difference between the two that has an excuse.
    extra_excused: Seconds,
    /// The part of that difference that belongs to earlier outages.
    extra_earlier: Seconds,
    /// For how long the guest has worked in both clouds.
    worked: Seconds,
    /// When the guest last died by a fault of its own, or was still down from that.
    died_at: Option<Seconds>,
    has_failed_to_launch: bool,
    /// When it was launched again after it had died.
    restarts: BTreeSet<Seconds>,
    /// For how long it could have been evacuated or restarted, without an excuse.
    could_move_for: Seconds,
    /// The hosts on which it has been down.
    homes: BTreeSet<String>,
    /// The boot time that a power-off of its running host allows.
    boot: Seconds,
    /// The boot time of its host, if that was switched on for it and cannot boot.
    futile_boot: Seconds,
    /// For how long there has been a safe way to run it.
    waited: Seconds,
    /// The same since the last excuse.
    waited_unexcused: Seconds,
    excuses: BTreeMap<Excuse, Seconds>,
    /// Whether it has passed one of the two limits, with or without an excuse.
    is_over_a_limit: bool,
    /// Why it is down now.
    cause: Option<&'static str>,
    /// Why it was down when a person first acted on its host.
    left_to_a_person: Option<&'static str>,
    problem: Option<String>,
}

impl Downtime {
    pub(super) fn new(world: &World, faults: &[(Seconds, Fault)]) -> Self {
        let fault_count = faults.iter().map(|(_, fault)| 1 + fault.acts).sum();
        Downtime {
            fault_count,
            lone_limit: if fault_count == 1 {
                faults[0].1.kind.limit
            } else {
                None
            },
            baseline: world.without_decider(),
            history: History::new(world),
            guests: BTreeMap::new(),
            facts_read: 0,
        }
    }

    /// Accounts for the second that `world` has just run.
    pub(super) fn observe(&mut self, world: &World, trace: &Trace) {
        self.baseline.advance_cloud(&mut Trace::default());
        self.history.observe(world);
        let facts = &trace.facts[std::mem::replace(&mut self.facts_read, trace.facts.len())..];
        let abandoned = facts
            .iter()
            .filter_map(|(_, fact)| fact.strip_suffix(" closed abandoned"));
        self.history.taken_over.extend(abandoned.map(str::to_owned));
        self.allow_boots(world);
        for (id, instance) in &world.cloud.nova.instances {
            let is_wanted = |it: &&Instance| it.owner.intent == Intent::Runs;
            let twin = self
                .baseline
                .cloud
                .nova
                .instances
                .get(id)
                .filter(|it| is_wanted(it) && is_wanted(&instance));
            let is_down = twin.is_some() && !truth::works(&world.cloud, instance);
            let is_twin_down = twin.is_some_and(|it| !truth::works(&self.baseline.cloud, it));
            if (is_down || is_twin_down) && !self.guests.contains_key(id) {
                self.guests.insert(id.clone(), Account::default());
            }
            let Some(account) = self.guests.get_mut(id) else {
                continue;
            };
            account.without_decider += Seconds::from(is_twin_down);
            if account.died_at.is_some() {
                let launched_at = instance.owner.launched_at;
                let restart = launched_at.filter(|at| Some(*at) >= account.died_at);
                account.restarts.extend(restart);
            }
            account.separate_outages(is_down || is_twin_down);
            if !is_down {
                (account.waited, account.waited_unexcused, account.cause) = (0, 0, None);
                account.could_move_for = 0;
                continue;
            }
            let has_died = world.cloud.machines[instance.host()]
                .crashed
                .contains_key(id)
                || account
                    .died_at
                    .is_some_and(|at| world.now() - at <= RUNNING_MIN);
            account.died_at = has_died.then_some(world.now());
            let has_arrived = !account.homes.contains(instance.host());
            if has_arrived {
                account.homes.insert(instance.host().to_owned());
            }
            // Nova shows the new host a second after the rebuild, by when that host may have failed.
            let is_struck = self.history.is_struck(instance.host())
                || has_arrived && !world.cloud.machines[instance.host()].is_working();
            let is_struck_again = account.waited > 0 && is_struck;
            let has_used_its_restarts =
                has_died && account.restarts.len() >= world.policy.crash_restarts_per_hour as usize;
            let has_failed_again = has_used_its_restarts || is_struck_again;
            let excuse = self
                .history
                .excuse(world, instance, &account.homes)
                .or(has_failed_again.then_some(Excuse::SecondFailure));
            if let Some(limit) = self.lone_limit {
                let can_move = truth::has_api(&world.cloud, instance)
                    && (has_died || truth::can_run_elsewhere(&world.cloud, instance));
                let delay = delay_of(&world.cloud.machines[instance.host()]);
                let limit = limit + delay + account.futile_boot;
                account.await_move(can_move && excuse.is_none(), limit, world.now());
            }
            account.has_failed_to_launch |= instance.faults.has(InstanceFault::LaunchFails);
            account.with_decider += 1;
            account.wait(
                truth::has_safe_way(&world.cloud, instance),
                excuse,
                WAIT_MAX + world.cloud.machines[instance.host()].boot_time - BOOT_TIME,
                world.now(),
            );
            if !is_twin_down {
                let doubt = self
                    .history
                    .doubtful_destination(world, id)
                    .map(|_| Excuse::SecondWriter);
                // A request that Nova has lost cannot be told from a slow one for a while.
                let is_lost = instance
                    .lost_at
                    .is_some_and(|at| world.now() - at <= LOST_MAX);
                let doubt = doubt.or(is_lost.then_some(Excuse::SecondWriter));
                let has_moved = twin.is_some_and(|it| it.host() != instance.host())
                    || self.baseline.auditor.strays.contains(id);
                // A guest that has died only in this cloud cannot be compared with its twin.
                let has_failed_again = (has_moved && self.history.was_troubled(instance.host()))
                    || has_died
                    || account.has_failed_to_launch;
                account.fall_behind(
                    excuse
                        .or(doubt)
                        .or(has_failed_again.then_some(Excuse::SecondFailure)),
                    world.now(),
                );
            }
        }
    }

    /// Allows one boot to the guests of each host that is being powered off while it has power, or powered on after
    /// an excuse has kept it off.
    fn allow_boots(&mut self, world: &World) {
        for request in world.calls.iter().map(|call| &call.request) {
            if matches!(request.action, Action::PowerOff { .. }) {
                let machine = &world.cloud.machines[&request.host];
                for id in machine.guests.keys().filter(|_| machine.run != Run::Off) {
                    self.guests.entry(id.clone()).or_default().boot = machine.boot_time;
                }
            } else if matches!(request.action, Action::PowerOn { .. }) {
                let machine = &world.cloud.machines[&request.host];
                for id in machine.guests.keys() {
                    let Some(account) = self.guests.get_mut(id) else {
                        continue;
                    };
                    if account.extra_excused > 0 {
                        account.boot = machine.boot_time;
                    }
                    // Nothing tells a dead feed from a dead BMC, and nothing is evacuated during a boot.
                    if machine.faults.has(HostFault::FeedDead) {
                        account.futile_boot = seconds(world.policy.domain_grace);
                    }
                }
            }
        }
    }

    /// Records that a person has acted on a host.
    pub(super) fn note_person(&mut self, world: &World, host: &str) {
        if world
            .timeline
            .values()
            .flatten()
            .any(|line| *line == format!("{host} power-loss"))
        {
            self.history.taken_over.insert(host.to_owned());
        }
        for (id, account) in &mut self.guests {
            if world
                .cloud
                .nova
                .instances
                .get(id)
                .is_some_and(|it| it.host() == host)
            {
                account.left_to_a_person = account.left_to_a_person.or(account.cause);
            }
        }
    }

    /// Ends the accounts. A person repairs the cloud at `repaired_at`, so guests that are still down stay so until then.
    pub(super) fn finish(
        mut self,
        world: &World,
        repaired_at: Seconds,
        trace: &Trace,
        tally: &mut Tally,
    ) {
        self.finish_baseline(repaired_at);
        let mut problems = self
            .guests
            .iter()
            .filter_map(|(id, it)| Some((id, it.problem.as_ref()?)));
        if let Some((id, problem)) = problems.next() {
            let text = format!("{problem}: {id}{}", migrations_of(world, id));
            if self.fault_count > FAULTS_MAX {
                tally.late_guest(format!("after {} faults, {text}", self.fault_count), trace);
            } else {
                tally.problem(text, trace);
            }
        }
        let guests = &mut tally.guests;
        for (id, account) in &self.guests {
            if account.with_decider + account.without_decider == 0 {
                continue;
            }
            guests.outages += 1;
            guests.with_decider += account.with_decider;
            guests.without_decider += account.without_decider;
            guests.left_without_decider += u64::from(is_down(&self.baseline, id));
            if let Some(cause) = account
                .left_to_a_person
                .or(account.cause.filter(|_| is_down(world, id)))
            {
                *guests.left_to_a_person.entry(cause).or_default() += 1;
            }
            let longest = account.excuses.iter().max_by_key(|(_, seconds)| **seconds);
            if let Some((excuse, _)) = longest.filter(|_| account.is_over_a_limit) {
                *guests.excused.entry(excuse.name()).or_default() += 1;
            }
        }
    }

    /// Runs the baseline until its hosts have booted, since the decider may have been faster than that.
    fn finish_baseline(&mut self, repaired_at: Seconds) {
        while self.baseline.now() < repaired_at {
            let mut machines = self.baseline.cloud.machines.values();
            let is_changing = machines.any(|it| {
                matches!(it.run, Run::Booting { .. })
                    || it.is_compute && it.is_nova_compute_starting && it.reaches_nova()
            });
            let seconds = if is_changing {
                1
            } else {
                repaired_at - self.baseline.now()
            };
            self.baseline.cloud.advance(seconds);
            for (id, account) in &mut self.guests {
                account.without_decider += seconds * Seconds::from(is_down(&self.baseline, id));
            }
        }
    }
}

/// How much longer than usual a host's hardware can make a failover.
fn delay_of(machine: &Machine) -> Seconds {
    let bmc_delay = SLOW_BMC_DELAY * Seconds::from(machine.faults.has(HostFault::BmcSlow));
    bmc_delay + machine.boot_time - BOOT_TIME
}

/// Describes the instance's latest migrations, which may predate the episode's log.
fn migrations_of(world: &World, id: &str) -> String {
    let rows = world
        .cloud
        .nova
        .migrations
        .iter()
        .rev()
        .filter(|it| it.instance == id);
    let describe = |row: &Migration| {
        format!(
            "; {} {} to {}: {}",
            row.kind,
            row.id,
            row.destination.as_deref().unwrap_or("no host"),
            row.status
        )
    };
    rows.take(3).map(describe).collect()
}

fn is_down(world: &World, id: &str) -> bool {
    let instance = world.cloud.nova.instances.get(id);
    instance.is_some_and(|it| it.owner.intent == Intent::Runs && !truth::works(&world.cloud, it))
}

impl Account {
    /// Starts the comparison again once an outage is over, so that it counts neither for nor against the next.
    fn separate_outages(&mut self, is_down_in_either: bool) {
        self.worked = if is_down_in_either {
            0
        } else {
            self.worked + 1
        };
        if self.worked == OUTAGE_OVER_AFTER {
            self.extra_earlier = self.with_decider - self.without_decider;
            self.extra_excused = 0;
        }
    }

    /// Counts a second in which the guest is down after a lone fault.
    fn await_move(&mut self, can_move: bool, limit: Seconds, now: Seconds) {
        self.could_move_for = if can_move { self.could_move_for + 1 } else { 0 };
        if self.could_move_for > limit {
            self.problem.get_or_insert_with(|| {
                format!("Slow: at {now}, a guest has waited for {limit} s after a lone fault")
            });
        }
    }

    /// Counts a second in which the guest is down.
    fn wait(&mut self, has_safe_way: bool, excuse: Option<Excuse>, limit: Seconds, now: Seconds) {
        if !has_safe_way {
            (self.waited, self.waited_unexcused) = (0, 0);
            self.cause = Some("no host could safely run the guest");
            return;
        }
        self.waited += 1;
        self.waited_unexcused += 1;
        self.cause =
            Some(excuse.map_or("the decider was still within its ten minutes", Excuse::name));
        if let Some(excuse) = excuse {
            self.waited_unexcused = 0;
            *self.excuses.entry(excuse).or_default() += 1;
        }
        self.is_over_a_limit |= self.waited > limit;
        if self.waited_unexcused > limit {
            self.problem.get_or_insert_with(|| {
                format!("Late: at {now}, a guest could have run for {limit} s")
            });
        }
    }

    /// Counts a second in which the guest is down, and would work without the decider.
    fn fall_behind(&mut self, excuse: Option<Excuse>, now: Seconds) {
        if let Some(excuse) = excuse {
            self.extra_excused += 1;
            *self.excuses.entry(excuse).or_default() += 1;
        }
        let (extra, limit) = (
            self.with_decider - self.without_decider - self.extra_earlier,
            EXTRA_MAX + self.boot,
        );
        self.is_over_a_limit |= extra > limit;
        if extra - self.extra_excused > limit {
            self.problem.get_or_insert_with(|| format!("Worse: at {now}, a guest is down for over {limit} s longer than without the decider"));
        }
    }
}
