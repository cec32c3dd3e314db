//! Fuzz targets for datagrams, AMQP bodies, messages and the domain XML that becomes message metadata.

use std::time::Duration;

use ha_agent::pollsters::libvirt::domain::{self, Domain};
use ha_config::pipeline::Emitter;
use ha_model::{
    Identity, Metadata, Reading, Received, Sample, Secret, UtcTime, Value, Volume, is_host_name,
    metadata, meters,
};
use ha_wire::pytext::{self, Dialect};
use ha_wire::{Refusal, envelope, msgpack, signature};

const SECRET: &str = "a shared secret";
/// The maximum UDP payload over IPv4.
const PAYLOAD_MAX: usize = 65_507;
/// The datagram size limit for `pack`, equal to the one that a publisher uses on Ethernet.
const LIMIT: usize = 1_472;

type Entries = Vec<(String, Value)>;

/// Fuzzes the whole UDP receive path. Input without a valid signature gets no further than verification, so the target
/// also signs each decoded message and receives it again.
pub(super) fn datagram(bytes: &[u8]) {
    let secret = Secret::new(SECRET);
    let messages = msgpack::messages(bytes);
    assert!(messages.len() <= msgpack::MESSAGES_MAX + 1);
    let (received, refusals) = ha_wire::receive(
        bytes,
        &ha_wire::Verifier::new(secret.clone()),
        ha_wire::Via::Anywhere,
    );
    // A compact frame counts as one invalid msgpack message here. The `frame` target covers authentic frames.
    assert_eq!(received.len() + refusals.len(), messages.len());
    received.iter().for_each(check_received);
    let (forged, _) = ha_wire::receive(
        bytes,
        &ha_wire::Verifier::new(Secret::new("another secret")),
        ha_wire::Via::Anywhere,
    );
    assert!(forged.is_empty() || received.is_empty());

    let messages = messages.into_iter().flatten().map(own);
    let signed: Vec<Entries> = messages
        .flat_map(|message| [sign(message.clone()), sign(completed(message))])
        .collect();
    let accepted: Vec<Received> = signed.iter().filter_map(accept).collect();
    accepted.iter().for_each(check_received);
    check_transport(&signed, &accepted);
}

/// Fuzzes the AMQP receive path. As for datagrams, each decoded message is also signed and received again, both alone
/// and in a newly encoded body.
pub(super) fn amqp_body(bytes: &[u8]) {
    let verifier = ha_wire::Verifier::new(Secret::new(SECRET));
    let via = ha_wire::Via::Topic("metering_ha");
    let (received, refusals) = ha_wire::receive_body(bytes, &verifier, via);
    received.iter().for_each(check_received);
    let _ = ha_wire::nova::read(bytes);
    let body = match envelope::open(bytes) {
        Ok(body) => body,
        Err(refusal) => {
            assert_eq!(refusals, [refusal]);
            return assert!(received.is_empty());
        }
    };
    let messages: Vec<_> = body.messages().collect();
    assert!(messages.len() <= envelope::BODY_MESSAGES_MAX + 1);
    assert_eq!(received.len() + refusals.len(), messages.len());
    for message in messages.into_iter().flatten().map(own) {
        let [alone, whole] = [sign(message.clone()), sign(completed(message))];
        let accepted = [&alone, &whole].map(accept);
        accepted.iter().flatten().for_each(check_received);
        check_body(&[alone, whole]);
    }
}

/// Checks that messages round-trip through a body.
fn check_body(messages: &[Entries]) {
    let notification = envelope::Notification {
        host: "h",
        event_type: "t",
        id: 1,
        at: UtcTime::from_unix_micros(0),
    };
    // NaN and the infinities can be decoded but not encoded.
    let Some(bytes) = envelope::encode(&notification, messages) else {
        return;
    };
    let Ok(body) = envelope::open(&bytes) else {
        return assert!(bytes.len() > envelope::BODY_BYTES_MAX);
    };
    let read: Vec<Entries> = body.messages().map(|read| own(read.unwrap())).collect();
    assert_eq!(read.len(), messages.len());
    for (read, sent) in read.into_iter().zip(messages) {
        assert!(is_same(&Value::Map(read), &Value::Map(sent.clone())));
    }
}

