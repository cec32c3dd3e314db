//! Defines `Case`, the data about one host that the verdict table and the gates evaluate.

use std::time::Duration;

use ha_model::{UtcTime, is_same_host};
use serde::{Deserialize, Serialize};

use super::census::Peers;
use crate::{
    Approval, Cause, Decider, Devices, FenceImpact, Heartbeat, History, Host, HostCrash,
    HostRecord, Listing, Mode, Policy, Power, ProbeResult, ServiceReport, Storage, Timer, between,
    seconds,
};

/// Maximum age of the evidence on which an effect may be based.
pub(crate) const EVIDENCE_AGE_MAX: Duration = seconds(3);

/// The whole input of one assessment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Case {
    pub at: UtcTime,
    pub policy: Policy,
    pub decider: Decider,
    pub name: String,
    pub host: Host,
    pub devices: Devices,
    pub record: HostRecord,
    pub peers: Peers,
    pub nova: NovaView,
    /// The latest power state that the host's first verified fence level reported.
    pub power: Option<Power>,
    /// When the power of the silent host returned.
    pub powered_at: Option<UtcTime>,
    /// A crash that the host's verified BMC has recorded since its last check.
    pub crash: Option<HostCrash>,
    /// When the host last answered a ping, if that was during the current failure.
    pub answered_at: Option<UtcTime>,
    /// How long this leader has seen no sign of the host since its long grace period last started. A gap in the evidence
    /// does not count, but does not restart it.
    #[serde(default)]
    pub unreachable_for: Duration,
    /// The instances that fencing would recover or stop; None until a survey has succeeded.
    #[serde(rename = "stakes")]
    pub impact: Option<FenceImpact>,
    /// The number of guests that are proven to run here and on another host, while Nova has them elsewhere.
    #[serde(default)]
    pub misplaced: usize,
    #[serde(default)]
    pub ceph_clients: CephClients,
    /// Whether both Ceph and Nova show that the host is gone: it has no session, and its service has stopped reporting.
    /// Neither answer comes from the database.
    #[serde(default)]
    pub is_gone: bool,
    pub kdump: KdumpWait,
    /// When the host's cluster entered `auto` mode.
    pub auto_since: Option<UtcTime>,
    pub incident: Option<IncidentView>,
}

/// The host's state according to Nova's service list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NovaView {
    pub listing: Option<Listing>,
    /// Why the latest listing or survey failed.
    pub error: Option<String>,
    pub history: Option<History>,
    /// The latest report of another host's service.
    pub other_report: Option<ServiceReport>,
    /// When Nova services resumed reporting after an outage that affected all services.
    pub resumed_at: Option<UtcTime>,
    /// The number of other hosts that are up and enabled.
    pub targets: usize,
    /// The number of reserved hosts that a failover could enable.
    #[serde(default)]
    pub reserves: usize,
}

/// The state of the wait for a kdump notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KdumpWait {
    /// No notice is expected, none arrived, or the notices have stopped.
    Over,
    Listening,
    /// Notices have been arriving since this time.
    Dumping(UtcTime),
}

/// The parts of an incident that the gates use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentView {
    pub id: u64,
    pub failed_at: UtcTime,
    pub approval: Option<Approval>,
    pub has_forced_down: bool,
    /// Whether an `off` may have been sent.
    #[serde(default)]
    pub has_sent_off: bool,
    pub found_off_at: Option<UtcTime>,
    /// Whether the host is being returned to service while a previous leader's last request may still be in flight.
    pub is_unsettled: bool,
    /// The fence level that a drill tests.
    pub drill_level: Option<String>,
}

impl NovaView {
    /// The latest report of the host's service.
    pub(crate) fn report(&self) -> Option<ServiceReport> {
        self.history.as_ref()?.report
    }
}

impl Case {
    /// Whether the host is silent but went on running after its agent's last report.
    pub(crate) fn has_outlived_its_agent(&self) -> bool {
        let Some(silent_since) = self.host.silent_since() else {
            return false;
        };
        let has_reported_long_after = self.nova.report().is_some_and(|report| {
            between(silent_since, report.after.sent_at) > self.stale_period()
        });
        self.host.is_agent_stopped || has_reported_long_after
    }

