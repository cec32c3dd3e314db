//! Wraps and unwraps metering messages in oslo.messaging's notification envelope, version 2.0.
//!
//! The *body* of an AMQP message is the envelope. It holds the *notification* as one JSON string, and the
//! notification's *payload* is the list of metering messages:
//!
//! ```text
//! {"oslo.message": "{\"event_type\": …, \"payload\": [message, …]}", "oslo.version": "2.0"}
//! ```
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use ha_model::{UtcTime, Value, uuid};
use serde::{Serialize, Serializer};

use super::msgpack::Message;
use super::{Refusal, json};

/// Maximum size of an AMQP body. One poll of an agent yields a few hundred messages of 0.7 kB each, and Ceilometer's
/// poll of a whole region yields a few thousand. A larger body is rejected entirely.
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// Maximum number of messages per body. A body within the size limit cannot hold this many valid messages. Additional
/// messages are rejected.
pub const BODY_MESSAGES_MAX: usize = 10_000;

/// The header fields of a notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification<'a> {
    /// The sending host.
    pub host: &'a str,
    /// The topic, followed by a dot and the meter name if each meter has its own notification.
    pub event_type: &'a str,
    /// The notification's unique ID: 128 random bits.
    pub id: u128,
    /// The send time.
    pub at: UtcTime,
}

/// The AMQP content type of a body.
pub const CONTENT_TYPE: &str = "application/json";
/// The AMQP content encoding of a body.
pub const CONTENT_ENCODING: &str = "utf-8";
/// Persistent delivery, as in oslo.messaging: a durable queue keeps the message across a broker restart.
pub const DELIVERY_MODE: u8 = 2;

/// Encodes messages as a notification body.
///
/// Returns `None` if a message cannot be represented in JSON. This never happens with an agent's messages.
pub fn encode<K: AsRef<str>>(
    notification: &Notification<'_>,
    messages: &[Vec<(K, Value)>],
) -> Option<Vec<u8>> {
    let uuid_version = 4;
    let inner = NotificationJson {
        message_id: uuid(notification.id, uuid_version),
        publisher_id: format!("telemetry.publisher.{}", notification.host),
        event_type: notification.event_type,
        priority: "SAMPLE",
        payload: messages.iter().map(|message| JsonObject(message)).collect(),
        timestamp: notification.at.to_sql_text(),
        unique_id: format!("{:032x}", notification.id),
    };
    let inner = serde_json::to_string(&inner).ok()?;
    let outer = serde_json::json!({ "oslo.message": inner, "oslo.version": "2.0" });
    serde_json::to_vec(&outer).ok()
}

/// The unparsed JSON text of a body's messages. The syntax of the whole body has been checked.
#[derive(Debug)]
pub struct Body<'a>(Cow<'a, str>);

/// Removes the envelope from a body and extracts its payload.
pub fn open(body: &[u8]) -> Result<Body<'_>, Refusal> {
    // Unescaping an enveloped notification makes a temporary copy, from which the payload cannot be borrowed.
    let payload = match unwrap_notification(body)? {
        Cow::Borrowed(text) => find_payload(text)?.map(Cow::Borrowed),
        Cow::Owned(text) => find_payload(&text)?.map(|payload| Cow::Owned(payload.to_owned())),
    };
    payload.map(Body).ok_or(Refusal::NotAnEnvelope)
}

/// Returns the notification's JSON text. As in oslo.messaging, a body without an envelope is itself the notification.
pub(super) fn unwrap_notification(body: &[u8]) -> Result<Cow<'_, str>, Refusal> {
    if body.len() > BODY_BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    let text = std::str::from_utf8(body).map_err(|_| Refusal::BadText)?;
    let envelope_members = find_members(text, ["oslo.message", "oslo.version"])?;
    let [Some(message), Some(version)] = envelope_members else {
        return Ok(Cow::Borrowed(text));
    };
    let version = json::decode_string(version)?;
    let notification = json::decode_string(message)?;
    let is_supported = version.as_deref().is_some_and(is_supported_version);
    match notification {
        Some(text) if is_supported => Ok(Cow::Owned(text.into_owned())),
        _ => Err(Refusal::NotAnEnvelope),
    }
}

/// Whether an envelope's major version is 2. Minor versions are backward compatible.
fn is_supported_version(version: &str) -> bool {
    version.split('.').next() == Some("2")
}

impl Body<'_> {
    /// Decodes the messages lazily, without verifying them. An invalid message does not affect the others. Only one
    /// decoded message is in memory at a time, unless the caller keeps them.
    pub fn messages(&self) -> impl Iterator<Item = Result<Message<'_>, Refusal>> {
        // Take one message more than allowed, so that all of the excess counts as one rejection.
        json::decode_messages(&self.0)
            .take(BODY_MESSAGES_MAX + 1)
            .enumerate()
            .map(|(index, message)| {
                if index == BODY_MESSAGES_MAX {
                    Err(Refusal::TooManyMessages)
                } else {
                    message
                }
            })
    }
}

/// Returns the JSON text of a notification's payload.
fn find_payload(notification: &str) -> Result<Option<&str>, Refusal> {
    let [payload] = find_members(notification, ["payload"])?;
    Ok(payload)
}

/// Returns the JSON texts of the named members of an object, in the order of `names`. A missing member yields `None`.
fn find_members<'a, const N: usize>(
    text: &'a str,
    names: [&str; N],
) -> Result<[Option<&'a str>; N], Refusal> {
    let mut members: [Option<&'a str>; N] = [None; N];
    json::for_each_member(text, |key, value| {
        for (name, member) in names.iter().zip(&mut members) {
            if *name != key {
                continue;
            }
            if member.is_some() {
                return Err(Refusal::DuplicateKey);
            }
            *member = Some(value);
        }
        Ok(())
    })?;
    Ok(members)
}

/// A notification, with its fields in the order in which oslo.messaging writes them.
#[derive(Serialize)]
#[serde(bound = "K: AsRef<str>")]
struct NotificationJson<'a, K> {
    message_id: String,
    publisher_id: String,
    event_type: &'a str,
    priority: &'static str,
    payload: Vec<JsonObject<'a, K>>,
    timestamp: String,
    #[serde(rename = "_unique_id")]
    unique_id: String,
}

/// Serialises a message's entries as a JSON object.
struct JsonObject<'a, K>(&'a [(K, Value)]);

impl<K: AsRef<str>> Serialize for JsonObject<'_, K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = self
            .0
            .iter()
            .map(|(key, value)| (key.as_ref(), JsonValue(value)));
        serializer.collect_map(entries)
    }
}

/// Serialises a value as JSON that parses back to exactly the same value. This is necessary because the signature
/// covers the value's Python string representation.
struct JsonValue<'a>(&'a Value);

impl Serialize for JsonValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Null => serializer.serialize_unit(),
            Value::Bool(truth) => serializer.serialize_bool(*truth),
            Value::Int(number) => serializer.serialize_i128(*number),
            Value::Float(number) if number.is_finite() => serializer.serialize_f64(*number),
            Value::Float(_) => Err(serde::ser::Error::custom(
                "JSON cannot represent NaN or infinity",
            )),
            Value::Text(text) => serializer.serialize_str(text),
            Value::List(items) => serializer.collect_seq(items.iter().map(JsonValue)),
            Value::Map(entries) => JsonObject(entries).serialize(serializer),
        }
    }
}
