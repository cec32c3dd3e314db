//! The `evacuating` phase: plans, requests and follows the evacuation of a fenced host's instances.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::actions::Action;
use super::cloud::GuestState;
use super::eligibility::Tenancy;
use super::instances::{Change, blocker};
use super::records::{FencedBy, Incident, Instance, InstanceState as State, Phase};
use super::report::EventKind;
use super::timer::{backoff, seconds, service_retry};
use super::turn::{Pace, Turn};
use super::{fencing, instance_needs, storage_fence};

/// The wait before a refused request is repeated grows by this much each time.
const REFUSAL_PAUSE: Duration = seconds(10);

/// How long the fencing level may fail to report before the fence is repeated, which tries the other levels.
const UNCONFIRMED_MAX: Duration = seconds(90);

/// How long evacuations in progress are polled every second while nothing changes.
const CLOSE_WATCH: Duration = seconds(120);

const UNLISTED: &str = "the agent reported this guest, but Nova does not list it";

pub(super) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    take_answers(turn, incident);
    let is_forced_down = fencing::force_down(turn, incident);
    let (name, survey) = (turn.case.name.clone(), turn.fresh_survey());
    if let Some(tenancy) = survey
        .as_ref()
        .and_then(|survey| turn.tenancy(&name, survey))
    {
        plan(turn, incident, tenancy);
        follow(turn, incident, tenancy);
        start_moved(turn, incident, tenancy);
        if is_forced_down {
            request(turn, incident, tenancy);
        }
        if is_complete(turn, incident, tenancy) {
            return turn.enter(incident, Phase::Evacuated, &summary(incident));
        }
    }
    poll(turn, incident);
    instance_needs::list(turn, incident);
}

fn poll(turn: &mut Turn<'_>, incident: &mut Incident) {
    let instances = || incident.instances.values();
    let quiet_for = turn.timer.age(incident.changed_at());
    let is_planned = instances().any(|one| one.state == State::Planned && one.detail.is_empty());
    let interval = match instances().any(Instance::is_in_flight) && quiet_for < CLOSE_WATCH {
        true => seconds(1),
        false => backoff(if is_planned {
            Duration::ZERO
        } else {
            quiet_for
        }),
    };
    turn.poll_services(Pace::Routine(backoff(quiet_for)));
    survey(turn, incident, Pace::Urgent(interval));
    let Some(level) = fencing::watched_level(turn, incident) else {
        return;
    };
    turn.poll_power(&level, Pace::Urgent(interval.max(seconds(2))));
    let is_by_level =
        matches!(&incident.fence, Some(fence) if matches!(fence.by, FencedBy::Level(_)));
    let is_unreadable = turn
        .watch
        .power
        .get(&level)
        .is_some_and(|reading| reading.result.is_err());
    if is_by_level && is_planned && is_unreadable && quiet_for >= UNCONFIRMED_MAX {
        fencing::repeat(
            turn,
            incident,
            &format!("{level} no longer confirms that the host is off"),
        );
    }
}

/// Asks for the host's instances, those that have left it, and those that its agent last reported: an empty listing
/// alone proves nothing.
pub(super) fn survey(turn: &mut Turn<'_>, incident: &Incident, pace: Pace) {
    let guests = turn
        .watch
        .survey()
        .into_iter()
        .flat_map(|survey| &survey.guests);
    let guests = guests
        .filter(|guest| guest.host == incident.host)
        .map(|guest| &guest.instance);
    let untracked = guests.filter(|id| !incident.instances.contains_key(*id));
    let with = |wanted: fn(&Instance) -> bool| {
        let instances = incident.instances.iter();
        instances
            .filter(move |(_, one)| wanted(one))
            .map(|(id, _)| id)
    };
    let further = BTreeSet::from_iter(with(|one| !one.is_settled()).chain(untracked));
    let traced = with(|one| one.state == State::Requested).cloned().collect();
    turn.poll_survey(pace, further.into_iter().cloned().collect(), traced);
}

