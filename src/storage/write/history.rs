//! Inserts samples, with any `meter`, `resource` and `metadata_*` rows that they need.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::cache::ResourceMark;
use super::transaction::Transaction;
use crate::model::{Received, ReceivedMeter, UtcTime};
use crate::storage::error::StoreError;
use crate::storage::plan::rows::{self, ResourceKey, Row};
use crate::storage::session::{Engine, Existing, SqlTable, SqlValue, intact, table, values};

/// History itself.
const SAMPLES: SqlTable = table("sample", "failed to store samples", Existing::Never);

/// The tables that hold metadata, each the values of one type. Of two keys that read the same the first is kept.
pub(crate) const METADATA: [SqlTable; 4] = [
    table(
        "metadata_text",
        "failed to store resource metadata",
        Existing::Stays,
    ),
    table(
        "metadata_int",
        "failed to store resource metadata",
        Existing::Stays,
    ),
    table(
        "metadata_float",
        "failed to store resource metadata",
        Existing::Stays,
    ),
    table(
        "metadata_bool",
        "failed to store resource metadata",
        Existing::Stays,
    ),
];

/// A resource that isn't remembered: by what it will be, a message that needs it, its key and its metadata.
type Unknown<'a> = (ResourceMark, &'a Received, (ResourceKey, Option<Arc<str>>));

impl Transaction {
    /// Stores rows in Ceilometer's tables.
    pub(crate) async fn put_history(&mut self, new: &[&Row<'_>]) -> Result<(), StoreError> {
        for row in new {
            self.learn_meter(&row.received.meter).await?;
        }
        let marks: Vec<ResourceMark> = new
            .iter()
            .map(|row| self.memory.mark(row.received))
            .collect();
        self.learn_resources(new, &marks).await?;
        let engine = self.engine;
        let recorded_at: Arc<str> = engine.moment(UtcTime::from_unix_micros(self.now)).into();
        let ids = new.iter().zip(&marks).map(|(row, mark)| {
            let Received {
                meter, resource_id, ..
            } = row.received;
            let meter_id = self.memory.meters.get(meter).ok_or(());
            let found = self.memory.resources.get(mark).ok_or(());
            let meter_id = *intact("meter", &meter.name, meter_id)?;
            Ok((meter_id, *intact("resource", resource_id, found)?))
        });
        let ids: Vec<(i64, i64)> = ids.collect::<Result<_, StoreError>>()?;
        let samples = new.iter().zip(ids).map(|(row, (meter_id, resource_id))| {
            let received = row.received;
            let timestamp = received.timestamp.map(|at| engine.moment(at));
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

    async fn learn_meter(&mut self, meter: &ReceivedMeter) -> Result<(), StoreError> {
        if self.memory.meters.contains_key(meter) {
            return Ok(());
        }
        let ReceivedMeter { name, kind, unit } = meter;
        let [kind, unit] = [kind, unit].map(|word| word.as_deref().map(|it| self.engine.text(it)));
        let values = values![self.engine.text(name), kind, unit];
        // Type and unit may be null. In MySQL letter case and blanks at the end don't count, as in the table's own key.
        let text = self.engine.choose(
            "SELECT min(id) FROM meter WHERE name = ? AND type IS ? AND unit IS ?",
            "SELECT min(id) FROM meter WHERE name = ? AND type <=> ? AND unit <=> ?",
        );
        let operation = "failed to look up a meter";
        let find = self.session.ask_one(operation, text, values.clone());
        let id = match find.await? {
            Some(id) => id,
            None => {
                let text = "INSERT INTO meter (name, type, unit) VALUES (?,?,?)";
                let put = self.session.run("failed to store a meter", text, values);
                put.await?.last_id
            }
        };
        self.memory.meters.insert(meter.clone(), id);
        Ok(())
    }

    async fn learn_resources(
        &mut self,
        new: &[&Row<'_>],
        marks: &[ResourceMark],
    ) -> Result<(), StoreError> {
        let engine = self.engine;
        let (mut unknown, mut seen) = (Vec::new(), HashSet::new());
        for (row, mark) in new.iter().zip(marks) {
            if !self.memory.resources.contains_key(mark) && seen.insert(*mark) {
                unknown.push((*mark, row.received, rows::resource_of(row.received)));
            }
        }
        // The index finds the resource. With a unary plus SQLite chooses no other one, and MySQL's collation is
        // exact only about bytes.
        let same = |column| {
            let mysql = format!("CAST({column} AS BINARY) <=> CAST(? AS BINARY)");
            engine.choose(format!("+{column} IS ?"), mysql)
        };
        let columns = "user_id project_id source_id metadata_hash resource_id";
        let same: Vec<String> = columns.split(' ').map(same).collect();
        let same = same.join(" AND ");
        let question = format!("min(internal_id) FROM resource WHERE resource_id = ? AND {same}");
        let key = |(_, _, (key, _)): &Unknown<'_>| {
            let mut values = key_values(key, engine);
            values.extend(values.first().cloned());
            values
        };
        let operation = "failed to look up resources";
        let ask = self.session.ask_each(operation, &question, &unknown, key);
        let found: Vec<(&Unknown<'_>, Option<i64>)> = ask.await?;
        let found = found.into_iter();
        let found = found.filter_map(|((mark, ..), id)| Some((*mark, id?)));
        self.memory.resources.extend(found);
        self.put_resources(&unknown).await
    }

    /// Makes the resources that aren't there.
    async fn put_resources(&mut self, unknown: &[Unknown<'_>]) -> Result<(), StoreError> {
        let engine = self.engine;
        let (mut made, mut metadata) = (HashMap::new(), Vec::new());
        for (mark, received, (key, text)) in unknown {
            if self.memory.resources.contains_key(mark) {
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
            self.memory.resources.insert(*mark, id);
        }
        for table in &METADATA {
            let of_it = metadata.extract_if(.., |(name, _)| *name == table.name);
            let rows = of_it.map(|(_, row)| row);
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
