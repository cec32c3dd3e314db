//! Models an agent's storage probes, and how the agent combines them into one verdict: reachable or lost.
//!
//! Every agent pings its storage gateway. It may also probe *services*, such as `iscsi://a:3260`, and mounted *paths*,
//! such as `path:/mnt/a`. The evidence holds all results in `Host::gateways`: first the ping, then one per probe.
//!
//! The first of these rules that applies gives the verdict:
//!
//! 1. A probe has failed: lost. A failed service is ignored while another with the same URL scheme responds.
//! 2. A probe reaches shared storage: reachable, even if the pings are lost.
//! 3. The pings decide.

use std::collections::BTreeSet;

use ha_decider_core::{Gateway, Host, Storage};
use ha_model::UtcTime;

/// The entry of `Host::lost_storage` for a loss that the agent cannot attribute to any one storage.
const UNIDENTIFIED_STORAGE: &str = "*";

/// A host's storage probes other than the gateway ping.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct StorageProbes {
    probes: Vec<Probe>,
    /// The faults that the test has injected, by their names in a script:
    ///
    /// - `loses:NAME`: that probe fails.
    /// - `misses:NAME`: that probe has no result.
    /// - `loses:ping`: the gateway does not answer pings.
    /// - `skips-veto`: a probe that reaches shared storage does not overrule lost pings, as it normally would.
    faults: BTreeSet<String>,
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
        let is_fault = |word: &str| word.contains(':') || word == "skips-veto";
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
            [fault] if is_fault(fault) => {
                self.faults.insert(fault.to_owned());
            }
            [fault, "ends"] if is_fault(fault) => {
                self.faults.remove(fault);
            }
            _ => return false,
        }
        true
    }

    pub(crate) fn loses_pings(&self) -> bool {
        self.has_fault("loses", "ping")
    }

    /// Whether the agent lets lost pings decide, although its storage works.
    pub(crate) fn skips_veto(&self) -> bool {
        self.faults.contains("skips-veto")
    }

    /// Whether an injected fault makes any service or path probe fail.
    pub(crate) fn loses_a_service(&self) -> bool {
        self.probes
            .iter()
            .any(|probe| self.has_fault("loses", &probe.name))
    }

    /// Adds the probe results to `host` and updates `host.storage`, which on entry reflects only the pings. `before` is
    /// the previous storage verdict, and `is_cut` means that the host really cannot reach any shared storage.
    pub(crate) fn measure(&self, host: &mut Host, before: Storage, is_cut: bool, now: UtcTime) {
        // The first entry is the ping, and one entry for each probe follows.
        host.gateways
            .resize_with(1 + self.probes.len(), Gateway::default);
        let (ping, results) = host.gateways.split_first_mut().unwrap();
        for (probe, result) in self.probes.iter().zip(results.iter_mut()) {
            *result = self.run_probe(probe, result, is_cut, now);
        }

        host.lost_storage = list_lost_storage(results);
        let has_failed_probe = !host.lost_storage.is_empty();
        let reaches_shared_storage = results
            .iter()
            .any(|result| is_responding(result) && !is_local(&result.source));

        if has_failed_probe {
            // If the pings are lost too, and nothing shared responds, any other storage may be lost as well.
            if ping.is_lost && !reaches_shared_storage {
                host.lost_storage.push(UNIDENTIFIED_STORAGE.to_owned());
            }
            host.storage = lost_verdict(before, now);
        } else if reaches_shared_storage && !self.skips_veto() {
            // A probe that reaches shared storage overrules the pings.
            host.storage = reachable_verdict(before, now);
        }
    }

    /// Returns the result of one probe, given its previous result.
    fn run_probe(&self, probe: &Probe, previous: &Gateway, is_cut: bool, now: UtcTime) -> Gateway {
        let has_result = !self.has_fault("misses", &probe.name);
        let is_unreachable = is_cut && !is_local(&probe.source);
        let fails = is_unreachable || self.has_fault("loses", &probe.name);
        let is_up = has_result && !fails;
        Gateway {
            address: probe.name.clone(),
            up_since: is_up.then(|| previous.up_since.unwrap_or(now)),
            is_lost: has_result && fails,
            source: probe.source.clone(),
        }
    }

    /// Whether the fault `KIND:NAME` is active.
    fn has_fault(&self, kind: &str, name: &str) -> bool {
        // Most hosts have no faults, and are spared the formatting.
        !self.faults.is_empty() && self.faults.contains(&format!("{kind}:{name}"))
    }
}

/// Returns the verdict `Lost`. If the storage was already lost `before`, that loss continues with one more failed poll.
pub(super) fn lost_verdict(before: Storage, now: UtcTime) -> Storage {
    let (since, rounds) = match before {
        Storage::Lost { since, rounds, .. } => (since, rounds + 1),
        _ => (now, 1),
    };
    Storage::Lost { since, rounds }
}

/// Returns the verdict `Reachable`. If the storage was already reachable `before`, its start time is kept.
pub(super) fn reachable_verdict(before: Storage, now: UtcTime) -> Storage {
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

fn is_responding(result: &Gateway) -> bool {
    result.up_since.is_some()
}

/// Returns the part of a probe's name before the colon, such as `iscsi` or `path`.
fn scheme(result: &Gateway) -> &str {
    result.address.split_once(':').unwrap().0
}

/// Names the storage that the failed probes show to be lost, sorted and without duplicates.
fn list_lost_storage(results: &[Gateway]) -> Vec<String> {
    let names: BTreeSet<String> = results
        .iter()
        .filter(|result| result.is_lost && !has_responding_alternative(result, results))
        .map(storage_behind)
        .collect();
    names.into_iter().collect()
}

/// Whether another service can stand in for a failed one, as `iscsi://b:3260` can for `iscsi://a:3260`. No mounted path
/// can stand in for another.
fn has_responding_alternative(failed: &Gateway, results: &[Gateway]) -> bool {
    if scheme(failed) == "path" {
        return false;
    }
    results
        .iter()
        .any(|other| scheme(other) == scheme(failed) && is_responding(other))
}

/// Names the storage that a probe tests. A path has one source, such as `nfs:filer:/a`. A service stands for all
/// storage of its kind, which is written as a bare prefix such as `nfs:`.
fn storage_behind(result: &Gateway) -> String {
    if let Some(source) = &result.source {
        return source.clone();
    }
    let name = match scheme(result) {
        "ceph" => "rbd:",
        "nfs" => "nfs:",
        "iscsi" => "iscsi:",
        _ => UNIDENTIFIED_STORAGE,
    };
    name.to_owned()
}
