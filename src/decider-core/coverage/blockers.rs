//! Selects the findings that block a failover. Findings about single instances or an operator's deliberate choices are
//! not blockers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::reasons::{Finding, Reason};
use super::rows::HostRow;
use crate::{Mode, name_list};

/// The reasons that concern the decider's access to the cloud.
const CLOUD_REASONS: [Reason; 2] = [Reason::MissingRight, Reason::RightUnverified];

/// The reasons that prevent fencing of individual hosts.
const HOST_REASONS: [Reason; 10] = [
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
        CLOUD_REASONS.into_iter().chain(HOST_REASONS)
    }
}

/// Returns one blocker per reason, considering only hosts that have instances and are not in `observe` mode.
pub fn blockers(rows: &[HostRow]) -> Vec<Blocker> {
    // For each reason, its first finding and the hosts that have it.
    let mut by_reason: BTreeMap<Reason, (&Finding, Vec<&str>)> = BTreeMap::new();
    let is_acted_on = |row: &&HostRow| row.mode != Mode::Observe && !row.instances.is_empty();
    for row in rows.iter().filter(is_acted_on) {
        let findings = row.instances.iter().flat_map(|instance| &instance.findings);
        for finding in row.findings.iter().chain(findings) {
            if Blocker::reasons().any(|reason| reason == finding.reason) {
                let (_, hosts) = by_reason
                    .entry(finding.reason)
                    .or_insert((finding, Vec::new()));
                // Several instances of one host can have the same reason.
                if hosts.last() != Some(&row.host.as_str()) {
                    hosts.push(&row.host);
                }
            }
        }
    }
    let blocker = |(reason, (first, hosts)): (Reason, (&Finding, Vec<&str>))| {
        let names = name_list(&hosts);
        let why = &first.message;
        Blocker {
            code: reason.to_string(),
            is_of_cloud: CLOUD_REASONS.contains(&reason),
            message: format!("instances on {names} would not be recovered: {why}"),
            remedy: first.remedy.clone(),
        }
    };
    by_reason.into_iter().map(blocker).collect()
}
