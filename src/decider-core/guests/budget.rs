//! Decides how many evacuations may be in progress. The number grows with the healthy targets, shrinks while Nova is
//! slow or refuses requests, and is shared by the failed hosts of a cell.
//!
//! A *target* is a host that could receive instances. Each evacuation in progress takes one *slot* of the budget.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Host, Incident, Instance, InstanceState as State, Timer, seconds};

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

/// An evacuation older than this frees its slot, since Nova may have lost it.
pub(crate) const SLOT_TIME_MAX: Duration = seconds(120);

/// Returns how many more evacuations the incident may request now. Each evacuation in progress takes one "slot".
///
/// If `parallel_evacuations` is set, that is the only limit. Otherwise the tightest of three applies: the evacuations
/// in progress, the requests that Nova has not answered, and the evacuations that could land on one target.
pub(crate) fn free_slots(
    turn: &Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> usize {
    let own_load = Load::count(&[incident], turn.timer);
    let fixed_limit = turn.case.policy.parallel_evacuations as usize;
    if fixed_limit > 0 {
        return fixed_limit.saturating_sub(own_load.in_progress);
    }

    let is_in_cell = |host: &Host| host.hosting.cell == turn.case.host.hosting.cell;
    let incidents: Vec<&Incident> = turn
        .other_incidents
        .values()
        .filter(|other| {
            other.is_evacuating() && turn.facts.hosts.get(&other.host).is_none_or(is_in_cell)
        })
        .chain([incident])
        .collect();
    let cell_load = Load::count(&incidents, turn.timer);
    let budget = if cell_load.troubled >= REDUCED_BUDGET {
        REDUCED_BUDGET
    } else {
        healthy_targets(turn, host_instances).max(1) * PER_TARGET
    };

    // The failed hosts of a cell share each limit equally, while they have instances waiting.
    let waiting_incidents = incidents
        .iter()
        .filter(|incident| incident.any_instance(Instance::is_planned_without_hold));
    let sharing_hosts = waiting_incidents.count().max(1);
    // Returns the slots left under one limit: the rest of this host's share, but no more than the cell has left. For
    // example, if two hosts share a limit of 20, and this one uses 4 and the other 13, then 3 are left.
    let slots_left = |limit: usize, used: fn(&Load) -> usize| {
        let share = limit
            .div_ceil(sharing_hosts)
            .saturating_sub(used(&own_load));
        share.min(limit.saturating_sub(used(&cell_load)))
    };
    // At worst, the scheduler sends every evacuation that has no target yet to the target that is busiest already.
    let busiest_target_load = cell_load.by_target.values().copied().max().unwrap_or(0);
    let unscheduled_max = ONE_TARGET_MAX.saturating_sub(busiest_target_load);
    slots_left(budget, |load| load.in_progress + load.refused)
        .min(slots_left(UNANSWERED_MAX, |load| load.unanswered))
        .min(slots_left(unscheduled_max, |load| load.unscheduled))
}

/// Counts the targets that add to the budget. One without an agent is taken to be healthy.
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
    /// The evacuations that are requested or moving, and younger than `SLOT_TIME_MAX`.
    in_progress: usize,
    /// Those in progress that Nova's API has not answered.
    unanswered: usize,
    /// Those in progress that have no target yet.
    unscheduled: usize,
    /// The refused requests that still keep their slot.
    refused: usize,
    /// The evacuations that are slow, or were refused or have failed within `SLOW_AFTER`.
    troubled: usize,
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
            load.add(instance, timer);
        }
        load
    }

    /// Adds one instance to each count that applies to it.
    fn add(&mut self, instance: &Instance, timer: Timer) {
        let is_within = |period| timer.is_within(instance.since, period);
        if instance.is_in_flight() {
            if !is_within(SLOW_AFTER) {
                self.troubled += 1;
            }
            if is_within(SLOT_TIME_MAX) {
                self.in_progress += 1;
                if instance.state == State::Requested {
                    self.unanswered += 1;
                }
                match &instance.target {
                    Some(target) => *self.by_target.entry(target.clone()).or_default() += 1,
                    None => self.unscheduled += 1,
                }
            }
            return;
        }
        // After each of its first few refusals, an instance goes back to `planned` instead of `refused`. It still
        // counts as refused here.
        let awaits_quick_retry =
            instance.state == State::Planned && !instance.refusal_pause().is_zero();
        let is_refused = instance.state == State::Refused || awaits_quick_retry;
        if is_refused && is_within(REFUSAL_TIME) {
            self.refused += 1;
        }
        if (is_refused || instance.state == State::Failed) && is_within(SLOW_AFTER) {
            self.troubled += 1;
        }
    }
}
