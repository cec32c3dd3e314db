//! The ledger, which records whether each guest of a troubled host should run.
//!
//! Nova's current state cannot tell that: after a failure, Nova may show a guest as stopped only because it went down
//! with its host. So the decider gives each guest a goal once, from the first survey (a reading of Nova's records and
//! the agents' reports), and revises it when the guest's owner starts or stops it. The goals change like this:
//!
//! ```text
//!            fence, reboot or crash           ran for 30 s
//! running ───────────────────────────→ start ─────────────→ done
//!   ↑ ↓ the owner starts or stops it     │
//!  off ←─────────────────────────────────┘
//!   ↑ ↓ Nova's evacuation will start it
//!  stop
//! ```
//!
//! `running` and `start` both mean that the guest should run; with `start`, it is down and the decider has to start it.
//! `off` and `stop` both mean that it should not; with `stop`, the decider has to stop it after its evacuation.
//!
//! Each incident has a ledger, and each host has one of its own for guests that have crashed. [`poll_survey`] chooses
//! what the next survey must read, which follows from the ledgers.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_model::UtcTime;

use crate::host::boots::Reboot;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Entry, Goal, Guest, Incident, Instance, InstanceState as State, Mode, Phase, SHUTDOWN_SLACK,
    Server, Timer, Verdict, VmState, between, seconds,
};

/// How long an agent must have seen a guest running before its start counts as successful.
pub(crate) const RUNNING_PERIOD: Duration = seconds(30);

/// How long a recovered guest is still watched for I/O errors and crashes. A guest may not write to its disk until late
/// in its boot.
const REVIEW_PERIOD: Duration = seconds(300);

/// Delay before the action history of an evacuating instance is read. The history can show an error that the migration
/// record does not.
const HISTORY_AFTER: Duration = seconds(3);

/// The same delay while more than [`FEW_EVACUATIONS`] are in progress.
const BUSY_HISTORY_AFTER: Duration = seconds(30);
/// With more evacuations than this in progress, Nova counts as busy.
const FEW_EVACUATIONS: usize = 8;

/// How many running guests a survey includes while others are being evacuated. Each costs Nova a request, and the
/// next evacuation waits for the survey.
const REVIEWS_PER_SURVEY: usize = 4;
/// The same while no evacuation is in progress. A slow Nova would otherwise delay a retry by minutes.
const IDLE_REVIEWS_PER_SURVEY: usize = 32;

