//! Checks login and publishing on each RabbitMQ node, and the state of the sample queues.

use std::sync::Arc;

use ha_config::BrokerSettings;
use ha_support::clock;
use ha_support::log::Chain;
use ha_support::text::counted;
use ha_transport::broker::{Broker, BrokerError, Link, Queue, QueueState};
use tokio::task::JoinSet;

use super::{Code, Diagnosis};

/// Queue length above which history counts as delayed. The collector needs more than a few seconds to consume this many
/// messages.
const BACKLOG: u32 = 10_000;

/// A successful login to one member of the cluster.
struct Login {
    /// The open connection.
    link: Link,
    took_ms: f64,
}

/// Why a member of the cluster cannot be used.
struct Fault {
    code: Code,
    description: String,
}

impl From<BrokerError> for Fault {
    fn from(error: BrokerError) -> Self {
        Fault {
            code: code_for_error(&error),
            description: Chain(&error).to_string(),
        }
    }
}

/// Checks all cluster members in parallel. `name` is the connection name shown in RabbitMQ. Returns one finding per
/// member and, if any member works, one open connection. The caller must close that connection, or RabbitMQ logs a
/// warning.
pub async fn check_members(
    settings: &BrokerSettings,
    name: &str,
) -> (Vec<Diagnosis>, Option<Link>) {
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
    let mut findings = Vec::new();
    let mut open_link = None;
    for ((_, answer), member) in answers.into_iter().zip(&settings.members) {
        let diagnosis = match answer {
            Ok(Login { link, took_ms }) => {
                // Keep one connection for the caller, and close the others.
                if let Some(surplus) = open_link.replace(link) {
                    surplus.close().await;
                }
                let user = &member.user;
                Code::broker_ok.found(format!(
                    "logged in as {user} in {took_ms:.0} ms; accepts messages"
                ))
            }
            Err(fault) => fault
                .code
                .found(fault.description)
                .tolerated_if(is_any_available),
        };
        findings.push(diagnosis.about(&member.to_string()));
    }
    (findings, open_link)
}

/// Connects to one member, and checks that it does not block publishers.
async fn check_member(broker: &Broker) -> Result<Login, Fault> {
    let started = clock::now();
    let link = broker.connect().await?;
    let took_ms = (clock::now() - started).as_secs_f64() * 1000.0;
    if let Some(why) = link.why_blocked().await? {
        link.close().await;
        return Err(Fault {
            code: Code::broker_blocking,
            description: format!("RabbitMQ is blocking publishers: {why}"),
        });
    }
    Ok(Login { link, took_ms })
}

fn code_for_error(error: &BrokerError) -> Code {
    match error {
        BrokerError::Unreachable { .. } => Code::broker_unreachable,
        BrokerError::TooLate { .. } => Code::broker_hung,
        BrokerError::Tls { .. } | BrokerError::File { .. } => Code::broker_tls_failed,
        BrokerError::Login { .. } => Code::broker_login_refused,
        BrokerError::VirtualHost { .. } => Code::broker_vhost_refused,
        BrokerError::Failed { .. } => Code::broker_failed,
    }
}

/// Checks that a topic's queue exists, has a consumer and has no backlog.
pub async fn check_queue(link: &Link, topic: &str) -> Diagnosis {
    check_state(link, &Queue::of_topic(topic).name, judge_topic_queue).await
}

fn judge_topic_queue(queue: Option<QueueState>) -> Diagnosis {
    let Some(queue) = queue else {
        return Code::queue_missing
            .found("the queue does not exist, so published messages are discarded");
    };
    let found = format!(
        "{} waiting, {}",
        counted(queue.messages, "message"),
        counted(queue.consumers, "consumer")
    );
    if queue.consumers == 0 {
        Code::queue_unconsumed.found(found)
    } else if queue.messages > BACKLOG {
        Code::queue_backlog.found(format!(
            "{found}: history is delayed, but current state is not"
        ))
    } else {
        Code::queue_ok.found(found)
    }
}

/// Reads a queue's state and judges it. The state is None if the queue does not exist.
pub async fn check_state(
    link: &Link,
    name: &str,
    judge: impl FnOnce(Option<QueueState>) -> Diagnosis,
) -> Diagnosis {
    let diagnosis = match link.queue_state(name).await {
        Ok(queue) => judge(queue),
        Err(error) => Code::queue_unchecked
            .found(Chain(&error).to_string())
            .advising(code_for_error(&error).remedy),
    };
    diagnosis.about(name)
}