/// Builds a valid message and replaces its entries with the given ones. This exposes each field parser to any value
/// that an authenticated sender could send.
fn completed(message: Entries) -> Entries {
    let sample = sample(Metadata::new());
    let encoded = ha_wire::encode(
        &reading(sample),
        "udp://h:1",
        &ha_wire::Signing::new("openstack", Secret::new("x")),
    );
    let mut complete = own(msgpack::messages(&encoded).remove(0).unwrap());
    for (key, value) in message {
        complete.retain(|(known, _)| *known != key);
        complete.push((key, value));
    }
    complete
}

fn sign(mut message: Entries) -> Entries {
    // Remove any existing signature entry, because no real sender signs a message that already has one. If that entry
    // held a map, the map would be included in the signed text and then overwritten by the signature.
    message.retain(|(key, _)| key != signature::KEY);
    ha_wire::Signing::new("openstack", Secret::new(SECRET)).sign(&mut message);
    message
}

/// Receives a signed message. Whatever its fields contain, its signature and MAC must verify, unless the message was
/// too large to sign. Changing one digit of the signature must make verification fail.
fn accept(signed: &Entries) -> Option<Received> {
    let verifier = ha_wire::Verifier::new(Secret::new(SECRET));
    let accept = |message| ha_wire::accept(message, &verifier, ha_wire::Via::Anywhere);
    let outcome = accept(signed.clone());
    let mut forged = signed.clone();
    let mut entries = forged.iter_mut();
    let (_, signature) = entries.find(|(key, _)| key == signature::KEY).unwrap();
    if *signature == Value::from("") {
        assert_eq!(outcome, Err(Refusal::NoSignature));
        return None;
    }
    let wrong = [Refusal::BadSignature, Refusal::BadProof, Refusal::NoProof];
    assert!(
        !outcome
            .as_ref()
            .is_err_and(|refusal| wrong.contains(refusal)),
        "{outcome:?} of {signed:?}"
    );
    *signature = altered(signature.as_str().unwrap()).into();
    assert_eq!(
        accept(forged),
        Err(Refusal::BadSignature),
        "a changed signature was accepted"
    );
    outcome.ok()
}

fn altered(signature: &str) -> String {
    let other = if signature.starts_with('0') { "1" } else { "0" };
    format!("{other}{}", &signature[1..])
}

fn check_received(message: &Received) {
    if let Some(identity) = &message.identity {
        assert!(identity.seq > 0 && is_host_name(&identity.reporter));
    }
    assert_eq!(message.signature.len(), 64);
    if let Some(time) = message.timestamp {
        assert_eq!(UtcTime::parse(&time.to_string()).unwrap(), time);
    }
}

/// Checks that messages packed into datagrams arrive intact and in order.
fn check_transport(signed: &[Entries], accepted: &[Received]) {
    let encoded: Vec<Vec<u8>> = signed.iter().map(encoded).collect();
    if encoded
        .iter()
        .any(|bytes| bytes.len() > msgpack::DATAGRAM_BYTES_MAX)
    {
        return;
    }
    let mut arrived = Vec::new();
    let mut count = 0;
    for datagram in ha_wire::pack(encoded, LIMIT) {
        count += datagram.messages;
        arrived.extend(
            ha_wire::receive(
                &datagram.bytes,
                &ha_wire::Verifier::new(Secret::new(SECRET)),
                ha_wire::Via::Anywhere,
            )
            .0,
        );
    }
    assert_eq!(count, signed.len());
    assert_eq!(arrived.len(), accepted.len());
    for (arrived, sent) in arrived.iter().zip(accepted) {
        assert_eq!(arrived.signature, sent.signature);
        assert!(is_same(&arrived.metadata, &sent.metadata));
    }
}

