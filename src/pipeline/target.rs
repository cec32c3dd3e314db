//! Parses publisher URLs.
//!
//! Pure: no I/O and no clock.

use super::notifier::NotifierTarget;
use crate::config::nearest::nearest;
use crate::config::{host_in, joined};

/// The longest name of a URL's option that is repeated in a message; Ceilometer's longest has half of
/// it.
const OPTION_CHARS_MAX: usize = 32;

/// The port of a URL that names none: the one of Ceilometer's own collector.
pub const DEFAULT_UDP_PORT: u16 = 4952;

/// The end of the URL of a publisher that sends compact frames.
pub(crate) const COMPACT: &str = "?format=compact";

/// Where a sink's readings go.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Publisher {
    /// Signed datagrams to one address.
    Udp(UdpTarget),
    /// Signed messages to a topic of the message broker.
    Notifier(NotifierTarget),
}

/// A receiver of datagrams.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct UdpTarget {
    /// Address or host name, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// `udp://host:port`, an IPv6 address in brackets, followed by `?format=compact` if that is
    /// selected. [`Publisher::path`] returns it without the option.
    pub path: String,
}

/// A URL that is no publisher of this version. Only what can't be a password is repeated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum PublisherError {
    #[error("unsupported publisher {0}://, expected udp://host:port or notifier://{1}")]
    Foreign(&'static str, &'static str),
    #[error("unknown publisher {0}://, expected udp://host:port or notifier://{1}")]
    Unknown(String, &'static str),
    #[error("invalid publisher URL, expected udp://host:port or notifier://")]
    NoUrl,
    #[error(
        "udp:// takes no credentials; use udp://host:port and set [publisher] telemetry_secret"
    )]
    User,
    #[error("invalid host in udp:// publisher, expected udp://host:port (IPv6 in brackets)")]
    Host,
    #[error("invalid port {0:?} in udp:// publisher, expected 1 to 65535")]
    Port(String),
    #[error("invalid format {0:?} in udp:// publisher, expected compact or ceilometer")]
    Format(String),
    #[error(
        "notifier:// takes no broker address; use notifier://?topic=TOPIC and set [DEFAULT] \
         transport_url"
    )]
    OwnBroker,
    #[error("notifier:// takes one topic; add a separate publisher for each")]
    Topics,
    #[error(
        "invalid notifier:// topic in ?topic= or [publisher_notifier] metering_topic, expected up \
         to 200 letters, digits, '.', '_' and '-'"
    )]
    Topic,
    #[error("invalid {name} {found:?} in notifier:// publisher, expected {expected}")]
    Option {
        name: &'static str,
        found: String,
        expected: &'static str,
    },
}

/// Ceilometer's other publishers, each with a hint at the alternative if there is one.
const FOREIGN: &[(&str, &str)] = &[
    ("rpc", "; notifier:// replaces rpc://"),
    ("kafka", "; RabbitMQ is the only supported message broker"),
    ("direct", "; the collector writes to the database"),
    ("database", "; the collector writes to the database"),
    (
        "gnocchi",
        "; set meter_dispatchers = gnocchi on the collector",
    ),
    ("zaqar", ""),
    ("http", ""),
    ("https", ""),
    (
        "prometheus",
        "; scrape the agent's own metrics at [agent] http_listen",
    ),
    ("opentelemetryhttp", ""),
    ("opentelemetryhttps", ""),
    ("tcp", ""),
    ("file", ""),
    ("test", ""),
];

/// A publisher, and what of its URL has no effect.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// Where readings go.
    pub(super) publisher: Publisher,
    /// What is odd about it.
    pub(super) odd: Vec<Odd>,
}

/// What is odd about a URL that can be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Odd {
    /// Words for something that has no effect at all.
    Ignored(String),
    /// A driver, which has none here: there is one.
    Driver,
    /// A policy that nobody knows.
    Policy(String),
}

impl Odd {
    /// An option that nobody knows. A name that isn't even one may be a password and isn't repeated.
    pub(super) fn option(name: &str) -> Self {
        let is_name = (1..=OPTION_CHARS_MAX).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        Odd::Ignored(if is_name {
            format!("unknown option {name}")
        } else {
            "unexpected text".to_owned()
        })
    }
}

impl Publisher {
    /// Reads a URL that stands in no file; a topic that it doesn't name is this one. What is odd about
    /// it is left out.
    pub fn read(url: &str, topic: &str) -> Result<Publisher, String> {
        let found = Publisher::parse(url, topic).map_err(|error| error.to_string())?;
        Ok(found.publisher)
    }

