//! Holds each option's raw value and origin, after the `config` crate has merged the sources.
//!
//! The sources are configuration files, systemd credentials and environment variables.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use config::{Config, ConfigError, Value, ValueKind};

use super::origin::Origin;
use crate::schema::options::{DatabaseSettings, TransportSettings};
use crate::schema::spec::{DEFAULT, OptionSpec, group_key};

/// A specific option of Ceilometer or oslo.messaging whose value replaces that of one of our more general options,
/// regardless of which source sets either of them.
pub(crate) struct OverridingOption {
    pub(crate) group: &'static str,
    pub(crate) name: &'static str,
    replaces: OptionSpec,
}

/// The overriding options, in increasing order of precedence.
pub(crate) const OVERRIDING_OPTIONS: &[OverridingOption] = &[
    OverridingOption {
        group: DEFAULT,
        name: "notification_transport_url",
        replaces: TransportSettings::transport_url.spec,
    },
    OverridingOption {
        group: "oslo_messaging_notifications",
        name: "transport_url",
        replaces: TransportSettings::transport_url.spec,
    },
    OverridingOption {
        group: "database",
        name: "metering_connection",
        replaces: DatabaseSettings::connection.spec,
    },
];

/// The section and name of the option that holds additional query parameters, which oslo.db appends to the connection
/// URL.
pub(crate) const CONNECTION_PARAMETERS: (&str, &str) = ("database", "connection_parameters");

/// Returns the key under which an option is stored in the `config` crate. Option names of other services may contain
/// dots or subscripts. The leading bracket prevents the crate from parsing such a key as a nested path.
pub(crate) fn key(group: &str, name: &str) -> String {
    format!("[{}] {name}", group_key(group))
}

/// A value before substitution and parsing.
#[derive(Clone)]
pub(crate) struct RawValue {
    pub(crate) text: String,
    pub(crate) origin: Origin,
}

impl RawValue {
    /// Wraps `text` in a `config::Value`. The origin is encoded as a string so that it survives the merge.
    pub(crate) fn encode(text: &str, origin: &Origin) -> Value {
        Value::new(Some(&origin.to_uri()), text)
    }

    fn decode(value: Value) -> Result<Self, ConfigError> {
        let origin = value.origin().and_then(Origin::from_uri);
        let origin = origin.ok_or_else(|| ConfigError::Message("value has no origin".into()))?;
        let text = value.into_string()?;
        Ok(RawValue { text, origin })
    }
}

/// Decodes the values of one option. A repeatable option is stored as a table whose keys sort in reading order, because
/// the `config` crate merges tables across sources but replaces arrays.
fn decode_values(value: Value) -> Result<Vec<RawValue>, ConfigError> {
    match value.kind {
        ValueKind::Table(repeated) => {
            let sorted: BTreeMap<String, Value> = repeated.into_iter().collect();
            sorted.into_values().map(RawValue::decode).collect()
        }
        _ => Ok(vec![RawValue::decode(value)?]),
    }
}

/// The highest-precedence value of each option. Options of other services are included, because a `$name` substitution
/// may refer to them.
#[derive(Clone, Default)]
pub(crate) struct Merged(BTreeMap<String, Vec<RawValue>>);

impl Merged {
    /// Takes the result of the `config` crate's merge, and applies [`OVERRIDING_OPTIONS`] to it.
    pub(crate) fn new(config: Config) -> Result<Self, ConfigError> {
        let mut merged = Merged::default();
        for (key, value) in config.cache.into_table()? {
            merged.0.insert(key, decode_values(value)?);
        }
        for option in OVERRIDING_OPTIONS {
            if let Some(value) = merged.last(option.group, option.name)
                && !value.text.is_empty()
            {
                merged.set(&option.replaces, vec![value.clone()]);
            }
        }
        Ok(merged)
    }

    /// An option's values: none if it is unset, several only if it is repeatable.
    pub(crate) fn get(&self, group: &str, name: &str) -> &[RawValue] {
        self.0.get(&key(group, name)).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn last(&self, group: &str, name: &str) -> Option<&RawValue> {
        self.get(group, name).last()
    }

    pub(crate) fn set(&mut self, spec: &OptionSpec, values: Vec<RawValue>) {
        self.0.insert(key(spec.group, spec.name), values);
    }
}
