//! Defines and parses the types of option values.

pub(crate) mod command;
pub(crate) mod connection;
pub(crate) mod container_mount;
pub(crate) mod decider;
pub(crate) mod dns_name;
pub(crate) mod quorum;
pub(crate) mod storage_entries;
pub(crate) mod transport;
pub(crate) mod value;
