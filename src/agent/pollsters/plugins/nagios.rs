//! Parses the exit status and performance data of a Nagios plug-in.
//!
//! Pure: no I/O and no clock.
//!
//! The format follows the Monitoring Plugins Development Guidelines ("Plugin Output for Nagios", "Performance data") and,
//! for multi-line output, the Nagios plug-in API documentation.

use ha_model::{MeterType, Value, Volume, metadata};

use super::item::{METER_CHARS_MAX, PluginItem, PluginItems, UNIT_CHARS_MAX};

/// Status names, indexed by exit code.
const STATUS: [&str; 4] = ["ok", "warning", "critical", "unknown"];

/// Maximum length of a number in performance data. Any additional digits are parsed as the unit, which makes the value
/// invalid.
const DIGITS_MAX: usize = 64;

/// Parses the exit status and output of one run of plug-in `name`.
pub(super) fn read(name: &str, status: i32, output: &[u8]) -> PluginItems {
    let Some(status_name) = usize::try_from(status).ok().and_then(|at| STATUS.get(at)) else {
        return PluginItems::all_rejected("exit status must be 0, 1, 2 or 3");
    };
    let text = String::from_utf8_lossy(output);
    // A crashed program typically prints nothing and exits with 1, which must not be read as a warning.
    if text.trim().is_empty() {
        return PluginItems::all_rejected("the status line is missing");
    }
    let mut parsed = PluginItems::default();
    let status_item = PluginItem {
        meter: name.to_owned(),
        kind: MeterType::Gauge,
        unit: String::new(),
        volume: Volume::Int(i64::from(status)),
        resource: None,
        metadata: metadata([("status", Value::from(*status_name))]),
    };
    parsed.add(name, Ok(status_item));
    for (label, value) in split_performance_data(&performance_data(&text)) {
        match parse_performance_value(name, &label, value) {
            Ok(Some(item)) => parsed.add(&label, Ok(item)),
            Ok(None) => {}
            Err(why) => parsed.add(&label, Err(why.to_owned())),
        }
    }
    parsed
}

/// Returns the performance data: the text after `|` in the first line, plus everything after the first `|` in later
/// lines.
fn performance_data(text: &str) -> String {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let first = first.split_once('|').map_or("", |(_, data)| data);
    let rest = rest.split_once('|').map_or("", |(_, data)| data);
    format!("{first} {rest}")
}

/// Splits performance data at whitespace into labels and values, written as `label=value[UOM];warn;crit;min;max`. A
/// label in single quotes may contain spaces, and `''` for a quote.
fn split_performance_data(data: &str) -> Vec<(String, &str)> {
    let mut tokens = Vec::new();
    let mut rest = data.trim_start();
    while !rest.is_empty() {
        let (label, after_label) = split_label(rest);
        let (value, next) = split_before(after_label, char::is_whitespace);
        tokens.push((label, value));
        rest = next.trim_start();
    }
    tokens
}

/// Splits a text into its leading label and the remainder, without the `=` between them.
fn split_label(text: &str) -> (String, &str) {
    let (label, rest) = match text.strip_prefix('\'') {
        Some(after_opening_quote) => split_quoted_label(after_opening_quote),
        None => {
            let (label, rest) = split_before(text, |c| c == '=' || c.is_whitespace());
            (label.to_owned(), rest)
        }
    };
    (label, rest.strip_prefix('=').unwrap_or(rest))
}

/// Splits a text at the closing quote of a label: `it''s'=2` gives `it's` and `=2`. The remainder is empty if the quote
/// is never closed.
fn split_quoted_label(text: &str) -> (String, &str) {
    let mut label = String::new();
    let mut rest = text;
    while let Some((part, after_quote)) = rest.split_once('\'') {
        label.push_str(part);
        let Some(after_doubled_quote) = after_quote.strip_prefix('\'') else {
            return (label, after_quote);
        };
        label.push('\'');
        rest = after_doubled_quote;
    }
    (label, "")
}

/// Splits a text before the first character that matches. The second part is empty if none does.
fn split_before(text: &str, is_match: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text.find(is_match).unwrap_or(text.len());
    text.split_at_checked(end).unwrap_or((text, ""))
}

