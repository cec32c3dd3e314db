//! Inserts samples into Ceilometer's tables, with any `meter`, `resource` and `metadata_*` rows that they need.
//!
//! A sample refers to its meter and its resource by ID. To *resolve* one is to put its ID into the writer's cache, by
//! looking the row up or else inserting it. A resource has one row for each version of its metadata.

pub(crate) mod export_lease;
mod postdated;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ha_model::{Received, ReceivedMeter, UtcTime};

use super::cache::ResourceHash;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::rows::{self, ResourceKey, Row};
use crate::session::{Engine, OnConflict, SqlColumn, SqlTable, SqlValue, table, values};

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

/// A resource whose ID is not cached.
struct UncachedResource<'a> {
    hash: ResourceHash,
    /// A message that needs the resource.
    received: &'a Received,
    key: ResourceKey,
    /// The text for the column `resource_metadata`.
    metadata: Option<Arc<str>>,
}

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
        self.insert_samples(new, &hashes).await
    }

    /// Inserts rows whose meters and resources are resolved. `hashes` has the cache key of each row's resource.
    async fn insert_samples(
        &mut self,
        new: &[&Row<'_>],
        hashes: &[ResourceHash],
    ) -> Result<(), StoreError> {
        let engine = self.engine;
        let recorded_at: Arc<str> = engine
            .format_time(UtcTime::from_unix_micros(self.now))
            .into();
        let ids: Vec<(i64, i64)> = new
            .iter()
            .zip(hashes)
            .map(|(row, hash)| self.cached_ids(row.received, *hash))
            .collect::<Result<_, _>>()?;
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

    /// The IDs of a message's meter and resource, which must have been resolved.
    fn cached_ids(
        &self,
        received: &Received,
        hash: ResourceHash,
    ) -> Result<(i64, i64), StoreError> {
        let Some(&meter_id) = self.cache.meters.get(&received.meter) else {
            return Err(damaged_row("meter", &received.meter.name));
        };
        let Some(&resource_id) = self.cache.resources.get(&hash) else {
            return Err(damaged_row("resource", &received.resource_id));
        };
        Ok((meter_id, resource_id))
    }

    /// Caches a meter's ID, and inserts the meter if it is new.
    async fn resolve_meter(&mut self, meter: &ReceivedMeter) -> Result<(), StoreError> {
        if self.cache.meters.contains_key(meter) {
            return Ok(());
        }
        let ReceivedMeter { name, kind, unit } = meter;
        let kind = kind.as_deref().map(|kind| self.engine.text(kind));
        let unit = unit.as_deref().map(|unit| self.engine.text(unit));
        let values = values![self.engine.text(name), kind, unit];
        // Type and unit may be null. MySQL ignores letter case and trailing spaces here, as does the table's unique
        // key.
        let text = self.engine.choose(
            "SELECT min(id) FROM meter WHERE name = ? AND type IS ? AND unit IS ?",
            "SELECT min(id) FROM meter WHERE name = ? AND type <=> ? AND unit <=> ?",
        );
        let operation = "failed to look up a meter";
        let existing_id: Option<i64> = self
            .session
            .fetch_one(operation, text, values.clone())
            .await?;
        let id = match existing_id {
            Some(id) => id,
            None => {
                let text = "INSERT INTO meter (name, type, unit) VALUES (?,?,?)";
                let inserted = self
                    .session
                    .run("failed to store a meter", text, values)
                    .await?;
                inserted.last_id
            }
        };
        self.cache.meters.insert(meter.clone(), id);
        Ok(())
    }

    /// Caches the IDs of the rows' resources, and inserts those that are new.
    async fn resolve_resources(
        &mut self,
        new: &[&Row<'_>],
        hashes: &[ResourceHash],
    ) -> Result<(), StoreError> {
        let uncached = self.uncached_resources(new, hashes);
        self.cache_existing_resources(&uncached).await?;
        self.put_resources(&uncached).await
    }

    /// The distinct resources of these rows whose IDs are not cached. `hashes` has the cache key of each row.
    fn uncached_resources<'a>(
        &self,
        new: &[&Row<'a>],
        hashes: &[ResourceHash],
    ) -> Vec<UncachedResource<'a>> {
        let mut uncached = Vec::new();
        let mut seen = HashSet::new();
        for (row, &hash) in new.iter().zip(hashes) {
            if !self.cache.resources.contains_key(&hash) && seen.insert(hash) {
                let (key, metadata) = rows::resource_key_and_metadata(row.received);
                uncached.push(UncachedResource {
                    hash,
                    received: row.received,
                    key,
                    metadata,
                });
            }
        }
        uncached
    }

    /// Looks up the resources, and caches the IDs of those that have a row.
    async fn cache_existing_resources(
        &mut self,
        uncached: &[UncachedResource<'_>],
    ) -> Result<(), StoreError> {
        let engine = self.engine;
        let query = resource_id_query(engine);
        let parameters = |resource: &UncachedResource<'_>| {
            // The query compares `resource_id` twice: first for the index, and last for the exact match.
            let mut values = key_values(&resource.key, engine);
            let resource_id = values.first().cloned();
            values.extend(resource_id);
            values
        };
        let operation = "failed to look up resources";
        let existing_ids: Vec<(&UncachedResource<'_>, Option<i64>)> = self
            .session
            .fetch_each(operation, &query, uncached, parameters)
            .await?;
        for (resource, id) in existing_ids {
            if let Some(id) = id {
                self.cache.resources.insert(resource.hash, id);
            }
        }
        Ok(())
    }

    /// Inserts the resources whose IDs are still not cached, with their metadata, and caches the new IDs.
    async fn put_resources(&mut self, uncached: &[UncachedResource<'_>]) -> Result<(), StoreError> {
        let mut inserted_ids = HashMap::new();
        let mut metadata_rows = Vec::new();
        for resource in uncached {
            if self.cache.resources.contains_key(&resource.hash) {
                continue;
            }
            // Metadata that differs only in key order has another hash, but the same `key`, and must share the row.
            if let Some(id) = inserted_ids.get(&resource.key) {
                self.cache.resources.insert(resource.hash, *id);
                continue;
            }
            let id = self.insert_resource(resource).await?;
            for (table, key, value) in rows::flatten(&resource.received.metadata, self.engine) {
                let row = vec![
                    ("id", id.into()),
                    ("meta_key", key.into()),
                    ("value", value),
                ];
                metadata_rows.push((table, row));
            }
            inserted_ids.insert(&resource.key, id);
            self.cache.resources.insert(resource.hash, id);
        }
        self.put_metadata(metadata_rows).await
    }

    /// Inserts a row into `resource`, and returns its ID.
    async fn insert_resource(
        &mut self,
        resource: &UncachedResource<'_>,
    ) -> Result<i64, StoreError> {
        let mut values = key_values(&resource.key, self.engine);
        values.push(resource.metadata.as_ref().into());
        let text = "INSERT INTO resource \
             (resource_id, user_id, project_id, source_id, metadata_hash, resource_metadata) \
             VALUES (?,?,?,?,?,?)";
        let inserted = self
            .session
            .run("failed to store a resource", text, values)
            .await?;
        Ok(inserted.last_id)
    }

    /// Inserts metadata rows, each given with the name of its table, one table at a time.
    async fn put_metadata(
        &mut self,
        mut metadata: Vec<(&'static str, Vec<SqlColumn>)>,
    ) -> Result<(), StoreError> {
        for table in &METADATA {
            let of_table = metadata.extract_if(.., |(name, _)| *name == table.name);
            let rows = of_table.map(|(_, row)| row);
            self.session.put(table, rows).await?;
        }
        Ok(())
    }
}

/// The query for the ID of one resource, without the leading `SELECT`.
fn resource_id_query(engine: Engine) -> String {
    // The first condition finds the candidates through the index on `resource_id`. The others select the exact match:
    // a unary plus stops SQLite from choosing another index, and MySQL needs a binary comparison.
    let exact_match = |column: &str| match engine {
        Engine::Sqlite => format!("+{column} IS ?"),
        Engine::Mysql => format!("CAST({column} AS BINARY) <=> CAST(? AS BINARY)"),
    };
    let columns = [
        "user_id",
        "project_id",
        "source_id",
        "metadata_hash",
        "resource_id",
    ];
    let all_columns_match = columns.map(exact_match).join(" AND ");
    format!("min(internal_id) FROM resource WHERE resource_id = ? AND {all_columns_match}")
}

fn damaged_row(table: &'static str, subject: &str) -> StoreError {
    StoreError::Damaged {
        table,
        subject: subject.to_owned(),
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
    let user_id = user_id.as_deref().map(|id| engine.text(id));
    let project_id = project_id.as_deref().map(|id| engine.text(id));
    values![
        engine.text(resource_id),
        user_id,
        project_id,
        engine.text(source),
        key.metadata_hash()
    ]
}
