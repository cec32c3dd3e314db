//! Computes and verifies Ceilometer's message signature (`publisher.utils.compute_signature`).
//!
//! The signature is an HMAC-SHA256 over each entry's name and text in key order, with nested maps flattened by `:`.
//! For example, the *signed text* of `{"b": 1, "a": {"x": null}}` is `a:xNoneb1`.
//!
//! The format has weaknesses, which the MAC in `proof` compensates for. Entries have no separator, so different
//! messages can have the same signed text. Null equals the string `None`, and 1 equals the string `1`. Old senders sign
//! only twelve digits of a float.
//!
//! Pure: no I/O and no clock.

use ha_model::{Secret, Value};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::pytext::{self, Dialect};
use super::{Refusal, entry};

/// The algorithm of all signatures and MACs.
pub(super) type HmacSha256 = Hmac<Sha256>;

/// The name of the message entry that holds the signature. It is the only entry that the signature does not cover.
pub const KEY: &str = "message_signature";

/// Base limit for the size of the signed text, in bytes. The full limit is this value plus [`SIGNED_EXPANSION_MAX`]
/// times the size of the message's keys and values. A message above the limit is rejected as too large.
///
/// The limit is needed because the signed text can be much larger than the message. A nested key repeats its parents'
/// names, and a byte inside a list can expand to four (`\xc5`). A crafted 5 kB datagram could otherwise force a
/// megabyte of hashing before its signature is found invalid. For comparison, the signed text of a real Nova instance's
/// message is twice the message's size.
pub const SIGNED_BYTES_MAX: usize = 16 << 10;
/// Maximum expansion factor of the signed text; see [`SIGNED_BYTES_MAX`].
const SIGNED_EXPANSION_MAX: usize = 4;

/// The typical size of a signed text.
const TYPICAL_BYTES: usize = 1024;
/// The typical size of a key including its parents' names.
const TYPICAL_KEY_BYTES: usize = 64;

/// Returns a message's signature in hex, computed as current Ceilometer does. The result is empty if the secret is
/// empty, as in Ceilometer. It is also empty if the signed text exceeds its limit (see [`SIGNED_BYTES_MAX`]), because
/// no collector would accept that message.
pub fn sign<K: AsRef<str>>(message: &[(K, Value)], secret: &Secret) -> String {
    let Ok(text) = signed_text(message, Dialect::Current) else {
        return String::new();
    };
    let Some(mac) = keyed_hmac(secret) else {
        return String::new();
    };
    base16ct::lower::encode_string(&mac.chain_update(text).finalize().into_bytes())
}

/// Verifies a message's signature, accepting the formats of both Python 3 and Python 2 senders. If the secret is empty,
/// every message is rejected, so that unchecked messages never pass as verified.
pub fn verify<K: AsRef<str>>(message: &[(K, Value)], secret: &Secret) -> Result<(), Refusal> {
    let claimed = parse_signature(message)?;
    let key = keyed_hmac(secret).ok_or(Refusal::BadSignature)?;
    // Python versions format some values differently, and a message does not reveal which version signed it. Try each
    // formatting in turn.
    for dialect in [Dialect::Current, Dialect::Old, Dialect::OldLong] {
        let sum = key.clone().chain_update(signed_text(message, dialect)?);
        // Constant-time comparison.
        if sum.verify_slice(&claimed).is_ok() {
            return Ok(());
        }
    }
    Err(Refusal::BadSignature)
}

/// Parses the message's unverified signature.
fn parse_signature<K: AsRef<str>>(message: &[(K, Value)]) -> Result<[u8; 32], Refusal> {
    match entry(message, KEY) {
        None | Some(Value::Null) => Err(Refusal::NoSignature),
        Some(Value::Text(text)) if text.is_empty() => Err(Refusal::NoSignature),
        Some(Value::Text(text)) => from_hex(text).ok_or(Refusal::BadSignature),
        Some(_) => Err(Refusal::BadSignature),
    }
}

/// Returns an HMAC keyed with the secret, or `None` if the secret is empty.
fn keyed_hmac(secret: &Secret) -> Option<HmacSha256> {
    if secret.is_empty() {
        return None;
    }
    HmacSha256::new_from_slice(secret.expose().as_bytes()).ok()
}

/// Builds the text that the signature covers.
fn signed_text<K: AsRef<str>>(message: &[(K, Value)], dialect: Dialect) -> Result<String, Refusal> {
    let mut writer = SignedTextWriter {
        text: String::with_capacity(TYPICAL_BYTES),
        full_key: String::with_capacity(TYPICAL_KEY_BYTES),
        dialect,
        bytes_max: SIGNED_BYTES_MAX + SIGNED_EXPANSION_MAX * entries_size(message),
    };
    writer.write_entries(message)?;
    Ok(writer.text)
}

/// Flattens a message into its signed text.
struct SignedTextWriter {
    text: String,
    /// The key that is being written, after the keys of its parent maps, as in `resource_metadata:host`.
    full_key: String,
    dialect: Dialect,
    /// Writing fails once `text` is longer than this.
    bytes_max: usize,
}

