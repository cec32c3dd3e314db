//! Defines the records of Nova and libvirt that decisions use.
//!
//! A [`Server`] is Nova's record of an instance, and a [`Guest`] is what an agent sees of it in libvirt. An instance is
//! *traced* if its action history, Nova's log of the requests for it, is read too. Some fields are set only then.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{HostNames, Resolved, UtcTime};
use serde::{Deserialize, Serialize};

use super::codes::codes;
use super::nova_states::{Task, VmState};

/// The prefixes of `nova_storage` entries that denote shared storage.
const SHARED_STORES: [&str; 4] = ["rbd:", "nfs:", "cephfs:", "glusterfs:"];

/// A `nova-compute` service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Service {
    pub id: String,
    /// The host's name in Nova.
    pub host: String,
    pub is_enabled: bool,
    pub disabled_reason: Option<String>,
    pub is_forced_down: bool,
    /// Whether the service's `state` is `up`.
    pub is_up: bool,
    /// The time of the service's last report, by Nova's clock. It is only compared with earlier values of this field.
    pub updated_at: Option<UtcTime>,
    pub zone: Option<String>,
    /// Whether the cloud has Ironic, whose compute services look like hypervisor services.
    #[serde(default)]
    pub may_be_ironic: bool,
    /// The names of the host's aggregates. They are read only if some host is reserved.
    #[serde(default)]
    pub aggregates: BTreeSet<String>,
    /// Present if Masakari may evacuate the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masakari: Option<MasakariClaim>,
}

/// A host whose service the decider has disabled, and will not enable again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeftDisabled {
    /// The agent's name.
    pub host: String,
    pub nova_host: String,
    /// The closed incident for which it was disabled.
    pub incident: u64,
    pub is_forced_down: bool,
}

/// Why the decider must leave a host to Masakari. Two evacuations of one instance would damage it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MasakariClaim {
    /// The host is in the enabled failover segment of this name.
    Segment(String),
    /// Masakari has not answered this process, or its answer may be out of date. The text is the latest error.
    Unread(String),
}

impl Service {
    pub(crate) fn masakari_segment(&self) -> Option<&str> {
        match &self.masakari {
            Some(MasakariClaim::Segment(name)) => Some(name),
            _ => None,
        }
    }

    pub(crate) fn is_masakari_unread(&self) -> bool {
        matches!(self.masakari, Some(MasakariClaim::Unread(_)))
    }

    /// Whether the service's state allows instances to be moved to its host.
    pub(crate) fn is_target(&self) -> bool {
        self.is_enabled && self.is_up && !self.is_forced_down
    }
}

/// Indexes the services by the name of the agent on their host. A service without a unique matching agent is indexed by
/// its host name in Nova. The two names can differ, such as `node-1` and `node-1.example.org`.
pub fn match_services<'a>(
    agents: impl IntoIterator<Item = &'a str>,
    services: Vec<Service>,
) -> BTreeMap<String, Service> {
    let agents: HostNames<'_> = agents.into_iter().collect();
    let names: Vec<String> = services
        .iter()
        .map(|service| service.host.clone())
        .collect();
    let aliases = agents.resolve_all(names.iter().map(String::as_str));
    let mut candidates_by_agent: BTreeMap<String, Vec<Service>> = BTreeMap::new();
    for service in services {
        let agent = match aliases.get(service.host.as_str()) {
            Some(Resolved::Host(agent)) => (*agent).to_owned(),
            _ => service.host.clone(),
        };
        candidates_by_agent.entry(agent).or_default().push(service);
    }

    let mut matched = BTreeMap::new();
    for (agent, mut candidates) in candidates_by_agent {
        // A renamed host leaves a dead service behind, so the one that has reported last is the host's. Two that are
        // up belong to different machines, and only an exact name matches.
        let are_several_up = candidates.iter().filter(|service| service.is_up).count() > 1;
        candidates
            .sort_by_key(|service| (service.is_up, service.updated_at, service.host == agent));
        let current = candidates.pop_if(|_| !are_several_up);
        matched.extend(
            candidates
                .into_iter()
                .map(|service| (service.host.clone(), service)),
        );
        matched.extend(current.map(|service| (agent, service)));
    }
    matched
}

/// Nova's records about one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Inventory {
    /// The instances on the host, and the additionally requested ones. Deleted instances are omitted.
    pub servers: Vec<Server>,
    /// The migrations from or to the host, of every type. For an instance that [is down
    /// elsewhere](Server::is_down_elsewhere), its migrations between other hosts are included too.
    pub migrations: Vec<Migration>,
}

