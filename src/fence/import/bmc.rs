//! Validates one entry of any source, and turns it into a fence device.
//!
//! [`accept`] collects the entry's values in a draft, completes and checks the draft, and builds the device from it.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{Secret, is_host_name};

use super::address::{self, Fault};
use super::entry::{Entry, IMPLIED, Setting, ignored_key_note};
use crate::device::{Device, is_ipmi_agent, is_redfish_agent};
use crate::options::{boolean, canonical_name, validate};

/// Options that are dropped. They are Pacemaker's own, or choose an action or a delay, which the decider does.
const DROPPED_OPTIONS: [&str; 7] = [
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
const RESERVED_KEYS: [&str; 3] = ["password_file", "template", "ceph"];

/// The highest cipher suite that ipmitool implements.
const LAST_CIPHER: u8 = 17;

/// The address that ipmitool uses for itself on the IPMB, the bus between management controllers, unless it is given
/// another.
const LOCAL_ADDRESS: u8 = 0x20;

/// A valid IPMI or Redfish device.
pub(super) struct Bmc {
    pub(super) host: Option<String>,
    pub(super) level: Option<usize>,
    pub(super) device: Device,
}

/// A valid device, with the details that tell the operator how it was read from the source.
pub(super) struct Accepted {
    pub(super) bmc: Bmc,
    /// Each option with the column, key or flag that gave it.
    pub(super) origins: Vec<(String, String)>,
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
struct OptionValue<'a> {
    origin: &'a str,
    value: String,
}

/// A device whose options are being collected.
struct Draft<'a> {
    options: BTreeMap<String, OptionValue<'a>>,
    /// The options whose real values cannot be read, such as a password masked with asterisks, each with the reason.
    unreadable: Vec<(String, String)>,
    notes: Vec<String>,
}

/// The host name, if it is safe to quote. In a table with shifted columns it could be a password.
pub(super) fn valid_host_name(entry: &Entry<'_>) -> Option<String> {
    let name = entry.get("host").map(str::trim);
    name.filter(|name| is_host_name(name)).map(str::to_owned)
}

/// Validates an entry. `defaults` are options for an entry that lacks them.
pub(super) fn accept<'a>(
    entry: Entry<'a>,
    defaults: &[Setting<'a>],
) -> Result<Accepted, Rejection> {
    let host = valid_host_name(&entry);
    if let Some(reason) = entry.skip_reason {
        return Err(Rejection::Unsupported(reason));
    }
    // Reject an unsupported agent first, so that mistakes in a device that is left out anyway do not fail the import.
    if let Some(agent) = entry.get("agent") {
        resolve_agent(agent)?;
    }

    // Collect the options from the entry, its address and the command line.
    let unreadable = entry.unreadable.into_iter();
    let mut draft = Draft {
        options: BTreeMap::new(),
        unreadable: unreadable
            .map(|(name, why)| (name.to_owned(), why))
            .collect(),
        notes: entry.notes,
    };
    for setting in &entry.settings {
        draft.add(setting)?;
    }
    draft.split_address()?;
    draft.add_defaults(defaults)?;

    // Fit them to the device's protocol.
    let mut device = Device {
        line: entry.line,
        agent: resolve_agent(draft.value("agent").unwrap_or_default())?,
        options: BTreeMap::new(),
    };
    let has_invalid_host_name = draft.value("host").is_some() && host.is_none();
    if has_invalid_host_name {
        return Err(invalid(
            "invalid host name; write it in ASCII, as the host's agent reports it",
        ));
    }
    draft.drop_other_protocol_options(device.is_ipmi());
    draft.resolve_bridging()?;
    if entry.defaults_to_lanplus && device.is_ipmi() {
        draft.default_to_lanplus();
    }

    // Validate them, and complete the device.
    draft.check_unreadable_options()?;
    draft.check_required_options()?;
    let mut notes = draft.notes;
    let origins = list_origins(&draft.options);
    set_options(&mut device, draft.options, &mut notes)?;
    if host.is_none() {
        notes.push("found no host name, so the BMC is matched by its system UUID".to_owned());
    }
    if let Some(problem) = device.validation_errors().into_iter().next() {
        return Err(Rejection::Invalid(problem));
    }
    let bmc = Bmc {
        host,
        level: entry.level,
        device,
    };
    Ok(Accepted {
        bmc,
        origins,
        notes,
    })
}

