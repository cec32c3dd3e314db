//! Runs the decider's requests on the fence devices of a host.
//!
//! The devices file, which the operator writes, lists the levels of each host. A failure of the kind `NotSent` means
//! that no device has received the request. After any other failure, the request may have taken effect.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ha_decider_core::{
    BmcLog, CephCluster, Devices, Failure, FailureKind, LevelCheck, LogEntry, Power, Sessions,
    StorageLevel,
};
use ha_model::{HostNames, Resolved};
use ha_support::clock;

use super::ceph::Cluster;
use super::device::{Device, HostEntry, Level};
use super::file::DevicesFile;
use super::import::cipher;
use super::process::Deadline;
use super::{agent, bmc_log, ceph_clients, kdump, redfish, system_uuid};

/// The timeout for listing the monitors' sessions. A monitor that takes longer has probably left the quorum, so it is
/// more useful to start again than to keep waiting.
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(20);

/// A level that takes longer to report its power state is too slow. A fence needs several such requests in a row.
const STATUS_TIME_MAX: Duration = Duration::from_secs(8);

/// The fence devices of the known hosts. Cheap to clone.
///
/// Every call returns within the timeout. Dropping a call's future kills the programs that the call started.
#[derive(Debug, Clone)]
pub struct Fencer {
    file: DevicesFile,
    /// The index of each host's entry, by the name that the host's agent reports.
    entries: Arc<BTreeMap<String, usize>>,
    timeout: Duration,
}

