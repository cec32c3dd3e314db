//! Describes a database: server version, whether it was taken over from Ceilometer, and remaining sample IDs.

use super::versions::{SCHEMA_VERSION, TAKEN_OVER};
use crate::model::UtcTime;
use crate::storage::error::StoreError;
use crate::storage::session::{DbSession, values};

/// A database that answers and has the tables of this build.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseInfo {
    /// The engine and its version, in its own words.
    pub engine: String,
    /// The version of our tables.
    pub schema: i64,
    /// Its clock.
    pub now: UtcTime,
    /// The share of the numbers of samples that is still free.
    pub sample_ids_free: f64,
    /// Whether these numbers have 64 bits; those of a database that was taken over have fewer until
    /// they are widened.
    pub has_wide_sample_ids: bool,
    /// Whether its history was started by Ceilometer or by release 3bc7489.
    pub is_taken_over: bool,
}

/// Asks short questions, its clock last.
pub(crate) async fn info(session: &mut DbSession) -> Result<DatabaseInfo, StoreError> {
    let text = session.engine().choose(
        "SELECT 'SQLite ' || sqlite_version()",
        "SELECT concat(@@version_comment, ' ', version())",
    );
    let engine = session
        .ask_one("failed to read the server version", text, vec![])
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

/// Whether the history was started by Ceilometer or by release 3bc7489.
pub(crate) async fn is_taken_over(session: &mut DbSession) -> Result<bool, StoreError> {
    let text = "SELECT count(*) FROM ha_schema WHERE version = ?";
    let operation = "failed to read ha_schema";
    let found: i64 = session
        .ask_one(operation, text, values![TAKEN_OVER])
        .await?;
    Ok(found > 0)
}

/// Usage of the `sample.id` range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampleIds {
    pub(super) highest: i64,
    limit: i64,
}

impl SampleIds {
    /// The share of all numbers that is still free.
    #[allow(clippy::cast_precision_loss)] // a share needs no more than three digits
    pub(crate) fn headroom(self) -> f64 {
        (self.limit - self.highest) as f64 / self.limit as f64
    }

    pub(super) fn is_wide(self) -> bool {
        self.limit == i64::MAX
    }
}

/// Reads the usage of the `sample.id` range.
pub(crate) async fn sample_ids(session: &mut DbSession) -> Result<SampleIds, StoreError> {
    let text = session.engine().choose(
        "SELECT coalesce(max(id), 0), 9223372036854775807 FROM sample",
        "SELECT coalesce(max(id), 0), CASE (SELECT data_type FROM information_schema.columns \
         WHERE table_schema = DATABASE() AND table_name = 'sample' AND column_name = 'id') \
         WHEN 'bigint' THEN 9223372036854775807 ELSE 2147483647 END FROM sample",
    );
    let operation = "failed to read the highest sample ID";
    let (highest, limit) = session.ask_one(operation, text, vec![]).await?;
    Ok(SampleIds { highest, limit })
}
