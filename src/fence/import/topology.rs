//! Reads the `fencing-topology` of a CIB, which is Pacemaker's XML configuration.
//!
//! The topology lists the levels that Pacemaker tries in order to fence a host. Each `fencing-level` has a number
//! (`index`), a list of devices, and a target, which is the host that it fences. Instead of naming a target, a level
//! may select hosts by a pattern or an attribute.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use roxmltree::Node;

use super::entry::Entry;
use crate::problem::Problem;

/// Maximum number of devices in one level. A CIB with more is refused.
const LEVEL_DEVICES_MAX: usize = 16;

/// The hosts that a level fences.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target<'a> {
    Host(&'a str),
    /// The hosts that match a pattern or an attribute. These are not evaluated, but assumed to match.
    Pattern,
}

struct Level<'a> {
    index: usize,
    target: Target<'a>,
    has_several_devices: bool,
}

/// For each target, the lowest-numbered level that uses one device.
type DeviceLevels<'a> = BTreeMap<Target<'a>, Level<'a>>;

/// The levels of all hosts.
#[derive(Default)]
pub(super) struct Topology<'a> {
    /// The levels of each device, by its resource ID.
    levels_by_device: BTreeMap<&'a str, DeviceLevels<'a>>,
    /// The hosts that some level names explicitly.
    named_hosts: BTreeSet<&'a str>,
}

impl<'a> Topology<'a> {
    /// Reads all `fencing-level` elements below `root`.
    pub(super) fn read(root: Node<'a, '_>) -> Result<Self, Problem> {
        let mut topology = Topology::default();
        let level_nodes = root
            .descendants()
            .filter(|node| node.has_tag_name("fencing-level"));
        for level in level_nodes {
            topology.add_level(level)?;
        }
        Ok(topology)
    }

    fn add_level(&mut self, level: Node<'a, '_>) -> Result<(), Problem> {
        let devices = level.attribute("devices").unwrap_or_default();
        let index = level
            .attribute("index")
            .and_then(|index| index.trim().parse::<usize>().ok());
        let Some(index) = index else {
            return Err(invalid_level(level));
        };
        if devices.split(',').count() > LEVEL_DEVICES_MAX {
            return Err(invalid_level(level));
        }

        let target = match level.attribute("target") {
            Some(host) => {
                self.named_hosts.insert(host);
                Target::Host(host)
            }
            None => Target::Pattern,
        };
        let has_several_devices = devices.contains(',');
        for device in devices.split(',') {
            let levels = self.levels_by_device.entry(device.trim()).or_default();
            let is_lowest = levels.get(&target).is_none_or(|known| index < known.index);
            if is_lowest {
                let lowest = Level {
                    index,
                    target,
                    has_several_devices,
                };
                levels.insert(target, lowest);
            }
        }
        Ok(())
    }

    /// Gives an imported device its level, and its host if it names none. The device is skipped if its host has levels,
    /// but none of them uses the device.
    pub(super) fn assign_level(&self, resource_id: &str, entry: &mut Entry<'a>) {
        let device_levels = self.levels_by_device.get(resource_id);
        let target = entry.get("host").map(|host| self.target_for(host));
        let level = match (device_levels, target) {
            (Some(levels), Some(target)) => levels.get(&target),
            // Without a host, the level is known only if the device has a single target.
            (Some(levels), None) if levels.len() == 1 => levels.values().next(),
            _ => None,
        };
        let host_has_levels = matches!(target, Some(Target::Host(_)));
        if let Some(level) = level {
            level.apply_to(entry);
        } else if host_has_levels {
            entry.skip("the host's fencing-topology does not use this device");
        } else if device_levels.is_some() {
            add_note(entry, "ignored a fencing-topology level for another host");
        }
    }

    /// The target whose levels apply to a host. Levels that name the host override those with a pattern.
    fn target_for(&self, host: &str) -> Target<'a> {
        match self.named_hosts.get(host) {
            Some(&name) => Target::Host(name),
            None => Target::Pattern,
        }
    }
}

impl<'a> Level<'a> {
    /// Puts the entry in this level, and notes for the operator what was assumed.
    fn apply_to(&self, entry: &mut Entry<'a>) {
        entry.level = Some(self.index);
        add_note(entry, "took the level from fencing-topology");
        match self.target {
            Target::Host(host) => {
                if entry.get("host").is_none() {
                    entry.set("host", "fencing-topology", host);
                }
            }
            Target::Pattern => add_note(
                entry,
                "assumed that a level's target-pattern or target-attribute matches the host",
            ),
        }
        if self.has_several_devices {
            add_note(
                entry,
                "kept only the BMCs of a fencing-topology level with several devices",
            );
        }
    }
}

fn add_note(entry: &mut Entry<'_>, note: &str) {
    entry.notes.push(note.to_owned());
}

fn invalid_level(level: Node<'_, '_>) -> Problem {
    let line = level.document().text_pos_at(level.range().start).row;
    let message = format!(
        "a fencing-level needs a number as its index, and at most {LEVEL_DEVICES_MAX} devices"
    );
    Problem::at(line as usize, message)
}
