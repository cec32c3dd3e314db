//! Defines the actions that the core requests from the executor, and the executor's replies.
//!
//! The core decides, but does no I/O. The executor is the part of the daemon that talks to OpenStack, Ceph and the
//! fence devices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ha_model::UtcTime;
use serde::{Deserialize, Serialize};

use super::audit::{Audit, AuditScope};
use super::bmc_log::BmcLog;
use super::cloud::{Crash, Duplicates, Guest, Inventory, LastRequest, Resources, Service};
use super::codes::codes;
use super::connections::{ConnectionQuery, Connections};
use super::policy::Policy;
use super::preflight::{Preflight, Samples};
use super::queue::{Departure, QueueSearch, Queued};
use crate::{CELL_WAIT, KDUMP_WAIT};

/// How many times `api_timeout` a series of requests may take. The first request that fails ends a series, so this
/// limit is reached only if OpenStack answers every request, and very slowly.
const SERIES_TIMEOUTS: u32 = 30;

/// One action. The executor runs it once, concurrently with others, and sends one [`Reply`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// Unique within one [`State`](crate::State). Replies to the requests of a discarded state must be dropped.
    pub id: u64,
    /// The agent's name; empty for an action on no particular host.
    pub host: String,
    pub incident: Option<u64>,
    pub action: Action,
}

