//! Checks that each publisher's destination is reachable, and finds the interface it uses.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use super::routes::{PublisherRoute, one_cut};
use super::{Node, gateways, pings};
use crate::broker::Link as BrokerLink;
use crate::clock;
use crate::doctor::examine::resolve;
use crate::doctor::{About, Check, Finding, Verdict, broker};
use crate::model::FailReason;
use crate::pipeline::{NotifierTarget, Publisher, UdpTarget};
use crate::pollsters::ping::path::LocalPath;
use crate::pollsters::ping::round::ProbeTarget;
use crate::pollsters::ping::routes::{Routes, interface_name};
use crate::publisher::udp::connected;
use crate::wire::msgpack;

/// How long it is waited for somebody to say that a datagram can't be delivered, where the receiver answers
/// no ping: the kernel asks three times for a neighbour, a second each.
const REFUSAL_LIMIT: Duration = Duration::from_millis(3500);
/// The same once the receiver has answered a ping that was sent after the datagram.
const REFUSAL_AFTER_PING: Duration = Duration::from_millis(200);
/// How far down is looked for what an interface is made of: a VLAN on a bridge on a VLAN on a bond.
const DEVICES_DEEP: usize = 8;
/// Looks at all of them.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    let publishers = node.publishers();
    let (mut findings, mut link) = (Vec::new(), None);
    let is_notifier = |publisher: &&Publisher| matches!(publisher, Publisher::Notifier(_));
    if publishers.iter().any(is_notifier) {
        let name = format!("{} --check", node.settings().host);
        let asking = broker::check_members(&node.settings().broker, &name);
        (findings, link) = node.runtime.block_on(asking);
    }
    let routes: Vec<PublisherRoute> = std::thread::scope(|scope| {
        let asking = publishers.iter().map(|publisher| {
            let link = link.as_ref();
            scope.spawn(move || match publisher {
                Publisher::Udp(target) => udp(target),
                Publisher::Notifier(target) => notifier(node, target, link),
            })
        });
        let asking: Vec<_> = asking.collect();
        let answers = asking.into_iter().zip(&publishers);
        let routes = answers.filter_map(|(answer, publisher)| {
            let (interfaces, found) = answer.join().ok()?;
            findings.extend(found);
            let path = publisher.path().to_owned();
            Some(PublisherRoute { path, interfaces })
        });
        routes.collect()
    });
    if let Some(link) = link {
        node.runtime.block_on(link.close());
    }
    let storage = storage_interfaces(node);
    findings.extend(one_cut(&routes, &storage, &cables(&routes)));
    findings
}

/// The interfaces by which a receiver is reached, and what was found.
type Reached = (BTreeSet<String>, Vec<Finding>);

/// Asks a receiver of datagrams.
fn udp(target: &UdpTarget) -> Reached {
    let about = Check::Publisher.about(target.without_options());
    let unreached =
        |found: String, advice: String| (BTreeSet::new(), vec![about.fail(found, advice)]);
    let resolver = "check the host name and DNS, or preferably configure an IP address".to_owned();
    let addresses = match resolve(&target.host, target.port) {
        Ok(addresses) => addresses,
        Err(error) => {
            return unreached(
                format!("failed to resolve the host name: {error}"),
                resolver,
            );
        }
    };
    let Some(to) = addresses.first().copied() else {
        return unreached("the host name resolves to no address".to_owned(), resolver);
    };
    let path = path_to(to.ip());
    let Some((path, by)) = path.and_then(|path| Some((path, interface_name(path)?))) else {
        let advice = format!(
            "add a route to the destination; verify it with `ip route get {}`",
            to.ip()
        );
        return unreached("no route to the destination".to_owned(), advice);
    };
    let finding = match ask(to, path) {
        Ok(Ok(true)) => about.pass(format!(
            "via {by}; the host answers pings and did not reject a test datagram"
        )),
        Ok(Ok(false)) => about.unseen(
            format!(
                "a test datagram sent via {by} was not rejected, but the host does not answer pings"
            ),
            "run `compute-ha status` on a controller to see whether this publisher's readings arrive",
        ),
        Ok(Err(reason)) => about.unseen(
            format!(
                "a test datagram sent via {by} was not rejected; {}",
                reason.words()
            ),
            pings::advice(reason),
        ),
        Err(error) => refused(about, to, &by, &error),
    };
    ([by].into(), vec![finding])
}

