//! Defines the state that survives a restart. The database holds these types as JSON, so a new field needs a default.
//!
//! A step's records are committed before its actions run, and the decider may crash in between. That is why many fields
//! say that a request "may have been" sent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ha_model::UtcTime;
use serde::{Deserialize, Serialize};

use super::audit::StoredExcuse;
use super::bmc_log::LogMark;
use super::boot_risk::{BootRisk, RiskKind};
use super::causes::Cause;
use super::cloud::{Crash, Guest};
use super::queue::Departure;
use super::states::{Ending, Goal, Hold, InstanceState, NeedCode, OffCause, Phase, Verdict};
use super::timer::Timer;
use super::waits::LIMIT_PERIOD;

/// The number of quick retries of a refused, unsent or failed request. An operator is notified after them.
pub(crate) const RETRIES_MAX: u32 = 3;

/// Everything that a new leader loads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stored {
    pub fleet: FleetRecord,
    pub hosts: BTreeMap<String, HostRecord>,
    /// The open incidents by host, except for alarms.
    pub incidents: BTreeMap<String, Incident>,
    /// The open [alarms](Incident::is_alarm) by host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alarms: BTreeMap<String, Incident>,
}

/// A changed record, to be committed before the step's actions run.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Write {
    Fleet(Box<FleetRecord>),
    Host(String, Box<HostRecord>),
    Incident(Box<Incident>),
}

impl Stored {
    /// Applies a write to this in-memory copy, with the same result as in the database.
    pub fn apply(&mut self, write: Write) {
        match write {
            Write::Fleet(fleet) => self.fleet = *fleet,
            Write::Host(host, record) => {
                self.hosts.insert(host, *record);
            }
            Write::Incident(incident) => self.apply_incident(*incident),
        }
    }

    /// All open incidents, including alarms.
    pub fn open_incidents(&self) -> impl Iterator<Item = &Incident> {
        self.incidents.values().chain(self.alarms.values())
    }

    fn apply_incident(&mut self, incident: Incident) {
        // An alarm becomes the incident that its host gets next.
        let alarm = self.alarms.get(&incident.host);
        if alarm.is_some_and(|alarm| alarm.id == incident.id) {
            self.alarms.remove(&incident.host);
        }
        let open = if incident.is_alarm() {
            &mut self.alarms
        } else {
            &mut self.incidents
        };
        if incident.closed.is_some() {
            open.remove(&incident.host);
        } else {
            open.insert(incident.host.clone(), incident);
        }
    }
}

/// The persistent state of the whole fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct FleetRecord {
    /// The ID of the newest incident.
    pub last_incident: u64,
    /// When each cluster entered `auto` mode.
    pub auto_since: BTreeMap<String, UtcTime>,
    /// The times of recent evacuation requests, by instance and incident ID.
    pub evacuations: BTreeMap<String, BTreeMap<u64, UtcTime>>,
    /// When each host that counts against the hourly limit was fenced, so that a new leader continues the count.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub power_offs: BTreeMap<String, UtcTime>,
    pub outages: Outages,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause: Option<Pause>,
    /// When the instances were first audited. Those that were down before are listed once, and raise no alarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_audit_at: Option<UtcTime>,
    /// By instance.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub excuses: BTreeMap<String, StoredExcuse>,
}

/// An operator's order to switch no host off or on for a while.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pause {
    pub by: String,
    pub reason: String,
    pub at: UtcTime,
    pub until: UtcTime,
}

/// What is known of the outages that several hosts share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Outages {
    /// The outages that have ended recently, each as its start time and its host, earliest first. They show whether a
    /// host that is still down failed at the same time as another.
    pub ended: Vec<(UtcTime, String)>,
    /// When the last of them ended.
    pub returned_at: Option<UtcTime>,
    /// The start and end time of each recently ended outage, unless it lies entirely within another. They show when a
    /// host last came back from the outage that another is still in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub returns: Vec<(UtcTime, UtcTime)>,
    /// When most hosts were last down or newly booted at once.
    pub widespread_at: Option<UtcTime>,
}

