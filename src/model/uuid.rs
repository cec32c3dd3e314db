//! Formats 128-bit identifiers as UUIDs (RFC 9562).
//!
//! Pure: no I/O and no clock.

/// 128 bits as a UUID of this version, by whose bits and the variant's six of them are replaced.
pub fn uuid(bits: u128, version: u8) -> String {
    let version = u128::from(version & 0xf) << 76;
    hyphenated((bits & !(0xf << 76) & !(0x3 << 62)) | version | (0x2 << 62))
}

/// 128 bits in the text form of a UUID, unchanged.
pub(crate) fn hyphenated(bits: u128) -> String {
    let mut text = format!("{bits:032x}");
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    text
}
