//! Counts the whole fleet once per step, so that the assessment of one host can learn the state of all others.
//!
//! Whether a host may be fenced depends on the other hosts. If many fail at once (a *mass failure*), the cause is
//! probably something that they share, such as a switch. [`Census::take`] does the counting, and [`Census::peers`] then
//! extracts what matters for one host.
//!
//! - A host has an *excuse* if it is down on purpose, and is *abandoned* if an operator has taken its failure over.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::UtcTime;

use super::peers::{CONFIRMATIONS, Peers};
use super::witnesses::{WITNESS_AFTER, WitnessPool};
use crate::memory::host_memory::HostMemory;
use crate::memory::hosts_to_process::HostsToProcess;
use crate::memory::outages::has_companion;
use crate::memory::storage_loss::{Losses, has_lost_storage};
use crate::{
    Facts, Host, HostRecord, Incident, Phase, Policy, State, Storage, Timer, Verdict, between,
    seconds, seek,
};

/// Failures within this period count as one mass failure. A host stops counting this long after its fence or, if it is
/// empty, after its failure.
const MASS_FAILURE_PERIOD: Duration = seconds(30 * 60);

/// How long after its fence a host still counts in [`FleetCounts`]. After that, its failure has been dealt with, and
/// must not make a later failure look like an outage of most of the fleet.
const HANDLED_AFTER: Duration = seconds(60);

/// The fleet at the start of a step.
#[derive(Debug, Default)]
pub(crate) struct Census<'a> {
    clusters: BTreeMap<Option<&'a str>, Cluster<'a>>,
    /// Up to two hosts that are down, by role.
    roles_down: BTreeMap<&'a str, Vec<&'a str>>,
    /// The hosts that are expected to be down, such as those in maintenance or fenced, sorted by name.
    expected_down: Vec<&'a str>,
    /// The hosts that send no heartbeats although they are not in `expected_down`, sorted by name.
    silent: Vec<&'a str>,
    /// The hosts that count as failed, sorted by name.
    failed: Vec<&'a str>,
    /// When the hosts in `failed` failed, by failure domain.
    domains: BTreeMap<&'a str, Failures>,
    /// The start time and host of each ongoing outage of a failed or abandoned host, earliest first.
    outages: Vec<(UtcTime, &'a str)>,
    fleet_counts: FleetCounts,
}

/// Counts the compute hosts of all clusters that were working until recently. [`Census::is_mostly_down`] uses this to
/// recognize an outage of the whole site.
#[derive(Debug, Default)]
struct FleetCounts {
    /// The number of hosts that should be working, including the `silent` and `unknown` ones.
    expected: usize,
    /// How many of the expected hosts are silent.
    silent: usize,
    /// How many of the expected hosts have no usable readings.
    unknown: usize,
}

/// The counts and witness candidates of one cluster.
#[derive(Debug, Default)]
struct Cluster<'a> {
    /// The number of compute hosts that Nova knows, and that are in service or failed.
    size: usize,
    failed: Failures,
    witness_pool: WitnessPool<'a>,
}

/// The times at which the failed hosts of one cluster or failure domain failed, earliest first.
///
/// A recently fenced host, or one whose outage has no known start, is entered with the current time. It therefore
/// counts as related to every other failure.
#[derive(Debug, Default)]
struct Failures(Vec<UtcTime>);

impl Failures {
    fn add(&mut self, began: UtcTime) {
        let index = self.0.partition_point(|at| *at <= began);
        self.0.insert(index, began);
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    /// Counts the failures that may share a cause with a failure that started at `began`: all but those that started
    /// over `MASS_FAILURE_PERIOD` earlier.
    fn count_related_to(&self, began: UtcTime) -> usize {
        let unrelated_count = self
            .0
            .partition_point(|other_began| between(*other_began, began) > MASS_FAILURE_PERIOD);
        self.count() - unrelated_count
    }
}

/// What the decider's state holds about one host.
struct HostState<'a> {
    /// Present only if the host was fenced or abandoned.
    record: Option<&'a HostRecord>,
    incident: Option<&'a Incident>,
    memory: Option<&'a HostMemory>,
}

