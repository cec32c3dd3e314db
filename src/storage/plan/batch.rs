//! Computes a batch's effect: which readings are new, and which states and paths they update.
//!
//! ```text
//! rows ── seen before? ──yes──► duplicate: only its path is recorded
//!           │ no
//!           ▼
//!         history ── current? ──no──► history only
//!           │ yes
//!           ▼
//!         newer than the state? ──no──► late: history only
//!                          │ yes
//!                          ▼
//!                        state ── value changed? ──yes──► change
//! ```
//!
//! Frequent meters are downsampled for history; see [`Downsampling`].
//!
//! Pure: no I/O and no clock.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};
use std::hash::Hash;
use std::sync::Arc;

use foldhash::HashMap;

use super::downsampling::{Downsampling, NewestSample};
use super::rows::{self, AgentReading, HeldBack, ReadingOrder, Row, RowRefusal};
use super::seq_set::{MAX_GAPS, SeqSet};
use super::value_run::ValueRun;
use crate::model::meters;

/// How many paths one reading, and one observer, are remembered by. A deployment has two or three
/// networks; what is lost beyond is the name of a further path.
pub(crate) const MAX_PATHS: usize = 16;

/// What is known of one epoch of an observer.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct EpochWindow {
    /// The numbers of the readings that were stored.
    pub(crate) seen: SeqSet,
    /// Up to which number they move no state again.
    pub(crate) retired_seq: i64,
}

/// An observer and one of its epochs.
pub(crate) type EpochKey<'a> = (&'a str, i64);

/// Windows by epoch; None where that has been forgotten.
pub(crate) type Windows<'a> = HashMap<EpochKey<'a>, Option<EpochWindow>>;

/// A batch sorted out: each row is in exactly one of the lists, in the batch's order.
#[derive(Debug, Default)]
pub(crate) struct Sorted<'a> {
    /// Not seen before.
    pub(crate) new: Vec<Row<'a>>,
    /// Seen before, in the database or earlier in the batch.
    pub(crate) duplicates: Vec<Row<'a>>,
    /// Of an epoch that has been forgotten.
    pub(crate) refused: Vec<(usize, RowRefusal)>,
}

/// Tells new rows from duplicates, and marks them as seen in `windows`. What an operator said shall move no state again
/// is held back.
///
/// An old sender's message is new if its id is in `fresh`, once; one without an id always is.
pub(crate) fn sort_out<'a>(
    rows: Vec<Row<'a>>,
    windows: &mut Windows<'a>,
    fresh: &mut HashSet<String>,
) -> Sorted<'a> {
    let mut sorted = Sorted::default();
    sorted.new.reserve(rows.len());
    for mut row in rows {
        let is_new = match &row.ours {
            Some(ours) => {
                let window = windows.get_mut(&(ours.observer, ours.order.epoch));
                let Some(Some(window)) = window else {
                    sorted.refused.push((row.index, RowRefusal::EpochForgotten));
                    continue;
                };
                if ours.order.seq <= window.retired_seq {
                    row.held_back = Some(HeldBack::Retired);
                }
                window.seen.insert(ours.order.seq.unsigned_abs())
            }
            None => {
                let id = &row.received.message_id;
                id.is_empty() || fresh.remove(id)
            }
        };
        match is_new {
            true => sorted.new.push(row),
            false => sorted.duplicates.push(row),
        }
    }
    sorted
}

/// Closes the oldest gaps of each window; returns how many.
pub(crate) fn close_gaps(windows: &mut Windows<'_>) -> usize {
    let windows = windows.values_mut().flatten();
    windows.map(|window| window.seen.close_gaps(MAX_GAPS)).sum()
}

/// What a state is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct StateKey<'a> {
    /// Who saw it.
    pub(crate) observer: &'a str,
    /// The meter's name.
    pub(crate) meter: &'a str,
    /// The resource.
    pub(crate) resource_id: &'a str,
}

/// The paths by which a reading was heard, in their order. Most states have the same few.
pub(crate) type ReceivePaths = Arc<[String]>;

