//! Computes and verifies Ceilometer's message signature (`publisher.utils.compute_signature`).
//!
//! It is an HMAC-SHA256 over each entry's name and text in key order, with nested maps flattened by `:`.
//!
//! The format has weaknesses, which `proof` makes up for. Entries have no separator, so one signed text
//! can be split into different messages. Null equals the text `None`, and 1 the text `1`. Old senders
//! sign only twelve digits of a double.
//!
//! Pure: no I/O and no clock.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::pytext::{self, Dialect};
use super::{Refusal, entry};
use crate::model::{Secret, Value};

/// The only kind of signature and proof.
pub(super) type HmacSha256 = Hmac<Sha256>;

/// The key that holds the signature, and the only one that it doesn't cover.
pub const KEY: &str = "message_signature";

/// The most text that one signature may cover: so many bytes, and [`SIGNED_TIMES_MAX`] times as many as the message holds in
/// keys and values. A nested key repeats the names above it, and a byte inside a list can become four (`\xc5`), so a crafted
/// datagram of 5 kB could ask for a megabyte to be hashed before its signature is known to be wrong. An honest message of a
/// Nova instance has twice its own length; one above the limit is refused as too large.
pub const SIGNED_BYTES_MAX: usize = 16 << 10;
/// See there.
const SIGNED_TIMES_MAX: usize = 4;

/// The room that a usual text needs.
const USUAL_BYTES: usize = 1024;
/// The same for a key with the names above it.
const USUAL_PATH_BYTES: usize = 64;

/// The signature of a message, in hex, in the text that current senders sign; empty for an empty
/// secret, as Ceilometer has it, and for a message beyond [`SIGNED_BYTES_MAX`], which no receiver
/// of ours would take.
pub fn sign<K: AsRef<str>>(message: &[(K, Value)], secret: &Secret) -> String {
    let text = signed_text(message, Dialect::Current).ok();
    let sum = text.and_then(|text| Some(keyed(secret)?.chain_update(text)));
    sum.map(|sum| base16ct::lower::encode_string(&sum.finalize().into_bytes()))
        .unwrap_or_default()
}

/// Whether the message carries the signature that this secret yields for it, in the text of a
/// current sender or of an old one. An empty secret verifies nothing: who takes everything must
/// not think that it was checked.
pub fn verify<K: AsRef<str>>(message: &[(K, Value)], secret: &Secret) -> Result<(), Refusal> {
    let claimed = claimed(message)?;
    let key = keyed(secret).ok_or(Refusal::BadSignature)?;
    for dialect in [Dialect::Current, Dialect::Old, Dialect::OldLong] {
        let sum = key.clone().chain_update(signed_text(message, dialect)?);
        // This comparison takes the same time wherever the two differ.
        if sum.verify_slice(&claimed).is_ok() {
            return Ok(());
        }
    }
    Err(Refusal::BadSignature)
}

/// The signature that the message carries.
fn claimed<K: AsRef<str>>(message: &[(K, Value)]) -> Result<[u8; 32], Refusal> {
    match entry(message, KEY) {
        None | Some(Value::Null) => Err(Refusal::NoSignature),
        Some(Value::Text(text)) if text.is_empty() => Err(Refusal::NoSignature),
        Some(Value::Text(text)) => from_hex(text).ok_or(Refusal::BadSignature),
        Some(_) => Err(Refusal::BadSignature),
    }
}

fn keyed(secret: &Secret) -> Option<HmacSha256> {
    if secret.is_empty() {
        return None;
    }
    HmacSha256::new_from_slice(secret.expose().as_bytes()).ok()
}

/// The text that a signature covers.
fn signed_text<K: AsRef<str>>(message: &[(K, Value)], dialect: Dialect) -> Result<String, Refusal> {
    let most = SIGNED_BYTES_MAX + SIGNED_TIMES_MAX * bytes_in(message);
    let mut text = String::with_capacity(USUAL_BYTES);
    let mut path = String::with_capacity(USUAL_PATH_BYTES);
    write(&mut text, message, &mut path, (dialect, most))?;
    Ok(text)
}

/// Appends entries in the order of a signature, up to so many bytes. `path` holds the names above, with their colons.
/// UTF-8 bytes sort as the code points do that Python compares.
fn write<K: AsRef<str>>(
    text: &mut String,
    entries: &[(K, Value)],
    path: &mut String,
    (dialect, most): (Dialect, usize),
) -> Result<(), Refusal> {
    let entries = entries.iter();
    let mut sorted: Vec<(&str, &Value)> =
        entries.map(|(key, value)| (key.as_ref(), value)).collect();
    sorted.sort_unstable_by_key(|(key, _)| *key);
    let parent = path.len();
    for (key, value) in sorted {
        path.push_str(key);
        match value {
            Value::Map(inner) => {
                path.push(':');
                write(text, inner, path, (dialect, most))?;
            }
            _ if path == KEY => {}
            _ => {
                text.push_str(path);
                pytext::write_str(text, value, dialect);
            }
        }
        path.truncate(parent);
        if text.len() > most {
            return Err(Refusal::TooLarge);
        }
    }
    Ok(())
}

/// The bytes of all keys and texts.
fn bytes_in<K: AsRef<str>>(entries: &[(K, Value)]) -> usize {
    let bytes = |(key, value): &(K, Value)| key.as_ref().len() + bytes_of(value);
    entries.iter().map(bytes).sum()
}

fn bytes_of(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Map(entries) => bytes_in(entries),
        Value::List(items) => items.iter().map(bytes_of).sum(),
        // About as long as its text.
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => 8,
    }
}

/// Reads 64 lower-case digits. Others than lower-case ones are wrong: Ceilometer compares texts.
pub(super) fn from_hex(text: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    let read = base16ct::lower::decode(text, &mut bytes).ok()?;
    read.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::msgpack;

    /// A field of a golden line, by hand: some of the lines hold NaN and Infinity, which are
    /// Python's and not JSON's.
    fn field(line: &str, name: &str) -> String {
        let (_, rest) = line.split_once(&format!("\"{name}\": ")).unwrap();
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        values.next().unwrap().unwrap()
    }

    #[test]
    fn the_signed_text_is_that_of_the_golden_senders() {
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
        let pairs = text.as_bytes().chunks(2);
        pairs
            .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
            .collect()
    }

    fn signed(mut message: Vec<(String, Value)>, secret: &Secret) -> Vec<(String, Value)> {
        let signature = sign(&message, secret);
        message.push((KEY.to_owned(), signature.into()));
        message
    }

    #[test]
    fn a_signature_is_of_one_secret_and_one_spelling() {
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
    fn nothing_signed_with_an_empty_secret_is_taken() {
        let empty = Secret::new("");
        let message = signed(vec![("a".to_owned(), Value::Int(1))], &empty);
        assert_eq!(message[1].1, Value::from(""));
        assert_eq!(verify(&message, &empty), Err(Refusal::NoSignature));
        assert_eq!(verify(&message[..1], &empty), Err(Refusal::NoSignature));
    }

    #[test]
    fn an_empty_map_adds_nothing_and_a_nested_signature_key_is_signed() {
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
    fn a_crafted_message_cannot_ask_for_endless_hashing() {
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
            "honest names"
        );
    }
}
