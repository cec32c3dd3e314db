//! Finds hosts, devices and client addresses that the devices file lists twice.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::device::{Device, HostEntry};
use super::problem::Problem;
use crate::model::HostNames;

/// The ports of SSH, Telnet, HTTP, SNMP, HTTPS and IPMI. Entries with the same address and any of these ports count as
/// one device.
const STANDARD_PORTS: [&str; 6] = ["22", "23", "80", "161", "443", "623"];

/// Returns one problem for each duplicate.
pub(super) fn find(hosts: &[HostEntry]) -> Vec<Problem> {
    let mut problems = repeated_hosts(hosts);
    problems.extend(repeated_devices(hosts));
    problems.extend(repeated_addresses(hosts));
    problems
}

fn repeated_addresses(hosts: &[HostEntry]) -> Vec<Problem> {
    let (mut owners, mut problems) = (BTreeMap::new(), Vec::new());
    for (host, entry) in hosts
        .iter()
        .filter_map(|it| Some((it, it.storage.as_ref()?)))
    {
        for address in &entry.level.addresses {
            if let Some((name, line)) = owners.insert(address, (&host.name, entry.line)) {
                let message = format!("{address} is already used by {name} on line {line}");
                problems.push(problem(host, entry.line, message));
            }
        }
    }
    problems
}

fn repeated_hosts(hosts: &[HostEntry]) -> Vec<Problem> {
    let names: HostNames<'_> = hosts.iter().map(|host| host.name.as_str()).collect();
    let mut lines = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        let similar = names.similar(&host.name);
        if let Some((name, line)) = similar.iter().find_map(|name| lines.get_key_value(name)) {
            let message = format!("already listed as {name} on line {line}");
            problems.push(problem(host, host.line, message));
        }
        lines.entry(host.name.as_str()).or_insert(host.line);
    }
    problems
}

/// One use of a device in a host's entry.
struct Use<'a> {
    host: &'a HostEntry,
    device: &'a Device,
    /// The options that select an outlet, blade or system at the device's address.
    selectors: BTreeMap<&'a str, String>,
}

fn repeated_devices(hosts: &[HostEntry]) -> Vec<Problem> {
    let mut endpoints: BTreeMap<_, Vec<Use<'_>>> = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        for device in host.levels.iter().flat_map(|level| &level.devices) {
            let mut selectors = device.address();
            let ip = selectors.remove("ip").ok_or(device.agent_name());
            let port = selectors.remove("ipport");
            let port = port.filter(|port| !STANDARD_PORTS.contains(&port.as_str()));
            let this = Use {
                host,
                device,
                selectors,
            };
            let earlier = endpoints.entry((ip, port)).or_default();
            match earlier.iter().find(|other| this.conflicts_with(other)) {
                Some(other) => {
                    let (name, line) = (&other.host.name, other.device.line);
                    let device_name = device.describe();
                    let message = format!("{device_name} is already used by {name} on line {line}");
                    problems.push(problem(host, device.line, message));
                }
                None => earlier.push(this),
            }
        }
    }
    problems
}

impl Use<'_> {
    /// Whether both uses may address the same device. A selector that only one use sets is ignored, because the other
    /// use may default to the same value.
    fn conflicts_with(&self, other: &Use<'_>) -> bool {
        // A host may reach its own BMC over both Redfish and IPMI.
        if std::ptr::eq(self.host, other.host)
            && self.device.agent_name() != other.device.agent_name()
        {
            return false;
        }
        self.selectors.iter().all(|(name, value)| {
            other
                .selectors
                .get(name)
                .is_none_or(|other_value| match *name {
                    "plug" => value
                        .split(',')
                        .any(|plug| other_value.split(',').any(|other_plug| other_plug == plug)),
                    _ => value == other_value,
                })
        })
    }
}

fn problem(host: &HostEntry, line: usize, message: String) -> Problem {
    Problem {
        host: Some(host.name.clone()),
        ..Problem::at(line, message)
    }
}
