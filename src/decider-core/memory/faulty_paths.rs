//! Tracks which of a host's storage paths are lost or lossy, and since when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Gateway, Host, Timer, seconds};
use ha_model::UtcTime;

/// A path counts as working again once it has had no loss for this long.
const STABLE_AFTER: Duration = seconds(60);

/// By address, when each faulty path of one host was first and last seen lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct FaultyPaths(BTreeMap<String, (UtcTime, UtcTime)>);

impl FaultyPaths {
    pub(crate) fn update(&mut self, host: &Host, timer: Timer) {
        self.0.retain(|address, (_, last)| {
            let path = host.path(address);
            timer.age(*last) < STABLE_AFTER || path.is_some_and(|it| it.is_faulty(timer))
        });
        for path in host.lost_paths() {
            let seen = self.0.entry(path.address.clone());
            seen.or_insert((timer.now, timer.now)).1 = timer.now;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The paths that are lost now, and have been lost or lossy for `period`.
    pub(crate) fn lasting(&self, period: Duration, timer: Timer) -> impl Iterator<Item = &String> {
        let paths = self.0.iter();
        let lasting = paths
            .filter(move |(_, (first, last))| *last == timer.now && timer.held(*first) >= period);
        lasting.map(|(address, _)| address)
    }
}

impl Gateway {
    pub(crate) fn is_faulty(&self, timer: Timer) -> bool {
        self.is_lost || self.up_since.is_some_and(|at| timer.age(at) < STABLE_AFTER)
    }
}

impl Host {
    pub(crate) fn lost_paths(&self) -> impl Iterator<Item = &Gateway> {
        self.gateways
            .iter()
            .filter(|it| it.is_lost && !it.is_local())
    }

    pub(crate) fn path(&self, address: &str) -> Option<&Gateway> {
        self.gateways.iter().find(|it| it.address == address)
    }

    /// Whether one of these paths is still lost or lossy.
    pub(crate) fn is_degraded(&self, paths: &BTreeSet<String>, timer: Timer) -> bool {
        let mut paths = paths.iter().filter_map(|address| self.path(address));
        paths.any(|it| it.is_faulty(timer))
    }
}
