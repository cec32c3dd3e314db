//! Passes genuine and tampered messages through the verifier into each engine, and checks which of them update current
//! state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ha_db::{Database, HeldBack, Reset, Resetting};
use ha_model::{
    Evidence, Identity, Metadata, Meter, Proof, Reading, Received, Sample, Secret, Standing,
    UtcTime, Value, Volume, meters,
};
use ha_support::clock;
use ha_wire::keys::{HostKey, KeyRing};
use ha_wire::{KeyOwners, Refusal, Signing, Verifier, VerifierRules, Via, msgpack, signature};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use crate::support::store::{Scratch, about, on_each_engine, reading_of};

const SECRET: &str = "a secret of the whole fleet";
const PATH: &str = "udp://192.0.2.6:4953";
const SECOND: i64 = 1_000_000;

fn arrived() -> Via<'static> {
    Via::Udp("192.0.2.6:4953".parse().unwrap())
}

fn hex(byte: u8) -> String {
    format!("{byte:02x}").repeat(32)
}

/// A policy with master keys 1 to 3, of which 3 is retired. Host c may probe other hosts.
fn policy() -> VerifierRules {
    let masters: String = (1..=3)
        .map(|n| format!("master {n} {}\n", hex(n)))
        .collect();
    VerifierRules {
        keys: KeyRing::parse(&format!("{masters}retired 3\n")).unwrap(),
        observers: BTreeSet::from(["c".to_owned()]),
        clock_tolerance: Some(Duration::from_secs(300)),
        ..VerifierRules::default()
    }
}

fn verifier() -> Verifier {
    Verifier::with(Secret::new(SECRET), policy(), &owners(&[]))
}

/// Builds a `KeyOwners` in which these hosts have already authenticated with host keys.
fn owners(hosts: &[&str]) -> KeyOwners {
    let owners = KeyOwners::default();
    owners.load(hosts.iter().copied());
    owners
}

/// Derives a host's key from the master key with this number, even a retired one.
fn key(host: &str, number: u32) -> HostKey {
    let master = format!("master {number} {}", hex(u8::try_from(number).unwrap()));
    let ring = KeyRing::parse(&master).unwrap();
    ring.find(host, number).unwrap()
}

fn signing(key: Option<HostKey>) -> Signing {
    Signing::new("openstack", Secret::new(SECRET)).proving(key)
}

fn sample(meter: Meter, resource: &str, seconds_ago: i64) -> Sample {
    let at = clock::utc().unix_micros() - seconds_ago * SECOND;
    let metadata = Metadata::from([
        ("node".to_owned(), Value::from("n")),
        ("ratio".to_owned(), Value::Float(0.25)),
    ]);
    let at = UtcTime::from_unix_micros(at);
    Sample::new(meter, Volume::Int(1), resource, at, metadata)
}

fn reading(reporter: &str, seq: u64, sample: Sample) -> Reading {
    Reading {
        identity: Identity {
            reporter: reporter.to_owned(),
            epoch: 7,
            seq,
        },
        message_id: format!("{reporter}-{seq}"),
        sample,
    }
}

/// A storage connectivity reading of host n.
fn storage(seq: u64, seconds_ago: i64) -> Reading {
    let sample = sample(meters::STORAGE_CONNECTIVITY, "n", seconds_ago);
    reading("n", seq, sample)
}

type Entries = Vec<(String, Value)>;

fn entries(reading: &Reading, signing: &Signing) -> Entries {
    let signed = ha_wire::signed(reading, PATH, signing).into_iter();
    signed.map(|(key, value)| (key.to_owned(), value)).collect()
}

fn set(message: &mut Entries, key: &str, value: impl Into<Value>) {
    message
        .iter_mut()
        .find(|(known, _)| known == key)
        .unwrap()
        .1 = value.into();
}

fn bytes(message: &Entries) -> Vec<u8> {
    let mut out = rmp::encode::ByteBuf::new();
    msgpack::write_map(&mut out, message);
    out.into_vec()
}

/// Re-signs a message with the shared secret, as any host of the fleet can.
fn signed_again(mut message: Entries) -> Entries {
    let signature = signature::sign(&message, &Secret::new(SECRET));
    set(&mut message, signature::KEY, signature);
    message
}

