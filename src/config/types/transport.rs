//! Defines the broker settings and parses oslo.messaging's `transport_url`.
//!
//! The URL lists the members of one RabbitMQ cluster, each with its own credentials:
//!
//! ```text
//! rabbit://USER:PASSWORD@HOST1:5672,USER:PASSWORD@HOST2:5672/VIRTUAL_HOST?ssl=true
//! ```
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use ha_model::Secret;

use super::connection::{join_host_port, parse_host_port, percent_decode, percent_decode_query};
use super::value::parse_bool;

/// Maximum number of brokers in one configuration. Clusters have three or five.
pub const BROKERS_MAX: usize = 16;

/// The default AMQP port.
pub(super) const AMQP_PORT: u16 = 5672;

/// RabbitMQ's default user name and password.
const GUEST: &str = "guest";

/// Maximum number of query parameters in a URL; more are rejected. The driver has about 50 options.
const OPTIONS_MAX: usize = 64;

/// The expected URL format, for error messages.
const EXPECTED: &str = "rabbit://USER:PASSWORD@HOST:PORT[,USER:PASSWORD@HOST:PORT]/VIRTUAL_HOST \
    (in credentials, encode / ? # , as %2F %3F %23 %2C)";

/// Unsupported oslo.messaging drivers that are safe to name in an error message. Any other text before `://` might be a
/// secret.
const UNSUPPORTED_DRIVERS: &[&str] = &["amqp", "fake", "kafka", "kombu", "pika", "qpid", "zmq"];

/// Connection and declaration settings for a broker cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerSettings {
    /// Whether a broker is explicitly configured. If not, the other fields hold oslo.messaging's defaults.
    pub is_chosen: bool,
    /// Whether the broker options are free of errors.
    pub is_usable: bool,
    /// The cluster members, in the order they are tried. Never empty.
    pub members: Vec<BrokerMember>,
    /// The virtual host.
    pub virtual_host: String,
    /// TLS settings, or `None` if TLS is disabled.
    pub tls: Option<BrokerTls>,
    /// The heartbeat timeout, after which an idle connection counts as dead. `None` disables heartbeats.
    pub heartbeat: Option<Duration>,
    /// Exchange and queue declaration settings.
    pub declared: Declared,
}

/// TLS settings for a broker. Its certificate must be signed by a trusted CA and match its host name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerTls {
    /// A file of trusted CA certificates, or `None` to use the system's.
    pub ca: Option<PathBuf>,
    /// The paths of the client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// The parameters with which the exchange and queues are declared.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Declared {
    /// The topic exchange.
    pub exchange: String,
    /// Whether the exchange and queues survive a broker restart.
    pub durable: bool,
    /// Whether the exchange and queues are deleted when no longer used.
    pub auto_delete: bool,
    /// Whether to request mirrored queues with the queue argument that RabbitMQ before 3.0 uses.
    pub mirrored: bool,
    /// Whether queues are quorum queues.
    pub quorum: bool,
}

/// One broker of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerMember {
    /// A host name, or an address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The user name.
    pub user: String,
    /// The password.
    pub password: Secret,
}

impl BrokerSettings {
    /// Builds the settings from a URL alone, for a client that declares nothing. The error never quotes the URL.
    pub fn from_url(url: &str) -> Result<BrokerSettings, String> {
        let transport = parse(url).map_err(|expected| format!("expected {expected}"))?;
        if transport.members.is_empty() || transport.has_fragment {
            return Err(format!("expected {EXPECTED}"));
        }
        let option = |name: &str| {
            let mut options = transport.options.iter();
            let (_, value) = options.rfind(|(key, _)| key == name)?;
            Some(value.as_str())
        };
        let path = |name: &str| option(name).map(PathBuf::from);
        let has_tls = match option("ssl") {
            Some(value) => parse_bool(value).ok_or("expected ssl to be true or false")?,
            None => false,
        };
        let tls = BrokerTls {
            ca: path("ssl_ca_file"),
            identity: path("ssl_cert_file").zip(path("ssl_key_file")),
        };
        Ok(BrokerSettings {
            is_chosen: true,
            is_usable: true,
            tls: has_tls.then_some(tls),
            members: transport.members,
            virtual_host: transport.virtual_host.unwrap_or_else(|| "/".to_owned()),
            ..BrokerSettings::default()
        })
    }
}

impl fmt::Display for BrokerMember {
    /// Formats the host and port, without credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join_host_port(&self.host, self.port))
    }
}

/// A parsed transport URL.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Transport {
    /// The brokers. Empty if the URL has no host.
    pub(crate) members: Vec<BrokerMember>,
    /// The virtual host, if the URL has one.
    pub(crate) virtual_host: Option<String>,
    /// The query parameters, which set driver options.
    pub(crate) options: Vec<(String, String)>,
    /// Whether only some of the brokers have a user and a password.
    pub(crate) has_mixed_logins: bool,
    /// Whether the URL has a `#` fragment, which is ignored.
    pub(crate) has_fragment: bool,
}

