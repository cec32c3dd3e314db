//! Tracks the recent probe rounds of each network. Decides which addresses to probe and how often, and evaluates the
//! results.
//!
//! Pure: no I/O and no clock.
//!
//! A network is either *configured* by the operator, or *learned* from the addresses that other agents report. The
//! observer may be unable to reach a learned network at all, or the network may contain no other machine to compare
//! with. A host's missing replies on a learned network therefore count only after another machine, a witness, has
//! replied on that network. A reply always counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ha_model::FailReason;

use super::super::ping::attempt::Attempt;
use super::super::ping::verdict::PingVerdict;
use super::judge;
use super::silence::SILENCE_MIN;
use super::silence::{Observation, SilenceTracker};
use super::targets::Target;

/// Interval between probes of a learned network on which no address has ever replied. During the first [`SILENCE_MIN`], the
/// network is probed in every round.
const RETRY_EVERY: Duration = Duration::from_secs(30);
/// Minimum number of addresses in a network for probing to stop at an address's first reply. In a smaller network,
/// every address gets all `ping_count` probes in every round, so that packet loss can be measured.
const EARLY_STOP_ADDRESSES_MIN: usize = 16;
/// Number of responding machines remembered per network. With two, every host has a witness other than itself.
const RESPONDERS_MAX: usize = 2;

/// One host's result on one network.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) host: String,
    pub(super) address: IpAddr,
    /// `None` if the host does not reply, but has not yet been silent long enough to count as down.
    pub(super) verdict: Option<PingVerdict>,
}

/// All networks, by name.
#[derive(Debug, Default)]
pub(super) struct Networks {
    networks: BTreeMap<String, Network>,
    /// The addresses in large networks that lost no probe in the last round; see [`EARLY_STOP_ADDRESSES_MIN`].
    lossless: BTreeSet<IpAddr>,
    /// Why the last round had no results on a network on which no address has ever replied.
    failure_reason: Option<FailReason>,
}

#[derive(Debug, Default)]
struct Network {
    first_probed: Option<Instant>,
    last_probed: Option<Instant>,
    /// The host names of up to [`RESPONDERS_MAX`] machines that have ever replied on this network. `None` stands for a
    /// router or storage gateway.
    responders: BTreeSet<Option<String>>,
    /// The recent rounds, keyed by the index of the interface through which the probes were sent.
    by_interface: BTreeMap<Option<u32>, SilenceTracker>,
}

impl Networks {
    /// Returns the targets to probe in the round that is due `now`, and records their networks as probed. Forgets the
    /// networks that no longer have a target.
    pub(super) fn start_round<'t>(
        &mut self,
        targets: &'t [Target],
        now: Instant,
    ) -> Vec<&'t Target> {
        let is_configured_by_name: BTreeMap<&String, bool> = targets
            .iter()
            .map(|target| (&target.network, target.is_configured))
            .collect();
        self.networks
            .retain(|name, _| is_configured_by_name.contains_key(name));

        let mut due_names = BTreeSet::new();
        for (name, is_configured) in is_configured_by_name {
            let network = self.networks.entry(name.clone()).or_default();
            if is_configured || network.is_due_if_learned(now) {
                network.first_probed.get_or_insert(now);
                network.last_probed = Some(now);
                due_names.insert(name);
            }
        }
        targets
            .iter()
            .filter(|target| due_names.contains(&target.network))
            .collect()
    }

    /// Whether the remaining probes of this address can be skipped once it has replied.
    pub(super) fn may_stop_at_first_reply(&self, address: IpAddr) -> bool {
        self.lossless.contains(&address)
    }

    /// Records the replies of a round whose results are unreliable because of a local problem, such as late timers.
    /// A reply still proves that the address is alive, but missing replies are ignored.
    pub(super) fn record_unreliable_round(&mut self, attempts: &[Attempt<&Target>]) {
        for attempt in attempts {
            let has_reply = attempt.tally.is_some_and(|tally| tally.answered > 0);
            if has_reply && let Some(network) = self.networks.get_mut(&attempt.target.network) {
                for tracker in network.by_interface.values_mut() {
                    tracker.record_reply(attempt.address);
                }
            }
        }
    }

    /// Records a round of `count` probes per address, and returns the reportable findings by network.
    pub(super) fn record_round<'t>(
        &mut self,
        attempts: &[Attempt<&'t Target>],
        count: u16,
        interval: Duration,
    ) -> BTreeMap<&'t str, Vec<Finding>> {
        let mut grouped: BTreeMap<&str, Vec<&Attempt<&Target>>> = BTreeMap::new();
        for attempt in attempts {
            let group = grouped.entry(&attempt.target.network).or_default();
            group.push(attempt);
        }
        self.lossless.clear();
        let mut findings = BTreeMap::new();
        for (name, attempts) in grouped {
            if attempts.len() >= EARLY_STOP_ADDRESSES_MIN {
                let lossless = attempts.iter().filter(|attempt| !attempt.has_loss());
                self.lossless
                    .extend(lossless.map(|attempt| attempt.address));
            }
            let network = self.networks.entry(name.to_owned()).or_default();
            let verdicts = network.evaluate_round(&attempts, count, interval);
            if !network.has_ever_replied() {
                self.failure_reason = first_failure_reason(&verdicts);
            }
            findings.insert(name, network.best_finding_per_host(verdicts));
        }
        findings
    }

    /// Returns the failure reason if no address has ever replied on any network.
    pub(super) fn reason_if_none_ever_replied(&self) -> Option<FailReason> {
        let has_responders = self.networks.values().any(Network::has_ever_replied);
        if self.networks.is_empty() || has_responders {
            return None;
        }
        self.failure_reason
    }
}

