//! A collector that consumes from RabbitMQ: storing, acknowledging and quarantining, including failures of the broker,
//! database and collector.

use std::collections::BTreeSet;
use std::process::Command;

use ha_model::Reading;
use lapin::options::QueueDeclareOptions;
use nix::sys::signal::Signal;

use crate::support::broker::{Client, TOPIC, body, body_with};
use crate::support::loopback::{Daemon, Lock, Loopback, SECRET, reading, signed};
use crate::support::process::Process;
use crate::support::rabbitmq::{Server, USER, VHOST};
use crate::support::{program, query, run, wait_for, wait_until};

/// Starts a collector that consumes from this broker.
fn collector(site: &Loopback, server: &Server, lines: &str) -> Process {
    let url = server.url();
    site.collector_with(&format!("{lines}\n[DEFAULT]\ntransport_url = {url}"))
}

fn of_topic(site: &Loopback, name: &str) -> u64 {
    site.metric(Daemon::Collector, &format!("{name}{{topic=\"{TOPIC}\"}}"))
}

fn wait_until_consuming(site: &Loopback) {
    wait_for("the topic to be consumed", || {
        (of_topic(site, "broker_connected") == 1).then_some(())
    });
}

fn wait_until_not_consuming(site: &Loopback) {
    wait_for("the topic not to be consumed", || {
        (of_topic(site, "broker_connected") == 0).then_some(())
    });
}

fn history() -> String {
    format!("{TOPIC}.sample")
}

fn quarantine() -> String {
    format!("{TOPIC}.quarantine")
}

fn samples(site: &Loopback) -> u64 {
    site.number("SELECT count(*) FROM sample")
}

fn wait_until_stored(site: &Loopback, count: u64) {
    wait_until("all to be stored", || match samples(site) {
        stored if stored == count => Ok(()),
        stored => Err(format!("{stored} of {count} samples")),
    });
}

/// Waits for the collector's metrics, which count an acknowledgement only after it was sent.
fn wait_until_acks_counted(site: &Loopback) {
    wait_for("all answers to be counted", || {
        (of_topic(site, "deliveries_unacknowledged") == 0).then_some(())
    });
}

fn wait_until_acknowledged(server: &Server) {
    wait_until("all to be acknowledged", || {
        match server.queue_length(&history()) {
            Some(0) => Ok(()),
            length => Err(format!("{length:?} in the queue")),
        }
    });
}

/// Encodes `count` readings, numbered from 1, in bodies of `size` readings.
fn bodies(reporter: &str, count: u64, size: usize) -> Vec<Vec<u8>> {
    let readings: Vec<Reading> = (1..=count).map(|seq| reading(reporter, seq)).collect();
    readings.chunks(size).map(body).collect()
}

/// Returns the message bodies recorded from old Ceilometer versions. Also returns the names of the bodies that contain
/// a message that the collector refuses.
fn goldens() -> (Vec<Vec<u8>>, BTreeSet<String>) {
    let (mut all, mut bad) = (Vec::new(), BTreeSet::new());
    for line in include_str!("../../../fixtures/amqp.jsonl").lines() {
        let case: serde_json::Value = serde_json::from_str(line).unwrap();
        let name = case["name"].as_str().unwrap();
        let has_our_secret = case["secret"] == SECRET;
        if !has_our_secret || matches!(name, "timestamp_empty" | "timestamp_bad") {
            bad.insert(name.to_owned());
        }
        all.push(case["body"].as_str().unwrap().as_bytes().to_vec());
    }
    (all, bad)
}

