//! Checks that the decider does not leave guests down for too long.
//!
//! Each episode (a burst of faults) also runs in the *baseline*, a copy of the cloud that has the same faults but no
//! decider. A guest's *twin* is the same instance in the baseline. Three rules are checked every second, each named for
//! its violation:
//!
//! - **Worse:** a guest may be down at most 2 min longer than its twin, plus one boot if its running host had to be
//!   powered off.
//! - **Late:** once there is a safe way to run a guest, it must run within 10 min.
//! - **Slow:** after a *lone* fault, which nothing else coincides with, a guest that could be evacuated or restarted
//!   must run within the limit that `kinds.rs` gives for that kind of fault.
//!
//! An [`Excuse`] is an accepted reason for waiting, such as an outage of Nova. A second that has one counts against no
//! rule, and restarts the clocks of Late and Slow.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Action, Migration};

use super::excuses::{Excuse, History};
use super::mix::Fault;
use super::tally::{GuestTally, Tally};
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
/// The most faults and acts in one episode for which a broken rule is reported as a problem. With more, the guest is
/// only tallied as late, because the decider is not meant to have a rule for every such coincidence.
const FAULTS_MAX: usize = 2;
/// How long the decider may take to notice that Nova has lost an evacuation request, and to repeat it.
const LOST_MAX: Seconds = 150;
/// How long a crashed guest must run to count as recovered. If it is down again sooner, that is still the same crash.
const RUNNING_MIN: Seconds = 30;
/// An outage is over once the guest has worked for this long with and without the decider.
const OUTAGE_OVER_AFTER: Seconds = 120;

/// Follows the downtime of every guest during one episode.
pub(super) struct Downtime {
    /// The same cloud and timeline without a decider.
    baseline: World,
    history: History,
    guests: BTreeMap<String, GuestDowntime>,
    /// How many entries of the trace's `facts` have been searched for abandoned incidents.
    facts_read: usize,
    /// The number of faults in the episode, plus the acts (requests of tenants and administrators) around them.
    fault_count: usize,
    /// The time limit of the rule Slow. It is set only if the episode has a single fault, no acts, and the fault's kind
    /// has a limit.
    lone_limit: Option<Seconds>,
}

/// The downtime of one guest in one episode.
#[derive(Debug, Default)]
struct GuestDowntime {
    /// The seconds for which the guest was down in the cloud with the decider.
    with_decider: Seconds,
    /// The seconds for which it was down in the baseline.
    without_decider: Seconds,
    /// The part of `with_decider - without_decider` that has an excuse.
    extra_excused: Seconds,
    /// The part of `with_decider - without_decider` that belongs to earlier outages.
    extra_in_earlier_outages: Seconds,
    /// For how long the guest has worked in both clouds.
    worked_in_both_for: Seconds,
    /// When the guest last died by a fault of its own, or was still down from that.
    died_at: Option<Seconds>,
    /// Whether the fault `launch-fails` was active at any time while the guest was down.
    has_failed_to_launch: bool,
    /// When it was launched again after it had died.
    restarts: BTreeSet<Seconds>,
    /// For how long it could have been evacuated or restarted, without an excuse.
    movable_for: Seconds,
    /// The hosts on which it has been down.
    hosts_while_down: BTreeSet<String>,
    /// Extra time for the rule Worse: one boot of its host, if the decider had to switch that host off or on.
    boot_allowance: Seconds,
    /// Extra time for the rule Slow, if the decider has tried to switch on a host that has no power.
    futile_boot_allowance: Seconds,
    /// For how long there has been a safe way to run it.
    waited: Seconds,
    /// The part of `waited` since the last second that had an excuse.
    waited_unexcused: Seconds,
    /// How many seconds were counted under each excuse.
    excuses: BTreeMap<Excuse, Seconds>,
    /// Whether the guest has passed the limit of the rule Late or Worse, with or without an excuse.
    is_over_a_limit: bool,
    /// Why it is down now.
    cause: Option<&'static str>,
    /// Why it was down when a person first acted on its host.
    left_to_a_person: Option<&'static str>,
    /// The first violation of a rule.
    problem: Option<String>,
}