impl<'a> Census<'a> {
    /// Counts the fleet for this step. To stay cheap in a large fleet, it examines only the hosts that may be unhealthy
    /// or out of service, and assumes that all others work.
    pub(crate) fn take(
        policy: &Policy,
        facts: &'a Facts,
        to_process: &HostsToProcess<'a>,
        state: &State,
        timer: Timer,
    ) -> Census<'a> {
        let mut census = Census::assuming_all_work(to_process);

        // These three iterators and the hosts are all sorted by name. `seek` advances an iterator to the given name and
        // returns that entry, if any, so the loop needs no lookups.
        let mut records = state
            .fenced_or_abandoned
            .iter()
            .filter_map(|name| state.stored.hosts.get_key_value(name))
            .peekable();
        let mut incidents = state.stored.incidents.iter().peekable();
        let mut host_memories = state.host_memories.iter().peekable();
        for (name, host) in hosts_to_count(facts, to_process, state) {
            let host_state = HostState {
                record: seek(&mut records, name),
                incident: seek(&mut incidents, name),
                memory: seek(&mut host_memories, name).map(Box::as_ref),
            };
            census.note_if_down(name, host, &host_state);
            if !host.is_compute {
                continue;
            }
            // A host that Nova does not know is taken out of the counts. Anyone with an agent's secret could invent
            // healthy hosts, and so make a mass failure look small, but could not invent their Nova services.
            if state.services.unknown_agents.contains(name) {
                census.cluster_of(host).size -= 1;
                census.fleet_counts.expected -= 1;
                continue;
            }
            let is_outage_old = host_state.has_old_outage(host, policy, timer);
            census
                .fleet_counts
                .correct_for(host, host_state.verdict(), is_outage_old);
            census.count_in_cluster(name, host, &host_state, timer);
        }
        census.outages.sort_by_key(|(began, _)| *began);
        census.collect_witness_candidates(facts, to_process, state, timer);
        census
    }

    /// Returns the counts for a fleet in which every compute host is in service. [`Census::take`] corrects them: a
    /// cluster of 100 hosts starts with `size` 100, and ends with 99 if one of them is in maintenance.
    fn assuming_all_work(to_process: &HostsToProcess<'a>) -> Census<'a> {
        let mut census = Census::default();
        for (name, size) in &to_process.cluster_sizes {
            census.clusters.entry(*name).or_default().size = *size;
            census.fleet_counts.expected += size;
        }
        census
    }

    fn cluster_of(&mut self, host: &'a Host) -> &mut Cluster<'a> {
        self.clusters.entry(host.cluster_key()).or_default()
    }

    /// Enters the host in `expected_down`, `silent` and `roles_down`, as far as they apply.
    fn note_if_down(&mut self, name: &'a str, host: &'a Host, host_state: &HostState<'_>) {
        if host_state.is_expected_down(host) {
            self.expected_down.push(name);
        } else if host.is_silent() {
            self.silent.push(name);
        }
        self.note_roles_if_down(name, host, host_state.verdict());
    }

    fn is_expected_down(&self, name: &str) -> bool {
        self.expected_down.binary_search(&name).is_ok()
    }

    /// Lists the host under each of its additional roles, such as `storage`, if it is down.
    fn note_roles_if_down(&mut self, name: &'a str, host: &'a Host, verdict: Option<Verdict>) {
        // `AgentDown` means that the host's Nova service still reports, so the host runs although it is silent.
        let may_be_dead = !host.is_alive() && verdict != Some(Verdict::AgentDown);
        let is_down = has_lost_storage(host) || may_be_dead;
        if !is_down {
            return;
        }
        for role in &host.roles {
            let down = self.roles_down.entry(role).or_default();
            // Two are enough for every host to find one other than itself.
            if down.len() < 2 {
                down.push(name);
            }
        }
    }

    /// Counts a compute host as failed if it is failing or was recently fenced. Otherwise, if it is out of service,
    /// subtracts it from its cluster's preloaded size. A working host changes nothing.
    fn count_in_cluster(
        &mut self,
        name: &'a str,
        host: &'a Host,
        host_state: &HostState<'_>,
        timer: Timer,
    ) {
        let is_in_service = host_state.is_in_service(host, timer);
        let is_stably_healthy = host_state.is_stably_healthy(host, timer);
        let counts_as_failing = is_in_service
            && !is_stably_healthy
            && is_failing(host, host_state.incident, host_state.verdict());
        let is_recently_fenced = !is_stably_healthy && has_recent_fence(host_state.record, timer);
        let down_since = host_state.down_since();
        if is_recently_fenced {
            // With the current time, a recently fenced host is never dismissed as an earlier, unrelated failure.
            self.add_failure(name, host, timer.now, down_since);
        } else if counts_as_failing {
            self.add_failure(name, host, down_since.unwrap_or(timer.now), down_since);
        } else if !is_in_service {
            self.cluster_of(host).size -= 1;
            // An abandoned host still shows that an outage is shared.
            if host_state.is_abandoned()
                && let Some(began) = down_since
            {
                self.outages.push((began, name));
            }
        }
    }

    /// Counts a failure at `failed_at` in the host's cluster and domains. Also lists its outage, if its start is known.
    fn add_failure(
        &mut self,
        name: &'a str,
        host: &'a Host,
        failed_at: UtcTime,
        down_since: Option<UtcTime>,
    ) {
        self.cluster_of(host).failed.add(failed_at);
        for domain in &host.domains {
            self.domains.entry(domain).or_default().add(failed_at);
        }
        if let Some(began) = down_since {
            self.outages.push((began, name));
        }
        self.failed.push(name);
    }

    /// Scans the fleet for hosts that could be witnesses. To stay cheap, the scan stops as soon as every host that has
    /// lost storage has enough candidates, and so does nothing if there is no such host.
    fn collect_witness_candidates(
        &mut self,
        facts: &'a Facts,
        to_process: &HostsToProcess<'a>,
        state: &State,
        timer: Timer,
    ) {
        let mut hosts_without_storage = to_process
            .hosts
            .iter()
            .map(|(_, host)| *host)
            .filter(|host| has_lost_storage(host));
        // The first of those hosts that still lacks candidates. The ones before it have enough, and stay that way.
        let mut next_in_need = hosts_without_storage.next();
        for (name, host) in &facts.hosts {
            let Some(in_need) = next_in_need else {
                return;
            };
            let is_known_compute_host =
                host.is_compute && !state.services.unknown_agents.contains(name);
            if !is_known_compute_host || self.is_expected_down(name) {
                continue;
            }
            self.cluster_of(host)
                .witness_pool
                .add_host(name, host, timer);
            // Only a healthy host can have added a candidate.
            if host.is_healthy() && self.has_enough_candidates(in_need) {
                next_in_need =
                    hosts_without_storage.find(|other| !self.has_enough_candidates(other));
            }
        }
    }

    /// Whether the search for witnesses can stop for this host, because no further candidate could be better.
    fn has_enough_candidates(&self, host: &Host) -> bool {
        let cluster = self.clusters.get(&host.cluster_key());
        cluster.is_none_or(|cluster| cluster.witness_pool.is_complete_for(host))
    }

    pub(crate) fn counts_as_failed(&self, name: &str) -> bool {
        self.failed.binary_search(&name).is_ok()
    }

    /// Whether another host has an ongoing outage that started at about `began`.
    pub(crate) fn has_companion(&self, name: &str, began: UtcTime) -> bool {
        has_companion(&self.outages, name, began)
    }

    /// Whether over half of the fleet, and at least two hosts, have just gone down or booted. `booted` is the number of
    /// hosts that have just rebooted. Hosts without usable readings count only if some host has booted, because that is
    /// what the return from a site's power loss looks like.
    pub(crate) fn is_mostly_down(&self, booted: usize) -> bool {
        let FleetCounts {
            expected,
            silent,
            unknown,
        } = self.fleet_counts;
        let mut affected = silent + booted;
        if booted > 0 {
            affected += unknown;
        }
        let is_majority = 2 * affected > expected;
        affected >= 2 && is_majority
    }

    /// Returns the state of the other hosts for assessing `host`, whose outage `began` then. The witnesses are not
    /// filled in.
    pub(crate) fn peers(&self, name: &str, host: &Host, began: UtcTime) -> Peers {
        let mut observers = 0;
        let mut observers_silent = 0;
        for probe in &host.probes {
            let observer = probe.observer.as_str();
            // An observer that is in maintenance, rebooting or fenced is not required to confirm anything.
            if self.is_expected_down(observer) {
                continue;
            }
            observers += 1;
            if self.silent.binary_search(&observer).is_ok() {
                observers_silent += 1;
            }
        }
        let mut peers = Peers {
            observers_silent,
            observers_required: CONFIRMATIONS.min(observers),
            role_down: self.role_down(name, host),
            ..Peers::default()
        };
        let Some(cluster) = self.clusters.get(&host.cluster_key()) else {
            return peers;
        };
        peers.cluster_size = cluster.size;
        peers.failed = cluster.failed.count();
        peers.failed_earlier = peers.failed - cluster.failed.count_related_to(began);
        peers.worst_domain = self.worst_domain(host, began);
        peers
    }

    /// Returns the host's failure domain with the most failures that may be related to its own, and their number.
    fn worst_domain(&self, host: &Host, began: UtcTime) -> Option<(String, usize)> {
        host.domains
            .iter()
            .filter_map(|domain| {
                let failures = self.domains.get(domain.as_str())?;
                Some((domain.clone(), failures.count_related_to(began)))
            })
            .max_by_key(|(_, count)| *count)
    }

    /// Returns one of the host's roles, and another host with that role that is down.
    fn role_down(&self, name: &str, host: &Host) -> Option<(String, String)> {
        host.roles.iter().find_map(|role| {
            let down = self.roles_down.get(role.as_str())?;
            let other = down.iter().find(|other| **other != name)?;
            Some((role.clone(), (*other).to_owned()))
        })
    }

    /// Adds the witnesses for a host that has lost storage. If the host has lost several backends, witnesses for one
    /// backend are enough.
    pub(crate) fn add_witnesses(&self, peers: &mut Peers, host: &Host, losses: &Losses) {
        if !matches!(host.storage, Storage::Lost { .. }) {
            return;
        }
        if let Some(cluster) = self.clusters.get(&host.cluster_key()) {
            cluster.witness_pool.choose_for(peers, host, losses);
        }
    }
}

impl HostState<'_> {
    fn verdict(&self) -> Option<Verdict> {
        self.memory?.observed.verdict()
    }

    fn down_since(&self) -> Option<UtcTime> {
        self.memory?.observed.down_since()
    }

    fn is_abandoned(&self) -> bool {
        self.record.is_some_and(|record| record.is_abandoned)
    }

    /// Whether the host is expected to be down: it is in maintenance, has announced a reboot or a power-off, was
    /// abandoned by an operator, or is fenced and not yet being returned to service.
    fn is_expected_down(&self, host: &Host) -> bool {
        let is_fenced = self.incident.is_some_and(|incident| {
            incident.fenced_at.is_some() && incident.phase != Phase::Releasing
        });
        host.excuse.is_some() || self.is_abandoned() || is_fenced
    }

    /// Whether the host is expected to work. Besides the hosts that are expected to be down, this excludes a host that
    /// has no instances and has been down for `MASS_FAILURE_PERIOD`, which is taken to be retired.
    fn is_in_service(&self, host: &Host, timer: Timer) -> bool {
        let is_empty = self
            .memory
            .is_some_and(|memory| memory.observed.has_no_instances());
        let is_retired = is_empty
            && self
                .down_since()
                .is_some_and(|at| !timer.is_within(at, MASS_FAILURE_PERIOD));
        !self.is_expected_down(host) && !is_retired
    }

    /// Whether the host is healthy and has not only just recovered. A host whose recovery this leader has seen must
    /// have been healthy for `WITNESS_AFTER`. If no such time is known, the host must have no incident.
    fn is_stably_healthy(&self, host: &Host, timer: Timer) -> bool {
        if !host.is_healthy() {
            return false;
        }
        match self
            .memory
            .and_then(|memory| memory.observed.healthy_since())
        {
            Some(healthy_since) => timer.age(healthy_since) >= WITNESS_AFTER,
            None => self.incident.is_none(),
        }
    }

    /// Whether the host failed or was fenced too long ago to be part of a new outage.
    fn has_old_outage(&self, host: &Host, policy: &Policy, timer: Timer) -> bool {
        let failed_at = self
            .incident
            .filter(|incident| incident.phase == Phase::Failed)
            .map(|incident| incident.failed_at);
        let began = self.down_since().or(failed_at).or(host.silent_since());
        let fenced_at = self.incident.and_then(|incident| incident.fenced_at);
        let failed_long_ago = began.is_some_and(|at| !timer.is_within(at, policy.domain_grace));
        let was_fenced_long_ago = fenced_at.is_some_and(|at| !timer.is_within(at, HANDLED_AFTER));
        failed_long_ago || was_fenced_long_ago
    }
}

