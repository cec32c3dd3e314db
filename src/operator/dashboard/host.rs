//! Renders the host page: problems with advice, history, gateways, publishers, instances and raw readings.
//!
//! String literals such as `host-gateways` are keys of translated messages. The CSS classes `reachable`, `silent`,
//! `unknown` and `lost` colour text like the host states of those names.
//!
//! Pure: no I/O and no clock.

use ha_decider::journal::ProjectNames;
use ha_decider_core::{Incident, InstanceState};
use ha_model::{Place, StateRow};
use ha_status::i18n::tr;
use ha_status::open_incidents::unexplained;
use ha_status::{FleetView, GatewayView, HostDetails, HostView, PlacedInstanceView, Problem};
use ha_support::text::printable;
use maud::{Html, html};

use super::context::Context;
use super::failover::{host_badges, incident_of, open_incidents, overview};
use super::failover_cache::FailoverResult;
use super::layout::{
    self, host_link, live_duration, maintenance_badge, natural_key, table, with_code, with_times,
};
use super::snapshot::FleetSnapshot;
use super::timeline::History;

/// Maximum number of instances, and of readings, on the page. The API returns all of them.
const LISTED_MAX: usize = 500;

/// Renders the host page. `host` comes from `current`, which was read after the snapshot and includes the host's
/// instances.
pub(super) fn page(
    cx: Context,
    snapshot: &FleetSnapshot,
    failover: &FailoverResult,
    current: &FleetView,
    host: &HostView,
    history: &History,
    projects: &ProjectNames,
) -> Html {
    let host_problems: Vec<Problem> = snapshot
        .problems(cx.language)
        .iter()
        .filter(|problem| problem.host.as_ref() == Some(&host.host))
        .cloned()
        .collect();
    // An incident's card shows its own symptoms, so list only the other problems.
    let hosts_with_incident = open_incidents(failover)
        .iter()
        .map(|incident| incident.host.as_str());
    let other_problems = unexplained(&host_problems, hosts_with_incident);
    let details = current.host_details.get(&host.host);
    let main = html! {
        h1 {
            span translate="no" { (host.host) } " " (host_badges(cx, failover, host)) (maintenance_badge(cx, details))
        }
        ul .facts {
            (render_storage_state(cx, current, host))
            @if let Some(cluster) = &host.cluster { li { (tr!(cx.language, "host-cluster", cluster = cluster)) } }
            @if let Some(details) = details { (render_facts(cx, details)) }
        }
        (overview(cx, failover, &host_problems, Some(&host.host)))
        @if !other_problems.is_empty() { (render_problems(cx, &other_problems)) }
        (history.render(cx, host))
        (render_gateway_table(cx, current, host))
        (render_source_table(cx, current, host))
        (render_instance_table(cx, current, host, incident_of(failover, &host.host), projects))
        (render_readings(cx, current, &history.data.states))
    };
    layout::page_at(cx, current.now, None, &host.host, &main)
}

/// Renders the page for an unknown host.
pub(super) fn unknown(cx: Context, snapshot: &FleetSnapshot, name: &str) -> Html {
    let title = tr!(cx.language, "host-not-found", host = printable(name));
    let main = html! {
        h1 { (title) }
        p { (cx.text("host-not-found-detail")) " " a href=(cx.url("")) { (cx.text("host-list-all")) } }
    };
    layout::page(cx, snapshot, None, &title, &main)
}

/// Renders each problem with its remedy.
fn render_problems(cx: Context, problems: &[Problem]) -> Html {
    html! {
        ul .incidents aria-label=(cx.text("page-problems")) {
            @for problem in problems {
                li .urgent[problem.urgent] {
                    span { (problem.words) }
                    p { (with_code(&problem.code.remedy(cx.language))) }
                }
            }
        }
    }
}

fn render_storage_state(cx: Context, current: &FleetView, host: &HostView) -> Html {
    let storage = &host.storage;
    // The value of `storage_connectivity` is 0 if the host has lost its storage.
    let words = match (host.why_unknown(cx.language), storage.value) {
        (Some(reason), _) => tr!(cx.language, "host-storage-unknown", reason = reason),
        (None, Some(0.0)) => cx.text("host-storage-lost"),
        _ => cx.text("host-storage-reachable"),
    };
    html! {
        li { (words) }
        @if storage.verdict_seconds.is_some() {
            li { (cx.text("host-duration")) " " (live_duration(current.now, storage.verdict_seconds)) }
        }
    }
}

