//! Implements the decider's calls to Nova, and the calls to Placement, Glance, Neutron, Cinder and Barbican that an
//! evacuation requires.

mod aggregates;
mod allocations;
mod compute;
mod connections;
mod consumer;
mod direct;
mod failure;
mod fleet;
mod leftovers;
mod listing;
mod lost_requests;
mod marks;
mod masakari;
mod placement;
mod ports;
mod projects;
mod queued;
mod rebuilds;
mod records;
#[cfg(test)]
mod repair_tests;
mod resizes;
mod rights;
mod volumes;

pub use self::aggregates::Aggregate;
pub use self::compute::Nova;
pub use self::masakari::SERVICE_TYPE as MASAKARI_SERVICE_TYPE;
