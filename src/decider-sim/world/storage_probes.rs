//! Models an agent's service and path probes, and how the agent combines them into a storage verdict.

use std::collections::BTreeSet;

use ha_decider_core::{Gateway, Host, Storage};
use ha_model::UtcTime;

/// A host's storage probes other than the gateway ping.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct StorageProbes {
    /// The name of each probe, and the backing storage of each path.
    probes: Vec<(String, Option<String>)>,
    /// The active conditions:
    ///
    /// - `loses:NAME`: that probe fails.
    /// - `misses:NAME`: that probe has no result.
    /// - `loses:ping`: the gateway does not answer pings.
    /// - `skips-veto`: a probe that reaches shared storage does not overrule lost pings, as it normally would.
    conditions: BTreeSet<String>,
}

impl StorageProbes {
    /// Runs a script line. Returns false if the line is not about storage probes.
    pub fn change(&mut self, words: &[&str]) -> bool {
        let is_condition = |word: &str| word.contains(':') || word == "skips-veto";
        match *words {
            ["probes", name] => self.probes.push((name.to_owned(), None)),
            ["probes", name, "on", source] => {
                self.probes.push((name.to_owned(), Some(source.to_owned())));
            }
            [condition] if is_condition(condition) => {
                self.conditions.insert(condition.to_owned());
            }
            [condition, "ends"] if is_condition(condition) => {
                self.conditions.remove(condition);
            }
            _ => return false,
        }
        true
    }

    pub fn loses_pings(&self) -> bool {
        self.has_condition("loses", "ping")
    }

    pub fn loses_a_service(&self) -> bool {
        !self.conditions.is_empty()
            && self
                .probes
                .iter()
                .any(|(name, _)| self.has_condition("loses", name))
    }

    /// Adds the probe results to `host` and updates `host.storage`, which on entry reflects only the pings. `before` is
    /// the previous storage verdict.
    pub fn measure(&self, host: &mut Host, before: Storage, is_cut: bool, now: UtcTime) {
        host.gateways
            .resize_with(self.probes.len() + 1, Gateway::default);
        let is_ping_lost = host.gateways[0].is_lost;
        let probes = &mut host.gateways[1..];
        for ((name, source), gateway) in self.probes.iter().zip(&mut *probes) {
            let is_known = !self.has_condition("misses", name);
            let is_unreachable = is_cut && !is_local(source);
            let is_lost = is_known && (is_unreachable || self.has_condition("loses", name));
            *gateway = Gateway {
                address: name.clone(),
                up_since: (is_known && !is_lost).then(|| gateway.up_since.unwrap_or(now)),
                is_lost,
                source: source.clone(),
            };
        }
        let lost_entries: BTreeSet<String> = probes
            .iter()
            .filter(|probe| probe.is_lost && !has_responding_peer(probe, probes))
            .map(lost_entry)
            .collect();
        host.lost_storage = lost_entries.into_iter().collect();
        let reaches_shared_storage = probes
            .iter()
            .any(|probe| probe.up_since.is_some() && !is_local(&probe.source));
        if is_ping_lost && !reaches_shared_storage && !host.lost_storage.is_empty() {
            host.lost_storage.push("*".to_owned());
        }
        if !host.lost_storage.is_empty() {
            host.storage = lost_after(before, false, now);
        } else if reaches_shared_storage && !self.conditions.contains("skips-veto") {
            // A probe that reaches shared storage overrules the pings.
            host.storage = reachable_after(before, now);
        }
    }

    fn has_condition(&self, condition: &str, name: &str) -> bool {
        !self.conditions.is_empty() && self.conditions.contains(&format!("{condition}:{name}"))
    }
}

/// The verdict of a poll that finds the storage lost. It continues an earlier loss.
pub(super) fn lost_after(before: Storage, is_doubtful: bool, now: UtcTime) -> Storage {
    let (since, rounds) = match before {
        Storage::Lost { since, rounds, .. } => (since, rounds + 1),
        _ => (now, 1),
    };
    Storage::Lost {
        since,
        rounds,
        is_doubtful,
    }
}

/// The verdict of a poll that reaches the storage. It keeps the start of an earlier verdict of that kind.
pub(super) fn reachable_after(before: Storage, now: UtcTime) -> Storage {
    match before {
        Storage::Reachable { .. } => before,
        _ => Storage::Reachable { since: now },
    }
}

fn is_local(source: &Option<String>) -> bool {
    source
        .as_ref()
        .is_some_and(|source| source.starts_with("local:"))
}

fn scheme(probe: &Gateway) -> &str {
    probe.address.split_once(':').unwrap().0
}

/// Whether another service of the same scheme responds, which is enough with the default quorum.
fn has_responding_peer(lost: &Gateway, all: &[Gateway]) -> bool {
    scheme(lost) != "path"
        && all
            .iter()
            .any(|other| scheme(other) == scheme(lost) && other.up_since.is_some())
}

/// Returns the entry of `lost_storage` for a failed probe. `*` stands for unidentified storage.
fn lost_entry(probe: &Gateway) -> String {
    match (scheme(probe), &probe.source) {
        (_, Some(source)) => source.clone(),
        ("ceph", _) => "rbd:".to_owned(),
        (kind @ ("nfs" | "iscsi"), _) => format!("{kind}:"),
        _ => "*".to_owned(),
    }
}
