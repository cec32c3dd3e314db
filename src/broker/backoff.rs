//! Exponential backoff with jitter for reconnecting to RabbitMQ.
//!
//! Pure: no I/O and no clock.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::time::Duration;

/// The first pause; it doubles up to the longest.
const FIRST: Duration = Duration::from_millis(200);

/// Pauses that grow with each failure. A part of each is chance, so that a fleet doesn't come back all at
/// once to a broker that has just started.
#[derive(Debug)]
pub struct Backoff {
    longest: Duration,
    next: Duration,
    random: RandomState,
    tries: u64,
}

impl Backoff {
    /// Pauses up to this one: how late a broker that is back is noticed.
    pub fn up_to(longest: Duration) -> Self {
        Backoff {
            longest,
            next: FIRST,
            random: RandomState::new(),
            tries: 0,
        }
    }

    /// The pause after one more failure: of its length half is sure.
    pub fn pause(&mut self) -> Duration {
        let whole = self.next;
        self.next = (whole * 2).min(self.longest);
        self.tries += 1;
        let chance = self.random.hash_one(self.tries) % 1000;
        whole / 2 + whole / 2 * u32::try_from(chance).unwrap_or(0) / 1000
    }

    /// It worked: the next failure is a first one.
    pub fn worked(&mut self) {
        self.next = FIRST;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_the_limit_and_half_of_each_is_sure() {
        for longest in [5, 10].map(Duration::from_secs) {
            let mut backoff = Backoff::up_to(longest);
            let mut whole = FIRST;
            for _ in 0..100 {
                let pause = backoff.pause();
                assert!(
                    (whole / 2..=whole).contains(&pause),
                    "{pause:?} of {whole:?}"
                );
                whole = (whole * 2).min(longest);
            }
            assert_eq!(whole, longest);
            backoff.worked();
            assert!(backoff.pause() <= FIRST);
        }
    }
}
