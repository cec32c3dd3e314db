//! Decides which instances a drain moves, and estimates whether the other hosts have room for them.
//!
//! A drain empties a running host by migration. Its plan needs three readings, which [`poll_plan`] requests over
//! several steps: a survey of the host's instances, a test of the decider's rights in OpenStack, and the free *room* on
//! the other hosts according to Placement.

use std::cmp::Reverse;
use std::time::Duration;

use crate::guests::instances::Change;
use crate::guests::placement;
use crate::memory::requests::Finished;
use crate::survey::host_instances::HostInstances;
use crate::survey::obstacle::Obstacle;
use crate::survey::sampling;
use crate::turn::{Pace, Turn};
use crate::{
    Action, DrainProspect, DrainReport, Guest, InstanceState as State, Preflight, Resources, Right,
    Server, Timer, VmState, seconds,
};

/// Maximum age of the listings and tests on which a plan is based.
const CHECK_AGE_MAX: Duration = seconds(30);

/// Refreshes the host's instances, the rights and the free capacity. Returns the plan once all have arrived.
pub(crate) fn poll_plan(turn: &mut Turn<'_>, moves_stopped: bool) -> Option<DrainReport> {
    // Nothing can be read about a host that Nova does not list.
    let is_known_to_nova = turn.service().is_some();
    if !is_known_to_nova {
        return None;
    }
    let is_room_measured = is_recent(turn.timer, turn.memory.reads.room());
    if !is_room_measured {
        turn.send_read(Action::MeasureRoom, Pace::URGENT);
    }
    if !is_recent(turn.timer, turn.memory.reads.last_survey()) {
        turn.poll_survey(Pace::URGENT);
        return None;
    }
    // The rights are tested on the surveyed instances, so that test has to follow the survey.
    let are_rights_tested = poll_rights_test(turn);
    if are_rights_tested && is_room_measured {
        Some(build_report(turn, moves_stopped))
    } else {
        None
    }
}

fn is_recent<T>(timer: Timer, read: Option<&Finished<T>>) -> bool {
    read.is_some_and(|read| timer.age(read.at) <= CHECK_AGE_MAX)
}

/// Requests a test of the decider's rights, unless the last one is recent and covers what the surveyed instances need.
/// Returns false while the caller has to wait for the test, and true once there is one, whatever its result.
pub(crate) fn poll_rights_test(turn: &mut Turn<'_>) -> bool {
    let Some(host_instances) = turn.host_instances() else {
        // Without a list of the instances, no test can be sent, so there is none to wait for.
        return true;
    };
    let servers_with_guests: Vec<_> = host_instances
        .residents()
        .map(|server| (server, host_instances.own_guest(&server.id)))
        .collect();
    let samples = sampling::drain_samples(&servers_with_guests, &turn.case.policy);
    let has_omitted_a_right = turn.memory.reads.preflight().is_some_and(|last_test| {
        samples
            .keys()
            .any(|right| !last_test.rights.contains_key(right))
    });
    let is_tested = is_recent(turn.timer, turn.memory.reads.rights()) && !has_omitted_a_right;
    if !is_tested {
        turn.send_read(Action::CheckRights { samples }, Pace::URGENT);
    }
    is_tested
}

/// Predicts what the drain would do with each instance, and what would prevent it, from the latest readings.
fn build_report(turn: &Turn<'_>, moves_stopped: bool) -> DrainReport {
    let mut report = DrainReport {
        host: turn.case.name.clone(),
        ..DrainReport::default()
    };
    let Some(host_instances) = turn.host_instances() else {
        let error = turn.case.nova.error.as_deref().unwrap_or("no answer");
        report.problem = Some(format!("Nova does not list the host's instances: {error}"));
        return report;
    };
    let mut room = free_capacity(turn, host_instances);
    report.instances = plan_instances(host_instances, moves_stopped, room.as_mut().ok());

    // `OptedOut` marks an instance that may stay on the host. If all may, neither room nor a clean-up is needed.
    let must_move = report
        .instances
        .iter()
        .any(|prospect| prospect.state != State::OptedOut);
    if must_move {
        report.unknown_capacity = room.err();
        report.warning = host_instances
            .preflight
            .and_then(|tested| missing_right(tested, Right::CleanUp));
    }
    report.problem = find_problem(turn, must_move);
    report
}

