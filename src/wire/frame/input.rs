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
    pub(super) fn number(&mut self) -> Result<u64, Refusal> {
        leb128::read(&mut self.0).ok_or(MALFORMED)
    }

    /// Reads a value's tag and argument.
    pub(super) fn head(&mut self) -> Result<(u64, u64), Refusal> {
        let head = self.number()?;
        let tag = head & ((1 << TAG_BITS) - 1);
        let argument = head >> TAG_BITS;
        Ok((tag, argument))
    }

    pub(super) fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Refusal> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(MALFORMED)?;
        self.0 = rest;
        Ok(*bytes)
    }

    /// Validates an item count against the remaining input. Each item needs at least one byte.
    pub(super) fn count(&self, argument: u64) -> Result<usize, Refusal> {
        match usize::try_from(argument) {
            Ok(count) if count <= self.0.len() => Ok(count),
            _ => Err(MALFORMED),
        }
    }

    pub(super) fn bytes(&mut self, length: u64) -> Result<&'a [u8], Refusal> {
        let length = self.count(length)?;
        self.0.split_off(..length).ok_or(MALFORMED)
    }

    pub(super) fn utf8(&mut self, length: u64) -> Result<&'a str, Refusal> {
        str::from_utf8(self.bytes(length)?).map_err(|_| Refusal::BadText)
    }

    /// Reads a literal string, as opposed to a back-reference.
    pub(super) fn literal(&mut self) -> Result<&'a str, Refusal> {
        match self.head()? {
            (tags::TEXT, length) => self.utf8(length),
            _ => Err(MALFORMED),
        }
    }

    /// Reads the value that begins with `head`, if it is null, a boolean or a number.
    pub(super) fn scalar(&mut self, head: (u64, u64)) -> Result<Option<Value>, Refusal> {
        let value = match head {
            (tags::INTEGER, number) => number.into(),
            (tags::WHOLE_FLOAT, number) => Value::Float(number as f64),
            (tags::SPECIAL, special::NULL) => Value::Null,
            (tags::SPECIAL, special::FALSE) => Value::Bool(false),
            (tags::SPECIAL, special::TRUE) => Value::Bool(true),
            (tags::SPECIAL, special::FLOAT) => f64::from_be_bytes(self.fixed()?).into(),
            (tags::SPECIAL, special::SIGNED) => {
                Value::Int(i64::from_be_bytes(self.fixed()?).into())
            }
            (tags::SPECIAL, special::UNSIGNED) => u64::from_be_bytes(self.fixed()?).into(),
            _ => return Ok(None),
        };
        Ok(Some(value))
    }
}
