//! Lists the diagnostic checks that concern failover.
//!
//! Pure: no I/O and no clock.

use crate::failover::core::coverage::Reason;
use crate::model::closed_list;
use crate::operator::doctor::{About, Check};

closed_list! {
    /// A check of the decider or its dependencies. Each variant's string is the `subject` of its findings.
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
        CephLocks = "Ceph locks";
        Accounts = "database accounts";
    }
}

impl FailoverCheck {
    /// Starts a finding. For compatibility with released versions, the finding belongs to the check `host`. Scripts
    /// identify it by its subject.
    pub(super) fn about(self) -> About<'static> {
        Check::Host.about(self.as_str())
    }

    /// Starts a finding about a cloud-wide gap in coverage.
    pub(super) fn about_reason(reason: Reason) -> About<'static> {
        Check::Host.about(reason.as_str())
    }
}
