//! Reads the decider's evidence about hosts and guests.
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
mod rows;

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
use self::changes::Cursor;
pub use self::coverage::{all_guests, storage_observers};
pub use self::crashes::crashes;
pub use self::duplicates::duplicates;
pub use self::guests::{complete_polls, guest_list, guests};
pub use self::host::Topology;
use self::late::LateHosts;

/// Every host is re-read within this many seconds. This catches changes that leave no row in `ha_change`, such as new
/// tags or an expired reading.
const REFRESH_SECONDS: f64 = 50.0;
/// How many times longer a standby takes for that. As the leader, it rereads each host that a decision relies on.
const STANDBY_FACTOR: f64 = 10.0;

/// The rolling refresh waits until this many hosts are due, or for [`REFRESH_PAUSE_SECONDS`]. Planning its queries costs
/// the database as much as reading several hosts.
const REFRESH_HOSTS: f64 = 32.0;
const REFRESH_PAUSE_SECONDS: f64 = 5.0;

/// After a pass that took longer than this, the reads that no decision is waiting for pause for [`REST_FACTOR`] times as
/// long. They would otherwise keep an overloaded database from recovering.
const SLOW_SECONDS: f64 = 0.1;
const REST_FACTOR: f64 = 10.0;
/// The longest such pause.
const REST_SECONDS_MAX: f64 = 10.0;