/// The state of a host that persists between incidents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRecord {
    /// The fence levels that are known to control this host, by ID.
    pub verified: BTreeMap<String, Verification>,
    /// When the host's fence devices were last checked.
    pub checked_at: Option<UtcTime>,
    /// The levels and system UUID that the last device check covered. If they change, a new check is due.
    pub checked: Vec<String>,
    /// The problems that the last device check found, by level ID.
    pub device_problems: BTreeMap<String, DeviceProblem>,
    /// The host's fences in the last 24 hours.
    pub fences: Vec<PastFence>,
    /// Whether the host's last incident was abandoned. No new incident opens until the host has been healthy.
    pub is_abandoned: bool,
    /// The guest crashes on this host that were handled within the last hour.
    pub crashes: Vec<PastCrash>,
    /// Why each power level that was too slow in the last device check was so, by level ID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slow_levels: BTreeMap<String, String>,
    /// The ID of the latest boot that has been handled, meaning that the guests to restart after it are known.
    pub boot_id: Option<String>,
    /// When the agent first listed the guests that were stopped after that boot. It is not the time of their stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relisted_at: Option<UtcTime>,
    /// By level, a system UUID that the BMC reports and that matches no known host.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unrelated_uuids: BTreeMap<String, String>,
    /// The monitors of the storage level's cluster at its last successful check.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ceph_monitors: BTreeSet<SocketAddr>,
    /// That cluster's fsid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceph_fsid: Option<String>,
    /// Whether the last successful check of the storage level found that the host has guests on the Ceph cluster, but
    /// no client at the addresses that the level would block. A blocklist of those addresses would miss the guests.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unlisted_clients: bool,
    /// The ID of the host's latest boot in which a Ceph monitor had a session at the addresses that the storage level
    /// would block. The later absence of sessions proves something only for that boot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ceph_client_boot: Option<String>,
    /// The address of a Ceph metadata server on the host. It is stored because Ceph drops a dead metadata server from
    /// its map before the host is fenced, so it could not be looked up then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata_server: Option<IpAddr>,
    /// The reported addresses that another host has too, and from which this one does not reach the monitors.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_addresses: BTreeSet<IpAddr>,
    /// The end of the BMC's log at the last device check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_mark: Option<Box<LogMark>>,
    /// The broker on which the host's queue was last found while its nova-compute was running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker: Option<String>,
    /// Why the last search for that queue has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_problem: Option<String>,
    /// When an operator last ended a drain of the host while it was degraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_declined_at: Option<UtcTime>,
    /// Whether the decider may have started a maintenance that it has not ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_maintenance: bool,
    /// The crashed guests that have yet to run again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ledger: Ledger,
}

impl HostRecord {
    /// Whether something remains to be done even without an incident.
    pub(crate) fn has_work(&self) -> bool {
        self.has_maintenance || !self.ledger.is_empty()
    }

    pub(crate) fn is_fenced_or_abandoned(&self) -> bool {
        self.is_abandoned || !self.fences.is_empty()
    }

    pub(crate) fn has_handled(&self, crash: &Crash) -> bool {
        self.crashes
            .iter()
            .any(|past| past.instance == crash.instance && past.at == crash.at)
    }

    /// How often the guest was restarted within the last hour.
    pub(crate) fn restarts(&self, instance: &str, timer: Timer) -> usize {
        self.crashes
            .iter()
            .filter(|past| past.instance == instance && past.is_restarted)
            .filter(|restart| timer.is_within(restart.at, LIMIT_PERIOD))
            .count()
    }

    /// Records a crash, so that it is not handled twice.
    pub(crate) fn note_crash(&mut self, instance: &str, at: UtcTime, timer: Timer) {
        let crash = PastCrash {
            instance: instance.to_owned(),
            at,
            is_restarted: false,
        };
        self.add_past_crash(crash, timer);
    }

