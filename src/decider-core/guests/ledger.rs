//! Decides once whether each guest of a troubled host should run, and revises that only for its owner.
//!
//! ```text
//!            fence, reboot or crash           ran for 30 s
//! running ───────────────────────────→ start ─────────────→ done
//!   ↑ ↓ the owner starts or stops it     │
//!  off ←─────────────────────────────────┘
//!   ↑ ↓ Nova's evacuation will start it
//!  stop
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use ha_model::UtcTime;

use super::reconciler::RUNNING_PERIOD;
use crate::host::boots::Reboot;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Entry, Goal, Guest, Incident, Instance, InstanceState as State, Mode, Phase, Server, seconds,
};

/// Delay before the action history of an evacuating instance is read. The history can show an error that the migration
/// record does not.
const TRACE_AFTER: Duration = seconds(3);

/// The same delay while more than [`FEW_EVACUATIONS`] are in progress.
const BUSY_TRACE_AFTER: Duration = seconds(30);
const FEW_EVACUATIONS: usize = 8;

/// How many running guests a survey includes while others are being evacuated. Each costs Nova a request, and the
/// next evacuation waits for the survey.
const REVIEWS_PER_SURVEY: usize = 4;

impl Incident {
    pub(crate) fn goal(&self, instance: &str) -> Option<Goal> {
        self.ledger.get(instance).map(|entry| entry.goal)
    }

    /// Whether the reconciler has a guest to start or to stop.
    pub(crate) fn owes_guests(&self) -> bool {
        self.ledger.values().any(Entry::is_due)
    }

    /// A clause for a summary if some guest's ports or volumes were not checked; otherwise empty.
    pub(crate) fn unchecked_remark(&self) -> String {
        let entries = self.ledger.values();
        match entries.filter(|entry| entry.is_unchecked).count() {
            0 => String::new(),
            count => format!("; guests whose ports or volumes were not checked: {count}"),
        }
    }
}

/// Enters the host's instances and guests in the ledger, until the host is released.
pub(crate) fn enter_guests(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let now = turn.timer.now;
    let running = match incident.fenced_at {
        Some(_) => Goal::Start,
        None => Goal::Running,
    };
    if running == Goal::Start {
        // A fenced host cannot complete the restarts of its crashed guests.
        let restarts = std::mem::take(&mut turn.case.record.ledger).into_keys();
        incident
            .ledger
            .extend(restarts.map(|id| (id, Entry::new(Goal::Start, now))));
    }
    let is_active_here = |it: &Server| {
        host_instances
            .own_guest(&it.id)
            .is_some_and(Guest::is_active)
    };
    let servers = host_instances.servers.iter();
    for server in servers.filter(|it| host_instances.is_here(it) || is_active_here(it)) {
        let goal = if host_instances.was_running(server, incident.failed_at, &turn.case.record) {
            running
        } else {
            Goal::Off
        };
        let entry = incident.ledger.entry(server.id.clone());
        let entry = entry.or_insert(Entry::new(goal, now));
        let instance = incident.instances.get(&server.id);
        let is_requested = instance.is_some_and(|it| it.requested_at.is_some());
        let is_wanted_again = host_instances.is_here(server)
            && (server.is_starting() || !is_requested && host_instances.is_in_use(server));
        match entry.goal {
            Goal::Off | Goal::Stop if is_wanted_again => entry.set(running, now),
            Goal::Off if is_requested && host_instances.is_here(server) => {
                entry.evacuate(server, now);
            }
            Goal::Running | Goal::Start if server.is_unwanted() => entry.set(Goal::Off, now),
            _ => {}
        }
    }
    for (id, entry) in &mut incident.ledger {
        if entry.goal == Goal::Running
            && host_instances
                .server(id)
                .is_some_and(|it| runs_elsewhere(turn, it, host_instances))
        {
            entry.set(Goal::Off, now);
        }
    }
}

/// Whether the guest is established on the other host on which Nova has it, so that a fence of this one does not
/// concern it. It has migrated away, or this host has only a second copy.
fn runs_elsewhere(turn: &Turn<'_>, server: &Server, host_instances: HostInstances<'_>) -> bool {
    let is_established = |guest: &Guest| {
        guest.is_running()
            && (host_instances.has_migrated(server)
                || turn.timer.held(guest.since) >= RUNNING_PERIOD)
    };
    server.vm_state == "active"
        && server.task_state.is_none()
        && !host_instances.is_here(server)
        && host_instances
            .guest_at_home(server)
            .is_some_and(is_established)
}

/// Enters the guests that a reboot has stopped. That includes a fence, after which some have been moved.
pub(crate) fn take_reboot(incident: &mut Incident, reboot: Reboot, now: UtcTime) {
    let is_fenced = incident.fenced_at.is_some();
    // The ledger's goals are newer than the boot in which the host failed, but older than any later one.
    let is_failed_boot =
        incident.phase != Phase::Releasing && reboot.ended_boot == incident.boot_id;
    for id in reboot.stopped {
        let is_decided = is_failed_boot
            && matches!(
                incident.goal(&id),
                Some(Goal::Done | Goal::Off | Goal::Stop)
            );
        let keeps_its_goal = is_fenced && (is_decided || incident.has_moved(&id));
        if !keeps_its_goal {
            incident.ledger.insert(id, Entry::new(Goal::Start, now));
        }
    }
}

