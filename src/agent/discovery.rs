//! Adds the storage services that the node uses to `[compute] storage_server_address`, unless `storage_discovery` is off.
//!
//! A service is probed only while something on the node names it. Otherwise a server that was retired would count as
//! lost storage on every host that once used it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ha_app::Configuration;
use ha_config::{LibvirtSettings, SERVICES_MAX, Settings};
use ha_model::storage_probe::ProbeKind;

use super::pollsters::libvirt::disks::KnownClusters;
use super::pollsters::libvirt::disks::services::{Disks, Search, Services, discover};
use super::pollsters::libvirt::link::LibvirtLink;
use super::pollsters::libvirt::{disks, instances};
use super::pollsters::storage::VERDICT as STORAGE_POLLSTER;
use super::pollsters::storage_memory::SharedMemory;
use super::wanted;

/// Maximum time between two searches.
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Searches for the node's storage services.
pub(crate) struct Discovery {
    /// The agent's saved state, which has the Ceph clusters of its guests.
    memory: SharedMemory,
    /// The guests' disks at the last successful search. They are kept while libvirt fails, as it may in a storage
    /// outage.
    guest_disks: Disks,
    /// The connection is reused across searches, because it limits the threads that a hung libvirt can block.
    libvirt: Option<Connection>,
}

/// A connection to libvirt, and the settings that it was created with.
struct Connection {
    link: LibvirtLink,
    settings: LibvirtSettings,
}

impl Connection {
    fn new(settings: &LibvirtSettings) -> Self {
        let timeout = settings.libvirt_timeout;
        Connection {
            link: LibvirtLink::new(settings.uri(), timeout, SharedMemory::default()),
            settings: settings.clone(),
        }
    }
}

impl Discovery {
    pub(crate) fn new(memory: SharedMemory) -> Self {
        Discovery {
            memory,
            guest_disks: Disks::new(),
            libvirt: None,
        }
    }

    /// Searches once. This reads files and waits for libvirt.
    pub(crate) fn search(&mut self, configuration: &Configuration) -> Search {
        let settings = &configuration.settings;
        let polls_storage = interval_of(STORAGE_POLLSTER, configuration).is_some();
        let is_enabled = settings.compute.storage_discovery && polls_storage;
        if !is_enabled {
            return Search::default();
        }
        let polls_instances = interval_of(instances::NAME, configuration).is_some();
        if polls_instances {
            self.refresh_guest_disks(settings);
        }
        discover(&self.guest_disks, settings)
    }

    /// Asks libvirt for the guests' disks. Keeps the previous ones if that fails.
    fn refresh_guest_disks(&mut self, settings: &Settings) {
        // A reload may have changed the libvirt settings, which needs a new connection.
        if let Some(connection) = &self.libvirt
            && connection.settings != settings.libvirt
        {
            self.libvirt = None;
        }
        let connection = self
            .libvirt
            .get_or_insert_with(|| Connection::new(&settings.libvirt));

        let mounts = &settings.compute.container_mounts;
        let nova_files = &settings.compute.nova_config_files;
        let clusters =
            KnownClusters::read(Some(&settings.directory), nova_files, mounts, &self.memory);
        if let Ok(current_disks) = disks::of_guests(&mut connection.link, mounts, &clusters) {
            self.guest_disks = current_disks;
        }
    }
}

/// Returns the time until the next search: the interval at which the instances are polled, up to [`INTERVAL_MAX`].
pub(super) fn interval(configuration: &Configuration) -> Duration {
    match interval_of(instances::NAME, configuration) {
        Some(poll_interval) => poll_interval.min(INTERVAL_MAX),
        None => INTERVAL_MAX,
    }
}

/// Returns the shortest interval at which a source runs this pollster, or `None` if no source runs it.
fn interval_of(name: &str, configuration: &Configuration) -> Option<Duration> {
    wanted(configuration)
        .filter(|(_, pollster)| pollster.name() == name)
        .map(|(source, _)| source.interval)
        .min()
}

/// Returns the configuration with the discovered `services` added to `storage_server_address`. If the operator has
/// listed a service of some kind, such as a Ceph monitor, no discovered service of that kind is added.
pub(crate) fn with_services(configuration: &Configuration, services: &Services) -> Configuration {
    let mut configuration = configuration.clone();
    if !configuration.settings.compute.storage_discovery {
        return configuration;
    }

    let listed = &configuration.settings.compute.storage_server_address;
    let listed_kinds: BTreeSet<ProbeKind> = listed.iter().map(|name| ProbeKind::of(name)).collect();
    let is_of_unlisted_kind = |name: &&String| !listed_kinds.contains(&ProbeKind::of(name));
    let used: Vec<String> = services
        .used
        .iter()
        .filter(is_of_unlisted_kind)
        .cloned()
        .collect();
    // Nothing on this node uses these services. They are probed for the sake of other hosts' instances.
    let unused: Vec<String> = services
        .unused
        .iter()
        .filter(is_of_unlisted_kind)
        .cloned()
        .collect();
    // Services in use come first, so that the limit drops the unused ones.
    let added = used.iter().chain(&unused).take(SERVICES_MAX);

    // `make_mut` copies the shared settings, so the caller's configuration is unchanged.
    let compute = &mut Arc::make_mut(&mut configuration.settings).compute;
    compute.storage_server_address.extend(added.cloned());
    compute.unused_services = unused.into_iter().collect();
    configuration
}

/// Returns the configuration with the services that are found now, for a command that polls only once.
pub(crate) fn with_current_services(configuration: &Configuration) -> Configuration {
    let memory = crate::state::peek(&configuration.settings.state_path);
    let search = Discovery::new(memory).search(configuration);
    with_services(configuration, &search.services)
}
