//! Defines the top level of the JSON of `compute-ha status` and the API. Field names are a stable interface.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::UtcTime;
use serde::Serialize;

use super::details::HostDetails;
use super::view::{CollectorView, HostView, ObserverView, PlacedInstanceView};
use crate::problems::problem::Problem;

/// A snapshot of all monitored hosts.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
#[schema(as = FleetStatus)]
pub struct FleetView {
    /// Snapshot time by the database clock (ISO 8601, UTC, no zone suffix).
    #[serde(serialize_with = "ha_model::as_text")]
    #[schema(value_type = String)]
    pub now: UtcTime,
    /// Current problems, most urgent first, then newest first.
    pub problems: Vec<Problem>,
    /// All hosts that have reported or are probed externally, sorted by severity, then by name.
    pub hosts: Vec<HostView>,
    /// Nodes that run external probes, sorted like `hosts`. An observer that also monitors itself appears in `hosts`
    /// too.
    pub observers: Vec<ObserverView>,
    /// All known instances, sorted by UUID and host. A migrated instance has an entry for each host.
    pub instances: Vec<PlacedInstanceView>,
    /// Collectors, sorted by name.
    pub collectors: Vec<CollectorView>,
    /// Liveness, maintenance and identity of each host that runs an agent, by name.
    pub host_details: BTreeMap<String, HostDetails>,
    /// What the caller knows to be wrong besides `problems`, such as a pause. A table begins with these.
    #[serde(skip)]
    pub warnings: Vec<String>,
}
