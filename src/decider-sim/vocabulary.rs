//! Checks that an expectation names a fact that a run could record. A misspelt `never` would otherwise always hold.
//!
//! A scenario's *expectation*, such as `never n1 power_off`, names its first words. [`Vocabulary::check`] reads them
//! from left to right, and asks which words can follow those before.

use std::collections::BTreeSet;
use std::fmt::Display;

use ha_decider_core::{Ending, EventKind, Gate, InstanceState, NeedCode, Opener, Phase, Verdict};

use crate::world::World;
use crate::world::machine::LEVELS;

/// The words that can follow a host's name in a fact.
const HOST_FACTS: &str = "power_off power_on blocklist unblocklist evict_ceph_clients purge_queues disable enable force_down \
    clear_forced_down set_maintenance end_maintenance check_devices check_rights await_kdump row verdict gate witness \
    lacks-facts opened phase fenced needs closed event";

/// The words that can follow an instance's ID in a fact.
const INSTANCE_FACTS: &str = "evacuate migrate confirm_migration remove_leftovers bind_ports reset_state stop start \
    clear_task roll_back_detach reboot is was plan";

/// The hosts and instances of a run, including those that it has deleted.
#[derive(Debug, Default)]
pub(crate) struct Vocabulary {
    hosts: BTreeSet<String>,
    instances: BTreeSet<String>,
}

/// What can follow the first words of a fact.
enum NextWord {
    OneOf(Vec<String>),
    /// A number or another free value.
    Any,
    /// The fact is complete.
    Nothing,
}

impl Vocabulary {
    /// Adds the names of the hosts and instances that the world has now.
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
            match self.next_word(earlier) {
                NextWord::Any => {}
                NextWord::Nothing => {
                    return Err(format!("nothing follows `{}`", earlier.join(" ")));
                }
                NextWord::OneOf(accepted) => {
                    if !accepted.iter().any(|name| name == word) {
                        let accepted = accepted.join(", ");
                        return Err(format!("`{word}` is unknown here; use one of {accepted}"));
                    }
                }
            }
        }
        Ok(())
    }

    /// The grammar of facts. In the patterns, a leading `_` is a host or an instance.
    fn next_word(&self, earlier: &[&str]) -> NextWord {
        match *earlier {
            [] => {
                let names = self.hosts.iter().chain(&self.instances).map(String::as_str);
                one_of(names.chain(["cloud", "command", "decider", "drain", "drill"]))
            }
            ["command"] => one_of(["done", "refused", "explained"]),
            ["cloud"] => one_of(["event"]),
            ["decider"] => one_of(["hand_over"]),
            ["drain"] => one_of(["refused"]),
            [subject] if self.hosts.contains(subject) => one_of(HOST_FACTS.split_whitespace()),
            [subject] if self.instances.contains(subject) => {
                one_of(INSTANCE_FACTS.split_whitespace())
            }
            ["drill"] | [_, "row" | "plan"] | [_, "was", "down"] => NextWord::Any,
            ["drill", _] => one_of(["ok", "failed"]),
            [_, "power_off" | "power_on"] => one_of(LEVELS),
            [_, "verdict" | "opened"] => one_of(Verdict::ALL),
            [_, "gate"] => one_of(Gate::ALL),
            [_, "gate", _] => one_of(Opener::ALL),
            [_, "witness"] => one_of(&self.hosts),
            [_, "phase"] => one_of(Phase::ALL),
            [_, "fenced"] => one_of(["off", "storage"]),
            [_, "needs"] => one_of(NeedCode::ALL),
            [_, "closed"] => one_of(Ending::ALL),
            [_, "event"] => one_of(EventKind::ALL),
            [_, "is"] => one_of(InstanceState::ALL),
            [_, "was"] => one_of(["down"]),
            _ => NextWord::Nothing,
        }
    }
}

fn one_of(words: impl IntoIterator<Item = impl Display>) -> NextWord {
    NextWord::OneOf(words.into_iter().map(|word| word.to_string()).collect())
}
