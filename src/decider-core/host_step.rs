//! Runs one step for one host: applies commands and advances its incident.

use std::sync::Arc;
use std::time::Duration;

use super::data::cloud::{Crash, Duplicates};
use super::data::commands::{Command, Order, Response};
use super::data::explanation::{HostReport, Preview};
use super::data::records::{HostRecord, Incident, Need, Write};
use super::data::states::{Phase, Verdict};
use super::data::timer::seconds;
use super::drain::{degradation, drain_order};
use super::guests::{crashes, duplicates};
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

/// How long a fence takes if its first device works.
const QUICK_FENCE: Duration = seconds(10);

/// The combined output of all hosts in one step.
pub(super) struct Output {
    pub(super) report: Report,
    pub(super) responses: Vec<(u64, Response)>,
    pub(super) listing_interval: Duration,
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
    let new_crashes: Vec<Crash> = state
        .new_crashes()
        .filter(|crash| crash.host == name)
        .cloned()
        .collect();
    let running_twice = state.duplicates.on(name);
    let (memory, case) = prepare_case(context, state, name, incident.as_mut(), &output.report);
    let is_inherited = incident
        .as_ref()
        .is_some_and(|incident| context.is_inherited(state, incident));

    // `HostInstances` borrows these copies, because the turn may change the originals.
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
        ),
        fleet: &mut state.stored.fleet,
        is_inherited,
        other_incidents: &state.stored.incidents,
        outbox: Outbox::new(&mut state.requests, output.listing_interval),
    };

    take_turn(
        &mut turn,
        &mut incident,
        running_twice,
        &new_crashes,
        commands,
        output,
    );
    let keeps_memory = add_to_report(&mut turn, incident.as_ref(), &mut output.report);
    if turn.outbox.has_powered_off() {
        output.report.powered_off.insert(name.to_owned());
    }
    output.listing_interval = turn.outbox.listing_interval();

    let Turn {
        case,
        memory,
        outbox,
        ..
    } = turn;
    let events = outbox.into_events();
    let is_known = incident.is_some() || context.facts.hosts.contains_key(name);
    if keeps_memory && is_known {
        state.host_memories.insert(name.to_owned(), memory);
    } else if is_known && case.record.has_work() {
        state.unfinished.push(name.to_owned());
    }
    let incident_id = incident.as_ref().map(|incident| incident.id);
    store_records(
        state,
        &mut output.report,
        &case,
        stored_incident.as_ref(),
        incident,
    );
    journal_events(&mut output.report, case, incident_id, events);
}

/// Builds the host's case, and corrects what a clock jump or an earlier release has left in its records.
fn prepare_case(
    context: &Context<'_>,
    state: &mut State,
    name: &str,
    incident: Option<&mut Incident>,
    report: &Report,
) -> (Box<HostMemory>, Case) {
    let (memory, mut case) = context.prepare(state, name, incident.as_deref());
    clock_jump::clamp_ledger(&mut case.record.ledger, context.timer.now);
    if let Some(incident) = incident {
        upgrade_maintenance_flag(incident, &mut case.record);
    }
    // Hosts that were fenced earlier in this step count against the hourly limit too.
    case.decider
        .powered_off
        .extend(report.powered_off.iter().cloned());
    (memory, case)
}

/// Does everything that may send a request or write to the journal.
fn take_turn(
    turn: &mut Turn<'_>,
    incident: &mut Option<Incident>,
    running_twice: Duplicates,
    new_crashes: &[Crash],
    commands: &[&Command],
    output: &mut Output,
) {
    turn.refresh(incident.as_ref());
    observing::note_verdict(turn, incident.as_ref());
    duplicates::track(turn, incident.as_ref(), running_twice);
    open_and_apply_commands(turn, incident, commands, output);
    turn.refresh(incident.as_ref());
    advance_incident(turn, incident.as_mut());
    handle_crashes(turn, incident.as_ref(), new_crashes);
    turn.send_connection_queries();
    answer_explain(turn, incident.as_ref(), commands, output);
}

