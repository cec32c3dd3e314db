//! Tests that compact frames carry the same readings as Ceilometer's format and pass the same checks.

use std::time::Duration;

use ha_config::pipeline::Emitter;
use ha_model::{
    Identity, Meter, MeterType, Proof, Reading, Received, Sample, Secret, UtcTime, Value, Volume,
    metadata, meters,
};
use ha_wire::keys::{HostKey, KeyRing};
use ha_wire::{KeyOwners, Refusal, Signing, Verifier, VerifierRules, Via};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

const SECRET: &str = "correct horse battery staple";
const PATH: &str = "udp://192.0.2.6:4953";
const EPOCH: u64 = 1_462_330_921_123;

fn signing() -> Signing {
    Signing::new("openstack", Secret::new(SECRET))
}

fn verifier() -> Verifier {
    Verifier::new(Secret::new(SECRET))
}

fn one_frame(readings: &[Reading], signing: &Signing) -> Vec<u8> {
    let mut frames = ha_wire::frames(readings, PATH, signing, usize::MAX);
    assert_eq!(frames.len(), 1);
    frames.remove(0).bytes
}

fn emitted(samples: Vec<Sample>) -> Vec<Reading> {
    let mut all = Vec::new();
    let emitter = Emitter::new("node-1", EPOCH, metadata([("cluster", "west".into())]));
    emitter.emit(Duration::from_secs(1), samples, |readings| all = readings);
    all
}

/// Returns a poll with a storage connectivity reading and one gateway's round-trip time.
fn poll() -> Vec<Reading> {
    let at = UtcTime::from_unix_micros(1_462_330_921_123_456);
    let about = metadata([("gateway", "192.0.2.1".into()), ("node", "node-1".into())]);
    let rtt = Volume::Int(180);
    emitted(vec![
        Sample::of_host(meters::STORAGE_CONNECTIVITY, 1, "node-1", at),
        Sample::new(meters::GATEWAY_RTT, rtt, "node-1/192.0.2.1", at, about),
    ])
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        "(|node|node-1|gauge|host|node-1/|node-1/[ab]|[ab])",
        "[0-9a-fA]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}",
        "\\PC{0,20}",
    ]
}

fn float() -> impl Strategy<Value = f64> {
    prop_oneof![-1e3..1e3, -1e18..1e18, any::<u32>().prop_map(f64::from)]
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(|it| Value::Int(it.into())),
        any::<u64>().prop_map(Value::from),
        any::<i128>().prop_map(|it| Value::Text(it.to_string())),
        (0..3_u64).prop_map(Value::from),
        float().prop_map(Value::Float),
        text().prop_map(Value::Text),
    ];
    leaf.prop_recursive(2, 8, 3, |inner| {
        let map = prop::collection::btree_map(text(), inner.clone(), 0..3);
        prop_oneof![
            prop::collection::vec(inner, 0..3).prop_map(Value::List),
            map.prop_map(|map| Value::Map(map.into_iter().collect())),
        ]
    })
}

fn reading() -> impl Strategy<Value = Reading> {
    let meter = prop_oneof![
        Just(meters::HEARTBEAT),
        ("[a-z.]{1,9}", text()).prop_map(|(name, unit)| Meter {
            name: name.into(),
            kind: MeterType::Delta,
            unit: unit.into(),
        }),
    ];
    let volume = prop_oneof![
        any::<i64>().prop_map(Volume::Int),
        float().prop_map(Volume::Float)
    ];
    let micros = prop_oneof![Just(1_700_000_000_000_000), 0..4_000_000_000_000_000_i64];
    let owner = || prop::option::weighted(0.3, text());
    let about = prop::collection::btree_map(text(), value(), 0..4);
    let place = (EPOCH..EPOCH + 2, prop_oneof![1..4_u64, 1..=u64::MAX]);
    let sample = (meter, volume, text(), owner(), owner(), micros, about);
    (place, text(), sample).prop_map(|((epoch, seq), message_id, sample)| {
        let (meter, volume, resource, user_id, project_id, micros, about) = sample;
        let at = UtcTime::from_unix_micros(micros);
        Reading {
            identity: Identity {
                reporter: "node-1".to_owned(),
                epoch,
                seq,
            },
            message_id,
            sample: Sample {
                user_id,
                project_id,
                ..Sample::new(meter, volume, resource, at, about)
            },
        }
    })
}

/// Decodes datagrams and clears the signatures, which differ between the formats.
fn received<'d>(datagrams: impl Iterator<Item = &'d Vec<u8>>) -> Vec<Received> {
    let verifier = verifier();
    let all = datagrams.flat_map(|datagram| {
        let (readings, refusals) = ha_wire::receive(datagram, &verifier, Via::Anywhere);
        assert_eq!(refusals, []);
        readings
    });
    let unsigned = |reading| Received {
        signature: String::new(),
        ..reading
    };
    all.map(unsigned).collect()
}

