//! Reduces writes by letting the states that are polled together share one row.
//!
//! Each state has its own row in `ha_state_stored`. Most polls repeat the previous values. Instead of rewriting each
//! state's row, the collector then updates one shared row in `ha_round`, called a *round*. Readers use whichever of the
//! two rows is newer.
//!
//! For example, one poll yields the sequence numbers 10, 11 and 12, and the next one 13, 14 and 15. Each state keeps
//! the same *offset* from the round's base sequence number, so the second poll only has to add 3 to the base.
//!
//! [`plan_round`] decides which rows a poll must write.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;
use ha_model::meters;

use super::batch::{KnownState, ReceivePaths, RoundPosition};
use super::rows::{AgentReading, ReadingOrder};

/// A row of `ha_round`: the latest poll of a group of states that are reported together.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SharedRound {
    /// The epoch and base sequence number. A state's sequence number is the base plus its offset.
    pub(crate) base: ReadingOrder,
    /// When the poll was taken, by the host's clock.
    pub(crate) observed_at: i64,
    /// When the poll was received, by the database's clock.
    pub(crate) received_at: i64,
    /// How long the readings remain valid.
    pub(crate) timeout_micros: i64,
    /// The number of polls so far.
    pub(crate) poll_count: i64,
    /// The paths over which the poll was received.
    pub(crate) paths: ReceivePaths,
    /// The values of the measurements that changed, such as round-trip times, keyed by the state's offset.
    pub(crate) volumes: BTreeMap<i64, f64>,
}

/// Whether a round's row can stand in for a state's new reading.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fit {
    /// It can, because the value is the same as in the state's own row.
    SameValue,
    /// It can, if the new value is added to its `volumes` at this offset.
    NewMeasurement { offset: i64 },
    /// It cannot, so the state's own row must be written.
    NeedsOwnRow,
}

impl SharedRound {
    /// Applies this round to a state that was read from its own row. Returns None unless the round is newer than that
    /// row.
    pub(crate) fn apply_to(&self, row_state: &KnownState) -> Option<KnownState> {
        let position = row_state.round_position?;
        let order = self.order_at(position.offset);
        if order <= row_state.run.order {
            return None;
        }
        let mut state = row_state.clone();
        state.paths = Arc::clone(&self.paths);
        state.run.order = order;
        state.run.received_at = self.received_at;
        // The first poll of each period becomes a sample, so this poll's period has one.
        if let Some(sample) = &mut state.in_history {
            sample.at = sample.at.max(self.observed_at);
        }
        if let Some(new_volume) = self.volumes.get(&position.offset) {
            // A measurement that changed has held its value only since this poll.
            state.run.volume = *new_volume;
            state.run.since = self.received_at;
            state.run.began = order;
            state.run.rounds = 1;
        } else {
            state.run.rounds = self.polls_with_same_value(position);
        }
        Some(state)
    }

    /// Checks whether this row can represent the updated state. `round` is this round's number.
    fn fit(&self, round: i64, state: &UpdatedState<'_>) -> Fit {
        let (Some(before), Some(position)) = (state.before, state.position_in(round)) else {
            // The state is new to this round, and its own row must record its position.
            return Fit::NeedsOwnRow;
        };
        let run = state.after.run;

        // The row has only one base sequence number, timeout and list of paths for all its states.
        let matches_shared_columns = run.order.seq == self.base.seq + position.offset
            && state.reading.timeout_micros == self.timeout_micros
            && state.after.paths == self.paths;
        // The metadata and the authentication method are stored only in the state's own row.
        let has_new_tags = state.after.tags != before.tags;
        if !matches_shared_columns || has_new_tags {
            return Fit::NeedsOwnRow;
        }

        let has_same_start = run.began == position.began && run.since == before.run.since;
        if has_same_start && run.rounds == self.polls_with_same_value(position) {
            return Fit::SameValue;
        }
        let is_new_value = run.rounds == 1;
        let is_measurement = !meters::is_state(state.meter);
        if is_new_value && is_measurement {
            return Fit::NewMeasurement {
                offset: position.offset,
            };
        }
        Fit::NeedsOwnRow
    }

    /// The epoch and sequence number of the reading at an offset.
    pub(crate) fn order_at(&self, offset: i64) -> ReadingOrder {
        ReadingOrder {
            seq: self.base.seq + offset,
            ..self.base
        }
    }

