//! Prepares a batch for states that collectors have accounted for instead of storing them.

use foldhash::{HashMap, HashSet};
use ha_model::meter_properties::{self, History};

use crate::error::StoreError;
use crate::plan::batch::{Deduplicated, StateKey, Windows, distinct};
use crate::plan::quiet::{Repeated, StoredHost, StoredRow, repeats_of};
use crate::plan::rounds;
use crate::plan::rows::{AgentReading, Row};
use crate::schema::layout::Layout;
use crate::session::values;
use crate::write::transaction::Transaction;

/// The registrations of the hosts in a batch.
pub(crate) type Registered = HashMap<String, StoredHost>;

impl Transaction {
    /// Reads the registrations that the rows may affect, and backdates the rows that replay a registered frame.
    pub(crate) async fn read_registered(
        &mut self,
        rows: &mut [Row<'_>],
    ) -> Result<Registered, StoreError> {
        if self.layout != Layout::Quiet {
            return Ok(Registered::default());
        }
        let hosts = distinct(rows.iter().filter_map(|row| Some(shareable(row)?.observer)));
        let mut registered = self.stored_hosts(&hosts).await?;
        registered.retain(|_, host| !host.rows.is_empty());
        for row in rows.iter_mut().filter(|row| shareable(row).is_some()) {
            let Some(reading) = &mut row.reading else {
                continue;
            };
            reading.unbroken_since =
                self.quiet_frames
                    .lock()
                    .unbroken_since(row.received, reading, self.clock());
            if let Some(at) = registered
                .get(reading.observer)
                .and_then(|it| it.first_arrival(reading))
            {
                reading.received_at = reading.received_at.min(at);
            }
        }
        Ok(registered)
    }

    /// Counts as duplicates the readings that a registration has already accounted for. Their sequence numbers may not
    /// be recorded yet, and storing them would move a state's arrival backwards.
    pub(crate) async fn find_late_copies(
        &mut self,
        sorted: &mut Deduplicated<'_>,
        registered: &Registered,
    ) -> Result<(), StoreError> {
        let new = registered_rows(&sorted.new, registered);
        self.read_states(distinct(new.iter().map(|(_, reading, _)| reading.observer)))
            .await?;
        let (mut copies, mut moved) = (HashSet::default(), HashSet::default());
        for (row, reading, host) in new {
            let key = key_of(row, &reading);
            let Some(state) = self
                .cache
                .state(key)
                .filter(|it| it.run.order < reading.order)
            else {
                continue;
            };
            let is_same = state.run.order.epoch == reading.order.epoch
                && (!state.run.differs_from(&reading)
                    || meter_properties::of(key.meter).is_volatile);
            let is_copy = is_same
                && !moved.contains(&key)
                && repeats_of(&host.rows, state.run.order)
                    .is_some_and(|it| it.includes(&reading, self.now));
            if is_copy {
                copies.insert(row.index);
            } else {
                moved.insert(key);
            }
        }
        sorted
            .duplicates
            .extend(sorted.new.extract_if(.., |row| copies.contains(&row.index)));
        Ok(())
    }

    /// Brings the cached states that the batch will update to their last repeat, and closes the registrations that name
    /// their readings. The collectors that made them then look for a new base. Returns the states that are now ahead of
    /// their rows.
    pub(crate) async fn supersede<'a>(
        &mut self,
        sorted: &Deduplicated<'a>,
        registered: &Registered,
    ) -> Result<HashSet<StateKey<'a>>, StoreError> {
        let new = registered_rows(&sorted.new, registered);
        self.read_states(distinct(new.iter().map(|(_, reading, _)| reading.observer)))
            .await?;

