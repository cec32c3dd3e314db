//! Defines the JSON schema of `compute-ha status` and the API. Field names and units are a stable interface.
//!
//! Strings from the network are truncated and sanitised by [`ha_support::text::printable`]. Ages are in seconds,
//! as computed by the SQL view `ha_present`; a negative age means that the database clock moved backwards.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{Place, UnknownReason};
use serde::Serialize;

/// A collector.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct CollectorView {
    /// The collector's host name and listening port.
    pub collector: String,
    /// Seconds since the collector's last heartbeat. Collectors send at least one heartbeat per second.
    pub age_seconds: f64,
    /// Seconds since the collector last received a reading; null if it never has.
    pub heard_seconds: Option<f64>,
    /// Number of hosts that report to the collector. If all hosts have stopped reporting, this keeps its previous
    /// value.
    pub hosts: u64,
    /// Seconds that the collector's last heartbeat took to pass through the socket, queue and database.
    pub lag_seconds: f64,
    /// Messages rejected since startup, by reason, such as `bad_signature`.
    pub refused: BTreeMap<String, u64>,
    /// Number of hosts whose state is unknown because of this collector.
    pub unknown_hosts: usize,
    /// `collector_silent` (no heartbeat) or `collector_deaf` (no readings); null if healthy.
    pub trouble: Option<UnknownReason>,
}

/// A host's own readings and the results of external probes.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct HostView {
    /// The host's name.
    pub host: String,
    /// The host's `cluster` tag, from the newest reading that carries one.
    pub cluster: Option<String>,
    /// Whether the host reaches its storage.
    pub storage: StorageView,
    /// Set if two agents use this host name; their readings are then not trusted.
    pub conflict: Option<ConflictView>,
    /// Seconds by which the host clock lags the database clock, including delivery latency. Negative if ahead; null if
    /// the latest reading is stale.
    pub clock_behind_seconds: Option<f64>,
    /// How the latest reading was authenticated, such as `host_key` or `shared_secret`; null without readings.
    /// `host_key` is a per-host key. `shared_secret` is the fleet-wide secret, which other hosts also know.
    pub quality: Option<String>,
    /// Seconds since the latest reading; null without readings.
    pub heard_seconds: Option<f64>,
    /// The agent's latest heartbeat; null if none was received.
    pub heartbeat: Option<HeartbeatView>,
    /// The host's storage gateways, sorted by address.
    pub gateways: Vec<GatewayView>,
    /// libvirt connectivity; null if never reported.
    pub hypervisor: Option<HypervisorView>,
    /// Instance summary; null if never reported.
    pub instances: Option<InstancesView>,
    /// External probe results, by observer. They do not affect the storage verdict.
    pub outside: Vec<OutsideView>,
    /// Pollsters that currently fail because of a local error.
    pub failures: Vec<FailureView>,
    /// Publishers that have delivered the host's readings, sorted by name.
    pub paths: Vec<PathView>,
}

/// A host's storage connectivity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, utoipa::ToSchema)]
#[schema(as = Verdict)]
#[serde(rename_all = "lowercase")]
pub enum StorageState {
    /// Storage is unreachable.
    Lost,
    /// There is no valid reading. This does not imply a failure.
    Unknown,
    /// Storage is reachable.
    Reachable,
}

/// Whether a host reaches its storage.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct StorageView {
    /// The verdict.
    pub verdict: StorageState,
    /// Why the verdict is `unknown`; null for any other verdict.
    pub reason: Option<UnknownReason>,
    /// Human-readable form of `reason`.
    pub words: Option<String>,
    /// The latest value, even if stale: 1 reachable, 0 lost. Null if missing or not finite.
    pub value: Option<f64>,
    /// Age of the reading in seconds.
    pub age_seconds: Option<f64>,
    /// Seconds since the value last changed.
    pub held_seconds: Option<f64>,
    /// A lower bound for the number of consecutive readings with this value.
    pub rounds: Option<u64>,
    /// Seconds since the verdict last changed; null if unknown.
    pub verdict_seconds: Option<f64>,
}

/// A host name conflict: two agent runs (epochs) report at the same time.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct ConflictView {
    /// The newest epoch.
    pub epoch: u64,
    /// The older epoch that is still reporting.
    pub rival_epoch: u64,
    /// Seconds since the older epoch's last reading was stored.
    pub age_seconds: f64,
}

/// An agent's heartbeat.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct HeartbeatView {
    /// Identifies the agent run; increases on each restart.
    pub epoch: u64,
    /// Sequence number within the epoch.
    pub seq: u64,
    /// Age of the reading in seconds.
    pub age_seconds: f64,
    /// Heartbeat interval reported by the agent, in seconds; null if missing or invalid.
    pub interval_seconds: Option<f64>,
    /// Version reported by the agent.
    pub version: Option<String>,
    /// The heartbeat belongs to the current epoch and is not overdue.
    pub fresh: bool,
    /// The heartbeat is overdue: older than three intervals (at least 3 s, at most 180 s).
    pub silent: bool,
    /// The agent has restarted and has not sent a heartbeat since.
    pub earlier_life: bool,
}

