//! The phases `evacuating` and `evacuated`: plans, requests and tracks the evacuation of a fenced host's instances.
//!
//! Both phases run the same loop. The incident is `evacuated` while it waits for no instance to move and for no guest
//! to run. It returns to `evacuating` if that changes, for example because a guest crashes on its new host.
//!
//! An instance is *settled* when nothing more has to be done for it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::instances::Change;
use super::{dispatch, guard, instances, lost, reconciler};
use crate::fence::fencing;
use crate::ledger;
use crate::memory::reads::Reads;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Entry, FOLLOWING_INTERVAL, FencedBy, Goal, Hold, Incident, Instance,
    InstanceState as State, OffCause, Phase, Server, URGENT_INTERVAL, backoff, between, seconds,
};

/// How long the power state of the level that fenced the host may be unreadable. The fence is then repeated, which also
/// tries the other levels.
const UNCONFIRMED_MAX: Duration = seconds(90);

/// Evacuations in progress are polled every 1 to 3 s until nothing has changed for this long. The period is longer than
/// `LOST_AFTER`, so that the reset of a lost evacuation still falls into it.
const FAST_POLL_PERIOD: Duration = seconds(150);

/// Takes one step of the evacuation: follows Nova's records, sends the next requests, and schedules the next reads.
/// Returns a summary if the phase `evacuating` is complete.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) -> Option<String> {
    // Bring the incident up to date, and start the guests that have moved.
    apply_answers(turn, incident);
    let host_instances = turn.fresh_host_instances();
    if let Some(host_instances) = host_instances {
        replan_returned_instances(incident, host_instances);
        ledger::update_goals(turn, incident, host_instances);
        plan_instances(turn, incident, host_instances);
        update_instances(turn, incident, host_instances);
    }
    reconciler::advance(turn, incident);
    if incident.phase == Phase::Evacuated && incident.has_unfinished_evacuations() {
        turn.enter_phase(
            incident,
            Phase::Evacuating,
            "an instance has yet to move or to run",
        );
        return None;
    }

    // Request more evacuations, and see whether all are done. Nova evacuates only a host whose service is down.
    if let Some(host_instances) = host_instances
        && turn.services.is_forced_down(&turn.case.name)
    {
        lost::reset_stuck_evacuations(turn, incident, host_instances);
        dispatch::request_evacuations(turn, incident, host_instances);
    }
    if incident.phase == Phase::Evacuating {
        let is_complete = match host_instances {
            Some(host_instances) => track_completion(turn, incident, host_instances),
            None => false,
        };
        // The next phase begins by saying whether the host will be switched on.
        if is_complete && incident.off_cause != Some(OffCause::Unchecked) {
            return Some(summarize_evacuation(incident));
        }
        if turn.memory.reads.survey().is_none() {
            turn.note_wait("Nova has not listed the host's instances");
        }
    }

    // Request the readings for the next step.
    let activity = Activity::of(turn, incident);
    poll_nova(turn, incident, &activity);
    reconfirm_or_repeat_fence(turn, incident, &activity);
    None
}

/// Plans an instance again if the incident has it as moved, but Nova has it on the host again. That can happen when the
/// incident was restored from a backup of the database. What it knows of that instance is then outdated.
fn replan_returned_instances(incident: &mut Incident, host_instances: HostInstances<'_>) {
    for server in host_instances.residents() {
        if incident.has_moved(&server.id) {
            incident.instances.remove(&server.id);
            incident.ledger.remove(&server.id);
            incident.add_instance(
                server,
                host_instances.last_evacuation_id(),
                incident.phase_since,
            );
        }
    }
}

impl Incident {
    /// Whether an instance has yet to move or to run, or a guest that Nova has on another host has yet to run.
    fn has_unfinished_evacuations(&self) -> bool {
        let is_due_without_instance = |(id, entry): (&String, &Entry)| {
            entry.needs_start_or_stop() && !self.instances.contains_key(id)
        };
        self.awaited_instances().next().is_some() || self.ledger.iter().any(is_due_without_instance)
    }
}

