//! Chooses which planned instances of a fenced host to evacuate now.

use std::time::Duration;

use ha_model::UtcTime;

use super::budget::SLOT_TIME_MAX;
use super::connections::Preparation;
use super::lost::Repeat;
use super::placement::Destination;
use super::{budget, connections, guard, lost, placement};
use crate::fence::{fencing, storage_fence};
use crate::survey::host_instances::{HostInstances, ranks};
use crate::turn::{Pace, Turn};
use crate::{
    Action, FleetRecord, Goal, Hold, Incident, Instance, InstanceState as State, Phase, Server,
    Timer, between, seconds,
};

/// Maximum time that a server group member waits for the evacuation of another member.
const GROUP_WAIT_MAX: Duration = seconds(100);

/// An instance needs approval once other incidents have evacuated it this many times within `REPEAT_PERIOD`.
const REPEATS_MAX: usize = 2;
const REPEAT_PERIOD: Duration = seconds(3600);

impl FleetRecord {
    /// Whether the instance was evacuated so often recently that another evacuation needs approval. Evacuations by
    /// `incident` itself do not count.
    pub(crate) fn is_repeated(&self, instance: &str, incident: Option<u64>, now: UtcTime) -> bool {
        let requests = self.evacuations.get(instance).into_iter().flatten();
        let recent = requests
            .filter(|(id, at)| Some(**id) != incident && between(**at, now) < REPEAT_PERIOD);
        recent.count() >= REPEATS_MAX
    }

    fn record_evacuation(&mut self, instance: &str, incident: u64, timer: Timer) {
        self.evacuations.retain(|_, requests| {
            requests.retain(|_, at| timer.is_within(*at, REPEAT_PERIOD));
            !requests.is_empty()
        });
        let requests = self.evacuations.entry(instance.to_owned()).or_default();
        requests.insert(incident, timer.now);
    }
}

pub(crate) fn request(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let ranks = ranks(host_instances.servers.iter(), host_instances.policy);
    let planned = incident.instances.iter();
    let planned = planned.filter(|(_, one)| one.state == State::Planned);
    let mut planned = Vec::from_iter(planned.map(|(id, _)| (ranks.get(id.as_str()), id.clone())));
    planned.sort();
    if planned.is_empty() {
        return;
    }
    let mut free_slots = budget::free_slots(turn, incident, host_instances);
    for (_, id) in planned {
        let Some((server, instance)) = host_instances.server(&id).zip(incident.instances.get(&id))
        else {
            continue;
        };
        let mut instance = instance.clone();
        let repeat = lost::repeat(turn, server, &instance, host_instances);
        let hold = match &repeat {
            Repeat::Blocked(why) => Some((Hold::Busy, why.clone())),
            _ => find_hold(turn, incident, server, &instance, host_instances),
        };
        let is_free = instance.set_hold(turn, &id, hold);
        if let Some(reason) = wait(turn, incident, server, &instance, host_instances) {
            turn.waits.extend(is_free.then(|| reason.to_owned()));
        } else if is_free && free_slots == 0 {
            turn.wait("the most evacuations that may run at once are in progress");
        } else if is_free {
            let takes_a_slot = prepare_and_evacuate(
                turn,
                incident,
                server,
                &mut instance,
                repeat,
                host_instances,
            );
            free_slots -= usize::from(takes_a_slot);
        }
        incident.instances.insert(id, instance);
    }
}

/// Returns whether the instance takes a slot of the budget. One that is being prepared does, so that it keeps its turn.
fn prepare_and_evacuate(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    server: &Server,
    instance: &mut Instance,
    repeat: Repeat,
    host_instances: HostInstances<'_>,
) -> bool {
    let named = match repeat {
        Repeat::Anywhere => None,
        Repeat::OnlyTo(host) => Some(host),
        Repeat::NotYet | Repeat::Blocked(_) => {
            turn.wait("Nova has not shown what has become of a lost evacuation");
            return false;
        }
    };
    let preparation = connections::prepare_evacuation(turn, server, host_instances);
    if preparation != Preparation::Done {
        return preparation == Preparation::InProgress;
    }
    let destination = match named {
        Some(host) => Destination::Named(host),
        None => placement::destination(turn, incident, server, instance, host_instances),
    };
    evacuate(
        turn,
        incident,
        server,
        instance,
        destination,
        host_instances,
    );
    instance.is_in_flight()
}

