//! Counts, for each kind of host failure, how many instances would be recovered without a person.
//!
//! The coverage report lists *findings* about each host and instance, and rates their effect for a crash. A finding
//! that is only a warning then can still stop the recovery from another kind of failure. For example, a host that only
//! its BMC can switch off is protected against a crash, but not against a power loss that takes the BMC down too.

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
    /// Returns why an instance with these findings would wait for a person after this failure; None if it would be
    /// recovered. Of several reasons it returns the worst, which is the first in the order of [`Reason`].
    pub(super) fn reason_to_wait<'a>(
        self,
        findings: impl Iterator<Item = &'a Finding>,
    ) -> Option<Reason> {
        findings
            .filter(|finding| {
                let stops_every_recovery =
                    finding.effect != Protection::Protected && !hides_storage_loss(finding.reason);
                stops_every_recovery || self.is_stopped_by(finding.reason)
            })
            .map(|finding| finding.reason)
            .min()
    }

    /// Whether a finding that does not stop every recovery stops the automatic one from this kind of failure.
    pub fn is_stopped_by(self, reason: Reason) -> bool {
        use Reason::{BmcOnly, CephFenceOnly, ConvergedRole, DiskOutsideCeph, UnaffectedGuests};
        match self {
            HostFailure::Crash => false,
            HostFailure::StorageLoss => {
                let needs_approval =
                    matches!(reason, ConvergedRole | UnaffectedGuests | CephFenceOnly);
                needs_approval || hides_storage_loss(reason)
            }
            // Without the BMC, nothing can fence the host, or only Ceph can and the instance has a disk elsewhere.
            HostFailure::PowerLoss => matches!(reason, BmcOnly | DiskOutsideCeph),
        }
    }
}

/// Whether a loss of storage would go unnoticed, or would not be blamed on the host.
fn hides_storage_loss(reason: Reason) -> bool {
    use Reason::{AgentSilent, DiskUnprobed, NoStorageReading, NoWitness};
    matches!(
        reason,
        AgentSilent | NoStorageReading | DiskUnprobed | NoWitness
    )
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
                let findings = host.findings.iter().chain(&instance.findings);
                match failure.reason_to_wait(findings) {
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

/// What can still fence a host, that is, stop its writes to shared disks, after its BMC has lost power with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FenceWithoutBmc<'a> {
    /// A device with its own power supply, such as switched outlets.
    Outlets,
    /// The blocklist of this Ceph cluster.
    Ceph(CephIdentity<'a>),
    Nothing,
}

impl<'a> FenceWithoutBmc<'a> {
    /// Picks among the host's `devices`. One counts only if it is known to control this host, and has passed its last
    /// check.
    pub(super) fn find(host: &Host, devices: &Devices, record: &'a HostRecord) -> Self {
        let is_usable =
            |id: &String| record.is_verified(id, host) && !record.device_problems.contains_key(id);
        if devices.external.iter().any(is_usable) {
            FenceWithoutBmc::Outlets
        } else if let Some(blocklist) = &devices.storage
            && is_usable(&blocklist.id)
        {
            FenceWithoutBmc::Ceph(record.ceph())
        } else {
            FenceWithoutBmc::Nothing
        }
    }
}
