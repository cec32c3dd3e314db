//! Combines the rows of the current state into the view of each host and of the whole fleet.

pub(crate) mod affected;
mod ageing;
mod agent;
pub(crate) mod assembly;
mod claims;
pub(crate) mod collectors;
pub(crate) mod details;
mod external;
mod host;
pub(crate) mod host_state;
pub mod identity;
pub(crate) mod instance_index;
mod instances;
pub mod probes;
pub(crate) mod rows;
pub(crate) mod selection;
pub(crate) mod snapshot;
pub(crate) mod summary;
pub(crate) mod view;
