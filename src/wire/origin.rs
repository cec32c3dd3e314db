//! Authorises a message: which hosts its sender may report on, and over which transport.
//!
//! A message's path (`ha_path`) is the URL that it was published to, such as `udp://collector:4953` or
//! `notifier://?topic=metering_ha`.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ha_model::meters::{self, Resource};
use ha_model::{Received, Value};

use super::entry;

/// The metadata key that names the host in most instance meters, as in Ceilometer.
const INSTANCE_HOST: &str = "instance_host";

/// The transport and destination through which the receiver got a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via<'a> {
    /// Unknown, so the message's path is not checked.
    Anywhere,
    /// A datagram sent to this local address.
    Udp(SocketAddr),
    /// The queue of this topic.
    Topic(&'a str),
}

/// Whether `reporter` is authorised to report this reading. A host may report only on itself, except that the hosts in
/// `probers` may report external probes of other hosts.
pub(super) fn may_report(reporter: &str, received: &Received, probers: &BTreeSet<String>) -> bool {
    // A case-insensitive database treats `Storage_Connectivity` as the same meter.
    let meter = received.meter.name.to_ascii_lowercase();
    let resource = received.resource_id.as_str();
    let metadata = |key: &str| entry(received.metadata.as_map().unwrap_or_default(), key);
    match meters::properties(&meter).resource {
        // For example, `node-1` or `node-1/10.0.0.1`.
        Resource::OwnHost => belongs_to(reporter, resource, '/'),
        // For example, `node-1-fan_1`.
        Resource::OwnSensor => belongs_to(reporter, resource, '-'),
        // The resource ID is the instance's UUID, so the metadata must name the host.
        Resource::OwnInstance => metadata("host").and_then(Value::as_str) == Some(reporter),
        Resource::ProbedHost | Resource::ProbedNetwork => {
            belongs_to(reporter, resource, '/') || probers.contains(reporter)
        }
        // Other meters, such as those of plug-ins, are restricted only if they name an instance's host.
        Resource::Other => match metadata(INSTANCE_HOST) {
            Some(host) => host.as_str() == Some(reporter),
            None => true,
        },
    }
}

/// Whether a resource ID is the reporter's name, alone or followed by `separator` and more.
fn belongs_to(reporter: &str, resource: &str, separator: char) -> bool {
    let rest = resource.strip_prefix(reporter);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(separator))
}

/// Whether a message's `ha_path` matches the transport and destination through which it arrived. The paths in
/// `always_accepted` match any destination, for a collector behind NAT or a virtual IP.
pub(super) fn path_matches(
    path: Option<&str>,
    via: Via<'_>,
    always_accepted: &BTreeSet<String>,
) -> bool {
    match (path, via) {
        (_, Via::Anywhere) => true,
        (None, _) => false,
        (Some(path), Via::Udp(local)) => {
            is_udp_path_to(path, local) || always_accepted.contains(path)
        }
        (Some(path), Via::Topic(topic)) => {
            path.strip_prefix("notifier://?topic=") == Some(topic) || always_accepted.contains(path)
        }
    }
}

/// Whether a path refers to the local address. If the path contains a host name, only the port is compared, because the
/// name could resolve to any local address.
fn is_udp_path_to(path: &str, local: SocketAddr) -> bool {
    let Some(authority) = path.strip_prefix("udp://") else {
        return false;
    };
    if let Ok(named) = authority.parse::<SocketAddr>() {
        // A dual-stack socket reports an IPv4 address in its IPv6-mapped form.
        return named.ip().to_canonical() == local.ip().to_canonical()
            && named.port() == local.port();
    }
    let Some((host, port)) = authority.rsplit_once(':') else {
        return false;
    };
    // Brackets or further colons mean a malformed IPv6 address.
    let is_name = !host.is_empty() && !host.contains(['[', ':']);
    is_name && port.parse() == Ok(local.port())
}

#[cfg(test)]
mod tests {
    use ha_model::{Evidence, ReceivedMeter};

    use super::*;

    fn received(meter: &str, resource_id: &str, metadata: &[(&str, &str)]) -> Received {
        let metadata = metadata
            .iter()
            .map(|(key, value)| ((*key).to_owned(), Value::from(*value)));
        Received {
            identity: None,
            path: None,
            evidence: Evidence::default(),
            arrived_at: None,
            message_id: String::new(),
            signature: String::new(),
            source: String::new(),
            meter: ReceivedMeter {
                name: meter.to_owned(),
                kind: None,
                unit: None,
            },
            volume: None,
            resource_id: resource_id.to_owned(),
            user_id: None,
            project_id: None,
            timestamp: None,
            metadata: Value::Map(metadata.collect()).into(),
        }
    }

