//! Failovers with faults that `tests/cloud` cannot cause, on a real Nova with a fake hypervisor.

pub(crate) mod hardware;
mod long;
pub(crate) mod region;