    /// Records a restart, which counts against the hourly limit.
    pub(crate) fn note_restart(&mut self, instance: &str, timer: Timer) {
        let restart = PastCrash {
            instance: instance.to_owned(),
            at: timer.now,
            is_restarted: true,
        };
        self.add_past_crash(restart, timer);
    }

    /// Adds a record, and drops those older than `LIMIT_PERIOD`.
    fn add_past_crash(&mut self, crash: PastCrash, timer: Timer) {
        self.crashes
            .retain(|past| timer.is_within(past.at, LIMIT_PERIOD));
        self.crashes.push(crash);
    }
}

/// What should become of each guest, by instance UUID.
pub type Ledger = BTreeMap<String, Entry>;

/// What should become of one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    pub goal: Goal,
    pub since: UtcTime,
    /// When the guest was last started for this goal, by a request or by its evacuation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<UtcTime>,
    /// The start of the guest's latest run that had I/O errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub io_error_at: Option<UtcTime>,
    /// Whether a crash of the guest, and not of its host, has led to this goal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_crash: bool,
    /// Whether an operator has allowed one more start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_approved: bool,
    /// Whether the guest has reached [`Goal::Done`] although its ports or volumes were not checked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unchecked: bool,
    /// What keeps a crashed guest from being restarted. Its alarm quotes this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

impl Entry {
    pub fn new(goal: Goal, since: UtcTime) -> Entry {
        Entry {
            goal,
            since,
            ..Entry::default()
        }
    }

    /// The entry of a guest that has crashed, and is to be started again.
    pub(crate) fn crashed(since: UtcTime) -> Entry {
        Entry {
            is_crash: true,
            ..Entry::new(Goal::Start, since)
        }
    }

    /// Changes the goal. A new goal also resets all other fields, since they describe the progress of the old one.
    pub(crate) fn set(&mut self, goal: Goal, now: UtcTime) {
        if goal != self.goal {
            *self = Entry::new(goal, now);
        }
    }

    pub(crate) fn should_run(&self) -> bool {
        matches!(self.goal, Goal::Running | Goal::Start)
    }

    /// Whether the guest has to be started or stopped.
    pub(crate) fn needs_start_or_stop(&self) -> bool {
        matches!(self.goal, Goal::Start | Goal::Stop)
    }
}

/// A crash of a guest that the decider has noticed, or a restart after one. These records keep a crash from being
/// handled twice, and are counted for the hourly limit on restarts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PastCrash {
    pub instance: String,
    pub at: UtcTime,
    pub is_restarted: bool,
}

/// How a fence level was verified to control a host.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Verification {
    pub at: UtcTime,
    /// The operator who confirmed the level or ran the drill; None if the system UUIDs matched.
    pub by: Option<String>,
    /// The system UUID that the agent reported at verification. A different UUID invalidates the verification.
    pub system_uuid: Option<String>,
}

/// A failed device check.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeviceProblem {
    pub message: String,
    /// Whether the device evidently controls another machine or misreports its state.
    pub is_wrong_device: bool,
    /// Whether the device reported power off while the host was running.
    #[serde(default)]
    pub reports_off: bool,
}

/// One confirmed fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PastFence {
    pub at: UtcTime,
    /// Whether the host was already powered off.
    pub was_off: bool,
}

