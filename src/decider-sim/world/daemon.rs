//! Models the decider's daemon and its tables: read the evidence, step, commit under the lease, then act.
//!
//! The *lease* is a lock in the database that expires unless it is renewed, and its holder is the leader. Each new
//! holder gets the next *token*, by which a former leader notices that it has been replaced. The *core* is
//! `ha_decider_core`, whose `step` makes the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use ha_decider_core::{
    Command, Decider, Facts, Lease, POWER_OFF_PERIOD, Policy, Report, Request, State, Stored,
};
use ha_model::UtcTime;

use super::cloud::Cloud;
use super::faults::{CloudFault, HostFault};
use super::{Seconds, seconds, utc};

/// How long a lease stays valid after its last renewal.
pub(crate) const LEASE_TIME: Seconds = 10;

/// The decider's tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Database {
    pub stored: Stored,
    /// The commands that have not been answered.
    pub commands: Vec<Command>,
    pub last_command: u64,
    pub backup: Option<Stored>,
    /// The token of the newest lease; 0 if no lease has been acquired yet.
    pub token: u64,
    pub expires_at: Seconds,
    /// When no effect of the previous leader can be under way any longer.
    pub settled_at: Seconds,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Daemon {
    pub facts: Facts,
    /// The core's state; None until it has been loaded from the database.
    pub state: Option<State>,
    /// Incremented whenever the state is discarded. Replies to requests from an earlier generation are dropped.
    pub generation: u32,
    /// The token of the lease that this daemon believes it holds.
    pub token: Option<u64>,
    pub pending: Option<Pending>,
    /// The daemon is crashed or stalled until this time.
    pub idle_until: Seconds,
    /// After a hand-over, the daemon does not acquire the lease until this time.
    pub abstains_until: Seconds,
    /// The hosts whose evidence the core's last step relied on. They are read again even if they have not changed.
    pub relied_on: BTreeSet<String>,
    /// When this process last powered each host off.
    pub powered_off: BTreeMap<String, Seconds>,
    last_read: Option<EvidenceRead>,
}

/// When a daemon has read the evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct EvidenceRead {
    at: Seconds,
    /// How far the database's clock was then ahead of the simulation's.
    clock_offset: Seconds,
}

/// A step whose actions have not been started.
#[derive(Debug, Clone)]
pub struct Pending {
    pub actions: Vec<Request>,
    /// The step's report; None once it has been committed.
    pub report: Option<Report>,
}

impl Pending {
    /// Returns the parts by which two pending steps are compared and hashed.
    fn key(&self) -> impl Hash + Eq {
        (
            &self.actions,
            self.report.as_ref().map(|report| &report.writes),
        )
    }

    /// Whether the step has anything to commit.
    pub fn is_journalled(&self) -> bool {
        self.report.as_ref().is_some_and(|report| {
            !report.events.is_empty() || !report.writes.is_empty() || !report.answers.is_empty()
        })
    }
}

impl PartialEq for Pending {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Pending {}

impl Hash for Pending {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

impl Database {
    /// Whether `token` is that of the newest lease, and the lease has not expired. Only then may its holder act.
    pub fn is_held_by(&self, token: Option<u64>, now: Seconds) -> bool {
        token == Some(self.token) && now < self.expires_at
    }
}

impl Daemon {
    pub fn new(host: &str, now: Seconds) -> Self {
        let decider = Decider {
            host: host.to_owned(),
            lease: None,
            standbys: Vec::new(),
            read_at: utc(now),
            continuous_since: utc(now),
            is_stopped: false,
            has_nova: true,
            powered_off: BTreeSet::new(),
        };
        Daemon {
            facts: Facts {
                decider,
                hosts: BTreeMap::new(),
                devices: BTreeMap::new(),
                replies: Vec::new(),
                commands: Vec::new(),
            },
            state: None,
            generation: 0,
            token: None,
            pending: None,
            idle_until: now,
            abstains_until: now,
            relied_on: BTreeSet::new(),
            powered_off: BTreeMap::new(),
            last_read: None,
        }
    }

    pub fn host(&self) -> &str {
        &self.facts.decider.host
    }

    /// Whether the daemon runs and reaches the database.
    pub fn is_working(&self, cloud: &Cloud) -> bool {
        let has_database = !cloud.faults.has(CloudFault::DatabaseDown);
        cloud.now >= self.idle_until && has_database && cloud.machines[self.host()].is_connected()
    }

