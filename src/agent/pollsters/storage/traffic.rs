//! Tells whether storage still works although its probes fail, from the traffic on established connections.
//!
//! Pure: no I/O and no clock.
//!
//! Every probe needs a new connection or a ping. A stateful firewall or a full conntrack table drops those, while the
//! guests keep working. Only traffic after the failure was noticed counts, so a cut link is reported without delay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use ha_model::storage_probe::{ProbeKind, other_port, port};

use super::connections::{Connection, Owner, Sockets};

/// How long an exchange of data shows that a connection works. An idle Ceph client sends a keepalive every 10 s, and an
/// iSCSI initiator every 5 s.
const WORKS_FOR: Duration = Duration::from_secs(25);

/// The default ports of Ceph's OSDs, which its managers and metadata servers share.
const OSD_PORTS: RangeInclusive<u16> = 6800..=7568;
/// The same with those of its monitors.
const CEPH_PORTS: [RangeInclusive<u16>; 3] = [3300..=3300, 6789..=6789, OSD_PORTS];
const NFS_PORT: u16 = 2049;
const ISCSI_PORT: u16 = 3260;

/// The traffic of the node's connections since its storage probes began to fail.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    by_cookie: BTreeMap<u64, Progress>,
}

#[derive(Debug)]
struct Progress {
    /// The connection's counters at its last exchange, or when it was first seen.
    connection: Connection,
    exchanged_at: Option<Instant>,
}

/// A ping or service probe that has failed.
pub(super) struct FailedProbe<'a> {
    pub(super) name: &'a str,
    pub(super) address: IpAddr,
    /// This node's address on the route to `address`.
    pub(super) source: Option<IpAddr>,
}

impl Traffic {
    /// Takes the current counters. Data must flow both ways, because a link can fail in one direction.
    pub(super) fn update(&mut self, sockets: Sockets, now: Instant) {
        let mut known = std::mem::take(&mut self.by_cookie);
        for connection in without_osd_traffic(sockets) {
            let mut progress = known.remove(&connection.cookie).unwrap_or(Progress {
                connection,
                exchanged_at: None,
            });
            if connection.acknowledged > progress.connection.acknowledged
                && connection.received > progress.connection.received
            {
                progress.connection = connection;
                progress.exchanged_at = Some(now);
            }
            self.by_cookie.insert(connection.cookie, progress);
        }
    }

    /// Whether a connection to the storage that this probe tests has recently exchanged data.
    pub(super) fn contradicts(&self, probe: &FailedProbe<'_>, now: Instant) -> bool {
        let is_recent = |at: Instant| now.saturating_duration_since(at) <= WORKS_FOR;
        self.by_cookie.values().any(|progress| {
            progress.exchanged_at.is_some_and(is_recent) && probe.stands_for(&progress.connection)
        })
    }
}

impl FailedProbe<'_> {
    /// Whether the connection leads to the storage that this probe tests.
    fn stands_for(&self, connection: &Connection) -> bool {
        let peer = connection.peer;
        // A server on this node responds without the network.
        if peer.ip() == connection.local {
            return false;
        }
        let is_to_server = peer.ip() == self.address;
        let is_to_probed_port =
            [port(self.name), other_port(self.name)].contains(&Some(peer.port()));
        // The OSDs of a converged host also use a cluster network, over which no guest reaches its disks.
        let is_on_probed_network = self.source == Some(connection.local);
        let is_ceph = CEPH_PORTS.iter().any(|ports| ports.contains(&peer.port()));
        let is_storage = is_ceph || [NFS_PORT, ISCSI_PORT].contains(&peer.port());
        match ProbeKind::of(self.name) {
            ProbeKind::Ping => is_storage && (is_to_server || is_on_probed_network),
            // A guest's I/O goes to the OSDs, and its session to just one of the monitors.
            ProbeKind::Ceph if is_ceph && is_on_probed_network => true,
            ProbeKind::Ceph | ProbeKind::Nfs | ProbeKind::Iscsi | ProbeKind::Tcp => {
                is_to_server && is_to_probed_port
            }
            ProbeKind::Path => false,
        }
    }
}

/// Returns the connections, except those from this node's OSDs to other OSDs. Converged hosts that are cut off together
/// go on exchanging heartbeats over them, while no guest reaches its disks.
///
/// A guest that shares both the user and the cgroup of an OSD still counts through its session with a monitor.
fn without_osd_traffic(sockets: Sockets) -> Vec<Connection> {
    let osd_owners: BTreeSet<Owner> = sockets
        .listeners
        .iter()
        .filter(|listener| OSD_PORTS.contains(&listener.port))
        .map(|listener| listener.owner)
        .collect();
    let mut connections = sockets.connections;
    connections.retain(|connection| {
        let is_to_osd = OSD_PORTS.contains(&connection.peer.port());
        !(is_to_osd && osd_owners.contains(&connection.owner))
    });
    connections
}

