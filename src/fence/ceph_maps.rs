//! Parses the JSON that the `ceph` program prints. Each parser returns None if the output has an unexpected structure.
//!
//! Ceph has three kinds of daemon here: monitors (`mon`), storage daemons (`osd`) and metadata servers (`mds`). The
//! blocklist names the clients that may no longer access the cluster. A nonce tells the clients at one address apart.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ha_model::UtcTime;
use serde::Deserialize;

/// Maps each blocklist entry to its expiry time. An entry is `ADDRESS:PORT/NONCE`, or `cidr:ADDRESS:0/PREFIX`.
pub(super) type Blocklist = BTreeMap<String, String>;

#[derive(Default, Deserialize)]
pub(super) struct AddressVector {
    pub(super) addrvec: Vec<Address>,
}

#[derive(Deserialize)]
pub(super) struct Address {
    pub(super) addr: String,
    #[serde(default)]
    pub(super) nonce: u32,
}

#[derive(Deserialize)]
struct Daemon {
    public_addrs: AddressVector,
    #[serde(default)]
    cluster_addrs: AddressVector,
}

/// Parses the monitors' addresses from the output of `mon dump`.
pub(super) fn parse_monitor_addresses(output: &str) -> Option<BTreeSet<SocketAddr>> {
    #[derive(Deserialize)]
    struct MonitorMap {
        mons: Vec<Daemon>,
    }
    let map: MonitorMap = serde_json::from_str(output).ok()?;
    let monitors: BTreeSet<_> = daemon_addresses(&map.mons).collect();
    (!monitors.is_empty()).then_some(monitors)
}

/// Parses the cluster's fsid from the output of `mon dump`.
pub(super) fn parse_fsid(output: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct MonitorMap {
        fsid: String,
    }
    let map: MonitorMap = serde_json::from_str(output).ok()?;
    Some(map.fsid)
}

/// Parses the name and addresses of each monitor in the quorum from the output of `mon dump`.
pub(super) fn parse_quorum(output: &str) -> Option<Vec<(String, BTreeSet<IpAddr>)>> {
    #[derive(Deserialize)]
    struct MonitorMap {
        mons: Vec<Monitor>,
        quorum: Vec<u32>,
    }
    #[derive(Deserialize)]
    struct Monitor {
        rank: u32,
        name: String,
        #[serde(flatten)]
        daemon: Daemon,
    }
    let map: MonitorMap = serde_json::from_str(output).ok()?;
    let mut members = Vec::new();
    for monitor in map.mons {
        if map.quorum.contains(&monitor.rank) {
            let ips = daemon_addresses(&[monitor.daemon])
                .map(|address| address.ip())
                .collect();
            members.push((monitor.name, ips));
        }
    }
    Some(members)
}

/// Reads the addresses of the OSDs that are up, and the blocklist, from `osd dump`.
pub(super) fn parse_osd_map(output: &str) -> Option<(Vec<IpAddr>, Blocklist)> {
    #[derive(Deserialize)]
    struct OsdMap {
        osds: Vec<Osd>,
        blocklist: Blocklist,
        /// Older monitors have no ranges.
        #[serde(default)]
        range_blocklist: Blocklist,
    }
    #[derive(Deserialize)]
    struct Osd {
        up: u8,
        #[serde(flatten)]
        daemon: Daemon,
    }
    let mut map: OsdMap = serde_json::from_str(&replace_non_finite_numbers(output)).ok()?;
    map.blocklist.extend(map.range_blocklist);
    let up: Vec<Daemon> = map
        .osds
        .into_iter()
        .filter(|osd| osd.up != 0)
        .map(|osd| osd.daemon)
        .collect();
    let osds = daemon_addresses(&up).map(|address| address.ip()).collect();
    Some((osds, map.blocklist))
}

