//! Decides which instances a drain moves, and estimates whether the other hosts have room for them.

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
    Action, DrainProspect, DrainReport, InstanceState as State, Preflight, Resources, Right,
    Server, seconds,
};

/// Maximum age of the listings and tests on which a plan is based.
const CHECK_AGE_MAX: Duration = seconds(30);

/// Refreshes the host's instances, the rights and the free capacity. Returns the plan once all have arrived.
pub(crate) fn check(turn: &mut Turn<'_>, moves_stopped: bool) -> Option<DrainReport> {
    turn.service()?;
    let has_room = is_recent(turn, turn.memory.room.as_ref());
    if !has_room {
        turn.read(Action::MeasureRoom, Pace::URGENT);
    }
    if !is_recent(turn, turn.memory.survey.as_ref()) {
        turn.poll_survey(Pace::URGENT);
        return None;
    }
    (test_rights(turn) && has_room).then(|| report(turn, moves_stopped))
}

fn is_recent<T>(turn: &Turn<'_>, read: Option<&Finished<T>>) -> bool {
    read.is_some_and(|it| turn.timer.age(it.at) <= CHECK_AGE_MAX)
}

/// Keeps the test of the rights that the surveyed instances need up to date. Returns whether there is a result.
pub(crate) fn test_rights(turn: &mut Turn<'_>) -> bool {
    let Some(host_instances) = turn.host_instances() else {
        return true;
    };
    let residents = host_instances
        .residents()
        .map(|it| (it, host_instances.own_guest(&it.id)));
    let samples = sampling::drain_samples(residents, &turn.case.policy);
    let is_complete = turn
        .memory
        .preflight()
        .is_none_or(|tested| samples.keys().all(|it| tested.rights.contains_key(it)));
    let is_tested = is_complete && is_recent(turn, turn.memory.rights.as_ref());
    if !is_tested {
        turn.read(Action::CheckRights { samples }, Pace::URGENT);
    }
    is_tested
}

fn report(turn: &Turn<'_>, moves_stopped: bool) -> DrainReport {
    let mut report = DrainReport {
        host: turn.case.name.clone(),
        ..DrainReport::default()
    };
    let Some(host_instances) = turn.host_instances() else {
        let error = turn.case.nova.error.as_deref().unwrap_or("no answer");
        report.problem = Some(format!("Nova does not list the host's instances: {error}"));
        return report;
    };
    let mut servers = Vec::from_iter(host_instances.residents());
    servers.sort_by_key(|it| Reverse(it.size.memory_mb));
    let mut room = free_capacity(turn, host_instances);
    for server in servers {
        let mut outcome = host_instances.drain_outcome(server, moves_stopped);
        if let (State::Planned, Ok(room)) = (outcome.0, &mut room)
            && !room.iter_mut().any(|free| free.take(server.size))
        {
            let why = "by an estimate from Placement, no other host has room for it";
            outcome = (State::NoCapacity, why.to_owned());
        }
        report.instances.push(DrainProspect {
            id: server.id.clone(),
            name: server.name.clone(),
            state: outcome.0,
            detail: outcome.1,
        });
    }
    let must_move = report
        .instances
        .iter()
        .any(|it| it.state != State::OptedOut);
    report.unknown_capacity = room.err().filter(|_| must_move);
    let warning = |it: &Preflight| it.objection(Right::CleanUp)?.problem(Right::CleanUp);
    report.warning = host_instances
        .preflight
        .filter(|_| must_move)
        .and_then(warning);
    report.problem = problem(turn, must_move);
    report
}

/// Returns what prevents the whole drain.
fn problem(turn: &Turn<'_>, must_move: bool) -> Option<String> {
    let tested = match &turn.memory.rights.as_ref()?.result {
        Ok(tested) => tested,
        Err(failure) => return Some(format!("the decider's rights are untested: {failure}")),
    };
    let problem = |right| tested.objection(right)?.problem(right);
    let missing = problem(Right::Services).or(problem(Right::Migrate).filter(|_| must_move));
    let is_alone = must_move && turn.case.nova.targets == 0;
    missing.or(is_alone.then(|| "no other host is up and enabled".to_owned()))
}

/// The free resources of each host of the cluster that could receive instances, or why they are unknown.
fn free_capacity(
    turn: &Turn<'_>,
    host_instances: HostInstances<'_>,
) -> Result<Vec<Resources>, String> {
    let read = turn
        .memory
        .room
        .as_ref()
        .ok_or("Placement has not answered")?;
    let free = read.result.as_ref().map_err(ToString::to_string)?;
    let targets = host_instances.candidates().all().filter(|target| {
        let host = turn.facts.hosts.get(&target.agent);
        host.is_none_or(|it| it.is_healthy() && it.cluster == turn.case.host.cluster)
    });
    Ok(placement::free_resources(free, targets).flatten().collect())
}

impl HostInstances<'_> {
    /// Returns `planned` for an instance to move, `opted_out` for one that may stay because it does not run, and
    /// `ineligible` for one that cannot move.
    pub(crate) fn drain_outcome(self, server: &Server, moves_stopped: bool) -> Change {
        let (guest, state) = (self.own_guest(&server.id), server.vm_state.as_str());
        let is_active = guest.is_some_and(|it| it.is_active());
        let is_live = matches!(state, "active" | "paused" | "building") || server.is_starting();
        let obstacle = match state {
            _ if is_live => None,
            _ if is_active => Some(format!(
                "Nova does not live-migrate an instance in state {state}"
            )),
            "stopped" if moves_stopped => None,
            _ => return (State::OptedOut, format!("it stays, in state {state}")),
        };
        match obstacle.or_else(|| Some(self.drain_obstacle(server)?.to_string())) {
            Some(why) => (State::Ineligible, why),
            None => (State::Planned, String::new()),
        }
    }

    fn drain_obstacle(self, server: &Server) -> Option<Obstacle> {
        let denied = self.preflight.and_then(|it| it.objection(Right::Migrate));
        let denied = denied.map(|access| Obstacle::Right(Right::Migrate, access.clone()));
        denied.or_else(|| self.placement_obstacle(server))
    }
}
