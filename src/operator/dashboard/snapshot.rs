//! Polls the database for fleet snapshots and caches the latest one.
//!
//! All clients share the cache, so database load does not grow with the number of clients. Polling stops when there are
//! no clients.
//!
//! To save memory, it leaves out the instances' details, which are read from the database when a request needs them.
//! The first snapshot of a large fleet takes a while, so the fleet page can show a partial snapshot meanwhile, which
//! has only each host's liveness and storage connectivity.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ha_db::{Database, StoreError, key_users};
use ha_model::{ChangeRow, FigureRow, Resolved, Secret, StateRow, UtcTime};
use ha_status::i18n::Language;
use ha_status::{
    Contested, Event, FleetView, HostDetails, HostView, InstanceIndex, InstancePage,
    PlacedInstanceView, Problem, ProblemGroup, Selection,
};
use ha_support::clock;
use ha_support::log::{Chain, warn_of_query};
use tokio::sync::{Mutex, Notify, OnceCell, watch};
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::coverage_cache::CoverageCache;
use super::failover_cache::{FailoverCache, or_empty};
use super::tracker::{Overview, Tracker};
use crate::event_list::{EventFilter, EventSources};
use crate::fleet_status::{self, CHUNK_HOSTS};

/// The pause between two polls for changes.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// Minimum pause after a failed poll. The next poll has to read the whole fleet again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failure is also at least this multiple of the failed attempt's duration.
const RETRY_PAUSE_FACTOR: u32 = 4;
/// How long after the last poll a snapshot is still served.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(2);
/// How long a partial snapshot is served.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(1);
/// Maximum number of samples read for a host's charts. If the range has more, only every n-th sample is read. The value
/// is below the query's row limit, because reaching that limit would drop the newest samples.
const SAMPLES_MAX: usize = 20_000;
/// The possible values of n when only every n-th sample is read. Each poll stores the same meters in the same order, so
/// a step that is a multiple of their number would pick the same meter every time. Primes make that unlikely.
const STRIDES: [i32; 6] = [19, 53, 211, 1009, 5003, 20_011];
/// How many instances are read at once from hosts that each contribute only a few.
const CHUNK_INSTANCES: usize = 2000;
/// The stride that skips no sample.
const EVERY_SAMPLE: i64 = 1;
/// How long the fleet page waits for a full snapshot before it falls back to a partial one.
const FULL_SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(250);

/// The fleet at one moment.
#[derive(Debug, Clone)]
pub(super) struct FleetSnapshot {
    /// The fleet's status, without `instances` and the hosts' `disks`. [`SnapshotCache::hosts`] reads those.
    pub(super) view: Arc<FleetView>,
    /// A compact list of each host's instances. It shows which hosts must be read to answer a request about instances.
    pub(super) index: Arc<InstanceIndex>,
    /// The instances that are active on two hosts. A request that reads only a few hosts could not detect them itself.
    contested: Arc<Contested>,
    /// Whether the snapshot has only the hosts' liveness and storage connectivity.
    pub(super) is_partial: bool,
    /// The problem groups, described in English.
    problem_groups: Arc<[ProblemGroup]>,
    /// Problems and problem groups in Chinese, formatted on first use.
    chinese: Arc<OnceLock<(Vec<Problem>, Vec<ProblemGroup>)>>,
    /// A hash of the problems and of the host, gateway and collector states. When it changes, pages that are open in a
    /// browser refresh.
    pub(super) fingerprint: u64,
    /// Like `fingerprint`, but also covers the instances' states and placement. The API derives its ETags from it.
    pub(super) full_fingerprint: u64,
    /// When the database was last polled for changes.
    checked_at: Instant,
}

/// A snapshot, or the database error that occurred while reading it.
pub(super) type SnapshotResult = Result<Arc<FleetSnapshot>, Arc<str>>;

