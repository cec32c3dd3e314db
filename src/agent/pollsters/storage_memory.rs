//! Holds what the agent remembers across restarts: which gateways, storage paths and hypervisors have ever answered,
//! resolved names, and the Ceph clusters of instances.
//!
//! Pure: no I/O and no clock.
//!
//! This state distinguishes an outage from a configuration that never worked. Losing the state is safe, because an
//! outage is then reported as unknown. Routes are identified by subnet, because interface names can change.
//!
//! If a gateway that has answered before falls silent, that is an outage. If it has never answered, its address may
//! just be mistyped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ha_config::ComputeSettings;
use ha_model::storage_probe::LOCAL_DISK;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::super::pollsters::ping::path::{Directness, Route, SourceNetwork};

/// Maximum number of addresses that are stored and probed per name. The lowest addresses are kept, and the rest are
/// ignored. A gateway typically has one IPv4 and one IPv6 address, or a few more.
pub const ADDRESSES_MAX: usize = 8;

/// The part of the saved state that the public API exposes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentMemory {
    /// The most direct route over which each gateway has answered, keyed by [`gateway_key`].
    #[serde(default)]
    pub routes: BTreeMap<String, BestRoute>,
    /// The last known addresses of a gateway's name.
    #[serde(default)]
    pub addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The libvirt URIs that have responded.
    #[serde(default)]
    pub hypervisors: BTreeSet<String>,
}

/// The whole saved state: [`AgentMemory`], and the fields that are private to this crate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemorySnapshot {
    #[serde(flatten)]
    pub(crate) memory: AgentMemory,
    /// Entries from a state file in format 1, which recorded only the interface on which a gateway answered. Each entry
    /// is kept until the gateway's route is known.
    #[serde(
        default,
        rename = "answered",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub(crate) legacy_interfaces: BTreeMap<IpAddr, String>,
    /// The entries of `storage_paths` that were read successfully, by their probe's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) paths: BTreeMap<String, PathLocation>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) ceph_fsids: CephFsids,
}

/// For each instance's UUID, the fsid of the Ceph cluster that each entry of its `rbd_monitors` stands for.
pub(crate) type CephFsids = BTreeMap<String, BTreeMap<String, String>>;

/// The mount point and backing storage of an entry of `storage_paths`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PathLocation {
    /// The mount point; `None` for a block device.
    pub(crate) mount_point: Option<String>,
    /// The backing storage, in the format of an instance's `disks`.
    pub(crate) disks: Vec<String>,
}

impl PathLocation {
    /// Whether the path is on this node's root file system or local disks.
    pub(crate) fn is_local(&self) -> bool {
        self.mount_point.as_deref() == Some("/")
            || self.disks.iter().all(|disk| disk.starts_with(LOCAL_DISK))
    }

    /// Returns the mount point if the path is on NFS.
    pub(crate) fn nfs_mount_point(&self) -> Option<&str> {
        if self.disks.iter().any(|disk| disk.starts_with("nfs:")) {
            self.mount_point.as_deref()
        } else {
            None
        }
    }
}

/// Returns the key under which a gateway's route is saved. The key includes the probe settings, because a reply
/// received with other settings does not show that the current settings work.
pub fn gateway_key(gateway: IpAddr, settings: &ComputeSettings) -> String {
    match (&settings.storage_interface, settings.source_for(gateway)) {
        (Some(interface), Some(source)) => format!("{gateway} by {interface} from {source}"),
        (Some(interface), None) => format!("{gateway} by {interface}"),
        (None, Some(source)) => format!("{gateway} from {source}"),
        (None, None) => gateway.to_string(),
    }
}

/// The most direct route by which a gateway ever answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BestRoute {
    /// The route type.
    pub directness: Directness,
    /// The local subnet that the route starts from.
    pub subnet: SourceNetwork,
}

/// How a route compares with the best known route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compared {
    /// More direct than the best route.
    Better,
    /// Equally direct, and from the same local subnet.
    Same,
    /// Less direct, and through another local network. This indicates that the link of the best route is down.
    Around,
    /// A different route that cannot be ranked against the best one.
    Changed,
}

impl BestRoute {
    /// Compares a route with this one.
    pub fn compare(&self, route: &Route) -> Compared {
        let is_same_subnet = self.subnet.contains(route.from);
        match route.directness.cmp(&self.directness) {
            std::cmp::Ordering::Greater => Compared::Better,
            std::cmp::Ordering::Equal if is_same_subnet => Compared::Same,
            std::cmp::Ordering::Less if !is_same_subnet => Compared::Around,
            _ => Compared::Changed,
        }
    }
}

