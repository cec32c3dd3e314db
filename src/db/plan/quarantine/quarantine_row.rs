//! Builds the `ha_quarantine` row for a message that cannot be stored.
//!
//! Pure: no I/O and no clock.

use ha_model::{Identity, Received, ReceivedMeter, Value};
use md5::{Digest, Md5};

use crate::json::{self, NonFinite};
use crate::plan::rows::{MAX_MESSAGE_ID, MAX_TEXT, RowRefusal};
use crate::session::SqlColumn;

/// The maximum size of a quarantined message as JSON, in bytes. It fits every engine's `TEXT`, and no datagram carries
/// much more. A longer message is truncated and marked as such.
pub(crate) const QUARANTINE_MESSAGE_BYTES_MAX: usize = 65_000;

/// How much of an oversized message is kept. The message is ASCII, so quoting it as a JSON string at most doubles its
/// size. Subtracting 64 leaves room for the object around that string.
const HEAD_CHARS_MAX: usize = QUARANTINE_MESSAGE_BYTES_MAX / 2 - 64;

/// The maximum length of the engine's error message, in characters. It names a column and a value; anything longer is
/// truncated.
const DETAIL_CHARS_MAX: usize = 1024;

/// Builds the row for a message that cannot be stored. `detail` explains the reason, using the engine's error message
/// if the engine rejected it.
pub(crate) fn quarantine_row(
    received: &Received,
    reason: RowRefusal,
    detail: &str,
) -> Vec<SqlColumn> {
    let message_json = message_to_json(received);
    let reporter = received
        .identity
        .as_ref()
        .map(|identity| identity.reporter.as_str());
    vec![
        ("digest", digest(received, &message_json).into()),
        ("reason", reason.as_str().into()),
        ("detail", truncate_chars(detail, DETAIL_CHARS_MAX).into()),
        (
            "observer",
            reporter.map(|text| truncate_chars(text, MAX_TEXT)).into(),
        ),
        (
            "meter",
            truncate_chars(&received.meter.name, MAX_TEXT).into(),
        ),
        (
            "resource_id",
            truncate_chars(&received.resource_id, MAX_TEXT).into(),
        ),
        (
            "message_id",
            truncate_chars(&received.message_id, MAX_MESSAGE_ID).into(),
        ),
        ("message", limit_json_size(message_json).into()),
    ]
}

/// Identifies a message as deduplication does: by reporter, epoch and sequence number, else by message ID, else by its
/// whole content.
fn digest(received: &Received, message_json: &str) -> String {
    let mut hash = Md5::new();
    match &received.identity {
        Some(Identity {
            reporter,
            epoch,
            seq,
        }) => {
            hash.update(epoch.to_be_bytes());
            hash.update(seq.to_be_bytes());
            hash.update(reporter);
        }
        None if received.message_id.is_empty() => hash.update(message_json),
        None => hash.update(&received.message_id),
    }
    format!("{:032x}", u128::from_be_bytes(hash.finalize().into()))
}

/// Serializes a message as ASCII JSON with the field names of the wire format. NaN and infinity become strings.
fn message_to_json(received: &Received) -> String {
    let Received {
        identity,
        path,
        evidence: _,
        arrived_at: _,
        message_id,
        signature,
        source,
        meter: ReceivedMeter { name, kind, unit },
        volume,
        resource_id,
        user_id,
        project_id,
        timestamp,
        metadata,
    } = received;
    let text = |text: &str| Value::from(text);
    let optional = |field: &Option<String>| field.as_deref().map_or(Value::Null, text);
    let mut entries = vec![
        ("message_id", text(message_id)),
        ("message_signature", text(signature)),
        ("source", text(source)),
        ("counter_name", text(name)),
        ("counter_type", optional(kind)),
        ("counter_unit", optional(unit)),
        ("counter_volume", volume.map_or(Value::Null, Value::from)),
        ("resource_id", text(resource_id)),
        ("user_id", optional(user_id)),
        ("project_id", optional(project_id)),
        ("timestamp", optional(&timestamp.map(|at| at.to_string()))),
        ("resource_metadata", Value::clone(metadata)),
        ("ha_path", optional(path)),
    ];
    if let Some(Identity {
        reporter,
        epoch,
        seq,
    }) = identity
    {
        entries.push(("ha_observer", text(reporter)));
        entries.push(("ha_epoch", Value::Int(i128::from(*epoch))));
        entries.push(("ha_seq", Value::Int(i128::from(*seq))));
    }
    write_json_object(entries)
}

fn write_json_object(entries: Vec<(&str, Value)>) -> String {
    let entries: Vec<(String, Value)> = entries
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect();
    json::write_map(&entries, NonFinite::Quoted)
}

