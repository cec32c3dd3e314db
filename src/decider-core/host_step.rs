//! Processes one host during one step of the decider. That is the host's *turn*.
//!
//! [`run`] takes the host's data out of the decider's state, lets [`take_turn`] decide what to do, and puts the data
//! back. Nothing is executed here: requests, journal entries and changed records are only collected, for the daemon to
//! commit and run after the step.
//!
//! A host has three kinds of data:
//!
//! - Its *record* and its incident, if one is open, are stored in the database.
//! - Its *memory* holds recent readings, and exists only in this process.
//! - Its *case* is rebuilt in each step. It is the evidence from which the verdict, such as `healthy`, is derived, and
//!   includes a working copy of the record.

use std::sync::Arc;
use std::time::Duration;

use super::data::cloud::{Crash, Duplicates};
use super::data::commands::{Command, Order, Response};
use super::data::explanation::{HostReport, Preview};
use super::data::records::{HostRecord, Incident, Write};
use super::data::states::{Phase, Verdict};
use super::data::timer::seconds;
use super::drain::{degradation, drain_order};
use super::guests::{crashes, duplicates, strays};
use super::host::{boots, observing, wanted};
use super::incident::{drill, failed, orders, phases};
use super::judge::case::Case;
use super::judge::context::Context;
use super::judge::grace;
use super::judge::verdict;
use super::memory::clock_jump;
use super::memory::host_memory::HostMemory;
use super::memory::state::State;
use super::report::{Basis, Event, EventKind, PREVIEWS_MAX, Report};
use super::survey::host_instances::{Fences, HostInstances};
use super::turn::{Outbox, Pace, Turn};

/// How long `explain` waits for the listing of the host's instances and for the permission test.
const EXPLAIN_WAIT: Duration = seconds(6);

/// How long a fence takes if its first device works. Steps follow each other faster during that time.
const QUICK_FENCE: Duration = seconds(10);

/// The combined output of all hosts in one step.
pub(super) struct Output {
    pub(super) report: Report,
    /// The responses to operators' commands, each with the command's ID.
    pub(super) responses: Vec<(u64, Response)>,
    /// The shortest interval at which any host needs Nova's service list.
    pub(super) listing_interval: Duration,
}

/// What the reads for the whole fleet have found about one host's guests.
struct GuestProblems {
    /// The guests that also run on another host.
    duplicates: Duplicates,
    /// The crashes that no earlier turn has handled.
    new_crashes: Vec<Crash>,
}

impl GuestProblems {
    fn on_host(state: &State, name: &str) -> GuestProblems {
        GuestProblems {
            duplicates: state.duplicates.on_host(name),
            new_crashes: state.new_crashes_on(name).cloned().collect(),
        }
    }
}

