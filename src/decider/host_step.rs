//! Runs one step for one host: builds its case, applies commands, and advances its incident.
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;
use std::time::Duration;

use super::actions::Request;
use super::case::{Case, IncidentView, NovaView};
use super::census::Census;
use super::commands::{Command, Order, Response};
use super::eligibility::Tenancy;
use super::facts::{Decider, Facts, Heartbeat, Host, Storage};
use super::policy::Policy;
use super::records::{Incident, Phase, Verdict, Write};
use super::report::{Basis, Event, EventKind, HostReport, PREVIEWS_MAX, Preview, Report};
use super::state::State;
use super::timer::{Timer, seconds};
use super::turn::{Pace, Turn};
use super::watch::Watch;
use super::{incident, observing, orders, verdict};

/// How long `explain` waits for the host's instances to be listed.
const EXPLAIN_WAIT: Duration = seconds(3);

/// A bound on the wait for a previous leader, beyond twice the longest effect, in case the clock was set back.
const SETTLE_SLACK: Duration = seconds(60);

/// What all hosts of a step share.
pub(super) struct Context<'a> {
    pub(super) policy: &'a Policy,
    pub(super) facts: &'a Facts,
    /// The decider, with only those standbys that run on another, healthy host.
    pub(super) decider: Decider,
    pub(super) census: Census<'a>,
    pub(super) timer: Timer,
}

/// What the hosts of a step produce.
pub(super) struct Output {
    pub(super) actions: Vec<Request>,
    pub(super) report: Report,
    pub(super) responses: Vec<(u64, Response)>,
    pub(super) listing_interval: Duration,
}

pub(super) fn run(
    context: &Context<'_>,
    state: &mut State,
    (name, commands): (&str, &[&Command]),
    output: &mut Output,
) {
    let before = state.stored.incidents.remove(name);
    let mut incident = before.clone();
    let (watch, case) = prepare(context, state, name, incident.as_ref());
    let mut turn = Turn {
        finding: verdict::find(&case),
        case,
        timer: context.timer,
        watch,
        services: &state.services,
        requests: &mut state.requests,
        actions: &mut output.actions,
        events: Vec::new(),
        needs: Vec::new(),
        listing_interval: output.listing_interval,
    };
    observing::note_verdict(&mut turn, incident.as_ref());
    if incident.is_none() {
        incident = incident::open(&mut turn, state.stored.fleet.last_incident + 1);
        state.stored.fleet.last_incident += u64::from(incident.is_some());
    }
    for command in commands.iter().filter(|command| !is_explain(command)) {
        output
            .responses
            .push((command.id, obey(&mut turn, incident.as_mut(), command)));
    }
    let is_unsettled = turn
        .case
        .incident
        .as_ref()
        .is_some_and(|view| view.is_unsettled);
    turn.case.incident = incident
        .as_ref()
        .map(|incident| view(incident, is_unsettled));
    advance(&mut turn, incident.as_mut());
    explain(
        &mut turn,
        incident.as_ref(),
        commands,
        &mut output.responses,
    );
    if output.report.previews.len() < PREVIEWS_MAX {
        output.report.previews.extend(
            incident
                .as_ref()
                .and_then(|incident| preview(&turn, incident)),
        );
    }

    let Turn {
        case,
        finding,
        watch,
        events,
        listing_interval,
        ..
    } = turn;
    output.listing_interval = listing_interval;
    let report = &mut output.report;
    let is_open = incident.as_ref().is_some_and(|one| one.closed.is_none());
    if is_open || finding.verdict != Verdict::Healthy {
        report.verdicts.push((name.to_owned(), finding.verdict));
        let witnesses = case
            .peers
            .witnesses
            .iter()
            .map(|witness| witness.host.clone());
        report.relied_on.extend(witnesses.chain([name.to_owned()]));
    }
    let is_needed =
        is_open || finding.verdict != Verdict::Healthy || watch.explaining_since.is_some();
    let is_forgotten = !is_open && !context.facts.hosts.contains_key(name);
    if watch.explaining_since.is_some() {
        report.relied_on.insert(name.to_owned());
    }
    if is_needed && !is_forgotten && (is_open || incident.is_none()) {
        state.watches.insert(name.to_owned(), watch);
    }
    store(state, report, &case, (before, incident.as_ref()));
    journal(report, case, incident.map(|incident| incident.id), events);
}

