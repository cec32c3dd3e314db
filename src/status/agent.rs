//! Derives the part of the fleet status that depends on one agent's rows alone.
//!
//! Pure: no I/O and no clock.

use super::ageing::advance_external_probes;
use super::details::HostDetails;
use super::external::ExternalProbes;
use super::instances::placed_instances;
use super::rows::HostRows;
use super::view::{HostView, ObserverView, OutsideView, PlacedInstanceView, StorageState};

/// One agent's part of the fleet status. The host's liveness, its aliases and the results of external probes of the
/// host are added later.
#[derive(Debug, Clone)]
pub(super) struct AgentStatus {
    /// The agent's own host, or `None` if the agent only probes other hosts.
    pub(super) host: Option<HostView>,
    /// The agent in its role as an observer that probes other hosts, or `None` if it probes none.
    pub(super) observer: Option<ObserverView>,
    /// The results of the agent's external probes, by target host.
    pub(super) probes: Vec<(String, OutsideView)>,
    pub(super) details: HostDetails,
    pub(super) instances: Vec<PlacedInstanceView>,
}

impl AgentStatus {
    /// Builds the status with an instance count, listing only the instances that have a problem.
    pub(super) fn without_instances(rows: &HostRows<'_>) -> Self {
        let external = ExternalProbes::of(rows);
        let is_host = external.is_none() || rows.monitors_own_host();
        let probes = Vec::from_iter(external.iter().flat_map(ExternalProbes::views));
        AgentStatus {
            host: is_host.then(|| rows.view(Vec::new())),
            observer: external.map(|it| it.observer_view(is_host, &probes)),
            probes: Vec::from_iter(probes.into_iter().map(|(to, view)| (to.to_owned(), view))),
            details: HostDetails::of(rows),
            instances: Vec::new(),
        }
    }

    pub(super) fn with_instances(rows: &HostRows<'_>) -> Self {
        let mut agent = AgentStatus::without_instances(rows);
        agent.details.add_instances(rows);
        agent.instances = placed_instances(rows);
        agent
    }

    pub(super) fn advance_ages(&mut self, seconds: f64) {
        if let Some(host) = &mut self.host {
            host.advance_ages(seconds);
        }
        if let Some(observer) = &mut self.observer {
            observer.advance_ages(seconds);
        }
        advance_external_probes(self.probes.iter_mut().map(|(_, view)| view), seconds);
        for instance in &mut self.instances {
            instance.advance_ages(seconds);
        }
    }

    /// Whether the agent is in an abnormal condition. Such a condition can end without a change in any reading's value.
    pub(super) fn is_unsettled(&self) -> bool {
        let is_host_unsettled = |host: &HostView| {
            let instances = host.instances.as_ref();
            host.storage.verdict != StorageState::Reachable && host.state().is_some()
                || !host.failures.is_empty()
                || host.gateways.iter().any(|it| it.stale || !it.answers)
                || host.hypervisor.as_ref().is_some_and(|it| it.stale)
                || host.paths.iter().any(|path| !path.fresh)
                || instances.is_some_and(|it| {
                    let is_incomplete = it.round.as_ref().is_some_and(|it| it.missing_readings > 0);
                    it.stale || is_incomplete || !it.troubled.is_empty()
                })
        };
        let is_observer_unsettled = |it: &ObserverView| {
            it.stale || !it.failures.is_empty() || it.paths.iter().any(|path| !path.fresh)
        };
        self.host.as_ref().is_some_and(is_host_unsettled)
            || self.observer.as_ref().is_some_and(is_observer_unsettled)
            || !self.details.mtu_failures.is_empty()
    }
}
