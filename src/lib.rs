//! Compute-node high-availability health monitor for OpenStack/KVM clouds.
//!
//! Data flows one way, and imports go only down these tiers (`ARCHITECTURE.md` draws them):
//!
//! | tier | modules |
//! |---|---|
//! | 0 | [`model`] |
//! | 1 | [`clock`], [`log`], [`metrics`], [`config`], [`wire`], [`pipeline`], [`query`], [`status`], `decider` |
//! | 2 | [`broker`], `openstack`, `fence` |
//! | 3 | [`pollsters`], [`publisher`], [`receiver`], [`storage`], `notify` |
//! | 4 | [`web`] |
//! | 5 | [`program`] |
//! | 6 | [`agent`], [`collector`], `decide` |
//! | 7 | [`commands`], [`dashboard`], [`doctor`] |
//! | 8 | [`standalone`], `demo` |
//!
//! The modules without a link are public only for the programs, tests and benchmarks. They are not a stable interface.

// A program of one feature leaves out modules, and then some things have no use. What has none at all is found by
// building everything.
#![cfg_attr(
    not(all(feature = "agent", feature = "collector", feature = "decider")),
    allow(dead_code, unused_imports, unused_mut)
)]

pub mod model;

pub mod clock;
pub mod config;
#[cfg(feature = "decider")]
#[doc(hidden)]
pub mod decider;
pub mod log;
pub mod metrics;
#[cfg(feature = "publisher")]
pub mod pipeline;
#[cfg(feature = "storage")]
pub mod query;
pub mod status;
pub mod wire;

#[cfg(feature = "broker")]
pub mod broker;
#[cfg(feature = "decider")]
#[doc(hidden)]
pub mod fence;
#[cfg(feature = "openstack")]
#[doc(hidden)]
pub mod openstack;

#[cfg(feature = "decider")]
#[doc(hidden)]
pub mod notify;
#[cfg(feature = "agent")]
pub mod pollsters;
#[cfg(feature = "publisher")]
pub mod publisher;
#[cfg(feature = "collector")]
pub mod receiver;
#[cfg(feature = "storage")]
pub mod storage;

pub mod program;
pub mod web;

#[cfg(feature = "agent")]
pub mod agent;
#[cfg(feature = "collector")]
pub mod collector;
#[cfg(feature = "decider")]
#[doc(hidden)]
pub mod decide;

#[cfg(feature = "decider")]
pub mod commands;
#[cfg(feature = "decider")]
pub mod dashboard;
#[cfg(any(feature = "agent", feature = "decider"))]
pub mod doctor;

#[cfg(all(feature = "agent", feature = "collector", feature = "decider"))]
#[doc(hidden)]
pub mod demo;
#[cfg(all(feature = "agent", feature = "collector", feature = "decider"))]
pub mod standalone;