/// One failure or drain of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Incident {
    pub id: u64,
    pub host: String,
    pub cluster: String,
    /// The most recent failure verdict for the host.
    pub verdict: Verdict,
    /// The time of the first evidence of the failure.
    pub failed_at: UtcTime,
    pub opened_at: UtcTime,
    pub phase: Phase,
    pub phase_since: UtcTime,
    /// The problems that an operator must resolve, if any.
    pub needs: Vec<Need>,
    pub approval: Option<Approval>,
    /// The host's boot ID when it failed.
    pub boot_id: Option<String>,
    /// Whether each guest should run.
    #[serde(default)]
    pub ledger: Ledger,
    /// When the fenced host began to return to service without an operator's command. The next fence clears this.
    pub tried_return_at: Option<UtcTime>,
    /// How often the host has begun to return to service without an operator's command.
    #[serde(default)]
    pub returns: u32,
    /// How many records of evacuations the host had yet to close when it last began to boot.
    #[serde(default)]
    pub open_records: usize,
    /// Whether the returned host is being power-cycled to close more of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cycling: bool,
    /// Why the fenced host must not boot, by the latest survey; None before the first. It may boot while Nova does not
    /// answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_risks: Option<Vec<BootRisk>>,
    /// The earlier of the failure and its Nova service's last report. A later request may still be in the host's queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_seen_at: Option<UtcTime>,
    /// When the host was found off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found_off_at: Option<UtcTime>,
    /// Why the host is off; None while it has power, or nothing is known.
    ///
    /// It is stored even then, since only the records of earlier releases may lack it.
    #[serde(default)]
    pub off_cause: Option<OffCause>,
    /// When the host last got power back after it had been off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub powered_at: Option<UtcTime>,
    /// When the evacuated host will be switched on; None if it stays off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub power_on_at: Option<UtcTime>,
    /// How often the host has been switched on by something else while it was fenced.
    #[serde(default)]
    pub unrequested_boots: u32,
    /// The earliest power-off after which the host has not responded, although it may have had power.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced_at: Option<UtcTime>,
    /// Whether someone else had disabled the Nova service before the failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_disabled_before: bool,
    /// The host's boot ID at its latest fence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fenced_boot_id: Option<String>,
    /// Whether the host may run its own guests, but stays disabled until its probation ends.
    #[serde(default)]
    pub is_on_probation: bool,
    /// Whether a request to disable the Nova service may have been sent.
    pub has_disabled: bool,
    /// Whether a request to force the Nova service down may have been sent.
    pub has_forced_down: bool,
    /// In the phase `failed`, whether Placement shows no room for the host's guests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_room: bool,
    /// In `observe` mode, when the host would have been fenced.
    pub would_fence_at: Option<UtcTime>,
    /// When the host most recently became healthy again without having been fenced. This is unrelated to
    /// `tried_return_at` and `returns`, which are about a fenced host.
    pub returned_at: Option<UtcTime>,
    /// When the fence was first confirmed.
    pub fenced_at: Option<UtcTime>,
    /// Who last confirmed the fence. Unlike `fence`, this remains when the host runs again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fenced_by: Option<FencedBy>,
    /// When the first kdump notice arrived.
    pub kdump_at: Option<UtcTime>,
    /// The levels to which `off` may have been sent, in order.
    pub levels_off: Vec<String>,
    /// The blocklist entries that may have been added. The field is cleared once they have been removed.
    pub blocklist: Option<Blocklist>,
    /// The confirmed fence. A power fence is cleared on evidence that the host is running, but a storage fence is not.
    pub fence: Option<Fence>,
    /// The highest migration ID before the fence. Migrations with higher IDs belong to this incident.
    pub migration_floor: Option<u64>,
    /// The host's instances by UUID. The map is empty until the host is fenced or drained.
    pub instances: BTreeMap<String, Instance>,
    /// The instances that were evacuated from the host, also by an administrator, by UUID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub departures: BTreeMap<String, Departure>,
    /// Present if the incident is a drill that an operator ordered.
    pub drill: Option<Drill>,
    /// Present if the incident began as a drain, until the host is fenced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// The reserved hosts that were asked to make room.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserves: Vec<Reserve>,
    /// While the host is only observed, when someone else first requested an evacuation from it, by Nova's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evacuated_by_others_at: Option<UtcTime>,
    /// The instances that Nova had on the host when the incident was closed, by UUID. None if they were not listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub residents: Option<BTreeMap<String, Resident>>,
    pub closed: Option<Closure>,
}

/// An instance that has stayed on an incident's host.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resident {
    pub name: String,
    pub is_running: bool,
}

