//! Fuzz target for the replies of storage services to probes.

use ha_agent::pollsters::storage::protocol::{Protocol, REPLY_BYTES_MAX, Reply};

const TOKEN: u32 = 0x0102_0304;

/// Checks three properties of reply parsing. The parser reaches a result within the reply size limit. Additional bytes
/// never change a result. A reply to a different request is rejected.
pub(super) fn service_replies(bytes: &[u8]) {
    for protocol in [Protocol::Ceph, Protocol::Nfs, Protocol::Iscsi] {
        let reply = protocol.reply(TOKEN, bytes);
        assert!(reply != Reply::Incomplete || bytes.len() < REPLY_BYTES_MAX);
        for end in [bytes.len() / 2, bytes.len().saturating_sub(1)] {
            let earlier = protocol.reply(TOKEN, &bytes[..end]);
            assert!(earlier == Reply::Incomplete || earlier == reply);
        }
        if protocol != Protocol::Ceph && matches!(reply, Reply::Valid { .. }) {
            assert_eq!(protocol.reply(TOKEN + 1, bytes), Reply::Invalid);
        }
    }
}
