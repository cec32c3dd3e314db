//! The decider around its core: the daemon, its journal, OpenStack, notifications, coverage and whole failovers.

mod brokers;
pub(crate) mod coverage;
pub(crate) mod decide;
mod failover;
pub(crate) mod journal;
mod notify;
pub(crate) mod openstack;