/// Parses a transport URL; an empty URL sets nothing. The error describes the expected format and quotes only a driver
/// name from the URL.
pub(crate) fn parse(url: &str) -> Result<Transport, String> {
    if url.is_empty() {
        return Ok(Transport::default());
    }
    let after_scheme = strip_rabbit_scheme(url)?;
    let (before_fragment, fragment) = after_scheme.split_once('#').unwrap_or((after_scheme, ""));
    let (hosts_and_path, query) = before_fragment
        .split_once('?')
        .unwrap_or((before_fragment, ""));
    let (hosts, virtual_host) = match hosts_and_path.split_once('/') {
        // An empty path selects the virtual host `/`.
        Some((hosts, "")) => (hosts, Some("/".to_owned())),
        Some((hosts, path)) => (hosts, Some(percent_decode(path, "the virtual host")?)),
        None => (hosts_and_path, None),
    };

    let mut members = Vec::new();
    let mut login_count = 0;
    for text in hosts.split(',').filter(|text| !text.is_empty()) {
        members.push(parse_member(text)?);
        if has_full_login(text) {
            login_count += 1;
        }
    }
    if members.len() > BROKERS_MAX {
        return Err(format!("at most {BROKERS_MAX} brokers"));
    }
    Ok(Transport {
        has_mixed_logins: login_count > 0 && login_count < members.len(),
        members,
        virtual_host,
        options: parse_query(query)?,
        has_fragment: !fragment.is_empty(),
    })
}

/// Returns the text after `rabbit://`. Any other scheme, which oslo.messaging calls a driver, is an error.
fn strip_rabbit_scheme(url: &str) -> Result<&str, String> {
    let (driver, after_scheme) = url.split_once("://").ok_or(EXPECTED)?;
    if driver.eq_ignore_ascii_case("rabbit") {
        Ok(after_scheme)
    } else if has_unsupported_driver(url) {
        Err(format!(
            "{EXPECTED}: driver {driver} is not supported, only rabbit"
        ))
    } else {
        Err(EXPECTED.to_owned())
    }
}

/// Whether a URL names an unsupported oslo.messaging driver.
pub(crate) fn has_unsupported_driver(url: &str) -> bool {
    let driver = url.split_once("://").map_or("", |(driver, _)| driver);
    UNSUPPORTED_DRIVERS.contains(&driver.to_ascii_lowercase().as_str())
}

/// Whether a broker's part of the URL starts with both a user and a password.
fn has_full_login(member: &str) -> bool {
    member
        .rsplit_once('@')
        .is_some_and(|(login, _)| login.contains(':'))
}

/// Parses one `USER:PASSWORD@HOST:PORT`. Missing parts get RabbitMQ's defaults; credentials are not inherited from the
/// previous broker.
fn parse_member(text: &str) -> Result<BrokerMember, String> {
    let (login, address) = text.rsplit_once('@').unwrap_or(("", text));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let address = if address.is_empty() || address.starts_with(':') {
        format!("localhost{address}")
    } else {
        address.to_owned()
    };
    let (host, port) = parse_host_port(&address, AMQP_PORT).ok_or(EXPECTED)?;
    Ok(BrokerMember {
        host,
        port,
        user: decode_or_guest(user, "the user")?,
        password: Secret::new(decode_or_guest(password, "the password")?),
    })
}

/// Decodes a user name or password. An empty one becomes `guest`.
fn decode_or_guest(text: &str, what: &str) -> Result<String, String> {
    match text {
        "" => Ok(GUEST.to_owned()),
        text => percent_decode(text, what),
    }
}

