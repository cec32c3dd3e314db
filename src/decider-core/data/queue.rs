//! Defines what is known about a host's message queue. The database holds these types as JSON.

use serde::{Deserialize, Serialize};

use ha_model::UtcTime;

/// An instance's evacuation from a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Departure {
    /// The ID of its latest evacuation from the host.
    pub migration: u64,
    /// When that evacuation was requested, by Nova's clock. No later request for the instance goes to the host.
    pub requested_at: Option<UtcTime>,
    pub queued: Queued,
}

/// Whether the host's queue may hold a request that would harm an instance that has left.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Queued {
    /// The instance's action history has not been read.
    Unknown,
    Nothing,
    /// A stop, which harms no disk. If the instance runs again by then, it has to be started once more.
    #[serde(rename = "idle_stop")]
    Stop,
    /// A harmful request, with its name in the action history.
    Request(String),
}
