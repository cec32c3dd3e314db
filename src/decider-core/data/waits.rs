//! Defines the three times after which an operator is asked, the period of its limits, and the three paces at which the decider reads.

use std::time::Duration;

use super::timer::seconds;

/// How long something may block the decider before an operator is asked, since most obstacles end by themselves.
pub(crate) const BLOCKED_MAX: Duration = seconds(2 * 60);

/// How long a fence or a guest's start may take before an operator is asked.
pub(crate) const WAIT_MAX: Duration = seconds(5 * 60);

/// How long a host may take to boot. Servers with much memory, or with a firmware update, need over ten minutes.
pub const BOOT_TIME: Duration = seconds(15 * 60);

/// The period of the hourly limits: on power-offs, and on a guest's restarts, evacuations and alarms.
pub const LIMIT_PERIOD: Duration = seconds(3600);

/// The interval between reads whose results an effect is waiting for.
pub(crate) const URGENT_INTERVAL: Duration = seconds(2);

/// The interval between reads that follow a slow change. It is just under the age at which Nova's answer becomes too old
/// to act on.
pub(crate) const FOLLOWING_INTERVAL: Duration = seconds(9);

/// The interval between reads of something that is not expected to change.
pub(crate) const ROUTINE_INTERVAL: Duration = seconds(30);