/// Parses the query string. Parameters without a value are dropped, and repeated values are joined with commas.
fn parse_query(query: &str) -> Result<Vec<(String, String)>, String> {
    let mut options: Vec<(String, String)> = Vec::new();
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if value.is_empty() {
            continue;
        }
        let name = percent_decode_query(name)?;
        let value = percent_decode_query(value)?;
        match options.iter_mut().find(|(known, _)| *known == name) {
            Some((_, values)) => {
                values.push(',');
                values.push_str(&value);
            }
            None => options.push((name, value)),
        }
        if options.len() > OPTIONS_MAX {
            return Err(format!("at most {OPTIONS_MAX} query parameters"));
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Formats the members as `user:password@host:port`, with IPv6 addresses in brackets.
    fn shown(transport: &Transport) -> Vec<String> {
        let members = transport.members.iter();
        members
            .map(|member| format!("{}:{}@{member}", member.user, member.password.expose()))
            .collect()
    }

    #[test]
    fn errors_give_the_expected_format_without_quoting_the_url() {
        for (url, word) in [
            ("s3cret", "rabbit://USER"),
            ("s3cret://h", "rabbit://USER"),
            ("kafka://u:s3cret@h", "driver kafka is not supported"),
            ("amqp://u:s3cret@h", "driver amqp is not supported"),
            ("rabbit://u:s3cret/x@h:5672/", "%2F"),
            ("rabbit://u:s3cret?x@h:5672/", "%3F"),
            ("rabbit://u:s3cret#x@h:5672/", "%23"),
            ("rabbit://u:s3c,ret@h:5672/", "%2C"),
            ("rabbit://u:s3cret@h:/", "rabbit://USER"),
            ("rabbit://u:s3cret@h:0/", "rabbit://USER"),
            ("rabbit://u:s3cret@h:65536/", "rabbit://USER"),
            ("rabbit://u:s3cret@h:amqp/", "rabbit://USER"),
            ("rabbit://u:s3cret@a b/", "rabbit://USER"),
            ("rabbit://u:s3cret@[::1/", "rabbit://USER"),
            ("rabbit://u:s3cret@[::1]5672/", "rabbit://USER"),
            ("rabbit://u:s3cret@[h]/", "rabbit://USER"),
            ("rabbit://u:s3cret@fd00::1:x/", "rabbit://USER"),
            (
                "rabbit://u:s3cret%ff@h/",
                "percent-encoded UTF-8 in the password",
            ),
            (
                "rabbit://u:s3cret@h/%ff",
                "percent-encoded UTF-8 in the virtual host",
            ),
        ] {
            let error = parse(url).unwrap_err();
            assert!(error.contains(word), "{url}: {error}");
            assert!(!error.contains("s3c"), "{url}: {error}");
        }
    }

    #[test]
    fn broker_and_parameter_counts_are_limited() {
        let hosts = |count: usize| format!("rabbit://{}/", vec!["h"; count].join(","));
        assert_eq!(
            parse(&hosts(BROKERS_MAX)).unwrap().members.len(),
            BROKERS_MAX
        );
        assert!(
            parse(&hosts(BROKERS_MAX + 1))
                .unwrap_err()
                .contains("16 brokers")
        );
        let options = |count: usize| {
            let pairs: Vec<String> = (0..count).map(|number| format!("o{number}=1")).collect();
            format!("rabbit://h/?{}", pairs.join("&"))
        };
        let at_limit = parse(&options(OPTIONS_MAX)).unwrap();
        assert_eq!(at_limit.options.len(), OPTIONS_MAX);
        assert!(
            parse(&options(OPTIONS_MAX + 1))
                .unwrap_err()
                .contains("64 query parameters")
        );
    }

    #[test]
    fn fragments_and_mixed_credentials_are_detected() {
        let found = parse("rabbit://u:p@a,b/v#x").unwrap();
        assert!(found.has_fragment && found.has_mixed_logins);
        let found = parse("rabbit://u:p@a,u:q@b/v#").unwrap();
        assert!(!found.has_fragment && !found.has_mixed_logins);
        assert!(!parse("rabbit://a,b/v").unwrap().has_mixed_logins);
        assert!(parse("rabbit://u@a,u:p@b/v").unwrap().has_mixed_logins);
    }

    proptest! {
        #[test]
        fn encoded_credentials_are_decoded_and_the_password_is_hidden(
            user in "[^\\p{C}]{1,8}",
            password in "[^\\p{C}]{1,12}",
            virtual_host in "[^\\p{C}]{1,8}",
        ) {
            let coded = |text: &str| -> String {
                text.bytes().map(|byte| format!("%{byte:02X}")).collect()
            };
            let login = format!("{}:{}", coded(&user), coded(&password));
            let url = format!("rabbit://{login}@[fd00::1]:1,{login}@b/{}", coded(&virtual_host));
            let found = parse(&url).unwrap();
            let expected = [format!("{user}:{password}@[fd00::1]:1"), format!("{user}:{password}@b:5672")];
            prop_assert_eq!(shown(&found), expected);
            prop_assert_eq!(found.virtual_host.as_deref(), Some(virtual_host.as_str()));
            let long = password.chars().count() > 6;
            let debug = format!("{:?}", found.members);
            prop_assert!(!long || !debug.contains(&password));
        }

        #[test]
        fn arbitrary_urls_never_panic_or_appear_in_errors(text in "\\PC{0,40}", begin in 0..4usize) {
            let begin = ["", "rabbit://", "rabbit://u:", "rabbit://u:p@h/"][begin];
            if let Err(error) = parse(&format!("{begin}{text}")) {
                prop_assert!(text.len() < 8 || !error.contains(&text));
            }
        }
    }
}