/// An operation for the executor. The comment on each read-only action names the [`Outcome`] that it returns. An action
/// that changes something (an effect) returns [`Outcome::Done`].
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
    strum::VariantNames,
)]
#[serde(rename_all = "snake_case", tag = "action")]
#[strum(serialize_all = "snake_case")]
pub enum Action {
    /// Checks that Keystone responds, and lists the `nova-compute` services: [`Outcome::Services`].
    ListServices,
    /// Reads the host's instances from Nova, then their guests from the database: [`Outcome::Survey`].
    Survey {
        /// The host's name in Nova. If None, Nova is not queried.
        nova_host: Option<String>,
        /// Additional instances to read, on whichever host they are.
        instances: Vec<String>,
        /// The instances to trace, which means that their action history is also read from Nova.
        traced: Vec<String>,
        /// If set, the [unclaimed resizes](crate::Migration::is_unclaimed_resize) of all hosts since this time are read
        /// too, and their instances are traced.
        resizes_since: Option<UtcTime>,
    },
    /// Reads the host's guests from the database alone: [`Outcome::Guests`].
    ListGuests,
    /// Searches the action history of evacuated instances for requests that Nova sent to their former host:
    /// [`Outcome::Queued`].
    FindQueued {
        /// When that host was last seen. Earlier requests do not count.
        since: UtcTime,
        departures: BTreeMap<String, Departure>,
    },
    /// Looks for the queues of these hosts on every broker: [`Outcome::Queues`].
    FindQueues {
        /// The hosts' names in Nova, by their agents' names.
        hosts: BTreeMap<String, String>,
    },
    /// Reads the power state and system UUID of every level: [`Outcome::Devices`].
    CheckDevices,
    /// Reads the power state of one level: [`Outcome::Power`].
    PowerStatus { level: String },
    /// Reads the event log of a level's BMC from the entry with this record ID on, or its boot progress:
    /// [`Outcome::BmcLog`].
    ReadBmcLog { level: String, from: u16 },
    /// Reads the daemons and the blocklist of a Ceph cluster: [`Outcome::Ceph`].
    InspectCeph { cluster: String },
    /// Reads only the blocklist of a Ceph cluster: [`Outcome::Blocked`].
    ReadBlocklist { cluster: String },
    /// Reads the sessions of every monitor in a Ceph cluster's quorum: [`Outcome::Sessions`].
    ListSessions {
        cluster: String,
        /// The cluster's fsid and monitors, which identify the guests that use it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fsid: Option<String>,
        monitors: BTreeSet<SocketAddr>,
        /// Healthy hosts whose sessions would show that the reading is complete.
        bystanders: BTreeSet<String>,
    },
    /// Waits up to [`KDUMP_WAIT`](crate::KDUMP_WAIT) for a kdump notice: [`Outcome::Kdump`].
    AwaitKdump,
    /// Lists the guests that crashed within [`CRASH_AGE_MAX`](crate::CRASH_AGE_MAX) and are still down:
    /// [`Outcome::Crashes`].
    ListCrashes,
    /// Lists the hosts on which a guest has crashed, is paused, hangs or has I/O errors, or has stopped or vanished within
    /// [`CRASH_AGE_MAX`](crate::CRASH_AGE_MAX): [`Outcome::GuestTrouble`].
    ListGuestTrouble,
    /// Lists all instances of the cloud from Nova, and then all guests from the database: [`Outcome::Audit`].
    Audit { scope: AuditScope },
    /// Lists the instances that several agents currently report as running: [`Outcome::Duplicates`].
    ListDuplicates {
        /// If present, the search may be limited to these instances and those whose guest has just started.
        known: Option<Vec<String>>,
    },
    /// Tests the decider's permissions on these instances without changing anything, and lists the server groups:
    /// [`Outcome::Preflight`].
    CheckRights { samples: Samples },
    /// Reads the free resources of all hosts from Placement: [`Outcome::Room`].
    MeasureRoom,
    /// Reads these instances' ports and volumes from Neutron and Cinder: [`Outcome::Connections`].
    ReadConnections { queries: Vec<ConnectionQuery> },
    /// Powers off every device of a fence level. [`Outcome::Power`] is its state before: off if all were.
    PowerOff { level: String },
    /// Powers on every device of a fence level.
    PowerOn { level: String },
    /// Blocklists every Ceph client at these addresses. The entries expire only after decades.
    Blocklist {
        cluster: String,
        addresses: BTreeSet<IpAddr>,
    },
    /// Undoes [`Action::Blocklist`].
    Unblocklist {
        cluster: String,
        addresses: BTreeSet<IpAddr>,
    },
    /// Blocklists the individual clients that are connected from these addresses now, on every Ceph cluster. Later
    /// clients and Ceph's daemons are not affected.
    EvictCephClients { addresses: BTreeSet<IpAddr> },
    /// Removes the requests from a host's RPC queues, except those that the broker holds for a consumer.
    PurgeQueues { broker: String, nova_host: String },
    /// Disables the Nova service with this ID.
    Disable { service: String, reason: String },
    /// Undoes [`Action::Disable`].
    Enable { service: String },
    /// Sets or clears a service's `forced_down`.
    ForceDown { service: String, is_down: bool },
    /// Evacuates an instance. The executor must never resend it.
    Evacuate {
        instance: String,
        /// The only host that the scheduler may choose, by its name in Nova.
        target: Option<String>,
    },
    /// Migrates an instance of a running host. A stopped one then needs [`Action::ConfirmMigration`].
    Migrate {
        instance: String,
        /// As in [`Action::Evacuate`].
        target: Option<String>,
        is_live: bool,
    },
    /// Completes a cold migration.
    ConfirmMigration { instance: String },
    /// Cleans up after a move that did not finish. It deletes the volume attachments and port bindings that Nova does
    /// not use and the allocations on other hosts, and completes the attachments that are `attaching`.
    RemoveLeftovers {
        instance: String,
        /// If set, only reserved attachments are deleted. Deleting another could disconnect the running guest.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_running: bool,
    },
    /// Binds an instance's ports to its host, by that host's name in Nova, and removes what a live migration has left
    /// on them. It also updates those that are down. It fails if the instance is elsewhere by now, or has a task.
    BindPorts { instance: String, host: String },
    /// Gives an instance an allocation on its own host in Placement, and removes those on other hosts. It leaves an
    /// instance alone that Nova is working on.
    RepairAllocation { instance: String },
    /// Sets an instance's state to `error` and clears its task, if it is still rebuilding or its task is stale.
    ResetState { instance: String },
    /// Clears the task of a request that no host will execute, unless the instance's last request has changed.
    ClearTask {
        instance: String,
        request: LastRequest,
    },
    /// Returns an instance's volumes that are `detaching` to `in-use`.
    RollBackDetach { instance: String },
    /// Starts or ends the host's maintenance.
    SetMaintenance { is_on: bool },
    /// Stops an instance that an evacuation has started.
    Stop { instance: String },
    /// Starts a stopped instance.
    Start { instance: String },
    /// Hard-reboots an instance.
    Reboot { instance: String },
    /// Releases the lease so that a standby takes it.
    HandOver,
}

