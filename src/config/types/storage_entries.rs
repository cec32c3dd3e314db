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

/// The default port of a scheme that has none. It is invalid, so an entry without a port is rejected.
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

/// Normalises `storage_server_address`. Pinged gateways are listed first, because a plain address after `ceph://` would
/// be read as a Ceph monitor when the result is parsed again.
pub(crate) fn normalise_servers(text: &str, _: &Path) -> Result<String, InvalidValue> {
    let mut names = Vec::new();
    let mut in_mon_host = false;
    for item in split_outside_brackets(text, |c| c == ',') {
        let has_scheme = item.contains("://");
        let continues_mon_host = in_mon_host && !has_scheme;
        if continues_mon_host || starts_mon_host(item) {
            in_mon_host = true;
            names.extend(parse_monitors(item)?);
        } else if has_scheme {
            in_mon_host = false;
            names.push(parse_service(item)?);
        } else {
            names.push(parse_gateway(item)?);
        }
    }
    let (gateways, services): (Vec<String>, Vec<String>) =
        names.into_iter().partition(|name| is_ping(name));
    Ok([gateways, services].concat().join(", "))
}

/// Returns the probe names of the servers of one kind, given as a `HOST[:PORT]` or as a `mon_host` value. An invalid
/// text has none.
pub fn services_of(kind: ProbeKind, text: &str) -> Vec<String> {
    let names =
        normalise_servers(&format!("{}{text}", kind.prefix()), Path::new("")).unwrap_or_default();
    let names = items(&names).filter(|name| ProbeKind::of(name) == kind);
    names.map(str::to_owned).collect()
}

/// Normalises `storage_paths`.
pub(crate) fn normalise_paths(text: &str, _: &Path) -> Result<String, InvalidValue> {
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
pub(crate) fn is_one_host(address: &IpAddr) -> bool {
    !address.is_unspecified() && !address.is_multicast()
}

/// Whether `host` can be probed: it is either not an IP address, or the address of a single host.
fn is_name_or_single_host(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) => is_one_host(&address),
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

/// Like `str::strip_prefix`, but ignores ASCII case.
fn without_prefix<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}

/// Fails with a specific message if an IPv6 address has a zone, as in `fe80::1%eth0`.
fn refuse_zone(item: &str) -> Result<(), InvalidValue> {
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
    refuse_zone(item)?;
    let expected = "IPv4 or IPv6 addresses, host names or services such as tcp://HOST:PORT, separated by commas";
    let host = host_in(item).filter(|host| is_name_or_single_host(host));
    host.ok_or_else(|| invalid_part(item, expected))
}

/// Parses an entry with a scheme into its probe name. For example, `nfs://filer` becomes `nfs://filer:2049`.
fn parse_service(item: &str) -> Result<String, InvalidValue> {
    // Strip any credentials, so that the error message cannot reveal a password.
    let shown = item.rsplit_once('@').map_or(item, |(_, rest)| rest);
    refuse_zone(shown)?;
    let scheme = SCHEMES.into_iter().find_map(|(kind, default_port)| {
        let address = without_prefix(item, kind.prefix())?;
        Some((kind, default_port, address))
    });
    let Some((kind, default_port, address)) = scheme else {
        let expected = "one of the schemes tcp://, ceph://, nfs:// and iscsi://";
        return Err(invalid_part(shown, expected));
    };
    probe_name(kind, address.trim_end_matches('/'), default_port).ok_or_else(|| {
        let port = if default_port == NO_DEFAULT_PORT {
            ":PORT"
        } else {
            "[:PORT]"
        };
        let expected = format!(
            "{}HOST{port} without a user or path, IPv6 in brackets, and commas between entries",
            kind.prefix()
        );
        invalid_part(shown, expected)
    })
}

/// Builds `SCHEME://HOST:PORT` from `HOST[:PORT]`. Returns `None` if the address is invalid or not a single host's.
fn probe_name(kind: ProbeKind, address: &str, default_port: u16) -> Option<String> {
    let (host, port) =
        parse_host_port(address, default_port).filter(|(host, _)| is_name_or_single_host(host))?;
    Some(format!("{}{}", kind.prefix(), join_host_port(&host, port)))
}

/// Whether an item starts a Ceph `mon_host` list. Addresses with a `v1:` or `v2:` prefix are recognised without the
/// `ceph://` scheme.
fn starts_mon_host(item: &str) -> bool {
    let mut starts = [ProbeKind::Ceph.prefix(), "[v2:", "[v1:", "v2:", "v1:"].into_iter();
    starts.any(|start| without_prefix(item, start).is_some())
}

/// Returns the probe name of each monitor in a part of a `mon_host` value.
fn parse_monitors(item: &str) -> Result<Vec<String>, InvalidValue> {
    let expected = "Ceph monitors as in mon_host, such as ceph://10.0.0.1 or \
        ceph://[v2:10.0.0.1:3300,v1:10.0.0.1:6789]";
    let words = split_outside_brackets(item, |c| c == ';' || c.is_whitespace())
        .map(|word| without_prefix(word, ProbeKind::Ceph.prefix()).unwrap_or(word))
        .map(|word| word.trim_matches(['"', '\'']))
        .filter(|word| !word.is_empty());
    let names: Vec<String> = words
        .map(|word| parse_monitor(word).ok_or_else(|| invalid_part(word, expected)))
        .collect::<Result<_, _>>()?;
    if names.is_empty() {
        Err(invalid(expected))
    } else {
        Ok(names)
    }
}

/// Parses a monitor given as one address or as a bracketed list, such as `[v2:HOST:3300,v1:HOST:6789]`. The address
/// for msgr2, the newer of Ceph's two protocols, is preferred.
fn parse_monitor(word: &str) -> Option<String> {
    if let Some(name) = parse_monitor_address(word) {
        return Some(name);
    }
    let vector = word.strip_prefix('[')?.strip_suffix(']')?;
    let addresses: Vec<&str> = split_outside_brackets(vector, |c| c == ',').collect();
    // Only one of the addresses is probed, but all must be valid.
    let are_all_valid = addresses
        .iter()
        .all(|address| parse_monitor_address(address).is_some());
    if !are_all_valid {
        return None;
    }
    let msgr2_address = addresses
        .iter()
        .find(|address| without_prefix(address, "v2:").is_some());
    parse_monitor_address(msgr2_address.or(addresses.first())?)
}

/// Parses one monitor address of the form `[TYPE:]HOST[:PORT][/NONCE]`.
fn parse_monitor_address(text: &str) -> Option<String> {
    let types = [
        ("v1:", CEPH_V1_PORT),
        ("v2:", CEPH_V2_PORT),
        ("any:", CEPH_V2_PORT),
    ];
    let typed = types
        .into_iter()
        .find_map(|(prefix, port)| Some((without_prefix(text, prefix)?, port)));
    let (text, port) = typed.unwrap_or((text, CEPH_V2_PORT));
    let (address, nonce) = text.split_once('/').unwrap_or((text, ""));
    let name = probe_name(ProbeKind::Ceph, address, port)?;
    nonce.chars().all(|c| c.is_ascii_digit()).then_some(name)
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
