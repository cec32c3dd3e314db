//! Stores collector heartbeats, and with each one the periods in which the collector was listening.
//!
//! Missing readings do not prove that a host has failed, because the collector or its network may have failed instead.
//! A collector therefore sends heartbeats to itself, and records for each path the *listening period* in which it could
//! receive without interruption. An overdue host is proven silent only for a time in which a collector was listening on
//! a path that the host used.
//!
//! A heartbeat is stored in two steps. [`read_inputs`] does the expensive reads without the write lock, and
//! [`Transaction::prove_listening`] then writes the results.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::{ClockOff, is_same_host};
use sqlx::AssertSqlSafe;

use super::silence::{self, OverduePath};
use crate::error::StoreError;
use crate::overdue::OverdueSearch;
use crate::plan::liveness::listening::{HEARTBEAT_GAP_MICROS, Listener, Period, Traffic};
use crate::schema::conditions::HEARTBEAT_AGE_MICROS_MAX;
use crate::session::{DbSession, FromRow, OnConflict, SqlColumn, SqlRow, SqlTable, table, values};
use crate::write::transaction::Transaction;

/// Each collector's newest heartbeat.
const COLLECTORS: SqlTable = table(
    "ha_collector",
    "failed to store the collector heartbeat",
    OnConflict::Replace,
)
.private();

/// Each collector's listening period per path.
const LISTENERS: SqlTable = table(
    "ha_listener",
    "failed to store the collector's listening periods",
    OnConflict::Replace,
)
.private();

/// The `path` of the row that holds the period of the collector's own heartbeats.
const HEARTBEAT_PATH: &str = "";

/// How long a collector without hosts, or a path without traffic, is remembered: a day.
const RETENTION_MICROS: i64 = 24 * 3600 * 1_000_000;

/// How far the times in `ha_listener` may lag while a collector listens without interruption.
const LISTENERS_LAG_MICROS: i64 = 30_000_000;

/// If this many consecutive heartbeats under this collector's name come from another process, two collectors are
/// assumed to share the name.
const FOREIGN_HEARTBEATS_MAX: u32 = 3;

/// A collector's identity and its state between heartbeats.
#[derive(Debug, Clone)]
pub struct ListeningCollector {
    name: String,
    /// The machine that the collector runs on.
    pub(crate) host: String,
    /// The send time of the newest heartbeat that this process stored, by the database's clock.
    last_written: Option<i64>,
    /// How many consecutive heartbeats under this name came from another process. It is never reset after reaching
    /// [`FOREIGN_HEARTBEATS_MAX`].
    foreign_heartbeats: u32,
    /// The listening periods after the heartbeat `last_written`.
    listening: Option<Listening>,
    /// The state that the search for overdue hosts keeps between heartbeats.
    overdue: OverdueSearch,
    /// The hosts whose messages were refused recently, with the reason and age of the last refusal.
    pub refused_hosts: Vec<(String, &'static str, Duration)>,
    /// How long after the latest heartbeat a host's silence can be proven, if that is imminent.
    pub silence_due_in: Option<Duration>,
}

/// A collector's listening periods, which are newer than its rows in `ha_listener`.
#[derive(Debug, Clone)]
struct Listening {
    /// By path, including [`HEARTBEAT_PATH`].
    listeners: BTreeMap<String, Listener>,
    /// The send time of the heartbeat with which all rows were last written.
    written_at: i64,
}

/// A heartbeat that a collector sent to itself and received through its socket and queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectorHeartbeat {
    /// How long ago the heartbeat was sent.
    pub age: Duration,
    /// How long ago the collector last dropped a received message; None if it never did.
    pub lost: Option<Duration>,
    /// Hosts whose readings arrive with unacceptable timestamps.
    pub clocks_off: Vec<ClockOff>,
    /// How many messages the collector has refused since its start, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// The collector's reception status after a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Listened {
    /// The number of hosts that report to the collector. If all of them have stopped, this is the last known number.
    pub hosts: u64,
    /// The time since any host last reported. None if hosts are still reporting, or if the collector has fewer than
    /// two.
    pub deaf_for: Option<Duration>,
    /// Whether another collector has the same name.
    pub is_double: bool,
}

