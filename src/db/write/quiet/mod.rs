//! Accounts for the unchanged frames that a collector keeps in memory; see [`crate::plan::quiet`].
//!
//! [`Transaction::advance_watermarks`] is the main flow.

mod incomplete_polls;
mod superseded;
mod tables;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use ha_model::{Received, meters};
use ha_wire::RepeatedFrame;
use parking_lot::Mutex;

use super::report::StoreReport;
use super::state::state_rows::key_number;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::batch::{StateKey, Windows};
use crate::plan::history::downsampling::NewestSample;
use crate::plan::ownership::ForeignHost;
use crate::plan::quiet::{
    Arrival, Clock, DueSamples, Interruption, Publication, QuietFrames, RowKey, StoredHost,
    StoredReadings, WatermarkState,
};
use crate::plan::rows::{self, Row};
use crate::plan::seq_set::MAX_GAPS;

/// How long a collector waits for a host's owner to store a history sample that is due. Several collectors can receive
/// the same frame. If the owner has not stored the sample by then, this collector takes the host over and stores it.
const OWNER_WAIT_MICROS: i64 = 2_000_000;

/// How many hosts' stored states are held in memory at once to find their bases.
const LOOKUPS_MAX: usize = 512;

/// The route that most readings take: an unchanged frame stays in memory, and only a watermark records its arrival.
#[derive(Debug, Clone)]
pub struct QuietRoute(pub(crate) Arc<Mutex<QuietFrames>>);

impl QuietRoute {
    /// Announces that the watermarks are about to advance for the last time.
    pub fn close(&self) {
        self.0.lock().announce_last_publication();
    }

    /// Keeps a frame if it may need no storing, and returns the frames of its host that must be stored. It never waits
    /// for the database, so the receiver's thread calls it.
    pub fn offer(&self, frame: RepeatedFrame) -> Vec<RepeatedFrame> {
        self.0.lock().keep_or_forward(frame)
    }

