//! Tests failovers with faults that `tests/cloud` cannot inject, using a real Nova with a fake hypervisor.

pub(crate) mod hardware;
mod long;
pub(crate) mod region;