impl ListeningCollector {
    /// Creates the state for the collector with this name, running on `host`.
    pub fn new(collector: impl Into<String>, host: impl Into<String>) -> Self {
        ListeningCollector {
            name: collector.into(),
            host: host.into(),
            last_written: None,
            foreign_heartbeats: 0,
            listening: None,
            overdue: OverdueSearch::default(),
            refused_hosts: Vec::new(),
            silence_due_in: None,
        }
    }

    /// Updates `foreign_heartbeats`, given the send time of the heartbeat that the database holds for this name. If
    /// that is newer than the last one from this process, another process has stored it.
    fn count_foreign_heartbeat(&mut self, stored_sent_at: Option<i64>) {
        if let Some(stored) = stored_sent_at
            && let Some(written) = self.last_written
            && stored > written
        {
            self.foreign_heartbeats = self.foreign_heartbeats.saturating_add(1);
        } else if !self.is_name_shared() {
            self.foreign_heartbeats = 0;
        }
    }

    /// Whether another collector uses the same name. The two would be credited with each other's paths, so neither
    /// proves any host silent until it is restarted.
    fn is_name_shared(&self) -> bool {
        self.foreign_heartbeats >= FOREIGN_HEARTBEATS_MAX
    }

    /// Whether the database has lost this process's last heartbeat, in which case it may have lost readings too. This
    /// happens after a restore or a failover to a lagging replica.
    fn has_lost_heartbeat(&self, stored_sent_at: Option<i64>) -> bool {
        self.last_written
            .is_some_and(|written| stored_sent_at.is_none_or(|stored| stored < written))
    }

    /// Forgets the last written heartbeat, because the database was replaced.
    pub(crate) fn forget_last_heartbeat(&mut self) {
        self.last_written = None;
    }
}

/// The data that is read, without the write lock, before a heartbeat is stored.
pub(crate) struct HeartbeatInputs {
    now: i64,
    /// The send time of the heartbeat that the database holds under this collector's name.
    stored_sent_at: Option<i64>,
    /// When the oldest of the other running collectors' latest heartbeats was sent. All of them have stored what they
    /// received before that time. None if no other collector is running.
    stored_through: Option<i64>,
    liveness: LivenessTables,
}

/// What the liveness tables hold for one collector.
#[derive(Default)]
struct LivenessTables {
    /// The collector's listening periods, by path.
    listeners: BTreeMap<String, Listener>,
    /// When they were last written; None if they have just been read from `ha_listener`.
    listeners_written_at: Option<i64>,
    /// When each path last delivered a reading to any collector. This is read only if a path is idle at this collector.
    deliveries: Option<BTreeMap<String, i64>>,
    /// The hosts whose readings have expired, once for each of their paths.
    overdue: Vec<OverduePath>,
    /// Pairs of a stopped collector that still owns hosts, and a path that one of those hosts used.
    orphans: Vec<(String, String)>,
}

/// The times of one heartbeat, in Unix microseconds by the database's clock.
#[derive(Clone, Copy)]
struct HeartbeatTimes {
    /// When the heartbeat's inputs were read.
    read_at: i64,
    /// When the collector sent the heartbeat to itself.
    sent_at: i64,
    /// All running collectors have stored what they received before this time.
    stored_through: i64,
}

impl HeartbeatInputs {
    /// Whether this data comes from the database to which the collector has been writing. That is assumed unless the
    /// collector's stored heartbeat is missing, or is older than the last one written by more than
    /// [`HEARTBEAT_AGE_MICROS_MAX`]. It is also assumed before the first heartbeat.
    pub(crate) fn is_from_database_of(&self, collector: &ListeningCollector) -> bool {
        let Some(last_written) = collector.last_written else {
            return true;
        };
        self.stored_sent_at
            .is_some_and(|stored| stored >= last_written - HEARTBEAT_AGE_MICROS_MAX)
    }
}

