//! Parses ipmitool's output.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use ha_model::{Meter, Volume, meters};

/// Maximum number of sensors per chassis; the rest are skipped. Large servers have about three hundred.
const SENSORS_MAX: usize = 1024;

/// Maximum length of a sensor name; a sensor with a longer one is skipped. BMC records hold 16 characters, and ipmitool
/// may add some.
const SENSOR_NAME_CHARS_MAX: usize = 64;

/// A sensor with a numeric reading.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Sensor {
    /// The name reported by the BMC.
    pub(super) name: String,
    /// The sensor's name and number, formatted as in Ceilometer's resource IDs.
    pub(super) id: String,
    /// The meter that matches the sensor's unit.
    pub(super) meter: Meter,
    /// The measured value.
    pub(super) volume: Volume,
}

/// Parses the output of `ipmitool chassis power status`. Returns whether the power is on, or `None` if the output
/// reports neither state or both.
pub(super) fn power(text: &str) -> Option<bool> {
    let has_line = |expected_line: &str| text.lines().any(|line| line.trim() == expected_line);
    match (
        has_line("Chassis Power is on"),
        has_line("Chassis Power is off"),
    ) {
        (true, false) => Some(true),
        (false, true) => Some(false),
        _ => None,
    }
}

/// A parsed sensor list.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Sensors {
    /// Sensors that map to a meter.
    pub(super) measured: Vec<Sensor>,
    /// Sensors that have a value but were skipped, each with the reason.
    pub(super) left_out: Vec<String>,
}

/// Parses the output of `ipmitool sdr elist full`, whose lines are `name | number | status | entity | reading`.
/// Disabled and discrete sensors are ignored. Returns `None` for non-empty output without any sensor line.
pub(super) fn sensors(text: &str) -> Option<Sensors> {
    let lines: Vec<SensorLine<'_>> = text.lines().filter_map(split_sensor_line).collect();
    if lines.is_empty() && !text.trim().is_empty() {
        return None;
    }

    let mut seen_ids: BTreeSet<String> = BTreeSet::new();
    let mut sensors = Sensors::default();
    for SensorLine {
        name,
        number,
        reading,
    } in lines
    {
        let Some((value, unit)) = parse_reading(reading) else {
            continue;
        };
        let accepted = match build_sensor(name, number, value, unit) {
            Ok(_) if sensors.measured.len() >= SENSORS_MAX => Err("too many sensors"),
            Ok(sensor) if seen_ids.contains(&sensor.id) => Err("duplicate sensor name and number"),
            other => other,
        };
        match accepted {
            Ok(sensor) => {
                seen_ids.insert(sensor.id.clone());
                sensors.measured.push(sensor);
            }
            Err(why) => sensors
                .left_out
                .push(format!("{name}: {value} {unit}, {why}")),
        }
    }
    Some(sensors)
}

/// The fields of a line such as `CPU Temp | 01h | ok | 3.1 | 41 degrees C`.
struct SensorLine<'a> {
    name: &'a str,
    /// Hexadecimal, without the `h`.
    number: &'a str,
    reading: &'a str,
}

/// Splits a line into its fields. Returns `None` if it does not describe a sensor.
fn split_sensor_line(line: &str) -> Option<SensorLine<'_>> {
    // Split from the right, because a name may contain `|`.
    let fields: Vec<&str> = line.rsplitn(5, '|').map(str::trim).collect();
    let [reading, _entity, _status, number, name] = fields[..] else {
        return None;
    };
    let number = number.strip_suffix('h')?;
    is_sensor_number(number).then_some(SensorLine {
        name,
        number,
        reading,
    })
}

fn is_sensor_number(hex: &str) -> bool {
    (1..=4).contains(&hex.len()) && hex.chars().all(|c| c.is_ascii_hexdigit())
}

/// Extracts the value and unit of a reading such as `110 Watts, Presence detected`. Returns `None` if it has no number.
fn parse_reading(reading: &str) -> Option<(f64, &str)> {
    let (value, unit) = reading.split(',').next()?.split_once(' ')?;
    Some((value.parse().ok()?, unit.trim()))
}

/// Builds a sensor from the fields of its line, or returns why the sensor is skipped. `number` is hexadecimal.
fn build_sensor(name: &str, number: &str, value: f64, unit: &str) -> Result<Sensor, &'static str> {
    let is_valid_name = !name.is_empty()
        && name.chars().count() <= SENSOR_NAME_CHARS_MAX
        && !name.chars().any(char::is_control);
    let number = match u32::from_str_radix(number, 16) {
        Ok(number) if is_valid_name => number,
        _ => return Err("the sensor name is too long or contains control characters"),
    };
    let (meter, value) = meter_for_unit(unit, value).ok_or("unsupported sensor unit")?;
    Ok(Sensor {
        name: name.to_owned(),
        id: format!("{name} (0x{number:x})")
            .to_lowercase()
            .replace(' ', "_"),
        meter,
        volume: Volume::measured(value).ok_or("the sensor value is not a number")?,
    })
}

