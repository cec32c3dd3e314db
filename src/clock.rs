//! Reads the wall and monotonic clocks. Other modules call this one or take `now` as an argument.

use std::time::{Duration, Instant, SystemTime};

use crate::model::UtcTime;

/// The monotonic clock: what intervals, timeouts and lateness are measured by.
#[allow(clippy::disallowed_methods)] // this is the place
pub fn now() -> Instant {
    Instant::now()
}

/// The same clock as the kernel counts it, since a start of the machine: what is told to systemd.
/// Zero where it can't be read.
pub fn monotonic() -> Duration {
    use nix::time::{ClockId, clock_gettime};
    clock_gettime(ClockId::CLOCK_MONOTONIC)
        .map(Duration::from)
        .unwrap_or_default()
}

/// The time since boot, including any suspend, which the monotonic clock omits. A lease that expired while the
/// machine slept must not look valid. `Duration::MAX` if it cannot be read, so that every deadline has passed.
#[cfg(feature = "decider")]
#[doc(hidden)]
pub fn uptime() -> Duration {
    use nix::time::{ClockId, clock_gettime};
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

/// The wall clock in UTC: what a reading is stamped with. It may be set back or jump, so nothing
/// is ever ordered or timed by it.
pub fn utc() -> UtcTime {
    let since_epoch = wall();
    UtcTime::from_unix_micros(i64::try_from(since_epoch.as_micros()).unwrap_or(i64::MAX))
}

/// The wall clock as the kernel's packet timestamps count it: time since 1970-01-01 UTC, zero for a
/// clock that stands before that.
#[allow(clippy::disallowed_methods)] // this is the place
pub fn wall() -> Duration {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}
