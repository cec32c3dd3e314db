//! Wraps and unwraps metering messages in oslo.messaging's notification envelope, version 2.0.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use serde::{Serialize, Serializer};

use super::msgpack::Message as Decoded;
use super::{Refusal, json};
use crate::model::{UtcTime, Value, uuid};

/// The longest body that is looked at. A round of ours has some hundred messages of 0.7 kB, a poll of a
/// whole region by Ceilometer some thousand. A longer one is refused whole.
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// The most messages in one body: more than fit in one of honest messages. A longer list is refused from
/// there on.
pub const BODY_MESSAGES_MAX: usize = 10_000;

/// What a notification says beside its messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification<'a> {
    /// The host that sends it.
    pub host: &'a str,
    /// The topic, and behind a dot the meter's name where there is a notification for each meter.
    pub event_type: &'a str,
    /// An id of its own, of 128 random bits.
    pub id: u128,
    /// When it is sent.
    pub at: UtcTime,
}

/// The content type of a body.
pub const CONTENT_TYPE: &str = "application/json";
/// Its encoding.
pub const CONTENT_ENCODING: &str = "utf-8";
/// Persistent, as oslo.messaging sends: a durable queue keeps it over a restart of the broker.
pub const DELIVERY_MODE: u8 = 2;

/// The body that brings these messages.
///
/// None where a message can't be told in JSON, which holds for no message of ours.
pub fn encode<K: AsRef<str>>(
    notification: &Notification<'_>,
    messages: &[Vec<(K, Value)>],
) -> Option<Vec<u8>> {
    let inner = Inner {
        message_id: uuid(notification.id, 4),
        publisher_id: format!("telemetry.publisher.{}", notification.host),
        event_type: notification.event_type,
        priority: "SAMPLE",
        payload: messages.iter().map(|message| Message(message)).collect(),
        timestamp: notification.at.to_sql_text(),
        unique_id: format!("{:032x}", notification.id),
    };
    let inner = serde_json::to_string(&inner).ok()?;
    let outer = serde_json::json!({ "oslo.message": inner, "oslo.version": "2.0" });
    serde_json::to_vec(&outer).ok()
}

/// The messages of a body, as the text that they are. Its syntax was checked, and the body's from begin to end.
#[derive(Debug)]
pub struct Body<'a>(Cow<'a, str>);

/// Opens a body.
pub fn open(body: &[u8]) -> Result<Body<'_>, Refusal> {
    let payload = match notification(body)? {
        Cow::Borrowed(text) => payload(text)?.map(Cow::Borrowed),
        Cow::Owned(text) => payload(&text)?.map(|payload| Cow::Owned(payload.to_owned())),
    };
    payload.map(Body).ok_or(Refusal::NotAnEnvelope)
}

/// The text of the notification in a body. Without an envelope it is the body itself, as for oslo.messaging.
pub(super) fn notification(body: &[u8]) -> Result<Cow<'_, str>, Refusal> {
    if body.len() > BODY_BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    let text = std::str::from_utf8(body).map_err(|_| Refusal::BadText)?;
    let [Some(message), Some(version)] = parts(text, ["oslo.message", "oslo.version"])? else {
        return Ok(Cow::Borrowed(text));
    };
    // Another minor version says the same and more.
    let version = json::string(version)?;
    let is_ours = version.is_some_and(|text| text.split('.').next() == Some("2"));
    let message = json::string(message)?.filter(|_| is_ours);
    message
        .map(|text| Cow::Owned(text.into_owned()))
        .ok_or(Refusal::NotAnEnvelope)
}

impl Body<'_> {
    /// Its messages, not yet verified, one after the other: a bad one costs itself alone, and no more than
    /// one is in memory unless somebody keeps it.
    pub fn messages(&self) -> impl Iterator<Item = Result<Decoded<'_>, Refusal>> {
        let messages = json::messages(&self.0)
            .take(BODY_MESSAGES_MAX + 1)
            .enumerate();
        messages.map(|(index, message)| match index {
            BODY_MESSAGES_MAX => Err(Refusal::TooManyMessages),
            _ => message,
        })
    }
}

/// The text of a notification's messages.
fn payload(notification: &str) -> Result<Option<&str>, Refusal> {
    let [payload] = parts(notification, ["payload"])?;
    Ok(payload)
}

/// The texts of these members of a map.
fn parts<'a, const N: usize>(
    text: &'a str,
    names: [&str; N],
) -> Result<[Option<&'a str>; N], Refusal> {
    let mut parts = [None; N];
    json::members(text, |key, value| {
        let part = parts.iter_mut().zip(names).find(|(_, name)| *name == key);
        match part.and_then(|(part, _)| part.replace(value)) {
            Some(_) => Err(Refusal::DuplicateKey),
            None => Ok(()),
        }
    })?;
    Ok(parts)
}

/// A notification in the order in which oslo.messaging writes it.
#[derive(Serialize)]
#[serde(bound = "K: AsRef<str>")]
struct Inner<'a, K> {
    message_id: String,
    publisher_id: String,
    event_type: &'a str,
    priority: &'static str,
    payload: Vec<Message<'a, K>>,
    timestamp: String,
    #[serde(rename = "_unique_id")]
    unique_id: String,
}

struct Message<'a, K>(&'a [(K, Value)]);

impl<K: AsRef<str>> Serialize for Message<'_, K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = self.0.iter();
        serializer.collect_map(entries.map(|(key, value)| (key.as_ref(), Json(value))))
    }
}

/// A value as JSON, whose text reads back as the same value: what was signed is its Python text.
struct Json<'a>(&'a Value);

impl Serialize for Json<'_> {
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
            Value::List(items) => serializer.collect_seq(items.iter().map(Json)),
            Value::Map(entries) => Message(entries).serialize(serializer),
        }
    }
}
