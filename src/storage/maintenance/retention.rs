//! Deletes expired data in small steps.
//!
//! Each step scans a bounded number of rows on the reader connection, and opens a short write
//! transaction only if it found something to delete.

use std::time::Duration;

use sqlx::AssertSqlSafe;

use crate::model::UtcTime;
use crate::storage::error::StoreError;
use crate::storage::session::{DbSession, SqlValue, values};
use crate::storage::write::history::METADATA;
use crate::storage::write::transaction::{MESSAGE_HORIZON_MICROS, Transaction};

/// What a pass of the retention deleted, in rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Expired {
    /// Samples.
    pub samples: u64,
    /// Resources that no sample refers to any more.
    pub resources: u64,
    /// Meters likewise.
    pub meters: u64,
    /// Changes of states.
    pub changes: u64,
    /// What Nova told.
    pub notifications: u64,
    /// Lives of observers without a present.
    pub seen: u64,
    /// Message ids of old senders.
    pub messages: u64,
}

impl Expired {
    /// Adds what was deleted after it.
    pub fn add(&mut self, more: Expired) {
        self.samples += more.samples;
        self.resources += more.resources;
        self.meters += more.meters;
        self.changes += more.changes;
        self.notifications += more.notifications;
        self.seen += more.seen;
        self.messages += more.messages;
    }
}

/// How many ids one step looks at. Deleting as many samples takes some milliseconds, for which
/// nobody else stores.
const CHUNK_MAX: i64 = 1000;

/// How many resources one step deletes. Each may have fifty rows of metadata.
const RESOURCES_SWEPT_MAX: usize = 64;

/// How many epochs of observers one step forgets.
const SEEN_SWEPT_MAX: i64 = 64;

/// How many message ids, changes or notifications one step forgets.
const OLDEST_SWEPT_MAX: i64 = 4096;

/// How long an observer that has no present is recognised: a replay of what it sent before it was
/// forgotten would otherwise bring it back. As long as the message ids of old senders.
const SEEN_HORIZON_MICROS: i64 = 24 * 3600 * 1_000_000;

/// A sample that is past its time, by the one moment that counts: when it was recorded, or where
/// nobody wrote that down, when it was taken. One without either was kept for ever by Ceilometer.
const IS_EXPIRED: &str =
    "(coalesce(recorded_at, timestamp) IS NULL OR coalesce(recorded_at, timestamp) < ?)";

/// An observer of which nothing is known now.
const WITHOUT_PRESENT: &str = "NOT EXISTS (SELECT 1 FROM ha_observer WHERE ha_observer.observer = ha_seen.observer) \
     AND NOT EXISTS (SELECT 1 FROM ha_state WHERE ha_state.observer = ha_seen.observer)";

/// How much of the history a pass looks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Samples from the first id on, up to the first chunk in which nothing has expired: ids grow with
    /// the time of recording.
    Front,
    /// The same, and then what belongs to no sample any more.
    FrontAndOrphans,
    /// Every sample, because the database's clock may have been wrong for a while, and then as above.
    Whole,
}

/// One pass. It is gone through by [`crate::storage::Database::sweep`], step by step.
#[derive(Debug, Clone)]
pub struct Sweep {
    keep: Option<Duration>,
    reach: Reach,
    pub(crate) is_dry: bool,
    stage: Stage,
    /// The id behind which it goes on.
    after: i64,
    /// The id up to which every sample is gone.
    floor: i64,
    is_at_floor: bool,
}

/// What a pass is busy with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Samples.
    Samples,
    /// Resources without samples, with their metadata.
    Resources,
    /// Meters without samples.
    Meters,
    /// Changes of states.
    Changes,
    /// What Nova told.
    Notifications,
    /// What was seen of observers without a present.
    Seen,
    /// Message ids of old senders.
    Messages,
    /// Nothing any more.
    Over,
}

