//! Tracks which instance polling rounds have been received completely.
//!
//! A round ends with an `instance.round` reading. If that reading has sequence number R and reports N instances, the
//! round is complete once readings R − N to R − 1 of the same epoch are stored. They may arrive in any order.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{as_count, meters};

use crate::plan::batch::{Deduplicated, Windows};
use crate::plan::rows::{ReadingOrder, Row};
use crate::plan::seq_set::SeqSet;

/// The maximum number of incomplete rounds kept per observer. A reading that is still missing four rounds later was
/// lost on all paths. Once a round is dropped, it can no longer confirm when a deleted instance was last seen.
const ROUNDS_WAITING_MAX: usize = 4;

/// One instance polling round of an observer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InstanceRound {
    /// The epoch and sequence number of the round's `instance.round` reading.
    pub(crate) order: ReadingOrder,
    /// The number of instances that the round found.
    pub(crate) instances: i64,
    /// The number of instance readings that have not arrived.
    pub(crate) missing: i64,
    /// When the round was received, by the database's clock.
    pub(crate) received_at: i64,
}

/// An observer's rounds after a batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SettledRounds {
    /// The rounds to keep: the newest complete one and the newest incomplete ones.
    pub(crate) kept: Vec<InstanceRound>,
    /// The rounds that this batch completed.
    pub(crate) completed: Vec<InstanceRound>,
}

/// The observers that have instance readings in the batch, each with its new rounds. Delayed readings can complete a
/// known round but never add one.
pub(crate) fn by_observer<'a>(
    deduplicated: &Deduplicated<'a>,
) -> BTreeMap<&'a str, Vec<InstanceRound>> {
    let mut rounds: BTreeMap<&str, Vec<InstanceRound>> = BTreeMap::new();
    for row in &deduplicated.new {
        let meter = row.received.meter.name.as_str();
        if meter == meters::INSTANCE_ROUND.name {
            if let Some((observer, round)) = parse_round(row) {
                let rounds = rounds.entry(observer).or_default();
                if row.live().is_some() {
                    rounds.push(round);
                }
            }
        } else if meter == meters::INSTANCE_STATE.name
            && let Some(reading) = row.reading
        {
            rounds.entry(reading.observer).or_default();
        }
    }
    rounds
}

/// Merges an observer's stored and new rounds, and determines which are complete and which to keep.
pub(crate) fn settle(
    observer: &str,
    stored: &[InstanceRound],
    new: &[InstanceRound],
    windows: &Windows<'_>,
) -> SettledRounds {
    // A stored round replaces a new copy of it, and so keeps its count of missing readings.
    let all: BTreeMap<ReadingOrder, InstanceRound> = new
        .iter()
        .chain(stored)
        .map(|round| (round.order, *round))
        .collect();
    let mut settled = SettledRounds::default();
    let mut newest_complete = None;
    let mut waiting = Vec::new();
    for mut round in all.into_values() {
        let window = windows.get(&(observer, round.order.epoch));
        if let Some(Some(window)) = window
            && round.missing > 0
        {
            // An earlier transaction may have counted readings that are not marked as seen yet.
            round.missing = count_missing(&window.seen, &round).min(round.missing);
            if round.missing == 0 {
                settled.completed.push(round);
            }
        }
        if round.missing == 0 {
            newest_complete = Some(round);
        } else {
            waiting.push(round);
        }
    }
    let excess = waiting.len().saturating_sub(ROUNDS_WAITING_MAX);
    settled.kept = waiting.split_off(excess);
    settled.kept.extend(newest_complete);
    settled.kept.sort_unstable_by_key(|round| round.order);
    settled
}

impl InstanceRound {
    /// The sequence number of the round's first reading.
    pub(crate) fn first(&self) -> i64 {
        self.order.seq - self.instances
    }
}