impl Downtime {
    pub(super) fn new(world: &World, faults: &[(Seconds, Fault)]) -> Self {
        let fault_count = faults.iter().map(|(_, fault)| 1 + fault.act_count).sum();
        let lone_limit = match faults {
            [(_, fault)] if fault.act_count == 0 => fault.kind.downtime_limit,
            _ => None,
        };
        Downtime {
            fault_count,
            lone_limit,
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
        self.note_abandoned_incidents(trace);
        self.allow_boots(world);
        for (id, instance) in &world.cloud.nova.instances {
            self.observe_guest(world, id, instance);
        }
    }

    /// An operator who abandons an incident takes its host over from the decider.
    fn note_abandoned_incidents(&mut self, trace: &Trace) {
        for (_, fact) in &trace.facts[self.facts_read..] {
            if let Some(host) = fact.strip_suffix(" closed abandoned") {
                self.history.taken_over.insert(host.to_owned());
            }
        }
        self.facts_read = trace.facts.len();
    }

    /// Compares one guest with its twin, which is the same instance in the baseline.
    fn observe_guest(&mut self, world: &World, id: &str, instance: &Instance) {
        let cloud = &world.cloud;
        let baseline = &self.baseline.cloud;
        // A guest counts as down only while its owner wants it to run in both clouds.
        let twin = baseline.nova.instances.get(id);
        let (is_down, is_twin_down) = match twin {
            Some(twin) if is_wanted(twin) && is_wanted(instance) => (
                !truth::works(cloud, instance),
                !truth::works(baseline, twin),
            ),
            _ => (false, false),
        };
        if (is_down || is_twin_down) && !self.guests.contains_key(id) {
            self.guests.insert(id.to_owned(), GuestDowntime::default());
        }
        let Some(guest) = self.guests.get_mut(id) else {
            return;
        };
        if is_twin_down {
            guest.without_decider += 1;
        }
        guest.note_restart(instance);
        guest.separate_outages(is_down || is_twin_down);
        if !is_down {
            guest.stop_waiting();
            return;
        }
        guest.with_decider += 1;
        guest.has_failed_to_launch |= instance.faults.has(InstanceFault::LaunchFails);

        let machine = &cloud.machines[instance.host()];
        guest.note_death(machine.crashed.contains_key(id), cloud.now);
        let has_just_arrived = !guest.hosts_while_down.contains(instance.host());
        if has_just_arrived {
            guest.hosts_while_down.insert(instance.host().to_owned());
        }
        let excuse = find_excuse(&self.history, world, instance, guest, has_just_arrived);

        // The rule Slow.
        if let Some(limit) = self.lone_limit {
            let can_move = truth::has_api(cloud, instance)
                && (guest.has_died() || truth::can_run_elsewhere(cloud, instance));
            let limit = limit + hardware_delay(machine) + guest.futile_boot_allowance;
            guest.check_slow(can_move && excuse.is_none(), limit, cloud.now);
        }

        // The rule Late. A host that boots more slowly than the standard `BOOT_TIME` gets the difference added.
        let limit = WAIT_MAX + machine.boot_time - BOOT_TIME;
        guest.check_late(
            truth::has_safe_way(cloud, instance),
            excuse,
            limit,
            cloud.now,
        );

        // The rule Worse.
        if !is_twin_down {
            let excuse = excuse.or_else(|| {
                excuse_for_falling_behind(&self.history, world, &self.baseline, id, guest)
            });
            guest.check_worse(excuse, cloud.now);
        }
    }

    /// Extends the time limits of guests that must wait for their host to boot through no fault of the decider. That
    /// applies when the decider powers off a host that still has power, and when it powers on a host whose guests' wait
    /// was excused.
    fn allow_boots(&mut self, world: &World) {
        for request in world.calls.iter().map(|call| &call.request) {
            if matches!(request.action, Action::PowerOff { .. }) {
                let machine = &world.cloud.machines[&request.host];
                if machine.run == Run::Off {
                    continue;
                }
                for id in machine.guests.keys() {
                    self.guests.entry(id.clone()).or_default().boot_allowance = machine.boot_time;
                }
            } else if matches!(request.action, Action::PowerOn { .. }) {
                let machine = &world.cloud.machines[&request.host];
                for id in machine.guests.keys() {
                    let Some(guest) = self.guests.get_mut(id) else {
                        continue;
                    };
                    if guest.extra_excused > 0 {
                        guest.boot_allowance = machine.boot_time;
                    }
                    // The decider cannot distinguish a dead power feed from a dead BMC, and evacuates nothing while it
                    // waits for the boot.
                    if machine.faults.has(HostFault::FeedDead) {
                        guest.futile_boot_allowance = seconds(world.policy.domain_grace);
                    }
                }
            }
        }
    }

    /// Records that the simulated operator has acted on a host, and why each of its guests was down at that time. If
    /// the operator is about to switch the host off, it counts as taken over from the decider.
    pub(super) fn note_person(&mut self, world: &World, host: &str) {
        let power_off = format!("{host} power-loss");
        let mut scheduled = world.timeline.values().flatten();
        if scheduled.any(|line| *line == power_off) {
            self.history.taken_over.insert(host.to_owned());
        }
        for (id, guest) in &mut self.guests {
            if world.cloud.nova.host_of(id) == Some(host) {
                guest.left_to_a_person = guest.left_to_a_person.or(guest.cause);
            }
        }
    }

    /// Reports the first broken rule, and adds each guest's downtime to the tally. A person is assumed to repair the
    /// baseline at `repaired_at`, so a twin that is still down counts as down until then.
    pub(super) fn finish(
        mut self,
        world: &World,
        repaired_at: Seconds,
        trace: &Trace,
        tally: &mut Tally,
    ) {
        self.finish_baseline(repaired_at);
        self.report_first_problem(world, trace, tally);
        self.count_outages(world, &mut tally.guests);
    }

    fn report_first_problem(&self, world: &World, trace: &Trace, tally: &mut Tally) {
        let first_problem = self
            .guests
            .iter()
            .find_map(|(id, guest)| Some((id, guest.problem.as_ref()?)));
        if let Some((id, problem)) = first_problem {
            let text = format!("{problem}: {id}{}", describe_migrations(world, id));
            if self.fault_count > FAULTS_MAX {
                tally.late_guest(format!("after {} faults, {text}", self.fault_count), trace);
            } else {
                tally.problem(text, trace);
            }
        }
    }

    fn count_outages(&self, world: &World, guests: &mut GuestTally) {
        for (id, guest) in &self.guests {
            if guest.with_decider + guest.without_decider == 0 {
                continue;
            }
            guests.outages += 1;
            guests.with_decider += guest.with_decider;
            guests.without_decider += guest.without_decider;
            if is_down(&self.baseline, id) {
                guests.left_without_decider += 1;
            }
            let mut cause = guest.left_to_a_person;
            if cause.is_none() && is_down(world, id) {
                cause = guest.cause;
            }
            if let Some(cause) = cause {
                *guests.left_to_a_person.entry(cause).or_default() += 1;
            }
            let longest = guest.excuses.iter().max_by_key(|(_, seconds)| **seconds);
            if guest.is_over_a_limit
                && let Some((excuse, _)) = longest
            {
                *guests.excused.entry(excuse.name()).or_default() += 1;
            }
        }
    }

    /// Runs the baseline on to `repaired_at`, since the episode may have ended while twins were still down. It advances
    /// second by second while a host is starting, and then jumps over the rest, in which nothing changes.
    fn finish_baseline(&mut self, repaired_at: Seconds) {
        while self.baseline.now() < repaired_at {
            let mut machines = self.baseline.cloud.machines.values();
            let is_changing = machines.any(|machine| {
                let is_starting = machine.is_compute
                    && machine.is_nova_compute_starting
                    && machine.reaches_nova();
                matches!(machine.run, Run::Booting { .. }) || is_starting
            });
            let seconds = if is_changing {
                1
            } else {
                repaired_at - self.baseline.now()
            };
            self.baseline.cloud.advance(seconds);
            for (id, guest) in &mut self.guests {
                if is_down(&self.baseline, id) {
                    guest.without_decider += seconds;
                }
            }
        }
    }
}

/// Returns the excuse, if any, for a guest that is down in this second. `has_just_arrived` means that it has not been
/// down on its current host before.
fn find_excuse(
    history: &History,
    world: &World,
    instance: &Instance,
    guest: &GuestDowntime,
    has_just_arrived: bool,
) -> Option<Excuse> {
    if let Some(excuse) = history.excuse(world, instance, &guest.hosts_while_down) {
        return Some(excuse);
    }
    let host = instance.host();
    // Nova shows the new host a second after the rebuild, by when that host may have failed.
    let has_arrived_on_failed_host = has_just_arrived && !world.cloud.machines[host].is_working();
    let has_host_just_failed = history.has_just_failed(host) || has_arrived_on_failed_host;
    let has_host_failed_again = has_host_just_failed && guest.waited > 0;
    if has_host_failed_again || guest.has_used_its_restarts(world) {
        return Some(Excuse::SecondFailure);
    }
    None
}

/// Returns a further excuse that applies only to the rule Worse, for a guest that is down while its twin works.
fn excuse_for_falling_behind(
    history: &History,
    world: &World,
    baseline: &World,
    id: &str,
    guest: &GuestDowntime,
) -> Option<Excuse> {
    let instance = &world.cloud.nova.instances[id];
    // A request that Nova has lost cannot be told from a slow one for a while.
    let is_lost = instance
        .lost_at
        .is_some_and(|at| world.now() - at <= LOST_MAX);
    if is_lost || history.doubtful_destination(world, id).is_some() {
        return Some(Excuse::SecondWriter);
    }

    let twin_host = baseline.cloud.nova.host_of(id);
    let has_moved = twin_host.is_some_and(|host| host != instance.host())
        || baseline.auditor.strays.contains(id);
    let has_new_host_failed = has_moved && history.was_troubled(instance.host());
    // A guest that has died only in this cloud cannot be compared with its twin.
    if has_new_host_failed || guest.has_died() || guest.has_failed_to_launch {
        return Some(Excuse::SecondFailure);
    }
    None
}

/// How much longer than usual a host's hardware can make a failover.
fn hardware_delay(machine: &Machine) -> Seconds {
    let bmc_delay = if machine.faults.has(HostFault::BmcSlow) {
        SLOW_BMC_DELAY
    } else {
        0
    };
    bmc_delay + machine.boot_time - BOOT_TIME
}

/// Describes the instance's latest migrations, which may predate the episode's log.
fn describe_migrations(world: &World, id: &str) -> String {
    let rows = world
        .cloud
        .nova
        .migrations
        .iter()
        .rev()
        .filter(|row| row.instance == id);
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
    instance.is_some_and(|instance| is_wanted(instance) && !truth::works(&world.cloud, instance))
}

/// Whether the instance's owner wants it to run.
fn is_wanted(instance: &Instance) -> bool {
    instance.owner.intent == Intent::Runs
}

impl GuestDowntime {
    fn has_died(&self) -> bool {
        self.died_at.is_some()
    }

