//! Empties a running host by migrating its instances, one at a time.
//!
//! [`advance`] is called in every step of such a drain. It works from the latest survey (`HostInstances`), which holds
//! Nova's records of the host's instances and migrations, and the guests that its agent sees in libvirt. It updates the
//! state of each instance, and then requests the next migration:
//!
//! ```text
//! opted_out, ineligible ↔ planned → requested → moving → migrated
//!                            ↑──────────┴──────────┴→ refused, failed, no_capacity
//! ```
//!
//! An instance is *in flight* while it is `requested` or `moving`, and *settled* once it has migrated, was deleted, or
//! may stay. A running instance is migrated live. A stopped one is migrated *cold*, which Nova treats as a resize that
//! has to be confirmed.
//!
//! Unlike an evacuation, a migration may be requested again after a lost answer: Nova refuses a second one while the
//! first is running.

use std::time::Duration;

use ha_model::{Name, Operand};

use super::drain_plan;
use crate::guests::guard::blocker;
use crate::guests::instances::Change;
use crate::guests::instances::LOST_AFTER;
use crate::guests::{connections, evacuating, instances, placement};
use crate::ledger;
use crate::memory::reads::Reads;
use crate::survey::host_instances::{HostInstances, ranks};
use crate::turn::{Pace, Turn};
use crate::{
    Action, BLOCKED_MAX, Guest, Hold, Incident, Instance, InstanceState as State, Migration,
    NeedCode, Phase, Server, Task, Timer, VmState, name_list, retry_pause, seconds,
};

/// Maximum number of retries of a failed migration.
const RETRIES_MAX: u32 = 3;

/// An operator is notified if one migration has run for this long.
pub(crate) const MOVING_MAX: Duration = seconds(30 * 60);

/// The pause after a failed migration, in which Nova rolls it back and may put the instance in error.
const ROLLBACK_TIME: Duration = seconds(10);

/// Maximum age of the survey that shows an instance as stopped before its cold migration. Nova would also accept the
/// request for a running guest, and stop it.
const COLD_SURVEY_AGE_MAX: Duration = seconds(1);

/// The drain stops giving way to another host's failover once that has been in one phase for this long.
const FAILOVER_WAIT_MAX: Duration = seconds(600);

/// Whether a host that is being drained still has guests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occupancy {
    /// There is no recent survey.
    Unknown,
    Occupied,
    /// Every instance is settled, no guest is active, and none is migrating to the host.
    Empty,
}

/// Takes one step of the drain's migrations. With `moves_stopped`, stopped instances are moved too.
pub(crate) fn advance(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    moves_stopped: bool,
) -> Occupancy {
    // This handles Nova's answers to migration requests too.
    evacuating::apply_answers(turn, incident);
    let occupancy = match turn.fresh_host_instances() {
        Some(host_instances) => {
            update_instances(turn, incident, host_instances, moves_stopped);
            halt_on_error(incident, host_instances);
            request_next_migration(turn, incident, host_instances);
            check_occupancy(turn, incident, host_instances)
        }
        None => Occupancy::Unknown,
    };

    // The longer nothing has changed, the less often Nova is asked.
    let unchanged_for = turn.timer.age(incident.changed_at());
    let pace = Pace::following(unchanged_for);
    ledger::poll_survey(turn, Some(incident), pace);
    if occupancy != Occupancy::Empty {
        report_stall(turn, incident, unchanged_for);
    }
    occupancy
}

