//! Schedules the service and path probes around each ping round, and reports their latest results.
//!
//! While pings succeed, the probes run at their own interval and no round waits for them. When pings fail, only a fresh
//! probe can distinguish an ICMP filter from a real network failure.
//!
//! Every round therefore schedules a probe to start shortly after the first ping, and cancels the probe if the pings
//! succeed. If the pings time out, the probe's result is already available.
//!
//! A *service probe* connects to a storage server, such as a Ceph monitor. A *path probe* reads a file or block device
//! from `storage_paths`. A target is *lost* if it has answered before and its latest probe failed. A probe is *stalled*
//! while its connection request has gone unanswered for unusually long, but has not yet timed out.
//!
//! A round calls [`Probes::begin`], sends its pings, and then calls [`Probes::finish`]. Each address of a service, and
//! each path, is probed by a thread of its own, its *worker*.

mod connect;
mod path;
mod service;
pub(crate) mod verdict;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ha_config::{ComputeSettings, StorageProbeSettings};
use ha_model::storage_probe::{ANY_STORAGE, ProbeKind, UNKNOWN_DISK, is_ping, other_port};
use ha_model::{FailReason, GatewayStatus};
use ha_support::clock;

use self::path::PathProbe;
use self::service::{NO_CONNECTION, ServiceProbe};
use self::verdict::{Outcome, ProbeReport};
use self::worker::{Progress, Worker};
use super::judge::{self, GatewayVerdict};
use super::names::host_of;
use super::protocol::Protocol;
use crate::pollsters::Context;
use crate::pollsters::storage_memory::{SharedMemory, gateway_key};

/// Delay from the start of a round to the start of its service and path probes. The delay does not apply if the pings
/// finish earlier.
const PING_HEAD_START: Duration = Duration::from_millis(150);

/// The service and path probes of one pollster.
pub(crate) struct Probes {
    entries: Vec<Entry>,
    /// The names of the services that nothing on this node uses.
    unused: BTreeSet<String>,
    compute: ComputeSettings,
    settings: StorageProbeSettings,
    memory: SharedMemory,
    poll_interval: Duration,
    /// The time at which the pings started failing. A probe that has reached its target since then overrides the failed
    /// pings.
    pings_lost_at: Option<Instant>,
    /// Whether no round has finished yet. The first round waits for its probes, because there are no earlier results.
    is_first_round: bool,
}

/// A configured service or path.
struct Entry {
    name: String,
    /// The probe workers, keyed by address. A service has one worker per address. A path has a single worker with the
    /// key `None`.
    workers: BTreeMap<Option<IpAddr>, io::Result<Worker>>,
}

impl Probes {
    pub(crate) fn new(
        context: &Context,
        settings: &StorageProbeSettings,
        unused: &BTreeSet<String>,
    ) -> Self {
        let compute = &context.settings.compute;
        let servers = compute.storage_server_address.iter();
        let services = servers.filter(|name| !is_ping(name)).cloned();
        let paths = settings.storage_paths.iter();
        let paths = paths.map(|path| format!("{}{path}", ProbeKind::Path.prefix()));
        let entry = |name| Entry {
            name,
            workers: BTreeMap::new(),
        };
        Probes {
            entries: services.chain(paths).map(entry).collect(),
            unused: unused.clone(),
            compute: compute.clone(),
            settings: settings.clone(),
            memory: context.memory.clone(),
            poll_interval: context.interval,
            pings_lost_at: None,
            is_first_round: true,
        }
    }

    /// Starts any missing workers and schedules their probes. Call this before the pings of a round.
    pub(crate) fn begin(&mut self, started: Instant) {
        // The entries are moved out, so that `self` can be borrowed while they change.
        let mut entries = std::mem::take(&mut self.entries);
        for entry in &mut entries {
            self.update_workers(entry);
        }
        self.entries = entries;

        for worker in self.workers() {
            worker.schedule(Some(started + PING_HEAD_START));
        }
    }

    /// Gives an entry one worker for each of its current addresses, and retries those whose thread failed to start.
    fn update_workers(&self, entry: &mut Entry) {
        let addresses = self.worker_keys(&entry.name);
        let workers = &mut entry.workers;
        workers.retain(|address, worker| addresses.contains(address) && worker.is_ok());
        for address in addresses {
            let start = || self.start_worker(&entry.name, address);
            workers.entry(address).or_insert_with(start);
        }
    }

