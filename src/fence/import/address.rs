//! Splits the spellings of a BMC's address into a fence agent's options.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::Url;

/// Why an address cannot be used.
pub(super) enum Fault {
    Malformed,
    Network,
    PlainHttp,
}

/// Splits an address, `ADDRESS/PREFIX`, `ADDRESS:PORT` or URL.
pub(super) fn split(text: &str) -> Result<Vec<(&'static str, String)>, Fault> {
    if text.parse::<IpAddr>().is_ok() || !text.contains([':', '/']) {
        return Ok(vec![("ip", text.to_owned())]);
    }
    if let Ok(net) = text.parse::<IpNet>() {
        // In the two smallest subnets, such as /31 and /32, the first address belongs to a host.
        let is_network = net.addr() == net.network() && net.prefix_len() + 1 < net.max_prefix_len();
        // The text is passed on as it is, because this parser accepts leading zeros.
        let address = text.split('/').next().unwrap_or_default();
        return if is_network {
            Err(Fault::Network)
        } else {
            Ok(vec![("ip", address.to_owned())])
        };
    }
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let agent = agent_of_scheme(scheme)?;
    // Under an unknown scheme, the parser leaves the host and a default port as they are.
    let url = Url::parse(&format!("bmc://{rest}")).map_err(|_| Fault::Malformed)?;
    let path = url.path().trim_end_matches('/');
    let is_system = agent == Some("redfish") && path.contains("/Systems/");
    let is_root = path.is_empty() || (agent == Some("redfish") && path == "/redfish/v1");
    let has_login = !url.username().is_empty() || url.password().is_some();
    let is_known_path = is_system || is_root;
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
