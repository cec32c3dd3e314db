//! Defines readings: samples with the reporting host, its epoch and a sequence number.
//!
//! An agent sends a [`Reading`]. A collector verifies and decodes it into a [`Received`], which also records how far
//! the message can be trusted.
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Sample, Value, uuid};

/// Identifies a reading by its reporter and its position in that reporter's sequence.
///
/// Readings are ordered by (epoch, seq), never by a clock. An epoch is one run of an agent, within which sequence
/// numbers are unique.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    /// The *reporter*: the host whose agent took the reading. SQL, metrics and messages call it `observer`.
    #[serde(rename = "observer")]
    pub reporter: String,
    /// The agent run that produced the reading.
    pub epoch: u64,
    /// The sequence number within the epoch, starting at 1.
    pub seq: u64,
}

impl Identity {
    /// Returns the reading's message ID, a UUID (RFC 9562, version 8). The ID is the same on every delivery path.
    /// Compact frames omit it, and the receiver computes it.
    pub fn message_id(&self) -> String {
        let end_of_name = [0];
        let digest = Sha256::new_with_prefix(&self.reporter)
            .chain_update(end_of_name)
            .chain_update(self.epoch.to_be_bytes())
            .chain_update(self.seq.to_be_bytes())
            .finalize();
        // The digest has 32 bytes, so its first 16 always exist.
        let first_half = digest.first_chunk();
        let bits = first_half.map_or(0, |bytes| u128::from_be_bytes(*bytes));
        let version = 8;
        uuid(bits, version)
    }
}

/// An outgoing sample that has been numbered but not yet signed for a delivery path.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Reading {
    /// Reporter, epoch and sequence.
    pub identity: Identity,
    /// The message ID, unique across all senders.
    pub message_id: String,
    /// The measured sample.
    pub sample: Sample,
}

/// An incoming metering message, verified and decoded.
#[derive(Debug, Clone, PartialEq)]
pub struct Received {
    /// The reporter and sequence position. `None` for a plain Ceilometer sender, whose messages are unordered and never
    /// update current state.
    pub identity: Option<Identity>,
    /// The delivery path (publisher URL), as named by the sender.
    pub path: Option<String>,
    /// How the message was authenticated, and whether it is current.
    pub evidence: Evidence,
    /// The arrival time by this machine's clock, minus any known queueing delay. A datagram arrives when the kernel
    /// receives it, and a broker message when it is consumed. `None` means now.
    pub arrived_at: Option<super::UtcTime>,
    /// The message ID.
    pub message_id: String,
    /// The message's signature, as stored in the `sample` table.
    pub signature: String,
    /// Ceilometer's `source`, such as `openstack`.
    pub source: String,
    /// The meter's name, type and unit as sent. The type and unit may be null or invalid.
    pub meter: ReceivedMeter,
    /// The volume. A sender may use null or anything that Python's `float()` accepts.
    pub volume: Option<f64>,
    /// The resource ID.
    pub resource_id: String,
    /// The user ID of the resource's owner.
    pub user_id: Option<String>,
    /// The project ID of the resource's owner.
    pub project_id: Option<String>,
    /// The sample's time by the sender's clock, or `None` if it was null.
    pub timestamp: Option<super::UtcTime>,
    /// The resource's metadata. It is normally a map, kept in the order sent, but the original Ceilometer also stored
    /// null, text and lists. Messages that arrive together usually have identical metadata and share one allocation.
    pub metadata: Arc<Value>,
}

/// The trustworthiness of a message. Only live, sufficiently authenticated messages update current state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
pub struct Evidence {
    /// How the message was authenticated.
    #[serde(flatten)]
    pub proof: Proof,
    /// Whether the message is current.
    pub standing: Standing,
}

/// The method by which a message was authenticated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(tag = "proof", content = "key", rename_all = "snake_case")]
pub enum Proof {
    /// The fleet-wide shared secret, so any host could have sent the message.
    #[default]
    SharedSecret,
    /// The host key with this number, which only the reporter and the collectors hold.
    HostKey(u32),
}

/// Whether a message is recent enough to update current state. Only `Live` ones are; the others go to history only.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// Delivered without delay.
    #[default]
    Live,
    /// Delayed in a queue or spool for an unknown time.
    Backlog,
    /// The timestamp is too far in the past.
    Ancient,
    /// The timestamp is too far in the future.
    Future,
}

/// A meter's name, type and unit as sent, without validation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReceivedMeter {
    /// `counter_name`.
    pub name: String,
    /// `counter_type`.
    pub kind: Option<String>,
    /// `counter_unit`.
    pub unit: Option<String>,
}
