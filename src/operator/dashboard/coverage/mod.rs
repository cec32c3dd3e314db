//! Shows the coverage report that the leading decider publishes.

pub(super) mod api;

mod filter;
mod render;

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::Response;

use self::filter::CoverageFilter;
use super::context::Context;
use super::layout::respond;
use super::snapshot::SnapshotCache;

/// Handles a request for the coverage page.
pub(super) async fn page(
    cx: Context,
    State(cache): State<Arc<SnapshotCache>>,
    Query(filter): Query<CoverageFilter>,
) -> Response {
    let page = async {
        let failover = cache.failover.latest().await?;
        let report = cache.coverage.latest(cache.failover.journal()?).await?;
        let render = || render::page(cx, &failover, &report, &filter);
        Ok(tokio::task::block_in_place(render))
    };
    respond(cx, page.await)
}
