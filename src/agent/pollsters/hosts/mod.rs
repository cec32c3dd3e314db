//! Probes compute hosts externally with ICMP and produces `host.connectivity`.
//!
//! Each round probes all addresses concurrently. It also yields two meters per host and network, and `pollster.failed`
//! for inconclusive results.
//!
//! [`list`] parses the configured targets. `watcher` and `targets` add the learned targets, which are the addresses
//! that agents report. [`ping`](super::ping) probes all targets, and `networks`, `silence` and [`judge`] evaluate the
//! results.
//!
//! An observer trusts a host's silence only if a witness, another machine on the same network, replies. Otherwise the
//! observer's own connection may be what has failed.

pub mod judge;
pub mod list;
mod networks;
mod order;
mod silence;
mod targets;
mod watcher;

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use ha_model::{FailReason, Sample, UtcTime, Volume, metadata, meters};
use ha_support::clock;

use self::list::HostAddress;
use self::networks::{Finding, Networks};
use self::order::HostOrder;
use self::targets::{Observer, Target};
use self::watcher::Watcher;
use super::ping::attempt::{self, Attempt, count_probes, look_again, probe};
use super::ping::path::LocalPath;
use super::ping::round::{PROBES_MAX, Plan};
use super::ping::routes::{LOOPBACK, Routes};
use super::ping::verdict::{PingResult, PingVerdict};
use super::ping::{prober, reason_of};
use super::{Context, Pollster, failed};

/// The pollster's name, also used in `pollster.failed` when a whole round fails.
pub const NAME: &str = "host.connectivity";
/// Prefix of the `pollster.failed` resource ID for a network, or for one host on a network.
const NETWORK_PREFIX: &str = "host_network";

/// Probes other hosts.
pub(crate) struct HostsPollster {
    /// The name of this host, which sends the probes.
    observer: String,
    plan: Plan,
    interval: Duration,
    watcher: Watcher,
    networks: Networks,
    order: HostOrder,
    /// The last round's probe counts, until `record` adds them to the metrics.
    probe_counts: attempt::Probes,
}

impl HostsPollster {
    /// Creates a pollster for the hosts in the source's resources and in the local collector's list. Invalid resources
    /// are skipped; they were reported when the configuration was read.
    pub(crate) fn new(context: &Context) -> Self {
        let settings = &context.settings;
        let compute = &settings.compute;
        let observer = Observer {
            host: settings.host.clone(),
            configured: context
                .resources
                .iter()
                .filter_map(|url| HostAddress::from_url(url).ok())
                .collect(),
            capacity: PROBES_MAX / usize::from(compute.ping_count.max(1)),
        };
        let gateways = compute
            .storage_server_address
            .iter()
            .filter_map(|gateway| list::parse_remote_address(gateway).ok());
        HostsPollster {
            observer: settings.host.clone(),
            plan: Plan {
                count: compute.ping_count,
                spacing: compute.ping_interval,
                timeout: ha_config::effective_timeout(context.interval, compute),
                // Send all probes even after the first reply, in order to measure packet loss.
                enough: compute.ping_count,
            },
            interval: context.interval,
            watcher: Watcher::start(observer, &settings.state_path, gateways.collect()),
            networks: Networks::default(),
            order: HostOrder::default(),
            probe_counts: attempt::Probes::default(),
        }
    }

    /// Converts a round's findings, keyed by network name, into the samples for each host and each of its networks.
    fn build_samples(&self, networks: &BTreeMap<&str, Vec<Finding>>, at: UtcTime) -> Vec<Sample> {
        let mut samples = connectivity_samples(networks, at);
        for (network, findings) in networks {
            for finding in findings {
                if let Some(Ok(result)) = &finding.verdict {
                    samples.extend(network_samples(network, finding, result, at));
                }
            }
            samples.extend(self.failure_samples(network, findings, at));
        }
        samples
    }

    /// Returns the `pollster.failed` samples that explain why hosts on this network have no reading.
    fn failure_samples(&self, network: &str, findings: &[Finding], at: UtcTime) -> Vec<Sample> {
        let (hosts, verdicts): (Vec<_>, Vec<_>) = findings
            .iter()
            .filter_map(|finding| Some((&finding.host, finding.verdict?)))
            .unzip();
        let mut samples = Vec::new();
        for (host_index, reason) in judge::missing(&verdicts) {
            // A reason without a host affects the whole network.
            let subject = match host_index.and_then(|index| hosts.get(index)) {
                Some(host) => format!("{NETWORK_PREFIX}/{host}/{network}"),
                None => format!("{NETWORK_PREFIX}/{network}"),
            };
            samples.push(failed(&self.observer, &subject, reason, at));
        }
        samples
    }

    fn round_failed(&self, reason: FailReason) -> Vec<Sample> {
        vec![failed(&self.observer, NAME, reason, clock::utc())]
    }
}

