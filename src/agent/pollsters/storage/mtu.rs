//! Produces `storage_gateway.mtu` by pinging each gateway at the full MTU of its route.
//!
//! A switch that drops jumbo frames lets small pings through while storage I/O hangs. This pollster has its own thread
//! and sockets, so it neither delays nor changes the storage verdict.
//!
//! A gateway's reading is 1 if it answers full-size pings, and 0 if it repeatedly answers only small ones. Otherwise it
//! has no reading.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ha_model::{Sample, Volume, metadata, meters};
use ha_support::clock;

use super::check_route;
use crate::pollsters::ping::mtu::{self, AT_ONCE, PACKET_BYTES_MAX};
use crate::pollsters::ping::path::PathState;
use crate::pollsters::ping::round::{Plan, ProbeTarget};
use crate::pollsters::ping::routes::LOOPBACK;
use crate::pollsters::storage_memory::Compared;
use crate::pollsters::{Context, Pollster};

/// The pollster's name.
pub(crate) const NAME: &str = "storage_gateway.mtu";
/// How often the gateways are probed.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);

/// The ping parameters of one attempt. An attempt ends at the first reply, so a healthy gateway gets one ping per poll.
const PLAN: Plan = Plan {
    count: 5,
    spacing: Duration::from_millis(100),
    timeout: Duration::from_millis(400),
    enough: 1,
};
/// Number of consecutive failed attempts after which the MTU check reports failure (a reading of 0).
const ATTEMPTS: usize = 3;

/// Probes the gateways with full-size packets.
pub(crate) struct MtuPollster {
    context: Context,
}

/// One address of a gateway.
struct Target<'a> {
    gateway: &'a str,
    probe: ProbeTarget,
    mtu: u32,
}

/// The conclusive result for one target.
struct MtuResult<'a> {
    target: &'a Target<'a>,
    /// True if full-size packets get through, and false if only small ones do.
    passes: bool,
}

/// The targets of one attempt, by result. A target is in neither list if a local fault may explain its missing reply.
#[derive(Default)]
struct PingResults<'a> {
    answered: Vec<&'a Target<'a>>,
    silent: Vec<&'a Target<'a>>,
}

impl MtuPollster {
    pub(crate) fn new(context: &Context) -> Self {
        MtuPollster {
            context: context.clone(),
        }
    }

    /// Returns the addresses to probe, grouped by the MTU of their routes.
    fn targets_by_mtu(&self) -> BTreeMap<u32, Vec<Target<'_>>> {
        let mut by_mtu: BTreeMap<u32, Vec<Target<'_>>> = BTreeMap::new();
        for gateway in &self.context.settings.compute.storage_server_address {
            for address in self.context.memory.addresses_of(gateway) {
                if let Some(target) = self.probe_target_for(gateway, address) {
                    by_mtu.entry(target.mtu).or_default().push(target);
                }
            }
        }
        by_mtu
    }

    /// Returns the probe target for an address. Returns `None` if pings to it would not test the storage network, or if
    /// its route is unknown.
    fn probe_target_for<'a>(&self, gateway: &'a str, address: IpAddr) -> Option<Target<'a>> {
        let settings = &self.context.settings.compute;
        let (path, best_route) = check_route(address, settings, &self.context.memory).ok()?;
        let interface = path.interface?;
        let route_mtu = path.mtu?;

        let is_this_node = interface == LOOPBACK;
        let goes_through_another_network = match (best_route, path.route) {
            (Some(best), Some(current)) => best.compare(&current) == Compared::Around,
            _ => false,
        };
        if path.state != PathState::Usable || is_this_node || goes_through_another_network {
            return None;
        }
        Some(Target {
            gateway,
            probe: ProbeTarget {
                address,
                interface,
                // Treat the address as free of recent packet loss, so that one reply is enough.
                is_well: true,
            },
            mtu: route_mtu.min(PACKET_BYTES_MAX),
        })
    }

    /// Checks whether packets of `mtu` bytes reach each target. Targets with an inconclusive result are omitted.
    fn check_full_size<'a>(&self, mtu: u32, targets: &'a [Target<'a>]) -> Vec<MtuResult<'a>> {
        let mut results = Vec::new();
        // A target stays a suspect while it misses the full-size pings but answers small ones. Only a target that does
        // so in every attempt fails the check.
        let mut suspects: Vec<&Target<'a>> = targets.iter().collect();
        for _ in 0..ATTEMPTS {
            let full_size = self.ping(Some(mtu), &suspects);
            for target in full_size.answered {
                results.push(MtuResult {
                    target,
                    passes: true,
                });
            }
            // A gateway that ignores small pings too is down, which says nothing about the MTU.
            let small = self.ping(None, &full_size.silent);
            suspects = small.answered;
        }

        // An ICMP "packet too big" message from a router lowers the route's MTU. That is not a fault, and the next poll
        // uses the new MTU.
        for target in suspects {
            if self.has_same_route(target) {
                results.push(MtuResult {
                    target,
                    passes: false,
                });
            }
        }
        results
    }

    /// Whether the target's route still has the interface and the MTU with which it was probed.
    fn has_same_route(&self, probed: &Target<'_>) -> bool {
        let current = self.probe_target_for(probed.gateway, probed.probe.address);
        current.is_some_and(|current| current.mtu == probed.mtu && current.probe == probed.probe)
    }

    /// Pings the targets with packets of `packet_bytes`, or with small packets if it is `None`.
    fn ping<'a>(&self, packet_bytes: Option<u32>, targets: &[&'a Target<'a>]) -> PingResults<'a> {
        let mut results = PingResults::default();
        if targets.is_empty() || self.context.ending.load(Ordering::Relaxed) {
            return results;
        }
        let probes = targets.iter().map(|target| target.probe).collect();
        let sources = &self.context.settings.compute.storage_source_address;
        let answers = mtu::answers(packet_bytes, PLAN, probes, sources);
        for (&target, has_answered) in targets.iter().zip(answers) {
            match has_answered {
                Some(true) => results.answered.push(target),
                Some(false) => results.silent.push(target),
                None => {}
            }
        }
        results
    }

    fn sample(&self, target: &Target<'_>, passes: bool) -> Sample {
        let host = self.context.settings.host.as_str();
        let metadata = metadata([
            ("node", host.into()),
            ("gateway", target.gateway.into()),
            ("mtu", u64::from(target.mtu).into()),
        ]);
        let resource = format!("{host}/{}", target.gateway);
        let volume = Volume::Int(passes.into());
        Sample::new(
            meters::GATEWAY_MTU,
            volume,
            resource,
            clock::utc(),
            metadata,
        )
    }
}

impl Pollster for MtuPollster {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        let by_mtu = self.targets_by_mtu();
        let mut results = Vec::new();
        for (mtu, targets) in &by_mtu {
            // Small batches keep the large replies from overflowing the receive buffer.
            for batch in targets.chunks(AT_ONCE) {
                results.extend(self.check_full_size(*mtu, batch));
            }
        }

        // A gateway with several addresses fails if any of them does.
        let mut by_gateway: BTreeMap<&str, &MtuResult<'_>> = BTreeMap::new();
        for result in &results {
            let reported = by_gateway.entry(result.target.gateway).or_insert(result);
            if reported.passes && !result.passes {
                *reported = result;
            }
        }
        by_gateway
            .values()
            .map(|result| self.sample(result.target, result.passes))
            .collect()
    }
}