    /// Records whether a guest that is down has died by a fault of its own.
    fn note_death(&mut self, has_crashed: bool, now: Seconds) {
        let died_recently = self.died_at.is_some_and(|at| now - at <= RUNNING_MIN);
        self.died_at = (has_crashed || died_recently).then_some(now);
    }

    /// Records a launch that followed the guest's death.
    fn note_restart(&mut self, instance: &Instance) {
        if let Some(died_at) = self.died_at
            && let Some(launched_at) = instance.owner.launched_at
            && launched_at >= died_at
        {
            self.restarts.insert(launched_at);
        }
    }

    fn has_used_its_restarts(&self, world: &World) -> bool {
        self.has_died() && self.restarts.len() >= world.policy.crash_restarts_per_hour as usize
    }

    /// Counts a second in which the guest is not down.
    fn stop_waiting(&mut self) {
        self.waited = 0;
        self.waited_unexcused = 0;
        self.movable_for = 0;
        self.cause = None;
    }

    /// Restarts the comparison with the baseline once an outage is over, so that one outage does not affect how the
    /// next is judged.
    fn separate_outages(&mut self, is_down_in_either: bool) {
        self.worked_in_both_for = if is_down_in_either {
            0
        } else {
            self.worked_in_both_for + 1
        };
        if self.worked_in_both_for == OUTAGE_OVER_AFTER {
            self.extra_in_earlier_outages = self.with_decider - self.without_decider;
            self.extra_excused = 0;
        }
    }

