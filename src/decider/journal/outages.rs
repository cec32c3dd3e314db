//! Stores the guests' outages, and reads them for operators.

use std::collections::BTreeMap;

use ha_db::error::StoreError;
use ha_db::queries::name_lists::fetch_for_names;
use ha_db::session::{FromRow, OnConflict, SqlColumn, SqlRow, SqlTable, SqlValue, table, values};
use ha_decider_core::outages::Outage;
use ha_model::{UtcTime, named};
use sqlx::AssertSqlSafe;

use super::columns::{name, number};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};
use crate::evidence::Label;

const OUTAGES: SqlTable = table(
    "ha_outage",
    "failed to store outages",
    OnConflict::Update(&["id"]),
);

const SELECT: &str = "SELECT id, instance, name, project, host, cause, started_at, state, ended_at, resumed_on, \
     incident, remaining FROM ha_outage";

const READ_OPERATION: &str = "failed to read outages";

/// The most outages that one transaction stores. It locks the lease, for which the decider's steps wait.
const BATCH_ROWS_MAX: usize = 500;

/// Selects the outages that overlap a period.
#[derive(Debug, Clone, Copy)]
pub struct OutageFilter<'a> {
    pub since: UtcTime,
    pub until: UtcTime,
    /// An instance's UUID, short ID or name.
    pub instance: Option<&'a str>,
    pub project: Option<&'a str>,
    /// The host on which the guest stopped working.
    pub host: Option<&'a str>,
    /// The maximum number to return; the newest are kept.
    pub limit: u32,
}

/// The condition that a column has a UUID, or one that begins with a short ID. It takes [`id_values`].
fn has_id(column: &str) -> String {
    format!("({column} = ? OR substr({column}, 1, 8) = ?)")
}

fn id_values(id: &str) -> Vec<SqlValue> {
    values![id.to_ascii_lowercase(), id.to_ascii_lowercase()]
}

impl Journal {
    /// Adds or updates outages, if this decider still holds the lease.
    pub async fn store_outages(&self, token: u64, outages: &[Outage]) -> Result<(), JournalError> {
        for batch in outages.chunks(BATCH_ROWS_MAX) {
            transaction!(self, |session| {
                self.hold(session, token).await?;
                let text = "SELECT coalesce(max(id), 0) FROM ha_outage";
                let mut last_id: i64 = session.fetch_one(OUTAGES.operation, text, vec![]).await?;
                let mut rows = Vec::new();
                for outage in batch {
                    if outage.id == 0 {
                        last_id += 1;
                        rows.push(to_row(last_id, outage));
                    } else {
                        rows.push(to_row(number(outage.id), outage));
                    }
                }
                Ok(session.put(&OUTAGES, rows).await?)
            })?;
        }
        Ok(())
    }

    /// The outages that have not ended.
    pub async fn open_outages(&self) -> Result<Vec<Outage>, JournalError> {
        self.read_outages(format!("{SELECT} WHERE ended_at IS NULL"), vec![])
            .await
    }

    /// Returns the selected outages, newest first.
    pub async fn outages(&self, filter: OutageFilter<'_>) -> Result<Vec<Outage>, JournalError> {
        let mut text =
            format!("{SELECT} WHERE (ended_at IS NULL OR ended_at >= ?) AND started_at <= ?");
        let mut values = values![filter.since.unix_micros(), filter.until.unix_micros()];
        if let Some(instance) = filter.instance {
            text += &format!(" AND ({} OR name = ?)", has_id("instance"));
            values.extend(id_values(instance).into_iter().chain(values![instance]));
        }
        for (column, wanted) in [("project", filter.project), ("host", filter.host)] {
            if let Some(wanted) = wanted {
                text += &format!(" AND {column} = ?");
                values.push(wanted.into());
            }
        }
        text += " ORDER BY started_at DESC, name, id LIMIT ?";
        values.push(i64::from(filter.limit).into());
        self.read_outages(text, values).await
    }

    /// The outages that belong to these incidents, ordered by incident and then by their start.
    pub async fn outages_of_incidents(&self, ids: &[u64]) -> Result<Vec<Outage>, JournalError> {
        // The IDs are numbers, so they are safe in the text. No incident has the ID 0, which keeps the list valid.
        let list: Vec<String> = ids.iter().chain([&0]).map(u64::to_string).collect();
        let text = format!(
            "{SELECT} WHERE incident IN ({}) ORDER BY incident, started_at, id",
            list.join(", ")
        );
        self.read_outages(text, vec![]).await
    }

    /// Whether an outage or an agent knows an instance with this UUID, short ID or name.
    pub async fn knows_instance(&self, instance: &str) -> Result<bool, JournalError> {
        let in_outages = format!(
            "SELECT id FROM ha_outage WHERE {} OR name = ?",
            has_id("instance")
        );
        let in_reports = format!(
            "SELECT 1 FROM ha_present WHERE meter = 'instance.state' AND {}",
            has_id("resource")
        );
        let values = id_values(instance);
        Ok(self.has_row(&in_reports, values.clone()).await?
            || self
                .has_row(&in_outages, [values, values![instance]].concat())
                .await?
            || self
                .labels_with(instance)
                .await?
                .any(|label| label.name == instance))
    }

