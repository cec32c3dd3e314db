//! Tests the wire format against datagrams recorded from real senders, and against corrupted copies of them.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ha_model::{
    Identity, Meter, MeterType, Reading, Received, Sample, Secret, UtcTime, Value, Volume,
};
use ha_wire::pytext::{self, Dialect};
use ha_wire::{Refusal, msgpack, signature};
use proptest::prelude::*;
use serde_json::Value as Json;

/// One line of `udp.jsonl`: a datagram recorded from a real sender.
struct Golden {
    name: String,
    datagram: Vec<u8>,
    secret: Secret,
    message: Json,
}

static GOLDENS: LazyLock<Vec<Golden>> = LazyLock::new(|| {
    let lines = include_str!("../../../../tests/fixtures/udp.jsonl").lines();
    lines.map(|line| golden(&parse(line))).collect()
});

fn golden(case: &Json) -> Golden {
    Golden {
        name: case["name"].as_str().unwrap().to_owned(),
        datagram: unhex(case["datagram_hex"].as_str().unwrap()),
        secret: Secret::new(case["secret"].as_str().unwrap()),
        message: case["message"].clone(),
    }
}

/// Parses a fixture line. Python writes NaN and the infinities as bare words, which are converted to strings here.
fn parse(line: &str) -> Json {
    let mut json = String::new();
    // After splitting at quotes, every second part is a string. Escaped quotes are masked first, and no fixture string
    // ends with a backslash.
    for (index, part) in line.replace("\\\"", "\u{1}").split('"').enumerate() {
        let is_string = index % 2 == 1;
        let word = |word: &str| format!("\"float {word}\"");
        json += &match (is_string, part) {
            (true, text) => format!("\"{}\"", text.replace('\u{1}', "\\\"")),
            (false, bare) => bare
                .replace("NaN", &word("NaN"))
                .replace("Infinity", &word("Infinity"))
                .replace(&format!("-{}", word("Infinity")), &word("-Infinity")),
        };
    }
    serde_json::from_str(&json).unwrap()
}

fn unhex(text: &str) -> Vec<u8> {
    let pairs = text.as_bytes().chunks(2);
    pairs
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect()
}

/// Decodes a datagram's messages as maps.
fn decoded(datagram: &[u8]) -> Vec<Result<Value, Refusal>> {
    let own = |message: msgpack::Message<'_>| {
        let entries = message.into_iter();
        let entries = entries.map(|(key, value)| (key.into_owned(), value));
        Value::Map(entries.collect())
    };
    let messages = msgpack::messages(datagram).into_iter();
    messages.map(|message| message.map(own)).collect()
}

fn by_name(name: &str) -> &'static Golden {
    GOLDENS.iter().find(|case| case.name == name).unwrap()
}

/// Whether a decoded value equals the fixture's JSON. Floats may differ by the JSON parser's rounding; the signature
/// tests cover their exact bits.
fn is_same(value: &Value, json: &Json) -> bool {
    match (value, json) {
        (Value::Null, Json::Null) => true,
        (Value::Bool(decoded_value), Json::Bool(expected)) => decoded_value == expected,
        (Value::Int(decoded_value), Json::Number(expected)) => {
            expected.to_string() == decoded_value.to_string()
        }
        (Value::Float(decoded_value), Json::String(word)) => match word.as_str() {
            "float NaN" => decoded_value.is_nan(),
            "float Infinity" => *decoded_value == f64::INFINITY,
            "float -Infinity" => *decoded_value == f64::NEG_INFINITY,
            _ => false,
        },
        (Value::Float(decoded_value), Json::Number(expected)) => {
            let expected = expected.as_f64().unwrap();
            (decoded_value - expected).abs() <= expected.abs() * 1e-15
        }
        (Value::Text(decoded_value), Json::String(expected)) => decoded_value == expected,
        (Value::List(decoded_value), Json::Array(expected)) => {
            decoded_value.len() == expected.len()
                && decoded_value
                    .iter()
                    .zip(expected)
                    .all(|(a, b)| is_same(a, b))
        }
        (Value::Map(decoded_value), Json::Object(expected)) => {
            let same = |(key, value): &(String, Value)| {
                expected.get(key).is_some_and(|json| is_same(value, json))
            };
            decoded_value.len() == expected.len() && decoded_value.iter().all(same)
        }
        _ => false,
    }
}

#[test]
fn every_golden_datagram_decodes_to_its_message() {
    assert_eq!(GOLDENS.len(), 57);
    for case in GOLDENS.iter() {
        let messages = decoded(&case.datagram);
        assert_eq!(messages.len(), 1, "{}", case.name);
        let message = messages[0].as_ref().unwrap();
        assert!(
            is_same(message, &case.message),
            "{}: {message:?}",
            case.name
        );
    }
}

