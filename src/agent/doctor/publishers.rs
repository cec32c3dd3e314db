//! Checks that each publisher's destination is reachable, and finds the interface it uses.
//!
//! A *publisher* sends the agent's readings to one destination: a collector over UDP, or a message broker. Collectors
//! never reply, so a UDP destination is tested with an empty datagram and a ping. It is unreachable if the datagram
//! causes an ICMP error.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use ha_config::pipeline::{NotifierTarget, Publisher, UdpTarget};
use ha_doctor::runner::{Findings, resolve};
use ha_doctor::{Code, Diagnosis, broker};
use ha_model::FailReason;
use ha_support::clock;
use ha_transport::broker::Link as BrokerLink;
use ha_transport::publisher::udp::connected;
use ha_wire::msgpack;

use super::routes::{PublisherRoute, check_redundancy};
use super::{Node, gateways, pings};
use crate::pollsters::ping::path::LocalPath;
use crate::pollsters::ping::round::ProbeTarget;
use crate::pollsters::ping::routes::{Routes, interface_name};

/// How long to wait for an ICMP error if the destination does not answer pings. The kernel sends three neighbour
/// requests, one second apart.
const ICMP_ERROR_TIMEOUT: Duration = Duration::from_millis(3500);
/// How long to wait for an ICMP error if the destination answers pings. The ping is sent after the test datagram, so
/// any error should arrive soon.
const ICMP_ERROR_TIMEOUT_AFTER_PING: Duration = Duration::from_millis(200);
/// Maximum recursion depth when resolving an interface to its underlying devices. Interfaces can be deeply stacked,
/// such as a VLAN on a bridge on a VLAN on a bond.
const DEVICE_DEPTH_MAX: usize = 8;

/// Runs the publisher, broker and path redundancy checks.
pub(super) fn check(node: &Node, findings: &Findings) {
    let publishers = node.publishers();
    let mut link = None;
    let is_notifier = |publisher: &&Publisher| matches!(publisher, Publisher::Notifier(_));
    if publishers.iter().any(is_notifier) {
        let name = format!("{} --check", node.settings().host);
        let pending = broker::check_members(&node.settings().broker, &name);
        let (members, working) = node.runtime.block_on(pending);
        findings.extend(members);
        link = working;
    }
    let routes = check_destinations(node, &publishers, link.as_ref(), findings);
    if let Some(link) = link {
        node.runtime.block_on(link.close());
    }
    let storage = storage_interfaces(node);
    findings.extend(check_redundancy(
        &routes,
        &storage,
        &physical_devices(&routes),
    ));
}

/// Checks all destinations in parallel, because each may wait seconds for an ICMP error. Returns their routes.
fn check_destinations(
    node: &Node,
    publishers: &[&Publisher],
    link: Option<&BrokerLink>,
    findings: &Findings,
) -> Vec<PublisherRoute> {
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for publisher in publishers {
            threads.push(scope.spawn(move || match publisher {
                Publisher::Udp(target) => check_udp(target),
                Publisher::Notifier(target) => check_notifier(node, target, link),
            }));
        }
        let mut routes = Vec::new();
        for (thread, publisher) in threads.into_iter().zip(publishers) {
            if let Ok(DestinationResult {
                interfaces,
                diagnoses,
            }) = thread.join()
            {
                findings.extend(diagnoses);
                let path = publisher.path().to_owned();
                routes.push(PublisherRoute { path, interfaces });
            }
        }
        routes
    })
}

/// The result of checking one publisher's destination.
struct DestinationResult {
    /// The outgoing interfaces. Empty if there is no route.
    interfaces: BTreeSet<String>,
    diagnoses: Vec<Diagnosis>,
}

/// The result of pinging a destination's host.
enum PingOutcome {
    Answered,
    Silent,
    /// The host could not be pinged, for this reason.
    Failed(FailReason),
}

/// Checks a UDP destination.
fn check_udp(target: &UdpTarget) -> DestinationResult {
    let name = target.without_options();
    let unreached = |diagnosis: Diagnosis| DestinationResult {
        interfaces: BTreeSet::new(),
        diagnoses: vec![diagnosis.about(name)],
    };
    let unresolved = |found: &str| unreached(Code::publisher_unresolved.found(found));
    let addresses = match resolve(&target.host, target.port) {
        Ok(addresses) => addresses,
        Err(error) => return unresolved(&format!("failed to resolve the host name: {error}")),
    };
    let Some(destination) = addresses.first().copied() else {
        return unresolved("the host name resolves to no address");
    };
    let path = path_to(destination.ip());
    let Some((path, interface)) = path.and_then(|path| Some((path, interface_name(path)?))) else {
        let diagnosis = Code::publisher_no_route.found("no route to the destination");
        return unreached(diagnosis.filling("ADDRESS", destination.ip()));
    };
    let sent = format!("a test datagram sent via {interface} was not rejected");
    let diagnosis = match send_datagram_and_ping(destination, path) {
        Ok(PingOutcome::Answered) => Code::publisher_ok.found(format!(
            "via {interface}; the host answers pings and did not reject a test datagram"
        )),
        Ok(PingOutcome::Silent) => {
            Code::publisher_unchecked.found(format!("{sent}, but the host does not answer pings"))
        }
        Ok(PingOutcome::Failed(reason)) => Code::publisher_unchecked
            .found(format!("{sent}; {}", reason.words()))
            .advising(pings::advice(reason)),
        Err(error) => diagnose_send_error(destination, &interface, &error),
    };
    DestinationResult {
        interfaces: BTreeSet::from([interface]),
        diagnoses: vec![diagnosis.about(name)],
    }
}

