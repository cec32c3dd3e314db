//! Formats 128-bit identifiers as UUIDs (RFC 9562), and recognises placeholders for system UUIDs.
//!
//! Pure: no I/O and no clock.

/// Placeholder UUIDs that vendors ship on many mainboards. UUIDs made of one repeated byte are detected separately.
const PLACEHOLDERS: [u128; 3] = [
    0x03000200_0400_0500_0006_000700080009,
    0x12345678_1234_5678_90ab_cddeefaabbcc,
    // The UUID of Dell machines that have no service tag.
    0x4c4c4544_0000_2010_8020_80c04f202020,
];

/// Formats 128 bits as a UUID, overwriting six of them with the version and variant.
pub fn uuid(bits: u128, version: u8) -> String {
    const VERSION_SHIFT: u32 = 76;
    const VARIANT_SHIFT: u32 = 62;
    let mask: u128 = (0xf << VERSION_SHIFT) | (0b11 << VARIANT_SHIFT);
    let version = u128::from(version & 0xf) << VERSION_SHIFT;
    let variant: u128 = 0b10 << VARIANT_SHIFT;
    hyphenated((bits & !mask) | version | variant)
}

/// Formats 128 bits as a hyphenated UUID, without setting the version and variant bits.
pub fn hyphenated(bits: u128) -> String {
    let mut digits = [0; 32];
    let digits = base16ct::lower::encode_str(&bits.to_be_bytes(), &mut digits).unwrap_or_default();
    let mut text = String::with_capacity(36);
    for group in [0..8, 8..12, 12..16, 16..20, 20..32] {
        if group.start > 0 {
            text.push('-');
        }
        text.push_str(digits.get(group).unwrap_or_default());
    }
    text
}

/// Whether a system UUID is a vendor placeholder that does not identify a machine. The bytes are sorted before
/// comparison, so that a placeholder is recognised in any byte order.
pub fn is_placeholder(bits: u128) -> bool {
    let sorted = |bits: u128| {
        let mut bytes = bits.to_be_bytes();
        bytes.sort_unstable();
        bytes
    };
    let is_one_repeated_byte = bits == bits.rotate_left(8);
    is_one_repeated_byte || PLACEHOLDERS.map(sorted).contains(&sorted(bits))
}
