//! Draws a gateway's loss ratio and round-trip time as SVG charts, which work without scripts.
//!
//! Each chart has shaded backgrounds for outages and missing data, a grid, and a line made of segments, which are runs
//! of samples without an interruption. Positions are in percent of the chart's size. String literals such as
//! `chart-loss` are keys of translated messages.
//!
//! Pure: no I/O and no clock.

use ha_model::storage_probe::is_ping;
use ha_status::i18n::{Language, tr};
use ha_status::{gateway_status, probes};
use ha_support::text::{age, printable};
use maud::{Html, html};

use super::axis::{Period, TimeAxis, percent, tooltip};
use super::series::{DEFAULT_THRESHOLD, GatewaySeries, Segment, segments};

/// The loss and round-trip time charts of one gateway. A probed service or file path has only a response time chart.
pub(super) struct GatewayCharts<'a> {
    pub(super) language: Language,
    pub(super) axis: TimeAxis,
    /// What the agent probes. `is_ping` tells a gateway's address from a service or a file path.
    pub(super) name: &'a str,
    pub(super) series: &'a GatewaySeries,
    /// The periods in which the host was not reporting.
    pub(super) no_data: &'a [Period],
}

/// The horizontal line that marks the loss ratio above which a gateway counts as down.
#[derive(Clone, Copy)]
struct Threshold {
    ratio: f64,
    legend_key: &'static str,
}

/// A value axis that starts at zero.
struct Scale {
    /// The value at the top of the chart.
    top: f64,
    /// Formats a value with its unit.
    label: fn(f64) -> String,
}

impl Scale {
    const LOSS: Scale = Scale {
        top: 1.0,
        // A percentage with at most one decimal place.
        label: |ratio| format!("{} %", (ratio * 1000.0).round() / 10.0),
    };

    /// Returns the smallest scale with round tick values that fits `highest`, a round-trip time in microseconds.
    fn rtt(highest: f64) -> Scale {
        Scale {
            top: round_up_for_axis(highest),
            label: |micros| format!("{} ms", micros.round() / 1000.0),
        }
    }

    /// The position of a value, in percent from the top.
    fn y(&self, value: f64) -> f64 {
        100.0 * (1.0 - value / self.top)
    }

    /// Draws five horizontal grid lines, with their labels on the left.
    fn ticks(&self) -> Html {
        html! {
            @for value in [0.0, 0.25, 0.5, 0.75, 1.0].map(|share| share * self.top) {
                (self.horizontal_line("grid", value))
                text .y x="-8" y=(percent(self.y(value))) dy="4" { ((self.label)(value)) }
            }
        }
    }

    fn horizontal_line(&self, class: &str, value: f64) -> Html {
        let y = percent(self.y(value));
        html! { line .(class) x2="100%" y1=(y) y2=(y) {} }
    }
}

/// Rounds up to 100, 200, 400, 1000, 2000 and so on, each of which divides into four round steps. A value beyond the
/// last of these, 400 million, is returned unchanged.
fn round_up_for_axis(value: f64) -> f64 {
    for exponent in 2..=8 {
        for first_digit in [1.0, 2.0, 4.0] {
            let rounded = first_digit * 10_f64.powi(exponent);
            if rounded >= value {
                return rounded;
            }
        }
    }
    value
}

/// Whether one segment ends exactly as the next begins, which happens at the start or end of an outage.
fn are_adjacent(earlier: &Segment, later: &Segment) -> bool {
    let (_, earlier_end) = earlier.period;
    let (later_start, _) = later.period;
    earlier_end == later_start
}