/// Caches the newest snapshot and runs database queries on behalf of HTTP requests.
pub(super) struct SnapshotCache {
    pub(super) failover: FailoverCache,
    pub(super) coverage: CoverageCache,
    connection: Secret,
    /// The database connection used by HTTP requests.
    database: OnceCell<Database>,
    /// A separate database connection for polling, so that polling never waits for a request's query.
    polling_database: OnceCell<Database>,
    /// The result of the latest poll, or `None` before the first one. A client holds a receiver while it waits for or
    /// follows the snapshots, so the number of receivers shows whether polling is needed.
    newest: watch::Sender<Option<SnapshotResult>>,
    /// Wakes the polling task, which sleeps while there are no clients.
    poll_requested: Notify,
    /// A lock that is held while the instances of many hosts are read. It limits the memory that concurrent requests
    /// use.
    bulk_read: Mutex<()>,
    /// The newest partial snapshot.
    partial_snapshot: Mutex<Option<Arc<FleetSnapshot>>>,
}

impl SnapshotCache {
    /// Creates an empty cache. The database connection is opened on first use.
    pub(super) fn new(connection: &Secret) -> Self {
        SnapshotCache {
            failover: FailoverCache::new(connection),
            coverage: CoverageCache::default(),
            connection: connection.clone(),
            database: OnceCell::new(),
            polling_database: OnceCell::new(),
            newest: watch::Sender::new(None),
            poll_requested: Notify::new(),
            bulk_read: Mutex::new(()),
            partial_snapshot: Mutex::new(None),
        }
    }

    /// Polls the fleet and the journal until the runtime ends.
    pub(super) async fn poll_forever(&self) -> Infallible {
        tokio::select! {
            never = self.poll_fleet() => never,
            never = self.failover.poll_forever() => never,
        }
    }

