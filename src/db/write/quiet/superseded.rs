//! Prepares a batch for states that collectors have accounted for instead of storing them.

use foldhash::{HashMap, HashSet};

use crate::error::StoreError;
use crate::plan::batch::{Deduplicated, StateKey, distinct};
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
            if let Some(reading) = &mut row.reading
                && let Some(at) = registered
                    .get(reading.observer)
                    .and_then(|it| it.first_arrival(reading, self.now))
            {
                reading.received_at = reading.received_at.min(at);
            }
        }
        Ok(registered)
    }

    /// Brings the cached states that the batch will update to their last repeat, and closes the registrations that name
    /// their readings. The collectors that made them then look for a new base. Returns the states that are now ahead of
    /// their rows.
    pub(crate) async fn supersede<'a>(
        &mut self,
        sorted: &Deduplicated<'a>,
        registered: &Registered,
    ) -> Result<HashSet<StateKey<'a>>, StoreError> {
        let new = sorted
            .new
            .iter()
            .filter_map(|row| Some((row, shareable(row)?)));
        let new = new
            .filter_map(|(row, reading)| Some((row, reading, registered.get(reading.observer)?)));
        let mut new = Vec::from_iter(new);
        new.sort_by_key(|(_, reading, _)| (reading.observer, reading.order));
        self.read_states(distinct(new.iter().map(|(_, reading, _)| reading.observer)))
            .await?;

        let mut closed: Vec<&StoredRow> = Vec::new();
        let (mut done, mut advanced) = (HashSet::default(), HashSet::default());
        for (row, reading, host) in &new {
            let key = StateKey {
                observer: reading.observer,
                meter: &row.received.meter.name,
                resource_id: &row.received.resource_id,
            };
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
