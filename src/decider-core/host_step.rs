//! Runs one step for one host: applies commands and advances its incident.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::data::commands::{Command, Order, Response};
use super::data::explanation::{HostReport, Preview};
use super::data::records::{HostRecord, Incident, Need, Write};
use super::data::states::{Phase, Verdict};
use super::data::timer::seconds;
use super::drain::{degradation, drain_order};
use super::guests::{connections, crashes, duplicates};
use super::host::{boots, observing, wanted};
use super::incident::{drill, failed, orders, phases};
use super::judge::case::Case;
use super::judge::context::Context;
use super::judge::verdict;
use super::memory::clock_jump;
use super::memory::state::State;
use super::report::{Basis, Event, EventKind, PREVIEWS_MAX, Report};
use super::survey::host_instances::{Fences, HostInstances};
use super::turn::{Pace, Turn};
use crate::judge::grace;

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

pub(super) fn run(
    context: &Context<'_>,
    state: &mut State,
    name: &str,
    commands: &[&Command],
    output: &mut Output,
) {
    let before = state.stored.incidents.remove(name);
    let mut incident = before.clone();
    if let Some(incident) = &mut incident {
        clock_jump::clamp(incident, context.timer.now);
    }
    let crashes = Vec::from_iter(state.new_crashes().filter(|one| one.host == name).cloned());
    let running_twice = state.duplicates.on(name);
    let (memory, mut case) = context.prepare(state, name, incident.as_ref());
    clock_jump::clamp_ledger(&mut case.record.ledger, context.timer.now);
    if let Some(drain) = incident.as_mut().and_then(|it| it.drain.as_mut()) {
        case.record.has_maintenance |= std::mem::take(&mut drain.has_set_maintenance);
    }
    case.decider
        .powered_off
        .extend(output.report.powered_off.iter().cloned());
    let is_inherited = incident
        .as_ref()
        .is_some_and(|it| context.is_inherited(state, it));
    let (preflight, hosting) = (memory.preflight(), case.host.hosting.clone());
    let survey = memory.survey().cloned();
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
        has_powered_off: false,
        waits: BTreeSet::new(),
        connection_queries: Vec::new(),
        other_incidents: &state.stored.incidents,
        requests: &mut state.requests,
        events: Vec::new(),
        needs: Vec::new(),
        listing_interval: output.listing_interval,
    };
    turn.refresh(incident.as_ref());
    observing::note_verdict(&mut turn, incident.as_ref());
    duplicates::track(&mut turn, incident.as_ref(), running_twice);
    let next_id = turn.fleet.last_incident + 1;
    if incident.is_none() {
        incident =
            phases::open(&mut turn, next_id).or_else(|| degradation::open(&mut turn, next_id));
    }
    if let Some(reboot) = boots::stopped_guests(&mut turn) {
        phases::resume(&mut turn, &mut incident, next_id, reboot);
    }
    for command in commands.iter().filter(|command| !is_explain(command)) {
        let response = apply_command(&mut turn, &mut incident, next_id, command);
        output.responses.push((command.id, response));
    }
    turn.fleet.last_incident += u64::from(before.is_none() && incident.is_some());
    turn.refresh(incident.as_ref());
    advance(&mut turn, incident.as_mut());
    // A request of this step would belong to an incident that has just closed.
    let has_closed = incident.as_ref().is_some_and(|it| it.closed.is_some());
    // After a reboot, libvirt may report the guests of the old boot as crashed.
    if !has_closed && !turn.has_new_boot() {
        let is_in_maintenance = turn.case.host.is_in_maintenance();
        if turn.finding.verdict != Verdict::NotEvaluated || is_in_maintenance {
            crashes::enter(&mut turn, incident.as_ref(), &crashes);
        }
        if turn.finding.verdict == Verdict::Healthy || is_in_maintenance {
            crashes::advance(&mut turn, incident.as_ref());
        }
    }
    connections::send_queries(&mut turn);
    explain(&mut turn, incident.as_ref(), commands, output);
    let is_watched = summarize(&mut turn, incident.as_ref(), &mut output.report);

    output
        .report
        .powered_off
        .extend(turn.has_powered_off.then(|| name.to_owned()));
    output.listing_interval = turn.listing_interval;
    let (case, memory, events, report) = (turn.case, turn.memory, turn.events, &mut output.report);
    let is_known = incident.is_some() || context.facts.hosts.contains_key(name);
    if is_watched && is_known {
        state.host_memories.insert(name.to_owned(), memory);
    } else if is_known && case.record.has_work() {
        state.unfinished.push(name.to_owned());
    }
    let id = incident.as_ref().map(|one| one.id);
    store(state, report, &case, before.as_ref(), incident);
    journal(report, case, id, events);
}

