//! Predicts what becomes of the instances if all hosts of a failure domain lose power together with their BMCs.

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
        let servers = input.cloud.workloads.iter().map(|it| &it.server);
        let sizes = servers.map(|it| (it.id.as_str(), it.size)).collect();
        let outcomes = members
            .iter()
            .map(|(domain, lost)| self.outcome(domain, lost, &sizes));
        outcomes.filter(|it| it.hosts > 0).collect()
    }

    fn outcome(
        &self,
        domain: &str,
        lost: &BTreeSet<&str>,
        sizes: &HashMap<&str, Resources>,
    ) -> DomainOutcome {
        let decider = &self.rehearsal.input.facts.decider;
        let mut deciders = decider.standbys.iter().chain([&decider.host]);
        let has_decider = deciders.any(|it| !lost.iter().any(|host| is_same_host(it, host)));
        let mut powered_off = decider.powered_off.clone();
        let mut free = self.spare.map(|it| it.without(lost));
        let mut outcome = DomainOutcome {
            domain: domain.to_owned(),
            ..DomainOutcome::default()
        };
        for (row, mut case) in self.deaths(lost) {
            outcome.hosts += 1;
            case.decider.powered_off.clone_from(&powered_off);
            let closed = host::of_gates(&case);
            let of_host = HostFailure::PowerLoss
                .obstacle(row.findings.iter().chain(&closed))
                .or((!has_decider).then_some(Reason::OwnHost));
            for instance in row.instances.iter().filter(|it| !it.is_opted_out()) {
                let own = HostFailure::PowerLoss.obstacle(instance.findings.iter());
                let obstacle = of_host.into_iter().chain(own).min().or_else(|| {
                    if case.may_be_working() {
                        powered_off.insert(row.host.clone());
                    }
                    let size = *sizes.get(instance.id.as_str())?;
                    let fits = free.as_mut()?.iter_mut().any(|it| it.take(size));
                    (!fits).then_some(Reason::NoCapacityEstimated)
                });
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
    fn deaths(&self, lost: &BTreeSet<&str>) -> Vec<(&HostRow, Case)> {
        let mut deaths = Vec::from_iter(lost.iter().filter_map(|name| {
            let (row, impact) = self.hosts.get(name)?;
            let host = self.rehearsal.input.facts.hosts.get(*name)?;
            Some((*row, self.rehearsal.death(name, host, *impact)))
        }));
        let is_new = |row: &HostRow| usize::from(!self.rehearsal.counts_as_failed(&row.host));
        let mut new_failures: HashMap<&str, usize> = HashMap::new();
        for (row, _) in &deaths {
            *new_failures.entry(&row.cluster).or_default() += is_new(row);
        }
        for (row, case) in &mut deaths {
            case.ceph_clients = self.ceph_clients(case);
            case.is_gone = case.ceph_clients.has_no_session();
            let failed = new_failures.get(row.cluster.as_str()).copied();
            case.peers.failed += failed.unwrap_or_default() - is_new(row);
            for probe in case
                .host
                .probes
                .iter_mut()
                .filter(|it| lost.contains(it.observer.as_str()))
            {
                probe.result = ProbeResult::Unknown;
                case.peers.observers_silent += 1;
            }
        }
        deaths
    }

    fn ceph_clients(&self, case: &Case) -> CephClients {
        let guests = || self.reports.guests_on(&case.name).iter();
        let has_session = guests().any(|it| it.is_active() && it.uses_ceph(case.record.ceph()));
        if !has_session || !case.knows_ceph_clients() {
            CephClients::Unknown
        } else if guests().all(|it| case.record.is_witnessed(it)) {
            CephClients::Gone
        } else {
            CephClients::Absent
        }
    }
}