#[test]
fn recorded_ceilometer_messages_are_stored_or_quarantined() {
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let _collector = collector(&site, &server, "");
    wait_until_consuming(&site);
    let (golden, bad) = goldens();
    client.publish(&golden);
    wait_until_acknowledged(&server);
    let bad_count = u64::try_from(bad.len()).unwrap();
    // One body has three messages.
    let good = u64::try_from(golden.len()).unwrap() + 2 - bad_count;
    assert_eq!(
        site.metric(
            Daemon::Collector,
            "messages_total{transport=\"amqp\",verdict=\"accepted\"}"
        ),
        good
    );
    wait_until("all readings to be stored or refused", || {
        let count = samples(&site) + site.readings("refused");
        (count == good).then_some(()).ok_or(count.to_string())
    });
    assert_eq!(server.queue_length(&quarantine()), Some(bad_count));
    site.assert_no_duplicate_samples();
    // Ceilometer publishes every sample twice if per-meter topics are enabled.
    let stored = samples(&site);
    client.publish(&golden);
    wait_until_acknowledged(&server);
    assert_eq!(samples(&site), stored);

    client.publish(&bodies("ours", 40, 20));
    wait_until_acknowledged(&server);
    site.wait_for_samples("ours", 40);
    wait_until_acks_counted(&site);
    // The current state must reach the last reading, whether its history copy or its live copy arrives first.
    let state = "SELECT coalesce(max(seq), 0) FROM ha_observer WHERE observer = 'ours'";
    wait_for("the state", || (site.number(state) == 40).then_some(()));
}

/// Samples from current Ceilometer are stored as history only, over both UDP and RabbitMQ.
#[test]
fn current_ceilometer_samples_are_stored_as_history() {
    // oslo.messaging cannot parse a password that contains a slash.
    let server = Server::start_with(&[("default_pass", "plain-password")]);
    let url = format!(
        "rabbit://{USER}:plain-password@127.0.0.1:{}/{VHOST}",
        server.port()
    );
    let site = Loopback::new();
    let secret = crate::ceilometer::secret();
    let _collector = site.collector_with(&format!(
        "[DEFAULT]\ntransport_url = {url}\n[publisher]\ntelemetry_secret = {}",
        secret.expose()
    ));
    wait_until_consuming(&site);
    let by_broker = crate::ceilometer::run_script("broker.py", &["send", &url, TOPIC], "").unwrap();
    let by_udp =
        crate::ceilometer::run_script("broker.py", &["send-udp", &site.url()], "").unwrap();
    wait_until_stored(&site, 6);
    for id in [by_broker, by_udp]
        .iter()
        .flat_map(|ids| ids.as_array().unwrap())
    {
        let one = format!(
            "SELECT count(*) FROM sample WHERE message_id = '{}'",
            id.as_str().unwrap()
        );
        assert_eq!(site.number(&one), 1, "{id}");
    }
    wait_until_acknowledged(&server);
    assert_eq!(site.number("SELECT count(*) FROM ha_state"), 0);
}

#[test]
fn acks_wait_for_the_commit_and_prefetch_is_respected() {
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let _collector = collector(&site, &server, "prefetch = 5");
    wait_until_consuming(&site);
    let lock = Lock::hold(&site.database());
    client.publish(&bodies("node-1", 60, 3));
    wait_for("a try to store them to fail", || {
        (site.metric(Daemon::Collector, "store_errors_total") > 0).then_some(())
    });
    assert_eq!(
        server.queue_length(&history()),
        Some(20),
        "including unacknowledged messages"
    );
    assert_eq!(of_topic(&site, "deliveries_total"), 5);
    assert_eq!(of_topic(&site, "deliveries_unacknowledged"), 5);
    assert_eq!(of_topic(&site, "deliveries_acknowledged_total"), 0);
    // The RabbitMQ backlog doesn't block UDP.
    site.send(&signed(&reading("node-2", 1)));
    wait_for("the datagram to be taken", || {
        (site.messages("accepted") == 1).then_some(())
    });
    lock.release();
    wait_until_acknowledged(&server);
    wait_until_stored(&site, 61);
    site.assert_no_duplicate_samples();
    assert_eq!(of_topic(&site, "deliveries_redelivered_total"), 0);
}

