//! The write path: stores batches of readings, collector heartbeats and Nova notifications.
//!
//! `writer` owns the connection and opens a `transaction` for each batch. The transaction loads the
//! rows it needs, has `db::plan` compute the changes, and writes them through `history`,
//! `state` and `quarantine`.

mod cache;
pub(super) mod cross_check;
pub(super) mod export_lease;
mod future_times;
pub(super) mod heartbeat;
pub(super) mod history;
mod instance_lists;
mod lost_storage;
mod notifications;
mod ownership;
#[cfg(test)]
mod ownership_tests;
mod postdated;
mod quarantine;
#[cfg(test)]
mod repeated_frames_tests;
pub(super) mod report;
mod silence;
pub(super) mod state;
mod state_lookup;
mod state_rows;
pub(super) mod steady;
mod steady_rows;
#[cfg(test)]
mod steady_tests;
mod superseded;
pub(super) mod transaction;
pub(super) mod writer;
