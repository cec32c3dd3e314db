//! Reduces writes by letting the unchanged states of a polling round share one row.
//!
//! A *state* is the newest reading of one meter and resource from one *observer*, the reporting host. A *round* is a
//! row of `ha_round` for a group of states that are polled together. [`plan_round`] decides what to write for a group.
//!
//! Most polls repeat the previous values. States that arrive together therefore share a row that
//! records when they were last seen, and a state's own row is written only when something else
//! changes. Readers use whichever of the two rows is newer.
//!
//! A state's *offset* (`place` in the code) is its reading's sequence number minus the round's base. It stays the same
//! from poll to poll, so the shared row needs only the new base. A *measurement* is a value such as a round-trip time,
//! which may differ in each poll. The shared row holds the new values of those too.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;
use ha_model::{meter_properties, meters};

use super::batch::{KnownState, ReceivePaths, RoundPlace};
use super::rows::{AgentReading, ReadingOrder};
use super::value_run::ValueRun;

/// A row of `ha_round`: the latest poll of a group of states that are reported together.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SharedRound {
    /// The epoch and base sequence number. A state's sequence number is the base plus its offset.
    pub(crate) first: ReadingOrder,
    /// When the poll was taken, by the observer's clock.
    pub(crate) observed_at: i64,
    /// When the poll was received, by the database's clock.
    pub(crate) received_at: i64,
    /// How long the readings remain valid, in microseconds.
    pub(crate) believed_for: i64,
    /// The number of polls so far.
    pub(crate) count: i64,
    /// The paths over which the poll was received.
    pub(crate) paths: ReceivePaths,
    /// The values of the measurements that changed, keyed by the state's offset in the round.
    pub(crate) volumes: BTreeMap<i64, f64>,
}

impl SharedRound {
    /// Applies this round to a state that was read from its own row. Returns None unless the round is newer than that
    /// row.
    pub(crate) fn apply_to(&self, row_state: &KnownState) -> Option<KnownState> {
        let position = row_state.place?;
        let order = self.order(position.place);
        if order <= row_state.run.order {
            return None;
        }
        let run = match self.volumes.get(&position.place) {
            // A measurement that changed has held its value only since this poll.
            Some(volume) => ValueRun {
                volume: *volume,
                since: self.received_at,
                began: order,
                rounds: 1,
                ..row_state.run
            },
            None => ValueRun {
                rounds: self.count - position.before,
                ..row_state.run
            },
        };
        Some(KnownState {
            run: ValueRun {
                order,
                received_at: self.received_at,
                ..run
            },
            paths: Arc::clone(&self.paths),
            ..row_state.clone()
        })
    }

    /// Returns whether this round's row can represent the state, so that the state's own row need not be written.
    /// `position` is the state's position in the previous poll. A changed measurement is stored in `volumes`.
    fn try_absorb(
        &mut self,
        state: &UpdatedState<'_>,
        before: &KnownState,
        position: RoundPlace,
    ) -> bool {
        let run = state.after.run;
        let is_unchanged = run.began == position.began
            && run.since == before.run.since
            && run.rounds == self.count - position.before;
        let is_measured = run.rounds == 1 && !meters::is_state(state.meter);
        if !is_unchanged && !is_measured {
            return false;
        }
        // The row has only one base sequence number, timeout and list of paths for all its states.
        let fits_round = run.order.seq == self.first.seq + position.place
            && state.reading.believed_for == self.believed_for
            && state.after.paths == self.paths;
        if !fits_round {
            return false;
        }
        let is_refresh_due =
            state.is_own_row_queried && needs_refresh(state.meter, before.run, run);
        let has_new_tags = state.after.tags != before.tags;
        if is_refresh_due || has_new_tags {
            return false;
        }
        if !is_unchanged {
            self.volumes.insert(position.place, run.volume);
        }
        true
    }

    /// The epoch and sequence number of the reading at an offset.
    pub(crate) fn order(&self, place: i64) -> ReadingOrder {
        ReadingOrder {
            seq: self.first.seq + place,
            ..self.first
        }
    }

