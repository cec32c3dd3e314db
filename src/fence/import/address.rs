//! Splits the spellings of a BMC's address into a fence agent's options.
//!
//! For example, `https://bmc-1:8443` becomes `ip=bmc-1`, `ipport=8443` and `agent=redfish`.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::Url;

/// Why an address cannot be used.
pub(super) enum Fault {
    Malformed,
    /// The address denotes a whole subnet, as `10.0.0.0/24` does.
    Network,
    /// The URL uses HTTP without TLS.
    PlainHttp,
}

/// The names and values of a fence agent's options.
type Options = Vec<(&'static str, String)>;

/// Splits an address, `ADDRESS/PREFIX`, `ADDRESS:PORT` or URL.
pub(super) fn split(text: &str) -> Result<Options, Fault> {
    let is_bare_address = text.parse::<IpAddr>().is_ok() || !text.contains([':', '/']);
    if is_bare_address {
        return Ok(vec![("ip", text.to_owned())]);
    }
    if let Ok(net) = text.parse::<IpNet>() {
        // In the two smallest subnets, such as /31 and /32, the first address belongs to a host.
        let host_bits = net.max_prefix_len() - net.prefix_len();
        let is_network = net.addr() == net.network() && host_bits > 1;
        if is_network {
            return Err(Fault::Network);
        }
        // Take the address from the text, because this parser would hide leading zeros from the later validation.
        let address = text.split('/').next().unwrap_or_default();
        return Ok(vec![("ip", address.to_owned())]);
    }
    split_url(text)
}

/// Splits a URL, whose scheme may be missing.
fn split_url(text: &str) -> Result<Options, Fault> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let agent = agent_of_scheme(scheme)?;
    // Parse it under a made-up scheme. Under `https`, the parser would rewrite the host and drop the port 443.
    let url = Url::parse(&format!("bmc://{rest}")).map_err(|_| Fault::Malformed)?;
    let path = url.path().trim_end_matches('/');
    let is_redfish = agent == Some("redfish");
    // Only a Redfish URL may have a path: that of one system, or the service's root.
    let is_system = is_redfish && path.contains("/Systems/");
    let is_service_root = is_redfish && path == "/redfish/v1";
    let is_known_path = path.is_empty() || is_system || is_service_root;
    let has_login = !url.username().is_empty() || url.password().is_some();
    if has_login || !is_known_path {
        return Err(Fault::Malformed);
    }
    let host = url.host_str().ok_or(Fault::Malformed)?;
    let mut options = vec![("ip", host.trim_matches(['[', ']']).to_owned())];
    if let Some(port) = url.port() {
        options.push(("ipport", port.to_string()));
    }
    if let Some(agent) = agent {
        options.push(("agent", agent.to_owned()));
    }
    if is_system {
        options.push(("systems_uri", path.to_owned()));
    }
    Ok(options)
}

/// The agent that a URL's scheme implies; None if the scheme is empty.
fn agent_of_scheme(scheme: &str) -> Result<Option<&'static str>, Fault> {
    let scheme = scheme.to_ascii_lowercase();
    // Metal3 writes the driver and the transport, as in `redfish-virtualmedia+https`.
    match scheme.strip_suffix("+https").unwrap_or(&scheme) {
        "" => Ok(None),
        "ipmi" => Ok(Some("ipmi")),
        "https" => Ok(Some("redfish")),
        scheme if scheme == "http" || scheme.ends_with("+http") => Err(Fault::PlainHttp),
        scheme if scheme.ends_with("redfish") || scheme.ends_with("-virtualmedia") => {
            Ok(Some("redfish"))
        }
        _ => Err(Fault::Malformed),
    }
}
