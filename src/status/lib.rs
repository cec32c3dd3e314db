//! Builds the fleet status, problems and events shown by the CLI, the dashboard and the API.
//!
//! It may not query the database, or decide by itself whether a reading is valid.
//!
//! The rows of the current state are combined into one [`FleetView`]. The SQL view `ha_present` decides whether a
//! reading is still valid. An invalid reading gives the verdict `unknown` with a reason, never `lost`.
//!
//! Pure: no I/O and no clock.
#![forbid(unsafe_code)]

mod affected;
mod ageing;
mod agent;
mod claims;
mod codes;
mod collectors;
mod compat;
mod details;
mod event;
mod event_details;
mod events;
mod external;
mod fleet;
mod host;
mod host_state;
pub mod i18n;
pub mod identity;
mod instance_index;
mod instances;
mod legacy_liveness;
mod nova;
pub mod open_incidents;
pub mod probes;
mod problem;
mod problem_groups;
mod problems;
pub mod quarantine;
pub mod query;
mod rows;
mod selection;
mod summary;
pub mod table;
mod view;

pub use codes::{CodedProblem, ProblemCode};
pub use compat::{Incident, Verdict, incidents, problem_groups, render_problems, render_table};
pub use details::{FleetJson, FleetStatus, HostDetails};
pub use event::{Event, EventKind};
pub use event_details::{DetailedEvent, with_details};
pub use events::{EventRangeError, events, events_in, render_events, stretch, time_range};
pub use fleet::{renewed, view};
pub use ha_model::{Place, UnknownReason};
pub use ha_support::printer::TableOptions;
pub use instance_index::InstanceIndex;
pub use problem_groups::{CodedGroup, ProblemGroup, problem_groups_in};
pub use problems::problems as problems_in;
pub use rows::gateway_status;
pub use selection::Selection;
pub use summary::{Contested, FleetSummary};
pub use view::*;

pub use self::host_state::HostState;
pub use self::problem::{Problem, ProblemKind};

#[cfg(test)]
mod codes_tests;
#[cfg(test)]
mod tests;