impl Sweep {
    /// A pass over what is older than `keep`; None keeps all history. Samples up to the id `floor` are
    /// known to be gone, as [`Sweep::floor`] of the pass before told; a whole pass looks all the same.
    pub fn new(keep: Option<Duration>, reach: Reach, floor: i64) -> Self {
        let floor = match reach {
            Reach::Whole => i64::MIN,
            Reach::Front | Reach::FrontAndOrphans => floor,
        };
        let stage = match (keep, reach) {
            (Some(_), _) => Stage::Samples,
            (None, Reach::Front) => Stage::Messages,
            (None, Reach::FrontAndOrphans | Reach::Whole) => Stage::Seen,
        };
        Sweep {
            keep,
            reach,
            is_dry: false,
            stage,
            after: floor,
            floor,
            is_at_floor: true,
        }
    }

    /// A whole pass that counts and deletes nothing.
    pub fn dry(keep: Duration) -> Self {
        Sweep {
            is_dry: true,
            ..Sweep::new(Some(keep), Reach::Whole, i64::MIN)
        }
    }

    /// Whether it is through.
    pub fn is_over(&self) -> bool {
        self.stage == Stage::Over
    }

    /// The id up to which every sample is gone.
    pub fn floor(&self) -> i64 {
        self.floor
    }

    /// The first moment of which samples are kept, in unix microseconds.
    fn cutoff(&self, now: i64) -> i64 {
        let keep = self.keep.map(|keep| i64::try_from(keep.as_micros()));
        match keep {
            Some(Ok(micros)) => now.saturating_sub(micros),
            Some(Err(_)) | None => i64::MIN,
        }
    }

    /// Goes on behind an id; with what comes next if this is through.
    fn go_on(&mut self, behind: Option<i64>) {
        self.after = behind.unwrap_or(i64::MIN);
        if behind.is_some() {
            return;
        }
        self.stage = match self.stage {
            Stage::Samples if self.reach == Reach::Front => Stage::Changes,
            Stage::Samples => Stage::Resources,
            Stage::Resources => Stage::Meters,
            Stage::Meters if self.is_dry => Stage::Over,
            Stage::Meters => Stage::Changes,
            Stage::Changes => Stage::Notifications,
            Stage::Notifications if self.reach == Reach::Front => Stage::Messages,
            Stage::Notifications => Stage::Seen,
            Stage::Seen => Stage::Messages,
            Stage::Messages | Stage::Over => Stage::Over,
        }
    }
}

/// A step of a pass: what it would do, and how the pass goes on then.
pub(crate) struct Step {
    /// The statements that delete what was found. Each looks once more: something may have come since.
    deletes: Vec<(String, Vec<SqlValue>)>,
    /// How many rows go, as far as a look can tell.
    pub(crate) found: Expired,
    /// The pass behind this step.
    pub(crate) next: Sweep,
    stage: Stage,
}

impl Step {
    /// Whether there is nothing to be deleted.
    pub(crate) fn is_empty(&self) -> bool {
        self.deletes.is_empty()
    }
}

/// Looks at what comes next.
pub(crate) async fn look(session: &mut DbSession, sweep: &Sweep) -> Result<Step, StoreError> {
    let now = session.now().await?;
    let mut step = Step {
        deletes: Vec::new(),
        found: Expired::default(),
        next: sweep.clone(),
        stage: sweep.stage,
    };
    match sweep.stage {
        Stage::Samples => look_at_samples(session, &mut step, now).await?,
        Stage::Resources => {
            let resource = ("resource", "internal_id", "resource_id");
            step.found.resources = look_at_unused(session, &mut step, now, resource).await?;
        }
        Stage::Meters => {
            let meter = ("meter", "id", "meter_id");
            step.found.meters = look_at_unused(session, &mut step, now, meter).await?;
        }
        Stage::Seen => look_at_seen(session, &mut step, now).await?,
        Stage::Changes => {
            let before = sweep.cutoff(now);
            look_at_oldest(session, &mut step, ("ha_change", "id", "since"), before).await?;
        }
        Stage::Notifications => {
            let notifications = ("ha_notification", "message_id", "sent_at");
            look_at_oldest(session, &mut step, notifications, sweep.cutoff(now)).await?;
        }
        Stage::Messages | Stage::Over => {
            let messages = ("ha_seen_message", "message_id", "seen_at");
            let before = now - MESSAGE_HORIZON_MICROS;
            look_at_oldest(session, &mut step, messages, before).await?;
        }
    }
    Ok(step)
}

