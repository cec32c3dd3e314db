//! Finds the hosts in an Ansible inventory, and the nodes in a file of Bifrost, Ironic or TripleO.
//!
//! A host belongs to Ansible groups and inherits their variables, so hosts are first collected, and converted at the
//! end. A node is a mapping outside those groups that has all its variables itself, so it is converted at once. Each
//! host or node with a BMC becomes an entry in the ledger, which validates and collects the devices.
//!
//! The type [`Node`] is unrelated: it is any value of the YAML or JSON tree.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::is_host_name;
use ha_support::text::counted;

use super::driver_info::{self, Variables, collect, is_wrapper};
use super::groups::{Group, Groups};
use super::ledger::Ledger;
use super::tree::{child, children, items, scalar, text};
use crate::problem::Problem;
use crate::yaml::{FOREIGN_ITEMS_MAX, Node};

/// Maximum number of hosts, and of groups, in an inventory. Not all hosts have a BMC. A larger inventory is refused.
const MEMBERS_MAX: usize = FOREIGN_ITEMS_MAX;

/// Maximum number of hosts without a BMC that are named. The rest are counted.
const NAMED_MAX: usize = 5;

#[derive(Default)]
struct Host<'a> {
    line: usize,
    variables: Variables<'a>,
    groups: Vec<&'a str>,
}

struct Inventory<'a, 'l> {
    groups: BTreeMap<&'a str, Group<'a>>,
    hosts: BTreeMap<&'a str, Host<'a>>,
    /// The line of each named node outside Ansible's groups.
    nodes: BTreeMap<&'a str, usize>,
    /// The names of the hosts and nodes that have no BMC address.
    without_bmc: Vec<&'a str>,
    ledger: &'l mut Ledger,
}

pub(super) fn read(root: &Node, ledger: &mut Ledger) -> Result<(), Problem> {
    let mut inventory = Inventory {
        groups: BTreeMap::new(),
        hosts: BTreeMap::new(),
        nodes: BTreeMap::new(),
        without_bmc: Vec::new(),
        ledger,
    };
    inventory.search(root, None)?;
    inventory.finish()
}

/// The names in a mapping, or in a list as `ansible-inventory` writes it, with their lines and values.
fn members(node: &Node) -> impl Iterator<Item = (&str, usize, &Node)> {
    let listed = items(node)
        .iter()
        .filter_map(|item| Some((scalar(item)?, item.line, item)));
    let mapped = children(node)
        .iter()
        .map(|entry| (&*entry.key, entry.line, &entry.node));
    listed.chain(mapped)
}