/// The entries of a storage fence.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Blocklist {
    /// The cluster's name in the devices file.
    pub cluster: String,
    pub addresses: BTreeSet<IpAddr>,
    /// The cluster's fsid and monitors, which identify the disks that are on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fsid: Option<String>,
    pub monitors: BTreeSet<SocketAddr>,
    /// The host's boot ID when the first entry was added.
    pub boot_id: Option<String>,
    /// Whether no reading has shown all entries since they were requested, or the latest one has not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
    /// Whether they were added while the host was off, and no fence has been needed since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_precaution: bool,
    /// Whether an attempt to remove the entries has failed.
    #[serde(default)]
    pub has_removal_failed: bool,
}

/// A failover drill that an operator ordered.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Drill {
    pub by: String,
    /// The fence level under test.
    pub level: String,
    /// The UUIDs of the instances that the drill may interrupt.
    pub instances: BTreeSet<String>,
    /// Why the drill was aborted.
    pub failure: Option<String>,
}

/// A drain, which migrates the instances away from a running host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Drain {
    /// The operator who ordered it; None if the decider drains a degraded host by itself.
    pub by: Option<String>,
    /// The storage paths that a degraded host lacks.
    pub paths: BTreeSet<String>,
    /// Whether stopped instances are moved too.
    pub moves_stopped: bool,
    /// In `observe` mode, when the drain would have started.
    pub would_start_at: Option<UtcTime>,
    pub started_at: Option<UtcTime>,
    pub drained_at: Option<UtcTime>,
    /// Whether Nova has shown the service as disabled.
    pub was_disabled: bool,
    /// Whether the latest survey showed no running guest, and none on its way.
    pub is_empty: bool,
    /// Why no further migration is requested until the drain is ordered again.
    pub halt: Option<String>,
    /// Whether the host is returning to service.
    pub is_ended: bool,
}

/// A reserved host that a failover has enabled. Such a host is a spare whose Nova service is normally disabled.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reserve {
    /// The agent's name.
    pub host: String,
    /// The `disabled_reason` that marked it.
    pub reason: String,
    pub requested_at: UtcTime,
    /// When Nova first listed it as enabled.
    pub enabled_at: Option<UtcTime>,
    /// Whether it needs no further change, because it has received an instance or is disabled.
    pub is_released: bool,
}

impl Incident {
    /// When it began, as an operator sees it. A reboot is noticed only once it is over, so `failed_at` is just a lower
    /// bound there.
    pub fn began_at(&self) -> UtcTime {
        if self.verdict == Verdict::Rebooted {
            self.opened_at
        } else {
            self.failed_at
        }
    }

    /// When the host returned by itself, if its absence was seen and can therefore be timed.
    pub fn timed_return(&self) -> Option<UtcTime> {
        self.returned_at.filter(|at| *at > self.began_at())
    }

    /// When the incident's phase, an instance or a goal last changed.
    pub(crate) fn changed_at(&self) -> UtcTime {
        let times = self.instances.values().map(|instance| instance.since);
        let goals = self.ledger.values().map(|entry| entry.since);
        times.chain(goals).fold(self.phase_since, Ord::max)
    }

    pub(crate) fn has_need(&self, code: NeedCode) -> bool {
        self.needs.iter().any(|need| need.code == code)
    }

    /// Returns the first stored risk of the host's boot whose kind matches.
    pub(crate) fn boot_risk(&self, matches: impl Fn(RiskKind) -> bool) -> Option<&BootRisk> {
        let mut risks = self.boot_risks.iter().flatten();
        risks.find(|risk| matches(risk.kind))
    }

    /// Whether a survey has shown that the fenced host may boot.
    pub fn may_boot(&self) -> bool {
        self.boot_risks.as_ref().is_some_and(Vec::is_empty)
    }

    pub(crate) fn any_instance(&self, predicate: impl Fn(&Instance) -> bool) -> bool {
        self.instances.values().any(predicate)
    }

