//! Recomputes the worked example in docs/development/wire.md, both from the documented rules and with the crate's code.
//! `BLESS=1` regenerates the blocks that derive from the example message.

use std::fs;
use std::path::PathBuf;

use ha_model::{Secret, UtcTime, Value};
use ha_wire::envelope::{self, Notification};
use ha_wire::{Verifier, Via, msgpack, signature};
use hmac::{Hmac, KeyInit, Mac};
use serde_json::Value as Json;
use sha2::Sha256;

/// The line width of a wrapped block.
const WIDTH: usize = 120;
/// The ID of the example notification.
const ID: u128 = 0x296a_b270_cc64_4fb6_8593_870d_b226_cc89;

fn path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/development/wire.md")
}

fn page() -> String {
    fs::read_to_string(path()).unwrap()
}

/// Returns the byte range of a named example block in the page.
fn block_range(page: &str, name: &str) -> std::ops::Range<usize> {
    let mark = format!("<!-- example: {name} -->\n");
    let begin = page.find(&mark).unwrap_or_else(|| panic!("no {mark}")) + mark.len();
    let begin = begin + page[begin..].find('\n').unwrap() + 1;
    begin..begin + page[begin..].find("```\n<!-- end -->").unwrap()
}

fn block(page: &str, name: &str) -> String {
    page[block_range(page, name)].to_owned()
}

/// Returns a block with its line wrapping removed.
fn unwrapped(page: &str, name: &str) -> String {
    block(page, name).replace('\n', "")
}

fn wrapped(text: &str) -> String {
    let characters: Vec<char> = text.chars().collect();
    let lines = characters
        .chunks(WIDTH)
        .map(|line| line.iter().collect::<String>() + "\n");
    lines.collect()
}

/// Builds the signed text by the documented rules: keys sorted at each level, nested names joined, no separators.
fn signed_text(prefix: &str, map: &serde_json::Map<String, Json>) -> String {
    let mut keys: Vec<&String> = map.keys().collect();
    keys.sort();
    let entry = |key: &String| {
        let name = format!("{prefix}{key}");
        match &map[key] {
            Json::Object(inner) => signed_text(&format!("{name}:"), inner),
            Json::String(text) => name + text,
            Json::Null => name + "None",
            Json::Number(number) => name + &number.to_string(),
            other => panic!("the example has no {other}"),
        }
    };
    keys.into_iter().map(entry).collect()
}

fn value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::String(text) => Value::from(text.as_str()),
        Json::Number(number) => match number.as_i64() {
            Some(whole) => Value::Int(whole.into()),
            None => Value::Float(number.as_f64().unwrap()),
        },
        Json::Object(map) => Value::Map(entries(map)),
        other => panic!("the example has no {other}"),
    }
}

/// Converts a JSON object to entries sorted by key.
fn entries(map: &serde_json::Map<String, Json>) -> Vec<(String, Value)> {
    let mut entries: Vec<_> = map
        .iter()
        .map(|(key, json)| (key.clone(), value(json)))
        .collect();
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    entries
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let pairs = text.as_bytes().chunks(2);
    pairs
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect()
}

/// Builds the MAC input by the documented rules. Implements only the shortest msgpack forms that the example needs.
#[allow(clippy::cast_possible_truncation)] // the match patterns bound the cast values
fn mac_input(json: &Json) -> Vec<u8> {
    let text = |text: &str| match text.len() {
        length @ 0..32 => [&[0xa0 | length as u8], text.as_bytes()].concat(),
        length => [&[0xd9, u8::try_from(length).unwrap()], text.as_bytes()].concat(),
    };
    match json {
        Json::Null => vec![0xc0],
        Json::String(string) => text(string),
        Json::Number(number) => match number.as_u64() {
            Some(whole @ 0..128) => vec![whole as u8],
            Some(whole) => [&[0xcf][..], &whole.to_be_bytes()].concat(),
            None => [&[0xcb][..], &number.as_f64().unwrap().to_be_bytes()].concat(),
        },
        Json::Object(map) => {
            let mut keys: Vec<&String> = map.keys().collect();
            keys.sort();
            let mut bytes = match keys.len() {
                count @ 0..16 => vec![0x80 | count as u8],
                count => vec![0xde, 0, u8::try_from(count).unwrap()],
            };
            for key in keys {
                bytes.extend(text(key));
                bytes.extend(mac_input(&map[key]));
            }
            bytes
        }
        other => panic!("the example has no {other}"),
    }
}

