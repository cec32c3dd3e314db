//! Checks login and publishing on each RabbitMQ node, and the state of the sample queues.
//!
//! Each check returns a [`Finding`], one line of the report. It is built from a [`Code`], which supplies the severity
//! and the remedy: `found` adds the observation, and `about` names the item that was examined.

use std::sync::Arc;

use ha_config::BrokerSettings;
use ha_support::clock;
use ha_support::log::Chain;
use ha_support::text::counted;
use ha_transport::broker::{Broker, BrokerError, Link, Queue, QueueState};
use tokio::task::JoinSet;

use super::{Code, Finding};

/// Queue length above which history counts as delayed. The collector needs more than a few seconds to consume this many
/// messages.
const QUEUED_MESSAGES_MAX: u32 = 10_000;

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
pub async fn check_members(settings: &BrokerSettings, name: &str) -> (Vec<Finding>, Option<Link>) {
    let logins = log_in_to_all(settings, name).await;
    // An unavailable member causes only a warning as long as at least one member works.
    let is_any_available = logins.iter().any(Result::is_ok);
    let mut findings = Vec::new();
    let mut link_for_caller: Option<Link> = None;
    for (login, member) in logins.into_iter().zip(&settings.members) {
        let finding = match login {
            Ok(Login { link, took_ms }) => {
                // The caller needs only one connection.
                if let Some(previous) = link_for_caller {
                    previous.close().await;
                }
                link_for_caller = Some(link);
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
        findings.push(finding.about(&member.to_string()));
    }
    (findings, link_for_caller)
}

/// Logs in to all cluster members in parallel. Returns the results in the order of `settings.members`.
async fn log_in_to_all(settings: &BrokerSettings, name: &str) -> Vec<Result<Login, Fault>> {
    let mut tasks = JoinSet::new();
    for (index, member) in settings.members.iter().enumerate() {
        // A client that knows only this member cannot connect to another one instead.
        let single_member = BrokerSettings {
            members: vec![member.clone()],
            ..settings.clone()
        };
        let broker = Broker::new(Arc::new(single_member), name);
        tasks.spawn(async move { (index, log_in(&broker).await) });
    }
    let mut results = tasks.join_all().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, login)| login).collect()
}

/// Connects to one member, and checks that it does not block publishers.
async fn log_in(broker: &Broker) -> Result<Login, Fault> {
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
pub async fn check_queue(link: &Link, topic: &str) -> Finding {
    check_state(link, &Queue::of_topic(topic).name, judge_topic_queue).await
}

fn judge_topic_queue(queue: Option<QueueState>) -> Finding {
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
    } else if queue.messages > QUEUED_MESSAGES_MAX {
        Code::queue_backlog.found(format!(
            "{found}: history is delayed, but current state is not"
        ))
    } else {
        Code::queue_ok.found(found)
    }
}

/// Reads the state of the queue `name`, and returns the finding that `judge` makes of it. `judge` receives `None` if
/// the queue does not exist.
pub async fn check_state(
    link: &Link,
    name: &str,
    judge: impl FnOnce(Option<QueueState>) -> Finding,
) -> Finding {
    let finding = match link.queue_state(name).await {
        Ok(queue) => judge(queue),
        Err(error) => Code::queue_unchecked
            .found(Chain(&error).to_string())
            .advising(code_for_error(&error).remedy),
    };
    finding.about(name)
}
