//! Selects the readings that become samples.
//!
//! Pure: no I/O and no clock.

pub(crate) mod downsampling;
pub(crate) mod first_samples;
