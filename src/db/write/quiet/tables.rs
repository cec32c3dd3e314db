//! Reads and writes the rows of `ha_steady`, `ha_watermark` and `ha_watermark_path`.
//!
//! A registration is *open* while its collector keeps receiving its base, and is *closed* when a newer reading replaces
//! one of the base's readings. See [`crate::plan::quiet`].
//!
//! A frame's readings are numbered `first_seq` to `last_seq`. Sequence numbers are divided into *blocks* of
//! [`BLOCK_READINGS`], and a registration has one row for each block that its frame touches.

use foldhash::HashMap;
use ha_model::meters;
use sqlx::AssertSqlSafe;

use crate::error::StoreError;
use crate::plan::quiet::{
    BLOCK_READINGS, PATH_BLOCK, Publication, RegistrationRow, RowKey, StoredHost, StoredReadings,
    StoredRegistration, WatermarkState,
};
use crate::plan::rows::ReadingOrder;
use crate::schema::quiet_views::{
    JOIN_MARK_PATH, LAST_REPEAT_EARLIEST, LAST_REPEAT_LATEST, REPEAT_COUNT, registration_rows,
};
use crate::session::{FromRow, OnConflict, SqlColumn, SqlRow, SqlTable, table, values};
use crate::write::transaction::Transaction;

const REGISTRATIONS: SqlTable = table(
    "ha_steady",
    "failed to register unchanged readings",
    OnConflict::Update(&[
        "observer",
        "epoch",
        "block",
        "first_seq",
        "watermark",
        "last_seq",
    ]),
);

const WATERMARKS: SqlTable = table(
    "ha_watermark",
    "failed to advance the watermarks",
    OnConflict::Replace,
)
.private();

const WATERMARK_PATHS: SqlTable = table(
    "ha_watermark_path",
    "failed to add a watermark",
    OnConflict::Replace,
)
.private();

const READ_OPERATION: &str = "failed to read the registrations of unchanged readings";

/// How long a watermark without registrations is kept: an hour.
const UNUSED_MICROS: i64 = 3600 * 1_000_000;

/// How many registrations one statement deletes.
const DELETE_CHUNK_SIZE: usize = 64;

impl Transaction {
    /// Reads what all collectors have registered about these hosts.
    pub(crate) async fn read_stored_hosts(
        &mut self,
        hosts: &[&str],
    ) -> Result<HashMap<String, StoredHost>, StoreError> {
        self.read_stored_hosts_from(hosts, ReadingOrder::FIRST)
            .await
    }

    /// Like [`Self::read_stored_hosts`], without the registrations of frames that end before the reading `from`.
    pub(crate) async fn read_stored_hosts_from(
        &mut self,
        hosts: &[&str],
        from: ReadingOrder,
    ) -> Result<HashMap<String, StoredHost>, StoreError> {
        let text = "SELECT observer, epoch, received_at - observed_at, seq, observed_at \
             FROM ha_observer_stored WHERE observer IN (*)";
        let agents: Vec<AgentRow> = self
            .session
            .fetch_for(READ_OPERATION, text, vec![], hosts)
            .await?;
        let mut by_host: HashMap<String, StoredHost> = agents
            .into_iter()
            .map(|AgentRow(name, host)| (name, host))
            .collect();
        // The rows of a registration agree, so only that of its first block is read.
        let text = format!(
            "SELECT steady.observer, steady.epoch, steady.first_seq, steady.watermark, steady.last_seq, steady.is_open, \
             mark_path.path, mark_path.believed_for, {LAST_REPEAT_EARLIEST}, {LAST_REPEAT_LATEST}, {REPEAT_COUNT} \
             FROM {} {JOIN_MARK_PATH} \
             WHERE (steady.block = {PATH_BLOCK} OR (steady.epoch, steady.last_seq) >= (?, ?)) \
             AND steady.observer IN (*) AND steady.block * {BLOCK_READINGS} <= steady.first_seq",
            registration_rows(self.engine)
        );
        let rows: Vec<StoredRegistration> = self
            .session
            .fetch_for(READ_OPERATION, &text, values![from.epoch, from.seq], hosts)
            .await?;
        for row in rows {
            let host = by_host.entry(row.key.reporter.clone()).or_default();
            host.rows.push(row);
        }
        Ok(by_host)
    }

