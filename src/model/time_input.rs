//! Parses times entered by operators, in ISO 8601 format, systemd.time(7) format or the format that this project
//! prints.
//!
//! | Form | Examples |
//! |-|-|
//! | Unix time | `@1772330400`, `epoch` |
//! | relative to now | `now`, `2h`, `-1h 30min`, `2 days ago`, `in 5min`, `PT1H` |
//! | calendar time | `2026-03-01T02:00Z`, `Sun 2026-03-01 02:00 +02:00`, `tomorrow 08:00`, `14:30` |
//!
//! Pure: no I/O and no clock.

use jiff::civil::{Date, Time, Weekday};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

use super::UtcTime;

/// Maximum input length, in bytes. A weekday, nanoseconds and a zone name together take about 80.
const INPUT_BYTES_MAX: usize = 128;

const SECONDS_PER_DAY: f64 = 86_400.0;

/// jiff reads an offset only as part of a full timestamp. This date completes such a timestamp, and is then ignored.
const ANY_DATE: &str = "2000-01-01";

/// The units of systemd.time(7) and their length in seconds.
const UNITS: [(&[&str], f64); 9] = [
    (&["us", "usec", "µs", "μs"], 1e-6),
    (&["ms", "msec"], 1e-3),
    (&["s", "sec", "secs", "second", "seconds"], 1.0),
    (&["m", "min", "mins", "minute", "minutes"], 60.0),
    (&["h", "hr", "hrs", "hour", "hours"], 3600.0),
    (&["d", "day", "days"], SECONDS_PER_DAY),
    (&["w", "week", "weeks"], 7.0 * SECONDS_PER_DAY),
    (&["M", "month", "months"], 365.25 / 12.0 * SECONDS_PER_DAY),
    (&["y", "year", "years"], 365.25 * SECONDS_PER_DAY),
];

const WEEKDAYS: [(&str, Weekday); 7] = [
    ("monday", Weekday::Monday),
    ("tuesday", Weekday::Tuesday),
    ("wednesday", Weekday::Wednesday),
    ("thursday", Weekday::Thursday),
    ("friday", Weekday::Friday),
    ("saturday", Weekday::Saturday),
    ("sunday", Weekday::Sunday),
];

/// The names of the days around today, with their distance from it in days.
const NAMED_DAYS: [(&str, i32); 3] = [("yesterday", -1), ("today", 0), ("tomorrow", 1)];

/// The day of a calendar time.
#[derive(Clone, Copy)]
enum Day {
    Date(Date),
    /// A number of days from today. Its date depends on the time zone.
    FromToday(i32),
}

