//! Tracks which instance polling rounds have been received completely.
//!
//! In each round, an agent sends one reading per instance, and then an `instance.round` reading with their number. For
//! example, if that reading has sequence number 10 and reports 3 instances, the round is complete once readings 7, 8
//! and 9 of the same epoch are stored. They may arrive in any order.
//!
//! Only a complete round shows that an instance that it does not list has left the host.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{as_count, meters};

use crate::plan::batch::{Deduplicated, Windows};
use crate::plan::rows::{ReadingOrder, Row};
use crate::plan::seq_set::SeqSet;

/// The maximum number of incomplete rounds kept per reporter. A reading that is still missing four rounds later was
/// lost on all paths. Once a round is dropped, it can no longer confirm when a deleted instance was last seen.
const INCOMPLETE_ROUNDS_MAX: usize = 4;

/// One instance polling round of a reporter.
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

/// A reporter's rounds after a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UpdatedRounds {
    /// The rounds that replace the stored ones: the newest complete round and the newest incomplete ones.
    pub(crate) to_store: Vec<InstanceRound>,
    /// The rounds that this batch completed.
    pub(crate) completed: Vec<InstanceRound>,
}

/// The reporters that have instance readings in the batch, each with its new rounds. A reporter without new rounds is
/// listed too, because its readings may complete a stored round.
pub(crate) fn by_reporter<'a>(
    deduplicated: &Deduplicated<'a>,
) -> BTreeMap<&'a str, Vec<InstanceRound>> {
    let mut by_reporter: BTreeMap<&str, Vec<InstanceRound>> = BTreeMap::new();
    for row in &deduplicated.new {
        let meter = row.received.meter.name.as_str();
        if meter == meters::INSTANCE_STATE.name
            && let Some(reading) = row.reading
        {
            by_reporter.entry(reading.reporter).or_default();
        }
        if meter == meters::INSTANCE_ROUND.name
            && let Some((reporter, round)) = parse_round(row)
        {
            let new_rounds = by_reporter.entry(reporter).or_default();
            // A reading that is stored only as history, such as a delayed one, must not add a round.
            let updates_current_state = row.live().is_some();
            if updates_current_state {
                new_rounds.push(round);
            }
        }
    }
    by_reporter
}

/// Merges a reporter's stored and new rounds, and determines which are complete and which to store. `windows` has
/// the sequence numbers that have been received in each epoch.
pub(crate) fn update_rounds(
    reporter: &str,
    stored: &[InstanceRound],
    new: &[InstanceRound],
    windows: &Windows<'_>,
) -> UpdatedRounds {
    let mut oldest_first: BTreeMap<ReadingOrder, InstanceRound> = BTreeMap::new();
    // A stored round is inserted last, so that it replaces a new copy and keeps its count of missing readings.
    for round in new.iter().chain(stored) {
        oldest_first.insert(round.order, *round);
    }

    let mut completed = Vec::new();
    let mut newest_complete = None;
    let mut incomplete = Vec::new();
    for mut round in oldest_first.into_values() {
        if !round.is_complete()
            && let Some(seen) = received_seqs(windows, reporter, round.order.epoch)
        {
            // Never raise the count: an earlier transaction may have counted readings that `seen` still lacks.
            round.missing = count_missing(seen, &round).min(round.missing);
            if round.is_complete() {
                completed.push(round);
            }
        }
        if round.is_complete() {
            newest_complete = Some(round);
        } else {
            incomplete.push(round);
        }
    }

    let oldest_to_drop = incomplete.len().saturating_sub(INCOMPLETE_ROUNDS_MAX);
    let mut to_store = incomplete.split_off(oldest_to_drop);
    to_store.extend(newest_complete);
    to_store.sort_unstable_by_key(|round| round.order);
    UpdatedRounds {
        to_store,
        completed,
    }
}

impl InstanceRound {
    /// The sequence number of the round's first reading.
    pub(crate) fn first_seq(&self) -> i64 {
        self.order.seq - self.instances
    }

    fn is_complete(&self) -> bool {
        self.missing == 0
    }
}

/// The sequence numbers received in an epoch. None if its record is not loaded, or was deleted because of its age.
fn received_seqs<'w>(
    windows: &'w Windows<'w>,
    reporter: &'w str,
    epoch: i64,
) -> Option<&'w SeqSet> {
    let window = windows.get(&(reporter, epoch))?.as_ref()?;
    Some(&window.seen)
}

/// Counts the round's instance readings that are not known to have arrived.
fn count_missing(seen: &SeqSet, round: &InstanceRound) -> i64 {
    // Sequence numbers are never negative, so `unsigned_abs` only converts the type.
    let first_instance_seq = round.first_seq().unsigned_abs();
    let last_instance_seq = round.order.seq.unsigned_abs().saturating_sub(1);
    let arrived = seen.count_within(first_instance_seq, last_instance_seq);
    let arrived = i64::try_from(arrived).unwrap_or(i64::MAX);
    round.instances - arrived.min(round.instances)
}

/// Parses an `instance.round` row into the round that it ends. Returns None if the row concerns another host or its
/// volume is not a valid count.
fn parse_round<'a>(row: &Row<'a>) -> Option<(&'a str, InstanceRound)> {
    let reading = row.reading?;
    let instances = i64::from(as_count(reading.volume)?);
    let is_about_reporter = row.received.resource_id == reading.reporter;
    // The instances' readings precede this one, so there cannot be more of them than its sequence number.
    let is_count_possible = instances <= reading.order.seq;
    if !is_about_reporter || !is_count_possible {
        return None;
    }
    let round = InstanceRound {
        order: reading.order,
        instances,
        missing: instances,
        received_at: reading.received_at,
    };
    Some((reading.reporter, round))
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
        let settled = update_rounds("n", stored, new, &windows);
        (seqs(&settled.to_store), seqs(&settled.completed))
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
            assert_eq!(update_rounds("n", &[], &[new], &windows).completed, []);
        }
    }
}
