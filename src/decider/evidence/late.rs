//! Tracks the hosts that have just missed a heartbeat, and limits the reads that false alarms cause.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::{Heartbeat, Host};
use ha_model::UtcTime;

/// If more hosts are late at once, the cause is shared, and none would be fenced soon.
const LATE_MAX: usize = 4;

/// How long no host counts as late after one has only lost a datagram.
const PAUSE_SECONDS: f64 = 10.0;

#[derive(Debug, Default)]
pub(super) struct LateHosts {
    current: Vec<String>,
    /// Those that were late in the previous pass only.
    former: Vec<String>,
    false_alarm_at: Option<UtcTime>,
}

impl LateHosts {
    /// Takes the result of a search. Returns the hosts that must be read.
    pub(super) fn update(&mut self, mut found: Vec<String>, now: UtcTime) -> Vec<String> {
        let is_paused = self
            .false_alarm_at
            .is_some_and(|at| now.seconds_since(at).abs() < PAUSE_SECONDS);
        if is_paused || found.len() > LATE_MAX {
            found.retain(|it| self.contains(it));
        }
        self.former = std::mem::replace(&mut self.current, found);
        self.former.retain(|it| !self.current.contains(it));
        [&self.current[..], &self.former].concat()
    }

    /// Notices a false alarm, once the hosts have been read.
    pub(super) fn review(&mut self, hosts: &BTreeMap<String, Host>, now: UtcTime) {
        let mut former = self.former.iter().filter_map(|it| hosts.get(it));
        if former.any(|it| it.heartbeat == Heartbeat::Alive) {
            self.false_alarm_at = Some(now);
        }
    }

    pub(super) fn contains(&self, host: &String) -> bool {
        self.current.contains(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_loses_every_other_datagram_is_rarely_late() {
        let host = Host {
            heartbeat: Heartbeat::Alive,
            ..Host::default()
        };
        let (name, mut late) = ("n1".to_owned(), LateHosts::default());
        let hosts = BTreeMap::from([(name.clone(), host)]);
        let seconds = (0..30).filter(|second| {
            let now = UtcTime::from_unix_micros(second * 1_000_000);
            late.update(Vec::from_iter((second % 2 == 0).then(|| name.clone())), now);
            late.review(&hosts, now);
            late.contains(&name)
        });
        assert_eq!(Vec::from_iter(seconds), [0, 12, 24]);
    }

    #[test]
    fn many_late_hosts_cause_no_read() {
        let found = Vec::from_iter((0..=LATE_MAX).map(|it| it.to_string()));
        assert_eq!(
            LateHosts::default().update(found, UtcTime::default()),
            [""; 0]
        );
    }
}
