//! Renders the page layout and shared elements: navigation, times, badges, links and tables.
//!
//! String literals such as `page-fleet` are keys of translated messages. Attributes such as `data-age` mark the
//! elements that the page's script, `live.js`, reformats or keeps up to date.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::LazyLock;

use axum::http::StatusCode;
use axum::http::header::VARY;
use axum::response::{IntoResponse, Response};
use ha_model::UtcTime;
use ha_status::{HostDetails, HostState, HostView};
use ha_support::text::{age, sanitize, split_commands};
use maud::{DOCTYPE, Html, html};

use super::context::Context;
use super::snapshot::FleetSnapshot;

pub(super) const STYLE: &str = include_str!("assets/dashboard.css");
/// The page's script, preceded by Idiomorph, which updates the parts of a page that have changed.
pub(super) const SCRIPT: &str = concat!(
    include_str!("assets/idiomorph-0.8.0.min.js"),
    "\n",
    include_str!("assets/live.js")
);

/// A hash of the static assets. It is part of their URLs, so that browsers don't use cached copies after an upgrade.
static ASSET_VERSION: LazyLock<u64> =
    LazyLock::new(|| BuildHasherDefault::<DefaultHasher>::new().hash_one((STYLE, SCRIPT)));

/// The navigation entries: the path and the title's message key.
const PAGES: [(&str, &str); 6] = [
    ("", "page-fleet"),
    ("incidents", "page-incidents"),
    ("outages", "page-outages"),
    ("coverage", "page-coverage"),
    ("events", "page-events"),
    ("pipeline", "page-pipeline"),
];

/// Renders a page based on a snapshot. `active_path` is the entry of [`PAGES`] to highlight, if any.
pub(super) fn page(
    cx: Context,
    snapshot: &FleetSnapshot,
    active_path: Option<&str>,
    title: &str,
    main: &Html,
) -> Html {
    page_at(cx, snapshot.view.now, active_path, title, main)
}

/// Renders a page whose data was read at `now`.
pub(super) fn page_at(
    cx: Context,
    now: UtcTime,
    active_path: Option<&str>,
    title: &str,
    main: &Html,
) -> Html {
    let clock = html! { (cx.text("page-as-of")) " " time datetime=(iso(now)) data-clock { (format_utc(now)) } };
    render_document(cx, active_path, title, &clock, main)
}

/// Renders the error page that is shown instead of any other page while the database cannot be read.
pub(super) fn no_database(cx: Context, why: &str) -> Html {
    let main = html! {
        h1 { (cx.text("page-no-database")) }
        p .lost { (why) }
        p { (with_code(&cx.text("page-no-database-advice"))) }
    };
    render_document(cx, None, &cx.text("page-no-database"), &html! {}, &main)
}

/// Renders the page for a request that names no page, or has an invalid parameter.
pub(super) fn bad_request(cx: Context, why: &str) -> Html {
    let main = html! {
        h1 { (why) }
        p { a href=(cx.url("")) { (cx.text("host-list-all")) } }
    };
    render_document(cx, None, why, &html! {}, &main)
}

/// Wraps `main` in the HTML document that all pages share. `clock` shows when the page's data was read.
fn render_document(
    cx: Context,
    active_path: Option<&str>,
    title: &str,
    clock: &Html,
    main: &Html,
) -> Html {
    let asset = |name| cx.url(&format!("{name}?v={:x}", *ASSET_VERSION));
    html! {
        (DOCTYPE)
        html lang=(cx.language.tag()) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · compute-ha" }
                link rel="stylesheet" href=(asset("dashboard.css"));
                link rel="icon" href="data:,";
                noscript { meta http-equiv="refresh" content="10"; }
                script src=(asset("live.js")) defer {}
            }
            body {
                p #stale role="alert" hidden data-title=(cx.text("page-stale-title")) {
                    span #unanswered { (cx.text("page-stale")) }
                    span #refused hidden { (cx.text("page-stale-refused")) }
                    " " span #updated { (cx.text("page-stale-since")) " " span {} }
                }
                div #page {
                    header {
                        a .skip href="#main" { (cx.text("page-skip")) }
                        a .name href=(cx.url("")) { "compute-ha" }
                        nav {
                            @for (path, title_key) in PAGES {
                                @let is_active = active_path == Some(path);
                                a href=(cx.url(path)) aria-current=[is_active.then_some("page")] { (cx.text(title_key)) }
                            }
                        }
                        p #clock { (clock) }
                    }
                    (cx.banner())
                    main #main tabindex="-1" { (main) }
                }
            }
        }
    }
}

