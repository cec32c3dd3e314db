//! The settings and errors of a RabbitMQ topic consumer.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::events::ConsumerEvents;
use crate::broker::BrokerError;
use crate::config::BrokerSettings;
use crate::model::Shared;
use crate::wire::Verifier;

/// The longest pause before a broker is tried again. Nothing is lost by it: what is sent meanwhile waits in
/// the broker.
pub(super) const PAUSE_LIMIT: Duration = Duration::from_secs(10);

/// Consumes one topic.
pub struct Consumer {
    /// The topic.
    pub topic: String,
    /// Where the broker is.
    pub settings: Arc<BrokerSettings>,
    /// What the broker's operator sees as the connections' names.
    pub name: String,
    /// Deliveries that the broker may hand out before the first of them is stored.
    pub prefetch: u16,
    /// What messages are verified by.
    pub verifier: Shared<Verifier>,
    /// What it tells.
    pub events: Arc<ConsumerEvents>,
}

/// Why consuming ended although nobody asked for it.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConsumeError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(
        "RabbitMQ at {member} cancelled the consumer of queue {queue}: the queue was deleted or its node is down"
    )]
    Cancelled { member: String, queue: String },
}

/// Returns when it is time to stop, or nobody could say so any more.
pub(super) async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|is_set| *is_set).await;
}
