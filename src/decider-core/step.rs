//! One step of the decider for the whole fleet. [`step`] is a pure function, which the daemon calls in a loop:
//!
//! 1. It takes in the new readings, and the replies to the requests of earlier steps.
//! 2. It puts each host that needs attention on the *agenda*, and gives it a *turn*, in which `host_step` decides what
//!    to do about that host.
//! 3. It requests the reads that concern all hosts, such as Nova's service list and the checks of the fence devices.
//!
//! A request is only queued here. The daemon runs it after the step, and passes its reply to a later one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use ha_model::UtcTime;

use super::alarm;
use super::data::actions::{Action, LevelCheck, Outcome, Request};
use super::data::cloud::Service;
use super::data::commands::{Answer, Command, Response};
use super::data::facts::{Facts, Host};
use super::data::policy::{Mode, Policy};
use super::data::queue::QueueSearch;
use super::data::records::Write;
use super::data::sorted::seek;
use super::data::timer::{Timer, seconds};
use super::data::waits::ROUTINE_INTERVAL;
use super::host::boots::BootChanges;
use super::host_step;
use super::host_step::Output;
use super::incident::orders;
use super::judge::brokers;
use super::judge::census::Census;
use super::judge::ceph_witness;
use super::judge::context::Context;
use super::memory::host_memory::HostMemory;
use super::memory::hosts_to_process::HostsToProcess;
use super::memory::requests::Finished;
use super::memory::state::State;
use super::report::{Event, EventKind, Report};
use crate::{Order, pause};

/// How soon a failed listing is repeated.
const LISTING_RETRY: Duration = seconds(5);

/// The interval between listings of crashed guests.
const CRASH_LISTING_INTERVAL: Duration = seconds(2);

/// Maximum number of hosts whose fence devices are checked concurrently; the others wait.
const DEVICE_CHECKS_MAX: usize = 4;

/// The interval between searches for due device checks.
const DEVICE_SEARCH_INTERVAL: Duration = seconds(5);

/// Maximum number of hosts that one step searches for due device checks; the next step resumes from there.
const DEVICE_SEARCH_HOSTS_MAX: usize = 1000;

/// Maximum number of hosts that one step assesses. Hosts with an incident or a command are exempt from this limit.
const TURNS_MAX: usize = 1000;

/// The hosts that get a turn in this step, each with the operators' commands that concern it.
type Agenda<'a> = BTreeMap<String, Vec<&'a Command>>;

/// The result of a step.
#[derive(Debug, Clone)]
pub struct Decision {
    pub state: State,
    /// The actions, which may run only after `report` is committed.
    pub actions: Vec<Request>,
    pub report: Report,
}

/// Decides what to do about the facts. The same input always gives the same decision.
pub fn step(policy: &Policy, mut state: State, facts: &Facts, now: UtcTime) -> Decision {
    let timer = Timer {
        now,
        continuous_since: facts.decider.continuous_since,
    };
    let mut output = Output {
        report: Report::default(),
        responses: Vec::new(),
        listing_interval: ROUTINE_INTERVAL,
    };
    state.started_at.get_or_insert(now);
    let fleet_before = state.stored.fleet.clone();
    let last_request_before_step = state.requests.last_id();

    let to_process = HostsToProcess::find(facts, state.boot_ids_checked_at);
    let rebooted = apply_evidence_and_replies(
        policy,
        &mut state,
        facts,
        &to_process,
        timer,
        &mut output.report,
    );
    run_turns(
        policy,
        &mut state,
        facts,
        &to_process,
        rebooted,
        timer,
        &mut output,
    );
    alarm::audit::advance(policy, &mut state, facts, &to_process.hosts, timer);
    alarm::inspection::advance(policy, &mut state, facts, &to_process.hosts, timer);
    alarm::record::update(policy, &mut state, facts, timer, &mut output.report);
    // The reads for the whole fleet come last, because the turns determine how soon some of them are due.
    read_fleet(&mut state, facts, timer, output.listing_interval);

    let mut report = output.report;
    if state.stored.fleet != fleet_before {
        report
            .writes
            .push(Write::Fleet(state.stored.fleet.clone().into()));
    }
    report.answers = merge_responses(output.responses);
    Decision {
        actions: state.requests.sent_after(last_request_before_step),
        state,
        report,
    }
}

