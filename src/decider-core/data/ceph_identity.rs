//! Tells whether two descriptions mean the same Ceph cluster.
//!
//! A cluster is identified by its *fsid*, the unique ID that Ceph gives it. Nothing else is reliable: pool names repeat
//! across clusters, and a guest's XML keeps the monitor addresses that the cluster had when the guest started. The
//! addresses are therefore compared only if an fsid is missing, as with an older agent.
//!
//! An agent takes the fsid from a client's configuration file, where Ceph does not verify it. So an fsid proves nothing
//! if the cluster has none of the monitors that are configured with it.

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
    /// Some `IP:PORT` that the host's files give together with the fsid, separated by commas.
    configured_monitors: Option<&'a str>,
}

impl CephIdentity<'_> {
    /// Whether the disks are known to be on this cluster.
    pub(crate) fn holds(self, disks: DiskCluster<'_>) -> bool {
        if let Some(own) = self.fsid
            && let Some(other) = disks.fsid
        {
            if own != other {
                return false;
            }
            let configured = disks.configured_monitors;
            if configured.is_none_or(|monitors| self.has_configured_monitor(monitors)) {
                return true;
            }
        }
        let mut monitors = disks.monitors.split(',');
        monitors.any(|monitor| self.has_monitor(monitor))
    }

    /// Whether the cluster has one of these monitors. Either standard port will do, since a file need not name one.
    fn has_configured_monitor(self, monitors: &str) -> bool {
        let mut addresses = monitors.split(',').flat_map(str::parse::<SocketAddr>);
        addresses.any(|address| {
            let has_standard_port = MONITOR_PORTS.contains(&address.port());
            self.monitors.contains(&address)
                || (has_standard_port && self.has_monitor_at(address.ip()))
        })
    }

    /// Whether `monitor`, an IP address with or without a port, is one of the cluster's monitors. A host name never is.
    fn has_monitor(self, monitor: &str) -> bool {
        if let Ok(address) = monitor.parse::<SocketAddr>() {
            return self.monitors.contains(&address);
        }
        monitor.parse().is_ok_and(|ip| self.has_monitor_at(ip))
    }

    fn has_monitor_at(self, ip: IpAddr) -> bool {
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
        // `rbd_monitors` has one entry per cluster. `rbd_fsids` has the same order, but may be empty. Its entries
        // are `FSID` or `FSID@CONFIGURED_MONITORS`.
        let monitor_lists = self.rbd_monitors.iter().enumerate();
        monitor_lists.map(|(index, monitors)| {
            let entry = self.rbd_fsids.get(index).map_or(UNKNOWN, String::as_str);
            let mut parts = entry.split('@');
            DiskCluster {
                fsid: parts.next().filter(|fsid| *fsid != UNKNOWN),
                monitors,
                configured_monitors: parts.next().filter(|monitors| *monitors != UNKNOWN),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_fsid_counts_only_with_a_monitor_that_the_cluster_has() {
        let monitors = BTreeSet::from(["10.0.0.1:6789".parse().unwrap()]);
        let cluster = CephIdentity {
            fsid: Some("ours"),
            monitors: &monitors,
        };
        for (of_disk, fsid, expected) in [
            ("10.0.1.1:6789", "ours@10.0.1.1:6789", false),
            ("10.0.1.1:6789", "ours@10.0.0.1:7000", false),
            ("10.0.1.1:6789", "ours@10.0.1.1:6789,10.0.0.1:3300", true),
            ("10.0.1.1:6789", "ours@unknown", true),
            ("10.0.0.1:6789", "ours@10.0.1.1:6789", true),
            ("10.0.0.1:6789", "other@10.0.0.1:6789", false),
        ] {
            let guest = Guest {
                rbd_monitors: vec![of_disk.to_owned()],
                rbd_fsids: vec![fsid.to_owned()],
                ..Guest::default()
            };
            assert_eq!(guest.uses_ceph(cluster), expected, "{of_disk} {fsid}");
        }
    }
}
