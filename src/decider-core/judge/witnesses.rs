//! Chooses the witnesses for a host that has lost its storage.
//!
//! A [`Witness`] shows that the fault is in the host that has lost its storage, and not in the storage itself.
//!
//! In each step, the census fills a [`WitnessPool`] with [`WitnessPool::add_host`], until the pool is complete for
//! every host that has lost storage. [`WitnessPool::choose_for`] then picks the witnesses for one such host.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::UtcTime;
use ha_model::storage_probe::backend;

use super::peers::{CONFIRMATIONS, Peers, Witness};
use crate::memory::storage_loss::Losses;
use crate::{Gateway, Host, Storage, Timer, seconds};

/// How long a host must have had access to its storage before it can be a witness. Hosts recover from a shared outage
/// one by one, and the first to recover must not make the others look failed.
pub(super) const WITNESS_AFTER: Duration = seconds(10);

/// How many hosts per gateway are considered when looking for witnesses in another failure domain.
const WITNESS_CHOICES_MAX: usize = 32;

/// The hosts of one cluster that could be witnesses, by gateway.
#[derive(Debug, Default)]
pub(super) struct WitnessPool<'a> {
    gateways: BTreeMap<GatewayKey<'a>, GatewayUsers<'a>>,
}

/// A probe's target: its name and, for a path, the backing storage, since one name can denote different storage.
type GatewayKey<'a> = (&'a str, Option<&'a str>);

/// The hosts in service that use one gateway.
#[derive(Debug, Default)]
struct GatewayUsers<'a> {
    /// How many hosts probe this gateway, whether or not they reach it.
    count: usize,
    /// Those of them that could be witnesses, sorted by when they gained access.
    witnesses: Vec<Candidate<'a>>,
}

/// A host that could be a witness for one gateway.
#[derive(Debug)]
struct Candidate<'a> {
    name: &'a str,
    host: &'a Host,
    /// When it gained access to the storage.
    since: UtcTime,
}

/// The witnesses for one storage backend that a host has lost.
struct BackendWitnesses<'a> {
    backend: &'a str,
    lost_at: UtcTime,
    witnesses: Vec<Witness>,
    required: usize,
}

/// How weak the evidence is that a host is itself to blame for losing a backend. The derived order compares the fields
/// from top to bottom, so the minimum is the strongest evidence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Weakness {
    lacks_required_witnesses: bool,
    has_fewer_than_two: bool,
    /// Since when the host has lacked the backend while all its witnesses have had it.
    confirmed_since: UtcTime,
}

impl<'a> WitnessPool<'a> {
    /// Enters in `peers` the witnesses for the lost backend with the strongest evidence against `host`.
    pub(super) fn choose_for(&self, peers: &mut Peers, host: &'a Host, losses: &Losses) {
        let strongest = losses
            .iter()
            .map(|(backend, lost_at)| self.witnesses(host, backend, lost_at))
            .min_by_key(BackendWitnesses::weakness);
        let Some(strongest) = strongest else {
            // No lost backend is known, so there is no witness. One is still required to blame the host.
            peers.witnesses_required = 1;
            return;
        };
        peers.lost_backend = Some(strongest.backend.to_owned());
        peers.lost_since = Some(strongest.lost_at);
        peers.witnesses = strongest.witnesses;
        peers.witnesses_required = strongest.required;
    }

    /// Whether no further host could be a better witness for any gateway that `host` has lost.
    ///
    /// All witnesses that had access before the loss are equally good. The list is sorted by when access began, so it
    /// cannot improve once it is full and even its last entry had access before the loss.
    pub(super) fn is_complete_for(&self, host: &Host) -> bool {
        let Storage::Lost { since: lost_at, .. } = host.storage else {
            return true;
        };
        host.lost_gateways().all(|gateway| {
            let users = self.gateways.get(&gateway_key(gateway));
            let last_of_full_list =
                users.and_then(|users| users.witnesses.get(WITNESS_CHOICES_MAX - 1));
            last_of_full_list.is_some_and(|candidate| candidate.since <= lost_at)
        })
    }