/// An instance in Nova.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Server {
    pub id: String,
    pub name: String,
    /// The name of the instance's host in Nova.
    pub host: Option<String>,
    pub vm_state: VmState,
    pub task_state: Option<Task>,
    pub metadata: BTreeMap<String, String>,
    /// For a traced instance, when its newest `evacuate` action started, by Nova's clock.
    pub evacuation_started_at: Option<UtcTime>,
    /// For a traced instance, the error of its newest `evacuate` action.
    pub evacuation_error: Option<String>,
    /// Where Nova has logged that error, such as `req-1 in the log of nova-compute on n2`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evacuation_log: Option<String>,
    /// For a traced instance in error, the hosts that have begun to rebuild it since its last successful evacuation and
    /// have not finished, each with the latest such time by Nova's clock. None if that is unknown.
    #[serde(default)]
    pub open_rebuilds: Option<BTreeMap<String, UtcTime>>,
    /// For a traced instance, whether a user ordered its newest `stop` action, and no start has followed. Nova also
    /// stops instances on its own when their guest is down. The decider's stop after an evacuation is skipped.
    pub is_stopped_by_user: Option<bool>,
    /// For a traced instance, whether such a stop by the decider is the newest, and no start has followed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped_by_decider: bool,
    /// For a traced instance, whether someone has started or rebooted it since its newest `evacuate` and `stop` actions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_started_since_evacuation: bool,
    /// For a traced instance, whether its newest action has failed. False if that is an evacuation, because an older
    /// request for the same evacuation may still be running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_last_request_failed: bool,
    /// For a traced instance, whether its newest action is a `delete`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_last_request_delete: bool,
    /// For a traced instance with a task, its newest request. None if Nova hides the steps of that request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_request: Option<LastRequest>,
    /// The instance's fault message, while it is in the `error` state.
    pub fault: Option<String>,
    /// When Nova last changed the instance, by Nova's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_at: Option<UtcTime>,
    /// Whether the instance has never been started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unlaunched: bool,
    /// Whether it has an Ironic flavor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bare_metal: bool,
    pub project: String,
    /// The image ID; None if the instance boots from a volume.
    pub image: Option<String>,
    pub volumes: Vec<String>,
    pub has_ports: bool,
    /// Whether the instance's flavor requests a vTPM; None if Nova hides the extra specs.
    pub has_vtpm: Option<bool>,
    /// Whether its flavor requests PCI devices or accelerators.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_devices: bool,
    /// The values of the property `evacuable`, which opts an instance in or out of evacuation, on its flavor, its
    /// image and its host's aggregates.
    #[serde(default)]
    pub marks: Vec<(MarkSource, String)>,
    /// Whether an outage prevented reading some of the `marks`.
    #[serde(default)]
    pub has_unread_marks: bool,
    #[serde(default)]
    pub size: Resources,
}

/// How far an instance's newest request has come, by Nova's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LastRequest {
    pub made_at: UtcTime,
    /// When a compute host last began a step of it.
    pub step_at: Option<UtcTime>,
}

/// An amount of the resources that the estimates of capacity consider.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resources {
    /// The number of shared and dedicated CPUs combined.
    pub cpus: u64,
    pub memory_mb: u64,
}

impl Resources {
    /// Subtracts this size from the first host in `free` that has room for it. Returns whether there is such a host.
    pub(crate) fn take_from_first_fit(self, free: &mut [Resources]) -> bool {
        for host in free {
            if host.take(self) {
                return true;
            }
        }
        false
    }

    /// Subtracts `size` if it fits, and returns whether it did.
    pub(crate) fn take(&mut self, size: Resources) -> bool {
        let fits = self.cpus >= size.cpus && self.memory_mb >= size.memory_mb;
        if fits {
            self.cpus -= size.cpus;
            self.memory_mb -= size.memory_mb;
        }
        fits
    }
}

/// A row of `os-migrations`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Migration {
    /// The migration ID, which increases within a cell.
    pub id: u64,
    pub instance: String,
    /// `migration_type`, such as `evacuation` or `live-migration`.
    pub kind: String,
    pub status: String,
    pub source: Option<String>,
    pub destination: Option<String>,
    /// When the migration was requested, by Nova's clock.
    #[serde(default)]
    pub created_at: Option<UtcTime>,
    /// When its status last changed, by the same clock.
    #[serde(default)]
    pub updated_at: Option<UtcTime>,
}

/// One agent's report of a libvirt domain. A domain that is missing from a complete poll has no report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Guest {
    /// The instance's UUID in lower case.
    pub instance: String,
    /// The agent's name.
    pub host: String,
    pub state: GuestState,
    /// Whether the report is current; false for a silent host or a hung libvirt.
    pub is_current: bool,
    /// When the guest entered this state.
    pub since: UtcTime,
    /// The writable disks, such as `rbd:vms`; None if the agent does not report them.
    pub disks: Option<Vec<String>>,
    /// A comma-separated list of monitors for each Ceph cluster that holds one of the `disks`. A list may be partial.
    #[serde(default)]
    pub rbd_monitors: Vec<String>,
    /// The fsid of each of those clusters, or `unknown`. Empty if the agent knows none. An fsid from a client's file is
    /// followed by `@` and the monitors that the file lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rbd_fsids: Vec<String>,
    /// Whether anything starts the guest when the host boots.
    #[serde(default)]
    pub starts_on_boot: bool,
    /// The storage of the disks that are neither volumes nor swap; None if the agent is too old to report it.
    pub nova_storage: Option<Vec<String>>,
    #[serde(default)]
    pub devices: GuestDevices,
    /// Whether the guest is down because its QEMU process died or got a signal, or its kernel panicked.
    #[serde(default)]
    pub has_crashed: bool,
    /// Whether libvirt has reported that the guest itself asked to be shut down or suspended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_stopped_itself: bool,
    /// Whether its QEMU does not answer libvirt. It may still write, or resume at any time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hung: bool,
    /// For a stopped guest, when it was last seen active before its latest recorded stop. Unlike `since`, this does not
    /// restart after a gap in the readings.
    #[serde(default)]
    pub ran_until: Option<UtcTime>,
}

