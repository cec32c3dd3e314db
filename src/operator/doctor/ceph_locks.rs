//! Checks that an evacuated guest can take over its Ceph locks, and that the decider can shorten the wait for them.
//!
//! A running guest holds an exclusive lock on each of its Ceph disks, and a failed host cannot release those locks. The
//! evacuated guest can write only after its Ceph user has broken them, which needs a permission. If the decider has a
//! Ceph login of its own, the guest does not have to wait as long for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha_config::Subnet;
use ha_db::Database;
use ha_decider::evidence::{Evidence, Topology};
use ha_decider_core::Host;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding};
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
        .block_on(async { tokio::join!(file.ceph_clients(), read_compute_hosts(controller)) });
    // `clusters` has one entry for each Ceph login in the devices file.
    if clusters.is_empty() {
        findings.extend(judge_missing_login(hosts.as_deref()));
        return;
    }
    let addresses = hosts.as_deref().map(addresses_of);
    for (name, clients) in clusters {
        let finding = match (clients, &addresses) {
            (Ok(clients), Some(addresses)) => judge_lock_rights(name, &clients, addresses),
            (Ok(_), None) => hosts_unreadable(),
            (Err(failure), _) => Code::ceph_unavailable
                .found(format!("cannot list the clients of ceph {name}: {failure}")),
        };
        findings.add(finding);
    }
}

/// Warns that the decider has no Ceph login, unless no host uses Ceph. `hosts` is `None` if they could not be read.
fn judge_missing_login(hosts: Option<&[Host]>) -> Option<Finding> {
    let Some(hosts) = hosts else {
        // Without a login, a failover is only slower.
        let is_only_a_warning = true;
        return Some(hosts_unreadable().tolerated_if(is_only_a_warning));
    };
    if !hosts.iter().any(uses_ceph) {
        return None;
    }
    let found = "the decider has no Ceph login, so guests wait up to 30 s for their locks";
    Some(Code::ceph_login_missing.found(found))
}

fn hosts_unreadable() -> Finding {
    Code::ceph_locks_unchecked.found("the compute nodes could not be read")
}

fn addresses_of(hosts: &[Host]) -> BTreeSet<IpAddr> {
    hosts
        .iter()
        .flat_map(|host| &host.addresses)
        .filter_map(|cidr| Subnet::from_cidr(cidr))
        .map(|subnet| subnet.address())
        .collect()
}

/// Whether the host reports the ID of a Ceph cluster, or monitors a Ceph cluster as its storage.
fn uses_ceph(host: &Host) -> bool {
    let probes_ceph = host
        .gateways
        .iter()
        .any(|gateway| gateway.address.starts_with("ceph://"));
    host.hosting.ceph_fsid.is_some() || probes_ceph
}

/// Reads the compute nodes as the decider sees them. Returns `None` if the database cannot be read.
async fn read_compute_hosts(controller: &Controller) -> Option<Vec<Host>> {
    let settings = &controller.settings;
    let database = Database::open_read_only(&settings.database.connection)
        .await
        .ok()?;
    let mut evidence = Evidence::new(Topology::from(&settings.decider));
    let mut hosts = BTreeMap::new();
    // `read` stores its result in `hosts`.
    let result = evidence.read(&database, &mut hosts, BTreeSet::new()).await;
    database.close().await;
    if result.is_err() {
        return None;
    }
    Some(hosts.into_values().filter(|host| host.is_compute).collect())
}

/// Reports whether the Ceph users that are connected from the compute nodes may break locks. Nova's Ceph user is among
/// them while any guest runs.
fn judge_lock_rights(cluster: &str, clients: &[CephClient], nodes: &BTreeSet<IpAddr>) -> Finding {
    let (permitted, denied): (Vec<&CephClient>, Vec<&CephClient>) = clients
        .iter()
        .filter(|client| nodes.contains(&client.address.ip()))
        .partition(|client| client.may_break_locks());
    let permitted_users = user_names(&permitted);
    let denied_users = user_names(&denied);
    if !denied_users.is_empty() {
        let effect = "so its guests cannot write after a failover";
        Code::ceph_user_unable.found(format!(
            "ceph {cluster}: {denied_users} may not break locks, {effect}"
        ))
    } else if !permitted_users.is_empty() {
        Code::ceph_locks_ok.found(format!("ceph {cluster}: {permitted_users} may break locks"))
    } else {
        Code::ceph_unused.found(format!("no compute node is connected to ceph {cluster}"))
    }
}

/// Lists the clients' Ceph users, sorted and without duplicates.
fn user_names(clients: &[&CephClient]) -> String {
    let names: BTreeSet<&str> = clients.iter().map(|client| client.user.as_str()).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}
