//! Reads the decider's evidence about hosts and guests.
//!
//! A pass is one call of [`Evidence::read`]. To keep it cheap, it reads mainly the hosts that are unhealthy or have
//! changed. In addition, a rolling refresh rereads all hosts, a share at a time.
//!
//! The evidence is what the database holds about a host: the readings of its own agent, and other hosts' probes of it.
//! A hint names a host whose evidence may have changed. An urgent hint is followed at once, and the others wait in a
//! backlog. After a slow pass, a cooldown suspends the backlog and the refresh, so that the database can recover.
//!
//! | module | job |
//! |---|---|
//! | `changes` | finds the hosts whose evidence may have changed |
//! | `backlog` | defers those that no decision is waiting for |
//! | `late` | tracks the hosts that have just missed a heartbeat |
//! | `rows` | reads what is stored about some hosts |
//! | `host` | turns those rows into a [`Host`] |
//! | `guests` | reads the agents' reports of instances |
//! | `coverage` | reads what only the coverage report needs |
//! | `crashes` | finds crashed guests |
//! | `duplicates` | finds guests that run on two hosts |
//! | `outages` | reads what only the record of outages needs |
//!
//! The view `ha_present` decides whether each reading is valid. The view `ha_host` is not used, because it aggregates
//! the probes of the whole fleet even when a query selects one host. Instead, the `host` module applies that view's
//! rules for excused silence and for probes to individual hosts.

mod backlog;
mod changes;
mod coverage;
mod crashes;
mod duplicates;
mod guests;
mod host;
mod late;
mod outages;
mod rows;
mod trouble;

use std::collections::{BTreeMap, BTreeSet};

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::overdue::OverdueSearch;
use ha_db::queries::name_lists::NAMES_MAX;
use ha_db::session::DbSession;
use ha_decider_core::{Heartbeat, Host, Storage};
use ha_model::storage_probe::UNAVAILABLE_STORE;
use ha_model::{HostNames, UtcTime};

use self::backlog::Backlog;
use self::changes::{Cursor, Hint};
pub use self::coverage::{all_guests, storage_observers};
pub use self::crashes::crashes;
pub use self::duplicates::duplicates;
pub use self::guests::{complete_polls, guest_list, guests};
pub use self::host::Topology;
use self::late::LateHosts;
pub use self::outages::{Label, labels, stopped_by_reboot};
pub use self::trouble::guest_trouble;

/// Every host is re-read within this many seconds. This catches changes that leave no row in `ha_change`, such as new
/// tags or an expired reading.
const REFRESH_SECONDS: f64 = 50.0;
/// How many times longer than [`REFRESH_SECONDS`] a standby takes to reread every host. That is safe because, once it
/// is the leader, it rereads each host that a decision relies on.
const STANDBY_SLOWDOWN: f64 = 10.0;

/// The rolling refresh reads hosts in batches, because planning its queries costs the database as much as reading
/// several hosts. It waits until this many hosts are due, or until [`REFRESH_PAUSE_SECONDS`] have passed.
const REFRESH_BATCH_HOSTS: f64 = 32.0;
const REFRESH_PAUSE_SECONDS: f64 = 5.0;

/// A pass that takes longer than this is slow, and starts a [`Cooldown`]. Reads that no decision is waiting for would
/// otherwise keep an overloaded database from recovering.
const SLOW_SECONDS: f64 = 0.1;
/// The length of a cooldown, as a multiple of the slow pass's duration.
const COOLDOWN_FACTOR: f64 = 10.0;
/// The maximum length of a cooldown.
const COOLDOWN_SECONDS_MAX: f64 = 10.0;

/// Keeps a map of hosts up to date incrementally. A pass reads only the hosts that are unhealthy, requested by the
/// caller or possibly changed.
#[derive(Debug)]
pub struct Evidence {
    topology: Topology,
    /// The position in the table of changes; None if the next pass must read every host.
    cursor: Option<Cursor>,
    overdue: OverdueSearch,
    /// The hosts that must be reread, but not at once.
    backlog: Backlog,
    /// The hosts that have just missed a heartbeat.
    late: LateHosts,
    /// Whether this decider is a standby. A standby makes no decisions, so it slows the rolling refresh down and does
    /// not search for late hosts.
    pub(crate) is_standby: bool,
    /// The pause after the latest slow pass.
    cooldown: Option<Cooldown>,
    /// The hosts that the rolling refresh has yet to read.
    refresh_queue: Vec<String>,
    /// When the rolling refresh last read a batch of hosts.
    refreshed_at: UtcTime,
    /// Pairs of agents whose names are so similar that they may refer to the same host.
    similar_names: Vec<(String, String)>,
}

