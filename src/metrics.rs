//! Declares and renders Prometheus metrics.
//!
//! Each metric is declared with [`metrics!`] in the file that measures it, and each daemon lists those it serves.
//! Label values come from enums or the configuration; only the fleet metrics use values received from the network.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::core::{Collector, MetricVec, MetricVecBuilder};
use prometheus::{CounterVec, GaugeVec, HistogramOpts, HistogramVec, Opts, Registry, TextEncoder};

use crate::clock;

/// Counts events; begins with 0 as soon as its labels are known.
pub type Counter = Family<CounterVec>;
/// Holds what is so now; absent while that isn't known.
pub type Gauge = Family<GaugeVec>;
/// Counts durations or sizes by how large they are.
pub type Histogram = Family<HistogramVec>;

/// A gauge of how long ago something last happened, or began if it never did.
pub struct Age(Gauge);

/// The metrics that a file declares.
pub type Metrics = &'static [&'static dyn Metric];

/// Declares metrics: makes a static of each entry, and one list of them all.
macro_rules! metrics {
    (
        $(#[$about:meta])* $list:ident:
        $($own:vis $name:ident = $kind:ident::new($($told:expr),+ $(,)?) $(.$more:ident($value:expr))*;)+
    ) => {
        $($own static $name: $crate::metrics::$kind =
            $crate::metrics::$kind::new($($told),+)$(.$more($value))*;)+
        $(#[$about])* pub(crate) static $list: $crate::metrics::Metrics = &[$(&$name),+];
    };
}
pub(crate) use metrics;

/// One metric with all its series.
pub struct Family<V> {
    declared: Declaration,
    buckets: &'static [f64],
    series: OnceLock<V>,
}

impl<V: Kind> Family<V> {
    /// With this name, these labels, and help for whoever reads the metric.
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
            series: OnceLock::new(),
        }
    }

    /// The last label holds a member of this closed list.
    pub const fn last_label_is(mut self, one_of: fn() -> Vec<&'static str>) -> Self {
        self.declared.last_label_is = Some(one_of);
        self
    }

    /// The upper bounds of a histogram's buckets.
    pub const fn buckets(mut self, bounds: &'static [f64]) -> Self {
        self.buckets = bounds;
        self
    }
}

impl Counter {
    /// One more.
    pub fn inc(&self, labels: &[&str]) {
        self.one(labels).inc();
    }

    /// So many more.
    pub fn add(&self, labels: &[&str], more: impl Amount) {
        self.one(labels).inc_by(more.amount());
    }
}

impl Gauge {
    /// This is so now.
    pub fn set(&self, labels: &[&str], value: impl Amount) {
        self.one(labels).set(value.amount());
    }

    /// The same; None if it isn't known.
    pub fn show(&self, labels: &[&str], value: Option<impl Amount>) {
        match value {
            Some(value) => self.set(labels, value),
            // One that isn't there can't be removed, and needn't be.
            None => drop(self.series().remove_label_values(labels)),
        }
    }

    /// These are all series whose first label is this, each with its last label.
    pub fn show_all(&self, first: &str, series: &[(&str, f64)]) {
        for (last, value) in series {
            self.set(&[first, last], *value);
        }
        // Shown first and removed then: a scrape in between finds no gap.
        let [first_name, last_name] = self.declared.labels else {
            return;
        };
        self.forget_if(|labels| {
            let is_shown = |last| series.iter().any(|(shown, _)| shown == last);
            labels.get(first_name) == Some(&first) && !labels.get(last_name).is_some_and(is_shown)
        });
    }

    /// Nothing is known any more.
    pub fn clear(&self) {
        self.series().reset();
    }
}

impl Age {
    /// With this name, these labels, and help for whoever reads the metric.
    pub const fn new(
        name: &'static str,
        labels: &'static [&'static str],
        help: &'static str,
    ) -> Self {
        Age(Gauge::new(name, labels, help))
    }

    /// It happened at this time.
    pub fn restart(&self, labels: &[&str], at: Instant) {
        self.0.set(labels, seconds_at(at));
    }

    /// How long ago that was.
    pub fn of(&self, labels: &[&str], now: Instant) -> f64 {
        seconds_at(now) - self.0.one(labels).get()
    }

    /// Nothing is known any more.
    pub fn clear(&self) {
        self.0.clear();
    }
}

