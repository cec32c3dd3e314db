//! Tests `notifier://` publishers against a real RabbitMQ: the wire format, the order of readings, and delivery during
//! broker failures. The broker may be unavailable, hang, reject messages or lose its queue.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ha_config::pipeline::DeliveryPolicy;
use ha_support::clock;
use ha_transport::publisher::amqp::DRAIN_LIMIT;
use ha_transport::publisher::amqp::delivery::Undeliverable;
use lapin::options::{BasicGetOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use nix::sys::signal::Signal;
use serde_json::Value as Json;

use crate::support::loopback::{Daemon, Loopback};
use crate::support::publishing::{PATH, Publishing, QUEUE, TOPIC};
use crate::support::rabbitmq::{START_LIMIT, Server};
use crate::support::{wait_until, wait_within};

const DURABLE: &str = "amqp_durable_queues = true";

/// A message consumed from the queue.
#[derive(Debug, Clone)]
struct Consumed {
    /// Whether it was published to the exchange as current state, rather than directly to the history queue.
    is_live: bool,
    body: Json,
    seqs: Vec<u64>,
}

/// Consumes all messages in the queue.
fn consume(url: &str) -> Vec<Consumed> {
    with_channel(url, async |channel| {
        let mut all = Vec::new();
        let options = BasicGetOptions { no_ack: true };
        while let Some(message) = channel.basic_get(QUEUE.into(), options).await.unwrap() {
            let outer: Json = serde_json::from_slice(&message.delivery.data).unwrap();
            let body: Json = serde_json::from_str(outer["oslo.message"].as_str().unwrap()).unwrap();
            let seqs = body["payload"].as_array().unwrap().iter();
            let exchange = message.delivery.exchange.as_str();
            assert!(
                matches!(exchange, "" | "ceilometer" | "ceilometer_ha"),
                "{exchange}"
            );
            assert_eq!(message.delivery.routing_key.as_str(), QUEUE);
            all.push(Consumed {
                is_live: !exchange.is_empty(),
                seqs: seqs.map(|it| it["ha_seq"].as_u64().unwrap()).collect(),
                body,
            });
        }
        all
    })
}

fn with_channel<T>(url: &str, work: impl AsyncFnOnce(lapin::Channel) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let uri = url.replacen("rabbit://", "amqp://", 1);
        let connection = lapin::Connection::connect(&uri, Default::default())
            .await
            .unwrap();
        let channel = connection.create_channel().await.unwrap();
        let done = work(channel).await;
        // The channel is already closing, which lapin may report as an error.
        let _ = connection.close(200, "bye".into()).await;
        done
    })
}

fn seqs(all: &[Consumed], is_live: bool) -> Vec<u64> {
    let of_kind = all.iter().filter(|message| message.is_live == is_live);
    of_kind.flat_map(|message| message.seqs.clone()).collect()
}

fn is_sorted(seqs: &[u64]) -> bool {
    seqs.windows(2).all(|two| two[0] < two[1])
}

/// Asserts that every sequence number up to `last` arrived, in any order. Returns the number of duplicates.
#[track_caller]
fn assert_complete(all: &[Consumed], last: u64) -> usize {
    let received: Vec<u64> = all
        .iter()
        .flat_map(|message| message.seqs.clone())
        .collect();
    let once: BTreeSet<u64> = received.iter().copied().collect();
    let missing: Vec<u64> = (1..=last).filter(|seq| !once.contains(seq)).collect();
    assert!(
        missing.is_empty(),
        "{missing:?} of {last} are missing: {all:?}"
    );
    received.len() - once.len()
}

// --- wire format

/// A TCP proxy to a server that records all bytes that the client sends.
struct Tap {
    url: String,
    bytes: Arc<Mutex<Vec<u8>>>,
}

