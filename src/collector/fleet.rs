//! Exports fleet metrics: host counts by cluster and state, and hosts that lost storage or are silent.
//!
//! The label values come from the network, so their number is limited and unused series are removed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_status::{FleetStatus, HostState, ProblemKind};
use ha_support::metrics::{self, metrics};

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
        .last_label_is(|| states().collect());
    LOST = Age::new("ceilometer_ha_host_lost_seconds", &["cluster", "host"],
        "Time since a host lost storage connectivity; absent for other hosts and during maintenance");
    SILENT = Age::new("ceilometer_ha_host_silent_seconds", &["cluster", "host"],
        "How long a host has been silent; absent for other hosts, during maintenance and during an announced reboot");
    MAINTAINED = Gauge::new("ceilometer_ha_host_maintenance", &["cluster", "host"],
        "1 for each host in maintenance or an announced reboot, up to 100; use it to mute alerts");
    UNNAMED = Gauge::new("ceilometer_ha_fleet_unnamed_hosts", &[],
        "Hosts that lost storage or are silent but exceed the limit of 100 per-host series");
    AGE = Age::new("ceilometer_ha_fleet_age_seconds", &[],
        "Time since the fleet metrics were last refreshed, or since startup");
}

/// The values of the label `state`.
fn states() -> impl Iterator<Item = &'static str> {
    HostState::ALL
        .map(HostState::as_str)
        .into_iter()
        .chain([MAINTENANCE])
}

/// Removes the fleet series if the last snapshot is older than `AGE_MAX`.
pub(super) fn measure(now: Instant) {
    // Create this series now, so that it is exported before the first snapshot.
    UNNAMED.one(&[]);
    if AGE.of(&[], now) > AGE_MAX.as_secs_f64() {
        clear();
    }
}

fn clear() {
    HOSTS.clear();
    LOST.clear();
    SILENT.clear();
    MAINTAINED.clear();
    UNNAMED.set(&[], 0_u32);
}

/// Records that the last snapshot still holds. Returns false if it has expired, so that its series may be gone.
pub(super) fn confirm(now: Instant) -> bool {
    let is_shown = AGE.of(&[], now) <= AGE_MAX.as_secs_f64();
    if is_shown {
        AGE.restart(&[], now);
    }
    is_shown
}

/// Updates the metrics from a new fleet snapshot.
pub(super) fn show(fleet: &FleetStatus, now: Instant) {
    let cluster = |cluster: &Option<String>| cluster.clone().unwrap_or_default();
    let details = |host: &String| fleet.host_details.get(host);
    let mut clusters: BTreeMap<String, [usize; HostState::ALL.len() + 1]> = BTreeMap::new();
    for host in &fleet.hosts {
        let Some(state) = host.state() else { continue };
        let state = if details(&host.host).is_some_and(|it| it.maintenance.is_some()) {
            MAINTENANCE
        } else {
            state.as_str()
        };
        let counts = clusters.entry(cluster(&host.cluster)).or_default();
        for (count, one) in counts.iter_mut().zip(states()) {
            *count += usize::from(one == state);
        }
    }
    let last_seen = fleet
        .hosts
        .iter()
        .filter(|host| host.state() == Some(HostState::Silent));
    let last_seen =
        last_seen.filter_map(|it| Some((&*it.host, fleet.now.before(it.heard_seconds?))));
    let last_seen: BTreeMap<&str, _> = last_seen.collect();
    let urgent = fleet.problems.iter().filter(|problem| problem.urgent);
    let named = urgent.filter_map(|problem| {
        let age = match problem.kind {
            ProblemKind::StorageLost => &LOST,
            ProblemKind::HostDead | ProblemKind::HostSilent => &SILENT,
            _ => return None,
        };
        // When a silent host is declared dead, its silence still counts from when it was last seen.
        let last_seen = last_seen.get(problem.host.as_deref()?).copied();
        let last_seen = last_seen.filter(|_| problem.kind == ProblemKind::HostDead);
        let held = last_seen
            .or(problem.since)
            .map_or(0.0, |since| fleet.now.seconds_since(since));
        let since = now.checked_sub(Duration::from_secs_f64(held.max(0.0)));
        Some((
            age,
            cluster(&problem.cluster),
            problem.host.as_ref()?,
            since.unwrap_or(now),
        ))
    });
    metrics::change(|| {
        clear();
        for (cluster, counts) in limit_clusters(clusters) {
            for (state, count) in states().zip(counts) {
                HOSTS.set(&[&cluster, state], count);
            }
        }
        let excused = fleet.hosts.iter();
        let excused = excused.filter(|host| details(&host.host).is_some_and(|it| it.excused));
        for host in excused.take(HOSTS_NAMED_MAX) {
            MAINTAINED.set(&[&cluster(&host.cluster), &host.host], 1_u32);
        }
        for (index, (age, cluster, host, since)) in named.enumerate() {
            if index < HOSTS_NAMED_MAX {
                age.restart(&[&cluster, host], since);
            } else {
                UNNAMED.one(&[]).inc();
            }
        }
        AGE.restart(&[], now);
    });
}

/// Keeps the `CLUSTERS_MAX` largest clusters and sums the rest under `OTHER_CLUSTERS`.
fn limit_clusters<const N: usize>(
    clusters: BTreeMap<String, [usize; N]>,
) -> BTreeMap<String, [usize; N]> {
    let mut clusters: Vec<(String, [usize; N])> = clusters.into_iter().collect();
    clusters.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.iter().sum::<usize>()));
    let others = clusters.split_off(clusters.len().min(CLUSTERS_MAX));
    let mut limited: BTreeMap<String, [usize; N]> = clusters.into_iter().collect();
    for (_, others) in others {
        let counts = limited.entry(OTHER_CLUSTERS.to_owned()).or_insert([0; N]);
        for (count, more) in counts.iter_mut().zip(others) {
            *count += more;
        }
    }
    limited
}

#[cfg(test)]
mod tests {
    use ha_model::{Fleet, ReadingStatus, StateRow, UnknownReason, UtcTime, meters};
    use ha_support::clock;

    use super::*;

    /// Builds a fleet from (host, cluster, storage verdict) tuples. Each verdict has held for 7 s.
    fn fleet(hosts: impl Iterator<Item = (String, String, ReadingStatus)>) -> FleetStatus {
        let state = |(host, cluster, verdict): (String, String, ReadingStatus)| StateRow {
            resource_id: host.clone(),
            observer: host,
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
        FleetStatus::new(
            &Fleet {
                now: UtcTime::from_unix_micros(0),
                states: hosts.map(state).collect(),
                paths: Vec::new(),
                rounds: Vec::new(),
                observers: Vec::new(),
                collectors: Vec::new(),
            },
            None,
        )
    }

    fn rendered(now: Instant) -> Vec<String> {
        let text = metrics::render(&[METRICS], now, || measure(now));
        let lines = text
            .lines()
            .filter_map(|line| line.strip_prefix("ceilometer_ha_"));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn per_host_series_vanish_on_recovery_or_stale_snapshot() {
        let start = clock::now();
        let silent = ReadingStatus::Unknown(UnknownReason::Silent);
        let hosts = |a| {
            let hosts = [("a", a), ("b", silent), ("c", ReadingStatus::Up)];
            fleet(
                hosts
                    .into_iter()
                    .map(|(host, is)| (host.to_owned(), "x".to_owned(), is)),
            )
        };
        show(&hosts(ReadingStatus::Down), start);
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
        show(&hosts(ReadingStatus::Up), start);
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
        show(&fleet(hosts), now);
        let text = rendered(now);
        let states = states().count();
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
