//! What needs neither a server nor root: files, texts, bytes, documents. These run first.
// A test's helpers may fail as the test itself may.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code)] // each of the three test programs uses its own part of it
#[path = "../ceilometer/mod.rs"]
mod ceilometer;
#[path = "../targets/mod.rs"]
mod targets;

mod config;
mod config_oslo;
mod config_sources;
mod config_transport;
mod config_typos;
mod config_variants;
mod coverage;
mod decider;
mod docs;
mod fuzz;
mod house;
mod migrate;
mod ordinary_input;
mod packaging;
mod pipeline;
mod released_api;
mod spool;
mod status;
mod wire_body;
mod wire_ceilometer;
mod wire_docs;
mod wire_frame;
mod wire_golden;