/// Adds the host to the report. Returns whether the host's `HostMemory` must be kept for the next step.
fn summarize(turn: &mut Turn<'_>, incident: Option<&Incident>, report: &mut Report) -> bool {
    let (name, verdict, timer) = (&turn.case.name, turn.finding.verdict, turn.timer);
    let is_open = incident.is_some_and(|one| one.closed.is_none());
    let is_troubled = is_open || verdict != Verdict::Healthy;
    if is_troubled {
        report.verdicts.push((name.clone(), verdict));
    }
    for checks in [
        &mut turn.memory.drill_since,
        &mut turn.memory.planning_since,
    ] {
        checks.take_if(|since| timer.age(*since) > drill::CHECKS_KEPT);
    }
    let (memory, record) = (&turn.memory, &turn.case.record);
    let checks = memory.explaining_since.or(memory.drill_since);
    let is_checking = checks.or(memory.planning_since).is_some();
    let is_waiting = record.has_work()
        || turn.case.host.is_late()
        || record.is_abandoned
        || memory.booted_at.is_some()
        || is_checking
        || !memory.duplicates.is_empty();
    let journalled = memory.duplicates.iter().filter(|(_, it)| it.is_journalled);
    report
        .duplicates
        .extend(journalled.map(|(id, _)| id.clone()));
    if is_troubled || is_waiting {
        let witnesses = turn.case.peers.witnesses.iter().map(|one| &one.host);
        report.relied_on.extend(witnesses.chain([name]).cloned());
    }
    report.is_time_critical |= is_time_critical(turn, incident);
    if report.previews.len() < PREVIEWS_MAX {
        report
            .previews
            .extend(incident.and_then(|one| preview(turn, one)));
    }
    // The host's memory is dropped when its incident closes.
    let is_suspect = !memory.faulty_paths.is_empty() || memory.service_down_at.is_some();
    (is_troubled || is_waiting || is_suspect) && (is_open || incident.is_none())
}

/// Whether a verdict, the end of a grace period or the confirmation of a fence is imminent.
fn is_time_critical(turn: &Turn<'_>, incident: Option<&Incident>) -> bool {
    let Some(incident) = incident else {
        return turn.case.host.is_late();
    };
    match incident.phase {
        Phase::Failed => grace::grace(&turn.case, turn.finding.verdict)
            .is_some_and(|it| it.remaining_seconds == 1),
        Phase::Fencing => turn.timer.age(incident.phase_since) < QUICK_FENCE,
        _ => false,
    }
}

fn advance(turn: &mut Turn<'_>, incident: Option<&mut Incident>) {
    let Some(incident) = incident else {
        wanted::set_maintenance(turn, false);
        observing::gather(turn, None);
        return;
    };
    if incident.closed.is_none() {
        if incident.phase == Phase::Failed {
            failed::gather(turn, incident);
        }
        phases::advance(turn, incident);
    }
    let mut needs = std::mem::take(&mut turn.needs);
    needs.retain(|_| incident.closed.is_none());
    let waits = std::mem::take(&mut turn.waits);
    for reason in turn.memory.waits.update(waits, turn.timer.now) {
        turn.log(EventKind::Wait, format!("waiting: {reason}"));
    }
    // Ignore `cause` in the comparison, because a `Need` stored by an earlier release has none.
    let is_known = |need: &Need| {
        let mut known = incident.needs.iter();
        known.any(|it| it.code == need.code && it.message == need.message)
    };
    for need in needs.iter().filter(|need| !is_known(need)) {
        let message = format!("{}: {}", need.code, need.message);
        turn.log(EventKind::NeedsOperator, message);
    }
    incident.needs = needs;
}

fn preview(turn: &Turn<'_>, incident: &Incident) -> Option<Preview> {
    (incident.phase == Phase::Failed && incident.closed.is_none()).then(|| Preview {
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

fn apply_command(
    turn: &mut Turn<'_>,
    incident: &mut Option<Incident>,
    next_id: u64,
    command: &Command,
) -> Response {
    match &command.order {
        Order::Drill(order) => return drill::order(turn, command, order, incident, next_id),
        Order::Drain(order) => {
            return drain_order::start(turn, command, order, incident, next_id);
        }
        _ => {}
    }
    let position = turn.events.len();
    match orders::apply(turn, incident.as_mut(), command) {
        Ok(done) => {
            let message = format!("{}: {done}", command.author());
            turn.events.insert(position, (EventKind::Command, message));
            Response::Done(done)
        }
        Err(why) => Response::Refused(why),
    }
}

/// Answers `explain` commands once the data for the benefit gate is available. For a healthy host, a survey must be
/// requested first.
fn explain(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    commands: &[&Command],
    output: &mut Output,
) {
    let since = turn
        .memory
        .explaining_since
        .take()
        .unwrap_or(turn.timer.now);
    for command in commands.iter().filter(|command| is_explain(command)) {
        let is_unchecked = turn.case.impact.is_some_and(|impact| impact.is_unchecked);
        if (turn.memory.survey.is_none() || is_unchecked)
            && turn.service().is_some()
            && turn.timer.age(since) < EXPLAIN_WAIT
        {
            turn.memory.explaining_since = Some(since);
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
fn store(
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
        let known = before.and_then(|it| it.instances.get(id));
        if known.is_none_or(|it| it.running_at.is_none()) {
            report.downtimes.extend(incident.downtime(instance));
        }
    }
    let has_changed = before != Some(&incident);
    let write = Write::Incident(Box::new(incident));
    report.writes.extend(has_changed.then(|| write.clone()));
    state.stored.apply(write);
}

fn journal(
    report: &mut Report,
    case: Case,
    incident: Option<u64>,
    events: Vec<(EventKind, String)>,
) {
    if events.is_empty() {
        return;
    }
    let (at, host, assessment) = (case.at, case.name.clone(), case.assess());
    let basis = Arc::new(Basis { case, assessment });
    let event = |(kind, message)| Event {
        at,
        host: host.clone(),
        incident,
        kind,
        message,
        basis: Some(Arc::clone(&basis)),
    };
    report.events.extend(events.into_iter().map(event));
}
