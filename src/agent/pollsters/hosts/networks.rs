//! Tracks the recent probe rounds of each network. Decides which addresses to probe and how often, and evaluates the
//! results.
//!
//! Pure: no I/O and no clock.
//!
//! Learned networks are the subnets that agents report. The observer may be unable to reach such a subnet, or the
//! subnet may contain no other machine to compare with. A host's missing replies on a learned network therefore count
//! only after another machine has replied on that network. A reply always counts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ha_model::FailReason;

use super::super::ping::attempt::Attempt;
use super::super::ping::verdict::PingVerdict;
use super::judge;
use super::settle::SETTLE;
use super::silence::{Observation, SilenceTracker};
use super::targets::Target;

/// Interval between probes of a learned network on which no address has ever replied. During the first [`SETTLE`], the
/// network is probed in every round.
const RETRY_EVERY: Duration = Duration::from_secs(30);
/// Minimum number of addresses in a network for probing to stop at an address's first reply. In a smaller network,
/// every address gets all `ping_count` probes in every round, so that packet loss can be measured.
const SPARING_ADDRESSES_MIN: usize = 16;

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
    /// Addresses that lost no probe in the last round. One reply from such an address is enough.
    lossless: BTreeSet<IpAddr>,
    /// The last local fault on a network on which no address has ever replied.
    fault: Option<FailReason>,
}

#[derive(Debug, Default)]
struct Network {
    /// When the network was first and last probed.
    probed: Option<(Instant, Instant)>,
    /// Up to two machines that have replied. `None` stands for a router or storage gateway.
    responders: BTreeSet<Option<String>>,
    by_interface: BTreeMap<Option<u32>, SilenceTracker>,
}

impl Networks {
    /// The targets to probe in the round that is due `now`.
    pub(super) fn due<'t>(&mut self, targets: &'t [Target], now: Instant) -> Vec<&'t Target> {
        let listed = targets.iter().map(|one| (&one.network, one.is_configured));
        let mut listed: BTreeMap<&String, bool> = listed.collect();
        self.networks.retain(|name, _| listed.contains_key(name));
        listed.retain(|name, is_configured| {
            let network = self.networks.entry((*name).clone()).or_default();
            let (first, last) = network.probed.get_or_insert((now, now));
            let is_due = *is_configured
                || !network.responders.is_empty()
                || now.saturating_duration_since(*first) <= SETTLE
                || now.saturating_duration_since(*last) >= RETRY_EVERY;
            if is_due {
                *last = now;
            }
            is_due
        });
        let is_due = |target: &&Target| listed.contains_key(&target.network);
        targets.iter().filter(is_due).collect()
    }

    /// Whether one reply from this address is enough.
    pub(super) fn is_lossless(&self, address: IpAddr) -> bool {
        self.lossless.contains(&address)
    }

    /// Records the replies of a void (inconclusive) round. Missing replies in such a round are ignored.
    pub(super) fn void_round(&mut self, attempts: &[Attempt<&Target>]) {
        let has_reply = |one: &&Attempt<_>| one.tally.is_some_and(|tally| tally.answered > 0);
        for attempt in attempts.iter().filter(has_reply) {
            let network = self.networks.get_mut(&attempt.target.network).into_iter();
            for tracker in network.flat_map(|network| network.by_interface.values_mut()) {
                tracker.replied(attempt.address);
            }
        }
    }

    /// Records a round of `count` probes per address, and returns the reportable findings by network.
    pub(super) fn round<'t>(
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
            if attempts.len() >= SPARING_ADDRESSES_MIN {
                let lossless = attempts.iter().filter(|one| !one.has_loss());
                self.lossless.extend(lossless.map(|one| one.address));
            }
            let network = self.networks.entry(name.to_owned()).or_default();
            let verdicts = network.judge(&attempts, count, interval);
            if network.responders.is_empty() {
                self.fault = verdicts.iter().find_map(|(_, verdict)| (*verdict)?.err());
            }
            findings.insert(name, network.findings(verdicts));
        }
        findings
    }

    /// Returns the failure reason if no address has ever replied on any network.
    pub(super) fn unreachable(&self) -> Option<FailReason> {
        let mut networks = self.networks.values();
        let is_unreached = |network: &Network| network.responders.is_empty();
        self.fault
            .filter(|_| !self.networks.is_empty() && networks.all(is_unreached))
    }
}

