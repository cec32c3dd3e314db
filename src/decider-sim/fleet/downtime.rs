//! Checks that the decider does not leave guests down for too long.
//!
//! Each episode (a burst of faults) also runs in the *baseline*, a copy of the cloud that has the same faults but no
//! decider. Every second, this module finds the guests that are down in either cloud, looks for an [`Excuse`] (an
//! accepted reason for waiting), and applies the three time limits of `downtime_rules.rs`.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Action, Migration};

use super::downtime_rules::{Findings, LateRule, SlowRule, WorseRule};
use super::excuses::{self, Excuse};
use super::history::History;
use super::mix::Fault;
use super::tally::{GuestTally, Tally};
use super::{second_writer, truth};
use crate::world::faults::InstanceFault;
use crate::world::machine::{Machine, Run};
use crate::world::nova::Instance;
use crate::world::nova_state::Intent;
use crate::world::trace::Trace;
use crate::world::{Seconds, World};

/// The most faults and acts in one episode for which a broken rule is reported as a problem. With more, the guest is
/// only tallied as late, because the decider is not meant to have a rule for every such coincidence.
const FAULTS_MAX: usize = 2;
/// How long the decider may take to notice that Nova has lost an evacuation request, and to repeat it.
const LOST_REQUEST_GRACE: Seconds = 150;
/// The same if Nova shows no target for that request, which may only be waiting for the broker.
const UNPLACED_REQUEST_GRACE: Seconds = 330;
/// How long a crashed guest must run to count as recovered. If it is down again sooner, that is still the same crash.
const RUNNING_MIN: Seconds = 30;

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
    single_fault_limit: Option<Seconds>,
}

/// The downtime of one guest in one episode.
#[derive(Debug, Default)]
struct GuestDowntime {
    worse: WorseRule,
    late: LateRule,
    slow: SlowRule,
    findings: Findings,
    /// The last second in which the guest was down because of its own crash, and not a failure of its host.
    down_from_crash_at: Option<Seconds>,
    /// The times at which it was launched again after a crash.
    restarts: BTreeSet<Seconds>,
    /// Whether the fault `launch-fails` was active at any time while the guest was down.
    has_failed_to_launch: bool,
    /// The hosts on which it has been down.
    hosts_while_down: BTreeSet<String>,
    /// Why it is down now.
    cause: Option<&'static str>,
    /// Why it was down when the operator first acted on its host.
    cause_when_operator_acted: Option<&'static str>,
}

impl Downtime {
    pub(super) fn new(world: &World, faults: &[(Seconds, Fault)]) -> Self {
        let fault_count = faults.iter().map(|(_, fault)| 1 + fault.act_count).sum();
        let single_fault_limit = match faults {
            [(_, fault)] if fault.act_count == 0 => fault.kind.downtime_limit,
            _ => None,
        };
        Downtime {
            fault_count,
            single_fault_limit,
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
            // The trace records that as `n01 closed abandoned`.
            if let Some(host) = fact.strip_suffix(" closed abandoned") {
                self.history.taken_over.insert(host.to_owned());
            }
        }
        self.facts_read = trace.facts.len();
    }

    /// Counts one second of an instance in both clouds, and applies the rules if its guest is down.
    fn observe_guest(&mut self, world: &World, id: &str, instance: &Instance) {
        let baseline = &self.baseline.cloud;
        // A guest counts as down only while its owner wants it to run in both clouds.
        let (is_down, is_down_in_baseline) = match baseline.nova.instances.get(id) {
            Some(counterpart) if is_wanted(counterpart) && is_wanted(instance) => (
                !truth::works(&world.cloud, instance),
                !truth::works(baseline, counterpart),
            ),
            _ => (false, false),
        };
        let is_down_in_either = is_down || is_down_in_baseline;
        if is_down_in_either && !self.guests.contains_key(id) {
            self.guests.insert(id.to_owned(), GuestDowntime::default());
        }
        let Some(guest) = self.guests.get_mut(id) else {
            return;
        };
        guest.worse.count_second(is_down, is_down_in_baseline);
        guest.note_restart(instance);
        if !is_down {
            guest.stop_waiting();
            return;
        }

        guest.has_failed_to_launch |= instance.faults.has(InstanceFault::LaunchFails);
        guest.note_crash(world, instance);
        let has_just_arrived = !guest.hosts_while_down.contains(instance.host());
        if has_just_arrived {
            guest.hosts_while_down.insert(instance.host().to_owned());
        }
        let excuse = find_excuse(&self.history, world, instance, guest, has_just_arrived);

        if let Some(limit) = self.single_fault_limit {
            guest.apply_slow_rule(world, instance, excuse, limit);
        }
        guest.apply_late_rule(world, instance, excuse);
        if !is_down_in_baseline {
            let excuse = excuse.or_else(|| {
                excuse_for_falling_behind(&self.history, world, &self.baseline, id, guest)
            });
            guest.worse.check(excuse, world.now(), &mut guest.findings);
        }
    }

