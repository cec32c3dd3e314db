//! Builds the benchmark's cloud on the demo's simulation, and gives its hosts their addresses.
//!
//! Pure: no I/O and no clock.

use std::iter;
use std::net::Ipv4Addr;

use ceilometer_ha::standalone::demo::{Cloud, Host, Instance, stable_uuid};
use ha_model::UtcTime;

use crate::openstack::LONG_AGO;

/// Every this many guests, one has a volume.
const VOLUME_EVERY: usize = 3;
const PROJECTS: usize = 7;
const GUESTS_PER_HOST_MAX: usize = 200;

/// How long after its request an evacuation's guest runs.
const EVACUATION_SECONDS: f64 = 6.0;

/// Instances have all of Nova's fields, since parsing them is part of the decider's cost.
const SERVER_FIELDS: &str = include_str!("../../tests/support/server_fields.json");

/// The second octet of each network. All are on loopback, so that no program can reach another machine.
#[derive(Clone, Copy)]
pub(crate) enum Network {
    Management = 64,
    Storage = 65,
    Bmc = 66,
}

impl Network {
    pub(crate) fn address(self, number: u16) -> Ipv4Addr {
        let [high, low] = number.to_be_bytes();
        Ipv4Addr::new(127, self as u8, high, low)
    }
}

/// Builds a host for each of these numbers of guests.
pub(crate) fn build(guest_counts: &[usize], now: UtcTime) -> Cloud {
    let hosts: Vec<String> = (1..=guest_counts.len())
        .map(|number| format!("compute-{number:03}"))
        .collect();
    let guests = hosts
        .iter()
        .zip(guest_counts)
        .flat_map(|(host, count)| iter::repeat_n(host, *count))
        .enumerate()
        .map(|(number, host)| guest(number, host))
        .collect();
    let mut cloud = Cloud::new(&hosts, guests, now);
    cloud.instances_per_host_max = GUESTS_PER_HOST_MAX;
    cloud.migration_seconds = EVACUATION_SECONDS;
    cloud.migrates_in_parallel = true;
    cloud.further_server_fields = serde_json::from_str(SERVER_FIELDS).unwrap();
    cloud.further_server_fields["updated"] = LONG_AGO.into();
    cloud
}

pub(crate) fn guests_down(cloud: &Cloud) -> usize {
    let hosts = cloud.hosts.iter();
    hosts
        .filter(|host| host.off_since().is_some())
        .map(|host| cloud.instances_on(host).count())
        .sum()
}

pub(crate) fn system_uuid(host: &Host) -> String {
    stable_uuid(&format!("system {}", host.name))
}

fn guest(number: usize, host: &str) -> Instance {
    let name = format!("guest-{number:05}");
    let has_volume = number.is_multiple_of(VOLUME_EVERY);
    Instance {
        project: stable_uuid(&format!("project {}", number % PROJECTS)).replace('-', ""),
        port: Some(stable_uuid(&format!("port {name}"))),
        volume: has_volume.then(|| stable_uuid(&format!("volume {name}"))),
        ..Instance::new(&name, host)
    }
}
