//! Warns if all publishers depend on one interface or physical link.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use crate::doctor::{Check, Finding, some_of};

/// The interface of what doesn't leave this machine.
const LOOPBACK: &str = "lo";
/// How many publishers are named; `--check` has a line for each anyhow.
const NAMED: usize = 4;

/// How a publisher leaves this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PublisherRoute {
    /// The publisher, as readings call it.
    pub(super) path: String,
    /// The interfaces by which it may leave: several for a broker with several members. None if there is no
    /// route.
    pub(super) interfaces: BTreeSet<String>,
}

/// What the routes come to, beside the interfaces of the storage gateways. `cables` has the devices below an
/// interface, such as that of a VLAN. None if there is no route at all, which is told already.
pub(super) fn one_cut(
    routes: &[PublisherRoute],
    storage: &BTreeSet<String>,
    cables: &BTreeMap<String, BTreeSet<String>>,
) -> Option<Finding> {
    let about = Check::Ways.itself();
    let leaving = routes.iter().filter(|route| !route.interfaces.is_empty());
    let paths: Vec<String> = leaving.map(|route| route.path.clone()).collect();
    if paths.is_empty() {
        return None;
    }
    let paths = some_of(&paths, NAMED);
    let interfaces: BTreeSet<&str> = routes
        .iter()
        .flat_map(|route| &route.interfaces)
        .map(String::as_str)
        .filter(|name| *name != LOOPBACK)
        .collect();
    let interfaces: Vec<&str> = interfaces.into_iter().collect();
    let names = interfaces.join(", ");
    let found = match (interfaces.as_slice(), one_cable(&interfaces, cables)) {
        ([], _) => {
            let found = format!(
                "readings are only sent to the local host ({paths}), so they are unavailable if it fails"
            );
            let advice = "list the controllers' addresses in `[publisher] collectors`";
            return Some(about.warn(found, advice));
        }
        ([only], _) => {
            let too = match storage.contains(*only) {
                true => ", which also carries storage traffic",
                false => "",
            };
            format!(
                "all readings are sent via {only}{too}: if that link fails, this node cannot report ({paths})"
            )
        }
        (_, Some(cable)) => {
            format!("{names} share the physical link {cable}: if it fails, this node cannot report")
        }
        (_, None) => return Some(about.pass(format!("readings are sent via {names}"))),
    };
    let advice = "add a controller address on another network to `[publisher] collectors`; duplicate readings \
                  are stored once";
    Some(about.warn(found, advice))
}

/// The one device that all of them are on, if it is one.
fn one_cable<'c>(
    interfaces: &[&str],
    cables: &'c BTreeMap<String, BTreeSet<String>>,
) -> Option<&'c str> {
    let below: Option<Vec<_>> = interfaces.iter().map(|name| cables.get(*name)).collect();
    let devices: BTreeSet<&String> = below?.into_iter().flatten().collect();
    let mut devices = devices.into_iter();
    let first = devices.next()?;
    devices.next().is_none().then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Verdict;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn found(ways: &[&[&str]], cables: &[(&str, &[&str])]) -> Option<(Verdict, String)> {
        let ways: Vec<PublisherRoute> = ways
            .iter()
            .enumerate()
            .map(|(number, interfaces)| PublisherRoute {
                path: format!("udp://{number}"),
                interfaces: set(interfaces),
            })
            .collect();
        let cables = cables
            .iter()
            .map(|(name, below)| ((*name).to_owned(), set(below)));
        let finding = one_cut(&ways, &set(&["st0"]), &cables.collect())?;
        Some((finding.verdict, finding.found))
    }

    #[test]
    fn one_cut_that_would_silence_the_node_is_told() {
        use Verdict::{Pass, Warn};
        let vlans: &[(&str, &[&str])] = &[("v1", &["eth0"]), ("v2", &["eth0"])];
        let on_a_bond: &[(&str, &[&str])] = &[("v1", &["eth0", "eth1"]), ("v2", &["eth0", "eth1"])];
        for (ways, cables, verdict, words) in [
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
            let (is, text) = found(ways, cables).unwrap();
            assert_eq!(is, verdict, "{ways:?}: {text}");
            assert!(text.contains(words), "{ways:?}: {text}");
        }
        assert_eq!(found(&[&[], &[]], &[]), None, "told already");
    }
}