/// Returns the meter for a unit, and the value converted to the meter's unit. Fan speeds in percent are unsupported,
/// because a meter has only one unit.
fn meter_for_unit(unit: &str, value: f64) -> Option<(Meter, f64)> {
    let rounded = |degrees: f64| (degrees * 1000.0).round() / 1000.0;
    match unit {
        "degrees C" => Some((meters::IPMI_TEMPERATURE, value)),
        "degrees F" => Some((meters::IPMI_TEMPERATURE, rounded((value - 32.0) / 1.8))),
        "degrees K" => Some((meters::IPMI_TEMPERATURE, rounded(value - 273.15))),
        "Volts" => Some((meters::IPMI_VOLTAGE, value)),
        "Amps" => Some((meters::IPMI_CURRENT, value)),
        "RPM" => Some((meters::IPMI_FAN, value)),
        "Watts" => Some((meters::IPMI_POWER, value)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn power_status_parses_as_on_off_or_unknown() {
        for (text, expected) in [
            ("Chassis Power is on\n", Some(true)),
            ("Chassis Power is off\n", Some(false)),
            ("", None),
            ("Chassis Power is unknown\n", None),
            ("Chassis Power is on\nChassis Power is off\n", None),
        ] {
            assert_eq!(power(text), expected, "{text}");
        }
    }

    /// The first six lines are ipmitool 1.8.19's output for a simulated BMC. The rest imitate real boards: long names,
    /// states without a value, other units.
    const LIST: &str = "\
CPU Temp         | 01h | ok  |  3.1 | 41 degrees C
12V              | 02h | ok  |  7.1 | 12 Volts
FAN 1            | 03h | ok  | 29.1 | 5500 RPM
PSU1 Current     | 04h | ok  | 19.1 | 2.30 Amps
Pwr Consumption  | 05h | ok  | 19.1 | 240 Watts
CPU2 Temp        | 06h | ns  |  3.2 | Disabled
Inlet|Temp       | A7h | cr  | 64.1 | -3.500 degrees C
FAN 1            | 41h | nc  | 29.1 | 0 RPM
Fan Duty         | 42h | ok  | 29.2 | 35.28 percent
VBAT             | 33h | ns  |  7.1 | No Reading
CPU1 Status      | 5Ch | ok  |  3.1 | Presence detected
Case             | 5Dh | ok  | 23.1 | 88 degrees F
Power Supply 1   | 03h | ok  | 10.1 | 110 Watts, Presence detected
Power Supply 2   | 04h | ok  | 10.2 | 0 Watts, Presence detected, Failure detected
Power Supply 2   | 04h | ok  | 10.3 | 95 Watts
Power Supplies   | 05h | ok  | 10.4 | Fully Redundant
";

    #[test]
    fn numeric_sensors_get_meters_and_ceilometer_ids() {
        let sensors = sensors(LIST).unwrap();
        let short: Vec<(&str, &str, &str, f64)> = sensors
            .measured
            .iter()
            .map(|sensor| {
                let name = sensor.meter.name.as_ref();
                let unit = sensor.meter.unit.as_ref();
                (sensor.id.as_str(), name, unit, sensor.volume.as_f64())
            })
            .collect();
        assert_eq!(
            short,
            [
                ("cpu_temp_(0x1)", "hardware.ipmi.temperature", "C", 41.0),
                ("12v_(0x2)", "hardware.ipmi.voltage", "V", 12.0),
                ("fan_1_(0x3)", "hardware.ipmi.fan", "RPM", 5500.0),
                ("psu1_current_(0x4)", "hardware.ipmi.current", "A", 2.3),
                ("pwr_consumption_(0x5)", "hardware.ipmi.power", "W", 240.0),
                ("inlet|temp_(0xa7)", "hardware.ipmi.temperature", "C", -3.5),
                ("fan_1_(0x41)", "hardware.ipmi.fan", "RPM", 0.0),
                ("case_(0x5d)", "hardware.ipmi.temperature", "C", 31.111),
                ("power_supply_1_(0x3)", "hardware.ipmi.power", "W", 110.0),
                ("power_supply_2_(0x4)", "hardware.ipmi.power", "W", 0.0),
            ]
        );
        assert_eq!(
            sensors.left_out,
            [
                "Fan Duty: 35.28 percent, unsupported sensor unit",
                "Power Supply 2: 95 Watts, duplicate sensor name and number",
            ]
        );
    }

    #[test]
    fn invalid_output_is_not_an_empty_sensor_list() {
        assert_eq!(sensors(""), Some(Sensors::default()));
        assert_eq!(
            sensors("VBAT | 33h | ns | 7.1 | No Reading\n"),
            Some(Sensors::default())
        );
        assert_eq!(sensors("Usage: ipmitool [options]\n"), None);
        assert_eq!(sensors("a | b | c | d | 1 Volts\n"), None);
        let line = |number| format!("S{number} | {number:x}h | ok | 7.1 | 1 Volts\n");
        let long: String = (0..=SENSORS_MAX).map(line).collect();
        let long = sensors(&long).unwrap();
        assert_eq!((long.measured.len(), long.left_out.len()), (SENSORS_MAX, 1));
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(text in any::<String>()) {
            power(&text);
            sensors(&text);
            sensors(&format!("a | 01h | ok | 7.1 | {text}"));
        }
    }
}
