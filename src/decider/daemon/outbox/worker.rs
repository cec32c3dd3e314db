//! Runs one notification channel. It sends pending events, retries with backoff, and drops notifications that cannot be
//! delivered.
//!
//! A channel's events come from the decider's journal, and its cursor is its position in that journal.

use std::time::{Duration, Instant};

use ha_decider_core::EventKind;
use ha_support::backoff::Backoff;
use ha_support::clock;
use ha_support::log::or_warn;
use ha_support::log::{Chain, now_and_then};
use ha_support::metrics::{Metric as _, metrics};
use serde_json::json;

use super::cursor::Cursor;
use super::queue::{EVENTS_MAX, Queue};
use crate::journal::JournalError;
use crate::notify::{Channel, Event, Kind, Medium, Notification, SendError};

/// How often an idle channel reads the journal.
const POLL_PERIOD: Duration = Duration::from_secs(1);

/// The pause after the first failure. Each further failure doubles the pause.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The maximum backoff, which bounds the delivery delay after a server recovers.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A tenant can crash guests at will. So after this many notifications of only crashes within [`CRASH_PERIOD`], further
/// crashes wait for the end of that period or for any other event. A guest that stays down has its alarm.
const CRASH_NOTIFICATIONS_MAX: usize = 3;
const CRASH_PERIOD: Duration = Duration::from_secs(15 * 60);

const DELIVERED: &str = "delivered";
const RETRIED: &str = "retried";
const DROPPED: &str = "dropped";

metrics! {
    /// The metrics of notifications.
    METRICS:
    ATTEMPTS = Counter::new("ceilometer_ha_decider_notifications_total", &["channel", "result"],
        "Attempts to send a notification, by channel (mail or webhook) and result")
        .last_label_is(|| vec![DELIVERED, RETRIED, DROPPED]);
    FAILING = Gauge::new("ceilometer_ha_decider_notifications_failing", &["channel"],
        "Recipients or webhooks whose latest attempt failed and will be retried")
        .last_label_is(|| Medium::ALL.map(Medium::as_str).into());
}

/// Initializes the metric series to 0.
pub(in crate::daemon) fn begin() {
    for medium in Medium::ALL.map(Medium::as_str) {
        ATTEMPTS.begin(&[("channel", medium)]);
        FAILING.set(&[medium], false);
    }
}

/// Why a delivery attempt must be retried.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Send(SendError),
}

pub(super) struct Worker {
    queue: Queue,
    channel: Channel,
    host: String,
    cursor: Cursor,
    /// The cursor as last stored in the database. It lags behind `cursor` while the database is unavailable.
    saved_cursor: Cursor,
    backoff: Backoff,
    /// When the recent notifications of only crashes were sent.
    crashes_sent_at: Vec<Instant>,
}

impl Worker {
    pub(super) fn new(queue: Queue, channel: Channel, cursor: Cursor, host: String) -> Self {
        Worker {
            queue,
            channel,
            host,
            saved_cursor: cursor.clone(),
            cursor,
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            crashes_sent_at: Vec::new(),
        }
    }

