//! The `evacuating` phase: plans, requests and tracks the evacuation of a fenced host's instances.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::time::Duration;

use super::actions::Action;
use super::cloud::GuestState;
use super::eligibility::Tenancy;
use super::instances::Change;
use super::records::{FencedBy, Hold, Incident, Instance, InstanceState as State, Phase};
use super::report::EventKind;
use super::timer::{backoff, seconds};
use super::turn::{Pace, Turn};
use super::{dispatch, fencing, instance_needs, moved};

/// Delay before the action history of an evacuating instance is read. The history can show an error that the migration
/// record does not.
const TRACE_AFTER: Duration = seconds(3);

/// How long the power state of the level that fenced the host may be unreadable. The fence is then repeated, which also
/// tries the other levels.
const UNCONFIRMED_MAX: Duration = seconds(90);

/// Evacuations in progress are polled every second until nothing has changed for this long.
const FAST_POLL_PERIOD: Duration = seconds(120);

/// How often recovered guests are checked once all instances are settled.
const REVIEW_INTERVAL: Duration = seconds(15);

/// How many recovered guests a survey includes while others are being evacuated. Each costs Nova a request, and the
/// next evacuation waits for the survey.
const REVIEWS_PER_SURVEY: usize = 4;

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
        moved::restore_power(turn, incident, tenancy);
        if is_forced_down {
            dispatch::request(turn, incident, tenancy);
        }
        if is_complete(turn, incident, tenancy) {
            return turn.enter(incident, Phase::Evacuated, &summary(incident));
        }
    }
    if survey.is_none() && turn.watch.survey().is_none() {
        turn.wait("Nova has not listed the host's instances");
    }
    poll(turn, incident);
    instance_needs::list(turn, incident);
}

/// In the `evacuated` phase, returns to `evacuating` if a recovered guest turns out to have I/O errors.
pub(super) fn review(turn: &mut Turn<'_>, incident: &mut Incident) {
    let timer = turn.timer;
    if !incident
        .instances
        .values()
        .any(|one| one.is_under_review(timer))
    {
        return;
    }
    survey(turn, incident, Pace::Routine(REVIEW_INTERVAL));
    let (name, survey) = (turn.case.name.clone(), turn.fresh_survey());
    if let Some(tenancy) = survey.as_ref().and_then(|it| turn.tenancy(&name, it)) {
        let instances = incident.instances.iter_mut();
        for (id, one) in instances.filter(|(_, one)| one.is_under_review(timer)) {
            let change = tenancy.server(id).and_then(|it| one.check_io(it, tenancy));
            apply(turn, (id, one), change);
        }
    }
    if !incident.instances.values().all(Instance::is_settled) {
        turn.enter(incident, Phase::Evacuating, "a guest has I/O errors");
    }
}

fn poll(turn: &mut Turn<'_>, incident: &mut Incident) {
    let instances = || incident.instances.values();
    let quiet_for = turn.timer.age(incident.changed_at());
    let is_planned = instances().any(|one| one.is_held_by(None));
    let is_retrying = instances().any(|one| one.state == State::Failed && one.awaits_retry);
    let interval = match (is_retrying || instances().any(Instance::is_in_flight))
        && quiet_for < FAST_POLL_PERIOD
    {
        true => seconds(1),
        false => backoff(if is_planned {
            Duration::ZERO
        } else {
            quiet_for
        }),
    };
    turn.poll_services(Pace::Routine(backoff(quiet_for)));
    survey(turn, incident, Pace::Urgent(interval));
    turn.poll_rights();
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

/// Requests a survey of the host's instances. It also covers the instances that have left the host and the guests that
/// the agent last reported, because an empty Nova listing alone does not prove that the host is empty.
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
    let watched = || {
        incident
            .instances
            .iter()
            .filter(|(_, one)| !one.is_settled())
    };
    let reviewed = incident
        .instances
        .iter()
        .filter(|(_, one)| one.is_under_review(turn.timer));
    let mut reviewed = Vec::from_iter(reviewed.map(|(id, _)| id));
    if incident.instances.values().any(Instance::is_in_flight) {
        keep_next(&mut reviewed, &turn.watch.surveyed);
    }
    let further = BTreeSet::from_iter(watched().map(|(id, _)| id).chain(reviewed).chain(untracked));
    let traced = watched().filter(|(_, one)| match one.state {
        State::Moving => turn.timer.age(one.since) >= TRACE_AFTER,
        // Tracing the instance shows whether the destination of a live migration has the guest.
        State::Planned => one.hold == Some(Hold::Busy),
        state => matches!(state, State::Requested | State::Failed),
    });
    let traced = traced.map(|(id, _)| id.clone()).collect();
    turn.poll_survey(pace, further.into_iter().cloned().collect(), traced);
}