/// Moves the mark of the decider's own maintenance from the drain, where release 0.4 stored it, to the host's record.
fn upgrade_maintenance_flag(incident: &mut Incident, record: &mut HostRecord) {
    if let Some(drain) = &mut incident.drain
        && drain.has_set_maintenance
    {
        drain.has_set_maintenance = false;
        record.has_maintenance = true;
    }
}

/// Opens an incident if the host's state calls for one, and applies the operator's commands, which may also open one.
fn open_and_apply_commands(
    turn: &mut Turn<'_>,
    incident: &mut Option<Incident>,
    commands: &[&Command],
    output: &mut Output,
) {
    let had_incident = incident.is_some();
    let next_id = turn.fleet.last_incident + 1;
    if !had_incident {
        *incident = phases::open(turn, next_id);
        if incident.is_none() {
            *incident = degradation::open(turn, next_id);
        }
    }
    let reboot = boots::poll_for_reboot(turn);
    if let Some(reboot) = reboot {
        phases::handle_reboot(turn, incident, next_id, reboot);
    }
    for command in commands.iter().filter(|command| !is_explain(command)) {
        let response = apply_command(turn, incident, next_id, command);
        output.responses.push((command.id, response));
    }
    if !had_incident && incident.is_some() {
        turn.fleet.last_incident += 1;
    }
}

/// Enters the host's newly crashed guests in its ledger, and restarts those that are due.
fn handle_crashes(turn: &mut Turn<'_>, incident: Option<&Incident>, new_crashes: &[Crash]) {
    // Every request carries the ID of the host's incident. If that incident has closed in this step, a restart would be
    // attributed to it, so crashes are not handled in this step.
    if incident.is_some_and(|incident| incident.closed.is_some()) {
        return;
    }
    // After a reboot, libvirt may report the guests of the old boot as crashed. Those are restarted as guests that the
    // reboot has stopped, so crashes are ignored until the reboot has been handled.
    if turn.has_new_boot() {
        return;
    }
    let is_in_maintenance = turn.case.host.is_in_maintenance();
    if turn.finding.verdict != Verdict::NotEvaluated || is_in_maintenance {
        crashes::enter(turn, incident, new_crashes);
    }
    if turn.finding.verdict == Verdict::Healthy || is_in_maintenance {
        crashes::advance(turn, incident);
    }
}

/// Adds the host to the report. Returns whether the host's `HostMemory` must be kept for the next step.
fn add_to_report(turn: &mut Turn<'_>, incident: Option<&Incident>, report: &mut Report) -> bool {
    let timer = turn.timer;
    turn.memory.drill_checks.expire(drill::CHECKS_KEPT, timer);
    turn.memory.drain_checks.expire(drill::CHECKS_KEPT, timer);

    let name = &turn.case.name;
    let memory = &turn.memory;
    let verdict = turn.finding.verdict;
    let is_open = incident.is_some_and(|incident| incident.closed.is_none());
    let is_troubled = is_open || verdict != Verdict::Healthy;
    if is_troubled {
        report.verdicts.push((name.clone(), verdict));
    }
    for (id, sighting) in memory.duplicates() {
        if sighting.is_journalled {
            report.duplicates.insert(id.clone());
        }
    }
    let needs_evidence = is_troubled || is_waiting(turn);
    if needs_evidence {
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

    // The host's memory is dropped when its incident closes.
    let has_closed = incident.is_some() && !is_open;
    let is_suspect = !memory.faulty_paths.is_empty() || memory.observed.service_down_at().is_some();
    !has_closed && (needs_evidence || is_suspect)
}

/// Whether the next step has something to continue on this host, even if it is healthy and has no incident.
fn is_waiting(turn: &Turn<'_>) -> bool {
    let memory = &turn.memory;
    let record = &turn.case.record;
    let has_stored_work = record.has_work() || record.is_abandoned;
    let awaits_agent = turn.case.host.is_late() || memory.observed.booted_at().is_some();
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
        Phase::Failed => grace::grace(&turn.case, turn.finding.verdict)
            .is_some_and(|grace| grace.remaining_seconds == 1),
        Phase::Fencing => turn.timer.age(incident.phase_since) < QUICK_FENCE,
        _ => false,
    }
}

