//! Defines the records of quarantined messages: authentic ones that the database could not store.
//!
//! Pure: no I/O and no clock.

use serde::{Serialize, Serializer};

use super::UtcTime;

/// The summary of a message that could not be stored, without its body. The strings come from the network. The JSON
/// field names are a stable interface.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Quarantined {
    /// The ID of the quarantine entry.
    pub id: i64,
    /// The time of quarantining, by the database clock.
    #[serde(rename = "quarantined_at", serialize_with = "crate::as_text")]
    pub at: UtcTime,
    /// Seconds since the message was quarantined.
    pub age_seconds: f64,
    /// The reason code, as used in metric labels.
    pub reason: String,
    /// A description of the reason: the database's error message if the database rejected the message.
    pub detail: String,
    /// The reporting host, or `None` for a plain Ceilometer sender.
    #[serde(rename = "observer")]
    pub reporter: Option<String>,
    /// The meter's name.
    pub meter: String,
    /// The resource ID.
    pub resource_id: String,
    /// The message ID.
    pub message_id: String,
}

/// A quarantined message with its body.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct QuarantinedMessage {
    /// The summary of the message.
    #[serde(flatten)]
    pub about: Quarantined,
    /// The message as JSON, with the field names of the wire format.
    #[serde(serialize_with = "serialize_json_text")]
    pub message: String,
}

/// Serializes JSON text as the value it encodes, and any other text as a string.
fn serialize_json_text<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    match serde_json::from_str::<serde_json::Value>(text) {
        Ok(value) => value.serialize(serializer),
        Err(_) => text.serialize(serializer),
    }
}
