//! Encodes ICMP timestamp requests (RFC 792) and computes the clock offset from a reply.
//!
//! Pure: no I/O and no clock.
//!
//! Timestamps are in milliseconds since midnight UTC.

use super::icmp::{HEADER_LEN, behind_ip_header, fill_in_checksum};

const REQUEST: u8 = 13;
const REPLY: u8 = 14;
/// Three timestamps behind the header.
const LEN: usize = HEADER_LEN + 12;
const DAY_MS: i64 = 24 * 3600 * 1000;

/// A question, as it goes into a raw socket.
pub fn request(ident: u16) -> Vec<u8> {
    let mut packet = vec![REQUEST, 0, 0, 0];
    packet.extend(ident.to_be_bytes());
    packet.resize(LEN, 0);
    fill_in_checksum(&mut packet);
    packet
}

/// Reads a packet of a raw socket, with its IP header: when the question got there and when the answer left, in
/// milliseconds of the other one's clock. None for whatever isn't an answer to `ident`, and
/// for a host that has no such time to tell, which sets the highest bit.
pub fn read(ident: u16, bytes: &[u8]) -> Option<(i64, i64)> {
    let icmp = behind_ip_header(bytes)?;
    let is_answer = *icmp.first()? == REPLY && icmp.get(4..6)? == ident.to_be_bytes();
    let stamp = |at: usize| {
        let stamp = u32::from_be_bytes(icmp.get(at..at + 4)?.try_into().ok()?);
        Some(i64::from(stamp)).filter(|stamp| *stamp < DAY_MS)
    };
    is_answer.then_some((stamp(12)?, stamp(16)?))
}

/// How many milliseconds our clock is behind the other one's, below zero if it is ahead; what the way took
/// is shared out between there and back. Days can't be told apart: half of one is the most that there is.
pub fn behind_ms((received_ms, answered_ms): (i64, i64), asked_ms: i64, heard_ms: i64) -> i64 {
    let there = within_half_a_day(received_ms - asked_ms);
    let back = within_half_a_day(answered_ms - heard_ms);
    (there + back) / 2
}

fn within_half_a_day(difference_ms: i64) -> i64 {
    (difference_ms + DAY_MS / 2).rem_euclid(DAY_MS) - DAY_MS / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn reply(ident: u16, received_ms: u32, answered_ms: u32) -> Vec<u8> {
        let mut bytes = vec![0x45; 20];
        bytes.extend([REPLY, 0, 0, 0]);
        bytes.extend(ident.to_be_bytes());
        bytes.extend([0; 6]);
        bytes.extend(received_ms.to_be_bytes());
        bytes.extend(answered_ms.to_be_bytes());
        bytes
    }

    #[test]
    fn an_answer_tells_how_far_apart_the_clocks_are() {
        let stamps = read(7, &reply(7, 5_010, 5_011)).unwrap();
        // A millisecond there, one to answer, one back; our clock is five seconds behind.
        assert_eq!(behind_ms(stamps, 9, 12), 5_000);
        assert_eq!(read(8, &reply(7, 0, 0)), None, "somebody else's");
        assert_eq!(read(7, &reply(7, 1 << 31, 0)), None, "no time to tell");
        assert_eq!(read(7, &request(7)), None);
    }

    #[test]
    fn midnight_between_the_two_is_no_day() {
        let before = u32::try_from(DAY_MS).unwrap() - 500;
        let stamps = read(7, &reply(7, before, before)).unwrap();
        assert_eq!(behind_ms(stamps, 500, 500), -1_000);
        assert_eq!(
            behind_ms(stamps, 3 * DAY_MS + 500, 3 * DAY_MS + 500),
            -1_000
        );
    }

    proptest! {
        #[test]
        fn no_answer_panics(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = read(0, &bytes);
        }
    }
}
