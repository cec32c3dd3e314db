//! Detects MTU mismatches by sending full-size pings.
//!
//! A switch port left at 1500 bytes silently drops jumbo frames: small pings succeed while storage I/O hangs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha_config::pipeline::Publisher;
use ha_doctor::runner::{Findings, resolve};
use ha_doctor::{Code, Finding};

use super::{Node, gateways, pings, publishers};
use crate::pollsters::ping::mtu::{AT_ONCE as BATCH_SIZE, PACKET_BYTES_MAX, answers};
use crate::pollsters::ping::path::LocalPath;
use crate::pollsters::ping::round::ProbeTarget;
use crate::pollsters::ping::routes::{LOOPBACK, interface_name};

/// Packet sizes to try if the full MTU does not get through: common MTUs, with and without tunnel overhead.
const COMMON_MTUS: [u32; 8] = [9000, 8950, 4000, 1500, 1450, 1400, 1280, 576];

/// A host to which the MTU is tested.
struct Target {
    name: String,
    address: IpAddr,
    interface_index: u32,
    interface_name: String,
    mtu: u32,
}

/// Checks the MTU of the routes to all remote gateways, collectors and brokers.
pub(super) fn check(node: &Node, findings: &Findings) {
    let targets = collect_targets(node);
    let answering = match pings::answering(probe_targets(&targets)) {
        Ok(answering) => answering,
        Err(reason) => {
            findings.add(
                Code::mtu_unchecked
                    .found(reason.words())
                    .advising(pings::advice(reason)),
            );
            return;
        }
    };

    // A lost large ping says something about the MTU only if the host answers small ones.
    let mut by_mtu: BTreeMap<u32, Vec<Target>> = BTreeMap::new();
    for target in targets {
        if answering.contains(&target.address) {
            by_mtu.entry(target.mtu).or_default().push(target);
        } else {
            findings.add(
                Code::mtu_no_reply
                    .found("the host does not answer pings")
                    .about(&target.name),
            );
        }
    }
    for (mtu, targets) in &by_mtu {
        for batch in targets.chunks(BATCH_SIZE) {
            let sizes = largest_sizes(batch, *mtu);
            for target in batch {
                let largest = sizes.get(&target.address).copied();
                findings.add(diagnose_mtu(target, largest).about(&target.name));
            }
        }
    }
}

/// Returns the largest packet size that reaches each target: `mtu`, or a common size below it.
fn largest_sizes(targets: &[Target], mtu: u32) -> BTreeMap<IpAddr, u32> {
    let mut largest = BTreeMap::new();
    for address in answering_at_size(targets, mtu) {
        largest.insert(address, mtu);
    }
    if largest.len() == targets.len() {
        return largest;
    }

    // Try the smaller sizes in parallel, because each size that is dropped costs a timeout.
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for size in COMMON_MTUS.into_iter().filter(|size| *size < mtu) {
            threads.push((size, scope.spawn(move || answering_at_size(targets, size))));
        }
        // The sizes are in descending order, so the first one that reaches a target is its largest.
        for (size, thread) in threads {
            for address in thread.join().unwrap_or_default() {
                largest.entry(address).or_insert(size);
            }
        }
    });
    largest
}

/// Returns the finding for one target. `largest` is the largest packet size that the target answered, if any.
fn diagnose_mtu(target: &Target, largest: Option<u32>) -> Finding {
    let Target { address, mtu, .. } = *target;
    let interface = &target.interface_name;
    let Some(largest) = largest else {
        let why = "the host answers small pings, but none of 576 bytes or more";
        return Code::mtu_only_small_pings
            .found(why)
            .filling("ADDRESS", address);
    };
    if largest == mtu {
        return Code::mtu_ok.found(format!(
            "packets of {mtu} bytes get through via {interface}"
        ));
    }
    // Look up the route again: if a router replied "packet too big", the kernel has just lowered its MTU. That solves
    // the problem, provided that packets of the lowered size get through.
    let path_mtu = publishers::path_to(address).and_then(|path| path.mtu);
    if let Some(path_mtu) = path_mtu
        && path_mtu < mtu
        && path_mtu <= largest
    {
        return Code::mtu_lowered.found(format!(
            "packets of {mtu} bytes are too large via {interface}; path MTU discovery lowered the MTU to \
             {path_mtu}"
        ));
    }

    let found = format!(
        "MTU mismatch: packets of {mtu} bytes via {interface} are dropped, those of {largest} get \
         through; large reads and writes will hang"
    );
    Code::mtu_mismatch
        .found(found)
        .filling("SIZE", largest)
        .filling("INTERFACE", interface)
}

/// Returns the targets that answer pings of `packet_bytes`. A send failure counts as no answer, because the earlier
/// small pings have already shown that this process may ping.
fn answering_at_size(targets: &[Target], packet_bytes: u32) -> BTreeSet<IpAddr> {
    let answers = answers(Some(packet_bytes), pings::PLAN, probe_targets(targets), &[]);
    targets
        .iter()
        .zip(answers)
        .filter(|(_, answer)| *answer == Some(true))
        .map(|(target, _)| target.address)
        .collect()
}

fn probe_targets(targets: &[Target]) -> Vec<ProbeTarget> {
    let probe_target = |target: &Target| ProbeTarget {
        address: target.address,
        interface: target.interface_index,
        // `is_well` lets the prober stop at the first reply.
        is_well: true,
    };
    targets.iter().map(probe_target).collect()
}

/// Returns the gateways, collectors and brokers, deduplicated by address. Local addresses are skipped, since no network
/// is involved.
fn collect_targets(node: &Node) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    for gateway in &node.settings().compute.storage_server_address {
        for address in node.memory.addresses_of(gateway) {
            let path = gateways::path_to(node, address);
            targets.extend(remote_target(gateway, address, path));
        }
    }
    for (host, port) in publisher_hosts(node) {
        if let Some(address) = resolve(host, port).unwrap_or_default().first() {
            let path = publishers::path_to(address.ip());
            targets.extend(remote_target(host, address.ip(), path));
        }
    }

    let mut seen = BTreeSet::new();
    targets.retain(|target| seen.insert(target.address));
    targets
}

/// Returns the host and port of each collector and broker that the node publishes to.
fn publisher_hosts(node: &Node) -> Vec<(&str, u16)> {
    let mut hosts = Vec::new();
    for publisher in node.publishers() {
        match publisher {
            Publisher::Udp(target) => hosts.push((target.host.as_str(), target.port)),
            Publisher::Notifier(_) => {
                for member in &node.settings().broker.members {
                    hosts.push((member.host.as_str(), member.port));
                }
            }
        }
    }
    hosts
}

/// Returns the target for an address, or `None` if it has no route or is on this node.
fn remote_target(name: &str, address: IpAddr, path: Option<LocalPath>) -> Option<Target> {
    let path = path?;
    let interface_index = path.interface?;
    if interface_index == LOOPBACK {
        return None;
    }
    let mtu = path.mtu?.min(PACKET_BYTES_MAX);
    Some(Target {
        name: name.to_owned(),
        address,
        interface_index,
        interface_name: interface_name(path).unwrap_or_default(),
        mtu,
    })
}
