//! The decider's calls to Nova, and to Placement, Glance, Neutron, Cinder and Barbican where an evacuation needs them.

mod compute;
mod fleet;
mod marks;
mod placement;
mod records;
mod rights;

pub use self::compute::Nova;
