//! Produces `storage_gateway.mtu` by pinging each gateway at the full MTU of its route.
//!
//! A switch that drops jumbo frames lets small pings through while storage I/O hangs. This pollster has its own thread
//! and sockets, so it neither delays nor changes the storage verdict.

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

    /// Checks whether full-size packets reach each of these targets, which all have the same MTU. Returns each target
    /// with true if they do, and false if only small packets do. Targets with an inconclusive result are omitted.
    fn check_full_size<'t, 'a>(
        &self,
        mut suspects: Vec<&'t Target<'a>>,
    ) -> Vec<(&'t Target<'a>, bool)> {
        let mtu = suspects.first().map(|target| target.mtu);
        // A target stays a suspect while it misses the full-size pings but answers small ones. Only a target that does
        // so in every attempt fails the check.
        let mut results = Vec::new();
        for _ in 0..ATTEMPTS {
            let mut unanswered = Vec::new();
            for (target, answer) in self.ping(mtu, &suspects) {
                match answer {
                    Some(true) => results.push((target, true)),
                    Some(false) => unanswered.push(target),
                    None => {}
                }
            }
            // A gateway that ignores small pings too is down, which says nothing about the MTU.
            suspects = self
                .ping(None, &unanswered)
                .into_iter()
                .filter(|(_, answer)| *answer == Some(true))
                .map(|(target, _)| target)
                .collect();
        }
        // Skip targets whose route has changed. An ICMP "packet too big" message from a router lowers the route's MTU.
        // That is not a fault, and the next poll uses the new MTU.
        suspects.retain(|old| {
            let new = self.probe_target_for(old.gateway, old.probe.address);
            new.is_some_and(|new| new.mtu == old.mtu && new.probe == old.probe)
        });
        results.extend(suspects.into_iter().map(|target| (target, false)));
        results
    }

    /// Pings the targets with packets of `packet_bytes`, or with small packets if it is `None`. Returns whether each
    /// target answered, or `None` for it if the result is inconclusive.
    fn ping<'t, 'a>(
        &self,
        packet_bytes: Option<u32>,
        targets: &[&'t Target<'a>],
    ) -> Vec<(&'t Target<'a>, Option<bool>)> {
        if targets.is_empty() || self.context.ending.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let probes = targets.iter().map(|target| target.probe).collect();
        let sources = &self.context.settings.compute.storage_source_address;
        let answers = mtu::answers(packet_bytes, PLAN, probes, sources);
        targets.iter().copied().zip(answers).collect()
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
        let groups = by_mtu.values().flat_map(|targets| targets.chunks(AT_ONCE));
        let mut results: Vec<_> = groups
            .flat_map(|group| self.check_full_size(group.iter().collect()))
            .collect();
        // A gateway with several addresses fails if any of them does: false sorts before true, and the deduplication
        // keeps each gateway's first result.
        results.sort_by_key(|(target, passes)| (target.gateway, *passes));
        results.dedup_by_key(|(target, _)| target.gateway);
        results
            .into_iter()
            .map(|(target, passes)| self.sample(target, passes))
            .collect()
    }
}
