//! Computes what the write path stores: validation, deduplication, state updates and downsampling.
//!
//! Pure: no I/O and no clock.

pub(super) mod batch;
pub(super) mod bisect;
pub(super) mod downsampling;
pub(super) mod first_samples;
pub(super) mod identity;
pub(super) mod instance_lists;
pub(super) mod instance_rounds;
pub(super) mod listening;
pub(super) mod ownership;
pub(super) mod probed_host;
pub(super) mod quarantine_row;
pub(super) mod rounds;
pub(super) mod rows;
pub(super) mod seq_set;
pub(super) mod silence;
pub(super) mod steady;
pub(super) mod value_run;
