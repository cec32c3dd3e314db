//! Collects fleet-wide counts once per step. The assessment of each host uses them to learn the state of the other
//! hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::UtcTime;
use ha_model::storage_probe::backend;
use serde::{Deserialize, Serialize};

use crate::memory::host_memory::HostMemory;
use crate::memory::hosts_to_process::HostsToProcess;
use crate::memory::outages::has_companion;
use crate::memory::storage_loss::Losses;
use crate::{
    Facts, Gateway, Host, HostRecord, Incident, PastFence, Phase, Policy, State, Storage, Timer,
    Verdict, between, seconds, seek,
};

/// Storage is lost after this many consecutive failed rounds.
pub(crate) const LOST_ROUNDS: u32 = 3;

/// The number of observers, and of witnesses, that must confirm a failure if the cluster has that many.
const CONFIRMATIONS: usize = 2;

/// How long a host still counts toward a mass failure after it was fenced or failed without instances, and toward
/// that of a host that fails later.
const RECENT_FENCE: Duration = seconds(30 * 60);

/// A host that was fenced this long ago is not part of a new outage.
const HANDLED_AFTER: Duration = seconds(60);
/// How long a host must have had access to its storage before it can be a witness. Hosts recover from a shared outage
/// one by one, and the first to recover must not make the others look failed.
const WITNESS_AFTER: Duration = seconds(10);

/// How many hosts per gateway are considered when looking for witnesses in another failure domain.
const WITNESS_CHOICES_MAX: usize = 32;

/// The state of the other hosts, as far as it affects the assessment of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Peers {
    /// The number of compute hosts in the cluster. A host counts if Nova knows it and it is either in service or
    /// failed.
    pub cluster_size: usize,
    /// The number of those hosts that have failed, may be failing, or are still down after a recent fence. Hosts found
    /// powered off do not count.
    pub failed: usize,
    /// How many of them are unfenced, and failed over 30 min before this host.
    pub failed_earlier: usize,
    /// The host's failure domain with the most failed hosts, and their number.
    pub worst_domain: Option<(String, usize)>,
    /// Whether another host's outage began at about the same time as this host's.
    pub has_companion: bool,
    /// Whether most hosts of the fleet were down during this host's outage.
    pub is_widespread: bool,
    /// When another host last returned from the same outage, if that was recent.
    pub returned_at: Option<UtcTime>,
    /// Whether the guests of another failed host need the room on this one.
    pub is_room_needed: bool,
    /// One of the host's roles, and another host with that role that is down.
    pub role_down: Option<(String, String)>,
    pub witnesses: Vec<Witness>,
    pub witnesses_required: usize,
    pub observers_required: usize,
    /// The number of the host's observers that are unexpectedly silent.
    pub observers_silent: usize,
    /// The lost storage backend to which `witnesses` refers. If several are lost, this is the backend with the
    /// strongest evidence that the fault is in the host.
    pub lost_backend: Option<String>,
    /// When `lost_backend` was lost.
    pub lost_since: Option<UtcTime>,
}

/// Another host that can still reach the storage that the assessed host has lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub host: String,
    pub since: UtcTime,
    pub read_at: UtcTime,
}

/// The fleet at the start of a step.
#[derive(Debug, Default)]
pub(crate) struct Census<'a> {
    clusters: BTreeMap<Option<&'a str>, Cluster<'a>>,
    /// Up to two hosts that are down, by role.
    roles_down: BTreeMap<&'a str, Vec<&'a str>>,
    /// The hosts that are expected to be down, sorted by name.
    absent: Vec<&'a str>,
    /// The other silent hosts, sorted by name.
    silent: Vec<&'a str>,
    /// The hosts that count as failed, sorted by name.
    failed: Vec<&'a str>,
    /// Their failures by failure domain.
    domains: BTreeMap<&'a str, Failures>,
    /// The start time and host of each of their outages, earliest first.
    outages: Vec<(UtcTime, &'a str)>,
    attendance: Attendance,
}

