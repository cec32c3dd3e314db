//! Renders the page layout and shared elements: navigation, times, badges, links and tables.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::LazyLock;

use maud::{DOCTYPE, Markup, html};

use super::context::Context;
use super::snapshot::FleetSnapshot;
use crate::model::UtcTime;
use crate::status::text::age;
use crate::status::{HostDetails, HostState, HostView};

pub(super) const STYLE: &str = include_str!("assets/dashboard.css");
pub(super) const SCRIPT: &str = include_str!("assets/live.js");

/// Part of the assets' URLs, so that browsers don't use cached copies after an upgrade.
static ASSET_VERSION: LazyLock<u64> =
    LazyLock::new(|| BuildHasherDefault::<DefaultHasher>::new().hash_one((STYLE, SCRIPT)));

/// The pages that the navigation leads to, by path and name.
const PAGES: [(&str, &str); 5] = [
    ("", "page-fleet"),
    ("incidents", "page-incidents"),
    ("coverage", "page-coverage"),
    ("events", "page-events"),
    ("pipeline", "page-pipeline"),
];

/// A page of a snapshot. `path` says which of the pages it is, if it is one of them.
pub(super) fn page(
    cx: Context,
    snapshot: &FleetSnapshot,
    path: Option<&str>,
    title: &str,
    main: &Markup,
) -> Markup {
    page_at(cx, snapshot.view.now, path, title, main)
}

/// A page of data that was read at `now`.
pub(super) fn page_at(
    cx: Context,
    now: UtcTime,
    path: Option<&str>,
    title: &str,
    main: &Markup,
) -> Markup {
    let clock =
        html! { (cx.text("page-as-of")) " " time datetime=(iso(now)) data-clock { (clock(now)) } };
    frame(cx, path, title, &clock, main)
}

/// The page in place of all others as long as the database can't be read.
pub(super) fn no_database(cx: Context, why: &str) -> Markup {
    let main = html! {
        h1 { (cx.text("page-no-database")) }
        p .lost { (why) }
        p { (with_code(&cx.text("page-no-database-advice"))) }
    };
    frame(cx, None, &cx.text("page-no-database"), &html! {}, &main)
}

fn frame(cx: Context, path: Option<&str>, title: &str, clock: &Markup, main: &Markup) -> Markup {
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
                header {
                    a .skip href="#main" { (cx.text("page-skip")) }
                    a .name href=(cx.url("")) { "compute-ha" }
                    nav {
                        @for (link, name) in PAGES {
                            a href=(cx.url(link)) aria-current=[(Some(link) == path).then_some("page")] { (cx.text(name)) }
                        }
                    }
                    p #clock data-offline=(cx.text("page-offline")) data-paused=(cx.text("page-paused")) { (clock) }
                }
                (cx.banner())
                main #main tabindex="-1" { (main) }
            }
        }
    }
}

/// A time for machines.
pub(super) fn iso(at: UtcTime) -> String {
    format!("{}Z", at.to_sql_text().replace(' ', "T"))
}

/// A time for people, to the second.
fn clock(at: UtcTime) -> String {
    format!("{} UTC", at.to_second_text())
}

/// When something happened.
pub(super) fn moment(at: UtcTime) -> Markup {
    html! { time datetime=(iso(at)) data-moment { (clock(at)) } }
}

/// The same without the date.
pub(super) fn time_of_day(at: UtcTime) -> Markup {
    let text = at.to_second_text();
    let time = text.split_once(' ').map_or(&*text, |(_, time)| time);
    html! { time datetime=(iso(at)) title=(clock(at)) data-time { (time) } }
}

/// The whole seconds until `end`. The script goes on counting.
pub(super) fn countdown(now: UtcTime, end: UtcTime) -> Markup {
    let seconds = end.seconds_since(now).max(0.0).ceil();
    html! { time datetime=(iso(end)) data-countdown { (format!("{seconds} s")) } }
}

/// How long something has lasted, with when it began behind it. The script goes on counting.
pub(super) fn lasting(now: UtcTime, seconds: Option<f64>) -> Markup {
    let Some(seconds) = seconds.filter(|seconds| seconds.is_finite()) else {
        return html! { span .faint { "–" } };
    };
    let seconds = seconds.max(0.0);
    let since = now.before(seconds);
    html! { time datetime=(iso(since)) title=(clock(since)) data-age { (age(seconds)) } }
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

/// The class of that state.
pub(super) fn class_of(host: &HostView) -> &'static str {
    host.state().map_or("none", HostState::as_str)
}

/// The state as a badge.
pub(super) fn badge(cx: Context, host: &HostView) -> Markup {
    html! { span class=(format!("badge {}", class_of(host))) { (state_label(cx, host.state())) } }
}

/// Marks a host in maintenance; empty for other hosts.
pub(super) fn maintenance_badge(cx: Context, details: Option<&HostDetails>) -> Markup {
    html! {
        @if let Some(words) = details.and_then(|it| it.maintenance_words(cx.language)) {
            " " span .badge.unknown title=(words) { (cx.text("state-maintenance")) }
        }
    }
}

/// A link to the page of a host.
pub(super) fn host_link(cx: Context, host: &str) -> Markup {
    html! { a href=(cx.url(&host_path(host))) translate="no" { (host) } }
}

/// Where the page of a host is.
pub(super) fn host_path(host: &str) -> String {
    format!("hosts/{}", escaped(host))
}

/// A text as a part of a path or a query.
pub(super) fn escaped(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// A table that scrolls by itself where a screen is narrow. `columns` are message keys.
pub(super) fn table(cx: Context, caption: &str, columns: &[&str], rows: &Markup) -> Markup {
    html! {
        div .table role="region" aria-label=(caption) tabindex="0" {
            table {
                caption { (caption) }
                thead { tr { @for column in columns { th scope="col" { (cx.text(column)) } } } }
                tbody { (rows) }
            }
        }
    }
}

/// A message with the parts between backticks marked up as code.
pub(super) fn with_code(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// Numbers and the texts behind them.
pub(super) type NaturalKey<'n> = Vec<(u64, &'n str)>;

/// By what names are ordered as people do it: rack-2 comes before rack-10.
pub(super) fn natural_key(name: &str) -> NaturalKey<'_> {
    let is_digit = |c: char| c.is_ascii_digit();
    let mut parts = Vec::new();
    let mut rest = name;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c| !is_digit(c)).unwrap_or(rest.len()));
        let (text, after) = after.split_at(after.find(is_digit).unwrap_or(after.len()));
        parts.push((number.parse().unwrap_or(0), text));
        rest = after;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_in_the_order_of_their_numbers() {
        let mut names = ["rack-10", "rack-2b", "rack-2", "9", "rack", "10", ""];
        names.sort_by_key(|name| natural_key(name));
        assert_eq!(
            names,
            ["", "rack", "rack-2", "rack-2b", "rack-10", "9", "10"]
        );
    }
}