/// A time as a number, which may be negative.
fn seconds_at(time: Instant) -> f64 {
    static ZERO: LazyLock<Instant> = LazyLock::new(clock::now);
    let since = time.saturating_duration_since(*ZERO).as_secs_f64();
    since - ZERO.saturating_duration_since(time).as_secs_f64()
}

impl Histogram {
    /// One more of this size or duration.
    pub fn observe(&self, labels: &[&str], value: impl Amount) {
        self.one(labels).observe(value.amount());
    }
}

/// What Prometheus takes as a number. Times are seconds, as it wants them.
pub trait Amount {
    /// The number.
    fn amount(self) -> f64;
}

macro_rules! amounts {
    ($($of:ty: $amount:expr;)+) => {
        $(impl Amount for $of {
            fn amount(self) -> f64 {
                $amount(self)
            }
        })+
    };
}

amounts! {
    f64: f64::from;
    bool: f64::from;
    u32: f64::from;
    u64: |number| number as f64;
    i64: |number| number as f64;
    usize: |number| number as f64;
    Duration: |time: Duration| time.as_secs_f64();
}

/// What a family does whatever its type.
pub trait Metric: Sync {
    /// What is declared of it.
    fn declaration(&self) -> &Declaration;
    /// Begins the series with these labels at 0, one for each member of a closed list of the label behind them. An alert on a rate
    /// misses the first event of a series that only begins with it.
    fn begin(&self, labels: &[(&str, &str)]);
    /// Removes every series that has all of these labels.
    fn forget(&self, labels: &[(&str, &str)]);
    /// What a registry takes.
    fn collector(&self, now: Instant) -> Box<dyn Collector>;
}

/// What is declared of a metric.
#[derive(Debug, Clone)]
pub struct Declaration {
    /// Its name.
    pub name: &'static str,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// What it measures.
    pub help: &'static str,
    /// What the last label can hold, if that is a closed list.
    pub last_label_is: Option<fn() -> Vec<&'static str>>,
}

impl<B: MetricVecBuilder + 'static> Family<MetricVec<B>>
where
    MetricVec<B>: Kind,
{
    fn series(&self) -> &MetricVec<B> {
        let declared = &self.declared;
        self.series.get_or_init(|| {
            let about = Opts::new(declared.name, declared.help);
            let made = MetricVec::make(about, declared.labels, self.buckets);
            // A name that Prometheus doesn't allow: tests/quick/docs.rs would have met it.
            made.unwrap_or_else(|error| unreachable!("{}: {error}", declared.name))
        })
    }

    /// One series, for whoever counts too often to look it up each time.
    pub fn one(&self, labels: &[&str]) -> B::M {
        self.series().with_label_values(labels)
    }

    /// Removes every series with labels of which this is so.
    fn forget_if(&self, is_gone: impl Fn(&HashMap<&str, &str>) -> bool) {
        self.each(|labels, _| {
            if is_gone(labels) {
                // Somebody else may have removed it already.
                let _ = self.series().remove(labels);
            }
        });
    }

    /// Looks at every series, by its labels and its value if it is a gauge.
    fn each(&self, mut look: impl FnMut(&HashMap<&str, &str>, f64)) {
        let families = self.series().collect();
        for metric in families.iter().flat_map(|family| family.get_metric()) {
            let labels = metric.get_label().iter();
            let labels = labels.map(|label| (label.name(), label.value())).collect();
            look(&labels, metric.get_gauge().get_value());
        }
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
        let (names, values): (Vec<&str>, Vec<&str>) = labels.iter().copied().unzip();
        if MetricVec::<B>::KIND == GaugeVec::KIND {
            return;
        }
        let left = self.declared.labels.strip_prefix(&*names);
        match (left, self.declared.last_label_is) {
            (Some([]), _) => drop(self.one(&values)),
            (Some([_]), Some(one_of)) => {
                for last in one_of() {
                    self.one(&[&*values, &[last]].concat());
                }
            }
            _ => {}
        }
    }

    fn forget(&self, labels: &[(&str, &str)]) {
        self.forget_if(|series| {
            let has = |(name, value): &(&str, &str)| series.get(name) == Some(value);
            labels.iter().all(has)
        });
    }

    fn collector(&self, _: Instant) -> Box<dyn Collector> {
        Box::new(self.series().clone())
    }
}

