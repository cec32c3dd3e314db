//! Defines meters and samples, the output of pollsters.
//!
//! The terms are Ceilometer's. A sample's value is its *volume*.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::meters::{self, Resource};
use super::{UtcTime, Value, closed_list};

closed_list! {
    /// Ceilometer's three types of meter.
    #[derive(Serialize, Deserialize, clap::ValueEnum)]
    pub MeterType {
        /// An instantaneous value.
        Gauge = "gauge";
        /// A change since the last sample.
        Delta = "delta";
        /// A counter that increases until its source restarts.
        Cumulative = "cumulative";
    }
}

impl MeterType {
    /// Parses a meter type from its name in the wire format.
    pub fn from_name(name: &str) -> Option<Self> {
        clap::ValueEnum::from_str(name, false).ok()
    }
}

/// A meter: name, type and unit, as one row of the `meter` table.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Meter {
    /// The counter's name, such as `storage_connectivity`.
    pub name: Cow<'static, str>,
    /// Gauge, delta or cumulative.
    pub kind: MeterType,
    /// The unit of the volume; empty where there is none.
    pub unit: Cow<'static, str>,
}

impl Meter {
    /// A meter known at compile time.
    pub const fn new(name: &'static str, kind: MeterType, unit: &'static str) -> Self {
        Meter {
            name: Cow::Borrowed(name),
            kind,
            unit: Cow::Borrowed(unit),
        }
    }
}

/// A sample's value. Integers are kept distinct from floats, because Python prints `1` and `1.0` differently and the
/// signature covers the text.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Volume {
    /// An integer.
    Int(i64),
    /// A double. The agent uses at most six decimal places, so that old and new senders format it identically.
    Float(f64),
}

impl Volume {
    /// Creates a ratio, rounded to six decimal places so that every verifier formats it identically.
    pub fn ratio(value: f64) -> Self {
        Volume::Float((value * 1e6).round() / 1e6)
    }

    /// Rounds a number from an external source so that every signature verifier formats it identically. The result has
    /// at most six decimal places. It also has at most twelve significant digits, for the sake of old verifiers.
    /// Returns `None` if the number is not finite.
    pub fn measured(value: f64) -> Option<Self> {
        if !value.is_finite() {
            return None;
        }
        // Round in decimal, by formatting and parsing again. `.11e` prints one digit before the point and 11 after it.
        let twelve_digits: f64 = format!("{value:.11e}").parse().ok()?;
        let six_places: f64 = format!("{twelve_digits:.6}").parse().ok()?;
        // A whole number becomes an integer, unless it is beyond the range of `i64` and therefore fails to parse.
        if six_places.fract() == 0.0
            && let Ok(whole) = format!("{six_places:.0}").parse::<i64>()
        {
            return Some(Volume::Int(whole));
        }
        Some(Volume::Float(six_places))
    }

    /// Returns the value as a double, as the database stores it.
    pub fn as_f64(self) -> f64 {
        match self {
            Volume::Int(number) => number as f64,
            Volume::Float(number) => number,
        }
    }
}

/// A resource's metadata. The keys are sorted, because the serialized text is hashed.
pub type Metadata = BTreeMap<String, Value>;

/// Builds metadata from key-value pairs.
pub fn metadata<const N: usize>(entries: [(&str, Value); N]) -> Metadata {
    entries.map(|(key, value)| (key.to_owned(), value)).into()
}

/// One sample of one meter, as a pollster yields it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The meter that was measured.
    pub meter: Meter,
    /// The measured value.
    pub volume: Volume,
    /// The ID of the measured resource.
    pub resource_id: String,
    /// The user ID of the resource's owner, if any.
    pub user_id: Option<String>,
    /// The project ID of the resource's owner, if any.
    pub project_id: Option<String>,
    /// The time of measurement, by the reporter's clock.
    pub timestamp: UtcTime,
    /// The resource's metadata. It must not contain values that change with every poll, because each distinct value
    /// adds a row to the `resource` table.
    pub metadata: Metadata,
}

impl Sample {
    /// Creates a sample of a resource without a user or project.
    pub fn new(
        meter: Meter,
        volume: Volume,
        resource_id: impl Into<String>,
        timestamp: UtcTime,
        metadata: Metadata,
    ) -> Self {
        Sample {
            meter,
            volume,
            resource_id: resource_id.into(),
            user_id: None,
            project_id: None,
            timestamp,
            metadata,
        }
    }

    /// Creates a sample whose resource is the host itself.
    pub fn of_host(meter: Meter, volume: i64, host: &str, timestamp: UtcTime) -> Self {
        let metadata = metadata([("node", host.into())]);
        Sample::new(meter, Volume::Int(volume), host, timestamp, metadata)
    }

    /// The probed host, if this is the result of an external probe.
    pub fn probed_host(&self) -> Option<&str> {
        match meters::properties(&self.meter.name).resource {
            Resource::ProbedHost | Resource::ProbedNetwork => self.resource_id.split('/').next(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measured_values_are_rounded_to_a_portable_precision() {
        for (value, expected) in [
            (1.0, Some(Volume::Int(1))),
            (-0.0, Some(Volume::Int(0))),
            (0.1 + 0.2, Some(Volume::Float(0.3))),
            (1.234_567_89, Some(Volume::Float(1.234_568))),
            (-0.000_000_4, Some(Volume::Int(0))),
            (123_456_789.123_456, Some(Volume::Float(123_456_789.123))),
            (123_456_789_012.7, Some(Volume::Int(123_456_789_013))),
            (1e15, Some(Volume::Int(1_000_000_000_000_000))),
            (1e300, Some(Volume::Float(1e300))),
            (f64::NAN, None),
            (f64::INFINITY, None),
        ] {
            assert_eq!(Volume::measured(value), expected, "{value}");
        }
    }
}
