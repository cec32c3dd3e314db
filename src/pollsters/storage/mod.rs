//! Probes the node's storage gateways and produces `storage_connectivity`.
//!
//! Each round probes all gateways concurrently. It also yields three meters per gateway, and `pollster.failed` for
//! inconclusive results.
//!
//! [`names`] resolves gateway names, [`round`] selects the routes, [`ping`](super::ping) probes, [`judge`] evaluates the
//! results and [`memory`] holds the persistent state.

pub mod judge;
pub mod memory;
pub(crate) mod mtu;
pub mod names;
pub mod round;

use std::io;
use std::net::IpAddr;
use std::time::Instant;

pub use memory::{AgentMemory, SharedMemory};

use self::judge::GatewayVerdict;
use self::memory::{BestRoute, gateway_key};
use self::round::{Network, Rounds};
use super::ping::path::{LocalPath, Subnet};
use super::ping::prober::{self, ProbeResults};
use super::ping::round::{Plan, ProbeTarget};
use super::ping::routes::{self, Routes};
use super::ping::{attempt, reason_of, verdict};
use super::{Context, Pollster, failed};
use crate::clock;
use crate::config::{self, ComputeSettings};
use crate::model::{FailReason, Sample, UtcTime, Volume, metadata, meters};

/// The pollster's name, under which the verdict fails.
pub const VERDICT: &str = "storage_connectivity";
/// Before a gateway: the name under which its own readings fail.
const GATEWAY: &str = "storage_gateway";

/// Probes the storage gateways of one host.
pub struct StoragePollster {
    host: String,
    settings: ComputeSettings,
    plan: Plan,
    rounds: Rounds,
}

impl StoragePollster {
    /// A pollster for the gateways of `[compute] storage_server_address`.
    pub fn new(context: &Context) -> Self {
        let settings = &context.settings.compute;
        StoragePollster {
            host: context.settings.host.clone(),
            plan: Plan {
                count: settings.ping_count,
                spacing: settings.ping_interval,
                timeout: config::effective_timeout(context.interval, settings),
                enough: verdict::enough(settings.ping_count, settings.accepted_loss()),
            },
            rounds: Rounds::new(settings.clone(), context.memory.clone()),
            settings: settings.clone(),
        }
    }

    /// Has it send every probe in each round, for whoever looks once and wants to see how many are lost.
    #[must_use]
    pub fn thorough(mut self) -> Self {
        self.plan.enough = self.plan.count;
        self.rounds.is_thorough = true;
        self
    }

    /// One round: each configured gateway in its order, or the reason why none of it counts.
    pub(crate) fn round(&mut self) -> Result<Vec<GatewayVerdict>, FailReason> {
        if self.settings.storage_server_address.is_empty() {
            return Err(FailReason::NotConfigured);
        }
        let mut node = ThisNode {
            settings: &self.settings,
            plan: self.plan,
        };
        self.rounds.round(&mut node)
    }

    fn samples(&self, gateways: &[GatewayVerdict], at: UtcTime) -> Vec<Sample> {
        let verdict = match judge::storage(gateways, self.settings.storage_quorum) {
            Some(is_reached) => {
                let meter = meters::STORAGE_CONNECTIVITY;
                Sample::of_host(meter, is_reached.into(), &self.host, at)
            }
            None => failed(&self.host, VERDICT, judge::why_no_verdict(gateways), at),
        };
        let mut samples = vec![verdict];
        for (name, gateway) in self.settings.storage_server_address.iter().zip(gateways) {
            samples.extend(self.gateway_samples(name, gateway, at));
        }
        samples
    }

    fn gateway_samples(&self, name: &str, gateway: &GatewayVerdict, at: UtcTime) -> Vec<Sample> {
        let result = match gateway.verdict {
            Ok(result) => result,
            Err(reason) => {
                return vec![failed(&self.host, &format!("{GATEWAY}/{name}"), reason, at)];
            }
        };
        let mut metadata = metadata([("node", (&*self.host).into()), ("gateway", name.into())]);
        // The dashboard plots it. Text, like `interval`.
        let threshold = self.settings.accepted_loss().to_string();
        metadata.insert("loss_threshold".to_owned(), threshold.into());
        // Of a name it says which of its addresses this is about.
        if let (Some(address), Err(_)) = (gateway.address, name.parse::<IpAddr>()) {
            metadata.insert("address".to_owned(), address.to_string().into());
        }
        let rtt = result.rtt.map(|rtt| i64::try_from(rtt.as_micros()));
        let rtt = rtt.map(|rtt| (meters::GATEWAY_RTT, Volume::Int(rtt.unwrap_or(i64::MAX))));
        let loss_ratio = Volume::ratio(result.loss_ratio);
        let measured = [
            (meters::GATEWAY_STATUS, Volume::Int(result.status.code())),
            (meters::GATEWAY_LOSS_RATIO, loss_ratio),
        ];
        let resource = format!("{}/{name}", self.host);
        let of_gateway =
            |(meter, volume)| Sample::new(meter, volume, &*resource, at, metadata.clone());
        measured.into_iter().chain(rtt).map(of_gateway).collect()
    }
}

impl Pollster for StoragePollster {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let gateways = self.round();
        let at = clock::utc();
        match gateways {
            Ok(gateways) => self.samples(&gateways, at),
            Err(reason) => vec![failed(&self.host, VERDICT, reason, at)],
        }
    }

    fn record(&mut self, labels: [&str; 2]) {
        attempt::record(std::mem::take(&mut self.rounds.probes), labels);
    }
}

/// Looks at the route to a gateway without probing it: our own side of its path by the settings in force, how it leads
/// there, if it does, and the most direct route by which the gateway ever answered.
pub fn check_route(
    gateway: IpAddr,
    settings: &ComputeSettings,
    memory: &SharedMemory,
) -> io::Result<(LocalPath, Option<BestRoute>)> {
    let (source, interface) = (settings.source_for(gateway), &settings.storage_interface);
    let path = Routes::open()?.path_and_route(gateway, source, interface.as_deref())?;
    let best = memory.best_route(&gateway_key(gateway, settings));
    Ok((path, best))
}

/// This very node, for one round.
struct ThisNode<'a> {
    settings: &'a ComputeSettings,
    plan: Plan,
}

impl Network for ThisNode<'_> {
    fn path(&mut self, target: IpAddr, interface: Option<&str>) -> Result<LocalPath, FailReason> {
        let ours = |error: io::Error| reason_of(&error);
        let mut routes = Routes::open().map_err(ours)?;
        // A node that is cut off may have taken the address over, and then hears itself. Loopback addresses are no
        // mistake: somebody tries it all on one machine.
        if !target.is_loopback() && routes.is_ours(target).map_err(ours)? {
            return Err(FailReason::OwnAddress);
        }
        let source = self.settings.source_for(target);
        let path = routes.path_and_route(target, source, interface);
        path.map_err(ours)
    }

    fn probe(&mut self, aims: Vec<ProbeTarget>) -> ProbeResults {
        prober::probe(self.plan, aims, &self.settings.storage_source_address)
    }

    fn subnet_of(&mut self, ours: IpAddr) -> Subnet {
        routes::subnet_of(ours)
    }
}

#[cfg(test)]
mod tests;
