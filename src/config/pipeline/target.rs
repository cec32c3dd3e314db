//! Parses publisher URLs, which tell an agent where to send its readings.
//!
//! There are two kinds: `udp://host:port` for datagrams, and `notifier://?topic=TOPIC` for the message broker. A UDP
//! publisher sends Ceilometer's messages, or with `?format=compact` this project's smaller frames. A publisher's "path"
//! is its URL without such options, and identifies it in readings and metrics.
//!
//! Pure: no I/O and no clock.

use super::amqp_target::NotifierTarget;
use super::url_problem::{PublisherError, UrlWarning};
use crate::validation::nearest::nearest;
use crate::{host_in, join_host_port};

/// The default UDP port, which is that of Ceilometer's own collector.
pub const DEFAULT_UDP_PORT: u16 = 4952;

/// The URL suffix that selects compact frames.
pub const COMPACT: &str = "?format=compact";

/// Maximum number of characters of an invalid port that an error quotes.
const QUOTED_PORT_CHARS_MAX: usize = 8;

/// Maximum number of characters of an invalid format name that an error quotes.
const QUOTED_FORMAT_CHARS_MAX: usize = 16;

/// Maximum length of a text that is taken for a URL scheme.
const SCHEME_CHARS_MAX: usize = 16;

/// A destination of a sink's readings.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Publisher {
    /// Signed datagrams to one address.
    Udp(UdpTarget),
    /// Signed messages to a topic of the message broker.
    Notifier(NotifierTarget),
}

/// The destination of a UDP publisher.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct UdpTarget {
    /// Address or host name, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The canonical URL, `udp://host:port`, with an IPv6 address in brackets.
    pub path: String,
    /// Whether it sends compact frames instead of Ceilometer's messages.
    pub is_compact: bool,
}

/// Ceilometer's publisher schemes that are not supported, each with a hint that names the alternative, if any.
const UNSUPPORTED_SCHEMES: &[(&str, &str)] = &[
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

/// A parsed publisher URL.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ParsedUrl {
    /// The publisher that the URL describes.
    pub(super) publisher: Publisher,
    /// Warnings about ignored parts of the URL.
    pub(super) warnings: Vec<UrlWarning>,
}

impl Publisher {
    /// Parses a URL given outside a pipeline file, and discards any warnings. `topic` is the default topic.
    pub fn read(url: &str, topic: &str) -> Result<Publisher, String> {
        let parsed = Publisher::parse(url, topic).map_err(|error| error.to_string())?;
        Ok(parsed.publisher)
    }

    /// Parses a publisher URL. `topic` is the default topic.
    pub(super) fn parse(url: &str, topic: &str) -> Result<ParsedUrl, PublisherError> {
        // Ceilometer's oldest files give only the scheme name, without `://`.
        let (scheme, after_scheme) = url.split_once("://").unwrap_or((url, ""));
        match scheme.to_ascii_lowercase().as_str() {
            "udp" => parse_udp_url(after_scheme),
            "notifier" => {
                let (target, warnings) = NotifierTarget::parse(after_scheme, topic)?;
                Ok(ParsedUrl {
                    publisher: Publisher::Notifier(target),
                    warnings,
                })
            }
            _ => Err(unsupported_scheme_error(scheme)),
        }
    }

    /// Returns the delivery path that readings record.
    pub fn path(&self) -> &str {
        match self {
            Publisher::Udp(target) => &target.path,
            Publisher::Notifier(target) => &target.path,
        }
    }

    /// Returns the canonical URL: the path plus the options that distinguish this publisher.
    pub fn url(&self) -> String {
        match self {
            Publisher::Udp(target) if target.is_compact => format!("{}{COMPACT}", target.path),
            Publisher::Udp(target) => target.path.clone(),
            Publisher::Notifier(target) => target.url(),
        }
    }
}

