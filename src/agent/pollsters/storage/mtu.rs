//! Produces `storage_gateway.mtu` by pinging each gateway at the full MTU of its route.
//!
//! A switch that drops jumbo frames lets small pings through while storage I/O hangs. This pollster has its own thread
//! and sockets, so it neither delays nor changes the storage verdict.
//!
//! A *gateway* is an address or host name on the storage network that the agent pings. Its reading is 1 if it answers
//! full-size pings, and 0 if it repeatedly answers only small ones. Otherwise it has no reading.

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
struct Pinged<'a> {
    answered: Vec<&'a Target<'a>>,
    silent: Vec<&'a Target<'a>>,
}

impl MtuPollster {
    pub(crate) fn new(context: &Context) -> Self {
        MtuPollster {
            context: context.clone(),
        }
    }

    /// Returns the probe target for an address, unless it is local or its usual route is gone.
    fn probe_target_for<'a>(&self, gateway: &'a str, address: IpAddr) -> Option<Target<'a>> {
        let (path, best) = check_route(
            address,
            &self.context.settings.compute,
            &self.context.memory,
        )
        .ok()?;
        if path.state != PathState::Usable {
            return None;
        }
        if let Some(best) = best
            && let Some(route) = path.route
            && best.compare(&route) == Compared::Around
        {
            return None;
        }
        let interface = path.interface.filter(|index| *index != LOOPBACK)?;
        let mtu = path.mtu?.min(PACKET_BYTES_MAX);
        Some(Target {
            gateway,
            probe: ProbeTarget {
                address,
                interface,
                is_well: true,
            },
            mtu,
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
    fn ping<'a>(&self, packet_bytes: Option<u32>, targets: &[&'a Target<'a>]) -> Pinged<'a> {
        let mut pinged = Pinged::default();
        if targets.is_empty() || self.context.ending.load(Ordering::Relaxed) {
            return pinged;
        }
        let probes = targets.iter().map(|target| target.probe).collect();
        let sources = &self.context.settings.compute.storage_source_address;
        let answers = mtu::answers(packet_bytes, PLAN, probes, sources);
        for (&target, has_answered) in targets.iter().zip(answers) {
            match has_answered {
                Some(true) => pinged.answered.push(target),
                Some(false) => pinged.silent.push(target),
                None => {}
            }
        }
        pinged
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
        let mut by_mtu: BTreeMap<u32, Vec<Target<'_>>> = BTreeMap::new();
        for gateway in &self.context.settings.compute.storage_server_address {
            let addresses = self.context.memory.addresses_of(gateway).into_iter();
            for target in addresses.filter_map(|address| self.probe_target_for(gateway, address)) {
                by_mtu.entry(target.mtu).or_default().push(target);
            }
        }
        let mut results = Vec::new();
        for (mtu, targets) in &by_mtu {
            for batch in targets.chunks(AT_ONCE) {
                results.extend(self.check_full_size(*mtu, batch));
            }
        }

        // A gateway with several addresses fails if any of them does: false sorts before true, and the deduplication
        // keeps each gateway's first result.
        results.sort_by_key(|result| (result.target.gateway, result.passes));
        results.dedup_by_key(|result| result.target.gateway);
        results
            .into_iter()
            .map(|result| self.sample(result.target, result.passes))
            .collect()
    }
}
