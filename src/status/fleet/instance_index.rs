//! Finds hosts by the UUIDs and names of their instances, using about 60 bytes per instance.
//!
//! The index lets a caller find out which few hosts to read, instead of reading every instance of the fleet. Its
//! digests are hashes by which the caller notices that some instance has changed.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

use ha_model::{Place, meters};
use ha_support::text::printable;

use super::rows::{HostRows, is_valid, metadata_text, metadata_texts};

/// The instances of all agents.
#[derive(Debug, Default)]
pub struct InstanceIndex {
    agents: Vec<Arc<AgentIndex>>,
    /// Every instance, in the order of the UUIDs. It is built when the first page is requested.
    sorted: OnceLock<Vec<Position>>,
}

/// Where an instance is in the index.
#[derive(Debug)]
struct Position {
    agent: usize,
    has_departed: bool,
    /// The UUID's bytes in the agent's list.
    uuid: Range<usize>,
}

/// The agents and the UUIDs that hold one page of instances.
#[derive(Debug)]
pub struct InstancePage<'a> {
    /// The agents' names in the database, sorted.
    pub agents: Vec<String>,
    pub uuids: RangeInclusive<&'a str>,
    pub count: usize,
}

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

    fn list(&self, has_departed: bool) -> &str {
        if has_departed {
            &self.departed_uuids
        } else {
            &self.uuids
        }
    }
}

fn push_line(list: &mut String, line: &str) {
    list.push_str(line);
    list.push('\n');
}

impl InstanceIndex {
    pub(super) fn new(agents: Vec<Arc<AgentIndex>>) -> Self {
        let sorted = OnceLock::new();
        InstanceIndex { agents, sorted }
    }

    /// The hosts that have an instance with this UUID, or with this lower-case text in its name.
    pub fn search(&self, text: &str) -> BTreeSet<&str> {
        // An empty text would match every host, and a line break could match across two names.
        if text.is_empty() || text.contains('\n') {
            return BTreeSet::new();
        }
        self.hosts_where(|index| {
            index.names.contains(text) || index.uuids.lines().any(|uuid| is_id_of(text, uuid))
        })
    }

    /// Finds the first `limit` instances after the UUID `after` for which `is_wanted(host, uuid)` holds. The entries of
    /// an instance that has been on several hosts stay on one page.
    pub fn page(
        &self,
        after: &str,
        limit: usize,
        is_wanted: impl Fn(&str, &str) -> bool,
    ) -> InstancePage<'_> {
        let sorted = self.sorted.get_or_init(|| self.sort());
        let start = sorted.partition_point(|position| self.uuid_at(position) <= after);
        let mut agents = BTreeSet::new();
        let mut uuids: Vec<&str> = Vec::new();
        for position in sorted.get(start..).unwrap_or_default() {
            let uuid = self.uuid_at(position);
            if uuids.len() >= limit && uuids.last() != Some(&uuid) {
                break;
            }
            if let Some(index) = self.agents.get(position.agent)
                && is_wanted(&index.host, uuid)
            {
                agents.insert(&index.agent);
                uuids.push(uuid);
            }
        }
        let first = uuids.first().copied().unwrap_or_default();
        InstancePage {
            agents: agents.into_iter().cloned().collect(),
            uuids: first..=uuids.last().copied().unwrap_or_default(),
            count: uuids.len(),
        }
    }

    fn sort(&self) -> Vec<Position> {
        let mut positions = Vec::new();
        for (agent, index) in self.agents.iter().enumerate() {
            for has_departed in [false, true] {
                let mut start = 0;
                for (end, _) in index.list(has_departed).match_indices('\n') {
                    let uuid = start..end;
                    positions.push(Position {
                        agent,
                        has_departed,
                        uuid,
                    });
                    start = end + 1;
                }
            }
        }
        positions.sort_unstable_by_key(|position| self.uuid_at(position));
        positions
    }

    fn uuid_at(&self, position: &Position) -> &str {
        let index = self.agents.get(position.agent);
        index
            .and_then(|index| index.list(position.has_departed).get(position.uuid.clone()))
            .unwrap_or_default()
    }

    /// Returns the database names of the agents on the selected hosts, sorted.
    pub fn agents(&self, is_chosen: impl Fn(&str) -> bool) -> Vec<String> {
        self.agents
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
        for index in &self.agents {
            digest_of(index).hash(&mut hasher);
        }
        hasher.finish()
    }

    fn hosts_where(&self, is_chosen: impl Fn(&AgentIndex) -> bool) -> BTreeSet<&str> {
        self.agents
            .iter()
            .filter(|index| is_chosen(index))
            .map(|index| index.host.as_str())
            .collect()
    }
}

/// Whether the text is this UUID, or the short ID that consists of its first eight characters.
pub fn is_id_of(text: &str, uuid: &str) -> bool {
    uuid == text || uuid.get(..8) == Some(text)
}