/// Parses one performance value into an item; `None` for `U`, which means undetermined.
fn parse_performance_value(
    name: &str,
    label: &str,
    value: &str,
) -> Result<Option<PluginItem>, &'static str> {
    // Drop the thresholds and the range.
    let value = value.split(';').next().unwrap_or_default();
    // Some plug-ins also separate values with commas.
    let value = value.strip_suffix(',').unwrap_or(value);
    if value == "U" {
        return Ok(None);
    }
    let no_number = "performance data has no numeric value";
    let (number, unit) = split_number(value).ok_or(no_number)?;
    let volume = Volume::measured(number).ok_or(no_number)?;
    // Convert to ASCII: both forms of the micro sign become `u`, and degree signs are dropped.
    let unit = unit
        .replace(['\u{b5}', '\u{3bc}'], "u")
        .replace(['\u{b0}', '\u{ba}'], "");
    if unit.len() > UNIT_CHARS_MAX || !unit.chars().all(is_unit_char) {
        return Err("performance data has an invalid unit");
    }
    // The unit `c` marks a continuous counter.
    let (kind, unit) = if unit == "c" {
        (MeterType::Cumulative, String::new())
    } else {
        (MeterType::Gauge, unit)
    };
    Ok(Some(PluginItem {
        meter: meter_name(name, label)?,
        kind,
        unit,
        volume,
        resource: None,
        metadata: metadata([("label", Value::from(label))]),
    }))
}

/// Splits a value such as `1.5ms` into its number and unit. The number is the longest prefix that parses, because a
/// unit may begin with `E`, like an exponent.
fn split_number(value: &str) -> Option<(f64, &str)> {
    let longest = value.len().min(DIGITS_MAX);
    (0..=longest).rev().find_map(|end| {
        let (number, unit) = value.split_at_checked(end)?;
        Some((number.parse().ok()?, unit))
    })
}

fn is_unit_char(c: char) -> bool {
    c.is_ascii_alphabetic() || "%/".contains(c)
}

