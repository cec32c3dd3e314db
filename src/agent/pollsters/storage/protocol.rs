//! Builds the requests of service probes and parses their replies.
//!
//! Pure: no I/O and no clock.
//!
//! Each exchange needs no credentials and changes nothing on the server. A protocol-level refusal, such as a demand for
//! authentication, counts as a valid reply, because only a running server can send it.

/// Maximum bytes read from a server. An iSCSI login response has at most 8 KiB of text; a longer reply is invalid.
pub const REPLY_BYTES_MAX: usize = 16 * 1024;

/// The RPC program number of NFS.
const NFS_PROGRAM: u32 = 100_003;
/// Over TCP, each RPC fragment starts with a 4-byte record mark. This bit of the mark says that the fragment is the
/// message's last, and the other bits hold the fragment's length.
const RPC_LAST_FRAGMENT: u32 = 1 << 31;

const ISCSI_HEADER_BYTES: usize = 48;
/// The text of the login request. It asks for a discovery session, which gives no access to any disk.
const ISCSI_LOGIN_KEYS: &[u8] = b"InitiatorName=iqn.2010-10.org.openstack:ceilometer-ha\0\
    SessionType=Discovery\0HeaderDigest=None\0DataDigest=None\0";
/// Login flags that request a transition from the operational negotiation stage to the full feature phase.
const ISCSI_LOGIN_FLAGS: u8 = 0x87;

const CEPH_V1_BANNER: &[u8] = b"ceph v027";
/// Size of the server and client addresses that follow a msgr1 banner.
const CEPH_V1_ADDRESS_BYTES: usize = 2 * 136;
const CEPH_V2_BANNER: &[u8] = b"ceph v2\n";

/// The protocol of a storage service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// The banner that a Ceph daemon sends first, in msgr1 or msgr2.
    Ceph,
    /// The NULL procedure of NFS (RFC 5531).
    Nfs,
    /// A login to a discovery session (RFC 7143).
    Iscsi,
}

/// The result of parsing the bytes received so far.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// More bytes are needed.
    Incomplete,
    /// The server is running.
    Valid {
        /// A request that ends the session, if one was opened.
        logout: Option<Vec<u8>>,
    },
    /// Another protocol, a reply to another request, or a server without this service.
    Invalid,
}

impl Protocol {
    /// Returns the request to send after connecting. `token` is random and identifies the request.
    pub fn request(self, token: u32) -> Vec<u8> {
        match self {
            Protocol::Ceph => Vec::new(),
            Protocol::Nfs => {
                // The ten words are: the request ID, 0 for "call", RPC version 2, the program, NFS version 4, procedure
                // 0 (NULL, which does nothing), and two zeros each for empty credentials and an empty verifier. The
                // record mark before them gives their length, 40 bytes.
                let call = [token, 0, 2, NFS_PROGRAM, 4, 0, 0, 0, 0, 0];
                let words = [RPC_LAST_FRAGMENT | 40].into_iter().chain(call);
                words.flat_map(u32::to_be_bytes).collect()
            }
            Protocol::Iscsi => build_iscsi_login(token),
        }
    }

    /// Parses everything received in response to [`Self::request`].
    pub fn reply(self, token: u32, bytes: &[u8]) -> Reply {
        let reply = match self {
            Protocol::Ceph => parse_ceph_banner(bytes),
            Protocol::Nfs => parse_rpc_reply(token, bytes),
            Protocol::Iscsi => parse_iscsi_login_response(token, bytes),
        };
        reply.unwrap_or(Reply::Incomplete)
    }
}

/// Returns a valid reply once all of its `length` bytes have arrived. The whole reply must be read, because closing a
/// socket with unread data resets the connection.
fn valid_if_complete(bytes: &[u8], length: usize, logout: Option<Vec<u8>>) -> Option<Reply> {
    if length > REPLY_BYTES_MAX {
        return Some(Reply::Invalid);
    }
    (bytes.len() >= length).then_some(Reply::Valid { logout })
}

/// Reads a big-endian 32-bit word at a byte offset.
fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Parses the banner of a Ceph daemon. Returns `None` if more bytes are needed.
fn parse_ceph_banner(bytes: &[u8]) -> Option<Reply> {
    if let Some(rest) = bytes.strip_prefix(CEPH_V2_BANNER) {
        let payload = usize::from(u16::from_le_bytes(*rest.first_chunk()?));
        valid_if_complete(bytes, CEPH_V2_BANNER.len() + 2 + payload, None)
    } else if bytes.starts_with(CEPH_V1_BANNER) {
        valid_if_complete(bytes, CEPH_V1_BANNER.len() + CEPH_V1_ADDRESS_BYTES, None)
    } else {
        let is_start = CEPH_V2_BANNER.starts_with(bytes) || CEPH_V1_BANNER.starts_with(bytes);
        if is_start { None } else { Some(Reply::Invalid) }
    }
}

