//! Builds the responses that all API routes share: JSON, errors and pages of a list.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use ha_support::text;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An error response (RFC 9457 problem details).
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ApiError {
    /// HTTP reason phrase.
    title: &'static str,
    /// HTTP status code.
    status: u16,
    /// The cause of the error.
    detail: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, detail: &str) -> Self {
        ApiError {
            title: status.canonical_reason().unwrap_or_default(),
            status: status.as_u16(),
            detail: detail.to_owned(),
        }
    }
}

/// Converts a database read error into a 503 response.
impl From<Arc<str>> for ApiError {
    fn from(why: Arc<str>) -> Self {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, &why)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let kind = [(CONTENT_TYPE, "application/problem+json")];
        (status, kind, text::json(&self).unwrap_or_default()).into_response()
    }
}

/// Pagination parameters.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(super) struct Pagination {
    /// Maximum number of results. Default: no limit.
    pub(super) limit: Option<u32>,
    /// Pagination marker: the last name or UUID of the previous page.
    pub(super) after: String,
}

impl Pagination {
    /// Returns the requested page of a list sorted by name. Entries with the same name stay on one page.
    pub(super) fn select<'l, T>(&self, all: &'l [T], name: impl Fn(&T) -> &str) -> &'l [T] {
        let remaining = self.skip_earlier_pages(all, &name);
        let Some(limit) = self.limit.and_then(|limit| usize::try_from(limit).ok()) else {
            return remaining;
        };
        if limit == 0 {
            return &[];
        }
        let Some(last_within_limit) = remaining.get(limit - 1) else {
            // Fewer entries remain than the limit allows.
            return remaining;
        };
        // The next page starts after the last name, so it would skip any further entries with that name.
        let last_name = name(last_within_limit);
        let end = remaining.partition_point(|row| name(row) <= last_name);
        remaining.get(..end).unwrap_or_default()
    }

    /// Returns the entries whose names sort after the `after` marker, or all of them if there is no marker.
    fn skip_earlier_pages<'l, T>(&self, all: &'l [T], name: &impl Fn(&T) -> &str) -> &'l [T] {
        if self.after.is_empty() {
            return all;
        }
        let begin = all.partition_point(|row| name(row) <= self.after.as_str());
        all.get(begin..).unwrap_or_default()
    }
}

pub(super) fn json(value: &impl Serialize) -> Result<Response, ApiError> {
    let text = text::json(value);
    let text =
        text.map_err(|error| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()))?;
    Ok(([(CONTENT_TYPE, "application/json")], text).into_response())
}
