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
            // A Ceph daemon speaks first.
            Protocol::Ceph => Vec::new(),
            Protocol::Nfs => build_nfs_null_call(token),
            Protocol::Iscsi => build_iscsi_login(token),
        }
    }

    /// Parses everything received in response to [`Self::request`].
    pub fn reply(self, token: u32, bytes: &[u8]) -> Reply {
        match self {
            Protocol::Ceph => parse_ceph_banner(bytes),
            Protocol::Nfs => parse_nfs_null_reply(token, bytes),
            Protocol::Iscsi => parse_iscsi_login_response(token, bytes),
        }
    }
}

/// Returns a valid reply once all of its `length` bytes have arrived. The whole reply must be read, because closing a
/// socket with unread data resets the connection.
fn valid_if_complete(bytes: &[u8], length: usize, logout: Option<Vec<u8>>) -> Reply {
    if length > REPLY_BYTES_MAX {
        Reply::Invalid
    } else if bytes.len() < length {
        Reply::Incomplete
    } else {
        Reply::Valid { logout }
    }
}

/// Reads a big-endian 32-bit word at a byte offset. Returns `None` if `bytes` is too short.
fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn parse_ceph_banner(bytes: &[u8]) -> Reply {
    if let Some(rest) = bytes.strip_prefix(CEPH_V2_BANNER) {
        // The banner is followed by a 16-bit length, and a payload of that length.
        let Some(length_field) = rest.first_chunk::<2>() else {
            return Reply::Incomplete;
        };
        let payload_bytes = usize::from(u16::from_le_bytes(*length_field));
        let length = CEPH_V2_BANNER.len() + length_field.len() + payload_bytes;
        valid_if_complete(bytes, length, None)
    } else if bytes.starts_with(CEPH_V1_BANNER) {
        valid_if_complete(bytes, CEPH_V1_BANNER.len() + CEPH_V1_ADDRESS_BYTES, None)
    } else if CEPH_V2_BANNER.starts_with(bytes) || CEPH_V1_BANNER.starts_with(bytes) {
        Reply::Incomplete
    } else {
        Reply::Invalid
    }
}

fn build_nfs_null_call(token: u32) -> Vec<u8> {
    const CALL_BYTES: u32 = 40;
    let words = [
        RPC_LAST_FRAGMENT | CALL_BYTES, // record mark
        token,                          // request ID
        0,                              // message type: call
        2,                              // RPC version
        NFS_PROGRAM,                    // program
        4,                              // NFS version
        0,                              // procedure: NULL, which does nothing
        0,                              // credentials: none
        0,                              // length of the credentials
        0,                              // verifier: none
        0,                              // length of the verifier
    ];
    words.into_iter().flat_map(u32::to_be_bytes).collect()
}

fn parse_nfs_null_reply(token: u32, bytes: &[u8]) -> Reply {
    const RECORD_MARK_BYTES: usize = 4;

    let Some(record_mark) = u32_at(bytes, 0) else {
        return Reply::Incomplete;
    };
    let length = RECORD_MARK_BYTES + (record_mark & !RPC_LAST_FRAGMENT) as usize;
    if length > REPLY_BYTES_MAX {
        return Reply::Invalid;
    }
    match bytes.get(..length) {
        None => Reply::Incomplete,
        Some(record) if is_reply_of_nfs_server(token, record) => Reply::Valid { logout: None },
        Some(_) => Reply::Invalid,
    }
}

