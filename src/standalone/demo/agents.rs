//! Produces the samples that an agent would report on a simulated host.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use ha_model::{GatewayStatus, Metadata, Meter, Sample, Value, Volume, metadata, meters};

use super::cloud::{Cloud, Host, Instance, SHARED_DISK, stable_uuid};

/// How often agents poll.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// The number of hosts that also act as observers and probe the other hosts.
pub(super) const OBSERVERS: u16 = 3;

#[derive(Clone, Copy)]
struct Network {
    name: &'static str,
    /// From the ranges that are reserved for documentation.
    prefix: &'static str,
}

const MANAGEMENT: Network = Network {
    name: "management",
    prefix: "198.51.100",
};
const STORAGE: Network = Network {
    name: "storage",
    prefix: "192.0.2",
};

const GATEWAYS: [&str; 2] = ["192.0.2.201", "192.0.2.202"];

// libvirt's codes for the state of a domain.
const DOMAIN_RUNNING: i64 = 1;
const DOMAIN_SHUT_OFF: i64 = 5;

/// The host's tags.
pub(super) fn tags(host: &Host) -> Metadata {
    // Each rack holds two hosts.
    let rack = format!("r{}", host.number.div_ceil(2));
    metadata([("cluster", "demo".into()), ("rack", rack.into())])
}

/// Returns the samples of one poll, with one list per pollster.
pub(super) fn poll(cloud: &Cloud, host: &Host) -> [Vec<Sample>; 4] {
    [
        liveness_samples(cloud, host),
        storage_samples(cloud, host),
        instance_samples(cloud, host),
        external_probe_samples(cloud, host),
    ]
}

/// The host's heartbeat, its boot ID and addresses, and the state of its hypervisor.
fn liveness_samples(cloud: &Cloud, host: &Host) -> Vec<Sample> {
    let sample = |meter: Meter, volume| Sample::of_host(meter, volume, &host.name, cloud.now);
    let boot_id = stable_uuid(&format!("{} {}", host.name, host.booted_at.unix_micros()));
    let addresses =
        [MANAGEMENT, STORAGE].map(|network| format!("{}/24", address_on(network, host)).into());
    // The 0 is a placeholder: a heartbeat's volume is its sequence number, which is assigned when it is sent.
    let mut heartbeat = sample(meters::HEARTBEAT, 0);
    let mut info = sample(meters::HOST, 1);
    heartbeat.metadata.extend(metadata([
        ("boot_id", boot_id.as_str().into()),
        ("version", env!("CARGO_PKG_VERSION").into()),
    ]));
    info.metadata.extend(metadata([
        ("boot_id", boot_id.into()),
        ("addresses", Value::List(addresses.into())),
    ]));
    vec![heartbeat, info, sample(meters::HYPERVISOR_CONNECTIVITY, 1)]
}

/// The host's storage connectivity, and the results for each gateway.
fn storage_samples(cloud: &Cloud, host: &Host) -> Vec<Sample> {
    let status = if !host.has_storage_link {
        GatewayStatus::LocalPathLost
    } else if cloud.is_storage_down {
        GatewayStatus::Silent
    } else {
        GatewayStatus::Answered
    };
    let name = host.name.as_str();
    let now = cloud.now;
    let is_up = status == GatewayStatus::Answered;
    let connectivity = Sample::of_host(meters::STORAGE_CONNECTIVITY, is_up.into(), name, now);
    let mut samples = vec![connectivity];
    for gateway in GATEWAYS {
        let sample = |meter, volume| {
            let details = metadata([("node", name.into()), ("gateway", gateway.into())]);
            Sample::new(meter, volume, format!("{name}/{gateway}"), now, details)
        };
        let loss = Volume::ratio(if is_up { 0.0 } else { 1.0 });
        samples.push(sample(meters::GATEWAY_STATUS, Volume::Int(status.code())));
        samples.push(sample(meters::GATEWAY_LOSS_RATIO, loss));
        if is_up {
            // A round-trip time of 150 to 210 µs. The current time's remainder stands in for random jitter.
            let rtt = Volume::Int(150 + now.unix_micros() % 61);
            samples.push(sample(meters::GATEWAY_RTT, rtt));
        }
    }
    samples
}