impl Action {
    /// Whether the action changes a host or the cloud, and so needs the lease and a journal entry.
    pub fn is_effect(&self) -> bool {
        !matches!(
            self,
            Action::ListServices
                | Action::Survey { .. }
                | Action::ListGuests
                | Action::FindQueued { .. }
                | Action::FindQueues { .. }
                | Action::CheckDevices
                | Action::PowerStatus { .. }
                | Action::ReadBmcLog { .. }
                | Action::InspectCeph { .. }
                | Action::ReadBlocklist { .. }
                | Action::ListSessions { .. }
                | Action::AwaitKdump
                | Action::ListCrashes
                | Action::ListGuestTrouble
                | Action::Audit { .. }
                | Action::ListDuplicates { .. }
                | Action::CheckRights { .. }
                | Action::MeasureRoom
                | Action::ReadConnections { .. }
                | Action::HandOver
        )
    }

    /// Whether the action takes a series of requests to OpenStack, each of which may use all of `api_timeout`.
    pub fn is_series(&self) -> bool {
        matches!(
            self,
            Action::ListServices
                | Action::Survey { .. }
                | Action::FindQueued { .. }
                | Action::CheckRights { .. }
                | Action::Audit { .. }
                | Action::MeasureRoom
                | Action::ReadConnections { .. }
                | Action::Migrate { is_live: false, .. }
                | Action::RemoveLeftovers { .. }
                | Action::BindPorts { .. }
                | Action::RepairAllocation { .. }
                | Action::ResetState { .. }
                | Action::ClearTask { .. }
                | Action::RollBackDetach { .. }
        )
    }

    /// How long the executor may take for the action.
    pub fn time_limit(&self, policy: &Policy) -> Duration {
        match self {
            Action::AwaitKdump => KDUMP_WAIT,
            Action::CheckDevices
            | Action::PowerStatus { .. }
            | Action::ReadBmcLog { .. }
            | Action::EvictCephClients { .. }
            | Action::InspectCeph { .. }
            | Action::ReadBlocklist { .. }
            | Action::ListSessions { .. }
            | Action::Blocklist { .. }
            | Action::Unblocklist { .. }
            | Action::PowerOff { .. }
            | Action::PowerOn { .. } => policy.fence_timeout,
            // Nova's listings take `CELL_WAIT` longer while the database of one of its cells hangs.
            _ if self.is_series() => SERIES_TIMEOUTS * policy.api_timeout + 2 * CELL_WAIT,
            _ => policy.api_timeout,
        }
    }

    /// The instance that the action moves to another host.
    pub(crate) fn moved_instance(&self) -> Option<&String> {
        match self {
            Action::Evacuate { instance, .. } | Action::Migrate { instance, .. } => Some(instance),
            _ => None,
        }
    }

    /// The variant's name, for logs and metric labels.
    pub fn name(&self) -> &'static str {
        self.into()
    }
}

/// The result of a [`Request`]. The core treats a reply that never arrives as [`FailureKind::Unknown`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reply {
    pub id: u64,
    pub result: Result<Outcome, Failure>,
}

/// The result of a successful action.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, strum::EnumTryAs)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Done,
    /// An effect was refused as expected, for this reason.
    Skipped(String),
    /// The result of [`match_services`](crate::match_services).
    Services(BTreeMap<String, Service>),
    Survey(Survey),
    Guests(GuestList),
    /// One entry for each instance of the request.
    Queued(BTreeMap<String, Queued>),
    /// One entry for each host of the request, by its agent's name.
    Queues(BTreeMap<String, QueueSearch>),
    Devices(Vec<LevelCheck>),
    Power(Power),
    BmcLog(BmcLog),
    Ceph(CephCluster),
    /// The same as [`CephCluster::blocked`].
    Blocked(BTreeSet<IpAddr>),
    Sessions(Sessions),
    /// Whether a kdump notice arrived.
    Kdump(bool),
    Crashes(Vec<Crash>),
    /// By host, the time of the latest such trouble. For I/O errors and a hang, that is the time of the query.
    GuestTrouble(BTreeMap<String, UtcTime>),
    Audit(Audit),
    Duplicates(Duplicates),
    Preflight(Preflight),
    /// The free resources by provider name.
    Room(BTreeMap<String, Resources>),
    /// One entry for each instance of the request.
    Connections(BTreeMap<String, Connections>),
}

/// Why an action failed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub kind: FailureKind,
    /// The error message: one line, without secrets.
    pub message: String,
}