impl Metric for Age {
    fn declaration(&self) -> &Declaration {
        self.0.declaration()
    }

    fn begin(&self, labels: &[(&str, &str)]) {
        let (names, values): (Vec<&str>, Vec<&str>) = labels.iter().copied().unzip();
        // What goes on isn't younger for it.
        if names == self.0.declared.labels && self.0.one(&values).get() == 0.0 {
            self.restart(&values, clock::now());
        }
    }

    fn forget(&self, labels: &[(&str, &str)]) {
        self.0.forget(labels);
    }

    fn collector(&self, now: Instant) -> Box<dyn Collector> {
        let declared = &self.0.declared;
        let ages = Gauge::new(declared.name, declared.labels, declared.help);
        self.0.each(|labels, at| {
            // Nobody needs more than milliseconds.
            let age = ((seconds_at(now) - at) * 1e3).round() / 1e3;
            ages.series().with(labels).set(age.max(0.0));
        });
        ages.collector(now)
    }
}

/// How the series of each type are made.
pub trait Kind: Sized {
    /// Its name in Prometheus' text format.
    const KIND: &'static str;
    /// Makes them.
    fn make(about: Opts, labels: &[&str], buckets: &[f64]) -> prometheus::Result<Self>;
}

impl Kind for CounterVec {
    const KIND: &'static str = "counter";
    fn make(about: Opts, labels: &[&str], _: &[f64]) -> prometheus::Result<Self> {
        CounterVec::new(about, labels)
    }
}

impl Kind for GaugeVec {
    const KIND: &'static str = "gauge";
    fn make(about: Opts, labels: &[&str], _: &[f64]) -> prometheus::Result<Self> {
        GaugeVec::new(about, labels)
    }
}

impl Kind for HistogramVec {
    const KIND: &'static str = "histogram";
    fn make(about: Opts, labels: &[&str], buckets: &[f64]) -> prometheus::Result<Self> {
        HistogramVec::new(HistogramOpts::from(about).buckets(buckets.into()), labels)
    }
}

/// Begins the series of something that begins; a daemon is what has no labels.
pub fn begin(lists: &[Metrics], labels: &[(&str, &str)]) {
    let all = lists.iter().copied().flatten();
    all.for_each(|metric| metric.begin(labels));
}

/// Removes the series of something that is gone: names that a configuration once had must not pile up.
pub fn forget(lists: &[Metrics], labels: &[(&str, &str)]) {
    let all = lists.iter().copied().flatten();
    all.for_each(|metric| metric.forget(labels));
}

/// Held while metrics are shown, or changed all at once. Two daemons may share a process, and with it the metrics that both have.
static SHOWING: Mutex<()> = Mutex::new(());

/// Changes metrics so that nobody sees half of it.
pub fn change(change: impl FnOnce()) {
    let _alone = SHOWING.lock();
    change();
}

/// Everything in these lists in Prometheus' text format, after `measure` has brought up to date what nobody
/// measures until it is asked for.
pub fn render(lists: &[Metrics], now: Instant, measure: impl FnOnce()) -> String {
    let _alone = SHOWING.lock();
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
    fn counters_begin_with_zero_gauges_with_a_value_and_all_end_with_what_they_name() {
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
        assert_eq!(series().len(), 5, "what isn't known isn't there");
    }

    #[test]
    fn an_age_grows_from_when_it_last_happened() {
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
        assert_eq!(shown(9), 10.0, "it began before");
        AGE.restart(&["c"], now);
        assert_eq!(shown(9), 9.0);
    }
}
