//! Models one decider process, and the database tables that all deciders share.
//!
//! Every second, a daemon renews or acquires the leader's lease ([`Daemon::renew`]) and reads the hosts' evidence
//! ([`Daemon::read`]). The leader then passes these facts to `ha_decider_core::step`, commits the step's report, and
//! sends its actions. Each new leader gets a higher fencing token, by which the previous one notices its replacement.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use ha_decider_core::{
    Command, Decider, Devices, Facts, Host, LIMIT_PERIOD, Lease, Policy, Report, Request, State,
    Stored,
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
    /// The ID of the newest command.
    pub last_command: u64,
    /// The copy of `stored` that the script line `cloud backup` has saved.
    pub backup: Option<Stored>,
    /// The token of the newest lease; 0 if no lease has been acquired yet.
    pub token: u64,
    pub expires_at: Seconds,
    /// The time by which every request of the previous leader, such as a power-off, has finished or timed out.
    pub settled_at: Seconds,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Daemon {
    pub facts: Facts,
    /// The state that each step passes to the next; None until it has been loaded from the database.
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
    /// The hosts whose evidence the last step relied on. They are read again even if they have not changed.
    pub relied_on: BTreeSet<String>,
    /// When this process last powered each host off.
    pub powered_off: BTreeMap<String, Seconds>,
    /// The same for the hosts that it has fenced for a second copy.
    pub fenced_copies: BTreeMap<String, Seconds>,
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
        let Some(report) = &self.report else {
            return false;
        };
        !report.events.is_empty() || !report.writes.is_empty() || !report.answers.is_empty()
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
    pub(crate) fn is_held_by(&self, token: Option<u64>, now: Seconds) -> bool {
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
            fenced_copies: BTreeSet::new(),
            brokers: Vec::new(),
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
            fenced_copies: BTreeMap::new(),
            last_read: None,
        }
    }

    pub fn host(&self) -> &str {
        &self.facts.decider.host
    }

    /// Whether the daemon runs and reaches the database.
    pub(crate) fn is_working(&self, cloud: &Cloud) -> bool {
        let has_database = !cloud.faults.has(CloudFault::DatabaseDown);
        cloud.now >= self.idle_until && has_database && cloud.machines[self.host()].is_connected()
    }

    /// Crashes the daemon, which loses all its in-memory state and restarts at `until`.
    pub fn crash(&mut self, until: Seconds) {
        self.discard();
        self.powered_off.clear();
        self.fenced_copies.clear();
        self.token = None;
        self.last_read = None;
        self.idle_until = until;
    }

    /// Drops `state` and everything that depends on it. The next step loads the state from the database.
    pub fn discard(&mut self) {
        self.generation += 1;
        self.state = None;
        self.pending = None;
        self.facts.replies.clear();
        self.relied_on.clear();
    }

    /// Makes the daemon a standby, which keeps neither a token nor a state.
    pub(super) fn step_down(&mut self) {
        self.token = None;
        if self.state.is_some() {
            self.discard();
        }
    }

    /// Advances the time of the last read, so that skipped time does not look like a gap in the evidence.
    pub fn skip(&mut self, by: Seconds) {
        if let Some(read) = &mut self.last_read {
            read.at += by;
        }
    }

    /// Renews the lease, or acquires it if it is free. Returns whether it was newly acquired.
    pub(crate) fn renew(&mut self, database: &mut Database, policy: &Policy, now: Seconds) -> bool {
        if self.token == Some(database.token) {
            database.expires_at = now + LEASE_TIME;
            return false;
        }
        // Any token that the daemon still has belongs to an older lease.
        self.token = None;
        let may_acquire = now >= database.expires_at && now >= self.abstains_until;
        if may_acquire {
            self.acquire_lease(database, policy, now);
        }
        may_acquire
    }

    fn acquire_lease(&mut self, database: &mut Database, policy: &Policy, now: Seconds) {
        let had_leader = database.token > 0;
        if had_leader {
            // The previous leader may have sent its slowest request just before its lease expired.
            database.settled_at = database.expires_at + seconds(policy.longest_effect());
        }
        database.token += 1;
        database.expires_at = now + LEASE_TIME;
        self.token = Some(database.token);
        // Another leader may have changed the database since this daemon loaded its state.
        self.discard();
    }

    /// Updates `facts`, the input of the next step.
    pub fn read(&mut self, cloud: &Cloud, database: &Database, standbys: Vec<String>) {
        for count in [&mut self.powered_off, &mut self.fenced_copies] {
            count.retain(|_, at| cloud.now - *at < seconds(LIMIT_PERIOD));
        }
        self.update_own_status(cloud, database, standbys);

        // Only the leader answers the operators' commands.
        self.facts.commands.clear();
        if self.token.is_some() {
            self.facts.commands.clone_from(&database.commands);
        }

        if !cloud.faults.has(CloudFault::EvidenceLags) {
            self.read_evidence(cloud);
        }
    }

    /// Updates the facts about this decider itself.
    fn update_own_status(&mut self, cloud: &Cloud, database: &Database, standbys: Vec<String>) {
        let clock_offset = cloud.collector.clock_offset;
        let settled_at = utc(database.settled_at + clock_offset);
        let decider = &mut self.facts.decider;
        decider.lease = self.token.map(|token| Lease { token, settled_at });
        decider.standbys = standbys;
        decider.powered_off = self.powered_off.keys().cloned().collect();
        decider.fenced_copies = self.fenced_copies.keys().cloned().collect();
        decider.brokers = cloud.brokers();
        decider.is_stopped = cloud.faults.has(CloudFault::StopFile);
        decider.has_nova = !cloud.faults.has(CloudFault::NoCredentials);
        // If the database's clock was set back, `continuous_since` must not lie in the future.
        let database_time = utc(cloud.now + clock_offset);
        decider.continuous_since = decider.continuous_since.min(database_time);
    }

    /// Updates the cached evidence of all hosts. After a missed second or a jump of the clock, it is read afresh.
    fn read_evidence(&mut self, cloud: &Cloud) {
        let clock_offset = cloud.collector.clock_offset;
        let database_time = utc(cloud.now + clock_offset);
        let is_continuous = self
            .last_read
            .is_some_and(|read| read.at == cloud.now - 1 && read.clock_offset == clock_offset);
        if !is_continuous {
            self.facts.decider.continuous_since = database_time;
            self.facts.hosts.clear();
        }
        self.facts.decider.read_at = database_time;
        self.last_read = Some(EvidenceRead {
            at: cloud.now,
            clock_offset,
        });

        for (name, record) in &cloud.collector.hosts {
            let machine = &cloud.machines[name];
            let Some(cached) = self.facts.hosts.get_mut(name) else {
                self.add_host(name, &record.evidence, &machine.devices, database_time);
                continue;
            };
            if machine.faults.has(HostFault::NotRead) {
                continue;
            }
            // Like the real daemon, read a host again only if it has changed or the last step relied on it.
            let has_changed = copy_if_changed(cached, &record.evidence);
            if has_changed || self.relied_on.contains(name) {
                cached.read_at = database_time;
            }
        }
    }

    /// Adds a host to the facts, with its fence devices if it has any.
    fn add_host(&mut self, name: &str, evidence: &Host, devices: &Devices, read_at: UtcTime) {
        let mut host = evidence.clone();
        host.read_at = read_at;
        self.facts.hosts.insert(name.to_owned(), host);
        if !devices.levels.is_empty() || devices.storage.is_some() {
            self.facts.devices.insert(name.to_owned(), devices.clone());
        }
    }
}

/// Makes `cached` equal to `current` in every field but `read_at`. Returns whether any of those fields differed.
fn copy_if_changed(cached: &mut Host, current: &Host) -> bool {
    let original_read_at = cached.read_at;
    // With the same `read_at` on both sides, `!=` compares only the other fields.
    cached.read_at = current.read_at;
    let has_changed = *cached != *current;
    if has_changed {
        cached.clone_from(current);
    }
    cached.read_at = original_read_at;
    has_changed
}