    /// Returns the probe reports. Call this after the pings. Waits until `deadline` for the results that the storage
    /// verdict depends on.
    ///
    /// `pings` is whether enough gateways answered the round's pings, or the reason why that is unknown.
    pub(crate) fn finish(
        &mut self,
        pings: Result<bool, FailReason>,
        started: Instant,
        deadline: Instant,
    ) -> Vec<ProbeReport> {
        let now = clock::now();
        let pings_are_up = pings == Ok(true);
        let pings_are_lost = pings == Ok(false);
        if pings_are_up {
            self.pings_lost_at = None;
        } else if pings_are_lost && self.pings_lost_at.is_none() {
            // Date the loss no later than the start of this round's probes, so that a reply to one of them counts as
            // having arrived since the pings started failing.
            self.pings_lost_at = Some(now.min(started + PING_HEAD_START));
        }

        // Start each probe that `begin` scheduled at once if it is needed, and cancel it otherwise.
        for worker in self.workers() {
            let progress = worker.progress();
            let has_started = progress.started.is_some_and(|at| at >= started);
            let is_needed = !pings_are_up || self.is_due(&progress, now);
            if is_needed && !has_started {
                worker.schedule(Some(now));
            } else {
                worker.schedule(None);
            }
        }

        if self.is_first_round || !pings_are_up {
            self.wait_for_results(deadline);
        }
        self.is_first_round = false;
        self.build_reports(pings_are_up)
    }

    /// Waits until `deadline` for the running probes, except those that are already stalled or lost.
    fn wait_for_results(&self, deadline: Instant) {
        let is_undecided = |progress: &Progress| !progress.is_stalled && !is_lost(progress);
        for Entry { name, workers } in &self.entries {
            for (address, worker) in workers {
                // An unused service that has never answered does not affect the verdict.
                let is_relevant = !self.unused.contains(name) || self.has_answered(name, *address);
                if is_relevant && let Ok(worker) = worker {
                    worker.wait(deadline, is_undecided);
                }
            }
        }
    }

    /// Probes everything once and waits for the results, for one-shot commands that have just sent their pings.
    pub(crate) fn once(&mut self) -> Vec<ProbeReport> {
        let started = clock::now();
        self.begin(started);
        for worker in self.workers() {
            worker.schedule(Some(started));
        }
        // The timeout applies separately to connecting and to the reply, so one probe can take more than one timeout.
        let deadline = started + self.settings.storage_probe_timeout * 3;
        for worker in self.workers() {
            worker.wait(deadline, |progress| progress.last.is_none());
        }
        let pings_are_up = true;
        self.build_reports(pings_are_up)
    }

    /// Returns the workers of all services and paths, except those whose thread failed to start.
    fn workers(&self) -> impl Iterator<Item = &Worker> {
        let entries = self.entries.iter();
        entries.flat_map(|entry| entry.workers.values().flatten())
    }

    /// Returns whether the next probe is due. A lost target is probed in every round, so that one failed probe is not
    /// reported for several rounds.
    fn is_due(&self, progress: &Progress, now: Instant) -> bool {
        let interval = self.settings.storage_probe_interval;
        // Probe in the round that is nearest to the due time, even if that is slightly early.
        let nearest = now + self.poll_interval / 2;
        is_lost(progress) || progress.started.is_none_or(|at| at + interval <= nearest)
    }

    /// Returns the keys of an entry's workers.
    fn worker_keys(&self, name: &str) -> BTreeSet<Option<IpAddr>> {
        match host_of(name) {
            Some(host) => self
                .memory
                .addresses_of(host)
                .into_iter()
                .map(Some)
                .collect(),
            None => BTreeSet::from([None]),
        }
    }

    /// Starts the worker for one address of a service, or for a path if `address` is `None`.
    fn start_worker(&self, name: &str, address: Option<IpAddr>) -> io::Result<Worker> {
        let timeout = self.settings.storage_probe_timeout;
        let memory = self.memory.clone();
        let kind = ProbeKind::of(name);
        let Some(ip) = address else {
            let mut probe = PathProbe {
                path: PathBuf::from(name.strip_prefix(kind.prefix()).unwrap_or(name)),
                name: name.to_owned(),
                timeout,
                memory,
                hung_since: None,
            };
            return Worker::start(move |attempt| probe.run(attempt));
        };
        let probe = ServiceProbe {
            protocol: match kind {
                ProbeKind::Ceph => Some(Protocol::Ceph),
                ProbeKind::Nfs => Some(Protocol::Nfs),
                ProbeKind::Iscsi => Some(Protocol::Iscsi),
                ProbeKind::Tcp | ProbeKind::Ping | ProbeKind::Path => None,
            },
            address: SocketAddr::new(ip, port_of(name)),
            other_port: other_port(name),
            key: self.route_key(name, ip),
            timeout,
            settings: self.compute.clone(),
            memory,
        };
        Worker::start(move |attempt| probe.run(attempt))
    }

    /// Returns the key under which the saved route of a service's address is stored.
    fn route_key(&self, name: &str, ip: IpAddr) -> String {
        let scheme = ProbeKind::of(name).prefix();
        let gateway = gateway_key(ip, &self.compute);
        format!("{scheme}{gateway} port {}", port_of(name))
    }

    /// Whether this address of a service, or this path, has ever responded to this node.
    fn has_answered(&self, name: &str, address: Option<IpAddr>) -> bool {
        match address {
            Some(ip) => self.memory.best_route(&self.route_key(name, ip)).is_some(),
            None => self.memory.path_location(name).is_some(),
        }
    }

