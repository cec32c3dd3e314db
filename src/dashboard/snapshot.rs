//! Polls the database for fleet snapshots and caches the latest one.
//!
//! All clients share the cache, so database load does not grow with their number. Polling stops when there are none.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, Notify, OnceCell, watch};
use tokio::time::timeout;

use super::coverage::CoverageCache;
use super::failover::FailoverCache;
use crate::clock;
use crate::log::Chain;
use crate::model::{
    ChangeRow, FigureRow, Fleet, LivenessRows, Resolved, Secret, StateRow, UtcTime,
};
use crate::status::i18n::Language;
use crate::status::{self, DetailedEvent, FleetStatus, HostDetails, HostView, Incident, Problem};
use crate::storage::{
    ChangeCursor, Database, FleetChanges, SIGN_MICROS_MAX, StoreError, key_users,
};

/// The pause between two snapshots.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How many times as long as a snapshot of the whole fleet took the pause after it is at least: a large fleet must not keep the
/// database busy. In between only those are read who have news.
const PAUSE_SHARE: u32 = 4;
/// How much older than a pause a snapshot may be and still be shown.
const GRACE: Duration = Duration::from_secs(1);
/// Maximum number of samples read for a host's charts; beyond it, only every n-th is read. It is below the
/// query's row limit, which would drop the newest samples.
const SAMPLES_MAX: usize = 20_000;
/// The choices for that n. They are primes, to avoid picking the same meter from every poll.
const STRIDES: [i32; 6] = [19, 53, 211, 1009, 5003, 20_011];
/// How often it is asked who has news.
const NEWS_EVERY: Duration = Duration::from_millis(250);
/// How many that have news are read at once; the others come next.
const NEWS_MAX: usize = 256;
/// How long after a snapshot of the whole fleet news may be added to it.
const NEWS_FOR: Duration = Duration::from_secs(600);
/// How old the ages on a page may be, in seconds, where there is no news.
const AGE_SECONDS_MAX: f64 = 5.0;
/// How long the first page waits for a snapshot of the whole fleet, until one in brief has to do.
const FULL_SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(250);

/// The fleet at one moment.
#[derive(Debug, Clone)]
pub(super) struct FleetSnapshot {
    /// What the database says of it.
    pub(super) view: Arc<FleetStatus>,
    /// Whether nothing is known but which hosts live and reach their storage.
    pub(super) is_partial: bool,
    /// What is wrong, in sentences.
    incidents: Arc<[Incident]>,
    /// Problems and incidents in Chinese, formatted on first use.
    chinese: Arc<OnceLock<(Vec<Problem>, Vec<Incident>)>>,
    /// Differs from that of another snapshot if something is wrong in one of them alone, or a host, a gateway or a collector is otherwise.
    pub(super) mark: u64,
    /// Differs too if an instance is otherwise, or elsewhere.
    pub(super) mark_of_all: u64,
    /// From where on news are.
    news: ChangeCursor,
    /// When the whole fleet was looked at, and how long that took.
    whole_at: Instant,
    cost: Duration,
    /// When it was made, or there was no news for it.
    checked_at: Instant,
}

/// A snapshot, or why there is none.
pub(super) type SnapshotResult = Result<Arc<FleetSnapshot>, Arc<str>>;

/// The newest snapshot.
pub(super) struct SnapshotCache {
    pub(super) failover: FailoverCache,
    pub(super) coverage: CoverageCache,
    connection: Secret,
    database: OnceCell<Database>,
    /// Another connection: the first one is busy for seconds where the fleet is large.
    news: OnceCell<Database>,
    newest: watch::Sender<Option<SnapshotResult>>,
    wanted: Notify,
    /// Held by who adds news.
    renewing: Mutex<()>,
    /// The newest partial snapshot.
    brief: Mutex<Option<Arc<FleetSnapshot>>>,
}

impl SnapshotCache {
    /// Leaves connecting to the first snapshot.
    pub(super) fn new(connection: &Secret) -> Self {
        SnapshotCache {
            failover: FailoverCache::new(connection),
            coverage: CoverageCache::default(),
            connection: connection.clone(),
            database: OnceCell::new(),
            news: OnceCell::new(),
            newest: watch::Sender::new(None),
            wanted: Notify::new(),
            renewing: Mutex::new(()),
            brief: Mutex::new(None),
        }
    }

