//! Remembers the guests that several hosts report as running, and schedules the search for them.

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
    found: Duplicates,
    /// When the latest search ended, even if it failed.
    ended_at: Option<UtcTime>,
    /// When the latest search of the whole fleet ended, even if it failed.
    full_search_at: Option<UtcTime>,
}

impl DuplicateSearch {
    /// Returns the next search if one is due. A search with `known` may be limited to those duplicates and the guests
    /// that have just started. One without it covers the whole fleet.
    pub(crate) fn due(&self, timer: Timer) -> Option<Action> {
        if !timer.is_due(self.ended_at, SEARCH_INTERVAL) {
            return None;
        }
        // A gap in the evidence makes a full search due at once.
        let has_recent_full_search = self.full_search_at.is_some_and(|searched_at| {
            let is_after_last_gap = searched_at >= timer.continuous_since;
            is_after_last_gap && timer.age(searched_at) < FULL_SEARCH_INTERVAL
        });
        let known = if has_recent_full_search {
            Some(self.found.keys().cloned().collect())
        } else {
            None
        };
        Some(Action::ListDuplicates { known })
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

    pub(crate) fn hosts(&self) -> impl Iterator<Item = &String> {
        self.found.values().flatten()
    }

    /// The duplicates that one host runs.
    pub(crate) fn on(&self, host: &str) -> Duplicates {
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
    pub(crate) standing: Option<(Standing, UtcTime)>,
    pub(crate) is_journalled: bool,
}

/// What Nova's records say of one copy of a duplicate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Standing {
    /// Nova has the instance on this host.
    AtHome,
    /// Nova has it on that other host, and nothing suggests that Nova is wrong.
    Misplaced(String),
    /// This copy may be the right one, or not exist, for this reason.
    InDoubt(String),
}
