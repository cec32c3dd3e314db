//! Notifies operators that this decider cannot use the database. The journal is in that database, so these
//! notifications are sent from memory, by every decider.

use std::time::{Duration, Instant};

use ha_support::clock;
use tokio::task::JoinSet;

use super::event::describe;
use crate::daemon::setup::Setup;
use crate::journal::Entry;
use crate::notify::{Channel, Kind, Notification};

/// How long an outage lasts before it is notified. A failover of the database takes less time.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The pause between attempts to deliver a notification.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

pub(super) const DATABASE_UNAVAILABLE: &str = "database_unavailable";

#[derive(Default)]
pub(super) struct DatabaseOutage {
    since: Option<Instant>,
    is_notified: bool,
    /// One task for each channel that has not received the latest notification. Dropping the set cancels them.
    deliveries: JoinSet<()>,
}

impl DatabaseOutage {
    /// Takes in the result of a pass, and notifies the channels if the outage has become too long, or has ended.
    pub(super) fn record_pass(
        &mut self,
        host: &str,
        setup: &Setup,
        began: Instant,
        problem: Option<&str>,
    ) {
        let Some((kind, message)) = self.advance(host, began, clock::now(), problem) else {
            return;
        };
        let entry = Entry {
            id: 0,
            at: clock::utc(),
            host: String::new(),
            incident: None,
            kind: String::new(),
            message,
        };
        let event = describe(entry, kind, None, &setup.policy, None);
        let severity = event.severity;
        let Some(notification) = Notification::new(host, &setup.notifications, vec![event]) else {
            return;
        };
        let retry_period = setup.notifications.notification_retry_period;
        self.deliveries = JoinSet::new();
        let channels = setup.files.channels.iter();
        for channel in channels.filter(|channel| channel.takes(severity)) {
            let delivery = deliver(channel.clone(), notification.clone(), retry_period);
            self.deliveries.spawn(delivery);
        }
    }

    /// Returns what has to be notified after a pass that ran from `began` until `now`.
    fn advance(
        &mut self,
        host: &str,
        began: Instant,
        now: Instant,
        problem: Option<&str>,
    ) -> Option<(Kind, String)> {
        let Some(problem) = problem else {
            self.since = None;
            let was_notified = std::mem::take(&mut self.is_notified);
            return was_notified
                .then(|| (Kind::Unblocked, format!("{DATABASE_UNAVAILABLE}: resolved")));
        };
        let since = *self.since.get_or_insert(began);
        if self.is_notified || now.saturating_duration_since(since) < OUTAGE_MAX {
            return None;
        }
        self.is_notified = true;
        let message = format!(
            "{DATABASE_UNAVAILABLE}: the decider on {host} has had no database for a minute, so it notices no failure: {problem}; check the database"
        );
        Some((Kind::Blocked, message))
    }
}

async fn deliver(channel: Channel, notification: Notification, retry_period: Duration) {
    let name = channel.name();
    let began = clock::now();
    while let Err(error) = channel.send(&notification).await {
        if error.is_permanent || clock::now().saturating_duration_since(began) > retry_period {
            tracing::error!("dropped a notification to {name}: {error}");
            return;
        }
        tracing::warn!("failed to notify {name}: {error}; retrying");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    tracing::info!(id = notification.id, "notified {name}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_of_a_minute_is_notified_and_only_once() {
        let mut outage = DatabaseOutage::default();
        let start = clock::now();
        let mut sent = Vec::new();
        for second in 0..300 {
            let is_down = (5..60).contains(&second) || (100..250).contains(&second);
            let now = start + Duration::from_secs(second);
            let due = outage.advance("c1", now, now, is_down.then_some("refused"));
            sent.extend(due.map(|(kind, _)| (second, kind)));
        }
        assert_eq!(sent, [(160, Kind::Blocked), (250, Kind::Unblocked)]);
    }
}