    /// Reads which readings are the stored current state of these hosts.
    pub(crate) async fn read_stored_readings(
        &mut self,
        hosts: &[&str],
    ) -> Result<HashMap<String, StoredReadings>, StoreError> {
        let text = format!(
            "SELECT observer, epoch, seq, received_at, meter = 'instance.state', history_at \
             FROM ha_state_stored WHERE observer IN (*) AND meter NOT IN ({})",
            meters::history_only_list()
        );
        let rows: Vec<StoredReading> = self
            .session
            .fetch_for(READ_OPERATION, &text, vec![], hosts)
            .await?;
        let mut by_host: HashMap<String, StoredReadings> = HashMap::default();
        for row in rows {
            let readings = by_host.entry(row.host).or_default();
            readings.arrivals.insert(row.order, row.received_at);
            if row.is_instance {
                let order = Some(row.order);
                readings.newest_instance = readings.newest_instance.max(order);
                if !row.has_sample {
                    readings.newest_unsampled_instance =
                        readings.newest_unsampled_instance.max(order);
                }
            }
        }
        Ok(by_host)
    }

    /// Names `ha_steady` for a search by watermark. With only a few watermarks, MariaDB would scan the whole table.
    fn steady_table_with_index_hint(&self) -> &'static str {
        self.engine.choose(
            "ha_steady",
            "ha_steady FORCE INDEX (ix_ha_steady_watermark)",
        )
    }

    /// Reads the newest arrival and the number of open rows of each of this collector's watermarks. They include those
    /// of its earlier runs.
    pub(crate) async fn read_watermark_states(
        &mut self,
    ) -> Result<Vec<WatermarkState>, StoreError> {
        let text = AssertSqlSafe(format!(
            "SELECT mark.id, newest, (SELECT count(*) FROM {} WHERE watermark = mark.id AND is_open = 1) \
             FROM ha_watermark AS mark {JOIN_MARK_PATH} WHERE collector = ?",
            self.steady_table_with_index_hint()
        ));
        let rows: Vec<(i64, i64, i64)> = self
            .session
            .fetch_all(READ_OPERATION, text, values![&self.collector])
            .await?;
        let state = |(id, newest, open_rows)| WatermarkState {
            id,
            newest,
            open_rows,
        };
        Ok(rows.into_iter().map(state).collect())
    }

    /// Lists the open registrations of a watermark, once for each of their rows.
    pub(crate) async fn open_registrations(
        &mut self,
        watermark: i64,
    ) -> Result<Vec<RowKey>, StoreError> {
        let is_open = true;
        self.registrations(watermark, is_open).await
    }

    /// Lists the closed registrations of a watermark, once for each of their rows.
    pub(crate) async fn closed_registrations(
        &mut self,
        watermark: i64,
    ) -> Result<Vec<RowKey>, StoreError> {
        let is_open = false;
        self.registrations(watermark, is_open).await
    }

    async fn registrations(
        &mut self,
        watermark: i64,
        is_open: bool,
    ) -> Result<Vec<RowKey>, StoreError> {
        let text = AssertSqlSafe(format!(
            "SELECT observer, epoch, first_seq, watermark FROM {} WHERE watermark = ? AND is_open = ?",
            self.steady_table_with_index_hint()
        ));
        self.session
            .fetch_all(READ_OPERATION, text, values![watermark, is_open])
            .await
    }

    /// Closes registrations, whichever collector made them. Each closed row keeps the time up to which its readings are
    /// known to have repeated.
    pub(crate) async fn close_registrations(
        &mut self,
        registrations: &[&StoredRegistration],
    ) -> Result<(), StoreError> {
        let mut rows = Vec::new();
        for registration in registrations {
            for block in registration.blocks() {
                rows.push(registration_row(&RegistrationRow {
                    key: registration.key.clone(),
                    block,
                    last_seq: registration.last_seq,
                    // The last repeat arrived between `earliest` and `latest`, so only the former is certain.
                    received_at: Some(registration.earliest),
                    polls: registration.polls,
                    is_open: false,
                }));
            }
        }
        self.session.put(&REGISTRATIONS, rows).await
    }

    /// Makes all collectors look for new bases of these hosts, after some of their states were deleted. A registration
    /// for a whole path has no base, and stays open.
    pub(crate) async fn close_registrations_of(
        &mut self,
        hosts: &[&str],
    ) -> Result<(), StoreError> {
        let stored = self.read_stored_hosts(hosts).await?;
        let open: Vec<&StoredRegistration> = stored
            .values()
            .flat_map(|host| &host.rows)
            .filter(|row| row.is_open && !row.is_for_whole_path())
            .collect();
        self.close_registrations(&open).await
    }

    /// Deletes all rows of these registrations. Adjacent keys of the same host and epoch share a statement.
    pub(crate) async fn delete_registrations(&mut self, keys: &[RowKey]) -> Result<(), StoreError> {
        let is_same_epoch = |a: &RowKey, b: &RowKey| a.reporter == b.reporter && a.epoch == b.epoch;
        for of_epoch in keys.chunk_by(is_same_epoch) {
            for chunk in of_epoch.chunks(DELETE_CHUNK_SIZE) {
                self.delete_registrations_of_epoch(chunk).await?;
            }
        }
        Ok(())
    }

    /// Deletes registrations that all belong to one host and epoch, in one statement.
    async fn delete_registrations_of_epoch(&mut self, keys: &[RowKey]) -> Result<(), StoreError> {
        let Some(first) = keys.first() else {
            return Ok(());
        };
        let any_key = vec!["first_seq = ? AND watermark = ?"; keys.len()].join(" OR ");
        let text = AssertSqlSafe(format!(
            "DELETE FROM ha_steady WHERE observer = ? AND epoch = ? AND ({any_key})"
        ));
        let mut values = values![&first.reporter, first.epoch];
        for key in keys {
            values.extend(values![key.first_seq, key.watermark]);
        }
        let operation = "failed to delete outdated registrations";
        self.session.run(operation, text, values).await?;
        Ok(())
    }

    /// Deletes the watermarks that have no registration, and have not advanced for [`UNUSED_MICROS`].
    async fn delete_unused_watermarks(&mut self) -> Result<(), StoreError> {
        let text = "DELETE FROM ha_watermark WHERE newest < ? \
             AND NOT EXISTS (SELECT 1 FROM ha_steady WHERE watermark = ha_watermark.id)";
        let values = values![self.now - UNUSED_MICROS];
        self.session.run(WATERMARKS.operation, text, values).await?;
        let text = "DELETE FROM ha_watermark_path WHERE id NOT IN (SELECT id FROM ha_watermark)";
        self.session.run(WATERMARKS.operation, text, vec![]).await?;
        Ok(())
    }

    /// Writes the new and the advanced watermarks, and the registrations that have changed.
    pub(crate) async fn put_publication(
        &mut self,
        publication: &Publication,
    ) -> Result<(), StoreError> {
        // Only a new watermark makes the table grow, so that is when the unused ones are deleted.
        if !publication.new_watermarks.is_empty() {
            self.delete_unused_watermarks().await?;
        }
        let paths = publication.new_watermarks.iter().map(|watermark| {
            vec![
                ("id", watermark.id.into()),
                ("collector", self.collector.as_str().into()),
                ("path", watermark.path.as_str().into()),
                ("believed_for", watermark.cadence.timeout.into()),
            ]
        });
        let paths: Vec<_> = paths.collect();
        self.session.put(&WATERMARK_PATHS, paths).await?;
        let watermarks = publication.watermarks.iter().map(|watermark| {
            let bounds = watermark.bounds.unwrap_or_default();
            vec![
                ("id", watermark.id.into()),
                ("oldest", bounds.oldest.into()),
                ("newest", bounds.newest.into()),
                ("polls", bounds.polls.into()),
            ]
        });
        let watermarks: Vec<_> = watermarks.collect();
        self.session.put(&WATERMARKS, watermarks).await?;
        self.session
            .put(
                &REGISTRATIONS,
                publication.rows.iter().map(registration_row),
            )
            .await
    }
}