/// Counts the compute hosts of all clusters that were working until recently.
#[derive(Debug, Default)]
struct Attendance {
    expected: usize,
    silent: usize,
    /// Those without usable readings.
    unknown: usize,
}

#[derive(Debug, Default)]
struct Cluster<'a> {
    size: usize,
    failed: Failures,
    gateways: BTreeMap<Target<'a>, Users<'a>>,
}

/// When each of some hosts failed, earliest first. One that is fenced, or has no known outage, counts as failing now.
#[derive(Debug, Default)]
struct Failures(Vec<UtcTime>);

impl Failures {
    fn add(&mut self, began: UtcTime) {
        self.0
            .insert(self.0.partition_point(|at| *at <= began), began);
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    /// Counts the failures that may share a cause with one that began then.
    fn count_for(&self, began: UtcTime) -> usize {
        self.count()
            - self
                .0
                .partition_point(|at| between(*at, began) > RECENT_FENCE)
    }
}

/// A probe's target: its name and, for a path, the backing storage, since one name can denote different storage.
type Target<'a> = (&'a str, Option<&'a str>);

/// The hosts in service that use one gateway.
#[derive(Debug, Default)]
struct Users<'a> {
    count: usize,
    witnesses: Vec<(UtcTime, &'a str, &'a Host)>,
}

