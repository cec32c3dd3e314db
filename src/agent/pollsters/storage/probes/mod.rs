//! Schedules the service and path probes around each round of pings, and reports their latest results.
//!
//! A service probe connects to a storage server, such as a Ceph monitor. A path probe reads a file or block device from
//! `storage_paths`. Each address of a service, and each path, has a worker thread of its own.
//!
//! When pings fail, only a fresh probe can distinguish an ICMP filter from a real network failure. Each round therefore
//! has these steps:
//!
//! 1. [`Probes::before_pings`] schedules every probe to start shortly after the first ping.
//! 2. The caller sends its pings. If they time out, the probes run meanwhile.
//! 3. [`Probes::after_pings`] collects the results. If the pings succeeded, it cancels the probes that are not due by
//!    their own interval, and does not wait for the others.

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

use ha_config::ComputeSettings;
use ha_model::storage_probe::{ANY_STORAGE, ProbeKind, UNKNOWN_DISK, is_ping, other_port, port};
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
    compute: ComputeSettings,
    /// The agent's saved state: resolved names, and which targets have ever answered.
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
    /// One worker for each address of a service, or a single one for a path. An error if its thread failed to start.
    workers: BTreeMap<Target, io::Result<Worker>>,
}

/// What one worker of an [`Entry`] probes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    ServiceAddress(IpAddr),
    Path,
}

/// What to report for a stalled probe: one whose connection request has gone unanswered for unusually long, but has not
/// yet timed out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnStall {
    ReportFailure,
    ReportLastResult,
}

impl Probes {
    pub(crate) fn new(context: &Context) -> Self {
        let compute = &context.settings.compute;
        let servers = compute.storage_server_address.iter();
        let services = servers.filter(|name| !is_ping(name)).cloned();
        let paths = compute.storage_paths.iter();
        let paths = paths.map(|path| format!("{}{path}", ProbeKind::Path.prefix()));
        let entry = |name| Entry {
            name,
            workers: BTreeMap::new(),
        };
        Probes {
            entries: services.chain(paths).map(entry).collect(),
            compute: compute.clone(),
            memory: context.memory.clone(),
            poll_interval: context.interval,
            pings_lost_at: None,
            is_first_round: true,
        }
    }

    /// Starts any missing workers and schedules their probes.
    pub(crate) fn before_pings(&mut self, round_started: Instant) {
        // The entries are moved out, so that `self` can be borrowed while they change.
        let mut entries = std::mem::take(&mut self.entries);
        for entry in &mut entries {
            self.update_workers(entry);
        }
        self.entries = entries;

        for worker in self.workers() {
            worker.schedule(round_started + PING_HEAD_START);
        }
    }

    /// Returns the probe reports. Waits until `deadline` for the results that the storage verdict depends on.
    ///
    /// `pings` is whether enough gateways answered the round's pings, or the reason why that is unknown.
    pub(crate) fn after_pings(
        &mut self,
        pings: Result<bool, FailReason>,
        round_started: Instant,
        deadline: Instant,
    ) -> Vec<ProbeReport> {
        let now = clock::now();
        let pings_are_up = pings == Ok(true);
        let pings_are_lost = pings == Ok(false);
        if pings_are_up {
            self.pings_lost_at = None;
        } else if pings_are_lost && self.pings_lost_at.is_none() {
            // Date the loss at the start of this round's probes, so that their replies count as newer than the loss.
            let probes_started = now.min(round_started + PING_HEAD_START);
            self.pings_lost_at = Some(probes_started);
        }

        for worker in self.workers() {
            let progress = worker.progress();
            let has_started_this_round = progress.started_at.is_some_and(|at| at >= round_started);
            let is_needed = !pings_are_up || self.is_due(&progress, now);
            if is_needed && !has_started_this_round {
                worker.schedule(now);
            } else {
                worker.cancel_scheduled();
            }
        }

        if self.is_first_round || !pings_are_up {
            self.wait_for_results(deadline);
        }
        self.is_first_round = false;

        // While pings succeed, a slow connection gets its full timeout, because the server may just be overloaded.
        let on_stall = if pings_are_up {
            OnStall::ReportLastResult
        } else {
            OnStall::ReportFailure
        };
        self.build_reports(on_stall)
    }

