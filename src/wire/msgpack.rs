//! Decodes untrusted msgpack, and encodes it like Ceilometer's `msgpack.dumps(use_bin_type=True)`.
//!
//! The input size bounds the cost of decoding. Each value takes at least one byte, and memory is reserved only for
//! values that fit in the remaining input. A 64 KiB datagram therefore yields at most 4 MiB of values (64 bytes each),
//! plus its text. [`DEPTH_MAX`] bounds recursion.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use ha_model::Value;
use rmp::encode::{self, ByteBuf};
use rmp::{Marker, decode};

use super::Refusal;
use super::pytext::{self, Dialect};

/// Maximum datagram size, given by UDP's 16-bit length field. Longer input cannot have come over UDP and is rejected
/// entirely.
pub const DATAGRAM_BYTES_MAX: usize = 65_535;

/// Maximum number of messages per datagram. The smallest valid message has about 270 bytes, so at most 242 fit. A
/// longer list is rejected entirely.
pub const MESSAGES_MAX: usize = 256;

/// Maximum nesting depth of maps and lists. Ceilometer's metadata has three or four levels. A deeper message is
/// rejected.
pub const DEPTH_MAX: usize = 32;

/// Maximum number of values per message, counting a key-value pair as one. A Nova instance's message has about fifty,
/// and Nova allows 128 user metadata items. A larger message is rejected.
pub const ENTRIES_MAX: usize = 4096;

/// The entries of an unverified message. Keys borrow from the datagram because they are only compared; copying them
/// would account for a third of the decoding cost.
pub type Message<'a> = Vec<(Cow<'a, str>, Value)>;

/// Decodes a datagram that holds one message or a list of messages. An invalid message does not affect the others.
/// After a syntax error, the rest of the datagram counts as one more rejection.
pub fn messages(datagram: &[u8]) -> Vec<Result<Message<'_>, Refusal>> {
    if datagram.len() > DATAGRAM_BYTES_MAX {
        return vec![Err(Refusal::TooLarge)];
    }
    let mut decoder = Decoder::new(datagram);
    let count = match decoder.read_list_header() {
        // The datagram is a single message.
        Ok(None) => 1,
        Ok(Some(count)) if count <= MESSAGES_MAX => count,
        Ok(Some(_)) => return vec![Err(Refusal::TooManyMessages)],
        Err(refusal) => return vec![Err(refusal)],
    };
    let mut messages = Vec::with_capacity(count);
    for _ in 0..count {
        let start = decoder.rest;
        let message = decoder.read_message();
        if message.is_err() {
            // Decoding stopped somewhere inside the message, so find its end by skipping it from the start. If that
            // fails too, the syntax is invalid, and the start of the next message is unknown.
            decoder.rest = start;
            if let Err(syntax_error) = decoder.skip_value() {
                messages.push(Err(syntax_error));
                return messages;
            }
        }
        messages.push(message);
    }
    let has_trailing_bytes = !decoder.rest.is_empty();
    if has_trailing_bytes {
        messages.push(Err(Refusal::NotMsgpack));
    }
    messages
}

/// Appends one value. An integer that needs more than 64 bits is written as a string, which does not change the
/// signature.
pub fn write(out: &mut ByteBuf, value: &Value) {
    // Writing to a `ByteBuf` cannot fail, so `let Ok(..)` always matches, here and in the other writers.
    match value {
        Value::Null => {
            let Ok(()) = encode::write_nil(out);
        }
        Value::Bool(truth) => {
            let Ok(()) = encode::write_bool(out, *truth);
        }
        Value::Int(number) => write_int(out, *number),
        Value::Float(number) => {
            let Ok(()) = encode::write_f64(out, *number);
        }
        Value::Text(text) => {
            let Ok(()) = encode::write_str(out, text);
        }
        Value::List(items) => {
            let Ok(_) = encode::write_array_len(out, to_u32_length(items.len()));
            for item in items {
                write(out, item);
            }
        }
        Value::Map(entries) => write_map(out, entries),
    }
}

