//! Streams server-sent events: change notifications for open pages, and fleet events for API clients.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use futures_util::stream::{self, unfold};
use futures_util::{Stream, StreamExt as _};
use tokio::sync::{Semaphore, TryAcquireError};

use super::snapshot::{SnapshotCache, SnapshotResult};
use crate::model::UtcTime;
use crate::status;
use crate::status::i18n::Language;

/// Pages that may follow the fleet at once, so that connections are left for others. Further ones ask for themselves every few seconds.
const FOLLOWERS_MAX: usize = 512;

static FOLLOWERS: Semaphore = Semaphore::const_new(FOLLOWERS_MAX);

/// An event for each snapshot that somebody would notice; the first one says where it begins.
pub(super) async fn changes(
    State(cache): State<Arc<SnapshotCache>>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, StatusCode> {
    let place = FOLLOWERS.try_acquire();
    let place = place.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    let begin = (cache.follow(), cache.failover.follow(), None, place);
    let changes = unfold(begin, async |(mut cache, mut failover, known, place)| {
        loop {
            tokio::select! {
                changed = cache.changed() => changed.ok()?,
                changed = failover.changed() => changed.ok()?,
            }
            let fleet_mark = match &*cache.borrow_and_update() {
                Some(Ok(snapshot)) => snapshot.mark,
                // The page then says why there is nothing to see.
                _ => 0,
            };
            let failover_mark = failover.borrow_and_update().as_ref().map(|it| it.mark);
            let mark = fleet_mark ^ failover_mark.unwrap_or(0);
            if known != Some(mark) {
                let event = Event::default()
                    .event("change")
                    .data(format!("{mark:016x}"));
                return Some((Ok(event), (cache, failover, Some(mark), place)));
            }
        }
    });
    Ok(Sse::new(changes).keep_alive(KeepAlive::default()))
}

/// How much earlier than a snapshot something may have happened that it is the first to show, in seconds.
const LATE_SECONDS: f64 = 10.0;

/// Every event that begins or ends from now on, or after the last one that was heard over an earlier connection. Then
/// some may come twice.
pub(super) async fn events(
    cache: Arc<SnapshotCache>,
    last: Option<UtcTime>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, TryAcquireError> {
    let place = FOLLOWERS.try_acquire()?;
    let mut told = EventCursor {
        since: last,
        ..EventCursor::default()
    };
    // Without an id nothing that happened until here is news.
    let missed = told.next(&cache, Some(cache.latest().await)).await;
    let begin = (cache.follow(), cache, told, place);
    let batches = unfold(begin, async |(mut newest, cache, mut told, place)| {
        newest.changed().await.ok()?;
        let found = newest.borrow_and_update().clone();
        let new = told.next(&cache, found).await;
        Some((
            stream::iter(new.into_iter().map(Ok)),
            (newest, cache, told, place),
        ))
    });
    // So that the answer begins now, and not with the first event.
    let begun = [Event::default().comment("connected")].into_iter();
    let begun = stream::iter(begun.chain(missed).map(Ok));
    Ok(Sse::new(begun.chain(batches.flatten())).keep_alive(KeepAlive::default()))
}

/// What a follower of events knows.
#[derive(Default)]
struct EventCursor {
    mark: u64,
    since: Option<UtcTime>,
    events: Vec<status::DetailedEvent>,
}

impl EventCursor {
    async fn next(&mut self, cache: &SnapshotCache, found: Option<SnapshotResult>) -> Vec<Event> {
        let Some(Ok(snapshot)) = found else {
            return Vec::new();
        };
        let now = snapshot.view.now;
        let is_first = self.since.is_none();
        if !is_first && snapshot.mark_of_all == self.mark {
            return Vec::new();
        }
        let since = *self.since.get_or_insert(now);
        let stretch = (since.before(LATE_SECONDS), now);
        let Ok(events) = cache
            .events(Language::English, &snapshot, stretch, None)
            .await
        else {
            return Vec::new();
        };
        // Only now: what couldn't be read is tried again at the next snapshot.
        (self.mark, self.since) = (snapshot.mark_of_all, Some(now));
        let known = std::mem::replace(&mut self.events, events);
        // What an age was made of differs by a moment each time.
        let is_same = |one: &status::DetailedEvent, other: &status::DetailedEvent| {
            (one.kind, &one.hosts, &one.subject) == (other.kind, &other.hosts, &other.subject)
                && one.at.seconds_since(other.at).abs() < 1.0
                && one.until.is_some() == other.until.is_some()
        };
        let is_known = |event: &status::DetailedEvent| known.iter().any(|one| is_same(one, event));
        let new = self.events.iter();
        let new = new.filter(|event| !is_first && !is_known(event));
        let id = now.unix_micros().to_string();
        new.filter_map(|event| {
            let data = serde_json::to_string(event).ok()?;
            Some(Event::default().id(&id).data(data))
        })
        .collect()
    }
}