/// Ways to tamper with a reading in transit, each with the reason under which it is counted.
const ATTACKS: [(&str, &str); 21] = [
    ("forged with another secret", "bad_signature"),
    ("not signed", "no_signature"),
    ("signed and not proven", "no_proof"),
    ("changed in transit", "bad_signature"),
    ("changed by a host of the fleet", "bad_proof"),
    ("moved between entries by a host of the fleet", "bad_proof"),
    ("proof with a flipped digit", "bad_proof"),
    ("malformed proof", "bad_proof"),
    ("proven by another host's key", "bad_proof"),
    ("proven by the fleet's secret", "shared_proof"),
    (
        "the same under another spelling of its name",
        "shared_proof",
    ),
    ("proven by a retired key", "expired_key"),
    ("proven by an unknown key", "unknown_key"),
    ("about another host's storage", "wrong_host"),
    ("a probe by an unlisted observer", "wrong_host"),
    ("forwarded over another path", "other_path"),
    ("replayed", "duplicate"),
    ("replayed by another path", "other_path"),
    ("reordered", "late"),
    ("from long ago", "ancient"),
    ("from the future", "future"),
];

/// Builds the datagram for an attack. `genuine` was accepted earlier; `salt` selects what is changed.
fn attack(name: &str, genuine: &Reading, seq: u64, salt: usize) -> Vec<u8> {
    let own = signing(Some(key("n", 1)));
    let next = storage(seq, 0);
    let good = || entries(&next, &own);
    let with = |key| bytes(&entries(&next, &signing(Some(key))));
    match name {
        "forged with another secret" => {
            let forger = Signing::new("openstack", Secret::new("another"));
            bytes(&entries(&next, &forger.proving(Some(key("n", 1)))))
        }
        "not signed" => {
            let mut message = good();
            set(&mut message, signature::KEY, "");
            bytes(&message)
        }
        "signed and not proven" => {
            let mut message = good();
            set(&mut message, "ha_proof", "");
            bytes(&signed_again(message))
        }
        "changed in transit" => {
            let mut message = good();
            set(&mut message, "counter_volume", Value::Int(0));
            bytes(&message)
        }
        "changed by a host of the fleet" => {
            let mut message = good();
            let changes: [(&str, Value); 6] = [
                ("counter_volume", Value::Int(0)),
                ("ha_seq", Value::Int((seq + 1000).into())),
                ("ha_epoch", Value::Int(8)),
                ("source", "elsewhere".into()),
                ("counter_volume", Value::Float(1.0)),
                ("resource_metadata", Value::Map(vec![])),
            ];
            let (key, value) = changes[salt % changes.len()].clone();
            set(&mut message, key, value);
            bytes(&signed_again(message))
        }
        "moved between entries by a host of the fleet" => {
            let mut message = good();
            let path = message
                .iter()
                .position(|(key, _)| key == "user_id")
                .unwrap();
            message.remove(path);
            set(
                &mut message,
                "timestamp",
                format!("{}user_idNone", next.sample.timestamp),
            );
            bytes(&signed_again(message))
        }
        "proof with a flipped digit" => {
            let mut message = good();
            let text = message.iter().find(|(key, _)| key == "ha_proof").unwrap();
            let mut text = text.1.as_str().unwrap().to_owned();
            let at = 2 + salt % 64;
            let other = if &text[at..=at] == "0" { "1" } else { "0" };
            text.replace_range(at..=at, other);
            set(&mut message, "ha_proof", text);
            bytes(&signed_again(message))
        }
        "malformed proof" => {
            let mut message = good();
            let texts = ["1", "1:", ":", "1:00", "01:00", "x", "1:zz"];
            set(&mut message, "ha_proof", texts[salt % texts.len()]);
            bytes(&signed_again(message))
        }
        "proven by another host's key" => {
            let stolen = HostKey::parse(&key("m", 1).issued().replace("m 1", "n 1")).unwrap();
            with(stolen)
        }
        "proven by the fleet's secret" => bytes(&entries(&next, &signing(None))),
        "the same under another spelling of its name" => {
            let sample = sample(meters::STORAGE_CONNECTIVITY, "N", 0);
            bytes(&entries(&reading("N", seq, sample), &signing(None)))
        }
        "proven by a retired key" => with(key("n", 3)),
        "proven by an unknown key" => with(key("n", 9)),
        "about another host's storage" => {
            let sample = sample(meters::STORAGE_CONNECTIVITY, "m", 0);
            bytes(&entries(&reading("n", seq, sample), &own))
        }
        "a probe by an unlisted observer" => {
            let sample = sample(meters::HOST_CONNECTIVITY, "m", 0);
            bytes(&entries(&reading("n", seq, sample), &own))
        }
        "forwarded over another path" | "replayed by another path" => {
            let paths = [
                "udp://192.0.2.7:4953",
                "udp://192.0.2.6:4952",
                "notifier://?topic=t",
            ];
            let sent = if name == "replayed by another path" {
                genuine
            } else {
                &next
            };
            ha_wire::encode(sent, paths[salt % paths.len()], &own)
        }
        "replayed" => bytes(&entries(genuine, &own)),
        "reordered" => bytes(&entries(&storage(seq / 1000 * 100 + seq % 1000, 0), &own)),
        "from long ago" => bytes(&entries(
            &storage(seq, 301 + i64::try_from(salt).unwrap()),
            &own,
        )),
        "from the future" => bytes(&entries(
            &storage(seq, -310 - i64::try_from(salt).unwrap()),
            &own,
        )),
        other => panic!("{other}"),
    }
}

