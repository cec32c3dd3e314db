//! Declares queues and binds them to an exchange.
//!
//! A queue that already exists with different properties is used unchanged, so programs of different versions and
//! configurations can share it. Quorum queues are declared instead of transient queues if the broker refuses transient
//! queues, or if `rabbit_quorum_queue` is set.
//!
//! A transient queue is one that is neither durable nor exclusive; some brokers no longer allow these. A quorum queue
//! is RabbitMQ's durable queue type that is replicated across the cluster.
//!
//! [`Declared`] holds the configured name of the exchange, and the configured properties of queues and exchange.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use ha_config::Declared;
use lapin::options::{QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use parking_lot::Mutex;

use super::connect::{Broker, Link, REPLY_LIMIT, in_time};
use super::error::{BrokerError, PRECONDITION_FAILED};
use super::exchange::ExchangeOutcome;

/// The delivery limit for quorum queues that only this project declares. By default, RabbitMQ 4 drops a message after
/// 20 redeliveries. RabbitMQ 4 accepts -1 for "unlimited", but with that value RabbitMQ 3 would drop a message at its
/// first redelivery.
const DELIVERY_LIMIT: i32 = i32::MAX;

/// The options and arguments of a queue declaration.
type Properties = (QueueDeclareOptions, FieldTable);

/// A queue and the routing key that it is bound with.
#[derive(Debug, Clone)]
pub struct Queue {
    /// The queue name.
    pub name: String,
    /// The binding's routing key, or `None` for a queue that is only addressed by name.
    pub routing_key: Option<String>,
    /// The options and arguments of a queue that only this project declares. `None` for a topic's queue, which
    /// Ceilometer may declare too, and which therefore uses the configured properties.
    pub own: Option<(QueueDeclareOptions, FieldTable)>,
}

impl Queue {
    /// The queue of a topic, as Ceilometer names it.
    pub fn of_topic(topic: &str) -> Self {
        let name = format!("{topic}.sample");
        Queue {
            routing_key: Some(name.clone()),
            name,
            own: None,
        }
    }
}

/// How a queue on the broker compares with the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    AsConfigured,
    /// The queue is a quorum queue instead of a transient one.
    ReplacedByQuorum,
    /// The queue already existed with other properties.
    Different,
}

/// A way to declare a queue.
#[derive(Debug, Clone, Copy)]
enum Declaration {
    AsConfigured,
    /// As a quorum queue, although the queue is configured as transient.
    AsQuorum,
}

impl Broker {
    /// Connects, then declares and binds the queues. If the exchange belongs to another service, such as Nova, it must
    /// already exist.
    pub async fn connect_and_declare(
        &self,
        declared: &Declared,
        queues: &[Queue],
    ) -> Result<Link, BrokerError> {
        loop {
            // The first refusal of a transient queue sets this flag for good, so the loop repeats at most once.
            let was_refused_before = self.refuses_transient_queues.load(Ordering::Relaxed);
            let link = self.connect().await?;
            let is_own_exchange = declared.exchange == self.settings().declared.exchange;
            let result = if is_own_exchange {
                link.declare(declared, queues).await
            } else {
                link.declare_queues(declared, queues).await
            };
            match result {
                Ok(_) => return Ok(link),
                // Refusing a transient queue closes the whole connection, so the loop connects again.
                Err(error) if error.is_transient_queue_refusal() && !was_refused_before => {
                    tracing::info!(
                        broker = link.member(),
                        "RabbitMQ does not allow transient queues; declaring quorum queues instead"
                    );
                }
                // A broker that does not reply would not reply to a graceful close either.
                Err(error @ BrokerError::TooLate { .. }) => return Err(error),
                Err(error) => {
                    link.close().await;
                    return Err(error);
                }
            }
        }
    }
}

impl Link {
    /// Declares the queues and the exchange, and binds them. Returns the names of any queue or exchange that already
    /// existed with different properties. Each of these is logged once and used unchanged.
    ///
    /// Ceilometer's exchange is only ever created with oslo.messaging's default properties. If other properties are
    /// configured, the exchange `ceilometer_ha` is used instead until Ceilometer has created its own exchange.
    pub async fn declare(
        &self,
        declared: &Declared,
        queues: &[Queue],
    ) -> Result<Vec<String>, BrokerError> {
        let outcomes = self.ensure_queues(declared, queues).await?;
        let has_defaults = matches_oslo_defaults(declared, &outcomes);
        let keys: Vec<&str> = queues
            .iter()
            .filter_map(|queue| queue.routing_key.as_deref())
            .collect();
        let mut differing = differing_queues(queues, &outcomes);
        let exchange = self.ensure_exchange(declared, has_defaults, &keys).await?;
        if exchange == ExchangeOutcome::Different {
            differing.insert(0, declared.exchange.clone());
        }
        self.bind_queues(self.exchange(declared), queues).await?;
        warn_differing(&differing);
        Ok(differing)
    }

