//! Renders the fleet page: open incidents, problem groups, a map of hosts by cluster, and the host table.
//!
//! String literals such as `fleet-empty` are keys of translated messages.
//!
//! Filters are query parameters, so a filtered view can be shared as a link.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ha_status::i18n::{code_name, tr};
use ha_status::open_incidents::unexplained;
use ha_status::{
    FleetView, HostState, HostView, InstanceIndex, ProblemGroup, ProblemKind, problem_groups,
};
use maud::{Html, html};
use serde::Deserialize;

use super::context::Context;
use super::failover::{
    has_warnings, host_badges, hosts_with_cards, incident_of, is_blocked, open_incidents, overview,
};
use super::failover_cache::FailoverResult;
use super::layout::{
    self, NaturalKey, class_of, host_link, host_path, live_duration, maintenance_badge,
    natural_key, state_label, table, url_encode, with_code,
};
use super::snapshot::FleetSnapshot;

/// Maximum number of hosts in the table. The remaining hosts can be found with filters.
const LISTED_MAX: usize = 200;

/// Minimum number of hosts for which the cluster map is shown. A smaller fleet gets only the table.
const MAP_HOSTS_MIN: usize = 20;

/// Maximum number of hosts for which every map cell has a name tooltip. In a larger fleet, only unhealthy hosts have
/// one.
const TOOLTIP_HOSTS_MAX: usize = 1000;

/// The value of the `state` filter that selects the hosts for which [`HostView::state`] is `None`.
const NO_STATE: &str = "no storage";

/// Host filters. An empty value matches all hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct Filter {
    /// Substring of a host or instance name, or an instance's UUID or its first eight characters.
    name: String,
    /// Cluster name.
    cluster: String,
    /// `lost`, `silent`, `unknown` or `reachable`.
    state: String,
    /// Problem kind, such as `storage_lost`.
    problem: String,
}

pub(super) fn page(
    cx: Context,
    snapshot: &FleetSnapshot,
    failover: &FailoverResult,
    filter: &Filter,
) -> Html {
    let open_count = open_incidents(failover).len();
    let view = &snapshot.view;
    let problems = snapshot.problems(cx.language);
    let groups = groups_without_symptoms(cx, snapshot, failover);
    let urgent_count = groups.iter().filter(|group| group.is_urgent).count();
    let shown = filter.hosts(view, &snapshot.index);
    let main = html! {
        h1 { (heading_text(cx, snapshot, failover, urgent_count)) }
        @if snapshot.is_partial { p .faint { (cx.text("fleet-partial")) } }
        (overview(cx, failover, problems, None))
        (render_problem_groups(cx, &groups))
        @if view.hosts.is_empty() {
            p { (cx.text("fleet-empty-advice")) }
        } @else {
            (render_state_counts(cx, &view.hosts))
            @if view.hosts.len() >= MAP_HOSTS_MIN { (render_cluster_map(cx, &shown)) }
            (render_filter_form(cx, view, filter))
            (render_host_table(cx, snapshot, failover, &shown))
        }
    };
    // Put the count in the title, because a background browser tab shows nothing else.
    let title = if urgent_count > 0 {
        tr!(cx.language, "fleet-urgent-title", count = urgent_count)
    } else if open_count > 0 {
        tr!(cx.language, "incident-count", count = open_count)
    } else {
        cx.text("page-fleet")
    };
    // The empty path is the fleet page's own entry in the navigation.
    layout::page(cx, snapshot, Some(""), &title, &main)
}

/// Groups the fleet's problems, except for the symptoms that the box of an open incident already shows.
fn groups_without_symptoms<'s>(
    cx: Context,
    snapshot: &'s FleetSnapshot,
    failover: &FailoverResult,
) -> Cow<'s, [ProblemGroup]> {
    if open_incidents(failover).is_empty() {
        return Cow::from(snapshot.problem_groups(cx.language));
    }
    let view = &snapshot.view;
    let others = unexplained(snapshot.problems(cx.language), hosts_with_cards(failover));
    problem_groups(cx.language, view, &others).into()
}