/// Receives and verifies a datagram as a collector does.
fn receive(verifier: &Verifier, datagram: &[u8]) -> Result<Received, Refusal> {
    let (mut received, refusals) = ha_wire::receive(datagram, verifier, arrived());
    match (received.pop(), refusals.first()) {
        (Some(mut message), None) => {
            verifier.judge(&mut message, clock::utc())?;
            Ok(message)
        }
        (None, Some(refusal)) => Err(*refusal),
        other => panic!("{other:?}"),
    }
}

/// Stores a datagram through both `store_states` and `store`, and returns the names of the counters that it
/// incremented.
async fn outcome(db: &Database, verifier: &Verifier, datagram: &[u8]) -> String {
    let message = match receive(verifier, datagram) {
        Ok(message) => message,
        Err(refusal) => return refusal.as_str().to_owned(),
    };
    let mut moved = db.store_states(&[Arc::new(message.clone())]).await.unwrap();
    let report = db.store(&[message]).await.unwrap();
    moved += report.moved;
    let mut counted = Vec::new();
    counted.extend((report.duplicates > 0).then_some("duplicate"));
    counted.extend((report.late > 0).then_some("late"));
    for (reason, count) in HeldBack::ALL.into_iter().zip(report.held_back) {
        counted.extend((count > 0).then_some(reason.as_str()));
    }
    counted.extend((moved > 0).then_some("moved"));
    counted.join(" ")
}

/// Reads all rows of the current-state tables.
async fn current_state(scratch: &Scratch) -> Vec<String> {
    let mut all = Vec::new();
    for text in [
        "SELECT observer, meter, resource_id, epoch, seq, volume, quality, received_at, paths FROM ha_state",
        "SELECT observer, epoch, seq, received_at, rival_epoch FROM ha_observer",
        "SELECT observer, path, epoch, seq FROM ha_path",
        "SELECT observer, epoch, seq FROM ha_instance_round",
    ] {
        all.extend(scratch.query_lines(text).await);
    }
    all
}

