//! Detects instances that are active on two hosts.
//!
//! Each host's report that it runs an instance is a `Claim`. Two claims of one instance are normal just after a
//! migration, because the old host's last report is still valid. The instance is contested only if the claims overlap
//! in time, and may then have two writers on its disks.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ha_model::{Place, StateRow, UtcTime, meters};

use super::instances::{reason_of, state_name};
use super::rows::{HostRows, is_valid};

/// An instance counts as a duplicate only if one host still reports it this many seconds after it started on another
/// host. In a migration, the instance stops on the source at the moment that it resumes on the destination.
const TWO_HOSTS_SECONDS: f64 = 2.0;

/// libvirt's pause reasons for a guest that runs, or is about to run, on another host.
const MIGRATING: [&str; 3] = ["migration", "postcopy", "starting_up"];

/// A set of instances, identified by hashes of their UUIDs. With a million instances, the probability of a collision is
/// 3e-8.
pub(super) type InstanceKeys = BTreeSet<u64>;

/// A host's report that it runs an instance.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    /// The hash of the instance's UUID.
    pub(crate) key: u64,
    /// When the host last reported the instance.
    seen_at: UtcTime,
    /// When the instance entered its current state on the host.
    since: UtcTime,
}

/// The instances that several hosts claim.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// All instances that more than one host claims.
    pub(crate) claimed_twice: InstanceKeys,
    /// The instances that ran on two hosts at once: each host reported the instance after the other host had started
    /// it. Both copies may write to the same disks.
    pub(super) contested: InstanceKeys,
}

impl Duplicates {
    /// Compares the claims of all hosts. A host has at most one claim per instance.
    pub(crate) fn among<'a>(claims: impl Iterator<Item = &'a Claim> + Clone) -> Self {
        // Find the repeated keys first, so that only the claims of those few instances need to be grouped.
        let claimed_twice = repeated_keys(claims.clone().map(|claim| claim.key).collect());
        let mut by_instance: BTreeMap<u64, Vec<&Claim>> = BTreeMap::new();
        for claim in claims.filter(|claim| claimed_twice.contains(&claim.key)) {
            by_instance.entry(claim.key).or_default().push(claim);
        }
        let contested = by_instance
            .into_iter()
            .filter(|(_, claims)| any_overlap(claims))
            .map(|(key, _)| key)
            .collect();
        Duplicates {
            claimed_twice,
            contested,
        }
    }
}

/// Returns the keys that occur more than once.
fn repeated_keys(mut keys: Vec<u64>) -> InstanceKeys {
    keys.sort_unstable();
    keys.chunk_by(u64::eq)
        .filter(|equal_keys| equal_keys.len() > 1)
        .filter_map(|equal_keys| equal_keys.first().copied())
        .collect()
}

impl<'a> HostRows<'a> {
    /// Returns a claim for each instance that may currently write to its disks from this host.
    pub(crate) fn claims(&self) -> impl Iterator<Item = Claim> {
        self.claim_rows().map(|row| Claim {
            key: instance_key(row),
            seen_at: self.now.before(row.age_seconds),
            since: row.since,
        })
    }

    /// Marks this host's instances as running on two hosts if they are in `contested`.
    pub(super) fn mark_contested(&mut self, contested: &InstanceKeys) {
        if contested.is_empty() {
            return;
        }
        for row in self.claim_rows() {
            if contested.contains(&instance_key(row)) {
                self.on_two_hosts.insert(&row.resource_id);
            }
        }
    }

    fn claim_rows(&self) -> impl Iterator<Item = &'a StateRow> + use<'a> {
        self.readings_of_meter(&meters::INSTANCE_STATE)
            .into_iter()
            .filter(|row| is_claim(row))
    }
}

/// Whether any two of these hosts ran the instance at the same time.
fn any_overlap(claims: &[&Claim]) -> bool {
    for (index, first) in claims.iter().enumerate() {
        for second in claims.iter().skip(index + 1) {
            // After a migration, the source last reported the instance no later than it started on the destination, so
            // one of these two is about zero or negative.
            let first_stayed_seconds = first.seen_at.seconds_since(second.since);
            let second_stayed_seconds = second.seen_at.seconds_since(first.since);
            if first_stayed_seconds > TWO_HOSTS_SECONDS && second_stayed_seconds > TWO_HOSTS_SECONDS
            {
                return true;
            }
        }
    }
    false
}

fn instance_key(row: &StateRow) -> u64 {
    let mut hasher = DefaultHasher::new();
    row.resource_id.hash(&mut hasher);
    hasher.finish()
}

/// Whether the row is a current report of an instance that may write to its disks.
fn is_claim(row: &StateRow) -> bool {
    let state = state_name(row.volume);
    let is_present = is_valid(row) && row.place == Some(Place::There);
    let may_write = !matches!(state, None | Some("nostate" | "shutoff" | "crashed"));
    // During a live migration, both hosts report the instance, but one of the copies is paused.
    let is_paused_for_migration =
        state == Some("paused") && reason_of(row).is_some_and(|reason| MIGRATING.contains(&reason));
    is_present && may_write && !is_paused_for_migration
}
