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

use crate::host::boots::Reboot;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Entry, Goal, Guest, Incident, Instance, InstanceState as State, Mode, Phase, Server, Timer,
    seconds,
};

/// How long an agent must have seen a guest running.
pub(crate) const RUNNING_PERIOD: Duration = seconds(30);

/// How long a recovered guest is still watched for I/O errors and crashes. A guest may not write to its disk until late
/// in its boot.
const REVIEW_PERIOD: Duration = seconds(300);

/// Delay before the action history of an evacuating instance is read. The history can show an error that the migration
/// record does not.
const TRACE_AFTER: Duration = seconds(3);

/// The same delay while more than [`FEW_EVACUATIONS`] are in progress.
const BUSY_TRACE_AFTER: Duration = seconds(30);
/// With more evacuations than this in progress, Nova counts as busy.
const FEW_EVACUATIONS: usize = 8;

/// How many running guests a survey includes while others are being evacuated. Each costs Nova a request, and the
/// next evacuation waits for the survey.
const REVIEWS_PER_SURVEY: usize = 4;

impl Incident {
    /// A clause for a summary if some guest's ports or volumes were not checked; otherwise empty.
    pub(crate) fn unchecked_remark(&self) -> String {
        let entries = self.ledger.values();
        match entries.filter(|entry| entry.is_unchecked).count() {
            0 => String::new(),
            count => format!("; guests whose ports or volumes were not checked: {count}"),
        }
    }
}

/// Enters the host's instances and guests in the incident's ledger, and updates their goals from the survey.
pub(crate) fn enter_guests(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let now = turn.timer.now;
    let is_fenced = incident.fenced_at.is_some();
    // The fence has stopped every guest, so one that should run has to be started.
    let goal_to_run = if is_fenced {
        Goal::Start
    } else {
        Goal::Running
    };
    if is_fenced {
        // A fenced host cannot complete the restarts of its crashed guests.
        for id in std::mem::take(&mut turn.case.record.ledger).into_keys() {
            incident.ledger.insert(id, Entry::new(Goal::Start, now));
        }
    }

    for server in host_instances.servers {
        // A guest that ran on the host counts even if Nova has it elsewhere.
        let is_here = host_instances.is_here(server);
        if !is_here
            && !host_instances
                .own_guest(&server.id)
                .is_some_and(Guest::is_active)
        {
            continue;
        }

        // The first survey that shows the instance decides whether it should run.
        let was_running = host_instances.was_running(server, incident.failed_at, &turn.case.record);
        let first_goal = if was_running { goal_to_run } else { Goal::Off };
        let entry = incident
            .ledger
            .entry(server.id.clone())
            .or_insert(Entry::new(first_goal, now));

        // After that, only its owner changes whether it should run. An evacuation starts a guest too, so once one was
        // requested, being in use no longer shows what the owner wants.
        let instance = incident.instances.get(&server.id);
        let is_requested = instance.is_some_and(|instance| instance.requested_at.is_some());
        let is_started_by_owner = is_here
            && (server.is_starting() || (!is_requested && host_instances.is_in_use(server)));
        match entry.goal {
            Goal::Off | Goal::Stop if is_started_by_owner => entry.set(goal_to_run, now),
            Goal::Off if is_requested && is_here => entry.evacuate(server, now),
            Goal::Running | Goal::Start if server.is_unwanted() => entry.set(Goal::Off, now),
            _ => {}
        }
    }

    for (id, entry) in &mut incident.ledger {
        if entry.goal == Goal::Running
            && let Some(server) = host_instances.server(id)
            && runs_elsewhere(turn.timer, server, host_instances)
        {
            entry.set(Goal::Off, now);
        }
    }
}

/// Whether the guest is established on the other host on which Nova has it, so that a fence of this one does not
/// concern it. It has migrated away, or this host has only a second copy.
fn runs_elsewhere(timer: Timer, server: &Server, host_instances: HostInstances<'_>) -> bool {
    let is_established = |guest: &Guest| {
        guest.is_running()
            && (host_instances.has_migrated(server) || timer.held(guest.since) >= RUNNING_PERIOD)
    };
    let is_active = server.vm_state == "active" && server.task_state.is_none();
    is_active
        && !host_instances.is_here(server)
        && host_instances
            .guest_at_home(server)
            .is_some_and(is_established)
}

