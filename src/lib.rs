//! Compute-node high availability for OpenStack/KVM clouds. `ARCHITECTURE.md` has a map of the modules.
//!
//! The library exists for the four programs in `src/bin`. What this documentation shows is the API of earlier
//! releases, which keeps working. The hidden modules are public only for the programs, tests and benchmarks, and are
//! not a stable interface.

// A build with one feature leaves some shared code unused. The build with all features finds real dead code.
#![cfg_attr(
    not(all(feature = "agent", feature = "collector", feature = "decider")),
    allow(dead_code, unused_imports, unused_mut)
)]

// Each module imports only from those above it.
pub mod model;

#[doc(hidden)]
pub mod support;

pub mod config;

#[doc(hidden)]
pub mod transport;

pub mod status;

#[cfg(feature = "storage")]
#[doc(hidden)]
pub mod db;

#[cfg(feature = "openstack")]
#[doc(hidden)]
pub mod openstack;

#[doc(hidden)]
pub mod app;

#[cfg(feature = "agent")]
pub mod agent;

#[cfg(feature = "collector")]
pub mod collector;

#[cfg(feature = "decider")]
#[doc(hidden)]
pub mod failover;

#[cfg(any(feature = "agent", feature = "decider"))]
#[doc(hidden)]
pub mod operator;

#[cfg(all(feature = "agent", feature = "collector", feature = "decider"))]
pub mod standalone;

mod compat;

pub use crate::compat::*;
