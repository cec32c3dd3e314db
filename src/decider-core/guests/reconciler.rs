//! Brings each guest in a ledger to its goal. This is the only place that starts, reboots or stops a guest.
//!
//! A guest is started once. If it dies again, or has crashed, a further start counts against
//! `crash_restarts_per_hour`. Beyond that limit, a guest that has not run since its host's failure is still tried every
//! two minutes. An entry ends when its guest has run for 30 s with its ports and volumes, or its owner has stopped or
//! deleted it. Anything else becomes a need.

use std::time::Duration;

use ha_model::UtcTime;

use super::connections::Check;
use super::instances::Change;
use super::{connections, guard, instances};
use crate::survey::host_instances::{HostInstances, ranks};
use crate::turn::Turn;
use crate::{
    Action, Entry, EventKind, Goal, Guest, GuestState, Host, Incident, Instance,
    InstanceState as State, Mode, NeedCode, Phase, RETRY_PAUSE_MAX, Right, Server, Storage, Timer,
    between, name_list, seconds,
};

/// How long an agent must have seen a guest running.
pub(super) const RUNNING_PERIOD: Duration = seconds(30);

/// How long a recovered guest is still watched for I/O errors and crashes. A guest may not write to its disk until late
/// in its boot.
const REVIEW_PERIOD: Duration = seconds(300);

/// How long a guest may be reported as stopped during or after its launch, which redefines the domain.
const LAUNCH_TIME: Duration = seconds(10);

/// A guest that shuts down this long after its start and after its host's return was shut down by its owner.
const SETTLED_AFTER: Duration = seconds(120);

/// The shortest pause before a hard reboot that has had no effect is repeated.
const REBOOT_RETRY: Duration = seconds(60);
/// How long Nova has to mark a guest as stopped. It may look for stopped guests only every ten minutes.
const POWER_SYNC_WAIT: Duration = seconds(30);

/// Maximum age of the test of the rights on which a hard reboot is based.
const RIGHTS_AGE_MAX: Duration = seconds(10);

/// How long a guest may be blocked before an operator is notified.
const BLOCKED_MAX: Duration = seconds(120);

/// How long a guest may take to run before an operator is notified.
const WAIT_MAX: Duration = seconds(300);
const NOT_SEEN: &str = "the target's agent has not seen it run";

const NOT_READ: &str = "the ports and volumes of a guest have not been checked yet";

const NOT_RETURNED: &str = "it has not run since the host's return";

