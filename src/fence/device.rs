//! Defines fence devices and levels, and derives their IDs.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ha_decider_core::StorageLevel;
use ha_model::Secret;
use sha2::{Digest, Sha256};

use super::catalog::{Effect, effect_of, works_without_host_power};
use super::options::{boolean, identifies_device, is_secret};

/// The names of `fence_ipmilan` under which it uses IPMI 1.5 by default.
const LAN_AGENTS: [&str; 3] = ["fence_ipmilan", "fence_idrac", "fence_imm"];

/// The names of `fence_ipmilan` under which it uses IPMI 2.0, called `lanplus`, by default.
const LANPLUS_AGENTS: [&str; 4] = [
    "fence_ilo3",
    "fence_ilo4",
    "fence_ilo5",
    "fence_ipmilanplus",
];

/// The options whose values `fence_ipmilan` inserts into ipmitool's command line without quoting them.
const UNQUOTED_IPMI_OPTIONS: [&str; 5] = [
    "cipher",
    "hexadecimal_kg",
    "ipmitool_path",
    "ipmitool_timeout",
    "target",
];

/// Maximum length of the description in a level ID, in characters. The hash also covers the truncated part.
const DESCRIPTION_CHARS_MAX: usize = 120;

/// How many bytes of the hash a level ID shows.
const ID_HASH_BYTES: usize = 3;

/// Maximum length of a quoted fence agent message, in characters.
const MESSAGE_CHARS_MAX: usize = 200;

/// Minimum length of a part of a secret that is also redacted on its own.
const SECRET_PART_BYTES_MIN: usize = 3;

/// A host's entry in the devices file.
#[derive(Debug)]
pub(super) struct HostEntry {
    pub(super) name: String,
    pub(super) line: usize,
    pub(super) levels: Vec<Level>,
    pub(super) storage: Option<StorageEntry>,
    /// The addresses or DNS names from which the host sends kdump notices.
    pub(super) kdump: Vec<String>,
}

/// A host's `ceph` level.
#[derive(Debug)]
pub(super) struct StorageEntry {
    pub(super) line: usize,
    pub(super) level: StorageLevel,
}

/// A fence level: the devices that must all be powered off to cut a host's power.
#[derive(Debug)]
pub(super) struct Level {
    pub(super) id: String,
    pub(super) devices: Vec<Device>,
}

/// A fence agent with its options.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) line: usize,
    /// A program name or an absolute path.
    pub(super) agent: String,
    /// The agent's options, by canonical name.
    pub(super) options: BTreeMap<String, Secret>,
}

impl HostEntry {
    /// Returns the fence levels that cut the power, which are the only usable ones.
    pub(super) fn power_levels(&self) -> impl Iterator<Item = &Level> {
        self.levels
            .iter()
            .filter(|level| level.why_cannot_cut_power().is_none())
    }
}

impl Level {
    pub(super) fn new(devices: Vec<Device>) -> Self {
        let id = level_id(&devices);
        Level { id, devices }
    }

    /// Whether all devices keep working when the host loses all power.
    pub(super) fn works_without_host_power(&self) -> bool {
        self.devices
            .iter()
            .all(|device| works_without_host_power(device.agent_name()))
    }

    /// Returns the reason why this level cannot cut the power, or None if no such defect is known.
    pub(super) fn why_cannot_cut_power(&self) -> Option<String> {
        self.devices.iter().find_map(Device::why_cannot_cut_power)
    }
}

