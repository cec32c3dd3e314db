//! Tracks which instance polling rounds have been received completely.
//!
//! A round that found N instances and whose `instance.round` reading has sequence number R is
//! complete once readings R − N to R − 1 of the same agent run are stored, in any order.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::batch::{Sorted, Windows};
use super::rows::{ReadingOrder, Row};
use super::seq_set::SeqSet;
use crate::model::{as_count, meters};

/// How many rounds of one observer are kept that readings are missing of. What is missing after four
/// further rounds was lost on all paths; what is lost beyond is that an instance which is gone since
/// was last seen by such a round.
const ROUNDS_WAITING_MAX: usize = 4;

/// A round of an observer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InstanceRound {
    /// The place of its `instance.round`.
    pub(crate) order: ReadingOrder,
    /// How many instances it saw.
    pub(crate) instances: i64,
    /// How many of their readings have not arrived.
    pub(crate) missing: i64,
    /// When it was made, by the database's clock.
    pub(crate) received_at: i64,
}

/// What becomes of an observer's rounds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SettledRounds {
    /// Those that are kept: the newest complete one, and the newest ones that wait.
    pub(crate) kept: Vec<InstanceRound>,
    /// Those that this batch completed.
    pub(crate) completed: Vec<InstanceRound>,
}

/// The observers that the batch brings anything of that belongs to rounds, with the rounds that it
/// brings. What waited somewhere may complete a round that is known already and brings none.
pub(crate) fn by_observer<'a>(sorted: &Sorted<'a>) -> BTreeMap<&'a str, Vec<InstanceRound>> {
    let mut rounds: BTreeMap<&str, Vec<InstanceRound>> = BTreeMap::new();
    for row in &sorted.new {
        let meter = row.received.meter.name.as_str();
        if meter == meters::INSTANCE_ROUND.name {
            if let Some((observer, round)) = round_of(row) {
                let rounds = rounds.entry(observer).or_default();
                rounds.extend(row.live().map(|_| round));
            }
        } else if meter == meters::INSTANCE_STATE.name
            && let Some(ours) = row.ours
        {
            rounds.entry(ours.observer).or_default();
        }
    }
    rounds
}

/// Settles the rounds of one observer: those that are kept of it, and those that the batch brings.
pub(crate) fn settle(
    observer: &str,
    held: &[InstanceRound],
    new: &[InstanceRound],
    windows: &Windows<'_>,
) -> SettledRounds {
    let all = new.iter().chain(held).map(|round| (round.order, *round));
    let all: BTreeMap<ReadingOrder, InstanceRound> = all.collect();
    let mut settled = SettledRounds::default();
    let (mut complete, mut waiting) = (None, Vec::new());
    for mut round in all.into_values() {
        let window = windows.get(&(observer, round.order.epoch));
        if let Some(Some(window)) = window
            && round.missing > 0
        {
            // Another one may have known of readings that are not stored yet.
            round.missing = missing(&window.seen, &round).min(round.missing);
            settled
                .completed
                .extend((round.missing == 0).then_some(round));
        }
        match round.missing {
            0 => complete = Some(round),
            _ => waiting.push(round),
        }
    }
    let excess = waiting.len().saturating_sub(ROUNDS_WAITING_MAX);
    settled.kept = waiting.split_off(excess);
    settled.kept.extend(complete);
    settled.kept.sort_unstable_by_key(|round| round.order);
    settled
}

impl InstanceRound {
    /// The number of its first reading.
    pub(crate) fn first(&self) -> i64 {
        self.order.seq - self.instances
    }
}

/// How many of its readings were certainly not lost on their way, and are not there.
fn missing(seen: &SeqSet, round: &InstanceRound) -> i64 {
    let [first, end] = [round.first(), round.order.seq].map(i64::unsigned_abs);
    let there = seen.count_within(first, end.saturating_sub(1));
    round.instances
        - i64::try_from(there)
            .unwrap_or(i64::MAX)
            .min(round.instances)
}

