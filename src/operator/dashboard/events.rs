//! Renders the events page and parses its query parameters.
//!
//! Pure: no I/O and no clock.

use ha_model::UtcTime;
use ha_status::i18n::{Language, code_name, tr};
use ha_status::identity::AmbiguousHost;
use ha_status::{Event, EventKind, FleetView};
use maud::{Html, html};
use serde::Deserialize;

use super::context::Context;
use super::fleet::render_dropdown;
use super::layout::{self, filter_field, host_link, table, timestamp, with_code, with_times};
use super::snapshot::FleetSnapshot;

/// Maximum number of host links per event.
const LINKS_MAX: usize = 20;

/// The time range and host to list events for.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct EventQuery {
    /// Start of the range: a time in UTC, or an age such as `2h`. Default: `24h`.
    since: String,
    /// End of the range, in the same format. Default: now.
    until: String,
    /// Only list events of this host.
    host: String,
    /// Only list events of this kind, such as `operator_action`.
    pub(super) kind: String,
}

/// The time range and its events, or the reason why the query is invalid.
pub(super) type EventsResult = Result<((UtcTime, UtcTime), Vec<Event>), String>;

impl EventQuery {
    /// Parses the time range. The error is a message in `language`.
    pub(super) fn times(
        &self,
        language: Language,
        now: UtcTime,
    ) -> Result<(UtcTime, UtcTime), String> {
        ha_status::time_range(&self.since, &self.until, now)
            .map_err(|error| error.message(language))
    }

    /// Returns the name under which the filter's host is stored, if a filter is set.
    pub(super) fn stored_host<'a>(
        &'a self,
        fleet: &'a FleetView,
    ) -> Result<Option<&'a str>, AmbiguousHost> {
        self.host().map(|name| fleet.host_name(name)).transpose()
    }

    /// Returns the host filter, if one is set.
    fn host(&self) -> Option<&str> {
        let host = self.host.trim();
        if host.is_empty() { None } else { Some(host) }
    }
}

pub(super) fn page(
    cx: Context,
    snapshot: &FleetSnapshot,
    query: &EventQuery,
    result: &EventsResult,
) -> Html {
    let heading = match query.host() {
        Some(host) => tr!(cx.language, "events-of-host", host = host),
        None => cx.text("page-events"),
    };
    let main = html! {
        h1 { (heading) }
        (render_query_form(cx, query))
        p .faint { (with_code(&cx.text("events-hint"))) }
        @match result {
            Err(error) => p .lost { (error) },
            Ok(((from, to), events)) if events.is_empty() => p {
                (cx.text("events-none")) " " (timestamp(*from)) " – " (timestamp(*to))
            },
            Ok((_, events)) => (render_event_table(cx, events)),
        }
    };
    layout::page(cx, snapshot, Some("events"), &cx.text("page-events"), &main)
}

fn render_query_form(cx: Context, query: &EventQuery) -> Html {
    let names = EventKind::ALL.map(code_name);
    let kinds = names.iter().map(|name| (name.as_str(), name.clone()));
    html! {
        form #filter autocomplete="off" {
            (filter_field(cx, "events-since", "since", &query.since, "24h"))
            (filter_field(cx, "events-until", "until", &query.until, &cx.text("events-now")))
            (filter_field(cx, "column-host", "host", &query.host, &cx.text("page-all")))
            (render_dropdown(cx, "events-kind", "kind", kinds, &query.kind))
            button { (cx.text("page-apply")) }
        }
    }
}

fn render_event_table(cx: Context, events: &[Event]) -> Html {
    let columns = ["column-time", "column-event", "column-hosts"];
    let rows = html! {
        @for event in events {
            tr {
                th scope="row" { (layout::period(event.at, event.until)) }
                td .wide { (with_times(&event.words)) }
                td .wide { (render_host_links(cx, event)) }
            }
        }
    };
    table(cx, &cx.text("events-caption"), &columns, &rows)
}

/// Renders links to an event's first hosts, followed by the number of those left out.
fn render_host_links(cx: Context, event: &Event) -> Html {
    let more = event.hosts.len().saturating_sub(LINKS_MAX);
    html! {
        @for host in event.hosts.iter().take(LINKS_MAX) { (host_link(cx, host)) " " }
        @if more > 0 { (tr!(cx.language, "events-more", count = more)) }
    }
}
