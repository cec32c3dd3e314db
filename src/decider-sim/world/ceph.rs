//! Models the true state of the Ceph cluster `main` and its blocklist.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ha_decider_core::{Action, CephCluster, Failure, FailureKind, Outcome, Sessions};

use super::cloud::Cloud;
use super::faults::{CloudFault, HostFault};
use super::machine::Machine;
use super::{Seconds, failure};

pub(crate) const CLUSTER: &str = "main";
pub(crate) const MONITOR: &str = "10.0.255.1:6789";
const OSD: &str = "10.0.255.2";
/// How long Ceph takes to mark a silent OSD as down.
pub(crate) const OSD_GRACE: Seconds = 29;
/// How long a silent metadata server stays in the map: `mds_beacon_grace`.
pub const MDS_GRACE: Seconds = 15;
/// The fsid of the cluster `main`.
const FSID: &str = "main";
/// How long a silent client keeps its session: `mon_session_timeout`.
pub const SESSION_TIMEOUT: Seconds = 300;
/// How long the clients of a monitor that has hung take to reach another.
pub(crate) const RECONNECT_TIME: Seconds = 40;

impl Cloud {
    pub fn ceph(&self) -> Result<CephCluster, Failure> {
        if self.faults.has(CloudFault::CephUnreachable) {
            return Err(failure(FailureKind::Unknown, "ceph main: timed out"));
        }
        let entries = self
            .blocklist
            .iter()
            .map(|it| format!("{it}/{}", if it.is_ipv4() { 32 } else { 128 }));
        let is_up = |it: &Machine| it.ceph_heard_at.is_some_and(|at| self.now - at < OSD_GRACE);
        Ok(CephCluster {
            fsid: Some(FSID.to_owned()),
            monitors: [MONITOR.parse().unwrap()].into(),
            daemons: &daemons() | &self.addresses(is_up),
            metadata_servers: self.addresses(|it| {
                it.metadata_server_heard_at
                    .is_some_and(|at| self.now - at < MDS_GRACE)
            }),
            clients: None,
            blocked: self.blocklist.clone(),
            listed: entries.chain(self.blocked_ranges.iter().cloned()).collect(),
        })
    }

    /// Inspects the cluster in the device check of a host.
    pub fn check_ceph(&self, host: &Machine) -> Result<CephCluster, Failure> {
        let is_client = |it: &Machine| it.guests.keys().any(|id| it.may_run(id));
        Ok(CephCluster {
            clients: is_client(host).then(|| self.addresses(is_client)),
            ..self.ceph()?
        })
    }

    fn sessions(&self, bystanders: &BTreeSet<String>) -> Result<Sessions, Failure> {
        if self.faults.has(CloudFault::StorageDown) {
            return Err(failure(FailureKind::Unknown, "ceph main: timed out"));
        }
        // At worst, the lost monitor had every client.
        let is_reconnecting = self
            .elected_at
            .is_some_and(|at| self.now - at < RECONNECT_TIME);
        let has_session = |it: &Machine| {
            !is_reconnecting
                && !it.faults.has(HostFault::MonitorsBlocked)
                && it
                    .client_heard_at
                    .is_some_and(|at| self.now - at < SESSION_TIMEOUT)
        };
        let runs_guest = |host: &&String| self.machines[*host].client_heard_at == Some(self.now);
        Ok(Sessions {
            quorum: [format!("elected at {:?}", self.elected_at)].into(),
            clients: self.addresses(has_session),
            expected: bystanders.iter().filter(runs_guest).cloned().collect(),
        })
    }

    /// The addresses that the matching hosts use for Ceph.
    pub fn addresses(&self, matches: impl Fn(&Machine) -> bool) -> BTreeSet<IpAddr> {
        let machines = self.machines.values().filter(|it| matches(it));
        machines.filter_map(|it| it.ips().next()).collect()
    }

    pub fn call_ceph(&mut self, action: &Action) -> Result<Outcome, Failure> {
        let cluster = self.ceph()?;
        match action {
            Action::InspectCeph { .. } => return Ok(Outcome::Ceph(cluster)),
            Action::ListSessions { bystanders, .. } => {
                return self.sessions(bystanders).map(Outcome::Sessions);
            }
            Action::ReadBlocklist { .. } => return Ok(Outcome::Blocked(cluster.blocked)),
            _ if self.faults.has(CloudFault::CephDeniesChanges) => {
                return Err(failure(FailureKind::Unknown, "ceph main: access denied"));
            }
            _ if self.faults.has(CloudFault::CephIgnoresChanges) => {}
            Action::EvictCephClients { .. } => {}
            Action::Blocklist { addresses, .. } => self.blocklist.extend(addresses),
            Action::Unblocklist { addresses, .. } => {
                self.blocklist.retain(|it| !addresses.contains(it));
            }
            other => panic!("{other:?} is not a call to Ceph"),
        }
        Ok(Outcome::Done)
    }

    pub fn is_blocklisted(&self, host: &str) -> bool {
        !self.blocklist.is_empty()
            && self.machines[host]
                .ips()
                .take(1)
                .any(|it| self.blocklist.contains(&it))
    }

    /// Whether a guest process exists on the host that could write to one of the instance's disks.
    pub fn may_write(&self, host: &str, instance: &str) -> bool {
        let is_only_on_main = || {
            self.nova.instances.get(instance).is_some_and(|it| {
                let is_rbd = |disks: &Vec<String>| disks.iter().all(|it| it.starts_with("rbd:"));
                let is_on_main = if it.rbd_fsids.is_empty() {
                    it.rbd_monitors.iter().all(|list| list == MONITOR)
                } else {
                    it.rbd_fsids.iter().all(|fsid| fsid == FSID)
                };
                it.disks.as_ref().is_some_and(is_rbd) && is_on_main
            })
        };
        self.machines[host].may_run(instance) && !(self.is_blocklisted(host) && is_only_on_main())
    }

    pub fn hosts_writing(&self, instance: &str) -> Vec<&str> {
        let mut hosts = self.hosts_running(instance);
        hosts.retain(|host| self.may_write(host, instance));
        hosts
    }
}

pub(crate) fn daemons() -> BTreeSet<IpAddr> {
    let monitor: SocketAddr = MONITOR.parse().unwrap();
    [monitor.ip(), OSD.parse().unwrap()].into()
}