/// Appends a map.
pub fn write_map<K: AsRef<str>>(out: &mut ByteBuf, entries: &[(K, Value)]) {
    let Ok(_) = encode::write_map_len(out, to_u32_length(entries.len()));
    for (key, value) in entries {
        let Ok(()) = encode::write_str(out, key.as_ref());
        write(out, value);
    }
}

/// Returns the header of a list of `count` values.
pub fn list_head(count: usize) -> Vec<u8> {
    let mut head = ByteBuf::new();
    let Ok(_) = encode::write_array_len(&mut head, to_u32_length(count));
    head.into_vec()
}

fn write_int(out: &mut ByteBuf, number: i128) {
    if let Ok(signed) = i64::try_from(number) {
        let Ok(_) = encode::write_sint(out, signed);
    } else if let Ok(unsigned) = u64::try_from(number) {
        let Ok(_) = encode::write_uint(out, unsigned);
    } else {
        let Ok(()) = encode::write_str(out, &number.to_string());
    }
}

/// Converts a length to msgpack's 32 bits. A longer collection would not fit in a node's memory.
pub(super) fn to_u32_length(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// The decoded start of a value: a scalar, the bytes of a string, or the length of a collection.
enum Head<'a> {
    Scalar(Value),
    /// A legacy raw string, a string or a binary. All three are decoded as text.
    Bytes(&'a [u8]),
    List(usize),
    Map(usize),
    /// An extension type, whose payload has been skipped.
    Extension,
}

/// A cursor over the bytes of a datagram.
struct Decoder<'a> {
    /// The bytes that have not been read yet.
    rest: &'a [u8],
    /// The number of values that the current message may still contain.
    entries_left: usize,
}

