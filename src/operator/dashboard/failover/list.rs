//! Renders the list of incidents.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::Incident;
use ha_status::i18n::tr;
use ha_support::text::{printable, sanitize};
use maud::{Markup, html};

use super::details::{IncidentQuery, Listing};
use super::summary::{badge, cause, decider_status, elapsed, link, situation};
use crate::dashboard::context::Context;
use crate::dashboard::failover_cache::Failover;
use crate::dashboard::layout::{self, host_link, table, timestamp};

/// Maximum number of open incidents in the table. The API returns all of them.
const OPEN_MAX: usize = 200;

pub(super) fn page(
    cx: Context,
    failover: &Failover,
    query: &IncidentQuery,
    listing: &Result<Listing, String>,
) -> Markup {
    let missing = failover
        .leader_status()
        .map(|status| status.missing.join("; "))
        .unwrap_or_default();
    let main = html! {
        h1 { (tr!(cx.language, "incident-count", count = failover.open.len())) }
        (decider_status(cx, failover))
        @if !missing.is_empty() {
            p .decider.faint { (tr!(cx.language, "decider-missing", facts = sanitize(&missing))) }
        }
        form {
            label { (cx.text("incident-closed-since")) " " input name="since" value=(query.since) placeholder="7d"; }
            label {
                (cx.text("column-host")) " " input name="host" value=(query.host) placeholder=(cx.text("page-all"));
            }
            button { (cx.text("page-apply")) }
        }
        @match listing {
            Ok(listing) => (render_tables(cx, failover, listing)),
            Err(error) => p .lost { (sanitize(error)) },
        }
    };
    let title = cx.text("page-incidents");
    layout::page_at(cx, failover.now, Some("incidents"), &title, &main)
}

fn render_tables(cx: Context, failover: &Failover, listing: &Listing) -> Markup {
    let incidents = listing.incidents.iter();
    let (mut open, closed): (Vec<_>, Vec<_>) =
        incidents.partition(|incident| incident.closed.is_none());
    // Incidents that need an operator come first.
    open.sort_by_key(|incident| incident.needs.is_empty());
    let open_rows = html! {
        @for incident in open.iter().take(OPEN_MAX) {
            tr { (render_common_cells(cx, incident)) td .wide { (situation(cx, failover, incident)) } }
        }
    };
    let closed_rows = html! {
        @for incident in &closed {
            tr { (render_common_cells(cx, incident)) td .wide { (describe_outcome(cx, incident)) } }
        }
    };
    let open_caption = if open.len() <= OPEN_MAX {
        cx.text("incident-open")
    } else {
        tr!(
            cx.language,
            "incident-open-truncated",
            shown = OPEN_MAX,
            count = open.len()
        )
    };
    let closed_caption = if listing.is_truncated {
        tr!(
            cx.language,
            "incident-closed-truncated",
            shown = closed.len()
        )
    } else {
        cx.text("incident-closed")
    };
    let columns = |last| {
        [
            "column-incident",
            "column-host",
            "column-state",
            "column-cause",
            "column-failed-at",
            last,
        ]
    };
    html! {
        @if !open.is_empty() { (table(cx, &open_caption, &columns("column-progress"), &open_rows)) }
        @if closed.is_empty() {
            p .faint { (cx.text("incident-none-closed")) }
        } @else {
            (table(cx, &closed_caption, &columns("column-outcome"), &closed_rows))
        }
    }
}

/// Renders the cells that the tables of open and of closed incidents have in common.
fn render_common_cells(cx: Context, incident: &Incident) -> Markup {
    html! {
        th scope="row" {
            a href=(link(cx, incident)) { (tr!(cx.language, "incident-number", id = incident.id.to_string())) }
        }
        td { (host_link(cx, &printable(&incident.host))) }
        td { (badge(cx, incident)) }
        td { (cause(cx, incident)) }
        td { (timestamp(incident.failed_at)) }
    }
}

/// Describes when the host was fenced or would have been, when it returned by itself, and when the incident was closed.
fn describe_outcome(cx: Context, incident: &Incident) -> String {
    let facts = [
        ("outcome-would-fence", incident.would_fence_at),
        ("outcome-fenced", incident.fenced_at),
        ("outcome-returned", incident.returned_at),
        (
            "outcome-closed",
            incident.closed.as_ref().map(|closure| closure.at),
        ),
    ];
    let texts = facts.into_iter().filter_map(|(key, at)| {
        let age = elapsed(incident, at?);
        Some(tr!(cx.language, key, age = age))
    });
    cx.language.list(texts)
}
