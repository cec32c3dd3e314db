//! Defines the domain states, statistics and events received from libvirt.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::Value;
use uuid::Uuid;

/// A domain's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DomainState {
    /// The domain UUID.
    pub uuid: Uuid,
    /// The `virDomainState`.
    pub state: i64,
    /// The reason code, whose meaning depends on the state.
    pub reason: i64,
}

/// An event from libvirt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// An event for the domain with this UUID and libvirt name.
    Domain(Uuid, String, DomainEvent),
    /// The connection was closed.
    Closed,
}

/// An event that concerns one domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DomainEvent {
    /// A `virDomainEventType` with its detail.
    Lifecycle(i32, i32),
    /// A non-lifecycle event, as its name and a possibly empty detail.
    Named(&'static str, &'static str),
    /// The domain's metadata was edited, or a device was added or removed.
    MetadataChanged,
}

impl DomainEvent {
    /// The domain stopped because it migrated to another host (`VIR_DOMAIN_EVENT_STOPPED_MIGRATED`).
    pub(crate) const MIGRATED_AWAY: DomainEvent = DomainEvent::Lifecycle(5, 3);
}

/// Statistics of one domain by their names in `virConnectGetAllDomainStats`.
#[derive(Debug, Default, PartialEq)]
pub struct Counters(pub BTreeMap<String, Value>);

impl Counters {
    /// Returns the integer statistic with this name.
    pub fn number(&self, name: &str) -> Option<i64> {
        match self.0.get(name)? {
            Value::Int(number) => i64::try_from(*number).ok(),
            _ => None,
        }
    }

    /// Returns the string statistic with this name.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }
}