/// Returns the page heading, which summarizes the fleet's health. `urgent_count` counts the urgent problem groups.
fn heading_text(
    cx: Context,
    snapshot: &FleetSnapshot,
    failover: &FailoverResult,
    urgent_count: usize,
) -> String {
    let host_count = snapshot.view.hosts.len();
    let hosts = tr!(cx.language, "fleet-hosts", count = host_count);
    if urgent_count > 0 {
        return tr!(
            cx.language,
            "fleet-urgent",
            hosts = &hosts,
            count = urgent_count
        );
    }
    let open_count = open_incidents(failover).len();
    if open_count > 0 {
        return tr!(
            cx.language,
            "fleet-incidents",
            hosts = &hosts,
            count = open_count
        );
    }
    let has_problems = !snapshot.view.problems.is_empty() || has_warnings(failover);
    let key = if is_blocked(failover) {
        "fleet-blocked"
    } else if !has_problems && host_count == 0 {
        "fleet-empty"
    } else if snapshot.is_partial {
        "fleet-loading"
    } else if has_problems {
        "fleet-warnings"
    } else {
        "fleet-healthy"
    };
    tr!(cx.language, key, hosts = &hosts)
}

fn render_problem_groups(cx: Context, groups: &[ProblemGroup]) -> Html {
    html! {
        @if !groups.is_empty() {
            ul .incidents aria-label=(cx.text("page-problems")) {
                @for group in groups {
                    li .urgent[group.is_urgent] {
                        (group_link(cx, group))
                        details #(format!("advice-{}", url_encode(&code_name(group.code)))) {
                            summary { (cx.text("fleet-advice")) } p { (with_code(&group.code.remedy(cx.language))) }
                        }
                    }
                }
            }
        }
    }
}

/// Renders a problem group's description as a link to the affected host or hosts.
fn group_link(cx: Context, group: &ProblemGroup) -> Html {
    let path = match &group.hosts[..] {
        [] => return html! { span { (group.words) } },
        [host] => host_path(host),
        _ => format!("?problem={}", code_name(group.kind)),
    };
    html! { a href=(cx.url(&path)) { (group.words) } }
}

fn render_state_counts(cx: Context, hosts: &[HostView]) -> Html {
    let counts = count_by_state(hosts.iter());
    html! {
        ul .counts aria-label=(cx.text("fleet-by-state")) {
            @for state in HostState::ALL {
                @let count = counts.get(&Some(state)).copied().unwrap_or(0);
                li {
                    a href=(format!("?state={state}")) .(state.as_str()) {
                        strong { (count) } " " (state_label(cx, Some(state)))
                    }
                }
            }
        }
    }
}

fn count_by_state<'v>(
    hosts: impl Iterator<Item = &'v HostView>,
) -> BTreeMap<Option<HostState>, usize> {
    let mut counts = BTreeMap::new();
    for host in hosts {
        *counts.entry(host.state()).or_default() += 1;
    }
    counts
}

/// Renders one cell per host, sorted by cluster and name so that a cell keeps its position when the host's state
/// changes.
fn render_cluster_map(cx: Context, hosts: &[&HostView]) -> Html {
    let has_tooltips_for_all = hosts.len() <= TOOLTIP_HOSTS_MAX;
    html! {
        section .clusters aria-label=(cx.text("fleet-by-cluster")) {
            @for members in group_by_cluster(hosts) { (render_cluster(cx, &members, has_tooltips_for_all)) }
        }
    }
}