/// Parses the reply to the NFS NULL call. Returns `None` if more bytes are needed.
fn parse_rpc_reply(token: u32, bytes: &[u8]) -> Option<Reply> {
    const REPLY: u32 = 1;
    const MSG_ACCEPTED: u32 = 0;
    const MSG_DENIED: u32 = 1;
    const SUCCESS: u32 = 0;
    // Returned by a server without NFSv4.
    const PROG_MISMATCH: u32 = 2;

    // The record mark holds the length of the fragment that follows it.
    let length = (u32_at(bytes, 0)? & !RPC_LAST_FRAGMENT) as usize + 4;
    let valid = valid_if_complete(bytes, length, None)?;
    let field = |offset| u32_at(bytes.get(..length)?, offset);
    // The fields by byte offset: 4 the request ID, 8 the message type, 12 whether the call was accepted, 20 the length
    // of the verifier's body, which starts at 24.
    if field(4) != Some(token) || field(8) != Some(REPLY) {
        return Some(Reply::Invalid);
    }
    // The status follows the verifier, whose padded body has a variable length.
    let accept_status = || {
        let verifier_bytes = (field(20)? as usize).min(length);
        field(24 + verifier_bytes.next_multiple_of(4))
    };
    let is_valid = match field(12) {
        Some(MSG_ACCEPTED) => matches!(accept_status(), Some(SUCCESS | PROG_MISMATCH)),
        Some(MSG_DENIED) => true,
        _ => false,
    };
    Some(if is_valid { valid } else { Reply::Invalid })
}

/// Builds an iSCSI message (a PDU, protocol data unit) from the first eight words of its header and its data. The rest
/// of the header is zero, and the data is padded to a multiple of four bytes.
fn iscsi_pdu(fields: [u32; 8], data: &[u8]) -> Vec<u8> {
    let mut pdu: Vec<u8> = fields.into_iter().flat_map(u32::to_be_bytes).collect();
    pdu.resize(ISCSI_HEADER_BYTES, 0);
    pdu.extend(data);
    pdu.resize(pdu.len().next_multiple_of(4), 0);
    pdu
}

fn build_iscsi_login(token: u32) -> Vec<u8> {
    // 0x43 is the opcode of a login request (0x03) with the bit for immediate delivery (0x40).
    let opcode = u32::from_be_bytes([0x43, ISCSI_LOGIN_FLAGS, 0, 0]);
    let length = u32::try_from(ISCSI_LOGIN_KEYS.len()).unwrap_or_default();
    // All nodes use the same initiator name. A random session ID (ISID) prevents one node's login from replacing
    // another node's session.
    let isid = [0x8000_0000 | (token >> 16), token << 16];
    // The last four words are the task tag, the connection ID, the command sequence number and the expected status
    // sequence number.
    let fields = [opcode, length, isid[0], isid[1], token, 0, 1, 0];
    iscsi_pdu(fields, ISCSI_LOGIN_KEYS)
}

