//! Declares and renders Prometheus metrics.
//!
//! Each metric is declared with [`metrics!`] in the file that measures it, and each daemon lists the metrics that it
//! serves. Label values come from enums or the configuration; only the fleet metrics use values received from the
//! network.
//!
//! A *metric* has a name and label names, and one *series* for each combination of label values. Methods take the label
//! values in the declared order, so `&[]` selects the only series of a metric without labels.
//!
//! A series lives as long as the component that it describes: [`begin`] or its first update creates it,
//! [`render`] exports it, and [`forget`] removes it.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::core::{Collector, MetricVec, MetricVecBuilder};
use prometheus::{CounterVec, GaugeVec, HistogramOpts, HistogramVec, Opts, Registry, TextEncoder};

use crate::clock;

/// A counter. Each series is initialised to 0 as soon as its labels are known.
pub type Counter = Family<CounterVec>;
/// A gauge. A series is absent while its value is unknown.
pub type Gauge = Family<GaugeVec>;
/// A histogram of durations or sizes.
pub type Histogram = Family<HistogramVec>;

/// A gauge that reports the seconds since an event last occurred. If the event has never occurred, it counts from the
/// initialisation of the series.
pub struct Age {
    /// The time of each series' last event, from `seconds_since_origin`. Ages are computed from it at each scrape.
    event_times: Gauge,
}

/// The metrics that a file declares.
pub type Metrics = &'static [&'static dyn Metric];