/// The state of each instance on the host, and the number of instances.
fn instance_samples(cloud: &Cloud, host: &Host) -> Vec<Sample> {
    let mut samples: Vec<Sample> = cloud
        .instances_on(host)
        .map(|instance| instance_state_sample(cloud, host, instance))
        .collect();
    samples.push(instance_count_sample(cloud, host, samples.len()));
    samples
}

fn instance_state_sample(cloud: &Cloud, host: &Host, instance: &Instance) -> Sample {
    let (state, reason) = match instance.vm_state {
        "active" => (DOMAIN_RUNNING, "booted"),
        _ => (DOMAIN_SHUT_OFF, "shutdown"),
    };
    let details = metadata([
        ("node", host.name.as_str().into()),
        ("host", host.name.as_str().into()),
        ("name", instance.name.as_str().into()),
        ("project", instance.project.as_str().into()),
        ("reason", reason.into()),
        ("disks", Value::List(vec![SHARED_DISK.into()])),
        ("nova_storage", Value::List(vec![SHARED_DISK.into()])),
    ]);
    let id = instance.id.as_str();
    Sample::new(
        meters::INSTANCE_STATE,
        Volume::Int(state),
        id,
        cloud.now,
        details,
    )
}

/// The sample that ends a list of instances. Its count lets the collector check that the whole list has arrived.
fn instance_count_sample(cloud: &Cloud, host: &Host, count: usize) -> Sample {
    let count = i64::try_from(count).unwrap_or(i64::MAX);
    let mut sample = Sample::of_host(meters::INSTANCE_ROUND, count, &host.name, cloud.now);
    let storage = Value::List(vec![SHARED_DISK.into()]);
    sample.metadata.extend(metadata([
        ("nova_storage", storage),
        ("prevents_autostart", Value::Bool(true)),
    ]));
    sample
}

/// The results of probing all other hosts. The list is empty unless this host is an observer.
fn external_probe_samples(cloud: &Cloud, observer: &Host) -> Vec<Sample> {
    if observer.number > OBSERVERS {
        return Vec::new();
    }
    let mut samples = Vec::new();
    for host in cloud
        .hosts
        .iter()
        .filter(|host| host.number != observer.number)
    {
        let is_up = host.is_running();
        // A host is up if it answers on any network, but down only if it is silent on all. An observer without its
        // storage link cannot probe that network, so it can report the first but not the second.
        if is_up || observer.has_storage_link {
            let meter = meters::HOST_CONNECTIVITY;
            samples.push(Sample::of_host(meter, is_up.into(), &host.name, cloud.now));
        }
        samples.extend(network_probe(cloud, host, MANAGEMENT, is_up));
        if observer.has_storage_link {
            let is_reachable = is_up && host.has_storage_link;
            samples.extend(network_probe(cloud, host, STORAGE, is_reachable));
        }
    }
    samples
}

/// The result of probing a host on one network.
fn network_probe(cloud: &Cloud, host: &Host, network: Network, is_up: bool) -> [Sample; 2] {
    let status = if is_up {
        GatewayStatus::Answered
    } else {
        GatewayStatus::Silent
    };
    let details = metadata([
        ("node", host.name.as_str().into()),
        ("network", network.name.into()),
        ("address", address_on(network, host).into()),
    ]);
    let sample = |meter, volume| {
        let resource = format!("{}/{}", host.name, network.name);
        Sample::new(
            meter,
            Volume::Int(volume),
            resource,
            cloud.now,
            details.clone(),
        )
    };
    [
        sample(meters::HOST_NETWORK_CONNECTIVITY, is_up.into()),
        sample(meters::HOST_NETWORK_STATUS, status.code()),
    ]
}

fn address_on(network: Network, host: &Host) -> String {
    format!("{}.{}", network.prefix, host.number)
}
