//! Parses JSON as Python's `json` module writes it, including NaN and infinities.
//!
//! A *body* is the JSON text of an AMQP message, and holds many metering *messages*. It is read in two passes: the
//! `skip_*` methods check the syntax and find the raw text of a value, and the `read_*` methods then decode one message
//! at a time. An invalid message can therefore be refused without losing the others.
//!
//! Nesting depth and the number of values per message have the same limits as for msgpack.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use ha_model::Value;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Refusal;
use super::msgpack::{self, DEPTH_MAX, ENTRIES_MAX, Message};

/// Maximum nesting depth of a whole body, which allows for the deepest message plus the enclosing notification. A
/// deeper body is rejected entirely, before any message is read.
pub(super) const BODY_DEPTH_MAX: usize = 2 * DEPTH_MAX;

/// The nesting depth of a value that no array or object encloses.
const TOP_LEVEL: usize = 0;

/// Parses `text` as one JSON object and calls `each` with every member's key and raw value. Checks the syntax of the
/// whole text.
pub(super) fn for_each_member<'a>(
    text: &'a str,
    mut each: impl FnMut(&str, &'a str) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut reader = Reader::new(text);
    if !reader.next_token_is(b'{') {
        // Check the syntax anyway, to tell invalid JSON from valid JSON of the wrong type.
        reader.skip_value(TOP_LEVEL)?;
        reader.expect_end()?;
        return Err(Refusal::NotAnEnvelope);
    }
    reader.visit_members(|key, reader| each(&key, reader.skip_value(TOP_LEVEL + 1)?))?;
    reader.expect_end()
}

/// Decodes each message of a JSON array, or `text` as one message if it is not an array. The syntax must already have
/// been checked.
pub(super) fn decode_messages(text: &str) -> impl Iterator<Item = Result<Message<'_>, Refusal>> {
    let mut reader = Reader::new(text);
    reader.skip_whitespace();
    let is_list = reader.consume(b'[');
    std::iter::from_fn(move || reader.next_message(is_list))
}

/// Decodes `text` as one message.
pub(super) fn decode_message(text: &str) -> Result<Message<'_>, Refusal> {
    Reader::new(text).read_message()
}

/// Decodes `text` as a JSON string. Returns `None` for any other type.
pub(super) fn decode_string(text: &str) -> Result<Option<Cow<'_, str>>, Refusal> {
    let mut reader = Reader::new(text);
    if reader.next_token_is(b'"') {
        reader.read_string().map(Some)
    } else {
        Ok(None)
    }
}

