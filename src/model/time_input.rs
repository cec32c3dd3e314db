//! Parses times entered by operators, in ISO 8601 format, systemd.time(7) format or the format that this project
//! prints.
//!
//! | Form | Examples |
//! |-|-|
//! | Unix time | `@1772330400` |
//! | relative to now | `now`, `2h`, `-1h 30min`, `2 days ago`, `PT1H` |
//! | calendar time | `2026-03-01T02:00Z`, `Sun 2026-03-01 02:00 +02:00`, `tomorrow 08:00`, `14:30:05` |
//! | a mail's date | `Sun, 01 Mar 2026 03:00:00 +0100` |
//!
//! Pure: no I/O and no clock.

use jiff::civil::{Date, Time};
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use jiff::{Span, Timestamp};

use super::UtcTime;

/// Maximum input length, in bytes. A weekday, nanoseconds and a zone name together take about 80.
const INPUT_BYTES_MAX: usize = 128;

/// The direction in which an unsigned duration, such as `2h`, counts from now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// `2h` means two hours ago.
    Past,
    /// `2h` means in two hours.
    Future,
}

/// The error from parsing a time. The message does not quote the whole input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error(
        "expected a time such as 2026-03-01 02:00 (UTC unless it has an offset), today, or a duration such as 30min, 2h or 7d"
    )]
    Syntax,
    #[error("a number needs a unit, as in 90s, or a leading @ for Unix seconds")]
    BareNumber,
    #[error("ambiguous date; write it as YYYY-MM-DD")]
    AmbiguousDate,
    #[error("the date does not fall on that weekday")]
    Weekday,
    #[error("invalid date: {0}")]
    Date(String),
    #[error(
        "invalid time of day or time zone; expected HH:MM[:SS] on the 24-hour clock, then UTC or an offset such as +02:00 (in a URL, write + as %2B)"
    )]
    TimeOfDay,
    #[error("the time is outside the years 1 to 9999")]
    OutOfRange,
    #[error("relative times are not supported here; give a date")]
    Relative,
}

/// Parses an absolute or relative time. Without an offset, times and days such as `tomorrow` are in UTC.
pub fn parse_time(text: &str, now: UtcTime, direction: Direction) -> Result<UtcTime, TimeError> {
    parse_any_form(text, Some(now), direction)
}

/// Parses a time that does not depend on the current time.
pub(crate) fn parse_absolute_time(text: &str) -> Result<UtcTime, TimeError> {
    parse_any_form(text, None, Direction::Past)
}

/// The error from parsing a time range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimeRangeError {
    #[error("invalid time {shown:?}: {error}")]
    Bound { shown: String, error: TimeError },
    #[error(
        "invalid time range: the start is after the end (since {} UTC, until {} UTC)",
        from.to_second_text(),
        to.to_second_text()
    )]
    Reversed { from: UtcTime, to: UtcTime },
}

/// Parses the bounds of a query for past events. Empty bounds mean 24 hours ago and now.
pub fn parse_time_range(
    since: &str,
    until: &str,
    now: UtcTime,
) -> Result<(UtcTime, UtcTime), TimeRangeError> {
    let parse_bound = |text: &str, default| {
        let text = match text.trim() {
            "" => default,
            given => given,
        };
        parse_time(text, now, Direction::Past).map_err(|error| {
            let shown: String = text.chars().take(INPUT_BYTES_MAX).collect();
            TimeRangeError::Bound { shown, error }
        })
    };
    let from = parse_bound(since, "24h")?;
    let to = parse_bound(until, "now")?;
    if from > to {
        return Err(TimeRangeError::Reversed { from, to });
    }
    Ok((from, to))
}