/// Returns each option's name and origin. Implied options have no origin to report.
fn list_origins(options: &BTreeMap<String, OptionValue<'_>>) -> Vec<(String, String)> {
    options
        .iter()
        .filter(|(_, given)| given.origin != IMPLIED)
        .map(|(name, given)| (name.clone(), given.origin.to_owned()))
        .collect()
}

/// Validates the options and adds them to the device.
fn set_options(
    device: &mut Device,
    options: BTreeMap<String, OptionValue<'_>>,
    notes: &mut Vec<String>,
) -> Result<(), Rejection> {
    for (name, OptionValue { origin, value }) in options {
        // These two are not passed to the fence agent.
        if name == "host" || name == "agent" {
            continue;
        }
        if let Err(why) = check_option(&name, &value) {
            // Name the origin only if it tells more than the option's name.
            if origin == IMPLIED || origin == name {
                return Err(invalid(why));
            }
            return Err(invalid(format!("{why} (taken from {origin})")));
        }
        if !value.is_ascii() {
            notes.push(format!("the {name} is not ASCII, which many BMCs require"));
        }
        device.options.insert(name, Secret::new(value));
    }
    Ok(())
}

fn invalid(text: impl Into<String>) -> Rejection {
    Rejection::Invalid(text.into())
}

/// Turns a name such as `ipmi` into that of a fence agent. Fails unless the agent uses IPMI or Redfish.
fn resolve_agent(name: &str) -> Result<String, Rejection> {
    let agent = match name.trim().to_ascii_lowercase().as_str() {
        "" | "ipmi" | "ipmitool" | "ipmilan" => "fence_ipmilan".to_owned(),
        "redfish" => "fence_redfish".to_owned(),
        other => other.to_owned(),
    };
    if is_ipmi_agent(&agent) || is_redfish_agent(&agent) {
        return Ok(agent);
    }

    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-/".contains(&byte);
    if !agent.bytes().all(is_allowed) {
        return Err(invalid(
            "the agent must be ipmi, redfish or the name of a fence agent",
        ));
    }
    // Quote only what looks like a fence agent. In a table with shifted columns, other text could be a password.
    let is_safe_to_quote = agent.starts_with("fence_") && canonical_name(&agent).is_some();
    let quoted = if is_safe_to_quote {
        format!(" ({agent})")
    } else {
        String::new()
    };
    Err(Rejection::Unsupported(format!(
        "not an IPMI or Redfish device{quoted}; add it by hand if it cuts the power"
    )))
}

/// Whether this fence agent uses IPMI or Redfish, so that its devices are imported.
pub(super) fn is_bmc(agent: &str) -> bool {
    resolve_agent(agent).is_ok()
}

fn uses_ipmi(agent: &str) -> bool {
    resolve_agent(agent).is_ok_and(|agent| is_ipmi_agent(&agent))
}

impl<'a> Draft<'a> {
    fn value(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(|given| given.value.as_str())
    }

    /// Adds one setting of the entry, unless the option is dropped or its value is only a placeholder.
    fn add(&mut self, setting: &Setting<'a>) -> Result<(), Rejection> {
        let Setting {
            name,
            origin,
            value,
        } = setting;
        let name = option_name(name)?;
        if is_dropped(&name) {
            self.notes.push(ignored_key_note(origin));
        } else if let Some(why) = placeholder_reason(&name, value) {
            // With `password_script`, the option that lacks a value is `password`.
            let option = name.replace("_script", "");
            self.unreadable.push((option, format!("{origin} {why}")));
        } else {
            self.insert(name, origin, value)?;
        }
        Ok(())
    }

    /// Stores an option's normalized value. Fails if the option already has a different value.
    fn insert(&mut self, name: String, origin: &'a str, value: &str) -> Result<(), Rejection> {
        let value = match &*name {
            "password" => value.to_owned(),
            "privlvl" | "bridging" => value.trim().to_ascii_lowercase(),
            _ => value.trim().to_owned(),
        };
        match self.options.get(&name) {
            Some(first) if first.value != value => Err(invalid(format!(
                "{} and {origin} give different values for {name}; remove one",
                first.origin
            ))),
            Some(_) => Ok(()),
            None => {
                self.options.insert(name, OptionValue { origin, value });
                Ok(())
            }
        }
    }