/// A time that is written as a duration from now. The duration's text has not been parsed yet.
#[derive(Clone, Copy)]
enum RelativeTime<'a> {
    /// An ISO 8601 duration, such as `PT1H`.
    Iso(Direction, &'a str),
    /// Numbers with units, such as `1h 30min`.
    Systemd(Direction, &'a str),
    /// The text points to both the past and the future, as in `+1h ago`.
    Contradictory,
}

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
    #[error("unknown unit {0:?}; use s, min, h, d, w, months or y")]
    Unit(String),
    #[error("time zone {0:?} is not supported; use UTC or an offset such as +02:00")]
    Zone(String),
    #[error("the offset has no sign; in a URL, write + as %2B")]
    UnsignedOffset,
    #[error("ambiguous date; write it as YYYY-MM-DD")]
    AmbiguousDate,
    #[error("the date does not fall on that weekday")]
    Weekday,
    #[error("{0}")]
    Invalid(String),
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
        let seconds = parse_unsigned_decimal(seconds).ok_or(TimeError::Syntax)?;
        add_seconds(Timestamp::UNIX_EPOCH, seconds)?
    } else if text.eq_ignore_ascii_case("now") {
        require_now(now)?
    } else if text.eq_ignore_ascii_case("epoch") {
        Timestamp::UNIX_EPOCH
    } else if let Some(relative) = RelativeTime::recognise(&text, direction) {
        add_seconds(require_now(now)?, relative.seconds_from_now()?)?
    } else {
        parse_calendar_time(&text, now)?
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

fn add_seconds(time: Timestamp, seconds: f64) -> Result<Timestamp, TimeError> {
    // Round to microseconds to remove floating-point error.
    SignedDuration::try_from_secs_f64(seconds)
        .and_then(|shift| shift.round(jiff::Unit::Microsecond))
        .and_then(|shift| time.checked_add(shift))
        .map_err(|_| TimeError::OutOfRange)
}

fn is_digit_or_dot(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Parses an unsigned decimal number, such as `90` or `1.5`.
fn parse_unsigned_decimal(text: &str) -> Option<f64> {
    // `parse` alone would also accept signs, exponents and words such as `inf`.
    if !text.chars().all(is_digit_or_dot) {
        return None;
    }
    text.parse().ok()
}

impl<'a> RelativeTime<'a> {
    /// Recognises a text such as `-1h`, `2 days ago` or `PT1H`. Returns `None` if it does not look like a duration.
    fn recognise(text: &'a str, default_direction: Direction) -> Option<Self> {
        // Each of these is the duration without its marker, if the text has a marker of that direction.
        let past = text.strip_prefix('-').or(text.strip_suffix(" ago"));
        let future = text
            .strip_prefix('+')
            .or(text.strip_suffix(" left"))
            .or(text.strip_prefix("in "));
        let (direction, duration) = match (past, future) {
            (Some(_), Some(_)) => return Some(RelativeTime::Contradictory),
            (Some(duration), None) => (Direction::Past, duration),
            (None, Some(duration)) => (Direction::Future, duration),
            (None, None) => (default_direction, text),
        };
        let duration = duration.trim();
        if duration.starts_with(['P', 'p']) {
            Some(RelativeTime::Iso(direction, duration))
        } else if looks_like_systemd_duration(duration) {
            Some(RelativeTime::Systemd(direction, duration))
        } else {
            None
        }
    }

    /// Parses the duration into seconds from now, which are negative for the past.
    fn seconds_from_now(self) -> Result<f64, TimeError> {
        let (direction, seconds) = match self {
            RelativeTime::Iso(direction, text) => (direction, parse_iso_duration(text)?),
            RelativeTime::Systemd(direction, text) => (direction, parse_systemd_duration(text)?),
            RelativeTime::Contradictory => return Err(TimeError::Syntax),
        };
        match direction {
            Direction::Past => Ok(-seconds),
            Direction::Future => Ok(seconds),
        }
    }
}

/// Whether the text starts with a number and a unit, and has none of the punctuation of a date or a time of day.
fn looks_like_systemd_duration(text: &str) -> bool {
    let (amount, rest) = split_while(text, is_digit_or_dot);
    // A `T` after the digits indicates an ISO 8601 basic-format time such as 20260301T0200Z, not a duration.
    let has_unit =
        rest.trim_start().starts_with(char::is_alphabetic) && !rest.starts_with(['T', 't']);
    let is_plain = |c: char| is_digit_or_dot(c) || c.is_alphabetic() || c.is_whitespace();
    !amount.is_empty() && has_unit && text.chars().all(is_plain)
}

/// Parses an ISO 8601 duration such as `PT1H` into seconds.
fn parse_iso_duration(text: &str) -> Result<f64, TimeError> {
    let span: Span = text.parse().map_err(|_| TimeError::Syntax)?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours());
    let message = "ISO 8601 months and years have no fixed length; use days, as in P30D";
    let duration = duration.map_err(|_| TimeError::Invalid(message.to_owned()))?;
    Ok(duration.as_secs_f64())
}

/// Parses a duration made of number and unit pairs, such as `1h 30min`, into seconds. Unlike jiff's parser, this
/// accepts fractions of days and systemd's `M` unit for months.
fn parse_systemd_duration(mut text: &str) -> Result<f64, TimeError> {
    let mut total = 0.0;
    while !text.is_empty() {
        let (amount, rest) = split_while(text, is_digit_or_dot);
        let (unit, rest) = split_while(rest.trim_start(), char::is_alphabetic);
        let amount = parse_unsigned_decimal(amount).ok_or(TimeError::Syntax)?;
        total += amount * seconds_per_unit(unit)?;
        text = rest.trim_start();
    }
    Ok(total)
}

fn seconds_per_unit(unit: &str) -> Result<f64, TimeError> {
    if unit.is_empty() {
        return Err(TimeError::BareNumber);
    }
    // The exact spelling is tried first, because `M` is a month and `m` a minute.
    let find_unit = |unit: &str| UNITS.iter().find(|(names, _)| names.contains(&unit));
    match find_unit(unit).or_else(|| find_unit(&unit.to_lowercase())) {
        Some((_, seconds)) => Ok(*seconds),
        None => Err(TimeError::Unit(unit.to_owned())),
    }
}

/// Splits the text before the first character that does not satisfy `is_wanted`.
fn split_while(text: &str, is_wanted: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !is_wanted(c)).unwrap_or(text.len()))
}

/// The words of a calendar time, `[WEEKDAY] [DAY] [TIME] [ZONE…]`.
struct CalendarWords<'a> {
    weekday: Option<Weekday>,
    day: Option<&'a str>,
    time: Option<&'a str>,
    zones: Vec<&'a str>,
}