    /// Polls the fleet while there are clients, and publishes each result in `newest`.
    async fn poll_fleet(&self) -> Infallible {
        let mut tracker = Tracker::default();
        loop {
            if self.newest.receiver_count() == 0 {
                self.poll_requested.notified().await;
            }
            let began = clock::now();
            let mut pause = POLL_PAUSE;
            let result = match self.poll_once(&mut tracker, began).await {
                Ok(Some(snapshot)) => Some(Ok(snapshot)),
                // Nothing has changed, so the previous snapshot is still current.
                Ok(None) => self.renewed_last_result(),
                Err(error) => {
                    // The tracker may have missed changes, so start again with a full read. The longer the failed
                    // attempt took, the longer the database is left alone.
                    tracker = Tracker::default();
                    pause = RETRY_PAUSE.max((clock::now() - began) * RETRY_PAUSE_FACTOR);
                    Some(Err(describe_error(&error)))
                }
            };
            self.newest.send_replace(result);
            // The poll's result supersedes the partial snapshot, so free its memory. Skip this if a request holds the
            // lock, because waiting for it would delay the next poll.
            if let Ok(mut partial) = self.partial_snapshot.try_lock() {
                *partial = None;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Reads the changes since the tracker's last step. Returns a new snapshot, or `None` if none is needed.
    async fn poll_once(
        &self,
        tracker: &mut Tracker,
        now: Instant,
    ) -> Result<Option<Arc<FleetSnapshot>>, StoreError> {
        let database = self.open(&self.polling_database).await?;
        let Some(overview) = tracker.step(database, now).await? else {
            return Ok(None);
        };
        let snapshot = block_in_place(|| FleetSnapshot::new(overview));
        Ok(Some(Arc::new(snapshot)))
    }

    /// Returns the newest snapshot. If a large fleet's full snapshot takes too long, returns a partial one with only
    /// liveness and storage connectivity.
    pub(super) async fn latest_or_fallback(&self) -> SnapshotResult {
        // The lock is held throughout, so that concurrent requests build only one partial snapshot between them.
        let mut partial = self.partial_snapshot.lock().await;
        let began = clock::now();
        let recent_partial = partial
            .clone()
            .filter(|snapshot| began < snapshot.checked_at + PARTIAL_AGE_MAX);
        // If a recent partial snapshot exists, another request has just timed out waiting for the full snapshot. Don't
        // wait again.
        let wait = if recent_partial.is_some() {
            Duration::ZERO
        } else {
            FULL_SNAPSHOT_TIMEOUT
        };
        if let Ok(result) = timeout(wait, self.latest()).await {
            return result;
        }
        if let Some(snapshot) = recent_partial {
            return Ok(snapshot);
        }
        // Free the outdated partial snapshot before building the next.
        *partial = None;
        let snapshot = self.read_partial_snapshot().await?;
        *partial = Some(Arc::clone(&snapshot));
        Ok(snapshot)
    }

    /// Builds a snapshot that has only the hosts' liveness and storage connectivity.
    async fn read_partial_snapshot(&self) -> SnapshotResult {
        let database = self.request_database().await?;
        let fleet = describe_if_error(database.fleet_in_brief().await)?;
        let liveness = describe_if_error(database.liveness().await)?;
        let build = move || {
            FleetSnapshot::new(Overview {
                status: FleetView::new(&fleet, liveness),
                index: InstanceIndex::default(),
                contested: Contested::default(),
            })
        };
        let mut snapshot = tokio::task::spawn_blocking(build)
            .await
            .map_err(|error| error.to_string())?;
        snapshot.is_partial = true;
        Ok(Arc::new(snapshot))
    }

    /// Returns the result of the previous poll. If that is a snapshot, the copy is marked as checked just now.
    fn renewed_last_result(&self) -> Option<SnapshotResult> {
        let last_result = self.newest.borrow().clone();
        match last_result {
            Some(Ok(snapshot)) => Some(Ok(snapshot.with_renewed_check_time())),
            error_or_none => error_or_none,
        }
    }

    /// Returns the newest snapshot if it is recent enough, or else waits for the next one.
    pub(super) async fn latest(&self) -> SnapshotResult {
        let mut newest = self.newest.subscribe();
        let cached = newest.borrow_and_update().clone();
        if let Some(Ok(snapshot)) = cached
            && clock::now() < snapshot.checked_at + SNAPSHOT_AGE_MAX
        {
            return Ok(snapshot);
        }
        self.poll_requested.notify_one();
        // `changed` cannot fail, because the sender outlives this call.
        let _ = newest.changed().await;
        let result = newest.borrow().clone();
        result.unwrap_or_else(|| Err("the server is shutting down".into()))
    }

    /// Reads the current status of these hosts, with all their instances.
    pub(super) async fn hosts(
        &self,
        snapshot: &FleetSnapshot,
        names: &BTreeSet<&str>,
    ) -> Result<FleetView, Arc<str>> {
        // The database stores rows under the name of the agent that reported them, so look up the hosts' agents.
        let agents = snapshot.index.agents(|host| names.contains(host));
        let selection = self.read_agents(snapshot, &agents).await?;
        let database = self.request_database().await?;
        // Liveness is read last, so that it covers every host that is silent in those rows.
        let liveness = describe_if_error(database.liveness_of(&agents).await)?;
        Ok(block_in_place(|| {
            selection.into_hosts(names, &snapshot.view, liveness)
        }))
    }

    /// Reads the instances of a page.
    pub(super) async fn instances(
        &self,
        snapshot: &FleetSnapshot,
        page: &InstancePage<'_>,
    ) -> Result<Vec<PlacedInstanceView>, Arc<str>> {
        let database = self.request_database().await?;
        let mut instances = Vec::new();
        let chunk_hosts = CHUNK_HOSTS.max(page.agents.len() * CHUNK_INSTANCES / page.count.max(1));
        for agents in page.agents.chunks(chunk_hosts) {
            let rows = database.instances_of(agents, page.uuids.clone()).await;
            instances.extend(ha_status::instances_in(
                &describe_if_error(rows)?,
                &snapshot.contested,
            ));
        }
        instances.sort_by(|a, b| (&a.uuid, &a.host).cmp(&(&b.uuid, &b.host)));
        Ok(instances)
    }

    /// Reads the current status of the whole fleet, with all instances.
    pub(super) async fn fleet(&self, snapshot: &FleetSnapshot) -> Result<FleetView, Arc<str>> {
        let agents = snapshot.index.agents(|_| true);
        let selection = self.read_agents(snapshot, &agents).await?;
        let liveness = describe_if_error(self.request_database().await?.liveness().await)?;
        Ok(block_in_place(|| selection.into_fleet(liveness)))
    }

    /// Reads the rows that these agents report. Reads of more than `CHUNK_HOSTS` agents take turns, which limits the
    /// memory that concurrent requests use.
    async fn read_agents(
        &self,
        snapshot: &FleetSnapshot,
        agents: &[String],
    ) -> Result<Selection, Arc<str>> {
        let _bulk_guard = if agents.len() > CHUNK_HOSTS {
            Some(self.bulk_read.lock().await)
        } else {
            None
        };
        let database = self.request_database().await?;
        describe_if_error(fleet_status::read_agents(database, agents, &snapshot.contested).await)
    }

    /// Returns the selected events, newest first.
    pub(super) async fn events(
        &self,
        language: Language,
        snapshot: &FleetSnapshot,
        filter: EventFilter<'_>,
    ) -> Result<Vec<Event>, Arc<str>> {
        let changes = self.changes(filter).await?;
        self.events_from_changes(language, snapshot, filter, &changes)
            .await
    }

    /// Like [`Self::events`], for changes that have already been read.
    pub(super) async fn events_from_changes(
        &self,
        language: Language,
        snapshot: &FleetSnapshot,
        filter: EventFilter<'_>,
        changes: &[ChangeRow],
    ) -> Result<Vec<Event>, Arc<str>> {
        let sources = EventSources {
            database: self.request_database().await?,
            journal: self.failover.journal()?,
            view: &snapshot.view,
            problems: snapshot.problems(language),
            language,
        };
        or_empty(sources.read(filter, changes).await)
    }

    /// Reads the state changes in a time range, oldest first.
    pub(super) async fn changes(
        &self,
        EventFilter { range, host }: EventFilter<'_>,
    ) -> Result<Vec<ChangeRow>, Arc<str>> {
        let database = self.request_database().await?;
        describe_if_error(database.changes(range, host).await)
    }

    /// Reads all current states that a host reports.
    pub(super) async fn states_of(&self, host: &str) -> Result<Vec<StateRow>, Arc<str>> {
        let database = self.request_database().await?;
        describe_if_error(database.states_of(host).await)
    }

    /// Returns the hosts that authenticate with each key, by key number.
    pub(super) async fn key_users(&self) -> Result<BTreeMap<u32, Vec<String>>, Arc<str>> {
        let database = self.request_database().await?;
        let uses = describe_if_error(database.host_key_uses().await)?;
        Ok(key_users(uses))
    }

    /// Reads the loss and round-trip time samples of a host's gateways. Downsamples them if the range holds too many.
    pub(super) async fn gateway_samples(
        &self,
        host: &str,
        range: (UtcTime, UtcTime),
    ) -> Result<Vec<FigureRow>, Arc<str>> {
        let database = self.request_database().await?;
        let all = describe_if_error(database.gateway_figures(host, range, EVERY_SAMPLE).await)?;
        let (_, range_end) = range;
        let Some(stride) = stride_needed(&all, range_end) else {
            return Ok(all);
        };
        describe_if_error(database.gateway_figures(host, range, stride.into()).await)
    }

    /// Returns the connection for HTTP requests.
    async fn request_database(&self) -> Result<&Database, Arc<str>> {
        describe_if_error(self.open(&self.database).await)
    }

    /// Returns the connection in `database`, which is opened on first use.
    async fn open<'d>(&self, database: &'d OnceCell<Database>) -> Result<&'d Database, StoreError> {
        let open = || Database::open_read_only(&self.connection);
        database.get_or_try_init(open).await
    }

    /// Subscribes to all future snapshots. Polling continues as long as the receiver exists.
    pub(super) fn follow(&self) -> watch::Receiver<Option<SnapshotResult>> {
        self.poll_requested.notify_one();
        self.newest.subscribe()
    }
}

/// Returns the n for which every n-th sample up to `range_end` makes at most about `SAMPLES_MAX` samples. Returns
/// `None` if no downsampling is needed. `samples` are the first samples of the range.
fn stride_needed(samples: &[FigureRow], range_end: UtcTime) -> Option<i32> {
    if samples.len() <= SAMPLES_MAX {
        return None;
    }
    let first_at = samples.first()?.at?;
    let limit_reached_at = samples.get(SAMPLES_MAX)?.at?;
    // Estimate how many times too many samples the range holds. For example, if the first `SAMPLES_MAX` samples cover
    // one hour of a day, the factor is 24, and the smallest sufficient stride is 53.
    let excess = range_end.seconds_since(first_at) / limit_reached_at.seconds_since(first_at);
    let sufficient = STRIDES
        .into_iter()
        .find(|stride| f64::from(*stride) >= excess);
    let [.., widest] = STRIDES;
    Some(sufficient.unwrap_or(widest))
}

/// Turns a database error into the text that a page or an API response shows.
fn describe_if_error<T>(result: Result<T, StoreError>) -> Result<T, Arc<str>> {
    result.map_err(|error| describe_error(&error))
}

fn describe_error(error: &StoreError) -> Arc<str> {
    warn_of_query(error);
    Chain(error).to_string().into()
}

impl FleetSnapshot {
    fn new(overview: Overview) -> Self {
        let Overview {
            status: view,
            index,
            contested,
        } = overview;
        let mut hasher = DefaultHasher::new();
        hash_status(&view, &mut hasher);
        index.disks_digest().hash(&mut hasher);
        let fingerprint = hasher.finish();
        // `finish` does not reset the hasher, so `full_fingerprint` covers everything above as well.
        index.states_digest().hash(&mut hasher);
        let full_fingerprint = hasher.finish();
        FleetSnapshot {
            is_partial: false,
            problem_groups: ha_status::problem_groups(Language::English, &view, &view.problems)
                .into(),
            chinese: Arc::default(),
            fingerprint,
            full_fingerprint,
            checked_at: clock::now(),
            view: Arc::new(view),
            index: Arc::new(index),
            contested: Arc::new(contested),
        }
    }