on_each_engine! {
    async fn only_authentic_current_readings_update_state(scratch: Scratch) {
        let db = scratch.open().await;
        let verifier = verifier();
        let own = signing(Some(key("n", 1)));
        let mut runner = TestRunner::deterministic();
        let order = Just(ATTACKS.to_vec()).prop_shuffle();
        for round in 1..=4_u64 {
            let genuine = storage(round * 1000, 0);
            let counted = outcome(&db, &verifier, &ha_wire::encode(&genuine, PATH, &own)).await;
            assert_eq!(counted, "moved");
            let before = current_state(&scratch).await;
            assert!(before[0].contains("host_key"), "{before:?}");
            let attacks = order.new_tree(&mut runner).unwrap().current();
            for (seq, (name, reason)) in (round * 1000 + 1..).zip(attacks) {
                let salt = (0..200_usize).new_tree(&mut runner).unwrap().current();
                let datagram = attack(name, &genuine, seq, salt);
                assert_eq!(outcome(&db, &verifier, &datagram).await, reason, "{name}, {salt}");
                assert_eq!(current_state(&scratch).await, before, "{name}, {salt}");
            }
        }
    }

    async fn history_only_readings_do_not_update_state_or_cause_conflicts(scratch: Scratch) {
        let db = scratch.open().await;
        let backlog = |received: Received| with_standing(received, Standing::Backlog);
        let report = db
            .store(&[
                backlog(about("instance.state", "a", 1.0, reading_of("n", 5, 1))),
                backlog(about("instance.round", "n", 1.0, reading_of("n", 5, 2))),
                backlog(reading_of("n", 5, 3)),
            ])
            .await
            .unwrap();
        assert_eq!((report.stored, report.moved, report.held_back[0]), (3, 0, 3));
        assert_eq!(current_state(&scratch).await, Vec::<String>::new());

        db.store(&[reading_of("n", 6, 1)]).await.unwrap();
        scratch.change("UPDATE ha_observer_stored SET began_at = 0").await;
        let before = current_state(&scratch).await;
        for standing in [Standing::Backlog, Standing::Ancient, Standing::Future] {
            let rival = with_standing(reading_of("n", 5, 10 + standing as u64), standing);
            let report = db.store(std::slice::from_ref(&rival)).await.unwrap();
            assert_eq!((report.stored, report.conflicts), (1, vec![]));
            assert_eq!(db.store_states(&[Arc::new(rival)]).await.unwrap(), 0);
        }
        assert_eq!(current_state(&scratch).await, before);
    }

    async fn state_is_updated_regardless_of_when_its_history_is_stored(scratch: Scratch) {
        for history_first in [true, false] {
            let scratch = scratch.another();
            let db = scratch.open().await;
            let live = [
                about("instance.state", "a", 1.0, reading_of("n", 5, 1)),
                about("instance.state", "b", 1.0, reading_of("n", 5, 2)),
                about("instance.round", "n", 2.0, reading_of("n", 5, 3)),
            ];
            let history = live.clone().map(|one| with_standing(one, Standing::Backlog));
            let states: Vec<_> = live.into_iter().map(Arc::new).collect();
            if history_first {
                db.store(&history).await.unwrap();
            }
            assert_eq!(db.store_states(&states).await.unwrap(), 3);
            if !history_first {
                let round = scratch.query_lines("SELECT seq, missing > 0 FROM ha_instance_round").await;
                assert_eq!(round, ["3|0"], "the round is complete");
                db.store(&history).await.unwrap();
            }
            let rounds = scratch.query_lines("SELECT seq, missing > 0 FROM ha_instance_round").await;
            assert_eq!(rounds, ["3|0"], "history first: {history_first}");
            let confirmed = "SELECT count(*) FROM ha_state WHERE confirmed_at IS NOT NULL";
            assert_eq!(scratch.query_lines(confirmed).await, ["2"]);
            let before = current_state(&scratch).await;
            assert_eq!(db.store_states(&states).await.unwrap(), 0, "the states are already current");
            assert_eq!(current_state(&scratch).await, before);
        }
    }

    async fn replayed_readings_do_not_restore_a_forgotten_host(scratch: Scratch) {
        let db = scratch.open().await;
        let ahead = Arc::new(reading_of("n", 6, 2));
        db.store(&[reading_of("n", 5, 1), reading_of("n", 6, 1)]).await.unwrap();
        // This reading updates current state, but its history is never stored.
        assert_eq!(db.store_states(&[Arc::clone(&ahead)]).await.unwrap(), 1);
        let force = ha_db::ForgetOptions { force: true, dry_run: false };
        db.forget("n", force).await.unwrap();
        for (epoch, seq) in [(5, 1), (6, 1), (6, 2)] {
            let copy = reading_of("n", epoch, seq);
            assert_eq!(db.store_states(&[Arc::new(copy.clone())]).await.unwrap(), 0);
            assert_eq!(db.store(&[copy]).await.unwrap().moved, 0);
        }
        assert_eq!(current_state(&scratch).await, Vec::<String>::new());
        assert_eq!(db.store(&[reading_of("n", 6, 3)]).await.unwrap().moved, 1);
    }

    async fn reset_identity_makes_a_lower_epoch_current(scratch: Scratch) {
        let db = scratch.open().await;
        let unknown = db.reset_identity("n", false).await.unwrap();
        assert_eq!(unknown, Resetting::Unknown { nearest: vec![] });
        db.store(&[reading_of("n", 3, 1), reading_of("n", 9, 1), reading_of("n", 9, 2)])
            .await
            .unwrap();
        assert!(matches!(
            db.reset_identity("n", false).await.unwrap(),
            Resetting::NotNeeded { epoch: 9, .. }
        ));
        scratch.change("UPDATE ha_seen SET seen_at = seen_at - 50000000").await;
        assert_eq!(db.store(&[reading_of("n", 4, 1)]).await.unwrap().moved, 0);
        assert!(matches!(
            db.reset_identity("n", false).await.unwrap(),
            Resetting::StillThere { epoch: 9, .. }
        ));
        scratch.change("UPDATE ha_seen SET seen_at = seen_at - 50000000 WHERE epoch <> 4").await;
        let before = current_state(&scratch).await;
        let expected = |outcome| match outcome {
            Resetting::Reset(Reset { epoch: 4, was_epoch: 9, retired: 2, states: 1, .. }) => {}
            other => panic!("{other:?}"),
        };
        expected(db.reset_identity("n", true).await.unwrap());
        assert_eq!(current_state(&scratch).await, before, "a dry run changes nothing");
        expected(db.reset_identity("n", false).await.unwrap());
        assert_eq!(current_state(&scratch).await, Vec::<String>::new());

        assert_eq!(db.store(&[reading_of("n", 4, 2)]).await.unwrap().moved, 1);
        let before = current_state(&scratch).await;
        let retired = HeldBack::ALL.iter().position(|one| *one == HeldBack::Retired).unwrap();
        for (epoch, seq) in [(9, 3), (9, 99), (3, 2)] {
            let old = reading_of("n", epoch, seq);
            assert_eq!(db.store_states(&[Arc::new(old.clone())]).await.unwrap(), 0);
            let report = db.store(&[old]).await.unwrap();
            assert_eq!((report.stored, report.held_back[retired]), (1, 1));
        }
        let copy = db.store(&[reading_of("n", 9, 2)]).await.unwrap();
        assert_eq!((copy.stored, copy.duplicates), (0, 1), "copies are still known");
        assert_eq!(current_state(&scratch).await, before);
        assert!(matches!(
            db.reset_identity("n", false).await.unwrap(),
            Resetting::NotNeeded { epoch: 4, .. }
        ));
        // Later agent restarts create ordinary epochs.
        assert_eq!(db.store(&[reading_of("n", 5, 1)]).await.unwrap().moved, 1);
    }

    /// The test covers every spelling of the host name that the database engine treats as equal.
    async fn plain_samples_about_an_authenticated_host_are_rejected(scratch: Scratch) {
        let db = scratch.open().await;
        db.store(&[reading_of("node-1", 5, 1)]).await.unwrap();
        let tables = ["sample", "resource", "meter", "ha_seen_message", "ha_quarantine"];
        let mut before = Vec::new();
        for table in tables {
            before.push(scratch.query_lines(&format!("SELECT count(*) FROM {table}")).await);
        }
        let plain = |resource: &str, metadata: &[(&str, &str)]| {
            let metadata = metadata.iter().map(|(key, value)| ((*key).to_owned(), Value::from(*value)));
            Received {
                identity: None,
                message_id: format!("{resource} {}", metadata.len()),
                resource_id: resource.to_owned(),
                metadata: Value::Map(metadata.collect()).into(),
                ..reading_of("x", 1, 1)
            }
        };
        let mut about = vec![
            plain("node-1", &[]),
            plain("node-1/192.0.2.1", &[]),
            plain("u", &[("node", "node-1")]),
            plain("u", &[("a", "b"), ("instance_host", "node-1")]),
        ];
        if !scratch.is_sqlite() {
            let spellings = ["Node-1", "node-1  ", "n\u{f6}de-1", "NOD\u{c9}-1/192.0.2.1"];
            about.extend(spellings.map(|name| plain(name, &[])));
        }
        let report = db.store(&about).await.unwrap();
        assert_eq!((report.stored, report.refused.len()), (0, about.len()));
        for (table, before) in tables.iter().zip(before) {
            let after = scratch.query_lines(&format!("SELECT count(*) FROM {table}")).await;
            assert_eq!(after, before, "{table}");
        }
        let others = [plain("node-11", &[]), plain("node", &[("node", "node-2")]), plain("\u{1f600}", &[])];
        assert_eq!(db.store(&others).await.unwrap().stored, 3);
    }

    async fn key_use_is_written_once_a_minute(scratch: Scratch) {
        let db = scratch.open().await;
        let proven = |host: &str, seq, number| Received {
            evidence: Evidence { proof: Proof::HostKey(number), standing: Standing::Live },
            ..reading_of(host, 5, seq)
        };
        let uses = "SELECT observer, number, last_used_at - first_used_at FROM ha_host_key ORDER BY observer, number";
        db.store(&[proven("n", 1, 1), proven("n", 2, 1), proven("n", 3, 2), reading_of("m", 5, 1)])
            .await
            .unwrap();
        db.store(&[with_standing(proven("o", 1, 1), Standing::Backlog)]).await.unwrap();
        assert_eq!(scratch.query_lines(uses).await, ["m|0|0", "n|1|0", "n|2|0"]);
        // The rate limit holds even if another program writes in between.
        scratch.change("UPDATE ha_host_key SET last_used_at = first_used_at + 7").await;
        db.store(&[proven("n", 4, 1)]).await.unwrap();
        assert_eq!(scratch.query_lines(uses).await, ["m|0|7", "n|1|7", "n|2|7"]);
        let listed = db.host_key_uses().await.unwrap();
        let listed: Vec<_> = listed.iter().map(|one| (one.host.as_str(), one.number)).collect();
        assert_eq!(listed, [("n", 1), ("n", 2)]);
        let users = ha_db::key_users(db.host_key_uses().await.unwrap());
        assert_eq!(users, [(2, vec!["n".to_owned()])].into());
        let force = ha_db::ForgetOptions { force: true, dry_run: false };
        db.forget("n", force).await.unwrap();
        assert_eq!(db.host_key_uses().await.unwrap(), []);
    }
}