/// Returns the hosts of each cluster. Clusters and hosts are in natural order, in which `rack-2` precedes `rack-10`.
fn group_by_cluster<'v>(hosts: &[&'v HostView]) -> Vec<Vec<&'v HostView>> {
    let mut clusters: BTreeMap<(NaturalKey<'v>, &'v str), Vec<&'v HostView>> = BTreeMap::new();
    for &host in hosts {
        // Hosts without a cluster are grouped under the empty name.
        let name = host.cluster.as_deref().unwrap_or_default();
        // The name itself keeps `rack-1` and `rack-01` apart, which have the same natural key.
        let key = (natural_key(name), name);
        clusters.entry(key).or_default().push(host);
    }
    for members in clusters.values_mut() {
        members.sort_by_cached_key(|host| natural_key(&host.host));
    }
    clusters.into_values().collect()
}

/// Renders one cluster's name, its count of hosts by state, and a coloured cell for each host.
fn render_cluster(cx: Context, members: &[&HostView], has_tooltips_for_all: bool) -> Html {
    let name = members.first().and_then(|host| host.cluster.as_deref());
    html! {
        div {
            h2 {
                @if let Some(name) = name {
                    a translate="no" href=(format!("?cluster={}", url_encode(name))) { (name) }
                } @else {
                    (cx.text("fleet-no-cluster"))
                }
            }
            p { (describe_states(cx, members)) }
            p .cells aria-hidden="true" {
                @for host in members {
                    @let is_healthy = host.state() == Some(HostState::Reachable);
                    @let has_tooltip = has_tooltips_for_all || !is_healthy;
                    i .(class_of(host)) title=[has_tooltip.then_some(&host.host)] {}
                }
            }
        }
    }
}

/// Describes how many hosts are in each state.
fn describe_states(cx: Context, hosts: &[&HostView]) -> String {
    let counts = count_by_state(hosts.iter().copied());
    let counts = counts.iter().map(|(state, count)| {
        tr!(
            cx.language,
            "state-count",
            count = *count,
            state = state_label(cx, *state)
        )
    });
    cx.language.list(counts)
}

fn render_filter_form(cx: Context, view: &FleetView, filter: &Filter) -> Html {
    let clusters = view.hosts.iter().filter_map(|host| host.cluster.as_deref());
    let clusters: BTreeSet<&str> = clusters.collect();
    let states = HostState::ALL.map(|state| (state.as_str(), state_label(cx, Some(state))));
    let clusters = clusters.into_iter().map(|name| (name, name.to_owned()));
    html! {
        form #filter autocomplete="off" role="search" {
            label { (cx.text("fleet-search")) " " input type="search" name="name" value=(filter.name); }
            (render_dropdown(cx, "column-cluster", "cluster", clusters, &filter.cluster))
            (render_dropdown(cx, "column-state", "state", states.into_iter(), &filter.state))
            button { (cx.text("page-apply")) }
            @if *filter != Filter::default() { a href="./" { (cx.text("fleet-clear")) } }
        }
    }
}

/// Renders a drop-down list for the query parameter `name`. Each of `options` is a value and its label, and `chosen` is
/// the value to preselect. A first entry with an empty value stands for "all".
pub(super) fn render_dropdown<'o>(
    cx: Context,
    label_key: &str,
    name: &str,
    options: impl Iterator<Item = (&'o str, String)>,
    chosen: &str,
) -> Html {
    html! {
        label {
            (cx.text(label_key)) " "
            select name=(name) {
                option value="" { (cx.text("page-all")) }
                @for (value, label) in options { option value=(value) selected[value == chosen] { (label) } }
            }
        }
    }
}