/// Reads the data needed to store a heartbeat, without holding the write lock.
pub(crate) async fn read_inputs(
    session: &mut DbSession,
    collector: &mut ListeningCollector,
) -> Result<HeartbeatInputs, StoreError> {
    let now = session.now().await?;
    let operation = "failed to read the previous collector heartbeat";
    // Read the collectors before the hosts, so that the queries below see everything that those collectors had stored
    // by their last heartbeat.
    let text = "SELECT collector, sent_at FROM ha_collector";
    let mut others: Vec<(String, i64)> = session.fetch_all(operation, text, vec![]).await?;
    let own_index = others.iter().position(|(name, _)| *name == collector.name);
    let own_row = own_index.map(|index| others.swap_remove(index));
    let stored_sent_at = own_row.map(|(_, sent_at)| sent_at);
    let recent_since = now - HEARTBEAT_GAP_MICROS;
    let (running, stopped): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|(_, sent_at)| *sent_at >= recent_since);
    // If this collector's own heartbeat is late, the database may be overloaded. The other collectors and the paths
    // would then wrongly appear stopped and idle, and acting on that would prolong the overload.
    let is_punctual = stored_sent_at.is_some_and(|sent_at| sent_at >= recent_since);
    // Memory counts only if it belongs to the stored heartbeat, which a restore or a failed commit would undo.
    let remembered = collector.listening.clone();
    let mut liveness = match remembered {
        Some(listening) if stored_sent_at == collector.last_written => LivenessTables {
            listeners: listening.listeners,
            listeners_written_at: Some(listening.written_at),
            ..LivenessTables::default()
        },
        _ => read_listeners(session, &collector.name).await?,
    };
    liveness.overdue = silence::overdue_hosts(session, &mut collector.overdue, now).await?;
    if is_punctual {
        liveness = add_idle_paths_and_orphans(session, liveness, stopped, now).await?;
    }
    Ok(HeartbeatInputs {
        now,
        stored_sent_at,
        stored_through: running.iter().map(|(_, sent_at)| *sent_at).min(),
        liveness,
    })
}

/// Reads the collector's listening periods.
async fn read_listeners(
    session: &mut DbSession,
    collector: &str,
) -> Result<LivenessTables, StoreError> {
    let operation = "failed to read the collector's listening periods";
    let text = "SELECT path, listened_since, listened_until, received_at, timeout, hosts, is_remote \
         FROM ha_listener WHERE collector = ?";
    let rows: Vec<ListenerRow> = session
        .fetch_all(operation, text, values![collector])
        .await?;
    Ok(LivenessTables {
        listeners: rows
            .into_iter()
            .map(|ListenerRow(path, listener)| (path, listener))
            .collect(),
        ..LivenessTables::default()
    })
}

/// Fills in `deliveries` if a path is idle at this collector, and `orphans` for the collectors that have stopped.
async fn add_idle_paths_and_orphans(
    session: &mut DbSession,
    mut tables: LivenessTables,
    stopped: Vec<(String, i64)>,
    now: i64,
) -> Result<LivenessTables, StoreError> {
    let operation = "failed to read the collector's listening periods";
    let is_idle = |listener: &Listener| listener.is_remote && listener.is_idle(now);
    if tables.listeners.values().any(is_idle) {
        let text = "SELECT path, max(received_at) FROM ha_path GROUP BY path";
        let rows: Vec<(String, i64)> = session.fetch_all(operation, text, vec![]).await?;
        tables.deliveries = Some(rows.into_iter().collect());
    }
    for (other, _) in stopped {
        let text = format!(
            "SELECT DISTINCT ha_observer.collector, path FROM ha_observer JOIN ha_path \
             ON {USED_UNTIL_LAST_READING} WHERE ha_observer.collector = ?"
        );
        let operation = "failed to check for unresponsive collectors";
        let fetch = session.fetch_all(operation, AssertSqlSafe(text), values![other]);
        tables.orphans.extend(fetch.await?);
    }
    Ok(tables)
}

