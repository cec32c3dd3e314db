//! Checks login and publishing on each RabbitMQ node, and the state of the sample queues.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{Check, Finding};
use crate::broker::{Broker, BrokerError, Link, Queue, QueueState};
use crate::clock;
use crate::config::BrokerSettings;
use crate::log::Chain;
use crate::status::text::counted;

/// So many messages that wait are more than a collector takes in a few seconds: history is behind.
const BACKLOG: u32 = 10_000;

/// Asks all members at once; `name` is what the broker's operator sees. A line for each, and a connection to one
/// that lets us in, which the caller closes: a broker's log complains of who doesn't.
pub(super) async fn check_members(
    settings: &BrokerSettings,
    name: &str,
) -> (Vec<Finding>, Option<Link>) {
    let mut asking = JoinSet::new();
    for (index, member) in settings.members.iter().enumerate() {
        let alone = BrokerSettings {
            members: vec![member.clone()],
            ..settings.clone()
        };
        let broker = Broker::new(Arc::new(alone), name);
        asking.spawn(async move { (index, ask(&broker).await) });
    }
    let mut answers = asking.join_all().await;
    answers.sort_by_key(|(index, _)| *index);
    // Where another member serves, one that is gone is no reason for anything to stop.
    let is_served = answers.iter().any(|(_, answer)| answer.is_ok());
    let (mut findings, mut kept) = (Vec::new(), None);
    for ((_, answer), member) in answers.into_iter().zip(&settings.members) {
        let name = member.to_string();
        let about = Check::Broker.about(&name);
        findings.push(match answer {
            Ok((link, took_ms)) => {
                if let Some(surplus) = kept.replace(link) {
                    surplus.close().await;
                }
                let user = &member.user;
                about.pass(format!(
                    "logged in as {user} in {took_ms:.0} ms; accepts messages"
                ))
            }
            Err((wrong, advice)) if is_served => about.warn(wrong, advice),
            Err((wrong, advice)) => about.fail(wrong, advice),
        });
    }
    (findings, kept)
}

/// A connection that takes messages, and how long it took; or what is wrong and what to do.
async fn ask(broker: &Broker) -> Result<(Link, f64), (String, &'static str)> {
    let begun = clock::now();
    let told = |error: BrokerError| (Chain(&error).to_string(), about(&error));
    let link = broker.connect().await.map_err(told)?;
    let took_ms = (clock::now() - begun).as_secs_f64() * 1000.0;
    let Some(why) = link.why_blocked().await.map_err(told)? else {
        return Ok((link, took_ms));
    };
    link.close().await;
    Err((
        format!("RabbitMQ is blocking publishers: {why}"),
        "check its memory and disk alarms with `rabbitmq-diagnostics alarms`",
    ))
}

/// What to do about an error.
fn about(error: &BrokerError) -> &'static str {
    match error {
        BrokerError::Unreachable { .. } => {
            "check that RabbitMQ is running, that firewalls allow its port and that `[DEFAULT] \
             transport_url` is correct"
        }
        BrokerError::TooLate { .. } => {
            "RabbitMQ is hung or packets are being dropped: check its log and load, and the \
             firewalls"
        }
        BrokerError::Tls { .. } | BrokerError::File { .. } => {
            "correct the `ssl` options of `[oslo_messaging_rabbit]`, or the broker's certificate"
        }
        BrokerError::Login { .. } => {
            "correct the user and password in `[DEFAULT] transport_url`, or run `rabbitmqctl \
             change_password`"
        }
        BrokerError::VirtualHost { .. } => {
            "correct the virtual host in `[DEFAULT] transport_url`, or grant access with \
             `rabbitmqctl set_permissions`"
        }
        BrokerError::Failed { .. } => {
            "check RabbitMQ's log and the user's permissions (`rabbitmqctl list_permissions`)"
        }
    }
}

/// Whether somebody takes what is published to a topic, and how much waits.
pub(super) async fn check_queue(link: &Link, topic: &str) -> Finding {
    let name = Queue::of_topic(topic).name;
    let about = Check::Queue.about(&name);
    let queue = match queue(link, &name).await {
        Ok(Some(queue)) => queue,
        Ok(None) => {
            let advice = "start the collector or an agent; either one declares the queue";
            return about.fail(
                "the queue does not exist, so published messages are discarded",
                advice,
            );
        }
        Err(unseen) => return unseen,
    };
    let found = format!(
        "{} waiting, {}",
        counted(queue.messages, "message"),
        counted(queue.consumers, "consumer")
    );
    if queue.consumers == 0 {
        let advice = "start the collector and check that `[collector] topics` includes this \
            topic; its `/readyz` shows why it is not consuming";
        return about.fail(found, advice);
    }
    match queue.messages > BACKLOG {
        true => about.warn(
            format!("{found}: history is delayed, but current state is not"),
            "check the database's write throughput; a backlog after an outage clears by itself",
        ),
        false => about.pass(found),
    }
}

/// A queue of a topic as it is, or why it can't be looked at.
pub(super) async fn queue(link: &Link, name: &str) -> Result<Option<QueueState>, Finding> {
    let queue = link.queue_state(name).await;
    queue.map_err(|error| {
        let why = Chain(&error).to_string();
        Check::Queue.about(name).unseen(why, about(&error))
    })
}
