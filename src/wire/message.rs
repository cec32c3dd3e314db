//! Converts readings to signed datagrams, and datagrams to verified messages.
//!
//! A *message* is a map in Ceilometer's metering format, with additional `ha_*` entries. It is authenticated twice: by
//! Ceilometer's *signature*, which uses the secret that the fleet shares, and by a MAC (named `proof` in identifiers),
//! which uses the key of the host that took the reading.
//!
//! Sending is [`encode`] and then [`pack`]. Receiving is [`accept`].
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use ha_model::{
    Evidence, Identity, Meter, Reading, Received, ReceivedMeter, Sample, Secret, UtcTime, Value,
    Volume, as_count, is_host_name,
};
use rmp::encode::ByteBuf;

use super::keys::HostKey;
use super::pytext::{self, Dialect};
use super::{Refusal, Verifier, Via, entry, msgpack, proof, signature};

/// The format version sent as `ha_v`. A message with a higher version is still decoded, using the known fields, so that
/// an older collector does not see a newer agent as silent.
pub const VERSION: u64 = 1;

/// Encodes a reading as a signed msgpack message for one path. The signature is computed last, in the same way as in
/// current Ceilometer.
///
/// Floats are rounded so that Ceilometer's Python 2 and Python 3 verifiers format them identically (see
/// [`portable_float`]). The two verifiers then differ only for strings or maps inside lists, and no built-in meter uses
/// those.
///
/// An empty secret yields an empty signature, as in Ceilometer. [`receive`](crate::receive) rejects such a message.
pub fn encode(reading: &Reading, path: &str, signing: &Signing) -> Vec<u8> {
    let mut out = ByteBuf::with_capacity(TYPICAL_BYTES);
    msgpack::write_map(&mut out, &signed(reading, path, signing));
    out.into_vec()
}

/// Builds the signed message of a reading for one path, with its entries sorted by key.
pub fn signed(reading: &Reading, path: &str, signing: &Signing) -> Message {
    let mut message = unsigned_entries(reading, &signing.source, path);
    signing.sign(&mut message);
    message
}

/// The entries of an outgoing message.
pub type Message = Vec<(&'static str, Value)>;

/// The source name and keys used to sign messages. Readings are signed when they are sent, so a new secret also applies
/// to readings that are already queued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signing {
    source: String,
    secret: Secret,
    /// The key issued to this host, if any.
    host_key: Option<HostKey>,
    /// The cached MAC key that is derived from `secret` for the first reporter. An agent has only one reporter, so one
    /// cached key is enough. The inner `None` means that the secret is empty.
    derived_key: OnceLock<Option<HostKey>>,
}

impl Signing {
    /// Creates a signer that signs with the shared secret and derives each reporter's MAC key from it. `source` is
    /// Ceilometer's sample source.
    pub fn new(source: impl Into<String>, secret: Secret) -> Self {
        Signing {
            source: source.into(),
            secret,
            host_key: None,
            derived_key: OnceLock::new(),
        }
    }

    /// Computes MACs with the host's own key, if one is given.
    pub fn proving(self, host_key: Option<HostKey>) -> Self {
        Signing { host_key, ..self }
    }

    /// Derives the shared key for `reporter` in advance, so that clones of this signer do not each derive it again.
    pub fn ready_for(self, reporter: &str) -> Self {
        let derived_key = HostKey::shared(&self.secret, reporter).into();
        Signing {
            derived_key,
            ..self
        }
    }

    /// Adds the MAC and the signature to a message. The MAC is added first, so that the signature covers it. A message
    /// without `ha_observer` gets no MAC.
    pub fn sign<K: AsRef<str> + From<&'static str>>(&self, message: &mut Vec<(K, Value)>) {
        let reporter = entry(message, "ha_observer").and_then(Value::as_str);
        if let Some(key) = reporter.and_then(|reporter| self.mac_key_for(reporter)) {
            let proof = proof::compute_entry(message, &key);
            set_entry(message, proof::KEY, proof);
        }
        let signature = signature::sign(message, &self.secret);
        set_entry(message, signature::KEY, signature);
    }

    pub(super) fn source(&self) -> &str {
        &self.source
    }

    /// Returns the key for a reporter's MACs: the host's own key, or else one derived from the shared secret.
    pub(super) fn mac_key_for(&self, reporter: &str) -> Option<Cow<'_, HostKey>> {
        if let Some(key) = &self.host_key {
            return Some(Cow::Borrowed(key));
        }
        let derive = || HostKey::shared(&self.secret, reporter);
        match self.derived_key.get_or_init(derive) {
            Some(key) if key.host() == reporter => Some(Cow::Borrowed(key)),
            // The cache holds no key for this reporter.
            _ => derive().map(Cow::Owned),
        }
    }
}

