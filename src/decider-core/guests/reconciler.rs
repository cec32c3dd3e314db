//! Brings each guest in a ledger to its goal. Every start, reboot and stop of a guest is requested here or, on this
//! module's behalf, in `starting`.
//!
//! An entry ends when its guest has run for 30 s with its ports and volumes, or its owner has stopped or deleted it.
//! If neither happens in time, the incident raises a need, which asks an operator for help.
//!
//! A ledger has an `Entry` with a *goal* for each guest: `start` until it has run, and then `done`; or `stop` until it
//! has stopped, and then `off`. "Here" is the incident's host.

use std::time::Duration;

use ha_model::Name;

use super::connections::Check;
use super::instances::Change;
use super::progress::{NOT_CHECKED, Progress};
use super::{connections, instances, starting};
use crate::ledger::{self, RUNNING_PERIOD};
use crate::survey::host_instances::{HostInstances, ranks};
use crate::turn::{Pace, Turn};
use crate::{
    Action, Entry, EventKind, Goal, Guest, GuestState, Incident, Instance, InstanceState as State,
    Mode, NeedCode, Phase, Server, Timer, VmState, backoff, between, name_list, seconds,
};

/// If a guest has run for this long since its start and its host's return, and then stops without a crash, its owner is
/// taken to have shut it down. An earlier stop may be a failed start.
const SETTLED_AFTER: Duration = seconds(120);

/// The reason in the need of a guest that is overdue on another host.
const NOT_SEEN: &str = "the target's agent has not seen it run";
/// The reason in the need of a guest that is overdue on the incident's own host.
const NOT_RETURNED: &str = "it has not run since the host's return";

/// Takes each guest in the incident's ledger a step towards its goal, and raises needs for those that are overdue. A
/// guest that is still on the incident's host is left alone until that host is back, in the phase `releasing`.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(host_instances) = turn.fresh_host_instances() else {
        keep_earlier_needs(turn, incident);
        return;
    };

    // Starts have the same order as evacuations. The loop works on copies of the entries and writes them back, because
    // `reconcile` reads the whole incident.
    let ranks = ranks(host_instances.servers.iter(), host_instances.policy);
    let mut entries: Vec<_> = incident.ledger.clone().into_iter().collect();
    entries.sort_by_key(|(id, _)| ranks.get(id.as_str()).copied());

    let mut overdue = OverdueGuests::default();
    for (id, mut entry) in entries {
        let Some(server) = host_instances.server(&id) else {
            // A listing can be incomplete, so only a read by its ID shows that the instance was deleted.
            if turn.memory.reads.looked_up_ids().contains(&id) {
                entry.set(Goal::Off, turn.timer.now);
                incident.ledger.insert(id, entry);
            }
            continue;
        };
        let is_here = host_instances.is_here(server);
        let awaits_its_host = is_here && incident.phase != Phase::Releasing;
        if awaits_its_host || is_being_evacuated(incident, &id) {
            continue;
        }
        // A guest here has waited since its host's return at the earliest, and one elsewhere since its move.
        let waiting_since = if is_here {
            entry.since.max(incident.phase_since)
        } else {
            let instance = incident.instances.get(&id);
            instance.map_or(entry.since, |instance| instance.since)
        };
        let progress = reconcile(turn, Some(incident), server, host_instances, &mut entry);
        let waited = between(waiting_since, turn.timer.now);
        overdue.record_wait(turn, server, is_here, progress, waited);
        if !is_here && let Some(instance) = incident.instances.get_mut(&id) {
            let change = instance.follow_guest(&entry, server, host_instances);
            instances::apply_change(turn, &id, instance, change);
        }
        incident.ledger.insert(id, entry);
    }
    if overdue.is_incomplete && incident.has_need(NeedCode::NotRunning) {
        keep_earlier_needs(turn, incident);
    } else {
        overdue.raise_needs(turn, incident.id);
    }
}