    /// Reads until the runtime ends.
    pub(super) async fn read(&self) -> Infallible {
        tokio::select! {
            never = self.read_whole() => never,
            never = self.read_news() => never,
            never = self.failover.read() => never,
        }
    }

    async fn read_whole(&self) -> Infallible {
        loop {
            if self.newest.receiver_count() == 0 {
                self.wanted.notified().await;
            }
            let began = clock::now();
            let found = self.whole(began).await;
            self.newest.send_replace(Some(found));
            let pause = PAUSE_MIN.max((clock::now() - began) * PAUSE_SHARE);
            tokio::time::sleep(pause).await;
        }
    }

    /// Adds news while somebody follows.
    async fn read_news(&self) -> Infallible {
        loop {
            tokio::time::sleep(NEWS_EVERY).await;
            if self.newest.receiver_count() > 0
                && let Some(Ok(snapshot)) = self.known()
                && !snapshot.is_new()
            {
                self.renew().await;
            }
        }
    }

    async fn whole(&self, began: Instant) -> SnapshotResult {
        let looked = async {
            let database = self.database().await?;
            let news = database.news_mark().await?;
            Ok((database.fleet().await?, database.liveness().await?, news))
        };
        let snapshot = made(looked.await, began).await?;
        // What came in the meantime was shown already.
        Ok(match snapshot.cost > PAUSE_MIN {
            true => self.with_news(&snapshot).await.unwrap_or(snapshot).into(),
            false => snapshot.into(),
        })
    }

    /// The newest snapshot or, where a large fleet lets somebody wait for it, at least which hosts live and reach their storage.
    pub(super) async fn soon(&self) -> SnapshotResult {
        let mut in_brief = self.brief.lock().await;
        let began = clock::now();
        let known = in_brief.clone();
        let known = known.filter(|snapshot| began < snapshot.checked_at + PAUSE_MIN);
        // Somebody has waited in vain a moment ago.
        let patience = known
            .as_ref()
            .map_or(FULL_SNAPSHOT_TIMEOUT, |_| Duration::ZERO);
        if let Ok(found) = timeout(patience, self.latest()).await {
            return found;
        }
        if let Some(snapshot) = known {
            return Ok(snapshot);
        }
        let looked = async {
            let database = self.open(&self.news).await?;
            let news = database.news_mark().await?;
            let fleet = database.fleet_in_brief().await?;
            Ok((fleet, database.liveness().await?, news))
        };
        let snapshot = Arc::new(FleetSnapshot {
            is_partial: true,
            ..made(looked.await, began).await?
        });
        *in_brief = Some(Arc::clone(&snapshot));
        Ok(snapshot)
    }

    /// Adds news to the newest snapshot, unless somebody else just has. None if that can't be done, or if the whole fleet has to be looked
    /// at anew.
    async fn renew(&self) -> Option<Arc<FleetSnapshot>> {
        let _alone = self.renewing.lock().await;
        let snapshot = self.known()?.ok()?;
        if snapshot.is_new() {
            return Some(snapshot);
        }
        let renewed = Arc::new(self.with_news(&snapshot).await?);
        self.newest.send_if_modified(|newest| match newest {
            Some(Ok(known)) if Arc::ptr_eq(known, &snapshot) => {
                *known = renewed;
                true
            }
            // The whole fleet was looked at meanwhile.
            _ => false,
        });
        self.known()?.ok()
    }

    async fn with_news(&self, snapshot: &FleetSnapshot) -> Option<FleetSnapshot> {
        if clock::now() - snapshot.whole_at > NEWS_FOR {
            return None;
        }
        let database = self.open(&self.news).await.ok()?;
        let FleetChanges { fleet, mark: news } =
            database.news(snapshot.news, NEWS_MAX).await.ok()?;
        // Then all that it hears is unknown.
        let is_silent = |age_seconds: f64| age_seconds * 1e6 > SIGN_MICROS_MAX as f64;
        let were_silent = snapshot.view.collectors.iter();
        let were_silent = were_silent.filter(|it| is_silent(it.age_seconds)).count();
        let are_silent = fleet.collectors.iter();
        let are_silent = are_silent.filter(|it| is_silent(it.age_seconds)).count();
        if were_silent != are_silent {
            return None;
        }
        if fleet.states.is_empty() && fleet.now.seconds_since(snapshot.view.now) < AGE_SECONDS_MAX {
            return Some(FleetSnapshot {
                news,
                checked_at: clock::now(),
                ..snapshot.clone()
            });
        }
        let liveness = database.liveness().await.ok()?;
        let renew = || {
            FleetSnapshot::new(
                snapshot.view.renewed(&fleet, liveness),
                news,
                snapshot.whole_at,
            )
        };
        let renewed = tokio::task::block_in_place(renew);
        Some(FleetSnapshot {
            cost: snapshot.cost,
            ..renewed
        })
    }

