//! Chooses which instances of a fenced host to evacuate now, and sends the requests to Nova.
//!
//! [`request_evacuations`] runs in every step, and looks at each instance in the state `planned`. Three things can keep
//! one waiting:
//!
//! - A *hold* is a condition that may last, such as a possible second copy of the guest. It is stored with the instance
//!   and journalled.
//! - A *delay* normally ends by itself, such as a reading that has yet to arrive.
//! - Each evacuation takes one of a limited number of *slots*.

use ha_model::Name;
use ha_model::UtcTime;

use super::connections::Preparation;
use super::instances::LOST_AFTER;
use super::lost::Repeat;
use super::placement::{Destination, Room};
use super::{budget, connections, guard, lost, placement, resizes};
use crate::fence::{fencing, storage_fence};
use crate::survey::host_instances::{HostInstances, ranks};
use crate::turn::{Pace, Turn};
use crate::{
    Action, EventKind, FleetRecord, Goal, Hold, Incident, Instance, InstanceState as State,
    LIMIT_PERIOD, Phase, Server, Timer, between,
};

/// An instance needs approval once other incidents have evacuated it this many times within `LIMIT_PERIOD`.
const REPEATS_MAX: usize = 2;

/// Requests the evacuation of the planned instances, in the order of their rank.
pub(crate) fn request_evacuations(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let ranks = ranks(host_instances.servers.iter(), host_instances.policy);
    let mut planned: Vec<_> = incident
        .instances
        .iter()
        .filter(|(_, instance)| instance.state == State::Planned)
        .map(|(id, _)| (ranks.get(id.as_str()), id.clone()))
        .collect();
    planned.sort();
    if planned.is_empty() {
        return;
    }
    let mut free_slots = budget::free_slots(turn, incident, host_instances);
    for (_rank, id) in planned {
        let Some(server) = host_instances.server(&id) else {
            continue;
        };
        // Work on a copy, because the checks read the whole incident.
        let Some(mut instance) = incident.instances.get(&id).cloned() else {
            continue;
        };
        let takes_a_slot = try_evacuation(
            turn,
            incident,
            server,
            &mut instance,
            free_slots,
            host_instances,
        );
        if takes_a_slot {
            free_slots -= 1;
        }
        incident.instances.insert(id, instance);
    }
}

/// Evacuates one instance, or records what it waits for. Returns whether it takes one of the `free_slots`.
fn try_evacuation(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    server: &Server,
    instance: &mut Instance,
    free_slots: usize,
    host_instances: HostInstances<'_>,
) -> bool {
    // An earlier request that Nova has lost may still be running, which limits where this one may go.
    let repeat = lost::allowed_repeat(turn, server, instance, host_instances);
    let hold = match &repeat {
        Repeat::Blocked(why) => Some((Hold::Busy, why.clone())),
        Repeat::Nowhere => {
            let why = format!(
                "its lost request may still reach any host; once Nova's services have no backlog, run `compute-ha approve {}`",
                incident.id
            );
            Some((Hold::LostRequest, why))
        }
        _ => poll_for_hold(turn, incident, server, instance, host_instances),
    };
    instance.set_hold(turn, &server.id, hold);
    if instance.hold.is_some() {
        return false;
    }
    if let Some(reason) = find_delay(turn, incident, server, instance, host_instances) {
        turn.note_wait(reason);
        return false;
    }
    if free_slots == 0 {
        turn.note_wait("the most evacuations that may run at once are in progress");
        return false;
    }
    prepare_and_evacuate(turn, incident, server, instance, repeat, host_instances)
}

