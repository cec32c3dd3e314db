//! Defines the coverage report. The database holds these types as JSON, so a new field needs a default.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::reasons::{Finding, Protection, Reason};
use crate::{Access, Mode, Right};
use ha_model::UtcTime;

/// The record kind of a published [`HostRow`]. The record's name is the host name.
pub const HOST_KIND: &str = "coverage_host";

/// The record kind and name under which [`Latest`] is published. It is published after the host rows.
pub const LATEST_KIND: &str = "coverage";
pub const LATEST_NAME: &str = "latest";

/// The result of the leader's latest attempt to compute a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latest {
    /// When the attempt began.
    pub attempted_at: UtcTime,
    /// Why the attempt failed. After a failure, the summary and the rows come from an earlier attempt.
    pub error: Option<String>,
    /// The summary of the latest successful attempt; None if there has been none.
    pub summary: Option<Summary>,
}

/// A whole report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Coverage {
    pub summary: Summary,
    /// The host rows, sorted by name.
    pub hosts: Vec<HostRow>,
}

/// The totals, and the findings that concern no particular host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// When the evidence was read. Nova was queried after this time.
    pub at: UtcTime,
    pub hosts: Counts,
    pub instances: Counts,
    /// The number of instances without a host, such as shelved ones. No host row lists them.
    pub instances_without_host: usize,
    /// Warnings about the whole report, such as observe mode.
    pub findings: Vec<Finding>,
    /// The test result for each permission that some instance needs.
    #[serde(default)]
    pub rights: BTreeMap<Right, Access>,
    /// By cluster, how many hosts may fail with room left for their instances, up to 10. It is an estimate, and empty if
    /// the capacity is unknown.
    #[serde(default)]
    pub absorbable_failures: BTreeMap<String, usize>,
    /// What the loss of each failure domain would lead to, sorted by name.
    #[serde(default)]
    pub domains: Vec<DomainOutcome>,
}

/// What becomes of the instances if a failure domain loses all power. Opted-out instances are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainOutcome {
    /// The tag, such as `rack=r1`.
    pub domain: String,
    /// The number of its compute hosts.
    pub hosts: usize,
    /// The number of instances that are recovered without a person.
    pub recovered: usize,
    /// The number of instances that may wait for a person.
    pub waiting: usize,
    /// Those instances, counted by their first reason.
    pub reasons: BTreeMap<Reason, usize>,
}

/// The number of hosts or instances at each protection level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub protected: usize,
    #[serde(default)]
    pub unverified: usize,
    pub needs_approval: usize,
    pub unprotected: usize,
}

/// The coverage of one compute host.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HostRow {
    /// The agent's name, or the host's name in Nova if the host has no agent.
    pub host: String,
    pub cluster: String,
    /// In `observe` mode, the row shows what `auto` would do.
    pub mode: Mode,
    /// The protection of an instance that has no finding of its own.
    pub protection: Protection,
    /// The host's findings, worst first. They apply to all its instances.
    pub findings: Vec<Finding>,
    /// The host's instances, worst protection first, then by name.
    pub instances: Vec<InstanceRow>,
}

/// The coverage of one instance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InstanceRow {
    pub id: String,
    /// The instance name, which a tenant controls.
    pub name: String,
    /// The worst effect among the findings of the instance and of its host.
    pub protection: Protection,
    /// The instance's own findings, worst first.
    pub findings: Vec<Finding>,
}

impl Counts {
    pub fn get(self, protection: Protection) -> usize {
        match protection {
            Protection::Protected => self.protected,
            Protection::Unverified => self.unverified,
            Protection::NeedsApproval => self.needs_approval,
            Protection::Unprotected => self.unprotected,
        }
    }

    /// Counts one host or instance under another protection.
    pub(super) fn shift(&mut self, from: Protection, to: Protection) {
        let count = self.get_mut(from);
        *count = count.saturating_sub(1);
        *self.get_mut(to) += 1;
    }

    fn get_mut(&mut self, protection: Protection) -> &mut usize {
        match protection {
            Protection::Protected => &mut self.protected,
            Protection::Unverified => &mut self.unverified,
            Protection::NeedsApproval => &mut self.needs_approval,
            Protection::Unprotected => &mut self.unprotected,
        }
    }
}

impl FromIterator<Protection> for Counts {
    fn from_iter<I: IntoIterator<Item = Protection>>(protections: I) -> Self {
        let mut counts = Counts::default();
        for protection in protections {
            *counts.get_mut(protection) += 1;
        }
        counts
    }
}

impl InstanceRow {
    pub(super) fn is_opted_out(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.reason == Reason::OptedOut)
    }
}

impl HostRow {
    /// Counts the host's instances by protection.
    pub fn counts(&self) -> Counts {
        self.instances
            .iter()
            .map(|instance| instance.protection)
            .collect()
    }

    /// The worst protection of the host and its instances.
    pub fn worst(&self) -> Protection {
        let protections = self.instances.iter().map(|instance| instance.protection);
        protections.fold(self.protection, Ord::max)
    }

    /// The reasons of the host and its instances, worst first, with the number of instances that each affects.
    pub fn reasons(&self) -> BTreeMap<Reason, usize> {
        // A finding about the host affects all its instances.
        let mut reasons: BTreeMap<Reason, usize> = self
            .findings
            .iter()
            .map(|finding| (finding.reason, self.instances.len()))
            .collect();
        for instance in &self.instances {
            let distinct: BTreeSet<Reason> = instance
                .findings
                .iter()
                .map(|finding| finding.reason)
                .collect();
            for reason in distinct {
                *reasons.entry(reason).or_default() += 1;
            }
        }
        reasons
    }
}