impl<'a> Decoder<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Decoder {
            rest: bytes,
            entries_left: 0,
        }
    }

    /// Reads a list header and returns its length. Consumes nothing and returns `None` if the next value is not a list.
    fn read_list_header(&mut self) -> Result<Option<usize>, Refusal> {
        let before = self.rest;
        if let Head::List(count) = self.read_head()? {
            return Ok(Some(count));
        }
        self.rest = before;
        Ok(None)
    }

    /// Decodes the next message. After an error, the cursor may be anywhere inside the message.
    fn read_message(&mut self) -> Result<Message<'a>, Refusal> {
        self.entries_left = ENTRIES_MAX;
        let Head::Map(count) = self.read_head()? else {
            return Err(Refusal::NotAMap);
        };
        let depth = 0;
        self.read_entries(count, depth)
    }

    /// Skips one value without allocating or recursing.
    fn skip_value(&mut self) -> Result<(), Refusal> {
        let mut values_left: usize = 1;
        while values_left > 0 {
            values_left -= 1;
            let nested_values = match self.read_head()? {
                Head::List(items) => items,
                // Each entry has a key and a value.
                Head::Map(entries) => entries.saturating_mul(2),
                Head::Scalar(_) | Head::Bytes(_) | Head::Extension => 0,
            };
            values_left = values_left.saturating_add(nested_values);
        }
        Ok(())
    }

    /// Reads a value of any type. `depth` is the number of lists and maps of the message that enclose the value.
    fn read_value(&mut self, depth: usize) -> Result<Value, Refusal> {
        if let Some(bytes) = self.read_short_string() {
            return Ok(Value::Text(decode_utf8(bytes)?.to_owned()));
        }
        Ok(match self.read_head()? {
            Head::Scalar(value) => value,
            Head::Bytes(bytes) => Value::Text(decode_utf8(bytes)?.to_owned()),
            Head::List(count) => Value::List(self.read_list(count, depth)?),
            Head::Map(count) => Value::Map(self.read_entries(count, depth)?),
            Head::Extension => return Err(Refusal::UnsupportedType),
        })
    }

    fn read_list(&mut self, count: usize, depth: usize) -> Result<Vec<Value>, Refusal> {
        self.check_and_count_collection(count, depth)?;
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(self.read_value(depth + 1)?);
        }
        Ok(items)
    }

    /// Reads the `count` entries of a map whose header has been read. A duplicate key is an error.
    fn read_entries<K>(&mut self, count: usize, depth: usize) -> Result<Vec<(K, Value)>, Refusal>
    where
        K: From<Cow<'a, str>> + Ord,
    {
        self.check_and_count_collection(count, depth)?;
        let mut entries = Vec::with_capacity(count);
        for _ in 0..count {
            let key = self.read_key()?;
            entries.push((K::from(key), self.read_value(depth + 1)?));
        }
        if has_duplicate_keys(&entries) {
            return Err(Refusal::DuplicateKey);
        }
        Ok(entries)
    }

    /// Checks the depth of a list or map and counts its entries against the message's limit, before memory is reserved
    /// for it.
    fn check_and_count_collection(&mut self, count: usize, depth: usize) -> Result<(), Refusal> {
        if depth >= DEPTH_MAX {
            return Err(Refusal::TooDeep);
        }
        // Each value takes at least one byte.
        if count > self.rest.len() {
            return Err(Refusal::NotMsgpack);
        }
        self.entries_left = self
            .entries_left
            .checked_sub(count)
            .ok_or(Refusal::TooManyEntries)?;
        Ok(())
    }

    /// Reads a map key. A number, boolean or nil key is converted to its Python `str()`.
    fn read_key(&mut self) -> Result<Cow<'a, str>, Refusal> {
        if let Some(bytes) = self.read_short_string() {
            return decode_utf8(bytes).map(Cow::Borrowed);
        }
        let scalar = match self.read_head()? {
            Head::Bytes(bytes) => return decode_utf8(bytes).map(Cow::Borrowed),
            Head::Scalar(value) => value,
            Head::List(_) | Head::Map(_) | Head::Extension => return Err(Refusal::UnsupportedType),
        };
        let mut key = String::new();
        pytext::write_str(&mut key, &scalar, Dialect::Current);
        Ok(Cow::Owned(key))
    }

    /// Fast path for a string of up to 31 bytes, which covers four out of five keys and values. For any other value,
    /// returns `None` and consumes nothing.
    #[inline]
    fn read_short_string(&mut self) -> Option<&'a [u8]> {
        // msgpack stores a short string as one marker byte from 0xa0 to 0xbf (`fixstr`), followed by the text. The low
        // five bits of the marker are the length.
        let (marker @ 0xa0..=0xbf, rest) = self.rest.split_first()? else {
            return None;
        };
        let (taken, rest) = rest.split_at_checked(usize::from(marker & 0x1f))?;
        self.rest = rest;
        Some(taken)
    }

    /// Reads the next value, except for the items of a list or map, which the caller must read or skip.
    fn read_head(&mut self) -> Result<Head<'a>, Refusal> {
        let marker = *self.rest.first().ok_or(Refusal::NotMsgpack)?;
        let rest = &mut self.rest;
        Ok(match Marker::from_u8(marker) {
            Marker::Null => {
                or_not_msgpack(decode::read_nil(rest))?;
                Head::Scalar(Value::Null)
            }
            Marker::True | Marker::False => {
                let truth = or_not_msgpack(decode::read_bool(rest))?;
                Head::Scalar(Value::Bool(truth))
            }
            Marker::F32 => {
                let number = or_not_msgpack(decode::read_f32(rest))?;
                Head::Scalar(Value::Float(number.into()))
            }
            Marker::F64 => {
                let number = or_not_msgpack(decode::read_f64(rest))?;
                Head::Scalar(Value::Float(number))
            }
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let length = or_not_msgpack(decode::read_str_len(rest))?;
                Head::Bytes(self.take_bytes(length)?)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
                let length = or_not_msgpack(decode::read_bin_len(rest))?;
                Head::Bytes(self.take_bytes(length)?)
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                let count = or_not_msgpack(decode::read_array_len(rest))?;
                Head::List(to_usize(count))
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                let count = or_not_msgpack(decode::read_map_len(rest))?;
                Head::Map(to_usize(count))
            }
            Marker::FixExt1
            | Marker::FixExt2
            | Marker::FixExt4
            | Marker::FixExt8
            | Marker::FixExt16
            | Marker::Ext8
            | Marker::Ext16
            | Marker::Ext32 => {
                let length = or_not_msgpack(decode::read_ext_meta(rest))?.size;
                self.take_bytes(length)?;
                Head::Extension
            }
            // All remaining valid markers are integers. `read_int` rejects the one marker that msgpack leaves unused.
            _ => {
                let number = or_not_msgpack(decode::read_int(rest))?;
                Head::Scalar(Value::Int(number))
            }
        })
    }

    fn take_bytes(&mut self, length: u32) -> Result<&'a [u8], Refusal> {
        let (taken, rest) = self
            .rest
            .split_at_checked(to_usize(length))
            .ok_or(Refusal::NotMsgpack)?;
        self.rest = rest;
        Ok(taken)
    }
}

