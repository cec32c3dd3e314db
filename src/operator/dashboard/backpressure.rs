//! Limits the memory that large responses hold while their clients have yet to read them.

use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::api_response::ApiError;

/// The bytes that all large responses together may hold. An even larger one counts as this size.
const UNSENT_BYTES_MAX: u32 = 32 << 20;

/// A smaller response is never held back. The limit on connections bounds their total.
const LARGE_BYTES: u64 = 128 << 10;

/// How long a request waits for room.
const WAIT_MAX: Duration = Duration::from_secs(30);

static ROOM: Semaphore = Semaphore::const_new(UNSENT_BYTES_MAX as usize);

/// A response's bytes, which occupy their room until the last of them has been sent.
struct Unsent {
    bytes: Bytes,
    _room: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Middleware for routes that only read. A response that finds no room is dropped, and built again once there is room.
pub(super) async fn limit(request: Request, next: Next) -> Response {
    let (parts, _) = request.into_parts();
    let build = || {
        next.clone()
            .run(Request::from_parts(parts.clone(), Body::empty()))
    };
    let response = build().await;
    let size = match response.body().size_hint().exact() {
        Some(size) if size >= LARGE_BYTES => u32::try_from(size)
            .unwrap_or(u32::MAX)
            .min(UNSENT_BYTES_MAX),
        _ => return response,
    };
    if let Ok(room) = ROOM.try_acquire_many(size) {
        return occupy(response, room).await;
    }
    drop(response);
    match timeout(WAIT_MAX, ROOM.acquire_many(size)).await {
        Ok(Ok(room)) => occupy(build().await, room).await,
        _ => {
            let why =
                "other clients have yet to read their large responses; retry later, or set a limit";
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

async fn occupy(response: Response, room: SemaphorePermit<'static>) -> Response {
    let (parts, body) = response.into_parts();
    match to_bytes(body, usize::MAX).await {
        Ok(bytes) => {
            let unsent = Bytes::from_owner(Unsent { bytes, _room: room });
            Response::from_parts(parts, unsent.into())
        }
        Err(error) => {
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()).into_response()
        }
    }
}
