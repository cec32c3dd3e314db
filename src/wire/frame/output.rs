//! Writes a frame's numbers and strings.
//!
//! Each value starts with a *head*: one variable-length number that combines a tag for the type with an argument, such
//! as a length or a small integer. A *measurement* is a reading's sequence number, timestamp and value (`volume`).
//!
//! Pure: no I/O and no clock.

use ha_model::{UtcTime, Value, Volume, as_count, leb128};

use super::tags::{self, TAG_BITS, special};
use super::{measurement_flag, time_base};
use crate::message::portable_float;

/// A buffer for a frame, or for a part of one.
pub(super) struct Output {
    pub(super) bytes: Vec<u8>,
}

/// A reading's sequence number and timestamp.
pub(crate) type Position = (u64, UtcTime);

impl Output {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Output {
            bytes: Vec::with_capacity(capacity),
        }
    }

    /// Writes a measurement, relative to the previous one if there is one. The sequence number is left out if it is the
    /// next one, and the timestamp if it is unchanged. A leading byte of flags shows which of the two follow.
    pub(super) fn write_measurement(
        &mut self,
        epoch: u64,
        previous: Option<Position>,
        (seq, at): Position,
        volume: Volume,
    ) {
        let (implied_seq, base_micros) = match previous {
            Some((previous_seq, previous_at)) => {
                (previous_seq.checked_add(1), previous_at.unix_micros())
            }
            // Sequence numbers start at 1, and the first timestamp is relative to the agent's start.
            None => (Some(1), time_base(epoch)),
        };
        let is_seq_explicit = implied_seq != Some(seq);
        let delta_micros = at.unix_micros().wrapping_sub(base_micros);

        let mut flags = 0;
        if is_seq_explicit {
            flags |= measurement_flag::SEQ;
        }
        if delta_micros != 0 {
            flags |= measurement_flag::TIMESTAMP;
        }
        self.bytes.push(flags);
        if is_seq_explicit {
            self.write_number(seq);
        }
        if delta_micros != 0 {
            self.write_number(to_zigzag(delta_micros));
        }
        match volume {
            Volume::Int(number) => self.write_integer(number.into()),
            Volume::Float(number) => self.write_rounded_float(number),
        }
    }

    /// Writes a float, rounded as in Ceilometer's format.
    pub(super) fn write_rounded_float(&mut self, number: f64) {
        match portable_float(number) {
            // Rounding turns some large floats into integers.
            Value::Int(whole) => self.write_integer(whole),
            other => self.write_float(other.as_f64().unwrap_or(number)),
        }
    }

    /// Writes a float without rounding it. A small whole number is stored in the head, and any other takes eight more
    /// bytes.
    pub(super) fn write_float(&mut self, number: f64) {
        match as_count(number) {
            Some(whole) => self.write_head(tags::WHOLE_FLOAT, whole.into()),
            None => self.write_special(special::FLOAT, &number.to_be_bytes()),
        }
    }

    /// Writes an integer that fits 64 bits, signed or unsigned.
    pub(super) fn write_integer(&mut self, number: i128) {
        match u64::try_from(number) {
            Ok(small) if fits_in_head(small) => self.write_head(tags::INTEGER, small),
            Ok(large) => self.write_special(special::UNSIGNED, &large.to_be_bytes()),
            Err(_) => {
                let negative = i64::try_from(number).unwrap_or_default();
                self.write_special(special::SIGNED, &negative.to_be_bytes());
            }
        }
    }

    /// Writes a string in full, as opposed to a back-reference.
    pub(super) fn write_literal(&mut self, text: &str) {
        self.write_count(tags::TEXT, text.len());
        self.bytes.extend_from_slice(text.as_bytes());
    }

    /// Writes one of the [`special`] values that are followed by a fixed number of bytes.
    pub(super) fn write_special(&mut self, kind: u64, bytes: &[u8]) {
        self.write_head(tags::SPECIAL, kind);
        self.bytes.extend_from_slice(bytes);
    }

    /// Writes a tag whose argument is a length or an index.
    pub(super) fn write_count(&mut self, tag: u64, count: usize) {
        self.write_head(tag, count as u64);
    }

    /// Writes a value's tag and argument.
    pub(super) fn write_head(&mut self, tag: u64, argument: u64) {
        self.write_number((argument << TAG_BITS) | tag);
    }

    /// Writes an unsigned LEB128 number.
    pub(super) fn write_number(&mut self, number: u64) {
        leb128::write(&mut self.bytes, number);
    }
}

/// Whether a number leaves enough of its 64 bits free for the tag.
fn fits_in_head(number: u64) -> bool {
    number.leading_zeros() >= TAG_BITS
}

/// Moves the sign to the lowest bit, so that small negative numbers stay short: 0, -1, 1, -2 become 0, 1, 2, 3.
fn to_zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}