/// Derives a host's key number 0 by the documented rules.
fn key_of(host: &str, secret: &str) -> [u8; 32] {
    let length = u32::try_from(host.len()).unwrap().to_be_bytes();
    let info = [length.as_slice(), host.as_bytes(), &0u32.to_be_bytes()];
    let mut key = [0; 32];
    let derived = hkdf::Hkdf::<Sha256>::new(Some(b"ceilometer-ha host key"), secret.as_bytes());
    derived.expand(&info.concat(), &mut key).unwrap();
    key
}

fn mac(key: &[u8], bytes: &[u8]) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.update(bytes);
    hex(&mac.finalize().into_bytes())
}

#[test]
fn documented_example_matches_its_recomputed_values() {
    let mut page = page();
    let secret = Secret::new(unwrapped(&page, "secret"));
    let message: Json = serde_json::from_str(&block(&page, "message")).unwrap();

    let key = key_of("node-1", secret.expose());
    let bytes = mac_input(&message);
    let proof = format!("0:{}", mac(&key, &bytes));
    let mut map = message.as_object().unwrap().clone();
    map.insert("ha_proof".to_owned(), proof.as_str().into());

    let map = &map;
    let text = signed_text("", map);
    let signature = mac(secret.expose().as_bytes(), text.as_bytes());
    assert_eq!(
        signature::sign(&entries(map), &secret),
        signature,
        "the crate's signature matches the documented rules"
    );

    let mut signed = entries(map);
    signed.push((signature::KEY.to_owned(), signature.as_str().into()));
    signed.sort_by(|a, b| a.0.cmp(&b.0));
    let mut datagram = rmp::encode::ByteBuf::new();
    msgpack::write_map(&mut datagram, &signed);
    let datagram = hex(&datagram.into_vec());
    let notification = Notification {
        host: "node-1",
        event_type: "metering_ha",
        id: ID,
        at: UtcTime::parse("2016-05-04T03:02:01.200000").unwrap(),
    };
    let body = envelope::encode(&notification, &[signed]).unwrap();
    let body = String::from_utf8(body).unwrap();

    for (name, expected) in [
        ("key", &hex(&key)),
        ("proven bytes", &hex(&bytes)),
        ("proof", &proof),
        ("signed text", &text),
        ("signature", &signature),
        ("datagram", &datagram),
        ("body", &body),
    ] {
        if std::env::var_os("BLESS").is_some() {
            page.replace_range(block_range(&page, name), &wrapped(expected));
        }
        assert_eq!(
            &unwrapped(&page, name),
            expected,
            "docs/development/wire.md: {name}: run the test with BLESS=1"
        );
    }
    if std::env::var_os("BLESS").is_some() {
        fs::write(path(), page).unwrap();
    }
}

#[test]
fn documented_example_is_accepted_over_udp_and_amqp() {
    let page = page();
    let verifier = Verifier::new(Secret::new(unwrapped(&page, "secret")));
    let datagram = unhex(&unwrapped(&page, "datagram"));
    let (mut received, refusals) = ha_wire::receive(&datagram, &verifier, Via::Anywhere);
    assert_eq!((received.len(), refusals), (1, vec![]));
    let by_udp = received.remove(0);
    let identity = by_udp.identity.as_ref().unwrap();
    assert_eq!((identity.reporter.as_str(), identity.seq), ("node-1", 9));

    let body = unwrapped(&page, "body");
    let body = envelope::open(body.as_bytes()).unwrap();
    let messages: Vec<_> = body.messages().collect();
    let [Ok(message)] = <[_; 1]>::try_from(messages).unwrap() else {
        panic!("no message");
    };
    let by_broker = ha_wire::accept(message, &verifier, Via::Anywhere).unwrap();
    assert_eq!(by_broker, by_udp);
}