/// Maps any decoder error to `NotMsgpack`.
fn or_not_msgpack<T, E>(outcome: Result<T, E>) -> Result<T, Refusal> {
    outcome.map_err(|_| Refusal::NotMsgpack)
}

/// Converts a length, saturating so that an overflow fails the later bounds check.
fn to_usize(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, Refusal> {
    std::str::from_utf8(bytes).map_err(|_| Refusal::BadText)
}

/// Whether two entries have the same key. Needs only one pass if the keys are sorted, as they are in an agent's
/// messages.
pub(super) fn has_duplicate_keys<K: Ord>(entries: &[(K, Value)]) -> bool {
    if entries.is_sorted_by(|left, right| left.0 < right.0) {
        return false;
    }
    let mut keys: Vec<&K> = entries.iter().map(|(key, _)| key).collect();
    keys.sort_unstable();
    // Sorted keys are strictly increasing unless two are equal.
    !keys.is_sorted_by(|left, right| left < right)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes a datagram into messages with owned keys.
    fn owned(datagram: &[u8]) -> Vec<Result<Value, Refusal>> {
        let own = |message: Message<'_>| {
            let entries = message
                .into_iter()
                .map(|(key, value)| (key.into_owned(), value));
            Value::Map(entries.collect())
        };
        let messages = messages(datagram).into_iter();
        messages.map(|message| message.map(own)).collect()
    }

    fn only(datagram: &[u8]) -> Result<Value, Refusal> {
        let mut messages = owned(datagram);
        assert_eq!(messages.len(), 1);
        messages.remove(0)
    }

    /// Decodes a single value by wrapping it in a message.
    fn value(bytes: &[u8]) -> Result<Value, Refusal> {
        match only(&[b"\x81\xa1k", bytes].concat())? {
            Value::Map(mut entries) => Ok(entries.remove(0).1),
            other => panic!("{other:?}"),
        }
    }

    fn encoded(value: &Value) -> Vec<u8> {
        let mut out = ByteBuf::new();
        write(&mut out, value);
        out.into_vec()
    }

    #[test]
    fn every_msgpack_type_is_decoded_or_rejected() {
        let int = |number: i128| Ok(Value::Int(number));
        let cases: Vec<(&[u8], Result<Value, Refusal>)> = vec![
            (b"\x7f", int(127)),
            (b"\xe0", int(-32)),
            (b"\xcc\xff", int(255)),
            (b"\xcd\xff\xfe", int(65_534)),
            (b"\xce\xff\xff\xff\xff", int(4_294_967_295)),
            (
                b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
                int(u64::MAX.into()),
            ),
            (b"\xd0\x80", int(-128)),
            (b"\xd1\x80\x00", int(-32_768)),
            (b"\xd2\x80\x00\x00\x00", int(-2_147_483_648)),
            (
                b"\xd3\x80\x00\x00\x00\x00\x00\x00\x00",
                int(i64::MIN.into()),
            ),
            (b"\xca\x3f\x80\x00\x00", Ok(Value::Float(1.0))),
            (
                b"\xcb\xbf\xf8\x00\x00\x00\x00\x00\x00",
                Ok(Value::Float(-1.5)),
            ),
            (b"\xc0", Ok(Value::Null)),
            (b"\xc2", Ok(Value::Bool(false))),
            (b"\xc3", Ok(Value::Bool(true))),
            (b"\xa2ab", Ok(Value::from("ab"))),
            (b"\xd9\x02ab", Ok(Value::from("ab"))),
            (b"\xda\x00\x02ab", Ok(Value::from("ab"))),
            (b"\xdb\x00\x00\x00\x02ab", Ok(Value::from("ab"))),
            (b"\xc4\x02ab", Ok(Value::from("ab"))),
            (b"\xc5\x00\x02ab", Ok(Value::from("ab"))),
            (b"\xc6\x00\x00\x00\x02ab", Ok(Value::from("ab"))),
            (b"\xa2\xc5\x31", Err(Refusal::BadText)),
            (b"\xc1", Err(Refusal::NotMsgpack)),
            (b"", Err(Refusal::NotMsgpack)),
            (b"\xd4\x00\x01", Err(Refusal::UnsupportedType)),
            (b"\xc7\x02\x00\x01\x02", Err(Refusal::UnsupportedType)),
            (b"\x81\x90\x01", Err(Refusal::UnsupportedType)),
            (b"\x82\xa1a\x01\xa1a\x02", Err(Refusal::DuplicateKey)),
            (b"\x82\x01\x01\xa11\x02", Err(Refusal::DuplicateKey)),
        ];
        for (bytes, expected) in cases {
            assert_eq!(value(bytes), expected, "{bytes:x?}");
        }
    }

    #[test]
    fn non_string_keys_become_their_python_text() {
        let map =
            only(b"\x85\x01\xc0\xff\xc0\xc0\xc0\xc3\xc0\xcb\x3f\xf8\x00\x00\x00\x00\x00\x00\xc0");
        let keys: Vec<String> = match map.unwrap() {
            Value::Map(entries) => entries.into_iter().map(|(key, _)| key).collect(),
            other => panic!("{other:?}"),
        };
        assert_eq!(keys, ["1", "-1", "None", "True", "1.5"]);
    }

    #[test]
    fn invalid_message_does_not_affect_others_in_the_datagram() {
        let valid = b"\x81\xa1a\x01".as_slice();
        let good = || Ok(Value::Map(vec![("a".to_owned(), Value::Int(1))]));
        let nested = [b"\x81\xa1k".to_vec(), vec![0x91; DEPTH_MAX], vec![0xc0]].concat();
        for (bad, refusal) in [
            (b"\x81\xa1a\xa1\xff".as_slice(), Refusal::BadText),
            (b"\x81\xa1a\xd4\x00\x01", Refusal::UnsupportedType),
            (b"\x82\xa1a\x01\xa1a\x01", Refusal::DuplicateKey),
            (&nested, Refusal::TooDeep),
        ] {
            let datagram = [b"\x93", valid, bad, valid].concat();
            assert_eq!(owned(&datagram), [good(), Err(refusal), good()]);
        }
        let cut = [b"\x93", valid, b"\x82\xa1a"].concat();
        assert_eq!(owned(&cut), [good(), Err(Refusal::NotMsgpack)]);
        let with_more = [valid, b"\xc0"].concat();
        assert_eq!(owned(&with_more), [good(), Err(Refusal::NotMsgpack)]);
        assert_eq!(owned(b"\x90"), []);
    }

    #[test]
    fn decoder_limits_apply_at_their_exact_boundaries() {
        let deep = |depth: usize| [b"\x81\xa1k".repeat(depth), vec![0xc0]].concat();
        assert!(only(&deep(DEPTH_MAX)).is_ok());
        assert_eq!(only(&deep(DEPTH_MAX + 1)), Err(Refusal::TooDeep));

        let map_of_lists = |count: usize| {
            let items = Value::List(vec![Value::Null; count]);
            encoded(&Value::Map(vec![("l".to_owned(), items)]))
        };
        assert!(only(&map_of_lists(ENTRIES_MAX - 1)).is_ok());
        let outcome = only(&map_of_lists(ENTRIES_MAX));
        assert_eq!(outcome, Err(Refusal::TooManyEntries));

        let list = |count: usize| encoded(&Value::List(vec![Value::Null; count]));
        assert_eq!(messages(&list(MESSAGES_MAX)).len(), MESSAGES_MAX);
        let outcome = only(&list(MESSAGES_MAX + 1));
        assert_eq!(outcome, Err(Refusal::TooManyMessages));

        let text = |length: usize| encoded(&Value::Text("x".repeat(length)));
        let smaller = only(&text(DATAGRAM_BYTES_MAX - 3));
        assert_eq!(smaller, Err(Refusal::NotAMap));
        assert_eq!(only(&text(DATAGRAM_BYTES_MAX)), Err(Refusal::TooLarge));
    }

    #[test]
    fn length_field_larger_than_the_input_is_rejected_before_allocating() {
        for head in [b"\xdd\x00\x00\x10\x00", b"\xdf\x00\x00\x10\x00"] {
            let mut decoder = Decoder {
                rest: head,
                entries_left: ENTRIES_MAX,
            };
            assert_eq!(decoder.read_value(0), Err(Refusal::NotMsgpack));
            assert_eq!(decoder.entries_left, ENTRIES_MAX, "nothing was reserved");
        }
    }

    #[test]
    fn duplicate_key_is_detected_in_a_large_unsorted_map() {
        let entries = |last_key: &str| {
            let mut entries: Vec<_> = (0..100)
                .map(|number| (number.to_string(), Value::Null))
                .collect();
            entries.push((last_key.to_owned(), Value::Null));
            Value::Map(entries)
        };
        assert!(only(&encoded(&entries("100"))).is_ok());
        assert_eq!(only(&encoded(&entries("7"))), Err(Refusal::DuplicateKey));
    }

    #[test]
    fn integer_beyond_64_bits_is_encoded_as_a_string() {
        let number = i128::from(u64::MAX) + 1;
        let outcome = value(&encoded(&Value::Int(number)));
        assert_eq!(outcome, Ok(Value::from("18446744073709551616")));
    }

    /// Returns the heap bytes that a value holds.
    fn heap_bytes(value: &Value) -> usize {
        match value {
            Value::Text(text) => text.capacity(),
            Value::List(items) => {
                items.capacity() * size_of::<Value>() + items.iter().map(heap_bytes).sum::<usize>()
            }
            Value::Map(entries) => {
                let contents: usize = entries
                    .iter()
                    .map(|(key, value)| key.capacity() + heap_bytes(value))
                    .sum();
                entries.capacity() * size_of::<(String, Value)>() + contents
            }
            _ => 0,
        }
    }

    /// Generates bytes that are biased towards valid msgpack.
    fn plausible_bytes() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![
            any::<u8>(),
            prop::sample::select(b"\x81\x91\xa1\xdc\xdd\xde\xdf\xda\xc4\x00\x01\xff".as_slice()),
        ];
        // Include valid messages, which would reveal over-allocation.
        let whole =
            any_value().prop_map(|value| encoded(&Value::Map(vec![("v".to_owned(), value)])));
        prop_oneof![prop::collection::vec(byte, 0..400), whole]
    }

    fn any_value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::Bool),
            any::<i64>().prop_map(|number| Value::Int(number.into())),
            any::<u64>().prop_map(Value::from),
            (-1e300f64..1e300).prop_map(Value::Float),
            any::<String>().prop_map(Value::Text),
        ];
        leaf.prop_recursive(4, 64, 40, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..40).prop_map(Value::List),
                prop::collection::btree_map(any::<String>(), inner, 0..40)
                    .prop_map(|map| Value::Map(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn decoded_size_is_bounded_by_input_size(bytes in plausible_bytes()) {
            for message in owned(&bytes).into_iter().flatten() {
                prop_assert!(heap_bytes(&message) <= 65 * bytes.len());
            }
        }

        #[test]
        fn encoded_values_round_trip(value in any_value()) {
            let message = Value::Map(vec![("v".to_owned(), value)]);
            prop_assert_eq!(only(&encoded(&message)), Ok(message));
        }
    }
}