impl Fencer {
    /// Matches the file's entries to `hosts`, which are the host names that the agents report. Build a new `Fencer`
    /// when those names change.
    pub fn new<'a>(
        file: &DevicesFile,
        hosts: impl IntoIterator<Item = &'a str>,
        timeout: Duration,
    ) -> Self {
        let names: HostNames<'_> = hosts.into_iter().collect();
        // Names that differ from the agent's are resolved together, because they can contradict each other: `a.east`
        // and `a.west` cannot both be the host `a`. The result omits names that match exactly or not at all.
        let inexact = names.resolve_all(file.host_names());
        let mut entries = BTreeMap::new();
        for (index, name) in file.host_names().enumerate() {
            let resolved = match inexact.get(name) {
                Some(resolved) => resolved.clone(),
                None => names.resolve(name),
            };
            if let Resolved::Host(host) = resolved {
                entries.insert(host.to_owned(), index);
            }
        }
        Fencer {
            file: file.clone(),
            entries: Arc::new(entries),
            timeout,
        }
    }

    /// Returns the fence levels of each host that has an entry in the devices file.
    pub fn devices(&self) -> BTreeMap<String, Devices> {
        let mut devices_by_host = BTreeMap::new();
        for host in self.entries.keys() {
            let Ok(entry) = self.entry(host) else {
                continue;
            };
            let external = entry
                .power_levels()
                .filter(|level| level.works_without_host_power());
            let devices = Devices {
                external: external.map(|level| level.id.clone()).collect(),
                levels: entry.power_levels().map(|level| level.id.clone()).collect(),
                has_kdump: !entry.kdump.is_empty(),
                has_ceph: !self.file.clusters.is_empty(),
                storage: entry.storage.as_ref().map(|entry| entry.level.clone()),
            };
            devices_by_host.insert(host.clone(), devices);
        }
        devices_by_host
    }

    /// Returns the host names in the file that match no known host or more than one. The devices of these entries are
    /// never used.
    pub fn unmatched(&self) -> Vec<&str> {
        let mut names: BTreeMap<_, _> = self.file.host_names().enumerate().collect();
        for index in self.entries.values() {
            names.remove(index);
        }
        names.into_values().collect()
    }

    /// Reads the power state of a fence level. The state is off only if all devices and outlets of the level report
    /// off.
    pub async fn power_status(&self, host: &str, level: &str) -> Result<Power, Failure> {
        let level = self.level_for_fencing(host, level)?;
        let outlets = read_outlet_states(level, Deadline::after(self.timeout)).await?;
        let is_off = outlets.iter().all(|(_, state)| *state == Power::Off);
        Ok(if is_off { Power::Off } else { Power::On })
    }

    /// Says how and why a level is too slow, if its power state has taken this long. The text continues a sentence that
    /// starts with the level's ID.
    pub fn slowness(&self, host: &str, level: &str, took: Duration) -> Option<String> {
        describe_slowness(self.level(host, level).ok()?, took)
    }

    /// Powers off all devices of a fence level concurrently. A failure of one device does not stop the other devices.
    /// Returns the level's state before: off if all its devices were.
    pub async fn power_off(&self, host: &str, level: &str) -> Result<Power, Failure> {
        let level = self.level_for_fencing(host, level)?;
        let was_off = self.switch(level, Power::Off).await?;
        Ok(if was_off { Power::Off } else { Power::On })
    }

    /// Powers on all devices of a fence level concurrently.
    pub async fn power_on(&self, host: &str, level: &str) -> Result<(), Failure> {
        // Accept even a level that cannot cut the power, because an earlier release may have switched it off.
        self.switch(self.level(host, level)?, Power::On)
            .await
            .map(drop)
    }

    /// Reads the power state and system UUID of all fence levels concurrently. A level that fails or hangs does not
    /// affect the other levels.
    pub async fn check(&self, host: &str) -> Result<Vec<LevelCheck>, Failure> {
        let deadline = Deadline::after(self.timeout);
        let entry = self.entry(host)?;
        let power_checks = entry
            .power_levels()
            .map(|level| check_power_level(level, deadline, self.timeout));
        let ceph_checks = entry
            .storage
            .iter()
            .map(|storage| self.check_ceph_level(&storage.level, deadline));
        let (power, ceph) = tokio::join!(join_all(power_checks), join_all(ceph_checks));
        Ok([power, ceph].concat())
    }

    /// Reads the event log of a level's BMC from the entry with the record ID `from` on, or its boot progress.
    pub async fn bmc_log(&self, host: &str, level: &str, from: u16) -> Result<BmcLog, Failure> {
        let bmc_level = self.level(host, level)?;
        let log = bmc_log::read(bmc_level, from, Deadline::after(self.timeout)).await;
        log.map_err(|why| not_sent(format!("{level}: {why}")))
    }

    /// Blocklists the individual clients that are connected from these addresses, on every Ceph cluster.
    pub async fn evict_clients(&self, addresses: &BTreeSet<IpAddr>) -> Result<(), Failure> {
        let clusters = self.file.clusters.iter();
        let evictions =
            clusters.map(|cluster| ceph_clients::evict(cluster, addresses, self.timeout));
        let results = join_all(evictions).await.concat();
        combine_results(results).map(drop)
    }

    /// Reads the daemons and the blocklist of a Ceph cluster.
    pub async fn inspect_ceph(&self, cluster: &str) -> Result<CephCluster, Failure> {
        let deadline = Deadline::after(self.timeout);
        self.cluster(cluster)?.inspect(deadline).await
    }

    /// Reads the sessions of every monitor in the quorum. The caller fills in [`Sessions::expected`].
    pub async fn sessions(&self, cluster: &str) -> Result<Sessions, Failure> {
        let deadline = Deadline::after(self.timeout.min(SESSIONS_TIMEOUT));
        let lists = ceph_clients::list_by_monitor(self.cluster(cluster)?, deadline).await?;
        // Each monitor must at least show the session through which it was asked.
        if lists.is_empty() || lists.values().any(Vec::is_empty) {
            return Err(not_sent(format!(
                "ceph {cluster}: a monitor lists no client"
            )));
        }
        Ok(Sessions {
            clients: lists
                .values()
                .flatten()
                .map(|client| client.address.ip())
                .collect(),
            quorum: lists.into_keys().collect(),
            expected: BTreeSet::new(),
        })
    }

    /// The addresses at which every client is blocklisted for more than a year.
    pub async fn blocked(&self, cluster: &str) -> Result<BTreeSet<IpAddr>, Failure> {
        let deadline = Deadline::after(self.timeout);
        self.cluster(cluster)?.blocked(deadline).await
    }

    /// Blocklists every client at these addresses.
    pub async fn blocklist(
        &self,
        cluster: &str,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<(), Failure> {
        let deadline = Deadline::after(self.timeout);
        self.cluster(cluster)?.block(addresses, deadline).await
    }

    /// Removes the blocklist entries that [`Fencer::blocklist`] added for these addresses.
    pub async fn unblocklist(
        &self,
        cluster: &str,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<(), Failure> {
        let deadline = Deadline::after(self.timeout);
        self.cluster(cluster)?.unblock(addresses, deadline).await
    }

    /// Whether the host sends a kdump notice within `wait`. The fencer's own timeout does not apply to this call.
    pub async fn await_kdump(&self, host: &str, wait: Duration) -> Result<bool, Failure> {
        let senders = &self.entry(host)?.kdump;
        if senders.is_empty() {
            return Err(not_sent(format!("kdump is not configured for {host}")));
        }
        kdump::wait(self.file.kdump_listen, senders, wait)
            .await
            .map_err(not_sent)
    }

    /// Returns whether every device was in that state already.
    async fn switch(&self, level: &Level, power: Power) -> Result<bool, Failure> {
        let deadline = Deadline::after(self.timeout);
        let devices = level.devices.iter();
        let results = join_all(devices.map(|device| agent::switch(device, power, deadline))).await;
        let outlets = combine_results(results.into_iter().flatten().collect())?;
        Ok(outlets.into_iter().all(|was_already| was_already))
    }

    /// Checks a Ceph level. It has no power state, so it is reported as on if its cluster passes the check.
    async fn check_ceph_level(&self, level: &StorageLevel, deadline: Deadline) -> LevelCheck {
        let result = self.check_cluster(&level.cluster, deadline).await;
        let power = match &result {
            Ok(_) => Ok(Power::On),
            Err(failure) => Err(failure.to_string()),
        };
        LevelCheck {
            level: level.id.clone(),
            power,
            system_uuid: None,
            outlets_off: Vec::new(),
            ceph: result.ok(),
            log: None,
            slowness: None,
        }
    }

    async fn check_cluster(&self, name: &str, deadline: Deadline) -> Result<CephCluster, Failure> {
        let cluster = self.cluster(name)?;
        // A failure to list the clients does not fail this check; the list is then None. If the Ceph user lacks that
        // permission, `compute-ha doctor` reports it.
        let list_clients = async {
            let clients = ceph_clients::list(cluster, deadline).await.ok()?;
            Some(clients.iter().map(|client| client.address.ip()).collect())
        };
        cluster.check(list_clients, deadline).await
    }

    fn cluster(&self, name: &str) -> Result<&Cluster, Failure> {
        let cluster = self
            .file
            .clusters
            .iter()
            .find(|cluster| cluster.name == name);
        let missing = || not_sent(format!("the devices file has no Ceph cluster {name}"));
        cluster.map(Arc::as_ref).ok_or_else(missing)
    }

    fn entry(&self, host: &str) -> Result<&HostEntry, Failure> {
        let entry = self
            .entries
            .get(host)
            .and_then(|index| self.file.hosts.get(*index));
        entry.ok_or_else(|| not_sent(format!("{host} has no fence devices")))
    }

    /// Like [`Fencer::level`], but fails if the level's fence agent is known not to cut the power.
    fn level_for_fencing(&self, host: &str, id: &str) -> Result<&Level, Failure> {
        let level = self.level(host, id)?;
        match level.why_cannot_cut_power() {
            Some(why) => Err(not_sent(why)),
            None => Ok(level),
        }
    }

    fn level(&self, host: &str, id: &str) -> Result<&Level, Failure> {
        let level = self.entry(host)?.levels.iter().find(|level| level.id == id);
        level.ok_or_else(|| not_sent(format!("{host} has no fence level {id}")))
    }
}

/// Returns the description and power state of every outlet of a level. The devices are read concurrently.
async fn read_outlet_states(
    level: &Level,
    deadline: Deadline,
) -> Result<Vec<(String, Power)>, Failure> {
    let devices = level.devices.iter();
    let results = join_all(devices.map(|device| agent::status(device, deadline))).await;
    let outlets_by_device = combine_results(results)?;
    Ok(outlets_by_device.concat())
}

/// Checks one fence level of a running host.
///
/// All outlets of a running host should be on. An outlet that is off may belong to another machine, so the whole level
/// is reported as off. This differs from [`Fencer::power_status`], which reports off only if every outlet is off.
async fn check_power_level(level: &Level, deadline: Deadline, timeout: Duration) -> LevelCheck {
    let mut check = LevelCheck {
        level: level.id.clone(),
        power: Ok(Power::On),
        system_uuid: None,
        outlets_off: Vec::new(),
        ceph: None,
        log: None,
        slowness: None,
    };

    let began = clock::now();
    let device_checks: Vec<_> = level
        .devices
        .iter()
        .map(|device| check_device(device, deadline, timeout))
        .collect();
    let outlets = match combine_results(join_all(device_checks).await) {
        Ok(outlets_by_device) => outlets_by_device.concat(),
        Err(failure) => {
            check.power = Err(failure.message);
            return check;
        }
    };
    check.slowness = describe_slowness(level, clock::now() - began);
    for (name, state) in &outlets {
        if *state == Power::Off {
            check.power = Ok(Power::Off);
            // List the outlets only if there are several. For a single outlet, the level's ID already names the device.
            if outlets.len() > 1 {
                check.outlets_off.push(name.clone());
            }
        }
    }

    check.system_uuid = read_common_uuid(level, deadline).await;
    check.log = bmc_log::read(level, LogEntry::LAST, deadline).await.ok();
    check
}

fn describe_slowness(level: &Level, took: Duration) -> Option<String> {
    if took <= STATUS_TIME_MAX {
        return None;
    }
    let cause = if level.devices.iter().any(cipher::is_missing) {
        "it has no cipher suite, so ipmitool first waits for the BMC's list of them; import it again, or set cipher to 17 or 3"
    } else {
        "the device or the route to it is slow, or its agent is set to wait"
    };
    let limit = STATUS_TIME_MAX.as_secs();
    Some(format!(
        "takes over {limit} s to report its power state, which delays every fence: {cause}"
    ))
}

/// Returns the system UUID if all devices of the level report the same one.
async fn read_common_uuid(level: &Level, deadline: Deadline) -> Option<String> {
    let devices = level.devices.iter();
    let mut uuids = join_all(devices.map(|device| system_uuid::read(device, deadline))).await;
    // If all are equal, only one remains.
    uuids.dedup();
    match uuids.as_slice() {
        [common] => common.clone(),
        _ => None,
    }
}

/// Reads the state of a device's outlets by `deadline`. Also fails if the device's option `delay` would make a later
/// power-off exceed `timeout`.
async fn check_device(
    device: &Device,
    deadline: Deadline,
    timeout: Duration,
) -> Result<Vec<(String, Power)>, Failure> {
    if let Some(why) = device.excessive_delay(timeout) {
        return Err(not_sent(why));
    }
    let result = agent::status(device, deadline).await;
    // `fence_redfish` prints only a traceback for a refused login, so ask the BMC for a better message.
    if result.is_err()
        && let Some(why) = redfish::login_refusal(device, deadline).await
    {
        return Err(not_sent(why));
    }
    result
}

/// Fails if any device failed. The request counts as not sent only if no device received it.
fn combine_results<T>(results: Vec<Result<T, Failure>>) -> Result<Vec<T>, Failure> {
    let failures: Vec<_> = results
        .iter()
        .filter_map(|result| result.as_ref().err())
        .collect();
    if failures.is_empty() {
        return results.into_iter().collect();
    }
    let all_failed = failures.len() == results.len();
    let none_was_sent = all_failed
        && failures
            .iter()
            .all(|failure| failure.kind == FailureKind::NotSent);
    let messages: Vec<_> = failures
        .iter()
        .map(|failure| failure.message.as_str())
        .collect();
    Err(Failure {
        kind: if none_was_sent {
            FailureKind::NotSent
        } else {
            FailureKind::Unknown
        },
        message: messages.join("; "),
    })
}

fn not_sent(message: String) -> Failure {
    Failure {
        kind: FailureKind::NotSent,
        message,
    }
}
