//! Reads the Ceph clusters of a devices file, and the levels that use them.
//!
//! A method that returns None has reported why, and parsing continues with the next item.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ha_decider_core::StorageLevel;
use ha_model::Secret;

use super::{Parser, as_text, one_or_many};
use crate::ceph::Cluster;
use crate::ceph_login::{CLUSTER_NAME, FILE_NAME};
use crate::device::StorageEntry;
use crate::problem::Problem;
use crate::yaml::{Entry, Node, Value};

/// Maximum number of addresses in one list. Blocklisting starts one process per address.
const ADDRESSES_MAX: usize = 16;

/// Whether a level names a Ceph cluster instead of a fence agent.
pub(super) fn is_ceph_level(node: &Node) -> bool {
    matches!(&node.value, Value::Map(entries) if entries.iter().any(|entry| &*entry.key == "ceph"))
}

impl Parser<'_> {
    /// Parses the mapping `ceph_clusters`.
    pub(super) fn parse_clusters(&mut self, node: &Node) {
        for entry in self.expect_mapping(node, "ceph_clusters") {
            let cluster = self.parse_cluster(entry).map(Arc::new);
            let name = entry.key.to_string();
            if self.clusters.insert(name, cluster).is_some() {
                self.report(entry.line, "this cluster is defined twice");
            }
        }
    }

    /// Adds the cluster of the login file that `compute-ha setup` writes.
    pub(super) fn add_login_cluster(&mut self, text: Result<Secret, String>) {
        let cluster = match text.and_then(|text| parse_login_file(text.expose())) {
            Ok(cluster) => Some(Arc::new(cluster)),
            Err(why) => {
                self.problems
                    .push(Problem::of_file(format!("{FILE_NAME}: {why}")));
                None
            }
        };
        self.clusters.insert(CLUSTER_NAME.to_owned(), cluster);
    }

    /// Parses a host's `ceph` level.
    pub(super) fn parse_ceph_level(&mut self, node: &Node) -> Option<StorageEntry> {
        let keys = ["ceph", "addresses", "ignore_addresses"];
        let [name, addresses, ignored] = self.read_fields(node, "a ceph level", keys);
        let addresses = self.parse_addresses(addresses, "addresses");
        let ignored = self.parse_addresses(ignored, "ignore_addresses");
        let cluster = match name
            .and_then(as_text)
            .and_then(|name| self.clusters.get(name))
        {
            // An invalid cluster is stored as None, and has already been reported.
            Some(cluster) => cluster.clone(),
            None => self.report_invalid(node.line, "ceph must name an entry of ceph_clusters"),
        };
        // Return only now, so that the problems of all three keys are reported.
        let cluster = cluster?;
        let addresses = addresses?;
        let ignored = ignored?;
        if let Some(both) = addresses.intersection(&ignored).next() {
            let message = format!("{both} is in both addresses and ignore_addresses");
            return self.report_invalid(node.line, message);
        }
        Some(StorageEntry {
            line: node.line,
            level: StorageLevel {
                mon_host: Some(cluster.mon_host.clone()),
                ..StorageLevel::new(&cluster.name, addresses, ignored)
            },
        })
    }

    /// Parses one entry of `ceph_clusters`, and reads its keyring.
    fn parse_cluster(&mut self, entry: &Entry) -> Option<Cluster> {
        if !is_name(&entry.key) {
            let message =
                "a cluster's name must be 1 to 64 letters, digits, dots, dashes or underscores";
            return self.report_invalid(entry.line, message);
        }
        let [mon_host_node, keyring_node] =
            self.read_fields(&entry.node, "a cluster", ["mon_host", "keyring"]);
        // A missing key is reported at the cluster's own line.
        let line_of = |node: Option<&Node>| node.map_or(entry.line, |node| node.line);

        let mon_host = mon_host_node.and_then(parse_mon_host);
        if mon_host.is_none() {
            let message = "a cluster needs mon_host, with the monitors' addresses as in ceph.conf";
            self.report(line_of(mon_host_node), message);
        }
        let credentials = match keyring_node.and_then(as_text) {
            Some(file) => (self.read_secret)("keyring", file)
                .and_then(|contents| parse_keyring(contents.expose())),
            None => Err("a cluster needs keyring, the name of a file".to_owned()),
        };
        let (user, key) = match credentials {
            Ok(credentials) => credentials,
            Err(message) => return self.report_invalid(line_of(keyring_node), message),
        };
        // Return only now, so that the problems of both keys are reported.
        let mon_host = mon_host?;
        Some(Cluster::new(entry.key.to_string(), mon_host, user, key))
    }

    /// Parses one IP address or a list of them. An absent key yields an empty set.
    fn parse_addresses(&mut self, node: Option<&Node>, key: &str) -> Option<BTreeSet<IpAddr>> {
        let Some(node) = node else {
            return Some(BTreeSet::new());
        };
        let addresses: Option<BTreeSet<IpAddr>> = one_or_many(node)
            .iter()
            .map(parse_unicast_address)
            .collect();
        if let Some(addresses) = addresses
            && addresses.len() <= ADDRESSES_MAX
        {
            return Some(addresses);
        }
        let message =
            format!("{key} must be up to {ADDRESSES_MAX} IP addresses, without a prefix length");
        self.report_invalid(node.line, message)
    }
}

