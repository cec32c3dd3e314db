//! Builds the readings of the shipped pipeline that a plain simulation leaves out, with metadata of realistic size.
//!
//! Pure: no I/O and no clock.

use std::net::Ipv4Addr;
use std::time::Duration;

use ha_model::{Metadata, Meter, Sample, UtcTime, Value, Volume, metadata, meters, uuid};

use super::stable_hash;

/// The networks on which observers probe the hosts. The range is reserved for benchmarks.
const NETWORKS: [Ipv4Addr; 2] = [Ipv4Addr::new(198, 18, 0, 0), Ipv4Addr::new(198, 19, 0, 0)];

fn address(network: Ipv4Addr, number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(network.to_bits() + number % (1 << 16))
}

fn id(name: &str, number: u32) -> String {
    uuid(stable_hash(name, number), 8)
}

fn list<const N: usize>(items: [String; N]) -> Value {
    Value::List(items.into_iter().map(Value::from).collect())
}

pub(super) fn heartbeat(host: &str, is_observer: bool, now: UtcTime) -> Sample {
    let mut sample = Sample::of_host(meters::HEARTBEAT, 0, host, now);
    sample.metadata.extend(metadata([
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("boot_id", id(host, u32::MAX).into()),
    ]));
    sample
        .metadata
        .extend(is_observer.then(|| ("role".to_owned(), "observer".into())));
    sample
}

/// The reading `compute.host` of the host with this number.
pub(super) fn host_info(host: &str, number: u32, now: UtcTime) -> Sample {
    let mut sample = Sample::of_host(meters::HOST, 1, host, now);
    sample.metadata.extend(metadata([
        ("boot_id", id(host, u32::MAX).into()),
        ("system_uuid", id(host, u32::MAX - 1).into()),
        (
            "addresses",
            list(NETWORKS.map(|it| format!("{}/16", address(it, number)))),
        ),
    ]));
    sample
}

/// Gives an `instance.state` sample its owner and disks.
pub(super) fn with_disks(mut state: Sample) -> Sample {
    let project = id("project", 0).replace('-', "");
    let disks = [format!(
        "rbd:{}/volumes/volume-{}",
        id("ceph", 0),
        id(&state.resource_id, 0)
    )];
    let monitors = [1, 2, 3].map(|it| format!("192.0.2.{it}:6789"));
    state.metadata.extend(metadata([
        ("project", project.as_str().into()),
        ("disks", list(disks)),
        ("nova_storage", list([])),
        ("rbd_monitors", list(monitors)),
        ("volumes", Value::Int(1)),
    ]));
    Sample {
        user_id: Some(id("user", 0).replace('-', "")),
        project_id: Some(project),
        ..state
    }
}

/// Ceilometer's meters `instance` and `power.state` for the instance of an `instance.state` sample.
pub(super) fn ceilometer_meters(host: &str, state: &Sample) -> [Sample; 2] {
    let map = |entries: Metadata| Value::Map(entries.into_iter().collect());
    let sizes =
        |names: [&str; 5]| Metadata::from_iter(names.map(|it| (it.to_owned(), Value::Int(20))));
    let mut flavor = sizes(["vcpus", "ram", "disk", "ephemeral", "swap"]);
    flavor.extend(metadata([
        ("id", "m1.medium".into()),
        ("name", "m1.medium".into()),
    ]));
    let name = state.metadata.get("name").cloned().unwrap_or(Value::Null);
    let mut about = sizes(["vcpus", "memory_mb", "disk_gb", "ephemeral_gb", "root_gb"]);
    about.extend(metadata([
        ("instance_id", state.resource_id.as_str().into()),
        ("name", name.clone()),
        ("display_name", name),
        ("instance_type", "m1.medium".into()),
        ("flavor", map(flavor)),
        ("instance_host", host.into()),
        (
            "host",
            format!("{:056x}", stable_hash(host, u32::MAX)).into(),
        ),
        ("architecture", "x86_64".into()),
        ("os_type", "hvm".into()),
        ("status", "active".into()),
        ("state", "running".into()),
        ("task_state", "".into()),
        ("image", Value::Null),
        ("image_ref", Value::Null),
        ("image_ref_url", Value::Null),
    ]));
    [meters::INSTANCE, meters::POWER_STATE].map(|meter: Meter| Sample {
        meter,
        metadata: about.clone(),
        ..state.clone()
    })
}

/// How often an agent checks its gateways with full-size pings.
pub(super) const MTU_EVERY: Duration = Duration::from_secs(10);

/// The results of those checks for the gateways of a storage poll.
pub(super) fn mtu_checks(storage: &[Sample]) -> Vec<Sample> {
    let gateways = storage
        .iter()
        .filter(|it| it.meter == meters::GATEWAY_STATUS);
    let check = |status: &Sample| {
        let mut check = status.clone();
        check.meter = meters::GATEWAY_MTU;
        check.metadata.insert("mtu".to_owned(), 9000_u64.into());
        check
    };
    gateways.map(check).collect()
}

/// A host's name, its number, and whether it answers; None while that is undecided.
pub(super) type Probed = (String, u32, Option<bool>);

/// One round of an observer.
pub(super) fn probes(hosts: &[Probed], now: UtcTime) -> Vec<Sample> {
    let decided = || {
        hosts
            .iter()
            .filter_map(|(host, number, answers)| Some((host, *number, i64::from((*answers)?))))
    };
    let of_hosts = decided()
        .map(|(host, _, answers)| Sample::of_host(meters::HOST_CONNECTIVITY, answers, host, now));
    let of_networks = NETWORKS.into_iter().flat_map(|network| {
        decided().map(move |(host, number, answers)| {
            let about = metadata([
                ("node", host.as_str().into()),
                ("network", format!("{network}/16").into()),
                ("address", address(network, number).to_string().into()),
            ]);
            let resource = format!("{host}/{network}/16");
            Sample::new(
                meters::HOST_NETWORK_CONNECTIVITY,
                Volume::Int(answers),
                resource,
                now,
                about,
            )
        })
    });
    of_hosts.chain(of_networks).collect()
}