/// What the database holds of a state, as far as deciding needs it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KnownState {
    /// The reading that it shows, and for how long its value has held.
    pub(crate) run: ValueRun,
    /// The paths by which that reading was heard.
    pub(crate) paths: ReceivePaths,
    /// The newest of its readings that history has.
    pub(crate) in_history: Option<NewestSample>,
    /// Where it stands in a round whose row does for it.
    pub(crate) place: Option<RoundPlace>,
    /// A hash of what else its own row holds; 0 if that isn't known.
    pub(crate) tags: u64,
}

/// Where a state stands in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RoundPlace {
    /// Its number.
    pub(crate) round: i64,
    /// The number of its reading less that of the round.
    pub(crate) place: i64,
    /// How often the round had come before the state had its value.
    pub(crate) before: i64,
    /// The first reading with the value that the state's own row holds.
    pub(crate) began: ReadingOrder,
}

impl KnownState {
    /// The state after a newer reading.
    fn moved(before: Option<KnownState>, row: &Row<'_>, ours: &AgentReading<'_>) -> Self {
        let run = match &before {
            Some(before) => before.run.after(ours),
            None => ValueRun::of(ours),
        };
        let (in_history, place) = match &before {
            Some(before) => (before.in_history, before.place),
            None => (None, None),
        };
        // Mostly the paths are the same as before, and are kept.
        let path = row.received.path.as_ref();
        let paths = before.map(|before| before.paths);
        let paths = paths.filter(|paths| paths.iter().eq(path));
        KnownState {
            run,
            paths: paths.unwrap_or_else(|| path.into_iter().cloned().collect()),
            in_history,
            place,
            tags: rows::tags(row.received),
        }
    }
}

/// The readings of a batch about one state, in the batch's order; those that are new before the duplicates.
#[derive(Debug)]
pub(crate) struct Readings<'g, 'r, 'a>(&'g mut [StateReading<'r, 'a>]);

/// A reading that has to do with a state.
type StateReading<'r, 'a> = (&'r Row<'a>, &'r AgentReading<'a>, Role);

/// The readings of a batch that have to do with states, in the order of these.
#[derive(Debug)]
pub(crate) struct ByState<'r, 'a>(Vec<StateReading<'r, 'a>>);

/// What a reading may do to its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Move it.
    New,
    /// Tell of a further path.
    Duplicate,
    /// Be its history: it waited somewhere, and the state came before, by a way of its own. Like any late reading it may show
    /// that a value hasn't held for as long as was thought.
    Backlog,
}

impl<'r, 'a> ByState<'r, 'a> {
    /// Those of this batch, except the readings whose state `is_done` already.
    pub(crate) fn of(sorted: &'r Sorted<'a>, is_done: impl Fn(&Row<'_>) -> bool) -> Self {
        let new = sorted.new.iter().filter_map(|row| match row.held_back {
            None => Some((row, Role::New)),
            Some(HeldBack::Backlog) => Some((row, Role::Backlog)),
            Some(_) => None,
        });
        let duplicates = sorted
            .duplicates
            .iter()
            .filter(|row| row.held_back.is_none());
        let all = new.chain(duplicates.map(|row| (row, Role::Duplicate)));
        let all = all.filter(|(row, _)| !is_done(row));
        let all = all.filter_map(|(row, role)| Some((row, row.ours.as_ref()?, role)));
        let mut by_state = Vec::with_capacity(sorted.new.len());
        for (_, mut readings) in grouped(all, |(_, ours, _)| ours.observer) {
            readings.sort_by_key(|(row, ..)| (&row.received.meter.name, &row.received.resource_id));
            by_state.append(&mut readings);
        }
        ByState(by_state)
    }

    /// Each state with its readings.
    pub(crate) fn states(&mut self) -> Vec<(StateKey<'a>, Readings<'_, 'r, 'a>)> {
        let key = |(row, ours, _): &StateReading<'r, 'a>| StateKey {
            observer: ours.observer,
            meter: &row.received.meter.name,
            resource_id: &row.received.resource_id,
        };
        let states = self.0.chunk_by_mut(|one, next| key(one) == key(next));
        let states =
            states.filter_map(|readings| Some((key(readings.first()?), Readings(readings))));
        states.collect()
    }
}

/// How many readings of a transaction go into history of which the next one would do as well, and fewer if it has more
/// readings than this: then others wait. After an outage every state is due, and all their samples would keep the present
/// waiting for seconds. But there is always room for twice what such readings need in the long run, so that those who wait
/// get their turn.
const HISTORY_ROOM: usize = 1000;

/// What history gets of a batch.
#[derive(Debug)]
pub(crate) struct HistoryPart {
    /// The indexes of the readings.
    pub(crate) rows: BTreeSet<usize>,
    /// For how many there is room of which the next one does as well.
    room: usize,
    /// For how many first samples there is.
    room_for_firsts: usize,
    /// How much of each room is promised to whole instance polls.
    reserved: [usize; 2],
}

impl HistoryPart {
    /// Of a transaction with these readings, of which `firsts` may be the first samples of their states.
    pub(crate) fn of(readings: &[Row<'_>], thinning: Downsampling, firsts: usize) -> Self {
        let share = |row: &Row<'_>| {
            let interval = row.ours.as_ref()?.interval;
            Some(thinning.of_a_thousand(&row.received.meter.name, interval))
        };
        let thousandths = readings.iter().filter_map(share).sum();
        HistoryPart::new(readings.len(), thousandths, firsts)
    }