/// Starts the guests that wait on a host which has booted but is not healthy, unless their own storage is lost. Such a
/// host does not reach `releasing`, where its guests normally start.
pub(crate) fn start_on_unhealthy_host(turn: &mut Turn<'_>, incident: &mut Incident) {
    if !incident.has_waiting_guests() || !may_run_guests_while_unhealthy(turn, incident) {
        return;
    }
    let pace = Pace::Urgent(backoff(turn.timer.age(incident.changed_at())));
    ledger::poll_survey(turn, Some(incident), pace);
    let Some(host_instances) = turn.fresh_host_instances() else {
        return;
    };
    let is_fenced = incident.fenced_at.is_some();
    if is_fenced && !host_instances.has_no_old_guest() {
        return;
    }
    let ranks = ranks(host_instances.servers.iter(), host_instances.policy);
    let mut servers: Vec<&Server> = host_instances.residents().collect();
    servers.sort_by_key(|server| ranks.get(server.id.as_str()).copied());
    for server in servers {
        let entry = incident.ledger.get(&server.id);
        let Some(mut entry) = entry.filter(|entry| entry.goal == Goal::Start).cloned() else {
            continue;
        };
        reconcile(turn, Some(incident), server, host_instances, &mut entry);
        // A fence may still follow, and the gates must then count this guest as running.
        if entry.goal == Goal::Done && !is_fenced {
            entry.set(Goal::Running, turn.timer.now);
        }
        incident.ledger.insert(server.id.clone(), entry);
    }
}

/// Whether the host runs a new boot in which nothing but its storage stands in the way of its guests.
fn may_run_guests_while_unhealthy(turn: &Turn<'_>, incident: &Incident) -> bool {
    let host = &turn.case.host;
    let is_up = host.is_alive() && !turn.has_unhandled_reboot() && turn.case.misplaced == 0;
    let is_fence_undone =
        incident.fence.is_none() && incident.blocklist.is_none() && incident.levels_off.is_empty();
    let is_boot_safe = match incident.phase {
        Phase::Failed => turn.case.mode() != Mode::Observe,
        Phase::Recovering => turn.has_booted_since_fence(incident) && incident.may_boot(),
        _ => false,
    };
    let is_back = is_up && is_fence_undone && is_boot_safe;
    is_back && !host.is_healthy()
}

/// Whether the incident is still working on moving the instance, so that it is too early to start its guest.
fn is_being_evacuated(incident: &Incident, id: &str) -> bool {
    let Some(instance) = incident.instances.get(id) else {
        return false;
    };
    incident.is_evacuating() && !instance.is_settled() && instance.state != State::Moved
}

/// Raises the previous step's needs about guests again. A need ends unless it is raised in every step, and between
/// two answers of OpenStack the decider cannot tell whether its cause has ended.
pub(crate) fn keep_earlier_needs(turn: &mut Turn<'_>, incident: &Incident) {
    if !incident.has_guests_to_start_or_stop() {
        return;
    }
    for need in &incident.needs {
        if need.code == NeedCode::NotRunning {
            turn.raise_built_need(need.clone());
        }
    }
}

