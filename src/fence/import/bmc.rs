//! Validates one entry of any source, and turns it into a fence device.
//!
//! The source is the imported file, and an entry is one device as that file describes it. [`accept`] collects the
//! entry's values in a draft, completes and checks the draft, and builds the device from it.
//!
//! An option is withheld if the file has only a stand-in for its value, such as a password masked with asterisks. A
//! default from the command line must then supply the value.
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

/// The address that ipmitool uses for itself on the IPMB, the bus between management controllers, unless it is given
/// another.
const LOCAL_ADDRESS: u8 = 0x20;

/// The line number of a device that is created only to test its agent, and is then discarded.
const NO_LINE: usize = 0;

/// The `key` of a value that the source's format implies, and that no column, key or flag gave.
const IMPLIED: &str = "";

/// A valid IPMI or Redfish device.
pub(super) struct Bmc {
    pub(super) host: Option<String>,
    pub(super) level: Option<usize>,
    pub(super) device: Device,
}

/// A valid device, with the details that tell the operator how it was read from the source.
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
struct SourcedValue<'a> {
    key: &'a str,
    value: String,
}

/// A device whose options are being collected.
struct Draft<'a> {
    options: BTreeMap<String, SourcedValue<'a>>,
    /// The options whose values the source does not reveal, each with the reason.
    withheld: Vec<(String, String)>,
    notes: Vec<String>,
}

/// The host name, if it is safe to quote. In a table with shifted columns it could be a password.
pub(super) fn valid_host(entry: &Entry<'_>) -> Option<String> {
    let name = entry.get("host").map(str::trim);
    name.filter(|name| is_host_name(name)).map(str::to_owned)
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
    if let Some(agent) = entry.get("agent") {
        bmc_device(entry.line, agent)?;
    }

    // Collect the options from the entry, its address and the command line.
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

    // Fit them to the device's protocol.
    let mut device = bmc_device(entry.line, draft.value("agent").unwrap_or_default())?;
    if draft.value("host").is_some() && host.is_none() {
        return Err(invalid(
            "invalid host name; write it in ASCII, as the host's agent reports it",
        ));
    }
    draft.drop_other_protocol_options(device.is_ipmi());
    draft.resolve_bridging()?;
    if entry.is_lanplus && device.is_ipmi() {
        draft.default_to_lanplus();
    }

    // Validate them, and complete the device.
    draft.check_withheld_options()?;
    draft.check_required_options()?;
    let mut notes = draft.notes;
    let taken = set_options(&mut device, draft.options, &mut notes)?;
    if host.is_none() {
        notes.push("found no host name, so the BMC is matched by its system UUID".to_owned());
    }
    if let Some(problem) = device.problems().into_iter().next() {
        return Err(Rejection::Invalid(problem));
    }
    let bmc = Bmc {
        host,
        level: entry.level,
        device,
    };
    Ok(Accepted { bmc, taken, notes })
}

/// Validates the options and adds them to the device. Returns [`Accepted::taken`].
fn set_options<'a>(
    device: &mut Device,
    options: BTreeMap<String, SourcedValue<'a>>,
    notes: &mut Vec<String>,
) -> Result<Vec<(String, &'a str)>, Rejection> {
    let mut taken = Vec::new();
    for (name, SourcedValue { key, value }) in options {
        let is_agent_option = name != "host" && name != "agent";
        if is_agent_option {
            if let Err(why) = check_option(&name, &value) {
                // Name the source's key only if it tells more than the option's name.
                if key == IMPLIED || key == name {
                    return Err(invalid(why));
                }
                return Err(invalid(format!("{why} (taken from {key})")));
            }
            if !value.is_ascii() {
                notes.push(format!("the {name} is not ASCII, which many BMCs require"));
            }
            device.options.insert(name.clone(), Secret::new(value));
        }
        if key != IMPLIED {
            taken.push((name, key));
        }
    }
    Ok(taken)
}

fn invalid(text: impl Into<String>) -> Rejection {
    Rejection::Invalid(text.into())
}

/// A device without options, if the agent is one for IPMI or Redfish.
fn bmc_device(line: usize, agent: &str) -> Result<Device, Rejection> {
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
    let is_supported = device.is_ipmi() || device.is_redfish();
    if device.agent.contains('/') || !is_supported {
        // Quote only what looks like a fence agent. In a table with shifted columns, other text could be a password.
        let is_agent =
            device.agent.starts_with("fence_") && canonical_name(&device.agent).is_some();
        let name = if is_agent {
            format!(" ({})", device.agent)
        } else {
            String::new()
        };
        return Err(Rejection::Unsupported(format!(
            "not an IPMI or Redfish device{name}; add it by hand if it cuts the power"
        )));
    }
    Ok(device)
}

/// Whether this fence agent uses IPMI or Redfish, so that its devices are imported.
pub(super) fn is_bmc(agent: &str) -> bool {
    bmc_device(NO_LINE, agent).is_ok()
}

