//! Renders an incident's page: its progress, pending decisions, instances, gates and timeline.
//!
//! The decider's messages are not translated and can contain names chosen by tenants.
//!
//! String literals such as `step-fenced` are keys of translated messages.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;

use ha_decider::journal::Entry;
use ha_decider_core::outages::OutageState;
use ha_decider_core::{Assessment, Ending, EventKind, Incident, InstanceState, Phase, Verdict};
use ha_model::UtcTime;
use ha_status::i18n::tr;
use ha_support::text::{printable, sanitize};
use maud::{Html, html};

use super::commands;
use super::details::{AffectedInstance, Details, EVACUABLE, REPORTED};
use super::summary::{Tone, badge, decider_status, elapsed, label, situation, title};
use crate::dashboard::context::Context;
use crate::dashboard::failover_cache::Failover;
use crate::dashboard::layout::{self, host_link, table, time_of_day, timestamp, with_code};
use crate::dashboard::outages::instance_link;
use crate::incident_instances::STAYED;
use crate::incident_story;

/// Maximum number of instances in the table. The API returns all of them.
const INSTANCES_MAX: usize = 500;

/// Maximum number of entries shown from the start of a timeline, and likewise from its end. A timeline keeps growing
/// while a fence is being retried. The API returns all entries.
const ENTRIES_MAX: usize = 500;

/// The length of a full UUID, and the length of the abbreviated form that the timeline shows.
const UUID_LENGTH: usize = 36;
const SHORT_UUID_LENGTH: usize = 8;

/// The CSS classes that colour a state. The style sheet names them after the host states of the same colour.
const SUCCESS_CLASS: &str = "reachable";
const IN_PROGRESS_CLASS: &str = "silent";
const NEUTRAL_CLASS: &str = "unknown";
const PROBLEM_CLASS: &str = "lost";

pub(super) fn page(cx: Context, details: &Details) -> Html {
    let Details {
        failover, incident, ..
    } = details;
    let title = title(cx, incident);
    let main = html! {
        h1 { (title) " " (badge(cx, incident)) }
        @if incident.closed.is_none() { (decider_status(cx, failover)) }
        section .card.situation.(Tone::of(incident).card_class()) {
            p .headline { (situation(cx, failover, incident)) }
            (render_facts(cx, details))
        }
        (render_steps(cx, incident))
        (render_decisions(cx, incident))
        div .columns {
            div {
                (render_instance_table(cx, details))
                // Gates apply only to fencing, and a drain or an alarm fences nothing.
                @if !incident.is_drain() && !incident.is_alarm() {
                    @if let Some((at, assessment)) = &details.assessment {
                        (render_gates(cx, details, *at, assessment))
                    }
                }
            }
            (render_timeline(cx, details))
        }
    };
    layout::page_at(cx, failover.now, None, &title, &main)
}

/// Renders the page for an unknown incident ID.
pub(super) fn unknown(cx: Context, failover: &Failover, id: &str) -> Html {
    let title = tr!(cx.language, "incident-not-found", id = printable(id));
    let main = html! {
        h1 { (title) }
        p { (cx.text("incident-not-found-detail")) " " a href=(cx.url("incidents")) { (cx.text("incident-list-all")) } }
    };
    layout::page_at(cx, failover.now, None, &title, &main)
}

/// Renders the evidence of the failure, the host, the start time, the grace period and any approval.
fn render_facts(cx: Context, details: &Details) -> Html {
    let incident = &details.incident;
    let assessment = details
        .assessment
        .as_ref()
        .map(|(_, assessment)| assessment);
    let grace = assessment.and_then(|assessment| assessment.grace.as_ref());
    let start_key = match origin_of(incident) {
        Origin::Failure => "incident-failed-at",
        Origin::Drill | Origin::Drain => "incident-started-at",
    };
    html! {
        @if let Some(closure) = &incident.closed && closure.ending == Ending::Abandoned {
            p lang="en" { (with_code(&closure.message)) }
        }
        @if let Some(assessment) = assessment {
            p { (tr!(cx.language, "incident-evidence", evidence = sanitize(&assessment.evidence))) }
        }
        ul .facts {
            li { (cx.text("incident-host")) " " (host_link(cx, &printable(&incident.host))) }
            @if !incident.cluster.is_empty() {
                li { (tr!(cx.language, "host-cluster", cluster = printable(&incident.cluster))) }
            }
            li { (cx.text(start_key)) " " (timestamp(incident.began_at())) }
            @if let Some(grace) = grace {
                li {
                    (tr!(cx.language, "incident-grace", seconds = grace.seconds))
                    @if !grace.detail.is_empty() { " (" (sanitize(&grace.detail)) ")" }
                }
            }
            @if let Some(approval) = &incident.approval {
                li {
                    (tr!(cx.language, "incident-approved", user = printable(&approval.by))) " " (timestamp(approval.until))
                }
            }
        }
    }
}

