//! Runs one storage probe round: selects routes, evaluates the results and records the best routes.
//!
//! Pure: no I/O and no clock.
//!
//! The network is a trait ([`Network`]), so that tests can simulate it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::super::ping::attempt::{self, Attempt, count_probes, look_again, probe};
use super::super::ping::path::{Directness, LocalPath, PathState, Subnet};
use super::super::ping::prober::ProbeResults;
use super::super::ping::round::ProbeTarget;
use super::super::ping::verdict::PingVerdict;
use super::judge::{self, GatewayVerdict};
use super::memory::{BestRoute, Compared, SharedMemory, gateway_key};
use crate::config::ComputeSettings;
use crate::model::FailReason;

/// What a round asks of the node and its networks.
pub trait Network {
    /// Our own side of the path to an address: by this interface, or as the kernel sends by itself. An address that
    /// is this very node's has none.
    fn path(&mut self, target: IpAddr, interface: Option<&str>) -> Result<LocalPath, FailReason>;
    /// Probes all aims at once.
    fn probe(&mut self, aims: Vec<ProbeTarget>) -> ProbeResults;
    /// The subnet that an address of ours is in.
    fn subnet_of(&mut self, ours: IpAddr) -> Subnet;
}

/// What is known from one round to the next.
#[derive(Debug)]
pub struct Rounds {
    settings: ComputeSettings,
    memory: SharedMemory,
    /// Addresses that lost something when they were asked last: they are asked for more.
    lossy: BTreeSet<IpAddr>,
    /// Whether all are.
    pub(super) is_thorough: bool,
    /// What became of the probes of the last round.
    pub(super) probes: attempt::Probes,
}

/// What an attempt is about.
#[derive(Debug, Clone, Copy)]
struct GatewayRoute {
    /// The gateway's place in the configuration.
    gateway: usize,
    /// Whether it goes without `storage_interface` although that is set.
    is_without: bool,
}

impl Rounds {
    /// Rounds by these settings.
    pub fn new(settings: ComputeSettings, memory: SharedMemory) -> Self {
        Rounds {
            settings,
            memory,
            lossy: BTreeSet::new(),
            is_thorough: false,
            probes: attempt::Probes::new(),
        }
    }

    /// One round: each configured gateway in its order, or the reason why none of it counts.
    pub fn round(&mut self, network: &mut impl Network) -> Result<Vec<GatewayVerdict>, FailReason> {
        let mut attempts = self.attempts(network);
        let is_well = |address| !self.is_thorough && !self.lossy.contains(&address);
        let void = probe(&mut attempts, is_well, |aims| network.probe(aims));
        let tallies = attempts.iter().map(|attempt| attempt.tally);
        self.probes = count_probes(self.settings.ping_count, tallies, void.is_some());
        if let Some(reason) = void {
            return Err(reason);
        }
        let lossy = attempts.iter().filter(|attempt| attempt.has_loss());
        self.lossy = lossy.map(|attempt| attempt.address).collect();
        let interface = self.settings.storage_interface.as_deref();
        look_again(&mut attempts, |attempt| {
            network.path(
                attempt.address,
                interface.filter(|_| !attempt.target.is_without),
            )
        });
        let gateways = 0..self.settings.storage_server_address.len();
        let gateways = gateways.map(|index| self.gateway(index, &attempts, network));
        Ok(gateways.collect())
    }

    /// Every address of every gateway, by the routes that are to be tried.
    fn attempts(&self, network: &mut impl Network) -> Vec<Attempt<GatewayRoute>> {
        let interface = self.settings.storage_interface.as_deref();
        let mut attempts = Vec::new();
        for (gateway, name) in self.settings.storage_server_address.iter().enumerate() {
            for address in self.memory.addresses_of(name) {
                let mut add = |is_without, path| {
                    let target = GatewayRoute {
                        gateway,
                        is_without,
                    };
                    attempts.push(Attempt::new(target, address, path));
                };
                let path = network.path(address, interface);
                add(false, path);
                if let Some(without) = self.without_interface(address, path, network) {
                    add(true, Ok(without));
                }
            }
        }
        attempts
    }

