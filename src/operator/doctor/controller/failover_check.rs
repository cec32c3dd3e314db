//! Lists the checks of failover.
//!
//! Pure: no I/O and no clock.

use crate::failover::core::coverage::Reason;
use crate::model::closed_list;
use crate::operator::doctor::{About, Check};

closed_list! {
    /// A check of the decider or of what it depends on, with the subject of its findings.
    pub(super) FailoverCheck {
        Decider = "decider";
        Blockers = "failover";
        StopFile = "stop file";
        Autostart = "autostart";
        Incidents = "incidents";
        Coverage = "coverage";
        Rights = "rights";
        FenceDevices = "fence devices";
        FenceDevicesFile = "fence devices file";
        FenceAgents = "fence agents";
    }
}

impl FailoverCheck {
    /// Starts a finding. Released reports list these under the check `host`, and scripts select them by subject.
    pub(super) fn about(self) -> About<'static> {
        Check::Host.about(self.as_str())
    }

    /// Starts a finding about a cloud-wide gap in coverage.
    pub(super) fn about_reason(reason: Reason) -> About<'static> {
        Check::Host.about(reason.as_str())
    }
}