/// Updates the state from the new evidence and the replies to earlier steps. Returns the hosts that have rebooted.
fn apply_evidence_and_replies(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    to_process: &HostsToProcess<'_>,
    timer: Timer,
    report: &mut Report,
) -> Vec<String> {
    record_auto_mode_starts(policy, state, &to_process.hosts, timer.now);
    state
        .services
        .update_agents(&facts.hosts, &to_process.hosts);
    let mut may_have_due_queues = false;
    for (request, finished) in state.requests.finish(&facts.replies, policy, timer) {
        may_have_due_queues |= matches!(
            request.action,
            Action::ListServices | Action::FindQueues { .. }
        );
        if alarm::inspection::has_sent(state, &request) {
            alarm::inspection::record_reply(state, facts, &request, &finished, timer);
        } else if matches!(request.action, Action::Audit { .. }) {
            alarm::audit::record(state, facts, finished, timer, report);
        } else {
            record_reply(policy, state, facts, request, finished, report);
        }
    }
    if may_have_due_queues {
        brokers::search_due_hosts(state, facts, timer);
    }
    let fleet = &mut state.stored.fleet;
    pause::expire(fleet, timer.now, report);
    fleet.outages.expire(policy.domain_grace, timer);
    fleet
        .power_offs
        .retain(|_, at| !timer.has_passed(*at, crate::LIMIT_PERIOD));
    let boot_changes = BootChanges::find(policy, &state.stored, facts, &to_process.hosts);
    boot_changes.store_boot_ids(&mut state.stored, report);
    // While boot IDs remain to be stored, the next step must see the same hosts again.
    if !boot_changes.may_be_incomplete() {
        state.boot_ids_checked_at = Some(facts.decider.read_at);
    }
    boot_changes.rebooted
}

/// Gives a turn to each host that needs one. A host that has rebooted is never deferred.
fn run_turns(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    to_process: &HostsToProcess<'_>,
    rebooted: Vec<String>,
    timer: Timer,
    output: &mut Output,
) {
    let mut agenda = build_agenda(policy, state, facts, &to_process.hosts, timer, output);
    // These hosts are on the agenda now.
    state.hosts_with_work.clear();
    limit_agenda_to_one_batch(state, &mut agenda, &mut output.report);
    let rebooted_count = rebooted.len();
    for name in rebooted {
        agenda.entry(name).or_default();
    }
    if !agenda.is_empty() {
        let context = Context {
            policy,
            facts,
            decider: to_process.with_usable_standbys(&facts.decider),
            census: Census::take(policy, facts, to_process, state, timer),
            timer,
        };
        if context.census.is_mostly_down(rebooted_count) {
            state.stored.fleet.outages.note_widespread(timer);
        }
        for (name, commands) in &agenda {
            host_step::run(&context, state, name, commands, output);
        }
    }
}

/// Sends the reads for the whole fleet that are due.
fn read_fleet(state: &mut State, facts: &Facts, timer: Timer, listing_interval: Duration) {
    list_services(state, facts, timer, listing_interval);
    list_crashes(state, facts, timer);
    if let Some(search) = state.duplicates.due_search(timer) {
        state
            .requests
            .send_for_fleet_unless_pending(search, timer.now);
    }
    check_devices(state, facts, timer);
    ceph_witness::poll_sessions(state, facts, timer);
}

/// Records when each cluster entered `auto` mode.
fn record_auto_mode_starts(
    policy: &Policy,
    state: &mut State,
    hosts: &[(&String, &Host)],
    now: UtcTime,
) {
    let auto_since = &mut state.stored.fleet.auto_since;
    auto_since.retain(|cluster, _| policy.mode_of(cluster) == Mode::Auto);
    // If the clock has been set back, a stored time may lie in the future. It then becomes the current time.
    for since in auto_since.values_mut() {
        *since = now.min(*since);
    }
    let mut seen_clusters = BTreeSet::new();
    for (_, host) in hosts {
        if seen_clusters.insert(host.cluster_key()) && policy.mode_of(&host.cluster) == Mode::Auto {
            auto_since.entry(host.cluster.clone()).or_insert(now);
        }
    }
}