    /// Probes everything once and waits for the results, for one-shot commands that have just sent their pings.
    pub(crate) fn once(&mut self) -> Vec<ProbeReport> {
        let started = clock::now();
        self.before_pings(started);
        for worker in self.workers() {
            worker.schedule(started);
        }
        // The timeout applies separately to connecting and to the reply, so one probe can take more than one timeout.
        let deadline = started + self.compute.storage_probe_timeout * 3;
        for worker in self.workers() {
            worker.wait(deadline, |progress| progress.last_outcome.is_some());
        }
        self.build_reports(OnStall::ReportLastResult)
    }

    /// Waits until `deadline` for the running probes, except those that are already known to be failing.
    fn wait_for_results(&self, deadline: Instant) {
        let is_failing = |progress: &Progress| progress.is_stalled || is_lost(progress);
        for Entry { name, workers } in &self.entries {
            for (&target, worker) in workers {
                // An unused service that has never answered does not affect the verdict.
                if self.compute.unused_services.contains(name) && !self.has_answered(name, target) {
                    continue;
                }
                if let Ok(worker) = worker {
                    worker.wait(deadline, is_failing);
                }
            }
        }
    }

    /// Returns the workers of all services and paths, except those whose thread failed to start.
    fn workers(&self) -> impl Iterator<Item = &Worker> {
        let entries = self.entries.iter();
        entries.flat_map(|entry| entry.workers.values().flatten())
    }

    /// Returns whether the next probe is due. A lost target is probed in every round, so that one failed probe is not
    /// reported for several rounds.
    fn is_due(&self, progress: &Progress, now: Instant) -> bool {
        let Some(last_started) = progress.started_at else {
            return true;
        };
        let due = last_started + self.compute.storage_probe_interval;
        // Probe in the round that is nearest to the due time, even if that is slightly early.
        let halfway_to_next_round = now + self.poll_interval / 2;
        is_lost(progress) || due <= halfway_to_next_round
    }

    /// Gives an entry one worker for each of its current targets, and retries those whose thread failed to start.
    fn update_workers(&self, entry: &mut Entry) {
        let targets = self.targets_of(&entry.name);
        let workers = &mut entry.workers;
        workers.retain(|target, worker| targets.contains(target) && worker.is_ok());
        for target in targets {
            workers.entry(target).or_insert_with(|| match target {
                Target::ServiceAddress(ip) => self.start_service_worker(&entry.name, ip),
                Target::Path => self.start_path_worker(&entry.name),
            });
        }
    }

    fn targets_of(&self, name: &str) -> BTreeSet<Target> {
        // Only a service has a host in its name.
        let Some(host) = host_of(name) else {
            return BTreeSet::from([Target::Path]);
        };
        let addresses = self.memory.addresses_of(host);
        addresses.into_iter().map(Target::ServiceAddress).collect()
    }

    fn start_path_worker(&self, name: &str) -> io::Result<Worker> {
        let prefix = ProbeKind::of(name).prefix();
        let mut probe = PathProbe {
            path: PathBuf::from(name.strip_prefix(prefix).unwrap_or(name)),
            name: name.to_owned(),
            timeout: self.compute.storage_probe_timeout,
            memory: self.memory.clone(),
            hung_since: None,
        };
        Worker::start(move |progress| probe.run(progress))
    }