    /// Applies the rule Slow to a second in which the guest is down after a lone fault.
    fn check_slow(&mut self, can_move: bool, limit: Seconds, now: Seconds) {
        self.movable_for = if can_move { self.movable_for + 1 } else { 0 };
        if self.movable_for > limit {
            self.problem.get_or_insert_with(|| {
                format!("Slow: at {now}, a guest has waited for {limit} s after a lone fault")
            });
        }
    }

    /// Applies the rule Late to a second in which the guest is down.
    fn check_late(
        &mut self,
        has_safe_way: bool,
        excuse: Option<Excuse>,
        limit: Seconds,
        now: Seconds,
    ) {
        if !has_safe_way {
            self.waited = 0;
            self.waited_unexcused = 0;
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

    /// Applies the rule Worse to a second in which the guest is down, and would work without the decider.
    fn check_worse(&mut self, excuse: Option<Excuse>, now: Seconds) {
        if let Some(excuse) = excuse {
            self.extra_excused += 1;
            *self.excuses.entry(excuse).or_default() += 1;
        }
        let extra = self.with_decider - self.without_decider - self.extra_in_earlier_outages;
        let limit = EXTRA_MAX + self.boot_allowance;
        self.is_over_a_limit |= extra > limit;
        if extra - self.extra_excused > limit {
            self.problem.get_or_insert_with(|| {
                format!("Worse: at {now}, a guest is down for over {limit} s longer than without the decider")
            });
        }
    }
}