    /// Crashes the daemon, which loses all its in-memory state.
    pub fn crash(&mut self, until: Seconds) {
        self.discard();
        self.powered_off.clear();
        self.token = None;
        self.last_read = None;
        self.idle_until = until;
    }

    /// Drops the core's state and everything that depends on it. The next step loads the state from the database.
    pub fn discard(&mut self) {
        self.generation += 1;
        self.state = None;
        self.pending = None;
        self.facts.replies.clear();
        self.relied_on.clear();
    }

    /// Advances the time of the last read, so that skipped time does not look like a gap in the evidence.
    pub fn skip(&mut self, by: Seconds) {
        if let Some(read) = &mut self.last_read {
            read.at += by;
        }
    }

    /// Renews the lease, or acquires it if it is free. Returns whether it was newly acquired.
    pub fn renew(&mut self, database: &mut Database, policy: &Policy, now: Seconds) -> bool {
        let is_replaced = self.token != Some(database.token);
        if is_replaced {
            self.token = None;
        }
        let is_acquiring =
            self.token.is_none() && now >= database.expires_at.max(self.abstains_until);
        if is_acquiring {
            // An effect of the previous leader may still be under way after its lease has expired.
            let had_leader = database.token > 0;
            if had_leader {
                database.settled_at = database.expires_at + seconds(policy.longest_effect());
            }
            database.token += 1;
            self.token = Some(database.token);
            self.discard();
        }
        if self.token.is_some() {
            database.expires_at = now + LEASE_TIME;
        }
        is_acquiring
    }

    /// Updates the facts. Like the real daemon, it reads only the hosts that changed or that the core relies on.
    pub fn read(&mut self, cloud: &Cloud, database: &Database, standbys: Vec<String>) {
        let now = cloud.now;
        let offset = cloud.collector.clock_offset;
        let clock = utc(now + offset);
        let decider = &mut self.facts.decider;
        let settled_at = utc(database.settled_at + offset);
        decider.lease = self.token.map(|token| Lease { token, settled_at });
        decider.standbys = standbys;
        self.powered_off
            .retain(|_, at| now - *at < seconds(POWER_OFF_PERIOD));
        decider.powered_off = self.powered_off.keys().cloned().collect();
        decider.is_stopped = cloud.faults.has(CloudFault::StopFile);
        decider.has_nova = !cloud.faults.has(CloudFault::NoCredentials);
        decider.continuous_since = decider.continuous_since.min(clock);
        self.facts.commands.clear();
        if self.token.is_some() {
            self.facts.commands.clone_from(&database.commands);
        }
        if cloud.faults.has(CloudFault::EvidenceLags) {
            return;
        }
        // A missed second or a jump of the clock ends the continuous evidence.
        let is_continuous = self
            .last_read
            .is_some_and(|read| read.at == now - 1 && read.clock_offset == offset);
        if !is_continuous {
            decider.continuous_since = clock;
            self.facts.hosts.clear();
        }
        decider.read_at = clock;
        self.last_read = Some(EvidenceRead {
            at: now,
            clock_offset: offset,
        });
        self.read_hosts(cloud, clock);
    }

    /// Copies each host's evidence into the facts. `read_at` advances only for the hosts that count as read.
    fn read_hosts(&mut self, cloud: &Cloud, clock: UtcTime) {
        for (name, record) in &cloud.collector.hosts {
            let Some(cached) = self.facts.hosts.get_mut(name) else {
                let mut host = record.evidence.clone();
                host.read_at = clock;
                self.facts.hosts.insert(name.clone(), host);
                let devices = &cloud.machines[name].devices;
                if !devices.levels.is_empty() || devices.storage.is_some() {
                    self.facts.devices.insert(name.clone(), devices.clone());
                }
                continue;
            };
            if cloud.machines[name].faults.has(HostFault::NotRead) {
                continue;
            }
            // The comparison must ignore `read_at`, so both sides get the same value first. The old value is put back
            // below, unless the host counts as read again.
            let read_at = std::mem::replace(&mut cached.read_at, record.evidence.read_at);
            let has_changed = *cached != record.evidence;
            if has_changed {
                cached.clone_from(&record.evidence);
            }
            let is_read = has_changed || self.relied_on.contains(name);
            cached.read_at = if is_read { clock } else { read_at };
        }
    }
}
