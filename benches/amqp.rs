//! Compares the rate of confirmed messages of a `notifier://` publisher with that of bare lapin, which publishes
//! prebuilt message bodies. Both use the same bodies, the same limit on unconfirmed messages and the same private
//! RabbitMQ, in alternating runs. The publisher also signs every reading, encodes it as JSON and checks every confirm.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

#[path = "../tests/support/mod.rs"]
mod support;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ha_config::pipeline::DeliveryPolicy;
use lapin::options::{
    BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Connection};
use support::publishing::{Publishing, QUEUE};
use support::rabbitmq::Server;
use support::site::reading;

/// Message bodies per run.
const BODIES: usize = 10_000;
/// Alternating runs per variant; the median is reported.
const RUNS: usize = 7;
/// Maximum number of unconfirmed messages, as in the publisher.
const WINDOW: usize = 128;
/// Target ratio of the publisher's rate to bare lapin's.
const GOAL: f64 = 0.8;
/// Number of rounds kept in the publisher's queue, so that it neither overflows nor runs empty.
const WAITING: usize = 512;
/// Readings per round. With two gateways, the fast source in the shipped pipeline produces a few more than this.
const READINGS: u64 = 4;

fn main() {
    let server = Server::start();
    let body = body(&server);
    println!(
        "{BODIES} bodies of {READINGS} readings, {} bytes, {WINDOW} in flight, median of {RUNS} runs:",
        body.len()
    );
    let (mut publisher, mut bare, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..RUNS {
        let one = rate(time_publisher(&server));
        let other = rate(time_bare_lapin(&server, &body));
        ratios.push(one / other);
        publisher.push(one);
        bare.push(other);
    }
    let (publisher, bare, ratio) = (median(publisher), median(bare), median(ratios));
    println!("bare lapin: {bare:.0} confirmed messages/s");
    println!(
        "ours: {publisher:.0} confirmed messages/s, {:.0} readings/s",
        publisher * 4.0
    );
    println!("ratio {ratio:.2} (goal {GOAL})");
}

/// Returns a message body produced by the real publisher.
fn body(server: &Server) -> Vec<u8> {
    let publishing = Publishing::start(&server.url(), "", DeliveryPolicy::Queue(1024));
    publishing.queue.push(round(1));
    publishing.wait("a confirmed body", |stats| stats.confirmed > 0);
    publishing.end();
    on_channel(server, async |channel| {
        let options = BasicGetOptions { no_ack: true };
        let message = channel.basic_get(QUEUE.into(), options).await.unwrap();
        message.unwrap().delivery.data
    })
}

fn round(seq: u64) -> ha_transport::publisher::queue::Batch {
    (0..READINGS)
        .map(|at| reading("n", seq * READINGS + at))
        .collect()
}

fn time_publisher(server: &Server) -> Duration {
    let publishing = Publishing::start(&server.url(), "", DeliveryPolicy::Queue(1024));
    publishing.queue.push(round(0));
    publishing.wait("a connection", |stats| stats.confirmed > 0);
    let rounds: Vec<_> = (0..BODIES)
        .map(|at| round(u64::try_from(at).unwrap()))
        .collect();
    let all = usize::try_from(READINGS).unwrap() * (BODIES + 1);
    let start = Instant::now();
    for round in rounds {
        while publishing.queue.len() >= WAITING {
            std::thread::sleep(Duration::from_micros(200));
        }
        publishing.queue.push(round);
    }
    while publishing.events_so_far().confirmed < all {
        std::thread::sleep(Duration::from_micros(200));
    }
    let took = start.elapsed();
    let (stats, _) = publishing.end();
    assert_eq!((stats.lost, stats.undelivered.len()), (0, 0), "{stats:?}");
    server.delete_queue(QUEUE);
    took
}

fn time_bare_lapin(server: &Server, body: &[u8]) -> Duration {
    let took = on_channel(server, async |channel| {
        let options = QueueDeclareOptions::default();
        channel
            .queue_declare(QUEUE.into(), options, FieldTable::default())
            .await
            .unwrap();
        channel
            .confirm_select(ConfirmSelectOptions::default())
            .await
            .unwrap();
        let start = Instant::now();
        let mut window = VecDeque::with_capacity(WINDOW);
        for _ in 0..BODIES {
            if window.len() == WINDOW {
                confirmed(window.pop_front()).await;
            }
            window.push_back(publish(&channel, body).await);
        }
        while !window.is_empty() {
            confirmed(window.pop_front()).await;
        }
        start.elapsed()
    });
    server.delete_queue(QUEUE);
    took
}

async fn publish(channel: &Channel, body: &[u8]) -> lapin::PublisherConfirm {
    let properties = BasicProperties::default()
        .with_content_type("application/json".into())
        .with_content_encoding("utf-8".into())
        .with_delivery_mode(2)
        .with_priority(0);
    let options = BasicPublishOptions {
        mandatory: true,
        ..BasicPublishOptions::default()
    };
    let publishing = channel.basic_publish("".into(), QUEUE.into(), options, body, properties);
    publishing.await.unwrap()
}

async fn confirmed(confirm: Option<lapin::PublisherConfirm>) {
    let answer = confirm.unwrap().await.unwrap();
    assert!(answer.is_ack());
}

fn on_channel<T>(server: &Server, work: impl AsyncFnOnce(Channel) -> T) -> T {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let uri = server.url().replacen("rabbit://", "amqp://", 1);
        let connection = Connection::connect(&uri, Default::default()).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        let done = work(channel).await;
        // The channel is already closing, which lapin may report as an error.
        let _ = connection.close(200, "bye".into()).await;
        done
    })
}

fn rate(took: Duration) -> f64 {
    f64::from(u32::try_from(BODIES).unwrap()) / took.as_secs_f64()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