/// A status or reason code. A newer agent may send codes unknown to this version.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct CodeView {
    /// The numeric code; null if the value was not an integer.
    pub code: Option<i64>,
    /// The code's name, such as `silent`; null when this build doesn't know the code.
    pub name: Option<String>,
    /// Human-readable description, or for example `code 99` for an unknown code.
    pub words: String,
}

/// One storage gateway, service or path, as a host sees it.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct GatewayView {
    /// The pinged address or name as configured on the host, `SCHEME://HOST:PORT` for a service, or `path:PATH`.
    pub address: String,
    /// The resolved address, if the gateway is configured by name.
    pub probed: Option<String>,
    /// Result of the last poll; null if no status was received.
    pub status: Option<CodeView>,
    /// Fraction of probes lost in the last poll, from 0 to 1. Null if no loss ratio was received, and always null for a
    /// service or path probe.
    pub loss_ratio: Option<f64>,
    /// Median round-trip time in the last poll, in microseconds; null without replies.
    pub rtt_us: Option<f64>,
    /// Seconds since the last poll.
    pub age_seconds: f64,
    /// Seconds since the status last changed.
    pub held_seconds: f64,
    /// The result is too old, predates an agent restart, or was followed by a pollster failure. A gateway removed from
    /// the configuration also becomes stale.
    pub stale: bool,
    /// The status is 0, `answered`, and not stale.
    pub answers: bool,
}

/// A pollster that produced no reading because of a local error.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct FailureView {
    /// The pollster, such as `storage_connectivity`, or `storage_gateway/10.0.0.1` for one gateway.
    pub pollster: String,
    /// The failure reason.
    pub reason: CodeView,
    /// Additional detail from the agent.
    pub detail: Option<String>,
    /// Age of the reading in seconds.
    pub age_seconds: f64,
    /// Duration of the failure in seconds.
    pub held_seconds: f64,
}

/// A publisher that delivers a host's readings.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct PathView {
    /// The publisher, as the agent names it.
    pub path: String,
    /// Seconds since the publisher last delivered an authenticated reading.
    pub age_seconds: f64,
    /// Whether the publisher's last delivery is recent enough.
    pub fresh: bool,
}

/// libvirt connectivity on a host.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct HypervisorView {
    /// The latest value: 1 responding, 0 not responding.
    pub value: Option<f64>,
    /// Age of the reading in seconds.
    pub age_seconds: f64,
    /// Seconds since the value last changed.
    pub held_seconds: f64,
    /// The reading is no longer valid.
    pub stale: bool,
    /// The reading is 1 and not stale.
    pub answers: bool,
}

/// The instances of one host. During a migration, both hosts list the migrating instance.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct InstancesView {
    /// Number of instances on the host: those found by the last complete poll, plus any reported since.
    pub there: usize,
    /// The number of those instances per state: `nostate`, `running`, `blocked`, `paused`, `shutdown`, `shutoff`,
    /// `crashed`, `pmsuspended`, or `unknown` for a code that this build doesn't know.
    pub by_state: BTreeMap<String, usize>,
    /// Instances with a fault.
    pub troubled: Vec<InstanceView>,
    /// Instances that are missing from a poll whose readings did not all arrive, most recently seen first. They may
    /// still exist, but are not counted in `there`.
    pub unconfirmed: Vec<InstanceView>,
    /// The latest poll; null if none was received.
    pub round: Option<RoundView>,
    /// The latest poll that was received in full; null if there is none.
    pub complete_round: Option<CompleteRoundView>,
    /// Seconds since the latest poll. If no poll was received, seconds since the latest instance reading.
    pub age_seconds: f64,
    /// The data is too old, predates an agent restart, or was followed by a pollster failure.
    pub stale: bool,
}

/// One poll of all instances on a host.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct RoundView {
    /// Number of instances found.
    pub instances: u64,
    /// Number of this poll's readings that were not received. An instance that is absent from the poll counts as gone
    /// only if this is 0.
    pub missing_readings: u64,
}

/// The latest instance poll that was received in full.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct CompleteRoundView {
    /// Number of instances found.
    pub instances: u64,
    /// Seconds since the poll's last reading was stored.
    pub age_seconds: f64,
}