fn parse_unicast_address(node: &Node) -> Option<IpAddr> {
    let address = as_text(node)?.parse::<IpAddr>().ok()?.to_canonical();
    if address.is_unspecified() || address.is_multicast() {
        return None;
    }
    Some(address)
}

/// Parses the login file, which is a keyring with an additional `mon_host`.
fn parse_login_file(text: &str) -> Result<Cluster, String> {
    let mon_host = join_monitors(values_of(text, "mon_host")).ok_or("it has no valid mon_host")?;
    let (user, key) = parse_keyring(text)?;
    Ok(Cluster::new(CLUSTER_NAME.to_owned(), mon_host, user, key))
}

/// The untrimmed values of all lines of the form `key = value`.
fn values_of<'a>(text: &'a str, key: &str) -> Vec<&'a str> {
    text.lines()
        .filter_map(|line| line.split_once('='))
        .filter(|(name, _)| name.trim() == key)
        .map(|(_, value)| value)
        .collect()
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    (1..=64).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Builds the value of `mon_host` from a string or a list of strings. Parsing the addresses is left to Ceph.
fn parse_mon_host(node: &Node) -> Option<String> {
    let parts: Option<Vec<_>> = one_or_many(node).iter().map(as_text).collect();
    join_monitors(parts?)
}

/// Joins monitor addresses with commas. Returns None if there are none, if they contain an unexpected character, or if
/// the result could be mistaken for a command-line option.
fn join_monitors(parts: Vec<&str>) -> Option<String> {
    let words: Vec<&str> = parts
        .into_iter()
        .flat_map(|part| part.split([' ', '\t', '\n', ',', ';']))
        .filter(|word| !word.is_empty())
        .collect();
    let joined = words.join(",");
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:,/[]".contains(&byte);
    let is_valid = !joined.is_empty() && !joined.starts_with('-') && joined.bytes().all(is_allowed);
    is_valid.then_some(joined)
}

/// Parses the name and key of a keyring's only user. The error never quotes the keyring.
///
/// ```text
/// [client.compute-ha]
///     key = BASE64
/// ```
fn parse_keyring(keyring: &str) -> Result<(String, Secret), String> {
    let names: Vec<&str> = keyring
        .lines()
        .filter_map(|line| line.trim().strip_prefix('[')?.strip_suffix(']'))
        .collect();
    let keys: Vec<&str> = values_of(keyring, "key")
        .into_iter()
        .map(str::trim)
        .collect();
    if let [name] = names[..]
        && let [key] = keys[..]
    {
        let is_client = name.strip_prefix("client.").is_some_and(is_name);
        if is_client && is_base64(key) {
            return Ok((name.to_owned(), Secret::new(key)));
        }
    }
    Err("the keyring must have one [client.NAME] with its key, as `ceph auth get` prints it".into())
}

fn is_base64(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}
