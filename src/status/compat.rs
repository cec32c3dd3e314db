//! The released names of `status` that the code has replaced.
//!
//! Pure: no I/O and no clock.

pub use super::problem_groups::{ProblemGroup as Incident, problem_groups as incidents};
pub use super::view::StorageState as Verdict;
