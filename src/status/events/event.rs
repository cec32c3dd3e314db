//! Defines the events listed by `compute-ha events` and the API.
//!
//! Pure: no I/O and no clock.

use ha_model::UtcTime;
use serde::Serialize;

use crate::fleet::affected::DependentInstance;

/// Events are merged only if their start times differ by at most this many seconds, and so do their end times.
pub(crate) const MERGE_WINDOW_SECONDS: f64 = 10.0;

/// The kind of an event, most severe first. The JSON names are stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// No readings arrived from any host: the collector or its network was unavailable.
    CollectorAway,
    /// A host lost its storage connectivity.
    StorageLost,
    /// No readings arrived from a host. History does not record whether the host or its collector was at fault.
    HostUnheard,
    /// The decider fenced a host.
    HostFenced,
    /// Guests that should have worked were down.
    GuestsDown,
    /// libvirt did not respond.
    HypervisorSilent,
    /// A host lost one gateway but still reached its storage.
    GatewayLost,
    /// An instance changed its state.
    InstanceChanged,
    /// Nova reported an instance operation or a change to a compute service.
    Notification,
    /// An operator changed something, such as a pause or a maintenance.
    OperatorAction,
    /// Not an event, but a notice that the range has too many, so that some before this time are missing.
    Omitted,
}

impl EventKind {
    /// The kinds that a filter can select.
    pub const ALL: [EventKind; 10] = [
        EventKind::CollectorAway,
        EventKind::StorageLost,
        EventKind::HostUnheard,
        EventKind::HostFenced,
        EventKind::GuestsDown,
        EventKind::HypervisorSilent,
        EventKind::GatewayLost,
        EventKind::InstanceChanged,
        EventKind::Notification,
        EventKind::OperatorAction,
    ];
}

/// A past or ongoing event.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
#[schema(as = DetailedEvent)]
pub struct Event {
    /// Start time by the database clock, or Nova's clock for a notification (ISO 8601, UTC, no zone suffix). An event
    /// that started over a week before the requested range is clipped to the start of the range.
    #[serde(serialize_with = "ha_model::as_text")]
    #[schema(value_type = String)]
    pub at: UtcTime,
    /// End time; null for ongoing and instantaneous events. Equal to `at` if the end is unknown because the host or
    /// gateway was removed.
    #[serde(serialize_with = "ha_model::as_text")]
    #[schema(value_type = Option<String>)]
    pub until: Option<UtcTime>,
    /// The kind of event.
    pub kind: EventKind,
    /// Names of the affected hosts.
    pub hosts: Vec<String>,
    /// The gateway, the new instance state, or Nova's event type.
    pub subject: Option<String>,
    /// Human-readable description. The wording may change.
    pub words: String,
    /// For `storage_lost`, the instances that depended on the lost storage, sorted by host and name. Otherwise empty.
    pub(crate) affected_instances: Vec<DependentInstance>,
}

impl Event {
    /// An event that has no subject. An empty `host` stands for the whole cloud.
    pub fn of_host(
        kind: EventKind,
        at: UtcTime,
        until: Option<UtcTime>,
        host: String,
        words: String,
    ) -> Event {
        Event {
            at,
            until,
            kind,
            hosts: Vec::from_iter((!host.is_empty()).then_some(host)),
            subject: None,
            words,
            affected_instances: Vec::new(),
        }
    }
}