impl GatewayCharts<'_> {
    pub(super) fn render(&self) -> Html {
        let series = self.series;
        let outages = series.down_periods();
        let loss = segments(&series.loss, &outages, self.no_data, self.axis);
        let rtt = segments(&series.rtt, &outages, self.no_data, self.axis);
        let highest_rtt = series
            .rtt
            .iter()
            .map(|(_, value)| *value)
            .fold(0.0, f64::max);
        let rtt_scale = Scale::rtt(highest_rtt);
        html! {
            div .charts {
                @if is_ping(self.name) {
                    (self.render_chart("chart-loss", &loss, &Scale::LOSS, Some(self.loss_threshold())))
                    (self.render_chart("chart-rtt", &rtt, &rtt_scale, None))
                } @else {
                    (self.render_chart("chart-response-time", &rtt, &rtt_scale, None))
                }
            }
        }
    }

    /// Returns the gateway's own threshold if it is known, and otherwise the default.
    fn loss_threshold(&self) -> Threshold {
        match self.series.threshold {
            Some(ratio) => Threshold {
                ratio,
                legend_key: "legend-threshold",
            },
            None => Threshold {
                ratio: DEFAULT_THRESHOLD,
                legend_key: "legend-default-threshold",
            },
        }
    }

    /// Renders one chart with its legend.
    fn render_chart(
        &self,
        title_key: &str,
        line: &[Segment],
        scale: &Scale,
        threshold: Option<Threshold>,
    ) -> Html {
        let language = self.language;
        let title = tr!(language, title_key, gateway = printable(self.name));
        let outage_key = if is_ping(self.name) {
            "legend-outage"
        } else {
            "legend-failed"
        };
        html! {
            figure {
                figcaption { (title) }
                svg .plot role="img" aria-label=(title) {
                    (self.render_backgrounds())
                    (scale.ticks())
                    (self.axis.ticks())
                    @if let Some(threshold) = threshold { (scale.horizontal_line("threshold", threshold.ratio)) }
                    @for adjacent in line.chunk_by(are_adjacent) { (self.render_line(adjacent, scale)) }
                    @for segment in line { (self.render_markers(segment, scale)) }
                    @if line.is_empty() { text .empty x="50%" y="40%" { (language.text("chart-empty")) } }
                }
                ul .legend {
                    li .samples { (language.text("legend-samples")) }
                    @if let Some(threshold) = threshold {
                        li .threshold { (tr!(language, threshold.legend_key, value = (scale.label)(threshold.ratio))) }
                    }
                    li .outage { (language.text(outage_key)) }
                    li .nodata { (language.text("legend-no-data")) }
                }
            }
        }
    }

    /// Shades the periods without data and the outages.
    fn render_backgrounds(&self) -> Html {
        let language = self.language;
        html! {
            @for period in self.no_data { (self.axis.period("nodata", *period, &language.text("legend-no-data"))) }
            @for outage in &self.series.outages {
                @let status = probes::status_words(language, self.name, &gateway_status(outage.status));
                @let key = if is_ping(self.name) { "chart-outage" } else { "chart-failure" };
                @let text = tr!(language, key, status = status, age = age(outage.until.seconds_since(outage.from)));
                (self.axis.period("outage", outage.period(), &text))
            }
        }
    }

    /// Draws one line through adjacent segments, with a vertical step between consecutive segments.
    fn render_line(&self, adjacent: &[Segment], scale: &Scale) -> Html {
        let corner = |at, value| format!("{:.2},{:.2}", self.axis.x(at), scale.y(value));
        let mut corners = Vec::new();
        for segment in adjacent {
            // Extend the first and the last value horizontally to the ends of the period.
            let (from, until) = segment.period;
            if let Some(&(_, value)) = segment.points.first() {
                corners.push(corner(from, value));
            }
            corners.extend(segment.points.iter().map(|&(at, value)| corner(at, value)));
            if let Some(&(_, value)) = segment.points.last() {
                corners.push(corner(until, value));
            }
        }
        // A polyline does not accept percentages, so wrap it in a nested SVG element with coordinates from 0 to 100.
        html! {
            svg viewBox="0 0 100 100" preserveAspectRatio="none" {
                polyline points=(corners.join(" ")) {}
            }
        }
    }

    /// A dot for each sample, with a hover area that reaches halfway to its neighbours.
    fn render_markers(&self, segment: &Segment, scale: &Scale) -> Html {
        let points = &segment.points;
        let (from, until) = segment.period;
        let x = |at| self.axis.x(at);
        // The horizontal positions at which one sample's hover area ends and the next one's begins.
        let mut borders = vec![x(from)];
        for [(earlier, _), (later, _)] in points.array_windows() {
            borders.push(x(*earlier).midpoint(x(*later)));
        }
        borders.push(x(until));
        html! {
            @for ((at, value), &[left, right]) in points.iter().zip(borders.array_windows()) {
                g .sample {
                    (tooltip(*at, None, &(scale.label)(*value)))
                    rect x=(percent(left)) width=(percent(right - left)) height="100%" {}
                    circle cx=(percent(x(*at))) cy=(percent(scale.y(*value))) r="2.5" {}
                }
            }
        }
    }
}
