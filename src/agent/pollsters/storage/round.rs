//! Runs one storage probe round: selects routes, evaluates the results and records the best routes.
//!
//! Pure: no I/O and no clock.
//!
//! The network is a trait ([`Network`]), so that tests can simulate it.
//!
//! An attempt is the pinging of one address over one route. Each address is pinged as configured, that is, through
//! `storage_interface` if it is set. If that interface was renamed or added to a bond, a second, fallback attempt uses
//! the route that the kernel chooses.
//!
//! Comparing with each address's [`BestRoute`] shows when a reply has only come through another network.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ha_config::ComputeSettings;
use ha_model::FailReason;

use super::super::ping::attempt::{self, Attempt, count_probes, look_again, probe};
use super::super::ping::path::{Directness, LocalPath, PathState, Route, SourceNetwork};
use super::super::ping::prober::ProbeResults;
use super::super::ping::round::ProbeTarget;
use super::super::ping::verdict::PingVerdict;
use super::judge::{self, GatewayVerdict};
use crate::pollsters::storage_memory::{BestRoute, Compared, SharedMemory, gateway_key};

/// The network operations that a round needs.
pub trait Network {
    /// Looks up the local path to an address, via `interface` or the kernel's choice of route. Fails for an address
    /// that is local to this node.
    fn path(&mut self, target: IpAddr, interface: Option<&str>) -> Result<LocalPath, FailReason>;
    /// Probes all targets concurrently.
    fn probe(&mut self, targets: Vec<ProbeTarget>) -> ProbeResults;
    /// Returns the subnet of a local address.
    fn subnet_of(&mut self, local: IpAddr) -> SourceNetwork;
}

/// State carried from one round to the next.
#[derive(Debug)]
pub(crate) struct Rounds {
    settings: ComputeSettings,
    /// The agent's saved state: resolved names and best routes.
    memory: SharedMemory,
    /// Addresses that lost probes in their previous round, and therefore get more probes.
    lossy: BTreeSet<IpAddr>,
    /// Set for one-off checks that measure packet loss.
    pub(super) treats_all_as_lossy: bool,
    /// The last round's pings by result, for the metrics.
    pub(super) ping_counts: attempt::Probes,
}

/// Identifies the gateway and route of an attempt. Stored in [`Attempt::target`].
#[derive(Debug, Clone, Copy)]
struct GatewayRoute {
    /// The gateway's index in the configuration.
    gateway: usize,
    /// Whether the attempt bypasses the configured `storage_interface`.
    is_fallback: bool,
}

impl Rounds {
    /// Creates the round state for these settings.
    pub(crate) fn new(settings: ComputeSettings, memory: SharedMemory) -> Self {
        Rounds {
            settings,
            memory,
            lossy: BTreeSet::new(),
            treats_all_as_lossy: false,
            ping_counts: attempt::Probes::new(),
        }
    }

    /// Runs one round. Returns the gateways' verdicts in configuration order. Fails if a local problem, such as late
    /// timers, makes all results of the round unreliable.
    pub(crate) fn round(
        &mut self,
        network: &mut impl Network,
    ) -> Result<Vec<GatewayVerdict>, FailReason> {
        let mut attempts = self.plan_attempts(network);
        self.send_pings(&mut attempts, network)?;

        // Where pings were lost, look up the path again, because a link may have gone down during the round.
        look_again(&mut attempts, |attempt| {
            let interface = if attempt.target.is_fallback {
                None
            } else {
                self.settings.storage_interface.as_deref()
            };
            network.path(attempt.address, interface)
        });

        let gateway_count = self.settings.storage_server_address.len();
        Ok((0..gateway_count)
            .map(|index| self.judge_gateway(index, &attempts, network))
            .collect())
    }

    /// Returns one attempt for each address of each gateway and each route to try.
    fn plan_attempts(&self, network: &mut impl Network) -> Vec<Attempt<GatewayRoute>> {
        let interface = self.settings.storage_interface.as_deref();
        let mut attempts = Vec::new();
        for (gateway, name) in self.settings.storage_server_address.iter().enumerate() {
            for address in self.memory.addresses_of(name) {
                let path = network.path(address, interface);
                let configured = GatewayRoute {
                    gateway,
                    is_fallback: false,
                };
                attempts.push(Attempt::new(configured, address, path));
                if interface.is_some()
                    && let Some(fallback_path) = self.fallback_path(address, path, network)
                {
                    let fallback = GatewayRoute {
                        gateway,
                        is_fallback: true,
                    };
                    attempts.push(Attempt::new(fallback, address, Ok(fallback_path)));
                }
            }
        }
        attempts
    }

    /// Sends the pings, and stores the results in `attempts`. Fails if a local problem makes them all unreliable.
    fn send_pings(
        &mut self,
        attempts: &mut [Attempt<GatewayRoute>],
        network: &mut impl Network,
    ) -> Result<(), FailReason> {
        let was_lossless = |address| !self.treats_all_as_lossy && !self.lossy.contains(&address);
        let local_fault = probe(attempts, was_lossless, |targets| network.probe(targets));
        let tallies = attempts.iter().map(|attempt| attempt.tally);
        self.ping_counts = count_probes(self.settings.ping_count, tallies, local_fault.is_some());
        if let Some(reason) = local_fault {
            return Err(reason);
        }
        let lossy = attempts.iter().filter(|attempt| attempt.has_loss());
        self.lossy = lossy.map(|attempt| attempt.address).collect();
        Ok(())
    }

