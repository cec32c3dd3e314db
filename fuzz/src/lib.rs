//! Exports the fuzz target implementations, which the main test suite also runs.

#[path = "../../tests/targets/mod.rs"]
pub mod targets;