    fn start_service_worker(&self, name: &str, ip: IpAddr) -> io::Result<Worker> {
        let mut probe = ServiceProbe {
            protocol: match ProbeKind::of(name) {
                ProbeKind::Ceph => Some(Protocol::Ceph),
                ProbeKind::Nfs => Some(Protocol::Nfs),
                ProbeKind::Iscsi => Some(Protocol::Iscsi),
                ProbeKind::Tcp | ProbeKind::Ping | ProbeKind::Path => None,
            },
            address: SocketAddr::new(ip, port(name).unwrap_or_default()),
            other_port: other_port(name),
            route_key: self.route_key(name, ip),
            timeout: self.compute.storage_probe_timeout,
            settings: self.compute.clone(),
            memory: self.memory.clone(),
            established: None,
        };
        Worker::start(move |progress| probe.run(progress))
    }

    /// Returns the key under which the saved route of a service's address is stored.
    fn route_key(&self, name: &str, ip: IpAddr) -> String {
        let scheme = ProbeKind::of(name).prefix();
        let gateway = gateway_key(ip, &self.compute);
        format!("{scheme}{gateway} port {}", port(name).unwrap_or_default())
    }

    /// Whether this address of a service, or this path, has ever responded to this node.
    fn has_answered(&self, name: &str, target: Target) -> bool {
        // A route or a location is saved only after a successful probe.
        match target {
            Target::ServiceAddress(ip) => {
                self.memory.best_route(&self.route_key(name, ip)).is_some()
            }
            Target::Path => self.memory.path_location(name).is_some(),
        }
    }

    /// Builds one report for each service and path.
    fn build_reports(&self, on_stall: OnStall) -> Vec<ProbeReport> {
        let mut reports = Vec::with_capacity(self.entries.len());
        for Entry { name, workers } in &self.entries {
            let worker_reports = workers
                .iter()
                .map(|(&target, worker)| self.worker_report(name, target, worker, on_stall))
                .collect();
            let mut report = match representative_report(worker_reports) {
                Some(report) => report,
                None => self.unresolved_report(name),
            };
            report.storage = self.lost_storage_entries(name);
            reports.push(report);
        }
        reports
    }

    /// Builds the report for one service address or one path.
    fn worker_report(
        &self,
        name: &str,
        target: Target,
        worker: &io::Result<Worker>,
        on_stall: OnStall,
    ) -> ProbeReport {
        let address = match target {
            Target::ServiceAddress(ip) => Some(ip),
            Target::Path => None,
        };
        let has_answered = self.has_answered(name, target);
        let progress = worker.as_ref().map(Worker::progress).unwrap_or_default();
        let outcome = match worker {
            Err(error) => Some(Outcome::unknown(
                FailReason::SystemError,
                &format!("failed to start a thread: {error}"),
            )),
            Ok(_) if progress.is_stalled && on_stall == OnStall::ReportFailure => Some(
                Outcome::failed(GatewayStatus::Silent, NO_CONNECTION, has_answered),
            ),
            Ok(_) => progress.last_outcome,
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
                .reached_server_at
                .is_some_and(|at| self.is_since_ping_loss(at)),
            is_unused: self.compute.unused_services.contains(name),
            storage: Vec::new(),
        }
    }

    /// Whether `at` is no earlier than the time at which the pings started failing. True if they are not failing.
    fn is_since_ping_loss(&self, at: Instant) -> bool {
        self.pings_lost_at.is_none_or(|lost_at| at >= lost_at)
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
            is_unused: self.compute.unused_services.contains(name),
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

/// Picks the report that stands for a service with several addresses, by the same rule as for a pinged gateway. Returns
/// `None` if there are no reports.
fn representative_report(mut reports: Vec<ProbeReport>) -> Option<ProbeReport> {
    // `judge::speaker` picks the best result, and the first of equally good ones. So put first the addresses that were
    // reached over the network, and then the remote ones (false sorts before true).
    reports.sort_by_key(|report| (!report.is_reached, report.is_local));
    let results: Vec<GatewayVerdict> = reports.iter().map(|report| report.result).collect();
    let best = judge::speaker(&results)?;
    reports.into_iter().find(|report| report.result == *best)
}

/// Whether the target has answered before, and its latest probe failed.
fn is_lost(progress: &Progress) -> bool {
    progress.last_outcome.as_ref().is_some_and(Outcome::is_lost)
}
