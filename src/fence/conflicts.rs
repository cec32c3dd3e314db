//! Finds hosts, devices and client addresses that the devices file lists twice.
//!
//! Two hosts must not share a device, or fencing one would power off the other. A device is identified by its address,
//! its port and its selectors. A selector is an option that picks one of several machines at that address, such as
//! `plug` on a PDU or `systems_uri` in a Redfish chassis.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::is_same_host;

use super::device::{Device, HostEntry};
use super::problem::Problem;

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

/// Finds Ceph client addresses that are listed for two hosts.
fn repeated_addresses(hosts: &[HostEntry]) -> Vec<Problem> {
    let mut owners = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        let Some(entry) = &host.storage else { continue };
        for address in &entry.level.addresses {
            if let Some((name, line)) = owners.insert(address, (&host.name, entry.line)) {
                let message = format!("{address} is already used by {name} on line {line}");
                problems.push(host_problem(host, entry.line, message));
            }
        }
    }
    problems
}

/// Finds hosts that are listed twice, including once with and once without a domain.
fn repeated_hosts(hosts: &[HostEntry]) -> Vec<Problem> {
    // `by_name` holds the first host with each name. `by_name_prefix` holds the first host whose name starts with the
    // key and a dot: the host `a.b.c` is stored under `a` and `a.b`.
    let mut by_name: BTreeMap<String, &HostEntry> = BTreeMap::new();
    let mut by_name_prefix: BTreeMap<String, &HostEntry> = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        let name = host.name.trim_end_matches('.').to_ascii_lowercase();
        // For `a.b.c`, these are `a` and `a.b`.
        let prefixes = || name.match_indices('.').map(|(end, _)| name.split_at(end).0);
        let mut similar = prefixes()
            .chain([name.as_str()])
            .filter_map(|candidate| by_name.get(candidate))
            .chain(by_name_prefix.get(&name));
        if let Some(other) = similar.find(|other| is_same_host(&other.name, &host.name)) {
            let message = format!("already listed as {} on line {}", other.name, other.line);
            problems.push(host_problem(host, host.line, message));
        }
        for start in prefixes() {
            by_name_prefix.entry(start.to_owned()).or_insert(host);
        }
        by_name.entry(name.clone()).or_insert(host);
    }
    problems
}

/// Where a device is reached.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Location<'a> {
    Address(String),
    /// Devices without an address are grouped by the name of their fence agent.
    Agent(&'a str),
}

/// One use of a device in a host's entry.
struct DeviceUse<'a> {
    host: &'a HostEntry,
    device: &'a Device,
    /// The options that select an outlet, blade or system at the device's address.
    selectors: BTreeMap<&'a str, String>,
}

/// Finds devices that are listed twice. Only devices with the same address and port are compared.
fn repeated_devices(hosts: &[HostEntry]) -> Vec<Problem> {
    let mut endpoints: BTreeMap<_, Endpoint<'_>> = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        for device in host.levels.iter().flat_map(|level| &level.devices) {
            let mut selectors = device.address();
            let location = match selectors.remove("ip") {
                Some(ip) => Location::Address(ip),
                None => Location::Agent(device.agent_name()),
            };
            let port = selectors.remove("ipport");
            let port = port.filter(|port| !STANDARD_PORTS.contains(&port.as_str()));
            let device_use = DeviceUse {
                host,
                device,
                selectors,
            };
            let earlier = endpoints.entry((location, port)).or_default();
            match earlier.first_conflict(&device_use) {
                Some(other) => {
                    let name = &other.host.name;
                    let line = other.device.line;
                    let device_name = device.describe();
                    let message = format!("{device_name} is already used by {name} on line {line}");
                    problems.push(host_problem(host, device.line, message));
                }
                None => earlier.push(device_use),
            }
        }
    }
    problems
}

