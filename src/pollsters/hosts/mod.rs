//! Probes compute hosts externally with ICMP and produces `host.connectivity`.
//!
//! Each round probes all addresses concurrently. It also yields two meters per host and network, and `pollster.failed`
//! for inconclusive results.
//!
//! [`list`] parses the targets, [`ping`](super::ping) probes them, [`judge`] evaluates a round and [`settle`] delays
//! verdicts after a local outage.

pub mod judge;
pub mod list;
pub mod settle;

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use self::list::HostAddress;
use self::settle::SettleTimer;
use super::ping::attempt::{self, Attempt, count_probes, look_again, probe};
use super::ping::path::LocalPath;
use super::ping::round::Plan;
use super::ping::routes::{LOOPBACK, Routes};
use super::ping::verdict::{PingResult, PingVerdict};
use super::ping::{prober, reason_of};
use super::{Context, Pollster, failed};
use crate::clock;
use crate::config;
use crate::model::{FailReason, Sample, UtcTime, Volume, metadata, meters};

#[doc(hidden)]
#[deprecated(note = "renamed to `settle`")]
pub use self::settle as sight;

/// The pollster's name, and the name under which a whole round fails.
pub const NAME: &str = "host.connectivity";
/// Before a network, or a host and a network: the name under which its readings fail.
const NETWORK: &str = "host_network";

/// Looks at hosts from outside.
pub struct HostsPollster {
    observer: String,
    plan: Plan,
    accepted_loss: f64,
    targets: Vec<HostAddress>,
    sight: SettleTimer,
    probes: attempt::Probes,
}

impl HostsPollster {
    /// A pollster for the hosts that the resources name; what is wrong among them was told when the
    /// configuration was read.
    pub fn new(context: &Context) -> Self {
        let compute = &context.settings.compute;
        let targets = context.resources.iter();
        HostsPollster {
            observer: context.settings.host.clone(),
            plan: Plan {
                count: compute.ping_count,
                spacing: compute.ping_interval,
                timeout: config::effective_timeout(context.interval, compute),
                // Each host is its own, and whoever is to witness for others has to answer every probe.
                enough: compute.ping_count,
            },
            accepted_loss: compute.accepted_loss(),
            targets: targets
                .filter_map(|url| HostAddress::from_url(url).ok())
                .collect(),
            sight: SettleTimer::default(),
            probes: attempt::Probes::default(),
        }
    }

    /// Every target with our path to it. Addresses of our own are left out: one list serves all
    /// observers, and that we reach ourselves tells nobody anything.
    fn attempts(&self) -> Vec<Attempt<HostAddress>> {
        let mut routes = Routes::open();
        let attempts = self.targets.iter().map(|target| {
            let path = path_to(&mut routes, target);
            Attempt::new(target.clone(), target.address, path)
        });
        let is_ours = |path: LocalPath| path.interface == Some(LOOPBACK);
        attempts
            .filter(|attempt| !attempt.path.is_ok_and(is_ours))
            .collect()
    }

    /// The verdicts by networks.
    fn judge(
        &mut self,
        attempts: Vec<Attempt<HostAddress>>,
        due: Instant,
    ) -> Vec<Vec<(HostAddress, PingVerdict)>> {
        let rule = (self.plan.count, self.accepted_loss);
        let mut networks: BTreeMap<String, Vec<Attempt<HostAddress>>> = BTreeMap::new();
        for attempt in attempts {
            let network = attempt.target.network.clone();
            networks.entry(network).or_default().push(attempt);
        }
        let judged = networks.into_iter().map(|(name, attempts)| {
            let interface = |path: LocalPath| path.interface;
            let verdicts = attempts.iter();
            let verdicts =
                verdicts.map(|one| (one.path.ok().and_then(interface), verdict(one, rule)));
            let verdicts = judge::network(&verdicts.collect::<Vec<_>>());
            let verdicts = self.sight.settled(&name, verdicts, due);
            let targets = attempts.into_iter().map(|attempt| attempt.target);
            targets.zip(verdicts).collect()
        });
        judged.collect()
    }

