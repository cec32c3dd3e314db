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
    // Metal3 writes the driver and the transport, as in `redfish-virtualmedia+https`.
    let scheme = scheme.to_ascii_lowercase();
    let agent = match scheme.strip_suffix("+https").unwrap_or(&scheme) {
        "" => None,
        "ipmi" => Some("ipmi"),
        scheme if scheme == "http" || scheme.ends_with("+http") => return Err(Fault::PlainHttp),
        "https" => Some("redfish"),
        scheme if scheme.ends_with("redfish") || scheme.ends_with("-virtualmedia") => {
            Some("redfish")
        }
        _ => return Err(Fault::Malformed),
    };
    // Under an unknown scheme, the parser leaves the host and a default port as they are.
    let url = Url::parse(&format!("bmc://{rest}")).map_err(|_| Fault::Malformed)?;
    let path = url.path().trim_end_matches('/');
    let is_system = agent == Some("redfish") && path.contains("/Systems/");
    let is_root = path.is_empty() || (agent == Some("redfish") && path == "/redfish/v1");
    if !url.username().is_empty() || url.password().is_some() || !(is_system || is_root) {
        return Err(Fault::Malformed);
    }
    let host = url.host_str().ok_or(Fault::Malformed)?;
    let options = [
        ("ip", Some(host.trim_matches(['[', ']']).to_owned())),
        ("ipport", url.port().map(|port| port.to_string())),
        ("agent", agent.map(str::to_owned)),
        ("systems_uri", is_system.then(|| path.to_owned())),
    ];
    let options = options.into_iter();
    Ok(options
        .filter_map(|(name, value)| Some((name, value?)))
        .collect())
}
