//! Consumes Nova notifications from a dedicated queue, so that other listeners still receive all of them.

use std::convert::Infallible;
use std::error::Error;
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use ha_config::BrokerSettings;
use ha_model::NovaNotification;
use ha_support::backoff::Backoff;
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use ha_support::metrics::metrics;
use ha_transport::broker::{Broker, BrokerError, Link};
use ha_wire::nova;
use lapin::ErrorKind;
use lapin::message::Delivery;
use tokio::sync::watch;

use super::consumer::{PAUSE_LIMIT, stopped};
use super::queues;
use super::subscription::Subscription;

/// Maximum number of unacknowledged notifications. It is low because each may be large.
const PREFETCH: u16 = 20;

/// The maximum pause between connection attempts to a virtual host that has no `nova` exchange.
const NO_EXCHANGE_PAUSE_LIMIT: Duration = Duration::from_secs(60);

/// AMQP's reply code for a missing exchange or queue.
const NOT_FOUND: u16 = 404;

metrics! {
    /// Metrics of Nova notifications.
    METRICS:
    NOTIFICATIONS = Counter::new("ceilometer_ha_notifications_total", &["result"],
        "Nova notifications by result: stored, ignored as irrelevant, or refused as malformed")
        .last_label_is(|| vec!["stored", "ignored", "refused"]);
}

/// Consumes Nova's notification topics.
pub struct NotificationListener {
    /// The topic names.
    pub topics: Vec<String>,
    /// The RabbitMQ connection settings.
    pub settings: Arc<BrokerSettings>,
    /// The connection name shown in RabbitMQ's management tools.
    pub name: String,
}

/// An error that ended listening unexpectedly. The error is only logged.
type ListenError = Box<dyn Error + Send + Sync>;

