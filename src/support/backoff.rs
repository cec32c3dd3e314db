//! Pauses that double with each consecutive failure.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};

/// The pauses between the attempts of one task.
#[derive(Debug)]
pub struct Backoff {
    builder: ExponentialBuilder,
    pauses: ExponentialBackoff,
    failures: u32,
}

impl Backoff {
    pub fn new(first: Duration, longest: Duration) -> Self {
        Backoff::from_builder(doubling(first, longest))
    }

    /// Pauses of up to 0.2 s at first. Each is shortened by up to half at random, so that a fleet does not reconnect at
    /// once to a server that has just started.
    pub fn for_reconnecting(longest: Duration) -> Self {
        // The jitter adds up to the whole pause.
        Backoff::from_builder(doubling(Duration::from_millis(100), longest / 2).with_jitter())
    }

    fn from_builder(builder: ExponentialBuilder) -> Self {
        Backoff {
            builder,
            pauses: builder.build(),
            failures: 0,
        }
    }

    /// Records a failure, and returns the pause before the next attempt.
    pub fn pause(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.pauses.next().unwrap_or_default()
    }

    /// The number of failures since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Records a success.
    pub fn worked(&mut self) {
        if self.failures > 0 {
            *self = Backoff::from_builder(self.builder);
        }
    }
}

fn doubling(first: Duration, longest: Duration) -> ExponentialBuilder {
    ExponentialBuilder::new()
        .with_min_delay(first)
        .with_max_delay(longest)
        .without_max_times()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_until_a_success() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.pause().as_secs()), [1, 2, 4, 5, 5]);
        backoff.worked();
        assert_eq!((backoff.pause().as_secs(), backoff.failures()), (1, 1));
    }

    #[test]
    fn reconnecting_takes_half_to_all_of_the_longest_pause() {
        let mut backoff = Backoff::for_reconnecting(Duration::from_secs(10));
        let pauses = [(); 100].map(|()| backoff.pause().as_secs_f64());
        assert!(pauses[0] < 0.21, "{pauses:?}");
        let is_in_range = |pause: &f64| (5.0..=10.0).contains(pause);
        assert!(pauses[6..].iter().all(is_in_range), "{pauses:?}");
        assert!(!pauses[6..].is_sorted());
    }
}
