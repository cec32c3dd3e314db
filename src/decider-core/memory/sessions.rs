//! Keeps the recent readings of one Ceph cluster's monitor sessions.
//!
//! Each running guest with a Ceph disk has a session at a monitor. If a failed host has none, its guests have stopped.
//! One reading cannot prove that, so this keeps a *series*: successive complete readings, without a gap or a change of
//! the monitors' quorum.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use ha_model::UtcTime;

use super::requests::Finished;
use crate::{Sessions, Timer, seconds};

/// How long successive readings must lack a client before it counts as having no session. A live client whose monitor
/// has hung takes up to 40 s to connect to another monitor, and may be missing meanwhile.
const ABSENCE_MIN: Duration = seconds(60);

/// Maximum age of the latest reading, and the longest gap in a series.
const READING_AGE_MAX: Duration = seconds(45);

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct SessionHistory {
    /// When the latest attempt to read the sessions ended, even if it failed.
    pub(crate) attempted_at: Option<UtcTime>,
    /// The monitors that were in quorum during `series`.
    quorum: BTreeSet<String>,
    /// The readings since the last doubtful one, oldest first. At most one is `ABSENCE_MIN` older than the latest.
    series: VecDeque<Reading>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Reading {
    sent_at: UtcTime,
    at: UtcTime,
    clients: BTreeSet<IpAddr>,
}

impl SessionHistory {
    /// Adds a reading. A failed or incomplete one, a change of the quorum and a gap all begin a new series.
    pub(crate) fn record(
        &mut self,
        finished: &Finished<&Sessions>,
        is_complete: impl Fn(&Sessions) -> bool,
        timer: Timer,
    ) {
        self.attempted_at = Some(finished.at);
        let sessions = match finished.result {
            Ok(sessions) if is_complete(sessions) => sessions,
            _ => {
                self.series.clear();
                return;
            }
        };
        if sessions.quorum != self.quorum || !self.is_current(timer) {
            self.quorum.clone_from(&sessions.quorum);
            self.series.clear();
        }
        self.series.push_back(Reading {
            sent_at: finished.sent_at,
            at: finished.at,
            clients: sessions.clients.clone(),
        });
        // Drop the oldest reading as long as the others still span `ABSENCE_MIN`.
        while self.is_long_enough_from(1, timer) {
            self.series.pop_front();
        }
    }

    /// Whether a reading of the series has a session at one of these addresses.
    pub(crate) fn shows(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        self.series
            .iter()
            .any(|reading| !reading.clients.is_disjoint(addresses))
    }

    /// Whether the readings are recent enough, and span enough time, to conclude that a client which they do not show
    /// has no session.
    pub(crate) fn is_conclusive(&self, timer: Timer) -> bool {
        self.is_current(timer) && self.is_long_enough_from(0, timer)
    }

    /// Whether the latest reading was requested within `READING_AGE_MAX`.
    fn is_current(&self, timer: Timer) -> bool {
        self.series
            .back()
            .is_some_and(|latest| timer.age(latest.sent_at) <= READING_AGE_MAX)
    }

    /// Whether the readings from `index` on span `ABSENCE_MIN`, without a gap in the evidence.
    fn is_long_enough_from(&self, index: usize, timer: Timer) -> bool {
        let Some(first) = self.series.get(index) else {
            return false;
        };
        self.series.back().is_some_and(|last| {
            // Only the time from the first answer to the last request is certain to lie between the readings.
            let since_first_answer = timer.observed_for(first.at);
            let since_last_request = timer.age(last.sent_at);
            let span = since_first_answer.saturating_sub(since_last_request);
            span >= ABSENCE_MIN
        })
    }
}