#[test]
fn invalid_body_is_quarantined_once_and_its_valid_messages_are_stored() {
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let running = collector(&site, &server, "");
    wait_until_consuming(&site);
    let forged = body_with(&[reading("node-2", 1)], "another secret");
    let text = |body: Vec<u8>| String::from_utf8(body).unwrap();
    let good = text(body(&[reading("node-1", 1), reading("node-1", 2)]));
    let mixed = good.replacen("node-1-2", "node-1-x", 1);
    let cases = [
        (b"\x00".to_vec(), "not_json"),
        (b"{}".to_vec(), "not_an_envelope"),
        (forged, "bad_signature"),
        (mixed.into_bytes(), "bad_signature"),
    ];
    for (body, reason) in &cases {
        client.publish(std::slice::from_ref(body));
        let put = wait_for("the body in quarantine", || client.take(&quarantine()));
        assert_eq!(put.body, *body, "{reason}");
        assert_eq!(put.header("ha_reason").as_deref(), Some(*reason));
        assert_eq!(put.header("ha_topic").as_deref(), Some(TOPIC));
    }
    wait_until_acknowledged(&server);
    wait_until_stored(&site, 1);
    let series = |reason: &str| {
        let labels = format!("{{reason=\"{reason}\",topic=\"{TOPIC}\"}}");
        site.metric(
            Daemon::Collector,
            &format!("deliveries_quarantined_total{labels}"),
        )
    };
    assert_eq!(series("bad_signature"), 2);
    assert_eq!(series("not_json"), 1);
    // No message is redelivered, even after a restart.
    assert!(running.terminate().success());
    let _again = collector(&site, &server, "");
    wait_until_consuming(&site);
    client.publish(&bodies("node-3", 1, 1));
    site.wait_for_samples("node-3", 1);
    assert_eq!(of_topic(&site, "deliveries_total"), 1);
    assert!(client.take(&quarantine()).is_none());
}

#[test]
fn a_collector_that_is_killed_loses_nothing_and_stores_nothing_twice() {
    const COUNT: u64 = 3000;
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let running = collector(&site, &server, "batch_size = 40");
    wait_until_consuming(&site);
    client.publish(&bodies("node-1", COUNT, 10));
    wait_for("some to be stored", || (samples(&site) > 100).then_some(()));
    running.kill();
    let stored = samples(&site);
    assert!(
        stored < COUNT,
        "the collector was killed too late for this test"
    );
    wait_for("the broker to take back what was not acknowledged", || {
        let left = server.queue_length(&history())?;
        (left * 10 + stored >= COUNT).then_some(())
    });
    let _again = collector(&site, &server, "");
    wait_until_acknowledged(&server);
    wait_until_stored(&site, COUNT);
    site.assert_no_duplicate_samples();
    site.assert_intact();
}

#[test]
fn two_collectors_share_the_work_and_store_everything_once() {
    const COUNT: u64 = 2000;
    let server = Server::start();
    let (site, other) = (Loopback::new(), Loopback::new());
    let client = Client::of(&server);
    let _one = collector(&site, &server, "prefetch = 4");
    let database = site.database();
    let same = format!(
        "prefetch = 4\n[database]\nconnection = sqlite:///{}",
        database.display()
    );
    let _two = collector(&other, &server, &same);
    wait_until_consuming(&site);
    wait_until_consuming(&other);
    client.publish(&bodies("node-1", COUNT, 5));
    wait_until_acknowledged(&server);
    wait_until_stored(&site, COUNT);
    site.assert_no_duplicate_samples();
    wait_until_acks_counted(&site);
    wait_until_acks_counted(&other);
    let [one, two] = [&site, &other].map(|site| of_topic(site, "deliveries_acknowledged_total"));
    assert_eq!(one + two, COUNT / 5);
    assert!(one > 0 && two > 0, "{one} and {two}");
}

#[test]
fn shutdown_acknowledges_stored_deliveries_and_requeues_the_rest() {
    const COUNT: u64 = 4000;
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let running = collector(&site, &server, "prefetch = 4");
    wait_until_consuming(&site);
    client.publish(&bodies("node-1", COUNT, 10));
    wait_for("some to be stored", || (samples(&site) > 100).then_some(()));
    assert!(running.terminate().success());
    let left = server.queue_length(&history()).unwrap();
    assert!(left > 0, "the collector was stopped too late for this test");
    assert_eq!(
        samples(&site) + left * 10,
        COUNT,
        "stored and acknowledged, or neither"
    );
    wait_for("the connection to be closed", || {
        (server.connections() == 1).then_some(())
    });

    // If the database is locked at shutdown, all deliveries return to the queue.
    let running = collector(&site, &server, "");
    wait_until_acknowledged(&server);
    wait_until_stored(&site, COUNT);
    let lock = Lock::hold(&site.database());
    client.publish(&bodies("node-2", 50, 10));
    wait_for("them to be taken", || {
        (of_topic(&site, "deliveries_unacknowledged") == 5).then_some(())
    });
    assert!(running.terminate().success());
    assert_eq!(server.queue_length(&history()), Some(5));
    lock.release();
    let _again = collector(&site, &server, "");
    wait_until_acknowledged(&server);
    wait_until_stored(&site, COUNT + 50);
    site.assert_no_duplicate_samples();
}

