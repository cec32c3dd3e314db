//! Renders an incident's page: its progress, pending decisions, instances, gates and timeline.
//!
//! The decider's messages are not translated and can contain names chosen by tenants, so they are shown as plain text.
//!
//! Pure: no I/O and no clock.

use ha_decider::journal::Entry;
use ha_decider_core::{Assessment, EventKind, Incident, InstanceState, Phase};
use ha_model::UtcTime;
use ha_status::i18n::tr;
use ha_support::text::{printable, sanitize};
use maud::{Markup, html};

use super::commands;
use super::details::{AffectedInstance, Details, EVACUABLE, EXCLUDED, REPORTED};
use super::summary::{badge, decider_status, elapsed, label, situation, title, tone};
use crate::dashboard::context::Context;
use crate::dashboard::failover_cache::Failover;
use crate::dashboard::layout::{self, host_link, table, time_of_day, timestamp};

/// Maximum number of instances in the table. The API returns all of them.
const INSTANCES_MAX: usize = 500;

/// Maximum number of entries shown from the start of a timeline, and likewise from its end. A timeline keeps growing
/// while a fence is being retried. The API returns all entries.
const ENTRIES_MAX: usize = 500;

/// The length of a full UUID, and the length of the abbreviated form that the timeline shows.
const UUID_LENGTH: usize = 36;
const SHORT_UUID_LENGTH: usize = 8;

pub(super) fn page(cx: Context, details: &Details) -> Markup {
    let Details {
        failover, incident, ..
    } = details;
    let title = title(cx, incident);
    let main = html! {
        h1 { (title) " " (badge(cx, incident)) }
        @if incident.closed.is_none() { (decider_status(cx, failover)) }
        section .card.situation.(tone(incident)) {
            p .headline { (situation(cx, failover, incident)) }
            (facts(cx, details))
        }
        (milestones(cx, incident))
        (decisions(cx, incident))
        div .columns {
            div {
                (instances(cx, details))
                @if let Some((at, assessment)) = details.assessment.as_ref().filter(|_| !incident.is_drain()) { (gates(cx, details, *at, assessment)) }
            }
            (timeline(cx, details))
        }
    };
    layout::page_at(cx, failover.now, None, &title, &main)
}

/// Renders the page for an unknown incident ID.
pub(super) fn unknown(cx: Context, failover: &Failover, id: &str) -> Markup {
    let title = tr!(cx.language, "incident-not-found", id = printable(id));
    let main = html! {
        h1 { (title) }
        p { (cx.text("incident-not-found-detail")) " " a href=(cx.url("incidents")) { (cx.text("incident-list-all")) } }
    };
    layout::page_at(cx, failover.now, None, &title, &main)
}

fn facts(cx: Context, details: &Details) -> Markup {
    let incident = &details.incident;
    let assessment = details
        .assessment
        .as_ref()
        .map(|(_, assessment)| assessment);
    let grace = assessment.and_then(|assessment| assessment.grace.as_ref());
    html! {
        @if let Some(assessment) = assessment { p { (tr!(cx.language, "incident-evidence", evidence = sanitize(&assessment.evidence))) } }
        ul .facts {
            li { (cx.text("incident-host")) " " (host_link(cx, &printable(&incident.host))) }
            @if !incident.cluster.is_empty() { li { (tr!(cx.language, "host-cluster", cluster = printable(&incident.cluster))) } }
            li { (cx.text(start_key(incident, ["incident-failed-at", "incident-started-at", "incident-started-at"]))) " " (timestamp(incident.failed_at)) }
            @if let Some(grace) = grace {
                li {
                    (tr!(cx.language, "incident-grace", seconds = grace.seconds))
                    @if !grace.detail.is_empty() { " (" (sanitize(&grace.detail)) ")" }
                }
            }
            @if let Some(approval) = &incident.approval {
                li { (tr!(cx.language, "incident-approved", user = printable(&approval.by))) " " (timestamp(approval.until)) }
            }
        }
    }
}

