//! Answers a daemon's `/healthz`, `/readyz` and `/metrics` requests.

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};

/// The health and metrics that a daemon reports.
pub trait Health: Send + Sync + 'static {
    /// Describes each stuck component; empty if the process is healthy. A restart may fix these problems.
    fn stuck(&self) -> Vec<String>;

    /// Describes the other problems that keep the daemon from working as configured. A restart is unlikely to fix
    /// these.
    fn not_ready(&self) -> Vec<String>;

    /// Renders the metrics, including the readiness gauge, in the Prometheus text format.
    fn metrics(&self, is_ready: bool) -> String;
}

/// Builds the response for a request path. `/healthz` reports stuck components. `/readyz` reports both stuck components
/// and readiness problems. Each returns 200 `ok` if there are no problems, or else 503 with one problem per line.
pub fn answer(health: &dyn Health, path: &str) -> Response<String> {
    let problems = || [health.stuck(), health.not_ready()].concat();
    let (status, text) = match path {
        "/healthz" => health_response(&health.stuck()),
        "/readyz" => health_response(&problems()),
        "/metrics" => (StatusCode::OK, health.metrics(problems().is_empty())),
        _ => (StatusCode::NOT_FOUND, String::new()),
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    // Prometheus requires this content type, and it also suits the plain-text health responses.
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

fn health_response(problems: &[String]) -> (StatusCode, String) {
    if problems.is_empty() {
        (StatusCode::OK, "ok\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, problems.join("\n") + "\n")
    }
}