/// An SQL condition that joins a host's row in `ha_observer` to the paths that the host still used at the end: those
/// that delivered a reading within one timeout (`believed_for`) of its last reading.
const USED_UNTIL_LAST_READING: &str = "ha_path.observer = ha_observer.observer \
     AND ha_path.received_at >= ha_observer.received_at - ha_observer.believed_for";

/// A path and its row in `ha_listener`.
struct ListenerRow(String, Listener);

impl FromRow for ListenerRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let path = row.read()?;
        let listener = Listener {
            period: Period {
                since: row.read()?,
                until: row.read()?,
            },
            received_at: row.read()?,
            timeout: row.read()?,
            hosts: row.read()?,
            is_remote: row.read::<i64>()? != 0,
        };
        Ok(ListenerRow(path, listener))
    }
}

impl Transaction {
    /// Stores a heartbeat, and updates the listening periods and the hosts' silence.
    pub(crate) async fn prove_listening(
        &mut self,
        collector: &mut ListeningCollector,
        inputs: HeartbeatInputs,
        heartbeat: CollectorHeartbeat,
    ) -> Result<Listened, StoreError> {
        let HeartbeatInputs {
            now,
            stored_sent_at,
            stored_through,
            liveness: mut tables,
        } = inputs;
        let sent_at = time_before(now, heartbeat.age);

        // The stored heartbeat may have been replaced or lost since it was read without the lock.
        let sent_at_under_lock = self.read_sent_at(&collector.name).await?;
        collector.count_foreign_heartbeat(sent_at_under_lock);
        let is_name_shared = collector.is_name_shared();
        let is_rolled_back = collector.has_lost_heartbeat(stored_sent_at)
            || collector.has_lost_heartbeat(sent_at_under_lock);
        // A loss of messages restarts the listening period. A shared name or a rollback counts as such a loss.
        let lost_at = if is_name_shared || is_rolled_back {
            Some(now)
        } else {
            heartbeat.lost.map(|age| time_before(now, age))
        };

        // Extend the period of the collector's own heartbeats, and from that the period of each path.
        let previous = tables.listeners.clone();
        let heartbeat_row = tables.listeners.remove(HEARTBEAT_PATH);
        let previous_period = heartbeat_row.map(|listener| listener.period);
        let own_period = Period::after_heartbeat(previous_period, sent_at, lost_at);
        let traffic = self.record_refusals_and_summarize(collector, now);
        let mut listeners = updated_listeners(&tables.listeners, &traffic, own_period);

        self.record_clock_skew(&heartbeat.clocks_off, now).await?;
        let times = HeartbeatTimes {
            read_at: now,
            sent_at,
            stored_through: stored_through.unwrap_or(sent_at),
        };
        if let Some(deliveries) = &tables.deliveries {
            self.drop_obsolete_paths(
                &collector.name,
                &mut listeners,
                deliveries,
                &traffic,
                sent_at,
            )
            .await?;
        }
        self.put_liveness(collector, &tables, &listeners, times)
            .await?;
        let mut all_listeners = listeners.clone();
        all_listeners.insert(HEARTBEAT_PATH.to_owned(), heartbeat_listener(own_period));
        let listening = self
            .put_listeners(&collector.name, &tables, &previous, all_listeners, sent_at)
            .await?;

        let main_listener = main_listener(&listeners);
        let (period, hosts) = match main_listener {
            Some(listener) => (listener.period, listener.hosts),
            None => (own_period, 0),
        };
        self.put_collector(&collector.name, sent_at, period, hosts, &heartbeat.refused)
            .await?;
        collector.last_written = Some(sent_at);
        collector.listening = Some(listening);
        let deaf_for = main_listener.and_then(|listener| listener.interrupted_for(sent_at));
        Ok(Listened {
            hosts: hosts.unsigned_abs(),
            deaf_for: deaf_for.map(|micros| Duration::from_micros(micros.unsigned_abs())),
            is_double: is_name_shared,
        })
    }

