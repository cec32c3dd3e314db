//! Builds the `ha_quarantine` row for a message that cannot be stored.
//!
//! Pure: no I/O and no clock.

use md5::{Digest, Md5};

use super::rows::{MAX_MESSAGE_ID, MAX_TEXT, RowRefusal};
use crate::model::{Identity, Received, ReceivedMeter, Value};
use crate::storage::json::{self, NonFinite};
use crate::storage::session::SqlColumn;

/// How long a quarantined message may be as JSON, in bytes: every engine's TEXT holds it, and no
/// datagram can carry much more. Of a longer one the beginning is kept, and that it was cut is said.
pub(crate) const QUARANTINE_MESSAGE_BYTES_MAX: usize = 65_000;

/// How many characters of an engine's own words are kept. They name a column and a value; the rest
/// of a longer one is lost.
const DETAIL_CHARS_MAX: usize = 1024;

/// The row of a message that can't be stored, with the reason and what is to be said about it: the engine's own words
/// where it refused.
pub(crate) fn quarantine_row(
    received: &Received,
    reason: RowRefusal,
    detail: &str,
) -> Vec<SqlColumn> {
    let whole = json_of(received);
    let observer = received.identity.as_ref().map(|who| who.observer.as_str());
    vec![
        ("digest", digest(received, &whole).into()),
        ("reason", reason.as_str().into()),
        ("detail", cut(detail, DETAIL_CHARS_MAX).into()),
        ("observer", observer.map(|text| cut(text, MAX_TEXT)).into()),
        ("meter", cut(&received.meter.name, MAX_TEXT).into()),
        ("resource_id", cut(&received.resource_id, MAX_TEXT).into()),
        (
            "message_id",
            cut(&received.message_id, MAX_MESSAGE_ID).into(),
        ),
        ("message", bounded(whole).into()),
    ]
}

/// Tells messages apart as storing does: a numbered one by its place in its observer's order, another
/// by its id, one without an id by all of it.
fn digest(received: &Received, whole: &str) -> String {
    let mut hash = Md5::new();
    match &received.identity {
        Some(Identity {
            observer,
            epoch,
            seq,
        }) => {
            hash.update(epoch.to_be_bytes());
            hash.update(seq.to_be_bytes());
            hash.update(observer);
        }
        None if received.message_id.is_empty() => hash.update(whole),
        None => hash.update(&received.message_id),
    }
    format!("{:032x}", u128::from_be_bytes(hash.finalize().into()))
}

/// The message under the names of the wire, in plain ASCII. A number that JSON has no word for is
/// written as text.
fn json_of(received: &Received) -> String {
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
    let optional = |it: &Option<String>| it.as_deref().map_or(Value::Null, text);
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
        observer,
        epoch,
        seq,
    }) = identity
    {
        entries.push(("ha_observer", text(observer)));
        entries.push(("ha_epoch", Value::Int(i128::from(*epoch))));
        entries.push(("ha_seq", Value::Int(i128::from(*seq))));
    }
    object(entries)
}

fn object(entries: Vec<(&str, Value)>) -> String {
    let entries = entries.into_iter();
    let entries: Vec<(String, Value)> = entries
        .map(|(key, value)| (key.to_owned(), value))
        .collect();
    json::write_map(&entries, NonFinite::Quoted)
}

/// A message that is too long becomes an object that says so, with its beginning as text. Its JSON is
/// plain ASCII; quoting it once more doubles it at most.
fn bounded(whole: String) -> String {
    if whole.len() <= QUARANTINE_MESSAGE_BYTES_MAX {
        return whole;
    }
    let length = i128::try_from(whole.len()).unwrap_or(i128::MAX);
    let head = cut(&whole, QUARANTINE_MESSAGE_BYTES_MAX / 2 - 64);
    object(vec![
        ("cut_from_bytes", Value::Int(length)),
        ("head", Value::Text(head)),
    ])
}

fn cut(text: &str, characters: usize) -> String {
    text.chars().take(characters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::UtcTime;
    use crate::storage::session::SqlValue;
    use std::collections::BTreeMap;

    fn message(volume: f64, metadata: Value) -> Received {
        Received {
            identity: Some(Identity {
                observer: "n".into(),
                epoch: 7,
                seq: 9,
            }),
            path: None,
            evidence: crate::model::Evidence::default(),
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

    /// The texts of its row, by column.
    fn line(received: &Received, detail: &str) -> BTreeMap<&'static str, String> {
        let row = quarantine_row(received, RowRefusal::VolumeNotFinite, detail).into_iter();
        let text = |value| match value {
            SqlValue::Text(text) => text.to_string(),
            _ => String::new(),
        };
        row.map(|(column, value)| (column, text(value))).collect()
    }

    #[test]
    fn the_whole_message_is_kept_as_json_that_everybody_reads() {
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
    fn every_column_is_bounded_and_a_cut_message_says_so() {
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
    fn a_message_is_told_from_another_as_storing_tells_them() {
        let one = message(1.0, Value::Null);
        let digest = |received: &Received| line(received, "")["digest"].clone();
        let by_another_path = Received {
            path: Some("p".into()),
            message_id: "other".into(),
            ..one.clone()
        };
        assert_eq!(digest(&one), digest(&by_another_path), "its place counts");
        assert_eq!(digest(&one).len(), 32);
        let old = |id: &str, volume| Received {
            identity: None,
            message_id: id.into(),
            volume: Some(volume),
            ..one.clone()
        };
        assert_eq!(
            digest(&old("a", 1.0)),
            digest(&old("a", 2.0)),
            "its id counts"
        );
        assert_ne!(digest(&old("a", 1.0)), digest(&old("b", 1.0)));
        assert_ne!(
            digest(&old("", 1.0)),
            digest(&old("", 2.0)),
            "all of it counts"
        );
        assert_ne!(digest(&one), digest(&old("m", 1.0)));
    }
}