fn with_standing(received: Received, standing: Standing) -> Received {
    let evidence = Evidence {
        standing,
        ..received.evidence
    };
    Received {
        evidence,
        ..received
    }
}

#[test]
fn the_shared_secret_is_accepted_unless_host_keys_are_required() {
    let shared = ha_wire::encode(&storage(1, 0), PATH, &signing(None));
    let accepted = receive(&verifier(), &shared).unwrap();
    assert_eq!(accepted.evidence.proof, Proof::SharedSecret);
    let policy = VerifierRules {
        require_proof: true,
        ..policy()
    };
    let strict = Verifier::with(Secret::new(SECRET), policy, &owners(&[]));
    assert_eq!(receive(&strict, &shared), Err(Refusal::SharedProof));
}

#[test]
fn a_host_key_stays_required_after_a_restart_or_reload() {
    let shared = ha_wire::encode(&storage(1, 0), PATH, &signing(None));
    let after = Verifier::with(Secret::new(SECRET), policy(), &owners(&["n"]));
    assert_eq!(receive(&after, &shared), Err(Refusal::SharedProof));
    let learnt = owners(&[]);
    let before = Verifier::with(Secret::new(SECRET), policy(), &learnt);
    let good = ha_wire::encode(&storage(1, 0), PATH, &signing(Some(key("n", 2))));
    let accepted = receive(&before, &good).unwrap();
    assert_eq!(accepted.evidence.proof, Proof::HostKey(2));
    let after = Verifier::with(Secret::new(SECRET), policy(), &learnt);
    assert_eq!(receive(&after, &shared), Err(Refusal::SharedProof));
}

