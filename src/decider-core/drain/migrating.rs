//! Requests and tracks the migrations of a drain, one at a time.
//!
//! ```text
//! opted_out, ineligible ↔ planned → requested → moving → migrated
//!                            ↑──────────┴──────────┴→ refused, failed, no_capacity
//! ```
//!
//! Unlike an evacuation, a migration may be requested again after a lost answer: Nova refuses a second one while the
//! first is running.

use std::time::Duration;

use super::drain_plan;
use crate::guests::guard::blocker;
use crate::guests::instances::Change;
use crate::guests::{evacuating, instances, placement};
use crate::ledger;
use crate::memory::reads::Reads;
use crate::survey::host_instances::{HostInstances, ranks};
use crate::turn::{Pace, Turn};
use crate::{
    Action, Guest, Hold, Incident, Instance, InstanceState as State, Migration, NeedCode, Phase,
    Server, Timer, backoff, name_list, retry_pause, seconds,
};

/// How long Nova's records may show no trace of a request before it is repeated.
const TRACE_TIMEOUT: Duration = seconds(60);

/// Maximum number of retries of a failed migration.
const RETRIES_MAX: u32 = 3;

/// An operator is notified if nothing has changed for this long.
const STALLED_AFTER: Duration = seconds(120);

/// An operator is notified if one migration has run for this long.
pub(crate) const MOVING_MAX: Duration = seconds(30 * 60);

/// The pause after a failed migration, in which Nova rolls it back and may put the instance in error.
const ROLLBACK_TIME: Duration = seconds(10);

/// Maximum age of the survey that shows an instance as stopped before its cold migration. Nova would also accept the
/// request for a running guest, and stop it.
const COLD_SURVEY_AGE_MAX: Duration = seconds(1);

/// How long a phase of another host's failover delays the next migration.
const FAILOVER_WAIT_MAX: Duration = seconds(600);

/// Takes one step of the drain's migrations. `moves_stopped` says that stopped instances are moved too, by cold
/// migration.
///
/// Returns `Some(true)` if the host is empty: every instance is settled, no guest is active, and none is migrating to
/// it. Returns None without a recent survey, since that is then unknown.
pub(crate) fn advance(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    moves_stopped: bool,
) -> Option<bool> {
    evacuating::apply_answers(turn, incident);
    let mut is_empty = None;
    if let Some(host_instances) = turn.fresh_host_instances() {
        update_instances(turn, incident, host_instances, moves_stopped);
        halt_on_error(incident, host_instances);
        request_next_migration(turn, incident, host_instances);
        let is_guest_arriving = has_incoming_migration(&turn.memory.reads, host_instances);
        if is_guest_arriving {
            turn.wait("a migration to the host is in progress");
        }
        let has_no_guest = incident.instances.values().all(Instance::is_settled)
            && !host_instances.own_guests().any(Guest::is_active);
        is_empty = Some(has_no_guest && !is_guest_arriving);
    }
    let quiet_for = turn.timer.age(incident.changed_at());
    let pace = Pace::Urgent(backoff(quiet_for).min(seconds(9)));
    ledger::poll_survey(turn, Some(incident), pace);
    if is_empty != Some(true) {
        report_stall(turn, incident, quiet_for);
    }
    is_empty
}

/// Completes a cold migration that was in progress when the drain ended or was interrupted. Nova holds such an instance
/// in the state `resized` until someone confirms the migration, and its owner cannot start it meanwhile. Returns
/// whether one is still in progress.
pub(crate) fn confirm_cold(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    let is_cold_in_flight = |instance: &Instance| instance.is_cold && instance.is_in_flight();
    if !incident.any_instance(is_cold_in_flight) {
        return false;
    }
    evacuating::apply_answers(turn, incident);
    if let Some(host_instances) = turn.fresh_host_instances() {
        follow_requests(turn, incident, host_instances);
    }
    incident.any_instance(is_cold_in_flight)
}

/// Whether a migration to the host may be in progress. Nova leaves some migration records open forever, so an open
/// record counts only if its instance also has a task and is still on another host.
fn has_incoming_migration(reads: &Reads, host_instances: HostInstances<'_>) -> bool {
    host_instances
        .open_arrivals()
        .any(|row| match host_instances.server(&row.instance) {
            Some(server) => server.task_state.is_some() && !host_instances.is_here(server),
            // The instance is missing from the survey. Assume that it exists until a read by its ID shows it deleted.
            None => !reads.surveyed().contains(&row.instance),
        })
}

