//! Defines the state that one step of the decider hands to the next.
//!
//! Of several deciders, only the leader takes steps. A new leader starts from the records in the database.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::UtcTime;

use super::duplicates::DuplicateSearch;
use super::host_memory::HostMemory;
use super::requests::Requests;
use super::services::Services;
use super::sessions::SessionHistory;
use super::watch::{Watch, WatchedHost};
use crate::{Crash, GuestAccount, LeftDisabled, Stored};

/// The decider's state between steps. Only the [`Stored`] part survives a restart; the rest is read again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(crate) stored: Stored,
    /// Incidents up to this ID were opened by an earlier leader.
    pub(crate) last_inherited_incident: u64,
    /// The time of the first step.
    pub(crate) started_at: Option<UtcTime>,
    /// Hosts whose evidence was read before this time have already been checked for a new boot ID.
    pub(crate) boot_ids_checked_at: Option<UtcTime>,
    /// The requests that await a reply.
    pub(crate) requests: Requests,
    /// What Nova's service list has shown so far.
    pub(crate) services: Services,
    /// What is remembered about each host that needs attention.
    pub(crate) host_memories: BTreeMap<String, Box<HostMemory>>,
    /// The hosts that were fenced, or whose incident was abandoned. This index saves a scan of all host records.
    pub(crate) fenced_or_abandoned: BTreeSet<String>,
    /// The hosts on which an earlier leader or a closed incident has left work. The next step processes them.
    pub(crate) hosts_with_work: Vec<String>,
    /// The index of the host batch that the last step assessed. Hosts are assessed in batches during a mass outage.
    pub(crate) current_batch: usize,

    /// The latest list of crashed guests; empty if that listing failed.
    pub(crate) crashes: Vec<Crash>,
    pub(crate) crashes_listed_at: Option<UtcTime>,
    /// The search for guests that are down.
    pub(crate) watch: Watch,
    /// The search for guests that run on two hosts.
    pub(crate) duplicates: DuplicateSearch,
    /// The sessions of each Ceph cluster on which an unfenced host is down.
    pub(crate) sessions: BTreeMap<String, SessionHistory>,
    /// When the search for due checks of fence devices reached the last host; None while a search is under way.
    pub(crate) device_search_paused_at: Option<UtcTime>,
    /// The host at which the search for due device checks resumes; empty to start from the first.
    pub(crate) device_search_resumes_from: String,
    /// The hosts whose device check a command has made due.
    pub(crate) devices_to_check: BTreeSet<String>,
    /// When each host's queue was last searched on `searched_brokers`.
    pub(crate) queues_searched_at: BTreeMap<String, UtcTime>,
    pub(crate) searched_brokers: Vec<String>,
}

impl State {
    /// The state of a new leader.
    pub fn restore(stored: Stored) -> State {
        let fenced_or_abandoned = stored
            .hosts
            .iter()
            .filter(|(_, record)| record.is_fenced_or_abandoned())
            .map(|(name, _)| name.clone())
            .collect();
        let hosts_with_work = stored
            .hosts
            .iter()
            .filter(|(_, record)| record.has_work())
            .map(|(name, _)| name.clone())
            .collect();
        State {
            hosts_with_work,
            fenced_or_abandoned,
            last_inherited_incident: stored.fleet.last_incident,
            stored,
            ..State::default()
        }
    }

    /// Returns the records that the database holds once the last report is committed.
    pub fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Returns the listed crashes, and the guests that a failed resize has stopped, that have not been handled yet.
    pub(crate) fn new_crashes(&self) -> impl Iterator<Item = &Crash> {
        self.new_crashes_with(self.watch.hosts.values())
    }

    /// The same for one host. In a shared outage, every host is watched and has a turn.
    pub(crate) fn new_crashes_on(&self, name: &str) -> impl Iterator<Item = &Crash> {
        self.new_crashes_with(self.watch.hosts.get(name))
            .filter(move |crash| crash.host == name)
    }

    fn new_crashes_with<'a>(
        &'a self,
        watched: impl IntoIterator<Item = &'a WatchedHost>,
    ) -> impl Iterator<Item = &'a Crash> {
        let stopped_by_resize = watched.into_iter().flat_map(|host| &host.stopped_by_resize);
        self.crashes
            .iter()
            .chain(stopped_by_resize)
            .filter(|crash| {
                let record = self.stored.hosts.get(&crash.host);
                !record.is_some_and(|record| record.has_handled(crash))
            })
    }

    /// What the latest audit of this leader has found.
    pub fn guest_account(&self) -> Option<&GuestAccount> {
        self.watch.auditing.account.as_ref()
    }

    /// The hosts whose Nova service is still disabled for an incident that has been closed, as after `abandon`.
    pub fn hosts_left_disabled(&self) -> Vec<LeftDisabled> {
        let mut hosts = Vec::new();
        for (host, history) in &self.services.by_host {
            let service = &history.service;
            if let Some(incident) = service.disabling_incident()
                && !self.stored.incidents.contains_key(host)
                && self.services.shows_own_changes()
            {
                hosts.push(LeftDisabled {
                    host: host.clone(),
                    nova_host: service.host.clone(),
                    incident,
                    is_forced_down: service.is_forced_down,
                });
            }
        }
        hosts
    }

    /// Why the latest attempt to list Nova's services failed.
    pub fn nova_error(&self) -> Option<&str> {
        let attempt = self.services.last_attempt.as_ref()?;
        attempt.error.as_deref()
    }
}