/// Parses the daemon addresses from the output of `mds metadata`. Standby daemons are included.
pub(super) fn parse_mds_addresses(output: &str) -> Option<Vec<IpAddr>> {
    #[derive(Deserialize)]
    struct Metadata {
        #[serde(default)]
        addr: String,
        #[serde(default)]
        addrs: String,
    }
    let daemons: Vec<Metadata> = serde_json::from_str(output).ok()?;
    let mut addresses = Vec::new();
    for daemon in &daemons {
        for list in [&daemon.addr, &daemon.addrs] {
            addresses.extend(list.split(',').filter_map(parse_ip));
        }
    }
    Some(addresses)
}

/// Returns the IP addresses whose blocklist entry covers all their clients and lasts for more than a year.
pub(super) fn long_term_blocked(blocklist: &Blocklist, now: UtcTime) -> BTreeSet<IpAddr> {
    let now = now.to_second_text();
    let mut blocked = BTreeSet::new();
    for (entry, expiry) in blocklist {
        if let Some(ip) = fully_blocked_ip(entry)
            && is_over_a_year_later(expiry, &now)
        {
            blocked.insert(ip);
        }
    }
    blocked
}

/// Returns the IP address of an entry with port 0 and nonce 0, which blocks every client at that address.
fn fully_blocked_ip(entry: &str) -> Option<IpAddr> {
    let address: SocketAddr = entry.strip_suffix("/0")?.parse().ok()?;
    (address.port() == 0).then_some(address.ip())
}

/// Compares two times that start with `YYYY-`. Only the years are used, because `expiry` is in the monitor's time zone.
fn is_over_a_year_later(expiry: &str, now: &str) -> bool {
    match (parse_year(expiry), parse_year(now)) {
        // A difference of one year may be only minutes, around New Year.
        (Some(expiry_year), Some(this_year)) => expiry_year.saturating_sub(this_year) >= 2,
        _ => false,
    }
}

fn parse_year(time: &str) -> Option<u32> {
    let (year, _) = time.split_once('-')?;
    year.parse().ok()
}

/// Returns the addresses and ranges at which all clients are blocklisted, as `ADDRESS/PREFIX`.
pub(super) fn blocked_ranges(blocklist: &Blocklist) -> BTreeSet<String> {
    blocklist
        .keys()
        .filter_map(|entry| entry_to_range(entry))
        .collect()
}

/// Converts a blocklist entry to `ADDRESS/PREFIX`. Returns None for an entry that blocks only one client.
fn entry_to_range(entry: &str) -> Option<String> {
    if entry.starts_with("cidr:") {
        let (address, prefix_length) = entry.trim_start_matches("cidr:").rsplit_once('/')?;
        let address: SocketAddr = address.parse().ok()?;
        return Some(format!("{}/{prefix_length}", address.ip()));
    }
    let ip = fully_blocked_ip(entry)?;
    let prefix_length = if ip.is_ipv4() { 32 } else { 128 };
    Some(format!("{ip}/{prefix_length}"))
}

/// Replaces bare `inf` and `nan`, which are not valid JSON, with `null`. Some releases of Ceph 18 and 19 print them as
/// a large cluster's read balance.
fn replace_non_finite_numbers(output: &str) -> String {
    let mut text = output.to_owned();
    for value in ["\":inf", "\":-inf", "\":nan", "\":-nan"] {
        text = text.replace(value, "\":null");
    }
    text
}

fn daemon_addresses(daemons: &[Daemon]) -> impl Iterator<Item = SocketAddr> {
    let vectors = daemons
        .iter()
        .flat_map(|daemon| [&daemon.public_addrs, &daemon.cluster_addrs]);
    let addresses = vectors.flat_map(|vector| &vector.addrvec);
    addresses.filter_map(|address| address.addr.parse().ok())
}

