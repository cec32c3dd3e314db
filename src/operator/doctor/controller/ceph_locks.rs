//! Checks that an evacuated guest can take over its Ceph locks, and that the decider can shorten the wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::Controller;
use super::failover_check::FailoverCheck;
use crate::config::Subnet;
use crate::db::Database;
use crate::failover::core::Host;
use crate::failover::evidence::{Evidence, Topology};
use crate::failover::fence::{CephClient, DevicesFile};
use crate::operator::doctor::Finding;

const SET_UP: &str = "run `compute-ha setup` with --ceph-conf (docs/guide/fence-devices.md)";

pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    // Other checks report a devices file or a database that cannot be read.
    let path = controller.settings.decider.fence_devices_file.as_deref();
    let Some(file) = path.and_then(|path| DevicesFile::load(path).ok()) else {
        return Vec::new();
    };
    let (clusters, hosts) = (controller.runtime)
        .block_on(async { tokio::join!(file.ceph_clients(), compute_hosts(controller)) });
    let (about, hosts) = (FailoverCheck::CephLocks.about(), hosts.unwrap_or_default());
    if clusters.is_empty() && hosts.iter().any(uses_ceph) {
        return vec![about.warn(
            "the decider has no Ceph login, so guests wait up to 30 s for their locks",
            SET_UP,
        )];
    }
    let subnets = hosts.iter().flat_map(|host| &host.addresses);
    let addresses = subnets
        .filter_map(|it| Some(Subnet::from_cidr(it)?.address()))
        .collect();
    let findings = clusters.into_iter().map(|(name, clients)| match clients {
        Ok(clients) => judge(name, &clients, &addresses),
        Err(failure) => about.warn(
            format!(
                "cannot list the clients, so guests wait up to 30 s for their locks: {failure}"
            ),
            SET_UP,
        ),
    });
    findings.collect()
}

fn uses_ceph(host: &Host) -> bool {
    let mut probes = host.gateways.iter();
    host.hosting.ceph_fsid.is_some() || probes.any(|it| it.address.starts_with("ceph://"))
}

async fn compute_hosts(controller: &Controller) -> Option<Vec<Host>> {
    let settings = &controller.settings;
    let database = Database::open_read_only(&settings.database.connection)
        .await
        .ok()?;
    let (mut evidence, mut hosts) = (
        Evidence::new(Topology::from(&settings.decider)),
        BTreeMap::new(),
    );
    let result = evidence.read(&database, &mut hosts, BTreeSet::new()).await;
    database.close().await;
    result.ok()?;
    Some(hosts.into_values().filter(|host| host.is_compute).collect())
}

/// Judges the users that are connected from the compute nodes. Nova's is among them while any guest runs.
fn judge(cluster: &str, clients: &[CephClient], nodes: &BTreeSet<IpAddr>) -> Finding {
    let about = FailoverCheck::CephLocks.about();
    let users = |may_break_locks: bool| {
        let of_nodes = clients.iter().filter(|it| nodes.contains(&it.address.ip()));
        let matching = of_nodes.filter(|it| it.may_break_locks() == may_break_locks);
        let names = BTreeSet::from_iter(matching.map(|it| it.user.as_str()));
        Some(Vec::from_iter(names).join(", ")).filter(|it| !it.is_empty())
    };
    match (users(false), users(true)) {
        (Some(unable), _) => about.warn(
            format!("ceph {cluster}: {unable} may not break locks, so its guests cannot write after a failover"),
            "if Nova uses it, give it the monitor capability `profile rbd`, and live-migrate or restart its guests",
        ),
        (None, Some(able)) => about.pass(format!("ceph {cluster}: {able} may break locks")),
        (None, None) => about.unseen(format!("no compute node is connected to ceph {cluster}"), "start an instance with a disk there"),
    }
}