impl<'a> Census<'a> {
    pub(crate) fn take(
        policy: &Policy,
        facts: &'a Facts,
        to_process: &HostsToProcess<'a>,
        state: &State,
        timer: Timer,
    ) -> Census<'a> {
        let mut census = Census::default();
        for (name, size) in &to_process.cluster_sizes {
            census.clusters.entry(*name).or_default().size = *size;
            census.attendance.expected += size;
        }
        let marked = state.fenced_or_abandoned.iter();
        let records = marked.filter_map(|name| state.stored.hosts.get_key_value(name));
        let mut records = records.peekable();
        let mut incidents = state.stored.incidents.iter().peekable();
        let mut host_memories = state.host_memories.iter().peekable();
        let unknown = &state.services.unknown_agents;
        for (name, host) in exceptions(facts, to_process, state) {
            let record = seek(&mut records, name);
            let incident = seek(&mut incidents, name);
            let memory = seek(&mut host_memories, name).map(Box::as_ref);
            let verdict = memory.and_then(HostMemory::verdict);
            let is_absent = host.excuse.is_some()
                || record.is_some_and(|record| record.is_abandoned)
                || incident
                    .is_some_and(|it| it.fenced_at.is_some() && it.phase != Phase::Releasing);
            if is_absent {
                census.absent.push(name);
            } else if host.is_silent() {
                census.silent.push(name);
            }
            let is_down =
                has_lost_storage(host) || !host.is_alive() && verdict != Some(Verdict::AgentDown);
            for role in host.roles.iter().filter(|_| is_down) {
                let down = census.roles_down.entry(role).or_default();
                down.extend((down.len() < 2).then_some(name.as_str()));
            }
            let cluster = census.clusters.entry(host.cluster_key()).or_default();
            // Anyone with an agent's secret can invent hosts, but cannot invent their Nova services.
            if !host.is_compute || unknown.contains(name) {
                cluster.size -= usize::from(host.is_compute);
                census.attendance.expected -= usize::from(host.is_compute);
                continue;
            }
            let began = memory.and_then(|it| it.down_since);
            let failed_at = incident
                .filter(|it| it.phase == Phase::Failed)
                .map(|it| it.failed_at);
            let is_old = began
                .or(failed_at)
                .or(host.silent_since())
                .is_some_and(|at| !timer.is_within(at, policy.domain_grace));
            let is_handled = incident
                .and_then(|it| it.fenced_at)
                .is_some_and(|at| !timer.is_within(at, HANDLED_AFTER));
            census.attendance.count(host, verdict, is_old || is_handled);
            let is_retired = memory.is_some_and(|it| it.is_empty)
                && began.is_some_and(|at| !timer.is_within(at, RECENT_FENCE));
            let is_present = !is_absent && !is_retired;
            let healthy_since = memory.and_then(|memory| memory.healthy_since);
            let is_back = match healthy_since {
                Some(at) => host.is_healthy() && timer.age(at) >= WITNESS_AFTER,
                None => host.is_healthy() && incident.is_none(),
            };
            let is_failing = is_present && !is_back && is_failing(host, incident, verdict);
            let fence = if is_back {
                None
            } else {
                recent_fence(record, timer)
            };
            if is_failing || fence.is_some() {
                let since = began.filter(|_| fence.is_none()).unwrap_or(timer.now);
                cluster.failed.add(since);
                for domain in &host.domains {
                    census.domains.entry(domain).or_default().add(since);
                }
                census.outages.extend(began.map(|at| (at, name.as_str())));
                census.failed.push(name);
            } else if !is_present {
                cluster.size -= 1;
                // An abandoned host still shows that an outage is shared.
                let began = began.filter(|_| record.is_some_and(|it| it.is_abandoned));
                census.outages.extend(began.map(|at| (at, name.as_str())));
            }
        }
        census.outages.sort_by_key(|(began, _)| *began);
        census.find_witnesses(facts, to_process, state, timer);
        census
    }

    /// Collects witness candidates. The scan of the fleet stops once every host that has lost storage has enough
    /// candidates.
    fn find_witnesses(
        &mut self,
        facts: &'a Facts,
        to_process: &HostsToProcess<'a>,
        state: &State,
        timer: Timer,
    ) {
        let lost = to_process.hosts.iter().map(|(_, host)| *host);
        let mut lost = lost.filter(|host| has_lost_storage(host)).peekable();
        for (name, host) in &facts.hosts {
            if lost.peek().is_none() {
                return;
            }
            if !host.is_compute
                || state.services.unknown_agents.contains(name)
                || self.absent.binary_search(&name.as_str()).is_ok()
            {
                continue;
            }
            let cluster = self.clusters.entry(host.cluster_key()).or_default();
            cluster.add_user(name, host, timer);
            let is_served = |other: &&Host| {
                let cluster = self.clusters.get(&other.cluster_key());
                cluster.is_none_or(|it| it.has_full_choice(other))
            };
            while host.is_healthy() && lost.next_if(is_served).is_some() {}
        }
    }

    pub(crate) fn counts_as_failed(&self, name: &str) -> bool {
        self.failed.binary_search(&name).is_ok()
    }

    /// Whether another host has an ongoing outage that started at about `began`.
    pub(crate) fn has_companion(&self, name: &str, began: UtcTime) -> bool {
        has_companion(&self.outages, name, began)
    }

    /// Whether over half of the fleet has just gone down or booted. Missing readings alone show nothing, but beside a
    /// new boot they are what a cold start looks like.
    pub(crate) fn is_mostly_down(&self, booted: usize) -> bool {
        let Attendance {
            expected,
            silent,
            unknown,
        } = self.attendance;
        let affected = silent + booted + if booted > 0 { unknown } else { 0 };
        affected > 1 && 2 * affected > expected
    }

    /// Returns the state of the other hosts for assessing `host`, whose outage `began` then. The witnesses are not
    /// filled in.
    pub(crate) fn peers(&self, name: &str, host: &Host, began: UtcTime) -> Peers {
        let observers = host.probes.iter().map(|probe| probe.observer.as_str());
        let observers = observers.filter(|observer| self.absent.binary_search(observer).is_err());
        let is_silent = |observer: &&str| self.silent.binary_search(observer).is_ok();
        let mut peers = Peers {
            observers_silent: observers.clone().filter(is_silent).count(),
            observers_required: observers.count().min(CONFIRMATIONS),
            role_down: host.roles.iter().find_map(|role| {
                let mut down = self.roles_down.get(role.as_str())?.iter();
                let other = down.find(|other| **other != name)?;
                Some((role.clone(), (*other).to_owned()))
            }),
            ..Peers::default()
        };
        let Some(cluster) = self.clusters.get(&host.cluster_key()) else {
            return peers;
        };
        (peers.cluster_size, peers.failed) = (cluster.size, cluster.failed.count());
        peers.failed_earlier = peers.failed - cluster.failed.count_for(began);
        let failures = |domain: &String| {
            Some((
                domain.clone(),
                self.domains.get(&**domain)?.count_for(began),
            ))
        };
        let domains = host.domains.iter().filter_map(failures);
        peers.worst_domain = domains.max_by_key(|(_, count)| *count);
        peers
    }

    /// Adds the witnesses for a host that has lost storage. If the host has lost several backends, witnesses for one
    /// backend are enough.
    pub(crate) fn add_witnesses(&self, peers: &mut Peers, host: &Host, losses: &Losses) {
        let (Storage::Lost { .. }, Some(cluster)) =
            (host.storage, self.clusters.get(&host.cluster_key()))
        else {
            return;
        };
        let candidates = losses.iter().map(|(name, since)| {
            let lost = host
                .lost_gateways()
                .filter(|one| backend(&one.address) == name);
            (name, since, cluster.witnesses(host, lost, since))
        });
        let best = candidates.min_by_key(|(_, since, (witnesses, required))| {
            let start = witnesses.iter().map(|one| one.since).fold(*since, Ord::max);
            let found = witnesses.len();
            (found < *required, found < CONFIRMATIONS, start)
        });
        peers.witnesses_required = 1;
        if let Some((name, since, found)) = best {
            (peers.lost_backend, peers.lost_since) = (Some(name.to_owned()), Some(since));
            (peers.witnesses, peers.witnesses_required) = found;
        }
    }
}

