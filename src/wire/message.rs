//! Converts readings to signed datagrams, and datagrams to verified messages.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use rmp::encode::ByteBuf;

use super::keys::HostKey;
use super::pytext::{self, Dialect};
use super::{Frame, Refusal, Verifier, Via, entry, envelope, is_frame, msgpack, proof, signature};
use crate::model::{
    Evidence, Identity, Meter, Reading, Received, ReceivedMeter, Sample, Secret, UtcTime, Value,
    Volume, as_count, is_host_name,
};

/// What we write as `ha_v`. A message with a greater one is read all the same, by the keys that
/// are known here: a newer agent must not fall silent at an older collector.
pub const VERSION: u64 = 1;

/// Makes the signed message of a reading for one path, in msgpack. It is signed last, as current
/// Ceilometer signs.
///
/// Doubles are brought into a form whose text old and new verifiers agree on (see [`agreed`]).
/// Only text or maps inside lists are left on which the two differ; no meter of ours has any.
///
/// An empty secret yields an empty signature, as in Ceilometer, which [`receive`] refuses.
pub fn encode(reading: &Reading, path: &str, signing: &Signing) -> Vec<u8> {
    let mut out = ByteBuf::with_capacity(USUAL_BYTES);
    msgpack::write_map(&mut out, &signed(reading, path, signing));
    out.into_vec()
}

/// The signed message of a reading for one path, its entries in sorted order of their keys.
pub fn signed(reading: &Reading, path: &str, signing: &Signing) -> Message {
    let mut message = entries(reading, &signing.source, path);
    signing.sign(&mut message);
    message
}

/// A message of ours.
pub type Message = Vec<(&'static str, Value)>;

/// What makes a message of a reading. Readings are signed when they are sent and not before, so that a
/// new secret holds for those that wait as well.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signing {
    source: String,
    secret: Secret,
    /// The key that its host was issued.
    own: Option<HostKey>,
    /// The one that the secret yields for the first observer: an agent has no other.
    shared: OnceLock<Option<HostKey>>,
}

impl Signing {
    /// Signs with the secret that the fleet shares, and proves with what it yields for each observer. `source` is
    /// Ceilometer's sample source.
    pub fn new(source: impl Into<String>, secret: Secret) -> Self {
        Signing {
            source: source.into(),
            secret,
            own: None,
            shared: OnceLock::new(),
        }
    }

    /// The same, with proofs by the host's own key if there is one.
    pub fn proving(self, own: Option<HostKey>) -> Self {
        Signing { own, ..self }
    }

    /// The same with the key at hand that the secret yields for this observer, so that no copy has to derive it.
    pub fn ready_for(self, observer: &str) -> Self {
        let shared = HostKey::shared(&self.secret, observer).into();
        Signing { shared, ..self }
    }

    /// Puts proof and signature into a message: the proof comes first, so that the signature covers it too. One that names no
    /// observer has nothing to prove.
    pub fn sign<K: AsRef<str> + From<&'static str>>(&self, message: &mut Vec<(K, Value)>) {
        let observer = entry(message, "ha_observer").and_then(Value::as_str);
        if let Some(key) = observer.and_then(|observer| self.key_of(observer)) {
            let proof = proof::make(message, &key);
            put(message, proof::KEY, proof);
        }
        let signature = signature::sign(message, &self.secret);
        put(message, signature::KEY, signature);
    }

    pub(super) fn source(&self) -> &str {
        &self.source
    }

    pub(super) fn key_of(&self, observer: &str) -> Option<Cow<'_, HostKey>> {
        let derive = || HostKey::shared(&self.secret, observer);
        let ready = self.own.as_ref().or_else(|| {
            let first = self.shared.get_or_init(derive).as_ref();
            first.filter(|key| key.host() == observer)
        });
        ready
            .map(Cow::Borrowed)
            .or_else(|| derive().map(Cow::Owned))
    }
}

