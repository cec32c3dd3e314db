//! Derives the part of the fleet status that depends on one agent's rows alone.
//!
//! An agent can have two roles: it monitors its own compute *host*, and it is an *observer* that pings other hosts. The
//! results of those pings are the *external probes*, each an [`OutsideView`].
//!
//! Pure: no I/O and no clock.

use super::details::HostDetails;
use super::external::ExternalProbes;
use super::instances::placed_instances;
use super::rows::HostRows;
use super::view::{
    HostView, InstancesView, ObserverView, OutsideView, PlacedInstanceView, StorageState,
};

/// One agent's part of the fleet status. The host's liveness, its aliases and the results of external probes of the
/// host are added later.
#[derive(Debug, Clone)]
pub(super) struct AgentStatus {
    /// The agent's own host, or `None` if the agent only probes other hosts.
    pub(crate) host: Option<HostView>,
    /// The agent in its role as an observer that probes other hosts, or `None` if it probes none.
    pub(crate) observer: Option<ObserverView>,
    /// The results of the agent's external probes, by target host.
    pub(crate) probes: Vec<(String, OutsideView)>,
    pub(crate) details: HostDetails,
    pub(crate) instances: Vec<PlacedInstanceView>,
}

impl AgentStatus {
    /// Builds the status with an instance count, listing only the instances that have a problem.
    pub(super) fn without_instances(rows: &HostRows<'_>) -> Self {
        let external = ExternalProbes::from_rows(rows);
        // An agent counts as a compute host unless all that it does is probe other hosts.
        let is_host = external.is_none() || rows.monitors_own_host();
        let probes = external
            .as_ref()
            .map(ExternalProbes::target_views)
            .unwrap_or_default();
        AgentStatus {
            host: is_host.then(|| rows.host_view(Vec::new())),
            observer: external.map(|external| external.observer_view(is_host, &probes)),
            probes: probes
                .into_iter()
                .map(|(target, view)| (target.to_owned(), view))
                .collect(),
            details: HostDetails::from_rows(rows),
            instances: Vec::new(),
        }
    }

    /// Builds the status with a list of all instances and their disks.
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
        for (_, probe) in &mut self.probes {
            probe.advance_ages(seconds);
        }
        for instance in &mut self.instances {
            instance.advance_ages(seconds);
        }
    }

    /// Whether the agent is in an abnormal condition. Such a condition can end without a change in any reading's value,
    /// so a caller that follows only the changes must read this agent again.
    pub(super) fn is_unsettled(&self) -> bool {
        self.host.as_ref().is_some_and(is_host_unsettled)
            || self.observer.as_ref().is_some_and(is_observer_unsettled)
            || !self.details.mtu_failures.is_empty()
    }
}

fn is_host_unsettled(host: &HostView) -> bool {
    // A host without an overall state has never reported on its storage, so its unknown verdict is normal.
    let has_storage_problem =
        host.storage.verdict != StorageState::Reachable && host.state().is_some();
    let has_gateway_problem = host
        .gateways
        .iter()
        .any(|gateway| gateway.stale || !gateway.answers);
    let has_libvirt_problem = host
        .hypervisor
        .as_ref()
        .is_some_and(|hypervisor| hypervisor.stale)
        || host.instances.as_ref().is_some_and(are_instances_unsettled);
    let has_agent_problem = !host.failures.is_empty() || host.paths.iter().any(|path| !path.fresh);
    let has_connectivity_problem = has_storage_problem || has_gateway_problem;
    has_connectivity_problem || has_libvirt_problem || has_agent_problem
}

/// Whether the instance list is stale or incomplete, or an instance has a fault.
fn are_instances_unsettled(instances: &InstancesView) -> bool {
    let is_incomplete = instances
        .round
        .as_ref()
        .is_some_and(|round| round.missing_readings > 0);
    instances.stale || is_incomplete || !instances.troubled.is_empty()
}

fn is_observer_unsettled(observer: &ObserverView) -> bool {
    observer.stale || !observer.failures.is_empty() || observer.paths.iter().any(|path| !path.fresh)
}
