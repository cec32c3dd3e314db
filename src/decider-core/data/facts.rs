//! Defines the input of a step. All times are by the database's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::actions::Reply;
use super::codes::codes;
use super::commands::Command;
use ha_model::{UnknownReason, UtcTime, named};

/// Everything that a step knows about the outside world. The daemon updates one value in place between steps.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Facts {
    pub decider: Decider,
    /// Every host with an agent, by the agent's name. Includes controllers that only probe.
    pub hosts: BTreeMap<String, Host>,
    /// The configured fence devices, by agent name.
    pub devices: BTreeMap<String, Devices>,
    /// The replies that arrived since the last step.
    pub replies: Vec<Reply>,
    /// The operator commands that have not been answered.
    pub commands: Vec<Command>,
}

/// The decider's own state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Decider {
    /// The host that the decider runs on.
    pub host: String,
    /// The lease, if this decider holds it.
    pub lease: Option<Lease>,
    /// The hosts of other deciders that are running and could take the lease.
    pub standbys: Vec<String>,
    /// When the latest read of the evidence began.
    pub read_at: UtcTime,
    /// The start of the period in which evidence has been read without a gap or a clock jump. Never later than `now`.
    pub continuous_since: UtcTime,
    /// Whether the stop file exists.
    pub is_stopped: bool,
    /// Whether OpenStack credentials are configured.
    pub has_nova: bool,
    /// The hosts that this process has listed in [`Report::powered_off`] within the last [`LIMIT_PERIOD`]. The
    /// database is not consulted.
    ///
    /// [`Report::powered_off`]: crate::Report::powered_off
    /// [`LIMIT_PERIOD`]: crate::LIMIT_PERIOD
    #[serde(default)]
    pub powered_off: BTreeSet<String>,
    /// The same for [`Report::fenced_copies`](crate::Report::fenced_copies).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub fenced_copies: BTreeSet<String>,
    /// The IDs of Nova's message brokers for which the decider has a login. An ID contains no secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub brokers: Vec<String>,
}

/// The leader's lease, which every effect requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lease {
    /// The fencing token, which increases with every change of leader.
    pub token: u64,
    /// The time by which the previous leader's last request is certain to have ended.
    pub settled_at: UtcTime,
}

/// The evidence about one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Host {
    /// When this evidence was read. The time may be old if the host has not changed and is not in
    /// [`Report::relied_on`].
    ///
    /// [`Report::relied_on`]: crate::Report::relied_on
    pub read_at: UtcTime,
    /// The host's cluster; empty if the agent has no `cluster` setting.
    pub cluster: String,
    /// False for a host whose agent only probes others.
    pub is_compute: bool,
    /// The host's failure domains from its tags, such as `rack=r1`.
    pub domains: Vec<String>,
    /// The host's additional roles from its tags: `storage` or `control`.
    pub roles: Vec<String>,
    pub heartbeat: Heartbeat,
    /// For a few seconds after a missed heartbeat, the time of the last heartbeat or ping reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_since: Option<UtcTime>,
    pub excuse: Option<Excuse>,
    /// The reboot or power-off that the agent has announced, even if that does not excuse its silence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announcement: Option<Announcement>,
    /// Whether the agent announced that it was stopping while the host keeps running.
    pub is_agent_stopped: bool,
    pub boot_id: Option<String>,
    pub system_uuid: Option<String>,
    /// The addresses that the agent reported during this boot, as `ADDRESS/PREFIX`.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The Ceph monitors that the host is known to reach from one of those addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ceph_monitors: Vec<IpAddr>,
    /// The host's own addresses from which it reaches those monitors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ceph_sources: Vec<IpAddr>,
    pub storage: Storage,
    /// The storage that the agent reports as lost, such as `rbd:` for Ceph or `*` for unidentified storage. It is
    /// filled only if a probe of a service or path detected the loss, and is empty if only pings did.
    #[serde(default)]
    pub lost_storage: Vec<String>,
    /// Whether `storage` is unknown because the probes fail although the host's established connections work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub do_only_probes_fail: bool,
    pub gateways: Vec<Gateway>,
    /// One entry for each other host that probes this one, or has done so.
    pub probes: Vec<Probe>,
    #[serde(default)]
    pub hosting: Hosting,
    /// The host name of the libvirt whose guests the agent reports, if that is not the agent's own machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub libvirt_host: Option<String>,
    /// Nova's path for the instances directory, if that is shared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances_path: Option<String>,
    /// The NFS mounts that hold disks of the host's guests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nfs_mounts: Vec<NfsMount>,
    #[serde(default)]
    pub safeguards: Safeguards,
    /// Nova's `report_interval`, if the agent has read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nova_report_interval: Option<Duration>,
    /// Whether its agent has no key of its own, so that any other node can forge its readings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_shared_secret: bool,
}