/// Processes one host: updates its verdict, applies its commands, advances its incident, and stores the result.
pub(super) fn run(
    context: &Context<'_>,
    state: &mut State,
    name: &str,
    commands: &[&Command],
    output: &mut Output,
) {
    // The turn works on a copy of the incident, so that only a changed one is written to the database.
    let stored_incident = state.stored.incidents.remove(name);
    let mut incident = stored_incident.clone();
    if let Some(incident) = &mut incident {
        clock_jump::clamp(incident, context.timer.now);
    }
    let guest_problems = GuestProblems::on_host(state, name);
    let (memory, case) = prepare_case(context, state, name, incident.as_ref(), &output.report);
    // An incident is inherited while a request of the previous leader for it may still be running.
    let is_inherited = incident
        .as_ref()
        .is_some_and(|incident| context.is_inherited(state, incident));

    // An alarm becomes the incident that its host gets next, so that the operator follows one incident.
    let alarm = state.stored.alarms.get(name);
    let next_id = alarm.map_or(state.stored.fleet.last_incident + 1, |alarm| alarm.id);

    // `HostInstances` is a view of the last survey of the host's instances, and of the test of the decider's
    // permissions (`preflight`). It borrows these copies, because the turn may change the originals.
    let preflight = memory.reads.preflight();
    let hosting = case.host.hosting.clone();
    let survey = memory.reads.survey().cloned();
    let fences = Fences {
        records: &state.stored.hosts,
        incidents: &state.stored.incidents,
    };
    let mut turn = Turn {
        finding: verdict::find(&case),
        case,
        timer: context.timer,
        memory,
        facts: context.facts,
        services: &state.services,
        surveyed: HostInstances::new(
            name,
            &hosting,
            survey.as_deref(),
            preflight.as_deref(),
            context.policy,
            &state.services,
            fences,
        )
        .map(|surveyed| HostInstances {
            incident: stored_incident.as_ref(),
            ..surveyed
        }),
        fleet: &mut state.stored.fleet,
        is_inherited,
        last_inherited_incident: state.last_inherited_incident,
        stored_incident: stored_incident.as_ref(),
        other_incidents: &state.stored.incidents,
        outbox: Outbox::new(&mut state.requests, output.listing_interval),
    };

    take_turn(
        &mut turn,
        &mut incident,
        next_id,
        guest_problems,
        commands,
        output,
    );
    add_to_report(&mut turn, incident.as_ref(), &mut output.report);
    output.listing_interval = turn.outbox.listing_interval();
    let is_memory_needed = is_memory_needed(&turn, incident.as_ref());

    // Taking the turn apart ends its borrow of `state`, so that the host's data can be put back.
    let Turn {
        case,
        memory,
        outbox,
        ..
    } = turn;
    let events = outbox.into_events();

    // A host that is entered in `host_memories` or in `unfinished` gets a turn in the next step.
    let host_exists = incident.is_some() || context.facts.hosts.contains_key(name);
    if host_exists && is_memory_needed {
        state.host_memories.insert(name.to_owned(), memory);
    } else if host_exists && case.record.has_work() {
        state.hosts_with_work.push(name.to_owned());
    }

    // Store what has changed, and have the report commit it.
    let incident_id = incident.as_ref().map(|incident| incident.id);
    store_host_record(state, &mut output.report, &case);
    if let Some(incident) = incident {
        let before = stored_incident.as_ref();
        store_incident(state, &mut output.report, before, incident);
    }
    journal_events(&mut output.report, case, incident_id, events);
}

/// Builds the host's case, and corrects what a clock jump has left in its records.
fn prepare_case(
    context: &Context<'_>,
    state: &mut State,
    name: &str,
    incident: Option<&Incident>,
    report: &Report,
) -> (Box<HostMemory>, Case) {
    let (memory, mut case) = context.build_case(state, name, incident);
    clock_jump::clamp_ledger(&mut case.record.ledger, context.timer.now);
    // Hosts that were fenced earlier in this step, or by another leader, count against the hourly limit too.
    case.decider
        .powered_off
        .extend(state.stored.fleet.power_offs.keys().cloned());
    case.decider
        .fenced_copies
        .extend(report.fenced_copies.iter().cloned());
    (memory, case)
}

/// Does everything that may send a request or write to the journal.
fn take_turn(
    turn: &mut Turn<'_>,
    incident: &mut Option<Incident>,
    next_id: u64,
    guest_problems: GuestProblems,
    commands: &[&Command],
    output: &mut Output,
) {
    // Take in the evidence. The case has a summary of the incident, which is renewed below after it may have changed.
    turn.copy_incident_to_case(incident.as_ref());
    observing::note_verdict(turn, incident.as_ref());
    duplicates::track(turn, incident.as_ref(), guest_problems.duplicates);
    strays::track(turn, incident.as_ref());

    // A failure, a reboot or a command may each open an incident. A host has at most one, so they share one new ID.
    let had_incident = incident.is_some();
    open_incident_if_needed(turn, incident, next_id);
    for command in commands.iter().filter(|command| !is_explain(command)) {
        let response = apply_command(turn, incident, next_id, command);
        output.responses.push((command.id, response));
    }
    if !had_incident && incident.is_some() {
        turn.fleet.last_incident = turn.fleet.last_incident.max(next_id);
    }
    turn.copy_incident_to_case(incident.as_ref());

    match incident.as_mut() {
        Some(incident) => advance_incident(turn, incident),
        None => watch_host_without_incident(turn),
    }
    handle_crashes(turn, incident.as_ref(), &guest_problems.new_crashes);
    turn.send_connection_queries();

    // `explain` comes last, so that it shows the result of this turn.
    answer_explain(turn, incident.as_ref(), commands, output);
    expire_command_checks(turn);
}

