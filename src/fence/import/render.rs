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

/// The devices file, and one line for each device. Fails if the decider would not load the file.
pub(super) fn file(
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
        let _ = writeln!(text, "  {}:\n    levels:", json!(host.name));
        for (number, level) in (1..).zip(&host.levels) {
            let is_nested = level.devices.len() > 1;
            if is_nested {
                text += "      -\n";
            }
            let indent = if is_nested { "        " } else { "      " };
            for device in &level.devices {
                write_device(&mut text, indent, device);

                let mut line = format!("{}: {}", host.name, device.describe());
                if let Some(target) = device.option("target") {
                    line += &format!(" target {target}");
                }
                if is_nested || host.levels.len() > 1 {
                    line += &format!(" (level {number})");
                }
                lines.push(line);
            }
        }
        if has_ceph_level {
            let _ = writeln!(text, "      - ceph: {CLUSTER_NAME}");
        }
    }
    if text.len() as u64 > secret_file::BYTES_MAX {
        return Err(vec![Problem::of_file(
            "the devices file would exceed 16 MiB",
        )]);
    }
    Ok((text, lines))
}

/// Groups the BMCs by host and level, and skips those without a host. A BMC for which the source gives no level becomes
/// a level of its own, after the host's numbered levels.
fn group_by_host(bmcs: Vec<Bmc>, levels_max: usize) -> Result<Vec<HostEntry>, Vec<Problem>> {
    let mut hosts: BTreeMap<String, BTreeMap<_, Vec<Device>>> = BTreeMap::new();
    for (position, bmc) in bmcs.into_iter().enumerate() {
        let Some(name) = bmc.host else { continue };
        // The sort key of the level: numbered levels come first, by their number. Each other BMC follows as a level of
        // its own, in the order of the source.
        let order = (bmc.level.is_none(), bmc.level.unwrap_or(position));
        let levels = hosts.entry(name).or_default();
        levels.entry(order).or_default().push(bmc.device);
    }

    let mut entries = Vec::new();
    for (name, levels) in hosts {
        let line = levels
            .values()
            .flatten()
            .map(|device| device.line)
            .min()
            .unwrap_or_default();
        if levels.len() > levels_max || levels.values().any(|devices| devices.len() > LIST_MAX) {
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
