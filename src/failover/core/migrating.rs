//! Requests and tracks the migrations of a drain, one at a time.
//!
//! ```text
//! opted_out, ineligible ↔ planned → requested → moving → migrated
//!                            ↑──────────┴──────────┴→ refused, failed, no_capacity
//! ```
//!
//! Unlike an evacuation, a migration may be requested again after a lost answer: Nova refuses a second one while the
//! first is running.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::actions::Action;
use super::cloud::{GuestState, Server};
use super::eligibility::{Tenancy, ranks};
use super::evacuating::{apply, take_answers};
use super::instance_needs::name_list;
use super::instances::{Change, blocker};
use super::records::{Hold, Incident, Instance, InstanceState as State, NeedCode, Phase};
use super::report::EventKind;
use super::timer::{Timer, backoff, seconds};
use super::turn::{Pace, Turn};
use super::{dispatch, drain_plan};

/// How long Nova's records may show no trace of a request before it is repeated.
const TRACE_TIMEOUT: Duration = seconds(60);

/// Maximum number of retries of a failed migration, and the increment of their linear backoff.
const RETRIES_MAX: u32 = 3;
const RETRY_PAUSE: Duration = seconds(30);

/// An operator is notified if nothing has changed for this long.
const STALLED_AFTER: Duration = seconds(120);

/// An operator is notified if one migration has run for this long.
const MOVING_MAX: Duration = seconds(30 * 60);

/// How long a phase of another host's failover delays the next migration.
const FAILOVER_WAIT_MAX: Duration = seconds(600);

/// Advances the migrations. Returns whether no guest runs on the host, or None without a recent survey.
pub(super) fn advance(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    moves_stopped: bool,
) -> Option<bool> {
    take_answers(turn, incident);
    let (name, survey) = (turn.case.name.clone(), turn.fresh_survey());
    let tenancy = survey.as_ref().and_then(|it| turn.tenancy(&name, it));
    let is_empty = tenancy.map(|tenancy| {
        follow(turn, incident, tenancy, moves_stopped);
        request(turn, incident, tenancy);
        let mut guests = tenancy.own_guests();
        incident.instances.values().all(Instance::is_settled)
            && guests.all(|it| it.state == GuestState::Stopped)
    });
    let unsettled = incident.instances.iter().filter(|(_, it)| !it.is_settled());
    let unsettled = unsettled.map(|(id, _)| id.clone()).collect();
    let quiet_for = turn.timer.age(incident.changed_at());
    turn.poll_survey(
        Pace::Urgent(backoff(quiet_for).min(seconds(9))),
        unsettled,
        Vec::new(),
    );
    if is_empty != Some(true) {
        report_stall(turn, incident, quiet_for);
    }
    is_empty
}

/// Plans every instance again whose migration has failed.
pub(super) fn retry_all(turn: &mut Turn<'_>, incident: &mut Incident) {
    for (id, instance) in &mut incident.instances {
        if matches!(
            instance.state,
            State::Refused | State::Failed | State::NoCapacity
        ) {
            (instance.refusals, instance.failures) = (0, 0);
            apply(turn, (id, instance), Some((State::Planned, String::new())));
        }
    }
}

fn follow(turn: &mut Turn<'_>, incident: &mut Incident, tenancy: Tenancy<'_>, moves_stopped: bool) {
    let timer = turn.timer;
    for server in tenancy.residents() {
        let planned = || Instance::new(&server.name, server.priority(), 0, timer.now);
        incident
            .instances
            .entry(server.id.clone())
            .or_insert_with(planned);
    }
    let mut unconfirmed = Vec::new();
    for (id, instance) in &mut incident.instances {
        let change = match tenancy.server(id).filter(|it| it.host.is_some()) {
            None if instance.is_settled() || !turn.watch.surveyed.contains(id) => None,
            None => Some((State::Deleted, String::new())),
            Some(server) if !tenancy.is_here(server) => {
                let is_own = instance.is_in_flight() && instance.was_stopped;
                unconfirmed.extend((is_own && server.vm_state == "resized").then(|| id.clone()));
                instance.follow_elsewhere(server)
            }
            Some(server) if instance.is_in_flight() => {
                instance.follow_in_flight(server, tenancy, timer)
            }
            Some(_) if instance.state == State::Refused => None,
            Some(server) => match tenancy.drain_outcome(server, moves_stopped, &turn.case.policy) {
                (State::Planned, _) if !instance.may_migrate(timer) => None,
                outcome => Some(outcome),
            },
        };
        apply(turn, (id, instance), change);
    }
    for instance in unconfirmed {
        let what = format!("confirming the migration of {instance}");
        turn.change(incident, Action::ConfirmMigration { instance }, what);
    }
}

impl Instance {
    /// Whether no failed attempt delays the next.
    fn may_migrate(&self, timer: Timer) -> bool {
        !matches!(self.state, State::Failed | State::NoCapacity)
            || self.failures <= RETRIES_MAX && timer.age(self.since) >= RETRY_PAUSE * self.failures
    }