#[test]
fn a_queue_that_was_deleted_is_declared_again() {
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let running = collector(&site, &server, "");
    wait_until_consuming(&site);
    for (seq, queue) in (1..).zip([history(), format!("{TOPIC}.live")]) {
        assert!(server.delete_queue(&queue));
        wait_for("the cancellation to be logged", || {
            running
                .log()
                .contains(&format!("cancelled the consumer of queue {queue}"))
                .then_some(())
        });
        wait_until_consuming(&site);
        client.publish(&[body(&[reading("node-1", seq)])]);
        site.wait_for_samples("node-1", seq);
    }
}

#[test]
fn existing_queue_with_other_properties_is_used_unchanged() {
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    client.declare(QueueDeclareOptions {
        durable: true,
        ..QueueDeclareOptions::default()
    });
    client.publish(&bodies("node-1", 10, 2));
    let running = collector(&site, &server, "");
    wait_until_stored(&site, 10);
    wait_until_acknowledged(&server);
    server.close_connections();
    let client = wait_for("the broker", || Some(Client::of(&server)));
    wait_until_consuming(&site);
    client.publish(&[body(&[reading("node-1", 11)])]);
    wait_until_stored(&site, 11);
    running.wait_for_log("different properties");
    let warnings = running.log().matches("different properties").count();
    assert_eq!(warnings, 1, "{}", running.log());
}

#[test]
fn messages_queued_before_startup_do_not_update_the_current_state() {
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let first = collector(&site, &server, "");
    wait_until_consuming(&site);
    assert!(first.terminate().success());
    client.publish(&[body(&[reading("node-dead", 1)])]);
    let _second = collector(&site, &server, "");
    wait_until_consuming(&site);
    client.publish(&[body(&[reading("node-alive", 1)])]);
    wait_until_stored(&site, 2);
    let states = |host: &str| {
        site.number(&format!(
            "SELECT count(*) FROM ha_present WHERE host = '{host}'"
        ))
    };
    wait_for("the current state", || {
        (states("node-alive") == 1).then_some(())
    });
    assert_eq!(states("node-dead"), 0, "the reading's age is unknown");
}

/// Replays the notifications that Nova published while an instance moved across three hosts; see src/wire/nova.rs.
#[test]
fn nova_notifications_become_events_and_still_reach_other_listeners() {
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let ceilometers = "notifications.info";
    client.declare_at("nova", ceilometers, QueueDeclareOptions::default());
    let lines = "notification_topics = notifications, versioned_notifications\n[database]\nmetering_time_to_live = 0";
    let running = collector(&site, &server, lines);
    running.wait_for_log("listening to Nova's notifications");
    let garbage = [b"\xff\0".to_vec(), b"{}".to_vec(), vec![b'['; 100_000]];
    client.publish_at("nova", "notifications.error", &garbage);
    let mut info = 0;
    for line in include_str!("../../../fixtures/nova-notifications.jsonl").lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        let [key, body] = ["key", "body"].map(|name| line[name].as_str().unwrap());
        info += u64::from(key == ceilometers);
        // Publish each notification twice; it must be reported once.
        client.publish_at("nova", key, &vec![body.as_bytes().to_vec(); 2]);
    }
    wait_until("all to be stored", || {
        match site.number("SELECT count(*) FROM ha_notification") {
            15 => Ok(()),
            stored => Err(format!("{stored} are")),
        }
    });
    assert_eq!(server.queue_length(ceilometers), Some(info * 2));
    assert_eq!(
        site.number("SELECT count(*) FROM ha_state WHERE observer LIKE 'cmp%'"),
        0
    );
    let mut command = Command::new(program("compute-ha"));
    command.args([
        "events",
        "--since",
        "2000-01-01",
        "--format",
        "json",
        "--config-file",
    ]);
    let events = run(command.arg(site.path("collector.conf")));
    let events: Vec<serde_json::Value> = serde_json::from_str(&events).unwrap();
    let descriptions = events
        .iter()
        .filter(|event| event["kind"] == "notification");
    let mut descriptions: Vec<&str> = descriptions
        .map(|event| event["words"].as_str().unwrap())
        .collect();
    descriptions.sort_unstable();
    assert_eq!(
        descriptions,
        [
            "cmp2 was disabled: maintenance",
            "cmp2 was enabled",
            "cmp2 was forced down",
            "instance c3bca259-d0dc-4656-ae6c-bb7413beecf1 could not be created",
            "instance web-1 was created on cmp1",
            "instance web-1 was deleted on cmp1",
            "instance web-1 was evacuated from cmp2 to cmp3",
            "instance web-1 was live-migrated from cmp1 to cmp2",
            "instance web-1 was migrated from cmp3 to cmp1",
        ]
    );
}

