//! Finds hosts by the UUIDs and names of their instances, using about 60 bytes per instance.
//!
//! The index lets a caller find out which few hosts to read, instead of reading every instance of the fleet. Its
//! digests are hashes by which the caller notices that some instance has changed.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeSet, BinaryHeap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use ha_model::{Place, meters};
use ha_support::text::printable;

use super::rows::{HostRows, is_valid, metadata_text, metadata_texts};

/// The instances of all agents.
#[derive(Debug, Default)]
pub struct InstanceIndex(pub(super) Vec<Arc<AgentIndex>>);

/// The instances of one agent. To save memory, each list is a single string with one line per instance. Sanitised
/// strings contain no line breaks.
#[derive(Debug)]
pub(super) struct AgentIndex {
    /// The agent's name in the database.
    agent: String,
    /// The agent's sanitised name, as in the views.
    host: String,
    /// The UUIDs of the instances on the host.
    uuids: Box<str>,
    /// The names of the instances on the host, in lower case.
    names: Box<str>,
    /// The UUIDs of the instances that have left the host.
    departed_uuids: Box<str>,
    /// A hash of the disks of the instances on the host.
    disks_digest: u64,
    /// A hash of the state and placement of all instances, including those that have left.
    states_digest: u64,
}

impl AgentIndex {
    pub(crate) fn from_rows(rows: &HostRows<'_>) -> Self {
        let mut uuids = String::new();
        let mut names = String::new();
        let mut departed_uuids = String::new();
        let mut disks_hasher = DefaultHasher::new();
        let mut states_hasher = DefaultHasher::new();
        for row in rows.readings_of_meter(&meters::INSTANCE_STATE) {
            let uuid = printable(&row.resource_id);
            let is_gone = row.place == Some(Place::Gone);
            // As in the views, a stale reading leaves the place unknown, unless the instance has already left.
            let place = if is_gone || is_valid(row) {
                row.place
            } else {
                None
            };
            // The reading's value is libvirt's state code.
            let state_code = row.volume.to_bits();
            (&uuid, place, state_code).hash(&mut states_hasher);

            if is_gone {
                push_line(&mut departed_uuids, &uuid);
                continue;
            }
            push_line(&mut uuids, &uuid);
            if let Some(name) = metadata_text(row, "name") {
                push_line(&mut names, &name.to_lowercase());
            }
            let instance_disks = metadata_texts(Some(row), "disks");
            if !instance_disks.is_empty() {
                (uuid, instance_disks).hash(&mut disks_hasher);
            }
        }
        AgentIndex {
            agent: rows.host.to_owned(),
            host: printable(rows.host),
            uuids: uuids.as_str().into(),
            names: names.as_str().into(),
            departed_uuids: departed_uuids.as_str().into(),
            disks_digest: disks_hasher.finish(),
            states_digest: states_hasher.finish(),
        }
    }

    fn all_uuids(&self) -> impl Iterator<Item = &str> {
        self.uuids.lines().chain(self.departed_uuids.lines())
    }
}

fn push_line(list: &mut String, line: &str) {
    list.push_str(line);
    list.push('\n');
}

impl InstanceIndex {
    /// The hosts that have an instance with this UUID, or with this lower-case text in its name.
    pub fn search(&self, text: &str) -> BTreeSet<&str> {
        // An empty text would match every host, and a line break could match across two names.
        if text.is_empty() || text.contains('\n') {
            return BTreeSet::new();
        }
        self.hosts_where(|index| {
            index.names.contains(text) || index.uuids.lines().any(|uuid| uuid == text)
        })
    }

    /// The hosts that have or once had this instance.
    pub fn hosts_of(&self, uuid: &str) -> BTreeSet<&str> {
        self.hosts_where(|index| index.all_uuids().any(|indexed| indexed == uuid))
    }

    /// The hosts needed for one page of the instance list, which is sorted by UUID. The page holds the first `count`
    /// UUIDs that follow `after`. For the first page, `after` is empty.
    pub fn hosts_of_page(&self, after: &str, count: usize) -> BTreeSet<&str> {
        let is_after_start = |uuid: &&str| after.is_empty() || *uuid > after;
        let all_uuids = self.0.iter().flat_map(|index| index.all_uuids());
        let Some(page_end) = largest_on_page(count, all_uuids.filter(is_after_start)) else {
            return BTreeSet::new();
        };
        self.hosts_where(|index| {
            index
                .all_uuids()
                .filter(is_after_start)
                .any(|uuid| uuid <= page_end)
        })
    }

    /// Returns the database names of the agents on the selected hosts, sorted.
    pub fn agents(&self, is_chosen: impl Fn(&str) -> bool) -> Vec<String> {
        self.0
            .iter()
            .filter(|index| is_chosen(&index.host))
            .map(|index| index.agent.clone())
            .collect()
    }

    /// Returns a hash of the disks of all instances.
    pub fn disks_digest(&self) -> u64 {
        self.combine_digests(|index| index.disks_digest)
    }

    /// Returns a hash of the state and placement of all instances.
    pub fn states_digest(&self) -> u64 {
        self.combine_digests(|index| index.states_digest)
    }

    fn combine_digests(&self, digest_of: fn(&AgentIndex) -> u64) -> u64 {
        let mut hasher = DefaultHasher::new();
        for index in &self.0 {
            digest_of(index).hash(&mut hasher);
        }
        hasher.finish()
    }

    fn hosts_where(&self, is_chosen: impl Fn(&AgentIndex) -> bool) -> BTreeSet<&str> {
        self.0
            .iter()
            .filter(|index| is_chosen(index))
            .map(|index| index.host.as_str())
            .collect()
    }
}

/// Returns the largest UUID on a page that holds the `count` smallest ones, without sorting them all.
fn largest_on_page<'a>(count: usize, uuids: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // This max-heap keeps the `count` smallest UUIDs so far.
    let mut smallest = BinaryHeap::new();
    for uuid in uuids {
        if smallest.len() < count {
            smallest.push(uuid);
        } else if let Some(mut largest) = smallest.peek_mut()
            && uuid < *largest
        {
            *largest = uuid;
        }
    }
    smallest.pop()
}