/// Updates the ledger of a host that has come back without a fence. Only a reboot or a crash has stopped a guest.
pub(crate) fn take_return(turn: &Turn<'_>, incident: &mut Incident, has_rebooted: bool) {
    // If restarts are enabled, the host's own ledger has the crashes.
    let host_instances = turn
        .host_instances()
        .filter(|_| turn.case.policy.crash_restarts_per_hour == 0);
    let has_crashed = |id: &str| {
        host_instances
            .and_then(|it| it.own_guest(id))
            .is_some_and(|it| it.has_crashed)
    };
    for (id, entry) in &mut incident.ledger {
        match entry.goal {
            Goal::Running if has_rebooted => entry.set(Goal::Start, turn.timer.now),
            Goal::Running if has_crashed(id) => *entry = Entry::crashed(turn.timer.now),
            _ => {}
        }
    }
    incident
        .ledger
        .retain(|_, entry| entry.is_due() && turn.case.mode() != Mode::Observe);
}

impl Entry {
    /// Records that Nova is asked to evacuate the instance, which starts it unless its state is `stopped`.
    pub(crate) fn evacuate(&mut self, server: &Server, now: UtcTime) {
        match self.goal {
            _ if server.vm_state == "stopped" => {}
            Goal::Off | Goal::Stop => self.set(Goal::Stop, now),
            Goal::Running | Goal::Start | Goal::Done => {
                (self.started_at, self.is_approved) = (Some(now), false);
            }
        }
    }

    /// Whether it is unknown who has stopped an instance that should run.
    pub(crate) fn is_in_doubt(&self, server: &Server) -> bool {
        self.should_run() && server.is_stopped_or_stopping() && server.is_stopped_by_user.is_none()
    }
}

/// Requests a survey of the host. It also reads by ID every instance that the incident or the agent knows, because a
/// listing can be incomplete, and the history of those whose state alone decides nothing.
pub(crate) fn survey(turn: &mut Turn<'_>, incident: Option<&Incident>, pace: Pace) {
    let (timer, host_instances) = (turn.timer, turn.host_instances());
    let instances = || incident.into_iter().flat_map(|it| &it.instances);
    let entries = || {
        let owed = incident.into_iter().flat_map(|it| &it.ledger);
        let all = owed.chain(&turn.case.record.ledger);
        all.filter(|(_, it)| it.should_run() || it.is_due())
    };
    let guests = host_instances.iter().flat_map(|it| it.own_guests());
    let incoming = host_instances.iter().flat_map(|it| it.open_arrivals());
    let others = guests
        .map(|it| &it.instance)
        .chain(incoming.map(|it| &it.instance));
    let is_unblocking = turn.case.host.is_alive()
        && incident.is_some_and(|it| it.phase == Phase::Recovering && it.blocklist.is_some());
    let untracked = others
        .filter(|id| is_unblocking || incident.is_none_or(|it| !it.instances.contains_key(*id)));

    let is_running = |one: &Instance| one.state == State::Moved && one.running_at.is_some();
    let reviewed = instances().filter(|(_, one)| is_running(one) || one.is_under_review(timer));
    let mut reviewed = Vec::from_iter(reviewed.map(|(id, _)| id));
    if instances().any(|(_, one)| one.is_in_flight()) {
        keep_next(&mut reviewed, &turn.memory.surveyed);
    }
    let unsettled = instances().filter(|(_, one)| !one.is_settled());
    let watched = unsettled
        .map(|(id, _)| id)
        .chain(entries().map(|(id, _)| id))
        .filter(|id| {
            !incident
                .and_then(|it| it.instances.get(*id))
                .is_some_and(is_running)
        });
    let further = BTreeSet::from_iter(watched.chain(reviewed).chain(untracked));

    let server = |id: &str| host_instances.and_then(|it| it.server(id));
    let is_scheduled = |id: &str| {
        host_instances
            .and_then(|it| it.last_migration_of(id))
            .is_some_and(|row| !row.is_unclaimed())
    };
    // In a busy Nova, most unscheduled evacuations are only queued.
    let in_flight = instances().filter(|(_, one)| one.is_in_flight()).count();
    let trace_after = if in_flight > FEW_EVACUATIONS {
        BUSY_TRACE_AFTER
    } else {
        TRACE_AFTER
    };
    let evacuated = instances().filter(|(id, one)| match one.state {
        _ if incident.is_some_and(Incident::is_drain) => false,
        State::Moving if is_scheduled(id) => false,
        State::Requested | State::Moving => timer.age(one.since) >= trace_after,
        State::Planned => one.was_reset,
        state => state == State::Failed,
    });
    let stopped =
        entries().filter(|(id, _)| server(id).is_some_and(Server::is_stopped_or_stopping));
    let traced = evacuated.map(|(id, _)| id).chain(stopped.map(|(id, _)| id));
    let traced = Vec::from_iter(BTreeSet::from_iter(traced.cloned()));
    let is_in_doubt = entries().any(|(id, it)| server(id).is_some_and(|one| it.is_in_doubt(one)));
    let pace = if is_in_doubt {
        Pace::Urgent(Duration::ZERO)
    } else {
        pace
    };
    turn.poll_survey_of(pace, further.into_iter().cloned().collect(), traced);
}

/// Keeps up to `REVIEWS_PER_SURVEY` instances: those that follow the ones in the last survey.
fn keep_next(instances: &mut Vec<&String>, surveyed: &[String]) {
    let mut pairs = instances.iter().zip(instances.iter().cycle().skip(1));
    let last = pairs.position(|(one, next)| surveyed.contains(one) && !surveyed.contains(next));
    instances.rotate_left(last.map_or(0, |index| index + 1));
    instances.truncate(REVIEWS_PER_SURVEY);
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
