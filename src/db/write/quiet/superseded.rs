//! Prepares a batch that updates states whose repeats were never written to their rows.
//!
//! A collector keeps unchanged frames in memory, and records their arrival only through a registration (rows of
//! `ha_steady`) and a watermark; see [`crate::plan::quiet`]. Before a new reading updates such a state, the state must
//! catch up with those repeats, and its registrations must be closed.
//!
//! For example, a host's row says that its storage was up at 10:00, and a watermark shows that this was repeated until
//! 10:05. When a loss arrives at 10:05, the previous value must count as valid until then, or the change would seem to
//! follow five minutes of silence.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use foldhash::HashSet;
use ha_model::meters::{self, History};

use crate::error::StoreError;
use crate::plan::batch::{Deduplicated, EpochKey, KnownState, StateKey, Windows, distinct};
use crate::plan::quiet::{RegisteredHosts, Repeated, StoredHost, StoredRegistration, repeats_of};
use crate::plan::rows::{AgentReading, ReadingOrder, Row};
use crate::session::values;
use crate::write::transaction::Transaction;

impl Transaction {
    /// Reads the registrations that the rows may affect, and backdates the rows that replay a registered frame.
    pub(crate) async fn read_registrations_and_backdate(
        &mut self,
        rows: &mut [Row<'_>],
    ) -> Result<RegisteredHosts, StoreError> {
        let registered = self.read_registrations(rows).await?;
        for row in rows {
            if registrable_reading(row).is_none() {
                continue;
            }
            let Some(reading) = &mut row.reading else {
                continue;
            };
            // If earlier frames were dropped from memory, this keeps the gap from looking like an outage of the host.
            reading.unbroken_since = self.quiet_frames.lock().start_of_unchanged_run(
                row.received,
                reading,
                self.clock(),
            );
            // A replay keeps the arrival time of the original, or it would make a dead host look alive.
            if let Some(host) = registered.get(reading.reporter)
                && let Some(at) = host.original_arrival_of_replay(reading)
            {
                reading.received_at = reading.received_at.min(at);
            }
        }
        Ok(registered)
    }

    /// Reads what is registered about the rows' hosts. An observer of a large fleet has thousands of registrations, so
    /// most are left to [`Self::read_observers_registrations`], unless it may have restarted or been replayed.
    async fn read_registrations(
        &mut self,
        rows: &[Row<'_>],
    ) -> Result<RegisteredHosts, StoreError> {
        let readings = || rows.iter().filter_map(registrable_reading);
        let is_probe = |row: &&Row<'_>| {
            meters::properties(&row.received.meter.name)
                .resource
                .is_probed()
        };
        let probes = rows.iter().filter(is_probe).filter_map(registrable_reading);
        let observers = distinct(probes.map(|reading| reading.reporter));
        let mut registered = self
            .read_stored_hosts_from(&observers, ReadingOrder::LAST)
            .await?;
        for observer in registered.values_mut() {
            observer.has_only_paths = true;
        }
        let needs_all = |reading: &AgentReading<'_>| {
            registered.get(reading.reporter).is_none_or(|observer| {
                observer.epoch != Some(reading.order.epoch)
                    || observer.arrival_before_stop(reading).is_some()
            })
        };
        let others = distinct(readings().filter(needs_all).map(|reading| reading.reporter));
        registered.extend(self.read_stored_hosts(&others).await?);
        registered.retain(|_, host| host.has_only_paths || !host.rows.is_empty());
        Ok(registered)
    }

    /// Adds those registrations of the observers that may cover a state which the batch updates.
    pub(crate) async fn read_observers_registrations(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        registered: &mut RegisteredHosts,
    ) -> Result<(), StoreError> {
        let mut rows = registered_rows(&deduplicated.new, registered);
        // Those from RabbitMQ's live queue may still update their states.
        rows.extend(registered_rows(&deduplicated.duplicates, registered));
        rows.retain(|row| row.host.has_only_paths);
        let keys = keys_of(&rows);
        self.load_states_by_key(keys.clone()).await?;
        let mut oldest_by_observer: BTreeMap<&str, ReadingOrder> = BTreeMap::new();
        for key in keys {
            if let Some(state) = self.cache.state(key) {
                let oldest = oldest_by_observer
                    .entry(key.reporter)
                    .or_insert(state.run.order);
                *oldest = state.run.order.min(*oldest);
            }
        }
        for (observer, oldest) in oldest_by_observer {
            registered.extend(self.read_stored_hosts_from(&[observer], oldest).await?);
        }
        Ok(())
    }

