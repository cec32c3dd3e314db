//! Builds the fleet status, problems and events shown by the CLI, the dashboard and the API.
//!
//! The rows of the current state are combined into one [`FleetView`]. The SQL view `ha_present` decides whether a
//! reading is still valid. An invalid reading gives the verdict `unknown` with a reason, never `lost`.
//!
//! Pure: no I/O and no clock.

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
pub(crate) mod i18n;
pub(crate) mod identity;
mod instance_index;
mod instances;
mod legacy_liveness;
mod nova;
pub(crate) mod open_incidents;
pub(crate) mod printer;
pub(crate) mod probes;
mod problem;
mod problem_groups;
mod problems;
pub mod quarantine;
#[cfg(feature = "storage")]
#[doc(hidden)]
pub mod query;
mod rows;
mod selection;
mod summary;
pub(crate) mod table;
mod view;

pub use self::host_state::HostState;
pub use self::problem::{Problem, ProblemKind};
pub use compat::{Incident, Verdict, incidents, problem_groups, render_problems, render_table};
pub use event::{Event, EventKind};
pub use events::{events, render_events, stretch};
pub use fleet::{renewed, view};
pub use printer::TableOptions;
pub use problem_groups::ProblemGroup;
pub use view::*;

pub(crate) use codes::CodedProblem;
#[cfg(test)]
pub(crate) use codes::ProblemCode;
pub(crate) use details::{FleetJson, FleetStatus, HostDetails};
pub(crate) use event_details::{DetailedEvent, with_details};
pub(crate) use events::{events_in, time_range};
pub(crate) use instance_index::InstanceIndex;
pub(crate) use problem_groups::{CodedGroup, problem_groups_in};
pub(crate) use problems::problems as problems_in;
pub(crate) use rows::gateway_status;
pub(crate) use selection::Selection;
pub(crate) use summary::{Contested, FleetSummary};

pub use crate::model::{Place, UnknownReason};

#[cfg(test)]
mod codes_tests;
#[cfg(test)]
mod tests;