/// How an incident started. A drill and a drain start without a failure.
enum Origin {
    Failure,
    Drill,
    Drain,
}

fn origin_of(incident: &Incident) -> Origin {
    if incident.drill.is_some() {
        Origin::Drill
    } else if incident.is_drain() {
        Origin::Drain
    } else {
        Origin::Failure
    }
}

/// Renders the steps from the failure to the closure, with the time of each completed step.
fn render_steps(cx: Context, incident: &Incident) -> Html {
    let start_key = match origin_of(incident) {
        Origin::Failure => "step-failed",
        Origin::Drill => "step-drill",
        Origin::Drain => "step-opened",
    };
    html! {
        ol .steps aria-label=(cx.text("column-progress")) {
            li .done { strong { (cx.text(start_key)) } (time_of_day(incident.began_at())) }
            @for step in steps_after_start(incident) {
                li .done[step.completed_at.is_some()] {
                    strong { (cx.text(step.label_key)) }
                    @match step.completed_at {
                        Some(at) => (tr!(cx.language, "step-after", age = elapsed(incident, at))),
                        None => (cx.text("step-pending")),
                    }
                }
            }
        }
    }
}

/// One entry in the list that shows an incident's progress.
struct Step {
    label_key: &'static str,
    completed_at: Option<UtcTime>,
}

impl Step {
    fn new(label_key: &'static str, completed_at: Option<UtcTime>) -> Self {
        Step {
            label_key,
            completed_at,
        }
    }
}

fn steps_after_start(incident: &Incident) -> Vec<Step> {
    let mut steps = match &incident.drain {
        Some(drain) if incident.is_drain() => vec![
            Step::new("step-draining", drain.started_at),
            Step::new("step-drained", drain.drained_at),
        ],
        _ if incident.is_alarm() => vec![Step::new("step-detected", Some(incident.opened_at))],
        _ => failover_steps(incident),
    };
    let closed_at = incident.closed.as_ref().map(|closure| closure.at);
    steps.push(Step::new("step-closed", closed_at));
    if closed_at.is_some() {
        // A closed incident will never complete its remaining steps.
        steps.retain(|step| step.completed_at.is_some());
    }
    steps
}

/// Returns the steps of a failure or a drill, between its start and its closure.
fn failover_steps(incident: &Incident) -> Vec<Step> {
    let mut steps = Vec::new();
    if incident.verdict == Verdict::Rebooted {
        return steps;
    }
    // A drill is ordered by an operator, so there is nothing to detect.
    if incident.drill.is_none() {
        steps.push(Step::new("step-detected", Some(incident.opened_at)));
    }
    if is_fence_expected_or_done(incident) {
        steps.push(Step::new("step-fenced", incident.fenced_at));
        steps.push(Step::new("step-recovered", recovered_at(incident)));
    } else {
        if incident.would_fence_at.is_some() {
            steps.push(Step::new("step-would-fence", incident.would_fence_at));
        }
        steps.push(Step::new("step-returned", incident.returned_at));
    }
    steps
}

fn is_fence_expected_or_done(incident: &Incident) -> bool {
    let is_failover_running = !matches!(incident.phase, Phase::Failed | Phase::Releasing);
    if is_failover_running || incident.fenced_at.is_some() {
        return true;
    }
    let has_returned_by_itself = incident.returned_at.is_some();
    // In `observe` mode, the decider only records when it would have fenced the host.
    let is_only_observed = incident.would_fence_at.is_some();
    !has_returned_by_itself && !is_only_observed
}

