//! Assembles the time series of a host's gateways for the charts.
//!
//! By default, history keeps one sample every 30 s, so it shows an outage late and can miss a short outage. Two other
//! sources fill these gaps. Status changes give the exact start and end of each outage. The current state gives the
//! latest value and the time at which that value first appeared.
//!
//! An outage is a period in which the gateway's status was anything other than "answered". The edges of an outage are
//! its start and its end.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{
    ChangeRow, FigureRow, INTERVAL, StateRow, UtcTime, believed_for, declared_interval, meters,
};
use ha_status::identity::CLOCK_OFF_SECONDS;

use super::axis::{Period, TimeAxis};

/// The default of `[compute] ping_loss_ratio`, assumed for agents that don't report their threshold.
pub(super) const DEFAULT_THRESHOLD: f64 = 0.5;

/// Number of time buckets across a chart. Only the highest sample in each bucket is drawn.
const BUCKETS: f64 = 300.0;

/// A chart line is interrupted where the gap between two samples exceeds this multiple of the usual gap.
const GAP_FACTOR: f64 = 5.0;

/// A gap of up to this many seconds between samples is never long enough to interrupt a chart line. The value equals
/// three default history intervals.
const ALWAYS_JOINED_GAP_SECONDS: f64 = 90.0;

/// An outage includes its start but not its end. A sample that belongs before either is placed this much earlier.
const JUST_BEFORE_SECONDS: f64 = 0.001;

/// A time by the database clock, and a value.
pub(super) type Point = (UtcTime, f64);

/// The status code of a gateway that answers. Any other code means an outage.
const ANSWERED: f64 = 0.0;

/// A period in which a gateway was down.
#[derive(Debug, PartialEq)]
pub(super) struct Outage {
    pub(super) from: UtcTime,
    /// The same as `from` while the end is not yet known.
    pub(super) until: UtcTime,
    /// The gateway's status code at the start.
    pub(super) status: f64,
}

impl Outage {
    fn new(from: UtcTime, until: UtcTime, status: f64) -> Self {
        Outage {
            from,
            until,
            status,
        }
    }

    /// Returns an outage whose end is not yet known.
    fn open_ended(from: UtcTime, status: f64) -> Self {
        Outage::new(from, from, status)
    }

    fn is_open_ended(&self) -> bool {
        self.from == self.until
    }

    pub(super) fn period(&self) -> Period {
        (self.from, self.until)
    }
}

/// The history of one gateway.
#[derive(Debug, Default)]
pub(super) struct GatewaySeries {
    /// Loss ratios, 0 to 1, oldest first.
    pub(super) loss: Vec<Point>,
    /// Round-trip times in microseconds, oldest first.
    pub(super) rtt: Vec<Point>,
    /// The periods in which the gateway was down, oldest first.
    pub(super) outages: Vec<Outage>,
    /// The loss ratio above which the agent considers the gateway down.
    pub(super) threshold: Option<f64>,
}

/// The stored rows of one host.
pub(super) struct HostData {
    pub(super) samples: Vec<FigureRow>,
    /// State changes, oldest first.
    pub(super) changes: Vec<ChangeRow>,
    pub(super) states: Vec<StateRow>,
    /// The number of seconds by which the host's clock is behind the database's clock. Sample timestamps come from the
    /// host's clock.
    pub(super) clock_behind_seconds: f64,
}

/// Points joined by a line, which extends horizontally to both ends of the period.
#[derive(Debug, PartialEq)]
pub(super) struct Segment {
    pub(super) period: Period,
    pub(super) points: Vec<Point>,
}

/// Adds a positive or negative number of seconds.
#[allow(clippy::cast_possible_truncation)] // The cast saturates.
pub(super) fn add_seconds(at: UtcTime, seconds: f64) -> UtcTime {
    UtcTime::from_unix_micros(at.unix_micros().saturating_add((seconds * 1e6) as i64))
}

