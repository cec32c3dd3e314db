//! Checks that an expectation names a fact that a run could record. A misspelt `never` would otherwise always hold.

use std::collections::BTreeSet;
use std::fmt::Display;

use ha_decider_core::{Ending, EventKind, Gate, InstanceState, NeedCode, Opener, Phase, Verdict};

use crate::world::World;
use crate::world::machine::LEVELS;

const HOST_FACTS: &str = "power_off power_on blocklist unblocklist evict_ceph_clients disable enable force_down \
    clear_forced_down set_maintenance end_maintenance check_devices check_rights await_kdump row verdict gate witness \
    lacks-facts opened phase fenced needs closed event";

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
                let mut subjects = names(self.hosts.iter().chain(&self.instances));
                subjects.extend(names(["command", "decider", "drain", "drill"]));
                subjects
            }
            ["command"] => names(["done", "refused", "explained"]),
            ["decider"] => names(["hand_over"]),
            ["drain"] => names(["refused"]),
            [subject] if self.hosts.contains(subject) => names(HOST_FACTS.split_whitespace()),
            [subject] if self.instances.contains(subject) => {
                names(INSTANCE_FACTS.split_whitespace())
            }
            ["drill"] | [_, "row" | "plan"] | [_, "was", "down"] => return None,
            ["drill", _] => names(["ok", "failed"]),
            [_, "power_off" | "power_on"] => names(LEVELS),
            [_, "verdict" | "opened"] => names(Verdict::ALL),
            [_, "gate"] => names(Gate::ALL),
            [_, "gate", _] => names(Opener::ALL),
            [_, "witness"] => names(&self.hosts),
            [_, "phase"] => names(Phase::ALL),
            [_, "fenced"] => names(["off", "storage"]),
            [_, "needs"] => names(NeedCode::ALL),
            [_, "closed"] => names(Ending::ALL),
            [_, "event"] => names(EventKind::ALL),
            [_, "is"] => names(InstanceState::ALL),
            [_, "was"] => names(["down"]),
            _ => Vec::new(),
        };
        Some(accepted)
    }
}

fn names(values: impl IntoIterator<Item = impl Display>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}
