//! Reads a frame's numbers and strings from untrusted bytes.
//!
//! Pure: no I/O and no clock.

use ha_model::{Value, leb128};

use super::MALFORMED;
use super::tags::{self, TAG_BITS, special};
use crate::Refusal;

/// The start of a value, as `(tag, argument)`. The tag is the value's type. The argument is, for example, the length of
/// a string or a small integer itself; the module [`tags`] lists its meaning for each tag.
pub(super) type Head = (u64, u64);

/// The bits of an encoded head that hold the tag.
const TAG_MASK: u64 = (1 << TAG_BITS) - 1;

/// A cursor over the bytes of a frame.
pub(super) struct Input<'a> {
    pub(super) unread: &'a [u8],
}

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Input { unread: bytes }
    }

    /// Reads an unsigned LEB128 number.
    pub(super) fn read_number(&mut self) -> Result<u64, Refusal> {
        leb128::read(&mut self.unread).ok_or(MALFORMED)
    }

    /// Reads the number that begins a value, and splits it into tag and argument.
    pub(super) fn read_head(&mut self) -> Result<Head, Refusal> {
        let head = self.read_number()?;
        let tag = head & TAG_MASK;
        let argument = head >> TAG_BITS;
        Ok((tag, argument))
    }

    pub(super) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Refusal> {
        let (bytes, rest) = self.unread.split_first_chunk().ok_or(MALFORMED)?;
        self.unread = rest;
        Ok(*bytes)
    }

    /// Fails if the input is too short for `count` items, each of which needs at least one byte.
    pub(super) fn check_count(&self, count: u64) -> Result<usize, Refusal> {
        match usize::try_from(count) {
            Ok(count) if count <= self.unread.len() => Ok(count),
            _ => Err(MALFORMED),
        }
    }

    pub(super) fn read_bytes(&mut self, length: u64) -> Result<&'a [u8], Refusal> {
        let length = self.check_count(length)?;
        self.unread.split_off(..length).ok_or(MALFORMED)
    }

    pub(super) fn read_utf8(&mut self, length: u64) -> Result<&'a str, Refusal> {
        str::from_utf8(self.read_bytes(length)?).map_err(|_| Refusal::BadText)
    }

    /// Reads a string that is written out in full, and not as the index of an earlier string.
    pub(super) fn read_literal(&mut self) -> Result<&'a str, Refusal> {
        match self.read_head()? {
            (tags::TEXT, length) => self.read_utf8(length),
            _ => Err(MALFORMED),
        }
    }

    /// Reads the value that begins with `head`, if it is null, a boolean or a number. For any other type, returns
    /// `None` and consumes nothing.
    pub(super) fn read_scalar(&mut self, head: Head) -> Result<Option<Value>, Refusal> {
        let value = match head {
            (tags::INTEGER, number) => number.into(),
            (tags::WHOLE_FLOAT, number) => Value::Float(number as f64),
            (tags::SPECIAL, special::NULL) => Value::Null,
            (tags::SPECIAL, special::FALSE) => Value::Bool(false),
            (tags::SPECIAL, special::TRUE) => Value::Bool(true),
            (tags::SPECIAL, special::FLOAT) => f64::from_be_bytes(self.read_array()?).into(),
            (tags::SPECIAL, special::SIGNED) => {
                Value::Int(i64::from_be_bytes(self.read_array()?).into())
            }
            (tags::SPECIAL, special::UNSIGNED) => u64::from_be_bytes(self.read_array()?).into(),
            _ => return Ok(None),
        };
        Ok(Some(value))
    }
}
