//! Lists the reasons for rejecting a message, with their metric labels and log messages.
//!
//! `Proof` in variant names refers to the MAC.
//!
//! Pure: no I/O and no clock.

use std::mem::discriminant;

/// Generates the enum [`Refusal`] from a table of variant names, metric labels and messages. A variant that carries a
/// field name also specifies the placeholder name that is used in `ALL`. For example:
///
/// ```text
/// refusals! {
///     NotAMap, "not_a_map", "the message is not a map";
///     BadField(&'static str: "…"), "bad_field", "the message's {0} is invalid";
/// }
/// ```
macro_rules! refusals {
    ($(
        $(#[$doc:meta])*
        $name:ident $(($field:ty: $placeholder:literal))?, $label:literal, $message:tt;
    )*) => {
        /// The reason for rejecting a message. Each value stands for one lost message, or for one lost datagram if it
        /// could not be split into messages.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
        pub enum Refusal {
            $(
                $(#[$doc])*
                #[error($message)]
                $name $(($field))?,
            )*
        }

        impl Refusal {
            /// All variants, with `…` as the field name.
            pub const ALL: [Refusal; [$($label),*].len()] = [$(Refusal::$name $(($placeholder))?),*];

            /// Returns the metric label.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Refusal::$name { .. } => $label,)*
                }
            }
        }
    };
}

refusals! {
    /// The datagram, the AMQP body or the signed text exceeds its size limit.
    TooLarge, "too_large", "the message is too large";
    /// Invalid msgpack: truncated input, a reserved byte or trailing bytes.
    NotMsgpack, "not_msgpack", "the datagram is not msgpack";
    /// A valid msgpack type that metering messages never use, such as an extension type.
    UnsupportedType, "unsupported_type", "the message contains an unsupported msgpack type";
    /// A string is not valid UTF-8.
    BadText, "bad_text", "the message contains a string that is not valid UTF-8";
    /// Maps and lists are nested beyond the depth limit.
    TooDeep, "too_deep", "the message is nested too deeply";
    /// The message has more values than the limit allows.
    TooManyEntries, "too_many_entries", "the message has too many entries";
    /// The datagram or body has more messages than the limit allows.
    TooManyMessages, "too_many_messages", "the datagram or AMQP body contains too many messages";
    /// A map has a duplicate key, which two parsers could interpret differently.
    DuplicateKey, "duplicate_key", "the message contains a duplicate map key";
    /// The message is not a map.
    NotAMap, "not_a_map", "the message is not a map";
    /// The signature is missing or empty.
    NoSignature, "no_signature", "the message is not signed";
    /// The signature does not match the shared secret.
    BadSignature, "bad_signature", "the message's signature is invalid: check that sender and collector have the same telemetry_secret";
    /// A signed message lacks one of the twelve standard fields.
    MissingField(&'static str: "…"), "missing_field", "the message lacks the required field {0}";
    /// A signed message has a field value that cannot be stored.
    BadField(&'static str: "…"), "bad_field", "the message's {0} is invalid";
    /// A signed message has only some of the identity fields, or invalid values in them.
    BadIdentity, "bad_identity", "the message's ha_observer, ha_epoch, ha_seq or ha_v is missing or invalid";
    /// The reporter's name is not a valid host name, or is a generic one such as `localhost`.
    NotAHost, "not_a_host", "the sender's host name is invalid or not unique, such as localhost";
    /// The reporter's epoch is in the future by the collector's clock.
    EpochAhead, "epoch_ahead",
        "the agent's start time (epoch) is in the future: check the clocks of the sender and this collector";
    /// A signed message's version is not a positive integer.
    UnsupportedVersion, "unsupported_version", "the message's format version (ha_v) is invalid";
    /// An AMQP body is not JSON.
    NotJson, "not_json", "the AMQP body is not JSON";
    /// An AMQP body is not a notification: it has no payload, or an unsupported envelope version.
    NotAnEnvelope, "not_an_envelope", "the AMQP body is not an oslo.messaging version 2 notification";
    /// The MAC does not match the reporter's key.
    BadProof, "bad_proof", "the message's MAC (ha_proof) is invalid: check the sender's host key";
    /// The message names a reporter but has no MAC.
    NoProof, "no_proof",
        "the message has no MAC (ha_proof): upgrade the outdated agent that sent it";
    /// The MAC uses the shared key, which any host can derive, although the reporter has its own key. A collector that
    /// uses host keys also rejects all shared-key MACs until it has loaded the list of hosts with their own keys.
    SharedProof, "shared_proof",
        "the message is authenticated with the shared secret, but its sender must use a host key";
    /// The MAC's key number is unknown for this reporter.
    UnknownKey, "unknown_key", "the message is authenticated with an unknown host key";
    /// The MAC uses a retired key.
    ExpiredKey, "expired_key", "the message is authenticated with a retired host key";
    /// The message reports on another host, and its reporter is not authorised to probe other hosts.
    WrongHost, "wrong_host", "the message reports on another host, but its sender is not in [collector] observers";
    /// The path named in the message differs from the path on which the message arrived.
    OtherPath, "other_path", "the message arrived at a different address or topic than it was published to: behind NAT or a virtual IP, set [collector] accept_paths";
}

impl Refusal {
    /// Returns the variant's index in [`Refusal::ALL`].
    pub fn index(self) -> usize {
        // Compare only the variants, because the field name in `ALL` is a placeholder.
        let is_same = |other: &Refusal| discriminant(other) == discriminant(&self);
        Refusal::ALL.iter().position(is_same).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_has_a_unique_index_and_label() {
        for (index, refusal) in Refusal::ALL.into_iter().enumerate() {
            assert_eq!(refusal.index(), index, "{refusal:?}");
        }
        let labels = Refusal::ALL.map(Refusal::as_str);
        let distinct: std::collections::BTreeSet<_> = labels.into_iter().collect();
        assert_eq!(distinct.len(), Refusal::ALL.len());
    }

    #[test]
    fn error_message_names_the_invalid_field() {
        let refusal = Refusal::BadField("counter_volume");
        assert_eq!(
            refusal.to_string(),
            "the message's counter_volume is invalid"
        );
    }
}