impl Attendance {
    fn count(&mut self, host: &Host, verdict: Option<Verdict>, is_old: bool) {
        if host.is_alive() || host.is_agent_stopped || verdict == Some(Verdict::AgentDown) {
            return;
        }
        if is_old || host.excuse.is_some() {
            self.expected -= 1;
        } else if host.is_silent() {
            self.silent += 1;
        } else {
            self.unknown += 1;
        }
    }
}

impl<'a> Cluster<'a> {
    /// Whether the candidate list is complete, so that no additional host could be a better witness. All witnesses that
    /// had access to the storage before the loss are equally good.
    fn has_full_choice(&self, host: &Host) -> bool {
        let Storage::Lost { since: lost_at, .. } = host.storage else {
            return true;
        };
        host.lost_gateways().all(|gateway| {
            let users = self.gateways.get(&target(gateway));
            let last = users.and_then(|it| it.witnesses.get(WITNESS_CHOICES_MAX - 1));
            last.is_some_and(|(since, ..)| *since <= lost_at)
        })
    }

    fn add_user(&mut self, name: &'a str, host: &'a Host, timer: Timer) {
        for gateway in host.gateways.iter().filter(|one| !one.is_local()) {
            let users = self.gateways.entry(target(gateway)).or_default();
            users.count += 1;
            if let (true, Storage::Reachable { since }, Some(up_since)) =
                (host.is_alive(), host.storage, gateway.up_since)
                && timer.age(since.max(up_since)) >= WITNESS_AFTER
            {
                users.add_witness(since.max(up_since), name, host);
            }
        }
    }

