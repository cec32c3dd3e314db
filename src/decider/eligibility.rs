//! Decides which instances may be evacuated, and what fencing their host would gain and cost.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::actions::Survey;
use super::cloud::{Guest, GuestState, Migration, Server};
use super::explanation::Prospect;
use super::policy::Policy;
use super::storage_loss::LostDisks;
use crate::model::storage_probe::is_shared;

/// The metadata keys that include or exclude an instance: Masakari's and InstanceHA's.
const ENABLED_KEYS: [&str; 2] = ["HA_Enabled", "evacuable"];
const PRIORITY_KEY: &str = "ha_priority";
const NEVER_STOP_KEY: &str = "ha_never_stop";

/// The states from which Nova evacuates; it answers 409 for all others.
const EVACUABLE_STATES: [&str; 3] = ["active", "stopped", "error"];

/// The migration statuses after which nothing more happens. Any other one, recognised or not, is open.
const ENDED_STATUSES: [&str; 7] = [
    "done",
    "completed",
    "error",
    "failed",
    "cancelled",
    "confirmed",
    "reverted",
];

/// What fencing a host would gain and cost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stakes {
    pub instances: usize,
    pub recoverable: usize,
    /// Running guests that have no disk on the lost storage, and would be stopped.
    pub unaffected: usize,
    /// Those among them that are marked as never to be stopped.
    pub never_stop: usize,
    /// The recoverable instances that need none of the lost storage, and so gain nothing.
    #[serde(default)]
    pub independent: usize,
    /// The guests that I/O errors have hit. They count as affected whatever their disks are.
    #[serde(default)]
    pub io_errors: usize,
}

/// Why an instance is not evacuated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Exclusion {
    OptedOut,
    Ineligible(Obstacle),
}

/// Why an instance cannot be evacuated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("Nova does not evacuate an instance in state {0}")]
    State(String),
    #[error("the agent has not reported its disks")]
    UnreportedDisks,
    #[error("its disk {0} is not known to be on shared storage")]
    Disk(String),
}

/// A survey, read from the point of view of the surveyed host.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tenancy<'a> {
    /// The agent's name.
    pub(super) host: &'a str,
    pub(super) nova_host: &'a str,
    pub(super) servers: &'a [Server],
    pub(super) migrations: &'a [Migration],
    pub(super) guests: &'a [Guest],
}

impl<'a> Tenancy<'a> {
    /// None if Nova was not asked.
    pub(super) fn new(host: &'a str, nova_host: &'a str, survey: &'a Survey) -> Option<Self> {
        let nova = survey.nova.as_ref()?;
        Some(Tenancy {
            host,
            nova_host,
            servers: &nova.servers,
            migrations: &nova.migrations,
            guests: &survey.guests,
        })
    }