fn advance(turn: &mut Turn<'_>, incident: Option<&mut Incident>) {
    let Some(incident) = incident else {
        return observing::gather(turn, None);
    };
    if incident.closed.is_none() {
        if incident.phase == Phase::Failed {
            observing::gather(turn, Some(incident));
        }
        incident::advance(turn, incident);
    }
    let needs = std::mem::take(&mut turn.needs);
    let needs = if incident.closed.is_some() {
        Vec::new()
    } else {
        needs
    };
    for need in needs.iter().filter(|need| !incident.needs.contains(need)) {
        turn.log(
            EventKind::NeedsOperator,
            format!("{}: {}", need.code, need.message),
        );
    }
    incident.needs = needs;
}

fn preview(turn: &Turn<'_>, incident: &Incident) -> Option<Preview> {
    let tenancy = turn
        .watch
        .survey()
        .and_then(|survey| turn.tenancy(&incident.host, survey));
    (incident.phase == Phase::Failed && incident.closed.is_none()).then(|| Preview {
        incident: incident.id,
        host: incident.host.clone(),
        at: turn.timer.now,
        assessment: turn.case.assess(),
        instances: tenancy.map_or(Vec::new(), |tenancy| tenancy.prospects(&turn.case.policy)),
    })
}

fn is_explain(command: &Command) -> bool {
    matches!(command.order, Order::Explain { .. })
}

fn obey(turn: &mut Turn<'_>, incident: Option<&mut Incident>, command: &Command) -> Response {
    let position = turn.events.len();
    match orders::apply(turn, incident, command) {
        Ok(done) => {
            let reason = if command.reason.is_empty() {
                String::new()
            } else {
                format!(" ({})", command.reason)
            };
            let message = format!("{}{reason}: {done}", command.by);
            turn.events.insert(position, (EventKind::Command, message));
            Response::Done(done)
        }
        Err(why) => Response::Refused(why),
    }
}

/// Answers `explain` once the benefit gate has its numbers, which for a healthy host takes a survey.
fn explain(
    turn: &mut Turn<'_>,
    incident: Option<&Incident>,
    commands: &[&Command],
    responses: &mut Vec<(u64, Response)>,
) {
    let since = turn.watch.explaining_since.take().unwrap_or(turn.timer.now);
    for command in commands.iter().filter(|command| is_explain(command)) {
        if turn.watch.survey.is_none()
            && turn.service().is_some()
            && turn.timer.age(since) < EXPLAIN_WAIT
        {
            turn.watch.explaining_since = Some(since);
            turn.poll_survey(Pace::URGENT, Vec::new(), Vec::new());
            continue;
        }
        let report = HostReport {
            host: turn.case.name.clone(),
            at: turn.timer.now,
            assessment: turn.case.assess(),
            incident: incident.cloned(),
        };
        responses.push((command.id, Response::Explanation(Box::new(report))));
    }
}

