//! The catalogue of findings.
//!
//! Pure: no I/O and no clock.

mod controller;
mod node;
mod shared;
