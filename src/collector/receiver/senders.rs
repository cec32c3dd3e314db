//! Identifies a message's sender for fair queueing. The sender is the host if the message was authenticated with that
//! host's key, and otherwise the source address.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;

use ha_model::{Proof, Received};

use super::fair_queue::Sender;

/// Hashes sender identities with a random key, so that an attacker can't predict collisions.
#[derive(Debug, Default)]
pub(super) struct Senders(RandomState);

impl Senders {
    /// Returns the sender whose sub-queue a message goes to. With the shared secret any host can claim any name, so
    /// such messages are attributed to their source address. Messages from RabbitMQ have no source address and are
    /// attributed to their reporter.
    pub(super) fn of(&self, message: &Received, from: Option<IpAddr>) -> Sender {
        let reporter = message.identity.as_ref().map(|identity| &identity.reporter);
        self.of_reporter(reporter.map(String::as_str), message.evidence.proof, from)
    }

    pub(super) fn of_reporter(
        &self,
        reporter: Option<&str>,
        proof: Proof,
        from: Option<IpAddr>,
    ) -> Sender {
        match (proof, from) {
            (Proof::SharedSecret, Some(from)) => self.of_address(from),
            (Proof::HostKey(_), _) | (_, None) => self.0.hash_one(reporter),
        }
    }

    /// A hash of a host's name.
    pub(super) fn host(&self, reporter: &str) -> u64 {
        self.0.hash_one(reporter)
    }

    /// The sender of an unverified datagram. IPv6 addresses are grouped by /64 prefix, because a single interface can
    /// use every address in such a prefix.
    pub(super) fn of_address(&self, from: IpAddr) -> Sender {
        match from.to_canonical() {
            IpAddr::V4(address) => self.0.hash_one(address),
            IpAddr::V6(address) => self.0.hash_one(address.to_bits() >> 64),
        }
    }
}