impl Incident {
    /// Whether the guest should run, and the incident has not seen it do so since the failure.
    pub(crate) fn awaits_run_of(&self, id: &str) -> bool {
        self.ledger.get(id).is_some_and(Entry::should_run)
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

/// Enters the host's instances and guests in the incident's ledger, and updates their goals from the survey.
pub(crate) fn update_goals(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let now = turn.timer.now;
    if incident.fenced_at.is_some() {
        // Guests that crashed earlier wait for their restart in the host's own ledger. A fenced host cannot restart
        // them, so the incident takes them over.
        for id in std::mem::take(&mut turn.case.record.ledger).into_keys() {
            incident.ledger.insert(id, Entry::new(Goal::Start, now));
        }
    }

    for server in host_instances.servers {
        // An instance whose guest was active here counts even if Nova has it on another host.
        let was_active_here = host_instances
            .own_guest(&server.id)
            .is_some_and(Guest::is_active);
        if host_instances.is_here(server) || was_active_here {
            update_goal(turn, incident, server, host_instances);
        }
    }

    // A guest that now runs on another host needs nothing from this incident, which is what the goal `off` says.
    for (id, entry) in &mut incident.ledger {
        if entry.goal == Goal::Running
            && let Some(server) = host_instances.server(id)
            && runs_elsewhere(turn.timer, server, host_instances)
        {
            entry.set(Goal::Off, now);
        }
    }
}

/// Gives a new instance its first goal, and revises a goal if the owner has started or stopped the instance.
fn update_goal(
    turn: &Turn<'_>,
    incident: &mut Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) {
    let now = turn.timer.now;
    // Before the fence, a guest that should run may still be running, so nothing has to be done yet. After the fence it
    // is down or cut off from its disks, and has to be started.
    let goal_if_wanted = if incident.fenced_at.is_some() {
        Goal::Start
    } else {
        Goal::Running
    };

    let was_move_requested = incident.was_move_requested(&server.id);

    // The first survey that shows the instance decides whether it should run.
    let was_running = host_instances.was_running(server, incident.failed_at, &turn.case.record);
    let first_goal = if was_running {
        goal_if_wanted
    } else {
        Goal::Off
    };
    let entry = incident
        .ledger
        .entry(server.id.clone())
        .or_insert(Entry::new(first_goal, now));

    // After that, only its owner changes whether it should run.
    let is_here = host_instances.is_here(server);
    let is_started_by_owner =
        is_here && has_owner_started(server, host_instances, was_move_requested);
    match entry.goal {
        Goal::Off | Goal::Stop if is_started_by_owner => entry.set(goal_if_wanted, now),
        // The evacuation is still under way, and may start this guest although it should be off.
        Goal::Off if was_move_requested && is_here => entry.note_evacuation(server, now),
        Goal::Running | Goal::Start if server.is_unwanted() => entry.set(Goal::Off, now),
        Goal::Running if is_here && was_shut_down_inside(turn, server, host_instances) => {
            entry.set(Goal::Off, now);
        }
        _ => {}
    }
}

/// Whether the guest has stopped at its own request, Nova has noticed that, and the host has not followed it down.
fn was_shut_down_inside(
    turn: &Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let host = &turn.case.host;
    let last_heard_at = host.silent_since().unwrap_or(turn.timer.now);
    let has_stopped_itself = host_instances.own_guest(&server.id).is_some_and(|guest| {
        guest.has_stopped_itself && between(guest.since, last_heard_at) > SHUTDOWN_SLACK
    });
    has_stopped_itself
        && server.vm_state == VmState::Stopped
        && !server.is_starting()
        && !server.is_stopped_by_decider
        && host.announcement.is_none()
}

/// Whether the owner has started an instance that was off.
fn has_owner_started(
    server: &Server,
    host_instances: HostInstances<'_>,
    was_move_requested: bool,
) -> bool {
    if server.is_starting() {
        return true;
    }
    // Nova's evacuation starts a guest too. So a guest in use proves nothing once the decider has requested one.
    !was_move_requested && host_instances.is_in_use(server)
}

/// Whether Nova has the instance on another host and the guest runs there, so that fencing this host would not take it
/// down. Either it has migrated away, or this host has only a second copy. Without a completed migration, the guest
/// must have run there for `RUNNING_PERIOD`.
fn runs_elsewhere(timer: Timer, server: &Server, host_instances: HostInstances<'_>) -> bool {
    let is_established = |guest: &Guest| {
        guest.is_running()
            && (host_instances.has_migrated(server)
                || timer.observed_for(guest.since) >= RUNNING_PERIOD)
    };
    let is_active = server.vm_state == VmState::Active && server.task_state.is_none();
    is_active
        && !host_instances.is_here(server)
        && host_instances
            .guest_on_nova_host(server)
            .is_some_and(is_established)
}

/// Gives the goal `start` to the guests that a reboot of the host has stopped.
pub(crate) fn record_reboot(incident: &mut Incident, reboot: Reboot, now: UtcTime) {
    let is_fenced = incident.fenced_at.is_some();
    // Goals that the incident set after the failure are newer than the list of what ran before it. If the host has
    // booted again since, that list is the newer information.
    let are_goals_newer_than_list =
        incident.phase != Phase::Releasing && reboot.ended_boot == incident.boot_id;
    for id in reboot.stopped {
        // A fence and the power-on after it look like a reboot too, but by then the incident has dealt with many of the
        // guests. For example, one that was evacuated must not be started again.
        if is_fenced {
            let needs_no_start = matches!(
                incident.goal(&id),
                Some(Goal::Done | Goal::Off | Goal::Stop)
            );
            if incident.has_moved(&id) || (needs_no_start && are_goals_newer_than_list) {
                continue;
            }
        }
        incident.ledger.insert(id, Entry::new(Goal::Start, now));
    }
}

/// Gives the goal `start` to the guests that were started so shortly before their host's reboot that only Nova knows.
pub(crate) fn record_unreported_starts(turn: &Turn<'_>, incident: &mut Incident) {
    let (Some(host_instances), Some(relisted_at)) =
        (turn.fresh_host_instances(), turn.case.record.relisted_at)
    else {
        return;
    };
    if incident.verdict != Verdict::Rebooted {
        return;
    }
    for server in host_instances.residents() {
        let was_active = server.vm_state == VmState::Active
            && server.task_state.is_none()
            && server.updated_at.is_some_and(|at| at <= relisted_at);
        let guest = host_instances.own_guest(&server.id);
        let is_down_since_boot = guest.is_some_and(|guest| {
            guest.is_current && !guest.is_active() && guest.since <= relisted_at
        });
        if was_active && is_down_since_boot && !turn.fleet.excuses.contains_key(&server.id) {
            let entry = incident.ledger.entry(server.id.clone());
            entry.or_insert(Entry::new(Goal::Start, turn.timer.now));
        }
    }
}

/// Updates the ledger of a host that has come back without being fenced. Its guests have kept running, unless the host
/// has rebooted. Only the entries that still call for a start or a stop are kept.
pub(crate) fn record_return(turn: &Turn<'_>, incident: &mut Incident, has_rebooted: bool) {
    for entry in incident.ledger.values_mut() {
        if entry.goal == Goal::Running && has_rebooted {
            entry.set(Goal::Start, turn.timer.now);
        }
    }
    // Nothing is started in `observe` mode.
    if turn.case.cluster_mode() == Mode::Observe {
        incident.ledger.clear();
    } else {
        incident
            .ledger
            .retain(|_, entry| entry.needs_start_or_stop());
    }
}

impl Entry {
    /// Records that Nova is asked to evacuate the instance. Nova starts every instance that it evacuates, unless its
    /// state is `stopped`. So a guest that should not run gets the goal `stop`, and for any other the evacuation counts
    /// as its start.
    pub(crate) fn note_evacuation(&mut self, server: &Server, now: UtcTime) {
        if server.vm_state == VmState::Stopped {
            return;
        }
        match self.goal {
            Goal::Off | Goal::Stop => self.set(Goal::Stop, now),
            Goal::Running | Goal::Start | Goal::Done => self.note_start(now),
        }
    }

    /// Records a request that starts the guest. An operator's approval is good for one start, so it is cleared.
    pub(crate) fn note_start(&mut self, now: UtcTime) {
        self.started_at = Some(now);
        self.is_approved = false;
    }
}

/// Requests a survey of the host, if one is due at `pace`.
///
/// A survey lists the host's instances, but a listing can be incomplete. So the instances that the incident or the
/// agent knows are also read one by one (`ids_to_look_up`). For an instance whose state is ambiguous, such as a stopped
/// one that should run, Nova's action history is read too (`ids_for_history`).
pub(crate) fn poll_survey(turn: &mut Turn<'_>, incident: Option<&Incident>, mut pace: Pace) {
    let mut ids_to_look_up: BTreeSet<&String> = unfinished_entries(turn, incident)
        .map(|(id, _)| id)
        .collect();
    let mut ids_for_history = BTreeSet::new();
    if let Some(incident) = incident {
        let unsettled = incident
            .instances
            .iter()
            .filter(|(_, instance)| !instance.is_settled());
        ids_to_look_up.extend(unsettled.map(|(id, _)| id));
        // The guests that already run on their new hosts take turns, so remove them all and add this survey's batch.
        ids_to_look_up.retain(|id| {
            !incident
                .instances
                .get(*id)
                .is_some_and(Instance::runs_on_new_host)
        });
        ids_to_look_up.extend(next_review_batch(turn, incident));
        ids_for_history.extend(evacuations_needing_history(turn, incident));
    }

    if let Some(host_instances) = turn.host_instances() {
        ids_to_look_up.extend(untracked_instances(turn, incident, host_instances));
        if let Some(incident) = incident.filter(|incident| incident.fenced_at.is_some()) {
            if incident.phase == Phase::Releasing {
                // Only the history shows whether a task belongs to a request that was lost with the host's queue.
                let busy = host_instances
                    .residents()
                    .filter(|server| server.task_state.is_some());
                ids_for_history.extend(busy.map(|server| &server.id));
            } else {
                // The host's boot endangers a shared directory through whichever host has the instance now.
                let guests = host_instances.own_guests();
                let shared = guests.filter(|guest| guest.shared_directory().is_some());
                ids_to_look_up.extend(shared.map(|guest| &guest.instance));
            }
        }
        // A stopped instance may have been stopped by its owner, or by Nova when it found the guest down. Only the
        // action history shows which. The guest is not started until that is known, so ask at once. For an instance in
        // error, the history shows whether its owner has tried to delete it, and whether its task is stale.
        for (id, entry) in unfinished_entries(turn, incident) {
            // A guest is not stopped unless its history shows that nobody has started it.
            if entry.goal == Goal::Stop {
                ids_for_history.insert(id);
            }
            let Some(server) = host_instances.server(id) else {
                continue;
            };
            let evacuation = incident.and_then(|incident| incident.instances.get(id));
            let is_being_evacuated = evacuation.is_some_and(Instance::is_in_flight);
            let may_have_stale_task = server.is_busy_in_error() && !is_being_evacuated;
            let may_have_failed_delete = host_instances.may_have_failed_delete(server, incident);
            if server.is_stopped_or_stopping() || may_have_stale_task || may_have_failed_delete {
                ids_for_history.insert(id);
                let is_error_unexplained = host_instances.is_error_unexplained(server, incident);
                if entry.is_stop_unexplained(server) || is_error_unexplained {
                    pace = Pace::Urgent(Duration::ZERO);
                }
            }
        }
    }

    let ids_to_look_up = ids_to_look_up.into_iter().cloned().collect();
    let ids_for_history = ids_for_history.into_iter().cloned().collect();
    turn.poll_survey_of(pace, ids_to_look_up, ids_for_history);
}

/// The entries of the incident's ledger and of the host's own whose guest should run, or has to be stopped.
fn unfinished_entries<'a>(
    turn: &'a Turn<'_>,
    incident: Option<&'a Incident>,
) -> impl Iterator<Item = (&'a String, &'a Entry)> {
    incident
        .into_iter()
        .flat_map(|incident| &incident.ledger)
        .chain(&turn.case.record.ledger)
        .filter(|(_, entry)| entry.should_run() || entry.needs_start_or_stop())
}

/// The instances with a guest on the host or a migration to it, except those that the incident tracks anyway.
fn untracked_instances<'a>(
    turn: &Turn<'_>,
    incident: Option<&'a Incident>,
    host_instances: HostInstances<'a>,
) -> impl Iterator<Item = &'a String> {
    // The host's Ceph blocklist entries are removed only once its old domains are gone. While the incident waits for
    // that, every instance with a domain there has to be read, even one that the incident has finished with.
    let awaits_blocklist_removal = turn.case.host.is_alive()
        && incident.is_some_and(|incident| {
            incident.phase == Phase::Recovering && incident.blocklist.is_some()
        });
    let is_tracked =
        move |id: &str| incident.is_some_and(|incident| incident.instances.contains_key(id));
    let guests = host_instances.own_guests().map(|guest| &guest.instance);
    let arrivals = host_instances
        .open_arrivals()
        .map(|migration| &migration.instance);
    guests
        .chain(arrivals)
        .filter(move |id| awaits_blocklist_removal || !is_tracked(id))
}

