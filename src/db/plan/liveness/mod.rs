//! Computes when a collector was listening, and which hosts were silent meanwhile.
//!
//! Pure: no I/O and no clock.

pub(crate) mod listening;
pub(crate) mod silence;
