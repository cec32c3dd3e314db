//! Decides how many evacuations may be in progress. The number grows with the healthy targets, shrinks while Nova is
//! slow or refuses requests, and is shared by the failed hosts of a cell.
//!
//! Each evacuation in progress takes one *slot* of the budget.

use std::collections::BTreeMap;
use std::time::Duration;

use super::instances::LOST_AFTER;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Incident, Instance, InstanceState as State, Timer, seconds};

/// What one target adds to the budget. It is Nova's default for `max_concurrent_builds`, which evacuations bypass.
const PER_TARGET: usize = 10;

/// The budget of a large cloud.
const BUDGET_MAX: usize = 120;

/// The budget once this many evacuations are slow or have just been unsuccessful.
const REDUCED_BUDGET: usize = 8;

/// How many requests may await Nova's answer. More would only queue in its API, and lose their order there.
const UNANSWERED_MAX: usize = 8;

/// How many evacuations one host may have to rebuild at once. The scheduler sends a whole burst to the emptiest host,
/// so each one that has no target yet counts too. With many more, libvirtd drops Nova's connection.
const ONE_TARGET_MAX: usize = 20;

/// An evacuation is slow after this time. A refusal or failure counts for as long.
const SLOW_AFTER: Duration = seconds(30);

/// How long a refused request keeps its slot, so that an overloaded Nova is not offered every instance in turn.
const REFUSAL_TIME: Duration = seconds(3);

/// Returns how many more evacuations the incident may request now.
///
/// If `parallel_evacuations` is set, that is the only limit. Otherwise the tightest of three applies: the evacuations
/// in progress, the requests that Nova has not answered, and the evacuations that could land on one target.
pub(crate) fn free_slots(
    turn: &Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> usize {
    let own = Load::count(&[incident], turn.timer);
    let fixed_limit = turn.case.policy.parallel_evacuations as usize;
    if fixed_limit > 0 {
        return fixed_limit.saturating_sub(own.in_progress);
    }

    let incidents = incidents_in_cell(turn, incident);
    let cell = Load::count(&incidents, turn.timer);
    let budget = if cell.slow_or_unsuccessful >= REDUCED_BUDGET {
        REDUCED_BUDGET
    } else {
        healthy_targets(turn, host_instances).max(1) * PER_TARGET
    };
    // At worst, the scheduler sends every evacuation that has no target yet to the target that is busiest already.
    let busiest_target_load = cell.by_target.values().copied().max().unwrap_or(0);
    let unscheduled_max = ONE_TARGET_MAX.saturating_sub(busiest_target_load);

    // The failed hosts of a cell share each limit equally, while they have instances waiting.
    let waiting_incidents = incidents
        .iter()
        .filter(|incident| incident.any_instance(Instance::is_planned_without_hold));
    let hosts = waiting_incidents.count().max(1);

    let left_in_budget = slots_left(budget, hosts, own.slots_taken(), cell.slots_taken());
    let left_in_api = slots_left(UNANSWERED_MAX, hosts, own.unanswered, cell.unanswered);
    let left_on_one_target = slots_left(unscheduled_max, hosts, own.unscheduled, cell.unscheduled);
    left_in_budget.min(left_in_api).min(left_on_one_target)
}

/// Returns `incident`, and the other incidents that evacuate a host of the same cell or a host that is not known.
fn incidents_in_cell<'a>(turn: &'a Turn<'_>, incident: &'a Incident) -> Vec<&'a Incident> {
    let own_cell = &turn.case.host.hosting.cell;
    let mut incidents = Vec::new();
    for other in turn.other_incidents.values() {
        if !other.is_evacuating() {
            continue;
        }
        let host = turn.facts.hosts.get(&other.host);
        if host.is_none_or(|host| host.hosting.cell == *own_cell) {
            incidents.push(other);
        }
    }
    incidents.push(incident);
    incidents
}

/// Returns what one host may still use of a shared limit: the rest of its share, but no more than the cell has left.
/// For example, if two hosts share a limit of 20, and this one uses 4 and the other 13, then 3 are left.
fn slots_left(
    limit: usize,
    sharing_hosts: usize,
    used_by_host: usize,
    used_by_cell: usize,
) -> usize {
    let left_of_share = limit.div_ceil(sharing_hosts).saturating_sub(used_by_host);
    let left_in_cell = limit.saturating_sub(used_by_cell);
    left_of_share.min(left_in_cell)
}

/// Counts the healthy targets, up to the number that gives `BUDGET_MAX`. One without an agent is taken to be healthy.
/// One with an `excuse` does not count: it is in maintenance, or has announced a reboot or power-off.
fn healthy_targets(turn: &Turn<'_>, host_instances: HostInstances<'_>) -> usize {
    let hosts = host_instances
        .candidates()
        .all()
        .map(|target| turn.facts.hosts.get(&target.agent));
    let healthy =
        hosts.filter(|host| host.is_none_or(|host| host.is_healthy() && host.excuse.is_none()));
    healthy.take(BUDGET_MAX / PER_TARGET).count()
}

/// Counts of evacuations.
#[derive(Default)]
struct Load {
    /// The evacuations that are requested or moving, and younger than `LOST_AFTER`.
    in_progress: usize,
    /// Those in progress that Nova's API has not answered.
    unanswered: usize,
    /// Those in progress that have no target yet.
    unscheduled: usize,
    /// The refused requests that still keep their slot.
    refused: usize,
    /// The evacuations that are slow, or were refused or have failed within `SLOW_AFTER`.
    slow_or_unsuccessful: usize,
    /// The number of evacuations in progress to each target.
    by_target: BTreeMap<String, usize>,
}

impl Load {
    /// Counts the evacuations of all these incidents together.
    fn count(incidents: &[&Incident], timer: Timer) -> Load {
        let mut load = Load::default();
        for instance in incidents
            .iter()
            .flat_map(|incident| incident.instances.values())
        {
            if instance.is_in_flight() {
                load.add_in_flight(instance, timer);
            } else {
                load.add_if_unsuccessful(instance, timer);
            }
        }
        load
    }

    fn slots_taken(&self) -> usize {
        self.in_progress + self.refused
    }

    /// Counts an instance that is `requested` or `moving`.
    fn add_in_flight(&mut self, instance: &Instance, timer: Timer) {
        if !timer.is_within(instance.since, SLOW_AFTER) {
            self.slow_or_unsuccessful += 1;
        }
        if !timer.is_within(instance.since, LOST_AFTER) {
            return;
        }
        self.in_progress += 1;
        if instance.state == State::Requested {
            self.unanswered += 1;
        }
        match &instance.target {
            Some(target) => *self.by_target.entry(target.clone()).or_default() += 1,
            None => self.unscheduled += 1,
        }
    }

    /// Counts an instance if its evacuation has recently been refused or has failed.
    fn add_if_unsuccessful(&mut self, instance: &Instance, timer: Timer) {
        // After each of its first few refusals, an instance goes back to `planned` instead of `refused`. It still
        // counts as refused here.
        let awaits_quick_retry =
            instance.state == State::Planned && !instance.refusal_pause().is_zero();
        let is_refused = instance.state == State::Refused || awaits_quick_retry;
        if is_refused && timer.is_within(instance.since, REFUSAL_TIME) {
            self.refused += 1;
        }
        let is_unsuccessful = is_refused || instance.state == State::Failed;
        if is_unsuccessful && timer.is_within(instance.since, SLOW_AFTER) {
            self.slow_or_unsuccessful += 1;
        }
    }
}
