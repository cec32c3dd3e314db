//! Polls the journal for the running deciders and the open incidents. Polling runs only while there are clients, and
//! all clients share the result.
//!
//! This is separate from the fleet's snapshot, so that a missing or slow journal cannot break the other pages.
//!
//! For each failed host that is not fenced yet, the leader publishes a preview: its current assessment of the host, and
//! what a fence would mean for the instances.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_decider::daemon::live::{self, LivePreview};
use ha_decider::journal::{DeciderStatus, Journal, JournalError, RunningDecider};
use ha_decider_core::{Incident, Pause, Phase};
use ha_model::{Secret, UtcTime};
use ha_support::clock;
use ha_support::log::Chain;
use tokio::sync::{Notify, watch};

/// Minimum pause between two reads.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The pause between reads is at least this multiple of the last read's duration, so that polling does not overload the
/// database during a mass outage.
const PAUSE_FACTOR: u32 = 4;
/// The pause between reads if no decider has ever run. It also applies after a failed read, because a retry has to open
/// a new connection.
const IDLE_PAUSE: Duration = Duration::from_secs(2);
/// How long the fleet and host pages wait for the journal.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(1);
/// If `PAGE_WAIT_MAX` expires, the fleet and host pages show the previous result, provided that its refresh is overdue
/// by less than this.
const OVERDUE_MAX: Duration = Duration::from_secs(10);

/// The state of the deciders and their open incidents at one moment.
#[derive(Debug)]
pub(super) struct Failover {
    pub(super) now: UtcTime,
    /// Whether any decider has ever held the lease.
    pub(super) has_run: bool,
    /// The running deciders, with the leader first.
    pub(super) deciders: Vec<RunningDecider>,
    /// The open incidents. Incidents that require operator action come first; otherwise the order is newest first.
    pub(super) open: Vec<Incident>,
    pub(super) pause: Option<Pause>,
    /// The leader's current assessments of incidents that await a fence. Previews that the leader has stopped updating
    /// are excluded.
    previews: Vec<LivePreview>,
    /// The ID of the journal's newest entry. It is part of the fingerprint, so that a new entry refreshes open pages.
    last_entry_id: u64,
}

/// The decider's state, or why it could not be read.
pub(super) type FailoverResult = Result<Arc<Failover>, Arc<str>>;

/// The result of one read.
#[derive(Debug, Clone)]
pub(super) struct Poll {
    result: FailoverResult,
    /// A hash of the state. A change in the hash tells pages that are open in a browser to refresh.
    pub(super) fingerprint: u64,
    /// When the next read begins, if there are clients.
    next_at: Instant,
}

/// Caches the latest [`Failover`] state.
pub(super) struct FailoverCache {
    /// The journal, or an error if the database URL is invalid.
    journal: Result<Journal, Arc<str>>,
    /// The result of the latest poll, or `None` before the first one.
    newest: watch::Sender<Option<Poll>>,
    /// Wakes the polling task, which sleeps while there are no clients.
    poll_requested: Notify,
}

impl FailoverCache {
    pub(super) fn new(connection: &Secret) -> Self {
        FailoverCache {
            journal: Journal::new(connection).map_err(|error| Chain(&error).to_string().into()),
            newest: watch::Sender::new(None),
            poll_requested: Notify::new(),
        }
    }

    /// Polls until the runtime ends.
    pub(super) async fn poll_forever(&self) -> Infallible {
        loop {
            // Each client holds a receiver while it waits for or follows the state.
            if self.newest.receiver_count() == 0 {
                self.poll_requested.notified().await;
            }
            let began = clock::now();
            let result = self.load().await;
            let next_at = clock::now() + pause_after(&result, clock::now() - began);
            // All failed reads share one fingerprint, so that repeated failures refresh a page only once.
            let fingerprint = result.as_ref().map_or(0, |failover| failover.fingerprint());
            self.newest.send_replace(Some(Poll {
                fingerprint,
                result,
                next_at,
            }));
            tokio::time::sleep_until(next_at.into()).await;
        }
    }

    /// Returns the latest state if it is recent, or else waits for the next poll.
    pub(super) async fn latest(&self) -> FailoverResult {
        let mut newest = self.newest.subscribe();
        let cached = newest.borrow_and_update().clone();
        if let Some(poll) = cached
            && clock::now() < poll.next_at
        {
            return poll.result;
        }
        self.poll_requested.notify_one();
        // `changed` cannot fail, because the sender outlives this call.
        let _ = newest.changed().await;
        let poll = newest.borrow().clone();
        match poll {
            Some(poll) => poll.result,
            None => Err("the server is shutting down".into()),
        }
    }

