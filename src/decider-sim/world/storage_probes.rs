//! Models an agent's storage probes, and how the agent combines them into one verdict: reachable or lost.
//!
//! Every agent pings its storage gateway. It may also probe *services*, such as `iscsi://a:3260`, and mounted *paths*,
//! such as `path:/mnt/a`. The evidence holds all results in `Host::gateways`: first the ping, then one per probe.
//!
//! A failed probe makes the storage lost, unless another service of its kind responds. Otherwise a probe that reaches
//! shared storage makes it reachable, even if the pings are lost. If neither applies, the pings decide.

use std::collections::BTreeSet;

use ha_decider_core::{Gateway, Host, Storage};
use ha_model::UtcTime;

/// The entry of `Host::lost_storage` for a loss that the agent cannot attribute to any one storage.
const UNIDENTIFIED_STORAGE: &str = "*";

/// A host's storage probes other than the gateway ping.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct StorageProbes {
    probes: Vec<Probe>,
    /// The active conditions:
    ///
    /// - `loses:NAME`: that probe fails.
    /// - `misses:NAME`: that probe has no result.
    /// - `loses:ping`: the gateway does not answer pings.
    /// - `skips-veto`: a probe that reaches shared storage does not overrule lost pings, as it normally would.
    conditions: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Probe {
    name: String,
    /// For a path, the storage behind it, such as `nfs:filer:/a` or `local:sda`.
    source: Option<String>,
}

impl StorageProbes {
    /// Runs a script line. Returns false if the line is not about storage probes.
    pub fn change(&mut self, words: &[&str]) -> bool {
        let is_condition = |word: &str| word.contains(':') || word == "skips-veto";
        match *words {
            ["probes", name] => self.probes.push(Probe {
                name: name.to_owned(),
                source: None,
            }),
            ["probes", name, "on", source] => {
                self.probes.push(Probe {
                    name: name.to_owned(),
                    source: Some(source.to_owned()),
                });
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
                .any(|probe| self.has_condition("loses", &probe.name))
    }

    /// Adds the probe results to `host` and updates `host.storage`, which on entry reflects only the pings. `before` is
    /// the previous storage verdict, and `is_cut` means that the host really cannot reach any shared storage.
    pub fn measure(&self, host: &mut Host, before: Storage, is_cut: bool, now: UtcTime) {
        host.gateways
            .resize_with(self.probes.len() + 1, Gateway::default);
        let is_ping_lost = host.gateways[0].is_lost;
        let probes = &mut host.gateways[1..];
        for (probe, result) in self.probes.iter().zip(probes.iter_mut()) {
            *result = self.run_probe(probe, result, is_cut, now);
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

        if !host.lost_storage.is_empty() {
            if is_ping_lost && !reaches_shared_storage {
                host.lost_storage.push(UNIDENTIFIED_STORAGE.to_owned());
            }
            let is_doubtful = false;
            host.storage = lost_after(before, is_doubtful, now);
        } else if reaches_shared_storage && !self.conditions.contains("skips-veto") {
            // A probe that reaches shared storage overrules the pings.
            host.storage = reachable_after(before, now);
        }
    }

    /// Returns the result of one probe, given its previous result.
    fn run_probe(&self, probe: &Probe, previous: &Gateway, is_cut: bool, now: UtcTime) -> Gateway {
        let has_result = !self.has_condition("misses", &probe.name);
        let is_unreachable = is_cut && !is_local(&probe.source);
        let fails = is_unreachable || self.has_condition("loses", &probe.name);
        let is_up = has_result && !fails;
        Gateway {
            address: probe.name.clone(),
            up_since: is_up.then(|| previous.up_since.unwrap_or(now)),
            is_lost: has_result && fails,
            source: probe.source.clone(),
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

/// Returns the entry of `lost_storage` for a failed probe.
fn lost_entry(probe: &Gateway) -> String {
    match (scheme(probe), &probe.source) {
        (_, Some(source)) => source.clone(),
        ("ceph", _) => "rbd:".to_owned(),
        (kind @ ("nfs" | "iscsi"), _) => format!("{kind}:"),
        _ => UNIDENTIFIED_STORAGE.to_owned(),
    }
}