/// Runs the phases of the host's incident, replaces its needs by those of this turn, and journals the new ones. For a
/// host without an incident, it only ends the decider's own maintenance and gathers evidence.
fn advance_incident(turn: &mut Turn<'_>, incident: Option<&mut Incident>) {
    let Some(incident) = incident else {
        let wants_maintenance = false;
        wanted::set_maintenance(turn, wants_maintenance);
        observing::gather_evidence(turn, None);
        return;
    };
    if incident.closed.is_none() {
        if incident.phase == Phase::Failed {
            failed::gather_for_incident(turn, incident);
        }
        phases::advance(turn, incident);
    }
    let mut needs = turn.take_needs();
    if incident.closed.is_some() {
        needs.clear();
    }
    turn.journal_waits();
    // Ignore `cause` in the comparison, because a `Need` stored by an earlier release has none.
    let was_raised_before = |need: &Need| {
        incident
            .needs
            .iter()
            .any(|earlier| earlier.code == need.code && earlier.message == need.message)
    };
    for need in needs.iter().filter(|need| !was_raised_before(need)) {
        let message = format!("{}: {}", need.code, need.message);
        turn.log(EventKind::NeedsOperator, message);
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
        Order::Drill(order) => return drill::apply_order(turn, command, order, incident, next_id),
        Order::Drain(order) => {
            return drain_order::start(turn, command, order, incident, next_id);
        }
        _ => {}
    }
    // The command's journal entry needs its result, but should appear before the entries that the command causes. The
    // current position is therefore noted, and the entry is inserted there afterwards.
    let position = turn.outbox.event_count();
    match orders::apply(turn, incident.as_mut(), command) {
        Ok(done) => {
            let message = format!("{}: {done}", command.author());
            turn.log_at(position, EventKind::Command, message);
            Response::Done(done)
        }
        Err(why) => Response::Refused(why),
    }
}

/// Answers `explain` commands once the data for the benefit gate is available. For a healthy host, a survey must be
/// requested first.
fn answer_explain(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    commands: &[&Command],
    output: &mut Output,
) {
    // `end` stops the timer of a waiting `explain`, and returns when it began. If a command must go on waiting, the
    // timer is started again below from that same time.
    let waiting_since = turn.memory.explain_checks.end().unwrap_or(turn.timer.now);
    for command in commands.iter().filter(|command| is_explain(command)) {
        let is_unchecked = turn.case.impact.is_some_and(|impact| impact.is_unchecked);
        let lacks_data = turn.memory.reads.last_survey().is_none() || is_unchecked;
        if lacks_data && turn.service().is_some() && turn.timer.age(waiting_since) < EXPLAIN_WAIT {
            turn.memory.explain_checks.begin(waiting_since);
            if is_unchecked {
                turn.poll_rights();
            } else {
                turn.poll_survey(Pace::URGENT);
            }
            continue;
        }
        let report = HostReport {
            host: turn.case.name.clone(),
            at: turn.timer.now,
            assessment: turn.case.assess(),
            incident: incident.cloned(),
        };
        output
            .responses
            .push((command.id, Response::Explanation(Box::new(report))));
    }
}

/// Writes the host's records back to the state, and reports those that changed.
fn store_records(
    state: &mut State,
    report: &mut Report,
    case: &Case,
    before: Option<&Incident>,
    incident: Option<Incident>,
) {
    let record = state.stored.hosts.get(&case.name);
    if *record.unwrap_or(&HostRecord::default()) != case.record {
        if case.record.is_fenced_or_abandoned() {
            state.fenced_or_abandoned.insert(case.name.clone());
        }
        state
            .stored
            .hosts
            .insert(case.name.clone(), case.record.clone());
        report.write_host(&case.name, &case.record);
    }
    let Some(incident) = incident else { return };
    for (id, instance) in &incident.instances {
        // Each downtime is reported once, by the step that first finds the guest running.
        let was_running = before
            .and_then(|before| before.instances.get(id))
            .is_some_and(|earlier| earlier.running_at.is_some());
        if !was_running {
            report.downtimes.extend(incident.downtime(instance));
        }
    }
    let has_changed = before != Some(&incident);
    let write = Write::Incident(Box::new(incident));
    if has_changed {
        report.writes.push(write.clone());
    }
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