    /// Announces the readings of a frame that is stored without being offered. Returns the frames to store before it.
    pub fn announce(&self, readings: &[Received]) -> Vec<RepeatedFrame> {
        match Interruption::by(readings) {
            Some(interruption) => self.0.lock().interrupt(interruption),
            None => Vec::new(),
        }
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
            ahead: self.clock_lead,
        }
    }

    /// Records the arrival of all frames that are kept in memory, and pauses [`QuietFrames`] to do so. The caller must
    /// call `resume` afterwards, and before that `forget_registrations` if the transaction failed.
    pub(super) async fn advance_watermarks(&mut self) -> Result<WatermarkReport, StoreError> {
        // Pause before reading the clock, so that no frame in this publication has arrived later than `self.now`.
        self.quiet_frames.lock().pause();
        self.now = self.session.now().await?;
        let clock = self.clock();
        let mut publication = Publication::default();
        self.reconcile_registrations().await?;
        self.resolve_incomplete_polls().await?;
        self.forward_for_first_samples();
        let hosts_to_register = self
            .quiet_frames
            .lock()
            .record_arrivals(clock, &mut publication);
        for hosts in hosts_to_register.chunks(LOOKUPS_MAX) {
            self.register(hosts, &mut publication).await?;
        }
        self.quiet_frames
            .lock()
            .advance_watermarks(clock, &mut publication);
        self.put_publication(&publication).await?;

        for arrival in &publication.arrivals {
            self.receptions
                .lock()
                .record(&arrival.frame.path, &arrival.reading(), self.now);
        }
        let mut report = count_readings(&publication);
        let samples = self.put_due_samples(&mut report).await?;
        // The readings count as stored and as having updated their states, although only a watermark records them.
        // Those that did not become samples count as omitted by downsampling.
        report.thinned = report.stored.saturating_sub(samples);
        report.moved = report.stored as u64;
        Ok(WatermarkReport {
            report,
            arrivals: publication.arrivals,
            returned: Vec::new(),
            lost: publication.dropped.samples,
        })
    }

    fn forward_for_first_samples(&self) {
        let mut quiet_frames = self.quiet_frames.lock();
        let budget = self.first_samples.limit(quiet_frames.host_count(), 0);
        quiet_frames.forward_for_first_samples(budget);
    }

    /// Finds the registrations of this collector that other transactions have closed or deleted, and revokes them in
    /// memory. No other collector opens these registrations, so comparing the number of open rows detects every such
    /// change.
    async fn reconcile_registrations(&mut self) -> Result<(), StoreError> {
        let Some(expected) = self.expected_watermarks() else {
            // The database's clock was set back.
            self.quiet_frames.lock().forget_registrations();
            return Ok(());
        };
        let all_stored = self.read_watermark_states().await?;
        for watermark in expected {
            let is_intact = |stored: &&WatermarkState| {
                stored.id == watermark.id && stored.newest == watermark.newest
            };
            let Some(&stored) = all_stored.iter().find(is_intact) else {
                // The database was restored, or has failed over to a replica that lags.
                self.quiet_frames.lock().forget_registrations();
                return Ok(());
            };
            if stored.open_rows != watermark.open_rows {
                self.revoke_ended(stored).await?;
            }
        }
        Ok(())
    }

    /// Drops the registrations on a watermark that other transactions have closed or deleted. `stored` is the state of
    /// the watermark in the database.
    async fn revoke_ended(&mut self, stored: WatermarkState) -> Result<(), StoreError> {
        for key in self.closed_registrations(stored.id).await? {
            self.quiet_frames.lock().revoke(&key);
        }
        // If the closed rows do not explain the difference, others were deleted.
        let expected = self.expected_watermarks().unwrap_or_default();
        let counts_match = expected.contains(&stored);
        if !counts_match {
            self.revoke_deleted(stored.id).await?;
        }
        Ok(())
    }

    /// Drops the registrations on a watermark that have no open row any more.
    async fn revoke_deleted(&mut self, watermark: i64) -> Result<(), StoreError> {
        let open: HashSet<RowKey> = self
            .open_registrations(watermark)
            .await?
            .into_iter()
            .collect();
        let mut quiet_frames = self.quiet_frames.lock();
        for key in quiet_frames.registration_keys(watermark) {
            if !open.contains(&key) {
                quiet_frames.revoke(&key);
            }
        }
        Ok(())
    }

    fn expected_watermarks(&self) -> Option<Vec<WatermarkState>> {
        self.quiet_frames.lock().expected_watermarks(self.clock())
    }

    /// Registers the series of these hosts, and deletes the rows that this makes useless.
    async fn register(
        &mut self,
        hosts: &[String],
        publication: &mut Publication,
    ) -> Result<(), StoreError> {
        let names: Vec<&str> = hosts.iter().map(String::as_str).collect();
        let stored = self.read_stored_hosts(&names).await?;
        let readings = self.read_stored_readings(&names).await?;
        let unknown_host = StoredHost::default();
        let no_readings = StoredReadings::default();
        let mut obsolete_keys = Vec::new();
        for name in names {
            obsolete_keys.extend(self.quiet_frames.lock().register(
                name,
                stored.get(name).unwrap_or(&unknown_host),
                readings.get(name).unwrap_or(&no_readings),
                self.clock(),
                &mut new_watermark_id,
                publication,
            ));
        }
        self.delete_registrations(&obsolete_keys).await
    }

    /// Stores the history of the kept frames, and records their sequence numbers and authentication keys. Returns the
    /// number of samples. A host's owner does this, and another collector only if the owner has not.
    async fn put_due_samples(&mut self, report: &mut StoreReport) -> Result<usize, StoreError> {
        let hosts = self.quiet_frames.lock().hosts_with_due_samples();
        let foreign = self
            .find_foreign_hosts(hosts.iter().map(String::as_str))
            .await?;
        let due = self.take_due_samples(&hosts, &foreign);
        let names: Vec<&str> = due.iter().map(|(host, _)| *host).collect();
        let taken_over = names
            .iter()
            .copied()
            .filter(|host| foreign.contains_key(*host))
            .collect();
        self.take_over(taken_over).await?;
        self.load_states(names).await?;

        let epochs = due
            .iter()
            .map(|(host, samples)| (*host, samples.epoch))
            .collect();
        // A window is the deduplication record of one epoch: the sequence numbers that are already stored.
        let windows = self.load_windows(epochs).await?;
        let sample_count = self.put_due_history(&due, &windows).await?;
        self.put_due_seqs(&due, windows, report).await?;
        self.put_key_uses(key_uses(&due)).await?;
        Ok(sample_count)
    }

    /// Stores those readings of the due frames that downsampling selects, and returns their number.
    async fn put_due_history(
        &mut self,
        due: &[(&str, DueSamples)],
        windows: &Windows<'_>,
    ) -> Result<usize, StoreError> {
        let mut readings: Vec<Received> = Vec::new();
        // For each reading, the timestamp of the frame before its own.
        let mut previous_times = Vec::new();
        for kept in due.iter().flat_map(|(_, samples)| &samples.frames) {
            // Even a frame that begins no period supplies the first samples that were deferred.
            readings.extend(kept.frame.readings());
            previous_times.resize(readings.len(), kept.previous_at);
        }
        let messages: Vec<&Received> = readings.iter().collect();
        let mut ignored_refusals = Vec::new();
        let rows = rows::rows_of(&messages, &mut ignored_refusals);
        let mut selected: Vec<&Row<'_>> = Vec::new();
        for row in &rows {
            if let Some(&previous_at) = previous_times.get(row.index)
                && self.select_and_note_sample(row, previous_at, windows)
            {
                selected.push(row);
            }
        }
        self.put_history(&selected).await?;
        Ok(selected.len())
    }

    /// Adds the sequence numbers of the kept frames to their windows, so that later copies count as duplicates.
    async fn put_due_seqs<'h>(
        &mut self,
        due: &[(&'h str, DueSamples)],
        mut windows: Windows<'h>,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        let mut changed = Vec::new();
        for (host, samples) in due {
            let key = (*host, samples.epoch);
            if let Some(mut window) = windows.remove(&key).flatten() {
                window.seen.merge(&samples.seqs);
                report.closed_gaps += window.seen.close_gaps(MAX_GAPS);
                changed.push((key, window));
            }
        }
        self.put_changed_windows(changed).await
    }

    /// Takes the history that this collector must store now. `foreign` has the hosts that other collectors own.
    fn take_due_samples<'h>(
        &self,
        hosts: &'h [String],
        foreign: &HashMap<String, ForeignHost>,
    ) -> Vec<(&'h str, DueSamples)> {
        let mut due = Vec::new();
        for host in hosts {
            let owner = foreign.get(host);
            let action = |samples: &DueSamples| due_action(samples, owner, self.now);
            // Claimed samples leave memory at the commit, whether they are stored or discarded.
            let claimed = self
                .quiet_frames
                .lock()
                .claim_due_samples(host, |samples| action(samples) == DueAction::WaitForOwner);
            if let Some(samples) = claimed
                && action(&samples) == DueAction::Store
            {
                due.push((host.as_str(), samples));
            }
        }
        due
    }

    /// Decides whether a reading of a kept frame becomes a sample, and if so notes that in its cached state.
    /// `previous_at` is the timestamp of the frame before.
    fn select_and_note_sample(
        &mut self,
        row: &Row<'_>,
        previous_at: i64,
        windows: &Windows<'_>,
    ) -> bool {
        let Some(reading) = &row.reading else {
            return false;
        };
        let Some(Some(window)) = windows.get(&(reading.reporter, reading.order.epoch)) else {
            return false;
        };
        if window.seen.contains(reading.order.seq.unsigned_abs()) {
            return false;
        }
        let key = StateKey::of(row, reading);
        // A state's row does not record the samples of kept frames, but the previous frame's period has had its turn.
        let sample_at = |at| NewestSample {
            at,
            volume: reading.volume,
        };
        let cached = self.cache.state(key).cloned();
        let mut newest = match &cached {
            Some(state) => state
                .in_history
                .map(|sample| sample_at(sample.at.max(previous_at))),
            None if meters::properties(key.meter).is_uncached => Some(sample_at(previous_at)),
            None => return false,
        };
        // The budget always has room for this sample, so a sample that is due is never deferred.
        let mut budget = 1;
        let is_selected =
            self.downsampling
                .select_and_record(key.meter, reading, &mut newest, &mut budget);
        // Only the cache records the sample. Another owner finds its sequence number in `ha_seen`.
        if let Some(mut state) = cached {
            state.in_history = newest;
            self.cache.set_state(key, state);
        }
        is_selected
    }
}

