//! Tracks how long evidence has been read continuously, without a read gap or a jump of the database's clock.
//!
//! The evidence is what the database holds about each host. The decider reads it in a loop. To notice that the
//! database's clock has been set, each read is also timed by this host's uptime, which cannot be set.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::time::Duration;

use ha_model::UtcTime;

/// Maximum time between the ends of two consecutive reads. A longer interval is a gap.
const GAP_MAX: Duration = Duration::from_secs(5);

/// Maximum tolerated step of the database's clock, in seconds. A larger step is a clock jump.
const JUMP_SECONDS_MAX: f64 = 1.0;

/// The start and end of one evidence read, measured both by the database's clock and by this host's uptime.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read {
    pub(super) database: Span<UtcTime>,
    pub(super) uptime: Span<Duration>,
}

/// The start and end of a read on one clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span<T> {
    pub(super) start: T,
    pub(super) end: T,
}

/// Why the evidence is no longer continuous.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Interruption {
    Gap(Duration),
    /// The minimum size of the jump in seconds; negative if the clock went backwards.
    ClockJump(f64),
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Interruption::Gap(gap) => write!(f, "no evidence was read for {gap:.1?}"),
            Interruption::ClockJump(by) => write!(f, "the database's clock jumped by {by:+.1} s"),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Continuity {
    /// The current period; None before the first read.
    period: Option<Period>,
}

/// A period of uninterrupted reads.
#[derive(Debug, Clone, Copy)]
struct Period {
    since: UtcTime,
    latest_read: Read,
}

impl Continuity {
    /// Records a successful read. Returns the start of the current period of uninterrupted reads. If this read started
    /// a new period, also returns the interruption that caused it.
    pub(super) fn record(&mut self, read: Read) -> (UtcTime, Option<Interruption>) {
        let now = read.database.end;
        let mut since = now;
        let mut interruption = None;
        if let Some(period) = self.period {
            interruption = detect_interruption(period.latest_read, read);
            if interruption.is_none() {
                // The clock may have stepped back by too little to count as a jump. The period must not then start in
                // the future.
                since = period.since.min(now);
            }
        }
        self.period = Some(Period {
            since,
            latest_read: read,
        });
        (since, interruption)
    }
}

/// Detects a clock jump or a gap, from the end of the `previous` read to the end of this one.
fn detect_interruption(previous: Read, read: Read) -> Option<Interruption> {
    if let Some(seconds) = jump_between_reads(previous, read) {
        return Some(Interruption::ClockJump(seconds));
    }
    if let Some(seconds) = jump_during_read(read) {
        return Some(Interruption::ClockJump(seconds));
    }
    let gap = read.uptime.end.saturating_sub(previous.uptime.end);
    (gap > GAP_MAX).then_some(Interruption::Gap(gap))
}

/// Compares the last database time of the `previous` read with the first one of this read.
///
/// The database may have read its clock at any moment during a read. The real time between the two is therefore at
/// least the pause between the reads, and at most that pause plus both reads.
fn jump_between_reads(previous: Read, read: Read) -> Option<f64> {
    let elapsed_seconds = read.database.start.seconds_since(previous.database.end);
    let pause = read.uptime.start.saturating_sub(previous.uptime.end);
    let pause_and_both_reads = read.uptime.end.saturating_sub(previous.uptime.start);
    clock_jump(elapsed_seconds, pause, pause_and_both_reads)
}

/// Compares the two database times of one read. The real time between them is at most the duration of the read.
fn jump_during_read(read: Read) -> Option<f64> {
    let elapsed_seconds = read.database.end.seconds_since(read.database.start);
    let read_duration = read.uptime.end.saturating_sub(read.uptime.start);
    clock_jump(elapsed_seconds, Duration::ZERO, read_duration)
}

/// Returns by how many seconds the database's clock has jumped, or None if it has not.
///
/// The database's clock advanced by `elapsed_seconds`, while the time that really passed is between `min` and `max`.
/// For example, an advance of 10 s during a real time of 1 to 2 s is a jump of at least 8 s.
fn clock_jump(elapsed_seconds: f64, min: Duration, max: Duration) -> Option<f64> {
    let plausible = elapsed_seconds.clamp(min.as_secs_f64(), max.max(min).as_secs_f64());
    let excess = elapsed_seconds - plausible;
    (excess.abs() > JUMP_SECONDS_MAX).then_some(excess)
}

#[cfg(test)]
mod tests {
    use super::Interruption::{ClockJump, Gap};
    use super::*;

    fn at(second: i64) -> UtcTime {
        UtcTime::from_unix_micros(second * 1_000_000)
    }

    /// Records a first read at database time 1000 s and uptime 10 s, and then the given read. Returns the second
    /// result.
    fn second_read(database: (i64, i64), uptime: (u64, u64)) -> (UtcTime, Option<Interruption>) {
        let read = |database: (i64, i64), uptime: (u64, u64)| Read {
            database: Span {
                start: at(database.0),
                end: at(database.1),
            },
            uptime: Span {
                start: Duration::from_secs(uptime.0),
                end: Duration::from_secs(uptime.1),
            },
        };
        let mut continuity = Continuity::default();
        let first = continuity.record(read((1000, 1000), (10, 10)));
        assert_eq!(first, (at(1000), None));
        continuity.record(read(database, uptime))
    }

    #[test]
    fn a_slow_read_is_neither_a_gap_nor_a_jump() {
        assert_eq!(second_read((1001, 1001), (11, 11)), (at(1000), None));
        assert_eq!(second_read((1001, 1001), (11, 15)), (at(1000), None));
        assert_eq!(second_read((1005, 1005), (11, 15)), (at(1000), None));
    }

    #[test]
    fn a_gap_restarts_the_period() {
        let gap = Some(Gap(Duration::from_secs(6)));
        assert_eq!(second_read((1006, 1006), (16, 16)), (at(1006), gap));
        assert_eq!(second_read((1001, 1006), (11, 16)), (at(1006), gap));
    }

    #[test]
    fn a_jump_in_either_direction_restarts_the_period() {
        for (database, by) in [
            ((1003, 1003), 2.0),
            ((999, 999), -2.0),
            ((1001, 4601), 3600.0),
            ((1001, 901), -100.0),
        ] {
            let expected = (at(database.1), Some(ClockJump(by)));
            assert_eq!(second_read(database, (11, 11)), expected);
        }
    }

    #[test]
    fn the_period_never_starts_in_the_future() {
        let read = |micros, millis| Read {
            database: Span {
                start: UtcTime::from_unix_micros(micros),
                end: UtcTime::from_unix_micros(micros),
            },
            uptime: Span {
                start: Duration::from_millis(millis),
                end: Duration::from_millis(millis),
            },
        };
        let mut continuity = Continuity::default();
        continuity.record(read(1_000_000, 0));
        let expected = (UtcTime::from_unix_micros(900_000), None);
        assert_eq!(continuity.record(read(900_000, 100)), expected);
    }
}
