//! Determines which of a host's storage backends are lost, since when, and which disks depend on them.
//!
//! The agent applies `storage_quorum`, so a failed service counts only if `lost_storage` names its backend.
//!
//! A `Gateway` is one thing that the agent probes: an address that it pings, a storage service, or a path in the file
//! system. A *backend* is the storage system to which gateways belong. `Host::lost_storage` lists the kinds of disk
//! that the agent considers lost, such as `rbd:`, and is empty if only pings have failed. An *observer* is another host
//! that pings this one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Gateway, Host, ProbeResult, Storage, Timer, seconds};
use ha_model::UtcTime;
use ha_model::storage_probe::{
    self, ANY_STORAGE, LOCAL_DISK, ProbeKind, SHARED_DISKS, UNKNOWN_DISK, backend, is_ping,
};

/// Storage is lost after this many consecutive failed rounds.
pub(crate) const LOST_ROUNDS: u32 = 3;

/// How long observers may take to report that a host has left the storage network, or to count as silent.
const OBSERVER_LAG: Duration = seconds(20);

/// The time at which each storage backend of one host was lost.
///
/// The agent's readings cannot supply these times. `storage_connectivity` stays 0 while the set of lost backends
/// changes, so a new outage would inherit the elapsed grace period of an older outage. The age of a probe's status is
/// also unsuitable, because it restarts when a timeout changes to an error.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Losses(BTreeMap<String, UtcTime>);

impl Losses {
    /// Updates the time of loss of each backend from the host's latest reading. Reachable storage clears all of them,
    /// and a missing reading changes nothing.
    pub(crate) fn update(&mut self, host: &Host, now: UtcTime) {
        let lost_at = match host.storage {
            Storage::Lost { since, .. } => since,
            Storage::Reachable { .. } => return self.0.clear(),
            Storage::Unknown => return,
        };
        let backends: BTreeSet<_> = host
            .lost_gateways()
            .map(|gateway| backend(&gateway.address))
            .collect();
        // The reading says since when some storage has been lost, but not which. That time is used for a backend only
        // if it is the first and only one lost. Any other backend counts as lost from now.
        let is_first_and_only_loss = self.0.is_empty() && backends.len() == 1;
        if !backends.is_empty() {
            self.0.retain(|name, _| backends.contains(name.as_str()));
        }
        for name in backends {
            let initial_since = if is_first_and_only_loss { lost_at } else { now };
            let since = self.0.entry(name.to_owned()).or_insert(initial_since);
            // Keep the time from lying in the future, which happens if the clock was set back, and from lying before
            // the loss that the reading reports.
            *since = lost_at.max(now.min(*since));
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, UtcTime)> {
        self.0.iter().map(|(name, since)| (name.as_str(), *since))
    }
}

impl Gateway {
    /// Whether the probe's target is on the host itself, and so shows nothing about shared storage.
    pub(crate) fn is_local(&self) -> bool {
        self.source
            .as_ref()
            .is_some_and(|source| source.starts_with(LOCAL_DISK))
    }

    fn is_shared_and_up(&self) -> bool {
        self.up_since.is_some() && !self.is_local()
    }

    fn kind(&self) -> ProbeKind {
        ProbeKind::of(&self.address)
    }
}

impl Host {
    /// Whether the host's storage is probed only by ping, with no service or path probe.
    pub(crate) fn relies_on_ping(&self) -> bool {
        !self.gateways.is_empty()
            && self
                .gateways
                .iter()
                .all(|gateway| is_ping(&gateway.address))
    }

    /// If only pings indicate a storage loss, returns a service or path probe that still succeeds and so contradicts
    /// them.
    pub(crate) fn ping_veto(&self) -> Option<&Gateway> {
        if !self.lost_storage.is_empty() {
            return None;
        }
        self.gateways
            .iter()
            .find(|gateway| gateway.is_shared_and_up() && !is_ping(&gateway.address))
    }

    /// Whether the apparent storage loss may only be a firewall that drops pings.
    ///
    /// That is suspected if nothing but pings is lost, while the host's readings or an observer's pings still cross the
    /// storage network.
    pub(crate) fn may_have_filtered_pings(&self) -> bool {
        let Storage::Lost { is_doubtful, .. } = self.storage else {
            return false;
        };
        let are_only_pings_lost = self.lost_storage.is_empty();
        let answers_on_storage = self.probes.iter().any(|probe| probe.answers_on_storage);
        is_doubtful || (are_only_pings_lost && answers_on_storage)
    }

    /// Returns the failed probes that caused the "lost" verdict.
    pub(crate) fn lost_gateways(&self) -> impl Iterator<Item = &Gateway> {
        self.gateways.iter().filter(|gateway| match gateway.kind() {
            ProbeKind::Ping => self.lost_storage.is_empty() && gateway.up_since.is_none(),
            kind => gateway.is_lost && self.is_backend_lost(kind),
        })
    }