    #[test]
    fn senders_may_report_only_on_authorised_hosts() {
        let probers = BTreeSet::from(["c".to_owned()]);
        let of = |key: &'static str, host: &'static str| vec![(key, host)];
        for (reporter, meter, resource, metadata, expected) in [
            ("n", "storage_connectivity", "n", vec![], true),
            ("n", "storage_connectivity", "m", vec![], false),
            ("n", "Storage_Connectivity", "m", vec![], false),
            ("n", "storage_connectivity", "N", vec![], false),
            ("c", "storage_connectivity", "m", vec![], false),
            ("n", "storage_gateway.rtt", "n/10.0.0.1", vec![], true),
            ("n", "storage_gateway.status", "nn/10.0.0.1", vec![], false),
            ("n", "storage_gateway.loss_ratio", "m/n", vec![], false),
            ("n", "compute.heartbeat", "n", vec![], true),
            ("n", "compute.heartbeat", "m", vec![], false),
            ("n", "compute.host", "n", vec![], true),
            ("c", "compute.host", "m", vec![], false),
            ("n", "compute.shutdown", "n", vec![], true),
            ("c", "compute.shutdown", "m", vec![], false),
            ("n", "storage_gateway.mtu", "m/10.0.0.1", vec![], false),
            ("n", "hypervisor.connectivity", "m", vec![], false),
            ("n", "instance.round", "m", vec![], false),
            (
                "n",
                "pollster.failed",
                "n/storage_connectivity",
                vec![],
                true,
            ),
            (
                "n",
                "pollster.failed",
                "m/storage_connectivity",
                vec![],
                false,
            ),
            ("c", "host.connectivity", "m", vec![], true),
            ("n", "host.connectivity", "m", vec![], false),
            ("n", "host.connectivity", "n", vec![], true),
            ("n", "host.power", "m", vec![], false),
            ("n", "host_network.status", "m/storage", vec![], false),
            ("c", "host_network.connectivity", "m/storage", vec![], true),
            ("n", "hardware.ipmi.chassis.power", "n", vec![], true),
            ("n", "hardware.ipmi.chassis.power", "m", vec![], false),
            ("n", "hardware.ipmi.chassis.power", "n-1", vec![], false),
            ("n", "hardware.ipmi.fan", "n-fan_1", vec![], true),
            ("n", "hardware.ipmi.fan", "m-fan_1", vec![], false),
            ("n", "instance.state", "uuid", of("host", "n"), true),
            ("n", "instance.state", "uuid", of("host", "m"), false),
            ("n", "instance.state", "uuid", vec![], false),
            ("c", "instance.state", "uuid", of("host", "m"), false),
            ("n", "power.state", "uuid", of("instance_host", "n"), true),
            ("n", "power.state", "uuid", of("instance_host", "m"), false),
            ("n", "cpu", "uuid", of("host", "a hash"), true),
            ("n", "of.a.plug.in", "whatever", vec![], true),
        ] {
            let received = received(meter, resource, &metadata);
            let may = may_report(reporter, &received, &probers);
            assert_eq!(may, expected, "{reporter} {meter} {resource} {metadata:?}");
        }
    }

    #[test]
    fn path_must_match_the_receiving_address_or_topic() {
        let v4 = Via::Udp("192.0.2.6:4953".parse().unwrap());
        let mapped = Via::Udp("[::ffff:192.0.2.6]:4953".parse().unwrap());
        let v6 = Via::Udp("[fd00::6]:4953".parse().unwrap());
        let topic = Via::Topic("metering_ha");
        let accepted = BTreeSet::from(["udp://198.51.100.1:9".to_owned()]);
        for (path, via, expected) in [
            (Some("udp://192.0.2.6:4953"), v4, true),
            (Some("udp://192.0.2.6:4953"), mapped, true),
            (Some("udp://192.0.2.7:4953"), v4, false),
            (Some("udp://192.0.2.6:4952"), v4, false),
            (Some("udp://[fd00::6]:4953"), v6, true),
            (Some("udp://[fd00:0:0::6]:4953"), v6, true),
            (Some("udp://[fd00::7]:4953"), v6, false),
            (Some("udp://[controller]:4953"), v6, false),
            (Some("udp://controller:4953"), v4, true),
            (Some("udp://controller:4952"), v4, false),
            (Some("udp://:4953"), v4, false),
            (Some("udp://controller"), v4, false),
            (Some("tcp://192.0.2.6:4953"), v4, false),
            (Some("udp://198.51.100.1:9"), v4, true),
            (Some("notifier://?topic=metering_ha"), v4, false),
            (Some("notifier://?topic=metering_ha"), topic, true),
            (Some("notifier://?topic=metering"), topic, false),
            (Some("udp://192.0.2.6:4953"), topic, false),
            (None, v4, false),
            (None, topic, false),
            (Some("whatever"), Via::Anywhere, true),
            (None, Via::Anywhere, true),
        ] {
            assert_eq!(
                path_matches(path, via, &accepted),
                expected,
                "{path:?} {via:?}"
            );
        }
    }
}