    /// The path that the kernel takes by itself, if it leaves by another interface than `storage_interface` and is as good
    /// as the best one: then that interface was renamed, or belongs to a bond now.
    fn without_interface(
        &self,
        address: IpAddr,
        by_settings: Result<LocalPath, FailReason>,
        network: &mut impl Network,
    ) -> Option<LocalPath> {
        self.settings.storage_interface.as_ref()?;
        let best = self.best_route(address)?;
        let path = network.path(address, None).ok()?;
        let is_another = by_settings.is_ok_and(|by| by.interface != path.interface);
        let route = path.route.filter(|_| is_another)?;
        let is_as_good = matches!(best.compare(&route), Compared::Better | Compared::Same);
        (is_as_good && best.subnet.contains(route.from)).then_some(path)
    }

    fn best_route(&self, address: IpAddr) -> Option<BestRoute> {
        let key = gateway_key(address, &self.settings);
        self.memory.best_route(&key)
    }

    /// Infers the best route of a gateway for which a format 1 state file names only the interface. It is used until
    /// the gateway next answers, so that an outage during the upgrade is still reported.
    fn legacy_route(&self, address: IpAddr, network: &mut impl Network) -> Option<BestRoute> {
        let interface = self.memory.legacy_interface(address)?;
        let configured = self.settings.storage_interface.as_ref();
        if configured.is_some_and(|name| *name != interface) {
            return None;
        }
        let path = network.path(address, Some(&interface)).ok()?;
        let no_subnet = Subnet::of(Ipv4Addr::UNSPECIFIED.into(), 32);
        let (directness, subnet) = match (path.route, path.state) {
            (Some(route), _) => (route.directness, network.subnet_of(route.from)),
            // The pinned interface may have been renamed, and its subnet is not known.
            (None, PathState::NoInterface) if configured.is_some() => return None,
            // Renamed or removed: a reply over a default route is inconclusive.
            (None, PathState::NoInterface) => (Directness::DefaultRoute, no_subnet),
            // Down: a reply over a default route is a detour.
            (None, _) => (Directness::OwnRoute, no_subnet),
        };
        Some(BestRoute { directness, subnet })
    }

    /// Judges a gateway by the address that speaks for it.
    fn gateway(
        &self,
        index: usize,
        attempts: &[Attempt<GatewayRoute>],
        network: &mut impl Network,
    ) -> GatewayVerdict {
        let its = attempts.iter().filter(|one| one.target.gateway == index);
        let by_settings = its.clone().filter(|one| !one.target.is_without);
        let judged: Vec<GatewayVerdict> = by_settings
            .map(|one| {
                let mut others = its.clone().filter(|other| other.target.is_without);
                let without = others.find(|other| other.address == one.address);
                self.address(one, without, network)
            })
            .collect();
        let nothing = GatewayVerdict {
            address: None,
            verdict: Err(FailReason::NameUnresolved),
            has_answered: false,
        };
        GatewayVerdict {
            has_answered: judged.iter().any(|address| address.has_answered),
            ..*judge::speaker(&judged).unwrap_or(&nothing)
        }
    }

    /// Judges an address, and remembers the route if it never answered by one as direct.
    fn address(
        &self,
        by_settings: &Attempt<GatewayRoute>,
        without: Option<&Attempt<GatewayRoute>>,
        network: &mut impl Network,
    ) -> GatewayVerdict {
        let address = by_settings.address;
        let recorded = self.best_route(address);
        let best = recorded.or_else(|| self.legacy_route(address, network));
        let mut verdict = self.verdict(by_settings, best.as_ref());
        let route = by_settings.path.ok().and_then(|path| path.route);
        if let (Ok(result), Some(route)) = (verdict, route)
            && result.is_up()
            && recorded.is_none_or(|best| best.compare(&route) == Compared::Better)
        {
            let route = BestRoute {
                directness: route.directness,
                subnet: network.subnet_of(route.from),
            };
            let key = gateway_key(address, &self.settings);
            self.memory.answered(key, route);
            self.memory.remove_legacy_interface(address);
        }
        if let Some(without) = without {
            verdict = judge::without_interface(verdict, self.verdict(without, best.as_ref()));
        }
        GatewayVerdict {
            address: Some(address),
            verdict,
            has_answered: best.is_some() || verdict.is_ok(),
        }
    }

    fn verdict(&self, attempt: &Attempt<GatewayRoute>, best: Option<&BestRoute>) -> PingVerdict {
        let rule = (self.settings.ping_count, self.settings.accepted_loss());
        judge::route(&attempt.path?, attempt.tally.as_ref(), best, rule)
    }
}