    /// Runs until it is cancelled.
    pub(super) async fn run(mut self) {
        let name = self.channel.name();
        tracing::info!("sending notifications to {name}");
        // This makes the series exist before the first failure.
        self.count_as_failing(0.0);
        loop {
            let pause = match self.send_next_notification().await {
                Ok(pause) => {
                    self.stop_failing();
                    pause
                }
                Err(error) => {
                    if let Some(suppressed) = now_and_then("notification", &name, clock::now()) {
                        let error = Chain(&error);
                        tracing::warn!(suppressed, "failed to notify {name}: {error}; retrying");
                    }
                    if self.backoff.failures() == 0 {
                        self.count_as_failing(1.0);
                    }
                    self.backoff.pause()
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Sends at most one notification. Returns the pause before the next round.
    async fn send_next_notification(&mut self) -> Result<Duration, Failure> {
        let (events, next_cursor) = self.queue.read(&self.channel, &self.cursor).await?;
        let is_new = self.cursor.sending_through.is_none();
        if is_new && holds_crashes_back(&mut self.crashes_sent_at, &events, clock::now()) {
            return Ok(self
                .queue
                .setup
                .notifications
                .notification_interval
                .max(POLL_PERIOD));
        }
        let mut pause = POLL_PERIOD;
        let settings = &self.queue.setup.notifications;
        if let Some(notification) = Notification::new(&self.host, settings, events) {
            // Store where the notification ends before sending it, so that a retry has the same ID and events, even if
            // another decider has taken over.
            self.cursor.sending_through = Some(next_cursor.after);
            self.save_cursor().await?;
            self.send(&notification).await?;
            pause = self.queue.setup.notifications.notification_interval;
        }
        self.cursor = next_cursor;
        self.save_cursor().await?;
        Ok(pause)
    }

    /// Sends the notification. Returns `Ok` if it was delivered or permanently dropped, and an error if it must be
    /// retried.
    async fn send(&self, notification: &Notification) -> Result<(), Failure> {
        let name = self.channel.name();
        let medium = self.channel.medium().as_str();
        let id = &notification.id;
        let events = notification.events.len();
        match self.channel.send(notification).await {
            Ok(()) => {
                ATTEMPTS.inc(&[medium, DELIVERED]);
                tracing::info!(id, events, "notified {name}");
                self.journal_attempt(notification, &format!("delivered to {name}"))
                    .await;
            }
            Err(error) if error.is_permanent || self.has_expired(notification).await => {
                ATTEMPTS.inc(&[medium, DROPPED]);
                tracing::error!(id, events, "dropped a notification to {name}: {error}");
                self.journal_attempt(notification, &format!("never delivered to {name}: {error}"))
                    .await;
            }
            Err(error) => {
                ATTEMPTS.inc(&[medium, RETRIED]);
                if self.backoff.failures() == 0 {
                    let outcome = format!("not delivered to {name} yet, and is retried: {error}");
                    self.journal_attempt(notification, &outcome).await;
                }
                return Err(Failure::Send(error));
            }
        }
        Ok(())
    }

    /// Adds the outcome of an attempt to the timeline of each incident in the notification. If that fails, the
    /// notification is not sent again for it.
    async fn journal_attempt(&self, notification: &Notification, outcome: &str) {
        let Some(at) = or_warn(self.queue.reader.now().await) else {
            return;
        };
        let events = notification.events.iter();
        let entries =
            events
                .filter(|event| event.incident != 0)
                .map(|event| ha_decider_core::Event {
                    at,
                    host: event.host.clone(),
                    incident: Some(event.incident),
                    kind: EventKind::Notification,
                    message: format!(
                        "the {} notification {} was {outcome}",
                        event.severity,
                        json!(event.kind)
                    ),
                    basis: None,
                });
        let entries: Vec<_> = entries.collect();
        or_warn(
            self.queue
                .writer
                .add_entries(self.queue.token, &entries)
                .await,
        );
    }

    /// Whether the notification's newest event is older than the retry period, by the database's clock.
    async fn has_expired(&self, notification: &Notification) -> bool {
        let period = self.queue.setup.notifications.notification_retry_period;
        // While the database is unavailable, the age is unknown and the notification is kept.
        let Some(now) = or_warn(self.queue.reader.now().await) else {
            return false;
        };
        let newest = notification.events.last();
        newest.is_some_and(|event| now.seconds_since(event.at) > period.as_secs_f64())
    }

    /// Stores the cursor in the database if it has changed since it was last stored.
    async fn save_cursor(&mut self) -> Result<(), JournalError> {
        if self.cursor != self.saved_cursor {
            self.queue.save(self.channel.name(), &self.cursor).await?;
            self.saved_cursor.clone_from(&self.cursor);
        }
        Ok(())
    }

    fn stop_failing(&mut self) {
        if self.backoff.failures() > 0 {
            self.count_as_failing(-1.0);
        }
        self.backoff.worked();
    }

    /// The gauge counts the failing channels of a medium, so each worker only adds or removes itself.
    fn count_as_failing(&self, change: f64) {
        FAILING.one(&[self.channel.medium().as_str()]).add(change);
    }
}

/// Whether these events have to wait. If they are only crashes and need not, they are counted in `sent_at`.
fn holds_crashes_back(sent_at: &mut Vec<Instant>, events: &[Event], now: Instant) -> bool {
    // A full notification may be followed by an urgent event.
    let is_partial = (1..EVENTS_MAX).contains(&events.len());
    if !is_partial || events.iter().any(|event| event.kind != Kind::Crash) {
        return false;
    }
    sent_at.retain(|at| now - *at < CRASH_PERIOD);
    if sent_at.len() >= CRASH_NOTIFICATIONS_MAX {
        return true;
    }
    sent_at.push(now);
    false
}

impl Drop for Worker {
    fn drop(&mut self) {
        // A cancelled worker must no longer count as failing.
        self.stop_failing();
    }
}

#[cfg(test)]
mod tests {
    use ha_decider_core::Policy;
    use ha_model::UtcTime;

    use super::super::event::describe;
    use super::*;
    use crate::journal::Entry;

    fn event(kind: Kind) -> Event {
        let entry = Entry {
            id: 1,
            at: UtcTime::from_unix_micros(0),
            host: "n1".to_owned(),
            incident: None,
            kind: String::new(),
            message: String::new(),
        };
        describe(entry, kind, None, &Policy::default(), None)
    }

    #[test]
    fn a_series_of_crashes_waits_for_another_event_or_the_end_of_the_period() {
        let now = clock::now();
        let mut sent_at = Vec::new();
        let crash = [event(Kind::Crash)];
        let held = [(); 4].map(|()| holds_crashes_back(&mut sent_at, &crash, now));
        assert_eq!(held, [false, false, false, true]);
        let with_alarm = [event(Kind::Crash), event(Kind::NeedsOperator)];
        assert!(!holds_crashes_back(&mut sent_at, &with_alarm, now));
        assert!(!holds_crashes_back(
            &mut sent_at,
            &crash,
            now + CRASH_PERIOD
        ));
    }
}
