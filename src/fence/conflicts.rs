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
    let mut earlier = HostIndex::default();
    let mut problems = Vec::new();
    for host in hosts {
        if let Some(other) = earlier.find_same(host) {
            let message = format!("already listed as {} on line {}", other.name, other.line);
            problems.push(host_problem(host, host.line, message));
        }
        earlier.insert(host);
    }
    problems
}

/// Hosts, indexed so that `node1` finds `node1.example.com` and the other way round.
#[derive(Default)]
struct HostIndex<'a> {
    /// The first host with each full name.
    by_name: BTreeMap<String, &'a HostEntry>,
    /// The first host with each of the [`short_names`].
    by_short_name: BTreeMap<String, &'a HostEntry>,
}

impl<'a> HostIndex<'a> {
    fn insert(&mut self, host: &'a HostEntry) {
        let name = normalized_name(host);
        for short_name in short_names(&name) {
            self.by_short_name
                .entry(short_name.to_owned())
                .or_insert(host);
        }
        self.by_name.entry(name).or_insert(host);
    }

    /// Finds the same host under a shorter, equal or longer name.
    fn find_same(&self, host: &HostEntry) -> Option<&'a HostEntry> {
        let name = normalized_name(host);
        let shorter = short_names(&name).filter_map(|short_name| self.by_name.get(short_name));
        let equal = self.by_name.get(&name);
        let longer = self.by_short_name.get(&name);
        let mut candidates = shorter.chain(equal).chain(longer).copied();
        candidates.find(|other| is_same_host(&other.name, &host.name))
    }
}

fn normalized_name(host: &HostEntry) -> String {
    host.name.trim_end_matches('.').to_ascii_lowercase()
}

/// For `a.b.c`, returns `a` and `a.b`.
fn short_names(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('.').map(|(dot, _)| name.split_at(dot).0)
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
            let mut selectors = device.identifying_options();
            let location = match selectors.remove("ip") {
                Some(ip) => Location::Address(ip),
                None => Location::Agent(device.agent_name()),
            };
            // All standard ports become None, and so compare as equal.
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
    /// One index for each set of selector names, such as one for the uses with `plug` and one for those without.
    indexes: BTreeMap<Vec<&'a str>, SelectorIndex<'a>>,
}

/// The positions in [`Endpoint::uses`] of the uses that have the same selector names, in ascending order.
#[derive(Default)]
struct SelectorIndex<'a> {
    all: Vec<usize>,
    /// A use with `plug=1,2` is listed under both `("plug", "1")` and `("plug", "2")`.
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
        let is_conflict = |position: &usize| {
            self.uses
                .get(*position)
                .is_some_and(|other| device_use.conflicts_with(other))
        };
        let mut conflicts = Vec::new();
        for (names, index) in &self.indexes {
            for positions in index.candidates(names, device_use) {
                // The positions ascend, so only the first conflict in each list matters.
                conflicts.extend(positions.iter().copied().find(is_conflict));
            }
        }
        let first = conflicts.into_iter().min()?;
        self.uses.get(first)
    }
}

impl<'a> SelectorIndex<'a> {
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