/// Where a guest stands. Each text is a reason, and does not change from step to step.
pub(crate) enum Progress {
    /// The entry has reached its goal.
    Reached,
    /// Nova or the host is working on it.
    Waiting(&'static str),
    /// Something prevents the start, but may end by itself.
    Blocked(String),
    /// Its ports or volumes are not known to belong to its host. The text has the remedy, since a start is none.
    Disconnected(String),
    /// Nothing is attempted until a person acts, or a limit or maintenance has ended.
    Stuck(String),
    /// Its owner or an operator has ruled a restart out.
    Declined(String),
}

impl Progress {
    /// How long a guest may stay in this state before an operator is notified.
    pub(super) fn time_limit(&self) -> Duration {
        match self {
            Progress::Reached | Progress::Stuck(_) | Progress::Declined(_) => Duration::ZERO,
            Progress::Blocked(_) | Progress::Disconnected(_) => BLOCKED_MAX,
            Progress::Waiting(_) => WAIT_MAX,
        }
    }
}

/// Advances the guests that have left the host and, in `releasing`, those that have stayed.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(host_instances) = turn.fresh_host_instances() else {
        let known = incident.needs.iter().filter(|_| incident.owes_guests());
        return turn
            .needs
            .extend(known.filter(|it| it.code == NeedCode::NotRunning).cloned());
    };
    let mut problems = Vec::new();
    let mut disconnected = Vec::new();
    let ranks = ranks(host_instances.servers.iter(), host_instances.policy);
    let mut entries = Vec::from_iter(incident.ledger.clone());
    entries.sort_by_key(|(id, _)| ranks.get(id.as_str()).copied());
    for (id, mut entry) in entries {
        let Some(server) = host_instances.server(&id) else {
            if turn.memory.surveyed.contains(&id) {
                entry.set(Goal::Off, turn.timer.now);
                incident.ledger.insert(id, entry);
            }
            continue;
        };
        let is_here = host_instances.is_here(server);
        let instance = incident.instances.get(&id);
        let is_moving = incident.is_evacuating()
            && instance.is_some_and(|it| !it.is_settled() && it.state != State::Moved);
        if is_moving || is_here && incident.phase != Phase::Releasing {
            continue;
        }
        let since = if is_here {
            entry.since.max(incident.phase_since)
        } else {
            instance.map_or(entry.since, |it| it.since)
        };
        let progress = reconcile(turn, Some(incident), server, host_instances, &mut entry);
        let is_overdue = between(since, turn.timer.now) >= progress.time_limit();
        let problem = match progress {
            Progress::Reached => None,
            Progress::Stuck(why) | Progress::Declined(why) => Some(why),
            Progress::Blocked(why) => {
                turn.wait(format!("{} is blocked: {why}", server.label()));
                Some(why)
            }
            Progress::Disconnected(why) => {
                turn.wait(format!("{} is not usable: {why}", server.label()));
                if is_overdue {
                    disconnected.push((server.name.as_str(), why));
                }
                None
            }
            Progress::Waiting(why) if is_here => {
                turn.wait(why);
                Some(NOT_RETURNED.to_owned())
            }
            Progress::Waiting(_) => Some(NOT_SEEN.to_owned()),
        };
        if is_overdue && let Some(why) = problem {
            problems.push((server.name.as_str(), why));
        }
        if let Some(instance) = incident.instances.get_mut(&id).filter(|_| !is_here) {
            let change = instance.follow_guest(&entry, server, host_instances);
            instances::apply(turn, &id, instance, change);
        }
        incident.ledger.insert(id, entry);
    }
    if let Some((first, why)) = problems.first() {
        let names = name_list(&Vec::from_iter(problems.iter().map(|(name, _)| *name)));
        let message = format!(
            "{names}: not running as it should ({first}: {why}); check the guest, then start it or run `compute-ha approve {}`",
            incident.id
        );
        turn.need(NeedCode::NotRunning, message);
    }
    if let Some((first, why)) = disconnected.first() {
        let names: Vec<&str> = disconnected.iter().map(|(name, _)| *name).collect();
        let message = format!("{}: not usable ({first}: {why})", name_list(&names));
        turn.need(NeedCode::NotRunning, message);
    }
}

/// Takes one guest a step towards its goal.
pub(crate) fn reconcile(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    let (timer, id) = (turn.timer, &server.id);
    let instance = incident.and_then(|it| it.instances.get(id));
    let guest = host_instances
        .guest_at_home(server)
        .filter(|it| it.is_current);
    let is_recovered = instance.is_some_and(|it| it.is_under_review(timer));
    if is_recovered
        && entry.goal == Goal::Done
        && guest.is_some_and(|it| it.has_crashed || it.state == GuestState::IoError)
    {
        *entry = Entry::crashed(timer.now);
    }
    let goal = match entry.goal {
        Goal::Off | Goal::Done => return Progress::Reached,
        _ if server.is_unwanted()
            && (server.task_state.is_none() || !guest.is_some_and(Guest::is_active)) =>
        {
            Goal::Off
        }
        _ if instance.is_some_and(|it| it.state == State::DiskReplaced) => Goal::Off,
        Goal::Stop if host_instances.is_here(server) => {
            return leave_stopped(turn, server, host_instances, entry);
        }
        Goal::Stop if server.vm_state == "stopped" => Goal::Off,
        Goal::Stop if was_started_again(turn, server) => Goal::Start,
        Goal::Stop => return stop(turn, server),
        Goal::Running | Goal::Start => match guest {
            // Nova stops a running guest whose instance a late request has marked as stopped.
            Some(guest) if guest.is_active() && !is_marked_stopped(turn, server, guest) => {
                return confirm(turn, server, guest, host_instances, entry);
            }
            Some(guest)
                if server.vm_state != "error"
                    && was_halted_unseen(turn, incident, guest, entry) =>
            {
                let message = format!("{} has run and was shut down", server.label());
                turn.log(EventKind::Instance, message);
                Goal::Off
            }
            _ => return start(turn, incident, server, host_instances, entry),
        },
    };
    entry.set(goal, timer.now);
    Progress::Reached
}