    pub(crate) fn timer(&self) -> Timer {
        Timer {
            now: self.at,
            continuous_since: self.decider.continuous_since,
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.policy.mode_of(&self.host.cluster)
    }

    pub(crate) fn is_own_host(&self) -> bool {
        is_same_host(&self.decider.host, &self.name)
    }

    /// Returns who approved the fence. A duplicate counts as approval, except in `approve` mode. For a host that
    /// responds, it does so only once the second copy has been seen.
    pub(crate) fn approver(&self) -> Option<&str> {
        let incident = self.incident.as_ref()?;
        if let Some(approval) = &incident.approval
            && (approval.at..approval.until).contains(&self.at)
        {
            return Some(&approval.by);
        }
        // Once the decider has switched the host off, only completing the fence gets its guests running again.
        let is_switched_off =
            incident.has_sent_off && self.power == Some(Power::Off) && !self.host.responds();
        if is_switched_off {
            return Some("the earlier power-off");
        }
        if !self.has_duplicates() || self.mode() == Mode::Approve {
            return None;
        }
        if self.host.responds() && !self.has_second_copy() {
            return None;
        }
        if self.has_evacuated_guests() {
            Some("an evacuation in Nova")
        } else {
            Some("a second copy of a guest")
        }
    }

    /// Whether the host runs guests that belong on another host, or may do so.
    pub(crate) fn has_duplicates(&self) -> bool {
        self.duplication().is_some()
    }

    /// Describes the host's duplicates, if it has any.
    pub(crate) fn duplication(&self) -> Option<&'static str> {
        if self.has_evacuated_guests() {
            Some("Nova has evacuated guests that may still run on the host")
        } else if self.misplaced > 0 {
            Some("the host runs a second copy of another host's guest")
        } else {
            None
        }
    }

    /// Whether Nova has evacuated, or is evacuating, a guest that this host's agent last reported as active. That does
    /// not count while the host is in maintenance, or has announced a reboot or a power-off.
    fn has_evacuated_guests(&self) -> bool {
        self.host.excuse.is_none() && self.impact.is_some_and(|impact| impact.duplicates > 0)
    }

    /// Whether another host reports a guest as active that this host runs, or may still run.
    pub(crate) fn has_second_copy(&self) -> bool {
        self.misplaced > 0 || self.impact.is_some_and(|impact| impact.second_copies > 0)
    }

    /// Whether the host may be working: neither its BMC shows it off, nor Ceph and Nova show it gone. The fence of such
    /// a host counts against the hourly limit.
    pub(crate) fn may_be_working(&self) -> bool {
        self.power != Some(Power::Off) && !self.is_gone
    }

    /// Whether the host may be working and this decider has reached its hourly limit of power-offs.
    pub(crate) fn exceeds_power_off_limit(&self) -> bool {
        let hosts = &self.decider.powered_off;
        self.may_be_working()
            && !hosts.contains(&self.name)
            && hosts.len() >= self.policy.power_offs_per_hour as usize
    }

    pub(crate) fn observers_required(&self) -> usize {
        self.peers.observers_required.max(1)
    }

    /// Whether the host is short of observers that report it unreachable, and silent observers account for the
    /// shortfall.
    pub(crate) fn has_lost_an_observer(&self) -> bool {
        let confirming = self.unreachable_since().len();
        let required = self.observers_required();
        (1..required).contains(&confirming) && confirming + self.peers.observers_silent >= required
    }

    /// When the host's current failure began.
    pub(crate) fn trouble_since(&self) -> Option<UtcTime> {
        match (&self.host.heartbeat, self.host.storage) {
            (Heartbeat::Silent { since }, _) => Some(*since),
            (Heartbeat::Alive, Storage::Lost { since, .. }) => {
                self.peers.lost_since.or(Some(since))
            }
            _ => None,
        }
    }

    /// Whether the host has lost a storage service or path, and a witness regained access only after that loss. If so,
    /// the host may just be the last to recover from a shared outage.
    pub(crate) fn is_recovering_late(&self) -> bool {
        let Storage::Lost { since, .. } = self.host.storage else {
            return false;
        };
        !self.host.lost_storage.is_empty()
            && self
                .peers
                .witnesses
                .iter()
                .any(|witness| witness.since > since)
    }

