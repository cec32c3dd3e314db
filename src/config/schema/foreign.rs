//! Recognises foreign sections and options: those in a copied `ceilometer.conf` that this project does not use.
//!
//! Names must match exactly, so that a typo in one of our options is still reported.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::spec::{DEFAULT, group_key};

/// The names of the foreign sections and options. The header of `foreign.txt` describes the format.
const NAMES: &str = include_str!("foreign.txt");

/// An unsupported option that an operator would expect to have an effect.
pub struct Expected {
    /// The option's section.
    pub group: &'static str,
    /// The option's name.
    pub name: &'static str,
    /// A value that ends with one of these suffixes produces no warning. Neither does an empty value.
    pub harmless: &'static [&'static str],
    /// The warning text, which explains what applies instead.
    pub instead: &'static str,
}

/// Unsupported options that get a warning of their own, because ignoring them silently would be surprising.
pub static EXPECTED: &[Expected] = &[
    Expected {
        group: "decider",
        name: "auto_recover_after",
        harmless: &[],
        instead: "return_fenced_after now applies to every fenced host that no person has switched off",
    },
    Expected {
        group: "decider",
        name: "return_stranded_after",
        harmless: &[],
        instead: "a fenced host that a guest needs is switched on at once, unless it is in maintenance",
    },
    Expected {
        group: DEFAULT,
        name: "log_config_append",
        harmless: &[],
        instead: "configure logging with log_file, log_dir, use_syslog, use_journal and debug",
    },
    Expected {
        group: DEFAULT,
        name: "log_config",
        harmless: &[],
        instead: "configure logging with log_file, log_dir, use_syslog, use_journal and debug",
    },
    Expected {
        group: DEFAULT,
        name: "log_rotation_type",
        harmless: &["none"],
        instead: "use logrotate; a moved log file is reopened within a second",
    },
    Expected {
        group: DEFAULT,
        name: "rpc_backend",
        harmless: &["rabbit", "kombu"],
        instead: "RabbitMQ is the only supported message broker",
    },
    Expected {
        group: DEFAULT,
        name: "hypervisor_inspector",
        harmless: &["libvirt"],
        instead: "libvirt is the only supported inspector",
    },
    Expected {
        group: "service_credentials",
        name: "insecure",
        harmless: &["false", "False", "0"],
        instead: "certificates are always verified; set cafile for a private CA",
    },
    Expected {
        group: "service_credentials",
        name: "project_id",
        harmless: &[],
        instead: "the project is selected by project_name",
    },
    Expected {
        group: "service_credentials",
        name: "user_id",
        harmless: &[],
        instead: "the user is selected by username",
    },
    Expected {
        group: "service_credentials",
        name: "default_domain_name",
        harmless: &["Default", "default"],
        instead: "set user_domain_name and project_domain_name",
    },
    Expected {
        group: "service_credentials",
        name: "valid_interfaces",
        harmless: &[],
        instead: "Gnocchi's endpoint is selected by interface",
    },
    Expected {
        group: "oslo_messaging_rabbit",
        name: "rabbit_login_method",
        harmless: &["PLAIN"],
        instead: "only user and password authentication is supported",
    },
    Expected {
        group: "oslo_messaging_rabbit",
        name: "kombu_compression",
        harmless: &[],
        instead: "messages are sent uncompressed, and compressed messages cannot be read",
    },
];

/// The foreign options of one section, each with its default. The default is empty if it is unknown.
type DefaultsByOption = BTreeMap<&'static str, &'static str>;

/// The foreign options by section. A section without any listed option is foreign as a whole.
static OPTIONS_BY_SECTION: LazyLock<BTreeMap<&str, DefaultsByOption>> = LazyLock::new(parse_names);

