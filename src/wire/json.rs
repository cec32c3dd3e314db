//! Parses JSON as Python's `json` module writes it, including NaN and infinities.
//!
//! Nesting depth and the number of values per message have the same limits as for msgpack.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Refusal;
use super::msgpack::{self, DEPTH_MAX, ENTRIES_MAX, Message};
use crate::model::Value;

/// How deep a whole body may nest: what its deepest message may, and the notification around it. A deeper
/// one is refused whole, before any message of it is read.
pub(super) const BODY_DEPTH_MAX: usize = 2 * DEPTH_MAX;

/// Calls `each` with the key and the text of every member of the one map that a text is. Syntax is checked to the end.
pub(super) fn members<'a>(
    text: &'a str,
    mut each: impl FnMut(&str, &'a str) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut reader = Reader::new(text);
    let is_map = reader.next_is(b'{');
    if is_map {
        reader.members(|key, reader| each(&key, reader.raw(1)?))?;
    } else {
        reader.raw(0)?;
    }
    reader.blank();
    match reader.peek() {
        Some(_) => Err(Refusal::NotJson),
        None if is_map => Ok(()),
        None => Err(Refusal::NotAnEnvelope),
    }
}

/// The messages in the list that a text is; the text itself is one where it is no list. Its syntax was checked before.
pub(super) fn messages(text: &str) -> impl Iterator<Item = Result<Message<'_>, Refusal>> {
    let mut reader = Reader::new(text);
    let is_list = reader.next_is(b'[') && reader.pass(b'[');
    std::iter::from_fn(move || {
        reader.blank();
        if is_list {
            reader.pass(b',');
        }
        let start = reader.at;
        let message = reader.message();
        if message.is_err() {
            // A bad one is passed over. Behind the last one there is no value.
            reader.at = start;
            reader.raw(1).ok()?;
        }
        Some(message)
    })
}

/// The message that a text is.
pub(super) fn message(text: &str) -> Result<Message<'_>, Refusal> {
    Reader::new(text).message()
}

/// The string that a text is; None if it is another value.
pub(super) fn string(text: &str) -> Result<Option<Cow<'_, str>>, Refusal> {
    let mut reader = Reader::new(text);
    match reader.next_is(b'"') {
        true => reader.string().map(Some),
        false => Ok(None),
    }
}