/// Declares a static for each metric, and a static list of all of them.
///
/// ```text
/// metrics! {
///     /// The documentation of the list.
///     METRICS:
///     SENT = Counter::new("sent_total", &["publisher"], "The help text");
/// }
/// ```
///
/// This expands to `static SENT: Counter = Counter::new(…);` and `pub static METRICS: Metrics = &[&SENT];`.
#[macro_export]
macro_rules! metrics {
    (
        $(#[$attribute:meta])* $list:ident:
        $($visibility:vis $name:ident = $kind:ident::new($($argument:expr),+ $(,)?)
            $(.$builder:ident($value:expr))*;)+
    ) => {
        $($visibility static $name: $crate::metrics::$kind =
            $crate::metrics::$kind::new($($argument),+)$(.$builder($value))*;)+
        $(#[$attribute])* #[allow(unreachable_pub)] // Only some lists are used by another crate.
        pub static $list: $crate::metrics::Metrics = &[$(&$name),+];
    };
}
pub use metrics;

/// Initialises the series of a component that is starting. For the daemon itself, `labels` is empty.
pub fn begin(lists: &[Metrics], labels: &[(&str, &str)]) {
    for metric in lists.iter().copied().flatten() {
        metric.begin(labels);
    }
}

/// Removes the series of a component that no longer exists, so that names from earlier configurations do not
/// accumulate.
pub fn forget(lists: &[Metrics], labels: &[(&str, &str)]) {
    for metric in lists.iter().copied().flatten() {
        metric.forget(labels);
    }
}

/// This lock is held while metrics are rendered or updated as a group. It is global because two daemons in one process
/// share some metrics.
static RENDER_LOCK: Mutex<()> = Mutex::new(());

/// Runs `change` under the rendering lock, so that no scrape sees a partial update.
pub fn change(change: impl FnOnce()) {
    let _guard = RENDER_LOCK.lock();
    change();
}

/// Renders these metrics in the Prometheus text format. `measure` runs first and updates the metrics that are computed
/// only on demand.
pub fn render(lists: &[Metrics], now: Instant, measure: impl FnOnce()) -> String {
    let _guard = RENDER_LOCK.lock();
    measure();
    let registry = Registry::new();
    for metric in lists.iter().copied().flatten() {
        if let Err(error) = registry.register(metric.collector(now)) {
            tracing::error!(%error, "failed to register metric: duplicate name");
        }
    }
    let text = TextEncoder::new().encode_to_string(&registry.gather());
    text.unwrap_or_else(|error| format!("# {error}\n"))
}

/// Operations common to all metric types.
pub trait Metric: Sync {
    /// Returns the metric's declaration.
    fn declaration(&self) -> &Declaration;
    /// Initialises the series with these labels to 0, so that an alert on a rate does not miss the first event. If
    /// `labels` omits only the last label and that label's possible values are declared, initialises one series for
    /// each value.
    fn begin(&self, labels: &[(&str, &str)]);
    /// Removes every series that has all of these labels.
    fn forget(&self, labels: &[(&str, &str)]);
    /// Returns a collector to register with a Prometheus registry. Only an [`Age`] needs `now`.
    fn collector(&self, now: Instant) -> Box<dyn Collector>;
}

/// The static description of a metric.
#[derive(Debug, Clone)]
pub struct Declaration {
    /// The metric's name.
    pub name: &'static str,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    /// The label names.
    pub labels: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
    /// Returns the possible values of the last label, if they are a fixed set.
    pub last_label_is: Option<fn() -> Vec<&'static str>>,
}

/// One metric with all its series. `V` is the `prometheus` crate's vector type for counters, gauges or histograms.
pub struct Family<V> {
    declared: Declaration,
    /// The upper bounds of a histogram's buckets. Empty for other kinds of metrics.
    buckets: &'static [f64],
    /// Holds all series. It is created on first use, because a `static` can only have a constant initialiser.
    vector: OnceLock<V>,
}

impl<V: Kind> Family<V> {
    /// Declares a metric with a name, label names and help text.
    pub const fn new(
        name: &'static str,
        labels: &'static [&'static str],
        help: &'static str,
    ) -> Self {
        Family {
            declared: Declaration {
                name,
                kind: V::KIND,
                labels,
                help,
                last_label_is: None,
            },
            buckets: &[],
            vector: OnceLock::new(),
        }
    }

    /// Declares the possible values of the last label, such as `applied` and `refused` for a label `result`. A counter
    /// then exports each of these series as 0 before its first event.
    pub const fn last_label_is(mut self, one_of: fn() -> Vec<&'static str>) -> Self {
        self.declared.last_label_is = Some(one_of);
        self
    }

    /// Sets the upper bounds of a histogram's buckets.
    pub const fn buckets(mut self, bounds: &'static [f64]) -> Self {
        self.buckets = bounds;
        self
    }
}

impl<B: MetricVecBuilder + 'static> Family<MetricVec<B>>
where
    MetricVec<B>: Kind,
{
    /// Returns the Prometheus vector that holds all series of this metric. It is created on first use.
    fn vector(&self) -> &MetricVec<B> {
        let declared = &self.declared;
        self.vector.get_or_init(|| {
            let options = Opts::new(declared.name, declared.help);
            let created = MetricVec::make(options, declared.labels, self.buckets);
            // Fails only for an invalid metric name, which `tests/quick/docs/metrics.rs` would catch.
            created.unwrap_or_else(|error| unreachable!("{}: {error}", declared.name))
        })
    }

    /// Returns a handle to one series, so that hot paths can avoid repeated lookups.
    pub fn one(&self, labels: &[&str]) -> B::M {
        self.vector().with_label_values(labels)
    }

    /// Removes every series whose labels satisfy the predicate.
    fn remove_series_if(&self, should_remove: impl Fn(&HashMap<&str, &str>) -> bool) {
        self.for_each_series(|labels, _| {
            if should_remove(labels) {
                // Another thread may have removed the series already.
                let _ = self.vector().remove(labels);
            }
        });
    }

    /// Calls `visit` with the labels of each series and, for gauges, its value.
    fn for_each_series(&self, mut visit: impl FnMut(&HashMap<&str, &str>, f64)) {
        let families = self.vector().collect();
        for metric in families.iter().flat_map(|family| family.get_metric()) {
            let labels = metric
                .get_label()
                .iter()
                .map(|label| (label.name(), label.value()))
                .collect();
            visit(&labels, metric.get_gauge().get_value());
        }
    }
}

impl Counter {
    /// Increments the series by 1.
    pub fn inc(&self, labels: &[&str]) {
        self.one(labels).inc();
    }

    /// Increments the series by `more`.
    pub fn add(&self, labels: &[&str], more: impl Amount) {
        self.one(labels).inc_by(more.amount());
    }
}

impl Gauge {
    /// Sets the value of the series.
    pub fn set(&self, labels: &[&str], value: impl Amount) {
        self.one(labels).set(value.amount());
    }

    /// Sets the value of the series, or removes the series if the value is `None`.
    pub fn show(&self, labels: &[&str], value: Option<impl Amount>) {
        match value {
            Some(value) => self.set(labels, value),
            // Removal fails only if the series is already absent.
            None => drop(self.vector().remove_label_values(labels)),
        }
    }

    /// For a gauge with two labels, replaces all series whose first label has the value `first`. For example,
    /// `show_all("a", &[("x", 1.0)])` sets the series `["a", "x"]` to 1, removes `["a", "y"]` and leaves `["b", "y"]`.
    pub fn show_all(&self, first: &str, series: &[(&str, f64)]) {
        // Set the new series before removing the old ones, so that a concurrent scrape sees no gap.
        for (second, value) in series {
            self.set(&[first, second], *value);
        }
        let [first_label, second_label] = self.declared.labels else {
            return;
        };
        self.remove_series_if(|labels| {
            let has_first = labels.get(first_label) == Some(&first);
            let is_listed = labels
                .get(second_label)
                .is_some_and(|second| series.iter().any(|(listed, _)| listed == second));
            has_first && !is_listed
        });
    }

    /// Removes all series.
    pub fn clear(&self) {
        self.vector().reset();
    }
}

impl Histogram {
    /// Records one size or duration.
    pub fn observe(&self, labels: &[&str], value: impl Amount) {
        self.one(labels).observe(value.amount());
    }
}

impl<B: MetricVecBuilder + 'static> Metric for Family<MetricVec<B>>
where
    MetricVec<B>: Kind,
{
    fn declaration(&self) -> &Declaration {
        &self.declared
    }

    fn begin(&self, labels: &[(&str, &str)]) {
        // A gauge stays absent until its value is known.
        if MetricVec::<B>::KIND == GaugeVec::KIND {
            return;
        }
        let (names, values): (Vec<&str>, Vec<&str>) = labels.iter().copied().unzip();
        // Callers pass a component's labels to all metrics. Skip a metric whose own labels do not start with them.
        let Some(missing) = self.declared.labels.strip_prefix(names.as_slice()) else {
            return;
        };
        // Looking up a series creates it with the value 0.
        if missing.is_empty() {
            self.one(&values);
        } else if missing.len() == 1
            && let Some(possible_values) = self.declared.last_label_is
        {
            for last in possible_values() {
                let mut all_values = values.clone();
                all_values.push(last);
                self.one(&all_values);
            }
        }
    }

    fn forget(&self, labels: &[(&str, &str)]) {
        self.remove_series_if(|series| {
            labels
                .iter()
                .all(|(name, value)| series.get(name) == Some(value))
        });
    }

    fn collector(&self, _now: Instant) -> Box<dyn Collector> {
        Box::new(self.vector().clone())
    }
}

impl Age {
    /// Declares an age gauge with a name, label names and help text.
    pub const fn new(
        name: &'static str,
        labels: &'static [&'static str],
        help: &'static str,
    ) -> Self {
        Age {
            event_times: Gauge::new(name, labels, help),
        }
    }

    /// Records that the event occurred at `at`.
    pub fn restart(&self, labels: &[&str], at: Instant) {
        self.event_times.set(labels, seconds_since_origin(at));
    }

    /// Returns the seconds since the event last occurred.
    pub fn of(&self, labels: &[&str], now: Instant) -> f64 {
        seconds_since_origin(now) - self.event_times.one(labels).get()
    }

    /// Removes all series.
    pub fn clear(&self) {
        self.event_times.clear();
    }
}

