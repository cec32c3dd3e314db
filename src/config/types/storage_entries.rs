//! Parses `storage_server_address` and `storage_paths` into the names under which their probes are reported.
//!
//! Pure: no I/O and no clock.
//!
//! `storage_server_address` is a comma-separated list with three kinds of entries:
//!
//! | Entry | Example | Probe name |
//! |-|-|-|
//! | a gateway, which is pinged | `10.0.0.1` | `10.0.0.1` |
//! | a service, which is connected to | `nfs://filer` | `nfs://filer:2049` |
//! | Ceph monitors, as in Ceph's `mon_host` | `ceph://10.0.0.2` | `ceph://10.0.0.2:3300` |
//!
//! Ceph's `mon_host` value itself contains commas, so `ceph://` applies to all following addresses up to the next
//! scheme. The `mon_host` syntax is the one that Ceph's `parse_ip_port_vec` and `entity_addrvec_t::parse` accept.

use std::net::{IpAddr, Ipv6Addr};
use std::path::{Component, Path};

use ha_model::storage_probe::{CEPH_V1_PORT, CEPH_V2_PORT, ProbeKind, is_ping};

use super::connection::{host_in, join_host_port, parse_host_port};
use super::value::items;
use crate::schema::spec::{InvalidValue, invalid, invalid_part};

/// Stands in as the default port of `tcp://`. `parse_host_port` rejects port 0, so such an entry must give a port.
const NO_DEFAULT_PORT: u16 = 0;

/// The supported schemes and their default ports.
const SCHEMES: [(ProbeKind, u16); 4] = [
    (ProbeKind::Tcp, NO_DEFAULT_PORT),
    (ProbeKind::Ceph, CEPH_V2_PORT),
    (ProbeKind::Nfs, 2049),
    (ProbeKind::Iscsi, 3260),
];

/// Maximum length of a `storage_paths` entry. The path and the host name together must fit in a resource ID of 255
/// characters.
const PATH_BYTES_MAX: usize = 160;

/// The prefixes that name a protocol version in a Ceph monitor's address, each with its default port.
const CEPH_PROTOCOLS: [(&str, u16); 3] = [
    ("v1:", CEPH_V1_PORT),
    ("v2:", CEPH_V2_PORT),
    ("any:", CEPH_V2_PORT),
];

/// The kind of one comma-separated entry of `storage_server_address`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntryKind {
    Gateway,
    Service,
    CephMonitors,
}

/// Rewrites `storage_server_address` as a comma-separated list of probe names.
///
/// Every option validator is passed a directory for resolving relative paths. This option has no paths.
pub(crate) fn normalise_servers(text: &str, _base_dir: &Path) -> Result<String, InvalidValue> {
    let names = parse_server_list(text)?;
    // The result is parsed again later. Gateways go first, because after a `ceph://` they would be read as monitors.
    let (gateways, services): (Vec<String>, Vec<String>) =
        names.into_iter().partition(|name| is_ping(name));
    Ok([gateways, services].concat().join(", "))
}

/// Returns the probe names for an address without a scheme: a `HOST[:PORT]`, or Ceph's `mon_host` value. For example,
/// `filer` of the kind NFS gives `nfs://filer:2049`. The result is empty if the text is invalid.
pub fn services_of(kind: ProbeKind, text: &str) -> Vec<String> {
    let with_scheme = format!("{}{text}", kind.prefix());
    let mut names = parse_server_list(&with_scheme).unwrap_or_default();
    // Entries after a comma in `text` may be of other kinds.
    names.retain(|name| ProbeKind::of(name) == kind);
    names
}

/// Parses a list in the syntax of `storage_server_address` into probe names, in the order given.
fn parse_server_list(text: &str) -> Result<Vec<String>, InvalidValue> {
    let mut names = Vec::new();
    let mut previous_kind = None;
    for item in split_outside_brackets(text, |c| c == ',') {
        let kind = classify_entry(item, previous_kind);
        match kind {
            EntryKind::Gateway => names.push(parse_gateway(item)?),
            EntryKind::Service => names.push(parse_service(item)?),
            EntryKind::CephMonitors => names.extend(parse_mon_host_entry(item)?),
        }
        previous_kind = Some(kind);
    }
    Ok(names)
}

