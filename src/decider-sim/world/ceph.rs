//! Models the true state of the Ceph cluster `main` and its blocklist.
//!
//! Ceph refuses clients from the addresses on its blocklist. The decider uses that to fence a host that it cannot power
//! off. It also lists the clients' *sessions* at the monitors, to see whether a silent host's guests still run.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ha_decider_core::{Action, CephCluster, Failure, FailureKind, Outcome, Sessions};

use super::cloud::Cloud;
use super::faults::{CloudFault, HostFault};
use super::machine::Machine;
use super::nova::Instance;
use super::{MONITOR, Seconds, failure};

pub(crate) const CLUSTER: &str = "main";
const OSD: &str = "10.0.255.2";
/// How long Ceph takes to mark a silent OSD as down.
pub(crate) const OSD_GRACE: Seconds = 29;
/// How long a silent metadata server stays in the map: `mds_beacon_grace`.
pub(crate) const MDS_GRACE: Seconds = 15;
/// The fsid of the cluster `main`.
const FSID: &str = "main";
/// How long a silent client keeps its session: `mon_session_timeout`.
pub(crate) const SESSION_TIMEOUT: Seconds = 300;
/// How long the clients of a monitor that has hung take to reach another.
pub(crate) const RECONNECT_TIME: Seconds = 40;

impl Cloud {
    /// Describes the cluster as the decider would read it now.
    pub fn ceph(&self) -> Result<CephCluster, Failure> {
        if self.faults.has(CloudFault::CephUnreachable) {
            return Err(failure(FailureKind::Unknown, "ceph main: timed out"));
        }
        let address_entries = self.blocklist.iter().map(|address| {
            let prefix = if address.is_ipv4() { 32 } else { 128 };
            format!("{address}/{prefix}")
        });
        let has_osd = |machine: &Machine| {
            machine
                .ceph_heard_at
                .is_some_and(|at| self.now - at < OSD_GRACE)
        };
        let has_metadata_server = |machine: &Machine| {
            machine
                .metadata_server_heard_at
                .is_some_and(|at| self.now - at < MDS_GRACE)
        };
        let mut daemon_addresses = daemons();
        daemon_addresses.extend(self.addresses(has_osd));
        Ok(CephCluster {
            fsid: Some(FSID.to_owned()),
            monitors: [MONITOR.parse().unwrap()].into(),
            daemons: daemon_addresses,
            metadata_servers: self.addresses(has_metadata_server),
            clients: None,
            blocked: self.blocklist.clone(),
            listed: address_entries
                .chain(self.blocked_ranges.iter().cloned())
                .collect(),
        })
    }

    /// Describes the cluster for the check of a host's fence devices. If the host runs a guest, the result also lists
    /// the addresses of all clients.
    pub(crate) fn check_ceph(&self, host: &Machine) -> Result<CephCluster, Failure> {
        Ok(CephCluster {
            clients: host
                .runs_a_guest()
                .then(|| self.addresses(Machine::runs_a_guest)),
            ..self.ceph()?
        })
    }

    /// Lists the monitors' client sessions. `bystanders` are healthy hosts by which the decider checks that the list is
    /// complete: those of them that run a guest are expected to have a session.
    fn list_sessions(&self, bystanders: &BTreeSet<String>) -> Result<Sessions, Failure> {
        if self.faults.has(CloudFault::StorageDown) {
            return Err(failure(FailureKind::Unknown, "ceph main: timed out"));
        }
        // The model assumes the worst case after an election: all clients were connected to the monitor that was lost.
        let is_reconnecting = self
            .elected_at
            .is_some_and(|at| self.now - at < RECONNECT_TIME);
        let has_session = |machine: &Machine| {
            !is_reconnecting
                && !machine.faults.has(HostFault::MonitorsBlocked)
                && machine
                    .client_heard_at
                    .is_some_and(|at| self.now - at < SESSION_TIMEOUT)
        };
        let runs_guest = |host: &&String| self.machines[*host].client_heard_at == Some(self.now);
        Ok(Sessions {
            // This made-up monitor name changes with each election, so that the decider sees a new quorum.
            quorum: [format!("elected at {:?}", self.elected_at)].into(),
            clients: self.addresses(has_session),
            expected: bystanders.iter().filter(runs_guest).cloned().collect(),
        })
    }

