//! Defines the state that one step hands to the next.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::UtcTime;

use super::duplicates::DuplicateSearch;
use super::host_memory::HostMemory;
use super::legacy;
use super::requests::Requests;
use super::services::Services;
use super::sessions::SessionHistory;
use crate::{Crash, Stored};

/// The decider's state between steps. Only the [`Stored`] part survives a restart; the rest is read again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(crate) stored: Stored,
    /// Incidents up to this ID were opened by an earlier leader.
    pub(crate) inherited: u64,
    /// The time of the first step.
    pub(crate) started_at: Option<UtcTime>,
    /// Hosts whose evidence was read before this time have already been checked for a new boot ID.
    pub(crate) read_at: Option<UtcTime>,
    pub(crate) requests: Requests,
    pub(crate) services: Services,
    pub(crate) host_memories: BTreeMap<String, Box<HostMemory>>,
    /// The hosts that were fenced or abandoned. With this index, the census does not have to scan all host records.
    pub(crate) fenced_or_abandoned: BTreeSet<String>,
    /// The hosts on which an earlier leader or a closed incident has left work. The next step takes them.
    pub(crate) unfinished: Vec<String>,
    /// The index of the host batch that the last step assessed. Hosts are assessed in batches during a mass outage.
    pub(crate) rotation: usize,

    /// When crashed guests were last listed, and the result.
    pub(crate) crashes: Option<(UtcTime, Vec<Crash>)>,
    pub(crate) duplicates: DuplicateSearch,
    /// The sessions of each Ceph cluster on which an unfenced host is down.
    pub(crate) sessions: BTreeMap<String, SessionHistory>,
    /// The last time that a search for due device checks found none.
    pub(crate) devices_idle_at: Option<UtcTime>,
    /// The host at which the search for due device checks resumes; empty to start from the first.
    pub(crate) devices_searched_from: String,
    /// The hosts whose device check a command has made due.
    pub(crate) devices_to_check: BTreeSet<String>,
}

impl State {
    /// The state of a new leader.
    pub fn restore(mut stored: Stored) -> State {
        legacy::upgrade(&mut stored);
        let fenced_or_abandoned = stored
            .hosts
            .iter()
            .filter(|(_, record)| record.is_fenced_or_abandoned())
            .map(|(name, _)| name.clone())
            .collect();
        let unfinished = stored
            .hosts
            .iter()
            .filter(|(_, record)| record.has_work())
            .map(|(name, _)| name.clone())
            .collect();
        State {
            unfinished,
            fenced_or_abandoned,
            inherited: stored.fleet.last_incident,
            stored,
            ..State::default()
        }
    }

    /// Returns the records that the database holds once the last report is committed.
    pub fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Returns the listed crashes that have not been handled yet.
    pub(crate) fn new_crashes(&self) -> impl Iterator<Item = &Crash> {
        let crashes = self.crashes.iter().flat_map(|(_, crashes)| crashes);
        crashes.filter(|crash| {
            let record = self.stored.hosts.get(&crash.host);
            !record.is_some_and(|record| record.has_handled(crash))
        })
    }

    /// Why the latest attempt to list Nova's services failed.
    pub fn nova_error(&self) -> Option<&str> {
        let (_, error) = self.services.attempt.as_ref()?;
        error.as_deref()
    }
}