/// Converts an instant to a number that a gauge can hold: the seconds since a fixed instant, which is taken at the
/// first call. An [`Age`] stores the time of its event in this form. The result is negative for earlier instants.
fn seconds_since_origin(time: Instant) -> f64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(clock::now);
    // A `Duration` cannot be negative, so measure both directions. At least one of them is zero.
    let after = time.saturating_duration_since(*ORIGIN).as_secs_f64();
    let before = ORIGIN.saturating_duration_since(time).as_secs_f64();
    after - before
}

impl Metric for Age {
    fn declaration(&self) -> &Declaration {
        self.event_times.declaration()
    }

    fn begin(&self, labels: &[(&str, &str)]) {
        let (names, values): (Vec<&str>, Vec<&str>) = labels.iter().copied().unzip();
        if names != self.event_times.declared.labels {
            return;
        }
        // Looking up a new series creates it with the value 0, so any other value is the time of an event and is kept.
        let is_new = self.event_times.one(&values).get() == 0.0;
        if is_new {
            self.restart(&values, clock::now());
        }
    }

    fn forget(&self, labels: &[(&str, &str)]) {
        self.event_times.forget(labels);
    }

    fn collector(&self, now: Instant) -> Box<dyn Collector> {
        // The stored gauge holds the times of the events, so each scrape gets a temporary gauge with their ages.
        let declared = &self.event_times.declared;
        let ages = Gauge::new(declared.name, declared.labels, declared.help);
        self.event_times.for_each_series(|labels, event_time| {
            let age_seconds = seconds_since_origin(now) - event_time;
            let rounded_to_millis = (age_seconds * 1e3).round() / 1e3;
            ages.vector().with(labels).set(rounded_to_millis.max(0.0));
        });
        ages.collector(now)
    }
}

