//! Converts the decider's values to and from columns.
//!
//! Pure: no I/O and no clock.

use std::fmt::Display;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::JournalError;

/// The size of the columns that hold host and cluster names, in characters.
const NAME_CHARS_MAX: usize = 255;

/// Truncates a name to fit its column, so that a long name cannot make a commit fail. The JSON records keep the full
/// name.
pub(super) fn name(text: &str) -> String {
    text.chars().take(NAME_CHARS_MAX).collect()
}

/// Converts an ID or token to a `BIGINT`. A value that is too large matches no row.
pub(super) fn number(value: u64) -> i64 {
    value.cast_signed()
}

pub(super) fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Converts microseconds to a duration; negative values become zero.
pub(super) fn duration(micros: i64) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}

pub(super) fn encode(value: &impl Serialize) -> Result<String, JournalError> {
    serde_json::to_string(value).map_err(JournalError::Encoding)
}

pub(super) fn decode<T: DeserializeOwned>(
    table: &'static str,
    subject: impl Display,
    json: &str,
) -> Result<T, JournalError> {
    serde_json::from_str(json).map_err(|source| unreadable(table, subject, source))
}

pub(super) fn unreadable(
    table: &'static str,
    subject: impl Display,
    source: serde_json::Error,
) -> JournalError {
    JournalError::Unreadable {
        table,
        subject: subject.to_string(),
        source,
    }
}
