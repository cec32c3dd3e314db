//! Predicts what becomes of the instances if all hosts of a failure domain lose power together with their BMCs.
//!
//! A failure domain is a group of hosts that can fail together, such as a rack. In this module, `lost` is the set of
//! its hosts, and an *obstacle* is the reason why an instance would wait for a person.
//!
//! A [`Case`] is the evidence on which the decider would judge one host, and the `Rehearsal` builds it as if that host
//! had died.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ha_model::is_same_host;

use super::capacity::Spare;
use super::instance::Reports;
use super::rehearsal::Rehearsal;
use super::{DomainOutcome, HostFailure, HostRow, Reason, host};
use crate::{Case, CephClients, FenceImpact, ProbeResult, Resources};

/// The results for single hosts, on which the prediction builds.
pub(super) struct Domains<'a> {
    pub(super) rehearsal: &'a Rehearsal<'a>,
    pub(super) reports: &'a Reports<'a>,
    pub(super) spare: Option<&'a Spare<'a>>,
    pub(super) hosts: HashMap<&'a str, (&'a HostRow, FenceImpact)>,
}

impl Domains<'_> {
    pub(super) fn outcomes(&self) -> Vec<DomainOutcome> {
        let input = self.rehearsal.input;
        let mut members: BTreeMap<&String, BTreeSet<&str>> = BTreeMap::new();
        for (name, host) in &input.facts.hosts {
            for domain in &host.domains {
                members.entry(domain).or_default().insert(name);
            }
        }
        let servers = input
            .cloud
            .workloads
            .iter()
            .map(|workload| &workload.server);
        let sizes = servers
            .map(|server| (server.id.as_str(), server.size))
            .collect();
        let outcomes = members
            .iter()
            .map(|(domain, lost)| self.outcome(domain, lost, &sizes));
        outcomes.filter(|outcome| outcome.hosts > 0).collect()
    }

    /// Simulates the failover of one domain, host by host. Earlier hosts use up the hourly limit of power-offs and the
    /// free capacity, so that later ones may have to wait.
    fn outcome(
        &self,
        domain: &str,
        lost: &BTreeSet<&str>,
        sizes: &HashMap<&str, Resources>,
    ) -> DomainOutcome {
        let decider = &self.rehearsal.input.facts.decider;
        let mut deciders = decider.standbys.iter().chain([&decider.host]);
        let has_decider =
            deciders.any(|decider| !lost.iter().any(|host| is_same_host(decider, host)));
        let mut powered_off = decider.powered_off.clone();
        let mut free = self.spare.map(|spare| spare.free_without(lost));
        let mut outcome = DomainOutcome {
            domain: domain.to_owned(),
            ..DomainOutcome::default()
        };
        for (row, mut case) in self.cases_after_loss(lost) {
            outcome.hosts += 1;
            // The fences of the earlier hosts count against the hourly limit.
            case.decider.powered_off.clone_from(&powered_off);
            let host_obstacle = host_obstacle(row, &case, has_decider);
            for instance in row
                .instances
                .iter()
                .filter(|instance| !instance.is_opted_out())
            {
                let instance_obstacle = HostFailure::PowerLoss.obstacle(instance.findings.iter());
                let mut obstacle = host_obstacle.into_iter().chain(instance_obstacle).min();
                if obstacle.is_none() {
                    // The instance can be evacuated, so its host is fenced. That counts against the hourly limit only
                    // if the host may still be working.
                    if case.may_be_working() {
                        powered_off.insert(row.host.clone());
                    }
                    obstacle = take_room(free.as_deref_mut(), sizes.get(instance.id.as_str()));
                }
                match obstacle {
                    Some(reason) => *outcome.reasons.entry(reason).or_default() += 1,
                    None => outcome.recovered += 1,
                }
            }
        }
        outcome.waiting = outcome.reasons.values().sum();
        outcome
    }

    /// Returns the case of each lost compute host at the time when its Ceph sessions have ended.
    fn cases_after_loss(&self, lost: &BTreeSet<&str>) -> Vec<(&HostRow, Case)> {
        let mut deaths = Vec::new();
        let mut new_failures_by_cluster: HashMap<&str, usize> = HashMap::new();
        for name in lost {
            if let Some((row, impact)) = self.hosts.get(name)
                && let Some(host) = self.rehearsal.input.facts.hosts.get(*name)
            {
                deaths.push((*row, self.rehearsal.case_after_death(name, host, *impact)));
                if !self.rehearsal.counts_as_failed(&row.host) {
                    *new_failures_by_cluster.entry(&row.cluster).or_default() += 1;
                }
            }
        }

        // Each case shows the death of one host alone, so add the effects of the others.
        for (row, case) in &mut deaths {
            case.ceph_clients = self.ceph_clients(case);
            case.is_gone = case.ceph_clients.has_no_session();
            if let Some(new_failures) = new_failures_by_cluster.get(row.cluster.as_str()) {
                case.peers.failed += new_failures;
            }
            if !self.rehearsal.counts_as_failed(&row.host) {
                // The case has already counted its own host.
                case.peers.failed -= 1;
            }
            for probe in &mut case.host.probes {
                if lost.contains(probe.observer.as_str()) {
                    probe.result = ProbeResult::Unknown;
                    case.peers.observers_silent += 1;
                }
            }
        }
        deaths
    }

    /// Predicts what Ceph would show once the sessions of the dead host have ended.
    fn ceph_clients(&self, case: &Case) -> CephClients {
        let guests = || self.reports.guests_on(&case.name).iter();
        let has_session =
            guests().any(|guest| guest.is_active() && guest.uses_ceph(case.record.ceph()));
        if !has_session || !case.knows_ceph_clients() {
            CephClients::Unknown
        } else if guests().all(|guest| case.record.is_witnessed(guest)) {
            CephClients::Gone
        } else {
            CephClients::Absent
        }
    }
}

/// Returns why all instances of a lost host would wait. `has_decider` says that some decider runs outside the domain.
fn host_obstacle(row: &HostRow, case: &Case, has_decider: bool) -> Option<Reason> {
    let gate_findings = host::gate_findings(case);
    let obstacle = HostFailure::PowerLoss.obstacle(row.findings.iter().chain(&gate_findings));
    if obstacle.is_none() && !has_decider {
        return Some(Reason::OwnHost);
    }
    obstacle
}

/// Places an instance on the first host with room, and returns the obstacle if there is none. If the free capacity or
/// the instance's size is unknown, it is assumed to fit.
fn take_room(free: Option<&mut [Resources]>, size: Option<&Resources>) -> Option<Reason> {
    let is_placed = size?.take_from_first_fit(free?);
    if is_placed {
        None
    } else {
        Some(Reason::NoCapacityEstimated)
    }
}
