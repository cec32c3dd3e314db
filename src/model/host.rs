//! Validates host names.
//!
//! Pure: no I/O and no clock.

/// Maximum length of a host name in characters, which is the width of the database columns.
const CHARS_MAX: usize = 255;

/// Default host names of unconfigured machines, which identify no particular host. They are compared with the first
/// label of a name.
const GENERIC_NAMES: [&str; 7] = [
    "localhost",
    "localhost4",
    "localhost6",
    "localdomain",
    "ip6-localhost",
    "ip6-loopback",
    "(none)",
];

/// Whether `name` is a valid host name for readings: well-formed, and not a generic name such as `localhost`.
pub fn is_host_name(name: &str) -> bool {
    is_well_formed(name) && !is_generic(name)
}

fn is_well_formed(name: &str) -> bool {
    let has_valid_length = (1..=CHARS_MAX).contains(&name.len());
    // A database collation may ignore accents and trailing spaces, and would then confuse two different hosts.
    let is_printable_ascii = name.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    let is_trimmed = name.trim() == name;
    // A slash separates the host from the rest of a resource ID.
    let has_slash = name.contains('/');
    // In a message, backticks enclose a command.
    let has_backtick = name.contains('`');
    has_valid_length && is_printable_ascii && is_trimmed && !has_slash && !has_backtick
}

/// Whether a reporting host's name can be that of a real host. `compute-ha send-sample` reports under a name that
/// contains `@`, which no real host name does.
pub fn may_be_host(reporter: &str) -> bool {
    !reporter.contains('@')
}

fn is_generic(name: &str) -> bool {
    let first_label = name.split('.').next().unwrap_or_default();
    let is_loopback = |address: std::net::IpAddr| address.is_loopback();
    GENERIC_NAMES
        .iter()
        .any(|known| known.eq_ignore_ascii_case(first_label))
        || name.parse().is_ok_and(is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generic_and_malformed_host_names_are_rejected() {
        let long = "n".repeat(256);
        for name in [
            "",
            "localhost",
            "LocalHost",
            "localhost.localdomain",
            "localhost6.localdomain6",
            "localhost.example.org",
            "(none)",
            "127.0.0.1",
            "127.1.2.3",
            "::1",
            "node-1 ",
            " node-1",
            "nöde-1",
            "node-1\u{0}",
            "node-1/192.0.2.1",
            &long,
        ] {
            assert!(!is_host_name(name), "{name:?}");
        }
        for name in [
            "n",
            "Node_1.example.org",
            "192.0.2.1",
            "send-sample@localhost",
            "localhosts",
            "node 1",
            &long[1..],
        ] {
            assert!(is_host_name(name), "{name:?}");
        }
    }
}
