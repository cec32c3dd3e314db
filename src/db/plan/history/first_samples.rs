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
const COST: Duration = Duration::from_micros(200);

/// The writer's busy time is divided by this number and deducted from its idle time. A writer that is busy two thirds
/// of the time therefore accumulates no allowance for first samples.
const RESERVE_SHARE: u32 = 2;

/// The number of first samples that every transaction may store, so that history always starts eventually.
const PER_TRANSACTION: usize = 8;
/// A large transaction may exceed `PER_TRANSACTION` and store one first sample per this many decoded readings. That
/// adds about a tenth to the transaction's cost.
const READINGS_PER_SAMPLE: usize = 100;

/// The maximum allowance that can accumulate. It bounds the delay that first samples add to one transaction.
const SAVED_MAX: Duration = Duration::from_millis(100);

/// The idle time that may be spent on first samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FirstSamples(Duration);

impl FirstSamples {
    /// The allowance after a transaction that took `busy` and was followed by a pause of `idle`.
    pub(crate) fn after(self, busy: Duration, idle: Duration) -> Self {
        let saved = self.0.saturating_add(idle);
        FirstSamples(saved.saturating_sub(busy / RESERVE_SHARE).min(SAVED_MAX))
    }

    /// The number of first samples allowed in a transaction with `decoded` readings, in a fleet of this size.
    pub(crate) fn limit(self, hosts: usize, decoded: usize) -> usize {
        if hosts <= SMALL_FLEET {
            return usize::MAX;
        }
        let earned = usize::try_from(self.0.as_micros() / COST.as_micros()).unwrap_or_default();
        let guaranteed = PER_TRANSACTION.max(decoded / READINGS_PER_SAMPLE);
        earned.max(guaranteed)
    }

    /// The allowance that remains after a transaction left `left` samples of its [`Self::limit`] unused.
    pub(crate) fn reduced_to(self, left: usize) -> Self {
        let left = COST.saturating_mul(u32::try_from(left).unwrap_or(u32::MAX));
        FirstSamples(self.0.min(left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_sample_allowance_grows_with_idle_time() {
        let millis = Duration::from_millis;
        let large = SMALL_FLEET + 1;
        let after = |busy, idle| FirstSamples::default().after(millis(busy), millis(idle));
        assert_eq!(after(100, 50).limit(large, 0), PER_TRANSACTION);
        assert_eq!(after(100, 50).limit(SMALL_FLEET, 0), usize::MAX);
        assert_eq!(after(100, 70).limit(large, 0), 100);
        assert_eq!(after(100, 60_000).limit(large, 0), 500);
        assert_eq!(after(100, 0).limit(large, 5000), 50);
        let rest = after(100, 70).reduced_to(30);
        assert_eq!(rest.after(millis(0), millis(2)).limit(large, 0), 40);
    }
}
