//! Reads the wall and monotonic clocks. Other modules call this one or take `now` as an argument.

use std::time::{Duration, Instant, SystemTime};

use ha_model::UtcTime;

/// Reads the monotonic clock, which measures intervals, timeouts and lateness.
#[allow(clippy::disallowed_methods)] // This is the only permitted call to `Instant::now`.
pub fn now() -> Instant {
    Instant::now()
}

/// Reads the raw `CLOCK_MONOTONIC` value (time since boot) for systemd notifications. Zero if it cannot be read.
pub fn monotonic() -> Duration {
    use nix::time::{ClockId, clock_gettime};
    clock_gettime(ClockId::CLOCK_MONOTONIC)
        .map(Duration::from)
        .unwrap_or_default()
}

/// Returns the time since boot. Unlike the monotonic clock, this includes time spent suspended, so a lease that expired
/// during a suspend does not look valid. If the clock cannot be read, returns `Duration::MAX`, which makes every
/// deadline count as passed.
pub fn uptime() -> Duration {
    use nix::time::{ClockId, clock_gettime};
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

/// Reads the wall clock in UTC, for timestamping readings. This clock can jump in either direction, so it is never used
/// for ordering or for measuring durations.
pub fn utc() -> UtcTime {
    let since_epoch = wall();
    UtcTime::from_unix_micros(i64::try_from(since_epoch.as_micros()).unwrap_or(i64::MAX))
}

/// Reads the wall clock as time since the Unix epoch, like the kernel's packet timestamps. Zero if the clock is set
/// before 1970.
#[allow(clippy::disallowed_methods)] // This is the only permitted call to `SystemTime::now`.
pub fn wall() -> Duration {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}
