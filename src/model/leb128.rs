//! Reads and writes unsigned LEB128 numbers: seven bits per byte, the lowest first.
//!
//! Pure: no I/O and no clock.

/// Appends a number.
#[doc(hidden)]
pub fn write(bytes: &mut Vec<u8>, mut number: u64) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            bytes.push(low & 0x7f);
            return;
        }
        bytes.push(low | 0x80);
    }
}

/// Consumes a number from the start of `rest`. Returns `None` if it is truncated or exceeds 64 bits.
#[doc(hidden)]
pub fn read(rest: &mut &[u8]) -> Option<u64> {
    let mut number: u64 = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        let low = u64::from(byte & 0x7f);
        // Bits that the shift would drop do not fit in 64 bits.
        if (low << shift) >> shift != low {
            return None;
        }
        number |= low << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}
