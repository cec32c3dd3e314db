//! Checks that each publisher's destination is reachable, and finds the interface it uses.
//!
//! Collectors never reply, so a UDP destination is tested with an empty datagram and a ping. It is unreachable if the
//! datagram causes an ICMP error.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use ha_config::pipeline::{NotifierTarget, Publisher, UdpTarget};
use ha_doctor::runner::{Findings, resolve};
use ha_doctor::{Code, Finding, broker};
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
    let uses_broker = publishers
        .iter()
        .any(|publisher| matches!(publisher, Publisher::Notifier(_)));
    let broker_link = if uses_broker {
        check_broker_members(node, findings)
    } else {
        None
    };
    let routes = check_destinations(node, &publishers, broker_link.as_ref(), findings);
    if let Some(link) = broker_link {
        node.runtime.block_on(link.close());
    }
    let storage = storage_interfaces(node);
    let devices = physical_devices(&routes);
    findings.extend(check_redundancy(&routes, &storage, &devices));
}

/// Checks each member of the broker cluster. Returns an open connection to a working member, if there is one.
fn check_broker_members(node: &Node, findings: &Findings) -> Option<BrokerLink> {
    let client_name = format!("{} --check", node.settings().host);
    let check = broker::check_members(&node.settings().broker, &client_name);
    let (members, working_link) = node.runtime.block_on(check);
    findings.extend(members);
    working_link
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
            let Ok(result) = thread.join() else {
                continue;
            };
            findings.extend(result.findings);
            routes.push(PublisherRoute {
                path: publisher.path().to_owned(),
                interfaces: result.interfaces,
            });
        }
        routes
    })
}

/// The result of checking one publisher's destination.
struct DestinationResult {
    /// The outgoing interfaces. Empty if there is no route.
    interfaces: BTreeSet<String>,
    findings: Vec<Finding>,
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
    let name = target.path.as_str();
    match find_udp_route(target) {
        Ok(route) => DestinationResult {
            findings: vec![test_udp_route(&route).about(name)],
            interfaces: BTreeSet::from([route.interface]),
        },
        Err(finding) => DestinationResult {
            findings: vec![(*finding).about(name)],
            interfaces: BTreeSet::new(),
        },
    }
}

/// The address of a UDP destination, and the route to it.
struct UdpRoute {
    destination: SocketAddr,
    path: LocalPath,
    /// The name of the outgoing interface.
    interface: String,
}

/// Resolves a destination and looks up its route. The error is the finding for the step that failed.
fn find_udp_route(target: &UdpTarget) -> Result<UdpRoute, Box<Finding>> {
    let addresses = resolve(&target.host, target.port).map_err(|error| {
        let found = format!("failed to resolve the host name: {error}");
        Box::new(Code::publisher_unresolved.found(found))
    })?;
    let Some(destination) = addresses.first().copied() else {
        let found = "the host name resolves to no address";
        return Err(Box::new(Code::publisher_unresolved.found(found)));
    };
    if let Some(path) = path_to(destination.ip())
        && let Some(interface) = interface_name(path)
    {
        return Ok(UdpRoute {
            destination,
            path,
            interface,
        });
    }
    let finding = Code::publisher_no_route.found("no route to the destination");
    Err(Box::new(finding.filling("ADDRESS", destination.ip())))
}

/// Sends a test datagram and a ping over the route, and returns the finding.
fn test_udp_route(route: &UdpRoute) -> Finding {
    let interface = &route.interface;
    let sent = format!("a test datagram sent via {interface} was not rejected");
    match send_datagram_and_ping(route.destination, route.path) {
        Ok(PingOutcome::Answered) => Code::publisher_ok.found(format!(
            "via {interface}; the host answers pings and did not reject a test datagram"
        )),
        Ok(PingOutcome::Silent) => {
            Code::publisher_unchecked.found(format!("{sent}, but the host does not answer pings"))
        }
        Ok(PingOutcome::Failed(reason)) => Code::publisher_unchecked
            .found(format!("{sent}; {}", reason.words()))
            .advising(pings::advice(reason)),
        Err(error) => diagnose_send_error(route.destination, interface, &error),
    }
}

/// Returns the finding for a test datagram that could not be sent, or that caused an ICMP error.
fn diagnose_send_error(destination: SocketAddr, interface: &str, error: &io::Error) -> Finding {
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
        // `is_well` lets the prober stop at the first reply.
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

/// Checks a RabbitMQ publisher (a `notifier://` URL) and its topic's queue. `link` is `None` if no broker member works.
fn check_notifier(
    node: &Node,
    target: &NotifierTarget,
    link: Option<&BrokerLink>,
) -> DestinationResult {
    let interfaces = broker_interfaces(node);
    let Some(link) = link else {
        let words = "no message broker node accepts this publisher's messages";
        let finding = Code::publisher_no_broker.found(words).about(&target.path);
        return DestinationResult {
            interfaces,
            findings: vec![finding],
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
        findings: vec![route, queue],
    }
}

/// Returns the interfaces of the routes to the members of the broker cluster.
fn broker_interfaces(node: &Node) -> BTreeSet<String> {
    let mut interfaces = BTreeSet::new();
    for member in &node.settings().broker.members {
        if let Ok(addresses) = resolve(&member.host, member.port)
            && let Some(address) = addresses.first()
            && let Some(path) = path_to(address.ip())
        {
            interfaces.extend(interface_name(path));
        }
    }
    interfaces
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
    let lower = lower_interfaces(name);
    if lower.is_empty() || depth == 0 {
        devices.insert(name.to_owned());
        return;
    }
    for device in lower {
        collect_devices_below(&device, depth - 1, devices);
    }
}

/// Returns the interfaces directly below the interface `name`. In sysfs, it has a link `lower_NAME` to each.
fn lower_interfaces(name: &str) -> Vec<String> {
    let Ok(entries) = fs::read_dir(Path::new("/sys/class/net").join(name)) else {
        return Vec::new();
    };
    let mut lower = Vec::new();
    for entry in entries.flatten() {
        if let Ok(file_name) = entry.file_name().into_string()
            && let Some(interface) = file_name.strip_prefix("lower_")
        {
            lower.push(interface.to_owned());
        }
    }
    lower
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