impl HostData {
    /// Returns the series of each gateway that has data in the range, keyed by the gateway's configured name.
    pub(super) fn gateways(&self, axis: TimeAxis) -> BTreeMap<&str, GatewaySeries> {
        let mut by_gateway = BTreeMap::new();
        for (resource, mut series) in self.series_by_resource(axis) {
            series.prepare_for_drawing(axis);
            if series.is_empty() {
                continue;
            }
            // A gateway's resource ID has the form `host/gateway`.
            if let Some((_, gateway)) = resource.split_once('/') {
                by_gateway.insert(gateway, series);
            }
        }
        by_gateway
    }

    /// Combines the samples, the status changes and the current states, by resource ID. The current states come last,
    /// because they supply the end of an outage that the changes have left open.
    fn series_by_resource(&self, axis: TimeAxis) -> BTreeMap<&str, GatewaySeries> {
        let mut by_resource: BTreeMap<&str, GatewaySeries> = BTreeMap::new();
        for row in &self.samples {
            if let Some(at) = row.at
                && let Some(value) = row.volume
            {
                let series = by_resource.entry(&row.resource_id).or_default();
                series.add_point(
                    &row.meter,
                    (add_seconds(at, self.clock_behind_seconds), value),
                );
            }
        }
        let valid_seconds = self.status_valid_seconds();
        for row in self.changes.iter().filter(|row| is_status(&row.meter)) {
            let series = by_resource.entry(&row.resource_id).or_default();
            series.add_change(row, axis.start(), valid_seconds);
        }
        for row in &self.states {
            // When the value was last seen, converted to the database's clock. The conversion is inexact, so keep the
            // time from passing the end of the chart or preceding the value's first appearance.
            let seen = add_seconds(row.observed_at, self.clock_behind_seconds)
                .min(axis.end)
                .max(row.since);
            by_resource
                .entry(&row.resource_id)
                .or_default()
                .add_current(row, seen, axis);
        }
        by_resource
    }

    /// Returns how long a gateway's status stays valid without a newer reading. That depends on the polling interval,
    /// which the agent reports with each status.
    fn status_valid_seconds(&self) -> f64 {
        let status = self.states.iter().find(|row| is_status(&row.meter));
        let interval = status.and_then(|row| declared_interval(row.metadata.get(INTERVAL)?));
        believed_for(interval).as_secs_f64()
    }
}

fn is_status(meter: &str) -> bool {
    meter == meters::GATEWAY_STATUS.name
}

/// Returns the loss threshold that the agent reports with a loss ratio, or `None` if it is missing or invalid.
fn reported_threshold(row: &StateRow) -> Option<f64> {
    let text = row.metadata.get("loss_threshold")?.as_str()?;
    let ratio: f64 = text.parse().ok()?;
    (0.0..=1.0).contains(&ratio).then_some(ratio)
}

impl GatewaySeries {
    /// Adds a point to the loss or round-trip time series. Other meters and impossible values are ignored.
    fn add_point(&mut self, meter: &str, point: Point) {
        let (_, value) = point;
        if meter == meters::GATEWAY_LOSS_RATIO.name && (0.0..=1.0).contains(&value) {
            self.loss.push(point);
        } else if meter == meters::GATEWAY_RTT.name && (0.0..f64::INFINITY).contains(&value) {
            self.rtt.push(point);
        }
    }

    /// Applies a change of the gateway's status, which may end one outage and begin another. `valid_seconds` is how
    /// long a reading stays valid without a newer one.
    fn add_change(&mut self, row: &ChangeRow, chart_start: UtcTime, valid_seconds: f64) {
        if let Some((previous_status, last_seen)) = row.before
            && previous_status != ANSWERED
        {
            // If the readings stopped before this change, the outage is known only up to the last of them.
            let has_gap = row.since.seconds_since(last_seen) > valid_seconds;
            let end = if has_gap { last_seen } else { row.since };
            if let Some(outage) = self.outages.last_mut() {
                outage.until = end;
            } else {
                // No change in the range began this outage, so draw it from the chart's left edge.
                let from = chart_start.min(end);
                self.outages.push(Outage::new(from, end, previous_status));
            }
        }
        let new_status = row.volume;
        if new_status != ANSWERED {
            // The next change, or else the current state, supplies the end.
            self.outages.push(Outage::open_ended(row.since, new_status));
        }
    }

