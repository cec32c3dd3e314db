//! The write path: stores batches of readings, collector heartbeats and Nova notifications.
//!
//! `writer` owns the connection and opens a `transaction` for each batch. The transaction loads the rows that it needs,
//! has `plan` compute the changes, and writes them through the module of each route. `docs/development/write-path.md`
//! lists the routes.

mod cache;
pub(crate) mod deduplication;
pub(crate) mod history;
pub(crate) mod liveness;
mod notifications;
mod ownership;
mod quarantine;
pub(crate) mod quiet;
#[cfg(test)]
mod repeated_frames_tests;
pub(crate) mod report;
pub(crate) mod state;
pub(crate) mod transaction;
pub(crate) mod writer;
