//! Validates and normalises options that have constraints beyond their type.
//!
//! An option's declaration may name one of these functions as its `rule`. Each takes the option's text and the
//! directory against which relative paths are resolved. It returns the text to store, or a description of what was
//! expected. All share that signature, although only the database URL can contain a path.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;
use std::path::Path;

use crate::schema::spec::{InvalidValue, invalid, invalid_part};
use crate::types::connection::Connection;
use crate::types::storage_entries::is_unicast;
use crate::types::value::{items, without_brackets};

/// Maximum length of an interface name: the kernel's `IFNAMSIZ` minus the terminating NUL.
const INTERFACE_BYTES_MAX: usize = 15;

/// Validates a network interface name, which may be empty.
pub(crate) fn check_interface(text: &str, _base_dir: &Path) -> Result<String, InvalidValue> {
    let is_forbidden = |c: char| c.is_whitespace() || c == '/' || c.is_control();
    if text.len() > INTERFACE_BYTES_MAX || text.contains(is_forbidden) {
        return Err(invalid(format!(
            "a network interface name of at most {INTERFACE_BYTES_MAX} characters"
        )));
    }
    Ok(text.to_owned())
}

/// Validates source addresses: at most one IPv4 and one IPv6 address.
pub(crate) fn check_source_addresses(text: &str, _base_dir: &Path) -> Result<String, InvalidValue> {
    let expected = "at most one IPv4 and one IPv6 address, separated by a comma";
    let mut sources: Vec<IpAddr> = Vec::new();
    for item in items(text) {
        let Ok(address) = without_brackets(item).parse::<IpAddr>() else {
            return Err(invalid_part(item, expected));
        };
        let repeats_family = sources
            .iter()
            .any(|earlier| earlier.is_ipv4() == address.is_ipv4());
        if repeats_family || !is_unicast(&address) {
            return Err(invalid_part(item, expected));
        }
        sources.push(address);
    }
    Ok(text.to_owned())
}

/// Validates a database URL and resolves a relative path in it against `base_dir`.
pub(crate) fn check_database_url(text: &str, base_dir: &Path) -> Result<String, InvalidValue> {
    Connection::resolve_sqlite_path(text, base_dir).map_err(|error| invalid(error.to_string()))
}

/// Validates an OpenStack service URL, which may be empty, and removes trailing slashes.
pub(crate) fn check_http_url(text: &str, _base_dir: &Path) -> Result<String, InvalidValue> {
    let text = text.trim_end_matches('/');
    if text.is_empty() {
        return Ok(String::new());
    }
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let scheme = scheme.to_ascii_lowercase();
    let is_host_and_path = !rest.is_empty() && !rest.contains(['@', '?', '#', ' ']);
    if is_host_and_path && matches!(scheme.as_str(), "http" | "https") {
        Ok(format!("{scheme}://{rest}"))
    } else {
        Err(invalid("a URL such as http://controller:8041"))
    }
}

/// Validates Keystone's URL, which may be empty. A URL that ends in an API version, with or without the token path, is
/// changed to end in `/v3`. For example, `http://controller:5000/v2.0/tokens` becomes `http://controller:5000/v3`.
pub(crate) fn check_keystone_url(text: &str, base_dir: &Path) -> Result<String, InvalidValue> {
    let url = check_http_url(text, base_dir)
        .map_err(|_| invalid("a URL such as http://controller:5000/v3"))?;
    match strip_api_version(without_token_path(&url)) {
        Some(root) => Ok(format!("{root}/v3")),
        None => Ok(url),
    }
}

/// Removes the path of Keystone's token endpoint, which is `/auth/tokens` in API version 3 and `/tokens` in version 2.
fn without_token_path(url: &str) -> &str {
    url.strip_suffix("/auth/tokens")
        .or_else(|| url.strip_suffix("/tokens"))
        .unwrap_or(url)
}

/// Returns the part of a URL before its API version, or `None` if it does not end in one.
fn strip_api_version(url: &str) -> Option<&str> {
    let (root, last_segment) = url.rsplit_once('/')?;
    // In `http://v3`, the last segment is a host name and not an API version.
    let is_host_name = root.ends_with(":/");
    if is_host_name || !is_api_version(last_segment) {
        return None;
    }
    Some(root.trim_end_matches('/'))
}

/// Whether a path segment names version 2 or 3 of Keystone's API, as `v2.0` does.
fn is_api_version(segment: &str) -> bool {
    let number = segment.strip_prefix(['v', 'V']).unwrap_or_default();
    number.starts_with(['2', '3']) && number.chars().all(|c| c.is_ascii_digit() || c == '.')
}
