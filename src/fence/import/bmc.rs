//! Validates one entry of any source, and turns it into a fence device.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{Secret, is_host_name};

use super::address::{self, Fault};
use super::entry::{Entry, Setting, ignored};
use crate::device::Device;
use crate::options::{boolean, canonical_name, validate};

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

/// The options of `fence_ipmilan` that `fence_redfish` lacks.
const IPMI_OPTIONS: [&str; 5] = ["cipher", "hexadecimal_kg", "lanplus", "privlvl", "target"];

/// Keys of the devices file that no fence agent has.
const RESERVED: [&str; 3] = ["password_file", "template", "ceph"];

/// The highest cipher suite that ipmitool implements.
const LAST_CIPHER: u8 = 17;

/// The address on the IPMB that ipmitool uses for itself unless it is given another.
const LOCAL_ADDRESS: u8 = 0x20;

/// A valid IPMI or Redfish device.
pub(super) struct Bmc {
    pub(super) host: Option<String>,
    pub(super) level: Option<usize>,
    pub(super) device: Device,
}

/// A device, with how it was read.
pub(super) struct Accepted<'a> {
    pub(super) bmc: Bmc,
    /// Each option with the column, key or flag that gave it.
    pub(super) taken: Vec<(String, &'a str)>,
    pub(super) notes: Vec<String>,
}

/// Why an entry is not imported. The text never quotes a secret.
pub(super) enum Rejection {
    /// The entry is left out, and the import continues.
    Unsupported(String),
    /// The import fails.
    Invalid(String),
}

/// An option's value, and the column, key or flag that gave it.
struct Given<'a> {
    key: &'a str,
    value: String,
}

/// A device whose options are being collected.
struct Draft<'a> {
    options: BTreeMap<String, Given<'a>>,
    withheld: Vec<(String, String)>,
    notes: Vec<String>,
}

/// The host name, if it is safe to quote. In a table with shifted columns it could be a password.
pub(super) fn valid_host(entry: &Entry<'_>) -> Option<String> {
    let name = entry.get("host").map(str::trim);
    name.filter(|it| is_host_name(it)).map(str::to_owned)
}

/// Validates an entry. `defaults` are options for an entry that lacks them.
pub(super) fn accept<'a>(
    entry: Entry<'a>,
    defaults: &[Setting<'a>],
) -> Result<Accepted<'a>, Rejection> {
    let host = valid_host(&entry);
    if let Some(reason) = entry.skipped {
        return Err(Rejection::Unsupported(reason));
    }
    // Nothing else is checked in a device that is left out anyway.
    entry
        .get("agent")
        .map(|it| device(entry.line, it))
        .transpose()?;
    let withheld = entry.withheld.into_iter();
    let mut draft = Draft {
        options: BTreeMap::new(),
        withheld: withheld.map(|(name, why)| (name.to_owned(), why)).collect(),
        notes: entry.notes,
    };
    for setting in &entry.settings {
        draft.add(setting)?;
    }
    draft.split_address()?;
    draft.add_defaults(defaults)?;
    let mut device = device(entry.line, draft.value("agent").unwrap_or_default())?;
    if draft.value("host").is_some() && host.is_none() {
        return Err(invalid(
            "invalid host name; write it in ASCII, as the host's agent reports it",
        ));
    }
    draft.keep_protocol(device.is_ipmi());
    draft.bridge()?;
    if entry.is_lanplus && device.is_ipmi() {
        let (key, value) = ("", "true".to_owned());
        draft
            .options
            .entry("lanplus".to_owned())
            .or_insert(Given { key, value });
    }
    draft.require()?;
    let mut taken = Vec::new();
    for (name, Given { key, value }) in draft.options {
        if !matches!(&*name, "host" | "agent") {
            check(&name, &value).map_err(|why| match key {
                _ if key.is_empty() || key == name => invalid(why),
                _ => invalid(format!("{why} (taken from {key})")),
            })?;
            if !value.is_ascii() {
                draft
                    .notes
                    .push(format!("the {name} is not ASCII, which many BMCs require"));
            }
            device.options.insert(name.clone(), Secret::new(value));
        }
        taken.extend((!key.is_empty()).then_some((name, key)));
    }
    if host.is_none() {
        draft
            .notes
            .push("found no host name, so the BMC is matched by its system UUID".to_owned());
    }
    if let Some(problem) = device.problems().into_iter().next() {
        return Err(Rejection::Invalid(problem));
    }
    let (level, notes) = (entry.level, draft.notes);
    let bmc = Bmc {
        host,
        level,
        device,
    };
    Ok(Accepted { bmc, taken, notes })
}

fn invalid(text: impl Into<String>) -> Rejection {
    Rejection::Invalid(text.into())
}