#[test]
fn only_host_keys_are_accepted_until_key_owners_are_loaded() {
    let unknown = Verifier::with(Secret::new(SECRET), policy(), &KeyOwners::default());
    let of = |key| ha_wire::encode(&storage(1, 0), PATH, &signing(key));
    assert_eq!(receive(&unknown, &of(None)), Err(Refusal::SharedProof));
    receive(&unknown, &of(Some(key("n", 1)))).unwrap();
    // A collector without keys accepts the shared secret at once, since no host can have a key.
    let keyless = Verifier::new(Secret::new(SECRET));
    receive(&keyless, &of(None)).unwrap();
}

#[test]
fn an_epoch_in_the_future_is_refused() {
    let of = |ahead: i64| {
        let mut reading = storage(1, 0);
        let at = clock::utc().unix_micros() + ahead * SECOND;
        reading.identity.epoch = UtcTime::from_unix_micros(at).unix_millis();
        ha_wire::encode(&reading, PATH, &signing(None))
    };
    receive(&verifier(), &of(290)).unwrap();
    assert_eq!(receive(&verifier(), &of(310)), Err(Refusal::EpochAhead));
}

#[test]
fn a_replaced_key_is_refused_after_a_reload() {
    let good = ha_wire::encode(&storage(1, 0), PATH, &signing(Some(key("n", 1))));
    let owners = owners(&[]);
    let verifier = Verifier::with(Secret::new(SECRET), policy(), &owners);
    receive(&verifier, &good).unwrap();
    for (keys, refusal) in [
        (format!("master 1 {}", hex(8)), Refusal::BadProof),
        (
            format!("master 1 {}\nretired 1 n", hex(1)),
            Refusal::ExpiredKey,
        ),
        (format!("key m 1 {}", hex(1)), Refusal::UnknownKey),
    ] {
        let policy = VerifierRules {
            keys: KeyRing::parse(&keys).unwrap(),
            ..policy()
        };
        let after = Verifier::with(Secret::new(SECRET), policy, &owners);
        assert_eq!(receive(&after, &good), Err(refusal), "{keys}");
    }
}