impl<'a> Inventory<'a, '_> {
    /// Finds groups and nodes at any depth. `key` is the key under which `node` stands.
    fn search(&mut self, node: &'a Node, key: Option<&'a str>) -> Result<(), Problem> {
        // `ansible-inventory --list` keeps the hosts' variables under `_meta`.
        if key == Some("_meta") {
            if let Some(hosts) = child(node, "hostvars")? {
                self.add_hosts(hosts, None)?;
            }
            return Ok(());
        }

        let is_node = self.add_if_node(node, key)?;
        let has_group_key = children(node)
            .iter()
            .any(|entry| matches!(&*entry.key, "hosts" | "children" | "vars"));
        if !is_node && has_group_key {
            return self.add_group(key.unwrap_or("all"), node);
        }

        for entry in children(node) {
            // `add_if_node` has already read the variables in a node's wrappers.
            if is_node && is_wrapper(entry) {
                continue;
            }
            self.search(&entry.node, Some(&entry.key))?;
        }
        for item in items(node) {
            self.search(item, None)?;
        }
        Ok(())
    }

    fn add_group(&mut self, name: &'a str, node: &'a Node) -> Result<(), Problem> {
        let group = self.groups.entry(name).or_default();
        if let Some(variables) = child(node, "vars")? {
            collect(variables, &mut group.variables, self.ledger)?;
            if let Ok(priority) = text(variables, "ansible_group_priority")?.parse() {
                group.priority = Some(priority);
            }
        }
        self.check_size(node.line)?;
        for entry in children(node) {
            match &*entry.key {
                "vars" => {}
                "hosts" => self.add_hosts(&entry.node, Some(name))?,
                "children" => {
                    for (child, _, node) in members(&entry.node) {
                        self.groups.entry(name).or_default().children.insert(child);
                        self.add_group(child, node)?;
                    }
                }
                key => self.search(&entry.node, Some(key))?,
            }
        }
        Ok(())
    }

    fn add_hosts(&mut self, hosts: &'a Node, group: Option<&'a str>) -> Result<(), Problem> {
        for (name, line, node) in members(hosts) {
            let host = self.hosts.entry(name).or_default();
            // A host may be listed several times. Report it at the line where it first gets variables.
            if host.variables.is_empty() {
                host.line = line;
            }
            host.groups.extend(group);
            collect(node, &mut host.variables, self.ledger)?;
            self.check_size(line)?;
        }
        // A list under `hosts` may hold nodes instead of names.
        for item in items(hosts) {
            if scalar(item).is_none() {
                self.search(item, None)?;
            }
        }
        Ok(())
    }

    fn check_size(&self, line: usize) -> Result<(), Problem> {
        if self.hosts.len().max(self.groups.len()) > MEMBERS_MAX {
            Err(Problem::at(
                line,
                format!("more than {MEMBERS_MAX} hosts or groups; export only the compute hosts"),
            ))
        } else {
            Ok(())
        }
    }

    /// If the mapping has the address of a power device, adds it to the ledger as a node. Returns whether it was added.
    fn add_if_node(&mut self, node: &'a Node, key: Option<&'a str>) -> Result<bool, Problem> {
        let mut variables = Variables::new();
        collect(node, &mut variables, self.ledger)?;
        if variables.is_empty() {
            return Ok(false);
        }
        let name = node_name(node, key)?;
        let default_agent = self.ledger.default_of("agent");
        let Some(mut entry) = driver_info::entry(&variables, node.line, default_agent) else {
            if let Some(NodeName { name, .. }) = name {
                self.without_bmc.push(name);
            }
            return Ok(false);
        };
        if let Some(NodeName { name, source }) = name {
            if let Some(first) = self.nodes.insert(name, node.line) {
                let message = format!(
                    "the BMC on line {first} has the same key or name; give each its host as name"
                );
                return Err(Problem::at(node.line, message));
            }
            entry.set("host", source, name);
        }
        self.ledger.add(entry)?;
        Ok(true)
    }

    /// Gives each host the variables of its groups, and adds the hosts that have a BMC to the ledger.
    fn finish(mut self) -> Result<(), Problem> {
        self.ledger.record_format(if self.hosts.is_empty() {
            "a list of bare-metal nodes"
        } else {
            "an Ansible inventory"
        });
        let groups = Groups::resolve(self.groups)?;
        let mut hosts: Vec<_> = self.hosts.into_iter().collect();
        hosts.sort_by_key(|(_, host)| host.line);
        for (name, host) in hosts {
            let mut variables = groups.variables(&host.groups);
            // A host's own variables override those of its groups.
            variables.extend(host.variables);
            match driver_info::entry(&variables, host.line, self.ledger.default_of("agent")) {
                Some(_) if name.contains('[') => {
                    let message = "a range of hosts has a BMC address; expand it with ansible-inventory --list";
                    return Err(Problem::at(host.line, message));
                }
                Some(mut entry) => {
                    entry.set("host", "the inventory's host names", name);
                    self.ledger.add(entry)?;
                }
                None => self.without_bmc.push(name),
            }
        }
        if !self.without_bmc.is_empty() {
            self.ledger.note(ignored_hosts(&self.without_bmc));
        } else if self.ledger.count() == 0 {
            self.ledger
                .note("no mapping has the key ipmi_address or redfish_address".to_owned());
        }
        Ok(())
    }
}

struct NodeName<'a> {
    name: &'a str,
    /// Where the name comes from, as it is reported to the operator.
    source: &'static str,
}

/// Returns the name of a node that stands under `key`. As in Bifrost, a node's `name` overrides its key.
fn node_name<'a>(node: &'a Node, key: Option<&'a str>) -> Result<Option<NodeName<'a>>, Problem> {
    let candidates = [
        ("name", text(node, "name")?),
        ("Name", text(node, "Name")?),
        ("the nodes' keys", key.unwrap_or_default()),
    ];
    let first = candidates.into_iter().find(|(_, name)| !name.is_empty());
    Ok(first.map(|(source, name)| NodeName { name, source }))
}

/// The note about the hosts that have no BMC.
fn ignored_hosts(hosts: &[&str]) -> String {
    // A typo can turn a variable and its value into one name, such as `ipmi_password:secret`. Such a name must not be
    // printed.
    let is_safe_to_quote = |name: &&str| is_host_name(name) && !name.contains([':', '=', ' ']);
    let mut names: Vec<&str> = hosts
        .iter()
        .copied()
        .filter(is_safe_to_quote)
        .take(NAMED_MAX)
        .collect();
    if names.len() < hosts.len() {
        names.push("...");
    }
    let count = counted(hosts.len(), "host");
    let names = names.join(", ");
    format!("ignored {count} without ipmi_address or redfish_address: {names}")
}