    /// Replaces an `ip` such as `10.0.0.1:623` or a URL with the separate options that it implies.
    fn split_address(&mut self) -> Result<(), Rejection> {
        let Some(OptionValue { origin, value }) = self.options.remove("ip") else {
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
            // The entry's own agent is kept, but must use the protocol of the URL's scheme.
            if name == "agent"
                && let Some(agent) = self.value("agent")
            {
                if uses_ipmi(agent) != uses_ipmi(&value) {
                    return Err(invalid(format!(
                        "the URL in {origin} is for the other of IPMI and Redfish; write the address without a scheme"
                    )));
                }
            } else {
                self.insert(name.to_owned(), origin, &value)?;
            }
        }
        Ok(())
    }

    /// Adds the command line's defaults for the options that the entry lacks.
    fn add_defaults(&mut self, defaults: &[Setting<'a>]) -> Result<(), Rejection> {
        // Go backwards, so that of two flags for one option, the last one is used.
        for Setting {
            name,
            origin,
            value,
        } in defaults.iter().rev()
        {
            let name = option_name(name)?;
            if is_dropped(&name) || name == "host" {
                self.notes.push(format!("ignored {origin} {name}"));
            } else if !value.is_empty() && !self.options.contains_key(&name) {
                self.insert(name, origin, value)?;
            }
        }
        Ok(())
    }

    /// Selects IPMI 2.0, unless the version is already set.
    fn default_to_lanplus(&mut self) {
        let implied = OptionValue {
            origin: IMPLIED,
            value: "true".to_owned(),
        };
        self.options.entry("lanplus".to_owned()).or_insert(implied);
    }

    /// Removes the options of the other protocol.
    fn drop_other_protocol_options(&mut self, is_ipmi: bool) {
        let protocol = if is_ipmi { "IPMI" } else { "Redfish" };
        let is_of_other_protocol = |name: &str| {
            if is_ipmi {
                name.starts_with("ssl") || name.ends_with("_uri")
            } else {
                IPMI_OPTIONS.contains(&name)
            }
        };
        for (name, given) in &self.options {
            // A flag is a default for all devices, so it is expected not to fit some of them.
            let is_from_flag = given.origin.starts_with("--");
            if is_of_other_protocol(name) && !is_from_flag {
                self.notes.push(format!(
                    "ignored {}, which {protocol} does not use",
                    given.origin
                ));
            }
        }
        self.options.retain(|name, _| !is_of_other_protocol(name));
    }

    /// Turns Ironic's bridging parameters into the fence agent's option `target`.
    ///
    /// With bridging, the IP address belongs to an enclosure's controller, which forwards each request to one node's
    /// controller. Without `target`, the agent would switch off the enclosure instead of that node. Bridging that the
    /// agent cannot express is therefore rejected.
    fn resolve_bridging(&mut self) -> Result<(), Rejection> {
        let mode = self.options.remove("bridging");
        let target = self.options.remove("target_address");
        let channel = self.options.remove("target_channel");
        let local = self.options.remove("local_address");

        let Some(mode) = mode else {
            if let Some(target) = target {
                return Err(invalid(format!(
                    "{} is set without ipmi_bridging; set that to single or no",
                    target.origin
                )));
            }
            return Ok(());
        };
        if boolean(&mode.value) == Some(false) {
            if let Some(target) = target {
                self.notes.push(format!(
                    "ignored {}, because {} is off",
                    target.origin, mode.origin
                ));
            }
            return Ok(());
        }
        if mode.value != "single" && mode.value != "dual" {
            return Err(invalid(format!(
                "{} must be single, dual or no",
                mode.origin
            )));
        }
        let Some(target) = target else {
            return Err(invalid(format!(
                "{} needs ipmi_target_address",
                mode.origin
            )));
        };

        let is_default_channel =
            channel.is_none_or(|channel| parse_byte(&channel.value) == Some(0));
        let is_default_local =
            local.is_none_or(|local| parse_byte(&local.value) == Some(LOCAL_ADDRESS));
        let is_supported = mode.value == "single" && is_default_channel && is_default_local;
        if !is_supported {
            return Err(Rejection::Unsupported(format!(
                "fence_ipmilan supports only single {} on channel 0 from the default local address, and would \
                 otherwise switch another device",
                mode.origin
            )));
        }
        self.insert("target".to_owned(), target.origin, &target.value)
    }

    /// Checks that the command line supplies each unreadable value, and adds a note for each that it does.
    fn check_unreadable_options(&mut self) -> Result<(), Rejection> {
        for (name, why) in &self.unreadable {
            // One default cannot stand for the address of every host.
            let may_have_default =
                ["username", "password", "cipher", "privlvl", "lanplus"].contains(&name.as_str());
            if !may_have_default {
                return Err(invalid(format!("{why}; write its value in the file")));
            }
            match self.options.get(name) {
                Some(given) => self
                    .notes
                    .push(format!("{why}, so {} is used", given.origin)),
                None => {
                    return Err(invalid(format!(
                        "{why}; write its value in the file or use {}",
                        flag_for(name)
                    )));
                }
            }
        }
        Ok(())
    }

    /// Checks that the address and the login are complete.
    fn check_required_options(&self) -> Result<(), Rejection> {
        let is_missing = |name: &str| self.value(name).is_none_or(str::is_empty);
        if is_missing("ip") {
            return Err(invalid("no BMC address"));
        }
        for name in ["username", "password"] {
            if is_missing(name) {
                return Err(invalid(format!(
                    "no {name}; add it or use {}",
                    flag_for(name)
                )));
            }
        }
        Ok(())
    }
}

/// The command-line flag with which the operator can give an option's default.
fn flag_for(name: &str) -> String {
    match name {
        "username" => "--username".to_owned(),
        "password" => "--password-file".to_owned(),
        _ => format!("--option {name}=VALUE"),
    }
}

fn option_name(name: &str) -> Result<String, Rejection> {
    let name =
        canonical_name(name).filter(|name| name.starts_with(|c: char| c.is_ascii_alphabetic()));
    name.ok_or_else(|| invalid("invalid option name"))
}

/// If the value is only a stand-in for the real one, such as `****`, returns the reason as the end of a sentence about
/// the option.
fn placeholder_reason(name: &str, value: &str) -> Option<&'static str> {
    if value == "lrm://" {
        Some("is kept outside the CIB by cibsecret")
    } else if name == "password_script" {
        Some("names a script that prints the password")
    } else if value.len() > 2 && value.bytes().all(|byte| byte == b'*') {
        Some("is masked with asterisks")
    } else {
        None
    }
}

