//! Reads the YAML and JSON sources: InstanceHA's and TripleO's `FencingConfig`, and Ansible variables.
//!
//! Pure: no I/O and no clock.

use super::entry::Entry;
use crate::failover::fence::options::boolean;
use crate::failover::fence::problem::Problem;
use crate::failover::fence::yaml::{self, Node, Value};

/// The keys of which each source has at least one.
const MARKERS: [&str; 3] = ["FencingConfig", "ipmi_address", "redfish_address"];

/// The suffixes of Ansible's `ipmi_` and `redfish_` variables, as Kayobe and Ironic name them, with their options.
const VARIABLES: [(&str, &str); 6] = [
    ("address", "ip"),
    ("port", "ipport"),
    ("username", "username"),
    ("password", "password"),
    ("cipher_suite", "cipher"),
    ("system_id", "systems_uri"),
];

/// The system that InstanceHA controls if an entry has no `uuid`.
const DEFAULT_SYSTEM: &str = "System.Embedded.1";

/// Whether a marker occurs as a key. In a table, it can be a column name.
pub(super) fn is_inventory(text: &str) -> bool {
    let after = MARKERS.iter().flat_map(|marker| text.split(marker).skip(1));
    after
        .into_iter()
        .any(|rest| rest.trim_start_matches(['"', '\'', ' ']).starts_with(':'))
}

pub(super) fn read(text: &str) -> Result<Vec<Entry>, Problem> {
    let root = yaml::read(text)?;
    let parameters = child(&root, "parameter_defaults").unwrap_or(&root);
    let Some(config) = child(parameters, "FencingConfig") else {
        let mut entries = Vec::new();
        ansible(&root, None, &mut Vec::new(), &mut entries)?;
        return Ok(entries);
    };
    match child(config, "devices").map(|it| &it.value) {
        Some(Value::List(devices)) => devices.iter().map(tripleo).collect(),
        _ => children(config).iter().map(instance_ha).collect(),
    }
}

fn children(node: &Node) -> &[yaml::Entry] {
    match &node.value {
        Value::Map(entries) => entries,
        _ => &[],
    }
}

fn child<'a>(node: &'a Node, key: &str) -> Option<&'a Node> {
    let entry = children(node).iter().find(|it| &*it.key == key);
    entry.map(|it| &it.node)
}

/// A value's text, which is empty for a missing value or `null`.
fn text(node: Option<&Node>) -> Result<String, Problem> {
    match node.map(|it| (it.line, &it.value)) {
        None | Some((_, Value::Empty)) => Ok(String::new()),
        Some((_, Value::Text(text))) if &**text == "null" => Ok(String::new()),
        Some((_, Value::Text(text))) => Ok(text.to_string()),
        Some((line, _)) => Err(Problem::at(
            line,
            "expected plain text; decrypt any Ansible Vault value",
        )),
    }
}

fn tripleo(device: &Node) -> Result<Entry, Problem> {
    let mut options = vec![("agent".to_owned(), text(child(device, "agent"))?)];
    let parameters = child(device, "params");
    for parameter in parameters.map_or(&[][..], children) {
        options.push((parameter.key.to_string(), text(Some(&parameter.node))?));
    }
    let host = text(parameters.and_then(|it| child(it, "pcmk_host_list")))?;
    Ok(Entry {
        line: device.line,
        host: Some(host).filter(|name| !name.is_empty()),
        options,
        is_lanplus: false,
    })
}

fn instance_ha(host: &yaml::Entry) -> Result<Entry, Problem> {
    let value = |key| text(child(&host.node, key));
    let mut options = Vec::new();
    for key in ["agent", "ipaddr", "ipport", "login", "passwd"] {
        options.push((key.to_owned(), value(key)?));
    }
    if value("agent")?.ends_with("redfish") {
        let system = Some(value("uuid")?).filter(|it| !it.is_empty());
        let path = format!(
            "/redfish/v1/Systems/{}",
            system.as_deref().unwrap_or(DEFAULT_SYSTEM)
        );
        options.push(("systems_uri".to_owned(), path));
        if boolean(&value("tls")?) == Some(false) {
            options.push(("ipaddr".to_owned(), format!("http://{}", value("ipaddr")?)));
        }
    }
    Ok(Entry {
        line: host.line,
        host: Some(host.key.to_string()),
        options,
        is_lanplus: true,
    })
}

/// Collects each mapping that has a BMC address. `groups` holds the `vars` of the enclosing groups, outermost first.
fn ansible<'a>(
    node: &'a Node,
    host: Option<&str>,
    groups: &mut Vec<&'a Node>,
    entries: &mut Vec<Entry>,
) -> Result<(), Problem> {
    let has_address =
        |protocol: &&str| text(child(node, &format!("{protocol}_address"))) != Ok(String::new());
    if let Some(protocol) = ["ipmi", "redfish"].into_iter().find(has_address) {
        let mut options = vec![("agent".to_owned(), protocol.to_owned())];
        for (suffix, option) in VARIABLES {
            let name = format!("{protocol}_{suffix}");
            let value = text(
                [&node]
                    .into_iter()
                    .chain(groups.iter().rev())
                    .find_map(|it| child(it, &name)),
            )?;
            if value.contains("{{") {
                return Err(Problem::at(
                    node.line,
                    format!("{name} is a template; replace it with its value"),
                ));
            }
            options.push((option.to_owned(), value));
        }
        entries.push(Entry {
            line: node.line,
            host: host.map(str::to_owned),
            options,
            is_lanplus: true,
        });
        return Ok(());
    }
    let depth = groups.len();
    groups.extend(child(node, "vars"));
    for entry in children(node).iter().filter(|it| &*it.key != "vars") {
        ansible(&entry.node, Some(&entry.key), groups, entries)?;
    }
    groups.truncate(depth);
    Ok(())
}
