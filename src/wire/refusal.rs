//! Pure. Why a datagram or a body, or one message of it, was not taken.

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
    UnsupportedType, "unsupported_type", "the message holds a type that no metering message has";
    /// A string that isn't UTF-8.
    BadText, "bad_text", "the message holds a string that is not UTF-8";
    /// Maps and lists within each other beyond the limit.
    TooDeep, "too_deep", "the message is nested too deeply";
    /// More values than the limit.
    TooManyEntries, "too_many_entries", "the message has too many entries";
    /// A list of more messages than the limit.
    TooManyMessages, "too_many_messages", "the datagram or body has too many messages";
    /// One key twice in one map: two readers could understand it in two ways.
    DuplicateKey, "duplicate_key", "the message has a key twice in one map";
    /// Something else where a message should be.
    NotAMap, "not_a_map", "the message is not a map";
    /// No signature, or an empty one.
    NoSignature, "no_signature", "the message is not signed";
    /// A signature that the shared secret doesn't yield for this message.
    BadSignature, "bad_signature", "the message's signature is wrong";
    /// A signed message without one of the twelve standard keys.
    MissingField(&'static str: "…"), "missing_field", "the message has no {0}";
    /// A signed message with a value that no table can hold.
    BadField(&'static str: "…"), "bad_field", "the message's {0} has no meaning";
    /// A signed message with some of the keys that identify a reading of ours, but not all of
    /// them, or with values that can't be an identity.
    BadIdentity, "bad_identity", "the message's observer, epoch and sequence do not make an identity";
    /// An observer with a name that many machines have, such as `localhost`, or that no host can have.
    NotAHost, "not_a_host", "the message's observer has no name of one host";
    /// A life of its observer that begins in our future.
    EpochAhead, "epoch_ahead",
        "the message's epoch is ahead of this collector's clock: the sender's clock was wrong when it started, or ours is";
    /// A signed message whose version isn't a whole number from 1.
    UnsupportedVersion, "unsupported_version", "the message's version has no meaning";
    /// A body from the message broker that isn't JSON.
    NotJson, "not_json", "the body is not JSON";
    /// A body from the message broker that is no notification: without a payload, or in an envelope of
    /// another version.
    NotAnEnvelope, "not_an_envelope", "the body is not a notification of oslo.messaging, version 2";
    /// A proof that its observer's key doesn't yield for this message.
    BadProof, "bad_proof", "the message's proof is wrong";
    /// An observer and no proof of it.
    NoProof, "no_proof",
        "the message has no current MAC (ha_proof): upgrade the 3bc7489 agent that sent it, or set [collector] accept_legacy_agents = true";
    /// A proof that every host of the fleet can make, where the observer has a key of its own, or may have one: a collector
    /// with keys that has not read yet who has takes no other proofs.
    SharedProof, "shared_proof",
        "the message's proof is by the secret that the fleet shares, and its observer has a key of its own";
    /// A proof by a key whose number isn't known for its observer.
    UnknownKey, "unknown_key", "the message's proof is by a key that is not known";
    /// A proof by a key that was retired.
    ExpiredKey, "expired_key", "the message's proof is by a key that was retired";
    /// A message about another host than its observer, which may not look at others.
    WrongHost, "wrong_host", "the message is about another host than the one that sent it";
    /// A message that names another path than the one by which it came.
    OtherPath, "other_path", "the message came by another way than the one it names";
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
            "the message's counter_volume has no meaning"
        );
    }
}