/// Returns whether the host is empty. A migration to the host is also recorded as a reason for waiting.
fn check_occupancy(
    turn: &mut Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> Occupancy {
    if has_incoming_migration(&turn.memory.reads, host_instances) {
        turn.note_wait("a migration to the host is in progress");
        return Occupancy::Occupied;
    }
    let are_all_settled = incident.instances.values().all(Instance::is_settled);
    let has_active_guest = host_instances.own_guests().any(Guest::is_active);
    if are_all_settled && !has_active_guest {
        Occupancy::Empty
    } else {
        Occupancy::Occupied
    }
}

/// Follows a migration that was in progress when the drain ended or was interrupted. Returns whether one still is.
///
/// Nova holds a cold-migrated instance in the state `resized` until someone confirms the migration, and its owner cannot
/// start it meanwhile. A live migration can leave its guest without a network, whether it completes or never ends.
pub(crate) fn finish_migration(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    let is_drain = incident.drain.is_some();
    let is_migrating =
        |instance: &Instance| instance.is_in_flight() && (is_drain || instance.is_cold);
    if !incident.any_instance(is_migrating) {
        return false;
    }
    evacuating::apply_answers(turn, incident);
    if let Some(host_instances) = turn.fresh_host_instances() {
        update_and_confirm_migrations(turn, incident, host_instances);
    }
    incident.any_instance(is_migrating)
}

/// Whether a migration to the host may be in progress. Nova leaves some migration records open forever, so an open
/// record counts only if its instance also has a task and is still on another host.
fn has_incoming_migration(reads: &Reads, host_instances: HostInstances<'_>) -> bool {
    host_instances.open_arrivals().any(|migration| {
        match host_instances.server(&migration.instance) {
            Some(server) => server.task_state.is_some() && !host_instances.is_here(server),
            // The instance is missing from the survey. Assume that it exists until a read by its ID shows it deleted.
            None => !reads.looked_up_ids().contains(&migration.instance),
        }
    })
}

/// Halts the drain if one of its migrations has left an instance in error, since the next may do the same.
fn halt_on_error(incident: &mut Incident, host_instances: HostInstances<'_>) {
    let left_in_error = incident
        .instances
        .iter()
        .filter(|(_, instance)| instance.requested_at.is_some() && !instance.is_settled())
        .filter_map(|(id, _)| host_instances.server(id))
        .find(|server| server.is_idle_in_error());
    let Some(server) = left_in_error else {
        return;
    };
    let drain = incident.drain.get_or_insert_default();
    if drain.halt.is_none() {
        drain.halt = Some(describe_halt(server, &incident.host));
    }
}

fn describe_halt(server: &Server, host: &str) -> String {
    let id = &server.id;
    let name = Name(&server.name);
    let cause = match &server.fault {
        Some(fault) => format!(" ({fault})"),
        None => String::new(),
    };
    format!(
        "the drain has stopped, since a migration left {name} in error{cause}; see `openstack server event list {id}` \
         and nova-compute's log on {host}. If the guest runs only where Nova has it, run `openstack server set --state \
         active {id}`; once the cause is fixed, run `compute-ha drain {}`",
        Operand(host)
    )
}

/// Plans every instance again whose migration has failed.
pub(crate) fn retry_all(turn: &mut Turn<'_>, incident: &mut Incident) {
    for (id, instance) in &mut incident.instances {
        // `halt_on_error` looks only at instances with a `requested_at`. The operator has ordered the drain again
        // knowing of the earlier attempts, so clear it, or the same error would halt the drain at once.
        let state = instance.state;
        let is_moving_or_migrated = instance.is_in_flight() || state == State::Migrated;
        if !is_moving_or_migrated {
            instance.requested_at = None;
        }
        if matches!(state, State::Refused | State::Failed | State::NoCapacity) {
            instance.refusals = 0;
            instance.failures = 0;
            instances::apply_change(turn, id, instance, Some(Change::to(State::Planned)));
        }
    }
}

/// Updates each instance from the survey, and plans those that can be migrated.
fn update_instances(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
    moves_stopped: bool,
) {
    let timer = turn.timer;
    for server in host_instances.residents() {
        // `request_migration` sets the real value: the ID of the instance's last migration before the request.
        let migration_floor = 0;
        incident.add_instance(server, migration_floor, timer.now);
    }
    update_and_confirm_migrations(turn, incident, host_instances);
    for server in host_instances.residents() {
        let Some(instance) = incident.instances.get_mut(&server.id) else {
            continue;
        };
        // An instance that Nova has refused too often is planned again only by `retry_all`.
        if instance.is_in_flight() || instance.state == State::Refused {
            continue;
        }
        let outcome = host_instances.drain_outcome(server, moves_stopped);
        if outcome.state == State::Planned && instance.must_wait_after_failure(timer) {
            continue;
        }
        instances::apply_change(turn, &server.id, instance, Some(outcome));
    }
}

/// Updates the instances that are being migrated, have left or were deleted. Then confirms the drain's cold migrations
/// that have arrived.
fn update_and_confirm_migrations(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let mut to_confirm = Vec::new();
    for (id, instance) in &mut incident.instances {
        let server = host_instances.server(id);
        let Some(server) = server.filter(|server| server.host.is_some()) else {
            // A listing can be incomplete, so an instance counts as gone only if the survey has asked for it by ID.
            let was_read_by_id = turn.memory.reads.looked_up_ids().contains(id);
            if was_read_by_id && !instance.is_settled() {
                instances::apply_change(turn, id, instance, Some(Change::to(State::Deleted)));
            }
            continue;
        };

        let has_left = !host_instances.is_here(server);
        if has_left {
            // Confirm only the drain's own cold migration, and never an owner's resize.
            let is_own_cold_migration = instance.is_in_flight() && instance.is_cold;
            if is_own_cold_migration && server.vm_state == VmState::Resized {
                to_confirm.push(id.clone());
            }
            let is_own_live_migration = instance.is_in_flight() && !instance.is_cold;
            let has_guest = matches!(server.vm_state, VmState::Active | VmState::Paused);
            if is_own_live_migration
                && has_guest
                && !connections::reconnect_after_live_migration(turn, server, host_instances)
            {
                continue;
            }
            let change = instance.record_arrival(server);
            instances::apply_change(turn, id, instance, change);
        } else if instance.is_in_flight() {
            let change = instance.record_progress(server, host_instances, turn.timer);
            instances::apply_change(turn, id, instance, change);
        }
    }
    for instance in to_confirm {
        let what = format!("confirming the migration of {instance}");
        turn.send_effect_with_retries(Action::ConfirmMigration { instance }, &what);
    }
}

impl Instance {
    /// Whether a failed migration may not be retried now, because its pause has not ended or its retries are used up.
    fn must_wait_after_failure(&self, timer: Timer) -> bool {
        let has_failed = matches!(self.state, State::Failed | State::NoCapacity);
        let is_pausing = timer.age(self.since) < retry_pause(self.failures);
        has_failed && (is_pausing || self.failures > RETRIES_MAX)
    }

    /// For an instance that Nova has on another host, records that host and returns the new state. Returns None while
    /// Nova is still working on it.
    fn record_arrival(&mut self, server: &Server) -> Option<Change> {
        let awaits_confirmation = self.is_cold && server.vm_state == VmState::Resized;
        if server.task_state.is_some() || awaits_confirmation {
            return None;
        }
        self.destination.clone_from(&server.host);
        let host = server.host.as_deref().unwrap_or_default();
        Some(match server.vm_state {
            VmState::Error => {
                Change::with_detail(State::Failed, format!("it is in error on {host}"))
            }
            _ => Change::with_detail(State::Migrated, format!("on {host}")),
        })
    }

    /// For a requested migration whose instance is still here, records its target, counts a failure, and returns the
    /// new state. Returns None while the request may yet show up in Nova.
    fn record_progress(
        &mut self,
        server: &Server,
        host_instances: HostInstances<'_>,
        timer: Timer,
    ) -> Option<Change> {
        // The records with an ID up to `migration_floor` existed before the request.
        let newest = host_instances.last_migration_of(&server.id);
        let Some(migration) = newest.filter(|migration| migration.id > self.migration_floor) else {
            let is_lost =
                server.task_state.is_none() && timer.observed_for(self.since) >= LOST_AFTER;
            if !is_lost {
                return None;
            }
            self.failures += 1;
            let why = "Nova has no trace of the request".to_owned();
            return Some(Change::with_detail(State::Failed, why));
        };
        if migration.destination.is_some() {
            self.target.clone_from(&migration.destination);
        }
        // The migration goes on unless its record has failed, or the instance is in error. The task state alone cannot
        // show that, because Nova before Yoga does not clear it when a queued migration is aborted.
        let has_failed = migration.has_failed() || server.is_idle_in_error();
        if !has_failed {
            return Some(Change::to(State::Moving));
        }
        self.failures += 1;
        Some(classify_failure(migration))
    }
}

/// Returns the state of an instance whose migration has failed. A migration that never got a destination, and was not
/// cancelled, has found no host with room.
fn classify_failure(migration: &Migration) -> Change {
    let Migration { id, status, .. } = migration;
    if let Some(host) = &migration.destination {
        let why = format!("migration {id} to {host} is {status}");
        Change::with_detail(State::Failed, why)
    } else if status == "cancelled" {
        Change::with_detail(State::Failed, format!("migration {id} is {status}"))
    } else {
        let why = format!("Nova found no host for migration {id}");
        Change::with_detail(State::NoCapacity, why)
    }
}

/// Requests the next migration, unless one is running.
fn request_next_migration(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let timer = turn.timer;
    if !is_ready_for_next_migration(incident, timer) {
        return;
    }
    let has_rights_test_ended = drain_plan::poll_rights_test(turn);
    if !has_rights_test_ended {
        return;
    }
    // The test has ended, but may have failed and left no result.
    if host_instances.preflight.is_none() {
        turn.note_wait("the decider's rights have not been tested");
        return;
    }
    if is_another_host_failing_over(turn) {
        turn.note_wait("another host is being failed over");
        return;
    }

    // Try the instances in the order of their priority, until one request has been sent.
    let ranks = ranks(host_instances.residents(), &turn.case.policy);
    let mut servers: Vec<&Server> = host_instances.residents().collect();
    servers.sort_by_key(|server| ranks.get(server.id.as_str()));
    for server in servers {
        let target = placement::choose_migration_target(turn, incident, &server.id, host_instances);
        let Some(instance) = incident.instances.get_mut(&server.id) else {
            continue;
        };
        let is_due = instance.state == State::Planned
            && timer.age(instance.since) >= retry_pause(instance.refusals);
        if !is_due {
            continue;
        }
        let is_sent = request_migration(turn, server, instance, host_instances, target);
        if is_sent {
            return;
        }
    }
}

/// Whether an instance is left to move, the drain has not halted, and no migration is running or being rolled back.
fn is_ready_for_next_migration(incident: &Incident, timer: Timer) -> bool {
    let is_finished = incident.instances.values().all(Instance::is_settled);
    let is_halted = incident
        .drain
        .as_ref()
        .is_some_and(|drain| drain.halt.is_some());
    if is_finished || is_halted {
        return false;
    }
    let is_busy = incident.any_instance(|instance| {
        let is_rolling_back =
            instance.state == State::Failed && timer.age(instance.since) < ROLLBACK_TIME;
        instance.is_in_flight() || is_rolling_back
    });
    !is_busy
}

/// Whether the drain must give way to another host's failover, whose guests need the free capacity more. The scheduler
/// may also not know yet that this other host has failed, and send the instance there.
fn is_another_host_failing_over(turn: &Turn<'_>) -> bool {
    turn.other_incidents.values().any(|other| {
        // The phases before `Evacuated` lead from the failure through the fence to the evacuation.
        let is_failing_over = other.phase < Phase::Evacuated;
        let waits_for_operator = !other.needs.is_empty();
        let is_stuck = turn.timer.age(other.phase_since) >= FAILOVER_WAIT_MAX;
        is_failing_over && !waits_for_operator && !is_stuck
    })
}

/// Returns why the instance cannot be migrated now, such as another task that Nova is running for it.
fn reason_not_to_migrate(
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
    timer: Timer,
) -> Option<String> {
    let Some(task) = &server.task_state else {
        return blocker(server, host_instances, Some(timer.now));
    };
    let has_open_migration = host_instances.open_migrations(server).next().is_some();
    let is_left_over_from_failure =
        *task == Task::Migrating && instance.failures > 0 && !has_open_migration;
    if is_left_over_from_failure {
        let id = &server.id;
        return Some(format!(
            "Nova has left its task state at migrating; if the guest runs here, run `openstack server set --state active {id}`"
        ));
    }
    Some(format!("its task state is {task}"))
}

/// Requests the instance's migration unless something blocks it: a cold one if it is stopped, and otherwise a live one.
/// Returns whether the request was sent.
fn request_migration(
    turn: &mut Turn<'_>,
    server: &Server,
    instance: &mut Instance,
    host_instances: HostInstances<'_>,
    target: Option<String>,
) -> bool {
    let id = &server.id;
    let now = turn.timer.now;
    let obstacle = reason_not_to_migrate(server, instance, host_instances, turn.timer);
    instance.set_hold(turn, id, obstacle.map(|why| (Hold::Busy, why)));
    if instance.hold.is_some() {
        return false;
    }
    let is_live = server.vm_state != VmState::Stopped;
    let survey = turn.memory.reads.last_survey();
    let is_just_surveyed =
        survey.is_some_and(|survey| turn.timer.age(survey.at) < COLD_SURVEY_AGE_MAX);
    // The owner may have started the instance since an older survey, and a cold migration would stop it again.
    if !is_live && !is_just_surveyed {
        return false;
    }
    let prefix = if is_live { "live-" } else { "" };
    let action = Action::Migrate {
        instance: id.clone(),
        target,
        is_live,
    };
    let is_sent = turn.send_effect(action, format!("{prefix}migrating {}", server.label()));
    if is_sent {
        connections::forget(turn, server);
        instance.state = State::Requested;
        instance.since = now;
        instance.is_cold = !is_live;
        instance.requested_at.get_or_insert(now);
        instance.migration_floor = host_instances
            .last_migration_of(id)
            .map_or(0, |migration| migration.id);
    }
    is_sent
}

/// Notifies an operator once the drain can make no further progress by itself.
fn report_stall(turn: &mut Turn<'_>, incident: &Incident, unchanged_for: Duration) {
    let remaining: Vec<&Instance> = incident
        .instances
        .values()
        .filter(|instance| !instance.is_settled())
        .collect();
    if !remaining.is_empty()
        && let Some(drain) = &incident.drain
        && let Some(halt) = &drain.halt
    {
        turn.raise_need(NeedCode::DrainStalled, halt.clone());
        return;
    }

    let is_given_up = |instance: &&Instance| {
        matches!(instance.state, State::Ineligible | State::Refused)
            || instance.failures > RETRIES_MAX
    };
    // One migration may take long. With none running, the drain has stalled at once if no instance will be retried.
    let is_stalled = if remaining.iter().any(|instance| instance.is_in_flight()) {
        unchanged_for >= MOVING_MAX
    } else {
        let are_all_given_up = !remaining.is_empty() && remaining.iter().all(is_given_up);
        are_all_given_up || unchanged_for >= BLOCKED_MAX
    };
    if !is_stalled || !turn.may_act() {
        return;
    }
    // A repeated `drain` command discards the survey to get a fresh one. That is no failure of Nova.
    let is_reading_again =
        turn.memory.drain_checks.are_running() && turn.memory.reads.last_survey().is_none();
    if is_reading_again {
        turn.keep_needs(incident);
    } else {
        let message = describe_stall(&turn.memory.reads, &remaining);
        turn.raise_need(NeedCode::DrainStalled, message);
    }
}

/// Tells the operator why the drain has stalled. `remaining` are the instances that are not settled yet.
fn describe_stall(reads: &Reads, remaining: &[&Instance]) -> String {
    if reads.survey().is_none() {
        return "Nova does not list the host's instances".to_owned();
    }
    if remaining.is_empty() {
        let why = "a migration to the host is open, or its agent reports a guest that Nova does not have there";
        return why.to_owned();
    }
    let names: Vec<&str> = remaining
        .iter()
        .map(|instance| instance.name.as_str())
        .collect();
    let names = name_list(&names);
    match remaining
        .iter()
        .find(|instance| !instance.detail.is_empty())
    {
        Some(first) => format!(
            "{names}: not migrated ({}: {})",
            Name(&first.name),
            first.detail
        ),
        None => format!("{names}: not migrated"),
    }
}
