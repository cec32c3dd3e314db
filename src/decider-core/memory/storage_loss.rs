//! Determines which of a host's storage backends are lost, since when, and which disks depend on them.
//!
//! A *backend* is the storage system to which gateways belong. `Host::lost_storage` lists the kinds of disk that the
//! agent considers lost, such as `rbd:`, and is empty if only pings have failed.
//!
//! A failed probe is not always a loss, because the agent may tolerate some failures (its option `storage_quorum`). So
//! a failed service counts only if `lost_storage` names its backend.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Gateway, Guest, Host, Storage};
use ha_model::UtcTime;
use ha_model::storage_probe::{
    self, ANY_STORAGE, LOCAL_DISK, ProbeKind, SHARED_DISKS, UNKNOWN_DISK, backend, is_ping,
};

/// Storage is lost after this many consecutive failed rounds.
pub(crate) const LOST_ROUNDS: u32 = 3;

/// The time at which each storage backend of one host was lost.
///
/// The agent's readings cannot supply these times. `storage_connectivity` stays 0 while the set of lost backends
/// changes, so a new outage would inherit the elapsed grace period of an older outage. The age of a probe's status is
/// also unsuitable, because it restarts when a timeout changes to an error.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Losses {
    by_backend: BTreeMap<String, UtcTime>,
}

impl Losses {
    /// Updates the time of loss of each backend from the host's latest reading. Reachable storage clears all of them,
    /// and a missing reading changes nothing.
    pub(crate) fn update(&mut self, host: &Host, now: UtcTime) {
        match host.storage {
            Storage::Lost { since, .. } => self.record_lost_backends(host, since, now),
            Storage::Reachable { .. } => self.by_backend.clear(),
            Storage::Unknown => {}
        }
    }

    /// Records the backends that the host lacks now. It has lacked some storage since `lost_at`.
    fn record_lost_backends(&mut self, host: &Host, lost_at: UtcTime, now: UtcTime) {
        let backends: BTreeSet<_> = host
            .lost_gateways()
            .map(|gateway| backend(&gateway.address))
            .collect();
        if backends.is_empty() {
            // The reading does not show which backend is lost, so keep what is known.
            return;
        }
        // `lost_at` is known to be a backend's time of loss only if that backend is the first and only one lost. Any
        // other counts as lost from now.
        let is_first_and_only_loss = self.by_backend.is_empty() && backends.len() == 1;
        let new_loss_since = if is_first_and_only_loss { lost_at } else { now };
        self.by_backend
            .retain(|name, _| backends.contains(name.as_str()));
        for name in backends {
            let since = self
                .by_backend
                .entry(name.to_owned())
                .or_insert(new_loss_since);
            // If the clock was set back, the stored time may lie in the future.
            *since = now.min(*since);
            // No backend can have been lost before the host lacked any storage.
            *since = lost_at.max(*since);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, UtcTime)> {
        self.by_backend
            .iter()
            .map(|(name, since)| (name.as_str(), *since))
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
    pub(crate) fn probe_contradicting_pings(&self) -> Option<&Gateway> {
        if !self.lost_storage.is_empty() {
            return None;
        }
        self.gateways
            .iter()
            .find(|gateway| gateway.is_shared_and_up() && !is_ping(&gateway.address))
    }

    /// Whether the host reports a loss of storage that the guest needs. A guest whose disks are not reported is taken to
    /// need all of it.
    pub(crate) fn lacks_storage_of(&self, guest: Option<&Guest>) -> bool {
        let is_lost = matches!(self.storage, Storage::Lost { .. })
            && self.probe_contradicting_pings().is_none();
        if !is_lost {
            return false;
        }
        let lost_disks = self.lost_disks();
        let disks = guest.and_then(|guest| guest.disks.as_ref());
        disks.is_none_or(|disks| disks.iter().any(|disk| lost_disks.contains(disk)))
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
        if let Some(prefix) = kind.disk_prefix() {
            // A failed service adds an entry such as `rbd:` or `nfs:10.0.0.5:`. One without the final colon comes from
            // a failed path.
            return entries.any(|entry| entry.starts_with(prefix) && entry.ends_with(':'));
        }
        if kind != ProbeKind::Tcp {
            return !self.lost_storage.is_empty();
        }
        // A TCP probe does not identify its storage, so its loss adds the wildcard entry.
        if !entries.any(|entry| entry == ANY_STORAGE) {
            return false;
        }
        // A failed path can add that entry too. It is blamed on the path if some TCP probe still succeeds.
        let is_entry_from_path =
            self.has_lost_path() && self.reaches_shared_storage_by(ProbeKind::Tcp);
        !is_entry_from_path
    }

    fn has_lost_path(&self) -> bool {
        self.gateways
            .iter()
            .any(|gateway| gateway.is_lost && gateway.kind() == ProbeKind::Path)
    }

    /// Whether some probe of this kind reaches shared storage.
    fn reaches_shared_storage_by(&self, kind: ProbeKind) -> bool {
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
        if self.has_lost_ping_or_tcp() {
            for service in [ProbeKind::Ceph, ProbeKind::Nfs, ProbeKind::Iscsi] {
                if !self.reaches_shared_storage_by(service) {
                    patterns.extend(service.disk_prefix());
                }
            }
        }
        LostDisks(patterns)
    }

    /// Whether a probe has failed that tests only the network, and so could stand for any storage service.
    fn has_lost_ping_or_tcp(&self) -> bool {
        let has_lost_ping = self
            .gateways
            .iter()
            .any(|gateway| gateway.is_lost && is_ping(&gateway.address));
        has_lost_ping
            || self
                .lost_gateways()
                .any(|gateway| gateway.kind() == ProbeKind::Tcp)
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

/// Whether the host's storage has been lost for `LOST_ROUNDS` polls, and no responding service or path contradicts
/// that.
pub(crate) fn has_lost_storage(host: &Host) -> bool {
    matches!(host.storage, Storage::Lost { rounds, .. } if rounds >= LOST_ROUNDS)
        && host.probe_contradicting_pings().is_none()
}
