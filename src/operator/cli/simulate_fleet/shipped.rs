//! Builds the readings of the shipped pipeline that a plain simulation leaves out, with metadata of realistic size.
//!
//! Most of these readings are sent only with `--complete`. The observers' probe results are built here too.
//!
//! Pure: no I/O and no clock.

use std::net::Ipv4Addr;
use std::time::Duration;

use ha_model::{Metadata, Meter, Sample, UtcTime, Value, Volume, metadata, meters, uuid};

use super::stable_hash;

/// The networks on which observers probe the hosts. The range is reserved for benchmarks.
const NETWORKS: [Ipv4Addr; 2] = [Ipv4Addr::new(198, 18, 0, 0), Ipv4Addr::new(198, 19, 0, 0)];

/// Returns the address of the host with this number in a /16 network. Larger numbers wrap around.
fn host_address(network: Ipv4Addr, number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(network.to_bits() + number % (1 << 16))
}

/// The numbers that `stable_uuid` turns into a host's boot ID and system UUID. Small numbers give its instances.
const BOOT_ID_SEED: u32 = u32::MAX;
const SYSTEM_UUID_SEED: u32 = u32::MAX - 1;

/// The UUID version for custom contents.
const UUID_VERSION: u8 = 8;

/// Returns a UUID that depends only on `name` and `number`. The number tells apart several UUIDs of one name.
pub(super) fn stable_uuid(name: &str, number: u32) -> String {
    uuid(stable_hash(name, number), UUID_VERSION)
}

fn string_list<const N: usize>(items: [String; N]) -> Value {
    Value::List(items.into_iter().map(Value::from).collect())
}

/// Returns the sample that ends a poll of `count` instances, on a node that the playbook has set up.
pub(super) fn instance_round(host: &str, count: i64, now: UtcTime) -> Sample {
    let mut sample = Sample::of_host(meters::INSTANCE_ROUND, count, host, now);
    sample
        .metadata
        .insert("prevents_autostart".to_owned(), Value::Bool(true));
    sample
}

pub(super) fn heartbeat(host: &str, is_observer: bool, now: UtcTime) -> Sample {
    let mut sample = Sample::of_host(meters::HEARTBEAT, 0, host, now);
    sample.metadata.extend(metadata([
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("boot_id", stable_uuid(host, BOOT_ID_SEED).into()),
    ]));
    if is_observer {
        sample.metadata.insert("role".to_owned(), "observer".into());
    }
    sample
}

/// The reading `compute.host` of the host with this number.
pub(super) fn host_info(host: &str, number: u32, now: UtcTime) -> Sample {
    let mut sample = Sample::of_host(meters::HOST, 1, host, now);
    sample.metadata.extend(metadata([
        ("boot_id", stable_uuid(host, BOOT_ID_SEED).into()),
        ("system_uuid", stable_uuid(host, SYSTEM_UUID_SEED).into()),
        (
            "addresses",
            string_list(NETWORKS.map(|network| format!("{}/16", host_address(network, number)))),
        ),
    ]));
    sample
}

/// Gives an `instance.state` sample its owner and disks.
pub(super) fn with_disks(mut state: Sample) -> Sample {
    let project = stable_uuid("project", 0).replace('-', "");
    let disks = [format!(
        "rbd:{}/volumes/volume-{}",
        stable_uuid("ceph", 0),
        stable_uuid(&state.resource_id, 0)
    )];
    let monitors = [1, 2, 3].map(|octet| format!("192.0.2.{octet}:6789"));
    state.metadata.extend(metadata([
        ("project", project.as_str().into()),
        ("disks", string_list(disks)),
        ("nova_storage", string_list([])),
        ("rbd_monitors", string_list(monitors)),
        ("volumes", Value::Int(1)),
    ]));
    Sample {
        user_id: Some(stable_uuid("user", 0).replace('-', "")),
        project_id: Some(project),
        ..state
    }
}