    /// Writes what follows from the listening periods: which hosts this collector takes over, and which are silent.
    async fn put_liveness(
        &mut self,
        collector: &ListeningCollector,
        tables: &LivenessTables,
        listeners: &BTreeMap<String, Listener>,
        times: HeartbeatTimes,
    ) -> Result<(), StoreError> {
        let name = collector.name.as_str();
        // Clean up once, with the first heartbeat that this process writes to this database.
        if collector.last_written.is_none() {
            self.delete_unused_collectors(times.read_at).await?;
        }
        self.adopt_orphaned_hosts(name, &tables.orphans, listeners, times.sent_at)
            .await?;
        let period =
            |host: &str, path: &str| period_for_host(listeners, &collector.host, host, path);
        self.put_silence(&tables.overdue, period, times.sent_at, times.stored_through)
            .await?;
        self.correct_future_times(collector.last_written).await?;
        Ok(())
    }

    /// Records the collector's refusals, whose ages refer to `read_at`, and when a host's silence can next be proven.
    /// Returns the traffic on each path.
    fn record_refusals_and_summarize(
        &self,
        collector: &mut ListeningCollector,
        read_at: i64,
    ) -> BTreeMap<String, Traffic> {
        let mut receptions = self.receptions.lock();
        for (host, reason, age) in &collector.refused_hosts {
            receptions.record_refusal(host, time_before(read_at, *age), reason);
        }
        collector.silence_due_in = receptions.imminent_timeout(self.now).map(|timeout_at| {
            let remaining_micros = u64::try_from(timeout_at - self.now).unwrap_or(0);
            Duration::from_micros(remaining_micros)
        });
        receptions.prune_and_summarize(self.now)
    }

    /// Writes the collector's row in `ha_collector`.
    async fn put_collector(
        &mut self,
        name: &str,
        sent_at: i64,
        period: Period,
        hosts: i64,
        refused: &BTreeMap<String, u64>,
    ) -> Result<(), StoreError> {
        let refused = serde_json::to_string(refused).unwrap_or_default();
        let row = vec![
            ("collector", name.into()),
            ("sent_at", sent_at.into()),
            ("stored_at", self.now.into()),
            ("listened_since", period.since.into()),
            ("listened_until", period.until.into()),
            ("hosts", hosts.into()),
            ("refused", refused.into()),
        ];
        self.session.put(&COLLECTORS, vec![row]).await
    }

    /// Reads the send time of the heartbeat that is stored under this name.
    async fn read_sent_at(&mut self, name: &str) -> Result<Option<i64>, StoreError> {
        let operation = "failed to read the previous collector heartbeat";
        let text = "SELECT collector, sent_at FROM ha_collector WHERE collector = ?";
        let values = values![name];
        let rows: Vec<(String, i64)> = self.session.fetch_all(operation, text, values).await?;
        Ok(rows.first().map(|(_, sent_at)| *sent_at))
    }

    /// Deletes the collectors that own no host and have sent no heartbeat for a day, and their listening periods.
    async fn delete_unused_collectors(&mut self, now: i64) -> Result<(), StoreError> {
        let operation = "failed to delete stale collector records";
        let text = "DELETE FROM ha_collector WHERE sent_at < ? \
             AND collector NOT IN (SELECT collector FROM ha_observer)";
        let values = values![now - RETENTION_MICROS];
        self.session.run(operation, text, values).await?;
        let text =
            "DELETE FROM ha_listener WHERE collector NOT IN (SELECT collector FROM ha_collector)";
        self.session.run(operation, text, vec![]).await?;
        Ok(())
    }

