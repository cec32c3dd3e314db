//! Writes current state to the `ha_*` tables, with one function per table.

use std::collections::BTreeMap;

use super::lost_storage;
use super::report::StoreReport;
use super::state_rows::{
    change_row, key_number, key_use_row, observer_row, of_observer, path_row, round_row,
    shared_round_row, state_row,
};
use super::transaction::Transaction;
use crate::model::{UtcTime, meters};
use crate::storage::error::StoreError;
use crate::storage::json;
use crate::storage::plan::batch::{
    self, ByState, HistoryPart, KnownState, MAX_PATHS, Sorted, StateChange, StateKey, Windows,
    distinct,
};
use crate::storage::plan::identity::{
    self, CONFLICT, IdentityConflict, ObserverChange, ObserverEpoch,
};
use crate::storage::plan::instance_lists;
use crate::storage::plan::instance_rounds::{self, InstanceRound};
use crate::storage::plan::rounds::{self, InRound, Moved};
use crate::storage::plan::subject;
use crate::storage::session::{Existing, SqlTable, table, values};

/// The newest reading of each observer, meter and resource, with the paths by which it was heard.
pub(super) const STATES: SqlTable = table(
    "ha_state",
    "failed to update current states",
    Existing::ChangesIf(">=", &["observer", "meter", "resource_id"]),
);

/// Instances that a complete round saw.
const CONFIRMED: SqlTable = table(
    "ha_state",
    "failed to refresh unchanged instance states",
    Existing::Never,
);

/// What becomes of their rows, and which these are. The unary plus keeps SQLite from the index of meters, where it would go
/// through the instances of all hosts.
pub(crate) const CONFIRM: (&str, &str) = (
    "confirmed_at = wanted.at",
    "ha_state.observer = wanted.who AND +ha_state.meter = 'instance.state' \
     AND ha_state.epoch = wanted.life AND ha_state.seq BETWEEN wanted.first AND wanted.last",
);

/// States of which history got a reading that changes nothing else: they had been stored ahead of it.
const SAMPLED: SqlTable = table(
    "ha_state",
    "failed to record the latest sample of each state",
    Existing::Never,
);

/// What becomes of their rows, and which these are.
pub(crate) const SAMPLE: (&str, &str) = (
    "history_at = wanted.at, history_volume = wanted.said",
    "ha_state.observer = wanted.who AND ha_state.meter = wanted.what \
     AND ha_state.resource_id = wanted.about",
);

/// When states that come together were last seen.
pub(super) const SHARED_ROUNDS: SqlTable = table(
    "ha_round",
    "failed to update polling rounds",
    Existing::Replaced(&["observer", "round"]),
);

/// What states held before, and since when they hold something else.
const CHANGES: SqlTable = table(
    "ha_change",
    "failed to record state changes",
    Existing::Never,
);

/// The newest life and the newest reading of each observer, and earlier lives that go on beside it.
pub(super) const OBSERVERS: SqlTable = table(
    "ha_observer",
    "failed to update agent records",
    Existing::ChangesIf(">", &["observer"]),
);

/// The newest reading that each path brought.
pub(super) const PATHS: SqlTable = table(
    "ha_path",
    "failed to record the hosts' publisher URLs",
    Existing::ChangesIf(">", &["observer", "path"]),
);

/// By which keys hosts proved themselves. Number 0 is the key that the fleet's secret yields; it says no more than that a
/// host has an agent of ours.
pub(super) const KEY_USES: SqlTable = table(
    "ha_host_key",
    "failed to record host key usage",
    Existing::Changes(&["observer", "number", "first_used_at"]),
);

/// The rounds of instances that are kept.
const INSTANCE_ROUNDS: SqlTable = table(
    "ha_instance_round",
    "failed to update instance polling rounds",
    Existing::Never,
);

/// How many rows of states are made before they are written. All those of a fleet that is new would take tens of megabytes.
const STATES_AT_ONCE: usize = 512;

/// What came together: epoch, time, whether it is the heartbeat, and of which other host it tells. Of a thousand hosts that one
/// looks at some are always late, and a round that comes without one of its states costs a row for each.
type Look<'a> = (i64, UtcTime, bool, Option<&'a str>);