/// Whether Nova has the instance as stopped, although its guest has been running for too long for a start to be in
/// progress.
fn is_marked_stopped(turn: &Turn<'_>, server: &Server, guest: &Guest) -> bool {
    server.vm_state == "stopped" && turn.timer.age(guest.since) >= RUNNING_PERIOD
}

/// Ends the entry of a guest that is active, once it has run for long enough and is usable.
fn confirm(
    turn: &mut Turn<'_>,
    server: &Server,
    guest: &Guest,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    let progress = has_run(server, guest, entry, turn.timer);
    // A port that is bound elsewhere is repaired at once, not after the 30 s.
    let check = connections::confirm(turn, server, host_instances);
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
        Check::Pending => return Progress::Waiting(NOT_READ),
    };
    entry.set(Goal::Done, turn.timer.now);
    if let Some(remark) = remark {
        entry.is_unchecked = true;
        turn.log(
            EventKind::Instance,
            format!("{} runs, but {remark}", server.label()),
        );
    }
    Progress::Reached
}

/// Ends the entry of an instance that should not run, and whose evacuation has failed. Its owner may start it later,
/// so its ports are bound to its host first.
fn leave_stopped(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    // Nothing is started here, so no approval is needed.
    match connections::prepare_start(turn, server, host_instances, true) {
        Check::Pending => return Progress::Waiting(NOT_READ),
        Check::Disconnected(why) if server.vm_state == "error" => {
            return Progress::Disconnected(why);
        }
        Check::Connected | Check::Unchecked(_) | Check::Disconnected(_) => {}
    }
    entry.set(Goal::Off, turn.timer.now);
    Progress::Reached
}

fn has_run(server: &Server, guest: &Guest, entry: &mut Entry, timer: Timer) -> Progress {
    if guest.state == GuestState::IoError {
        entry.io_error_at = Some(guest.since);
    }
    let is_working = guest.state == GuestState::Running || server.vm_state == "paused";
    // After I/O errors, require a restart of the guest. Without one, the errors may have ended only because the guest
    // stopped trying to write.
    if Some(guest.since) <= entry.io_error_at {
        Progress::Stuck(format!("on {}, with I/O errors", guest.host))
    } else if is_working && timer.held(guest.since) >= RUNNING_PERIOD {
        Progress::Reached
    } else {
        entry.started_at.get_or_insert(guest.since);
        Progress::Waiting("a guest has not run for 30 s yet")
    }
}

/// Whether the guest ran and was shut down before this leader took over, as in an incident from a backup. Only a
/// recorded change from running to stopped shows that.
fn was_halted_unseen(
    turn: &Turn<'_>,
    incident: Option<&Incident>,
    guest: &Guest,
    entry: &Entry,
) -> bool {
    let Some((incident, since)) = incident.zip(reachable_since(turn, &guest.host)) else {
        return false;
    };
    let moved_at = incident.instances.get(&guest.instance).map(|it| it.since);
    let known_at = entry.started_at.max(moved_at).unwrap_or(since);
    let settled_at = known_at.max(since).max(incident.opened_at);
    !guest.has_crashed
        && guest.since < turn.memory.since
        && guest
            .ran_until
            .is_some_and(|at| between(settled_at, at) > SETTLED_AFTER)
        && !incident.has_need(NeedCode::NotRunning)
}

/// Since when a host has reported reachable storage without a gap.
fn reachable_since(turn: &Turn<'_>, host: &str) -> Option<UtcTime> {
    match turn.facts.hosts.get(host)?.storage {
        Storage::Reachable { since } => Some(since),
        Storage::Lost { .. } | Storage::Unknown => None,
    }
}

