//! Streams server-sent events: change notifications for open pages, and fleet events for API clients.
//!
//! Both streams rely on *fingerprints*, which are hashes of the state that the caches compute after each poll. If a
//! fingerprint is the same as before, there is nothing to send.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use futures_util::stream::{self, unfold};
use futures_util::{Stream, StreamExt as _};
use ha_model::UtcTime;
use ha_status::DetailedEvent;
use ha_status::i18n::Language;
use tokio::sync::{Semaphore, TryAcquireError};

use super::snapshot::{SnapshotCache, SnapshotResult};

/// Maximum number of concurrent event streams. The limit leaves connections free for other requests. A page that gets
/// no stream polls every few seconds instead.
const FOLLOWERS_MAX: usize = 512;

static STREAM_PERMITS: Semaphore = Semaphore::const_new(FOLLOWERS_MAX);

/// Streams a `change` event whenever the visible state changes. The first event carries the initial state's hash.
pub(super) async fn changes(
    State(cache): State<Arc<SnapshotCache>>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, StatusCode> {
    let permit = STREAM_PERMITS.try_acquire();
    let permit = permit.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    // The state that the stream carries from one event to the next: a receiver for each of the two caches, the
    // fingerprint that was last sent (none so far), and the permit, which is released when the client leaves.
    let state = (cache.follow(), cache.failover.follow(), None, permit);
    let changes = unfold(
        state,
        async |(mut fleet, mut failover, sent_fingerprint, permit)| {
            loop {
                tokio::select! {
                    changed = fleet.changed() => changed.ok()?,
                    changed = failover.changed() => changed.ok()?,
                }
                let fleet_fingerprint = match &*fleet.borrow_and_update() {
                    Some(Ok(snapshot)) => snapshot.fingerprint,
                    // There is no snapshot, so the page shows the database error.
                    _ => 0,
                };
                let failover_fingerprint = failover
                    .borrow_and_update()
                    .as_ref()
                    .map(|poll| poll.fingerprint);
                let fingerprint = fleet_fingerprint ^ failover_fingerprint.unwrap_or(0);
                if sent_fingerprint != Some(fingerprint) {
                    let event = Event::default()
                        .event("change")
                        .data(format!("{fingerprint:016x}"));
                    return Some((Ok(event), (fleet, failover, Some(fingerprint), permit)));
                }
            }
        },
    );
    Ok(Sse::new(changes).keep_alive(KeepAlive::default()))
}

/// Maximum delay, in seconds, between an event and the first snapshot that shows it.
const EVENT_DELAY_MAX_SECONDS: f64 = 10.0;

/// Streams every event that starts or ends from now on, or since `last` when a client reconnects. After a reconnect,
/// some events may be repeated.
pub(super) async fn events(
    cache: Arc<SnapshotCache>,
    last: Option<UtcTime>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, TryAcquireError> {
    let permit = STREAM_PERMITS.try_acquire()?;
    let mut cursor = EventCursor {
        since: last,
        ..EventCursor::default()
    };
    // If the client sent no `Last-Event-ID`, this call only marks the existing events as seen and returns none of them.
    let missed = cursor.next(&cache, Some(cache.latest().await)).await;
    let state = (cache.follow(), cache, cursor, permit);
    let batches = unfold(state, async |(mut newest, cache, mut cursor, permit)| {
        newest.changed().await.ok()?;
        let latest = newest.borrow_and_update().clone();
        let new = cursor.next(&cache, latest).await;
        Some((
            stream::iter(new.into_iter().map(Ok)),
            (newest, cache, cursor, permit),
        ))
    });
    // Send a comment, so that the response starts immediately and not with the first event.
    let initial = [Event::default().comment("connected")].into_iter();
    let initial = stream::iter(initial.chain(missed).map(Ok));
    Ok(Sse::new(initial.chain(batches.flatten())).keep_alive(KeepAlive::default()))
}

/// Tracks which events a client has already received.
#[derive(Default)]
struct EventCursor {
    /// The `full_fingerprint` of the snapshot at the last read. While it stays the same, no events are read.
    fingerprint: u64,
    /// The time of the last read or, before that, of the client's last event. `None` for a new client.
    since: Option<UtcTime>,
    /// The events that the last read returned.
    events: Vec<DetailedEvent>,
}

impl EventCursor {
    /// Returns the events that the client has not received yet, according to the snapshot in `latest`.
    async fn next(&mut self, cache: &SnapshotCache, latest: Option<SnapshotResult>) -> Vec<Event> {
        let Some(Ok(snapshot)) = latest else {
            return Vec::new();
        };
        let now = snapshot.view.now;
        let is_first_read = self.since.is_none();
        if !is_first_read && snapshot.full_fingerprint == self.fingerprint {
            return Vec::new();
        }
        let since = *self.since.get_or_insert(now);
        // An event can appear in a snapshot some time after it happened, so the range overlaps the previous read. The
        // events that both reads return are filtered out below.
        let range = (since.before(EVENT_DELAY_MAX_SECONDS), now);
        let Ok(events) = cache
            .events(Language::English, &snapshot, range, None)
            .await
        else {
            return Vec::new();
        };
        // Advance only after a successful read, so that a failed one is retried at the next snapshot.
        self.fingerprint = snapshot.full_fingerprint;
        self.since = Some(now);
        let previous_events = std::mem::replace(&mut self.events, events);
        if is_first_read {
            return Vec::new();
        }
        let id = now.unix_micros().to_string();
        self.events
            .iter()
            .filter(|event| !previous_events.iter().any(|old| is_same_event(old, event)))
            .filter_map(|event| serde_json::to_string(event).ok())
            .map(|data| Event::default().id(&id).data(data))
            .collect()
    }
}

/// Whether two reads show the same event. An event that has ended in between counts as a different one.
fn is_same_event(old: &DetailedEvent, new: &DetailedEvent) -> bool {
    let has_same_subject =
        old.kind == new.kind && old.hosts == new.hosts && old.subject == new.subject;
    // Times that are derived from ages vary slightly between reads.
    let has_same_start = old.at.seconds_since(new.at).abs() < 1.0;
    has_same_subject && has_same_start && old.until.is_some() == new.until.is_some()
}
