//! Accounts for the unchanged frames that a collector keeps in memory; see [`crate::plan::quiet`].

mod superseded;
mod tables;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use foldhash::HashSet;
use ha_model::Received;
use ha_wire::RepeatedFrame;
use parking_lot::Mutex;

use super::report::StoreReport;
use super::state::state_rows::key_number;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::batch::StateKey;
use crate::plan::quiet::{
    Arrival, Clock, DueSamples, Interruption, Publication, QuietFrames, StoredHost, StoredReadings,
};
use crate::plan::rows::{self, Row};
use crate::plan::seq_set::MAX_GAPS;

/// How long a history sample is left to the collector that owns its host.
const OWNER_WAIT_MICROS: i64 = 2_000_000;

/// How many hosts' stored states are held in memory at once to find their bases.
const LOOKUPS_MAX: usize = 512;

/// The route that most readings take: an unchanged frame stays in memory, and only a watermark records its arrival.
#[derive(Debug, Clone)]
pub struct QuietRoute(pub(crate) Arc<Mutex<QuietFrames>>);

impl QuietRoute {
    /// Announces that the watermarks are about to advance for the last time.
    pub fn close(&self) {
        self.0.lock().close();
    }

    /// Keeps a frame if it may need no storing, and returns the frames of its host that must be stored. It never waits
    /// for the database, so the receiver's thread calls it.
    pub fn offer(&self, frame: RepeatedFrame) -> Vec<RepeatedFrame> {
        self.0.lock().keep(frame)
    }

    /// Announces the readings of a frame that is stored without being offered. Returns the frames to store before it.
    pub fn announce(&self, readings: &[Received]) -> Vec<RepeatedFrame> {
        Interruption::by(readings).map_or_else(Vec::new, |it| self.0.lock().interrupt(it))
    }
}

/// The result of advancing the watermarks.
#[derive(Debug, Default)]
pub struct WatermarkReport {
    pub report: StoreReport,
    /// The frames that are now accounted for.
    pub arrivals: Vec<Arrival>,
    /// The frames that must be stored after all.
    pub returned: Vec<RepeatedFrame>,
    /// The number of readings that history may lack, because the database was unavailable for too long.
    pub lost: usize,
}

impl Transaction {
    pub(super) fn clock(&self) -> Clock {
        Clock {
            now: self.now,
            ahead: self.ahead,
        }
    }

    /// Accounts for all kept frames. The caller must then resume them, and abandon the watermarks after a failure.
    pub(super) async fn advance_watermarks(&mut self) -> Result<WatermarkReport, StoreError> {
        // No frame of the publication may have arrived after its time.
        self.quiet_frames.lock().pause();
        self.now = self.session.now().await?;
        let (clock, mut publication) = (self.clock(), Publication::default());
        self.reconcile().await?;
        let wanted = self.quiet_frames.lock().advance(clock, &mut publication);
        for hosts in wanted.chunks(LOOKUPS_MAX) {
            self.register(hosts, &mut publication).await?;
        }
        self.quiet_frames.lock().publish(clock, &mut publication);
        self.put_publication(&publication).await?;

        let mut report = StoreReport {
            thins: true,
            stored: publication.dropped.repeats,
            duplicates: publication.dropped.copies,
            ..StoreReport::default()
        };
        for arrival in &publication.arrivals {
            self.receptions
                .lock()
                .record(&arrival.frame.path, &arrival.reading(), self.now);
            *if arrival.is_copy {
                &mut report.duplicates
            } else {
                &mut report.stored
            } += arrival.frame.measurements.len();
        }
        let samples = self.put_due_samples(&mut report).await?;
        (report.thinned, report.moved) =
            (report.stored.saturating_sub(samples), report.stored as u64);
        Ok(WatermarkReport {
            report,
            arrivals: publication.arrivals,
            returned: Vec::new(),
            lost: publication.dropped.samples,
        })
    }

    /// Learns which of this collector's registrations other transactions have ended. Only this collector opens them, so
    /// counting the open rows is enough to detect that.
    async fn reconcile(&mut self) -> Result<(), StoreError> {
        let Some(expected) = self.expected_watermarks() else {
            self.quiet_frames.lock().abandon();
            return Ok(());
        };
        for (id, newest, rows) in expected {
            let stored = self.watermark_state(id).await?;
            let Some((_, open)) = stored.filter(|(stored, _)| *stored == newest) else {
                // The database was restored, or has failed over to a replica that lags.
                self.quiet_frames.lock().abandon();
                return Ok(());
            };
            if open == rows {
                continue;
            }
            let closed = self.registrations(id, false).await?;
            closed
                .iter()
                .for_each(|key| self.quiet_frames.lock().revoke(key));
            let expected = self.expected_watermarks().unwrap_or_default();
            if !expected.contains(&(id, newest, open)) {
                let open = HashSet::from_iter(self.registrations(id, true).await?);
                let mut quiet_frames = self.quiet_frames.lock();
                let deleted = quiet_frames
                    .registrations(id)
                    .into_iter()
                    .filter(|it| !open.contains(it));
                deleted.for_each(|key| quiet_frames.revoke(&key));
            }
        }
        Ok(())
    }