codes! {
    /// Whether a failed action may have taken effect.
    FailureKind {
        /// The request was never sent.
        NotSent = "not_sent",
        /// The server definitely refused it (4xx or 503).
        Refused = "refused",
        /// Nova itself answered with 500. The request has ended, but may have taken effect.
        ServerError = "server_error",
        /// The request may have taken effect: a timeout, a connection reset or another 5xx.
        Unknown = "unknown",
    }

    /// The power state of a fence level. A level is off only if all its devices are off.
    Power {
        On = "on",
        Off = "off",
    }
}

/// One reading of a host's instances and migrations from Nova, and of its guests from the agents.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Survey {
    /// Nova's records; None if Nova was not queried. If the query fails, the whole action fails.
    pub nova: Option<Inventory>,
    /// The guests that the host's agent last reported. Also includes what other agents report about the instances in
    /// `nova`.
    pub guests: Vec<Guest>,
    /// The time of the latest complete guest list, by host, if that list is current or the host is silent.
    ///
    /// It covers the destinations of these instances' unsuccessful migrations, by their names in Nova, and the hosts
    /// that run a duplicate, by their agents' names.
    pub polled_at: BTreeMap<String, UtcTime>,
}

impl Survey {
    /// Sorts all records by their instance, as `HostInstances` requires. Those of one instance keep their order.
    pub(crate) fn sorted(mut self) -> Survey {
        self.guests
            .sort_by(|left, right| left.instance.cmp(&right.instance));
        if let Some(nova) = &mut self.nova {
            nova.servers.sort_by(|left, right| left.id.cmp(&right.id));
            nova.migrations
                .sort_by(|left, right| left.instance.cmp(&right.instance));
        }
        self
    }
}

/// The latest guest report of one host's agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GuestList {
    pub guests: Vec<Guest>,
    /// Whether the agent's current run has listed all guests, and that list is current.
    pub is_complete: bool,
    /// The instances whose guests were active when the agent's previous run ended, or up to
    /// [`SHUTDOWN_SLACK`](crate::SHUTDOWN_SLACK) earlier, and have not been active in its current run. Earlier runs
    /// count for [`INTERRUPTION_AGE_MAX`](crate::INTERRUPTION_AGE_MAX).
    pub interrupted: BTreeSet<String>,
}

/// The result of checking one fence level.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LevelCheck {
    pub level: String,
    /// The level's power state, or the error of a device that reported no state. The state is off if any device or
    /// outlet is off. A working storage level counts as on.
    pub power: Result<Power, String>,
    /// The outlets that are off, if the level has several.
    #[serde(default)]
    pub outlets_off: Vec<String>,
    /// The system UUID, if every device of the level reports the same one.
    pub system_uuid: Option<String>,
    /// The cluster of a storage level.
    pub ceph: Option<CephCluster>,
    /// The last entry of the BMC's event log, or its boot progress; None if it has neither.
    pub log: Option<BmcLog>,
    /// How and why the level is too slow, as the rest of a sentence that starts with its ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slowness: Option<String>,
}

/// The addresses and the blocklist that a Ceph cluster reports.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CephCluster {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fsid: Option<String>,
    pub monitors: BTreeSet<SocketAddr>,
    /// The addresses of the monitors in its quorum, and of the OSDs that are up.
    pub daemons: BTreeSet<IpAddr>,
    /// The addresses of its metadata servers, standbys included.
    #[serde(default)]
    pub metadata_servers: BTreeSet<IpAddr>,
    /// In a device check, the addresses with a session at a monitor. None unless the host must be among them, because
    /// it runs a guest on this cluster.
    pub clients: Option<BTreeSet<IpAddr>>,
    /// The addresses at which every client is blocklisted for more than a year.
    pub blocked: BTreeSet<IpAddr>,
    /// The addresses and ranges at which every client is blocklisted, for however long, as `ADDRESS/PREFIX`.
    pub listed: BTreeSet<String>,
}

/// The clients that have a session at a Ceph cluster's monitors.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sessions {
    /// The names of the monitors in the quorum. All have answered.
    pub quorum: BTreeSet<String>,
    pub clients: BTreeSet<IpAddr>,
    /// Those of the requested bystanders that run a guest on this cluster, and so must have a session.
    pub expected: BTreeSet<String>,
}