/// Formats a time as ISO 8601, for HTML attributes.
pub(super) fn iso(at: UtcTime) -> String {
    format!("{}Z", at.to_sql_text().replace(' ', "T"))
}

/// Formats a time for display, to the second.
pub(super) fn format_utc(at: UtcTime) -> String {
    format!("{} UTC", at.to_second_text())
}

/// Renders a date and time as a `time` element.
pub(super) fn timestamp(at: UtcTime) -> Html {
    html! { time datetime=(iso(at)) data-moment { (format_utc(at)) } }
}

/// Renders when an event began and, if it has, when it ended.
pub(super) fn period(at: UtcTime, until: Option<UtcTime>) -> Html {
    html! { (timestamp(at)) @if let Some(until) = until.filter(|until| *until > at) { " – " (timestamp(until)) } }
}

/// Renders a time of day, without the date.
pub(super) fn time_of_day(at: UtcTime) -> Html {
    let text = at.to_second_text();
    let time = text.split_once(' ').map_or(&*text, |(_, time)| time);
    html! { time datetime=(iso(at)) title=(format_utc(at)) data-time { (time) } }
}

/// Renders the whole seconds until `end`. The page's JavaScript keeps the countdown running.
pub(super) fn countdown(now: UtcTime, end: UtcTime) -> Html {
    let seconds = end.seconds_since(now).max(0.0).ceil();
    html! { time datetime=(iso(end)) data-countdown { (format!("{seconds} s")) } }
}

/// Renders a duration, with its start time as a tooltip. The page's JavaScript keeps the duration up to date.
pub(super) fn live_duration(now: UtcTime, seconds: Option<f64>) -> Html {
    let Some(seconds) = seconds.filter(|seconds| seconds.is_finite()) else {
        return html! { span .faint { "–" } };
    };
    let seconds = seconds.max(0.0);
    let since = now.before(seconds);
    html! { time datetime=(iso(since)) title=(format_utc(since)) data-age { (age(seconds)) } }
}

/// The display name of a host state.
pub(super) fn state_label(cx: Context, state: Option<HostState>) -> String {
    cx.text(match state {
        Some(HostState::Lost) => "state-lost",
        Some(HostState::Silent) => "state-silent",
        Some(HostState::Unknown) => "state-unknown",
        Some(HostState::Reachable) => "state-reachable",
        None => "state-none",
    })
}

/// Returns the CSS class for a host's state.
pub(super) fn class_of(host: &HostView) -> &'static str {
    host.state().map_or("none", HostState::as_str)
}

/// Renders a host's state as a badge.
pub(super) fn badge(cx: Context, host: &HostView) -> Html {
    html! { span class=(format!("badge {}", class_of(host))) { (state_label(cx, host.state())) } }
}

/// Renders a badge if the host is in maintenance, and nothing otherwise.
pub(super) fn maintenance_badge(cx: Context, details: Option<&HostDetails>) -> Html {
    html! {
        @if let Some(words) = details.and_then(|details| details.maintenance_words(cx.language)) {
            " " span .badge.unknown title=(words) { (cx.text("state-maintenance")) }
        }
    }
}