/// All uses of one address and port. A chassis or an emulator can have thousands, so they are indexed to avoid
/// comparing every pair.
#[derive(Default)]
struct Endpoint<'a> {
    uses: Vec<DeviceUse<'a>>,
    /// The positions in `uses`, by the names of their selectors.
    indexes: BTreeMap<Vec<&'a str>, Index<'a>>,
}

/// The positions of the uses that have the same selector names.
#[derive(Default)]
struct Index<'a> {
    all: Vec<usize>,
    /// The positions by a selector's name and one of its comma-separated values.
    by_value: BTreeMap<(&'a str, String), Vec<usize>>,
}

impl<'a> Endpoint<'a> {
    fn push(&mut self, device_use: DeviceUse<'a>) {
        let position = self.uses.len();
        let names = device_use.selectors.keys().copied().collect();
        let index = self.indexes.entry(names).or_default();
        index.all.push(position);
        for (name, value) in &device_use.selectors {
            for part in value.split(',') {
                index
                    .by_value
                    .entry((name, part.to_owned()))
                    .or_default()
                    .push(position);
            }
        }
        self.uses.push(device_use);
    }

    /// Returns the first use that conflicts with `device_use`. Only the uses that share its rarest selector value are
    /// compared.
    fn first_conflict(&self, device_use: &DeviceUse<'a>) -> Option<&DeviceUse<'a>> {
        let conflicts = |position: &usize| {
            self.uses
                .get(*position)
                .is_some_and(|other| device_use.conflicts_with(other))
        };
        // Each list is in ascending order, so only its first conflict matters.
        let first = self
            .indexes
            .iter()
            .flat_map(|(names, index)| index.candidates(names, device_use))
            .filter_map(|positions| positions.iter().copied().find(conflicts))
            .min()?;
        self.uses.get(first)
    }
}

impl<'a> Index<'a> {
    /// Returns lists of positions that include every use that conflicts with `device_use`. `names` are the selectors of
    /// the indexed uses.
    fn candidates(&self, names: &[&'a str], device_use: &DeviceUse<'a>) -> Vec<&Vec<usize>> {
        let mut by_selector = Vec::new();
        for &name in names {
            if let Some(value) = device_use.selectors.get(name) {
                let lists: Vec<&Vec<usize>> = value
                    .split(',')
                    .filter_map(|part| self.by_value.get(&(name, part.to_owned())))
                    .collect();
                by_selector.push(lists);
            }
        }
        // Two uses conflict only if they match on every selector that both have. It is therefore enough to return the
        // uses that match on one selector, and the selector with the fewest matches is the cheapest. If there is no
        // common selector, every use is a candidate.
        by_selector
            .into_iter()
            .min_by_key(|lists| lists.iter().map(|list| list.len()).sum::<usize>())
            .unwrap_or_else(|| vec![&self.all])
    }
}

impl DeviceUse<'_> {
    /// Whether both uses may address the same device. A selector that only one use sets is ignored, because the other
    /// use may default to the same value.
    fn conflicts_with(&self, other: &DeviceUse<'_>) -> bool {
        // A host may reach its own BMC over both Redfish and IPMI.
        let is_same_entry = std::ptr::eq(self.host, other.host);
        if is_same_entry && self.device.agent_name() != other.device.agent_name() {
            return false;
        }
        self.selectors
            .iter()
            .all(|(name, value)| match other.selectors.get(name) {
                None => true,
                Some(other_value) if *name == "plug" => share_a_plug(value, other_value),
                Some(other_value) => value == other_value,
            })
    }
}

/// Whether two comma-separated lists of outlets overlap.
fn share_a_plug(plugs: &str, other_plugs: &str) -> bool {
    plugs
        .split(',')
        .any(|plug| other_plugs.split(',').any(|other| other == plug))
}

fn host_problem(host: &HostEntry, line: usize, message: String) -> Problem {
    Problem {
        host: Some(host.name.clone()),
        ..Problem::at(line, message)
    }
}