    /// Applies a current state, whose value held from `row.since` until `seen`.
    fn add_current(&mut self, row: &StateRow, seen: UtcTime, axis: TimeAxis) {
        // A value that began before the chart is drawn from its left edge.
        let drawn_from = row.since.max(axis.start()).min(seen);
        self.add_point(&row.meter, (drawn_from, row.volume));
        self.add_point(&row.meter, (seen, row.volume));
        if row.meter == meters::GATEWAY_LOSS_RATIO.name {
            self.threshold = reported_threshold(row);
        }
        if is_status(&row.meter) && row.volume != ANSWERED {
            // While the reading is valid, the outage lasts to the end of the chart. Otherwise, it is known only up to
            // the last reading.
            let is_reading_valid = row.verdict.reason().is_none();
            let until = if is_reading_valid { axis.end } else { seen };
            self.add_current_outage(Outage::new(row.since, until, row.volume));
        }
    }

    /// Adds the outage that the current state shows, unless the status changes have already added it.
    fn add_current_outage(&mut self, current: Outage) {
        match self.outages.last_mut() {
            // The last change opened this outage, and nothing has ended it.
            Some(last) if last.is_open_ended() => last.until = current.until.max(last.from),
            // The changes already show the end of this outage, because they were read after the state.
            Some(last) if last.until > current.from => {}
            _ => self.outages.push(current),
        }
    }

    /// Prepares the series for drawing: drops the data before the chart's start, and aligns and sorts the points.
    fn prepare_for_drawing(&mut self, axis: TimeAxis) {
        self.merge_adjacent_outages();
        self.outages.retain(|outage| outage.until >= axis.start());
        let outages = self.down_periods();
        let threshold = self.threshold.unwrap_or(DEFAULT_THRESHOLD);
        prepare_points(&mut self.loss, threshold, &outages, axis);
        // No round-trip time indicates an outage, however long it is.
        prepare_points(&mut self.rtt, f64::INFINITY, &outages, axis);
    }

    /// Joins outages that follow each other without a gap, and so differ only in their status code.
    fn merge_adjacent_outages(&mut self) {
        let mut merged: Vec<Outage> = Vec::new();
        for outage in self.outages.drain(..) {
            match merged.last_mut() {
                Some(previous) if previous.until == outage.from => previous.until = outage.until,
                _ => merged.push(outage),
            }
        }
        self.outages = merged;
    }

    fn is_empty(&self) -> bool {
        self.loss.is_empty() && self.rtt.is_empty() && self.outages.is_empty()
    }

    pub(super) fn down_periods(&self) -> Vec<Period> {
        self.outages.iter().map(Outage::period).collect()
    }
}

/// Drops the points before the chart's start, aligns the others with the outages, and sorts them by time. A value above
/// `down_above` indicates an outage.
fn prepare_points(points: &mut Vec<Point>, down_above: f64, outages: &[Period], axis: TimeAxis) {
    points.retain(|(at, _)| *at >= axis.start());
    for (at, value) in points.iter_mut() {
        let is_down = *value > down_above;
        *at = align_with_outages(*at, is_down, outages);
    }
    points.sort_by_key(|(at, _)| *at);
    points.dedup();
}

