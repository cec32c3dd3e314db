//! Reads a frame's numbers and strings from untrusted bytes.
//!
//! Pure: no I/O and no clock.

use ha_model::{Value, leb128};

use super::MALFORMED;
use super::tags::{self, TAG_BITS, special};
use crate::Refusal;

/// The unread bytes of a frame.
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    /// Reads an unsigned LEB128 number.
    pub(super) fn read_number(&mut self) -> Result<u64, Refusal> {
        leb128::read(&mut self.0).ok_or(MALFORMED)
    }

    /// Reads the number that begins a value, and splits it into `(tag, argument)`. The module [`tags`] lists what the
    /// argument means for each tag.
    pub(super) fn read_head(&mut self) -> Result<(u64, u64), Refusal> {
        let head = self.read_number()?;
        let tag = head & ((1 << TAG_BITS) - 1);
        let argument = head >> TAG_BITS;
        Ok((tag, argument))
    }

    pub(super) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Refusal> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(MALFORMED)?;
        self.0 = rest;
        Ok(*bytes)
    }

    /// Validates an item count against the remaining input. Each item needs at least one byte.
    pub(super) fn check_count(&self, argument: u64) -> Result<usize, Refusal> {
        match usize::try_from(argument) {
            Ok(count) if count <= self.0.len() => Ok(count),
            _ => Err(MALFORMED),
        }
    }

    pub(super) fn read_bytes(&mut self, length: u64) -> Result<&'a [u8], Refusal> {
        let length = self.check_count(length)?;
        self.0.split_off(..length).ok_or(MALFORMED)
    }

    pub(super) fn read_utf8(&mut self, length: u64) -> Result<&'a str, Refusal> {
        str::from_utf8(self.read_bytes(length)?).map_err(|_| Refusal::BadText)
    }

    /// Reads a literal string, as opposed to a back-reference.
    pub(super) fn read_literal(&mut self) -> Result<&'a str, Refusal> {
        match self.read_head()? {
            (tags::TEXT, length) => self.read_utf8(length),
            _ => Err(MALFORMED),
        }
    }

    /// Reads the value that begins with `head`, if it is null, a boolean or a number. For any other type, returns
    /// `None` and consumes nothing.
    pub(super) fn read_scalar(&mut self, head: (u64, u64)) -> Result<Option<Value>, Refusal> {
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
