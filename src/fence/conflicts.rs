//! Finds hosts, devices and client addresses that the devices file lists twice.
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

fn repeated_addresses(hosts: &[HostEntry]) -> Vec<Problem> {
    let mut owners = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        let Some(entry) = &host.storage else { continue };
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
    // The first host with each name, and the first whose name is each name with a domain added.
    let mut named: BTreeMap<String, &HostEntry> = BTreeMap::new();
    let mut extending: BTreeMap<String, &HostEntry> = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        let name = host.name.trim_end_matches('.').to_ascii_lowercase();
        // For `a.b.c`, these are `a` and `a.b`.
        let shorter = || name.match_indices('.').map(|(end, _)| name.split_at(end).0);
        let mut similar = shorter()
            .chain([name.as_str()])
            .filter_map(|candidate| named.get(candidate))
            .chain(extending.get(&name));
        if let Some(other) = similar.find(|other| is_same_host(&other.name, &host.name)) {
            let message = format!("already listed as {} on line {}", other.name, other.line);
            problems.push(problem(host, host.line, message));
        }
        for start in shorter() {
            extending.entry(start.to_owned()).or_insert(host);
        }
        named.entry(name.clone()).or_insert(host);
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
    let mut endpoints: BTreeMap<_, Endpoint<'_>> = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        for device in host.levels.iter().flat_map(|level| &level.devices) {
            let mut selectors = device.address();
            // Devices without an address are grouped by their agent.
            let ip = selectors.remove("ip").ok_or(device.agent_name());
            let port = selectors.remove("ipport");
            let port = port.filter(|port| !STANDARD_PORTS.contains(&port.as_str()));
            let this = Use {
                host,
                device,
                selectors,
            };
            let earlier = endpoints.entry((ip, port)).or_default();
            match earlier.conflict(&this) {
                Some(other) => {
                    let name = &other.host.name;
                    let line = other.device.line;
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

/// The uses of one address and port, of which a chassis or an emulator can have thousands.
#[derive(Default)]
struct Endpoint<'a> {
    uses: Vec<Use<'a>>,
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
    fn push(&mut self, this: Use<'a>) {
        let position = self.uses.len();
        let names = this.selectors.keys().copied().collect();
        let index = self.indexes.entry(names).or_default();
        index.all.push(position);
        for (name, value) in &this.selectors {
            for part in value.split(',') {
                index
                    .by_value
                    .entry((name, part.to_owned()))
                    .or_default()
                    .push(position);
            }
        }
        self.uses.push(this);
    }

    /// The first use that conflicts with `this`. Only those that share its rarest selector value are compared.
    fn conflict(&self, this: &Use<'a>) -> Option<&Use<'a>> {
        let conflicts = |position: &usize| {
            self.uses
                .get(*position)
                .is_some_and(|other| this.conflicts_with(other))
        };
        // Each list is in ascending order, so only its first conflict matters.
        let first = self
            .indexes
            .iter()
            .flat_map(|(names, index)| index.candidates(names, this))
            .filter_map(|positions| positions.iter().copied().find(conflicts))
            .min()?;
        self.uses.get(first)
    }
}

impl<'a> Index<'a> {
    /// Returns lists of positions that include every use that conflicts with `this`. `names` are the selectors of the
    /// indexed uses.
    fn candidates(&self, names: &[&'a str], this: &Use<'a>) -> Vec<&Vec<usize>> {
        let mut by_selector = Vec::new();
        for &name in names {
            if let Some(value) = this.selectors.get(name) {
                let lists: Vec<&Vec<usize>> = value
                    .split(',')
                    .filter_map(|part| self.by_value.get(&(name, part.to_owned())))
                    .collect();
                by_selector.push(lists);
            }
        }
        // A conflict must match on every common selector, so the rarest one suffices. Without a common selector, any
        // use may conflict.
        by_selector
            .into_iter()
            .min_by_key(|lists| lists.iter().map(|list| list.len()).sum::<usize>())
            .unwrap_or_else(|| vec![&self.all])
    }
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

fn problem(host: &HostEntry, line: usize, message: String) -> Problem {
    Problem {
        host: Some(host.name.clone()),
        ..Problem::at(line, message)
    }
}
