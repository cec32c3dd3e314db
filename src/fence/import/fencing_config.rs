//! Reads the `FencingConfig` of TripleO and of InstanceHA.
//!
//! Both tools list fence devices under that key. TripleO has a key `devices` below it, and InstanceHA has one key per
//! host. Each device becomes an entry in the ledger, which validates and collects them.
//! `entry.set(name, key, value)` records a fence agent's option `name`, whose value the file has under `key`.
//!
//! Pure: no I/O and no clock.

use super::entry::Entry;
use super::ledger::Ledger;
use super::tree::{child, children, items, scalar, single, text, unique};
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
    let parameters = child(root, "parameter_defaults")?.or(child(root, "parameters")?);
    child(parameters.unwrap_or(root), "FencingConfig")
}

pub(super) fn read(config: &Node, ledger: &mut Ledger) -> Result<(), Problem> {
    if !matches!(config.value, Value::Map(_)) {
        return Err(Problem::at(config.line, "FencingConfig must be a mapping"));
    }
    match child(config, "devices")? {
        Some(devices) => read_tripleo(config, devices, ledger),
        None => read_instance_ha(config, ledger),
    }
}

fn read_instance_ha(config: &Node, ledger: &mut Ledger) -> Result<(), Problem> {
    ledger.record_format("InstanceHA's FencingConfig");
    for host in unique(config)? {
        ledger.add(read_instance_ha_host(host)?)?;
    }
    Ok(())
}

fn read_tripleo(config: &Node, devices: &Node, ledger: &mut Ledger) -> Result<(), Problem> {
    ledger.record_format("TripleO's FencingConfig");
    if children(config).len() > 1 {
        ledger.note("ignored the keys of FencingConfig other than devices".to_owned());
    }
    // `devices` is either a list or a mapping of levels, so at most one of these loops runs.
    for device in items(devices) {
        ledger.add(read_tripleo_device(device, None)?)?;
    }
    for level in unique(devices)? {
        let number = level
            .key
            .strip_prefix("level")
            .and_then(|digits| digits.parse().ok());
        let is_list = matches!(level.node.value, Value::List(_) | Value::Empty);
        if number.is_none() || !is_list {
            let message = "devices must be a list, or lists under level1, level2 and so on";
            return Err(Problem::at(level.line, message));
        }
        for device in items(&level.node) {
            ledger.add(read_tripleo_device(device, number)?)?;
        }
    }
    Ok(())
}

/// Converts one device of TripleO's format. `level` is the number of its fence level, if the source has levels.
fn read_tripleo_device(device: &Node, level: Option<usize>) -> Result<Entry<'_>, Problem> {
    let mut entry = Entry {
        level,
        is_lanplus: false,
        ..Entry::new(device.line)
    };
    let agent = text(device, "agent")?;
    entry.set("agent", "agent", agent);
    let parameters = child(device, "params")?.map(children).unwrap_or_default();
    for parameter in parameters {
        let key = &*parameter.key;
        let names_host = matches!(key, "pcmk_host_list" | "pcmk_host_map");
        // Any other device is left out of the import, so only its host is of interest.
        if !names_host && !bmc::is_bmc(agent) {
            continue;
        }
        if PUPPET_PARAMETERS.contains(&key) {
            entry.ignore(key);
        } else {
            entry.set(key, key, single(&parameter.node)?);
        }
    }
    pacemaker::name_host(&mut entry)?;
    if entry.get("host").is_none() && child(device, "host_mac")?.is_some() {
        entry.ignore("host_mac");
    }
    Ok(entry)
}

/// Converts one host of InstanceHA's format, whose key is the host's name.
fn read_instance_ha_host(host: &yaml::Entry) -> Result<Entry<'_>, Problem> {
    if scalar(&host.node).is_some() {
        return Err(Problem::at(
            host.line,
            "a host must be a mapping with agent and ipaddr",
        ));
    }
    let mut entry = Entry::new(host.line);
    entry.set("host", "the keys of FencingConfig", &*host.key);
    let is_redfish = text(&host.node, "agent")?
        .to_ascii_lowercase()
        .ends_with("redfish");
    for setting in unique(&host.node)? {
        match &*setting.key {
            key @ ("agent" | "ipaddr" | "ipport" | "login" | "passwd") => {
                entry.set(key, key, single(&setting.node)?);
            }
            // These are read below.
            "uuid" | "tls" if is_redfish => {}
            // An unquoted comma turns the rest of a password into a key without a value.
            _ if scalar(&setting.node) == Some("") => {
                entry.notes.push("ignored a key without a value".to_owned());
            }
            key => entry.ignore(key),
        }
    }
    if is_redfish {
        add_redfish_settings(&host.node, &mut entry)?;
    }
    Ok(entry)
}

/// Translates InstanceHA's `uuid`, which names the Redfish system, and its `tls`.
fn add_redfish_settings(host: &Node, entry: &mut Entry<'_>) -> Result<(), Problem> {
    let (key, system) = match text(host, "uuid")?.trim() {
        "" => ("InstanceHA's default for uuid", DEFAULT_SYSTEM),
        system => ("uuid", system),
    };
    entry.set("systems_uri", key, format!("/redfish/v1/Systems/{system}"));
    match boolean(text(host, "tls")?) {
        Some(true) => {}
        Some(false) => entry.skip("tls is false, and fence_redfish needs HTTPS"),
        None => entry
            .notes
            .push("without tls InstanceHA uses HTTP, but fence_redfish uses HTTPS".to_owned()),
    }
    Ok(())
}