        let mut closed: Vec<&StoredRow> = Vec::new();
        let (mut done, mut advanced) = (HashSet::default(), HashSet::default());
        for (row, reading, host) in &new {
            let key = key_of(row, reading);
            let state = self
                .cache
                .state(key)
                .filter(|it| it.run.order < reading.order);
            let Some(state) = state.filter(|_| done.insert(key)).cloned() else {
                continue;
            };
            let stored = state.run.order;
            closed.extend(
                host.rows
                    .iter()
                    .filter(|it| it.is_open && it.covers(stored)),
            );
            let own = self
                .quiet_frames
                .lock()
                .repeat_before(stored, reading, self.clock());
            if let Some(repeated) = own
                .into_iter()
                .chain(repeats_of(&host.rows, stored))
                .reduce(Repeated::max)
            {
                self.cache.set_state(key, repeated.apply(state, reading));
                advanced.insert(key);
            }
        }
        for of_host in new.chunk_by(|a, b| a.1.observer == b.1.observer) {
            if let Some((_, newest, host)) = of_host.last() {
                closed.extend(self.end_earlier_epochs(newest, host).await?);
            }
        }
        closed.sort_by_key(|it| {
            (
                &it.key.observer,
                it.key.epoch,
                it.key.first_seq,
                it.key.watermark,
            )
        });
        closed.dedup_by_key(|it| &it.key);
        self.close_registrations(&closed).await.map(|()| advanced)
    }

    /// Keeps one sample in each period that a kept frame began. If that frame is recorded, it is the sample. Otherwise the
    /// row replaces it, and it is marked as seen, since a collector that still holds it would add a second one.
    pub(crate) fn settle_samples<'a>(
        &self,
        history: &mut Vec<&Row<'a>>,
        registered: &Registered,
        windows: &mut Windows<'a>,
    ) {
        history.retain(|row| {
            let Some(reading) = shareable(row).filter(|it| registered.contains_key(it.observer))
            else {
                return true;
            };
            let Some(seqs) = self
                .quiet_frames
                .lock()
                .first_of_period(row.received, &reading)
            else {
                return true;
            };
            let key = (reading.observer, reading.order.epoch);
            let is_recorded = self
                .cache
                .window(key)
                .is_some_and(|it| it.seen.contains(seqs.end().unsigned_abs()));
            if let Some(Some(window)) = windows.get_mut(&key) {
                for seq in seqs {
                    window.seen.insert(seq.unsigned_abs());
                }
            }
            let history = meter_properties::of(&row.received.meter.name).history;
            !(is_recorded && matches!(history, History::Regular | History::Sparse))
        });
    }

    /// Returns the open registrations of the epochs before a reading's. Records when the latest of those epochs was last
    /// seen, which tells a restarted agent from a second one.
    async fn end_earlier_epochs<'h>(
        &mut self,
        newest: &AgentReading<'_>,
        host: &'h StoredHost,
    ) -> Result<Vec<&'h StoredRow>, StoreError> {
        let earlier = host
            .rows
            .iter()
            .filter(|it| it.key.epoch < newest.order.epoch);
        let open = Vec::from_iter(earlier.clone().filter(|it| it.is_open));
        let is_news = !open.is_empty() || host.epoch < Some(newest.order.epoch);
        if let Some((epoch, at)) = earlier
            .map(|it| (it.key.epoch, it.latest))
            .max()
            .filter(|_| is_news)
        {
            let text =
                "UPDATE ha_seen SET seen_at = ? WHERE observer = ? AND epoch = ? AND seen_at < ?";
            let values = values![at, newest.observer, epoch, at];
            self.session
                .run("failed to record the end of an agent's run", text, values)
                .await?;
        }
        Ok(open)
    }
}

/// The row's reading, if it may update a state that a registration can cover.
fn shareable<'a>(row: &Row<'a>) -> Option<AgentReading<'a>> {
    row.live()
        .filter(|_| rounds::may_share(&row.received.meter.name))
}

/// The shareable rows of the hosts that have registrations, in each host's sequence order.
fn registered_rows<'r, 'a, 'h>(
    rows: &'r [Row<'a>],
    registered: &'h Registered,
) -> Vec<(&'r Row<'a>, AgentReading<'a>, &'h StoredHost)> {
    let mut found = Vec::from_iter(rows.iter().filter_map(|row| {
        let reading = shareable(row)?;
        Some((row, reading, registered.get(reading.observer)?))
    }));
    found.sort_by_key(|(_, reading, _)| (reading.observer, reading.order));
    found
}

fn key_of<'a>(row: &Row<'a>, reading: &AgentReading<'a>) -> StateKey<'a> {
    StateKey {
        observer: reading.observer,
        meter: &row.received.meter.name,
        resource_id: &row.received.resource_id,
    }
}
