//! Answers a daemon's `/healthz`, `/readyz` and `/metrics` requests.

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};

/// What a daemon can tell about itself.
pub trait Health: Send + Sync + 'static {
    /// What is stuck, in words; nothing if the process works. A restart may help.
    fn stuck(&self) -> Vec<String>;

    /// What keeps it from doing its job or from doing it as configured, and why, beside what is
    /// stuck. A restart would hardly help.
    fn not_ready(&self) -> Vec<String>;

    /// Its metrics in Prometheus' text format, and among them whether it is ready.
    fn metrics(&self, is_ready: bool) -> String;
}

/// Answers whoever asks for a path: 200 `ok` or 503 and the troubles, one a line, under `/healthz` (what is
/// stuck) and `/readyz` (that, and what isn't ready).
pub fn answer(health: &dyn Health, path: &str) -> Response<String> {
    let troubles = || [health.stuck(), health.not_ready()].concat();
    let (status, text) = match path {
        "/healthz" => told(&health.stuck()),
        "/readyz" => told(&troubles()),
        "/metrics" => (StatusCode::OK, health.metrics(troubles().is_empty())),
        _ => (StatusCode::NOT_FOUND, String::new()),
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    // What Prometheus asks for; the others are plain text as well.
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

fn told(troubles: &[String]) -> (StatusCode, String) {
    if troubles.is_empty() {
        (StatusCode::OK, "ok\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, troubles.join("\n") + "\n")
    }
}
