//! Converts between `Authentication` and `Proof`.
//!
//! Pure: no I/O and no clock.

use super::reading::{Authentication, Proof};

/// The key number that stands for a release 0.1 agent in [`Proof::HostKey`]. No real key is issued with this number.
const LEGACY_KEY: u32 = 0;

impl From<Proof> for Authentication {
    fn from(proof: Proof) -> Self {
        match proof {
            Proof::SharedSecret => Authentication::SharedSecret,
            Proof::HostKey(LEGACY_KEY) => Authentication::Legacy,
            Proof::HostKey(number) => Authentication::HostKey(number),
        }
    }
}

impl From<Authentication> for Proof {
    fn from(authentication: Authentication) -> Self {
        match authentication {
            Authentication::SharedSecret => Proof::SharedSecret,
            Authentication::Legacy => Proof::HostKey(LEGACY_KEY),
            Authentication::HostKey(number) => Proof::HostKey(number),
        }
    }
}
