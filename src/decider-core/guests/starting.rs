//! Decides whether a guest that is down and should run is started now, and sends the start or the hard reboot.
//!
//! A guest is started once. If it dies again, or has crashed, a further start counts against
//! `crash_restarts_per_hour`. Beyond that limit, a guest that has not run since its host's failure is still tried every
//! two minutes.
//!
//! [`start`] is called in every step until the guest runs, and returns a [`Progress`] that says what the guest waits
//! for. "Here" is the host being processed; an evacuated instance is no longer here.

use std::time::Duration;

use ha_model::UtcTime;

use super::connections::Check;
use super::progress::Progress;
use super::{connections, guard, resizes};
use crate::survey::host_instances::HostInstances;
use crate::turn::NOVA_AGE_MAX;
use crate::turn::Turn;
use crate::{
    Action, Entry, Goal, Guest, Incident, Mode, RETRY_PAUSE_MAX, Right, Server, Storage, Timer,
    VmState, seconds,
};

/// How long a guest may be reported as stopped during or after its launch, which redefines the domain.
const LAUNCH_TIME: Duration = seconds(10);

/// How much later than Nova an agent may report that a guest has started.
const REPORT_DELAY: Duration = seconds(3);

/// The shortest pause before a hard reboot that has had no effect is repeated.
const REBOOT_RETRY: Duration = seconds(60);

/// What is known about a guest that is down.
struct DownGuest<'a> {
    /// The current report of the host on which Nova has the instance.
    report: Option<&'a Guest>,
    /// A time by which the guest was down.
    since: UtcTime,
    /// When the guest stopped again, if that was after its latest start.
    died_at: Option<UtcTime>,
    /// Whether a start would follow a crash or an earlier start, and so count against `crash_restarts_per_hour`.
    is_restart: bool,
    /// Whether the report shows a crash. That counts only for a restart.
    has_crashed: bool,
}

/// Starts a guest that is down, once its host, Nova and the guard allow it. The checks run in order, and the first that
/// objects gives the returned progress.
pub(super) fn start(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &mut Entry,
) -> Progress {
    if let Some(progress) = host_objection(turn, incident, server, host_instances) {
        return progress;
    }
    let guest = DownGuest::new(incident, server, host_instances, entry);
    if server.has_stale_task() {
        return clear_stale_task(turn, server, host_instances, entry, &guest);
    }
    // If the guest itself has crashed after its resize, its owner may want to revert that.
    if !entry.is_crash && !turn.case.host.is_in_maintenance() {
        resizes::confirm(turn, server, host_instances);
    }
    if let Some(why) = guard::objection(turn, incident, server, host_instances, guest.since) {
        return Progress::Guarded(why);
    }
    // This may advise a reboot, so the guard comes first.
    if !host_instances.is_here(server)
        && let Some(progress) = move_objection(turn, incident, server, host_instances)
    {
        return progress;
    }
    if server.task_state.is_some()
        || guest.may_be_launching(entry, turn.timer)
        || may_be_newly_started(turn, server)
    {
        return Progress::Waiting("Nova is working on an instance");
    }
    if let Some(progress) = objection_unless_approved(turn, server, host_instances, entry, &guest) {
        return progress;
    }
    if entry.is_stop_unexplained(server) {
        return Progress::Waiting("Nova has not shown who has stopped an instance");
    }
    if host_instances.is_error_unexplained(server, incident) {
        return Progress::Waiting("Nova has not shown why an instance is in error");
    }
    if let Some(incident) = incident
        && awaits_higher_priority_start(turn, incident, server, host_instances)
    {
        return Progress::Waiting("an instance with a higher priority is not running yet");
    }
    match connections::prepare_start(turn, server, host_instances, entry.is_approved) {
        Check::Pending => return Progress::Checking,
        Check::Disconnected(why) if host_instances.unfinished_resize(server).is_some() => {
            return Progress::Disconnected(format!("its resize was lost, and {why}"));
        }
        Check::Disconnected(why) => return Progress::Disconnected(why),
        Check::Connected | Check::Unchecked(_) => {}
    }
    match choose_action(turn, server, host_instances, entry, &guest) {
        Ok(action) => send_start(turn, action, server, entry, &guest),
        Err(progress) => progress,
    }
}

