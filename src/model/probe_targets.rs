//! Defines the file through which a collector passes the hosts' reported addresses to the agent that probes those
//! hosts.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The contents of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeTargets {
    pub version: u32,
    /// Each host's addresses as `ADDRESS/PREFIX`.
    pub hosts: BTreeMap<String, Vec<String>>,
}

impl ProbeTargets {
    /// The file's name in `state_path`.
    pub const FILE: &str = "probe_targets.json";
    /// The file format version. It changes only when older agents would misread the file.
    pub const VERSION: u32 = 1;
}
