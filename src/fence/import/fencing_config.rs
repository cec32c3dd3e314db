//! Reads the `FencingConfig` of TripleO and of InstanceHA.
//!
//! Both tools list fence devices under that key. TripleO has a key `devices` below it, and InstanceHA has one key per
//! host. Each device becomes an entry in the import builder, which validates and collects them.
//! `entry.set(name, key, value)` records a fence agent's option `name`, whose value the file has under `key`.
//!
//! Pure: no I/O and no clock.

use super::builder::ImportBuilder;
use super::entry::Entry;
use super::tree::{
    as_scalar, list_items, mapping_entries, require_scalar, text_of, unique_entries, value_of,
};
use super::{bmc, pacemaker};
use crate::options::boolean;
use crate::problem::Problem;
use crate::yaml::{self, Node, Value};

/// The system that InstanceHA controls if an entry has no `uuid`.
const DEFAULT_SYSTEM: &str = "System.Embedded.1";

/// Parameters of TripleO's devices that are for Puppet, not for the fence agent.
const PUPPET_PARAMETERS: [&str; 6] = [
    "ensure",
    "interval",
    "meta_attr",
    "tries",
    "try_sleep",
    "update_settle_secs",
];

/// Returns the value of `FencingConfig`, which is at the top level or among a Heat environment's parameters.
pub(super) fn find(root: &Node) -> Result<Option<&Node>, Problem> {
    let parameters = value_of(root, "parameter_defaults")?.or(value_of(root, "parameters")?);
    value_of(parameters.unwrap_or(root), "FencingConfig")
}

pub(super) fn read(config: &Node, builder: &mut ImportBuilder) -> Result<(), Problem> {
    if !matches!(config.value, Value::Map(_)) {
        return Err(Problem::at(config.line, "FencingConfig must be a mapping"));
    }
    match value_of(config, "devices")? {
        Some(devices) => read_tripleo(config, devices, builder),
        None => read_instance_ha(config, builder),
    }
}

fn read_instance_ha(config: &Node, builder: &mut ImportBuilder) -> Result<(), Problem> {
    builder.record_format("InstanceHA's FencingConfig");
    for host in unique_entries(config)? {
        builder.add(read_instance_ha_host(host)?)?;
    }
    Ok(())
}

fn read_tripleo(config: &Node, devices: &Node, builder: &mut ImportBuilder) -> Result<(), Problem> {
    builder.record_format("TripleO's FencingConfig");
    if mapping_entries(config).len() > 1 {
        builder.note("ignored the keys of FencingConfig other than devices".to_owned());
    }
    // `devices` is either a list or a mapping of levels, so at most one of these loops runs.
    for device in list_items(devices) {
        builder.add(read_tripleo_device(device, None)?)?;
    }
    for level in unique_entries(devices)? {
        let number = level
            .key
            .strip_prefix("level")
            .and_then(|digits| digits.parse().ok());
        let is_list = matches!(level.node.value, Value::List(_) | Value::Empty);
        if number.is_none() || !is_list {
            let message = "devices must be a list, or lists under level1, level2 and so on";
            return Err(Problem::at(level.line, message));
        }
        for device in list_items(&level.node) {
            builder.add(read_tripleo_device(device, number)?)?;
        }
    }
    Ok(())
}

/// Converts one device of TripleO's format. `level` is the number of its fence level, if the source has levels.
fn read_tripleo_device(device: &Node, level: Option<usize>) -> Result<Entry<'_>, Problem> {
    let mut entry = Entry {
        level,
        defaults_to_lanplus: false,
        ..Entry::new(device.line)
    };
    let agent = text_of(device, "agent")?;
    entry.set("agent", "agent", agent);
    let parameters = value_of(device, "params")?
        .map(mapping_entries)
        .unwrap_or_default();
    for parameter in parameters {
        let key = &*parameter.key;
        let names_host = matches!(key, "pcmk_host_list" | "pcmk_host_map");
        // A device that is not a BMC is left out of the import. Only its host is read, to name it in the report.
        if !names_host && !bmc::is_bmc(agent) {
            continue;
        }
        if PUPPET_PARAMETERS.contains(&key) {
            entry.note_ignored_key(key);
        } else {
            entry.set(key, key, require_scalar(&parameter.node)?);
        }
    }
    pacemaker::set_host(&mut entry)?;
    // TripleO can also identify the host by a MAC address, which is not used here.
    if entry.get("host").is_none() && value_of(device, "host_mac")?.is_some() {
        entry.note_ignored_key("host_mac");
    }
    Ok(entry)
}

/// Converts one host of InstanceHA's format, whose key is the host's name.
fn read_instance_ha_host(host: &yaml::Entry) -> Result<Entry<'_>, Problem> {
    if as_scalar(&host.node).is_some() {
        return Err(Problem::at(
            host.line,
            "a host must be a mapping with agent and ipaddr",
        ));
    }
    let mut entry = Entry::new(host.line);
    entry.set("host", "the keys of FencingConfig", &*host.key);
    let is_redfish = text_of(&host.node, "agent")?
        .to_ascii_lowercase()
        .ends_with("redfish");
    for setting in unique_entries(&host.node)? {
        match &*setting.key {
            key @ ("agent" | "ipaddr" | "ipport" | "login" | "passwd") => {
                entry.set(key, key, require_scalar(&setting.node)?);
            }
            // `add_redfish_settings` reads these.
            "uuid" | "tls" if is_redfish => {}
            // An unquoted comma turns the rest of a password into a key without a value.
            _ if as_scalar(&setting.node) == Some("") => {
                entry.notes.push("ignored a key without a value".to_owned());
            }
            key => entry.note_ignored_key(key),
        }
    }
    if is_redfish {
        add_redfish_settings(&host.node, &mut entry)?;
    }
    Ok(entry)
}

/// Translates InstanceHA's `uuid`, which names the Redfish system, and its `tls`.
fn add_redfish_settings(host: &Node, entry: &mut Entry<'_>) -> Result<(), Problem> {
    let (key, system) = match text_of(host, "uuid")?.trim() {
        "" => ("InstanceHA's default for uuid", DEFAULT_SYSTEM),
        system => ("uuid", system),
    };
    entry.set("systems_uri", key, format!("/redfish/v1/Systems/{system}"));
    match boolean(text_of(host, "tls")?) {
        Some(true) => {}
        Some(false) => entry.skip("tls is false, and fence_redfish needs HTTPS"),
        None => entry
            .notes
            .push("without tls InstanceHA uses HTTP, but fence_redfish uses HTTPS".to_owned()),
    }
    Ok(())
}
