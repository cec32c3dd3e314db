//! Defines the host page's time ranges and draws the time axis that its charts share.
//!
//! Pure: no I/O and no clock.

use std::ops::Range;

use ha_model::UtcTime;
use maud::{Html, html};

use super::layout::iso;

/// Minimum width of a period, in percent, so that a short outage stays visible in a long range.
const PERIOD_WIDTH_MIN: f64 = 1.0;

/// The position of `03-01 02:00` in the text `2026-03-01 02:00:00`.
const DATE_AND_TIME_BYTES: Range<usize> = 5..16;
/// The position of `02:00` in the same text.
const TIME_BYTES: Range<usize> = 11..16;

/// A start and an end time.
pub(super) type Period = (UtcTime, UtcTime);

/// The time range that the charts cover, as selected by the `span` query parameter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Span {
    #[default]
    FiveMinutes,
    Hour,
    Day,
    Week,
}

impl Span {
    /// Each span with its query value and message key.
    pub(super) const ALL: [(Span, &str, &str); 4] = [
        (Span::FiveMinutes, "5min", "range-5min"),
        (Span::Hour, "hour", "range-hour"),
        (Span::Day, "day", "range-day"),
        (Span::Week, "week", "range-week"),
    ];

    /// Parses a query value. An empty one gives the default.
    pub(super) fn parse(text: &str) -> Option<Span> {
        let named = Span::ALL.into_iter().find(|(_, value, _)| *value == text);
        named
            .map(|(span, ..)| span)
            .or(text.is_empty().then(Span::default))
    }

    pub(super) fn seconds(self) -> f64 {
        match self {
            Span::FiveMinutes => 300.0,
            Span::Hour => 3600.0,
            Span::Day => 86_400.0,
            Span::Week => 604_800.0,
        }
    }

    /// Returns the tick interval, chosen so that the labels fit on a phone.
    fn tick_seconds(self) -> i64 {
        match self {
            Span::FiveMinutes => 60,
            Span::Hour => 600,
            Span::Day => 4 * 3600,
            Span::Week => 2 * 86_400,
        }
    }
}

/// Maps times to horizontal positions.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeAxis {
    pub(super) span: Span,
    pub(super) end: UtcTime,
}

impl TimeAxis {
    pub(super) fn start(self) -> UtcTime {
        self.end.before(self.span.seconds())
    }

    /// The position of a time, in percent of the width.
    pub(super) fn x(self, at: UtcTime) -> f64 {
        (at.seconds_since(self.start()) / self.span.seconds() * 100.0).clamp(0.0, 100.0)
    }

    /// A full-height rectangle over a period, with a tooltip.
    pub(super) fn period(self, class: &str, period: Period, text: &str) -> Html {
        let (from, to) = period;
        let width = (self.x(to) - self.x(from)).max(PERIOD_WIDTH_MIN);
        // A widened period at the right edge moves left, so that it stays within the chart.
        let left = self.x(from).min(100.0 - width);
        // A period that lasts to the right edge has not ended.
        let title = tooltip(from, (to < self.end).then_some(to), text);
        html! { rect .(class) x=(percent(left)) width=(percent(width)) height="100%" { (title) } }
    }

    /// Draws the grid lines with labels below them. The labels are in UTC until the page's JavaScript converts them to
    /// local time, in the format that `data-tick` names.
    pub(super) fn ticks(self) -> Html {
        let (label_format, label_bytes) = match self.span {
            Span::Week => ("date", DATE_AND_TIME_BYTES),
            _ => ("time", TIME_BYTES),
        };
        html! {
            @for at in self.tick_times() {
                @let x = percent(self.x(at));
                line .grid x1=(x) x2=(x) y2="100%" {}
                text .x x=(x) y="100%" dy="16" data-tick=(label_format) data-at=(iso(at)) {
                    (at.to_second_text().get(label_bytes.clone()).unwrap_or_default())
                }
            }
        }
    }

    /// Returns the whole multiples of the tick interval that lie after the start, up to and including the end.
    fn tick_times(self) -> impl Iterator<Item = UtcTime> {
        let step_micros = self.span.tick_seconds() * 1_000_000;
        let first_multiple = self.start().unix_micros().div_euclid(step_micros) + 1;
        let last_multiple = self.end.unix_micros().div_euclid(step_micros);
        (first_multiple..=last_multiple)
            .map(move |multiple| UtcTime::from_unix_micros(multiple * step_micros))
    }
}

/// An SVG length. Percentages let a chart stretch without distorting its text.
pub(super) fn percent(value: f64) -> String {
    format!("{value:.2}%")
}

/// Renders a native SVG tooltip with the time followed by the text. The page's JavaScript replaces it with a tooltip
/// that appears without delay.
pub(super) fn tooltip(at: UtcTime, until: Option<UtcTime>, text: &str) -> Html {
    html! {
        title data-at=(iso(at)) data-until=[until.map(iso)] {
            (at.to_second_text())
            @if let Some(until) = until { " – " (until.to_second_text()) }
            " UTC\n" (text)
        }
    }
}