    /// The addresses that the matching hosts use for Ceph.
    pub fn addresses(&self, matches: impl Fn(&Machine) -> bool) -> BTreeSet<IpAddr> {
        self.machines
            .values()
            .filter(|machine| matches(machine))
            .filter_map(|machine| machine.ips().next())
            .collect()
    }

    /// Performs one of the decider's actions on Ceph. All of them fail while the cluster is unreachable.
    pub fn call_ceph(&mut self, action: &Action) -> Result<Outcome, Failure> {
        let cluster = self.ceph()?;
        match action {
            Action::InspectCeph { .. } => Ok(Outcome::Ceph(cluster)),
            Action::ListSessions { bystanders, .. } => {
                self.list_sessions(bystanders).map(Outcome::Sessions)
            }
            Action::ReadBlocklist { .. } => Ok(Outcome::Blocked(cluster.blocked)),
            _ => self.change_ceph(action),
        }
    }

    fn change_ceph(&mut self, action: &Action) -> Result<Outcome, Failure> {
        if self.faults.has(CloudFault::CephDeniesChanges) {
            return Err(failure(FailureKind::Unknown, "ceph main: access denied"));
        }
        if self.faults.has(CloudFault::CephIgnoresChanges) {
            return Ok(Outcome::Done);
        }
        match action {
            // The model keeps no state that an eviction would change.
            Action::EvictCephClients { .. } => {}
            Action::Blocklist { addresses, .. } => self.blocklist.extend(addresses),
            Action::Unblocklist { addresses, .. } => {
                self.blocklist
                    .retain(|address| !addresses.contains(address));
            }
            other => panic!("{other:?} is not a call to Ceph"),
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn is_blocklisted(&self, host: &str) -> bool {
        if self.blocklist.is_empty() {
            return false;
        }
        // The host's Ceph clients use its first address.
        let client_address = self.machines[host].ips().next();
        client_address.is_some_and(|address| self.blocklist.contains(&address))
    }

    /// Whether a guest process exists on the host that could write to one of the instance's disks.
    pub(crate) fn may_write(&self, host: &str, instance: &str) -> bool {
        if !self.machines[host].may_run(instance) {
            return false;
        }
        // The blocklist protects only the disks in its own cluster.
        let is_blocked = self.is_blocklisted(host)
            && self
                .nova
                .instances
                .get(instance)
                .is_some_and(is_only_on_main);
        !is_blocked
    }

    pub fn hosts_writing(&self, instance: &str) -> Vec<&str> {
        let mut hosts = self.hosts_running(instance);
        hosts.retain(|host| self.may_write(host, instance));
        hosts
    }
}

/// The addresses of the monitor and the OSD that run on none of the simulated hosts.
pub(crate) fn daemons() -> BTreeSet<IpAddr> {
    let monitor: SocketAddr = MONITOR.parse().unwrap();
    [monitor.ip(), OSD.parse().unwrap()].into()
}

/// Whether all disks of the instance are known to be RBD images in the cluster `main`.
fn is_only_on_main(instance: &Instance) -> bool {
    // An fsid identifies the cluster. Without one, the monitors' addresses must do.
    let is_on_main = if instance.rbd_fsids.is_empty() {
        instance.rbd_monitors.iter().all(|list| list == MONITOR)
    } else {
        instance.rbd_fsids.iter().all(|fsid| fsid == FSID)
    };
    instance.disks.is_some() && instance.is_on_ceph() && is_on_main
}
