//! System tests with real components: whole programs, networks, databases, a message broker and a hypervisor.
//! The modules `quick`, `slow` and `long` choose the target that runs a test; see `tests/README.md`.
// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code)] // each program that includes this module uses only part of it
#[path = "../ceilometer/mod.rs"]
mod ceilometer;
#[path = "../support/mod.rs"]
mod support;

mod agent;
mod broker;
mod collector;
mod daemons;
mod decider;
mod fence;
mod libvirt;
mod network;
mod operator;
mod playbook;
mod storage;
mod upgrade;