impl<'a> CalendarWords<'a> {
    fn split(text: &'a str) -> Self {
        let mut words = text.split_whitespace().peekable();
        let weekday = words.peek().and_then(|word| parse_weekday(word));
        if weekday.is_some() {
            words.next();
        }
        let mut day = None;
        let mut time = None;
        // The day is optional, as in `14:30`. Its word may include the time, as in `2026-03-01T02:00`.
        if let Some(word) = words.next_if(|word| !is_time_of_day(word)) {
            let (date, attached_time) = split_attached_time(word);
            day = Some(date);
            time = attached_time;
        }
        if time.is_none() {
            time = words.next_if(|word| word.starts_with(is_digit_or_dot));
        }
        CalendarWords {
            weekday,
            day,
            time,
            zones: words.collect(),
        }
    }
}

/// Parses a calendar time such as `Sun 2026-03-01 02:00 UTC`. A time without a day means today, and a day without a
/// time means midnight. `now` is needed only for a day that is relative to today.
fn parse_calendar_time(text: &str, now: Option<UtcTime>) -> Result<Timestamp, TimeError> {
    let words = CalendarWords::split(text);
    if words.day.is_none() && words.time.is_none() {
        return Err(TimeError::Syntax);
    }
    let day = parse_day(words.day.unwrap_or("today"))?;
    let (time, attached_offset) = match words.time {
        Some(word) => parse_time_of_day(word)?,
        None => (Time::midnight(), None),
    };
    let offset = resolve_offset(attached_offset, &words.zones)?;
    let date = match day {
        Day::Date(date) => date,
        Day::FromToday(days) => {
            let time = add_seconds(require_now(now)?, f64::from(days) * SECONDS_PER_DAY)?;
            offset.to_datetime(time).date()
        }
    };
    if let Some(weekday) = words.weekday
        && weekday != date.weekday()
    {
        return Err(TimeError::Weekday);
    }
    let time = offset.to_timestamp(date.to_datetime(time));
    time.map_err(|_| TimeError::OutOfRange)
}

/// Returns the offset on which the time of day and all following zone words agree, or UTC if none of them has one.
fn resolve_offset(attached_offset: Option<Offset>, zones: &[&str]) -> Result<Offset, TimeError> {
    let mut offset = attached_offset;
    for word in zones {
        let zone = parse_zone(word)?;
        if offset.is_some_and(|earlier| earlier != zone) {
            return Err(TimeError::Invalid("conflicting time zones".to_owned()));
        }
        offset = Some(zone);
    }
    Ok(offset.unwrap_or(Offset::UTC))
}

/// Splits a word such as `2026-03-01T02:00` into its date and its time.
fn split_attached_time(word: &str) -> (&str, Option<&str>) {
    // Only a numeric date is split, because names such as `today` contain a `t` too.
    let is_numeric_date = word.starts_with(|c: char| c.is_ascii_digit());
    match word.split_once(['T', 't']) {
        Some((date, time)) if is_numeric_date => (date, Some(time)),
        _ => (word, None),
    }
}

/// Parses a date, or a name such as `tomorrow`.
fn parse_day(word: &str) -> Result<Day, TimeError> {
    match NAMED_DAYS
        .iter()
        .find(|(name, _)| word.eq_ignore_ascii_case(name))
    {
        Some((_, days)) => Ok(Day::FromToday(*days)),
        None => parse_calendar_date(word).map(Day::Date),
    }
}

/// Parses the name of a weekday, in full or as its first three letters.
fn parse_weekday(word: &str) -> Option<Weekday> {
    let word = word.trim_end_matches(',').to_ascii_lowercase();
    for (name, weekday) in WEEKDAYS {
        let is_abbreviation = word.len() == 3 && name.starts_with(word.as_str());
        if word == name || is_abbreviation {
            return Some(weekday);
        }
    }
    None
}

/// Whether the word starts with an hour and a colon, as `14:30` does.
fn is_time_of_day(word: &str) -> bool {
    let (hour, rest) = split_while(word, |c| c.is_ascii_digit());
    !hour.is_empty() && rest.starts_with(':')
}

/// Parses an ISO 8601 calendar, week or ordinal date.
fn parse_calendar_date(text: &str) -> Result<Date, TimeError> {
    let invalid = |error: jiff::Error| TimeError::Invalid(format!("invalid date: {error}"));
    let parts = text.split(['-', '/', '.']);
    let part_lengths: Vec<usize> = parts.map(str::len).collect();
    let is_numeric = text
        .chars()
        .all(|c| is_digit_or_dot(c) || matches!(c, '-' | '/'));
    // The lengths of the parts identify the format.
    match part_lengths[..] {
        // A compact date: 20260301. Eight digits that are no valid date are reported as a number without a unit.
        [8] if is_numeric => text.parse().map_err(|_| TimeError::BareNumber),
        // A calendar date: 2026-03-01 or 2026/3/1.
        [4, 1 | 2, 1 | 2] if is_numeric => {
            Date::strptime("%Y-%m-%d", text.replace(['/', '.'], "-")).map_err(invalid)
        }
        // A day of the year: 2026-060.
        [4, 3] if is_numeric && text.contains('-') => {
            Date::strptime("%Y-%j", text).map_err(invalid)
        }
        // A week date: 2026-W09-7.
        [4, 3, 1] if !is_numeric => Date::strptime("%G-W%V-%u", text).map_err(invalid),
        // Any other three numbers, such as 01/03/2026, could have the day or the month first.
        [_, _, _] if is_numeric => Err(TimeError::AmbiguousDate),
        _ if is_bare_number(text) => Err(TimeError::BareNumber),
        _ => Err(TimeError::Syntax),
    }
}