/// Whether a complete RPC record, including its record mark, is an NFS server's reply to the call with ID `token`.
fn is_reply_of_nfs_server(token: u32, record: &[u8]) -> bool {
    const REQUEST_ID_OFFSET: usize = 4;
    const MESSAGE_TYPE_OFFSET: usize = 8;
    const REPLY_STATUS_OFFSET: usize = 12;
    const VERIFIER_LENGTH_OFFSET: usize = 20;
    const VERIFIER_OFFSET: usize = 24;

    const REPLY: u32 = 1;
    const MSG_ACCEPTED: u32 = 0;
    const MSG_DENIED: u32 = 1;
    const SUCCESS: u32 = 0;
    // Returned by a server without NFSv4.
    const PROG_MISMATCH: u32 = 2;

    let field = |offset: usize| u32_at(record, offset);
    if field(REQUEST_ID_OFFSET) != Some(token) || field(MESSAGE_TYPE_OFFSET) != Some(REPLY) {
        return false;
    }
    match field(REPLY_STATUS_OFFSET) {
        Some(MSG_DENIED) => true,
        Some(MSG_ACCEPTED) => {
            let Some(verifier_length) = field(VERIFIER_LENGTH_OFFSET) else {
                return false;
            };
            // The call's result follows the verifier, which is padded to a multiple of four bytes.
            let verifier_bytes = (verifier_length as usize).min(record.len());
            let result = field(VERIFIER_OFFSET + verifier_bytes.next_multiple_of(4));
            matches!(result, Some(SUCCESS | PROG_MISMATCH))
        }
        _ => false,
    }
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
    // The opcode of a login request (0x03), with the bit for immediate delivery (0x40).
    const IMMEDIATE_LOGIN: u8 = 0x43;

    let opcode_and_flags = u32::from_be_bytes([IMMEDIATE_LOGIN, ISCSI_LOGIN_FLAGS, 0, 0]);
    let data_bytes = u32::try_from(ISCSI_LOGIN_KEYS.len()).unwrap_or_default();
    // All nodes use the same initiator name. A random session ID (ISID) prevents one node's login from replacing
    // another node's session. The ID has six bytes: 0x80 for the type "random", a zero, and the token.
    let session_id_high = 0x8000_0000 | (token >> 16);
    let session_id_low = token << 16;
    let fields = [
        opcode_and_flags,
        data_bytes,
        session_id_high,
        session_id_low,
        token, // task tag
        0,     // connection ID
        1,     // command sequence number
        0,     // expected status sequence number
    ];
    iscsi_pdu(fields, ISCSI_LOGIN_KEYS)
}

fn build_iscsi_logout(token: u32, login: &LoginResponse) -> Vec<u8> {
    // The opcode of a logout request with immediate delivery (0x46), and the reason "close the session" (0x80).
    const IMMEDIATE_LOGOUT: u32 = 0x4680_0000;

    let next_status_number = login.status_number.wrapping_add(1);
    let fields = [
        IMMEDIATE_LOGOUT,
        0,     // data length
        0,     // reserved
        0,     // reserved
        token, // task tag
        0,     // connection ID
        login.expected_command_number,
        next_status_number,
    ];
    iscsi_pdu(fields, &[])
}

/// Parses an iSCSI login response, and builds the logout request if a session was opened.
fn parse_iscsi_login_response(token: u32, bytes: &[u8]) -> Reply {
    const OPCODE_MASK: u8 = 0x3f;
    const LOGIN_RESPONSE: u8 = 0x23;
    const TASK_TAG_OFFSET: usize = 16;

    // Reject a foreign reply as early as possible, because it may never grow to the size of a header.
    let Some(&[opcode, ..]) = bytes.first_chunk::<4>() else {
        return Reply::Incomplete;
    };
    let has_wrong_tag = u32_at(bytes, TASK_TAG_OFFSET).is_some_and(|tag| tag != token);
    if opcode & OPCODE_MASK != LOGIN_RESPONSE || has_wrong_tag {
        return Reply::Invalid;
    }

    let Some(login) = LoginResponse::parse(bytes) else {
        return Reply::Incomplete;
    };
    let logout = login
        .has_opened_session
        .then(|| build_iscsi_logout(token, &login));
    let length = ISCSI_HEADER_BYTES + login.data_bytes.next_multiple_of(4);
    valid_if_complete(bytes, length, logout)
}

/// The header of an iSCSI login response.
struct LoginResponse {
    data_bytes: usize,
    /// The sequence number `StatSN`.
    status_number: u32,
    /// The sequence number `ExpCmdSN`.
    expected_command_number: u32,
    has_opened_session: bool,
}

impl LoginResponse {
    /// Returns `None` if `bytes` is too short.
    fn parse(bytes: &[u8]) -> Option<Self> {
        const SUCCESS: u8 = 0;
        // The transit bit, with the full feature phase as the next stage.
        const TO_FULL_FEATURE_PHASE: u8 = 0x83;

        let [_opcode, flags, ..] = u32_at(bytes, 0)?.to_be_bytes();
        let [status_class, ..] = u32_at(bytes, 36)?.to_be_bytes();
        let is_negotiation_complete = (flags & TO_FULL_FEATURE_PHASE) == TO_FULL_FEATURE_PHASE;
        Some(LoginResponse {
            // The length has 24 bits.
            data_bytes: (u32_at(bytes, 4)? & 0x00ff_ffff) as usize,
            status_number: u32_at(bytes, 24)?,
            expected_command_number: u32_at(bytes, 28)?,
            has_opened_session: status_class == SUCCESS && is_negotiation_complete,
        })
    }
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
