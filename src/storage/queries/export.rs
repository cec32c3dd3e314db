//! Reads samples in ID order for export to Gnocchi.

use sqlx::AssertSqlSafe;

use crate::model::UtcTime;
use crate::storage::error::StoreError;
use crate::storage::session::{DbSession, FromRow, SqlRow, values};

/// A sample as Gnocchi is told of it.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredSample {
    /// Its number.
    pub id: i64,
    /// What it is about.
    pub resource: String,
    /// Who owns that.
    pub user: Option<String>,
    /// Which project owns that.
    pub project: Option<String>,
    /// What was measured.
    pub meter: String,
    /// In which unit.
    pub unit: Option<String>,
    /// What came of it.
    pub volume: Option<f64>,
    /// When it was taken, or else recorded.
    pub taken_at: Option<UtcTime>,
}

impl FromRow for StoredSample {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(StoredSample {
            id: row.read()?,
            resource: row.read::<Option<String>>()?.unwrap_or_default(),
            user: row.read()?,
            project: row.read()?,
            meter: row.read()?,
            unit: row.read()?,
            volume: row.read()?,
            taken_at: row.read_moment()?,
        })
    }
}

/// The numbers of the first and the last sample that there are; 0 if there is none.
pub(crate) async fn sample_range(session: &mut DbSession) -> Result<(i64, i64), StoreError> {
    let text = "SELECT coalesce(min(id), 0), coalesce(max(id), 0) FROM sample";
    session
        .ask_one("failed to read the sample ID range", text, values![])
        .await
}

/// The next samples behind a number, up to another one.
pub(crate) async fn samples_between(
    session: &mut DbSession,
    (after, until): (i64, i64),
    most: usize,
) -> Result<Vec<StoredSample>, StoreError> {
    let select = session.engine().select_samples_first();
    let text = format!(
        "{select} sample.id, resource.resource_id, resource.user_id, resource.project_id, meter.name, meter.unit, \
         sample.volume, coalesce(sample.timestamp, sample.recorded_at) \
         FROM sample JOIN meter ON meter.id = sample.meter_id \
         JOIN resource ON resource.internal_id = sample.resource_id \
         WHERE sample.id > ? AND sample.id <= ? ORDER BY sample.id LIMIT ?"
    );
    let values = values![after, until, i64::try_from(most).unwrap_or(i64::MAX)];
    session
        .ask(
            "failed to read samples for export to Gnocchi",
            AssertSqlSafe(text),
            values,
        )
        .await
}