    /// Drops idle paths that the hosts no longer use, or that now deliver to another collector, as when a virtual IP
    /// address has moved.
    async fn drop_obsolete_paths(
        &mut self,
        collector: &str,
        listeners: &mut BTreeMap<String, Listener>,
        deliveries: &BTreeMap<String, i64>,
        traffic: &BTreeMap<String, Traffic>,
        sent_at: i64,
    ) -> Result<(), StoreError> {
        let newest_delivery = deliveries.values().max().copied().unwrap_or(sent_at);
        let is_obsolete = |path: &String, listener: &mut Listener| {
            if !listener.is_remote || !listener.is_idle(sent_at) {
                return false;
            }
            // No host has a row for this path in `ha_path` any more.
            let Some(&delivered_at) = deliveries.get(path) else {
                return true;
            };
            let is_unused = newest_delivery - listener.received_at > RETENTION_MICROS;
            // The database has a much later reading from this path than this collector has, so another one received it.
            // Without traffic since the collector's start, its own time is from a row that may have lagged.
            let lag = if traffic.contains_key(path) {
                0
            } else {
                LISTENERS_LAG_MICROS
            };
            let delivers_elsewhere = delivered_at > listener.received_at + listener.timeout + lag;
            is_unused || delivers_elsewhere
        };
        let obsolete: Vec<(String, Listener)> = listeners.extract_if(.., is_obsolete).collect();
        for (path, _) in obsolete {
            self.receptions.lock().forget(&path);
            let text = "DELETE FROM ha_listener WHERE collector = ? AND path = ?";
            let values = values![collector, path];
            self.session.run(LISTENERS.operation, text, values).await?;
        }
        Ok(())
    }

    /// Writes the collector's rows in `ha_listener`, unless only their times have advanced since `previous`, and by little.
    async fn put_listeners(
        &mut self,
        collector: &str,
        tables: &LivenessTables,
        previous: &BTreeMap<String, Listener>,
        listeners: BTreeMap<String, Listener>,
        sent_at: i64,
    ) -> Result<Listening, StoreError> {
        let has_only_advanced = listeners.iter().all(|(path, listener)| {
            previous
                .get(path)
                .is_some_and(|before| listener.continues(before))
        });
        let still_valid = tables.listeners_written_at.filter(|at| {
            has_only_advanced
                && (0..LISTENERS_LAG_MICROS - HEARTBEAT_GAP_MICROS).contains(&(sent_at - at))
        });
        // The views explain why a host is overdue by comparing the heartbeats' row with `ha_collector`.
        let is_needed = |path: &str| {
            still_valid.is_none() || (path == HEARTBEAT_PATH && !tables.overdue.is_empty())
        };
        let rows: Vec<_> = listeners
            .iter()
            .filter(|(path, _)| is_needed(path))
            .map(|(path, listener)| listener_row(collector, path, listener))
            .collect();
        self.session.put(&LISTENERS, rows).await?;
        Ok(Listening {
            listeners,
            written_at: still_valid.unwrap_or(sent_at),
        })
    }

    /// Takes over hosts from stopped collectors, so that their readings stay valid. A host is taken over only if it
    /// uses a path on which this collector is receiving.
    async fn adopt_orphaned_hosts(
        &mut self,
        collector: &str,
        orphans: &[(String, String)],
        listeners: &BTreeMap<String, Listener>,
        sent_at: i64,
    ) -> Result<(), StoreError> {
        let is_receiving = |listener: &Listener| {
            let interrupted_for = sent_at - listener.period.until;
            listener.is_remote && interrupted_for <= listener.timeout
        };
        for (stopped, path) in orphans {
            if listeners.get(path).is_some_and(is_receiving) {
                let text = AssertSqlSafe(format!(
                    "UPDATE ha_observer_stored AS ha_observer SET collector = ? WHERE collector = ? \
                     AND EXISTS (SELECT 1 FROM ha_path WHERE {USED_UNTIL_LAST_READING} AND path = ?)"
                ));
                let operation = "failed to take over hosts from an unresponsive collector";
                let values = values![collector, stopped, path];
                if self.session.run(operation, text, values).await?.changed > 0 {
                    // What is cached about these hosts predates the stopped collector's writes.
                    self.cache.forget();
                }
            }
        }
        Ok(())
    }

