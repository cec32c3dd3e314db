//! Formats values like Python's `str()`, which is the text that Ceilometer's signature covers.
//!
//! Python formats a top-level value with `str()`, and the values inside a list with `repr()`. The two differ for
//! strings, and in Python 2 also for floats and large integers.
//!
//! The rules follow CPython (`PyOS_double_to_string`, `string_repr`, `bytes_repr`) and are tested
//! against messages recorded from real senders.
//!
//! Pure: no I/O and no clock.

use std::fmt;

use ha_model::{Value, as_count};

/// The Python version whose formatting is reproduced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Python 2.7: floats have twelve digits. Inside lists, strings have no prefix, and integers outside the signed
    /// 64-bit range end in `L`.
    ///
    /// A map inside a list is formatted in key order. Python 2 used hash order, which cannot be reproduced here, so an
    /// old sender's message with a multi-key map in a list may fail verification.
    Old,
    /// Python 2.7 with all integers in lists of type `long`. These end in `L` regardless of size, and msgpack does not
    /// record the type.
    OldLong,
    /// Python 3, as Ceilometer uses it for signing: floats in the shortest form that round-trips, strings in lists as
    /// byte literals, and maps in lists in key order.
    Current,
}

/// Appends `str(value)`.
pub fn write_str(out: &mut String, value: &Value, dialect: Dialect) {
    match value {
        Value::Text(text) => out.push_str(text),
        Value::Int(number) => write_int(out, *number),
        Value::Float(number) if dialect != Dialect::Current => {
            write_python_2_float(out, *number);
        }
        other => write_repr(out, other, dialect),
    }
}

/// Appends `repr(value)`, which Python uses for values inside a list.
fn write_repr(out: &mut String, value: &Value, dialect: Dialect) {
    match value {
        Value::Null => out.push_str("None"),
        Value::Bool(true) => out.push_str("True"),
        Value::Bool(false) => out.push_str("False"),
        Value::Int(number) => write_int_repr(out, *number, dialect),
        Value::Float(number) => write_shortest_float(out, *number),
        Value::Text(text) => write_byte_literal(out, text, dialect),
        Value::List(items) => write_list(out, items, dialect),
        Value::Map(entries) => write_map(out, entries, dialect),
    }
}

fn write_list(out: &mut String, items: &[Value], dialect: Dialect) {
    out.push('[');
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push_str(", ");
        }
        write_repr(out, item, dialect);
    }
    out.push(']');
}

fn write_map(out: &mut String, entries: &[(String, Value)], dialect: Dialect) {
    let mut sorted: Vec<&(String, Value)> = entries.iter().collect();
    sorted.sort_unstable_by(|left, right| left.0.cmp(&right.0));
    out.push('{');
    for (index, (key, value)) in sorted.into_iter().enumerate() {
        if index > 0 {
            out.push_str(", ");
        }
        write_byte_literal(out, key, dialect);
        out.push_str(": ");
        write_repr(out, value, dialect);
    }
    out.push('}');
}

fn write_int_repr(out: &mut String, number: i128, dialect: Dialect) {
    write_int(out, number);
    let is_long = match dialect {
        Dialect::Old => i64::try_from(number).is_err(),
        Dialect::OldLong => true,
        Dialect::Current => false,
    };
    if is_long {
        out.push('L');
    }
}

fn write_int(out: &mut String, number: i128) {
    match i64::try_from(number) {
        // Fast path: an `i64` formats much faster than an `i128`.
        Ok(short) => append_formatted(out, format_args!("{short}")),
        Err(_) => append_formatted(out, format_args!("{number}")),
    }
}