    /// Builds one report for each service and path.
    fn build_reports(&self, pings_are_up: bool) -> Vec<ProbeReport> {
        let report = |entry: &Entry| {
            let workers = entry.workers.iter();
            let all: Vec<ProbeReport> = workers
                .map(|(address, worker)| {
                    self.build_report(&entry.name, *address, worker, pings_are_up)
                })
                .collect();
            self.merge_reports(&entry.name, &all)
        };
        self.entries.iter().map(report).collect()
    }

    /// Builds the report for one service address or one path.
    fn build_report(
        &self,
        name: &str,
        address: Option<IpAddr>,
        worker: &io::Result<Worker>,
        pings_are_up: bool,
    ) -> ProbeReport {
        let has_answered = self.has_answered(name, address);
        let progress = worker.as_ref().map(Worker::progress).unwrap_or_default();
        let outcome = match worker {
            Err(error) => Some(Outcome::unknown(
                FailReason::SystemError,
                &format!("failed to start a thread: {error}"),
            )),
            // A stalled connection counts as a failure only if the pings also fail. While pings succeed, wait for the
            // full timeout, because an overloaded server also ignores connection requests.
            Ok(_) if progress.is_stalled && !pings_are_up => Some(Outcome::failed(
                GatewayStatus::Silent,
                NO_CONNECTION,
                has_answered,
            )),
            Ok(_) => progress.last,
        };
        let is_pending = outcome.is_none();
        let outcome = outcome.unwrap_or(Outcome::unknown(FailReason::NoQuorum, "no result yet"));
        ProbeReport {
            name: name.to_owned(),
            result: GatewayVerdict {
                address,
                verdict: outcome.verdict,
                has_answered,
            },
            error: outcome.error,
            is_pending,
            is_local: outcome.is_local,
            is_reached: progress
                .contact
                .is_some_and(|at| self.is_since_ping_loss(at)),
            is_unused: self.unused.contains(name),
            storage: Vec::new(),
        }
    }

    /// Whether `at` is no earlier than the time at which the pings started failing. True if they are not failing.
    fn is_since_ping_loss(&self, at: Instant) -> bool {
        self.pings_lost_at.is_none_or(|lost_at| at >= lost_at)
    }

    /// Merges the reports of a service's addresses into one. Uses the same rule as for a gateway with several
    /// addresses.
    fn merge_reports(&self, name: &str, addresses: &[ProbeReport]) -> ProbeReport {
        let mut addresses = addresses.to_vec();
        // `judge::speaker` picks the address whose result represents the service, and takes the first of equally good
        // ones. Sort the addresses so that it prefers one that was reached over the network, and then a remote one.
        addresses.sort_by_key(|report| (!report.is_reached, report.is_local));
        let results: Vec<GatewayVerdict> = addresses.iter().map(|report| report.result).collect();
        let representative = judge::speaker(&results);
        let chosen = addresses
            .into_iter()
            .find(|report| Some(&report.result) == representative);
        let mut report = chosen.unwrap_or_else(|| self.unresolved_report(name));
        report.storage = self.lost_storage_entries(name);
        report
    }

    /// Returns the report for a service whose host name has no known address.
    fn unresolved_report(&self, name: &str) -> ProbeReport {
        ProbeReport {
            name: name.to_owned(),
            result: GatewayVerdict {
                address: None,
                verdict: Err(FailReason::NameUnresolved),
                has_answered: false,
            },
            error: None,
            is_pending: false,
            is_local: false,
            is_reached: false,
            is_unused: self.unused.contains(name),
            storage: Vec::new(),
        }
    }

    /// Returns what to list in the verdict's `lost_storage` metadata if this service or path is lost. The entries
    /// identify the affected instance disks: for example, `nfs:10.0.0.5:` stands for every export of that server.
    /// [`ANY_STORAGE`] is used if the affected storage is unknown.
    fn lost_storage_entries(&self, name: &str) -> Vec<String> {
        match (ProbeKind::of(name), host_of(name)) {
            (ProbeKind::Nfs, Some(host)) => {
                // A disk may name the server by its host name or by any of its addresses.
                let addresses = self.memory.addresses_of(host).into_iter();
                let spellings = addresses.map(|ip| ip.to_string()).chain([host.to_owned()]);
                let prefix = |host: String| {
                    if host.contains(':') {
                        format!("nfs:[{host}]:")
                    } else {
                        format!("nfs:{host}:")
                    }
                };
                spellings.map(prefix).collect()
            }
            (ProbeKind::Path, _) => {
                let location = self.memory.path_location(name).unwrap_or_default();
                let to_entry = |disk: String| {
                    if disk.starts_with(UNKNOWN_DISK) {
                        ANY_STORAGE.to_owned()
                    } else {
                        disk
                    }
                };
                location.disks.into_iter().map(to_entry).collect()
            }
            (kind, _) => vec![kind.disk_prefix().unwrap_or(ANY_STORAGE).to_owned()],
        }
    }
}

fn is_lost(progress: &Progress) -> bool {
    progress.last.as_ref().is_some_and(Outcome::is_lost)
}

/// The port in a service's canonical name.
fn port_of(name: &str) -> u16 {
    let port = name.rsplit(':').next().and_then(|port| port.parse().ok());
    port.unwrap_or_default()
}
