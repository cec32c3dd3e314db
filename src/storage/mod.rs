//! The database: history in Ceilometer's own tables, and beside it the present, in tables of ours.
//!
//! [`Database`] is the door. What becomes of a batch reads from top to bottom:
//!
//! ```text
//! writer ─► transaction ─► rows ─► plan ─► history, present, quarantine ─► session
//! a batch,   its steps     checks  what is   the rows of each table          statements of
//! or parts                         new, and                                  either engine
//!                                  what moves
//! ```
//!
//! `rows`, `plan`, `run`, `seen`, `thinning`, `rounds`, `complete` and `identity` are pure and decide what is written. A table has its
//! `CREATE` in `sql/`, and its columns with their values in the one function that writes it; `known` reads what the writer goes by.
//! `schema` makes the tables, `view` says what the present is worth, `fleet` reads it and `search` reads history.
//! `retention` deletes what is past its time, `forget` what an operator ends.

mod about;
mod changes;
mod collectors;
mod complete;
mod error;
mod fleet;
mod forget;
mod gnocchi;
mod history;
mod host_keys;
mod identity;
mod json;
mod known;
mod link;
mod listening;
mod memory;
mod notifications;
mod parts;
mod plan;
mod present;
mod quarantine;
mod refused;
mod report;
mod retention;
mod rounds;
mod rows;
mod run;
mod schema;
mod search;
mod seen;
mod session;
mod thinning;
mod transaction;
mod view;
mod writer;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};

use crate::config::HistorySettings;
use crate::model::{
    ChangeRow, FigureRow, Fleet, NovaNotification, Quarantined, QuarantinedMessage, Received,
    Secret, Shared, StateRow, UtcTime,
};
use crate::query::{Field, Filter, Row};

pub use self::identity::IdentityConflict;
pub use changes::CHANGES_MAX;
pub use collectors::{Listened, ListeningCollector, SignOfLife};
pub use error::{StoreError, StoreErrorKind};
pub use forget::{ForgetOptions, Forgetting, Forgotten, Reset, Resetting};
pub use gnocchi::StoredSample;
pub use host_keys::{HostKeyUse, users as key_users};
pub use report::StoreReport;
pub use retention::{Expired, Reach, Sweep};
pub use rows::{HeldBack, RowRefusal};
pub use schema::DatabaseInfo;
pub use search::{Resources, Samples};

use self::fleet::Extent;
pub use self::fleet::{News, NewsMark};
use self::session::{Access, DbTarget};
#[cfg(feature = "decider")]
pub(crate) use self::view::SIGN_MICROS_MAX;
use link::Link;
use writer::Writer;

/// Asks by the connection that reads, and lets go of it at once. A macro, because a closure that lends
/// a session out can't be told to be `Send` in all its lifetimes.
macro_rules! by_reader {
    ($database:ident, |$session:ident| $asked:expr) => {{
        let mut reader = $database.reader.lock().await;
        let (mut session, _) = reader.take().await?;
        let $session = &mut session;
        let answer = $asked.await;
        reader.put_back(session, answer).await
    }};
}

/// Does something in a transaction of its own, which is undone if an operator only wants to know what would be.
macro_rules! by_writer {
    ($database:ident, $is_dry:expr, |$transaction:ident| $done:expr) => {{
        let mut writer = $database.writer()?.await;
        let mut $transaction = writer.begin().await?;
        let result = $done.await;
        match $is_dry {
            true => writer.undo($transaction, result).await,
            false => writer.end($transaction, result).await,
        }
    }};
}

/// An open database. Reading never waits for writing: each has a connection of its own, which is
/// opened anew after it failed.
pub struct Database {
    target: DbTarget,
    writer: Option<Mutex<Writer>>,
    reader: Mutex<Link>,
    history: Shared<HistorySettings>,
}

impl Database {
    /// Opens a database for storing and reading, by its SQLAlchemy URL.
    ///
    /// Fails if [`Database::dbsync`] of this very build hasn't been run on it.
    pub async fn open(connection: &Secret) -> Result<Database, StoreError> {
        let database = Database::new(connection, true)?;
        database.connect().await?;
        Ok(database)
    }