/// How busy the evacuation is, which decides how often Nova and the fence device are read.
struct Activity {
    /// The time since the incident last changed.
    unchanged_for: Duration,
    has_instance_to_request: bool,
    /// Whether the phase is `evacuated`, and nothing is moving or about to move.
    is_idle: bool,
    /// The pause between surveys, unless the evacuation is idle.
    interval: Duration,
}

impl Activity {
    fn of(turn: &Turn<'_>, incident: &Incident) -> Activity {
        let unchanged_for = turn.timer.age(incident.changed_at());
        let has_instance_to_request = incident.any_instance(Instance::is_planned_without_hold);
        let has_move_or_quick_retry =
            incident.any_instance(|instance| instance.is_in_flight() || instance.will_be_retried());
        let is_busy = has_move_or_quick_retry || has_instance_to_request;
        let interval = if has_move_or_quick_retry && unchanged_for < FAST_POLL_PERIOD {
            // The survey and the evacuations both load Nova. So the longer the last survey took, the longer the pause.
            let survey = turn.memory.reads.last_survey();
            let survey_duration =
                survey.map_or(Duration::ZERO, |survey| between(survey.sent_at, survey.at));
            survey_duration.clamp(seconds(1), seconds(3))
        } else if has_instance_to_request {
            // A request needs a fresh survey, so use the shortest pause of the backoff.
            backoff(Duration::ZERO)
        } else {
            backoff(unchanged_for)
        };
        Activity {
            unchanged_for,
            has_instance_to_request,
            is_idle: incident.phase == Phase::Evacuated && !is_busy,
            interval,
        }
    }
}

/// Requests the readings of Nova on which the next evacuations depend.
fn poll_nova(turn: &mut Turn<'_>, incident: &Incident, activity: &Activity) {
    if activity.is_idle && turn.memory.reads.survey().is_some() {
        // A recovered guest may fail, and an owner may start an instance that has stayed on the host.
        ledger::poll_survey(turn, Some(incident), Pace::ROUTINE);
    } else {
        turn.poll_services(Pace::Routine(backoff(activity.unchanged_for)));
        ledger::poll_survey(turn, Some(incident), Pace::Urgent(activity.interval));
        turn.poll_rights();
    }
}

/// Keeps reading the fence device, because an evacuation is requested only if the fence was confirmed in the last few
/// seconds. If that keeps failing while instances wait, fences the host again, which also tries the other devices.
fn reconfirm_or_repeat_fence(turn: &mut Turn<'_>, incident: &mut Incident, activity: &Activity) {
    let Some(level) = fencing::watched_level(&turn.case, incident) else {
        return;
    };
    let pace = if activity.is_idle {
        Pace::Routine(activity.interval.max(FOLLOWING_INTERVAL))
    } else {
        Pace::Urgent(activity.interval.max(URGENT_INTERVAL))
    };
    turn.poll_power(&level, pace);
    let has_waited_too_long =
        activity.has_instance_to_request && activity.unchanged_for >= UNCONFIRMED_MAX;
    if has_waited_too_long
        && is_fence_unreadable(&turn.memory.reads, incident, &level)
        && !turn.is_power_off_paused(incident)
    {
        let why = format!("{level} no longer confirms that the host is off");
        fencing::fence_again(turn, incident, &why);
    }
}

/// Whether a power level has fenced the host, and its latest reading has failed.
fn is_fence_unreadable(reads: &Reads, incident: &Incident, level: &str) -> bool {
    let fenced_by = incident.fence.as_ref().map(|fence| &fence.by);
    let reading = reads.power(level);
    matches!(fenced_by, Some(FencedBy::Level(_)))
        && reading.is_some_and(|reading| reading.result.is_err())
}