/// Fuzzes single messages. Each message must round-trip through msgpack, and its signature must not depend on the order
/// of its entries. Its floats must be formatted without loss, and it must be deliverable as a reading's metadata.
pub(super) fn message(bytes: &[u8]) {
    for message in msgpack::messages(bytes).into_iter().flatten().map(own) {
        let bytes = encoded(&message);
        match msgpack::messages(&bytes).remove(0) {
            Ok(again) => assert!(is_same(
                &Value::Map(own(again)),
                &Value::Map(message.clone())
            )),
            Err(refusal) => assert_eq!(refusal, Refusal::TooLarge),
        }
        check_texts(&message);
        let secret = Secret::new(SECRET);
        let signature = signature::sign(&message, &secret);
        let reversed: Entries = message.iter().rev().cloned().collect();
        assert_eq!(signature::sign(&reversed, &secret), signature);
        check_as_metadata(message);
    }
    check_time(&String::from_utf8_lossy(bytes));
}

fn check_texts(message: &Entries) {
    for (_, value) in message {
        let mut text = String::new();
        pytext::write_str(&mut text, value, Dialect::Current);
        if let Value::Float(number) = value {
            let back: f64 = text.parse().unwrap();
            assert!(back.to_bits() == number.to_bits() || back.is_nan());
        }
    }
}

fn check_as_metadata(message: Entries) {
    let sent = reading(sample(message.into_iter().collect()));
    let encoded = ha_wire::encode(
        &sent,
        "udp://h:1",
        &ha_wire::Signing::new("openstack", Secret::new(SECRET)),
    );
    let (mut received, refusals) = ha_wire::receive(
        &encoded,
        &ha_wire::Verifier::new(Secret::new(SECRET)),
        ha_wire::Via::Anywhere,
    );
    let Some(received) = received.pop() else {
        let too_much = [
            Refusal::TooLarge,
            Refusal::TooDeep,
            Refusal::TooManyEntries,
            Refusal::NoSignature,
        ];
        assert!(too_much.contains(&refusals[0]), "{}", refusals[0]);
        return;
    };
    assert_eq!(received.identity, Some(sent.identity));
    let metadata = received.metadata.as_map().unwrap();
    assert_eq!(metadata.len(), sent.sample.metadata.len());
    for (key, value) in metadata {
        check_portable(value);
        let sent = &sent.sample.metadata[key];
        let is_text = |value: &Value| matches!(value, Value::Text(_));
        assert_eq!(is_text(value), is_text(sent));
    }
}

/// Asserts that Python 2 and Python 3 verifiers format a value identically. Lists are skipped, because the two format
/// them differently.
fn check_portable(value: &Value) {
    match value {
        Value::Map(entries) => entries.iter().for_each(|(_, value)| check_portable(value)),
        Value::List(_) => {}
        alone => {
            let (mut old, mut current) = (String::new(), String::new());
            pytext::write_str(&mut old, alone, Dialect::Old);
            pytext::write_str(&mut current, alone, Dialect::Current);
            assert_eq!(old, current);
        }
    }
}

fn check_time(text: &str) {
    if let Ok(time) = UtcTime::parse(text) {
        assert_eq!(UtcTime::parse(&time.to_string()).unwrap(), time);
        assert_eq!(UtcTime::parse(&time.to_sql_text()).unwrap(), time);
    }
}

/// Fuzzes the domain XML parser. Parsed values must be within their limits. Each reading for the instance or for one of
/// its interfaces must fit in a datagram and be accepted by the receiver.
pub(super) fn nova_xml(bytes: &[u8]) {
    let Ok(domain) = domain::parse(&String::from_utf8_lossy(bytes)) else {
        return;
    };
    check_domain(&domain);
    let metadata = domain.instance_metadata("node-1", 1);
    check_sent(&domain, metadata.clone());
    for interface in &domain.interfaces {
        let mut metadata = metadata.clone();
        metadata.extend(interface.metadata.clone());
        check_sent(&domain, metadata);
    }
}