fn put<K: AsRef<str> + From<&'static str>>(
    message: &mut Vec<(K, Value)>,
    key: &'static str,
    text: String,
) {
    match message.iter_mut().find(|(known, _)| known.as_ref() == key) {
        Some((_, value)) => *value = text.into(),
        None => message.push((key.into(), text.into())),
    }
}

/// Fills datagrams with encoded messages, in order: one message goes as it is, several as a list.
/// Each datagram has at most `limit` bytes, but for a message that alone has more: it goes alone,
/// and whether it arrives is for the network to say.
pub fn pack(messages: Vec<Vec<u8>>, limit: usize) -> Vec<Datagram> {
    let mut datagrams: Vec<Datagram> = Vec::new();
    for message in messages {
        match datagrams.last_mut() {
            Some(last) if last.has_room(message.len(), limit) => {
                last.bytes.extend(message);
                last.messages += 1;
            }
            _ => datagrams.push(Datagram {
                bytes: message,
                messages: 1,
            }),
        }
    }
    let lists = datagrams.iter_mut().filter(|one| one.messages > 1);
    for list in lists {
        let head = msgpack::list_head(list.messages);
        list.bytes.splice(..0, head);
    }
    datagrams
}

/// Bytes to send at once, and how many messages they hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// What goes over the wire.
    pub bytes: Vec<u8>,
    /// Messages in it.
    pub messages: usize,
}

impl Datagram {
    /// Whether one more message of so many bytes fits, with the head of a list before all of them.
    fn has_room(&self, bytes: usize, limit: usize) -> bool {
        let head = msgpack::list_head(self.messages + 1).len();
        self.messages < msgpack::MESSAGES_MAX && head + self.bytes.len() + bytes <= limit
    }
}

/// Verifies and decodes a datagram in either format. In Ceilometer's, one bad message costs one message.
pub fn receive(
    datagram: &[u8],
    verifier: &Verifier,
    via: Via<'_>,
) -> (Vec<Received>, Vec<Refusal>) {
    if is_frame(datagram) {
        return match Frame::open(datagram) {
            Ok(frame) => frame.receive(verifier, via),
            Err(refusal) => (Vec::new(), vec![refusal]),
        };
    }
    let messages = msgpack::messages(datagram);
    accept_each(messages.into_iter(), verifier, via)
}

/// Takes a body from a message broker apart and every message through [`accept`]. What can't be opened is
/// one refusal.
pub fn receive_body(
    body: &[u8],
    verifier: &Verifier,
    via: Via<'_>,
) -> (Vec<Received>, Vec<Refusal>) {
    match envelope::open(body) {
        Ok(body) => accept_each(body.messages(), verifier, via),
        Err(refusal) => (Vec::new(), vec![refusal]),
    }
}