    /// Whether the agent's `lost_storage` includes the backend that a probe of this kind tests.
    fn is_backend_lost(&self, kind: ProbeKind) -> bool {
        let mut entries = self.lost_storage.iter();
        match kind.disk_prefix() {
            // An entry without the final colon comes from a path.
            Some(prefix) => entries.any(|entry| entry.starts_with(prefix) && entry.ends_with(':')),
            // A failed path probe can also produce the entry `*`.
            None if kind == ProbeKind::Tcp => {
                entries.any(|entry| entry == ANY_STORAGE)
                    && !(self.has_lost_path() && self.has_response(kind))
            }
            None => !self.lost_storage.is_empty(),
        }
    }

    fn has_lost_path(&self) -> bool {
        self.gateways
            .iter()
            .any(|gateway| gateway.is_lost && gateway.kind() == ProbeKind::Path)
    }

    /// Whether some probe of this kind reaches shared storage.
    fn has_response(&self, kind: ProbeKind) -> bool {
        self.gateways
            .iter()
            .any(|gateway| gateway.is_shared_and_up() && gateway.kind() == kind)
    }

    /// Returns the disks that depend on the lost storage. If `lost_storage` is empty, returns all shared disks.
    ///
    /// A loss of unidentified storage is interpreted narrowly, because a guest that counts as affected is stopped
    /// without approval. A failed path on such storage does not mark identified disks as lost. A failed TCP or ping
    /// probe does not mark the disks of a responding service as lost.
    pub(crate) fn lost_disks(&self) -> LostDisks<'_> {
        let mut patterns: Vec<&str> = self.lost_storage.iter().map(String::as_str).collect();
        if patterns.is_empty() {
            return LostDisks::shared();
        }
        if !patterns.contains(&ANY_STORAGE) {
            return LostDisks(patterns);
        }

        // Replace the wildcard with what the failed probes can stand for.
        patterns.retain(|pattern| *pattern != ANY_STORAGE);
        if self.has_lost_path() {
            patterns.push(UNKNOWN_DISK);
        }
        let is_ping_lost = self
            .gateways
            .iter()
            .any(|gateway| gateway.is_lost && is_ping(&gateway.address));
        if is_ping_lost
            || self
                .lost_gateways()
                .any(|gateway| gateway.kind() == ProbeKind::Tcp)
        {
            for service in [ProbeKind::Ceph, ProbeKind::Nfs, ProbeKind::Iscsi] {
                if !self.has_response(service) {
                    patterns.extend(service.disk_prefix());
                }
            }
        }
        LostDisks(patterns)
    }
}

/// Patterns for the disks that are unavailable.
#[derive(Debug, Clone)]
pub(crate) struct LostDisks<'a>(Vec<&'a str>);

impl LostDisks<'_> {
    /// All shared disks.
    pub(crate) fn shared() -> Self {
        LostDisks(SHARED_DISKS.into())
    }

    pub(crate) fn contains(&self, disk: &str) -> bool {
        self.0
            .iter()
            .any(|lost| storage_probe::depends_on(disk, lost))
    }
}

/// Remembers that a host's storage loss may only be filtered pings, so that the doubt does not end with the first step
/// that lacks the evidence for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Doubt {
    /// When there was last a reason to believe that the pings are only filtered.
    filtered_at: Option<UtcTime>,
}

impl Doubt {
    /// Marks the host's storage loss as doubtful until all observers have stopped contradicting it. An observer
    /// contradicts the loss by reaching the host on the storage network. One that falls silent does not end the doubt.
    pub(crate) fn update_and_mark(&mut self, host: &mut Host, timer: Timer) {
        let is_contradicted = host.may_have_filtered_pings();
        let Storage::Lost {
            since, is_doubtful, ..
        } = &mut host.storage
        else {
            return;
        };
        // A doubt applies only to this loss, and only while nothing but pings is lost.
        let is_doubt_older_than_loss = self.filtered_at.is_some_and(|at| at < *since);
        if is_doubt_older_than_loss || !host.lost_storage.is_empty() {
            self.filtered_at = None;
        }

        // Right after a real loss, an observer may still report that it reaches the host, because its report lags
        // behind. A contradiction is therefore remembered only once the loss is `OBSERVER_LAG` old.
        let is_still_contradicted = is_contradicted && timer.age(*since) >= OBSERVER_LAG;
        let has_silent_observer = host
            .probes
            .iter()
            .any(|probe| probe.result == ProbeResult::Unknown);
        if is_still_contradicted || (has_silent_observer && self.filtered_at.is_some()) {
            self.filtered_at = Some(timer.now);
        }

        // The doubt ends once nothing has renewed it for `OBSERVER_LAG`.
        self.filtered_at = self
            .filtered_at
            .filter(|at| timer.is_within(*at, OBSERVER_LAG));
        *is_doubtful |= self.filtered_at.is_some();
    }
}

/// Whether the host's storage has been lost for `LOST_ROUNDS` polls, and no responding service or path contradicts
/// that.
pub(crate) fn has_lost_storage(host: &Host) -> bool {
    matches!(host.storage, Storage::Lost { rounds, .. } if rounds >= LOST_ROUNDS)
        && host.ping_veto().is_none()
}
