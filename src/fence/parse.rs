//! Turns the YAML tree of a devices file into hosts, collecting all problems.
//!
//! ```yaml
//! templates:
//!   bmc: {agent: fence_ipmilan, username: admin, password_file: bmc.txt}
//! hosts:
//!   node-1:
//!     levels:
//!       - {template: bmc, ip: 10.0.0.1}
//!       - ceph: main
//! ```
//!
//! A method that returns None has reported why, and parsing continues with the next item.
//!
//! A typo can cause part of a password to be parsed as a key. Error messages therefore quote a key only if it looks
//! like an option name and has a value.
//!
//! Pure: no I/O and no clock.

mod ceph;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ha_model::{Secret, is_host_name};

use self::ceph::is_ceph_level;
use super::ceph::Cluster;
use super::device::{Device, HostEntry, Level};
use super::options::{boolean, canonical_name, is_network_address, validate};
use super::problem::Problem;
use super::yaml::{Entry, Node, Value};

/// The default port of `fence_kdump_send`.
const KDUMP_PORT: u16 = 7410;

/// Maximum number of levels per host, and of devices per level. Each device needs a process during a check.
pub(super) const LIST_MAX: usize = 8;

/// A callback that takes an option name and a file name, and returns the file's contents or an error message.
pub(super) type ReadSecret<'a> = &'a mut dyn FnMut(&str, &str) -> Result<Secret, String>;

/// The contents of a devices file.
pub(super) struct Parsed {
    pub(super) hosts: Vec<HostEntry>,
    pub(super) clusters: Vec<Arc<Cluster>>,
    pub(super) kdump_listen: SocketAddr,
    pub(super) problems: Vec<Problem>,
}

/// Parses the file. `ceph_login` is the text of the login file, if it exists; `ceph_clusters` overrides it.
pub(super) fn parse(
    root: &Node,
    ceph_login: Option<Result<Secret, String>>,
    read_secret: ReadSecret<'_>,
) -> Parsed {
    let mut parser = Parser {
        read_secret,
        clusters: BTreeMap::new(),
        templates: BTreeMap::new(),
        current_host: None,
        problems: Vec::new(),
    };
    let keys = ["templates", "ceph_clusters", "hosts", "kdump_listen"];
    let [templates, clusters, hosts, listen] = parser.read_fields(root, "the file", keys);
    if let Some(clusters) = clusters {
        parser.parse_clusters(clusters);
    } else if let Some(text) = ceph_login {
        parser.add_login_cluster(text);
    }
    if let Some(templates) = templates {
        parser.parse_templates(templates);
    }
    let kdump_listen = listen.and_then(|node| parser.parse_kdump_listen(node));
    let hosts = parser.parse_hosts(hosts);
    Parsed {
        hosts,
        clusters: parser.clusters.into_values().flatten().collect(),
        kdump_listen: kdump_listen.unwrap_or((Ipv4Addr::UNSPECIFIED, KDUMP_PORT).into()),
        problems: parser.problems,
    }
}

type Options = BTreeMap<String, Secret>;

struct Parser<'a> {
    read_secret: ReadSecret<'a>,
    /// The Ceph clusters by name. An invalid cluster is stored as None, so that its problems are not reported again for
    /// each host.
    clusters: BTreeMap<String, Option<Arc<Cluster>>>,
    /// The templates by name. An invalid template is stored as None, so that its problems are not reported again for
    /// each host.
    templates: BTreeMap<String, Option<Options>>,
    /// The host that is being read, which each reported problem names.
    current_host: Option<String>,
    problems: Vec<Problem>,
}

