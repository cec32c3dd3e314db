//! Keeps the recent readings of one Ceph cluster's monitor sessions.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use ha_model::UtcTime;

use super::requests::Finished;
use crate::{Sessions, Timer, seconds};

/// How long successive readings must lack a client. One whose monitor has hung takes up to 40 s to reach another.
const ABSENCE_MIN: Duration = seconds(60);

/// Maximum age of the latest reading, and the longest gap in a series.
const READING_AGE_MAX: Duration = seconds(45);

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct SessionHistory {
    pub(crate) attempted_at: Option<UtcTime>,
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
        let Some(sessions) = finished.result.as_ref().ok().filter(|it| is_complete(it)) else {
            return self.series.clear();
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
        while self.is_long_enough_from(1, timer) {
            self.series.pop_front();
        }
    }

    /// Whether a reading of the series has a session at one of these addresses.
    pub(crate) fn shows(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        self.series
            .iter()
            .any(|it| !it.clients.is_disjoint(addresses))
    }

    /// Whether a client that the series does not show has no session.
    pub(crate) fn is_conclusive(&self, timer: Timer) -> bool {
        self.is_current(timer) && self.is_long_enough_from(0, timer)
    }

    fn is_current(&self, timer: Timer) -> bool {
        self.series
            .back()
            .is_some_and(|it| timer.age(it.sent_at) <= READING_AGE_MAX)
    }

    fn is_long_enough_from(&self, index: usize, timer: Timer) -> bool {
        let ends = self.series.get(index).zip(self.series.back());
        ends.is_some_and(|(first, last)| {
            timer.held(first.at).saturating_sub(timer.age(last.sent_at)) >= ABSENCE_MIN
        })
    }
}
