//! Decides whether a host has failed, and whether it may be fenced.

pub(super) mod assessment;
pub(super) mod blocklist;
pub(super) mod brokers;
pub(super) mod case;
pub(super) mod census;
pub(super) mod ceph_witness;
pub(super) mod context;
pub(super) mod crash_proof;
pub(super) mod gates;
pub(super) mod grace;
pub(super) mod identity;
pub(super) mod peers;
pub(super) mod verdict;
pub(super) mod verification;
mod witnesses;