/// Renders list items for the host's maintenance, announced shutdown and identity.
fn render_facts(cx: Context, details: &HostDetails) -> Html {
    html! {
        @for notice in details.notices(cx.language) { li .silent { (with_times(&notice)) } }
        @if !details.addresses.is_empty() {
            li { (tr!(cx.language, "host-addresses", addresses = details.addresses.join(", "))) }
        }
        @if let Some(id) = &details.boot_id { li { (tr!(cx.language, "host-boot-id", id = id)) } }
        @if let Some(id) = &details.system_uuid { li { (tr!(cx.language, "host-system-uuid", id = id)) } }
    }
}

fn render_gateway_table(cx: Context, current: &FleetView, host: &HostView) -> Html {
    let now = current.now;
    let rows = html! {
        @for gateway in &host.gateways {
            @let seconds_in_state = if gateway.stale { None } else { Some(gateway.held_seconds) };
            @let loss_percent = gateway.loss_ratio.map(|ratio| ratio * 100.0);
            @let rtt_ms = gateway.rtt_us.map(|micros| micros / 1000.0);
            tr {
                th scope="row" translate="no" { (gateway.address) }
                td {
                    span class=(gateway_class(gateway)) {
                        @let status = gateway.status_words(cx.language);
                        @if gateway.stale { (tr!(cx.language, "host-stale", status = status)) } @else { (status) }
                    }
                    @if let Some(resolved_address) = &gateway.probed { " (" (resolved_address) ")" }
                }
                td { (live_duration(now, seconds_in_state)) }
                td { (format_measurement(gateway, loss_percent, 1, "%")) }
                td { (format_measurement(gateway, rtt_ms, 2, "ms")) }
                td { (live_duration(now, Some(gateway.age_seconds))) }
            }
        }
    };
    let columns = [
        "column-gateway",
        "column-state",
        "column-duration",
        "column-loss",
        "column-rtt",
        "column-last-probed",
    ];
    table(cx, &cx.text("host-gateways"), &columns, &rows)
}

/// Formats a gateway's measurement with `digits` decimal places, or as a dash if it is missing or stale.
fn format_measurement(
    gateway: &GatewayView,
    value: Option<f64>,
    digits: usize,
    unit: &str,
) -> String {
    match value {
        Some(value) if !gateway.stale => format!("{value:.digits$} {unit}"),
        _ => "–".to_owned(),
    }
}

fn gateway_class(gateway: &GatewayView) -> &'static str {
    if gateway.answers {
        "reachable"
    } else if gateway.stale {
        "unknown"
    } else {
        "lost"
    }
}

/// Renders where the information about the host comes from: its own publishers, and the external probes.
fn render_source_table(cx: Context, current: &FleetView, host: &HostView) -> Html {
    let now = current.now;
    let rows = html! {
        @for path in &host.paths {
            tr {
                th scope="row" translate="no" { (path.path) }
                td {
                    @if path.fresh {
                        span .reachable { (cx.text("host-publisher-active")) }
                    } @else {
                        span .unknown { (cx.text("host-publisher-stale")) }
                    }
                }
                td { (live_duration(now, Some(path.age_seconds))) }
            }
        }
        @for probe in &host.outside {
            tr {
                th scope="row" { (cx.text("host-probe-from")) " " (host_link(cx, &probe.observer)) }
                td {
                    @match probe.answers {
                        Some(true) => span .reachable { (cx.text("state-reachable")) },
                        Some(false) => span .lost { (cx.text("host-unreachable")) },
                        None => span .unknown { (cx.text("state-unknown")) },
                    }
                }
                td { (live_duration(now, Some(probe.age_seconds))) }
            }
        }
    };
    table(
        cx,
        &cx.text("host-sources"),
        &["column-source", "column-state", "column-last-seen"],
        &rows,
    )
}

