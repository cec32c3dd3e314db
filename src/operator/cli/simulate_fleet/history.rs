//! Compares the stored history of `storage_connectivity` with what the simulated hosts sent.
//!
//! The collector keeps only about one sample per history interval, so the samples cannot be matched one by one.
//! Instead, each must have the right value, none may occur twice, and no gap may be too long. What the hosts sent is
//! known from the manifest, a file that the simulation run wrote.

use std::collections::HashMap;
use std::time::Duration;

use ha_db::{Database, SMALL_FLEET, StoreError};
use ha_model::meters;

use super::manifest::{HostState, Manifest, SentTimes};

/// Number of samples read per query.
const PAGE_SIZE: usize = 10_000;

/// One sample of `storage_connectivity` in the database.
pub(super) struct StoredSample {
    /// In Unix microseconds.
    at: i64,
    value: Option<f64>,
}

pub(super) type SamplesByHost = HashMap<String, Vec<StoredSample>>;

/// Reads the samples that the manifest's hosts produced during the simulation run.
pub(super) async fn read(
    database: &Database,
    manifest: &Manifest,
) -> Result<SamplesByHost, StoreError> {
    let (first_id, last_id) = database.sample_range().await?;
    let mut after_id = first_id - 1;
    let mut samples_by_host = SamplesByHost::new();
    loop {
        let page = database
            .samples_between((after_id, last_id), PAGE_SIZE)
            .await?;
        let Some(last_of_page) = page.last() else {
            return Ok(samples_by_host);
        };
        after_id = last_of_page.id;
        for sample in page {
            if sample.meter == meters::STORAGE_CONNECTIVITY.name
                && let Some(at) = sample.taken_at.map(|at| at.unix_micros())
                && is_from_simulation(manifest, &sample.resource, at)
            {
                let value = sample.volume;
                let samples = samples_by_host.entry(sample.resource).or_default();
                samples.push(StoredSample { at, value });
            }
        }
    }
}

/// Whether `host` is in the manifest, and `at` lies between its first and its last reading.
fn is_from_simulation(manifest: &Manifest, host: &str, at: i64) -> bool {
    let sent = manifest.get(host).map(|host| host.sent);
    sent.is_some_and(|sent| (sent.first_at..=sent.last_at).contains(&at))
}

/// Describes the first discrepancy in one host's history, or returns `None` if there is none. `interval` is
/// `[database] history_interval`.
pub(super) fn difference(
    host: &HostState,
    samples: &mut [StoredSample],
    interval: Duration,
    fleet_size: usize,
) -> Option<String> {
    let sent = host.sent;
    samples.sort_by_key(|sample| sample.at);

    for sample in samples.iter() {
        let expected = expected_value(host, sample.at);
        if sample.value != Some(expected) {
            return Some(format!("history has a sample that is not {expected}"));
        }
    }

    let has_duplicate = samples
        .array_windows()
        .any(|[earlier, later]| earlier.at == later.at);
    if has_duplicate {
        return Some("history has a sample twice".to_owned());
    }

    // In a large fleet, the collector does not store all hosts' first samples at once, but spreads them over time. A
    // host's history may then begin late, or still be empty after a short run.
    let may_begin_late = fleet_size > SMALL_FLEET && !interval.is_zero();
    let begins_at = match samples.first() {
        Some(first) if may_begin_late => first.at,
        Some(_) => sent.first_at,
        None if may_begin_late => return None,
        None => return Some("history has no sample".to_owned()),
    };
    let longest_gap = longest_gap_micros(begins_at, samples, sent.last_at);
    if longest_gap > allowed_gap_micros(sent, interval) {
        let seconds = longest_gap as f64 / 1e6;
        return Some(format!("history has no sample for {seconds:.1} s"));
    }
    None
}

/// Returns the value that a host sent at the time `at`. A simulated host never regains its storage, so the value is 1
/// until a loss, and 0 from then on.
fn expected_value(host: &HostState, at: i64) -> f64 {
    let has_lost_storage = host.storage != 1 && at >= host.storage_since;
    if has_lost_storage { 0.0 } else { 1.0 }
}

/// Returns the longest time without a sample between `start` and `end`. The samples must be sorted by time.
fn longest_gap_micros(start: i64, samples: &[StoredSample], end: i64) -> i64 {
    let mut longest = 0;
    let mut previous_at = start;
    for sample in samples {
        longest = i64::max(longest, sample.at - previous_at);
        previous_at = sample.at;
    }
    i64::max(longest, end - previous_at)
}

/// Returns the longest acceptable time between two stored samples. The collector may store the first reading of one
/// history interval and the last of the next, so samples can be two intervals further apart than the readings were.
fn allowed_gap_micros(sent: SentTimes, interval: Duration) -> i64 {
    let interval_micros = i64::try_from(interval.as_micros()).unwrap_or(i64::MAX);
    sent.gap_max
        .saturating_add(interval_micros.saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    /// Checks samples against a host that reported every second from 0 to 100 s and lost its storage at 50 s.
    fn check(seconds: &[(i64, u8)], hosts: usize) -> Option<String> {
        let reported = HostState {
            storage_since: 50 * SECOND,
            sent: SentTimes {
                first_at: 0,
                last_at: 100 * SECOND,
                gap_max: SECOND,
            },
            ..HostState::default()
        };
        let mut samples: Vec<_> = seconds
            .iter()
            .map(|&(at, volume)| StoredSample {
                at: at * SECOND,
                value: Some(volume.into()),
            })
            .collect();
        difference(&reported, &mut samples, Duration::from_secs(20), hosts)
    }

    #[test]
    fn finds_wrong_repeated_and_missing_samples() {
        assert_eq!(check(&[(90, 0), (0, 1), (30, 1), (60, 0)], 10), None);
        for (samples, expected) in [
            (&[(0, 1), (30, 1), (60, 1), (90, 0)][..], "that is not 0"),
            (&[(0, 1), (30, 1), (30, 1), (60, 0), (90, 0)], "twice"),
            (&[(0, 1), (60, 0), (90, 0)], "no sample for 60.0 s"),
            (&[(0, 1), (30, 1)], "no sample for 70.0 s"),
            (&[(60, 0), (90, 0)], "no sample for 60.0 s"),
            (&[], "no sample"),
        ] {
            let found = check(samples, 10).unwrap_or_default();
            assert!(found.ends_with(expected), "{samples:?}: {found}");
        }
    }

    #[test]
    fn history_may_start_late_in_a_large_fleet() {
        assert_eq!(check(&[(60, 0), (90, 0)], 1000), None);
        assert_eq!(check(&[], 1000), None);
        assert!(check(&[(0, 1), (90, 0)], 1000).is_some());
    }
}