/// What a batch does to states.
pub(crate) struct StateChanges<'r, 'a> {
    by_state: Vec<(StateKey<'a>, StateChange<'r, 'a>)>,
    /// The readings that history gets.
    pub(crate) history: HistoryPart,
    /// The hosts, in order, whose instance poll was stored as a repeat.
    repeated: Vec<&'a str>,
}

impl Transaction {
    /// Moves states and observers, remembers paths and keys, and completes rounds.
    pub(crate) async fn put_present(
        &mut self,
        sorted: &Sorted<'_>,
        mut changes: StateChanges<'_, '_>,
        windows: &Windows<'_>,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        self.record_receptions(sorted);
        let repeated = std::mem::take(&mut changes.repeated);
        self.put_states(changes).await?;
        // Before paths, which only observers have that are there.
        self.put_observers(sorted, report).await?;
        self.put_paths(sorted).await?;
        let uses = sorted.new.iter().filter_map(|row| {
            Some((
                row.live()?.observer,
                key_number(row.received.evidence.proof)?,
            ))
        });
        self.put_key_uses(uses.collect()).await?;
        // After states, which a round confirms.
        self.put_instance_rounds(sorted, windows, &repeated).await
    }

    /// Notes the arrivals, including those of readings that another collector has stored.
    fn record_receptions(&self, sorted: &Sorted<'_>) {
        let mut receptions = self.receptions.lock();
        let mut previous = None;
        for row in sorted.new.iter().chain(&sorted.duplicates) {
            if let (Some(reading), Some(path)) = (row.live(), &row.received.path) {
                // The readings of one poll mostly arrive together.
                let arrival = (
                    reading.received_at,
                    reading.believed_for,
                    reading.observer,
                    path,
                );
                if previous.replace(arrival) != Some(arrival) {
                    receptions.record(path, &reading, self.now);
                }
                if row.received.meter.name == *meters::SHUTDOWN.name {
                    receptions.record_shutdown(reading.observer);
                }
            }
        }
    }

    /// Finds out what a batch does to states. Only readings that are `deduplicated` can be stored as repeats.
    pub(crate) async fn state_changes<'r, 'a>(
        &mut self,
        sorted: &'r Sorted<'a>,
        deduplicated: bool,
        report: &mut StoreReport,
    ) -> Result<StateChanges<'r, 'a>, StoreError> {
        let all = sorted.new.iter().chain(&sorted.duplicates);
        let hosts = distinct(all.filter_map(|row| Some(row.ours?.observer)));
        self.read_states(hosts).await?;
        let firsts = self
            .first_samples
            .limit(self.memory.hosts(), sorted.new.len());
        let mut history = HistoryPart::of(&sorted.new, self.thinning, firsts);
        let polls = instance_lists::polls(sorted, deduplicated);
        let polls = self.put_repeats(polls, &mut history).await?;
        report.moved += polls.readings as u64;
        let mut readings = ByState::of(sorted, |row| polls.has_repeated(row));
        let mut by_state = readings.states();
        let keys: Vec<StateKey<'a>> = by_state.iter().map(|(key, _)| *key).collect();
        let alone = self.read_states_alone(keys).await?;
        let mut changes = StateChanges {
            by_state: Vec::with_capacity(by_state.len()),
            history,
            repeated: polls.repeated,
        };
        // Where history has no room for all, each time others come first.
        let first = usize::try_from(self.now / 1000).unwrap_or_default() % by_state.len().max(1);
        by_state.rotate_left(first);
        for (key, readings) in by_state {
            let held = match rounds::may_share(key.meter) {
                true => self.memory.state(key),
                false => alone.get(&key),
            };
            report.late += readings.late(held);
            let change = readings.change(held, self.thinning, &mut changes.history);
            if let Some(change) = change {
                report.moved += u64::from(change.is_moved);
                changes.by_state.push((key, change));
            }
        }
        self.first_samples = (self.first_samples).reduced_to(changes.history.firsts_left());
        changes.by_state.sort_by_key(|(key, _)| *key);
        self.remember_lists(polls.others, &changes.by_state);
        Ok(changes)
    }