/// The devices of a domain that matter to an evacuation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GuestDevices {
    /// How many disks look like Cinder volumes.
    pub volumes: usize,
    pub has_encrypted_volume: bool,
    pub has_tpm: bool,
    /// Whether it has UEFI variables, which libvirt keeps on the host.
    #[serde(default)]
    pub has_nvram: bool,
    /// Whether it has a Manila share.
    #[serde(default)]
    pub has_share: bool,
}

/// By instance, the agents that currently report its guest as running, if there are several.
pub type Duplicates = BTreeMap<String, BTreeSet<String>>;

/// Finds the duplicates among these reports.
pub fn find_duplicates<'a>(guests: impl IntoIterator<Item = &'a Guest>) -> Duplicates {
    let mut duplicates = Duplicates::new();
    for guest in guests.into_iter().filter(|guest| guest.is_running()) {
        let hosts = duplicates.entry(guest.instance.clone()).or_default();
        hosts.insert(guest.host.clone());
    }
    duplicates.retain(|_, hosts| hosts.len() > 1);
    duplicates
}

impl Guest {
    /// Whether a current report shows the guest as running, with or without I/O errors.
    pub(crate) fn is_running(&self) -> bool {
        self.is_current && matches!(self.state, GuestState::Running | GuestState::IoError)
    }

    /// Whether a current report shows the guest as running without a fault.
    pub(crate) fn works(&self) -> bool {
        self.is_current && self.state == GuestState::Running && !self.is_hung
    }

    /// The shared storage that an evacuation target must have.
    pub(crate) fn shared_stores(&self) -> impl Iterator<Item = &String> + Clone {
        let stores = self.nova_storage.iter().flatten();
        stores.filter(|store| is_shared_store(store))
    }

    /// The shared instances directory that holds its disks, if it has one.
    pub(crate) fn shared_directory(&self) -> Option<&String> {
        self.shared_stores()
            .find(|store| !store.starts_with("rbd:"))
    }

    /// The shared storage as text for a message.
    pub(crate) fn shared_store_list(&self) -> String {
        let stores: Vec<&str> = self.shared_stores().map(String::as_str).collect();
        stores.join(", ")
    }

    /// Whether the guest was running or paused. Unlike `is_running`, this also trusts a report that is not current.
    pub fn is_active(&self) -> bool {
        self.state != GuestState::Stopped
    }
}

/// A guest that libvirt reports as crashed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Crash {
    pub instance: String,
    /// The agent's name.
    pub host: String,
    pub at: UtcTime,
}

codes! {
    /// Where an instance's `evacuable` mark can be set, besides its own metadata.
    MarkSource {
        Flavor = "flavor",
        Image = "image",
        Aggregate = "aggregate",
    }

    /// A domain's state.
    #[derive(Default)]
    GuestState {
        #[default]
        Running = "running",
        /// The guest is paused by an I/O error, or is running and had an I/O error within the last minute.
        IoError = "io_error",
        /// Paused for another reason, including an incoming migration, or in an unrecognised state.
        Paused = "paused",
        /// Shut off or crashed.
        Stopped = "stopped",
    }
}

pub(crate) fn is_shared_store(store: &str) -> bool {
    SHARED_STORES.iter().any(|kind| store.starts_with(kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(host: &str, is_up: bool, reported_at: i64) -> Service {
        Service {
            id: format!("service-of-{host}"),
            host: host.to_owned(),
            is_enabled: true,
            disabled_reason: None,
            is_forced_down: false,
            is_up,
            updated_at: Some(UtcTime::from_unix_micros(reported_at)),
            zone: None,
            may_be_ironic: false,
            aggregates: BTreeSet::new(),
            masakari: None,
        }
    }

    #[test]
    fn a_dead_service_under_an_old_name_does_not_win_over_the_current_one() {
        for (old, current) in [("n1", "n1.example.org"), ("n1.example.org", "n1")] {
            for (agent, is_up) in [(old, true), (old, false), (current, true), (current, false)] {
                let services = vec![service(old, false, 1), service(current, is_up, 2)];
                assert_eq!(match_services([agent], services)[agent].host, current);
            }
        }
    }

    #[test]
    fn of_two_live_services_only_the_exact_name_matches() {
        let services = vec![service("n1", true, 1), service("n1.example.org", true, 2)];
        let matched = match_services(["n1"], services);
        assert_eq!(matched["n1"].host, "n1");
        assert_eq!(matched["n1.example.org"].host, "n1.example.org");
    }
}
