//! Opens a datagram or an AMQP body in any format, and accepts or rejects each of its messages.
//!
//! Pure: no I/O and no clock.

use ha_model::{Received, Value};
use std::sync::Arc;

use super::frame::{Frame, is_frame};
use super::message::accept;
use super::{Refusal, Verifier, Via, envelope, msgpack};

/// Verifies and decodes a datagram in either format. In Ceilometer's format, an invalid message does not affect the
/// others.
pub fn receive(
    datagram: &[u8],
    verifier: &Verifier,
    via: Via<'_>,
) -> (Vec<Received>, Vec<Refusal>) {
    if is_frame(datagram) {
        return match Frame::open(datagram) {
            Ok(frame) => frame.receive(verifier, via),
            Err(refusal) => (Vec::new(), vec![refusal]),
        };
    }
    let messages = msgpack::messages(datagram);
    accept_each(messages.into_iter(), verifier, via)
}

/// Decodes an AMQP body and passes each message through [`accept`]. A body that cannot be opened counts as one
/// rejection.
pub fn receive_body(
    body: &[u8],
    verifier: &Verifier,
    via: Via<'_>,
) -> (Vec<Received>, Vec<Refusal>) {
    match envelope::open(body) {
        Ok(body) => accept_each(body.messages(), verifier, via),
        Err(refusal) => (Vec::new(), vec![refusal]),
    }
}

/// Verifies each decoded message. Returns the accepted messages, and the reason for each rejected one.
fn accept_each<K: AsRef<str>>(
    messages: impl Iterator<Item = Result<Vec<(K, Value)>, Refusal>>,
    verifier: &Verifier,
    via: Via<'_>,
) -> (Vec<Received>, Vec<Refusal>) {
    let mut received: Vec<Received> = Vec::with_capacity(messages.size_hint().0);
    let mut refusals = Vec::new();
    for message in messages {
        match message.and_then(|message| accept(message, verifier, via)) {
            Ok(mut message) => {
                // Neighbouring messages with equal metadata share one copy of it.
                if let Some(previous) = received.last()
                    && previous.metadata == message.metadata
                {
                    message.metadata = Arc::clone(&previous.metadata);
                }
                received.push(message);
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    (received, refusals)
}