    /// Moves states to their newest readings, and notes what changed.
    async fn put_states(&mut self, changes: StateChanges<'_, '_>) -> Result<(), StoreError> {
        let in_rounds = self.put_shared_rounds(&changes.by_state).await?;
        let (mut states, mut changed, mut sampled) = (Vec::new(), Vec::new(), Vec::new());
        for ((key, change), in_round) in changes.by_state.into_iter().zip(in_rounds) {
            changed.extend(change.changes.iter().map(|change| change_row(key, change)));
            if key.meter == meters::STORAGE_CONNECTIVITY.name {
                changed.extend(lost_storage::rows(key, self.memory.state(key), &change));
            }
            let mut state = change.state;
            match in_round {
                Some(InRound::Carried(shown)) => {
                    self.memory.set_state(key, shown);
                    continue;
                }
                Some(InRound::Placed(place)) => state.place = Some(place),
                None => {}
            }
            match &change.shown {
                Some((row, ours)) => {
                    states.push(state_row(row.received, ours, &state));
                    if states.len() == STATES_AT_ONCE {
                        self.session
                            .put(&STATES, std::mem::take(&mut states))
                            .await?;
                    }
                }
                None if change.is_same_run => {
                    sampled.push(vec![
                        ("who", key.observer.into()),
                        ("what", key.meter.into()),
                        ("about", key.resource_id.into()),
                        ("at", state.in_history.map(|it| it.at).into()),
                        ("said", state.in_history.map(|it| it.volume).into()),
                    ]);
                }
                // Its value has held for a shorter time than was thought.
                None => {
                    self.settle(key, &state).await?;
                    state.place = None;
                }
            }
            self.memory.set_state(key, state);
        }
        self.session.put(&CHANGES, changed).await?;
        self.session.change(&SAMPLED, SAMPLE, sampled).await?;
        self.session.put(&STATES, states).await
    }