    /// Records when hosts last sent unacceptable timestamps. Their ages refer to `read_at`.
    async fn record_clock_skew(
        &mut self,
        hosts: &[ClockOff],
        read_at: i64,
    ) -> Result<(), StoreError> {
        for skew in hosts {
            let seen_at = time_before(read_at, skew.age);
            // Record the skew only if new readings were stored for the host, which a replay cannot cause. A newer epoch
            // is exempt, because the readings of a refused epoch are never stored.
            let text = "UPDATE ha_observer_stored AS ha_observer SET clock_off_at = ? WHERE observer = ? \
                 AND (epoch < ? OR EXISTS (SELECT 1 FROM ha_seen WHERE ha_seen.observer = ha_observer.observer \
                 AND ha_seen.epoch = ? AND ha_seen.seen_at >= ?))";
            let epoch = i64::try_from(skew.epoch).unwrap_or(i64::MAX);
            let recently = seen_at - HEARTBEAT_GAP_MICROS;
            let values = values![seen_at, &skew.reporter, epoch, epoch, recently];
            self.session
                .run("failed to record host clock skew", text, values)
                .await?;
        }
        Ok(())
    }
}

/// Converts an age to a time in Unix microseconds.
fn time_before(now: i64, age: Duration) -> i64 {
    now - i64::try_from(age.as_micros()).unwrap_or(i64::MAX)
}

/// The listening period that counts towards proving a host silent on a path, if any. `own_host` runs the collector.
fn period_for_host(
    listeners: &BTreeMap<String, Listener>,
    own_host: &str,
    host: &str,
    path: &str,
) -> Option<Period> {
    let listener = listeners.get(path)?;
    // A URL that only this machine has used, such as a loopback address, may lead to another collector when other hosts
    // use it. Listening on it then proves nothing about those hosts.
    let leads_here = listener.is_remote || is_same_host(host, own_host);
    leads_here.then_some(listener.period)
}

/// The path that stands for the whole collector in `ha_collector`: the one with the most recent traffic from other
/// machines.
fn main_listener(listeners: &BTreeMap<String, Listener>) -> Option<&Listener> {
    listeners
        .values()
        .max_by_key(|listener| (listener.is_remote, listener.period.until, listener.hosts))
}

/// The listeners after a heartbeat, for the stored paths and for those with new traffic.
fn updated_listeners(
    stored: &BTreeMap<String, Listener>,
    traffic: &BTreeMap<String, Traffic>,
    own: Period,
) -> BTreeMap<String, Listener> {
    let paths = stored.keys().chain(traffic.keys());
    paths
        .filter_map(|path| {
            let before = stored.get(path).copied();
            let listener = Listener::after(before, path, traffic.get(path).copied(), own)?;
            Some((path.clone(), listener))
        })
        .collect()
}

/// The listener that stands for the collector's own heartbeats.
fn heartbeat_listener(period: Period) -> Listener {
    Listener {
        period,
        received_at: period.until,
        timeout: HEARTBEAT_GAP_MICROS,
        hosts: 0,
        is_remote: false,
    }
}

fn listener_row(collector: &str, path: &str, listener: &Listener) -> Vec<SqlColumn> {
    let Listener {
        period: Period { since, until },
        received_at,
        timeout,
        hosts,
        is_remote,
    } = *listener;
    vec![
        ("collector", collector.into()),
        ("path", path.into()),
        ("listened_since", since.into()),
        ("listened_until", until.into()),
        ("received_at", received_at.into()),
        ("timeout", timeout.into()),
        ("hosts", hosts.into()),
        ("is_remote", is_remote.into()),
    ]
}
