//! Renders the history section of the host page: state bars, gateway charts and the list of events.
//!
//! A state bar is a horizontal strip over the selected time range, coloured where something failed or no data arrived.
//! String literals such as `history-title` are keys of translated messages.
//!
//! Pure: no I/O and no clock.

use ha_model::meters;
use ha_status::i18n::tr;
use ha_status::{Event, EventKind, HostView, StorageState};
use maud::{Html, html};

use super::axis::{Period, Span, TimeAxis};
use super::chart::GatewayCharts;
use super::context::Context;
use super::layout::{natural_key, period, with_times};
use super::series::HostData;

/// Maximum number of gateways that get charts on a host page. Gateways with outages take priority. The gateway table
/// still lists all of them.
const CHARTED_MAX: usize = 16;

/// The kinds of event during which no readings arrive from the host.
const NOT_REPORTING: [EventKind; 2] = [EventKind::HostUnheard, EventKind::CollectorAway];

/// A host's history over the selected range.
pub(super) struct History {
    pub(super) axis: TimeAxis,
    pub(super) events: Vec<Event>,
    pub(super) data: HostData,
}

/// What one state bar shows.
struct StateBar {
    label_key: &'static str,
    /// The kinds of event that count as a failure on this bar.
    failures: &'static [EventKind],
    /// The CSS class in which those events are drawn.
    failure_class: &'static str,
    /// A period without data that applies only to this bar, such as the time since libvirt's last report.
    own_no_data: Option<Period>,
}

impl History {
    pub(super) fn render(&self, cx: Context, host: &HostView) -> Html {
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
                    ul .events { @for event in &self.events { li { (period(event.at, event.until)) " " (with_times(&event.words)) } } }
                }
            }
        }
    }

    /// Returns the period of an event. One that has not ended lasts to the end of the range.
    fn period_of(&self, event: &Event) -> Period {
        (event.at, event.until.unwrap_or(self.axis.end))
    }

    fn events_of(&self, kinds: &[EventKind]) -> impl Iterator<Item = &Event> {
        self.events
            .iter()
            .filter(move |event| kinds.contains(&event.kind))
    }

    /// Returns the periods in which the host was not reporting, including the time before its first heartbeat.
    fn periods_without_data(&self) -> Vec<Period> {
        let start = self.axis.start();
        let mut periods: Vec<Period> = self
            .events_of(&NOT_REPORTING)
            .map(|event| self.period_of(event))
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

    /// Returns one bar each for storage, reporting and, if the host reports on it, libvirt.
    fn state_bars(&self, host: &HostView) -> Vec<StateBar> {
        let end = self.axis.end;
        let whole_range = (self.axis.start(), end);
        let final_period_of = |seconds: f64| (end.before(seconds), end);

        let is_storage_unknown = host.storage.verdict == StorageState::Unknown;
        let storage_state_period = match host.storage.verdict_seconds {
            Some(seconds_in_state) => final_period_of(seconds_in_state),
            None => whole_range,
        };
        let was_never_seen = host.heard_seconds.is_none();
        let mut bars = vec![
            StateBar {
                label_key: "column-storage",
                failures: &[EventKind::StorageLost],
                failure_class: "failed",
                own_no_data: is_storage_unknown.then_some(storage_state_period),
            },
            StateBar {
                label_key: "history-reporting",
                failures: &NOT_REPORTING,
                failure_class: "missing",
                own_no_data: was_never_seen.then_some(whole_range),
            },
        ];
        if let Some(libvirt) = &host.hypervisor {
            bars.push(StateBar {
                label_key: "history-libvirt",
                failures: &[EventKind::HypervisorSilent],
                failure_class: "failed",
                own_no_data: libvirt.stale.then(|| final_period_of(libvirt.age_seconds)),
            });
        }
        bars
    }

    /// Draws a bar in three layers: "ok" over the whole range, then the periods without data, and the failures on top.
    fn render_state_bar(&self, cx: Context, bar: &StateBar, no_data: &[Period]) -> Html {
        let axis = self.axis;
        html! {
            span { (cx.text(bar.label_key)) }
            svg aria-hidden="true" {
                rect .ok width="100%" height="100%" {}
                @for period in no_data.iter().chain(&bar.own_no_data) {
                    (axis.period("nodata", *period, &cx.text("legend-no-data")))
                }
                @for event in self.events_of(bar.failures) {
                    (axis.period(bar.failure_class, self.period_of(event), &event.words))
                }
            }
        }
    }

    /// Renders the state bars with their time axis and legend.
    fn render_state_bars(&self, cx: Context, host: &HostView, no_data: &[Period]) -> Html {
        html! {
            div .bars {
                @for bar in self.state_bars(host) { (self.render_state_bar(cx, &bar, no_data)) }
                svg .axis aria-hidden="true" { (self.axis.ticks()) }
            }
            ul .legend {
                li .ok { (cx.text("legend-ok")) }
                li .failed { (cx.text("legend-failed")) }
                li .missing { (cx.text("legend-silent")) }
                li .nodata { (cx.text("legend-no-data")) }
            }
        }
    }

    fn render_charts(&self, cx: Context, no_data: &[Period]) -> Html {
        let language = cx.language;
        let axis = self.axis;
        let mut gateways: Vec<_> = self.data.gateways(axis).into_iter().collect();
        let count = gateways.len();
        let is_truncated = count > CHARTED_MAX;
        gateways.sort_by_cached_key(|(name, _)| natural_key(name));
        if is_truncated {
            // Not all gateways get a chart, so move those without outages to the end.
            gateways.sort_by_key(|(_, series)| series.outages.is_empty());
        }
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
            @for gateway_charts in charts { (gateway_charts.render()) }
            @if is_truncated { p { (tr!(language, "history-truncated", shown = CHARTED_MAX, count = count)) } }
        }
    }
}