/// Returns the meter name `NAME.LABEL`. The label is lower-cased, with `_` replacing everything but letters, digits and
/// `-`.
fn meter_name(name: &str, label: &str) -> Result<String, &'static str> {
    let chars = name.len() + 1 + label.chars().count();
    if label.is_empty() || chars > METER_CHARS_MAX || label.chars().any(char::is_control) {
        return Err("performance data has a missing, overlong or invalid label");
    }
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() || c == '-' {
            c.to_ascii_lowercase()
        } else {
            '_'
        }
    };
    let label: String = label.chars().map(plain).collect();
    Ok(format!("{name}.{label}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the meter, unit and volume of each performance data item.
    fn numbers(text: &str) -> Vec<(String, String, f64)> {
        let found = read("p", 0, text.as_bytes());
        found
            .items
            .into_iter()
            .skip(1)
            .map(|item| (item.meter, item.unit, item.volume.as_f64()))
            .collect()
    }

    fn owned(numbers: &[(&str, &str, f64)]) -> Vec<(String, String, f64)> {
        numbers
            .iter()
            .map(|(meter, unit, volume)| ((*meter).to_owned(), (*unit).to_owned(), *volume))
            .collect()
    }

    #[test]
    fn exit_status_is_reported_as_the_first_sample() {
        for (status, word) in [(0, "ok"), (1, "warning"), (2, "critical"), (3, "unknown")] {
            let found = read("p", status, b"TEXT - whatever");
            let [item] = &found.items[..] else {
                panic!("{found:?}")
            };
            assert_eq!((item.meter.as_str(), item.kind), ("p", MeterType::Gauge));
            assert_eq!(item.volume, Volume::Int(i64::from(status)));
            assert_eq!(item.metadata["status"], Value::from(word));
            assert_eq!(item.metadata.len(), 1, "no text that changes each round");
        }
    }

    #[test]
    fn empty_output_and_unknown_exit_status_are_rejected() {
        for (status, text) in [(0, ""), (1, "  \n"), (4, "OK"), (-1, "OK"), (139, "OK")] {
            assert!(
                read("p", status, text.as_bytes()).has_only_rejections(),
                "{status} {text:?}"
            );
        }
    }

    /// Outputs of real plug-ins (Debian's monitoring-plugins 2.3.3) and of the guidelines.
    #[test]
    fn performance_data_become_samples() {
        for (text, expected) in [
            (
                "LOAD OK - total load average: 0.15, 0.09, 0.03|load1=0.150;9.000;9.000;0; load5=0.090;9.000;9.000;0; load15=0.030;9.000;9.000;0; ",
                &[
                    ("p.load1", "", 0.15),
                    ("p.load5", "", 0.09),
                    ("p.load15", "", 0.03),
                ][..],
            ),
            (
                "USERS OK - 2 users currently logged in |users=2;10;20;0",
                &[("p.users", "", 2.0)],
            ),
            (
                "DISK OK - free space: / 3326 MB (56%);| /=2643MB;5948;5958;0;5968",
                &[("p._", "MB", 2643.0)],
            ),
            (
                "PING OK - Packet loss = 0%, RTA = 0.80 ms|rta=0.80ms;;;0.00 pl=0%;80;100;;",
                &[("p.rta", "ms", 0.8), ("p.pl", "%", 0.0)],
            ),
            (
                "DISK OK - text | /=2643MB;5948;5958;0;5968\n/ 15272 MB (77%);\n/boot 68 MB (69%);\n/home 69357 MB | /boot=68MB;88;93;0;98\n/home=69357MB;253404;253409;0;253414",
                &[
                    ("p._", "MB", 2643.0),
                    ("p._boot", "MB", 68.0),
                    ("p._home", "MB", 69357.0),
                ],
            ),
            (
                "OK|'a b'=1s 'it''s'=2",
                &[("p.a_b", "s", 1.0), ("p.it_s", "", 2.0)],
            ),
            ("OK|Packets=12c", &[("p.packets", "", 12.0)]),
            ("OK|a=U b=-1.5;U c=U;1;2", &[("p.b", "", -1.5)]),
            (
                "OK|t=3.5us w=1KB x=1TB",
                &[("p.t", "us", 3.5), ("p.w", "KB", 1.0), ("p.x", "TB", 1.0)],
            ),
            (
                "OK|a=2.5e-05s b=1E+03 c=5EB d=1.2e3, e=3\u{b5}s f=41\u{b0}C",
                &[
                    ("p.a", "s", 2.5e-5),
                    ("p.b", "", 1000.0),
                    ("p.c", "EB", 5.0),
                    ("p.d", "", 1200.0),
                    ("p.e", "us", 3.0),
                    ("p.f", "C", 41.0),
                ],
            ),
            ("OK", &[]),
            ("OK|", &[]),
        ] {
            assert_eq!(numbers(text), owned(expected), "{text}");
            assert_eq!(read("p", 0, text.as_bytes()).rejected_count, 0, "{text}");
        }
        assert_eq!(
            read("p", 0, b"OK|n=12c").items[1].kind,
            MeterType::Cumulative
        );
    }

    #[test]
    fn invalid_performance_value_does_not_affect_others() {
        for bad in [
            "x",
            "x=",
            "=1",
            "''=1",
            "'a=1",
            "x=abc",
            "x=1.2.3",
            "x=--1",
            "x=1e999",
            "x=nan",
            "x=inf",
            "x=1\u{20ac}",
            "a=2",
            "A=2",
        ] {
            let text = format!("OK|a=1 {bad}");
            let found = read("p", 0, text.as_bytes());
            let read = found.items.len() + usize::try_from(found.rejected_count).unwrap();
            assert_eq!(read, 3, "{bad}: {found:?}");
            assert!(!found.has_only_rejections());
        }
        let label = "x".repeat(METER_CHARS_MAX - 2);
        assert_eq!(numbers(&format!("OK|{label}=1")).len(), 1);
        assert_eq!(numbers(&format!("OK|{label}x=1")).len(), 0);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(status in any::<i32>(), output in any::<Vec<u8>>()) {
            read("p", status, &output);
        }

        #[test]
        fn parsed_meters_have_the_plugin_prefix_and_are_bounded(
            status in 0..4, data in "[a-zA-Z0-9=;|'%. \n\u{e4}-]{0,200}"
        ) {
            let found = read("p", status, format!("OK|{data}").as_bytes());
            for item in &found.items {
                prop_assert!(item.meter == "p" || item.meter.starts_with("p."));
                prop_assert!(item.meter.len() <= METER_CHARS_MAX && item.meter.is_ascii());
                prop_assert!(item.volume.as_f64().is_finite());
                prop_assert!(item.unit.len() <= UNIT_CHARS_MAX);
            }
        }
    }
}
