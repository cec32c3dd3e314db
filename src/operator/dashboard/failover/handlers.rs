//! Handles requests for the incident pages.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;

use super::details::{Details, IncidentQuery, ListingError};
use super::{incident, list};
use crate::dashboard::context::Context;
use crate::dashboard::layout::respond;
use crate::dashboard::snapshot::SnapshotCache;

pub(in crate::dashboard) async fn incidents(
    cx: Context,
    State(cache): State<Arc<SnapshotCache>>,
    Query(query): Query<IncidentQuery>,
) -> Response {
    let page = async {
        let failover = cache.failover.latest().await?;
        let listing = match query.read(&cache, failover.now).await {
            Ok(listing) => Ok(listing),
            // The page shows this error below its form.
            Err(ListingError::InvalidQuery(why)) => Err(why),
            Err(ListingError::Database(why)) => return Err(why),
        };
        Ok(list::page(cx, &failover, &query, &listing))
    };
    respond(cx, page.await)
}

pub(in crate::dashboard) async fn incident(
    cx: Context,
    State(cache): State<Arc<SnapshotCache>>,
    Path(id): Path<String>,
) -> Response {
    let page = async {
        let failover = cache.failover.latest().await?;
        let details = match id.parse() {
            Ok(id) => Details::read(&cache, Arc::clone(&failover), cx.language, id).await?,
            Err(_) => None,
        };
        Ok(match details {
            Some(details) => (StatusCode::OK, incident::page(cx, &details)),
            None => (StatusCode::NOT_FOUND, incident::unknown(cx, &failover, &id)),
        })
    };
    respond(cx, page.await)
}
