//! Reads the `fencing-topology` of a Pacemaker CIB.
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

/// One mention of a device in a level.
struct Member<'a> {
    /// The number of the level.
    index: usize,
    /// None if the level selects hosts by a pattern or an attribute.
    target: Option<&'a str>,
    /// Whether the level also lists other devices.
    has_others: bool,
}

/// The levels of all hosts.
#[derive(Default)]
pub(super) struct Topology<'a> {
    /// The lowest-numbered level that uses a device, by the device's resource ID and then by the level's target.
    members: BTreeMap<&'a str, BTreeMap<Option<&'a str>, Member<'a>>>,
    /// The hosts that some level names explicitly.
    targets: BTreeSet<&'a str>,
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

        let target = level.attribute("target");
        if let Some(host) = target {
            self.targets.insert(host);
        }
        let has_others = devices.contains(',');
        for device in devices.split(',') {
            let levels = self.members.entry(device.trim()).or_default();
            let is_lowest = levels.get(&target).is_none_or(|known| index < known.index);
            if is_lowest {
                let member = Member {
                    index,
                    target,
                    has_others,
                };
                levels.insert(target, member);
            }
        }
        Ok(())
    }

    /// Gives the entry of the resource `id` its level, and its host if it names none. The entry is skipped if its host
    /// has levels, but none of them uses the device.
    pub(super) fn place(&self, id: &str, entry: &mut Entry<'a>) {
        let levels = self.members.get(id);
        let host = entry.get("host");
        let has_host = host.is_some();
        // A level that names the host overrides every level that selects it by a pattern or an attribute. Those are
        // stored under the target None.
        let target = host.and_then(|host| self.targets.get(host).copied());
        let member = match levels {
            Some(levels) if has_host => levels.get(&target),
            // A device without a host can be placed only if it has a single target.
            Some(levels) if levels.len() == 1 => levels.values().next(),
            _ => None,
        };
        if let Some(member) = member {
            member.apply_to(entry);
        } else if target.is_some() {
            entry.skip("the host's fencing-topology does not use this device");
        } else if levels.is_some() {
            add_note(entry, "ignored a fencing-topology level for another host");
        }
    }
}

impl<'a> Member<'a> {
    /// Puts the entry in this level, and notes for the operator what was assumed.
    fn apply_to(&self, entry: &mut Entry<'a>) {
        entry.level = Some(self.index);
        add_note(entry, "took the level from fencing-topology");
        match self.target {
            Some(target) if entry.get("host").is_none() => {
                entry.set("host", "fencing-topology", target);
            }
            Some(_) => {}
            None => add_note(
                entry,
                "assumed that a level's target-pattern or target-attribute matches the host",
            ),
        }
        if self.has_others {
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