    /// Extends the time limits of guests that must wait for their host to boot through no fault of the decider.
    fn allow_boots(&mut self, world: &World) {
        for call in &world.calls {
            let host = &call.request.host;
            match call.request.action {
                Action::PowerOff { .. } => self.allow_for_power_off(&world.cloud.machines[host]),
                Action::PowerOn { .. } => self.allow_for_power_on(world, host),
                _ => {}
            }
        }
    }

    /// A host that the decider powers off must boot again, which it need not do in the baseline.
    fn allow_for_power_off(&mut self, machine: &Machine) {
        if machine.run == Run::Off {
            return;
        }
        for id in machine.guests.keys() {
            let guest = self.guests.entry(id.clone()).or_default();
            guest.worse.boot_allowance = machine.boot_time;
        }
    }

    fn allow_for_power_on(&mut self, world: &World, host: &str) {
        let machine = &world.cloud.machines[host];
        for id in machine.guests.keys() {
            let Some(guest) = self.guests.get_mut(id) else {
                continue;
            };
            // The host was kept off for an accepted reason, so it could not boot earlier.
            if guest.worse.has_excused_downtime() {
                guest.worse.boot_allowance = machine.boot_time;
            }
        }
    }

    /// Records that the simulated operator has acted on a host, and why each of its guests was down at that time. If
    /// the operator is about to switch the host off, it counts as taken over from the decider.
    pub(super) fn note_operator_action(&mut self, world: &World, host: &str) {
        let power_off_line = format!("{host} switched-off");
        let mut scheduled_lines = world.timeline.values().flatten();
        if scheduled_lines.any(|line| *line == power_off_line) {
            self.history.taken_over.insert(host.to_owned());
        }
        for (id, guest) in &mut self.guests {
            let is_on_host = world.cloud.nova.host_of(id) == Some(host);
            if is_on_host && guest.cause_when_operator_acted.is_none() {
                guest.cause_when_operator_acted = guest.cause;
            }
        }
    }