    /// Returns a copy with `checked_at` set to the current time. Used when a poll found no changes.
    fn with_renewed_check_time(&self) -> Arc<Self> {
        Arc::new(FleetSnapshot {
            checked_at: clock::now(),
            ..self.clone()
        })
    }

    pub(super) fn problems(&self, language: Language) -> &[Problem] {
        let (problems, _) = self.localized(language);
        problems
    }

    pub(super) fn problem_groups(&self, language: Language) -> &[ProblemGroup] {
        let (_, groups) = self.localized(language);
        groups
    }

    fn localized(&self, language: Language) -> (&[Problem], &[ProblemGroup]) {
        let cached = match language {
            Language::English => return (&self.view.problems, &self.problem_groups),
            Language::Chinese => &self.chinese,
        };
        let (problems, problem_groups) = cached.get_or_init(|| {
            let problems = ha_status::problems_in(language, &self.view);
            let problem_groups = ha_status::problem_groups(language, &self.view, &problems);
            (problems, problem_groups)
        });
        (problems, problem_groups)
    }

    /// Finds a host by any unambiguous spelling of its name.
    pub(super) fn host(&self, name: &str) -> Option<&HostView> {
        let find_exact = |name: &str| self.view.hosts.iter().find(|host| host.host == name);
        if let Some(host) = find_exact(name) {
            return Some(host);
        }
        match self.view.resolve(name) {
            Resolved::Host(reported_name) => find_exact(reported_name),
            _ => None,
        }
    }

