//! Tracks the hosts whose messages are refused, so that they are not mistaken for silent ones.
//!
//! The host names are not authenticated. Their only effect is to prevent a known host from being reported as silent.
//!
//! Pure: no I/O and no clock.

use std::time::{Duration, Instant};

use ha_model::is_host_name;
use ha_wire::Refusal;

use super::ttl_map::TtlMap;

/// Maximum number of hosts tracked at once. It exceeds the size of the largest supported fleet.
const HOSTS_MAX: usize = 16_384;

/// How long a refusal is reported. This period spans several collector heartbeats.
const REPORTED_FOR: Duration = Duration::from_secs(5);

/// The latest refusal of each host.
#[derive(Debug, Default)]
pub(super) struct RefusedHosts(TtlMap<&'static str, HOSTS_MAX>);

impl RefusedHosts {
    /// Records the refusal of a message that names `host` as its sender.
    pub(super) fn note(&mut self, host: &str, why: Refusal, now: Instant) {
        if is_host_name(host) {
            self.0.note(host, why.as_str(), now);
        }
    }

    /// The recent refusals: host, reason and age.
    pub(super) fn recent(&self, now: Instant) -> Vec<(String, &'static str, Duration)> {
        self.0
            .all(now)
            .filter(|(_, _, age)| *age < REPORTED_FOR)
            .map(|(host, why, age)| (host.to_owned(), *why, age))
            .collect()
    }
}
