//! Defines the records of quarantined messages: authentic ones that the database could not store.
//!
//! Pure: no I/O and no clock.

use serde::{Serialize, Serializer};

use super::UtcTime;

/// A message that could not be stored, without the message itself. Its texts came from the network. The names in
/// JSON are a contract.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Quarantined {
    /// Its number in the quarantine.
    pub id: i64,
    /// When it was put there, by the database's clock.
    #[serde(rename = "quarantined_at", serialize_with = "crate::model::as_text")]
    pub at: UtcTime,
    /// How long ago that was.
    pub age_seconds: f64,
    /// Why, as in metric labels.
    pub reason: String,
    /// Why in words; the engine's own where it refused.
    pub detail: String,
    /// Who saw it; None for a plain Ceilometer sender's.
    pub observer: Option<String>,
    /// The meter's name.
    pub meter: String,
    /// The resource.
    pub resource_id: String,
    /// The message's own id.
    pub message_id: String,
}

/// The same with the message.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct QuarantinedMessage {
    /// What is said about it.
    #[serde(flatten)]
    pub about: Quarantined,
    /// The message as JSON, under the names of the wire.
    #[serde(serialize_with = "as_json")]
    pub message: String,
}

/// A text of JSON as what it says, and one that is no JSON as a text.
fn as_json<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    match serde_json::from_str::<serde_json::Value>(text) {
        Ok(value) => value.serialize(serializer),
        Err(_) => text.serialize(serializer),
    }
}