    /// Returns the usable power levels in order: first the level that a drill tests, then the verified levels.
    pub(crate) fn levels(&self) -> impl Iterator<Item = &String> {
        let drilled = self
            .incident
            .as_ref()
            .and_then(|incident| incident.drill_level.as_ref());
        // A drill may use a level that is not verified yet, but none that is known to be wrong.
        let first = drilled
            .filter(|level| !self.record.is_wrong(level) && !self.devices.is_storage_level(level));
        let others = self.devices.levels.iter().filter(move |level| {
            Some(*level) != drilled && self.record.is_verified(level, &self.host)
        });
        first.into_iter().chain(others)
    }

    /// Returns the time at which each observer first found the host unreachable, earliest first.
    pub(crate) fn unreachable_since(&self) -> Vec<UtcTime> {
        let mut times = Vec::new();
        for probe in &self.host.probes {
            if let ProbeResult::Down { since, .. } = probe.result {
                times.push(since);
            }
        }
        times.sort();
        times
    }

    /// Returns the times that restart a dead host's grace period. These are the host's last ping reply, its last report
    /// to Nova, and the times at which the first two observers found it unreachable.
    pub(crate) fn last_signs(&self) -> Vec<UtcTime> {
        let mut signs = self.unreachable_since();
        signs.truncate(2);
        signs.extend(self.answered_at);
        signs.extend(self.nova.report().map(|report| report.after.sent_at));
        signs
    }

    /// How long Nova's service listings have shown no new report from the host's service.
    pub(crate) fn service_still_for(&self) -> Option<Duration> {
        let history = self.nova.history.as_ref()?;
        let listing = self.nova.listing?;
        // The service may have reported since the listing was requested, so that time does not count.
        let listing_age = self.timer().age(listing.sent_at);
        let still_for = self.timer().held(history.still_since);
        Some(still_for.saturating_sub(listing_age))
    }

    /// Whether the host's Nova service has not reported for `period`, while another host's service keeps reporting.
    pub(crate) fn is_service_stale(&self, period: Duration) -> bool {
        let nova = &self.nova;
        let (Some(history), Some(listing), Some(other)) =
            (&nova.history, nova.listing, nova.other_report)
        else {
            return false;
        };
        let has_stopped_reporting = self
            .service_still_for()
            .is_some_and(|still| still >= period);
        // Services reconnect one by one after an outage of the message broker.
        let has_had_time_to_reconnect = nova
            .resumed_at
            .is_none_or(|at| self.timer().age(at) >= period);
        // If no other service reports either, the fault may be in the control plane.
        let other_has_reported_since = other.after.at >= history.still_since.min(listing.at);
        let other_still_reports =
            between(other.seen_at, listing.at) <= 2 * self.policy.nova_report_interval;
        let is_control_plane_working = other_has_reported_since && other_still_reports;
        has_stopped_reporting && has_had_time_to_reconnect && is_control_plane_working
    }

    /// How long a Nova service must be silent to count as stopped.
    pub(crate) fn stale_period(&self) -> Duration {
        3 * self.policy.nova_report_interval
    }

    /// Returns the cause that prevents any action on this host, regardless of the host's state.
    pub(crate) fn inability(&self) -> Option<Cause> {
        if self.decider.lease.is_none() {
            Some(Cause::NoLease)
        } else if self
            .incident
            .as_ref()
            .is_some_and(|incident| incident.is_unsettled)
        {
            Some(Cause::Unsettled)
        } else if self.timer().age(self.decider.read_at) > EVIDENCE_AGE_MAX {
            Some(Cause::StaleEvidence)
        } else {
            None
        }
    }
}

/// What the monitors' sessions show about a host that is down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CephClients {
    /// Ceph cannot tell, or the readings are in doubt.
    #[default]
    Unknown,
    /// The sessions would not have timed out yet.
    Awaited,
    Connected,
    /// The host has no session, but it ran no guest, or one that works without a session.
    Absent,
    /// The host has no session, and each of its guests had one.
    Gone,
}

impl CephClients {
    pub(crate) fn has_no_session(self) -> bool {
        matches!(self, CephClients::Absent | CephClients::Gone)
    }

    /// Describes the finding as an addition to a gate's detail.
    pub(crate) fn remark(self) -> &'static str {
        match self {
            CephClients::Unknown => "",
            CephClients::Awaited => "; waiting for its Ceph sessions to end",
            CephClients::Connected => "; it still has Ceph sessions",
            CephClients::Absent => "; it has no Ceph session, but may work without one",
            CephClients::Gone => "; its Ceph sessions have ended",
        }
    }
}
