//! Turns Ironic's `driver_info` keys, which Bifrost and Kayobe also use as variables, into an entry.
//!
//! Ironic is OpenStack's bare-metal service, and calls a machine a node. [`collect_variables`] gathers a node's
//! variables from the imported file. [`build_entry`] translates them into an entry: one fence device, which is
//! validated later. The type [`Node`] is unrelated: it is any value of the YAML or JSON tree.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::builder::ImportBuilder;
use super::entry::{Entry, ignored_key_note};
use super::titles::Title;
use super::tree::{as_scalar, mapping_entries, repeated_key};
use crate::options::boolean;
use crate::problem::Problem;
use crate::yaml::{self, Node, Value};

/// The keys of one of Ironic's power drivers, starting with the address. Each pair is the key in the source, and the
/// setting that it becomes in the entry.
type Keys = &'static [(&'static str, &'static str)];

const IPMI: Keys = &[
    ("ipmi_address", "ip"),
    ("ipmi_port", "ipport"),
    ("ipmi_username", "username"),
    ("ipmi_password", "password"),
    ("ipmi_cipher_suite", "cipher"),
    ("ipmi_priv_level", "privlvl"),
    ("ipmi_hex_kg_key", "hexadecimal_kg"),
    ("ipmi_protocol_version", "lanplus"),
    ("ipmi_bridging", "bridging"),
    ("ipmi_target_address", "target_address"),
    ("ipmi_target_channel", "target_channel"),
    ("ipmi_local_address", "local_address"),
];

const REDFISH: Keys = &[
    ("redfish_address", "ip"),
    ("redfish_port", "ipport"),
    ("redfish_username", "username"),
    ("redfish_password", "password"),
    ("redfish_system_id", "systems_uri"),
    ("redfish_verify_ca", "ssl_insecure"),
];

/// The keys of TripleO's `instackenv.json`, whose protocol is in `pm_type`.
const INSTACKENV: Keys = &[
    ("pm_addr", "ip"),
    ("pm_port", "ipport"),
    ("pm_user", "username"),
    ("pm_password", "password"),
    ("pm_system_id", "systems_uri"),
];

/// The addresses of Ironic's other power drivers.
const OTHER_ADDRESSES: [&str; 7] = [
    "ilo_address",
    "drac_address",
    "irmc_address",
    "ibmc_address",
    "xclarity_manager_ip",
    "snmp_address",
    "ssh_address",
];

/// The keys that name a node's power driver, the most specific first.
const DRIVER_KEYS: [&str; 5] = [
    "power_interface",
    "pm_type",
    "driver",
    "Driver",
    "ironic_driver",
];

/// The keys under which a node may nest its BMC variables. A key such as `bmc` or `ipmi` also counts.
const SECTION_KEYS: [&str; 4] = ["driver_info", "Driver Info", "ironic_driver_info", "power"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Ipmi,
    Redfish,
}

/// The variables that are read, by name.
pub(super) type Variables<'a> = BTreeMap<&'a str, &'a Node>;

/// Whether the entry is a mapping that holds further BMC variables, such as `driver_info` or `bmc`.
pub(super) fn is_bmc_section(entry: &yaml::Entry) -> bool {
    let is_mapping = !mapping_entries(&entry.node).is_empty();
    is_mapping && (SECTION_KEYS.contains(&&*entry.key) || Title::new(&entry.key).is_bmc_word())
}

fn is_known(key: &str) -> bool {
    let is_in = |keys: &Keys| keys.iter().any(|(known, _)| *known == key);
    [IPMI, REDFISH, INSTACKENV].iter().any(is_in)
        || OTHER_ADDRESSES.contains(&key)
        || DRIVER_KEYS.contains(&key)
}

/// Adds a mapping's variables to `variables`, and records those that concern a BMC but are not read.
pub(super) fn collect_variables<'a>(
    node: &'a Node,
    variables: &mut Variables<'a>,
    builder: &mut ImportBuilder,
) -> Result<(), Problem> {
    for entry in mapping_entries(node) {
        let key = &*entry.key;
        if is_known(key) {
            // A key may be repeated with the same value.
            if let Some(earlier) = variables.insert(key, &entry.node)
                && as_scalar(earlier) != as_scalar(&entry.node)
            {
                return Err(repeated_key(earlier.line, entry.line));
            }
        } else if is_bmc_section(entry) {
            collect_variables(&entry.node, variables, builder)?;
        } else if concerns_bmc(key) && as_scalar(&entry.node).is_some_and(|text| !text.is_empty()) {
            builder.note(ignored_key_note(key));
        }
    }
    Ok(())
}

fn concerns_bmc(key: &str) -> bool {
    let is_word = |word: &str| {
        let words = [
            "bmc", "ipmi", "redfish", "ilo", "drac", "idrac", "oob", "pdu", "pm", "fence",
            "fencing", "stonith",
        ];
        words.iter().any(|known| known.eq_ignore_ascii_case(word))
    };
    key.split(['_', '-', ' ']).any(is_word)
}

