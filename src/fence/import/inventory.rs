//! Finds the machines with a BMC in an Ansible inventory, or in a file of Bifrost, Ironic or TripleO.
//!
//! Such a file lists machines in two ways:
//!
//! - An Ansible host belongs to groups and inherits their variables. Hosts are therefore collected first, and converted
//!   to devices once all groups are known.
//! - A standalone machine is a mapping outside those groups that has all its variables itself. It is converted at once.
//!
//! The [`ImportBuilder`] validates and collects the devices. A [`Node`] is any value of the YAML or JSON tree.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::is_host_name;
use ha_support::text::counted;

use super::builder::ImportBuilder;
use super::driver_info::{self, Variables, collect_variables, is_bmc_section};
use super::groups::{Group, Groups};
use super::tree::{as_scalar, list_items, mapping_entries, text_of, value_of};
use crate::problem::Problem;
use crate::yaml::{IMPORTED_ITEMS_MAX, Node};

/// Maximum number of hosts, and of groups, in an inventory. Not all hosts have a BMC. A larger inventory is refused.
const MEMBERS_MAX: usize = IMPORTED_ITEMS_MAX;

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
    /// The line of each standalone machine, by its name.
    standalone_lines: BTreeMap<&'a str, usize>,
    /// The names of the hosts and standalone machines that have no BMC address.
    without_bmc: Vec<&'a str>,
    builder: &'l mut ImportBuilder,
}

pub(super) fn read(root: &Node, builder: &mut ImportBuilder) -> Result<(), Problem> {
    let mut inventory = Inventory {
        groups: BTreeMap::new(),
        hosts: BTreeMap::new(),
        standalone_lines: BTreeMap::new(),
        without_bmc: Vec::new(),
        builder,
    };
    inventory.search(root, None)?;
    inventory.finish()
}

fn is_group(node: &Node) -> bool {
    mapping_entries(node)
        .iter()
        .any(|entry| matches!(&*entry.key, "hosts" | "children" | "vars"))
}

/// A host under `hosts`, or a group under `children`.
struct Member<'a> {
    name: &'a str,
    line: usize,
    node: &'a Node,
}

/// Returns the members under `hosts` or `children`. They are the keys of a mapping, or a list of names as
/// `ansible-inventory` writes it.
fn members(parent: &Node) -> Vec<Member<'_>> {
    let mut members = Vec::new();
    for item in list_items(parent) {
        if let Some(name) = as_scalar(item) {
            members.push(Member {
                name,
                line: item.line,
                node: item,
            });
        }
    }
    for entry in mapping_entries(parent) {
        members.push(Member {
            name: &entry.key,
            line: entry.line,
            node: &entry.node,
        });
    }
    members
}

