//! Recognises the unused sections and options of a copied `ceilometer.conf`.
//!
//! Names must match exactly, so that a typo in one of our options is still reported.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::spec::{DEFAULT, group_key};

/// The names, as the file itself explains.
const NAMES: &str = include_str!("foreign.txt");

/// An option whose value an operator would expect to have an effect here.
pub struct Expected {
    /// The section.
    pub group: &'static str,
    /// The name.
    pub name: &'static str,
    /// How the values end that change nothing; the empty text is one of them in any case.
    pub harmless: &'static [&'static str],
    /// What holds instead.
    pub instead: &'static str,
}

/// Options that are told one by one, because they would silently mean something else.
pub static EXPECTED: &[Expected] = &[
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

/// The options of each section, with the defaults that are known; none if all of it is somebody else's.
static KNOWN: LazyLock<BTreeMap<&str, BTreeMap<&str, &str>>> = LazyLock::new(|| {
    let mut known: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
    let mut group = "";
    let lines = NAMES.lines().filter(|line| !line.starts_with('#'));
    for word in lines.flat_map(str::split_whitespace) {
        let header = word
            .strip_prefix('[')
            .and_then(|word| word.strip_suffix(']'));
        group = header.unwrap_or(group);
        let options = known.entry(group).or_default();
        if header.is_none() {
            let (name, default) = word.split_once('=').unwrap_or((word, ""));
            options.insert(name, default);
        }
    }
    known
});

fn known(group: &str) -> Option<&'static BTreeMap<&'static str, &'static str>> {
    KNOWN.get(group_key(group).as_str())
}

/// Whether a whole section is somebody else's.
pub fn is_section(name: &str) -> bool {
    known(name).is_some_and(BTreeMap::is_empty)
}

/// Whether an option is somebody else's.
pub fn is_option(group: &str, name: &str) -> bool {
    known(group).is_some_and(|options| options.is_empty() || options.contains_key(name))
}

/// What an option is where nothing sets it, if that is known.
pub(super) fn default_of(group: &str, name: &str) -> Option<&'static str> {
    let default = known(group)?.get(name)?;
    Some(*default).filter(|default| !default.is_empty())
}

/// What holds instead of this value, where somebody would expect it to have an effect.
pub(super) fn instead_of(group: &str, name: &str, value: &str) -> Option<&'static str> {
    let group = group_key(group);
    let expected = EXPECTED
        .iter()
        .find(|expected| expected.group == group && expected.name == name)?;
    let mut harmless = expected.harmless.iter();
    let has_effect = !value.is_empty() && !harmless.any(|end| value.ends_with(end));
    has_effect.then_some(expected.instead)
}

/// The sections that are somebody else's as a whole.
pub(super) fn sections() -> impl Iterator<Item = &'static str> {
    let whole = KNOWN.iter().filter(|(_, options)| options.is_empty());
    whole.map(|(name, _)| *name)
}

/// The names of such options in a section of ours.
pub(super) fn options_in(group: &str) -> impl Iterator<Item = &'static str> {
    let options = known(group).into_iter();
    options.flat_map(BTreeMap::keys).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::lookup::find_by_any_name;
    use crate::config::options::OPTIONS;

    #[test]
    fn what_a_whole_ceilometer_conf_holds_is_known() {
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
    fn nothing_is_ours_and_somebody_elses() {
        for (group, names) in KNOWN.iter() {
            for name in names.keys() {
                let ours = find_by_any_name(group, name);
                assert!(ours.is_none(), "[{group}] {name}");
            }
        }
        for spec in OPTIONS {
            assert!(!is_section(spec.group), "[{}]", spec.group);
        }
    }

    #[test]
    fn what_is_told_is_known() {
        for expected in EXPECTED {
            let Expected { group, name, .. } = expected;
            assert!(is_option(group, name), "[{group}] {name}");
        }
    }
}