/// Applies the answers to evacuation requests.
pub(super) fn take_answers(turn: &mut Turn<'_>, incident: &mut Incident) {
    for (id, instance) in &mut incident.instances {
        let action = Action::Evacuate {
            instance: id.clone(),
        };
        if let Some(result) = turn.ended(&action).map(|ended| ended.result.clone()) {
            turn.watch.attempts.remove(&action);
            let change = instance.answered(result);
            apply(turn, (id, instance), change);
        }
    }
}

fn plan(turn: &mut Turn<'_>, incident: &mut Incident, tenancy: Tenancy<'_>) {
    let now = turn.timer.now;
    let floor = *incident
        .migration_floor
        .get_or_insert(tenancy.last_migration());
    for server in tenancy.residents() {
        let floor = tenancy
            .unresolved_evacuation(server)
            .map_or(floor, |row| floor.min(row.id.saturating_sub(1)));
        let planned = || Instance::new(&server.name, server.priority(), floor, now);
        incident
            .instances
            .entry(server.id.clone())
            .or_insert_with(planned);
    }
    for guest in tenancy
        .own_guests()
        .filter(|guest| guest.state != GuestState::Stopped)
    {
        let id = &guest.instance;
        let is_missing = turn.watch.surveyed.contains(id) && tenancy.server(id).is_none();
        if is_missing && !incident.instances.contains_key(id) && !incident.running.contains(id) {
            let mut instance = Instance::new("unknown to Nova", 0, floor, now);
            let reason = UNLISTED.to_owned();
            apply(turn, (id, &mut instance), Some((State::Ineligible, reason)));
            incident.instances.insert(id.clone(), instance);
        }
    }
}

fn follow(turn: &mut Turn<'_>, incident: &mut Incident, tenancy: Tenancy<'_>) {
    let targets = turn.case.nova.targets;
    let has_new_target = turn
        .watch
        .targets
        .replace(targets)
        .is_some_and(|before| targets > before);
    for (id, instance) in &mut incident.instances {
        let change = match tenancy.server(id) {
            Some(server) => instance.follow((server, tenancy), &turn.case.policy, turn.timer),
            None if instance.is_settled() || !turn.watch.surveyed.contains(id) => None,
            None if instance.detail == UNLISTED => None,
            None => Some((State::Deleted, String::new())),
        };
        apply(turn, (id, instance), change);
        if instance.is_retry_due(has_new_target, turn.timer) {
            apply(turn, (id, instance), Some((State::Planned, String::new())));
        }
    }
}

/// Changes an instance's state and journals it.
pub(super) fn apply(
    turn: &mut Turn<'_>,
    (id, instance): (&str, &mut Instance),
    change: Option<Change>,
) {
    let Some((state, detail)) = change.filter(|(state, _)| *state != instance.state) else {
        return;
    };
    let change = match (state, detail.as_str()) {
        (_, "") => format!("is {state}"),
        (State::Planned, _) => format!("will be retried after: {detail}"),
        _ => format!("is {state}: {detail}"),
    };
    turn.log(
        EventKind::Instance,
        format!("{} ({id}) {change}", instance.name),
    );
    (instance.state, instance.since, instance.detail) = (state, turn.timer.now, detail);
}

