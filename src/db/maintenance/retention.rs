//! Deletes expired data in small steps.
//!
//! A *pass* ([`Sweep`]) goes through the tables in *stages*, and each stage takes one or more *steps*. [`plan_step`]
//! scans a bounded number of rows on the reader connection. Only if it finds something to delete does
//! [`Transaction::delete`] run, in a short write transaction.

use std::time::Duration;

use ha_model::UtcTime;
use sqlx::AssertSqlSafe;

use super::departed;
use crate::error::StoreError;
use crate::session::{DbSession, SqlValue, values};
use crate::write::deduplication::MESSAGE_HORIZON_MICROS;
use crate::write::history::METADATA;
use crate::write::transaction::Transaction;

/// The number of rows that a retention pass deleted, by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Expired {
    /// Samples.
    pub samples: u64,
    /// Resources that no sample refers to any more.
    pub resources: u64,
    /// Meters that no sample refers to any more.
    pub meters: u64,
    /// State changes.
    pub changes: u64,
    /// Nova notifications.
    pub notifications: u64,
    /// Deduplication records of reporters that have no current state.
    pub seen: u64,
    /// Message IDs of plain Ceilometer senders.
    pub messages: u64,
    /// States of instances that have left their host, of all meters.
    pub instances: u64,
}

impl Expired {
    /// Adds the counts of a later step.
    pub fn add(&mut self, more: Expired) {
        self.samples += more.samples;
        self.resources += more.resources;
        self.meters += more.meters;
        self.changes += more.changes;
        self.notifications += more.notifications;
        self.seen += more.seen;
        self.messages += more.messages;
        self.instances += more.instances;
    }
}

/// The maximum number of IDs that one step scans. Deleting that many samples blocks other writers for a few
/// milliseconds.
const CHUNK_MAX: i64 = 1000;

/// The maximum number of resources that one step deletes. Each may have fifty metadata rows.
const RESOURCES_SWEPT_MAX: usize = 64;

/// The maximum number of deduplication records, one per agent epoch, that one step deletes.
const SEEN_SWEPT_MAX: i64 = 64;

/// The maximum number of message IDs, changes or notifications that one step deletes.
const DATED_ROWS_SWEPT_MAX: i64 = 4096;

/// How long the deduplication records of a reporter without current state are kept. Without them, a replay of its old
/// readings would restore a removed host. The message IDs of plain Ceilometer senders are kept equally long.
const SEEN_HORIZON_MICROS: i64 = 24 * 3600 * 1_000_000;

/// Matches expired samples by `recorded_at`, or by `timestamp` if that is null. A sample with neither counts as
/// expired; Ceilometer kept those forever.
const IS_EXPIRED: &str =
    "(coalesce(recorded_at, timestamp) IS NULL OR coalesce(recorded_at, timestamp) < ?)";

/// Matches the `ha_seen` rows of reporters that have no current state.
const WITHOUT_CURRENT_STATE: &str = "NOT EXISTS (SELECT 1 FROM ha_observer WHERE ha_observer.observer = ha_seen.observer) \
     AND NOT EXISTS (SELECT 1 FROM ha_state WHERE ha_state.observer = ha_seen.observer)";

/// How much of the history a retention pass scans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Scans samples from the lowest ID and stops at the first chunk without an expired sample. This suffices because
    /// IDs grow with the recording time.
    Front,
    /// Like `Front`, but also deletes the rows that no sample refers to any more.
    FrontAndOrphans,
    /// Like `FrontAndOrphans`, but scans every sample, because the database's clock may have been wrong for a while.
    Whole,
}

/// The progress of one retention pass, which [`crate::Database::sweep`] runs step by step.
#[derive(Debug, Clone)]
pub struct Sweep {
    /// How long history is kept; None keeps all of it.
    keep: Option<Duration>,
    reach: Reach,
    /// Whether the pass only counts the expired rows, without deleting them.
    pub(crate) is_dry: bool,
    stage: Stage,
    /// The ID after which the scan continues.
    scanned_up_to: i64,
    /// The host after which the search for departed instances continues.
    scanned_host: String,
    /// The ID up to which every sample has been deleted. The next pass can start there, instead of at the lowest ID.
    floor: i64,
    /// Whether every sample that the pass has scanned was expired, so that `floor` can still rise.
    are_all_expired_so_far: bool,
}