/// Whether the text is only a number, such as `3600` or `-60`.
fn is_bare_number(text: &str) -> bool {
    parse_unsigned_decimal(text.trim_start_matches(['-', '+'])).is_some()
}

/// Parses an ISO 8601 time of day, and its offset if it has one.
fn parse_time_of_day(text: &str) -> Result<(Time, Option<Offset>), TimeError> {
    // jiff needs a two-digit hour, so `2:00` becomes `02:00`.
    let padding = if text.find(':') == Some(1) { "0" } else { "" };
    let timestamp = format!("{ANY_DATE}T{padding}{text}");
    let expected = "invalid time of day; expected HH:MM[:SS] from 00:00 to 23:59:59";
    let pieces = Pieces::parse(&timestamp).map_err(|_| TimeError::Invalid(expected.to_owned()))?;
    let mut offset = pieces.to_numeric_offset();
    // Without a numeric offset, the zone may be named in brackets, as in `02:00[UTC]`.
    if offset.is_none()
        && let Some((_, zone_name)) = text.split_once('[')
    {
        offset = Some(parse_zone(zone_name.trim_end_matches(']'))?);
    }
    Ok((pieces.time().unwrap_or_default(), offset))
}

/// Parses a name of UTC, or a signed offset such as `+02:00`.
fn parse_zone(word: &str) -> Result<Offset, TimeError> {
    let upper = word.to_ascii_uppercase();
    if matches!(upper.as_str(), "UTC" | "GMT" | "Z" | "ETC/UTC") {
        return Ok(Offset::UTC);
    }
    // In a URL, the `+` of `02:00+02:00` is decoded as a space, which leaves an offset without a sign.
    if word.starts_with(is_digit_or_dot) {
        return Err(TimeError::UnsignedOffset);
    }
    if matches!(upper.as_str(), "AM" | "PM") {
        return Err(TimeError::Invalid("use the 24-hour clock".to_owned()));
    }
    let timestamp = format!("{ANY_DATE}T00:00{word}");
    let pieces = Pieces::parse(&timestamp).ok();
    let offset = pieces.and_then(|pieces| pieces.to_numeric_offset());
    offset.ok_or_else(|| TimeError::Zone(word.to_owned()))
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
            ("epoch", "1970-01-01T00:00"),
            ("-1h", "2026-03-01T11:00"),
            ("\u{2212}1h", "2026-03-01T11:00"),
            (" 1H ", "2026-03-01T11:00"),
            ("+1h", "2026-03-01T13:00"),
            ("1 hour ago", "2026-03-01T11:00"),
            ("1h left", "2026-03-01T13:00"),
            ("1h30min", "2026-03-01T10:30"),
            ("1 h 30 min ago", "2026-03-01T10:30"),
            ("0.5d", "2026-03-01T00:00"),
            ("100ms", "2026-03-01T11:59:59.9"),
            ("1w", "2026-02-22T12:00"),
            ("1m", "2026-03-01T11:59"),
            ("1M", "2026-01-30T01:30"),
            ("PT1H30M", "2026-03-01T10:30"),
            ("-P1D", "2026-02-28T12:00"),
            ("@1772330400", two),
            ("@1772330400.1", "2026-03-01T02:00:00.1"),
            ("2:00", two),
            ("02:00:00 UTC", two),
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
            ("2026-W09-7T02:00", two),
            ("2026-060T02", two),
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
            ("1h 30", "needs a unit"),
            ("1772330400", "leading @"),
            ("2 fortnights", "unknown unit"),
            ("P1M", "no fixed length"),
            ("2026-03-01 02:00 CET", "time zone \"CET\""),
            ("2026-03-01T02:00[Europe/Berlin]", "time zone"),
            ("2026-03-01T02:00:00 02:00", "%2B"),
            ("2026-03-01T02:00Z +02:00", "conflicting"),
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
        fn arbitrary_text_never_panics(text in "[-+@0-9:. TZPWhµé\\[\\]]{0,24}") {
            let _ = parse_time(&text, now(), Direction::Past);
        }
    }
}
