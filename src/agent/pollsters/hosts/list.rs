//! Parses and validates the list of hosts to probe, reporting all problems at once.
//!
//! Pure: no I/O and no clock.
//!
//! Entries are `HOST NETWORK ADDRESS` lines in `hosts_file`, or pipeline resources such as
//! `icmp://10.0.0.21?host=compute-1&network=management`.
//!
//! A network is one failure domain, and the probe results of its hosts are compared with each other. Each network must
//! use a single address family, because IPv4 and IPv6 can fail independently. Addresses must be unique, so that a reply
//! from one host never counts for another host.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use ha_config::pipeline::quoted;
use ha_config::{FILE_BYTES_MAX, Problem, Severity, is_dns_name};

/// Maximum number of addresses that one agent probes in a round; the prober was benchmarked at this size. A longer
/// list is rejected and must be split among agents.
pub const ADDRESSES_MAX: usize = 1_000;
/// Maximum number of networks. A real cloud has only a few. A list with more networks probably has swapped columns, and
/// is rejected.
const NETWORKS_MAX: usize = 32;
/// Maximum length of a host or network name, equal to Linux's host name limit. Both names form a resource ID, which the
/// database limits to 255 characters. A longer name is rejected.
const NAME_CHARS_MAX: usize = 64;
/// Maximum line length, including any comment. A longer line is rejected.
const LINE_BYTES_MAX: usize = 1024;
/// Maximum number of problems reported for one list, which keeps the output short if the wrong file was given.
const PROBLEMS_MAX: usize = 100;
const SCHEME: &str = "icmp://";
const EXPECTED_LINE: &str = "HOST NETWORK ADDRESS";
const EXPECTED_URL: &str = "icmp://ADDRESS?host=HOST&network=NETWORK (IPv6 addresses in brackets)";

/// One address of one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// The host's name, as Nova knows it.
    pub host: String,
    /// The network that the address is in.
    pub network: String,
    /// The address to probe.
    pub address: IpAddr,
}

impl HostAddress {
    /// Parses a resource URL. Returns one message for each error.
    pub fn from_url(url: &str) -> Result<Self, Vec<String>> {
        match split_url(url) {
            Some(UrlFields {
                host,
                network,
                address,
            }) => HostAddress::new(host, network, address),
            None => Err(vec![format!(
                "found {}, expected {EXPECTED_URL}",
                quoted(url)
            )]),
        }
    }

    /// Parses a line of the hosts file whose comment has been stripped.
    fn from_line(line: &str) -> Result<Self, Vec<String>> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match fields[..] {
            [host, network, address] => HostAddress::new(host, network, address),
            _ => Err(vec![format!(
                "found {} fields, expected {EXPECTED_LINE}",
                fields.len()
            )]),
        }
    }

    fn new(host: &str, network: &str, address: &str) -> Result<Self, Vec<String>> {
        let mut errors = Vec::new();
        if host.chars().count() > NAME_CHARS_MAX || !is_dns_name(host) {
            errors.push(format!(
                "invalid host {}: expected its Nova host name, at most {NAME_CHARS_MAX} letters, digits, '-', \
                 '_' and '.'",
                quoted(host)
            ));
        }
        if !is_valid_network_name(network) {
            errors.push(format!(
                "invalid network name {}: expected at most {NAME_CHARS_MAX} letters, digits, '-', '_' and '.'",
                quoted(network)
            ));
        }
        match parse_remote_address(address) {
            Ok(address) if errors.is_empty() => Ok(HostAddress {
                host: host.to_owned(),
                network: network.to_owned(),
                address,
            }),
            Ok(_) => Err(errors),
            Err(error) => {
                errors.push(error);
                Err(errors)
            }
        }
    }
}

/// The fields of a resource URL, not yet validated.
struct UrlFields<'a> {
    host: &'a str,
    network: &'a str,
    address: &'a str,
}