    /// Reports the first broken rule, and adds each guest's downtime to the tally. A person is assumed to repair the
    /// baseline at `repaired_at`, so a guest that is still down counts as down until then.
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
            .find_map(|(id, guest)| Some((id, guest.findings.violation.as_ref()?)));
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
            if guest.worse.down_with_decider + guest.worse.down_without_decider == 0 {
                continue;
            }
            guests.outages += 1;
            guests.with_decider += guest.worse.down_with_decider;
            guests.without_decider += guest.worse.down_without_decider;
            if is_down(&self.baseline, id) {
                guests.left_without_decider += 1;
            }
            let mut cause = guest.cause_when_operator_acted;
            if cause.is_none() && is_down(world, id) {
                cause = guest.cause;
            }
            if let Some(cause) = cause {
                *guests.left_to_a_person.entry(cause).or_default() += 1;
            }
            if let Some(excuse) = guest.findings.main_excuse() {
                *guests.excused.entry(excuse.name()).or_default() += 1;
            }
        }
    }

    /// Runs the baseline on to `repaired_at`, since the episode may have ended while its guests were down. It advances
    /// second by second while a host is starting, and then jumps over the rest, in which nothing changes.
    fn finish_baseline(&mut self, repaired_at: Seconds) {
        while self.baseline.now() < repaired_at {
            let mut machines = self.baseline.cloud.machines.values();
            let is_changing = machines.any(is_starting);
            let seconds = if is_changing {
                1
            } else {
                repaired_at - self.baseline.now()
            };
            self.baseline.cloud.advance(seconds);
            for (id, guest) in &mut self.guests {
                if is_down(&self.baseline, id) {
                    guest.worse.down_without_decider += seconds;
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
    if let Some(excuse) = excuses::find(history, world, instance, &guest.hosts_while_down) {
        return Some(excuse);
    }
    let host = instance.host();
    // Nova shows the new host a second after the rebuild, by when that host may have failed.
    let has_arrived_on_failed_host = has_just_arrived && !world.cloud.machines[host].is_working();
    let has_host_just_failed = history.host(host).has_just_failed || has_arrived_on_failed_host;
    let has_host_failed_again = has_host_just_failed && guest.late.is_waiting();
    if has_host_failed_again || guest.has_used_its_restarts(world) {
        return Some(Excuse::SecondFailure);
    }
    None
}

/// Returns a further excuse that applies only to the rule Worse, for a guest that is down only with the decider.
fn excuse_for_falling_behind(
    history: &History,
    world: &World,
    baseline: &World,
    id: &str,
    guest: &GuestDowntime,
) -> Option<Excuse> {
    let instance = &world.cloud.nova.instances[id];
    // A request that Nova has lost cannot be told from a slow one for a while.
    let mut records = world.cloud.nova.migrations.iter();
    let has_target = records
        .rfind(|record| record.instance == id)
        .is_some_and(|record| record.destination.is_some());
    let grace = if has_target {
        LOST_REQUEST_GRACE
    } else {
        UNPLACED_REQUEST_GRACE
    };
    let is_lost = instance.lost_at.is_some_and(|at| world.now() - at <= grace);
    if is_lost || second_writer::suspected_destination(history, world, id).is_some() {
        return Some(Excuse::SecondWriter);
    }

    // The two clouds cannot be compared if a further fault has hit the guest in only one of them.
    let baseline_host = baseline.cloud.nova.host_of(id);
    let has_moved = baseline_host.is_some_and(|host| host != instance.host())
        || baseline.auditor.strays.contains(id);
    let has_new_host_failed = has_moved && history.host(instance.host()).latest_outage.is_some();
    if has_new_host_failed || guest.has_crashed() || guest.has_failed_to_launch {
        return Some(Excuse::SecondFailure);
    }
    None
}

/// Whether a host is booting, or its nova-compute is starting.
fn is_starting(machine: &Machine) -> bool {
    let is_service_starting =
        machine.is_compute && machine.is_nova_compute_starting && machine.reaches_nova();
    matches!(machine.run, Run::Booting { .. }) || is_service_starting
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
    fn has_crashed(&self) -> bool {
        self.down_from_crash_at.is_some()
    }

    /// Records, for a second in which the guest is down, whether a crash of its own is the reason.
    fn note_crash(&mut self, world: &World, instance: &Instance) {
        let now = world.now();
        let machine = &world.cloud.machines[instance.host()];
        let is_crashed = machine.crashed.contains_key(&instance.server.id);
        let is_still_same_crash = self
            .down_from_crash_at
            .is_some_and(|at| now - at <= RUNNING_MIN);
        self.down_from_crash_at = if is_crashed || is_still_same_crash {
            Some(now)
        } else {
            None
        };
    }

    /// Records a launch that followed a crash of the guest.
    fn note_restart(&mut self, instance: &Instance) {
        if let Some(down_at) = self.down_from_crash_at
            && let Some(launched_at) = instance.owner.launched_at
            && launched_at >= down_at
        {
            self.restarts.insert(launched_at);
        }
    }

    fn has_used_its_restarts(&self, world: &World) -> bool {
        self.has_crashed() && self.restarts.len() >= world.policy.crash_restarts_per_hour as usize
    }

    fn stop_waiting(&mut self) {
        self.late.reset_clock();
        self.slow.reset_clock();
        self.cause = None;
    }

    /// The clock of the rule Slow runs while the guest could be restarted or evacuated, and has no excuse.
    fn apply_slow_rule(
        &mut self,
        world: &World,
        instance: &Instance,
        excuse: Option<Excuse>,
        limit: Seconds,
    ) {
        let cloud = &world.cloud;
        let has_a_host = self.has_crashed() || truth::can_run_elsewhere(cloud, instance);
        if has_a_host && truth::has_api(cloud, instance) && excuse.is_none() {
            let machine = &cloud.machines[instance.host()];
            self.slow
                .check(machine, limit, cloud.now, &mut self.findings);
        } else {
            self.slow.reset_clock();
        }
    }

    /// The clock of the rule Late runs while there is a safe way to run the guest. This also updates `cause`.
    fn apply_late_rule(&mut self, world: &World, instance: &Instance, excuse: Option<Excuse>) {
        let cloud = &world.cloud;
        if !truth::has_safe_way(cloud, instance) {
            self.late.reset_clock();
            self.cause = Some("no host could safely run the guest");
            return;
        }
        self.cause = Some(match excuse {
            Some(excuse) => excuse.name(),
            None => "the decider was still within its ten minutes",
        });
        let machine = &cloud.machines[instance.host()];
        self.late
            .check(machine, excuse, cloud.now, &mut self.findings);
    }
}
