//! The [`Database`] methods that write readings, collector heartbeats and Nova notifications.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use ha_model::{NovaNotification, Received};
use ha_support::clock;

use super::database::{Database, with_reader, with_writer};
use super::error::StoreError;
use super::write::liveness::cross_check;
use super::write::liveness::heartbeat::{
    self, CollectorHeartbeat, HeartbeatInputs, Listened, ListeningCollector,
};
use super::write::quiet::{QuietRoute, WatermarkReport};
use super::write::report::StoreReport;

/// How often the connection that checks the collector's heartbeats is reopened. An older one could lead to a server
/// that readers no longer reach, and opening one for each heartbeat would double their cost.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

impl Database {
    /// Stores a batch atomically, except for individual messages that are rejected.
    ///
    /// Storing a batch twice has no further effect. The data is visible to other connections when
    /// this returns.
    pub async fn store<M: Borrow<Received>>(&self, batch: &[M]) -> Result<StoreReport, StoreError> {
        let messages: Vec<&Received> = batch.iter().map(M::borrow).collect();
        self.writer()?.await.store(&messages).await
    }

    /// Returns the handle to which a receiver offers its frames. The caller must then call
    /// [`Database::advance_watermarks`] every second.
    pub fn quiet_route(&self) -> QuietRoute {
        QuietRoute(Arc::clone(&self.quiet_frames))
    }

    /// Whether [`Database::advance_watermarks`] has anything to do.
    pub fn keeps_frames(&self) -> bool {
        self.quiet_frames.lock().has_work()
    }

    /// The number of readings that are kept in memory, and whose arrival the database does not show yet.
    pub fn kept_readings(&self) -> usize {
        self.quiet_frames.lock().pending_readings()
    }

    /// Records the arrival of the kept frames in the watermarks.
    pub async fn advance_watermarks(&self) -> Result<WatermarkReport, StoreError> {
        self.writer()?.await.advance_watermarks().await
    }

    /// Updates current state from these readings before their history is stored. Returns the number of states updated.
    ///
    /// History and deduplication records are untouched, so each reading can still be stored once
    /// with [`Database::store`]. Older readings of a state establish how long its value has held.
    pub async fn store_states(&self, readings: &[Arc<Received>]) -> Result<u64, StoreError> {
        with_writer!(self, |transaction| transaction.store_states(readings))
    }

    /// Records a collector heartbeat, which shows that the collector was receiving until it was
    /// sent.
    ///
    /// A connection that was opened within the last five seconds must see the previous heartbeat. If it does not, the
    /// database was replaced and the open connections are closed.
    pub async fn prove_listening(
        &self,
        listener: &mut ListeningCollector,
        heartbeat: CollectorHeartbeat,
    ) -> Result<Listened, StoreError> {
        self.receptions.lock().start(&listener.host);
        let inputs = self.read_heartbeat_inputs(listener).await?;
        if !inputs.is_from_database_of(listener) {
            self.close().await;
            listener.forget_last_heartbeat();
            return Err(StoreError::Elsewhere);
        }
        with_writer!(self, |transaction| {
            transaction.prove_listening(listener, inputs, heartbeat)
        })
    }

    /// Reads what a heartbeat needs, over a connection that is at most [`RECONNECT_INTERVAL`] old.
    async fn read_heartbeat_inputs(
        &self,
        listener: &mut ListeningCollector,
    ) -> Result<HeartbeatInputs, StoreError> {
        let mut reader = self.heartbeat_reader.lock().await;
        let (connection, reconnect_at) = &mut *reader;
        if clock::now() >= *reconnect_at {
            connection.close().await;
            *reconnect_at = clock::now() + RECONNECT_INTERVAL;
        }
        let (mut session, _is_reused) = connection.take().await?;
        let result = heartbeat::read_inputs(&mut session, listener).await;
        connection.put_back(session, result).await
    }

    /// Compares external probe results with the agents' own reports, and stores the resulting corrections.
    ///
    /// Returns true if the caller must repeat the check even if no state changes: something was corrected, or a host
    /// that fails its probes may yet turn out to be reporting.
    pub async fn cross_check(&self) -> Result<bool, StoreError> {
        let corrections = with_reader!(self, |session| cross_check::find(session))?;
        if corrections.is_empty() {
            return Ok(corrections.has_suspect_hosts);
        }
        with_writer!(self, |transaction| transaction.correct(corrections))?;
        Ok(true)
    }

    /// Stores Nova notifications, ignoring duplicates.
    pub async fn store_notifications(
        &self,
        notifications: &[NovaNotification],
    ) -> Result<(), StoreError> {
        with_writer!(self, |transaction| transaction
            .store_notifications(notifications))
    }

    /// Acquires or renews the Gnocchi export lease and records `sent`, the last exported sample ID.
    /// Returns the last exported ID, or `None` if another collector holds the lease.
    pub async fn claim_gnocchi(&self, sent: Option<i64>) -> Result<Option<i64>, StoreError> {
        with_writer!(self, |transaction| transaction.claim_gnocchi(sent))
    }
}