/// A handle to the persistent state, shared by the pollsters, the resolver and the thread that saves the state.
#[derive(Debug, Clone, Default)]
pub struct SharedMemory {
    inner: Arc<Mutex<VersionedMemory>>,
}

#[derive(Debug, Default)]
struct VersionedMemory {
    state: MemorySnapshot,
    /// Incremented at every change, so that the saving thread can tell whether there is anything to save.
    version: u64,
}

impl SharedMemory {
    /// Creates a handle from saved state.
    pub fn new(memory: AgentMemory) -> Self {
        Self::restore(MemorySnapshot {
            memory,
            ..MemorySnapshot::default()
        })
    }

    /// Starts from the contents of a state file.
    pub(crate) fn restore(snapshot: MemorySnapshot) -> Self {
        SharedMemory {
            inner: Arc::new(Mutex::new(VersionedMemory {
                state: snapshot,
                version: 0,
            })),
        }
    }

    /// The interface on which a gateway answered according to a format 1 state file.
    pub(crate) fn legacy_interface(&self, gateway: IpAddr) -> Option<String> {
        let inner = self.inner.lock();
        inner.state.legacy_interfaces.get(&gateway).cloned()
    }

    /// Removes a gateway's entry from a format 1 state file, after a saved route has replaced it.
    pub(super) fn remove_legacy_interface(&self, gateway: IpAddr) {
        let mut inner = self.inner.lock();
        if inner.state.legacy_interfaces.remove(&gateway).is_some() {
            inner.version += 1;
        }
    }

    /// Returns the most direct route over which this gateway has answered, if any.
    pub(crate) fn best_route(&self, gateway_key: &str) -> Option<BestRoute> {
        let inner = self.inner.lock();
        inner.state.memory.routes.get(gateway_key).copied()
    }

    /// Records that a gateway answered over a route that is more direct than any before.
    pub fn answered(&self, gateway_key: String, route: BestRoute) {
        let mut inner = self.inner.lock();
        let previous = inner.state.memory.routes.insert(gateway_key, route);
        if previous != Some(route) {
            inner.version += 1;
        }
    }

    /// Returns a gateway's addresses: its literal address, or the last known addresses of its name.
    pub fn addresses_of(&self, gateway: &str) -> Vec<IpAddr> {
        if let Ok(address) = gateway.parse() {
            return vec![address];
        }
        let inner = self.inner.lock();
        let known = inner.state.memory.addresses.get(gateway);
        known.into_iter().flatten().copied().collect()
    }

    /// Records the addresses of a resolved name. An empty list keeps the previous ones.
    pub fn resolved(&self, name: &str, addresses: &[IpAddr]) {
        if addresses.is_empty() {
            return;
        }
        let sorted: BTreeSet<IpAddr> = addresses.iter().copied().collect();
        let lowest: BTreeSet<IpAddr> = sorted.into_iter().take(ADDRESSES_MAX).collect();
        let mut inner = self.inner.lock();
        if inner.state.memory.addresses.get(name) != Some(&lowest) {
            inner.state.memory.addresses.insert(name.to_owned(), lowest);
            inner.version += 1;
        }
    }

    /// Returns a path's location at its last successful read, if any.
    pub(crate) fn path_location(&self, name: &str) -> Option<PathLocation> {
        self.inner.lock().state.paths.get(name).cloned()
    }

    /// Records a path's location after a successful read.
    pub(crate) fn record_path_location(&self, name: &str, location: &PathLocation) {
        let mut inner = self.inner.lock();
        if inner.state.paths.get(name) != Some(location) {
            inner.state.paths.insert(name.to_owned(), location.clone());
            inner.version += 1;
        }
    }

    /// Returns the fsid that was recorded for an instance's disks with these monitors.
    pub(crate) fn ceph_fsid(&self, uuid: &str, monitors: &str) -> Option<String> {
        let inner = self.inner.lock();
        inner.state.ceph_fsids.get(uuid)?.get(monitors).cloned()
    }

    pub(crate) fn remember_ceph_fsid(&self, uuid: &str, monitors: &str, fsid: &str) {
        let mut inner = self.inner.lock();
        let of_instance = inner.state.ceph_fsids.entry(uuid.to_owned()).or_default();
        of_instance.insert(monitors.to_owned(), fsid.to_owned());
        inner.version += 1;
    }

    /// Forgets the fsids of the instances that have left the host.
    pub(crate) fn retain_ceph_fsids(&self, is_present: impl Fn(&str) -> bool) {
        let mut inner = self.inner.lock();
        let before = inner.state.ceph_fsids.len();
        inner.state.ceph_fsids.retain(|uuid, _| is_present(uuid));
        if inner.state.ceph_fsids.len() != before {
            inner.version += 1;
        }
    }