/// The kind of rows that a pass is currently processing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Samples.
    Samples,
    /// Resources without samples, with their metadata.
    Resources,
    /// Meters without samples.
    Meters,
    /// State changes.
    Changes,
    /// Nova notifications.
    Notifications,
    /// States of instances that have left their host.
    Instances,
    /// Deduplication records of reporters without current state.
    DeduplicationRecords,
    /// Message IDs of plain Ceilometer senders.
    MessageIds,
    /// The pass has finished.
    Over,
}

impl Sweep {
    /// Creates a pass that deletes data older than `keep`; None keeps all history. `floor` is the previous pass's
    /// [`Sweep::floor`]. Samples up to that ID are skipped, except with [`Reach::Whole`].
    pub fn new(keep: Option<Duration>, reach: Reach, floor: i64) -> Self {
        let floor = match reach {
            Reach::Whole => i64::MIN,
            Reach::Front | Reach::FrontAndOrphans => floor,
        };
        // If all history is kept, skip to the stages for the data that expires regardless.
        let stage = match (keep, reach) {
            (Some(_), _) => Stage::Samples,
            (None, Reach::Front) => Stage::MessageIds,
            (None, Reach::FrontAndOrphans | Reach::Whole) => Stage::Instances,
        };
        Sweep {
            keep,
            reach,
            is_dry: false,
            stage,
            scanned_up_to: floor,
            scanned_host: String::new(),
            floor,
            are_all_expired_so_far: true,
        }
    }

    /// Creates a dry run of a full pass, which counts expired rows without deleting them.
    pub fn dry(keep: Duration) -> Self {
        Sweep {
            is_dry: true,
            ..Sweep::new(Some(keep), Reach::Whole, i64::MIN)
        }
    }

    /// Whether the pass has finished.
    pub fn is_over(&self) -> bool {
        self.stage == Stage::Over
    }

    /// The ID up to which every sample has been deleted.
    pub fn floor(&self) -> i64 {
        self.floor
    }

    /// The oldest sample time that is kept, in Unix microseconds.
    fn cutoff(&self, now: i64) -> i64 {
        let Some(keep) = self.keep else {
            return i64::MIN;
        };
        match i64::try_from(keep.as_micros()) {
            Ok(micros) => now.saturating_sub(micros),
            Err(_) => i64::MIN,
        }
    }

    /// Continues the scan after the last ID of a chunk. None means that the chunk was empty, which ends the stage.
    fn advance(&mut self, last_id: Option<i64>) {
        match last_id {
            Some(id) => self.scanned_up_to = id,
            None => self.finish_stage(),
        }
    }

    /// Moves to the next stage, skipping those that the pass's reach or a dry run excludes.
    fn finish_stage(&mut self) {
        self.scanned_up_to = i64::MIN;
        self.stage = match self.stage {
            Stage::Samples if self.reach == Reach::Front => Stage::Changes,
            Stage::Samples => Stage::Resources,
            Stage::Resources => Stage::Meters,
            // The later stages repeat until their rows are gone, so a dry run would never finish them.
            Stage::Meters if self.is_dry => Stage::Over,
            Stage::Meters => Stage::Changes,
            Stage::Changes => Stage::Notifications,
            Stage::Notifications if self.reach == Reach::Front => Stage::MessageIds,
            Stage::Notifications => Stage::Instances,
            Stage::Instances => Stage::DeduplicationRecords,
            Stage::DeduplicationRecords => Stage::MessageIds,
            Stage::MessageIds | Stage::Over => Stage::Over,
        }
    }
}

/// One step of a pass: the planned deletions and the progress afterwards.
pub(crate) struct Step {
    deletes: Vec<Deletion>,
    /// The number of rows to delete, as counted by the scan.
    pub(crate) found: Expired,
    /// The progress of the pass after this step.
    pub(crate) next: Sweep,
    stage: Stage,
}

impl Step {
    /// Whether the step has nothing to delete.
    pub(crate) fn is_empty(&self) -> bool {
        self.deletes.is_empty()
    }
}