/// A Prometheus metric vector type and its constructor.
pub trait Kind: Sized {
    /// The type's name in the Prometheus text format.
    const KIND: &'static str;
    /// Creates the metric vector.
    fn make(options: Opts, labels: &[&str], buckets: &[f64]) -> prometheus::Result<Self>;
}

impl Kind for CounterVec {
    const KIND: &'static str = "counter";
    fn make(options: Opts, labels: &[&str], _buckets: &[f64]) -> prometheus::Result<Self> {
        CounterVec::new(options, labels)
    }
}

impl Kind for GaugeVec {
    const KIND: &'static str = "gauge";
    fn make(options: Opts, labels: &[&str], _buckets: &[f64]) -> prometheus::Result<Self> {
        GaugeVec::new(options, labels)
    }
}

impl Kind for HistogramVec {
    const KIND: &'static str = "histogram";
    fn make(options: Opts, labels: &[&str], buckets: &[f64]) -> prometheus::Result<Self> {
        HistogramVec::new(HistogramOpts::from(options).buckets(buckets.into()), labels)
    }
}

/// A value that converts to a Prometheus sample. Durations convert to seconds, by Prometheus convention.
pub trait Amount {
    /// Returns the value as a float.
    fn amount(self) -> f64;
}

impl Amount for f64 {
    fn amount(self) -> f64 {
        self
    }
}

impl Amount for bool {
    fn amount(self) -> f64 {
        f64::from(self)
    }
}

impl Amount for u32 {
    fn amount(self) -> f64 {
        f64::from(self)
    }
}

impl Amount for u64 {
    fn amount(self) -> f64 {
        self as f64
    }
}

impl Amount for i64 {
    fn amount(self) -> f64 {
        self as f64
    }
}

impl Amount for usize {
    fn amount(self) -> f64 {
        self as f64
    }
}

impl Amount for Duration {
    fn amount(self) -> f64 {
        self.as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    metrics! {
        ALL:
        DONE = Counter::new("done_total", &["who", "result"], "Done").last_label_is(|| vec!["well", "badly"]);
        TOOK = Histogram::new("took_seconds", &[], "Took").buckets(&[1.0]);
        LEFT = Gauge::new("left", &["who"], "Left");
    }

    metrics! { AGES: AGE = Age::new("age_seconds", &["who"], "Age"); }

    fn series() -> Vec<String> {
        let text = render(&[ALL], clock::now(), || {});
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn begin_zeroes_counters_but_not_gauges_and_forget_removes_matching_series() {
        let took = [
            "took_seconds_bucket{le=\"1\"} 0",
            "took_seconds_bucket{le=\"+Inf\"} 0",
            "took_seconds_sum 0",
            "took_seconds_count 0",
        ];
        begin(&[ALL], &[]);
        assert_eq!(series(), took);
        begin(&[ALL], &[("who", "a")]);
        DONE.add(&["b", "well"], 2_u32);
        LEFT.set(&["a"], 0.5);
        let begun = [
            "done_total{result=\"badly\",who=\"a\"} 0",
            "done_total{result=\"well\",who=\"a\"} 0",
            "done_total{result=\"well\",who=\"b\"} 2",
            "left{who=\"a\"} 0.5",
        ];
        assert_eq!(series(), [&begun[..], &took].concat());
        forget(&[ALL], &[("who", "a")]);
        assert_eq!(series(), [&begun[2..3], &took].concat());
        LEFT.show(&["b"], Some(1.0));
        LEFT.show(&["b"], None::<f64>);
        assert_eq!(series().len(), 5, "an unknown value has no series");
    }

    #[test]
    fn age_is_measured_from_the_last_event() {
        let now = clock::now();
        let shown = |seconds| {
            let text = render(&[AGES], now + Duration::from_secs(seconds), || {});
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix("age_seconds{who=\"c\"} "));
            line.unwrap().parse::<f64>().unwrap().round()
        };
        AGE.restart(&["c"], now - Duration::from_secs(1));
        begin(&[AGES], &[("who", "c")]);
        assert_eq!(shown(9), 10.0, "begin keeps the earlier timestamp");
        AGE.restart(&["c"], now);
        assert_eq!(shown(9), 9.0);
    }
}
