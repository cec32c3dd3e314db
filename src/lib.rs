//! Compute-node high availability for OpenStack/KVM clouds. `ARCHITECTURE.md` has a map of the crates.
//!
//! This package holds the four programs in `src/bin`, and the API of earlier releases, which remains supported. It may
//! not implement a component: those are the crates below `src`, whose own interfaces are not stable.
#![forbid(unsafe_code)]
#![warn(missing_docs)]
#![warn(clippy::from_iter_instead_of_collect)]

mod compat;
#[cfg(all(feature = "agent", feature = "collector", feature = "decider"))]
pub mod standalone;

pub use crate::compat::*;
