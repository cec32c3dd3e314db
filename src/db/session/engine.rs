//! SQL dialect and data format differences between SQLite and MySQL or MariaDB.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use ha_model::UtcTime;

/// The SQL dialect of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// SQLite.
    Sqlite,
    /// MySQL or MariaDB.
    Mysql,
}

impl Engine {
    /// Returns the alternative for this engine.
    pub fn choose<T>(self, sqlite: T, mysql: T) -> T {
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

    /// Formats a time for Ceilometer's tables: ISO 8601 on SQLite, Unix seconds with six decimals on MySQL.
    pub(crate) fn format_time(self, at: UtcTime) -> String {
        if self == Engine::Sqlite {
            return at.to_sql_text();
        }
        let micros = at.unix_micros();
        let sign = if micros < 0 { "-" } else { "" };
        let micros = micros.unsigned_abs();
        format!("{sign}{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }

    /// Parses a time from Ceilometer's tables; None if the text is invalid.
    pub(crate) fn read_timestamp(self, text: &str) -> Option<UtcTime> {
        if self == Engine::Sqlite {
            return UtcTime::parse(text).ok();
        }
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        // Pad or cut the fraction to six digits and drop the point, so that "7.25" becomes "7250000".
        let micros = format!("{seconds}{fraction:0<6.6}");
        micros.parse().ok().map(UtcTime::from_unix_micros)
    }

    /// Makes a string storable in Ceilometer's tables. On MySQL they use three-byte UTF-8, so four-byte characters
    /// become U+FFFD.
    pub(crate) fn text(self, text: &str) -> Cow<'_, str> {
        let needs_four_bytes = |c: char| c > '\u{ffff}';
        if self == Engine::Mysql && text.contains(needs_four_bytes) {
            Cow::Owned(text.replace(needs_four_bytes, "\u{fffd}"))
        } else {
            Cow::Borrowed(text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_timestamps_are_unix_seconds() {
        for (micros, expected) in [
            (0, "0.000000"),
            (1_462_330_921_123_456, "1462330921.123456"),
            (-1, "-0.000001"),
            (-62_135_596_800_000_000, "-62135596800.000000"),
        ] {
            let at = UtcTime::from_unix_micros(micros);
            assert_eq!(Engine::Mysql.format_time(at), expected);
            assert_eq!(Engine::Mysql.read_timestamp(expected), Some(at));
        }
        let seven = UtcTime::from_unix_micros(7_000_000);
        assert_eq!(Engine::Mysql.read_timestamp("7"), Some(seven));
        assert_eq!(Engine::Mysql.read_timestamp("2016-05-04"), None);
    }

    #[test]
    fn only_four_byte_characters_are_replaced_for_mysql() {
        let text = |text| Engine::Mysql.text(text).into_owned();
        assert_eq!(text("wezeł \u{ffff}"), "wezeł \u{ffff}");
        assert_eq!(text("a😀b\u{10000}"), "a\u{fffd}b\u{fffd}");
    }
}
