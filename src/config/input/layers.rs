//! Holds each option's raw value and origin, after the `config` crate has merged the sources.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use config::{Config, ConfigError, Value, ValueKind};

use super::origin::Origin;
use crate::schema::options::{DatabaseSettings, TransportSettings};
use crate::schema::spec::{DEFAULT, OptionSpec, group_key};

/// Ceilometer and oslo.messaging options that override a more general option, regardless of which source sets them.
/// Each entry is (section, name, overridden option). Earlier entries take precedence.
pub(crate) const OVERRIDING_OPTIONS: &[(&str, &str, OptionSpec)] = &[
    (
        "database",
        "metering_connection",
        DatabaseSettings::connection.spec,
    ),
    (
        "oslo_messaging_notifications",
        "transport_url",
        TransportSettings::transport_url.spec,
    ),
    (
        DEFAULT,
        "notification_transport_url",
        TransportSettings::transport_url.spec,
    ),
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

/// The highest-precedence value of each option. Options of other services are included, because a `$name` substitution
/// may refer to them.
#[derive(Clone, Default)]
pub(crate) struct Merged(BTreeMap<String, Vec<RawValue>>);

impl Merged {
    pub(crate) fn new(config: Config) -> Result<Self, ConfigError> {
        let mut merged = Merged::default();
        for (key, value) in config.cache.into_table()? {
            let values = match value.kind {
                ValueKind::Table(repeated) => {
                    // The keys of a repeatable option's values sort in reading order.
                    let sorted: BTreeMap<String, Value> = repeated.into_iter().collect();
                    sorted.into_values().collect()
                }
                _ => vec![value],
            };
            let values = values.into_iter().map(RawValue::decode);
            merged.0.insert(key, values.collect::<Result<_, _>>()?);
        }
        // A later `set` replaces an earlier one, so the list is applied backwards to let its first entry win.
        for (group, name, overridden) in OVERRIDING_OPTIONS.iter().rev() {
            if let Some(value) = merged.last(group, name)
                && !value.text.is_empty()
            {
                merged.set(overridden, vec![value.clone()]);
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