/// Stores a listing of Nova's services. A leader's first one may show fences that a restored database lacks.
fn record_services(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    listing: Finished<&BTreeMap<String, Service>>,
) {
    if state.services.listing.is_none()
        && let Ok(services) = listing.result
    {
        for (name, service) in services {
            if service.is_forced_down
                && service.disabling_incident().is_some()
                && facts.hosts.contains_key(name)
            {
                let memory = state.host_memories.entry(name.clone());
                let memory = memory.or_insert_with(|| Box::new(HostMemory::new(listing.at)));
                memory.was_found_forced_down = true;
            }
        }
    }
    let compute_hosts = facts.hosts.values().filter(|host| host.is_compute);
    let intervals = compute_hosts.map(|host| policy.report_interval_of(host));
    let interval = intervals.max().unwrap_or(policy.nova_report_interval);
    state.services.record(listing, &facts.hosts, interval);
}

/// Journals a request's failure, and stores its result where the step will look for it.
fn record_reply(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    request: Request,
    finished: Finished<&Outcome>,
    report: &mut Report,
) {
    journal_unsuccessful(state, &request, &finished, report);
    let at = finished.at;
    // `try_map` extracts the kind of outcome that the action should have. Any other kind counts as a failure.
    match request.action {
        Action::ListServices => {
            let listing = finished.try_map(Outcome::try_as_services_ref);
            record_services(policy, state, facts, listing);
        }
        Action::ListCrashes => {
            let crashes = finished.try_map(Outcome::try_as_crashes_ref).result;
            state.crashes = crashes.cloned().unwrap_or_default();
            state.crashes_listed_at = Some(at);
        }
        Action::ListGuestTrouble => alarm::inspection::record_listing(state, finished),
        Action::ListDuplicates { known } => {
            let duplicates = finished.try_map(Outcome::try_as_duplicates_ref).result;
            let is_full_search = known.is_none();
            state.duplicates.record(duplicates.ok(), is_full_search, at);
        }
        Action::ListSessions { cluster, .. } => {
            let sessions = finished.try_map(Outcome::try_as_sessions_ref);
            ceph_witness::record_sessions(state, facts, &cluster, &sessions);
        }
        Action::FindQueues { hosts } => {
            let finished = finished.try_map(Outcome::try_as_queues_ref);
            for name in hosts.into_keys() {
                record_queue_search(state, facts, name, &finished, report);
            }
        }
        Action::CheckDevices => record_device_check(state, facts, &request, finished, report),
        Action::Disable { .. } | Action::Enable { .. } | Action::ForceDown { .. } => {
            // Even a failed request may have changed the service, so the listings sent so far may be outdated.
            state.services.last_request_before_change = state.requests.last_id();
            let is_force_down = matches!(request.action, Action::ForceDown { is_down: true, .. });
            if is_force_down && finished.result.is_ok() {
                state.services.just_forced_down.insert(request.host.clone());
            }
            record_in_host_memory(state, request, finished);
        }
        _ => record_in_host_memory(state, request, finished),
    }
}

/// Stores in a host's record where its queue was found, and journals a change.
fn record_queue_search(
    state: &mut State,
    facts: &Facts,
    name: String,
    finished: &Finished<&BTreeMap<String, QueueSearch>>,
    report: &mut Report,
) {
    state.queues_searched_at.insert(name.clone(), finished.at);
    let search = match &finished.result {
        Ok(searches) => searches.get(&name).cloned(),
        Err(failure) => Some(QueueSearch::Failed(failure.message.clone())),
    };
    // A host that has failed meanwhile rightly has no consumer, or no queue.
    if !brokers::is_running(state, facts, &name) {
        return;
    }
    let record = state.stored.hosts.entry(name.clone()).or_default();
    if let Some(message) = search.and_then(|search| record.record_queue_search(search)) {
        report.write_host(&name, record);
        report.events.push(Event {
            at: finished.at,
            host: name,
            incident: None,
            kind: EventKind::Device,
            message,
            basis: None,
        });
    }
}

/// Journals a change that has failed, and a request that the executor has skipped.
fn journal_unsuccessful(
    state: &State,
    request: &Request,
    finished: &Finished<&Outcome>,
    report: &mut Report,
) {
    // Purges are repeated, so the host's turn journals only the first of several failures.
    if matches!(request.action, Action::PurgeQueues { .. }) {
        return;
    }
    let (kind, message) = match &finished.result {
        Err(failure)
            if request.action.is_effect() && !has_disabled_despite_failure(state, request) =>
        {
            let name = request.action.name();
            (
                EventKind::ActionFailed,
                format!("{name} failed ({}): {failure}", failure.kind),
            )
        }
        Ok(Outcome::Skipped(why)) => (EventKind::Instance, why.clone()),
        _ => return,
    };
    report
        .events
        .push(event_for_request(request, finished.at, kind, message));
}

