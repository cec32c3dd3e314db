//! Computes and verifies `ha_proof`, the per-host message authentication code (MAC).
//!
//! The MAC is an HMAC-SHA256 under the host's key. It covers all other entries except Ceilometer's signature, which is
//! computed last and covers the MAC. The input is canonical msgpack: sorted keys, shortest encodings. Types and lengths
//! are explicit, so moving bytes between entries changes the MAC, and 1, `"1"` and `true` have different MACs.
//!
//! Pure: no I/O and no clock.

use ha_model::Value;
use hmac::Mac;
use rmp::encode::{self, ByteBuf};

use super::keys::{HostKey, SHARED_KEY_NUMBER, parse_issued_number};
use super::msgpack;
use super::signature::HmacSha256;
use super::signature::{self, from_hex};

/// The name of the message entry that holds the MAC.
pub const KEY: &str = "ha_proof";

/// The typical encoded size of a message.
const TYPICAL_BYTES: usize = 768;

/// Computes a message's MAC, formatted as `<key number>:<64 hex digits>`.
pub(super) fn compute_entry<K: AsRef<str>>(message: &[(K, Value)], key: &HostKey) -> String {
    let sum = compute_mac(message, key.mac()).finalize().into_bytes();
    format!("{}:{}", key.number(), base16ct::lower::encode_string(&sum))
}

/// A parsed, unverified `ha_proof` value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClaimedMac {
    /// Which of the host's keys the sender used.
    pub(super) key_number: u32,
    /// The HMAC-SHA256 that the sender computed.
    sum: [u8; 32],
}

impl ClaimedMac {
    /// Parses an `ha_proof` value. Returns `None` unless it has exactly the format that [`compute_entry`] writes.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (number, sum) = text.split_once(':')?;
        let key_number = match number {
            "0" => SHARED_KEY_NUMBER,
            number => parse_issued_number(number)?,
        };
        Some(ClaimedMac {
            key_number,
            sum: from_hex(sum)?,
        })
    }

    /// Whether the MAC is valid for this key and message.
    pub(super) fn is_valid_for<K: AsRef<str>>(
        &self,
        key: &HostKey,
        message: &[(K, Value)],
    ) -> bool {
        // Constant-time comparison.
        compute_mac(message, key.mac())
            .verify_slice(&self.sum)
            .is_ok()
    }
}

/// Returns the entries that the MAC covers.
fn covered_entries<K: AsRef<str>>(message: &[(K, Value)]) -> Vec<(&str, &Value)> {
    let entries = message.iter().map(|(key, value)| (key.as_ref(), value));
    let mut covered: Vec<(&str, &Value)> = entries.collect();
    covered.retain(|(key, _)| *key != KEY && *key != signature::KEY);
    covered
}

/// Feeds the covered entries to `mac`, encoded as canonical msgpack.
fn compute_mac<K: AsRef<str>>(message: &[(K, Value)], mut mac: HmacSha256) -> HmacSha256 {
    let mut encoded = ByteBuf::with_capacity(TYPICAL_BYTES);
    write_canonical_map(&mut encoded, covered_entries(message));
    mac.update(encoded.as_slice());
    mac
}

/// Appends a map with its keys in sorted order.
fn write_canonical_map(out: &mut ByteBuf, mut entries: Vec<(&str, &Value)>) {
    entries.sort_unstable_by_key(|(key, _)| *key);
    // Writing to a `ByteBuf` cannot fail, so `let Ok(..)` always matches.
    let Ok(_) = encode::write_map_len(out, msgpack::to_u32_length(entries.len()));
    for (key, value) in entries {
        let Ok(()) = encode::write_str(out, key);
        write_canonical(out, value);
    }
}