impl FleetCounts {
    /// Corrects the preloaded counts for one host. [`Census::take`] has already included every compute host in
    /// `expected`, and none in `silent` or `unknown`.
    ///
    /// - A host that sends heartbeats, or that runs and lacks only its agent, needs no correction.
    /// - A host that is down on purpose, or since an old outage, is subtracted from `expected`.
    /// - Any other host stays in `expected`, and is added to `silent` or `unknown`.
    fn correct_for(&mut self, host: &Host, verdict: Option<Verdict>, is_outage_old: bool) {
        if host.is_alive() || host.is_agent_stopped || verdict == Some(Verdict::AgentDown) {
            return;
        }
        if is_outage_old || host.excuse.is_some() {
            self.expected -= 1;
        } else if host.is_silent() {
            self.silent += 1;
        } else {
            self.unknown += 1;
        }
    }
}

/// Returns the hosts that may be unhealthy or out of service, sorted by name.
fn hosts_to_count<'a>(
    facts: &'a Facts,
    to_process: &HostsToProcess<'a>,
    state: &State,
) -> Vec<(&'a String, &'a Host)> {
    let incidents = &state.stored.incidents;
    let fenced_or_abandoned = &state.fenced_or_abandoned;
    let unknown_to_nova = &state.services.unknown_agents;

    // These hosts may look healthy, and still not count as working. The map removes duplicates.
    let mut additional = BTreeMap::new();
    additional.extend(missing_from(to_process, state.host_memories.keys(), facts));
    additional.extend(missing_from(to_process, incidents.keys(), facts));
    additional.extend(missing_from(to_process, fenced_or_abandoned.iter(), facts));
    additional.extend(missing_from(to_process, unknown_to_nova.iter(), facts));

    let mut hosts = to_process.hosts.clone();
    if !additional.is_empty() {
        hosts.extend(additional);
        hosts.sort_by_key(|(name, _)| *name);
    }
    hosts
}

