//! Defines the domain states, statistics and events received from libvirt.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::model::Value;

/// A domain's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DomainState {
    /// Its UUID.
    pub uuid: Uuid,
    /// The `virDomainState`.
    pub state: i64,
    /// The reason; what it means depends on the state.
    pub reason: i64,
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// To the domain with this UUID and this name in libvirt.
    Domain(Uuid, String, DomainEvent),
    /// To the connection: it is gone.
    Closed,
}

/// What happened to a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DomainEvent {
    /// A `virDomainEventType` with its detail.
    Lifecycle(i32, i32),
    /// Something that has no number, by its name, with a detail that may be empty.
    Named(&'static str, &'static str),
    /// Its metadata was edited, or a device was added or removed.
    MetadataChanged,
}

impl DomainEvent {
    /// It stopped here and runs elsewhere from now on (`VIR_DOMAIN_EVENT_STOPPED_MIGRATED`).
    pub const MIGRATED_AWAY: DomainEvent = DomainEvent::Lifecycle(5, 3);
}

/// Statistics of one domain by their names in `virConnectGetAllDomainStats`.
#[derive(Debug, Default, PartialEq)]
pub struct Counters(pub BTreeMap<String, Value>);

impl Counters {
    /// A whole number.
    pub fn number(&self, name: &str) -> Option<i64> {
        match self.0.get(name)? {
            Value::Int(number) => i64::try_from(*number).ok(),
            _ => None,
        }
    }

    /// A text.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }
}
