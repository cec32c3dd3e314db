//! Builds the samples of the shipped pipeline that the decider reads.
//!
//! Pure: no I/O and no clock.

use ceilometer_ha::standalone::demo::{Cloud, Host, Instance, stable_uuid};
use ha_model::{GatewayStatus, Sample, UtcTime, Value, Volume, metadata, meters};

use crate::cloud::{Network, system_uuid};
use crate::devices::monitors;

/// How long an observer leaves a host that has stopped answering undecided.
const UNDECIDED_SECONDS: f64 = 3.0;

/// libvirt's states of a domain.
const RUNNING: i64 = 1;
const SHUT_OFF: i64 = 5;

const NETWORKS: [Network; 2] = [Network::Management, Network::Storage];
const NOVA_POOL: &str = "rbd:vms";
const CINDER_POOL: &str = "rbd:volumes";

pub(crate) fn observer_heartbeat(name: &str, now: UtcTime) -> Sample {
    let mut sample = heartbeat(name, now);
    sample.metadata.insert("role".to_owned(), "observer".into());
    sample
}

/// A compute node's poll of each second.
pub(crate) fn health(host: &Host, now: UtcTime) -> Vec<Sample> {
    let name = host.name.as_str();
    let mut samples = vec![
        heartbeat(name, now),
        Sample::of_host(meters::HYPERVISOR_CONNECTIVITY, 1, name, now),
        Sample::of_host(meters::STORAGE_CONNECTIVITY, 1, name, now),
    ];
    for monitor in monitors() {
        let gateway = monitor.ip().to_string();
        let about = metadata([("node", name.into()), ("gateway", gateway.as_str().into())]);
        let status = Volume::Int(GatewayStatus::Answered.code());
        let resource = format!("{name}/{gateway}");
        let meter = meters::GATEWAY_STATUS;
        samples.push(Sample::new(meter, status, resource, now, about));
    }
    samples
}

pub(crate) fn host_details(host: &Host, now: UtcTime) -> Sample {
    let addresses = NETWORKS.map(|network| format!("{}/16", network.address(host.number)));
    let mut sample = Sample::of_host(meters::HOST, 1, &host.name, now);
    sample.metadata.extend(metadata([
        ("boot_id", boot_id(&host.name)),
        ("system_uuid", system_uuid(host).into()),
        ("addresses", list(addresses)),
    ]));
    sample
}

/// A complete poll of a host's guests.
pub(crate) fn guest_list(cloud: &Cloud, host: &Host, now: UtcTime) -> Vec<Sample> {
    let guests = cloud.instances_on(host);
    let mut samples: Vec<Sample> = guests.map(|guest| state(guest, host, now)).collect();
    let count = i64::try_from(samples.len()).unwrap();
    let mut round = Sample::of_host(meters::INSTANCE_ROUND, count, &host.name, now);
    round.metadata.extend(metadata([
        ("nova_storage", list([NOVA_POOL])),
        ("prevents_autostart", Value::Bool(true)),
    ]));
    samples.push(round);
    samples
}

/// The report of libvirt's event that a guest has started.
pub(crate) fn started(guest: &Instance, host: &Host, now: UtcTime) -> Sample {
    let mut sample = state(guest, host, now);
    let event = metadata([("event", "started".into()), ("detail", "booted".into())]);
    sample.metadata.extend(event);
    sample
}

/// One round of an observer.
pub(crate) fn probes(cloud: &Cloud, now: UtcTime) -> Vec<Sample> {
    let mut samples = Vec::new();
    for host in &cloud.hosts {
        let answers = match host.off_since() {
            None => 1,
            Some(at) if now.seconds_since(at) < UNDECIDED_SECONDS => continue,
            Some(_) => 0,
        };
        let name = host.name.as_str();
        let meter = meters::HOST_CONNECTIVITY;
        samples.push(Sample::of_host(meter, answers, name, now));
        for network in NETWORKS {
            let subnet = format!("{}/16", network.address(0));
            let resource = format!("{name}/{subnet}");
            let about = metadata([
                ("node", name.into()),
                ("network", subnet.into()),
                ("address", network.address(host.number).to_string().into()),
            ]);
            let meter = meters::HOST_NETWORK_CONNECTIVITY;
            let volume = Volume::Int(answers);
            samples.push(Sample::new(meter, volume, resource, now, about));
        }
    }
    samples
}

fn heartbeat(name: &str, now: UtcTime) -> Sample {
    let mut sample = Sample::of_host(meters::HEARTBEAT, 0, name, now);
    sample.metadata.extend(metadata([
        ("version", env!("CARGO_PKG_VERSION").into()),
        ("boot_id", boot_id(name)),
    ]));
    sample
}

fn state(guest: &Instance, host: &Host, now: UtcTime) -> Sample {
    let monitors = monitors().map(|monitor| monitor.to_string()).join(",");
    let mut about = metadata([
        ("node", host.name.as_str().into()),
        ("host", host.name.as_str().into()),
        ("name", guest.name.as_str().into()),
        ("project", guest.project.as_str().into()),
        ("reason", "booted".into()),
        ("disks", list([NOVA_POOL])),
        ("nova_storage", list([NOVA_POOL])),
        ("rbd_monitors", list([monitors])),
    ]);
    if guest.volume.is_some() {
        about.extend(metadata([
            ("disks", list([NOVA_POOL, CINDER_POOL])),
            ("volumes", Value::Int(1)),
        ]));
    }
    let mut code = RUNNING;
    if guest.vm_state == "stopped" {
        code = SHUT_OFF;
        about.insert("reason".to_owned(), "shutdown".into());
    }
    let id = guest.id.as_str();
    Sample::new(meters::INSTANCE_STATE, Volume::Int(code), id, now, about)
}

fn boot_id(name: &str) -> Value {
    stable_uuid(&format!("boot {name}")).into()
}

fn list<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Value {
    Value::List(items.into_iter().map(Into::into).collect())
}
