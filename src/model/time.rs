//! Parses and formats UTC timestamps with microsecond resolution.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::time::Duration;

use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize, Serializer};

/// A point in time in UTC with microsecond resolution, the finest that Ceilometer keeps. The default is the Unix epoch.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct UtcTime {
    micros: i64,
}

/// The earliest year that Python and SQL support. Earlier times could not be formatted and parsed back.
const YEAR_FIRST: i16 = 1;

/// Maximum length of an invalid text quoted in an error message.
const QUOTED_CHARS_MAX: usize = 64;

/// The error for text that is not a valid timestamp.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not an ISO 8601 time such as 2016-05-04T03:02:01.123456")]
pub struct ParseTimeError(String);

impl UtcTime {
    /// Creates a time from microseconds since 1970-01-01T00:00:00 UTC.
    pub const fn from_unix_micros(micros: i64) -> Self {
        UtcTime { micros }
    }

    /// Microseconds since 1970-01-01T00:00:00 UTC.
    pub fn unix_micros(self) -> i64 {
        self.micros
    }

    /// Milliseconds since 1970-01-01T00:00:00 UTC, rounded down; 0 before that.
    pub fn unix_millis(self) -> u64 {
        u64::try_from(self.micros.div_euclid(1000)).unwrap_or(0)
    }

    /// Returns the seconds from `earlier` to `self`; negative if `earlier` is later.
    pub fn seconds_since(self, earlier: UtcTime) -> f64 {
        let micros = self.micros.saturating_sub(earlier.micros) as f64;
        micros / 1e6
    }

    /// Subtracts `seconds`. Returns `self` unchanged if `seconds` is NaN or negative.
    pub fn before(self, seconds: f64) -> Self {
        let shift = Duration::try_from_secs_f64(seconds).unwrap_or_default();
        let micros = i64::try_from(shift.as_micros()).unwrap_or(i64::MAX);
        UtcTime::from_unix_micros(self.micros.saturating_sub(micros))
    }

    /// Parses ISO 8601 with `T` or a space between date and time, and an optional fraction. An offset is applied;
    /// without one the time is UTC.
    pub fn parse(text: &str) -> Result<Self, ParseTimeError> {
        let invalid = || ParseTimeError(text.chars().take(QUOTED_CHARS_MAX).collect());
        let pieces = Pieces::parse(text).map_err(|_| invalid())?;
        let civil = pieces.date().to_datetime(pieces.time().unwrap_or_default());
        let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
        let timestamp = offset.to_timestamp(civil).map_err(|_| invalid())?;
        let time = UtcTime::from_unix_micros(timestamp.as_microsecond());
        match time.to_civil() {
            Some(utc) if utc.year() >= YEAR_FIRST => Ok(time),
            _ => Err(invalid()),
        }
    }

    /// Returns the date and time of day in UTC, or `None` if the time is outside the calendar's range.
    fn to_civil(self) -> Option<jiff::civil::DateTime> {
        let timestamp = jiff::Timestamp::from_microsecond(self.micros).ok()?;
        Some(Offset::UTC.to_datetime(timestamp))
    }

    /// Formats as `2016-05-04 03:02:01`, for display.
    pub fn to_second_text(self) -> String {
        let mut text = self.to_sql_text();
        text.truncate(text.find('.').unwrap_or(text.len()));
        text
    }

    /// Formats as `2016-05-04 03:02:01.123456`, as SQLAlchemy writes a DATETIME to SQLite.
    pub fn to_sql_text(self) -> String {
        self.to_string().replacen('T', " ", 1)
    }
}

impl From<UtcTime> for serde_json::Value {
    fn from(time: UtcTime) -> Self {
        time.to_string().into()
    }
}

/// Serializes a time or an optional time as ISO 8601 text.
pub fn as_text<S: Serializer, T>(time: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Copy + Into<serde_json::Value>,
{
    (*time).into().serialize(serializer)
}

impl fmt::Display for UtcTime {
    /// Formats as `2016-05-04T03:02:01.123456`, like Ceilometer's samples: always six fractional digits and no zone.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_civil() {
            Some(at) => write!(f, "{at:.6}"),
            // Outside the calendar's range (beyond the year 9999), print the raw number.
            None => write!(f, "{}us", self.micros),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_timestamp_formats_of_senders() {
        let expected = UtcTime::from_unix_micros(1_462_330_921_123_456);
        for text in [
            "2016-05-04T03:02:01.123456",
            "2016-05-04 03:02:01.123456",
            "2016-05-04T03:02:01.123456Z",
            "2016-05-04T03:02:01.123456+00:00",
            "2016-05-04T05:02:01.123456+02:00",
        ] {
            assert_eq!(UtcTime::parse(text).unwrap(), expected, "{text}");
        }
        assert_eq!(expected.to_string(), "2016-05-04T03:02:01.123456");
        assert_eq!(expected.to_sql_text(), "2016-05-04 03:02:01.123456");
        assert_eq!(
            UtcTime::parse("2016-05-04T03:02:01").unwrap().to_string(),
            "2016-05-04T03:02:01.000000"
        );
        assert!(UtcTime::parse("yesterday").is_err());
    }

    #[test]
    fn times_outside_years_1_to_9999_are_rejected() {
        for (text, is_time) in [
            ("0001-01-01T00:00:00", true),
            ("0000-12-31T23:59:59", false),
            ("0001-01-01T00:00:00+01:00", false),
            ("-000001-01-01T00:00:00", false),
            ("9999-12-30T21:59:59.999999", true),
            ("10000-01-01T00:00:00", false),
        ] {
            assert_eq!(UtcTime::parse(text).is_ok(), is_time, "{text}");
        }
    }

    #[test]
    fn extreme_timestamps_can_be_displayed() {
        for micros in [i64::MIN, i64::MAX, 0, -1] {
            assert!(!UtcTime::from_unix_micros(micros).to_string().is_empty());
        }
    }
}
