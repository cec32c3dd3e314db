//! Exports fleet metrics: host counts by cluster and state, and hosts that lost storage or are silent.
//!
//! The label values come from the network, so their number is limited and unused series are removed.
//!
//! The values come from a snapshot of all hosts, which `polling` reads from the database. A silent host is *excused* if
//! maintenance or an announced shutdown explains its silence.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_model::UtcTime;
use ha_status::{FleetView, HostState, ProblemKind};
use ha_support::metrics::{self, Age, metrics};

/// Maximum number of hosts with their own series. Additional hosts are only counted. One host is enough to raise an
/// alert, and a fault that affects more hosts than this limit is not host-specific.
const HOSTS_NAMED_MAX: usize = 100;

/// Maximum number of clusters with their own label. The largest are kept and the rest are summed.
const CLUSTERS_MAX: usize = 50;

/// The `cluster` label for the sum of the remaining clusters.
const OTHER_CLUSTERS: &str = "(others)";

/// The `state` label of a host in maintenance.
const MAINTENANCE: &str = "maintenance";

/// Maximum age of the fleet snapshot. If the snapshot is older, the fleet series are removed, because their current
/// values are unknown.
const AGE_MAX: Duration = Duration::from_secs(60);

metrics! {
    /// Fleet metrics.
    METRICS:
    HOSTS = Gauge::new("ceilometer_ha_fleet_hosts", &["cluster", "state"],
        "Hosts that report storage connectivity, by cluster and state; hosts in maintenance count only as such")
        .last_label_is(|| state_labels().collect());
    STORAGE_LOST_FOR = Age::new("ceilometer_ha_host_lost_seconds", &["cluster", "host"],
        "Time since a host lost storage connectivity; absent for other hosts and during maintenance");
    SILENT_FOR = Age::new("ceilometer_ha_host_silent_seconds", &["cluster", "host"],
        "How long a host has been silent; absent for other hosts, during maintenance and during an announced reboot");
    EXCUSED_HOSTS = Gauge::new("ceilometer_ha_host_maintenance", &["cluster", "host"],
        "1 for each host in maintenance or an announced reboot, up to 100; use it to mute alerts");
    HOSTS_WITHOUT_SERIES = Gauge::new("ceilometer_ha_fleet_unnamed_hosts", &[],
        "Hosts that lost storage or are silent but exceed the limit of 100 per-host series");
    SNAPSHOT_AGE = Age::new("ceilometer_ha_fleet_age_seconds", &[],
        "Time since the fleet metrics were last refreshed, or since startup");
}

/// The number of hosts in each state, in the order of [`state_labels`].
type StateCounts = [usize; HostState::ALL.len() + 1];

/// The series of a host that lost storage or is silent.
struct HostSeries<'a> {
    metric: &'static Age,
    cluster: &'a str,
    host: &'a str,
    /// When the problem began, on the local monotonic clock.
    since: Instant,
}

/// The values of the label `state`.
fn state_labels() -> impl Iterator<Item = &'static str> {
    HostState::ALL
        .map(HostState::as_str)
        .into_iter()
        .chain([MAINTENANCE])
}

/// Removes the fleet series if the last snapshot is older than `AGE_MAX`. Called before each scrape.
pub(super) fn expire_stale_series(now: Instant) {
    // Create this series now, so that it is exported before the first snapshot.
    HOSTS_WITHOUT_SERIES.one(&[]);
    if !is_fresh(now) {
        clear_series();
    }
}

fn clear_series() {
    HOSTS.clear();
    STORAGE_LOST_FOR.clear();
    SILENT_FOR.clear();
    EXCUSED_HOSTS.clear();
    HOSTS_WITHOUT_SERIES.set(&[], 0_u32);
}

/// Whether the fleet metrics were refreshed within `AGE_MAX`. If not, their series may have been removed.
pub(super) fn is_fresh(now: Instant) -> bool {
    SNAPSHOT_AGE.of(&[], now) <= AGE_MAX.as_secs_f64()
}

/// Keeps the current fleet metrics from expiring, after the caller has found that the fleet is unchanged.
pub(super) fn mark_fresh(now: Instant) {
    SNAPSHOT_AGE.restart(&[], now);
}

