//! Lists the clients of a Ceph cluster, and blocklists individual ones.
//!
//! Ceph identifies a client by its address and a nonce, a number that is new for every client. Blocklisting that pair
//! therefore affects no other client, not even one on the same host after a reboot. The monitors' sessions show both
//! values, so no access to any RBD image is needed. A session stays listed for minutes after its client has lost power,
//! so the clients of a host can still be found after the host was powered off.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use ha_decider_core::Failure;
use serde::Deserialize;

use super::ceph::Cluster;
use super::ceph_maps as maps;
use super::process::Deadline;

/// The time allowed for listing the clients. It is short because a host may boot again, and a late listing could then
/// include its new clients, which must not be blocklisted.
pub(super) const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent `ceph` processes for the clients of one monitor. A monitor commits about once a second,
/// so a single process would blocklist only one client per second.
const PARALLEL_MAX: usize = 8;

/// A client with a session at a monitor. QEMU has one for each disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CephClient {
    /// The Ceph user, such as `client.cinder`.
    pub user: String,
    pub address: SocketAddr,
    nonce: u32,
    monitor_caps: String,
}

impl CephClient {
    /// Parses the output of a monitor's `sessions` command, leaving out Ceph's daemons.
    pub fn parse_sessions(output: &str) -> Option<Vec<CephClient>> {
        #[derive(Deserialize)]
        struct Session {
            entity_name: String,
            con_type: String,
            addrs: maps::AddressVector,
            caps: Caps,
        }
        #[derive(Deserialize)]
        struct Caps {
            text: String,
        }
        let sessions: Vec<Session> = serde_json::from_str(output).ok()?;
        let mut clients = Vec::new();
        for session in sessions {
            let is_client =
                session.con_type == "client" && session.entity_name.starts_with("client.");
            // Skip a client with the nonce 0, because its blocklist entry would block the whole address.
            if is_client
                && let Some(first) = session.addrs.addrvec.first()
                && first.nonce != 0
                && let Ok(address) = first.addr.parse()
            {
                clients.push(CephClient {
                    user: session.entity_name,
                    address,
                    nonce: first.nonce,
                    monitor_caps: session.caps.text,
                });
            }
        }
        Some(clients)
    }

    /// Whether the client's monitor capabilities allow it to blocklist another client. librbd must do that before it
    /// can take over a dead client's exclusive lock on an image.
    pub fn may_break_locks(&self) -> bool {
        let mut grants = self.monitor_caps.split([',', ';']);
        grants.any(grant_allows_blocklisting)
    }
}

/// Whether one grant of a user's monitor capabilities, such as `profile rbd` or `allow r`, allows blocklisting.
fn grant_allows_blocklisting(grant: &str) -> bool {
    let words: Vec<&str> = grant
        .split([' ', '\t', '=', '"', '\''])
        .filter(|word| !word.is_empty() && *word != "allow")
        .collect();
    let is_read_write = |access: &str| matches!(access, "*" | "all" | "rw" | "rwx");
    match words[..] {
        ["profile", "rbd" | "rbd-mirror", ..] => true,
        // `allow command "osd blocklist"`
        ["command", "osd", "blocklist", ..] => true,
        // `allow service osd rw`
        ["service", "osd", access, ..] => is_read_write(access),
        // `allow rw`, or `allow rw network 10.0.0.0/8`
        [access] | [access, "network", ..] => is_read_write(access),
        _ => false,
    }
}

/// Lists the clients of all monitors in the quorum.
pub(super) async fn list(
    cluster: &Cluster,
    deadline: Deadline,
) -> Result<Vec<CephClient>, Failure> {
    let lists = list_by_monitor(cluster, deadline).await?;
    Ok(lists.into_values().flatten().collect())
}

/// Like [`list`], by the monitor's name.
pub(super) async fn list_by_monitor(
    cluster: &Cluster,
    deadline: Deadline,
) -> Result<BTreeMap<String, Vec<CephClient>>, Failure> {
    let monitors = cluster
        .query(&["mon", "dump"], maps::parse_quorum, deadline)
        .await?;
    let lists = join_all(
        monitors
            .iter()
            .map(|(name, _)| list_monitor_sessions(cluster, name, deadline)),
    )
    .await;
    let mut clients_by_monitor = BTreeMap::new();
    for ((name, _), clients) in monitors.into_iter().zip(lists) {
        clients_by_monitor.insert(name, clients?);
    }
    Ok(clients_by_monitor)
}

