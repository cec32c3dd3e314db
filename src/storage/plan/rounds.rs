//! Reduces writes by letting the unchanged states of a polling round share one row.
//!
//! Most polls repeat the previous values. States that arrive together therefore share a row that
//! records when they were last seen, and a state's own row is written only when something else
//! changes. Readers use whichever of the two rows is newer.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;

use super::batch::{KnownState, ReceivePaths, RoundPlace};
use super::rows::{AgentReading, ReadingOrder};
use super::value_run::ValueRun;
use crate::model::{Meter, meters};

/// How a round came last, and thereby each of its states.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SharedRound {
    /// What a place is added to: the order of the reading there.
    pub(crate) first: ReadingOrder,
    /// When it was seen, by the observer's clock.
    pub(crate) observed_at: i64,
    /// The same by the database's clock.
    pub(crate) received_at: i64,
    /// For how long it is believed, in microseconds.
    pub(crate) believed_for: i64,
    /// How often it has come.
    pub(crate) count: i64,
    /// The paths by which it was heard.
    pub(crate) paths: ReceivePaths,
    /// What was measured, by place.
    pub(crate) volumes: BTreeMap<i64, f64>,
}

impl SharedRound {
    /// The state as this round shows it, where its own row is older.
    pub(crate) fn shows(&self, own: &KnownState) -> Option<KnownState> {
        let at = own.place?;
        let order = self.order(at.place);
        let run = match self.volumes.get(&at.place) {
            Some(volume) => ValueRun {
                volume: *volume,
                since: self.received_at,
                began: order,
                rounds: 1,
                ..own.run
            },
            None => ValueRun {
                rounds: self.count - at.before,
                ..own.run
            },
        };
        (order > own.run.order).then(|| KnownState {
            run: ValueRun {
                order,
                received_at: self.received_at,
                ..run
            },
            paths: Arc::clone(&self.paths),
            ..own.clone()
        })
    }

    /// Whether this row does for a state that stood there in the round before. If it was measured anew, its volume goes into
    /// the row.
    fn takes(&mut self, state: &Moved<'_>, before: &KnownState, at: RoundPlace) -> bool {
        let run = state.after.run;
        let goes_on = run.began == at.began
            && run.since == before.run.since
            && run.rounds == self.count - at.before;
        let is_measured = run.rounds == 1 && !meters::is_state(state.meter);
        let does = (goes_on || is_measured)
            && run.order.seq == self.first.seq + at.place
            && state.ours.believed_for == self.believed_for
            && state.after.paths == self.paths
            && !needs_refresh(state.meter, before.run, run)
            && state.after.tags == before.tags
            && state.after.in_history == before.in_history;
        if does && !goes_on {
            self.volumes.insert(at.place, run.volume);
        }
        does
    }

    /// The reading at a place.
    pub(crate) fn order(&self, place: i64) -> ReadingOrder {
        ReadingOrder {
            seq: self.first.seq + place,
            ..self.first
        }
    }

    /// The place of a state that came with this round and has a row of its own.
    fn place(&self, round: i64, state: &KnownState) -> RoundPlace {
        RoundPlace {
            round,
            place: state.run.order.seq - self.first.seq,
            before: self.count - state.run.rounds,
            began: state.run.began,
        }
    }
}

/// A state that a batch moves, by a reading that came together with others.
#[derive(Debug)]
pub(crate) struct Moved<'s> {
    /// What it was.
    pub(crate) before: Option<&'s KnownState>,
    /// What it is now.
    pub(crate) after: &'s KnownState,
    /// The reading.
    pub(crate) ours: AgentReading<'s>,
    /// What it is of.
    pub(crate) meter: &'s str,
}

/// What a round does for a state that came with it.
#[derive(Debug)]
pub(crate) enum InRound {
    /// Its row says all. The state is this from now on.
    Carried(KnownState),
    /// The state needs a row of its own, in which it has this place.
    Placed(RoundPlace),
}

/// How states that came together are written.
#[derive(Debug)]
pub(crate) struct RoundWrite {
    /// Which round it is.
    pub(crate) round: i64,
    /// Its row, if that does for some of them.
    pub(crate) row: Option<SharedRound>,
    /// What becomes of each, in their order.
    pub(crate) states: Vec<InRound>,
}

/// The round of an observer's heartbeat. Its row is written with each, so that whoever asks whether the observer lives
/// finds it there.
pub(crate) const BEAT: i64 = 0;

/// The place of the first reading of a new round. Those that come before it later on have lower ones, and none is below 0:
/// MariaDB finds no key in JSON that begins with a minus sign.
const FIRST_PLACE: i64 = 1_000_000;

/// How far apart the numbers of readings may be that share a row. An agent numbers what it sees in one look in a row; whoever
/// doesn't would make places that no column holds.
const SPAN_MAX: i64 = 100_000;
/// The highest of these numbers, for the same reason.
const SEQ_MAX: i64 = i64::MAX / 2;

