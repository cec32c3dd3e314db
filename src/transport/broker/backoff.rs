//! Exponential backoff with jitter for reconnecting to RabbitMQ.
//!
//! Pure: no I/O and no clock.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::time::Duration;

/// The initial delay. It doubles after each failure, up to the maximum.
const INITIAL_DELAY: Duration = Duration::from_millis(200);

/// Reconnection delays that grow with each failure. Each delay has random jitter, so that the hosts of a fleet don't
/// all reconnect at once to a broker that has just started.
#[derive(Debug)]
pub struct Backoff {
    /// The maximum delay.
    max_delay: Duration,
    /// The next delay, before jitter is applied.
    next_step: Duration,
    /// The source of the jitter.
    random: RandomState,
    /// The number of delays returned so far. It is hashed to get a different jitter each time.
    delay_count: u64,
}

impl Backoff {
    /// Creates a backoff with this maximum delay. The maximum limits how long it takes to notice that a broker has
    /// recovered.
    pub fn up_to(longest: Duration) -> Self {
        Backoff {
            max_delay: longest,
            next_step: INITIAL_DELAY,
            random: RandomState::new(),
            delay_count: 0,
        }
    }

    /// Returns the delay after another failure: a random value between half and all of the current step.
    pub fn pause(&mut self) -> Duration {
        let step = self.next_step;
        self.next_step = (step * 2).min(self.max_delay);
        self.delay_count += 1;
        // The hasher has random keys, so hashing a counter yields jitter without a random number generator.
        let permille = u32::try_from(self.random.hash_one(self.delay_count) % 1000).unwrap_or(0);
        let half = step / 2;
        half + half * permille / 1000
    }

    /// Resets the delay to its initial value after a success.
    pub fn worked(&mut self) {
        self.next_step = INITIAL_DELAY;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_with_at_most_half_jitter() {
        for longest in [5, 10].map(Duration::from_secs) {
            let mut backoff = Backoff::up_to(longest);
            let mut step = INITIAL_DELAY;
            for _ in 0..100 {
                let pause = backoff.pause();
                assert!((step / 2..=step).contains(&pause), "{pause:?} of {step:?}");
                step = (step * 2).min(longest);
            }
            assert_eq!(step, longest);
            backoff.worked();
            assert!(backoff.pause() <= INITIAL_DELAY);
        }
    }
}
