//! Remembers the guests that several hosts report as running, and schedules the search for them.
//!
//! A duplicate is dangerous, because both copies write to the same disks. [`DuplicateSearch`] finds them for the whole
//! fleet, and a [`Sighting`] tracks one of them on one host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Action, Duplicates, Timer, seconds};
use ha_model::UtcTime;

/// The interval between searches among the guests that have just started.
const SEARCH_INTERVAL: Duration = seconds(2);

/// The interval between searches of the whole fleet. They find what began during a gap in the searches or the readings.
const FULL_SEARCH_INTERVAL: Duration = seconds(60);

/// The result of the latest successful search.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct DuplicateSearch {
    /// For each duplicated instance, the hosts that run it.
    found: Duplicates,
    /// When the latest search ended, even if it failed.
    ended_at: Option<UtcTime>,
    /// When the latest search of the whole fleet ended, even if it failed.
    full_search_at: Option<UtcTime>,
}

impl DuplicateSearch {
    /// Returns the next search if one is due.
    pub(crate) fn due_search(&self, timer: Timer) -> Option<Action> {
        if !timer.is_due(self.ended_at, SEARCH_INTERVAL) {
            return None;
        }
        if self.is_full_search_due(timer) {
            return Some(Action::ListDuplicates { known: None });
        }
        // A partial search covers only the known duplicates and the guests that have just started.
        let known_ids = self.found.keys().cloned().collect();
        Some(Action::ListDuplicates {
            known: Some(known_ids),
        })
    }

    fn is_full_search_due(&self, timer: Timer) -> bool {
        let Some(searched_at) = self.full_search_at else {
            return true;
        };
        // A duplicate may have begun unnoticed while the decider had no readings, as during a database outage.
        let has_had_gap_since = searched_at < timer.continuous_since;
        has_had_gap_since || timer.age(searched_at) >= FULL_SEARCH_INTERVAL
    }

    /// Stores the end of a search. `found` is None if it has failed.
    pub(crate) fn record(&mut self, found: Option<&Duplicates>, is_full: bool, at: UtcTime) {
        self.ended_at = Some(at);
        if is_full {
            self.full_search_at = Some(at);
        }
        if let Some(found) = found {
            self.found.clone_from(found);
        }
    }

    /// The hosts that run any duplicate.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &String> {
        self.found.values().flatten()
    }

    /// The duplicates that one host runs.
    pub(crate) fn on_host(&self, host: &str) -> Duplicates {
        let on_host = self.found.iter().filter(|(_, hosts)| hosts.contains(host));
        on_host
            .map(|(id, hosts)| (id.clone(), hosts.clone()))
            .collect()
    }
}

/// One host's duplicates, by instance.
pub(crate) type Sightings = BTreeMap<String, Sighting>;

/// A guest that one host runs while another host runs it too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Sighting {
    /// When the duplicate was first found on these hosts.
    pub(crate) since: UtcTime,
    /// All hosts that run it.
    pub(crate) hosts: BTreeSet<String>,
    /// What Nova's records say of this host's copy, and since when.
    pub(crate) status: Option<(CopyStatus, UtcTime)>,
    /// Whether the duplicate has been written to the journal, which is done only once.
    pub(crate) is_journalled: bool,
}

/// What Nova's records say of one copy of a duplicate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum CopyStatus {
    /// Nova has the instance on this host.
    Expected,
    /// Nova has it on the named other host, and nothing suggests that Nova is wrong.
    Misplaced(String),
    /// This copy may be the right one, or may not exist. The text gives the reason.
    InDoubt(String),
}