/// Ceilometer's meters `instance` and `power.state` for the instance of an `instance.state` sample.
pub(super) fn ceilometer_meters(host: &str, state: &Sample) -> [Sample; 2] {
    let details = instance_metadata(host, state);
    [meters::INSTANCE, meters::POWER_STATE].map(|meter: Meter| Sample {
        meter,
        metadata: details.clone(),
        ..state.clone()
    })
}

/// Gives each named size the same arbitrary value, since only the amount of metadata matters here.
fn arbitrary_sizes(names: [&str; 5]) -> Metadata {
    names
        .into_iter()
        .map(|name| (name.to_owned(), Value::Int(20)))
        .collect()
}

/// Returns made-up metadata with the keys that Ceilometer reports for an instance.
fn instance_metadata(host: &str, state: &Sample) -> Metadata {
    let mut flavor = arbitrary_sizes(["vcpus", "ram", "disk", "ephemeral", "swap"]);
    flavor.extend(metadata([
        ("id", "m1.medium".into()),
        ("name", "m1.medium".into()),
    ]));
    let name = state.metadata.get("name").cloned().unwrap_or(Value::Null);
    // Nova's host ID is a hash of 56 hexadecimal digits.
    let host_id = format!("{:056x}", stable_hash(host, u32::MAX));
    let mut details = arbitrary_sizes(["vcpus", "memory_mb", "disk_gb", "ephemeral_gb", "root_gb"]);
    details.extend(metadata([
        ("instance_id", state.resource_id.as_str().into()),
        ("name", name.clone()),
        ("display_name", name),
        ("instance_type", "m1.medium".into()),
        ("flavor", Value::Map(flavor.into_iter().collect())),
        ("instance_host", host.into()),
        ("host", host_id.into()),
        ("architecture", "x86_64".into()),
        ("os_type", "hvm".into()),
        ("status", "active".into()),
        ("state", "running".into()),
        ("task_state", "".into()),
        ("image", Value::Null),
        ("image_ref", Value::Null),
        ("image_ref_url", Value::Null),
    ]));
    details
}

/// How often an agent checks its gateways with full-size pings.
pub(super) const MTU_EVERY: Duration = Duration::from_secs(10);

/// Returns the result of the full-size ping for each gateway of a storage poll. It always succeeds.
pub(super) fn mtu_checks(storage_poll: &[Sample]) -> Vec<Sample> {
    let mut checks = Vec::new();
    for sample in storage_poll {
        if sample.meter == meters::GATEWAY_STATUS {
            let mut check = sample.clone();
            check.meter = meters::GATEWAY_MTU;
            check.volume = Volume::Int(1);
            check.metadata.insert("mtu".to_owned(), 9000_u64.into());
            checks.push(check);
        }
    }
    checks
}

/// The result of probing a host.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ProbeResult {
    pub(super) name: String,
    pub(super) number: u32,
    /// Whether the host answers, or `None` while that is undecided.
    pub(super) answers: Option<bool>,
}

/// Builds the samples of one round of an observer: one for each host, and one for each host and network. Hosts whose
/// result is undecided are left out.
pub(super) fn probe_samples(hosts: &[ProbeResult], now: UtcTime) -> Vec<Sample> {
    let mut samples = Vec::new();
    for host in hosts {
        let Some(volume) = host.answers.map(i64::from) else {
            continue;
        };
        samples.push(Sample::of_host(
            meters::HOST_CONNECTIVITY,
            volume,
            &host.name,
            now,
        ));
        for network in NETWORKS {
            let details = metadata([
                ("node", host.name.as_str().into()),
                ("network", format!("{network}/16").into()),
                (
                    "address",
                    host_address(network, host.number).to_string().into(),
                ),
            ]);
            let resource = format!("{}/{network}/16", host.name);
            samples.push(Sample::new(
                meters::HOST_NETWORK_CONNECTIVITY,
                Volume::Int(volume),
                resource,
                now,
                details,
            ));
        }
    }
    samples
}