/// A period in which only urgent hosts are read.
#[derive(Debug, Clone, Copy)]
struct Cooldown {
    since: UtcTime,
    seconds: f64,
}

impl Cooldown {
    /// Whether the period includes `now`. It does not if the clock has jumped back to before its start.
    fn includes(self, now: UtcTime) -> bool {
        (0.0..self.seconds).contains(&now.seconds_since(self.since))
    }
}

/// Statistics of one read pass, with times by the database's clock.
#[derive(Debug, Clone, Copy)]
pub struct Pass {
    /// When the pass began.
    pub began_at: UtcTime,
    /// When the pass ended.
    pub ended_at: UtcTime,
    /// The number of hosts that the pass read.
    pub hosts_read: usize,
    /// Whether hosts may have been added or removed.
    pub is_list_changed: bool,
}

impl Evidence {
    /// Creates a reader whose first pass reads every host.
    pub fn new(topology: Topology) -> Self {
        Evidence {
            topology,
            cursor: None,
            overdue: OverdueSearch::default(),
            backlog: Backlog::default(),
            late: LateHosts::default(),
            is_standby: false,
            cooldown: None,
            refresh_queue: Vec::new(),
            refreshed_at: UtcTime::from_unix_micros(0),
            similar_names: Vec::new(),
        }
    }

    /// Applies reloaded settings.
    pub fn configure(&mut self, topology: &Topology) {
        if self.topology != *topology {
            *self = Evidence::new(topology.clone());
        }
    }

    /// Makes the next pass read every host.
    pub fn reset(&mut self) {
        self.cursor = None;
    }

    /// Updates `hosts`. The hosts in `wanted` are always reread. After an error or a cancellation, the next pass reads
    /// every host.
    pub async fn read(
        &mut self,
        database: &Database,
        hosts: &mut BTreeMap<String, Host>,
        wanted: BTreeSet<String>,
    ) -> Result<Pass, StoreError> {
        with_reader!(database, |session| self.read_pass(session, hosts, wanted))
    }

    /// Performs [`Evidence::read`] on an open session.
    async fn read_pass(
        &mut self,
        session: &mut DbSession,
        hosts: &mut BTreeMap<String, Host>,
        mut wanted: BTreeSet<String>,
    ) -> Result<Pass, StoreError> {
        // The cursor is put back only at the end, so that a failed or cancelled pass is followed by a full read.
        let cursor = self.cursor.take();
        let began_at = UtcTime::from_unix_micros(session.now().await?);
        let (cursor, hints) = changes::read(session, cursor, began_at).await?;
        // Without a list of hints, this pass reads every host.
        let is_full_read = hints.is_none();
        self.end_cooldown_if_over(began_at);

        // Choose the hosts.
        if let Some(hints) = hints {
            let selected = self.select_hosts(session, hosts, hints, began_at).await?;
            wanted.extend(selected);
            self.search_late_hosts_if_due(session, began_at).await?;
        } else {
            self.backlog = Backlog::default();
            wanted = list_host_names(session, hosts).await?;
            self.refreshed_at = began_at;
        }
        wanted.extend(self.late.names.iter().cloned());

        // Read them.
        let names: Vec<String> = wanted.into_iter().collect();
        let has_added_or_removed = self.reread_hosts(session, hosts, &names).await?;
        // A full read always counts as a change, because the previous pass may have changed the host list and then
        // failed.
        let is_list_changed = has_added_or_removed || is_full_read;
        if is_list_changed {
            self.similar_names = find_similar_names(hosts);
        }
        self.mark_conflicts(hosts);
        self.late.drop_hosts_no_longer_late(hosts, began_at);

        let ended_at = UtcTime::from_unix_micros(session.now().await?);
        self.cursor = Some(cursor);
        // A full read is slow even on a healthy database.
        if !is_full_read {
            self.start_cooldown_if_slow(began_at, ended_at);
        }
        Ok(Pass {
            began_at,
            ended_at,
            hosts_read: names.len(),
            is_list_changed,
        })
    }