/// Returns those of the named hosts that `to_process` lacks. Both are sorted, so one pass over each is enough.
fn missing_from<'a, 'n>(
    to_process: &HostsToProcess<'a>,
    names: impl Iterator<Item = &'n String>,
    facts: &'a Facts,
) -> Vec<(&'a String, &'a Host)> {
    let mut included = to_process.hosts.iter().copied().peekable();
    let mut missing = Vec::new();
    for name in names {
        if seek(&mut included, name).is_none() {
            missing.extend(facts.hosts.get_key_value(name));
        }
    }
    missing
}

/// Whether the host was fenced within `MASS_FAILURE_PERIOD`. A fence of a host that was already off does not count.
fn has_recent_fence(record: Option<&HostRecord>, timer: Timer) -> bool {
    let Some(record) = record else {
        return false;
    };
    record
        .fences
        .iter()
        .any(|fence| !fence.was_off && timer.is_within(fence.at, MASS_FAILURE_PERIOD))
}

/// Whether a host counts as failing.
///
/// In a shared outage, hosts fail and recover seconds apart. Neither the first host to fail nor the last to recover may
/// be mistaken for a single failure. A silent host therefore counts before it has a verdict, and a recovered host
/// counts for `WITNESS_AFTER`.
fn is_failing(host: &Host, incident: Option<&Incident>, verdict: Option<Verdict>) -> bool {
    if verdict == Some(Verdict::AgentDown) {
        return false;
    }
    // A host that is found powered off does not count, because fencing it cannot stop a working guest.
    if let Some(incident) = incident
        && matches!(incident.phase, Phase::Failed | Phase::Fencing)
    {
        return incident.verdict != Verdict::FailedPoweredOff;
    }
    if host.is_silent() {
        verdict != Some(Verdict::FailedPoweredOff)
    } else {
        has_lost_storage(host)
    }
}