/// Gives the goal `start` to the guests that a reboot has stopped. A fence and the following boot count as a reboot
/// too, but a guest that has moved since the fence keeps its goal.
pub(crate) fn record_reboot(incident: &mut Incident, reboot: Reboot, now: UtcTime) {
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
pub(crate) fn record_return(turn: &Turn<'_>, incident: &mut Incident, has_rebooted: bool) {
    // If crash restarts are enabled, the crashed guests are in the host's own ledger instead of the incident's.
    let restarts_are_disabled = turn.case.policy.crash_restarts_per_hour == 0;
    let has_crashed = |id: &str| {
        turn.host_instances()
            .and_then(|host_instances| host_instances.own_guest(id))
            .is_some_and(|guest| guest.has_crashed)
    };
    for (id, entry) in &mut incident.ledger {
        match entry.goal {
            Goal::Running if has_rebooted => entry.set(Goal::Start, turn.timer.now),
            Goal::Running if restarts_are_disabled && has_crashed(id) => {
                *entry = Entry::crashed(turn.timer.now);
            }
            _ => {}
        }
    }
    // Nothing is started in `observe` mode.
    incident
        .ledger
        .retain(|_, entry| entry.is_due() && turn.case.mode() != Mode::Observe);
}

impl Entry {
    /// Records that Nova is asked to evacuate the instance, which starts it unless its state is `stopped`.
    pub(crate) fn evacuate(&mut self, server: &Server, now: UtcTime) {
        if server.vm_state == "stopped" {
            return;
        }
        match self.goal {
            Goal::Off | Goal::Stop => self.set(Goal::Stop, now),
            Goal::Running | Goal::Start | Goal::Done => self.note_start(now),
        }
    }

    /// Records a request that starts the guest. That uses up an approval.
    pub(crate) fn note_start(&mut self, now: UtcTime) {
        self.started_at = Some(now);
        self.is_approved = false;
    }
}

/// Requests a survey of the host, if one is due at `pace`. The survey also reads by ID the instances that the incident
/// or the agent knows, because a listing can be incomplete. It reads the action history of an instance whose state is
/// ambiguous, such as a stopped one that should run.
pub(crate) fn poll_survey(turn: &mut Turn<'_>, incident: Option<&Incident>, mut pace: Pace) {
    let mut to_read: BTreeSet<&String> = open_entries(turn, incident).map(|(id, _)| id).collect();
    let mut to_trace = BTreeSet::new();
    if let Some(incident) = incident {
        let unsettled = incident
            .instances
            .iter()
            .filter(|(_, instance)| !instance.is_settled());
        to_read.extend(unsettled.map(|(id, _)| id));
        // The guests that already run on their new hosts are read only as part of the review.
        to_read.retain(|id| {
            !incident
                .instances
                .get(*id)
                .is_some_and(Instance::runs_on_new_host)
        });
        to_read.extend(instances_to_review(turn, incident));
        to_trace.extend(evacuations_to_trace(turn, incident));
    }

    if let Some(host_instances) = turn.host_instances() {
        to_read.extend(untracked_instances(turn, incident, host_instances));
        // Only the action history shows whether a user or Nova has stopped an instance, and its start waits for that.
        for (id, entry) in open_entries(turn, incident) {
            if let Some(server) = host_instances.server(id)
                && server.is_stopped_or_stopping()
            {
                to_trace.insert(id);
                if entry.is_in_doubt(server) {
                    pace = Pace::Urgent(Duration::ZERO);
                }
            }
        }
    }

    let to_read = to_read.into_iter().cloned().collect();
    let to_trace = to_trace.into_iter().cloned().collect();
    turn.poll_survey_of(pace, to_read, to_trace);
}

/// The entries of the incident's ledger and of the host's own whose guest should run, or has to be stopped.
fn open_entries<'a>(
    turn: &'a Turn<'_>,
    incident: Option<&'a Incident>,
) -> impl Iterator<Item = (&'a String, &'a Entry)> {
    incident
        .into_iter()
        .flat_map(|incident| &incident.ledger)
        .chain(&turn.case.record.ledger)
        .filter(|(_, entry)| entry.should_run() || entry.is_due())
}