    /// Reads a URL; a topic that it doesn't name is this one.
    pub(super) fn parse(url: &str, topic: &str) -> Result<Found, PublisherError> {
        let (scheme, rest) = match url.split_once("://") {
            Some(parts) => parts,
            // Ceilometer's oldest files have a bare name.
            None => (url, ""),
        };
        match scheme.to_ascii_lowercase().as_str() {
            "udp" => {}
            "notifier" => return NotifierTarget::parse(rest, topic),
            _ => return Err(not_ours(scheme)),
        }
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, surplus) = rest.split_at_checked(end).unwrap_or((rest, ""));
        let mut target = UdpTarget::parse(authority)?;
        let (is_compact, odd) = udp_options(surplus)?;
        if is_compact {
            target.path += COMPACT;
        }
        Ok(Found {
            publisher: Publisher::Udp(target),
            odd: odd.into_iter().collect(),
        })
    }

    /// What readings call this path.
    pub fn path(&self) -> &str {
        match self {
            Publisher::Udp(target) => target.without_options(),
            Publisher::Notifier(target) => &target.path,
        }
    }

    /// The path with the options that make it another publisher.
    pub fn url(&self) -> String {
        match self {
            Publisher::Udp(target) => target.path.clone(),
            Publisher::Notifier(target) => target.url(),
        }
    }
}

impl UdpTarget {
    /// Whether it gets compact frames instead of Ceilometer's messages.
    pub(crate) fn is_compact(&self) -> bool {
        self.path.ends_with(COMPACT)
    }

    /// The path that readings, metrics and messages name.
    pub(crate) fn without_options(&self) -> &str {
        self.path.strip_suffix(COMPACT).unwrap_or(&self.path)
    }

    fn parse(authority: &str) -> Result<Self, PublisherError> {
        if authority.contains('@') {
            return Err(PublisherError::User);
        }
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, parse_port(port)?),
            _ => (authority, DEFAULT_UDP_PORT),
        };
        // An address without brackets was cut at its last colon.
        let is_whole = host.starts_with('[') || !host.contains(':');
        let host = host_in(host).filter(|_| is_whole);
        let host = host.ok_or(PublisherError::Host)?.to_ascii_lowercase();
        let path = format!("udp://{}", joined(&host, port));
        Ok(UdpTarget { host, port, path })
    }
}

fn parse_port(text: &str) -> Result<u16, PublisherError> {
    let digits = text.chars().all(|c| c.is_ascii_digit());
    text.parse()
        .ok()
        .filter(|port| digits && *port > 0)
        .ok_or_else(|| PublisherError::Port(text.chars().take(8).collect()))
}

/// Why this is no scheme of ours. A text that isn't even one may be a password and isn't repeated.
fn not_ours(scheme: &str) -> PublisherError {
    let lower = scheme.to_ascii_lowercase();
    if let Some((name, lacking)) = FOREIGN.iter().find(|(name, _)| *name == lower) {
        return PublisherError::Foreign(name, lacking);
    }
    let is_scheme = |c: char| c.is_ascii_lowercase() || c == '+';
    if !(1..=16).contains(&lower.len()) || !lower.chars().all(is_scheme) {
        return PublisherError::NoUrl;
    }
    let hint = match nearest(&lower, ["udp", "notifier"]) {
        Some("udp") => "; did you mean udp",
        Some(_) => "; did you mean notifier",
        None => "",
    };
    PublisherError::Unknown(scheme.to_owned(), hint)
}

/// Reads what follows the host and port: whether the format is compact, and the first thing that has no effect.
fn udp_options(surplus: &str) -> Result<(bool, Option<Odd>), PublisherError> {
    let (before, fragment) = surplus.split_once('#').unzip();
    let before = before.unwrap_or(surplus);
    let (path, query) = before.split_once('?').unwrap_or((before, ""));
    let (mut is_compact, mut odd) = (false, None);
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match (&*name, value.to_ascii_lowercase().as_str()) {
            ("format", "compact") => is_compact = true,
            ("format", "ceilometer") => is_compact = false,
            ("format", _) => return Err(PublisherError::Format(value.chars().take(16).collect())),
            _ => odd = odd.or(Some(Odd::option(&name))),
        }
    }
    let has_other_text = !matches!(path, "" | "/") || fragment.is_some();
    Ok((is_compact, odd.or(has_other_text.then(|| Odd::option("")))))
}

