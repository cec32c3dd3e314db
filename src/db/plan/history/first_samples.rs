//! Limits the rate at which new states write their first history sample, based on the writer's idle time. The limit
//! applies only to large fleets.
//!
//! A state's first sample usually needs a new resource with its metadata, which costs as much as fifty unchanged
//! readings. A newly deployed fleet has up to half a million such states. If a first sample is deferred, the state
//! still appears in current state and `ha_change` at once, and a later poll writes the sample.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

/// Up to this many agents, first samples are not limited: 500 hosts, and the observers on their controllers.
pub const SMALL_FLEET: usize = 509;

/// The idle time that is charged for one first sample, which is roughly the time to write it on SQLite.
const TIME_PER_SAMPLE: Duration = Duration::from_micros(200);

/// The writer's busy time is divided by this number and deducted from its idle time. A writer that is busy two thirds
/// of the time therefore accumulates no allowance for first samples.
const BUSY_TIME_DIVISOR: u32 = 2;

/// The number of first samples that every transaction may store, so that history always starts eventually.
const SAMPLES_PER_TRANSACTION_MIN: usize = 8;
/// A large transaction may exceed that minimum, and store one first sample per this many readings. That adds about a
/// tenth to the transaction's cost.
const READINGS_PER_SAMPLE: usize = 100;

/// The maximum allowance that can accumulate. It bounds the delay that first samples add to one transaction.
const SAVED_MAX: Duration = Duration::from_millis(100);

/// The idle time that may be spent on first samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FirstSampleAllowance {
    saved_time: Duration,
}

impl FirstSampleAllowance {
    /// The allowance after a transaction that took `busy` and was followed by a pause of `idle`.
    pub(crate) fn after(self, busy: Duration, idle: Duration) -> Self {
        let deduction = busy / BUSY_TIME_DIVISOR;
        let saved_time = self
            .saved_time
            .saturating_add(idle)
            .saturating_sub(deduction);
        FirstSampleAllowance {
            saved_time: saved_time.min(SAVED_MAX),
        }
    }

    /// The number of first samples allowed in a transaction with this many readings, in a fleet of this size.
    pub(crate) fn limit(self, hosts: usize, readings: usize) -> usize {
        if hosts <= SMALL_FLEET {
            return usize::MAX;
        }
        let earned = usize::try_from(self.saved_time.as_micros() / TIME_PER_SAMPLE.as_micros())
            .unwrap_or_default();
        let guaranteed = SAMPLES_PER_TRANSACTION_MIN.max(readings / READINGS_PER_SAMPLE);
        earned.max(guaranteed)
    }

    /// The allowance that remains after a transaction has left `unused_samples` of its [`Self::limit`].
    pub(crate) fn reduced_to(self, unused_samples: usize) -> Self {
        let unused_time =
            TIME_PER_SAMPLE.saturating_mul(u32::try_from(unused_samples).unwrap_or(u32::MAX));
        FirstSampleAllowance {
            saved_time: self.saved_time.min(unused_time),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_sample_allowance_grows_with_idle_time() {
        let millis = Duration::from_millis;
        let large = SMALL_FLEET + 1;
        let after = |busy, idle| FirstSampleAllowance::default().after(millis(busy), millis(idle));
        assert_eq!(after(100, 50).limit(large, 0), SAMPLES_PER_TRANSACTION_MIN);
        assert_eq!(after(100, 50).limit(SMALL_FLEET, 0), usize::MAX);
        assert_eq!(after(100, 70).limit(large, 0), 100);
        assert_eq!(after(100, 60_000).limit(large, 0), 500);
        assert_eq!(after(100, 0).limit(large, 5000), 50);
        let rest = after(100, 70).reduced_to(30);
        assert_eq!(rest.after(millis(0), millis(2)).limit(large, 0), 40);
    }
}
