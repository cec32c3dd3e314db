//! Estimates how much memory a message takes, and splits lists of messages by that size.
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;

use ha_model::{Received, ReceivedMeter, Value};

/// Maximum memory in bytes for the messages of one transaction. This is about 10,000 typical messages. Their database
/// rows need several times as much memory. The remaining messages go into the next transaction.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;

/// Splits messages into slices of at most [`BATCH_BYTES_MAX`] bytes. An oversized message forms its own slice.
pub(crate) fn portions(messages: &[Arc<Received>]) -> impl Iterator<Item = &[Arc<Received>]> {
    let mut rest = messages;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (portion, later) = rest.split_at(first_portion_len(rest));
        rest = later;
        Some(portion)
    })
}

/// How many of the first messages fit in [`BATCH_BYTES_MAX`]. The first message counts even if it is larger.
fn first_portion_len(messages: &[Arc<Received>]) -> usize {
    let mut bytes = 0;
    for (index, message) in messages.iter().enumerate() {
        bytes += bytes_of(message);
        if index > 0 && bytes > BATCH_BYTES_MAX {
            return index;
        }
    }
    messages.len()
}

/// Estimates a message's size in memory: its strings plus the fixed size of each value.
pub(super) fn bytes_of(message: &Received) -> usize {
    // Every field is named, so that a new one cannot be left out by accident.
    let Received {
        identity,
        path,
        evidence: _,
        arrived_at: _,
        message_id,
        signature,
        source,
        meter: ReceivedMeter { name, kind, unit },
        volume: _,
        resource_id,
        user_id,
        project_id,
        timestamp: _,
        metadata,
    } = message;
    let mut text_bytes = 0;
    for text in [message_id, signature, source, name, resource_id] {
        text_bytes += text.len();
    }
    for optional_text in [path, kind, unit, user_id, project_id] {
        text_bytes += optional_text.as_deref().map_or(0, str::len);
    }
    if let Some(identity) = identity {
        text_bytes += identity.reporter.len();
    }
    size_of::<Received>() + text_bytes + bytes_of_value(metadata)
}

/// Estimates a value's size in memory. The recursion is bounded by the decoder's nesting limit.
fn bytes_of_value(value: &Value) -> usize {
    let inner = match value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => 0,
        Value::Text(text) => text.len(),
        Value::List(items) => items.iter().map(bytes_of_value).sum(),
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| size_of::<String>() + key.len() + bytes_of_value(value))
            .sum(),
    };
    size_of::<Value>() + inner
}
