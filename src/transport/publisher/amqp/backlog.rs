//! The backlog of undelivered polling rounds, kept or dropped according to the publisher URL's `policy`.
//!
//! Readings sent from the backlog become history only, never current state.
//!
//! The publisher adds a round with [`Backlog::put`]. To retry, it gets copies from [`Backlog::peek`], publishes them,
//! and only then removes them with [`Backlog::sent`]. [`Memory`] is one implementation, and the disk spool the other.
//!
//! Pure: no I/O and no clock.

use std::collections::VecDeque;
use std::time::Instant;

use crate::publisher::queue::Batch;

/// A round that couldn't be delivered.
#[derive(Debug, Clone)]
pub struct Undelivered {
    /// The round's readings.
    pub batch: Batch,
    /// The number of delivery attempts so far.
    pub tries: u32,
}

/// Rounds waiting to be retried, oldest first. No method may block on disk I/O. A disk-backed implementation must read
/// on a separate thread, and return only the rounds that have already been read. It needs `now` to notice that this
/// thread hangs.
pub trait Backlog: Send {
    /// Appends a round. Returns the number of readings dropped. These come from the oldest rounds, to make room, or
    /// from the new round if it cannot be kept.
    fn put(&mut self, round: Undelivered, now: Instant) -> usize;

    /// Returns up to `most` of the oldest rounds without removing them, each with its round number. Round numbers
    /// increase. Fewer rounds may be returned if the rest are not available immediately; the caller polls again soon.
    fn peek(&mut self, most: usize, now: Instant) -> Vec<(u64, Undelivered)>;

    /// Removes all rounds up to and including this round number. The caller has either delivered them or appended them
    /// to the backlog again.
    fn sent(&mut self, number: u64);

    /// Counts another failed connection attempt. Returns the number of readings dropped for reaching the retry limit.
    fn tried(&mut self) -> usize;

    /// The number of rounds in the backlog.
    fn len(&self) -> usize;

    /// Whether the backlog is empty.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the backlog is persistent, so that shutdown need not wait for its delivery.
    fn is_kept(&self) -> bool {
        false
    }

    /// Closes the backlog at shutdown. Returns the number of readings lost as a result.
    fn close(&mut self) -> usize;
}

/// A bounded in-memory backlog that drops the oldest rounds first.
#[derive(Debug)]
pub(crate) struct Memory {
    /// The rounds with their numbers, oldest first.
    rounds: VecDeque<(u64, Undelivered)>,
    /// The number assigned to the newest round.
    last_number: u64,
    /// Maximum number of rounds.
    rounds_max: usize,
    /// Maximum number of delivery attempts per round, or `None` for no limit.
    tries_max: Option<u32>,
}

impl Memory {
    /// Creates a backlog of at most `rounds_max` rounds, each kept for `tries_max` attempts (`None`: unlimited).
    pub(crate) fn new(rounds_max: usize, tries_max: Option<u32>) -> Self {
        Memory {
            rounds: VecDeque::new(),
            last_number: 0,
            rounds_max,
            tries_max,
        }
    }

    /// Drops rounds that exceed the retry limit or the capacity. Returns the number of readings dropped.
    fn enforce_limits(&mut self) -> usize {
        let out_of_tries = self.drop_rounds_out_of_tries();
        let surplus_rounds = self.rounds.len().saturating_sub(self.rounds_max);
        let over_capacity = count_readings(self.rounds.drain(..surplus_rounds));
        out_of_tries + over_capacity
    }

    /// Drops the rounds that have reached the retry limit. Returns the number of readings dropped.
    fn drop_rounds_out_of_tries(&mut self) -> usize {
        let Some(tries_max) = self.tries_max else {
            return 0;
        };
        let mut dropped = 0;
        self.rounds.retain(|(_, round)| {
            let may_retry = round.tries < tries_max;
            if !may_retry {
                dropped += round.batch.len();
            }
            may_retry
        });
        dropped
    }
}

impl Backlog for Memory {
    fn put(&mut self, round: Undelivered, _now: Instant) -> usize {
        self.last_number += 1;
        self.rounds.push_back((self.last_number, round));
        self.enforce_limits()
    }

    fn peek(&mut self, most: usize, _now: Instant) -> Vec<(u64, Undelivered)> {
        self.rounds.iter().take(most).cloned().collect()
    }