/// Whether an instance is active although Nova has finished the decider's stop.
fn was_started_again(turn: &Turn<'_>, server: &Server) -> bool {
    let stop = Action::Stop {
        instance: server.id.clone(),
    };
    let accepted = turn.ended(&stop).filter(|it| it.result.is_ok());
    server.vm_state == "active"
        && server.task_state.is_none()
        && accepted
            .zip(turn.memory.survey.as_ref())
            .is_some_and(|(stop, survey)| survey.sent_at > stop.at)
}

fn stop(turn: &mut Turn<'_>, server: &Server) -> Progress {
    if server.task_state.is_none() {
        let (instance, what) = (server.id.clone(), format!("stopping {}", server.label()));
        turn.ensure(Action::Stop { instance }, &what);
    }
    Progress::Blocked("its owner wants it stopped, but Nova has not stopped it".to_owned())
}

/// Starts a guest that is down, once its host, Nova and the guard allow it.
fn start(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    let (timer, instance) = (turn.timer, server.id.clone());
    if let Some(progress) = readiness(turn, incident, server, host_instances) {
        return progress;
    }
    let down_since = incident.map_or(entry.since, |it| it.phase_since.max(entry.since));
    if let Some(why) = guard::objection(turn, incident, server, host_instances, down_since) {
        return Progress::Blocked(why);
    }
    let guest = host_instances
        .guest_at_home(server)
        .filter(|it| it.is_current);
    let died_at = guest
        .map(|it| it.since)
        .filter(|it| entry.started_at.is_some_and(|at| *it > at));
    let is_restart = entry.is_crash || died_at.is_some();
    let has_crashed = is_restart && guest.is_some_and(|it| it.has_crashed);
    let is_launching = |at: UtcTime| timer.held(at) < LAUNCH_TIME;
    if server.task_state.is_some()
        || entry.started_at.is_some_and(is_launching)
        || !has_crashed && died_at.is_some_and(is_launching)
    {
        return Progress::Waiting("Nova is working on an instance");
    }

    // The guard accepts a list from after this incident's fence, which may predate a migration from the new host.
    let may_have_strayed = server.vm_state == "error"
        && !host_instances.is_here(server)
        && !has_crashed
        && (died_at.is_some() || guest.is_none() && entry.started_at.is_some());
    if may_have_strayed && !entry.is_approved {
        return Progress::Stuck("it has stopped on its new host and is in error; a failed migration may have left it running elsewhere".to_owned());
    }
    let is_slow_retry =
        !entry.is_crash && !has_crashed && timer.is_due(entry.started_at, RETRY_PAUSE_MAX);
    if is_restart
        && !entry.is_approved
        && !is_slow_retry
        && let Some(refusal) = restart_refusal(turn, server)
    {
        return refusal;
    }
    if !entry.is_approved && awaits_end_of_maintenance(turn, server, host_instances) {
        return Progress::Blocked("its host is in maintenance".to_owned());
    }
    if entry.is_in_doubt(server) {
        return Progress::Waiting("Nova has not shown who has stopped an instance");
    }
    if incident.is_some_and(|it| awaits_earlier_start(turn, it, server, host_instances)) {
        return Progress::Waiting("an instance with a higher priority is not running yet");
    }
    match connections::prepare_start(turn, server, host_instances, entry.is_approved) {
        Check::Pending => return Progress::Waiting(NOT_READ),
        Check::Disconnected(why) => return Progress::Disconnected(why),
        Check::Connected | Check::Unchecked(_) => {}
    }
    let (action, verb) = match server.vm_state.as_str() {
        "stopped" => (Action::Start { instance }, "starting"),
        // Nova starts an instance that is active or in error only with a hard reboot.
        state if state == "error" || (state == "active" && has_crashed) => {
            if let Some(progress) = reboot_rights(turn, server, host_instances) {
                return progress;
            }
            (Action::Reboot { instance }, "rebooting")
        }
        "active"
            if entry.started_at.is_none()
                && host_instances.is_here(server)
                && guest.is_some_and(|it| is_power_sync_overdue(turn, it, down_since))
                && reboot_rights(turn, server, host_instances).is_none() =>
        {
            (Action::Reboot { instance }, "rebooting")
        }
        _ => return Progress::Waiting("Nova has not noticed yet that guests are down"),
    };
    let failure = turn.ended(&action).and_then(|it| it.result.clone().err());
    let is_new = entry.started_at.is_none() || died_at.is_some() || entry.is_approved;
    let verb = if has_crashed {
        "restarting the crashed guest"
    } else {
        verb
    };
    // The agent may not have reported yet that an earlier start has worked, least of all after an outage.
    let reporting_since = guest.and_then(|it| reachable_since(turn, &it.host));
    let may_have_worked = matches!(action, Action::Reboot { .. })
        && !timer.is_due(entry.started_at.max(reporting_since), REBOOT_RETRY);
    let what = format!("{verb} {}", server.label());
    let is_sent = if is_new {
        turn.act(action, what)
    } else {
        !may_have_worked && turn.ensure(action, &what)
    };
    if is_sent {
        (entry.started_at, entry.is_approved) = (Some(timer.now), false);
        connections::forget(turn, server);
        if is_restart {
            turn.case
                .record
                .note_crash(&server.id, timer.now, true, timer);
        }
    }
    match failure {
        Some(failure) if !is_new => Progress::Blocked(format!("Nova did not start it: {failure}")),
        _ => Progress::Waiting("a guest has not run for 30 s yet"),
    }
}