/// Splits `icmp://ADDRESS?host=HOST&network=NETWORK` into its fields. Returns `None` for a URL of any other form.
fn split_url(url: &str) -> Option<UrlFields<'_>> {
    let (authority, query) = url.strip_prefix(SCHEME)?.split_once('?')?;
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let in_brackets = authority
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let address = in_brackets.unwrap_or(authority);
    // An IPv6 address needs brackets, and no other address may have them.
    let is_ipv6 = address.contains(':');
    if in_brackets.is_some() != is_ipv6 {
        return None;
    }

    // The two options may come in either order. Sorting puts `host=` before `network=`.
    let mut options: Vec<&str> = query.split('&').collect();
    options.sort_unstable();
    let [host, network] = options[..] else {
        return None;
    };
    Some(UrlFields {
        host: host.strip_prefix("host=")?,
        network: network.strip_prefix("network=")?,
        address,
    })
}

impl fmt::Display for HostAddress {
    /// Formats the entry as a resource URL.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostAddress {
            host,
            network,
            address,
        } = self;
        match address {
            IpAddr::V4(address) => write!(f, "{SCHEME}{address}?host={host}&network={network}"),
            IpAddr::V6(address) => write!(f, "{SCHEME}[{address}]?host={host}&network={network}"),
        }
    }
}

/// A conflict-free list of targets, each with a description of where it is defined.
#[derive(Debug, Clone, Default)]
pub struct List(Vec<(HostAddress, String)>);

/// A line of the hosts file or a pipeline resource that is parsed, but not yet compared with the list.
struct ParsedEntry {
    /// The line number, if the entry is from the hosts file.
    line: Option<usize>,
    /// Where the entry is defined, in words.
    origin: String,
    /// The entry, or one message for each of its errors.
    target: Result<HostAddress, Vec<String>>,
}

/// Parses one line of the hosts file at `path`. Returns `None` for a line that is blank or only a comment.
fn parse_file_line(path: &Path, number: usize, line: &str) -> Option<ParsedEntry> {
    let without_comment = line.split('#').next().unwrap_or_default().trim();
    let length = line.len();
    let target = if length > LINE_BYTES_MAX {
        Err(vec![format!(
            "line too long: {length} bytes, the limit is {LINE_BYTES_MAX}"
        )])
    } else if without_comment.is_empty() {
        return None;
    } else {
        HostAddress::from_line(without_comment)
    };
    Some(ParsedEntry {
        line: Some(number),
        origin: format!("line {number} of {}", path.display()),
        target,
    })
}

impl List {
    /// Adds the valid entries of a hosts file, and returns the problems with the others. `path` is only for messages.
    pub fn read_file(&mut self, path: &Path, text: &str) -> Vec<Problem> {
        let problem = |line, severity, message| Problem::new(severity, message).in_file(path, line);
        let length = text.len();
        if length > FILE_BYTES_MAX {
            let message = format!(
                "the hosts file is too large: {length} bytes, the limit is {FILE_BYTES_MAX}"
            );
            return vec![problem(None, Severity::Error, message)];
        }
        let entries = (1..)
            .zip(text.lines())
            .filter_map(|(number, line)| parse_file_line(path, number, line));
        self.add_entries(entries, problem)
    }

    /// Adds the valid resources of a pipeline source, and returns the problems with the others.
    pub fn read_resources(
        &mut self,
        pipeline: &Path,
        source: &str,
        resources: &[String],
    ) -> Vec<Problem> {
        let entries = resources.iter().map(|url| {
            let origin = format!("a resource of source {source}");
            ParsedEntry {
                line: None,
                origin,
                target: HostAddress::from_url(url),
            }
        });
        self.add_entries(entries, |line, severity, message| {
            let problem = Problem::new(severity, message).in_file(pipeline, line);
            problem.about(format!("source {source}: resources"))
        })
    }

    /// Returns all targets in the order in which they were read.
    pub fn targets(&self) -> impl Iterator<Item = &HostAddress> {
        self.0.iter().map(|(target, _)| target)
    }