/// Opens an incident with the ID `next_id` if the host has failed, has lost a storage path, or has rebooted. If it has
/// an incident already, a reboot is recorded in that one.
fn open_incident_if_needed(turn: &mut Turn<'_>, incident: &mut Option<Incident>, next_id: u64) {
    if incident.is_none() {
        *incident = phases::open(turn, next_id);
    }
    if incident.is_none() {
        *incident = degradation::open(turn, next_id);
    }
    if let Some(reboot) = boots::poll_for_reboot(turn) {
        phases::handle_reboot(turn, incident, next_id, reboot);
    }
}

/// Ends any maintenance that the decider has started, and reads what a verdict about the host may need.
fn watch_host_without_incident(turn: &mut Turn<'_>) {
    wanted::end_maintenance(turn);
    observing::gather_evidence(turn, None);
}

/// Stops waiting for the checks of a `drill` or `drain` command that the operator has not repeated in time.
fn expire_command_checks(turn: &mut Turn<'_>) {
    let timer = turn.timer;
    turn.memory.drill_checks.expire(drill::CHECKS_KEPT, timer);
    turn.memory.drain_checks.expire(drill::CHECKS_KEPT, timer);
}

/// Records the host's newly crashed guests as waiting for a restart, and restarts those that are due.
fn handle_crashes(turn: &mut Turn<'_>, incident: Option<&Incident>, new_crashes: &[Crash]) {
    // Every request carries the ID of the host's incident. If that incident has closed in this step, a restart would be
    // attributed to it, so crashes are not handled in this step.
    if incident.is_some_and(|incident| incident.closed.is_some()) {
        return;
    }
    // After a reboot, libvirt may report the guests of the old boot as crashed. Those are restarted as guests that the
    // reboot has stopped, so crashes are ignored until the reboot has been handled.
    if turn.has_unhandled_reboot() {
        return;
    }
    let is_in_maintenance = turn.case.host.is_in_maintenance();
    let is_evaluated = turn.finding.verdict != Verdict::NotEvaluated;
    if !is_evaluated && !is_in_maintenance {
        return;
    }
    crashes::record_new(turn, incident, new_crashes);
    // The start itself decides whether a maintenance or lost storage delays it. A fenced host must be healthy first.
    let is_unfenced = incident
        .is_none_or(|incident| incident.phase != Phase::Fencing && incident.fenced_at.is_none());
    let is_healthy = turn.finding.verdict == Verdict::Healthy;
    if is_healthy || is_in_maintenance || (turn.case.host.is_alive() && is_unfenced) {
        crashes::advance_restarts(turn, incident);
    }
}

/// Adds what the daemon must know about the host to the step's report.
fn add_to_report(turn: &mut Turn<'_>, incident: Option<&Incident>, report: &mut Report) {
    let name = &turn.case.name;
    let is_troubled = is_troubled(turn, incident);
    if is_troubled {
        report.verdicts.push((name.clone(), turn.finding.verdict));
    }
    for (id, sighting) in turn.memory.duplicates() {
        if sighting.is_journalled {
            report.duplicates.insert(id.clone());
        }
    }
    if is_troubled || has_unfinished_work(turn) {
        // The next step needs current readings of this host, and of those that still reach the storage it has lost.
        for witness in &turn.case.peers.witnesses {
            report.relied_on.insert(witness.host.clone());
        }
        report.relied_on.insert(name.clone());
    }
    if is_time_critical(turn, incident) {
        report.is_time_critical = true;
    }
    if report.previews.len() < PREVIEWS_MAX
        && let Some(incident) = incident
    {
        report.previews.extend(build_preview(turn, incident));
    }
    if turn.outbox.has_powered_off() && turn.case.has_second_copy() {
        report.fenced_copies.insert(name.clone());
    } else if turn.outbox.has_powered_off() {
        report.powered_off.insert(name.clone());
        turn.fleet.power_offs.insert(name.clone(), turn.timer.now);
    }
}

