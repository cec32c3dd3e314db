//! Derives the part of the fleet status that depends on one agent's rows alone.
//!
//! An agent can have two roles: it monitors its own compute host, and it is an observer. Each result of its external
//! probes is an [`OutsideView`].
//!
//! Pure: no I/O and no clock.

use super::details::HostDetails;
use super::external::ExternalProbes;
use super::instances::placed_instances;
use super::rows::HostRows;
use super::view::{
    HostView, InstancesView, ObserverView, OutsideView, PathView, PlacedInstanceView, StorageState,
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
        let mut is_host = true;
        let mut observer = None;
        let mut probes = Vec::new();
        if let Some(external) = ExternalProbes::from_rows(rows) {
            // An agent counts as a compute host unless all that it does is probe other hosts.
            is_host = rows.monitors_own_host();
            probes = external.target_views();
            observer = Some(external.observer_view(is_host, &probes));
        }
        // Other agents report the probes of this host, so their results are added later.
        let probes_of_host = Vec::new();
        AgentStatus {
            host: is_host.then(|| rows.host_view(probes_of_host)),
            observer,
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
        self.host.as_ref().is_some_and(is_host_abnormal)
            || self.observer.as_ref().is_some_and(is_observer_abnormal)
            || !self.details.mtu_failures.is_empty()
    }
}

fn is_host_abnormal(host: &HostView) -> bool {
    // An unknown verdict is normal for a host that has never reported on its storage.
    let has_reported_storage = host.state().is_some();
    let has_storage_problem =
        has_reported_storage && host.storage.verdict != StorageState::Reachable;
    let has_gateway_problem = host
        .gateways
        .iter()
        .any(|gateway| gateway.stale || !gateway.answers);
    let is_libvirt_stale = host
        .hypervisor
        .as_ref()
        .is_some_and(|hypervisor| hypervisor.stale);
    let has_instance_problem = host.instances.as_ref().is_some_and(are_instances_abnormal);
    has_storage_problem
        || has_gateway_problem
        || is_libvirt_stale
        || has_instance_problem
        || !host.failures.is_empty()
        || has_stale_publisher(&host.paths)
}

/// Whether the instance list is stale or incomplete, or an instance has a fault.
fn are_instances_abnormal(instances: &InstancesView) -> bool {
    let is_incomplete = instances
        .round
        .as_ref()
        .is_some_and(|round| round.missing_readings > 0);
    instances.stale || is_incomplete || !instances.troubled.is_empty()
}

fn is_observer_abnormal(observer: &ObserverView) -> bool {
    observer.stale || !observer.failures.is_empty() || has_stale_publisher(&observer.paths)
}

/// Whether one of the routes by which an agent sends its readings has stopped delivering them.
fn has_stale_publisher(paths: &[PathView]) -> bool {
    paths.iter().any(|path| !path.fresh)
}
