//! Defines the dynamically typed values of metering messages, independent of their encoding.
//!
//! Pure: no I/O and no clock.

use std::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

/// One value of a metering message or of a resource's metadata.
///
/// Maps keep their order of arrival, but nothing depends on it: signing and hashing sort the keys first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// Python's `None`, msgpack's nil, JSON's null.
    Null,
    /// A boolean.
    Bool(bool),
    /// Any integer that a signed or an unsigned 64-bit sender can express.
    Int(i128),
    /// A double. It may be NaN or infinite, because msgpack can carry both.
    Float(f64),
    /// Text. Messages with strings that are not UTF-8 are rejected during decoding.
    Text(String),
    /// An ordered list; a tuple arrives as a list too.
    List(Vec<Value>),
    /// A map in order of arrival.
    Map(Vec<(String, Value)>),
}

/// Floats are hashed by their bits, and maps in their order. `ha_state.tags` stores such a hash.
impl Hash for Value {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        std::mem::discriminant(self).hash(hasher);
        match self {
            Value::Null => {}
            Value::Bool(truth) => truth.hash(hasher),
            Value::Int(number) => number.hash(hasher),
            Value::Float(number) => number.to_bits().hash(hasher),
            Value::Text(text) => text.hash(hasher),
            Value::List(items) => items.hash(hasher),
            Value::Map(entries) => entries.hash(hasher),
        }
    }
}

impl Value {
    /// The text, if this is text.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the value as a double if it is a number or a boolean (1 or 0, as in Python).
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Value::Int(number) => Some(*number as f64),
            Value::Float(number) => Some(*number),
            Value::Bool(flag) => Some(f64::from(u8::from(*flag))),
            _ => None,
        }
    }

    /// The number, if this is an integer that fits `u64`.
    pub fn as_u64(&self) -> Option<u64> {
        match self {
            Value::Int(number) => u64::try_from(*number).ok(),
            _ => None,
        }
    }

    /// The entries, if this is a map.
    pub fn as_map(&self) -> Option<&[(String, Value)]> {
        match self {
            Value::Map(entries) => Some(entries),
            _ => None,
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::Text(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Value::Text(text)
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Value::Int(i128::from(number))
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Value::Float(number)
    }
}

/// Converts a double to `u32` if that is exact. Returns `None` for -0.0.
pub fn as_count(number: f64) -> Option<u32> {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    // The next lines verify that the cast was exact.
    let count = number as u32;
    // Unlike `==`, `total_cmp` tells -0.0 from 0.0.
    let is_exact = f64::from(count).total_cmp(&number).is_eq();
    is_exact.then_some(count)
}
