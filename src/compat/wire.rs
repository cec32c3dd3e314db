//! The released paths of `ha_wire`.

pub use ha_wire::{
    Datagram, KeyOwners, Message, Refusal, Signing, VERSION, Verifier, VerifierRules as Policy,
    Via, accept, encode, entry, pack, receive, receive_body, signed,
};

pub mod envelope {
    pub use ha_wire::envelope::{
        BODY_BYTES_MAX, BODY_MESSAGES_MAX, Body, CONTENT_ENCODING, CONTENT_TYPE, DELIVERY_MODE,
        Notification, encode, open,
    };
}

pub mod keys {
    pub use ha_wire::keys::{
        HOST_KEY_BYTES_MAX, HostKey, KEYS_BYTES_MAX, KeyRing, KeysError, master_line, retired_line,
    };
}

pub mod msgpack {
    pub use ha_wire::msgpack::{
        DATAGRAM_BYTES_MAX, DEPTH_MAX, ENTRIES_MAX, MESSAGES_MAX, Message, list_head, messages,
        write, write_map,
    };
}

pub mod nova {
    pub use ha_wire::nova::read;
}

pub mod proof {
    pub use ha_wire::proof::KEY;
}

pub mod pytext {
    pub use ha_wire::pytext::{Dialect, write_str};
}

pub mod signature {
    pub use ha_wire::signature::{KEY, SIGNED_BYTES_MAX, sign, verify};
}