    /// Counts as duplicates the readings that a registration has already accounted for. Their sequence numbers may not
    /// be recorded yet, and storing them would move a state's arrival backwards.
    pub(crate) async fn reclassify_late_copies(
        &mut self,
        deduplicated: &mut Deduplicated<'_>,
        registered: &RegisteredHosts,
    ) -> Result<(), StoreError> {
        let new = registered_rows(&deduplicated.new, registered);
        self.load_states_by_key(keys_of(&new)).await?;
        let mut copy_indexes = HashSet::default();
        let mut updated_states = HashSet::default();
        for RegisteredRow { row, reading, host } in new {
            let key = StateKey::of(row, &reading);
            let Some(state) = self.state_before(key, &reading) else {
                continue;
            };
            // Once a reading of this batch has updated the state, the registrations no longer describe it.
            let is_copy = !updated_states.contains(&key)
                && repeats_state(&reading, key.meter, state)
                && repeats_of(&host.rows, state.run.order)
                    .is_some_and(|repeated| repeated.already_counts(&reading, self.now));
            if is_copy {
                copy_indexes.insert(row.index);
            } else {
                updated_states.insert(key);
            }
        }
        deduplicated.duplicates.extend(
            deduplicated
                .new
                .extract_if(.., |row| copy_indexes.contains(&row.index)),
        );
        Ok(())
    }

    /// Advances each cached state that the batch will update to its last unwritten repeat, and closes the registrations
    /// that cover the state's stored reading. The collectors that made those registrations then look for a new stored
    /// frame to register against.
    pub(crate) async fn catch_up_states(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        registered: &RegisteredHosts,
    ) -> Result<(), StoreError> {
        let new = registered_rows(&deduplicated.new, registered);
        self.load_states_by_key(keys_of(&new)).await?;

        let mut to_close: Vec<&StoredRegistration> = Vec::new();
        let mut visited = HashSet::default();
        for RegisteredRow { row, reading, host } in &new {
            let key = StateKey::of(row, reading);
            // News of any instance outdates the host's whole poll, even if that poll does not list the instance.
            if key.meter == meters::INSTANCE_STATE.name
                && let Some(poll) = self.state_before(instance_poll_key(key.reporter), reading)
            {
                to_close
                    .extend(open_registrations(host).filter(|open| open.covers(poll.run.order)));
            }
            let Some(state) = self.state_before(key, reading) else {
                continue;
            };
            // Only the first newer reading of a state follows its repeats.
            if !visited.insert(key) {
                continue;
            }
            let stored_order = state.run.order;
            to_close.extend(open_registrations(host).filter(|open| open.covers(stored_order)));
            if let Some(repeated) = self.known_repeats(stored_order, reading, host) {
                let state = repeated.apply(state.clone(), reading);
                self.cache.set_state(key, state);
            }
        }

        // A reading from a new epoch, that is, from a restarted agent, also ends the registrations of earlier epochs.
        for of_host in new.chunk_by(|a, b| a.reading.reporter == b.reading.reporter) {
            let Some(newest) = of_host.last() else {
                continue;
            };
            let epoch = newest.reading.order.epoch;
            let of_earlier_epochs: Vec<&StoredRegistration> = open_registrations(newest.host)
                .filter(|open| open.key.epoch < epoch)
                .collect();
            let is_epoch_new = newest.host.epoch.is_none_or(|stored| stored < epoch);
            if is_epoch_new || !of_earlier_epochs.is_empty() {
                self.record_end_of_previous_epoch(&newest.reading, newest.host)
                    .await?;
            }
            to_close.extend(of_earlier_epochs);
        }

        // A registration covers several states, and is closed only once.
        to_close.sort_by_key(|row| {
            let key = &row.key;
            (&key.reporter, key.epoch, key.first_seq, key.watermark)
        });
        to_close.dedup_by_key(|row| &row.key);
        self.close_registrations(&to_close).await
    }

    /// Until when and how often a stored reading was repeated, as far as is known when the reading `next` is stored.
    fn known_repeats(
        &self,
        stored: ReadingOrder,
        next: &AgentReading<'_>,
        host: &StoredHost,
    ) -> Option<Repeated> {
        // This collector may have received repeats that no watermark shows yet.
        let in_memory = self
            .quiet_frames
            .lock()
            .repeat_before(stored, next, self.clock());
        let in_database = repeats_of(&host.rows, stored);
        in_memory
            .into_iter()
            .chain(in_database)
            .reduce(Repeated::max)
    }

    /// The cached state, if it is older than the reading.
    fn state_before(&self, key: StateKey<'_>, reading: &AgentReading<'_>) -> Option<&KnownState> {
        self.cache
            .state(key)
            .filter(|state| state.run.order < reading.order)
    }

