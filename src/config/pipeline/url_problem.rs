//! Defines the errors and warnings about a publisher URL.
//!
//! Pure: no I/O and no clock.

/// Maximum length of a URL parameter name that is quoted in a message. This is twice the length of Ceilometer's longest
/// parameter name.
const OPTION_CHARS_MAX: usize = 32;

/// An invalid or unsupported publisher URL. Messages quote only parts that cannot be a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum PublisherError {
    /// A scheme of Ceilometer, such as `kafka`, and a hint that is appended to the message.
    #[error("unsupported publisher {0}://, expected udp://host:port or notifier://{1}")]
    UnsupportedScheme(&'static str, &'static str),
    /// Any other scheme, and a hint such as `; did you mean udp`.
    #[error("unknown publisher {0}://, expected udp://host:port or notifier://{1}")]
    UnknownScheme(String, &'static str),
    #[error("invalid publisher URL, expected udp://host:port or notifier://")]
    NotAUrl,
    #[error(
        "udp:// takes no credentials; use udp://host:port and set [publisher] telemetry_secret"
    )]
    CredentialsInUrl,
    #[error("invalid host in udp:// publisher, expected udp://host:port (IPv6 in brackets)")]
    InvalidHost,
    #[error("invalid port {0:?} in udp:// publisher, expected 1 to 65535")]
    InvalidPort(String),
    #[error("invalid format {0:?} in udp:// publisher, expected compact or ceilometer")]
    InvalidFormat(String),
    #[error(
        "notifier:// takes no broker address; use notifier://?topic=TOPIC and set [DEFAULT] \
         transport_url"
    )]
    BrokerInUrl,
    #[error("notifier:// takes one topic; add a separate publisher for each")]
    SeveralTopics,
    #[error(
        "invalid notifier:// topic in ?topic= or [publisher_notifier] metering_topic, expected up \
         to 200 letters, digits, '.', '_' and '-'"
    )]
    InvalidTopic,
    #[error("invalid {name} {found:?} in notifier:// publisher, expected {expected}")]
    InvalidParameter {
        name: &'static str,
        found: String,
        expected: &'static str,
    },
}

/// A non-fatal problem in a publisher URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum UrlWarning {
    /// A description of a part that is ignored.
    Ignored(String),
    /// The `driver` parameter, which is ignored because only RabbitMQ is supported.
    Driver,
    /// An unknown policy name.
    Policy(String),
}

impl UrlWarning {
    /// Creates the warning for an unknown parameter. Text that does not look like a name may be a password and is not
    /// quoted.
    pub(super) fn unknown_parameter(name: &str) -> Self {
        let is_name = (1..=OPTION_CHARS_MAX).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        UrlWarning::Ignored(if is_name {
            format!("unknown option {name}")
        } else {
            "unexpected text".to_owned()
        })
    }
}
