//! Computes how long a collector has been able to receive on each path without interruption.
//!
//! A path is a publisher URL. Two things prove that a path works:
//!
//! 1. The collector's heartbeats pass through its socket, queue and database.
//! 2. Readings keep arriving on the path. Heartbeats cross neither the network nor the broker, so
//!    only other hosts can show that these work. A UDP path with one host is exempt, because that
//!    host's failure could otherwise never be detected.
//!
//! A reading that gives the second proof is called a *witness*. [`Receptions`] records the readings as they are stored.
//! At each heartbeat, it sums them up as the [`Traffic`] of each path, from which [`Listener::after`] computes the
//! path's new listening period.
//!
//! Times are Unix microseconds by the database's clock.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};
use ha_model::{is_same_host, may_be_host};

use crate::plan::rows::AgentReading;

/// If at least this many hosts stop reporting on a path and no host still reports on it, the path itself is suspected
/// of having failed.
const PATH_FAILURE_HOSTS_MIN: i64 = 2;

/// A host counts as a user of a path if it reported within this time before the path's latest reading. The value is
/// twice the interval of Ceilometer's default pipelines.
const ACTIVE_HOST_MICROS: i64 = 60_000_000;

/// The longest gap between two collector heartbeats, which are sent every 0.75 s.
pub(crate) const HEARTBEAT_GAP_MICROS: i64 = 3_000_000;

/// The maximum number of tracked paths. A collector normally has one per address and topic. Hosts that use only paths
/// beyond this limit are never reported as silent.
const PATHS_MAX: usize = 64;

/// The maximum number of hosts recorded per path, far above any fleet. Hosts beyond this limit are never reported as
/// silent.
const HOSTS_PER_PATH_MAX: usize = 65_536;

/// How long the collector remembers that a host's message was refused or delayed. Such a message still shows that the
/// host is running, so it is remembered for longer than any host's timeout.
const UNUSABLE_MICROS: i64 = 200_000_000;

/// A host's timeout counts as imminent from this long before it expires until this long after. The collector can then
/// send an additional heartbeat, to prove the host's silence without waiting for the regular one.
const IMMINENT_MICROS: i64 = 1_000_000;

/// If more timeouts are imminent at once, their cause may be an overload, which additional heartbeats would worsen.
const IMMINENT_MAX: usize = 4;

/// A period without interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) since: i64,
    pub(crate) until: i64,
}

impl Period {
    /// The collector's uninterrupted listening period after a new heartbeat. `lost_at` is when the collector last
    /// dropped a message.
    pub(crate) fn after_heartbeat(
        before: Option<Period>,
        sent_at: i64,
        lost_at: Option<i64>,
    ) -> Self {
        let mut since = sent_at;
        if let Some(before) = before {
            // The gap is negative if the clock was set back, which also restarts the period.
            let gap = sent_at - before.until;
            if (0..=HEARTBEAT_GAP_MICROS).contains(&gap) {
                since = before.since;
            }
        }
        // The dropped message may have been any host's, so listening counts only from then on.
        if let Some(lost_at) = lost_at {
            since = since.max(lost_at);
        }
        Period {
            since,
            until: sent_at,
        }
    }
}

/// A collector's ability to receive on one path: a row of `ha_listener`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Listener {
    /// The latest period in which the path is known to have worked without interruption.
    pub(crate) period: Period,
    /// When any reading last arrived.
    pub(crate) received_at: i64,
    /// The shortest timeout among the path's hosts.
    pub(crate) timeout: i64,
    /// How many hosts use the path, or used it until it was interrupted.
    pub(crate) hosts: i64,
    /// Whether the path has delivered readings from outside the collector's machine. If it has not, the same URL may
    /// reach a different collector from other hosts, as a loopback address would.
    pub(crate) is_remote: bool,
}

impl Listener {
    /// Whether no reading has arrived for longer than the hosts' timeout.
    pub(crate) fn is_idle(&self, sent_at: i64) -> bool {
        sent_at - self.received_at > self.timeout
    }

    /// Whether only the end of the period and the last arrival differ from `before`.
    pub(crate) fn continues(&self, before: &Listener) -> bool {
        let advanced = Listener {
            period: Period {
                until: self.period.until,
                ..before.period
            },
            received_at: self.received_at,
            ..*before
        };
        *self == advanced
    }

