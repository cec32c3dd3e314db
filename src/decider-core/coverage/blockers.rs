//! Summarizes what would stop a failover now.
//!
//! The coverage report has a row for each host, with *findings* about what would hinder the recovery of its instances.
//! A [`Blocker`] sums up the findings with one reason over all hosts. Only the reasons listed below count. The others
//! concern single instances or an operator's deliberate choices.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::reasons::{Finding, Reason};
use super::rows::HostRow;
use crate::{Mode, name_list};

/// The reasons that concern the decider's access to the cloud.
const CLOUD_REASONS: [Reason; 2] = [Reason::MissingRight, Reason::RightUnverified];

/// The reasons that prevent fencing of individual hosts. A host without readings gets an alarm instead.
const HOST_REASONS: [Reason; 11] = [
    Reason::MasakariUnread,
    Reason::NoAgent,
    Reason::NoNovaService,
    Reason::AgentUntrusted,
    Reason::NoFenceDevice,
    Reason::WrongFenceDevice,
    Reason::FenceDeviceFailing,
    Reason::IdentityUnverified,
    Reason::OwnHost,
    Reason::NoTargetHost,
    Reason::PowerOffLimit,
];

/// The reasons that make a host's boot unsafe, so that it would have to stay off.
const SAFEGUARD_REASONS: [Reason; 2] = [Reason::AutostartPossible, Reason::MountNotRequired];

/// Something that would stop a failover now.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Blocker {
    /// A coverage reason, `openstack_unavailable` or `cloud_unlisted`.
    pub code: String,
    /// Whether the cause is the decider's access to OpenStack.
    pub is_of_cloud: bool,
    /// The description, which may quote names and errors from other systems.
    pub message: String,
    pub remedy: String,
}

impl Blocker {
    /// Returns the coverage reasons that count as blockers.
    pub fn reasons() -> impl Iterator<Item = Reason> {
        CLOUD_REASONS
            .into_iter()
            .chain(HOST_REASONS)
            .chain(SAFEGUARD_REASONS)
    }
}

/// Whether the reason is a blocker for a host in this mode. In `observe` there is no failover to stop, but the guests
/// of a host without an agent could be down unnoticed.
fn is_blocker(reason: Reason, mode: Mode) -> bool {
    if mode == Mode::Observe {
        reason == Reason::NoAgent
    } else {
        Blocker::reasons().any(|blocker| blocker == reason)
    }
}

/// Returns one blocker per reason, considering only hosts that have instances.
pub fn blockers<'a>(rows: impl IntoIterator<Item = &'a HostRow>) -> Vec<Blocker> {
    let mut by_reason: BTreeMap<Reason, AffectedHosts<'_>> = BTreeMap::new();
    for row in rows {
        if row.instances.is_empty() {
            continue;
        }
        let instance_findings = row.instances.iter().flat_map(|instance| &instance.findings);
        for finding in row.findings.iter().chain(instance_findings) {
            if !is_blocker(finding.reason, row.mode) {
                continue;
            }
            let affected = by_reason.entry(finding.reason).or_insert(AffectedHosts {
                first_finding: finding,
                hosts: Vec::new(),
            });
            // Several instances of one host can have the same reason, but the host is listed once.
            let is_listed = affected.hosts.last() == Some(&row.host.as_str());
            if !is_listed {
                affected.hosts.push(&row.host);
            }
        }
    }
    by_reason.values().map(AffectedHosts::to_blocker).collect()
}

/// The hosts that have findings with one reason.
struct AffectedHosts<'a> {
    /// The blocker quotes the message and remedy of this finding only, although those of other hosts may differ.
    first_finding: &'a Finding,
    hosts: Vec<&'a str>,
}

impl AffectedHosts<'_> {
    fn to_blocker(&self) -> Blocker {
        let finding = self.first_finding;
        let names = name_list(&self.hosts);
        let effect = if SAFEGUARD_REASONS.contains(&finding.reason) {
            "lack a safeguard"
        } else if finding.reason == Reason::NoAgent {
            "are not watched, so nobody would be told if they went down"
        } else {
            "would not be recovered"
        };
        Blocker {
            code: finding.reason.to_string(),
            is_of_cloud: CLOUD_REASONS.contains(&finding.reason),
            message: format!("instances on {names} {effect}: {}", finding.message),
            remedy: finding.remedy.clone(),
        }
    }
}
