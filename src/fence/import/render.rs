//! Arranges imported BMCs in levels, and writes them as a devices file.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::json;

use super::bmc::Bmc;
use crate::ceph_login::CLUSTER_NAME;
use crate::device::{Device, HostEntry, Level};
use crate::parse::LIST_MAX;
use crate::problem::Problem;
use crate::{conflicts, secret_file};

/// Returns the text of the devices file, and a one-line description of each device. Fails if the file would be invalid.
pub(super) fn devices_file(
    bmcs: Vec<Bmc>,
    has_ceph_level: bool,
) -> Result<(String, Vec<String>), Vec<Problem>> {
    // The Ceph level counts towards a host's limit.
    let levels_max = if has_ceph_level {
        LIST_MAX - 1
    } else {
        LIST_MAX
    };
    let hosts = group_by_host(bmcs, levels_max)?;
    let problems = conflicts::find(&hosts);
    if !problems.is_empty() {
        return Err(problems);
    }

    let mut text = "# Written by `compute-ha import-devices`.\nhosts:\n".to_owned();
    let mut lines = Vec::new();
    for host in &hosts {
        write_host(&mut text, host);
        if has_ceph_level {
            let _ = writeln!(text, "      - ceph: {CLUSTER_NAME}");
        }
        lines.extend(describe_devices(host));
    }
    if text.len() as u64 > secret_file::BYTES_MAX {
        return Err(vec![Problem::of_file(
            "the devices file would exceed 16 MiB",
        )]);
    }
    Ok((text, lines))
}

/// Appends a host and its levels as YAML. A level with several devices becomes a nested list.
fn write_host(text: &mut String, host: &HostEntry) {
    let _ = writeln!(text, "  {}:\n    levels:", json!(host.name));
    for level in &host.levels {
        let is_nested = level.devices.len() > 1;
        if is_nested {
            text.push_str("      -\n");
        }
        let indent = if is_nested { "        " } else { "      " };
        for device in &level.devices {
            write_device(text, indent, device);
        }
    }
}

/// Returns one line for each of the host's devices. The level is named unless the host has only one device.
fn describe_devices(host: &HostEntry) -> Vec<String> {
    let mut lines = Vec::new();
    for (number, level) in (1..).zip(&host.levels) {
        for device in &level.devices {
            let mut line = format!("{}: {}", host.name, device.describe());
            if let Some(target) = device.option("target") {
                line += &format!(" target {target}");
            }
            if level.devices.len() > 1 || host.levels.len() > 1 {
                line += &format!(" (level {number})");
            }
            lines.push(line);
        }
    }
    lines
}

/// The sort key of a host's levels. Numbered levels come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum LevelOrder {
    /// The source gives the level this number.
    Numbered(usize),
    /// The source gives no level for the BMC at this position.
    Unnumbered(usize),
}

/// Groups the BMCs by host and level, and skips those without a host. A BMC for which the source gives no level becomes
/// a level of its own, after the host's numbered levels.
fn group_by_host(bmcs: Vec<Bmc>, levels_max: usize) -> Result<Vec<HostEntry>, Vec<Problem>> {
    let mut hosts: BTreeMap<String, BTreeMap<LevelOrder, Vec<Device>>> = BTreeMap::new();
    for (position, bmc) in bmcs.into_iter().enumerate() {
        let Some(name) = bmc.host else { continue };
        let order = match bmc.level {
            Some(number) => LevelOrder::Numbered(number),
            None => LevelOrder::Unnumbered(position),
        };
        let levels = hosts.entry(name).or_default();
        levels.entry(order).or_default().push(bmc.device);
    }

    let mut entries = Vec::new();
    for (name, levels) in hosts {
        // A host is reported at the line of its first device.
        let line = levels
            .values()
            .flatten()
            .map(|device| device.line)
            .min()
            .unwrap_or_default();
        let has_oversized_level = levels.values().any(|devices| devices.len() > LIST_MAX);
        if levels.len() > levels_max || has_oversized_level {
            let problem = Problem::at(line, format!("more than {levels_max} BMCs have this host"));
            return Err(vec![Problem {
                host: Some(name),
                ..problem
            }]);
        }
        entries.push(HostEntry {
            name,
            line,
            levels: levels.into_values().map(Level::new).collect(),
            storage: None,
            kdump: Vec::new(),
        });
    }
    Ok(entries)
}

/// Appends a device as a YAML list item. The values are written as JSON strings, which are also valid YAML.
fn write_device(text: &mut String, indent: &str, device: &Device) {
    let _ = writeln!(text, "{indent}- agent: {}", device.agent);
    for (name, value) in &device.options {
        let _ = writeln!(text, "{indent}  {name}: {}", json!(value.expose()));
    }
}
