//! Compute-node high availability for OpenStack/KVM clouds. `ARCHITECTURE.md` has a map of the modules.
//!
//! The library exists to support the four programs in `src/bin`. The items shown in this documentation are the API of
//! earlier releases, which remains supported. The hidden modules are public only for the programs, tests and
//! benchmarks, and are not a stable interface.

// A build with only some features leaves shared code unused, so these lints are allowed there. The build with all
// features still detects dead code.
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
