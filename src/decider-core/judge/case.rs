//! Defines `Case`, the data about one host that the verdict table and the gates evaluate.
//!
//! A case is rebuilt in each step, and is stored with each journal entry, so that the decision can be reproduced.

use std::time::Duration;

use ha_model::{Name, UtcTime, is_same_host};
use serde::{Deserialize, Serialize};

use super::peers::Peers;
use crate::{
    Approval, Cause, Decider, Devices, FenceImpact, Heartbeat, History, Host, HostCrash,
    HostRecord, Listing, Mode, Pause, Policy, Power, ProbeResult, Service, ServiceReport, Storage,
    Timer, between, seconds,
};

/// Maximum age of the evidence on which an effect may be based.
pub(crate) const EVIDENCE_AGE_MAX: Duration = seconds(3);

/// The whole input of one assessment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Case {
    /// The time of the assessment.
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
    /// How long this leader has seen no sign of the host since its long grace period last started. A gap in the
    /// evidence, such as a database outage, pauses this count but does not restart it.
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<Pause>,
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
    /// Whether Placement shows no room for any guest that an evacuation would recover.
    #[serde(default)]
    pub lacks_room: bool,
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
    /// Whether the decider itself has forced down the host's Nova service for this incident.
    pub has_forced_down: bool,
    /// Whether an `off` may have been sent.
    #[serde(default)]
    pub has_sent_off: bool,
    pub found_off_at: Option<UtcTime>,
    /// Whether the host is being returned to service while a previous leader's last request may still be in flight.
    pub is_unsettled: bool,
    /// Whether the host has come back by itself, so that at most its guests are left to start.
    #[serde(default)]
    pub is_back_unfenced: bool,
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
    /// Whether the host sends no heartbeats, but went on running after its agent's last report.
    ///
    /// That is so if the agent was stopped, or if nova-compute still reported more than `stale_period` after the
    /// heartbeats ended. What the agent last said about the host may then be out of date.
    pub(crate) fn has_outlived_its_agent(&self) -> bool {
        let Some(silent_since) = self.host.silent_since() else {
            return false;
        };
        let nova_reported_long_after_silence = self.nova.report().is_some_and(|report| {
            let reported_no_earlier_than = report.after.sent_at;
            let ran_without_agent_for = between(silent_since, reported_no_earlier_than);
            ran_without_agent_for > self.stale_period()
        });
        self.host.is_agent_stopped || nova_reported_long_after_silence
    }

    pub(crate) fn timer(&self) -> Timer {
        Timer {
            now: self.at,
            continuous_since: self.decider.continuous_since,
        }
    }

    /// The host's mode. Masakari's hosts are only observed, except while the guests of one that has rebooted are
    /// started. The boot safeguards keep those down, and Nova lets nobody evacuate a host whose service is up.
    pub(crate) fn mode(&self) -> Mode {
        let is_service_up = self
            .service()
            .is_some_and(|service| service.is_up && !service.is_forced_down);
        if self.is_back_unfenced() && is_service_up && self.host.is_healthy() {
            self.cluster_mode()
        } else {
            self.policy.mode_for(&self.host, self.service())
        }
    }

    pub(crate) fn is_back_unfenced(&self) -> bool {
        let incident = self.incident.as_ref();
        incident.is_some_and(|incident| incident.is_back_unfenced)
    }

    /// The mode of the host's cluster, whether or not Masakari manages the host.
    pub(crate) fn cluster_mode(&self) -> Mode {
        self.policy.mode_of(&self.host.cluster)
    }

    fn service(&self) -> Option<&Service> {
        self.nova.history.as_ref().map(|history| &history.service)
    }

    /// The enabled failover segment through which Masakari manages the host.
    pub(crate) fn masakari_segment(&self) -> Option<&str> {
        self.service()?.masakari_segment()
    }

    /// Says that the host is left to Masakari; None if it is not.
    pub(crate) fn describe_masakari(&self) -> Option<String> {
        let segment = Name(self.masakari_segment()?);
        Some(format!(
            "Masakari manages the host in its segment {segment}, so it is only observed"
        ))
    }

    /// Says why a host that is in `observe` mode is so.
    pub(crate) fn describe_observation(&self) -> String {
        self.describe_masakari()
            .unwrap_or_else(|| "the cluster is in observe mode".to_owned())
    }

    /// Whether this decider runs on the host that is being assessed.
    pub(crate) fn is_own_host(&self) -> bool {
        is_same_host(&self.decider.host, &self.name)
    }

    /// Returns who or what has approved the fence, as a phrase that follows "approved by"; None without approval.
    ///
    /// There are three sources, in this order: an operator's approval that is valid now, a power-off that this incident
    /// has already carried out, and a duplicate (a guest that may run here although it belongs on another host).
    pub(crate) fn approver(&self) -> Option<&str> {
        let incident = self.incident.as_ref()?;
        // An approval is valid from when it was given until it expires, or a pause begins.
        if let Some(approval) = &incident.approval
            && (approval.at..approval.until).contains(&self.at)
            && self
                .pause
                .as_ref()
                .is_none_or(|pause| pause.at < approval.at)
        {
            return Some(&approval.by);
        }
        // Once the decider has switched the host off, only completing the fence gets its guests running again.
        let is_off_after_our_request =
            incident.has_sent_off && self.power == Some(Power::Off) && !self.host.responds();
        if is_off_after_our_request {
            return Some("the earlier power-off");
        }
        if !self.do_duplicates_replace_approval() {
            return None;
        }
        if self.has_evacuated_guests() {
            Some("an evacuation in Nova")
        } else {
            Some("a second copy of a guest")
        }
    }

    /// Two copies of a guest may write to one disk, so a duplicate allows a fence without waiting for an operator,
    /// except in `approve` mode. A host that still responds is not fenced on suspicion: the second copy must have been
    /// seen.
    fn do_duplicates_replace_approval(&self) -> bool {
        if !self.has_duplicates() || self.mode() == Mode::Approve {
            return false;
        }
        self.has_second_copy() || !self.host.responds()
    }

    /// Whether the host runs guests that belong on another host, or may do so.
    pub(crate) fn has_duplicates(&self) -> bool {
        self.describe_duplicates().is_some()
    }

    /// Returns a sentence for messages that says why the host may run guests that belong elsewhere; None if there is no
    /// such guest.
    pub(crate) fn describe_duplicates(&self) -> Option<&'static str> {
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

    /// Whether the host may still be working, because nothing proves otherwise. Proof would be a BMC that reports off,
    /// or Ceph and Nova both showing that the host is gone. Only the fence of a host that may be working counts against
    /// the hourly limit of power-offs.
    pub(crate) fn may_be_working(&self) -> bool {
        self.power != Some(Power::Off) && !self.is_gone
    }

    /// Whether powering this host off would exceed the decider's hourly limit. The limit applies only to a host that
    /// may be working, and a host that is already counted does not count a second time.
    pub(crate) fn exceeds_power_off_limit(&self) -> bool {
        let is_already_counted = self.decider.powered_off.contains(&self.name)
            || self.decider.fenced_copies.contains(&self.name);
        let is_limit_reached = self.hourly_count() >= self.policy.power_offs_per_hour as usize;
        self.may_be_working() && !is_already_counted && is_limit_reached
    }

    /// How many hosts are in the hourly count to which this host's fence would be added.
    pub(crate) fn hourly_count(&self) -> usize {
        if self.has_second_copy() {
            self.decider.fenced_copies.len()
        } else {
            self.decider.powered_off.len()
        }
    }

    /// The broker that is known to have the host's queue, if the decider still has a login for it.
    pub(crate) fn verified_broker(&self) -> Option<&String> {
        let broker = self.record.broker.as_ref();
        broker.filter(|broker| self.decider.brokers.contains(broker))
    }

    /// The number of observers (other hosts that ping this one) that must find the host unreachable; at least one.
    pub(crate) fn observers_required(&self) -> usize {
        self.peers.observers_required.max(1)
    }

    /// Whether too few observers confirm that the host is unreachable, only because the other observers are silent
    /// themselves.
    ///
    /// For example, two observers are required and a rack loses power together with one of them. The remaining observer
    /// confirms the failure, and the silent one can neither confirm nor contradict it. At least one observer must
    /// confirm.
    pub(crate) fn has_lost_an_observer(&self) -> bool {
        let confirming = self.unreachable_since().len();
        let required = self.observers_required();
        let some_but_too_few_confirm = (1..required).contains(&confirming);
        let silent_ones_fill_the_gap = confirming + self.peers.observers_silent >= required;
        some_but_too_few_confirm && silent_ones_fill_the_gap
    }

    /// When the host's current failure began: when its heartbeats stopped or, if they still arrive, when it lost its
    /// storage. None if neither has happened, or if its readings are unusable.
    pub(crate) fn failure_began_at(&self) -> Option<UtcTime> {
        match (&self.host.heartbeat, self.host.storage) {
            (Heartbeat::Silent { since }, _) => Some(*since),
            // If the host has lost several backends, `lost_since` is for the one with the strongest evidence.
            (Heartbeat::Alive, Storage::Lost { since, .. }) => {
                self.peers.lost_since.or(Some(since))
            }
            _ => None,
        }
    }

    /// Whether the host has lost a storage service or path, and a witness (another host that reaches it) gained access
    /// only after that loss.
    ///
    /// For example, an NFS server restarts and its clients reconnect one by one. The last client then looks like a host
    /// that has failed alone, although it is about to recover too.
    pub(crate) fn is_recovering_late(&self) -> bool {
        let Storage::Lost { since: lost_at, .. } = self.host.storage else {
            return false;
        };
        let has_lost_service_or_path = !self.host.lost_storage.is_empty();
        let witnesses = &self.peers.witnesses;
        let has_witness_with_later_access = witnesses.iter().any(|witness| witness.since > lost_at);
        has_lost_service_or_path && has_witness_with_later_access
    }

    /// Returns the power levels (fence devices) that may be used, in order: first the level that a drill tests, then
    /// the verified levels.
    pub(crate) fn levels(&self) -> impl Iterator<Item = &String> {
        let drilled = self
            .incident
            .as_ref()
            .and_then(|incident| incident.drill_level.as_ref());
        // A drill may use a level that is not verified yet, but none that is known to be wrong.
        let usable_drilled = drilled
            .filter(|level| !self.record.is_wrong(level) && !self.devices.is_storage_level(level));
        let other_verified = self.devices.levels.iter().filter(move |level| {
            Some(*level) != drilled && self.record.is_verified(level, &self.host)
        });
        usable_drilled.into_iter().chain(other_verified)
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

    /// Returns the last times at which the host may still have been running, according to each source: its last ping
    /// reply, its last report to Nova, and when the first two observers found it unreachable. The grace period of a
    /// dead host counts from the most recent of them.
    pub(crate) fn last_signs(&self) -> Vec<UtcTime> {
        let mut signs = self.unreachable_since();
        // No more than two observers are ever required, so a slower third one must not delay the fence.
        signs.truncate(2);
        signs.extend(self.answered_at);
        signs.extend(self.nova.report().map(|report| report.after.sent_at));
        signs
    }

    /// How long the host's Nova service is known to have made no report; None if Nova has not listed the service.
    ///
    /// The decider sees reports only by listing Nova's services. If it saw the last report 40 s ago and requested the
    /// latest listing 5 s ago, the result is 35 s, because the service may have reported in those last 5 s.
    pub(crate) fn time_without_nova_report(&self) -> Option<Duration> {
        let history = self.nova.history.as_ref()?;
        let listing = self.nova.listing?;
        let listing_age = self.timer().age(listing.sent_at);
        let no_report_seen_for = self.timer().observed_for(history.still_since);
        Some(no_report_seen_for.saturating_sub(listing_age))
    }

    /// Whether the host's Nova service has not reported for `period`, and the fault lies with the host.
    ///
    /// Reports also stop when Nova's control plane fails, for example its message broker. A silent service therefore
    /// counts only if another host's service keeps reporting.
    pub(crate) fn is_service_stale(&self, period: Duration) -> bool {
        let has_stopped_reporting = self
            .time_without_nova_report()
            .is_some_and(|no_report_for| no_report_for >= period);
        // After an outage of all services, they reconnect one by one. This service gets a full `period` from when the
        // first of them reported again.
        let has_had_time_to_reconnect = self
            .nova
            .resumed_at
            .is_none_or(|resumed_at| self.timer().age(resumed_at) >= period);
        has_stopped_reporting && has_had_time_to_reconnect && self.does_other_service_report()
    }

    /// Whether another host's Nova service has reported since this one fell silent, and has not stopped since.
    fn does_other_service_report(&self) -> bool {
        let nova = &self.nova;
        let (Some(history), Some(listing), Some(other_report)) =
            (&nova.history, nova.listing, nova.other_report)
        else {
            return false;
        };
        // A report's exact time is unknown. It lies between the last listing without it and the first one with it.
        let other_reported_no_earlier_than = other_report.after.at;
        let silence_began_at = history.still_since.min(listing.at);
        let has_reported_during_silence = other_reported_no_earlier_than >= silence_began_at;

        let other_silent_for = between(other_report.seen_at, listing.at);
        let still_reports = other_silent_for <= 2 * self.report_interval();
        has_reported_during_silence && still_reports
    }

    pub(crate) fn report_interval(&self) -> Duration {
        self.policy.report_interval_of(&self.host)
    }

    /// How long a Nova service must be silent to count as stopped.
    pub(crate) fn stale_period(&self) -> Duration {
        3 * self.report_interval()
    }

    /// Returns why this decider must not act on the host at all, whatever state the host is in; None if it may act.
    ///
    /// It must not act if it is not the leader, if a request of the previous leader may still arrive while the host is
    /// being returned to service, or if its own evidence is older than `EVIDENCE_AGE_MAX`.
    pub(crate) fn reason_not_to_act(&self) -> Option<Cause> {
        let incident = self.incident.as_ref();
        let is_unsettled = incident.is_some_and(|incident| incident.is_unsettled);
        if self.decider.lease.is_none() {
            Some(Cause::NoLease)
        } else if is_unsettled {
            Some(Cause::Unsettled)
        } else if self.timer().age(self.decider.read_at) > EVIDENCE_AGE_MAX {
            Some(Cause::StaleEvidence)
        } else if self.service().is_some_and(Service::is_masakari_unread) {
            Some(Cause::MasakariUnread)
        } else {
            None
        }
    }
}

/// What the client sessions on Ceph's monitors show about a host that is down. A running guest with a Ceph disk keeps a
/// session open, so a session that has ended is evidence that the guest has stopped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CephClients {
    /// Ceph cannot tell, or the readings are in doubt.
    #[default]
    Unknown,
    /// The sessions would not have timed out yet.
    Awaited,
    /// A monitor shows a session from one of the host's addresses.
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