/// Keeps the result for the next turn of the request's host. It is dropped if that host is no longer watched.
fn record_in_host_memory(state: &mut State, request: Request, finished: Finished<&Outcome>) {
    let last_request_id = state.requests.last_id();
    if let Some(memory) = state.host_memories.get_mut(&request.host) {
        let finished = finished.try_map(|outcome| Some(outcome.clone()));
        memory.record(request.action, finished, last_request_id);
    }
}

/// Whether a failed `Disable` request has taken effect anyway. Nova disables a dead host's service immediately, but the
/// request then times out while Nova waits for that host.
fn has_disabled_despite_failure(state: &State, request: &Request) -> bool {
    if let Action::Disable { service, .. } = &request.action
        && let Some(incident) = request.incident
        && let Some(listed) = state.services.of(&request.host)
    {
        *service == listed.id && listed.is_disabled_for(incident)
    } else {
        false
    }
}

/// Builds a journal entry for the host and the incident of a request.
fn event_for_request(request: &Request, at: UtcTime, kind: EventKind, message: String) -> Event {
    Event {
        at,
        host: request.host.clone(),
        incident: request.incident,
        kind,
        message,
        basis: None,
    }
}

/// Lists the hosts that need attention in this step. Answers the commands that are refused or concern no host.
fn build_agenda<'a>(
    policy: &Policy,
    state: &mut State,
    facts: &'a Facts,
    to_process: &[(&String, &Host)],
    timer: Timer,
    output: &mut Output,
) -> Agenda<'a> {
    let names: BTreeSet<&String> = to_process
        .iter()
        .filter(|(name, host)| shows_trouble(policy, host) || is_abandoned(state, name))
        .map(|(name, _)| *name)
        // The hosts that earlier steps were already watching.
        .chain(state.host_memories.keys())
        .chain(state.stored.incidents.keys())
        .chain(&state.hosts_with_work)
        // The hosts whose Nova service is down, or that have a crashed or duplicated guest.
        .chain(&state.services.evacuable)
        .chain(state.new_crashes().map(|crash| &crash.host))
        .chain(state.duplicates.hosts())
        .collect();
    let mut agenda: Agenda<'a> = names
        .into_iter()
        .map(|name| (name.clone(), Vec::new()))
        .collect();
    for command in &facts.commands {
        let report = &mut output.report;
        let response = pause::answer(&mut state.stored.fleet, command, timer.now, report)
            .or_else(|| alarm::record::answer(state, command, timer, report));
        if let Some(response) = response {
            output.responses.push((command.id, response));
            continue;
        }
        match orders::resolve_hosts(&command.order, policy, facts, &state.stored, timer.now) {
            Err(why) => output.responses.push((command.id, Response::Refused(why))),
            // A command that concerns no host is executed by the daemon.
            Ok(hosts) if hosts.is_empty() => {
                let accepted = Response::Done("accepted".to_owned());
                output.responses.push((command.id, accepted));
            }
            Ok(hosts) => {
                for host in hosts {
                    let commands = agenda.entry(host).or_default();
                    // An approval may name one incident twice.
                    if !commands.contains(&command) {
                        commands.push(command);
                    }
                }
            }
        }
    }
    agenda
}

/// Whether the evidence about a compute host is a reason to give it a turn.
fn shows_trouble(policy: &Policy, host: &Host) -> bool {
    if !host.is_compute {
        return false;
    }
    let may_be_failing = !host.is_healthy() || host.is_late();
    let is_degraded = policy.drain_mode.is_some() && host.lost_paths().next().is_some();
    may_be_failing || is_degraded || host.excuse.is_some()
}

/// Whether the host's last incident was abandoned. Such a host needs a turn even if it is healthy, because the turn
/// clears `HostRecord::is_abandoned`.
fn is_abandoned(state: &State, name: &str) -> bool {
    // The set `fenced_or_abandoned` is much smaller than the map of all records, so it is checked first.
    state.fenced_or_abandoned.contains(name)
        && state
            .stored
            .hosts
            .get(name)
            .is_some_and(|record| record.is_abandoned)
}