fn prepare(
    context: &Context<'_>,
    state: &mut State,
    name: &str,
    incident: Option<&Incident>,
) -> (Watch, Case) {
    let Context {
        policy,
        facts,
        timer,
        ..
    } = *context;
    let host = facts
        .hosts
        .get(name)
        .cloned()
        .unwrap_or_else(|| forgotten(incident, timer));
    let watch = state.watches.remove(name);
    let mut watch = watch.unwrap_or_else(|| Watch::new(timer.now, host.boot_id.clone()));
    watch.observe(&host, timer.now);
    let devices = facts.devices.get(name).cloned().unwrap_or_default();
    let record = state.stored.hosts.get(name).cloned().unwrap_or_default();
    let history = state.services.by_host.get(name);
    let survey = history.zip(watch.survey());
    let tenancy =
        survey.and_then(|(history, survey)| Tenancy::new(name, &history.service.host, survey));
    let survey_error = watch
        .survey
        .as_ref()
        .and_then(|survey| survey.result.as_ref().err());
    let level = devices
        .levels
        .iter()
        .find(|level| record.is_verified(level, &host));
    let power = level.and_then(|level| watch.power.get(level));
    let silent_since = match host.heartbeat {
        Heartbeat::Silent { since } => Some(since),
        _ => None,
    };
    let power = power.filter(|reading| silent_since.is_some_and(|since| reading.sent_at >= since));
    let case = Case {
        at: timer.now,
        policy: policy.clone(),
        decider: context.decider.clone(),
        name: name.to_owned(),
        peers: context.census.peers(name, &host),
        nova: NovaView {
            listing: state.services.listing,
            error: state
                .nova_error()
                .map(str::to_owned)
                .or(survey_error.map(ToString::to_string)),
            history: history.cloned(),
            other_report: state.services.other_report(name),
            targets: state.services.targets(name),
        },
        power: power.and_then(|reading| reading.result.clone().ok()),
        answered_at: watch.answered_at,
        stakes: tenancy.map(|tenancy| tenancy.stakes(policy)),
        kdump: watch.kdump_wait(&devices, incident),
        auto_since: state.stored.fleet.auto_since.get(&host.cluster).copied(),
        incident: incident.map(|incident| view(incident, is_unsettled(context, state, incident))),
        host,
        devices,
        record,
    };
    (watch, case)
}

/// Every effect is journalled under an incident first, so a previous leader can only be acting on one that it left.
fn is_unsettled(context: &Context<'_>, state: &State, incident: &Incident) -> bool {
    let timer = context.timer;
    let limit = 2 * context.policy.longest_effect() + SETTLE_SLACK;
    incident.id <= state.inherited
        && context
            .decider
            .lease
            .is_some_and(|lease| timer.now < lease.settled_at)
        && timer.held(state.started_at.unwrap_or(timer.now)) < limit
}

fn view(incident: &Incident, is_unsettled: bool) -> IncidentView {
    IncidentView {
        id: incident.id,
        failed_at: incident.failed_at,
        approval: incident.approval.clone(),
        has_forced_down: incident.has_forced_down,
        is_unsettled,
    }
}

/// Stands in for a host that `compute-ha forget` has removed.
fn forgotten(incident: Option<&Incident>, timer: Timer) -> Host {
    Host {
        read_at: timer.now,
        cluster: incident
            .map(|incident| incident.cluster.clone())
            .unwrap_or_default(),
        is_compute: true,
        domains: Vec::new(),
        roles: Vec::new(),
        heartbeat: Heartbeat::Unusable {
            reason: "forgotten".to_owned(),
        },
        excuse: None,
        is_agent_stopped: false,
        boot_id: None,
        system_uuid: None,
        storage: Storage::Unknown,
        gateways: Vec::new(),
        probes: Vec::new(),
    }
}

/// Puts the host's records back, and reports those that changed.
fn store(
    state: &mut State,
    report: &mut Report,
    case: &Case,
    (before, incident): (Option<Incident>, Option<&Incident>),
) {
    let record = state.stored.hosts.get(&case.name);
    if record.map_or(case.record != Default::default(), |record| {
        *record != case.record
    }) {
        state
            .stored
            .hosts
            .insert(case.name.clone(), case.record.clone());
        report
            .writes
            .push(Write::Host(case.name.clone(), case.record.clone()));
    }
    let Some(incident) = incident else { return };
    let write = Write::Incident(Box::new(incident.clone()));
    if before.as_ref() != Some(incident) {
        report.writes.push(write.clone());
    }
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
    report
        .events
        .extend(events.into_iter().map(|(kind, message)| Event {
            at,
            host: host.clone(),
            incident,
            kind,
            message,
            basis: Some(Arc::clone(&basis)),
        }));
}