/// Keeps up to `REVIEWS_PER_SURVEY` instances: those that follow the ones in the last survey.
fn keep_next(instances: &mut Vec<&String>, surveyed: &[String]) {
    let mut pairs = instances.iter().zip(instances.iter().cycle().skip(1));
    let last = pairs.position(|(one, next)| surveyed.contains(one) && !surveyed.contains(next));
    instances.rotate_left(last.map_or(0, |index| index + 1));
    instances.truncate(REVIEWS_PER_SURVEY);
}

/// Applies the answers to evacuation and migration requests.
pub(super) fn take_answers(turn: &mut Turn<'_>, incident: &mut Incident) {
    let is_move = |action: &&Action| action.moved_instance().is_some();
    for action in Vec::from_iter(turn.watch.attempts.keys().filter(is_move).cloned()) {
        let result = turn.ended(&action).map(|ended| ended.result.clone());
        if let Some((id, result)) = action.moved_instance().zip(result) {
            turn.watch.attempts.remove(&action);
            if let Some(instance) = incident.instances.get_mut(id) {
                let change = instance.answered(result);
                apply(turn, (id, instance), change);
            }
        }
    }
}

fn plan(turn: &mut Turn<'_>, incident: &mut Incident, tenancy: Tenancy<'_>) {
    let now = turn.timer.now;
    let floor = *incident
        .migration_floor
        .get_or_insert(tenancy.last_evacuation());
    for server in tenancy.residents() {
        let floor = tenancy
            .unresolved_evacuation(server)
            .map_or(floor, |row| floor.min(row.id.saturating_sub(1)));
        let planned = || Instance {
            was_stopped: server.vm_state == "stopped" && !incident.running.contains(&server.id),
            ..Instance::new(&server.name, server.priority(), floor, now)
        };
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
            instance.hold = Some(Hold::Unlisted);
            let reason = "the agent reported this guest, but Nova does not list it".to_owned();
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
            Some(server) => {
                instance.hold.take_if(|hold| *hold == Hold::Unlisted);
                instance.follow((server, tenancy), &turn.case.policy, turn.timer)
            }
            None if instance.is_settled() || !turn.watch.surveyed.contains(id) => None,
            None if instance.hold == Some(Hold::Unlisted) => None,
            None => Some((State::Deleted, String::new())),
        };
        apply(turn, (id, instance), change);
        let has_new_target = has_new_target
            || incident
                .reserves
                .iter()
                .any(|it| it.is_untried_by(instance));
        if instance.is_retry_due((id, tenancy), has_new_target, turn.timer) {
            let change = instance.retry(id, tenancy);
            apply(turn, (id, instance), change);
        }
    }
}

/// Updates an instance's state or detail, and journals the change.
pub(super) fn apply(
    turn: &mut Turn<'_>,
    (id, instance): (&str, &mut Instance),
    change: Option<Change>,
) {
    let is_new = |(state, detail): &Change| {
        *state != instance.state || !detail.is_empty() && *detail != instance.detail
    };
    let Some((state, detail)) = change.filter(is_new) else {
        return;
    };
    let change = match (state, detail.as_str()) {
        (_, "") => format!("is {state}"),
        (State::OptedOut, _) => format!("is not moved: {detail}"),
        (State::Planned, _) => format!("will be retried after: {detail}"),
        _ => format!("is {state}: {detail}"),
    };
    turn.log(
        EventKind::Instance,
        format!("{} ({id}) {change}", instance.name),
    );
    if state != instance.state {
        (instance.state, instance.since) = (state, turn.timer.now);
    }
    instance.detail = detail;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_surveys_review_every_recovered_instance() {
        for count in 0..14_usize {
            let all = Vec::from_iter((0..count).map(|number| number.to_string()));
            let (mut surveyed, mut seen) = (Vec::new(), BTreeSet::new());
            for _ in 0..count.div_ceil(REVIEWS_PER_SURVEY) {
                let mut next = Vec::from_iter(&all);
                keep_next(&mut next, &surveyed);
                assert!(next.len() <= REVIEWS_PER_SURVEY);
                surveyed = next.into_iter().cloned().collect();
                seen.extend(surveyed.clone());
            }
            assert_eq!(seen.len(), count);
        }
    }
}
