//! Adapts the `leb128` crate to byte buffers. An unsigned LEB128 number has seven bits per byte, the lowest first.
//!
//! Pure: no I/O and no clock.

/// Appends a number.
pub fn write(bytes: &mut Vec<u8>, number: u64) {
    // Writing to a vector cannot fail.
    let _ = leb128::write::unsigned(bytes, number);
}

/// Consumes a number from the start of `rest`. Returns `None` if it is truncated or exceeds 64 bits.
pub fn read(rest: &mut &[u8]) -> Option<u64> {
    leb128::read::unsigned(rest).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `count` bytes that each announce another, followed by `last`.
    fn continued(count: usize, byte: u8, last: u8) -> Vec<u8> {
        let mut bytes = vec![byte; count];
        bytes.push(last);
        bytes
    }

    #[test]
    fn numbers_keep_their_encoding() {
        for (number, encoded) in [
            (0, vec![0]),
            (127, vec![0x7f]),
            (128, vec![0x80, 1]),
            (u64::MAX, continued(9, 0xff, 1)),
        ] {
            let mut bytes = Vec::new();
            write(&mut bytes, number);
            assert_eq!(bytes, encoded);

            bytes.push(42);
            let mut rest = bytes.as_slice();
            assert_eq!(read(&mut rest), Some(number));
            assert_eq!(rest, [42]);
        }
    }

    #[test]
    fn truncated_overflowing_and_overlong_numbers_are_rejected() {
        for bytes in [
            vec![],
            vec![0x80],
            continued(9, 0xff, 2),
            continued(10, 0x80, 0),
        ] {
            assert_eq!(read(&mut bytes.as_slice()), None, "{bytes:?}");
        }
    }

    #[test]
    fn padding_is_accepted_up_to_ten_bytes() {
        assert_eq!(read(&mut continued(9, 0x80, 0).as_slice()), Some(0));
    }
}
