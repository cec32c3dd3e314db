//! Combines the verdict, the grace period and the gates.

use super::case::Case;
use super::{gates, grace, verdict};
use crate::{Assessment, GateReport};

impl Case {
    /// Evaluates the verdict table and all gates.
    pub fn assess(&self) -> Assessment {
        let finding = verdict::find(self);
        let mut missing = Vec::new();
        if !self.decider.has_nova {
            missing.push("Nova's services and instances: no OpenStack credentials".to_owned());
        }
        if self.devices.levels.is_empty() {
            missing.push("power state: no fence device".to_owned());
        }
        if self.host.probes.is_empty() {
            missing.push("external probes: no observer probes this host".to_owned());
        }
        Assessment {
            mode: self.mode(),
            row: finding.row,
            verdict: finding.verdict,
            evidence: finding.evidence,
            grace: grace::grace(self, finding.verdict),
            gates: gates::check_all(self, finding.verdict),
            missing,
        }
    }
}

impl Assessment {
    /// Whether the host has failed and its grace period has ended.
    pub fn is_due(&self) -> bool {
        self.grace
            .as_ref()
            .is_some_and(|grace| grace.remaining_seconds == 0)
    }

    pub fn closed_gates(&self) -> impl Iterator<Item = &GateReport> {
        self.gates.iter().filter(|gate| !gate.is_open)
    }
}