/// Counts the round's instance readings that are not known to have arrived.
fn count_missing(seen: &SeqSet, round: &InstanceRound) -> i64 {
    let first = round.first().unsigned_abs();
    let last = round.order.seq.unsigned_abs().saturating_sub(1);
    let arrived = i64::try_from(seen.count_within(first, last)).unwrap_or(i64::MAX);
    round.instances - arrived.min(round.instances)
}

/// Parses an `instance.round` row into the round that it ends. Returns None if the row concerns another host or its
/// volume is not a valid count.
fn parse_round<'a>(row: &Row<'a>) -> Option<(&'a str, InstanceRound)> {
    let reading = row.reading?;
    let instances = i64::from(as_count(reading.volume)?);
    let is_about_observer = row.received.resource_id == reading.observer;
    if !is_about_observer || instances > reading.order.seq {
        return None;
    }
    let round = InstanceRound {
        order: reading.order,
        instances,
        missing: instances,
        received_at: reading.received_at,
    };
    Some((reading.observer, round))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::batch::EpochWindow;

    fn window(seen: SeqSet) -> Option<EpochWindow> {
        let retired_seq = 0;
        Some(EpochWindow { seen, retired_seq })
    }

    /// A round of which `missing` readings have not arrived.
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
        stored: &[InstanceRound],
        new: &[InstanceRound],
        seen: &[u64],
    ) -> (Vec<i64>, Vec<i64>) {
        let mut set = SeqSet::default();
        for seq in seen {
            set.insert(*seq);
        }
        let mut windows = Windows::default();
        windows.insert(("n", 7), window(set));
        let settled = settle("n", stored, new, &windows);
        (seqs(&settled.kept), seqs(&settled.completed))
    }

    #[test]
    fn rounds_complete_once_all_their_readings_arrive() {
        type Case<'a> = (
            &'a str,
            &'a [InstanceRound],
            &'a [InstanceRound],
            &'a [u64],
            [&'a [i64]; 2],
        );
        let incomplete = round(3, 2, 2);
        let done = round(3, 2, 0);
        let cases: [Case<'_>; 9] = [
            ("all arrived", &[], &[incomplete], &[1, 2, 3], [&[3], &[3]]),
            ("one is missing", &[], &[incomplete], &[1, 3], [&[3], &[]]),
            (
                "the missing reading arrives later",
                &[incomplete],
                &[],
                &[1, 2, 3],
                [&[3], &[3]],
            ),
            (
                "a round completes only once",
                &[done],
                &[],
                &[1, 2, 3, 4],
                [&[3], &[]],
            ),
            ("no instances", &[], &[round(1, 0, 0)], &[1], [&[1], &[]]),
            (
                "a newer round replaces it",
                &[done],
                &[round(4, 0, 0)],
                &[1, 2, 3, 4],
                [&[4], &[]],
            ),
            (
                "an older round completes after a newer one",
                &[incomplete, round(6, 0, 0)],
                &[],
                &[1, 2, 3, 6],
                [&[6], &[3]],
            ),
            (
                "a newer round is incomplete",
                &[done],
                &[round(6, 2, 2)],
                &[1, 2, 3, 5, 6],
                [&[3, 6], &[]],
            ),
            (
                "too many incomplete rounds",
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
        for (case, stored, new, seen, [kept, completed]) in cases {
            let expected = (kept.to_vec(), completed.to_vec());
            assert_eq!(settled(stored, new, seen), expected, "{case}");
        }
    }

    #[test]
    fn closed_gaps_and_readings_of_other_epochs_do_not_complete_a_round() {
        let mut set = SeqSet::default();
        for seq in [1, 3, 5] {
            set.insert(seq);
        }
        set.close_gaps(0);
        let mut windows = Windows::default();
        windows.insert(("n", 7), window(set));
        windows.insert(("n", 8), None);
        let other_epoch = InstanceRound {
            order: ReadingOrder { epoch: 8, seq: 3 },
            ..round(3, 2, 2)
        };
        for new in [round(3, 2, 2), other_epoch] {
            assert_eq!(settle("n", &[], &[new], &windows).completed, []);
        }
    }
}
