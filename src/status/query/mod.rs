//! Columns and output formats for the results of history queries, as the `ceilometer` client has them.
//!
//! Pure: no I/O and no clock.

mod columns;
mod render;

pub use columns::{Column, METERS, RESOURCES, SAMPLES, STATISTICS};
pub use render::{Answer, Format};
