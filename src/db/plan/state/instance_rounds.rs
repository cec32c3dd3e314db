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

use crate::plan::batch::{Deduplicated, StateChange, StateKey, Windows};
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

/// How many of a reporter's instances have a current reading from a round, and how many have that or a later one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StoredInstances {
    pub(crate) from_round: i64,
    pub(crate) since_round: i64,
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
/// the sequence numbers that have been received in each epoch, and `stored_instances` counts an incomplete round's rows.
pub(crate) fn update_rounds(
    reporter: &str,
    stored: &[InstanceRound],
    new: &[InstanceRound],
    windows: &Windows<'_>,
    stored_instances: impl Fn(&InstanceRound) -> StoredInstances,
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
            round.missing =
                count_missing(seen, stored_instances(&round), &round).min(round.missing);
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

/// If one reporter's changes include a whole round, confirms its instances, so that their rows are written only once.
pub(crate) fn confirm_whole_round(changes: &mut [(StateKey<'_>, StateChange<'_, '_>)]) {
    let newest_round = changes.iter().find_map(|(key, change)| {
        if key.meter != meters::INSTANCE_ROUND.name || !change.has_advanced {
            return None;
        }
        let (row, _) = change.shown?;
        parse_round(row)
    });
    let Some((_, round)) = newest_round else {
        return;
    };
    let first = ReadingOrder {
        seq: round.first_seq(),
        ..round.order
    };
    let listed: Vec<_> = changes
        .iter_mut()
        .filter(|(key, change)| {
            key.meter == meters::INSTANCE_STATE.name
                && change.has_advanced
                && (first..round.order).contains(&change.state.run.order)
        })
        .collect();
    if i64::try_from(listed.len()) == Ok(round.instances) {
        for (_, change) in listed {
            change.state.confirmed_at = Some(round.received_at);
        }
    }
}

impl InstanceRound {
    /// The sequence number of the round's first reading.
    pub(crate) fn first_seq(&self) -> i64 {
        self.order.seq - self.instances
    }

    pub(crate) fn is_complete(&self) -> bool {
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

/// Counts the round's instance readings that are not known to have updated their states.
///
/// A reading that a later one has replaced is known only by its sequence number. That number alone proves nothing,
/// because it is also recorded for a reading that was unchanged, or that entered only history. The instance's row would
/// then predate a complete round, and the instance would seem to have left.
fn count_missing(seen: &SeqSet, stored: StoredInstances, round: &InstanceRound) -> i64 {
    // Sequence numbers are never negative, so `unsigned_abs` only converts the type.
    let first_instance_seq = round.first_seq().unsigned_abs();
    let last_instance_seq = round.order.seq.unsigned_abs().saturating_sub(1);
    let arrived = seen.count_within(first_instance_seq, last_instance_seq);
    let arrived = i64::try_from(arrived).unwrap_or(i64::MAX);
    let updated = arrived.min(stored.since_round).max(stored.from_round);
    round.instances - updated.min(round.instances)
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

    /// Every instance has a reading from after the round.
    fn all_replaced(round: &InstanceRound) -> StoredInstances {
        StoredInstances {
            from_round: 0,
            since_round: round.instances,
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
        let settled = update_rounds("n", stored, new, &windows, all_replaced);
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
    fn a_reading_counts_only_if_it_has_updated_its_state() {
        let mut all_seen = SeqSet::default();
        for seq in 1..=3 {
            all_seen.insert(seq);
        }
        let missing = |seen: &SeqSet, from_round, since_round| {
            let stored = StoredInstances {
                from_round,
                since_round,
            };
            count_missing(seen, stored, &round(3, 2, 2))
        };
        assert_eq!(missing(&all_seen, 1, 1), 1);
        assert_eq!(missing(&all_seen, 1, 2), 0);
        assert_eq!(missing(&SeqSet::default(), 1, 2), 1);
        assert_eq!(missing(&SeqSet::default(), 2, 2), 0);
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
            assert_eq!(
                update_rounds("n", &[], &[new], &windows, all_replaced).completed,
                []
            );
        }
    }
}
