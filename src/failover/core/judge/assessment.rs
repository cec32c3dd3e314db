//! Combines the verdict, the grace period and the gates.
//!
//! Pure: no I/O and no clock.

use super::case::Case;
use super::{gates, grace, verdict};
use crate::failover::core::{Assessment, GateReport};

impl Case {
    /// Evaluates the verdict table and all gates.
    pub fn assess(&self) -> Assessment {
        let verdict::Finding {
            row,
            verdict,
            evidence,
        } = verdict::find(self);
        let sources = [
            (
                self.decider.has_nova,
                "Nova's services and instances: no OpenStack credentials",
            ),
            (
                !self.devices.levels.is_empty(),
                "power state: no fence device",
            ),
            (
                !self.host.probes.is_empty(),
                "external probes: no observer probes this host",
            ),
        ];
        let missing = sources
            .into_iter()
            .filter(|(is_available, _)| !is_available);
        Assessment {
            mode: self.mode(),
            row,
            verdict,
            evidence,
            grace: grace::grace(self, verdict),
            gates: gates::check_all(self, verdict),
            missing: missing.map(|(_, fact)| fact.to_owned()).collect(),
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