/// Returns when the last instance was recovered, or `None` unless all evacuable instances are recovered.
fn recovered_at(incident: &Incident) -> Option<UtcTime> {
    use InstanceState::{Deleted, Ineligible, OptedOut, Recovered};
    let mut last = None;
    for instance in incident.instances.values() {
        match instance.state {
            // These instances are not evacuated, so the recovery does not wait for them.
            Deleted | Ineligible | OptedOut => {}
            Recovered => last = last.max(Some(instance.since)),
            _ => return None,
        }
    }
    last
}

/// Renders the pending operator decisions and their commands.
fn render_decisions(cx: Context, incident: &Incident) -> Html {
    let commands = commands::pending(incident);
    // `needs` lists the matters for which the decider waits for an operator.
    let heading_key = if incident.needs.is_empty() {
        "incident-next"
    } else {
        "incident-needs"
    };
    html! {
        @if !commands.is_empty() {
            section #decisions .decisions {
                h2 { (cx.text(heading_key)) }
                @for need in &incident.needs {
                    p { strong { (label(cx, "need", need.code.as_str())) } " " (with_code(&need.message)) }
                }
                dl {
                    @for command in &commands {
                        dt { code translate="no" { (command.command) } }
                        dd { (cx.text(command.key)) }
                    }
                }
            }
        }
    }
}

