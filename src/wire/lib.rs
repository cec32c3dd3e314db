//! Encodes, signs, decodes and verifies metering messages.
//!
//! It may not open a socket or know the configuration.
//!
//! To send, [`encode`] signs a reading and [`pack`] fills datagrams; `frames` does both in the
//! compact format. To receive, [`receive`] parses a
//! datagram and [`receive_body`] a RabbitMQ message ([`envelope`]); [`nova`] parses Nova's notifications.
//!
//! [`Verifier`] checks Ceilometer's [`signature`], the per-host MAC ([`proof`], [`keys`]) and the
//! message's origin. [`msgpack`] and [`pytext`] are the underlying encodings.
//!
//! Pure: no I/O and no clock.
#![forbid(unsafe_code)]

pub mod envelope;
mod frame;
mod incoming;
mod json;
pub mod keys;
mod message;
pub mod msgpack;
pub mod nova;
mod origin;
pub mod proof;
pub mod pytext;
mod refusal;
pub mod signature;
mod verifier;

use ha_model::Value;
pub use message::{Datagram, Message, Signing, VERSION, accept, encode, pack, signed};
pub use refusal::Refusal;

pub use self::frame::{
    Frame, FrameContent, Measurement, PollPart, RepeatedFrame, frames, is_frame, with_measurements,
};
pub use self::incoming::{receive, receive_body};
pub use self::origin::Via;
pub use self::verifier::{KeyOwners, Verifier, VerifierRules};

/// Returns the value of a message's entry, if present.
pub fn entry<'m, K: AsRef<str>>(message: &'m [(K, Value)], name: &str) -> Option<&'m Value> {
    let (_, value) = message.iter().find(|(key, _)| key.as_ref() == name)?;
    Some(value)
}