/// Predicts the outcome for each instance. Those that move are placed largest first, each on the first host in `room`
/// that it fits on. If `room` is unknown, all are assumed to fit.
fn plan_instances(
    host_instances: HostInstances<'_>,
    moves_stopped: bool,
    mut room: Option<&mut Vec<Resources>>,
) -> Vec<DrainProspect> {
    let mut servers: Vec<&Server> = host_instances.residents().collect();
    servers.sort_by_key(|server| Reverse(server.size.memory_mb));
    let mut prospects = Vec::new();
    for server in servers {
        let mut outcome = host_instances.drain_outcome(server, moves_stopped);
        if outcome.state == State::Planned
            && let Some(room) = &mut room
        {
            let is_placed = server.size.take_from_first_fit(room.as_mut_slice());
            if !is_placed {
                let why = "by an estimate from Placement, no other host has room for it";
                outcome = Change::with_detail(State::NoCapacity, why.to_owned());
            }
        }
        prospects.push(DrainProspect {
            id: server.id.clone(),
            name: server.name.clone(),
            state: outcome.state,
            detail: outcome.detail,
        });
    }
    prospects
}

/// Returns what prevents the whole drain. `must_move` says that at least one instance cannot stay on the host.
fn find_problem(turn: &Turn<'_>, must_move: bool) -> Option<String> {
    let tested = match &turn.memory.reads.rights()?.result {
        Ok(tested) => tested,
        Err(failure) => return Some(format!("the decider's rights are untested: {failure}")),
    };
    if let Some(why) = missing_right(tested, Right::Services) {
        return Some(why);
    }
    // A host from which nothing moves only has its service disabled.
    if !must_move {
        return None;
    }
    if let Some(why) = missing_right(tested, Right::Migrate) {
        return Some(why);
    }
    if turn.case.nova.targets == 0 {
        return Some("no other host is up and enabled".to_owned());
    }
    None
}

/// Describes the problem if the test has objected to this right.
fn missing_right(tested: &Preflight, right: Right) -> Option<String> {
    tested.objection(right)?.problem(right)
}

/// The free resources of each host of the cluster that could receive instances, or why they are unknown.
fn free_capacity(
    turn: &Turn<'_>,
    host_instances: HostInstances<'_>,
) -> Result<Vec<Resources>, String> {
    let read = turn
        .memory
        .reads
        .room()
        .ok_or("Placement has not answered")?;
    let free = read.result.as_ref().map_err(ToString::to_string)?;
    let targets = host_instances.candidates().all().filter(|target| {
        match turn.facts.hosts.get(&target.agent) {
            Some(host) => host.is_healthy() && host.cluster == turn.case.host.cluster,
            // Nothing is known against a host without an agent.
            None => true,
        }
    });
    // A target that Placement does not list is left out.
    Ok(placement::free_resources(free, targets).flatten().collect())
}

impl HostInstances<'_> {
    /// Returns `planned` for an instance to move, `opted_out` for one that may stay because it does not run, and
    /// `ineligible` for one that cannot move.
    pub(crate) fn drain_outcome(self, server: &Server, moves_stopped: bool) -> Change {
        let state = &server.vm_state;
        let can_migrate_live =
            matches!(state, VmState::Active | VmState::Paused | VmState::Building)
                || server.is_starting();
        if !can_migrate_live {
            // A guest that runs despite its state in Nova, such as `error`, can neither move nor stay.
            if self.own_guest(&server.id).is_some_and(Guest::is_active) {
                let why = format!("Nova does not live-migrate an instance in state {state}");
                return Change::with_detail(State::Ineligible, why);
            }
            let migrates_cold = *state == VmState::Stopped && moves_stopped;
            if !migrates_cold {
                return Change::with_detail(State::OptedOut, format!("it stays, in state {state}"));
            }
        }
        match self.drain_obstacle(server) {
            Some(obstacle) => Change::with_detail(State::Ineligible, obstacle.to_string()),
            None => Change::to(State::Planned),
        }
    }

    /// Returns why the instance cannot be migrated: the decider lacks the right, or the instance cannot be placed
    /// elsewhere.
    fn drain_obstacle(self, server: &Server) -> Option<Obstacle> {
        if let Some(preflight) = self.preflight
            && let Some(access) = preflight.objection(Right::Migrate)
        {
            return Some(Obstacle::Right(Right::Migrate, access.clone()));
        }
        self.placement_obstacle(server)
    }
}
