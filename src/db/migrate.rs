//! The [`Database`] methods that create, migrate and describe the schema.

use ha_model::Secret;

use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::schema::{self, DatabaseInfo};
use crate::session::{Access, DbTarget};

impl Database {
    /// Creates or migrates the schema, adopting an existing Ceilometer database with its data.
    /// Returns one line per action taken.
    ///
    /// Idempotent. It is atomic where the engine has transactional DDL; elsewhere a second run
    /// completes an interrupted one. A newer schema or an unknown `migrate_version` is refused and
    /// left unchanged.
    pub async fn dbsync(connection: &Secret) -> Result<Vec<String>, StoreError> {
        schema::dbsync(&DbTarget::of(connection)?).await
    }

    /// Migrates an outdated schema. Unlike [`Database::dbsync`], it never creates or adopts one.
    pub async fn upgrade(connection: &Secret) -> Result<Vec<String>, StoreError> {
        schema::upgrade(&DbTarget::of(connection)?).await
    }

    /// Converts `sample.id` of an adopted database to 64 bits, reporting progress. This can take hours, during which no
    /// readings are stored.
    pub async fn widen(
        connection: &Secret,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<(), StoreError> {
        schema::widen(&DbTarget::of(connection)?, progress).await
    }

    /// Whether [`Database::widen`] would stop the writes to every database of a Galera cluster.
    pub async fn widening_blocks_a_cluster(connection: &Secret) -> Result<bool, StoreError> {
        let mut session = DbTarget::of(connection)?.connect(Access::Read).await?;
        // Galera blocks all writes during a schema change. None is needed if the IDs already have 64 bits.
        let blocks = session.is_on_galera() && !schema::sample_ids(&mut session).await?.is_wide();
        session.close().await;
        Ok(blocks)
    }

    /// Whether the database was adopted from Ceilometer or migrated from release 0.1.
    pub async fn is_taken_over(&self) -> Result<bool, StoreError> {
        with_reader!(self, |session| schema::is_taken_over(session))
    }

    /// The fraction of sample IDs that is still unused.
    pub async fn sample_id_headroom(&self) -> Result<f64, StoreError> {
        let ids = with_reader!(self, |session| schema::sample_ids(session))?;
        Ok(ids.headroom())
    }

    /// Returns the server version, schema version and database time.
    pub async fn info(&self) -> Result<DatabaseInfo, StoreError> {
        with_reader!(self, |session| schema::info(session))
    }
}