    /// Adds the valid entries to the list, and returns the problems with the others. `problem` builds a [`Problem`]
    /// from a line number, a severity and a message.
    fn add_entries(
        &mut self,
        entries: impl Iterator<Item = ParsedEntry>,
        problem: impl Fn(Option<usize>, Severity, String) -> Problem,
    ) -> Vec<Problem> {
        let mut problems: Vec<Problem> = Vec::new();
        for ParsedEntry {
            line,
            origin,
            target,
        } in entries
        {
            match target {
                Ok(target) => match self.find_conflict(&target) {
                    Some((severity, message)) => problems.push(problem(line, severity, message)),
                    None => self.0.push((target, origin)),
                },
                Err(messages) => {
                    let error = |message| problem(line, Severity::Error, message);
                    problems.extend(messages.into_iter().map(error));
                }
            }
            if problems.len() >= PROBLEMS_MAX
                && let Some(last) = problems.last_mut()
            {
                last.message
                    .push_str("; too many problems, the remaining entries were not checked");
                break;
            }
        }
        problems
    }

    /// Returns why `new` cannot be added to the list, if there is a reason. An exact duplicate is only a warning. An
    /// entry that contradicts an earlier one, or exceeds the limit on addresses or networks, is an error.
    fn find_conflict(&self, new: &HostAddress) -> Option<(Severity, String)> {
        for (old, origin) in &self.0 {
            if old == new {
                let HostAddress { host, network, .. } = new;
                let message =
                    format!("ignoring a duplicate entry for {host} on {network}: see {origin}");
                return Some((Severity::Warning, message));
            }
            if let Some(message) = describe_contradiction(new, old, origin) {
                return Some((Severity::Error, message));
            }
        }

        if self.0.len() >= ADDRESSES_MAX {
            let message = format!("too many addresses: the limit is {ADDRESSES_MAX}");
            return Some((Severity::Error, message));
        }
        let mut networks: BTreeSet<&String> = self.targets().map(|old| &old.network).collect();
        networks.insert(&new.network);
        if networks.len() > NETWORKS_MAX {
            let message = format!("too many networks: the limit is {NETWORKS_MAX}");
            return Some((Severity::Error, message));
        }
        None
    }
}

/// Returns an error message if `new` contradicts the earlier entry `old`, which is defined at `origin`.
fn describe_contradiction(new: &HostAddress, old: &HostAddress, origin: &str) -> Option<String> {
    let HostAddress {
        host,
        network,
        address,
    } = new;
    let is_same_network = old.network == *network;
    if old.address == *address {
        Some(format!(
            "duplicate address {address} for {host} on {network}: {origin} assigns it to {} on {}",
            old.host, old.network
        ))
    } else if is_same_network && old.host == *host {
        Some(format!(
            "{host} has a second address on {network}: {origin} has {}. Use a separate network name \
             for each address",
            old.address
        ))
    } else if is_same_network && old.address.is_ipv4() != address.is_ipv4() {
        Some(format!(
            "network {network} mixes IPv4 and IPv6: {address} and {} ({origin}). Use a separate \
             network name, such as {network}6",
            old.address
        ))
    } else {
        None
    }
}