/// A device without options, if the agent is one for IPMI or Redfish.
fn device(line: usize, agent: &str) -> Result<Device, Rejection> {
    let agent = match agent.trim().to_ascii_lowercase().as_str() {
        "" | "ipmi" | "ipmitool" | "ipmilan" => "fence_ipmilan".to_owned(),
        "redfish" => "fence_redfish".to_owned(),
        other => other.to_owned(),
    };
    let options = BTreeMap::new();
    let device = Device {
        line,
        agent,
        options,
    };
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"_-/".contains(&byte);
    if !device.agent.bytes().all(is_word) {
        return Err(invalid(
            "the agent must be ipmi, redfish or the name of a fence agent",
        ));
    }
    if device.agent.contains('/') || !(device.is_ipmi() || device.is_redfish()) {
        let is_agent =
            device.agent.starts_with("fence_") && canonical_name(&device.agent).is_some();
        let name = is_agent.then(|| format!(" ({})", device.agent));
        return Err(Rejection::Unsupported(format!(
            "not an IPMI or Redfish device{}; add it by hand if it cuts the power",
            name.unwrap_or_default()
        )));
    }
    Ok(device)
}

/// Whether a device with this agent is imported.
pub(super) fn is_bmc(agent: &str) -> bool {
    device(0, agent).is_ok()
}

impl<'a> Draft<'a> {
    fn value(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(|it| &*it.value)
    }

    fn add(&mut self, Setting { name, key, value }: &Setting<'a>) -> Result<(), Rejection> {
        let name = option_name(name)?;
        let placeholder = match &**value {
            "lrm://" => Some("is kept outside the CIB by cibsecret"),
            _ if name == "password_script" => Some("names a script that prints the password"),
            value if value.len() > 2 && value.bytes().all(|it| it == b'*') => {
                Some("is masked with asterisks")
            }
            _ => None,
        };
        match placeholder {
            _ if is_dropped(&name) => self.notes.push(ignored(key)),
            Some(why) => self
                .withheld
                .push((name.replace("_script", ""), format!("{key} {why}"))),
            None => self.insert(name, key, value)?,
        }
        Ok(())
    }

    fn insert(&mut self, name: String, key: &'a str, value: &str) -> Result<(), Rejection> {
        let value = match &*name {
            "password" => value.to_owned(),
            "privlvl" | "bridging" => value.trim().to_ascii_lowercase(),
            _ => value.trim().to_owned(),
        };
        match self.options.get(&name) {
            Some(first) if first.value != value => Err(invalid(format!(
                "{} and {key} give different values for {name}; remove one",
                first.key
            ))),
            Some(_) => Ok(()),
            None => {
                self.options.insert(name, Given { key, value });
                Ok(())
            }
        }
    }

    fn split_address(&mut self) -> Result<(), Rejection> {
        let Some(Given { key, value }) = self.options.remove("ip") else {
            return Ok(());
        };
        let parts = address::split(&value).map_err(|fault| match fault {
            Fault::Malformed => {
                invalid("the address must be a name, an IP address, ADDRESS:PORT or a URL")
            }
            Fault::Network => {
                invalid("the address and its prefix length denote a network; list each BMC")
            }
            Fault::PlainHttp => Rejection::Unsupported("fence_redfish needs HTTPS".to_owned()),
        })?;
        for (name, value) in parts {
            let is_ipmi = |agent: &str| device(0, agent).is_ok_and(|it| it.is_ipmi());
            match self.value("agent").filter(|_| name == "agent") {
                Some(agent) if is_ipmi(agent) == is_ipmi(&value) => {}
                Some(_) => {
                    return Err(invalid(format!(
                        "the URL in {key} is for the other of IPMI and Redfish; write the address without a scheme"
                    )));
                }
                None => self.insert(name.to_owned(), key, &value)?,
            }
        }
        Ok(())
    }