    /// Whether an outage or an agent knows an instance of this project.
    pub async fn knows_project(&self, project: &str) -> Result<bool, JournalError> {
        let in_outages = "SELECT id FROM ha_outage WHERE project = ?";
        Ok(self.has_row(in_outages, values![project]).await?
            || self
                .labels_with(project)
                .await?
                .any(|label| label.project == project))
    }

    /// Returns the names and projects of the guests that a host has last reported as active.
    pub async fn active_guests(&self, host: &str) -> Result<Vec<Label>, JournalError> {
        let text = "SELECT metadata FROM ha_present \
             WHERE observer = ? AND meter = 'instance.state' AND place <> 'gone' AND value NOT IN (5, 6)";
        let rows: Vec<String> = query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, text, values![host])
                .await?)
        })?;
        let labels = rows.iter().map(|metadata| serde_json::from_str(metadata));
        Ok(labels.flatten().collect())
    }

    async fn has_row(&self, select: &str, values: Vec<SqlValue>) -> Result<bool, JournalError> {
        let text = AssertSqlSafe(format!("{select} LIMIT 1"));
        let rows: Vec<i64> = query!(self.reader, |session| {
            Ok(session.fetch_all(READ_OPERATION, text, values).await?)
        })?;
        Ok(!rows.is_empty())
    }

    /// Returns the labels of the reported instances that have this text as some value of their metadata.
    async fn labels_with(&self, value: &str) -> Result<impl Iterator<Item = Label>, JournalError> {
        let text = "SELECT metadata FROM ha_present WHERE meter = 'instance.state' AND instr(metadata, ?) > 0";
        let values = values![serde_json::Value::from(value).to_string()];
        let rows: Vec<String> = query!(self.reader, |session| {
            Ok(session.fetch_all(READ_OPERATION, text, values).await?)
        })?;
        Ok(rows
            .into_iter()
            .filter_map(|metadata| serde_json::from_str(&metadata).ok()))
    }

    /// Returns when the latest ended outage of each of these instances has ended.
    pub async fn last_outage_ends(
        &self,
        instances: &[String],
    ) -> Result<BTreeMap<String, UtcTime>, JournalError> {
        let text = "SELECT instance, max(ended_at) FROM ha_outage \
             WHERE ended_at IS NOT NULL AND instance IN (*) GROUP BY instance";
        let rows: Vec<(String, i64)> = query!(self.reader, |session| {
            Ok(fetch_for_names(session, READ_OPERATION, text, instances).await?)
        })?;
        let ends = rows.into_iter();
        Ok(ends
            .map(|(instance, at)| (instance, UtcTime::from_unix_micros(at)))
            .collect())
    }

    async fn read_outages(
        &self,
        text: String,
        values: Vec<SqlValue>,
    ) -> Result<Vec<Outage>, JournalError> {
        let rows: Vec<OutageRow> = query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, AssertSqlSafe(text), values)
                .await?)
        })?;
        Ok(rows.into_iter().map(|OutageRow(outage)| outage).collect())
    }
}

fn to_row(id: i64, outage: &Outage) -> Vec<SqlColumn> {
    vec![
        ("id", id.into()),
        ("instance", name(&outage.instance).into()),
        ("name", name(&outage.name).into()),
        ("project", name(&outage.project).into()),
        ("host", name(&outage.host).into()),
        ("cause", outage.cause.as_str().into()),
        ("started_at", outage.started_at.unix_micros().into()),
        ("state", outage.state.as_str().into()),
        ("ended_at", outage.ended_at.map(UtcTime::unix_micros).into()),
        ("resumed_on", outage.resumed_on.as_deref().map(name).into()),
        ("incident", outage.incident.map(number).into()),
        ("remaining", name(&outage.remaining).into()),
    ]
}

struct OutageRow(Outage);

impl FromRow for OutageRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let id = row.read::<i64>()?.cast_unsigned();
        let damaged = || StoreError::Damaged {
            table: OUTAGES.name,
            subject: format!("outage {id}"),
        };
        Ok(OutageRow(Outage {
            id,
            instance: row.read()?,
            name: row.read()?,
            project: row.read()?,
            host: row.read()?,
            cause: named(&row.read::<String>()?).ok_or_else(damaged)?,
            started_at: UtcTime::from_unix_micros(row.read()?),
            state: named(&row.read::<String>()?).ok_or_else(damaged)?,
            ended_at: row.read::<Option<i64>>()?.map(UtcTime::from_unix_micros),
            resumed_on: row.read()?,
            incident: row.read::<Option<i64>>()?.map(i64::cast_unsigned),
            remaining: row.read()?,
        }))
    }
}