    /// Like [`Self::declare`], for an exchange that belongs to another service and must already exist.
    pub(crate) async fn declare_queues(
        &self,
        declared: &Declared,
        queues: &[Queue],
    ) -> Result<Vec<String>, BrokerError> {
        let outcomes = self.ensure_queues(declared, queues).await?;
        self.bind_queues(&declared.exchange, queues).await?;
        let differing = differing_queues(queues, &outcomes);
        warn_differing(&differing);
        Ok(differing)
    }

    /// Declares the queues, and returns their outcomes in the same order.
    async fn ensure_queues(
        &self,
        declared: &Declared,
        queues: &[Queue],
    ) -> Result<Vec<Outcome>, BrokerError> {
        let mut outcomes = Vec::new();
        for queue in queues {
            outcomes.push(self.ensure_queue(declared, queue).await?);
        }
        Ok(outcomes)
    }

    /// Declares one queue. If the broker accepts none of the suitable declarations because the queue exists with other
    /// properties, the queue is used unchanged.
    async fn ensure_queue(
        &self,
        declared: &Declared,
        queue: &Queue,
    ) -> Result<Outcome, BrokerError> {
        let (options, arguments) = queue
            .own
            .clone()
            .unwrap_or_else(|| configured_properties(declared));
        for declaration in self.declarations_to_try(declared, queue, options) {
            let ((options, arguments), outcome) = match declaration {
                Declaration::AsConfigured => ((options, arguments.clone()), Outcome::AsConfigured),
                Declaration::AsQuorum => (as_quorum(arguments.clone()), Outcome::ReplacedByQuorum),
            };
            if self.try_declare(queue, options, arguments).await? {
                return Ok(outcome);
            }
        }
        // The queue exists with other properties. A passive declaration only checks that it is there.
        let passive = QueueDeclareOptions {
            passive: true,
            ..options
        };
        self.try_declare(queue, passive, FieldTable::default())
            .await?;
        Ok(Outcome::Different)
    }

    /// How to declare a queue whose configured options are `options`: as configured, replaced by a quorum queue, or
    /// both, in order of preference.
    fn declarations_to_try(
        &self,
        declared: &Declared,
        queue: &Queue,
        options: QueueDeclareOptions,
    ) -> &'static [Declaration] {
        let is_transient = !options.durable && !options.exclusive;
        if !is_transient {
            return &[Declaration::AsConfigured];
        }
        if self.refuses_transient_queues.load(Ordering::Relaxed) {
            return &[Declaration::AsQuorum];
        }
        // Ceilometer may declare a topic's queue too, and would fail if the queue had another type.
        let is_topic_queue = queue.own.is_none();
        if is_topic_queue {
            return &[Declaration::AsConfigured];
        }
        if declared.quorum {
            // Fall back to a transient queue for two cases: an older collector has already declared the queue as
            // transient, or RabbitMQ is older than 3.10 and has no message TTL for quorum queues.
            &[Declaration::AsQuorum, Declaration::AsConfigured]
        } else {
            // An earlier run may already have declared this queue as a quorum queue. Accept that without a warning.
            &[Declaration::AsConfigured, Declaration::AsQuorum]
        }
    }

    /// Sends one queue declaration. Returns true if the broker accepted it, and false if the queue exists with
    /// different properties. If the broker refuses transient queues, that is remembered for the next connection.
    async fn try_declare(
        &self,
        queue: &Queue,
        options: QueueDeclareOptions,
        mut arguments: FieldTable,
    ) -> Result<bool, BrokerError> {
        // Set the delivery limit only on our own queues. oslo.messaging may also declare a topic's queue, and its
        // declaration would fail if the queue had an extra argument.
        if queue.own.is_some() && is_quorum(&arguments) {
            arguments.insert(
                "x-delivery-limit".into(),
                AMQPValue::LongInt(DELIVERY_LIMIT),
            );
        }
        // A refusal closes the channel, so each declaration uses a new channel.
        let channel = self.channel().await?;
        let name = queue.name.as_str();
        let declaring = channel.queue_declare(name.into(), options, arguments);
        let result = in_time(
            format!("failed to declare queue {name}"),
            REPLY_LIMIT,
            declaring,
        )
        .await;
        let Err(error) = result else {
            return Ok(true);
        };
        if error.is_transient_queue_refusal() {
            self.refuses_transient_queues.store(true, Ordering::Relaxed);
        }
        let exists_with_other_properties = error.has_reply_code(PRECONDITION_FAILED);
        if exists_with_other_properties {
            Ok(false)
        } else {
            Err(error)
        }
    }

    /// Binds each queue that has a routing key to `exchange`.
    async fn bind_queues(&self, exchange: &str, queues: &[Queue]) -> Result<(), BrokerError> {
        for queue in queues {
            let Some(key) = &queue.routing_key else {
                continue;
            };
            let name = &queue.name;
            let channel = self.channel().await?;
            let binding = channel.queue_bind(
                name.as_str().into(),
                exchange.into(),
                key.as_str().into(),
                QueueBindOptions::default(),
                FieldTable::default(),
            );
            in_time(format!("failed to bind queue {name}"), REPLY_LIMIT, binding).await?;
        }
        Ok(())
    }
}

