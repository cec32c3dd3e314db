//! Stores the decider's lease, journal, incidents and operator commands.
//!
//! Every transaction of the leader also updates the lease row, and succeeds only if the leader still holds the lease. A
//! takeover updates the same row. If the two transactions race, a row lock or Galera's certification lets only one of
//! them commit.
//!
//! | module | purpose |
//! |---|---|
//! | `handle` | [`Journal`], its connections and transactions |
//! | `takeover` | when a lease may be taken, as pure functions |
//! | `lease` | acquiring, renewing and releasing the lease |
//! | `deciders` | the list of running deciders |
//! | `commit` | loading the state and committing a step |
//! | `amendments` | which records a commit writes whole, as pure functions |
//! | `records` | the rows of records and their amendments |
//! | `upgrade` | parsing records, including those of earlier releases |
//! | `queue` | operator commands and their answers |
//! | `published` | further data that the leader publishes |
//! | `history` | reads of incidents, entries and assessments |
//! | `outages` | the guests' outages |
//! | `prune` | deletion of old entries |

mod actions;
mod amendments;
mod columns;
mod commit;
mod deciders;
mod error;
mod handle;
mod history;
mod lease;
mod outages;
mod projects;
mod prune;
mod published;
mod queue;
mod records;
mod takeover;
mod upgrade;

pub use self::deciders::{DeciderStatus, RunningDecider};
pub use self::error::JournalError;
pub use self::handle::Journal;
pub use self::history::{Entry, IncidentFilter};
pub use self::lease::{LEASE_DURATION, Tenure};
pub use self::outages::OutageFilter;
pub use self::projects::ProjectNames;
pub use self::queue::{COMMAND_TIMEOUT, Ticket};