#[cfg(test)]
mod tests {
    use ha_model::storage_probe::address;
    use ha_support::clock;

    use super::super::connections::Listener;
    use super::*;

    const MONITOR: &str = "ceph://10.0.0.1:3300";

    const GUEST: Owner = Owner {
        user: 0,
        cgroup: Some(7),
    };

    fn only(connection: Connection) -> Sockets {
        Sockets {
            connections: vec![connection],
            listeners: Vec::new(),
        }
    }

    fn connection(local: &str, peer: &str, acknowledged: u64, received: u64) -> Connection {
        Connection {
            cookie: 1,
            owner: GUEST,
            local: local.parse().unwrap(),
            peer: peer.parse().unwrap(),
            acknowledged,
            received,
        }
    }

    fn probe(name: &str) -> FailedProbe<'_> {
        FailedProbe {
            name,
            address: address(name).unwrap(),
            source: "10.0.0.9".parse().ok(),
        }
    }

    #[test]
    fn only_a_recent_exchange_in_both_directions_contradicts_a_probe() {
        let start = clock::now();
        let mut traffic = Traffic::default();
        for (seconds, acknowledged, received, expected) in [
            // Traffic from before the failure.
            (0, 100, 100, false),
            // The server still sends, but gets nothing.
            (1, 100, 200, false),
            (2, 110, 200, true),
            (27, 110, 200, true),
            (28, 110, 200, false),
            // The server's kernel acknowledges, but the server hangs.
            (29, 120, 200, false),
            (30, 120, 210, true),
        ] {
            let now = start + Duration::from_secs(seconds);
            let current = connection("10.0.0.9", "10.0.0.1:3300", acknowledged, received);
            traffic.update(only(current), now);
            assert_eq!(
                traffic.contradicts(&probe(MONITOR), now),
                expected,
                "{seconds}"
            );
        }

        let closed_at = start + Duration::from_secs(31);
        traffic.update(Sockets::default(), closed_at);
        assert!(!traffic.contradicts(&probe(MONITOR), closed_at));
    }

    #[test]
    fn only_what_an_osds_owner_sends_to_other_osds_is_ignored() {
        let other_user = Owner { user: 167, ..GUEST };
        let other_cgroup = Owner {
            cgroup: Some(8),
            ..GUEST
        };
        for (owner, port, peer, is_counted) in [
            (GUEST, 6802, "10.0.0.5:6804", false),
            (GUEST, 6802, "10.0.0.1:3300", true),
            (GUEST, 5900, "10.0.0.5:6804", true),
            (other_user, 6802, "10.0.0.5:6804", true),
            (other_cgroup, 6802, "10.0.0.5:6804", true),
        ] {
            let mut sockets = only(connection("10.0.0.9", peer, 0, 0));
            sockets.listeners.push(Listener { owner, port });
            let counted = without_osd_traffic(sockets);
            assert_eq!(!counted.is_empty(), is_counted, "{owner:?} {port} {peer}");
        }
    }

    #[test]
    fn a_probe_stands_only_for_connections_to_its_own_storage() {
        for (name, local, peer, expected) in [
            (MONITOR, "10.0.0.9", "10.0.0.1:3300", true),
            (MONITOR, "10.0.0.9", "10.0.0.2:6789", true),
            (MONITOR, "10.0.0.9", "10.0.0.5:6804", true),
            (MONITOR, "10.0.0.8", "10.0.0.1:6789", true),
            (MONITOR, "10.1.0.9", "10.1.0.5:6804", false),
            (MONITOR, "10.0.0.9", "10.0.0.9:6804", false),
            (MONITOR, "10.0.0.9", "10.0.0.1:5672", false),
            (MONITOR, "10.0.0.9", "10.0.0.1:2049", false),
            ("nfs://10.0.0.1:2049", "10.0.0.9", "10.0.0.1:2049", true),
            ("nfs://10.0.0.1:2049", "10.0.0.9", "10.0.0.2:2049", false),
            ("nfs://10.0.0.1:2049", "10.0.0.9", "10.0.0.1:3300", false),
            ("iscsi://10.0.0.1:3261", "10.0.0.8", "10.0.0.1:3261", true),
            ("10.0.0.1", "10.0.0.9", "10.0.0.5:3260", true),
            ("10.0.0.1", "10.1.0.9", "10.1.0.5:3260", false),
            ("10.0.0.1", "10.0.0.9", "10.0.0.1:22", false),
        ] {
            let found = probe(name).stands_for(&connection(local, peer, 0, 0));
            assert_eq!(found, expected, "{name}: {local} to {peer}");
        }
    }
}