/// Replaces an oversized message by a JSON object that holds the original length and the start of the message as a
/// string.
fn limit_json_size(message_json: String) -> String {
    if message_json.len() <= QUARANTINE_MESSAGE_BYTES_MAX {
        return message_json;
    }
    let length = i128::try_from(message_json.len()).unwrap_or(i128::MAX);
    let head = truncate_chars(&message_json, HEAD_CHARS_MAX);
    write_json_object(vec![
        ("cut_from_bytes", Value::Int(length)),
        ("head", Value::Text(head)),
    ])
}

fn truncate_chars(text: &str, characters: usize) -> String {
    text.chars().take(characters).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ha_model::UtcTime;

    use super::*;
    use crate::session::SqlValue;

    fn message(volume: f64, metadata: Value) -> Received {
        Received {
            identity: Some(Identity {
                reporter: "n".into(),
                epoch: 7,
                seq: 9,
            }),
            path: None,
            evidence: ha_model::Evidence::default(),
            arrived_at: None,
            message_id: "m".into(),
            signature: "s".into(),
            source: "openstack".into(),
            meter: ReceivedMeter {
                name: "cpu".into(),
                kind: None,
                unit: None,
            },
            volume: Some(volume),
            resource_id: "r".into(),
            user_id: None,
            project_id: None,
            timestamp: Some(UtcTime::from_unix_micros(0)),
            metadata: metadata.into(),
        }
    }

    /// The text columns of a message's quarantine row.
    fn line(received: &Received, detail: &str) -> BTreeMap<&'static str, String> {
        let row = quarantine_row(received, RowRefusal::VolumeNotFinite, detail).into_iter();
        let text = |value| match value {
            SqlValue::Text(text) => text.to_string(),
            _ => String::new(),
        };
        row.map(|(column, value)| (column, text(value))).collect()
    }

    #[test]
    fn the_whole_message_is_kept_as_standard_json() {
        let metadata = Value::Map(vec![
            ("ż\u{1b}".into(), Value::Float(f64::NAN)),
            ("list".into(), Value::List(vec![Value::Int(1 << 80)])),
        ]);
        let message = &line(&message(f64::NEG_INFINITY, metadata), "why")["message"];
        assert!(message.is_ascii());
        let read: serde_json::Value = serde_json::from_str(message).unwrap();
        assert_eq!(read["counter_volume"], "-Infinity");
        assert_eq!(read["resource_metadata"]["ż\u{1b}"], "NaN");
        assert_eq!(read["ha_epoch"], 7);
        assert_eq!(read["timestamp"], "1970-01-01T00:00:00.000000");
    }

    #[test]
    fn columns_are_bounded_and_truncation_is_marked() {
        let mut long = message(1.0, Value::from("\"\u{7}".repeat(40_000)));
        long.message_id = "ż".repeat(500);
        long.resource_id = "ż".repeat(500);
        let cut = line(&long, &"x".repeat(5000));
        let length = cut["message"].len();
        assert!(length <= QUARANTINE_MESSAGE_BYTES_MAX, "{length}");
        let read: serde_json::Value = serde_json::from_str(&cut["message"]).unwrap();
        assert!(read["cut_from_bytes"].as_u64().unwrap() > 65_000);
        assert!(
            read["head"]
                .as_str()
                .unwrap()
                .starts_with("{\"counter_name\": \"cpu\"")
        );
        let columns = ["detail", "message_id", "resource_id"];
        let lengths = columns.map(|column| cut[column].chars().count());
        assert_eq!(lengths, [1024, 128, 255]);

        let shorter = message(1.0, Value::from("x".repeat(64_000)));
        assert!(!line(&shorter, "")["message"].contains("cut_from_bytes"));
    }

    #[test]
    fn digest_uses_the_same_message_identity_as_deduplication() {
        let original = message(1.0, Value::Null);
        let digest = |received: &Received| line(received, "")["digest"].clone();
        let by_another_path = Received {
            path: Some("p".into()),
            message_id: "other".into(),
            ..original.clone()
        };
        assert_eq!(
            digest(&original),
            digest(&by_another_path),
            "identified by sequence number"
        );
        assert_eq!(digest(&original).len(), 32);
        let plain = |id: &str, volume| Received {
            identity: None,
            message_id: id.into(),
            volume: Some(volume),
            ..original.clone()
        };
        assert_eq!(
            digest(&plain("a", 1.0)),
            digest(&plain("a", 2.0)),
            "identified by message ID"
        );
        assert_ne!(digest(&plain("a", 1.0)), digest(&plain("b", 1.0)));
        assert_ne!(
            digest(&plain("", 1.0)),
            digest(&plain("", 2.0)),
            "identified by content"
        );
        assert_ne!(digest(&original), digest(&plain("m", 1.0)));
    }
}