    /// Of so many readings, which need so many thousandths of a sample.
    pub(crate) fn new(readings: usize, thousandths: usize, firsts: usize) -> Self {
        let needed = thousandths / 1000;
        let room = HISTORY_ROOM * HISTORY_ROOM / readings.max(HISTORY_ROOM);
        HistoryPart {
            rows: BTreeSet::new(),
            reserved: [0, 0],
            room: room.max(2 * needed),
            room_for_firsts: firsts,
        }
    }

    /// How many more first samples there is room for.
    pub(crate) fn firsts_left(&self) -> usize {
        self.room_for_firsts
    }

    /// The room for a state's first sample, or for a later one.
    pub(crate) fn room_mut(&mut self, is_first: bool) -> &mut usize {
        match is_first {
            true => &mut self.room_for_firsts,
            false => &mut self.room,
        }
    }

    /// Whether it is worth offering so many samples, which are the first of their states or not.
    pub(crate) fn reserve(&mut self, are_firsts: bool, samples: usize) -> bool {
        let (room, reserved) = match (are_firsts, &mut self.reserved) {
            (true, [reserved, _]) => (self.room_for_firsts, reserved),
            (false, [_, reserved]) => (self.room, reserved),
        };
        let has_room = samples > 0 && *reserved < room;
        *reserved += samples;
        has_room
    }
}

/// What a batch does to one state.
#[derive(Debug)]
pub(crate) struct StateChange<'r, 'a> {
    /// What it holds then.
    pub(crate) state: KnownState,
    /// The message by which its row is written anew; None if the row stays, and its value has just held for a shorter
    /// time than was thought, or history got a reading of it.
    pub(crate) shown: Option<(&'r Row<'a>, &'r AgentReading<'a>)>,
    /// Whether it shows a newer reading.
    pub(crate) is_moved: bool,
    /// Whether its value has held for as long as was thought.
    pub(crate) is_same_run: bool,
    /// The readings that began with another value, or after nobody knew it for a while, each with what held before.
    pub(crate) changes: Vec<(AgentReading<'a>, Option<ValueRun>)>,
}

impl<'r, 'a> Readings<'_, 'r, 'a> {
    /// How many of the new ones came after a newer one, and are history only.
    pub(crate) fn late(&self, held: Option<&KnownState>) -> usize {
        let mut newest = held.map(|held| held.run.order);
        let mut late = 0;
        for (_, ours, _) in self.0.iter().filter(|(.., it)| *it == Role::New) {
            late += usize::from(newest > Some(ours.order));
            newest = newest.max(Some(ours.order));
        }
        late
    }

