//! Handles requests for HTML pages: loads the data and passes it to the page's renderer.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use ha_model::{StateRow, UtcTime};
use ha_status::HostView;
use ha_status::i18n::tr;
use ha_status::identity::CLOCK_OFF_SECONDS;
use ha_support::text::printable;
use serde::Deserialize;

use super::axis::{Span, TimeAxis};
use super::context::Context;
use super::events::EventQuery;
use super::failover_cache::or_empty;
use super::fleet::Filter;
use super::layout::{bad_request, respond};
use super::series::{HostData, add_seconds};
use super::snapshot::{FleetSnapshot, SnapshotCache};
use super::timeline::History;
use super::{events, fleet, host, pipeline};
use crate::event_list::{EventFilter, parse_kind, retain_kind};

/// Maximum time, in seconds, by which the cached snapshot can lag behind a fresh query.
const SNAPSHOT_LAG_SECONDS: f64 = 10.0;

/// The query parameters of the host page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct HostQuery {
    /// How far back the history goes.
    span: String,
}

pub(super) async fn fleet(
    cx: Context,
    State(cache): State<Arc<SnapshotCache>>,
    Query(filter): Query<Filter>,
) -> Response {
    let snapshot = async {
        if filter == Filter::default() {
            // While a large fleet is still being read, this returns a partial snapshot with only the hosts' states.
            cache.latest_or_fallback().await
        } else {
            // Filters need instances and problems, so wait for the full snapshot.
            cache.latest().await
        }
    };
    let (snapshot, failover) = tokio::join!(snapshot, cache.failover.latest_or_fallback());
    // Rendering 10,000 hosts takes tens of milliseconds, so let other tasks move to another thread.
    let render = || snapshot.map(|snapshot| fleet::page(cx, &snapshot, &failover, &filter));
    respond(cx, tokio::task::block_in_place(render))
}

pub(super) async fn host(
    cx: Context,
    State(cache): State<Arc<SnapshotCache>>,
    Path(name): Path<String>,
    Query(query): Query<HostQuery>,
) -> Response {
    let page = async {
        let Some(span) = Span::parse(&query.span) else {
            let why = tr!(
                cx.language,
                "history-invalid-span",
                text = printable(&query.span)
            );
            return Ok((StatusCode::BAD_REQUEST, bad_request(cx, &why)));
        };
        let snapshot = cache.latest().await?;
        // The snapshot has no instances, so read this one host again in full. For an unknown name, the set stays empty.
        let mut names = BTreeSet::new();
        if let Some(known) = snapshot.host(&name) {
            names.insert(known.host.as_str());
        }
        let current = cache.hosts(&snapshot, &names).await?;
        let Some(view) = current.hosts.first() else {
            return Ok((StatusCode::NOT_FOUND, host::unknown(cx, &snapshot, &name)));
        };
        let history = read_history(cx, &cache, &snapshot, view, current.now, span).await?;
        let failover = cache.failover.latest_or_fallback().await;
        let projects = or_empty(cache.failover.journal()?.project_names().await)?;
        let page = host::page(
            cx, &snapshot, &failover, &current, view, &history, &projects,
        );
        Ok((StatusCode::OK, page))
    };
    respond(cx, page.await)
}

pub(super) async fn events(
    cx: Context,
    State(cache): State<Arc<SnapshotCache>>,
    Query(query): Query<EventQuery>,
) -> Response {
    let page = async {
        let snapshot = cache.latest().await?;
        // An invalid query is shown on the events page, whereas a database error replaces the whole page.
        let range = query.times(cx.language, snapshot.view.now);
        let listing = match (range, query.stored_host(&snapshot.view)) {
            (Ok(range), Ok(host)) => {
                let filter = EventFilter { range, host };
                let mut events = cache.events(cx.language, &snapshot, filter).await?;
                match filter.unknown_host(&snapshot.view, &events) {
                    Some(host) => Err(tr!(cx.language, "host-not-found", host = printable(host))),
                    None => parse_kind(&query.kind).map(|kind| {
                        retain_kind(&mut events, kind);
                        (range, events)
                    }),
                }
            }
            (Err(invalid_range), _) => Err(invalid_range),
            (_, Err(ambiguous)) => Err(ambiguous.to_string()),
        };
        Ok(events::page(cx, &snapshot, &query, &listing))
    };
    respond(cx, page.await)
}

pub(super) async fn pipeline(cx: Context, State(cache): State<Arc<SnapshotCache>>) -> Response {
    let page = async {
        let snapshot = cache.latest().await?;
        Ok(pipeline::page(cx, &snapshot, &cache.key_users().await?))
    };
    respond(cx, page.await)
}

pub(super) async fn not_found(cx: Context) -> Response {
    let page = bad_request(cx, &cx.text("page-not-found"));
    respond(cx, Ok((StatusCode::NOT_FOUND, page)))
}

/// Reads the events, state changes and samples that the host page shows for the last `span`.
async fn read_history(
    cx: Context,
    cache: &SnapshotCache,
    snapshot: &FleetSnapshot,
    host: &HostView,
    now: UtcTime,
    span: Span,
) -> Result<History, Arc<str>> {
    let name = host.host.as_str();
    let states = cache.states_of(name).await?;
    let end = axis_end(&states, now);
    let axis = TimeAxis { span, end };
    let filter = EventFilter {
        range: (axis.start(), axis.end),
        host: Some(name),
    };
    let changes = cache.changes(filter).await?;
    let events = cache
        .events_from_changes(cx.language, snapshot, filter, &changes)
        .await?;
    let clock_behind_seconds = estimate_clock_behind(host, &states, now).unwrap_or(0.0);
    // Samples are stored with the times of the host's own clock.
    let to_host_clock = |at: UtcTime| add_seconds(at, -clock_behind_seconds);
    let by_host_clock = (to_host_clock(axis.start()), to_host_clock(axis.end));
    let samples = cache.gateway_samples(name, by_host_clock).await?;
    Ok(History {
        axis,
        events,
        data: HostData {
            samples,
            changes,
            states,
            clock_behind_seconds,
        },
    })
}

/// Returns where the time axis ends. The states were read after `now`, so one may have changed since, and the axis is
/// extended to show that change. Times too far ahead for the delay to explain are ignored.
fn axis_end(states: &[StateRow], now: UtcTime) -> UtcTime {
    states
        .iter()
        .map(|row| row.since)
        .filter(|changed_at| changed_at.seconds_since(now) < SNAPSHOT_LAG_SECONDS)
        .fold(now, UtcTime::max)
}

/// Returns by how many seconds the host's clock is behind the database's, which is negative if it is ahead. Returns
/// `None` if the difference is unknown or within the measurement error.
fn estimate_clock_behind(host: &HostView, states: &[StateRow], now: UtcTime) -> Option<f64> {
    if let Some(behind) = host.clock_behind_seconds {
        return (behind.abs() > CLOCK_OFF_SECONDS).then_some(behind);
    }
    // The host is not reporting, so compare the two ages of its last reading.
    let last = states.iter().max_by_key(|row| (row.epoch, row.seq))?;
    let age_by_host_timestamp = now.seconds_since(last.observed_at);
    let age_by_database = last.age_seconds;
    let behind = age_by_host_timestamp - age_by_database;
    // The states were not read exactly at `now`, so this estimate has a larger error.
    (behind.abs() > SNAPSHOT_LAG_SECONDS).then_some(behind)
}