/// The settings of a node that make its boot safe even if no decider can react.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Safeguards {
    /// Whether neither libvirt nor Nova starts guests when the host boots.
    pub prevents_autostart: bool,
    /// Whether nova-compute runs only while a shared instances directory is mounted.
    pub requires_mount: bool,
}

/// How a host has mounted an NFS export.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NfsMount {
    /// The export, as in a guest's `disks`.
    pub disk: String,
    /// The mount option `vers`.
    pub version: String,
    /// The mount option of that name, which `nolock` sets to `all`.
    pub local_lock: String,
}

/// The properties that determine which instances a host can receive.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Hosting {
    /// The host's `cell` tag. Nova's API does not show cells.
    pub cell: Option<String>,
    /// Where Nova keeps the disks that are not volumes; empty if that is unknown.
    pub nova_storage: Vec<String>,
    /// The ID of the Ceph cluster, if Nova's disks are RBD images.
    pub ceph_fsid: Option<String>,
}

/// Whether a host's readings arrive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum Heartbeat {
    /// They arrive in time.
    #[default]
    Alive,
    /// A collector was listening and has received nothing since this time.
    Silent { since: UtcTime },
    /// The collector cannot confirm that the data is valid. The reason is a code such as `collector_deaf`.
    Unusable { reason: String },
}

impl Heartbeat {
    /// Parses the reason of an unusable heartbeat, if it is a known `UnknownReason`.
    pub(crate) fn unknown_reason(&self) -> Option<UnknownReason> {
        let Heartbeat::Unusable { reason } = self else {
            return None;
        };
        named(reason)
    }
}

codes! {
    /// Why a host's failure is expected.
    Excuse {
        Maintenance = "maintenance",
        /// The host announced a reboot within the last 15 minutes.
        Reboot = "reboot",
        /// The host announced a power-off while no guest was running.
        Poweroff = "poweroff",
    }

    /// How a host was shut down in an orderly way.
    Announcement {
        Reboot = "reboot",
        Poweroff = "poweroff",
    }
}

/// A host's `storage_connectivity`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum Storage {
    /// There is no current reading, or its value is not recognised.
    #[default]
    Unknown,
    /// It has been 1 since this time.
    Reachable { since: UtcTime },
    /// It has been 0 since this time.
    Lost {
        since: UtcTime,
        /// The number of consecutive failed polls.
        rounds: u32,
    },
}

/// A storage probe of one host: a pinged gateway, a service or a path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gateway {
    /// The probe target, as configured.
    pub address: String,
    /// When the target became reachable from the host; None if it is lost or unknown.
    pub up_since: Option<UtcTime>,
    /// Whether the probe is known to have failed.
    #[serde(default)]
    pub is_lost: bool,
    /// The backing storage of a path, in the format of an instance's `disks`. It is `local:` for any target on the host
    /// itself.
    pub source: Option<String>,
}

/// One observer's external probes of a host.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Probe {
    pub observer: String,
    pub result: ProbeResult,
}

/// The current result of an observer's probes on all networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum ProbeResult {
    /// The host answers on at least one network.
    Answers,
    /// The host answers on no network, although other addresses answer on each of those networks.
    Down {
        since: UtcTime,
        /// Whether one of these networks is the host's storage network.
        on_storage: bool,
    },
    /// The result is stale or inconclusive, or the host is known to ignore pings.
    Unknown,
}

