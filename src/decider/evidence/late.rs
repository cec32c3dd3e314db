//! Tracks the hosts that have just missed a heartbeat, and limits the reads that false alarms cause.
//!
//! Such a host is called late. A periodic search of all agents finds it. It is then reread in every pass of the
//! decider's loop until it either reports again, which is a false alarm, or is no longer late for another reason, such
//! as a confirmed silence. After a false alarm, the search pauses for a while.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Heartbeat, Host};
use ha_model::UtcTime;

/// The maximum number of tracked hosts. If more hosts are late at once, they have a common cause, and none of them
/// would be fenced soon.
const LATE_MAX: usize = 4;

/// The shortest time between searches, each of which visits every agent.
const SEARCH_PERIOD_SECONDS: f64 = 0.25;

/// How long the search pauses after a false alarm, in which a late host turned out to be alive.
const FALSE_ALARM_PAUSE_SECONDS: f64 = 10.0;

#[derive(Debug, Default)]
pub(super) struct LateHosts {
    /// The hosts that are tracked.
    pub(super) names: BTreeSet<String>,
    /// The pause before the next search; None before the first search.
    pause: Option<Pause>,
}

#[derive(Debug, Clone, Copy)]
struct Pause {
    since: UtcTime,
    seconds: f64,
}

impl LateHosts {
    pub(super) fn is_search_due(&self, now: UtcTime) -> bool {
        // Use the absolute difference, so that a clock that jumps back cannot suspend the search for long.
        self.pause
            .is_none_or(|pause| now.seconds_since(pause.since).abs() >= pause.seconds)
    }

    fn pause_search(&mut self, since: UtcTime, seconds: f64) {
        self.pause = Some(Pause { since, seconds });
    }

    /// Records a search: schedules the next one, and tracks the hosts that it has found. If that would exceed
    /// [`LATE_MAX`], none of them is added.
    pub(super) fn record_search(&mut self, late_hosts: Vec<String>, now: UtcTime) {
        self.pause_search(now, SEARCH_PERIOD_SECONDS);
        let mut names = self.names.clone();
        names.extend(late_hosts);
        if names.len() <= LATE_MAX {
            self.names = names;
        }
    }

    /// Drops the hosts that are no longer late, and pauses the search if one was a false alarm. Call this after the
    /// tracked hosts have been reread.
    pub(super) fn drop_hosts_no_longer_late(
        &mut self,
        hosts: &BTreeMap<String, Host>,
        now: UtcTime,
    ) {
        let is_false_alarm =
            |host: &Host| host.late_since.is_none() && host.heartbeat == Heartbeat::Alive;
        let has_false_alarm = self
            .names
            .iter()
            .filter_map(|name| hosts.get(name))
            .any(is_false_alarm);
        if has_false_alarm {
            self.pause_search(now, FALSE_ALARM_PAUSE_SECONDS);
        }
        self.names.retain(|name| {
            hosts
                .get(name)
                .is_some_and(|host| host.late_since.is_some())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds in which a host counts as late, given those in which a search and its rows show it so.
    fn late_seconds(is_found: fn(i64) -> bool, is_late: fn(i64) -> bool) -> Vec<i64> {
        let name = "n1".to_owned();
        let mut late = LateHosts::default();
        let mut seconds = Vec::new();
        for second in 0..30 {
            let now = UtcTime::from_unix_micros(second * 1_000_000);
            if late.is_search_due(now) {
                let late_hosts = if is_found(second) {
                    vec![name.clone()]
                } else {
                    Vec::new()
                };
                late.record_search(late_hosts, now);
            }
            let host = Host {
                heartbeat: Heartbeat::Alive,
                late_since: is_late(second).then_some(now),
                ..Host::default()
            };
            late.drop_hosts_no_longer_late(&BTreeMap::from([(name.clone(), host)]), now);
            if late.names.contains(&name) {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn a_host_that_loses_every_other_datagram_is_rarely_late() {
        let is_even = |second| second % 2 == 0;
        assert_eq!(late_seconds(is_even, is_even), [0, 12, 24]);
    }

    #[test]
    fn a_host_stays_late_although_a_search_misses_it() {
        assert_eq!(
            late_seconds(|second| second == 0, |second| second < 4),
            [0, 1, 2, 3]
        );
    }

    #[test]
    fn many_late_hosts_cause_no_read() {
        let mut late = LateHosts::default();
        late.record_search(
            (0..=LATE_MAX).map(|number| number.to_string()).collect(),
            UtcTime::default(),
        );
        assert_eq!(late.names, BTreeSet::new());
    }

    #[test]
    fn successive_searches_share_the_limit() {
        let mut late = LateHosts::default();
        for number in 0..=LATE_MAX {
            late.record_search(vec![number.to_string()], UtcTime::default());
        }
        assert_eq!(late.names.len(), LATE_MAX);
    }
}