fn is_dropped(name: &str) -> bool {
    name.starts_with("pcmk_") || name == "stonith_timeout" || DROPPED_OPTIONS.contains(&name)
}

/// Parses a byte in decimal or hexadecimal. A leading zero is refused, because ipmitool would read the number as octal.
fn parse_byte(text: &str) -> Option<u8> {
    match text.to_ascii_lowercase().strip_prefix("0x") {
        Some(digits) => u8::from_str_radix(digits, 16).ok(),
        None => {
            let byte: u8 = text.parse().ok()?;
            let is_plain_decimal = byte.to_string() == text;
            is_plain_decimal.then_some(byte)
        }
    }
}

/// Checks an option more strictly than the devices file does, which must accept all that earlier releases did.
fn check_option(name: &str, value: &str) -> Result<(), String> {
    validate(name, value)?;
    if RESERVED_KEYS.contains(&name) {
        return Err(format!("{name} is not an option of a fence agent"));
    }
    // The replacement character stands for bytes that could not be decoded.
    if value.contains('\u{fffd}') {
        return Err(format!(
            "{name} must be text in UTF-8 or UTF-16; save the file in one of these"
        ));
    }
    let requirement = match name {
        "cipher" if parse_byte(value).is_none_or(|cipher| cipher > LAST_CIPHER) => {
            "a whole number from 0 to 17, in plain digits"
        }
        "target" if parse_byte(value).is_none() => "an IPMB address such as 0x82",
        "privlvl" if !["callback", "user", "operator", "administrator"].contains(&value) => {
            "callback, user, operator or administrator"
        }
        _ => return Ok(()),
    };
    Err(format!("{name} must be {requirement}"))
}