/// Takes one guest a step towards its goal.
pub(super) fn reconcile(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    let timer = turn.timer;
    let instance = incident.and_then(|incident| incident.instances.get(&server.id));
    let guest = host_instances.current_guest_on_nova_host(server);

    // A crash or I/O errors soon after its recovery give the guest the goal `start` again.
    let is_under_review = instance.is_some_and(|instance| instance.is_under_review(timer));
    let has_crash_or_io_error =
        guest.is_some_and(|guest| guest.has_crashed || guest.state == GuestState::IoError);
    if entry.goal == Goal::Done && is_under_review && has_crash_or_io_error {
        *entry = Entry::crashed(timer.now);
    }
    if matches!(entry.goal, Goal::Off | Goal::Done) {
        return Progress::Reached;
    }

    // The owner may have stopped, suspended or deleted the instance, so that it should no longer run. While Nova is
    // still carrying that out and the guest is active, the order does not count yet.
    let is_order_in_progress = server.task_state.is_some() && guest.is_some_and(Guest::is_active);
    let is_ended_by_owner = server.is_unwanted() && !is_order_in_progress;
    // A guest that was evacuated without its original disk is not started either.
    let is_disk_replaced = instance.is_some_and(|instance| instance.state == State::DiskReplaced);
    if is_ended_by_owner || is_disk_replaced {
        entry.set(Goal::Off, timer.now);
        return Progress::Reached;
    }
    if entry.goal == Goal::Stop {
        return stop_guest(turn, server, host_instances, entry);
    }

    // The guest should run.
    if let Some(guest) = guest {
        // An active guest only has to keep running. The exception is one whose instance a late request has marked as
        // `stopped`: Nova will stop that guest, so it is treated like one that is down.
        let will_keep_running = guest.is_active() && !is_marked_stopped(timer, server, guest);
        if will_keep_running {
            return confirm_running(turn, server, guest, host_instances, entry);
        }
        if server.vm_state != VmState::Error
            && was_shut_down_before_takeover(turn, incident, guest, entry)
        {
            let message = format!("{} has run and was shut down", server.label());
            turn.journal(EventKind::Instance, message);
            entry.set(Goal::Off, timer.now);
            return Progress::Reached;
        }
    }
    starting::start(turn, incident, server, host_instances, entry)
}

/// The guests that have exceeded the time limit of their [`Progress`].
#[derive(Default)]
struct OverdueGuests<'a> {
    not_running: Vec<Problem<'a>>,
    not_usable: Vec<Problem<'a>>,
    guarded: Vec<Problem<'a>>,
    /// Whether a guest's ports and volumes are being read, so that its problem does not show in this step.
    is_incomplete: bool,
}

/// An overdue guest's name, and why it has not reached its goal.
struct Problem<'a> {
    name: Name<'a>,
    why: String,
}

impl<'a> OverdueGuests<'a> {
    /// Records why the incident waits for a guest, and keeps the guest if it has `waited` for too long.
    fn record_wait(
        &mut self,
        turn: &mut Turn<'_>,
        server: &'a Server,
        is_here: bool,
        progress: Progress,
        waited: Duration,
    ) {
        let is_overdue = waited >= progress.time_limit();
        let (problems, why) = match progress {
            Progress::Reached => return,
            Progress::Stuck(why) | Progress::Declined(why) => (&mut self.not_running, why),
            Progress::Blocked(why) => {
                turn.note_wait(format!("{} is blocked: {why}", server.label()));
                (&mut self.not_running, why)
            }
            Progress::Guarded(why) => {
                turn.note_wait(format!("{} is blocked: {why}", server.label()));
                (&mut self.guarded, why)
            }
            Progress::Disconnected(why) => {
                turn.note_wait(format!("{} is not usable: {why}", server.label()));
                (&mut self.not_usable, why)
            }
            Progress::Waiting(why) if is_here => {
                turn.note_wait(why);
                (&mut self.not_running, NOT_RETURNED.to_owned())
            }
            Progress::Waiting(_) => (&mut self.not_running, NOT_SEEN.to_owned()),
            Progress::Checking => {
                self.is_incomplete = true;
                turn.note_wait(NOT_CHECKED);
                (&mut self.not_running, NOT_CHECKED.to_owned())
            }
        };
        if is_overdue {
            problems.push(Problem {
                name: Name(&server.name),
                why,
            });
        }
    }

    fn raise_needs(&self, turn: &mut Turn<'_>, incident: u64) {
        if let Some(Problem { name, why }) = self.not_running.first() {
            let message = format!(
                "{}: not running as it should ({name}: {why}); check the guest, then start it or run `compute-ha approve {incident}`",
                list_names(&self.not_running)
            );
            turn.raise_need(NeedCode::NotRunning, message);
        }
        if let Some(Problem { name, why }) = self.guarded.first() {
            let message = format!(
                "{}: not running as it should ({name}: {why}); do not start it, which could give its disks two writers; it is started once that has ended",
                list_names(&self.guarded)
            );
            turn.raise_need(NeedCode::NotRunning, message);
        }
        if let Some(Problem { name, why }) = self.not_usable.first() {
            let message = format!(
                "{}: not usable ({name}: {why})",
                list_names(&self.not_usable)
            );
            turn.raise_need(NeedCode::NotRunning, message);
        }
    }
}

