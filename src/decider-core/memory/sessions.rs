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

/// The current series of readings of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct SessionHistory {
    /// When the latest attempt to read the sessions ended, even if it failed.
    pub(crate) attempted_at: Option<UtcTime>,
    /// The monitors that were in quorum during `series`.
    quorum: BTreeSet<String>,
    /// The readings, oldest first. Only as many are kept as it takes to span `ABSENCE_MIN`.
    series: VecDeque<Reading>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Reading {
    sent_at: UtcTime,
    answered_at: UtcTime,
    /// The addresses that have a session.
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
            answered_at: finished.at,
            clients: sessions.clients.clone(),
        });
        // Drop the oldest reading as long as the others still span `ABSENCE_MIN`.
        while let Some(second_oldest) = self.series.get(1)
            && self.time_spanned_from(second_oldest, timer) >= ABSENCE_MIN
        {
            self.series.pop_front();
        }
    }

    /// Whether a reading of the series has a session at one of these addresses.
    pub(crate) fn has_session_at(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        self.series
            .iter()
            .any(|reading| !reading.clients.is_disjoint(addresses))
    }

    /// Whether the readings are recent enough, and span enough time, to conclude that a client which they do not show
    /// has no session.
    pub(crate) fn is_conclusive(&self, timer: Timer) -> bool {
        let Some(oldest) = self.series.front() else {
            return false;
        };
        self.is_current(timer) && self.time_spanned_from(oldest, timer) >= ABSENCE_MIN
    }

    /// Whether the latest reading was requested within `READING_AGE_MAX`.
    fn is_current(&self, timer: Timer) -> bool {
        self.series
            .back()
            .is_some_and(|latest| timer.age(latest.sent_at) <= READING_AGE_MAX)
    }

    /// Returns the time from the answer to `first` until the request for the latest reading. Only that much is certain
    /// to lie between the two. If the decider's own evidence had a gap meanwhile, only the time after the gap counts.
    fn time_spanned_from(&self, first: &Reading, timer: Timer) -> Duration {
        let Some(latest) = self.series.back() else {
            return Duration::ZERO;
        };
        let since_first_answer = timer.observed_for(first.answered_at);
        let since_latest_request = timer.age(latest.sent_at);
        since_first_answer.saturating_sub(since_latest_request)
    }
}
