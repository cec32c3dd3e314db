//! Tests sharing a broker with Ceilometer, and running with RabbitMQ 4's defaults.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ha_collector::receiver::amqp::nova_events::NotificationListener;
use ha_config::pipeline::DeliveryPolicy;
use lapin::options::QueueDeclareOptions;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::ceilometer::run_script;
use crate::support::broker::{Client, EXCHANGE, TOPIC};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::Process;
use crate::support::publishing::{self, Publishing, QUEUE};
use crate::support::rabbitmq::{Server, USER, VHOST};
use crate::support::{wait_for, wait_until};

const QUORUM: &str = "rabbit_quorum_queue = true";
const DURABLE: &str = "amqp_durable_queues = true";
const NOTIFICATIONS: &str = "ceilometer_ha.notifications";

fn durable() -> QueueDeclareOptions {
    QueueDeclareOptions {
        durable: true,
        ..QueueDeclareOptions::default()
    }
}

fn broker_lines(url: &str, options: &str) -> String {
    format!("[DEFAULT]\ntransport_url = {url}\n[oslo_messaging_rabbit]\n{options}\n")
}

fn collector(site: &Loopback, url: &str, options: &str) -> Process {
    let collector = site.collector_with(&broker_lines(url, options));
    wait_until_consuming(site, &collector);
    collector
}

fn wait_until_consuming(site: &Loopback, collector: &Process) {
    let series = format!("broker_connected{{topic=\"{TOPIC}\"}}");
    wait_until("the collector to consume", || {
        (site.metric(Daemon::Collector, &series) == 1)
            .then_some(())
            .ok_or_else(|| collector.log())
    });
}

/// Whether the host has a current state, which proves that its readings arrived through the live queue.
fn has_state(site: &Loopback, host: &str) -> bool {
    site.number(&format!(
        "SELECT count(*) FROM ha_present WHERE host = '{host}'"
    )) > 0
}

fn publish_one(url: &str, options: &str) -> Publishing {
    let mut publishing = Publishing::start(url, options, DeliveryPolicy::Queue(16));
    publishing.wait("a connection", |events| !events.members.is_empty());
    publishing.push(1);
    publishing.wait("a confirmation", |events| events.confirmed == 1);
    publishing
}

fn reset(server: &Server) {
    for exchange in [EXCHANGE, "ceilometer_ha", "ceilometer_ha.forward"] {
        server.delete_exchange(exchange);
    }
    for queue in [QUEUE, "metering_ha.live", "notifications.sample"] {
        server.delete_queue(queue);
    }
}

#[test]
fn ceilometer_can_publish_with_any_queue_type_if_the_collector_declared_first() {
    // oslo.messaging cannot parse a password that contains a slash.
    let server = Server::start_with(&[("default_pass", "plain")]);
    let url = format!("rabbit://{USER}:plain@127.0.0.1:{}/{VHOST}", server.port());
    for (our_options, ceilometer_query) in [
        (QUORUM, ""),
        (QUORUM, "?rabbit_quorum_queue=true"),
        (DURABLE, ""),
    ] {
        let site = Loopback::new();
        let collector = collector(&site, &url, our_options);
        let sent = run_script(
            "notify.py",
            &[&format!("{url}{ceilometer_query}"), "notifications"],
            "",
        );
        assert_eq!(sent, Ok(true.into()), "{our_options} {ceilometer_query}");
        // Ceilometer's exchange now exists, so this agent uses it. It did not exist when the collector started.
        publish_one(&url, our_options).end();
        wait_for("the current state", || has_state(&site, "n").then_some(()));
        assert!(collector.terminate().success());
        reset(&server);
    }
}

#[test]
fn the_fallback_exchange_interoperates_with_a_shared_exchange_created_later() {
    let (server, site) = (Server::start(), Loopback::new());
    let (url, client) = (server.url(), Client::of(&server));
    let collector = collector(&site, &url, DURABLE);
    let mut early = publish_one(&url, DURABLE);
    wait_for("the current state", || has_state(&site, "n").then_some(()));
    assert!(!server.delete_exchange(EXCHANGE), "we must not create it");

    assert!(collector.terminate().success());

    // The fallback exchange also reaches a queue that is bound only to the shared one.
    server.delete_queue(QUEUE);
    client.declare(durable());
    early.push(1);
    early.wait("a confirmation", |events| events.confirmed == 2);
    assert_eq!(server.queue_length(QUEUE), Some(1));

    // Publishing still works for a user who has no permission to declare the fallback exchange.
    early.end();
    reset(&server);
    server.eval(&format!(
        r#"P = <<"^(ceilometer|amq.default|metering_ha.*)$">>,
        ok = rabbit_auth_backend_internal:set_permissions(<<"{USER}">>, <<"{VHOST}">>, P, P, P, <<"test">>)"#
    ));
    for count in 1..=2 {
        publish_one(&url, DURABLE).end();
        assert_eq!(server.queue_length(QUEUE), Some(count));
    }
}

