//! When storage is lost, adds to the verdict a list of the UDP publishers that send over the storage network.
//!
//! If readings from those publishers still arrive, the storage network works although pings fail. This module only
//! looks up routes. The publishers resolve names themselves and report the addresses that they use.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ha_config::ComputeSettings;
use ha_model::storage_probe::{LOST_STORAGE, is_ping};
use ha_model::{GatewayStatus, Sample, Shared, Value, Volume, meters};

use crate::pollsters::ping::path::SourceNetwork;
use crate::pollsters::ping::routes::{LOOPBACK, Routes, subnet_of};
use crate::pollsters::storage_memory::{SharedMemory, gateway_key};

/// The source and destination addresses of a UDP publisher, while it has a socket.
pub(super) type Endpoints = Shared<Option<(IpAddr, IpAddr)>>;

/// The local network through which pings to a storage gateway leave.
struct StorageNetwork {
    interface: u32,
    subnet: SourceNetwork,
}

/// If `samples` contain a verdict that storage is lost, and only failed pings support it, adds the metadata
/// `storage_network_paths` to that verdict. It lists the publishers that send through the same interface and from the
/// same subnet as the failed pings. `publishers` holds the path (URL) and endpoints of each UDP publisher.
pub(super) fn annotate(
    samples: &mut [Sample],
    publishers: &[(String, Endpoints)],
    settings: &ComputeSettings,
    memory: &SharedMemory,
) {
    if !samples.iter().any(is_lost_by_pings_alone) {
        return;
    }
    let Ok(mut routes) = Routes::open() else {
        return;
    };

    let networks: Vec<StorageNetwork> = samples
        .iter()
        .filter_map(unanswered_gateway)
        .filter_map(|gateway| network_to_gateway(&mut routes, gateway, settings, memory))
        .collect();
    let mut paths = BTreeSet::new();
    for (path, endpoints) in publishers {
        if sends_through(&networks, endpoints, &mut routes) {
            paths.insert(path.as_str());
        }
    }
    if paths.is_empty() {
        return;
    }

    if let Some(verdict) = samples
        .iter_mut()
        .find(|sample| is_lost_by_pings_alone(sample))
    {
        let paths = Value::List(paths.into_iter().map(Value::from).collect());
        let key = "storage_network_paths".to_owned();
        verdict.metadata.insert(key, paths);
    }
}

/// Whether the sample is a verdict that storage is lost, without a list of lost storage from service or path probes.
fn is_lost_by_pings_alone(sample: &Sample) -> bool {
    sample.meter == meters::STORAGE_CONNECTIVITY
        && sample.volume == Volume::Int(0)
        && !sample.metadata.contains_key(LOST_STORAGE)
}

/// Whether the publisher with these endpoints sends through one of the networks.
fn sends_through(networks: &[StorageNetwork], endpoints: &Endpoints, routes: &mut Routes) -> bool {
    let Some((source, destination)) = *endpoints.get() else {
        return false;
    };
    let Some((interface, _)) = routes.egress(destination, Some(source), None) else {
        return false;
    };
    networks
        .iter()
        .any(|network| network.interface == interface && network.subnet.contains(source))
}

/// If the sample reports a gateway as lost while the local end of its route is intact, returns the gateway's address.
fn unanswered_gateway(sample: &Sample) -> Option<IpAddr> {
    if sample.meter != meters::GATEWAY_STATUS {
        return None;
    }
    let has_status = |status: GatewayStatus| sample.volume == Volume::Int(status.code());
    // With these two statuses, this node's own link or route to the storage network is gone.
    let is_local_end_down =
        has_status(GatewayStatus::LocalPathLost) || has_status(GatewayStatus::CameAround);
    if has_status(GatewayStatus::Answered) || is_local_end_down {
        return None;
    }

    let name = sample.metadata.get("gateway")?.as_str()?;
    // Probes of storage services and files use the same meter.
    if !is_ping(name) {
        return None;
    }
    // Only a gateway that is configured by host name has `address`. Otherwise its name is the address.
    let resolved = sample.metadata.get("address").and_then(Value::as_str);
    resolved.unwrap_or(name).parse().ok()
}

/// Returns the network through which pings to a gateway leave. Returns `None` if they have no route, or if the gateway
/// is this node itself.
fn network_to_gateway(
    routes: &mut Routes,
    gateway: IpAddr,
    settings: &ComputeSettings,
    memory: &SharedMemory,
) -> Option<StorageNetwork> {
    let configured_interface = settings.storage_interface.as_deref();
    let configured_source = settings.source_for(gateway);
    let (interface, source) = routes.egress(gateway, configured_source, configured_interface)?;
    if interface == LOOPBACK {
        return None;
    }
    // Use the subnet from which the gateway has answered before, if it still applies. Otherwise look it up.
    let subnet = match memory.best_route(&gateway_key(gateway, settings)) {
        Some(saved) if saved.subnet.contains(source) => saved.subnet,
        _ => subnet_of(source),
    };
    Some(StorageNetwork { interface, subnet })
}
