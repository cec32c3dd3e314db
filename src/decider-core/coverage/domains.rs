//! Predicts what becomes of the instances if all hosts of a failure domain lose power together with their BMCs.
//!
//! The prediction starts from the [`Case`] of each host, which is the evidence on which the decider would judge that
//! host if it alone had died. It adds what the other hosts' deaths change, and then plays the failovers through one by
//! one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ha_model::is_same_host;

use super::capacity::FreeCapacity;
use super::instance::InstanceChecker;
use super::rehearsal::CaseBuilder;
use super::{DomainOutcome, HostFailure, HostRow, Reason, host};
use crate::{Case, CephClients, Decider, FenceImpact, ProbeResult, Resources};

/// Simulates the loss of each domain, building on the results for single hosts.
pub(super) struct DomainSimulation<'a> {
    pub(super) case_builder: &'a CaseBuilder<'a>,
    pub(super) checker: &'a InstanceChecker<'a>,
    /// None if the free capacity is unknown.
    pub(super) capacity: Option<&'a FreeCapacity<'a>>,
    /// By name, each compute host's row of the report, and what its fence would recover and stop.
    pub(super) hosts: HashMap<&'a str, (&'a HostRow, FenceImpact)>,
}

impl DomainSimulation<'_> {
    /// Returns the outcome for each domain that has a compute host.
    pub(super) fn outcomes(&self) -> Vec<DomainOutcome> {
        let input = self.case_builder.input;
        let mut hosts_by_domain: BTreeMap<&String, BTreeSet<&str>> = BTreeMap::new();
        for (name, host) in &input.facts.hosts {
            for domain in &host.domains {
                hosts_by_domain.entry(domain).or_default().insert(name);
            }
        }
        let servers = input.cloud.servers.iter();
        let instance_sizes: HashMap<&str, Resources> = servers
            .map(|server| (server.id.as_str(), server.size))
            .collect();
        hosts_by_domain
            .iter()
            .map(|(domain, hosts)| self.simulate_loss(domain, hosts, &instance_sizes))
            .filter(|outcome| outcome.hosts > 0)
            .collect()
    }

    /// Simulates the failover of one domain, host by host. Earlier hosts use up the hourly limit of power-offs and the
    /// free capacity, so that later ones may have to wait.
    fn simulate_loss(
        &self,
        domain: &str,
        dead_hosts: &BTreeSet<&str>,
        instance_sizes: &HashMap<&str, Resources>,
    ) -> DomainOutcome {
        let decider = &self.case_builder.input.facts.decider;
        let is_decider_left = does_any_decider_survive(decider, dead_hosts);
        let mut powered_off = self.case_builder.decider.powered_off.clone();
        let mut free = self
            .capacity
            .map(|capacity| capacity.left_after_failure(dead_hosts));
        let mut outcome = DomainOutcome {
            domain: domain.to_owned(),
            ..DomainOutcome::default()
        };
        for (row, mut case) in self.cases_after_loss(dead_hosts) {
            outcome.hosts += 1;
            case.decider.powered_off.clone_from(&powered_off);
            let host_reason = reason_for_host_to_wait(row, &case, is_decider_left);
            for instance in &row.instances {
                if instance.is_opted_out() {
                    continue;
                }
                let own_reason = HostFailure::PowerLoss.reason_to_wait(instance.findings.iter());
                let worst_reason = [host_reason, own_reason].into_iter().flatten().min();
                if let Some(reason) = worst_reason {
                    *outcome.reasons.entry(reason).or_default() += 1;
                    continue;
                }

                // The instance can be evacuated, so its host is fenced. That counts against the hourly limit only if
                // the host may still be working.
                if case.may_be_working() {
                    powered_off.insert(row.host.clone());
                }
                let is_placed = match (&mut free, instance_sizes.get(instance.id.as_str())) {
                    (Some(free), Some(size)) => size.take_from_first_fit(free),
                    // Without the figures, the instance is assumed to fit.
                    _ => true,
                };
                if is_placed {
                    outcome.recovered += 1;
                } else {
                    *outcome
                        .reasons
                        .entry(Reason::NoCapacityEstimated)
                        .or_default() += 1;
                }
            }
        }
        outcome.waiting = outcome.reasons.values().sum();
        outcome
    }

    /// Returns the row and the case of each dead compute host, at the time when its Ceph sessions have ended.
    fn cases_after_loss(&self, dead_hosts: &BTreeSet<&str>) -> Vec<(&HostRow, Case)> {
        let builder = self.case_builder;
        let mut cases = Vec::new();
        let mut new_failures_by_cluster: HashMap<&str, usize> = HashMap::new();
        for name in dead_hosts {
            if let Some((row, impact)) = self.hosts.get(name)
                && let Some(host) = builder.input.facts.hosts.get(*name)
            {
                cases.push((*row, builder.case_after_death(name, host, *impact)));
                if !builder.has_already_failed(&row.host) {
                    *new_failures_by_cluster.entry(&row.cluster).or_default() += 1;
                }
            }
        }

        for (row, case) in &mut cases {
            case.ceph_clients = self.predict_ceph_clients(case);
            case.is_gone = case.ceph_clients.has_no_session();

            // A case counts the failure of its own host, but not yet those of the domain's other hosts.
            let cluster = row.cluster.as_str();
            let new_failures = new_failures_by_cluster.get(cluster).copied().unwrap_or(0);
            let own_new_failure = usize::from(!builder.has_already_failed(&row.host));
            case.peers.failed += new_failures - own_new_failure;

            silence_dead_observers(case, dead_hosts);
        }
        cases
    }

    /// Predicts what Ceph would show once the sessions of the dead host have ended.
    fn predict_ceph_clients(&self, case: &Case) -> CephClients {
        let guests = self.checker.guests_on(&case.name);
        let had_session = guests
            .iter()
            .any(|guest| guest.is_active() && guest.uses_ceph(case.record.ceph()));
        if !had_session || !case.knows_ceph_clients() {
            return CephClients::Unknown;
        }
        // The end of the sessions proves that the guests are gone only if none of them can run without Ceph.
        let do_all_need_ceph = guests
            .iter()
            .all(|guest| case.record.can_sessions_show_stop_of(guest));
        if do_all_need_ceph {
            CephClients::Gone
        } else {
            CephClients::Absent
        }
    }
}

/// Whether the leading decider or a standby runs outside the domain.
fn does_any_decider_survive(leader: &Decider, dead_hosts: &BTreeSet<&str>) -> bool {
    let is_dead = |host: &str| dead_hosts.iter().any(|dead| is_same_host(host, dead));
    let mut decider_hosts = leader.standbys.iter().chain([&leader.host]);
    decider_hosts.any(|host| !is_dead(host))
}

/// Discards the results of the observers (hosts that ping this one) that have died with it.
fn silence_dead_observers(case: &mut Case, dead_hosts: &BTreeSet<&str>) {
    for probe in &mut case.host.probes {
        if dead_hosts.contains(probe.observer.as_str()) {
            probe.result = ProbeResult::Unknown;
            case.peers.observers_silent += 1;
        }
    }
}

/// Returns why all instances of a dead host would wait for a person; None if the host would be fenced.
fn reason_for_host_to_wait(row: &HostRow, case: &Case, is_decider_left: bool) -> Option<Reason> {
    // The row is about the host's death alone. The other deaths can fail further safety checks (gates).
    let gate_findings = host::gate_findings(case);
    let reason = HostFailure::PowerLoss.reason_to_wait(row.findings.iter().chain(&gate_findings));
    if reason.is_none() && !is_decider_left {
        return Some(Reason::OwnHost);
    }
    reason
}