    /// What they change, if anything. A duplicate only tells by which further path the reading was heard that is shown.
    /// The indexes of those that history gets are added to `history`.
    pub(crate) fn change(
        self,
        held: Option<&KnownState>,
        thinning: Downsampling,
        history: &mut HistoryPart,
    ) -> Option<StateChange<'r, 'a>> {
        self.0.sort_by_key(|(_, ours, _)| ours.order);
        let mut state = held.cloned();
        let (mut shown, mut is_moved, mut changes) = (None, false, Vec::new());
        for &(row, ours, role) in &*self.0 {
            let meter = row.received.meter.name.as_str();
            let path = row.received.path.as_ref();
            let is_instance = meter == meters::INSTANCE_STATE.name;
            let is_change = state.as_ref().is_some_and(|it| it.run.says_otherwise(ours));
            let order = match &state {
                Some(state) => ours.order.cmp(&state.run.order),
                None => Ordering::Greater,
            };
            match (order, &mut state) {
                (Ordering::Less, Some(state)) => state.run = state.run.despite(ours),
                _ if role == Role::Backlog => {}
                (Ordering::Greater, before) if role == Role::New => {
                    let was = before.as_ref().map(|before| before.run);
                    let mut moved = KnownState::moved(before.take(), row, ours);
                    let is_unseen = was.is_none_or(|was| was.is_overdue(ours));
                    let is_before = |it: NewestSample| it.at > ours.observed_at.unix_micros();
                    if is_instance && (is_unseen || moved.in_history.is_some_and(is_before)) {
                        // It came back, or its host's clock was set back: history begins anew.
                        moved.in_history = None;
                    }
                    if moved.run.began == ours.order && (is_unseen || meters::is_state(meter)) {
                        changes.push((*ours, was));
                    }
                    state = Some(moved);
                    (shown, is_moved) = (Some((row, ours)), true);
                }
                (Ordering::Equal, Some(state)) => {
                    let further = path.filter(|path| !state.paths.contains(*path));
                    if let Some(path) = further.filter(|_| state.paths.len() < MAX_PATHS) {
                        let paths: BTreeSet<&String> = state.paths.iter().chain([path]).collect();
                        state.paths = paths.into_iter().cloned().collect();
                        shown = Some((row, ours));
                    }
                }
                _ => {}
            }
            let mut unlimited = usize::MAX;
            let is_first = state.as_ref().is_some_and(|it| it.in_history.is_none());
            let room = match role {
                Role::Duplicate => continue,
                Role::New if is_instance && is_change => &mut unlimited,
                Role::New => history.room_mut(is_first),
                // The next one may be of another time.
                Role::Backlog => &mut unlimited,
            };
            let is_taken = match &mut state {
                Some(state) => thinning.takes(meter, ours, &mut state.in_history, room),
                None => thinning.takes_by_time(meter, ours),
            };
            if is_taken {
                history.rows.insert(row.index);
            }
        }
        let state = state.filter(|state| shown.is_some() || held != Some(state))?;
        Some(StateChange {
            is_same_run: held.is_some_and(|held| held.run == state.run),
            state,
            shown,
            is_moved,
            changes,
        })
    }
}

/// The newest reading that each path brought, by observer and path; a duplicate counts, for it was heard.
pub(crate) fn newest_by_path<'a>(
    sorted: &Sorted<'a>,
) -> Vec<((&'a str, &'a str), AgentReading<'a>)> {
    let mut newest = HashMap::default();
    for row in sorted.new.iter().chain(&sorted.duplicates) {
        if let (Some(ours), Some(path)) = (row.live(), &row.received.path) {
            let held = newest.entry((ours.observer, path.as_str())).or_insert(ours);
            if ours.order > held.order {
                *held = ours;
            }
        }
    }
    in_order(newest)
}

/// Items by their keys, in the order of these: as tables have them. A batch has ten times as many readings as hosts, so
/// only the keys are sorted.
pub(crate) fn grouped<K: Hash + Ord, T>(
    items: impl Iterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<(K, Vec<T>)> {
    let mut groups: HashMap<K, Vec<T>> = HashMap::default();
    for item in items {
        groups.entry(key(&item)).or_default().push(item);
    }
    in_order(groups)
}

/// Each key once, in their order. Equal ones mostly come together.
pub(crate) fn distinct<K: Ord>(keys: impl Iterator<Item = K>) -> Vec<K> {
    let mut keys: Vec<K> = keys.collect();
    keys.dedup();
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn in_order<K: Ord, V>(map: HashMap<K, V>) -> Vec<(K, V)> {
    let mut entries = Vec::from_iter(map);
    entries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    entries
}
