//! Identifies a message's sender for fair queueing: the host if it used its own key, otherwise the source address.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;

use super::fair_queue::Sender;
use crate::model::{Proof, Received};

/// Knows senders by a hash that nobody outside can foresee.
#[derive(Debug, Default)]
pub(super) struct Senders(RandomState);

impl Senders {
    /// Whose line a message waits in. By the fleet's secret a host may speak for every other, so what it says then is its
    /// address's; where nobody knows one, as behind a broker, it is the observer's.
    pub(super) fn of(&self, message: &Received, from: Option<IpAddr>) -> Sender {
        let observer = message.identity.as_ref().map(|identity| &identity.observer);
        self.of_observer(observer.map(String::as_str), message.evidence.proof, from)
    }

    pub(super) fn of_observer(
        &self,
        observer: Option<&str>,
        proof: Proof,
        from: Option<IpAddr>,
    ) -> Sender {
        match (proof, from) {
            (Proof::SharedSecret | Proof::LEGACY, Some(from)) => self.of_address(from),
            (Proof::HostKey(_), _) | (_, None) => self.0.hash_one(observer),
        }
    }

    /// A hash of a host's name.
    pub(super) fn host(&self, observer: &str) -> u64 {
        self.0.hash_one(observer)
    }

    /// The sender of a datagram that nobody has looked into. An interface has all addresses of IPv6 that begin alike.
    pub(super) fn of_address(&self, from: IpAddr) -> Sender {
        match from.to_canonical() {
            IpAddr::V4(address) => self.0.hash_one(address),
            IpAddr::V6(address) => self.0.hash_one(address.to_bits() >> 64),
        }
    }
}