/// Resets an instance whose stale task prevents its reboot. That starts nothing, so the guard is not asked yet.
///
/// For example, an owner resizes an instance just as its host fails. The host reboots, clears the task, and then takes
/// the old request, which fails and sets a task again.
fn clear_stale_task(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &Entry,
    guest: &DownGuest<'_>,
) -> Progress {
    if let Some(progress) = objection_unless_approved(turn, server, host_instances, entry, guest) {
        return progress;
    }
    let action = Action::ResetState {
        instance: server.id.clone(),
    };
    let task = server.task_name();
    let what = format!("clearing the stale task {task} of {}", server.label());
    turn.send_effect_with_retries(action, &what);
    Progress::Blocked(format!("a failed request has left its task at {task}"))
}

/// Since when a host has reported reachable storage without a gap.
pub(super) fn reachable_since(turn: &Turn<'_>, host: &str) -> Option<UtcTime> {
    match turn.facts.hosts.get(host)?.storage {
        Storage::Reachable { since } => Some(since),
        Storage::Lost { .. } | Storage::Unknown => None,
    }
}

impl<'a> DownGuest<'a> {
    fn new(
        incident: Option<&Incident>,
        server: &Server,
        host_instances: HostInstances<'a>,
        entry: &Entry,
    ) -> Self {
        let report = host_instances.current_guest_on_nova_host(server);
        let died_at = match (report, entry.started_at) {
            (Some(report), Some(started_at)) if report.since > started_at => Some(report.since),
            _ => None,
        };
        let is_restart = entry.is_crash || died_at.is_some();
        DownGuest {
            report,
            since: incident.map_or(entry.since, |incident| {
                incident.phase_since.max(entry.since)
            }),
            died_at,
            is_restart,
            has_crashed: is_restart && report.is_some_and(|report| report.has_crashed),
        }
    }

    /// Whether the guest was started, and has since stopped or vanished from its host's report without a crash.
    fn has_run_and_stopped_without_crash(&self, entry: &Entry) -> bool {
        let has_vanished = self.report.is_none() && entry.started_at.is_some();
        let has_stopped = self.died_at.is_some() || has_vanished;
        has_stopped && !self.has_crashed
    }

    /// Whether the guest may only look stopped, because a launch is redefining its domain.
    fn may_be_launching(&self, entry: &Entry, timer: Timer) -> bool {
        let is_recent = |at| timer.observed_for(at) < LAUNCH_TIME;
        let was_just_started = entry.started_at.is_some_and(is_recent);
        let has_just_stopped = !self.has_crashed && self.died_at.is_some_and(is_recent);
        was_just_started || has_just_stopped
    }
}

/// Whether the survey followed Nova's last change of an active instance so closely that its agent may not have reported
/// someone else's start yet. If Nova's clock is far off in either direction, nothing is held up.
fn may_be_newly_started(turn: &Turn<'_>, server: &Server) -> bool {
    let (Some(survey), Some(changed_at)) = (turn.memory.reads.last_survey(), server.updated_at)
    else {
        return false;
    };
    let distance = survey.sent_at.seconds_since(changed_at).abs();
    server.vm_state == VmState::Active && distance < REPORT_DELAY.as_secs_f64()
}

