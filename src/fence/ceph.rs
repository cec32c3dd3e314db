//! Reads and changes a Ceph cluster's blocklist with the `ceph` program.
//!
//! A blocklisted host can no longer write to the cluster, so its guests can safely be started elsewhere. Monitors keep
//! the cluster's maps, and OSDs store its data. The blocklist is a part of the OSD map.
//!
//! An entry with port 0 and nonce 0 blocks every client at its IP address. OSDs learn of a new entry lazily. However, a
//! client that starts afterwards sends the newer OSD map epoch with each request, and an OSD waits for that map before
//! it serves the request. An OSD that has served the new client therefore accepts no more writes from the old client.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ha_decider_core::{CephCluster, Failure, FailureKind};
use ha_model::Secret;
use ha_support::clock;
use ha_support::text::printable;
use tokio::sync::Mutex;

use super::ceph_maps as maps;
use super::process::{self, Deadline, Invocation, RunError};

pub(super) const PROGRAM: &str = "ceph";

/// The lifetime of a blocklist entry, about 31 years. Ceph requires every entry to expire, and stores the expiry time
/// as an unsigned 32-bit integer.
const EXPIRY_SECONDS: &str = "1000000000";

/// A blocklist entry that matches no client, because its address range is reserved for documentation. Removing it tests
/// the user's permissions: the removal changes nothing, but needs the same capability as a fence.
const ABSENT_ENTRY: &str = "192.0.2.0:0/1";

/// Maximum output size of a command. An OSD map has about 1.5 KiB per OSD.
const OUTPUT_BYTES_MAX: u64 = 32 << 20;

/// Maximum length of a quoted `ceph` error message, in characters.
const MESSAGE_CHARS_MAX: usize = 200;

/// Maximum number of a command's words in an error message. They cover `osd blocklist add` without its arguments.
const COMMAND_WORDS_MAX: usize = 3;

/// How long the result of a cluster check is cached, so that the hourly checks of the cluster's hosts can share it.
pub const CHECK_REUSE: Duration = Duration::from_secs(60);

/// An entry of `ceph_clusters` in the devices file.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) name: String,
    pub(super) mon_host: String,
    /// The Ceph user, such as `client.compute-ha`.
    user: String,
    key: Secret,
    /// The latest [`Cluster::check`], which is reused for [`CHECK_REUSE`].
    last_check: Mutex<Option<CachedCheck>>,
}

#[derive(Debug)]
struct CachedCheck {
    at: Instant,
    result: Result<CephCluster, Failure>,
}

/// A change of the blocklist.
#[derive(Clone, Copy)]
enum Change {
    Add,
    Remove,
}

/// The parts of the output of `mon dump` that are used.
struct MonitorMap {
    fsid: Option<String>,
    monitors: BTreeSet<SocketAddr>,
    /// The name and addresses of each monitor in the quorum.
    quorum: Vec<(String, BTreeSet<IpAddr>)>,
}

impl MonitorMap {
    fn parse(output: &str) -> Option<MonitorMap> {
        Some(MonitorMap {
            fsid: maps::parse_fsid(output),
            monitors: maps::parse_monitor_addresses(output)?,
            quorum: maps::parse_quorum(output)?,
        })
    }
}

impl Cluster {
    pub(super) fn new(name: String, mon_host: String, user: String, key: Secret) -> Self {
        Cluster {
            name,
            mon_host,
            user,
            key,
            last_check: Mutex::new(None),
        }
    }

    /// Reads the addresses of the daemons, and the blocklist.
    pub(super) async fn inspect(&self, deadline: Deadline) -> Result<CephCluster, Failure> {
        let (monitor_map, (osds, blocklist), metadata_servers) = tokio::try_join!(
            self.query(&["mon", "dump"], MonitorMap::parse, deadline),
            self.query(&["osd", "dump"], maps::parse_osd_map, deadline),
            self.query(&["mds", "metadata"], maps::parse_mds_addresses, deadline),
        )?;
        let in_quorum = monitor_map
            .quorum
            .into_iter()
            .flat_map(|(_, addresses)| addresses);
        Ok(CephCluster {
            fsid: monitor_map.fsid,
            daemons: in_quorum.chain(osds).collect(),
            metadata_servers: metadata_servers.into_iter().collect(),
            clients: None,
            listed: maps::blocked_ranges(&blocklist),
            monitors: monitor_map.monitors,
            blocked: maps::long_term_blocked(&blocklist, clock::utc()),
        })
    }

    /// Like [`Cluster::inspect`], and also checks that the user may change the blocklist. The result is cached for
    /// [`CHECK_REUSE`].
    ///
    /// `list_clients` yields the addresses of the cluster's clients. It is never run if the cached result is returned.
    pub(super) async fn check(
        &self,
        list_clients: impl Future<Output = Option<BTreeSet<IpAddr>>>,
        deadline: Deadline,
    ) -> Result<CephCluster, Failure> {
        // The lock is held throughout, so that concurrent checks share this result instead of repeating the commands.
        let mut last = self.last_check.lock().await;
        if let Some(cached) = &*last
            && clock::now() < cached.at + CHECK_REUSE
        {
            return cached.result.clone();
        }

        let permission_test = self.run(&["osd", "blocklist", "rm", ABSENT_ENTRY], deadline);
        let listing = async { Ok(list_clients.await) };
        let result = match tokio::try_join!(self.inspect(deadline), permission_test, listing) {
            Ok((cluster, _, clients)) => Ok(CephCluster { clients, ..cluster }),
            Err(failure) => Err(failure),
        };
        *last = Some(CachedCheck {
            at: clock::now(),
            result: result.clone(),
        });
        result
    }