    fn known(&self) -> Option<SnapshotResult> {
        self.newest.borrow().clone()
    }

    /// The newest snapshot, if it is good enough, or the next one.
    pub(super) async fn latest(&self) -> SnapshotResult {
        let mut newest = self.newest.subscribe();
        let known = newest.borrow_and_update().clone();
        if let Some(Ok(snapshot)) = known {
            if clock::now() < snapshot.checked_at + PAUSE_MIN + GRACE {
                return Ok(snapshot);
            }
            if snapshot.cost > PAUSE_MIN
                && let Some(renewed) = self.renew().await
            {
                self.wanted.notify_one();
                return Ok(renewed);
            }
        }
        self.wanted.notify_one();
        // It ends only with the program.
        let _ = newest.changed().await;
        let found = newest.borrow().clone();
        found.unwrap_or_else(|| Err("the server is shutting down".into()))
    }

    /// What happened from one moment to another, the newest first; to one host if one is named.
    pub(super) async fn events(
        &self,
        language: Language,
        snapshot: &FleetSnapshot,
        stretch: (UtcTime, UtcTime),
        host: Option<&str>,
    ) -> Result<Vec<DetailedEvent>, Arc<str>> {
        let host = host.map(|name| snapshot.view.host_name(name).unwrap_or(name));
        let changes = self.changes(stretch, host).await?;
        self.events_of(language, snapshot, stretch, host, &changes)
            .await
    }

    /// The same where the changes are known.
    pub(super) async fn events_of(
        &self,
        language: Language,
        snapshot: &FleetSnapshot,
        stretch: (UtcTime, UtcTime),
        host: Option<&str>,
        changes: &[ChangeRow],
    ) -> Result<Vec<DetailedEvent>, Arc<str>> {
        let told = async { self.database().await?.notifications(stretch).await };
        let told = told.await.map_err(|error| Chain(&error).to_string())?;
        let events = status::events_in(
            language,
            &snapshot.view,
            snapshot.problems(language),
            stretch,
            host,
            changes,
            &told,
        );
        Ok(status::with_details(
            language,
            &snapshot.view,
            events,
            changes,
            stretch.1,
        ))
    }

    /// The changes behind that, the oldest first.
    pub(super) async fn changes(
        &self,
        stretch: (UtcTime, UtcTime),
        host: Option<&str>,
    ) -> Result<Vec<ChangeRow>, Arc<str>> {
        let changes = async { self.database().await?.changes(stretch, host).await };
        Ok(changes.await.map_err(|error| Chain(&error).to_string())?)
    }

    /// All that a host says.
    pub(super) async fn states_of(&self, host: &str) -> Result<Vec<StateRow>, Arc<str>> {
        let states = async { self.database().await?.states_of(host).await };
        Ok(states.await.map_err(|error| Chain(&error).to_string())?)
    }

    /// Which hosts prove themselves by which key.
    pub(super) async fn key_users(&self) -> Result<BTreeMap<u32, Vec<String>>, Arc<str>> {
        let uses = async { self.database().await?.host_key_uses().await };
        let uses = uses.await.map_err(|error| Chain(&error).to_string())?;
        Ok(key_users(uses))
    }

    /// Loss and round-trip samples of a host's gateways, thinned if the range holds too many.
    pub(super) async fn figures(
        &self,
        host: &str,
        stretch: (UtcTime, UtcTime),
    ) -> Result<Vec<FigureRow>, Arc<str>> {
        let figures = async {
            let database = self.database().await?;
            let all = database.gateway_figures(host, stretch, 1).await?;
            let time = |index: usize| all.get(index).and_then(|row| row.at);
            let Some((first, last)) = time(0).zip(time(SAMPLES_MAX)) else {
                return Ok(all);
            };
            let excess = stretch.1.seconds_since(first) / last.seconds_since(first);
            let [.., widest] = STRIDES;
            let stride = STRIDES.into_iter().find(|n| f64::from(*n) >= excess);
            database
                .gateway_figures(host, stretch, stride.unwrap_or(widest).into())
                .await
        };
        Ok(figures.await.map_err(|error| Chain(&error).to_string())?)
    }