/// Halts the drain if one of its migrations has left an instance in error, since the next may do the same.
fn halt_on_error(incident: &mut Incident, host_instances: HostInstances<'_>) {
    let broken = incident
        .instances
        .iter()
        .filter(|(_, instance)| instance.requested_at.is_some() && !instance.is_settled())
        .filter_map(|(id, _)| host_instances.server(id))
        .find(|server| server.is_idle_in_error());
    let Some(server) = broken else {
        return;
    };
    let Server { id, name, .. } = server;
    let host = &incident.host;
    let cause = server
        .fault
        .as_ref()
        .map_or(String::new(), |fault| format!(" ({fault})"));
    incident.drain.get_or_insert_default().halt.get_or_insert_with(|| format!(
        "the drain has stopped, since a migration left {name} in error{cause}; see `openstack server event list {id}` and \
         nova-compute's log on {host}. If the guest runs only where Nova has it, run `openstack server set --state active \
         {id}`; once the cause is fixed, run `compute-ha drain {host}`"
    ));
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
            instances::apply_change(turn, id, instance, Some((State::Planned, String::new())));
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
        incident.add_instance(server, 0, timer.now);
    }
    follow_requests(turn, incident, host_instances);
    for server in host_instances.residents() {
        let Some(instance) = incident.instances.get_mut(&server.id) else {
            continue;
        };
        if instance.is_in_flight() || instance.state == State::Refused {
            continue;
        }
        let (state, detail) = host_instances.drain_outcome(server, moves_stopped);
        let must_wait_after_failure = state == State::Planned && !instance.may_migrate(timer);
        if !must_wait_after_failure {
            instances::apply_change(turn, &server.id, instance, Some((state, detail)));
        }
    }
}

/// Follows the instances that are being migrated, have left or were deleted.
fn follow_requests(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let mut unconfirmed = Vec::new();
    for (id, instance) in &mut incident.instances {
        let change = match host_instances
            .server(id)
            .filter(|server| server.host.is_some())
        {
            None if instance.is_settled() || !turn.memory.reads.surveyed().contains(id) => None,
            None => Some((State::Deleted, String::new())),
            Some(server) if !host_instances.is_here(server) => {
                // Confirm only the drain's own cold migration, and never an owner's resize.
                let is_own_cold_migration = instance.is_in_flight() && instance.is_cold;
                if is_own_cold_migration && server.vm_state == "resized" {
                    unconfirmed.push(id.clone());
                }
                instance.follow_elsewhere(server)
            }
            Some(server) if instance.is_in_flight() => {
                instance.follow_in_flight(server, host_instances, turn.timer)
            }
            Some(_) => None,
        };
        instances::apply_change(turn, id, instance, change);
    }
    for instance in unconfirmed {
        let what = format!("confirming the migration of {instance}");
        turn.act_with_retries(Action::ConfirmMigration { instance }, &what);
    }
}

impl Instance {
    /// Whether the instance may be planned for a migration. After a failed one, that takes a pause, and is allowed only
    /// `RETRIES_MAX` times.
    fn may_migrate(&self, timer: Timer) -> bool {
        if !matches!(self.state, State::Failed | State::NoCapacity) {
            return true;
        }
        self.failures <= RETRIES_MAX && timer.age(self.since) >= retry_pause(self.failures)
    }

    /// Follows an instance that Nova has on another host.
    fn follow_elsewhere(&mut self, server: &Server) -> Option<Change> {
        let awaits_confirmation = self.is_cold && server.vm_state == "resized";
        if server.task_state.is_some() || awaits_confirmation {
            return None;
        }
        self.destination.clone_from(&server.host);
        let host = server.host.as_deref().unwrap_or_default();
        Some(match server.vm_state.as_str() {
            "error" => (State::Failed, format!("it is in error on {host}")),
            _ => (State::Migrated, format!("on {host}")),
        })
    }

    /// Follows a requested migration while Nova still has the instance on the host.
    fn follow_in_flight(
        &mut self,
        server: &Server,
        host_instances: HostInstances<'_>,
        timer: Timer,
    ) -> Option<Change> {
        let newest = host_instances.last_migration_of(&server.id);
        let Some(row) = newest.filter(|row| row.id > self.migration_floor) else {
            let is_lost =
                server.task_state.is_none() && timer.observed_for(self.since) >= TRACE_TIMEOUT;
            if !is_lost {
                return None;
            }
            self.failures += 1;
            return Some((State::Failed, "Nova has no trace of the request".to_owned()));
        };
        if row.destination.is_some() {
            self.target.clone_from(&row.destination);
        }
        // The migration goes on unless its record has failed, or the instance is in error. The task state alone cannot
        // show that, because Nova before Yoga does not clear it when a queued migration is aborted.
        if !row.has_failed() && !server.is_idle_in_error() {
            return Some((State::Moving, String::new()));
        }
        self.failures += 1;
        let Migration { id, status, .. } = row;
        Some(match &row.destination {
            Some(host) => (
                State::Failed,
                format!("migration {id} to {host} is {status}"),
            ),
            None if status == "cancelled" => (State::Failed, format!("migration {id} is {status}")),
            None => (
                State::NoCapacity,
                format!("Nova found no host for migration {id}"),
            ),
        })
    }
}

