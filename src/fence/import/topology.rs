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
    pub(super) fn read(root: Node<'a, '_>) -> Result<Self, Problem> {
        let mut topology = Topology::default();
        let level_nodes = root
            .descendants()
            .filter(|node| node.has_tag_name("fencing-level"));
        for level in level_nodes {
            let devices = level.attribute("devices").unwrap_or_default();
            let index = level
                .attribute("index")
                .and_then(|index| index.trim().parse().ok());
            let Some(index) = index else {
                return Err(invalid_level(level));
            };
            if devices.split(',').count() > LEVEL_DEVICES_MAX {
                return Err(invalid_level(level));
            }
            let target = level.attribute("target");
            let has_others = devices.contains(',');
            topology.targets.extend(target);
            for device in devices.split(',') {
                let levels = topology.members.entry(device.trim()).or_default();
                if levels.get(&target).is_none_or(|known| index < known.index) {
                    levels.insert(
                        target,
                        Member {
                            index,
                            target,
                            has_others,
                        },
                    );
                }
            }
        }
        Ok(topology)
    }

    /// Gives the entry of the resource `id` its level, and its host if it names none.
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
        let Some(member) = member else {
            if target.is_some() {
                entry.skip("the host's fencing-topology does not use this device");
            } else if levels.is_some() {
                entry
                    .notes
                    .push("ignored a fencing-topology level for another host".to_owned());
            }
            return;
        };
        entry.level = Some(member.index);
        entry
            .notes
            .push("took the level from fencing-topology".to_owned());
        match member.target {
            Some(target) if !has_host => entry.set("host", "fencing-topology", target),
            Some(_) => {}
            None => entry.notes.push(
                "assumed that a level's target-pattern or target-attribute matches the host"
                    .to_owned(),
            ),
        }
        if member.has_others {
            entry.notes.push(
                "kept only the BMCs of a fencing-topology level with several devices".to_owned(),
            );
        }
    }
}

fn invalid_level(level: Node<'_, '_>) -> Problem {
    let line = level.document().text_pos_at(level.range().start).row;
    let message = format!(
        "a fencing-level needs a number as its index, and at most {LEVEL_DEVICES_MAX} devices"
    );
    Problem::at(line as usize, message)
}