impl Pollster for HostsPollster {
    fn poll(&mut self, due: Instant) -> Vec<Sample> {
        let list = self.watcher.list.get();
        let due_targets = self.networks.start_round(&list.targets, due);
        let mut attempts = plan_attempts(due_targets);
        // With a targets file, an empty list is no error: the hosts have just not reported their addresses yet.
        if attempts.is_empty() && !list.has_targets_file {
            return self.round_failed(FailReason::NoHosts);
        }

        // `probe` stores each result in its attempt. It returns a reason if a local problem spoiled the whole round.
        let unreliable_reason = probe(
            &mut attempts,
            |address| self.networks.may_stop_at_first_reply(address),
            // No source addresses are given, so the kernel chooses them.
            |probe_targets| prober::probe(self.plan, probe_targets, &[]),
        );
        let tallies = attempts.iter().map(|attempt| attempt.tally);
        self.probe_counts = count_probes(self.plan.count, tallies, unreliable_reason.is_some());
        // An unreliable round does not reset the count of silent rounds. An overloaded observer may have one every few
        // seconds, and would otherwise never report a real loss.
        if let Some(reason) = unreliable_reason {
            self.networks.record_unreliable_round(&attempts);
            return self.round_failed(reason);
        }

        // Look up the routes of lost probes again, because a local link may have gone down during the round.
        let mut routes = Routes::open();
        look_again(&mut attempts, |attempt| {
            path_to(&mut routes, attempt.target)
        });
        let findings = self
            .networks
            .record_round(&attempts, self.plan.count, self.interval);
        let mut samples = self.build_samples(&findings, clock::utc());
        self.order.sort(&mut samples);
        if samples.is_empty()
            && let Some(reason) = self.networks.reason_if_none_ever_replied()
        {
            return self.round_failed(reason);
        }
        samples
    }

    fn record(&mut self, labels: [&str; 2]) {
        attempt::record(std::mem::take(&mut self.probe_counts), labels);
    }
}

/// Looks up the route to each target. Skips the observer's own addresses, so that all observers can use the same host
/// list.
fn plan_attempts(targets: Vec<&Target>) -> Vec<Attempt<&Target>> {
    let mut routes = Routes::open();
    let attempts = targets.into_iter().map(|target| {
        let path = path_to(&mut routes, target);
        Attempt::new(target, target.address, path)
    });
    let is_local = |path: LocalPath| path.interface == Some(LOOPBACK);
    attempts
        .filter(|attempt| !attempt.path.is_ok_and(is_local))
        .collect()
}

/// Returns a `host.connectivity` sample for each host that is known to be up or down, judging by all its networks.
fn connectivity_samples(networks: &BTreeMap<&str, Vec<Finding>>, at: UtcTime) -> Vec<Sample> {
    let mut verdicts_by_host: BTreeMap<&str, Vec<PingVerdict>> = BTreeMap::new();
    for finding in networks.values().flatten() {
        // An undecided network counts as unknown, which keeps the host from being reported as down.
        let verdict = finding.verdict.unwrap_or(Err(FailReason::NoWitness));
        verdicts_by_host
            .entry(&finding.host)
            .or_default()
            .push(verdict);
    }
    let mut samples = Vec::new();
    for (host, verdicts) in verdicts_by_host {
        if let Some(is_up) = judge::host(&verdicts) {
            samples.push(Sample::of_host(
                meters::HOST_CONNECTIVITY,
                is_up.into(),
                host,
                at,
            ));
        }
    }
    samples
}

/// Returns the connectivity and status samples of one host on one network.
fn network_samples(
    network: &str,
    finding: &Finding,
    result: &PingResult,
    at: UtcTime,
) -> [Sample; 2] {
    let metadata = metadata([
        ("node", finding.host.as_str().into()),
        ("network", network.into()),
        ("address", finding.address.to_string().into()),
    ]);
    let connectivity = (meters::HOST_NETWORK_CONNECTIVITY, result.is_up().into());
    let status = (meters::HOST_NETWORK_STATUS, result.status.code());
    [connectivity, status].map(|(meter, volume)| {
        let resource = format!("{}/{network}", finding.host);
        Sample::new(meter, Volume::Int(volume), resource, at, metadata.clone())
    })
}

fn path_to(routes: &mut io::Result<Routes>, target: &Target) -> Result<LocalPath, FailReason> {
    let routes = routes.as_mut().map_err(|error| reason_of(error))?;
    let path = routes.path(target.address, None, None);
    path.map_err(|error| reason_of(&error))
}

#[cfg(test)]
mod tests {
    use super::super::ping::path::PathState;
    use super::super::ping::round::ProbeTally;
    use super::*;

    #[test]
    fn local_path_is_rechecked_after_probe_loss() {
        // With a loopback address, the second route lookup returns a different interface than the first on any test
        // machine.
        let target = Target {
            host: Some("a".into()),
            network: "m".into(),
            address: "127.0.0.1".parse().unwrap(),
            is_configured: true,
        };
        let attempt = |answered| Attempt {
            target: target.clone(),
            address: target.address,
            path: Ok(LocalPath {
                state: PathState::Usable,
                interface: Some(7),
                mtu: None,
                route: None,
            }),
            tally: Some(ProbeTally {
                sent: 4,
                answered,
                ..ProbeTally::default()
            }),
        };
        let mut attempts = [attempt(0), attempt(3), attempt(4)];
        let mut routes = Routes::open();
        look_again(&mut attempts, |attempt| {
            path_to(&mut routes, &attempt.target)
        });
        let is_up = |attempt: &Attempt<Target>| {
            let verdict = judge::any_reply(attempt.path?.state, attempt.tally.as_ref(), 4);
            verdict.map(|result| result.is_up())
        };
        let ups: Vec<_> = attempts.iter().map(is_up).collect();
        assert_eq!(ups, [Err(FailReason::NoWitness), Ok(true), Ok(true)]);
        let interface = attempts[0].path.unwrap().interface;
        assert_eq!(interface, Some(7), "the interface used for probing is kept");
    }
}
