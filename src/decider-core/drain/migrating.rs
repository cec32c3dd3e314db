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
use crate::guests::{evacuating, instances, ledger, placement};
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

/// Advances the migrations. Returns whether no guest runs on the host, or None without a recent survey.
pub(crate) fn advance(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    moves_stopped: bool,
) -> Option<bool> {
    evacuating::take_answers(turn, incident);
    let is_empty = turn.fresh_host_instances().map(|host_instances| {
        follow(turn, incident, host_instances, moves_stopped);
        halt_on_error(incident, host_instances);
        request(turn, incident, host_instances);
        let is_arriving = |row: &Migration| match host_instances.server(&row.instance) {
            Some(server) => server.task_state.is_some() && !host_instances.is_here(server),
            None => !turn.memory.surveyed.contains(&row.instance),
        };
        let is_awaited = host_instances.open_arrivals().any(is_arriving);
        if is_awaited {
            turn.wait("a migration to the host is in progress");
        }
        incident.instances.values().all(Instance::is_settled)
            && !host_instances.own_guests().any(Guest::is_active)
            && !is_awaited
    });
    let quiet_for = turn.timer.age(incident.changed_at());
    let pace = Pace::Urgent(backoff(quiet_for).min(seconds(9)));
    ledger::survey(turn, Some(incident), pace);
    if is_empty != Some(true) {
        report_stall(turn, incident, quiet_for);
    }
    is_empty
}

/// Completes the cold migration of a drain that has ended or was interrupted, since the instance's owner cannot start
/// it until then. Returns whether one is still in progress.
pub(crate) fn confirm_cold(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    let is_cold = |one: &Instance| one.is_cold && one.is_in_flight();
    if !incident.any_instance(is_cold) {
        return false;
    }
    evacuating::take_answers(turn, incident);
    if let Some(host_instances) = turn.fresh_host_instances() {
        follow_requests(turn, incident, host_instances);
    }
    incident.any_instance(is_cold)
}

/// Halts the drain if one of its migrations has left an instance in error, since the next may do the same.
fn halt_on_error(incident: &mut Incident, host_instances: HostInstances<'_>) {
    let is_broken = |(id, one): (&String, &Instance)| {
        let server = host_instances.server(id)?;
        (one.requested_at.is_some() && !one.is_settled() && server.is_idle_in_error())
            .then_some(server)
    };
    let Some(server) = incident.instances.iter().find_map(is_broken) else {
        return;
    };
    let (id, name, host) = (&server.id, &server.name, &incident.host);
    let cause = server
        .fault
        .as_ref()
        .map_or(String::new(), |it| format!(" ({it})"));
    incident.drain.get_or_insert_default().halt.get_or_insert_with(|| format!(
        "the drain has stopped, since a migration left {name} in error{cause}; see `openstack server event list {id}` and \
         nova-compute's log on {host}. If the guest runs only where Nova has it, run `openstack server set --state active \
         {id}`; once the cause is fixed, run `compute-ha drain {host}`"
    ));
}

/// Plans every instance again whose migration has failed.
pub(crate) fn retry_all(turn: &mut Turn<'_>, incident: &mut Incident) {
    for (id, instance) in &mut incident.instances {
        // The operator knows of the earlier attempts, so they do not halt the drain again.
        let state = instance.state;
        let has_begun = instance.is_in_flight() || state == State::Migrated;
        instance.requested_at.take_if(|_| !has_begun);
        if matches!(state, State::Refused | State::Failed | State::NoCapacity) {
            (instance.refusals, instance.failures) = (0, 0);
            instances::apply(turn, id, instance, Some((State::Planned, String::new())));
        }
    }
}

fn follow(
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
        let instance = incident.instances.get_mut(&server.id);
        let is_open = |it: &&mut Instance| !it.is_in_flight() && it.state != State::Refused;
        let Some(instance) = instance.filter(is_open) else {
            continue;
        };
        let outcome = host_instances.drain_outcome(server, moves_stopped);
        let is_delayed = outcome.0 == State::Planned && !instance.may_migrate(timer);
        let change = Some(outcome).filter(|_| !is_delayed);
        instances::apply(turn, &server.id, instance, change);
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
        let change = match host_instances.server(id).filter(|it| it.host.is_some()) {
            None if instance.is_settled() || !turn.memory.surveyed.contains(id) => None,
            None => Some((State::Deleted, String::new())),
            Some(server) if !host_instances.is_here(server) => {
                let is_own = instance.is_in_flight() && instance.is_cold;
                unconfirmed.extend((is_own && server.vm_state == "resized").then(|| id.clone()));
                instance.follow_elsewhere(server)
            }
            Some(server) if instance.is_in_flight() => {
                instance.follow_in_flight(server, host_instances, turn.timer)
            }
            Some(_) => None,
        };
        instances::apply(turn, id, instance, change);
    }
    for instance in unconfirmed {
        let what = format!("confirming the migration of {instance}");
        turn.ensure(Action::ConfirmMigration { instance }, &what);
    }
}

impl Instance {
    /// Whether no failed attempt delays the next.
    fn may_migrate(&self, timer: Timer) -> bool {
        !matches!(self.state, State::Failed | State::NoCapacity)
            || self.failures <= RETRIES_MAX && timer.age(self.since) >= retry_pause(self.failures)
    }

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