/// Parses [`NAMES`], in which each word is a `[section]` header, an option's `name`, or `name=default`.
fn parse_names() -> BTreeMap<&'static str, DefaultsByOption> {
    let mut sections: BTreeMap<&str, DefaultsByOption> = BTreeMap::new();
    let mut current_section = "";
    let lines = NAMES.lines().filter(|line| !line.starts_with('#'));
    for word in lines.flat_map(str::split_whitespace) {
        let header = word
            .strip_prefix('[')
            .and_then(|word| word.strip_suffix(']'));
        if let Some(name) = header {
            current_section = name;
            sections.entry(current_section).or_default();
        } else {
            let (name, default) = word.split_once('=').unwrap_or((word, ""));
            sections
                .entry(current_section)
                .or_default()
                .insert(name, default);
        }
    }
    sections
}

/// Returns a section's foreign options with their defaults, or `None` if `foreign.txt` does not list the section.
fn section_options(group: &str) -> Option<&'static DefaultsByOption> {
    OPTIONS_BY_SECTION.get(group_key(group).as_str())
}

/// Whether a whole section belongs to another service.
pub fn is_section(name: &str) -> bool {
    section_options(name).is_some_and(BTreeMap::is_empty)
}

/// Whether an option belongs to another service.
pub fn is_option(group: &str, name: &str) -> bool {
    let Some(options) = section_options(group) else {
        return false;
    };
    let is_whole_section_foreign = options.is_empty();
    is_whole_section_foreign || options.contains_key(name)
}

/// Returns the default of a foreign option, if known.
pub(crate) fn default_of(group: &str, name: &str) -> Option<&'static str> {
    let default = section_options(group)?.get(name)?;
    Some(*default).filter(|default| !default.is_empty())
}

/// Returns the warning for an unsupported option whose value an operator would expect to have an effect.
pub(crate) fn advice_for_unsupported(group: &str, name: &str, value: &str) -> Option<&'static str> {
    let group = group_key(group);
    let expected = EXPECTED
        .iter()
        .find(|expected| expected.group == group && expected.name == name)?;
    let has_harmless_suffix = expected
        .harmless
        .iter()
        .any(|suffix| value.ends_with(suffix));
    if value.is_empty() || has_harmless_suffix {
        return None;
    }
    Some(expected.instead)
}

/// Returns the sections that belong entirely to other services.
pub(crate) fn sections() -> impl Iterator<Item = &'static str> {
    let whole = OPTIONS_BY_SECTION
        .iter()
        .filter(|(_, options)| options.is_empty());
    whole.map(|(name, _)| *name)
}

/// Returns the names of the foreign options in a section that this project also uses.
pub(crate) fn options_in(group: &str) -> impl Iterator<Item = &'static str> {
    let options = section_options(group).into_iter();
    options.flat_map(BTreeMap::keys).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::lookup::find_by_any_name;
    use crate::schema::options::OPTIONS;

    #[test]
    fn stock_ceilometer_options_are_recognised_as_foreign() {
        for (group, name) in [
            ("keystone_authtoken", "auth_uri"),
            ("KEYSTONE_AUTHTOKEN", "auth_uri"),
            ("oslo_messaging_amqp", "anything"),
            ("dispatcher_gnocchi", "request_timeout"),
            (DEFAULT, "glance_control_exchange"),
            (DEFAULT, "rpc_response_timeout"),
            (DEFAULT, "use_syslog_rfc_format"),
            ("Collector", "requeue_sample_on_dispatcher_error"),
            ("DATABASE", "max_retries"),
        ] {
            assert!(is_option(group, name), "[{group}] {name}");
        }
    }

    #[test]
    fn no_supported_option_is_listed_as_foreign() {
        for (group, names) in OPTIONS_BY_SECTION.iter() {
            for name in names.keys() {
                let supported = find_by_any_name(group, name);
                assert!(supported.is_none(), "[{group}] {name}");
            }
        }
        for spec in OPTIONS {
            assert!(!is_section(spec.group), "[{}]", spec.group);
        }
    }

    #[test]
    fn options_with_warnings_are_listed_as_foreign() {
        for expected in EXPECTED {
            let Expected { group, name, .. } = expected;
            assert!(is_option(group, name), "[{group}] {name}");
        }
    }
}