/// Returns a sample's time, adjusted to agree with the outages. `is_down` is whether the sample's value indicates an
/// outage.
///
/// Samples and outages are timed by different clocks, so a sample of 100% loss might be drawn just before the outage
/// that it belongs to. A sample within `CLOCK_OFF_SECONDS` of an edge is therefore moved to the side that matches its
/// value.
fn align_with_outages(at: UtcTime, is_down: bool, outages: &[Period]) -> UtcTime {
    let is_near = |edge: UtcTime| edge.seconds_since(at).abs() <= CLOCK_OFF_SECONDS;
    // Find the first outage that has not ended clearly before the sample.
    let next = outages.partition_point(|(_, until)| *until < at && !is_near(*until));
    let Some(&(from, until)) = outages.get(next) else {
        return at;
    };
    let is_closer_to_start = at.seconds_since(from) < until.seconds_since(at);
    if is_down && (is_near(from) || is_near(until)) {
        // A bad sample belongs inside the outage.
        at.min(until.before(JUST_BEFORE_SECONDS)).max(from)
    } else if is_near(from) && is_closer_to_start {
        // A good sample belongs outside, on the closer side.
        at.min(from.before(JUST_BEFORE_SECONDS))
    } else if is_near(until) {
        at.max(until)
    } else {
        at
    }
}

/// Splits sorted points into segments, so that no line crosses the edge of an outage or a period without data.
pub(super) fn segments(
    points: &[Point],
    outages: &[Period],
    no_data: &[Period],
    axis: TimeAxis,
) -> Vec<Segment> {
    let bucket_seconds = axis.span.seconds() / BUCKETS;
    let usual_gap_seconds = median_spacing(points).max(bucket_seconds);
    let gap_max_seconds = (GAP_FACTOR * usual_gap_seconds).max(ALWAYS_JOINED_GAP_SECONDS);
    let breaks = LineBreaks::new(outages, no_data, gap_max_seconds);

    let mut segments = Vec::new();
    for run in points.chunk_by(|&(earlier, _), &(later, _)| breaks.can_join(earlier, later)) {
        let (Some(&(first, _)), Some(&(last, _))) = (run.first(), run.last()) else {
            continue;
        };
        segments.push(Segment {
            period: breaks.extend_to_edges(first, last),
            points: peak_per_bucket(run, bucket_seconds),
        });
    }
    segments
}

/// Decides where a chart line is interrupted.
struct LineBreaks {
    /// The start and the end of each outage, oldest first.
    outage_edges: Vec<UtcTime>,
    /// The middle of each period without data, oldest first.
    no_data_midpoints: Vec<UtcTime>,
    /// The longest time between two points that a line may bridge.
    gap_max_seconds: f64,
}

impl LineBreaks {
    fn new(outages: &[Period], no_data: &[Period], gap_max_seconds: f64) -> Self {
        let outage_edges = outages
            .iter()
            .flat_map(|(from, until)| [*from, *until])
            .collect();
        let mut no_data_midpoints: Vec<UtcTime> = no_data
            .iter()
            .map(|(from, until)| until.before(until.seconds_since(*from) / 2.0))
            .collect();
        no_data_midpoints.sort_unstable();
        LineBreaks {
            outage_edges,
            no_data_midpoints,
            gap_max_seconds,
        }
    }

    /// Whether a line may connect points at these two times.
    fn can_join(&self, earlier: UtcTime, later: UtcTime) -> bool {
        let crosses_edge = self.count_edges_up_to(earlier) != self.count_edges_up_to(later);
        !crosses_edge && self.has_data_between(earlier, later)
    }

    /// Widens the period from `first` to `last` to the neighbouring edges of outages, unless data is missing between.
    fn extend_to_edges(&self, first: UtcTime, last: UtcTime) -> Period {
        let (edges_before, edges_after) = self.outage_edges.split_at(self.count_edges_up_to(first));
        let from = match edges_before.last() {
            Some(&edge) if self.has_data_between(edge, first) => edge,
            _ => first,
        };
        let until = match edges_after.first() {
            Some(&edge) if self.has_data_between(last, edge) => edge,
            _ => last,
        };
        (from, until)
    }