    /// The time since the last report on a path that several hosts use. None until that time exceeds their timeout.
    pub(crate) fn interrupted_for(&self, sent_at: i64) -> Option<i64> {
        let lasted = sent_at - self.period.until;
        let is_interrupted = self.hosts >= PATH_FAILURE_HOSTS_MIN && lasted > self.timeout;
        is_interrupted.then_some(lasted)
    }

    /// Computes a path's row after a heartbeat, from its previous row and its traffic. None if it has neither.
    /// `collector_period` is how long the collector's heartbeats have passed without interruption.
    pub(crate) fn after(
        before: Option<Listener>,
        path: &str,
        traffic: Option<Traffic>,
        collector_period: Period,
    ) -> Option<Listener> {
        let (received_at, timeout) = match (traffic, before) {
            (Some(traffic), _) => (traffic.received_at, traffic.timeout),
            (None, Some(before)) => (before.received_at, before.timeout),
            (None, None) => return None,
        };
        let witnessed = traffic.and_then(|traffic| traffic.witnessed);
        let current_hosts = traffic.map_or(0, |traffic| traffic.hosts);
        let known_hosts = before.map_or(0, |before| before.hosts).max(current_hosts);

        // The period keeps its stored start. On a new path, it starts when readings began to arrive.
        let since = match (before, witnessed) {
            (Some(before), _) => before.period.since,
            (None, Some(witnessed)) => witnessed.since,
            (None, None) => received_at,
        };
        // Clamp the start to the collector's own period: no path was listened to while the collector was interrupted.
        let longest = Period {
            since: since
                .min(collector_period.until)
                .max(collector_period.since),
            until: collector_period.until,
        };
        // A UDP path with one host needs no witnesses, because no other host could supply one once that host fails.
        let needs_witnesses = known_hosts >= PATH_FAILURE_HOSTS_MIN || is_broker(path);
        let period = if needs_witnesses {
            witnessed_part(longest, witnessed, before)
        } else {
            longest
        };

        // After an interruption, keep the earlier host count until every host has had time to report again.
        let has_lasted_a_timeout = period.until - period.since >= timeout;
        let hosts = if has_lasted_a_timeout {
            current_hosts
        } else {
            known_hosts
        };
        Some(Listener {
            period,
            received_at,
            timeout,
            hosts,
            is_remote: witnessed.is_some() || before.is_some_and(|before| before.is_remote),
        })
    }
}

/// The part of a period in which witnesses arrived. `before` is the path's listener at the previous heartbeat.
fn witnessed_part(period: Period, witnessed: Option<Period>, before: Option<Listener>) -> Period {
    match witnessed {
        Some(witnessed) => Period {
            since: period.since.max(witnessed.since),
            until: period.until.min(witnessed.until),
        },
        // The collector has restarted and received nothing since. The result is empty, and keeps the earlier end.
        None => Period {
            since: period.until,
            until: before.map_or(period.until, |before| before.period.until.min(period.until)),
        },
    }
}

/// Statistics of the readings that arrived on one path since the collector started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// The latest arrival from any sender.
    received_at: i64,
    /// The latest period in which witnesses arrived without a gap. A witness is a reading from another machine or
    /// through the broker, which shows that the network or the broker works. None if there has been none.
    witnessed: Option<Period>,
    /// The number of hosts that send the readings counted in `witnessed`.
    hosts: i64,
    /// The shortest timeout among those hosts.
    timeout: i64,
}

/// A collector's record of the readings it received, including those that another collector stored first.
#[derive(Debug, Default)]
pub(crate) struct Receptions {
    /// The host name of the collector's machine. Nothing is recorded until it is set.
    own_host: Option<String>,
    paths: BTreeMap<String, PathLog>,
    /// When each host last sent a message that was refused or delayed, and why.
    unusable: HashMap<String, (i64, &'static str)>,
}

/// What a collector has received on one path.
#[derive(Debug)]
struct PathLog {
    traffic: Traffic,
    /// When the first reading arrived.
    began_at: i64,
    /// The hosts that currently use the path.
    hosts: HashMap<String, HostLog>,
    /// All hosts that have ever used the path.
    hosts_ever_seen: HashSet<String>,
}

/// What a collector has received from one host on one path.
#[derive(Debug)]
struct HostLog {
    received_at: i64,
    /// The timeout of the host's fastest source, which is the shortest among its recent readings.
    timeout: i64,
    /// When a reading with that timeout last arrived.
    timeout_seen_at: i64,
}

impl Receptions {
    /// Starts recording for a collector on this machine.
    pub(crate) fn start(&mut self, own_host: &str) {
        self.own_host.get_or_insert_with(|| own_host.to_owned());
    }