    /// The number of polls since the state at this position took its value.
    fn polls_with_same_value(&self, position: RoundPosition) -> i64 {
        self.poll_count - position.polls_before_value
    }

    /// The position to record in a state's own row. `round` is this round's number.
    fn position_of(&self, round: i64, state: &KnownState) -> RoundPosition {
        RoundPosition {
            round,
            offset: state.run.order.seq - self.base.seq,
            polls_before_value: self.poll_count - state.run.rounds,
            began: state.run.began,
        }
    }
}

/// A state that a batch updates, as one of a group of states that were polled together.
#[derive(Debug)]
pub(crate) struct UpdatedState<'s> {
    /// The state before the batch.
    pub(crate) before: Option<&'s KnownState>,
    /// The state after the batch.
    pub(crate) after: &'s KnownState,
    /// The new reading.
    pub(crate) reading: AgentReading<'s>,
    /// The meter's name.
    pub(crate) meter: &'s str,
}

impl UpdatedState<'_> {
    /// The state's position before the batch, if it was in this round.
    fn position_in(&self, round: i64) -> Option<RoundPosition> {
        let position = self.before?.round_position?;
        (position.round == round).then_some(position)
    }

    /// How many of the state's polls the round's stored row has not counted yet. None if the state or its value is new,
    /// because its own count has then restarted.
    fn uncounted_polls(&self, round: i64, stored_poll_count: i64) -> Option<i64> {
        let before = self.before?.run;
        let after = self.after.run;
        if before.began != after.began {
            return None;
        }
        let mut counted = before.rounds;
        if let Some(position) = self.position_in(round) {
            let counted_by_round = stored_poll_count - position.polls_before_value;
            counted = counted.min(counted_by_round);
        }
        Some(after.rounds - counted)
    }
}

/// Which row records a state's new reading.
#[derive(Debug)]
pub(crate) enum StoredIn {
    /// The round's row, so the state's own row need not be rewritten. Contains the updated state.
    SharedRow(KnownState),
    /// The state's own row, which must be written with this position in the round.
    OwnRow(RoundPosition),
}

/// The writes for a group of states that were polled together.
#[derive(Debug)]
pub(crate) struct RoundWrite {
    /// The round's number.
    pub(crate) round: i64,
    /// The round's row, if it must be written.
    pub(crate) row: Option<SharedRound>,
    /// How each state is stored, in input order.
    pub(crate) states: Vec<StoredIn>,
}

/// The number of the round that holds a host's heartbeat. Its row is written on every heartbeat, so liveness
/// checks can rely on it.
pub(crate) const HEARTBEAT_ROUND: i64 = 0;

/// The offset of a new round's first reading. It is large because later polls may add readings before the first, and
/// their offsets must not be negative. MariaDB cannot look up a JSON key that begins with a minus sign.
const FIRST_OFFSET: i64 = 1_000_000;

/// The maximum distance between the sequence numbers of readings that share a row. An agent numbers a poll's readings
/// consecutively, but other senders could produce offsets that overflow their column.
const SPAN_MAX: i64 = 100_000;
/// The maximum sequence number in a shared row, which also prevents overflow.
const SEQ_MAX: i64 = i64::MAX / 2;

/// Whether states of this meter may share a round.
pub(crate) fn may_share(meter: &str) -> bool {
    !meters::properties(meter).is_unshared
}

/// [`may_share`] as an SQL condition on the column `meter`.
pub(crate) fn may_share_condition() -> String {
    let unshared = meters::sql_list(|meter| meter.is_unshared);
    format!("meter NOT IN ({unshared})")
}

