//! Implements the decider's calls to Nova, and the calls to Placement, Glance, Neutron, Cinder and Barbican that an
//! evacuation requires.

mod aggregates;
mod compute;
mod failure;
mod fleet;
mod leftovers;
mod marks;
mod placement;
mod queued;
mod records;
mod rights;

pub use self::aggregates::Aggregate;
pub use self::compute::Nova;
