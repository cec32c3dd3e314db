//! Checks login and publishing on each RabbitMQ node, and the state of the sample queues.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{Check, Finding};
use crate::config::BrokerSettings;
use crate::support::clock;
use crate::support::log::Chain;
use crate::support::text::counted;
use crate::transport::broker::{Broker, BrokerError, Link, Queue, QueueState};

/// Queue length above which history counts as delayed. The collector needs more than a few seconds to consume this many
/// messages.
const BACKLOG: u32 = 10_000;

/// Checks all cluster members in parallel. `name` is the connection name shown in RabbitMQ. Returns one finding per
/// member and, if any member works, one open connection. The caller must close that connection, or RabbitMQ logs a
/// warning.
pub(super) async fn check_members(
    settings: &BrokerSettings,
    name: &str,
) -> (Vec<Finding>, Option<Link>) {
    let mut checks = JoinSet::new();
    for (index, member) in settings.members.iter().enumerate() {
        let single_member = BrokerSettings {
            members: vec![member.clone()],
            ..settings.clone()
        };
        let broker = Broker::new(Arc::new(single_member), name);
        checks.spawn(async move { (index, check_member(&broker).await) });
    }
    let mut answers = checks.join_all().await;
    answers.sort_by_key(|(index, _)| *index);
    // An unavailable member causes only a warning as long as at least one member works.
    let is_any_available = answers.iter().any(|(_, answer)| answer.is_ok());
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
            Err((problem, advice)) if is_any_available => about.warn(problem, advice),
            Err((problem, advice)) => about.fail(problem, advice),
        });
    }
    (findings, kept)
}

/// Connects and checks that publishing is not blocked. Returns the connection and the connect time in milliseconds, or
/// the problem and its remedy.
async fn check_member(broker: &Broker) -> Result<(Link, f64), (String, &'static str)> {
    let started = clock::now();
    let describe = |error: BrokerError| (Chain(&error).to_string(), remedy(&error));
    let link = broker.connect().await.map_err(describe)?;
    let took_ms = (clock::now() - started).as_secs_f64() * 1000.0;
    let Some(why) = link.why_blocked().await.map_err(describe)? else {
        return Ok((link, took_ms));
    };
    link.close().await;
    Err((
        format!("RabbitMQ is blocking publishers: {why}"),
        "check its memory and disk alarms with `rabbitmq-diagnostics alarms`",
    ))
}

/// Returns the remedy for a broker error.
fn remedy(error: &BrokerError) -> &'static str {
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

/// Checks that a topic's queue exists, has a consumer and has no backlog.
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
        Err(finding) => return finding,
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

/// Reads a queue's state. On failure, returns a finding that explains why it could not be checked.
pub(super) async fn queue(link: &Link, name: &str) -> Result<Option<QueueState>, Finding> {
    let queue = link.queue_state(name).await;
    queue.map_err(|error| {
        let why = Chain(&error).to_string();
        Check::Queue.about(name).unseen(why, remedy(&error))
    })
}