/// A link to the page of a host.
pub(super) fn host_link(cx: Context, host: &str) -> Html {
    html! { a href=(cx.url(&host_path(host))) translate="no" { (host) } }
}

/// Returns the path of a host's page.
pub(super) fn host_path(host: &str) -> String {
    format!("hosts/{}", url_encode(host))
}

/// Percent-encodes text for a URL path or query.
pub(super) fn url_encode(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Renders a table that scrolls horizontally on narrow screens. `columns` are message keys.
pub(super) fn table(cx: Context, caption: &str, columns: &[&str], rows: &Html) -> Html {
    // With an ID, a live update recognizes the table, and so leaves its scrolling alone.
    let id = columns.join("_");
    html! {
        div .table #(id) role="region" aria-label=(caption) tabindex="0" {
            table {
                caption { (caption) }
                thead { tr { @for column in columns { th scope="col" { (cx.text(column)) } } } }
                tbody { (rows) }
            }
        }
    }
}

/// Renders a message, with its commands as code.
pub(super) fn with_code(message: &str) -> Html {
    html! {
        @for (prose, command) in split_commands(&sanitize(message)) {
            (with_times(prose))
            @if let Some(command) = command { code translate="no" { (command) } }
        }
    }
}

/// Renders a text, with the times in it as elements that the browser shows in its own zone.
pub(super) fn with_times(text: &str) -> Html {
    let time_length = "2026-03-01 02:00:00".len();
    html! {
        @for part in text.split_inclusive(" UTC") {
            @let time = part.strip_suffix(" UTC").and_then(|before| {
                let (prose, time) = before.split_at_checked(before.len().checked_sub(time_length)?)?;
                Some((prose, UtcTime::parse(&time.replace(' ', "T")).ok()?))
            });
            @if let Some((prose, at)) = time { (prose) (timestamp(at)) } @else { (part) }
        }
    }
}

/// Renders a labelled text field of a filter. The page's script makes one for a time take the reader's own zone.
pub(super) fn filter_field(
    cx: Context,
    label_key: &str,
    name: &str,
    value: &str,
    placeholder: &str,
) -> Html {
    let is_time = matches!(name, "since" | "until");
    html! {
        label {
            (cx.text(label_key)) @if is_time { " (" span data-zone { "UTC" } ")" } " "
            input name=(name) value=(value) placeholder=(placeholder) data-when[is_time];
        }
    }
}

/// A name split into pairs of a number and the text that follows it. For example, `rack-10` becomes `(0, "rack-")` and
/// `(10, "")`, where the 0 stands in for the missing leading number.
pub(super) type NaturalKey<'n> = Vec<(u64, &'n str)>;

/// Returns the key for natural sort order, in which `rack-2` precedes `rack-10`.
pub(super) fn natural_key(name: &str) -> NaturalKey<'_> {
    let mut parts = Vec::new();
    let mut rest = name;
    while !rest.is_empty() {
        let (digits, after_digits) = split_before_first(rest, |c| !c.is_ascii_digit());
        let (text, after_text) = split_before_first(after_digits, |c| c.is_ascii_digit());
        parts.push((digits.parse().unwrap_or(0), text));
        rest = after_text;
    }
    parts
}

/// Splits `text` before the first character that matches. If none does, the second part is empty.
fn split_before_first(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(matches).unwrap_or(text.len()))
}

/// Responds with the page, or with an error page if the database could not be read.
pub(super) fn respond(cx: Context, page: Result<impl IntoResponse, Arc<str>>) -> Response {
    let page = page.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, no_database(cx, &error)));
    ([(VARY, "accept-language")], page).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_in_natural_order() {
        let mut names = ["rack-10", "rack-2b", "rack-2", "9", "rack", "10", ""];
        names.sort_by_key(|name| natural_key(name));
        assert_eq!(
            names,
            ["", "rack", "rack-2", "rack-2b", "rack-10", "9", "10"]
        );
    }
}
