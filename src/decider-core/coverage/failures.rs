//! Tells, for each kind of failure, how many instances would be recovered without a person.
//!
//! A report's protection levels assume that the host dies and keeps its power. Some warnings show that the other kinds of
//! failure end worse.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Finding;
use super::reasons::{Protection, Reason};
use super::rows::HostRow;
use crate::data::codes::codes;
use crate::{CephIdentity, Devices, Host, HostRecord};

codes! {
    /// How a host can fail.
    HostFailure {
        /// The host stops, and its BMC keeps working.
        Crash = "crash",
        StorageLoss = "storage_loss",
        /// The host and its BMC lose all power.
        PowerLoss = "power_loss",
    }
}

/// What becomes of the instances after one kind of failure of their hosts. Opted-out instances are left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FailureOutcome {
    pub failure: HostFailure,
    /// The number of instances that are recovered without a person.
    pub recovered: usize,
    /// The number of instances that may wait for a person.
    pub waiting: usize,
    /// Those instances, counted by their first reason.
    pub reasons: BTreeMap<Reason, usize>,
}

impl HostFailure {
    /// Returns the first reason among these findings for which an instance waits for a person after this failure.
    pub(super) fn obstacle<'a>(
        self,
        findings: impl Iterator<Item = &'a Finding>,
    ) -> Option<Reason> {
        let obstacles = findings.filter(|finding| {
            finding.effect != Protection::Protected || self.is_stopped_by(finding.reason)
        });
        obstacles.map(|finding| finding.reason).min()
    }

    /// Whether a warning means that this failure waits for a person.
    pub fn is_stopped_by(self, reason: Reason) -> bool {
        use Reason::{
            AgentSilent, BmcOnly, CephFenceOnly, ConvergedRole, DiskOutsideCeph, NoStorageReading,
            UnaffectedGuests,
        };
        match self {
            HostFailure::Crash => false,
            HostFailure::StorageLoss => matches!(
                reason,
                AgentSilent | NoStorageReading | ConvergedRole | UnaffectedGuests | CephFenceOnly
            ),
            HostFailure::PowerLoss => matches!(reason, BmcOnly | DiskOutsideCeph),
        }
    }
}

/// Returns the outcome of each kind of failure for the instances of these hosts.
pub fn outcomes(hosts: &[HostRow]) -> [FailureOutcome; 3] {
    HostFailure::ALL.map(|failure| {
        let mut recovered = 0;
        let mut reasons = BTreeMap::new();
        for host in hosts {
            for instance in &host.instances {
                if instance.is_opted_out() {
                    continue;
                }
                match failure.obstacle(host.findings.iter().chain(&instance.findings)) {
                    Some(reason) => *reasons.entry(reason).or_default() += 1,
                    None => recovered += 1,
                }
            }
        }
        FailureOutcome {
            failure,
            recovered,
            waiting: reasons.values().sum(),
            reasons,
        }
    })
}

/// What can fence a host whose BMC has lost power with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WithoutBmc<'a> {
    Outlets,
    /// The blocklist of this cluster.
    Ceph(CephIdentity<'a>),
    Nothing,
}

impl<'a> WithoutBmc<'a> {
    pub(super) fn of(host: &Host, devices: &Devices, record: &'a HostRecord) -> Self {
        let works = |level: &String| {
            record.is_verified(level, host) && !record.device_problems.contains_key(level)
        };
        if devices.external.iter().any(works) {
            WithoutBmc::Outlets
        } else if devices.storage.iter().any(|level| works(&level.id)) {
            WithoutBmc::Ceph(record.ceph())
        } else {
            WithoutBmc::Nothing
        }
    }
}