/// Sets a message's entry, adding it if it is missing.
fn set_entry<K: AsRef<str> + From<&'static str>>(
    message: &mut Vec<(K, Value)>,
    key: &'static str,
    text: String,
) {
    match message.iter_mut().find(|(name, _)| name.as_ref() == key) {
        Some((_, value)) => *value = text.into(),
        None => message.push((key.into(), text.into())),
    }
}

/// Packs encoded messages into datagrams, in order. A single message is sent unchanged, and several messages are sent
/// as a list. Each datagram has at most `limit` bytes. The exception is an oversized message, which is sent alone and
/// may be dropped by the network.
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
    // A list's header holds its length, so it can only be prepended once the datagram is complete.
    for datagram in &mut datagrams {
        if datagram.messages > 1 {
            let head = msgpack::list_head(datagram.messages);
            datagram.bytes.splice(..0, head);
        }
    }
    datagrams
}

/// An encoded datagram and its message count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// The UDP payload.
    pub bytes: Vec<u8>,
    /// The number of messages in the payload.
    pub messages: usize,
}

impl Datagram {
    /// Whether another message of `bytes` bytes fits, allowing for the list header.
    fn has_room(&self, bytes: usize, limit: usize) -> bool {
        let head = msgpack::list_head(self.messages + 1).len();
        self.messages < msgpack::MESSAGES_MAX && head + self.bytes.len() + bytes <= limit
    }
}

/// Verifies a decoded message, then extracts its fields.
pub fn accept<K: AsRef<str>>(
    message: Vec<(K, Value)>,
    verifier: &Verifier,
    via: Via<'_>,
) -> Result<Received, Refusal> {
    let proof = verifier.authenticate_message(&message)?;
    let fields = Fields {
        entries: message,
        search_start: 0,
    };
    let mut received = fields.into_received()?;
    received.evidence.proof = proof;
    verifier.check_origin(&received, via)?;
    Ok(received)
}

/// The typical size of a message, so that encoding allocates only once.
const TYPICAL_BYTES: usize = 768;