/// A host's fence devices. A level is one way to fence the host: a power level switches it off, and the storage level
/// puts its addresses on Ceph's blocklist.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Devices {
    /// The IDs of the host's power levels, in the order in which they are tried. An ID is human-readable and contains
    /// no secret. It changes when the level is pointed at a different device.
    pub levels: Vec<String>,
    /// Those of the `levels` that still work when the host has lost all power, such as switched outlets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub external: Vec<String>,
    /// Whether the host sends kdump notices.
    pub has_kdump: bool,
    /// The storage fence level, which is tried when no power level that answers is left.
    pub storage: Option<StorageLevel>,
    /// Whether the decider has a login for a Ceph cluster.
    #[serde(default)]
    pub has_ceph: bool,
}

/// A fence level that blocklists the host on a Ceph cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StorageLevel {
    pub id: String,
    /// The cluster's name in the devices file.
    pub cluster: String,
    /// Addresses to blocklist in addition to those that the agent reports.
    pub addresses: BTreeSet<IpAddr>,
    /// Addresses that the agent reports but that the host never uses to reach the cluster.
    pub ignored: BTreeSet<IpAddr>,
    /// The cluster's `mon_host` in the devices file. A change keeps the level's ID, but makes its check due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mon_host: Option<String>,
}

impl Devices {
    /// The storage level of a host that has no power level.
    pub(crate) fn sole_storage(&self) -> Option<&StorageLevel> {
        if self.levels.is_empty() {
            self.storage.as_ref()
        } else {
            None
        }
    }

    pub(crate) fn is_storage_level(&self, id: &str) -> bool {
        self.storage.as_ref().is_some_and(|level| level.id == id)
    }

    /// The IDs of the power levels and the storage level.
    pub(crate) fn all_levels(&self) -> impl Iterator<Item = &String> {
        let storage = self.storage.iter().map(|level| &level.id);
        self.levels.iter().chain(storage)
    }
}

impl Host {
    /// Returns the host's cluster as a map key. An empty name becomes None for speed: most hosts have no cluster, and
    /// glibc's AVX-512 `memcmp` is 100 times slower on empty strings.
    pub(crate) fn cluster_key(&self) -> Option<&str> {
        if self.cluster.is_empty() {
            None
        } else {
            Some(self.cluster.as_str())
        }
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.heartbeat == Heartbeat::Alive
    }

    /// Whether the heartbeats are known to have stopped. With an unusable heartbeat, a host is neither alive nor
    /// silent.
    pub(crate) fn is_silent(&self) -> bool {
        self.silent_since().is_some()
    }

    pub(crate) fn silent_since(&self) -> Option<UtcTime> {
        match self.heartbeat {
            Heartbeat::Silent { since } => Some(since),
            _ => None,
        }
    }

    /// Whether the host shows that it is running, by heartbeats or at least by ping replies.
    pub(crate) fn responds(&self) -> bool {
        self.is_alive() || self.answers_pings()
    }

    /// Whether the host sends heartbeats and, if it is a compute node, reaches its storage.
    pub(crate) fn is_healthy(&self) -> bool {
        let lacks_storage = self.is_compute && !matches!(self.storage, Storage::Reachable { .. });
        self.is_alive() && !lacks_storage
    }

    /// Whether the host has just missed a heartbeat without an excuse. It counts as silent up to two seconds later.
    /// Nothing is decided on lateness, but the decider can already begin to read the host's BMC and Nova.
    pub(crate) fn is_late(&self) -> bool {
        self.late_since.is_some() && self.excuse.is_none()
    }

    /// Whether the host is in maintenance, is within an announced reboot, or was shut down.
    pub(crate) fn is_down_on_purpose(&self) -> bool {
        self.excuse.is_some() || self.announcement == Some(Announcement::Poweroff)
    }

    pub(crate) fn is_in_maintenance(&self) -> bool {
        self.excuse == Some(Excuse::Maintenance)
    }

    pub(crate) fn answers_pings(&self) -> bool {
        self.probes
            .iter()
            .any(|probe| probe.result == ProbeResult::Answers)
    }
}