/// Blocklists the clients of a powered-off host for Ceph's default period, as librbd would. `addresses` are the host's.
///
/// Each monitor is handled separately and has its own result, so a monitor that hangs delays only its own clients.
pub(super) async fn evict(
    cluster: &Cluster,
    addresses: &BTreeSet<IpAddr>,
    timeout: Duration,
) -> Vec<Result<(), Failure>> {
    let listing_deadline = Deadline::after(LISTING_TIMEOUT.min(timeout));
    let blocking_deadline = Deadline::after(timeout);
    let mut monitors = match cluster
        .query(&["mon", "dump"], maps::parse_quorum, listing_deadline)
        .await
    {
        Ok(monitors) => monitors,
        Err(failure) => return vec![Err(failure)],
    };

    // Skip any monitor that runs at one of the host's own addresses. It was powered off with the host, although it may
    // still be listed in the quorum.
    monitors.retain(|(_, monitor_addresses)| monitor_addresses.is_disjoint(addresses));

    let evict_from_monitor = |name: String| async move {
        let mut clients = list_monitor_sessions(cluster, &name, listing_deadline).await?;
        clients.retain(|client| addresses.contains(&client.address.ip()));
        block_clients(cluster, clients, blocking_deadline).await
    };
    let names: Vec<String> = monitors.into_iter().map(|(name, _)| name).collect();
    join_all(names.into_iter().map(evict_from_monitor)).await
}

/// Blocklists each of these clients. It waits for all commands, so that one failure does not cancel the others.
async fn block_clients(
    cluster: &Cluster,
    clients: Vec<CephClient>,
    deadline: Deadline,
) -> Result<(), Failure> {
    let block = |client: CephClient| async move {
        let entry = format!("{}/{}", client.address, client.nonce);
        cluster
            .run(&["osd", "blocklist", "add", &entry], deadline)
            .await
            .map(drop)
    };
    let results: Vec<Result<(), Failure>> = stream::iter(clients)
        .map(block)
        .buffer_unordered(PARALLEL_MAX)
        .collect()
        .await;
    results.into_iter().collect()
}

/// Lists the clients that have a session at one monitor.
async fn list_monitor_sessions(
    cluster: &Cluster,
    monitor: &str,
    deadline: Deadline,
) -> Result<Vec<CephClient>, Failure> {
    let target = format!("mon.{monitor}");
    cluster
        .query(
            &["tell", &target, "sessions"],
            CephClient::parse_sessions,
            deadline,
        )
        .await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parsed(kind: &str, nonce: u32, caps: &str) -> Option<CephClient> {
        let session = json!([{"entity_name": "client.a", "con_type": kind, "caps": {"text": caps},
            "addrs": {"addrvec": [{"type": "any", "addr": "[fd00::1]:0", "nonce": nonce}]}}]);
        CephClient::parse_sessions(&session.to_string())
            .unwrap()
            .pop()
    }

    #[test]
    fn daemons_and_clients_without_a_nonce_are_never_listed() {
        assert!(parsed("client", 7, "").is_some());
        assert_eq!(parsed("osd", 7, ""), None);
        assert_eq!(parsed("client", 0, ""), None);
    }

    #[test]
    fn only_capabilities_that_allow_blocklisting_can_break_locks() {
        for (caps, expected) in [
            ("profile rbd", true),
            ("allow profile rbd network 10.0.0.0/8", true),
            ("allow r, allow command \"osd blocklist\"", true),
            ("allow *", true),
            ("allow r", false),
            ("profile rbd-mirror-peer", false),
            ("allow r, allow command \"osd blacklist\"", false),
            ("", false),
        ] {
            assert_eq!(
                parsed("client", 7, caps).unwrap().may_break_locks(),
                expected,
                "{caps}"
            );
        }
    }
}
