//! Validates host names.
//!
//! Pure: no I/O and no clock.

/// The longest, in characters: what the database's columns hold.
const CHARS_MAX: usize = 255;

/// What a machine is called that nobody has named, up to the first dot: every one of them is.
const NAMELESS: [&str; 7] = [
    "localhost",
    "localhost4",
    "localhost6",
    "localdomain",
    "ip6-localhost",
    "ip6-loopback",
    "(none)",
];

/// Whether readings can go under this name. It is in printable ASCII, without blanks at its ends: no database takes two
/// such names for one unless they differ by letter case alone. It has no slash, behind which readings name what is the host's.
pub fn is_host_name(name: &str) -> bool {
    let is_fit = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'/';
    let is_whole = (1..=CHARS_MAX).contains(&name.len()) && name.trim() == name;
    is_whole && name.bytes().all(is_fit) && !is_nameless(name)
}

/// Whether an observer may be a host. `compute-ha send-sample` says what it says under a name with an `@`, which no host has.
pub fn may_be_host(observer: &str) -> bool {
    !observer.contains('@')
}

fn is_nameless(name: &str) -> bool {
    let first = name.split('.').next().unwrap_or_default();
    let is_loopback = |address: std::net::IpAddr| address.is_loopback();
    NAMELESS
        .iter()
        .any(|known| known.eq_ignore_ascii_case(first))
        || name.parse().is_ok_and(is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_names() {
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