fn registration_row(row: &RegistrationRow) -> Vec<SqlColumn> {
    vec![
        ("observer", (&row.key.reporter).into()),
        ("epoch", row.key.epoch.into()),
        ("block", row.block.into()),
        ("first_seq", row.key.first_seq.into()),
        ("watermark", row.key.watermark.into()),
        ("last_seq", row.last_seq.into()),
        ("received_at", row.received_at.into()),
        ("polls", row.polls.into()),
        ("is_open", row.is_open.into()),
    ]
}

/// A host's name and its row in `ha_observer`, without its registrations.
struct AgentRow(String, StoredHost);

impl FromRow for AgentRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let name = row.read()?;
        let host = StoredHost {
            epoch: Some(row.read()?),
            clock_offset: row.read()?,
            seq: row.read()?,
            observed_at: row.read()?,
            rows: Vec::new(),
            has_only_paths: false,
        };
        Ok(AgentRow(name, host))
    }
}

/// The reading that a state's row holds.
struct StoredReading {
    host: String,
    order: ReadingOrder,
    received_at: i64,
    is_instance: bool,
    has_sample: bool,
}

impl FromRow for StoredReading {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(StoredReading {
            host: row.read()?,
            order: ReadingOrder::from_row(row)?,
            received_at: row.read()?,
            is_instance: row.read::<i64>()? != 0,
            has_sample: row.read::<Option<i64>>()?.is_some(),
        })
    }
}

impl FromRow for RowKey {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(RowKey {
            reporter: row.read()?,
            epoch: row.read()?,
            first_seq: row.read()?,
            watermark: row.read()?,
        })
    }
}

impl FromRow for StoredRegistration {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(StoredRegistration {
            key: RowKey::from_row(row)?,
            last_seq: row.read()?,
            is_open: row.read::<i64>()? != 0,
            path: row.read()?,
            timeout: row.read()?,
            earliest: row.read()?,
            latest: row.read()?,
            polls: row.read()?,
        })
    }
}