fn classify_entry(item: &str, previous_kind: Option<EntryKind>) -> EntryKind {
    if has_ceph_prefix(item) {
        EntryKind::CephMonitors
    } else if item.contains("://") {
        EntryKind::Service
    } else if previous_kind == Some(EntryKind::CephMonitors) {
        // In `ceph://10.0.0.2, 10.0.0.3`, the second address is a monitor too.
        EntryKind::CephMonitors
    } else {
        EntryKind::Gateway
    }
}

/// Validates `storage_paths` and removes duplicates. Relative paths are rejected, so the base directory is not needed.
pub(crate) fn normalise_paths(text: &str, _base_dir: &Path) -> Result<String, InvalidValue> {
    let mut paths: Vec<&str> = Vec::new();
    for item in items(text) {
        let path = Path::new(item);
        if !is_plain_absolute_path(item) {
            let expected = "absolute paths of files or block devices, separated by commas";
            return Err(invalid_part(item, expected));
        }
        if item.len() > PATH_BYTES_MAX {
            let expected = format!("a path of at most {PATH_BYTES_MAX} bytes; use a symbolic link");
            return Err(invalid_part(item, expected));
        }
        if !paths.iter().any(|other| Path::new(other) == path) {
            paths.push(item);
        }
    }
    Ok(paths.join(", "))
}

/// Whether `text` is one absolute path, without `..`, control characters or a trailing slash.
fn is_plain_absolute_path(text: &str) -> bool {
    let path = Path::new(text);
    // `/a /b` is probably two paths without the comma between them.
    let lacks_comma = text.contains(" /");
    let has_parent_component = path.components().any(|part| part == Component::ParentDir);
    let is_malformed = lacks_comma
        || has_parent_component
        || text.ends_with('/')
        || text.contains(char::is_control);
    path.is_absolute() && !is_malformed
}

/// Whether an address identifies a single host: it is neither unspecified nor multicast.
pub(crate) fn is_unicast(address: &IpAddr) -> bool {
    !address.is_unspecified() && !address.is_multicast()
}

/// Whether `host` can be probed: it is either not an IP address, or the address of a single host.
fn is_name_or_unicast(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) => is_unicast(&address),
        Err(_) => true,
    }
}