/// Decides how to write a group of states that were polled together. Returns None if they cannot share a row.
///
/// `is_heartbeat` means that the group is only the heartbeat. `rounds` are the host's stored rounds by number,
/// `member_counts` has the number of states in each, and `unused_rounds` yields the numbers that no state refers to.
pub(crate) fn plan_round(
    group: &[UpdatedState<'_>],
    is_heartbeat: bool,
    rounds: &HashMap<i64, SharedRound>,
    member_counts: &BTreeMap<i64, usize>,
    unused_rounds: &mut impl Iterator<Item = i64>,
) -> Option<RoundWrite> {
    let earliest = group.iter().min_by_key(|state| state.reading.order)?;
    let last_seq = group.iter().map(|state| state.reading.order.seq).max()?;
    if last_seq - earliest.reading.order.seq > SPAN_MAX || last_seq > SEQ_MAX {
        return None;
    }

    let round = if is_heartbeat {
        HEARTBEAT_ROUND
    } else if let Some(round) = round_to_continue(group, member_counts) {
        round
    } else {
        take_unused_round(unused_rounds, rounds, earliest.reading.order)?
    };
    let stored_poll_count = rounds.get(&round).map_or(0, |stored| stored.poll_count);
    let mut row = next_row(group, earliest, round, stored_poll_count);

    let mut fits = Vec::with_capacity(group.len());
    for state in group {
        let fit = row.fit(round, state);
        if let Fit::NewMeasurement { offset } = fit {
            row.volumes.insert(offset, state.after.run.volume);
        }
        fits.push(fit);
    }
    let is_row_needed = is_heartbeat || fits.iter().any(|fit| *fit != Fit::NeedsOwnRow);
    if !is_row_needed {
        // The row is not written, so the positions below must refer to the count that stays in the database.
        row.poll_count = stored_poll_count;
    }

    let mut states = Vec::with_capacity(group.len());
    for (state, fit) in group.iter().zip(fits) {
        if fit != Fit::NeedsOwnRow
            && let Some(before) = state.before
            && let Some(mut updated) = row.apply_to(before)
        {
            updated.in_history = state.after.in_history;
            states.push(StoredIn::SharedRow(updated));
        } else {
            states.push(StoredIn::OwnRow(row.position_of(round, state.after)));
        }
    }
    Some(RoundWrite {
        round,
        states,
        row: is_row_needed.then_some(row),
    })
}

/// The round to which most of these states already belong, provided that all of its states are in the group. Otherwise
/// updating its row would also refresh states that have not arrived.
fn round_to_continue(
    group: &[UpdatedState<'_>],
    member_counts: &BTreeMap<i64, usize>,
) -> Option<i64> {
    let mut arrived_by_round: BTreeMap<i64, usize> = BTreeMap::new();
    for position in group
        .iter()
        .filter_map(|state| state.before?.round_position)
    {
        *arrived_by_round.entry(position.round).or_default() += 1;
    }
    let (round, arrived) = arrived_by_round
        .into_iter()
        .max_by_key(|(_, arrived)| *arrived)?;
    let have_all_arrived = member_counts.get(&round) == Some(&arrived);
    have_all_arrived.then_some(round)
}

/// Takes the number of an unused round. Such a round may still have a stale row, so its number is reused only if that
/// row is older than the reading `earliest`.
fn take_unused_round(
    unused_rounds: &mut impl Iterator<Item = i64>,
    rounds: &HashMap<i64, SharedRound>,
    earliest: ReadingOrder,
) -> Option<i64> {
    unused_rounds.find(|round| {
        let stored = rounds.get(round);
        stored.is_none_or(|stored| stored.order_at(FIRST_OFFSET) < earliest)
    })
}

/// Builds a round's row after the group's poll, without the changed measurements.
fn next_row(
    group: &[UpdatedState<'_>],
    earliest: &UpdatedState<'_>,
    round: i64,
    stored_poll_count: i64,
) -> SharedRound {
    // One state supplies the shared columns. Prefer one that is already in the round, so that it keeps its offset.
    let mut reference = earliest;
    let mut reference_offset = FIRST_OFFSET;
    for state in group {
        if let Some(position) = state.position_in(round) {
            reference = state;
            reference_offset = position.offset;
            break;
        }
    }
    // This is usually 1. But a batch may hold several polls, or follow unchanged polls that were not written.
    let new_polls = group
        .iter()
        .find_map(|state| state.uncounted_polls(round, stored_poll_count))
        .unwrap_or(1);
    let arrivals = group.iter().map(|state| state.after.run.received_at);
    SharedRound {
        base: ReadingOrder {
            seq: reference.reading.order.seq - reference_offset,
            ..reference.reading.order
        },
        observed_at: reference.reading.observed_at.unix_micros(),
        // Use the earliest arrival, so that no state appears fresher than it is.
        received_at: arrivals.min().unwrap_or(reference.reading.received_at),
        timeout_micros: reference.reading.timeout_micros,
        poll_count: stored_poll_count + new_polls,
        paths: Arc::clone(&reference.after.paths),
        volumes: BTreeMap::new(),
    }
}
