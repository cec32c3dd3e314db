//! Reads samples in ID order for export to Gnocchi.

use ha_model::UtcTime;
use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::session::{DbSession, FromRow, SqlRow, values};

/// A stored sample with the fields that are exported to Gnocchi.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredSample {
    /// The sample's ID.
    pub id: i64,
    /// The resource ID.
    pub resource: String,
    /// The user who owns the resource.
    pub user: Option<String>,
    /// The project that owns the resource.
    pub project: Option<String>,
    /// The meter's name.
    pub meter: String,
    /// The meter's unit.
    pub unit: Option<String>,
    /// The measured value.
    pub volume: Option<f64>,
    /// When the sample was taken, or when it was recorded if it has no timestamp.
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
            taken_at: row.read_timestamp()?,
        })
    }
}

/// Reads up to `limit` samples with `after < id <= until`, in ID order.
pub(crate) async fn samples_between(
    session: &mut DbSession,
    after: i64,
    until: i64,
    limit: usize,
) -> Result<Vec<StoredSample>, StoreError> {
    let select = session.engine().select_samples_first();
    let text = format!(
        "{select} sample.id, resource.resource_id, resource.user_id, resource.project_id, meter.name, meter.unit, \
         sample.volume, coalesce(sample.timestamp, sample.recorded_at) \
         FROM sample JOIN meter ON meter.id = sample.meter_id \
         JOIN resource ON resource.internal_id = sample.resource_id \
         WHERE sample.id > ? AND sample.id <= ? ORDER BY sample.id LIMIT ?"
    );
    let values = values![after, until, i64::try_from(limit).unwrap_or(i64::MAX)];
    session
        .fetch_all(
            "failed to read samples for export to Gnocchi",
            AssertSqlSafe(text),
            values,
        )
        .await
}