fn accept_each<K: AsRef<str>>(
    messages: impl Iterator<Item = Result<Vec<(K, Value)>, Refusal>>,
    verifier: &Verifier,
    via: Via<'_>,
) -> (Vec<Received>, Vec<Refusal>) {
    let mut received: Vec<Received> = Vec::with_capacity(messages.size_hint().0);
    let mut refusals = Vec::new();
    for message in messages {
        match message.and_then(|message| accept(message, verifier, via)) {
            Ok(mut message) => {
                if let Some(before) = received.last()
                    && before.metadata == message.metadata
                {
                    message.metadata = Arc::clone(&before.metadata);
                }
                received.push(message);
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    (received, refusals)
}

/// Verifies one decoded message and only then reads it.
pub fn accept<K: AsRef<str>>(
    message: Vec<(K, Value)>,
    verifier: &Verifier,
    via: Via<'_>,
) -> Result<Received, Refusal> {
    let proof = verifier.check(&message)?;
    let fields = Fields {
        entries: message,
        next: 0,
    };
    let mut received = fields.read()?;
    received.evidence.proof = proof;
    verifier.check_origin(&received, via)?;
    Ok(received)
}

/// The room a message usually needs, so that encoding reserves memory once.
const USUAL_BYTES: usize = 768;

/// Every entry, the signature still null. Nothing is left out by `..`: a new field has to find its
/// place here. In sorted order, because a verifier has to sort, and finds it done.
fn entries(reading: &Reading, source: &str, path: &str) -> Vec<(&'static str, Value)> {
    let Reading {
        identity,
        message_id,
        sample,
    } = reading;
    let Identity {
        observer,
        epoch,
        seq,
    } = identity;
    let Sample {
        meter: Meter { name, kind, unit },
        volume,
        resource_id,
        user_id,
        project_id,
        timestamp,
        metadata,
    } = sample;
    let text_or_null = |text: &Option<String>| text.as_deref().map_or(Value::Null, Value::from);
    let volume = match volume {
        Volume::Int(number) => Value::Int((*number).into()),
        Volume::Float(number) => agreed(*number),
    };
    let metadata = metadata
        .iter()
        .map(|(key, value)| (key.clone(), agreed_value(value)));
    [
        ("counter_name", name.as_ref().into()),
        ("counter_type", kind.as_str().into()),
        ("counter_unit", unit.as_ref().into()),
        ("counter_volume", volume),
        ("ha_epoch", (*epoch).into()),
        ("ha_observer", observer.as_str().into()),
        ("ha_path", path.into()),
        (proof::KEY, "".into()),
        ("ha_seq", (*seq).into()),
        ("ha_v", VERSION.into()),
        ("message_id", message_id.as_str().into()),
        (signature::KEY, Value::Null),
        ("project_id", text_or_null(project_id)),
        ("resource_id", resource_id.as_str().into()),
        ("resource_metadata", Value::Map(metadata.collect())),
        ("source", source.into()),
        ("timestamp", timestamp.to_string().into()),
        ("user_id", text_or_null(user_id)),
    ]
    .into()
}

/// Doubles alone or in maps; inside lists both dialects print them alike anyway.
fn agreed_value(value: &Value) -> Value {
    match value {
        Value::Float(number) => agreed(*number),
        Value::Map(entries) => {
            let entries = entries.iter();
            let entries = entries.map(|(key, value)| (key.clone(), agreed_value(value)));
            Value::Map(entries.collect())
        }
        other => other.clone(),
    }
}

/// A double as old and current verifiers print it alike: at most six places and twelve digits,
/// and from 1e11 on, where the one writes `1e+11` and the other `100000000000.0`, an integer.
pub(super) fn agreed(number: f64) -> Value {
    if as_count(number).is_some() {
        return Value::Float(number);
    }
    let millionths = (number * 1e6).round() / 1e6;
    let rounded = if millionths.is_finite() {
        millionths
    } else {
        number
    };
    let text = |dialect| {
        let mut text = String::new();
        pytext::write_str(&mut text, &Value::Float(rounded), dialect);
        text
    };
    if text(Dialect::Old) == text(Dialect::Current) {
        return Value::Float(rounded);
    }
    let shorter: f64 = format!("{rounded:.11e}").parse().unwrap_or(rounded);
    match format!("{shorter:.0}").parse() {
        // From 1e16 on both print a double in the scientific form again.
        Ok(whole) if (1e11..1e16).contains(&shorter.abs()) => Value::Int(whole),
        _ => Value::Float(shorter),
    }
}

/// The entries of a verified message. What nobody takes is let go of: newer senders have more keys, and they were signed.
struct Fields<K> {
    entries: Vec<(K, Value)>,
    /// Where the next one is looked for first: senders sort their keys, and they are asked for in about that order.
    next: usize,
}

impl<K: AsRef<str>> Fields<K> {
    fn read(mut self) -> Result<Received, Refusal> {
        Ok(Received {
            identity: self.identity()?,
            message_id: self.text("message_id")?,
            signature: self.text(signature::KEY)?,
            project_id: self.nullable_text("project_id")?,
            resource_id: self.text("resource_id")?,
            metadata: Arc::new(self.required("resource_metadata")?),
            source: self.text("source")?,
            timestamp: self.time("timestamp")?,
            user_id: self.nullable_text("user_id")?,
            meter: ReceivedMeter {
                name: self.text("counter_name")?,
                kind: self.nullable_text("counter_type")?,
                unit: self.nullable_text("counter_unit")?,
            },
            volume: self.volume("counter_volume")?,
            path: match self.take("ha_path") {
                None | Some(Value::Null) => None,
                Some(Value::Text(text)) => Some(text),
                Some(_) => return Err(Refusal::BadField("ha_path")),
            },
            evidence: Evidence::default(),
            arrived_at: None,
        })
    }

    /// Takes a value out; each is asked for once.
    fn take(&mut self, name: &str) -> Option<Value> {
        let (before, after) = self.entries.split_at_mut_checked(self.next)?;
        let mut entries = (self.next..).zip(after).chain((0..).zip(before));
        let (at, (_, value)) = entries.find(|(_, (key, _))| key.as_ref() == name)?;
        self.next = at + 1;
        Some(std::mem::replace(value, Value::Null))
    }

    fn required(&mut self, name: &'static str) -> Result<Value, Refusal> {
        self.take(name).ok_or(Refusal::MissingField(name))
    }

    /// All of version, observer, epoch and sequence make an identity, none of them is a plain
    /// Ceilometer sender, and anything between is refused.
    fn identity(&mut self) -> Result<Option<Identity>, Refusal> {
        let names = ["ha_epoch", "ha_observer", "ha_seq", "ha_v"];
        let (epoch, observer, seq, version) = match names.map(|name| self.take(name)) {
            [None, None, None, None] => return Ok(None),
            [
                Some(epoch),
                Some(Value::Text(observer)),
                Some(seq),
                Some(version),
            ] => (epoch.as_u64(), observer, seq.as_u64(), version.as_u64()),
            _ => return Err(Refusal::BadIdentity),
        };
        if version.is_none_or(|version| version == 0) {
            return Err(Refusal::UnsupportedVersion);
        }
        if !is_host_name(&observer) {
            return Err(Refusal::NotAHost);
        }
        let (Some(epoch), Some(seq @ 1..)) = (epoch, seq) else {
            return Err(Refusal::BadIdentity);
        };
        Ok(Some(Identity {
            observer,
            epoch,
            seq,
        }))
    }

    fn text(&mut self, name: &'static str) -> Result<String, Refusal> {
        self.nullable_text(name)?.ok_or(Refusal::BadField(name))
    }

    /// Text, or a number's text, as a database puts a number into a text column; a truth value is a
    /// number there.
    fn nullable_text(&mut self, name: &'static str) -> Result<Option<String>, Refusal> {
        let value = match self.required(name)? {
            Value::Null => return Ok(None),
            Value::Text(text) => return Ok(Some(text)),
            Value::Bool(truth) => Value::Int(truth.into()),
            number @ (Value::Int(_) | Value::Float(_)) => number,
            Value::List(_) | Value::Map(_) => return Err(Refusal::BadField(name)),
        };
        let mut text = String::new();
        pytext::write_str(&mut text, &value, Dialect::Current);
        Ok(Some(text))
    }

    /// A number, null, or text that reads as a number, as the original's databases took them.
    fn volume(&mut self, name: &'static str) -> Result<Option<f64>, Refusal> {
        let number = match self.required(name)? {
            Value::Null => return Ok(None),
            Value::Text(text) => text.trim().parse().ok(),
            other => other.as_f64(),
        };
        number.map(Some).ok_or(Refusal::BadField(name))
    }

    fn time(&mut self, name: &'static str) -> Result<Option<UtcTime>, Refusal> {
        let time = match self.required(name)? {
            Value::Null => return Ok(None),
            Value::Text(text) => UtcTime::parse(&text).ok(),
            _ => None,
        };
        time.map(Some).ok_or(Refusal::BadField(name))
    }
}