/// Applies the answers to evacuation and migration requests.
pub(crate) fn apply_answers(turn: &mut Turn<'_>, incident: &mut Incident) {
    let attempts = turn.memory.attempts.actions();
    let moves: Vec<Action> = attempts
        .filter(|action| action.moved_instance().is_some())
        .cloned()
        .collect();
    for action in moves {
        if let Some(id) = action.moved_instance()
            && let Some(ended) = turn.finished_attempt(&action)
        {
            let result = ended.result.clone();
            turn.memory.attempts.forget(&action);
            if let Some(instance) = incident.instances.get_mut(id) {
                let change = instance.apply_answer(result, turn.timer.now);
                instances::apply_change(turn, id, instance, change);
            }
        }
    }
}

/// Adds the host's instances to the incident, and the guests that only its agent knows.
fn plan_instances(turn: &mut Turn<'_>, incident: &mut Incident, host_instances: HostInstances<'_>) {
    let now = turn.timer.now;
    // If the host failed during a drain, the incident still lists the drain's cold migrations. Drop them, so that the
    // instances that are still on the host are planned for an evacuation below.
    incident.instances.retain(|_, instance| !instance.is_cold);
    // Migration records with an ID up to the `migration_floor` are ignored, since they are from before the fence.
    let incident_floor = *incident
        .migration_floor
        .get_or_insert(host_instances.last_evacuation_id());
    for server in host_instances.residents() {
        let instance_floor = match host_instances.unresolved_evacuation(server) {
            // Lower the floor to just below that evacuation, so that it is followed however old it is.
            Some(migration) => incident_floor.min(migration.id.saturating_sub(1)),
            None => incident_floor,
        };
        incident.add_instance(server, instance_floor, now);
    }
    add_guests_unknown_to_nova(turn, incident, host_instances, incident_floor);
}

/// Adds each active guest that Nova does not know as `ineligible`, so that an operator learns of it.
fn add_guests_unknown_to_nova(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
    migration_floor: u64,
) {
    for guest in host_instances
        .own_guests()
        .filter(|guest| guest.is_active())
    {
        let id = &guest.instance;
        let is_unknown_to_nova =
            turn.memory.reads.looked_up_ids().contains(id) && host_instances.server(id).is_none();
        let is_tracked = incident.instances.contains_key(id) || incident.ledger.contains_key(id);
        if is_unknown_to_nova && !is_tracked {
            let priority = 0;
            let mut instance =
                Instance::new("unknown to Nova", priority, migration_floor, turn.timer.now);
            instance.hold = Some(Hold::Unlisted);
            let reason = "the agent reported this guest, but Nova does not list it".to_owned();
            let change = Change::with_detail(State::Ineligible, reason);
            instances::apply_change(turn, id, &mut instance, Some(change));
            incident.instances.insert(id.clone(), instance);
        }
    }
}

/// Updates each instance from the survey, and plans the retries that are due.
fn update_instances(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let target_count = turn.case.nova.targets;
    let has_new_target = turn.memory.evacuation.has_gained_target(target_count);
    turn.memory.evacuation.set_target_count(target_count);
    let staying: BTreeSet<&String> = host_instances
        .residents()
        .filter(|server| stays_on_host(turn, incident, server, host_instances))
        .map(|server| &server.id)
        .collect();

    for (id, instance) in &mut incident.instances {
        let change = if staying.contains(id) {
            let why = "it is in error and was not running, and an evacuation would start it";
            Some(Change::with_detail(State::OptedOut, why.to_owned()))
        } else {
            follow_survey(turn, id, instance, host_instances)
        };
        instances::apply_change(turn, id, instance, change);

        if has_request_failed_without_effect(&turn.memory.reads, instance) {
            let change = instance
                .count_refusal("Nova answered with an error, and has not begun it".to_owned());
            instances::apply_change(turn, id, instance, Some(change));
        }

        let Some(server) = host_instances.server(id) else {
            continue;
        };
        // A reserve is a spare host that the incident has enabled to make room.
        let has_untried_reserve = incident
            .reserves
            .iter()
            .any(|reserve| reserve.is_untried_by(instance));
        let has_new_room = has_new_target || has_untried_reserve;
        let is_retry_due = instance.poll_for_retry(turn, server, host_instances, has_new_room);
        if is_retry_due {
            let change = instance.plan_retry(id, host_instances);
            instances::apply_change(turn, id, instance, change);
        }
    }
}

