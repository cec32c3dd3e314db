//! Compares the stored history of `storage_connectivity` with what the simulated hosts sent.
//!
//! The collector keeps only about one *sample* per history interval, so the samples cannot be matched one by one.
//! Instead, each must have the right value, none may occur twice, and no gap may be too long. What the hosts sent is
//! known from the *manifest*, a file that the simulation run wrote.

use std::collections::HashMap;
use std::time::Duration;

use ha_db::{Database, SMALL_FLEET, StoreError};
use ha_model::meters;

use super::manifest::{HostState, Manifest, SentTimes};

/// Number of samples read per query.
const PAGE: usize = 10_000;

/// Each host's samples: the time in Unix microseconds, and the value.
pub(super) type Samples = HashMap<String, Vec<(i64, Option<f64>)>>;

/// Reads the samples that the manifest's hosts produced during the simulation run.
pub(super) async fn read(database: &Database, manifest: &Manifest) -> Result<Samples, StoreError> {
    let (first, last) = database.sample_range().await?;
    let mut after_id = first - 1;
    let mut samples_by_host = Samples::new();
    loop {
        let page = database.samples_between((after_id, last), PAGE).await?;
        let Some(end) = page.last().map(|sample| sample.id) else {
            return Ok(samples_by_host);
        };
        after_id = end;
        for sample in page {
            if sample.meter == meters::STORAGE_CONNECTIVITY.name
                && let Some(sent) = manifest.get(&sample.resource).and_then(|host| host.sent)
                && let Some(at) = sample.taken_at.map(|at| at.unix_micros())
                && (sent.first_at..=sent.last_at).contains(&at)
            {
                let samples = samples_by_host.entry(sample.resource).or_default();
                samples.push((at, sample.volume));
            }
        }
    }
}

/// Returns the first discrepancy in one host's history, given the fleet's size and `[database] history_interval`.
pub(super) fn difference(
    reported: &HostState,
    samples: &mut [(i64, Option<f64>)],
    interval: Duration,
    fleet_size: usize,
) -> Option<String> {
    let sent = reported.sent?;
    samples.sort_by_key(|(at, _)| *at);
    for &(at, volume) in samples.iter() {
        let expected = expected_value(reported, at);
        if volume != Some(expected) {
            return Some(format!("history has a sample that is not {expected}"));
        }
    }
    let mut times: Vec<i64> = samples.iter().map(|(at, _)| *at).collect();
    if times
        .array_windows()
        .any(|[earlier, later]| earlier == later)
    {
        return Some("history has a sample twice".to_owned());
    }

    // In a large fleet, the collector does not store all hosts' first samples at once, but spreads them over time. A
    // host's history may then begin late, or still be empty after a short run.
    let must_begin_at_once = fleet_size <= SMALL_FLEET || interval.is_zero();
    if must_begin_at_once && times.is_empty() {
        return Some("history has no sample".to_owned());
    }
    // Put the first and the last sending time around the samples, so that a gap at either end is found too.
    if must_begin_at_once {
        times.insert(0, sent.first_at);
    }
    times.push(sent.last_at);
    let longest_gap = times
        .array_windows()
        .map(|[earlier, later]| later - earlier)
        .max()?;
    if longest_gap > allowed_gap_micros(sent, interval) {
        let seconds = longest_gap as f64 / 1e6;
        return Some(format!("history has no sample for {seconds:.1} s"));
    }
    None
}

/// Returns the value that a host sent at the time `at`. A simulated host never regains its storage, so the value is 1
/// until a loss, and 0 from then on.
fn expected_value(reported: &HostState, at: i64) -> f64 {
    let has_storage = reported.storage == 1 || at < reported.since;
    if has_storage { 1.0 } else { 0.0 }
}

/// Returns the longest acceptable time between two stored samples. The collector may store any one reading of each
/// history interval, so they can be two intervals further apart than the readings were.
fn allowed_gap_micros(sent: SentTimes, interval: Duration) -> i64 {
    let interval = i64::try_from(interval.as_micros()).unwrap_or(i64::MAX);
    sent.gap_max.saturating_add(interval.saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    /// Checks samples against a host that reported every second from 0 to 100 s and lost its storage at 50 s.
    fn check(seconds: &[(i64, u8)], hosts: usize) -> Option<String> {
        let reported = HostState {
            since: 50 * SECOND,
            sent: Some(SentTimes {
                first_at: 0,
                last_at: 100 * SECOND,
                gap_max: SECOND,
            }),
            ..HostState::default()
        };
        let mut samples: Vec<_> = seconds
            .iter()
            .map(|&(at, volume)| (at * SECOND, Some(volume.into())))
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