/// Keeps a map of hosts up to date incrementally. A pass reads only the hosts that are unhealthy, requested by the
/// caller or possibly changed.
#[derive(Debug)]
pub struct Evidence {
    topology: Topology,
    /// None if the next pass must read every host.
    cursor: Option<Cursor>,
    overdue: OverdueSearch,
    backlog: Backlog,
    late: LateHosts,
    /// Whether no decision depends on the hosts yet, so that the rolling refresh may be slow.
    pub(crate) is_standby: bool,
    /// When the latest slow pass ended, and for how many seconds only urgent hosts are read after it.
    rest: Option<(UtcTime, f64)>,
    /// The hosts that the rolling refresh has yet to read.
    unrefreshed: Vec<String>,
    refreshed_at: UtcTime,
    /// Pairs of agents whose names are so similar that they may refer to the same host.
    similar_names: Vec<(String, String)>,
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
            rest: None,
            unrefreshed: Vec::new(),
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
        with_reader!(database, |session| self.pass(session, hosts, wanted))
    }

    async fn pass(
        &mut self,
        session: &mut DbSession,
        hosts: &mut BTreeMap<String, Host>,
        mut wanted: BTreeSet<String>,
    ) -> Result<Pass, StoreError> {
        let cursor = self.cursor.take();
        let began_at = UtcTime::from_unix_micros(session.now().await?);
        let (cursor, changed) = changes::read(session, cursor, began_at).await?;
        let is_full = changed.is_none();
        self.rest
            .take_if(|(since, seconds)| !(0.0..*seconds).contains(&began_at.seconds_since(*since)));
        let is_resting = self.rest.is_some();
        if let Some(mut hints) = changed {
            let search = &mut self.overdue;
            hints.extend(changes::overdue_or_excused(session, search, began_at, is_resting).await?);
            let unhealthy = hosts.iter().filter(|(_, host)| !is_unremarkable(host));
            hints.extend(unhealthy.map(|(name, host)| (name.clone(), !lacks_readings(host))));
            // A poll that succeeds again leaves no row in `ha_change`.
            let unavailable = hosts.iter().filter(|(_, host)| lacks_its_store(host));
            hints.extend(unavailable.map(|(name, _)| (name.clone(), false)));
            for (name, is_urgent) in hints {
                if is_urgent {
                    wanted.insert(name);
                } else {
                    self.backlog.add(name);
                }
            }
            if !is_resting {
                wanted.extend(self.backlog.take());
                wanted.extend(self.due(session, hosts, began_at).await?);
            }
        } else {
            self.backlog = Backlog::default();
            wanted = every_name(session, hosts).await?;
            self.refreshed_at = began_at;
        }
        if !(is_full || is_resting || self.is_standby) && self.late.is_search_due(began_at) {
            let found = self.overdue.late(session, began_at.unix_micros()).await?;
            self.late.add(found, began_at);
        }
        wanted.extend(self.late.names.iter().cloned());
        let names = Vec::from_iter(wanted);
        // A full read always counts as a change, because the previous pass may have changed the host list and then
        // failed.
        let is_list_changed = self.update(session, hosts, &names).await? || is_full;
        if is_list_changed {
            self.similar_names = similar_names(hosts);
        }
        self.mark_conflicts(hosts);
        self.late.review(hosts, began_at);
        let ended_at = UtcTime::from_unix_micros(session.now().await?);
        self.cursor = Some(cursor);
        let took = ended_at.seconds_since(began_at);
        if took > SLOW_SECONDS && !is_resting && !is_full {
            self.rest = Some((ended_at, REST_SECONDS_MAX.min(took * REST_FACTOR)));
        }
        Ok(Pass {
            began_at,
            ended_at,
            hosts_read: names.len(),
            is_list_changed,
        })
    }

    /// Returns the next hosts for the rolling refresh. Their number is proportional to the time since the previous
    /// refresh.
    async fn due(
        &mut self,
        session: &mut DbSession,
        hosts: &BTreeMap<String, Host>,
        now: UtcTime,
    ) -> Result<Vec<String>, StoreError> {
        let slowdown = if self.is_standby { STANDBY_FACTOR } else { 1.0 };
        let elapsed = now.seconds_since(self.refreshed_at).abs() / slowdown;
        let share = hosts.len().max(1) as f64 * elapsed / REFRESH_SECONDS;
        if share < 1.0 || (share < REFRESH_HOSTS && elapsed < REFRESH_PAUSE_SECONDS) {
            return Ok(Vec::new());
        }
        self.refreshed_at = now;
        if self.unrefreshed.is_empty() {
            self.unrefreshed = Vec::from_iter(every_name(session, hosts).await?);
        }
        let mut due = Vec::new();
        while (due.len() as f64) < share.round()
            && let Some(name) = self.unrefreshed.pop()
        {
            due.push(name);
        }
        Ok(due)
    }

    /// Reads the named hosts into `hosts`, and removes the hosts that have no agent. Returns whether any host was added
    /// or removed.
    async fn update(
        &self,
        session: &mut DbSession,
        hosts: &mut BTreeMap<String, Host>,
        names: &[String],
    ) -> Result<bool, StoreError> {
        let mut is_list_changed = false;
        for chunk in names.chunks(NAMES_MAX) {
            let mut found = rows::read(session, chunk).await?;
            for name in chunk {
                is_list_changed |= match found.remove(name) {
                    Some(rows) => {
                        let mut host = host::build(&rows, &self.topology);
                        host.late_since =
                            rows.late_since().filter(|_| self.late.names.contains(name));
                        hosts.insert(name.clone(), host).is_none()
                    }
                    None => hosts.remove(name).is_some(),
                };
            }
        }
        Ok(is_list_changed)
    }

    /// Marks agents with similar names as being in an identity conflict, because they may run on the same machine.
    /// Agents whose system UUIDs differ are not marked.
    fn mark_conflicts(&self, hosts: &mut BTreeMap<String, Host>) {
        for (name, other) in &self.similar_names {
            let uuid = |name: &str| hosts.get(name)?.system_uuid.as_ref();
            let are_distinct = uuid(name).zip(uuid(other)).is_some_and(|(a, b)| a != b);
            if let Some(host) = hosts.get_mut(name).filter(|_| !are_distinct) {
                let reason = "identity_conflict".to_owned();
                host.heartbeat = Heartbeat::Unusable { reason };
            }
        }
    }
}

/// Whether the host is healthy, so that it does not have to be reread until something changes.
fn is_unremarkable(host: &Host) -> bool {
    let has_storage = !host.is_compute || matches!(host.storage, Storage::Reachable { .. });
    host.heartbeat == Heartbeat::Alive
        && has_storage
        && host.excuse.is_none()
        && !host.is_agent_stopped
}

fn lacks_its_store(host: &Host) -> bool {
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
async fn every_name(
    session: &mut DbSession,
    hosts: &BTreeMap<String, Host>,
) -> Result<BTreeSet<String>, StoreError> {
    let text = "SELECT observer FROM ha_observer";
    let agents: Vec<String> = session
        .fetch_all("failed to list hosts", text, vec![])
        .await?;
    Ok(agents.into_iter().chain(hosts.keys().cloned()).collect())
}

fn similar_names(hosts: &BTreeMap<String, Host>) -> Vec<(String, String)> {
    let names: HostNames<'_> = hosts.keys().map(String::as_str).collect();
    let pairs = hosts.keys().flat_map(|name| {
        let others = names.similar(name).into_iter();
        let others = others.filter(move |other| other != name);
        others.map(|other| (name.clone(), other.to_owned()))
    });
    pairs.collect()
}