    /// Like [`Self::latest`], but waits at most `PAGE_WAIT_MAX`. Used by pages that are useful even without the
    /// decider's state.
    pub(super) async fn latest_or_fallback(&self) -> FailoverResult {
        if let Ok(latest) = tokio::time::timeout(PAGE_WAIT_MAX, self.latest()).await {
            return latest;
        }
        let cached = self.newest.borrow().clone();
        match cached {
            Some(poll) if clock::now() < poll.next_at + OVERDUE_MAX => poll.result,
            _ => Err("the database has not answered yet".into()),
        }
    }

    /// Subscribes to the results of all future polls. Polling continues as long as the receiver exists.
    pub(super) fn follow(&self) -> watch::Receiver<Option<Poll>> {
        self.poll_requested.notify_one();
        self.newest.subscribe()
    }

    pub(super) fn journal(&self) -> Result<&Journal, Arc<str>> {
        self.journal.as_ref().map_err(Arc::clone)
    }

    async fn load(&self) -> FailoverResult {
        let journal = self.journal()?;
        let mut failover = Failover {
            now: journal
                .now()
                .await
                .map_err(|error| describe_error(&error))?,
            has_run: false,
            deciders: Vec::new(),
            open: Vec::new(),
            pause: None,
            previews: Vec::new(),
            last_entry_id: 0,
        };
        let result = failover.fill_from(journal).await;
        match result {
            // A database without the decider's tables is not an error. The fields above simply stay empty.
            Ok(()) | Err(JournalError::NotMigrated) => Ok(Arc::new(failover)),
            Err(error) => Err(describe_error(&error)),
        }
    }
}

/// Returns how long to pause after a read that took `read_duration`.
fn pause_after(result: &FailoverResult, read_duration: Duration) -> Duration {
    let minimum = match result {
        Ok(failover) if failover.has_run => PAUSE_MIN,
        _ => IDLE_PAUSE,
    };
    minimum.max(read_duration * PAUSE_FACTOR)
}

impl Failover {
    /// Reads the deciders, the open incidents and the leader's previews from the journal.
    async fn fill_from(&mut self, journal: &Journal) -> Result<(), JournalError> {
        self.deciders = journal.deciders().await?;
        self.has_run = !self.deciders.is_empty() || journal.has_had_leader().await?;
        if !self.has_run {
            return Ok(());
        }
        self.last_entry_id = journal.last_entry_id().await?;
        self.pause = journal.pause().await?;
        self.open = journal.open_incidents().await?;
        // `false` sorts first, so the incidents that need an operator move to the front.
        self.open.sort_by_key(|incident| incident.needs.is_empty());
        let awaits_fence = self
            .open
            .iter()
            .any(|incident| incident.phase == Phase::Failed && !incident.is_alarm());
        if self.leader().is_some() && awaits_fence {
            self.previews = live::read(journal, self.now).await?;
        }
        Ok(())
    }

    pub(super) fn leader(&self) -> Option<&RunningDecider> {
        self.deciders.first().filter(|decider| decider.is_leader)
    }

    pub(super) fn leader_status(&self) -> Option<&DeciderStatus> {
        self.leader()?.status.as_ref()
    }

    /// Returns the leader's current assessment of an incident whose host has not been fenced yet.
    pub(super) fn preview(&self, incident: &Incident) -> Option<&LivePreview> {
        if incident.phase != Phase::Failed || incident.is_alarm() || incident.closed.is_some() {
            return None;
        }
        self.previews
            .iter()
            .find(|live| live.preview.incident == incident.id)
    }

    /// Hashes the parts of the state whose change should refresh an open page.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        // `outline` hashes the previews without the numbers that change every second, which would refresh the page
        // constantly.
        let previews = live::outline(self.previews.iter().map(|live| &live.preview));
        (
            self.has_run,
            self.last_entry_id,
            &self.open,
            &self.pause,
            previews,
        )
            .hash(&mut hasher);
        for decider in &self.deciders {
            hash_decider(decider, &mut hasher);
        }
        hasher.finish()
    }
}

/// Hashes a decider's role and status, but not the time at which it was last seen, which changes constantly.
fn hash_decider(decider: &RunningDecider, hasher: &mut DefaultHasher) {
    (&decider.host, decider.is_leader, decider.status.is_some()).hash(hasher);
    if let Some(status) = &decider.status {
        status.mode.hash(hasher);
        status.cluster_modes.hash(hasher);
        status.is_stopped.hash(hasher);
        status.blockers.hash(hasher);
        status.guests.hash(hasher);
        status.left_disabled.hash(hasher);
        status.lost_standbys.hash(hasher);
        status.is_coverage_outdated.hash(hasher);
        status.hosts_in_shared_outage.hash(hasher);
    }
}

/// Converts a journal result. A database that lacks the decider's tables is treated as if those tables were empty.
pub(super) fn or_empty<T: Default>(result: Result<T, JournalError>) -> Result<T, Arc<str>> {
    match result {
        Err(JournalError::NotMigrated) => Ok(T::default()),
        result => result.map_err(|error| describe_error(&error)),
    }
}

fn describe_error(error: &JournalError) -> Arc<str> {
    Chain(error).to_string().into()
}
