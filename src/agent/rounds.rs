//! Records metrics and log messages for each polling round.

use std::time::{Duration, Instant};

use ha_model::{FailReason, Sample, Volume, meters};
use ha_support::metrics::{self, metrics};

use super::changes::{Change, Changes};
use super::readings;

metrics! {
    /// Metrics for each source and pollster.
    METRICS:
    ROUNDS = Counter::new("ceilometer_ha_rounds_total", &["source", "pollster"],
        "Completed polling rounds");
    ROUNDS_FAILED = Counter::new("ceilometer_ha_rounds_failed_total", &["source", "pollster"],
        "Polling rounds that produced at least one pollster.failed sample");
    MISSED = Counter::new("ceilometer_ha_rounds_missed_total", &["source", "pollster"],
        "Polling rounds skipped because an earlier round overran or the process was paused");
    SAMPLES = Counter::new("ceilometer_ha_samples_total", &["source", "pollster"],
        "Samples produced by a pollster, including event-driven samples and pollster.failed");
    AGE = Age::new("ceilometer_ha_round_age_seconds", &["source", "pollster"],
        "Time since a pollster last completed a round, or since it started if it has completed none");
    DURATION = Histogram::new("ceilometer_ha_round_duration_seconds", &["source", "pollster"],
        "Duration of polling rounds")
        .buckets(&[0.001, 0.01, 0.1, 0.3, 0.5, 0.8, 1.0, 2.0, 5.0, 30.0]);
    LATENESS = Histogram::new("ceilometer_ha_round_lateness_seconds", &["source", "pollster"],
        "Delay between the scheduled and the actual start of polling rounds")
        .buckets(&[0.001, 0.005, 0.02, 0.1, 0.5, 1.0, 5.0, 30.0]);
}

metrics! {
    /// Failure counters. A series appears when its reason first occurs.
    FAILURES:
    FAILED = Counter::new("ceilometer_ha_pollster_failed_total", &["source", "pollster", "reason"],
        "pollster.failed samples by reason: polls, or single gateways, that gave no reading")
        .last_label_is(|| FailReason::ALL.iter().map(|reason| reason.as_str()).collect());
}

/// Logs and counts the rounds of one pollster of a source.
pub(super) struct Rounds {
    source: String,
    pollster: String,
    /// Compares samples with earlier ones, so that only changes are logged.
    changes: Changes,
}

impl Rounds {
    /// Registers the metrics of a newly started pollster.
    pub(super) fn register(source: &str, pollster: &str) -> Self {
        metrics::begin(&[METRICS], &[("source", source), ("pollster", pollster)]);
        Rounds {
            source: source.to_owned(),
            pollster: pollster.to_owned(),
            changes: Changes::default(),
        }
    }

    /// Returns the source and pollster names as metric labels.
    pub(super) fn labels(&self) -> [&str; 2] {
        [&self.source, &self.pollster]
    }

    /// Records a round that ran for `took`, and started `late` after its scheduled time.
    pub(super) fn record_round(
        &mut self,
        took: Duration,
        late: Duration,
        samples: &[Sample],
        now: Instant,
    ) {
        let labels = self.labels();
        let [source, pollster] = labels;
        ROUNDS.inc(&labels);
        AGE.restart(&labels, now);
        DURATION.observe(&labels, took);
        LATENESS.observe(&labels, late);
        // `true` adds 1, and `false` adds 0.
        let has_failed = failures(samples).next().is_some();
        ROUNDS_FAILED.add(&labels, has_failed);
        readings::update(source, pollster, samples);
        tracing::debug!(
            source,
            pollster,
            ?took,
            ?late,
            samples = samples.len(),
            "polling round completed"
        );
        self.count_samples(samples);
        let changes = self.changes.of_round(samples);
        self.log_changes(changes);
    }

    /// Records event-driven samples, which arrive between rounds.
    pub(super) fn record_events(&mut self, samples: &[Sample]) {
        let [source, pollster] = self.labels();
        tracing::debug!(
            source,
            pollster,
            samples = samples.len(),
            "pollster reported an event"
        );
        self.count_samples(samples);
        let changes = self.changes.of_events(samples);
        self.log_changes(changes);
    }

    /// Records skipped rounds.
    pub(super) fn record_missed(&self, missed: u64) {
        let labels = self.labels();
        let [source, pollster] = labels;
        MISSED.add(&labels, missed);
        tracing::warn!(
            source,
            pollster,
            missed,
            "polling rounds skipped: the previous round overran or the process was paused"
        );
    }

    fn count_samples(&self, samples: &[Sample]) {
        let labels = self.labels();
        let [source, pollster] = labels;
        SAMPLES.add(&labels, samples.len());
        for reason in failures(samples) {
            FAILED.inc(&[source, pollster, reason.as_str()]);
        }
    }

    fn log_changes(&self, changes: Vec<Change>) {
        for change in changes {
            let source = &self.source;
            let Change {
                meter,
                resource_id: resource,
                description,
                is_bad,
            } = change;
            if is_bad {
                tracing::warn!(source, meter, resource, "{description}");
            } else {
                tracing::info!(source, meter, resource, "{description}");
            }
        }
    }
}

/// Returns the reasons of all `pollster.failed` samples.
pub(super) fn failures(samples: &[Sample]) -> impl Iterator<Item = FailReason> {
    samples.iter().filter_map(|sample| match sample.volume {
        Volume::Int(code) if sample.meter == meters::POLLSTER_FAILED => FailReason::from_code(code),
        _ => None,
    })
}
