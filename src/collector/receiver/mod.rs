//! Receives, authenticates and decodes metering messages, and batches them for the database writer.
//!
//! Invalid input cannot stop a receiver, and a slow database never blocks the UDP socket.

pub mod amqp;
pub mod clocks;
pub mod delay;
mod fair_queue;
pub(crate) mod frontier;
pub mod health;
pub mod intake;
pub mod latest_state;
pub mod receipt;
mod refused;
pub(crate) mod repeat_queue;
mod senders;
pub mod ttl_map;
pub mod udp;
pub mod verdicts;
pub mod write_queue;

use std::time::Instant;

/// The earlier of two optional deadlines.
fn earliest(first: Option<Instant>, second: Option<Instant>) -> Option<Instant> {
    match (first, second) {
        (Some(first), Some(second)) => Some(first.min(second)),
        _ => first.or(second),
    }
}