impl Tap {
    fn on(server: &Server) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let bytes = Arc::<Mutex<Vec<u8>>>::default();
        let (kept, to) = (Arc::clone(&bytes), server.port());
        std::thread::spawn(move || {
            let (mut client, _) = listener.accept().unwrap();
            let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, to)).unwrap();
            let (mut back, mut forth) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut back, &mut forth));
            let mut buffer = [0; 65_536];
            while let Ok(count @ 1..) = client.read(&mut buffer) {
                kept.lock().unwrap().extend_from_slice(&buffer[..count]);
                if server.write_all(&buffer[..count]).is_err() {
                    break;
                }
            }
        });
        let url = server
            .url()
            .replace(&server.port().to_string(), &port.to_string());
        Tap { url, bytes }
    }

    /// The recorded AMQP frames: their type, and their payload in hex.
    fn frames(&self) -> Vec<(u8, String)> {
        let bytes = self.bytes.lock().unwrap().clone();
        let mut rest = &bytes[8..];
        let mut frames = Vec::new();
        while rest.len() >= 8 {
            let size = u32::from_be_bytes(rest[3..7].try_into().unwrap());
            let size = usize::try_from(size).unwrap();
            frames.push((rest[0], hex(&rest[7..7 + size])));
            assert_eq!(rest[7 + size], 0xce);
            rest = &rest[8 + size..];
        }
        frames
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

/// Returns the AMQP frames recorded from current Ceilometer, keyed by method and adapted to our topic. Also returns the
/// recorded message body.
fn golden_frames() -> (BTreeMap<String, String>, Json) {
    let (mut frames, mut body) = (BTreeMap::new(), Json::Null);
    for line in include_str!("../../../fixtures/amqp-frames-current.jsonl").lines() {
        let frame: Json = serde_json::from_str(line).unwrap();
        if let Some(raw) = frame["raw"].as_str() {
            let name = frame["method"].as_str().unwrap_or("header").to_owned();
            frames.insert(name, renamed(raw));
        }
        if let Some(text) = frame["body"].as_str() {
            body = serde_json::from_str(text).unwrap();
        }
    }
    (frames, body)
}

/// Replaces Ceilometer's queue name in a hex frame with ours. AMQP short strings are length-prefixed.
fn renamed(raw: &str) -> String {
    let short = |text: &str| format!("{:02x}{}", text.len(), hex(text.as_bytes()));
    raw.replace(&short("metering.sample"), &short(QUEUE))
}

fn keys(map: &Json) -> BTreeSet<String> {
    map.as_object().unwrap().keys().cloned().collect()
}

#[test]
fn declarations_properties_and_envelope_match_ceilometer() {
    let server = Server::start();
    let tap = Tap::on(&server);
    let mut publishing = Publishing::start(&tap.url, "", DeliveryPolicy::Drop);
    publishing.push(1);
    publishing.wait("a confirmed reading", |events| events.confirmed == 1);
    publishing.end();
    let (golden, golden_body) = golden_frames();
    let frames = tap.frames();
    let one = |kind: u8, start: &str| {
        let of = frames
            .iter()
            .find(|(frame_kind, hex)| *frame_kind == kind && hex.starts_with(start));
        of.unwrap_or_else(|| panic!("no {start} in {frames:?}"))
            .1
            .clone()
    };
    assert_eq!(one(1, "0028000a"), golden["exchange.declare"]);
    assert_eq!(one(1, "0032000a"), golden["queue.declare"]);
    assert_eq!(one(1, "00320014"), golden["queue.bind"]);
    // The only difference is the `mandatory` flag at the end, which makes RabbitMQ return unroutable messages.
    let publish = golden["basic.publish"].strip_suffix("00").unwrap();
    assert_eq!(one(1, "003c0028"), format!("{publish}01"));
    // The header holds the class and weight, the body size (not compared), and the properties.
    let (actual, expected) = (one(2, "003c"), &golden["header"]);
    assert_eq!(
        (&actual[..8], &actual[24..]),
        (&expected[..8], &expected[24..])
    );
    let body = consume(&server.url()).remove(0);
    assert!(body.is_live);
    let inner = |body: &Json| -> Json {
        serde_json::from_str(body["oslo.message"].as_str().unwrap()).unwrap()
    };
    let expected = inner(&golden_body);
    assert_eq!(keys(&body.body), keys(&expected));
    for (key, value) in body.body.as_object().unwrap() {
        let (actual, expected) = (value.as_str(), expected[key].as_str());
        match &**key {
            "priority" => assert_eq!(actual, expected),
            "event_type" => assert_eq!(actual, Some(TOPIC)),
            "publisher_id" => assert_eq!(actual, Some("telemetry.publisher.node-1")),
            "payload" => {}
            // These values vary, so compare only their format.
            key => {
                let shape = |text: Option<&str>| -> String {
                    let text = text.unwrap().chars();
                    text.map(|c| if c.is_ascii_hexdigit() { '0' } else { c })
                        .collect()
                };
                assert_eq!(shape(actual), shape(expected), "{key}");
            }
        }
    }
    let expected = keys(&expected["payload"][0]);
    let left: BTreeSet<_> = expected
        .difference(&keys(&body.body["payload"][0]))
        .cloned()
        .collect();
    let of_newer = ["monotonic_time", "project_name", "user_name"].map(str::to_owned);
    assert_eq!(left, of_newer.into());
}

// --- delivery during broker failures

#[test]
fn killing_the_broker_loses_no_readings() {
    let mut server = Server::start();
    let mut publishing = Publishing::start(&server.url(), DURABLE, DeliveryPolicy::Queue(1024));
    publishing.push(20);
    publishing.wait("a connection", |events| events.confirmed >= 20);
    // Kill the broker in the middle of a burst, so that some messages are in flight.
    publishing.push(300);
    server.kill();
    publishing.push(20);
    publishing.wait("the disconnection to be reported", |events| {
        !events.disconnected.is_empty()
    });
    server.start_again();
    let last = publishing.push(20);
    publishing.wait("all to be sent", |events| {
        events.backlog == 0 && events.confirmed >= usize::try_from(last).unwrap()
    });
    server.stop_app();
    let disconnected = publishing.events_so_far().disconnected.len();
    publishing.wait("the disconnection to be reported", |events| {
        events.disconnected.len() > disconnected
    });
    let last = publishing.push(5).max(last);
    server.start_app();
    publishing.wait("all to be sent", |events| {
        events.backlog == 0 && events.confirmed >= usize::try_from(last).unwrap()
    });
    let (events, _) = publishing.end();
    assert_complete(&consume(&server.url()), last);
    assert_eq!(events.lost, 0, "{events:?}");
}

#[test]
fn blocked_publisher_pauses_and_delivers_all_once_unblocked() {
    let server = Server::start();
    let mut publishing = Publishing::start(&server.url(), "", DeliveryPolicy::Queue(1024));
    publishing.push(1);
    publishing.wait("a connection", |events| events.confirmed == 1);
    server.memory_alarm(true);
    publishing.push(1);
    publishing.wait("the blocked state to change", |events| events.is_blocked);
    publishing.push(4);
    let events = publishing.wait("stale rounds to reach the backlog", |events| {
        events.backlog == 4
    });
    assert_eq!(
        (events.confirmed, events.disconnected.len()),
        (1, 0),
        "{events:?}"
    );
    server.memory_alarm(false);
    publishing.wait("the blocked state to change", |events| !events.is_blocked);
    let last = publishing.push(1);
    let events = publishing.wait("all to be sent", |events| {
        events.confirmed == 7 && events.backlog == 0
    });
    assert_eq!(events.disconnected.len(), 0, "{events:?}");
    publishing.end();
    let all = consume(&server.url());
    assert_eq!(assert_complete(&all, last), 0);
    assert_eq!(seqs(&all, false), [3, 4, 5, 6]);
}

#[test]
fn deleted_queue_is_redeclared_without_losing_later_readings() {
    let server = Server::start();
    let mut publishing = Publishing::start(&server.url(), "", DeliveryPolicy::Queue(1024));
    publishing.push(3);
    publishing.wait("a connection", |events| events.confirmed == 3);
    assert!(server.delete_queue(QUEUE));
    let last = publishing.push(200);
    let events = publishing.wait("all to be sent", |events| events.confirmed == 203);
    let mut all = consume(&server.url());
    all.extend([1, 2, 3].map(|seq| Consumed {
        is_live: true,
        body: Json::Null,
        seqs: vec![seq],
    }));
    assert_eq!(
        assert_complete(&all, last),
        0,
        "only routed messages count as confirmed"
    );
    assert_eq!(
        (events.lost, events.members.len()),
        (0, 1),
        "over one connection"
    );
    assert!(
        !events.undelivered.contains_key(&Undeliverable::NoRoute),
        "{events:?}"
    );
    publishing.end();
}

#[test]
fn readings_rejected_by_a_full_queue_are_retried_or_dropped_by_policy() {
    let server = Server::start();
    let full = [
        ("x-max-length", AMQPValue::LongLongInt(2)),
        ("x-overflow", AMQPValue::LongString("reject-publish".into())),
    ];
    with_channel(&server.url(), async |channel| {
        let mut arguments = FieldTable::default();
        for (name, value) in full {
            arguments.insert(name.into(), value);
        }
        let options = QueueDeclareOptions {
            durable: true,
            ..QueueDeclareOptions::default()
        };
        channel
            .queue_declare(QUEUE.into(), options, arguments)
            .await
            .unwrap();
    });
    let mut keeping = Publishing::start(&server.url(), "", DeliveryPolicy::Queue(1024));
    let mut dropping = Publishing::start(&server.url(), "", DeliveryPolicy::Drop);
    keeping.push(2);
    keeping.wait("a full queue", |events| events.confirmed == 2);
    dropping.push(4);
    let events = dropping.wait("refusals", |events| events.lost == 4);
    assert_eq!(events.undelivered[&Undeliverable::Refused], 4, "{events:?}");
    keeping.push(2);
    keeping.wait("refusals", |events| {
        events.undelivered.contains_key(&Undeliverable::Refused)
    });
    let mut all = Vec::new();
    wait_until("the rest to be sent", || {
        all.extend(consume(&server.url()));
        let events = keeping.events_so_far();
        (events.confirmed == 4 && events.backlog == 0)
            .then_some(())
            .ok_or(format!("{events:?}"))
    });
    all.extend(consume(&server.url()));
    assert_eq!(assert_complete(&all, 4), 0);
    assert_eq!((keeping.end().0.lost, dropping.end().0.confirmed), (0, 0));
}

#[test]
fn shutdown_sends_queued_readings_and_ends_within_the_drain_limit() {
    let mut server = Server::start();
    let mut publishing = Publishing::start(&server.url(), DURABLE, DeliveryPolicy::Queue(1024));
    publishing.push(1);
    publishing.wait("a connection", |events| events.confirmed == 1);
    let last = publishing.push(499);
    let (events, _) = publishing.end();
    assert_eq!((events.confirmed, events.lost), (500, 0), "{events:?}");
    assert_eq!(assert_complete(&consume(&server.url()), last), 0);
    // Shut down while the broker hangs.
    let mut publishing = Publishing::start(&server.url(), DURABLE, DeliveryPolicy::Queue(1024));
    publishing.push(1);
    publishing.wait("a connection", |events| events.confirmed == 1);
    server.signal(Signal::SIGSTOP);
    publishing.push(7);
    let (events, took) = publishing.end();
    server.signal(Signal::SIGCONT);
    assert_eq!((events.confirmed, events.lost), (1, 7), "{events:?}");
    assert!(took < DRAIN_LIMIT + Duration::from_secs(1), "{took:?}");
    // Shut down while the broker is down.
    server.stop();
    let mut publishing = Publishing::start(&server.url(), DURABLE, DeliveryPolicy::Queue(1024));
    publishing.wait("the disconnection to be reported", |events| {
        !events.disconnected.is_empty()
    });
    publishing.push(3);
    let (events, took) = publishing.end();
    assert_eq!(events.lost, 3, "{events:?}");
    assert!(took < DRAIN_LIMIT, "{took:?}");
}

// --- in the agent

/// Configures an agent with this broker and these publishers, and returns the configuration's path.
fn agent_files(site: &Loopback, server: &Server, publishers: &[&str]) -> std::path::PathBuf {
    let config = site.agent_config();
    let mut text = fs::read_to_string(&config).unwrap();
    write!(text, "[DEFAULT]\ntransport_url = {}\n", server.url()).unwrap();
    fs::write(&config, text).unwrap();
    write_pipeline(site, publishers);
    config
}

fn write_pipeline(site: &Loopback, publishers: &[&str]) {
    let publishers: Vec<String> = publishers.iter().map(|url| format!("'{url}'")).collect();
    let text = format!(
        "sources:\n    - {{name: ha_source, interval: 0.5, meters: [storage_connectivity, compute.heartbeat], sinks: [ha_sink]}}\nsinks:\n    - {{name: ha_sink, publishers: [{}]}}\n",
        publishers.join(", ")
    );
    fs::write(site.path("pipeline_ha.yaml"), text).unwrap();
}

fn start_agent(site: &Loopback, config: &std::path::Path) -> crate::support::process::Process {
    let mut command = std::process::Command::new(crate::support::program("ceilometer-polling-ha"));
    let agent = crate::support::process::Process::start(
        command.arg("--config-file").arg(config),
        &site.path("agent.log"),
    );
    site.wait_for_health(Daemon::Agent);
    agent
}

#[test]
fn reload_adds_changes_and_removes_a_notifier_publisher() {
    let (site, mut server) = (Loopback::new(), Server::start());
    let _collector = site.collector();
    let config = agent_files(&site, &server, &[&site.url()]);
    let agent = start_agent(&site, &config);
    let published = || {
        let series = format!("readings_published_total{{publisher=\"{PATH}\",result=\"sent\"}}");
        site.metric(Daemon::Agent, &series)
    };
    assert_eq!(published(), 0);
    let reload = |publishers: &[&str], line: &str| {
        write_pipeline(&site, publishers);
        agent.signal(Signal::SIGHUP);
        wait_until(line, || {
            let log = agent.log();
            log.contains(line).then_some(()).ok_or(log)
        });
    };
    reload(
        &[&site.url(), "notifier://?policy=queue"],
        "publisher notifier://?topic=metering_ha&policy=queue of sink ha_sink added",
    );
    let more = |than: u64| {
        wait_until("more readings", || match published() {
            now if now > than => Ok(now),
            now => Err(format!("{now}")),
        })
    };
    let sent = more(0);
    let scrape = site.scrape(Daemon::Agent);
    let of_path = |line: &&str| line.contains(PATH) && !line.contains("spool");
    let series = scrape.lines().filter(of_path).count();
    assert_eq!(series, 15, "docs/reference/metrics.md has it");
    reload(
        &[&site.url(), "notifier://?policy=drop"],
        "publisher notifier://?topic=metering_ha&policy=drop of sink ha_sink added",
    );
    more(sent + 4);
    let sequence: Vec<u64> = consume(&server.url())
        .iter()
        .flat_map(|message| message.seqs.clone())
        .collect();
    let all: BTreeSet<u64> = sequence.iter().copied().collect();
    assert_eq!(all.len(), sequence.len(), "nothing twice");
    // The two pollsters switch publishers at different moments, so ignore the first and last few sequence numbers.
    let (first, last) = (all.first().unwrap() + 4, all.last().unwrap() - 4);
    let missing: Vec<u64> = (first..=last).filter(|seq| !all.contains(seq)).collect();
    assert!(missing.is_empty(), "{missing:?} are missing in {all:?}");
    server.stop_app();
    let failed = format!("readings_published_total{{publisher=\"{PATH}\",result=\"failed\"}}");
    wait_until("the new policy to keep nothing", || {
        match site.metric(Daemon::Agent, &failed) {
            0 => Err("nothing is lost yet".to_owned()),
            _ => Ok(()),
        }
    });
    server.start_app();
    assert!(
        !agent.log().contains("publisher stopped"),
        "the publisher keeps running"
    );
    write_pipeline(&site, &[&site.url()]);
    agent.signal(Signal::SIGHUP);
    wait_until("the publisher's removal", || {
        let text = site.scrape(Daemon::Agent);
        (!text.contains("notifier://")).then_some(()).ok_or(text)
    });
    wait_until("its connection to end", || match server.connections() {
        0 => Ok(()),
        other => Err(format!("{other}")),
    });
    assert!(agent.terminate().success());
}

// --- delivery during broker failures

#[test]
fn fresh_readings_precede_the_backlog_when_the_broker_starts_late() {
    let mut server = Server::start();
    server.stop();
    let mut publishing = Publishing::start(&server.url(), "", DeliveryPolicy::Queue(1024));
    let old = publishing.push(5);
    publishing.wait("stale rounds to reach the backlog", |events| {
        events.backlog == 5
    });
    // Keep pushing while the broker starts, so that a fresh round is queued whenever the publisher connects.
    let last = std::thread::scope(|scope| {
        scope.spawn(|| server.start_again());
        wait_within(START_LIMIT, "a connection", || {
            let last = publishing.push(1);
            let events = publishing.events_so_far();
            match events.confirmed {
                0 => Err(format!("{events:?}")),
                _ => Ok(last),
            }
        })
    });
    publishing.wait("all to be sent", |events| {
        events.backlog == 0 && events.confirmed >= 6
    });
    let (events, _) = publishing.end();
    let all = consume(&server.url());
    assert_eq!(assert_complete(&all, last), 0, "{events:?}");
    let (live, backlog) = (seqs(&all, true), seqs(&all, false));
    assert!(
        all[0].is_live && is_sorted(&live) && is_sorted(&backlog),
        "{all:?}"
    );
    assert!(
        backlog.starts_with(&(1..=old).collect::<Vec<_>>()),
        "{backlog:?}"
    );
    assert_eq!((events.lost, events.members.len()), (0, 1));
    assert!(!events.disconnected.is_empty());
}

#[test]
fn hung_broker_times_out_and_receives_all_readings_on_recovery() {
    let server = Server::start();
    let mut publishing = Publishing::start(&server.url(), "", DeliveryPolicy::Queue(1024));
    publishing.push(1);
    publishing.wait("a connection", |events| events.confirmed == 1);
    let threads = threads();
    server.signal(Signal::SIGSTOP);
    publishing.push(3);
    let events = publishing.wait("the disconnection to be reported", |events| {
        !events.disconnected.is_empty()
    });
    assert!(
        events.disconnected[0].contains("sent no publisher confirm for 5 s"),
        "{events:?}"
    );
    assert_eq!(events.undelivered[&Undeliverable::Late], 3);
    // The stopped broker's kernel still accepts TCP connections, but they get no reply.
    publishing.wait("three attempts", |events| events.disconnected.len() >= 3);
    let left = threads_left(threads);
    let last = publishing.push(2);
    server.signal(Signal::SIGCONT);
    publishing.wait("all to be sent", |events| {
        events.backlog == 0 && events.confirmed >= 6
    });
    let (events, _) = publishing.end();
    assert_complete(&consume(&server.url()), last);
    assert_eq!(events.lost, 0, "{events:?}");
    // One extra thread may belong to the current connection attempt.
    assert!(left <= 1, "{left} threads more than with a connection");
}

/// The number of threads in this process, including those of any other tests that share it.
fn threads() -> usize {
    fs::read_dir("/proc/self/task").unwrap().count()
}

fn threads_left(before: usize) -> usize {
    threads().saturating_sub(before)
}

#[test]
fn drop_retry_and_queue_policies_apply_during_a_broker_outage() {
    let mut server = Server::start();
    server.stop();
    let url = server.url();
    let start = |policy| Publishing::start(&url, "", policy);
    let mut dropping = start(DeliveryPolicy::Drop);
    let mut retrying = start(DeliveryPolicy::Retry(3));
    let mut queueing = start(DeliveryPolicy::Queue(3));
    for publishing in [&mut dropping, &mut retrying, &mut queueing] {
        publishing.push(5);
    }
    let events = dropping.wait("all to be lost", |events| events.lost == 5);
    assert_eq!(
        events.undelivered,
        BTreeMap::from([(Undeliverable::Late, 5)])
    );
    let events = queueing.wait("the oldest to make room", |events| events.lost == 2);
    assert_eq!(events.backlog, 3);
    let waited = retrying.wait("rounds that wait", |events| {
        events.backlog == 5 || events.lost == 5
    });
    let events = retrying.wait("three attempts more", |events| {
        events.lost == 5 && events.backlog == 0
    });
    assert_eq!(waited.lost, 0);
    assert!(
        events.disconnected.len() >= waited.disconnected.len() + 2,
        "{waited:?} {events:?}"
    );
    server.start_again();
    queueing.wait("the rest to be sent", |events| events.confirmed == 3);
    let all = consume(&url);
    assert_eq!(
        (seqs(&all, false), seqs(&all, true)),
        (vec![3, 4, 5], vec![])
    );
    for publishing in [dropping, retrying, queueing] {
        publishing.end();
    }
}

// --- in the agent

fn heartbeats(site: &Loopback) -> u64 {
    site.number("SELECT count(*) FROM sample s JOIN meter m ON m.id = s.meter_id WHERE m.name = 'compute.heartbeat'")
}

#[test]
fn hung_broker_is_logged_and_does_not_delay_polling_udp_or_shutdown() {
    let (site, server) = (Loopback::new(), Server::start());
    let _collector = site.collector();
    let config = agent_files(&site, &server, &[&site.url(), "notifier://?policy=queue"]);
    let agent = start_agent(&site, &config);
    wait_until("readings over both transports", || {
        match server.queue_length(QUEUE) {
            Some(1..) if heartbeats(&site) > 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    server.signal(Signal::SIGSTOP);
    let (before, since) = (heartbeats(&site), clock::now());
    site.wait_for_unready(Daemon::Agent, "has no connection to the message broker");
    let rounds = u64::try_from(since.elapsed().as_millis() / 500).unwrap();
    wait_until("UDP to go on", || {
        let received = heartbeats(&site) - before;
        (received + 2 >= rounds)
            .then_some(())
            .ok_or(format!("{received} of {rounds}"))
    });
    for pollster in ["storage_connectivity", "heartbeat"] {
        let series = format!("rounds_missed_total{{pollster=\"{pollster}\",source=\"ha_source\"}}");
        assert_eq!(site.metric(Daemon::Agent, &series), 0);
    }
    let of_path =
        |name: &str| site.metric(Daemon::Agent, &format!("{name}{{publisher=\"{PATH}\"}}"));
    assert_eq!(of_path("publisher_connected"), 0);
    assert!(of_path("publisher_backlog_rounds") > 0);
    agent.wait_for_log("lost the connection to RabbitMQ");
    let warnings = agent
        .log()
        .matches("lost the connection to RabbitMQ")
        .count();
    assert_eq!(warnings, 1, "{}", agent.log());
    let begin = since.elapsed();
    assert!(agent.terminate().success());
    let took = since.elapsed() - begin;
    assert!(took < Duration::from_secs(8), "{took:?}");
    server.signal(Signal::SIGCONT);
}