    /// The same for a server that may be away just now: then storing and reading connect when they are
    /// asked to. What it is away for is told beside.
    pub async fn open_or_wait(
        connection: &Secret,
    ) -> Result<(Database, Option<StoreError>), StoreError> {
        let database = Database::new(connection, true)?;
        match database.connect().await {
            Ok(()) => Ok((database, None)),
            Err(error) if error.kind() == StoreErrorKind::Passing => Ok((database, Some(error))),
            Err(error) => Err(error),
        }
    }

    /// Opens a database for reading alone.
    pub async fn open_read_only(connection: &Secret) -> Result<Database, StoreError> {
        let database = Database::new(connection, false)?;
        database.connect().await?;
        Ok(database)
    }

    fn new(connection: &Secret, is_written: bool) -> Result<Database, StoreError> {
        let target = DbTarget::of(connection)?;
        let history = Shared::new(HistorySettings::EVERYTHING);
        let writer = is_written.then(|| Mutex::new(Writer::new(target.clone(), history.clone())));
        let reader = Mutex::new(Link::new(target.clone(), Access::Read));
        Ok(Database {
            target,
            writer,
            reader,
            history,
        })
    }

    async fn connect(&self) -> Result<(), StoreError> {
        if let Some(writer) = &self.writer {
            writer.lock().await.connect().await?;
        }
        self.reader.lock().await.connect().await
    }

