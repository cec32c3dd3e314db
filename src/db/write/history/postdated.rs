//! Corrects plain samples that are dated after a host's first authenticated reading.
//!
//! Plain samples about a host are rejected once its agent has authenticated, but those that were stored earlier can
//! have timestamps in the future. The documented "last six" query, which reads a host's six newest samples, would then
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

/// A row of `sample`. Samples sort by timestamp.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StoredSample {
    timestamp: UtcTime,
    id: i64,
}

impl Transaction {
    /// Corrects the history of hosts that first authenticated in this batch. Call it after their key use is stored.
    pub(crate) async fn correct_postdated(
        &mut self,
        deduplicated: &Deduplicated<'_>,
    ) -> Result<(), StoreError> {
        let hosts = self.find_newly_authenticated(deduplicated).await?;
        let Some(earliest) = hosts.iter().map(|(_, first_reading)| *first_reading).min() else {
            return Ok(());
        };
        let mut plain_by_host = self.read_plain_samples(deduplicated, earliest).await?;
        for (host, first_reading) in hosts {
            let mut postdated = plain_by_host.remove(host).unwrap_or_default();
            postdated.retain(|sample| sample.timestamp >= first_reading);
            postdated.sort_unstable();
            self.move_before(host, first_reading, &postdated).await?;
        }
        Ok(())
    }

    /// Lists the hosts that first authenticated in this transaction, each with its earliest timestamp in the batch.
    async fn find_newly_authenticated<'a>(
        &mut self,
        deduplicated: &Deduplicated<'a>,
    ) -> Result<Vec<(&'a str, UtcTime)>, StoreError> {
        let hosts = self.hosts_with_key_use_written_now(deduplicated);
        let engine = self.engine;
        let operation = "failed to look up newly authenticated hosts";
        let query = "min(first_used_at) FROM ha_host_key WHERE observer = ?";
        let first_uses: Vec<(&(&str, UtcTime), Option<i64>)> = self
            .session
            .fetch_each(operation, query, &hosts, |(host, _)| {
                values![engine.text(host)]
            })
            .await?;
        // A first use that this transaction has recorded is dated exactly `self.now`.
        Ok(first_uses
            .into_iter()
            .filter(|(_, first_used_at)| *first_used_at == Some(self.now))
            .map(|(host, _)| *host)
            .collect())
    }

    /// Lists the hosts whose row in `ha_host_key` this transaction has written, each with its earliest timestamp in the
    /// batch. Only these hosts can have authenticated for the first time.
    fn hosts_with_key_use_written_now<'a>(
        &self,
        deduplicated: &Deduplicated<'a>,
    ) -> Vec<(&'a str, UtcTime)> {
        let mut hosts: HashSet<&str> = HashSet::new();
        for ((host, _key_number), written_at) in &self.cache.key_uses {
            if *written_at == self.now {
                hosts.insert(host.as_str());
            }
        }
        let mut earliest: BTreeMap<&'a str, UtcTime> = BTreeMap::new();
        for reading in deduplicated.new.iter().filter_map(Row::live) {
            if hosts.contains(reading.reporter) {
                let at = reading.observed_at;
                let earliest_at = earliest.entry(reading.reporter).or_insert(at);
                *earliest_at = at.min(*earliest_at);
            }
        }
        earliest.into_iter().collect()
    }

    /// Reads the plain samples about newly authenticated hosts that are dated `from` or later, by host.
    async fn read_plain_samples(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        from: UtcTime,
    ) -> Result<BTreeMap<String, Vec<StoredSample>>, StoreError> {
        let engine = self.engine;
        // Use one query for all hosts, because a whole fleet can authenticate at once. As in the "last six" query, the
        // database compares the names. The unary plus makes SQLite use the timestamp index.
        let text = "SELECT ha_host_key.observer, sample.id, sample.message_id, sample.timestamp FROM sample \
             JOIN meter ON meter.id = +sample.meter_id \
             JOIN resource ON resource.internal_id = +sample.resource_id \
             JOIN ha_host_key ON ha_host_key.observer = resource.resource_id AND ha_host_key.first_used_at = ? \
             WHERE meter.name = ? AND sample.timestamp >= ? AND sample.timestamp <= ? AND sample.recorded_at >= ?";
        let format_micros = |micros| engine.format_time(UtcTime::from_unix_micros(micros));
        // Limit the search to the samples that the "last six" query can return, now or before they leave its window.
        let timestamp_max = self.now + WINDOW_MICROS + AHEAD_MICROS;
        let recorded_at_min = self.now - WINDOW_MICROS;
        let values = values![
            self.now,
            &*meters::STORAGE_CONNECTIVITY.name,
            engine.format_time(from),
            format_micros(timestamp_max),
            format_micros(recorded_at_min)
        ];
        let samples: Vec<(String, i64, Option<String>, String)> =
            self.session.fetch_all(OPERATION, text, values).await?;
        // The query also finds the hosts' own samples, which this batch has just stored.
        let own_samples: HashSet<_> = deduplicated
            .new
            .iter()
            .filter_map(|row| Some((row.reading?.reporter, engine.text(&row.received.message_id))))
            .collect();
        let mut plain: BTreeMap<String, Vec<StoredSample>> = BTreeMap::new();
        for (host, id, message_id, timestamp) in samples {
            let is_own = message_id.as_deref().is_some_and(|message_id| {
                own_samples.contains(&(host.as_str(), message_id.into()))
            });
            if !is_own && let Some(timestamp) = engine.read_timestamp(&timestamp) {
                let sample = StoredSample { timestamp, id };
                plain.entry(host).or_default().push(sample);
            }
        }
        Ok(plain)
    }

    /// Dates the sorted samples one microsecond before the host's first reading, or before now if that is earlier.
    async fn move_before(
        &mut self,
        host: &str,
        first_reading: UtcTime,
        samples: &[StoredSample],
    ) -> Result<(), StoreError> {
        let (Some(first), Some(last)) = (samples.first(), samples.last()) else {
            return Ok(());
        };
        let oldest = first.timestamp;
        let newest = last.timestamp;
        let corrected = UtcTime::from_unix_micros(first_reading.unix_micros().min(self.now) - 1);
        let text = format!(
            "UPDATE sample SET timestamp = '{}' WHERE id IN (*)",
            self.engine.format_time(corrected)
        );
        let ids: Vec<i64> = samples.iter().map(|sample| sample.id).collect();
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