impl NotificationListener {
    /// Listens on Nova's `exchange` until `stop` is set. A failed call to `store` is retried, and the notifications
    /// stay in RabbitMQ until it succeeds.
    pub async fn run<E, F>(
        self,
        exchange: String,
        store: impl Fn(Vec<NovaNotification>) -> F,
        mut stop: watch::Receiver<bool>,
    ) where
        E: Error + Send + Sync + 'static,
        F: Future<Output = Result<(), E>>,
    {
        let broker = Broker::new(Arc::clone(&self.settings), self.name.clone());
        let mut reconnect = ReconnectPolicy {
            backoff: Backoff::for_reconnecting(PAUSE_LIMIT),
            no_exchange_backoff: None,
        };
        let (declared, queues) =
            queues::notifications(&exchange, &self.topics, &self.settings.declared);
        let vhost = self.settings.virtual_host.as_str();
        loop {
            let listening = async {
                let link = broker.connect_and_declare(&declared, &queues).await?;
                let ended = self.listen(&link, &store, &mut reconnect.backoff).await;
                link.close().await;
                ended
            };
            let ended: Result<Infallible, ListenError> = tokio::select! {
                biased;
                () = stopped(&mut stop) => return,
                ended = listening => ended,
            };
            // Listening ends only with an error.
            let Err(error) = ended;
            let pause = if is_missing_exchange(&error) {
                reconnect.record_missing_exchange(&exchange, vhost)
            } else {
                reconnect.record_failure(&error, vhost)
            };
            tokio::select! {
                biased;
                () = stopped(&mut stop) => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Stores and acknowledges notifications over one connection. Returns only on an error.
    async fn listen<E, F>(
        &self,
        link: &Link,
        store: &impl Fn(Vec<NovaNotification>) -> F,
        backoff: &mut Backoff,
    ) -> Result<Infallible, ListenError>
    where
        E: Error + Send + Sync + 'static,
        F: Future<Output = Result<(), E>>,
    {
        let mut subscription = Subscription::start(link, queues::NOTIFICATIONS, PREFETCH).await?;
        tracing::info!(
            broker = link.member(),
            vhost = self.settings.virtual_host,
            "listening to Nova's notifications"
        );
        loop {
            let first = subscription.next(link).await?;
            let mut last_tag = first.delivery_tag;
            let mut notifications = Vec::new();
            notifications.extend(parse_notification(&first));
            // Store the deliveries that have already arrived in one batch.
            for delivery in iter::from_fn(|| subscription.try_next()).take(PREFETCH.into()) {
                last_tag = delivery.delivery_tag;
                notifications.extend(parse_notification(&delivery));
            }
            let count = notifications.len();
            if count > 0 {
                store_with_retries(store, notifications).await;
                NOTIFICATIONS.add(&["stored"], count);
            }
            subscription.acknowledge_up_to(last_tag).await?;
            // The connection works, so reset the pause between connection attempts.
            backoff.worked();
        }
    }
}

/// Logs failed connections, and chooses the pause before the next attempt.
struct ReconnectPolicy {
    backoff: Backoff,
    /// A slower backoff, which is set and used while Nova's exchange does not exist.
    no_exchange_backoff: Option<Backoff>,
}

impl ReconnectPolicy {
    /// Returns the pause after finding that the exchange is missing. This is logged only once, because it can be
    /// permanent: a copied ceilometer.conf also lists the virtual hosts of services other than Nova.
    fn record_missing_exchange(&mut self, exchange: &str, vhost: &str) -> Duration {
        if self.no_exchange_backoff.is_none() {
            tracing::warn!(
                vhost,
                "no {exchange} exchange on this virtual host; waiting for Nova to create it"
            );
        }
        self.no_exchange_backoff
            .get_or_insert_with(|| Backoff::for_reconnecting(NO_EXCHANGE_PAUSE_LIMIT))
            .pause()
    }

    /// Returns the pause after any other failure.
    fn record_failure(&mut self, error: &ListenError, vhost: &str) -> Duration {
        self.no_exchange_backoff = None;
        // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
        if let Some(kept_back) = now_and_then("notifications_away", vhost, clock::now()) {
            tracing::warn!(
                vhost,
                kept_back,
                "cannot consume Nova notifications: {}; retrying",
                Chain(&**error)
            );
        }
        self.backoff.pause()
    }
}

/// Whether the broker reported a missing exchange. A missing queue has the same reply code, so the text is checked too.
fn is_missing_exchange(error: &ListenError) -> bool {
    let Some(BrokerError::Failed { source, .. }) = error.downcast_ref() else {
        return false;
    };
    let ErrorKind::ProtocolError(reply) = source.kind() else {
        return false;
    };
    reply.get_id() == NOT_FOUND && reply.get_message().as_str().contains("no exchange")
}

/// Retries until the notifications are stored, and leaves them unacknowledged in the meantime. Returning them to the
/// broker after each failure would exhaust a quorum queue's delivery limit, and RabbitMQ would then drop them.
async fn store_with_retries<E, F>(
    store: &impl Fn(Vec<NovaNotification>) -> F,
    notifications: Vec<NovaNotification>,
) where
    E: Error + Send + Sync + 'static,
    F: Future<Output = Result<(), E>>,
{
    let mut backoff = Backoff::for_reconnecting(PAUSE_LIMIT);
    while let Err(error) = store(notifications.clone()).await {
        if let Some(kept_back) = now_and_then("notifications_not_stored", "", clock::now()) {
            tracing::warn!(
                kept_back,
                "failed to store Nova notifications: {}; retrying",
                Chain(&error)
            );
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// Parses a delivery. Counts it and returns `None` if it is irrelevant or malformed.
fn parse_notification(delivery: &Delivery) -> Option<NovaNotification> {
    match nova::read(&delivery.data) {
        Ok(Some(notification)) => Some(notification),
        Ok(None) => {
            NOTIFICATIONS.inc(&["ignored"]);
            None
        }
        Err(refusal) => {
            NOTIFICATIONS.inc(&["refused"]);
            if let Some(kept_back) = now_and_then("notification_refused", "", clock::now()) {
                let reason = refusal.as_str();
                tracing::warn!(reason, kept_back, "Nova notification refused: {refusal}");
            }
            None
        }
    }
}