/// Parses an iSCSI login response, and builds the logout request if a session was opened. Returns `None` if more bytes
/// are needed.
fn parse_iscsi_login_response(token: u32, bytes: &[u8]) -> Option<Reply> {
    const LOGIN_RESPONSE: u8 = 0x23;
    const IMMEDIATE_LOGOUT: u32 = 0x4680_0000;
    // The transit bit, with the full feature phase as the next stage.
    const TO_FULL_FEATURE_PHASE: u8 = 0x83;

    // The header's fields by byte offset: 0 the opcode (low six bits), 1 the flags, 5 to 7 the data length, 16 the task
    // tag, 24 the status sequence number, 28 the next expected command sequence number, and 36 the status class, in
    // which 0 means success.
    let [opcode, flags, ..] = u32_at(bytes, 0)?.to_be_bytes();
    if opcode & 0x3f != LOGIN_RESPONSE || u32_at(bytes, 16)? != token {
        return Some(Reply::Invalid);
    }
    let data = (u32_at(bytes, 4)? & 0x00ff_ffff) as usize;
    let stat_sn = u32_at(bytes, 24)?;
    let cmd_sn = u32_at(bytes, 28)?;
    let status_class = u32_at(bytes, 36)? >> 24;
    let is_logged_in =
        status_class == 0 && (flags & TO_FULL_FEATURE_PHASE) == TO_FULL_FEATURE_PHASE;
    let next = stat_sn.wrapping_add(1);
    let logout = [IMMEDIATE_LOGOUT, 0, 0, 0, token, 0, cmd_sn, next];
    let logout = is_logged_in.then(|| iscsi_pdu(logout, &[]));
    valid_if_complete(bytes, ISCSI_HEADER_BYTES + data.next_multiple_of(4), logout)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: u32 = 0x0102_0304;
    const VALID: Reply = Reply::Valid { logout: None };

    fn words(words: &[u32]) -> Vec<u8> {
        words.iter().flat_map(|word| word.to_be_bytes()).collect()
    }

    /// Parses a reply. For a valid reply, also asserts that every shorter prefix is parsed as incomplete.
    fn parse(protocol: Protocol, bytes: &[u8]) -> Reply {
        let reply = protocol.reply(TOKEN, bytes);
        if reply != Reply::Invalid {
            for end in 0..bytes.len() {
                assert_eq!(protocol.reply(TOKEN, &bytes[..end]), Reply::Incomplete);
            }
        }
        reply
    }

    #[test]
    fn rpc_reply_is_valid_unless_it_is_malformed_or_the_server_lacks_nfs() {
        for (body, expected) in [
            (&[TOKEN, 1, 0, 0, 0, 0][..], VALID),
            (&[TOKEN, 1, 0, 0, 4, 9, 0], VALID),
            (&[TOKEN, 1, 0, 0, 0, 2, 3, 3], VALID),
            (&[TOKEN, 1, 1, 1, 5], VALID),
            (&[TOKEN, 1, 0, 0, 0, 1], Reply::Invalid),
            (&[TOKEN, 1, 0, 0, u32::MAX, 0], Reply::Invalid),
            (&[TOKEN + 1, 1, 0, 0, 0, 0], Reply::Invalid),
            (&[], Reply::Invalid),
        ] {
            let mark = RPC_LAST_FRAGMENT | u32::try_from(body.len() * 4).unwrap();
            let bytes = words(&[&[mark], body].concat());
            assert_eq!(parse(Protocol::Nfs, &bytes), expected, "{body:?}");
        }
    }

    #[test]
    fn only_a_completed_iscsi_login_is_followed_by_a_logout() {
        let response = |first, token, status| {
            let header = [first, 3, 0, 0, token, 0, 7, 1, 1, status, 0, 0, 0];
            parse(Protocol::Iscsi, &words(&header))
        };
        let logout = words(&[0x4680_0000, 0, 0, 0, TOKEN, 0, 1, 8, 0, 0, 0, 0]);
        let logout = Some(logout);
        assert_eq!(response(0x2387_0000, TOKEN, 0), Reply::Valid { logout });
        assert_eq!(response(0x2304_0000, TOKEN, 0), VALID);
        assert_eq!(response(0x2387_0000, TOKEN, 0x0201_0000), VALID);
        assert_eq!(response(0x2387_0000, TOKEN + 1, 0), Reply::Invalid);
    }

    #[test]
    fn ceph_msgr1_and_msgr2_banners_are_read_completely() {
        let v2 = [CEPH_V2_BANNER, &[16, 0], &[0; 16]].concat();
        let v1 = [CEPH_V1_BANNER, &[0; CEPH_V1_ADDRESS_BYTES]].concat();
        assert_eq!(parse(Protocol::Ceph, &v2), VALID);
        assert_eq!(parse(Protocol::Ceph, &v1), VALID);
        assert_eq!(parse(Protocol::Ceph, b"ceph v2\n\xff\xff"), Reply::Invalid);
    }

    #[test]
    fn echoed_requests_and_replies_in_other_protocols_are_invalid() {
        for protocol in [Protocol::Ceph, Protocol::Nfs, Protocol::Iscsi] {
            for other in [&b"SSH-2.0-OpenSSH_9.2\r\n"[..], b"HTTP/1.1 400 Bad Request"] {
                assert_eq!(parse(protocol, other), Reply::Invalid, "{protocol:?}");
            }
        }
        for protocol in [Protocol::Nfs, Protocol::Iscsi] {
            assert_eq!(parse(protocol, &protocol.request(TOKEN)), Reply::Invalid);
        }
    }
}