impl UdpTarget {
    /// Parses `HOST` or `HOST:PORT`.
    fn parse(authority: &str) -> Result<Self, PublisherError> {
        if authority.contains('@') {
            return Err(PublisherError::CredentialsInUrl);
        }
        let (host, port) = match authority.rsplit_once(':') {
            // In `[fd00::1]`, the last colon is inside the brackets and does not start a port.
            Some((host, port)) if !port.contains(']') => (host, parse_port(port)?),
            _ => (authority, DEFAULT_UDP_PORT),
        };
        // Reject an IPv6 address without brackets, which was split at its last colon.
        if host.contains(':') && !host.starts_with('[') {
            return Err(PublisherError::InvalidHost);
        }
        let host = host_in(host)
            .ok_or(PublisherError::InvalidHost)?
            .to_ascii_lowercase();
        let path = format!("udp://{}", join_host_port(&host, port));
        Ok(UdpTarget {
            host,
            port,
            path,
            is_compact: false,
        })
    }
}

/// Parses the text after `udp://`.
fn parse_udp_url(after_scheme: &str) -> Result<ParsedUrl, PublisherError> {
    let authority_length = after_scheme
        .find(['/', '?', '#'])
        .unwrap_or(after_scheme.len());
    let (authority, after_authority) = after_scheme.split_at(authority_length);
    let mut target = UdpTarget::parse(authority)?;
    let options = parse_udp_options(after_authority)?;
    target.is_compact = options.is_compact;
    Ok(ParsedUrl {
        publisher: Publisher::Udp(target),
        warnings: options.warning.into_iter().collect(),
    })
}

/// What follows the host and port in a `udp://` URL.
struct UdpOptions {
    is_compact: bool,
    /// The warning about the first part that is ignored.
    warning: Option<UrlWarning>,
}

fn parse_udp_options(after_authority: &str) -> Result<UdpOptions, PublisherError> {
    let before_fragment = after_authority.split('#').next().unwrap_or(after_authority);
    let (path, query) = before_fragment
        .split_once('?')
        .unwrap_or((before_fragment, ""));
    let mut is_compact = false;
    let mut warning = None;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match (&*name, value.to_ascii_lowercase().as_str()) {
            ("format", "compact") => is_compact = true,
            ("format", "ceilometer") => is_compact = false,
            ("format", _) => {
                let quoted = value.chars().take(QUOTED_FORMAT_CHARS_MAX).collect();
                return Err(PublisherError::InvalidFormat(quoted));
            }
            _ if warning.is_none() => warning = Some(UrlWarning::unknown_parameter(&name)),
            // Only the first unknown parameter is reported.
            _ => {}
        }
    }
    let has_path_or_fragment = !matches!(path, "" | "/") || after_authority.contains('#');
    if warning.is_none() && has_path_or_fragment {
        warning = Some(UrlWarning::Ignored("unexpected text".to_owned()));
    }
    Ok(UdpOptions {
        is_compact,
        warning,
    })
}

fn parse_port(text: &str) -> Result<u16, PublisherError> {
    // `parse` alone would also accept a sign.
    let is_all_digits = text.chars().all(|c| c.is_ascii_digit());
    match text.parse() {
        Ok(port) if is_all_digits && port > 0 => Ok(port),
        _ => Err(PublisherError::InvalidPort(
            text.chars().take(QUOTED_PORT_CHARS_MAX).collect(),
        )),
    }
}

/// Returns the error for an unsupported scheme. Text that does not look like a scheme may be a password and is not
/// quoted.
fn unsupported_scheme_error(scheme: &str) -> PublisherError {
    let lower = scheme.to_ascii_lowercase();
    if let Some((name, alternative)) = UNSUPPORTED_SCHEMES.iter().find(|(name, _)| *name == lower) {
        return PublisherError::UnsupportedScheme(name, alternative);
    }
    let is_scheme_char = |c: char| c.is_ascii_lowercase() || c == '+';
    let looks_like_scheme =
        (1..=SCHEME_CHARS_MAX).contains(&lower.len()) && lower.chars().all(is_scheme_char);
    if !looks_like_scheme {
        return PublisherError::NotAUrl;
    }
    let hint = match nearest(&lower, ["udp", "notifier"]) {
        Some("udp") => "; did you mean udp",
        Some(_) => "; did you mean notifier",
        None => "",
    };
    PublisherError::UnknownScheme(scheme.to_owned(), hint)
}