/// A `DELETE` statement. It rechecks its condition, because rows may have been added since the scan.
struct Deletion {
    text: String,
    values: Vec<SqlValue>,
    /// Whether its rows count in [`Expired`]. The metadata rows of a resource do not.
    is_counted: bool,
}

impl Deletion {
    fn new(text: String, values: Vec<SqlValue>) -> Self {
        Deletion {
            text,
            values,
            is_counted: true,
        }
    }
}

/// A table whose rows are needed only while a sample refers to them.
struct ReferencedTable {
    name: &'static str,
    id: &'static str,
    /// The column of `sample` that refers to `id`.
    sample_column: &'static str,
    has_metadata: bool,
}

const RESOURCES: ReferencedTable = ReferencedTable {
    name: "resource",
    id: "internal_id",
    sample_column: "resource_id",
    has_metadata: true,
};

const METERS: ReferencedTable = ReferencedTable {
    name: "meter",
    id: "id",
    sample_column: "meter_id",
    has_metadata: false,
};

/// A table whose rows expire by the time in one of their columns.
struct DatedTable {
    name: &'static str,
    key: &'static str,
    time: &'static str,
}

const CHANGES: DatedTable = DatedTable {
    name: "ha_change",
    key: "id",
    time: "since",
};

const NOTIFICATIONS: DatedTable = DatedTable {
    name: "ha_notification",
    key: "message_id",
    time: "sent_at",
};

const MESSAGES: DatedTable = DatedTable {
    name: "ha_seen_message",
    key: "message_id",
    time: "seen_at",
};

/// Scans for expired rows and plans the next step.
pub(crate) async fn plan_step(session: &mut DbSession, sweep: &Sweep) -> Result<Step, StoreError> {
    let now = session.now().await?;
    let mut step = Step {
        deletes: Vec::new(),
        found: Expired::default(),
        next: sweep.clone(),
        stage: sweep.stage,
    };
    match sweep.stage {
        Stage::Samples => scan_samples(session, &mut step, now).await?,
        Stage::Resources => {
            step.found.resources = scan_unused(session, &mut step, now, &RESOURCES).await?;
        }
        Stage::Meters => {
            step.found.meters = scan_unused(session, &mut step, now, &METERS).await?;
        }
        Stage::Instances => scan_departed(session, &mut step, now).await?,
        Stage::DeduplicationRecords => scan_deduplication_records(session, &mut step, now).await?,
        Stage::Changes => scan_oldest(session, &mut step, &CHANGES, sweep.cutoff(now)).await?,
        Stage::Notifications => {
            scan_oldest(session, &mut step, &NOTIFICATIONS, sweep.cutoff(now)).await?;
        }
        // `Database::sweep` plans no step once the pass is over.
        Stage::MessageIds | Stage::Over => {
            scan_oldest(session, &mut step, &MESSAGES, now - MESSAGE_HORIZON_MICROS).await?;
        }
    }
    Ok(step)
}

/// The oldest sample time that is kept, in the format of Ceilometer's tables.
fn format_cutoff(session: &DbSession, sweep: &Sweep, now: i64) -> String {
    let cutoff = UtcTime::from_unix_micros(sweep.cutoff(now));
    session.engine().format_time(cutoff)
}

/// Scans the next chunk of samples, and plans the deletion of the expired ones.
async fn scan_samples(
    session: &mut DbSession,
    step: &mut Step,
    now: i64,
) -> Result<(), StoreError> {
    let sweep = &mut step.next;
    let cutoff = format_cutoff(session, sweep, now);
    let text = format!(
        "SELECT max(id), count(*), count(CASE WHEN {IS_EXPIRED} THEN 1 END) \
         FROM (SELECT id, recorded_at, timestamp FROM sample WHERE id > ? ORDER BY id LIMIT ?) AS chunk"
    );
    let values = values![cutoff.as_str(), sweep.scanned_up_to, CHUNK_MAX];
    let operation = "failed to scan for expired samples";
    let (last_id, scanned, expired): (Option<i64>, i64, i64) = session
        .fetch_one(operation, AssertSqlSafe(text), values)
        .await?;
    if expired > 0
        && let Some(last_id) = last_id
    {
        let text = format!("DELETE FROM sample WHERE id > ? AND id <= ? AND {IS_EXPIRED}");
        step.deletes.push(Deletion::new(
            text,
            values![sweep.scanned_up_to, last_id, cutoff],
        ));
    }
    step.found.samples = expired.unsigned_abs();
    if expired != scanned {
        sweep.are_all_expired_so_far = false;
    }

    // IDs grow with the recording time, so only a full scan continues past a chunk without expired samples.
    if expired == 0 && sweep.reach != Reach::Whole {
        sweep.finish_stage();
        return Ok(());
    }
    if sweep.are_all_expired_so_far
        && let Some(last_id) = last_id
    {
        sweep.floor = last_id;
    }
    sweep.advance(last_id);
    Ok(())
}