    /// Records a reading that is being stored `now`.
    pub(crate) fn record(&mut self, path: &str, reading: &AgentReading<'_>, now: i64) {
        let host = reading.reporter;
        let at = reading.received_at;
        let timeout = reading.timeout_micros;
        let Some(own_host) = &self.own_host else {
            return;
        };
        // A sample from `compute-ha send-sample` is not a host's. It only advances the last arrival of a known path.
        let is_host = may_be_host(host);
        if is_host {
            let is_delayed = now - at > polling_interval(timeout);
            if is_delayed {
                self.unusable.insert(host.to_owned(), (now, "delayed"));
            }
            if !self.paths.contains_key(path) && self.paths.len() < PATHS_MAX {
                self.paths
                    .insert(path.to_owned(), PathLog::new(at, timeout));
            }
        }
        let Some(log) = self.paths.get_mut(path) else {
            return;
        };
        log.traffic.received_at = log.traffic.received_at.max(at);
        // Datagrams from the collector's own machine prove nothing about the network.
        let is_witness = is_broker(path) || !is_same_host(host, own_host);
        if is_host && is_witness {
            log.record_witness(host, at, timeout);
        }
    }

    /// Records that a host announced its shutdown, so that its silence is not taken as a sign of a failed path.
    pub(crate) fn record_shutdown(&mut self, host: &str) {
        for log in self.paths.values_mut() {
            log.hosts.remove(host);
        }
    }

    /// Records that a host's message was refused.
    pub(crate) fn record_refusal(&mut self, host: &str, at: i64, reason: &'static str) {
        self.unusable.insert(host.to_owned(), (at, reason));
    }

    /// When a host last sent a message that was refused or delayed, and why.
    pub(crate) fn last_unusable_message(&self, host: &str) -> Option<(i64, &'static str)> {
        self.unusable.get(host).copied()
    }

    /// Whether a reading that a host sent over a UDP path at time `at` reached another collector, even though this
    /// collector was receiving on that path. DNS or a load balancer can spread one URL over several collectors.
    pub(crate) fn reached_another_collector(&self, host: &str, path: &str, at: i64) -> bool {
        if is_broker(path) {
            return false;
        }
        let Some(log) = self.paths.get(path) else {
            return false;
        };
        let was_receiving = at > log.began_at;
        let was_missed = was_receiving && !log.hosts_ever_seen.contains(host);
        // The collector's own machine is never recorded in `hosts_ever_seen`.
        was_missed && !self.is_own_host(host)
    }

    fn is_own_host(&self, host: &str) -> bool {
        self.own_host
            .as_ref()
            .is_some_and(|own_host| is_same_host(host, own_host))
    }

    /// Forgets what has expired, and returns the traffic on each path.
    pub(crate) fn prune_and_summarize(&mut self, now: i64) -> BTreeMap<String, Traffic> {
        self.unusable
            .retain(|_, (at, _)| (0..UNUSABLE_MICROS).contains(&(now - *at)));
        // Arrivals in the future mean that the database's clock was set back.
        let latest_plausible = now + HEARTBEAT_GAP_MICROS;
        self.paths
            .retain(|_, log| log.traffic.received_at <= latest_plausible);
        self.paths
            .iter_mut()
            .map(|(path, log)| (path.clone(), log.prune_and_summarize()))
            .collect()
    }

    /// The earliest time at which a host's timeout expires, among those within [`IMMINENT_MICROS`] of `now`. A host
    /// that has since reported on another path does not count. Returns None if there is no such host, or more than
    /// [`IMMINENT_MAX`].
    pub(crate) fn imminent_timeout(&self, now: i64) -> Option<i64> {
        let mut imminent = BTreeMap::new();
        for (host, log) in self.paths.values().flat_map(|path| &path.hosts) {
            let ends_at = log.received_at + log.timeout;
            if (ends_at - now).abs() < IMMINENT_MICROS
                && !self.has_reported_after(host, log.received_at)
            {
                imminent.insert(host, ends_at);
            }
        }
        if imminent.len() > IMMINENT_MAX {
            return None;
        }
        imminent.into_values().min()
    }

    /// Whether a later reading of the host has arrived on any path.
    fn has_reported_after(&self, host: &str, at: i64) -> bool {
        self.paths
            .values()
            .filter_map(|path| path.hosts.get(host))
            .any(|log| log.received_at > at)
    }