/// Updates one instance from the survey, whether or not that lists it, and returns the resulting change of its state.
fn follow_survey(
    turn: &Turn<'_>,
    id: &String,
    instance: &mut Instance,
    host_instances: HostInstances<'_>,
) -> Option<Change> {
    let Some(server) = host_instances.server(id) else {
        return is_deleted(&turn.memory.reads, id, instance).then(|| Change::to(State::Deleted));
    };
    // Nova lists the instance after all, so it is no longer held for being unlisted.
    if instance.hold == Some(Hold::Unlisted) {
        instance.hold = None;
    }
    instance.update_from_survey(turn, server, host_instances)
}

/// Whether an instance that is missing from the survey has just been deleted. A listing can be incomplete, so the
/// survey must have asked for it by its ID. A guest that Nova has never listed (`Hold::Unlisted`) does not count.
fn is_deleted(reads: &Reads, id: &String, instance: &Instance) -> bool {
    !instance.is_settled()
        && reads.looked_up_ids().contains(id)
        && instance.hold != Some(Hold::Unlisted)
}

/// Whether Nova has answered the request with 500, and a later survey shows neither a task nor a migration. Nova
/// creates the migration before it hands an evacuation on, so without a migration the evacuation cannot begin later.
fn has_request_failed_without_effect(reads: &Reads, instance: &Instance) -> bool {
    let Some(error_at) = instance.server_error_at else {
        return false;
    };
    let survey = reads.last_survey();
    instance.state == State::Requested && survey.is_some_and(|survey| survey.sent_at > error_at)
}

/// Whether an instance stays on its host, because it should not run and Nova cannot evacuate it without starting it.
fn stays_on_host(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let was_never_requested = |instance: &Instance| {
        instance.requested_at.is_none()
            && matches!(instance.state, State::Planned | State::OptedOut)
    };
    let is_unwanted_in_error =
        incident.goal(&server.id) == Some(Goal::Off) && server.is_idle_in_error();
    is_unwanted_in_error
        && incident
            .instances
            .get(&server.id)
            .is_some_and(was_never_requested)
        && guard::objection_after_fence(turn, incident, server, host_instances).is_none()
}

/// Notes whether this survey shows nothing left to do, and returns whether two successive ones have.
fn track_completion(
    turn: &mut Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> bool {
    let is_tracked_or_read_by_id = |id: &String| {
        incident.instances.contains_key(id) || turn.memory.reads.looked_up_ids().contains(id)
    };
    let is_settled = !incident.has_unfinished_evacuations()
        && host_instances
            .own_guests()
            .all(|guest| is_tracked_or_read_by_id(&guest.instance));
    if !is_settled {
        turn.memory.evacuation.forget_empty_survey();
        return false;
    }
    // A listing can be incomplete, so a later one has to agree with the first that showed nothing.
    let latest = turn.memory.reads.last_survey().map(|survey| survey.id);
    turn.memory.evacuation.on_empty_survey(latest);
    !turn.memory.evacuation.is_first_empty_survey(latest)
}

/// Describes the result of the evacuation for the journal.
fn summarize_evacuation(incident: &Incident) -> String {
    let instances = incident.instances.values();
    let count = |state| {
        instances
            .clone()
            .filter(|instance| instance.state == state)
            .count()
    };
    let recovered = count(State::Recovered);
    let all = instances.len();
    let mut text = format!("{recovered} of {all} instances recovered");
    for (state, label) in [(State::OptedOut, "opted out"), (State::Deleted, "deleted")] {
        if count(state) > 0 {
            text += &format!(", {} {label}", count(state));
        }
    }
    text + &incident.unchecked_remark()
}