    /// Whether Nova has put the instance on another host.
    pub(crate) fn has_moved(&self, id: &str) -> bool {
        self.instances
            .get(id)
            .is_some_and(|instance| instance.destination.is_some())
    }

    /// Whether the incident only reports guests that are down. A host can have such an alarm beside another incident.
    pub fn is_alarm(&self) -> bool {
        self.verdict == Verdict::GuestsDown
    }

    /// Whether the incident is a drain and not a failure. Unlike `is_draining`, this still holds while it is undone.
    pub fn is_drain(&self) -> bool {
        matches!(self.verdict, Verdict::Drain | Verdict::Degraded)
    }

    /// Returns the state to display: the incident's ending, `needs_operator`, or its phase.
    pub fn state(&self) -> &'static str {
        match &self.closed {
            Some(closure) => closure.ending.as_str(),
            None if !self.needs.is_empty() => "needs_operator",
            None => self.phase.as_str(),
        }
    }

    /// Whether the host is fenced only by the Ceph blocklist, and not by a power-off.
    pub fn is_storage_fenced(&self) -> bool {
        self.fence
            .as_ref()
            .is_some_and(|fence| matches!(fence.by, FencedBy::Storage(_)))
    }

    pub(crate) fn is_confirmed_by_operator(&self) -> bool {
        self.fence
            .as_ref()
            .is_some_and(|fence| matches!(fence.by, FencedBy::Operator(_)))
    }

    /// Whether the incident is in one of the two phases that evacuate instances.
    pub(crate) fn is_evacuating(&self) -> bool {
        matches!(self.phase, Phase::Evacuating | Phase::Evacuated)
    }

    /// Whether a drain is about to start, is moving instances, or has emptied the host.
    pub fn is_draining(&self) -> bool {
        [Phase::Degraded, Phase::Draining, Phase::Drained].contains(&self.phase)
    }

    /// Whether a failure or a reboot has interrupted a drain that should continue.
    pub(crate) fn resumes_drain(&self) -> bool {
        let drain = self.drain.as_ref();
        drain.is_some_and(|drain| drain.started_at.is_some() && !drain.is_ended)
    }

    pub(crate) fn goal(&self, instance: &str) -> Option<Goal> {
        self.ledger.get(instance).map(|entry| entry.goal)
    }

    pub(crate) fn was_move_requested(&self, id: &str) -> bool {
        let instance = self.instances.get(id);
        instance.is_some_and(|instance| instance.requested_at.is_some())
    }

    /// Whether the ledger has a guest that is yet to be started or stopped.
    pub(crate) fn has_guests_to_start_or_stop(&self) -> bool {
        self.ledger.values().any(Entry::needs_start_or_stop)
    }
}

/// Something that only an operator can resolve: an escalation. It lasts only while every step raises it again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Need {
    pub code: NeedCode,
    /// The cause and the remedy. The text does not change while the cause stays the same.
    pub message: String,
    /// The cause that closes the gate, if the need concerns a single gate.
    pub cause: Option<Cause>,
}

/// An operator's permission to fence.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Approval {
    pub by: String,
    pub reason: String,
    pub at: UtcTime,
    pub until: UtcTime,
}

/// The confirmation that a host is off, or cut off from its storage.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fence {
    pub at: UtcTime,
    pub by: FencedBy,
}

/// Who confirmed a fence.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FencedBy {
    Level(String),
    /// A storage level. The host may be running.
    Storage(String),
    Operator(String),
}

/// The end of an incident.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Closure {
    pub at: UtcTime,
    pub ending: Ending,
    pub message: String,
}