    pub(super) fn server(self, id: &str) -> Option<&'a Server> {
        self.servers.iter().find(|server| server.id == id)
    }

    pub(super) fn is_here(self, server: &Server) -> bool {
        self.is_host(server.host.as_deref())
    }

    fn is_host(self, name: Option<&str>) -> bool {
        name.is_some_and(|name| name.eq_ignore_ascii_case(self.nova_host))
    }

    /// The instances that Nova has on the host.
    pub(super) fn residents(self) -> impl Iterator<Item = &'a Server> {
        self.servers
            .iter()
            .filter(move |server| self.is_here(server))
    }

    /// The guests that the host's agent last reported.
    pub(super) fn own_guests(self) -> impl Iterator<Item = &'a Guest> {
        self.guests
            .iter()
            .filter(move |guest| guest.host == self.host)
    }

    pub(super) fn own_guest(self, id: &str) -> Option<&'a Guest> {
        self.own_guests().find(|guest| guest.instance == id)
    }

    /// The current reports of an instance by other hosts, unless it is stopped there.
    pub(super) fn copies(self, id: &'a str) -> impl Iterator<Item = &'a Guest> {
        self.guests.iter().filter(move |guest| {
            let is_active = guest.is_current && guest.state != GuestState::Stopped;
            guest.instance == id && guest.host != self.host && is_active
        })
    }

    /// The evacuations away from the host.
    pub(super) fn evacuations(self) -> impl Iterator<Item = &'a Migration> {
        let rows = self.migrations.iter();
        rows.filter(move |row| row.kind == "evacuation" && self.is_host(row.source.as_deref()))
    }

    pub(super) fn open_migration(self, id: &str) -> Option<&'a Migration> {
        self.migrations
            .iter()
            .find(|row| row.instance == id && row.is_open())
    }

    /// The instance's latest migration, if it is an evacuation that is still open or has left it in error.
    pub(super) fn unresolved_evacuation(self, server: &Server) -> Option<&'a Migration> {
        let rows = self
            .migrations
            .iter()
            .filter(|row| row.instance == server.id);
        rows.max_by_key(|row| row.id).filter(|row| {
            let has_failed = row.status == "failed" && server.vm_state == "error";
            row.kind == "evacuation" && (row.is_open() || has_failed)
        })
    }

    pub(super) fn last_migration(self) -> u64 {
        self.migrations.iter().map(|row| row.id).max().unwrap_or(0)
    }

    pub(super) fn exclusion(self, server: &Server, policy: &Policy) -> Option<Exclusion> {
        if !server.is_included(policy) {
            return Some(Exclusion::OptedOut);
        }
        let disks = self
            .own_guest(&server.id)
            .and_then(|guest| guest.disks.as_ref());
        let reason = match disks.map(|disks| disks.iter().find(|disk| !is_shared(disk))) {
            _ if !EVACUABLE_STATES.contains(&server.vm_state.as_str()) => {
                Obstacle::State(server.vm_state.clone())
            }
            _ if policy.evacuate_local_disks => return None,
            None => Obstacle::UnreportedDisks,
            Some(Some(disk)) => Obstacle::Disk(disk.clone()),
            Some(None) => return None,
        };
        Some(Exclusion::Ineligible(reason))
    }

    pub(super) fn has_nfs_disk(self, id: &str) -> bool {
        let mut disks = self.own_guest(id).into_iter().flat_map(Guest::disks);
        disks.any(|disk| disk.starts_with("nfs:"))
    }

    pub(super) fn stakes(self, policy: &Policy, lost: &LostDisks<'_>) -> Stakes {
        let is_recoverable = |server: &Server| self.exclusion(server, policy).is_none();
        // An empty listing proves nothing.
        let active = self
            .own_guests()
            .filter(|guest| guest.state != GuestState::Stopped);
        let mut stakes = Stakes {
            instances: self.residents().count().max(active.count()),
            recoverable: self
                .residents()
                .filter(|server| is_recoverable(server))
                .count(),
            ..Stakes::default()
        };
        for guest in self.own_guests() {
            if guest.state == GuestState::IoError {
                stakes.io_errors += 1;
                continue;
            }
            if guest.disks().any(|disk| lost.contains(disk)) {
                continue;
            }
            let server = self.server(&guest.instance);
            let gains_nothing = server.is_some_and(|one| self.is_here(one) && is_recoverable(one));
            stakes.independent += usize::from(gains_nothing);
            if guest.state == GuestState::Running {
                stakes.unaffected += 1;
                stakes.never_stop += usize::from(server.is_some_and(Server::must_never_stop));
            }
        }
        stakes
    }

    pub(super) fn prospects(self, policy: &Policy) -> Vec<Prospect> {
        let prospect = |server: &Server| Prospect {
            id: server.id.clone(),
            name: server.name.clone(),
            exclusion: self
                .exclusion(server, policy)
                .map(|exclusion| match exclusion {
                    Exclusion::OptedOut => "its metadata excludes it".to_owned(),
                    Exclusion::Ineligible(reason) => reason.to_string(),
                }),
        };
        self.residents().map(prospect).collect()
    }

    /// The instances to start again if the host reboots.
    pub(super) fn running(self, policy: &Policy) -> BTreeSet<String> {
        let running = self.residents().filter(|server| {
            let guest = self.own_guest(&server.id);
            guest.is_some_and(|guest| guest.state != GuestState::Stopped)
                && server.vm_state == "active"
                && !server.is_stopping()
                && server.is_included(policy)
        });
        running.map(|server| server.id.clone()).collect()
    }
}

impl Guest {
    fn disks(&self) -> impl Iterator<Item = &String> {
        self.disks.iter().flatten()
    }
}

impl Migration {
    pub(super) fn is_open(&self) -> bool {
        !ENDED_STATUSES.contains(&self.status.as_str())
    }
}

impl Server {
    pub(super) fn priority(&self) -> i64 {
        let mut priorities = self.values(PRIORITY_KEY);
        priorities.find_map(|value| value.parse().ok()).unwrap_or(0)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.task_state.as_deref() == Some("powering-off")
    }

    pub(super) fn is_rebuilding(&self) -> bool {
        self.task_state
            .as_ref()
            .is_some_and(|task| task.starts_with("rebuild"))
    }

    pub(super) fn is_deleting(&self) -> bool {
        self.task_state
            .as_ref()
            .is_some_and(|task| task.ends_with("deleting"))
    }

    /// An exclusion under one key wins over an inclusion under another.
    fn is_included(&self, policy: &Policy) -> bool {
        let values = ENABLED_KEYS.iter().flat_map(|key| self.values(key));
        values.filter_map(boolean).min().unwrap_or(!policy.opt_in)
    }

    /// Any value but a recognised "false" protects the guest.
    fn must_never_stop(&self) -> bool {
        self.values(NEVER_STOP_KEY)
            .any(|value| boolean(value) != Some(false))
    }

    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        let entries = self
            .metadata
            .iter()
            .filter(|(name, _)| name.eq_ignore_ascii_case(key));
        entries.map(|(_, value)| value.trim())
    }
}

/// Reads the spellings that oslo.utils accepts.
fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "on" | "y" | "yes" => Some(true),
        "0" | "f" | "false" | "off" | "n" | "no" => Some(false),
        _ => None,
    }
}