/// Scans the next chunk of a table for unused rows and returns their number. A row is unused if no unexpired sample
/// refers to it. If there are too many for one step, the next step continues after the last row that was selected.
async fn scan_unused(
    session: &mut DbSession,
    step: &mut Step,
    now: i64,
    referenced: &ReferencedTable,
) -> Result<u64, StoreError> {
    let ReferencedTable {
        name: table,
        id,
        sample_column: column,
        has_metadata,
    } = *referenced;
    let sweep = &mut step.next;
    let operation = "failed to scan for unused resources and meters";
    let text = format!(
        "SELECT max({id}) FROM (SELECT {id} FROM {table} WHERE {id} > ? ORDER BY {id} LIMIT ?) AS chunk"
    );
    let values = values![sweep.scanned_up_to, CHUNK_MAX];
    let mut last_id: Option<i64> = session
        .fetch_one(operation, AssertSqlSafe(text), values)
        .await?;
    // Select the rows to which no unexpired sample refers. The query uses `(SELECT 1 … LIMIT 1) IS NULL`, because MySQL
    // turns NOT EXISTS into an antijoin that reads all of `sample`. The expiry check is a second, nested subquery, so
    // that the first reads only indexed columns. Otherwise MariaDB 11 prefers a table scan if there are few meters.
    let text = format!(
        "SELECT {id} FROM {table} WHERE {id} > ? AND {id} <= ? AND \
         (SELECT 1 FROM sample AS entry WHERE entry.{column} = {table}.{id} \
         AND (SELECT NOT {IS_EXPIRED} FROM sample WHERE sample.id = entry.id) LIMIT 1) IS NULL \
         ORDER BY {id}"
    );
    let values = values![
        sweep.scanned_up_to,
        last_id,
        format_cutoff(session, sweep, now)
    ];
    let mut ids: Vec<i64> = session
        .fetch_all(operation, AssertSqlSafe(text), values)
        .await?;
    if ids.len() > RESOURCES_SWEPT_MAX {
        ids.truncate(RESOURCES_SWEPT_MAX);
        last_id = ids.last().copied();
    }
    sweep.advance(last_id);
    if !ids.is_empty() {
        // Metadata rows refer to their resource, so they are deleted first.
        if has_metadata {
            for metadata in &METADATA {
                step.deletes.push(Deletion {
                    is_counted: false,
                    ..delete_unused(metadata.name, "id", column, &ids)
                });
            }
        }
        step.deletes.push(delete_unused(table, id, column, &ids));
    }
    Ok(u64::try_from(ids.len()).unwrap_or(u64::MAX))
}

/// Builds the statement that deletes the rows with these IDs, unless a sample refers to them through `column`.
fn delete_unused(table: &str, id: &str, column: &str, ids: &[i64]) -> Deletion {
    let marks = vec!["?"; ids.len()].join(",");
    let text = format!(
        "DELETE FROM {table} WHERE {id} IN ({marks}) \
         AND (SELECT 1 FROM sample WHERE sample.{column} = {table}.{id} LIMIT 1) IS NULL"
    );
    Deletion::new(text, ids.iter().copied().map(SqlValue::from).collect())
}

