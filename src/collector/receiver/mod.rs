//! Receives, authenticates and decodes metering messages, and batches them for the database writer.
//!
//! Invalid input cannot stop a receiver, and a slow database never blocks the UDP socket.

pub mod amqp;
pub(crate) mod clocks;
pub(crate) mod delay;
mod fair_queue;
pub(crate) mod frontier;
pub mod health;
pub(crate) mod intake;
mod known_frames;
pub(crate) mod latest_state;
pub(crate) mod receipt;
mod refused;
pub(crate) mod repeat_queue;
mod senders;
pub(crate) mod ttl_map;
pub(crate) mod udp;
pub(crate) mod verdicts;
pub(crate) mod write_queue;

use std::time::Instant;

/// The earlier of two optional deadlines.
fn earliest(first: Option<Instant>, second: Option<Instant>) -> Option<Instant> {
    match (first, second) {
        (Some(first), Some(second)) => Some(first.min(second)),
        _ => first.or(second),
    }
}
