//! Lists the reasons for refusing a message, with their metric labels and log texts.
//!
//! Pure: no I/O and no clock.

use std::mem::discriminant;

/// Makes the enum from a table of names, metric labels and words. A member about a field has a sample of it.
macro_rules! refusals {
    ($($(#[$doc:meta])* $name:ident $(($field:ty: $sample:literal))?, $label:literal, $words:tt;)*) => {
        /// Why a message was refused. One refusal is one lost message, or one lost datagram where the
        /// datagram could not even be divided into messages.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
        pub enum Refusal {
            $($(#[$doc])* #[error($words)] $name $(($field))?,)*
        }

        impl Refusal {
            /// Every member, with `…` for the name of a field.
            pub const ALL: [Refusal; [$($label),*].len()] = [$(Refusal::$name $(($sample))?),*];

            /// The name in metric labels.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Refusal::$name { .. } => $label,)*
                }
            }
        }
    };
}

refusals! {
    /// Longer than a datagram can be or a body may be, or longer than a signature may cover.
    TooLarge, "too_large", "the message is too large";
    /// Not msgpack: cut short, a reserved byte, or bytes left over behind the end.
    NotMsgpack, "not_msgpack", "the datagram is not msgpack";
    /// Valid msgpack of a kind that no metering message holds, such as an extension type.
    UnsupportedType, "unsupported_type", "the message contains an unsupported msgpack type";
    /// A string that isn't UTF-8.
    BadText, "bad_text", "the message contains a string that is not valid UTF-8";
    /// Maps and lists within each other beyond the limit.
    TooDeep, "too_deep", "the message is nested too deeply";
    /// More values than the limit.
    TooManyEntries, "too_many_entries", "the message has too many entries";
    /// A list of more messages than the limit.
    TooManyMessages, "too_many_messages", "the datagram or AMQP body contains too many messages";
    /// One key twice in one map: two readers could understand it in two ways.
    DuplicateKey, "duplicate_key", "the message contains a duplicate map key";
    /// Something else where a message should be.
    NotAMap, "not_a_map", "the message is not a map";
    /// No signature, or an empty one.
    NoSignature, "no_signature", "the message is not signed";
    /// A signature that the shared secret doesn't yield for this message.
    BadSignature, "bad_signature", "the message's signature is invalid: check that sender and collector have the same telemetry_secret";
    /// A signed message without one of the twelve standard keys.
    MissingField(&'static str: "…"), "missing_field", "the message lacks the required field {0}";
    /// A signed message with a value that no table can hold.
    BadField(&'static str: "…"), "bad_field", "the message's {0} is invalid";
    /// A signed message with some of the keys that identify a reading of ours, but not all of
    /// them, or with values that can't be an identity.
    BadIdentity, "bad_identity", "the message's ha_observer, ha_epoch, ha_seq or ha_v is missing or invalid";
    /// An observer with a name that many machines have, such as `localhost`, or that no host can have.
    NotAHost, "not_a_host", "the sender's host name is invalid or not unique, such as localhost";
    /// A life of its observer that begins in our future.
    EpochAhead, "epoch_ahead",
        "the agent's start time (epoch) is in the future: check the clocks of the sender and this collector";
    /// A signed message whose version isn't a whole number from 1.
    UnsupportedVersion, "unsupported_version", "the message's format version (ha_v) is invalid";
    /// A body from the message broker that isn't JSON.
    NotJson, "not_json", "the AMQP body is not JSON";
    /// A body from the message broker that is no notification: without a payload, or in an envelope of
    /// another version.
    NotAnEnvelope, "not_an_envelope", "the AMQP body is not an oslo.messaging version 2 notification";
    /// A proof that its observer's key doesn't yield for this message.
    BadProof, "bad_proof", "the message's MAC (ha_proof) is invalid: check the sender's host key";
    /// An observer and no proof of it.
    NoProof, "no_proof",
        "the message has no current MAC (ha_proof): upgrade the outdated agent that sent it, or set [collector] accept_legacy_agents = true";
    /// A proof that every host of the fleet can make, where the observer has a key of its own, or may have one: a collector
    /// with keys that has not read yet who has takes no other proofs.
    SharedProof, "shared_proof",
        "the message is authenticated with the shared secret, but its sender must use a host key";
    /// A proof by a key whose number isn't known for its observer.
    UnknownKey, "unknown_key", "the message is authenticated with an unknown host key";
    /// A proof by a key that was retired.
    ExpiredKey, "expired_key", "the message is authenticated with a retired host key";
    /// A message about another host than its observer, which may not look at others.
    WrongHost, "wrong_host", "the message reports on another host, but its sender is not in [collector] observers";
    /// A message that names another path than the one by which it came.
    OtherPath, "other_path", "the message arrived at a different address or topic than it was published to: behind NAT or a virtual IP, set [collector] accept_paths";
}

impl Refusal {
    /// Its place in [`Refusal::ALL`].
    pub fn index(self) -> usize {
        let is_it = |other: &Refusal| discriminant(other) == discriminant(&self);
        Refusal::ALL.iter().position(is_it).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_has_a_place_and_a_label_of_its_own() {
        for (index, refusal) in Refusal::ALL.into_iter().enumerate() {
            assert_eq!(refusal.index(), index, "{refusal:?}");
        }
        let labels = Refusal::ALL.map(Refusal::as_str);
        let distinct: std::collections::BTreeSet<_> = labels.into_iter().collect();
        assert_eq!(distinct.len(), Refusal::ALL.len());
    }

    #[test]
    fn the_words_name_the_field() {
        let refusal = Refusal::BadField("counter_volume");
        assert_eq!(
            refusal.to_string(),
            "the message's counter_volume is invalid"
        );
    }
}
