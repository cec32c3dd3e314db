//! Checks that an evacuated guest can take over its Ceph locks, and that the decider can shorten the wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha_config::Subnet;
use ha_db::Database;
use ha_decider::evidence::{Evidence, Topology};
use ha_decider_core::Host;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Diagnosis};
use ha_fence::{CephClient, DevicesFile};

use super::Controller;

pub(super) fn check(controller: &Controller, findings: &Findings) {
    // Other checks report a devices file that cannot be read.
    let path = controller.settings.decider.fence_devices_file.as_deref();
    let Some(file) = path.and_then(|path| DevicesFile::load(path).ok()) else {
        return;
    };
    let (clusters, hosts) = controller
        .runtime
        .block_on(async { tokio::join!(file.ceph_clients(), compute_hosts(controller)) });
    let unknown = || Code::ceph_locks_unchecked.found("the compute nodes could not be read");
    if clusters.is_empty() {
        // Without a login, a failover is only slower.
        let missing = "the decider has no Ceph login, so guests wait up to 30 s for their locks";
        return findings.extend(match hosts {
            Some(hosts) => hosts
                .iter()
                .any(uses_ceph)
                .then(|| Code::ceph_login_missing.found(missing)),
            None => Some(unknown().tolerated_if(true)),
        });
    }
    let addresses = hosts.map(|hosts| {
        let subnets = hosts.iter().flat_map(|host| &host.addresses);
        BTreeSet::from_iter(subnets.filter_map(|it| Some(Subnet::from_cidr(it)?.address())))
    });
    findings.extend(clusters.into_iter().map(|(name, clients)| {
        match (clients, &addresses) {
            (Ok(clients), Some(addresses)) => judge(name, &clients, addresses),
            (Ok(_), None) => unknown(),
            (Err(failure), _) => Code::ceph_unavailable
                .found(format!("cannot list the clients of ceph {name}: {failure}")),
        }
    }));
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
fn judge(cluster: &str, clients: &[CephClient], nodes: &BTreeSet<IpAddr>) -> Diagnosis {
    let users = |may_break_locks: bool| {
        let of_nodes = clients.iter().filter(|it| nodes.contains(&it.address.ip()));
        let matching = of_nodes.filter(|it| it.may_break_locks() == may_break_locks);
        let names = BTreeSet::from_iter(matching.map(|it| it.user.as_str()));
        Some(Vec::from_iter(names).join(", ")).filter(|it| !it.is_empty())
    };
    match (users(false), users(true)) {
        (Some(unable), _) => {
            let effect = "so its guests cannot write after a failover";
            Code::ceph_user_unable.found(format!(
                "ceph {cluster}: {unable} may not break locks, {effect}"
            ))
        }
        (None, Some(able)) => {
            Code::ceph_locks_ok.found(format!("ceph {cluster}: {able} may break locks"))
        }
        (None, None) => {
            Code::ceph_unused.found(format!("no compute node is connected to ceph {cluster}"))
        }
    }
}
