//! Paces the first history samples of a large fleet by the writer's idle time.
//!
//! A state's first sample usually needs a new resource with its metadata, which costs as much as
//! fifty unchanged readings, and a new fleet has up to half a million. States that get no turn are
//! in current state and `ha_change` at once, and reach history with a later poll.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

/// Up to this many hosts, first samples are not limited.
pub(crate) const SMALL_FLEET: usize = 500;

/// The idle time that one sample uses up: about its cost on SQLite.
const COST: Duration = Duration::from_micros(200);

/// Idle time counts only beyond one part in so many of the busy time, so a writer that is busy two thirds of the time
/// earns nothing.
const RESERVE_SHARE: u32 = 2;

/// What every transaction may store regardless, so that history always starts eventually.
const PER_TRANSACTION: usize = 8;
/// A large one may store one per so many decoded readings instead, which adds about a tenth to its cost.
const READINGS_PER_SAMPLE: usize = 100;

/// The most that can be saved up. It bounds the delay that first samples add to one transaction.
const SAVED_MAX: Duration = Duration::from_millis(100);

/// The idle time that may be spent on first samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FirstSamples(Duration);

impl FirstSamples {
    /// The allowance after a transaction that took `busy` and the pause behind it.
    pub(crate) fn after(self, busy: Duration, idle: Duration) -> Self {
        let saved = self.0.saturating_add(idle);
        FirstSamples(saved.saturating_sub(busy / RESERVE_SHARE).min(SAVED_MAX))
    }

    /// How many may be stored now in a fleet of this size, along with so many decoded readings.
    pub(crate) fn limit(self, hosts: usize, decoded: usize) -> usize {
        let earned = usize::try_from(self.0.as_micros() / COST.as_micros()).unwrap_or_default();
        match hosts {
            ..=SMALL_FLEET => usize::MAX,
            _ => earned
                .max(PER_TRANSACTION)
                .max(decoded / READINGS_PER_SAMPLE),
        }
    }

    /// The allowance once this much of [`Self::limit`] is left.
    pub(crate) fn reduced_to(self, left: usize) -> Self {
        let left = COST.saturating_mul(u32::try_from(left).unwrap_or(u32::MAX));
        FirstSamples(self.0.min(left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_spare_time_earns_first_samples() {
        let (millis, large) = (Duration::from_millis, SMALL_FLEET + 1);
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