/// Updates the metrics from a new fleet snapshot.
pub(super) fn export(fleet: &FleetView, now: Instant) {
    let clusters = limit_clusters(count_by_cluster(fleet));
    let host_series = collect_host_series(fleet, now);
    let excused = fleet.hosts.iter().filter(|host| {
        let details = fleet.host_details.get(&host.host);
        details.is_some_and(|details| details.excused)
    });

    // Replace all series in one change, so that no scrape sees them half filled.
    metrics::change(|| {
        clear_series();
        for (cluster, counts) in clusters {
            for (state, count) in state_labels().zip(counts) {
                HOSTS.set(&[&cluster, state], count);
            }
        }
        for host in excused.take(HOSTS_NAMED_MAX) {
            let cluster = host.cluster.as_deref().unwrap_or_default();
            EXCUSED_HOSTS.set(&[cluster, &host.host], 1_u32);
        }
        export_host_series(&host_series);
        mark_fresh(now);
    });
}

/// Exports the first `HOSTS_NAMED_MAX` series, and only counts the rest.
fn export_host_series(host_series: &[HostSeries<'_>]) {
    for (index, series) in host_series.iter().enumerate() {
        if index < HOSTS_NAMED_MAX {
            // An `Age` metric reports the seconds since the time at which it was restarted.
            let labels = [series.cluster, series.host];
            series.metric.restart(&labels, series.since);
        } else {
            HOSTS_WITHOUT_SERIES.one(&[]).inc();
        }
    }
}

/// Counts the hosts of each cluster by state. A host in maintenance counts only as such.
fn count_by_cluster(fleet: &FleetView) -> BTreeMap<String, StateCounts> {
    let mut clusters: BTreeMap<String, StateCounts> = BTreeMap::new();
    for host in &fleet.hosts {
        let Some(state) = host.state() else { continue };
        let details = fleet.host_details.get(&host.host);
        let label = if details.is_some_and(|details| details.maintenance.is_some()) {
            MAINTENANCE
        } else {
            state.as_str()
        };
        let cluster = host.cluster.clone().unwrap_or_default();
        let counts = clusters.entry(cluster).or_default();
        for (count, counted_label) in counts.iter_mut().zip(state_labels()) {
            if counted_label == label {
                *count += 1;
            }
        }
    }
    clusters
}

/// Returns a series for each urgent problem of a host that lost storage or is silent.
fn collect_host_series(fleet: &FleetView, now: Instant) -> Vec<HostSeries<'_>> {
    let last_seen = last_seen_of_silent_hosts(fleet);
    let mut series = Vec::new();
    for problem in fleet.problems.iter().filter(|problem| problem.urgent) {
        let metric = match problem.kind {
            ProblemKind::StorageLost => &STORAGE_LOST_FOR,
            ProblemKind::HostDead | ProblemKind::HostSilent => &SILENT_FOR,
            _ => continue,
        };
        let Some(host) = problem.host.as_deref() else {
            continue;
        };
        // When a silent host is declared dead, its silence still counts from when it was last seen.
        let began_at = if problem.kind == ProblemKind::HostDead {
            last_seen.get(host).copied().or(problem.since)
        } else {
            problem.since
        };
        series.push(HostSeries {
            metric,
            cluster: problem.cluster.as_deref().unwrap_or_default(),
            host,
            since: began_at.map_or(now, |time| to_local_clock(time, fleet, now)),
        });
    }
    series
}

/// When the last reading of each silent host was received, by host name.
fn last_seen_of_silent_hosts(fleet: &FleetView) -> BTreeMap<&str, UtcTime> {
    let mut last_seen = BTreeMap::new();
    for host in &fleet.hosts {
        if host.state() == Some(HostState::Silent)
            && let Some(seconds_ago) = host.heard_seconds
        {
            last_seen.insert(host.host.as_str(), fleet.now.before(seconds_ago));
        }
    }
    last_seen
}

/// Converts a time in the snapshot, which comes from the database's clock, to the instant with the same age.
fn to_local_clock(time: UtcTime, fleet: &FleetView, now: Instant) -> Instant {
    let age_seconds = fleet.now.seconds_since(time).max(0.0);
    let age = Duration::from_secs_f64(age_seconds);
    now.checked_sub(age).unwrap_or(now)
}

/// Keeps the `CLUSTERS_MAX` largest clusters and sums the rest under `OTHER_CLUSTERS`.
fn limit_clusters(clusters: BTreeMap<String, StateCounts>) -> BTreeMap<String, StateCounts> {
    let mut by_size: Vec<(String, StateCounts)> = clusters.into_iter().collect();
    by_size.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.iter().sum::<usize>()));
    let smallest = by_size.split_off(by_size.len().min(CLUSTERS_MAX));
    let mut limited: BTreeMap<String, StateCounts> = by_size.into_iter().collect();
    for (_, counts) in smallest {
        let totals = limited.entry(OTHER_CLUSTERS.to_owned()).or_default();
        for (total, count) in totals.iter_mut().zip(counts) {
            *total += count;
        }
    }
    limited
}