impl SignedTextWriter {
    /// Appends a map's entries in key order. Sorting by UTF-8 bytes matches Python's order by code points.
    fn write_entries<K: AsRef<str>>(&mut self, entries: &[(K, Value)]) -> Result<(), Refusal> {
        let mut sorted: Vec<(&str, &Value)> = entries
            .iter()
            .map(|(key, value)| (key.as_ref(), value))
            .collect();
        sorted.sort_unstable_by_key(|(key, _)| *key);
        let parent_length = self.full_key.len();
        for (key, value) in sorted {
            self.full_key.push_str(key);
            if let Value::Map(inner) = value {
                self.full_key.push(':');
                self.write_entries(inner)?;
            } else if self.full_key != KEY {
                // The signature cannot cover itself. A nested entry of that name has a longer full key, and is covered.
                self.text.push_str(&self.full_key);
                pytext::write_str(&mut self.text, value, self.dialect);
            }
            self.full_key.truncate(parent_length);
            if self.text.len() > self.bytes_max {
                return Err(Refusal::TooLarge);
            }
        }
        Ok(())
    }
}

/// Returns the total size of all keys and values in bytes.
fn entries_size<K: AsRef<str>>(entries: &[(K, Value)]) -> usize {
    entries
        .iter()
        .map(|(key, value)| key.as_ref().len() + value_size(value))
        .sum()
}

fn value_size(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Map(entries) => entries_size(entries),
        Value::List(items) => items.iter().map(value_size).sum(),
        // The approximate length of a scalar's text.
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => 8,
    }
}

/// Parses 64 lower-case hex digits. Upper case is invalid, because Ceilometer compares signatures as strings.
pub(super) fn from_hex(text: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    let read = base16ct::lower::decode(text, &mut bytes).ok()?;
    read.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::msgpack;

    /// Extracts a string field from a fixture line without parsing the whole line, because some lines contain Python's
    /// NaN and Infinity, which are not valid JSON.
    fn field(line: &str, name: &str) -> String {
        let (_, rest) = line.split_once(&format!("\"{name}\": ")).unwrap();
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        values.next().unwrap().unwrap()
    }

    #[test]
    fn signed_text_and_signature_match_recorded_messages() {
        let lines: Vec<&str> = include_str!("../../tests/fixtures/udp.jsonl")
            .lines()
            .collect();
        assert_eq!(lines.len(), 57);
        for line in lines {
            let datagram = hex(&field(line, "datagram_hex"));
            let message = msgpack::messages(&datagram).remove(0).unwrap();
            let secret = Secret::new(field(line, "secret"));
            let name = field(line, "name");
            let texts = [
                (Dialect::Old, "signed_text_old"),
                (Dialect::Current, "signed_text_current"),
            ];
            for (dialect, key) in texts {
                let text = signed_text(&message, dialect).unwrap();
                assert_eq!(text, field(line, key), "{name}");
            }
            let signature = sign(&message, &secret);
            assert_eq!(signature, field(line, "signature_current"), "{name}");
        }
    }

    fn hex(text: &str) -> Vec<u8> {
        text.as_bytes()
            .chunks(2)
            .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
            .collect()
    }

    fn signed(mut message: Vec<(String, Value)>, secret: &Secret) -> Vec<(String, Value)> {
        let signature = sign(&message, secret);
        message.push((KEY.to_owned(), signature.into()));
        message
    }

    #[test]
    fn signature_requires_the_exact_secret_and_lower_case_hex() {
        let secret = Secret::new("right");
        let mut message = signed(vec![("a".to_owned(), Value::Int(1))], &secret);
        assert_eq!(verify(&message, &secret), Ok(()));
        for other in ["wrong", "right ", ""] {
            let outcome = verify(&message, &Secret::new(other));
            assert_eq!(outcome, Err(Refusal::BadSignature), "{other}");
        }
        let good = message[1].1.as_str().unwrap().to_owned();
        for spelling in [
            good.to_uppercase(),
            good[..63].to_owned(),
            good.clone() + "0",
        ] {
            message[1].1 = spelling.into();
            assert_eq!(verify(&message, &secret), Err(Refusal::BadSignature));
        }
    }

    #[test]
    fn message_signed_with_an_empty_secret_is_rejected() {
        let empty = Secret::new("");
        let message = signed(vec![("a".to_owned(), Value::Int(1))], &empty);
        assert_eq!(message[1].1, Value::from(""));
        assert_eq!(verify(&message, &empty), Err(Refusal::NoSignature));
        assert_eq!(verify(&message[..1], &empty), Err(Refusal::NoSignature));
    }

    #[test]
    fn signed_text_omits_empty_maps_and_includes_nested_signature_keys() {
        let nested = |key: &str| Value::Map(vec![(key.to_owned(), Value::Null)]);
        let message = vec![
            ("z".to_owned(), nested(KEY)),
            (KEY.to_owned(), Value::from("skipped")),
            ("a".to_owned(), Value::Map(vec![])),
        ];
        assert_eq!(
            signed_text(&message, Dialect::Current).unwrap(),
            "z:message_signatureNone"
        );
    }

    #[test]
    fn message_that_expands_beyond_the_hashing_limit_is_rejected() {
        let message = |above: usize, leaves: usize| {
            let leaves = (0..leaves).map(|number| (format!("{number:04}"), Value::Null));
            let long_key = "k".repeat(above);
            vec![
                (long_key, Value::Map(leaves.collect())),
                (KEY.to_owned(), "0".repeat(64).into()),
            ]
        };
        let outcome = |above, leaves| verify(&message(above, leaves), &Secret::new("s"));
        assert_eq!(outcome(2500, 500), Err(Refusal::TooLarge), "5 kB");
        assert_eq!(
            outcome(30, 4000),
            Err(Refusal::BadSignature),
            "keys of normal length"
        );
    }
}