/// A `udp://` URL without a host stands for all configured collectors. Returns the query string of such a URL, or
/// `None` for any other URL.
pub(super) fn query_of_hostless_udp_url(url: &str) -> Option<&str> {
    let (scheme, rest) = url.split_once("://")?;
    let has_no_host = rest.is_empty() || rest.starts_with('?');
    (scheme.eq_ignore_ascii_case("udp") && has_no_host).then_some(rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn udp_urls_are_normalised() {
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
                is_compact: false,
            };
            let found = ParsedUrl {
                publisher: Publisher::Udp(target),
                warnings: vec![],
            };
            assert_eq!(Publisher::parse(url, ""), Ok(found), "{url}");
        }
    }

    #[test]
    fn text_after_the_port_is_ignored_with_a_warning() {
        for (url, words) in [
            ("udp://h:1/x", "unexpected text"),
            ("udp://h:1?a=b", "unknown option a"),
            ("udp://h:1/?copies=2&x=y", "unknown option copies"),
            ("udp://h:1?pass word", "unexpected text"),
            ("udp://h:1#x", "unexpected text"),
        ] {
            let warnings = Publisher::parse(url, "").unwrap().warnings;
            assert_eq!(warnings, [UrlWarning::Ignored(words.to_owned())], "{url}");
        }
    }

    #[test]
    fn invalid_urls_are_rejected_with_a_specific_error() {
        use PublisherError::*;
        let near = "; did you mean udp";
        for (url, error) in [
            (
                "rpc",
                UnsupportedScheme("rpc", "; notifier:// replaces rpc://"),
            ),
            (
                "notifer://",
                UnknownScheme("notifer".into(), "; did you mean notifier"),
            ),
            ("file:///var/log/x", UnsupportedScheme("file", "")),
            (
                "gnocchi://u:hunter2@h",
                UnsupportedScheme(
                    "gnocchi",
                    "; set meter_dispatchers = gnocchi on the collector",
                ),
            ),
            ("upd://h", UnknownScheme("upd".into(), near)),
            (
                "carrier+pigeon://h",
                UnknownScheme("carrier+pigeon".into(), ""),
            ),
            ("hunter2@h", NotAUrl),
            ("", NotAUrl),
            ("udp", InvalidHost),
            ("udp://", InvalidHost),
            ("udp://:4953", InvalidHost),
            ("udp://a b:4953", InvalidHost),
            ("udp://fd00::1", InvalidHost),
            ("udp://[fd00::1", InvalidHost),
            ("udp://[fd00::1]4953", InvalidHost),
            ("udp://[10.0.0.1]:4953", InvalidHost),
            ("udp://10.0.0.300:4953", InvalidHost),
            ("udp://u:p@h:4953", CredentialsInUrl),
            ("udp://h:0", InvalidPort("0".into())),
            ("udp://h:+1", InvalidPort("+1".into())),
            ("udp://h:65536", InvalidPort("65536".into())),
            ("udp://h:", InvalidPort(String::new())),
        ] {
            assert_eq!(Publisher::parse(url, "t"), Err(error), "{url}");
        }
    }

    proptest! {
        #[test]
        fn publisher_path_round_trips_through_the_parser(url in "udp://([a-z]{1,5}|10\\.0\\.0\\.[0-9]|\\[fd00::[1-9]\\])(:[1-9][0-9]{0,3})?") {
            let found = Publisher::parse(&url, "").unwrap();
            prop_assert_eq!(Publisher::parse(found.publisher.path(), ""), Ok(found));
        }

        #[test]
        fn arbitrary_urls_never_panic(url in any::<String>()) {
            let _ = Publisher::parse(&url, "t");
            let _ = Publisher::parse(&format!("udp://{url}"), "t");
        }
    }

    #[test]
    fn format_parameter_appears_in_the_url_but_not_in_the_delivery_path() {
        let read = |options: &str| Publisher::parse(&format!("udp://h:1{options}"), "topic");
        for (options, url, warning_count) in [
            ("", "udp://h:1", 0),
            ("?format=ceilometer", "udp://h:1", 0),
            ("/?format=Compact", "udp://h:1?format=compact", 0),
            ("?formt=compact", "udp://h:1", 1),
            ("?x=1&format=compact", "udp://h:1?format=compact", 1),
        ] {
            let ParsedUrl {
                publisher,
                warnings,
            } = read(options).unwrap();
            assert_eq!(
                (publisher.url().as_str(), warnings.len()),
                (url, warning_count)
            );
            assert_eq!(publisher.path(), "udp://h:1");
        }
        let error = read("?format=small").unwrap_err().to_string();
        assert!(error.ends_with("expected compact or ceilometer"), "{error}");
    }
}
