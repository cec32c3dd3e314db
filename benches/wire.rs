//! Measures the cost of verifying and decoding one datagram. As a baseline, Ceilometer's own code processes the same
//! datagram in the same run.

// A benchmark has to read the clock.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

#[path = "../tests/ceilometer/mod.rs"]
mod ceilometer;

use std::hint::black_box;
use std::time::Instant;

use ha_model::{Identity, Metadata, Reading, Sample, Secret, UtcTime, Value, Volume, meters};

/// Time limit for receiving one datagram from a plain Ceilometer sender.
const LIMIT_US: f64 = 4.0;
/// Time limit for receiving an agent's datagram, which also has a MAC. The limit is a multiple of the time for a plain
/// Ceilometer datagram.
const LIMIT_TIMES: f64 = 2.0;
/// Number of runs; the median is reported.
const RUNS: usize = 9;
/// Datagrams per run: enough to make the clock's resolution negligible.
const COUNT: u32 = 50_000;
/// Messages per AMQP body, as in a small polling round.
const BODY_MESSAGES: u32 = 20;
/// AMQP bodies per run.
const BODY_COUNT: u32 = COUNT / BODY_MESSAGES;
/// Datagrams per run for Ceilometer, which is slower.
const PEER_COUNT: u32 = 5_000;

fn main() {
    let secret = ceilometer::secret();
    let reading = reading();
    let path = "udp://192.0.2.6:4953";
    let signing = ha_wire::Signing::new("openstack", secret.clone());
    let verifier = ha_wire::Verifier::new(secret.clone());
    let datagram = ha_wire::encode(&reading, path, &signing);
    let plain = plain(&reading, path, &signing);
    let bytes = datagram.len();
    println!("a datagram of {bytes} bytes, median of {RUNS} runs:");

    let with_mac = median_us(COUNT, || receive(&datagram, &verifier));
    let without = median_us(COUNT, || receive(&plain, &verifier));
    println!("verify and decode without a proof: {without:.2} us (limit {LIMIT_US:.0} us)");
    println!(
        "with a proof: {with_mac:.2} us, {:.2} times as much (limit {LIMIT_TIMES:.0})",
        with_mac / without
    );
    let body = body(&reading, &signing);
    let of_body = median_us(BODY_COUNT, || {
        let (received, refusals) =
            ha_wire::receive_body(&body, &verifier, ha_wire::Via::Topic("t"));
        received.len() + refusals.len()
    }) / f64::from(BODY_MESSAGES);
    println!(
        "that in an AMQP body of {BODY_MESSAGES}: {of_body:.2} us a message, {:.2} times",
        of_body / with_mac
    );
    let another = ha_wire::Verifier::new(Secret::new("another secret"));
    let refused = median_us(COUNT, || receive(&datagram, &another));
    println!("refuse a forged one: {refused:.2} us");
    let encode = median_us(COUNT, || ha_wire::encode(&reading, path, &signing).len());
    println!("prove, sign and encode: {encode:.2} us");

    match peer_us(&datagram) {
        Ok(peer) => println!(
            "Ceilometer's verify and decode: {peer:.2} us, {:.1} times ours",
            peer / with_mac
        ),
        Err(problem) => println!("Ceilometer was not measured: {problem}"),
    }
}

/// Builds a message of the same length without the `ha_*` fields, as a plain Ceilometer sender would send it.
fn plain(reading: &Reading, path: &str, signing: &ha_wire::Signing) -> Vec<u8> {
    let message = ha_wire::signed(reading, path, signing).into_iter();
    let mut message: Vec<(String, Value)> = message
        .map(|(key, value)| (key.replace("ha_", "no_"), value))
        .collect();
    signing.sign(&mut message);
    let mut out = rmp::encode::ByteBuf::new();
    ha_wire::msgpack::write_map(&mut out, &message);
    out.into_vec()
}

fn receive(datagram: &[u8], verifier: &ha_wire::Verifier) -> usize {
    let (received, refusals) = ha_wire::receive(datagram, verifier, ha_wire::Via::Anywhere);
    received.len() + refusals.len()
}

/// Builds an AMQP body with `BODY_MESSAGES` copies of the reading.
fn body(reading: &Reading, signing: &ha_wire::Signing) -> Vec<u8> {
    let message = ha_wire::signed(reading, "notifier://?topic=t", signing);
    let notification = ha_wire::envelope::Notification {
        host: "compute-017.example.org",
        event_type: "t",
        id: 1,
        at: reading.sample.timestamp,
    };
    let messages: Vec<ha_wire::Message> = (0..BODY_MESSAGES).map(|_| message.clone()).collect();
    ha_wire::envelope::encode(&notification, &messages).unwrap_or_default()
}

/// The median time of one call, in microseconds.
fn median_us(count: u32, mut call: impl FnMut() -> usize) -> f64 {
    let mut runs: Vec<f64> = (0..RUNS)
        .map(|_| {
            let start = Instant::now();
            for _ in 0..count {
                black_box(call());
            }
            start.elapsed().as_secs_f64() / f64::from(count) * 1e6
        })
        .collect();
    runs.sort_by(f64::total_cmp);
    runs.get(RUNS / 2).copied().unwrap_or(f64::NAN)
}

fn peer_us(datagram: &[u8]) -> Result<f64, String> {
    let hex = ceilometer::hex(datagram);
    let answer = ceilometer::run(&["time", &PEER_COUNT.to_string()], &hex)?;
    answer.as_f64().ok_or(format!("verify.py said {answer}"))
}

/// Builds a typical gateway reading, whose datagram has about 600 bytes.
fn reading() -> Reading {
    let cluster = vec![("cluster".to_owned(), Value::from("rack-7"))];
    let metadata = [
        ("node", Value::from("compute-017.example.org")),
        ("cluster", Value::from("rack-7")),
        ("user_metadata", Value::Map(cluster)),
        ("gateway", Value::from("192.0.2.1")),
    ];
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value));
    Reading {
        identity: Identity {
            reporter: "compute-017.example.org".to_owned(),
            epoch: 1_462_330_921_123,
            seq: 86_400,
        },
        message_id: "3f2b6a3e-11a5-11e6-8a5e-525400a1b2c3".to_owned(),
        sample: Sample {
            meter: meters::GATEWAY_LOSS_RATIO,
            volume: Volume::ratio(0.25),
            resource_id: "compute-017.example.org/192.0.2.1".to_owned(),
            user_id: None,
            project_id: None,
            timestamp: UtcTime::from_unix_micros(1_462_330_921_123_456),
            metadata: Metadata::from(metadata),
        },
    }
}
