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
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError, watch};

use super::failover_cache::Poll;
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
    let watcher = ChangeWatcher {
        fleet: cache.follow(),
        failover: cache.failover.follow(),
        sent_fingerprint: None,
        _permit: permit,
    };
    let changes = unfold(watcher, |mut watcher| async move {
        let fingerprint = watcher.next_fingerprint().await?;
        let event = Event::default()
            .event("change")
            .data(format!("{fingerprint:016x}"));
        Some((Ok(event), watcher))
    });
    Ok(Sse::new(changes).keep_alive(KeepAlive::default()))
}

/// Follows the fleet's and the decider's state on behalf of one open page.
struct ChangeWatcher {
    fleet: watch::Receiver<Option<SnapshotResult>>,
    failover: watch::Receiver<Option<Poll>>,
    sent_fingerprint: Option<u64>,
    /// Released when the client leaves.
    _permit: SemaphorePermit<'static>,
}

impl ChangeWatcher {
    /// Waits until the fingerprint differs from the one returned last. Returns `None` if the server is shutting down.
    async fn next_fingerprint(&mut self) -> Option<u64> {
        loop {
            tokio::select! {
                changed = self.fleet.changed() => changed.ok()?,
                changed = self.failover.changed() => changed.ok()?,
            }
            let fingerprint = self.read_fingerprint();
            if self.sent_fingerprint != Some(fingerprint) {
                self.sent_fingerprint = Some(fingerprint);
                return Some(fingerprint);
            }
        }
    }

    /// Combines the fingerprints of both states, and marks them as seen. A state that is unavailable counts as 0.
    fn read_fingerprint(&mut self) -> u64 {
        let fleet = match &*self.fleet.borrow_and_update() {
            Some(Ok(snapshot)) => snapshot.fingerprint,
            _ => 0,
        };
        let failover = match &*self.failover.borrow_and_update() {
            Some(poll) => poll.fingerprint,
            None => 0,
        };
        fleet ^ failover
    }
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
    let missed = cursor.advance(&cache, Some(cache.latest().await)).await;

    // Each further snapshot yields a batch of events, which may be empty. The stream owns the permit, so that it is
    // released when the client leaves.
    let state = (cache.follow(), cache, cursor, permit);
    let batches = unfold(state, async |(mut snapshots, cache, mut cursor, permit)| {
        snapshots.changed().await.ok()?;
        let latest = snapshots.borrow_and_update().clone();
        let events = cursor.advance(&cache, latest).await;
        let batch = stream::iter(events.into_iter().map(Ok));
        Some((batch, (snapshots, cache, cursor, permit)))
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
    /// Moves the cursor to the snapshot in `latest`, and returns the events that the client has not received yet.
    async fn advance(
        &mut self,
        cache: &SnapshotCache,
        latest: Option<SnapshotResult>,
    ) -> Vec<Event> {
        let Some(Ok(snapshot)) = latest else {
            return Vec::new();
        };
        let now = snapshot.view.now;
        let is_first_read = self.since.is_none();
        let needs_read = is_first_read || snapshot.full_fingerprint != self.fingerprint;
        if !needs_read {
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