/// The first moment of which samples are kept, as Ceilometer's tables hold it.
fn cutoff(session: &DbSession, sweep: &Sweep, now: i64) -> String {
    let cutoff = UtcTime::from_unix_micros(sweep.cutoff(now));
    session.engine().moment(cutoff)
}

async fn look_at_samples(
    session: &mut DbSession,
    step: &mut Step,
    now: i64,
) -> Result<(), StoreError> {
    let sweep = &mut step.next;
    let cutoff = cutoff(session, sweep, now);
    let text = format!(
        "SELECT max(id), count(*), count(CASE WHEN {IS_EXPIRED} THEN 1 END) \
         FROM (SELECT id, recorded_at, timestamp FROM sample WHERE id > ? ORDER BY id LIMIT ?) AS chunk"
    );
    let values = values![cutoff.as_str(), sweep.after, CHUNK_MAX];
    let operation = "failed to scan for expired samples";
    let (end, looked, expired): (Option<i64>, i64, i64) = session
        .ask_one(operation, AssertSqlSafe(text), values)
        .await?;
    let end = end.filter(|_| expired > 0 || sweep.reach == Reach::Whole);
    if let Some(end) = end.filter(|_| expired > 0) {
        let text = format!("DELETE FROM sample WHERE id > ? AND id <= ? AND {IS_EXPIRED}");
        step.deletes.push((text, values![sweep.after, end, cutoff]));
    }
    step.found.samples = expired.unsigned_abs();
    sweep.is_at_floor &= looked == expired;
    if let Some(end) = end.filter(|_| sweep.is_at_floor) {
        sweep.floor = end;
    }
    sweep.go_on(end);
    Ok(())
}

/// Looks for the next rows of a table, by its id, that no sample refers to by this column: to the end of the chunk, or
/// where there are too many for one step, to the last of them. Returns how many there are.
async fn look_at_unused(
    session: &mut DbSession,
    step: &mut Step,
    now: i64,
    (table, id, column): (&str, &str, &str),
) -> Result<u64, StoreError> {
    let sweep = &mut step.next;
    let operation = "failed to scan for unused resources and meters";
    let text = format!(
        "SELECT max({id}) FROM (SELECT {id} FROM {table} WHERE {id} > ? ORDER BY {id} LIMIT ?) AS chunk"
    );
    let values = values![sweep.after, CHUNK_MAX];
    let mut end: Option<i64> = session
        .ask_one(operation, AssertSqlSafe(text), values)
        .await?;
    // Scalar subqueries, because MySQL turns NOT EXISTS into an antijoin that reads all of `sample`.
    let text = format!(
        "SELECT {id} FROM {table} WHERE {id} > ? AND {id} <= ? AND \
         (SELECT 1 FROM sample WHERE sample.{column} = {table}.{id} AND NOT {IS_EXPIRED} LIMIT 1) IS NULL \
         ORDER BY {id}"
    );
    let values = values![sweep.after, end, cutoff(session, sweep, now)];
    let mut ids: Vec<i64> = session.ask(operation, AssertSqlSafe(text), values).await?;
    if ids.len() > RESOURCES_SWEPT_MAX {
        ids.truncate(RESOURCES_SWEPT_MAX);
        end = ids.last().copied();
    }
    sweep.go_on(end);
    if !ids.is_empty() {
        // The metadata of a resource refer to it, and go before it.
        let metadata = METADATA.iter().map(|metadata| (metadata.name, "id"));
        let metadata = metadata.filter(|_| table == "resource");
        let marks = vec!["?"; ids.len()].join(",");
        for (table, id) in metadata.chain([(table, id)]) {
            let text = format!(
                "DELETE FROM {table} WHERE {id} IN ({marks}) \
                 AND (SELECT 1 FROM sample WHERE sample.{column} = {table}.{id} LIMIT 1) IS NULL"
            );
            let values = ids.iter().map(|id| (*id).into()).collect();
            step.deletes.push((text, values));
        }
    }
    Ok(u64::try_from(ids.len()).unwrap_or(u64::MAX))
}