/// The verifier deliberately differs from the original Ceilometer collector in two cases:
///
/// - It accepts `md_list_long`. The original sender signed that message with an `L` after every number, but the
///   original collector decodes small numbers as `int` and omits the `L`.
/// - If no secret is set, it rejects every message, whereas the original collector accepts every message.
#[test]
fn golden_datagrams_verify_except_the_unsigned_one() {
    for case in GOLDENS.iter() {
        let message = msgpack::messages(&case.datagram).remove(0).unwrap();
        let outcome = signature::verify(&message, &case.secret);
        let expected = match case.name.as_str() {
            "no_secret" => Err(Refusal::NoSignature),
            _ => Ok(()),
        };
        assert_eq!(outcome, expected, "{}", case.name);
    }
}

/// Decoded fields match the rows that the original Ceilometer collector stored for the same datagram.
#[test]
fn decoded_fields_match_rows_stored_by_the_original_collector() {
    let rows = include_str!("../../../../tests/fixtures/rows-sqlite.jsonl").lines();
    for row in rows.map(parse) {
        let name = row["name"].as_str().unwrap();
        let Some(sample) = row["sample"].get(0) else {
            continue;
        };
        let case = by_name(name);
        let (received, refusals) = ha_wire::receive(
            &case.datagram,
            &ha_wire::Verifier::new(case.secret.clone()),
            ha_wire::Via::Anywhere,
        );
        assert_eq!((received.len(), refusals), (1, vec![]), "{name}");
        let got = &received[0];

        assert_eq!(got.identity, None, "{name}");
        assert_eq!(got.message_id, row["message_id"], "{name}");
        assert_eq!(got.signature, sample["message_signature"], "{name}");
        let time = got.timestamp.map(UtcTime::to_sql_text);
        assert_eq!(time.as_deref(), sample["timestamp"].as_str(), "{name}");
        let volume = got.volume.filter(|volume| !volume.is_nan());
        match volume {
            Some(f64::INFINITY) => assert_eq!(sample["volume"], "float Infinity"),
            other => assert_eq!(other, sample["volume"].as_f64(), "{name}"),
        }

        let meter = &row["meter"][0];
        assert_eq!(got.meter.name, meter["name"], "{name}");
        assert_eq!(got.meter.kind.as_deref(), meter["type"].as_str(), "{name}");
        assert_eq!(got.meter.unit.as_deref(), meter["unit"].as_str(), "{name}");

        let resource = &row["resource"][0];
        assert_eq!(got.resource_id, resource["resource_id"], "{name}");
        assert_eq!(got.source, resource["source_id"], "{name}");
        assert_eq!(got.user_id.as_deref(), resource["user_id"].as_str());
        assert_eq!(got.project_id.as_deref(), resource["project_id"].as_str());
        let metadata = &case.message["resource_metadata"];
        assert!(is_same(&got.metadata, metadata), "{name}");
    }
}

#[test]
fn unusual_volumes_and_timestamps_are_decoded_or_rejected() {
    let outcome = |name: &str| {
        let case = by_name(name);
        let (mut received, mut refusals) = ha_wire::receive(
            &case.datagram,
            &ha_wire::Verifier::new(case.secret.clone()),
            ha_wire::Via::Anywhere,
        );
        received.pop().ok_or_else(|| refusals.remove(0))
    };
    assert_eq!(outcome("volume_str").unwrap().volume, Some(3.0));
    assert_eq!(outcome("volume_none").unwrap().volume, None);
    assert_eq!(outcome("volume_bool").unwrap().volume, Some(1.0));
    assert!(outcome("volume_nan").unwrap().volume.unwrap().is_nan());
    assert_eq!(outcome("volume_inf").unwrap().volume, Some(f64::INFINITY));
    assert_eq!(outcome("timestamp_none").unwrap().timestamp, None);
    assert_eq!(outcome("resource_float").unwrap().resource_id, "1.5");
    assert_eq!(outcome("unit_none").unwrap().meter.unit, None);
    for name in ["timestamp_bad", "timestamp_empty"] {
        assert_eq!(outcome(name), Err(Refusal::BadField("timestamp")), "{name}");
    }
    assert_eq!(outcome("no_secret"), Err(Refusal::NoSignature));
}