    fn has_data_between(&self, earlier: UtcTime, later: UtcTime) -> bool {
        let is_gap_short = later.seconds_since(earlier) <= self.gap_max_seconds;
        is_gap_short && self.count_midpoints_before(earlier) == self.count_midpoints_before(later)
    }

    fn count_edges_up_to(&self, at: UtcTime) -> usize {
        self.outage_edges.partition_point(|edge| *edge <= at)
    }

    fn count_midpoints_before(&self, at: UtcTime) -> usize {
        self.no_data_midpoints
            .partition_point(|midpoint| *midpoint < at)
    }
}

/// Returns the highest point in each time bucket.
fn peak_per_bucket(points: &[Point], bucket_seconds: f64) -> Vec<Point> {
    let bucket_of =
        |at: UtcTime| (at.seconds_since(UtcTime::from_unix_micros(0)) / bucket_seconds).floor();
    points
        .chunk_by(|&(earlier, _), &(later, _)| bucket_of(earlier) == bucket_of(later))
        .filter_map(|bucket| bucket.iter().max_by(|(_, a), (_, b)| a.total_cmp(b)))
        .copied()
        .collect()
}

/// Returns the median time between consecutive points in seconds, or 0 if there are fewer than two points.
fn median_spacing(points: &[Point]) -> f64 {
    let mut spacings: Vec<f64> = points
        .array_windows()
        .map(|[(earlier, _), (later, _)]| later.seconds_since(*earlier))
        .collect();
    spacings.sort_by(f64::total_cmp);
    spacings.get(spacings.len() / 2).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use ha_model::{Meter, ReadingStatus, metadata};

    use super::super::axis::Span;
    use super::*;

    fn at(seconds: f64) -> UtcTime {
        add_seconds(UtcTime::from_unix_micros(0), seconds)
    }

    fn axis(span: Span) -> TimeAxis {
        TimeAxis {
            span,
            end: at(span.seconds()),
        }
    }

    fn loss(seconds: f64, ratio: f64) -> FigureRow {
        FigureRow {
            meter: meters::GATEWAY_LOSS_RATIO.name.to_string(),
            resource_id: "n/gw".into(),
            at: Some(at(seconds)),
            volume: Some(ratio),
        }
    }

    fn change(seconds: f64, status: f64, last_seen: f64) -> ChangeRow {
        ChangeRow {
            since: at(seconds),
            reporter: "n".into(),
            meter: meters::GATEWAY_STATUS.name.to_string(),
            resource_id: "n/gw".into(),
            volume: status,
            before: Some((1.0 - status, at(last_seen))),
        }
    }

    fn down_since_290(meter: &Meter) -> StateRow {
        StateRow {
            reporter: "n".into(),
            meter: meter.name.to_string(),
            resource_id: "n/gw".into(),
            epoch: 1,
            seq: 1,
            volume: 1.0,
            since: at(290.0),
            rounds: 9,
            age_seconds: 2.0,
            verdict: ReadingStatus::Known,
            place: None,
            cluster: None,
            quality: String::new(),
            observed_at: at(298.0),
            metadata: metadata([("loss_threshold", "0.25".into())]),
            paths: [].into(),
            confirmed_age_seconds: None,
        }
    }

    fn data(samples: &[(f64, f64)], changes: &[ChangeRow]) -> HostData {
        HostData {
            samples: samples
                .iter()
                .map(|&(seconds, ratio)| loss(seconds, ratio))
                .collect(),
            changes: changes.to_vec(),
            states: Vec::new(),
            clock_behind_seconds: 0.0,
        }
    }

    fn series(data: &HostData) -> GatewaySeries {
        data.gateways(axis(Span::FiveMinutes)).remove("gw").unwrap()
    }

    /// The start, end and values of each segment of the loss line.
    fn line(data: &HostData, no_data: &[Period]) -> Vec<(f64, f64, Vec<f64>)> {
        let series = series(data);
        let all = segments(
            &series.loss,
            &series.down_periods(),
            no_data,
            axis(Span::FiveMinutes),
        );
        let seconds = |time: UtcTime| time.seconds_since(at(0.0));
        all.iter()
            .map(|segment| {
                (
                    seconds(segment.period.0),
                    seconds(segment.period.1),
                    segment.points.iter().map(|point| point.1).collect(),
                )
            })
            .collect()
    }

    #[test]
    fn a_fresh_outage_is_drawn_before_history_has_a_sample_of_it() {
        let mut data = data(&[(250.0, 0.0), (280.0, 0.0)], &[change(290.0, 1.0, 289.0)]);
        data.states = [&meters::GATEWAY_STATUS, &meters::GATEWAY_LOSS_RATIO]
            .map(down_since_290)
            .into();
        assert_eq!(
            line(&data, &[]),
            [(250.0, 290.0, vec![0.0; 2]), (290.0, 300.0, vec![1.0; 2])]
        );
        assert_eq!(
            series(&data).outages,
            [Outage::new(at(290.0), at(300.0), 1.0)]
        );
        assert_eq!(series(&data).threshold, Some(0.25));
    }

    #[test]
    fn an_outage_between_two_samples_interrupts_the_line() {
        let data = data(
            &[(30.0, 0.0), (60.0, 0.0)],
            &[change(40.0, 1.0, 39.0), change(50.0, 0.0, 49.0)],
        );
        assert_eq!(
            line(&data, &[]),
            [(30.0, 40.0, vec![0.0]), (50.0, 60.0, vec![0.0])]
        );
    }

    #[test]
    fn nothing_is_drawn_for_a_time_without_readings() {
        let outage = data(&[], &[change(40.0, 1.0, 39.0), change(250.0, 0.0, 49.0)]);
        assert_eq!(series(&outage).down_periods(), [(at(40.0), at(49.0))]);
        let healthy = data(&[(30.0, 0.0), (45.0, f64::NAN), (60.0, 0.0)], &[]);
        assert_eq!(line(&healthy, &[]), [(30.0, 60.0, vec![0.0; 2])]);
        assert_eq!(line(&healthy, &[(at(35.0), at(55.0))]).len(), 2);
    }

    #[test]
    fn samples_from_a_skewed_clock_line_up_with_outages() {
        let mut data = data(
            &[(130.0, 0.0), (159.9, 1.0), (189.9, 0.0)],
            &[change(40.0, 1.0, 39.0), change(70.0, 0.0, 69.0)],
        );
        data.clock_behind_seconds = -120.0;
        assert_eq!(
            line(&data, &[]),
            [
                (10.0, 40.0, vec![0.0]),
                (40.0, 70.0, vec![1.0]),
                (70.0, 70.0, vec![0.0])
            ]
        );
    }

    #[test]
    fn a_change_of_status_does_not_split_an_outage() {
        let unreachable = ChangeRow {
            volume: 2.0,
            ..change(45.0, 0.0, 44.0)
        };
        let data = data(
            &[],
            &[
                change(40.0, 1.0, 39.0),
                unreachable,
                change(50.0, 0.0, 49.0),
            ],
        );
        assert_eq!(
            series(&data).outages,
            [Outage::new(at(40.0), at(50.0), 1.0)]
        );
    }

    #[test]
    fn downsampling_keeps_peaks() {
        let points: Vec<_> = (0..3600)
            .map(|second| {
                (
                    at(f64::from(second)),
                    if second == 1001 { 1.0 } else { 0.0 },
                )
            })
            .collect();
        let drawn = segments(&points, &[], &[], axis(Span::Hour))
            .remove(0)
            .points;
        assert_eq!(drawn.len(), 300);
        assert!(drawn.contains(&(at(1001.0), 1.0)));
    }
}
