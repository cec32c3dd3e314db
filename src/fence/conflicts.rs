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
    // The first host with each name, and the first whose name is each name with a domain added.
    let mut named: BTreeMap<String, &HostEntry> = BTreeMap::new();
    let mut extending: BTreeMap<String, &HostEntry> = BTreeMap::new();
    let mut problems = Vec::new();
    for host in hosts {
        let name = host.name.trim_end_matches('.').to_ascii_lowercase();
        let shorter = || name.match_indices('.').map(|(end, _)| name.split_at(end).0);
        let similar = shorter().chain([&*name]).filter_map(|it| named.get(it));
        let mut similar = similar.chain(extending.get(&name));
        if let Some(other) = similar.find(|it| is_same_host(&it.name, &host.name)) {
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

/// The uses of one address and port, of which a chassis or an emulator can have thousands.
#[derive(Default)]
struct Endpoint<'a> {
    uses: Vec<Use<'a>>,
    /// The positions in `uses`, by the names of their selectors.
    kinds: BTreeMap<Vec<&'a str>, Kind<'a>>,
}

#[derive(Default)]
struct Kind<'a> {
    all: Vec<usize>,
    by_value: BTreeMap<(&'a str, String), Vec<usize>>,
}

impl<'a> Endpoint<'a> {
    fn push(&mut self, this: Use<'a>) {
        let kind = self
            .kinds
            .entry(this.selectors.keys().copied().collect())
            .or_default();
        kind.all.push(self.uses.len());
        for (name, value) in &this.selectors {
            for part in value.split(',') {
                kind.by_value
                    .entry((name, part.to_owned()))
                    .or_default()
                    .push(self.uses.len());
            }
        }
        self.uses.push(this);
    }

    /// The first use that conflicts with `this`. Only those that share its rarest selector value are compared.
    fn conflict(&self, this: &Use<'a>) -> Option<&Use<'a>> {
        let first = self.kinds.iter().filter_map(|(names, kind)| {
            let sharing = |name: &&'a str| {
                let parts = this.selectors.get(name)?.split(',');
                let lists = parts.filter_map(|part| kind.by_value.get(&(*name, part.to_owned())));
                Some(Vec::from_iter(lists))
            };
            let size = |lists: &Vec<&Vec<usize>>| lists.iter().map(|it| it.len()).sum::<usize>();
            let rarest = names.iter().filter_map(sharing).min_by_key(size);
            let conflicts = |index: &usize| {
                self.uses
                    .get(*index)
                    .is_some_and(|it| this.conflicts_with(it))
            };
            let lists = rarest.unwrap_or_else(|| vec![&kind.all]).into_iter();
            lists
                .filter_map(|list| list.iter().copied().find(conflicts))
                .min()
        });
        self.uses.get(first.min()?)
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