/// One instance of a fenced host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Instance {
    pub name: String,
    pub state: InstanceState,
    pub since: UtcTime,
    /// Why the instance is in this state, where that is not obvious.
    pub detail: String,
    /// The error that Nova last gave for an evacuation, without the request's ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The evacuation priority; higher values are evacuated first.
    pub priority: i64,
    /// The number of requests that Nova refused or that were never sent.
    pub refusals: u32,
    /// The number of evacuations that ended in `error`.
    pub errors: u32,
    /// The highest migration ID before the latest request. Only a migration with a higher ID can be its result.
    pub migration_floor: u64,
    /// The name of the instance's new host in Nova.
    pub destination: Option<String>,
    /// The target host of the latest evacuation.
    pub target: Option<String>,
    /// The ID of the instance's server group.
    pub group: Option<String>,
    /// The number of evacuations that failed.
    #[serde(default)]
    pub failures: u32,
    /// Whether the failed evacuation will be retried once the target's agent has shown that no copy runs.
    #[serde(default)]
    pub awaits_retry: bool,
    /// When Nova answered the latest request with an error of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_error_at: Option<UtcTime>,
    /// Evacuations with a migration ID up to this value count as abandoned, even if Nova still lists them as open.
    #[serde(default)]
    pub given_up: u64,
    /// The ID of an earlier migration that was still `accepted` when the latest request was sent. Nova then records the
    /// new request's progress in that old record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reused_migration: Option<u64>,
    /// When a target began the latest evacuation, or when another one last finished meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progressed_at: Option<UtcTime>,
    /// The first rebuild that a target was seen to have begun, until a request ends without being given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<Rebuild>,
    /// Whether the decider may have reset the instance's state to end an evacuation, which may still be running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_reset: bool,
    /// Whether the latest request was sent although an earlier one may still be running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_repeat: bool,
    /// The target of a request that got no answer, and may still arrive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unanswered_target: Option<String>,
    /// Whether a drain has requested a cold migration.
    #[serde(default, rename = "was_stopped")]
    pub is_cold: bool,
    /// The old host's report of the guest at the latest request, until the new host has reported the same disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest: Option<Box<Guest>>,
    /// Whether the new host has the original disks, or an operator has accepted the disks that it has.
    #[serde(default)]
    pub are_disks_accepted: bool,
    /// The kind of condition that blocks the evacuation request, if decisions depend on it. `detail` holds the
    /// description.
    pub hold: Option<Hold>,
    /// Whether an operator has approved the evacuation.
    #[serde(default)]
    pub is_approved: bool,
    /// When the evacuation was first requested.
    pub requested_at: Option<UtcTime>,
    /// When the guest began to run on its new host.
    pub running_at: Option<UtcTime>,
}

/// A rebuild that a target has begun. It cannot outlive that boot of the target.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rebuild {
    /// The target's name in Nova.
    pub host: String,
    pub boot_id: String,
    /// By Nova's clock.
    pub began_at: UtcTime,
}

impl Instance {
    /// Whether the instance is planned and its `hold` equals the given one.
    pub(crate) fn is_planned_with_hold(&self, hold: Option<Hold>) -> bool {
        self.state == InstanceState::Planned && self.hold == hold
    }

    /// Whether the instance needs no further action.
    pub(crate) fn is_settled(&self) -> bool {
        match self.state {
            InstanceState::Recovered
            | InstanceState::Migrated
            | InstanceState::OptedOut
            | InstanceState::Deleted => true,
            InstanceState::DiskReplaced => self.are_disks_accepted,
            _ => false,
        }
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        matches!(self.state, InstanceState::Requested | InstanceState::Moving)
    }

    /// Whether the evacuation has failed, and a quick retry is left.
    pub fn will_be_retried(&self) -> bool {
        self.state == InstanceState::Failed && self.awaits_retry && self.failures <= RETRIES_MAX
    }

    /// Whether no other host can take the instance for now.
    pub(crate) fn is_stranded(&self) -> bool {
        match self.state {
            InstanceState::Ineligible
            | InstanceState::OptedOut
            | InstanceState::NoCapacity
            | InstanceState::Refused => true,
            InstanceState::Failed => !self.will_be_retried(),
            InstanceState::Planned => matches!(
                self.hold,
                Some(Hold::NoTarget | Hold::Repeated | Hold::LostRequest)
            ),
            _ => false,
        }
    }
}
