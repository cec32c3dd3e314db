//! Renders the pipeline page: collector health, clock skew and superseded host keys.
//!
//! String literals such as `pipeline-healthy` are keys of translated messages.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_status::i18n::tr;
use ha_status::identity::CLOCK_OFF_SECONDS;
use ha_status::{CollectorView, HostView, Problem, ProblemKind};
use ha_support::text::age;
use maud::{Html, html};

use super::context::Context;
use super::layout::{self, host_link, live_duration, table, with_code};
use super::snapshot::FleetSnapshot;

/// The problem kinds that concern the pipeline rather than a host or its storage.
const PIPELINE_PROBLEMS: [ProblemKind; 6] = [
    ProblemKind::CollectorSilent,
    ProblemKind::CollectorDeaf,
    ProblemKind::CollectorGone,
    ProblemKind::IdentityConflict,
    ProblemKind::HostSilent,
    ProblemKind::PublisherQuiet,
];

/// Maximum number of hosts listed per superseded key.
const NAMED_MAX: usize = 20;

/// Renders the pipeline page. `keys` maps each key number to the hosts that authenticate with it.
pub(super) fn page(
    cx: Context,
    snapshot: &FleetSnapshot,
    keys: &BTreeMap<u32, Vec<String>>,
) -> Html {
    let problems: Vec<&Problem> = snapshot
        .problems(cx.language)
        .iter()
        .filter(|problem| PIPELINE_PROBLEMS.contains(&problem.kind))
        .collect();
    let heading_key = if !problems.is_empty() {
        "pipeline-degraded"
    } else if snapshot.view.collectors.is_empty() {
        "pipeline-no-collector"
    } else if snapshot.view.hosts.is_empty() {
        "pipeline-no-readings"
    } else {
        "pipeline-healthy"
    };
    let main = html! {
        h1 { (cx.text(heading_key)) }
        @if !problems.is_empty() {
            ul .incidents aria-label=(cx.text("page-problems")) {
                @for problem in problems { li .urgent[problem.urgent] { span { (problem.words) } } }
            }
        }
        (render_collector_table(cx, snapshot))
        (render_clock_table(cx, snapshot))
        (render_old_keys(cx, keys))
        p .faint { (with_code(&cx.text("pipeline-hint"))) }
    };
    layout::page(
        cx,
        snapshot,
        Some("pipeline"),
        &cx.text("page-pipeline"),
        &main,
    )
}

fn render_collector_table(cx: Context, snapshot: &FleetSnapshot) -> Html {
    let now = snapshot.view.now;
    let rows = html! {
        @for collector in &snapshot.view.collectors {
            tr {
                th scope="row" translate="no" { (collector.collector) }
                td { (render_collector_state(cx, collector)) }
                td { (collector.hosts) }
                td { (live_duration(now, Some(collector.age_seconds))) }
                td { (live_duration(now, collector.heard_seconds)) }
                td { (age(collector.lag_seconds)) }
                td .wide { @if collector.refused.is_empty() { "–" } @else { (collector.refusals()) } }
            }
        }
    };
    let columns = [
        "column-collector",
        "column-state",
        "column-hosts",
        "column-heartbeat",
        "column-last-reading",
        "column-lag",
        "column-rejected",
    ];
    table(cx, &cx.text("pipeline-collectors"), &columns, &rows)
}

/// Shows that a collector is listening or, if it has a fault, how many hosts are in an unknown state because of it.
fn render_collector_state(cx: Context, collector: &CollectorView) -> Html {
    html! {
        @if collector.trouble.is_some() {
            span .lost { (tr!(cx.language, "evidence-unknown-hosts", count = collector.unknown_hosts)) }
        } @else {
            span .reachable { (cx.text("pipeline-listening")) }
        }
    }
}

/// Renders the hosts with clock skew, largest first.
fn render_clock_table(cx: Context, snapshot: &FleetSnapshot) -> Html {
    let skew = |host: &HostView| host.clock_behind_seconds.map_or(0.0, f64::abs);
    let mut hosts: Vec<&HostView> = snapshot
        .view
        .hosts
        .iter()
        .filter(|host| skew(host) > CLOCK_OFF_SECONDS)
        .collect();
    hosts.sort_by(|a, b| skew(b).total_cmp(&skew(a)));
    let rows = html! {
        @for host in &hosts {
            tr {
                th scope="row" { (host_link(cx, &host.host)) }
                @let is_behind = host.clock_behind_seconds.is_some_and(|seconds| seconds > 0.0);
                @let key = if is_behind { "pipeline-behind" } else { "pipeline-ahead" };
                td { (tr!(cx.language, key, age = age(skew(host)))) }
            }
        }
    };
    let columns = ["column-host", "column-offset"];
    html! { @if !hosts.is_empty() { (table(cx, &cx.text("pipeline-clocks"), &columns, &rows)) } }
}

/// Renders the superseded keys that are still in use. They can be retired once no host uses them.
fn render_old_keys(cx: Context, users: &BTreeMap<u32, Vec<String>>) -> Html {
    let newest = users.last_key_value().map(|(number, _)| *number);
    let old: Vec<_> = users
        .iter()
        .filter(|(number, _)| Some(**number) != newest)
        .collect();
    let rows = html! {
        @for (number, hosts) in &old {
            tr {
                th scope="row" { (number) }
                td { (hosts.len()) }
                td .wide { @for host in hosts.iter().take(NAMED_MAX) { (host_link(cx, host)) " " } }
            }
        }
    };
    let columns = ["column-key", "column-hosts", "column-needs-key"];
    html! { @if !old.is_empty() { (table(cx, &cx.text("pipeline-old-keys"), &columns, &rows)) } }
}
