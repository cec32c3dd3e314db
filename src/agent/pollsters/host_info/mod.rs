//! Produces `compute.host`: the host's boot ID, system UUID and addresses.

mod address_kinds;
mod addresses;
mod ceph_sources;
pub(crate) mod identity;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ha_model::storage_probe::ProbeKind;
use ha_model::{Metadata, Sample, Value, metadata, meters};
use ha_support::clock;

use self::addresses::{Addresses, Lists};
use super::storage::names::host_of;
use super::storage_memory::SharedMemory;
use super::{Context, Pollster};

/// The pollster's name.
pub(crate) const NAME: &str = "compute.host";
/// How often an unchanged reading is repeated.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);
/// How often the addresses are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The pollster that reports this host's identity and addresses.
pub(crate) struct HostInfo {
    host: String,
    metadata: Metadata,
    addresses: Addresses,
    /// The names or addresses of the probed Ceph monitors.
    monitors: Vec<String>,
    memory: SharedMemory,
    next_check: Option<Instant>,
}

impl HostInfo {
    pub(crate) fn new(context: &Context) -> Self {
        let host = context.settings.host.clone();
        let mut metadata = metadata([("node", host.as_str().into())]);
        if let Some(boot_id) = identity::boot_id() {
            metadata.insert("boot_id".to_owned(), boot_id.into());
        }
        if let Some(system_uuid) = identity::system_uuid() {
            metadata.insert("system_uuid".to_owned(), system_uuid.into());
        }
        let monitors = context
            .settings
            .compute
            .storage_server_address
            .iter()
            .filter(|name| ProbeKind::of(name) == ProbeKind::Ceph)
            .filter_map(|name| host_of(name));
        HostInfo {
            host,
            metadata,
            monitors: monitors.map(str::to_owned).collect(),
            memory: context.memory.clone(),
            addresses: Addresses::default(),
            next_check: None,
        }
    }

    /// Updates the addresses in the metadata, and schedules the next check. Returns whether they changed. On error,
    /// keeps the previous ones.
    fn refresh_addresses(&mut self) -> bool {
        let now = clock::now();
        self.next_check = Some(now + CHECK_INTERVAL);
        let monitors: Vec<_> = self
            .monitors
            .iter()
            .flat_map(|monitor| self.memory.addresses_of(monitor))
            .collect();
        match self.addresses.read(&monitors) {
            Ok(lists) => {
                let before = self.metadata.clone();
                self.store_in_metadata(lists);
                self.metadata != before
            }
            // The addresses changed while they were being listed. The next check reads them again.
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => false,
            Err(error) => {
                // The check repeats every `CHECK_INTERVAL`, so rate-limit the warning.
                if let Some(suppressed) = ha_support::log::now_and_then("addresses", NAME, now) {
                    tracing::warn!(%error, kept_back = suppressed, "failed to list the host's addresses");
                }
                false
            }
        }
    }

    fn store_in_metadata(&mut self, lists: Lists) {
        let metadata = &mut self.metadata;
        metadata.insert("addresses".to_owned(), list_value(lists.addresses));
        if !self.monitors.is_empty() {
            metadata.insert("ceph_monitors".to_owned(), list_value(lists.ceph_monitors));
            metadata.insert("ceph_sources".to_owned(), list_value(lists.ceph_sources));
        }
    }

    /// Returns the `compute.host` sample. Its volume is always 1; the information is in the metadata.
    fn sample(&self) -> Sample {
        let sample = Sample::of_host(meters::HOST, 1, &self.host, clock::utc());
        let metadata = self.metadata.clone();
        Sample { metadata, ..sample }
    }
}

impl Pollster for HostInfo {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        self.refresh_addresses();
        vec![self.sample()]
    }

    /// Called between polls. Returns an extra sample if the addresses have changed.
    fn news(&mut self) -> Vec<Sample> {
        let is_due = self.next_check.is_some_and(|at| at <= clock::now());
        if !is_due {
            return Vec::new();
        }
        let has_changed = self.refresh_addresses();
        if has_changed {
            vec![self.sample()]
        } else {
            Vec::new()
        }
    }

    fn wake_at(&self) -> Option<Instant> {
        self.next_check
    }
}

fn list_value(texts: BTreeSet<String>) -> Value {
    Value::List(texts.into_iter().map(Value::from).collect())
}
