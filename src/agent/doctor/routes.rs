//! Warns if all publishers depend on one interface or physical link.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_doctor::{Code, Finding, some_of};

/// The loopback interface, whose traffic never leaves this machine.
const LOOPBACK: &str = "lo";
/// Maximum number of publishers named in the finding. `--check` lists each one separately anyway.
const NAMED_PUBLISHERS_MAX: usize = 4;

/// The outgoing interfaces of one publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PublisherRoute {
    /// The name of the publisher's destination, as recorded in its readings.
    pub(super) path: String,
    /// The possible outgoing interfaces; a broker cluster may need several. Empty if there is no route.
    pub(super) interfaces: BTreeSet<String>,
}

/// Checks whether one link failure would stop all publishers. `storage` holds the interfaces that lead to the storage
/// gateways. `physical_devices` maps each interface, such as a VLAN, to its underlying devices. Returns `None` if no
/// publisher has a route, because the publisher check reports that case.
pub(super) fn check_redundancy(
    routes: &[PublisherRoute],
    storage: &BTreeSet<String>,
    physical_devices: &BTreeMap<String, BTreeSet<String>>,
) -> Option<Finding> {
    let routed_publishers: Vec<String> = routes
        .iter()
        .filter(|route| !route.interfaces.is_empty())
        .map(|route| route.path.clone())
        .collect();
    if routed_publishers.is_empty() {
        return None;
    }
    let publishers = some_of(&routed_publishers, NAMED_PUBLISHERS_MAX);
    let interfaces = external_interfaces(routes);

    if interfaces.is_empty() {
        let found = format!(
            "readings are only sent to the local host ({publishers}), so they are unavailable if it fails"
        );
        return Some(Code::links_local_only.found(found));
    }
    if let [only] = interfaces[..] {
        let storage_note = if storage.contains(only) {
            ", which also carries storage traffic"
        } else {
            ""
        };
        let found = format!(
            "all readings are sent via {only}{storage_note}: if that link fails, this node cannot report ({publishers})"
        );
        return Some(Code::links_single.found(found));
    }

    let names = interfaces.join(", ");
    if let Some(device) = shared_device(&interfaces, physical_devices) {
        let found = format!(
            "{names} share the physical link {device}: if it fails, this node cannot report"
        );
        return Some(Code::links_single.found(found));
    }
    Some(Code::links_redundant.found(format!("readings are sent via {names}")))
}

/// Returns the interfaces that the routes use, except loopback, sorted and without duplicates.
fn external_interfaces(routes: &[PublisherRoute]) -> Vec<&str> {
    let interfaces: BTreeSet<&str> = routes
        .iter()
        .flat_map(|route| &route.interfaces)
        .map(String::as_str)
        .filter(|name| *name != LOOPBACK)
        .collect();
    interfaces.into_iter().collect()
}

/// If all these interfaces are known to depend on a single physical device, returns that device.
fn shared_device<'c>(
    interfaces: &[&str],
    physical_devices: &'c BTreeMap<String, BTreeSet<String>>,
) -> Option<&'c str> {
    let mut devices = BTreeSet::new();
    for name in interfaces {
        // An interface whose devices are unknown may be independent of the others.
        let devices_below = physical_devices.get(*name)?;
        devices.extend(devices_below);
    }
    if devices.len() == 1 {
        devices.pop_first().map(String::as_str)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use ha_doctor::CheckResult;

    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn found(
        routes: &[&[&str]],
        physical_devices: &[(&str, &[&str])],
    ) -> Option<(CheckResult, String)> {
        let routes: Vec<PublisherRoute> = routes
            .iter()
            .enumerate()
            .map(|(number, interfaces)| PublisherRoute {
                path: format!("udp://{number}"),
                interfaces: set(interfaces),
            })
            .collect();
        let physical_devices = physical_devices
            .iter()
            .map(|(name, below)| ((*name).to_owned(), set(below)));
        let finding = check_redundancy(&routes, &set(&["st0"]), &physical_devices.collect())?;
        Some((finding.verdict, finding.found))
    }

    #[test]
    fn single_point_of_failure_in_publisher_routes_is_reported() {
        use CheckResult::{Pass, Warn};
        let vlans: &[(&str, &[&str])] = &[("v1", &["eth0"]), ("v2", &["eth0"])];
        let on_a_bond: &[(&str, &[&str])] = &[("v1", &["eth0", "eth1"]), ("v2", &["eth0", "eth1"])];
        for (routes, physical_devices, verdict, expected) in [
            (
                &[&["mg0"][..], &["st0"]][..],
                &[][..],
                Pass,
                "sent via mg0, st0",
            ),
            (
                &[&["mg0"], &["mg0"]],
                &[],
                Warn,
                "sent via mg0: if that link fails",
            ),
            (
                &[&["st0"], &[]],
                &[],
                Warn,
                "sent via st0, which also carries storage",
            ),
            (&[&["mg0", "st0"]], &[], Pass, "sent via mg0, st0"),
            (&[&["lo"]], &[], Warn, "only sent to the local host"),
            (&[&["lo"], &["mg0"]], &[], Warn, "sent via mg0"),
            (
                &[&["v1"], &["v2"]],
                vlans,
                Warn,
                "v1, v2 share the physical link eth0",
            ),
            (&[&["v1"], &["mg0"]], vlans, Pass, "sent via mg0, v1"),
            (&[&["v1"], &["v2"]], on_a_bond, Pass, "sent via v1, v2"),
        ] {
            let (actual, text) = found(routes, physical_devices).unwrap();
            assert_eq!(actual, verdict, "{routes:?}: {text}");
            assert!(text.contains(expected), "{routes:?}: {text}");
        }
        assert_eq!(
            found(&[&[], &[]], &[]),
            None,
            "reported by the publisher check"
        );
    }
}