    /// The position in this round of a state whose own row is being written.
    fn place(&self, round: i64, state: &KnownState) -> RoundPlace {
        RoundPlace {
            round,
            place: state.run.order.seq - self.first.seq,
            before: self.count - state.run.rounds,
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
    /// Whether the SQL queries that earlier releases documented read the state's own row directly. In the quiet layout
    /// they read a view that applies the round instead.
    pub(crate) is_own_row_queried: bool,
}

impl UpdatedState<'_> {
    /// The state's position before the batch, if it was in this round.
    fn place_in(&self, round: i64) -> Option<RoundPlace> {
        self.before?.place.filter(|place| place.round == round)
    }

    /// How many polls the state has had since `round` counted `stored_count`. None if its value is new.
    fn polls_since(&self, round: i64, stored_count: i64) -> Option<i64> {
        let before = self.before?.run;
        let after = self.after.run;
        if before.began != after.began {
            return None;
        }
        let counted = match self.place_in(round) {
            Some(place) => before.rounds.min(stored_count - place.before),
            None => before.rounds,
        };
        Some(after.rounds - counted)
    }
}

/// How a state of a polled group is stored.
#[derive(Debug)]
pub(crate) enum InRound {
    /// The round's row represents the state, so its own row needs only a new history sample recorded. Contains the
    /// updated state.
    Carried(KnownState),
    /// The state's own row must be written, with this position in the round.
    Placed(RoundPlace),
}

/// The writes for a group of states that were polled together.
#[derive(Debug)]
pub(crate) struct RoundWrite {
    /// The round's number.
    pub(crate) round: i64,
    /// The round's row, if it must be written.
    pub(crate) row: Option<SharedRound>,
    /// How each state is stored, in input order.
    pub(crate) states: Vec<InRound>,
}

/// The number of the round that holds an observer's heartbeat. Its row is written on every heartbeat, so liveness
/// checks can rely on it.
pub(crate) const HEARTBEAT_ROUND: i64 = 0;

/// The offset of a new round's first reading. It is large because later polls may add readings before the first, and
/// their offsets must not be negative. MariaDB cannot look up a JSON key that begins with a minus sign.
const FIRST_PLACE: i64 = 1_000_000;

/// The maximum distance between the sequence numbers of readings that share a row. An agent numbers a poll's readings
/// consecutively, but other senders could produce offsets that overflow their column.
const SPAN_MAX: i64 = 100_000;
/// The maximum sequence number in a shared row, which also prevents overflow.
const SEQ_MAX: i64 = i64::MAX / 2;

/// Whether states of this meter may share a round.
pub(crate) fn may_share(meter: &str) -> bool {
    !meter_properties::of(meter).is_unshared
}

/// [`may_share`] as an SQL condition on the column `meter`.
pub(crate) fn may_share_condition() -> String {
    let unshared = meter_properties::sql_list(|meter| meter.is_unshared);
    format!("meter NOT IN ({unshared})")
}

/// Whether readings with sequence numbers from `first` to `last` can share a row.
pub(crate) fn may_span(first: i64, last: i64) -> bool {
    last - first <= SPAN_MAX && last <= SEQ_MAX
}

/// Decides how to write a group of states that were polled together. Returns None if they cannot share a row.
/// `is_heartbeat` means that the group is only the heartbeat. `rounds` are the observer's rounds, `members` counts the
/// states in each, and `free` yields the numbers of unused rounds.
///
/// A round is reused only if all of its states are present, because its row applies to each of them. States that arrive
/// without the others move to a new round.
pub(crate) fn plan_round(
    group: &[UpdatedState<'_>],
    is_heartbeat: bool,
    rounds: &HashMap<i64, SharedRound>,
    members: &BTreeMap<i64, usize>,
    free: &mut impl Iterator<Item = i64>,
) -> Option<RoundWrite> {
    let earliest = group.iter().min_by_key(|state| state.reading.order)?;
    let last_seq = group.iter().map(|state| state.reading.order.seq).max()?;
    if !may_span(earliest.reading.order.seq, last_seq) {
        return None;
    }
    let round = if is_heartbeat {
        HEARTBEAT_ROUND
    } else if let Some((round, present)) = most_common_round(group)
        && members.get(&round) == Some(&present)
    {
        round
    } else {
        find_reusable_round(free, rounds, earliest.reading.order)?
    };
    let stored_count = rounds.get(&round).map_or(0, |stored| stored.count);
    let mut row = next_row(group, earliest, round, stored_count);

    // For each state, its previous content if the row can represent it.
    let mut carried: Vec<Option<&KnownState>> = Vec::with_capacity(group.len());
    for state in group {
        let is_absorbed = match (state.before, state.place_in(round)) {
            (Some(before), Some(place)) => row.try_absorb(state, before, place),
            _ => false,
        };
        carried.push(if is_absorbed { state.before } else { None });
    }
    let is_written = is_heartbeat || carried.iter().any(Option::is_some);
    if !is_written {
        // The positions below must refer to the count that stays in the database.
        row.count = stored_count;
    }
    let states = group.iter().zip(carried).map(|(state, before)| {
        match before.and_then(|before| row.apply_to(before)) {
            Some(shown) => InRound::Carried(KnownState {
                in_history: state.after.in_history,
                ..shown
            }),
            None => InRound::Placed(row.place(round, state.after)),
        }
    });
    Some(RoundWrite {
        round,
        states: states.collect(),
        row: is_written.then_some(row),
    })
}

/// Takes the number of an unused round from `free`. Such a round may still have a stale row, so its number is reused
/// only if that row is older than the reading `earliest`.
fn find_reusable_round(
    free: &mut impl Iterator<Item = i64>,
    rounds: &HashMap<i64, SharedRound>,
    earliest: ReadingOrder,
) -> Option<i64> {
    free.find(|round| {
        let stored = rounds.get(round);
        stored.is_none_or(|stored| stored.order(FIRST_PLACE) < earliest)
    })
}

/// Builds a round's row after the group's poll, without the changed measurements.
fn next_row(
    group: &[UpdatedState<'_>],
    earliest: &UpdatedState<'_>,
    round: i64,
    stored_count: i64,
) -> SharedRound {
    // A state that is already in the round keeps its offset, which fixes the base sequence number.
    let (anchor, offset) = group
        .iter()
        .find_map(|state| Some((state, state.place_in(round)?.place)))
        .unwrap_or((earliest, FIRST_PLACE));
    // A batch may hold several polls, or follow polls that only a watermark has counted.
    let new_polls = group
        .iter()
        .find_map(|state| state.polls_since(round, stored_count))
        .unwrap_or(1);
    let arrivals = group.iter().map(|state| state.after.run.received_at);
    SharedRound {
        first: ReadingOrder {
            seq: anchor.reading.order.seq - offset,
            ..anchor.reading.order
        },
        observed_at: anchor.reading.observed_at.unix_micros(),
        // Use the earliest arrival, so that no state appears fresher than it is.
        received_at: arrivals.min().unwrap_or(anchor.reading.received_at),
        believed_for: anchor.reading.believed_for,
        count: stored_count + new_polls,
        paths: Arc::clone(&anchor.after.paths),
        volumes: BTreeMap::new(),
    }
}

/// Whether an unchanged state's own row must be rewritten. The `present` query documented by release 0.1 reads
/// `storage_connectivity` from `ha_state` and ignores rows older than 15 s.
///
/// The row is therefore rewritten in every period of 10 s since the value began, and on every poll if polls are more
/// than 5 s apart.
fn needs_refresh(meter: &str, before: ValueRun, after: ValueRun) -> bool {
    const PERIOD_MICROS: i64 = 10_000_000;
    let period = |run: ValueRun| (run.received_at - run.since) / PERIOD_MICROS;
    let is_slow = after.received_at - before.received_at > PERIOD_MICROS / 2;
    meter == meters::STORAGE_CONNECTIVITY.name && (is_slow || period(before) != period(after))
}

/// The round to which most of these states belong, and how many of them do.
fn most_common_round(group: &[UpdatedState<'_>]) -> Option<(i64, usize)> {
    let mut votes: BTreeMap<i64, usize> = BTreeMap::new();
    for place in group.iter().filter_map(|state| state.before?.place) {
        *votes.entry(place.round).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, votes)| *votes)
}