    /// Forgets a path that no longer leads to this collector.
    pub(crate) fn forget(&mut self, path: &str) {
        self.paths.remove(path);
    }
}

impl PathLog {
    fn new(at: i64, timeout: i64) -> Self {
        let traffic = Traffic {
            received_at: at,
            witnessed: None,
            hosts: 0,
            timeout,
        };
        PathLog {
            traffic,
            began_at: at,
            hosts: HashMap::default(),
            hosts_ever_seen: HashSet::default(),
        }
    }

    /// Records a reading that shows that the path works, because it came from another machine or through the broker.
    fn record_witness(&mut self, host: &str, at: i64, timeout: i64) {
        let traffic = &mut self.traffic;
        traffic.timeout = traffic.timeout.min(timeout);
        // A gap of up to 1.8 polling intervals (3/5 of the timeout, which is three intervals) does not interrupt the
        // period. An outage shorter than two intervals cannot make a host overdue.
        let gap_max = traffic.timeout * 3 / 5;
        traffic.witnessed = Some(match traffic.witnessed {
            Some(before) if at - before.until <= gap_max => Period {
                since: before.since,
                until: before.until.max(at),
            },
            _ => Period {
                since: at,
                until: at,
            },
        });
        self.record_host(host, at, timeout);
    }

    /// Records a host as a user of the path, with its latest arrival and its timeout.
    fn record_host(&mut self, host: &str, at: i64, timeout: i64) {
        let Some(log) = self.hosts.get_mut(host) else {
            let log = HostLog {
                received_at: at,
                timeout,
                timeout_seen_at: at,
            };
            self.hosts.insert(host.to_owned(), log);
            if self.hosts_ever_seen.len() < HOSTS_PER_PATH_MAX {
                self.hosts_ever_seen.insert(host.to_owned());
            }
            return;
        };
        log.received_at = log.received_at.max(at);
        // A longer timeout applies only once the host's fastest source has stopped reporting.
        let has_fastest_source_stopped = at - log.timeout_seen_at > ACTIVE_HOST_MICROS;
        if timeout <= log.timeout || has_fastest_source_stopped {
            log.timeout = timeout;
            log.timeout_seen_at = at;
        }
    }

    /// Forgets the hosts that no longer use the path, and returns the traffic with the count and the shortest timeout
    /// of the others. Inactivity is measured from the path's latest witness, so a path that fails keeps its hosts.
    fn prune_and_summarize(&mut self) -> Traffic {
        let last_witness_at = self.traffic.witnessed.map_or(0, |period| period.until);
        self.hosts
            .retain(|_, log| log.received_at > last_witness_at - ACTIVE_HOST_MICROS);
        let timeouts = self.hosts.values().map(|log| log.timeout);
        self.traffic.timeout = timeouts.min().unwrap_or(self.traffic.timeout);
        self.traffic.hosts = i64::try_from(self.hosts.len()).unwrap_or(i64::MAX);
        self.traffic
    }
}

/// Estimates a host's polling interval from its timeout, which is three intervals.
pub(super) fn polling_interval(timeout: i64) -> i64 {
    timeout / 3
}

/// Whether a path leads through RabbitMQ.
pub fn is_broker(path: &str) -> bool {
    path.starts_with("notifier:")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    /// Takes the path, the host and the second of each arrival.
    fn receptions(arrivals: &[(&str, &str, i64)]) -> Receptions {
        let mut receptions = Receptions::default();
        for (path, host, second) in arrivals {
            let log = receptions.paths.entry((*path).to_owned());
            let log = log.or_insert_with(|| PathLog::new(0, 3 * SECOND));
            log.record_witness(host, second * SECOND, 3 * SECOND);
        }
        receptions
    }

    #[test]
    fn a_timeout_is_imminent_only_around_its_end_on_the_last_path() {
        let receptions = receptions(&[("a", "n1", 0), ("b", "n1", 5)]);
        let seconds: Vec<i64> = (0..20)
            .filter(|second| receptions.imminent_timeout(second * SECOND).is_some())
            .collect();
        assert_eq!(seconds, [8]);
        assert_eq!(receptions.imminent_timeout(7_500_000), Some(8 * SECOND));
    }

    #[test]
    fn many_timeouts_at_once_are_not_imminent() {
        let arrivals = ["n1", "n2", "n3", "n4", "n5"].map(|host| ("a", host, 0));
        assert_eq!(
            receptions(&arrivals[1..]).imminent_timeout(3 * SECOND),
            Some(3 * SECOND)
        );
        assert_eq!(receptions(&arrivals).imminent_timeout(3 * SECOND), None);
    }
}