/// The evacuated guests that run, and are checked in this survey. They take turns.
fn next_review_batch<'a>(turn: &Turn<'_>, incident: &'a Incident) -> Vec<&'a String> {
    let mut ids = incident
        .instances
        .iter()
        .filter(|(_, instance)| instance.runs_on_new_host() || instance.is_under_review(turn.timer))
        .map(|(id, _)| id)
        .collect();
    let size = if incident.any_instance(Instance::is_in_flight) {
        REVIEWS_PER_SURVEY
    } else {
        IDLE_REVIEWS_PER_SURVEY
    };
    keep_next_batch(&mut ids, turn.memory.reads.looked_up_ids(), size);
    ids
}

/// Returns the instances whose action history the next survey reads. These are the ones that have failed or were reset,
/// and those that no target has taken on some time after the request. If Nova fails that early, only the action history
/// shows the error.
fn evacuations_needing_history<'a>(turn: &Turn<'_>, incident: &'a Incident) -> Vec<&'a String> {
    if incident.is_drain() {
        return Vec::new();
    }
    // While Nova is busy, an evacuation without a target is most likely just queued, so wait longer before asking.
    let in_flight = incident
        .instances
        .values()
        .filter(|instance| instance.is_in_flight());
    let history_after = if in_flight.count() > FEW_EVACUATIONS {
        BUSY_HISTORY_AFTER
    } else {
        HISTORY_AFTER
    };
    let has_target_begun = |id: &str| {
        turn.host_instances()
            .and_then(|host_instances| host_instances.last_migration_of(id))
            .is_some_and(|migration| !migration.is_unclaimed())
    };
    let mut ids = Vec::new();
    for (id, instance) in &incident.instances {
        let is_overdue = turn.timer.age(instance.since) >= history_after;
        let needs_history = match instance.state {
            State::Requested => is_overdue,
            State::Moving => is_overdue && !has_target_begun(id),
            State::Failed => true,
            _ => instance.was_reset && instance.destination.is_none(),
        };
        if needs_history {
            ids.push(id);
        }
    }
    ids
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

/// Keeps up to `size` instances: those that follow the ones in the last survey, wrapping around at the
/// end. For example, of `a` to `f`, it keeps `e`, `f`, `a` and `b` after `a` to `d` were surveyed.
fn keep_next_batch(instances: &mut Vec<&String>, surveyed: &[String], size: usize) {
    // The last batch ends where a surveyed instance is followed by one that was not surveyed.
    let successors = instances.iter().cycle().skip(1);
    let last_surveyed = instances
        .iter()
        .zip(successors)
        .position(|(id, next)| surveyed.contains(id) && !surveyed.contains(next));
    if let Some(index) = last_surveyed {
        instances.rotate_left(index + 1);
    }
    instances.truncate(size);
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
                keep_next_batch(&mut next, &surveyed, REVIEWS_PER_SURVEY);
                assert!(next.len() <= REVIEWS_PER_SURVEY);
                surveyed = next.into_iter().cloned().collect();
                seen.extend(surveyed.clone());
            }
            assert_eq!(seen.len(), count);
        }
    }
}
