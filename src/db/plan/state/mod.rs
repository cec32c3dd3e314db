//! Computes how a reading changes the current state.
//!
//! Pure: no I/O and no clock.

pub(crate) mod identity;
pub(crate) mod instance_rounds;
pub(crate) mod probed_host;