/// Requests the next migration, unless one is running.
fn request_next_migration(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let timer = turn.timer;
    let is_finished = incident.instances.values().all(Instance::is_settled);
    let is_halted = incident
        .drain
        .as_ref()
        .is_some_and(|drain| drain.halt.is_some());
    let is_busy = |instance: &Instance| {
        let is_rolling_back =
            instance.state == State::Failed && timer.age(instance.since) < ROLLBACK_TIME;
        instance.is_in_flight() || is_rolling_back
    };
    if is_finished || is_halted || incident.any_instance(is_busy) {
        return;
    }
    let are_rights_tested = drain_plan::poll_rights_test(turn);
    if !are_rights_tested {
        return;
    }
    if host_instances.preflight.is_none() {
        return turn.wait("the decider's rights have not been tested");
    }
    // While another host is being failed over, its guests need the free capacity more. The scheduler may also not know
    // yet that this other host has failed, and send the instance there. A failover that waits for an operator, or has
    // been in one phase for `FAILOVER_WAIT_MAX`, no longer delays the drain.
    let is_failing_over = turn.other_incidents.values().any(|other| {
        other.phase < Phase::Evacuated
            && other.needs.is_empty()
            && timer.age(other.phase_since) < FAILOVER_WAIT_MAX
    });
    if is_failing_over {
        return turn.wait("another host is being failed over");
    }

    let ranks = ranks(host_instances.residents(), &turn.case.policy);
    let mut servers: Vec<&Server> = host_instances.residents().collect();
    servers.sort_by_key(|server| ranks.get(server.id.as_str()));
    for server in servers {
        // No host is avoided or excluded, so a target is named only if some hosts lack the guest's storage.
        let target = placement::choose_target(turn, incident, &server.id, &[], &[], host_instances);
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
    let has_failed_and_none_is_open =
        host_instances.open_migrations(server).next().is_none() && instance.failures > 0;
    let hold = match server.task() {
        "" => blocker(server, host_instances, Some(now)),
        "migrating" if has_failed_and_none_is_open => Some(format!(
            "Nova has left its task state at migrating; if the guest runs here, run `openstack server set --state active {id}`"
        )),
        task => Some(format!("its task state is {task}")),
    };
    instance.set_hold(turn, id, hold.map(|why| (Hold::Busy, why)));
    if instance.hold.is_some() {
        return false;
    }
    let is_live = server.vm_state != "stopped";
    let survey = turn.memory.reads.last_survey();
    if !is_live && survey.is_none_or(|survey| turn.timer.age(survey.at) >= COLD_SURVEY_AGE_MAX) {
        return false;
    }
    let prefix = if is_live { "live-" } else { "" };
    let action = Action::Migrate {
        instance: id.clone(),
        target,
        is_live,
    };
    let is_sent = turn.act(action, format!("{prefix}migrating {}", server.label()));
    if is_sent {
        instance.state = State::Requested;
        instance.since = now;
        instance.is_cold = !is_live;
        instance.requested_at.get_or_insert(now);
        instance.migration_floor = host_instances.last_migration_of(id).map_or(0, |row| row.id);
    }
    is_sent
}

/// Notifies an operator once the drain can make no further progress by itself.
fn report_stall(turn: &mut Turn<'_>, incident: &Incident, quiet_for: Duration) {
    let remaining: Vec<&Instance> = incident
        .instances
        .values()
        .filter(|instance| !instance.is_settled())
        .collect();
    if !remaining.is_empty()
        && let Some(drain) = &incident.drain
        && let Some(halt) = &drain.halt
    {
        return turn.need(NeedCode::DrainStalled, halt.clone());
    }

    let is_given_up = |instance: &&Instance| {
        matches!(instance.state, State::Ineligible | State::Refused)
            || instance.failures > RETRIES_MAX
    };
    let is_stalled = if remaining.iter().any(|instance| instance.is_in_flight()) {
        quiet_for >= MOVING_MAX
    } else {
        let are_all_given_up = !remaining.is_empty() && remaining.iter().all(is_given_up);
        are_all_given_up || quiet_for >= STALLED_AFTER
    };
    if is_stalled && turn.may_act() {
        let message = describe_stall(&turn.memory.reads, &remaining);
        turn.need(NeedCode::DrainStalled, message);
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
        Some(first) => format!("{names}: not migrated ({}: {})", first.name, first.detail),
        None => format!("{names}: not migrated"),
    }
}