    /// Waits for the connection that writes.
    fn writer(&self) -> Result<impl Future<Output = MutexGuard<'_, Writer>>, StoreError> {
        let writer = self.writer.as_ref().ok_or(StoreError::ReadOnly)?;
        Ok(writer.lock())
    }

    /// The same, with what it stores heard by the collector of this name.
    #[must_use]
    pub fn of_collector(mut self, name: &str) -> Database {
        if let Some(writer) = &mut self.writer {
            name.clone_into(&mut writer.get_mut().collector);
        }
        self
    }

    /// Writes and keeps so much history from now on. At first it is everything, for ever.
    pub fn set_history(&self, history: HistorySettings) {
        self.history.set(history);
    }

    /// How much history it writes and keeps.
    pub fn history(&self) -> HistorySettings {
        *self.history.get()
    }

    /// Whether its history was begun by a Ceilometer.
    pub async fn is_taken_over(&self) -> Result<bool, StoreError> {
        by_reader!(self, |session| schema::is_taken_over(session))
    }

    /// Creates the file and the tables as far as they are missing, and takes over a Ceilometer
    /// database with its data. Returns what was done, a line each.
    ///
    /// All or nothing where the engine can undo the making of tables; else another run completes what
    /// one that was ended midway began. A second time there is nothing to do. A newer schema of ours and another
    /// `migrate_version` are refused, and such a file is left as it was.
    pub async fn dbsync(connection: &Secret) -> Result<Vec<String>, StoreError> {
        schema::dbsync(&DbTarget::of(connection)?).await
    }

    /// Widens `sample.id` to 64 bits where a taken-over database has fewer; tells what it does while it
    /// does it. It may take hours, and readings are not stored meanwhile.
    pub async fn widen(
        connection: &Secret,
        tell: &(dyn Fn(String) + Send + Sync),
    ) -> Result<(), StoreError> {
        schema::widen(&DbTarget::of(connection)?, tell).await
    }

    /// The share of the numbers of samples that is still free.
    pub async fn sample_id_headroom(&self) -> Result<f64, StoreError> {
        let ids = by_reader!(self, |session| schema::sample_ids(session))?;
        Ok(ids.headroom())
    }

    /// Stores a batch, all of it or nothing, but for single rows that can't be stored.
    ///
    /// Storing a batch again, after an error or because it came twice, changes nothing. What it
    /// stored is visible to every other connection when it returns.
    pub async fn store<M: Borrow<Received>>(&self, batch: &[M]) -> Result<StoreReport, StoreError> {
        let messages: Vec<&Received> = batch.iter().map(M::borrow).collect();
        self.writer()?.await.store(&messages).await
    }

    /// Moves the states of these readings as far as they are new and newer, ahead of their history:
    /// that, and what was seen, stays as it is, so that each may still be stored as history once. By older
    /// readings of the same states it is known how long a value has held.
    ///
    /// Returns how many states moved.
    pub async fn store_states(&self, readings: &[Arc<Received>]) -> Result<u64, StoreError> {
        by_writer!(self, false, |transaction| transaction
            .store_states(readings))
    }

    /// Proves by a sign of life that came back until when a collector has listened: a fresh connection has to find
    /// what it stored. If it doesn't, those that are open lead elsewhere, and are given up.
    pub async fn prove_listening(
        &self,
        listener: &mut ListeningCollector,
        sign: SignOfLife,
    ) -> Result<Listened, StoreError> {
        let mut fresh = Link::new(self.target.clone(), Access::Read);
        let (mut session, _) = fresh.take().await?;
        let hearing = collectors::look(&mut session, listener).await;
        session.close().await;
        let hearing = hearing?;
        if !hearing.is_of(listener) {
            self.close().await;
            listener.forget();
            return Err(StoreError::Elsewhere);
        }
        by_writer!(self, false, |transaction| {
            transaction.prove_listening(listener, hearing, sign)
        })
    }

    /// Does the next step of a pass of the retention; returns what it deleted. Each step is short, so
    /// that no batch waits long for it. Whoever goes through a pass leaves others room between them.
    ///
    /// What fails can be tried again, or given up: it was done or not, as a whole.
    pub async fn sweep(&self, sweep: &mut Sweep) -> Result<Expired, StoreError> {
        if sweep.is_over() {
            return Ok(Expired::default());
        }
        let step = by_reader!(self, |session| retention::look(session, sweep))?;
        let next = step.next.clone();
        let deleted = match sweep.is_dry || step.is_empty() {
            true => step.found,
            false => by_writer!(self, false, |transaction| transaction.delete(step))?,
        };
        *sweep = next;
        Ok(deleted)
    }

    /// What it is like, at a glance.
    pub async fn info(&self) -> Result<DatabaseInfo, StoreError> {
        by_reader!(self, |session| schema::info(session))
    }

    /// By how many seconds the clock of each host that was heard just now seems to be behind the
    /// database's, also where its readings move no state.
    pub async fn clocks_in_history(&self) -> Result<BTreeMap<String, f64>, StoreError> {
        by_reader!(self, |session| fleet::clocks_in_history(session))
    }

    /// The whole present, at one moment.
    pub async fn fleet(&self) -> Result<Fleet, StoreError> {
        by_reader!(self, |session| fleet::read(session, Extent::Whole))
    }

    /// Where a look at the fleet that begins now is.
    pub async fn news_mark(&self) -> Result<NewsMark, StoreError> {
        by_reader!(self, |session| fleet::news_mark(session))
    }

    /// What is new since a look at the fleet, of no more than so many hosts at once. Of a large fleet it costs a thousandth
    /// of another look.
    pub async fn news(&self, since: NewsMark, most: usize) -> Result<News, StoreError> {
        by_reader!(self, |session| fleet::news(session, since, most))
    }

    /// All that one observer says, as [`Database::fleet`] has it.
    pub async fn states_of(&self, observer: &str) -> Result<Vec<StateRow>, StoreError> {
        by_reader!(self, |session| fleet::states_of(session, observer))
    }

    /// What changed from one moment to another, as far as a timeline tells it, the oldest first; of one observer if one is
    /// named. Of more than [`CHANGES_MAX`] the newest.
    pub async fn changes(
        &self,
        stretch: (UtcTime, UtcTime),
        observer: Option<&str>,
    ) -> Result<Vec<ChangeRow>, StoreError> {
        by_reader!(self, |session| changes::read(session, stretch, observer))
    }

    /// Stores what Nova told. Again it changes nothing.
    pub async fn store_notifications(&self, all: &[NovaNotification]) -> Result<(), StoreError> {
        by_writer!(self, false, |transaction| transaction
            .store_notifications(all))
    }

    /// What Nova told from one moment to another, the newest first.
    pub async fn notifications(
        &self,
        stretch: (UtcTime, UtcTime),
    ) -> Result<Vec<NovaNotification>, StoreError> {
        by_reader!(self, |session| notifications::read(session, stretch))
    }

    /// Loss and round trip of each gateway of a host over a stretch of time, the oldest first: of so many samples one.
    pub async fn gateway_figures(
        &self,
        host: &str,
        stretch: (UtcTime, UtcTime),
        of: i64,
    ) -> Result<Vec<FigureRow>, StoreError> {
        by_reader!(self, |session| changes::figures(session, host, stretch, of))
    }

    /// The present without gateways, instances and metadata: who lives, and who reaches the storage.
    pub async fn fleet_in_brief(&self) -> Result<Fleet, StoreError> {
        by_reader!(self, |session| fleet::read(session, Extent::Brief))
    }

    /// Removes the present of a host; its history, and what was seen of it, stay.
    pub async fn forget(
        &self,
        host: &str,
        options: ForgetOptions,
    ) -> Result<Forgetting, StoreError> {
        let ForgetOptions { force, dry_run } = options;
        by_writer!(self, dry_run, |transaction| transaction
            .forget_host(host, force))
    }

    /// Lets the life of a host that was heard last be its present, though its epoch is lower than another's.
    pub async fn reset_identity(&self, host: &str, dry_run: bool) -> Result<Resetting, StoreError> {
        by_writer!(self, dry_run, |transaction| transaction
            .reset_identity(host))
    }

    /// Claims the sending to Gnocchi for this collector, and notes up to which sample Gnocchi has them if that is told.
    /// Returns up to which it has them; None if another collector sends.
    pub async fn claim_gnocchi(&self, sent: Option<i64>) -> Result<Option<i64>, StoreError> {
        by_writer!(self, false, |transaction| transaction.claim_gnocchi(sent))
    }

    /// The numbers of the first and the last sample that there are; 0 if there is none.
    pub async fn sample_range(&self) -> Result<(i64, i64), StoreError> {
        by_reader!(self, |session| gnocchi::sample_range(session))
    }

    /// The next samples behind a number, up to another one.
    pub async fn samples_between(
        &self,
        range: (i64, i64),
        most: usize,
    ) -> Result<Vec<StoredSample>, StoreError> {
        by_reader!(self, |session| gnocchi::samples_between(
            session, range, most
        ))
    }

    /// Which hosts proved themselves by which keys, and when.
    pub async fn host_key_uses(&self) -> Result<Vec<HostKeyUse>, StoreError> {
        by_reader!(self, |session| host_keys::uses(session))
    }

    /// What is in quarantine, the newest first.
    pub async fn quarantined(&self) -> Result<Vec<Quarantined>, StoreError> {
        by_reader!(self, |session| quarantine::list(session))
    }

    /// One message in quarantine; None if there is none of that id.
    pub async fn quarantined_message(
        &self,
        id: i64,
    ) -> Result<Option<QuarantinedMessage>, StoreError> {
        by_reader!(self, |session| quarantine::show(session, id))
    }

    /// Drops messages from quarantine, these or all; returns the ids that were there.
    pub async fn purge_quarantine(&self, ids: Option<Vec<i64>>) -> Result<Vec<i64>, StoreError> {
        let ids = ids.as_deref();
        by_writer!(self, false, |transaction| transaction.purge_quarantine(ids))
    }

    /// The next samples of an answer, newest first; none if there are no more.
    pub async fn samples(
        &self,
        filter: &Filter,
        page: &mut Samples,
    ) -> Result<Vec<Row>, StoreError> {
        by_reader!(self, |session| search::samples(session, filter, page))
    }

    /// The next meters of an answer, one for each meter of each resource that has a sample: those whose
    /// newest sample the filter means. None if there are no more.
    pub async fn meters(
        &self,
        filter: &Filter,
        page: &mut Resources,
    ) -> Result<Option<Vec<Row>>, StoreError> {
        by_reader!(self, |session| search::meters(session, filter, page))
    }

    /// The next resources of an answer: those with samples that the filter means. None if there are no
    /// more.
    pub async fn resources(
        &self,
        filter: &Filter,
        page: &mut Resources,
    ) -> Result<Option<Vec<Row>>, StoreError> {
        by_reader!(self, |session| search::resources(session, filter, page))
    }

    /// Statistics of the samples that the filter means, by unit, group and period.
    pub async fn statistics(
        &self,
        filter: &Filter,
        period: Option<Duration>,
        groups: &[Field],
    ) -> Result<Vec<Row>, StoreError> {
        by_reader!(self, |session| {
            search::statistics(session, filter, period, groups)
        })
    }

    /// Closes the connections. Everything stored is on the disk already, so an error here has
    /// nothing to say.
    pub async fn close(&self) {
        self.reader.lock().await.close().await;
        if let Some(writer) = &self.writer {
            writer.lock().await.close().await;
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database")
            .field("database", &self.target.shown())
            .field("read_only", &self.writer.is_none())
            .finish_non_exhaustive()
    }
}
