//! Inserts samples, with any `meter`, `resource` and `metadata_*` rows that they need.

pub(crate) mod export_lease;
mod postdated;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ha_model::{Received, ReceivedMeter, UtcTime};

use super::cache::ResourceHash;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::rows::{self, ResourceKey, Row};
use crate::session::{Engine, OnConflict, SqlTable, SqlValue, intact, table, values};

/// Ceilometer's `sample` table.
const SAMPLES: SqlTable = table("sample", "failed to store samples", OnConflict::Fail);

/// The metadata tables, one per value type. If two flattened keys collide, the first is kept.
pub(crate) const METADATA: [SqlTable; 4] = [
    table(
        "metadata_text",
        "failed to store resource metadata",
        OnConflict::Ignore,
    ),
    table(
        "metadata_int",
        "failed to store resource metadata",
        OnConflict::Ignore,
    ),
    table(
        "metadata_float",
        "failed to store resource metadata",
        OnConflict::Ignore,
    ),
    table(
        "metadata_bool",
        "failed to store resource metadata",
        OnConflict::Ignore,
    ),
];

/// An uncached resource: its cache key, a message that needs it, its row key and its metadata.
type Uncached<'a> = (ResourceHash, &'a Received, (ResourceKey, Option<Arc<str>>));

impl Transaction {
    /// Stores rows in Ceilometer's tables.
    pub(crate) async fn put_history(&mut self, new: &[&Row<'_>]) -> Result<(), StoreError> {
        for row in new {
            self.resolve_meter(&row.received.meter).await?;
        }
        let hashes: Vec<ResourceHash> = new
            .iter()
            .map(|row| self.cache.resource_hash(row.received))
            .collect();
        self.resolve_resources(new, &hashes).await?;
        let engine = self.engine;
        let recorded_at: Arc<str> = engine
            .format_time(UtcTime::from_unix_micros(self.now))
            .into();
        let ids = new.iter().zip(&hashes).map(|(row, hash)| {
            let Received {
                meter, resource_id, ..
            } = row.received;
            let meter_id = self.cache.meters.get(meter).ok_or(());
            let found = self.cache.resources.get(hash).ok_or(());
            let meter_id = *intact("meter", &meter.name, meter_id)?;
            Ok((meter_id, *intact("resource", resource_id, found)?))
        });
        let ids: Vec<(i64, i64)> = ids.collect::<Result<_, StoreError>>()?;
        let samples = new.iter().zip(ids).map(|(row, (meter_id, resource_id))| {
            let received = row.received;
            let timestamp = received.timestamp.map(|at| engine.format_time(at));
            vec![
                ("meter_id", meter_id.into()),
                ("resource_id", resource_id.into()),
                ("volume", received.volume.into()),
                ("timestamp", timestamp.into()),
                ("recorded_at", (&recorded_at).into()),
                ("message_signature", engine.text(&received.signature).into()),
                ("message_id", engine.text(&received.message_id).into()),
            ]
        });
        self.session.put(&SAMPLES, samples).await
    }

    async fn resolve_meter(&mut self, meter: &ReceivedMeter) -> Result<(), StoreError> {
        if self.cache.meters.contains_key(meter) {
            return Ok(());
        }
        let ReceivedMeter { name, kind, unit } = meter;
        let [kind, unit] = [kind, unit].map(|word| word.as_deref().map(|it| self.engine.text(it)));
        let values = values![self.engine.text(name), kind, unit];
        // Type and unit may be null. MySQL ignores letter case and trailing spaces here, as does the table's unique
        // key.
        let text = self.engine.choose(
            "SELECT min(id) FROM meter WHERE name = ? AND type IS ? AND unit IS ?",
            "SELECT min(id) FROM meter WHERE name = ? AND type <=> ? AND unit <=> ?",
        );
        let operation = "failed to look up a meter";
        let find = self.session.fetch_one(operation, text, values.clone());
        let id = match find.await? {
            Some(id) => id,
            None => {
                let text = "INSERT INTO meter (name, type, unit) VALUES (?,?,?)";
                let put = self.session.run("failed to store a meter", text, values);
                put.await?.last_id
            }
        };
        self.cache.meters.insert(meter.clone(), id);
        Ok(())
    }

    async fn resolve_resources(
        &mut self,
        new: &[&Row<'_>],
        hashes: &[ResourceHash],
    ) -> Result<(), StoreError> {
        let engine = self.engine;
        let (mut uncached, mut seen) = (Vec::new(), HashSet::new());
        for (row, hash) in new.iter().zip(hashes) {
            if !self.cache.resources.contains_key(hash) && seen.insert(*hash) {
                uncached.push((*hash, row.received, rows::resource_of(row.received)));
            }
        }
        // The `resource_id` index finds the candidates. A unary plus stops SQLite from choosing another index, and
        // MySQL needs a binary comparison for an exact match.
        let same = |column| {
            let mysql = format!("CAST({column} AS BINARY) <=> CAST(? AS BINARY)");
            engine.choose(format!("+{column} IS ?"), mysql)
        };
        let columns = "user_id project_id source_id metadata_hash resource_id";
        let same: Vec<String> = columns.split(' ').map(same).collect();
        let same = same.join(" AND ");
        let query = format!("min(internal_id) FROM resource WHERE resource_id = ? AND {same}");
        let key = |(_, _, (key, _)): &Uncached<'_>| {
            let mut values = key_values(key, engine);
            values.extend(values.first().cloned());
            values
        };
        let operation = "failed to look up resources";
        let fetch = self.session.fetch_each(operation, &query, &uncached, key);
        let found: Vec<(&Uncached<'_>, Option<i64>)> = fetch.await?;
        let found = found.into_iter();
        let found = found.filter_map(|((hash, ..), id)| Some((*hash, id?)));
        self.cache.resources.extend(found);
        self.put_resources(&uncached).await
    }

    /// Inserts the resources that do not exist yet.
    async fn put_resources(&mut self, uncached: &[Uncached<'_>]) -> Result<(), StoreError> {
        let engine = self.engine;
        let (mut made, mut metadata) = (HashMap::new(), Vec::new());
        for (hash, received, (key, text)) in uncached {
            if self.cache.resources.contains_key(hash) {
                continue;
            }
            let id = match made.get(key) {
                Some(id) => *id,
                None => {
                    let mut values = key_values(key, engine);
                    values.push(text.as_ref().into());
                    let text = "INSERT INTO resource \
                         (resource_id, user_id, project_id, source_id, metadata_hash, resource_metadata) \
                         VALUES (?,?,?,?,?,?)";
                    let put = self.session.run("failed to store a resource", text, values);
                    let id = put.await?.last_id;
                    for (table, key, value) in rows::flatten(&received.metadata, engine) {
                        let (id, key) = (("id", id.into()), ("meta_key", key.into()));
                        metadata.push((table, vec![id, key, ("value", value)]));
                    }
                    made.insert(key, id);
                    id
                }
            };
            self.cache.resources.insert(*hash, id);
        }
        for table in &METADATA {
            let of_table = metadata.extract_if(.., |(name, _)| *name == table.name);
            let rows = of_table.map(|(_, row)| row);
            self.session.put(table, rows).await?;
        }
        Ok(())
    }
}

/// The columns `resource_id`, `user_id`, `project_id`, `source_id` and `metadata_hash`.
fn key_values(key: &ResourceKey, engine: Engine) -> Vec<SqlValue> {
    let ResourceKey {
        resource_id,
        user_id,
        project_id,
        source,
        metadata_md5: _,
    } = key;
    let [user_id, project_id] = [user_id, project_id].map(|id| id.as_deref());
    let [user_id, project_id] = [user_id, project_id].map(|id| id.map(|id| engine.text(id)));
    values![
        engine.text(resource_id),
        user_id,
        project_id,
        engine.text(source),
        key.metadata_hash()
    ]
}
