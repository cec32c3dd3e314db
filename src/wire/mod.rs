//! Pure. The metering message on the wire: how a reading becomes a signed datagram, and how a
//! datagram from any sender becomes verified messages again.
//!
//! In the order of the data: [`encode`] signs a reading for one path, [`pack`] fills datagrams,
//! [`receive`] takes one apart, and [`receive_body`] what comes from a message broker ([`envelope`]). Nova's notifications come from
//! there as well ([`nova`]).
//! Below them: [`msgpack`] (bounded decoding), [`signature`] (what is signed, and the check of it) and
//! [`pytext`] (the text of a value, as Python prints it); [`Verifier`] says what is believed: by [`keys`] of hosts and
//! the [`proof`] that every reading of ours carries, and by the rules of `origin`.

pub mod envelope;
mod json;
pub mod keys;
mod legacy;
mod message;
pub mod msgpack;
pub mod nova;
mod origin;
pub mod proof;
pub mod pytext;
mod refusal;
pub mod signature;
mod verifier;

pub(crate) use self::legacy::LegacyHosts;
pub use self::origin::Via;
pub use self::verifier::{KeyOwners, Policy, Verifier};
pub use message::{
    Datagram, Message, Signing, VERSION, accept, encode, pack, receive, receive_body, signed,
};
pub use refusal::Refusal;

use crate::model::Value;

/// The value of a message's entry, if it is there.
pub fn entry<'m, K: AsRef<str>>(message: &'m [(K, Value)], name: &str) -> Option<&'m Value> {
    let found = message.iter().find(|(key, _)| key.as_ref() == name);
    found.map(|(_, value)| value)
}
