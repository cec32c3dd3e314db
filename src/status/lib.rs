//! Builds the fleet status, problems and events shown by the CLI, the dashboard and the API.
//!
//! It may not query the database, or decide by itself whether a reading is valid.
//!
//! The rows of the current state are combined into one [`FleetView`]. The SQL view `ha_present` decides whether a
//! reading is still valid. An invalid reading gives the verdict `unknown` with a reason, never `lost`.
//!
//! | Module | Job |
//! |-|-|
//! | `fleet` | the view of each host and of the whole fleet |
//! | `problems` | the problems in that view, with their codes and remedies |
//! | `events` | events from state changes and Nova's notifications |
//! | `text` | translations, and output for a terminal |
//! | `query` | the columns and formats of history queries |
//!
//! Pure: no I/O and no clock.
#![forbid(unsafe_code)]

mod events;
mod fleet;
mod problems;
pub mod query;
mod text;

pub use events::changes::{EventRangeError, events, render_events, time_range};
pub use events::details::{add_storage_details, hosts_that_lost_storage};
pub use events::event::{Event, EventKind};
pub use fleet::details::HostDetails;
pub use fleet::host_state::HostState;
pub use fleet::instance_index::{InstanceIndex, InstancePage, is_id_of};
pub use fleet::rows::gateway_status;
pub use fleet::selection::{Selection, instances_in};
pub use fleet::snapshot::FleetView;
pub use fleet::summary::{Contested, FleetSummary};
pub use fleet::view::*;
pub use fleet::{identity, probes};
pub use problems::codes::ProblemCode;
pub use problems::detection::problems as problems_in;
pub use problems::groups::{ProblemGroup, problem_groups};
pub use problems::kinds::ProblemKind;
pub use problems::open_incidents;
pub use problems::problem::Problem;
pub use text::{i18n, quarantine, table};

#[cfg(test)]
mod tests;