    /// Writes the rounds of states that came together, and says what became of each, in their order.
    async fn put_shared_rounds(
        &mut self,
        changes: &[(StateKey<'_>, StateChange<'_, '_>)],
    ) -> Result<Vec<Option<InRound>>, StoreError> {
        let (mut in_rounds, mut rows) = (Vec::with_capacity(changes.len()), Vec::new());
        for changes in changes.chunk_by(|(one, _), (next, _)| one.observer == next.observer) {
            let before = in_rounds.len();
            in_rounds.resize_with(before + changes.len(), || None);
            let observer = changes.first().map_or("", |(key, _)| key.observer);
            let known = self.memory.observer_mut(observer);
            let members = known.members();
            let mut free = known.free_rounds(&members);
            for ((_, _, is_beat, _), indexes) in looks(changes) {
                let moved = |index: &usize| {
                    let (key, change) = changes.get(*index)?;
                    Some(Moved {
                        before: known.state(*key),
                        after: &change.state,
                        ours: *change.shown?.1,
                        meter: key.meter,
                    })
                };
                let came: Vec<Moved<'_>> = indexes.iter().filter_map(moved).collect();
                let write = rounds::write_round(&came, is_beat, &known.rounds, &members, &mut free);
                let Some(write) = write else {
                    continue;
                };
                if let Some(row) = write.row {
                    rows.push(shared_round_row(observer, write.round, &row));
                    known.rounds.insert(write.round, row);
                }
                for (index, state) in indexes.into_iter().zip(write.states) {
                    if let Some(in_round) = in_rounds.get_mut(before + index) {
                        *in_round = Some(state);
                    }
                }
            }
        }
        self.session.put(&SHARED_ROUNDS, rows).await?;
        Ok(in_rounds)
    }

    /// Writes into a state's own row what its round has said of it until now, and takes it out of the round.
    async fn settle(&mut self, key: StateKey<'_>, state: &KnownState) -> Result<(), StoreError> {
        let StateKey {
            observer,
            meter,
            resource_id,
        } = key;
        let KnownState {
            run,
            paths,
            in_history,
            place,
            tags: _,
        } = state;
        let known = self.memory.observer(observer);
        let round = place.and_then(|at| {
            let round = known?.rounds.get(&at.round)?;
            // Else its own row is newer.
            (round.order(at.place) == run.order).then_some(round)
        });
        let text = "UPDATE ha_state SET epoch = ?, seq = ?, volume = ?, since = ?, since_epoch = ?, since_seq = ?, \
             rounds = ?, received_at = ?, paths = ?, history_at = ?, history_volume = ?, round = NULL, \
             observed_at = coalesce(?, observed_at), believed_for = coalesce(?, believed_for) \
             WHERE observer = ? AND meter = ? AND resource_id = ?";
        let values = values![
            run.order.epoch,
            run.order.seq,
            run.volume,
            run.since,
            run.began.epoch,
            run.began.seq,
            run.rounds,
            run.received_at,
            json::write_texts(&**paths),
            in_history.map(|it| it.at),
            in_history.map(|it| it.volume),
            round.map(|round| round.observed_at),
            round.map(|round| round.believed_for),
            observer,
            meter,
            resource_id
        ];
        let operation = "failed to update a current state";
        self.session.run(operation, text, values).await.map(drop)
    }

    /// Moves observers to their newest readings, and notes rivals.
    async fn put_observers(
        &mut self,
        sorted: &Sorted<'_>,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        let live = sorted.new.iter().chain(&sorted.duplicates);
        let observers = live.filter_map(|row| Some(row.live()?.observer));
        let unknown = distinct(observers.filter(|it| self.life(it).is_none()));
        let columns = "epoch, began_at, received_at";
        let find = self
            .session
            .find(&OBSERVERS, columns, &unknown, of_observer);
        let found: Vec<(&&str, (i64, i64, i64))> = find.await?;
        for (observer, (epoch, began_at, heard_at)) in found {
            self.memory.observer_mut(observer).life = Some(ObserverEpoch {
                epoch,
                began_at,
                heard_at,
            });
        }
        let (mut rows, mut rivals) = (Vec::new(), Vec::new());
        for (observer, new) in identity::by_observer(sorted) {
            let Some(change) = identity::judge(self.life(observer), &new) else {
                continue;
            };
            rows.push(observer_row(&change, &self.collector));
            let ObserverChange { life, rival, .. } = change;
            self.memory.observer_mut(observer).life = Some(life);
            rivals.extend(rival.map(|rival| (observer, life, rival)));
        }
        self.session.put(&OBSERVERS, rows).await?;
        for (observer, life, (rival_epoch, at)) in rivals {
            // A sign that is older than another one changes nothing.
            let text = "UPDATE ha_observer SET rival_epoch = ?, rival_at = ? \
                 WHERE observer = ? AND coalesce(rival_at, 0) < ?";
            let values = values![rival_epoch, at, observer, at];
            self.session
                .run("failed to record a duplicate host name", text, values)
                .await?;
            self.record_conflict(observer, life, at).await?;
            report.conflicts.push(IdentityConflict {
                observer: observer.to_owned(),
                epoch: life.epoch,
                rival_epoch,
            });
        }
        Ok(())
    }

    /// Marks the changes of an epoch as contested, from its start until a rival was last seen.
    async fn record_conflict(
        &mut self,
        observer: &str,
        life: ObserverEpoch,
        seen_at: i64,
    ) -> Result<(), StoreError> {
        let text = "DELETE FROM ha_change WHERE observer = ? AND since = ? AND meter = ?";
        let values = values![observer, life.began_at, CONFLICT];
        self.session.run(CHANGES.operation, text, values).await?;
        let row = vec![
            ("since", life.began_at.into()),
            ("observer", observer.into()),
            ("meter", CONFLICT.into()),
            ("resource_id", observer.into()),
            ("epoch", life.epoch.into()),
            ("seq", 0.into()),
            ("volume", 1.0.into()),
            ("before_volume", 1.0.into()),
            ("before_until", seen_at.into()),
        ];
        self.session.put(&CHANGES, vec![row]).await
    }

    fn life(&self, observer: &str) -> Option<ObserverEpoch> {
        self.memory.observer(observer)?.life
    }

    /// Remembers paths. A copy of what an observer said before it was forgotten brings none back.
    async fn put_paths(&mut self, sorted: &Sorted<'_>) -> Result<(), StoreError> {
        let mut newest = batch::newest_by_path(sorted);
        newest.retain(|((observer, _), _)| self.life(observer).is_some());
        let rows = newest.iter().map(|((_, path), ours)| path_row(path, ours));
        self.session.put(&PATHS, rows).await?;
        let mut new = Vec::new();
        for ((observer, path), _) in newest {
            let known = &mut self.memory.observer_mut(observer).paths;
            if !known.contains(path) {
                known.insert(path.to_owned());
                new.push(observer);
            }
        }
        let most = i64::try_from(MAX_PATHS).unwrap_or(i64::MAX);
        let question = "count(*) FROM ha_path WHERE observer = ?";
        let values = |observer: &&str| values![*observer];
        for observer in self.crowded(question, most, &new, values).await? {
            self.trim_paths(observer).await?;
        }
        Ok(())
    }

    async fn trim_paths(&mut self, observer: &str) -> Result<(), StoreError> {
        let operation = "failed to delete a host's oldest publisher URLs";
        let text = "SELECT path FROM ha_path WHERE observer = ? \
             ORDER BY epoch DESC, seq DESC, path LIMIT 4096 OFFSET ?";
        let most = i64::try_from(MAX_PATHS).unwrap_or(i64::MAX);
        let ask = self.session.ask(operation, text, values![observer, most]);
        let excess: Vec<String> = ask.await?;
        for path in excess {
            let text = "DELETE FROM ha_path WHERE observer = ? AND path = ?";
            let values = values![observer, path.as_str()];
            self.session.run(operation, text, values).await?;
            self.memory.observer_mut(observer).paths.remove(&path);
        }
        Ok(())
    }

    /// Writes down by which keys live readings were proven, where that wasn't done lately.
    async fn put_key_uses(&mut self, uses: Vec<(&str, u32)>) -> Result<(), StoreError> {
        let (mut uses, now) = (distinct(uses.into_iter()), self.now);
        uses.retain(|(host, number)| self.memory.record_key_use(host, *number, now));
        let row = |(host, number): (&str, u32)| key_use_row(host, number, now);
        let rows = Vec::from_iter(uses.into_iter().map(row));
        self.session.put(&KEY_USES, rows).await
    }

    /// Keeps the rounds of instances, and says of each instance when a complete one last saw it.
    async fn put_instance_rounds(
        &mut self,
        sorted: &Sorted<'_>,
        windows: &Windows<'_>,
        repeated: &[&str],
    ) -> Result<(), StoreError> {
        let new = instance_rounds::by_observer(sorted);
        let observers: Vec<&str> = new.keys().copied().collect();
        let columns = "epoch, seq, instances, missing, received_at";
        let find = self
            .session
            .find(&INSTANCE_ROUNDS, columns, &observers, of_observer);
        let found: Vec<(&&str, InstanceRound)> = find.await?;
        let mut held: BTreeMap<&str, Vec<InstanceRound>> = BTreeMap::new();
        for (observer, round) in found {
            held.entry(observer).or_default().push(round);
        }
        let (mut changed, mut rows, mut completed) = (Vec::new(), Vec::new(), Vec::new());
        for (observer, new) in &new {
            let mut held = held.remove(observer).unwrap_or_default();
            held.sort_unstable_by_key(|round| round.order);
            let settled = instance_rounds::settle(observer, &held, new, windows);
            let is_written = |_: &&InstanceRound| repeated.binary_search(observer).is_err();
            completed.extend(settled.completed.iter().filter(is_written).map(|round| {
                vec![
                    ("who", (*observer).into()),
                    ("life", round.order.epoch.into()),
                    ("first", round.first().into()),
                    ("last", round.order.seq.into()),
                    ("at", round.received_at.into()),
                ]
            }));
            if settled.kept != held {
                changed.push(*observer);
                rows.extend(settled.kept.iter().map(|round| round_row(observer, round)));
            }
        }
        self.session.change(&CONFIRMED, CONFIRM, completed).await?;
        let text = "DELETE FROM ha_instance_round WHERE observer IN (*)";
        let drop = self
            .session
            .run_for(INSTANCE_ROUNDS.operation, text, &changed);
        drop.await?;
        self.session.put(&INSTANCE_ROUNDS, rows).await
    }
}

/// Which states of one observer came together, by their indexes.
fn looks<'a>(changes: &[(StateKey<'a>, StateChange<'_, '_>)]) -> BTreeMap<Look<'a>, Vec<usize>> {
    let mut looks: BTreeMap<Look<'_>, Vec<usize>> = BTreeMap::new();
    for (index, (key, change)) in changes.iter().enumerate() {
        if let Some((_, ours)) = change.shown.filter(|_| change.is_moved)
            && rounds::may_share(key.meter)
        {
            let is_beat = key.meter == meters::HEARTBEAT.name && key.resource_id == key.observer;
            let other = subject::host_of(key.observer, key.meter, key.resource_id);
            let look = (ours.order.epoch, ours.observed_at, is_beat, other);
            looks.entry(look).or_default().push(index);
        }
    }
    looks
}
