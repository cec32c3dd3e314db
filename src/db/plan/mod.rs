//! Computes what the write path stores. `docs/development/write-path.md` lists the routes that a reading can take.
//!
//! Every batch is validated by `rows`, and ordered by `batch`, `seq_set` and `value_run`. `liveness` concerns the
//! collector's heartbeat. Each other module is one route.
//!
//! Pure: no I/O and no clock.

pub(crate) mod batch;
pub(crate) mod history;
pub(crate) mod liveness;
pub(crate) mod ownership;
pub(crate) mod quarantine;
pub(crate) mod quiet;
pub(crate) mod rows;
pub(crate) mod seq_set;
pub(crate) mod state;
pub(crate) mod value_run;
