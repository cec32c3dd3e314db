//! Renders the history section of the host page: state bars, gateway charts and the list of events.
//!
//! Pure: no I/O and no clock.

use ha_model::meters;
use ha_status::i18n::tr;
use ha_status::{DetailedEvent, Event, EventKind, HostView, StorageState};
use maud::{Markup, html};

use super::axis::{Period, Span, TimeAxis};
use super::chart::GatewayCharts;
use super::context::Context;
use super::layout::{natural_key, timestamp};
use super::series::HostData;

/// Maximum number of gateways that get charts on a host page. Gateways with outages take priority. The gateway table
/// still lists all of them.
const CHARTED_MAX: usize = 16;

/// The kinds of event during which no readings arrive from the host.
const NOT_REPORTING: [EventKind; 2] = [EventKind::HostUnheard, EventKind::CollectorAway];

/// A host's history over the selected range.
pub(super) struct History {
    pub(super) axis: TimeAxis,
    pub(super) events: Vec<DetailedEvent>,
    pub(super) data: HostData,
}

impl History {
    pub(super) fn render(&self, cx: Context, host: &HostView) -> Markup {
        let no_data = self.periods_without_data();
        html! {
            section .timeline aria-labelledby="history" {
                div .ranges {
                    h2 #history { (cx.text("history-title")) }
                    @for (span, value, key) in Span::ALL {
                        a href=(format!("?span={value}")) aria-current=[(span == self.axis.span).then_some("true")] {
                            (cx.text(key))
                        }
                    }
                }
                (self.render_state_bars(cx, host, &no_data))
                (self.render_charts(cx, &no_data))
                h2 { (cx.text("page-events")) }
                @if self.events.is_empty() {
                    p { (cx.text("history-no-events")) }
                } @else {
                    ul .events { @for event in &self.events { li { (timestamp(event.at)) " " (event.words) } } }
                }
            }
        }
    }

    fn period(&self, event: &Event) -> Period {
        (event.at, event.until.unwrap_or(self.axis.end))
    }

    fn events_of(&self, kinds: &[EventKind]) -> impl Iterator<Item = &Event> {
        self.events
            .iter()
            .map(|detailed| &detailed.event)
            .filter(move |event| kinds.contains(&event.kind))
    }

    /// Returns the periods in which the host was not reporting, including the time before its first heartbeat.
    fn periods_without_data(&self) -> Vec<Period> {
        let start = self.axis.start();
        let mut periods: Vec<Period> = self
            .events_of(&NOT_REPORTING)
            .map(|event| self.period(event))
            .collect();
        let first_heartbeat = self
            .data
            .changes
            .iter()
            .find(|row| row.meter == meters::HEARTBEAT.name);
        // A change without a previous value is the host's very first heartbeat, so there is no data before it.
        if let Some(row) = first_heartbeat
            && row.before.is_none()
            && row.since > start
        {
            periods.push((start, row.since));
        }
        periods
    }

    /// Renders one bar each for storage, reporting and libvirt, with the periods of failure marked on it.
    fn render_state_bars(&self, cx: Context, host: &HostView, no_data: &[Period]) -> Markup {
        let axis = self.axis;
        // Returns the period of the last `seconds`, or the whole range for `None`.
        let last = |seconds: Option<f64>| match seconds {
            Some(seconds) => (axis.end.before(seconds), axis.end),
            None => (axis.start(), axis.end),
        };
        // Draws one bar in three layers: "ok" over the whole range, then the periods without data, and on top the
        // events of `kinds` in the CSS class `class`. `key` is the label's message key, and `unknown` is a further
        // period without data that applies only to this bar.
        let bar = |key: &str, class: &str, kinds: &[EventKind], unknown: Option<Period>| {
            html! {
                span { (cx.text(key)) }
                svg aria-hidden="true" {
                    rect .ok width="100%" height="100%" {}
                    @for period in no_data.iter().chain(&unknown) {
                        (axis.period("nodata", *period, &cx.text("legend-no-data")))
                    }
                    @for event in self.events_of(kinds) { (axis.period(class, self.period(event), &event.words)) }
                }
            }
        };
        let storage = &host.storage;
        let storage_unknown =
            (storage.verdict == StorageState::Unknown).then(|| last(storage.verdict_seconds));
        let never_seen = host.heard_seconds.is_none().then(|| last(None));
        html! {
            div .bars {
                (bar("column-storage", "failed", &[EventKind::StorageLost], storage_unknown))
                (bar("history-reporting", "missing", &NOT_REPORTING, never_seen))
                @if let Some(libvirt) = &host.hypervisor {
                    @let stale = libvirt.stale.then(|| last(Some(libvirt.age_seconds)));
                    (bar("history-libvirt", "failed", &[EventKind::HypervisorSilent], stale))
                }
                svg .axis aria-hidden="true" { (axis.ticks()) }
            }
            ul .legend {
                li .ok { (cx.text("legend-ok")) }
                li .failed { (cx.text("legend-failed")) }
                li .missing { (cx.text("legend-silent")) }
                li .nodata { (cx.text("legend-no-data")) }
            }
        }
    }

    fn render_charts(&self, cx: Context, no_data: &[Period]) -> Markup {
        let language = cx.language;
        let axis = self.axis;
        let mut gateways: Vec<_> = self.data.gateways(axis).into_iter().collect();
        let count = gateways.len();
        let is_truncated = count > CHARTED_MAX;
        // If not all gateways get a chart, those with outages come first.
        gateways.sort_by_cached_key(|(name, series)| {
            (is_truncated && series.outages.is_empty(), natural_key(name))
        });
        let charts = gateways
            .iter()
            .take(CHARTED_MAX)
            .map(|(name, series)| GatewayCharts {
                language,
                axis,
                name,
                series,
                no_data,
            });
        html! {
            @for pair in charts { (pair.render()) }
            @if is_truncated { p { (tr!(language, "history-truncated", shown = CHARTED_MAX, count = count)) } }
        }
    }
}