/// The verdict for each target of a network. It is `None` while the target has not been silent long enough to count as
/// down.
type Verdicts<'t> = Vec<(&'t Target, Option<PingVerdict>)>;

fn first_failure_reason(verdicts: &Verdicts<'_>) -> Option<FailReason> {
    verdicts.iter().find_map(|(_, verdict)| match verdict {
        Some(Err(reason)) => Some(*reason),
        _ => None,
    })
}

/// The targets that a round probed through one interface, and their results in the same order.
#[derive(Default)]
struct InterfaceGroup<'t> {
    targets: Vec<&'t Target>,
    observations: Vec<Observation>,
}

impl Network {
    fn has_ever_replied(&self) -> bool {
        !self.responders.is_empty()
    }

    /// Whether to probe a learned network now. It is probed in every round if it is new or anything has ever replied on
    /// it, and otherwise only every [`RETRY_EVERY`].
    fn is_due_if_learned(&self, now: Instant) -> bool {
        let is_new = self
            .first_probed
            .is_none_or(|at| now.saturating_duration_since(at) <= SILENCE_MIN);
        let is_retry_due = self
            .last_probed
            .is_some_and(|at| now.saturating_duration_since(at) >= RETRY_EVERY);
        self.has_ever_replied() || is_new || is_retry_due
    }

    /// Records and evaluates a round. An address is compared only with those probed through the same interface.
    fn evaluate_round<'t>(
        &mut self,
        attempts: &[&Attempt<&'t Target>],
        count: u16,
        interval: Duration,
    ) -> Verdicts<'t> {
        let mut groups: BTreeMap<Option<u32>, InterfaceGroup<'t>> = BTreeMap::new();
        for attempt in attempts {
            let Attempt { path, tally, .. } = **attempt;
            let verdict = path.and_then(|path| judge::any_reply(path.state, tally.as_ref(), count));
            let has_replied = verdict.is_ok_and(|result| result.is_up());
            if has_replied && self.responders.len() < RESPONDERS_MAX {
                self.responders.insert(attempt.target.host.clone());
            }
            let interface = path.ok().and_then(|path| path.interface);
            let group = groups.entry(interface).or_default();
            group.targets.push(attempt.target);
            group.observations.push(Observation {
                address: attempt.address,
                verdict,
                tally: tally.unwrap_or_default(),
            });
        }
        self.by_interface.retain(|key, _| groups.contains_key(key));
        let mut verdicts = Vec::new();
        for (interface, group) in groups {
            let tracker = self.by_interface.entry(interface).or_default();
            let judged = tracker.record_round(&group.observations, interval);
            verdicts.extend(group.targets.into_iter().zip(judged));
        }
        verdicts
    }

    /// Returns one finding per host, using the best verdict among its addresses.
    fn best_finding_per_host(&self, verdicts: Verdicts<'_>) -> Vec<Finding> {
        let mut best: BTreeMap<&String, (IpAddr, Option<PingVerdict>)> = BTreeMap::new();
        for (target, verdict) in verdicts {
            // Routers and storage gateways are only witnesses.
            let Some(host) = &target.host else { continue };
            if !self.is_reportable(target, verdict) {
                continue;
            }
            let is_best_so_far = best
                .get(host)
                .is_none_or(|(_, best_verdict)| rank(verdict) > rank(*best_verdict));
            if is_best_so_far {
                best.insert(host, (target.address, verdict));
            }
        }
        best.into_iter()
            .map(|(host, (address, verdict))| Finding {
                host: host.clone(),
                address,
                verdict,
            })
            .collect()
    }

    /// Whether a target's verdict means anything. It does not if the observer may just lack access to this network.
    fn is_reportable(&self, target: &Target, verdict: Option<PingVerdict>) -> bool {
        // The operator expects a configured network to be reachable.
        if target.is_configured {
            return true;
        }
        let has_witness = self.responders.iter().any(|other| *other != target.host);
        match verdict {
            Some(Ok(result)) if result.is_up() => true,
            // A local fault, such as a firewall rule, matters only on a network that has worked before.
            Some(Err(reason)) if reason != FailReason::NoWitness => self.has_ever_replied(),
            // The target did not reply, which counts only if another machine on this network ever has.
            _ => has_witness,
        }
    }
}