/// Limits the work of one step during a mass outage. Hosts are assessed in rotating batches, and a host that is
/// deferred keeps its previous verdict.
fn limit_agenda_to_one_batch(state: &mut State, agenda: &mut Agenda<'_>, report: &mut Report) {
    let batch_count = agenda.len().div_ceil(TURNS_MAX);
    if batch_count < 2 {
        return;
    }
    state.current_batch = (state.current_batch + 1) % batch_count;
    // These maps are sorted by host name like the agenda, so `seek` walks them side by side with it.
    let mut incidents = state.stored.incidents.iter().peekable();
    let mut host_memories = state.host_memories.iter().peekable();
    let mut kept = Vec::new();
    for (index, (name, commands)) in std::mem::take(agenda).into_iter().enumerate() {
        let is_urgent = !commands.is_empty() || seek(&mut incidents, &name).is_some();
        let is_in_current_batch = index / TURNS_MAX == state.current_batch;
        if is_urgent || is_in_current_batch {
            kept.push((name, commands));
        } else if let Some(memory) = seek(&mut host_memories, &name)
            && let Some(verdict) = memory.observed.verdict()
        {
            report.verdicts.push((name, verdict));
        }
    }
    *agenda = kept.into_iter().collect();
}

/// Requests Nova's service list every `interval`, and sooner after a failure or after the decider has changed a
/// service.
fn list_services(state: &mut State, facts: &Facts, timer: Timer, interval: Duration) {
    let is_due = match &state.services.last_attempt {
        None => true,
        Some(attempt) if attempt.error.is_some() => {
            timer.age(attempt.ended_at) >= interval.min(LISTING_RETRY)
        }
        Some(attempt) => {
            timer.age(attempt.ended_at) >= interval || !state.services.shows_own_changes()
        }
    };
    if facts.decider.has_nova && is_due {
        state
            .requests
            .send_for_fleet_unless_pending(Action::ListServices, timer.now);
    }
}

/// Requests the list of crashed guests when it is due. Drops that list if the decider has no Nova credentials.
fn list_crashes(state: &mut State, facts: &Facts, timer: Timer) {
    if !facts.decider.has_nova {
        state.crashes.clear();
        state.crashes_listed_at = None;
    } else if timer.is_due(state.crashes_listed_at, CRASH_LISTING_INTERVAL) {
        state
            .requests
            .send_for_fleet_unless_pending(Action::ListCrashes, timer.now);
    }
}

/// Starts the checks of fence devices that are due, as far as `DEVICE_CHECKS_MAX` allows.
fn check_devices(state: &mut State, facts: &Facts, timer: Timer) {
    note_ordered_checks(state, facts);
    let being_checked: Vec<String> = state
        .requests
        .pending_of_kind(&Action::CheckDevices)
        .map(|request| request.host.clone())
        .collect();
    let free_slots = DEVICE_CHECKS_MAX.saturating_sub(being_checked.len());
    if free_slots == 0 || !timer.is_due(state.device_search_paused_at, DEVICE_SEARCH_INTERVAL) {
        return;
    }

    let search = search_due_hosts(state, facts, &being_checked, free_slots, timer);
    state.device_search_paused_at = None;
    match search.next {
        NextSearch::SameBatch => {}
        NextSearch::From(name) => name.clone_into(&mut state.device_search_resumes_from),
        NextSearch::FromStartAfterPause => {
            state.device_search_resumes_from.clear();
            state.device_search_paused_at = Some(timer.now);
        }
    }
    for name in search.due_hosts {
        state.devices_to_check.remove(name);
        state
            .requests
            .send(name, None, Action::CheckDevices, timer.now);
    }
}

/// Makes the device checks that an operator has asked for due at once.
fn note_ordered_checks(state: &mut State, facts: &Facts) {
    for command in &facts.commands {
        if let Order::CheckDevices { hosts } = &command.order {
            let with_devices = hosts
                .iter()
                .filter(|name| facts.devices.contains_key(*name));
            state.devices_to_check.extend(with_devices.cloned());
            state.device_search_paused_at = None;
        }
    }
}

/// The result of searching one batch of hosts for due device checks.
struct DeviceSearch<'a> {
    due_hosts: Vec<&'a String>,
    next: NextSearch<'a>,
}