/// Whether `/readyz` reports the topic as not consumed, with this text.
fn is_unready(site: &Loopback, expected: &str) -> bool {
    let (code, text) = site.get(Daemon::Collector, "/readyz").expect("an answer");
    code == 503
        && text.contains(&format!("topic {TOPIC} has not been consumed"))
        && text.contains(expected)
}

/// Sends a reading over UDP, bypassing the broker, and waits until it is stored.
fn store_by_udp(site: &Loopback, seq: u64) {
    site.store_one(&reading("node-udp", seq));
}

#[test]
fn broker_outages_do_not_affect_udp_and_the_consumer_reconnects() {
    let (mut server, site) = (Server::start(), Loopback::new());
    server.stop();
    let running = collector(&site, &server, "");
    store_by_udp(&site, 1);
    let name = format!(
        "failed to connect to RabbitMQ at 127.0.0.1:{}",
        server.port()
    );
    wait_for("the outage to be reported", || {
        is_unready(&site, &name).then_some(())
    });
    let warning = "cannot consume from RabbitMQ";
    running.wait_for_log(warning);
    assert_eq!(
        running.log().matches(warning).count(),
        1,
        "the outage is logged once"
    );

    let mut udp = 1;
    let mut published = 0;
    let mut assert_recovers = |server: &Server| {
        wait_until_consuming(&site);
        let client = Client::of(server);
        published += 1;
        client.publish(&[body(&[reading("node-amqp", published)])]);
        site.wait_for_samples("node-amqp", published);
        udp += 1;
        store_by_udp(&site, udp);
    };
    server.start_again();
    assert_recovers(&server);
    server.kill();
    wait_until_not_consuming(&site);
    server.start_again();
    assert_recovers(&server);
    server.stop_app();
    wait_until_not_consuming(&site);
    server.start_app();
    assert_recovers(&server);
    server.close_connections();
    assert_recovers(&server);
    assert!(
        running.log().matches(warning).count() <= 4,
        "{}",
        running.log()
    );
    assert!(running.terminate().success());
}

#[test]
fn hung_broker_is_detected_and_blocks_neither_udp_nor_shutdown() {
    let (server, site) = (Server::start(), Loopback::new());
    let running = collector(&site, &server, "");
    wait_until_consuming(&site);
    server.signal(Signal::SIGSTOP);
    store_by_udp(&site, 1);
    wait_until_not_consuming(&site);
    store_by_udp(&site, 2);
    server.signal(Signal::SIGCONT);
    wait_until_consuming(&site);
    server.signal(Signal::SIGSTOP);
    assert!(running.terminate().success());
    server.signal(Signal::SIGCONT);
}

#[test]
fn history_backlog_does_not_delay_the_current_state() {
    const BACKLOG: u64 = 12_000;
    let (server, site) = (Server::start(), Loopback::new());
    let client = Client::of(&server);
    let _collector = collector(&site, &server, "");
    wait_until_consuming(&site);
    let lock = Lock::hold(&site.database());
    client.publish(&bodies("node-old", BACKLOG, 50));
    client.publish(&[body(&[reading("node-now", 1)])]);
    lock.release();
    let both =
        "SELECT (SELECT count(*) FROM sample) AS samples FROM ha_state WHERE observer = 'node-now'";
    let stored = wait_for("the current state", || {
        query(&site.database(), both).first()?["samples"].as_u64()
    });
    assert!(stored < BACKLOG, "the backlog was done before");
    wait_until_acknowledged(&server);
    wait_until_stored(&site, BACKLOG + 1);
    site.assert_no_duplicate_samples();
}