/// The round that a row ends; None if it is about another host, or its volume can't be its count.
fn round_of<'a>(row: &Row<'a>) -> Option<(&'a str, InstanceRound)> {
    let ours = row.ours?;
    let instances = i64::from(as_count(ours.volume)?);
    let is_own = row.received.resource_id == ours.observer;
    (is_own && instances <= ours.order.seq).then_some((
        ours.observer,
        InstanceRound {
            order: ours.order,
            instances,
            missing: instances,
            received_at: ours.received_at,
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::plan::batch::EpochWindow;

    fn window(seen: SeqSet) -> Option<EpochWindow> {
        let retired_seq = 0;
        Some(EpochWindow { seen, retired_seq })
    }

    /// One that lacks so many readings.
    fn round(seq: i64, instances: i64, missing: i64) -> InstanceRound {
        let order = ReadingOrder { epoch: 7, seq };
        InstanceRound {
            order,
            instances,
            missing,
            received_at: seq,
        }
    }

    fn seqs(rounds: &[InstanceRound]) -> Vec<i64> {
        rounds.iter().map(|round| round.order.seq).collect()
    }

    fn settled(
        held: &[InstanceRound],
        new: &[InstanceRound],
        seen: &[u64],
    ) -> (Vec<i64>, Vec<i64>) {
        let mut set = SeqSet::default();
        for seq in seen {
            set.insert(*seq);
        }
        let windows = Windows::from_iter([(("n", 7), window(set))]);
        let settled = settle("n", held, new, &windows);
        (seqs(&settled.kept), seqs(&settled.completed))
    }

    #[test]
    fn the_table_of_rounds() {
        type Case<'a> = (
            &'a str,
            &'a [InstanceRound],
            &'a [InstanceRound],
            &'a [u64],
            [&'a [i64]; 2],
        );
        let waits = round(3, 2, 2);
        let done = round(3, 2, 0);
        let cases: [Case<'_>; 9] = [
            ("all are there", &[], &[waits], &[1, 2, 3], [&[3], &[3]]),
            ("one is missing", &[], &[waits], &[1, 3], [&[3], &[]]),
            ("it came later", &[waits], &[], &[1, 2, 3], [&[3], &[3]]),
            (
                "it is complete once",
                &[done],
                &[],
                &[1, 2, 3, 4],
                [&[3], &[]],
            ),
            ("none to see", &[], &[round(1, 0, 0)], &[1], [&[1], &[]]),
            (
                "a newer one takes its place",
                &[done],
                &[round(4, 0, 0)],
                &[1, 2, 3, 4],
                [&[4], &[]],
            ),
            (
                "an older one is completed after it",
                &[waits, round(6, 0, 0)],
                &[],
                &[1, 2, 3, 6],
                [&[6], &[3]],
            ),
            (
                "a newer one waits beside it",
                &[done],
                &[round(6, 2, 2)],
                &[1, 2, 3, 5, 6],
                [&[3, 6], &[]],
            ),
            (
                "more wait than are kept",
                &[
                    done,
                    round(6, 2, 2),
                    round(9, 2, 2),
                    round(12, 2, 2),
                    round(15, 2, 2),
                ],
                &[round(18, 2, 2)],
                &[1, 2, 3, 6, 9, 12, 15, 18],
                [&[3, 9, 12, 15, 18], &[]],
            ),
        ];
        for (case, held, new, seen, [kept, completed]) in cases {
            let expected = (kept.to_vec(), completed.to_vec());
            assert_eq!(settled(held, new, seen), expected, "{case}");
        }
    }

    #[test]
    fn what_a_closed_gap_swallowed_completes_nothing_and_neither_does_another_life() {
        let mut set = SeqSet::default();
        for seq in [1, 3, 5] {
            set.insert(seq);
        }
        set.close_gaps(0);
        let windows = Windows::from_iter([(("n", 7), window(set)), (("n", 8), None)]);
        let other_life = InstanceRound {
            order: ReadingOrder { epoch: 8, seq: 3 },
            ..round(3, 2, 2)
        };
        for new in [round(3, 2, 2), other_life] {
            assert_eq!(settle("n", &[], &[new], &windows).completed, []);
        }
    }
}
