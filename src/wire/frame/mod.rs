//! Encodes and decodes compact frames: several readings of one agent under one MAC.
//!
//! ```text
//! 0xc1 | version | key number | observer | epoch | path | layout | measurements | MAC
//! ```
//!
//! A frame is self-contained, so a receiver needs no earlier one. It is small because each reading
//! lists only the fields that differ from the previous reading, and repeated texts are references.
//! The layout holds what stays the same from poll to poll, so a receiver can skip one that it knows.
//! `docs/reference/wire.md` specifies the format.
//!
//! Pure: no I/O and no clock.

mod decode;
mod encode;
mod input;
mod layout;
mod output;
mod repeated;
mod tags;

use hmac::Mac;

pub(crate) use self::decode::{Frame, Measurement};
pub use self::encode::frames;
#[cfg(feature = "decider")]
pub(crate) use self::encode::with_measurements;
pub(crate) use self::repeated::RepeatedFrame;
use super::Refusal;
use super::keys::HostKey;
use super::signature::HmacSha256;

/// The first byte. msgpack never uses it, so a frame is never taken for a Ceilometer message, and
/// its MAC is never valid for one.
const MARKER: u8 = 0xc1;

/// The second byte. Any change of the format, including its list of words, needs a new version.
const VERSION: u8 = 1;

/// The length of the MAC: HMAC-SHA256 truncated to 128 bits, as RFC 4868 does.
const MAC_BYTES: usize = 16;

/// The most readings in one frame. A longer frame is refused whole.
const READINGS_MAX: usize = 256;

/// The refusal of a frame that does not follow the format.
const MALFORMED: Refusal = Refusal::BadField("compact frame");

/// The bits of a reading's first byte in the layout. Each announces a field that differs from the previous reading.
mod field {
    pub(super) const METER: u8 = 1;
    pub(super) const RESOURCE: u8 = 1 << 1;
    pub(super) const OWNER: u8 = 1 << 2;
    pub(super) const METADATA: u8 = 1 << 3;
    /// The message ID is not the one that follows from the reading's identity.
    pub(super) const MESSAGE_ID: u8 = 1 << 4;
    pub(super) const RESERVED: u8 = !0 << 5;
}

/// The bits of a measurement's first byte.
mod step {
    /// The sequence number is not the previous one plus one.
    pub(super) const SEQ: u8 = 1;
    /// The timestamp differs from the previous one.
    pub(super) const TIMESTAMP: u8 = 1 << 1;
}

/// Whether a datagram claims to be a compact frame. One of another version is refused as not being msgpack,
/// as it is by earlier releases.
pub(crate) fn is_frame(datagram: &[u8]) -> bool {
    datagram.starts_with(&[MARKER, VERSION])
}

fn mac(key: &HostKey, covered: &[u8]) -> HmacSha256 {
    key.mac().chain_update(covered)
}

/// The time from which the first timestamp counts. An epoch is close to the agent's start time.
fn time_base(epoch: u64) -> i64 {
    epoch.cast_signed().wrapping_mul(1000)
}
