//! Classifies and validates the options of fence agents.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

/// Maximum length of an option name in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Maximum length of a DNS name in bytes.
const DNS_NAME_BYTES_MAX: usize = 253;

/// Maximum length of an option value in bytes.
const VALUE_BYTES_MAX: usize = 4096;

/// Maps the fence agents' deprecated option names to the current names.
const ALIASES: [(&str, &str); 8] = [
    ("ipaddr", "ip"),
    ("login", "username"),
    ("passwd", "password"),
    ("passwd_script", "password_script"),
    ("port", "plug"),
    ("secure", "ssh"),
    ("sudo", "use_sudo"),
    ("debug", "debug_file"),
];

/// The options that are always rejected, each with the reason.
const REFUSED: [(&str, &str); 7] = [
    ("action", "the decider chooses the action"),
    // The name of `action` in old agents.
    ("option", "the decider chooses the action"),
    ("missing_as_off", "a missing device would count as fenced"),
    ("password_script", "use password_file"),
    ("port_as_ip", "use ip"),
    ("plug_separator", "separate plugs with commas"),
    ("debug_file", "the agent would write secrets to it"),
];

/// An option is treated as a secret if its name contains one of these words.
const SECRET_WORDS: [&str; 7] = [
    "pass",
    "secret",
    "token",
    "key",
    "community",
    "credential",
    "hexadecimal_kg",
];

/// Options that control how the agent connects to a device. They do not identify the device.
const CONNECTION_OPTIONS: [&str; 20] = [
    "auth",
    "cipher",
    "cmd_prompt",
    "command_prompt",
    "delay",
    "identity_file",
    "inet4_only",
    "inet6_only",
    "lanplus",
    "method",
    "notls",
    "power_wait",
    "privlvl",
    "quiet",
    "retry_on",
    "separator",
    "stonith_status_sleep",
    "tls1.0",
    "use_sudo",
    "username",
];

/// Name prefixes of additional options that do not identify a device.
const CONNECTION_OPTION_PREFIXES: [&str; 4] = ["snmp_", "ssh", "ssl", "verbose"];

/// Returns an option's canonical name, or None if the text is not a valid option name.
pub(super) fn canonical_name(name: &str) -> Option<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        return None;
    }
    let name = name
        .trim_start_matches('-')
        .replace('-', "_")
        .to_ascii_lowercase();
    for (deprecated, current) in ALIASES {
        if name == deprecated {
            return Some(current.to_owned());
        }
    }
    Some(name)
}

pub(super) fn is_secret(name: &str) -> bool {
    SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Whether the option may be part of a device's identity. Unknown options are assumed to be part of it.
pub(super) fn identifies_device(name: &str) -> bool {
    let has_connection_prefix = CONNECTION_OPTION_PREFIXES
        .iter()
        .any(|prefix| name.starts_with(prefix));
    let has_connection_suffix = name.ends_with("_timeout") || name.ends_with("_path");
    let is_connection_option =
        CONNECTION_OPTIONS.contains(&name) || has_connection_prefix || has_connection_suffix;
    !is_connection_option && !is_secret(name)
}

/// Parses a boolean in the spellings that YAML and the fence agents accept.
pub(super) fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "yes" | "on" | "true" => Some(true),
        "0" | "no" | "off" | "false" => Some(false),
        _ => None,
    }
}

/// Checks one option. The error does not quote the value.
pub(super) fn validate(name: &str, value: &str) -> Result<(), String> {
    if let Some((_, reason)) = REFUSED.iter().find(|(refused, _)| *refused == name) {
        return Err(format!("{name} is not allowed: {reason}"));
    }
    match unmet_requirement(name, value) {
        Some(requirement) => Err(format!("{name} must be {requirement}")),
        None => Ok(()),
    }
}

/// Returns what the option's value must be, if it is not.
fn unmet_requirement(name: &str, value: &str) -> Option<&'static str> {
    // Agents read one option per line, so a line break would inject another option.
    let is_break = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
    if value.contains(is_break) {
        return Some("one line without control characters");
    }
    if value.len() > VALUE_BYTES_MAX {
        return Some("at most 4096 bytes long");
    }

    let is_plug = |plug: &str| !plug.is_empty() && plug.trim() == plug;
    let requirement = match name {
        "method" if !value.eq_ignore_ascii_case("onoff") => {
            "onoff: a power cycle does not keep the host off"
        }
        "ip" if !is_network_address(value) => "an IP address or a DNS name; a port goes in ipport",
        "ipport" if !value.parse::<u16>().is_ok_and(|port| port > 0) => "a port from 1 to 65535",
        "plug" if !value.split(',').all(is_plug) => {
            "one name, or several separated by commas without spaces"
        }
        "lanplus" | "ssl_insecure" if boolean(value).is_none() => "true or false",
        "systems_uri" | "redfish_uri" if !value.starts_with('/') => "a path that starts with /",
        _ => return None,
    };
    Some(requirement)
}

/// Whether the text is an IP address or a DNS name.
pub(super) fn is_network_address(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    // Do not accept numeric text as a DNS name. Resolvers would read 10.0.0.010 as octal, and 10.7 as 10.0.0.7.
    let is_numeric = text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_name =
        text.len() <= DNS_NAME_BYTES_MAX && !text.starts_with('-') && text.bytes().all(is_allowed);
    text.parse::<IpAddr>().is_ok() || (is_name && !is_numeric)
}