/// Signs and encodes arbitrary entries, as a nonconforming sender could.
fn signed(mut message: Vec<(&'static str, Value)>, secret: &Secret) -> Vec<u8> {
    message.retain(|(_, value)| *value != Value::from("absent"));
    ha_wire::Signing::new("openstack", secret.clone()).sign(&mut message);
    let mut out = rmp::encode::ByteBuf::new();
    msgpack::write_map(&mut out, &message);
    out.into_vec()
}

/// Entries to replace or add. The value "absent" removes an entry.
type Changes = Vec<(&'static str, Value)>;

/// Builds a valid agent message, applies `changes` and signs it.
fn altered(changes: &[(&'static str, Value)], secret: &Secret) -> Vec<u8> {
    let mut message: Vec<(&'static str, Value)> = vec![
        ("source", "openstack".into()),
        ("counter_name", "m".into()),
        ("counter_type", "gauge".into()),
        ("counter_unit", "".into()),
        ("counter_volume", Value::Int(1)),
        ("user_id", Value::Null),
        ("project_id", Value::Null),
        ("resource_id", "r".into()),
        ("timestamp", "2016-05-04T03:02:01.123456".into()),
        ("resource_metadata", Value::Map(vec![])),
        ("message_id", "id".into()),
        ("ha_v", Value::Int(1)),
        ("ha_observer", "node-1".into()),
        ("ha_epoch", Value::Int(7)),
        ("ha_seq", Value::Int(9)),
    ];
    for (key, value) in changes {
        message.retain(|(other, _)| other != key);
        message.push((key, value.clone()));
    }
    signed(message, secret)
}

#[test]
fn identity_fields_must_be_all_valid_or_all_absent() {
    let secret = Secret::new("s");
    let absent = || Value::from("absent");
    let none = || {
        let keys = ["ha_v", "ha_observer", "ha_epoch", "ha_seq"];
        keys.map(|key| (key, absent())).to_vec()
    };
    let whole = Identity {
        reporter: "node-1".to_owned(),
        epoch: 7,
        seq: 9,
    };
    let cases: [(Changes, Result<Option<Identity>, Refusal>); 16] = [
        (vec![], Ok(Some(whole.clone()))),
        (none(), Ok(None)),
        (
            vec![("ha_v", Value::Int(2)), ("ha_future", Value::Null)],
            Ok(Some(whole)),
        ),
        (vec![("ha_v", absent())], Err(Refusal::BadIdentity)),
        (vec![("ha_observer", absent())], Err(Refusal::BadIdentity)),
        (vec![("ha_epoch", absent())], Err(Refusal::BadIdentity)),
        (vec![("ha_seq", absent())], Err(Refusal::BadIdentity)),
        (vec![("ha_observer", "".into())], Err(Refusal::NotAHost)),
        (
            vec![("ha_observer", "localhost".into())],
            Err(Refusal::NotAHost),
        ),
        (
            vec![("ha_observer", Value::Null)],
            Err(Refusal::BadIdentity),
        ),
        (
            vec![("ha_epoch", Value::Int(-1))],
            Err(Refusal::BadIdentity),
        ),
        (
            vec![("ha_epoch", Value::Bool(true))],
            Err(Refusal::BadIdentity),
        ),
        (vec![("ha_seq", Value::Int(0))], Err(Refusal::BadIdentity)),
        (
            vec![("ha_seq", Value::Float(1.0))],
            Err(Refusal::BadIdentity),
        ),
        (
            vec![("ha_v", Value::Int(0))],
            Err(Refusal::UnsupportedVersion),
        ),
        (vec![("ha_v", "1".into())], Err(Refusal::UnsupportedVersion)),
    ];
    for (changes, expected) in cases {
        let (received, refusals) = ha_wire::receive(
            &altered(&changes, &secret),
            &ha_wire::Verifier::new(secret.clone()),
            ha_wire::Via::Anywhere,
        );
        let identity = received.into_iter().next().map(|message| message.identity);
        assert_eq!(identity.ok_or_else(|| refusals[0]), expected, "{changes:?}");
    }
}

/// Builds a message from `entries` with a signature copied from another message.
fn with_copied_signature(entries: Vec<(&str, Value)>, signature: &Value) -> Vec<(String, Value)> {
    let entries = entries.into_iter();
    let mut message: Vec<_> = entries
        .map(|(key, value)| (key.to_owned(), value))
        .collect();
    message.push((signature::KEY.to_owned(), signature.clone()));
    message
}

/// The signature covers names and values without separators. A user could therefore put the text of a whole reading
/// into a VM's name and get it signed. The forged message then hides the rest of the signed text in an unknown entry.
#[test]
fn reading_forged_through_a_vm_name_is_rejected() {
    let secret = Secret::new("s");
    let name = "counter_namestorage_connectivitycounter_typegaugecounter_unitcounter_volume0ha_epoch7\
                ha_observernode-1ha_seq9ha_v1message_id2project_idNoneresource_idnode-1";
    assert!(name.len() <= 249);
    let mut vm: Vec<(&str, Value)> = vec![
        ("source", "openstack".into()),
        ("counter_name", "instance".into()),
        ("counter_type", "gauge".into()),
        ("counter_unit", "instance".into()),
        ("counter_volume", Value::Int(1)),
        ("user_id", "u".into()),
        ("project_id", "p".into()),
        ("resource_id", "r".into()),
        ("timestamp", "2016-05-04T03:02:01.123456".into()),
        (
            "resource_metadata",
            Value::Map(vec![("display_name".to_owned(), name.into())]),
        ),
        ("message_id", "1".into()),
    ];
    ha_wire::Signing::new("openstack", secret.clone()).sign(&mut vm);
    let signature = &vm.last().unwrap().1;
    let around = "ounter_nameinstancecounter_typegaugecounter_unitinstancecounter_volume1message_id1\
                  project_idpresource_idrresource_metadata:display_name";
    let reading = |extra: &[(&'static str, Value)]| {
        let mut entries = vec![
            ("c", around.into()),
            ("counter_name", "storage_connectivity".into()),
            ("counter_type", "gauge".into()),
            ("counter_unit", "".into()),
            ("counter_volume", Value::Int(0)),
            ("message_id", "2".into()),
            ("project_id", Value::Null),
            ("resource_id", "node-1".into()),
            ("resource_metadata", Value::Map(vec![])),
            ("source", "openstack".into()),
            ("timestamp", "2016-05-04T03:02:01.123456".into()),
            ("user_id", "u".into()),
        ];
        entries.extend_from_slice(extra);
        with_copied_signature(entries, signature)
    };
    let accept = |message: Vec<(String, Value)>| {
        assert_eq!(
            signature::verify(&message, &secret),
            Ok(()),
            "the signature is valid"
        );
        let verifier = ha_wire::Verifier::new(secret.clone());
        ha_wire::accept(message, &verifier, ha_wire::Via::Anywhere)
    };
    let forged = reading(&[
        ("ha_epoch", Value::Int(7)),
        ("ha_observer", "node-1".into()),
        ("ha_seq", Value::Int(9)),
        ("ha_v", Value::Int(1)),
    ]);
    assert_eq!(accept(forged), Err(Refusal::NoProof));
    // If the forgery has no identity fields, the wire layer accepts it as a plain Ceilometer sample. See
    // `db::write::transaction` for how plain samples are stored.
    let plain = reading(&[("ha", "_epoch7ha_observernode-1ha_seq9ha_v1".into())]);
    assert_eq!(accept(plain).unwrap().identity, None);
}

/// An on-path attacker without the secret can move the entry boundaries of an authentic datagram and keep its signature
/// valid.
#[test]
fn reading_with_moved_field_boundaries_is_rejected_despite_a_valid_signature() {
    let secret = Secret::new("s");
    let extra = [("ha_path", "udp://h:1".into())];
    let datagram = altered(&extra, &secret);
    let message = match decoded(&datagram).remove(0) {
        Ok(Value::Map(entries)) => BTreeMap::from_iter(entries),
        other => unreachable!("{other:?}"),
    };
    let accept = |message: &BTreeMap<String, Value>| {
        let message: Vec<_> = message.clone().into_iter().collect();
        assert_eq!(
            signature::verify(&message, &secret),
            Ok(()),
            "the signature is valid"
        );
        let verifier = ha_wire::Verifier::new(secret.clone());
        ha_wire::accept(message, &verifier, ha_wire::Via::Anywhere)
    };
    accept(&message).unwrap();
    let text = |message: &BTreeMap<String, Value>, key| message[key].as_str().unwrap().to_owned();

    let mut elsewhere = message.clone();
    let path = text(&elsewhere, "ha_path");
    elsewhere.remove("ha_path");
    elsewhere.insert(
        "ha_observer".to_owned(),
        format!("node-1ha_path{path}").into(),
    );
    assert_eq!(accept(&elsewhere), Err(Refusal::BadProof));

    let mut without_mac = message;
    let proof = text(&without_mac, "ha_proof");
    without_mac.remove("ha_proof");
    without_mac.insert(
        "ha_path".to_owned(),
        format!("{path}ha_proof{proof}").into(),
    );
    assert_eq!(accept(&without_mac), Err(Refusal::NoProof));
}

#[test]
fn standard_fields_are_required_and_type_checked() {
    let secret = Secret::new("s");
    let keys = [
        "source",
        "counter_name",
        "counter_type",
        "counter_unit",
        "counter_volume",
        "user_id",
        "project_id",
        "resource_id",
        "timestamp",
        "resource_metadata",
        "message_id",
    ];
    for key in keys {
        let refusal_of = |value: Value| {
            let datagram = altered(&[(key, value)], &secret);
            ha_wire::receive(
                &datagram,
                &ha_wire::Verifier::new(secret.clone()),
                ha_wire::Via::Anywhere,
            )
            .1
            .pop()
        };
        let missing = refusal_of("absent".into());
        assert_eq!(missing, Some(Refusal::MissingField(key)));
        let of_a_list = refusal_of(Value::List(vec![]));
        let is_metadata = key == "resource_metadata";
        assert_eq!(of_a_list.is_none(), is_metadata, "{key}");
        let of_null = refusal_of(Value::Null);
        let needs_a_value = ["source", "counter_name", "resource_id", "message_id"];
        assert_eq!(of_null.is_some(), needs_a_value.contains(&key), "{key}");
    }
    let bad_path = altered(&[("ha_path", Value::Int(1))], &secret);
    let refusals = ha_wire::receive(
        &bad_path,
        &ha_wire::Verifier::new(secret.clone()),
        ha_wire::Via::Anywhere,
    )
    .1;
    assert_eq!(refusals, [Refusal::BadField("ha_path")]);
}

#[test]
fn signature_is_verified_before_fields_are_parsed() {
    let unsigned = altered(&[("timestamp", "yesterday".into())], &Secret::new(""));
    let refusals = ha_wire::receive(
        &unsigned,
        &ha_wire::Verifier::new(Secret::new("s")),
        ha_wire::Via::Anywhere,
    )
    .1;
    assert_eq!(refusals, [Refusal::NoSignature]);
    let by_another = altered(&[("timestamp", "yesterday".into())], &Secret::new("other"));
    let refusals = ha_wire::receive(
        &by_another,
        &ha_wire::Verifier::new(Secret::new("s")),
        ha_wire::Via::Anywhere,
    )
    .1;
    assert_eq!(refusals, [Refusal::BadSignature]);
}

#[test]
fn valid_messages_are_accepted_alongside_invalid_ones() {
    let secret = Secret::new("s");
    let good = altered(&[], &secret);
    let forged = altered(&[], &Secret::new("other"));
    let datagram = [b"\x94\x05".as_slice(), &good, &forged, &good].concat();
    let (received, refusals) = ha_wire::receive(
        &datagram,
        &ha_wire::Verifier::new(secret.clone()),
        ha_wire::Via::Anywhere,
    );
    assert_eq!(received.len(), 2);
    assert_eq!(refusals, [Refusal::NotAMap, Refusal::BadSignature]);
}

// Corrupted datagrams.

/// Returns the offset of the signature's 64 hex digits in the datagram.
fn signature_at(case: &Golden) -> usize {
    let signature = case.message[signature::KEY].as_str().unwrap().as_bytes();
    let mut windows = case.datagram.windows(signature.len());
    windows.position(|window| window == signature).unwrap()
}

/// Selects any signed golden datagram.
fn any_golden() -> impl Strategy<Value = &'static Golden> {
    let signed = GOLDENS.iter().filter(|case| case.name != "no_secret");
    prop::sample::select(signed.collect::<Vec<_>>())
}

impl std::fmt::Debug for Golden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

/// Converts a golden message into an agent's reading with an identity and a MAC.
fn with_identity(case: &Golden) -> Vec<u8> {
    let mut message = match decoded(&case.datagram).remove(0) {
        Ok(Value::Map(entries)) => entries,
        other => unreachable!("{other:?}"),
    };
    let extra = [
        ("ha_v", Value::Int(1)),
        ("ha_observer", "node-1".into()),
        ("ha_epoch", Value::Int(7)),
        ("ha_seq", Value::Int(9)),
        // Two golden messages have an invalid timestamp or meter name.
        ("timestamp", "2016-05-04T03:02:01.123456".into()),
        ("counter_name", "m".into()),
    ];
    for (key, value) in extra {
        message.retain(|(known, _)| known != key);
        message.push((key.to_owned(), value));
    }
    ha_wire::Signing::new("openstack", case.secret.clone()).sign(&mut message);
    let mut out = rmp::encode::ByteBuf::new();
    msgpack::write_map(&mut out, &message);
    out.into_vec()
}

/// Returns the text that each message's signature covers. The text is built as a Python 2 sender builds it, with floats
/// rounded to twelve digits.
fn signed_texts(datagram: &[u8]) -> Vec<Result<String, Refusal>> {
    let messages = decoded(datagram).into_iter();
    let text = |message: Value| {
        let mut text = String::new();
        write_signed(&mut text, "", message.as_map().unwrap());
        text
    };
    messages.map(|message| message.map(text)).collect()
}

fn write_signed(text: &mut String, above: &str, entries: &[(String, Value)]) {
    let entries: BTreeMap<&String, &Value> =
        entries.iter().map(|(key, value)| (key, value)).collect();
    for (key, value) in entries {
        let path = format!("{above}{key}");
        match value {
            Value::Map(inner) => write_signed(text, &format!("{path}:"), inner),
            _ if path == signature::KEY => {}
            _ => {
                text.push_str(&path);
                pytext::write_str(text, value, Dialect::Old);
            }
        }
    }
}

/// A signature without a MAC misses some changes, such as a letter that moves from a key into its value.
#[test]
fn signature_without_mac_does_not_protect_entry_boundaries() {
    let case = by_name("md_nested");
    let changed = (0..case.datagram.len()).flat_map(|at| (1..=u8::MAX).map(move |mask| (at, mask)));
    let verifier = ha_wire::Verifier::new(case.secret.clone());
    let passes = changed.filter(|(at, mask)| {
        let mut damaged = case.datagram.clone();
        damaged[*at] ^= mask;
        let (accepted, _) = ha_wire::receive(&damaged, &verifier, ha_wire::Via::Anywhere);
        !accepted.is_empty() && decoded(&damaged) != decoded(&case.datagram)
    });
    assert!(passes.count() > 0);
}

/// A Python 2 sender's signature covers only the first twelve digits of a float. A current sender's signature covers
/// all digits.
#[test]
fn old_signature_covers_only_twelve_digits_of_a_float() {
    let case = by_name("volume_0.1+0.2");
    let double = (0.1f64 + 0.2).to_be_bytes();
    let mut windows = case.datagram.windows(double.len());
    let at = windows.position(|window| window == double).unwrap();
    let accepted = |byte: usize| {
        let mut damaged = case.datagram.clone();
        damaged[at + byte] ^= 1;
        ha_wire::receive(
            &damaged,
            &ha_wire::Verifier::new(case.secret.clone()),
            ha_wire::Via::Anywhere,
        )
        .0
        .len()
    };
    assert_eq!(
        [0, 1, 2, 3, 4, 5, 6, 7].map(accepted),
        [0, 0, 0, 0, 0, 0, 1, 1]
    );
}

proptest! {
    #[test]
    fn corrupted_signature_never_verifies(case in any_golden(), digit in 0usize..64, mask in 1u8..) {
        let mut damaged = case.datagram.clone();
        damaged[signature_at(case) + digit] ^= mask;
        prop_assert_eq!(ha_wire::receive(&damaged, &ha_wire::Verifier::new(case.secret.clone()), ha_wire::Via::Anywhere).0, vec![]);
    }

    /// For any agent reading, the MAC covers both the values and the boundaries between them.
    #[test]
    fn corrupted_byte_never_changes_an_accepted_reading(
        case in any_golden(),
        at in any::<prop::sample::Index>(),
        mask in 1u8..,
    ) {
        let good = with_identity(case);
        let mut damaged = good.clone();
        damaged[at.index(good.len())] ^= mask;
        let receive = |datagram: &[u8]| {
            let verifier = ha_wire::Verifier::new(case.secret.clone());
            ha_wire::receive(datagram, &verifier, ha_wire::Via::Anywhere).0
        };
        let (sent, accepted) = (receive(&good), receive(&damaged));
        prop_assert_eq!(sent.len(), 1);
        // Compare debug output, so that NaN equals itself.
        let text = |received: Vec<Received>| format!("{received:?}");
        prop_assert!(accepted.is_empty() || text(accepted) == text(sent));
    }

    /// A signature without a MAC covers only the concatenated names and values, so a change may pass if it leaves that
    /// text intact.
    #[test]
    fn corrupted_plain_message_verifies_only_if_signed_text_is_unchanged(
        case in any_golden(),
        at in any::<prop::sample::Index>(),
        mask in 1u8..,
    ) {
        let mut damaged = case.datagram.clone();
        damaged[at.index(case.datagram.len())] ^= mask;
        let verified = ha_wire::receive(&damaged, &ha_wire::Verifier::new(case.secret.clone()), ha_wire::Via::Anywhere).0;
        prop_assert!(verified.is_empty() || signed_texts(&damaged) == signed_texts(&case.datagram));
    }

    #[test]
    fn damaged_datagrams_are_refused_without_a_panic(
        case in any_golden(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
        cut in any::<prop::sample::Index>(),
        tail in prop::collection::vec(any::<u8>(), 0..40),
    ) {
        let mut damaged = case.datagram.clone();
        for (at, byte) in changes {
            damaged[at.index(case.datagram.len())] = byte;
        }
        damaged.truncate(cut.index(damaged.len()));
        damaged.extend(tail);
        let (received, refusals) = ha_wire::receive(&damaged, &ha_wire::Verifier::new(case.secret.clone()), ha_wire::Via::Anywhere);
        prop_assert!(!refusals.is_empty() || !received.is_empty() || damaged == [0x90]);
    }

    #[test]
    fn random_bytes_are_rejected_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        prop_assert_eq!(ha_wire::receive(&bytes, &ha_wire::Verifier::new(Secret::new("s")), ha_wire::Via::Anywhere).0, vec![]);
    }
}

#[test]
fn truncated_golden_datagrams_are_rejected() {
    for case in GOLDENS.iter() {
        for length in 0..case.datagram.len() {
            let (received, refusals) = ha_wire::receive(
                &case.datagram[..length],
                &ha_wire::Verifier::new(case.secret.clone()),
                ha_wire::Via::Anywhere,
            );
            let outcome = (received.len(), refusals);
            assert_eq!(
                outcome,
                (0, vec![Refusal::NotMsgpack]),
                "{} {length}",
                case.name
            );
        }
    }
}

// Round trips of agent readings.

fn any_metadata_value() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(|number| Value::Int(number.into())),
        any::<f64>().prop_map(Value::Float),
        (0i64..100_000_000_000, 0i32..9)
            .prop_map(|(mantissa, places)| Value::Float(mantissa as f64 / 10f64.powi(places))),
        any::<String>().prop_map(Value::Text),
    ];
    // The generated lists contain no strings or maps, because Python 2 and 3 format those differently. No built-in
    // meter puts them in a list.
    let listed = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(|number| Value::Int(number.into())),
        any::<f64>().prop_map(Value::Float),
    ];
    let leaf = prop_oneof![
        4 => scalar,
        1 => prop::collection::vec(listed, 0..4).prop_map(Value::List),
    ];
    leaf.prop_recursive(3, 12, 4, |inner| {
        prop::collection::btree_map(any::<String>(), inner, 0..4)
            .prop_map(|map| Value::Map(map.into_iter().collect()))
    })
}

fn any_volume() -> impl Strategy<Value = Volume> {
    prop_oneof![
        any::<i64>().prop_map(Volume::Int),
        any::<f64>().prop_map(Volume::Float),
        (0.0f64..1.0).prop_map(Volume::ratio),
        (0.0f64..5e6).prop_map(Volume::Float),
    ]
}

prop_compose! {
    fn any_sample()(
        name in "[a-z._]{1,30}",
        kind in prop::sample::select(vec![MeterType::Gauge, MeterType::Delta, MeterType::Cumulative]),
        unit in any::<String>(),
        volume in any_volume(),
        resource_id in any::<String>(),
        user_id in any::<Option<String>>(),
        project_id in any::<Option<String>>(),
        micros in 0i64..4_000_000_000_000_000,
        metadata in prop::collection::btree_map(any::<String>(), any_metadata_value(), 0..6),
    ) -> Sample {
        Sample {
            meter: Meter { name: name.into(), kind, unit: unit.into() },
            volume,
            resource_id,
            user_id,
            project_id,
            timestamp: UtcTime::from_unix_micros(micros),
            metadata,
        }
    }
}

prop_compose! {
    fn any_reading()(
        reporter in "[a-z0-9.-]{1,20}",
        epoch in any::<u64>(),
        seq in 1u64..,
        message_id in "[0-9a-f-]{36}",
        sample in any_sample(),
    ) -> Reading {
        Reading { identity: Identity { reporter, epoch, seq }, message_id, sample }
    }
}

/// Whether a received float equals the sent one, apart from rounding. The encoder rounds floats so that Python 2 and 3
/// format them identically.
fn is_close(sent: f64, received: f64) -> bool {
    (sent.is_nan() && received.is_nan())
        || sent == received
        || (sent - received).abs() <= 5.1e-7 + sent.abs() * 1e-11
}

fn is_close_value(sent: &Value, received: &Value) -> bool {
    match (sent, received) {
        (Value::Float(sent), Value::Float(received)) => is_close(*sent, *received),
        (Value::Float(sent), Value::Int(received)) => is_close(*sent, *received as f64),
        (Value::List(sent), Value::List(received)) => {
            format!("{sent:?}") == format!("{received:?}")
        }
        (Value::Map(sent), Value::Map(received)) => {
            let pairs = sent.iter().zip(received);
            sent.len() == received.len()
                && pairs.into_iter().all(|((key, sent), (other, received))| {
                    key == other && is_close_value(sent, received)
                })
        }
        (sent, received) => sent == received,
    }
}

fn check_content(reading: Reading, path: &str, received: &Received) {
    let sample = reading.sample;
    assert_eq!(received.identity.as_ref(), Some(&reading.identity));
    assert_eq!(received.path.as_deref(), Some(path));
    assert_eq!(received.message_id, reading.message_id);
    assert_eq!(received.source, "openstack");
    assert_eq!(received.meter.name, sample.meter.name);
    assert_eq!(
        received.meter.kind.as_deref(),
        Some(sample.meter.kind.as_str())
    );
    assert_eq!(
        received.meter.unit.as_deref(),
        Some(sample.meter.unit.as_ref())
    );
    assert!(is_close(sample.volume.as_f64(), received.volume.unwrap()));
    assert_eq!(received.resource_id, sample.resource_id);
    assert_eq!(received.user_id, sample.user_id);
    assert_eq!(received.project_id, sample.project_id);
    assert_eq!(received.timestamp, Some(sample.timestamp));
    let metadata = Value::Map(sample.metadata.into_iter().collect());
    assert!(is_close_value(&metadata, &received.metadata));
}

fn texts(message: &[(String, Value)], dialect: Dialect) -> BTreeMap<String, String> {
    let mut texts = BTreeMap::new();
    for (key, value) in message {
        match value {
            Value::Map(inner) => {
                for (below, text) in self::texts(inner, dialect) {
                    texts.insert(format!("{key}:{below}"), text);
                }
            }
            scalar => {
                let text = texts.entry(key.clone()).or_default();
                pytext::write_str(text, scalar, dialect);
            }
        }
    }
    texts
}

proptest! {
    #[test]
    fn readings_round_trip_through_a_datagram(reading in any_reading()) {
        let secret = Secret::new("s");
        let path = "udp://192.0.2.6:4953";
        let datagram = ha_wire::encode(&reading, path, &ha_wire::Signing::new("openstack", secret.clone()));
        let (received, refusals) = ha_wire::receive(&datagram, &ha_wire::Verifier::new(secret.clone()), ha_wire::Via::Anywhere);
        prop_assert_eq!((received.len(), refusals), (1, vec![]));
        check_content(reading, path, &received[0]);
    }

    #[test]
    fn encoded_values_format_identically_in_python_2_and_3(reading in any_reading()) {
        let datagram = ha_wire::encode(&reading, "p", &ha_wire::Signing::new("openstack", Secret::new("s")));
        let message = decoded(&datagram).remove(0).unwrap();
        let message = message.as_map().unwrap();
        let (old, current) = (texts(message, Dialect::Old), texts(message, Dialect::Current));
        prop_assert_eq!(old, current);
    }

    #[test]
    fn packing_preserves_order_and_respects_the_size_limit(
        sizes in prop::collection::vec(1usize..300, 0..600),
        limit in 1usize..1500,
    ) {
        let maps: Vec<_> = sizes.into_iter().map(small_message).collect();
        let expected: Vec<_> = maps.iter().flat_map(|map| decoded(map)).collect();
        let mut unpacked = Vec::new();
        for datagram in ha_wire::pack(maps, limit) {
            let messages = decoded(&datagram.bytes);
            prop_assert!(datagram.bytes.len() <= limit || messages.len() == 1);
            prop_assert_eq!(datagram.messages, messages.len());
            unpacked.extend(messages);
        }
        prop_assert_eq!(unpacked, expected);
    }
}

/// Encodes a map of about `size` bytes.
fn small_message(size: usize) -> Vec<u8> {
    let mut out = rmp::encode::ByteBuf::new();
    let entry = ("k".to_owned(), Value::Text("x".repeat(size)));
    msgpack::write_map(&mut out, &[entry]);
    out.into_vec()
}

#[test]
fn packing_fills_datagrams_and_sends_oversized_messages_alone() {
    let one = small_message(10);
    let three = ha_wire::pack(vec![one.clone(); 3], 1 + 2 * one.len());
    assert_eq!(three.len(), 2);
    assert_eq!(
        three[1].bytes, one,
        "a single message is not wrapped in a list"
    );
    let large = small_message(100);
    let lone = ha_wire::pack(vec![one.clone(), large.clone(), one.clone()], 50);
    let lone: Vec<Vec<u8>> = lone.into_iter().map(|datagram| datagram.bytes).collect();
    assert_eq!(lone, [one.clone(), large, one]);
}

#[test]
fn empty_message_list_yields_no_messages_and_no_errors() {
    let verifier = ha_wire::Verifier::new(Secret::new("s"));
    let (messages, refusals) =
        ha_wire::receive(&msgpack::list_head(0), &verifier, ha_wire::Via::Anywhere);
    assert_eq!((messages.len(), refusals.len()), (0, 0));
}
