//! Notifies operators that this decider cannot use the database. The journal is in that database, so these
//! notifications are sent from memory, by every decider.

use std::time::{Duration, Instant};

use ha_decider_core::Mode;
use ha_support::clock;
use tokio::task::JoinSet;

use crate::daemon::setup::Setup;
use crate::notify::{Channel, Event, Kind, Notification, OutageTotals};

/// How long an outage lasts before it is notified. A failover of the database takes less time.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The pause between attempts to deliver a notification.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

const CODE: &str = "database_unavailable";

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
        let event = event(kind, message, setup.policy.mode);
        let Some(notification) = Notification::new(host, vec![event]) else {
            return;
        };
        let retry_period = setup.notifications.notification_retry_period;
        self.deliveries = JoinSet::new();
        for channel in &setup.files.channels {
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
            return was_notified.then(|| (Kind::Unblocked, format!("{CODE}: resolved")));
        };
        let since = *self.since.get_or_insert(began);
        if self.is_notified || now.saturating_duration_since(since) < OUTAGE_MAX {
            return None;
        }
        self.is_notified = true;
        let message = format!(
            "{CODE}: the decider on {host} has had no database for a minute, so it notices no failure: {problem}; check the database"
        );
        Some((Kind::Blocked, message))
    }
}

fn event(kind: Kind, message: String, mode: Mode) -> Event {
    Event {
        id: 0,
        at: clock::utc(),
        kind,
        incident: 0,
        host: String::new(),
        message,
        mode,
        cluster: None,
        verdict: None,
        state: None,
        remedy: None,
        outages: Vec::new(),
        outage_totals: OutageTotals::default(),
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
