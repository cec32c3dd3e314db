//! Tracks which of a host's storage paths are down or keep failing, and since when.
//!
//! A *path* is a [`Gateway`]: one storage address or service that the host probes. It is *lost* while its probe fails,
//! and stays *faulty* until it has worked for `STABLE_AFTER`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Gateway, Host, Timer, seconds};
use ha_model::UtcTime;

/// A path counts as working again once it has had no loss for this long.
const STABLE_AFTER: Duration = seconds(60);

/// The faulty paths of one host, by address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct FaultyPaths {
    by_address: BTreeMap<String, Fault>,
}

/// When a path was first and last seen lost.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Fault {
    first_lost_at: UtcTime,
    last_lost_at: UtcTime,
}

impl FaultyPaths {
    pub(crate) fn clear(&mut self) {
        *self = FaultyPaths::default();
    }

    /// Records the paths that are lost now, and forgets those that have worked for `STABLE_AFTER`. A path that fails
    /// every few seconds therefore keeps the time of its first loss.
    pub(crate) fn update(&mut self, host: &Host, timer: Timer) {
        self.by_address.retain(|address, fault| {
            let was_seen_lost_recently = timer.age(fault.last_lost_at) < STABLE_AFTER;
            // The host's own report also shows a short loss that fell between two of these updates.
            was_seen_lost_recently || host.path(address).is_some_and(|path| path.is_faulty(timer))
        });
        for path in host.lost_paths() {
            let fault = self
                .by_address
                .entry(path.address.clone())
                .or_insert(Fault {
                    first_lost_at: timer.now,
                    last_lost_at: timer.now,
                });
            fault.last_lost_at = timer.now;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_address.is_empty()
    }

    /// The paths that are lost now, and have been faulty for at least `period`.
    pub(crate) fn lost_and_faulty_for(
        &self,
        period: Duration,
        timer: Timer,
    ) -> impl Iterator<Item = &String> {
        self.by_address
            .iter()
            .filter(move |(_, fault)| {
                // `update` has run in this step, and has set this time for each lost path.
                let is_lost_now = fault.last_lost_at == timer.now;
                let faulty_for = timer.observed_for(fault.first_lost_at);
                is_lost_now && faulty_for >= period
            })
            .map(|(address, _)| address)
    }
}

impl Gateway {
    /// Whether the path is lost, or came back less than `STABLE_AFTER` ago.
    pub(crate) fn is_faulty(&self, timer: Timer) -> bool {
        self.is_lost || self.up_since.is_some_and(|at| timer.age(at) < STABLE_AFTER)
    }
}

impl Host {
    /// The lost paths to shared storage. Probes of the host's local disks are left out.
    pub(crate) fn lost_paths(&self) -> impl Iterator<Item = &Gateway> {
        self.gateways
            .iter()
            .filter(|path| path.is_lost && !path.is_local())
    }

    pub(crate) fn path(&self, address: &str) -> Option<&Gateway> {
        self.gateways.iter().find(|path| path.address == address)
    }

    /// Whether one of these paths is still faulty.
    pub(crate) fn is_degraded(&self, paths: &BTreeSet<String>, timer: Timer) -> bool {
        let mut paths = paths.iter().filter_map(|address| self.path(address));
        paths.any(|path| path.is_faulty(timer))
    }
}