fn evacuate(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    server: &Server,
    instance: &mut Instance,
    destination: Destination,
    host_instances: HostInstances<'_>,
) {
    let (id, now) = (&server.id, turn.timer.now);
    let target = match destination {
        Destination::Any => None,
        Destination::Named(host) => Some(host),
        Destination::RoomUnknown => {
            return turn.wait("Placement has not shown which host has room");
        }
        Destination::NotYet => {
            turn.poll_services(Pace::URGENT);
            return turn.wait("Nova might choose a host that has just failed");
        }
    };
    let to = target
        .as_ref()
        .map_or(String::new(), |host| format!(" to {host}"));
    let action = Action::Evacuate {
        instance: id.clone(),
        target: target.clone(),
    };
    if !turn.act(action, format!("evacuating {} ({id}){to}", instance.name)) {
        return;
    }
    connections::forget(turn, server);
    if incident.drill.is_none() {
        turn.fleet.record_evacuation(id, incident.id, turn.timer);
    }
    (instance.state, instance.since) = (State::Requested, now);
    instance.requested_at.get_or_insert(now);
    instance.server_error_at = None;
    instance.progressed_at = None;
    instance.is_repeat = instance.has_lost_request();
    let unclaimed = host_instances
        .evacuations_of(id)
        .filter(|row| row.is_unclaimed());
    instance.reused_migration = unclaimed.map(|row| row.id).min();
    turn.memory
        .room
        .take_if(|_| incident.goal(id) == Some(Goal::Start));
    (instance.migration_floor, instance.target) = (host_instances.last_evacuation_of(id), target);
    if let Some(entry) = incident.ledger.get_mut(id) {
        entry.evacuate(server, now);
    }
}