    fn end_cooldown_if_over(&mut self, now: UtcTime) {
        if let Some(cooldown) = self.cooldown
            && !cooldown.includes(now)
        {
            self.cooldown = None;
        }
    }

    /// Starts a cooldown after a slow pass. A running cooldown is not extended.
    fn start_cooldown_if_slow(&mut self, began_at: UtcTime, ended_at: UtcTime) {
        let took = ended_at.seconds_since(began_at);
        if took > SLOW_SECONDS && self.cooldown.is_none() {
            self.cooldown = Some(Cooldown {
                since: ended_at,
                seconds: COOLDOWN_SECONDS_MAX.min(took * COOLDOWN_FACTOR),
            });
        }
    }

    /// Starts tracking the hosts that have just missed a heartbeat.
    async fn search_late_hosts_if_due(
        &mut self,
        session: &mut DbSession,
        now: UtcTime,
    ) -> Result<(), StoreError> {
        if self.is_standby || self.cooldown.is_some() {
            return Ok(());
        }
        if self.late.is_search_due(now) {
            let late_hosts = self.overdue.late(session, now.unix_micros()).await?;
            self.late.record_search(late_hosts, now);
        }
        Ok(())
    }

    /// Returns the hosts that an incremental pass reads, given the `hints` from `ha_change`. Hosts that are not urgent
    /// go through the backlog.
    async fn select_hosts(
        &mut self,
        session: &mut DbSession,
        hosts: &BTreeMap<String, Host>,
        mut hints: Vec<Hint>,
        now: UtcTime,
    ) -> Result<Vec<String>, StoreError> {
        let is_cooling_down = self.cooldown.is_some();
        hints.extend(
            changes::list_unrecorded_changes(session, &mut self.overdue, now, is_cooling_down)
                .await?,
        );
        add_hints_from_known_state(hosts, &mut hints);

        let mut selected = Vec::new();
        for hint in hints {
            if hint.is_urgent {
                selected.push(hint.host);
            } else {
                self.backlog.add(hint.host);
            }
        }
        if !is_cooling_down {
            selected.extend(self.backlog.take());
            selected.extend(self.hosts_due_for_refresh(session, hosts, now).await?);
        }
        Ok(selected)
    }

    /// Returns the next hosts for the rolling refresh. Their number is proportional to the time since the previous
    /// refresh.
    async fn hosts_due_for_refresh(
        &mut self,
        session: &mut DbSession,
        hosts: &BTreeMap<String, Host>,
        now: UtcTime,
    ) -> Result<Vec<String>, StoreError> {
        // The difference is absolute, so that a clock that jumps back cannot suspend the refresh.
        let mut elapsed_seconds = now.seconds_since(self.refreshed_at).abs();
        if self.is_standby {
            elapsed_seconds /= STANDBY_SLOWDOWN;
        }
        // For example, with 1,000 hosts, 2 s of a 50 s cycle make 40 hosts due. An empty fleet counts as one host, so
        // that the refresh still finds new agents.
        let fleet_size = hosts.len().max(1) as f64;
        let due_count = fleet_size * elapsed_seconds / REFRESH_SECONDS;
        let is_batch_full = due_count >= REFRESH_BATCH_HOSTS;
        let has_waited_enough = elapsed_seconds >= REFRESH_PAUSE_SECONDS;
        let is_worth_a_query = is_batch_full || has_waited_enough;
        if due_count < 1.0 || !is_worth_a_query {
            return Ok(Vec::new());
        }

        self.refreshed_at = now;
        if self.refresh_queue.is_empty() {
            // Start the next cycle through all hosts.
            self.refresh_queue = list_host_names(session, hosts).await?.into_iter().collect();
        }
        let mut due = Vec::new();
        while (due.len() as f64) < due_count.round()
            && let Some(name) = self.refresh_queue.pop()
        {
            due.push(name);
        }
        Ok(due)
    }