impl Parser<'_> {
    fn report(&mut self, line: usize, message: impl Into<String>) {
        self.problems.push(Problem {
            host: self.current_host.clone(),
            ..Problem::at(line, message)
        });
    }

    /// Reports a problem, and returns None in place of the invalid value.
    fn report_invalid<T>(&mut self, line: usize, message: impl Into<String>) -> Option<T> {
        self.report(line, message);
        None
    }

    /// Returns the entries of a mapping. Any other non-empty value is reported as a problem, and yields no entries.
    fn expect_mapping<'n>(&mut self, node: &'n Node, what: &str) -> &'n [Entry] {
        match &node.value {
            Value::Map(entries) => return entries,
            Value::Empty => {}
            _ => self.report(node.line, format!("{what} must be a mapping (key: value)")),
        }
        &[]
    }

    /// Returns the value of each of `keys` in a mapping, in the order of `keys`, and reports unknown and duplicate
    /// keys. `what` names the mapping in those reports.
    fn read_fields<'n, const N: usize>(
        &mut self,
        node: &'n Node,
        what: &str,
        keys: [&str; N],
    ) -> [Option<&'n Node>; N] {
        let mut values: [Option<&'n Node>; N] = [None; N];
        for entry in self.expect_mapping(node, what) {
            let key = &*entry.key;
            let position = keys.iter().position(|known| *known == key);
            let Some(value) = position.and_then(|position| values.get_mut(position)) else {
                let message = format!("unknown key; {what} takes {}", keys.join(", "));
                self.report(entry.line, message);
                continue;
            };
            if value.is_some() {
                self.report(entry.line, format!("{key} is given twice"));
            } else {
                *value = Some(&entry.node);
            }
        }
        values
    }

    fn parse_kdump_listen(&mut self, node: &Node) -> Option<SocketAddr> {
        let address = as_text(node).and_then(|text| text.parse().ok());
        if address.is_none() {
            let message = "kdump_listen must be an IP address and a port, such as 0.0.0.0:7410";
            self.report(node.line, message);
        }
        address
    }

    fn parse_templates(&mut self, node: &Node) {
        for entry in self.expect_mapping(node, "templates") {
            let mut options = self.parse_options(&entry.node, "a template");
            let uses_template = options
                .as_ref()
                .is_some_and(|options| options.contains_key("template"));
            if uses_template {
                self.report(entry.line, "a template cannot use another template");
                options = None;
            }
            let earlier = self.templates.insert(entry.key.to_string(), options);
            if earlier.is_some() {
                self.report(entry.line, "this template is defined twice");
            }
        }
    }

    fn parse_hosts(&mut self, node: Option<&Node>) -> Vec<HostEntry> {
        // Require the key. An empty file is more likely the result of truncation than an attempt to remove all devices.
        let Some(node) = node else {
            self.problems
                .push(Problem::of_file("the key hosts is missing"));
            return Vec::new();
        };
        let entries = self.expect_mapping(node, "hosts");
        entries
            .iter()
            .filter_map(|entry| self.parse_host(entry))
            .collect()
    }

    /// Parses one entry of `hosts`. Only the last of its levels may be a Ceph level.
    fn parse_host(&mut self, entry: &Entry) -> Option<HostEntry> {
        self.current_host = None;
        let Value::Map(_) = entry.node.value else {
            return self.report_invalid(entry.line, "a host must be a mapping with the key levels");
        };
        if !is_host_name(&entry.key) {
            return self.report_invalid(entry.line, "invalid host name");
        }
        let name = entry.key.to_string();
        self.current_host = Some(name.clone());
        let [levels, kdump] = self.read_fields(&entry.node, "a host", ["levels", "kdump"]);
        let level_nodes = self.expect_levels(levels, entry.line);
        let (power_nodes, ceph_node) = match level_nodes.split_last() {
            Some((last, others)) if is_ceph_level(last) => (others, Some(last)),
            _ => (level_nodes, None),
        };

        let storage = ceph_node.and_then(|node| self.parse_ceph_level(node));
        let levels = power_nodes
            .iter()
            .filter_map(|node| self.parse_level(node))
            .collect();
        let kdump = kdump.and_then(|node| self.parse_kdump_senders(node, &name));
        Some(HostEntry {
            kdump: kdump.unwrap_or_default(),
            name,
            line: entry.line,
            levels,
            storage,
        })
    }

    /// Returns the items of a host's `levels`. A missing or invalid list is reported at `line`, and yields no items.
    fn expect_levels<'n>(&mut self, levels: Option<&'n Node>, line: usize) -> &'n [Node] {
        if let Some(Value::List(items)) = levels.map(|node| &node.value)
            && (1..=LIST_MAX).contains(&items.len())
        {
            return items;
        }
        self.report(
            line,
            format!("levels must be a list of 1 to {LIST_MAX} levels"),
        );
        &[]
    }

    /// Parses a host's `kdump` key into the addresses that send its notices. `true` stands for the host's own name.
    fn parse_kdump_senders(&mut self, node: &Node, host: &str) -> Option<Vec<String>> {
        let senders: Option<Vec<&str>> = match as_text(node).and_then(boolean) {
            Some(true) => Some(vec![host]),
            Some(false) => Some(Vec::new()),
            None => one_or_many(node).iter().map(as_text).collect(),
        };
        if let Some(senders) = senders
            && senders.iter().all(|sender| is_network_address(sender))
        {
            return Some(senders.into_iter().map(str::to_owned).collect());
        }
        let message = "kdump must be true, false, or the host's IP addresses or DNS names";
        self.report_invalid(node.line, message)
    }

    fn parse_level(&mut self, node: &Node) -> Option<Level> {
        let nodes = one_or_many(node);
        if !(1..=LIST_MAX).contains(&nodes.len()) {
            return self.report_invalid(
                node.line,
                format!("a level must have 1 to {LIST_MAX} devices"),
            );
        }
        let devices = nodes.iter().filter_map(|node| self.parse_device(node));
        Some(Level::new(devices.collect()))
    }

    /// Parses one device, and applies its template.
    fn parse_device(&mut self, node: &Node) -> Option<Device> {
        if is_ceph_level(node) {
            let message = "ceph must be a level of its own, and the last one";
            return self.report_invalid(node.line, message);
        }
        let mut device_options = self.parse_options(node, "a device")?;
        let mut options = Options::new();
        if let Some(name) = device_options.remove("template") {
            let Some(template) = self.templates.get(name.expose()) else {
                return self
                    .report_invalid(node.line, "the template is not defined under templates");
            };
            // An invalid template is None, and has already been reported.
            options = template.clone()?;
        }
        // The device's own options override those of its template.
        options.append(&mut device_options);
        let Some(agent) = options.remove("agent") else {
            return self.report_invalid(node.line, "a device needs agent, such as fence_ipmilan");
        };
        let device = Device {
            line: node.line,
            agent: agent.expose().to_owned(),
            options,
        };
        for problem in device.validation_errors() {
            self.report(node.line, problem);
        }
        Some(device)
    }

    /// Parses the options of a device or template. Returns None if any option is invalid.
    fn parse_options(&mut self, node: &Node, what: &str) -> Option<Options> {
        let problems_before = self.problems.len();
        let mut options = Options::new();
        for entry in self.expect_mapping(node, what) {
            match self.parse_option(entry) {
                Ok((name, _)) if options.contains_key(&name) => {
                    self.report(entry.line, format!("{name} is given twice"));
                }
                Ok((name, value)) => {
                    options.insert(name, value);
                }
                Err(message) => self.report(entry.line, message),
            }
        }
        let are_all_valid = self.problems.len() == problems_before;
        are_all_valid.then_some(options)
    }

    /// Validates one option, and returns its canonical name and value. `password_file` is read and returned as
    /// `password`.
    fn parse_option(&mut self, entry: &Entry) -> Result<(String, Secret), String> {
        if matches!(entry.node.value, Value::Empty) {
            return Err(
                "an option has no value; write name: value, and quote values with punctuation"
                    .into(),
            );
        }
        let name = canonical_name(&entry.key).ok_or("invalid option name")?;
        let value = as_text(&entry.node).ok_or_else(|| format!("{name} must be a single value"))?;
        validate(&name, value)?;
        match name.as_str() {
            "agent" if !is_program(value) => {
                Err("agent must be a program name or an absolute path".into())
            }
            "password_file" => {
                let password = (self.read_secret)("password_file", value)?;
                validate("the password in password_file", password.expose())?;
                Ok(("password".to_owned(), password))
            }
            _ => Ok((name, Secret::new(value))),
        }
    }
}

fn as_text(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

/// Returns the items of a list, and treats any other value as a list of one.
fn one_or_many(node: &Node) -> &[Node] {
    match &node.value {
        Value::List(nodes) => nodes,
        _ => std::slice::from_ref(node),
    }
}

/// Whether the text is a bare program name or an absolute path.
fn is_program(agent: &str) -> bool {
    let (directory, name) = agent.rsplit_once('/').unwrap_or(("/", agent));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    directory.starts_with('/') && !name.is_empty() && name.bytes().all(is_allowed)
}
