//! The types that cross the boundary of the core, and small helpers. Nothing here decides.

pub(super) mod actions;
pub(super) mod audit;
pub(super) mod bmc_log;
pub(super) mod boot_risk;
pub(super) mod causes;
pub(super) mod ceph_identity;
pub(super) mod cloud;
pub(super) mod codes;
pub(super) mod commands;
pub(super) mod connections;
pub(super) mod explanation;
pub(super) mod facts;
pub(super) mod names;
pub(super) mod nova_states;
pub(super) mod policy;
pub(super) mod preflight;
pub(super) mod queue;
pub(super) mod records;
pub(super) mod sorted;
pub(super) mod states;
pub(super) mod timer;
mod transitions;
pub(crate) mod waits;