    fn samples(&self, networks: &[Vec<(HostAddress, PingVerdict)>], at: UtcTime) -> Vec<Sample> {
        let mut hosts: BTreeMap<&str, Vec<PingVerdict>> = BTreeMap::new();
        for (target, verdict) in networks.iter().flatten() {
            hosts.entry(&target.host).or_default().push(*verdict);
        }
        let mut samples = Vec::new();
        for (host, verdicts) in hosts {
            let answers = judge::host(&verdicts);
            let meter = meters::HOST_CONNECTIVITY;
            samples.extend(answers.map(|is_up| Sample::of_host(meter, is_up.into(), host, at)));
        }
        for network in networks {
            for (target, verdict) in network {
                let known = verdict.iter();
                samples.extend(known.flat_map(|result| network_samples(target, result, at)));
            }
            samples.extend(self.failures(network, at));
        }
        samples
    }

    fn failures(&self, network: &[(HostAddress, PingVerdict)], at: UtcTime) -> Vec<Sample> {
        let verdicts: Vec<PingVerdict> = network.iter().map(|(_, verdict)| *verdict).collect();
        let missing = judge::missing(&verdicts).into_iter();
        let failures = missing.filter_map(|(index, reason)| {
            let (HostAddress { host, network, .. }, _) = network.get(index.unwrap_or(0))?;
            let pollster = match index {
                Some(_) => format!("{NETWORK}/{host}/{network}"),
                None => format!("{NETWORK}/{network}"),
            };
            Some(failed(&self.observer, &pollster, reason, at))
        });
        failures.collect()
    }
}

impl Pollster for HostsPollster {
    fn poll(&mut self, due: Instant) -> Vec<Sample> {
        let mut attempts = self.attempts();
        let void = match attempts.is_empty() {
            true => Some(FailReason::NoHosts),
            false => probe(
                &mut attempts,
                |_| false,
                |aims| prober::probe(self.plan, aims, &[]),
            ),
        };
        let tallies = attempts.iter().map(|attempt| attempt.tally);
        self.probes = count_probes(self.plan.count, tallies, void.is_some());
        // A round that counts for nothing changes nothing about what we could see: on a busy
        // host there may be one every few seconds, and a real loss would never be known.
        if let Some(reason) = void {
            return vec![failed(&self.observer, NAME, reason, clock::utc())];
        }
        let mut routes = Routes::open();
        look_again(&mut attempts, |attempt| {
            path_to(&mut routes, &attempt.target)
        });
        let networks = self.judge(attempts, due);
        self.samples(&networks, clock::utc())
    }

    fn record(&mut self, labels: [&str; 2]) {
        attempt::record(std::mem::take(&mut self.probes), labels);
    }
}

fn network_samples(target: &HostAddress, result: &PingResult, at: UtcTime) -> [Sample; 2] {
    let metadata = metadata([
        ("node", target.host.as_str().into()),
        ("network", target.network.as_str().into()),
        ("address", target.address.to_string().into()),
    ]);
    let connectivity = (meters::HOST_NETWORK_CONNECTIVITY, result.is_up().into());
    let status = (meters::HOST_NETWORK_STATUS, result.status.code());
    [connectivity, status].map(|(meter, volume)| {
        let resource = format!("{}/{}", target.host, target.network);
        Sample::new(meter, Volume::Int(volume), resource, at, metadata.clone())
    })
}

fn path_to(routes: &mut io::Result<Routes>, target: &HostAddress) -> Result<LocalPath, FailReason> {
    let routes = routes.as_mut().map_err(|error| reason_of(error))?;
    let path = routes.path(target.address, None, None);
    path.map_err(|error| reason_of(&error))
}

fn verdict(attempt: &Attempt<HostAddress>, rule: (u16, f64)) -> PingVerdict {
    judge::address(attempt.path?.state, attempt.tally.as_ref(), rule)
}

#[cfg(test)]
mod tests {
    use super::super::ping::path::PathState;
    use super::super::ping::round::ProbeTally;
    use super::*;

    #[test]
    fn whoever_lost_something_has_our_own_path_looked_at_again() {
        // By now its route leads by the loopback, as it does on every host.
        let target = HostAddress {
            host: "a".into(),
            network: "m".into(),
            address: "127.0.0.1".parse().unwrap(),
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
        let is_up = |attempt| verdict(attempt, (4, 0.5)).map(|result| result.is_up());
        let ups: Vec<_> = attempts.iter().map(is_up).collect();
        assert_eq!(ups, [Err(FailReason::NoWitness), Ok(true), Ok(true)]);
        let interface = attempts[0].path.unwrap().interface;
        assert_eq!(interface, Some(7), "it was probed by this one");
    }
}