/// Splits at separators outside brackets, trims each part and drops empty ones.
fn split_outside_brackets(
    text: &str,
    is_separator: fn(char) -> bool,
) -> impl Iterator<Item = &str> {
    let mut depth = 0_usize;
    let parts = text.split(move |c| {
        match c {
            '[' => depth += 1,
            ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && is_separator(c)
    });
    parts.map(str::trim).filter(|part| !part.is_empty())
}

fn strip_prefix_ignoring_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Fails with a specific message if an IPv6 address has a zone, as in `fe80::1%eth0`.
fn reject_ipv6_zone(item: &str) -> Result<(), InvalidValue> {
    let Some((before_zone, _)) = item.split_once('%') else {
        return Ok(());
    };
    // The address may follow a scheme or an opening bracket.
    let address = before_zone.rsplit(['[', '/']).next().unwrap_or_default();
    if address.parse::<Ipv6Addr>().is_ok() {
        return Err(invalid_part(
            item,
            "an address without a zone; for a link-local gateway, name its interface in storage_interface",
        ));
    }
    Ok(())
}

/// Parses an entry without a scheme, which is the address or name of a gateway to ping.
fn parse_gateway(item: &str) -> Result<String, InvalidValue> {
    reject_ipv6_zone(item)?;
    let expected = "IPv4 or IPv6 addresses, host names or services such as tcp://HOST:PORT, separated by commas";
    let host = host_in(item).filter(|host| is_name_or_unicast(host));
    host.ok_or_else(|| invalid_part(item, expected))
}

/// Parses an entry with a scheme into its probe name. For example, `nfs://filer` becomes `nfs://filer:2049`.
fn parse_service(item: &str) -> Result<String, InvalidValue> {
    // Strip any credentials, so that the error message cannot reveal a password.
    let shown = item.rsplit_once('@').map_or(item, |(_, rest)| rest);
    reject_ipv6_zone(shown)?;
    for (kind, default_port) in SCHEMES {
        if let Some(address) = strip_prefix_ignoring_case(item, kind.prefix()) {
            let name = probe_name(kind, address.trim_end_matches('/'), default_port);
            return name.ok_or_else(|| invalid_part(shown, expected_syntax(kind, default_port)));
        }
    }
    let expected = "one of the schemes tcp://, ceph://, nfs:// and iscsi://";
    Err(invalid_part(shown, expected))
}

/// Describes a valid service entry of this kind, for an error message.
fn expected_syntax(kind: ProbeKind, default_port: u16) -> String {
    let port = if default_port == NO_DEFAULT_PORT {
        ":PORT"
    } else {
        "[:PORT]"
    };
    format!(
        "{}HOST{port} without a user or path, IPv6 in brackets, and commas between entries",
        kind.prefix()
    )
}

/// Builds `SCHEME://HOST:PORT` from `HOST[:PORT]`. Returns `None` if the address is invalid or not a single host's.
fn probe_name(kind: ProbeKind, address: &str, default_port: u16) -> Option<String> {
    let (host, port) = parse_host_port(address, default_port)?;
    if !is_name_or_unicast(&host) {
        return None;
    }
    Some(format!("{}{}", kind.prefix(), join_host_port(&host, port)))
}

/// Whether an entry starts with `ceph://`, or with a Ceph protocol version, which needs no scheme.
fn has_ceph_prefix(item: &str) -> bool {
    [ProbeKind::Ceph.prefix(), "[v2:", "[v1:", "v2:", "v1:"]
        .into_iter()
        .any(|prefix| strip_prefix_ignoring_case(item, prefix).is_some())
}

/// Returns the probe name of each Ceph monitor in an entry. Ceph also separates monitors by semicolons and spaces, so
/// one entry may hold several, as in `ceph://10.0.0.2;10.0.0.3`.
fn parse_mon_host_entry(item: &str) -> Result<Vec<String>, InvalidValue> {
    let expected = "Ceph monitors as in mon_host, such as ceph://10.0.0.1 or \
        ceph://[v2:10.0.0.1:3300,v1:10.0.0.1:6789]";
    let mut names = Vec::new();
    for word in split_outside_brackets(item, |c| c == ';' || c.is_whitespace()) {
        let without_scheme =
            strip_prefix_ignoring_case(word, ProbeKind::Ceph.prefix()).unwrap_or(word);
        let monitor = without_scheme.trim_matches(['"', '\'']);
        if monitor.is_empty() {
            continue;
        }
        match parse_ceph_address(monitor).or_else(|| choose_from_address_vector(monitor)) {
            Some(name) => names.push(name),
            None => return Err(invalid_part(monitor, expected)),
        }
    }
    if names.is_empty() {
        return Err(invalid(expected));
    }
    Ok(names)
}

/// Parses the alternative addresses of one monitor, such as `[v2:HOST:3300,v1:HOST:6789]`, and returns the probe name
/// for the `v2:` address, or else for the first. Returns `None` if any of them is invalid.
fn choose_from_address_vector(text: &str) -> Option<String> {
    let inside_brackets = text.strip_prefix('[')?.strip_suffix(']')?;
    let addresses: Vec<&str> = split_outside_brackets(inside_brackets, |c| c == ',').collect();
    let are_all_valid = addresses
        .iter()
        .all(|address| parse_ceph_address(address).is_some());
    if !are_all_valid {
        return None;
    }
    let v2_address = addresses
        .iter()
        .find(|address| strip_prefix_ignoring_case(address, "v2:").is_some());
    let chosen = v2_address.or(addresses.first())?;
    parse_ceph_address(chosen)
}

/// Parses `[PROTOCOL:]HOST[:PORT][/NONCE]` into a probe name. The nonce is a number that Ceph appends to addresses, as
/// in `v2:10.0.0.2:3300/0`. It is dropped.
fn parse_ceph_address(text: &str) -> Option<String> {
    let (without_protocol, default_port) = strip_ceph_protocol(text);
    let (address, nonce) = without_protocol
        .split_once('/')
        .unwrap_or((without_protocol, ""));
    if !nonce.chars().all(|c| c.is_ascii_digit()) {
        return None;
    }
    probe_name(ProbeKind::Ceph, address, default_port)
}

/// Returns an address without its protocol prefix, and that protocol's default port. No prefix means `v2:`.
fn strip_ceph_protocol(text: &str) -> (&str, u16) {
    for (prefix, default_port) in CEPH_PROTOCOLS {
        if let Some(address) = strip_prefix_ignoring_case(text, prefix) {
            return (address, default_port);
        }
    }
    (text, CEPH_V2_PORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<String, String> {
        normalise_servers(text, Path::new("")).map_err(|invalid| invalid.found.unwrap_or_default())
    }

    #[test]
    fn a_zone_is_named_as_the_cause_of_a_refusal() {
        for text in ["fe80::1%st0", "[fe80::1%2]", "nfs://[fe80::1%st0]:2049"] {
            let refusal = normalise_servers(text, Path::new("")).unwrap_err().expected;
            assert!(refusal.contains("without a zone"), "{refusal}");
        }
    }

    #[test]
    fn service_urls_are_normalised() {
        for (text, expected) in [
            ("NFS://Filer/", "nfs://Filer:2049"),
            ("iscsi://fd00::0:1", "iscsi://[fd00::1]:3260"),
            ("tcp://[FD00::1]:24007", "tcp://[fd00::1]:24007"),
            ("nfs://10.0.0.1:20490, gw", "gw, nfs://10.0.0.1:20490"),
            (
                "gw, ceph://a, b, nfs://c, d",
                "gw, d, ceph://a:3300, ceph://b:3300, nfs://c:2049",
            ),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(expected), "{text}");
            assert_eq!(parsed(expected).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn ceph_mon_host_values_are_accepted_verbatim() {
        let both = "ceph://10.0.0.1:3300, ceph://10.0.0.2:3300";
        for text in [
            "ceph://[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0] [v2:10.0.0.2:3300/0,v1:10.0.0.2:6789/0]",
            "ceph://[v1:10.0.0.1:6789,v2:10.0.0.1:3300],[v2:10.0.0.2:3300, v1:10.0.0.2:6789]",
            "[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0]\n[v2:10.0.0.2:3300/0]",
            "ceph://10.0.0.1,10.0.0.2",
            "ceph:// 10.0.0.1 10.0.0.2",
            "ceph://10.0.0.1; 10.0.0.2;",
            "ceph://\"10.0.0.1, 10.0.0.2\"",
            "ceph://10.0.0.1 ceph://any:10.0.0.2",
            "v2:10.0.0.1:3300/0,v2:10.0.0.2",
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(both), "{text}");
        }
        for (text, expected) in [
            (
                "ceph://[v2:[fd00::1]:3300/0,v1:[fd00::1]:6789/0] [fd00::2] [fd00::3]:6789,fd00::4",
                "ceph://[fd00::1]:3300, ceph://[fd00::2]:3300, ceph://[fd00::3]:6789, ceph://[fd00::4]:3300",
            ),
            (
                "ceph://v1:10.0.0.1 mon-b.example:6789",
                "ceph://10.0.0.1:6789, ceph://mon-b.example:6789",
            ),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_quote_the_invalid_entry_without_its_password() {
        for (text, found) in [
            ("gw, tcp://10.0.0.1", "tcp://10.0.0.1"),
            ("http://10.0.0.1", "http://10.0.0.1"),
            ("nfs://filer:/export", "nfs://filer:/export"),
            ("nfs://0.0.0.0", "nfs://0.0.0.0"),
            ("nfs://a nfs://b", "nfs://a nfs://b"),
            ("iscsi://user%secret@target", "target"),
            ("ceph://10.0.0.1 10.0.0.300", "10.0.0.300"),
            ("ceph://10.0.0.1/24x", "10.0.0.1/24x"),
            ("ceph://[v2:10.0.0.1:3300", "[v2:10.0.0.1:3300"),
            ("ceph://[v2:10.0.0.1,v1:]", "[v2:10.0.0.1,v1:]"),
            ("ceph://", ""),
        ] {
            assert_eq!(parsed(text), Err(found.to_owned()), "{text}");
        }
    }

    #[test]
    fn storage_paths_must_be_absolute_and_are_deduplicated() {
        let parsed = |text: &str| normalise_paths(text, Path::new("/etc")).ok();
        assert_eq!(
            parsed("/mnt/a b,\n/dev/mapper/x, /mnt//a b").as_deref(),
            Some("/mnt/a b, /dev/mapper/x")
        );
        let long = format!("/{}", "x".repeat(PATH_BYTES_MAX));
        assert!(parsed(&long[..PATH_BYTES_MAX]).is_some());
        for text in ["probe", "/mnt/", "/mnt/../x", "/a /b", "/a\n/b", &long] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