/// Where the next search for due device checks begins.
enum NextSearch<'a> {
    /// Every slot was filled, so this batch may have more due hosts.
    SameBatch,
    /// The next batch begins at this host.
    From(&'a str),
    /// All hosts have been searched.
    FromStartAfterPause,
}

/// Searches one batch of hosts for up to `free_slots` whose device check is due.
fn search_due_hosts<'a>(
    state: &State,
    facts: &'a Facts,
    being_checked: &[String],
    free_slots: usize,
    timer: Timer,
) -> DeviceSearch<'a> {
    // All three maps are sorted by host name, so they are walked side by side: `seek` advances an iterator to a name.
    let from = state.device_search_resumes_from.as_str();
    let rest = (Bound::Included(from), Bound::Unbounded);
    let mut hosts = facts.hosts.range::<str, _>(rest).peekable();
    let mut records = state.stored.hosts.range::<str, _>(rest).peekable();
    let mut unsearched = facts.devices.range::<str, _>(rest);
    let mut due_hosts = Vec::new();
    for (name, devices) in unsearched.by_ref().take(DEVICE_SEARCH_HOSTS_MAX) {
        // Only the devices of a host that sends heartbeats are checked, since they must then report power on.
        let Some(host) = seek(&mut hosts, name).filter(|host| host.is_alive()) else {
            continue;
        };
        let record = seek(&mut records, name);
        let is_due = state.devices_to_check.contains(name)
            || record.is_none_or(|record| record.is_check_due(host, devices, timer));
        let has_device = devices.all_levels().next().is_some();
        if !is_due || !has_device {
            continue;
        }
        let is_busy = being_checked.contains(name) || state.stored.incidents.contains_key(name);
        if is_busy {
            continue;
        }
        due_hosts.push(name);
        if due_hosts.len() == free_slots {
            break;
        }
    }

    let next = if due_hosts.len() == free_slots {
        NextSearch::SameBatch
    } else if let Some((name, _)) = unsearched.next() {
        NextSearch::From(name.as_str())
    } else {
        NextSearch::FromStartAfterPause
    };
    DeviceSearch { due_hosts, next }
}

/// Stores the result of a check of a host's fence devices in its record, and journals each change. If the whole request
/// has failed, each level counts as having failed with that error.
fn record_device_check(
    state: &mut State,
    facts: &Facts,
    request: &Request,
    finished: Finished<&Outcome>,
    report: &mut Report,
) {
    let name = &request.host;
    // The check expects every device to report on. If the host has failed meanwhile, its device was right to report
    // off, so the result is dropped instead of being held against the device.
    let Some(host) = facts.hosts.get(name).filter(|host| host.is_alive()) else {
        return;
    };
    let Some(devices) = facts.devices.get(name) else {
        return;
    };
    let finished = finished.try_map(|outcome| outcome.try_as_devices_ref().cloned());
    let checks = finished.result.unwrap_or_else(|failure| {
        let failed = |level: &String| LevelCheck {
            level: level.clone(),
            power: Err(failure.message.clone()),
            outlets_off: Vec::new(),
            system_uuid: None,
            ceph: None,
            log: None,
            slowness: None,
        };
        devices.all_levels().map(failed).collect()
    });
    let record = state.stored.hosts.entry(name.clone()).or_default();
    let changes = record.record_check(facts, name, host, devices, &checks, finished.at);
    for change in changes {
        report.events.push(event_for_request(
            request,
            finished.at,
            EventKind::Device,
            change,
        ));
    }
    report.write_host(name, record);
}

/// Joins the responses of a command that concerned several hosts.
fn merge_responses(responses: Vec<(u64, Response)>) -> Vec<Answer> {
    let mut merged: BTreeMap<u64, Response> = BTreeMap::new();
    for (id, response) in responses {
        let response = match merged.remove(&id) {
            Some(earlier) => join_responses(earlier, response),
            None => response,
        };
        merged.insert(id, response);
    }
    merged
        .into_iter()
        .map(|(id, response)| Answer { id, response })
        .collect()
}

/// A command counts as done if it succeeded on any host. If all hosts refuse it, only the last refusal is reported.
fn join_responses(earlier: Response, later: Response) -> Response {
    match (earlier, later) {
        (Response::Done(first), Response::Done(next) | Response::Refused(next))
        | (Response::Refused(first), Response::Done(next)) => {
            Response::Done(format!("{first}\n{next}"))
        }
        (_, later) => later,
    }
}