#[test]
fn both_formats_deliver_the_same_readings() {
    let cases = (prop::collection::vec(reading(), 1..8), 100..600_usize);
    let outcome = TestRunner::deterministic().run(&cases, |(mut readings, limit)| {
        // Repeat the readings to exercise back-references. Add an agent's poll to exercise message IDs that the decoder
        // derives.
        readings.extend_from_within(..);
        readings.extend(poll());
        let frames = ha_wire::frames(&readings, PATH, &signing(), limit);
        for frame in &frames {
            prop_assert!(frame.bytes.len() <= limit || frame.messages == 1);
        }
        let messages = Vec::from_iter(
            readings
                .iter()
                .map(|it| ha_wire::encode(it, PATH, &signing())),
        );
        let compact = received(frames.iter().map(|frame| &frame.bytes));
        prop_assert_eq!(compact, received(messages.iter()));
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn modified_or_truncated_frames_are_rejected() {
    let (frame, verifier) = (one_frame(&poll(), &signing()), verifier());
    let accepted = |datagram: &[u8]| ha_wire::receive(datagram, &verifier, Via::Anywhere).0.len();
    assert_eq!(accepted(&frame), 2);
    for at in 0..frame.len() {
        assert_eq!(accepted(&frame[..at]), 0, "cut at {at}");
        for bit in 0..8 {
            let mut changed = frame.clone();
            changed[at] ^= 1 << bit;
            assert_eq!(accepted(&changed), 0, "bit {bit} of byte {at}");
        }
    }
}

#[test]
fn frames_with_a_wrong_key_host_or_path_are_rejected() {
    let key = |number, byte| HostKey::new("node-1", number, [byte; 32]);
    let mut policy = VerifierRules {
        require_proof: true,
        keys: KeyRing::default(),
        ..VerifierRules::default()
    };
    policy.keys.add(&key(1, 1));
    let strict = Verifier::with(Secret::new(SECRET), policy, &KeyOwners::default());
    let here = Via::Udp("192.0.2.6:4953".parse().unwrap());
    let outcome = |readings: &[Reading], signing: Signing, via| {
        let (accepted, refusals) = ha_wire::receive(&one_frame(readings, &signing), &strict, via);
        let proofs = Vec::from_iter(accepted.iter().map(|it| it.evidence.proof));
        (proofs, refusals)
    };
    let own = || signing().proving(Some(key(1, 1)));
    assert_eq!(outcome(&poll(), own(), here).0, [Proof::HostKey(1); 2]);
    let stranger = |secret| Signing::new("openstack", Secret::new(secret));
    for (signing, refusal) in [
        (signing(), Refusal::SharedProof),
        (stranger("another"), Refusal::BadSignature),
        (stranger(""), Refusal::BadSignature),
        (signing().proving(Some(key(1, 2))), Refusal::BadProof),
        (signing().proving(Some(key(2, 1))), Refusal::UnknownKey),
    ] {
        assert_eq!(outcome(&poll(), signing, here), (vec![], vec![refusal]));
    }
    let elsewhere = Via::Udp("192.0.2.7:4953".parse().unwrap());
    assert_eq!(
        outcome(&poll(), own(), elsewhere).1,
        [Refusal::OtherPath; 2]
    );
    let mut about_another = poll();
    about_another[0].sample.resource_id = "node-2".to_owned();
    let partly = (vec![Proof::HostKey(1)], vec![Refusal::WrongHost]);
    assert_eq!(outcome(&about_another, own(), here), partly);
}

#[test]
fn a_frame_that_expands_beyond_the_limit_is_refused() {
    let large = metadata([("notes", "x".repeat(30_000).into())]);
    let at = UtcTime::from_unix_micros(0);
    let sample = Sample::new(meters::INSTANCE, Volume::Int(1), "vm", at, large);
    let refusals = |count| {
        let frame = one_frame(&emitted(vec![sample.clone(); count]), &signing());
        ha_wire::receive(&frame, &verifier(), Via::Anywhere).1
    };
    assert_eq!(refusals(100), []);
    assert_eq!(refusals(200), [Refusal::TooLarge]);
}

#[test]
fn documented_frame_matches_the_encoder_output() {
    let page = include_str!("../../docs/development/wire.md");
    let (_, block) = page.split_once("<!-- frame -->\n```\n").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let columns = block.lines().map(|line| line.split_once("  ").unwrap().0);
    let documented = String::from_iter(columns).replace(' ', "");
    let frame = one_frame(&poll(), &signing());
    assert_eq!(base16ct::lower::encode_string(&frame), documented);
}