/// A variable's text, or why the source does not reveal it.
fn variable_text(node: &Node) -> Result<&str, &'static str> {
    if let Some(text) = as_scalar(node) {
        let has_expression = text.contains("{{");
        let has_statement = text.contains("{%") && text.contains("%}");
        if has_expression || has_statement {
            return Err("is a template");
        }
        return Ok(text);
    }
    if matches!(node.value, Value::Tagged) {
        return Err("has a YAML tag such as !vault");
    }
    match mapping_entries(node) {
        // `ansible-inventory` writes tagged values as mappings.
        [only] if &*only.key == "__ansible_vault" => Err("is encrypted with Ansible Vault"),
        _ => Err("is not a single value"),
    }
}

/// Builds the entry of a bare-metal node from its variables. Returns None if the node has no address of a power device.
///
/// `default_agent` is the fence agent that the operator gave on the command line.
pub(super) fn build_entry<'a>(
    variables: &Variables<'a>,
    line: usize,
    default_agent: Option<&str>,
) -> Option<Entry<'a>> {
    let preferred = preferred_protocol(variables, default_agent);
    let mut entry = Entry::new(line);
    if let Some((keys, agent)) = choose_keys_and_agent(variables, preferred) {
        if is_set(variables, "ipmi_address") && is_set(variables, "redfish_address") {
            entry.notes.push(ignored_address_note(preferred));
        }
        entry.set_implied("agent", agent);
        add_settings(&mut entry, keys, variables);
        Some(entry)
    } else if let Some(key) = other_device_key(variables) {
        entry.skip(format!(
            "{key} is for neither IPMI nor Redfish; add the device by hand if it cuts the power"
        ));
        Some(entry)
    } else {
        None
    }
}

/// The protocol of the node's power driver, or else of `default_agent`. None if neither is IPMI or Redfish.
fn preferred_protocol(variables: &Variables<'_>, default_agent: Option<&str>) -> Option<Protocol> {
    let drivers = DRIVER_KEYS
        .iter()
        .filter_map(|key| as_scalar(variables.get(key)?));
    for driver in drivers.chain(default_agent) {
        let driver = driver.to_ascii_lowercase();
        if driver.contains("redfish") {
            return Some(Protocol::Redfish);
        }
        // As TripleO does, fence iLO and iDRAC nodes over IPMI.
        if ["ipmi", "ilo", "drac"]
            .iter()
            .any(|name| driver.contains(name))
        {
            return Some(Protocol::Ipmi);
        }
    }
    None
}

/// Chooses which variables describe the node's BMC, and the agent for them. None if there is no IPMI or Redfish device.
fn choose_keys_and_agent(
    variables: &Variables<'_>,
    preferred: Option<Protocol>,
) -> Option<(Keys, &'static str)> {
    let has_redfish = is_set(variables, "redfish_address");
    if has_redfish && preferred == Some(Protocol::Redfish) {
        return Some((REDFISH, "redfish"));
    }
    if is_set(variables, "ipmi_address") {
        return Some((IPMI, "ipmi"));
    }
    if has_redfish {
        return Some((REDFISH, "redfish"));
    }
    if !is_set(variables, "pm_addr") {
        return None;
    }
    match preferred {
        Some(Protocol::Redfish) => Some((INSTACKENV, "redfish")),
        // `pm_type` names some other kind of power device.
        None if is_set(variables, "pm_type") => None,
        Some(Protocol::Ipmi) | None => Some((INSTACKENV, "ipmi")),
    }
}

/// Whether a variable exists and is not empty. A value that the source does not reveal counts as set.
fn is_set(variables: &Variables<'_>, key: &str) -> bool {
    variables
        .get(key)
        .is_some_and(|node| variable_text(node) != Ok(""))
}

/// The note for a node that has both an IPMI and a Redfish address, of which only one is used.
fn ignored_address_note(preferred: Option<Protocol>) -> String {
    let note = match preferred {
        Some(Protocol::Redfish) => "ignored ipmi_address in favour of redfish_address",
        Some(Protocol::Ipmi) => "ignored redfish_address",
        None => "ignored redfish_address; --option agent=redfish prefers it",
    };
    note.to_owned()
}

/// For a node without an IPMI or Redfish device, returns the key that shows another kind of power device, if any.
fn other_device_key(variables: &Variables<'_>) -> Option<&'static str> {
    for key in OTHER_ADDRESSES {
        if is_set(variables, key) {
            return Some(key);
        }
    }
    // `pm_addr` is used for every kind of device, so the key to report is the one that names the kind.
    is_set(variables, "pm_addr").then_some("pm_type")
}

/// Translates the variables of one driver into the entry's settings.
fn add_settings<'a>(entry: &mut Entry<'a>, keys: Keys, variables: &Variables<'a>) {
    for &(key, name) in keys {
        let Some(node) = variables.get(key) else {
            continue;
        };
        let text = match variable_text(node) {
            Ok("") => continue,
            Ok(text) => text,
            Err(why) => {
                entry.unreadable.push((name, format!("{key} {why}")));
                continue;
            }
        };
        match name {
            // The variable holds the IPMI version, and `lanplus` means 2.0.
            "lanplus" => entry.set(name, key, (text.trim() != "1.5").to_string()),
            // `redfish_verify_ca` is the opposite of `ssl_insecure`. Any value other than a boolean names a CA file.
            "ssl_insecure" => match boolean(text) {
                Some(true) => {}
                Some(false) => entry.set(name, key, "true"),
                None => entry.notes.push(format!(
                    "ignored {key}; add that CA to the system's trust store"
                )),
            },
            _ => entry.set(name, key, text),
        }
    }
}