/// Returns what keeps the decider from starting a guest on the host on which Nova has it.
fn host_objection(
    turn: &Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<Progress> {
    const NOT_UP: Progress =
        Progress::Waiting("the host's storage or its Nova service is not up yet");

    let nova_host = server.host.as_deref().unwrap_or_default();
    let home_service = turn.services.find(nova_host);

    let is_here = host_instances.is_here(server);
    if !is_here {
        // If the new host has failed too, or the guest has crashed there, the start is left to that host's turn.
        let is_started_by_new_host = home_service
            .is_some_and(|(agent, _)| is_in_ledger_of(agent, &server.id, host_instances));
        if is_started_by_new_host {
            return Some(Progress::Waiting("its new host's trouble comes first"));
        }
    }

    let Some((agent, history)) = home_service else {
        return Some(NOT_UP);
    };
    let is_service_up =
        history.service.is_up || (is_here && reports_while_forced_down(turn, incident));
    let guest = host_instances.guest_on_nova_host(server);
    let host = turn.facts.hosts.get(agent);
    let can_run_guest = host.is_some_and(|host| host.is_alive() && !host.lacks_storage_of(guest));
    let may_be_starting =
        is_here && incident.is_some_and(|incident| may_service_be_starting(turn, incident));
    if is_service_up && can_run_guest && !may_be_starting {
        None
    } else {
        Some(NOT_UP)
    }
}

/// Whether nova-compute has not reported since the fence. A request would then wait in its queue, where a purge that is
/// under way could drop it. After a quick boot, Nova still shows the service as up by a report from before the fence.
fn may_service_be_starting(turn: &Turn<'_>, incident: &Incident) -> bool {
    let stopped_by = incident.tried_return_at.max(incident.fenced_at);
    let report = turn.case.nova.report();
    let has_reported = report.is_some_and(|report| Some(report.after.sent_at) >= stopped_by);
    incident.fenced_at.is_some() && !has_reported
}

/// Whether the incident of the host `agent`, or that host's own ledger of crashes, has to get the guest running.
fn is_in_ledger_of(agent: &str, id: &str, host_instances: HostInstances<'_>) -> bool {
    // `fences` has the stored incidents and records of the other hosts.
    let other_hosts = host_instances.fences;
    let in_incident = other_hosts
        .incidents
        .get(agent)
        .and_then(|incident| incident.ledger.get(id));
    let in_crashes = other_hosts
        .records
        .get(agent)
        .and_then(|record| record.ledger.get(id));
    in_incident.is_some_and(Entry::should_run) || in_crashes.is_some_and(Entry::should_run)
}

/// For an instance that Nova has on another host, returns why it must not be started there. A start is safe if this
/// incident has evacuated it to that host and has found its disks unchanged, or if a completed migration has taken it
/// there.
fn move_objection(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<Progress> {
    let evacuated = incident
        .and_then(|incident| incident.instances.get(&server.id))
        .filter(|instance| instance.destination == server.host);
    match evacuated {
        Some(instance) if instance.are_disks_accepted => None,
        Some(_) => Some(Progress::Waiting("its disks are not compared yet")),
        None if host_instances.has_migrated(server) => None,
        None => Some(advise_after_failed_move(turn, server)),
    }
}

/// After a failed migration, the disks and ports on the instance's recorded host may be the outdated ones, so an operator
/// has to start it. A reboot is not advised if the volumes are known to be wrong.
fn advise_after_failed_move(turn: &mut Turn<'_>, server: &Server) -> Progress {
    match connections::check_volumes(turn, server) {
        Check::Pending => Progress::Checking,
        Check::Disconnected(why) => Progress::Disconnected(why),
        Check::Connected | Check::Unchecked(_) => {
            let home = server.host.as_deref().unwrap_or_default();
            let id = &server.id;
            Progress::Disconnected(format!(
                "Nova has it on {home}, where it does not run; check that its disks and ports there are current, then run `openstack server reboot --hard {id}`"
            ))
        }
    }
}

/// Whether the service of the turn's host has reported in this phase, and is not stale. Nova shows a service that the
/// decider has forced down as down, whatever it reports.
fn reports_while_forced_down(turn: &Turn<'_>, incident: Option<&Incident>) -> bool {
    let case = &turn.case;
    // `report.after` is the last listing of the services that did not show the report yet. Request IDs only grow.
    let last_id_before_phase = turn.memory.reads.last_request_before_phase();
    let has_reported = case
        .nova
        .report()
        .is_some_and(|report| report.after.id > last_id_before_phase);
    let is_stale = case
        .time_without_nova_report()
        .is_some_and(|silent_for| silent_for >= case.stale_period());
    incident.is_some_and(|incident| incident.has_forced_down) && has_reported && !is_stale
}

/// Returns the first objection to a start that an operator can overrule, or None if one has approved the start.
fn objection_unless_approved(
    turn: &Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &Entry,
    guest: &DownGuest<'_>,
) -> Option<Progress> {
    if entry.is_approved {
        return None;
    }
    let is_here = host_instances.is_here(server);

    // If an evacuated guest has stopped and is in error, a migration from its new host may have failed, and have left
    // it running on a third host. The guard cannot rule that out: it accepts any list of guests from after this
    // incident's fence, and such a list may be older than that migration.
    if !is_here
        && server.vm_state == VmState::Error
        && guest.has_run_and_stopped_without_crash(entry)
    {
        let why = "it has stopped on its new host and is in error; a failed migration may have left it running elsewhere";
        return Some(Progress::Stuck(why.to_owned()));
    }

    // `crash_restarts_per_hour` limits the restarts of a guest that keeps dying. A guest that has not crashed, but does
    // not come up after its host's failure, is still tried every two minutes beyond that limit. For example, QEMU may
    // be unable to open its disk for a while.
    let is_down_without_crash = !entry.is_crash && !guest.has_crashed;
    let is_slow_retry =
        is_down_without_crash && turn.timer.is_due(entry.started_at, RETRY_PAUSE_MAX);
    if guest.is_restart
        && !is_slow_retry
        && let Some(refusal) = restart_refusal(turn, server)
    {
        return Some(refusal);
    }

    // During an operator's maintenance, someone may be working on the host, so no guest is started there. A maintenance
    // that a drain has set (`has_maintenance`) is meant for an empty host, and delays nothing.
    let is_operators_maintenance =
        turn.case.host.is_in_maintenance() && !turn.case.record.has_maintenance;
    if is_here && is_operators_maintenance {
        return Some(Progress::Blocked("its host is in maintenance".to_owned()));
    }
    None
}

/// Returns why the policy does not allow another restart.
fn restart_refusal(turn: &Turn<'_>, server: &Server) -> Option<Progress> {
    let policy = &turn.case.policy;
    let restarts = turn.case.record.restarts(&server.id, turn.timer);
    if let Some(why) = server.opt_out(policy) {
        Some(Progress::Declined(why.to_string()))
    } else if turn.case.mode() == Mode::Observe {
        Some(Progress::Declined(turn.case.describe_observation()))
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

/// Whether the guest has to wait for one with a higher priority on the same host, as an application server waits for
/// its database. That wait ends when the other guest runs, or after `priority_wait`.
fn awaits_higher_priority_start(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let policy = &turn.case.policy;
    let Some(limit) = policy.priority_wait else {
        return false;
    };
    if !host_instances.is_here(server) {
        return false;
    }
    let is_expected_to_run_soon = |other: &Server| {
        let Some(entry) = incident.ledger.get(&other.id) else {
            return false;
        };
        let is_running = host_instances
            .own_guest(&other.id)
            .is_some_and(Guest::is_active);
        let awaited_since = entry.started_at.unwrap_or(incident.phase_since);
        entry.goal == Goal::Start && !is_running && turn.timer.age(awaited_since) < limit
    };
    host_instances
        .residents()
        .any(|other| other.outranks(server, policy) && is_expected_to_run_soon(other))
}

/// Chooses the request that starts an instance in its present state, or returns why none can be sent yet. Nova starts
/// an instance that is active or in error only with a hard reboot.
fn choose_action(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    entry: &Entry,
    guest: &DownGuest<'_>,
) -> Result<Action, Progress> {
    let instance = server.id.clone();
    let state = &server.vm_state;
    if *state == VmState::Stopped {
        return Ok(Action::Start { instance });
    }
    let has_crashed_unnoticed = *state == VmState::Active && guest.has_crashed;
    if *state == VmState::Error || has_crashed_unnoticed {
        check_reboot_rights(turn, server, host_instances)?;
        return Ok(Action::Reboot { instance });
    }

    // Nova still has the instance as active, for example, and accepts a plain start only once it has noticed that the
    // guest is down. That can take ten minutes, so the first start on the guest's own host is a hard reboot.
    let is_first_start_here = entry.started_at.is_none() && host_instances.is_here(server);
    if *state == VmState::Active && is_first_start_here {
        if !has_service_run_since_stop(turn, guest) {
            return Err(Progress::Waiting("nova-compute has not reported yet"));
        }
        let may_reboot = check_reboot_rights(turn, server, host_instances).is_ok();
        if may_reboot {
            return Ok(Action::Reboot { instance });
        }
    }
    Err(Progress::Waiting(
        "Nova has not noticed yet that guests are down",
    ))
}

/// Whether nova-compute has reported since the agent found the guest down. A starting nova-compute would execute an
/// earlier reboot twice: once for the instance's task, and once for the queued request.
fn has_service_run_since_stop(turn: &Turn<'_>, guest: &DownGuest<'_>) -> bool {
    match (guest.report, turn.case.nova.report()) {
        (Some(stopped), Some(report)) => report.after.sent_at >= stopped.since,
        _ => false,
    }
}

/// Returns `Ok` if a recent test has proven the decider's rights to the instance's volumes, and requests a new test if
/// the last one is too old. A hard reboot without those rights does harm: Nova deletes the block device mapping of
/// every volume that the requester cannot see in Cinder.
fn check_reboot_rights(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Result<(), Progress> {
    const UNTESTED: Progress = Progress::Waiting("the decider's rights have not been tested");

    if server.volumes.is_empty() {
        return Ok(());
    }
    let last_test = turn.memory.reads.rights();
    let is_test_recent = last_test.is_some_and(|test| turn.timer.age(test.at) <= NOVA_AGE_MAX);
    if !is_test_recent {
        turn.check_rights();
    }
    let Some(preflight) = host_instances.preflight else {
        return Err(UNTESTED);
    };

    // An old test can show that a right is missing, but only a recent one proves it.
    let problem = host_instances
        .rights(server)
        .filter(|right| matches!(right, Right::Volumes | Right::Keys))
        .find_map(|right| match preflight.rights.get(&right) {
            Some(access) => access.problem(right),
            None => Some(format!("the right to {} was not tested", right.verb())),
        });
    match problem {
        Some(why) => Err(Progress::Stuck(why)),
        None if is_test_recent => Ok(()),
        None => Err(UNTESTED),
    }
}

/// Sends a new start at once, and repeats one that has had no effect on the retry schedule.
fn send_start(
    turn: &mut Turn<'_>,
    action: Action,
    server: &Server,
    entry: &mut Entry,
    guest: &DownGuest<'_>,
) -> Progress {
    let timer = turn.timer;
    let last_failure = turn
        .finished_attempt(&action)
        .and_then(|ended| ended.result.clone().err());
    // The request is no mere repeat if it is the first, if the guest has run and died since the last one, or if an
    // operator has just approved it.
    let is_new_start = entry.started_at.is_none() || guest.died_at.is_some() || entry.is_approved;
    let is_reboot = matches!(action, Action::Reboot { .. });
    let verb = if guest.has_crashed {
        "restarting the crashed guest"
    } else if is_reboot {
        "rebooting"
    } else {
        "starting"
    };
    let what = format!("{verb} {}", server.label());

    let is_sent = if is_new_start {
        turn.send_effect(action, what)
    } else if is_reboot && may_earlier_reboot_have_worked(turn, entry, guest) {
        false
    } else {
        turn.send_effect_with_retries(action, &what)
    };

    if is_sent {
        entry.note_start(timer.now);
        connections::forget(turn, server);
        // A restart counts against `crash_restarts_per_hour`.
        if guest.is_restart {
            turn.case.record.note_restart(&server.id, timer);
        }
    }
    match last_failure {
        Some(failure) if !is_new_start => {
            Progress::Blocked(format!("Nova did not start it: {failure}"))
        }
        _ => Progress::AWAITS_RUNNING_PERIOD,
    }
}

/// Whether an earlier hard reboot may have started the guest, and the agent has not reported that yet. Repeating it
/// would interrupt the guest. The agent gets `REBOOT_RETRY` from the last start, and also from when its host resumed
/// reporting reachable storage.
fn may_earlier_reboot_have_worked(turn: &Turn<'_>, entry: &Entry, guest: &DownGuest<'_>) -> bool {
    let reporting_since = guest
        .report
        .and_then(|report| reachable_since(turn, &report.host));
    let waiting_since = entry.started_at.max(reporting_since);
    waiting_since.is_some_and(|since| turn.timer.age(since) < REBOOT_RETRY)
}