    fn expected_watermarks(&self) -> Option<Vec<(i64, i64, i64)>> {
        self.quiet_frames.lock().expected(self.clock())
    }

    /// Registers the series of these hosts, and deletes the rows that this makes useless.
    async fn register(
        &mut self,
        hosts: &[String],
        publication: &mut Publication,
    ) -> Result<(), StoreError> {
        let names = Vec::from_iter(hosts.iter().map(String::as_str));
        let (stored, readings) = (
            self.stored_hosts(&names).await?,
            self.stored_readings(&names).await?,
        );
        let (nothing, no_readings) = (StoredHost::default(), StoredReadings::default());
        // An ID must be unique, but need not be unpredictable. A short one keeps the statements short.
        let mut new_id = || i64::try_from(RandomState::new().hash_one(0) >> 24).unwrap_or_default();
        let mut useless = Vec::new();
        for name in names {
            useless.extend(self.quiet_frames.lock().register(
                name,
                stored.get(name).unwrap_or(&nothing),
                readings.get(name).unwrap_or(&no_readings),
                self.clock(),
                &mut new_id,
                publication,
            ));
        }
        self.delete_registrations(&useless).await
    }

    /// Stores the history of the kept frames, and records their sequence numbers and keys. Returns the number of
    /// samples. A host's owner does this, and another collector only if the owner has not.
    async fn put_due_samples(&mut self, report: &mut StoreReport) -> Result<usize, StoreError> {
        let hosts = self.quiet_frames.lock().sampled_hosts();
        let foreign = self.foreign_hosts(hosts.iter().map(String::as_str)).await?;
        let mut due: Vec<(&str, DueSamples)> = Vec::new();
        for host in &hosts {
            let is_done = |it: &DueSamples| {
                let last = it
                    .frames
                    .iter()
                    .flat_map(|it| &it.measurements)
                    .map(|(it, _)| it.seq)
                    .max();
                foreign.get(host).is_some_and(|owner| {
                    owner.newest.epoch != it.epoch || Some(owner.seen.last()) >= last
                })
            };
            let is_deferred = |it: &DueSamples| {
                foreign.contains_key(host)
                    && !is_done(it)
                    && (0..OWNER_WAIT_MICROS).contains(&(self.now - it.since))
            };
            let samples = self.quiet_frames.lock().take_samples(host, is_deferred);
            due.extend(
                samples
                    .filter(|it| !is_done(it))
                    .map(|it| (host.as_str(), it)),
            );
        }
        let names = Vec::from_iter(due.iter().map(|(host, _)| *host));
        self.take_over(Vec::from_iter(
            names.iter().copied().filter(|it| foreign.contains_key(*it)),
        ))
        .await?;
        self.read_states(names).await?;

        let frames = || due.iter().flat_map(|(_, it)| &it.frames);
        let readings = Vec::from_iter(frames().flat_map(|it| it.readings()));
        let rows = rows::rows_of(&Vec::from_iter(&readings), &mut Vec::new());
        let keys = Vec::from_iter(due.iter().map(|(host, it)| (*host, it.epoch)));
        let mut windows = self.windows_of(keys).await?;
        let mut is_sample = |row: &&Row<'_>| {
            let reading = row.reading?;
            let window = windows
                .get(&(reading.observer, reading.order.epoch))?
                .as_ref()?;
            let key = StateKey {
                observer: reading.observer,
                meter: &row.received.meter.name,
                resource_id: &row.received.resource_id,
            };
            let mut state = self.cache.state(key)?.clone();
            let is_selected = !window.seen.contains(reading.order.seq.unsigned_abs())
                && self
                    .downsampling
                    .selects(key.meter, &reading, &mut state.in_history, &mut 1);
            // Only the cache records the sample. Another owner finds its sequence number in `ha_seen`.
            self.cache.set_state(key, state);
            Some(is_selected)
        };
        let samples = Vec::from_iter(rows.iter().filter(|row| is_sample(row) == Some(true)));
        self.put_history(&samples).await?;

        let mut changed = Vec::new();
        for (host, samples) in &due {
            if let Some(Some(mut window)) = windows.remove(&(*host, samples.epoch)) {
                window.seen.merge(&samples.seqs);
                report.closed_gaps += window.seen.close_gaps(MAX_GAPS);
                changed.push(((*host, samples.epoch), window));
            }
        }
        self.put_changed_windows(changed).await?;
        let uses = frames().filter_map(|it| Some((it.observer.as_str(), key_number(it.proof)?)));
        self.put_key_uses(uses.collect()).await?;
        Ok(samples.len())
    }
}