    fn follow_in_flight(
        &mut self,
        server: &Server,
        host_instances: HostInstances<'_>,
        timer: Timer,
    ) -> Option<Change> {
        let newest = host_instances.last_migration_of(&server.id);
        let Some(row) = newest.filter(|row| row.id > self.migration_floor) else {
            let is_lost = server.task_state.is_none() && timer.held(self.since) >= TRACE_TIMEOUT;
            self.failures += u32::from(is_lost);
            return is_lost.then(|| (State::Failed, "Nova has no trace of the request".to_owned()));
        };
        if row.destination.is_some() {
            self.target.clone_from(&row.destination);
        }
        // Before Yoga, Nova does not clear the task state if a queued migration is aborted.
        if !row.has_failed() && !server.is_idle_in_error() {
            return Some((State::Moving, String::new()));
        }
        self.failures += 1;
        let (id, status) = (row.id, &row.status);
        let state = if row.destination.is_some() || status == "cancelled" {
            State::Failed
        } else {
            State::NoCapacity
        };
        let detail = match &row.destination {
            Some(host) => format!("migration {id} to {host} is {status}"),
            None if state == State::Failed => format!("migration {id} is {status}"),
            None => format!("Nova found no host for migration {id}"),
        };
        Some((state, detail))
    }
}

/// Requests the next migration, unless one is running.
fn request(turn: &mut Turn<'_>, incident: &mut Incident, host_instances: HostInstances<'_>) {
    let is_left = incident.any_instance(|it| !it.is_settled());
    let is_halted = incident.drain.as_ref().is_some_and(|it| it.halt.is_some());
    let is_busy = |it: &Instance| {
        it.is_in_flight() || it.state == State::Failed && turn.timer.age(it.since) < ROLLBACK_TIME
    };
    if !is_left || is_halted || incident.any_instance(is_busy) || !drain_plan::test_rights(turn) {
        return;
    }
    if host_instances.preflight.is_none() {
        return turn.wait("the decider's rights have not been tested");
    }
    // The failover needs the capacity, and Nova's scheduler may not know yet that its host has failed.
    let is_failing_over = turn.other_incidents.values().any(|it| {
        it.phase < Phase::Evacuated
            && it.needs.is_empty()
            && turn.timer.age(it.phase_since) < FAILOVER_WAIT_MAX
    });
    if is_failing_over {
        return turn.wait("another host is being failed over");
    }
    let ranks = ranks(host_instances.residents(), &turn.case.policy);
    let mut servers = Vec::from_iter(host_instances.residents());
    servers.sort_by_key(|it| ranks.get(it.id.as_str()));
    for server in servers {
        let target = placement::choose_target(turn, incident, &server.id, &[], &[], host_instances);
        let timer = turn.timer;
        let instance = incident.instances.get_mut(&server.id);
        let is_due = |it: &&mut Instance| {
            it.state == State::Planned && timer.age(it.since) >= retry_pause(it.refusals)
        };
        if let Some(instance) = instance.filter(is_due)
            && migrate(turn, server, instance, host_instances, target)
        {
            return;
        }
    }
}

/// Returns whether the instance's migration was requested.
fn migrate(
    turn: &mut Turn<'_>,
    server: &Server,
    instance: &mut Instance,
    host_instances: HostInstances<'_>,
    target: Option<String>,
) -> bool {
    let (id, now) = (&server.id, turn.timer.now);
    let is_left_over =
        host_instances.open_migrations(server).next().is_none() && instance.failures > 0;
    let hold = match server.task() {
        "" => blocker(server, host_instances, Some(now)),
        "migrating" if is_left_over => Some(format!(
            "Nova has left its task state at migrating; if the guest runs here, run `openstack server set --state active {id}`"
        )),
        task => Some(format!("its task state is {task}")),
    };
    if !instance.set_hold(turn, id, hold.map(|why| (Hold::Busy, why))) {
        return false;
    }
    let is_live = server.vm_state != "stopped";
    let survey = turn.memory.survey.as_ref();
    if !is_live && survey.is_none_or(|it| turn.timer.age(it.at) >= COLD_SURVEY_AGE_MAX) {
        return false;
    }
    let live = if is_live { "live-" } else { "" };
    let action = Action::Migrate {
        instance: id.clone(),
        target,
        is_live,
    };
    let is_sent = turn.act(action, format!("{live}migrating {}", server.label()));
    if is_sent {
        (instance.state, instance.since, instance.is_cold) = (State::Requested, now, !is_live);
        instance.requested_at.get_or_insert(now);
        instance.migration_floor = host_instances.last_migration_of(id).map_or(0, |row| row.id);
    }
    is_sent
}

/// Notifies an operator once the drain can make no further progress by itself.
fn report_stall(turn: &mut Turn<'_>, incident: &Incident, quiet_for: Duration) {
    let left = Vec::from_iter(incident.instances.values().filter(|it| !it.is_settled()));
    let halt = incident.drain.as_ref().and_then(|it| it.halt.clone());
    if let Some(halt) = halt.filter(|_| !left.is_empty()) {
        return turn.need(NeedCode::DrainStalled, halt);
    }
    let is_final = |it: &&Instance| {
        matches!(it.state, State::Ineligible | State::Refused) || it.failures > RETRIES_MAX
    };
    let is_stalled = if left.iter().any(|it| it.is_in_flight()) {
        quiet_for >= MOVING_MAX
    } else {
        quiet_for >= STALLED_AFTER || !left.is_empty() && left.iter().all(is_final)
    };
    if !is_stalled || !turn.may_act() {
        return;
    }
    let names = name_list(&Vec::from_iter(left.iter().map(|it| it.name.as_str())));
    let message = match left.iter().find(|it| !it.detail.is_empty()) {
        _ if turn.memory.survey().is_none() => "Nova does not list the host's instances".to_owned(),
        _ if left.is_empty() => {
            "a migration to the host is open, or its agent reports a guest that Nova does not have there".to_owned()
        }
        Some(first) => format!("{names}: not migrated ({}: {})", first.name, first.detail),
None => format!("{names}: not migrated"), };
    turn.need(NeedCode::DrainStalled, message);
}