fn render_instance_table(
    cx: Context,
    current: &FleetView,
    host: &HostView,
    incident: Option<&Incident>,
    projects: &ProjectNames,
) -> Html {
    let is_stale = host
        .instances
        .as_ref()
        .is_some_and(|instances| instances.stale);
    let mut on_host: Vec<&PlacedInstanceView> = current
        .instances
        .iter()
        .filter(|instance| instance.host == host.host && instance.place != Place::Gone)
        .collect();
    let details = current.host_details.get(&host.host);
    // Sort affected instances first. Within each group, unnamed instances come last, in UUID order.
    on_host.sort_by_cached_key(|&instance| {
        (
            !is_affected(details, instance),
            instance.name.is_none(),
            instance.name.as_deref().map(natural_key),
        )
    });
    let rows = html! {
        @for instance in on_host.iter().take(LISTED_MAX) {
            tr {
                th scope="row" translate="no" { (instance.name.as_deref().unwrap_or("–")) }
                td {
                    (instance_state(cx, instance, is_stale, incident))
                    (render_instance_warnings(cx, details, instance))
                }
                td translate="no" title=[&instance.project] { (printable(instance.project.as_deref().map_or("–", |id| projects.label(id)))) }
                td translate="no" { (describe_disks(details, instance)) }
                td { code { (instance.uuid) } }
                td { (live_duration(current.now, Some(instance.age_seconds))) }
            }
        }
    };
    let columns = [
        "column-name",
        "column-state",
        "column-project",
        "column-disks",
        "column-uuid",
        "column-last-seen",
    ];
    table(
        cx,
        &tr!(cx.language, "host-instances", count = on_host.len()),
        &columns,
        &rows,
    )
}

/// Whether the instance depends on storage that has failed.
fn is_affected(details: Option<&HostDetails>, instance: &PlacedInstanceView) -> bool {
    details.is_some_and(|details| details.is_affected(&instance.uuid))
}

/// Warns if the instance is also active on another host, or if a storage failure does or may affect it.
fn render_instance_warnings(
    cx: Context,
    details: Option<&HostDetails>,
    instance: &PlacedInstanceView,
) -> Html {
    let is_possibly_affected =
        details.is_some_and(|details| details.impact.possibly_affected.contains(&instance.uuid));
    html! {
        @if instance.two_hosts { " " strong .lost { (cx.text("host-duplicate-instance")) } }
        @if is_affected(details, instance) { " " strong .lost { (cx.text("host-affected-instance")) } }
        @if is_possibly_affected { " " span .unknown { (cx.text("host-possibly-affected")) } }
    }
}

fn describe_disks(details: Option<&HostDetails>, instance: &PlacedInstanceView) -> String {
    match details.and_then(|details| details.disks.get(&instance.uuid)) {
        Some(disks) => disks.join(", "),
        None => "–".to_owned(),
    }
}

/// Describes an instance's state. If the agent's report is stale, the incident may know that the instance has moved.
fn instance_state(
    cx: Context,
    instance: &PlacedInstanceView,
    is_stale: bool,
    incident: Option<&Incident>,
) -> String {
    let status = cx.language.reported("instance", &instance.state);
    if !is_stale {
        return status;
    }
    if let Some(incident) = incident
        && let Some(tracked) = incident.instances.get(&instance.uuid)
        && matches!(
            tracked.state,
            InstanceState::Moved | InstanceState::Recovered
        )
        && let Some(target) = &tracked.destination
    {
        return tr!(cx.language, "host-evacuated-to", host = printable(target));
    }
    tr!(cx.language, "host-stale", status = status)
}

/// Renders the host's raw readings.
fn render_readings(cx: Context, current: &FleetView, states: &[StateRow]) -> Html {
    let now = current.now;
    let rows = html! {
        @for row in states.iter().take(LISTED_MAX) {
            tr {
                th scope="row" translate="no" { (printable(&row.meter)) }
                td translate="no" { (printable(&row.resource_id)) }
                td { (row.volume) }
                td { (live_duration(now, Some(now.seconds_since(row.since)))) }
                td { (live_duration(now, Some(row.age_seconds))) }
                td translate="no" { (printable(&row.quality)) }
            }
        }
    };
    let columns = [
        "column-meter",
        "column-resource",
        "column-value",
        "column-duration",
        "column-last-seen",
        "column-authentication",
    ];
    html! {
        details #readings {
            summary { (cx.text("host-all-readings")) }
            (table(cx, &cx.text("host-readings"), &columns, &rows))
        }
    }
}
