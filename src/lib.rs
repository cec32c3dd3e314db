//! Compute-node high availability for OpenStack/KVM clouds. `ARCHITECTURE.md` has a map of the crates.
//!
//! This package holds the four programs in `src/bin`. It may not implement a component: those are the crates below
//! `src`.
#![forbid(unsafe_code)]

#[cfg(all(feature = "agent", feature = "collector", feature = "decider"))]
pub mod standalone;