    /// Whether the libvirt at `uri` has ever responded.
    pub(crate) fn hypervisor_answered(&self, uri: &str) -> bool {
        self.inner.lock().state.memory.hypervisors.contains(uri)
    }

    /// Records that the libvirt at `uri` responded.
    pub(crate) fn hypervisor_answers(&self, uri: &str) {
        let mut inner = self.inner.lock();
        let is_new = inner.state.memory.hypervisors.insert(uri.to_owned());
        if is_new {
            inner.version += 1;
        }
    }

    /// Returns the current version and the state to save, if the state has changed since version `seen`.
    pub(crate) fn snapshot_since(&self, seen: u64) -> Option<(u64, MemorySnapshot)> {
        let inner = self.inner.lock();
        if inner.version == seen {
            return None;
        }
        Some((inner.version, inner.state.clone()))
    }

    /// Returns the current version and everything that is persisted.
    pub(crate) fn snapshot(&self) -> (u64, MemorySnapshot) {
        let inner = self.inner.lock();
        (inner.version, inner.state.clone())
    }
}

#[cfg(test)]
mod tests {
    use Directness::{DefaultRoute, Neighbour, OwnRoute};

    use super::super::storage::tests::settings;
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn routes_are_compared_by_directness_and_local_subnet() {
        let storage = ip("10.77.1.3");
        let management = ip("10.77.2.2");
        for (best, now, from, expected) in [
            (Neighbour, Neighbour, storage, Compared::Same),
            (Neighbour, Neighbour, management, Compared::Changed),
            (Neighbour, OwnRoute, management, Compared::Around),
            (Neighbour, DefaultRoute, management, Compared::Around),
            (Neighbour, DefaultRoute, storage, Compared::Changed),
            (OwnRoute, DefaultRoute, management, Compared::Around),
            (OwnRoute, Neighbour, management, Compared::Better),
            (DefaultRoute, DefaultRoute, management, Compared::Changed),
        ] {
            let best = BestRoute {
                directness: best,
                subnet: SourceNetwork::of(ip("10.77.1.2"), 24),
            };
            let route = Route {
                directness: now,
                from,
            };
            assert_eq!(best.compare(&route), expected, "{best:?} {route:?}");
        }
    }

    #[test]
    fn name_keeps_its_addresses_until_new_ones_resolve() {
        let memory = SharedMemory::default();
        memory.resolved("gw", &[ip("192.0.2.2"), ip("192.0.2.1")]);
        memory.resolved("gw", &[ip("192.0.2.1"), ip("192.0.2.2")]);
        memory.resolved("gw", &[]);
        let both = [ip("192.0.2.1"), ip("192.0.2.2")];
        assert_eq!(memory.addresses_of("gw"), both);
        assert_eq!(
            memory.snapshot_since(0).unwrap().0,
            1,
            "only changes are saved"
        );
        memory.resolved("gw", &[ip("192.0.2.3")]);
        assert_eq!(memory.addresses_of("gw"), [ip("192.0.2.3")]);
        let pool: Vec<IpAddr> = (0..20).map(|last| [192, 0, 2, last].into()).collect();
        memory.resolved("gw", &pool);
        assert_eq!(memory.addresses_of("gw"), pool[..ADDRESSES_MAX]);
    }

    #[test]
    fn saved_routes_round_trip_and_apply_only_to_the_same_settings() {
        let memory = SharedMemory::default();
        let address = ip("2001:db8::7");
        let source = ip("2001:db8::1");
        let settings = ComputeSettings {
            storage_source_address: vec![source],
            ..settings(Some("st0"))
        };
        let gateway = gateway_key(address, &settings);
        assert_eq!(gateway, "2001:db8::7 by st0 from 2001:db8::1");
        let route = BestRoute {
            directness: Neighbour,
            subnet: SourceNetwork::of(source, 64),
        };
        memory.answered(gateway.clone(), route);
        memory.resolved("gw", &[ip("192.0.2.1")]);
        let saved = memory.snapshot_since(0).unwrap().1.memory;
        let text = serde_json::to_string(&saved).unwrap();
        assert_eq!(serde_json::from_str::<AgentMemory>(&text).unwrap(), saved);
        let memory = SharedMemory::new(saved);
        assert_eq!(memory.best_route(&gateway), Some(route));
        for other in [
            ComputeSettings {
                storage_interface: None,
                ..settings.clone()
            },
            ComputeSettings {
                storage_source_address: Vec::new(),
                ..settings
            },
        ] {
            let key = gateway_key(address, &other);
            assert_eq!(memory.best_route(&key), None, "{key}");
        }
    }
}