/// Whether nova-compute has been running for a while without noticing that the guest is down.
fn is_power_sync_overdue(turn: &Turn<'_>, guest: &Guest, down_since: UtcTime) -> bool {
    let since = guest.since.max(down_since);
    turn.timer.held(since) >= POWER_SYNC_WAIT
        && turn
            .case
            .nova
            .report()
            .is_some_and(|it| it.after.sent_at >= since)
}

/// Whether a guest with a higher priority on the same host was started within `priority_wait`, and does not run yet.
fn awaits_earlier_start(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let policy = &turn.case.policy;
    let Some(limit) = policy
        .priority_wait
        .filter(|_| host_instances.is_here(server))
    else {
        return false;
    };
    host_instances
        .residents()
        .filter(|other| other.outranks(server, policy))
        .any(|other| {
            let is_coming = |it: &Entry| {
                it.goal == Goal::Start
                    && turn
                        .timer
                        .age(it.started_at.unwrap_or(incident.phase_since))
                        < limit
            };
            incident.ledger.get(&other.id).is_some_and(is_coming)
                && !host_instances
                    .own_guest(&other.id)
                    .is_some_and(Guest::is_active)
        })
}

/// Returns what keeps the decider from starting a guest on the host on which Nova has it.
fn readiness(
    turn: &Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<Progress> {
    let (id, home) = (&server.id, server.host.as_deref().unwrap_or_default());
    let mut services = turn.services.by_host.iter();
    let service = services.find(|(_, it)| it.service.host.eq_ignore_ascii_case(home));
    if !host_instances.is_here(server) {
        let is_taken_over = service.is_some_and(|(name, _)| {
            let owed = host_instances
                .fences
                .incidents
                .get(name)
                .map(|it| &it.ledger);
            let crashed = host_instances.fences.records.get(name).map(|it| &it.ledger);
            let mut entries = owed.into_iter().chain(crashed).filter_map(|it| it.get(id));
            entries.any(Entry::should_run)
        });
        match incident.and_then(|it| it.instances.get(id)) {
            _ if is_taken_over => {
                return Some(Progress::Waiting("its new host's trouble comes first"));
            }
            Some(it) if it.destination == server.host && it.are_disks_accepted => {}
            Some(it) if it.destination == server.host => {
                return Some(Progress::Waiting("its disks are not compared yet"));
            }
            _ if host_instances.has_migrated(server) => {}
            // After a failed migration, the disks and ports on that host may be the outdated ones.
            _ => {
                let why = format!("Nova has it on {home}, where it does not run");
                return Some(Progress::Blocked(why));
            }
        }
    }
    let is_reporting = host_instances.is_here(server)
        && incident.is_some_and(|it| it.has_forced_down)
        && turn
            .case
            .nova
            .report()
            .is_some_and(|it| it.after.id > turn.memory.phase_mark)
        && turn.case.service_still_for() < Some(turn.case.stale_period());
    let is_ready = service.is_some_and(|(name, it)| {
        (it.service.is_up || is_reporting)
            && turn.facts.hosts.get(name).is_some_and(Host::is_healthy)
    });
    let why = "the host's storage or its Nova service is not up yet";
    (!is_ready).then_some(Progress::Waiting(why))
}

/// Whether an operator may be working on the guest's host. A drain's maintenance is meant for an empty host, and
/// delays nothing.
fn awaits_end_of_maintenance(
    turn: &Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    host_instances.is_here(server)
        && turn.case.host.is_in_maintenance()
        && !turn.case.record.has_maintenance
}

fn restart_refusal(turn: &Turn<'_>, server: &Server) -> Option<Progress> {
    let policy = &turn.case.policy;
    let restarts = turn.case.record.restarts(&server.id, turn.timer);
    if let Some(why) = server.opt_out(policy) {
        Some(Progress::Declined(why.to_string()))
    } else if turn.case.mode() == Mode::Observe {
        let why = "the cluster is in observe mode";
        Some(Progress::Declined(why.to_owned()))
    } else if policy.crash_restarts_per_hour == 0 {
        let why = "its guest has died, and crash_restarts_per_hour is 0";
        Some(Progress::Declined(why.to_owned()))
    } else if restarts >= policy.crash_restarts_per_hour as usize {
        let why = format!("it was already restarted {restarts} times within an hour");
        Some(Progress::Stuck(why))
    } else {
        None
    }
}

/// Returns what makes a hard reboot unsafe. In a reboot, Nova deletes the block device mapping of every volume that the
/// requester cannot see in Cinder.
fn reboot_rights(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<Progress> {
    if server.volumes.is_empty() {
        return None;
    }
    let age = turn.memory.rights.as_ref().map(|it| turn.timer.age(it.at));
    if age.is_none_or(|it| it > RIGHTS_AGE_MAX) {
        turn.check_rights(false);
    }
    let rights = host_instances.rights(server);
    let mut rights = rights.filter(|it| matches!(it, Right::Volumes | Right::Keys));
    let missing = rights.find_map(|right| match host_instances.preflight?.rights.get(&right) {
        Some(access) => access.problem(right),
        None => Some(format!("the right to {} was not tested", right.verb())),
    });
    let is_tested =
        host_instances.preflight.is_some() && age.is_some_and(|it| it <= RIGHTS_AGE_MAX);
    let waiting = Progress::Waiting("the decider's rights have not been tested");
    missing
        .map(Progress::Stuck)
        .or((!is_tested).then_some(waiting))
}

impl Instance {
    pub(crate) fn is_under_review(&self, timer: Timer) -> bool {
        self.state == State::Recovered && timer.age(self.since) < REVIEW_PERIOD
    }

    /// Derives the state of an evacuated instance from its entry.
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
        let guest = host_instances
            .guest_at_home(server)
            .filter(|it| it.is_current);
        let running = guest
            .filter(|it| it.state == GuestState::Running && Some(it.since) > entry.io_error_at);
        match (entry.goal, guest) {
            (Goal::Start | Goal::Done, _) if running.is_some() => {
                self.running_at = self.running_at.or(running.map(|it| it.since));
            }
            (Goal::Start, Some(_)) => self.running_at = None,
            _ => {}
        }
        match (entry.goal, self.state) {
            (Goal::Done, State::Moved) => Some((State::Recovered, format!("running on {host}"))),
            (Goal::Off, State::Moved) => Some((State::Recovered, format!("stopped on {host}"))),
            (Goal::Start, _) if guest?.state == GuestState::IoError => {
                Some((State::Moved, format!("on {host}, with I/O errors")))
            }
            (Goal::Start, State::Recovered) if entry.is_crash => {
                Some((State::Moved, format!("on {host}, where it has crashed")))
            }
            _ => None,
        }
    }
}
