//! Renders the list of incidents: a filter form, a table of the open incidents, and one of the closed ones.
//!
//! String literals such as `incident-open` are keys of translated messages.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::Incident;
use ha_status::i18n::tr;
use ha_support::text::{printable, sanitize};
use maud::{Html, html};

use super::details::{IncidentQuery, Listing};
use super::summary::{badge, cause, decider_status, elapsed, link, situation};
use crate::dashboard::context::Context;
use crate::dashboard::failover_cache::Failover;
use crate::dashboard::layout::{self, filter_field, host_link, table, timestamp};

/// Maximum number of open incidents in the table. The API returns all of them.
const OPEN_MAX: usize = 200;

/// Renders the page. If `listing` is an error, its message is shown in place of the tables.
pub(super) fn page(
    cx: Context,
    failover: &Failover,
    query: &IncidentQuery,
    listing: &Result<Listing, String>,
) -> Html {
    // The data sources that the leading decider lacks, such as OpenStack credentials.
    let missing_sources = failover
        .leader_status()
        .map(|status| status.missing.join("; "))
        .unwrap_or_default();
    let main = html! {
        h1 { (tr!(cx.language, "incident-count", count = failover.open.len())) }
        (decider_status(cx, failover))
        @if !missing_sources.is_empty() {
            p .decider.faint { (tr!(cx.language, "decider-missing", facts = sanitize(&missing_sources))) }
        }
        form #filter autocomplete="off" {
            (filter_field(cx, "incident-closed-since", "since", &query.since, "7d"))
            (filter_field(cx, "column-host", "host", &query.host, &cx.text("page-all")))
            button { (cx.text("page-apply")) }
        }
        @match listing {
            Ok(listing) if listing.is_host_unknown => p .lost {
                (tr!(cx.language, "host-not-found", host = printable(query.host.trim())))
            },
            Ok(listing) => (render_tables(cx, failover, listing)),
            Err(error) => p .lost { (sanitize(error)) },
        }
    };
    let title = cx.text("page-incidents");
    layout::page_at(cx, failover.now, Some("incidents"), &title, &main)
}

fn render_tables(cx: Context, failover: &Failover, listing: &Listing) -> Html {
    let incidents = listing.incidents.iter();
    let (mut open, closed): (Vec<_>, Vec<_>) =
        incidents.partition(|incident| incident.closed.is_none());
    // Incidents that need an operator come first.
    open.sort_by_key(|incident| incident.needs.is_empty());
    html! {
        @if !open.is_empty() { (render_open_table(cx, failover, &open)) }
        @if closed.is_empty() {
            p .faint { (cx.text("incident-none-closed")) }
        } @else {
            (render_closed_table(cx, &closed, listing.is_truncated))
        }
    }
}

fn render_open_table(cx: Context, failover: &Failover, open: &[&Incident]) -> Html {
    let rows = html! {
        @for incident in open.iter().take(OPEN_MAX) {
            tr { (render_common_cells(cx, incident)) td .wide { (situation(cx, failover, incident)) } }
        }
    };
    let caption = if open.len() > OPEN_MAX {
        tr!(
            cx.language,
            "incident-open-truncated",
            shown = OPEN_MAX,
            count = open.len()
        )
    } else {
        cx.text("incident-open")
    };
    table(cx, &caption, &columns_ending_with("column-progress"), &rows)
}

fn render_closed_table(cx: Context, closed: &[&Incident], is_truncated: bool) -> Html {
    let rows = html! {
        @for incident in closed {
            tr { (render_common_cells(cx, incident)) td .wide { (describe_outcome(cx, incident)) } }
        }
    };
    let caption = if is_truncated {
        let shown = closed.len();
        tr!(cx.language, "incident-closed-truncated", shown = shown)
    } else {
        cx.text("incident-closed")
    };
    table(cx, &caption, &columns_ending_with("column-outcome"), &rows)
}

/// Returns the headings of the cells that both tables have, followed by `last`.
fn columns_ending_with(last: &str) -> [&str; 6] {
    [
        "column-incident",
        "column-host",
        "column-state",
        "column-cause",
        "column-failed-at",
        last,
    ]
}

/// Renders the cells that the tables of open and of closed incidents have in common.
fn render_common_cells(cx: Context, incident: &Incident) -> Html {
    html! {
        th scope="row" {
            a href=(link(cx, incident)) { (tr!(cx.language, "incident-number", id = incident.id.to_string())) }
        }
        td { (host_link(cx, &printable(&incident.host))) }
        td { (badge(cx, incident)) }
        td { (cause(cx, incident)) }
        td { (timestamp(incident.began_at())) }
    }
}

/// Describes when the host was fenced or would have been, when it returned by itself, and when the incident was closed.
fn describe_outcome(cx: Context, incident: &Incident) -> String {
    let closed_at = incident.closed.as_ref().map(|closure| closure.at);
    let milestones = [
        ("outcome-would-fence", incident.would_fence_at),
        ("outcome-fenced", incident.fenced_at),
        ("outcome-returned", incident.timed_return()),
        ("outcome-closed", closed_at),
    ];
    let mut texts = Vec::new();
    for (key, reached_at) in milestones {
        if let Some(at) = reached_at {
            texts.push(tr!(cx.language, key, age = elapsed(incident, at)));
        }
    }
    cx.language.list(texts)
}
