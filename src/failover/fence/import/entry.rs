//! Validates one entry of any source, and turns it into a fence device.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::IpAddr;

use reqwest::Url;

use crate::failover::fence::device::Device;
use crate::failover::fence::options::{canonical_name, validate};
use crate::model::{Secret, is_host_name};

/// Options that are dropped. They are Pacemaker's own, or choose an action or a delay, which the decider does.
const DROPPED: [&str; 7] = [
    "action",
    "delay",
    "method",
    "priority",
    "provides",
    "plug",
    "port_as_ip",
];

/// A device as its source describes it.
pub(super) struct Entry {
    pub(super) line: usize,
    pub(super) host: Option<String>,
    /// The fence agent's options, and `agent`. The value of `ip` may also be `ADDRESS:PORT` or a URL.
    pub(super) options: Vec<(String, String)>,
    /// Whether IPMI 2.0 is the default. In sources that configure fence agents, the agent's own default applies.
    pub(super) is_lanplus: bool,
}

/// A valid IPMI or Redfish device.
pub(super) struct Bmc {
    pub(super) host: Option<String>,
    pub(super) device: Device,
}

/// Why an entry is not imported. The text never quotes a secret.
pub(super) enum Rejection {
    /// The entry is left out, and the import continues.
    Unsupported(String),
    /// The import fails.
    Invalid(String),
}

type Options = BTreeMap<String, String>;

impl Entry {
    /// The host name, if it is safe to quote. In a table with shifted columns it could be a password.
    pub(super) fn valid_host(&self) -> Option<String> {
        self.host.clone().filter(|name| is_host_name(name))
    }

    pub(super) fn into_bmc(self, defaults: &[(String, String)]) -> Result<Bmc, Rejection> {
        let invalid = |text: &str| Rejection::Invalid(text.to_owned());
        let mut options = canonical(&self.options)?;
        if let Some(address) = options.remove("ip") {
            for (name, value) in split_address(&address)? {
                options.entry(name.to_owned()).or_insert(value);
            }
        }
        for (name, value) in canonical(defaults)? {
            options.entry(name).or_insert(value);
        }
        let agent = options.remove("agent").unwrap_or_default();
        let agent = match agent.to_ascii_lowercase().as_str() {
            "" | "ipmi" | "ipmitool" => "fence_ipmilan".to_owned(),
            "redfish" => "fence_redfish".to_owned(),
            other => other.to_owned(),
        };
        let mut device = Device {
            line: self.line,
            agent,
            options: BTreeMap::new(),
        };
        if device.agent.contains('/') || !(device.is_ipmi() || device.is_redfish()) {
            let reason = "not an IPMI or Redfish device; add it by hand if it cuts the power";
            return Err(Rejection::Unsupported(reason.to_owned()));
        }
        if self.host != self.valid_host() {
            return Err(invalid("invalid host name"));
        }
        // A default for one protocol must not reach the other protocol's agent.
        match device.is_ipmi() {
            true => options.retain(|name, _| !name.starts_with("ssl") && !name.ends_with("_uri")),
            false => {
                options
                    .retain(|name, _| !["cipher", "lanplus", "privlvl"].contains(&name.as_str()));
            }
        }
        if self.is_lanplus && device.is_ipmi() {
            options
                .entry("lanplus".to_owned())
                .or_insert("true".to_owned());
        }
        for (name, flag) in [("username", "--username"), ("password", "--password-file")] {
            if !options.contains_key(name) {
                return Err(Rejection::Invalid(format!(
                    "no {name}; add it or use {flag}"
                )));
            }
        }
        if options.contains_key("password_file") || options.contains_key("template") {
            return Err(invalid(
                "password_file and template are not options of a fence agent",
            ));
        }
        for (name, value) in options {
            validate(&name, &value).map_err(Rejection::Invalid)?;
            device.options.insert(name, Secret::new(value));
        }
        match device.problems().into_iter().next() {
            Some(problem) => Err(Rejection::Invalid(problem)),
            None => Ok(Bmc {
                host: self.host,
                device,
            }),
        }
    }
}

/// The non-empty options under their current names, without the dropped ones.
fn canonical(given: &[(String, String)]) -> Result<Options, Rejection> {
    let mut options = Options::new();
    for (name, value) in given.iter().filter(|(_, value)| !value.is_empty()) {
        let name =
            canonical_name(name).filter(|it| it.starts_with(|c: char| c.is_ascii_alphabetic()));
        let name = name.ok_or_else(|| Rejection::Invalid("invalid option name".to_owned()))?;
        if !name.starts_with("pcmk_") && !DROPPED.contains(&name.as_str()) {
            let value = if name == "password" {
                value
            } else {
                value.trim()
            };
            options.insert(name, value.to_owned());
        }
    }
    Ok(options)
}

/// Splits an address, `ADDRESS:PORT` or URL into options.
fn split_address(text: &str) -> Result<Vec<(&'static str, String)>, Rejection> {
    if text.parse::<IpAddr>().is_ok() || !text.contains([':', '/']) {
        return Ok(vec![("ip", text.to_owned())]);
    }
    let invalid = || {
        Rejection::Invalid(
            "the address must be a name, an IP address, ADDRESS:PORT or a URL".to_owned(),
        )
    };
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let agent = match scheme.to_ascii_lowercase().as_str() {
        "" => None,
        "ipmi" => Some("ipmi"),
        "https" | "redfish" => Some("redfish"),
        "http" => {
            return Err(Rejection::Unsupported(
                "fence_redfish needs HTTPS".to_owned(),
            ));
        }
        _ => return Err(invalid()),
    };
    // Under an unknown scheme, the parser leaves the host and a default port as they are.
    let url = Url::parse(&format!("bmc://{rest}")).map_err(|_| invalid())?;
    let path = url.path().trim_end_matches('/');
    let is_system = agent == Some("redfish") && path.contains("/Systems/");
    let is_root = path.is_empty() || (agent == Some("redfish") && path == "/redfish/v1");
    if !url.username().is_empty() || url.password().is_some() || !(is_system || is_root) {
        return Err(invalid());
    }
    let host = url.host_str().ok_or_else(invalid)?.trim_matches(['[', ']']);
    let options = [
        ("ip", Some(host.to_owned())),
        ("ipport", url.port().map(|port| port.to_string())),
        ("agent", agent.map(str::to_owned)),
        ("systems_uri", is_system.then(|| path.to_owned())),
    ];
    Ok(options
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect())
}
