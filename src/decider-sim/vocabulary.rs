//! Checks that an expectation names a fact that a run could record. A misspelt `never` would otherwise always hold.

use std::collections::BTreeSet;
use std::fmt::Display;

use ha_decider_core::{Ending, EventKind, Gate, InstanceState, NeedCode, Opener, Phase, Verdict};

use crate::world::World;
use crate::world::machine::LEVELS;

/// The words that can follow a host's name in a fact.
const HOST_FACTS: &str = "power_off power_on blocklist unblocklist evict_ceph_clients disable enable force_down \
    clear_forced_down set_maintenance end_maintenance check_devices check_rights await_kdump row verdict gate witness \
    lacks-facts opened phase fenced needs closed event";

/// The words that can follow an instance's ID in a fact.
const INSTANCE_FACTS: &str = "evacuate migrate confirm_migration remove_leftovers bind_ports reset_state stop start \
    reboot is was plan";

/// The hosts and instances of a run, including those that it has deleted.
#[derive(Debug, Default)]
pub(crate) struct Vocabulary {
    hosts: BTreeSet<String>,
    instances: BTreeSet<String>,
}

impl Vocabulary {
    pub(crate) fn learn(&mut self, world: &World) {
        let cloud = &world.cloud;
        self.hosts.extend(cloud.machines.keys().cloned());
        self.hosts.extend(cloud.nova.services.keys().cloned());
        self.instances.extend(cloud.nova.instances.keys().cloned());
    }

    /// Fails with the first word that no fact could have, and the words that are accepted in its place.
    pub(crate) fn check(&self, fact: &str) -> Result<(), String> {
        let words: Vec<&str> = fact.split(' ').collect();
        for (index, word) in words.iter().enumerate() {
            let earlier = &words[..index];
            let Some(accepted) = self.words_after(earlier) else {
                continue;
            };
            if accepted.is_empty() {
                return Err(format!("nothing follows `{}`", earlier.join(" ")));
            }
            if !accepted.iter().any(|name| name == word) {
                let accepted = accepted.join(", ");
                return Err(format!("`{word}` is unknown here; use one of {accepted}"));
            }
        }
        Ok(())
    }

    /// The words that can follow the beginning of a fact; None if that is a number or another free value.
    fn words_after(&self, earlier: &[&str]) -> Option<Vec<String>> {
        let accepted = match *earlier {
            [] => {
                let mut subjects = to_strings(self.hosts.iter().chain(&self.instances));
                subjects.extend(to_strings(["command", "decider", "drain", "drill"]));
                subjects
            }
            ["command"] => to_strings(["done", "refused", "explained"]),
            ["decider"] => to_strings(["hand_over"]),
            ["drain"] => to_strings(["refused"]),
            [subject] if self.hosts.contains(subject) => to_strings(HOST_FACTS.split_whitespace()),
            [subject] if self.instances.contains(subject) => {
                to_strings(INSTANCE_FACTS.split_whitespace())
            }
            ["drill"] | [_, "row" | "plan"] | [_, "was", "down"] => return None,
            ["drill", _] => to_strings(["ok", "failed"]),
            [_, "power_off" | "power_on"] => to_strings(LEVELS),
            [_, "verdict" | "opened"] => to_strings(Verdict::ALL),
            [_, "gate"] => to_strings(Gate::ALL),
            [_, "gate", _] => to_strings(Opener::ALL),
            [_, "witness"] => to_strings(&self.hosts),
            [_, "phase"] => to_strings(Phase::ALL),
            [_, "fenced"] => to_strings(["off", "storage"]),
            [_, "needs"] => to_strings(NeedCode::ALL),
            [_, "closed"] => to_strings(Ending::ALL),
            [_, "event"] => to_strings(EventKind::ALL),
            [_, "is"] => to_strings(InstanceState::ALL),
            [_, "was"] => to_strings(["down"]),
            _ => Vec::new(),
        };
        Some(accepted)
    }
}

fn to_strings(values: impl IntoIterator<Item = impl Display>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}