/// Prepares the instance's ports and volumes, and then requests its evacuation. Returns whether the instance takes a
/// slot of the budget. One that is still being prepared takes a slot too, so that later instances do not overtake it.
fn prepare_and_evacuate(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    server: &Server,
    instance: &mut Instance,
    repeat: Repeat,
    host_instances: HostInstances<'_>,
) -> bool {
    let required_target = match repeat {
        Repeat::Anywhere => None,
        Repeat::OnlyTo(host) => Some(host),
        Repeat::NotYet | Repeat::Nowhere | Repeat::Blocked(_) => {
            turn.note_wait("Nova has not shown what has become of a lost evacuation");
            return false;
        }
    };
    match connections::prepare_evacuation(turn, server, host_instances) {
        Preparation::Done => {}
        Preparation::InProgress => return true,
        Preparation::Blocked => return false,
    }
    let destination = match required_target {
        Some(host) => Destination::Named(host),
        None => placement::choose_destination(turn, incident, server, instance, host_instances),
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

/// Sends the evacuation request, unless its destination is still undecided, and records it in the instance and the
/// ledger.
fn evacuate(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    server: &Server,
    instance: &mut Instance,
    destination: Destination,
    host_instances: HostInstances<'_>,
) {
    let id = &server.id;
    let now = turn.timer.now;
    let target = match destination {
        Destination::Any => None,
        Destination::Named(host) => Some(host),
        Destination::RoomUnknown => {
            turn.note_wait("Placement has not shown which host has room");
            return;
        }
        Destination::NotYet => {
            turn.poll_services(Pace::URGENT);
            turn.note_wait("Nova might choose a host that has just failed");
            return;
        }
    };
    let to_target = target
        .as_ref()
        .map_or(String::new(), |host| format!(" to {host}"));
    let action = Action::Evacuate {
        instance: id.clone(),
        target: target.clone(),
    };
    let is_sent = turn.send_effect(
        action,
        format!("evacuating {} ({id}){to_target}", Name(&instance.name)),
    );
    if !is_sent {
        return;
    }
    if let Some(resize) = host_instances.unfinished_resize(server)
        && let Some(source) = &resize.source
    {
        let message = format!(
            "the resize of {} is lost; the allocation of migration {} and a stopped domain stay on {source}",
            server.label(),
            resize.id
        );
        turn.journal(EventKind::Instance, message);
    }
    connections::forget(turn, server);
    // A drill's evacuation does not count towards `REPEATS_MAX`.
    if incident.drill.is_none() {
        turn.fleet.record_evacuation(id, incident.id, turn.timer);
    }
    instance.note_request(id, target, host_instances, now);
    // This instance will use up room on its target, so the last reading of Placement is outdated. Discarding it makes
    // the instances that should not run wait for a new one.
    if incident.goal(id) == Some(Goal::Start) {
        turn.memory.reads.discard_room();
    }
    if let Some(entry) = incident.ledger.get_mut(id) {
        entry.note_evacuation(server, now);
    }
}

/// Returns the first condition that blocks the instance's evacuation. Polls Placement if that depends on free room.
fn poll_for_hold(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<(Hold, String)> {
    let id = &server.id;

    // No disk may get a second writer. A host that is only blocklisted in Ceph may still run the guest, so an instance
    // is withheld if the blocklist does not cover its disks. The guard then looks for copies on other hosts.
    if incident.is_storage_fenced()
        && let Some(blocklist) = &incident.blocklist
        && let Some(why) = storage_fence::reason_to_withhold(blocklist, host_instances, id)
    {
        return Some((Hold::Withheld, why));
    }
    let should_run = incident.goal(id) == Some(Goal::Start);
    if should_run {
        resizes::confirm(turn, server, host_instances);
    }
    if let Some(why) = guard::objection_after_fence(turn, incident, server, host_instances) {
        return Some((Hold::Busy, why));
    }
    if !host_instances.is_here(server) {
        return Some((Hold::Busy, "Nova no longer has it on this host".to_owned()));
    }
    if host_instances.is_resized_until_confirmed(server) {
        return Some((Hold::Busy, "Nova is confirming its resize".to_owned()));
    }

    if turn.case.nova.targets == 0 {
        return Some((Hold::NoTarget, "no other host is up and enabled".to_owned()));
    }
    if !placement::has_target(turn, id, host_instances) {
        return Some((Hold::NoTarget, "no other host is healthy".to_owned()));
    }

    if !should_run && let Some(why) = poll_for_lack_of_room(turn, incident, server, host_instances)
    {
        return Some((Hold::Busy, why.to_owned()));
    }

    // An instance that keeps being evacuated may be what makes its hosts fail, and would take the next host down too.
    // So an operator has to approve a further evacuation. Ordering a drill counts as that approval.
    let is_approved = instance.is_approved || incident.drill.is_some();
    let is_frequent = turn
        .fleet
        .was_evacuated_too_often(id, Some(incident.id), turn.timer.now);
    if is_frequent && !is_approved {
        let why = "it was evacuated twice within an hour";
        return Some((Hold::Repeated, why.to_owned()));
    }
    None
}

/// Returns why there is no room for an instance that should not run, such as one that its owner has stopped. It must
/// not take room from one that should run. So it goes last, and only if Placement shows room.
fn poll_for_lack_of_room(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<&'static str> {
    if waiting_in_cluster(turn, incident).any(Instance::is_still_seeking_room) {
        return Some("instances that should run need the room");
    }
    // Placement's figures are of use only once the other instances have claimed their room. Until then, `find_delay`
    // keeps this one waiting.
    if are_others_being_placed(turn, incident) {
        return None;
    }
    // An evacuation that finds no host would put a stopped instance in error, so ask Placement first.
    match placement::poll_for_room(turn, server, host_instances) {
        Room::Lacking => Some("no other host has room for it"),
        Room::Possible | Room::Unknown => None,
    }
}

/// Returns the first temporary condition that delays the instance's evacuation.
fn find_delay(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<&'static str> {
    let id = &server.id;
    let timer = turn.timer;
    let is_fence_recently_confirmed = if incident.is_storage_fenced() {
        storage_fence::is_still_blocklisted(turn, incident)
    } else {
        fencing::is_still_off(turn, incident)
    };
    let have_nfs_locks_expired = incident
        .fence
        .as_ref()
        // A host that has not finished a boot since an earlier fence cannot have renewed its lease.
        .map(|fence| incident.silenced_at.unwrap_or(fence.at))
        .is_some_and(|since| timer.observed_for(since) >= turn.case.policy.nfs_lease);
    let entry = incident.ledger.get(id);
    let should_run = entry.is_some_and(|entry| entry.goal == Goal::Start);

    // The guest must be unable to write on its old host, and the request must be unable to damage the instance.
    if !is_fence_recently_confirmed {
        return Some("the fence has not been confirmed again");
    }
    if !turn.are_rights_recent() || !host_instances.are_rights_tested(server) {
        return Some("the decider's rights have not been tested");
    }

    // The instance itself must be ready.
    if entry.is_some_and(|entry| entry.is_stop_unexplained(server)) {
        return Some("Nova has not shown who has stopped an instance");
    }
    if should_run && host_instances.is_error_unexplained(server, Some(incident)) {
        return Some("Nova has not shown why an instance is in error");
    }
    if timer.age(instance.since) < instance.refusal_pause() {
        return Some("a refused request is repeated after a pause");
    }
    if !have_nfs_locks_expired && host_instances.has_nfs_disk(id) {
        return Some("the host's NFS locks have not expired");
    }

    // Other instances may have to go first.
    if awaits_higher_priority_evacuation(turn, incident, server, host_instances) {
        return Some("an instance with a higher priority is not running yet");
    }
    if !should_run && are_others_being_placed(turn, incident) {
        return Some("instances that should run are placed first");
    }
    if !should_run && turn.memory.reads.room().is_none() {
        return Some("Placement has not answered");
    }
    if is_group_moving(turn, incident, instance) {
        return Some("another member of a server group is moving");
    }
    None
}

/// Whether this instance has to wait for one with a higher priority, as an application server waits for its database.
/// An instance that is blocked or has failed delays no other. Neither does one whose first request is older than
/// `priority_wait`.
fn awaits_higher_priority_evacuation(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let policy = &turn.case.policy;
    let Some(limit) = policy.priority_wait else {
        return false;
    };
    let is_expected_to_run_soon = |instance: &Instance| {
        let is_under_way = instance.is_planned_without_hold()
            || instance.is_in_flight()
            || instance.state == State::Moved;
        let is_within_priority_wait = match instance.requested_at {
            Some(requested_at) => turn.timer.age(requested_at) < limit,
            None => instance.state == State::Planned,
        };
        is_under_way && is_within_priority_wait && instance.running_at.is_none()
    };
    host_instances.servers.iter().any(|other| {
        let instance = incident.instances.get(&other.id);
        let should_run = incident.goal(&other.id) == Some(Goal::Start);
        should_run
            && instance.is_some_and(is_expected_to_run_soon)
            && other.outranks(server, policy)
    })
}

/// Whether another member of the instance's server group is being evacuated. When a target checks the group's policy,
/// such as anti-affinity, it also counts members that are still moving. If it finds a violation, the evacuation fails
/// and Nova tries no other host, so the members are moved one at a time.
fn is_group_moving(turn: &Turn<'_>, incident: &Incident, instance: &Instance) -> bool {
    let incidents = turn.other_incidents.values().chain([incident]);
    let mut others = incidents.flat_map(|incident| incident.instances.values());
    instance.group.is_some()
        && others.any(|other| {
            other.is_in_flight()
                && other.group == instance.group
                && turn.timer.age(other.since) < LOST_AFTER
        })
}

/// The instances that should run and have not left, on all hosts of the cluster that are being evacuated.
fn waiting_in_cluster<'a>(
    turn: &'a Turn<'_>,
    incident: &'a Incident,
) -> impl Iterator<Item = &'a Instance> {
    turn.other_incidents
        .values()
        .chain([incident])
        .filter(|other| other.phase == Phase::Evacuating && other.cluster == incident.cluster)
        .flat_map(Incident::waiting_instances)
        .map(|(_, instance)| instance)
}

/// Whether the scheduler is about to claim room for an instance that should run.
fn are_others_being_placed(turn: &Turn<'_>, incident: &Incident) -> bool {
    waiting_in_cluster(turn, incident).any(|instance| instance.is_about_to_be_placed(turn.timer))
}

impl FleetRecord {
    /// Whether the instance was evacuated so often recently that another evacuation needs approval. Evacuations by
    /// `incident` itself do not count.
    pub(crate) fn was_evacuated_too_often(
        &self,
        instance: &str,
        incident: Option<u64>,
        now: UtcTime,
    ) -> bool {
        let requests = self.evacuations.get(instance).into_iter().flatten();
        let recent =
            requests.filter(|(id, at)| Some(**id) != incident && between(**at, now) < LIMIT_PERIOD);
        recent.count() >= REPEATS_MAX
    }

    /// Remembers that `incident` has evacuated the instance, and forgets the evacuations older than `LIMIT_PERIOD`.
    fn record_evacuation(&mut self, instance: &str, incident: u64, timer: Timer) {
        self.evacuations.retain(|_, requests| {
            requests.retain(|_, at| timer.is_within(*at, LIMIT_PERIOD));
            !requests.is_empty()
        });
        let requests = self.evacuations.entry(instance.to_owned()).or_default();
        requests.insert(incident, timer.now);
    }
}

impl Instance {
    /// Records that the evacuation was requested, and forgets the progress of earlier requests.
    fn note_request(
        &mut self,
        id: &str,
        target: Option<String>,
        host_instances: HostInstances<'_>,
        now: UtcTime,
    ) {
        self.state = State::Requested;
        self.since = now;
        self.target = target;
        self.requested_at.get_or_insert(now);
        // A boot of the host may delete a disk in the instance's directory too, so that report would prove nothing.
        if host_instances.has_no_disk_in_directory(id) {
            self.guest = host_instances.own_guest(id).cloned().map(Box::new);
        }
        self.server_error_at = None;
        self.progressed_at = None;
        self.is_repeat = self.has_lost_request();
        if !self.is_repeat {
            self.rebuild = None;
        }
        // Only a migration record with a higher ID than this can result from the new request.
        self.migration_floor = host_instances.last_evacuation_id_of(id);
        // Nova records the progress in the instance's oldest `accepted` migration, which need not be the new one.
        self.reused_migration = host_instances
            .migrations_of(id)
            .filter(|migration| migration.is_reusable())
            .map(|migration| migration.id)
            .min();
    }

    /// Whether the instance has no room now, or has found none before and is still being tried.
    fn is_still_seeking_room(&self) -> bool {
        let has_scheduler_found_no_host = self.errors > 0;
        self.lacks_room() || (has_scheduler_found_no_host && !self.is_settled())
    }

    /// Whether the scheduler is about to claim room for the instance.
    fn is_about_to_be_placed(&self, timer: Timer) -> bool {
        if self.is_planned_without_hold() {
            return true;
        }
        let is_unscheduled = self.state == State::Requested
            || (self.state == State::Moving && self.target.is_none());
        (is_unscheduled || self.will_be_retried()) && timer.is_within(self.since, LOST_AFTER)
    }
}