    async fn database(&self) -> Result<&Database, StoreError> {
        self.open(&self.database).await
    }

    async fn open<'d>(&self, database: &'d OnceCell<Database>) -> Result<&'d Database, StoreError> {
        let open = || Database::open_read_only(&self.connection);
        database.get_or_try_init(open).await
    }

    /// Every snapshot from now on, as long as this is kept.
    pub(super) fn follow(&self) -> watch::Receiver<Option<SnapshotResult>> {
        self.wanted.notify_one();
        self.newest.subscribe()
    }
}

/// Makes a snapshot of what was read from a moment on. Ten thousand hosts take a while, in which others go on.
async fn made(
    read: Result<(Fleet, Option<LivenessRows>, ChangeCursor), StoreError>,
    began: Instant,
) -> Result<FleetSnapshot, Arc<str>> {
    let (fleet, liveness, news) = read.map_err(|error| Chain(&error).to_string())?;
    let make = move || FleetSnapshot::new(FleetStatus::new(&fleet, liveness), news, began);
    let snapshot = tokio::task::spawn_blocking(make).await;
    Ok(snapshot.map_err(|error| error.to_string())?)
}

impl FleetSnapshot {
    /// A snapshot that began then.
    fn new(view: FleetStatus, news: ChangeCursor, began: Instant) -> Self {
        let now = clock::now();
        let mut hasher = DefaultHasher::new();
        mark(&view, &mut hasher);
        let mark = hasher.finish();
        for instance in &view.instances {
            let state = (instance.place, &instance.state.words);
            (&instance.host, &instance.uuid, state).hash(&mut hasher);
        }
        FleetSnapshot {
            is_partial: false,
            incidents: status::incidents_in(
                Language::English,
                &view,
                &view.problems,
                &view.host_details,
            )
            .into(),
            chinese: Arc::default(),
            mark,
            mark_of_all: hasher.finish(),
            news,
            whole_at: began,
            cost: now - began,
            checked_at: now,
            view: Arc::new(view),
        }
    }

    /// Whether it needs no news yet.
    fn is_new(&self) -> bool {
        clock::now() < self.checked_at + NEWS_EVERY
    }

    pub(super) fn problems(&self, language: Language) -> &[Problem] {
        self.localized(language).0
    }

    pub(super) fn incidents(&self, language: Language) -> &[Incident] {
        self.localized(language).1
    }

    fn localized(&self, language: Language) -> (&[Problem], &[Incident]) {
        let cached = match language {
            Language::English => return (&self.view.problems, &self.incidents),
            Language::Chinese => &self.chinese,
        };
        let (problems, incidents) = cached.get_or_init(|| {
            let problems = status::problems_in(language, &self.view);
            let incidents =
                status::incidents_in(language, &self.view, &problems, &self.view.host_details);
            (problems, incidents)
        });
        (problems, incidents)
    }

    /// A host, by any unambiguous spelling of its name.
    pub(super) fn host(&self, name: &str) -> Option<&HostView> {
        let find = |name: &str| self.view.hosts.iter().find(|host| host.host == name);
        find(name).or_else(|| match self.view.resolve(name) {
            Resolved::Host(name) => find(name),
            _ => None,
        })
    }

    /// The details of a host that runs an agent.
    pub(super) fn details(&self, host: &HostView) -> Option<&HostDetails> {
        self.view.host_details.get(&host.host)
    }
}

/// What is wrong, and how each host, gateway and collector is.
fn mark(view: &FleetStatus, hasher: &mut DefaultHasher) {
    for problem in &view.problems {
        let name = (&problem.host, &problem.subject, &problem.evidence);
        (problem.kind, problem.urgent, name).hash(hasher);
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
        (
            details.liveness,
            identity,
            notices,
            &details.disks,
            &details.impact,
        )
            .hash(hasher);
    }
    for collector in &view.collectors {
        (&collector.collector, collector.trouble.is_some()).hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_page_waits_for_no_look_at_the_whole_fleet() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("sqlite:///{}/fleet.sqlite", folder.path().display());
        let url = Secret::new(url);
        Database::dbsync(&url).await.unwrap();
        // Nobody reads it.
        let cache = SnapshotCache::new(&url);
        assert!(cache.soon().await.unwrap().is_partial);
    }
}