/// Strings inside lists are printed as their UTF-8 bytes.
fn write_byte_literal(out: &mut String, text: &str, dialect: Dialect) {
    if dialect == Dialect::Current {
        out.push('b');
    }
    // Python prefers single quotes, and switches only if that avoids all escaping of quotes.
    let quote = if text.contains('\'') && !text.contains('"') {
        '"'
    } else {
        '\''
    };
    out.push(quote);
    for byte in text.bytes() {
        match byte {
            b'\t' => out.push_str("\\t"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\\' => out.push_str("\\\\"),
            b' '..=b'~' if char::from(byte) == quote => {
                out.push('\\');
                out.push(quote);
            }
            b' '..=b'~' => out.push(char::from(byte)),
            other => append_formatted(out, format_args!("\\x{other:02x}")),
        }
    }
    out.push(quote);
}

/// The smallest exponent for which Python 2's `str()` of a float uses scientific notation.
const PYTHON_2_SCIENTIFIC_FROM: i32 = 11;
/// All dialects use scientific notation below this exponent.
const SCIENTIFIC_BELOW: i32 = -4;

/// Appends Python 2's `str(float)`: `%.12g`, with `.0` after a whole number.
fn write_python_2_float(out: &mut String, number: f64) {
    // One digit before the point and eleven after it make twelve significant digits.
    let text = format!("{number:.11e}");
    let (mantissa, exponent) = split_scientific(&text);
    let is_positional = (SCIENTIFIC_BELOW..PYTHON_2_SCIENTIFIC_FROM).contains(&exponent);
    if !number.is_finite() || is_positional {
        // The shortest form of a number that is rounded to twelve digits has those digits, without trailing zeros.
        let rounded: f64 = text.parse().unwrap_or(number);
        write_shortest_float(out, rounded);
        return;
    }
    let mantissa = if keeps_trailing_zeros(number, exponent) {
        mantissa
    } else {
        mantissa.trim_end_matches('0').trim_end_matches('.')
    };
    write_scientific(out, mantissa, exponent);
}

/// Appends `repr(float)`, which is the same in both Python versions and equals Python 3's `str(float)`. Rust's `{:?}`
/// differs only in the format of the exponent.
fn write_shortest_float(out: &mut String, number: f64) {
    if number.is_nan() {
        out.push_str("nan");
        return;
    }
    // Fast path for whole numbers, such as intervals and loss ratios of 0 or 1. They are the common case, and all
    // Python versions format them identically.
    if let Some(whole) = as_count(number) {
        append_formatted(out, format_args!("{whole}.0"));
        return;
    }
    let start = out.len();
    append_formatted(out, format_args!("{number:?}"));
    // In this range, both Rust and Python write the number without an exponent, so the text is already correct.
    let is_positional = number == 0.0 || (1e-4..1e16).contains(&number.abs());
    if is_positional || number.is_infinite() {
        return;
    }
    // Take Rust's text back out, and write it again with Python's form of the exponent.
    let rust_text = out.split_off(start);
    let (mantissa, exponent) = split_scientific(&rust_text);
    write_scientific(out, mantissa, exponent);
}

/// Python writes an exponent with a sign and at least two digits, as in `1e-05`.
fn write_scientific(out: &mut String, mantissa: &str, exponent: i32) {
    append_formatted(out, format_args!("{mantissa}e{exponent:+03}"));
}

/// Mantissa and exponent of Rust's scientific form, such as `1.25e-7`.
fn split_scientific(scientific: &str) -> (&str, i32) {
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    (mantissa, exponent.parse().unwrap_or(0))
}

/// Detects the one case in which CPython's `dtoa.c` keeps trailing zeros. The number is whole, has 13 to 15 digits, and
/// lies exactly halfway between two 12-digit values. The lower of those values ends in zero, and the number is rounded
/// down to it. For example, 1923030537105.0 prints as `1.92303053710e+12`.
fn keeps_trailing_zeros(number: f64, exponent: i32) -> bool {
    let digit_count = exponent + 1;
    let is_whole = number.fract() == 0.0;
    if !is_whole || !(13..=15).contains(&digit_count) {
        return false;
    }
    let digits = format!("{:.0}", number.abs());
    let Some((first_twelve, rounded_off)) = digits.split_at_checked(12) else {
        return false;
    };
    let is_halfway = rounded_off.trim_end_matches('0') == "5";
    is_halfway && first_twelve.ends_with('0')
}

/// Formats into a `String`, which cannot fail.
fn append_formatted(out: &mut String, text: fmt::Arguments<'_>) {
    let _ = fmt::Write::write_fmt(out, text);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text_of(value: &Value, dialect: Dialect) -> String {
        let mut out = String::new();
        write_str(&mut out, value, dialect);
        out
    }

    fn golden(file: &str) -> Vec<serde_json::Value> {
        file.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    #[test]
    fn floats_format_as_recorded_from_python_2() {
        let cases = golden(include_str!("../../tests/fixtures/float-text-old.jsonl"));
        assert_eq!(cases.len(), 684);
        for case in cases {
            let bits = u64::from_str_radix(case["bits"].as_str().unwrap(), 16).unwrap();
            let alone = Value::Float(f64::from_bits(bits));
            assert_eq!(text_of(&alone, Dialect::Old), case["scalar_text"], "{case}");
            let list = Value::List(vec![alone]);
            let expected = format!("[{}]", case["in_list_text"].as_str().unwrap());
            assert_eq!(text_of(&list, Dialect::Old), expected, "{case}");
            assert_eq!(text_of(&list, Dialect::Current), expected, "{case}");
        }
    }

    #[test]
    fn strings_in_lists_format_as_recorded_from_python_2() {
        let cases = golden(include_str!("../../tests/fixtures/list-text-old.jsonl"));
        assert_eq!(cases.len(), 200);
        for case in cases {
            let list = Value::List(vec![Value::from(case["value"].as_str().unwrap())]);
            assert_eq!(
                text_of(&list, Dialect::Old),
                case["in_list_text"].as_str().unwrap()
            );
        }
    }

    /// The expected strings were recorded from CPython 2.7 and 3.11.
    #[test]
    fn values_format_as_in_python_2_and_3() {
        let strings = |texts: &[&str]| texts.iter().map(|text| Value::from(*text)).collect();
        let map = |entries: &[(&str, i128)]| {
            let entries = entries
                .iter()
                .map(|(key, number)| ((*key).to_owned(), Value::Int(*number)));
            Value::Map(entries.collect())
        };
        let cases = [
            (Value::Null, "None", "None"),
            (Value::Bool(true), "True", "True"),
            (Value::Bool(false), "False", "False"),
            (
                Value::Int(i128::from(u64::MAX)),
                "18446744073709551615",
                "18446744073709551615",
            ),
            (Value::from("it's"), "it's", "it's"),
            (Value::Float(0.1 + 0.2), "0.3", "0.30000000000000004"),
            (Value::Float(1e11), "1e+11", "100000000000.0"),
            (
                Value::Float(99_999_999_999.0),
                "99999999999.0",
                "99999999999.0",
            ),
            (Value::Float(1e16), "1e+16", "1e+16"),
            (
                Value::Float(-123_456_789_000_500.0),
                "-1.23456789000e+14",
                "-123456789000500.0",
            ),
            (
                Value::Float(1_923_030_537_115.0),
                "1.92303053712e+12",
                "1923030537115.0",
            ),
            (Value::Float(-0.0), "-0.0", "-0.0"),
            (Value::Float(0.0001), "0.0001", "0.0001"),
            (Value::Float(0.00001), "1e-05", "1e-05"),
            (Value::Float(5e-324), "4.94065645841e-324", "5e-324"),
            (Value::Float(-f64::NAN), "nan", "nan"),
            (Value::Float(f64::NEG_INFINITY), "-inf", "-inf"),
            (Value::List(vec![]), "[]", "[]"),
            (
                Value::List(vec![Value::Int(1 << 63), Value::Int(i128::from(i64::MIN))]),
                "[9223372036854775808L, -9223372036854775808]",
                "[9223372036854775808, -9223372036854775808]",
            ),
            (
                Value::List(strings(&["a\t\n\r\\", "it's", "'\"", "\u{7f}"])),
                r#"['a\t\n\r\\', "it's", '\'"', '\x7f']"#,
                r#"[b'a\t\n\r\\', b"it's", b'\'"', b'\x7f']"#,
            ),
            (
                Value::List(vec![map(&[("b", 2), ("a", 1)]), Value::Null]),
                "[{'a': 1, 'b': 2}, None]",
                "[{b'a': 1, b'b': 2}, None]",
            ),
        ];
        for (value, old, current) in cases {
            assert_eq!(text_of(&value, Dialect::Old), old);
            assert_eq!(text_of(&value, Dialect::Current), current);
        }
    }

    proptest! {
        #[test]
        fn shortest_float_text_round_trips(number in any::<f64>()) {
            let text = text_of(&Value::Float(number), Dialect::Current);
            let back: f64 = text.parse().unwrap();
            prop_assert!(back == number || number.is_nan());
        }
    }
}