    /// Returns the path that the kernel would choose without `storage_interface`, if it looks like the usual storage
    /// network on another interface.
    fn fallback_path(
        &self,
        address: IpAddr,
        configured: Result<LocalPath, FailReason>,
        network: &mut impl Network,
    ) -> Option<LocalPath> {
        // If the address has never answered, its usual network is unknown.
        let best = self.best_route(address)?;
        let path = network.path(address, None).ok()?;
        let route = path.route?;

        let is_other_interface =
            configured.is_ok_and(|configured| configured.interface != path.interface);
        let is_as_direct = matches!(best.compare(&route), Compared::Better | Compared::Same);
        let is_usual_subnet = best.subnet.contains(route.from);
        (is_other_interface && is_as_direct && is_usual_subnet).then_some(path)
    }

    fn best_route(&self, address: IpAddr) -> Option<BestRoute> {
        let key = gateway_key(address, &self.settings);
        self.memory.best_route(&key)
    }

    /// Infers a gateway's best route from a state file in format 1, which recorded only the interface name. The
    /// inferred route is used until the gateway next answers, so that an outage during the upgrade is still reported.
    fn legacy_route(&self, address: IpAddr, network: &mut impl Network) -> Option<BestRoute> {
        let interface = self.memory.legacy_interface(address)?;
        let configured = self.settings.storage_interface.as_ref();
        if configured.is_some_and(|name| *name != interface) {
            // A reply on another interface does not show that the configured one has ever worked.
            return None;
        }
        let path = network.path(address, Some(&interface)).ok()?;
        // A placeholder for an unknown subnet: 0.0.0.0/32 contains no real address.
        let no_subnet = SourceNetwork::of(Ipv4Addr::UNSPECIFIED.into(), 32);
        let (directness, subnet) = match (path.route, path.state) {
            (Some(route), _) => (route.directness, network.subnet_of(route.from)),
            // The configured interface may have been renamed, and its subnet is unknown.
            (None, PathState::NoInterface) if configured.is_some() => return None,
            // The interface was renamed or removed. Assume that the best route was a default route from an unknown
            // subnet. A reply over a default route then compares as `Changed`, which is inconclusive.
            (None, PathState::NoInterface) => (Directness::DefaultRoute, no_subnet),
            // The interface is down. Assume that the best route was a specific route. A reply over a default route then
            // compares as `Around`: it came through another network, and the gateway counts as lost.
            (None, _) => (Directness::OwnRoute, no_subnet),
        };
        Some(BestRoute { directness, subnet })
    }

    /// Evaluates the gateway with this index in the configuration. Its name may have several addresses. Each is
    /// evaluated separately, and [`judge::speaker`] picks the one whose result stands for the gateway.
    fn judge_gateway(
        &self,
        index: usize,
        attempts: &[Attempt<GatewayRoute>],
        network: &mut impl Network,
    ) -> GatewayVerdict {
        let own_attempts = attempts
            .iter()
            .filter(|attempt| attempt.target.gateway == index);
        let configured_attempts = own_attempts
            .clone()
            .filter(|attempt| !attempt.target.is_fallback);
        let mut verdicts = Vec::new();
        for configured in configured_attempts {
            let fallback = own_attempts
                .clone()
                .find(|other| other.target.is_fallback && other.address == configured.address);
            verdicts.push(self.judge_address_and_save_route(configured, fallback, network));
        }

        match judge::speaker(&verdicts) {
            Some(representative) => GatewayVerdict {
                has_answered: verdicts.iter().any(|address| address.has_answered),
                ..*representative
            },
            None => GatewayVerdict {
                address: None,
                verdict: Err(FailReason::NameUnresolved),
                has_answered: false,
            },
        }
    }

    /// Evaluates the attempts on one address. If the configured attempt was answered over a more direct route than ever
    /// before, saves that route.
    fn judge_address_and_save_route(
        &self,
        configured: &Attempt<GatewayRoute>,
        fallback: Option<&Attempt<GatewayRoute>>,
        network: &mut impl Network,
    ) -> GatewayVerdict {
        let address = configured.address;
        let saved = self.best_route(address);
        let best = saved.or_else(|| self.legacy_route(address, network));
        let mut verdict = self.judge_attempt(configured, best.as_ref());

        let is_up = verdict.is_ok_and(|result| result.is_up());
        if is_up && let Some(route) = configured.path.ok().and_then(|path| path.route) {
            let is_new_best = saved.is_none_or(|saved| saved.compare(&route) == Compared::Better);
            if is_new_best {
                self.save_best_route(address, route, network);
            }
        }

        if let Some(fallback) = fallback {
            let fallback_verdict = self.judge_attempt(fallback, best.as_ref());
            verdict = judge::without_interface(verdict, fallback_verdict);
        }
        GatewayVerdict {
            address: Some(address),
            verdict,
            // Without a best route, only a reply gives a conclusive verdict.
            has_answered: best.is_some() || verdict.is_ok(),
        }
    }

    /// Saves `route` as the address's best route, which replaces any entry from a state file in format 1.
    fn save_best_route(&self, address: IpAddr, route: Route, network: &mut impl Network) {
        let best = BestRoute {
            directness: route.directness,
            subnet: network.subnet_of(route.from),
        };
        let key = gateway_key(address, &self.settings);
        self.memory.answered(key, best);
        self.memory.remove_legacy_interface(address);
    }

    fn judge_attempt(
        &self,
        attempt: &Attempt<GatewayRoute>,
        best: Option<&BestRoute>,
    ) -> PingVerdict {
        let path = attempt.path?;
        let count = self.settings.ping_count;
        let accepted_loss = self.settings.accepted_loss();
        judge::route(&path, attempt.tally.as_ref(), best, (count, accepted_loss))
    }
}