async fn look_at_seen(
    session: &mut DbSession,
    step: &mut Step,
    now: i64,
) -> Result<(), StoreError> {
    let before = now - SEEN_HORIZON_MICROS;
    let text = format!(
        "SELECT observer, epoch FROM ha_seen WHERE seen_at < ? AND {WITHOUT_PRESENT} \
         ORDER BY observer, epoch LIMIT ?"
    );
    let operation = "failed to scan for deduplication records of removed hosts";
    let ask = session.ask(
        operation,
        AssertSqlSafe(text),
        values![before, SEEN_SWEPT_MAX],
    );
    let found: Vec<(String, i64)> = ask.await?;
    let text = format!(
        "DELETE FROM ha_seen WHERE observer = ? AND epoch = ? AND seen_at < ? AND {WITHOUT_PRESENT}"
    );
    let deletes = found.into_iter();
    let deletes = deletes.map(|(observer, epoch)| (text.clone(), values![observer, epoch, before]));
    step.deletes = deletes.collect();
    let is_more = !step.deletes.is_empty();
    step.next.go_on(is_more.then_some(i64::MIN));
    Ok(())
}

/// Looks for the oldest rows of a table, by its key and the column of their time.
async fn look_at_oldest(
    session: &mut DbSession,
    step: &mut Step,
    (table, key, at): (&str, &str, &str),
    before: i64,
) -> Result<(), StoreError> {
    let text =
        format!("SELECT count(*) FROM (SELECT 1 FROM {table} WHERE {at} < ? LIMIT 1) AS old");
    let operation = "failed to scan for expired state changes, notifications and message IDs";
    let ask = session.ask_one(operation, AssertSqlSafe(text), values![before]);
    let found: i64 = ask.await?;
    if found > 0 {
        let oldest = format!("FROM {table} WHERE {at} < ? ORDER BY {at} LIMIT ?");
        let text = session.engine().choose(
            format!("DELETE FROM {table} WHERE {key} IN (SELECT {key} {oldest})"),
            format!("DELETE {oldest}"),
        );
        step.deletes.push((text, values![before, OLDEST_SWEPT_MAX]));
    }
    step.next.go_on((found > 0).then_some(i64::MIN));
    Ok(())
}

impl Transaction {
    /// Deletes what a look found; returns how many rows that were.
    pub(crate) async fn delete(&mut self, step: Step) -> Result<Expired, StoreError> {
        let mut deleted = Expired::default();
        let count = match step.stage {
            Stage::Samples => &mut deleted.samples,
            Stage::Resources => &mut deleted.resources,
            Stage::Meters => &mut deleted.meters,
            Stage::Changes => &mut deleted.changes,
            Stage::Notifications => &mut deleted.notifications,
            Stage::Seen => &mut deleted.seen,
            Stage::Messages | Stage::Over => &mut deleted.messages,
        };
        for (text, values) in step.deletes {
            let is_metadata = text.starts_with("DELETE FROM metadata_");
            let operation = "failed to delete expired rows";
            let done = self
                .session
                .run(operation, AssertSqlSafe(text), values)
                .await?;
            *count += if is_metadata { 0 } else { done.changed };
        }
        if !matches!(
            step.stage,
            Stage::Samples | Stage::Changes | Stage::Notifications | Stage::Messages
        ) {
            // Ids may be given again, and what was seen is forgotten.
            self.memory.forget();
        }
        Ok(deleted)
    }
}
