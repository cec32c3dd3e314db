//! Real parts: whole programs, networks, databases, a message broker, a hypervisor. Each file says which.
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
#[path = "../support/mod.rs"]
mod support;

mod agent;
mod broker;
mod collector;
mod coverage;
mod daemons;
mod decide;
mod failover;
mod fence;
mod journal;
mod libvirt;
mod network;
mod notify;
mod openstack;
mod operator;
mod storage;
mod upgrade;