impl<'a> Inventory<'a, '_> {
    /// Finds groups and standalone machines at any depth. `key` is the key under which `node` stands.
    fn search(&mut self, node: &'a Node, key: Option<&'a str>) -> Result<(), Problem> {
        // `ansible-inventory --list` keeps the hosts' variables under `_meta`.
        if key == Some("_meta") {
            if let Some(hosts) = value_of(node, "hostvars")? {
                self.add_hosts(hosts, None)?;
            }
            return Ok(());
        }

        let has_power_device = self.try_add_standalone(node, key)?;
        if !has_power_device && is_group(node) {
            // A group at the top of the file has no key.
            return self.add_group(key.unwrap_or("all"), node);
        }

        for entry in mapping_entries(node) {
            // A section such as `driver_info` is part of the machine that was just added, and not another machine.
            if has_power_device && is_bmc_section(entry) {
                continue;
            }
            self.search(&entry.node, Some(&entry.key))?;
        }
        for item in list_items(node) {
            self.search(item, None)?;
        }
        Ok(())
    }

    fn add_group(&mut self, name: &'a str, node: &'a Node) -> Result<(), Problem> {
        let group = self.groups.entry(name).or_default();
        if let Some(variables) = value_of(node, "vars")? {
            collect_variables(variables, &mut group.variables, self.builder)?;
            if let Ok(priority) = text_of(variables, "ansible_group_priority")?.parse() {
                group.priority = Some(priority);
            }
        }
        self.check_size(node.line)?;
        for entry in mapping_entries(node) {
            match &*entry.key {
                // Read above.
                "vars" => {}
                "hosts" => self.add_hosts(&entry.node, Some(name))?,
                "children" => {
                    for child in members(&entry.node) {
                        let group = self.groups.entry(name).or_default();
                        group.children.insert(child.name);
                        self.add_group(child.name, child.node)?;
                    }
                }
                key => self.search(&entry.node, Some(key))?,
            }
        }
        Ok(())
    }

    fn add_hosts(&mut self, hosts: &'a Node, group: Option<&'a str>) -> Result<(), Problem> {
        for Member { name, line, node } in members(hosts) {
            let host = self.hosts.entry(without_port(name)).or_default();
            // A host may be listed several times. Report it at the line where it first gets variables.
            if host.variables.is_empty() {
                host.line = line;
            }
            host.groups.extend(group);
            collect_variables(node, &mut host.variables, self.builder)?;
            self.check_size(line)?;
        }
        // A list under `hosts` may hold standalone machines instead of names.
        for item in list_items(hosts) {
            if as_scalar(item).is_none() {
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

    /// Adds the mapping to the builder as a standalone machine, if it has the address of a power device. Returns
    /// whether it has. A named machine with BMC variables but no address is recorded in `without_bmc` instead.
    fn try_add_standalone(
        &mut self,
        node: &'a Node,
        key: Option<&'a str>,
    ) -> Result<bool, Problem> {
        let mut variables = Variables::new();
        collect_variables(node, &mut variables, self.builder)?;
        if variables.is_empty() {
            return Ok(false);
        }
        let name = machine_name(node, key)?;
        let default_agent = self.builder.default_option("agent");
        let Some(mut entry) = driver_info::build_entry(&variables, node.line, default_agent) else {
            if let Some(MachineName { name, .. }) = name {
                self.without_bmc.push(name);
            }
            return Ok(false);
        };
        if let Some(MachineName { name, source }) = name {
            if let Some(first) = self.standalone_lines.insert(name, node.line) {
                let message = format!(
                    "the BMC on line {first} has the same key or name; give each its host as name"
                );
                return Err(Problem::at(node.line, message));
            }
            entry.set("host", source, name);
        }
        self.builder.add(entry)?;
        Ok(true)
    }

    /// Gives each host the variables of its groups, and adds the hosts that have a BMC to the builder.
    fn finish(mut self) -> Result<(), Problem> {
        self.builder.record_format(if self.hosts.is_empty() {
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
            match driver_info::build_entry(
                &variables,
                host.line,
                self.builder.default_option("agent"),
            ) {
                // A name such as `node[01:20]` stands for many hosts, which cannot share one BMC.
                Some(_) if name.contains('[') => {
                    let message = "a range of hosts has a BMC address; expand it with ansible-inventory --list";
                    return Err(Problem::at(host.line, message));
                }
                Some(mut entry) => {
                    entry.set("host", "the inventory's host names", name);
                    self.builder.add(entry)?;
                }
                None => self.without_bmc.push(name),
            }
        }
        if !self.without_bmc.is_empty() {
            self.builder.note(ignored_hosts_note(&self.without_bmc));
        } else if self.builder.entry_count() == 0 {
            self.builder
                .note("no mapping has the key ipmi_address or redfish_address".to_owned());
        }
        Ok(())
    }
}

/// Ansible allows the SSH port after a host's name, as in `node-1:2222`.
fn without_port(pattern: &str) -> &str {
    match pattern.split_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => pattern,
    }
}

struct MachineName<'a> {
    name: &'a str,
    /// Where the name comes from, as it is reported to the operator.
    source: &'static str,
}

/// Returns the name of a machine that stands under `key`. As in Bifrost, its `name` overrides its key.
fn machine_name<'a>(
    node: &'a Node,
    key: Option<&'a str>,
) -> Result<Option<MachineName<'a>>, Problem> {
    let candidates = [
        ("name", text_of(node, "name")?),
        ("Name", text_of(node, "Name")?),
        ("the nodes' keys", key.unwrap_or_default()),
    ];
    let first = candidates.into_iter().find(|(_, name)| !name.is_empty());
    Ok(first.map(|(source, name)| MachineName { name, source }))
}

/// The note about the hosts that have no BMC.
fn ignored_hosts_note(hosts: &[&str]) -> String {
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