fn find_hold(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<(Hold, String)> {
    let blocklist = incident.blocklist.as_ref();
    let blocklist = blocklist.filter(|_| incident.is_storage_fenced());
    let is_repeated = !instance.is_approved
        && incident.drill.is_none()
        && turn
            .fleet
            .is_repeated(&server.id, Some(incident.id), turn.timer.now);
    if let Some(why) =
        blocklist.and_then(|it| storage_fence::withholds(it, host_instances, &server.id))
    {
        Some((Hold::Withheld, why))
    } else if let Some(why) = guard::objection_after_fence(turn, incident, server, host_instances) {
        Some((Hold::Busy, why))
    } else if !host_instances.is_here(server) {
        Some((Hold::Busy, "Nova no longer has it on this host".to_owned()))
    } else if turn.case.nova.targets == 0 {
        Some((Hold::NoTarget, "no other host is up and enabled".to_owned()))
    } else if !placement::has_target(turn, &server.id, host_instances) {
        Some((Hold::NoTarget, "no other host is healthy".to_owned()))
    } else if yields_to(turn, incident, server, |it| {
        it.lacks_room() || it.errors > 0 && !it.is_settled()
    }) {
        Some((
            Hold::Busy,
            "instances that should run need the room".to_owned(),
        ))
    } else if incident.goal(&server.id) != Some(Goal::Start)
        && !yields_to(turn, incident, server, |it| {
            it.is_about_to_be_placed(turn.timer)
        })
        && placement::has_room(turn, server, host_instances) == Some(false)
    {
        // The attempt would put a stopped instance in error.
        Some((Hold::Busy, "no other host has room for it".to_owned()))
    } else {
        let why = "it was evacuated twice within an hour";
        is_repeated.then(|| (Hold::Repeated, why.to_owned()))
    }
}

/// Returns the first temporary condition that delays the instance's evacuation.
fn wait(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<&'static str> {
    let (policy, timer) = (&turn.case.policy, turn.timer);
    let is_fenced = if incident.is_storage_fenced() {
        storage_fence::holds(turn, incident)
    } else {
        fencing::holds(turn, incident)
    };
    let fenced_for = incident.fence.as_ref().map(|it| timer.held(it.at));

    if !is_fenced {
        Some("the fence has not been confirmed again")
    } else if !turn.are_rights_recent() || !host_instances.is_checked(server) {
        Some("the decider's rights have not been tested")
    } else if incident
        .ledger
        .get(&server.id)
        .is_some_and(|it| it.is_in_doubt(server))
    {
        Some("Nova has not shown who has stopped an instance")
    } else if timer.age(instance.since) < instance.refusal_pause() {
        Some("a refused request is repeated after a pause")
    } else if fenced_for < Some(policy.nfs_lease) && host_instances.has_nfs_disk(&server.id) {
        Some("the host's NFS locks have not expired")
    } else if awaits_higher_priority(turn, incident, server, host_instances) {
        Some("an instance with a higher priority is not running yet")
    } else if yields_to(turn, incident, server, |it| it.is_about_to_be_placed(timer)) {
        Some("instances that should run are placed first")
    } else if incident.goal(&server.id) != Some(Goal::Start) && turn.memory.room.is_none() {
        Some("Placement has not answered")
    } else {
        is_group_moving(turn, incident, instance)
            .then_some("another member of a server group is moving")
    }
}

/// Whether an instance with a higher priority is about to run. One that is blocked or has failed delays no other, and
/// none does for longer than `priority_wait` after its first request.
fn awaits_higher_priority(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let policy = &turn.case.policy;
    let Some(limit) = policy.priority_wait else {
        return false;
    };
    let is_coming = |one: &Instance| {
        (one.is_held_by(None) || one.is_in_flight() || one.state == State::Moved)
            && one.running_at.is_none()
            && one
                .requested_at
                .map_or(one.state == State::Planned, |at| turn.timer.age(at) < limit)
    };
    let mut others = host_instances.servers.iter();
    others.any(|other| {
        incident.instances.get(&other.id).is_some_and(is_coming)
            && incident.goal(&other.id) == Some(Goal::Start)
            && other.outranks(server, policy)
    })
}

/// Whether another member of the instance's server group is being evacuated. A target host includes members that are
/// still moving when it checks the group policy. On a violation, the evacuation fails and is not rescheduled.
fn is_group_moving(turn: &Turn<'_>, incident: &Incident, instance: &Instance) -> bool {
    let incidents = turn.other_incidents.values().chain([incident]);
    let mut others = incidents.flat_map(|one| one.instances.values());
    instance.group.is_some()
        && others.any(|other| {
            other.is_in_flight()
                && other.group == instance.group
                && turn.timer.age(other.since) < GROUP_WAIT_MAX
        })
}

/// Whether the instance should not run, while one that should is in the given condition, on any host.
fn yields_to(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    is: impl Fn(&Instance) -> bool,
) -> bool {
    let incidents = turn.other_incidents.values().chain([incident]);
    let evacuating =
        incidents.filter(|it| it.phase == Phase::Evacuating && it.cluster == incident.cluster);
    incident.goal(&server.id) != Some(Goal::Start)
        && evacuating
            .flat_map(Incident::waiting_instances)
            .any(|(_, it)| is(it))
}

impl Instance {
    /// Whether the scheduler is about to claim room for the instance.
    fn is_about_to_be_placed(&self, timer: Timer) -> bool {
        let is_unscheduled =
            self.state == State::Requested || self.state == State::Moving && self.target.is_none();
        self.is_held_by(None)
            || (is_unscheduled || self.will_be_retried())
                && timer.is_within(self.since, SLOT_TIME_MAX)
    }
}
