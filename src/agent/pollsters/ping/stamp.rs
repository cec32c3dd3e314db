//! Encodes ICMP timestamp requests (RFC 792) and computes the clock offset from a reply.
//!
//! Pure: no I/O and no clock.
//!
//! Timestamps are in milliseconds since midnight UTC.

use super::icmp::{HEADER_LEN, fill_in_checksum, strip_ip_header};

/// The ICMP type of a timestamp request.
const REQUEST: u8 = 13;
/// The ICMP type of a timestamp reply.
const REPLY: u8 = 14;
/// Message length: the header and three timestamps.
const LEN: usize = HEADER_LEN + 12;
/// Offset of the time at which the remote host received the request.
const RECEIVE_TIME_OFFSET: usize = HEADER_LEN + 4;
/// Offset of the time at which the remote host sent the reply.
const TRANSMIT_TIME_OFFSET: usize = HEADER_LEN + 8;
const DAY_MS: i64 = 24 * 3600 * 1000;

/// Builds a timestamp request for a raw socket.
pub fn request(ident: u16) -> Vec<u8> {
    // The type, the code and two bytes for the checksum. The sequence number and timestamps stay 0.
    let mut packet = vec![REQUEST, 0, 0, 0];
    packet.extend(ident.to_be_bytes());
    packet.resize(LEN, 0);
    fill_in_checksum(&mut packet);
    packet
}

/// Parses a packet from a raw socket, including its IP header. Returns the remote receive and transmit timestamps in
/// milliseconds. Returns `None` if it is not a reply to `ident`, or has non-standard timestamps (highest bit set).
pub fn read(ident: u16, bytes: &[u8]) -> Option<(i64, i64)> {
    let icmp = strip_ip_header(bytes)?;
    let &[icmp_type, _code, _, _, ident_high, ident_low] = icmp.first_chunk::<6>()?;
    if icmp_type != REPLY || u16::from_be_bytes([ident_high, ident_low]) != ident {
        return None;
    }
    let received_ms = timestamp_at(icmp, RECEIVE_TIME_OFFSET)?;
    let transmitted_ms = timestamp_at(icmp, TRANSMIT_TIME_OFFSET)?;
    Some((received_ms, transmitted_ms))
}

/// Returns `None` if the message is too short, or if the value is not a time of day.
fn timestamp_at(icmp: &[u8], offset: usize) -> Option<i64> {
    let bytes = icmp.get(offset..)?.first_chunk::<4>()?;
    let timestamp_ms = i64::from(u32::from_be_bytes(*bytes));
    (timestamp_ms < DAY_MS).then_some(timestamp_ms)
}

/// Returns how many milliseconds the local clock is behind the remote one; negative if it is ahead.
///
/// `received_ms` and `answered_ms` are the remote host's times of receiving the request and sending the reply.
/// `request_ms` and `reply_ms` are the local times of sending the request and receiving the reply. The network delay is
/// assumed to be the same in both directions, so it cancels out in the average of the two differences. Timestamps wrap
/// daily, so the result is at most half a day.
pub(crate) fn behind_ms(
    (received_ms, answered_ms): (i64, i64),
    request_ms: i64,
    reply_ms: i64,
) -> i64 {
    let outbound = within_half_a_day(received_ms - request_ms);
    let inbound = within_half_a_day(answered_ms - reply_ms);
    (outbound + inbound) / 2
}

/// Adds or subtracts whole days until the difference is within half a day of zero. For example, 23 h becomes -1 h.
fn within_half_a_day(difference_ms: i64) -> i64 {
    (difference_ms + DAY_MS / 2).rem_euclid(DAY_MS) - DAY_MS / 2
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
    fn timestamp_reply_gives_the_clock_offset() {
        let stamps = read(7, &reply(7, 5_010, 5_011)).unwrap();
        // One millisecond each for the request, processing and the reply. The local clock is five seconds behind.
        assert_eq!(behind_ms(stamps, 9, 12), 5_000);
        assert_eq!(read(8, &reply(7, 0, 0)), None, "wrong identifier");
        assert_eq!(
            read(7, &reply(7, 1 << 31, 0)),
            None,
            "non-standard timestamp"
        );
        assert_eq!(read(7, &request(7)), None);
    }

    #[test]
    fn clock_offset_wraps_around_midnight() {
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
        fn arbitrary_replies_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = read(0, &bytes);
        }
    }
}
