//! Tells whether two descriptions mean the same Ceph cluster.
//!
//! A cluster is identified by its *fsid*, the unique ID that Ceph gives it. Nothing else is reliable: pool names repeat
//! across clusters, and a guest's XML keeps the monitor addresses that the cluster had when the guest started. The
//! addresses are therefore compared only if an fsid is missing, as with an older agent.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::{Blocklist, CephCluster, Guest, HostRecord};

/// The default Ceph monitor ports, assumed if a disk specifies no port.
const MONITOR_PORTS: [u16; 2] = [3300, 6789];

/// What an agent reports in place of a monitor list or an fsid that it does not know.
const UNKNOWN: &str = "unknown";

/// A cluster as its own monitors describe it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CephIdentity<'a> {
    /// None in a record from before 0.7.
    pub fsid: Option<&'a str>,
    pub monitors: &'a BTreeSet<SocketAddr>,
}

/// A cluster on which a guest has disks, as its agent describes it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskCluster<'a> {
    pub(crate) fsid: Option<&'a str>,
    /// Some monitors from the guest's XML, separated by commas.
    pub(crate) monitors: &'a str,
}

impl CephIdentity<'_> {
    /// Whether the disks are known to be on this cluster.
    pub(crate) fn holds(self, disks: DiskCluster<'_>) -> bool {
        if let Some(own) = self.fsid
            && let Some(other) = disks.fsid
        {
            return own == other;
        }
        let mut monitors = disks.monitors.split(',');
        monitors.any(|monitor| self.has_monitor(monitor))
    }

    /// Whether `monitor`, an IP address with or without a port, is one of the cluster's monitors. A host name never is.
    fn has_monitor(self, monitor: &str) -> bool {
        if let Ok(address) = monitor.parse::<SocketAddr>() {
            return self.monitors.contains(&address);
        }
        let Ok(ip) = monitor.parse::<IpAddr>() else {
            return false;
        };
        MONITOR_PORTS
            .iter()
            .any(|port| self.monitors.contains(&SocketAddr::new(ip, *port)))
    }
}

impl<'a> DiskCluster<'a> {
    /// Whether the agent has reported any of the cluster's monitors.
    pub(crate) fn is_known(self) -> bool {
        self.monitors != UNKNOWN
    }

    /// Whether both are known to be one cluster.
    pub(crate) fn is_same(self, other: DiskCluster<'_>) -> bool {
        if let Some(own) = self.fsid
            && let Some(other) = other.fsid
        {
            return own == other;
        }
        // Each list may be partial, so one common monitor is enough.
        self.monitor_hosts()
            .any(|own| other.monitor_hosts().any(|host| host == own))
    }

    /// Returns the monitors' addresses without their ports, since one monitor listens on two ports.
    fn monitor_hosts(self) -> impl Iterator<Item = &'a str> {
        let monitors = self.monitors.split(',');
        monitors.map(|monitor| match monitor.rsplit_once(':') {
            Some((host, _port)) => host,
            None => monitor,
        })
    }
}

impl Guest {
    /// Whether the guest has a disk on this Ceph cluster.
    pub fn uses_ceph(&self, cluster: CephIdentity<'_>) -> bool {
        self.ceph_clusters().any(|disks| cluster.holds(disks))
    }

    /// The clusters of the guest's RBD disks.
    pub(crate) fn ceph_clusters(&self) -> impl Iterator<Item = DiskCluster<'_>> {
        // `rbd_monitors` has one entry per cluster. `rbd_fsids` has the same order, but may be empty.
        let monitor_lists = self.rbd_monitors.iter().enumerate();
        monitor_lists.map(|(index, monitors)| {
            let fsid = self.rbd_fsids.get(index).map(String::as_str);
            DiskCluster {
                fsid: fsid.filter(|fsid| *fsid != UNKNOWN),
                monitors,
            }
        })
    }
}

impl CephCluster {
    pub fn identity(&self) -> CephIdentity<'_> {
        CephIdentity {
            fsid: self.fsid.as_deref(),
            monitors: &self.monitors,
        }
    }
}

impl Blocklist {
    /// The cluster on which the host is blocklisted.
    pub(crate) fn identity(&self) -> CephIdentity<'_> {
        CephIdentity {
            fsid: self.fsid.as_deref(),
            monitors: &self.monitors,
        }
    }
}

impl HostRecord {
    /// The cluster on which the host would be blocklisted, as seen at the last successful check.
    pub(crate) fn ceph(&self) -> CephIdentity<'_> {
        CephIdentity {
            fsid: self.ceph_fsid.as_deref(),
            monitors: &self.ceph_monitors,
        }
    }
}