/// Plans the deletion of the next host's instances that left it long ago.
async fn scan_departed(
    session: &mut DbSession,
    step: &mut Step,
    now: i64,
) -> Result<(), StoreError> {
    let Some(departed) = departed::find_next(session, &step.next.scanned_host, now).await? else {
        step.next.finish_stage();
        return Ok(());
    };
    let deletion = departed.deletion();
    step.deletes
        .extend(deletion.map(|(text, values)| Deletion::new(text, values)));
    if departed.is_complete() {
        step.next.scanned_host = departed.host;
    }
    Ok(())
}

/// Plans the deletion of old deduplication records whose reporters have no current state.
async fn scan_deduplication_records(
    session: &mut DbSession,
    step: &mut Step,
    now: i64,
) -> Result<(), StoreError> {
    let before = now - SEEN_HORIZON_MICROS;
    let text = format!(
        "SELECT observer, epoch FROM ha_seen WHERE seen_at < ? AND {WITHOUT_CURRENT_STATE} \
         ORDER BY observer, epoch LIMIT ?"
    );
    let operation = "failed to scan for deduplication records of removed hosts";
    let found: Vec<(String, i64)> = session
        .fetch_all(
            operation,
            AssertSqlSafe(text),
            values![before, SEEN_SWEPT_MAX],
        )
        .await?;
    let text = format!(
        "DELETE FROM ha_seen WHERE observer = ? AND epoch = ? AND seen_at < ? AND {WITHOUT_CURRENT_STATE}"
    );
    step.deletes = found
        .into_iter()
        .map(|(reporter, epoch)| Deletion::new(text.clone(), values![reporter, epoch, before]))
        .collect();
    // The stage repeats until a scan finds nothing.
    if step.deletes.is_empty() {
        step.next.finish_stage();
    }
    Ok(())
}

/// Plans the deletion of a table's oldest rows that are dated before a time. The stage repeats until none is left.
async fn scan_oldest(
    session: &mut DbSession,
    step: &mut Step,
    dated: &DatedTable,
    before: i64,
) -> Result<(), StoreError> {
    let DatedTable {
        name: table,
        key,
        time: at,
    } = *dated;
    let text =
        format!("SELECT count(*) FROM (SELECT 1 FROM {table} WHERE {at} < ? LIMIT 1) AS old");
    let operation = "failed to scan for expired state changes, notifications and message IDs";
    let found: i64 = session
        .fetch_one(operation, AssertSqlSafe(text), values![before])
        .await?;
    if found > 0 {
        let oldest = format!("FROM {table} WHERE {at} < ? ORDER BY {at} LIMIT ?");
        // SQLite needs a subquery to limit a deletion (first form), whereas MySQL limits it directly (second form).
        let text = session.engine().choose(
            format!("DELETE FROM {table} WHERE {key} IN (SELECT {key} {oldest})"),
            format!("DELETE {oldest}"),
        );
        step.deletes
            .push(Deletion::new(text, values![before, DATED_ROWS_SWEPT_MAX]));
    } else {
        step.next.finish_stage();
    }
    Ok(())
}

impl Transaction {
    /// Runs a step's deletions and returns the number of deleted rows.
    pub(crate) async fn delete(&mut self, step: Step) -> Result<Expired, StoreError> {
        let mut deleted = Expired::default();
        let count = match step.stage {
            Stage::Samples => &mut deleted.samples,
            Stage::Resources => &mut deleted.resources,
            Stage::Meters => &mut deleted.meters,
            Stage::Changes => &mut deleted.changes,
            Stage::Notifications => &mut deleted.notifications,
            Stage::Instances => &mut deleted.instances,
            Stage::DeduplicationRecords => &mut deleted.seen,
            Stage::MessageIds | Stage::Over => &mut deleted.messages,
        };
        for deletion in step.deletes {
            let operation = "failed to delete expired rows";
            let done = self
                .session
                .run(operation, AssertSqlSafe(deletion.text), deletion.values)
                .await?;
            if deletion.is_counted {
                *count += done.changed;
            }
        }
        if matches!(
            step.stage,
            Stage::Resources
                | Stage::Meters
                | Stage::Instances
                | Stage::DeduplicationRecords
                | Stage::Over
        ) {
            // The cache is stale: deleted IDs may be reused, and states and deduplication records are gone.
            self.invalidate_caches();
        }
        Ok(deleted)
    }
}