/// One instance on one host.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct PlacedInstanceView {
    /// Instance UUID.
    pub uuid: String,
    /// Instance name.
    pub name: Option<String>,
    /// The project that owns the instance.
    pub project: Option<String>,
    /// The host that reported the instance.
    pub host: String,
    /// Whether the instance is still on this host.
    pub place: Place,
    /// The instance is also active on another host and is not migrating, which risks disk corruption.
    pub two_hosts: bool,
    /// libvirt's state as the host last saw it.
    pub state: CodeView,
    /// Age in seconds of the instance's latest reading.
    pub age_seconds: f64,
    /// Seconds since a complete poll last included the instance; null if none has.
    pub confirmed_age_seconds: Option<f64>,
}

/// One instance, as a host last saw it.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct InstanceView {
    /// Instance UUID.
    pub uuid: String,
    /// Instance name.
    pub name: Option<String>,
    /// The project that owns the instance.
    pub project: Option<String>,
    /// libvirt's state.
    pub state: CodeView,
    /// libvirt's reason for the state, such as `booted` or `ioerror`.
    pub reason: Option<String>,
    /// The fault; null if healthy.
    pub trouble: Option<Trouble>,
    /// The reading's age in seconds.
    pub age_seconds: f64,
    /// Seconds since the state last changed.
    pub held_seconds: f64,
    /// Seconds since a complete poll last included the instance; null if none has.
    pub confirmed_age_seconds: Option<f64>,
}

/// An instance fault, derived from libvirt's state and reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Trouble {
    /// The instance is also active on another host and is not migrating.
    TwoHosts,
    /// One of the instance's disks failed or is full. The instance is paused, or keeps running with failed requests.
    IoError,
    /// The guest crashed.
    Crashed,
    /// The QEMU process died or failed to start.
    Failed,
    /// The instance was paused by its watchdog.
    Watchdog,
}

impl Trouble {
    /// Returns a human-readable description.
    pub fn words(self) -> &'static str {
        match self {
            Trouble::IoError => "I/O errors",
            Trouble::Crashed => "crashed",
            Trouble::Failed => "QEMU exited or failed to start",
            Trouble::Watchdog => "paused by its watchdog",
            Trouble::TwoHosts => "also active on another host, risking disk corruption",
        }
    }
}

/// The result of one observer's external probes of a host.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct OutsideView {
    /// The node that sends the probes.
    pub observer: String,
    /// True if the host replies on at least one network, false if on none, null if unknown.
    pub answers: Option<bool>,
    /// Age in seconds of the newest reading.
    pub age_seconds: f64,
    /// None of the results is still valid.
    pub stale: bool,
    /// Results per network, sorted by name.
    pub networks: Vec<OutsideNetworkView>,
}

/// The result of external probes of a host on one network.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct OutsideNetworkView {
    /// The network, as the observer names it.
    pub network: String,
    /// The host's address on this network.
    pub address: Option<String>,
    /// Result of the last poll; null if no status was received.
    pub status: Option<CodeView>,
    /// Seconds since the last poll.
    pub age_seconds: f64,
    /// Seconds since reachability last changed.
    pub held_seconds: f64,
    /// The result is too old, predates a restart of the observer, or was followed by a pollster failure.
    pub stale: bool,
    /// Whether the host replied and the result is not stale.
    pub answers: bool,
}

/// A node that runs external probes (pings) against other hosts.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct ObserverView {
    /// The observer's host name.
    pub observer: String,
    /// The observer is also listed in `hosts`.
    pub is_host: bool,
    /// Number of reachable hosts.
    pub hosts_answering: usize,
    /// Number of hosts unreachable on all networks.
    pub hosts_silent: usize,
    /// Number of hosts without a valid result.
    pub hosts_unknown: usize,
    /// Seconds since the observer's latest probe result or pollster failure.
    pub age_seconds: f64,
    /// Whether the latest probe result is overdue or predates a restart.
    pub stale: bool,
    /// Set if two agents use this host name; their readings are then not trusted.
    pub conflict: Option<ConflictView>,
    /// Seconds by which the observer's clock lags the database clock, measured in the same way as for a host.
    pub clock_behind_seconds: Option<f64>,
    /// The observer's latest heartbeat; null if none was received.
    pub heartbeat: Option<HeartbeatView>,
    /// Probes that currently fail because of a local error.
    pub failures: Vec<FailureView>,
    /// Results of other observers' probes of this node. Empty if the node is listed in `hosts`, where the results
    /// appear instead.
    pub outside: Vec<OutsideView>,
    /// Publishers that have delivered the observer's readings, sorted by name.
    pub paths: Vec<PathView>,
}

impl OutsideView {
    /// Whether the host fails the observer's probes on at least one network.
    pub fn has_problem(&self) -> bool {
        self.answers == Some(false) || self.networks.iter().any(OutsideNetworkView::is_lost)
    }
}

impl OutsideNetworkView {
    /// Whether the host is known to be unreachable on this network.
    pub(crate) fn is_lost(&self) -> bool {
        !self.stale && !self.answers
    }
}