/// Meters whose states stand in no round: their own rows say all, where everybody finds it. They come seldom and are most of a
/// fleet's states, so the writer doesn't remember them either, and looks them up when they come.
pub(crate) static ALONE: [Meter; 5] = [
    meters::INSTANCE_STATE,
    meters::INSTANCE_ROUND,
    meters::INSTANCE,
    meters::POWER_STATE,
    meters::POLLSTER_FAILED,
];

/// Whether the rows of rounds do for states of a meter.
pub(crate) fn may_share(meter: &str) -> bool {
    !ALONE.iter().any(|alone| alone.name == meter)
}

/// Whether readings with sequence numbers from `first` to `last` can share a row.
pub(crate) fn may_span(first: i64, last: i64) -> bool {
    last - first <= SPAN_MAX && last <= SEQ_MAX
}

/// Decides how states that came together are written; `is_beat` says that it is the heartbeat alone. `rounds` are those of
/// their observer, `members` says how many states stand in each, and `free` are numbers of those in which none does.
/// None if they can't share a row.
///
/// A round comes again with all of its states or not at all, for its row speaks of each. Those that come without the others
/// go on as a round of their own.
pub(crate) fn write_round(
    came: &[Moved<'_>],
    is_beat: bool,
    rounds: &HashMap<i64, SharedRound>,
    members: &BTreeMap<i64, usize>,
    free: &mut impl Iterator<Item = i64>,
) -> Option<RoundWrite> {
    let some = came.iter().min_by_key(|state| state.ours.order)?;
    let last_seq = came.iter().map(|state| state.ours.order.seq).max()?;
    if !may_span(some.ours.order.seq, last_seq) {
        return None;
    }
    let whole = usual_round(came).filter(|(round, came)| members.get(round) == Some(came));
    let round = match (is_beat, whole) {
        (true, _) => BEAT,
        (false, Some((round, _))) => round,
        // What an unused one still says mustn't be newer than those that get their place in it.
        (false, None) => free.find(|round| {
            let held = rounds.get(round);
            held.is_none_or(|held| held.order(FIRST_PLACE) < some.ours.order)
        })?,
    };
    let place_of = |state: &Moved<'_>| state.before?.place.filter(|place| place.round == round);
    let mut standing = came
        .iter()
        .filter_map(|state| Some((state, place_of(state)?)));
    let (first, place) = standing
        .next()
        .map_or((some, FIRST_PLACE), |(state, at)| (state, at.place));
    // A batch may hold several rounds, as where the database is slow.
    let rounds_more = |state: &Moved<'_>| {
        let (before, after) = (state.before?.run, state.after.run);
        (before.began == after.began).then(|| after.rounds - before.rounds)
    };
    let more = came.iter().find_map(rounds_more).unwrap_or(1);
    let held_count = rounds.get(&round).map_or(0, |held| held.count);
    let received = came.iter().map(|state| state.after.run.received_at);
    let mut row = SharedRound {
        first: ReadingOrder {
            seq: first.ours.order.seq - place,
            ..first.ours.order
        },
        observed_at: first.ours.observed_at.unix_micros(),
        // None may look younger than it is.
        received_at: received.min().unwrap_or(first.ours.received_at),
        believed_for: first.ours.believed_for,
        count: held_count + more,
        paths: Arc::clone(&first.after.paths),
        volumes: BTreeMap::new(),
    };
    let carried = came.iter().map(|state| {
        let before = state.before?;
        row.takes(state, before, place_of(state)?).then_some(before)
    });
    let carried: Vec<Option<&KnownState>> = carried.collect();
    let is_written = is_beat || carried.iter().any(Option::is_some);
    if !is_written {
        row.count = held_count;
    }
    let states = came.iter().zip(carried).map(|(state, before)| {
        match before.and_then(|before| row.shows(before)) {
            Some(shown) => InRound::Carried(shown),
            None => InRound::Placed(row.place(round, state.after)),
        }
    });
    Some(RoundWrite {
        round,
        states: states.collect(),
        row: is_written.then_some(row),
    })
}

/// Whether an unchanged state's own row must be rewritten. The `present` query documented by release
/// 3bc7489 reads `storage_connectivity` from `ha_state` and ignores rows older than 15 s.
fn needs_refresh(meter: &str, before: ValueRun, after: ValueRun) -> bool {
    const PERIOD_MICROS: i64 = 10_000_000;
    let period = |run: ValueRun| (run.received_at - run.since) / PERIOD_MICROS;
    let is_slow = after.received_at - before.received_at > PERIOD_MICROS / 2;
    meter == meters::STORAGE_CONNECTIVITY.name && (is_slow || period(before) != period(after))
}

/// The round that most of these states stand in, and how many these are.
fn usual_round(came: &[Moved<'_>]) -> Option<(i64, usize)> {
    let mut votes: BTreeMap<i64, usize> = BTreeMap::new();
    for place in came.iter().filter_map(|state| state.before?.place) {
        *votes.entry(place.round).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, votes)| *votes)
}
