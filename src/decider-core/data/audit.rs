//! Defines the audit, which compares every instance of the cloud with the agents' reports, and its results.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{UtcTime, is_same_host};
use serde::{Deserialize, Serialize};

use super::cloud::{Guest, Server};
use super::codes::codes;

codes! {
    /// Why a guest need not run. Any other guest that does not run is down.
    GuestExcuse {
        /// It has never been started. This ends with its first start.
        NeverLaunched = "never_launched",
        BareMetal = "bare_metal",
        /// Its owner has stopped, paused, suspended, shelved or deleted it.
        Owner = "owner",
        /// libvirt has reported that the guest itself asked to stop.
        ShutDownInside = "shut_down_inside",
        /// Nova, an incident or an announced reboot is at work on it, for at most five minutes.
        InProgress = "in_progress",
        /// It was down before the first audit, or has no host, and one notification has listed it.
        Listed = "listed",
        /// An operator has abandoned its alarm, or its host's incident.
        Operator = "operator",
    }
}

/// An excuse whose evidence does not last, and that is therefore stored. It ends when the guest runs again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredExcuse {
    pub excuse: GuestExcuse,
    /// It does not cover a guest that has run after this time.
    pub at: UtcTime,
    /// Whether the guest was only at risk, so that an outage is still reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_risk: bool,
}

/// The instances that an audit returns even if their guests run.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AuditScope {
    /// The hosts that are not healthy, by their agents' names.
    pub hosts: BTreeSet<String>,
    pub instances: BTreeSet<String>,
}

/// One listing of the cloud, without the many instances that plainly run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Audit {
    /// The number of instances that were left out.
    pub running: usize,
    /// The others, each with the agents' reports of its guest.
    pub others: Vec<(Server, Vec<Guest>)>,
}

impl Audit {
    /// Joins Nova's instances with the agents' reports, which must have been read after them.
    pub fn new<'a>(
        scope: &AuditScope,
        servers: impl IntoIterator<Item = &'a Server>,
        guests: &[Guest],
    ) -> Audit {
        let mut reports: BTreeMap<&str, Vec<&Guest>> = BTreeMap::new();
        for guest in guests {
            reports.entry(&guest.instance).or_default().push(guest);
        }
        let mut audit = Audit::default();
        for server in servers {
            let reports = reports.remove(server.id.as_str()).unwrap_or_default();
            let works_at_home = |guest: &&Guest| {
                let home = server.host.as_deref();
                guest.works()
                    && !scope.hosts.contains(&guest.host)
                    && home.is_some_and(|home| is_same_host(home, &guest.host))
            };
            if reports.iter().any(works_at_home) && !scope.instances.contains(&server.id) {
                audit.running += 1;
            } else {
                let reports = reports.into_iter().cloned().collect();
                audit.others.push((server.clone(), reports));
            }
        }
        audit
    }
}

/// What the latest audit has found. Each instance counts once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GuestAccount {
    pub audited_at: UtcTime,
    pub running: usize,
    pub excused: BTreeMap<GuestExcuse, usize>,
    /// The guests without a usable report, and the stopped ones whose action history has not been read yet.
    pub unchecked: usize,
    pub down: usize,
    /// The names of the first [`GuestAccount::NAMES_MAX`] of those that are down.
    pub down_names: Vec<String>,
}

impl GuestAccount {
    /// Every decider status carries these names, so their number is small.
    pub const NAMES_MAX: usize = 20;
}