fn is_valid_network_name(name: &str) -> bool {
    (1..=NAME_CHARS_MAX).contains(&name.len())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

/// Parses an address and returns its canonical form. Fails unless it is a unicast address that could belong to a remote
/// host.
pub(super) fn parse_remote_address(text: &str) -> Result<IpAddr, String> {
    let Ok(address) = text.parse::<IpAddr>() else {
        let found = quoted(text);
        return Err(if is_dns_name(text) {
            format!(
                "found the name {found}, expected an IPv4 or IPv6 address: names are not resolved, because \
                 DNS may be down during an outage"
            )
        } else {
            format!("found {found}, expected an IPv4 or IPv6 address")
        });
    };
    let address = address.to_canonical();
    let is_remote_unicast =
        !address.is_unspecified() && !address.is_loopback() && !address.is_multicast();
    let is_link_scoped = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    if !is_remote_unicast || is_link_scoped {
        return Err(format!(
            "found {address}, expected a unicast address of another host (not loopback or IPv6 link-local)"
        ));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> (List, Vec<String>) {
        let mut list = List::default();
        let problems = list.read_file(Path::new("hosts"), text);
        let messages = problems
            .iter()
            .map(|problem| format!("{}: {problem}", problem.severity))
            .collect();
        (list, messages)
    }

    fn targets(list: &List) -> Vec<String> {
        list.targets().map(HostAddress::to_string).collect()
    }

    #[test]
    fn lines_and_resources_become_targets() {
        let text = "# controllers look at these\n\n\
                    compute-1 management 10.0.0.21\n  compute-1\tstorage  192.168.0.21  # bond1\r\n\
                    compute-1 mgmt6 FD00:0::21\nnode.example mgmt6 ::ffff:fd00\n";
        let (mut list, problems) = read(text);
        assert_eq!(problems, [""; 0]);
        let more = [
            "icmp://10.0.0.22?host=compute-2&network=management",
            "icmp://[fd00::22]/?network=mgmt6&host=compute-2",
        ];
        let resources = more.map(str::to_owned);
        assert_eq!(
            list.read_resources(Path::new("p.yaml"), "outside", &resources),
            []
        );
        assert_eq!(
            targets(&list),
            [
                "icmp://10.0.0.21?host=compute-1&network=management",
                "icmp://192.168.0.21?host=compute-1&network=storage",
                "icmp://[fd00::21]?host=compute-1&network=mgmt6",
                "icmp://[::ffff:fd00]?host=node.example&network=mgmt6",
                "icmp://10.0.0.22?host=compute-2&network=management",
                "icmp://[fd00::22]?host=compute-2&network=mgmt6",
            ]
        );
    }

    #[test]
    fn all_invalid_lines_are_reported_with_the_expected_format() {
        let (list, problems) = read(
            "compute-1 10.0.0.1\n\
             compute-1 management compute-1.example\n\
             10.0.0.1 manage/ment 10.0.0.300\n\
             a management 10.0.0.1 b\n\
             ok management 10.0.0.1\n\
             b management 127.0.0.1\n\
             c management fe80::1\n\
             ok management 10.0.0.2\n\
             d management 10.0.0.1\n\
             ok storage fd00::1\n\
             d storage 10.1.0.1\n\
             ok management 10.0.0.1\n",
        );
        assert_eq!(
            targets(&list),
            [
                "icmp://10.0.0.1?host=ok&network=management",
                "icmp://[fd00::1]?host=ok&network=storage"
            ]
        );
        assert_eq!(
            problems,
            [
                "error: hosts:1: found 2 fields, expected HOST NETWORK ADDRESS",
                "error: hosts:2: found the name \"compute-1.example\", expected an IPv4 or IPv6 address: names are not resolved, because DNS may be down during an outage",
                "error: hosts:3: invalid host \"10.0.0.1\": expected its Nova host name, at most 64 letters, digits, '-', '_' and '.'",
                "error: hosts:3: invalid network name \"manage/ment\": expected at most 64 letters, digits, '-', '_' and '.'",
                "error: hosts:3: found \"10.0.0.300\", expected an IPv4 or IPv6 address",
                "error: hosts:4: found 4 fields, expected HOST NETWORK ADDRESS",
                "error: hosts:6: found 127.0.0.1, expected a unicast address of another host (not loopback or IPv6 link-local)",
                "error: hosts:7: found fe80::1, expected a unicast address of another host (not loopback or IPv6 link-local)",
                "error: hosts:8: ok has a second address on management: line 5 of hosts has 10.0.0.1. Use a separate network name for each address",
                "error: hosts:9: duplicate address 10.0.0.1 for d on management: line 5 of hosts assigns it to ok on management",
                "error: hosts:11: network storage mixes IPv4 and IPv6: 10.1.0.1 and fd00::1 (line 10 of hosts). Use a separate network name, such as storage6",
                "warning: hosts:12: ignoring a duplicate entry for ok on management: see line 5 of hosts",
            ]
        );
    }

    #[test]
    fn invalid_resources_are_reported_with_their_source() {
        for url in [
            "10.0.0.1",
            "http://10.0.0.1?host=a&network=b",
            "icmp://10.0.0.1",
            "icmp://10.0.0.1?host=a",
            "icmp://10.0.0.1?host=a&network=b&x=1",
            "icmp://10.0.0.1?host=a&host=b&network=c",
            "icmp://fd00::1?host=a&network=b",
            "icmp://[fd00::1?host=a&network=b",
            "icmp://[10.0.0.1]?host=a&network=b",
        ] {
            let mut list = List::default();
            let problems = list.read_resources(Path::new("p.yaml"), "outside", &[url.to_owned()]);
            assert_eq!(
                problems[0].to_string(),
                format!(
                    "p.yaml: source outside: resources: found {url:?}, expected icmp://ADDRESS?host=HOST&network=NETWORK (IPv6 addresses in brackets)"
                )
            );
            assert_eq!(problems.len(), 1, "{url}");
            assert_eq!(list.targets().count(), 0);
        }
        assert!(
            HostAddress::from_url("icmp://host-1?host=a&network=b").unwrap_err()[0]
                .contains("the name")
        );
    }

    #[test]
    fn host_list_size_limits_are_enforced() {
        let line = |n: usize| format!("h{n} net 10.0.{}.{}\n", n / 250, n % 250 + 1);
        let full: String = (0..ADDRESSES_MAX).map(line).collect();
        let (list, problems) = read(&full);
        assert_eq!((list.targets().count(), problems.len()), (ADDRESSES_MAX, 0));
        let (list, problems) = read(&(full + &line(ADDRESSES_MAX)));
        assert_eq!(list.targets().count(), ADDRESSES_MAX);
        assert_eq!(
            problems,
            ["error: hosts:1001: too many addresses: the limit is 1000"]
        );

        let networks: String = (0..=NETWORKS_MAX)
            .map(|n| format!("h net{n} 10.0.0.{n}\n"))
            .collect();
        assert_eq!(
            read(&networks).1,
            ["error: hosts:33: too many networks: the limit is 32"]
        );

        let name = "n".repeat(NAME_CHARS_MAX / 2 - 1) + ".";
        let name = name.clone() + &name[1..] + "nn";
        assert_eq!(name.len(), NAME_CHARS_MAX + 1);
        let fits = &name[1..];
        assert_eq!(read(&format!("{fits} {fits} 10.0.0.1")).1, [""; 0]);
        assert_eq!(read(&format!("{name} {name} 10.0.0.1")).1.len(), 2);

        let comment = |length| format!("a b 10.0.0.1 #{}", "x".repeat(length - 14));
        assert_eq!(read(&comment(LINE_BYTES_MAX)).1, [""; 0]);
        assert_eq!(
            read(&comment(LINE_BYTES_MAX + 1)).1,
            ["error: hosts:1: line too long: 1025 bytes, the limit is 1024"]
        );

        let garbage = "x\n".repeat(FILE_BYTES_MAX / 2);
        let problems = read(&garbage).1;
        assert_eq!(problems.len(), PROBLEMS_MAX);
        assert!(problems[PROBLEMS_MAX - 1].ends_with("the remaining entries were not checked"));
        assert_eq!(read(&(garbage + "\n")).1.len(), 1);
    }

    proptest! {
        #[test]
        fn target_url_round_trips(host in "[a-z][a-z0-9]{0,9}", network in "[a-z0-9._-]{1,9}", address: u128, v4: bool) {
            let address = if v4 { IpAddr::from(u32::try_from(address % (1 << 32)).unwrap().to_be_bytes()) } else { IpAddr::from(address.to_be_bytes()) };
            if let Ok(target) = HostAddress::new(&host, &network, &address.to_string()) {
                prop_assert_eq!(HostAddress::from_url(&target.to_string()), Ok(target));
            }
        }

        #[test]
        fn arbitrary_input_does_not_panic(text in any::<String>(), url in "icmp://[\\[\\]:a-f0-9?&=.]{0,30}") {
            let _ = read(&text);
            let _ = HostAddress::from_url(&url);
        }
    }
}