/// Returns the finding for a test datagram that could not be sent, or that caused an ICMP error.
fn diagnose_send_error(destination: SocketAddr, interface: &str, error: &io::Error) -> Diagnosis {
    match error.kind() {
        ErrorKind::PermissionDenied => Code::publisher_blocked
            .found("the local firewall blocks this destination")
            .filling("ADDRESS", destination),
        ErrorKind::ConnectionRefused => Code::publisher_refused.found(format!(
            "via {interface}; port unreachable: no collector is listening there"
        )),
        _ => Code::publisher_failed
            .found(format!(
                "via {interface}; failed to deliver a test datagram: {error}"
            ))
            .filling("ADDRESS", destination.ip()),
    }
}

/// Sends an empty test datagram, pings the host, and waits for an ICMP error. Fails if the datagram could not be sent
/// or was rejected.
fn send_datagram_and_ping(to: SocketAddr, path: LocalPath) -> io::Result<PingOutcome> {
    let socket = connected(to)?;
    let sent_at = clock::now();
    // An empty message list, which every collector accepts and ignores.
    socket.send(&msgpack::list_head(0))?;
    let probe_target = ProbeTarget {
        address: to.ip(),
        interface: path.interface.unwrap_or_default(),
        // One reply is enough to show that the host answers pings.
        is_well: true,
    };
    let ping = match pings::answering(vec![probe_target]) {
        Ok(answering) if answering.is_empty() => PingOutcome::Silent,
        Ok(_) => PingOutcome::Answered,
        Err(reason) => PingOutcome::Failed(reason),
    };
    let until = match ping {
        PingOutcome::Answered => clock::now() + ICMP_ERROR_TIMEOUT_AFTER_PING,
        PingOutcome::Silent | PingOutcome::Failed(_) => sent_at + ICMP_ERROR_TIMEOUT,
    };
    await_icmp_error(&socket, until)?;
    Ok(ping)
}

/// Waits for an ICMP error. A collector never replies, so a timeout counts as success. Any reply also counts as
/// success.
fn await_icmp_error(socket: &UdpSocket, until: Instant) -> io::Result<()> {
    let left = until.saturating_duration_since(clock::now());
    socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
    let is_timeout = |kind| matches!(kind, ErrorKind::WouldBlock | ErrorKind::Interrupted);
    match socket.recv(&mut [0]) {
        Err(error) if !is_timeout(error.kind()) => Err(error),
        _ => Ok(()),
    }
}

/// Checks a RabbitMQ publisher and its topic's queue.
fn check_notifier(
    node: &Node,
    target: &NotifierTarget,
    link: Option<&BrokerLink>,
) -> DestinationResult {
    let addresses = node.settings().broker.members.iter().filter_map(|member| {
        let addresses = resolve(&member.host, member.port).ok()?;
        addresses.first().copied()
    });
    let interfaces: BTreeSet<String> = addresses
        .filter_map(|address| interface_name(path_to(address.ip())?))
        .collect();

    let Some(link) = link else {
        let words = "no message broker node accepts this publisher's messages";
        let finding = Code::publisher_no_broker.found(words).about(&target.path);
        return DestinationResult {
            interfaces,
            diagnoses: vec![finding],
        };
    };
    let names = interfaces.iter().cloned().collect::<Vec<_>>().join(", ");
    let route_text = format!("via {names} to {}", link.member());
    let pending = broker::check_queue(link, &target.topic);

    // A problem with the queue is not this node's fault, so `tolerated_if(true)` always lowers a failure to a warning.
    let queue = node.runtime.block_on(pending).tolerated_if(true);
    let route = Code::publisher_ok.found(route_text).about(&target.path);
    DestinationResult {
        interfaces,
        diagnoses: vec![route, queue],
    }
}

/// Looks up the route to an address.
pub(super) fn path_to(address: IpAddr) -> Option<LocalPath> {
    Routes::open().ok()?.path(address, None, None).ok()
}

/// Maps each outgoing interface to its physical devices, such as the NIC below a VLAN.
fn physical_devices(routes: &[PublisherRoute]) -> BTreeMap<String, BTreeSet<String>> {
    let mut by_interface = BTreeMap::new();
    for name in routes.iter().flat_map(|route| &route.interfaces) {
        let mut devices = BTreeSet::new();
        collect_devices_below(name, DEVICE_DEPTH_MAX, &mut devices);
        by_interface.insert(name.clone(), devices);
    }
    by_interface
}

/// Adds the physical devices below the interface `name` to `devices`, descending at most `depth` levels. An interface
/// with nothing below it is itself a physical device.
fn collect_devices_below(name: &str, depth: usize, devices: &mut BTreeSet<String>) {
    // In sysfs, a stacked interface has a link `lower_NAME` to each device directly below it.
    let entries = fs::read_dir(Path::new("/sys/class/net").join(name));
    let lower: Vec<String> = entries
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter_map(|entry| Some(entry.strip_prefix("lower_")?.to_owned()))
        .collect();
    if lower.is_empty() || depth == 0 {
        devices.insert(name.to_owned());
        return;
    }
    for device in lower {
        collect_devices_below(&device, depth - 1, devices);
    }
}

/// Returns the interfaces of the routes to the storage gateways.
fn storage_interfaces(node: &Node) -> BTreeSet<String> {
    node.settings()
        .compute
        .storage_server_address
        .iter()
        .flat_map(|gateway| node.memory.addresses_of(gateway))
        .filter_map(|address| gateways::path_to(node, address))
        .filter_map(interface_name)
        .collect()
}
