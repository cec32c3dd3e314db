//! The released paths of `transport::wire`.

pub use crate::transport::wire::{
    Datagram, KeyOwners, Message, Refusal, Signing, VERSION, Verifier, VerifierRules as Policy,
    Via, accept, encode, entry, pack, receive, receive_body, signed,
};

pub mod envelope {
    pub use crate::transport::wire::envelope::{
        BODY_BYTES_MAX, BODY_MESSAGES_MAX, Body, CONTENT_ENCODING, CONTENT_TYPE, DELIVERY_MODE,
        Notification, encode, open,
    };
}

pub mod keys {
    pub use crate::transport::wire::keys::{
        HOST_KEY_BYTES_MAX, HostKey, KEYS_BYTES_MAX, KeyRing, KeysError, master_line, retired_line,
    };
}

pub mod msgpack {
    pub use crate::transport::wire::msgpack::{
        DATAGRAM_BYTES_MAX, DEPTH_MAX, ENTRIES_MAX, MESSAGES_MAX, Message, list_head, messages,
        write, write_map,
    };
}

pub mod nova {
    pub use crate::transport::wire::nova::read;
}

pub mod proof {
    pub use crate::transport::wire::proof::KEY;
}

pub mod pytext {
    pub use crate::transport::wire::pytext::{Dialect, write_str};
}

pub mod signature {
    pub use crate::transport::wire::signature::{KEY, SIGNED_BYTES_MAX, sign, verify};
}