    fn add_defaults(&mut self, defaults: &[Setting<'a>]) -> Result<(), Rejection> {
        // Of two flags for one option, the last one counts.
        for Setting { name, key, value } in defaults.iter().rev() {
            let name = option_name(name)?;
            if is_dropped(&name) || name == "host" {
                self.notes.push(format!("ignored {key} {name}"));
            } else if !value.is_empty() && !self.options.contains_key(&name) {
                self.insert(name, key, value)?;
            }
        }
        Ok(())
    }

    /// Removes the options of the other protocol.
    fn keep_protocol(&mut self, is_ipmi: bool) {
        self.options.retain(|name, given| {
            let is_foreign = if is_ipmi {
                name.starts_with("ssl") || name.ends_with("_uri")
            } else {
                IPMI_OPTIONS.contains(&name.as_str())
            };
            if is_foreign && !given.key.starts_with("--") {
                let protocol = if is_ipmi { "IPMI" } else { "Redfish" };
                self.notes.push(format!(
                    "ignored {}, which {protocol} does not use",
                    given.key
                ));
            }
            !is_foreign
        });
    }

    /// Turns Ironic's bridging parameters into `target`. Without it, the agent would switch the enclosure off.
    fn bridge(&mut self) -> Result<(), Rejection> {
        let names = [
            "bridging",
            "target_address",
            "target_channel",
            "local_address",
        ];
        let [mode, target, channel, local] = names.map(|name| self.options.remove(name));
        let is = |given: &Option<Given<'_>>, default| {
            given
                .as_ref()
                .is_none_or(|it| number(&it.value) == Some(default))
        };
        match (mode, target) {
            (None, None) => Ok(()),
            (Some(mode), target) if boolean(&mode.value) == Some(false) => {
                let note =
                    |it: Given<'_>| format!("ignored {}, because {} is off", it.key, mode.key);
                self.notes.extend(target.map(note));
                Ok(())
            }
            (Some(mode), _) if !["single", "dual"].contains(&&*mode.value) => {
                Err(invalid(format!("{} must be single, dual or no", mode.key)))
            }
            (None, Some(target)) => Err(invalid(format!(
                "{} is set without ipmi_bridging; set that to single or no",
                target.key
            ))),
            (Some(mode), None) => Err(invalid(format!("{} needs ipmi_target_address", mode.key))),
            (Some(mode), Some(target))
                if mode.value == "single" && is(&channel, 0) && is(&local, LOCAL_ADDRESS) =>
            {
                self.insert("target".to_owned(), target.key, &target.value)
            }
            (Some(mode), Some(_)) => Err(Rejection::Unsupported(format!(
                "fence_ipmilan supports only single {} on channel 0 from the default local address, and would \
                 otherwise switch another device",
                mode.key
            ))),
        }
    }

    /// Checks that the login is complete, and that a default replaces each value that the source withholds.
    fn require(&mut self) -> Result<(), Rejection> {
        let flag = |name: &str| match name {
            "username" => "--username".to_owned(),
            "password" => "--password-file".to_owned(),
            _ => format!("--option {name}=VALUE"),
        };
        for (name, why) in &self.withheld {
            // One default cannot stand for the address of every host.
            let is_own =
                !["username", "password", "cipher", "privlvl", "lanplus"].contains(&name.as_str());
            match self.options.get(name) {
                _ if is_own => return Err(invalid(format!("{why}; write its value in the file"))),
                Some(given) => self.notes.push(format!("{why}, so {} is used", given.key)),
                None => {
                    return Err(invalid(format!(
                        "{why}; write its value in the file or use {}",
                        flag(name)
                    )));
                }
            }
        }
        let is_missing = |name: &&str| self.value(name).is_none_or(str::is_empty);
        if is_missing(&"ip") {
            return Err(invalid("no BMC address"));
        }
        match ["username", "password"].into_iter().find(is_missing) {
            Some(name) => Err(invalid(format!("no {name}; add it or use {}", flag(name)))),
            None => Ok(()),
        }
    }
}

fn option_name(name: &str) -> Result<String, Rejection> {
    let name = canonical_name(name).filter(|it| it.starts_with(|c: char| c.is_ascii_alphabetic()));
    name.ok_or_else(|| invalid("invalid option name"))
}

fn is_dropped(name: &str) -> bool {
    name.starts_with("pcmk_") || name == "stonith_timeout" || DROPPED.contains(&name)
}

/// A byte in decimal or hexadecimal. ipmitool would read one with a leading zero as octal.
fn number(text: &str) -> Option<u8> {
    match text.to_ascii_lowercase().strip_prefix("0x") {
        Some(digits) => u8::from_str_radix(digits, 16).ok(),
        None => text.parse().ok().filter(|it: &u8| it.to_string() == text),
    }
}

/// Checks an option more strictly than the devices file does, which must accept all that earlier releases did.
fn check(name: &str, value: &str) -> Result<(), String> {
    validate(name, value)?;
    let requirement = match name {
        _ if RESERVED.contains(&name) => {
            return Err(format!("{name} is not an option of a fence agent"));
        }
        _ if value.contains('\u{fffd}') => "text in UTF-8 or UTF-16; save the file in one of these",
        "cipher" if number(value).is_none_or(|it| it > LAST_CIPHER) => {
            "a whole number from 0 to 17, in plain digits"
        }
        "target" if number(value).is_none() => "an IPMB address such as 0x82",
        "privlvl" if !["callback", "user", "operator", "administrator"].contains(&value) => {
            "callback, user, operator or administrator"
        }
        _ => return Ok(()),
    };
    Err(format!("{name} must be {requirement}"))
}