/// Whether this deployment appears to use oslo.messaging's default properties: neither `durable` nor `auto_delete` is
/// configured, and the broker accepted every queue as configured.
fn matches_oslo_defaults(declared: &Declared, outcomes: &[Outcome]) -> bool {
    let are_queues_as_configured = outcomes
        .iter()
        .all(|outcome| *outcome == Outcome::AsConfigured);
    !declared.durable && !declared.auto_delete && are_queues_as_configured
}

/// Returns the names of the queues that already existed with other properties.
fn differing_queues(queues: &[Queue], outcomes: &[Outcome]) -> Vec<String> {
    queues
        .iter()
        .zip(outcomes)
        .filter(|(_, outcome)| **outcome == Outcome::Different)
        .map(|(queue, _)| queue.name.clone())
        .collect()
}

/// The properties of the quorum queue that replaces a transient queue. A durable classic queue is not suitable, because
/// it cannot be used or declared again while its node is down. Since RabbitMQ 4.2, transient queues have the same
/// limitation.
fn as_quorum(mut arguments: FieldTable) -> Properties {
    arguments.insert("x-queue-type".into(), quorum_type());
    let options = QueueDeclareOptions {
        durable: true,
        ..QueueDeclareOptions::default()
    };
    (options, arguments)
}

fn is_quorum(arguments: &FieldTable) -> bool {
    arguments.inner().get("x-queue-type") == Some(&quorum_type())
}

/// Returns the value of the argument `x-queue-type` that selects a quorum queue.
fn quorum_type() -> AMQPValue {
    AMQPValue::LongString("quorum".into())
}

/// Logs a warning for each name, once per process.
fn warn_differing(names: &[String]) {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut logged = LOGGED.lock();
    for name in names {
        let is_new = logged.insert(name.clone());
        if is_new {
            tracing::warn!(
                name,
                "RabbitMQ queue or exchange already exists with different properties; using it unchanged"
            );
        }
    }
}

/// The configured queue properties, with the same arguments that oslo.messaging sends.
fn configured_properties(declared: &Declared) -> Properties {
    let mut arguments = FieldTable::default();
    if declared.mirrored {
        let all = AMQPValue::LongString("all".into());
        arguments.insert("x-ha-policy".into(), all);
    }
    if declared.quorum {
        arguments.insert("x-queue-type".into(), quorum_type());
    }
    let options = QueueDeclareOptions {
        durable: declared.durable,
        auto_delete: declared.auto_delete,
        ..QueueDeclareOptions::default()
    };
    (options, arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn property_mismatch_is_logged_once_per_name() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .with_writer(std::sync::Mutex::new(file.reopen().unwrap()))
            .finish();
        let names = ["a.sample", "b.sample"].map(str::to_owned);
        tracing::subscriber::with_default(log, || {
            warn_differing(&names[..1]);
            warn_differing(&names);
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let logged = text.matches("exists with different properties");
        assert_eq!(logged.count(), 2, "{text}");
        assert!(text.contains("a.sample") && text.contains("b.sample"));
    }
}