/// Whether the host's memory must be kept for the next step. It is always dropped when an incident closes.
fn is_memory_needed(turn: &Turn<'_>, incident: Option<&Incident>) -> bool {
    if let Some(incident) = incident {
        return incident.closed.is_none();
    }
    let is_healthy = turn.finding.verdict == Verdict::Healthy;
    let has_faulty_path = !turn.memory.faulty_paths.is_empty();
    let was_service_down = turn.memory.observed.service_down_at().is_some();
    !is_healthy || has_faulty_path || was_service_down || has_unfinished_work(turn)
}

/// Whether the host has an open incident, or any verdict but `healthy`.
fn is_troubled(turn: &Turn<'_>, incident: Option<&Incident>) -> bool {
    let has_open_incident = incident.is_some_and(|incident| incident.closed.is_none());
    has_open_incident || turn.finding.verdict != Verdict::Healthy
}

/// Whether the next step has something to continue on this host, even if it is healthy and has no incident.
fn has_unfinished_work(turn: &Turn<'_>) -> bool {
    let memory = &turn.memory;
    let record = &turn.case.record;
    let has_stored_work = record.has_work() || record.is_abandoned;
    // The agent has just missed a heartbeat, or has yet to list its guests after a reboot.
    let awaits_agent = turn.case.host.is_late() || memory.observed.new_boot_seen_at().is_some();
    let is_checking_for_command = memory.explain_checks.are_running()
        || memory.drill_checks.are_running()
        || memory.drain_checks.are_running();
    has_stored_work || awaits_agent || is_checking_for_command || !memory.duplicates().is_empty()
}

/// Whether a verdict, the end of a grace period or the confirmation of a fence is imminent.
fn is_time_critical(turn: &Turn<'_>, incident: Option<&Incident>) -> bool {
    let Some(incident) = incident else {
        return turn.case.host.is_late();
    };
    match incident.phase {
        Phase::Failed => {
            // The grace period is the wait between a failure and its fence. Only its last second is critical.
            let grace_period = grace::grace(&turn.case, turn.finding.verdict);
            grace_period.is_some_and(|period| period.remaining_seconds == 1)
        }
        Phase::Fencing => turn.timer.age(incident.phase_since) < QUICK_FENCE,
        _ => false,
    }
}

/// Runs the phases of the host's incident, and records what it waits for.
fn advance_incident(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.closed.is_none() {
        if incident.phase == Phase::Failed {
            failed::gather_for_incident(turn, incident);
        }
        phases::advance(turn, incident);
    }
    turn.journal_waits();
    replace_needs(turn, incident);
}

/// Replaces the incident's needs (the problems that an operator must solve) by those that this turn has raised, and
/// journals the new ones. A closed incident has none.
fn replace_needs(turn: &mut Turn<'_>, incident: &mut Incident) {
    let mut needs = turn.take_needs();
    if incident.closed.is_some() {
        needs.clear();
    }
    let journalled = &mut turn.memory.journalled;
    for need in journalled.note_needs(&incident.needs, &needs, turn.timer.now) {
        let message = format!("{}: {}", need.code, need.message);
        turn.journal(EventKind::NeedsOperator, message);
    }
    incident.needs = needs;
}

/// Describes the assessment and the instances of a host whose incident is open and in the phase `failed`.
fn build_preview(turn: &Turn<'_>, incident: &Incident) -> Option<Preview> {
    if incident.phase != Phase::Failed || incident.closed.is_some() {
        return None;
    }
    Some(Preview {
        incident: incident.id,
        host: incident.host.clone(),
        at: turn.timer.now,
        assessment: turn.case.assess(),
        instances: turn
            .host_instances()
            .map_or(Vec::new(), HostInstances::prospects),
    })
}

fn is_explain(command: &Command) -> bool {
    matches!(command.order, Order::Explain { .. })
}

/// Applies an operator's command other than `explain`. If it opens an incident, that gets the ID `next_id`.
fn apply_command(
    turn: &mut Turn<'_>,
    incident: &mut Option<Incident>,
    next_id: u64,
    command: &Command,
) -> Response {
    match &command.order {
        Order::Drill(order) => drill::apply_order(turn, command, order, incident, next_id),
        Order::Drain(order) => drain_order::start(turn, command, order, incident, next_id),
        _ => apply_and_journal(turn, incident.as_mut(), command),
    }
}

