//! Loads the leader's state, and commits the result of a step.
//!
//! A step's report has three parts, which are committed together: events for the journal, changed records, and answers
//! to operators' commands. An event's basis is the assessment of its host from which it follows. `token` identifies the
//! leader's lease, and `hold` fails if that lease has been lost.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ha_db::error::StoreError;
use ha_db::session::{DbSession, OnConflict, SqlColumn, SqlTable, table};
use ha_decider_core::{Event, EventKind, HostRecord, Pause, Report, Stored};

use super::amendments::RecordCache;
use super::columns::{encode, name, number};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};
use super::queue::store_answer;
use super::records::{self, INCIDENTS, fetch_incidents};

const ENTRIES: SqlTable = table(
    "ha_journal",
    "failed to store journal entries",
    OnConflict::Fail,
);
const ASSESSMENTS: SqlTable = table(
    "ha_assessment",
    "failed to store assessments",
    OnConflict::Fail,
);

impl Journal {
    /// Loads the records and the open incidents. The caller must hold the lease. Verifying the lease also guarantees
    /// that this database server has every commit of the previous leader.
    pub async fn load(&self, token: u64) -> Result<Stored, JournalError> {
        let stored = transaction!(self, |session| {
            self.hold(session, token).await?;
            let mut stored = records::load(session).await?;
            add_open_incidents(session, &mut stored).await?;
            Ok(stored)
        })?;
        *self.record_cache.lock() = Some((token, RecordCache::new(&stored)));
        Ok(stored)
    }

    /// Returns the most recently committed host records. Unlike [`Journal::load`], this method is read-only.
    pub async fn host_records(&self) -> Result<BTreeMap<String, HostRecord>, JournalError> {
        let stored = query!(self.reader, |session| records::load(session).await)?;
        Ok(stored.hosts)
    }

    /// Returns the pause of all new fences, unless it has expired.
    pub async fn pause(&self) -> Result<Option<Pause>, JournalError> {
        query!(self.reader, |session| {
            let pause = records::load_fleet(session).await?.pause;
            let now = session.now().await?;
            Ok(pause.filter(|pause| pause.until.unix_micros() > now))
        })
    }

    /// Commits a step's events, writes and answers in one transaction, if this decider still holds the lease.
    ///
    /// After [`JournalError::Store`] the outcome is unknown, so the state must be loaded again.
    pub async fn commit(&self, token: u64, report: &Report) -> Result<(), JournalError> {
        // The cache is put back only after a success. After a failure the database's contents are unknown, so the next
        // commit starts with an empty cache and writes whole records.
        let mut cache = self.take_record_cache(token);
        let changes = cache.apply(&report.writes);
        transaction!(self, |session| {
            // `hold` also renews the lease, so its renewal time is the database's current time.
            let now = self.hold(session, token).await?.renewed_at;
            for answer in &report.answers {
                store_answer(session, answer, now).await?;
            }
            records::store(session, &changes).await?;
            store_events(session, token, &report.events).await
        })?;
        *self.record_cache.lock() = Some((token, cache));
        Ok(())
    }

    /// Journals events that belong to no step, if this decider still holds the lease.
    pub async fn add_entries(&self, token: u64, events: &[Event]) -> Result<(), JournalError> {
        if events.is_empty() {
            return Ok(());
        }
        transaction!(self, |session| {
            self.hold(session, token).await?;
            store_events(session, token, events).await
        })
    }

    /// Takes this handle's copy of the stored records, from which a commit computes what has changed. A copy from an
    /// earlier lease is discarded, because another leader may have written since.
    fn take_record_cache(&self, token: u64) -> RecordCache {
        match self.record_cache.lock().take() {
            Some((cached_token, cache)) if cached_token == token => cache,
            _ => RecordCache::default(),
        }
    }
}

/// Loads the open incidents into `stored`, and writes back those that had to be converted. Fails if a host has two
/// alarms, or two other incidents.
async fn add_open_incidents(
    session: &mut DbSession,
    stored: &mut Stored,
) -> Result<(), JournalError> {
    let text = "SELECT id, record FROM ha_incident WHERE closed_at IS NULL ORDER BY id";
    let operation = "failed to load the open incidents";
    let mut conversions = Vec::new();
    for parsed in fetch_incidents(session, operation, text, vec![]).await? {
        let open = if parsed.incident.is_alarm() {
            &stored.alarms
        } else {
            &stored.incidents
        };
        if let Some(other) = open.get(&parsed.incident.host) {
            let subject = format!("incident {}: its host has another open one", other.id);
            let table = INCIDENTS.name;
            return Err(StoreError::Damaged { table, subject }.into());
        }
        conversions.extend(parsed.add_to(stored));
    }
    records::store(session, &RecordCache::default().apply(&conversions)).await
}

/// Appends the events to the journal. A basis that several events share is stored only once.
///
/// The caller has locked the lease's row, so it can assign the IDs itself. On Galera, auto-increment IDs would not
/// match the insertion order.
pub(super) async fn store_events(
    session: &mut DbSession,
    token: u64,
    events: &[Event],
) -> Result<(), JournalError> {
    if events.is_empty() {
        return Ok(());
    }
    let text = "SELECT coalesce((SELECT max(id) FROM ha_journal), 0), \
         coalesce((SELECT max(id) FROM ha_assessment), 0)";
    let (last_entry_id, last_assessment_id): (i64, i64) =
        session.fetch_one(ENTRIES.operation, text, vec![]).await?;

    let mut assessments = NewAssessments {
        last_id: last_assessment_id,
        ids_by_pointer: HashMap::new(),
        rows: Vec::new(),
    };
    let mut entries = Vec::new();
    for (id, event) in (last_entry_id + 1..).zip(events) {
        let assessment_id = assessments.add_basis_of(event)?;
        entries.push(vec![
            ("id", id.into()),
            ("recorded_at", event.at.unix_micros().into()),
            ("token", number(token).into()),
            ("host", name(&event.host).into()),
            ("incident", event.incident.map(number).into()),
            ("kind", event.kind.as_str().into()),
            ("message", (&event.message).into()),
            ("assessment", assessment_id.into()),
        ]);
    }
    session.put(&ASSESSMENTS, assessments.rows).await?;
    Ok(session.put(&ENTRIES, entries).await?)
}

/// The rows that one commit adds to `ha_assessment`.
struct NewAssessments {
    /// The highest ID in use.
    last_id: i64,
    /// The row ID of each basis. Events share a basis through an `Arc`, so its pointer identifies it.
    ids_by_pointer: HashMap<usize, i64>,
    rows: Vec<Vec<SqlColumn>>,
}

impl NewAssessments {
    /// Adds a row for the event's basis, unless an earlier event has the same one. Returns the ID of that row, or None
    /// if the event needs none.
    fn add_basis_of(&mut self, event: &Event) -> Result<Option<i64>, JournalError> {
        // The progress of an instance does not follow from the host's assessment.
        if event.kind == EventKind::Instance {
            return Ok(None);
        }
        let Some(basis) = &event.basis else {
            return Ok(None);
        };
        let pointer = Arc::as_ptr(basis).addr();
        if let Some(id) = self.ids_by_pointer.get(&pointer) {
            return Ok(Some(*id));
        }

        self.last_id += 1;
        self.ids_by_pointer.insert(pointer, self.last_id);
        self.rows.push(vec![
            ("id", self.last_id.into()),
            ("recorded_at", event.at.unix_micros().into()),
            ("host", name(&event.host).into()),
            ("basis", encode(&**basis)?.into()),
        ]);
        Ok(Some(self.last_id))
    }
}