    /// The details of a host that runs an agent.
    pub(super) fn details(&self, host: &HostView) -> Option<&HostDetails> {
        self.view.host_details.get(&host.host)
    }
}

/// Hashes the problems and the state of each host, gateway and collector.
fn hash_status(view: &FleetView, hasher: &mut DefaultHasher) {
    for problem in &view.problems {
        let name = (&problem.host, &problem.subject, &problem.evidence);
        (problem.code, problem.urgent, name).hash(hasher);
    }
    for host in &view.hosts {
        let gateways = host.gateways.iter();
        let gateways: Vec<(&str, bool)> = gateways
            .map(|gateway| (gateway.address.as_str(), gateway.answers))
            .collect();
        (&host.host, &host.cluster, host.state(), gateways).hash(hasher);
    }
    for details in view.host_details.values() {
        let identity = (&details.boot_id, &details.system_uuid, &details.addresses);
        let notices = details.notices(Language::English);
        (details.liveness, identity, notices, &details.impact).hash(hasher);
    }
    for collector in &view.collectors {
        (&collector.collector, collector.trouble.is_some()).hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_page_does_not_wait_for_a_full_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite:///{}/fleet.sqlite", directory.path().display());
        let url = Secret::new(url);
        Database::dbsync(&url).await.unwrap();
        // No task polls this cache, so a full snapshot never arrives.
        let cache = SnapshotCache::new(&url);
        assert!(cache.latest_or_fallback().await.unwrap().is_partial);
    }
}