/// The instances with a guest on the host or a migration to it, except those that the incident tracks anyway.
fn untracked_instances<'a>(
    turn: &Turn<'_>,
    incident: Option<&'a Incident>,
    host_instances: HostInstances<'a>,
) -> impl Iterator<Item = &'a String> {
    // The removal of a blocklist depends on every domain of the host, including those of settled instances.
    let is_unblocking = turn.case.host.is_alive()
        && incident.is_some_and(|incident| {
            incident.phase == Phase::Recovering && incident.blocklist.is_some()
        });
    let is_tracked =
        move |id: &str| incident.is_some_and(|incident| incident.instances.contains_key(id));
    let guests = host_instances.own_guests().map(|guest| &guest.instance);
    let arrivals = host_instances.open_arrivals().map(|row| &row.instance);
    guests
        .chain(arrivals)
        .filter(move |id| is_unblocking || !is_tracked(id))
}

/// The evacuated guests that run, and are checked in this survey. While others move, only a few are checked at a time.
fn instances_to_review<'a>(turn: &Turn<'_>, incident: &'a Incident) -> Vec<&'a String> {
    let mut ids = incident
        .instances
        .iter()
        .filter(|(_, instance)| instance.runs_on_new_host() || instance.is_under_review(turn.timer))
        .map(|(id, _)| id)
        .collect();
    if incident.any_instance(Instance::is_in_flight) {
        keep_next_batch(&mut ids, turn.memory.reads.surveyed());
    }
    ids
}

/// The instances whose evacuation only their action history can explain.
fn evacuations_to_trace<'a>(turn: &Turn<'_>, incident: &'a Incident) -> Vec<&'a String> {
    if incident.is_drain() {
        return Vec::new();
    }
    // In a busy Nova, most unscheduled evacuations are only queued.
    let in_flight = incident
        .instances
        .values()
        .filter(|instance| instance.is_in_flight());
    let trace_after = if in_flight.count() > FEW_EVACUATIONS {
        BUSY_TRACE_AFTER
    } else {
        TRACE_AFTER
    };
    let is_scheduled = |id: &str| {
        turn.host_instances()
            .and_then(|host_instances| host_instances.last_migration_of(id))
            .is_some_and(|row| !row.is_unclaimed())
    };
    incident
        .instances
        .iter()
        .filter(|(id, instance)| match instance.state {
            State::Moving if is_scheduled(id) => false,
            State::Requested | State::Moving => turn.timer.age(instance.since) >= trace_after,
            State::Planned => instance.was_reset,
            State::Failed => true,
            _ => false,
        })
        .map(|(id, _)| id)
        .collect()
}

impl Instance {
    /// Whether the guest runs on its new host, but does not count as recovered yet.
    fn runs_on_new_host(&self) -> bool {
        self.state == State::Moved && self.running_at.is_some()
    }

    /// Whether the guest has recovered so recently that it is still watched for I/O errors and crashes.
    pub(crate) fn is_under_review(&self, timer: Timer) -> bool {
        self.state == State::Recovered && timer.age(self.since) < REVIEW_PERIOD
    }
}

/// Keeps up to `REVIEWS_PER_SURVEY` instances: those that follow the ones in the last survey, wrapping around at the
/// end. For example, of `a` to `f`, it keeps `e`, `f`, `a` and `b` after `a` to `d` were surveyed.
fn keep_next_batch(instances: &mut Vec<&String>, surveyed: &[String]) {
    let mut pairs = instances.iter().zip(instances.iter().cycle().skip(1));
    let end_of_last_batch =
        pairs.position(|(id, next)| surveyed.contains(id) && !surveyed.contains(next));
    instances.rotate_left(end_of_last_batch.map_or(0, |index| index + 1));
    instances.truncate(REVIEWS_PER_SURVEY);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_surveys_review_every_recovered_instance() {
        for count in 0..14_usize {
            let all: Vec<String> = (0..count).map(|number| number.to_string()).collect();
            let mut surveyed = Vec::new();
            let mut seen = BTreeSet::new();
            for _ in 0..count.div_ceil(REVIEWS_PER_SURVEY) {
                let mut next: Vec<&String> = all.iter().collect();
                keep_next_batch(&mut next, &surveyed);
                assert!(next.len() <= REVIEWS_PER_SURVEY);
                surveyed = next.into_iter().cloned().collect();
                seen.extend(surveyed.clone());
            }
            assert_eq!(seen.len(), count);
        }
    }
}