fn check_domain(domain: &Domain) {
    assert_short(&domain.uuid);
    assert_short(&domain.name);
    assert!(domain.disks.len() <= 1024 && domain.interfaces.len() <= 1024);
    domain.disks.iter().for_each(|disk| assert_short(disk));
    for interface in &domain.interfaces {
        assert_short(&interface.name);
        interface.metadata.values().for_each(check_value);
    }
    if let Some(nova) = &domain.nova {
        assert_short(&nova.user_id);
        assert_short(&nova.project_id);
        assert_short(nova.display_name.as_deref().unwrap_or_default());
    }
    let metadata = domain.instance_metadata("node-1", 1);
    metadata.values().for_each(check_value);
}

fn assert_short(text: &str) {
    assert!(text.chars().count() <= 255, "{text}");
}

/// Asserts that strings and maps are within their size limits. A map may have 130 entries: 128 properties plus
/// `interfaceid` and `bridge`.
fn check_value(value: &Value) {
    match value {
        Value::Text(text) => assert_short(text),
        Value::Map(entries) => {
            assert!(entries.len() <= 130);
            for (key, value) in entries {
                assert_short(key);
                check_value(value);
            }
        }
        _ => {}
    }
}

fn check_sent(domain: &Domain, about_instance: Metadata) {
    let mut sample = sample(about_instance);
    sample.resource_id.clone_from(&domain.uuid);
    if let Some(nova) = &domain.nova {
        sample.user_id = Some(nova.user_id.clone());
        sample.project_id = Some(nova.project_id.clone());
    }
    let emitter = Emitter::new("node-1", 7, metadata([("cluster", "blue".into())]));
    emitter.emit(Duration::from_secs(30), vec![sample], |readings| {
        for reading in readings {
            let encoded = ha_wire::encode(
                &reading,
                "udp://h:1",
                &ha_wire::Signing::new("openstack", Secret::new(SECRET)),
            );
            assert!(encoded.len() <= PAYLOAD_MAX, "{} bytes", encoded.len());
            let (received, refusals) = ha_wire::receive(
                &encoded,
                &ha_wire::Verifier::new(Secret::new(SECRET)),
                ha_wire::Via::Anywhere,
            );
            assert_eq!(received.len(), 1, "{refusals:?}");
        }
    });
}

fn sample(metadata: Metadata) -> Sample {
    let time = UtcTime::from_unix_micros(1_462_330_921_123_456);
    Sample::new(meters::INSTANCE, Volume::Int(1), "r", time, metadata)
}

fn reading(sample: Sample) -> Reading {
    Reading {
        identity: Identity {
            reporter: "node-1".to_owned(),
            epoch: 7,
            seq: 9,
        },
        message_id: "id".to_owned(),
        sample,
    }
}

fn own(message: msgpack::Message<'_>) -> Entries {
    let owned = message.into_iter();
    owned
        .map(|(key, value)| (key.into_owned(), value))
        .collect()
}

fn encoded(message: &Entries) -> Vec<u8> {
    let mut out = rmp::encode::ByteBuf::new();
    msgpack::write_map(&mut out, message);
    out.into_vec()
}

/// Like `==`, except that a NaN equals itself.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Float(a), Value::Float(b)) => a.to_bits() == b.to_bits(),
        (Value::List(a), Value::List(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Map(a), Value::Map(b)) => {
            let same = |((a, one), (b, other)): (&(String, Value), &(String, Value))| {
                a == b && is_same(one, other)
            };
            a.len() == b.len() && a.iter().zip(b).all(same)
        }
        _ => a == b,
    }
}
