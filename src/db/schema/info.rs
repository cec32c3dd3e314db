//! Describes a database: server version, whether it was taken over from Ceilometer, and remaining sample IDs.

use ha_model::UtcTime;

use super::versions::{SCHEMA_VERSION, TAKEN_OVER};
use crate::error::StoreError;
use crate::session::{DbSession, values};

/// A description of a reachable database whose schema this build can use.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseInfo {
    /// The engine's name and version, as it reports them.
    pub engine: String,
    /// The schema version of the `ha_*` tables.
    pub schema: i64,
    /// The database's current time.
    pub now: UtcTime,
    /// The fraction of sample IDs that is still unused.
    pub sample_ids_free: f64,
    /// Whether sample IDs have 64 bits. An adopted database has 32-bit IDs until `dbsync --widen` converts them.
    pub has_wide_sample_ids: bool,
    /// Whether the history was started by Ceilometer or by release 0.1.
    pub is_taken_over: bool,
}

/// Describes the database with a few cheap queries, reading its clock last.
pub(crate) async fn info(session: &mut DbSession) -> Result<DatabaseInfo, StoreError> {
    let text = session.engine().choose(
        "SELECT 'SQLite ' || sqlite_version()",
        "SELECT concat(@@version_comment, ' ', version())",
    );
    let engine = session
        .fetch_one("failed to read the server version", text, vec![])
        .await?;
    let ids = sample_ids(session).await?;
    Ok(DatabaseInfo {
        engine,
        schema: SCHEMA_VERSION,
        sample_ids_free: ids.headroom(),
        has_wide_sample_ids: ids.is_wide(),
        is_taken_over: is_taken_over(session).await?,
        now: UtcTime::from_unix_micros(session.now().await?),
    })
}

/// Whether the history was started by Ceilometer or by release 0.1.
pub(crate) async fn is_taken_over(session: &mut DbSession) -> Result<bool, StoreError> {
    let text = "SELECT count(*) FROM ha_schema WHERE version = ?";
    let operation = "failed to read ha_schema";
    let found: i64 = session
        .fetch_one(operation, text, values![TAKEN_OVER])
        .await?;
    Ok(found > 0)
}

/// Usage of the `sample.id` range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampleIds {
    /// The highest ID in use; 0 if there are no samples.
    pub(super) highest: i64,
    /// The highest ID that the column's type can hold.
    limit: i64,
}

impl SampleIds {
    /// The fraction of IDs that is still unused.
    #[allow(clippy::cast_precision_loss)] // three significant digits suffice
    pub(crate) fn headroom(self) -> f64 {
        (self.limit - self.highest) as f64 / self.limit as f64
    }

    /// Whether the column has 64 bits.
    pub(crate) fn is_wide(self) -> bool {
        self.limit == i64::MAX
    }
}

/// Reads the usage of the `sample.id` range.
pub(crate) async fn sample_ids(session: &mut DbSession) -> Result<SampleIds, StoreError> {
    // The limits are `i64::MAX` and `i32::MAX`. SQLite's integers always have 64 bits.
    let text = session.engine().choose(
        "SELECT coalesce(max(id), 0), 9223372036854775807 FROM sample",
        "SELECT coalesce(max(id), 0), CASE (SELECT data_type FROM information_schema.columns \
         WHERE table_schema = DATABASE() AND table_name = 'sample' AND column_name = 'id') \
         WHEN 'bigint' THEN 9223372036854775807 ELSE 2147483647 END FROM sample",
    );
    let operation = "failed to read the highest sample ID";
    let (highest, limit) = session.fetch_one(operation, text, vec![]).await?;
    Ok(SampleIds { highest, limit })
}
