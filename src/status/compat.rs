//! Re-exports renamed items of `status` under the names that earlier releases used.
//!
//! Pure: no I/O and no clock.

pub use super::problem_groups::{ProblemGroup as Incident, problem_groups as incidents};
pub use super::view::StorageState as Verdict;