fn list_names(problems: &[Problem<'_>]) -> String {
    let names: Vec<&str> = problems.iter().map(|problem| problem.name.0).collect();
    name_list(&names)
}

/// Whether Nova has the instance as `stopped`, although its guest has been active for `RUNNING_PERIOD`. A shorter
/// disagreement is normal, since the guest is active before Nova has recorded its start.
fn is_marked_stopped(timer: Timer, server: &Server, guest: &Guest) -> bool {
    server.vm_state == VmState::Stopped && timer.age(guest.since) >= RUNNING_PERIOD
}

/// Ends the entry of a guest that is active, once it has run for long enough and is usable.
fn confirm_running(
    turn: &mut Turn<'_>,
    server: &Server,
    guest: &Guest,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    let progress = track_running_period(server, guest, entry, turn.timer);
    // This check also repairs a port that is bound to another host. It comes before the early return, so that the guest
    // gets its network at once instead of after its first 30 s.
    let check = connections::check_running_guest(turn, server, host_instances);
    if !matches!(progress, Progress::Reached) {
        return progress;
    }
    let remark = match check {
        Check::Connected => None,
        Check::Unchecked(why) => Some(why),
        Check::Disconnected(why) if entry.is_approved => {
            Some(format!("an operator has accepted that {why}"))
        }
        Check::Disconnected(why) => return Progress::Disconnected(why),
        Check::Pending => return Progress::Checking,
    };
    entry.set(Goal::Done, turn.timer.now);
    if let Some(remark) = remark {
        entry.is_unchecked = true;
        turn.journal(
            EventKind::Instance,
            format!("{} runs, but {remark}", server.label()),
        );
    }
    Progress::Reached
}

/// Returns `Reached` if an active guest has run for long enough without I/O errors. Notes its start and its I/O errors
/// in the entry.
fn track_running_period(
    server: &Server,
    guest: &Guest,
    entry: &mut Entry,
    timer: Timer,
) -> Progress {
    if guest.state == GuestState::IoError {
        entry.io_error_at = Some(guest.since);
    }
    // A guest that is paused on purpose, according to Nova, is as it should be.
    let is_working = guest.state == GuestState::Running || server.vm_state == VmState::Paused;
    // A guest that has had I/O errors counts as working only after it was restarted. The errors may have ended only
    // because the guest stopped trying to write.
    if entry.has_had_io_errors(guest) {
        Progress::Stuck(format!("on {}, with I/O errors", guest.host))
    } else if is_working && timer.observed_for(guest.since) >= RUNNING_PERIOD {
        Progress::Reached
    } else {
        entry.started_at.get_or_insert(guest.since);
        Progress::AWAITS_RUNNING_PERIOD
    }
}

/// Whether the guest was started successfully and later shut down, all before this decider became the leader.
///
/// For example, an incident that was restored from a backup may still have the goal `start` for a guest that has long
/// since run and been shut down by its owner. It must not be started again. Being stopped does not prove that history,
/// so the database must have recorded the guest as running for over `SETTLED_AFTER`.
fn was_shut_down_before_takeover(
    turn: &Turn<'_>,
    incident: Option<&Incident>,
    guest: &Guest,
    entry: &Entry,
) -> bool {
    let Some(incident) = incident else {
        return false;
    };
    let Some(host_returned_at) = starting::reachable_since(turn, &guest.host) else {
        return false;
    };
    // `since` is when the guest entered its present state, and `memory.since()` when this decider took over.
    let has_stopped_before_takeover = guest.since < turn.memory.since();
    let is_reported_as_not_running = incident.has_need(NeedCode::NotRunning);
    if !has_stopped_before_takeover || guest.has_crashed || is_reported_as_not_running {
        return false;
    }

    // The guest must have run for long enough after the last event that could have made its start fail.
    let instance = incident.instances.get(&guest.instance);
    let moved_at = instance.map(|instance| instance.since);
    let mut last_disturbance = host_returned_at.max(incident.opened_at);
    if let Some(started_or_moved_at) = entry.started_at.max(moved_at) {
        last_disturbance = last_disturbance.max(started_or_moved_at);
    }
    guest
        .ran_until
        .is_some_and(|until| between(last_disturbance, until) > SETTLED_AFTER)
}

/// Stops a guest that should not run, and that its evacuation has started.
fn stop_guest(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    if host_instances.is_here(server) {
        return leave_stopped(turn, server, host_instances, entry);
    }
    // The owner can start the instance between two surveys. Only its history then shows that the evacuation did not.
    if server.is_started_since_evacuation {
        entry.set(Goal::Start, turn.timer.now);
        return Progress::Reached;
    }
    if server.vm_state == VmState::Stopped {
        entry.set(Goal::Off, turn.timer.now);
        return Progress::Reached;
    }
    let is_history_read = server.is_stopped_by_user.is_some();
    if is_history_read && server.task_state.is_none() {
        let action = Action::Stop {
            instance: server.id.clone(),
        };
        turn.send_effect_with_retries(action, &format!("stopping {}", server.label()));
    }
    Progress::Blocked("its owner wants it stopped, but Nova has not stopped it".to_owned())
}

/// Ends the entry of an instance that should not run, and whose evacuation has failed. Its owner may start it later,
/// so its ports are bound to its host first.
fn leave_stopped(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    // An approval only guards a start, and nothing is started here.
    let is_approved = true;
    match connections::prepare_start(turn, server, host_instances, is_approved) {
        Check::Pending => return Progress::Checking,
        Check::Disconnected(why) if server.vm_state == VmState::Error => {
            return Progress::Disconnected(why);
        }
        Check::Connected | Check::Unchecked(_) | Check::Disconnected(_) => {}
    }
    entry.set(Goal::Off, turn.timer.now);
    Progress::Reached
}

impl Entry {
    /// Whether the guest's present run has had I/O errors.
    fn has_had_io_errors(&self, guest: &Guest) -> bool {
        self.io_error_at.is_some_and(|at| guest.since <= at)
    }
}

impl Instance {
    /// Derives the state of an evacuated instance from its ledger entry. It becomes `recovered` when its guest has
    /// reached its goal, and `moved` again if the guest then crashes or has I/O errors.
    fn follow_guest(
        &mut self,
        entry: &Entry,
        server: &Server,
        host_instances: HostInstances<'_>,
    ) -> Option<Change> {
        if !matches!(self.state, State::Moved | State::Recovered) || !self.are_disks_accepted {
            return None;
        }
        let host = server.host.as_deref()?;
        let guest = host_instances.current_guest_on_nova_host(server);

        if let Some(guest) = guest {
            self.update_running_at(entry, guest);
        }

        let (state, detail) = match (self.state, entry.goal, guest) {
            (State::Moved, Goal::Done, _) => (State::Recovered, format!("running on {host}")),
            (State::Moved, Goal::Off, _) => {
                (State::Recovered, format!("{} on {host}", server.vm_state))
            }
            (_, Goal::Start, Some(guest)) if guest.state == GuestState::IoError => {
                (State::Moved, format!("on {host}, with I/O errors"))
            }
            (State::Recovered, Goal::Start, Some(_)) if entry.is_crash => {
                (State::Moved, format!("on {host}, where it has crashed"))
            }
            _ => return None,
        };
        Some(Change::with_detail(state, detail))
    }

    /// Notes when the guest's first run without I/O errors began. That time is forgotten if
    /// the run ends before the goal is reached.
    fn update_running_at(&mut self, entry: &Entry, guest: &Guest) {
        let runs_well = guest.state == GuestState::Running && !entry.has_had_io_errors(guest);
        match entry.goal {
            Goal::Start | Goal::Done if runs_well => {
                self.running_at.get_or_insert(guest.since);
            }
            Goal::Start => self.running_at = None,
            _ => {}
        }
    }
}