/// A listener for Nova's notifications. Its first attempts to store a notification fail. Dropping the listener aborts
/// its connection.
struct Listener {
    attempts: Arc<AtomicUsize>,
    _runtime: Runtime,
    _stop: watch::Sender<bool>,
}

impl Listener {
    fn start(server: &Server, options: &str, failures: usize) -> Self {
        let listener = NotificationListener {
            topics: vec!["notifications".to_owned()],
            settings: Arc::new(publishing::broker(&server.url(), options)),
            name: "test".to_owned(),
        };
        let attempts = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&attempts);
        let store = move |_| {
            let works = counter.fetch_add(1, Ordering::Relaxed) >= failures;
            std::future::ready(works.then_some(()).ok_or(io::Error::other("read-only")))
        };
        let (runtime, (stop, stopped)) = (Runtime::new().unwrap(), watch::channel(false));
        runtime.spawn(listener.run("nova".to_owned(), store, stopped));
        Listener {
            attempts,
            _runtime: runtime,
            _stop: stop,
        }
    }

    fn wait_for_attempts(&self, count: usize) {
        wait_until("attempts to store the notification", || {
            let attempts = self.attempts.load(Ordering::Relaxed);
            (attempts >= count)
                .then_some(())
                .ok_or(format!("{attempts} of {count}"))
        });
    }
}

/// Creates Nova's exchange, and puts one notification into the listener's queue.
fn notify(server: &Server) {
    let client = Client::of(server);
    client.declare_at("nova", "notifications.info", durable());
    wait_for("the listener's queue to be bound", || {
        let bindings = format!(
            r#"length(rabbit_binding:list_for_source(rabbit_misc:r(<<"{VHOST}">>, exchange, <<"nova">>)))"#
        );
        (server.eval(&bindings) == "3").then_some(())
    });
    let line = include_str!("../../../fixtures/nova-notifications.jsonl")
        .lines()
        .next();
    let line: serde_json::Value = serde_json::from_str(line.unwrap()).unwrap();
    client.publish_at(
        "nova",
        "notifications.info",
        &[line["body"].as_str().unwrap().into()],
    );
}

#[test]
fn database_outage_does_not_exhaust_the_queues_delivery_limit() {
    let server = Server::start();
    server.eval(&format!(
        r#"ok = rabbit_policy:set(<<"{VHOST}">>, <<"limit">>, <<"{NOTIFICATIONS}">>,
        [{{<<"delivery-limit">>, 1}}], 0, <<"queues">>, <<"test">>)"#
    ));
    let listener = Listener::start(&server, QUORUM, 3);
    notify(&server);
    listener.wait_for_attempts(4);
}

mod long {
    use super::*;

    #[test]
    fn rabbitmq_4_3_defaults_need_no_configuration() {
        let server = Server::start_version_4(&[(
            "deprecated_features.permit.transient_nonexcl_queues",
            "false",
        )]);
        let (url, client) = (server.url(), Client::of(&server));
        for options in ["", DURABLE, QUORUM] {
            let mut publishing = publish_one(&url, options);
            let site = Loopback::new();
            let collector = collector(&site, &url, options);
            publishing.push(1);
            site.wait_for_samples("n", 2);
            wait_for("the current state", || has_state(&site, "n").then_some(()));
            client.publish_at("", QUEUE, &[b"not JSON".to_vec()]);
            wait_for("the quarantined message", || {
                client.take("metering_ha.quarantine")
            });
            assert_eq!(publishing.end().0.disconnected, [""; 0], "{options}");
            assert!(collector.terminate().success());
            // Ceilometer can only use a durable exchange on this broker.
            assert!(!server.delete_exchange(EXCHANGE), "{options}");
            reset(&server);
        }
        let listener = Listener::start(&server, "", 0);
        notify(&server);
        listener.wait_for_attempts(1);
    }

    #[test]
    fn a_notification_survives_more_than_twenty_redeliveries_on_rabbitmq_4() {
        let server = Server::start_version_4(&[]);
        for run in 0..25 {
            let listener = Listener::start(&server, QUORUM, usize::MAX);
            if run == 0 {
                notify(&server);
            }
            listener.wait_for_attempts(1);
        }
    }
}
