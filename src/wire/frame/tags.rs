//! Defines the value tags of a frame and its static string dictionary.
//!
//! A value begins with one LEB128 number. Its low three bits are a tag, and the rest is an argument.
//!
//! Pure: no I/O and no clock.

/// The number of bits that hold the tag.
pub(super) const TAG_BITS: u32 = 3;

/// The argument is one of [`special`].
pub(super) const SPECIAL: u64 = 0;
/// The argument is a non-negative integer.
pub(super) const INTEGER: u64 = 1;
/// The argument is a float with a whole value.
pub(super) const WHOLE_FLOAT: u64 = 2;
/// The argument is the length of the UTF-8 string that follows.
pub(super) const TEXT: u64 = 3;
/// The argument is an index into the string table. That table consists of [`WORDS`] and then the frame's earlier
/// literal strings.
pub(super) const KNOWN_TEXT: u64 = 4;
/// The argument is the number of values that follow.
pub(super) const LIST: u64 = 5;
/// The argument is the number of key-value pairs that follow.
pub(super) const MAP: u64 = 6;
/// Stands for a metadata key and value. The argument is the index of an earlier metadata entry in the frame.
pub(super) const KNOWN_ENTRY: u64 = 7;

/// The arguments of [`SPECIAL`].
pub(super) mod special {
    pub(in super::super) const NULL: u64 = 0;
    pub(in super::super) const FALSE: u64 = 1;
    pub(in super::super) const TRUE: u64 = 2;
    /// A big-endian `f64` follows.
    pub(in super::super) const FLOAT: u64 = 3;
    /// A big-endian `i64` follows.
    pub(in super::super) const SIGNED: u64 = 4;
    /// A big-endian `u64` follows.
    pub(in super::super) const UNSIGNED: u64 = 5;
    /// Sixteen bytes follow, which encode a lower-case UUID string with hyphens.
    pub(in super::super) const UUID: u64 = 6;
    /// A string follows, to which the sending host's name and a slash are prepended, as in `node-1/10.0.0.1`.
    pub(in super::super) const REPORTER_PREFIX: u64 = 7;
}

/// The dictionary of frequent strings. The first sixteen encode as one byte. The list is part of the format: never edit
/// it.
pub(super) const WORDS: [&str; 40] = [
    "",
    "gauge",
    "node",
    "interval",
    "cluster",
    "user_metadata",
    "gateway",
    "name",
    "storage_gateway.status",
    "storage_gateway.loss_ratio",
    "storage_gateway.rtt",
    "ratio",
    "us",
    "host",
    "project",
    "disks",
    "openstack",
    "storage_connectivity",
    "compute.heartbeat",
    "cumulative",
    "hypervisor.connectivity",
    "epoch",
    "version",
    "boot_id",
    "address",
    "instance.state",
    "instance.round",
    "instance",
    "power.state",
    "reason",
    "booted",
    "rbd_monitors",
    "host.connectivity",
    "host_network.connectivity",
    "network",
    "pollster.failed",
    "self_fencing",
    "role",
    "rack",
    "storage_gateway.mtu",
];