/// Parses any supported form of a time. Without `now`, relative times are rejected.
fn parse_any_form(
    text: &str,
    now: Option<UtcTime>,
    direction: Direction,
) -> Result<UtcTime, TimeError> {
    if text.len() > INPUT_BYTES_MAX {
        return Err(TimeError::Syntax);
    }
    // Accept the Unicode minus sign, which replaces the hyphen in text copied from a typeset manual.
    let text = text.trim().replace('\u{2212}', "-");
    let time = if let Some(seconds) = text.strip_prefix('@') {
        Timestamp::strptime("%s%.f", seconds).map_err(|_| TimeError::OutOfRange)?
    } else if text.eq_ignore_ascii_case("now") {
        require_now(now)?
    } else if let Some(span) = parse_span(&text, direction) {
        let time = Offset::UTC.to_datetime(require_now(now)?).checked_add(span);
        time.and_then(|time| Offset::UTC.to_timestamp(time))
            .map_err(|_| TimeError::OutOfRange)?
    } else if let Ok(time) = DateTimeParser::new().parse_timestamp(&text) {
        time
    } else if is_bare_number(&text) {
        return Err(TimeError::BareNumber);
    } else {
        parse_calendar_time(&text.to_ascii_uppercase(), now)?
    };
    if Offset::UTC.to_datetime(time).year() < 1 {
        return Err(TimeError::OutOfRange);
    }
    Ok(UtcTime::from_unix_micros(time.as_microsecond()))
}

/// Returns the current time for a form that depends on it, or an error if the caller accepts only absolute times.
fn require_now(now: Option<UtcTime>) -> Result<Timestamp, TimeError> {
    let now = now.ok_or(TimeError::Relative)?;
    Timestamp::from_microsecond(now.unix_micros()).map_err(|_| TimeError::OutOfRange)
}

/// Whether the text is a number, and not a date such as `20260301`.
fn is_bare_number(text: &str) -> bool {
    text.parse::<i64>().is_ok() && text.parse::<Date>().is_err()
}

