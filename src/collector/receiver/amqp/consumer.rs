//! The settings and errors of a RabbitMQ topic consumer.

use std::sync::Arc;
use std::time::Duration;

use ha_config::BrokerSettings;
use ha_model::Shared;
use ha_transport::broker::BrokerError;
use ha_wire::Verifier;
use tokio::sync::watch;

use super::events::ConsumerEvents;

/// The maximum pause between connection attempts. Messages wait in RabbitMQ meanwhile, so none are lost.
pub(super) const PAUSE_LIMIT: Duration = Duration::from_secs(10);

/// Consumes one topic.
pub(crate) struct Consumer {
    /// The topic name.
    pub(crate) topic: String,
    /// The RabbitMQ connection settings.
    pub(crate) settings: Arc<BrokerSettings>,
    /// The connection name shown in RabbitMQ's management tools.
    pub(crate) name: String,
    /// Maximum number of unacknowledged deliveries.
    pub(crate) prefetch: u16,
    /// Authenticates the messages.
    pub(crate) verifier: Shared<Verifier>,
    /// Logs and counts the consumer's events.
    pub(crate) events: Arc<ConsumerEvents>,
}

/// Why consuming ended unexpectedly.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConsumeError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(
        "RabbitMQ at {member} cancelled the consumer of queue {queue}: the queue was deleted or its node is down"
    )]
    Cancelled { member: String, queue: String },
}

/// Waits until `stop` is set or its sender is dropped.
pub(super) async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|is_set| *is_set).await;
}
