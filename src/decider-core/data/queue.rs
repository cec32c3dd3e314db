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

/// Whether the host's queue may hold a request for an instance that has left.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Queued {
    /// The instance's action history has not been read. Release 0.7 stored a queued stop as `idle_stop`.
    #[serde(alias = "idle_stop")]
    Unknown,
    /// The history shows no request, or a purge has removed it.
    Nothing,
    /// A request, with its name in the action history.
    Request(String),
}

/// The result of looking for one host's queue on all brokers.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueSearch {
    /// This broker has the queue, and nova-compute consumes from it.
    Found(String),
    /// Every broker has answered, and none has the queue.
    Missing,
    /// Why the account cannot be used, although its broker answers.
    Denied(String),
    /// Why the search is inconclusive.
    Failed(String),
}
