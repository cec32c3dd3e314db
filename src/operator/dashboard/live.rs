//! Streams server-sent events: change notifications for open pages, and fleet events for API clients.
//!
//! Both streams rely on fingerprints, which are hashes of the state that the caches compute after each poll. If a
//! fingerprint is the same as before, there is nothing to send.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Sse;
use axum::response::sse::{self, KeepAlive};
use futures_util::stream::{self, unfold};
use futures_util::{Stream, StreamExt as _};
use ha_model::UtcTime;
use ha_status::Event;
use ha_status::i18n::Language;
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError, watch};

use super::failover_cache::Poll;
use super::snapshot::{FleetSnapshot, SnapshotCache, SnapshotResult};
use crate::event_list::EventFilter;

/// Maximum number of concurrent event streams. The limit leaves connections free for other requests. A page that gets
/// no stream polls every few seconds instead.
const FOLLOWERS_MAX: usize = 512;

static STREAM_PERMITS: Semaphore = Semaphore::const_new(FOLLOWERS_MAX);

/// Streams a `change` event whenever the visible state changes. The first event carries the initial state's hash.
pub(super) async fn changes(
    State(cache): State<Arc<SnapshotCache>>,
) -> Result<Sse<impl Stream<Item = Result<sse::Event, Infallible>>>, StatusCode> {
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
        let event = sse::Event::default()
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
    /// Returned when the client leaves.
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

/// Streams every event that starts or ends from now on. A client that reconnects passes its `Last-Event-ID` header as
/// `resume_from`, and first gets the events that it missed. Some of them may be repeats.
pub(super) async fn events(
    cache: Arc<SnapshotCache>,
    resume_from: Option<UtcTime>,
) -> Result<Sse<impl Stream<Item = Result<sse::Event, Infallible>>>, TryAcquireError> {
    let permit = STREAM_PERMITS.try_acquire()?;
    let mut cursor = EventCursor {
        read_until: resume_from,
        ..EventCursor::default()
    };
    // Start with a comment, so that the response begins immediately and not with the first event.
    let mut initial = vec![sse::Event::default().comment("connected")];
    if let Ok(snapshot) = cache.latest().await {
        let missed = cursor.advance(&cache, &snapshot).await;
        initial.extend(missed);
    }

    let watcher = EventWatcher {
        snapshots: cache.follow(),
        cache,
        cursor,
        _permit: permit,
    };
    let batches = unfold(watcher, |mut watcher| async move {
        let batch = watcher.next_batch().await?;
        Some((stream::iter(batch), watcher))
    });
    let events = stream::iter(initial).chain(batches.flatten());
    Ok(Sse::new(events.map(Ok::<sse::Event, Infallible>)).keep_alive(KeepAlive::default()))
}

/// Follows the fleet's events on behalf of one API client.
struct EventWatcher {
    snapshots: watch::Receiver<Option<SnapshotResult>>,
    cache: Arc<SnapshotCache>,
    cursor: EventCursor,
    /// Returned when the client leaves.
    _permit: SemaphorePermit<'static>,
}

impl EventWatcher {
    /// Waits for the next snapshot, and returns its new events, if any. Returns `None` if the server is shutting down.
    async fn next_batch(&mut self) -> Option<Vec<sse::Event>> {
        self.snapshots.changed().await.ok()?;
        let latest = self.snapshots.borrow_and_update().clone();
        let batch = match latest {
            Some(Ok(snapshot)) => self.cursor.advance(&self.cache, &snapshot).await,
            Some(Err(_)) | None => Vec::new(),
        };
        Some(batch)
    }
}

/// Tracks which events a client has already received.
#[derive(Default)]
struct EventCursor {
    /// The `full_fingerprint` of the snapshot at the last read. While it stays the same, no events are read.
    fingerprint: u64,
    /// The time of the last read or, before that, of the client's last event. `None` for a new client.
    read_until: Option<UtcTime>,
    /// The events that the last read returned.
    events: Vec<Event>,
}

impl EventCursor {
    /// Moves the cursor to `snapshot`, and returns the events that the client has not received yet.
    async fn advance(
        &mut self,
        cache: &SnapshotCache,
        snapshot: &FleetSnapshot,
    ) -> Vec<sse::Event> {
        let now = snapshot.view.now;
        let is_new_client = self.read_until.is_none();
        let has_fleet_changed = snapshot.full_fingerprint != self.fingerprint;
        if !is_new_client && !has_fleet_changed {
            return Vec::new();
        }
        // A new client's stream starts now, even if the read below fails.
        let since = *self.read_until.get_or_insert(now);
        // An event can appear in a snapshot some time after it happened, so the range overlaps the previous read.
        let range = (since.before(EVENT_DELAY_MAX_SECONDS), now);
        let filter = EventFilter { range, host: None };
        let Ok(events) = cache.events(Language::English, snapshot, filter).await else {
            // The cursor stays where it is, so the read is retried at the next snapshot.
            return Vec::new();
        };
        let unsent = if is_new_client {
            // These events precede the connection. They are only remembered, so that the next read skips them.
            Vec::new()
        } else {
            self.encode_unsent(&events, now)
        };
        self.fingerprint = snapshot.full_fingerprint;
        self.read_until = Some(now);
        self.events = events;
        unsent
    }

    /// Encodes the events that the last read did not return. Their ID is `now`, from which a client can resume.
    fn encode_unsent(&self, events: &[Event], now: UtcTime) -> Vec<sse::Event> {
        let id = now.unix_micros().to_string();
        events
            .iter()
            .filter(|event| !self.events.iter().any(|old| is_same_event(old, event)))
            .filter_map(|event| serde_json::to_string(event).ok())
            .map(|json| sse::Event::default().id(&id).data(json))
            .collect()
    }
}

/// Whether two reads show the same event. An event that has ended in between counts as a different one.
fn is_same_event(old: &Event, new: &Event) -> bool {
    let has_same_subject =
        old.kind == new.kind && old.hosts == new.hosts && old.subject == new.subject;
    // Times that are derived from ages vary slightly between reads.
    let has_same_start = old.at.seconds_since(new.at).abs() < 1.0;
    has_same_subject && has_same_start && old.until.is_some() == new.until.is_some()
}