/// The options of a `udp://` URL without a host, which stands for all collectors; None for any other URL.
pub(super) fn options_for_all_collectors(url: &str) -> Option<&str> {
    let (scheme, rest) = url.split_once("://")?;
    let has_no_host = rest.is_empty() || rest.starts_with('?');
    (scheme.eq_ignore_ascii_case("udp") && has_no_host).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn urls_become_targets_with_one_spelling() {
        for (url, host, port, path) in [
            (
                "udp://192.168.0.6:4953",
                "192.168.0.6",
                4953,
                "udp://192.168.0.6:4953",
            ),
            (
                "udp://192.168.0.6",
                "192.168.0.6",
                4952,
                "udp://192.168.0.6:4952",
            ),
            (
                "udp://192.168.0.6:4953/",
                "192.168.0.6",
                4953,
                "udp://192.168.0.6:4953",
            ),
            (
                "udp://Controller-1.example:99",
                "controller-1.example",
                99,
                "udp://controller-1.example:99",
            ),
            (
                "udp://[FD00:0::1]:4953",
                "fd00::1",
                4953,
                "udp://[fd00::1]:4953",
            ),
            ("udp://[fd00::1]", "fd00::1", 4952, "udp://[fd00::1]:4952"),
        ] {
            let target = UdpTarget {
                host: host.into(),
                port,
                path: path.into(),
            };
            let found = Found {
                publisher: Publisher::Udp(target),
                odd: vec![],
            };
            assert_eq!(Publisher::parse(url, ""), Ok(found), "{url}");
        }
    }

    #[test]
    fn what_follows_host_and_port_is_ignored_and_said() {
        for (url, words) in [
            ("udp://h:1/x", "unexpected text"),
            ("udp://h:1?a=b", "unknown option a"),
            ("udp://h:1/?copies=2&x=y", "unknown option copies"),
            ("udp://h:1?pass word", "unexpected text"),
            ("udp://h:1#x", "unexpected text"),
        ] {
            let odd = Publisher::parse(url, "").unwrap().odd;
            assert_eq!(odd, [Odd::Ignored(words.to_owned())], "{url}");
        }
    }

    #[test]
    fn other_urls_are_refused_by_name() {
        use PublisherError::*;
        let near = "; did you mean udp";
        for (url, error) in [
            ("rpc", Foreign("rpc", "; notifier:// replaces rpc://")),
            (
                "notifer://",
                Unknown("notifer".into(), "; did you mean notifier"),
            ),
            ("file:///var/log/x", Foreign("file", "")),
            (
                "gnocchi://u:hunter2@h",
                Foreign(
                    "gnocchi",
                    "; set meter_dispatchers = gnocchi on the collector",
                ),
            ),
            ("upd://h", Unknown("upd".into(), near)),
            ("carrier+pigeon://h", Unknown("carrier+pigeon".into(), "")),
            ("hunter2@h", NoUrl),
            ("", NoUrl),
            ("udp", Host),
            ("udp://", Host),
            ("udp://:4953", Host),
            ("udp://a b:4953", Host),
            ("udp://fd00::1", Host),
            ("udp://[fd00::1", Host),
            ("udp://[fd00::1]4953", Host),
            ("udp://[10.0.0.1]:4953", Host),
            ("udp://10.0.0.300:4953", Host),
            ("udp://u:p@h:4953", User),
            ("udp://h:0", Port("0".into())),
            ("udp://h:+1", Port("+1".into())),
            ("udp://h:65536", Port("65536".into())),
            ("udp://h:", Port(String::new())),
        ] {
            assert_eq!(Publisher::parse(url, "t"), Err(error), "{url}");
        }
    }

    proptest! {
        #[test]
        fn a_path_is_a_url_of_itself(url in "udp://([a-z]{1,5}|10\\.0\\.0\\.[0-9]|\\[fd00::[1-9]\\])(:[1-9][0-9]{0,3})?") {
            let found = Publisher::parse(&url, "").unwrap();
            prop_assert_eq!(Publisher::parse(found.publisher.path(), ""), Ok(found));
        }

        #[test]
        fn no_url_is_too_strange(url in any::<String>()) {
            let _ = Publisher::parse(&url, "t");
            let _ = Publisher::parse(&format!("udp://{url}"), "t");
        }
    }

    #[test]
    fn the_format_is_part_of_the_url_but_not_of_the_path() {
        let read = |options: &str| Publisher::parse(&format!("udp://h:1{options}"), "topic");
        for (options, url, oddities) in [
            ("", "udp://h:1", 0),
            ("?format=ceilometer", "udp://h:1", 0),
            ("/?format=Compact", "udp://h:1?format=compact", 0),
            ("?formt=compact", "udp://h:1", 1),
            ("?x=1&format=compact", "udp://h:1?format=compact", 1),
        ] {
            let Found { publisher, odd } = read(options).unwrap();
            assert_eq!((publisher.url().as_str(), odd.len()), (url, oddities));
            assert_eq!(publisher.path(), "udp://h:1");
        }
        let error = read("?format=small").unwrap_err().to_string();
        assert!(error.ends_with("expected compact or ceilometer"), "{error}");
    }
}