/// Counts a publication's readings as stored, or as duplicates if they have also arrived on another path.
fn count_readings(publication: &Publication) -> StoreReport {
    let mut report = StoreReport {
        is_downsampled: true,
        stored: publication.dropped.repeats,
        duplicates: publication.dropped.copies,
        ..StoreReport::default()
    };
    for arrival in &publication.arrivals {
        let readings = arrival.frame.measurements.len();
        if arrival.is_copy {
            report.duplicates += readings;
        } else {
            report.stored += readings;
        }
    }
    report
}

/// Generates a random ID of 40 bits, because each `RandomState` hashes differently. An ID must be unique, but need not
/// be unpredictable. A short one keeps the statements short.
fn new_watermark_id() -> i64 {
    i64::try_from(RandomState::new().hash_one(0) >> 24).unwrap_or_default()
}

/// Each host with the number of the key that authenticated its due frames.
fn key_uses<'d>(due: &'d [(&str, DueSamples)]) -> Vec<(&'d str, u32)> {
    due.iter()
        .flat_map(|(_, samples)| &samples.frames)
        .map(|kept| (kept.frame.reporter.as_str(), key_number(kept.frame.proof)))
        .collect()
}

/// What this collector does with a host's history samples that are due.
#[derive(PartialEq, Eq)]
enum DueAction {
    Store,
    /// Keep them in memory, and decide again in the next publication.
    WaitForOwner,
    Discard,
}

/// Decides about a host's due samples. `other_owner` is None unless another collector owns the host.
fn due_action(samples: &DueSamples, other_owner: Option<&ForeignHost>, now: i64) -> DueAction {
    let Some(owner) = other_owner else {
        return DueAction::Store;
    };
    if owner_has_covered(owner, samples) {
        return DueAction::Discard;
    }
    // The time is negative if the clock was set back, which must not prolong the wait.
    let waited_micros = now - samples.since;
    if (0..OWNER_WAIT_MICROS).contains(&waited_micros) {
        DueAction::WaitForOwner
    } else {
        DueAction::Store
    }
}

/// Whether a host's owner has recorded the sequence numbers up to these samples, or stores another epoch.
fn owner_has_covered(owner: &ForeignHost, samples: &DueSamples) -> bool {
    let last_seq = samples
        .frames
        .iter()
        .flat_map(|kept| &kept.frame.measurements)
        .map(|(measurement, _)| measurement.seq)
        .max();
    owner.newest.epoch != samples.epoch || last_seq.is_none_or(|seq| owner.seen.last() >= seq)
}