    fn follow_elsewhere(&mut self, server: &Server) -> Option<Change> {
        let awaits_confirmation = self.was_stopped && server.vm_state == "resized";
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
        tenancy: Tenancy<'_>,
        timer: Timer,
    ) -> Option<Change> {
        let newest = tenancy.last_migration_of(&server.id);
        let Some(row) = newest.filter(|row| row.id > self.migration_floor) else {
            let is_lost = server.task_state.is_none() && timer.held(self.since) >= TRACE_TIMEOUT;
            self.failures += u32::from(is_lost);
            return is_lost.then(|| (State::Failed, "Nova has no trace of the request".to_owned()));
        };
        if row.destination.is_some() {
            self.target.clone_from(&row.destination);
        }
        if server.task_state.is_some() || !(row.has_failed() || server.is_idle_in_error()) {
            return Some((State::Moving, String::new()));
        }
        self.failures += 1;
        let (id, status) = (row.id, &row.status);
        Some(match &row.destination {
            Some(host) => (
                State::Failed,
                format!("migration {id} to {host} is {status}"),
            ),
            None => (
                State::NoCapacity,
                format!("Nova found no host for migration {id}"),
            ),
        })
    }
}

/// Requests the next migration, unless one is running.
fn request(turn: &mut Turn<'_>, incident: &mut Incident, tenancy: Tenancy<'_>) {
    let instances = || incident.instances.iter();
    let is_left = instances().any(|(_, it)| !it.is_settled());
    if !is_left || !drain_plan::test_rights(turn) || instances().any(|(_, it)| it.is_in_flight()) {
        return;
    }
    if tenancy.preflight.is_none() {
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
    let ranks = ranks(tenancy.residents(), &turn.case.policy);
    let mut servers = Vec::from_iter(tenancy.residents());
    servers.sort_by_key(|it| ranks.get(it.id.as_str()));
    for server in servers {
        let target = dispatch::choose_target(turn, incident, &server.id, None, tenancy);
        let (id, timer) = (incident.id, turn.timer);
        let instance = incident.instances.get_mut(&server.id);
        let is_due = |it: &&mut Instance| {
            it.state == State::Planned && timer.age(it.since) >= RETRY_PAUSE * it.refusals
        };
        if let Some(instance) = instance.filter(is_due)
            && migrate(turn, id, (server, instance), tenancy, target)
        {
            let earlier = tenancy.unsuccessful_live_migration(&server.id);
            if earlier.is_some_and(|row| row.destination.is_some()) {
                turn.fleet.record_leftovers(&server.id);
            }
            return;
        }
    }
}

/// Returns whether the instance's migration was requested.
fn migrate(
    turn: &mut Turn<'_>,
    incident: u64,
    (server, instance): (&Server, &mut Instance),
    tenancy: Tenancy<'_>,
    target: Option<String>,
) -> bool {
    let (label, now) = (format!("{} ({})", server.name, server.id), turn.timer.now);
    let task = server
        .task_state
        .as_ref()
        .map(|task| format!("its task state is {task}"));
    let hold = task.or_else(|| blocker(server, tenancy, 0, Some(now)));
    instance.hold = hold.as_ref().map(|_| Hold::Busy);
    if let Some(why) = hold {
        if why != instance.detail {
            turn.log(EventKind::Instance, format!("{label} is blocked: {why}"));
        }
        instance.detail = why;
        return false;
    }
    let is_live = server.vm_state != "stopped";
    let verb = if is_live {
        "live-migrating"
    } else {
        "migrating"
    };
    let action = Action::Migrate {
        instance: server.id.clone(),
        target,
        is_live,
    };
    let is_sent = turn.act_for(Some(incident), action, format!("{verb} {label}"));
    if is_sent {
        (instance.state, instance.since, instance.detail) = (State::Requested, now, String::new());
        instance.was_stopped = !is_live;
        instance.requested_at.get_or_insert(now);
        instance.migration_floor = tenancy
            .last_migration_of(&server.id)
            .map_or(0, |row| row.id);
    }
    is_sent
}

/// Notifies an operator once the drain can make no further progress by itself.
fn report_stall(turn: &mut Turn<'_>, incident: &Incident, quiet_for: Duration) {
    let left = Vec::from_iter(incident.instances.values().filter(|it| !it.is_settled()));
    let is_final = |it: &&Instance| {
        matches!(it.state, State::Ineligible | State::Refused) || it.failures > RETRIES_MAX
    };
    let is_stalled = match left.iter().any(|it| it.is_in_flight()) {
        true => quiet_for >= MOVING_MAX,
        false => quiet_for >= STALLED_AFTER || !left.is_empty() && left.iter().all(is_final),
    };
    if !is_stalled || !turn.may_act() {
        return;
    }
    let names = Vec::from_iter(left.iter().map(|it| it.name.as_str()));
    let message = match left.iter().find(|it| !it.detail.is_empty()) {
        _ if turn.watch.survey().is_none() => "Nova does not list the host's instances".to_owned(),
        _ if left.is_empty() => {
            "the agent reports a guest that Nova does not have on the host".to_owned()
        }
        Some(first) => format!(
            "{}: not migrated ({}: {})",
            name_list(&names),
            first.name,
            first.detail
        ),
        None => format!("{}: not migrated", name_list(&names)),
    };
    turn.need(NeedCode::DrainStalled, message);
}