#[test]
fn a_reporter_may_report_on_other_hosts_only_through_probe_meters() {
    let own = signing(Some(key("c", 1)));
    let probe = reading("c", 1, sample(meters::HOST_CONNECTIVITY, "n", 0));
    receive(&verifier(), &ha_wire::encode(&probe, PATH, &own)).unwrap();
    let storage = reading("c", 1, sample(meters::STORAGE_CONNECTIVITY, "n", 0));
    let refused = receive(&verifier(), &ha_wire::encode(&storage, PATH, &own));
    assert_eq!(refused, Err(Refusal::WrongHost));
}

/// A MAC cannot be verified without its key.
#[test]
fn a_collector_without_keys_accepts_only_the_shared_secret() {
    let verifier = Verifier::new(Secret::new(SECRET));
    let receive = |key| {
        receive(
            &verifier,
            &ha_wire::encode(&storage(1, 0), PATH, &signing(key)),
        )
    };
    assert_eq!(receive(None).unwrap().evidence, Evidence::default());
    assert_eq!(receive(Some(key("n", 9))), Err(Refusal::UnknownKey));
}

/// Ceilometer sends neither sequence numbers nor MACs. Its samples are accepted as history even if agents must use host
/// keys.
#[test]
fn ceilometer_samples_are_accepted_when_host_keys_are_required() {
    let lines = include_str!("../../fixtures/udp.jsonl").lines();
    let field = |line: &str, name: &str| {
        let (_, rest) = line.split_once(&format!("\"{name}\": \"")).unwrap();
        rest.split_once('"').unwrap().0.to_owned()
    };
    let mut accepted = 0;
    for line in lines {
        let digits = field(line, "datagram_hex");
        let bytes: Vec<u8> = (0..digits.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
            .collect();
        let secret = Secret::new(field(line, "secret"));
        let policy = VerifierRules {
            require_proof: true,
            ..policy()
        };
        let strict = Verifier::with(secret.clone(), policy, &owners(&[]));
        let (received, refusals) = ha_wire::receive(&bytes, &strict, arrived());
        let (expected, _) = ha_wire::receive(&bytes, &Verifier::new(secret), Via::Anywhere);
        assert_eq!(received.len(), expected.len(), "{refusals:?}");
        for mut message in received {
            strict.judge(&mut message, clock::utc()).unwrap();
            assert_eq!(
                (message.identity, message.evidence),
                (None, Evidence::default())
            );
            accepted += 1;
        }
    }
    assert!(accepted > 40, "{accepted}");
}

proptest! {
    /// After bit flips or truncation, any accepted message equals the one that was sent.
    #[test]
    fn corrupted_datagrams_never_yield_an_altered_message(flips in prop::collection::vec(any::<prop::sample::Index>(), 0..3), cut in any::<prop::sample::Index>(), is_cut in any::<bool>()) {
        let good = ha_wire::encode(&storage(5, 0), PATH, &signing(Some(key("n", 1))));
        let mut damaged = good.clone();
        for flip in flips {
            let bit = flip.index(damaged.len() * 8);
            damaged[bit / 8] ^= 1 << (bit % 8);
        }
        if is_cut {
            damaged.truncate(cut.index(damaged.len()));
        }
        let verifier = verifier();
        let (sent, _) = ha_wire::receive(&good, &verifier, arrived());
        let (accepted, _) = ha_wire::receive(&damaged, &verifier, arrived());
        for message in accepted {
            prop_assert_eq!(&message, &sent[0]);
        }
    }
}