/// Whether the text begins like `17:40` or `7:40`.
fn starts_with_time_of_day(text: &str) -> bool {
    let hour = text.split_once(':').map(|(hour, _)| hour);
    hour.is_some_and(|hour| hour.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Parses a duration from now, which is negative for the past.
fn parse_span(text: &str, direction: Direction) -> Option<Span> {
    // jiff would take `17:40:00` for a duration.
    if starts_with_time_of_day(text) && !text.ends_with("ago") {
        return None;
    }
    // To systemd, `1M` is a month. It is refused, rather than taken for a minute.
    let span: Span = if text.contains('M') {
        text.parse().ok()?
    } else {
        text.to_ascii_lowercase().parse().ok()?
    };
    let is_unsigned = !span.is_negative() && !text.starts_with('+');
    if is_unsigned && direction == Direction::Past {
        Some(span.negate())
    } else {
        Some(span)
    }
}

/// Parses `[WEEKDAY] [DAY] [TIME] [ZONE]` in upper case. The defaults are today, midnight and UTC.
fn parse_calendar_time(text: &str, now: Option<UtcTime>) -> Result<Timestamp, TimeError> {
    let (first_word, rest) = text.split_once(' ').unwrap_or((text, ""));
    let is_weekday = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"]
        .iter()
        .any(|day| first_word.starts_with(day));
    let text = if is_weekday { rest } else { text };
    let (day, time) = if starts_with_time_of_day(text) {
        ("TODAY", text)
    } else if text.starts_with(char::is_alphabetic) {
        text.split_once(' ').unwrap_or((text, ""))
    } else {
        text.split_once([' ', 'T']).unwrap_or((text, ""))
    };
    let today = |offset: Offset| Ok(offset.to_datetime(require_now(now)?).date());
    let time = parse_time_of_day(time);
    let offset = time.as_ref().map_or(Offset::UTC, |(_, offset)| *offset);
    let date = match day {
        "YESTERDAY" => today(offset)?
            .yesterday()
            .map_err(|_| TimeError::OutOfRange)?,
        "TODAY" => today(offset)?,
        "TOMORROW" => today(offset)?
            .tomorrow()
            .map_err(|_| TimeError::OutOfRange)?,
        _ => parse_date(day)?,
    };
    let weekday = date.strftime("%^a").to_string();
    if is_weekday && !first_word.starts_with(&weekday) {
        return Err(TimeError::Weekday);
    }
    let (time, _) = time.ok_or(TimeError::TimeOfDay)?;
    let time = offset.to_timestamp(date.to_datetime(time));
    time.map_err(|_| TimeError::OutOfRange)
}

/// Parses `2026-03-01`, `2026/3/1` or `20260301`.
fn parse_date(text: &str) -> Result<Date, TimeError> {
    let parts: Vec<&str> = text.split(['-', '/', '.']).collect();
    if !parts.concat().chars().all(|c| c.is_ascii_digit()) {
        return Err(TimeError::Syntax);
    }
    match parts[..] {
        ["", _, _] => Err(TimeError::Syntax),
        [_] => text.parse().map_err(|_| TimeError::Syntax),
        [year, _, _] if year.len() == 4 => Date::strptime("%F", parts.join("-"))
            .map_err(|error| TimeError::Date(error.to_string())),
        // Such as 01/03/2026, which could have the day or the month first.
        [_, _, _] => Err(TimeError::AmbiguousDate),
        _ => Err(TimeError::Syntax),
    }
}

/// Parses `[TIME] [ZONE]`.
fn parse_time_of_day(text: &str) -> Option<(Time, Offset)> {
    let text = text.trim().replace("UTC", "Z").replace("GMT", "Z");
    let (time, zone) = text.split_at(text.find(['Z', '+', '-']).unwrap_or(text.len()));
    let time = match time.trim_end() {
        "" => "00",
        time => time,
    };
    // jiff needs a two-digit hour, and reads an offset only as a part of a whole timestamp.
    let padding = if time.find(':') == Some(1) { "0" } else { "" };
    let timestamp = format!("2000-01-01T{padding}{time}{zone}");
    let pieces = Pieces::parse(&timestamp).ok()?;
    let names_zone = pieces.time_zone_annotation().is_some();
    let offset = pieces
        .to_numeric_offset()
        .or((!names_zone).then_some(Offset::UTC))?;
    Some((pieces.time()?, offset))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the fixed current time for these tests, which is on a Sunday.
    fn now() -> UtcTime {
        UtcTime::parse("2026-03-01T12:00:00").unwrap()
    }

    #[test]
    fn parses_iso_8601_systemd_and_displayed_time_formats() {
        let two = "2026-03-01T02:00";
        for (text, expected) in [
            ("now", "2026-03-01T12:00"),
            ("Today", "2026-03-01T00:00"),
            ("yesterday", "2026-02-28T00:00"),
            ("tomorrow 06:30 UTC", "2026-03-02T06:30"),
            ("today +13:00", "2026-03-01T11:00"),
            ("-1h", "2026-03-01T11:00"),
            ("\u{2212}1h", "2026-03-01T11:00"),
            (" 1H ", "2026-03-01T11:00"),
            ("+1h", "2026-03-01T13:00"),
            ("1 hour ago", "2026-03-01T11:00"),
            ("1h30min", "2026-03-01T10:30"),
            ("1 h 30 min ago", "2026-03-01T10:30"),
            ("1.5h", "2026-03-01T10:30"),
            ("100ms", "2026-03-01T11:59:59.9"),
            ("1w", "2026-02-22T12:00"),
            ("1m", "2026-03-01T11:59"),
            ("1 month", "2026-02-01T12:00"),
            ("PT1H30M", "2026-03-01T10:30"),
            ("-P1D", "2026-02-28T12:00"),
            ("@1772330400", two),
            ("@1772330400.1", "2026-03-01T02:00:00.1"),
            ("2:00", two),
            ("02:00:00 UTC", two),
            ("02:00:00", two),
            ("2:00:00", two),
            ("02:00:00.5", "2026-03-01T02:00:00.5"),
            ("02:00:00 ago", "2026-03-01T10:00"),
            ("Sun, 01 Mar 2026 03:00:00 +0100", two),
            ("1 Mar 2026 02:00 GMT", two),
            ("2026-03-01 02:00", two),
            ("2026-3-1 2:00", two),
            ("2026/03/01 02:00", two),
            ("2026-03-01 02:00:00 UTC", two),
            ("Sun 2026-03-01 02:00:00 UTC", two),
            ("2026-03-01T02:00:00.000000", two),
            ("2026-03-01 02:00:00,000", two),
            ("2026-03-01t02:00z", two),
            ("2026-03-01T04:00:00+0200", two),
            ("2026-03-01 04:00 +02", two),
            ("2026-02-28 21:00:00 -05:00", two),
            ("2026-03-01T03:00+01:00[Europe/Berlin]", two),
            ("20260301T020000Z", two),
            ("20260301", "2026-03-01T00:00"),
            ("2026-03-01 UTC", "2026-03-01T00:00"),
        ] {
            let found = parse_time(text, now(), Direction::Past);
            assert_eq!(found, Ok(UtcTime::parse(expected).unwrap()), "{text}");
        }
    }

    #[test]
    fn default_direction_applies_only_to_unsigned_durations() {
        for (text, hours) in [("2h", 2.0), ("+2h", 2.0), ("-2h", -2.0), ("tomorrow", 12.0)] {
            let found = parse_time(text, now(), Direction::Future).unwrap();
            assert_eq!(found.seconds_since(now()), hours * 3600.0, "{text}");
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, cause) in [
            ("", "expected a time"),
            ("Monday", "expected a time"),
            ("--1h", "expected a time"),
            ("+1h ago", "expected a time"),
            ("Mar 01 02:00:00", "expected a time"),
            ("3600", "needs a unit"),
            ("-60", "needs a unit"),
            ("1h 30", "expected a time"),
            ("1M", "expected a time"),
            ("1772330400", "leading @"),
            ("2 fortnights", "expected a time"),
            ("1 March 2026", "expected a time"),
            ("01 Mar 02:00", "expected a time"),
            ("17:60:00", "time of day"),
            ("36:00:00", "time of day"),
            ("2026-03-01 02:00 CET", "time zone"),
            ("2026-03-01T02:00[Europe/Berlin]", "time zone"),
            ("2026-03-01T02:00:00 02:00", "%2B"),
            ("2026-03-01T02:00Z +02:00", "time zone"),
            ("2026-03-01 2:00 PM", "24-hour"),
            ("01/03/2026", "ambiguous"),
            ("26-03-01", "ambiguous"),
            ("Mon 2026-03-01", "weekday"),
            ("2026-02-30", "invalid date"),
            ("2026-03-01 24:00", "time of day"),
            ("5000y", "outside"),
            ("@1772330400000", "outside"),
        ] {
            let error = parse_time(text, now(), Direction::Past).unwrap_err();
            assert!(error.to_string().contains(cause), "{text}: {error}");
        }
        assert_eq!(parse_absolute_time("2h"), Err(TimeError::Relative));
    }

    proptest! {
        #[test]
        fn a_printed_time_is_read_back(second in 0..86_400_i64) {
            let midnight = UtcTime::parse("2026-03-01T00:00:00").unwrap();
            let time = UtcTime::from_unix_micros(midnight.unix_micros() + second * 1_000_000);
            let whole = time.to_second_text().to_string();
            let (_, of_day) = whole.split_once(' ').unwrap();
            for text in [&whole, of_day, &format!("{whole} UTC"), &format!("{of_day} UTC")] {
                for direction in [Direction::Past, Direction::Future] {
                    prop_assert_eq!(parse_time(text, now(), direction), Ok(time));
                }
            }
        }

        #[test]
        fn arbitrary_text_never_panics(text in "[-+@0-9:. TZPWhµé\\[\\]]{0,24}") {
            let _ = parse_time(&text, now(), Direction::Past);
        }
    }
}