/// The IP address in one element of a list such as `[v2:10.0.0.1:6800/7,v1:10.0.0.1:6801/7]`.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let text = text.split('/').next()?;
    let mut prefixes = ["[v2:", "[v1:", "v2:", "v1:"].into_iter();
    let text = prefixes
        .find_map(|prefix| text.strip_prefix(prefix))
        .unwrap_or(text);
    match text.parse::<SocketAddr>() {
        Ok(address) => Some(address.ip()),
        Err(_) => text.trim_matches(['[', ']']).parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(addresses: impl IntoIterator<Item = IpAddr>) -> Vec<String> {
        addresses.into_iter().map(|ip| ip.to_string()).collect()
    }

    #[test]
    fn only_long_lived_whole_address_entries_count_as_blocked() {
        let output = r#"{"osds":[],"range_blocklist":{"cidr:10.0.1.0:0/24":"2058-09-03T04:13:20.1+0000"},"blocklist":{
            "10.0.0.1:0/0":"2058-09-03T04:13:20.1+0000","[fd00::1]:0/0":"2058-09-03 04:13:20",
            "10.0.0.2:0/0":"2027-01-01T00:30:00.0+0000","10.0.0.3:0/3271":"2058-09-03T04:13:20.1+0000",
            "10.0.0.4:6800/0":"2058-09-03T04:13:20.1+0000","10.0.0.5:0/0":"3600.000000"}}"#;
        let now = UtcTime::parse("2026-12-31T23:30:00").unwrap();
        let blocked = long_term_blocked(&parse_osd_map(output).unwrap().1, now);
        assert_eq!(texts(blocked), ["10.0.0.1", "fd00::1"]);
        assert_eq!(parse_osd_map(r#"{"osds":[]}"#), None);
    }

    #[test]
    fn ranges_and_short_lived_entries_are_listed_but_single_clients_are_not() {
        let output = r#"{"osds":[],"range_blocklist":{"cidr:10.0.1.0:0/24":"","cidr:[fd00::]:0/64":""},
            "blocklist":{"10.0.0.1:0/0":"","[fd01::1]:0/0":"","10.0.0.3:0/24":"","10.0.0.4:6800/0":""}}"#;
        let (_, blocklist) = parse_osd_map(output).unwrap();
        let ranges: Vec<String> = blocked_ranges(&blocklist).into_iter().collect();
        assert_eq!(
            ranges,
            ["10.0.0.1/32", "10.0.1.0/24", "fd00::/64", "fd01::1/128"]
        );
    }

    #[test]
    fn infinite_read_balance_does_not_hide_the_blocklist() {
        let output = r#"{"pools":[{"pool_name":":inf\":nan","read_balance":{"score_acting":inf,"score_stable":-inf,
            "optimal_score":nan,"raw_score_acting":-nan}}],"osds":[],"blocklist":{"10.0.0.1:0/0":""}}"#;
        assert_eq!(parse_osd_map(output).unwrap().1.len(), 1);
    }

    #[test]
    fn only_osds_that_are_up_count() {
        let osd = |up, ip| {
            format!(r#"{{"up":{up},"public_addrs":{{"addrvec":[{{"addr":"{ip}:6800"}}]}}}}"#)
        };
        let output = format!(
            r#"{{"osds":[{},{}],"blocklist":{{}}}}"#,
            osd(0, "10.0.0.1"),
            osd(1, "10.0.0.2")
        );
        assert_eq!(texts(parse_osd_map(&output).unwrap().0), ["10.0.0.2"]);
    }

    #[test]
    fn mds_addresses_are_parsed_in_several_formats() {
        let output = r#"[{"name":"a","addr":"10.0.0.1","addrs":"10.0.0.1:0/77"},{"name":"down"},
            {"addr":"[v2:10.0.0.2:6800/7,v1:10.0.0.3:6801/7]"},{"addr":"[v2:[fd00::2]:6800/7]"},{"addr":"fd00::3"}]"#;
        let expected = [
            "10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::2", "fd00::3",
        ];
        assert_eq!(texts(parse_mds_addresses(output).unwrap()), expected);
    }
}