#[cfg(test)]
mod tests {
    use ha_model::{Fleet, ReadingStatus, StateRow, UnknownReason, meters};
    use ha_support::clock;

    use super::*;

    /// Builds a fleet from (host, cluster, storage verdict) tuples. Each verdict has held for 7 s.
    fn fleet(hosts: impl Iterator<Item = (String, String, ReadingStatus)>) -> FleetView {
        let state = |(host, cluster, verdict): (String, String, ReadingStatus)| StateRow {
            resource_id: host.clone(),
            reporter: host,
            meter: meters::STORAGE_CONNECTIVITY.name.to_string(),
            epoch: 1,
            seq: 1,
            volume: 0.0,
            since: UtcTime::from_unix_micros(-7_000_000),
            rounds: 1,
            age_seconds: 7.0,
            verdict,
            place: None,
            cluster: Some(cluster),
            quality: String::new(),
            observed_at: UtcTime::from_unix_micros(0),
            metadata: [].into(),
            paths: [].into(),
            confirmed_age_seconds: None,
        };
        FleetView::new(
            &Fleet {
                counted: Default::default(),
                now: UtcTime::from_unix_micros(0),
                states: hosts.map(state).collect(),
                paths: Vec::new(),
                rounds: Vec::new(),
                reporters: Vec::new(),
                collectors: Vec::new(),
            },
            ha_model::LivenessRows::new(),
        )
    }

    fn rendered(now: Instant) -> Vec<String> {
        let text = metrics::render(&[METRICS], now, || expire_stale_series(now));
        let lines = text
            .lines()
            .filter_map(|line| line.strip_prefix("ceilometer_ha_"));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn per_host_series_vanish_on_recovery_or_stale_snapshot() {
        let start = clock::now();
        let silent = ReadingStatus::Unknown(UnknownReason::Silent);
        let hosts = |verdict_of_a| {
            let hosts = [("a", verdict_of_a), ("b", silent), ("c", ReadingStatus::Up)];
            fleet(
                hosts
                    .into_iter()
                    .map(|(host, verdict)| (host.to_owned(), "x".to_owned(), verdict)),
            )
        };
        export(&hosts(ReadingStatus::Down), start);
        let text = rendered(start + Duration::from_secs(3));
        for line in [
            "fleet_hosts{cluster=\"x\",state=\"lost\"} 1",
            "fleet_hosts{cluster=\"x\",state=\"reachable\"} 1",
            "fleet_hosts{cluster=\"x\",state=\"silent\"} 1",
            "fleet_hosts{cluster=\"x\",state=\"unknown\"} 0",
            "host_lost_seconds{cluster=\"x\",host=\"a\"} 10",
            "host_silent_seconds{cluster=\"x\",host=\"b\"} 10",
            "fleet_age_seconds 3",
        ] {
            assert!(
                text.iter().any(|rendered| rendered == line),
                "no {line}: {text:#?}"
            );
        }
        export(&hosts(ReadingStatus::Up), start);
        let text = rendered(start);
        assert!(
            !text.iter().any(|line| line.starts_with("host_lost")),
            "{text:#?}"
        );
        let text = rendered(start + AGE_MAX * 2);
        assert_eq!(text, ["fleet_age_seconds 120", "fleet_unnamed_hosts 0"]);
    }

    #[test]
    fn ten_thousand_hosts_make_a_bounded_number_of_series() {
        let now = clock::now();
        let hosts =
            (0..10_000).map(|n| (format!("n{n}"), format!("c{}", n % 90), ReadingStatus::Down));
        export(&fleet(hosts), now);
        let text = rendered(now);
        let states = state_labels().count();
        assert_eq!(
            text.len(),
            (CLUSTERS_MAX + 1) * states + HOSTS_NAMED_MAX + 2
        );
        assert!(text.contains(&"fleet_unnamed_hosts 9900".to_owned()));
        let others = text
            .iter()
            .find(|line| line.contains("(others)") && line.contains("lost"));
        assert!(others.unwrap().ends_with(" 4440"), "{others:?}");
    }
}
