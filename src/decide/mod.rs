//! Runs the decider: reads evidence, calls the pure core, journals its decisions and executes them.
#[doc(hidden)]
pub use crate::storage::evidence::{Evidence, Pass, Topology};