type Verdicts<'t> = Vec<(&'t Target, Option<PingVerdict>)>;

impl Network {
    fn judge<'t>(
        &mut self,
        attempts: &[&Attempt<&'t Target>],
        count: u16,
        interval: Duration,
    ) -> Verdicts<'t> {
        let mut groups: BTreeMap<Option<u32>, (Vec<&Target>, Vec<Observation>)> = BTreeMap::new();
        for attempt in attempts {
            let (path, tally) = (attempt.path, attempt.tally);
            let verdict = path.and_then(|path| judge::any_reply(path.state, tally.as_ref(), count));
            if verdict.is_ok_and(|result| result.is_up()) && self.responders.len() < 2 {
                self.responders.insert(attempt.target.host.clone());
            }
            let interface = path.ok().and_then(|path| path.interface);
            let (targets, observations) = groups.entry(interface).or_default();
            targets.push(attempt.target);
            observations.push(Observation {
                address: attempt.address,
                verdict,
                tally: tally.unwrap_or_default(),
            });
        }
        self.by_interface.retain(|key, _| groups.contains_key(key));
        let mut verdicts = Vec::new();
        for (interface, (targets, observations)) in groups {
            let tracker = self.by_interface.entry(interface).or_default();
            let judged = tracker.round(&observations, interval);
            verdicts.extend(targets.into_iter().zip(judged));
        }
        verdicts
    }

    /// Returns one finding per host, using the best verdict among its addresses.
    fn findings(&self, verdicts: Verdicts<'_>) -> Vec<Finding> {
        const UP: u8 = 3;
        let rank = |verdict: Option<PingVerdict>| match verdict {
            Some(Ok(result)) if result.is_up() => UP,
            Some(Err(_)) => 2,
            None => 1,
            Some(Ok(_)) => 0,
        };
        let mut best: BTreeMap<&String, (IpAddr, Option<PingVerdict>)> = BTreeMap::new();
        for (target, verdict) in verdicts {
            let Some(host) = &target.host else { continue };
            let has_witness = self.responders.iter().any(|other| *other != target.host);
            let has_local_fault = !self.responders.is_empty()
                && matches!(verdict, Some(Err(reason)) if reason != FailReason::NoWitness);
            if target.is_configured || has_witness || has_local_fault || rank(verdict) == UP {
                let known = best.entry(host).or_insert((target.address, verdict));
                if rank(verdict) > rank(known.1) {
                    *known = (target.address, verdict);
                }
            }
        }
        let findings = best.into_iter().map(|(host, (address, verdict))| Finding {
            host: host.clone(),
            address,
            verdict,
        });
        findings.collect()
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
            last = networks.round(&attempts, 4, SECOND);
        }
        let findings = last.into_iter().flat_map(|(network, findings)| {
            findings.into_iter().map(move |one| {
                let is_up = one.verdict.unwrap().map(|result| result.is_up());
                format!("{}/{network} {is_up:?}", one.host)
            })
        });
        findings.collect()
    }

    #[test]
    fn learned_network_is_reported_once_another_host_replies_on_it() {
        let targets = learned(&[("a", "m"), ("b", "m"), ("a", "s"), ("b", "s")]);
        let mut networks = Networks::default();
        assert_eq!(rounds(&mut networks, &targets, &[]), [""; 0]);
        assert_eq!(networks.unreachable(), Some(FailReason::NoWitness));
        let management = ["a/m Ok(false)", "b/m Ok(true)"];
        assert_eq!(rounds(&mut networks, &targets, &[1]), management);
        assert_eq!(networks.unreachable(), None);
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
        let (targets, start) = (learned(&[("a", "m")]), clock::now());
        let mut networks = Networks::default();
        let is_due = |second: &u32| !networks.due(&targets, start + SECOND * *second).is_empty();
        let due: Vec<u32> = (0..70).filter(is_due).collect();
        assert_eq!(due, [0, 1, 2, 3, 33, 63]);
    }
}
