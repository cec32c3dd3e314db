//! Fuzz target for compact frames. Input without a valid MAC is rejected before it is decoded, so the target also tests
//! the input with a valid MAC appended.

use ha_model::{Secret, is_host_name};
use ha_wire::keys::{HostKey, KeyRing};
use ha_wire::{KeyOwners, Verifier, VerifierRules, Via};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

const KEY: [u8; 32] = [7; 32];

/// A frame header with the marker, the version, key number 1 and the reporter `node-1`.
const HEADER: &[u8] = b"\xc1\x01\x01\x33node-1";

/// Uses the input as the middle of a frame: everything after `HEADER` and before the MAC.
pub(super) fn frame(bytes: &[u8]) {
    let mut keys = KeyRing::default();
    keys.add(&HostKey::new("node-1", 1, KEY));
    let policy = VerifierRules {
        keys,
        ..VerifierRules::default()
    };
    let verifier = Verifier::with(Secret::new("a secret"), policy, &KeyOwners::default());
    let receive = |datagram: &[u8]| ha_wire::receive(datagram, &verifier, Via::Anywhere);

    let (forged, refusals) = receive(&[&HEADER[..2], bytes].concat());
    assert_eq!((forged.len(), refusals.len()), (0, 1));

    let mut datagram = [HEADER, bytes].concat();
    let mac = Hmac::<Sha256>::new_from_slice(&KEY).unwrap();
    let sum = mac.chain_update(&datagram).finalize().into_bytes();
    datagram.extend(&sum[..16]);
    let (readings, refusals) = receive(&datagram);
    assert!(readings.len() + refusals.len() <= 256);
    for reading in &readings {
        let identity = reading.identity.as_ref().unwrap();
        assert!(identity.reporter == "node-1" && is_host_name(&identity.reporter));
        assert!(identity.seq > 0 && reading.volume.is_some() && reading.timestamp.is_some());
        assert!(reading.metadata.as_map().is_some());
    }
    if !readings.is_empty() {
        let middle = datagram.len() / 2;
        datagram[middle] ^= 1;
        assert_eq!(receive(&datagram).0, []);
    }
}
