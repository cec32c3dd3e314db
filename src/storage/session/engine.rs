//! SQL dialect and data format differences between SQLite and MySQL or MariaDB.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use crate::model::UtcTime;

/// Whose language is spoken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    /// SQLite's.
    Sqlite,
    /// MySQL's and MariaDB's.
    Mysql,
}

impl Engine {
    /// The one of two that this engine understands.
    pub(crate) fn choose<T>(self, sqlite: T, mysql: T) -> T {
        match self {
            Engine::Sqlite => sqlite,
            Engine::Mysql => mysql,
        }
    }

    /// `SELECT` for a page of samples in index order, with `sample` as the first table. MySQL would otherwise start
    /// from the small `meter` table and sort all remaining samples for each page.
    pub(crate) fn select_samples_first(self) -> &'static str {
        self.choose("SELECT", "SELECT STRAIGHT_JOIN")
    }

    /// A moment as Ceilometer's tables hold it: ISO 8601, or unix seconds with six digits.
    pub(crate) fn moment(self, at: UtcTime) -> String {
        if self == Engine::Sqlite {
            return at.to_sql_text();
        }
        let micros = at.unix_micros();
        let sign = if micros < 0 { "-" } else { "" };
        let micros = micros.unsigned_abs();
        format!("{sign}{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }

    /// The moment that Ceilometer's tables hold, read as text; None if it is none.
    pub(crate) fn read_moment(self, text: &str) -> Option<UtcTime> {
        if self == Engine::Sqlite {
            return UtcTime::parse(text).ok();
        }
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let micros = format!("{seconds}{fraction:0<6.6}");
        micros.parse().ok().map(UtcTime::from_unix_micros)
    }

    /// What Ceilometer's tables can hold of a text. MySQL's have UTF-8 of three bytes at most: what takes four
    /// becomes U+FFFD.
    pub(crate) fn text(self, text: &str) -> Cow<'_, str> {
        let is_wide = |c: char| c > '\u{ffff}';
        if self == Engine::Mysql && text.contains(is_wide) {
            Cow::Owned(text.replace(is_wide, "\u{fffd}"))
        } else {
            Cow::Borrowed(text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_unix_seconds() {
        for (micros, expected) in [
            (0, "0.000000"),
            (1_462_330_921_123_456, "1462330921.123456"),
            (-1, "-0.000001"),
            (-62_135_596_800_000_000, "-62135596800.000000"),
        ] {
            let at = UtcTime::from_unix_micros(micros);
            assert_eq!(Engine::Mysql.moment(at), expected);
            assert_eq!(Engine::Mysql.read_moment(expected), Some(at));
        }
        let seven = UtcTime::from_unix_micros(7_000_000);
        assert_eq!(Engine::Mysql.read_moment("7"), Some(seven));
        assert_eq!(Engine::Mysql.read_moment("2016-05-04"), None);
    }

    #[test]
    fn text_of_four_bytes_is_replaced_and_nothing_else() {
        let text = |text| Engine::Mysql.text(text).into_owned();
        assert_eq!(text("wezeł \u{ffff}"), "wezeł \u{ffff}");
        assert_eq!(text("a😀b\u{10000}"), "a\u{fffd}b\u{fffd}");
    }
}