    fn sent(&mut self, number: u64) {
        self.rounds
            .retain(|(round_number, _)| *round_number > number);
    }

    fn tried(&mut self) -> usize {
        for (_, round) in &mut self.rounds {
            round.tries = round.tries.saturating_add(1);
        }
        self.enforce_limits()
    }

    fn len(&self) -> usize {
        self.rounds.len()
    }

    fn close(&mut self) -> usize {
        count_readings(self.rounds.drain(..))
    }
}

fn count_readings(rounds: impl Iterator<Item = (u64, Undelivered)>) -> usize {
    rounds.map(|(_, round)| round.batch.len()).sum()
}

#[cfg(test)]
mod tests {
    use ha_model::{Identity, Metadata, Reading, Sample, UtcTime, Volume, meters};
    use ha_support::clock;
    use proptest::prelude::*;

    use super::*;

    fn round(seq: u64, readings: usize) -> Undelivered {
        let reading = Reading {
            identity: Identity {
                reporter: "n".into(),
                epoch: 1,
                seq,
            },
            message_id: String::new(),
            sample: Sample {
                meter: meters::HEARTBEAT,
                volume: Volume::Int(0),
                resource_id: "n".into(),
                user_id: None,
                project_id: None,
                timestamp: UtcTime::from_unix_micros(0),
                metadata: Metadata::new(),
            },
        };
        Undelivered {
            batch: vec![reading; readings].into(),
            tries: 0,
        }
    }

    fn seqs(rounds: &[(u64, Undelivered)]) -> Vec<u64> {
        rounds
            .iter()
            .map(|(_, round)| round.batch[0].identity.seq)
            .collect()
    }

    #[derive(Debug, Clone)]
    enum Step {
        Put(usize),
        Send { peek: usize, sent: usize },
        Try,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (1usize..4).prop_map(Step::Put),
            3 => (0usize..6, 0usize..6).prop_map(|(peek, sent)| Step::Send { peek, sent }),
            1 => Just(Step::Try),
        ]
    }

    proptest! {
        #[test]
        fn backlog_is_bounded_keeps_order_and_counts_every_loss(
            steps in prop::collection::vec(step(), 0..60),
            rounds_max in 0usize..6,
            tries_max in prop::option::of(1u32..4),
        ) {
            let now = clock::now();
            let mut memory = Memory::new(rounds_max, tries_max);
            let mut given = 0;
            let mut lost = 0;
            let mut sent = 0;
            let mut last = None;
            for (seq, step) in (0u64..).zip(steps) {
                match step {
                    Step::Put(readings) => {
                        given += readings;
                        lost += memory.put(round(seq, readings), now);
                    }
                    Step::Send { peek, sent: count } => {
                        let seen = memory.peek(peek, now);
                        prop_assert_eq!(seen.len(), peek.min(memory.len()));
                        for (number, round) in seen.iter().take(count) {
                            let seq = round.batch[0].identity.seq;
                            prop_assert!(last.is_none_or(|last| last < seq), "{:?} {}", last, seq);
                            last = Some(seq);
                            sent += round.batch.len();
                            memory.sent(*number);
                        }
                    }
                    Step::Try => lost += memory.tried(),
                }
                prop_assert!(memory.len() <= rounds_max);
            }
            let left = memory.close();
            prop_assert_eq!(given, sent + lost + left);
        }
    }

    #[test]
    fn rounds_are_dropped_at_the_retry_limit_and_oldest_first_when_full() {
        let now = clock::now();
        let mut memory = Memory::new(2, Some(2));
        assert_eq!(memory.put(round(1, 3), now), 0);
        assert_eq!(memory.tried(), 0);
        assert_eq!(memory.put(round(2, 1), now), 0);
        assert_eq!(memory.tried(), 3, "the first one has been tried twice");
        assert_eq!(
            (memory.put(round(3, 1), now), memory.put(round(4, 1), now)),
            (0, 1)
        );
        assert_eq!(seqs(&memory.peek(9, now)), [3, 4]);
        let tried = Undelivered {
            tries: 2,
            ..round(5, 2)
        };
        assert_eq!(memory.put(tried, now), 2);
        assert_eq!(
            Memory::new(0, None).put(round(1, 2), now),
            2,
            "a backlog without capacity drops every round"
        );
    }
}
