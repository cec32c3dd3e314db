//! Corrects plain samples that are dated after a host's first authenticated reading.
//!
//! Plain samples about a host are rejected once it has authenticated. Plain samples that were stored earlier can have
//! timestamps in the future. The documented "last six" query, which reads a host's six newest samples, would then
//! return them instead of the host's own readings. Their timestamps are therefore moved to just before the first
//! authenticated reading.

use std::collections::{BTreeMap, HashSet};

use ha_model::{UtcTime, meters};

use crate::error::StoreError;
use crate::plan::batch::Deduplicated;
use crate::plan::rows::Row;
use crate::session::values;
use crate::write::transaction::Transaction;

/// The "last six" query counts samples recorded within this many microseconds.
const WINDOW_MICROS: i64 = 240_000_000;
/// The "last six" query counts timestamps up to this far in the future.
const AHEAD_MICROS: i64 = 60_000_000;

const OPERATION: &str = "failed to correct post-dated samples";

impl Transaction {
    /// Corrects the history of hosts that first authenticated in this batch. Call it after their key use is stored.
    pub(crate) async fn correct_postdated(
        &mut self,
        deduplicated: &Deduplicated<'_>,
    ) -> Result<(), StoreError> {
        let hosts = self.find_newly_authenticated(deduplicated).await?;
        let Some(from) = hosts.iter().map(|(_, first)| *first).min() else {
            return Ok(());
        };
        let mut plain = self.read_plain_samples(deduplicated, from).await?;
        for (host, first) in hosts {
            let mut samples = plain.remove(host).unwrap_or_default();
            samples.retain(|(at, _)| *at >= first);
            samples.sort_unstable();
            self.move_before(host, first, &samples).await?;
        }
        Ok(())
    }

    /// Lists the hosts that first authenticated in this transaction, each with its earliest timestamp in the batch.
    async fn find_newly_authenticated<'a>(
        &mut self,
        deduplicated: &Deduplicated<'a>,
    ) -> Result<Vec<(&'a str, UtcTime)>, StoreError> {
        // Only a host whose key use this transaction has written can be new.
        let written: HashSet<&str> = self
            .cache
            .key_uses
            .iter()
            .filter(|(_, at)| **at == self.now)
            .map(|((host, _), _)| host.as_str())
            .collect();
        let mut earliest: BTreeMap<&str, UtcTime> = BTreeMap::new();
        let readings = deduplicated.new.iter().filter_map(Row::live);
        for reading in readings.filter(|reading| written.contains(reading.observer)) {
            let at = reading.observed_at;
            let earliest_at = earliest.entry(reading.observer).or_insert(at);
            *earliest_at = at.min(*earliest_at);
        }
        let hosts: Vec<(&str, UtcTime)> = earliest.into_iter().collect();

        let engine = self.engine;
        let operation = "failed to look up newly authenticated hosts";
        let query = "min(first_used_at) FROM ha_host_key WHERE observer = ?";
        let first_uses: Vec<(&(&str, UtcTime), Option<i64>)> = self
            .session
            .fetch_each(operation, query, &hosts, |(host, _)| {
                values![engine.text(host)]
            })
            .await?;
        Ok(first_uses
            .into_iter()
            .filter(|(_, first_used_at)| *first_used_at == Some(self.now))
            .map(|(host, _)| *host)
            .collect())
    }

    /// Reads the timestamps and IDs of the plain samples about newly authenticated hosts, dated `from` or later.
    async fn read_plain_samples(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        from: UtcTime,
    ) -> Result<BTreeMap<String, Vec<(UtcTime, i64)>>, StoreError> {
        let engine = self.engine;
        // Use one query for all hosts, because a whole fleet can authenticate at once. As in the "last six" query, the
        // database compares the names. The unary plus makes SQLite use the timestamp index.
        let text = "SELECT ha_host_key.observer, sample.id, sample.message_id, sample.timestamp FROM sample \
             JOIN meter ON meter.id = +sample.meter_id \
             JOIN resource ON resource.internal_id = +sample.resource_id \
             JOIN ha_host_key ON ha_host_key.observer = resource.resource_id AND ha_host_key.first_used_at = ? \
             WHERE meter.name = ? AND sample.timestamp >= ? AND sample.timestamp <= ? AND sample.recorded_at >= ?";
        let format_micros = |micros| engine.format_time(UtcTime::from_unix_micros(micros));
        let values = values![
            self.now,
            &*meters::STORAGE_CONNECTIVITY.name,
            engine.format_time(from),
            format_micros(self.now + WINDOW_MICROS + AHEAD_MICROS),
            format_micros(self.now - WINDOW_MICROS)
        ];
        let samples: Vec<(String, i64, Option<String>, String)> =
            self.session.fetch_all(OPERATION, text, values).await?;
        // The query also finds the hosts' own samples, which this batch has just stored.
        let own_samples: HashSet<_> = deduplicated
            .new
            .iter()
            .filter_map(|row| Some((row.reading?.observer, engine.text(&row.received.message_id))))
            .collect();
        let mut plain: BTreeMap<String, Vec<(UtcTime, i64)>> = BTreeMap::new();
        for (host, id, message_id, timestamp) in samples {
            let is_own = message_id.as_deref().is_some_and(|message_id| {
                own_samples.contains(&(host.as_str(), message_id.into()))
            });
            if !is_own && let Some(at) = engine.read_timestamp(&timestamp) {
                plain.entry(host).or_default().push((at, id));
            }
        }
        Ok(plain)
    }

    /// Moves the timestamps of samples to just before `first`. `samples` holds (timestamp, ID) pairs in ascending
    /// order.
    async fn move_before(
        &mut self,
        host: &str,
        first: UtcTime,
        samples: &[(UtcTime, i64)],
    ) -> Result<(), StoreError> {
        let (Some((oldest, _)), Some((newest, _))) = (samples.first(), samples.last()) else {
            return Ok(());
        };
        let corrected = UtcTime::from_unix_micros(first.unix_micros().min(self.now) - 1);
        let text = format!(
            "UPDATE sample SET timestamp = '{}' WHERE id IN (*)",
            self.engine.format_time(corrected)
        );
        let ids: Vec<i64> = samples.iter().map(|(_, id)| *id).collect();
        self.session.run_for(OPERATION, &text, &ids).await?;
        tracing::warn!(
            host,
            samples = ids.len(),
            %oldest,
            %newest,
            %corrected,
            "corrected unauthenticated samples that were dated after the host's first authenticated reading"
        );
        Ok(())
    }
}
