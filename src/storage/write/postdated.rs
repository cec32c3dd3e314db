//! Keeps plain samples from outvoting a host's first authenticated readings.
//!
//! Plain samples about a host are rejected once it has authenticated. Those stored earlier can have timestamps in the
//! future, and would then rank above the host's own readings in the released "last six" query. Their timestamps are
//! moved to just before the first authenticated reading.

use std::collections::{BTreeMap, HashSet};

use super::transaction::Transaction;
use crate::model::{UtcTime, meters};
use crate::storage::error::StoreError;
use crate::storage::plan::batch::Sorted;
use crate::storage::plan::rows::Row;
use crate::storage::session::values;

/// The query counts samples recorded within this many microseconds.
const WINDOW_MICROS: i64 = 240_000_000;
/// It counts timestamps up to this far in the future.
const AHEAD_MICROS: i64 = 60_000_000;

impl Transaction {
    /// Corrects the history of hosts that first authenticated in this batch. Call it after their key use is stored.
    pub(super) async fn correct_postdated(
        &mut self,
        sorted: &Sorted<'_>,
    ) -> Result<(), StoreError> {
        let uses = self.memory.key_uses.iter();
        let written = uses.filter(|(_, at)| **at == self.now);
        let written: HashSet<&str> = written.map(|((host, _), _)| host.as_str()).collect();
        let mut earliest: BTreeMap<&str, UtcTime> = BTreeMap::new();
        let readings = sorted.new.iter().filter_map(Row::live);
        for reading in readings.filter(|reading| written.contains(reading.observer)) {
            let at = reading.observed_at;
            let known = earliest.entry(reading.observer).or_insert(at);
            *known = at.min(*known);
        }
        let hosts = Vec::from_iter(earliest);
        let engine = self.engine;
        let operation = "failed to look up newly authenticated hosts";
        let question = "min(first_used_at) FROM ha_host_key WHERE observer = ?";
        let ask = self
            .session
            .ask_each(operation, question, &hosts, |(host, _)| {
                values![engine.text(host)]
            });
        let found: Vec<(&(&str, UtcTime), Option<i64>)> = ask.await?;
        for ((host, first), authenticated_at) in found {
            if authenticated_at == Some(self.now) {
                self.move_before(host, *first, sorted).await?;
            }
        }
        Ok(())
    }

    async fn move_before(
        &mut self,
        host: &str,
        first: UtcTime,
        sorted: &Sorted<'_>,
    ) -> Result<(), StoreError> {
        let (engine, now) = (self.engine, self.now);
        let moment = |micros| engine.moment(UtcTime::from_unix_micros(micros));
        let operation = "failed to correct post-dated samples";
        // As in the query, the database compares the names, and SQLite's unary plus selects the timestamp index.
        let text = "SELECT sample.id, sample.message_id, sample.timestamp FROM sample \
             JOIN meter ON meter.id = +sample.meter_id \
             JOIN resource ON resource.internal_id = +sample.resource_id \
             WHERE meter.name = ? AND resource.resource_id = ? \
             AND sample.timestamp >= ? AND sample.timestamp <= ? AND sample.recorded_at >= ? \
             ORDER BY sample.timestamp";
        let values = values![
            &*meters::STORAGE_CONNECTIVITY.name,
            engine.text(host),
            moment(first.unix_micros()),
            moment(now + WINDOW_MICROS + AHEAD_MICROS),
            moment(now - WINDOW_MICROS)
        ];
        let mut found: Vec<(i64, Option<String>, String)> =
            self.session.ask(operation, text, values).await?;
        let own = sorted.new.iter();
        let own = own.filter(|row| row.ours.is_some_and(|reading| reading.observer == host));
        let own: HashSet<_> = own
            .map(|row| engine.text(&row.received.message_id))
            .collect();
        found.retain(|(_, id, _)| id.as_deref().is_none_or(|id| !own.contains(id)));
        let (Some((.., oldest)), Some((.., newest))) = (found.first(), found.last()) else {
            return Ok(());
        };
        let corrected = first.unix_micros().min(now).saturating_sub(1);
        let text = format!(
            "UPDATE sample SET timestamp = '{}' WHERE id IN (*)",
            moment(corrected)
        );
        let ids: Vec<i64> = found.iter().map(|(id, ..)| *id).collect();
        self.session.run_for(operation, &text, &ids).await?;
        let shown = |text: &str| engine.read_moment(text).map(|at| at.to_string());
        tracing::warn!(
            host,
            samples = ids.len(),
            oldest = shown(oldest),
            newest = shown(newest),
            corrected = %UtcTime::from_unix_micros(corrected),
            "corrected unauthenticated samples that were dated after the host's first authenticated reading"
        );
        Ok(())
    }
}
