//! Runs one storage probe round: selects routes, evaluates the results and records the best routes.
//!
//! Pure: no I/O and no clock.
//!
//! The network is a trait ([`Network`]), so that tests can simulate it.
//!
//! An *attempt* is the pinging of one address over one route. If `storage_interface` is set, attempts are *pinned* to
//! that interface. An *unpinned* attempt is an extra one over the route that the kernel chooses. A gateway's *best
//! route* is the most direct one over which it has ever answered, and a round is *void* if a local problem makes all
//! its results unreliable.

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
pub struct Rounds {
    settings: ComputeSettings,
    memory: SharedMemory,
    /// Addresses that lost probes in their previous round, and therefore get more probes.
    lossy: BTreeSet<IpAddr>,
    /// Whether all addresses are treated as lossy.
    pub(super) is_thorough: bool,
    /// The probe counts of the last round.
    pub(super) probes: attempt::Probes,
}

/// Identifies the gateway and route of an attempt.
#[derive(Debug, Clone, Copy)]
struct GatewayRoute {
    /// The gateway's index in the configuration.
    gateway: usize,
    /// Whether the attempt bypasses the configured `storage_interface`.
    is_unpinned: bool,
}

impl Rounds {
    /// Creates the round state for these settings.
    pub fn new(settings: ComputeSettings, memory: SharedMemory) -> Self {
        Rounds {
            settings,
            memory,
            lossy: BTreeSet::new(),
            is_thorough: false,
            probes: attempt::Probes::new(),
        }
    }

    /// Runs one round. Returns the gateways' verdicts in configuration order, or the reason why the round is void.
    pub fn round(&mut self, network: &mut impl Network) -> Result<Vec<GatewayVerdict>, FailReason> {
        let mut attempts = self.plan_attempts(network);
        let is_well = |address| !self.is_thorough && !self.lossy.contains(&address);
        let void_reason = probe(&mut attempts, is_well, |targets| network.probe(targets));
        let tallies = attempts.iter().map(|attempt| attempt.tally);
        self.probes = count_probes(self.settings.ping_count, tallies, void_reason.is_some());
        if let Some(reason) = void_reason {
            return Err(reason);
        }
        let lossy = attempts.iter().filter(|attempt| attempt.has_loss());
        self.lossy = lossy.map(|attempt| attempt.address).collect();
        let interface = self.settings.storage_interface.as_deref();
        look_again(&mut attempts, |attempt| {
            let interface = if attempt.target.is_unpinned {
                None
            } else {
                interface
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
                let by_settings = GatewayRoute {
                    gateway,
                    is_unpinned: false,
                };
                attempts.push(Attempt::new(by_settings, address, path));
                if let Some(unpinned_path) = self.unpinned_path(address, path, network) {
                    let unpinned = GatewayRoute {
                        gateway,
                        is_unpinned: true,
                    };
                    attempts.push(Attempt::new(unpinned, address, Ok(unpinned_path)));
                }
            }
        }
        attempts
    }

    /// Returns the path that the kernel would choose without `storage_interface`. Returns `None` unless that path uses
    /// a different interface and is at least as direct as the best route. Such a path exists after the configured
    /// interface was renamed or added to a bond.
    fn unpinned_path(
        &self,
        address: IpAddr,
        by_settings: Result<LocalPath, FailReason>,
        network: &mut impl Network,
    ) -> Option<LocalPath> {
        self.settings.storage_interface.as_ref()?;
        let best = self.best_route(address)?;
        let path = network.path(address, None).ok()?;
        let is_other_interface = by_settings.is_ok_and(|pinned| pinned.interface != path.interface);
        if !is_other_interface {
            return None;
        }
        let route = path.route?;
        let is_as_good = matches!(best.compare(&route), Compared::Better | Compared::Same);
        (is_as_good && best.subnet.contains(route.from)).then_some(path)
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
        let mut judged = Vec::new();
        for attempt in own_attempts.clone() {
            if attempt.target.is_unpinned {
                // It is judged together with the regular attempt for the same address.
                continue;
            }
            let unpinned = own_attempts
                .clone()
                .find(|other| other.target.is_unpinned && other.address == attempt.address);
            judged.push(self.judge_address(attempt, unpinned, network));
        }

        let unresolved = GatewayVerdict {
            address: None,
            verdict: Err(FailReason::NameUnresolved),
            has_answered: false,
        };
        GatewayVerdict {
            has_answered: judged.iter().any(|address| address.has_answered),
            ..*judge::speaker(&judged).unwrap_or(&unresolved)
        }
    }

    /// Evaluates an address. If it answered over a more direct route than ever before, saves that route.
    ///
    /// `by_settings` is the attempt with the configured settings. `unpinned` is the additional attempt that bypassed
    /// `storage_interface`, if there was one.
    fn judge_address(
        &self,
        by_settings: &Attempt<GatewayRoute>,
        unpinned: Option<&Attempt<GatewayRoute>>,
        network: &mut impl Network,
    ) -> GatewayVerdict {
        let address = by_settings.address;
        let recorded = self.best_route(address);
        let best = recorded.or_else(|| self.legacy_route(address, network));
        let mut verdict = self.judge_attempt(by_settings, best.as_ref());
        let route = by_settings.path.ok().and_then(|path| path.route);
        if verdict.is_ok_and(|result| result.is_up())
            && let Some(route) = route
            && recorded.is_none_or(|best| best.compare(&route) == Compared::Better)
        {
            self.save_best_route(address, route, network);
        }

        if let Some(unpinned) = unpinned {
            verdict =
                judge::without_interface(verdict, self.judge_attempt(unpinned, best.as_ref()));
        }
        GatewayVerdict {
            address: Some(address),
            verdict,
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
        let rule = (self.settings.ping_count, self.settings.accepted_loss());
        judge::route(&attempt.path?, attempt.tally.as_ref(), best, rule)
    }
}
