//! Computes how long a reading stays fresh: three polling intervals, from 3 s to 3 min.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::Value;

/// The key under which a reading says how often it comes, in seconds.
pub const INTERVAL: &str = "interval";

/// How many intervals a reading may be late. One may get lost on the network and the next may be
/// late behind a batch; after three in a row it is no accident.
const INTERVALS_UNTIL_STALE: f64 = 3.0;

/// The least time for which a reading is believed, in seconds. With intervals below a second, three
/// of them are shorter than what the collector's batch and a busy database may take, and a live
/// host would flicker.
const BELIEVED_SECONDS_MIN: f64 = 3.0;

/// The interval of a reading that declares none, in seconds: that of the original deployment. A
/// shorter guess would call its healthy hosts unknown between two readings.
const UNDECLARED_INTERVAL_SECONDS: f64 = 30.0;

/// The longest interval that is believed, in seconds: twice that of the original deployment. A host
/// that declares more is believed for three minutes, like one that declares this: who declares a day
/// would be shown with its last reading for three days after its death.
pub const INTERVAL_SECONDS_MAX: f64 = 60.0;

/// The seconds that a reading declares, as a number or as text, if they can be an interval.
pub fn declared_interval(value: &Value) -> Option<f64> {
    let seconds: f64 = match value {
        Value::Text(text) => text.trim().parse().ok()?,
        Value::Int(_) | Value::Float(_) => value.as_f64()?,
        Value::Null | Value::Bool(_) | Value::List(_) | Value::Map(_) => return None,
    };
    (seconds.is_finite() && seconds > 0.0).then_some(seconds)
}

/// For how long a reading that declares this interval is believed.
pub fn believed_for(declared_seconds: Option<f64>) -> Duration {
    let interval = declared_seconds.unwrap_or(UNDECLARED_INTERVAL_SECONDS);
    let intervals = INTERVALS_UNTIL_STALE * interval.min(INTERVAL_SECONDS_MAX);
    // Within the limits it always is a duration.
    Duration::try_from_secs_f64(intervals.max(BELIEVED_SECONDS_MIN)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_intervals_within_limits_are_believed() {
        for (declared, expected) in [
            (Some(0.2), 3),
            (Some(4.0), 12),
            (None, 90),
            (Some(60.0), 180),
            (Some(86_400.0), 180),
        ] {
            assert_eq!(believed_for(declared), Duration::from_secs(expected));
        }
    }

    #[test]
    fn only_what_can_be_an_interval_is_declared() {
        for (value, expected) in [
            (Value::from("1"), Some(1.0)),
            (Value::from(" 0.5 "), Some(0.5)),
            (Value::from(30_u64), Some(30.0)),
            (Value::from(2.5), Some(2.5)),
            (Value::from("86400"), Some(86_400.0)),
            (Value::from("0"), None),
            (Value::from("-1"), None),
            (Value::from("inf"), None),
            (Value::from("NaN"), None),
            (Value::from("soon"), None),
            (Value::from(f64::NAN), None),
            (Value::Bool(true), None),
            (Value::Null, None),
        ] {
            assert_eq!(declared_interval(&value), expected, "{value:?}");
        }
    }
}