    /// Returns the best witnesses for the failed probes of one backend, and the number of witnesses required.
    fn witnesses(
        &self,
        host: &Host,
        lost: impl Iterator<Item = &'a Gateway>,
        lost_at: UtcTime,
    ) -> (Vec<Witness>, usize) {
        let users = Vec::from_iter(lost.filter_map(|one| self.gateways.get(&target(one))));
        let others = users.iter().map(|users| users.count.saturating_sub(1));
        let required = others.max().unwrap_or(0).clamp(1, CONFIRMATIONS);
        let mut choices = Vec::from_iter(users.iter().flat_map(|users| &users.witnesses));
        choices.sort_by_key(|(since, _, other)| {
            let shares_domain = other.domains.iter().any(|one| host.domains.contains(one));
            (lost_at.max(*since), shares_domain)
        });
        let mut chosen: Vec<Witness> = Vec::new();
        for (since, name, other) in choices {
            if chosen.len() < CONFIRMATIONS && chosen.iter().all(|one| one.host != *name) {
                chosen.push(Witness {
                    host: (*name).to_owned(),
                    since: *since,
                    read_at: other.read_at,
                });
            }
        }
        (chosen, required)
    }
}

impl<'a> Users<'a> {
    /// Adds a witness candidate. The list keeps the hosts that have had access to the storage the longest, in that
    /// order.
    fn add_witness(&mut self, since: UtcTime, name: &'a str, host: &'a Host) {
        let place = self.witnesses.partition_point(|other| other.0 <= since);
        if place < WITNESS_CHOICES_MAX {
            self.witnesses.truncate(WITNESS_CHOICES_MAX - 1);
            self.witnesses.insert(place, (since, name, host));
        }
    }
}

/// Returns the hosts that may be unhealthy or out of service, sorted by name.
fn exceptions<'a>(
    facts: &'a Facts,
    to_process: &HostsToProcess<'a>,
    state: &State,
) -> Vec<(&'a String, &'a Host)> {
    let lists: [&mut dyn Iterator<Item = &String>; 4] = [
        &mut state.host_memories.keys(),
        &mut state.stored.incidents.keys(),
        &mut state.fenced_or_abandoned.iter(),
        &mut state.services.unknown_agents.iter(),
    ];
    let mut further = BTreeMap::new();
    for names in lists {
        let mut known = to_process.hosts.iter().copied().peekable();
        let new = names.filter(|name| seek(&mut known, name).is_none());
        further.extend(new.filter_map(|name| facts.hosts.get_key_value(name)));
    }
    let mut hosts = to_process.hosts.clone();
    if !further.is_empty() {
        hosts.extend(further);
        hosts.sort_by_key(|(name, _)| *name);
    }
    hosts
}

fn target(gateway: &Gateway) -> Target<'_> {
    (&gateway.address, gateway.source.as_deref())
}

pub(crate) fn has_lost_storage(host: &Host) -> bool {
    matches!(host.storage, Storage::Lost { rounds, .. } if rounds >= LOST_ROUNDS)
        && host.ping_veto().is_none()
}

fn recent_fence(record: Option<&HostRecord>, timer: Timer) -> Option<&PastFence> {
    record?
        .fences
        .iter()
        .rfind(|fence| !fence.was_off && timer.is_within(fence.at, RECENT_FENCE))
}

/// Whether a host counts as failing.
///
/// In a shared outage, hosts fail and recover seconds apart. Neither the first host to fail nor the last to recover may
/// be mistaken for a single failure. A silent host therefore counts before it has a verdict, and a recovered host
/// counts for `WITNESS_AFTER`.
fn is_failing(host: &Host, incident: Option<&Incident>, verdict: Option<Verdict>) -> bool {
    let incident = incident.filter(|one| matches!(one.phase, Phase::Failed | Phase::Fencing));
    match incident {
        _ if verdict == Some(Verdict::AgentDown) => false,
        Some(incident) => incident.verdict != Verdict::FailedPoweredOff,
        None if host.is_silent() => verdict != Some(Verdict::FailedPoweredOff),
        None => has_lost_storage(host),
    }
}