    /// Returns the IP addresses that have a long-term blocklist entry for all their clients.
    pub(super) async fn blocked(&self, deadline: Deadline) -> Result<BTreeSet<IpAddr>, Failure> {
        // The output of `osd blocklist ls` differs between releases, and is invalid JSON in some.
        let (_, blocklist) = self
            .query(&["osd", "dump"], maps::parse_osd_map, deadline)
            .await?;
        Ok(maps::long_term_blocked(&blocklist, clock::utc()))
    }

    /// Blocklists the addresses. Safe to repeat.
    pub(super) async fn block(
        &self,
        addresses: &BTreeSet<IpAddr>,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        self.change_blocklist(Change::Add, addresses, deadline)
            .await?;
        // Ceph keeps the expiry time of an existing entry, so a short-lived entry must be removed and added again.
        let long_lived = self.blocked(deadline).await?;
        let short_lived: BTreeSet<IpAddr> = addresses.difference(&long_lived).copied().collect();
        self.change_blocklist(Change::Remove, &short_lived, deadline)
            .await?;
        self.change_blocklist(Change::Add, &short_lived, deadline)
            .await
    }

    /// Removes the addresses from the blocklist. Safe to repeat.
    pub(super) async fn unblock(
        &self,
        addresses: &BTreeSet<IpAddr>,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        self.change_blocklist(Change::Remove, addresses, deadline)
            .await
    }

    /// Adds or removes the blocklist entries of all addresses concurrently.
    async fn change_blocklist(
        &self,
        change: Change,
        addresses: &BTreeSet<IpAddr>,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        let change_entry = async |address: &IpAddr| {
            // An entry has the form `ADDRESS:PORT/NONCE`. Port 0 and nonce 0 match every client at the address.
            let entry = format!("{}/0", SocketAddr::new(*address, 0));
            let command: Vec<&str> = match change {
                Change::Add => vec!["osd", "blocklist", "add", &entry, EXPIRY_SECONDS],
                Change::Remove => vec!["osd", "blocklist", "rm", &entry],
            };
            self.run(&command, deadline).await
        };
        let result = try_join_all(addresses.iter().map(change_entry)).await;
        // Discard the cached check, because it shows the old blocklist. If a check is running, it holds the lock. It is
        // then left alone, because waiting for it could delay a fence.
        if let Ok(mut last) = self.last_check.try_lock() {
            *last = None;
        }
        result.map(drop)
    }

    /// Runs a command and parses its output.
    pub(super) async fn query<T>(
        &self,
        command: &[&str],
        parse: fn(&str) -> Option<T>,
        deadline: Deadline,
    ) -> Result<T, Failure> {
        let output = self.run(command, deadline).await?;
        parse(&output)
            .ok_or_else(|| self.command_failure(command, FailureKind::Unknown, "unexpected output"))
    }

    /// Runs `ceph` with this cluster's login, and returns its standard output.
    pub(super) async fn run(
        &self,
        command: &[&str],
        deadline: Deadline,
    ) -> Result<String, Failure> {
        // The options below stop `ceph` from reading /etc/ceph. The key is passed in the environment, because every
        // user can read the arguments.
        let secret = format!("--key={}", self.key.expose());
        let options = [
            "--conf=/dev/null",
            "--keyring=/dev/null",
            "--format=json",
            "--name",
            &self.user,
            "-m",
            &self.mon_host,
        ];
        let invocation = Invocation {
            program: PROGRAM,
            arguments: [&options, command].concat(),
            environment: &[("CEPH_ARGS", secret.into())],
            output_bytes_max: Some(OUTPUT_BYTES_MAX),
            ..Invocation::default()
        };
        let output = process::run(&invocation, deadline).await.map_err(|error| {
            let kind = match error {
                RunError::NotInstalled => FailureKind::NotSent,
                _ => FailureKind::Unknown,
            };
            self.command_failure(command, kind, &error.to_string())
        })?;
        if output.code != Some(0) {
            let mut lines = output.stderr.lines().rev().map(str::trim);
            let last_line = lines.find(|line| !line.is_empty()).unwrap_or("no output");
            return Err(self.command_failure(command, FailureKind::Unknown, last_line));
        }
        Ok(output.stdout)
    }

    /// Builds the failure of a command, with the key redacted and the reason truncated.
    fn command_failure(&self, command: &[&str], kind: FailureKind, reason: &str) -> Failure {
        let reason = reason.replace(self.key.expose(), "***");
        let reason: String = reason.chars().take(MESSAGE_CHARS_MAX).collect();
        let reason = printable(&reason);
        let words: Vec<&str> = command.iter().copied().take(COMMAND_WORDS_MAX).collect();
        let command = words.join(" ");
        Failure {
            kind,
            message: format!("ceph {}: {command}: {reason}", self.name),
        }
    }
}