    /// Reads the named hosts into `hosts`, and removes the hosts that have no agent. Returns whether any host was added
    /// or removed.
    async fn reread_hosts(
        &self,
        session: &mut DbSession,
        hosts: &mut BTreeMap<String, Host>,
        names: &[String],
    ) -> Result<bool, StoreError> {
        let mut is_list_changed = false;
        for chunk in names.chunks(NAMES_MAX) {
            let mut rows_by_host = rows::read(session, chunk).await?;
            for name in chunk {
                let Some(rows) = rows_by_host.remove(name) else {
                    let was_known = hosts.remove(name).is_some();
                    is_list_changed |= was_known;
                    continue;
                };
                let mut host = host::build(&rows, &self.topology);
                if self.late.names.contains(name) {
                    host.late_since = rows.late_since();
                }
                let is_new = hosts.insert(name.clone(), host).is_none();
                is_list_changed |= is_new;
            }
        }
        Ok(is_list_changed)
    }

    /// Marks agents with similar names as being in an identity conflict, because they may run on the same machine.
    /// Agents whose system UUIDs differ are not marked.
    fn mark_conflicts(&self, hosts: &mut BTreeMap<String, Host>) {
        for (name, other) in &self.similar_names {
            if !have_different_uuids(hosts, name, other)
                && let Some(host) = hosts.get_mut(name)
            {
                let reason = "identity_conflict".to_owned();
                host.heartbeat = Heartbeat::Unusable { reason };
            }
        }
    }
}

/// Whether both hosts have reported a system UUID and these differ, which shows that they are separate machines.
fn have_different_uuids(hosts: &BTreeMap<String, Host>, name: &str, other: &str) -> bool {
    let uuid = |name: &str| hosts.get(name)?.system_uuid.as_ref();
    match (uuid(name), uuid(other)) {
        (Some(own_uuid), Some(other_uuid)) => own_uuid != other_uuid,
        _ => false,
    }
}

/// Adds a hint for each host whose last known state is a reason to read it again.
fn add_hints_from_known_state(hosts: &BTreeMap<String, Host>, hints: &mut Vec<Hint>) {
    for (name, host) in hosts {
        if !is_healthy(host) {
            // An overloaded database makes every host lack readings, so those hosts wait in the backlog.
            hints.push(Hint {
                host: name.clone(),
                is_urgent: !lacks_readings(host),
            });
        }
        // A store is marked as unavailable while the agent cannot poll its instances. When polling works again, no row
        // is added to `ha_change`, so such a host must be reread to notice that.
        if has_unavailable_store(host) {
            hints.push(Hint {
                host: name.clone(),
                is_urgent: false,
            });
        }
    }
}

/// Whether the host is healthy, so that it does not have to be reread until something changes.
fn is_healthy(host: &Host) -> bool {
    let lacks_storage = host.is_compute && !matches!(host.storage, Storage::Reachable { .. });
    let is_reporting = host.heartbeat == Heartbeat::Alive && !host.is_agent_stopped;
    // An excuse is an expected absence, such as maintenance or an announced reboot.
    is_reporting && !lacks_storage && host.excuse.is_none()
}

/// Whether one of the places where Nova keeps the host's disks is marked as unavailable.
fn has_unavailable_store(host: &Host) -> bool {
    let stores = &host.hosting.nova_storage;
    stores.iter().any(|store| store == UNAVAILABLE_STORE)
}

/// Whether nothing can be decided about the host, because its readings are not current and it is not known to be silent.
pub(crate) fn lacks_readings(host: &Host) -> bool {
    match host.heartbeat {
        Heartbeat::Unusable { .. } => true,
        Heartbeat::Alive => host.is_compute && host.storage == Storage::Unknown,
        Heartbeat::Silent { .. } => false,
    }
}

/// Returns the names of all agents in the database and of all hosts in `hosts`. The latter may have been deleted from
/// the database.
async fn list_host_names(
    session: &mut DbSession,
    hosts: &BTreeMap<String, Host>,
) -> Result<BTreeSet<String>, StoreError> {
    let text = "SELECT observer FROM ha_observer";
    let agents: Vec<String> = session
        .fetch_all("failed to list hosts", text, vec![])
        .await?;
    Ok(agents.into_iter().chain(hosts.keys().cloned()).collect())
}

/// Returns the pairs of agent names that may denote the same host.
fn find_similar_names(hosts: &BTreeMap<String, Host>) -> Vec<(String, String)> {
    let names: HostNames<'_> = hosts.keys().map(String::as_str).collect();
    let mut pairs = Vec::new();
    for name in hosts.keys() {
        for other in names.similar(name) {
            if other != name {
                pairs.push((name.clone(), other.to_owned()));
            }
        }
    }
    pairs
}