/// Selects the message key that describes how an incident started. A drill and a drain start without a failure.
fn start_key(incident: &Incident, [failure, drill, drain]: [&'static str; 3]) -> &'static str {
    match incident.drill {
        Some(_) => drill,
        None if incident.is_drain() => drain,
        None => failure,
    }
}

/// Renders the steps from the failure to the closure, with the time of each completed step.
fn milestones(cx: Context, incident: &Incident) -> Markup {
    let closed_at = incident.closed.as_ref().map(|closure| closure.at);
    let detected = ("step-detected", Some(incident.opened_at));
    let mut steps = Vec::from_iter(incident.drill.is_none().then_some(detected));
    let is_spared = incident.returned_at.or(incident.would_fence_at).is_some()
        && [Phase::Failed, Phase::Releasing].contains(&incident.phase);
    if let Some(drain) = incident.drain.as_ref().filter(|_| incident.is_drain()) {
        steps = vec![
            ("step-draining", drain.started_at),
            ("step-drained", drain.drained_at),
        ];
    } else if is_spared && incident.fenced_at.is_none() {
        steps.extend(
            incident
                .would_fence_at
                .map(|at| ("step-would-fence", Some(at))),
        );
        steps.push(("step-returned", incident.returned_at));
    } else {
        steps.push(("step-fenced", incident.fenced_at));
        steps.push(("step-recovered", recovered_at(incident)));
    }
    steps.push(("step-closed", closed_at));
    steps.retain(|(_, at)| at.is_some() || closed_at.is_none());
    html! {
        ol .steps aria-label=(cx.text("column-progress")) {
            li .done { strong { (cx.text(start_key(incident, ["step-failed", "step-drill", "step-opened"]))) } (time_of_day(incident.failed_at)) }
            @for (key, at) in steps {
                li .done[at.is_some()] {
                    strong { (cx.text(key)) }
                    @match at {
                        Some(at) => (tr!(cx.language, "step-after", age = elapsed(incident, at))),
                        None => (cx.text("step-pending")),
                    }
                }
            }
        }
    }
}

/// Returns when the last instance was recovered, or `None` unless all evacuable instances are recovered.
fn recovered_at(incident: &Incident) -> Option<UtcTime> {
    use InstanceState::{Deleted, Ineligible, OptedOut, Recovered};
    let instances = incident.instances.values();
    let evacuable = instances.filter(|it| ![Deleted, Ineligible, OptedOut].contains(&it.state));
    let times = evacuable.map(|it| (it.state == Recovered).then_some(it.since));
    times.collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// Renders the pending operator decisions and their commands.
fn decisions(cx: Context, incident: &Incident) -> Markup {
    let commands = commands::pending(incident);
    html! {
        @if !commands.is_empty() {
            section .decisions {
                h2 { (cx.text(if incident.needs.is_empty() { "incident-next" } else { "incident-needs" })) }
                @for need in &incident.needs {
                    p { strong { (label(cx, "need", need.code.as_str())) } " " (sanitize(&need.message)) }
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

fn instances(cx: Context, details: &Details) -> Markup {
    let mut instances = Vec::from_iter(&details.instances);
    instances.sort_by_key(|instance| instance_class(instance) != "lost");
    let count = instances.len() + details.instances_omitted;
    instances.truncate(INSTANCES_MAX);
    let rows = html! {
        @for instance in &instances {
            tr {
                th scope="row" translate="no" title=(printable(&instance.id)) {
                    (printable(&instance.name)) " " code .faint { (printable(short(&instance.id))) }
                }
                td { span .badge.(instance_class(instance)) { (label(cx, "evacuation", instance.state)) } }
                td .text {
                    (sanitize(&instance.detail))
                    @if let Some(seconds) = instance.downtime_seconds {
                        " (" (tr!(cx.language, "incident-downtime", seconds = format!("{seconds:.0}"))) ")"
                    }
                }
                td { @if let Some(since) = instance.since { (elapsed(&details.incident, since)) } }
            }
        }
    };
    let caption = match instances.len() {
        shown if shown < count => tr!(
            cx.language,
            "incident-instances-truncated",
            shown = shown,
            count = count
        ),
        _ => tr!(cx.language, "host-instances", count = count),
    };
    let columns = [
        "column-name",
        "column-state",
        "column-detail",
        "column-after",
    ];
    html! { @if count > 0 { div #instances { (table(cx, &caption, &columns, &rows)) } } }
}

fn instance_class(instance: &AffectedInstance) -> &'static str {
    use InstanceState::{
        Deleted, Migrated, Moved, Moving, OptedOut, Planned, Recovered, Requested,
    };
    let is = |states: &[InstanceState]| states.iter().any(|it| it.as_str() == instance.state);
    match instance.state {
        EVACUABLE | REPORTED => "unknown",
        EXCLUDED => "lost",
        _ if is(&[Recovered, Migrated]) => "reachable",
        _ if is(&[Planned, Requested, Moving, Moved]) => "silent",
        _ if is(&[OptedOut, Deleted]) => "unknown",
        _ => "lost",
    }
}

fn gates(cx: Context, details: &Details, at: UtcTime, assessment: &Assessment) -> Markup {
    let rows = html! {
        @for gate in &assessment.gates {
            tr {
                th scope="row" { (label(cx, "gate", gate.gate.as_str())) }
                td {
                    @if gate.is_open { span .reachable { (cx.text("incident-gate-open")) } }
                    @else { span .badge.lost { (cx.text("incident-gate-closed")) } }
                }
                td .text {
                    (sanitize(&gate.detail))
                    @if !gate.is_open { br; span .faint { (tr!(cx.language, "incident-gate-remedy", remedy = sanitize(&gate.remedy))) } }
                }
            }
        }
    };
    let incident = &details.incident;
    let caption = match details.failover.preview(incident) {
        Some(_) => cx.text("incident-gates-now"),
        None => tr!(
            cx.language,
            "incident-gates-then",
            age = elapsed(incident, at)
        ),
    };
    html! {
        div #gates { (table(cx, &caption, &["column-gate", "column-state", "column-detail"], &rows)) }
        @if !assessment.missing.is_empty() {
            p .faint { (tr!(cx.language, "decider-missing", facts = sanitize(&assessment.missing.join("; ")))) }
        }
    }
}

fn timeline(cx: Context, details: &Details) -> Markup {
    let (incident, entries) = (&details.incident, &details.timeline[..]);
    let (first, rest) = entries.split_at(entries.len().min(ENTRIES_MAX));
    let (omitted, last) = rest.split_at(rest.len().saturating_sub(ENTRIES_MAX));
    let row = |at: UtcTime, class: &str, text: &str| {
        html! { tr .(class) { th scope="row" { (time_of_day(at)) } td .faint { (elapsed(incident, at)) } td .text { (text) } } }
    };
    let entry_row = |entry: &Entry| row(entry.at, entry_class(entry), &message(incident, entry));
    let rows = html! {
        (row(incident.failed_at, "major", &cx.text(start_key(incident, ["incident-first-evidence", "incident-drill-ordered", "incident-opened"]))))
        @for entry in first { (entry_row(entry)) }
        @if !omitted.is_empty() { tr { td .faint colspan="3" { (tr!(cx.language, "incident-entries-omitted", count = omitted.len())) } } }
        @for entry in last { (entry_row(entry)) }
    };
    let columns = ["column-time", "column-after", "column-event"];
    html! { div #journal { (table(cx, &cx.text("incident-timeline"), &columns, &rows)) } }
}

fn entry_class(entry: &Entry) -> &'static str {
    use EventKind::{
        ActionFailed, Closed, Duplicate, NeedsOperator, Opened, Phase, WouldDrain, WouldFence,
    };
    let is = |kinds: &[EventKind]| kinds.iter().any(|kind| kind.as_str() == entry.kind);
    if is(&[ActionFailed, Duplicate, NeedsOperator]) {
        "lost"
    } else if is(&[Opened, Phase, WouldFence, WouldDrain, Closed]) {
        "major"
    } else {
        "minor"
    }
}

/// An entry's message, with the UUIDs of the incident's instances abbreviated as in the table.
fn message(incident: &Incident, entry: &Entry) -> String {
    let mut message = sanitize(&entry.message);
    let words = entry.message.split(['(', ')']);
    for id in words.filter(|word| incident.instances.contains_key(*word)) {
        message = message.replace(id, short(id));
    }
    message
}

fn short(id: &str) -> &str {
    let start = id.get(..SHORT_UUID_LENGTH);
    start.filter(|_| id.len() == UUID_LENGTH).unwrap_or(id)
}