fn refused(about: About<'_>, to: SocketAddr, by: &str, error: &io::Error) -> Finding {
    match error.kind() {
        ErrorKind::PermissionDenied => about.fail(
            "the local firewall blocks this destination",
            format!("allow outgoing UDP to {to}: check the node's OUTPUT chain for DROP or REJECT rules"),
        ),
        ErrorKind::ConnectionRefused => about.fail(
            format!("via {by}; port unreachable: no collector is listening there"),
            "start the collector on that host, or check its `[collector] udp_address` and `udp_port`",
        ),
        _ => about.fail(
            format!("via {by}; failed to deliver a test datagram: {error}"),
            format!(
                "check the destination host, the network path and `ip route get {}`",
                to.ip()
            ),
        ),
    }
}

/// Sends a datagram that holds nothing, and waits for somebody to refuse it. Whether the host answers a ping as
/// well, or why it couldn't be asked.
fn ask(to: SocketAddr, path: LocalPath) -> io::Result<Result<bool, FailReason>> {
    let socket = connected(to)?;
    let sent = clock::now();
    // A list of no messages: every collector takes it, and nothing comes of it.
    socket.send(&msgpack::list_head(0))?;
    let aim = ProbeTarget {
        address: to.ip(),
        interface: path.interface.unwrap_or_default(),
        is_well: true,
    };
    let answers = pings::answering(vec![aim]).map(|answering| !answering.is_empty());
    let until = match answers {
        Ok(true) => clock::now() + REFUSAL_AFTER_PING,
        _ => sent + REFUSAL_LIMIT,
    };
    hear_refusal(&socket, until)?;
    Ok(answers)
}

/// A collector says nothing, and whoever answers was reached.
fn hear_refusal(socket: &UdpSocket, until: Instant) -> io::Result<()> {
    let left = until.saturating_duration_since(clock::now());
    socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
    let is_silence = |kind| matches!(kind, ErrorKind::WouldBlock | ErrorKind::Interrupted);
    match socket.recv(&mut [0]) {
        Err(error) if !is_silence(error.kind()) => Err(error),
        _ => Ok(()),
    }
}

/// Looks at exchange and queue of a topic.
fn notifier(node: &Node, target: &NotifierTarget, link: Option<&BrokerLink>) -> Reached {
    let members = node.settings().broker.members.iter();
    let addresses = members.filter_map(|member| {
        let addresses = resolve(&member.host, member.port).ok()?;
        addresses.first().copied()
    });
    let interfaces: BTreeSet<String> = addresses
        .filter_map(|address| interface_name(path_to(address.ip())?))
        .collect();
    let about = Check::Publisher.about(&target.path);
    let Some(link) = link else {
        let words = "no message broker node accepts this publisher's messages";
        let finding = about.fail(words, "see the broker checks");
        return (interfaces, vec![finding]);
    };
    let names = Vec::from_iter(interfaces.iter().cloned()).join(", ");
    let by = format!("via {names} to {}", link.member());
    let asking = broker::check_queue(link, &target.topic);
    let mut queue = node.runtime.block_on(asking);
    // Whatever is wrong with it, it is no fault of this node.
    queue.verdict = queue.verdict.min(Verdict::Warn);
    (interfaces, vec![about.pass(by), queue])
}

/// How this address is reached.
pub(super) fn path_to(address: IpAddr) -> Option<LocalPath> {
    Routes::open().ok()?.path(address, None, None).ok()
}

/// The devices below each interface that others are made of, as a VLAN is.
fn cables(routes: &[PublisherRoute]) -> BTreeMap<String, BTreeSet<String>> {
    let interfaces = routes.iter().flat_map(|route| &route.interfaces);
    let below = |name: &String| {
        let mut devices = BTreeSet::new();
        devices_below(name, DEVICES_DEEP, &mut devices);
        (name.clone(), devices)
    };
    interfaces.map(below).collect()
}

fn devices_below(name: &str, deep: usize, devices: &mut BTreeSet<String>) {
    let entries = fs::read_dir(Path::new("/sys/class/net").join(name));
    let lower: Vec<String> = entries
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter_map(|entry| Some(entry.strip_prefix("lower_")?.to_owned()))
        .collect();
    if lower.is_empty() || deep == 0 {
        devices.insert(name.to_owned());
        return;
    }
    for device in lower {
        devices_below(&device, deep - 1, devices);
    }
}

/// The interfaces by which the storage gateways are reached.
fn storage_interfaces(node: &Node) -> BTreeSet<String> {
    let gateways = node.settings().compute.storage_server_address.iter();
    let addresses = gateways.flat_map(|gateway| node.memory.addresses_of(gateway));
    let paths = addresses.filter_map(|address| gateways::path_to(node, address));
    paths.filter_map(interface_name).collect()
}