impl Device {
    /// Returns the file name of the fence agent.
    pub(super) fn agent_name(&self) -> &str {
        program_name(&self.agent)
    }

    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(Secret::expose)
    }

    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        self.option(name).and_then(boolean)
    }

    /// Returns the reason if the device's agent is known to leave the host running.
    pub(super) fn why_cannot_cut_power(&self) -> Option<String> {
        let agent = self.agent_name();
        let Effect::LeavesRunning(reason) = effect_of(agent) else {
            return None;
        };
        Some(format!(
            "{agent} does not cut the power, so its level is never used: {reason}"
        ))
    }

    /// Returns a problem if the agent's option `delay`, its pause before it switches the power off, is at least
    /// `timeout`. The agent would then be killed before it has done anything.
    pub(super) fn excessive_delay(&self, timeout: Duration) -> Option<String> {
        let delay: f64 = self.option("delay")?.trim().parse().ok()?;
        let timeout = timeout.as_secs_f64();
        if delay >= timeout {
            return Some(format!(
                "delay is {delay} s, so the agent would reach fence_timeout ({timeout} s) before it sends off; remove delay"
            ));
        }
        None
    }

    /// Returns each outlet that the device controls. A device without outlets yields a single None.
    pub(super) fn plugs(&self) -> Vec<Option<&str>> {
        match self.option("plug") {
            Some(plugs) => plugs.split(',').map(Some).collect(),
            None => vec![None],
        }
    }

    pub(super) fn is_ipmi(&self) -> bool {
        is_ipmi_agent(self.agent_name())
    }

    pub(super) fn is_redfish(&self) -> bool {
        is_redfish_agent(self.agent_name())
    }

    pub(super) fn uses_lanplus(&self) -> bool {
        let default = LANPLUS_AGENTS.contains(&self.agent_name());
        self.flag("lanplus").unwrap_or(default)
    }

    /// Returns the options that identify the device, with normalized values.
    pub(super) fn identifying_options(&self) -> BTreeMap<&str, String> {
        let options = self
            .options
            .iter()
            .filter(|(name, _)| identifies_device(name));
        options
            .map(|(name, value)| (name.as_str(), normalize(name, value.expose())))
            .collect()
    }

    /// Describes the device for messages, such as `fence_apc 10.0.1.1 plug 3`.
    pub(super) fn describe(&self) -> String {
        self.describe_plug(None)
    }

    /// Describes one of the device's outlets for messages, or the whole device if `plug` is None.
    pub(super) fn describe_plug(&self, plug: Option<&str>) -> String {
        let mut options = self.identifying_options();
        if let Some(plug) = plug {
            options.insert("plug", normalize("plug", plug));
        }
        let mut text = self.agent_name().to_owned();
        for (name, prefix) in [("ip", " "), ("ipport", " port "), ("plug", " plug ")] {
            if let Some(value) = options.get(name) {
                text += prefix;
                text += value;
            }
        }
        text
    }

    /// Returns the agent's name and the options that identify the device, as the input of a level ID's hash.
    fn fingerprint(&self) -> String {
        let mut text = self.agent_name().to_owned();
        for (name, value) in self.identifying_options() {
            text += &format!("\n{name}={value}");
        }
        text
    }

    /// Returns the validation errors for this combination of agent and options.
    pub(super) fn validation_errors(&self) -> Vec<String> {
        let agent = self.agent_name();
        let mut problems = Vec::new();
        if let Effect::Refused(reason) = effect_of(agent) {
            problems.push(format!("{agent} is not allowed: {reason}"));
        }
        if self.is_ipmi() || self.is_redfish() {
            if self.option("ip").is_none() {
                problems.push(format!("{agent} needs ip"));
            }
            for name in ["plug", "use_sudo", "sudo_path"] {
                if self.options.contains_key(name) {
                    problems.push(format!("{name} is not allowed with {agent}"));
                }
            }
        }
        if self.is_ipmi() {
            for name in UNQUOTED_IPMI_OPTIONS {
                if self.option(name).is_some_and(|value| !is_shell_word(value)) {
                    problems.push(format!("{name} must be one word without quotes"));
                }
            }
        }
        problems
    }

    /// Redacts secrets from a line of an agent's output, and truncates it for the log and the journal.
    pub(super) fn redact(&self, line: &str) -> String {
        // Each secret first becomes a single NUL, so that a later replacement cannot match within the mask.
        let mut redacted = line.to_owned();
        for text in self.secret_texts() {
            redacted = redacted.replace(text, "\0");
        }
        let shown = redacted.chars().take(MESSAGE_CHARS_MAX).collect::<String>();
        ha_support::text::printable(&shown.replace('\0', "***"))
    }

    /// Returns the texts that must not appear in a message, longest first, because a secret contains its own parts.
    fn secret_texts(&self) -> Vec<&str> {
        let secrets = self.options.iter().filter(|(name, _)| is_secret(name));
        let mut hidden = Vec::new();
        for secret in secrets.map(|(_, secret)| secret.expose()) {
            hidden.push(secret.trim());
            // Also redact the secret's alphanumeric parts. Shell, URL and Python quoting alter its punctuation, but
            // leave those parts unchanged.
            let words = secret.split(|c: char| !c.is_ascii_alphanumeric());
            hidden.extend(words.filter(|word| word.len() >= SECRET_PART_BYTES_MIN));
        }
        hidden.retain(|text| !text.is_empty());
        hidden.sort_by_key(|text| std::cmp::Reverse(text.len()));
        hidden
    }
}

/// Builds a level's ID: a readable description, and a short hash of all options that identify the devices. A change of
/// an address therefore changes the ID, but a change of a password does not.
fn level_id(devices: &[Device]) -> String {
    // Sort both lists, because the ID must not depend on the order of the devices in the file.
    let mut fingerprints: Vec<_> = devices.iter().map(Device::fingerprint).collect();
    let mut names: Vec<_> = devices.iter().map(Device::describe).collect();
    fingerprints.sort();
    names.sort();

    let digest = Sha256::digest(fingerprints.join("\n\n"));
    let hash = base16ct::lower::encode_string(digest.get(..ID_HASH_BYTES).unwrap_or_default());
    let names = names.join(" + ");
    let description: String = names.chars().take(DESCRIPTION_CHARS_MAX).collect();
    format!("{description} #{hash}")
}

pub(super) fn is_ipmi_agent(name: &str) -> bool {
    LAN_AGENTS.contains(&name) || LANPLUS_AGENTS.contains(&name)
}

pub(super) fn is_redfish_agent(name: &str) -> bool {
    name == "fence_redfish"
}

/// Returns the file name of a program's path.
pub(super) fn program_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or_default()
}

/// Whether the value remains one word if it is put in a command line without quoting.
fn is_shell_word(value: &str) -> bool {
    !value.is_empty() && !value.contains(|c: char| c.is_whitespace() || "'\"\\".contains(c))
}

/// Returns the canonical spelling of an option's value, so that two spellings identify the same device.
fn normalize(name: &str, value: &str) -> String {
    match name {
        "ip" => match value.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) => value.trim_end_matches('.').to_ascii_lowercase(),
        },
        "ipport" | "plug" => {
            let parts: Vec<String> = value.split(',').map(normalize_number).collect();
            parts.join(",")
        }
        "systems_uri" => value.trim_end_matches('/').to_owned(),
        _ => value.to_owned(),
    }
}

/// Turns a number such as `03` into `3`. Any other text is returned unchanged.
fn normalize_number(text: &str) -> String {
    match text.parse::<u32>() {
        Ok(number) => number.to_string(),
        Err(_) => text.to_owned(),
    }
}