impl<'a> Draft<'a> {
    fn value(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(|given| given.value.as_str())
    }

    /// Adds one setting of the entry, unless the option is dropped or its value is only a placeholder.
    fn add(&mut self, setting: &Setting<'a>) -> Result<(), Rejection> {
        let Setting { name, key, value } = setting;
        let name = option_name(name)?;
        if is_dropped(&name) {
            self.notes.push(ignored(key));
        } else if let Some(why) = placeholder_reason(&name, value) {
            // `password_script` withholds the option `password`.
            self.withheld
                .push((name.replace("_script", ""), format!("{key} {why}")));
        } else {
            self.insert(name, key, value)?;
        }
        Ok(())
    }

    /// Stores an option's normalized value. Fails if the option already has a different value.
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
                self.options.insert(name, SourcedValue { key, value });
                Ok(())
            }
        }
    }

    /// Replaces an `ip` such as `10.0.0.1:623` or a URL with the separate options that it implies.
    fn split_address(&mut self) -> Result<(), Rejection> {
        let Some(SourcedValue { key, value }) = self.options.remove("ip") else {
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
        let is_ipmi = |agent: &str| bmc_device(NO_LINE, agent).is_ok_and(|device| device.is_ipmi());
        for (name, value) in parts {
            // The entry's own agent is kept, but must use the protocol of the URL's scheme.
            if name == "agent"
                && let Some(agent) = self.value("agent")
            {
                if is_ipmi(agent) != is_ipmi(&value) {
                    return Err(invalid(format!(
                        "the URL in {key} is for the other of IPMI and Redfish; write the address without a scheme"
                    )));
                }
            } else {
                self.insert(name.to_owned(), key, &value)?;
            }
        }
        Ok(())
    }

    /// Adds the command line's defaults for the options that the entry lacks.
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

    /// Selects IPMI 2.0, unless the version is already set.
    fn default_to_lanplus(&mut self) {
        let implied = SourcedValue {
            key: IMPLIED,
            value: "true".to_owned(),
        };
        self.options.entry("lanplus".to_owned()).or_insert(implied);
    }

    /// Removes the options of the other protocol.
    fn drop_other_protocol_options(&mut self, is_ipmi: bool) {
        let protocol = if is_ipmi { "IPMI" } else { "Redfish" };
        let is_foreign = |name: &str| {
            if is_ipmi {
                name.starts_with("ssl") || name.ends_with("_uri")
            } else {
                IPMI_OPTIONS.contains(&name)
            }
        };
        for (name, given) in &self.options {
            // A flag is a default for all devices, so it is expected not to fit some of them.
            let is_from_flag = given.key.starts_with("--");
            if is_foreign(name) && !is_from_flag {
                self.notes.push(format!(
                    "ignored {}, which {protocol} does not use",
                    given.key
                ));
            }
        }
        self.options.retain(|name, _| !is_foreign(name));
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
            return match target {
                Some(target) => Err(invalid(format!(
                    "{} is set without ipmi_bridging; set that to single or no",
                    target.key
                ))),
                None => Ok(()),
            };
        };
        if boolean(&mode.value) == Some(false) {
            if let Some(target) = target {
                self.notes.push(format!(
                    "ignored {}, because {} is off",
                    target.key, mode.key
                ));
            }
            return Ok(());
        }
        if mode.value != "single" && mode.value != "dual" {
            return Err(invalid(format!("{} must be single, dual or no", mode.key)));
        }
        let Some(target) = target else {
            return Err(invalid(format!("{} needs ipmi_target_address", mode.key)));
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
                mode.key
            )));
        }
        self.insert("target".to_owned(), target.key, &target.value)
    }

    /// Checks that a default replaces each value that the source withholds, and notes each replacement.
    fn check_withheld_options(&mut self) -> Result<(), Rejection> {
        for (name, why) in &self.withheld {
            // One default cannot stand for the address of every host.
            let may_have_default =
                ["username", "password", "cipher", "privlvl", "lanplus"].contains(&name.as_str());
            if !may_have_default {
                return Err(invalid(format!("{why}; write its value in the file")));
            }
            match self.options.get(name) {
                Some(given) => self.notes.push(format!("{why}, so {} is used", given.key)),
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
    name.starts_with("pcmk_") || name == "stonith_timeout" || DROPPED.contains(&name)
}

/// A byte in decimal or hexadecimal. ipmitool would read one with a leading zero as octal.
fn parse_byte(text: &str) -> Option<u8> {
    match text.to_ascii_lowercase().strip_prefix("0x") {
        Some(digits) => u8::from_str_radix(digits, 16).ok(),
        None => text
            .parse()
            .ok()
            .filter(|byte: &u8| byte.to_string() == text),
    }
}

/// Checks an option more strictly than the devices file does, which must accept all that earlier releases did.
fn check_option(name: &str, value: &str) -> Result<(), String> {
    validate(name, value)?;
    if RESERVED.contains(&name) {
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