/// A cursor over JSON text.
struct Reader<'a> {
    text: &'a str,
    /// The byte offset of the cursor in `text`.
    offset: usize,
    /// The number of values that the current message may still contain.
    values_left: usize,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        Reader {
            text,
            offset: 0,
            values_left: ENTRIES_MAX,
        }
    }

    /// Decodes the next message and moves the cursor behind it, even if it is invalid. Returns `None` at the end.
    fn next_message(&mut self, is_in_list: bool) -> Option<Result<Message<'a>, Refusal>> {
        self.skip_whitespace();
        if is_in_list {
            self.consume(b',');
        }
        let start = self.offset;
        let message = self.read_message();
        if message.is_ok() {
            return Some(message);
        }
        // Decoding stopped somewhere inside the message, so find its end by skipping it from the start.
        self.offset = start;
        match self.skip_value(TOP_LEVEL + 1) {
            Ok(_) => Some(message),
            // The syntax has been checked, so this is the closing bracket or the end of the text.
            Err(_) => None,
        }
    }

    /// Reads the object at the cursor as one message, which may contain up to [`ENTRIES_MAX`] values.
    fn read_message(&mut self) -> Result<Message<'a>, Refusal> {
        if !self.next_token_is(b'{') {
            return Err(Refusal::NotAMap);
        }
        self.values_left = ENTRIES_MAX;
        self.read_object(TOP_LEVEL)
    }

    /// Reads a value of any type. `depth` is the number of arrays and objects of the message that enclose the value.
    fn read_value(&mut self, depth: usize) -> Result<Value, Refusal> {
        self.skip_whitespace();
        match self.peek() {
            Some(b'"') => Ok(Value::Text(self.read_string()?.into_owned())),
            Some(b'[') => Ok(Value::List(self.read_array(depth)?)),
            Some(b'{') => Ok(Value::Map(self.read_object(depth)?)),
            _ => self.read_scalar(),
        }
    }

    /// Reads the items of the array at the cursor.
    fn read_array(&mut self, depth: usize) -> Result<Vec<Value>, Refusal> {
        check_message_depth(depth)?;
        let mut items = Vec::new();
        self.visit_elements(b']', |reader| {
            reader.count_value()?;
            items.push(reader.read_value(depth + 1)?);
            Ok(())
        })?;
        Ok(items)
    }

    /// Reads the object at the cursor as a list of keys and values. A duplicate key is an error.
    fn read_object<K>(&mut self, depth: usize) -> Result<Vec<(K, Value)>, Refusal>
    where
        K: From<Cow<'a, str>> + Ord,
    {
        check_message_depth(depth)?;
        let mut entries = Vec::new();
        self.visit_members(|key, reader| {
            reader.count_value()?;
            entries.push((K::from(key), reader.read_value(depth + 1)?));
            Ok(())
        })?;
        if msgpack::has_duplicate_keys(&entries) {
            return Err(Refusal::DuplicateKey);
        }
        Ok(entries)
    }

    /// Counts one more value against the message's limit.
    fn count_value(&mut self) -> Result<(), Refusal> {
        self.values_left = self
            .values_left
            .checked_sub(1)
            .ok_or(Refusal::TooManyEntries)?;
        Ok(())
    }

    /// Skips the next value, checking its syntax, and returns its raw text.
    fn skip_value(&mut self, depth: usize) -> Result<&'a str, Refusal> {
        if depth > BODY_DEPTH_MAX {
            return Err(Refusal::TooDeep);
        }
        self.skip_whitespace();
        let start = self.offset;
        match self.peek() {
            Some(b'"') => self.skip_string()?,
            Some(b'[') => {
                self.visit_elements(b']', |reader| reader.skip_value(depth + 1).map(drop))?;
            }
            Some(b'{') => self.visit_members(|_, reader| reader.skip_value(depth + 1).map(drop))?,
            _ => {
                self.read_scalar()?;
            }
        }
        self.text.get(start..self.offset).ok_or(Refusal::NotJson)
    }

    /// Parses the object at the cursor. `each` receives a key and must read its value.
    fn visit_members(
        &mut self,
        mut each: impl FnMut(Cow<'a, str>, &mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.visit_elements(b'}', |reader| {
            reader.skip_whitespace();
            let key = reader.read_string()?;
            reader.skip_whitespace();
            reader.expect(b':')?;
            each(key, reader)
        })
    }

    /// Parses comma-separated elements from the opening bracket at the cursor up to `close`.
    fn visit_elements(
        &mut self,
        close: u8,
        mut each: impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        // Step over the opening bracket.
        self.offset += 1;
        self.skip_whitespace();
        if self.consume(close) {
            return Ok(());
        }
        loop {
            each(self)?;
            self.skip_whitespace();
            if self.consume(close) {
                return Ok(());
            }
            self.expect(b',')?;
        }
    }

    /// Reads the string at the cursor. It is copied only if it has escapes.
    fn read_string(&mut self) -> Result<Cow<'a, str>, Refusal> {
        if let Some(text) = self.read_plain_string() {
            return Ok(Cow::Borrowed(text));
        }
        if let Some(text) = self.read_escaped_string() {
            return Ok(Cow::Owned(text));
        }
        // Decoding failed. If the string can still be skipped, its syntax is valid but its content is not UTF-8. An
        // example is a lone UTF-16 surrogate such as `\ud800`, which a Python string may contain.
        self.skip_string()?;
        Err(Refusal::BadText)
    }

    fn skip_string(&mut self) -> Result<(), Refusal> {
        let is_string = self.read_plain_string().is_some()
            || self.read_escaped_string::<IgnoredAny>().is_some();
        if is_string {
            Ok(())
        } else {
            Err(Refusal::NotJson)
        }
    }

    /// Reads the string at the cursor if it has no escapes. Otherwise leaves the cursor unchanged.
    fn read_plain_string(&mut self) -> Option<&'a str> {
        let inside = self.rest().strip_prefix('"')?;
        let is_special = |byte: u8| matches!(byte, b'"' | b'\\' | 0..=0x1f);
        let end = inside.bytes().position(is_special)?;
        let (text, rest) = inside.split_at_checked(end)?;
        // Anything but the closing quote is an escape or a control character.
        let after_string = rest.strip_prefix('"')?;
        self.offset = self.text.len() - after_string.len();
        Some(text)
    }

    /// Reads a string that contains escapes, or returns `None` if it is invalid. `T` is `String` to keep the text, or
    /// `IgnoredAny` to skip it. Such strings can be long, because oslo.messaging's envelope holds a whole notification
    /// as one JSON string, with every quote escaped.
    fn read_escaped_string<T: Deserialize<'a>>(&mut self) -> Option<T> {
        if !self.rest().starts_with('"') {
            return None;
        }
        let mut values = serde_json::Deserializer::from_str(self.rest()).into_iter();
        let string = values.next()?.ok()?;
        self.offset += values.byte_offset();
        Some(string)
    }

    /// Reads `null`, a boolean or a number, including the non-finite numbers that Python writes.
    fn read_scalar(&mut self) -> Result<Value, Refusal> {
        let rest = self.rest();
        let is_scalar_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
        let end = rest.find(|c| !is_scalar_char(c)).unwrap_or(rest.len());
        let word = rest.get(..end).unwrap_or_default();
        self.offset += end;
        Ok(match word {
            "null" => Value::Null,
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            "NaN" => Value::Float(f64::NAN),
            "Infinity" => Value::Float(f64::INFINITY),
            "-Infinity" => Value::Float(f64::NEG_INFINITY),
            number => parse_number(number)?,
        })
    }

    /// Consumes `byte` if it is next, and returns whether it was.
    fn consume(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        if is_next {
            self.offset += 1;
        }
        is_next
    }

    fn expect(&mut self, byte: u8) -> Result<(), Refusal> {
        if self.consume(byte) {
            Ok(())
        } else {
            Err(Refusal::NotJson)
        }
    }

    /// Fails unless only whitespace remains.
    fn expect_end(&mut self) -> Result<(), Refusal> {
        self.skip_whitespace();
        match self.peek() {
            Some(_) => Err(Refusal::NotJson),
            None => Ok(()),
        }
    }

    /// Skips whitespace, and returns whether `byte` is next. Does not consume `byte`.
    fn next_token_is(&mut self, byte: u8) -> bool {
        self.skip_whitespace();
        self.peek() == Some(byte)
    }

    fn skip_whitespace(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.offset += 1;
        }
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.offset..).unwrap_or_default()
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.offset).copied()
    }
}

/// Fails if an array or object at this depth would nest a message too deeply.
fn check_message_depth(depth: usize) -> Result<(), Refusal> {
    if depth < DEPTH_MAX {
        Ok(())
    } else {
        Err(Refusal::TooDeep)
    }
}

fn parse_number(text: &str) -> Result<Value, Refusal> {
    // Check the syntax first, because Rust also parses forms that JSON forbids, such as `+1` and `inf`.
    serde_json::from_str::<IgnoredAny>(text).map_err(|_| Refusal::NotJson)?;
    if let Ok(integer) = text.parse() {
        return Ok(Value::Int(integer));
    }
    let is_float = text.contains(['.', 'e', 'E']);
    if is_float {
        return text.parse().map(Value::Float).map_err(|_| Refusal::NotJson);
    }
    // An integer too large for any database is kept as text. The signature is the same for the text as for the number.
    Ok(Value::from(text))
}
