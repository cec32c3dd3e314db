//! Isolates and describes the messages that cannot be stored.
//!
//! Pure: no I/O and no clock.

pub(crate) mod bisect;
pub(crate) mod quarantine_row;