fn render_instance_table(cx: Context, details: &Details) -> Html {
    let mut instances: Vec<_> = details.instances.iter().collect();
    // Instances with a problem come first, so that they stay in the table if it is truncated.
    instances.sort_by_key(|instance| Reverse(instance_class(instance) == PROBLEM_CLASS));
    let count = instances.len() + details.instances_omitted;
    instances.truncate(INSTANCES_MAX);
    let rows = html! {
        @for instance in &instances { (render_instance_row(cx, &details.incident, instance)) }
    };
    let caption = if instances.len() < count {
        tr!(
            cx.language,
            "incident-instances-truncated",
            shown = instances.len(),
            count = count
        )
    } else {
        tr!(cx.language, "host-instances", count = count)
    };
    let columns = [
        "column-name",
        "column-state",
        "column-detail",
        "column-state-after",
    ];
    html! { @if count > 0 { div #instances { (table(cx, &caption, &columns, &rows)) } p .faint { (cx.text("outage-boot")) } } }
}

fn render_instance_row(cx: Context, incident: &Incident, instance: &AffectedInstance) -> Html {
    html! {
        tr {
            th scope="row" translate="no" title=(printable(&instance.id)) {
                (instance_link(cx, &instance.id, &instance.name)) " " code .faint { (printable(abbreviate_uuid(&instance.id))) }
                @if let Some(project) = instance.project_name.as_ref().or(instance.project.as_ref()) {
                    br; span .faint { (printable(project)) }
                }
            }
            td { span .badge.(instance_class(instance)) { (label(cx, "evacuation", instance.state)) } }
            td .text {
                (with_code(&instance.detail))
                @if !instance.detail.is_empty() && !instance.outcome_words.is_empty() { "; " }
                (with_code(&instance.outcome_words))
            }
            td { @if let Some(since) = instance.since { (elapsed(incident, since)) } }
        }
    }
}

/// Returns the CSS class that colours an instance's state.
fn instance_class(instance: &AffectedInstance) -> &'static str {
    use InstanceState::{
        Deleted, Migrated, Moved, Moving, OptedOut, Planned, Recovered, Requested,
    };
    let is_any_of =
        |states: &[InstanceState]| states.iter().any(|state| state.as_str() == instance.state);
    // The dashboard assigns these two states itself, until the decider has planned the evacuation.
    let is_unplanned = matches!(instance.state, EVACUABLE | REPORTED);
    let has_outcome = |state: OutageState| instance.outcome == Some(state.as_str());
    if is_any_of(&[Recovered, Migrated]) {
        SUCCESS_CLASS
    } else if is_any_of(&[Planned, Requested, Moving, Moved]) {
        IN_PROGRESS_CLASS
    } else if is_any_of(&[OptedOut, Deleted])
        || is_unplanned
        || has_outcome(OutageState::RanAgain)
        || (instance.state == STAYED && !has_outcome(OutageState::Down))
    {
        NEUTRAL_CLASS
    } else {
        PROBLEM_CLASS
    }
}

/// Renders the conditions for fencing, as the decider assessed them at the time `at`.
fn render_gates(cx: Context, details: &Details, at: UtcTime, assessment: &Assessment) -> Html {
    let rows = html! {
        @for gate in &assessment.gates {
            tr {
                th scope="row" { (label(cx, "gate", gate.gate.as_str())) }
                td {
                    @if gate.is_open { span .reachable { (cx.text("incident-gate-open")) } }
                    @else { span .badge.lost { (cx.text("incident-gate-closed")) } }
                }
                td .text {
                    (with_code(&gate.detail))
                    @if !gate.is_open {
                        br;
                        span .faint { (with_code(&tr!(cx.language, "incident-gate-remedy", remedy = &gate.remedy))) }
                    }
                }
            }
        }
    };
    let incident = &details.incident;
    let is_still_being_assessed = details.failover.preview(incident).is_some();
    let caption = if is_still_being_assessed {
        cx.text("incident-gates-now")
    } else {
        let age = elapsed(incident, at);
        tr!(cx.language, "incident-gates-then", age = age)
    };
    html! {
        div #gates { (table(cx, &caption, &["column-gate", "column-state", "column-detail"], &rows)) }
        @if !assessment.missing.is_empty() {
            p .faint { (tr!(cx.language, "decider-missing", facts = sanitize(&assessment.missing.join("; ")))) }
        }
    }
}

/// Renders the journal's entries. A very long timeline is shown without its middle.
fn render_timeline(cx: Context, details: &Details) -> Html {
    let incident = &details.incident;
    let entries = incident_story::merge(&details.timeline, &details.context);
    // Keep up to `ENTRIES_MAX` entries from the start and as many from the end, and omit those in between.
    let (first, rest) = entries.split_at(entries.len().min(ENTRIES_MAX));
    let (omitted, last) = rest.split_at(rest.len().saturating_sub(ENTRIES_MAX));
    let rows = html! {
        @for entry in first { (render_entry(incident, entry)) }
        @if !omitted.is_empty() {
            tr { td .faint colspan="3" { (tr!(cx.language, "incident-entries-omitted", count = omitted.len())) } }
        }
        @for entry in last { (render_entry(incident, entry)) }
    };
    let columns = ["column-time", "column-after", "column-event"];
    html! { div #journal { (table(cx, &cx.text("incident-timeline"), &columns, &rows)) } }
}

fn render_entry(incident: &Incident, entry: &Entry) -> Html {
    let is_earlier = entry.at < incident.began_at();
    html! {
        tr .(entry_class(entry)) {
            th scope="row" { @if is_earlier { (timestamp(entry.at)) } @else { (time_of_day(entry.at)) } }
            td .faint { @if !is_earlier { (elapsed(incident, entry.at)) } }
            td .text { (with_code(&entry_message(incident, entry))) }
        }
    }
}

/// Returns the CSS class of a timeline entry, which makes problems and milestones stand out.
fn entry_class(entry: &Entry) -> &'static str {
    use EventKind::{
        ActionFailed, Closed, Duplicate, NeedsOperator, Opened, Phase, WouldDrain, WouldFence,
    };
    let is_any_of = |kinds: &[EventKind]| kinds.iter().any(|kind| kind.as_str() == entry.kind);
    if is_any_of(&[ActionFailed, Duplicate, NeedsOperator]) {
        PROBLEM_CLASS
    } else if is_any_of(&[Opened, Phase, WouldFence, WouldDrain, Closed])
        || entry.kind == incident_story::BEGINNING
    {
        "major"
    } else {
        "minor"
    }
}

/// An entry's message, with the UUIDs of the incident's instances abbreviated as in the table.
fn entry_message(incident: &Incident, entry: &Entry) -> String {
    let mut message = sanitize(&entry.message);
    // Only IDs in parentheses are abbreviated, as in `web-1 (UUID)`.
    for part in entry.message.split(['(', ')']) {
        let is_instance_id = incident.instances.contains_key(part);
        if is_instance_id {
            message = message.replace(part, abbreviate_uuid(part));
        }
    }
    message
}

/// Abbreviates a UUID. Any other ID is returned unchanged.
fn abbreviate_uuid(id: &str) -> &str {
    if id.len() != UUID_LENGTH {
        return id;
    }
    id.get(..SHORT_UUID_LENGTH).unwrap_or(id)
}