fn request(turn: &mut Turn<'_>, incident: &mut Incident, tenancy: Tenancy<'_>) {
    let limit = usize::try_from(turn.case.policy.parallel_evacuations).unwrap_or(usize::MAX);
    let in_flight = incident.instances.values().filter(|one| one.is_in_flight());
    let holds = match incident.is_storage_fenced() {
        true => storage_fence::holds(turn, incident),
        false => fencing::holds(turn, incident),
    };
    let mut free = match holds {
        true => limit.saturating_sub(in_flight.count()),
        false => 0,
    };
    let are_locks_held = are_locks_held(turn, incident);
    let blocklist = incident.blocklist.as_ref();
    let blocklist = blocklist.filter(|_| incident.is_storage_fenced());
    let mut planned = Vec::from_iter(incident.instances.iter_mut());
    planned.retain(|(_, one)| one.state == State::Planned);
    planned.sort_by_key(|(_, one)| Reverse(one.priority));
    for (id, instance) in planned {
        let Some(server) = tenancy.server(id) else {
            continue;
        };
        let label = format!("{} ({id})", instance.name);
        let no_target =
            || (turn.case.nova.targets == 0).then(|| "no other host is up and enabled".to_owned());
        let blocker = blocklist
            .and_then(|blocklist| storage_fence::withholds(blocklist, tenancy, id))
            .or_else(|| blocker(server, tenancy))
            .or_else(no_target)
            .unwrap_or_default();
        if !blocker.is_empty() && blocker != instance.detail {
            turn.log(
                EventKind::Instance,
                format!("{label} is blocked: {blocker}"),
            );
        }
        instance.detail = blocker;
        let is_ready = instance.detail.is_empty()
            && free > 0
            && turn.timer.age(instance.since) >= REFUSAL_PAUSE * instance.refusals
            && !(are_locks_held && tenancy.has_nfs_disk(id));
        let action = Action::Evacuate {
            instance: id.clone(),
        };
        if is_ready && turn.act_for(Some(incident.id), action, format!("evacuating {label}")) {
            free -= 1;
            (instance.state, instance.since) = (State::Requested, turn.timer.now);
            instance.migration_floor = instance.migration_floor.max(tenancy.last_migration());
            instance.needs_start |= server.vm_state == "stopped" && incident.running.contains(id);
        }
    }
}

fn start_moved(turn: &mut Turn<'_>, incident: &Incident, tenancy: Tenancy<'_>) {
    for (id, instance) in &incident.instances {
        let is_idle = tenancy
            .server(id)
            .is_some_and(|one| one.task_state.is_none());
        if instance.state == State::Moved && instance.needs_start && is_idle {
            let action = Action::Start {
                instance: id.clone(),
            };
            let retry = service_retry(turn.timer.age(instance.since));
            turn.ensure(
                incident,
                action,
                retry,
                format!("starting {} ({id})", instance.name),
            );
        }
    }
}

fn are_locks_held(turn: &Turn<'_>, incident: &Incident) -> bool {
    let fenced_for = incident
        .fence
        .as_ref()
        .map(|fence| turn.timer.held(fence.at));
    fenced_for < Some(turn.case.policy.nfs_lease)
}

/// Whether two successive surveys show nothing left to do.
fn is_complete(turn: &mut Turn<'_>, incident: &Incident, tenancy: Tenancy<'_>) -> bool {
    let is_accounted =
        |id: &String| incident.instances.contains_key(id) || turn.watch.surveyed.contains(id);
    let is_settled = incident.instances.values().all(Instance::is_settled)
        && tenancy
            .own_guests()
            .all(|guest| is_accounted(&guest.instance));
    let id = turn
        .watch
        .survey
        .as_ref()
        .map(|survey| survey.id)
        .filter(|_| is_settled);
    let first = turn.watch.settled_survey.or(id).filter(|_| is_settled);
    turn.watch.settled_survey = first;
    first != id
}

fn summary(incident: &Incident) -> String {
    let count = |state| {
        incident
            .instances
            .values()
            .filter(|one| one.state == state)
            .count()
    };
    let mut text = format!(
        "{} of {} instances recovered",
        count(State::Recovered),
        incident.instances.len()
    );
    for (state, label) in [(State::OptedOut, "opted out"), (State::Deleted, "deleted")] {
        if count(state) > 0 {
            text += &format!(", {} {label}", count(state));
        }
    }
    if incident.drill.is_some() {
        return text;
    }
    let state = match incident.is_storage_fenced() {
        true => "blocklisted",
        false => "off",
    };
    format!(
        "{text}; the host stays {state} until `compute-ha recover {}`",
        incident.id
    )
}