/// Reads a text from its begin to its end.
struct Reader<'a> {
    text: &'a str,
    at: usize,
    /// How many more values the message being read may have.
    entries_left: usize,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        Reader {
            text,
            at: 0,
            entries_left: ENTRIES_MAX,
        }
    }

    fn message(&mut self) -> Result<Message<'a>, Refusal> {
        if !self.next_is(b'{') {
            return Err(Refusal::NotAMap);
        }
        self.entries_left = ENTRIES_MAX;
        self.entries(0)
    }

    fn value(&mut self, depth: usize) -> Result<Value, Refusal> {
        self.blank();
        match self.peek() {
            Some(b'"') => Ok(Value::Text(self.string()?.into_owned())),
            Some(b'[') => {
                enter(depth, DEPTH_MAX)?;
                let mut items = Vec::new();
                self.elements(b']', |reader| {
                    reader.pay()?;
                    items.push(reader.value(depth + 1)?);
                    Ok(())
                })?;
                Ok(Value::List(items))
            }
            Some(b'{') => Ok(Value::Map(self.entries(depth)?)),
            _ => self.scalar(),
        }
    }

    fn entries<K>(&mut self, depth: usize) -> Result<Vec<(K, Value)>, Refusal>
    where
        K: From<Cow<'a, str>> + Ord,
    {
        enter(depth, DEPTH_MAX)?;
        let mut entries = Vec::new();
        self.members(|key, reader| {
            reader.pay()?;
            entries.push((K::from(key), reader.value(depth + 1)?));
            Ok(())
        })?;
        if msgpack::has_twins(&entries) {
            return Err(Refusal::DuplicateKey);
        }
        Ok(entries)
    }

    fn pay(&mut self) -> Result<(), Refusal> {
        let left = self.entries_left.checked_sub(1);
        self.entries_left = left.ok_or(Refusal::TooManyEntries)?;
        Ok(())
    }

    /// The text of the value that comes next, its syntax checked. Nothing else of it is kept.
    fn raw(&mut self, depth: usize) -> Result<&'a str, Refusal> {
        enter(depth, BODY_DEPTH_MAX + 1)?;
        self.blank();
        let start = self.at;
        match self.peek() {
            Some(b'"') => self.pass_string()?,
            Some(b'[') => self.elements(b']', |reader| reader.raw(depth + 1).map(drop))?,
            Some(b'{') => self.members(|_, reader| reader.raw(depth + 1).map(drop))?,
            _ => drop(self.scalar()?),
        }
        self.text.get(start..self.at).ok_or(Refusal::NotJson)
    }

    /// The members of the map that begins here: `each` reads the value behind the key.
    fn members(
        &mut self,
        mut each: impl FnMut(Cow<'a, str>, &mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.elements(b'}', |reader| {
            reader.blank();
            let key = reader.string()?;
            reader.blank();
            reader.expect(b':')?;
            each(key, reader)
        })
    }

    /// What stands between the bracket here and its counterpart, divided by commas.
    fn elements(
        &mut self,
        close: u8,
        mut each: impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.at += 1;
        self.blank();
        if self.pass(close) {
            return Ok(());
        }
        loop {
            each(self)?;
            self.blank();
            if self.pass(close) {
                return Ok(());
            }
            self.expect(b',')?;
        }
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Refusal> {
        if let Some(text) = self.plain_string() {
            return Ok(Cow::Borrowed(text));
        }
        if let Some(text) = self.escaped_string() {
            return Ok(Cow::Owned(text));
        }
        // Half a character of UTF-16 is in Python's strings and in no text.
        self.pass_string().and(Err(Refusal::BadText))
    }

    fn pass_string(&mut self) -> Result<(), Refusal> {
        let is_one = self.plain_string().is_some() || self.escaped_string::<IgnoredAny>().is_some();
        is_one.then_some(()).ok_or(Refusal::NotJson)
    }

    /// The string that begins here, if it has no escapes. Else the reader stays where it is.
    fn plain_string(&mut self) -> Option<&'a str> {
        let inside = self.rest().strip_prefix('"')?;
        let is_special = |byte: u8| matches!(byte, b'"' | b'\\' | 0..=0x1f);
        let (text, behind) = inside.split_at_checked(inside.bytes().position(is_special)?)?;
        self.at = self.text.len() - behind.strip_prefix('"')?.len();
        Some(text)
    }

    /// The same of any string, in one pass: a notification in an envelope is one, with an escape at each of its quotes.
    fn escaped_string<T: Deserialize<'a>>(&mut self) -> Option<T> {
        self.rest().strip_prefix('"')?;
        let mut values = serde_json::Deserializer::from_str(self.rest()).into_iter();
        let string = values.next()?.ok()?;
        self.at += values.byte_offset();
        Some(string)
    }

    fn scalar(&mut self) -> Result<Value, Refusal> {
        let rest = self.rest();
        let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
        let end = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
        let word = rest.get(..end).unwrap_or_default();
        self.at += end;
        Ok(match word {
            "null" => Value::Null,
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            "NaN" => Value::Float(f64::NAN),
            "Infinity" => Value::Float(f64::INFINITY),
            "-Infinity" => Value::Float(f64::NEG_INFINITY),
            number => {
                check(number)?;
                match number.parse() {
                    Ok(number) => Value::Int(number),
                    Err(_) if number.contains(['.', 'e', 'E']) => {
                        Value::Float(number.parse().map_err(|_| Refusal::NotJson)?)
                    }
                    // An integer that is greater than any database's stays its text: what was signed is the same.
                    Err(_) => Value::from(number),
                }
            }
        })
    }

    /// Passes over this byte if it stands here.
    fn pass(&mut self, byte: u8) -> bool {
        let is_there = self.peek() == Some(byte);
        self.at += usize::from(is_there);
        is_there
    }

    fn expect(&mut self, byte: u8) -> Result<(), Refusal> {
        self.pass(byte).then_some(()).ok_or(Refusal::NotJson)
    }

    fn next_is(&mut self, byte: u8) -> bool {
        self.blank();
        self.peek() == Some(byte)
    }

    fn blank(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }
}

fn enter(depth: usize, most: usize) -> Result<(), Refusal> {
    (depth < most).then_some(()).ok_or(Refusal::TooDeep)
}

/// Whether a number is written as JSON has it.
fn check(text: &str) -> Result<(), Refusal> {
    let read: Result<IgnoredAny, _> = serde_json::from_str(text);
    read.map(drop).map_err(|_| Refusal::NotJson)
}
