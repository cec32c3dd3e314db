//! Computes how long a reading stays fresh: three polling intervals, from 3 s to 3 min.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::Value;

/// The metadata key in which a reading declares its polling interval, in seconds.
pub const INTERVAL: &str = "interval";

/// Number of intervals after which a reading is stale. One reading may be lost on the network and the next delayed by
/// batching, but three missing in a row indicate a fault.
const INTERVALS_UNTIL_STALE: f64 = 3.0;

/// Minimum time for which a reading stays fresh, in seconds. With sub-second polling, batching and a busy database can
/// delay a reading by more than three intervals. Without this minimum, a live host's state would flap.
const FRESH_SECONDS_MIN: f64 = 3.0;

/// The interval assumed for a reading that declares none, in seconds. It matches the original Ceilometer deployment.
/// With a shorter value, healthy hosts that report at that rate would become unknown between readings.
const UNDECLARED_INTERVAL_SECONDS: f64 = 30.0;

/// Maximum interval used to compute freshness, in seconds. It is twice the interval of the original Ceilometer
/// deployment, and caps freshness at three minutes. Without the cap, a dead host that declared a one-day interval would
/// look alive for three days.
pub const INTERVAL_SECONDS_MAX: f64 = 60.0;

/// Parses a declared interval in seconds from a number or text. Returns `None` unless it is finite and positive.
pub fn declared_interval(value: &Value) -> Option<f64> {
    let seconds: f64 = match value {
        Value::Text(text) => text.trim().parse().ok()?,
        Value::Int(_) | Value::Float(_) => value.as_f64()?,
        Value::Null | Value::Bool(_) | Value::List(_) | Value::Map(_) => return None,
    };
    (seconds.is_finite() && seconds > 0.0).then_some(seconds)
}

/// Returns how long a reading with this declared interval stays fresh.
pub fn believed_for(declared_seconds: Option<f64>) -> Duration {
    let interval_seconds = declared_seconds
        .unwrap_or(UNDECLARED_INTERVAL_SECONDS)
        .min(INTERVAL_SECONDS_MAX);
    let fresh_seconds = (INTERVALS_UNTIL_STALE * interval_seconds).max(FRESH_SECONDS_MIN);
    // The value is clamped, so the conversion cannot fail.
    Duration::try_from_secs_f64(fresh_seconds).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_stay_fresh_for_three_intervals_within_limits() {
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
    fn declared_interval_must_be_finite_and_positive() {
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