fn render_host_table(
    cx: Context,
    snapshot: &FleetSnapshot,
    failover: &FailoverResult,
    shown: &[&HostView],
) -> Html {
    let view = &snapshot.view;
    let columns = [
        "column-host",
        "column-storage",
        "column-duration",
        "column-last-seen",
        "column-gateways",
        "column-instances",
        "column-cluster",
    ];
    let rows = html! {
        @for host in shown.iter().take(LISTED_MAX) {
            tr {
                th scope="row" { (host_link(cx, &host.host)) }
                td { (host_badges(cx, failover, host)) (maintenance_badge(cx, snapshot.details(host))) }
                td { (live_duration(view.now, host.storage.verdict_seconds)) }
                td { (live_duration(view.now, host.heard_seconds)) }
                td { (describe_gateways(cx, host)) }
                td { (instance_count(failover, host)) }
                td translate="no" { (host.cluster.as_deref().unwrap_or("–")) }
            }
        }
    };
    let caption = match shown.len() {
        0 => cx.text("fleet-no-match"),
        count @ ..=LISTED_MAX => tr!(cx.language, "fleet-hosts", count = count),
        count => tr!(
            cx.language,
            "fleet-truncated",
            shown = LISTED_MAX,
            count = count
        ),
    };
    table(cx, &caption, &columns, &rows)
}

/// Formats the number of a host's instances. A stale count is hidden while the host has an open incident, because the
/// instances may have been evacuated since.
fn instance_count(failover: &FailoverResult, host: &HostView) -> String {
    let Some(instances) = &host.instances else {
        return "–".to_owned();
    };
    if instances.stale && incident_of(failover, &host.host).is_some() {
        return "–".to_owned();
    }
    instances.there.to_string()
}

/// Describes how many of a host's gateways respond.
fn describe_gateways(cx: Context, host: &HostView) -> String {
    let current_gateways = || host.gateways.iter().filter(|gateway| !gateway.stale);
    let total = current_gateways().count();
    if total == 0 {
        return "–".to_owned();
    }
    let answering = current_gateways().filter(|gateway| gateway.answers).count();
    tr!(
        cx.language,
        "fleet-gateways",
        count = answering,
        total = total
    )
}

impl Filter {
    /// Returns an error message if the state or problem filter is invalid.
    pub(super) fn validation_error(&self) -> Option<String> {
        let Filter { state, problem, .. } = self;
        let is_state =
            state == NO_STATE || HostState::ALL.iter().any(|known| known.as_str() == state);
        let is_problem = ProblemKind::ALL
            .iter()
            .any(|kind| code_name(*kind) == *problem);
        if !state.is_empty() && !is_state {
            return Some(format!(
                "invalid state {state:?}: expected lost, silent, unknown or reachable"
            ));
        }
        if !problem.is_empty() && !is_problem {
            return Some(format!(
                "invalid problem {problem:?}: expected a problem kind such as storage_lost"
            ));
        }
        None
    }

    /// Returns the matching hosts in the view's order, which is by severity.
    pub(super) fn hosts<'v>(
        &self,
        view: &'v FleetView,
        index: &InstanceIndex,
    ) -> Vec<&'v HostView> {
        let name = self.name.trim().to_lowercase();
        let hosts_with_instance = index.search(&name);
        let hosts_with_problem = self.hosts_with_problem(view);
        let matches = |host: &HostView| {
            let host_name = host.host.as_str();
            let name_matches =
                host_name.to_lowercase().contains(&name) || hosts_with_instance.contains(host_name);
            let cluster_matches =
                self.cluster.is_empty() || host.cluster.as_deref() == Some(self.cluster.as_str());
            let state_matches = self.state.is_empty()
                || self.state == host.state().map_or(NO_STATE, HostState::as_str);
            let problem_matches = self.problem.is_empty() || hosts_with_problem.contains(host_name);
            name_matches && cluster_matches && state_matches && problem_matches
        };
        view.hosts.iter().filter(|&host| matches(host)).collect()
    }

    /// Returns the hosts that have a problem of the selected kind, or none if no kind is selected.
    fn hosts_with_problem<'v>(&self, view: &'v FleetView) -> BTreeSet<&'v str> {
        if self.problem.is_empty() {
            return BTreeSet::new();
        }
        view.problems
            .iter()
            .filter(|problem| code_name(problem.kind) == self.problem)
            .filter_map(|problem| problem.host.as_deref())
            .collect()
    }
}