/// Appends a value as msgpack, with the keys of all nested maps sorted.
fn write_canonical(out: &mut ByteBuf, value: &Value) {
    match value {
        Value::Map(entries) => {
            let entries = entries.iter().map(|(key, value)| (key.as_str(), value));
            write_canonical_map(out, entries.collect());
        }
        Value::List(items) => {
            let Ok(_) = encode::write_array_len(out, msgpack::to_u32_length(items.len()));
            for item in items {
                write_canonical(out, item);
            }
        }
        // Normalise NaN, because JSON does not preserve its bit pattern.
        Value::Float(number) if number.is_nan() => msgpack::write(out, &Value::Float(f64::NAN)),
        scalar => msgpack::write(out, scalar),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> HostKey {
        HostKey::new("n", 7, [9; 32])
    }

    fn proof(message: &[(&str, Value)]) -> String {
        compute_entry(message, &key())
    }

    /// A test vector for other implementations, computed with Python's `msgpack` and `hmac`.
    #[test]
    fn mac_matches_the_test_vector() {
        let message = [
            ("b", Value::Int(-7)),
            (
                "a",
                Value::List(vec![Value::Null, Value::Bool(true), "é".into()]),
            ),
            (
                "c",
                Value::Map(vec![
                    ("z".into(), Value::Float(0.5)),
                    ("y".into(), "".into()),
                ]),
            ),
            (KEY, "not covered".into()),
            (signature::KEY, "not covered".into()),
        ];
        assert_eq!(proof(&message), CONTRACT);
    }
    const CONTRACT: &str = "7:24de19632f743756e937a36980d6f2e5ff587a7419e8f8f5aea7b0094c52664e";

    #[test]
    fn messages_with_similar_text_have_different_macs() {
        let text = |text: &str| Value::from(text);
        let map = |key: &str, value| Value::Map(vec![(key.to_owned(), value)]);
        let messages: Vec<Vec<(&str, Value)>> = vec![
            vec![],
            vec![("a", Value::Null)],
            vec![("a", text("None"))],
            vec![("a", Value::Int(1))],
            vec![("a", text("1"))],
            vec![("a", Value::Bool(true))],
            vec![("a", Value::Float(1.0))],
            vec![("a", text("1b2"))],
            vec![("a", text("1")), ("b", text("2"))],
            vec![("a", Value::Float(0.0))],
            vec![("a", Value::Float(-0.0))],
            vec![("a", map("b", text("1")))],
            vec![("a:b", text("1"))],
            vec![("a", Value::Map(vec![]))],
            vec![("a", Value::List(vec![]))],
            vec![("a", Value::List(vec![text("1"), text("2")]))],
            vec![("a", Value::List(vec![text("12")]))],
        ];
        let proofs: Vec<String> = messages.iter().map(|message| proof(message)).collect();
        for (index, mac) in proofs.iter().enumerate() {
            let first = proofs.iter().position(|other| other == mac);
            assert_eq!(first, Some(index), "{:?}", messages[index]);
        }
    }

    #[test]
    fn mac_is_independent_of_entry_order() {
        let inner = vec![
            ("x".to_owned(), Value::Int(1)),
            ("y".to_owned(), Value::Null),
        ];
        let reversed = inner.iter().rev().cloned().collect();
        let sorted = [("a", Value::Map(inner)), ("b", Value::Int(2))];
        let unsorted = [("b", Value::Int(2)), ("a", Value::Map(reversed))];
        assert_eq!(proof(&sorted), proof(&unsorted));
    }

    #[test]
    fn mac_is_accepted_only_in_canonical_form() {
        let message = [("a", Value::Int(1))];
        let good = proof(&message);
        assert!(
            ClaimedMac::parse(&good)
                .unwrap()
                .is_valid_for(&key(), &message)
        );
        let sum = good.split_once(':').unwrap().1;
        for wrong in [
            String::new(),
            sum.to_owned(),
            format!(":{sum}"),
            format!("00:{sum}"),
            format!("07:{sum}"),
            format!("+7:{sum}"),
            format!("7 :{sum}"),
            format!("4294967296:{sum}"),
            format!("7:{}", sum.to_uppercase().replace(char::is_numeric, "A")),
            format!("7:{sum}0"),
            format!("7:{}", &sum[..62]),
        ] {
            assert_eq!(ClaimedMac::parse(&wrong), None, "{wrong}");
        }
        for (host_key, expected) in [
            (HostKey::new("n", 7, [9; 32]), true),
            (HostKey::new("n", 7, [8; 32]), false),
        ] {
            assert_eq!(
                ClaimedMac::parse(&good)
                    .unwrap()
                    .is_valid_for(&host_key, &message),
                expected
            );
        }
    }
}