/// Orders the verdicts of a host's addresses. `Down` is lowest, so a host is down only if all its addresses are.
#[derive(PartialEq, PartialOrd)]
enum Rank {
    Down,
    Undecided,
    Unknown,
    Up,
}

fn rank(verdict: Option<PingVerdict>) -> Rank {
    match verdict {
        Some(Ok(result)) if result.is_up() => Rank::Up,
        Some(Ok(_)) => Rank::Down,
        Some(Err(_)) => Rank::Unknown,
        None => Rank::Undecided,
    }
}

#[cfg(test)]
mod tests {
    use ha_support::clock;

    use super::super::super::ping::path::{LocalPath, PathState};
    use super::super::super::ping::round::ProbeTally;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Learned targets, given as (host, network). Each address ends in its index.
    fn learned(entries: &[(&str, &str)]) -> Vec<Target> {
        let target = |(index, (host, network)): (u8, &(&str, &str))| Target {
            host: Some((*host).to_owned()),
            network: (*network).to_owned(),
            address: IpAddr::from([10, 0, 0, index]),
            is_configured: false,
        };
        (0..).zip(entries).map(target).collect()
    }

    /// Runs five rounds in which the targets with these indexes reply, and describes the last.
    fn rounds(networks: &mut Networks, targets: &[Target], replying: &[usize]) -> Vec<String> {
        let attempt = |(index, target): (usize, _)| Attempt::<&Target> {
            target,
            address: target.address,
            path: Ok(LocalPath::unusable(PathState::Usable)),
            tally: Some(ProbeTally {
                sent: 4,
                answered: if replying.contains(&index) { 4 } else { 0 },
                ..ProbeTally::default()
            }),
        };
        let attempts: Vec<_> = targets.iter().enumerate().map(attempt).collect();
        let mut last = BTreeMap::new();
        for _ in 0..5 {
            last = networks.record_round(&attempts, 4, SECOND);
        }
        let findings = last.into_iter().flat_map(|(network, findings)| {
            findings.into_iter().map(move |finding| {
                let is_up = finding.verdict.unwrap().map(|result| result.is_up());
                format!("{}/{network} {is_up:?}", finding.host)
            })
        });
        findings.collect()
    }

    #[test]
    fn learned_network_is_reported_once_another_host_replies_on_it() {
        let targets = learned(&[("a", "m"), ("b", "m"), ("a", "s"), ("b", "s")]);
        let mut networks = Networks::default();
        assert_eq!(rounds(&mut networks, &targets, &[]), [""; 0]);
        assert_eq!(
            networks.reason_if_none_ever_replied(),
            Some(FailReason::NoWitness)
        );
        let management = ["a/m Ok(false)", "b/m Ok(true)"];
        assert_eq!(rounds(&mut networks, &targets, &[1]), management);
        assert_eq!(networks.reason_if_none_ever_replied(), None);
        assert_eq!(rounds(&mut networks, &targets, &[1, 2])[2], "a/s Ok(true)");
        let found = rounds(&mut networks, &targets, &[1]);
        assert_eq!(found[2..], ["b/s Err(NoWitness)"]);
    }

    #[test]
    fn a_reply_from_any_address_of_a_host_counts() {
        let targets = learned(&[("a", "m"), ("a", "m"), ("b", "m")]);
        let found = rounds(&mut Networks::default(), &targets, &[1, 2]);
        assert_eq!(found, ["a/m Ok(true)", "b/m Ok(true)"]);
    }

    #[test]
    fn unresponsive_learned_network_is_probed_only_every_30_seconds() {
        let targets = learned(&[("a", "m")]);
        let start = clock::now();
        let mut networks = Networks::default();
        let is_due = |second: &u32| {
            !networks
                .start_round(&targets, start + SECOND * *second)
                .is_empty()
        };
        let due: Vec<u32> = (0..70).filter(is_due).collect();
        assert_eq!(due, [0, 1, 2, 3, 33, 63]);
    }
}