    /// Ensures one sample per downsampling period when a frame that is kept in memory was the first of the period.
    ///
    /// If that frame's sequence numbers are already recorded, the frame is the period's sample, and the row is removed
    /// from `history`. Otherwise the row becomes the sample. The kept frame is marked as seen, because a collector that
    /// still holds the frame would otherwise store a second sample.
    pub(crate) fn drop_redundant_samples<'a>(
        &self,
        history: &mut Vec<&Row<'a>>,
        registered: &RegisteredHosts,
        windows: &mut Windows<'a>,
    ) {
        history.retain(|row| {
            let Some((key, seqs)) = self.kept_frame_of_period(row, registered) else {
                return true;
            };
            // The cache shows what is stored, while `windows` has what this batch will store.
            let is_frame_recorded = self
                .cache
                .window(key)
                .is_some_and(|window| window.seen.contains(seqs.end().unsigned_abs()));
            if let Some(Some(window)) = windows.get_mut(&key) {
                for seq in seqs {
                    window.seen.insert(seq.unsigned_abs());
                }
            }
            let policy = meters::properties(&row.received.meter.name).history;
            let is_periodic = matches!(policy, History::Regular | History::Sparse);
            let is_redundant = is_frame_recorded && is_periodic;
            !is_redundant
        });
    }

    /// The epoch and the sequence numbers of the frame in memory that began the row's downsampling period, if any.
    fn kept_frame_of_period<'a>(
        &self,
        row: &Row<'a>,
        registered: &RegisteredHosts,
    ) -> Option<(EpochKey<'a>, RangeInclusive<i64>)> {
        let reading = registrable_reading(row)?;
        if !registered.contains_key(reading.reporter) {
            return None;
        }
        let seqs = self
            .quiet_frames
            .lock()
            .first_frame_of_period(row.received, &reading)?;
        Some(((reading.reporter, reading.order.epoch), seqs))
    }

    /// Records when the last epoch before the reading's was last seen, according to its registrations. That time
    /// distinguishes a restarted agent from a second one with the same host name.
    async fn record_end_of_previous_epoch(
        &mut self,
        reading: &AgentReading<'_>,
        host: &StoredHost,
    ) -> Result<(), StoreError> {
        let last_repeat = host
            .rows
            .iter()
            .filter(|registration| registration.key.epoch < reading.order.epoch)
            .map(|registration| (registration.key.epoch, registration.latest))
            .max();
        let Some((epoch, last_seen_at)) = last_repeat else {
            return Ok(());
        };
        let text =
            "UPDATE ha_seen SET seen_at = ? WHERE observer = ? AND epoch = ? AND seen_at < ?";
        let values = values![last_seen_at, reading.reporter, epoch, last_seen_at];
        self.session
            .run("failed to record the end of an agent's run", text, values)
            .await?;
        Ok(())
    }
}

fn open_registrations(host: &StoredHost) -> impl Iterator<Item = &StoredRegistration> {
    host.rows.iter().filter(|registration| registration.is_open)
}

/// Whether a reading comes from the same run of the agent as the state, and has the same value.
fn repeats_state(reading: &AgentReading<'_>, meter: &str, state: &KnownState) -> bool {
    if state.run.order.epoch != reading.order.epoch {
        return false;
    }
    // A volatile meter has another value in every poll, without that meaning a change.
    !state.run.differs_from(reading) || meters::properties(meter).is_volatile
}

/// The row's reading, if it may update a state that a registration can cover.
fn registrable_reading<'a>(row: &Row<'a>) -> Option<AgentReading<'a>> {
    let reading = row.live()?;
    meters::may_stay_unwritten(&row.received.meter.name).then_some(reading)
}

/// A row that may update a state of a host that has registrations.
struct RegisteredRow<'r, 'a, 'h> {
    row: &'r Row<'a>,
    reading: AgentReading<'a>,
    host: &'h StoredHost,
}

/// The rows that registrations may concern, sorted by host and then by epoch and sequence number.
fn registered_rows<'r, 'a, 'h>(
    rows: &'r [Row<'a>],
    registered: &'h RegisteredHosts,
) -> Vec<RegisteredRow<'r, 'a, 'h>> {
    let mut selected = Vec::new();
    for row in rows {
        if let Some(reading) = registrable_reading(row)
            && let Some(host) = registered.get(reading.reporter)
        {
            selected.push(RegisteredRow { row, reading, host });
        }
    }
    selected.sort_by_key(|row| (row.reading.reporter, row.reading.order));
    selected
}

/// The states that these rows may update or outdate.
fn keys_of<'a>(rows: &[RegisteredRow<'_, 'a, '_>]) -> Vec<StateKey<'a>> {
    let mut keys = Vec::with_capacity(rows.len());
    for RegisteredRow { row, reading, .. } in rows {
        let key = StateKey::of(row, reading);
        if key.meter == meters::INSTANCE_STATE.name {
            keys.push(instance_poll_key(key.reporter));
        }
        keys.push(key);
    }
    keys
}

/// The state of the reading that ends a host's instance polls.
fn instance_poll_key(host: &str) -> StateKey<'_> {
    StateKey {
        reporter: host,
        meter: "instance.round",
        resource_id: host,
    }
}