/// Applies a command that cannot open an incident, and journals it unless it is refused.
fn apply_and_journal(
    turn: &mut Turn<'_>,
    incident: Option<&mut Incident>,
    command: &Command,
) -> Response {
    // The command's journal entry needs its result, but should appear before the entries that the command causes. The
    // current position is therefore noted, and the entry is inserted there afterwards.
    let position = turn.outbox.event_count();
    match orders::apply(turn, incident, command) {
        Ok(done) => {
            let message = format!("{}: {done}", command.author());
            turn.journal_at(position, EventKind::Command, message);
            turn.memory.journalled.on_command(turn.timer.now);
            Response::Done(done)
        }
        Err(why) => Response::Refused(why),
    }
}

/// Answers `explain` commands. The answer says what a fence would do to the host's instances, which for a healthy host
/// must be read from Nova first. A command then stays unanswered for up to `EXPLAIN_WAIT`, and later steps see it
/// again.
fn answer_explain(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    commands: &[&Command],
    output: &mut Output,
) {
    let waiting_since = turn
        .memory
        .explain_checks
        .started_at()
        .unwrap_or(turn.timer.now);
    // The timer is stopped first, and is started again with its old time if a command still has to wait. So it does
    // not keep running once no command is left.
    turn.memory.explain_checks.stop();

    for command in commands.iter().filter(|command| is_explain(command)) {
        let are_rights_untested = turn.case.impact.is_some_and(|impact| impact.is_unchecked);
        let lacks_data = turn.memory.reads.last_survey().is_none() || are_rights_untested;
        let can_wait = turn.service().is_some() && turn.timer.age(waiting_since) < EXPLAIN_WAIT;
        if lacks_data && can_wait {
            turn.memory.explain_checks.start(waiting_since);
            if are_rights_untested {
                turn.poll_rights();
            } else {
                turn.poll_survey(Pace::URGENT);
            }
        } else {
            output
                .responses
                .push((command.id, explanation(turn, incident)));
        }
    }
}

fn explanation(turn: &Turn<'_>, incident: Option<&Incident>) -> Response {
    Response::Explanation(Box::new(HostReport {
        host: turn.case.name.clone(),
        at: turn.timer.now,
        assessment: turn.case.assess(),
        incident: incident.cloned(),
    }))
}

/// If the turn has changed the host's record, writes it to the state and has the report commit it.
fn store_host_record(state: &mut State, report: &mut Report, case: &Case) {
    let stored_record = state.stored.hosts.get(&case.name);
    let is_unchanged = match stored_record {
        Some(record) => *record == case.record,
        None => case.record == HostRecord::default(),
    };
    if is_unchanged {
        return;
    }
    if case.record.is_fenced_or_abandoned() {
        state.fenced_or_abandoned.insert(case.name.clone());
    }
    state
        .stored
        .hosts
        .insert(case.name.clone(), case.record.clone());
    report.write_host(&case.name, &case.record);
}

/// Puts the incident back into the state unless it is closed. Has the report commit it if it differs from `before`.
fn store_incident(
    state: &mut State,
    report: &mut Report,
    before: Option<&Incident>,
    incident: Incident,
) {
    let has_changed = before != Some(&incident);
    let write = Write::Incident(Box::new(incident));
    if has_changed {
        report.writes.push(write.clone());
    }
    // This inserts an open incident, and removes a closed one.
    state.stored.apply(write);
}

/// Adds the turn's journal entries to the report. They share one copy of the case and its assessment.
fn journal_events(
    report: &mut Report,
    case: Case,
    incident: Option<u64>,
    events: Vec<(EventKind, String)>,
) {
    if events.is_empty() {
        return;
    }
    let assessment = case.assess();
    let basis = Arc::new(Basis { case, assessment });
    for (kind, message) in events {
        report.events.push(Event {
            at: basis.case.at,
            host: basis.case.name.clone(),
            incident,
            kind,
            message,
            basis: Some(Arc::clone(&basis)),
        });
    }
}