/// Builds a message's entries, sorted by key, which makes the verifier's sort cheap. The MAC and the signature get
/// placeholders, so that [`Signing::sign`] can fill them in without changing the order.
fn unsigned_entries(reading: &Reading, source: &str, path: &str) -> Vec<(&'static str, Value)> {
    // There is no `..`, so that a new field must be handled here.
    let Reading {
        identity,
        message_id,
        sample,
    } = reading;
    let Identity {
        reporter,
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
        Volume::Float(number) => portable_float(*number),
    };
    let metadata = metadata
        .iter()
        .map(|(key, value)| (key.clone(), portable_value(value)));
    [
        ("counter_name", name.as_ref().into()),
        ("counter_type", kind.as_str().into()),
        ("counter_unit", unit.as_ref().into()),
        ("counter_volume", volume),
        ("ha_epoch", (*epoch).into()),
        ("ha_observer", reporter.as_str().into()),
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

/// Applies [`portable_float`] to floats at the top level and in maps. Both Python dialects already format floats in
/// lists identically.
fn portable_value(value: &Value) -> Value {
    match value {
        Value::Float(number) => portable_float(*number),
        Value::Map(entries) => {
            let entries = entries
                .iter()
                .map(|(key, value)| (key.clone(), portable_value(value)));
            Value::Map(entries.collect())
        }
        other => other.clone(),
    }
}

/// Rounds a float so that Python 2 and Python 3 verifiers format it identically: at most six decimal places and twelve
/// significant digits. A float from 1e11 up to 1e16 is converted to an integer, because Python 2 would write `1e+11`
/// where Python 3 writes `100000000000.0`.
pub(super) fn portable_float(number: f64) -> Value {
    // Small whole numbers are the common case, and both dialects format them identically.
    if as_count(number).is_some() {
        return Value::Float(number);
    }
    let rounded = round_to_six_places(number);
    if python_text(rounded, Dialect::Old) == python_text(rounded, Dialect::Current) {
        return Value::Float(rounded);
    }
    // The versions disagree, so keep only the twelve significant digits that Python 2 prints: one before the point and
    // eleven after it.
    let twelve_digits: f64 = format!("{rounded:.11e}").parse().unwrap_or(rounded);
    // From 1e16, both versions use scientific notation.
    let is_scientific_only_in_python_2 = (1e11..1e16).contains(&twelve_digits.abs());
    if is_scientific_only_in_python_2 && let Ok(whole) = format!("{twelve_digits:.0}").parse() {
        return Value::Int(whole);
    }
    Value::Float(twelve_digits)
}

fn round_to_six_places(number: f64) -> f64 {
    let rounded = (number * 1e6).round() / 1e6;
    // The multiplication overflows for huge numbers, which have no decimal places to round anyway.
    if rounded.is_finite() { rounded } else { number }
}

/// Returns Python's `str(number)`.
fn python_text(number: f64, dialect: Dialect) -> String {
    let mut text = String::new();
    pytext::write_str(&mut text, &Value::Float(number), dialect);
    text
}

/// The entries of a verified message. Unknown entries are ignored, because newer senders may add keys. The signature
/// check has already covered those entries.
struct Fields<K> {
    entries: Vec<(K, Value)>,
    /// The index where the next search starts. Senders sort their keys, and fields are requested in roughly that order.
    search_start: usize,
}

impl<K: AsRef<str>> Fields<K> {
    fn into_received(mut self) -> Result<Received, Refusal> {
        Ok(Received {
            identity: self.take_identity()?,
            message_id: self.take_text("message_id")?,
            signature: self.take_text(signature::KEY)?,
            project_id: self.take_nullable_text("project_id")?,
            resource_id: self.take_text("resource_id")?,
            metadata: Arc::new(self.take_required("resource_metadata")?),
            source: self.take_text("source")?,
            timestamp: self.take_time("timestamp")?,
            user_id: self.take_nullable_text("user_id")?,
            meter: ReceivedMeter {
                name: self.take_text("counter_name")?,
                kind: self.take_nullable_text("counter_type")?,
                unit: self.take_nullable_text("counter_unit")?,
            },
            volume: self.take_volume("counter_volume")?,
            path: self.take_path()?,
            evidence: Evidence::default(),
            arrived_at: None,
        })
    }

    /// Moves a value out of the message. Each name is requested only once.
    fn take(&mut self, name: &str) -> Option<Value> {
        // Search from `search_start` to the end, and then wrap around.
        let mut indexes = (self.search_start..self.entries.len()).chain(0..self.search_start);
        let index = indexes.find(|&index| {
            let entry = self.entries.get(index);
            entry.is_some_and(|(key, _)| key.as_ref() == name)
        })?;
        let (_, value) = self.entries.get_mut(index)?;
        self.search_start = index + 1;
        Some(std::mem::replace(value, Value::Null))
    }

    fn take_required(&mut self, name: &'static str) -> Result<Value, Refusal> {
        self.take(name).ok_or(Refusal::MissingField(name))
    }

    /// Reads the identity from `ha_v`, `ha_observer`, `ha_epoch` and `ha_seq`. A plain Ceilometer message has none of
    /// these fields. A message that has only some of them is rejected.
    fn take_identity(&mut self) -> Result<Option<Identity>, Refusal> {
        let names = ["ha_epoch", "ha_observer", "ha_seq", "ha_v"];
        let values = names.map(|name| self.take(name));
        if values.iter().all(Option::is_none) {
            return Ok(None);
        }
        let [
            Some(epoch),
            Some(Value::Text(reporter)),
            Some(seq),
            Some(version),
        ] = values
        else {
            return Err(Refusal::BadIdentity);
        };
        // Any version from 1 is accepted, including future ones; see `VERSION`.
        let is_supported = version.as_u64().is_some_and(|version| version > 0);
        if !is_supported {
            return Err(Refusal::UnsupportedVersion);
        }
        if !is_host_name(&reporter) {
            return Err(Refusal::NotAHost);
        }
        let epoch = epoch.as_u64().ok_or(Refusal::BadIdentity)?;
        // Sequence numbers start at 1.
        let Some(seq @ 1..) = seq.as_u64() else {
            return Err(Refusal::BadIdentity);
        };
        Ok(Some(Identity {
            reporter,
            epoch,
            seq,
        }))
    }

    /// Reads `ha_path`, which a plain Ceilometer message does not have.
    fn take_path(&mut self) -> Result<Option<String>, Refusal> {
        match self.take("ha_path") {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(_) => Err(Refusal::BadField("ha_path")),
        }
    }

    fn take_text(&mut self, name: &'static str) -> Result<String, Refusal> {
        self.take_nullable_text(name)?
            .ok_or(Refusal::BadField(name))
    }

    /// Reads a nullable string. Numbers are converted to text and booleans to 0 or 1, as a database does for a text
    /// column.
    fn take_nullable_text(&mut self, name: &'static str) -> Result<Option<String>, Refusal> {
        let value = match self.take_required(name)? {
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

    /// Reads a number, null or a numeric string, all of which Ceilometer's database backends accepted.
    fn take_volume(&mut self, name: &'static str) -> Result<Option<f64>, Refusal> {
        let number = match self.take_required(name)? {
            Value::Null => return Ok(None),
            Value::Text(text) => text.trim().parse().ok(),
            other => other.as_f64(),
        };
        number.map(Some).ok_or(Refusal::BadField(name))
    }

    fn take_time(&mut self, name: &'static str) -> Result<Option<UtcTime>, Refusal> {
        let time = match self.take_required(name)? {
            Value::Null => return Ok(None),
            Value::Text(text) => UtcTime::parse(&text).ok(),
            _ => None,
        };
        time.map(Some).ok_or(Refusal::BadField(name))
    }
}