    /// Counts the host as a user of each of its gateways. It also becomes a witness candidate for each gateway that it
    /// has reached for `WITNESS_AFTER`.
    pub(super) fn add_host(&mut self, name: &'a str, host: &'a Host, timer: Timer) {
        // A local disk has no witness.
        for gateway in host.gateways.iter().filter(|gateway| !gateway.is_local()) {
            let users = self.gateways.entry(gateway_key(gateway)).or_default();
            users.count += 1;
            if host.is_alive()
                && let Storage::Reachable { since } = host.storage
                && let Some(up_since) = gateway.up_since
            {
                let since = since.max(up_since);
                if timer.age(since) >= WITNESS_AFTER {
                    users.add_witness(Candidate { name, host, since });
                }
            }
        }
    }

    /// Returns the best witnesses for the failed probes of one backend, and the number of witnesses required.
    fn witnesses<'b>(
        &self,
        host: &'a Host,
        lost_backend: &'b str,
        lost_at: UtcTime,
    ) -> BackendWitnesses<'b> {
        let users: Vec<&GatewayUsers<'_>> = host
            .lost_gateways()
            .filter(|gateway| backend(&gateway.address) == lost_backend)
            .filter_map(|gateway| self.gateways.get(&gateway_key(gateway)))
            .collect();
        // The host is itself a user of each gateway. Two witnesses are required if some gateway has two other users.
        let other_users = users.iter().map(|users| users.count.saturating_sub(1));
        let required = other_users.max().unwrap_or(0).clamp(1, CONFIRMATIONS);

        // Pool the candidates of all the backend's lost gateways.
        let mut candidates: Vec<&Candidate<'_>> =
            users.iter().flat_map(|users| &users.witnesses).collect();
        // The grace period begins once the host has lost the storage and the witness has access to it. Prefer the
        // candidates for which that is earliest, and then those in other failure domains.
        candidates.sort_by_key(|candidate| {
            let domains = &candidate.host.domains;
            let shares_domain = domains.iter().any(|domain| host.domains.contains(domain));
            let grace_start = lost_at.max(candidate.since);
            (grace_start, shares_domain)
        });
        BackendWitnesses {
            backend: lost_backend,
            lost_at,
            witnesses: first_distinct_witnesses(&candidates),
            required,
        }
    }
}

/// Returns the first `CONFIRMATIONS` different hosts. A host is a candidate once for each gateway that it reaches.
fn first_distinct_witnesses(candidates: &[&Candidate<'_>]) -> Vec<Witness> {
    let mut witnesses: Vec<Witness> = Vec::new();
    for candidate in candidates {
        if witnesses.len() == CONFIRMATIONS {
            break;
        }
        let is_chosen = witnesses
            .iter()
            .any(|witness| witness.host == candidate.name);
        if !is_chosen {
            witnesses.push(Witness {
                host: candidate.name.to_owned(),
                since: candidate.since,
                read_at: candidate.host.read_at,
            });
        }
    }
    witnesses
}

impl<'a> GatewayUsers<'a> {
    /// Adds a witness candidate. The list keeps the hosts that have had access to the storage the longest, in that
    /// order.
    fn add_witness(&mut self, candidate: Candidate<'a>) {
        let index = self
            .witnesses
            .partition_point(|other| other.since <= candidate.since);
        if index < WITNESS_CHOICES_MAX {
            self.witnesses.truncate(WITNESS_CHOICES_MAX - 1);
            self.witnesses.insert(index, candidate);
        }
    }
}

impl BackendWitnesses<'_> {
    fn weakness(&self) -> Weakness {
        let access_times = self.witnesses.iter().map(|witness| witness.since);
        Weakness {
            lacks_required_witnesses: self.witnesses.len() < self.required,
            has_fewer_than_two: self.witnesses.len() < CONFIRMATIONS,
            confirmed_since: access_times.fold(self.lost_at, Ord::max),
        }
    }
}

/// Returns the key under which hosts that probe the same storage are grouped.
fn gateway_key(gateway: &Gateway) -> GatewayKey<'_> {
    (&gateway.address, gateway.source.as_deref())
}
