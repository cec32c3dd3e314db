//! Encodes and decodes compact frames: several readings of one agent under one MAC.
//!
//! ```text
//! 0xc1 | version | key number | reporter | epoch | path | layout | measurements | MAC
//! ```
//!
//! The reporter is the host that sends the frame, the epoch is its agent's start time in Unix milliseconds, and the
//! path is the URL of the publisher. The measurements are each reading's sequence number, timestamp and value.
//!
//! A frame is self-contained, so a receiver needs no earlier frame. It is small because each reading lists only the
//! fields that differ from the previous reading, and repeated strings are back-references. The layout holds the fields
//! that stay the same from poll to poll, so a receiver can skip decoding a known layout. `docs/development/wire.md`
//! specifies the format.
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

pub use self::decode::{Frame, Measurement};
pub use self::encode::{frames, with_measurements};
pub use self::repeated::{FrameContent, PollPart, RepeatedFrame};
use super::Refusal;
use super::keys::HostKey;
use super::signature::HmacSha256;

/// The first byte of a frame. msgpack never uses this byte, so a frame cannot be mistaken for a Ceilometer message, and
/// a frame's MAC is never valid for such a message.
const MARKER: u8 = 0xc1;

/// The format version, which is the second byte. Any change to the format, including the `WORDS` dictionary, needs a
/// new version.
const VERSION: u8 = 1;

/// The length of the MAC: HMAC-SHA256 truncated to 128 bits, as RFC 4868 does.
const MAC_BYTES: usize = 16;

/// Maximum number of readings per frame. A frame with more is rejected entirely.
const READINGS_MAX: usize = 256;

/// The rejection reason for a malformed frame.
const MALFORMED: Refusal = Refusal::BadField("compact frame");

/// The flags in the first byte of a reading's layout entry. Each flag indicates that a field is present because it
/// differs from the previous reading.
mod field {
    pub(super) const METER: u8 = 1;
    pub(super) const RESOURCE: u8 = 1 << 1;
    pub(super) const OWNER: u8 = 1 << 2;
    pub(super) const METADATA: u8 = 1 << 3;
    /// The message ID is explicit, not derived from the reading's identity.
    pub(super) const MESSAGE_ID: u8 = 1 << 4;
    /// The unused bits, which must be zero.
    pub(super) const RESERVED: u8 = 0b1110_0000;
}

/// The bits of a measurement's first byte.
mod measurement_flag {
    /// An explicit sequence number follows. Without this flag, the sequence number is the previous number plus one.
    pub(super) const SEQ: u8 = 1;
    /// A timestamp delta follows.
    pub(super) const TIMESTAMP: u8 = 1 << 1;
}

/// Whether a datagram starts like a compact frame. A frame of another version is rejected as invalid msgpack, as in
/// releases without frame support.
pub fn is_frame(datagram: &[u8]) -> bool {
    datagram.starts_with(&[MARKER, VERSION])
}

/// Returns the HMAC state after `covered`, which the caller can finalize or compare with a received MAC.
fn compute_mac(key: &HostKey, covered: &[u8]) -> HmacSha256 {
    key.mac().chain_update(covered)
}

/// Returns the time, in microseconds, relative to which the first timestamp is encoded. It is derived from the epoch,
/// which is close to the agent's start time.
fn time_base(epoch_millis: u64) -> i64 {
    epoch_millis.cast_signed().wrapping_mul(1000)
}
